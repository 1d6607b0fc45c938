package memberlist

// This file tests that a member table built from events, Changes or Views equals Members.

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// replica is an application's copy of the member table. As an EventDelegate it also checks that the
// joins and leaves of each node alternate.
type replica struct {
	t     *testing.T
	delay time.Duration // per event

	mu    sync.Mutex
	nodes map[string]*Node
}

func newReplica(t *testing.T, delay time.Duration) *replica {
	return &replica{t: t, delay: delay, nodes: make(map[string]*Node)}
}

func (r *replica) NotifyJoin(n *Node)   { r.apply(n, false, true) }
func (r *replica) NotifyUpdate(n *Node) { r.apply(n, true, true) }
func (r *replica) NotifyLeave(n *Node)  { r.apply(n, true, false) }

func (r *replica) apply(n *Node, wasMember, isMember bool) {
	time.Sleep(r.delay)
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, known := r.nodes[n.Name]; known != wasMember {
		r.t.Errorf("event for %s (%v) expects member=%v, but earlier events differ", n, n.State, wasMember)
	}
	if delete(r.nodes, n.Name); isMember {
		r.nodes[n.Name] = n
	}
}

func (r *replica) followChanges(m *Memberlist) {
	for c := range m.Changes(r.t.Context()) {
		r.apply(c.Node, isMember(c.From), isMember(c.To))
	}
}

func (r *replica) followViews(m *Memberlist) {
	for v := range m.Views(r.t.Context(), time.Second) {
		time.Sleep(r.delay)
		r.mu.Lock()
		r.nodes = nodesByName(v.Members)
		r.mu.Unlock()
	}
}

func (r *replica) table() map[string]*Node {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.nodes)
}

// reasonReplica is a replica that follows only NotifyChange, and so knows the suspects too.
type reasonReplica struct{ *replica }

func (reasonReplica) NotifyJoin(*Node)   {}
func (reasonReplica) NotifyUpdate(*Node) {}
func (reasonReplica) NotifyLeave(*Node)  {}

func (r reasonReplica) NotifyChange(c Change) { r.apply(c.Node, isMember(c.From), isMember(c.To)) }

func nodesByName(nodes []*Node) map[string]*Node {
	byName := make(map[string]*Node)
	for _, n := range nodes {
		byName[n.Name] = n
	}
	return byName
}

// replicatedNode is a node with one replica of each kind.
type replicatedNode struct {
	*Memberlist
	meta                   metaBox
	events, changes, views *replica
	hasReasons             bool // events is a reasonReplica
}

func startReplicated(c *mesh, name string, delay time.Duration, hasReasons bool) *replicatedNode {
	n := &replicatedNode{
		events: newReplica(c.t, delay), changes: newReplica(c.t, delay), views: newReplica(c.t, delay),
		hasReasons: hasReasons,
	}
	n.Memberlist = c.node(name, func(cfg *Config) {
		cfg.Delegate, cfg.Events = &n.meta, n.events
		if hasReasons {
			cfg.Events = reasonReplica{n.events}
		}
	})
	go n.changes.followChanges(n.Memberlist)
	go n.views.followViews(n.Memberlist)
	return n
}

// mismatch describes a replica that differs from Members in the fields that its source reports.
// It returns "" if there is none.
func (n *replicatedNode) mismatch() string {
	compare := func(source string, r *replica, withMeta, withSuspects bool) string {
		describe := func(nodes map[string]*Node, showSuspects bool) string {
			rows := make(map[string]string)
			for name, node := range nodes {
				rows[name] = node.Address()
				if withMeta {
					rows[name] += fmt.Sprintf(" %q suspect=%v", node.Meta, showSuspects && node.State == StateSuspect)
				}
			}
			return fmt.Sprint(rows)
		}
		got, want := describe(r.table(), true), describe(nodesByName(n.Members()), withSuspects)
		if got == want {
			return ""
		}
		return fmt.Sprintf("%s of %s:\n%s\nMembers:\n%s", source, n.LocalNode(), got, want)
	}
	return cmp.Or(
		compare("events", n.events, true, n.hasReasons),
		compare("Changes", n.changes, true, false),
		compare("Views", n.views, false, false),
	)
}

// requireReplicasAgree waits for a moment at which the replicas of n have caught up.
func requireReplicasAgree(t *testing.T, n *replicatedNode) {
	t.Helper()
	for deadline := time.Now().Add(5 * time.Minute); ; time.Sleep(250 * time.Millisecond) {
		synctest.Wait()
		mismatch := n.mismatch()
		if mismatch == "" {
			return
		}
		require.True(t, time.Now().Before(deadline), mismatch)
	}
}

func TestReplicasAgreeWithMembers(t *testing.T) {
	t.Parallel()
	for range runs(4, 500) {
		if bubble(t, playRandomMembership); t.Failed() {
			return
		}
	}
}

