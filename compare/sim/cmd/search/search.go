package main

// This file examines many plans, and prints the findings.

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
	seed uint64 // of its first run
}

// runSeed returns the first of the seeds for the runs that belong to a plan's seed.
func runSeed(seed uint64) uint64 { return seed * 1_000_000 }

// searcher holds the results of a search.
type searcher struct {
	*options

	mu          sync.Mutex
	summary     summary
	hasFailed   map[search.Check]bool
	numFailures int
	notes       []string // the findings that are not failures
}

// search examines the plans of the corpus and of the seeds.
func (o *options) search() error {
	s := &searcher{options: o, hasFailed: make(map[search.Check]bool)}
	s.summary.tallies = make(map[search.Check]tally)
	corpus, err := s.loadCorpus()
	if err != nil {
		return err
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
		tasks <- task{name: fmt.Sprint("seed ", seed), plan: search.Draw(seed), seed: runSeed(seed)}
	}
	close(tasks)
	workers.Wait()
	return s.finish()
}

// loadCorpus reads the corpus, if there is one.
func (s *searcher) loadCorpus() (tasks []task, err error) {
	if s.corpus == "" {
		return nil, nil
	}
	text, err := os.ReadFile(s.corpus)
	if err != nil {
		return nil, err
	}
	entries, err := search.ParseCorpus(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.corpus, err)
	}
	for _, e := range entries {
		tasks = append(tasks, task{name: fmt.Sprintf("%s:%d", s.corpus, e.Line), plan: e.Plan, seed: e.Seed})
	}
	return tasks, nil
}

// isWanted reports whether a plan still has to be examined.
func (s *searcher) isWanted(plan search.Plan) bool {
	text := plan.String()
	isMissing := func(word string) bool { return !strings.Contains(text, word) }
	return !s.isAborted() && !slices.ContainsFunc(s.only, isMissing)
}

func (s *searcher) isAborted() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failsFast && s.numFailures > 0
}

// work examines plans on one worker process.
func (s *searcher) work(tasks <-chan task) {
	e, stop := s.newExaminer("")
	defer stop()
	e.MustRecur = s.mustRecur
	for t := range tasks {
		if !s.isWanted(t.plan) {
			continue
		}
		for _, f := range s.examine(e, t) {
			s.report(e, t, f)
		}
	}
}

// examine returns the findings of a plan, and adds a random plan to the summary.
func (s *searcher) examine(e *search.Examiner, t task) []search.Finding {
	numRuns, nodeTime := e.NumRuns, e.NodeTime
	outcome, findings := e.Examine(t.plan, t.seed)
	if t.plan.IsFromCorpus {
		return findings
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.summary.add(outcome)
	s.summary.numRuns += e.NumRuns - numRuns
	s.summary.nodeTime += e.NodeTime - nodeTime
	return findings
}

// report records and prints a finding, with the command that replays it. It shrinks the first
// random plan that fails each check.
func (s *searcher) report(e *search.Examiner, t task, f search.Finding) {
	if !f.IsFailure() {
		s.note(t, f)
		return
	}
	isFirst := s.recordFailure(f)
	if isFirst && !t.plan.IsFromCorpus {
		f = s.shrink(e, f)
	}
	fmt.Printf("%s violates %q: %s\n  %s\n", t.name, f.Check, f.Description, s.replayCommand(f))
}

// note records and prints a finding that does not fail the search.
func (s *searcher) note(t task, f search.Finding) {
	result := "is worse in"
	if f.IsRare {
		result = fmt.Sprintf("failed %q, but its replays rarely do:", f.Check)
	}
	note := fmt.Sprintf("- %s %s %s\n    %s\n", t.name, result, f.Description, s.replayCommand(f))
	fmt.Print(note)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.notes = append(s.notes, note)
}

// recordFailure counts a finding, and reports whether it is the first of its check.
func (s *searcher) recordFailure(f search.Finding) (isFirst bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numFailures++
	isFirst = !s.hasFailed[f.Check]
	s.hasFailed[f.Check] = true
	return isFirst
}

func (s *searcher) replayCommand(f search.Finding) string {
	command := "go run ./sim/cmd/search"
	if s.subject != search.Current {
		command += fmt.Sprint(" -subject ", s.subject)
	}
	form := "-plan"
	if f.Plan.IsFromCorpus {
		form = "-line"
	}
	quoted := strings.ReplaceAll(f.Plan.String(), "'", `'\''`)
	return fmt.Sprintf("%s -seed %d %s '%s'", command, f.Seed, form, quoted)
}

// shrink returns a finding of the same kind with a shorter plan, if it finds one in time.
func (s *searcher) shrink(e *search.Examiner, f search.Finding) search.Finding {
	const numReplays = 4
	began := time.Now()
	search.Shrink(f.Plan, func(plan search.Plan) (hasRecurred bool) {
		if time.Since(began) < s.shrinkTimeout {
			f, hasRecurred = e.Reproduce(f, plan, numReplays)
		}
		return hasRecurred
	})
	return f
}

// finish writes the summary, and returns an error if the search has failed.
func (s *searcher) finish() error {
	var errs []error
	if s.numFailures > 0 {
		errs = append(errs, fmt.Errorf("%d violations", s.numFailures))
	}
	if !s.isAborted() && s.summary.numPlans > 0 {
		errs = append(errs, s.writeSummary())
	}
	fmt.Printf("Failures: %d. Other findings, on the lines that begin with a dash: %d.\n", s.numFailures, len(s.notes))
	return errors.Join(errs...)
}

// writeSummary writes the summary of the random plans. It returns an error if they have lost their
// aim.
func (s *searcher) writeSummary() error {
	checks := search.RandomPlanChecks(s.baselines)
	text := s.summary.tables(checks)
	if s.out != "" {
		slices.Sort(s.notes)
		text = report.Provenance(s.searchCommand()) + "\n" + text + "\n" + strings.Join(s.notes, "")
	}
	err := report.Write(s.out, "search.txt", text)
	if len(s.only) == 0 {
		err = errors.Join(err, s.summary.checkShares(checks))
	}
	return err
}

// searchCommand returns the command that repeats the search.
func (s *searcher) searchCommand() string {
	command := fmt.Sprintf("make search FIRST=%d N=%d", s.first, s.summary.numPlans)
	if len(s.baselines) == 0 {
		command += " FLAGS='-against none'"
	}
	return command
}
