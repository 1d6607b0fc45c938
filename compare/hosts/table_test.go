//go:build linux

package hosts

// This file formats the results as tables.

import (
	"fmt"

	"github.com/memberlist/memberlist/compare/internal/report"
)

const intro = `
The reference is v0.7.0 for ckit, and Grafana's fork for dskit. Each value is the median of the runs,
followed by the worst run in parentheses. False positives are summed over the runs. Dials are TCP
connection attempts per node per second.

`

func formatResults(results []*result) string {
	losses := [][]string{{
		"Scenario", "Detection, reference, s", "Detection, this library, s", "Ratio",
		"False positives, reference", "False positives, this library",
		"Log lines per node, reference", "Log lines per node, this library",
		"Log lines per node in the last minute, reference", "Log lines per node in the last minute, this library",
		"Dials until the detection, reference", "Dials until the detection, this library",
		"Dials in the last minute, reference", "Dials in the last minute, this library",
		"Runs",
	}}
	restarts := [][]string{{
		"Scenario", "Duration, reference, s", "Duration, this library, s",
		"Time to converge afterward, reference, s", "Time to converge afterward, this library, s",
		"False positives, reference", "False positives, this library",
		"Runs",
	}}
	for _, r := range results {
		losses = append(losses, r.lossRow())
		if r.restarts {
			restarts = append(restarts, r.restartRow())
		}
	}
	return intro + report.Table(1, losses...) + "\n" + report.Table(1, restarts...)
}

func (r result) lossRow() []string {
	return []string{
		r.lossTitle(), summarize(r.reference.detection), summarize(r.ours.detection),
		report.Number(median(r.ours.detection) / median(r.reference.detection)),
		fmt.Sprint(r.reference.numFalsePositives), fmt.Sprint(r.ours.numFalsePositives),
		summarize(r.reference.logLines), summarize(r.ours.logLines),
		summarize(r.reference.lastLogLines), summarize(r.ours.lastLogLines),
		summarize(r.reference.dialRate), summarize(r.ours.dialRate),
		summarize(r.reference.lastDialRate), summarize(r.ours.lastDialRate),
		fmt.Sprint(len(r.ours.detection)),
	}
}

func (r result) restartRow() []string {
	return []string{
		r.restartTitle(), summarize(r.reference.restartDuration), summarize(r.ours.restartDuration),
		summarize(r.reference.convergence), summarize(r.ours.convergence),
		fmt.Sprint(r.reference.numRestartFalsePositives), fmt.Sprint(r.ours.numRestartFalsePositives),
		fmt.Sprint(len(r.ours.convergence)),
	}
}

func median(values []float64) float64 { return report.Quantile(values, 0.5) }
func worst(values []float64) float64  { return report.Quantile(values, 1) }

func summarize(values []float64) string {
	text := report.Number(median(values))
	if worst(values) > median(values) {
		text += " (" + report.Number(worst(values)) + ")"
	}
	return text
}
