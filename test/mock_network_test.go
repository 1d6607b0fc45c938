package test

// This file tests what MockNetwork offers to the tests of an application: restarts and replay.

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func TestMockNetworkReusesOnlyFreeAddresses(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		_, err := c.network.NewTransportAt("a", "127.0.0.1:1")
		require.ErrorContains(t, err, "no address")
		old, sender := c.network.NewTransport("a"), c.network.NewTransport("b")
		_, err = c.network.NewTransportAt("a", "127.0.0.1:1")
		require.ErrorContains(t, err, "in use")

		require.NoError(t, old.Shutdown())
		restarted, err := c.network.NewTransportAt("a", "127.0.0.1:1")
		require.NoError(t, err)
		require.NoError(t, old.Shutdown()) // does not affect its successor
		for _, to := range []memberlist.Address{{Addr: "127.0.0.1:1"}, {Name: "a"}} {
			_, err = sender.WriteToAddress([]byte("hello"), to)
			require.NoError(t, err)
		}
		require.Len(t, restarted.PacketCh(), 2)

		m := c.start("a", func(cfg *memberlist.Config) { cfg.Transport = restarted })
		require.Equal(t, "127.0.0.1:1", m.LocalNode().Address())
		// Port 3 went to the unused endpoint that start("a") created.
		require.Equal(t, "127.0.0.1:4", c.start("c").LocalNode().Address())
	})
}

// firstPacketSpy is a transport that records when its node first sends a packet.
type firstPacketSpy struct {
	*memberlist.MockTransport
	once sync.Once
	sent chan time.Time
}

func (f *firstPacketSpy) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	f.once.Do(func() { f.sent <- time.Now() })
	return f.MockTransport.WriteToAddress(b, to)
}

// A node sends its first probe after a random delay, which reveals its random source.
func TestMockNetworkSeedDeterminesNodeRandomness(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		// delays returns the delays of a node, of that node after a restart, and of another node.
		delays := func(seed ...uint64) (list []time.Duration) {
			c.network = new(memberlist.MockNetwork)
			for _, s := range seed {
				c.network.Seed(s)
			}
			measure := func(tr *memberlist.MockTransport) {
				spy, start := &firstPacketSpy{MockTransport: tr, sent: make(chan time.Time, 1)}, time.Now()
				m := c.start("node", func(cfg *memberlist.Config) {
					cfg.Transport, cfg.GossipInterval = spy, 0
				})
				peer := c.start(fmt.Sprint("peer", len(list)), func(cfg *memberlist.Config) {
					cfg.ProbeInterval, cfg.GossipInterval = 0, 0
				})
				join(t, m, peer)
				list = append(list, (<-spy.sent).Sub(start))
				require.NoError(t, m.Shutdown())
				require.NoError(t, peer.Shutdown())
			}
			measure(c.network.NewTransport("node"))
			restarted, err := c.network.NewTransportAt("node", "127.0.0.1:1")
			require.NoError(t, err)
			measure(restarted)
			measure(c.network.NewTransport("node"))
			return list
		}
		first := delays(1)
		require.Equal(t, first, delays(1))
		require.NotEqual(t, first[0], first[1], "after a restart")
		require.NotEqual(t, first[0], first[2], "at another address")
		require.NotEqual(t, first, delays(2))
		require.NotEqual(t, delays(), delays(), "without Seed")
	})
}
