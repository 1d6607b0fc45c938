//go:build linux

// Command busy measures failure detection while the CPUs of all nodes are overloaded.
//
//	go run ./kernel/cmd/busy -out results                  all loads, 36 minutes; writes busy.txt
//	go run ./kernel/cmd/busy -run '10 nodes, 300' -runs 1  one run of one load, 3 minutes
//
// Run it as root in the compare directory, on an idle machine with at least two CPUs. Without -out,
// the report goes to standard output. If a run has no result, the command writes the report and
// then fails.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/kernel"
)

var loads = []kernel.Load{
	{Size: 5, NumGoroutines: 100},
	{Size: 5, NumGoroutines: 300},
	{Size: 10, NumGoroutines: 100},
	{Size: 10, NumGoroutines: 300},
}

func main() {
	kernel.RunChild()
	log.SetFlags(0)
	log.SetPrefix("busy: ")
	o := kernel.BusyOptions{Warmup: 5 * time.Second}
	var out string
	name := flag.String("run", "", "run only loads whose name contains this `text`")
	flag.IntVar(&o.NumRuns, "runs", 3, "`number` of runs of each load")
	flag.DurationVar(&o.BeforeKill, "before", 30*time.Second, "`duration` of the load before the kill")
	flag.DurationVar(&o.AfterKill, "after", 140*time.Second, "`duration` of the load after the kill")
	flag.Uint64Var(&o.Seed, "seed", 1, "`seed` for choosing the killed nodes")
	report.OutVar(&out, "`directory` for busy.txt")
	flag.Parse()
	for _, load := range loads {
		if strings.Contains(load.String(), *name) {
			o.Loads = append(o.Loads, load)
		}
	}
	if len(o.Loads) == 0 || o.NumRuns < 1 {
		log.Fatalf("-run %q -runs %d selects nothing; choose at least one run from %q", *name, o.NumRuns, loads)
	}
	if err := measure(o, out); err != nil {
		log.Fatal(err)
	}
}

// measure runs the loads and writes the report to the directory out.
func measure(o kernel.BusyOptions, out string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := kernel.CheckRequirements(); err != nil {
		return err
	}
	if err := kernel.RemoveLeftovers(); err != nil {
		return err
	}
	provenance := report.Provenance(fmt.Sprintf("make kernel-busy SEED=%d", o.Seed))
	runs, err := kernel.RunBusy(ctx, o, func(r kernel.BusyRun) { log.Print(r) })
	if err != nil {
		return err
	}
	if err := report.Write(out, "busy.txt", provenance+kernel.BusyPage(o, runs)); err != nil {
		return err
	}
	if slices.ContainsFunc(runs, func(r kernel.BusyRun) bool { return r.Err != nil }) {
		return errors.New("some runs have no result; the report lists them")
	}
	return nil
}
