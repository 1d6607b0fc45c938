package memberlist

// This file tests the connections of a TLSTransport to its peers: queueing, batching, liveness
// checks, closing and redialing.

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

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

// If both nodes dial at the same time, the peer's connection can replace one whose hello has not
// been written yet. The peer would misread that hello as the start of a long packet.
func TestTLSHelloStaysOnItsOwnConnection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a := n.open("a")
		connect := func() (*tlsConn, *tls.Conn) {
			near, far := net.Pipe()
			t.Cleanup(func() { _ = near.Close() })
			c := new(tlsConn)
			c.init(tls.Client(near, &tls.Config{RootCAs: n.pool(), ServerName: "b"}), a.current.Load())
			peer := tls.Server(far, n.config("b"))
			go func() { _ = peer.Handshake() }()
			require.NoError(t, c.Handshake())
			return c, peer
		}
		for i := range 10 { // the order of the goroutines varies
			dialed, atDialed := connect()
			adopted, atAdopted := connect()
			key := peerKey{hostPort: "b:7946", node: fmt.Sprint(i)}
			a.mu.Lock()
			p := a.getOrAddPeer(key)
			p.conn = dialed
			a.mu.Unlock()
			require.True(t, a.enqueue(key, []byte("first")))

			p.queueHello(dialed, []byte("hello"))
			a.adoptConn(key, adopted)
			defer p.connEnded(adopted, true)
			require.True(t, a.enqueue(key, []byte("second")))

			for conn, want := range map[*tls.Conn][]byte{
				atDialed:  appendFrame([]byte("hello"), []byte("first")),
				atAdopted: appendFrame(nil, []byte("second")),
			} {
				require.NoError(t, conn.SetReadDeadline(time.Now().Add(time.Second)))
				got, _ := io.ReadAll(conn)
				require.Equal(t, string(want), string(got))
			}
		}
	})
}
