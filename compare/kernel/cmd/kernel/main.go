//go:build linux

// Command kernel runs the fault schedules of package kernel and writes a report.
//
//	go run ./kernel/cmd/kernel -quick -out results      quick run, 12 minutes; writes kernel.txt
//	go run ./kernel/cmd/kernel -out results             all schedules, 45 minutes
//	go run ./kernel/cmd/kernel -run stopped -logs /tmp  schedules whose name matches
//
// Run it as root in the compare directory. Without -out, the report goes to standard output. The
// command fails if no schedule is selected, if the machine lacks a requirement or cannot inject a
// fault into this library's cluster, or if this library misses a goal.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/kernel"
)

type options struct {
	kernel.Options
	schedules []*kernel.Schedule
	quick     bool
	out       string
}

func main() {
	kernel.RunChild()
	log.SetFlags(0)
	log.SetPrefix("kernel: ")
	o := options{Options: kernel.Options{
		Size: 24, Warmup: 10 * time.Second, StableFor: 30 * time.Second, Timeout: time.Minute,
		RejoinInterval: 30 * time.Second,
	}}
	pattern := flag.String("run", "", "run only schedules whose name matches this `regexp`")
	flag.BoolVar(&o.quick, "quick", false, "run only the quick schedules")
	parallel := flag.Int("parallel", 4, "`number` of pairs of clusters to run concurrently")
	flag.Uint64Var(&o.Seed, "seed", 1, "`seed` for choosing the affected nodes")
	report.OutVar(&o.out, "`directory` for kernel.txt")
	flag.StringVar(&o.Logs, "logs", "", "`directory` for the logs of all nodes")
	flag.Parse()
	o.MaxClusters = 2 * *parallel
	var err error
	if o.schedules, err = selectSchedules(*pattern, o.quick); err != nil {
		log.Fatal(err)
	}
	if o.quick {
		o.Warmup = 5 * time.Second
		o.StableFor = 15 * time.Second
	}
	if err := kernel.CheckRequirements(); err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := measure(ctx, o); err != nil {
		log.Fatal(err)
	}
}

// selectSchedules returns the schedules whose name matches pattern, and only the quick schedules if
// quick is set. An empty selection is an error, because it would look like a successful run.
func selectSchedules(pattern string, quick bool) ([]*kernel.Schedule, error) {
	run, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("-run: %w", err)
	}
	var selected []*kernel.Schedule
	var names []string
	for _, s := range kernel.Schedules() {
		if s.Quick || !quick {
			names = append(names, s.Name)
			if run.MatchString(s.Name) {
				selected = append(selected, s)
			}
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("no schedule matches -run %q; choose from:\n  %s", pattern, strings.Join(slices.Compact(names), "\n  "))
	}
	return selected, nil
}

// measure runs the schedules and writes the report.
func measure(ctx context.Context, o options) error {
	if err := kernel.RemoveLeftovers(); err != nil {
		return err
	}
	command := "make kernel"
	if o.quick {
		command += "-quick"
	}
	provenance := report.Provenance(fmt.Sprintf("%s SEED=%d", command, o.Seed))
	results := kernel.Run(ctx, o.schedules, o.Options, func(r kernel.Result) {
		if ctx.Err() == nil {
			log.Print(r)
		}
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err := report.Write(o.out, "kernel.txt", provenance+kernel.Page(o.Options, results)); err != nil {
		return err
	}
	missed := 0
	for _, r := range results {
		missed += len(r.MissedGoals())
	}
	if missed > 0 {
		return fmt.Errorf("%d goals were missed", missed)
	}
	return nil
}
