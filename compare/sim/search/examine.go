package search

// This file runs all checks on a plan.

import (
	"slices"
	"time"
)

// Examiner runs plans with one version of the library, and compares it with others.
type Examiner struct {
	Subject   Version
	Baselines []Version
	// MustRecur makes Examine replay the violations that may be due to chance; see Finding.IsRare.
	MustRecur bool
	// AcceptsKnownLimits makes Examine replay every violation of a random plan with both the subject
	// and the baseline commit; see Finding.IsKnownLimit. For those plans, it takes the place of
	// MustRecur.
	AcceptsKnownLimits bool
	// Run runs a job, and returns an error if it panics, hangs or leaks goroutines.
	Run func(Job) (Outcome, error)

	NumRuns  int           // of the subject, so far
	NodeTime time.Duration // of those runs
}

// Finding is a violation of a check.
type Finding struct {
	Violation
	Plan   Plan
	Check  Check
	Metric Metric // empty unless the check is a comparison
	IsRare bool   // the violation may be due to chance, and did not recur in enough replays

	IsKnownLimit bool    // the baseline commit has the violation too, and not clearly less often
	Replays      Replays // zero unless the plan was replayed with the baseline commit
}

// IsFailure reports whether the finding fails a search. A few of every thousand random plans are
// worse than another version in some respect, so a comparison fails only on the corpus.
func (f Finding) IsFailure() bool {
	if f.Check.IsComparison() {
		return f.Plan.IsFromCorpus
	}
	return !f.IsRare && !f.IsKnownLimit
}

// isSameKind reports whether two findings violate the same check, and weigh the same.
func (f Finding) isSameKind(other Finding) bool {
	return f.Check == other.Check && f.MayBeChance == other.MayBeChance
}

// comparisonChecks maps each baseline to its check.
var comparisonChecks = map[Version]Check{Reference: checkBeatsReference, Released: checkBeatsRelease}

// RandomPlanChecks returns the checks that apply to the random plans of a search with these
// baselines.
func RandomPlanChecks(baselines []Version) (checks []Check) {
	for _, check := range Checks {
		if !check.IsComparison() && !slices.Contains(corpusChecks, check) {
			checks = append(checks, check)
		}
	}
	for _, baseline := range baselines {
		checks = append(checks, comparisonChecks[baseline])
	}
	return checks
}

// IsComparison reports whether the check compares the subject with another version.
func (c Check) IsComparison() bool { return c == checkBeatsReference || c == checkBeatsRelease }

// numCorpusRuns is how often Examine runs a plan of the corpus, each time with another seed.
const numCorpusRuns = 3

// Examine runs a plan, and returns the subject's outcome and the violations.
func (e *Examiner) Examine(plan Plan, seed uint64) (Outcome, []Finding) {
	outcome := e.runSubject(Job{Plan: plan, Seed: seed})
	if plan.IsFromCorpus {
		for i := uint64(1); i < numCorpusRuns; i++ {
			outcome.addViolations(e.runSubject(Job{Plan: plan, Seed: seed + i}))
		}
	}
	var worse []Finding
	runs := subjectRuns{whole: outcome, withoutReplacement: newOutcome()}
	for _, baseline := range e.Baselines {
		worse = append(worse, e.compare(comparison{plan, baseline}, runs, seed)...)
	}
	findings := slices.Concat(
		e.judgeViolations(plan, outcome),
		e.judgeViolations(plan.withoutReplacement(), runs.withoutReplacement),
		worse,
	)
	outcome.addViolations(runs.withoutReplacement)
	return outcome, findings
}

// subjectRuns collects the violations in the subject's runs. It keeps the two forms of a plan
// apart, so that a violation is replayed with the form in which it occurred.
type subjectRuns struct {
	whole              Outcome // also has the measurements of the first run
	withoutReplacement Outcome
}

// judgeViolations returns the violations of an outcome, after the replays that decide whether each
// is a failure.
func (e *Examiner) judgeViolations(plan Plan, outcome Outcome) []Finding {
	if e.AcceptsKnownLimits && !plan.IsFromCorpus {
		return e.findRegressions(plan, outcome)
	}
	isRare := make(map[Check]bool)
	for _, f := range outcome.findings(plan) {
		if e.MustRecur && f.MayBeChance {
			isRare[f.Check] = !e.recurs(f, outcome)
		}
	}
	findings := outcome.findings(plan)
	for i, f := range findings {
		findings[i].IsRare = f.MayBeChance && isRare[f.Check]
	}
	return findings
}

