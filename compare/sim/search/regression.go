package search

// This file decides whether a violation is a regression, or a limit that the baseline commit has
// too. The package comment states how often the decision is wrong.

import (
	"fmt"
	"slices"
)

const (
	// maxReplayPairs is how often a plan is replayed with each version, unless fewer replays decide.
	maxReplayPairs = 100

	// enoughBaselineHits is the number of violations with the baseline after which the replays end.
	enoughBaselineHits = 20

	// maxBaselineReplays is how often the baseline runs before a violation counts as the subject's
	// alone.
	maxBaselineReplays = 400

	// minRecurrences is in how many replays a violation has to recur if it may be due to chance.
	minRecurrences = 3

	// minScore is by how many standard errors the subject's rate of violations has to exceed the
	// baseline's. It is high because the test is repeated after each pair of replays.
	minScore = 3.5
)

// Frequency is how often the replays with one version had a violation.
type Frequency struct{ NumHits, NumRuns int }

// add counts a replay. A violation that may be due to chance does not stand for one that cannot be,
// so lost data is not excused because the baseline delivers it late.
func (fr *Frequency) add(f Finding, replay Outcome) {
	fr.NumRuns++
	if v := replay.Verdicts[f.Check]; v != nil && v.Violation != nil && (f.MayBeChance || !v.Violation.MayBeChance) {
		fr.NumHits++
	}
}

// Replays holds how often a violation recurred with the subject and with the baseline commit. The
// run that found it is not counted, because it was selected for its violation.
type Replays struct{ Subject, Baseline Frequency }

func (r Replays) String() string {
	return fmt.Sprintf("%d of %d replays, and %d of %d with the baseline commit",
		r.Subject.NumHits, r.Subject.NumRuns, r.Baseline.NumHits, r.Baseline.NumRuns)
}

// isSubjectWorse reports whether the subject has the violation more often than chance explains, by
// the z-test for two proportions. Both versions must have had the same number of runs.
func (r Replays) isSubjectWorse() bool {
	excess := float64(r.Subject.NumHits - r.Baseline.NumHits)
	numHits := float64(r.Subject.NumHits + r.Baseline.NumHits)
	variance := numHits * (1 - numHits/float64(2*r.Subject.NumRuns))
	return excess > 0 && excess*excess > minScore*minScore*variance
}

// findRegressions returns the violations of an outcome, and any others that the subject has in the
// replays. It judges each by itself, so that a known limit does not hide a regression in the same
// plan. It also adds the further violations to outcome.
func (e *Examiner) findRegressions(plan Plan, outcome Outcome) []Finding {
	findings := outcome.findings(plan)
	for i := 0; i < len(findings); i++ {
		judged, replays := e.judge(findings[i])
		findings[i] = judged
		for _, replay := range replays {
			outcome.addViolations(replay)
			for _, f := range replay.findings(plan) {
				if !slices.ContainsFunc(findings, f.isSameKind) {
					findings = append(findings, f)
				}
			}
		}
	}
	return findings
}

// judge replays a finding with the subject and with the baseline commit. It returns the finding
// with the decision, and the outcomes of the subject's replays.
func (e *Examiner) judge(f Finding) (judged Finding, replays []Outcome) {
	job := Job{Plan: f.Plan, Seed: f.Seed}
	subject, baseline := &f.Replays.Subject, &f.Replays.Baseline
	for subject.NumRuns < maxReplayPairs && baseline.NumHits < enoughBaselineHits {
		replay := e.runSubject(job)
		replays = append(replays, replay)
		subject.add(f, replay)
		baseline.add(f, e.runWith(Released, job))
		if f.Replays.isSubjectWorse() {
			return f, replays
		}
	}
	if baseline.NumHits == 0 && f.MayBeChance && subject.NumHits < minRecurrences {
		f.IsRare = true
		return f, replays
	}
	for baseline.NumHits == 0 && baseline.NumRuns < maxBaselineReplays {
		baseline.add(f, e.runWith(Released, job))
	}
	f.IsKnownLimit = baseline.NumHits > 0
	return f, replays
}
