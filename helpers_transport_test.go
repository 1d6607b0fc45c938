package memberlist

// This file holds the network fixtures: transports and connections with unusual behavior, name
// servers, and loopback sockets.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// memoryConn is a connection that reads from unread and appends writes to written.
type memoryConn struct {
	net.Conn
	unread  []byte
	maxRead int // maximum bytes per Read; 0 means no limit
	written []byte
}

func (c *memoryConn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return 0, io.EOF
	}
	if c.maxRead > 0 {
		p = p[:min(len(p), c.maxRead)]
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

func (c *memoryConn) Write(p []byte) (int, error) {
	c.written = append(c.written, p...)
	return len(p), nil
}

// slowTransport delays each packet write by wait.
type slowTransport struct {
	*MockTransport
	wait time.Duration
}

func (s *slowTransport) WriteToAddress(b []byte, to Address) (time.Time, error) {
	if s.wait > 0 {
		sleepContext(s.ctx, s.wait)
	}
	return s.MockTransport.WriteToAddress(b, to)
}

// advertisingTransport is a transport whose advertised address the test controls. It counts the
// calls to FinalAdvertiseAddr and Shutdown.
type advertisingTransport struct {
	*MockTransport
	ip           net.IP
	port         int
	err          error
	numCalls     atomic.Int32
	calledWith   atomic.Value // "ip:port"
	numShutdowns atomic.Int32
}

func (a *advertisingTransport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	a.numCalls.Add(1)
	a.calledWith.Store(fmt.Sprintf("%s:%d", ip, port))
	if a.err != nil || a.ip != nil {
		return a.ip, a.port, a.err
	}
	return a.MockTransport.FinalAdvertiseAddr(ip, port)
}

func (a *advertisingTransport) Shutdown() error {
	a.numShutdowns.Add(1)
	return a.MockTransport.Shutdown()
}

// useAdvertisingTransport wraps the mock transport of cfg in an advertisingTransport.
func useAdvertisingTransport(cfg *Config) *advertisingTransport {
	a := &advertisingTransport{MockTransport: cfg.Transport.(*MockTransport)}
	cfg.Transport = a
	return a
}

// addressOnlyTransport hides the NodeAwareTransport methods of the transport it wraps.
type addressOnlyTransport struct{ Transport }

// channelClosingTransport is a transport whose Shutdown only closes its channels. It keeps no other
// record of having been shut down.
type channelClosingTransport struct {
	Transport
	packets chan *Packet
	streams chan net.Conn
}

func (c *channelClosingTransport) PacketCh() <-chan *Packet { return c.packets }

func (c *channelClosingTransport) StreamCh() <-chan net.Conn { return c.streams }

func (c *channelClosingTransport) Shutdown() error {
	close(c.packets)
	close(c.streams)
	return nil
}

// useCustomTransport wraps the mock transport, so that the node cannot tell whether writes may
// block.
func useCustomTransport(cfg *Config) {
	cfg.Transport = &slowTransport{cfg.Transport.(*MockTransport), 0}
}

// addressedConn is a connection that reports from as its remote address.
type addressedConn struct {
	net.Conn
	from string
}

func (c addressedConn) RemoteAddr() net.Addr { return vectorAddr(c.from) }

// dialWrappingTransport wraps every connection that it dials.
type dialWrappingTransport struct {
	Transport
	wrap func(net.Conn) net.Conn
}

func (t dialWrappingTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := t.Transport.DialTimeout(addr, timeout)
	if err != nil {
		return nil, err
	}
	return t.wrap(conn), nil
}

func wrapDialedConns(wrap func(net.Conn) net.Conn) func(*Config) {
	return func(cfg *Config) { cfg.Transport = dialWrappingTransport{cfg.Transport, wrap} }
}

// acceptWrappingTransport wraps every connection that it accepts.
type acceptWrappingTransport struct {
	Transport
	streams chan net.Conn
}

func (t acceptWrappingTransport) StreamCh() <-chan net.Conn { return t.streams }

func wrapAcceptedConns(t *testing.T, wrap func(net.Conn) net.Conn) func(*Config) {
	return func(cfg *Config) {
		inner, streams := cfg.Transport, make(chan net.Conn, 16)
		cfg.Transport = acceptWrappingTransport{inner, streams}
		go consumeChannel(t.Context(), inner.StreamCh(), func(conn net.Conn) { streams <- wrap(conn) })
	}
}

// textAddress is a net.Addr that consists of arbitrary text.
type textAddress string

func (textAddress) Network() string { return "test" }

func (a textAddress) String() string { return string(a) }

// dialingTransport dials in order to send a packet, as stream-based transports do, so a send to a
// machine that is down blocks.
type dialingTransport struct {
	*MockTransport
	downNode *atomic.Pointer[string]
	dialTime time.Duration // how long a dial takes; 0 means until the end of the test
	err      error         // the error with which a dial fails
	closed   chan struct{}
}

func (d *dialingTransport) WriteToAddress(b []byte, to Address) (time.Time, error) {
	if downNode := d.downNode.Load(); downNode == nil || *downNode != to.Name && *downNode != "" {
		return d.MockTransport.WriteToAddress(b, to)
	}
	var timeout <-chan time.Time
	if d.dialTime > 0 {
		timeout = time.After(d.dialTime)
	}
	select {
	case <-timeout:
		return time.Time{}, d.err
	case <-d.closed:
		return time.Time{}, net.ErrClosed
	}
}

// failingConn returns err from Read once its data is used up, and from every Write.
type failingConn struct {
	memoryConn
	err error
}

func (c *failingConn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return 0, c.err
	}
	return c.memoryConn.Read(p)
}