// recurs replays a finding, and reports whether it is more than a rare accident. A violation that
// occurs in one run of ten is confirmed with a probability of 2 %, and one that occurs in every
// other run with a probability of 67 %. Violations in the replays that cannot be due to chance are
// added to outcome.
func (e *Examiner) recurs(f Finding, outcome Outcome) bool {
	const (
		goal      = 3
		maxMisses = 3 // in a row
	)
	numRecurrences, numMisses := 0, 0
	for numRecurrences < goal && numMisses < maxMisses {
		numMisses++
		for _, again := range e.runSubject(Job{Plan: f.Plan, Seed: f.Seed}).findings(f.Plan) {
			if again.Check == f.Check {
				numRecurrences++
				numMisses = 0
			}
			if !again.MayBeChance {
				outcome.verdict(again.Check).add(again.Violation)
			}
		}
	}
	return numRecurrences == goal
}

// compare returns the metrics in which the subject is worse than a baseline. runs.whole is the
// subject's run with the given seed. compare adds its own verdict to that outcome, and the
// violations in any further runs to runs.
func (e *Examiner) compare(c comparison, runs subjectRuns, seed uint64) (findings []Finding) {
	if !c.isFair() {
		return nil
	}
	series := &pairSeries{examiner: e, comparison: c, runs: runs, firstSeed: seed + 1}
	first, err := series.pairWithBaseline(runs.whole, seed)
	if err != nil {
		return nil // there is nothing to compare with
	}
	check := comparisonChecks[c.baseline]
	verdict := runs.whole.verdict(check)
	verdict.CouldFail = true
	// The metrics share their further pairs, because they are often worse for the same reason.
	for _, metric := range c.worseMetrics(first) {
		if description, isWorse := c.recurs(metric, series.at); isWorse {
			violation := Violation{Description: description, Seed: seed}
			verdict.add(violation)
			findings = append(findings, Finding{Plan: c.plan, Check: check, Metric: metric, Violation: violation})
		}
	}
	return findings
}

// runSubject runs a job with the subject, and counts the run.
func (e *Examiner) runSubject(j Job) Outcome {
	outcome := e.runWith(e.Subject, j)
	e.NumRuns++
	e.NodeTime += outcome.NodeTime
	return outcome
}

// runWith runs a job with a version. A run that fails violates checkCompletes.
func (e *Examiner) runWith(version Version, j Job) Outcome {
	j.Subject = version
	outcome, err := e.Run(j)
	if err != nil {
		outcome = newOutcome()
		outcome.verdict(checkCompletes).add(Violation{Description: err.Error(), Seed: j.Seed})
	}
	outcome.verdict(checkCompletes).CouldFail = true
	return outcome
}

// pairSeries holds the pairs of a comparison that have consecutive seeds.
type pairSeries struct {
	examiner   *Examiner
	comparison comparison
	runs       subjectRuns
	firstSeed  uint64
	pairs      []pair
}

// at returns a pair, which it runs if it has not yet. It fails if the baseline does.
func (ps *pairSeries) at(index int) (pair, error) {
	for len(ps.pairs) <= index {
		seed := ps.firstSeed + uint64(len(ps.pairs))
		outcome := ps.examiner.runSubject(Job{Plan: ps.comparison.plan, Seed: seed})
		ps.runs.whole.addViolations(outcome)
		p, err := ps.pairWithBaseline(outcome, seed)
		if err != nil {
			return pair{}, err
		}
		ps.pairs = append(ps.pairs, p)
	}
	return ps.pairs[index], nil
}

// pairWithBaseline runs the baseline with the seed of the subject's outcome. In the pair that it
// returns, either both runs or neither have replaced a node, because the Join and Leave of a
// replacement would otherwise be compared with other calls. That can take another run of the
// subject.
func (ps *pairSeries) pairWithBaseline(outcome Outcome, seed uint64) (pair, error) {
	plan := ps.comparison.plan
	if !outcome.HasReplacedNode {
		plan = plan.withoutReplacement()
	}
	base, err := ps.examiner.Run(Job{Plan: plan, Subject: ps.comparison.baseline, Seed: seed})
	if err != nil {
		return pair{}, err
	}
	if outcome.HasReplacedNode && !base.HasReplacedNode {
		outcome = ps.examiner.runSubject(Job{Plan: plan.withoutReplacement(), Seed: seed})
		ps.runs.withoutReplacement.addViolations(outcome)
	}
	return pair{outcome, base}, nil
}

// Reproduce runs a plan with the seed of a finding up to numRuns times, and returns a violation of
// the same kind if one occurs. The finding must not be a comparison.
func (e *Examiner) Reproduce(f Finding, plan Plan, numRuns int) (Finding, bool) {
	for range numRuns {
		for _, again := range e.runSubject(Job{Plan: plan, Seed: f.Seed}).findings(plan) {
			if again.isSameKind(f) {
				return again, true
			}
		}
	}
	return f, false
}
