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

// conversation is a stream on which this node and another one talk. It ends with close, or with its context.
type conversation struct {
	node     *exchanges // this one
	conn     net.Conn
	stream   stream      // what is said on it, and the memory for that
	to       Address     // of the other side, if this one opened the stream
	opened   time.Time   // when this side began to open it; zero if the other one did
	unwatch  func() bool // ends the watch over the context
	hangUp   func()      // closes conn, from any goroutine
	free     func()      // releases the slot of an inbound stream; idempotent
	hungUp   atomic.Bool // a stream of the program may not bear a second Close
	closed   bool
	exchange exchange // if it is one
}

// converse begins a conversation on an open stream. When ctx ends, the stream is closed.
func (x *exchanges) converse(ctx context.Context, conn net.Conn, source netip.Prefix, timeout time.Duration) *conversation {
	x.open.Add(1)
	conv := &conversation{node: x, conn: conn, free: func() {}}
	conv.stream.wire, conv.stream.from = x.wire, conv
	conv.stream.account = account{budget: x.memory, ctx: ctx, source: source, until: time.Now().Add(timeout / 2)}
	conv.hangUp = func() {
		if !conv.hungUp.Swap(true) {
			_ = conn.Close()
		}
	}
	conv.unwatch = context.AfterFunc(ctx, conv.hangUp)
	return conv
}

func (x *exchanges) dial(ctx context.Context, to Address, timeout time.Duration) (*conversation, error) {
	if x.config.RequireNodeNames && to.Name == "" {
		return nil, ErrNodeNameRequired
	}
	opened := time.Now()
	conn, err := x.transport.dial(ctx, to, timeout)
	switch {
	case err == ErrShutdown:
		return nil, err
	case err != nil:
		return nil, &UnreachableError{Addr: to.Addr, Err: cmp.Or(cause(ctx), err)}
	}
	x.meter.add(streamsOpened, 1)
	conv := x.converse(ctx, conn, netip.Prefix{}, timeout)
	conv.to, conv.opened, conv.stream.silent = to, opened, true
	return conv, nil
}

// close closes the stream and releases the memory that was charged to it. It may be called more than once.
func (conv *conversation) close() {
	if conv.closed {
		return
	}
	conv.closed = true
	conv.releaseLists()
	conv.stream.giveAllBack()
	conv.unwatch()
	conv.hangUp()
	conv.node.open.Add(-1)
	conv.free()
}

// Read reads from the stream. If it was closed because the context has ended, the error says that.
func (conv *conversation) Read(b []byte) (int, error) {
	n, err := conv.conn.Read(b)
	if err != nil && !errors.Is(err, io.EOF) {
		conv.stream.lent = nil // not to be used again: a stream of the program that has given up may still fill b
	}
	conv.node.meter.add(streamBytesReceived, n)
	return n, conv.reason(err)
}

// reason returns why reading or writing failed.
func (conv *conversation) reason(err error) error {
	if err == nil {
		return nil
	}
	return cmp.Or(cause(conv.stream.ctx), err)
}

// extend gives the session a fresh TCPTimeout.
func (conv *conversation) extend() {
	now := time.Now()
	conv.stream.until = now.Add(conv.node.config.TCPTimeout / 2)
	_ = conv.conn.SetDeadline(now.Add(conv.node.config.TCPTimeout))
}

// firstByteTimeout returns how long a new stream may take until its first byte. Nodes write immediately after
// connecting, unless their LocalState takes long. So the time is shorter if so many streams are open that most of them
// must be idle.
func (x *exchanges) firstByteTimeout() time.Duration {
	if x.inbound.inUse() > maxStreams/4 {
		return x.config.TCPTimeout / 4
	}
	return x.config.TCPTimeout
}

