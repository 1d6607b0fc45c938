package memberlist

// This file tests TLSTransport: packet connections and their queues, streams, authentication,
// configuration, logging, and the framing and hello formats. It ends with the helpers that all TLS
// tests share. Certificate verification and TLSFiles are tested in transport_tls_certs_test.go.

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math"
	"math/big"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Two nodes need only one connection for packets in both directions, and a packet's source is the
// address at which its sender can be reached.
func TestTLSPacketsShareOneConnection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a, b := n.open("a"), n.open("b")
		atA, atB := collectTLSPackets(a), collectTLSPackets(b)
		for i := range 100 {
			text := fmt.Sprint(i)
			sendTLSPackets(t, a, b.namedAddr(), text)
			require.Equal(t, a.addr(), atB.last().From.String())
			require.Equal(t, []string{text}, atB.takeTexts())
			sendTLSPackets(t, b, a.namedAddr(), text)
			require.Equal(t, b.addr(), atA.last().From.String())
			require.Equal(t, []string{text}, atA.takeTexts())
		}
		require.Equal(t, uint64(1), a.Stats().Dials)
		require.Zero(t, b.Stats().Dials)
		require.Equal(t, 1, a.Stats().Connections)
		require.Equal(t, 1, b.Stats().Connections)
		require.Equal(t, uint64(100), a.Stats().PacketsSent)
		require.Equal(t, uint64(100), a.Stats().PacketsReceived)
	})
}

// Packets that are queued while the connection is being opened are sent in a single write.
func TestTLSPacketsAreBatched(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		n.SetLatency(50*time.Millisecond, 0)
		var writes atomic.Int32
		n.wrap = func(conn net.Conn) net.Conn { return countingConn{conn, &writes} }
		a, b := n.open("a"), n.open("b")
		atB := collectTLSPackets(b)
		var sent []string
		for i := range 500 {
			sent = append(sent, fmt.Sprint("packet ", i))
		}
		sendTLSPackets(t, a, b.namedAddr(), sent...)
		time.Sleep(time.Second)
		require.Equal(t, sent, atB.takeTexts())
		require.LessOrEqual(t, writes.Load(), int32(2+1), "want two writes for the handshake and one for the packets")
	})
}

// countingConn counts writes.
type countingConn struct {
	net.Conn
	writes *atomic.Int32
}

func (c countingConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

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

// A node that is a black hole does not delay packets to other nodes.
func TestTLSBlackHolesDoNotDelayOtherPeers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n, unreachable, nonReading := newBlackHoleNet(t)
		a, b := n.open("a"), n.open("b")
		atB := collectTLSPackets(b)
		sendTLSPackets(t, a, b.namedAddr(), "first")
		require.Equal(t, []string{"first"}, atB.takeTexts())
		large := strings.Repeat("x", 60000)
		for i := range 300 {
			before := time.Now()
			for range 3 {
				sendTLSPackets(t, a, unreachable, large)
				sendTLSPackets(t, a, nonReading, large)
			}
			text := fmt.Sprint(i)
			sendTLSPackets(t, a, b.namedAddr(), text)
			require.Equal(t, []string{text}, atB.takeTexts())
			require.Zero(t, time.Since(before), "sending must not block")
			time.Sleep(100 * time.Millisecond)
		}
		require.NotZero(t, a.Stats().PacketsDropped)
		require.Less(t, a.Stats().PacketsSent, uint64(1800))
	})
}

// A connection on which writes make no progress is closed and dialed again.
func TestTLSStuckConnectionIsReplaced(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n, _, nonReading := newBlackHoleNet(t)
		a := n.open("a")
		for range 60 {
			sendTLSPackets(t, a, nonReading, strings.Repeat("x", 60000))
			time.Sleep(time.Second)
		}
		dials := a.Stats().Dials
		require.GreaterOrEqual(t, dials, uint64(3))
		require.LessOrEqual(t, dials, uint64(8))
	})
}

