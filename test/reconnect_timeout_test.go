package test

// This file tests reconnecting after one of its push/pulls has timed out. A slow LocalState causes
// most timeouts here; compare/interop/slowlink has the tests in which streams share a slow link.

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// slowTextSet is a textSet whose LocalState can outlast the TCPTimeout of the LAN preset.
type slowTextSet struct {
	*textSet
	isSlow atomic.Bool
}

func (s *slowTextSet) LocalState(join bool) []byte {
	if s.isSlow.Load() {
		time.Sleep(11 * time.Second)
	}
	return s.textSet.LocalState(join)
}

// slowTextSets holds the user state of each node by its name.
type slowTextSets map[string]*slowTextSet

// attach gives a node an empty state. It also sets a label, without which reconnecting would first
// inspect the peer, and so wait for its LocalState.
func (sets slowTextSets) attach(cfg *memberlist.Config) {
	sets[cfg.Name] = &slowTextSet{textSet: newTextSet()}
	cfg.Delegate = sets[cfg.Name]
	cfg.Label = "test"
}

func (sets slowTextSets) setSlow(isSlow bool) {
	for _, s := range sets {
		s.isSlow.Store(isSlow)
	}
}

func (sets slowTextSets) allHave(texts ...string) bool {
	for _, s := range sets {
		if !s.has(texts...) {
			return false
		}
	}
	return true
}

// writeDuringPartition separates the two halves of four nodes for 90 s, during which each half
// writes one of the texts.
func writeDuringPartition(c *cluster, sets slowTextSets, left, right string) {
	c.network.Partition([]string{"n1", "n2"}, []string{"n3", "n4"})
	time.Sleep(90 * time.Second)
	require.Equal(c.t, 2, c.nodes[0].NumMembers())
	for name, text := range map[string]string{"n1": left, "n2": left, "n3": right, "n4": right} {
		sets[name].write(text)
	}
	c.network.Heal()
}

func TestReconnectRestoresMembershipWithoutUserState(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		nodes := c.grow(4, sets.attach)
		writeDuringPartition(c, sets, "a", "b")
		sets.setSlow(true)
		waitUntil(t, time.Minute, "the lists are whole", func() bool { return allSeeAllAlive(nodes) })
		require.False(t, sets["n1"].has("b"))

		sets.setSlow(false)
		waitUntil(t, 5*time.Minute, "the user state is repaired", func() bool { return sets.allHave("a", "b") })

		writeDuringPartition(c, sets, "c", "d")
		waitUntil(t, time.Minute, "the lists are whole", func() bool { return allSeeAllAlive(nodes) })
		waitUntil(t, time.Second, "the user state follows", func() bool { return sets.allHave("c", "d") })
	})
}

// One user state takes 15 s between the two halves, so the periodic push/pull cannot carry it
// across. It takes 5 s within a half.
func TestReconnectCarriesUserStateInOvertime(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		isLeft := func(addr net.Addr) bool { return netip.MustParseAddrPort(addr.String()).Port() <= 2 }
		nodes := c.grow(4, sets.attach, noCompression, wrapDialedConns(func(conn net.Conn) net.Conn {
			if isLeft(conn.LocalAddr()) == isLeft(conn.RemoteAddr()) {
				return slowUploadConn{conn}
			}
			return slowConn{conn, new(atomic.Pointer[string])}
		}))
		c.network.SetLatency(time.Millisecond, 0)
		left := strings.Repeat("a", 240_000)
		right := strings.Repeat("b", 240_000)
		writeDuringPartition(c, sets, left, right)
		waitUntil(t, time.Minute, "the lists are whole", func() bool { return allSeeAllAlive(nodes) })
		waitUntil(t, 5*time.Minute, "the user state follows", func() bool { return sets.allHave(left, right) })
	})
}

