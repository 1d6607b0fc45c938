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
	name         string
	plan         search.Plan
	seed         uint64 // of its first run
	isFromCorpus bool
}

// runSeed returns the first of the seeds for the runs that belong to a plan's seed.
func runSeed(seed uint64) uint64 { return seed * 1_000_000 }

// findingKind identifies the findings that probably have the same cause.
type findingKind struct {
	check  search.Check
	metric search.Metric
}

// searcher holds the results of a search.
type searcher struct {
	*options

	mu          sync.Mutex
	ranges      search.RangeBook
	summary     summary
	hasFailed   map[findingKind]bool
	numFailures int
}

// search examines the plans of the corpus and of the seeds.
func (o *options) search() error {
	s := &searcher{options: o, hasFailed: make(map[findingKind]bool)}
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

// loadCorpus reads the corpus and its ranges, if there is a corpus.
func (s *searcher) loadCorpus() (tasks []task, err error) {
	if s.corpus == "" {
		return nil, nil
	}
	if tasks, err = readCorpus(s.corpus); err != nil {
		return nil, err
	}
	if s.ranges, err = readRanges(s.corpus, tasks); err != nil {
		return nil, err
	}
	for _, t := range tasks {
		if s.ranges[t.plan.String()] == nil && !s.isRecording {
			return nil, fmt.Errorf("%s has no ranges in %s; use -record", t.name, rangeFile(s.corpus))
		}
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
	for t := range tasks {
		switch {
		case !s.isWanted(t.plan):
		case t.isFromCorpus:
			s.report(e, t, s.examineCorpusPlan(e, t))
		default:
			s.report(e, t, s.examineRandomPlan(e, t))
		}
	}
}

// examineCorpusPlan checks or records the activity in a plan, and returns all violations.
func (s *searcher) examineCorpusPlan(e *search.Examiner, t task) []search.Finding {
	s.mu.Lock()
	ranges := s.ranges[t.plan.String()]
	s.mu.Unlock()
	if !s.isRecording {
		return e.ExamineActivity(t.plan, t.seed, ranges)
	}
	ranges, findings := e.RecordActivity(t.plan, t.seed, ranges)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ranges[t.plan.String()] = ranges
	return findings
}

// examineRandomPlan adds a plan to the summary, and returns its violations.
func (s *searcher) examineRandomPlan(e *search.Examiner, t task) []search.Finding {
	numRuns, nodeTime := e.NumRuns, e.NodeTime
	outcome, findings := e.Examine(t.plan, t.seed)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.summary.add(outcome)
	s.summary.numRuns += e.NumRuns - numRuns
	s.summary.nodeTime += e.NodeTime - nodeTime
	return findings
}

// report prints the findings of a plan, with the commands that replay them.
func (s *searcher) report(e *search.Examiner, t task, findings []search.Finding) {
	var text strings.Builder
	for i, f := range findings {
		if s.mustRecur && !recurs(e, f, t.seed) {
			fmt.Fprintf(&text, "%s failed %q, but its replays rarely do: %s\n", t.name, f.Check, f.Description)
		} else {
			if s.recordFailure(f) && !t.isFromCorpus {
				f = s.shrink(e, f, t.seed)
			}
			fmt.Fprintf(&text, "%s violates %q: %s\n", t.name, f.Check, f.Description)
		}
		if i == len(findings)-1 || f.Plan.String() != t.plan.String() {
			fmt.Fprintf(&text, "  %s\n", s.replayCommand(f.Plan, t.seed))
		}
	}
	fmt.Print(&text)
}

// recurs reports whether a finding is more than a rare accident. Gossip is random, so a time bound
// holds only with high probability. A violation that occurs in one run of ten is confirmed with a
// probability of 2 %, and one that occurs in every other run with a probability of 67 %.
func recurs(e *search.Examiner, f search.Finding, seed uint64) bool {
	const (
		numRecurrences = 3
		maxReplays     = 3 // for each recurrence
	)
	if f.Check.IsStatistical() {
		return true
	}
	for range numRecurrences {
		if _, hasRecurred := e.Reproduce(f, f.Plan, seed, maxReplays); !hasRecurred {
			return false
		}
	}
	return true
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

func (s *searcher) replayCommand(plan search.Plan, seed uint64) string {
	command := "go run ./sim/cmd/search"
	if s.subject != search.Current {
		command += fmt.Sprint(" -subject ", s.subject)
	}
	return fmt.Sprintf("%s -seed %d -plan '%s'", command, seed, plan)
}

// shrink returns a finding of the same kind with a shorter plan, if it finds one in time.
func (s *searcher) shrink(e *search.Examiner, f search.Finding, seed uint64) search.Finding {
	const numReplays = 4
	began := time.Now()
	search.Shrink(f.Plan, func(plan search.Plan) bool {
		if time.Since(began) >= s.shrinkTimeout {
			return false
		}
		shorter, hasRecurred := e.Reproduce(f, plan, seed, numReplays)
		if hasRecurred {
			f = shorter
		}
		return hasRecurred
	})
	return f
}

// finish writes the ranges and the summary, and returns an error if the search has failed.
func (s *searcher) finish() error {
	var errs []error
	if s.numFailures > 0 {
		errs = append(errs, fmt.Errorf("%d violations", s.numFailures))
	}
	if s.isRecording && s.corpus != "" {
		errs = append(errs, os.WriteFile(rangeFile(s.corpus), []byte(s.ranges.String()), 0o666))
	}
	if s.isAborted() || s.summary.numPlans == 0 {
		return errors.Join(errs...)
	}
	checks := search.RandomPlanChecks(s.baselines)
	if len(s.only) == 0 {
		errs = append(errs, s.summary.checkShares(checks))
	}
	text := s.summary.tables(checks)
	if s.out != "" {
		text = report.Provenance(s.searchCommand()) + "\n" + text
	}
	return errors.Join(append(errs, report.Write(s.out, "search.txt", text))...)
}

// searchCommand returns the command that repeats the search.
func (s *searcher) searchCommand() string {
	command := fmt.Sprintf("make search FIRST=%d N=%d", s.first, s.summary.numPlans)
	if len(s.baselines) == 0 {
		command += " FLAGS='-against none'"
	}
	return command
}
