package memberlist

// This file holds the helpers that start, configure and inspect running nodes, most of them in a
// cluster on a mock network (testCluster). The harness in test/ uses the same names for the same
// operations.

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// mockLocalConfig returns the Local preset for a node on network, with logging turned off.
func mockLocalConfig(network *MockNetwork, name string) *Config {
	config := DefaultLocalConfig()
	config.Name, config.Transport, config.LogOutput = name, network.NewTransport(name), io.Discard
	return config
}

// startNode starts a node with the LAN preset on network, and shuts it down when the test ends.
func startNode(t *testing.T, network *MockNetwork, name string) *Memberlist {
	config := DefaultLANConfig()
	config.Name, config.Transport, config.LogOutput = name, network.NewTransport(name), io.Discard
	list, err := Create(config)
	require.NoError(t, err)
	t.Cleanup(func() { list.Shutdown() })
	return list
}

// loopbackConfig returns a configuration for real sockets on 127.0.0.1 and an ephemeral port, with
// logging turned off. Its TCP timeout is long enough for a busy machine.
func loopbackConfig(name string) *Config {
	cfg := DefaultLocalConfig()
	cfg.Name = name
	cfg.BindAddr, cfg.BindPort = "127.0.0.1", 0
	cfg.LogOutput = io.Discard
	cfg.TCPTimeout = waitLimit
	return cfg
}

// createOnLoopback creates a node and shuts it down when the test ends.
func createOnLoopback(t *testing.T, cfg *Config) *Memberlist {
	t.Helper()
	m, err := Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = m.Shutdown() })
	return m
}

// testCluster is a set of nodes on one mock network.
type testCluster struct {
	t          *testing.T
	network    *MockNetwork
	nodes      []*Memberlist
	seed       uint64 // seeds the network and the nodes
	numStarted atomic.Uint64
	nodesMu    sync.Mutex // guards appends to nodes, since some tests start nodes concurrently
}

var seedFlag = flag.Uint64("seed", 1, "random seed for nodes in virtual time, as printed by a failed test; 0 picks a new one")

// newTestCluster returns an empty cluster. If the test fails, it logs a command that reruns the
// test with the same random seed. Goroutines that wake at the same instant may still run in a
// different order.
func newTestCluster(t *testing.T) *testCluster {
	c := &testCluster{t: t, network: new(MockNetwork), seed: cmp.Or(*seedFlag, rand.Uint64N(1e9)+1)}
	c.network.Seed(c.seed)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("to reproduce: go test -run '^%s$' -cpu 1 . -seed %d", t.Name(), c.seed)
		}
	})
	return c
}

// config returns the LAN preset for a node on the cluster's network, with logging turned off.
func (c *testCluster) config(name string) *Config {
	cfg := DefaultLANConfig()
	cfg.Name = name
	cfg.Transport = c.network.NewTransport(name)
	cfg.LogOutput = io.Discard
	return cfg
}

// start creates a node without joining it to any other, and shuts it down when the test ends.
func (c *testCluster) start(cfg *Config) *Memberlist {
	c.t.Helper()
	m, err := create(cfg, rand.New(rand.NewPCG(c.seed, c.numStarted.Add(1))))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = m.Shutdown() })
	c.nodesMu.Lock()
	defer c.nodesMu.Unlock()
	c.nodes = append(c.nodes, m)
	return m
}

// addNode starts a node with the given name and configuration changes. It does not join the node.
func (c *testCluster) addNode(name string, changes ...func(*Config)) *Memberlist {
	c.t.Helper()
	cfg := c.config(name)
	for _, change := range changes {
		change(cfg)
	}
	return c.start(cfg)
}

