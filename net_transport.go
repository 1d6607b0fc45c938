package memberlist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	metrics "github.com/hashicorp/go-metrics"
)

// NetTransport carries packets over UDP and streams over TCP. What depends on the system is in the other files with
// this prefix.

const (
	// maxBindAttempts is the number of ports of the system's choice that are tried. A port that is free for TCP can be in
	// use for UDP.
	maxBindAttempts = 10

	// maxIngestedPacketLen is the maximum length of a packet from IngestPacket. All datagrams are much shorter.
	maxIngestedPacketLen = 1 << 20
)

// NetTransportConfig holds the settings of a NetTransport.
type NetTransportConfig struct {
	// BindAddrs are the IP addresses to listen on, at least one. The empty string, "0.0.0.0" and "::" mean all
	// interfaces. A host name stands for its address. An address with a port is an error.
	BindAddrs []string

	// BindPort is the UDP and TCP port for all addresses. Zero: the system chooses a port that is free for all of them,
	// and GetAutoBindPort returns it.
	BindPort int

	// Logger receives errors that cannot be returned to a caller, such as a failure to accept a connection. Nil:
	// log.Default().
	Logger *log.Logger

	// MetricLabels are attached to the metrics of the transport.
	MetricLabels []metrics.Label

	// MetricSink receives the metrics of the transport. Nil: they go to the global instance of
	// github.com/hashicorp/go-metrics.
	MetricSink MetricSink
}

// NetTransport carries packets over UDP and streams over TCP. Create makes one if Config.Transport is nil. Its methods
// are safe for concurrent use. A NetTransport must not be copied.
//
// It listens from NewNetTransport until Shutdown. While nobody receives from PacketCh, packets wait in the receive
// buffer of the socket and are lost when that is full.
type NetTransport struct {
	emit emitter
	udp  []*udpSocket

	baseTransport
}

var _ IngestionAwareTransport = (*NetTransport)(nil)

// NewNetTransport opens a TCP and a UDP socket for each bind address and starts to listen. If one fails, it closes the
// others and returns the error. The caller ends the transport with Shutdown, unless a Memberlist does.
func NewNetTransport(config *NetTransportConfig) (*NetTransport, error) {
	return openNetTransport(config, newLogger(&Config{Logger: cmp.Or(config.Logger, log.Default())}), newDatagramIO)
}

// openNetTransport is NewNetTransport with the library's logger instead of config.Logger. newIO determines how
// datagrams are read and written.
func openNetTransport(config *NetTransportConfig, log *logger, newIO newDatagramIOFunc) (*NetTransport, error) {
	if len(config.BindAddrs) == 0 {
		return nil, errors.New("at least one bind address is required")
	}
	t := &NetTransport{emit: newEmitter(config.MetricLabels, config.MetricSink)}
	t.init(log, t.dial, t.closeSockets)
	if err := t.listen(config, newIO); err != nil {
		return nil, err
	}
	deliver := func(conn net.Conn) { _ = t.deliverStream(conn) } // fails only when the transport is shut down
	for _, l := range t.listeners {
		t.wg.Go(func() { t.acceptLoop(l, func(conn net.Conn) { t.route(conn, t.firstByteTimeout(), nil, deliver) }) })
	}
	for _, s := range t.udp {
		t.wg.Go(func() { t.readPackets(s) })
	}
	return t, nil
}

// firstByteTimeout returns how long a connection may be silent at first, if it can be for the program. A node that joins calls its
// LocalState before it sends anything.
func (t *NetTransport) firstByteTimeout() time.Duration {
	if node := t.handler.Load(); node != nil {
		return node.firstByteTimeout
	}
	return 10 * time.Second
}

// listen binds all sockets. If the system chose a port for the first one, another socket may find it in use. Then open
// tries the next port.
func (t *NetTransport) listen(config *NetTransportConfig, newIO newDatagramIOFunc) error {
	for attempt := 1; ; attempt++ {
		err := t.bind(config.BindAddrs, config.BindPort, newIO)
		if err == nil {
			return nil
		}
		autoPort := config.BindPort == 0 && len(t.listeners) > 0
		_ = t.closeSockets()
		t.listeners, t.udp = nil, nil
		if !autoPort || attempt == maxBindAttempts {
			return err
		}
	}
}

// bind opens both sockets of each bind address. After an error, t has the sockets that were opened before.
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
	// The first address is advertised, and the first socket sends to others.
	order := func(a, b net.Addr) int { return loopbackRank(a) - loopbackRank(b) }
	slices.SortStableFunc(t.listeners, func(a, b net.Listener) int { return order(a.Addr(), b.Addr()) })
	slices.SortStableFunc(t.udp, func(a, b *udpSocket) int { return order(a.conn.LocalAddr(), b.conn.LocalAddr()) })
	return nil
}

// loopbackRank sorts addresses: from a loopback address, nothing can be sent to another machine.
func loopbackRank(addr net.Addr) int {
	if addrPortFrom(addr).Addr().IsLoopback() {
		return 1
	}
	return 0
}

