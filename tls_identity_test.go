package memberlist

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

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

// Files are read again when they have changed, and what they said holds while they are
// damaged.
func TestTLSFilesAreReadAgain(t *testing.T) {
	ca, dir := newTestCA(t), t.TempDir()
	_, err := TLSFiles(dir+"/node.pem", dir+"/node.key", dir+"/ca.pem")
	require.ErrorIs(t, err, os.ErrNotExist)
	first := ca.issue(ca.template("first"))
	names := [3]string{}
	names[0], names[1], names[2] = ca.writePEM(dir, first)
	get, err := TLSFiles(names[0], names[1], names[2])
	require.NoError(t, err)
	before, err := get()
	require.NoError(t, err)
	require.Equal(t, first.Certificate, before.Certificates[0].Certificate)

	begin, files := time.Now(), newTLSFiles(names[0], names[1], names[2])
	require.NoError(t, files.refresh(begin.Add(1*time.Millisecond)))
	unchanged := files.current.Load()
	require.NoError(t, files.refresh(begin.Add(2*time.Millisecond)))
	require.Same(t, unchanged, files.current.Load(), "the same pointer as long as nothing changes")
	second := ca.issue(ca.template("second", "a longer name, so that the size differs as well"))
	ca.writePEM(dir, second)
	require.NoError(t, files.refresh(begin.Add(3*time.Millisecond)))
	require.NoError(t, files.refresh(begin.Add(4*time.Millisecond)))
	require.Equal(t, second.Certificate, files.current.Load().Certificates[0].Certificate)
	require.NoError(t, os.WriteFile(names[2], []byte("nothing"), 0o600))
	require.NoError(t, files.refresh(begin.Add(5*time.Millisecond)))
	require.ErrorContains(t, files.refresh(begin.Add(6*time.Millisecond)), "no certificate in PEM format")
	require.Equal(t, second.Certificate, files.current.Load().Certificates[0].Certificate)
	config, err := files.get()
	require.NoError(t, err)
	require.Same(t, files.current.Load(), config)
}

func TestVerifyNodeNameComparesNames(t *testing.T) {
	ca := newTestCA(t)
	cert, err := x509.ParseCertificate(ca.issue(ca.template("node-1", "10.0.0.1")).Certificate[0])
	require.NoError(t, err)
	state := tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}
	for _, name := range []string{"node-1", "10.0.0.1", ""} {
		require.NoError(t, VerifyNodeName(name, state), name)
	}
	for _, name := range []string{"node-2", "node", "10.0.0.2", "node-1.example"} {
		require.Error(t, VerifyNodeName(name, state), name)
	}
	require.ErrorIs(t, VerifyNodeName("", tls.ConnectionState{}), errNoPeerCertificate)
}

// A certificate ends soon when little of its life is left, however long it lives.
func TestCertificatesAreReplacedByTheirLife(t *testing.T) {
	end, day := time.Unix(1<<31, 0), 24*time.Hour
	for life, before := range map[time.Duration]time.Duration{
		time.Hour: 12 * time.Minute, day: day / 5, 35 * day: 7 * day, 90 * day: 7 * day, 3650 * day: 7 * day,
	} {
		require.Equal(t, end.Add(-before), replaceBy(&x509.Certificate{NotBefore: end.Add(-life), NotAfter: end}), life)
	}
}

// For whom a certificate has to be, as the documentation of TLSTransportConfig.TLS says.
func TestTLSCertificatesAreForSomebody(t *testing.T) {
	ca := newTestCA(t)
	anyName := func(string, tls.ConnectionState) error { return nil }
	for _, test := range []struct {
		serverName string
		verify     func(string, tls.ConnectionState) error
		cert       string // the name in it
		node       string
		sni        string
		ok         bool
	}{
		{cert: "n", node: "n", sni: "n", ok: true},
		{cert: "m", node: "n", sni: "n"},
		{cert: "10.0.0.1", sni: "10.0.0.1", ok: true},
		{cert: "n", sni: "10.0.0.1"},
		{serverName: "all", cert: "all", node: "n", sni: "all", ok: true},
		{serverName: "all", cert: "n", node: "n", sni: "all"},
		{verify: anyName, cert: "whoever", node: "n", sni: "n", ok: true},
		{verify: VerifyNodeName, cert: "n", node: "n", sni: "n", ok: true},
		{verify: VerifyNodeName, cert: "m", node: "n", sni: "n"},
		{serverName: "all", verify: VerifyNodeName, cert: "all", node: "n", sni: "all"},
	} {
		config := ca.config(test.cert)
		config.ServerName = test.serverName
		transport := TLSTransportConfig{TLS: config, VerifyPeer: test.verify}
		transport.complete()
		setup, err := transport.setup(nil)
		require.NoError(t, err)
		cert, err := x509.ParseCertificate(config.Certificates[0].Certificate[0])
		require.NoError(t, err)
		dialing := setup.dialing(test.node, "10.0.0.1")
		require.Equal(t, test.sni, dialing.ServerName)
		err = dialing.VerifyConnection(tls.ConnectionState{NegotiatedProtocol: tlsProtocol, PeerCertificates: []*x509.Certificate{cert}})
		require.Equal(t, test.ok, err == nil, "%+v: %v", test, err)
	}
}

