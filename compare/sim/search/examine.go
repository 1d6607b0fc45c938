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

// RequiredChecks returns the checks that must apply to some plans of a search with these baselines.
func RequiredChecks(baselines []Version) (checks []Check) {
	for _, check := range Checks {
		if !check.IsComparison() {
			checks = append(checks, check)
		}
	}
	for _, baseline := range baselines {
		checks = append(checks, comparisonChecks[baseline])
	}
	return checks
}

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

// Examine runs a plan. It returns the verdicts of the checks that applied, and the violations.
func (e *Examiner) Examine(plan Plan, seed uint64) (map[Check]*Verdict, []Finding) {
	outcome := e.runSubject(plan, seed)
	var findings []Finding
	for _, check := range Checks {
		if v := outcome.Verdicts[check]; v != nil && v.Violation != "" {
			findings = append(findings, Finding{Plan: plan, Check: check, Description: v.Violation})
		}
	}
	for _, baseline := range e.Baselines {
		c := comparison{plan, baseline}
		if !c.isFair() {
			continue
		}
		base, err := e.Run(Job{Plan: plan, Subject: baseline, Seed: seed})
		if err != nil {
			continue // there is nothing to compare with
		}
		check := comparisonChecks[baseline]
		verdict := outcome.verdict(check)
		// The metrics share their further pairs, because they are often worse for the same reason.
		pairs := e.pairs(c, seed+1)
		for _, metric := range c.worseMetrics(pair{outcome, base}) {
			if description, isWorse := c.recurs(metric, pairs()); isWorse {
				verdict.Violation = description
				findings = append(findings, Finding{Plan: plan, Check: check, Metric: metric, Description: description})
			}
		}
	}
	return outcome.Verdicts, findings
}

// runSubject runs a plan with the subject. A run that fails violates checkCompletes.
func (e *Examiner) runSubject(plan Plan, seed uint64) Outcome {
	outcome, err := e.Run(Job{Plan: plan, Subject: e.Subject, Seed: seed})
	if err != nil {
		outcome = newOutcome()
		outcome.verdict(checkCompletes).Violation = err.Error()
	}
	outcome.verdict(checkCompletes)
	e.NumRuns++
	e.NodeTime += outcome.NodeTime
	return outcome
}

// pairs returns a function that starts an iteration over the pairs with consecutive seeds. Each pair
// is run only once.
func (e *Examiner) pairs(c comparison, firstSeed uint64) func() (next func() (pair, error)) {
	var all []pair
	return func() func() (pair, error) {
		numUsed := 0
		return func() (pair, error) {
			if numUsed == len(all) {
				seed := firstSeed + uint64(numUsed)
				base, err := e.Run(Job{Plan: c.plan, Subject: c.baseline, Seed: seed})
				if err != nil {
					return pair{}, err
				}
				all = append(all, pair{e.runSubject(c.plan, seed), base})
			}
			numUsed++
			return all[numUsed-1], nil
		}
	}
}

// Reproduce runs a plan up to numRuns times, and returns a violation of the same kind as f if one
// occurs.
func (e *Examiner) Reproduce(f Finding, plan Plan, seed uint64, numRuns int) (Finding, bool) {
	f.Plan = plan
	if baseline, isComparison := baselineOf(f.Check); isComparison {
		c := comparison{plan, baseline}
		description, isWorse := c.recurs(f.Metric, e.pairs(c, seed)())
		f.Description = description
		return f, isWorse
	}
	for i := range uint64(numRuns) {
		if v := e.runSubject(plan, seed+i).Verdicts[f.Check]; v != nil && v.Violation != "" {
			f.Description = v.Violation
			return f, true
		}
	}
	return f, false
}
