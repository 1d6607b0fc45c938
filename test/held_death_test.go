package test

// This file tests that an outdated dead message does not remove a healthy member, and that holding
// such a message does not keep a member that should be removed.

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func noReconnecting(cfg *memberlist.Config) { cfg.ReconnectInterval = 0 }

// changesWithin returns the changes in which one of the named nodes recorded another in a state.
func changesWithin(
	names []string, recorders map[string]*changeRecorder, state memberlist.NodeStateType,
) (changes []memberlist.Change) {
	for _, observer := range names {
		for _, subject := range names {
			changes = append(changes, recorders[observer].changesTo(subject, state)...)
		}
	}
	return changes
}

// Without reconnecting, as under Serf, an isolated node gossips the deaths that it declares, and
// the members drop its tombstone after twice GossipToTheDeadTime. If it then returns right after
// declaring a death, they trust it as an unknown accuser.
func TestHeldDeathProtectsMembersFromReturningNode(t *testing.T) {
	t.Parallel()
	for range 3 { // without the hold, about 99% of the attempts remove a member
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			const size = 16
			nodes, recorders := c.growRecorded(size, noReconnecting)
			isolated, members := nodes[0], nodes[1:]
			time.Sleep(5 * time.Second)
			c.network.Partition([]string{"n1"})
			waitUntil(t, time.Minute, "n1 is dead", func() bool { return members[0].NumMembers() == size-1 })
			time.Sleep(2*memberlist.DefaultLANConfig().GossipToTheDeadTime + time.Second)
			numListed := isolated.NumMembers()
			waitUntil(t, time.Minute, "n1 declares a death", func() bool { return isolated.NumMembers() < numListed })
			c.network.Heal()
			time.Sleep(10 * time.Second)
			require.Empty(t, changesWithin(localNodeNames(members), recorders, memberlist.StateDead))
		})
	}
}

// A partition can end before one side suspects all nodes of the other. A dead message from an
// unsuspected node then crosses over.
func TestHeldDeathProtectsMembersAfterShortPartition(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes, recorders := c.growRecorded(8)
		c.network.SetLatency(time.Millisecond, time.Millisecond)
		names := localNodeNames(nodes)
		sides := [][]string{names[:4], names[4:]}
		for range numRuns(80, 400) { // without the hold, about 7% of the attempts remove a member
			time.Sleep(10 * time.Second) // until the refuters of the last attempt are trusted again
			c.network.Partition(sides...)
			waitUntil(t, time.Minute, "a node is declared dead", func() bool {
				return slices.ContainsFunc(nodes, func(m *memberlist.Memberlist) bool { return m.NumMembers() < len(nodes) })
			})
			c.network.Heal()
			waitUntil(t, 2*time.Minute, "the cluster heals", func() bool { return allSeeAllAlive(nodes) })
		}
		for _, side := range sides {
			require.Empty(t, changesWithin(side, recorders, memberlist.StateDead))
		}
	})
}

// In an ordinary crash, the suspect message is so far ahead of the dead message that no node holds
// it. The death therefore spreads in the time that gossip needs, without a probe timeout per hop.
func TestHeldDeathDoesNotDelayOrdinaryCrash(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.growMeshed(4) // each round of gossip reaches every peer
		time.Sleep(time.Minute)
		require.NoError(t, nodes[3].Shutdown())
		numRemoved := func() int { return numSeeingState(nodes[:3], "n4", memberlist.StateDead) }
		waitUntil(t, time.Minute, "a node removes n4", func() bool { return numRemoved() > 0 })
		time.Sleep(memberlist.DefaultLANConfig().GossipInterval * 2)
		require.Equal(t, 3, numRemoved())
	})
}

// declareBeforeHold isolates n3 in a cluster of three until n1 or n2 declares it dead. It returns a
// fourth node, which has joined too late to have suspected n3 for long, and so will hold that dead
// message. n3 is still isolated.
func declareBeforeHold(t *testing.T, c *cluster, options ...option) (holder *memberlist.Memberlist, events *eventRecorder) {
	observers := c.growMeshed(3, options...)[:2]
	c.network.SetLatency(5*time.Millisecond, 0)
	time.Sleep(time.Minute)
	c.network.Partition([]string{"n3"})
	waitUntil(t, time.Minute, "n3 is suspect", func() bool { return numSeeingState(observers, "n3", memberlist.StateSuspect) > 0 })
	time.Sleep(3 * time.Second)
	events = new(eventRecorder)
	holder = c.addNode("holder", append(options, func(cfg *memberlist.Config) { cfg.Events = events })...)
	joinNode(t, holder, observers[0])
	waitUntil(t, 2*time.Second, "n3 is dead", func() bool { return numSeeingState(observers, "n3", memberlist.StateDead) > 0 })
	events.take()
	return holder, events
}

// awaitHold waits until the holder has received the dead message about n3. The deadline of its
// suspicion is then that of the hold.
func awaitHold(t *testing.T, holder *memberlist.Memberlist) {
	waitUntil(t, time.Second, "the dead message is held", func() bool {
		status := statusOf(holder, "n3")
		require.Equal(t, memberlist.StateSuspect, status.Node.State)
		return time.Until(status.Deadline) <= memberlist.DefaultLANConfig().ProbeTimeout
	})
}

// A node that has missed most of the suspicion does not run a whole suspicion of its own.
func TestHeldDeathRemovesUnresponsiveMemberAfterOneProbe(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		holder, events := declareBeforeHold(t, c)
		awaitHold(t, holder)
		time.Sleep(memberlist.DefaultLANConfig().ProbeTimeout + time.Millisecond)
		require.Nil(t, holder.Member("n3"))
		require.Equal(t, []string{"leave n3"}, events.take())
	})
}

