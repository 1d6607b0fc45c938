package test

// This file measures the typical times that docs/reference/guarantees.md gives for the LAN preset.
// With -v, the tests log them. -thorough adds runs and larger clusters.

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
func medianOfRuns(t *testing.T, numNodes int, measure func(t *testing.T, c *cluster) time.Duration) time.Duration {
	var results []time.Duration
	for run := range uint64(numRuns(7, 21)) {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			c.network.Seed(c.seed<<8 + run)
			c.network.SetLatency(250*time.Microsecond, 100*time.Microsecond)
			c.grow(numNodes)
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
