package memberlist

// This file contains the connection layer of TLSTransport: packet connections and their liveness
// checks, the hello and frame formats, and the per-peer send queues with their redial backoff.

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxTLSHandshakes is the maximum number of open connections on which the peer has not yet
	// presented a certificate and a hello.
	maxTLSHandshakes = 512

	// tlsWriteChunkSize is the maximum size of one write. The peer must receive each chunk within
	// tlsWriteTimeout.
	tlsWriteChunkSize = 64 << 10
	tlsWriteTimeout   = 10 * time.Second

	// tlsCheckInterval is the interval between the liveness checks of a connection. At each check,
	// a side that has received packets since its last write sends an empty frame, to confirm that
	// the peer's packets are arriving. The peer waits up to tlsReplyTimeout for it.
	tlsCheckInterval = 5 * time.Second
	tlsReplyTimeout  = 2 * tlsCheckInterval

	// minStableConnAge is how long a connection must last to count as successful, which resets the
	// redial backoff.
	minStableConnAge = 5 * time.Second

	// tlsCloseTimeout limits the time spent sending a stream's close_notify alert.
	tlsCloseTimeout = 20 * time.Millisecond
)

// tlsConn is a bidirectional packet connection. It stays open as long as the peer accepts each
// write within tlsWriteTimeout, confirms packets within tlsReplyTimeout, and sends something within
// the idle timeout. One goroutine reads from it and at most one writes packets; a third may write a
// keep-alive.
type tlsConn struct {
	*tls.Conn
	setup    *tlsSetup
	from     netip.AddrPort // address at which the peer can be reached
	openedAt time.Time

	// writeSem is held while frames are being written, so that a keep-alive cannot be inserted
	// between their chunks.
	writeSem chan struct{}

	// unconfirmedAt is the time of the oldest packet write that the peer has not yet confirmed, in
	// nanoseconds since openedAt. It is 0 if there is no such write.
	unconfirmedAt atomic.Int64
}

// init initializes c once its underlying connection exists.
func (c *tlsConn) init(conn *tls.Conn, setup *tlsSetup) {
	c.Conn, c.setup, c.from, c.openedAt = conn, setup, remoteAddrPort(conn), time.Now()
	c.writeSem = make(chan struct{}, 1)
}

// writeFrames writes encoded frames in chunks. It closes the connection if a write fails.
func (c *tlsConn) writeFrames(frames []byte) error {
	c.writeSem <- struct{}{}
	defer func() { <-c.writeSem }()
	if len(frames) > len(emptyFrame) { // a keep-alive does not need to be confirmed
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

// emptyFrame is a frame that does not contain a packet. It serves as a keep-alive.
var emptyFrame = make([]byte, tlsFrameHeaderLen)

// sendKeepAlive writes an empty frame, which confirms to the peer that its packets are arriving.
func (c *tlsConn) sendKeepAlive() { _ = c.writeFrames(emptyFrame) }

// abort closes the underlying connection immediately, without a TLS shutdown.
func (c *tlsConn) abort() { _ = c.NetConn().Close() }

// shouldClose reports whether the connection must be closed because it is idle, the peer has not
// confirmed packets in time, the application has changed the TLS configuration, or the peer's
// certificate has expired. lastReadAt is when data last arrived from the peer. current is nil if
// there is no valid new configuration.
func (c *tlsConn) shouldClose(lastReadAt time.Time, idleTimeout time.Duration, current *tlsSetup) bool {
	unconfirmedAt := time.Duration(c.unconfirmedAt.Load())
	return time.Since(lastReadAt) > idleTimeout ||
		unconfirmedAt != 0 && time.Since(c.openedAt)-unconfirmedAt > tlsReplyTimeout ||
		current != nil && c.setup.source != current.source ||
		c.peerCertExpired()
}

// peerCertExpired reports whether the peer's certificate has expired since the connection was
// opened. A certificate that had already expired by then does not count, because an application
// with its own verification rules may accept one.
func (c *tlsConn) peerCertExpired() bool {
	now := time.Now
	if c.setup.source.Time != nil {
		now = c.setup.source.Time
	}
	certs, at := c.ConnectionState().PeerCertificates, now()
	return len(certs) > 0 && at.After(certs[0].NotAfter) && !at.Add(-time.Since(c.openedAt)).After(certs[0].NotAfter)
}

// readPackets delivers the packets that arrive on c, and runs the periodic liveness checks, until
// the connection closes.
func (t *TLSTransport) readPackets(c *tlsConn) {
	t.numConns.Add(1)
	defer t.numConns.Add(-1)
	defer c.abort()
	defer context.AfterFunc(t.ctx, c.abort)()
	r := frameReader{conn: c}
	var batch []datagram
	interval := min(t.config.IdleTimeout/4, tlsCheckInterval)
	// replyDue is set if packets have arrived since the last check.
	lastReadAt, replyDue := time.Now(), false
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
			// If packets were written meanwhile, they have served as the confirmation.
			if replyDue && c.unconfirmedAt.Load() == 0 {
				t.wg.Go(c.sendKeepAlive) // the write may block
			}
			replyDue = false
			_ = c.SetReadDeadline(time.Now().Add(interval))
		default:
			return
		}
	}
}