// The refutations of a member that the AliveDelegate bans do not count. If its ack discarded the
// dead message, only the holder would keep listing it.
func TestHeldDeathRemovesBannedMemberThatAcks(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var isBanned atomic.Bool
		holder, _ := declareBeforeHold(t, c, func(cfg *memberlist.Config) {
			cfg.Alive = aliveFunc(func(n *memberlist.Node) error {
				if isBanned.Load() && n.Name == "n3" && cfg.Name != "n3" {
					return errors.New("banned")
				}
				return nil
			})
		})
		isBanned.Store(true)
		c.network.Heal()
		waitUntil(t, time.Second, "n3 acks", func() bool { return !statusOf(holder, "n3").LastAck.IsZero() })
		time.Sleep(5 * time.Minute)
		for _, m := range []*memberlist.Memberlist{c.nodes[0], c.nodes[1], holder} {
			require.Nil(t, m.Member("n3"), m.LocalNode().Name)
		}
	})
}

// declareAmongSlowNodes starts three nodes with the LAN preset and 21 with the timing of the WAN
// preset, and crashes the last one. It returns a second after one of the three has declared it
// dead. The others hold that message at every hop, for 3 s each, and their own suspicions take 30 s
// or more.
func declareAmongSlowNodes(t *testing.T, c *cluster) (accuser int, holders []*memberlist.Memberlist) {
	c.grow(3)
	nodes := c.grow(21, func(cfg *memberlist.Config) {
		wan := memberlist.DefaultWANConfig()
		cfg.ProbeInterval, cfg.ProbeTimeout = wan.ProbeInterval, wan.ProbeTimeout
		cfg.SuspicionMult, cfg.GossipInterval = wan.SuspicionMult, wan.GossipInterval
	})
	time.Sleep(time.Minute) // until all nodes are trusted as accusers
	require.NoError(t, nodes[23].Shutdown())
	waitUntil(t, 2*time.Minute, "n24 is dead", func() bool {
		accuser = slices.IndexFunc(nodes[:3], func(m *memberlist.Memberlist) bool { return m.Member("n24") == nil })
		return accuser >= 0
	})
	time.Sleep(time.Second)
	return accuser, nodes[3:23]
}

// Peers reject the accusations of a node that has gone.
func TestHeldDeathSpreadsAfterAccuserHasLeft(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		_, holders := declareAmongSlowNodes(t, c)
		for _, accuser := range c.nodes[:3] {
			go func() { _ = accuser.Close() }()
		}
		time.Sleep(20 * time.Second)
		require.Equal(t, len(holders), numSeeingState(holders, "n24", memberlist.StateDead))
	})
}

// Peers also reject the accusations of a node that has just returned.
func TestHeldDeathSpreadsAfterAccuserHasRestarted(t *testing.T) {
	t.Parallel()
	for range 4 { // under the accuser's name, the message stops spreading in half of the attempts
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			accuser, holders := declareAmongSlowNodes(t, c)
			require.NoError(t, c.nodes[accuser].Close())
			// If the restart overtook the leave, only some nodes would distrust the accuser, and
			// those could miss the death. costs.md states that limit.
			waitUntil(t, time.Minute, "all nodes know of the leave", func() bool {
				return numSeeingState(holders, fmt.Sprint("n", accuser+1), memberlist.StateLeft) == len(holders)
			})
			joinNode(t, c.restart(accuser), holders[0])
			time.Sleep(20 * time.Second)
			require.Equal(t, len(holders), numSeeingState(holders, "n24", memberlist.StateDead))
		})
	}
}

func TestHeldDeathYieldsToForget(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		holder, events := declareBeforeHold(t, c)
		awaitHold(t, holder)
		require.ErrorContains(t, holder.Forget(t.Context(), "n3"), "is suspect")
		i := slices.IndexFunc(c.nodes, func(m *memberlist.Memberlist) bool { return seesState(m, "n3", memberlist.StateDead) })
		go func() { _ = c.nodes[i].Forget(t.Context(), "n3") }()
		time.Sleep(memberlist.DefaultLANConfig().ProbeTimeout * 4 / 5)
		require.True(t, seesState(holder, "n3", memberlist.StateLeft), "the leave does not wait for the hold")
		time.Sleep(10 * time.Second)
		require.True(t, seesState(holder, "n3", memberlist.StateLeft))
		require.Equal(t, []string{"leave n3"}, events.take())
		require.Empty(t, holder.Lost())
	})
}

// A new process at the same address refutes the accusation against its predecessor.
func TestHeldDeathIsRefutedByRestartedMember(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		holder, events := declareBeforeHold(t, c)
		awaitHold(t, holder)
		c.network.Heal()
		joinNode(t, c.restart(2), holder)
		time.Sleep(time.Minute)
		require.True(t, allSeeAllAlive(c.nodes))
		require.Empty(t, events.take())
	})
}

// The death of the former process is reported once, and does not remove the process at the new
// address.
func TestHeldDeathDoesNotFollowMemberToNewAddress(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		holder, events := declareBeforeHold(t, c)
		awaitHold(t, holder)
		require.NoError(t, c.nodes[2].Shutdown())
		c.network.Heal()
		c.nodes[2] = createNode(t, c.config("n3"))
		joinNode(t, c.nodes[2], holder)
		time.Sleep(time.Minute)
		require.True(t, allSeeAllAlive(c.nodes))
		require.Equal(t, c.nodes[2].LocalNode().Address(), holder.Member("n3").Address())
		require.Equal(t, []string{"leave n3", "join n3"}, events.take())
	})
}
