package memberlist

// This file tests the handshake and the hello exchange of TLSTransport.

import (
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A client cannot hold a slot for longer than the time allowed for the handshake and the first
// message.
func TestTLSHandshakeAndHelloHaveDeadline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		lines := new(logBuffer)
		a := n.open("a", func(c *TLSTransportConfig) { c.Logger = log.New(lines, "", 0) })
		start := time.Now()
		silent := n.dialPlaintext(a)
		_, err := silent.Read(make([]byte, 1))
		require.Error(t, err)
		require.Equal(t, a.config.HandshakeTimeout, time.Since(start))

		start = time.Now()
		raw := newBufferedConn(n.dialPlaintext(a))
		client := tls.Client(raw, a.current.Load().clientConfig("", loopbackHost))
		require.NoError(t, client.Handshake())
		_, err = client.Write([]byte{helloV1, helloPackets, 0, 0, 0, 9, 'a'})
		require.NoError(t, err)
		_, err = client.Read(make([]byte, 1))
		require.Error(t, err)
		require.Equal(t, a.config.HandshakeTimeout, time.Since(start))
		raw.Close()
		synctest.Wait()
		require.Equal(t, uint64(2), a.Stats().Refused)
		require.NotEmpty(t, lines.containing("[WARN]", "failed to receive", "timeout"))
		require.Empty(t, lines.containing("Refused a connection"))
	})
}

// Nodes that support only version 1 of the hello can both connect and be connected to.
func TestTLSHelloV1IsSupported(t *testing.T) {
	ca := newTestCA(t)
	v1Config := ca.config("former", loopbackHost)
	v1Config.NextProtos, v1Config.ServerName = []string{"memberlist-tls"}, loopbackHost
	l, err := tls.Listen("tcp", "127.0.0.1:0", v1Config)
	require.NoError(t, err)
	defer l.Close()
	accepted := make(chan *tls.Conn, 1)
	go func() {
		conn, err := l.Accept()
		if err == nil {
			_ = conn.(*tls.Conn).Handshake()
			accepted <- conn.(*tls.Conn)
		}
	}()
	node := ca.tlsTransport()

	stream, err := node.DialAddressTimeout(Address{Addr: l.Addr().String(), Name: loopbackHost}, time.Minute)
	require.NoError(t, err)
	defer stream.Close()
	_, err = stream.Write([]byte("x"))
	require.NoError(t, err)
	got := make([]byte, 7)
	other := <-accepted
	_, err = io.ReadFull(other, got)
	require.NoError(t, err)
	port := uint16(node.GetAutoBindPort())
	require.Equal(t, []byte{1, 's', byte(port >> 8), byte(port), 0, 0, 'x'}, got)
	other.Close()

	conn, err := tls.Dial("tcp", node.addr(), v1Config)
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Write([]byte{1, 'p', 1, 0, 0, 6, 'f', 'o', 'r', 'm', 'e', 'r', 0, 2, 'h', 'i'})
	require.NoError(t, err)
	require.Equal(t, "hi", string((<-node.PacketCh()).Buf))
	_, err = io.ReadFull(conn, got[:2])
	require.NoError(t, err)
	require.Equal(t, []byte{0, 0}, got[:2], "want an empty frame")
}

// protocolsFromNetHTTP returns the NextProtos that an HTTPS server leaves in its configuration.
func protocolsFromNetHTTP(t *testing.T) []string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, l.Close())
	server := &http.Server{TLSConfig: newTestCA(t).config(loopbackHost)}
	require.ErrorIs(t, server.ServeTLS(l, "", ""), net.ErrClosed)
	return server.TLSConfig.NextProtos
}

// A list of only HTTP and ACME protocols does not separate nodes from each other or from Peek. Every
// other list does.
func TestTLSNextProtosSeparateNodesUnlessFromNetHTTP(t *testing.T) {
	ca := newTestCA(t)
	web := [][]string{nil, protocolsFromNetHTTP(t), {"h2"}, {"http/1.1"}, {"http/1.1", "h2", "acme-tls/1"}}
	groups := [][][]string{web, {{"blue"}, {"blue", "green"}}, {{"red"}}}
	type node struct {
		*Memberlist
		protocols []string
		group     int
	}
	var nodes []node
	start := func(group int, protocols []string) node {
		name := string(rune('a' + len(nodes)))
		config := ca.config(name, loopbackHost)
		config.NextProtos = protocols
		m := loopbackNode(t, name, func(c *Config) { c.TLS = &TLSTransportConfig{TLS: config} })
		nodes = append(nodes, node{m, protocols, group})
		return nodes[len(nodes)-1]
	}
	requireConnects := func(from, to node, want bool) {
		addr := to.LocalNode().Address()
		conn, dialErr := from.config.Transport.DialTimeout(addr, waitLimit)
		client := ca.config("operator")
		client.NextProtos = from.protocols
		_, peekErr := Peek(t.Context(), addr, PeekOptions{TLS: client})
		if want {
			require.NoError(t, dialErr, "%q to %q", from.protocols, to.protocols)
			require.NoError(t, conn.Close())
			require.NoError(t, peekErr)
			return
		}
		require.ErrorIs(t, dialErr, errNotANode, "%q to %q", from.protocols, to.protocols)
		require.ErrorContains(t, peekErr, "NextProtos")
		require.NotContains(t, peekErr.Error(), "certificate")
	}
	for group, lists := range groups {
		for _, protocols := range lists {
			start(group, protocols)
		}
	}
	for _, from := range nodes {
		for _, to := range nodes {
			requireConnects(from, to, from.group == to.group)
		}
	}
	other := start(len(groups), []string{"blue", "h2", "http/1.1"})
	requireConnects(nodes[0], other, false)
	requireConnects(other, nodes[0], false)
}

// A node with the list from net/http negotiates what it did in earlier versions, with nodes of
// those versions and with its own kind. Its shared port still gives HTTPS clients to the
// application.
func TestTLSNextProtosFromNetHTTPStayInFront(t *testing.T) {
	protocols := baseTLSConfig(&tls.Config{NextProtos: protocolsFromNetHTTP(t)}).NextProtos
	require.Equal(t, []string{"h2/2", "http/1.1/2", "memberlist-tls/2", "h2", "http/1.1", "memberlist-tls"}, protocols)
	fromNode, _ := sniffPrefix(clientHello("h2", "http/1.1"), protocols)
	require.False(t, fromNode)
}
