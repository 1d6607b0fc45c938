package memberlist

// This file tests TLSTransport as a whole: its configuration, timeouts, logging and node names.

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// The dialing side states the port at which it can be reached, but cannot choose the IP address.
func TestTLSSenderIPComesFromConnection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a := n.open("a")
		atA := collectTLSPackets(a)
		raw := newBufferedConn(n.dialPlaintext(a))
		client := tls.Client(raw, a.current.Load().clientConfig("", loopbackHost))
		require.NoError(t, client.Handshake())
		hello := tlsHello{v2: true, kind: helloPackets, port: 4711}.appendTo(nil)
		_, err := client.Write(appendFrame(hello, []byte("who am I?")))
		require.NoError(t, err)
		synctest.Wait()
		require.Equal(t, "127.0.0.1:4711", atA.last().From.String())
		raw.Close()
	})
}

// A packet is rejected if it is too long for a frame, if its address has no port, or after
// Shutdown.
func TestTLSWriteToRejectsOversizedOrLatePackets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a, b := n.open("a"), n.open("b")
		atB := collectTLSPackets(b)
		longest := strings.Repeat("x", maxTLSFrameLen)
		sendTLSPackets(t, a, b.namedAddr(), longest, "", "short")
		require.Equal(t, []string{longest, "short"}, atB.takeTexts())
		_, err := a.WriteTo(make([]byte, maxTLSFrameLen+1), b.addr())
		require.ErrorIs(t, err, ErrTooLarge)
		_, err = a.WriteTo([]byte("x"), "no port")
		require.Error(t, err)
		require.NoError(t, a.Shutdown())
		_, err = a.WriteTo([]byte("x"), b.addr())
		require.ErrorIs(t, err, net.ErrClosed)
		_, _, err = a.FinalAdvertiseAddr("", 0)
		require.ErrorIs(t, err, net.ErrClosed)
	})
}

// Some applications are restricted to TLS 1.2 and set only MaxVersion.
func TestTLSMaxVersionLowersMinVersion(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		var nodes []*Memberlist
		for _, name := range []string{"a", "b"} {
			cfg := DefaultLANConfig()
			cfg.Name, cfg.LogOutput = name, io.Discard
			cfg.Transport = n.open(name, func(c *TLSTransportConfig) {
				c.TLS.MaxVersion, c.VerifyPeer = tls.VersionTLS12, VerifyNodeName
			})
			m, err := Create(cfg)
			require.NoError(t, err)
			t.Cleanup(func() { _ = m.Shutdown() })
			nodes = append(nodes, m)
		}
		joinNode(t, nodes[1], nodes[0])
		require.Equal(t, 2, nodes[0].NumMembers())
	})
}

// A cluster works as it does over any other transport, and detects a node that has died.
func TestTLSClusterMessagesAndDetectsFailure(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		var nodes []*Memberlist
		delivered := make(chan string, 10)
		for i := range 3 {
			cfg := DefaultLANConfig()
			cfg.Name, cfg.LogOutput = fmt.Sprint("n", i), io.Discard
			cfg.Transport = n.open(cfg.Name, func(c *TLSTransportConfig) { c.Name = ""; c.VerifyPeer = VerifyNodeName })
			if i == 2 {
				cfg.Delegate = &hookDelegate{msg: func(msg []byte) { delivered <- string(msg) }}
			}
			m, err := Create(cfg)
			require.NoError(t, err)
			t.Cleanup(func() { _ = m.Shutdown() })
			nodes = append(nodes, m)
			if i > 0 {
				joinNode(t, m, nodes[0])
			}
		}
		time.Sleep(30 * time.Second)
		for _, m := range nodes {
			require.Equal(t, 3, m.NumMembers())
			require.Zero(t, m.GetHealthScore())
		}
		require.NoError(t, nodes[1].SendBestEffort(nodes[2].LocalNode(), []byte("packet")))
		require.NoError(t, nodes[1].SendReliable(nodes[2].LocalNode(), []byte("stream")))
		require.ElementsMatch(t, []string{"packet", "stream"}, []string{<-delivered, <-delivered})
		require.NoError(t, nodes[2].Shutdown())
		time.Sleep(30 * time.Second)
		for _, m := range nodes[:2] {
			require.Equal(t, 2, m.NumMembers())
		}
		stats := nodes[0].config.Transport.(*TLSTransport).Stats()
		require.LessOrEqual(t, stats.Connections, 2)
	})
}

