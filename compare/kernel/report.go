//go:build linux

package kernel

// This file checks the results against this library's goals and formats the report.

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// String returns a one-line summary of the result.
func (r Result) String() string {
	line := fmt.Sprintf("%s, %s:", r.Name, seconds(r.For))
	for _, v := range r.variants() {
		if o := r.outcomes[v]; o.Err != nil {
			line += fmt.Sprintf(" %s: %v;", v.title, o.Err)
		} else {
			line += fmt.Sprintf(" %s: %d false positives, converged after %s;", v.title, len(o.FalsePositives), o.formatConvergence())
		}
	}
	return line + fmt.Sprintf(" timers up to %d ms late", r.maxTimerDelay().Milliseconds())
}

// maxTimerDelay returns the longest delay of a timer while any of the schedule's clusters ran.
func (r Result) maxTimerDelay() (most time.Duration) {
	for _, o := range r.outcomes {
		most = max(most, o.MaxTimerDelay)
	}
	return most
}

// The goals that this library must meet.
const (
	maxConvergenceTime = 15 * time.Second // measured from the end of the last fault
	// maxCountGrowth is how many more open files, and how many more goroutines, a process may have
	// than before the first fault. It allows for open streams.
	maxCountGrowth = 8
	maxHeapGrowth  = 1 << 20 // in bytes
)

// MissedGoals describes the goals that this library missed in the run. A run without a result
// counts as a miss, because it does not show that the goals were met.
func (r Result) MissedGoals() []string {
	o := r.outcomes[ourVariant]
	var unsupported UnsupportedError
	switch {
	case errors.As(o.Err, &unsupported):
		return []string{"this machine cannot inject the fault: " + o.Err.Error()}
	case o.Err != nil:
		return []string{o.Err.Error()}
	}
	var misses []string
	miss := func(is bool, format string, args ...any) {
		if is {
			misses = append(misses, fmt.Sprintf(format, args...))
		}
	}
	if len(o.FalsePositives) > 0 {
		first := o.FalsePositives[0]
		misses = append(misses, fmt.Sprintf("%d false positives; at %s, %s reported %s",
			len(o.FalsePositives), first.At.Format(time.TimeOnly), nodeName(first.Observer), nodeName(first.Subject)))
	}
	miss(o.TimedOut, "the cluster did not converge")
	miss(o.ConvergenceTime > maxConvergenceTime, "convergence took %.1f s", o.ConvergenceTime.Seconds())
	miss(o.After.Goroutines > o.Before.Goroutines+maxCountGrowth, "goroutines grew from %d to %d", o.Before.Goroutines, o.After.Goroutines)
	miss(o.After.Files > o.Before.Files+maxCountGrowth, "open files grew from %d to %d", o.Before.Files, o.After.Files)
	miss(o.After.Heap > o.Before.Heap+maxHeapGrowth, "the heap grew from %d to %d KiB", o.Before.Heap>>10, o.After.Heap>>10)
	return misses
}

const intro = `
Each cluster has %d nodes with the LAN preset. Each node is a process in its own network
namespace, and a bridge connects them. Each fault is injected into a new cluster of each variant,
and hits the same nodes in each. Up to %d clusters run concurrently, on separate networks. Every
node joins its seeds, which are the first three nodes, when it starts.

- **v0.7.0 rejoining**: every node also joins the seeds at their current addresses every %.0f seconds,
  starting at a random offset. Its configuration is the same. Only the faults of the quick run have
  this variant.
- **False positives**: how often a node reported the death of a peer that had been running and
  reachable for at least %.0f seconds.
- **Time to converge**: the time from the end of the last fault until every node lists exactly the
  running nodes, at their addresses, and continues to do so for at least %.0f seconds. *Never* means
  that this took more than %.0f seconds.
- **Timer delay**: the longest delay of a timer in the process that injects the faults.

`

// Page returns the contents of results/kernel.txt without the first line.
func Page(o Options, results []Result) string {
	page := &strings.Builder{}
	fmt.Fprintf(page, intro, o.Size, o.MaxClusters, o.RejoinInterval.Seconds(), gracePeriod.Seconds(), o.StableFor.Seconds(), o.Timeout.Seconds())
	page.WriteString(faultTable(results) + detectionIntro + detectionTable(results) + usageIntro + usageTable(results))
	writeMissedGoals(page, results)
	return page.String()
}

