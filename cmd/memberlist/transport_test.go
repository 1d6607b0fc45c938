package main

// This file tests -transport against models of the applications' transports. compare/hosts tests it
// against the real ones.

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/testcert"
)

// application is one way in which an application configures its transport.
type application struct {
	transport client.Transport
	usesTLS   bool
	lacksALPN bool // it speaks HTTP/2 over TLS without offering it
	label     string
}

func (a application) String() string {
	return fmt.Sprintf("%s, TLS %t, without ALPN %t, label %q", a.transport, a.usesTLS, a.lacksALPN, a.label)
}

// forEachApplication runs test in virtual time for every valid configuration. ALPN does not depend
// on the label, so by default each variant of ckit with TLS runs with only one label.
func forEachApplication(t *testing.T, test func(t *testing.T, c *framedCluster)) {
	applications := []application{
		{transport: client.TransportDskit},
		{transport: client.TransportDskit, label: "prod"},
		{transport: client.TransportDskit, usesTLS: true},
		{transport: client.TransportDskit, usesTLS: true, label: "prod"},
		{transport: client.TransportCkit},
		{transport: client.TransportCkit, label: "prod"},
		{transport: client.TransportCkit, usesTLS: true},
		{transport: client.TransportCkit, usesTLS: true, lacksALPN: true, label: "prod"},
		{transport: client.TransportAlertmanager, usesTLS: true},
		{transport: client.TransportAlertmanager, usesTLS: true, label: "prod"},
	}
	if *thorough {
		applications = append(applications,
			application{transport: client.TransportCkit, usesTLS: true, label: "prod"},
			application{transport: client.TransportCkit, usesTLS: true, lacksALPN: true})
	}
	for _, a := range applications {
		t.Run(a.String(), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *testNetwork) { test(t, newFramedCluster(n, a)) })
		})
	}
}

// framedCluster is a cluster that the commands can reach only through an application's framing.
type framedCluster struct {
	*testNetwork
	application
	tlsConfig *tls.Config
	tlsFlags  []string
	frontends sync.Map // maps a node's address to the address at which its framing is served

	numAllocated atomic.Int64 // bytes that Alertmanager would have allocated
}

func newFramedCluster(n *testNetwork, a application) *framedCluster {
	ca, cert, key := testcert.WriteValidFor(n.t, 28*24*time.Hour)
	pair, err := tls.LoadX509KeyPair(cert, key)
	require.NoError(n.t, err)
	config := &tls.Config{Certificates: []tls.Certificate{pair}}
	if a.transport == client.TransportCkit && !a.lacksALPN {
		config.NextProtos = []string{"h2"}
	}
	return &framedCluster{testNetwork: n, application: a, tlsConfig: config, tlsFlags: []string{"-tls-ca", ca}}
}

// start starts a node.
func (c *framedCluster) start(name string) *memberlist.Memberlist {
	m := c.startNode(name, func(cfg *memberlist.Config) { cfg.Label = c.label })
	addr, proxy := m.LocalNode().Address(), c.newEndpoint("frontend")
	c.frontends.Store(addr, c.serve(func(conn net.Conn) {
		c.unwrap(conn, func(stream io.ReadWriter) {
			if node, err := proxy.DialTimeout(addr, time.Second); err == nil {
				defer node.Close()
				go func() { _, _ = io.Copy(node, stream) }()
				_, _ = io.Copy(stream, node)
			}
		})
	}))
	return m
}

func (c *framedCluster) kill(m *memberlist.Memberlist) {
	c.frontends.Delete(m.LocalNode().Address())
	require.NoError(c.t, m.Shutdown())
}

// unwrap passes the stream in conn to serve, and treats other data as the application does.
func (c *framedCluster) unwrap(conn net.Conn, serve func(io.ReadWriter)) {
	raw := conn
	if c.usesTLS {
		conn = tls.Server(conn, c.tlsConfig)
	}
	switch c.transport {
	case client.TransportDskit:
		var kind [1]byte
		if _, err := conn.Read(kind[:]); err == nil && kind[0] == 2 {
			serve(conn)
		}
	case client.TransportCkit:
		if c.lacksALPN {
			conn = struct{ net.Conn }{conn} // net/http requires ALPN on a tls.Conn
		}
		serveCkit(conn, serve)
	case client.TransportAlertmanager:
		var length uint32
		record := bufio.NewReader(conn) // what it has read ahead is lost
		if binary.Read(record, binary.LittleEndian, &length) == nil {
			c.numAllocated.Add(int64(length))
			if envelope, _ := io.ReadAll(io.LimitReader(record, int64(length))); string(envelope) == "\x0a\x06v0.1.0" {
				serve(conn)
				return
			}
		}
		_, _ = io.Copy(io.Discard, raw)
	}
}

