package memberlist

// This file sends and receives user messages on streams, which is how SendReliable works (W58). The
// receiver acks a message once it is queued for NotifyMsg, and the sender retries while the
// receiver is overloaded (W98). A legacy node (hashicorp/memberlist or an earlier version of this
// library) does not send this ack, so the sender tracks which kind of node each receiver is.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxSendsPerPeer limits the concurrent messages to one node, so that a burst uses only a small
	// part of the receiver's maxStreams.
	maxSendsPerPeer = 64

	// maxConcurrentDeliveries limits the concurrent NotifyMsg calls for messages from streams.
	maxConcurrentDeliveries = 4096

	// The backoff after a rejection doubles from minSendBackoff to maxSendBackoff.
	minSendBackoff, maxSendBackoff = 10 * time.Millisecond, time.Second
)

// errDeliveryQueueFull rejects a user message. Senders match its text (W89).
var errDeliveryQueueFull = errors.New("too many user messages wait for the application")

// reliablePeer is the sender's state for one receiver of user messages.
type reliablePeer struct {
	slots    chan struct{} // semaphore with one element per message in flight
	numUsers int           // calls that use this entry; guarded by reliablePeers.mu
	numSent  atomic.Uint64 // messages that were sent successfully

	mu         sync.Mutex
	acks       bool      // whether the receiver acks messages; false for a legacy node
	observedAt time.Time // when acks was last set; zero if it never was
}

// setAcks records an observation of whether the receiver acks user messages.
func (p *reliablePeer) setAcks(acks bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.acks, p.observedAt = acks, time.Now()
}

// kind reports whether the receiver is known to ack or known to be a legacy node. An observation
// expires after maxAge, because the node may have been restarted with another version.
func (p *reliablePeer) kind(maxAge time.Duration) (acks, legacy bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	known := time.Since(p.observedAt) < maxAge
	return known && p.acks, known && !p.acks
}

// acquireSlot waits until fewer than maxSendsPerPeer messages to the receiver are in flight, and
// takes a slot. It gives up if none of those messages succeeds for an entire timeout.
func (p *reliablePeer) acquireSlot(ctx context.Context, timeout time.Duration) error {
	if trySignal(p.slots) { // fast path that avoids a timer
		return nil
	}
	for {
		numSent := p.numSent.Load()
		select {
		case p.slots <- struct{}{}:
			return nil
		case <-ctx.Done():
			return contextError(ctx)
		case <-time.After(timeout):
			if p.numSent.Load() == numSent {
				return newKindError(ErrTimeout, "earlier messages to the node have made no progress for %v", timeout)
			}
		}
	}
}

// reliablePeers holds an entry for each receiver of recent user messages.
type reliablePeers struct {
	mu      sync.Mutex
	byAddr  map[Address]*reliablePeer
	sweptAt time.Time
}

// acquire returns the entry for a receiver, which the caller must release. Unused entries are
// removed when their observation is older than maxAge.
func (rp *reliablePeers) acquire(to Address, maxAge time.Duration) *reliablePeer {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if time.Since(rp.sweptAt) > maxAge {
		rp.sweptAt = time.Now()
		maps.DeleteFunc(rp.byAddr, func(_ Address, p *reliablePeer) bool {
			acks, legacy := p.kind(maxAge)
			return p.numUsers == 0 && !acks && !legacy
		})
	}
	if len(rp.byAddr) == 0 {
		rp.byAddr = make(map[Address]*reliablePeer)
	}
	p := rp.byAddr[to]
	if p == nil {
		p = &reliablePeer{slots: make(chan struct{}, maxSendsPerPeer)}
		rp.byAddr[to] = p
	}
	p.numUsers++
	return p
}

// release ends the use of an entry that acquire returned.
func (rp *reliablePeers) release(p *reliablePeer) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	p.numUsers--
}

// sendUserMessage sends a user message on a stream. If the receiver is overloaded, it retries with
// backoff for up to TCPTimeout. A rejected message was not delivered, so retries do not cause
// duplicates.
func (sm *streamManager) sendUserMessage(ctx context.Context, to Address, msg []byte) error {
	timeout := sm.config.TCPTimeout
	peer := sm.reliablePeers.acquire(to, timeout)
	defer sm.reliablePeers.release(peer)
	if err := peer.acquireSlot(ctx, timeout); err != nil {
		return &UnreachableError{Addr: to.Addr, Err: err}
	}
	defer func() { <-peer.slots }()
	deadline := time.Now().Add(timeout)
	for backoff := minSendBackoff; ; backoff = min(2*backoff, maxSendBackoff) {
		err := sm.trySendUserMessage(ctx, peer, to, msg)
		switch {
		case err == nil:
			peer.numSent.Add(1)
			return nil
		case !isOverloaded(err):
			return err
		case !time.Now().Before(deadline):
			return newKindError(ErrTimeout, "node at %s has been overloaded for %v: %w", to.Addr, timeout, err)
		case !sleepContext(ctx, min(backoff/2+rand.N(backoff/2), time.Until(deadline))):
			return err
		}
	}
}