// faultTable returns a table of the false positives and the times to converge.
func faultTable(results []Result) string {
	header := []string{"Fault", "Duration"}
	for _, metric := range []string{"False positives", "Time to converge"} {
		for _, v := range allVariants {
			header = append(header, metric+", "+v.title)
		}
	}
	rows := [][]string{append(header, "Timer delay")}
	for _, r := range results {
		row := []string{r.Title, seconds(r.For)}
		for _, format := range []func(*Outcome) string{(*Outcome).formatFalsePositives, (*Outcome).formatConvergence} {
			for _, v := range allVariants {
				if o := r.outcomes[v]; o == nil || o.Err != nil {
					row = append(row, "–")
				} else {
					row = append(row, format(o))
				}
			}
		}
		rows = append(rows, append(row, fmt.Sprintf("%d ms", r.maxTimerDelay().Milliseconds())))
	}
	return report.Table(1, rows...)
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.0f s", d.Seconds()) }

func (o *Outcome) formatFalsePositives() string { return fmt.Sprint(len(o.FalsePositives)) }

func (o *Outcome) formatConvergence() string {
	if o.TimedOut {
		return "never"
	}
	return fmt.Sprintf("%.1f s", o.ConvergenceTime.Seconds())
}

const detectionIntro = `
## Time to first detection

The time from the death of a process until the first node reports it. A kill is not counted if a
new process started before the report.

`

// detectionTable returns a table of the times from a kill to its first report.
func detectionTable(results []Result) string {
	rows := [][]string{{"", "Kills", "Median", "Maximum"}}
	for _, v := range libraryVariants {
		var after []float64
		for _, r := range results {
			for _, d := range r.outcomes[v].DetectionTimes {
				after = append(after, d.Seconds())
			}
		}
		if len(after) > 0 {
			rows = append(rows, []string{v.title, fmt.Sprint(len(after)),
				fmt.Sprintf("%.1f s", report.Quantile(after, 0.5)), fmt.Sprintf("%.1f s", slices.Max(after))})
		}
	}
	return report.Table(1, rows...)
}

const usageIntro = `
## Resource usage per process

The highest value of any node, before the fault → after convergence.

`

// usageTable returns a table of the processes' resource usage.
func usageTable(results []Result) string {
	rows := [][]string{{
		"Fault", "Duration", "Goroutines, v0.7.0", "Goroutines, this library",
		"Heap in KiB, v0.7.0", "Heap in KiB, this library", "Open files, v0.7.0", "Open files, this library",
	}}
	for _, r := range results {
		row := []string{r.Title, seconds(r.For)}
		for _, figure := range []func(Usage) int{
			func(u Usage) int { return u.Goroutines },
			func(u Usage) int { return u.Heap >> 10 },
			func(u Usage) int { return u.Files },
		} {
			for _, v := range libraryVariants {
				o := r.outcomes[v]
				row = append(row, fmt.Sprintf("%d → %d", figure(o.Before), figure(o.After)))
			}
		}
		rows = append(rows, row)
	}
	return report.Table(1, rows...)
}

const goals = `
## Goals

There are no false positives, the cluster converges within %.0f seconds of the last fault, and no
process leaks memory, goroutines or files.

`

// writeMissedGoals lists the missed goals, and the runs that have no result.
func writeMissedGoals(page *strings.Builder, results []Result) {
	fmt.Fprintf(page, goals, maxConvergenceTime.Seconds())
	missed := false
	for _, r := range results {
		for _, miss := range r.MissedGoals() {
			fmt.Fprintf(page, "- missed: %s, %s: %s\n", r.Title, seconds(r.For), miss)
			missed = true
		}
		for _, v := range r.variants() {
			if err := r.outcomes[v].Err; err != nil {
				fmt.Fprintf(page, "- no results: %s, %s, %s: %v\n", r.Title, seconds(r.For), v.title, err)
			}
		}
	}
	if !missed {
		fmt.Fprintln(page, "This library meets the goals under every fault above.")
	}
}