// Sending a packet does not need any memory beyond its space in the queue.
func TestTLSSendDoesNotAllocate(t *testing.T) {
	ca := newTestCA(t)
	a, b := ca.tlsTransport(), ca.tlsTransport()
	takePackets(&b.baseTransport, func() func([]datagram) { return func([]datagram) {} })
	packet, to := make([]byte, 200), unmapAddrPort(addrPortFrom(b.listeners[0].Addr()))
	require.Zero(t, fewestAllocs(func() { _, _ = a.sendPacket(packet, to, "") }))
}

// Configuration, timeouts, logging and node names.

// Create passes the node's name to the transport, and a second node cannot use the same transport.
func TestTLSTransportServesOneNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		cfg := DefaultLANConfig()
		cfg.Name, cfg.LogOutput = "n", io.Discard
		transport := n.open("n", func(c *TLSTransportConfig) { c.Name = "" })
		cfg.Transport = transport
		m, err := Create(cfg)
		require.NoError(t, err)
		defer m.Shutdown()
		require.Equal(t, "n", transport.namedAddr().Name)
		again := DefaultLANConfig()
		again.Name, again.LogOutput, again.Transport = "m", io.Discard, transport
		_, err = Create(again)
		require.ErrorIs(t, err, errTransportInUse)
	})
}

// NewTLSTransport rejects a configuration that cannot work or that would let anyone connect.
func TestTLSConfigIsValidated(t *testing.T) {
	ca := newTestCA(t)
	good := ca.config("a")
	for want, config := range map[string]*TLSTransportConfig{
		"configuration is nil": {},
		"set only one of them": {TLS: good, GetTLS: func() (*tls.Config, error) { return good, nil }},
		"no certificate":       {TLS: &tls.Config{RootCAs: ca.pool()}},
		"GetClientCertificate": {TLS: &tls.Config{
			RootCAs:        ca.pool(),
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return nil, nil },
		}},
		"no RootCAs":           {TLS: &tls.Config{Certificates: good.Certificates}},
		"no ClientCAs":         {TLS: &tls.Config{Certificates: good.Certificates, InsecureSkipVerify: true}},
		"is nil":               {GetTLS: func() (*tls.Config, error) { return nil, nil }},
		"MaxQueueBytes is 4":   {TLS: good, MaxQueueBytes: 4},
		"not now":              {GetTLS: func() (*tls.Config, error) { return nil, errors.New("not now") }},
		"is not an IP address": {TLS: good, BindAddr: "[::1"},
		"failed to start":      {TLS: good, BindAddr: "192.0.2.1"},
	} {
		_, err := NewTLSTransport(config)
		require.ErrorContains(t, err, want)
	}
}

func TestTLSDialHonorsContext(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n, unreachable, _ := newBlackHoleNet(t)
		a := n.open("a")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		_, err := a.dial(ctx, unreachable, time.Hour)
		require.Error(t, err)
		require.Equal(t, time.Second, time.Since(start))
	})
}

// A duration without a unit is in nanoseconds, which is too short for any connection.
func TestTLSWarnsOfDurationsWithoutUnit(t *testing.T) {
	lines := new(logBuffer)
	newTestCA(t).tlsTransport(func(c *TLSTransportConfig) {
		c.HandshakeTimeout, c.IdleTimeout, c.Logger = 5, 5, log.New(lines, "", 0)
	})
	requireLen(t, lines.containing("[WARN]", "TLSTransportConfig.HandshakeTimeout", "time.Second"), 1)
	requireLen(t, lines.containing("[WARN]", "TLSTransportConfig.IdleTimeout", "time.Second"), 1)
}