// A queue is limited both in packets and in bytes. Packets that do not fit are dropped and counted.
func TestTLSFullQueueDropsPackets(t *testing.T) {
	for name, limit := range map[string]func(*TLSTransportConfig){
		"packets": func(c *TLSTransportConfig) { c.MaxQueuePackets = 10 },
		"bytes":   func(c *TLSTransportConfig) { c.MaxQueueBytes = 10 * (tlsFrameHeaderLen + 100) },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				n, unreachable, _ := newBlackHoleNet(t)
				a := n.open("a", limit)
				for range 25 {
					sendTLSPackets(t, a, unreachable, strings.Repeat("x", 100))
				}
				require.Equal(t, uint64(15), a.Stats().PacketsDropped)
				// The dial fails, which makes the queued packets useless.
				time.Sleep(a.config.HandshakeTimeout)
				synctest.Wait()
				require.Equal(t, uint64(25), a.Stats().PacketsDropped)
			})
		})
	}
}

func TestTLSIdleConnectionsAreClosed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		short := func(c *TLSTransportConfig) { c.IdleTimeout = time.Minute }
		a, b := n.open("a", short), n.open("b", short)
		atB := collectTLSPackets(b)
		for range 10 {
			sendTLSPackets(t, a, b.namedAddr(), "now and then")
			time.Sleep(50 * time.Second)
		}
		require.Equal(t, uint64(1), a.Stats().Dials)
		time.Sleep(time.Minute)
		synctest.Wait()
		for _, transport := range []*TLSTransport{a, b} {
			require.Zero(t, transport.Stats().Connections)
			require.Zero(t, transport.Stats().Peers)
		}
		atB.takeTexts()
		sendTLSPackets(t, a, b.namedAddr(), "again")
		require.Equal(t, []string{"again"}, atB.takeTexts())
		require.Zero(t, a.Stats().PacketsDropped)
	})
}

// An unreachable node is redialed at increasing intervals.
func TestTLSRedialsBackOff(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a, b := n.open("a"), n.open("b")
		require.NoError(t, b.Shutdown())
		var at []time.Time
		for dials := a.Stats().Dials; len(at) < 20; {
			sendTLSPackets(t, a, b.namedAddr(), "anybody there?")
			if now := a.Stats().Dials; now != dials {
				dials, at = now, append(at, time.Now())
			}
			time.Sleep(5 * time.Millisecond)
		}
		require.Less(t, at[1].Sub(at[0]), minRedialBackoff+10*time.Millisecond)
		gaps := make(map[time.Duration]bool)
		for i := 10; i < len(at)-1; i++ {
			gap := at[i+1].Sub(at[i])
			require.GreaterOrEqual(t, gap, maxRedialBackoff/2)
			require.LessOrEqual(t, gap, maxRedialBackoff+10*time.Millisecond)
			gaps[gap] = true
		}
		require.Greater(t, len(gaps), 5, "the intervals must be jittered")
		require.Equal(t, a.Stats().Dials, a.Stats().DialsFailed)
	})
}

// The backoff also applies to a node that closes each connection immediately.
func TestTLSRedialsBackOffAfterRejection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		rejecting := func(c *TLSTransportConfig) {
			c.VerifyPeer = func(node string, _ tls.ConnectionState) error { return errors.New("not you") }
		}
		a, b := n.open("a"), n.open("b", rejecting)
		for range 600 {
			sendTLSPackets(t, a, b.namedAddr(), "hello?")
			time.Sleep(100 * time.Millisecond)
		}
		require.LessOrEqual(t, a.Stats().Dials, uint64(25))
		require.Equal(t, a.Stats().Dials, b.Stats().Refused)
		require.Zero(t, b.Stats().PacketsReceived)
	})
}

// A node that comes back is soon reachable again: immediately if it opens a connection itself, and
// otherwise after the backoff.
func TestTLSBrokenConnectionIsReestablished(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a, b := n.open("a"), n.open("b")
		atA, atB := collectTLSPackets(a), collectTLSPackets(b)
		sendTLSPackets(t, a, b.namedAddr(), "first")
		time.Sleep(time.Minute)
		n.Cut("a", "b")
		for range 300 {
			sendTLSPackets(t, a, b.namedAddr(), "lost")
			time.Sleep(100 * time.Millisecond)
		}
		n.Heal()
		sendTLSPackets(t, b, a.namedAddr(), "I am back")
		require.Equal(t, []string{"I am back"}, atA.takeTexts())
		sendTLSPackets(t, a, b.namedAddr(), "welcome")
		texts := atB.takeTexts()
		require.Equal(t, "welcome", texts[len(texts)-1])
	})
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

