// Command worse searches for scenarios in which v0.7.0 does better than this library. See package
// worse.
//
//	go run ./sim/cmd/worse -for 10m -known sim/worse/known.txt
//	go run ./sim/cmd/worse -program 'nodes=30 relay=no'
//
// The first form tries one scenario after another and prints each finding, reduced to as few
// settings as possible. It exits with status 1 if there are any. The second form runs one scenario
// and prints all metrics. The empty scenario is the baseline.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist/compare/internal/worker"
	"github.com/memberlist/memberlist/compare/sim/worse"
)

// errTheirs marks a failed run of v0.7.0, for example one in which a call never returns.
var errTheirs = errors.New("v0.7.0")

// options are the values of the flags.
type options struct {
	first    uint64
	span     time.Duration
	known    string
	scenario *worse.Scenario
	times    int
	log      string
	workers  int
	limit    time.Duration
}

func main() {
	var o options
	flag.Uint64Var(&o.first, "first", 0, "the first `seed`; with 0, the scenarios with a single setting come first")
	flag.DurationVar(&o.span, "for", 10*time.Minute, "`time` after which no new scenario is started")
	flag.StringVar(&o.known, "known", "", "ignore the known differences listed in this `file`")
	flag.Func("program", "run only this `scenario`", func(text string) error {
		p, err := worse.Parse(text)
		o.scenario = &p
		return err
	})
	flag.IntVar(&o.times, "times", 3, "with -program: `number` of runs")
	flag.StringVar(&o.log, "log", "", "append the events, and the log lines of all nodes, to this `file`")
	flag.IntVar(&o.workers, "workers", runtime.NumCPU(), "`number` of worker processes")
	flag.DurationVar(&o.limit, "limit", 5*time.Minute, "maximum real `time` for a single run")
	isWorker := flag.Bool("worker", false, "run as a worker process (internal)")
	flag.Parse()
	do := search
	switch {
	case *isWorker:
		work(o.log)
		return
	case o.scenario != nil:
		do = replay
	}
	if err := do(o); err != nil {
		fmt.Fprintln(os.Stderr, "worse:", err)
		os.Exit(1)
	}
}

// work is the main function of a worker process.
func work(log string) {
	worker.Serve(func(t *testing.T, j worse.Job, deliver func(worse.Outcome)) {
		out := worker.OpenLog(t, log)
		synctest.Test(t, func(*testing.T) { j.Run(out, deliver) })
	})
}

// each calls do for count consecutive numbers starting at first, and passes it a function that runs
// scenarios on a worker.
func (o options) each(first uint64, count int, do func(uint64, worse.PairRunner)) {
	numbers := make([]uint64, count)
	for i := range numbers {
		numbers[i] = first + uint64(i)
	}
	worker.Each(o.workers, []string{"-worker", "-log", o.log}, o.limit, numbers, func(w *worker.Worker, number uint64) {
		do(number, func(p worse.Scenario, seed uint64) (ours, theirs worse.Outcome, err error) {
			if err := w.Do(worse.Job{Scenario: p, Seed: seed}, &ours); err != nil {
				return nil, nil, fmt.Errorf("here: %w", err)
			}
			if err := w.Do(worse.Job{Scenario: p, Seed: seed, Theirs: true}, &theirs); err != nil {
				return nil, nil, fmt.Errorf("%w: %w", errTheirs, err)
			}
			return ours, theirs, nil
		})
	})
}
