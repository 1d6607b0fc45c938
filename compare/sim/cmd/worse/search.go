package main

// This file searches for scenarios in which a metric is worse, and prints the findings.

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/sim/worse"
)

// searcher holds the findings of a search.
type searcher struct {
	mu       sync.Mutex
	known    worse.KnownDifferences
	found    []worse.Scenario
	baseline []string // metrics that are worse in the baseline, and so in many scenarios
	tried    int
	findings int
}

// maxScenarios is more scenarios than any search can try.
const maxScenarios = 1_000_000

// search tries scenarios until the time is up. It returns an error if there are findings.
func search(o options) error {
	known, err := readKnown(o.known)
	if err != nil {
		return err
	}
	h := &searcher{known: known}
	var singles []worse.Scenario
	if o.first == 0 {
		singles = worse.Singles()
	}
	began := time.Now()
	o.each(o.first, maxScenarios, func(seed uint64, run worse.PairRunner) {
		switch {
		case time.Since(began) >= o.span:
		case seed < uint64(len(singles)):
			h.try(singles[seed], seed, run)
		default:
			h.try(worse.Draw(seed), seed, run)
		}
	})
	fmt.Printf("%d scenarios in %s\n", h.tried, time.Since(began).Round(time.Second))
	if h.findings > 0 {
		return fmt.Errorf("%d of them are better off with v0.7.0", h.findings)
	}
	return nil
}

func readKnown(file string) (worse.KnownDifferences, error) {
	if file == "" {
		return nil, nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return worse.ReadKnown(string(text))
}

// try runs a scenario and reports it if a metric is worse.
func (h *searcher) try(p worse.Scenario, seed uint64, run worse.PairRunner) {
	h.mu.Lock()
	h.tried++
	p = p.Without(h.found)
	metrics := slices.DeleteFunc(h.known.MetricsOf(p), func(f worse.Metric) bool { return slices.Contains(h.baseline, f.Name) })
	h.mu.Unlock()
	seed *= 1000            // base of the seeds of the runs
	var harm []worse.Metric // Harm metrics that were worse in at least one run
	found, err := worse.Compare(p, seed, metrics, func(p worse.Scenario, seed uint64) (ours, theirs worse.Outcome, err error) {
		ours, theirs, err = run(p, seed)
		for _, f := range metrics {
			if f.Harm && f.Worse(ours, theirs) {
				harm = append(harm, f)
			}
		}
		return ours, theirs, err
	})
	if errors.Is(err, errTheirs) {
		fmt.Printf("'%s' cannot be compared: it does not finish with v0.7.0\n", p)
		return
	}
	if err != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.findings++
		fmt.Printf("'%s' does not finish: %.500v\n", p, err)
		return
	}
	if len(found) == 0 && len(harm) > 0 {
		if f, is := worse.FindRare(p, harm[0], seed+100, run); is {
			h.reportRare(worse.ShrinkRare(f, seed+200, run), seed+300, run)
		}
	}
	for len(found) > 0 {
		explained := h.report(worse.Shrink(found[0], seed+500, run), seed+900, run)
		found = slices.DeleteFunc(found[1:], func(f worse.Finding) bool { return slices.Contains(explained, f.Metric.Name) })
	}
}

// report verifies a finding, prints its scenario with all metrics that are worse, and returns their
// names. A search tries so many scenarios that three runs occasionally agree by chance, so the
// metric must be worse in six runs and in the mean of twelve more.
func (h *searcher) report(f worse.Finding, seed uint64, run worse.PairRunner) (metrics []string) {
	if again, err := worse.Compare(f.Scenario, seed+50, []worse.Metric{f.Metric}, run); err != nil || len(again) == 0 {
		return nil
	}
	all, _ := worse.Compare(f.Scenario, seed, h.known.MetricsOf(f.Scenario), run)
	for _, f := range all {
		metrics = append(metrics, f.Metric.Name)
	}
	if !slices.Contains(metrics, f.Metric.Name) || !worse.Confirm(f, seed+60, run) {
		return nil // it was worse by chance
	}
	h.print(all, "")
	return metrics
}

// reportRare prints a metric that is worse in only a few runs, if other seeds reproduce that.
func (h *searcher) reportRare(f worse.Finding, seed uint64, run worse.PairRunner) {
	if again, is := worse.FindRare(f.Scenario, f.Metric, seed, run); is {
		h.print([]worse.Finding{again}, " -times 40")
	}
}

// print prints the findings of one scenario, unless another worker has already done so.
func (h *searcher) print(all []worse.Finding, flags string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	scenario := all[0].Scenario
	if slices.ContainsFunc(h.found, func(p worse.Scenario) bool { return slices.Equal(p, scenario) }) {
		return
	}
	if len(scenario) > 0 {
		h.found = append(h.found, scenario)
	}
	h.findings++
	fmt.Printf("%s: go run ./sim/cmd/worse%s -program '%s'\n", time.Now().Format(time.TimeOnly), flags, scenario)
	for _, f := range all {
		if len(scenario) == 0 {
			h.baseline = append(h.baseline, f.Metric.Name)
		}
		fmt.Println("    " + f.String())
	}
}