// tlsStream is a stream over TLS whose Close does not hang.
type tlsStream struct{ *tls.Conn }

// Close sends the close_notify alert and closes the connection. It takes at most tlsCloseTimeout,
// even if the peer is not reading.
func (s tlsStream) Close() error {
	timeout := time.AfterFunc(tlsCloseTimeout, func() { _ = s.NetConn().Close() })
	err := s.Conn.Close()
	if !timeout.Stop() {
		return nil // the timer has closed the connection, which is the cause of any error
	}
	return err
}

// These constants describe the data that a TLSTransport sends inside TLS. Numbers are big-endian,
// and sizes are in bytes.
//
// The dialing side starts with a hello:
//
//	version (1) | kind (1) | port (2) | name length (2) | name
//
// kind is 's' if a stream follows and 'p' for a packet connection. If ALPN shows that both sides
// support version 2, the hello continues with the length and name of the node that the dialer
// expects. The accepting side then replies with a hello of its own: either of the same kind with
// its own name, or of kind 'r' with its reason for rejecting the connection.
//
// Packets flow in both directions, one per frame:
//
//	length (2) | packet
//
// A frame of length 0 does not contain a packet. The accepting side sends one to confirm a version
// 1 hello, and both sides send them as keep-alives.
const (
	helloV1 = 1
	helloV2 = 2 // adds the expected node's name and a reply

	helloStream   = 's'
	helloPackets  = 'p'
	helloRejected = 'r'

	// tlsFrameHeaderLen is the size of the length prefix of a frame.
	tlsFrameHeaderLen = 2

	// maxTLSFrameLen is the maximum length of a packet in a frame.
	maxTLSFrameLen = 1<<16 - 1

	// frameBufferSize is the usual size of a connection's read buffer, and the limit for one read.
	frameBufferSize = 4 << 10
)

// tlsHello is the first message on a connection, or the reply to it.
type tlsHello struct {
	v2   bool // whether this is a version 2 hello
	kind byte
	port uint16 // port on which the sender accepts connections; 0 if unknown
	node string // the sender's name (empty if it has none), or its reason for rejecting
	to   string // name of the node that the sender expects; empty if unknown
}

// appendTo appends the encoded hello to b.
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

