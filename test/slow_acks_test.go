package test

// This file tests failure detection while most acks take longer than ProbeTimeout. The network's
// latency stands in for busy CPUs, on which each packet waits for the goroutine that reads it.

import (
	"slices"
	"testing"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/stretchr/testify/require"
)

// measureRemoval makes the hosts of the first numVictims nodes vanish, and returns the time until
// the survivors list only each other.
func measureRemoval(t *testing.T, c *cluster, numVictims int) time.Duration {
	victims, survivors := c.nodes[:numVictims], c.nodes[numVictims:]
	c.network.Partition(localNodeNames(victims))
	for _, m := range victims {
		require.NoError(t, m.Shutdown())
	}
	want := slices.Sorted(slices.Values(localNodeNames(survivors)))
	isWrong := func(m *memberlist.Memberlist) bool { return !slices.Equal(want, memberNames(m)) }
	return measureDuration(func() {
		waitUntil(t, 5*time.Minute, "the victims are removed", func() bool { return !slices.ContainsFunc(survivors, isWrong) })
	})
}

// Each packet is delayed by up to 3 s, so the usual round trip is much longer than the shortest. If
// the usual one counted as late, the nodes would back off, and withhold their accusations.
func TestSlowAcksDoNotHoldUpDetection(t *testing.T) {
	t.Parallel()
	var recorder changeRecorder
	median := medianOfRuns(t, 5, func(t *testing.T, c *cluster) time.Duration {
		c.network.SetLatency(0, 3*time.Second)
		time.Sleep(time.Minute)
		return measureRemoval(t, c, 1)
	}, noCompression, func(cfg *memberlist.Config) { cfg.Events = &recorder })
	require.Less(t, median, 28*time.Second)
	require.Zero(t, recorder.countTransitions(memberlist.StateDead, "n2", "n3", "n4", "n5"))
}

// The load ends when most hosts vanish, as at the end of a batch job. The survivors then get too
// few acks to replace the delays that they have measured.
func TestSlowAcksAreForgottenAfterLoad(t *testing.T) {
	for _, tc := range []struct {
		name                 string
		numNodes, numVictims int
		limit                time.Duration
	}{
		{"sole survivor", 5, 4, 80 * time.Second},
		{"few survivors", 8, 5, 36 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			median := medianOfRuns(t, tc.numNodes, func(t *testing.T, c *cluster) time.Duration {
				c.network.SetLatency(1500*time.Millisecond, 1500*time.Millisecond)
				time.Sleep(2 * time.Minute)
				c.network.SetLatency(time.Millisecond, 0)
				return measureRemoval(t, c, tc.numVictims)
			}, noCompression)
			require.Less(t, median, tc.limit)
		})
	}
}

// Packets are blocked from the end of the load on, so the nodes do not get any further samples.
func TestSlowAcksAreForgottenWhilePacketsAreBlocked(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		c.grow(8, noCompression)
		c.network.SetLatency(1500*time.Millisecond, 1500*time.Millisecond)
		time.Sleep(2 * time.Minute)
		c.network.SetLoss(1)
		c.network.SetLatency(time.Millisecond, 0)
		time.Sleep(time.Minute)
		require.Less(t, measureRemoval(t, c, 1), 56*time.Second, "the bound of guarantee 4")
	})
}

// The attempts of a final probe must not wait for as long as the acks take, however slow those are.
func TestSlowAcksDoNotProlongSuspicionBeyondBound(t *testing.T) {
	const numNodes = 5
	timings := []struct {
		name          string
		suspicionMult int
		probeTimeout  time.Duration
	}{
		{"LAN preset", 4, 500 * time.Millisecond},
		{"short suspicion, long probe timeout", 3, 900 * time.Millisecond},
	}
	for _, tc := range timings[:numRuns(1, 2)] {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			longest := longestSuspicionWithSlowAcks(t, numNodes, func(cfg *memberlist.Config) {
				cfg.SuspicionMult = tc.suspicionMult
				cfg.ProbeTimeout = tc.probeTimeout
			})
			minTimeout := time.Duration(tc.suspicionMult) * time.Second
			maxTimeout := 6 * minTimeout
			require.Greater(t, longest, maxTimeout, "no suspicion has come near the bound")
			// The bound of guarantee 4 is M + S + 10 I + n × 2 ms; see compare/sim/search/bounds.md.
			require.LessOrEqual(t, longest, maxTimeout+minTimeout+10*time.Second+numNodes*2*time.Millisecond)
		})
	}
}

// longestSuspicionWithSlowAcks returns the duration of the longest suspicion in several clusters,
// in which the delays build up until a round trip takes 12 s or more, and a host then vanishes.
func longestSuspicionWithSlowAcks(t *testing.T, numNodes int, timing option) (longest time.Duration) {
	var recorder changeRecorder
	for run := range uint64(numRuns(7, 30)) {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			c.network.Seed(c.seed<<8 + run)
			c.grow(numNodes, timing, noCompression, func(cfg *memberlist.Config) { cfg.Events = &recorder })
			for latency := time.Second; latency <= 6*time.Second; latency += time.Second {
				c.network.SetLatency(latency, 2*time.Second)
				time.Sleep(time.Minute)
			}
			c.network.Partition([]string{"n1"})
			require.NoError(t, c.nodes[0].Shutdown())
			time.Sleep(3 * time.Minute)
		})
	}
	for _, change := range recorder.changes {
		longest = max(longest, change.SuspectFor)
	}
	return longest
}
