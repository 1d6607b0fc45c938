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
	// maxTLSHandshakes is the maximum number of open connections on which the other side has not yet shown a certificate
	// and a hello.
	maxTLSHandshakes = 512

	// tlsWriteChunkSize is the maximum size of one write. The other side has to receive it within writeTime.
	tlsWriteChunkSize = 64 << 10
	tlsWriteTimeout   = 10 * time.Second

	// tlsCheckInterval is the interval at which a connection is checked. A side that has received packets since its last
	// write then sends an empty frame, so that the other side knows that its packets arrive. That has answerTime for
	// it.
	tlsCheckInterval = 5 * time.Second
	tlsReplyTimeout  = 2 * tlsCheckInterval

	// minStableConnAge is the minimum duration of a connection that counts as good.
	minStableConnAge = 5 * time.Second

	// tlsCloseTimeout is the maximum time for the closing message of a stream.
	tlsCloseTimeout = 20 * time.Millisecond
)

// tlsConn is a connection for packets in both directions. It lives while the other side takes each write within
// writeTime, answers packets within answerTime, and sends something within the idle time. One goroutine reads from it,
// and at most one writes packets; another one may write an answer.
type tlsConn struct {
	*tls.Conn
	setup    *tlsSetup
	from     netip.AddrPort // where the other side can be reached
	openedAt time.Time

	writeSem chan struct{} // has a value while frames are written, so that no answer gets between their pieces

	// unconfirmedAt is when packets were written that have no answer yet, in nanoseconds after began. It is 0 if there are
	// none.
	unconfirmedAt atomic.Int64
}

// init sets the fields for a connection that exists.
func (c *tlsConn) init(conn *tls.Conn, setup *tlsSetup) {
	c.Conn, c.setup, c.from, c.openedAt = conn, setup, remoteAddrPort(conn), time.Now()
	c.writeSem = make(chan struct{}, 1)
}

// writeFrames writes frames. After an error it closes the connection.
func (c *tlsConn) writeFrames(frames []byte) error {
	c.writeSem <- struct{}{}
	defer func() { <-c.writeSem }()
	if len(frames) > len(emptyFrame) { // an answer is not answered
		c.unconfirmedAt.CompareAndSwap(0, max(1, int64(time.Since(c.openedAt))))
	}
	for chunk := range slices.Chunk(frames, tlsWriteChunkSize) {
		_ = c.SetWriteDeadline(time.Now().Add(tlsWriteTimeout))
		if _, err := c.Write(chunk); err != nil {
			c.abort()
			return err
		}
	}
	return nil
}

// emptyFrame is a frame without a packet.
var emptyFrame = make([]byte, tlsFrameHeaderLen)

// sendKeepAlive shows the other side that its packets arrive.
func (c *tlsConn) sendKeepAlive() { _ = c.writeFrames(emptyFrame) }

// abort ends the connection without waiting for anything.
func (c *tlsConn) abort() { _ = c.NetConn().Close() }

// shouldClose reports whether the connection has to end: also when the certificate of the other side has expired, or the
// program has another configuration. heard is when the other side last sent something.
func (c *tlsConn) shouldClose(lastReadAt time.Time, idleTimeout time.Duration, current *tlsSetup) bool {
	unconfirmedAt := time.Duration(c.unconfirmedAt.Load())
	return time.Since(lastReadAt) > idleTimeout ||
		unconfirmedAt != 0 && time.Since(c.openedAt)-unconfirmedAt > tlsReplyTimeout ||
		current != nil && c.setup.source != current.source || // nil if there is no valid new one
		c.peerCertExpired()
}

// peerCertExpired reports whether the certificate of the other side has ended since the connection began. A program with rules
// of its own can accept one that had ended before.
func (c *tlsConn) peerCertExpired() bool {
	now := time.Now
	if c.setup.source.Time != nil {
		now = c.setup.source.Time
	}
	certs, at := c.ConnectionState().PeerCertificates, now()
	return len(certs) > 0 && at.After(certs[0].NotAfter) && !at.Add(-time.Since(c.openedAt)).After(certs[0].NotAfter)
}

