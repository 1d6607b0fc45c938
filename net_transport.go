package memberlist

// This file implements NetTransport, which carries packets over UDP and streams over TCP. The
// platform-specific parts are in net_transport_linux.go and platform_other.go.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// maxBindAttempts is how many ports are tried for port 0. More than one may be needed, because
	// a port that is free for TCP can be in use for UDP.
	maxBindAttempts = 10

	// maxSystemPorts is how many of those ports the system chooses. The others are random, because
	// Windows assigns TCP ports in sequence, and Hyper-V reserves blocks of 100 or more UDP ports.
	maxSystemPorts = 3

	// firstDynamicPort is the start of the range that is not assigned to services (RFC 6335).
	firstDynamicPort = 49152

	// maxIngestedPacketLen is the maximum length of a packet passed to IngestPacket. It is far
	// larger than any datagram.
	maxIngestedPacketLen = 1 << 20
)

// NetTransportConfig configures a [NetTransport].
type NetTransportConfig struct {
	// BindAddrs lists the IP addresses to listen on. At least one is required. The empty string,
	// "0.0.0.0" and "::" mean all interfaces. A host name is resolved to its address. An address
	// that includes a port is an error.
	BindAddrs []string

	// BindPort is the UDP and TCP port to use on all addresses. If it is zero, the operating system
	// chooses a port that is free on all of them, which GetAutoBindPort returns.
	BindPort int

	// Logger receives errors that cannot be returned to a caller, such as a failure to accept a
	// connection. If it is nil, log.Default() is used.
	Logger *log.Logger

	// MetricLabels are attached to the transport's metrics.
	MetricLabels []MetricLabel

	// MetricSink receives the transport's metrics. If it is nil, they go to the global instance of
	// go-metrics; see [MetricLabel].
	MetricSink MetricSink
}

// NetTransport carries packets over UDP and streams over TCP. Create opens one if both
// Config.Transport and Config.TLS are nil. Its methods are safe for concurrent use. A NetTransport
// must not be copied.
//
// The transport listens from NewNetTransport until Shutdown. While nothing receives from PacketCh,
// packets accumulate in the socket's receive buffer, and are lost once it is full.
type NetTransport struct {
	emit emitter
	udp  []*udpSocket

	baseTransport
}

var _ IngestionAwareTransport = (*NetTransport)(nil)

// NewNetTransport opens a TCP and a UDP socket on each bind address and starts listening. If any
// socket cannot be opened, it closes the others and returns the error. The caller must call
// Shutdown, unless the transport is passed to a Memberlist, which then shuts it down.
func NewNetTransport(config *NetTransportConfig) (*NetTransport, error) {
	return openNetTransport(config, newLogger(&Config{Logger: cmp.Or(config.Logger, log.Default())}), newDatagramIO)
}

// openNetTransport is like NewNetTransport, but logs to the library's logger instead of
// config.Logger. newIO selects how datagrams are read and written.
func openNetTransport(config *NetTransportConfig, log *logger, newIO newDatagramIOFunc) (*NetTransport, error) {
	if len(config.BindAddrs) == 0 {
		return nil, errors.New("at least one bind address is required")
	}
	t := &NetTransport{emit: newEmitter(config.MetricLabels, config.MetricSink)}
	t.init(log, t.dial, t.closeSockets)
	if err := t.listen(config, newIO); err != nil {
		return nil, err
	}
	deliver := func(conn net.Conn) { _ = t.deliverStream(conn) } // fails only after Shutdown
	for _, l := range t.listeners {
		t.wg.Go(func() { t.acceptLoop(l, func(conn net.Conn) { t.route(conn, t.firstByteTimeout(), nil, deliver) }) })
	}
	for _, s := range t.udp {
		t.wg.Go(func() { t.readPackets(s) })
	}
	return t, nil
}

