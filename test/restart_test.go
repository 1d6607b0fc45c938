package test

// This file tests that what a cluster knows about a process does not apply to its successor, whether
// the successor has the same name or the same address.

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// stop ends the process of the named node, with or without a leave.
func (c *scenarioCluster) stop(name string, graceful bool) {
	if graceful {
		require.NoError(c.t, c.byName[name].Leave(10*time.Second))
	}
	c.crash(name)
}

// changesAt returns the changes that any node has reported for the process of m, as
// "observer: from>to". It leaves out those that did not lead to one of the given states.
func (c *scenarioCluster) changesAt(m *memberlist.Memberlist, states ...memberlist.NodeStateType) (found []string) {
	synctest.Wait()
	self := m.LocalNode()
	for observer, r := range c.recorders {
		for _, state := range states {
			for _, change := range r.changesTo(self.Name, state) {
				if change.Node.Address() == self.Address() {
					found = append(found, fmt.Sprintf("%s: %s>%s", observer, change.From, change.To))
				}
			}
		}
	}
	slices.Sort(found)
	return found
}

// raiseIncarnation brings the incarnation of m above 2²⁰, as twelve days of updates would. It sends
// m two suspect messages to refute, because one could not be that far ahead.
func (c *cluster) raiseIncarnation(m *memberlist.Memberlist) {
	const suspectMsg, fixMapOf3, fixStr, uint32Type = 3, 0x83, 0xa0, 0xce
	appendString := func(b []byte, s string) []byte { return append(append(b, fixStr|byte(len(s))), s...) }
	accuser := c.network.NewTransport("accuser")
	defer func() { _ = accuser.Shutdown() }()
	self := m.LocalNode()
	for _, incarnation := range []uint32{1 << 20, 1 << 21} {
		msg := appendString([]byte{suspectMsg, fixMapOf3}, "Incarnation")
		msg = binary.BigEndian.AppendUint32(append(msg, uint32Type), incarnation)
		for _, s := range []string{"Node", self.Name, "From", "accuser"} {
			msg = appendString(msg, s)
		}
		_, err := accuser.WriteTo(msg, self.Address())
		require.NoError(c.t, err)
		time.Sleep(10 * time.Second)
		for _, peer := range c.nodes {
			require.Equal(c.t, incarnation+1, incarnationOf(peer, self.Name))
		}
	}
}

// Three nodes restart at new addresses, and find each other before they find a member that has kept
// running. That member's records of the former processes do not remove the new ones.
func TestRestartOfNodesThatMeetEachOtherFirst(t *testing.T) {
	t.Parallel()
	for _, graceful := range []bool{true, false} {
		for _, downtime := range []time.Duration{10 * time.Second, 50 * time.Second} {
			t.Run(fmt.Sprint(graceful, downtime), func(t *testing.T) {
				runCluster(t, func(t *testing.T, base *cluster) {
					c := newScenarioCluster(base, 6, scenario{})
					c.network.SetLatency(time.Millisecond, 0)
					names := []string{"n4", "n5", "n6"}
					for _, name := range names {
						c.stop(name, graceful)
					}
					waitUntil(t, time.Minute, "the nodes are gone", func() bool { return c.nodes[0].NumMembers() == 3 })
					time.Sleep(downtime)
					first := c.startNode(names[0])
					for _, name := range names[1:] {
						joinNode(t, c.startNode(name), first)
					}
					joinNode(t, c.byName["n6"], c.nodes[0])
					waitUntil(t, 10*time.Second, "the cluster converges", c.converged)
					time.Sleep(scenarioTime(35*time.Second, time.Minute))
					for _, name := range names {
						require.Empty(t, c.changesAt(c.byName[name], memberlist.StateDead, memberlist.StateLeft), name)
					}
				})
			})
		}
	}
}