// readHello reads one hello from r, without consuming any bytes after it.
func readHello(r io.Reader) (tlsHello, error) {
	var fixed [4]byte
	if _, err := io.ReadFull(r, fixed[:]); err != nil {
		return tlsHello{}, err
	}
	h := tlsHello{v2: fixed[0] == helloV2, kind: fixed[1], port: binary.BigEndian.Uint16(fixed[2:])}
	switch {
	case fixed[0] != helloV1 && !h.v2:
		return tlsHello{}, fmt.Errorf("unknown hello version %d: %w", fixed[0], ErrMalformed)
	case h.kind != helloStream && h.kind != helloPackets && h.kind != helloRejected:
		return tlsHello{}, fmt.Errorf("unknown hello kind %d: %w", h.kind, ErrMalformed)
	}
	var err error
	if h.node, err = readHelloName(r); err == nil && h.v2 {
		h.to, err = readHelloName(r)
	}
	return h, err
}

// readHelloName reads a length-prefixed name.
func readHelloName(r io.Reader) (string, error) {
	var size [tlsFrameHeaderLen]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return "", err
	}
	name := make([]byte, min(binary.BigEndian.Uint16(size[:]), maxNameLen+1))
	if len(name) > maxNameLen {
		return "", newKindError(ErrTooLarge, "name in hello is longer than %d bytes", maxNameLen)
	}
	_, err := io.ReadFull(r, name)
	return string(name), err
}

// appendFrame appends packet to b as one frame. The packet must not exceed maxTLSFrameLen bytes.
func appendFrame(b, packet []byte) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(packet)))
	return append(b, packet...)
}

// frameReader splits the data of a connection into packets.
type frameReader struct {
	conn     io.Reader
	buf      []byte // received data; grows beyond frameBufferSize only for a longer frame
	consumed int    // bytes of buf taken up by the frames that next has returned
}

// fill blocks until more data has been read. It invalidates the packets that next has returned.
func (r *frameReader) fill() error {
	rest := r.buf[r.consumed:]
	r.consumed = 0
	switch {
	case len(rest) == cap(r.buf): // grow the buffer as a long frame arrives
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
		return nil // the next call will get the error again
	}
	return err
}

// next returns the packet of the next complete frame, or nil if there is none.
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
	// minRedialBackoff is the backoff after the first failed connection to a peer. It doubles with
	// each further failure, up to maxRedialBackoff. The actual delay is chosen at random between
	// half of the backoff and all of it, so that nodes do not all redial the same peer
	// simultaneously.
	minRedialBackoff = 100 * time.Millisecond
	maxRedialBackoff = 5 * time.Second

	// redialResetTimeout is how long a failure is remembered after its backoff has ended. Another
	// failure within that time increases the backoff.
	redialResetTimeout = 2 * maxRedialBackoff

	// maxIdleQueueCap is the largest buffer, in bytes, that an empty queue keeps for reuse.
	maxIdleQueueCap = 16 << 10
)

// peerKey identifies a packet destination. Nodes with different names use separate connections even
// if they have the same address, because a connection is verified for one name.
type peerKey struct {
	addr     netip.AddrPort
	hostPort string // used if addr is invalid; the host is resolved on each dial
	node     string // empty if the name is unknown or does not matter
}

func (k peerKey) String() string {
	if k.addr.IsValid() {
		return k.addr.String()
	}
	return k.hostPort
}

// tlsPeer is the sending state for one destination: a queue of packets and the connection that
// drains it. Every change is followed by a call of advance, which starts the next step. The
// transport's mutex guards the fields.
type tlsPeer struct {
	transport *TLSTransport
	key       peerKey
	changed   sync.Cond // signaled when the queue or conn changes

	frames     []byte // the queued packets, encoded as frames
	numPackets int    // number of packets in frames

	conn     *tlsConn      // possibly still being dialed; nil if there is none
	backoff  time.Duration // upper bound of the latest delay; 0 after a stable connection
	redialAt time.Time     // end of the redial delay, during which packets are dropped
}