// listen binds all sockets. If the operating system chose the port for the first socket and that
// port is taken for one of the others, listen starts over with another port.
func (t *NetTransport) listen(config *NetTransportConfig, newIO newDatagramIOFunc) error {
	for attempt := 1; ; attempt++ {
		var err error
		if attempt > maxSystemPorts {
			err = t.bind(config.BindAddrs, firstDynamicPort+rand.IntN(1<<16-firstDynamicPort), newIO)
		}
		if len(t.listeners) == 0 { // no random port was tried, or it is taken for TCP
			err = t.bind(config.BindAddrs, config.BindPort, newIO)
		}
		if err == nil {
			return nil
		}
		autoPort := config.BindPort == 0 && len(t.listeners) > 0
		_ = t.closeSockets()
		t.listeners = nil
		t.udp = nil
		if !autoPort || attempt == maxBindAttempts {
			return err
		}
	}
}

// bind opens the TCP and UDP sockets for each address. After an error, t still holds the sockets
// that were already opened.
func (t *NetTransport) bind(addrs []string, port int, newIO newDatagramIOFunc) error {
	for _, addr := range addrs {
		ip, err := resolveBindIP(addr, t.log.Load())
		if err != nil {
			return err
		}
		l, err := listenTCP(ip, port)
		if err != nil {
			return fmt.Errorf("failed to start TCP listener on %q port %d: %w", addr, port, err)
		}
		t.listeners = append(t.listeners, l)
		if port == 0 {
			port = l.Addr().(*net.TCPAddr).Port
		}
		s, err := openUDP(ip, port, newIO)
		if err != nil {
			return fmt.Errorf("failed to start UDP listener on %q port %d: %w", addr, port, err)
		}
		t.udp = append(t.udp, s)
	}
	// Sort loopback addresses last, because the first listener's address is advertised and the
	// first UDP socket is used for sending.
	order := func(a, b net.Addr) int { return loopbackRank(a) - loopbackRank(b) }
	slices.SortStableFunc(t.listeners, func(a, b net.Listener) int { return order(a.Addr(), b.Addr()) })
	slices.SortStableFunc(t.udp, func(a, b *udpSocket) int { return order(a.conn.LocalAddr(), b.conn.LocalAddr()) })
	return nil
}

func (t *NetTransport) closeSockets() error {
	var errs []error
	for _, l := range t.listeners {
		errs = append(errs, l.Close())
	}
	for _, s := range t.udp {
		errs = append(errs, s.conn.Close())
	}
	return errors.Join(errs...)
}

// WriteTo sends b as one datagram from the first socket that supports the IP version of addr. It
// does not retain b.
func (t *NetTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	if to, err := netip.ParseAddrPort(addr); err == nil { // takes about 30 ns and no allocation
		return t.sendPacket(b, to, "")
	}
	to, err := net.ResolveUDPAddr("udp", addr)
	if err != nil {
		return time.Time{}, err
	}
	if len(to.IP) == 0 { // ":port" means the local host
		to.IP = net.IPv4(127, 0, 0, 1)
	}
	return t.sendPacket(b, to.AddrPort(), "")
}

// WriteToAddress is like WriteTo. It ignores the node's name.
func (t *NetTransport) WriteToAddress(b []byte, addr Address) (time.Time, error) {
	return t.WriteTo(b, addr.Addr)
}

// IngestPacket reads conn until EOF and delivers the data as one packet, with addr as its sender
// and now as its arrival time. It blocks until the packet has been received. If shouldClose is set,
// it closes conn, even after an error.
func (t *NetTransport) IngestPacket(conn net.Conn, addr net.Addr, now time.Time, shouldClose bool) error {
	packet, err := readIngested(conn, addr, now, shouldClose)
	if err != nil {
		return err
	}
	if t.stopped() || !t.deliverPackets([]datagram{{buf: packet.Buf, fromAddr: addr, receivedAt: now}}) {
		return net.ErrClosed
	}
	return nil
}

// IngestStream delivers conn as if the transport had accepted it. It blocks until the stream has
// been received, and closes conn if the transport is shut down.
func (t *NetTransport) IngestStream(conn net.Conn) error {
	return t.deliverStream(conn)
}

func (t *NetTransport) sendPacket(buf []byte, to netip.AddrPort, _ string) (time.Time, error) {
	err := t.socketFor(to.Addr().Unmap()).io.sendTo(buf, to)
	return time.Now(), err
}

