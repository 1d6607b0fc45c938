package memberlist

// This file holds the fixtures of the TLS tests: a CA (testCA), and a mock network of TLS
// transports (tlsNet).

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
)

// newBlackHoleNet returns a network with two nodes that are black holes. "silent" never accepts a
// connection from "a", and "deaf" accepts connections but does not read after the handshake.
func newBlackHoleNet(t *testing.T) (n *tlsNet, unreachable, nonReading Address) {
	n = newTLSNet(t)
	s, d := n.open("silent"), n.open("deaf")
	takePackets(&d.baseTransport, func() func([]datagram) {
		return func([]datagram) { <-d.ctx.Done() }
	})
	n.Cut("a", "silent")
	return n, s.namedAddr(), d.namedAddr()
}

// muteConn is a connection that silently discards all writes once mute is set.
type muteConn struct {
	net.Conn
	mute *atomic.Bool
}

func (c muteConn) Write(b []byte) (int, error) {
	if c.mute.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// dialPlaintext connects to a transport without TLS.
func (n *tlsNet) dialPlaintext(to *TLSTransport) net.Conn {
	n.t.Helper()
	conn, err := n.NewTransport("stranger").DialTimeout(to.addr(), time.Second)
	require.NoError(n.t, err)
	return conn
}

// testCA is a CA that issues the certificates for one test.
type testCA struct {
	t          *testing.T
	cert       *x509.Certificate
	key        *ecdsa.PrivateKey
	lastSerial int64
}

func newTestCA(t *testing.T) *testCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	ca := &testCA{t: t, key: key, lastSerial: 1}
	template := ca.template("authority")
	template.NotAfter = time.Now().AddDate(1, 0, 0)
	template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	ca.cert, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	return ca
}

// template returns a template for a client and server certificate for the given DNS names or IP
// addresses. The certificate is valid from an hour ago until an hour from now.
func (ca *testCA) template(names ...string) *x509.Certificate {
	ca.lastSerial++
	c := &x509.Certificate{
		SerialNumber: big.NewInt(ca.lastSerial),
		Subject:      pkix.Name{CommonName: names[0]},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().Add(time.Hour),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, name)
		}
	}
	return c
}

// issue generates a key and signs a certificate for it.
func (ca *testCA) issue(template *x509.Certificate) tls.Certificate {
	ca.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(ca.t, err)
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, key.Public(), ca.key)
	require.NoError(ca.t, err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// pool returns a pool that contains the CA's certificate.
func (ca *testCA) pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(ca.cert)
	return pool
}

// config returns a TLS configuration that trusts the CA and has a certificate for names.
func (ca *testCA) config(names ...string) *tls.Config {
	ca.t.Helper()
	return &tls.Config{Certificates: []tls.Certificate{ca.issue(ca.template(names...))}, RootCAs: ca.pool()}
}

// loopbackHost is the address for which the tests' certificates are valid.
const loopbackHost = "127.0.0.1"

// tlsTransport opens a transport on loopback that is shut down when the test ends.
func (ca *testCA) tlsTransport(change ...func(*TLSTransportConfig)) *TLSTransport {
	ca.t.Helper()
	config := &TLSTransportConfig{BindAddr: loopbackHost, TLS: ca.config(loopbackHost), Logger: quietLogger()}
	config.HandshakeTimeout = waitLimit
	for _, f := range change {
		f(config)
	}
	t, err := NewTLSTransport(config)
	require.NoError(ca.t, err)
	ca.t.Cleanup(func() { require.NoError(ca.t, t.Shutdown()) })
	return t
}

