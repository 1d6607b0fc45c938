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
	numFailures int      // includes those whose plans are still being shrunk
	failures    []string // the violations that fail the search
	knownLimits []string // the violations that the baseline commit has too
	notes       []string // the other findings that are not failures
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

// acceptsKnownLimits reports whether the violations of the next plan are compared with the baseline
// commit. That takes hundreds of runs, so it stops once the search has clearly failed.
func (s *searcher) acceptsKnownLimits() bool {
	const maxFailures = 10
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mustRecur && slices.Contains(s.baselines, search.Released) && s.numFailures < maxFailures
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
		e.AcceptsKnownLimits = s.acceptsKnownLimits()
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
	replays := ""
	if f.Replays != (search.Replays{}) {
		replays = fmt.Sprintf(" (in %s)", f.Replays)
	}
	if f.IsKnownLimit {
		s.record(&s.knownLimits, "KNOWN LIMIT: "+s.describe(t, f, replays))
		return
	}
	if !f.IsFailure() {
		s.note(t, f)
		return
	}
	isFirst := s.recordFailure(f)
	if isFirst && !t.plan.IsFromCorpus {
		f = s.shrink(e, f)
	}
	s.record(&s.failures, s.describe(t, f, replays))
}

// describe returns a line about a violation, and a line with the command that replays it. The rest
// of a longer description, such as the stacks of a panic, follows those.
func (s *searcher) describe(t task, f search.Finding, replays string) string {
	first, rest, _ := strings.Cut(strings.TrimSpace(f.Description)+"\n", "\n")
	return fmt.Sprintf("%s violates %q%s: %s\n  %s\n%s", t.name, f.Check, replays, first, s.replayCommand(f), rest)
}

// note records and prints a finding that does not fail the search.
func (s *searcher) note(t task, f search.Finding) {
	result := "is worse in"
	if f.IsRare {
		result = fmt.Sprintf("failed %q, but its replays rarely do:", f.Check)
	}
	s.record(&s.notes, fmt.Sprintf("- %s %s %s\n    %s\n", t.name, result, f.Description, s.replayCommand(f)))
}

// record prints a report, and adds it to a list for the summary.
func (s *searcher) record(list *[]string, text string) {
	fmt.Print(text)
	s.mu.Lock()
	defer s.mu.Unlock()
	*list = append(*list, text)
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
	fmt.Printf("Failures: %d. Known limits: %d. Other findings, on the lines that begin with a dash: %d.\n",
		s.numFailures, len(s.knownLimits), len(s.notes))
	return errors.Join(errs...)
}

// writeSummary writes the summary of the random plans. It returns an error if they have lost their
// aim.
func (s *searcher) writeSummary() error {
	checks := search.RandomPlanChecks(s.baselines)
	text := s.summary.tables(checks)
	if s.out != "" {
		slices.Sort(s.failures)
		slices.Sort(s.knownLimits)
		slices.Sort(s.notes)
		findings := strings.Join(slices.Concat(s.failures, s.knownLimits, s.notes), "")
		text = report.Provenance(s.searchCommand()) + "\n" + text + "\n" + findings
	}
	err := report.Write(s.out, "search.txt", text)
	if len(s.only) == 0 {
		err = errors.Join(err, s.summary.checkShares(checks, s.isFixedSeries))
	}
	return err
}

// searchCommand returns the command that repeats the search.
func (s *searcher) searchCommand() string {
	command := fmt.Sprintf("make search FIRST=%d N=%d", s.first, s.summary.numPlans)
	var flags []string
	if len(s.baselines) == 0 {
		flags = append(flags, "-against none")
	}
	if s.mustRecur {
		flags = append(flags, "-recur")
	}
	if len(flags) > 0 {
		command += fmt.Sprintf(" FLAGS='%s'", strings.Join(flags, " "))
	}
	return command
}
