//go:build linux

package kernel

// This file tests which reports of a death count as false positives, and so miss a goal, and when a
// killed node counts as removed.

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFalsePositiveCountsUnlessPartitionSeparatedTheNodes(t *testing.T) {
	const partitionFor = 9 * time.Second
	for _, test := range []struct {
		name        string
		isolated    int           // n00 reports n01, so n02 is a bystander
		reportAfter time.Duration // counted from the end of the partition
		wantMisses  []string
	}{
		{"same side", 2, time.Second, []string{"1 false positives; at 00:01:10, n00 reported n01"}},
		{"other side", 1, time.Second, nil},
		{"other side, after the grace period", 1, 3 * time.Second, []string{"1 false positives; at 00:01:12, n00 reported n01"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				truth := newGroundTruth(3)
				truth.recordStart(0, addressOf(0))
				truth.recordStart(1, addressOf(1))
				truth.recordEvent(0, nodeName(1), addressOf(1))
				time.Sleep(time.Minute)
				truth.setReachable(func(i, j int) bool { return (i == test.isolated) == (j == test.isolated) })
				time.Sleep(partitionFor)
				truth.setReachable(func(int, int) bool { return true })
				time.Sleep(test.reportAfter)
				truth.recordEvent(0, nodeName(1), "")

				falsePositives, _ := truth.detectionStats()
				for i := range falsePositives {
					falsePositives[i].At = falsePositives[i].At.UTC()
				}
				result := Result{outcomes: map[variant]*Outcome{ourVariant: {FalsePositives: falsePositives}}}
				require.Equal(t, test.wantMisses, result.MissedGoals())
			})
		})
	}
}

func TestRemovalStatsFollowTheLatestEventOfEachSurvivor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const victim = 2
		truth := newGroundTruth(3)
		for node := range 3 {
			truth.recordStart(node, addressOf(node))
			truth.recordEvent(node, nodeName(victim), addressOf(victim))
		}
		truth.recordKill(victim)
		killedAt := time.Now()
		for i, step := range []struct {
			observer, subject int
			address           string
			wantListing       int
			wantRemovedAfter  time.Duration
		}{
			{0, victim, "", 1, time.Second},
			{1, victim, "", 0, 2 * time.Second},
			{0, victim, addressOf(victim), 1, 2 * time.Second}, // a late alive message
			{0, victim, "", 0, 4 * time.Second},
			{0, 1, "", 0, 4 * time.Second}, // a false positive
		} {
			time.Sleep(time.Second)
			truth.recordEvent(step.observer, nodeName(step.subject), step.address)
			numListing, lastRemovedAt := truth.removalStats(victim)
			require.Equal(t, step.wantListing, numListing, "step %d", i)
			require.Equal(t, step.wantRemovedAfter, lastRemovedAt.Sub(killedAt), "step %d", i)
		}
	})
}