// A connection that has silently stopped working, for example because a firewall has dropped its
// state, is replaced once packets sent on it go unconfirmed.
func TestTLSUnresponsiveConnectionIsReplaced(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		var mute atomic.Bool
		n.wrap = func(conn net.Conn) net.Conn {
			if mute.Load() {
				return conn
			}
			return muteConn{conn, &mute}
		}
		a, b := n.open("a"), n.open("b")
		atB := collectTLSPackets(b)
		// Packets flow in one direction only, so the only responses are empty frames.
		for range 60 {
			sendTLSPackets(t, a, b.namedAddr(), "x")
			time.Sleep(time.Second)
		}
		requireLen(t, atB.takeTexts(), 60)
		require.Equal(t, uint64(1), a.Stats().Dials)
		mute.Store(true)
		for range 30 {
			sendTLSPackets(t, a, b.namedAddr(), "y")
			time.Sleep(time.Second)
		}
		require.Equal(t, uint64(2), a.Stats().Dials)
		require.Greater(t, len(atB.takeTexts()), 5)
	})
}

// While a long queue drains over a slow link, the sender also writes keep-alives (empty frames) to
// confirm the peer's packets. They must not be inserted in the middle of a packet.
func TestTLSEmptyFramesDoNotSplitPackets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		n.wrap = func(conn net.Conn) net.Conn { return slowConn{conn} }
		a, b := n.open("a"), n.open("b")
		collectTLSPackets(a)
		atB := collectTLSPackets(b)
		sendTLSPackets(t, a, b.namedAddr(), "first")
		time.Sleep(10 * time.Second)
		sent := []string{"first"}
		for i := range 900 {
			sent = append(sent, fmt.Sprintf("%01000d", i))
		}
		sendTLSPackets(t, a, b.namedAddr(), sent[1:]...)
		for range 60 {
			sendTLSPackets(t, b, a.namedAddr(), "hello")
			time.Sleep(time.Second)
		}
		require.Equal(t, sent, atB.takeTexts())
		require.Equal(t, uint64(1), a.Stats().Dials)
	})
}

// firewalledConn is a connection whose state a firewall drops once mute is set. Nothing arrives in
// either direction, and neither side is notified.
type firewalledConn struct{ muteConn }

func (c firewalledConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if err != nil || !c.mute.Load() {
			return n, err
		}
	}
}

// If a firewall drops the state of all connections, packets to each node arrive again after one
// ping to it has gone unacked and the TCP fallback ping has succeeded.
func TestTLSRecoversFromFirewallStateLoss(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		var blackHoled atomic.Pointer[atomic.Bool] // the mute flag for new connections
		blackHoled.Store(new(atomic.Bool))
		n.wrap = func(conn net.Conn) net.Conn { return firewalledConn{muteConn{conn, blackHoled.Load()}} }
		var nodes []*Memberlist
		var got [4]atomic.Int64
		for i := range got {
			cfg := DefaultLANConfig()
			cfg.Name, cfg.LogOutput = fmt.Sprint("n", i), io.Discard
			cfg.Transport = n.open(cfg.Name)
			cfg.Delegate = &hookDelegate{msg: func([]byte) { got[i].Add(1) }}
			m, err := Create(cfg)
			require.NoError(t, err)
			t.Cleanup(func() { _ = m.Shutdown() })
			nodes = append(nodes, m)
			joinNode(t, m, nodes[0])
		}
		time.Sleep(time.Minute)
		blackHoled.Swap(new(atomic.Bool)).Store(true) // only new connections work
		round := func() (missing int64) {
			for i := range got {
				got[i].Store(0)
			}
			for _, m := range nodes {
				for _, other := range nodes {
					if m != other {
						require.NoError(t, m.SendBestEffort(other.LocalNode(), []byte("x")))
					}
				}
			}
			time.Sleep(100 * time.Millisecond)
			for i := range got {
				missing += int64(len(got)-1) - got[i].Load()
			}
			return missing
		}
		require.NotZero(t, round())
		time.Sleep(5 * time.Second)
		for range 100 {
			require.Zero(t, round())
		}
	})
}

