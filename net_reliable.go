package memberlist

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
	// maxSendsPerPeer limits the concurrent messages to one node, so that a burst takes only a small
	// part of the receiver's maxStreams.
	maxSendsPerPeer = 64

	// maxConcurrentDeliveries limits the concurrent NotifyMsg calls for messages from streams.
	maxConcurrentDeliveries = 4096

	// The backoff after a rejection doubles from minSendBackoff to maxSendBackoff.
	minSendBackoff, maxSendBackoff = 10 * time.Millisecond, time.Second
)

// errDeliveryQueueFull rejects a user message. Senders match its text (W89).
var errDeliveryQueueFull = errors.New("too many user messages wait for the application")

// reliablePeer is what a sender knows about one receiver.
type reliablePeer struct {
	slots    chan struct{} // holds one element for each message that is being sent
	numUsers int           // calls that use this entry; guarded by the lock of reliablePeers
	numSent  atomic.Uint64 // messages that were sent successfully

	mu         sync.Mutex
	acks       bool      // the receiver acks messages; false for a legacy node
	observedAt time.Time // when acks was last observed; zero if it never was
}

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

// reliablePeers holds the receivers of recent messages.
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

func (rp *reliablePeers) release(p *reliablePeer) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	p.numUsers--
}

// acquireSlot waits until fewer than maxSendsPerPeer messages are being sent to the receiver. It gives
// up if none of them has succeeded for a whole timeout.
func (p *reliablePeer) acquireSlot(ctx context.Context, timeout time.Duration) error {
	if trySignal(p.slots) { // needs no timer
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

// sendUserMessage sends a user message on a stream. While the receiver is overloaded, it retries
// for TCPTimeout. A message that was rejected was not delivered, so retries cause no duplicates.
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

// isOverloaded reports whether a node has rejected a stream for lack of capacity (W89).
func isOverloaded(err error) bool {
	var remote *RemoteError
	return errors.As(err, &remote) && slices.Contains(
		[]string{errDeliveryQueueFull.Error(), errTooManyStreams.Error(), errStreamMemory.Error()}, remote.Message)
}

// trySendUserMessage makes one attempt to send a user message.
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
	if errors.Is(err, ErrTooLarge) && !legacy { // the longest encrypted messages leave no space for WantAck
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

	// hashicorp/memberlist keeps the stream open until NotifyMsg returns, which may take long or wait
	// for this caller. If the ack is late, a ping therefore checks whether there will be one.
	checkDelay := 2*dialTime + minSendBackoff
	if acks {
		checkDelay = max(checkDelay, min(callbackTimeout, sm.config.TCPTimeout/2))
	}
	ps.extendDeadline()
	var foundLegacy atomic.Bool
	check := func() { // outlives this call, because the receiver would log an abandoned stream as an error
		if sm.isLegacyNode(sm.lifecycle.ctx, peer, to) {
			foundLegacy.Store(true)
			_ = ps.conn.SetDeadline(time.Now()) // closing a custom transport's stream may not end a read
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

// writeUserMessage writes a user message. Its buffers are not charged to the stream budget: the
// application bounds what it sends, and two nodes that fill their budgets with messages for each
// other could not read them.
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

// isLegacyNode pings a node on a stream to learn whether it acks user messages (W98). It returns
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

// chunkedWriteConn writes long messages to nodes that may read slowly, but not to nodes that do not
// read. It writes in chunks, and the receiver has to read each chunk within the limit. A custom
// transport may rely on a single write, as in hashicorp/memberlist; that write gets one more second
// for each chunk.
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

// serveUserMessage reads a user message and queues it for NotifyMsg, unless it is empty. A sender
// that wants an ack gets either the ack or an error.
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
		// The ack comes first, because NotifyMsg may shut the node down. If the sender is gone, the
		// message is still delivered.
		ps.codec.releaseBuffers()
		ps.extendDeadline()
		_ = ps.write(new(ack).appendTo(nil))
	}
	ps.close()
	sm.deliveryQueue.push(sm.tasks, func() {
		if len(msg) > 0 {
			sm.dispatcher.callNotifyMsg(msg)
		}
		release()
	})
	return nil
}

func (ps *peerStream) rejectUserMessage(reason error) {
	if errors.Is(reason, errStreamMemory) {
		reason = errStreamMemory // the sender matches the text
	}
	ps.sendErrorAndDrain(reason.Error(), maxFrameLen, ps.manager.firstByteTimeout())
}

// deliveryQueue is a FIFO queue of NotifyMsg calls. Each call starts a worker, up to
// maxConcurrentDeliveries, and a worker ends when it finds the queue empty.
type deliveryQueue struct {
	mu         sync.Mutex
	waiting    []func()
	numWorkers int
}

func (q *deliveryQueue) push(tasks *taskGroup, deliver func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, deliver)
	if q.numWorkers < maxConcurrentDeliveries && tasks.start(q.work) {
		q.numWorkers++
	}
}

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