// The largest possible duration means that the timeout never expires.
func TestTLSMaxDurationDisablesTimeouts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		noTimeouts := func(c *TLSTransportConfig) { c.IdleTimeout, c.HandshakeTimeout = math.MaxInt64, math.MaxInt64 }
		a, b := n.open("a", noTimeouts), n.open("b", noTimeouts)
		collectTLSPackets(b)
		sendTLSPackets(t, a, b.namedAddr(), "x")
		time.Sleep(time.Minute)
		require.Equal(t, 1, a.Stats().Connections)
		require.Equal(t, 1, b.Stats().Connections)
	})
}

// Without a logger of its own, the transport writes to the node's log, and repeats a line at most
// once a minute.
func TestTLSLogsThroughNodeLogger(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		lines, trace := new(logBuffer), new(slogRecorder)
		transport := n.open("a", func(c *TLSTransportConfig) { c.Logger = nil })
		cfg := DefaultLANConfig()
		cfg.Name, cfg.Transport = "a", transport
		cfg.LogOutput, cfg.StructuredLogger = lines, slog.New(trace)
		newTestCluster(t).start(cfg)
		untrusted := n.open("untrusted", func(c *TLSTransportConfig) { c.TLS = newTestCA(t).config(loopbackHost) }).addr()
		minutes := numRuns(3, 5)
		writesPerMinute := numRuns(120, 600)
		for range minutes * writesPerMinute {
			_, _ = transport.WriteTo([]byte{byte(userMsg)}, untrusted)
			time.Sleep(time.Minute / time.Duration(writesPerMinute))
		}
		found := len(lines.containing("[WARN] memberlist: Failed to connect to " + untrusted))
		require.GreaterOrEqual(t, found, minutes-1)
		require.LessOrEqual(t, found, minutes+1)
		records := 0
		for _, r := range trace.list {
			if r.Message == "Failed to connect for packets" {
				records++
			}
		}
		require.Equal(t, found, records)
	})
}

// As over UDP, a peer that has left, crashed or become unreachable does not cause warnings. The
// exception with any transport is a periodic push/pull that picks a crashed peer before the failure
// is detected.
func TestTLSDoesNotWarnOfAbsentPeers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n, lines := newTLSNet(t), new(logBuffer)
		var nodes []*Memberlist
		for i := range 5 {
			cfg := DefaultLANConfig()
			cfg.Name, cfg.LogOutput = fmt.Sprint("n", i), lines
			cfg.Transport = n.open(cfg.Name, func(c *TLSTransportConfig) { c.Logger = nil })
			m, err := Create(cfg)
			require.NoError(t, err)
			t.Cleanup(func() { _ = m.Shutdown() })
			nodes = append(nodes, m)
			joinNode(t, m, nodes[0])
		}
		time.Sleep(10 * time.Second)
		require.NoError(t, nodes[4].Close())
		time.Sleep(time.Minute)
		require.NoError(t, nodes[3].Shutdown())
		silent := n.NewTransport("silent") // never accepts a connection, so dials time out
		defer silent.Shutdown()
		_, _ = nodes[0].config.Transport.WriteTo([]byte{byte(userMsg)}, silent.addr.String())
		time.Sleep(time.Duration(numRuns(2, 5)) * time.Minute)
		require.Equal(t, 3, nodes[0].NumMembers())
		require.Empty(t, lines.containing("[WARN]"))
		require.Equal(t, lines.containing("[ERR] memberlist: Push/Pull with n3 failed: ", "connection refused"),
			lines.containing("[ERR]"))
		require.NotEmpty(t, lines.containing("[DEBUG] memberlist: Failed to connect to "+nodes[3].LocalNode().Address()))
		require.NotEmpty(t, lines.containing("[DEBUG] memberlist: Failed to connect to "+silent.addr.String()))
	})
}