func (c *failingConn) Write([]byte) (int, error) { return 0, c.err }

// A transport that records what its node sends.

type vectorAddr string

func (a vectorAddr) Network() string { return "recorded" }

func (a vectorAddr) String() string { return string(a) }

type sentPacket struct {
	data []byte
	to   Address
}

// recordingTransport records the packets that are sent, and returns the same stream for every dial.
type recordingTransport struct {
	ip         net.IP
	port       int
	packets    chan *Packet
	streams    chan net.Conn
	dialResult *recordedStream

	mu   sync.Mutex
	sent []sentPacket
}

func newRecordingTransport(ip net.IP, port int) *recordingTransport {
	return &recordingTransport{ip: ip, port: port, packets: make(chan *Packet), streams: make(chan net.Conn)}
}

func (r *recordingTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return r.ip, r.port, nil
}

func (r *recordingTransport) PacketCh() <-chan *Packet { return r.packets }

func (r *recordingTransport) StreamCh() <-chan net.Conn { return r.streams }

func (r *recordingTransport) Shutdown() error { return nil }

func (r *recordingTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return r.WriteToAddress(b, Address{Addr: addr})
}

func (r *recordingTransport) WriteToAddress(b []byte, addr Address) (time.Time, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sent = append(r.sent, sentPacket{data: bytes.Clone(b), to: addr})
	return time.Now(), nil
}

func (r *recordingTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return r.DialAddressTimeout(Address{Addr: addr}, timeout)
}

func (r *recordingTransport) DialAddressTimeout(Address, time.Duration) (net.Conn, error) {
	if r.dialResult == nil {
		return nil, errors.New("nobody there")
	}
	return r.dialResult, nil
}

func (r *recordingTransport) takeSent() []sentPacket {
	r.mu.Lock()
	defer r.mu.Unlock()
	sent := r.sent
	r.sent = nil
	return sent
}

// inject delivers a packet from the given address and waits until the node has handled it.
func (tr *recordingTransport) inject(from string, msg []byte) {
	tr.packets <- &Packet{Buf: msg, From: vectorAddr(from), Timestamp: time.Now()}
	synctest.Wait()
}

// recordedStream is a connection whose peer has already sent all of its data and closed its sending
// direction.
type recordedStream struct {
	in *bytes.Reader

	mu     sync.Mutex
	out    bytes.Buffer
	closed bool
}

func (s *recordedStream) Read(b []byte) (int, error) { return s.in.Read(b) }

func (s *recordedStream) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return 0, net.ErrClosed
	}
	return s.out.Write(b)
}

func (s *recordedStream) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	return nil
}

func (s *recordedStream) LocalAddr() net.Addr { return vectorAddr("10.0.0.1:7946") }

func (s *recordedStream) RemoteAddr() net.Addr { return vectorAddr("10.99.0.9:7946") }

func (s *recordedStream) SetDeadline(time.Time) error { return nil }

func (s *recordedStream) SetReadDeadline(time.Time) error { return nil }

func (s *recordedStream) SetWriteDeadline(time.Time) error { return nil }

