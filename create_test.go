package memberlist

// This file tests how Create starts a node, and what it cleans up after a failure.

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A peer that opens a stream to a node that is still in Create waits until the node is ready, and
// then learns about it.
func TestCreateDelaysStreamsUntilNodeIsAnnounced(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		other := c.addNode("other")
		cfg := c.config("slow")
		cfg.Alive = aliveFunc(func(n *Node) error {
			if n.Name == cfg.Name {
				time.Sleep(time.Second)
			}
			return nil
		})
		addr := cfg.Transport.(*MockTransport).addr.String()
		joined := make(chan []string, 1)
		time.AfterFunc(500*time.Millisecond, func() {
			_, err := other.Join([]string{addr})
			require.NoError(t, err)
			joined <- memberNames(other)
		})
		c.start(cfg)
		require.Equal(t, []string{"other", "slow"}, <-joined)
	})
}

// As soon as the methods of a node that is still in Create start to work, LocalNode must work too.
func TestCreateSetsLocalNodeBeforeMethodsWork(t *testing.T) {
	cfg := newTestCluster(t).config("n1")
	attached, seen := new(Broadcaster), make(chan *Node, 1)
	// NotifyAlive is the last callback before the node announces itself.
	cfg.Delegate, cfg.Alive = attached, aliveFunc(func(*Node) error {
		m := attached.attached.Load().node
		m.broadcasts.mu.Lock() // delays the announcement
		time.AfterFunc(20*time.Millisecond, m.broadcasts.mu.Unlock)
		go func() {
			<-m.lifecycle.started
			seen <- m.LocalNode()
		}()
		return nil
	})
	m, err := Create(cfg)
	require.NoError(t, err)
	require.NotNil(t, <-seen)
	require.NoError(t, m.Shutdown())
}

// If a node is shut down before it has announced itself, streams that are waiting for it fail
// immediately.
func TestShutdownReleasesStreamsWaitingForCreate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		other := c.addNode("other")
		cfg := c.config("hangs")
		attached := new(Broadcaster)
		release := make(chan struct{})
		cfg.Delegate, cfg.Alive = attached, aliveFunc(func(*Node) error { <-release; return nil })
		addr := cfg.Transport.(*MockTransport).addr.String()
		time.AfterFunc(time.Second, func() { _ = attached.attached.Load().node.Shutdown() })
		failed := make(chan time.Duration, 1)
		go func() {
			failed <- measureDuration(func() {
				_, err := other.Join([]string{addr})
				require.Error(t, err)
			})
			close(release)
		}()
		_, _ = Create(cfg)
		require.Equal(t, time.Second, <-failed)
	})
}

func TestCreateFailureLeaksNothing(t *testing.T) {
	errNoAddress := errors.New("no address today")
	_, otherNetwork, _ := net.ParseCIDR("10.0.0.0/8")
	for name, test := range map[string]struct {
		change func(*Config, *advertisingTransport)
		want   error
		text   string
		opened bool // whether Create gets as far as calling FinalAdvertiseAddr
	}{
		"version": {
			change: func(cfg *Config, _ *advertisingTransport) { cfg.ProtocolVersion = 0 },
			want:   ErrVersion, text: "protocol version '0' too low. Must be in range: [1, 5]",
		},
		"key": {
			change: func(cfg *Config, _ *advertisingTransport) { cfg.SecretKey = []byte("short") },
			want:   errKeySize, text: "key size must be 16, 24 or 32 bytes",
		},
		"label": {
			change: func(cfg *Config, _ *advertisingTransport) { cfg.Label = string(bytes.Repeat([]byte("x"), 256)) },
			want:   ErrTooLarge, text: `could not use "` + string(bytes.Repeat([]byte("x"), 256)) + `" as a label: too long`,
		},
		"address": {
			change: func(_ *Config, a *advertisingTransport) { a.err = errNoAddress },
			want:   errNoAddress, text: "failed to get final advertise address: no address today", opened: true,
		},
		"meta": {
			change: func(cfg *Config, _ *advertisingTransport) {
				cfg.Delegate = &hookDelegate{meta: func() []byte { return make([]byte, MetaMaxSize+1) }}
			},
			want: ErrTooLarge, text: "Node meta data provided is longer than the limit", opened: true,
		},
		// In v0.7.0, Create succeeds in this case but the local node is missing.
		"allowed networks": {
			change: func(cfg *Config, _ *advertisingTransport) { cfg.CIDRsAllowed = []net.IPNet{*otherNetwork} },
			want:   ErrRejected, text: "127.0.0.1 is not allowed: this node's address is outside Config.CIDRsAllowed",
			opened: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				cfg := c.config("n1")
				a := useAdvertisingTransport(cfg)
				test.change(cfg, a)
				m, err := Create(cfg)
				require.Nil(t, m)
				require.ErrorIs(t, err, test.want)
				require.ErrorContains(t, err, test.text)
				synctest.Wait()
				require.Empty(t, bubbleGoroutines())
				require.Equal(t, test.opened, a.numCalls.Load() > 0)
				require.Zero(t, a.numShutdowns.Load(), "Create must not shut down the caller's transport")
			})
		})
	}
}

