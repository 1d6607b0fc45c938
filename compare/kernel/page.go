//go:build linux

package kernel

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// libraryNames has the names of the libraries, in the order of [Result.outcomes].
var libraryNames = [...]string{"v0.7.0", "here"}

func (r Result) outcomes() [2]Outcome { return [2]Outcome{r.Theirs, r.Ours} }

// String returns the result in one line.
func (r Result) String() string {
	line := fmt.Sprintf("%s, %s:", r.Name, seconds(r.For))
	for i, o := range r.outcomes() {
		if o.Err != nil {
			line += fmt.Sprintf(" %s: %v;", libraryNames[i], o.Err)
		} else {
			line += fmt.Sprintf(" %s: %d false deaths, all right after %s;", libraryNames[i], o.FalsePositives, o.formatConvergence())
		}
	}
	return line + fmt.Sprintf(" timers up to %d ms late", r.MaxTimerDelay.Milliseconds())
}

// The goals for this library.
const (
	maxConvergenceTime = 15 * time.Second // after the last fault
	maxCountGrowth     = 8                // more than before the first fault; also for goroutines, since there may be open streams
	maxHeapGrowth      = 1 << 20          // in bytes
)

// MissedGoals returns the goals that this library has missed in a run.
func (r Result) MissedGoals() []string {
	o := r.Ours
	var unavailable UnsupportedError
	switch {
	case errors.As(o.Err, &unavailable):
		return nil
	case o.Err != nil:
		return []string{o.Err.Error()}
	}
	var misses []string
	miss := func(is bool, format string, args ...any) {
		if is {
			misses = append(misses, fmt.Sprintf(format, args...))
		}
	}
	miss(o.FalsePositives > 0, "%d false deaths", o.FalsePositives)
	miss(o.TimedOut, "some views never were right")
	miss(o.ConvergenceTime > maxConvergenceTime, "the views were right after %.1f s", o.ConvergenceTime.Seconds())
	miss(o.After.Goroutines > o.Before.Goroutines+maxCountGrowth, "goroutines grew from %d to %d", o.Before.Goroutines, o.After.Goroutines)
	miss(o.After.Files > o.Before.Files+maxCountGrowth, "files grew from %d to %d", o.Before.Files, o.After.Files)
	miss(o.After.Heap > o.Before.Heap+maxHeapGrowth, "the heap grew from %d to %d KiB", o.Before.Heap>>10, o.After.Heap>>10)
	return misses
}

const intro = `
Each cluster has %d nodes with the LAN preset. Each node is a process in a network namespace of its
own, and a bridge joins them. For each fault there is a new cluster of each library. Both run at the
same time on separate networks, and the same nodes get the same fault at the same moment.

- **False deaths**: how often a node reported the death of another node that had been running and
  reachable for at least %.0f seconds.
- **All right after**: the time from the end of the last fault until every node lists exactly the
  running nodes, at their addresses, and continues to do so for at least %.0f seconds. *Never* means
  that this took more than %.0f seconds.
- **Timers late**: the longest delay of a timer in the program that makes the faults.

`

// Page returns results/kernel.txt, without its first line.
func Page(o Options, results []Result) string {
	page := &strings.Builder{}
	fmt.Fprintf(page, intro, o.Size, gracePeriod.Seconds(), o.StableFor.Seconds(), o.Timeout.Seconds())
	rows := [][]string{{"fault", "for", "false deaths: v0.7.0", "here", "all right after: v0.7.0", "here", "timers late"}}
	for _, r := range results {
		rows = append(rows, []string{r.Name, seconds(r.For), r.Theirs.formatFalsePositives(), r.Ours.formatFalsePositives(), r.Theirs.formatConvergence(), r.Ours.formatConvergence(),
			fmt.Sprintf("%d ms", r.MaxTimerDelay.Milliseconds())})
	}
	page.WriteString(report.Table(1, rows...) + detectionIntro + detectionTable(results) + usageIntro + usageTable(results))
	writeMissedGoals(page, results)
	return page.String()
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.0f s", d.Seconds()) }

func (o Outcome) formatFalsePositives() string {
	if o.Err != nil {
		return "–"
	}
	return fmt.Sprint(o.FalsePositives)
}

func (o Outcome) formatConvergence() string {
	switch {
	case o.Err != nil:
		return "–"
	case o.TimedOut:
		return "never"
	}
	return fmt.Sprintf("%.1f s", o.ConvergenceTime.Seconds())
}

const detectionIntro = `
## First reports

The time from the death of a process until the first node reports it. Kills are left out if a new
process started before the report.

`

// detectionTable returns a table that shows how soon the deaths of killed processes were reported.
func detectionTable(results []Result) string {
	rows := [][]string{{"", "kills", "median", "longest"}}
	for i, name := range libraryNames {
		var after []float64
		for _, r := range results {
			for _, d := range r.outcomes()[i].DetectionTimes {
				after = append(after, d.Seconds())
			}
		}
		if len(after) > 0 {
			rows = append(rows, []string{name, fmt.Sprint(len(after)),
				fmt.Sprintf("%.1f s", report.Quantile(after, 0.5)), fmt.Sprintf("%.1f s", slices.Max(after))})
		}
	}
	return report.Table(1, rows...)
}

const usageIntro = `
## Resources of a process

The highest figure of any node, before the fault → when all views were right again.

`

// usageTable returns a table with the usage of resources by the processes.
func usageTable(results []Result) string {
	rows := [][]string{{"fault", "for", "goroutines: v0.7.0", "here", "heap in KiB: v0.7.0", "here", "files: v0.7.0", "here"}}
	for _, r := range results {
		row := []string{r.Name, seconds(r.For)}
		for _, figure := range []func(Usage) int{
			func(u Usage) int { return u.Goroutines },
			func(u Usage) int { return u.Heap >> 10 },
			func(u Usage) int { return u.Files },
		} {
			for _, o := range r.outcomes() {
				row = append(row, fmt.Sprintf("%d → %d", figure(o.Before), figure(o.After)))
			}
		}
		rows = append(rows, row)
	}
	return report.Table(1, rows...)
}

const goals = `
## Goals

No node reports a false death, all views are right within %.0f seconds after the last fault, and no
process uses more and more memory, goroutines or files.

`

// writeMissedGoals writes the goals that were missed, and the faults that this machine does not
// support.
func writeMissedGoals(page *strings.Builder, results []Result) {
	fmt.Fprintf(page, goals, maxConvergenceTime.Seconds())
	missed := false
	for _, r := range results {
		for _, miss := range r.MissedGoals() {
			fmt.Fprintf(page, "- missed: %s, %s: %s\n", r.Name, seconds(r.For), miss)
			missed = true
		}
		for _, outcome := range r.outcomes() {
			if outcome.Err != nil {
				fmt.Fprintf(page, "- no figures: %s, %s: %v\n", r.Name, seconds(r.For), outcome.Err)
			}
		}
	}
	if !missed {
		fmt.Fprintln(page, "This library reaches the goals under every fault above.")
	}
}
