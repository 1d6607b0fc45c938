package memberlist

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxStrangers is the maximum number of open connections on which the other side has not yet shown a certificate
	// and a hello.
	maxStrangers = 512

	// writePiece is the maximum size of one write. The other side has to receive it within writeTime.
	writePiece = 64 << 10
	writeTime  = 10 * time.Second

	// checkInterval is the interval at which a connection is checked. A side that has received packets since its last
	// write then sends an empty frame, so that the other side knows that its packets arrive. That has answerTime for
	// it.
	checkInterval = 5 * time.Second
	answerTime    = 2 * checkInterval

	// serviceTime is the minimum duration of a connection that counts as good.
	serviceTime = 5 * time.Second

	// closeTime is the maximum time for the closing message of a stream.
	closeTime = 20 * time.Millisecond
)

// tlsConn is a connection for packets in both directions. It lives while the other side takes each write within
// writeTime, answers packets within answerTime, and sends something within the idle time. One goroutine reads from it,
// and at most one writes packets; another one may write an answer.
type tlsConn struct {
	*tls.Conn
	setup *tlsSetup
	from  netip.AddrPort // where the other side can be reached
	began time.Time

	writing chan struct{} // has a value while frames are written, so that no answer gets between their pieces

	// unanswered is when packets were written that have no answer yet, in nanoseconds after began. It is 0 if there are
	// none.
	unanswered atomic.Int64
}

// attach sets the fields for a connection that exists.
func (c *tlsConn) attach(conn *tls.Conn, setup *tlsSetup) {
	c.Conn, c.setup, c.from, c.began = conn, setup, remoteAddrPort(conn), time.Now()
	c.writing = make(chan struct{}, 1)
}

// writeFrames writes frames. After an error it closes the connection.
func (c *tlsConn) writeFrames(frames []byte) error {
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	if len(frames) > len(emptyFrame) { // an answer is not answered
		c.unanswered.CompareAndSwap(0, max(1, int64(time.Since(c.began))))
	}
	for piece := range slices.Chunk(frames, writePiece) {
		_ = c.SetWriteDeadline(time.Now().Add(writeTime))
		if _, err := c.Write(piece); err != nil {
			c.abort()
			return err
		}
	}
	return nil
}

// emptyFrame is a frame without a packet.
var emptyFrame = make([]byte, frameHeader)

// answer shows the other side that its packets arrive.
func (c *tlsConn) answer() { _ = c.writeFrames(emptyFrame) }

// abort ends the connection without waiting for anything.
func (c *tlsConn) abort() { _ = c.NetConn().Close() }

// mustEnd reports whether the connection has to end: also when the certificate of the other side has expired, or the
// program has another configuration. heard is when the other side last sent something.
func (c *tlsConn) mustEnd(heard time.Time, idle time.Duration, current *tlsSetup) bool {
	asked := time.Duration(c.unanswered.Load())
	return time.Since(heard) > idle ||
		asked != 0 && time.Since(c.began)-asked > answerTime ||
		current != nil && c.setup.source != current.source || // nil if there is no valid new one
		c.expired()
}

// expired reports whether the certificate of the other side has ended since the connection began. A program with rules
// of its own can accept one that had ended before.
func (c *tlsConn) expired() bool {
	now := time.Now
	if c.setup.source.Time != nil {
		now = c.setup.source.Time
	}
	certs, at := c.ConnectionState().PeerCertificates, now()
	return len(certs) > 0 && at.After(certs[0].NotAfter) && !at.Add(-time.Since(c.began)).After(certs[0].NotAfter)
}