// Create passes the local node to the AliveDelegate and then delivers its join event, both before
// it returns. The node starts at incarnation 1.
func TestCreateAnnouncesLocalNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		cfg := c.config("n1")
		cfg.AdvertiseAddr, cfg.AdvertisePort = "10.9.8.7", 1234
		cfg.GossipInterval = 0
		a := useAdvertisingTransport(cfg)
		a.ip, a.port = net.IP{10, 9, 8, 7}, 1234
		var order []string
		cfg.Delegate = &hookDelegate{meta: func() []byte { order = append(order, "NodeMeta"); return []byte("mine") }}
		cfg.Alive = aliveFunc(func(n *Node) error {
			order = append(order, "NotifyAlive "+n.Name+" "+n.Address()+" "+string(n.Meta))
			return nil
		})
		events := &eventRecorder{hook: func(kind string, n *Node) { order = append(order, kind+" "+n.Name) }}
		cfg.Events = events
		m := c.start(cfg)
		require.Equal(t, []string{"NodeMeta", "NotifyAlive n1 10.9.8.7:1234 mine", "join n1"}, order)
		require.Equal(t, "10.9.8.7:1234", a.calledWith.Load())

		n := m.LocalNode()
		require.Equal(t, "10.9.8.7:1234", n.Address())
		requireLen(t, n.Addr, 4, "the address must keep the form that the transport returned (W72)")
		require.Equal(t, "mine", string(n.Meta))
		require.Equal(t, []byte{1, 5, 2, 0, 0, 0}, cfg.BuildVsnArray())
		require.Equal(t, []*Node{n}, m.Members())
		require.Equal(t, uint32(1), incarnationOf(m, "n1"))

		// The local node's alive message stays queued until there is a peer to send it to.
		p := c.addFakePeer("p", nil)
		p.announceTo(m)
		p.send(m, (&ping{SeqNo: 5, Node: borrow("n1"), SourceNode: borrow("p")}).appendTo(nil))
		synctest.Wait()
		requireLen(t, p.received(ackMsg), 1)
		announced := false
		for _, h := range p.received(aliveMsg) {
			var msg alive
			err := msg.decode(h.body)
			require.NoError(t, err)
			announced = announced || msg.Node.equals("n1") && msg.Incarnation == 1 && string(msg.Meta) == "mine"
		}
		require.True(t, announced)
	})
}

func TestCreateWarnsOfUnencryptedPublicAddress(t *testing.T) {
	const warning = "Binding to public address without encryption!"
	for name, test := range map[string]struct {
		ip   net.IP
		key  []byte
		want int
	}{
		"public":            {ip: net.IP{8, 8, 8, 8}, want: 1},
		"public IPv6":       {ip: net.ParseIP("2600::1"), want: 1},
		"public, encrypted": {ip: net.IP{8, 8, 8, 8}, key: make([]byte, 16)},
		"private":           {ip: net.IP{10, 0, 0, 1}},
		"private, 16 bytes": {ip: net.ParseIP("192.168.1.1")},
		"loopback":          {ip: net.IP{127, 0, 0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				cfg := c.config("n1")
				a := useAdvertisingTransport(cfg)
				a.ip, a.port = test.ip, 7946
				cfg.SecretKey = test.key
				lines := new(logBuffer)
				cfg.LogOutput = lines
				c.start(cfg)
				requireLen(t, lines.containing("[WARN] memberlist: ", warning), test.want)
			})
		})
	}
}

