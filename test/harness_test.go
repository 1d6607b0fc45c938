// Package test holds the tests that use only the exported API of memberlist, one file per feature.
// Most of them run whole clusters on a MockNetwork in virtual time.
package test

// This file is the shared harness: a cluster on a MockNetwork, and delegates made of functions.

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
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

// cluster is a set of nodes on one MockNetwork.
type cluster struct {
	t       *testing.T
	network *memberlist.MockNetwork
	rand    *rand.Rand // for the test's own choices; derived from the same seed as the network
	nodes   []*memberlist.Memberlist
}

// option changes the configuration of a node before it starts.
type option = func(*memberlist.Config)

// runCluster calls f in virtual time with an empty cluster, in parallel with other tests. If the
// test fails, it prints the command that replays it with the same seed.
func runCluster(t *testing.T, f func(t *testing.T, c *cluster)) {
	t.Helper()
	t.Parallel()
	// Virtual time stops while a goroutine waits for a mutex, so a deadlock would hang the test.
	watchdog := time.AfterFunc(5*time.Minute, func() { panic(t.Name() + " hangs") })
	defer watchdog.Stop()
	seed := cmp.Or(*seedFlag, rand.Uint64N(1e9)+1)
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("replay with: go test ./test -cpu 1 -run '^%s$' -seed %d", t.Name(), seed)
			}
			time.Sleep(time.Hour) // lets slow callbacks return before the bubble ends
		})
		c := &cluster{t: t, network: new(memberlist.MockNetwork), rand: rand.New(rand.NewPCG(seed, 0))}
		c.network.Seed(seed)
		f(t, c)
	})
}

// start creates a node with the LAN preset and no log output. It is shut down when the test ends.
func (c *cluster) start(name string, options ...option) *memberlist.Memberlist {
	c.t.Helper()
	cfg := memberlist.DefaultLANConfig()
	cfg.Name, cfg.Transport, cfg.LogOutput = name, c.network.NewTransport(name), io.Discard
	for _, apply := range options {
		apply(cfg)
	}
	m, err := memberlist.Create(cfg)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = m.Shutdown() })
	c.nodes = append(c.nodes, m)
	return m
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

// join joins m to peer, and lets peer merge the state, which it does after it has responded.
func join(t *testing.T, m, peer *memberlist.Memberlist) {
	t.Helper()
	_, err := m.Join([]string{peer.LocalNode().Address()})
	require.NoError(t, err)
	synctest.Wait()
}

// eventually polls a condition, and fails the test if it does not hold within the limit.
func eventually(t *testing.T, limit time.Duration, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !holds(); time.Sleep(limit / 1000) {
		if time.Now().After(deadline) {
			t.Fatalf("not within %v: %s", limit, what)
		}
	}
}

// delegateFuncs is a Delegate made of functions. A nil function does nothing.
type delegateFuncs struct {
	nodeMeta         func() []byte
	notifyMsg        func(msg []byte)
	getBroadcasts    func(overhead, limit int) [][]byte
	localState       func(join bool) []byte
	mergeRemoteState func(state []byte, join bool)
}

func (d *delegateFuncs) NodeMeta(int) []byte {
	if d.nodeMeta == nil {
		return nil
	}
	return d.nodeMeta()
}

func (d *delegateFuncs) NotifyMsg(msg []byte) {
	if d.notifyMsg != nil {
		d.notifyMsg(msg)
	}
}

func (d *delegateFuncs) GetBroadcasts(overhead, limit int) [][]byte {
	if d.getBroadcasts == nil {
		return nil
	}
	return d.getBroadcasts(overhead, limit)
}

func (d *delegateFuncs) LocalState(join bool) []byte {
	if d.localState == nil {
		return nil
	}
	return d.localState(join)
}

func (d *delegateFuncs) MergeRemoteState(state []byte, join bool) {
	if d.mergeRemoteState != nil {
		d.mergeRemoteState(state, join)
	}
}

// eventFunc is an EventDelegate that calls one function for all events.
type eventFunc func(event memberlist.NodeEventType, n *memberlist.Node)

func (f eventFunc) NotifyJoin(n *memberlist.Node)   { f(memberlist.NodeJoin, n) }
func (f eventFunc) NotifyLeave(n *memberlist.Node)  { f(memberlist.NodeLeave, n) }
func (f eventFunc) NotifyUpdate(n *memberlist.Node) { f(memberlist.NodeUpdate, n) }
