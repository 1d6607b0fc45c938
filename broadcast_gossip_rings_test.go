package memberlist

// This file tests the rings on which a node finds its gossip targets, and how many of them it uses.

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// ringSuccessors maps each name to its successor on the given ring, as computed by that node.
func ringSuccessors(ring uint64, names []string) map[string]string {
	next := map[string]string{}
	for _, own := range names {
		var peers []*member
		var hashes []uint64
		for _, name := range names {
			if name != own {
				peers = append(peers, &member{node: &Node{Name: name}})
				hashes = append(hashes, hashName(name))
			}
		}
		next[own] = nextOnRing(ring, hashName(own), peers, hashes, nil).node.Name
	}
	return next
}

// Each ring is a single cycle through all members, and the rings differ from one another.
func TestGossipRingsVisitEveryMember(t *testing.T) {
	names := nodeNames("n", 40)
	firstSuccessors := map[string]bool{}
	for ring := range uint64(manyRings) {
		next := ringSuccessors(ring, names)
		seen, at := map[string]bool{}, names[0]
		for range names {
			at = next[at]
			seen[at] = true
		}
		requireLen(t, seen, len(names))
		require.Equal(t, names[0], at)
		firstSuccessors[next[names[0]]] = true
	}
	require.Greater(t, len(firstSuccessors), manyRings/2)
}

func TestGossipRingsChangeOneSuccessorPerJoin(t *testing.T) {
	names := nodeNames("n", 30)
	for ring := range uint64(fewRings) {
		before, after := ringSuccessors(ring, names[:29]), ringSuccessors(ring, names)
		changed := 0
		for _, name := range names[:29] {
			if before[name] != after[name] {
				changed++
				require.Equal(t, names[29], after[name])
			}
		}
		require.Equal(t, 1, changed)
	}
}

// An update that is sent once per ring reaches that many distinct members, and every pass reaches
// the same members. More rings are used when probes fail.
func TestGossipCyclesThroughRings(t *testing.T) {
	c := newTestCore(t)
	c.addMembers(nodeNames("n", 200)...)
	requireLen(t, slices.Compact(sortedCopy(c.nextRingNames(manyRings))), manyRings)
	for range 16 {
		c.cluster.loss.record(true)
	}
	c.cluster.loss.record(false)
	first := c.nextRingNames(fewRings)
	requireLen(t, slices.Compact(sortedCopy(first)), fewRings)
	require.Equal(t, first, c.nextRingNames(fewRings))
	requireLen(t, c.gossip.nextRingTargets(c.now, 3), 3)

	c.markDead(first[0], 1, "a")
	c.now = c.now.add(time.Hour)
	require.NotContains(t, c.nextRingNames(fewRings), first[0])

	c.cluster.loss.record(false)
	requireLen(t, slices.Compact(sortedCopy(c.nextRingNames(manyRings))), manyRings)
}

// Suspects may be dead, and then do not rebroadcast. If there are many, gossip uses more rings.
func TestGossipAddsRingsWhileManyAreSuspect(t *testing.T) {
	c := newTestCore(t)
	c.addMembers(nodeNames("n", 32)...)
	for range 16 {
		c.cluster.loss.record(true)
	}
	c.receiveSuspect("n001", 1, "a")
	require.Equal(t, fewRings, c.gossip.ringCount())
	for _, name := range []string{"n002", "n003"} {
		c.receiveSuspect(name, 1, "a")
	}
	require.Greater(t, c.gossip.ringCount(), fewRings)
	for _, name := range []string{"n001", "n002", "n003"} {
		c.receiveAlive(name, 2)
	}
	require.Equal(t, fewRings, c.gossip.ringCount())
}

// Even while the membership changes, an update that is sent once per ring reaches that many
// distinct members.
func TestGossipUsesAllRingsDuringChurn(t *testing.T) {
	c := newTestCore(t)
	c.addMembers(nodeNames("n", 200)...)
	wanted := c.nextRingNames(manyRings)
	var sent []string
	for i := range manyRings / 3 {
		sent = append(sent, c.nextRingNames(3)...)
		c.receiveSuspect(fmt.Sprintf("n%03d", 10+i), 1, "a")
		c.receiveAlive(fmt.Sprintf("late%03d", i), 1)
	}
	kept := 0
	for _, name := range wanted {
		if slices.Contains(sent, name) {
			kept++
		}
	}
	requireLen(t, slices.Compact(sortedCopy(sent)), manyRings)
	require.GreaterOrEqual(t, kept, manyRings-2, "a join changes a given successor with probability 1/200")
}

// A member that never acks is dead or stalled. That is not packet loss, so it is no reason to use
// more rings.
func TestGossipLossEstimateIgnoresUnresponsiveMembers(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.GossipInterval, cfg.PushPullInterval = 0, 0 })
	c.addMembers("a", "b", "x")
	c.start(c.now)
	c.advanceAndSend(30*time.Second, c.respondExcept())
	require.True(t, c.cluster.loss.isLow())
	c.advanceAndSend(20*time.Second, c.respondExcept("x"))
	require.NotEqual(t, "alive@1", c.view("x"))
	require.True(t, c.cluster.loss.isLow())
	c.advanceAndSend(5*time.Second, c.respondExcept("x", "a"))
	require.True(t, c.cluster.loss.isLow())
}

// In a small cluster, the number of ring targets is limited by both the retransmit limit and the
// number of peers.
func TestGossipRingsAreCappedInSmallCluster(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("a", "b")
	require.ElementsMatch(t, []string{"a", "b"}, c.nextRingNames(2))
	requireLen(t, c.gossip.nextRingTargets(c.now, 3), 2)
	c.addMembers(nodeNames("n", 6)...)
	requireLen(t, slices.Compact(sortedCopy(c.nextRingNames(12))), c.cfg.RetransmitMult)
}