// dialPlaintext connects to a transport without TLS.
func (n *tlsNet) dialPlaintext(to *TLSTransport) net.Conn {
	n.t.Helper()
	conn, err := n.NewTransport("stranger").DialTimeout(to.addr(), time.Second)
	require.NoError(n.t, err)
	return conn
}

// A client cannot hold a slot for longer than the time allowed for the handshake and the first
// message.
func TestTLSHandshakeAndHelloHaveDeadline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a := n.open("a")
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
	})
}

// The dialing side states the port at which it can be reached, but cannot choose the IP address.
func TestTLSSenderIPComesFromConnection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a := n.open("a")
		atA := collectTLSPackets(a)
		raw := newBufferedConn(n.dialPlaintext(a))
		client := tls.Client(raw, a.current.Load().clientConfig("", loopbackHost))
		require.NoError(t, client.Handshake())
		hello := tlsHello{kind: helloPackets, port: 4711}.appendTo(nil)
		_, err := client.Write(appendFrame(hello, []byte("who am I?")))
		require.NoError(t, err)
		synctest.Wait()
		require.Equal(t, "127.0.0.1:4711", atA.last().From.String())
		raw.Close()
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

// Once MaxPeers is reached, packets to additional nodes are dropped.
func TestTLSPeersAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a := n.open("a", func(c *TLSTransportConfig) { c.MaxPeers = 2 })
		for i := range 3 {
			sendTLSPackets(t, a, n.open(fmt.Sprint("n", i)).namedAddr(), "x")
		}
		require.Equal(t, 2, a.Stats().Peers)
		require.Equal(t, uint64(1), a.Stats().PacketsDropped)
	})
}

// Closing a stream does not wait for a peer that is not reading.
func TestTLSStreamCloseDoesNotWaitForPeer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a, b := n.open("a"), n.open("b")
		accepted := make(chan net.Conn, 1)
		require.NoError(t, b.attach(&transportHandler{handleStream: func(conn net.Conn) { accepted <- conn }}))
		stream, err := a.DialTimeout(b.addr(), time.Minute)
		require.NoError(t, err)
		other := <-accepted
		defer other.Close()
		require.NoError(t, stream.SetDeadline(time.Now().Add(50*time.Millisecond)))
		_, err = stream.Write(make([]byte, 1<<20)) // the peer does not read
		require.Error(t, err)
		took := measureDuration(func() { require.NoError(t, stream.Close()) })
		require.Equal(t, tlsCloseTimeout, took) // crypto/tls on its own would wait 5 s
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

// Authentication, certificate expiry and rotation.

// tlsStreamError opens a stream from a to b, which must fail, and returns the error.
func tlsStreamError(t *testing.T, a, b *TLSTransport, name string) error {
	t.Helper()
	stream, err := a.DialAddressTimeout(Address{Addr: b.addr(), Name: name}, time.Second)
	if err != nil {
		return err
	}
	defer stream.Close()
	_, err = stream.Read(make([]byte, 1))
	require.Error(t, err)
	require.Empty(t, b.streams)
	return err
}

// Both sides need a certificate from the CA.
func TestTLSNodesAuthenticateEachOther(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		foreign := newTestCA(t)
		b := n.open("b")
		atB := collectTLSPackets(b)
		for name, change := range map[string]func(*TLSTransportConfig){
			"foreign certificate": func(c *TLSTransportConfig) {
				c.TLS = foreign.config("a", loopbackHost)
				c.TLS.RootCAs = n.pool()
			},
			"foreign CA": func(c *TLSTransportConfig) { c.TLS.RootCAs = foreign.pool() },
			"no certificate": func(c *TLSTransportConfig) {
				c.TLS = &tls.Config{
					RootCAs:        n.pool(),
					GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return nil, nil },
				}
				c.TLS.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					return new(tls.Certificate), nil
				}
			},
			"for servers only": func(c *TLSTransportConfig) {
				template := n.template("a", loopbackHost)
				template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
				c.TLS.Certificates = []tls.Certificate{n.issue(template)}
			},
		} {
			a := n.open("a", change)
			require.ErrorContains(t, tlsStreamError(t, a, b, "b"), "certificate", name)
			sendTLSPackets(t, a, b.namedAddr(), "let me in")
			if name != "for servers only" {
				sendTLSPackets(t, b, a.namedAddr(), "who are you?")
			}
			time.Sleep(time.Second)
			require.Zero(t, a.Stats().PacketsReceived, name)
			require.NoError(t, a.Shutdown())
		}
		require.Empty(t, atB.takeTexts())
	})
}

