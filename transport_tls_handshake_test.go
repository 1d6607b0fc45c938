package memberlist

// This file tests the handshake and the hello exchange of TLSTransport.

import (
	"crypto/tls"
	"io"
	"log"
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
