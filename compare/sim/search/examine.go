package search

// This file runs all checks on a plan.

import "time"

// Examiner runs plans with one version of the library, and compares it with others.
type Examiner struct {
	Subject   Version
	Baselines []Version
	// Run runs a job, and returns an error if it panics, hangs or leaks goroutines.
	Run func(Job) (Outcome, error)

	NumRuns  int           // of the subject, so far
	NodeTime time.Duration // of those runs
}

// Finding is a violation of a check.
type Finding struct {
	Plan        Plan
	Check       Check
	Metric      Metric // empty unless the check is a comparison
	Description string
}

// comparisonChecks maps each baseline to its check.
var comparisonChecks = map[Version]Check{Reference: checkBeatsReference, Released: checkBeatsRelease}

// RandomPlanChecks returns the checks that apply to the random plans of a search with these
// baselines.
func RandomPlanChecks(baselines []Version) (checks []Check) {
	for _, check := range Checks {
		if !check.IsComparison() && check != checkActivity {
			checks = append(checks, check)
		}
	}
	for _, baseline := range baselines {
		checks = append(checks, comparisonChecks[baseline])
	}
	return checks
}

// IsStatistical reports whether a violation of the check already rests on a series of runs.
func (c Check) IsStatistical() bool { return c == checkActivity || c.IsComparison() }

// IsComparison reports whether the check compares the subject with another version.
func (c Check) IsComparison() bool {
	_, isComparison := baselineOf(c)
	return isComparison
}

// baselineOf returns the version with which a check compares, and false if it is not a comparison.
func baselineOf(check Check) (Version, bool) {
	for baseline, c := range comparisonChecks {
		if c == check {
			return baseline, true
		}
	}
	return "", false
}

// Examine runs a plan, and returns the subject's outcome and the violations.
func (e *Examiner) Examine(plan Plan, seed uint64) (Outcome, []Finding) {
	outcome := e.runSubject(Job{Plan: plan, Seed: seed})
	var worse []Finding
	for _, baseline := range e.Baselines {
		worse = append(worse, e.compare(comparison{plan, baseline}, outcome, seed)...)
	}
	return outcome, append(outcome.findings(plan), worse...)
}

// compare returns the metrics in which the subject is worse than a baseline. outcome is the
// subject's run with the given seed. compare adds its own verdict to it, and the violations in any
// further runs.
func (e *Examiner) compare(c comparison, outcome Outcome, seed uint64) (findings []Finding) {
	if !c.isFair() {
		return nil
	}
	base, err := e.Run(Job{Plan: c.plan, Subject: c.baseline, Seed: seed})
	if err != nil {
		return nil // there is nothing to compare with
	}
	check := comparisonChecks[c.baseline]
	verdict := outcome.verdict(check)
	verdict.CouldFail = true
	// The metrics share their further pairs, because they are often worse for the same reason.
	further := &pairSeries{examiner: e, comparison: c, firstSeed: seed + 1}
	for _, metric := range c.worseMetrics(pair{outcome, base}) {
		if description, isWorse := c.recurs(metric, further.at); isWorse {
			verdict.Violation = description
			findings = append(findings, Finding{Plan: c.plan, Check: check, Metric: metric, Description: description})
		}
	}
	for _, p := range further.pairs {
		outcome.addViolations(p.subject)
	}
	return findings
}

// runSubject runs a job with the subject. A run that fails violates checkCompletes.
func (e *Examiner) runSubject(j Job) Outcome {
	j.Subject = e.Subject
	outcome, err := e.Run(j)
	if err != nil {
		outcome = newOutcome()
		outcome.verdict(checkCompletes).Violation = err.Error()
	}
	outcome.verdict(checkCompletes).CouldFail = true
	e.NumRuns++
	e.NodeTime += outcome.NodeTime
	return outcome
}

// pairSeries holds the pairs of a comparison that have consecutive seeds.
type pairSeries struct {
	examiner   *Examiner
	comparison comparison
	firstSeed  uint64
	pairs      []pair
}

// at returns a pair, which it runs if it has not yet. It fails if the baseline does.
func (ps *pairSeries) at(index int) (pair, error) {
	c := ps.comparison
	for len(ps.pairs) <= index {
		seed := ps.firstSeed + uint64(len(ps.pairs))
		base, err := ps.examiner.Run(Job{Plan: c.plan, Subject: c.baseline, Seed: seed})
		if err != nil {
			return pair{}, err
		}
		ps.pairs = append(ps.pairs, pair{ps.examiner.runSubject(Job{Plan: c.plan, Seed: seed}), base})
	}
	return ps.pairs[index], nil
}

// Reproduce runs a plan with a seed up to numRuns times, and returns a violation of the same kind
// as f if one occurs. A comparison runs its usual series instead.
func (e *Examiner) Reproduce(f Finding, plan Plan, seed uint64, numRuns int) (Finding, bool) {
	f.Plan = plan
	if baseline, isComparison := baselineOf(f.Check); isComparison {
		c := comparison{plan, baseline}
		series := &pairSeries{examiner: e, comparison: c, firstSeed: seed}
		description, isWorse := c.recurs(f.Metric, series.at)
		f.Description = description
		return f, isWorse
	}
	for range numRuns {
		if v := e.runSubject(Job{Plan: plan, Seed: seed}).Verdicts[f.Check]; v != nil && v.Violation != "" {
			f.Description = v.Violation
			return f, true
		}
	}
	return f, false
}
