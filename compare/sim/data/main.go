// Command data measures how fast a map of package lwwmap spreads its changes, and what it costs
// while idle, with and without Broadcaster.Reconcile. The clusters run in virtual time on links of
// 100 Mbit/s, so the results include the time on the wire, but not CPU time.
package main

import (
	"flag"
	"fmt"
	"log"
	"regexp"
	"runtime/debug"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/worker"
)

// job is one run of a scenario.
type job struct {
	Scenario  int // index in scenarios
	NumNodes  int
	Reconcile bool
	Seed      uint64
}

func main() {
	log.SetFlags(0)
	var out string
	report.OutVar(&out, "`directory` for data.txt; the default is standard output")
	numNodes := flag.Int("nodes", 100, "number of nodes")
	firstSeed := flag.Uint64("seed", 1, "the first `seed`")
	pattern := flag.String("run", "", "run only the scenarios that match this `regexp`")
	baseline := flag.Bool("baseline", true, "also run each scenario once without Reconcile")
	isWorker := flag.Bool("worker", false, "run jobs from standard input (internal)")
	flag.Parse()
	if *isWorker {
		debug.SetMemoryLimit(3 << 30) // the idle maps alone take 1 GB
		worker.Serve(run)
		return
	}
	selected, err := regexp.Compile(*pattern)
	if err != nil {
		log.Fatal(err)
	}
	if *numNodes < 2 {
		log.Fatalf("cannot share data among %d nodes: set -nodes to at least 2", *numNodes)
	}

	provenance := report.Provenance(fmt.Sprintf("make compare-data SEED=%d", *firstSeed))
	w := &worker.Worker{Args: []string{"-worker"}, Limit: time.Hour}
	defer w.Stop()
	measure := func(j job) (value float64) {
		if err := w.Do(j, &value); err != nil {
			log.Fatalf("%s: %v", scenarios[j.Scenario].name, err)
		}
		return value
	}
	rows := [][]string{{"Scenario", "Without Reconcile", "With Reconcile", "Worst run", "Runs"}}
	for i, s := range scenarios {
		if !selected.MatchString(s.name) {
			continue
		}
		without := ""
		if *baseline {
			without = s.format(measure(job{Scenario: i, NumNodes: *numNodes, Seed: *firstSeed}))
		}
		var values []float64
		for seed := range s.numRuns {
			values = append(values, measure(job{Scenario: i, NumNodes: *numNodes, Reconcile: true, Seed: *firstSeed + seed}))
		}
		median := s.format(report.Quantile(values, 0.5))
		worst := s.format(slices.Max(values))
		rows = append(rows, []string{s.name, without, median, worst, report.Number(float64(s.numRuns))})
	}
	text := provenance + "\n" + report.Table(1, rows...)
	if err := report.Write(out, "data.txt", text); err != nil {
		log.Fatal(err)
	}
}

// run runs a job in a new cluster.
func run(t *testing.T, j job, result func(float64)) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(j)
		defer c.stop()
		result(scenarios[j.Scenario].measure(c))
	})
}