// enqueue adds a copy of packet to a peer's queue. It returns false if the queue or the peer table
// is full, or if the peer is in its redial backoff.
func (t *TLSTransport) enqueue(key peerKey, packet []byte) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.getOrAddPeer(key)
	if p == nil {
		return false
	}
	defer p.advance()
	if p.conn == nil && time.Now().Before(p.redialAt) ||
		p.numPackets >= t.config.MaxQueuePackets ||
		len(p.frames)+tlsFrameHeaderLen+len(packet) > t.config.MaxQueueBytes {
		return false
	}
	p.frames = appendFrame(p.frames, packet)
	p.numPackets++
	return true
}

// adoptConn makes the incoming connection c the one on which packets are sent to a peer, and
// returns that peer, or nil if there are too many peers. Any previous connection is only read from
// now on: if the peer has dialed a new one, the previous one has probably stopped working.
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

// resetPacketConn closes the packet connection to a node if the node has not confirmed the packets
// written to it. The next packet opens a new connection.
func (t *TLSTransport) resetPacketConn(to netip.AddrPort, node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.mu.peers[peerKey{addr: unmapAddrPort(to), node: node}]
	if p != nil && p.conn != nil && p.conn.unconfirmedAt.Load() != 0 {
		p.conn.abort()
	}
}

// getOrAddPeer returns the peer for key, creating it if necessary. It returns nil if that would
// exceed MaxPeers. t.mu is held.
func (t *TLSTransport) getOrAddPeer(key peerKey) *tlsPeer {
	p := t.mu.peers[key]
	if p == nil && len(t.mu.peers) < t.config.MaxPeers {
		p = &tlsPeer{transport: t, key: key}
		p.changed.L = &t.mu
		t.mu.peers[key] = p
	}
	return p
}

// advance wakes the connection's writer, or dials if packets are queued and there is no connection.
// It removes the peer if it has no packets, no connection and no recent failure to remember. The
// transport's mutex is held.
func (p *tlsPeer) advance() {
	t := p.transport
	p.changed.Broadcast()
	switch {
	case p.conn != nil || t.stopped(): // Shutdown may already be waiting for the goroutines
	case p.numPackets > 0:
		c := new(tlsConn)
		p.conn = c
		t.wg.Go(func() { p.dial(c) })
	case time.Since(p.redialAt) >= redialResetTimeout:
		delete(t.mu.peers, p.key)
	}
}

// dial opens the connection c and then reads from it until it closes.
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

// queueHello puts the hello in front of the queued packets and starts the writer, so that they are
// sent together.
func (p *tlsPeer) queueHello(c *tlsConn, hello []byte) {
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	if p.conn != c {
		c.abort() // the peer opened its own connection while this one was being dialed
		return
	}
	p.frames = append(hello, p.frames...)
	p.transport.wg.Go(func() { p.writeQueue(c) })
}

// writeQueue writes queued packets to c until a write fails or the peer stops using c.
func (p *tlsPeer) writeQueue(c *tlsConn) {
	frames := p.dequeue(c, nil)
	for frames != nil && c.writeFrames(frames) == nil {
		frames = p.dequeue(c, frames)
	}
}

// dequeue waits for packets, removes them from the queue and returns their frames. It returns nil
// once the peer no longer uses c. written is the previous result, whose memory is reused for the
// queue.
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

// connEnded handles a connection that has closed or could not be opened, and reports whether the
// peer was still using it. If the connection was never accepted or was short-lived, the next one is
// unlikely to do better, so connEnded drops the queue and starts a backoff during which packets are
// dropped. The remote node can still open a connection during that time.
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
		delay := p.backoff/2 + randomDuration(p.transport.random.Load(), p.backoff/2)
		p.redialAt = time.Now().Add(delay)
		time.AfterFunc(delay+redialResetTimeout, func() {
			p.transport.mu.Lock()
			defer p.transport.mu.Unlock()
			if p.transport.mu.peers[p.key] == p {
				p.advance() // removes the peer unless it is in use again
			}
		})
		dropped, p.frames, p.numPackets = p.numPackets, nil, 0
	}
	p.advance()
	return true
}
