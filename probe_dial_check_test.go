package memberlist

// This file tests dial checks in clusters whose transports share one sender among all peers.

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// sharedSenderCluster is a cluster with ckit's timing. Each node has one sender, which spends five
// seconds on a packet to a vanished host.
type sharedSenderCluster struct {
	*testCluster
	reportsUDP bool // packets appear to come from UDP addresses
	blocks     bool // a write waits for the sender

	sendTime time.Duration // how long the sender needs for any other packet

	vanished  sync.Map     // names of the nodes whose hosts have vanished
	dialsHang atomic.Bool  // all dials time out
	numDials  atomic.Int32 // dials by all nodes
	numWasted atomic.Int32 // packets that were written to vanished hosts
}

func (c *sharedSenderCluster) configure(cfg *Config) {
	mock := cfg.Transport.(*MockTransport)
	transport := &sharedSenderTransport{
		MockTransport: mock, cluster: c, queue: make(chan *sharedSend, 1000), received: make(chan *Packet, 1000),
	}
	go consumeChannel(mock.ctx, transport.queue, transport.send)
	go consumeChannel(mock.ctx, mock.PacketCh(), transport.receive)
	cfg.Transport = transport
	cfg.DisableTcpPings = true
	cfg.ProbeInterval = 5 * time.Second
	cfg.ProbeTimeout = 2 * time.Second
	cfg.TCPTimeout = 2 * time.Second
	cfg.PushPullInterval = time.Hour
}

// vanish makes the hosts of the given nodes disappear.
func (c *sharedSenderCluster) vanish(nodes ...*Memberlist) {
	c.network.Partition(localNodeNames(nodes))
	for _, m := range nodes {
		c.vanished.Store(m.LocalNode().Name, true)
		_ = m.Shutdown()
	}
}

func (c *sharedSenderCluster) hasVanished(name string) bool {
	_, found := c.vanished.Load(name)
	return found
}

type sharedSenderTransport struct {
	*MockTransport
	cluster  *sharedSenderCluster
	queue    chan *sharedSend
	received chan *Packet
}

type sharedSend struct {
	buf  []byte
	to   Address
	done chan struct{}
}

func (s *sharedSenderTransport) WriteToAddress(b []byte, to Address) (time.Time, error) {
	if s.cluster.hasVanished(to.Name) {
		s.cluster.numWasted.Add(1)
	}
	p := &sharedSend{buf: b, to: to, done: make(chan struct{})}
	select {
	case s.queue <- p:
	default: // like ckit's queue, a full one loses a packet
		return time.Now(), nil
	}
	if s.cluster.blocks {
		select {
		case <-p.done:
		case <-s.ctx.Done():
		}
	}
	return time.Now(), nil
}

func (s *sharedSenderTransport) send(p *sharedSend) {
	defer close(p.done)
	if s.cluster.hasVanished(p.to.Name) {
		sleepContext(s.ctx, 5*time.Second+time.Millisecond)
		return
	}
	if s.cluster.sendTime > 0 {
		sleepContext(s.ctx, s.cluster.sendTime)
	}
	_, _ = s.MockTransport.WriteToAddress(p.buf, p.to)
}

func (s *sharedSenderTransport) receive(p *Packet) {
	if s.cluster.reportsUDP {
		p.From = net.UDPAddrFromAddrPort(netip.MustParseAddrPort(p.From.String()))
	}
	s.received <- p
}

func (s *sharedSenderTransport) PacketCh() <-chan *Packet { return s.received }

func (s *sharedSenderTransport) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	s.cluster.numDials.Add(1)
	if s.cluster.dialsHang.Load() || s.cluster.hasVanished(to.Name) {
		sleepContext(s.ctx, timeout)
		return nil, os.ErrDeadlineExceeded
	}
	return s.MockTransport.DialAddressTimeout(to, timeout)
}

func TestDialCheckLetsProbesDetectVanishedHosts(t *testing.T) {
	for name, test := range map[string]struct {
		numLost int
		limit   time.Duration
	}{
		"one host":    {numLost: 1, limit: time.Minute},
		"three hosts": {numLost: 3, limit: 2 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := &sharedSenderCluster{testCluster: newTestCluster(t)}
				nodes, traces := c.growRecorded(5+test.numLost, c.configure)
				time.Sleep(2 * time.Minute)
				c.vanish(nodes[5:]...)
				time.Sleep(test.limit)
				for _, m := range nodes[:5] {
					require.Equal(t, 5, m.NumMembers())
					require.Zero(t, traces[m.LocalNode().Name].countTransitions(StateDead, localNodeNames(nodes[:5])...))
				}
			})
		})
	}
}

