package test

// This file tests failure detection in whole clusters.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// A node that is cut off accuses nobody, and when it is back nobody has suffered.
func TestSelfCheckPreventsAccusationsWhenIsolated(t *testing.T) {
	runClusterSerial(t, func(t *testing.T, c *cluster) {
		nodes, recorders := c.growRecorded(5)
		time.Sleep(5 * time.Second)
		c.network.Partition([]string{"n5"})
		time.Sleep(15 * time.Second)
		require.Greater(t, nodes[4].GetHealthScore(), 3)
		accused := recorders["n5"].count(memberlist.StateSuspect, names(nodes[:4])...)
		require.Zero(t, accused)
		require.True(t, sees(nodes[0], "n5", memberlist.StateDead), "the others pass their self-checks")
		c.network.Heal()
		eventually(t, 45*time.Second, "whole", func() bool { return allAlive(nodes) })
		for _, m := range nodes[:4] {
			require.Zero(t, recorders[m.LocalNode().Name].count(memberlist.StateSuspect, names(nodes[:4])...))
		}
	})
}

// A survivor finds out about as soon as a node of hashicorp/memberlist: that one needs 5.4 to 10.4 s for two lost
// machines, and 25 to 59 s for four. Somebody who is cut off for five seconds takes nobody for dead.
func TestSelfCheckExpiresForLoneSurvivor(t *testing.T) {
	for nodes, limit := range map[int][2]time.Duration{
		3: {7 * time.Second, 10 * time.Second}, 4: {30 * time.Second, 50 * time.Second}, 5: {30 * time.Second, 55 * time.Second},
	} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				all, recorders := c.growRecorded(nodes)
				time.Sleep(10 * time.Second)
				c.network.Partition([]string{"n1"})
				start := time.Now()
				time.Sleep(5 * time.Second)
				require.Zero(t, recorders["n1"].count(memberlist.StateDead, names(all)...))
				eventually(t, limit[0]-time.Since(start), "the first", func() bool { return all[0].NumMembers() < nodes })
				eventually(t, limit[1]-time.Since(start), "all", func() bool { return all[0].NumMembers() == 1 })
			})
		})
	}
}

// Some loss of packets raises no suspicion, also without relays and streams.
func TestProbeToleratesLightPacketLoss(t *testing.T) {
	t.Parallel()
	runClusterSerial(t, func(t *testing.T, c *cluster) {
		nodes, recorders := c.growRecorded(5, func(cfg *memberlist.Config) { cfg.DisableTcpPings, cfg.IndirectChecks = true, 0 })
		for _, r := range recorders {
			r.take()
		}
		c.network.SetLoss(0.03)
		time.Sleep(2 * time.Minute)
		for _, r := range recorders {
			require.Zero(t, r.count(memberlist.StateSuspect, names(nodes)...))
		}
	})
}

// Where round trips take longer than ProbeTimeout, nodes find out how long, and no
// relays are needed.
func TestProbeTimeoutAdaptsToClusterRTT(t *testing.T) {
	for _, on := range []bool{false, true} {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			c.network.SetLatency(140*time.Millisecond, 10*time.Millisecond)
			var direct atomic.Int64
			nodes, _ := c.growRecorded(3, func(cfg *memberlist.Config) {
				cfg.AdaptiveProbeTimeout, cfg.ProbeTimeout = on, 200*time.Millisecond
				cfg.Ping = &pingFuncs{complete: func(*memberlist.Node, time.Duration, []byte) { direct.Add(1) }}
			})
			time.Sleep(20 * time.Second)
			direct.Store(0)
			time.Sleep(20 * time.Second)
			require.Equal(t, on, direct.Load() > 20, "%d direct answers", direct.Load())
			require.True(t, allAlive(nodes))
		})
	}
}

// A cluster that was parted for longer than the dead are remembered becomes whole, and
// nobody is declared dead for it. Those that left stay away.
func TestReconnectHealsPartitionAfterReaping(t *testing.T) {
	t.Parallel()
	for _, off := range []bool{false, true} {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			nodes, recorders := c.growRecorded(7, func(cfg *memberlist.Config) {
				if off {
					cfg.ReconnectInterval = 0
				}
			})
			require.NoError(t, nodes[6].Leave(time.Second))
			nodes = nodes[:6]
			time.Sleep(10 * time.Second)
			c.network.Partition([]string{"n1", "n2", "n3"})
			time.Sleep(3 * time.Minute)
			require.Equal(t, []string{"n1", "n2", "n3"}, memberNames(nodes[0]))
			require.Nil(t, statusOf(nodes[0], "n4"), "the table has forgotten the other side")
			for _, r := range recorders {
				r.take()
				r.changes = nil
			}
			c.network.Heal()
			if off {
				time.Sleep(2 * time.Minute)
				require.Equal(t, 3, nodes[0].NumMembers())
				return
			}
			eventually(t, 45*time.Second, "whole", func() bool { return allAlive(nodes) })
			time.Sleep(time.Minute)
			for _, m := range nodes {
				require.Equal(t, names(nodes), memberNames(m))
				require.Zero(t, recorders[m.LocalNode().Name].count(memberlist.StateDead, names(nodes)...))
			}
		})
	}
}

