package memberlist

// This file tests a shared port where that needs Linux: socket options and floods of connections.

import (
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// An application's client may stay connected for a long time, so TCP keep-alives are needed to
// detect when it is gone.
func TestListenerEnablesKeepAlive(t *testing.T) {
	transport := openTestNetTransport(t, newDatagramIO, loopbackHost)
	l := transport.Listener()
	client, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	_, err = io.WriteString(client, "GET")
	require.NoError(t, err)
	conn, err := l.Accept()
	require.NoError(t, err)
	defer conn.Close()
	raw, err := conn.(*replayedConn).Conn.(*net.TCPConn).SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) {
		on, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE)
		require.NoError(t, err)
		require.Equal(t, 1, on)
	}))
	require.NoError(t, conn.(*replayedConn).CloseWrite())
	rest, err := io.ReadAll(client) // returns although the connection is only half closed
	require.NoError(t, err)
	require.Empty(t, rest)
}

// A publicly reachable port can have any number of clients, from one address or from many, that
// send nothing or begin like a node. They must not lock out any member, and clients from a single
// address must not lock out anyone.
func TestListenerFloodDoesNotLockOutMembers(t *testing.T) {
	skipWithoutOpenFiles(t, 6400)
	inNetworkNamespace(t, func(t *testing.T) {
		runIPCommands(t, "link set lo up\naddr add 10.0.0.1/8 dev lo")
		ca := newTestCA(t)
		from := func(host string) *net.Dialer {
			return &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(host)}, Timeout: waitLimit}
		}
		for _, secure := range []bool{false, true} {
			var lists []*Memberlist
			var l net.Listener
			for _, host := range []string{"10.0.0.3", "10.0.0.2"} {
				cfg := DefaultLocalConfig()
				cfg.TCPTimeout = waitLimit
				cfg.Name, cfg.LogOutput = host, io.Discard
				if secure {
					transport := ca.tlsTransport(func(c *TLSTransportConfig) {
						c.BindAddr, c.TLS, c.HandshakeTimeout = host, ca.config(host), waitLimit
					})
					transport.dialRaw = from(host).DialContext
					transport.unroutedSlots = newStreamBudget(maxTLSHandshakes, 0)
					cfg.Transport, l = transport, transport.Listener()
				} else {
					transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{host}, Logger: quietLogger()})
					require.NoError(t, err)
					transport.unroutedSlots = newStreamBudget(maxTLSHandshakes, 0)
					cfg.Transport, l = transport, transport.Listener()
				}
				m, err := Create(cfg)
				require.NoError(t, err)
				t.Cleanup(func() { _ = m.Shutdown() })
				lists = append(lists, m)
			}
			b, a := lists[0], lists[1]
			_, err := b.Join([]string{a.LocalNode().Address()})
			require.NoError(t, err)
			member := addrPortOf(b.LocalNode().Addr, 0).Addr()
			require.Eventually(t, func() bool { return a.inbound.isVerifiedSubnet(member) },
				waitLimit, 10*time.Millisecond, "the member must have acked")
			connect := func(host, text string) net.Conn {
				conn, err := from(host).Dial("tcp", a.LocalNode().Address())
				require.NoError(t, err)
				t.Cleanup(func() { _ = conn.Close() })
				_, _ = io.WriteString(conn, text)
				return conn
			}
			flood := func(sources int, text string) {
				for i := range maxTLSHandshakes + 100 {
					connect(fmt.Sprintf("10.1.%d.%d", i%sources/250, 1+i%sources%250), text)
				}
			}
			accepts := func(host string) {
				connect(host, "GET")
				defer time.AfterFunc(waitLimit, func() { _ = l.Close() }).Stop()
				conn, err := l.Accept()
				require.NoError(t, err)
				require.Equal(t, host, hostOf(remoteAddrString(conn)))
				_ = conn.Close()
			}
			flood(1, "")
			accepts("10.0.0.4")
			flood(maxTLSHandshakes+100, "")
			accepts("10.0.0.3")
			if secure {
				flood(maxTLSHandshakes+100, string(clientHello(tlsProtocol)))
				start := time.Now()
				stream, err := b.config.Transport.(*TLSTransport).DialTimeout(a.LocalNode().Address(), waitLimit)
				require.NoError(t, err)
				require.Less(t, time.Since(start), waitLimit/2)
				_ = stream.Close()
			}
		}
	})
}

// All clients may have the address of one load balancer, and may all connect before any of them
// sends data.
func TestListenerServesManyClientsFromOneAddress(t *testing.T) {
	skipWithoutOpenFiles(t, 3200)
	inNetworkNamespace(t, func(t *testing.T) {
		runIPCommands(t, "link set lo up\naddr add 10.0.0.1/8 dev lo")
		transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"10.0.0.1"}, Logger: quietLogger()})
		require.NoError(t, err)
		defer transport.Shutdown()
		l := transport.Listener()
		clients := make([]net.Conn, 1500)
		for i := range clients {
			clients[i], err = net.Dial("tcp", l.Addr().String())
			require.NoError(t, err)
			defer clients[i].Close()
		}
		for _, conn := range clients {
			_, err := io.WriteString(conn, "GET")
			require.NoError(t, err)
		}
		defer time.AfterFunc(waitLimit, func() { _ = l.Close() }).Stop()
		for range clients {
			conn, err := l.Accept()
			require.NoError(t, err)
			defer conn.Close()
		}
	})
}
