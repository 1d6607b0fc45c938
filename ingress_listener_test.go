package memberlist

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// clientHello returns the first message of a client in TLS.
func clientHello(protocols ...string) []byte {
	var sent bytes.Buffer
	_ = tls.Client(recordingConn{Writer: &sent}, &tls.Config{ServerName: "n", NextProtos: protocols}).Handshake()
	return sent.Bytes()
}

// recordingConn is a connection on which nobody answers.
type recordingConn struct {
	net.Conn
	io.Writer
}

func (c recordingConn) Write(b []byte) (int, error) { return c.Writer.Write(b) }
func (recordingConn) Read([]byte) (int, error)      { return 0, io.EOF }
func (recordingConn) Close() error                  { return nil }

// The first bytes tell whether a connection is from a node: with TLS by the protocols that it offers.
func TestNodesAreToldFromOthers(t *testing.T) {
	node := []string{tlsProtocol + namedProtocol, tlsProtocol}
	copied := bothTLS(&tls.Config{NextProtos: []string{"h2", "http/1.1", "acme-tls/1"}}).NextProtos // from a web server
	for what, test := range map[string]struct {
		first     []byte
		protocols []string
		node      bool
	}{
		"node":                        {clientHello(node...), node, true},
		"node of the first version":   {clientHello(tlsProtocol), node, true},
		"node that offers more":       {clientHello("h2", tlsProtocol), node, true},
		"browser":                     {clientHello("h2", "http/1.1"), node, false},
		"no protocols":                {clientHello(), node, false},
		"node with copied settings":   {clientHello(copied...), copied, true},
		"browser and copied settings": {clientHello("h2", "http/1.1"), copied, false},
		"ACME and copied settings":    {clientHello("acme-tls/1"), copied, false},
		"TLS, but nodes use none":     {clientHello(node...), nil, false},
		"HTTP":                        {[]byte("GET / HTTP/1.1"), node, false},
		"HTTP, nodes without TLS":     {[]byte("GET / HTTP/1.1"), nil, false},
		"no TLS":                      {appendUserMessage([]byte{byte(labelMsg), 1, 'x'}, nil), node, true}, // so that the log says it
		"garbage":                     {append([]byte{22, 3, 1, 0, 9, 7}, "12345678"...), node, false},
	} {
		got, sure := isFromNode(test.first, test.protocols)
		require.True(t, sure, what)
		require.Equal(t, test.node, got, what)
	}
}

// A node begins a stream with few messages (W5). All else is for the program.
func TestOtherProtocolsAreForTheProgram(t *testing.T) {
	const box = "\x01twelve bytes"
	openings := map[string][]byte{
		"ping":             (&ping{Node: borrow("b")}).appendTo(nil),
		"push/pull":        (&pushPullHeader{Past: []byte{1}}).appendTo(nil),
		"user message":     appendUserMessage(nil, []byte("x")),
		"delta":            (&deltaHeader{Seed: make([]byte, 8), Sums: make([]byte, 8), Sync: true, UserStateLen: 1}).appendTo(nil),
		"encrypted":        []byte("\x0a\x00\x00\x01\x00" + box),
		"too long a frame": []byte("\x0a\x03\x00\x00\x00" + box),
		"label of a zero":  appendUserMessage([]byte{byte(labelMsg), 1, 0}, nil),
	}
	for _, v := range allVectors(t, "out") {
		if v.Kind == "stream" {
			openings[v.Name] = v.Hex
		}
	}
	for what, first := range openings {
		got, sure := false, false
		for n := 0; !sure && n <= len(first); n++ { // byte by byte
			got, sure = isFromNode(first[:n], nil)
		}
		require.True(t, got && sure, what)
	}
	for what, first := range map[string]string{
		"PROXY protocol 2":            "\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c",
		"two labels":                  "\xf4\x01a\xf4",
		"length of two bytes":         "\x00\xc8",
		"DNS":                         "\x00\x85\xa4\x17\x01\x00",
		"MongoDB, 244 bytes":          "\xf4\x00\x00\x00",
		"MongoDB, 500 bytes":          "\xf4\x01\x00\x00\x01\x00",
		"MongoDB, 266 bytes":          "\x0a\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\xdd\x07\x00\x00\x00\x00",
		"protobuf, a number":          "\x08\x96\x01",
		"protobuf, a text":            "\x0a\x05alice",
		"MQTT":                        "\x10\x0c\x00\x04MQTT",
		"SOCKS 4":                     "\x04\x01\x00\x50",
		"SOCKS 5":                     "\x05\x01\x00",
		"PostgreSQL":                  "\x00\x00\x00\x08\x04\xd2\x16\x2f",
		"Kafka":                       "\x00\x00\x00\x1a\x00\x12",
		"empty line before HTTP":      "\r\nGET / HTTP/1.1\r\n",
		"line feed before HTTP":       "\nGET / HTTP/1.1\r\n",
		"text that is not in ASCII":   "é",
		"an answer, not an opening":   "\x02\x82\xa7Payload",
		"news, which opens no stream": "\x04\x86",
	} {
		got, sure := isFromNode([]byte(first), nil)
		require.True(t, !got && sure, what)
	}
}

