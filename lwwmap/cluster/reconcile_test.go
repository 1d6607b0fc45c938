package cluster_test

// This file tests clusters in which the nodes set Broadcaster.Reconcile.

import (
	"crypto/rand"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/stretchr/testify/require"
)

func startReconciling(t *testing.T, n int, change func(*memberlist.Config)) *cluster {
	c := &cluster{t: t, change: change, reconciles: true}
	c.network.SetLatency(time.Millisecond, 0)
	return c.form(n)
}

// setRandom sets the key "k" to a value that compresses badly, and returns the expected content.
func (n *node) setRandom(t *testing.T, length int) map[string]string {
	var value strings.Builder
	for value.Len() < length {
		value.WriteString(rand.Text())
	}
	require.NoError(t, n.Set("k", value.String()))
	return map[string]string{"k": value.String()}
}

// mean returns the sum of the metrics whose names end in suffix, per node.
func (c *cluster) mean(suffix string) int {
	total := 0.0
	for _, n := range c.nodes {
		for _, metric := range n.list.Metrics() {
			if strings.HasSuffix(metric.Name, suffix) {
				total += metric.Value
			}
		}
	}
	return int(total) / len(c.nodes)
}

func (c *cluster) sentBytes() int { return c.mean("_sent_bytes_total") }

// oneWriteTransport is a custom transport whose outbound streams lose all writes but the first.
type oneWriteTransport struct{ memberlist.Transport }

func (o oneWriteTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := o.Transport.DialTimeout(addr, timeout)
	if err != nil {
		return nil, err
	}
	return &oneWriteConn{Conn: conn}, nil
}

type oneWriteConn struct {
	net.Conn
	written atomic.Bool
}

func (c *oneWriteConn) Write(b []byte) (int, error) {
	if c.written.Swap(true) {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func TestReconcileSpreadsLargeValueAndThenIdles(t *testing.T) {
	for name, change := range map[string]func(*memberlist.Config){
		"key and label": func(config *memberlist.Config) {
			config.SecretKey = []byte("0123456789abcdef")
			config.Label = "colors"
		},
		"custom transport": func(config *memberlist.Config) { config.Transport = oneWriteTransport{config.Transport} },
		"zones": func(config *memberlist.Config) {
			zoneOf := func(name string) string { return fmt.Sprint(name[len(name)-1] % 2) }
			config.NodeSelection = &memberlist.ZoneSelection{
				LocalZone: zoneOf(config.Name),
				Zone:      func(n *memberlist.Node) string { return zoneOf(n.Name) },
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const length = 30_000
				c := startReconciling(t, 10, change)
				want := c.nodes[3].setRandom(t, length)
				time.Sleep(time.Second)
				require.True(t, c.hasContent(want))
				before := c.sentBytes()
				time.Sleep(70 * time.Second)
				require.Less(t, (c.sentBytes()-before)/70, 250, "bytes per second")
				require.Greater(t, c.mean("push_pull_sent_size_bytes"), length, "the metric covers the omitted state")
			})
		})
	}
}

// The first import fits in the gossip queue, and the second overflows it.
func TestReconcileSpreadsImport(t *testing.T) {
	for numKeys, limit := range map[int]time.Duration{3000: 3 * time.Second, 8500: 500 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := startReconciling(t, 3, func(config *memberlist.Config) { config.GossipBurst = 1 })
			for i := range numKeys {
				require.NoError(t, c.nodes[0].Set(fmt.Sprint(i), "x"))
			}
			time.Sleep(limit)
			for _, n := range c.nodes {
				require.Equal(t, numKeys, n.Len())
			}
		})
	}
}

func TestReconcileRepairsShortOutage(t *testing.T) {
	for _, side := range [][]string{{"n1"}, {"n2"}, {"n1", "n2", "n3"}} {
		synctest.Test(t, func(t *testing.T) {
			c := startReconciling(t, 6, noPushPull)
			c.network.Partition(side)
			want := c.nodes[0].setRandom(t, 10)
			time.Sleep(3 * time.Second)
			c.network.Heal()
			c.await(5*time.Second, want)
		})
	}
}

// pausedPeerTransport makes a peer that is gone look paused: streams open, but are never read.
type pausedPeerTransport struct{ memberlist.Transport }

func (p pausedPeerTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := p.Transport.DialTimeout(addr, timeout)
	if err != nil {
		conn, _ = net.Pipe()
	}
	return conn, nil
}

func TestReconcileDoesNotWaitForPausedPeer(t *testing.T) {
	for gone := 1; gone <= 2; gone++ {
		synctest.Test(t, func(t *testing.T) {
			c := startReconciling(t, 3, func(config *memberlist.Config) {
				config.Transport = pausedPeerTransport{config.Transport}
			})
			require.NoError(t, c.nodes[gone].list.Shutdown())
			c.nodes = slices.Delete(c.nodes, gone, gone+1)
			for range 4 { // before and after the failure is detected
				c.await(time.Second, c.nodes[0].setRandom(t, 2000))
				time.Sleep(4 * time.Second)
			}
		})
	}
}

func TestReconcileCoalescesFrequentWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const length, numWrites = 8000, 100
		c := startReconciling(t, 2, nil)
		before := c.sentBytes()
		var want map[string]string
		for range numWrites {
			time.Sleep(100 * time.Millisecond)
			want = c.nodes[0].setRandom(t, length)
		}
		c.await(time.Second, want)
		require.Less(t, 2*(c.sentBytes()-before), length*numWrites/3)
	})
}

func TestReconcileInMixedCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 6, nil)
		c.reconciles = true
		first := c.start("first")
		second := c.start("second")
		time.Sleep(10 * time.Second)
		want := first.setRandom(t, 2000)
		time.Sleep(time.Second)
		require.Equal(t, 1, second.Len(), "peers that do not reconcile are skipped")
		c.await(5*time.Minute, want)
		c.await(5*time.Minute, c.nodes[0].setRandom(t, 2000))
		require.Zero(t, c.mean("warnings_total"))
	})
}

func TestReconcileSpreadsStateOfJoiningNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startReconciling(t, 5, noPushPull)
		late := c.create("late", c.network.NewTransport("late"))
		want := late.setRandom(t, 2000)
		time.Sleep(time.Minute)
		late.join(t, c.nodes[0])
		c.await(3*time.Second, want)
		require.Equal(t, 1, c.start("later").Len())
	})
}

func TestReconcileSpreadsStateOfLeavingNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startReconciling(t, 8, noPushPull)
		source := c.create("source", c.network.NewTransport("source"))
		want := source.setRandom(t, 2000)
		c.nodes[0].Merge(source.State()) // an empty map does not spread it, so only the handover can
		require.NoError(t, c.nodes[0].list.Close())
		c.nodes = c.nodes[1:]
		c.await(time.Second, want)
	})
}