// A seed that was left alone has had no peer to gossip the leaves to. The first node that returns
// must not apply them to the other new processes, whose refutations take a round trip.
func TestRestartSurvivesLeavesThatLoneSeedHasQueued(t *testing.T) {
	t.Parallel()
	for run := range numRuns(12, 24) {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			runCluster(t, func(t *testing.T, base *cluster) {
				c := newScenarioCluster(base, 3, scenario{})
				c.network.SetLatency(40*time.Millisecond, 0)
				c.stop("n2", true)
				c.stop("n3", true)
				downtimes := []time.Duration{10 * time.Second, 40 * time.Second} // around GossipToTheDeadTime
				time.Sleep(downtimes[run%2] + time.Duration(run)*23*time.Millisecond)
				first := c.startNode("n2")
				second := c.startNode("n3")
				joinNode(t, second, first)
				time.Sleep(time.Second)
				joinNode(t, first, c.nodes[0])
				time.Sleep(5 * time.Second)
				require.True(t, c.converged())
				require.Empty(t, c.changesAt(second, memberlist.StateDead, memberlist.StateLeft))
			})
		})
	}
}

// A node that has missed both the move of a member and its leave still removes the member, and
// learns that it has left.
func TestRestartAndLeaveDuringIsolationAreLearned(t *testing.T) {
	runCluster(t, func(t *testing.T, base *cluster) {
		c := newScenarioCluster(base, 4, scenario{})
		isolated := c.byName["n1"]
		c.network.Partition([]string{"n1"})
		c.crash("n4")
		joinNode(t, c.startNode("n4"), c.byName["n2"])
		time.Sleep(1500 * time.Millisecond)
		c.stop("n4", true)
		c.network.Heal()
		joinNode(t, isolated, c.byName["n2"])
		waitUntil(t, time.Minute, "n4 has left", func() bool { return seesState(isolated, "n4", memberlist.StateLeft) })
	})
}

// One peer cannot reach the new address of a member, and receives a suspicion of the new process.
// It does not bring back the former process, whose address may belong to another host by now.
func TestRestartDoesNotReviveFormerAddress(t *testing.T) {
	t.Parallel()
	for run := range numRuns(2, 20) {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			runCluster(t, func(t *testing.T, base *cluster) {
				c := newScenarioCluster(base, 6, scenario{})
				time.Sleep(time.Duration(run) * 370 * time.Millisecond)
				former := c.byName["n6"]
				c.crash("n6")
				time.Sleep(15 * time.Second)
				before := c.changesAt(former, memberlist.StateAlive, memberlist.StateSuspect)

				c.network.Cut("n5", "n6")
				c.network.Cut("n6", "n5")
				joinNode(t, c.startNode("n6"), c.nodes[0])
				time.Sleep(time.Second)
				c.network.Partition([]string{"n6"})
				time.Sleep(3 * time.Second)
				c.network.Partition()
				time.Sleep(6 * time.Second)
				c.network.Heal()
				waitUntil(t, time.Minute, "the cluster converges", c.converged)
				require.Equal(t, before, c.changesAt(former, memberlist.StateAlive, memberlist.StateSuspect))
			})
		})
	}
}

