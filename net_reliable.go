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

	mu        sync.Mutex
	acks      bool      // the receiver acks messages; false for a legacy node
	learnedAt time.Time // when acks was last observed; zero if it never was
}

func (p *reliablePeer) learn(acks bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.acks, p.learnedAt = acks, time.Now()
}

// kind reports whether the receiver is known to ack or known to be a legacy node. An observation
// expires after maxAge, because the node may have been restarted with another version.
func (p *reliablePeer) kind(maxAge time.Duration) (acks, legacy bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	known := time.Since(p.learnedAt) < maxAge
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
func (ps *reliablePeers) acquire(to Address, maxAge time.Duration) *reliablePeer {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if time.Since(ps.sweptAt) > maxAge {
		ps.sweptAt = time.Now()
		maps.DeleteFunc(ps.byAddr, func(_ Address, p *reliablePeer) bool {
			acks, legacy := p.kind(maxAge)
			return p.numUsers == 0 && !acks && !legacy
		})
	}
	if len(ps.byAddr) == 0 {
		ps.byAddr = make(map[Address]*reliablePeer)
	}
	p := ps.byAddr[to]
	if p == nil {
		p = &reliablePeer{slots: make(chan struct{}, maxSendsPerPeer)}
		ps.byAddr[to] = p
	}
	p.numUsers++
	return p
}

func (ps *reliablePeers) release(p *reliablePeer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p.numUsers--
}

// takeSlot waits until fewer than maxSendsPerPeer messages are being sent to the receiver. It gives
// up if none of them has succeeded for a whole timeout.
func (p *reliablePeer) takeSlot(ctx context.Context, timeout time.Duration) error {
	if trySignal(p.slots) { // needs no timer
		return nil
	}
	for {
		numSent := p.numSent.Load()
		select {
		case p.slots <- struct{}{}:
			return nil
		case <-ctx.Done():
			return cause(ctx)
		case <-time.After(timeout):
			if p.numSent.Load() == numSent {
				return newKindError(ErrTimeout, "earlier messages to the node have made no progress for %v", timeout)
			}
		}
	}
}

// sendUserMessage sends a user message on a stream. While the receiver is overloaded, it retries
// for TCPTimeout. A message that was rejected was not delivered, so retries cause no duplicates.
func (x *exchanges) sendUserMessage(ctx context.Context, to Address, msg []byte) error {
	timeout := x.config.TCPTimeout
	peer := x.reliablePeers.acquire(to, timeout)
	defer x.reliablePeers.release(peer)
	if err := peer.takeSlot(ctx, timeout); err != nil {
		return &UnreachableError{Addr: to.Addr, Err: err}
	}
	defer func() { <-peer.slots }()
	deadline := time.Now().Add(timeout)
	for backoff := minSendBackoff; ; backoff = min(2*backoff, maxSendBackoff) {
		err := x.trySendUserMessage(ctx, peer, to, msg)
		switch {
		case err == nil:
			peer.numSent.Add(1)
			return nil
		case !isOverloaded(err):
			return err
		case !time.Now().Before(deadline):
			return newKindError(ErrTimeout, "node at %s has been overloaded for %v: %w", to.Addr, timeout, err)
		case !pause(ctx, min(backoff/2+rand.N(backoff/2), time.Until(deadline))):
			return err
		}
	}
}

// isOverloaded reports whether a node has rejected a stream for lack of capacity (W89).
func isOverloaded(err error) bool {
	var remote *RemoteError
	return errors.As(err, &remote) && slices.Contains(
		[]string{errDeliveryQueueFull.Error(), errTooManyStreams.Error(), errNoRoom.Error()}, remote.Message)
}

// trySendUserMessage makes one attempt to send a user message.
func (x *exchanges) trySendUserMessage(ctx context.Context, peer *reliablePeer, to Address, msg []byte) error {
	conv, err := x.dial(ctx, to, x.config.TCPTimeout)
	if err != nil {
		return err
	}
	defer conv.close()
	dialTime := time.Since(conv.opened)
	acks, legacy := peer.kind(x.config.TCPTimeout)
	_, adapted := x.transport.(*transportAdapter)
	conv.conn = &patientConn{conv.conn, x.config.TCPTimeout, adapted}
	err = conv.writeUserMessage(msg, !legacy)
	if errors.Is(err, ErrTooLarge) && !legacy { // the longest encrypted messages leave no space for WantAck
		conv.stream.silent = true
		return conv.writeUserMessage(msg, false)
	}
	if legacy || err != nil && !closedByPeer(err) {
		return err
	}
	if err != nil { // the receiver may have sent a rejection before it closed the stream
		if rejection := conv.readUserAck(); errors.As(rejection, new(*RemoteError)) {
			return rejection
		}
		return err
	}

	// hashicorp/memberlist keeps the stream open until NotifyMsg returns, which may take long or wait
	// for this caller. If the ack is late, a ping therefore checks whether there will be one.
	checkDelay := 2*dialTime + minSendBackoff
	if acks {
		checkDelay = max(checkDelay, min(patience, x.config.TCPTimeout/2))
	}
	conv.extend()
	var foundLegacy atomic.Bool
	check := func() { // outlives this call, because the receiver would log an abandoned stream as an error
		if x.isLegacyNode(x.life.ctx, peer, to) {
			foundLegacy.Store(true)
			_ = conv.conn.SetDeadline(time.Now()) // closing a custom transport's stream may not end a read
			conv.hangUp()
		}
	}
	defer time.AfterFunc(checkDelay, func() { x.tasks.start(check) }).Stop()

	switch err = conv.readUserAck(); {
	case err == nil, isOverloaded(err):
		peer.learn(true)
		return err
	case errors.As(err, new(*RemoteError)):
		return err
	case foundLegacy.Load():
		return nil
	case errors.Is(err, io.EOF) && !acks: // a node that acks would have sent an error or a reset
		peer.learn(false)
		return nil
	case !isTimeout(err) && x.isLegacyNode(ctx, peer, to):
		return nil
	}
	return fmt.Errorf("node at %s did not ack the message: %w", to.Addr, err)
}

// writeUserMessage writes a user message. Its buffers are not charged to the stream budget: the
// application bounds what it sends, and two nodes that fill their budgets with messages for each
// other could not read them.
func (conv *conversation) writeUserMessage(msg []byte, wantAck bool) error {
	s := &conv.stream
	budget := s.budget
	s.budget = nil
	defer func() {
		s.giveAllBack()
		s.budget = budget
	}()
	buf, _ := s.grow(nil, userHeadRoom+len(msg))
	header := userMsgHeader{UserMsgLen: len(msg), WantAck: wantAck}
	return conv.write(append(header.appendTo(buf), msg...))
}

// readUserAck reads the response to a user message, and returns nil if it is an ack.
func (conv *conversation) readUserAck() error {
	switch kind, err := conv.readReply(); {
	case err != nil:
		return err
	case kind == errorMsg:
		return readRefusal(&conv.stream, conv.to.Addr)
	case kind != ackMsg:
		return newKindError(ErrMalformed, "unexpected msgType (%d) in response to a user message", kind)
	}
	return nil
}

// isLegacyNode pings a node on a stream to learn whether it acks user messages (W98). It returns
// false if the ping fails.
func (x *exchanges) isLegacyNode(ctx context.Context, peer *reliablePeer, to Address) bool {
	conv, err := x.dial(ctx, to, x.config.TCPTimeout)
	if err != nil {
		return false
	}
	defer conv.close()
	conv.extend()
	a, err := conv.ping(appendGeneral(nil, pingMsg, &streamPingMsg{WantAck: true}))
	if err != nil {
		return false
	}
	peer.learn(len(a.Payload) > 0)
	return len(a.Payload) == 0
}

// patientConn writes long messages to nodes that may read slowly, but not to nodes that do not
// read. It writes in chunks, and the receiver has to read each chunk within the limit. A custom
// transport may rely on a single write, as in hashicorp/memberlist; that write gets one more second
// for each chunk.
type patientConn struct {
	net.Conn
	limit time.Duration
	whole bool
}

func (c *patientConn) Write(b []byte) (written int, err error) {
	size := writePiece
	if c.whole {
		size = max(len(b), 1)
	}
	for piece := range slices.Chunk(b, size) {
		_ = c.SetDeadline(time.Now().Add(c.limit + time.Duration(len(piece)/writePiece)*time.Second))
		n, err := c.Conn.Write(piece)
		if written += n; err != nil {
			return written, err
		}
	}
	return written, nil
}

// serveUserMessage reads a user message and queues it for NotifyMsg, unless it is empty. A sender
// that wants an ack gets either the ack or an error.
func (conv *conversation) serveUserMessage() error {
	var header userMsgHeader
	msg, err := header.readMessage(&conv.stream)
	if err != nil {
		if header.WantAck {
			conv.rejectUserMessage(err)
		}
		return err
	}
	x, headroom := conv.node, 0
	if header.WantAck { // this sender can retry, unlike a legacy node
		headroom = maxDeliveryMemory / 2
	}
	release, ok := x.deliveries.reserve(conv.stream.source, len(msg)+deliveryCost, headroom)
	switch {
	case !ok && header.WantAck:
		conv.rejectUserMessage(errDeliveryQueueFull)
		return nil
	case !ok:
		x.meter.drop(userMsg.String(), 1)
		return errDeliveryQueueFull
	case header.WantAck:
		// The ack comes first, because NotifyMsg may shut the node down. If the sender is gone, the
		// message is still delivered.
		conv.stream.giveAllBack()
		conv.extend()
		_ = conv.write(new(ack).appendTo(nil))
	}
	conv.close()
	x.deliveryQueue.push(x.tasks, func() {
		if len(msg) > 0 {
			x.program.receive(msg)
		}
		release()
	})
	return nil
}

func (conv *conversation) rejectUserMessage(reason error) {
	if errors.Is(reason, errNoRoom) {
		reason = errNoRoom // the sender matches the text
	}
	conv.refuse(reason.Error(), maxFrame, conv.node.firstByteTimeout())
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
