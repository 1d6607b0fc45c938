package simnet

// This file adapts hosts to the transport interfaces of both libraries.

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"time"
)

// Host opens and accepts streams. It is an [Endpoint] or a real listener.
type Host interface {
	Addr() netip.AddrPort
	Dial(to string, timeout time.Duration) (net.Conn, error)
	Streams() <-chan net.Conn
	Closed() <-chan struct{}
	Close()
}

// Transport adapts a host to a library's transport interface. P and A are the library's Packet and
// Address types.
type Transport[P packet, A address] struct {
	host    Host
	sender  Sender
	packets chan *P
	streams <-chan net.Conn
}

type packet interface {
	~struct {
		Buf       []byte
		From      net.Addr
		Timestamp time.Time
	}
}

type address interface{ ~struct{ Addr, Name string } }

// NewTransport returns a transport for an endpoint. If streamsOnly is set, it is equivalent to
// [NewStreamTransport]. Otherwise, if stripLabels is set, the transport removes the label header
// from all incoming data, like a proxy in front of the node.
func NewTransport[P packet, A address](e *Endpoint, streamsOnly, stripLabels bool) *Transport[P, A] {
	if streamsOnly {
		return NewStreamTransport[P, A](e)
	}
	t := &Transport[P, A]{host: e, sender: zeroCopySender{e}, packets: make(chan *P, e.net.conditions.SocketQueue), streams: e.accept}
	if stripLabels {
		t.classifyStreams(stripLabel)
	}
	e.OnPacket(func(buf []byte, from net.Addr, at time.Time) bool {
		if stripLabels && len(buf) > 1 && buf[0] == labelHeaderType {
			buf = buf[min(len(buf), 2+int(buf[1])):]
		}
		select {
		case t.packets <- &P{buf, from, at}:
			return true
		default:
			return false
		}
	})
	return t
}

// NewCarrierTransport returns a transport that uses a carrier of the endpoint.
func NewCarrierTransport[P packet, A address](e *Endpoint, c Carrier) *Transport[P, A] {
	t := NewTransport[P, A](e, false, false)
	t.sender = c
	t.streams = c.Streams()
	return t
}

// NewStreamTransport returns a transport without datagrams, as in applications that use only TCP or
// TLS. Either all nodes of a cluster use it or none.
func NewStreamTransport[P packet, A address](h Host) *Transport[P, A] {
	t := &Transport[P, A]{host: h, sender: StreamsOnly{h}, packets: make(chan *P, DefaultSocketQueue)}
	t.classifyStreams(t.readPacket)
	return t
}

// classifyStreams reads the first byte of each incoming stream and calls take with it. The stream
// that take returns is passed to the library, unless it is nil.
func (t *Transport[P, A]) classifyStreams(take func(c net.Conn, first byte) net.Conn) {
	streams := make(chan net.Conn)
	t.streams = streams
	sort := func(c net.Conn) {
		first := make([]byte, 1)
		c.SetReadDeadline(time.Now().Add(StreamTimeout))
		if _, err := io.ReadFull(c, first); err != nil {
			c.Close()
			return
		}
		if c = take(c, first[0]); c == nil {
			return
		}
		c.SetReadDeadline(time.Time{})
		select {
		case streams <- c:
		case <-t.host.Closed():
			c.Close()
		}
	}
	go func() {
		for {
			select {
			case c := <-t.host.Streams():
				go sort(c)
			case <-t.host.Closed():
				return
			}
		}
	}()
}

// readPacket delivers the packet that a stream carries and returns nil. If the type byte, first,
// does not announce a packet, it returns the rest of the stream.
func (t *Transport[P, A]) readPacket(c net.Conn, first byte) net.Conn {
	if first != carriesPacket {
		return c
	}
	defer c.Close()
	if buf, err := io.ReadAll(c); err == nil {
		select {
		case t.packets <- &P{buf, c.RemoteAddr(), time.Now()}:
		case <-t.host.Closed():
		}
	}
	return nil
}