// playRandomMembership applies random operations to a cluster, and checks the replicas now and then.
func playRandomMembership(t *testing.T) {
	const numNodes, numSteps = 5, 40
	t.Cleanup(func() { time.Sleep(time.Minute) }) // lets slow consumers return
	c := newMesh(t)
	rng := rand.New(rand.NewPCG(c.seed, 0))
	c.network.Seed(c.seed)
	c.network.SetLatency(time.Millisecond, 20*time.Millisecond)
	c.network.SetLoss([]float64{0, 0.1, 0.4}[rng.IntN(3)])

	nodes := make([]*replicatedNode, numNodes)
	// Operations may fail: the peer may be down or unreachable, or the node may have left.
	joinAny := func(n *replicatedNode) {
		if peer := nodes[rng.IntN(numNodes)]; peer != nil {
			_, _ = n.Join([]string{peer.LocalNode().Address()})
		}
	}
	restart := func(i int) { // at a new address
		delay := []time.Duration{0, 0, 300 * time.Millisecond, 3 * time.Second}[rng.IntN(4)]
		nodes[i] = startReplicated(c, fmt.Sprint("n", i), delay, rng.IntN(2) == 0)
		joinAny(nodes[i])
	}
	for i := range nodes {
		restart(i)
	}
	for step := range numSteps {
		i := rng.IntN(numNodes)
		n := nodes[i]
		if n.life.isDown() {
			restart(i)
			continue
		}
		switch rng.IntN(10) {
		case 0, 1:
			joinAny(n)
		case 2:
			_ = n.Leave(time.Second)
		case 3:
			require.NoError(t, n.Shutdown())
		case 4:
			n.meta.set(fmt.Sprint(step))
			_ = n.UpdateNode(time.Second)
		case 5: // the mock network finds a node at an unknown address by its name
			ip := netip.AddrFrom4([4]byte{10, 0, 0, byte(step)})
			n.announcing.move(netip.AddrPortFrom(ip, n.LocalNode().Port))
		case 6:
			c.network.Partition([]string{n.LocalNode().Name})
		case 7:
			c.network.Heal()
		case 8: // an accusation overtakes the alive message with its incarnation
			name := fmt.Sprint("n", rng.IntN(numNodes))
			accuseAt(n.Memberlist, name, incarnationOf(n.Memberlist, name)+rng.Uint32N(2))
		case 9:
			requireReplicasAgree(t, n)
		}
		time.Sleep([]time.Duration{0, 100 * time.Millisecond, 2 * time.Second, 15 * time.Second}[rng.IntN(4)])
	}
	for _, n := range nodes {
		if !n.life.isDown() {
			requireReplicasAgree(t, n)
		}
	}
}

// accuseAt applies a suspect message from an unknown accuser at m.
func accuseAt(m *Memberlist, name string, incarnation uint32) {
	m.engine.step(func(c *core, now instant) {
		c.suspicions.handleSuspect(now, &suspect{Incarnation: incarnation, Node: borrow(name), From: borrow("accuser")})
	})
}

// The local node misses the alive message of a node that returns, and next receives an accusation.
func TestReplicasAgreeAfterANodeReturnsAsASuspect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		n, peer := startReplicated(c, "n1", 0, false), c.node("n2")
		joinNode(t, peer, n.Memberlist)
		require.NoError(t, peer.Close())
		accuseAt(n.Memberlist, "n2", incarnationOf(n.Memberlist, "n2")+1)
		require.Equal(t, StateSuspect, n.Member("n2").State)
		n.engine.step(func(c *core, now instant) {
			a := aliveOf("n2", 10)
			a.Addr, a.Port = peer.LocalNode().Addr, peer.LocalNode().Port
			c.merger.alive(now, a)
		})
		synctest.Wait()
		require.Equal(t, StateAlive, n.Member("n2").State)
		require.Equal(t, StateAlive, n.events.table()["n2"].State)
		require.Equal(t, StateAlive, n.changes.table()["n2"].State)
	})
}

func TestReplicasAgreeAfterTheLocalNodeMoves(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := startReplicated(newMesh(t), "n1", 0, false)
		synctest.Wait()
		n.announcing.move(netip.MustParseAddrPort("10.0.0.1:1"))
		require.Equal(t, "10.0.0.1:1", n.LocalNode().Address())
		requireReplicasAgree(t, n)
	})
}

func TestChangeOfTheLocalAddressHasItsOwnReason(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		events := new(changeTrace)
		m := newMesh(t).node("n1", func(cfg *Config) { cfg.Events = events })
		m.announcing.move(netip.MustParseAddrPort("10.0.0.1:1"))
		synctest.Wait()
		changes := events.about("n1", StateAlive)
		require.Len(t, changes, 2)
		require.Equal(t, ReasonMoved, changes[1].Reason)
		require.Equal(t, "moved to another address", changes[1].Text())
	})
}