// grow starts n nodes named n1, n2, …, joins them, and makes sure that every node knows every
// other. Gossip reaches all nodes only with high probability, so a node that still lacks members
// joins again, which forces a push/pull.
func (c *testCluster) grow(n int, changes ...func(*Config)) []*Memberlist {
	c.t.Helper()
	for i := range n {
		m := c.addNode(fmt.Sprintf("n%d", i+1), changes...)
		if i > 0 {
			joinNode(c.t, m, c.nodes[0])
		}
	}
	time.Sleep(5 * time.Second)
	for _, m := range c.nodes[1:] {
		if m.NumMembers() != n {
			joinNode(c.t, m, c.nodes[0])
		}
	}
	for _, m := range c.nodes {
		require.Equal(c.t, n, m.NumMembers())
	}
	return c.nodes
}

// joinNode joins m to another node and waits until that node knows m too. The wait is needed
// because the responder merges only after it has sent its response (W57).
func joinNode(t *testing.T, m, to *Memberlist) {
	t.Helper()
	joined, err := m.Join([]string{to.LocalNode().Address()})
	require.NoError(t, err)
	require.Equal(t, 1, joined)
	synctest.Wait()
}

// waitUntil polls cond in virtual time until it holds, and fails the test after limit. The polling
// interval is a thousandth of limit.
func waitUntil(t *testing.T, limit time.Duration, what string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !cond(); time.Sleep(limit / 1000) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v waiting until: %s", limit, what)
		}
	}
}

// measureDuration returns how long f takes in virtual time.
func measureDuration(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

// growRecorded starts a cluster of n nodes, and returns them with a trace of each node's changes,
// by name. Each node joins all the others, because gossip alone occasionally misses a node until
// the next push/pull.
func (c *testCluster) growRecorded(n int, changes ...func(*Config)) ([]*Memberlist, map[string]*changeRecorder) {
	c.t.Helper()
	traces := map[string]*changeRecorder{}
	record := func(cfg *Config) {
		traces[cfg.Name] = new(changeRecorder)
		cfg.Events = traces[cfg.Name]
	}
	for i := range n {
		m := c.addNode(fmt.Sprintf("n%d", i+1), append(changes, record)...)
		for _, other := range c.nodes[:i] {
			joinNode(c.t, m, other)
		}
	}
	require.True(c.t, allSeeAllAlive(c.nodes))
	return c.nodes, traces
}

// forgeMembers adds n members that do not exist to the table of every node.
func (c *testCluster) forgeMembers(n int) {
	unresponsive := c.addFakePeer("silent", nil)
	for _, m := range c.nodes {
		m.engine.step(func(c *core, now instant) {
			for _, name := range nodeNames("made-up", n) {
				a := unresponsive.alive(1)
				a.Node = borrow(name)
				c.merger.handleAlive(now, a)
			}
		})
	}
}

// endpointAt returns a new transport at the address of one that has been shut down.
func (c *testCluster) endpointAt(addr, name string) *MockTransport {
	c.t.Helper()
	tr, err := c.network.NewTransportAt(name, addr)
	require.NoError(c.t, err)
	return tr
}

// queueUpdate adds b to the node's queue of membership updates, as the core would.
func (m *Memberlist) queueUpdate(b Broadcast) {
	m.engine.step(func(c *core, _ instant) { c.updateQueue().QueueBroadcast(b) })
}

// addAddress makes an endpoint of the network reachable at an additional address.
func (c *testCluster) addAddress(addr string, endpoint Transport) {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	c.network.byAddr[addr] = endpoint.(*MockTransport)
}

// makeUnhealthy isolates m from the other nodes until its local health score is high.
func (c *testCluster) makeUnhealthy(t *testing.T, m *Memberlist) {
	t.Helper()
	time.Sleep(time.Minute)
	c.network.Partition([]string{m.config.Name})
	time.Sleep(time.Minute)
	require.Greater(t, m.GetHealthScore(), 4)
}

// restartAs crashes c.nodes[i] and replaces it with a node of the given name at the same address.
func (c *testCluster) restartAs(i int, name string, changes ...func(*Config)) *Memberlist {
	c.t.Helper()
	old := c.nodes[i].LocalNode()
	require.NoError(c.t, c.nodes[i].Shutdown())
	cfg := c.config(name)
	cfg.Transport = c.endpointAt(old.Address(), name)
	for _, change := range changes {
		change(cfg)
	}
	m, err := Create(cfg)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = m.Shutdown() })
	c.nodes[i] = m
	return m
}