// sendBatch sends datagrams in as few system calls as the platform allows. It attempts all of them,
// and sets err on those that could not be sent.
func (t *NetTransport) sendBatch(batch []outDatagram) {
	for len(batch) > 0 {
		// Usually all datagrams use the same socket.
		s := t.socketFor(batch[0].to.Addr().Unmap())
		n := 1
		for n < len(batch) && t.socketFor(batch[n].to.Addr().Unmap()) == s {
			n++
		}
		s.io.send(batch[:n])
		batch = batch[n:]
	}
}

// socketFor returns the first socket that can send to addr. If there is none, it returns the first
// socket anyway, and the send reports the error.
func (t *NetTransport) socketFor(addr netip.Addr) *udpSocket {
	for _, s := range t.udp {
		if (addr.Is4() && s.ipv4) || (!addr.Is4() && s.ipv6) {
			return s
		}
	}
	return t.udp[0]
}

// resetPacketConn does nothing, because UDP is connectionless.
func (t *NetTransport) resetPacketConn(netip.AddrPort, string) {}

// dial opens a TCP connection. It disables keep-alives, because streams are short-lived and setting
// keep-alives up takes three system calls.
func (t *NetTransport) dial(ctx context.Context, addr Address, timeout time.Duration) (net.Conn, error) {
	dialer := net.Dialer{Timeout: timeout, KeepAlive: -1}
	return dialer.DialContext(ctx, "tcp", t.withLocalZone(addr.Addr))
}

// streamAddrs implements nodeTransport. It allows a nil receiver, because an application's
// transport may embed a nil *NetTransport.
func (t *NetTransport) streamAddrs() []netip.AddrPort {
	if t == nil {
		return nil
	}
	return t.baseTransport.streamAddrs()
}

// readPackets delivers the datagrams that arrive on s until the transport is shut down.
func (t *NetTransport) readPackets(s *udpSocket) {
	handle := t.countAndDeliver // create the method value only once
	t.runUntilShutdown(readFailed, func() error { return s.io.receive(handle) })
}

// countAndDeliver adds the size of each datagram to the metrics, and delivers the non-empty ones.
func (t *NetTransport) countAndDeliver(batch []datagram) {
	kept := batch[:0]
	for _, d := range batch {
		t.emit.count(metricUDPReceived, len(d.buf))
		if len(d.buf) == 0 {
			t.log.Load().write(packetEmpty, d.from.String())
			continue
		}
		kept = append(kept, d)
	}
	t.deliverPackets(kept)
}

// firstByteTimeout returns how long to wait for the first bytes of a connection when the port is
// shared with the application. The wait must be generous, because a joining node calls its
// LocalState delegate before it sends anything.
func (t *NetTransport) firstByteTimeout() time.Duration {
	if node := t.handler.Load(); node != nil {
		return node.firstByteTimeout
	}
	return 10 * time.Second
}