// A node of another name that has got the address of a lost one does not answer for
// it, and nothing happens. The lost one, at last, does.
func TestReconnectRequiresMatchingName(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"stranger", "n3"} {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			nodes, recorders := c.growRecorded(3, byAddress)
			old := nodes[2].LocalNode().Address()
			require.NoError(t, nodes[2].Shutdown())
			eventually(t, 30*time.Second, "dead", func() bool { return nodes[0].NumMembers() == 2 && nodes[1].NumMembers() == 2 })
			time.Sleep(time.Minute)
			for _, r := range recorders {
				r.take()
			}
			cfg := c.config("other") // an endpoint that is not used
			cfg.Name, cfg.Transport = name, c.endpointAt(old, name)
			byAddress(cfg)
			other := c.add(cfg)
			if name == "n3" {
				eventually(t, 40*time.Second, "found", func() bool { return other.NumMembers() == 3 })
				return
			}
			time.Sleep(10 * time.Minute)
			require.Equal(t, 1, other.NumMembers())
			require.Empty(t, recorders["n1"].take())
			require.Empty(t, recorders["n2"].take())
		})
	}
}

// A node that comes back at another address, without having left, is taken by all
// within two seconds: the old one leaves, the new one joins.
func TestAddressChangeEmitsLeaveAndJoin(t *testing.T) {
	runClusterSerial(t, func(t *testing.T, c *cluster) {
		nodes, recorders := c.growRecorded(4, byAddress)
		time.Sleep(5 * time.Second)
		require.NoError(t, nodes[3].Shutdown())
		for _, r := range recorders {
			r.take()
		}
		restarted := c.start("n4", byAddress)
		for _, m := range nodes[:3] {
			join(t, restarted, m)
		}
		time.Sleep(2 * time.Second)
		for _, m := range nodes[:3] {
			s := statusOf(m, "n4")
			require.Equal(t, restarted.LocalNode().Port, s.Node.Port)
			require.Equal(t, memberlist.StateAlive, s.Node.State)
			events := slices.DeleteFunc(recorders[m.LocalNode().Name].take(), func(e string) bool { return strings.Contains(e, ">") })
			require.Equal(t, []string{"leave n4", "join n4"}, events)
		}
	})
}

// If the old one is there and answers, the two are in conflict, and nothing changes.
func TestNameConflictNotifiesDelegateAndKeepsMember(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var conflicts atomic.Int64
		nodes, recorders := c.growRecorded(4, byAddress, func(cfg *memberlist.Config) {
			cfg.Conflict = conflictFunc(func(existing, other *memberlist.Node) {
				if existing.Name == "n4" && existing.Port != other.Port {
					conflicts.Add(1)
				}
			})
		})
		time.Sleep(5 * time.Second)
		for _, r := range recorders {
			r.take()
		}
		duplicate := c.start("n4", byAddress)
		_, _ = duplicate.Join([]string{nodes[0].LocalNode().Address()})
		time.Sleep(20 * time.Second)
		require.NotZero(t, conflicts.Load())
		for _, m := range nodes[:3] {
			require.Equal(t, nodes[3].LocalNode().Port, statusOf(m, "n4").Node.Port)
			require.NotContains(t, recorders[m.LocalNode().Name].take(), "leave n4")
		}
	})
}

// A node that was cut off for some probe intervals makes a full exchange as soon as it
// hears somebody again, and refutes what was said about it.
func TestPushPullFollowsIsolation(t *testing.T) {
	runClusterSerial(t, func(t *testing.T, c *cluster) {
		var exchanges atomic.Int64
		nodes, recorders := c.growRecorded(5, func(cfg *memberlist.Config) {
			cfg.PushPullInterval = time.Hour
			if cfg.Name == "n5" {
				cfg.Delegate = &delegateFuncs{localState: func(join bool) []byte {
					if !join {
						exchanges.Add(1)
					}
					return nil
				}}
			}
		})
		time.Sleep(10 * time.Second)
		require.Zero(t, exchanges.Load(), "there are none of its own accord")
		c.network.Partition([]string{"n5"})
		time.Sleep(4500 * time.Millisecond)
		c.network.Heal()
		time.Sleep(12 * time.Second)
		require.Equal(t, int64(1), exchanges.Load(), "it makes one at once")
		require.True(t, allAlive(nodes))
		suspected := 0
		for _, m := range nodes[:4] {
			require.Zero(t, recorders[m.LocalNode().Name].count(memberlist.StateDead, "n5"))
			suspected += recorders[m.LocalNode().Name].count(memberlist.StateSuspect, "n5")
		}
		require.Equal(t, suspected > 0, incarnationOf(nodes[4], "n5") > 1, "it has refuted what was said")
	})
}