// Every peer accepts a new address only with a higher incarnation than that of the former process,
// so that no accusation against that process counts afterward. This holds whichever side joins.
func TestRestartAtNewAddressHasHigherIncarnation(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name string
		join func(c *scenarioCluster, restarted *memberlist.Memberlist)
	}{
		{"joins a member", func(c *scenarioCluster, m *memberlist.Memberlist) { joinNode(c.t, m, c.nodes[0]) }},
		{"is joined by a member", func(c *scenarioCluster, m *memberlist.Memberlist) { joinNode(c.t, c.nodes[0], m) }},
		{"meets a new node first", func(c *scenarioCluster, m *memberlist.Memberlist) {
			joinNode(c.t, m, c.startNode("new"))
			joinNode(c.t, m, c.nodes[0])
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, base *cluster) {
				c := newScenarioCluster(base, 5, scenario{})
				for range 3 {
					require.NoError(t, c.byName["n5"].UpdateNode(5*time.Second))
				}
				former := incarnationOf(c.byName["n5"], "n5")
				c.crash("n5")
				restarted := c.startNode("n5")
				tc.join(c, restarted)
				waitUntil(t, 4*time.Second, "the cluster converges", c.converged)
				time.Sleep(scenarioTime(10*time.Second, time.Minute))
				for _, peer := range localNodeNames(c.nodes[:4]) {
					changes := c.recorders[peer].changesTo("n5", memberlist.StateAlive)
					moved := changes[len(changes)-1]
					require.Equal(t, restarted.LocalNode().Address(), moved.Node.Address())
					require.Greater(t, moved.Incarnation, former, peer)
				}
			})
		})
	}
}

// A process that starts normally has no reason to doubt its own connectivity.
func TestRestartKeepsHealthScore(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(c *cluster) *memberlist.Memberlist{
		"joins itself": func(c *cluster) *memberlist.Memberlist {
			m := c.addNode("new")
			joinNode(c.t, m, m)
			return m
		},
		"in place": func(c *cluster) *memberlist.Memberlist {
			m := c.restart(2)
			joinNode(c.t, m, c.nodes[0])
			return m
		},
		"at a new address": func(c *cluster) *memberlist.Memberlist {
			require.NoError(c.t, c.nodes[2].Shutdown())
			m := c.addNode("n3")
			joinNode(c.t, m, c.nodes[0])
			return m
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				c.grow(3)
				m := start(c)
				require.Zero(t, m.GetHealthScore())
				time.Sleep(10 * time.Second)
				require.Zero(t, metricValues(m)["refutations_total"])
			})
		})
	}
}

// A restart takes no longer if the former process had an incarnation that cannot be compared with 1.
func TestRestartAfterHighIncarnationSpreadsPromptly(t *testing.T) {
	t.Parallel()
	withMeta := func(text string) option {
		return func(cfg *memberlist.Config) { cfg.Delegate = &metaDelegate{text: []byte(text)} }
	}
	for _, moves := range []bool{false, true} {
		for _, meetsNewNodeFirst := range []bool{false, true} {
			t.Run(fmt.Sprint(moves, meetsNewNodeFirst), func(t *testing.T) {
				runCluster(t, func(t *testing.T, c *cluster) {
					peers := c.grow(4, withMeta("old"), routeByAddress)[:3]
					c.raiseIncarnation(c.nodes[3])
					var restarted *memberlist.Memberlist
					if moves {
						require.NoError(t, c.nodes[3].Shutdown())
						restarted = c.addNode("n4", withMeta("new"), routeByAddress)
					} else {
						restarted = c.restart(3, withMeta("new"), routeByAddress)
					}
					if meetsNewNodeFirst {
						joinNode(t, restarted, c.addNode("new", routeByAddress))
					}
					joinNode(t, restarted, peers[0])
					waitUntil(t, 2500*time.Millisecond, "every peer has the new metadata", func() bool {
						return !slices.ContainsFunc(peers, func(m *memberlist.Memberlist) bool {
							return string(statusNode(m, "n4").Meta) != "new"
						})
					})
				})
			})
		}
	}
}

// A process crashes, and its successor has the same address but a new name. While the seed still
// suspects the former name, neither the successor nor another joining node reports it, because an
// application takes the latest join at an address for the current process.
func TestRestartUnderNewNameHidesFormerProcess(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		seed := c.grow(5, routeByAddress)[0]
		require.NoError(t, c.nodes[4].Shutdown())
		waitUntil(t, 10*time.Second, "every peer suspects n5", func() bool {
			return numSeeingState(c.nodes[:4], "n5", memberlist.StateSuspect) == 4
		})
		var events eventRecorder
		record := func(cfg *memberlist.Config) { cfg.Events = &events }
		joinNode(t, c.restartAs(4, "successor", record, routeByAddress), seed)
		joinNode(t, c.addNode("other", record, routeByAddress), seed)
		require.True(t, seesState(seed, "n5", memberlist.StateSuspect))
		time.Sleep(time.Minute)
		require.NotContains(t, events.all(), "join n5")
		require.True(t, allSeeAllAlive(c.nodes))
	})
}