// A transport belongs to a single node and is closed when that node shuts down.
func TestCreateRejectsClosedOrUsedTransport(t *testing.T) {
	transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}})
	require.NoError(t, err)
	first, second := loopbackConfig("n1"), loopbackConfig("n2")
	first.Transport, second.Transport = transport, transport
	longPingTimeout(first)
	m := createOnLoopback(t, first)
	_, err = Create(second)
	require.ErrorIs(t, err, errTransportInUse)
	_, err = m.Ping("n1", &net.UDPAddr{IP: m.LocalNode().Addr, Port: int(m.LocalNode().Port)})
	require.NoError(t, err, "the node that owns the transport must keep working")
	require.NoError(t, m.Shutdown())
	_, err = Create(second)
	require.ErrorIs(t, err, net.ErrClosed)
}

func TestCreateRejectsClosedInMemoryTransport(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		cfg := c.config("n1")
		require.NoError(t, c.start(cfg).Shutdown())
		_, err := Create(cfg)
		require.ErrorIs(t, err, net.ErrClosed)

		cfg = c.config("n2")
		cfg.Transport = &channelClosingTransport{cfg.Transport, make(chan *Packet), make(chan net.Conn)}
		require.NoError(t, c.start(cfg).Shutdown(), "a transport may close its channels")
		_, err = Create(cfg)
		require.ErrorIs(t, err, net.ErrClosed)
		synctest.Wait()
		require.Empty(t, bubbleGoroutines())
	})
}

// A Config can be reused, both for further nodes that run alongside the first and have their own
// delegates, and after Shutdown.
//
// The test is not parallel, because a child process that another test is starting holds a copy of
// every socket until it calls exec, which would keep the released port bound.
func TestConfigIsReusable(t *testing.T) {
	cfg := DefaultLocalConfig()
	cfg.BindAddr, cfg.BindPort, cfg.LogOutput = ownLoopbackIP(), 0, io.Discard
	cfg.TCPTimeout = waitLimit
	cfg.SecretKey = []byte("a key of 16 byte")
	var nodes []*Memberlist
	var recorders []*eventRecorder
	for _, name := range []string{"a", "b", "c"} {
		events := new(eventRecorder)
		cfg.Name, cfg.Events = name, events
		m, err := Create(cfg)
		require.NoError(t, err)
		defer m.Shutdown()
		require.Equal(t, cfg.BindPort, int(m.LocalNode().Port), "the bound port must be written back to the Config")
		require.NotNil(t, cfg.Keyring)
		if nodes = append(nodes, m); len(nodes) > 1 {
			_, err := m.Join([]string{nodes[0].LocalNode().Address()})
			require.NoError(t, err)
			// Join can return before the seed has merged the state.
			require.Eventually(t, func() bool { return nodes[0].NumMembers() == len(nodes) }, waitLimit, time.Millisecond)
		}
		recorders = append(recorders, events)
	}
	var delivered []string
	require.Eventually(t, func() bool {
		delivered = append(delivered, recorders[0].take()...)
		return len(delivered) >= 3 && nodes[0].events.numQueued() == 0
	}, waitLimit, time.Millisecond)
	require.Equal(t, []string{"join a", "join b", "join c"}, delivered)
	require.Contains(t, recorders[2].take(), "join c")
	require.NoError(t, nodes[2].Close())
	port := cfg.BindPort
	m, err := Create(cfg)
	require.NoError(t, err)
	defer m.Shutdown()
	require.Equal(t, port, cfg.BindPort, "the port must be free again")
}

// The same seed yields the same timing, so a failure that depends on the nodes' random numbers can
// be reproduced.
func TestRandomSeedReproducesProbeTimes(t *testing.T) {
	t.Parallel()
	firstProbeDelay := func(seed uint64) (after time.Duration) {
		runBubble(t, func(t *testing.T) {
			c := newTestCluster(t)
			c.seed = seed
			m, p := c.addNode("m"), c.addFakePeer("p", nil)
			p.announceTo(m)
			start := time.Now()
			waitUntil(t, time.Minute, "p is pinged", func() bool { return len(p.received(pingMsg)) > 0 })
			after = p.received(pingMsg)[0].at.Sub(start)
		})
		return after
	}
	require.Equal(t, firstProbeDelay(1), firstProbeDelay(1))
	require.NotEqual(t, firstProbeDelay(1), firstProbeDelay(2))
}
