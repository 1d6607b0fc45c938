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
	"slices"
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

// A node that its own delegate refuses runs, but takes no part, and no method of
// it panics. Serf relies on Create succeeding then.
func TestNodeRefusedByItsOwnDelegateStandsAside(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cfg := newMesh(t).config("n1")
		veto := true
		cfg.Alive = aliveFunc(func(*Node) error {
			if veto {
				return errors.New("not this one")
			}
			return nil
		})
		m, err := Create(cfg)
		require.NoError(t, err)
		defer m.Shutdown()
		require.Empty(t, m.Members())
		require.Equal(t, "n1", m.LocalNode().Name)
		require.ErrorIs(t, m.UpdateNode(time.Second), ErrRejected)
		require.NoError(t, m.Leave(time.Second))
		veto = false
		_, err = m.Join([]string{"127.0.0.1:99"})
		require.Error(t, err)
		requireLen(t, m.Members(), 1)
	})
}

func TestLongestMetaAndLabelAreAccepted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		meta := bytes.Repeat([]byte("m"), MetaMaxSize)
		nodes := newMesh(t).grow(2, func(cfg *Config) {
			cfg.Delegate = &hooks{meta: func() []byte { return meta }}
			cfg.Label = string(bytes.Repeat([]byte("x"), LabelMaxSize))
		})
		require.Equal(t, meta, statusOf(nodes[0], "n2").Node.Meta)
	})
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

func TestNoDelegateNoMeta(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newMesh(t).node("n1")
		require.Nil(t, m.LocalNode().Meta)
		require.NoError(t, m.UpdateNode(time.Second))
		require.Nil(t, m.LocalNode().Meta)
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

func TestTransportWithoutNamesIsWrapped(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		nodes := c.grow(3, func(cfg *Config) {
			cfg.Transport = nameless{cfg.Transport}
			cfg.LogOutput = lines
		})
		requireLen(t, lines.with("[DEBUG] memberlist: ", "not a NodeAwareTransport"), 3)
		require.NoError(t, nodes[0].SendReliable(statusNode(nodes[0], "n2"), []byte("by address")))
	})
}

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

func TestChosenPortIsWrittenBack(t *testing.T) {
	cfg := loopback("n1")
	cfg.AdvertisePort = 4321
	lines := new(logLines)
	cfg.LogOutput = lines
	m := createOnLoopback(t, cfg)
	require.NotZero(t, cfg.BindPort)
	require.Equal(t, cfg.BindPort, cfg.AdvertisePort, "what was set is overwritten")
	require.EqualValues(t, cfg.BindPort, m.LocalNode().Port)
	requireLen(t, lines.with("[DEBUG] memberlist: ", fmt.Sprint("dynamic bind port ", cfg.BindPort)), 1)

	// The same port serves both protocols.
	conn, err := net.Dial("tcp", m.LocalNode().Address())
	require.NoError(t, err)
	require.NoError(t, conn.Close())
	_, err = m.Ping("n1", &net.UDPAddr{IP: m.LocalNode().Addr, Port: cfg.BindPort})
	require.NoError(t, err)
}

func TestPortInUse(t *testing.T) {
	first := loopback("n1")
	createOnLoopback(t, first)
	second := loopback("n2")
	second.BindPort = first.BindPort
	m, err := Create(second)
	require.Nil(t, m)
	require.ErrorContains(t, err, fmt.Sprintf(
		`could not set up network transport: failed to obtain an address: failed to start TCP listener on "127.0.0.1" port %d: `, first.BindPort))
	require.ErrorContains(t, err, "address already in use")
	require.Equal(t, first.BindPort, second.BindPort)
}