// listenTCP listens for streams. It turns off keep-alives, since streams are short, and multipath TCP, since no node
// uses it. This saves a few system calls per stream.
func listenTCP(ip netip.Addr, port int) (net.Listener, error) {
	config, addr := net.ListenConfig{KeepAlive: -1}, net.TCPAddr{IP: ip.AsSlice(), Port: port, Zone: ip.Zone()}
	config.SetMultipathTCP(false)
	return config.Listen(context.Background(), "tcp", addr.String())
}

// WriteTo sends b as one datagram. It uses the first socket that can send to the IP version of addr. It does not keep
// b.
func (t *NetTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	if to, err := netip.ParseAddrPort(addr); err == nil { // takes about 30 ns and no allocation
		return t.sendPacket(b, to, "")
	}
	to, err := net.ResolveUDPAddr("udp", addr)
	if err != nil {
		return time.Time{}, err
	}
	if len(to.IP) == 0 { // ":port" means this machine
		to.IP = net.IPv4(127, 0, 0, 1)
	}
	return t.sendPacket(b, to.AddrPort(), "")
}

// WriteToAddress is WriteTo; the name is ignored.
func (t *NetTransport) WriteToAddress(b []byte, addr Address) (time.Time, error) {
	return t.WriteTo(b, addr.Addr)
}

func (t *NetTransport) sendPacket(buf []byte, to netip.AddrPort, _ string) (time.Time, error) {
	err := t.socketFor(to.Addr().Unmap()).io.sendTo(buf, to)
	return time.Now(), err
}

// sendBatch sends datagrams in as few system calls as the platform allows. It tries all of them, and sets the
// errors of those that could not be sent.
func (t *NetTransport) sendBatch(batch []outDatagram) {
	for len(batch) > 0 {
		// Mostly all datagrams leave from the same socket.
		s := t.socketFor(batch[0].to.Addr().Unmap())
		n := 1
		for n < len(batch) && t.socketFor(batch[n].to.Addr().Unmap()) == s {
			n++
		}
		s.io.send(batch[:n])
		batch = batch[n:]
	}
}

// socketFor returns the first socket that can send to addr. If there is none, it returns the first socket, and sending
// returns the error.
func (t *NetTransport) socketFor(addr netip.Addr) *udpSocket {
	for _, s := range t.udp {
		if addr.Is4() && s.ipv4 || !addr.Is4() && s.ipv6 {
			return s
		}
	}
	return t.udp[0]
}

// resetPacketConn does nothing: UDP has no connections.
func (t *NetTransport) resetPacketConn(netip.AddrPort, string) {}

// readPackets reads a socket until the transport is shut down.
func (t *NetTransport) readPackets(s *udpSocket) {
	handle := t.countAndDeliver // bound once
	t.runUntilShutdown(readFailed, func() error { return s.io.receive(handle) })
}

// countAndDeliver counts the bytes of each datagram, and delivers those that are not empty.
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

// dial opens a TCP connection. It turns off keep-alives: streams are short, and setting up keep-alives takes three
// system calls.
func (t *NetTransport) dial(ctx context.Context, addr Address, timeout time.Duration) (net.Conn, error) {
	dialer := net.Dialer{Timeout: timeout, KeepAlive: -1}
	return dialer.DialContext(ctx, "tcp", t.withLocalZone(addr.Addr))
}

// IngestPacket implements [IngestionAwareTransport]. It waits until the packet is received.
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

// IngestStream delivers conn as if it had been accepted. It waits until the stream is received, and closes conn if the
// transport is shut down.
func (t *NetTransport) IngestStream(conn net.Conn) error {
	return t.deliverStream(conn)
}

// readIngested reads the packet of a connection.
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
		return nil, fmt.Errorf("packet is longer than %d bytes %s: %w", maxIngestedPacketLen, LogAddress(addr), ErrTooLarge)
	}
	return &Packet{Buf: buf, From: addr, Timestamp: now}, nil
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

// streamAddrs returns nothing for nil, which a transport of the program may embed.
func (t *NetTransport) streamAddrs() []netip.AddrPort {
	if t == nil {
		return nil
	}
	return t.baseTransport.streamAddrs()
}

const (
	// readBufferSize is larger than any UDP datagram.
	readBufferSize = 65536

	// socketBufferSize is the requested size of the buffers of a UDP socket, in bytes.
	socketBufferSize = 2 << 20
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
	allowFragmentation(conn)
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

// enlargeBuffers makes the buffers of a socket as large as the system allows, up to socketBufferSize, so that no burst is
// lost while a node is busy. It fails if the system accepts no receive buffer. A larger send buffer makes writes wait
// less. On BSD systems and macOS it is also the limit for the length of a datagram.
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

// setLargestBuffer halves the size until the system accepts it.
func setLargestBuffer(set func(bytes int) error) (err error) {
	for size := socketBufferSize; size > 0; size /= 2 {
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
	p.batch[0] = datagram{} // the buffer is not this socket's any more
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
