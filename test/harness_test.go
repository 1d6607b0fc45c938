// Package test holds the tests that use only the exported API of memberlist, one file per feature.
// Most of them run whole clusters on a MockNetwork in virtual time.
package test

// This file is the shared harness: it starts nodes on a MockNetwork or on loopback, and has common
// options and queries. The delegates are in harness_delegates_test.go.

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"regexp"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

var (
	seedFlag = flag.Uint64("seed", 1, "random seed for the tests in virtual time; 0 picks a new one")
	thorough = flag.Bool("thorough", false, "run more and larger scenarios")
)

// numRuns returns the number or size of a test's scenarios: few by default, many with -thorough.
func numRuns(few, many int) int {
	if *thorough {
		return many
	}
	return few
}

// scenarioTime returns how long a phase of a scenario lasts: short by default, long with -thorough.
func scenarioTime(short, long time.Duration) time.Duration {
	if *thorough {
		return long
	}
	return short
}

// TestMain fails if a goroutine of the library outlives the tests.
func TestMain(m *testing.M) {
	_, _ = net.LookupHost("localhost") // the first lookup creates a channel that no bubble may own
	debug.SetGCPercent(400)            // the tests produce a lot of garbage but retain little
	if m.Run() != 0 {
		return
	}
	for deadline := time.Now().Add(waitLimit); ; time.Sleep(10 * time.Millisecond) {
		var stacks strings.Builder
		_ = pprof.Lookup("goroutine").WriteTo(&stacks, 2)
		if !strings.Contains(stacks.String(), "github.com/memberlist/memberlist.") {
			return
		}
		if time.Now().After(deadline) {
			log.Fatalf("goroutines leaked:\n\n%s", &stacks)
		}
	}
}

// cluster is a set of nodes on one MockNetwork.
type cluster struct {
	t       *testing.T
	network *memberlist.MockNetwork
	seed    uint64
	rand    *rand.Rand // for the test's own choices; has the same seed as the network
	mu      sync.Mutex // guards additions to nodes, for tests that start nodes concurrently
	nodes   []*memberlist.Memberlist
}

// option changes the configuration of a node before it starts.
type option = func(*memberlist.Config)

// runCluster calls f in virtual time with an empty cluster, in parallel with other tests.
func runCluster(t *testing.T, f func(t *testing.T, c *cluster)) {
	t.Helper()
	t.Parallel()
	runClusterSerial(t, f)
}

// runClusterSerial is runCluster without t.Parallel, so a test can call it more than once.
//
// If the test fails, it prints the command that replays it with the same seed. The seed determines
// packet loss, jitter, c.rand and the random choices in each node. It does not determine the order
// of goroutines that wake at the same instant, or map iteration, so a replay may need -count.
func runClusterSerial(t *testing.T, f func(t *testing.T, c *cluster)) {
	t.Helper()
	// Virtual time stops while a goroutine waits for a mutex, so a deadlock would hang the test.
	watchdog := time.AfterFunc(5*time.Minute, func() {
		debug.SetTraceback("all")
		panic(t.Name() + " hangs")
	})
	defer watchdog.Stop()
	seed := cmp.Or(*seedFlag, rand.Uint64N(1e9)+1)
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("replay with: go test ./test -cpu 1 -run '^%s$' -seed %d", regexp.QuoteMeta(t.Name()), seed)
			}
			time.Sleep(time.Hour) // lets slow callbacks return before the bubble ends
		})
		c := &cluster{t: t, network: new(memberlist.MockNetwork), seed: seed}
		c.rand = rand.New(rand.NewPCG(seed, 0))
		c.network.Seed(seed)
		f(t, c)
	})
}

// config returns the LAN preset with a new endpoint and no log output.
func (c *cluster) config(name string) *memberlist.Config {
	cfg := memberlist.DefaultLANConfig()
	cfg.Name, cfg.Transport, cfg.LogOutput = name, c.network.NewTransport(name), io.Discard
	return cfg
}

// addNode creates a node from c.config and the options. It is shut down when the test ends.
func (c *cluster) addNode(name string, options ...option) *memberlist.Memberlist {
	c.t.Helper()
	return c.start(c.config(name), options...)
}

// start is like addNode, but takes a configuration that the test has prepared.
func (c *cluster) start(cfg *memberlist.Config, options ...option) *memberlist.Memberlist {
	c.t.Helper()
	m := createNode(c.t, cfg, options...)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = append(c.nodes, m)
	return m
}

// restart crashes c.nodes[i] and replaces it with a new node of the same name and address.
func (c *cluster) restart(i int, options ...option) *memberlist.Memberlist {
	c.t.Helper()
	return c.restartAs(i, c.nodes[i].LocalNode().Name, options...)
}