// loopbackNode starts a node on loopback sockets, and shuts it down when the test ends.
func loopbackNode(t *testing.T, name string, changes ...func(*Config)) *Memberlist {
	t.Helper()
	cfg := loopbackConfig(name)
	for _, change := range changes {
		change(cfg)
	}
	return createOnLoopback(t, cfg)
}

// Queries about what nodes know.

// memberNames returns the sorted names of m's members.
func memberNames(m *Memberlist) []string {
	var names []string
	for _, n := range m.Members() {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	return names
}

// statusOf returns m's record of the named node, or nil if it has none.
func statusOf(m *Memberlist, name string) (s *NodeStatus) {
	m.engine.step(func(c *core, now instant) {
		if record := c.memberOrRecent(borrow(name)); record != nil {
			status := record.status(m.engine.wallEpoch())
			s = &status
		}
	})
	return s
}

// statusNode returns m's record of the named node, which must exist.
func statusNode(m *Memberlist, name string) *Node {
	s := statusOf(m, name)
	return &s.Node
}

// seesState reports whether m has the named node recorded in the given state.
func seesState(m *Memberlist, name string, state NodeStateType) bool {
	s := statusOf(m, name)
	return s != nil && s.Node.State == state
}

// incarnationOf returns the incarnation that m has recorded for the named node, or 0 if m does not
// know the node.
func incarnationOf(m *Memberlist, name string) uint32 {
	if s := statusOf(m, name); s != nil {
		return s.Incarnation
	}
	return 0
}

func udpAddr(n *Node) net.Addr { return &net.UDPAddr{IP: n.Addr, Port: int(n.Port)} }

// localNodeNames returns the names of the given nodes.
func localNodeNames(nodes []*Memberlist) []string {
	list := make([]string, len(nodes))
	for i, m := range nodes {
		list[i] = m.LocalNode().Name
	}
	return list
}

// allSeeAllAlive reports whether each of the nodes lists all of them as alive.
func allSeeAllAlive(nodes []*Memberlist) bool {
	for _, m := range nodes {
		for _, other := range nodes {
			if !seesState(m, other.LocalNode().Name, StateAlive) {
				return false
			}
		}
	}
	return true
}

// totalPushPulls returns the number of push/pulls that the nodes have initiated.
func totalPushPulls(nodes ...*Memberlist) (sum float64) {
	for _, m := range nodes {
		for _, v := range m.Metrics() {
			if v.Name == "memberlist_push_pull_connections_total" {
				sum += v.Value
			}
		}
	}
	return sum
}

// numSeeingState returns how many of the nodes see the named node in the given state.
func numSeeingState(nodes []*Memberlist, name string, state NodeStateType) int {
	n := 0
	for _, m := range nodes {
		if seesState(m, name, state) {
			n++
		}
	}
	return n
}

// numInboundStreams returns the number of open streams that peers initiated.
func numInboundStreams(m *Memberlist) int {
	return m.streams.inboundSlots.inUse() + m.streams.overtimeSlots.inUse()
}

// numReconnecting returns how many of the nodes are still trying to reconnect to the named node.
func numReconnecting(nodes []*Memberlist, name string) (n int) {
	for _, m := range nodes {
		for _, s := range m.Lost() {
			if s.Node.Name == name {
				n++
			}
		}
	}
	return n
}

// allAliveAtOwnAddress reports whether each of the nodes lists all of them as alive, at their true
// addresses.
func allAliveAtOwnAddress(nodes []*Memberlist) bool {
	for _, m := range nodes {
		for _, other := range nodes {
			s := statusOf(m, other.LocalNode().Name)
			if s == nil || s.Node.State != StateAlive || s.Node.Address() != other.LocalNode().Address() {
				return false
			}
		}
	}
	return true
}

// Changes to the configuration.

// noPushPull turns off the periodic push/pull.
func noPushPull(cfg *Config) { cfg.PushPullInterval = 0 }

// noPeriodicTasks turns off periodic probes, gossip and push/pull.
func noPeriodicTasks(cfg *Config) {
	cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 0
}

// noBackgroundWork is like noPeriodicTasks, but also turns off reconnecting and queue checks. It
// leaves probing enabled, at one probe per hour, because features such as digests depend on it.
func noBackgroundWork(cfg *Config) {
	noPeriodicTasks(cfg)
	cfg.ProbeInterval, cfg.ReconnectInterval, cfg.QueueCheckInterval = time.Hour, 0, 0
}

// noReconnect turns off reconnecting to dead nodes.
func noReconnect(cfg *Config) { cfg.ReconnectInterval = 0 }

// rareProbes lengthens the probe interval, because probes take most of the CPU time of a test that
// lets an idle cluster run for long.
func rareProbes(cfg *Config) { cfg.ProbeInterval = 10 * time.Second }

// noCompression turns off compression, which takes most of the CPU time of sending large messages.
func noCompression(cfg *Config) { cfg.EnableCompression = false }

// routeByAddress wraps the transport so that it does not receive the names of nodes.
func routeByAddress(cfg *Config) { cfg.Transport = struct{ Transport }{cfg.Transport} }

func withAllowedNetworks(t *testing.T, networks ...string) func(*Config) {
	t.Helper()
	parsed, err := ParseCIDRs(networks)
	require.NoError(t, err)
	return func(cfg *Config) { cfg.CIDRsAllowed = parsed }
}

// quietWithDigests configures a node that sends digests but starts no periodic work during a test.
func quietWithDigests(cfg *Config) {
	noBackgroundWork(cfg)
	cfg.PushPullInterval = time.Hour
}

// longPingTimeout lets Ping wait for waitLimit, because a busy machine can delay an ack for longer
// than the presets allow. Ping waits for the shorter of ProbeTimeout and ProbeInterval.
func longPingTimeout(cfg *Config) { cfg.ProbeTimeout, cfg.ProbeInterval = waitLimit, 2*waitLimit }

// Components of the shell without a node.

// stopTasks closes a task group and waits for all of its goroutines to exit, without a timeout.
func stopTasks(tasks *taskGroup) {
	tasks.close()
	tasks.running.Wait()
}

// newStandaloneDeps returns the dependencies of a node that is marked as running but has no other
// parts.
func newStandaloneDeps(cfg *Config) nodeDeps {
	s := newNodeDeps(cfg, newLogger(cfg), forkRandom(newRandom()))
	close(s.lifecycle.started)
	return s
}

// The peers file.

// readSavedPeers returns the peers in a peers file. It omits the node that wrote the file, which is
// the first entry if the file lists any members.
func readSavedPeers(t *testing.T, path string) []savedPeer {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	list, _, hasHeader, invalid := decodePeers(string(text), 1)
	require.True(t, hasHeader)
	require.Empty(t, invalid)
	if len(list) > 0 && !list[0].isLost() {
		return list[1:]
	}
	return list
}

// runWithPeersFile starts a node with the peers file at path, and a second node that joins it. It
// returns the file's contents after Shutdown, and the first node's log.
func runWithPeersFile(t *testing.T, path string) (after string, lines *logBuffer) {
	t.Helper()
	lines = new(logBuffer)
	runBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) { cfg.PeersFile, cfg.LogOutput = path, lines })
		joinNode(t, c.addNode("n2"), m)
		time.Sleep(time.Duration(numRuns(3, 10)) * time.Minute)
		require.NoError(t, m.Shutdown())
	})
	text, _ := os.ReadFile(path)
	return string(text), lines
}

func savedPeerNames(list []savedPeer) (names []string) {
	for _, p := range list {
		names = append(names, p.name)
	}
	return names
}