// VerifyPeer receives the name that the local node expects or that the peer claims, and decides
// whether the certificate matches it.
func TestTLSVerifyPeerBindsCertificateToName(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		strict := func(c *TLSTransportConfig) { c.VerifyPeer = VerifyNodeName }
		a, b := n.open("a", strict), n.open("b", strict)
		impostor := n.open("mallory", strict, func(c *TLSTransportConfig) { c.Name = "a" })
		atB := collectTLSPackets(b)
		require.ErrorContains(t, tlsStreamError(t, a, b, "c"), `not the certificate of node "c"`)
		require.Error(t, tlsStreamError(t, impostor, b, "b"), "the impostor claims to be a")

		sendTLSPackets(t, a, Address{Addr: b.addr(), Name: "c"}, "for c")
		sendTLSPackets(t, impostor, b.namedAddr(), "from a")
		require.Empty(t, atB.takeTexts())
		sendTLSPackets(t, a, b.namedAddr(), "for b")
		sendTLSPackets(t, a, Address{Addr: b.addr()}, "for whoever is there")
		require.Equal(t, []string{"for b", "for whoever is there"}, atB.takeTexts())
	})
}

// A packet that is addressed without a node name is held until VerifyPeer has accepted the name of
// the node at that address.
func TestTLSPacketWaitsForNameVerification(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a := n.open("a", func(c *TLSTransportConfig) {
			c.VerifyPeer = func(node string, _ tls.ConnectionState) error {
				if node == "b" {
					return errors.New("not you")
				}
				return nil
			}
		})
		b, c := n.open("b"), n.open("c")
		atB, atC := collectTLSPackets(b), collectTLSPackets(c)
		sendTLSPackets(t, a, Address{Addr: b.addr()}, "secret")
		sendTLSPackets(t, a, Address{Addr: c.addr()}, "secret")
		time.Sleep(time.Minute)
		require.Empty(t, atB.takeTexts())
		require.Equal(t, []string{"secret"}, atC.takeTexts())
	})
}

// A connection is closed when the peer's certificate expires, according to the clock in the TLS
// configuration. An application that accepts expired certificates keeps its connections.
func TestTLSExpiryFollowsConfiguredVerification(t *testing.T) {
	for name, test := range map[string]struct {
		change   func(*TLSTransportConfig)
		validity time.Duration // of the receiver's certificate; the sender's is valid for an hour
		ends     bool
	}{
		"verified":                    {func(*TLSTransportConfig) {}, time.Hour, true},
		"only the receiver's expires": {func(*TLSTransportConfig) {}, time.Minute, true},
		"clock": {func(c *TLSTransportConfig) {
			c.TLS.Time = func() time.Time { return time.Now().Add(-time.Hour) }
		}, time.Hour, false},
		"pinned": {func(c *TLSTransportConfig) {
			c.TLS.RootCAs, c.TLS.InsecureSkipVerify, c.TLS.ClientAuth = nil, true, tls.RequireAnyClientCert
		}, time.Hour, false},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				n := newTLSNet(t)
				a := n.open("a", test.change)
				b := n.open("b", test.change, func(c *TLSTransportConfig) {
					template := n.template("b", loopbackHost)
					template.NotAfter = time.Now().Add(test.validity)
					c.TLS.Certificates = []tls.Certificate{n.issue(template)}
				})
				atB := collectTLSPackets(b)
				interval := test.validity / 60
				for range 90 {
					sendTLSPackets(t, a, b.namedAddr(), "x")
					time.Sleep(interval)
				}
				if test.ends {
					lasted := time.Duration(len(atB.takeTexts())) * interval
					require.GreaterOrEqual(t, lasted, test.validity-interval)
					require.LessOrEqual(t, lasted, test.validity+interval+tlsCheckInterval)
					return
				}
				requireLen(t, atB.takeTexts(), 90)
				require.LessOrEqual(t, a.Stats().Dials, uint64(2))
			})
		})
	}
}

