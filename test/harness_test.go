// Package test holds the tests that use only the exported API of memberlist, one file per feature.
// Most of them run whole clusters on a MockNetwork in virtual time.
package test

// This file is the core of the shared harness: it starts nodes on a MockNetwork or on loopback.
// The other harness_*_test.go files hold delegates, common options and queries.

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
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

var (
	seedFlag = flag.Uint64("seed", 0, "replay a failed test with this random seed; 0 picks a new seed")
	thorough = flag.Bool("thorough", false, "run each property test many times")
)

// numRuns returns how many random scenarios a property test runs: few, or many with -thorough.
func numRuns(few, many int) int {
	if *thorough {
		return many
	}
	return few
}

// TestMain fails if a goroutine of the library outlives the tests.
func TestMain(m *testing.M) {
	_, _ = net.LookupHost("localhost") // the first lookup creates a channel that no bubble may own
	if m.Run() != 0 {
		return
	}
	for deadline := time.Now().Add(time.Second); ; time.Sleep(10 * time.Millisecond) {
		var stacks strings.Builder
		_ = pprof.Lookup("goroutine").WriteTo(&stacks, 2)
		if !strings.Contains(stacks.String(), libraryPath+".") {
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
// packet loss, jitter, c.rand and the protocol's random choices in each node. It does not determine
// the order of goroutines that wake at the same instant, map iteration, the order of Config.Seeds,
// retry delays, or the hash seed of a push/pull. Nor does it reach a node whose transport hides the
// MockTransport behind an interface, as byAddress does. A replay may therefore need -count.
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

// start creates a node from c.config and the options. It is shut down when the test ends.
func (c *cluster) start(name string, options ...option) *memberlist.Memberlist {
	c.t.Helper()
	return c.add(c.config(name), options...)
}

// add is start for a configuration that the test has prepared.
func (c *cluster) add(cfg *memberlist.Config, options ...option) *memberlist.Memberlist {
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

// restartAs is restart under another name.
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

// grow starts n more nodes, named n1, n2 and so on, and waits until every node knows every other.
func (c *cluster) grow(n int, options ...option) []*memberlist.Memberlist {
	c.t.Helper()
	for range n {
		if m := c.start(fmt.Sprint("n", len(c.nodes)+1), options...); m != c.nodes[0] {
			join(c.t, m, c.nodes[0])
		}
	}
	eventually(c.t, 2*time.Minute, "every node knows every other", func() bool {
		return !slices.ContainsFunc(c.nodes, func(m *memberlist.Memberlist) bool {
			return m.NumMembers() != len(c.nodes)
		})
	})
	return c.nodes
}

// growSettled starts n nodes, joins them to the first, and gives gossip five seconds to die down.
// Unlike grow, it does not rely on periodic push/pull to reach a node that gossip has missed.
func (c *cluster) growSettled(n int, options ...option) []*memberlist.Memberlist {
	c.t.Helper()
	for range n {
		if m := c.start(fmt.Sprint("n", len(c.nodes)+1), options...); m != c.nodes[0] {
			join(c.t, m, c.nodes[0])
		}
	}
	time.Sleep(5 * time.Second)
	for _, m := range c.nodes[1:] {
		if m.NumMembers() != len(c.nodes) { // gossip can miss a node, a push/pull cannot
			join(c.t, m, c.nodes[0])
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
		m := c.start(fmt.Sprint("n", i+1), options...)
		for _, peer := range c.nodes[:i] {
			join(c.t, m, peer)
		}
	}
	for _, m := range c.nodes {
		require.Equal(c.t, n, m.NumMembers())
	}
	return c.nodes
}

// growRecorded is growMeshed that also records the changes that each node sees, by its name.
func (c *cluster) growRecorded(n int, options ...option) ([]*memberlist.Memberlist, map[string]*changeRecorder) {
	c.t.Helper()
	recorders := map[string]*changeRecorder{}
	record := func(cfg *memberlist.Config) {
		recorders[cfg.Name] = new(changeRecorder)
		cfg.Events = recorders[cfg.Name]
	}
	require.True(c.t, allAlive(c.growMeshed(n, append(options, record)...)))
	return c.nodes, recorders
}

// socketTimeout is how long a test on real sockets waits. It allows for a busy machine.
const socketTimeout = time.Minute

// loopbackConfig returns the Local preset for a free port on 127.0.0.1, without log output.
func loopbackConfig(name string) *memberlist.Config {
	cfg := memberlist.DefaultLocalConfig()
	cfg.Name, cfg.BindAddr, cfg.BindPort = name, "127.0.0.1", 0
	cfg.LogOutput, cfg.TCPTimeout = io.Discard, socketTimeout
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

// join joins m to peer, and lets peer merge the state, which it does after it has responded.
func join(t *testing.T, m, peer *memberlist.Memberlist) {
	t.Helper()
	joined, err := m.Join(addresses(peer))
	require.NoError(t, err)
	require.Equal(t, 1, joined)
	synctest.Wait()
}

// eventually polls a condition, and fails the test if it does not hold within the limit.
func eventually(t *testing.T, limit time.Duration, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !holds(); time.Sleep(limit / 1000) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v waiting until %s", limit, what)
		}
	}
}

// elapsed returns how long f takes.
func elapsed(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}
