package memberlist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// peerStream is a stream on which this node and another one talk. It ends with close, or with its context.
type peerStream struct {
	manager     *streamManager // this one
	conn        net.Conn
	codec       streamCodec // what is said on it, and the memory for that
	to          Address     // of the other side, if this one opened the stream
	dialedAt    time.Time   // when this side began to open it; zero if the other one did
	stopWatch   func() bool // ends the watch over the context
	closeConn   func()      // closes conn, from any goroutine
	releaseSlot func()      // releases the slot of an inbound stream; idempotent
	connClosed  atomic.Bool // a stream of the program may not bear a second Close
	closed      bool
	exchange    stateExchange // if it is one
}

// newPeerStream begins a conversation on an open stream. When ctx ends, the stream is closed.
func (sm *streamManager) newPeerStream(ctx context.Context, conn net.Conn, source netip.Prefix, timeout time.Duration) *peerStream {
	sm.numOpen.Add(1)
	ps := &peerStream{manager: sm, conn: conn, releaseSlot: func() {}}
	ps.codec.framer, ps.codec.src = sm.framer, ps
	ps.codec.reservation = reservation{budget: sm.memory, ctx: ctx, source: source, waitDeadline: time.Now().Add(timeout / 2)}
	ps.closeConn = func() {
		if !ps.connClosed.Swap(true) {
			_ = conn.Close()
		}
	}
	ps.stopWatch = context.AfterFunc(ctx, ps.closeConn)
	return ps
}

func (sm *streamManager) dial(ctx context.Context, to Address, timeout time.Duration) (*peerStream, error) {
	if sm.config.RequireNodeNames && to.Name == "" {
		return nil, ErrNodeNameRequired
	}
	dialedAt := time.Now()
	conn, err := sm.transport.dial(ctx, to, timeout)
	switch {
	case err == ErrShutdown:
		return nil, err
	case err != nil:
		return nil, &UnreachableError{Addr: to.Addr, Err: cmp.Or(contextError(ctx), err)}
	}
	sm.meter.add(streamsOpened, 1)
	ps := sm.newPeerStream(ctx, conn, netip.Prefix{}, timeout)
	ps.to, ps.dialedAt, ps.codec.needsLabel = to, dialedAt, true
	return ps, nil
}

// close closes the stream and releases the memory that was charged to it. It may be called more than once.
func (ps *peerStream) close() {
	if ps.closed {
		return
	}
	ps.closed = true
	ps.releaseRecords()
	ps.codec.releaseBuffers()
	ps.stopWatch()
	ps.closeConn()
	ps.manager.numOpen.Add(-1)
	ps.releaseSlot()
}

// Read reads from the stream. If it was closed because the context has ended, the error says that.
func (ps *peerStream) Read(b []byte) (int, error) {
	n, err := ps.conn.Read(b)
	if err != nil && !errors.Is(err, io.EOF) {
		ps.codec.pooled = nil // not to be used again: a stream of the program that has given up may still fill b
	}
	ps.manager.meter.add(streamBytesReceived, n)
	return n, ps.contextErrOr(err)
}

// contextErrOr returns why reading or writing failed.
func (ps *peerStream) contextErrOr(err error) error {
	if err == nil {
		return nil
	}
	return cmp.Or(contextError(ps.codec.ctx), err)
}

// extendDeadline gives the session a fresh TCPTimeout.
func (ps *peerStream) extendDeadline() {
	now := time.Now()
	ps.codec.waitDeadline = now.Add(ps.manager.config.TCPTimeout / 2)
	_ = ps.conn.SetDeadline(now.Add(ps.manager.config.TCPTimeout))
}

// firstByteTimeout returns how long a new stream may take until its first byte. Nodes write immediately after
// connecting, unless their LocalState takes long. So the time is shorter if so many streams are open that most of them
// must be idle.
func (sm *streamManager) firstByteTimeout() time.Duration {
	if sm.inboundSlots.inUse() > maxStreams/4 {
		return sm.config.TCPTimeout / 4
	}
	return sm.config.TCPTimeout
}

