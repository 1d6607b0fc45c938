//go:build linux

// Command kernel runs the schedules of package kernel and writes the results.
//
//	go run ./kernel/cmd/kernel -quick -out results      some schedules, ten minutes; writes kernel.txt
//	go run ./kernel/cmd/kernel -out results             all schedules, one hour
//	go run ./kernel/cmd/kernel -run stopped -logs /tmp  schedules whose name matches
//
// Run it in the module compare/, as root. Without -out it writes the page to the standard
// output. It fails if this library misses a goal. If the machine cannot run it, it reports what
// is missing.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"regexp"
	"sync"
	"syscall"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/kernel"
)

type options struct {
	kernel.Options
	run      *regexp.Regexp
	quick    bool
	parallel int
	out      string
}

func main() {
	kernel.RunChild()
	log.SetFlags(0)
	log.SetPrefix("kernel: ")
	o := options{Options: kernel.Options{Size: 24, Warmup: 10 * time.Second, StableFor: 30 * time.Second, Timeout: time.Minute}}
	pattern := flag.String("run", "", "only schedules whose name matches this `regexp`")
	flag.BoolVar(&o.quick, "quick", false, "only the schedules of the quick run")
	flag.IntVar(&o.parallel, "parallel", 4, "`number` of schedules that run at the same time")
	flag.Uint64Var(&o.Seed, "seed", 1, "`seed` for the choice of nodes")
	report.OutVar(&o.out, "`directory` for kernel.txt")
	flag.StringVar(&o.Logs, "logs", "", "`directory` for the logs of all nodes")
	flag.Parse()
	o.run = regexp.MustCompile(*pattern)
	if o.quick {
		o.Warmup, o.StableFor, o.Timeout = 5*time.Second, 15*time.Second, 45*time.Second
	}
	if err := kernel.CheckRequirements(); err != nil {
		log.Printf("skipped: %v", err)
		return
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := measure(ctx, o); err != nil {
		log.Fatal(err)
	}
}

// measure runs the schedules and writes the page.
func measure(ctx context.Context, o options) error {
	if err := kernel.RemoveLeftovers(); err != nil {
		return err
	}
	results := runAll(ctx, o)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	command := "make kernel"
	if o.quick {
		command += "-quick"
	}
	if err := report.Write(o.out, "kernel.txt", report.Provenance(command)+kernel.Page(o.Options, results)); err != nil {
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

// runAll runs the selected schedules, several at a time, and returns the results in their
// order.
func runAll(ctx context.Context, o options) []kernel.Result {
	var results []kernel.Result
	for _, s := range kernel.Schedules() {
		if o.run.MatchString(s.Name) && (s.Quick || !o.quick) {
			results = append(results, kernel.Result{Schedule: s})
		}
	}
	var running sync.WaitGroup
	slots := make(chan struct{}, o.parallel)
	for i := range results {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			if ctx.Err() == nil {
				results[i] = results[i].Run(ctx, o.Options)
				log.Print(results[i])
			}
		})
	}
	running.Wait()
	return results
}