// The application gossips more than the senders can carry, so every ack arrives after its probe has
// ended. The dial checks still tell the vanished host from the others.
func TestDialCheckRevealsVanishedHostWhileAllSendersAreBehind(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := &sharedSenderCluster{testCluster: newTestCluster(t), sendTime: 100 * time.Millisecond}
		repeatFirstText := func(outbox []string, limit int) ([][]byte, []string) {
			msgs, _ := takeFirstText(outbox, limit)
			return msgs, outbox
		}
		app := &gossipApp{next: repeatFirstText, receivedAt: make(map[string]time.Time)}
		nodes, traces := c.growRecorded(5, c.configure, func(cfg *Config) {
			cfg.Delegate = app
			cfg.PushPullInterval = 30 * time.Second
		})
		app.broadcast("status")
		time.Sleep(90 * time.Second)

		survivors := nodes[:4]
		c.vanish(nodes[4])
		waitUntil(t, 6*time.Minute, "all survivors have removed n5", func() bool {
			return !slices.ContainsFunc(survivors, func(m *Memberlist) bool { return m.Member("n5") != nil })
		})
		for name, trace := range traces {
			require.Zero(t, trace.countTransitions(StateDead, localNodeNames(survivors)...), name)
		}
	})
}

// A node joins while most hosts have vanished, and no peer can send it a packet, which would reveal
// the kind of its transport. It still sends those hosts only the first ping of each probe.
func TestDialCheckAppliesBeforeFirstPacket(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := &sharedSenderCluster{testCluster: newTestCluster(t)}
		nodes := c.grow(4, c.configure)
		c.vanish(nodes[1:]...)
		own := &sharedSenderCluster{testCluster: c.testCluster} // counts only the new node's packets
		own.vanish(nodes[1:]...)
		c.vanished.Store("new", true) // keeps the seed's packets from the new node
		joinNode(t, c.addNode("new", own.configure), nodes[0])

		const numProbes = 6
		time.Sleep(2 * 5 * time.Second) // until the first probe has missed its ack
		own.numWasted.Store(0)
		time.Sleep(numProbes * 5 * time.Second)
		require.LessOrEqual(t, own.numWasted.Load(), int32(numProbes))
	})
}

// A restarted node finds its name at the address of its former process, whose host has vanished.
func TestDialCheckPrecedesPingToFormerAddress(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := &sharedSenderCluster{testCluster: newTestCluster(t)}
		nodes := c.grow(3, c.configure)
		require.NoError(t, nodes[2].Shutdown())
		own := &sharedSenderCluster{testCluster: c.testCluster} // counts only the new node's packets
		own.vanished.Store("n3", true)
		restarted := c.addNode("n3", own.configure)
		joinNode(t, restarted, nodes[0])
		time.Sleep(time.Minute)
		require.Zero(t, own.numWasted.Load())
		require.Equal(t, restarted.LocalNode().Address(), nodes[0].Member("n3").Address())
	})
}

// Without dials, nothing protects the sender, but the checks must not hold up detection for good.
func TestDialCheckDoesNotPreventDetectionIfAllDialsFail(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := &sharedSenderCluster{testCluster: newTestCluster(t)}
		nodes, traces := c.growRecorded(6, c.configure)
		time.Sleep(2 * time.Minute)
		c.dialsHang.Store(true)
		c.vanish(nodes[5])
		waitUntil(t, 10*time.Minute, "the vanished host is declared dead", func() bool {
			return traces["n1"].countTransitions(StateDead, "n6") > 0
		})
	})
}

// Even acks that always follow the first retransmission are not a reason to dial.
func TestDialCheckIsAbsentFromHealthyCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := &sharedSenderCluster{testCluster: newTestCluster(t)}
		c.grow(2, c.configure, func(cfg *Config) { cfg.PushPullInterval = 0 })
		c.network.SetLatency(600*time.Millisecond, 0)
		time.Sleep(2 * time.Minute)
		c.numDials.Store(0)
		time.Sleep(time.Minute)
		require.Zero(t, c.numDials.Load())
	})
}

func TestDialCheckIsAbsentOverUDP(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := &sharedSenderCluster{testCluster: newTestCluster(t), reportsUDP: true}
		nodes := c.grow(3, c.configure, func(cfg *Config) { cfg.PushPullInterval = 0 })
		time.Sleep(time.Minute)
		c.numDials.Store(0)
		require.NoError(t, nodes[2].Shutdown())
		time.Sleep(time.Minute)
		require.Equal(t, 2, nodes[0].NumMembers())
		require.Zero(t, c.numDials.Load())
	})
}

// A transport that does not report the source of its packets is not known to use connections.
func TestDialCheckEndsWithPacketWithoutSource(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		gate := newTestCluster(t).addNode("n1").outbound.gate
		gate.noteSource(nil)
		require.False(t, gate.usesConnections.Load())
		gate.noteSource(&net.TCPAddr{})
		gate.noteSource(nil)
		require.True(t, gate.usesConnections.Load())
	})
}

func TestDialCheckPrecedesReconnectPings(t *testing.T) {
	for _, blockingUDP := range []bool{false, true} {
		runBubble(t, func(t *testing.T) {
			c := &sharedSenderCluster{testCluster: newTestCluster(t), reportsUDP: blockingUDP, blocks: blockingUDP}
			nodes := c.grow(2, c.configure)
			time.Sleep(time.Minute)
			c.vanish(nodes[1])
			time.Sleep(3 * time.Minute)
			c.numWasted.Store(0)
			c.numDials.Store(0)
			time.Sleep(10 * time.Minute)
			require.Zero(t, c.numWasted.Load())
			require.Positive(t, c.numDials.Load(), "reconnect attempts must continue")
		})
	}
}

