package bench

// This file benchmarks Join, Leave and Shutdown on loopback sockets. The CPU time includes the
// peers.

import (
	"fmt"
	"testing"
	"time"

	"github.com/memberlist/memberlist/compare/bench/lib"
)

// disablePeriodicTasks turns off probes, gossip and the periodic push/pull.
func disablePeriodicTasks(c *lib.Config) {
	c.ProbeInterval = 0
	c.GossipInterval = 0
	c.PushPullInterval = 0
}

// BenchmarkJoinSeeds measures a Join of a new process with all the nodes of a cluster as its seeds.
func BenchmarkJoinSeeds(b *testing.B) {
	for _, numSeeds := range []int{1, 10, 100} {
		b.Run(fmt.Sprint(numSeeds), func(b *testing.B) {
			seeds := startCluster(b, numSeeds, func(_ int, c *lib.Config) { disablePeriodicTasks(c) })
			defer shutDownAll(seeds)
			var addrs []string
			for _, seed := range seeds {
				addrs = append(addrs, seed.LocalNode().Address())
			}
			m := newMeter(b)
			for i := range b.N {
				m.pause()
				c := loopbackConfig(fmt.Sprint("joiner-", i))
				disablePeriodicTasks(c)
				joiner := createNode(b, c)
				m.resume()
				if n, err := joiner.Join(addrs); n != numSeeds {
					b.Fatal(n, err)
				}
				m.pause()
				_ = joiner.Shutdown()
				m.resume()
			}
			m.report(b.N)
		})
	}
}

// BenchmarkLeave measures a Leave, the gossip that it causes, and the Shutdown after it.
func BenchmarkLeave(b *testing.B) {
	for _, size := range []int{3, 32} {
		b.Run(fmt.Sprint(size), func(b *testing.B) { benchmarkStop(b, size, false) })
	}
}

// BenchmarkShutdown measures only that Shutdown.
func BenchmarkShutdown(b *testing.B) { benchmarkStop(b, 3, true) }

// benchmarkStop lets nodes join a cluster, leave it and shut down.
func benchmarkStop(b *testing.B, size int, measuresShutdown bool) {
	adjust := func(_ int, c *lib.Config) {
		c.Delegate = newCountingDelegate()
		c.GossipInterval = 20 * time.Millisecond
		c.PushPullInterval = 0
	}
	members := startCluster(b, size-1, adjust)
	defer shutDownAll(members)
	var addrs []string
	for _, member := range members {
		addrs = append(addrs, member.LocalNode().Address())
	}
	m := newMeter(b)
	for i := range b.N {
		m.pause()
		c := loopbackConfig(fmt.Sprint("leaver-", i))
		adjust(i, c)
		leaver := createNode(b, c)
		if _, err := leaver.Join(addrs); err != nil {
			b.Fatal(err)
		}
		time.Sleep(25 * c.GossipInterval) // until the join is no longer gossiped
		if !measuresShutdown {
			m.resume()
		}
		if err := leaver.Leave(10 * time.Second); err != nil {
			b.Fatal(err)
		}
		time.Sleep(10 * c.GossipInterval) // and the same for the leave
		if measuresShutdown {
			m.resume()
		}
		_ = leaver.Shutdown()
		time.Sleep(time.Millisecond) // the goroutines of hashicorp/memberlist end after Shutdown has returned
	}
	m.report(b.N)
}