// writePEM writes the files that TLSFiles reads.
func (ca *testCA) writePEM(dir string, cert tls.Certificate) (certFile, keyFile, caFile string) {
	ca.t.Helper()
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	require.NoError(ca.t, err)
	write := func(name, kind string, der []byte) string {
		path := filepath.Join(dir, name)
		require.NoError(ca.t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
		return path
	}
	return write("node.pem", "CERTIFICATE", cert.Certificate[0]),
		write("node.key", "PRIVATE KEY", key),
		write("ca.pem", "CERTIFICATE", ca.cert.Raw)
}

// tlsNet connects TLS transports over a MockNetwork, so that they run in virtual time.
type tlsNet struct {
	*testCA
	MockNetwork
	wrap func(conn net.Conn) net.Conn // if set, wraps the dialing side of each connection
}

func newTLSNet(t *testing.T) *tlsNet {
	t.Cleanup(func() { time.Sleep(2 * time.Second) }) // let the buffers drain
	return &tlsNet{testCA: newTestCA(t)}
}

// open opens a transport whose certificate is valid for its name and its address.
func (n *tlsNet) open(name string, change ...func(*TLSTransportConfig)) *TLSTransport {
	n.t.Helper()
	endpoint := n.NewTransport(name)
	config := TLSTransportConfig{Name: name, TLS: n.config(name, loopbackHost), Logger: quietLogger()}
	config.TLS.CurvePreferences = []tls.CurveID{tls.CurveP256} // the cheapest key exchange
	for _, f := range change {
		f(&config)
	}
	config.setDefaults()
	setup, err := config.loadSetup(nil)
	require.NoError(n.t, err)
	t := openTLSTransport(&config, setup, newLogger(&Config{Logger: config.Logger}), mockListener{endpoint},
		func(ctx context.Context, _, addr string) (net.Conn, error) {
			return n.dial(ctx, endpoint, addr)
		})
	n.t.Cleanup(func() { require.NoError(n.t, t.Shutdown()) })
	return t
}

// dial opens a buffered connection.
func (n *tlsNet) dial(ctx context.Context, from *MockTransport, addr string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	dialed := make(chan result)
	go func() {
		conn, err := from.DialTimeout(addr, time.Minute)
		select {
		case dialed <- result{conn, err}:
		case <-ctx.Done():
			if err == nil {
				_ = conn.Close()
			}
		}
	}()
	select {
	case r := <-dialed:
		switch {
		case r.err != nil:
			return nil, r.err
		case n.wrap != nil:
			return n.wrap(newBufferedConn(r.conn)), nil
		}
		return newBufferedConn(r.conn), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// connectAndWrite opens a plaintext connection to a transport and writes text to it.
func (n *tlsNet) connectAndWrite(to *TLSTransport, text string) net.Conn {
	n.t.Helper()
	conn := newBufferedConn(n.dialPlaintext(to))
	_, err := conn.Write([]byte(text))
	require.NoError(n.t, err)
	n.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// startCluster starts nodes with the LAN preset that verify each other's names, and joins them.
func (n *tlsNet) startCluster(names []string, change func(*TLSTransportConfig)) []*Memberlist {
	cluster := newTestCluster(n.t)
	for i, name := range names {
		cfg := DefaultLANConfig()
		cfg.Name = name
		cfg.Logger = quietLogger()
		cfg.Transport = n.open(name, verifyingNodeNames, change)
		m := cluster.start(cfg)
		if i > 0 {
			joinNode(n.t, m, cluster.nodes[0])
		}
	}
	time.Sleep(10 * time.Second)
	return cluster.nodes
}

// plainDialer returns a function that opens connections without TLS from a new endpoint.
func (n *tlsNet) plainDialer() func(ctx context.Context, addr string) (net.Conn, error) {
	endpoint := n.NewTransport("")
	return func(ctx context.Context, addr string) (net.Conn, error) { return n.dial(ctx, endpoint, addr) }
}

// peekAs calls Peek with the configuration of a transport.
func (n *tlsNet) peekAs(from *TLSTransport, addr string) error {
	_, err := Peek(n.t.Context(), addr, PeekOptions{TLS: from.current.Load().source, Dial: n.plainDialer()})
	return err
}

// startNode starts a node with the LAN preset on a transport.
func (n *tlsNet) startNode(transport *TLSTransport) *Memberlist {
	cfg := DefaultLANConfig()
	cfg.Name = transport.localName()
	cfg.Logger = quietLogger()
	cfg.Transport = transport
	return newTestCluster(n.t).start(cfg)
}

// makeReplaceable sets c.GetTLS to return what the result points to, which is c.TLS at first.
func makeReplaceable(c *TLSTransportConfig) *atomic.Pointer[tls.Config] {
	config := new(atomic.Pointer[tls.Config])
	config.Store(c.TLS)
	c.GetTLS = func() (*tls.Config, error) { return config.Load(), nil }
	return config
}

// mockListener accepts the incoming streams of a MockNetwork endpoint.
type mockListener struct{ *MockTransport }

func (l mockListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.StreamCh():
		return newBufferedConn(conn), nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (l mockListener) Close() error { return l.Shutdown() }

func (l mockListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: l.port} }

// bufferedConn is a connection that buffers a limited number of writes, so that they succeed
// without a reader.
type bufferedConn struct {
	net.Conn
	out           chan []byte
	closed        chan struct{}
	once          sync.Once
	writeDeadline atomic.Pointer[time.Time]
}

func newBufferedConn(conn net.Conn) *bufferedConn {
	c := &bufferedConn{Conn: conn, out: make(chan []byte, 32), closed: make(chan struct{})}
	go c.pump()
	return c
}

// pump copies buffered writes to the underlying connection. After Close, it flushes the remaining
// writes and closes that connection.
func (c *bufferedConn) pump() {
	defer c.Conn.Close()
	for {
		select {
		case b := <-c.out:
			if _, err := c.Conn.Write(b); err != nil {
				return
			}
		case <-c.closed:
			for len(c.out) > 0 {
				if _, err := c.Conn.Write(<-c.out); err != nil {
					return
				}
			}
			return
		}
	}
}

func (c *bufferedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	select {
	case <-c.closed:
		return 0, net.ErrClosed
	default:
		return n, err
	}
}

func (c *bufferedConn) Write(b []byte) (int, error) {
	select {
	case <-c.closed:
		return 0, net.ErrClosed
	default:
	}
	var late <-chan time.Time
	if latest := c.writeDeadline.Load(); latest != nil && !latest.IsZero() {
		timer := time.NewTimer(time.Until(*latest))
		defer timer.Stop()
		late = timer.C
	}
	select {
	case c.out <- bytes.Clone(b):
		return len(b), nil
	case <-late:
		return 0, os.ErrDeadlineExceeded
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

// SetDeadline sets both deadlines. It does not affect data that has already been written, which is
// still delivered.
func (c *bufferedConn) SetDeadline(t time.Time) error {
	_ = c.SetWriteDeadline(t)
	return c.SetReadDeadline(t)
}

func (c *bufferedConn) SetWriteDeadline(t time.Time) error {
	c.writeDeadline.Store(&t)
	return nil
}

func (c *bufferedConn) Close() error {
	c.once.Do(func() {
		_ = c.Conn.SetWriteDeadline(time.Now().Add(time.Second))
		close(c.closed)
	})
	_ = c.SetReadDeadline(time.Unix(1, 0)) // fails if either end has closed the pipe by now
	return nil
}

// tlsPacketCollector records the packets that a transport receives until the test ends.
type tlsPacketCollector struct {
	mu      sync.Mutex
	packets []Packet
}

// collectTLSPackets starts collecting the packets that t receives.
func collectTLSPackets(t *TLSTransport) *tlsPacketCollector {
	r := new(tlsPacketCollector)
	takePackets(&t.baseTransport, func() func([]datagram) {
		return func(batch []datagram) {
			r.mu.Lock()
			defer r.mu.Unlock()
			for _, d := range batch {
				r.packets = append(r.packets, *packetOf(d))
			}
		}
	})
	return r
}

// takeTexts returns the contents of the packets collected so far, and discards the packets.
func (r *tlsPacketCollector) takeTexts() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var texts []string
	for _, p := range r.packets {
		texts = append(texts, string(p.Buf))
	}
	r.packets = nil
	return texts
}

func (r *tlsPacketCollector) last() Packet {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.packets[len(r.packets)-1]
}

func (t *TLSTransport) addr() string { return t.listeners[0].Addr().String() }

// namedAddr returns the transport's address together with the name that it claims.
func (t *TLSTransport) namedAddr() Address { return Address{Addr: t.addr(), Name: t.localName()} }

// sendTLSPackets sends packets and waits until all goroutines are idle, so that the packets can
// arrive.
func sendTLSPackets(t *testing.T, from *TLSTransport, to Address, packets ...string) {
	t.Helper()
	for _, p := range packets {
		_, err := from.WriteToAddress([]byte(p), to)
		require.NoError(t, err)
	}
	synctest.Wait()
}

// clientHello returns the first message of a TLS client that offers the given ALPN protocols.
func clientHello(protocols ...string) []byte {
	var sent bytes.Buffer
	_ = tls.Client(recordingConn{Writer: &sent}, &tls.Config{ServerName: "n", NextProtos: protocols}).Handshake()
	return sent.Bytes()
}

// recordingConn is a connection that passes writes to Writer and never has anything to read.
type recordingConn struct {
	net.Conn
	io.Writer
}

func (c recordingConn) Write(b []byte) (int, error) { return c.Writer.Write(b) }

func (recordingConn) Read([]byte) (int, error) { return 0, io.EOF }

func (recordingConn) Close() error { return nil }

// utf16Text encodes text as UTF-16 with a byte order mark, as some editors save it.
func utf16Text(text string) string {
	b := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(text)) {
		b = binary.LittleEndian.AppendUint16(b, unit)
	}
	return string(b)
}

func verifyingNodeNames(c *TLSTransportConfig) { c.VerifyPeer = VerifyNodeName }
