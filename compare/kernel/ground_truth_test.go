//go:build linux

package kernel

// This file tests which reports of a death count as false positives, and which miss a goal.

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFalsePositiveIsExcusedOnlyRightAfterShortPartition(t *testing.T) {
	for _, test := range []struct {
		name        string
		partition   time.Duration // 0 for no partition
		reportAfter time.Duration // counted from the start of the partition
		wantMisses  []string
	}{
		{"no partition", 0, time.Second, []string{"1 false positives; at 00:01:01, n00 reported n01"}},
		{"during a short one", 9 * time.Second, 8 * time.Second, []string{"1 false positives; at 00:01:08, n00 reported n01"}},
		{"right after a short one", 9 * time.Second, 10 * time.Second, nil},
		{"later", 9 * time.Second, 12 * time.Second, []string{"1 false positives; at 00:01:12, n00 reported n01"}},
		{"right after a long one", 20 * time.Second, 21 * time.Second, []string{"1 false positives; at 00:01:21, n00 reported n01"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				truth := newGroundTruth(2)
				truth.recordStart(0, addressOf(0))
				truth.recordStart(1, addressOf(1))
				truth.recordEvent(0, nodeName(1), addressOf(1))
				time.Sleep(time.Minute)
				if test.partition > 0 {
					truth.recordPartition(test.partition)
				}
				time.Sleep(test.reportAfter)
				truth.recordEvent(0, nodeName(1), "")

				falsePositives, _ := truth.detectionStats()
				require.Len(t, falsePositives, 1, "the table counts an excused report too")
				falsePositives[0].At = falsePositives[0].At.UTC()
				result := Result{outcomes: map[variant]*Outcome{ourVariant: {FalsePositives: falsePositives}}}
				require.Equal(t, test.wantMisses, result.MissedGoals())
			})
		})
	}
}