// A packet reaches either the node that it names or no node, even if all nodes have the same
// certificate and connect from the same address.
func TestTLSPacketReachesOnlyNamedNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		shared := n.config("cluster")
		shared.ServerName = "cluster"
		open := func(name string) (*TLSTransport, *tlsPacketCollector) {
			transport := n.open(name, func(c *TLSTransportConfig) { c.TLS = shared })
			return transport, collectTLSPackets(transport)
		}
		a, atA := open("a")
		b, atB := open("b")
		c, atC := open("c")
		c.advertisePort.Store(uint32(b.GetAutoBindPort())) // as if behind NAT
		for range 3 {
			sendTLSPackets(t, c, a.namedAddr(), "from c")
			sendTLSPackets(t, b, a.namedAddr(), "from b")
			sendTLSPackets(t, a, b.namedAddr(), "for b")
			sendTLSPackets(t, a, Address{Addr: b.addr(), Name: "c"}, "for c")
			sendTLSPackets(t, a, Address{Addr: b.addr(), Name: "d"}, "for d")
			time.Sleep(10 * time.Second)
		}
		require.Equal(t, []string{"for b", "for b", "for b"}, atB.takeTexts())
		require.Equal(t, []string{"for c", "for c", "for c"}, atC.takeTexts(), "the packets must use the connection that c opened")
		requireLen(t, atA.takeTexts(), 6)
		_, err := a.DialAddressTimeout(Address{Addr: b.addr(), Name: "d"}, time.Second)
		require.ErrorContains(t, err, `this is node "b", not "d"`)
	})
}

// TLSTransportConfig.Name is the name that the node claims when it connects. Peers may address it
// by that name or by its node name.
func TestTLSNameMayDifferFromNodeName(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		shared, delivered := n.config("cluster"), make(chan string, 9)
		shared.ServerName = "cluster"
		a := n.open("a", func(c *TLSTransportConfig) {
			c.TLS = shared
			c.VerifyPeer = func(node string, _ tls.ConnectionState) error {
				delivered <- node
				return nil
			}
		})
		b := n.open("stated", func(c *TLSTransportConfig) { c.TLS = shared })
		require.NoError(t, b.attach(&transportHandler{name: "b", handleStream: func(conn net.Conn) { _ = conn.Close() }}))
		conn, err := b.DialAddressTimeout(a.namedAddr(), time.Second)
		require.NoError(t, err)
		require.NoError(t, conn.Close())
		require.Equal(t, "stated", <-delivered)
		for _, name := range []string{"b", "stated"} {
			conn, err := a.DialAddressTimeout(Address{Addr: b.addr(), Name: name}, time.Second)
			require.NoError(t, err, name)
			require.NoError(t, conn.Close())
		}
		_, err = a.DialAddressTimeout(Address{Addr: b.addr(), Name: "c"}, time.Second)
		require.ErrorContains(t, err, `this is node "b", not "c"`)
	})
}