// Few programs change AdvertisePort together with BindPort. A port at which nothing listens is not advertised where that
// is certain, and warned of where an address translation may explain it.
func TestAdvertisePort(t *testing.T) {
	const bound = -1
	for _, test := range []struct {
		addr       string
		port, want int
		warned     bool
	}{
		{"127.0.0.1", defaultPort, bound, false},
		{"127.0.0.9", 0, bound, false},
		{"127.0.0.1", 4321, 4321, false},
		{"10.1.2.3", 0, bound, false},
		{"10.1.2.3", 4321, 4321, false},
		{"10.1.2.3", defaultPort, defaultPort, true},
		{"", defaultPort, bound, false},
	} {
		lines := new(logLines)
		cfg := loopback("n1")
		transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}, Logger: quietLogger()})
		require.NoError(t, err)
		cfg.Transport, cfg.BindPort, cfg.LogOutput = transport, defaultPort, lines
		cfg.AdvertiseAddr, cfg.AdvertisePort = test.addr, test.port
		m := createOnLoopback(t, cfg)
		if test.want == bound {
			test.want = transport.GetAutoBindPort()
		}
		require.EqualValues(t, test.want, m.LocalNode().Port, "%v", test)
		require.Equal(t, test.warned, len(lines.with("[WARN]", "set Config.AdvertisePort")) == 1, "%v", test)
	}
}

// The answer to a ping of a node that is no member goes back to where the ping came from, whatever that node advertises.
func TestNodeThatIsNoMemberGetsAnswers(t *testing.T) {
	other := createOnLoopback(t, loopback("n1"))
	cfg := loopback("outsider")
	cfg.AdvertiseAddr, cfg.ProbeInterval = "127.0.0.250", 0 // nobody is there
	transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}, Logger: quietLogger()})
	require.NoError(t, err)
	cfg.Transport, cfg.ProbeTimeout = transport, waitLimit
	cfg.Alive = aliveFunc(func(*Node) error { return errors.New("nobody") })
	m := createOnLoopback(t, cfg)
	_, err = m.PingContext(t.Context(), "", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(other.LocalNode().Port)})
	require.NoError(t, err)
}

func TestAdvertiseAddressThatIsNone(t *testing.T) {
	cfg := loopback("n1")
	cfg.AdvertiseAddr = "nonsense"
	_, err := Create(cfg)
	require.ErrorContains(t, err, `failed to get final advertise address: failed to parse advertise address "nonsense"`)
}

// Everything once on real sockets: joining, messages both ways, an update and a
// departure.
func TestRealSocketsCarryACluster(t *testing.T) {
	t.Parallel()
	events := make(chan NodeEvent, 64)
	got := make(chan string, 16)
	key := bytes.Repeat([]byte{3}, 32)
	var nodes []*Memberlist
	meta := new(metaBox)
	for i := range 3 {
		cfg := loopback(fmt.Sprintf("n%d", i+1))
		cfg.Label, cfg.SecretKey = "real", bytes.Clone(key)
		cfg.RetransmitMult = 8 // so that chance does not leave somebody out
		switch i {
		case 0:
			cfg.Events = &ChannelEventDelegate{Ch: events}
			cfg.Delegate = &hooks{msg: func(msg []byte) { got <- string(msg) }}
		case 2:
			cfg.Delegate = meta
		}
		nodes = append(nodes, createOnLoopback(t, cfg))
	}
	var passed []NodeEvent // read, but not awaited so far
	await := func(kind NodeEventType, name string) *Node {
		t.Helper()
		is := func(e NodeEvent) bool { return e.Event == kind && e.Node.Name == name }
		if i := slices.IndexFunc(passed, is); i >= 0 {
			return passed[i].Node
		}
		limit := time.NewTimer(10 * time.Second)
		defer limit.Stop()
		for {
			select {
			case e := <-events:
				passed = append(passed, e)
				if is(e) {
					return e.Node
				}
			case <-limit.C:
				t.Fatalf("no event %d about %s, only %v", kind, name, passed)
			}
		}
	}
	seed := nodes[0].LocalNode().Address()
	for _, m := range nodes[1:] {
		joined, err := m.Join([]string{seed})
		require.NoError(t, err)
		require.Equal(t, 1, joined)
	}
	await(NodeJoin, "n2")
	await(NodeJoin, "n3")
	require.Equal(t, 3, nodes[0].NumMembers())

	to := nodes[0].LocalNode()
	require.NoError(t, nodes[1].SendBestEffort(to, []byte("packet")))
	require.Equal(t, "packet", <-got)
	require.NoError(t, nodes[1].SendReliable(to, bytes.Repeat([]byte("s"), 1<<20)))
	requireLen(t, <-got, 1<<20)
	rtt, err := nodes[1].Ping("n1", &net.UDPAddr{IP: to.Addr, Port: int(to.Port)})
	require.NoError(t, err)
	require.Positive(t, rtt)

	meta.set("changed")
	require.NoError(t, nodes[2].UpdateNode(10*time.Second))
	require.Equal(t, "changed", string(await(NodeUpdate, "n3").Meta))
	require.NoError(t, nodes[2].Leave(10*time.Second))
	require.Equal(t, StateLeft, await(NodeLeave, "n3").State)
}

