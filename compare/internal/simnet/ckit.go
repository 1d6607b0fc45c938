package simnet

// This file models the HTTP/2 transport of github.com/grafana/ckit, as of commit bbed30d6364e.

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	maxCkitQueue      = 1000
	ckitPacketTimeout = 5 * time.Second

	// ephemeralPort is the source port of the packets. Nothing listens on it.
	ephemeralPort = 40000
)

type ckit struct {
	demultiplexer
	queue chan queuedPacket

	mu       sync.Mutex
	sessions map[string]*session // by the peer's address
}

// NewCkit returns a carrier whose Send only queues, and drops the oldest of 1,000 packets. A single
// goroutine sends each packet as a request, and waits up to 5 s for the response.
//
// Dial bypasses the queue, but is a request on the same connection as the packets for that peer, so
// it needs a response from the peer's process. A connection outlives the requests that time out. A
// stream ends when the timeout that was passed to Dial expires.
func NewCkit(e *Endpoint) Carrier {
	c := &ckit{
		demultiplexer: newDemultiplexer(e),
		queue:         make(chan queuedPacket, maxCkitQueue),
		sessions:      make(map[string]*session),
	}
	go c.serve(c.serveRequests)
	go c.runSender()
	return c
}

func (c *ckit) Send(packet []byte, to string) (time.Time, error) {
	p := queuedPacket{bytes.Clone(packet), to}
	for {
		select {
		case c.queue <- p:
			return time.Now(), nil
		default:
		}
		select {
		case <-c.queue:
			c.endpoint.count(Traffic{Dropped: 1})
		default:
		}
	}
}

func (c *ckit) runSender() {
	for {
		select {
		case p := <-c.queue:
			c.endpoint.setSending(true)
			if _, err := c.roundTrip(p.to, p.buf, ckitPacketTimeout); err != nil {
				c.endpoint.count(Traffic{Failed: 1})
			}
			c.endpoint.setSending(len(c.queue) > 0)
		case <-c.endpoint.done:
			return
		}
	}
}

func (c *ckit) Dial(to string, timeout time.Duration) (net.Conn, error) {
	deadline := time.Now().Add(timeout)
	s, err := c.roundTrip(to, nil, timeout)
	if err != nil {
		return nil, err
	}
	conn := &ckitStream{Conn: s.conn.openSibling()}
	c.endpoint.net.After(time.Until(deadline), conn.expire)
	if _, err := conn.Write([]byte{carriesStream}); err != nil {
		return nil, err
	}
	return conn, nil
}

// ckitStream is the dialer's end of a stream. In ckit, it is an HTTP request whose context expires
// with the timeout of the dial. A read from the response body then returns the context's error,
// which is a timeout, whereas a write finds the pipe to the request body closed.
type ckitStream struct {
	net.Conn
	hasExpired atomic.Bool
}

func (s *ckitStream) expire() {
	s.hasExpired.Store(true)
	s.Close()
}

func (s *ckitStream) Read(p []byte) (int, error) {
	n, err := s.Conn.Read(p)
	if errors.Is(err, net.ErrClosed) && s.hasExpired.Load() {
		err = context.DeadlineExceeded
	}
	return n, err
}

func (s *ckitStream) Write(p []byte) (int, error) {
	n, err := s.Conn.Write(p)
	if errors.Is(err, net.ErrClosed) && s.hasExpired.Load() {
		err = io.ErrClosedPipe
	}
	return n, err
}

// roundTrip sends a request, which need not contain a packet, and waits for the response. It
// returns the session that it used.
func (c *ckit) roundTrip(to string, packet []byte, timeout time.Duration) (*session, error) {
	expired := time.NewTimer(timeout)
	defer expired.Stop()
	s, err := c.sessionFor(to, timeout)
	if err != nil {
		return nil, err
	}
	r := request{packet: packet, responded: make(chan struct{})}
	requests := s.requests
	for {
		select {
		case requests <- r:
			requests = nil
		case <-r.responded:
			return s, nil
		case <-s.broken:
			return nil, syscall.ECONNRESET
		case <-expired.C:
			return nil, os.ErrDeadlineExceeded
		}
	}
}

// sessionFor returns the session with a peer, and connects if there is none.
func (c *ckit) sessionFor(to string, timeout time.Duration) (*session, error) {
	c.mu.Lock()
	s := c.sessions[to]
	c.mu.Unlock()
	if s != nil {
		return s, nil
	}
	conn, err := c.endpoint.Dial(to, timeout)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.sessions[to]; s != nil { // a concurrent request has connected first
		conn.Close()
		return s, nil
	}
	s = &session{conn: conn.(*stream), requests: make(chan request), broken: make(chan struct{})}
	c.sessions[to] = s
	go s.writeRequests()
	go func() {
		s.readResponses()
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.sessions, to)
		close(s.broken)
	}()
	return s, nil
}

// serveRequests responds to the requests of a session and delivers their packets.
func (c *ckit) serveRequests(conn net.Conn) {
	from := &net.TCPAddr{IP: conn.RemoteAddr().(*net.TCPAddr).IP, Port: ephemeralPort}
	length := make([]byte, 4)
	for {
		if _, err := io.ReadFull(conn, length); err != nil {
			return
		}
		packet := make([]byte, binary.BigEndian.Uint32(length))
		if _, err := io.ReadFull(conn, packet); err != nil {
			return
		}
		if len(packet) > 0 {
			c.endpoint.deliverCarried(packet, from)
		}
		conn.Write([]byte{0})
	}
}

// session is the client's end of a connection that all requests to a peer share. A request is a
// packet preceded by its length, and a response is a single byte.
type session struct {
	conn     *stream
	requests chan request
	broken   chan struct{} // closed when the connection has failed

	mu      sync.Mutex
	pending []request // the requests that await a response, oldest first
}

type request struct {
	packet    []byte
	responded chan struct{}
}

// writeRequests ignores errors, because readResponses gets them too.
func (s *session) writeRequests() {
	s.conn.Write([]byte{carriesPacket})
	for {
		select {
		case r := <-s.requests:
			s.mu.Lock()
			s.pending = append(s.pending, r)
			s.mu.Unlock()
			length := binary.BigEndian.AppendUint32(nil, uint32(len(r.packet)))
			s.conn.Write(append(length, r.packet...))
		case <-s.broken:
			return
		}
	}
}

// readResponses returns when the connection has failed.
func (s *session) readResponses() {
	response := make([]byte, 1)
	for {
		if _, err := s.conn.Read(response); err != nil {
			return
		}
		s.mu.Lock()
		close(s.pending[0].responded)
		s.pending = s.pending[1:]
		s.mu.Unlock()
	}
}