// readPackets delivers the packets of a connection until it ends.
func (t *TLSTransport) readPackets(c *tlsConn) {
	t.open.Add(1)
	defer t.open.Add(-1)
	defer c.abort()
	defer context.AfterFunc(t.ctx, c.abort)()
	r := frameReader{conn: c}
	var batch []datagram
	interval := min(t.config.IdleTimeout/4, checkInterval)
	heard, owes := time.Now(), false // owes: packets have arrived since the last check
	_ = c.SetReadDeadline(heard.Add(interval))
	for {
		err := r.fill()
		switch {
		case err == nil:
			heard = time.Now()
			c.unanswered.Store(0)
			bytes := 0
			for packet := r.next(); packet != nil; packet = r.next() {
				if len(packet) > 0 {
					batch = append(batch, datagram{buf: packet, from: c.from, at: heard})
					bytes += len(packet)
				}
			}
			if len(batch) > 0 {
				owes = true
				t.received.Add(uint64(len(batch)))
				t.emit.count(metricUDPReceived, bytes)
				t.deliverPackets(batch)
				batch = batch[:0]
			}
		case errors.Is(err, os.ErrDeadlineExceeded):
			if setup, _ := t.currentSetup(); c.mustEnd(heard, t.config.IdleTimeout, setup) {
				return
			}
			if owes && c.unanswered.Load() == 0 { // otherwise packets were the answer
				t.group.Go(c.answer) // it may block
			}
			owes = false
			_ = c.SetReadDeadline(time.Now().Add(interval))
		default:
			return
		}
	}
}

// tlsStream is a stream over TLS.
type tlsStream struct{ *tls.Conn }

// Close sends the closing message and closes the connection. It takes at most closeTime, even if the other side does
// not read.
func (s tlsStream) Close() error {
	defer time.AfterFunc(closeTime, func() { _ = s.NetConn().Close() }).Stop()
	return s.Conn.Close()
}

// The data that a TLSTransport writes to a connection, inside TLS. Numbers are big-endian.
//
// The side that dials begins with a hello:
//
//	version (1) | kind (1) | port (2) | length of the name (2) | name
//
// kind is 's' for a stream, which follows, and 'p' for packets. If both sides know version 2, which ALPN shows, the
// length and the name of the node that is expected follow, and the other side answers with a hello: of the same kind
// with its own name, or of kind 'r' with the reason why it refuses. Packets go in both directions, each in a frame:
//
//	length (2) | packet
//
// A frame of length 0 contains no packet. The side that accepts sends it to confirm a hello of version 1, and both
// sides send it to show that they are alive.
const (
	helloVersion = 1
	namedVersion = 2 // with the name of the node that is expected, and an answer

	kindStream  = 's'
	kindPackets = 'p'
	kindRefused = 'r'

	// frameHeader is the size of the length before a packet.
	frameHeader = 2

	// longestFrame is the maximum length of a packet in a frame.
	longestFrame = 1<<16 - 1

	// frameBuffer is the size of the buffer of a connection, and the maximum of one read.
	frameBuffer = 4 << 10
)

// hello is the beginning of a connection, or the answer to it.
type hello struct {
	named bool // of version 2
	kind  byte
	port  uint16 // port at which the sender accepts connections; 0 if unknown
	node  string // the name of the sender, or why it refuses; empty if it has none
	to    string // the name of the node that is expected; empty if it is not known
}

func (h hello) appendTo(b []byte) []byte {
	version := byte(helloVersion)
	if h.named {
		version = namedVersion
	}
	b = append(b, version, h.kind)
	b = binary.BigEndian.AppendUint16(b, h.port)
	b = appendFrame(b, []byte(h.node))
	if h.named {
		b = appendFrame(b, []byte(h.to))
	}
	return b
}

// readHello reads a hello, and nothing after it.
func readHello(r io.Reader) (hello, error) {
	var fixed [4]byte
	if _, err := io.ReadFull(r, fixed[:]); err != nil {
		return hello{}, err
	}
	h := hello{named: fixed[0] == namedVersion, kind: fixed[1], port: binary.BigEndian.Uint16(fixed[2:])}
	switch {
	case fixed[0] != helloVersion && !h.named:
		return hello{}, fmt.Errorf("a hello of version %d: %w", fixed[0], ErrMalformed)
	case h.kind != kindStream && h.kind != kindPackets && h.kind != kindRefused:
		return hello{}, fmt.Errorf("a hello of kind %d: %w", h.kind, ErrMalformed)
	}
	var err error
	if h.node, err = readName(r); err == nil && h.named {
		h.to, err = readName(r)
	}
	return h, err
}

// readName reads a name after its length.
func readName(r io.Reader) (string, error) {
	var size [frameHeader]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return "", err
	}
	name := make([]byte, min(binary.BigEndian.Uint16(size[:]), maxNameLen+1))
	if len(name) > maxNameLen {
		return "", newKindError(ErrTooLarge, "a hello with a name of more than %d bytes", maxNameLen)
	}
	_, err := io.ReadFull(r, name)
	return string(name), err
}

