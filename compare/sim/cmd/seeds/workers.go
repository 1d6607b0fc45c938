package main

// This file runs many seeds on worker processes and summarizes the outcomes.

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist/compare/internal/worker"
	"github.com/memberlist/memberlist/compare/sim/seeds"
)

// tally accumulates the outcomes of all runs.
type tally struct {
	mu          sync.Mutex
	done        uint64
	failed      uint64
	nodeTime    time.Duration
	slowest     time.Duration
	slowestSeed uint64 // seed of the run that took longest to converge
	reported    time.Time
}

// runSeeds runs the range of seeds that the flags select and prints a summary.
func runSeeds(o options) error {
	cases := make([]seeds.Case, o.n)
	for i := range cases {
		cases[i].Seed = o.first + uint64(i)
	}
	t := &tally{}
	started := time.Now()
	worker.Each(o.workers, o.workerArgs(), o.limit, cases, func(w *worker.Worker, c seeds.Case) {
		t.add(o, w, c, runCase(w, c))
	})
	fmt.Printf("%d seeds, %d failed; %.0f node-seconds in %s; the views converged at most %.0f s after the last fault (seed %d)\n",
		t.done, t.failed, t.nodeTime.Seconds(), time.Since(started).Round(time.Second), t.slowest.Seconds(), t.slowestSeed)
	if t.failed > 0 {
		return errors.New("seeds failed")
	}
	return nil
}

// add counts an outcome. If it is a failure, it shrinks the case and reports it.
func (t *tally) add(o options, w *worker.Worker, c seeds.Case, outcome seeds.Outcome) {
	if outcome.Failure != "" {
		t.report(o, w, c, outcome)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.done++
	t.nodeTime += outcome.NodeTime
	if outcome.Failure != "" {
		t.failed++
	} else if outcome.Convergence > t.slowest {
		t.slowest, t.slowestSeed = outcome.Convergence, c.Seed
	}
	if time.Since(t.reported) > 10*time.Second {
		t.reported = time.Now()
		fmt.Fprintf(os.Stderr, "%d/%d, %d failed\n", t.done, o.n, t.failed)
	}
}

// report shrinks a failed case and prints the command that replays it.
func (t *tally) report(o options, w *worker.Worker, c seeds.Case, outcome seeds.Outcome) {
	small := c
	if !o.noShrink {
		small = seeds.Shrink(c, func(c seeds.Case) bool { return fails(w, c) })
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	fmt.Printf("seed %d failed %s\n  go run ./sim/cmd/seeds %s -times 5 -log /tmp/seed.log\n", c.Seed, outcome.Failure, small.Args())
}

// fails reports whether at least one of two runs of a case fails.
func fails(w *worker.Worker, c seeds.Case) bool {
	for range 2 {
		if runCase(w, c).Failure != "" {
			return true
		}
	}
	return false
}

func (o options) workerArgs() []string { return []string{"-worker", "-log", o.log} }

// runCase runs a case on a worker. If the worker dies, the case fails.
func runCase(w *worker.Worker, c seeds.Case) seeds.Outcome {
	var o seeds.Outcome
	if err := w.Do(c, &o); err != nil {
		return seeds.Outcome{Failure: "because the worker exited:" + err.Error()}
	}
	return o
}

// work is the main function of a worker process.
func work(logName string) {
	worker.Serve(func(t *testing.T, c seeds.Case, report func(seeds.Outcome)) {
		log := worker.OpenLog(t, logName)
		synctest.Test(t, func(*testing.T) { report(seeds.Run(seeds.New(c), log)) })
	})
}