// The verdict about the first bytes does not depend on how they arrive, and more bytes do not change it.
func FuzzFirstBytes(f *testing.F) {
	protocols := []string{tlsProtocol}
	f.Add(clientHello(tlsProtocol), uint16(100))
	f.Add(clientHello("h2"), uint16(5))
	f.Add([]byte("GET /"), uint16(1))
	f.Add([]byte{22, 3, 1, 0xff, 0xff, 1}, uint16(6))
	f.Fuzz(func(t *testing.T, first []byte, n uint16) {
		before, sure := isFromNode(first[:min(int(n), len(first))], protocols)
		if after, stillSure := isFromNode(first, protocols); sure && (!stillSure || after != before) {
			t.Fatalf("%x is %v, and %v after %d bytes", first, after, before, n)
		}
	})
}

// serve serves a page on the port of a transport. It says which protocol was used, and with how many certificates.
func servePage(t *testing.T, l net.Listener, config *tls.Config) *http.Server {
	t.Helper()
	server := &http.Server{ErrorLog: quietLogger(), TLSConfig: config, Protocols: new(http.Protocols), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		certificates := 0
		if r.TLS != nil {
			certificates = len(r.TLS.PeerCertificates)
		}
		fmt.Fprint(w, r.Proto, " ", certificates)
	})}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go func() {
		if config == nil {
			_ = server.Serve(l)
		} else {
			_ = server.ServeTLS(l, "", "")
		}
	}()
	t.Cleanup(func() { _ = server.Close() })
	return server
}

// getPage gets that page with one version of HTTP.
func getPage(url string, config *tls.Config, version int) (string, error) {
	p := new(http.Protocols)
	p.SetHTTP1(version == 1)
	p.SetHTTP2(version == 2)
	p.SetUnencryptedHTTP2(version == 2)
	transport := &http.Transport{TLSClientConfig: config.Clone(), Protocols: p}
	defer transport.CloseIdleConnections()
	client := http.Client{Timeout: waitLimit, Transport: transport}
	response, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return string(text), err
}

// A page and the nodes use one port, and neither gets what is for the other.
func TestTLSPortIsSharedWithTheProgram(t *testing.T) {
	ca, web := newTestCA(t), newTestCA(t)
	a, b := ca.tlsTransport(), ca.tlsTransport()
	servePage(t, a.Listener(), web.config(loopbackName))
	visitor := &tls.Config{RootCAs: web.pool()}
	for version, want := range map[int]string{1: "HTTP/1.1 0", 2: "HTTP/2.0 0"} {
		text, err := getPage("https://"+a.addr(), visitor, version)
		require.NoError(t, err)
		require.Equal(t, want, text)
	}
	got := collect(a)
	_, err := b.WriteTo([]byte("packet"), a.addr())
	require.NoError(t, err)
	require.Eventually(t, func() bool { return strings.Join(got.texts(), "") == "packet" }, waitLimit, time.Millisecond)

	for what, config := range map[string]*tls.Config{
		"no certificate":              {RootCAs: ca.pool(), NextProtos: []string{tlsProtocol}},
		"HTTP as well":                {RootCAs: ca.pool(), NextProtos: []string{"h2", tlsProtocol + namedProtocol}},
		"certificate of another kind": {RootCAs: ca.pool(), NextProtos: []string{tlsProtocol}, Certificates: web.config(loopbackName).Certificates},
		"certificate of the page":     {RootCAs: web.pool(), NextProtos: []string{"h2"}, Certificates: web.config(loopbackName).Certificates},
	} {
		conn, err := tls.Dial("tcp", a.addr(), config)
		if err == nil { // in TLS 1.3 the client learns it later
			_, _ = conn.Write(hello{kind: kindStream, named: true, node: "intruder"}.appendTo(nil))
			_ = conn.SetReadDeadline(time.Now().Add(waitLimit))
			_, err = readHello(bufio.NewReader(conn))
			_ = conn.Close()
		}
		require.Error(t, err, what)
	}
	require.Empty(t, got.texts())
	require.Equal(t, uint64(1), a.Stats().PacketsReceived)
}