// restartAs is like restart, but gives the new node the specified name.
func (c *cluster) restartAs(i int, name string, options ...option) *memberlist.Memberlist {
	c.t.Helper()
	require.NoError(c.t, c.nodes[i].Shutdown())
	cfg := c.config(name)
	cfg.Transport = c.endpointAt(c.nodes[i].LocalNode().Address(), name)
	c.nodes[i] = createNode(c.t, cfg, options...)
	return c.nodes[i]
}

// endpointAt returns a new endpoint at the address of one that was shut down.
func (c *cluster) endpointAt(addr, name string) *memberlist.MockTransport {
	c.t.Helper()
	tr, err := c.network.NewTransportAt(name, addr)
	require.NoError(c.t, err)
	return tr
}

// grow starts n more nodes, named n1, n2 and so on, joins them to the first, and gives gossip five
// seconds to die down. Every node then knows every other, even without the periodic push/pull.
func (c *cluster) grow(n int, options ...option) []*memberlist.Memberlist {
	c.t.Helper()
	for range n {
		if m := c.addNode(fmt.Sprint("n", len(c.nodes)+1), options...); m != c.nodes[0] {
			joinNode(c.t, m, c.nodes[0])
		}
	}
	time.Sleep(5 * time.Second)
	for _, m := range c.nodes[1:] {
		if m.NumMembers() != len(c.nodes) { // gossip can miss a node, a push/pull cannot
			joinNode(c.t, m, c.nodes[0])
		}
	}
	for _, m := range c.nodes {
		require.Equal(c.t, len(c.nodes), m.NumMembers())
	}
	return c.nodes
}

// growMeshed starts n nodes and joins each to all the others, so it needs no gossip.
func (c *cluster) growMeshed(n int, options ...option) []*memberlist.Memberlist {
	c.t.Helper()
	for i := range n {
		m := c.addNode(fmt.Sprint("n", i+1), options...)
		for _, peer := range c.nodes[:i] {
			joinNode(c.t, m, peer)
		}
	}
	for _, m := range c.nodes {
		require.Equal(c.t, n, m.NumMembers())
	}
	return c.nodes
}

// growRecorded is like growMeshed, but also records the changes that each node sees. It returns the
// recorders by node name.
func (c *cluster) growRecorded(n int, options ...option) ([]*memberlist.Memberlist, map[string]*changeRecorder) {
	c.t.Helper()
	recorders := map[string]*changeRecorder{}
	record := func(cfg *memberlist.Config) {
		recorders[cfg.Name] = new(changeRecorder)
		cfg.Events = recorders[cfg.Name]
	}
	require.True(c.t, allSeeAllAlive(c.growMeshed(n, append(options, record)...)))
	return c.nodes, recorders
}

// waitLimit is how long a test on real sockets waits. It allows for a busy machine.
const waitLimit = time.Minute

// longPingTimeout lets Ping wait for waitLimit. Ping waits for the shorter of ProbeTimeout and
// ProbeInterval.
func longPingTimeout(cfg *memberlist.Config) {
	cfg.ProbeTimeout, cfg.ProbeInterval = waitLimit, 2*waitLimit
}

// loopbackConfig returns the Local preset for a free port on 127.0.0.1, without log output.
func loopbackConfig(name string) *memberlist.Config {
	cfg := memberlist.DefaultLocalConfig()
	cfg.Name, cfg.BindAddr, cfg.BindPort = name, "127.0.0.1", 0
	cfg.LogOutput, cfg.TCPTimeout = io.Discard, waitLimit
	return cfg
}

// createNode applies the options to cfg and creates a node, which is shut down when the test ends.
func createNode(t *testing.T, cfg *memberlist.Config, options ...option) *memberlist.Memberlist {
	t.Helper()
	for _, apply := range options {
		apply(cfg)
	}
	m, err := memberlist.Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = m.Shutdown() })
	return m
}

// joinNode joins m to peer. It also waits until peer has merged the state, which peer does only
// after it has responded.
func joinNode(t *testing.T, m, peer *memberlist.Memberlist) {
	t.Helper()
	joined, err := m.Join(addresses(peer))
	require.NoError(t, err)
	require.Equal(t, 1, joined)
	synctest.Wait()
}

// waitUntil polls a condition, and fails the test if it does not hold within the limit.
func waitUntil(t *testing.T, limit time.Duration, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !holds(); time.Sleep(limit / 1000) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v waiting until %s", limit, what)
		}
	}
}