// A node that is waiting for the other side's user state still has a state of its own to offer.
func TestReconnectDoesNotUnsettleNodeOrItsJoiner(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		nodes := c.grow(3, sets.attach)
		c.network.Partition([]string{"n1"}, []string{"n2", "n3"})
		time.Sleep(90 * time.Second)
		sets["n2"].isSlow.Store(true)
		sets["n3"].isSlow.Store(true)
		c.network.Heal()
		waitUntil(t, time.Minute, "the lists are whole", func() bool { return allSeeAllAlive(nodes) })

		joiner := c.addNode("joiner", sets.attach)
		joinNode(t, joiner, nodes[0])
		waitUntil(t, time.Minute, "both settle", func() bool { return nodes[0].Settled() && joiner.Settled() })
	})
}

// Without a frequent periodic push/pull, only reconnecting repairs the user state.
func TestReconnectKeepsSendingUserStateIfPushPullIsRare(t *testing.T) {
	t.Parallel()
	for _, interval := range []time.Duration{0, time.Hour} {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			sets := slowTextSets{}
			c.grow(4, sets.attach, func(cfg *memberlist.Config) { cfg.PushPullInterval = interval })
			writeDuringPartition(c, sets, "a", "b")
			sets.setSlow(true)
			time.Sleep(20 * time.Second)
			sets.setSlow(false)
			waitUntil(t, 2*time.Minute, "the user state is repaired", func() bool { return sets.allHave("a", "b") })
		})
	}
}

// missUpdate lets the nodes in others miss the gossip of an update, so that a delta sync has to
// repair their views.
func missUpdate(c *cluster, informed, others []*memberlist.Memberlist) {
	time.Sleep(5 * time.Second)
	c.network.Partition(localNodeNames(informed), localNodeNames(others))
	require.NoError(c.t, informed[0].UpdateNode(0))
	time.Sleep(time.Second)
	c.network.Heal()
}

// The restarted nodes do not have seeds. If two of them join each other, the one that is not
// contacted may take the other's empty state for the cluster's; see WaitSettled.
func TestReconnectedProcessWaitsForFirstUserState(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		numSurvivors, numRestarted int
		joinEachOther              bool
	}{{3, 1, false}, {1, 1, false}, {3, 2, false}, {2, 10, false}, {1, 2, true}} {
		t.Run(fmt.Sprintf("%+v", test), func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				sets := slowTextSets{}
				nodes := c.grow(test.numSurvivors+test.numRestarted, sets.attach)
				time.Sleep(30 * time.Second) // every member has acked by then
				restarted := nodes[test.numSurvivors:]
				for _, m := range restarted {
					require.NoError(t, m.Shutdown())
				}
				time.Sleep(90 * time.Second)
				for _, s := range sets {
					s.write("a")
				}
				sets.setSlow(true)
				for i := range restarted {
					c.restart(test.numSurvivors+i, sets.attach)
				}
				if test.joinEachOther {
					joinNode(t, restarted[1], restarted[0])
				}
				isUnsettled := func(m *memberlist.Memberlist) bool {
					return !m.SettledBy(memberlist.SettleOptions{MinMembers: len(nodes)})
				}

				waitUntil(t, time.Minute, "the lists are whole", func() bool { return allSeeAllAlive(nodes) })
				missUpdate(c, nodes[:test.numSurvivors], restarted)
				time.Sleep(time.Minute)
				require.False(t, sets.allHave("a"))
				require.True(t, slices.ContainsFunc(restarted, isUnsettled))
				if !test.joinEachOther {
					for _, m := range restarted {
						require.True(t, isUnsettled(m))
						require.Zero(t, metricValues(m)["push_pull_last_success_seconds"])
					}
				}

				sets.setSlow(false)
				waitUntil(t, 2*time.Minute, "they settle", func() bool { return !slices.ContainsFunc(restarted, isUnsettled) })
				waitUntil(t, time.Second, "all have the user state", func() bool { return sets.allHave("a") })
			})
		})
	}
}