// The page of a program does not need the certificates of its node.
func TestTLSProgramIsServedWithoutACertificateOfTheNode(t *testing.T) {
	ca := newTestCA(t)
	good := ca.config(loopbackName)
	var broken atomic.Bool
	a := ca.tlsTransport(func(c *TLSTransportConfig) {
		c.TLS, c.GetTLS = nil, func() (*tls.Config, error) {
			if broken.Load() {
				return nil, errors.New("no files")
			}
			return good, nil
		}
	})
	servePage(t, a.Listener(), ca.config(loopbackName))
	broken.Store(true)
	_, err := getPage("https://"+a.addr(), &tls.Config{RootCAs: ca.pool()}, 2)
	require.NoError(t, err)
}

// Without TLS, the nodes of a cluster with a key and a label share their ports with pages.
func TestPlainPortIsSharedWithTheProgram(t *testing.T) {
	var lists []*Memberlist
	for _, name := range []string{"a", "b"} {
		transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{loopbackName}, Logger: quietLogger()})
		require.NoError(t, err)
		servePage(t, transport.Listener(), nil)
		cfg := DefaultLocalConfig()
		cfg.Name, cfg.Transport, cfg.LogOutput = name, transport, io.Discard
		cfg.Label, cfg.SecretKey = "pages", make([]byte, 32)
		list, err := Create(cfg)
		require.NoError(t, err)
		t.Cleanup(func() { _ = list.Shutdown() })
		lists = append(lists, list)
	}
	_, err := lists[1].Join([]string{lists[0].LocalNode().Address()})
	require.NoError(t, err)
	for _, m := range lists {
		require.Eventually(t, func() bool { return m.NumMembers() == 2 }, 10*time.Second, time.Millisecond) // the other side merges after it has answered
		for version, want := range map[int]string{1: "HTTP/1.1 0", 2: "HTTP/2.0 0"} {
			text, err := getPage("http://"+m.LocalNode().Address(), nil, version)
			require.NoError(t, err)
			require.Equal(t, want, text)
		}
	}
}

// visit connects to a transport and says something.
func (n *tlsNet) visit(to *TLSTransport, text string) net.Conn {
	n.t.Helper()
	conn := buffered(n.stranger(to))
	_, err := conn.Write([]byte(text))
	require.NoError(n.t, err)
	n.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// Who says nothing, or begins a message without an end, is sent away in time. Neither that nor
// connections that the program does not accept keep nodes out.
func TestTLSSilentVisitorsBlockNobody(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a, b := n.open("a"), n.open("b")
		atA := collect(a)
		l := a.Listener()
		start := time.Now()
		var silent []net.Conn
		for range 50 {
			silent = append(silent, n.visit(a, ""), n.visit(a, "\x16\x03\x01\x01\x00\x01"))
		}
		for range 100 {
			n.visit(a, "GET")
		}
		synctest.Wait()
		require.Equal(t, 100, a.unrouted.inUse())
		tell(t, b, a.named(), "packet")
		require.Equal(t, []string{"packet"}, atA.texts())
		for _, conn := range silent {
			_, err := conn.Read(make([]byte, 1))
			require.Error(t, err)
		}
		require.Equal(t, a.config.HandshakeTimeout, time.Since(start))
		synctest.Wait()
		require.Zero(t, a.unrouted.inUse())
		time.Sleep(time.Hour) // the others have no deadline
		for range 100 {
			conn, err := l.Accept()
			require.NoError(t, err)
			_, err = io.ReadFull(conn, make([]byte, 3))
			require.NoError(t, err)
			_ = conn.Close()
		}
		synctest.Wait()
		require.Zero(t, a.program.Load().waiting.inUse())
	})
}