// forbidden lets no node exist.
func forbidden(cfg *Config) {
	_, elsewhere, _ := net.ParseCIDR("203.0.113.0/24")
	cfg.CIDRsAllowed = []net.IPNet{*elsewhere}
}

// What goes wrong in Create leaves the transport of the caller as it was: with the
// mistake mended, the same configuration makes a node that is heard and hears.
func TestCreateCanBeTriedAgainWithTheSameTransport(t *testing.T) {
	for name, wrap := range map[string]func(Transport) Transport{
		"in memory": func(t Transport) Transport { return t },
		"foreign":   func(t Transport) Transport { return nameless{t} },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				cfg := c.config("n1")
				cfg.Transport = wrap(cfg.Transport)
				for range 3 {
					forbidden(cfg)
					_, err := Create(cfg)
					require.ErrorIs(t, err, ErrRejected)
				}
				cfg.CIDRsAllowed = nil
				m := c.start(cfg)
				other := c.node("n2")
				joined, err := other.Join([]string{m.LocalNode().Address()})
				require.NoError(t, err)
				require.Equal(t, 1, joined)
				time.Sleep(10 * time.Second)
				require.Equal(t, 2, m.NumMembers())
				require.Equal(t, StateAlive, statusNode(other, "n1").State)
			})
		})
	}
}

func TestCreateCanBeTriedAgainWithTheSameNetTransport(t *testing.T) {
	transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}})
	require.NoError(t, err)
	cfg := loopback("n1")
	cfg.Transport = transport
	forbidden(cfg)
	_, err = Create(cfg)
	require.ErrorIs(t, err, ErrRejected)
	cfg.CIDRsAllowed = nil
	m := createOnLoopback(t, cfg)
	other := createOnLoopback(t, loopback("n2"))
	joined, err := other.Join([]string{m.LocalNode().Address()})
	require.NoError(t, err)
	require.Equal(t, 1, joined)
	_, err = other.Ping("n1", &net.UDPAddr{IP: m.LocalNode().Addr, Port: int(m.LocalNode().Port)})
	require.NoError(t, err)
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

// A Create that fails has decided nothing.
func TestFailedCreateTakesBackTheChosenPort(t *testing.T) {
	cfg := loopback("n1")
	cfg.AdvertisePort = 4321
	forbidden(cfg)
	_, err := Create(cfg)
	require.ErrorIs(t, err, ErrRejected)
	require.Zero(t, cfg.BindPort)
	require.Equal(t, 4321, cfg.AdvertisePort)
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

// Serf replaces the PingDelegate of a running node.
func TestPingDelegateCanBeReplaced(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		cfg := c.config("n1")
		first, second := new(countingPing), new(countingPing)
		cfg.Ping = first
		m := c.start(cfg)
		other := c.start(c.config("n2"))
		joinNode(t, other, m)
		synctest.Wait()
		cfg.Ping = second
		_, err := other.Ping("n1", &net.UDPAddr{IP: m.LocalNode().Addr, Port: int(m.LocalNode().Port)})
		require.NoError(t, err)
		require.Equal(t, int32(1), second.asked.Load())
	})
}

type countingPing struct{ asked atomic.Int32 }

func (p *countingPing) AckPayload() []byte                              { p.asked.Add(1); return nil }
func (p *countingPing) NotifyPingComplete(*Node, time.Duration, []byte) {}
