package test

// This file tests the state of the local node: its metadata, its health score, and Join after Leave.

import (
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// dialCounter is a transport that counts the streams it opens.
type dialCounter struct {
	memberlist.NodeAwareTransport
	numDials *atomic.Int32
}

func (d dialCounter) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	d.numDials.Add(1)
	return d.NodeAwareTransport.DialAddressTimeout(a, timeout)
}

// Many applications of hashicorp/memberlist set their metadata by assigning LocalNode().Meta.
func TestAssignedMetaSpreadsAndLeavesTheClusterIdle(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var numDials atomic.Int32
		for _, name := range []string{"a", "b", "c", "d"} {
			m := c.start(name, func(cfg *memberlist.Config) {
				cfg.Transport = dialCounter{cfg.Transport.(memberlist.NodeAwareTransport), &numDials}
			})
			m.LocalNode().Meta = []byte(name)
			if m != c.nodes[0] {
				join(t, m, c.nodes[0])
			}
		}
		time.Sleep(time.Minute)
		for _, m := range c.nodes {
			require.Len(t, m.Members(), len(c.nodes))
			for _, n := range m.Members() {
				require.Equal(t, n.Name, string(n.Meta))
			}
		}
		const numIntervals = 4
		numDials.Store(0)
		time.Sleep(numIntervals * memberlist.DefaultLANConfig().PushPullInterval)
		require.LessOrEqual(t, int(numDials.Load()), (numIntervals+2)*len(c.nodes), "only periodic exchanges")
	})
}

func TestHealthScoreOfALoneSurvivorReturnsToZero(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.grow(8)
		for _, m := range nodes[1:] {
			require.NoError(t, m.Shutdown())
		}
		m := nodes[0]
		eventually(t, time.Minute, "the score rises", func() bool { return m.GetHealthScore() > 0 })
		eventually(t, 5*time.Minute, "the peers are dead", func() bool { return m.NumMembers() == 1 })
		eventually(t, time.Minute, "the score is 0", func() bool { return m.GetHealthScore() == 0 })
	})
}

// mergeVeto is a MergeDelegate that rejects every Join while it is set.
type mergeVeto struct{ atomic.Bool }

func (v *mergeVeto) NotifyMerge([]*memberlist.Node) error {
	if v.Load() {
		return errors.New("vetoed")
	}
	return nil
}

// requireLeftForGood checks that m has left, and that peer does not take its shutdown for a failure.
func requireLeftForGood(t *testing.T, m, peer *memberlist.Memberlist) {
	t.Helper()
	time.Sleep(3 * time.Second)
	require.Equal(t, memberlist.StateLeft, m.LocalNode().State)
	require.Nil(t, peer.Member(m.LocalNode().Name))
	require.NoError(t, m.Shutdown())
	time.Sleep(time.Minute)
	require.Empty(t, peer.Lost())
}

func TestJoinThatFailsAfterLeaveDoesNotReviveTheNode(t *testing.T) {
	for _, cause := range []string{"down", "unreachable", "remote veto", "local veto"} {
		t.Run(cause, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				var localVeto, remoteVeto mergeVeto
				peer := c.start("peer", func(cfg *memberlist.Config) { cfg.Merge = &remoteVeto })
				m := c.start("m", func(cfg *memberlist.Config) { cfg.Merge = &localVeto })
				join(t, m, peer)
				require.NoError(t, m.Leave(time.Second))
				target := peer
				switch cause {
				case "down":
					target = c.start("other")
					require.NoError(t, target.Shutdown())
				case "unreachable":
					target = c.start("other")
					c.network.Partition([]string{"other"})
				case "remote veto":
					remoteVeto.Store(true)
				case "local veto": // the peer has merged the state by then
					localVeto.Store(true)
				}
				_, err := m.Join([]string{target.LocalNode().Address()})
				require.Error(t, err)
				requireLeftForGood(t, m, peer)
			})
		})
	}
}

func TestJoinThatSucceedsAfterAFailedOneRevivesTheNode(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var veto mergeVeto
		nodes := c.grow(3)
		m := c.start("m", func(cfg *memberlist.Config) { cfg.Merge = &veto })
		join(t, m, nodes[0])
		require.NoError(t, m.Leave(time.Second))
		veto.Store(true)
		_, err := m.Join([]string{nodes[0].LocalNode().Address()})
		require.Error(t, err)
		veto.Store(false)
		join(t, m, nodes[1])
		require.Equal(t, memberlist.StateAlive, m.LocalNode().State)
		require.NotNil(t, nodes[1].Member("m"), "the peer learns it from the exchange")
		time.Sleep(time.Minute)
		for _, n := range nodes {
			require.NotNil(t, n.Member("m"))
		}
	})
}

// Serf's reconnect loop keeps calling Join during Leave. Here every Join succeeds. With a latency of
// 100 ms, Leave takes at least 200 ms and Join 400 ms.
func TestJoinThatOverlapsLeaveDoesNotReviveTheNode(t *testing.T) {
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		hasLeft         bool
		joinAt, leaveAt time.Duration
	}{
		"Join during Leave":               {joinAt: 50 * ms},
		"Leave during Join":               {leaveAt: 250 * ms},
		"second Leave before the request": {hasLeft: true, leaveAt: 50 * ms},
		"second Leave after the request":  {hasLeft: true, leaveAt: 250 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				nodes := c.grow(3)
				m, peer := nodes[0], nodes[1]
				c.network.SetLatency(100*ms, 0)
				if row.hasLeft {
					require.NoError(t, m.Leave(5*time.Second))
				}
				left := make(chan error)
				time.AfterFunc(row.leaveAt, func() { left <- m.Leave(5 * time.Second) })
				time.Sleep(row.joinAt)
				join(t, m, peer)
				require.NoError(t, <-left)
				requireLeftForGood(t, m, peer)
			})
		})
	}
}
