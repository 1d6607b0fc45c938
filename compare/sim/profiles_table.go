package sim

// This file compares the outcomes under the host profiles with their goals.

import (
	"math"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// The goals for the median detection time, relative to v0.7.0.
const (
	maxDetectionRatio     = 1.1
	maxBusyDetectionRatio = 2
)

// hostResult summarizes the runs of one variant.
type hostResult struct {
	detection      Summary
	falsePositives float64 // the sum over all runs
	unsent         float64 // the median number of packets that the transports failed to send
}

func (c hostCase) result(variant string, outcomes []Outcome) hostResult {
	name := c.fullName()
	result := hostResult{
		detection: Row{Key: "detection"}.summarize(name, variant, outcomes),
		unsent:    Row{Key: "unsent"}.summarize(name, variant, outcomes).Median,
	}
	for _, o := range outcomes {
		if o.Experiment == name && o.Variant == variant {
			result.falsePositives += o.Values["fp"]
		}
	}
	return result
}

// missesGoal reports whether this library was too slow or had a false positive.
func (c hostCase) missesGoal(theirs, ours hostResult) bool {
	maxRatio := maxDetectionRatio
	if c.busy {
		maxRatio = maxBusyDetectionRatio
	}
	undetected := math.IsInf(ours.detection.Worst, 1)
	return undetected || ours.falsePositives > 0 || ours.detection.Median > maxRatio*theirs.detection.Median
}

// ProfilesTable returns a table with a row for each experiment of [Profiles] that has outcomes.
func ProfilesTable(outcomes []Outcome) string {
	rows := [][]string{{
		"Experiment", "Detection, v0.7.0, s", "Detection, this library, s", "Ratio",
		"False positives, v0.7.0", "False positives, this library",
		"Unsent packets, v0.7.0", "Unsent packets, this library", "Goal",
	}}
	for _, c := range hostCases() {
		theirs := c.result(Theirs, outcomes)
		ours := c.result(Ours, outcomes)
		if math.IsNaN(theirs.detection.Median) && math.IsNaN(ours.detection.Median) {
			continue
		}
		goal := ""
		if c.missesGoal(theirs, ours) {
			goal = "missed"
		}
		rows = append(rows, []string{
			c.fullName(), theirs.detection.String(), ours.detection.String(),
			report.Number(ours.detection.Median / theirs.detection.Median),
			report.Number(theirs.falsePositives), report.Number(ours.falsePositives),
			report.Number(theirs.unsent), report.Number(ours.unsent), goal,
		})
	}
	return report.Table(1, rows...)
}