// measureDuration returns how long f takes.
func measureDuration(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

// Common options, and the transports behind them.

// noPushPull disables the periodic push/pull.
func noPushPull(cfg *memberlist.Config) { cfg.PushPullInterval = 0 }

// noPeriodicTasks disables probes, gossip and the periodic push/pull.
func noPeriodicTasks(cfg *memberlist.Config) {
	cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 0
}

func noCompression(cfg *memberlist.Config) { cfg.EnableCompression = false }

// routeByAddress hides node names from the transport, so that it routes by address like a real
// network.
func routeByAddress(cfg *memberlist.Config) {
	mock, _ := cfg.Transport.(*memberlist.MockTransport)
	cfg.Transport = addressedTransport{Transport: cfg.Transport, seedSource: seedSource{mock}}
}

// addressedTransport is not a NodeAwareTransport, but still passes the network's seed to its node.
type addressedTransport struct {
	memberlist.Transport
	seedSource
	WriteToAddress, DialAddressTimeout struct{} // hide the methods of the MockTransport
}

// seedSource embeds a MockTransport one level deeper, so that other methods take precedence.
type seedSource struct{ *memberlist.MockTransport }

// plainTransport hides every method that is not part of Transport.
type plainTransport struct{ memberlist.Transport }

// dropPackets makes a node lose its outgoing packets while on is set.
func dropPackets(on *atomic.Bool) option {
	return func(cfg *memberlist.Config) {
		cfg.Transport = packetDropper{cfg.Transport.(*memberlist.MockTransport), on}
	}
}

// packetDropper is a transport that loses outgoing packets while on is set. Streams still work.
type packetDropper struct {
	*memberlist.MockTransport
	on *atomic.Bool
}

func (d packetDropper) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if d.on.Load() {
		return time.Now(), nil
	}
	return d.MockTransport.WriteToAddress(b, to)
}

// dialWrappingTransport wraps every connection that it dials.
type dialWrappingTransport struct {
	memberlist.Transport
	wrap func(net.Conn) net.Conn
}

func (t dialWrappingTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := t.Transport.DialTimeout(addr, timeout)
	if err != nil {
		return nil, err
	}
	return t.wrap(conn), nil
}

func wrapDialedConns(wrap func(net.Conn) net.Conn) option {
	return func(cfg *memberlist.Config) { cfg.Transport = dialWrappingTransport{cfg.Transport, wrap} }
}

// Queries about what nodes know.

// statusOf returns what m knows about the named node, or nil.
func statusOf(m *memberlist.Memberlist, name string) *memberlist.NodeStatus {
	return statusIn(m.Snapshot(), name)
}

// statusIn returns the named node's entry in a snapshot, or nil.
func statusIn(view []memberlist.NodeStatus, name string) *memberlist.NodeStatus {
	for i := range view {
		if view[i].Node.Name == name {
			return &view[i]
		}
	}
	return nil
}

// statusNode returns m's record of the named node, which must exist.
func statusNode(m *memberlist.Memberlist, name string) *memberlist.Node {
	return &statusOf(m, name).Node
}

// incarnationOf returns the incarnation that m has for the named node, or 0.
func incarnationOf(m *memberlist.Memberlist, name string) uint32 {
	if s := statusOf(m, name); s != nil {
		return s.Incarnation
	}
	return 0
}

// seesState reports whether the named node is in the given state in m's view.
func seesState(m *memberlist.Memberlist, name string, state memberlist.NodeStateType) bool {
	s := statusOf(m, name)
	return s != nil && s.Node.State == state
}

// numSeeingState returns how many of the nodes see the named node in the given state.
func numSeeingState(nodes []*memberlist.Memberlist, name string, state memberlist.NodeStateType) (n int) {
	for _, m := range nodes {
		if seesState(m, name, state) {
			n++
		}
	}
	return n
}

// allSeeAllAlive reports whether each of the nodes sees all of them as alive.
func allSeeAllAlive(nodes []*memberlist.Memberlist) bool {
	names := localNodeNames(nodes)
	for _, m := range nodes {
		view := m.Snapshot()
		for _, name := range names {
			if s := statusIn(view, name); s == nil || s.Node.State != memberlist.StateAlive {
				return false
			}
		}
	}
	return true
}

// memberNames returns the sorted names of m's members.
func memberNames(m *memberlist.Memberlist) (list []string) {
	for _, n := range m.Members() {
		list = append(list, n.Name)
	}
	slices.Sort(list)
	return list
}

// localNodeNames returns the names of the nodes.
func localNodeNames(nodes []*memberlist.Memberlist) (list []string) {
	for _, m := range nodes {
		list = append(list, m.LocalNode().Name)
	}
	return list
}

// addresses returns the advertised addresses of the nodes.
func addresses(nodes ...*memberlist.Memberlist) (list []string) {
	for _, m := range nodes {
		list = append(list, m.LocalNode().Address())
	}
	return list
}

// udpAddr returns the address of n in the form that Ping takes.
func udpAddr(n *memberlist.Node) net.Addr { return &net.UDPAddr{IP: n.Addr, Port: int(n.Port)} }

// metricValues returns the metrics of a node that has no Config.MetricLabels. A key is the name
// without its prefix, followed by the value of the first label if there is one.
func metricValues(m *memberlist.Memberlist) map[string]float64 {
	values := make(map[string]float64)
	for _, v := range m.Metrics() {
		name := strings.TrimPrefix(v.Name, "memberlist_")
		if len(v.Labels) > 0 {
			name += " " + v.Labels[1]
		}
		values[name] = v.Value
	}
	return values
}