// startRecordedNode starts a node without periodic tasks, on a transport that records the packets
// that it sends.
func startRecordedNode(t *testing.T, changes ...func(*Config)) (*Memberlist, *recordingTransport) {
	t.Helper()
	tr := newRecordingTransport(net.IP{10, 0, 0, 1}, 7946)
	cfg := DefaultLANConfig()
	cfg.Name, cfg.Transport, cfg.LogOutput = "n1", tr, io.Discard
	cfg.EnableCompression = false
	noPeriodicTasks(cfg)
	for _, change := range changes {
		change(cfg)
	}
	m, err := Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = m.Shutdown() })
	synctest.Wait()
	m.broadcasts.Reset()
	tr.takeSent()
	return m, tr
}

// Name servers.

// dnsZone maps "NAME TYPE" to the records of the response, in zone file syntax. Records that follow
// an empty string go into the additional section.
type dnsZone map[string][]string

// respond returns the response to query. In place of a record, the zone may contain the name of an
// error code, "cut off" for a truncated response, or "not responsible" for a non-authoritative one.
func (z dnsZone) respond(query *dns.Msg) *dns.Msg {
	response := new(dns.Msg).SetReply(query)
	response.Authoritative = true
	records, ok := z[query.Question[0].Name+" "+dns.TypeToString[query.Question[0].Qtype]]
	if !ok {
		response.Rcode = dns.RcodeNameError
	}
	section := &response.Answer
	for _, text := range records {
		if text == "" {
			section = &response.Extra
			continue
		}
		if code, failed := dns.StringToRcode[text]; failed || text == "cut off" || text == "not responsible" {
			response.Rcode, response.Truncated, response.Authoritative = code, text == "cut off", text != "not responsible"
			continue
		}
		rr, err := dns.NewRR(text)
		if err != nil {
			panic(err)
		}
		*section = append(*section, rr)
	}
	return response
}

// startNameServer serves a zone on the given networks ("tcp", "udp" or both). It returns the
// server's address and a function that lists the queries received so far.
func startNameServer(t *testing.T, listenOn string, z dnsZone, networks ...string) (addr string, queries func() []string) {
	t.Helper()
	var mu sync.Mutex
	var seen []string
	handle := func(w dns.ResponseWriter, query *dns.Msg) {
		mu.Lock()
		seen = append(seen, query.Question[0].Name+" "+dns.TypeToString[query.Question[0].Qtype])
		mu.Unlock()
		response := z.respond(query)
		if w.LocalAddr().Network() == "udp" {
			size := dns.MinMsgSize
			if extended := query.IsEdns0(); extended != nil {
				size = int(extended.UDPSize())
			}
			if len(response.Answer) > 0 {
				response.Truncate(size)
			}
		}
		_ = w.WriteMsg(response)
	}
	skipWithoutAddress(t, hostOf(listenOn))
	addr, servers, err := bindNameServers(listenOn, networks)
	// The port that the system chose for the first network may be in use on the second.
	for attempt := 1; isAddrInUse(err) && attempt < maxBindAttempts; attempt++ {
		addr, servers, err = bindNameServers(listenOn, networks)
	}
	require.NoError(t, err)
	for _, server := range servers {
		server.Handler = dns.HandlerFunc(handle)
		started, done := make(chan struct{}), make(chan error, 1)
		server.NotifyStartedFunc = func() { close(started) }
		go func() { done <- server.ActivateAndServe() }()
		<-started
		t.Cleanup(func() {
			require.NoError(t, server.Shutdown())
			require.NoError(t, <-done)
		})
	}
	return addr, func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(seen)
	}
}

// bindNameServers returns a server for each network, all bound to the same address but not yet
// started. If it fails, it closes the sockets that it has opened.
func bindNameServers(listenOn string, networks []string) (addr string, servers []*dns.Server, err error) {
	addr = listenOn
	var sockets []io.Closer
	for _, network := range networks {
		server := &dns.Server{Net: network, ReadTimeout: waitLimit, WriteTimeout: waitLimit}
		if network == "tcp" {
			if server.Listener, err = net.Listen(network, addr); err == nil {
				addr, sockets = server.Listener.Addr().String(), append(sockets, server.Listener)
			}
		} else if server.PacketConn, err = net.ListenPacket(network, addr); err == nil {
			addr, sockets = server.PacketConn.LocalAddr().String(), append(sockets, server.PacketConn)
		}
		if err != nil {
			for _, socket := range sockets {
				_ = socket.Close()
			}
			return "", nil, err
		}
		servers = append(servers, server)
	}
	return addr, servers, nil
}

