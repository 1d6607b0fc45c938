//go:build linux

package kernel

// This file tests the plan and the report of the experiment with busy CPUs, without any load.

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBusyPlanPairsTheLibrariesAndSwapsTheirCPUs(t *testing.T) {
	o := BusyOptions{Loads: []Load{{5, 100}, {10, 100}}, NumRuns: 3}
	ourCPUs := map[Load][]int{}
	for pair := range slices.Chunk(planBusyRuns(o, []int{4, 7}), 2) {
		require.Equal(t, libraryVariants, []variant{pair[0].variant, pair[1].variant})
		require.Equal(t, pair[0].load, pair[1].load)
		require.NotEqual(t, pair[0].cpu, pair[1].cpu)
		ourCPUs[pair[1].load] = append(ourCPUs[pair[1].load], pair[1].cpu)
	}
	require.Equal(t, map[Load][]int{{5, 100}: {7, 4, 7}, {10, 100}: {4, 7, 4}}, ourCPUs)
}

func TestBusyPageShowsMissedRemovalsAndFailedRuns(t *testing.T) {
	o := BusyOptions{Loads: []Load{{5, 100}}, NumRuns: 2, AfterKill: time.Minute}
	runs := planBusyRuns(o, []int{0, 1})
	runs[0].busyOutcome = busyOutcome{removalTime: 8 * time.Second, numFalsePositives: 31, cpuWaits: []float64{1, 9}}
	runs[1].busyOutcome = busyOutcome{removalTime: 28 * time.Second, cpuWaits: []float64{2}}
	runs[2].busyOutcome = busyOutcome{Err: errors.New("a process exited")}
	runs[3].busyOutcome = busyOutcome{removalTime: 5 * time.Second, numListingAtEnd: 1, numFalsePositives: 2}
	o.Loads = append(o.Loads, Load{10, 300})

	page := BusyPage(o, runs)
	require.Contains(t, page, "| 5 nodes, 100 goroutines each | 2.0 s | 8 s | 28 s, over 60 s | 31 | 0, 2 |\n")
	require.Contains(t, page, "| 10 nodes, 300 goroutines each | – | – | – | – | – |\n")
	require.Contains(t, page, "\n- no results: 5 nodes, 100 goroutines each, run 2, v0.7.0 on CPU 1: a process exited\n")
	require.Contains(t, page, "run 2, this library on CPU 0: not removed;")
}
