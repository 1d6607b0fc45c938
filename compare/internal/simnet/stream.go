package simnet

// This file simulates TCP connections.

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// Streams model the properties of TCP that a failure detector can observe. The first packet of the
// handshake is retransmitted after a second, and lost segments after a shorter backoff.
// Streams also have ordered delivery, a window, deadlines and resets.
const (
	segmentSize      = 1460
	windowSize       = 256 << 10
	handshakeBackoff = time.Second
	segmentBackoff   = 200 * time.Millisecond
	maxBackoff       = 60 * time.Second
	maxRetransmits   = 12
)

var errNetworkDown = errors.New("simnet: the network is closed")

// stream is one end of a connection. net.mu protects its state.
type stream struct {
	net           *Network
	local, remote *Endpoint
	peer          *stream
	changed       *sync.Cond // uses net.mu; wakes blocked readers and writers
	incoming      bool
	written       bool // a call to Write has been completed
	isMultiplexed bool // the stream shares a connection, whose buffer outlasts the stream's reset

	nextOut     int              // number of the next segment to send
	outstanding int              // bytes sent that the peer has not read yet
	nextIn      int              // number of the next segment to deliver
	early       map[int]*segment // segments that arrived out of order
	unread      []byte
	ended       bool // the peer has closed, and unread holds the rest of its data
	err         error
	closed      bool

	lastSegmentAt time.Duration // when the last segment for this end arrives, unless a link is slow

	reading, writing deadline
}

// segment is a piece of a stream in flight. An empty segment marks the end of the stream.
type segment struct {
	to     *stream
	number int
	data   []byte
	tries  int // number of failed transmissions, or one of the constants below
}

const (
	arrived = -1 // the segment has reached the remote host
	handled = -2 // the remote process has handled the segment
)

// Dial opens a stream to an address.
func (e *Endpoint) Dial(to string, timeout time.Duration) (net.Conn, error) {
	h := &handshake{from: e, to: to, result: make(chan dialResult, 1)}
	e.net.mu.Lock()
	e.net.schedule(e.reserveCPU(e.net.Now(), true), h)
	e.net.mu.Unlock()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case r := <-h.result:
		if r.err != nil {
			return nil, e.dialError(to, r.err)
		}
		return r.conn, nil
	case <-timer.C:
	}
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	h.abandoned = true
	select {
	case r := <-h.result: // it succeeded at the last moment
		if r.err == nil {
			return r.conn, nil
		}
	default:
	}
	return nil, e.dialError(to, os.ErrDeadlineExceeded)
}

func (e *Endpoint) dialError(to string, cause error) error {
	opError := &net.OpError{Op: "dial", Net: "tcp", Source: e.tcp, Err: cause}
	if addr, err := net.ResolveTCPAddr("tcp", to); err == nil {
		opError.Addr = addr
	}
	return opError
}

// handshake is the attempt to open a stream.
type handshake struct {
	from      *Endpoint
	to        string
	tries     int
	reached   *Endpoint // the endpoint whose response is in flight, or nil before the request arrives
	result    chan dialResult
	abandoned bool
}

type dialResult struct {
	conn net.Conn
	err  error
}

// fire sends the request, or delivers its response. Like a packet, the request goes to the endpoint
// that has the address when it is sent, and not to one that replaces that endpoint afterward.
func (h *handshake) fire(n *Network, now time.Duration) {
	peer := n.endpoints[h.to]
	switch {
	case h.abandoned:
	case h.from.closed:
		h.result <- dialResult{err: net.ErrClosed}
	case h.from.streamsRefused || (h.reached != nil && h.reached.closed):
		h.result <- dialResult{err: syscall.ECONNREFUSED}
	case h.reached != nil:
		h.complete(n, h.reached, now)
	case h.from.stalled:
		n.schedule(h.from.stalledUntil, h)
	case peer != nil && n.passes(h.from, peer, nil) && n.passes(peer, h.from, nil) && len(peer.accept)+len(peer.heldStreams) < cap(peer.accept):
		h.reached = peer
		n.schedule(now+n.delay(h.from, peer)+n.delay(peer, h.from), h)
	default:
		h.tries++
		n.schedule(now+backoff(handshakeBackoff, h.tries), h)
	}
}

// complete creates both ends and gives one to each side.
func (h *handshake) complete(n *Network, peer *Endpoint, now time.Duration) {
	near := &stream{net: n, local: h.from, remote: peer, changed: sync.NewCond(&n.mu)}
	far := &stream{net: n, local: peer, remote: h.from, changed: sync.NewCond(&n.mu), incoming: true}
	near.peer, far.peer = far, near
	n.streams[near], n.streams[far] = struct{}{}, struct{}{}
	h.from.traffic.Streams++
	h.result <- dialResult{conn: near}
	n.schedule(now+n.delay(h.from, peer), (*streamArrival)(far))
}