// appendFrame appends a frame with a packet of at most longestFrame bytes.
func appendFrame(b, packet []byte) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(packet)))
	return append(b, packet...)
}

// frameReader reads the packets of a connection.
type frameReader struct {
	conn io.Reader
	buf  []byte // data that has arrived; its memory is longer than frameBuffer only if a frame is
	read int    // length of the frames in buf that next has returned
}

// fill waits for more data. The packets that next has returned are not valid any more.
func (r *frameReader) fill() error {
	rest := r.buf[r.read:]
	r.read = 0
	switch {
	case len(rest) == cap(r.buf): // the memory grows as a long frame arrives
		size := bounded(2*len(rest), frameBuffer, frameHeader+longestFrame)
		r.buf = append(make([]byte, 0, size), rest...)
	case len(rest) == 0 && cap(r.buf) > frameBuffer:
		r.buf = make([]byte, 0, frameBuffer)
	default:
		r.buf = r.buf[:copy(r.buf, rest)]
	}
	n, err := r.conn.Read(r.buf[len(r.buf):min(cap(r.buf), len(r.buf)+frameBuffer)])
	r.buf = r.buf[:len(r.buf)+n]
	if n > 0 {
		return nil // the next call returns the error again
	}
	return err
}

// next returns the next packet whose frame is complete, or nil.
func (r *frameReader) next() []byte {
	begin := r.read + frameHeader
	if begin > len(r.buf) {
		return nil
	}
	end := begin + int(binary.BigEndian.Uint16(r.buf[r.read:]))
	if end > len(r.buf) {
		return nil
	}
	r.read = end
	return r.buf[begin:end:end]
}

const (
	// firstRedial is the pause after a failed connection to a node. It doubles after each further failure, up to
	// lastRedial. The actual pause is random, between half of that and all of it, so that nodes do not all return to a
	// node at once.
	firstRedial = 100 * time.Millisecond
	lastRedial  = 5 * time.Second

	// failureMemory is the time after a pause in which another failure leads to a longer one.
	failureMemory = 2 * lastRedial

	// keepQueue is the maximum memory that an empty queue keeps.
	keepQueue = 16 << 10
)

// peerKey identifies the destination of packets. Packets to one address for nodes with different names use different
// connections, since a connection is verified for one name.
type peerKey struct {
	addr netip.AddrPort
	text string // "host:port" if addr is not valid; the host is looked up for each dial
	node string // empty if it is not known, or if names do not matter
}

func (k peerKey) String() string {
	if k.addr.IsValid() {
		return k.addr.String()
	}
	return k.text
}

// tlsPeer is a node that packets are sent to: a queue, and the connection that takes the packets. After each change,
// proceed starts what has to happen next. The lock of the transport protects the fields.
type tlsPeer struct {
	transport *TLSTransport
	key       peerKey
	changed   sync.Cond // the queue or the connection

	frames  []byte // the queue
	packets int    // in the queue

	conn  *tlsConn      // it may still have to be opened; nil if there is none
	retry time.Duration // the longest pause after the last failure; 0 if the last connection was useful
	until time.Time     // the end of that pause, in which packets are dropped
}

// peer returns a peer, and adds it if necessary. It returns nil if there are too many. The lock is held.
func (t *TLSTransport) peer(key peerKey) *tlsPeer {
	p := t.mu.peers[key]
	if p == nil && len(t.mu.peers) < t.config.MaxPeers {
		p = &tlsPeer{transport: t, key: key}
		p.changed.L = &t.mu
		t.mu.peers[key] = p
	}
	return p
}

// enqueue queues a copy of a packet. It reports false if there was no room.
func (t *TLSTransport) enqueue(key peerKey, packet []byte) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peer(key)
	if p == nil {
		return false
	}
	defer p.proceed()
	if p.conn == nil && time.Now().Before(p.until) ||
		p.packets >= t.config.MaxQueuePackets || len(p.frames)+frameHeader+len(packet) > t.config.MaxQueueBytes {
		return false
	}
	p.frames = appendFrame(p.frames, packet)
	p.packets++
	return true
}

// proceed lets a connection take the packets, and opens one if there is none. It removes a peer that has neither
// packets nor a connection, and no failure to remember. The lock is held.
func (p *tlsPeer) proceed() {
	t := p.transport
	p.changed.Broadcast()
	switch {
	case p.conn != nil || t.stopped(): // Shutdown may already wait for the goroutines
	case p.packets > 0:
		c := new(tlsConn)
		p.conn = c
		t.group.Go(func() { p.dial(c) })
	case time.Since(p.until) >= failureMemory:
		delete(t.mu.peers, p.key)
	}
}