// serveCkit serves one connection with an HTTP/2 server.
func serveCkit(conn net.Conn, serve func(io.ReadWriter)) {
	l := &singleConnListener{conn: conn, closed: make(chan struct{})}
	server := &http.Server{
		ErrorLog: log.New(io.Discard, "", 0), Protocols: new(http.Protocols),
		ConnState: func(_ net.Conn, state http.ConnState) {
			if state == http.StateClosed {
				close(l.closed)
			}
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/api/v1/ckit/transport/stream" || r.Header.Get("Content-Type") != "application/x.ckit" {
				w.WriteHeader(http.StatusBadRequest)
				return
			}
			w.(http.Flusher).Flush()
			serve(struct {
				io.Reader
				io.Writer
			}{&shortChunkReader{io.LimitedReader{R: r.Body}}, longChunkWriter{w}})
		}),
	}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	_ = server.Serve(l)
}

// singleConnListener accepts one connection, and fails once closed has been closed.
type singleConnListener struct {
	conn       net.Conn
	isAccepted bool
	closed     chan struct{}
}

func (l *singleConnListener) Accept() (net.Conn, error) {
	if l.isAccepted {
		<-l.closed
		return nil, net.ErrClosed
	}
	l.isAccepted = true
	return l.conn, nil
}

func (l *singleConnListener) Addr() net.Addr { return l.conn.LocalAddr() }
func (l *singleConnListener) Close() error   { return nil }

// shortChunkReader returns the data in chunks with a length of 2 bytes, which the commands send.
type shortChunkReader struct{ io.LimitedReader }

func (r *shortChunkReader) Read(b []byte) (int, error) {
	for r.N == 0 {
		var header [3]byte
		if _, err := io.ReadFull(r.R, header[:]); err != nil {
			return 0, err
		}
		if header[0] != 0xcc {
			return 0, fmt.Errorf("a chunk begins with %#x", header[0])
		}
		r.N = int64(binary.BigEndian.Uint16(header[1:]))
	}
	return r.LimitedReader.Read(b)
}

// longChunkWriter sends each write as one chunk with a length of 4 bytes.
type longChunkWriter struct{ http.ResponseWriter }

func (w longChunkWriter) Write(b []byte) (int, error) {
	defer w.ResponseWriter.(http.Flusher).Flush()
	_, err := w.ResponseWriter.Write(append(binary.BigEndian.AppendUint32([]byte{0xcd}, uint32(len(b))), b...))
	return len(b), err
}

// flags returns the flags that suit an application.
func (c *framedCluster) flags(a application) []string {
	flags := []string{"-transport", string(a.transport), "-label", a.label}
	if a.usesTLS {
		flags = append(flags, c.tlsFlags...)
	}
	return flags
}

// mutedEndpoint is an endpoint whose packets get lost.
type mutedEndpoint struct{ *endpoint }

func (mutedEndpoint) WriteToAddress([]byte, memberlist.Address) (time.Time, error) {
	return time.Now(), nil
}

// run runs a command, and returns its standard output and error together. Its packets get lost.
func (c *framedCluster) run(command string, flags []string, args ...string) (out string, status int) {
	return runIn(c.t, c.framedEnvironment(), slices.Concat([]string{command}, flags, args)...)
}

// framedEnvironment returns an environment whose connections reach the nodes' framing.
func (c *framedCluster) framedEnvironment() environment {
	env := c.environment()
	dial := env.Dial
	env.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		if frontend, ok := c.frontends.Load(addr); ok {
			addr = frontend.(string)
		}
		return dial(ctx, addr)
	}
	env.OpenPingTransport = func() (memberlist.NodeAwareTransport, error) {
		return mutedEndpoint{c.newEndpoint("operator")}, nil
	}
	return env
}

func TestTransportReachesApplications(t *testing.T) {
	t.Parallel()
	forEachApplication(t, func(t *testing.T, c *framedCluster) {
		a, b, victim := c.start("a"), c.start("b"), c.start("victim")
		join(t, b, a)
		join(t, victim, a)
		time.Sleep(5 * time.Second)
		addr := a.LocalNode().Address()
		expect := func(wantStatus int, want, command string, args ...string) string {
			t.Helper()
			out, status := c.run(command, c.flags(c.application), args...)
			require.Equal(t, wantStatus, status, out)
			require.Contains(t, out, want)
			require.NotContains(t, out, "UDP")
			return out
		}
		expect(exitOK, "victim", "members", addr)
		expect(exitOK, "ack from", "ping", "a/"+addr)
		expect(exitProblem, "is probably not named b", "ping", "b/"+addr)
		out := expect(exitOK, "these 3 nodes agree", "doctor", addr)
		require.Contains(t, out, "the delivery of packets was not checked")
		require.Equal(t, c.usesTLS, strings.Contains(out, "Certificates were not checked against the members' names"))

		c.kill(victim)
		time.Sleep(30 * time.Second)
		out = expect(exitProblem, "the process has probably exited", "doctor", addr)
		require.Contains(t, out, "-transport "+string(c.transport)+" "+addr+" victim\n")
		expect(exitOK, "victim is dead", "why", addr)
		expect(exitOK, "Removed victim", "forget", addr, "victim")
		require.Less(t, c.numAllocated.Load(), int64(1<<10))
	})
}

