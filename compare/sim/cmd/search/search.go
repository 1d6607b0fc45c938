package main

// This file examines many plans, and prints the findings and the summary.

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/sim/search"
)

// task is a plan to examine.
type task struct {
	name string
	plan search.Plan
	seed uint64
}

// runSeed returns the first of the seeds for the runs that belong to a plan's seed.
func runSeed(seed uint64) uint64 { return seed * 1_000_000 }

// tally counts the results of a check.
type tally struct {
	numApplied  int
	numViolated int
	boundUsed   float64
}

// findingKind identifies the findings that probably have the same cause.
type findingKind struct {
	check  search.Check
	metric search.Metric
}

// searcher holds the results of a search.
type searcher struct {
	*options

	mu          sync.Mutex
	tallies     map[search.Check]*tally
	hasFailed   map[findingKind]bool
	numExamined int
	numFailures int
	numRuns     int
	nodeTime    time.Duration
}

// search examines the plans of the corpus and of the seeds.
func (o *options) search() error {
	corpus, err := readCorpus(o.corpus)
	if err != nil {
		return err
	}
	s := &searcher{options: o, tallies: make(map[search.Check]*tally), hasFailed: make(map[findingKind]bool)}
	for _, check := range search.Checks {
		s.tallies[check] = new(tally)
	}
	tasks := make(chan task)
	var workers sync.WaitGroup
	for range max(1, o.numWorkers) {
		workers.Go(func() { s.work(tasks) })
	}
	began := time.Now()
	for _, t := range corpus {
		tasks <- t
	}
	for seed := o.first; seed < o.first+o.numPlans && (o.duration == 0 || time.Since(began) < o.duration); seed++ {
		plan := search.Draw(seed)
		text := plan.String()
		if !slices.ContainsFunc(o.only, func(word string) bool { return !strings.Contains(text, word) }) {
			tasks <- task{fmt.Sprint("seed ", seed), plan, seed}
		}
	}
	close(tasks)
	workers.Wait()
	return s.summarize()
}

// readCorpus reads a file with one plan per line, in which # starts a comment.
func readCorpus(file string) (tasks []task, err error) {
	if file == "" {
		return nil, nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	for i, line := range strings.Split(string(text), "\n") {
		line, _, _ = strings.Cut(line, "#")
		if strings.TrimSpace(line) == "" {
			continue
		}
		name := fmt.Sprintf("%s:%d", file, i+1)
		plan, err := search.Parse(line)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		tasks = append(tasks, task{name, plan, uint64(i)})
	}
	return tasks, nil
}

// work examines plans on one worker process.
func (s *searcher) work(tasks <-chan task) {
	e, stop := s.newExaminer("")
	defer stop()
	for t := range tasks {
		verdicts, findings := e.Examine(t.plan, runSeed(t.seed))
		s.count(verdicts)
		s.report(e, t, findings)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numRuns += e.NumRuns
	s.nodeTime += e.NodeTime
}

// count adds the verdicts of a plan to the tallies.
func (s *searcher) count(verdicts map[search.Check]*search.Verdict) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numExamined++
	for check, v := range verdicts {
		t := s.tallies[check]
		t.numApplied++
		t.boundUsed = max(t.boundUsed, v.BoundUsed)
		if v.Violation != "" {
			t.numViolated++
		}
	}
}

// report prints the findings of a plan, with the commands that replay them.
func (s *searcher) report(e *search.Examiner, t task, findings []search.Finding) {
	const numReplays = 10
	seed := runSeed(t.seed) + 1000
	var text strings.Builder
	for i, f := range findings {
		isFailure := true
		if s.mustRecur {
			_, isFailure = e.Reproduce(f, f.Plan, seed, numReplays)
		}
		if !isFailure {
			fmt.Fprintf(&text, "%s failed %q once, but not in its replays: %s\n", t.name, f.Check, f.Description)
		} else {
			if s.recordFailure(f) {
				f = s.shrink(e, f, seed)
			}
			fmt.Fprintf(&text, "%s violates %q: %s\n", t.name, f.Check, f.Description)
		}
		if i == len(findings)-1 || f.Plan.String() != t.plan.String() {
			fmt.Fprintf(&text, "  %s\n", s.replayCommand(f.Plan))
		}
	}
	fmt.Print(&text)
}

// recordFailure counts a finding, and reports whether it is the first of its kind.
func (s *searcher) recordFailure(f search.Finding) (isFirst bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numFailures++
	kind := findingKind{f.Check, f.Metric}
	isFirst = !s.hasFailed[kind]
	s.hasFailed[kind] = true
	return isFirst
}

func (s *searcher) replayCommand(plan search.Plan) string {
	command := "go run ./sim/cmd/search"
	if s.subject != search.Current {
		command += fmt.Sprint(" -subject ", s.subject)
	}
	return fmt.Sprintf("%s -plan '%s'", command, plan)
}

// shrink returns a finding of the same kind with a shorter plan, if it finds one in time.
func (s *searcher) shrink(e *search.Examiner, f search.Finding, seed uint64) search.Finding {
	const numReplays = 4
	began := time.Now()
	search.Shrink(f.Plan, func(plan search.Plan) bool {
		if time.Since(began) >= s.shrinkTimeout {
			return false
		}
		seed += 100
		shorter, recurs := e.Reproduce(f, plan, seed, numReplays)
		if recurs {
			f = shorter
		}
		return recurs
	})
	return f
}

// summarize prints or writes the tallies, and returns an error if the search has failed.
func (s *searcher) summarize() error {
	var errs []error
	if s.numFailures > 0 {
		errs = append(errs, fmt.Errorf("%d violations", s.numFailures))
	}
	rows := [][]string{{"Check", "Plans to which it applied", "Violations", "Largest share of a time bound"}}
	numViolations, numWorse := 0, 0
	for _, check := range search.RequiredChecks(s.baselines) {
		t := s.tallies[check]
		if check.IsComparison() {
			numWorse += t.numViolated
		} else {
			numViolations += t.numViolated
		}
		used := ""
		if t.boundUsed > 0 {
			used = fmt.Sprintf("%.0f%%", 100*t.boundUsed)
		}
		rows = append(rows, []string{string(check), fmt.Sprint(t.numApplied), fmt.Sprint(t.numViolated), used})
		if t.numApplied == 0 && len(s.only) == 0 {
			errs = append(errs, fmt.Errorf("the check %q never applied", check))
		}
	}
	totals := report.Table(1,
		[]string{"Extent", ""},
		[]string{"Plans", fmt.Sprint(s.numExamined)},
		[]string{"Runs of this library, including repetitions", fmt.Sprint(s.numRuns)},
		[]string{"Simulated node-hours of those runs", fmt.Sprintf("%.0f", s.nodeTime.Hours())},
		[]string{"Violations of a guarantee", fmt.Sprint(numViolations)},
		[]string{"Worse results in a comparison", fmt.Sprint(numWorse)},
	)
	text := report.Table(1, rows...) + "\n" + totals
	if s.out != "" {
		command := fmt.Sprintf("make search FIRST=%d N=%d", s.first, s.numExamined)
		text = report.Provenance(command) + "\n" + text
	}
	return errors.Join(append(errs, report.Write(s.out, "search.txt", text))...)
}
