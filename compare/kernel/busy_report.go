//go:build linux

package kernel

// This file formats the report of the experiment with busy CPUs.

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// String returns the raw result of the run in one line.
func (r BusyRun) String() string {
	name := fmt.Sprintf("%s, run %d, %s on CPU %d", r.load, r.number, r.variant.title, r.cpu)
	if r.Err != nil {
		return fmt.Sprintf("no results: %s: %v", name, r.Err)
	}
	removal := "not removed"
	if r.numListingAtEnd == 0 {
		removal = fmt.Sprintf("removed after %.1f s", r.removalTime.Seconds())
	}
	return fmt.Sprintf("%s: %s; listed by %d survivors at the kill and %d at the end; %d false positives; "+
		"wait for a CPU %s; timers up to %d ms late", name, removal, r.numListingAtKill, r.numListingAtEnd,
		r.numFalsePositives, formatMedian(r.cpuWaits), r.maxTimerDelay.Milliseconds())
}

const busyIntro = `
Each node is a process in its own network namespace, with the LAN preset and GOMAXPROCS=1, and
without a rejoin loop. In each run, one cluster of each library runs concurrently. All processes of
a cluster are pinned to the same CPU, and the clusters swap their CPUs between the runs of a row.

When a cluster has converged and then been idle for %[1]s, every process starts goroutines that
compute in an endless loop. One process is killed %[2]s later, the same in both clusters, and its
host then refuses connections. The load continues for another %[3]s.

- **Wait for a CPU**: the median time until a goroutine that yields runs again, over all processes
  and runs. It can be longer than in a process that has a CPU to itself.
- **Time to remove**: for each run, the time from the kill until every survivor has removed the
  killed process and does not add it again. *Over %[3]s* means that a survivor still listed the
  process when the run ended. A removal before the kill, which is a false positive, counts as 0 s.
- **False positives**: for each run, how often a node reported the death of a running peer, before
  or after the kill.

`

const busyRunsIntro = `
## Runs

Nodes report their events from within the library's callback to the parent process, which does not
carry the load and takes the time. The delay of that process's timers indicates the error.

`

// BusyPage returns the contents of results/busy.txt without the first line.
func BusyPage(o BusyOptions, runs []BusyRun) string {
	page := &strings.Builder{}
	fmt.Fprintf(page, busyIntro, seconds(o.Warmup), seconds(o.BeforeKill), seconds(o.AfterKill))
	rows := [][]string{{
		"Load", "Wait for a CPU", "Time to remove, v0.7.0", "Time to remove, this library",
		"False positives, v0.7.0", "False positives, this library",
	}}
	for _, load := range o.Loads {
		rows = append(rows, busyRow(o, load, runs))
	}
	page.WriteString(report.Table(1, rows...) + busyRunsIntro)
	for _, r := range runs {
		fmt.Fprintln(page, "-", r)
	}
	return page.String()
}

// busyRow returns the table's row for a load. It omits the runs that have no result.
func busyRow(o BusyOptions, load Load, runs []BusyRun) []string {
	var waits []float64
	removals := map[variant][]string{}
	falsePositives := map[variant][]string{}
	for _, r := range runs {
		if r.load != load || r.Err != nil {
			continue
		}
		removal := seconds(r.removalTime)
		if r.numListingAtEnd > 0 {
			removal = "over " + seconds(o.AfterKill)
		}
		waits = append(waits, r.cpuWaits...)
		removals[r.variant] = append(removals[r.variant], removal)
		falsePositives[r.variant] = append(falsePositives[r.variant], strconv.Itoa(r.numFalsePositives))
	}
	row := []string{load.String(), formatMedian(waits)}
	for _, figures := range []map[variant][]string{removals, falsePositives} {
		for _, v := range libraryVariants {
			row = append(row, cmp.Or(strings.Join(figures[v], ", "), "–"))
		}
	}
	return row
}

// formatMedian formats the median of some times, which are given in seconds.
func formatMedian(times []float64) string {
	if len(times) == 0 {
		return "–"
	}
	return fmt.Sprintf("%.1f s", report.Quantile(times, 0.5))
}