// openSibling opens another stream to the same peer without a handshake, as a multiplexing protocol
// does.
func (s *stream) openSibling() net.Conn {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	if s.err != nil {
		return s // every call on it fails
	}
	h := &handshake{from: s.local, result: make(chan dialResult, 1)}
	h.complete(s.net, s.remote, s.net.Now())
	sibling := (<-h.result).conn.(*stream)
	sibling.isMultiplexed = true
	sibling.peer.isMultiplexed = true
	return sibling
}

// streamArrival is the event in which a new stream reaches the listening host.
type streamArrival stream

func (a *streamArrival) fire(n *Network, now time.Duration) {
	s := (*stream)(a)
	if s.local.closed {
		s.abort()
		return
	}
	n.schedule(s.local.reserveCPU(now, true), (*streamAccept)(s))
}

// streamAccept is the event in which the listening process gets CPU time for a new stream.
type streamAccept stream

func (a *streamAccept) fire(*Network, time.Duration) {
	if s := (*stream)(a); !s.local.closed {
		s.local.enqueueStream(s)
	}
}

// enqueueStream queues an accepted stream for the process. The caller holds net.mu.
func (e *Endpoint) enqueueStream(conn net.Conn) {
	if e.stalled {
		e.heldStreams = append(e.heldStreams, conn)
		return
	}
	select {
	case e.accept <- conn:
	default:
		conn.(*stream).abort()
	}
}

// backoff returns the exponential backoff after the given number of attempts.
func backoff(first time.Duration, tries int) time.Duration {
	return min(first<<min(tries-1, 20), maxBackoff)
}

func (g *segment) fire(n *Network, now time.Duration) {
	from, to := g.to.peer.local, g.to.local
	switch {
	case to.vanished && n.endpoints[to.text] == to: // a new host at the address would send a reset
		g.retransmit(n, now)
	case g.to.closed || g.to.err != nil:
		g.to.peer.discard(g.to)
		if !g.to.isMultiplexed {
			from.uplink.dropHeld(g.to)
			to.downlink.dropHeld(g.to)
		}
	case g.tries == arrived && to.processor != nil:
		g.tries = handled
		n.schedule(to.reserveCPU(now, false), g)
	case g.tries < 0:
		g.to.arrive(g)
	case from.closed || to.closed:
	case g.tries == 0 && from.stalled && from.stallMode == StallQueues:
		n.schedule(from.stalledUntil, g)
	case n.passes(from, to, nil):
		g.tries = arrived
		// Jitter does not reorder a flow. A slow link would turn a difference of microseconds into
		// a wait of seconds for the first byte.
		g.to.lastSegmentAt = max(g.to.lastSegmentAt, now+n.delay(from, to))
		n.carry(from, to, len(g.data), now, g.to.lastSegmentAt-now, g)
	default:
		g.retransmit(n, now)
	}
}

// retransmit schedules another attempt to send a lost segment, or gives up on the stream.
func (g *segment) retransmit(n *Network, now time.Duration) {
	if g.tries >= maxRetransmits {
		g.to.peer.fail(syscall.ETIMEDOUT)
		return
	}
	g.tries = max(g.tries, 0) + 1
	n.schedule(now+backoff(segmentBackoff, g.tries), g)
}

// arrive delivers a segment, along with any later segments that were waiting for it.
func (s *stream) arrive(g *segment) {
	if s.early == nil {
		s.early = make(map[int]*segment)
	}
	s.early[g.number] = g
	for next := s.early[s.nextIn]; next != nil; next = s.early[s.nextIn] {
		delete(s.early, s.nextIn)
		s.nextIn++
		if len(s.unread) == 0 {
			s.unread = next.data
		} else {
			s.unread = append(s.unread, next.data...)
		}
		s.ended = s.ended || len(next.data) == 0
	}
	s.changed.Broadcast()
}

// discard handles data sent to a closed end. The sender gets a reset, unless it is closed too or
// has already seen the end of the stream.
func (s *stream) discard(to *stream) {
	if !s.closed && to.closed && s.err == nil && !s.ended {
		s.fail(syscall.ECONNRESET)
	}
}

// fail makes all further calls on the stream return err. The caller holds net.mu.
func (s *stream) fail(err error) {
	if s.err == nil {
		s.err = err
	}
	delete(s.net.streams, s)
	s.changed.Broadcast()
}

