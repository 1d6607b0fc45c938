package memberlist

// This file tests which members carry the user state to the nodes that return.

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// returnFromDeath lets the named nodes die, and then return in the given order.
func (c *testCore) returnFromDeath(incarnation uint32, names ...string) {
	for _, name := range names {
		c.receiveAlive(name, incarnation)
		c.markDead(name, incarnation, "a")
	}
	c.discardOutput()
	for _, name := range names {
		c.receiveAlive(name, incarnation+1)
	}
}

// newSide returns a core for each of the names. Each has the other names and the legacy nodes as
// its members.
func newSide(t *testing.T, names, legacy []string) []*testCore {
	var cores []*testCore
	for i, name := range names {
		c := newReconnectCore(t, func(cfg *Config) { cfg.Name = name })
		c.addMembers(slices.Concat(names[:i], names[i+1:], legacy)...)
		for _, name := range legacy {
			c.cluster.setLegacy(c.find(name), true)
		}
		cores = append(cores, c)
	}
	return cores
}

func TestReconnectGivesEachReturnedNodeOneCarrier(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for _, size := range []struct{ side, legacy, returned int }{
		{1, 0, maxCarryBurst}, {5, 0, 1}, {4, 0, 4}, {2, 5, 1}, {3, 3, 6}, {maxFollowers + 1, 0, 2},
	} {
		side, legacy := nodeNames("n", size.side), nodeNames("legacy", size.legacy)
		returned := nodeNames("x", size.returned)
		var carriedTo, reached []string
		for _, c := range newSide(t, side, legacy) {
			random.Shuffle(len(returned), func(i, j int) { returned[i], returned[j] = returned[j], returned[i] })
			c.returnFromDeath(1, returned...)
			peers := c.takePushPulls()
			if len(peers) == 0 {
				continue
			}
			carriedTo = append(carriedTo, peers...)
			reached = append(reached, c.cfg.Name)
			for _, n := range c.reconnector.wave.followers(c.self) {
				reached = append(reached, n.Name)
			}
		}
		require.ElementsMatch(t, returned, carriedTo, "%+v", size)
		require.ElementsMatch(t, slices.Concat(side, legacy), reached, "each member is a carrier or a follower, once")
	}
}

func TestReconnectFindsCarrierForMemberOfOwnSide(t *testing.T) {
	t.Parallel()
	c := newReconnectCore(t)
	c.addMembers("a", "b")
	c.returnFromDeath(1, "x")
	c.markDead("a", 1, "me")
	c.markDead("b", 1, "me")
	c.discardOutput()
	c.receiveAlive("b", 2)
	require.Equal(t, []string{"b"}, c.takePushPulls(), "neither b itself nor the dead member is its carrier")
}

func TestReconnectCountsReturnedNodeAsOwnSideInNextWave(t *testing.T) {
	t.Parallel()
	c := newReconnectCore(t)
	c.returnFromDeath(1, "x")
	c.returnFromDeath(1, "y")
	require.Len(t, c.reconnector.wave.side, 1)
	c.now = c.now.add(returnWaveIntervals * c.cfg.ProbeInterval)
	c.returnFromDeath(1, "z")
	require.Len(t, c.reconnector.wave.side, 3)
}

func TestReconnectLimitsWorkOfCarrier(t *testing.T) {
	t.Parallel()
	c := newReconnectCore(t)
	c.addMembers(nodeNames("n", 2*maxFollowers)...)
	for _, m := range c.table.order {
		c.cluster.setLegacy(m, true)
	}
	c.returnFromDeath(1, nodeNames("x", 100)...)
	require.Len(t, c.takePushPulls(), maxCarryBurst)
	require.Len(t, c.reconnector.wave.followers(c.self), maxFollowers)
}

func TestReconnectCarriesUserStateOnlyToLostNodes(t *testing.T) {
	t.Parallel()
	c := newReconnectCore(t)
	c.addMembers("suspect", "left")
	c.receiveDead("left", 1, "left")
	c.receiveAlive("left", 2)
	c.receiveSuspect("suspect", 1, "me")
	c.receiveAlive("suspect", 2)
	c.receiveAlive("new", 1)
	require.Empty(t, c.takePushPulls())
}

func TestReconnectChoosesNoCarrierWithNodeSelection(t *testing.T) {
	t.Parallel()
	c := newReconnectCore(t, func(cfg *Config) { cfg.NodeSelection = selectFunc(nil) })
	c.returnFromDeath(1, "x")
	require.Empty(t, c.takePushPulls())
}
