package test

// This file measures the typical times that docs/reference/guarantees.md gives for the LAN preset,
// and that docs/reference/costs.md gives for an isolated node. With -v, the tests log them.
// -thorough adds runs and larger clusters.

import (
	"slices"
	"testing"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/stretchr/testify/require"
)

// typicalTimes is one column of the page's table.
type typicalTimes struct {
	numNodes  int
	detection time.Duration // until all nodes have removed a crashed member
	isolation time.Duration // until the isolation of a node leads to the first report of a death
	healing   time.Duration // until all member lists are right after a partition
}

func documentedTimes() []typicalTimes {
	columns := []typicalTimes{
		{numNodes: 10, detection: 6 * time.Second, isolation: 5500 * time.Millisecond, healing: time.Second},
		{numNodes: 50, detection: 9 * time.Second, isolation: 8 * time.Second, healing: time.Second},
	}
	return columns[:numRuns(1, 2)]
}

// medianOfRuns calls measure with several independent clusters, and returns the median result.
func medianOfRuns(
	t *testing.T, numNodes int, measure func(t *testing.T, c *cluster) time.Duration, options ...option,
) time.Duration {
	var results []time.Duration
	for run := range uint64(numRuns(7, 21)) {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			c.network.Seed(c.seed<<8 + run)
			c.network.SetLatency(250*time.Microsecond, 100*time.Microsecond)
			c.grow(numNodes, options...)
			time.Sleep(10*time.Second + time.Duration(run)*137*time.Millisecond) // varies the phase of the probes
			results = append(results, measure(t, c))
		})
	}
	slices.Sort(results)
	median := results[len(results)/2]
	t.Logf("%d nodes, %d runs: median %v, from %v to %v", numNodes, len(results), median, results[0], slices.Max(results))
	return median
}

func allHaveNumMembers(nodes []*memberlist.Memberlist, n int) bool {
	return !slices.ContainsFunc(nodes, func(m *memberlist.Memberlist) bool { return m.NumMembers() != n })
}

func TestTypicalDetectionTime(t *testing.T) {
	t.Parallel()
	for _, want := range documentedTimes() {
		median := medianOfRuns(t, want.numNodes, func(t *testing.T, c *cluster) time.Duration {
			require.NoError(t, c.nodes[0].Shutdown())
			return measureDuration(func() {
				waitUntil(t, time.Minute, "the crash is noticed", func() bool { return allHaveNumMembers(c.nodes[1:], want.numNodes-1) })
			})
		})
		require.InDelta(t, want.detection.Seconds(), median.Seconds(), 1)
	}
}

func TestTypicalTimeUntilIsolatedNodeIsDead(t *testing.T) {
	t.Parallel()
	for _, want := range documentedTimes() {
		median := medianOfRuns(t, want.numNodes, func(t *testing.T, c *cluster) time.Duration {
			names := localNodeNames(c.nodes)
			c.network.Partition(names[:1], names[1:])
			return measureDuration(func() {
				waitUntil(t, time.Minute, "a node is declared dead", func() bool { return !allHaveNumMembers(c.nodes, want.numNodes) })
			})
		})
		require.InDelta(t, want.isolation.Seconds(), median.Seconds(), 1)
	}
}

func TestTypicalTimeUntilIsolatedNodeRemovesPeers(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name                 string
		preset               func() *memberlist.Config
		numNodes, numRemoved int
		want                 time.Duration
	}{
		{"LAN, only peer", memberlist.DefaultLANConfig, 2, 1, 6 * time.Second},
		{"LAN, first of 2 peers", memberlist.DefaultLANConfig, 3, 1, 6 * time.Second},
		{"LAN, first of 3 peers", memberlist.DefaultLANConfig, 4, 1, 28 * time.Second},
		{"LAN, first of 9 peers", memberlist.DefaultLANConfig, 10, 1, 25 * time.Second},
		{"LAN, all 9 peers", memberlist.DefaultLANConfig, 10, 9, 90 * time.Second},
		{"Local, first of 2 peers", memberlist.DefaultLocalConfig, 3, 1, 20 * time.Second},
		{"Fast, first of 9 peers", memberlist.DefaultFastConfig, 10, 1, 3 * time.Second},
		{"Fast, all 9 peers", memberlist.DefaultFastConfig, 10, 9, 35 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			median := medianOfRuns(t, tc.numNodes, func(t *testing.T, c *cluster) time.Duration {
				names := localNodeNames(c.nodes)
				c.network.Partition(names[:1], names[1:])
				return measureDuration(func() {
					waitUntil(t, 3*time.Minute, "the peers are declared dead", func() bool {
						return c.nodes[0].NumMembers() <= tc.numNodes-tc.numRemoved
					})
				})
			}, withPreset(tc.preset))
			require.InDelta(t, tc.want.Seconds(), median.Seconds(), 2+tc.want.Seconds()/20)
		})
	}
}

func TestTypicalHealingTime(t *testing.T) {
	t.Parallel()
	for _, want := range documentedTimes() {
		median := medianOfRuns(t, want.numNodes, func(t *testing.T, c *cluster) time.Duration {
			names := localNodeNames(c.nodes)
			c.network.Partition(names[:want.numNodes/2], names[want.numNodes/2:])
			time.Sleep(time.Minute)
			require.True(t, allHaveNumMembers(c.nodes, want.numNodes/2), "the halves have separated")
			c.network.Heal()
			return measureDuration(func() {
				waitUntil(t, 2*time.Minute, "the halves have merged", func() bool { return allHaveNumMembers(c.nodes, want.numNodes) })
			})
		})
		require.Less(t, median, want.healing)
	}
}
