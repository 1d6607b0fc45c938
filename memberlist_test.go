package memberlist

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sean-/seed"
	"github.com/stretchr/testify/require"
)

// ownNetwork is set to the name of the test in a process that has a network of its own.
const ownNetwork = "MEMBERLIST_TEST_NETWORK"

// TestMain fails the run when a goroutine of this package is left at its end:
// every one has an owner that joins it.
func TestMain(m *testing.M) {
	seed.MustInit() // keeps the module in go.mod, as in that of hashicorp/memberlist
	flag.Parse()
	if os.Getenv(ownNetwork) == "" { // there, a test has a hosts file of its own, and this one would be remembered
		_, _ = net.LookupHost("localhost") // the first lookup makes a channel, which must not belong to a bubble
	}
	if flag.Lookup("test.bench").Value.String() == "" {
		debug.SetGCPercent(400) // the tests make much garbage and keep little
		if cores := strconv.Itoa(runtime.GOMAXPROCS(0)); flag.Lookup("test.parallel").Value.String() == cores {
			_ = flag.Set("test.parallel", strconv.Itoa(2*runtime.GOMAXPROCS(0))) // some wait for each other
		}
	}
	code := m.Run()
	if leaked := leakedGoroutines(time.Second); len(leaked) > 0 && code == 0 {
		fmt.Fprintf(os.Stderr, "%d goroutines were left behind:\n\n%s\n", len(leaked), strings.Join(leaked, "\n\n"))
		code = 1
	}
	os.Exit(code)
}

// leakedGoroutines returns the stacks of the goroutines that run or were
// started by code of this package, except the caller's. It looks again until
// there are none or timeout has run out, since some are just about to end.
func leakedGoroutines(timeout time.Duration) []string {
	pause := time.NewTicker(10 * time.Millisecond)
	defer pause.Stop()
	for deadline := time.Now().Add(timeout); ; <-pause.C {
		leaked := packageGoroutines(allStacks())
		if len(leaked) == 0 || time.Now().After(deadline) {
			return leaked
		}
	}
}

// allStacks is the stack of every goroutine, the caller's first.
func allStacks() string {
	for size := 1 << 20; ; size *= 4 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			return string(buf[:n])
		}
	}
}

// packageGoroutines picks those stacks that mention a function of this package.
func packageGoroutines(stacks string) []string {
	const pkg = "github.com/memberlist/memberlist."
	_, others, _ := strings.Cut(stacks, "\n\n")
	var found []string
	for stack := range strings.SplitSeq(others, "\n\n") {
		if strings.Contains(stack, pkg) {
			found = append(found, strings.TrimSpace(stack))
		}
	}
	return found
}

func TestLeakedGoroutinesAreFound(t *testing.T) {
	const origin = "created by github.com/memberlist/memberlist.TestLeakedGoroutinesAreFound"
	stop := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		<-stop
	}()
	found := strings.Join(packageGoroutines(allStacks()), "\n\n")
	close(stop)
	<-ended
	if !strings.Contains(found, origin) {
		t.Fatalf("a running goroutine is not among those found:\n%s", found)
	}
}

// advertiser is a transport whose advertised address a test decides about, and
// which counts what it is asked for.
type advertiser struct {
	*MockTransport
	ip        net.IP
	port      int
	err       error
	asked     atomic.Int32
	askedWith atomic.Value // "ip:port"
	shutdowns atomic.Int32
}

func (a *advertiser) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	a.asked.Add(1)
	a.askedWith.Store(fmt.Sprintf("%s:%d", ip, port))
	if a.err != nil || a.ip != nil {
		return a.ip, a.port, a.err
	}
	return a.MockTransport.FinalAdvertiseAddr(ip, port)
}

func (a *advertiser) Shutdown() error {
	a.shutdowns.Add(1)
	return a.MockTransport.Shutdown()
}

// advertise puts an advertiser around the transport of a configuration.
func advertise(cfg *Config) *advertiser {
	a := &advertiser{MockTransport: cfg.Transport.(*MockTransport)}
	cfg.Transport = a
	return a
}

// Who opens a stream to a node that is still in Create waits for the node, and then learns of it.
func TestStreamsWaitUntilTheNodeIsIntroduced(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		other := c.node("other")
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

// When the methods of a node that is still in Create begin to work, LocalNode does too.
func TestLocalNodeIsThereWhenMethodsWork(t *testing.T) {
	cfg := newMesh(t).config("n1")
	attached, seen := new(Broadcaster), make(chan *Node, 1)
	cfg.Delegate, cfg.Alive = attached, aliveFunc(func(*Node) error { // the last callback before
		m := attached.to.Load().node
		m.broadcasts.mu.Lock() // which holds up the introduction
		time.AfterFunc(20*time.Millisecond, m.broadcasts.mu.Unlock)
		go func() {
			<-m.life.known
			seen <- m.LocalNode()
		}()
		return nil
	})
	m, err := Create(cfg)
	require.NoError(t, err)
	require.NotNil(t, <-seen)
	require.NoError(t, m.Shutdown())
}

// If the node is shut down before it is introduced, those who wait for it are told at once.
func TestShutdownReleasesStreamsThatWaitForTheIntroduction(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		other := c.node("other")
		cfg := c.config("hangs")
		attached := new(Broadcaster)
		release := make(chan struct{})
		cfg.Delegate, cfg.Alive = attached, aliveFunc(func(*Node) error { <-release; return nil })
		addr := cfg.Transport.(*MockTransport).addr.String()
		time.AfterFunc(time.Second, func() { _ = attached.to.Load().node.Shutdown() })
		failed := make(chan time.Duration, 1)
		go func() {
			failed <- duration(func() {
				_, err := other.Join([]string{addr})
				require.Error(t, err)
			})
			close(release)
		}()
		_, _ = Create(cfg)
		require.Equal(t, time.Second, <-failed)
	})
}