// writeResolvConf writes a resolv.conf file that names server, and returns its path.
func writeResolvConf(t *testing.T, server string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "resolv.conf")
	require.NoError(t, os.WriteFile(path, []byte("# test\nsearch example.com .\nnameserver "+server+"\n"), 0o600))
	return path
}

// fakeSystemResolver replaces the system resolver, which tests must not query.
type fakeSystemResolver struct {
	mu      sync.Mutex
	ips     map[string][]string
	srv     map[string][]*net.SRV
	err     error
	queries []string
}

func (s *fakeSystemResolver) record(query string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queries = append(s.queries, query)
}

func (s *fakeSystemResolver) lookupIPs(ctx context.Context, network, host string) ([]netip.Addr, error) {
	s.record(host + " " + network)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if s.err != nil {
		return nil, s.err
	}
	var ips []netip.Addr
	for _, ip := range s.ips[host] {
		ips = append(ips, netip.MustParseAddr(ip))
	}
	return ips, nil
}

func (s *fakeSystemResolver) lookupSRV(_ context.Context, service, proto, name string) (string, []*net.SRV, error) {
	s.record(name + " srv" + service + proto)
	return "", s.srv[name], s.err
}

// Loopback sockets.

// closedPort returns a loopback address without a listener.
func closedPort(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", ownLoopbackIP()+":0")
	require.NoError(t, err)
	defer listener.Close()
	return listener.Addr().String()
}

// listenAsPeer opens a UDP socket that stands in for another node.
func listenAsPeer(t *testing.T) (*net.UDPConn, netip.AddrPort) {
	t.Helper()
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	require.NoError(t, conn.SetReadDeadline(time.Now().Add(waitLimit)))
	return conn, unmapAddrPort(conn.LocalAddr().(*net.UDPAddr).AddrPort())
}

// readNextPacket reads one packet from conn and returns its messages.
func readNextPacket(t *testing.T, m *Memberlist, conn *net.UDPConn) []message {
	t.Helper()
	buf := make([]byte, readBufferSize)
	n, err := conn.Read(buf)
	require.NoError(t, err)
	msgs, err := newPacketReader(m.outbound.framer).read(buf[:n])
	require.NoError(t, err)
	return msgs
}

// openTestNetTransport opens a transport that discards its log and is shut down when the test ends.
func openTestNetTransport(t *testing.T, newIO newDatagramIOFunc, binds ...string) *NetTransport {
	t.Helper()
	config := &NetTransportConfig{BindAddrs: binds}
	transport, err := openNetTransport(config, testLogger(io.Discard), newIO)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, transport.Shutdown()) })
	return transport
}

// ownLoopbackIP returns a random loopback address, which no other test binds. A port that is
// released there is not assigned to another test's socket on 127.0.0.1. On systems that do not have
// all of 127.0.0.0/8, it returns 127.0.0.1.
func ownLoopbackIP() string {
	ip := fmt.Sprintf("127.%d.%d.%d", 100+rand.IntN(100), rand.IntN(256), 1+rand.IntN(254))
	listener, err := net.Listen("tcp", ip+":0")
	if err != nil {
		return "127.0.0.1"
	}
	_ = listener.Close()
	return ip
}

// requireSent sends a batch and fails the test unless every datagram in it was sent.
func requireSent(t *testing.T, from *NetTransport, batch ...outDatagram) {
	t.Helper()
	from.sendBatch(batch)
	for _, d := range batch {
		require.NoError(t, d.err)
	}
}

// takePackets delivers a transport's packets to a handler instead of PacketCh. Its streams still go
// to StreamCh.
func takePackets(g *baseTransport, newHandler func() func([]datagram)) {
	_ = g.attach(&transportHandler{handlePackets: newHandler(), handleStream: func(conn net.Conn) {
		g.wg.Go(func() {
			select {
			case g.streams <- conn:
			case <-g.ctx.Done():
				_ = conn.Close()
			}
		})
	}})
}

// fixedSourceTransport delivers all packets with one source address, on which nothing listens. It
// stands for a NAT gateway, or for the ephemeral ports of a stream-based transport.
type fixedSourceTransport struct {
	*MockTransport
	packets chan *Packet
}

func newFixedSourceTransport(inner *MockTransport, source net.Addr) fixedSourceTransport {
	f := fixedSourceTransport{inner, make(chan *Packet, 1024)}
	go consumeChannel(inner.ctx, inner.PacketCh(), func(p *Packet) {
		p.From = source
		f.packets <- p
	})
	return f
}

func (f fixedSourceTransport) PacketCh() <-chan *Packet { return f.packets }
