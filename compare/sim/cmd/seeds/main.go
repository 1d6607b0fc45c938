// Command seeds checks invariants in clusters with random faults, for many seeds. See package
// seeds.
//
//	go run ./sim/cmd/seeds -n 4096
//	go run ./sim/cmd/seeds -seed 17 -nodes 4 -faults 2,5 -log /dev/stderr
//
// The first form runs seeds on all CPUs and shrinks each case that fails. The second form replays
// one case and logs its events.
package main

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/memberlist/memberlist/compare/internal/worker"
	"github.com/memberlist/memberlist/compare/sim/seeds"
)

// options are the values of the flags.
type options struct {
	n, first  uint64
	one       seeds.Case
	faults    string
	times     int
	log       string
	workers   int
	limit     time.Duration
	noShrink  bool
	worker    bool
	replaying bool
}

func main() {
	o := parseFlags()
	if o.worker {
		work(o.log)
		return
	}
	run := runSeeds
	if o.replaying {
		run = replay
	}
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "seeds:", err)
		os.Exit(1)
	}
}

func parseFlags() options {
	var o options
	flag.Uint64Var(&o.n, "n", 64, "`number` of seeds")
	flag.Uint64Var(&o.first, "first", 1, "the first `seed`")
	flag.BoolVar(&o.noShrink, "no-shrink", false, "do not shrink failed cases")
	flag.IntVar(&o.workers, "workers", runtime.NumCPU(), "`number` of worker processes")
	flag.DurationVar(&o.limit, "limit", 3*time.Minute, "maximum real `time` for a single run")
	flag.Uint64Var(&o.one.Seed, "seed", 0, "run only this `seed`")
	flag.IntVar(&o.one.Nodes, "nodes", 0, "with -seed: at most this `number` of nodes")
	flag.StringVar(&o.faults, "faults", "", "with -seed: only the faults with these `numbers`, separated by commas, or none")
	flag.IntVar(&o.times, "times", 1, "with -seed: run it this `number` of times")
	flag.StringVar(&o.log, "log", "", "with -seed: write the events, and the log lines of the nodes, to this `file`")
	flag.BoolVar(&o.worker, "worker", false, "run as a worker process (internal)")
	flag.Parse()
	flag.Visit(func(f *flag.Flag) { o.replaying = o.replaying || f.Name == "seed" })
	return o
}

// replay runs one case and prints the result.
func replay(o options) error {
	if o.faults != "" {
		numbers, err := seeds.ParseFaults(o.faults)
		if err != nil {
			return err
		}
		o.one.Faults = numbers
	}
	fmt.Println(seeds.New(o.one))
	failed := 0
	worker.Each(1, o.workerArgs(), o.limit, slices.Repeat([]seeds.Case{o.one}, o.times), func(w *worker.Worker, c seeds.Case) {
		outcome := runCase(w, c)
		fmt.Println(describe(outcome))
		if outcome.Failure != "" {
			failed++
		}
	})
	if failed > 0 {
		return fmt.Errorf("%d of %d runs failed", failed, o.times)
	}
	return nil
}

func describe(o seeds.Outcome) string {
	if o.Failure != "" {
		return "failed " + o.Failure
	}
	return fmt.Sprintf("passed: views converged %.0f s after the last fault", o.Convergence.Seconds())
}