// abort ends the stream as if its process had died. The caller holds net.mu.
func (s *stream) abort() {
	s.fail(net.ErrClosed)
	s.closed = true
	if n := s.net; !n.closed && n.passes(s.local, s.remote, nil) {
		n.schedule(n.Now()+n.delay(s.local, s.remote), (*reset)(s.peer))
	}
}

// reset is the event in which one end learns that its peer has aborted.
type reset stream

func (r *reset) fire(*Network, time.Duration) { (*stream)(r).fail(syscall.ECONNRESET) }

// Read implements net.Conn.
func (s *stream) Read(p []byte) (int, error) {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	for {
		switch {
		case s.closed:
			return 0, s.opError("read", net.ErrClosed)
		case s.reading.expired:
			return 0, s.opError("read", os.ErrDeadlineExceeded)
		case s.local.stalled && !s.local.closed && !s.net.closed:
			if s.err != nil { // the network no longer tracks the stream, so it would not signal it
				s.local.stallEnd.Wait()
				continue
			}
		case len(s.unread) > 0:
			read := copy(p, s.unread)
			s.unread = s.unread[read:]
			s.peer.outstanding -= read
			s.peer.changed.Broadcast()
			return read, nil
		case s.ended:
			return 0, io.EOF
		case s.err != nil:
			return 0, s.opError("read", s.err)
		case len(p) == 0:
			return 0, nil
		}
		s.changed.Wait()
	}
}

// Write implements net.Conn.
func (s *stream) Write(p []byte) (int, error) {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	written := 0
	for {
		switch {
		case s.closed:
			return written, s.opError("write", net.ErrClosed)
		case s.err != nil:
			return written, s.opError("write", s.err)
		case s.writing.expired:
			return written, s.opError("write", os.ErrDeadlineExceeded)
		case s.written && s.local.oneWrite:
			return len(p), nil
		case written == len(p):
			s.written = true
			return written, nil
		case s.local.stalled && s.local.stallMode == StallBlocks:
			s.changed.Wait()
		case s.outstanding >= s.window() && s.ended: // the peer will not read any more
			return written, s.opError("write", syscall.EPIPE)
		case s.outstanding >= s.window():
			s.changed.Wait()
		default:
			size := min(len(p)-written, segmentSize)
			s.send(p[written : written+size])
			written += size
		}
	}
}

// send sends one segment. The caller holds net.mu.
func (s *stream) send(data []byte) {
	g := &segment{to: s.peer, number: s.nextOut, data: append([]byte(nil), data...)}
	s.nextOut++
	s.outstanding += len(data)
	s.local.traffic.StreamBytes += len(data)
	s.net.schedule(s.local.reserveCPU(s.net.Now(), false), g)
}

// Close implements net.Conn. Data that was already written is still delivered.
func (s *stream) Close() error {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	if s.closed {
		return s.opError("close", net.ErrClosed)
	}
	if s.err == nil {
		s.send(nil)
	}
	s.closed = true
	s.reading.stop()
	s.writing.stop()
	delete(s.net.streams, s)
	s.changed.Broadcast()
	return nil
}

func (s *stream) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: s.local.tcp, Addr: s.remote.tcp, Err: err}
}

// LocalAddr implements net.Conn.
func (s *stream) LocalAddr() net.Addr { return s.local.tcp }

// RemoteAddr implements net.Conn.
func (s *stream) RemoteAddr() net.Addr {
	if s.incoming {
		return net.TCPAddrFromAddrPort(s.local.sourceAddr(s.remote))
	}
	return s.remote.tcp
}

// SetDeadline implements net.Conn.
func (s *stream) SetDeadline(t time.Time) error {
	return errors.Join(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

// SetReadDeadline implements net.Conn.
func (s *stream) SetReadDeadline(t time.Time) error { return s.reading.set(s, t) }

// SetWriteDeadline implements net.Conn.
func (s *stream) SetWriteDeadline(t time.Time) error { return s.writing.set(s, t) }

// deadline is a stream's read or write deadline.
type deadline struct {
	timer   *time.Timer // nil if there is no deadline
	expired bool
}

func (d *deadline) set(s *stream, t time.Time) error {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	d.stop()
	d.expired = !t.IsZero() && !time.Now().Before(t)
	if t.IsZero() || d.expired || s.closed {
		s.changed.Broadcast()
		return nil
	}
	var timer *time.Timer
	timer = time.AfterFunc(time.Until(t), func() {
		s.net.mu.Lock()
		defer s.net.mu.Unlock()
		if d.timer == timer { // the deadline has not been replaced
			d.expired = true
			s.changed.Broadcast()
		}
	})
	d.timer = timer
	return nil
}

func (d *deadline) stop() {
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}