// dial opens a connection, and reads from it until it ends.
func (p *tlsPeer) dial(c *tlsConn) {
	t := p.transport
	t.dials.Add(1)
	to := Address{Addr: p.key.String(), Name: p.key.node}
	err := t.dialNode(t.ctx, c, p, to, t.config.HandshakeTimeout)
	if err == nil {
		if to.Name == "" {
			t.group.Go(func() { p.writeQueue(c) })
		}
		t.readPackets(c)
	}
	if !p.connEnded(c, err == nil) || err == nil || t.stopped() {
		return
	}
	t.failedDials.Add(1)
	level := levelWarn
	if isPeerAbsent(err) || closedByPeer(err) {
		level = levelDebug // as with UDP, reporting a missing peer is the failure detector's job
	}
	if t.faults.isNew(to.Addr, err) {
		t.log.Load().writeAt(level, packetDialFailed, to.Addr, err, to.Name)
	}
}

// greet writes the hello and the packets that wait, together.
func (p *tlsPeer) greet(c *tlsConn, hello []byte) {
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	if p.conn != c {
		c.abort() // the node has connected itself while this connection was opened
		return
	}
	p.frames = append(hello, p.frames...)
	p.transport.group.Go(func() { p.writeQueue(c) })
}

// adopt lets a peer use a connection that its node has opened, and returns the peer. A former connection is only read
// from now on: if the node has opened a new one, the former one has probably stopped working. adopt returns nil if
// there are too many peers.
func (t *TLSTransport) adopt(key peerKey, c *tlsConn) *tlsPeer {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peer(key)
	if p != nil {
		p.conn = c
		p.proceed()
		t.group.Go(func() { p.writeQueue(c) })
	}
	return p
}

// writeQueue writes what is queued, until the peer has another connection or none.
func (p *tlsPeer) writeQueue(c *tlsConn) {
	frames := p.dequeue(c, nil)
	for frames != nil && c.writeFrames(frames) == nil {
		frames = p.dequeue(c, frames)
	}
}

// dequeue waits for packets and removes them from the queue. It returns nil when the peer does not use the connection
// any more. written is the memory of the last packets, for the next queue.
func (p *tlsPeer) dequeue(c *tlsConn, written []byte) []byte {
	if cap(written) > keepQueue {
		written = nil
	}
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	for p.conn == c && p.packets == 0 {
		p.changed.Wait()
	}
	if p.conn != c {
		return nil
	}
	frames := p.frames
	p.transport.sent.Add(uint64(p.packets))
	p.frames, p.packets = written[:0], 0
	return frames
}

// connEnded is called when a connection has ended or could not be opened. It reports whether the peer was using it. If
// it was not accepted, or ended soon, the next one would probably not be better. Then it drops the queue, and packets
// are dropped for a while. The node can still open a connection itself.
func (p *tlsPeer) connEnded(c *tlsConn, accepted bool) bool {
	dropped := 0
	defer func() { p.transport.drop(dropped) }()
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	if p.conn != c {
		return false
	}
	p.conn = nil
	if accepted && time.Since(c.began) >= serviceTime {
		p.retry, p.until = 0, time.Time{}
	} else {
		p.retry = bounded(2*p.retry, firstRedial, lastRedial)
		pause := p.retry/2 + rand.N(p.retry/2)
		p.until = time.Now().Add(pause)
		time.AfterFunc(pause+failureMemory, func() {
			p.transport.mu.Lock()
			defer p.transport.mu.Unlock()
			if p.transport.mu.peers[p.key] == p {
				p.proceed() // removes the peer, unless it is in use again
			}
		})
		dropped, p.frames, p.packets = p.packets, nil, 0
	}
	p.proceed()
	return true
}

// renew closes the connection for packets to a node if the node has not answered on it. The next packet opens another
// one.
func (t *TLSTransport) renew(to netip.AddrPort, node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.mu.peers[peerKey{addr: unmapAddrPort(to), node: node}]
	if p != nil && p.conn != nil && p.conn.unanswered.Load() != 0 {
		p.conn.abort()
	}
}