// A visitor whose few bytes could be those of a node reaches the program when no more follow. A label does not.
func TestVisitorThatWaitsReachesTheProgram(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a := n.open("a")
		l := a.Listener()
		n.visit(a, "\xf4\x01x")
		for _, text := range []string{"\n", "\x0a\x03bob", "\x00\x85", "\xf4\x09"} {
			n.visit(a, text)
			time.Sleep(a.config.HandshakeTimeout)
			synctest.Wait()
			require.Equal(t, 1, a.program.Load().waiting.inUse(), "%q", text)
			conn, err := l.Accept()
			require.NoError(t, err)
			got := make([]byte, len(text))
			_, err = io.ReadFull(conn, got)
			require.NoError(t, err)
			require.Equal(t, text, string(got))
			_ = conn.Close()
		}
	})
}

// The listener of a program ends with Close, with a further one, and with the transport. What the
// program has accepted stays open.
func TestTLSListenerOfTheProgramEnds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a := n.open("a")
		accept := func(l net.Listener) chan error {
			failed := make(chan error, 1)
			go func() {
				_, err := l.Accept()
				failed <- err
			}()
			synctest.Wait()
			return failed
		}
		first := a.Listener()
		waits := accept(first)
		second := a.Listener()
		require.ErrorIs(t, <-waits, net.ErrClosed)
		waits = accept(second)
		require.NoError(t, second.Close())
		require.ErrorIs(t, <-waits, net.ErrClosed)
		_, err := n.visit(a, "GET / HTTP/1.1\r\n").Read(make([]byte, 1)) // as without a listener
		require.Error(t, err)

		third := a.Listener()
		client := n.visit(a, "GET / HTTP/1.1\r\n")
		conn, err := third.Accept()
		require.NoError(t, err)
		line, err := bufio.NewReader(conn).ReadString('\n')
		require.NoError(t, err)
		require.Equal(t, "GET / HTTP/1.1\r\n", line)
		waits = accept(third)
		require.NoError(t, a.Shutdown())
		require.ErrorIs(t, <-waits, net.ErrClosed)
		_, err = conn.Write([]byte("still open\n"))
		require.NoError(t, err)
		line, err = bufio.NewReader(client).ReadString('\n')
		require.NoError(t, err)
		require.Equal(t, "still open\n", line)
		_ = conn.Close()
		require.ErrorIs(t, <-accept(a.Listener()), net.ErrClosed)
	})
}

// Shutdown closes no connection that the program has just accepted.
func TestListenerHandsOverWholeConnections(t *testing.T) {
	for range 50 {
		transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{loopbackName}, Logger: quietLogger()})
		require.NoError(t, err)
		l := transport.Listener()
		var clients sync.WaitGroup
		for range 8 {
			clients.Go(func() {
				conn, err := net.Dial("tcp", l.Addr().String())
				if err != nil {
					return
				}
				defer conn.Close()
				_, _ = conn.Write([]byte("GET"))
				_, _ = conn.Read(make([]byte, 1))
			})
		}
		accepted := 0
		for {
			conn, err := l.Accept()
			if err != nil {
				require.ErrorIs(t, err, net.ErrClosed)
				break
			}
			if accepted++; accepted == 4 {
				go transport.Shutdown()
			}
			text := make([]byte, 3)
			_, err = io.ReadFull(conn, text)
			require.NoError(t, err)
			require.Equal(t, "GET", string(text))
			_, err = conn.Write([]byte("x"))
			require.NoError(t, err)
			require.NoError(t, conn.Close())
		}
		require.NoError(t, transport.Shutdown())
		clients.Wait()
	}
}

// Nodes of former versions offer only the first protocol. Certificates are replaced while a page is open.
func TestTLSNodesComeAndGoBesideAPage(t *testing.T) {
	ca, next := newTestCA(t), newTestCA(t)
	var current atomic.Pointer[tls.Config]
	current.Store(ca.config(loopbackName))
	a := ca.tlsTransport(func(c *TLSTransportConfig) {
		c.TLS, c.GetTLS = nil, func() (*tls.Config, error) { return current.Load(), nil }
	})
	l := a.Listener()
	page, err := net.Dial("tcp", a.addr())
	require.NoError(t, err)
	defer page.Close()
	_, err = page.Write([]byte("GET"))
	require.NoError(t, err)
	visitor, err := l.Accept()
	require.NoError(t, err)
	defer visitor.Close()
	for _, authority := range []*testCA{ca, next} {
		current.Store(authority.config(loopbackName))
		former := authority.config("former", loopbackName)
		former.NextProtos = []string{"memberlist-tls"}
		conn, err := tls.Dial("tcp", a.addr(), former)
		require.NoError(t, err)
		defer conn.Close()
		_, err = conn.Write([]byte{1, 'p', 1, 0, 0, 6, 'f', 'o', 'r', 'm', 'e', 'r', 0, 2, 'h', 'i'})
		require.NoError(t, err)
		require.Equal(t, "hi", string((<-a.PacketCh()).Buf))
	}
	_, err = visitor.Write([]byte("x"))
	require.NoError(t, err)
	_, err = io.ReadFull(page, make([]byte, 1))
	require.NoError(t, err)
}

