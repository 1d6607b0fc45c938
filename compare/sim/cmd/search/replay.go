package main

// This file implements the -plan flag.

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/memberlist/memberlist/compare/sim/search"
)

// column is the label of the runs whose metrics are printed together. It names their version, and
// the setting that a comparison has added to the plan, if any.
type column string

// replay examines one plan several times, and then prints the metrics of each version.
func (o *options) replay() error {
	fmt.Println(o.plan)
	if o.log != "" {
		return o.replayWithLog()
	}
	e, stop := o.newExaminer("")
	defer stop()
	values := make(map[search.Metric]map[column][]float64)
	run := e.Run
	e.Run = func(j search.Job) (search.Outcome, error) {
		outcome, err := run(j)
		c := column(j.Subject)
		if !slices.Equal(j.Plan.Settings, o.plan.Settings) {
			c += " (NoReplacement)"
		}
		for metric, m := range outcome.Measurements {
			if values[metric] == nil {
				values[metric] = make(map[column][]float64)
			}
			values[metric][c] = append(values[metric][c], m.Value)
		}
		return outcome, err
	}

	numFailed := 0
	for i := range uint64(o.numRuns) {
		_, findings := e.Examine(*o.plan, o.replaySeed(i))
		for _, f := range findings {
			fmt.Printf("run %d: %s: %s\n", i+1, f.Check, f.Description)
			if f.Metric != "" {
				e.Baselines = nil // the comparison has had enough runs
			}
		}
		numFailed += min(len(findings), 1)
	}
	printMetrics(values)
	if numFailed > 0 {
		return fmt.Errorf("%d of %d runs failed", numFailed, o.numRuns)
	}
	return nil
}

// replaySeed returns the seed of a replay's run.
func (o *options) replaySeed(run uint64) uint64 { return cmp.Or(o.seed, runSeed(o.first+run)) }

// printMetrics prints the lowest, the median and the highest value of each metric that is not zero.
func printMetrics(values map[search.Metric]map[column][]float64) {
	for _, metric := range slices.Sorted(maps.Keys(values)) {
		line := fmt.Sprintf("%-52s", metric)
		isZero := true
		for _, c := range slices.Sorted(maps.Keys(values[metric])) {
			v := slices.Sorted(slices.Values(values[metric][c]))
			line += fmt.Sprintf(" %-32s", fmt.Sprintf("%s %.3g %.3g %.3g", c, v[0], v[len(v)/2], v[len(v)-1]))
			isZero = isZero && v[len(v)-1] == 0
		}
		if !isZero {
			fmt.Println(line)
		}
	}
}

// replayWithLog runs the subject until a run fails, and keeps the log of the last run.
func (o *options) replayWithLog() error {
	o.baselines = nil
	e, stop := o.newExaminer(o.log)
	defer stop()
	for i := range uint64(o.numRuns) {
		if err := os.WriteFile(o.log, nil, 0o666); err != nil {
			return err
		}
		_, findings := e.Examine(*o.plan, o.replaySeed(i))
		for _, f := range findings {
			fmt.Printf("run %d: %s: %s\n", i+1, f.Check, f.Description)
		}
		if len(findings) > 0 {
			return fmt.Errorf("run %d failed; its log is in %s", i+1, o.log)
		}
	}
	return nil
}