// readRequestType reads the beginning of a stream that another node opened. The first byte can have a shorter deadline than
// the rest.
func (ps *peerStream) readRequestType() (messageType, error) {
	start := time.Now()
	_ = ps.conn.SetDeadline(start.Add(ps.manager.firstByteTimeout()))
	if _, err := ps.codec.Peek(1); isConnReset(err) { // as by load balancers, after they have seen that the port is open
		return 0, io.EOF
	} else if err != nil {
		return 0, err
	}
	_ = ps.conn.SetDeadline(start.Add(ps.manager.config.TCPTimeout))
	return ps.codec.readLabelAndType()
}

// readResponseType reads the beginning of an answer.
func (ps *peerStream) readResponseType() (messageType, error) {
	ps.codec.src, ps.codec.buf, ps.codec.pos, ps.codec.consumed, ps.codec.frameLen = ps, nil, 0, 0, 0
	if err := ps.codec.awaitResponse(ps.to.Addr); err != nil {
		return 0, err
	}
	return ps.codec.readType()
}

// write sends a message.
func (ps *peerStream) write(msg []byte) error {
	var w io.Writer = ps.conn
	if !supportsMultipleWrites(ps.manager.transport) { // it is one of the program
		w = copyingWriter{w}
	}
	sent, err := ps.codec.writeTo(w, msg)
	ps.manager.meter.add(streamBytesSent, sent)
	return ps.contextErrOr(err)
}

// copyingWriter writes copies, since a stream of the program may keep what it is given.
type copyingWriter struct{ io.Writer }

func (w copyingWriter) Write(b []byte) (int, error) { return w.Writer.Write(slices.Clone(b)) }

// reportFrameSize reports the size of an encrypted frame, and logs a warning if it is near the limit (W62).
func (ps *peerStream) reportFrameSize() {
	if ps.codec.frameLen == 0 {
		return
	}
	ps.manager.meter.sample(metricSizeRemote, ps.codec.frameLen)
	if ps.codec.frameLen > maxFrameLen*60/100 {
		ps.manager.log.write(remoteStateLarge, ps.codec.frameLen, maxFrameLen, remoteAddrString(ps.conn))
	}
}

// sendErrorAndDrain answers with an error message, unless text is empty, before the stream is closed. It releases the memory of
// the stream, since the other side can take its time. Meanwhile it reads up to limit bytes: the other side may not read
// the answer before it has sent everything, and closing a connection with unread data would discard the answer.
func (ps *peerStream) sendErrorAndDrain(text string, drainLimit int, timeout time.Duration) {
	ps.codec.releaseBuffers()
	_ = ps.conn.SetDeadline(time.Now().Add(timeout))
	drain := sync.OnceFunc(func() { _, _ = io.CopyN(io.Discard, ps.conn, int64(drainLimit)) })
	// The answer comes first, since a stream of the program may not write while it reads.
	defer time.AfterFunc(100*time.Millisecond, func() { ps.manager.tasks.start(drain) }).Stop()
	if text != "" {
		reply := errorReply{Error: borrow(text)}
		if err := ps.write(reply.appendTo(nil)); err != nil && !ps.manager.lifecycle.isShutdown() {
			ps.manager.log.write(errorSendFailed, err, remoteAddrString(ps.conn))
		}
	}
	if halfCloser, ok := ps.conn.(interface{ CloseWrite() error }); ok {
		_ = halfCloser.CloseWrite()
		drain()
	}
}

// accept serves a stream that another node opened, on a new goroutine.
func (sm *streamManager) accept(conn net.Conn) {
	ps := sm.newPeerStream(sm.lifecycle.ctx, conn, remoteSubnet(conn), sm.config.TCPTimeout)
	serve := ps.serve
	if release, ok := sm.inboundSlots.reserveSlot(ps.codec.source); ok {
		ps.releaseSlot = release
	} else {
		sm.meter.drop(dropKindStream, 1)
		sm.log.write(tooManyStreams, remoteAddrString(conn))
		serve = ps.rejectStream
	}
	if !sm.tasks.start(serve) {
		ps.close()
	}
}

// errTooManyStreams rejects an excess stream. Senders match its text (W89).
var errTooManyStreams = errors.New("too many open streams")

// rejectStream rejects an excess stream with an error (W89), or aborts it if too many streams are being
// rejected already.
func (ps *peerStream) rejectStream() {
	defer ps.close()
	defer ps.manager.numRejecting.Add(-1)
	if ps.manager.numRejecting.Add(1) <= maxConcurrentRejections {
		ps.sendErrorAndDrain(errTooManyStreams.Error(), secondChunk, streamRejectionTimeout)
	} else {
		ps.abort(errTooManyStreams)
	}
}