// A node with a wrong certificate never becomes a member of another node's cluster. Join reports
// the reason, whichever side calls it.
func TestTLSJoinErrorExplainsWrongCertificate(t *testing.T) {
	t.Parallel()
	for what, test := range map[string]struct {
		change  func(c *TLSTransportConfig)
		wrong   func(n *tlsNet, c *TLSTransportConfig)
		fromBad string // expected in Join's error on the node with the wrong certificate
		toBad   string // expected in Join's error on the other node
	}{
		"name, VerifyNodeName": {
			change:  func(c *TLSTransportConfig) { c.VerifyPeer = VerifyNodeName },
			wrong:   func(n *tlsNet, c *TLSTransportConfig) { c.TLS = n.config("other", loopbackHost) },
			fromBad: `not the certificate of node "bad": x509: certificate is valid for other, not bad`,
			toBad:   `not the certificate of node "bad": x509: certificate is valid for other, not bad`,
		},
		"name": {
			change:  func(c *TLSTransportConfig) {},
			wrong:   func(n *tlsNet, c *TLSTransportConfig) { c.TLS = n.config("other", loopbackHost) },
			fromBad: `not the certificate of node "bad": x509: certificate is valid for other, not bad`,
			toBad:   `not the certificate of node "bad": x509: certificate is valid for other, not bad`,
		},
		"cluster name": {
			change: func(c *TLSTransportConfig) { c.TLS.ServerName = "good" },
			wrong: func(n *tlsNet, c *TLSTransportConfig) {
				c.TLS = n.config("other")
				c.TLS.ServerName = "good"
			},
			fromBad: `not the certificate of node "bad": x509: certificate is valid for other, not good`,
			toBad:   `x509: certificate is valid for other, not good`,
		},
		"CA": {
			change: func(c *TLSTransportConfig) {},
			wrong: func(n *tlsNet, c *TLSTransportConfig) {
				c.TLS.Certificates = newTestCA(n.t).config("bad", loopbackHost).Certificates
			},
			fromBad: "rejected the certificate of this node: remote error: tls: unknown certificate authority",
			toBad:   "x509: certificate signed by unknown authority",
		},
	} {
		t.Run(what, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				n := newTLSNet(t)
				start := func(name string, change ...func(*TLSTransportConfig)) (*Memberlist, *eventRecorder) {
					cfg, events := DefaultLANConfig(), new(eventRecorder)
					cfg.Name, cfg.LogOutput, cfg.Events, cfg.RejoinInterval = name, io.Discard, events, 10*time.Second
					cfg.Transport = n.open(name, change...)
					m, err := Create(cfg)
					require.NoError(t, err)
					t.Cleanup(func() { _ = m.Shutdown() })
					return m, events
				}
				good, atGood := start("good", test.change)
				bad, atBad := start("bad", test.change, func(c *TLSTransportConfig) { test.wrong(n, c) })
				for range numRuns(3, 10) {
					_, err := bad.Join([]string{good.LocalNode().Address()})
					require.ErrorContains(t, err, test.fromBad)
					_, err = good.Join([]string{bad.LocalNode().Address()})
					require.ErrorContains(t, err, test.toBad)
					time.Sleep(10 * time.Second)
				}
				requireLen(t, atGood.take(), 1, "want only the node's own join event")
				requireLen(t, atBad.take(), 1)
			})
		})
	}
}

// With Config.TLS, the node creates the transport and shuts it down. The transport listens at the
// bind address in the node's Config.
func TestTLSTransportFromConfigIsOwnedByNode(t *testing.T) {
	t.Parallel()
	ca, lines := newTestCA(t), new(logBuffer)
	config := func(name string) *Config {
		cfg := DefaultLocalConfig()
		cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.LogOutput, cfg.TCPTimeout = name, "127.0.0.1", 0, lines, time.Minute
		cfg.TLS = &TLSTransportConfig{TLS: ca.config(name), VerifyPeer: VerifyNodeName}
		return cfg
	}
	first := config("a")
	a, err := Create(first)
	require.NoError(t, err)
	defer a.Shutdown()
	require.Equal(t, fmt.Sprint("127.0.0.1:", first.BindPort), a.LocalNode().Address())
	b, err := Create(config("b"))
	require.NoError(t, err)
	defer b.Shutdown()
	_, err = b.Join([]string{a.LocalNode().Address()})
	require.NoError(t, err)
	require.Equal(t, []string{"a", "b"}, memberNames(b))

	plain := config("c")
	plain.TLS = nil
	c, err := Create(plain)
	require.NoError(t, err)
	defer c.Shutdown()
	_, err = c.Join([]string{a.LocalNode().Address()})
	require.ErrorContains(t, err, "it speaks TLS")

	var refused *Memberlist
	failing := config("d")
	failing.Delegate = &attachHookDelegate{onAttach: func(m *Memberlist) error { refused = m; return errors.New("no") }}
	_, err = Create(failing)
	require.Error(t, err)
	require.True(t, refused.config.Transport.(*TLSTransport).stopped())

	both := config("e")
	both.Transport = new(MockNetwork).NewTransport("e")
	_, err = Create(both)
	require.ErrorContains(t, err, "both Config.TLS and Config.Transport are set")
}