func TestFailedCreateLeavesNothingBehind(t *testing.T) {
	errNoAddress := errors.New("no address today")
	_, elsewhere, _ := net.ParseCIDR("10.0.0.0/8")
	for name, test := range map[string]struct {
		change func(*Config, *advertiser)
		want   error
		text   string
		opened bool // whether the transport is asked for its address
	}{
		"version": {
			change: func(cfg *Config, _ *advertiser) { cfg.ProtocolVersion = 0 },
			want:   ErrVersion, text: "protocol version '0' too low. Must be in range: [1, 5]",
		},
		"key": {
			change: func(cfg *Config, _ *advertiser) { cfg.SecretKey = []byte("short") },
			want:   errKeySize, text: "key size must be 16, 24 or 32 bytes",
		},
		"label": {
			change: func(cfg *Config, _ *advertiser) { cfg.Label = string(bytes.Repeat([]byte("x"), 256)) },
			want:   ErrTooLarge, text: `could not use "` + string(bytes.Repeat([]byte("x"), 256)) + `" as a label: too long`,
		},
		"address": {
			change: func(_ *Config, a *advertiser) { a.err = errNoAddress },
			want:   errNoAddress, text: "failed to get final advertise address: no address today", opened: true,
		},
		"meta": {
			change: func(cfg *Config, _ *advertiser) {
				cfg.Delegate = &hooks{meta: func() []byte { return make([]byte, MetaMaxSize+1) }}
			},
			want: ErrTooLarge, text: "Node meta data provided is longer than the limit", opened: true,
		},
		// In v0.7.0 these two succeed without a local node.
		"allowed networks": {
			change: func(cfg *Config, _ *advertiser) { cfg.CIDRsAllowed = []net.IPNet{*elsewhere} },
			want:   ErrRejected, text: "127.0.0.1 is not allowed: this node's address is in none of Config.CIDRsAllowed", opened: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				cfg := c.config("n1")
				a := advertise(cfg)
				test.change(cfg, a)
				m, err := Create(cfg)
				require.Nil(t, m)
				require.ErrorIs(t, err, test.want)
				require.ErrorContains(t, err, test.text)
				synctest.Wait()
				require.Empty(t, bubbleGoroutines())
				require.Equal(t, test.opened, a.asked.Load() > 0)
				require.Zero(t, a.shutdowns.Load(), "the transport is the caller's")
			})
		})
	}
}

// Create asks about this node first, tells of it before it returns, and starts
// with incarnation 1.
func TestCreateIntroducesTheOwnNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		cfg := c.config("n1")
		cfg.AdvertiseAddr, cfg.AdvertisePort = "10.9.8.7", 1234
		cfg.GossipInterval = 0
		a := advertise(cfg)
		a.ip, a.port = net.IP{10, 9, 8, 7}, 1234
		var order []string
		cfg.Delegate = &hooks{meta: func() []byte { order = append(order, "NodeMeta"); return []byte("mine") }}
		cfg.Alive = aliveFunc(func(n *Node) error {
			order = append(order, "NotifyAlive "+n.Name+" "+n.Address()+" "+string(n.Meta))
			return nil
		})
		events := &trace{hook: func(kind string, n *Node) { order = append(order, kind+" "+n.Name) }}
		cfg.Events = events
		m := c.start(cfg)
		require.Equal(t, []string{"NodeMeta", "NotifyAlive n1 10.9.8.7:1234 mine", "join n1"}, order)
		require.Equal(t, "10.9.8.7:1234", a.askedWith.Load())

		n := m.LocalNode()
		require.Equal(t, "10.9.8.7:1234", n.Address())
		requireLen(t, n.Addr, 4, "the form that the transport chose stays (W72)")
		require.Equal(t, "mine", string(n.Meta))
		require.Equal(t, []byte{1, 5, 2, 0, 0, 0}, cfg.BuildVsnArray())
		require.Equal(t, []*Node{n}, m.Members())
		require.Equal(t, uint32(1), incarnationOf(m, "n1"))

		// This node's alive message waits for somebody to go to.
		p := c.puppet("p", nil)
		p.introduce(m)
		p.send(m, (&ping{SeqNo: 5, Node: borrow("n1"), SourceNode: borrow("p")}).appendTo(nil))
		synctest.Wait()
		requireLen(t, p.heard(ackMsg), 1)
		eventSeq := false
		for _, h := range p.heard(aliveMsg) {
			var says alive
			err := says.decode(h.body)
			require.NoError(t, err)
			eventSeq = eventSeq || says.Node.is("n1") && says.Incarnation == 1 && string(says.Meta) == "mine"
		}
		require.True(t, eventSeq)
	})
}