// readPackets delivers the packets of a connection until it ends.
func (t *TLSTransport) readPackets(c *tlsConn) {
	t.numConns.Add(1)
	defer t.numConns.Add(-1)
	defer c.abort()
	defer context.AfterFunc(t.ctx, c.abort)()
	r := frameReader{conn: c}
	var batch []datagram
	interval := min(t.config.IdleTimeout/4, tlsCheckInterval)
	lastReadAt, replyDue := time.Now(), false // owes: packets have arrived since the last check
	_ = c.SetReadDeadline(lastReadAt.Add(interval))
	for {
		err := r.fill()
		switch {
		case err == nil:
			lastReadAt = time.Now()
			c.unconfirmedAt.Store(0)
			numBytes := 0
			for packet := r.next(); packet != nil; packet = r.next() {
				if len(packet) > 0 {
					batch = append(batch, datagram{buf: packet, from: c.from, receivedAt: lastReadAt})
					numBytes += len(packet)
				}
			}
			if len(batch) > 0 {
				replyDue = true
				t.numReceived.Add(uint64(len(batch)))
				t.emit.count(metricUDPReceived, numBytes)
				t.deliverPackets(batch)
				batch = batch[:0]
			}
		case errors.Is(err, os.ErrDeadlineExceeded):
			if setup, _ := t.currentSetup(); c.shouldClose(lastReadAt, t.config.IdleTimeout, setup) {
				return
			}
			if replyDue && c.unconfirmedAt.Load() == 0 { // otherwise packets were the answer
				t.wg.Go(c.sendKeepAlive) // it may block
			}
			replyDue = false
			_ = c.SetReadDeadline(time.Now().Add(interval))
		default:
			return
		}
	}
}

// tlsStream is a stream over TLS.
type tlsStream struct{ *tls.Conn }

// Close sends the closing message and closes the connection. It takes at most tlsCloseTimeout, even if the other side does
// not read.
func (s tlsStream) Close() error {
	defer time.AfterFunc(tlsCloseTimeout, func() { _ = s.NetConn().Close() }).Stop()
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
	helloV1 = 1
	helloV2 = 2 // with the name of the node that is expected, and an answer

	helloStream   = 's'
	helloPackets  = 'p'
	helloRejected = 'r'

	// tlsFrameHeaderLen is the size of the length before a packet.
	tlsFrameHeaderLen = 2

	// maxTLSFrameLen is the maximum length of a packet in a frame.
	maxTLSFrameLen = 1<<16 - 1

	// frameBufferSize is the size of the buffer of a connection, and the maximum of one read.
	frameBufferSize = 4 << 10
)

// tlsHello is the beginning of a connection, or the answer to it.
type tlsHello struct {
	v2   bool // of version 2
	kind byte
	port uint16 // port at which the sender accepts connections; 0 if unknown
	node string // the name of the sender, or why it refuses; empty if it has none
	to   string // the name of the node that is expected; empty if it is not known
}

func (h tlsHello) appendTo(b []byte) []byte {
	version := byte(helloV1)
	if h.v2 {
		version = helloV2
	}
	b = append(b, version, h.kind)
	b = binary.BigEndian.AppendUint16(b, h.port)
	b = appendFrame(b, []byte(h.node))
	if h.v2 {
		b = appendFrame(b, []byte(h.to))
	}
	return b
}

// readHello reads a hello, and nothing after it.
func readHello(r io.Reader) (tlsHello, error) {
	var fixed [4]byte
	if _, err := io.ReadFull(r, fixed[:]); err != nil {
		return tlsHello{}, err
	}
	h := tlsHello{v2: fixed[0] == helloV2, kind: fixed[1], port: binary.BigEndian.Uint16(fixed[2:])}
	switch {
	case fixed[0] != helloV1 && !h.v2:
		return tlsHello{}, fmt.Errorf("a hello of version %d: %w", fixed[0], ErrMalformed)
	case h.kind != helloStream && h.kind != helloPackets && h.kind != helloRejected:
		return tlsHello{}, fmt.Errorf("a hello of kind %d: %w", h.kind, ErrMalformed)
	}
	var err error
	if h.node, err = readHelloName(r); err == nil && h.v2 {
		h.to, err = readHelloName(r)
	}
	return h, err
}