// abort makes a stream fail visibly, without waiting for the peer. A stream that merely ends would
// look like a label mismatch, or like a legacy node that has received a user message.
func (ps *peerStream) abort(reason error) {
	ps.releaseSlot()
	conn, encrypted := ps.conn, false
	if wrapper, ok := conn.(interface{ NetConn() net.Conn }); ok {
		conn, encrypted = wrapper.NetConn(), true
	}
	if tcp, ok := conn.(interface{ SetLinger(sec int) error }); ok {
		_ = tcp.SetLinger(0)
		if encrypted {
			_ = conn.Close() // before TLS can announce an orderly end
		}
		return
	}
	defer time.AfterFunc(tlsCloseTimeout, ps.closeConn).Stop()
	_ = ps.conn.SetDeadline(time.Now().Add(tlsCloseTimeout))
	reply := errorReply{Error: borrow(reason.Error())}
	_ = ps.write(reply.appendTo(nil))
}

// serve handles a stream that another node opened: it reads one message and, for some types, sends an answer (W45).
// Messages of a kind that opens no stream are not answered (W47).
func (ps *peerStream) serve() {
	defer ps.close()
	if !ps.manager.dispatcher.waitUntilRunning() { // until then there is nothing to tell either
		return
	}
	ps.manager.meter.add(streamsAccepted, 1)
	ps.manager.log.write(streamOpened, remoteAddrString(ps.conn))
	kind, err := ps.readRequestType()
	if err != nil {
		ps.rejectUnreadable(err)
		return
	}
	ps.reportFrameSize()
	switch kind {
	case pingMsg:
		err = ps.servePing()
	case userMsg:
		err = ps.serveUserMessage()
	case pushPullMsg, deltaMsg:
		err = ps.serveExchange(kind)
	default:
		err = fmt.Errorf("received invalid msgType (%d)", kind)
	}
	if err != nil && !ps.manager.lifecycle.isShutdown() {
		ps.manager.log.write(streamFailed, kind.String(), err, remoteAddrString(ps.conn))
	}
}

// rejectUnreadable logs why a stream could not be read. It answers with an error where W48 says so, and if there was no
// memory for the stream.
func (ps *peerStream) rejectUnreadable(err error) {
	if errors.Is(err, io.EOF) || ps.manager.lifecycle.isShutdown() {
		return
	}
	ps.manager.log.write(receiveFailed, err, remoteAddrString(ps.conn))
	ps.manager.rejections.record(hostOf(remoteAddrString(ps.conn)), max(ps.codec.frameLen, len(ps.codec.unread())), err)
	switch {
	case errors.As(err, new(streamDecodeError)), errors.Is(err, errStreamMemory):
		ps.sendErrorAndDrain(err.Error(), maxFrameLen, ps.manager.firstByteTimeout())
	case errors.Is(err, ErrLabelMismatch):
		ps.sendErrorAndDrain("", maxFrameLen, ps.manager.firstByteTimeout()) // so that the other side sees an end, not a reset
	case isTimeout(err): // a user message may be on its way
		ps.abort(err)
	}
}

// maxFallbackPings is how many nodes this node pings on streams at the same time. It pings the others only by packet:
// one message can be about thousands of nodes, and each connection needs a file descriptor.
const maxFallbackPings = 512

// runFallbackPing pings the target of a probe on a stream. If it cannot connect, this is not an error, but it does not
// count as contact either.
func (sm *streamManager) runFallbackPing(t streamTask) {
	defer sm.numFallbackPings.Add(-1)
	if sm.numFallbackPings.Add(1) > maxFallbackPings || sm.dispatcher.isFallbackPingDisabled(t.node.Name) {
		sm.engine.step(func(c *core, _ instant) { c.pinger.noteFallbackSkipped(t.seq) })
		return
	}
	ctx, cancel := context.WithTimeout(sm.lifecycle.ctx, t.timeout)
	defer cancel()
	if err := sm.ping(ctx, t.node.FullAddress(), t.seq, t.timeout); err != nil {
		if !isUnreachable(err) && !sm.lifecycle.isShutdown() {
			level := levelError
			if t.quiet { // it would only repeat the error of a probe round
				level = levelDebug
			}
			sm.log.writeAt(level, fallbackPingFailed, err, t.node.Name, t.node.Address())
		}
		if isConnRefused(err) {
			sm.engine.step(func(c *core, _ instant) { c.pinger.passStreamSelfCheck(t) })
			sm.recordObservation(ReasonRefused, t.node)
		}
		return
	}
	if t.selfCheckFor == nil {
		sm.transport.resetPacketConn(addrPortOf(t.node.Addr, t.node.Port), t.node.Name)
	}
	sm.engine.step(func(c *core, now instant) {
		c.health.recordStreamResponse(now, t.node)
		if t.selfCheckFor != nil {
			c.pinger.passStreamSelfCheck(t)
			return
		}
		c.handleFallbackAck(now, t.seq)
	})
}