// trySendUserMessage makes one attempt to send a user message, and waits for the ack unless the
// receiver is a legacy node.
func (sm *streamManager) trySendUserMessage(ctx context.Context, peer *reliablePeer, to Address, msg []byte) error {
	ps, err := sm.dial(ctx, to, sm.config.TCPTimeout)
	if err != nil {
		return err
	}
	defer ps.close()
	dialTime := time.Since(ps.dialedAt)
	acks, legacy := peer.kind(sm.config.TCPTimeout)
	_, adapted := sm.transport.(*transportAdapter)
	ps.conn = &chunkedWriteConn{ps.conn, sm.config.TCPTimeout, adapted}
	err = ps.writeUserMessage(msg, !legacy)
	// The longest encrypted messages do not leave space for the WantAck field, so omit it.
	if errors.Is(err, ErrTooLarge) && !legacy {
		ps.codec.needsLabel = true
		return ps.writeUserMessage(msg, false)
	}
	if legacy || err != nil && !closedByPeer(err) {
		return err
	}
	if err != nil { // the receiver may have sent a rejection before it closed the stream
		if rejection := ps.readUserAck(); errors.As(rejection, new(*RemoteError)) {
			return rejection
		}
		return err
	}

	// hashicorp/memberlist keeps the stream open until NotifyMsg returns, which may take a long
	// time or even wait for this caller. If the ack is late, a ping therefore checks whether the
	// receiver sends acks at all.
	checkDelay := 2*dialTime + minSendBackoff
	if acks {
		checkDelay = max(checkDelay, min(callbackTimeout, sm.config.TCPTimeout/2))
	}
	ps.extendDeadline()
	var foundLegacy atomic.Bool
	// The check may outlive this call, because the receiver would log an abandoned stream as an
	// error.
	check := func() {
		if sm.isLegacyNode(sm.lifecycle.ctx, peer, to) {
			foundLegacy.Store(true)
			// Closing a custom transport's stream may not interrupt a read.
			_ = ps.conn.SetDeadline(time.Now())
			ps.closeConn()
		}
	}
	defer time.AfterFunc(checkDelay, func() { sm.tasks.start(check) }).Stop()

	switch err = ps.readUserAck(); {
	case err == nil, isOverloaded(err):
		peer.setAcks(true)
		return err
	case errors.As(err, new(*RemoteError)):
		return err
	case foundLegacy.Load():
		return nil
	case errors.Is(err, io.EOF) && !acks: // a node that acks would have sent an error or a reset
		peer.setAcks(false)
		return nil
	case !isTimeout(err) && sm.isLegacyNode(ctx, peer, to):
		return nil
	}
	return fmt.Errorf("node at %s did not ack the message: %w", to.Addr, err)
}

// writeUserMessage writes a user message. Its buffers are not charged to the stream budget, for two
// reasons: the application bounds what it sends, and two nodes that filled their budgets with
// messages for each other would be unable to read those messages.
func (ps *peerStream) writeUserMessage(msg []byte, wantAck bool) error {
	s := &ps.codec
	budget := s.budget
	s.budget = nil
	defer func() {
		s.releaseBuffers()
		s.budget = budget
	}()
	buf, _ := s.grow(nil, maxUserHeaderLen+len(msg))
	header := userMsgHeader{UserMsgLen: len(msg), WantAck: wantAck}
	return ps.write(append(header.appendTo(buf), msg...))
}

// readUserAck reads the response to a user message, and returns nil if it is an ack.
func (ps *peerStream) readUserAck() error {
	switch kind, err := ps.readResponseType(); {
	case err != nil:
		return err
	case kind == errorMsg:
		return readErrorReply(&ps.codec, ps.to.Addr)
	case kind != ackMsg:
		return newKindError(ErrMalformed, "unexpected msgType (%d) in response to a user message", kind)
	}
	return nil
}

