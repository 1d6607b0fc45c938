package memberlist

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"log"
	"math/big"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// testCA is an authority for the certificates of one test.
type testCA struct {
	t    *testing.T
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	next int64
}

func newTestCA(t *testing.T) *testCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	ca := &testCA{t: t, key: key, next: 1}
	template := ca.template("authority")
	template.NotAfter = time.Now().AddDate(1, 0, 0)
	template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	ca.cert, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	return ca
}

func (ca *testCA) template(names ...string) *x509.Certificate {
	ca.next++
	c := &x509.Certificate{
		SerialNumber: big.NewInt(ca.next),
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

// issue signs a certificate.
func (ca *testCA) issue(template *x509.Certificate) tls.Certificate {
	ca.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(ca.t, err)
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, key.Public(), ca.key)
	require.NoError(ca.t, err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// pool has the certificate of the authority.
func (ca *testCA) pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(ca.cert)
	return pool
}

// config is a configuration with a certificate for names.
func (ca *testCA) config(names ...string) *tls.Config {
	ca.t.Helper()
	return &tls.Config{Certificates: []tls.Certificate{ca.issue(ca.template(names...))}, RootCAs: ca.pool()}
}

// loopbackName is the address that certificates of tests are for.
const loopbackName = "127.0.0.1"

// tlsTransport opens a transport on loopback that is shut down with the test.
func (ca *testCA) tlsTransport(change ...func(*TLSTransportConfig)) *TLSTransport {
	ca.t.Helper()
	config := &TLSTransportConfig{BindAddr: loopbackName, TLS: ca.config(loopbackName), Logger: quietLogger()}
	for _, f := range change {
		f(config)
	}
	t, err := NewTLSTransport(config)
	require.NoError(ca.t, err)
	ca.t.Cleanup(func() { require.NoError(ca.t, t.Shutdown()) })
	return t
}

func quietLogger() *log.Logger { return log.New(io.Discard, "", 0) }

// tlsNet lets transports connect over a mock network, so that they run in virtual time.
type tlsNet struct {
	*testCA
	MockNetwork
	wrap func(conn net.Conn) net.Conn // of those who dial, if set
}

func newTLSNet(t *testing.T) *tlsNet {
	t.Cleanup(func() { time.Sleep(2 * time.Second) }) // buffers run empty
	return &tlsNet{testCA: newTestCA(t)}
}

// open opens a transport whose certificate is for its name and for its address.
func (n *tlsNet) open(name string, change ...func(*TLSTransportConfig)) *TLSTransport {
	n.t.Helper()
	endpoint := n.NewTransport(name)
	config := TLSTransportConfig{Name: name, TLS: n.config(name, loopbackName), Logger: quietLogger()}
	for _, f := range change {
		f(&config)
	}
	config.complete()
	setup, err := config.setup(nil)
	require.NoError(n.t, err)
	t := openTLSTransport(&config, setup, newLogger(&Config{Logger: config.Logger}), mockListener{endpoint}, func(ctx context.Context, _, addr string) (net.Conn, error) {
		return n.dial(ctx, endpoint, addr)
	})
	n.t.Cleanup(func() { require.NoError(n.t, t.Shutdown()) })
	return t
}

// dial opens a connection with buffers.
func (n *tlsNet) dial(ctx context.Context, from *MockTransport, addr string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	dialled := make(chan result)
	go func() {
		conn, err := from.DialTimeout(addr, time.Minute)
		select {
		case dialled <- result{conn, err}:
		case <-ctx.Done():
			if err == nil {
				_ = conn.Close()
			}
		}
	}()
	select {
	case r := <-dialled:
		switch {
		case r.err != nil:
			return nil, r.err
		case n.wrap != nil:
			return n.wrap(buffered(r.conn)), nil
		}
		return buffered(r.conn), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// mockListener accepts the streams of an endpoint of a mock network.
type mockListener struct{ *MockTransport }

func (l mockListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.StreamCh():
		return buffered(conn), nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (l mockListener) Close() error   { return l.Shutdown() }
func (l mockListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: l.port} }

// bufferedConn is a connection on which some writes need nobody who reads.
type bufferedConn struct {
	net.Conn
	out    chan []byte
	closed chan struct{}
	once   sync.Once
	latest atomic.Pointer[time.Time] // for a write
}

func buffered(conn net.Conn) *bufferedConn {
	c := &bufferedConn{Conn: conn, out: make(chan []byte, 32), closed: make(chan struct{})}
	go c.pump()
	return c
}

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
	if latest := c.latest.Load(); latest != nil && !latest.IsZero() {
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

// What has been written is on its way, whatever deadline comes later.
func (c *bufferedConn) SetDeadline(t time.Time) error {
	_ = c.SetWriteDeadline(t)
	return c.SetReadDeadline(t)
}

func (c *bufferedConn) SetWriteDeadline(t time.Time) error {
	c.latest.Store(&t)
	return nil
}

func (c *bufferedConn) Close() error {
	c.once.Do(func() {
		_ = c.Conn.SetWriteDeadline(time.Now().Add(time.Second))
		close(c.closed)
	})
	return c.SetReadDeadline(time.Unix(1, 0))
}

// tlsPackets takes packets from a transport until the test ends.
type tlsPackets struct {
	mu      sync.Mutex
	packets []Packet
}

// collect takes over the packets of a transport.
func collect(t *TLSTransport) *tlsPackets {
	r := new(tlsPackets)
	takePackets(&t.ingress, func() func([]datagram) {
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

// texts are the packets that came, and forgets them.
func (r *tlsPackets) texts() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var texts []string
	for _, p := range r.packets {
		texts = append(texts, string(p.Buf))
	}
	r.packets = nil
	return texts
}

func (r *tlsPackets) last() Packet {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.packets[len(r.packets)-1]
}

func (t *TLSTransport) addr() string { return t.listeners[0].Addr().String() }

// named is the address of a transport with the name that it says it has.
func (t *TLSTransport) named() Address { return Address{Addr: t.addr(), Name: t.name()} }

// tell sends packets and lets them arrive.
func tell(t *testing.T, from *TLSTransport, to Address, packets ...string) {
	t.Helper()
	for _, p := range packets {
		_, err := from.WriteToAddress([]byte(p), to)
		require.NoError(t, err)
	}
	synctest.Wait()
}