// readOpening reads the beginning of a stream that another node opened. The first byte can have a shorter deadline than
// the rest.
func (conv *conversation) readOpening() (messageType, error) {
	start := time.Now()
	_ = conv.conn.SetDeadline(start.Add(conv.node.firstByteTimeout()))
	if _, err := conv.stream.Peek(1); isReset(err) { // as by load balancers, after they have seen that the port is open
		return 0, io.EOF
	} else if err != nil {
		return 0, err
	}
	_ = conv.conn.SetDeadline(start.Add(conv.node.config.TCPTimeout))
	return conv.stream.openInbound()
}

// readReply reads the beginning of an answer.
func (conv *conversation) readReply() (messageType, error) {
	conv.stream.from, conv.stream.buf, conv.stream.at, conv.stream.done, conv.stream.remoteSize = conv, nil, 0, 0, 0
	if err := conv.stream.awaitAnswer(conv.to.Addr); err != nil {
		return 0, err
	}
	return conv.stream.openContent()
}

// write sends a message.
func (conv *conversation) write(msg []byte) error {
	var to io.Writer = conv.conn
	if !carriesReplies(conv.node.transport) { // it is one of the program
		to = copyingWriter{to}
	}
	sent, err := conv.stream.writeTo(to, msg)
	conv.node.meter.add(streamBytesSent, sent)
	return conv.reason(err)
}

// copyingWriter writes copies, since a stream of the program may keep what it is given.
type copyingWriter struct{ io.Writer }

func (w copyingWriter) Write(b []byte) (int, error) { return w.Writer.Write(slices.Clone(b)) }

// noteRemoteSize reports the size of an encrypted frame, and logs a warning if it is near the limit (W62).
func (conv *conversation) noteRemoteSize() {
	if conv.stream.remoteSize == 0 {
		return
	}
	conv.node.meter.sample(metricSizeRemote, conv.stream.remoteSize)
	if conv.stream.remoteSize > maxFrame*60/100 {
		conv.node.log.write(remoteStateLarge, conv.stream.remoteSize, maxFrame, addrText(conv.conn))
	}
}

// refuse answers with an error message, unless text is empty, before the stream is closed. It releases the memory of
// the stream, since the other side can take its time. Meanwhile it reads up to limit bytes: the other side may not read
// the answer before it has sent everything, and closing a connection with unread data would discard the answer.
func (conv *conversation) refuse(text string, limit int, timeout time.Duration) {
	conv.stream.giveAllBack()
	_ = conv.conn.SetDeadline(time.Now().Add(timeout))
	discard := sync.OnceFunc(func() { _, _ = io.CopyN(io.Discard, conv.conn, int64(limit)) })
	// The answer comes first, since a stream of the program may not write while it reads.
	defer time.AfterFunc(100*time.Millisecond, func() { conv.node.tasks.start(discard) }).Stop()
	if text != "" {
		reply := errorReply{Error: borrow(text)}
		if err := conv.write(reply.appendTo(nil)); err != nil && !conv.node.life.isDown() {
			conv.node.log.write(errorUnsent, err, addrText(conv.conn))
		}
	}
	if half, ok := conv.conn.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite()
		discard()
	}
}

// take serves a stream that another node opened, on a new goroutine.
func (x *exchanges) take(conn net.Conn) {
	conv := x.converse(x.life.ctx, conn, sourceOf(conn), x.config.TCPTimeout)
	serve := conv.serve
	if free, ok := x.inbound.take(conv.stream.source); ok {
		conv.free = free
	} else {
		x.meter.drop(surplusStream, 1)
		x.log.write(tooManyStreams, addrText(conn))
		serve = conv.turnAway
	}
	if !x.tasks.start(serve) {
		conv.close()
	}
}

// errTooManyStreams rejects an excess stream. Senders match its text (W89).
var errTooManyStreams = errors.New("too many open streams")

// turnAway rejects an excess stream with an error (W89), or aborts it if too many streams are being
// rejected already.
func (conv *conversation) turnAway() {
	defer conv.close()
	defer conv.node.turnedAway.Add(-1)
	if conv.node.turnedAway.Add(1) <= maxTurnedAway {
		conv.refuse(errTooManyStreams.Error(), secondChunk, turnAwayTime)
	} else {
		conv.abort(errTooManyStreams)
	}
}

