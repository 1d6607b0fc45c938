//go:build linux

package kernel

// This file tests the variant of hashicorp/memberlist that rejoins its seeds.

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// The isolated node and its peers declare each other dead, and v0.7.0 does not contact them again.
func TestRejoiningHealsAPartition(t *testing.T) {
	if err := CheckRequirements(); err != nil {
		t.Skip(err)
	}
	schedule := &Schedule{Name: "partition", For: 25 * time.Second, Quick: true, fault: partition(1)}
	// The warmup ends the retries of each node's first Join, which would also heal the partition.
	options := Options{Size: 3, MaxClusters: 3, Warmup: 5 * time.Second, Timeout: 10 * time.Second, RejoinInterval: 2 * time.Second}
	outcomes := Run(t.Context(), []*Schedule{schedule}, options, func(Result) {})[0].outcomes
	for _, v := range allVariants {
		require.NoError(t, outcomes[v].Err, v.title)
		require.Equal(t, v == plainVariant, outcomes[v].TimedOut, v.title)
	}
}

func TestRejoinLoopKeepsItsIntervalWhileSeedsAreUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		start := time.Now()
		var joinedAfter []time.Duration
		rejoinLoop{Interval: 30 * time.Second, Offset: 7 * time.Second}.run(ctx, func() {
			joinedAfter = append(joinedAfter, time.Since(start))
			time.Sleep(20 * time.Second)
		})
		require.Equal(t, []time.Duration{7 * time.Second, 37 * time.Second, 67 * time.Second}, joinedAfter)
	})
}

func TestRejoinLoopsAreOutOfStepAndDoNotChangeTheFaults(t *testing.T) {
	schedule := &Schedule{Name: "any"}
	options := Options{Size: 24, Seed: 1, RejoinInterval: 30 * time.Second}
	rejoining := schedule.clusterSpec(rejoiningVariant, options)
	thirds := map[time.Duration]bool{}
	for range options.Size {
		thirds[rejoining.newRejoinLoop().Offset.Truncate(10*time.Second)] = true
	}
	require.Equal(t, map[time.Duration]bool{0: true, 10 * time.Second: true, 20 * time.Second: true}, thirds)
	require.Equal(t, schedule.clusterSpec(ourVariant, options).rand.Perm(options.Size), rejoining.rand.Perm(options.Size))
}