// Whatever flags are missing or wrong, a command does not harm the node, does not blame it, and
// names the flag to check.
func TestTransportWithWrongFlagsIsHarmless(t *testing.T) {
	t.Parallel()
	key := hex.EncodeToString([]byte("0123456789abcdef"))
	forEachApplication(t, func(t *testing.T, c *framedCluster) {
		addr := c.start("a").LocalNode().Address()
		commands := []string{"members", "ping", "doctor"}
		numCommands := 0
		for _, name := range append([]string{""}, client.TransportNames()...) {
			for _, assumed := range []application{{}, {usesTLS: true}, {label: "prod"}, {usesTLS: true, label: "prod"}} {
				assumed.transport = client.Transport(name)
				assumed.lacksALPN = c.lacksALPN // no flag depends on it
				for _, keyFlags := range [][]string{nil, {"-key", key}} {
					if assumed == c.application && keyFlags == nil {
						continue
					}
					// Each combination of flags gets one of the commands in turn, or all with -thorough.
					for range numRuns(1, len(commands)) {
						command := commands[numCommands%len(commands)]
						numCommands++
						flags := append(c.flags(assumed), keyFlags...)
						out, status := c.run(command, flags, addr)
						require.NotZero(t, status, "%s %v: %s", command, flags, out)
						require.Contains(t, out, "-transport", "%s %v", command, flags)
						require.NotRegexp(t, "(?i)restart|whether its host is running", out, "%s %v", command, flags)
						require.Less(t, c.numAllocated.Swap(0), int64(256<<10), "%s %v", command, flags)
					}
				}
			}
		}
	})
}

// With a client certificate and without -transport, doctor also pings through a TLSTransport, which
// needs real sockets.
func TestDoctorWithoutTransportFlagSparesAlertmanager(t *testing.T) {
	t.Parallel()
	ca, cert, key := testcert.Write(t)
	pair, err := tls.LoadX509KeyPair(cert, key)
	require.NoError(t, err)
	c := &framedCluster{
		application: application{transport: client.TransportAlertmanager, usesTLS: true},
		tlsConfig:   &tls.Config{Certificates: []tls.Certificate{pair}},
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() {
				defer conn.Close()
				c.unwrap(conn, nil)
			}()
		}
	}()
	var out string
	await(t, func() bool { // on a busy host, the timeout can expire before the request is sent
		out, _, _ = runCLI(t, "doctor", "-timeout", "1s", "-tls-ca", ca, "-tls-cert", cert, "-tls-key", key, listener.Addr().String())
		return c.numAllocated.Load() > 0 && !strings.Contains(out, "whether its host is running")
	})
	require.Less(t, c.numAllocated.Load(), int64(1<<20))
	require.Contains(t, out, "-transport alertmanager")
	require.NotRegexp(t, "(?i)restart", out)
}

func TestTransportVerifiesCertificates(t *testing.T) {
	forEachApplication(t, func(t *testing.T, c *framedCluster) {
		if !c.usesTLS {
			return
		}
		addr, flags := c.start("a").LocalNode().Address(), c.flags(c.application)
		out, status := c.run("doctor", flags, "-tls-name", "node", addr)
		require.Zero(t, status, out)
		out, status = c.run("doctor", flags, "-tls-name", "wrong", addr)
		require.Equal(t, exitError, status)
		require.Contains(t, out, "not wrong")
		otherCA, _, _ := testcert.Write(t)
		out, status = c.run("members", flags, "-tls-ca", otherCA, addr)
		require.Equal(t, exitError, status)
		require.Contains(t, out, "unknown authority")
	})
}

func TestTransportFlagRejectsUnknownName(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		_, stderr, status := n.runCLI("members", "-transport", "mimir", n.closedAddr())
		require.Equal(t, exitError, status)
		require.Contains(t, stderr, "expected dskit (Mimir")
	})
}

// The peer has accepted the connection, so the advice must not blame its host or the network.
func TestDoctorNamesTransportFlagAfterReset(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			_, _ = conn.Read(make([]byte, 1))
			_ = conn.(*net.TCPConn).SetLinger(0)
			_ = conn.Close()
		}
	}()
	advice := runDoctor(t, listener.Addr().String())["silent"].Advice
	require.Contains(t, advice, "-transport dskit")
	require.NotContains(t, advice, "whether its host is running")
}