// A node that joins can need as long for its LocalState as without a program on the port.
func TestPortOfAProgramWaitsForALateNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var transport NetTransport
		transport.prepare(newLogger(&Config{Logger: quietLogger()}), nil, func() error { return nil })
		transport.listeners = []net.Listener{mockListener{new(MockNetwork).NewTransport("a")}}
		defer transport.Shutdown()
		streams := make(chan net.Conn, 1)
		require.NoError(t, transport.deliverTo(&receiver{patience: time.Minute, streams: func(conn net.Conn) { streams <- conn }}))
		transport.Listener()
		node, conn := net.Pipe()
		transport.route(conn, transport.patience(), nil, func(conn net.Conn) { _ = transport.deliverStream(conn) })
		time.Sleep(59 * time.Second)
		_, err := node.Write(new(pushPullHeader).appendTo(nil))
		require.NoError(t, err)
		_ = (<-streams).Close()
	})
}

// Load balancers connect to see that a port is open, and some reset the connection then. That is no fault.
func TestResetsOfSilentVisitorsAreNotLogged(t *testing.T) {
	log := new(logLines)
	ca := newTestCA(t)
	secure := ca.tlsTransport(func(c *TLSTransportConfig) { c.Logger = nil })
	for i, cfg := range []*Config{loopback("a"), loopback("b")} {
		if cfg.LogOutput = log; i == 1 {
			cfg.Transport = secure
		}
		m := createOnLoopback(t, cfg)
		for _, text := range []string{"", "", "", "a fault"} {
			conn, err := net.Dial("tcp", m.LocalNode().Address())
			require.NoError(t, err)
			_, err = io.WriteString(conn, text)
			require.NoError(t, err)
			if text == "" {
				require.NoError(t, conn.(*net.TCPConn).SetLinger(0))
			}
			require.NoError(t, conn.Close())
		}
		faults := func() int { return len(log.with("[ERR]")) + len(log.with("[WARN]")) }
		require.Eventually(t, func() bool { return faults() > i }, waitLimit, time.Millisecond)
		require.NoError(t, m.Shutdown())
	}
	requireLen(t, log.with("[ERR]"), 1)
	requireLen(t, log.with("[WARN]"), 1)
}

// The beginning of a connection is read again, however it arrives.
func TestFirstBytesAreReadAgain(t *testing.T) {
	var g ingress
	g.prepare(newLogger(&Config{Logger: quietLogger()}), nil, func() error { return nil })
	defer g.Shutdown()
	long := append([]byte{22, 3, 1, 0x40, 0, 1, 0, 0xff, 0xff}, bytes.Repeat([]byte("x"), 100_000)...)
	for what, test := range map[string]struct {
		sent []byte
		node bool
	}{
		"node": {clientHello(tlsProtocol), true}, "browser": {clientHello("h2"), false}, "too long": {long, false}, "HTTP": {[]byte("GET / HTTP/1.1\r\n\r\n"), false},
	} {
		for _, size := range []int{1, 100, 1 << 20} {
			client, server := net.Pipe()
			go func() {
				defer client.Close()
				for rest := test.sent; len(rest) > 0; rest = rest[min(size, len(rest)):] {
					if _, err := client.Write(rest[:min(size, len(rest))]); err != nil {
						return
					}
				}
			}()
			again, node, err := g.sniff(server, []string{tlsProtocol})
			require.NoError(t, err, what)
			require.Equal(t, test.node, node, what)
			all, err := io.ReadAll(again)
			require.NoError(t, err)
			require.True(t, bytes.Equal(test.sent, all), what)
		}
	}
	require.ErrorIs(t, (&replayedConn{Conn: recordingConn{}}).CloseWrite(), errors.ErrUnsupported)
}