// abort makes a stream fail visibly, without waiting for the peer. A stream that merely ends would
// look like a label mismatch, or like a legacy node that has received a user message.
func (conv *conversation) abort(reason error) {
	conv.free()
	conn, encrypted := conv.conn, false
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
	defer time.AfterFunc(closeTime, conv.hangUp).Stop()
	_ = conv.conn.SetDeadline(time.Now().Add(closeTime))
	reply := errorReply{Error: borrow(reason.Error())}
	_ = conv.write(reply.appendTo(nil))
}

// serve handles a stream that another node opened: it reads one message and, for some types, sends an answer (W45).
// Messages of a kind that opens no stream are not answered (W47).
func (conv *conversation) serve() {
	defer conv.close()
	if !conv.node.program.opens() { // until then there is nothing to tell either
		return
	}
	conv.node.meter.add(streamsAccepted, 1)
	conv.node.log.write(streamOpened, addrText(conv.conn))
	kind, err := conv.readOpening()
	if err != nil {
		conv.refuseOpening(err)
		return
	}
	conv.noteRemoteSize()
	switch kind {
	case pingMsg:
		err = conv.servePing()
	case userMsg:
		err = conv.serveUserMessage()
	case pushPullMsg, deltaMsg:
		err = conv.serveExchange(kind)
	default:
		err = fmt.Errorf("received invalid msgType (%d)", kind)
	}
	if err != nil && !conv.node.life.isDown() {
		conv.node.log.write(streamFailed, kind.String(), err, addrText(conv.conn))
	}
}

// refuseOpening logs why a stream could not be read. It answers with an error where W48 says so, and if there was no
// memory for the stream.
func (conv *conversation) refuseOpening(err error) {
	if errors.Is(err, io.EOF) || conv.node.life.isDown() {
		return
	}
	conv.node.log.write(receiveFailed, err, addrText(conv.conn))
	conv.node.rejections.record(hostOf(addrText(conv.conn)), max(conv.stream.remoteSize, len(conv.stream.unread())), err)
	switch {
	case errors.As(err, new(unreadable)), errors.Is(err, errNoRoom):
		conv.refuse(err.Error(), maxFrame, conv.node.firstByteTimeout())
	case errors.Is(err, ErrLabelMismatch):
		conv.refuse("", maxFrame, conv.node.firstByteTimeout()) // so that the other side sees an end, not a reset
	case isTimeout(err): // a user message may be on its way
		conv.abort(err)
	}
}

// maxStreamProbes is how many nodes this node pings on streams at the same time. It pings the others only by packet:
// one message can be about thousands of nodes, and each connection needs a file descriptor.
const maxStreamProbes = 512

// probe pings the target of a probe on a stream. If it cannot connect, this is not an error, but it does not
// count as contact either.
func (x *exchanges) probe(t streamTask) {
	defer x.probes.Add(-1)
	if x.probes.Add(1) > maxStreamProbes || x.program.wantsNoStreamPing(t.node.Name) {
		x.engine.step(func(c *core, _ instant) { c.pinger.streamUnanswered(t.seq) })
		return
	}
	ctx, cancel := context.WithTimeout(x.life.ctx, t.timeout)
	defer cancel()
	if err := x.streamPing(ctx, t.node.FullAddress(), t.seq, t.timeout); err != nil {
		if !isUnreachable(err) && !x.life.isDown() {
			level := levelError
			if t.quiet { // it would only repeat the error of a probe round
				level = levelDebug
			}
			x.log.writeAt(level, streamPingFailed, err, t.node.Name, t.node.Address())
		}
		if isRefused(err) {
			x.engine.step(func(c *core, _ instant) { c.pinger.streamsWork(t) })
			x.noteSign(ReasonRefused, t.node)
		}
		return
	}
	if t.checkFor == nil {
		x.transport.renew(addrPortOf(t.node.Addr, t.node.Port), t.node.Name)
	}
	x.engine.step(func(c *core, now instant) {
		c.health.noteStreamContact(now, t.node)
		if t.checkFor != nil {
			c.pinger.streamsWork(t)
			return
		}
		c.streamAnswered(now, t.seq)
	})
}