func TestPublicAddressWithoutEncryptionIsWarnedOf(t *testing.T) {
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
				c := newMesh(t)
				cfg := c.config("n1")
				a := advertise(cfg)
				a.ip, a.port = test.ip, 7946
				cfg.SecretKey = test.key
				lines := new(logLines)
				cfg.LogOutput = lines
				c.start(cfg)
				requireLen(t, lines.with("[WARN] memberlist: ", warning), test.want)
			})
		})
	}
}

// nameless hides that a transport takes names.
type nameless struct{ Transport }

// ---- on real sockets ----

// loopback is a silent configuration on 127.0.0.1 and a port of the system's choice. Its
// timeout is for a busy machine.
func loopback(name string) *Config {
	cfg := DefaultLocalConfig()
	cfg.Name = name
	cfg.BindAddr, cfg.BindPort = "127.0.0.1", 0
	cfg.LogOutput = io.Discard
	cfg.TCPTimeout = waitLimit
	return cfg
}

func createOnLoopback(t *testing.T, cfg *Config) *Memberlist {
	t.Helper()
	m, err := Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = m.Shutdown() })
	return m
}

// A transport belongs to one node, and ends with it.
func TestCreateRefusesATransportThatIsClosedOrInUse(t *testing.T) {
	transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}})
	require.NoError(t, err)
	first, second := loopback("n1"), loopback("n2")
	first.Transport, second.Transport = transport, transport
	m := createOnLoopback(t, first)
	_, err = Create(second)
	require.ErrorIs(t, err, errTransportInUse)
	_, err = m.Ping("n1", &net.UDPAddr{IP: m.LocalNode().Addr, Port: int(m.LocalNode().Port)})
	require.NoError(t, err, "the node that has the transport goes on")
	require.NoError(t, m.Shutdown())
	_, err = Create(second)
	require.ErrorIs(t, err, net.ErrClosed)
}

// closedChannels is a transport that closes its channels in Shutdown and knows
// nothing else of it.
type closedChannels struct {
	Transport
	packets chan *Packet
	streams chan net.Conn
}

func (c *closedChannels) PacketCh() <-chan *Packet  { return c.packets }
func (c *closedChannels) StreamCh() <-chan net.Conn { return c.streams }

func (c *closedChannels) Shutdown() error {
	close(c.packets)
	close(c.streams)
	return nil
}

func TestCreateOnAClosedTransportInMemoryIsAnError(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		cfg := c.config("n1")
		require.NoError(t, c.start(cfg).Shutdown())
		_, err := Create(cfg)
		require.ErrorIs(t, err, net.ErrClosed)

		cfg = c.config("n2")
		cfg.Transport = &closedChannels{cfg.Transport, make(chan *Packet), make(chan net.Conn)}
		require.NoError(t, c.start(cfg).Shutdown(), "channels may be closed")
		_, err = Create(cfg)
		require.ErrorIs(t, err, net.ErrClosed)
		synctest.Wait()
		require.Empty(t, bubbleGoroutines())
	})
}

// A Config can be used again: for a second node beside the first one, with delegates of its own, and after Shutdown.
func TestConfigCanBeUsedAgain(t *testing.T) {
	t.Parallel()
	cfg := DefaultLocalConfig()
	cfg.BindAddr, cfg.BindPort, cfg.LogOutput = "127.0.0.1", 0, io.Discard
	cfg.SecretKey = []byte("a key of 16 byte")
	var nodes []*Memberlist
	var told []*trace
	for _, name := range []string{"a", "b", "c"} {
		events := new(trace)
		cfg.Name, cfg.Events = name, events
		m, err := Create(cfg)
		require.NoError(t, err)
		defer m.Shutdown()
		require.Equal(t, cfg.BindPort, int(m.LocalNode().Port), "it is written back")
		require.NotNil(t, cfg.Keyring)
		if nodes = append(nodes, m); len(nodes) > 1 {
			_, err := m.Join([]string{nodes[0].LocalNode().Address()})
			require.NoError(t, err)
		}
		told = append(told, events)
	}
	require.Eventually(t, func() bool { return nodes[0].NumMembers() == 3 && nodes[0].events.waiting() == 0 }, 10*time.Second, time.Millisecond)
	require.Equal(t, []string{"join a", "join b", "join c"}, told[0].take())
	require.Contains(t, told[2].take(), "join c")
	require.NoError(t, nodes[2].Close())
	port := cfg.BindPort
	m, err := Create(cfg)
	require.NoError(t, err)
	defer m.Shutdown()
	require.Equal(t, port, cfg.BindPort, "the port is free again")
}