// VerifyPeerCertificate is called as package tls describes it, whichever side connects: with the
// verified chains, and only if there are any.
func TestTLSVerifyPeerCertificateGetsChains(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		var calls []string
		record := func(c *TLSTransportConfig) {
			name, authority := c.Name, n.cert
			c.TLS.VerifyPeerCertificate = func(raw [][]byte, chains [][]*x509.Certificate) error {
				requireLen(t, raw, 1)
				require.Equal(t, raw[0], chains[0][0].Raw)
				require.True(t, authority.Equal(chains[0][1]))
				if slices.Contains(chains[0][0].DNSNames, "revoked") {
					return errors.New("the certificate is revoked")
				}
				calls = append(calls, name)
				return nil
			}
		}
		a, b, revoked := n.open("a", record), n.open("b", record), n.open("revoked")
		stream, err := a.DialAddressTimeout(b.named(), time.Second)
		require.NoError(t, err)
		stream.Close()
		synctest.Wait()
		require.ElementsMatch(t, []string{"a", "b"}, calls)
		require.ErrorContains(t, refusedBy(t, a, revoked, "revoked"), "is revoked")
		require.Error(t, refusedBy(t, revoked, a, "a"))

		strangers := newTLSNet(t)
		stranger := n.open("stranger", func(c *TLSTransportConfig) { c.TLS = strangers.config("stranger", loopbackName) })
		require.Error(t, refusedBy(t, a, stranger, "stranger"))
		require.Error(t, refusedBy(t, stranger, a, "a"))
		requireLen(t, calls, 2, "not for certificates that are not valid")
	})
}

// A resumed session has no new certificate to verify, so package tls calls only VerifyConnection.
func TestTLSVerifyPeerCertificateIsNotCalledAgain(t *testing.T) {
	ca := newTestCA(t)
	var certificates, connections atomic.Int32
	a := ca.tlsTransport(func(c *TLSTransportConfig) {
		c.TLS.ClientSessionCache = tls.NewLRUClientSessionCache(1)
		c.TLS.VerifyPeerCertificate = func([][]byte, [][]*x509.Certificate) error { certificates.Add(1); return nil }
		c.TLS.VerifyConnection = func(s tls.ConnectionState) error {
			require.NotEmpty(t, s.VerifiedChains)
			connections.Add(1)
			return nil
		}
	})
	b := ca.tlsTransport(func(c *TLSTransportConfig) { c.TLS.ClientSessionCache = tls.NewLRUClientSessionCache(1) })
	require.NoError(t, b.deliverTo(&receiver{streams: func(conn net.Conn) { _, _ = conn.Write([]byte("x")); conn.Close() }}))
	for range 3 {
		stream, err := a.DialTimeout(b.addr(), time.Minute)
		require.NoError(t, err)
		_, err = io.ReadAll(stream) // the ticket comes with the first data
		require.NoError(t, err)
		stream.Close()
	}
	require.Equal(t, int32(1), certificates.Load())
	require.Equal(t, int32(3), connections.Load())
}

// A server or client that does not agree on the protocol is no node, even if its certificate is
// good: it gets nothing.
func TestTLSOthersAreNoNodes(t *testing.T) {
	const noNode = "not a node of this library"
	ca := newTestCA(t)
	for _, protocols := range [][]string{nil, {"h2"}} {
		server := ca.config(loopbackName)
		server.NextProtos = protocols
		l, err := tls.Listen("tcp", "127.0.0.1:0", server)
		require.NoError(t, err)
		defer l.Close()
		got := make(chan []byte)
		go func() {
			conn, _ := l.Accept()
			b, _ := io.ReadAll(conn)
			got <- b
			conn.Close()
		}()
		lines := new(logLines)
		node := ca.tlsTransport(func(c *TLSTransportConfig) { c.Logger = log.New(lines, "", 0) })
		_, err = node.DialTimeout(l.Addr().String(), time.Minute)
		require.ErrorContains(t, err, noNode)
		require.Empty(t, <-got)

		client := ca.config("client")
		client.NextProtos, client.ServerName = protocols, loopbackName
		conn, err := tls.Dial("tcp", node.addr(), client)
		if err == nil {
			_, _ = conn.Write(hello{kind: kindStream}.appendTo(nil))
			_, err = conn.Read(make([]byte, 1))
			conn.Close()
		}
		require.Error(t, err)
		require.Eventually(t, func() bool { return len(lines.with(noNode)) > 0 }, time.Minute, time.Millisecond)
	}
}