// readIngested reads conn until EOF and returns the data as one packet, for IngestPacket.
func readIngested(conn net.Conn, addr net.Addr, now time.Time, shouldClose bool) (*Packet, error) {
	if shouldClose {
		defer conn.Close()
	}
	buf, err := io.ReadAll(io.LimitReader(conn, maxIngestedPacketLen+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("failed to read packet: %w", err)
	case len(buf) == 0:
		return nil, fmt.Errorf("packet is empty %s: %w", LogAddress(addr), ErrMalformed)
	case len(buf) > maxIngestedPacketLen:
		return nil, fmt.Errorf("packet is longer than %d bytes %s: %w",
			maxIngestedPacketLen, LogAddress(addr), ErrTooLarge)
	}
	return &Packet{Buf: buf, From: addr, Timestamp: now}, nil
}

// listenTCP opens a listener for streams. It disables keep-alives, because streams are short-lived,
// and multipath TCP, because no node uses it. This saves a few system calls per stream.
func listenTCP(ip netip.Addr, port int) (net.Listener, error) {
	config := net.ListenConfig{KeepAlive: -1}
	addr := net.TCPAddr{IP: ip.AsSlice(), Port: port, Zone: ip.Zone()}
	config.SetMultipathTCP(false)
	return config.Listen(context.Background(), "tcp", addr.String())
}

// loopbackRank is a sort key that puts loopback addresses last, because a socket bound to one
// cannot send to another host.
func loopbackRank(addr net.Addr) int {
	if addrPortFrom(addr).Addr().IsLoopback() {
		return 1
	}
	return 0
}

const (
	// readBufferSize is larger than any UDP datagram.
	readBufferSize = 65536

	// socketBufferSize is the size requested for a UDP socket's send and receive buffers, in bytes.
	socketBufferSize = 2 << 20
)

// udpSocket is one bound UDP socket.
type udpSocket struct {
	conn *net.UDPConn
	io   datagramIO

	ipv4, ipv6 bool // the IP versions that the socket can send to
}

// openUDP binds a UDP socket and enlarges its buffers. It closes the socket again if a later step
// fails.
func openUDP(ip netip.Addr, port int, newIO newDatagramIOFunc) (*udpSocket, error) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: ip.AsSlice(), Port: port, Zone: ip.Zone()})
	if err != nil {
		return nil, err
	}
	allowFragmentation(conn)
	s := &udpSocket{conn: conn}
	// A wildcard address gets an IPv6 socket if the system supports IPv6, and that socket also
	// handles IPv4.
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

// enlargeBuffers makes a socket's buffers as large as the system allows, up to socketBufferSize, so
// that bursts are not lost while the node is busy. It fails if the system rejects every receive
// buffer size. A larger send buffer makes writes block less often; on BSD systems and macOS, its
// size also limits the length of a datagram.
func enlargeBuffers(conn *net.UDPConn) error {
	if forceBufferSizes(conn) {
		return nil
	}
	if err := setLargestBuffer(conn.SetReadBuffer); err != nil {
		return fmt.Errorf("failed to set the UDP receive buffer: %w", err)
	}
	_ = setLargestBuffer(conn.SetWriteBuffer)
	return nil
}

// setLargestBuffer calls set with socketBufferSize, and halves the size until set succeeds.
func setLargestBuffer(set func(bytes int) error) (err error) {
	for size := socketBufferSize; size > 0; size /= 2 {
		if err = set(size); err == nil {
			return nil
		}
	}
	return err
}

// datagramIO reads and writes a socket's datagrams. One goroutine receives, while any number of
// goroutines may send. Closing the socket interrupts both.
type datagramIO interface {
	// receive waits for datagrams and passes them to handle, in one or more calls. Their buffers
	// are valid until handle returns. Sender addresses are never IPv4-mapped.
	receive(handle func([]datagram)) error

	// send attempts to send every datagram in batch, and sets err on those that it could not send.
	send(batch []outDatagram)

	// sendTo sends one datagram.
	sendTo(buf []byte, to netip.AddrPort) error
}

// outDatagram is a datagram to be sent. After the attempt, err holds the result.
type outDatagram struct {
	buf []byte
	to  netip.AddrPort
	err error

	node string // name of the destination node, if known
}

// newDatagramIOFunc creates the datagramIO for a socket.
type newDatagramIOFunc func(conn *net.UDPConn) (datagramIO, error)

// datagramBuffers is a pool of read buffers of readBufferSize bytes each.
var datagramBuffers = sync.Pool{New: func() any { return new([readBufferSize]byte) }}

// plainIO is the portable datagramIO. It reads and writes one datagram per system call.
type plainIO struct {
	conn  *net.UDPConn
	batch [1]datagram
}

func (p *plainIO) receive(handle func([]datagram)) error {
	buf := datagramBuffers.Get().(*[readBufferSize]byte)
	defer datagramBuffers.Put(buf)
	n, from, err := p.conn.ReadFromUDPAddrPort(buf[:])
	if err != nil {
		return err
	}
	p.batch[0] = datagram{buf: buf[:n], from: unmapAddrPort(from), receivedAt: time.Now()}
	handle(p.batch[:])
	p.batch[0] = datagram{} // drop the reference to the pooled buffer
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