// An incoming connection is not used for packets to a third node, and is not used for sending at
// all if the peer's certificate is not valid for server authentication.
func TestTLSInboundConnectionServesOnlyItsPeer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a, b := n.open("a"), n.open("b")
		clientOnly := n.open("client", func(c *TLSTransportConfig) {
			template := n.template("client", loopbackHost)
			template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
			c.TLS.Certificates = []tls.Certificate{n.issue(template)}
		})
		// The client claims to be at b's port.
		clientOnly.advertisePort.Store(uint32(b.GetAutoBindPort()))
		atB, atClient := collectTLSPackets(b), collectTLSPackets(clientOnly)
		sendTLSPackets(t, clientOnly, a.namedAddr(), "I am b")
		sendTLSPackets(t, a, Address{Addr: b.addr()}, "without a name")
		sendTLSPackets(t, a, b.namedAddr(), "with the name")
		require.Equal(t, []string{"without a name", "with the name"}, atB.takeTexts())
		require.Empty(t, atClient.takeTexts())
	})
}

// Certificates and CAs can be replaced while nodes exchange packets.
func TestTLSCertificatesRotateUnderTraffic(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		next := newTestCA(t)
		both := n.pool()
		both.AddCert(next.cert)
		current := make(map[string]*atomic.Pointer[tls.Config])
		rotating := func(c *TLSTransportConfig) {
			p := new(atomic.Pointer[tls.Config])
			p.Store(c.TLS)
			current[c.Name] = p
			c.TLS, c.GetTLS = nil, func() (*tls.Config, error) { return p.Load(), nil }
		}
		a, b := n.open("a", rotating), n.open("b", rotating)
		collectTLSPackets(a)
		atB := collectTLSPackets(b)
		sendTraffic := func() {
			for range 100 {
				sendTLSPackets(t, a, b.namedAddr(), "x")
				time.Sleep(100 * time.Millisecond)
			}
			require.GreaterOrEqual(t, len(atB.takeTexts()), 99)
		}
		sendTraffic()
		steps := []func(name string) *tls.Config{
			func(name string) *tls.Config { // trust both CAs
				c := n.config(name, loopbackHost)
				c.RootCAs = both
				return c
			},
			func(name string) *tls.Config { // switch to new certificates
				c := next.config(name, loopbackHost)
				c.RootCAs = both
				return c
			},
			func(name string) *tls.Config { return next.config(name, loopbackHost) },
		}
		for _, step := range steps {
			for _, name := range []string{"a", "b"} {
				current[name].Store(step(name))
				sendTraffic()
			}
		}
		require.GreaterOrEqual(t, a.Stats().Dials+b.Stats().Dials, uint64(len(steps)), "each step must open a new connection")
		old := n.open("old")
		require.ErrorContains(t, tlsStreamError(t, old, b, "b"), "certificate")
	})
}

// The callbacks in the application's tls.Config are called.
func TestTLSConfigCallbacksAreCalled(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		var calls atomic.Int32
		cert := n.issue(n.template("a", loopbackHost))
		a := n.open("a", func(c *TLSTransportConfig) {
			inner := &tls.Config{RootCAs: n.pool(), GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
				calls.Add(1)
				return &cert, nil
			}}
			c.TLS = &tls.Config{
				RootCAs:            n.pool(),
				GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { calls.Add(10); return inner, nil },
				GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					calls.Add(100)
					return &cert, nil
				},
				VerifyConnection: func(tls.ConnectionState) error { calls.Add(1000); return nil },
			}
		})
		b := n.open("b")
		collectTLSPackets(a)
		atB := collectTLSPackets(b)
		sendTLSPackets(t, a, b.namedAddr(), "x")
		require.Equal(t, []string{"x"}, atB.takeTexts())
		require.Equal(t, int32(1100), calls.Load())
		stream, err := b.DialAddressTimeout(a.namedAddr(), time.Second)
		require.NoError(t, err)
		stream.Close()
		require.Equal(t, int32(1111), calls.Load())
		untrusted := n.open("nobody", func(c *TLSTransportConfig) { c.TLS.Certificates = newTestCA(t).config("x").Certificates })
		require.ErrorContains(t, tlsStreamError(t, untrusted, a, "a"), "certificate",
			"the result of GetConfigForClient must be just as strict")
	})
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
		"TLS is missing":       {},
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

