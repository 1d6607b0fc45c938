package memberlist

// This file tests how the remote state of a push/pull or delta sync is merged into the membership.

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMergeAppliesAliveEntries(t *testing.T) {
	c := newTestCore(t)
	c.merger.merge(c.now, remoteState{entries: []pushNodeState{stateOf("x", 3, StateAlive), stateOf("me", 9, StateAlive)}})
	require.Equal(t, []string{"alive@3", "alive@10"}, c.views("x", "me"))
	require.Equal(t, []string{"join x"}, c.takeEvents())
	require.Equal(t, []string{"alive me@10", "alive x@3"}, sortedCopy(c.takeBroadcasts()))
}

// A dead entry is second-hand, so it only makes the member a suspect. A leave is accepted.
func TestMergeDowngradesDeadToSuspect(t *testing.T) {
	for _, tc := range []struct {
		remote    NodeStateType
		view      string
		broadcast string
	}{
		{StateSuspect, "suspect@1", "suspect x@1 by me"},
		{StateDead, "suspect@1", "suspect x@1 by me"},
		{StateLeft, "left@1", "dead x@1 by x"},
	} {
		c := newTestCore(t)
		c.addMembers("x")
		c.merger.merge(c.now, remoteState{entries: []pushNodeState{stateOf("x", 1, tc.remote)}})
		require.Equal(t, tc.view, c.view("x"), "%v", tc.remote)
		require.Equal(t, []string{tc.broadcast}, c.takeBroadcasts(), "%v", tc.remote)
	}
}

func TestMergeIgnoresUnknownGoneNodes(t *testing.T) {
	c := newTestCore(t)
	c.merger.merge(c.now, remoteState{entries: []pushNodeState{
		stateOf("y", 5, StateDead), stateOf("z", 5, StateLeft), stateOf("w", 5, 17),
	}})
	requireLen(t, c.table.order, 1)
	require.Empty(t, c.takeEvents())
	require.Empty(t, c.takeBroadcasts())
}

// Each accusation in a remote state counts as the local node's own, so a second one does not add a
// confirmation.
func TestMergeAttributesAccusationsToLocalNode(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.receiveSuspect("x", 1, "a")
	c.merger.merge(c.now, remoteState{entries: []pushNodeState{stateOf("x", 1, StateDead)}})
	c.merger.merge(c.now, remoteState{entries: []pushNodeState{stateOf("x", 1, StateSuspect)}})
	require.Equal(t, []string{"a", "me"}, c.find("x").suspicion().accusers)
}

// A dead entry does not make a suspect of a node that the local node also has recorded as dead.
func TestMergeDoesNotSuspectDeadNode(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	c.receiveDead("x", 1, "a")
	c.discardOutput()
	c.merger.merge(c.now, remoteState{entries: []pushNodeState{stateOf("x", 4, StateDead)}})
	require.Equal(t, "dead@4", c.view("x"))
	require.Empty(t, c.takeEvents())
}

func TestMergeRefutesAccusationOfLocalNode(t *testing.T) {
	for _, state := range []NodeStateType{StateSuspect, StateDead, StateLeft} {
		c := newTestCore(t)
		c.merger.merge(c.now, remoteState{entries: []pushNodeState{stateOf("me", 6, state)}})
		require.Equal(t, "alive@7", c.view("me"), "%v", state)
		require.Empty(t, c.takeEvents())
	}
}

// A dead entry about a suspect brings the suspicion's deadline forward, unless the entry is
// outdated or has a different address.
func TestMergeDeadEntryShortensSuspicion(t *testing.T) {
	deadline := func(change func(*pushNodeState)) time.Duration {
		c := newTestCore(t)
		c.addMembers(nodeNames("n", 20)...)
		c.receiveAlive("x", 5)
		c.advance(10 * time.Minute)
		c.receiveSuspect("x", 5, "n001")
		s := stateOf("x", 5, StateDead)
		change(&s)
		c.merger.merge(c.now, remoteState{entries: []pushNodeState{s}})
		return c.find("x").suspicion().deadline().sub(c.now)
	}
	require.Less(t, deadline(func(*pushNodeState) {}), 10*time.Second)
	require.Greater(t, deadline(func(s *pushNodeState) { s.Incarnation = 1 }), 20*time.Second)
	require.Greater(t, deadline(func(s *pushNodeState) { s.Port = claimedPort }), 20*time.Second)
}

// A suspect entry about an unknown node adds it as a suspect. The node is a member immediately,
// rather than only after it has refuted.
func TestMergeAddsUnknownSuspectAsMember(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("a", "b")
	c.merger.merge(c.now, remoteState{entries: []pushNodeState{
		stateOf("x", 3, StateSuspect), stateOf("y", 3, StateDead), stateOf("z", 0, StateSuspect),
	}})
	require.Equal(t, []string{"suspect@3", "unknown", "unknown"}, c.views("x", "y", "z"))
	require.Equal(t, []string{"join x"}, c.takeEvents())
	checkTable(t, &c.table)
}

// A suspect entry does not revive a node that is known to have gone since.
func TestMergeSuspectEntryDoesNotReviveLeftNode(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("a", "x")
	c.receiveDead("x", 3, "x")
	c.discardOutput()
	c.merger.merge(c.now, remoteState{entries: []pushNodeState{stateOf("x", 3, StateSuspect)}})
	require.Equal(t, "left@3", c.view("x"))
	require.Empty(t, c.takeEvents())
}