// One that was parted from the rest for two minutes believed all of them dead. When
// it is back its words harm nobody.
func TestAccusationsFromIsolatedNodeAreHarmless(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes, recorders := c.growRecorded(6)
		time.Sleep(5 * time.Second)
		c.network.Partition([]string{"n6"})
		eventually(t, 2*time.Minute, "all are dead for it", func() bool { return nodes[5].NumMembers() == 1 })
		c.network.Heal()
		eventually(t, 45*time.Second, "whole", func() bool { return allAlive(nodes) })
		time.Sleep(time.Minute)
		for _, m := range nodes[:5] {
			require.Zero(t, recorders[m.LocalNode().Name].count(memberlist.StateDead, names(nodes[:5])...))
		}
	})
}

// While packets are blocked nobody is accused falsely, and a node that dies is found in
// the time that a suspicion without confirmations has, however long they have been
// blocked: round trips on streams are the self-check of those who find it.
func TestFallbackPingDetectsCrashWithPacketsBlocked(t *testing.T) {
	for _, since := range []time.Duration{0, 10 * time.Second, time.Second, 3 * time.Second, 5 * time.Minute}[:numRuns(2, 5)] {
		for seed := range uint64(numRuns(1, 3)) {
			t.Run(fmt.Sprint(since, " seed ", seed), func(t *testing.T) {
				runCluster(t, func(t *testing.T, c *cluster) {
					c.network.Seed(c.seed + seed)
					c.network.SetLatency(time.Millisecond, time.Millisecond)
					var on atomic.Bool
					nodes, recorders := c.growRecorded(5, dropPackets(&on))
					time.Sleep(time.Duration(seed) * 700 * time.Millisecond)
					on.Store(true)
					time.Sleep(since)
					require.NoError(t, nodes[4].Shutdown())
					died := time.Now()
					for _, m := range nodes[:4] {
						eventually(t, 40*time.Second, "found", func() bool { return sees(m, "n5", memberlist.StateDead) })
					}
					require.Less(t, time.Since(died), 34*time.Second)
					time.Sleep(2 * time.Minute)
					require.True(t, allAlive(nodes[:4]))
					for _, r := range recorders {
						require.Zero(t, r.count(memberlist.StateSuspect, names(nodes[:4])...))
					}
				})
			})
		}
	}
}

// A caller of SendReliable that cannot wait for TCPTimeout gives a context.
func TestSendReliableContextEndsAtDeadline(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.growSettled(3)
		c.network.Cut("n1", "n2")
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		start := time.Now()
		err := nodes[0].SendReliableContext(ctx, nodes[1].LocalNode(), []byte("hello"))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, 300*time.Millisecond, time.Since(start))
	})
}

// With half of all packets lost for a minute nobody is declared dead, and a node that is
// really dead is found by all within two and a half times what it takes without loss.
func TestProbeToleratesHeavyPacketLoss(t *testing.T) {
	t.Parallel()
	count := numRuns(2, 6)
	var clean, lossy time.Duration
	for seed := range uint64(count) {
		clean += measureDetectionTime(t, seed, 0)
		lossy += measureDetectionTime(t, seed, 0.5)
	}
	t.Logf("found after %v without loss, %v with loss", clean/time.Duration(count), lossy/time.Duration(count))
	require.LessOrEqual(t, lossy, clean*5/2)
}

// measureDetectionTime is how long it takes until all of eight nodes know of a death, on a
// network that has lost packets for a minute.
func measureDetectionTime(t *testing.T, seed uint64, loss float64) (took time.Duration) {
	runClusterSerial(t, func(t *testing.T, c *cluster) {
		c.network.Seed(c.seed + seed)
		nodes, recorders := c.growRecorded(8)
		c.network.SetLoss(loss)
		time.Sleep(time.Minute)
		for _, m := range nodes {
			require.Zero(t, recorders[m.LocalNode().Name].count(memberlist.StateDead, names(nodes)...))
		}
		c.network.Partition([]string{"n8"})
		start := time.Now()
		eventually(t, 2*time.Minute, "all know of the death", func() bool {
			for _, m := range nodes[:7] {
				if !sees(m, "n8", memberlist.StateDead) {
					return false
				}
			}
			return true
		})
		took = time.Since(start)
		for _, m := range nodes[:7] {
			require.Zero(t, recorders[m.LocalNode().Name].count(memberlist.StateDead, names(nodes[:7])...))
		}
	})
	return took
}

