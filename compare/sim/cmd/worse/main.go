// Command worse searches for programs that are better off with v0.7.0, see package worse.
//
//	go run ./sim/cmd/worse -for 10m -known sim/worse/known.txt
//	go run ./sim/cmd/worse -program 'nodes=30 relay=no'
//
// The first form tries one program after the other, and prints those that it finds, as few settings as possible in a
// line. Its exit status is 1 if it finds any. The second form runs one program, and prints all figures. The empty program
// is the ordinary one.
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

// errTheirs says that a run of v0.7.0 failed, for instance since a call of it never returns.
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
	flag.Uint64Var(&o.first, "first", 0, "the first `seed`; with 0, programs with a single unusual setting come first")
	flag.DurationVar(&o.span, "for", 10*time.Minute, "`time` after which no other program is tried")
	flag.StringVar(&o.known, "known", "", "leave out the differences in this `file`")
	flag.Func("program", "run this `program` alone", func(text string) error {
		p, err := worse.Parse(text)
		o.scenario = &p
		return err
	})
	flag.IntVar(&o.times, "times", 3, "with -program: `number` of runs")
	flag.StringVar(&o.log, "log", "", "append the events, and the log lines of all nodes, to this `file`")
	flag.IntVar(&o.workers, "workers", runtime.NumCPU(), "`number` of processes")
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

// each runs do for each number from first on, with a function that runs programs on a worker.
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