// readHelloName reads a name after its length.
func readHelloName(r io.Reader) (string, error) {
	var size [tlsFrameHeaderLen]byte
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

// appendFrame appends a frame with a packet of at most maxTLSFrameLen bytes.
func appendFrame(b, packet []byte) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(packet)))
	return append(b, packet...)
}

// frameReader reads the packets of a connection.
type frameReader struct {
	conn     io.Reader
	buf      []byte // data that has arrived; its memory is longer than frameBufferSize only if a frame is
	consumed int    // length of the frames in buf that next has returned
}

// fill waits for more data. The packets that next has returned are not valid any more.
func (r *frameReader) fill() error {
	rest := r.buf[r.consumed:]
	r.consumed = 0
	switch {
	case len(rest) == cap(r.buf): // the memory grows as a long frame arrives
		size := clamp(2*len(rest), frameBufferSize, tlsFrameHeaderLen+maxTLSFrameLen)
		r.buf = append(make([]byte, 0, size), rest...)
	case len(rest) == 0 && cap(r.buf) > frameBufferSize:
		r.buf = make([]byte, 0, frameBufferSize)
	default:
		r.buf = r.buf[:copy(r.buf, rest)]
	}
	n, err := r.conn.Read(r.buf[len(r.buf):min(cap(r.buf), len(r.buf)+frameBufferSize)])
	r.buf = r.buf[:len(r.buf)+n]
	if n > 0 {
		return nil // the next call returns the error again
	}
	return err
}

// next returns the next packet whose frame is complete, or nil.
func (r *frameReader) next() []byte {
	begin := r.consumed + tlsFrameHeaderLen
	if begin > len(r.buf) {
		return nil
	}
	end := begin + int(binary.BigEndian.Uint16(r.buf[r.consumed:]))
	if end > len(r.buf) {
		return nil
	}
	r.consumed = end
	return r.buf[begin:end:end]
}

const (
	// minRedialBackoff is the pause after a failed connection to a node. It doubles after each further failure, up to
	// maxRedialBackoff. The actual pause is random, between half of that and all of it, so that nodes do not all return to a
	// node at once.
	minRedialBackoff = 100 * time.Millisecond
	maxRedialBackoff = 5 * time.Second

	// redialResetTimeout is the time after a pause in which another failure leads to a longer one.
	redialResetTimeout = 2 * maxRedialBackoff

	// maxIdleQueueCap is the maximum memory that an empty queue keeps.
	maxIdleQueueCap = 16 << 10
)

// peerKey identifies the destination of packets. Packets to one address for nodes with different names use different
// connections, since a connection is verified for one name.
type peerKey struct {
	addr     netip.AddrPort
	hostPort string // "host:port" if addr is not valid; the host is looked up for each dial
	node     string // empty if it is not known, or if names do not matter
}

func (k peerKey) String() string {
	if k.addr.IsValid() {
		return k.addr.String()
	}
	return k.hostPort
}

// tlsPeer is a node that packets are sent to: a queue, and the connection that takes the packets. After each change,
// proceed starts what has to happen next. The lock of the transport protects the fields.
type tlsPeer struct {
	transport *TLSTransport
	key       peerKey
	changed   sync.Cond // the queue or the connection

	frames     []byte // the queue
	numPackets int    // in the queue

	conn     *tlsConn      // it may still have to be opened; nil if there is none
	backoff  time.Duration // the longest pause after the last failure; 0 if the last connection was useful
	redialAt time.Time     // the end of that pause, in which packets are dropped
}

// getOrAddPeer returns a peer, and adds it if necessary. It returns nil if there are too many. The lock is held.
func (t *TLSTransport) getOrAddPeer(key peerKey) *tlsPeer {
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
	p := t.getOrAddPeer(key)
	if p == nil {
		return false
	}
	defer p.advance()
	if p.conn == nil && time.Now().Before(p.redialAt) ||
		p.numPackets >= t.config.MaxQueuePackets || len(p.frames)+tlsFrameHeaderLen+len(packet) > t.config.MaxQueueBytes {
		return false
	}
	p.frames = appendFrame(p.frames, packet)
	p.numPackets++
	return true
}

