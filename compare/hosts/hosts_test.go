//go:build linux

package hosts

// This file runs the scenarios with both libraries, and checks the results.

import (
	"cmp"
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
	numRuns  = flag.Int("runs", 0, "`number` of clusters for each scenario and library; by default it depends on the scenario")
	logDir   = flag.String("logs", "", "`directory` for the logs of the nodes")
	checkout = flag.String("checkout", "../..", "`directory` of the version of this library to test")
	outDir   string
)

func init() { report.OutVar(&outDir, "`directory` for the table; by default it is only printed") }

type scenario struct {
	application   string // the name of a program in cmd
	size, numLost int
	restarts      bool // a rolling restart of the survivors follows the loss
	numRuns       int  // clusters for each library
}

// stages run one after another, because together they would overload two cores. The scenarios of a
// stage run concurrently.
var stages = [][]scenario{
	{
		{application: "ckit", size: 6, numLost: 1, numRuns: 6},
		{application: "ckit", size: 6, numLost: 3, numRuns: 6},
		{application: "dskit", size: 12, numLost: 4, numRuns: 4},
	},
	{
		{application: "ckit", size: 40, numLost: 4, restarts: true, numRuns: 1},
		{application: "dskit", size: 40, numLost: 4, restarts: true, numRuns: 1},
	},
}

func TestVanishedHostsAreRemoved(t *testing.T) {
	require.Zero(t, os.Geteuid(), "creating network namespaces requires root")
	require.NoError(t, kernel.RemoveLeftovers())
	provenance := report.Provenance("make real-hosts")
	ourPrograms, referencePrograms := build(t)
	t.Setenv("GOMAXPROCS", "1") // keeps the idle threads of hundreds of nodes from spinning

	var results []*result
	for _, stage := range stages {
		// Both libraries run concurrently, so that they see the same load.
		var running sync.WaitGroup
		for _, s := range stage {
			r := &result{scenario: s}
			results = append(results, r)
			running.Go(func() { r.ours = s.runAll(t, "ours", ourPrograms) })
			running.Go(func() { r.reference = s.runAll(t, "reference", referencePrograms) })
		}
		running.Wait()
	}

	for _, r := range results {
		r.check(t)
	}
	require.NoError(t, report.Write(outDir, "hosts.txt", provenance+formatResults(results)))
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

// result holds the outcomes of a scenario with both libraries.
type result struct {
	scenario
	reference, ours outcomes
}

// outcomes holds the results of all runs of a scenario with one library.
type outcomes struct {
	detection, logLines, lastLogLines []float64
	dialRate, lastDialRate            []float64
	numFalsePositives                 int

	restartDuration, convergence []float64
	numRestartFalsePositives     int
}

func (all *outcomes) addLoss(o lossOutcome) {
	all.detection = append(all.detection, o.detection)
	all.logLines = append(all.logLines, o.logLines)
	all.lastLogLines = append(all.lastLogLines, o.lastLogLines)
	all.dialRate = append(all.dialRate, o.dialRate)
	all.lastDialRate = append(all.lastDialRate, o.lastDialRate)
	all.numFalsePositives += o.numFalsePositives
}

func (all *outcomes) addRestart(o restartOutcome) {
	all.restartDuration = append(all.restartDuration, o.duration)
	all.convergence = append(all.convergence, o.convergence)
	all.numRestartFalsePositives += o.numFalsePositives
}

func (s scenario) runAll(t *testing.T, library, programs string) outcomes {
	var (
		mu      sync.Mutex
		all     outcomes
		running sync.WaitGroup
	)
	record := func(add func()) {
		mu.Lock()
		defer mu.Unlock()
		add()
	}
	runOnce := func(t *testing.T) {
		c := startCluster(t, filepath.Join(programs, s.application), s.size, s.numSpareHosts())
		loss := c.lose(s.numLost)
		t.Logf("%+v", loss)
		record(func() { all.addLoss(loss) })
		if s.restarts {
			restart := c.restartAll()
			t.Logf("%+v", restart)
			record(func() { all.addRestart(restart) })
		}
	}
	for run := range cmp.Or(*numRuns, s.numRuns) {
		name := fmt.Sprintf("%s-%d-of-%d/%s/%d", s.application, s.numLost, s.size, library, run+1)
		running.Go(func() { t.Run(name, runOnce) })
	}
	running.Wait()
	return all
}

// numSpareHosts returns the number of hosts that the restart needs.
func (s scenario) numSpareHosts() int {
	if s.restarts {
		return s.size - s.numLost
	}
	return 0
}

func (s scenario) lossTitle() string {
	return fmt.Sprintf("%s, %d of %d hosts lost", s.application, s.numLost, s.size)
}

func (s scenario) restartTitle() string {
	return fmt.Sprintf("%s, rolling restart of %d nodes", s.application, s.size-s.numLost)
}

// singleRunTolerance is the time by which two runs may differ only because their probes fall at
// different moments.
const singleRunTolerance = 2 * probeInterval

// check compares this library's median with the reference's worst run, because the medians of so few
// runs often differ by more than a tenth by chance.
func (r result) check(t *testing.T) {
	ours, reference := r.ours, r.reference
	loss, restart := r.lossTitle(), r.restartTitle()
	assert.Zero(t, ours.numFalsePositives, "%s: false positives", loss)
	assert.NotContains(t, ours.detection, math.Inf(1), "%s: a vanished host stayed a member", loss)
	if len(ours.detection) > 0 && len(reference.detection) > 0 {
		limit := 1.1 * worst(reference.detection)
		if len(reference.detection) == 1 {
			limit += singleRunTolerance.Seconds()
		}
		assert.LessOrEqual(t, median(ours.detection), limit, "%s: detection time", loss)
		assert.LessOrEqual(t, median(ours.logLines), 2*worst(reference.logLines), "%s: log lines", loss)
	}

	assert.Zero(t, ours.numRestartFalsePositives, "%s: false positives", restart)
	assert.NotContains(t, ours.convergence, math.Inf(1), "%s: the member lists stayed wrong", restart)
	if len(ours.convergence) > 0 && len(reference.convergence) > 0 {
		limit := worst(reference.convergence) + singleRunTolerance.Seconds()
		assert.LessOrEqual(t, median(ours.convergence), limit, "%s: time to converge", restart)
	}
}
