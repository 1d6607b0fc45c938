package memberlist

import (
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	// readBufferSize is larger than any UDP datagram.
	readBufferSize = 65536

	// socketBuffer is the requested size of the buffers of a UDP socket, in bytes.
	socketBuffer = 2 << 20
)

// udpSocket is one bound UDP socket.
type udpSocket struct {
	conn *net.UDPConn
	io   datagramIO

	ipv4, ipv6 bool // whether it can send to these
}

// datagramIO reads and writes the datagrams of a socket. One goroutine receives, and any number of goroutines send.
// Closing the socket ends both.
type datagramIO interface {
	// receive waits for datagrams and passes them to handle, in one or several calls. The memory is valid until handle
	// returns. The addresses of the senders are unmapped.
	receive(handle func([]datagram)) error

	// send tries to send all datagrams of a batch, and sets the errors of those that it could not send.
	send(batch []outDatagram)

	// sendTo sends one datagram.
	sendTo(buf []byte, to netip.AddrPort) error
}

// outDatagram is a datagram to send, and the error after an attempt.
type outDatagram struct {
	buf []byte
	to  netip.AddrPort
	err error

	node string // the name of the node at that address, if it is known
}

// newDatagramIOFunc returns the datagramIO of a socket.
type newDatagramIOFunc func(conn *net.UDPConn) (datagramIO, error)

// openUDP binds a socket and gives it large buffers. After an error it closes the socket.
func openUDP(ip netip.Addr, port int, newIO newDatagramIOFunc) (*udpSocket, error) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: ip.AsSlice(), Port: port, Zone: ip.Zone()})
	if err != nil {
		return nil, err
	}
	permitFragments(conn)
	s := &udpSocket{conn: conn}
	// For all interfaces, the system chooses IPv6 if it has it, which includes IPv4.
	s.ipv6 = isIPv6Socket(conn)
	s.ipv4 = !s.ipv6 || !ip.IsValid() || ip.IsUnspecified()
	if err = enlargeBuffers(conn); err == nil {
		s.io, err = newIO(conn)
	}
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	return s, nil
}

func isIPv6Socket(conn *net.UDPConn) bool { return conn.LocalAddr().(*net.UDPAddr).IP.To4() == nil }

// enlargeBuffers makes the buffers of a socket as large as the system allows, up to socketBuffer, so that no burst is
// lost while a node is busy. It fails if the system accepts no receive buffer. A larger send buffer makes writes wait
// less. On BSD systems and macOS it is also the limit for the length of a datagram.
func enlargeBuffers(conn *net.UDPConn) error {
	if forceBuffers(conn) {
		return nil
	}
	if err := enlarge(conn.SetReadBuffer); err != nil {
		return fmt.Errorf("failed to set the UDP receive buffer: %w", err)
	}
	_ = enlarge(conn.SetWriteBuffer)
	return nil
}

// enlarge halves the size until the system accepts it.
func enlarge(set func(bytes int) error) (err error) {
	for size := socketBuffer; size > 0; size /= 2 {
		if err = set(size); err == nil {
			return nil
		}
	}
	return err
}

// datagramBuffers contains buffers of readBufferSize bytes for reading.
var datagramBuffers = sync.Pool{New: func() any { return new([readBufferSize]byte) }}

// plainIO reads and writes single datagrams, which works on every platform.
type plainIO struct {
	conn *net.UDPConn
	one  [1]datagram
}

func (p *plainIO) receive(handle func([]datagram)) error {
	buf := datagramBuffers.Get().(*[readBufferSize]byte)
	defer datagramBuffers.Put(buf)
	n, from, err := p.conn.ReadFromUDPAddrPort(buf[:])
	if err != nil {
		return err
	}
	p.one[0] = datagram{buf: buf[:n], from: unmapAddrPort(from), at: time.Now()}
	handle(p.one[:])
	p.one[0] = datagram{} // the buffer is not this socket's any more
	return nil
}

func (p *plainIO) send(batch []outDatagram) {
	for i := range batch {
		d := &batch[i]
		d.err = p.sendTo(d.buf, d.to)
	}
}

func (p *plainIO) sendTo(buf []byte, to netip.AddrPort) error {
	_, err := p.conn.WriteToUDPAddrPort(buf, unmapAddrPort(to))
	return err
}