// advance lets a connection take the packets, and opens one if there is none. It removes a peer that has neither
// packets nor a connection, and no failure to remember. The lock is held.
func (p *tlsPeer) advance() {
	t := p.transport
	p.changed.Broadcast()
	switch {
	case p.conn != nil || t.stopped(): // Shutdown may already wait for the goroutines
	case p.numPackets > 0:
		c := new(tlsConn)
		p.conn = c
		t.wg.Go(func() { p.dial(c) })
	case time.Since(p.redialAt) >= redialResetTimeout:
		delete(t.mu.peers, p.key)
	}
}

// dial opens a connection, and reads from it until it ends.
func (p *tlsPeer) dial(c *tlsConn) {
	t := p.transport
	t.numDials.Add(1)
	to := Address{Addr: p.key.String(), Name: p.key.node}
	err := t.dialNode(t.ctx, c, p, to, t.config.HandshakeTimeout)
	if err == nil {
		if to.Name == "" {
			t.wg.Go(func() { p.writeQueue(c) })
		}
		t.readPackets(c)
	}
	if !p.connEnded(c, err == nil) || err == nil || t.stopped() {
		return
	}
	t.numFailedDials.Add(1)
	level := levelWarn
	if isPeerAbsent(err) || closedByPeer(err) {
		level = levelDebug // as with UDP, reporting a missing peer is the failure detector's job
	}
	if t.errorFilter.shouldLog(to.Addr, err) {
		t.log.Load().writeAt(level, packetDialFailed, to.Addr, err, to.Name)
	}
}

// queueHello writes the hello and the packets that wait, together.
func (p *tlsPeer) queueHello(c *tlsConn, hello []byte) {
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	if p.conn != c {
		c.abort() // the node has connected itself while this connection was opened
		return
	}
	p.frames = append(hello, p.frames...)
	p.transport.wg.Go(func() { p.writeQueue(c) })
}

// adoptConn lets a peer use a connection that its node has opened, and returns the peer. A former connection is only read
// from now on: if the node has opened a new one, the former one has probably stopped working. adopt returns nil if
// there are too many peers.
func (t *TLSTransport) adoptConn(key peerKey, c *tlsConn) *tlsPeer {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.getOrAddPeer(key)
	if p != nil {
		p.conn = c
		p.advance()
		t.wg.Go(func() { p.writeQueue(c) })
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
	if cap(written) > maxIdleQueueCap {
		written = nil
	}
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	for p.conn == c && p.numPackets == 0 {
		p.changed.Wait()
	}
	if p.conn != c {
		return nil
	}
	frames := p.frames
	p.transport.numSent.Add(uint64(p.numPackets))
	p.frames, p.numPackets = written[:0], 0
	return frames
}

// connEnded is called when a connection has ended or could not be opened. It reports whether the peer was using it. If
// it was not accepted, or ended soon, the next one would probably not be better. Then it drops the queue, and packets
// are dropped for a while. The node can still open a connection itself.
func (p *tlsPeer) connEnded(c *tlsConn, accepted bool) bool {
	dropped := 0
	defer func() { p.transport.countDropped(dropped) }()
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	if p.conn != c {
		return false
	}
	p.conn = nil
	if accepted && time.Since(c.openedAt) >= minStableConnAge {
		p.backoff, p.redialAt = 0, time.Time{}
	} else {
		p.backoff = clamp(2*p.backoff, minRedialBackoff, maxRedialBackoff)
		delay := p.backoff/2 + rand.N(p.backoff/2)
		p.redialAt = time.Now().Add(delay)
		time.AfterFunc(delay+redialResetTimeout, func() {
			p.transport.mu.Lock()
			defer p.transport.mu.Unlock()
			if p.transport.mu.peers[p.key] == p {
				p.advance() // removes the peer, unless it is in use again
			}
		})
		dropped, p.frames, p.numPackets = p.numPackets, nil, 0
	}
	p.advance()
	return true
}

// resetPacketConn closes the connection for packets to a node if the node has not answered on it. The next packet opens another
// one.
func (t *TLSTransport) resetPacketConn(to netip.AddrPort, node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.mu.peers[peerKey{addr: unmapAddrPort(to), node: node}]
	if p != nil && p.conn != nil && p.conn.unconfirmedAt.Load() != 0 {
		p.conn.abort()
	}
}