// A node rebroadcasts only a few of the updates that it learns from a remote state, unless some
// member does not send digests.
func TestMergeLimitsRebroadcastUpdates(t *testing.T) {
	c := newTestCore(t)
	c.mergeAliveStates(nodeNames("n", 40)...)
	requireLen(t, c.takeBroadcasts(), maxUpdatesPerMerge)
	c.mergeAliveStates("x")
	require.NotContains(t, c.takeBroadcasts(), "alive x@1", "merged updates are not rebroadcast during catch-up")
	c.receiveAlive("y", 1)
	require.Empty(t, c.takeBroadcasts(), "gossiped updates are not rebroadcast during catch-up")
	c.runCatchUp(10*time.Second, func(uint32) {})
	c.discardOutput()
	c.receiveAlive("later", 1)
	require.Equal(t, []string{"alive later@1"}, c.takeBroadcasts())
	c.mergeAliveStates("z")
	requireLen(t, c.takeBroadcasts(), 1)

	c.receiveDigest("n000", 0)
	c.discardOutput()
	c.mergeAliveStates(nodeNames("old", 40)...)
	requireLen(t, c.takeBroadcasts(), 40)
	c.advance(10 * time.Minute)
	c.discardOutput()
	c.mergeAliveStates(nodeNames("new", 40)...)
	requireLen(t, c.takeBroadcasts(), maxUpdatesPerMerge, "the last ack without a digest was long ago")
}

// After many members have stalled for a long time, the state of every other member accuses them
// all.
func TestMergeLimitsRebroadcastAccusations(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 40)
	c.addMembers(names...)
	var list []pushNodeState
	for _, name := range names {
		list = append(list, stateOf(name, 1, StateDead))
	}
	c.merger.merge(c.now, remoteState{initiator: true, entries: list})
	require.Equal(t, 40, c.countByState()[StateSuspect])
	requireLen(t, c.takeBroadcasts(), maxUpdatesPerMerge)
}

// Merging a remote state that contains nothing new does not allocate memory for its entries.
func TestMergeOfKnownStateBarelyAllocates(t *testing.T) {
	c := newTestCore(t)
	list := aliveStates(nodeNames("x", 1000)...)
	for i := 0; i < len(list); i += 2 {
		list[i].State = StateDead
	}
	c.merger.merge(c.now, remoteState{entries: list})
	require.Equal(t, 501, len(c.table.order))
	c.discardOutput()
	require.LessOrEqual(t, testing.AllocsPerRun(10, func() { c.merger.merge(c.now, remoteState{entries: list}) }), 1.0)
	require.Zero(t, cap(c.fx.events)/100)
}

// A delta sync can carry a suspect without the successor that has its address.
func TestMergeSkipsUnknownSuspectAtAddressOfMember(t *testing.T) {
	for _, successor := range []string{"me", "a"} {
		c := newTestCore(t)
		c.addMembers("a")
		former := stateOf("x", 1, StateSuspect)
		former.Addr = addrOfTestNode(successor)
		c.merger.merge(c.now, remoteState{entries: []pushNodeState{former}})
		require.Equal(t, "unknown", c.view("x"), successor)

		c.receiveAlive("x", 2, func(a *alive) { a.Addr = former.Addr })
		require.Equal(t, "alive@2", c.view("x"), "a node that does share the address refutes")
	}
}

func TestMergeAddsRepeatedSuspectOnce(t *testing.T) {
	c := newTestCore(t)
	c.merger.merge(c.now, remoteState{entries: []pushNodeState{
		stateOf("x", 1, StateSuspect), stateOf("x", 1, StateSuspect),
	}})
	require.Equal(t, []string{"join x"}, c.takeEvents())
	checkTable(t, &c.table)
}

// halfSuspectStates returns the entries of n members, of which every other one is suspect. The first
// suspect has the address of the last member.
func halfSuspectStates(n int) []pushNodeState {
	states := make([]pushNodeState, n)
	for i, name := range nodeNames("n", n) {
		states[i] = stateOf(name, 1, []NodeStateType{StateSuspect, StateAlive}[i%2])
		states[i].Addr = []byte{172, 16, byte(i >> 8), byte(i)}
	}
	states[0].Addr = states[n-1].Addr
	return states
}

func TestMergeAddsSuspectsOfLargeCluster(t *testing.T) {
	t.Parallel()
	const n = 40_000
	c := newTestCore(t)
	c.merger.merge(c.now, remoteState{entries: halfSuspectStates(n), initiator: true, join: true})
	require.Equal(t, n/2-1, c.table.counts[StateSuspect])
	require.Equal(t, n/2+1, c.table.counts[StateAlive])
}

// The time per member must not grow with the size of the cluster.
func BenchmarkMergeHalfSuspect(b *testing.B) {
	for _, n := range []int{4_000, 40_000} {
		b.Run(strconv.Itoa(n), func(b *testing.B) {
			states := halfSuspectStates(n)
			for b.Loop() {
				c := newTestCore(b)
				c.merger.merge(c.now, remoteState{entries: states, initiator: true, join: true})
			}
			b.ReportMetric(float64(b.Elapsed())/float64(b.N*n), "ns/member")
		})
	}
}