// A function of the program can read files on a disk that hangs. Connections are made with the former certificates.
func TestTLSCertificatesOnADiskThatHangs(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		var hangs atomic.Bool
		disk := make(chan struct{})
		a, b := n.open("a"), n.open("b", func(c *TLSTransportConfig) {
			config := c.TLS
			c.TLS, c.GetTLS = nil, func() (*tls.Config, error) {
				if hangs.Load() {
					<-disk
				}
				return config, nil
			}
		})
		hangs.Store(true)
		require.LessOrEqual(t, duration(func() {
			for range 10 {
				conn, err := b.DialAddressTimeout(a.named(), waitLimit)
				require.NoError(t, err)
				_ = conn.Close()
			}
		}), time.Second)
		atB := collect(b)
		tell(t, a, b.named(), "to whom hangs")
		require.Equal(t, []string{"to whom hangs"}, atB.texts())
		require.Less(t, duration(func() { require.NoError(t, b.Shutdown()) }), time.Second)
		close(disk)
	})
}

// The text of package x509 about an expired certificate has the present time, but the fault is the same.
func TestTLSFaultsAreNotNewEachSecond(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		ca := newTestCA(t)
		template := ca.template("a")
		template.NotAfter = time.Now().Add(-time.Minute)
		cert, err := x509.ParseCertificate(ca.issue(template).Certificate[0])
		require.NoError(t, err)
		faults, logged := tlsFaults{logged: make(map[string]time.Time)}, 0
		for range 120 {
			_, err := cert.Verify(x509.VerifyOptions{Roots: ca.pool()})
			require.ErrorContains(t, err, "expired")
			if faults.isNew("a", err) {
				logged++
			}
			time.Sleep(time.Second)
		}
		require.Equal(t, 2, logged, "once a minute")
	})
}

// Only the certificates that peers need to verify this node determine when it expires.
func TestTLSExpiryIgnoresUnusedCertificates(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n, start := newTLSNet(t), time.Now()
		intermediate := func(name string, lifetime time.Duration) *testCA {
			template := n.template(name)
			template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign
			template.NotAfter = start.Add(lifetime)
			issued := n.issue(template)
			cert, err := x509.ParseCertificate(issued.Certificate[0])
			require.NoError(t, err)
			return &testCA{t: t, cert: cert, key: issued.PrivateKey.(*ecdsa.PrivateKey)}
		}
		expired, short := intermediate("expired", -time.Minute), intermediate("short", 30*time.Minute)
		renewed := *short.cert // the same name and key with a longer life
		renewed.NotAfter = start.Add(45 * time.Minute)
		renewedDER, err := x509.CreateCertificate(rand.Reader, &renewed, n.cert, short.key.Public(), n.key)
		require.NoError(t, err)
		check := func(name string, issuer *testCA, want time.Duration, extra ...[]byte) {
			template := issuer.template("a")
			template.NotAfter = start.Add(time.Hour)
			template.NotBefore = start.Add(-time.Hour)
			cert := issuer.issue(template)
			cert.Certificate = append(cert.Certificate, extra...)
			transport := n.open(name, func(c *TLSTransportConfig) { c.TLS.Certificates = []tls.Certificate{cert} })
			_, _, end := transport.validity()
			require.Equal(t, want, end.Sub(start), name)
		}
		check("unused and expired", n.testCA, time.Hour, expired.cert.Raw)
		check("unused and about to expire", n.testCA, time.Hour, short.cert.Raw)
		check("needed", short, 30*time.Minute, expired.cert.Raw, short.cert.Raw)
		check("needed and expired", expired, -time.Minute, expired.cert.Raw)
		check("renewed", short, 45*time.Minute, short.cert.Raw, renewedDER)
		time.Sleep(2 * time.Hour)
		check("expired leaf", n.testCA, time.Hour, expired.cert.Raw)
	})
}
