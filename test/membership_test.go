package test

// This file tests the state of the local node: its metadata, its health score, and Join after Leave.

import (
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