// All nodes are replaced so quickly that two groups know only each other's former addresses.
// Reconnecting cannot help, but Seeds or a periodic Join reunites the groups despite their tombstones.
func TestRestartOfAllNodesIsRepairedByRejoining(t *testing.T) {
	t.Parallel()
	for _, useSeeds := range []bool{true, false} {
		t.Run(fmt.Sprint(useSeeds), func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				former := slices.Clone(c.grow(6, routeByAddress))
				names := localNodeNames(former)
				var discovered atomic.Pointer[[]string]
				discovered.Store(new([]string))
				discover := func(cfg *memberlist.Config) {
					if useSeeds {
						cfg.SeedSource = func(context.Context) ([]string, error) { return *discovered.Load(), nil }
					}
				}

				c.network.Partition(names[:3])
				for i, seed := range []int{2, 0, 0, 5, 3, 3} {
					require.NoError(t, former[i].Shutdown())
					c.nodes[i] = createNode(t, c.config(names[i]), routeByAddress, discover)
					joinNode(t, c.nodes[i], c.nodes[seed])
				}
				c.network.Heal()
				time.Sleep(scenarioTime(90*time.Second, 3*time.Minute))
				require.Equal(t, names[:3], memberNames(c.nodes[0]))
				require.Equal(t, names[3:], memberNames(c.nodes[3]))

				current := addresses(c.nodes...)
				discovered.Store(&current)
				if !useSeeds {
					_, err := c.nodes[0].Join(current)
					require.NoError(t, err)
				}
				waitUntil(t, time.Minute, "the groups reunite", func() bool { return allSeeAllAlive(c.nodes) })
			})
		})
	}
}

// Two nodes crash, and return at new addresses about when their former processes are declared dead.
// They find each other before they find the rest.
func TestRestartAtNewAddressSurvivesDeathOfPredecessor(t *testing.T) {
	t.Parallel()
	step := time.Duration(numRuns(300, 100)) * time.Millisecond
	for downtime := 4 * time.Second; downtime < 8*time.Second; downtime += step {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			c.network.SetLatency(time.Millisecond, 0)
			nodes := c.grow(5)
			require.NoError(t, nodes[3].Shutdown())
			require.NoError(t, nodes[4].Shutdown())
			time.Sleep(downtime)

			var changes changeRecorder
			restarted := c.start(c.config("new host of n4"), func(cfg *memberlist.Config) { cfg.Name = "n4" })
			observer := c.start(c.config("new host of n5"), func(cfg *memberlist.Config) {
				cfg.Name = "n5"
				cfg.Events = &changes
			})
			joinNode(t, observer, restarted)
			joinNode(t, observer, nodes[0])
			time.Sleep(5 * time.Second)
			for _, change := range changes.changesTo("n4", memberlist.StateDead) {
				require.NotEqual(t, restarted.LocalNode().Address(), change.Node.Address(), "after %v", downtime)
			}
		})
	}
}

func TestRestartAfterCloseDoesNotWarn(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.grow(3)
		require.NoError(t, nodes[2].UpdateNode(time.Minute))
		require.NoError(t, nodes[2].Close())
		var lines logBuffer
		joinNode(t, c.restart(2, lines.logTo), nodes[0])
		time.Sleep(10 * time.Second)
		require.True(t, allSeeAllAlive(c.nodes))
		require.NotEmpty(t, lines.containing("[DEBUG]", "Refuting"))
		require.Empty(t, lines.containing("[WARN]"))
	})
}