// ping pings a node on a stream, and waits for the answer.
func (sm *streamManager) ping(ctx context.Context, to Address, seq uint32, timeout time.Duration) error {
	ps, err := sm.dial(ctx, to, timeout)
	if err != nil {
		return err
	}
	defer ps.close()
	_ = ps.conn.SetDeadline(ps.dialedAt.Add(timeout)) // closing a stream of the program may not end a read
	// A node whose machine has moved gets no answers to packets. The ping does not wait until others know that.
	sm.tasks.start(func() { sm.announcer.reviseAddr(sm.lifecycle.ctx, ps.conn, to) })
	self := sm.engine.self.Load()
	p := ping{SeqNo: seq, Node: borrow(to.Name), SourceAddr: self.Addr, SourcePort: self.Port, SourceNode: borrow(self.Name)}
	a, err := ps.ping(p.appendTo(nil))
	if err != nil {
		return err
	}
	if a.SeqNo != seq {
		return newKindError(ErrMalformed, "sequence number from ack (%d) doesn't match ping (%d)", a.SeqNo, seq)
	}
	return nil
}

// ping writes an encoded ping and reads the ack, which is valid until the stream is closed.
func (ps *peerStream) ping(msg []byte) (a ack, err error) {
	if err := ps.write(msg); err != nil {
		return a, err
	}
	kind, err := ps.readResponseType()
	if err != nil {
		return a, err
	}
	if kind != ackMsg {
		return a, newKindError(ErrMalformed, "unexpected msgType (%d) from ping %s", kind, LogConn(ps.conn))
	}
	err = decodeValue(&ps.codec, &a)
	return a, err
}

// servePing acks a TCP fallback ping (W59), or a ping that checks whether this node acks user
// messages (W98).
func (ps *peerStream) servePing() error {
	var p streamPingMsg
	if err := decodeValue(&ps.codec, &p); err != nil {
		return err
	}
	if !p.Node.isEmpty() && !p.Node.equals(ps.manager.config.Name) {
		ps.manager.log.write(misdirectedPing, p.Node.clone(), remoteAddrString(ps.conn))
		return nil
	}
	reply := ack{SeqNo: p.SeqNo}
	if p.WantAck {
		reply.Payload = []byte{1}
	}
	return ps.write(reply.appendTo(nil))
}

// Limits of the streams that others open to a node. A node needs few at a time. Many are open only in an attack, or if
// very many nodes join at once.
const (
	// maxStreams is how many incoming streams may be open at once, and maxPushPulls how many incoming exchanges
	// are answered at once.
	maxStreams   = 1024
	maxPushPulls = 127

	// maxConcurrentRejections is how many excess streams are answered with an error at the same time. The others are closed
	// without an answer.
	maxConcurrentRejections = 32

	// streamRejectionTimeout is how long such an answer may take.
	streamRejectionTimeout = time.Second
)

// Bounds of the memory that streams take, for all of them together.
const (
	// maxStreamMemory is how many bytes the streams of a node may hold together: received data, what was decoded from
	// it, and the answers.
	maxStreamMemory = 128 << 20

	// streamMemoryAllowance is how many bytes each stream may hold in addition. Pings and the exchanges of small clusters do
	// not need more, so they never wait.
	streamMemoryAllowance = 16 << 10

	// maxDeliveryMemory is how many bytes the user messages from streams may hold until NotifyMsg
	// returns. The upper half is reserved for legacy nodes, which cannot be told to retry. Each
	// message counts as its length plus deliveryOverhead.
	maxDeliveryMemory = 128 << 20
	deliveryOverhead  = 256
)