// streamPing pings a node on a stream, and waits for the answer.
func (x *exchanges) streamPing(ctx context.Context, to Address, seq uint32, timeout time.Duration) error {
	conv, err := x.dial(ctx, to, timeout)
	if err != nil {
		return err
	}
	defer conv.close()
	_ = conv.conn.SetDeadline(conv.opened.Add(timeout)) // closing a stream of the program may not end a read
	// A node whose machine has moved gets no answers to packets. The ping does not wait until others know that.
	x.tasks.start(func() { x.announcing.reviseAddress(x.life.ctx, conv.conn, to) })
	me := x.engine.self.Load()
	p := ping{SeqNo: seq, Node: borrow(to.Name), SourceAddr: me.Addr, SourcePort: me.Port, SourceNode: borrow(me.Name)}
	a, err := conv.ping(p.appendTo(nil))
	if err != nil {
		return err
	}
	if a.SeqNo != seq {
		return newKindError(ErrMalformed, "sequence number from ack (%d) doesn't match ping (%d)", a.SeqNo, seq)
	}
	return nil
}

// ping writes an encoded ping and reads the ack, which is valid until the stream is closed.
func (conv *conversation) ping(msg []byte) (a ack, err error) {
	if err := conv.write(msg); err != nil {
		return a, err
	}
	kind, err := conv.readReply()
	if err != nil {
		return a, err
	}
	if kind != ackMsg {
		return a, newKindError(ErrMalformed, "unexpected msgType (%d) from ping %s", kind, LogConn(conv.conn))
	}
	err = decodeValue(&conv.stream, &a)
	return a, err
}

// servePing acks a TCP fallback ping (W59), or a ping that checks whether this node acks user
// messages (W98).
func (conv *conversation) servePing() error {
	var p streamPingMsg
	if err := decodeValue(&conv.stream, &p); err != nil {
		return err
	}
	if !p.Node.empty() && !p.Node.is(conv.node.config.Name) {
		conv.node.log.write(misdirectedPing, p.Node.own(), addrText(conv.conn))
		return nil
	}
	reply := ack{SeqNo: p.SeqNo}
	if p.WantAck {
		reply.Payload = []byte{1}
	}
	return conv.write(reply.appendTo(nil))
}

// Limits of the streams that others open to a node. A node needs few at a time. Many are open only in an attack, or if
// very many nodes join at once.
const (
	// maxStreams is how many incoming streams may be open at once, and maxPushPulls how many incoming exchanges
	// are answered at once.
	maxStreams   = 1024
	maxPushPulls = 127

	// maxTurnedAway is how many excess streams are answered with an error at the same time. The others are closed
	// without an answer.
	maxTurnedAway = 32

	// turnAwayTime is how long such an answer may take.
	turnAwayTime = time.Second
)

// Bounds of the memory that streams take, for all of them together.
const (
	// maxStreamMemory is how many bytes the streams of a node may hold together: received data, what was decoded from
	// it, and the answers.
	maxStreamMemory = 128 << 20

	// freeStreamMemory is how many bytes each stream may hold in addition. Pings and the exchanges of small clusters do
	// not need more, so they never wait.
	freeStreamMemory = 16 << 10

	// maxDeliveryMemory is how many bytes the user messages from streams may hold until NotifyMsg
	// returns. The upper half is reserved for legacy nodes, which cannot be told to retry. Each
	// message counts as its length plus deliveryCost.
	maxDeliveryMemory = 128 << 20
	deliveryCost      = 256
)
