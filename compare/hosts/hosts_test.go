//go:build linux

package hosts

// This file runs the scenarios with both libraries, and checks and reports the results.

import (
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/interop/child"
	"github.com/memberlist/memberlist/compare/kernel"
)

var (
	numRuns  = flag.Int("runs", 6, "`number` of clusters for each scenario and library")
	logDir   = flag.String("logs", "", "`directory` for the logs of the surviving nodes")
	checkout = flag.String("checkout", "../..", "`directory` of the version of this library to test")
	outDir   string
)

func init() { report.OutVar(&outDir, "`directory` for the table; by default it is only printed") }

type scenario struct {
	application   string // the name of a program in cmd
	size, numLost int
}

var scenarios = []scenario{{"ckit", 6, 1}, {"ckit", 6, 3}, {"dskit", 12, 4}}

// maxConcurrentRuns limits the clusters of one scenario and library. More would overload two cores.
const maxConcurrentRuns = 3

const intro = `
The reference is v0.7.0 for ckit, and Grafana's fork for dskit. Each value is the median of %d runs,
followed by the worst run in parentheses. False positives are summed over the runs.

`

func TestVanishedHostsAreRemoved(t *testing.T) {
	require.Zero(t, os.Geteuid(), "creating network namespaces requires root")
	require.NoError(t, kernel.RemoveLeftovers())
	ourPrograms, referencePrograms := build(t)

	// Both libraries run concurrently, so that they see the same load.
	ours := make([]outcomes, len(scenarios))
	reference := make([]outcomes, len(scenarios))
	var running sync.WaitGroup
	for i, s := range scenarios {
		running.Go(func() { ours[i] = s.runAll(t, "ours", ourPrograms) })
		running.Go(func() { reference[i] = s.runAll(t, "reference", referencePrograms) })
	}
	running.Wait()

	rows := [][]string{{
		"Scenario", "Detection, reference, s", "Detection, this library, s", "Ratio",
		"False positives, reference", "False positives, this library",
		"Log lines per node, reference", "Log lines per node, this library",
		"Log lines per node in the last minute, reference", "Log lines per node in the last minute, this library",
	}}
	for i, s := range scenarios {
		title := fmt.Sprintf("%s, %d of %d hosts lost", s.application, s.numLost, s.size)
		rows = append(rows, tableRow(title, reference[i], ours[i]))
		check(t, title, reference[i], ours[i])
	}
	text := report.Provenance("make real-hosts") + fmt.Sprintf(intro, *numRuns) + report.Table(1, rows...)
	require.NoError(t, report.Write(outDir, "hosts.txt", text))
}

// build returns the directories of the programs that use this library and the reference.
func build(t *testing.T) (ours, reference string) {
	ours = t.TempDir()
	reference = t.TempDir()
	library, err := filepath.Abs(*checkout)
	require.NoError(t, err)
	dropIn := child.Modfile(t,
		"-droprequire="+child.Ours+"/compare", "-droprequire="+child.Ours, "-dropreplace="+child.Ours,
		"-replace="+child.Theirs+"="+library)
	withoutFork := child.Modfile(t, "-dropreplace="+child.Theirs)
	child.Go(t, "", "build", "-mod=mod", "-modfile="+dropIn, "-o", ours, "./cmd/...")
	child.Go(t, "", "build", "-mod=mod", "-modfile="+withoutFork, "-o", reference, "./cmd/ckit")
	child.Go(t, "", "build", "-o", reference, "./cmd/dskit")
	return ours, reference
}

// outcomes holds the results of all runs of a scenario with one library.
type outcomes struct {
	detection, logLines, lastLogLines []float64
	numFalsePositives                 int
}

func (s scenario) runAll(t *testing.T, library, programs string) outcomes {
	var (
		mu      sync.Mutex
		all     outcomes
		running sync.WaitGroup
	)
	slots := make(chan struct{}, maxConcurrentRuns)
	runOnce := func(t *testing.T) {
		slots <- struct{}{}
		t.Cleanup(func() { <-slots })
		o := startCluster(t, filepath.Join(programs, s.application), s.size).lose(s.numLost)
		t.Logf("%+v", o)
		mu.Lock()
		defer mu.Unlock()
		all.detection = append(all.detection, o.detection)
		all.logLines = append(all.logLines, o.logLines)
		all.lastLogLines = append(all.lastLogLines, o.lastLogLines)
		all.numFalsePositives += o.numFalsePositives
	}
	for run := range *numRuns {
		name := fmt.Sprintf("%s-%d-of-%d/%s/%d", s.application, s.numLost, s.size, library, run+1)
		running.Go(func() { t.Run(name, runOnce) })
	}
	running.Wait()
	return all
}

// check compares this library's median with the reference's worst run, because the medians of so few
// runs often differ by more than a tenth by chance.
func check(t *testing.T, title string, reference, ours outcomes) {
	assert.Zero(t, ours.numFalsePositives, "%s: false positives", title)
	assert.NotContains(t, ours.detection, math.Inf(1), "%s: a vanished host stayed a member", title)
	if len(ours.detection) == 0 || len(reference.detection) == 0 {
		return
	}
	assert.LessOrEqual(t, median(ours.detection), 1.1*worst(reference.detection), "%s: detection time", title)
	assert.LessOrEqual(t, median(ours.logLines), 2*worst(reference.logLines), "%s: log lines", title)
}

func tableRow(title string, reference, ours outcomes) []string {
	return []string{
		title, summarize(reference.detection), summarize(ours.detection),
		report.Number(median(ours.detection) / median(reference.detection)),
		fmt.Sprint(reference.numFalsePositives), fmt.Sprint(ours.numFalsePositives),
		summarize(reference.logLines), summarize(ours.logLines),
		summarize(reference.lastLogLines), summarize(ours.lastLogLines),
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