// Where packets never worked, streams show who is dead. In a cluster of three, the only other
// node that can confirm this is probed all the time.
func TestFallbackPingDetectsCrashIfUDPNeverWorked(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		c.network.SetLoss(1)
		nodes := c.growMeshed(3)
		time.Sleep(30 * time.Second)
		require.NoError(t, nodes[2].Shutdown())
		eventually(t, 10*time.Second, "both others know", func() bool {
			return nodes[0].NumMembers() == 2 && nodes[1].NumMembers() == 2
		})
		time.Sleep(time.Minute)
		require.Equal(t, 2, nodes[0].NumMembers(), "they keep each other")
		require.Equal(t, 2, nodes[1].NumMembers())
	})
}

// A program shortens ProbeInterval, and leaves the long ProbeTimeout of its preset. hashicorp/memberlist then needs 2 s.
func TestProbeIntervalCapsLongProbeTimeout(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.growSettled(8, func(cfg *memberlist.Config) {
			cfg.ProbeInterval, cfg.ProbeTimeout = 200*time.Millisecond, 3*time.Second
		})
		c.network.Partition([]string{"n8"})
		eventually(t, 3*time.Second, "n8 is dead", func() bool { return nodes[0].NumMembers() == 7 })
	})
}

// The last of three nodes can afford to find out that the others are dead, also if it probes often.
func TestRateLimitLetsLoneSurvivorAccuse(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.growSettled(3, func(cfg *memberlist.Config) {
			cfg.ProbeInterval, cfg.ProbeTimeout, cfg.PushPullInterval = 200*time.Millisecond, 50*time.Millisecond, 200*time.Millisecond
		})
		time.Sleep(time.Second)
		nodes[2].Shutdown()
		nodes[1].Shutdown()
		eventually(t, 20*time.Second, "both are dead", func() bool { return nodes[0].NumMembers() == 1 })
	})
}

// If most nodes die at once, the last one finds all of them. It is quicker if their machines refuse its
// streams, which shows that it is not cut off.
func TestProbeDetectsCrashOfAllPeers(t *testing.T) {
	for name, run := range map[string]struct {
		noStreams bool
		limit     time.Duration
	}{"refused": {false, 30 * time.Second}, "no answer": {true, 90 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				nodes := c.growSettled(5, func(cfg *memberlist.Config) {
					cfg.ProbeTimeout, cfg.SuspicionMult, cfg.DisableTcpPings = 200*time.Millisecond, 3, run.noStreams
				})
				time.Sleep(5 * time.Second)
				for _, n := range nodes[1:] {
					n.Shutdown()
				}
				eventually(t, run.limit, "all are dead", func() bool { return nodes[0].NumMembers() == 1 })
			})
		})
	}
}

// A long way is no overload: where each answer takes longer than ProbeTimeout, the dead are found as well.
func TestProbeDetectsCrashWithHighLatency(t *testing.T) {
	for _, oneWay := range []time.Duration{125 * time.Millisecond, 400 * time.Millisecond} {
		t.Run(oneWay.String(), func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				c.network.SetLatency(oneWay, 0)
				nodes := c.growSettled(8, func(cfg *memberlist.Config) { cfg.ProbeTimeout = 100 * time.Millisecond })
				time.Sleep(time.Minute)
				require.NoError(t, nodes[7].Shutdown())
				eventually(t, 20*time.Second, "all know that it is dead", func() bool {
					return !slices.ContainsFunc(nodes[:7], func(m *memberlist.Memberlist) bool { return m.NumMembers() != 7 })
				})
			})
		})
	}
}

// A node that was alone for a while before it joined hears of a death like the others.
func TestAccusationsAreTrustedByLateJoiner(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		c.network.SetLatency(time.Millisecond, time.Millisecond)
		nodes := c.growSettled(9)
		z := c.start("z")
		time.Sleep(20 * time.Second)
		_ = nodes[8].Shutdown()
		time.Sleep(4 * time.Second)
		join(t, z, nodes[0])
		eventually(t, 10*time.Second, "the others drop n9", func() bool { return !slices.Contains(memberNames(nodes[0]), "n9") })
		eventually(t, 2*time.Second, "z drops n9", func() bool { return !slices.Contains(memberNames(z), "n9") })
	})
}