// A slow network that keeps accepting data does not cause the connection to be closed, however long
// the whole write takes.
func TestTLSSlowWriteKeepsConnection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		n.wrap = func(conn net.Conn) net.Conn { return slowConn{conn} }
		a, b := n.open("a"), n.open("b")
		atB := collectTLSPackets(b)
		sent := make([]string, 900)
		for i := range sent {
			sent[i] = fmt.Sprintf("%01000d", i)
		}
		sendTLSPackets(t, a, b.namedAddr(), sent...)
		time.Sleep(time.Minute)
		require.Equal(t, sent, atB.takeTexts())
		require.Equal(t, uint64(1), a.Stats().Dials)
	})
}

// slowConn takes half a second to write each TLS record.
type slowConn struct{ net.Conn }

func (c slowConn) Write(b []byte) (int, error) {
	time.Sleep(500 * time.Millisecond)
	return c.Conn.Write(b)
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
		var nodes []*Memberlist
		for i := range 3 {
			cfg := DefaultLANConfig()
			cfg.Name, cfg.LogOutput = fmt.Sprint("n", i), io.Discard
			if i == 0 {
				cfg.LogOutput, cfg.StructuredLogger = lines, slog.New(trace)
			}
			cfg.Transport = n.open(cfg.Name, func(c *TLSTransportConfig) { c.Logger = nil })
			m, err := Create(cfg)
			require.NoError(t, err)
			t.Cleanup(func() { _ = m.Shutdown() })
			nodes = append(nodes, m)
			joinNode(t, m, nodes[0])
		}
		untrusted := n.open("untrusted", func(c *TLSTransportConfig) { c.TLS = newTestCA(t).config(loopbackHost) }).addr()
		const minutes = 5
		for range minutes * 600 {
			_, _ = nodes[0].config.Transport.WriteTo([]byte{byte(userMsg)}, untrusted)
			time.Sleep(100 * time.Millisecond)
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

// As over UDP, a peer that has left, crashed or become unreachable does not cause warnings.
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
		time.Sleep(5 * time.Minute)
		require.Equal(t, 3, nodes[0].NumMembers())
		require.Empty(t, lines.containing("[WARN]"))
		require.Empty(t, lines.containing("[ERR]"))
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
			fromBad: "refuses the certificate of this node: remote error: tls: unknown certificate authority",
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
				for range 10 {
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

// Framing and the hello.

// readFrames reads packets from r until an error occurs.
func readFrames(r *frameReader) (packets [][]byte, err error) {
	for {
		if err := r.fill(); err != nil {
			return packets, err
		}
		for packet := r.next(); packet != nil; packet = r.next() {
			packets = append(packets, bytes.Clone(packet))
		}
	}
}

// Packets are read exactly as they were written, however their bytes are split across reads.
func TestTLSFramesSurviveFragmentedReads(t *testing.T) {
	var stream []byte
	var want [][]byte
	for _, size := range []int{1, 0, 2, 1400, frameBufferSize, 3, maxTLSFrameLen, frameBufferSize - tlsFrameHeaderLen, 5} {
		packet := bytes.Repeat([]byte{byte(size)}, size)
		want = append(want, packet)
		stream = appendFrame(stream, packet)
	}
	for name, conn := range map[string]io.Reader{
		"single read":          bytes.NewReader(stream),
		"byte by byte":         iotest.OneByteReader(bytes.NewReader(stream)),
		"half reads":           iotest.HalfReader(bytes.NewReader(stream)),
		"error with last data": iotest.DataErrReader(bytes.NewReader(stream)),
	} {
		packets, err := readFrames(&frameReader{conn: conn})
		require.ErrorIs(t, err, io.EOF, name)
		require.Equal(t, len(want), len(packets), name)
		for i := range want {
			require.True(t, bytes.Equal(want[i], packets[i]), "%s: packet %d", name, i)
		}
	}
}

// The length in a frame header does not cause an allocation before the data has arrived, and an
// idle connection holds only a small buffer.
func TestTLSFrameLengthDoesNotPreallocate(t *testing.T) {
	r := frameReader{conn: bytes.NewReader([]byte{0xff, 0xff, 1, 2, 3})}
	require.NoError(t, r.fill())
	require.Nil(t, r.next())
	requireLen(t, r.buf, 5)
	require.Equal(t, frameBufferSize, cap(r.buf))

	r = frameReader{conn: bytes.NewReader(appendFrame(nil, make([]byte, maxTLSFrameLen)))}
	packets, err := readFrames(&r)
	require.ErrorIs(t, err, io.EOF)
	requireLen(t, packets, 1)
	require.Equal(t, frameBufferSize, cap(r.buf))
}

// For any input, the reader buffers no more than the longest frame needs, and the packets that it
// returns are those that were written.
func FuzzTLSFrames(f *testing.F) {
	f.Add(appendFrame(appendFrame(nil, []byte("one")), nil), 3)
	f.Add([]byte{0xff, 0xff, 0}, 1)
	f.Fuzz(func(t *testing.T, stream []byte, step int) {
		r := frameReader{conn: &chunkedReader{stream, max(1, step)}}
		packets, _ := readFrames(&r)
		if cap(r.buf) > tlsFrameHeaderLen+maxTLSFrameLen {
			t.Fatalf("the reader holds %d bytes", cap(r.buf))
		}
		var again []byte
		for _, p := range packets {
			again = appendFrame(again, p)
		}
		if !bytes.HasPrefix(stream, again) || len(stream)-len(again) > tlsFrameHeaderLen+maxTLSFrameLen {
			t.Fatalf("%x was read as %x", stream, again)
		}
	})
}

// chunkedReader returns at most chunkSize bytes per read.
type chunkedReader struct {
	rest      []byte
	chunkSize int
}

func (r *chunkedReader) Read(b []byte) (int, error) {
	if len(r.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(b[:min(len(b), r.chunkSize)], r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// A hello is either rejected or decoded so that it encodes to exactly the same bytes.
func FuzzTLSHello(f *testing.F) {
	f.Add(tlsHello{kind: helloStream, port: 7946, node: "node"}.appendTo(nil))
	f.Add(tlsHello{kind: helloPackets}.appendTo(nil))
	f.Add([]byte{1, 'p', 0, 0, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		h, err := readHello(r)
		if err != nil {
			return
		}
		if taken := b[:len(b)-r.Len()]; !bytes.Equal(h.appendTo(nil), taken) {
			t.Fatalf("%x was read as %+v", taken, h)
		}
	})
}

func TestTLSHelloRejectsMalformedOrOversized(t *testing.T) {
	for what, b := range map[string][]byte{
		"version": {3, helloPackets, 0, 0, 0, 0},
		"kind":    {helloV1, 'x', 0, 0, 0, 0},
	} {
		_, err := readHello(bytes.NewReader(b))
		require.ErrorIs(t, err, ErrMalformed, what)
	}
	_, err := readHello(bytes.NewReader([]byte{helloV1, helloPackets, 0, 0, 0xff, 0xff}))
	require.ErrorIs(t, err, ErrTooLarge)
}

// Helpers shared by the TLS tests.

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

func quietLogger() *log.Logger { return log.New(io.Discard, "", 0) }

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
	return c.SetReadDeadline(time.Unix(1, 0))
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

// Close has done its work even if the peer is too slow for the close_notify alert.
func TestTLSStreamCloseSucceedsAfterTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		config := newTestCA(t).config("a")
		config.ServerName = "a"
		config.SessionTicketsDisabled = true
		near, far := net.Pipe()
		go func() { _ = tls.Server(far, config).Handshake() }()
		stream := tlsStream{tls.Client(near, config)}
		require.NoError(t, stream.Handshake())
		require.NoError(t, stream.Close())
	})
}
