package sim

// This file compares the outcomes under the host profiles with their goals.

import (
	"math"

	"github.com/memberlist/memberlist/compare/internal/cluster"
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

func (r hostResult) isMeasured() bool { return !math.IsNaN(r.detection.Median) }

func detectionRatio(theirs, ours hostResult) float64 {
	return ours.detection.Median / theirs.detection.Median
}

// missesGoal reports whether this library was too slow or had a false positive.
func (c hostCase) missesGoal(theirs, ours hostResult) bool {
	maxRatio := maxDetectionRatio
	if c.busy {
		maxRatio = maxBusyDetectionRatio
	}
	undetected := math.IsInf(ours.detection.Worst, 1)
	return undetected || ours.falsePositives > 0 || detectionRatio(theirs, ours) > maxRatio
}

// ProfilesTable returns the results of [Profiles]. An overview precedes the details if every
// experiment has outcomes.
func ProfilesTable(outcomes []Outcome) string {
	for _, c := range hostCases() {
		if !c.result(Ours, outcomes).isMeasured() {
			return detailTable(outcomes)
		}
	}
	return overviewTable(outcomes) + "\n" + detailTable(outcomes)
}

// overviewTable has a column for each profile. A cell gives the fresh and then the aged cluster.
func overviewTable(outcomes []Outcome) string {
	rows := [][]string{{"Fresh / aged cluster"}}
	for _, profile := range cluster.Profiles() {
		rows[0] = append(rows[0], profile.Title)
	}
	addRow := func(label string, figure func(profile *cluster.Profile, aged bool) float64) {
		row := []string{label}
		for _, profile := range cluster.Profiles() {
			cell := report.Number(figure(profile, false))
			if cell != "" {
				cell += " / " + report.Number(figure(profile, true))
			}
			row = append(row, cell)
		}
		rows = append(rows, row)
	}
	for _, s := range hostScenarios {
		addRow("Ratio for "+s.name+": "+s.title, func(profile *cluster.Profile, aged bool) float64 {
			c := hostCase{s, profile, aged}
			return detectionRatio(c.result(Theirs, outcomes), c.result(Ours, outcomes))
		})
	}
	for _, variant := range []string{Theirs, Ours} {
		addRow(variantTitle(variant)+": false positives in all runs", func(profile *cluster.Profile, aged bool) float64 {
			sum := 0.0
			for _, s := range hostScenarios {
				sum += hostCase{s, profile, aged}.result(variant, outcomes).falsePositives
			}
			return sum
		})
	}
	return report.Table(1, rows...)
}

// detailTable has a row for each case that has outcomes.
func detailTable(outcomes []Outcome) string {
	rows := [][]string{{
		"Experiment", "Detection, v0.7.0, s", "Detection, this library, s", "Ratio",
		"False positives in all runs, v0.7.0", "False positives in all runs, this library",
		"Unsent packets, v0.7.0", "Unsent packets, this library", "Goal",
	}}
	for _, c := range hostCases() {
		theirs := c.result(Theirs, outcomes)
		ours := c.result(Ours, outcomes)
		if !theirs.isMeasured() && !ours.isMeasured() {
			continue
		}
		goal := ""
		if c.missesGoal(theirs, ours) {
			goal = "missed"
		}
		rows = append(rows, []string{
			c.fullName(), theirs.detection.String(), ours.detection.String(),
			report.Number(detectionRatio(theirs, ours)),
			report.Number(theirs.falsePositives), report.Number(ours.falsePositives),
			report.Number(theirs.unsent), report.Number(ours.unsent), goal,
		})
	}
	return report.Table(1, rows...)
}