// A node whose sender is stuck can neither ack nor refute. It stays a member for the maximum
// suspicion timeout, but no longer.
func TestDialCheckPostponesDeathOfCongestedNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := &sharedSenderCluster{testCluster: newTestCluster(t)}
		nodes, traces := c.growRecorded(5, c.configure, func(cfg *Config) { cfg.PushPullInterval = 0 })
		time.Sleep(2 * time.Minute)
		c.vanished.Store("gone", true)
		for range 100 {
			require.NoError(t, nodes[4].SendToAddress(Address{Addr: "127.0.0.1:99", Name: "gone"}, []byte("x")))
		}
		time.Sleep(110 * time.Second)
		require.Zero(t, traces["n1"].countTransitions(StateDead, "n5"))
		time.Sleep(50 * time.Second)
		require.Positive(t, traces["n1"].countTransitions(StateDead, "n5"))
	})
}

// The first dial hangs, as it does when its segment is lost. A later packet starts another dial.
func TestDialCheckDoesNotWaitForHangingDial(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := &sharedSenderCluster{testCluster: newTestCluster(t)}
		gate := c.addNode("n1", c.configure).outbound.gate
		var numReceived atomic.Int32
		receiver := c.addNode("n2", c.configure, func(cfg *Config) {
			cfg.Delegate = &hookDelegate{msg: func([]byte) { numReceived.Add(1) }}
		})
		to := receiver.LocalNode().FullAddress()
		packet := queuedPacket{buf: []byte{byte(userMsg), 'x'}}
		c.dialsHang.Store(true)
		for range 2 {
			require.True(t, gate.applyRule(to, packet, dialFirst))
		}
		time.Sleep(gate.config.slowThreshold())
		require.EqualValues(t, 1, c.numDials.Load(), "simultaneous packets share a dial")
		require.Zero(t, numReceived.Load())

		c.dialsHang.Store(false)
		require.True(t, gate.applyRule(to, packet, dialFirst))
		synctest.Wait()
		require.EqualValues(t, 3, numReceived.Load())
	})
}

func TestDialCheckLimitsDialsAndHeldPackets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := &sharedSenderCluster{testCluster: newTestCluster(t)}
		const depth = 8
		gate := c.addNode("n1", c.configure, func(cfg *Config) { cfg.HandoffQueueDepth = depth }).outbound.gate
		c.dialsHang.Store(true)
		for i := range 2 * maxDialChecks {
			to := Address{Addr: "127.0.0.1:99", Name: fmt.Sprint(i)}
			for range 2 * depth {
				require.Equal(t, i < maxDialChecks, gate.applyRule(to, queuedPacket{buf: []byte("x")}, dialFirst))
			}
		}
		synctest.Wait()
		require.EqualValues(t, maxDialChecks, c.numDials.Load())
		require.Equal(t, depth*maxDialChecks, gate.numHeld())

		time.Sleep(time.Minute)
		gate.applyRule(Address{}, queuedPacket{}, dialNever)
		require.Zero(t, gate.numHeld())
		require.Zero(t, gate.numBytes)
		require.Nil(t, gate.peers)
	})
}

func TestDialCheckPassesOnlyIfPacketsWouldNotBlock(t *testing.T) {
	gate := &dialGate{nodeDeps: nodeDeps{config: DefaultLANConfig()}}
	require.True(t, gate.passes(dialGone, time.Second, nil))
	require.True(t, gate.passes(dialFirst, 0, syscall.ECONNREFUSED))
	require.True(t, gate.passes(dialGone, 0, os.ErrPermission))
	require.False(t, gate.passes(dialGone, 0, syscall.ECONNREFUSED))
	require.False(t, gate.passes(dialFirst, time.Second, os.ErrPermission))
	require.False(t, gate.passes(dialFirst, 0, os.ErrDeadlineExceeded))
	require.False(t, gate.passes(dialFirst, 0, syscall.EHOSTUNREACH))
	require.False(t, gate.passes(dialFirst, 0, errnoHostDown))
}

// Behind NAT, a custom transport may receive only the acks that go to the source of a ping, so a
// leave must ask for such an ack even if no packet has arrived yet.
func TestDialCheckAssumptionDoesNotRedirectAcks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("m", routeByAddress)
		p := c.addFakePeer("p", nil)
		p.servePushPulls(func(s receivedPushPull) []byte { return p.encodePushPull(s.join, nil, p.selfEntry()) })
		_, err := m.Join([]string{p.transport.addr.String()})
		require.NoError(t, err)
		require.NoError(t, m.Leave(5*time.Second))
		require.True(t, slices.ContainsFunc(p.received(pingMsg), func(msg receivedMessage) bool {
			var probe ping
			return probe.decode(msg.body) == nil && len(probe.SourceAddr) == 0
		}))
	})
}
