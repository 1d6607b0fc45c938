//go:build linux

package kernel

// This file tests how the clusters of several schedules share the machine.

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Two quick schedules and a long one have eight clusters, which take two rounds with four slots.
func TestRunClustersUsesExactlyTheAllowedSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		runOn := func(*Schedule, variant) Outcome {
			time.Sleep(time.Minute)
			return Outcome{ConvergenceTime: time.Since(start)}
		}
		schedules := []*Schedule{{Quick: true}, {Quick: true}, {Quick: false}}
		var endedAfter []float64
		for _, r := range runClusters(schedules, 4, runOn, func(Result) {}) {
			for _, v := range r.variants() {
				endedAfter = append(endedAfter, r.outcomes[v].ConvergenceTime.Minutes())
			}
		}
		require.Equal(t, []float64{1, 1, 1, 1, 2, 2, 2, 2}, endedAfter)
	})
}