// stripLabel removes the label header of a stream, if it has one.
func stripLabel(c net.Conn, first byte) net.Conn {
	if first != labelHeaderType {
		return prefixConn{c, io.MultiReader(bytes.NewReader([]byte{first}), c)}
	}
	length := make([]byte, 1)
	io.ReadFull(c, length)
	io.CopyN(io.Discard, c, int64(length[0]))
	return c
}

// labelHeaderType is the first byte of a label header. The length of the label follows.
const labelHeaderType = 244

// prefixConn is a stream that replays the bytes that were already read from it.
type prefixConn struct {
	net.Conn
	rest io.Reader
}

func (b prefixConn) Read(p []byte) (int, error) { return b.rest.Read(p) }

// FinalAdvertiseAddr returns the host's address and ignores the configuration.
func (t *Transport[P, A]) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	addr := t.host.Addr()
	return addr.Addr().AsSlice(), int(addr.Port()), nil
}

// WriteTo sends a packet. It may keep the buffer, which neither library uses afterwards.
func (t *Transport[P, A]) WriteTo(buf []byte, addr string) (time.Time, error) {
	return t.sender.Send(buf, addr)
}

// WriteToAddress is like WriteTo.
func (t *Transport[P, A]) WriteToAddress(buf []byte, addr A) (time.Time, error) {
	return t.WriteTo(buf, struct{ Addr, Name string }(addr).Addr)
}

// DialTimeout opens a stream.
func (t *Transport[P, A]) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.sender.Dial(addr, timeout)
}

// DialAddressTimeout is like DialTimeout.
func (t *Transport[P, A]) DialAddressTimeout(addr A, timeout time.Duration) (net.Conn, error) {
	return t.DialTimeout(struct{ Addr, Name string }(addr).Addr, timeout)
}

// PacketCh returns the channel of received packets.
func (t *Transport[P, A]) PacketCh() <-chan *P { return t.packets }

// StreamCh returns the channel of accepted streams.
func (t *Transport[P, A]) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown closes the host.
func (t *Transport[P, A]) Shutdown() error {
	t.host.Close()
	return nil
}

// Sender sends packets and opens streams on behalf of a host.
type Sender interface {
	Send(packet []byte, to string) (time.Time, error)
	Dial(to string, timeout time.Duration) (net.Conn, error)
}

// zeroCopySender is a [Sender] that lets the network keep the packet's buffer.
type zeroCopySender struct{ *Endpoint }

func (o zeroCopySender) Send(packet []byte, to string) (time.Time, error) {
	return o.sendOwned(packet, to)
}

// StreamTimeout limits the wait for the bytes of a packet on a stream, and for the connection that
// sends a packet.
const StreamTimeout = 5 * time.Second

// Between stream-only transports, the first byte of a stream gives its type.
const (
	carriesPacket = 'P'
	carriesStream = 'S'
)

// StreamsOnly is the [Sender] that sends each packet on a new stream.
type StreamsOnly struct{ Host }

// Dial opens a stream.
func (s StreamsOnly) Dial(to string, timeout time.Duration) (net.Conn, error) {
	return s.open(to, timeout, carriesStream)
}

// Send sends a packet on a new stream. Like the real transports, it does not wait for the
// connection.
func (s StreamsOnly) Send(packet []byte, to string) (time.Time, error) {
	buf := bytes.Clone(packet)
	go func() {
		c, err := s.open(to, StreamTimeout, carriesPacket)
		if err != nil {
			return
		}
		defer c.Close()
		c.SetWriteDeadline(time.Now().Add(StreamTimeout))
		c.Write(buf)
	}()
	return time.Now(), nil
}

// open opens a stream and writes its type byte.
func (s StreamsOnly) open(to string, timeout time.Duration, mark byte) (net.Conn, error) {
	c, err := s.Host.Dial(to, timeout)
	if err != nil {
		return nil, err
	}
	if _, err := c.Write([]byte{mark}); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}