// isLegacyNode reports whether a peer is a legacy node, that is, one that does not ack user
// messages. It finds out with a ping on a stream (W98) and records the result in peer. It returns
// false if the ping fails.
func (sm *streamManager) isLegacyNode(ctx context.Context, peer *reliablePeer, to Address) bool {
	ps, err := sm.dial(ctx, to, sm.config.TCPTimeout)
	if err != nil {
		return false
	}
	defer ps.close()
	ps.extendDeadline()
	a, err := ps.ping(appendReflect(nil, pingMsg, &streamPingMsg{WantAck: true}))
	if err != nil {
		return false
	}
	peer.setAcks(len(a.Payload) > 0)
	return len(a.Payload) == 0
}

// isOverloaded reports whether err means that the peer rejected a stream for lack of capacity
// (W89).
func isOverloaded(err error) bool {
	var remote *RemoteError
	return errors.As(err, &remote) && slices.Contains(
		[]string{errDeliveryQueueFull.Error(), errTooManyStreams.Error(), errStreamMemory.Error()}, remote.Message)
}

// chunkedWriteConn lets a long write succeed if the receiver reads slowly, but fail if the receiver
// stops reading. It writes in chunks, and the receiver must read each chunk within the timeout.
//
// A custom transport may rely on a message arriving in a single write, as it does with
// hashicorp/memberlist. With singleWrite set, the data is therefore not split, and the timeout is
// extended by one second per chunk instead.
type chunkedWriteConn struct {
	net.Conn
	timeout     time.Duration
	singleWrite bool
}

func (c *chunkedWriteConn) Write(b []byte) (written int, err error) {
	size := tlsWriteChunkSize
	if c.singleWrite {
		size = max(len(b), 1)
	}
	for chunk := range slices.Chunk(b, size) {
		_ = c.SetDeadline(time.Now().Add(c.timeout + time.Duration(len(chunk)/tlsWriteChunkSize)*time.Second))
		n, err := c.Conn.Write(chunk)
		if written += n; err != nil {
			return written, err
		}
	}
	return written, nil
}

// serveUserMessage reads a user message and, unless it is empty, queues it for NotifyMsg. A sender
// that requested an ack receives either the ack or an error response.
func (ps *peerStream) serveUserMessage() error {
	var header userMsgHeader
	msg, err := header.readMessage(&ps.codec)
	if err != nil {
		if header.WantAck {
			ps.rejectUserMessage(err)
		}
		return err
	}
	sm, headroom := ps.manager, 0
	if header.WantAck { // this sender can retry, unlike a legacy node
		headroom = maxDeliveryMemory / 2
	}
	release, ok := sm.deliveryMemory.reserve(ps.codec.source, len(msg)+deliveryOverhead, headroom)
	switch {
	case !ok && header.WantAck:
		ps.rejectUserMessage(errDeliveryQueueFull)
		return nil
	case !ok:
		sm.meter.drop(userMsg.String(), 1)
		return errDeliveryQueueFull
	case header.WantAck:
		// Send the ack first, because NotifyMsg may shut the node down. The message is delivered
		// even if the sender has already disconnected.
		ps.codec.releaseBuffers()
		ps.extendDeadline()
		_ = ps.write(new(ack).appendTo(nil))
	}
	ps.close()
	before := sm.order.snapshotWithAliveLane()
	sm.deliveryQueue.push(sm.tasks, func() {
		if len(msg) > 0 {
			sm.order.wait(sm.lifecycle.ctx, before)
			sm.dispatcher.callNotifyMsg(msg)
		}
		release()
	})
	return nil
}

// rejectUserMessage sends the error response for a user message that will not be delivered (W98).
func (ps *peerStream) rejectUserMessage(reason error) {
	if errors.Is(reason, errStreamMemory) {
		reason = errStreamMemory // the sender matches the text
	}
	ps.sendErrorAndDrain(reason.Error(), maxFrameLen, ps.manager.firstByteTimeout())
}

// deliveryQueue is a FIFO queue of NotifyMsg calls. Each queued call starts a worker, up to a total
// of maxConcurrentDeliveries, and a worker exits when it finds the queue empty.
type deliveryQueue struct {
	mu         sync.Mutex
	waiting    []func()
	numWorkers int
}

// push queues a call, and starts a worker unless the limit has been reached.
func (q *deliveryQueue) push(tasks *taskGroup, deliver func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, deliver)
	if q.numWorkers < maxConcurrentDeliveries && tasks.start(q.work) {
		q.numWorkers++
	}
}

// work runs queued calls until the queue is empty.
func (q *deliveryQueue) work() {
	q.mu.Lock()
	for len(q.waiting) > 0 {
		deliver := q.waiting[0]
		q.waiting[0] = nil
		q.waiting = q.waiting[1:]
		q.mu.Unlock()
		deliver()
		q.mu.Lock()
	}
	q.waiting = nil
	q.numWorkers--
	q.mu.Unlock()
}
