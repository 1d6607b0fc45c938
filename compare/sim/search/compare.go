package search

// This file decides whether the subject is worse than another version, or only unlucky.

import (
	"fmt"
	"maps"
	"slices"
)

// minRatio is how many times higher a metric must be to count as worse.
const minRatio = 3

// pair holds the outcomes of the same job with the subject and with a baseline.
type pair struct{ subject, baseline Outcome }

// comparison is the comparison of one plan with one baseline.
type comparison struct {
	plan     Plan
	baseline Version
}

// isFair reports whether a difference would be due to the subject. v0.7.0 always runs alone, so a
// subject that shares the cluster with the baseline commit would be blamed for that commit's
// faults.
func (c comparison) isFair() bool {
	return c.baseline != Reference || !slices.Contains(c.plan.Settings, "Mixed="+string(Released))
}

// worseMetrics returns the metrics in which the subject is worse.
func (c comparison) worseMetrics(p pair) []Metric {
	metrics := slices.Sorted(maps.Keys(p.subject.Measurements))
	return slices.DeleteFunc(metrics, func(m Metric) bool { return !c.isWorse(m, p) })
}

// isWorse reports whether a metric is clearly worse with the subject, beyond any known cost, and
// does not pay for a better result.
func (c comparison) isWorse(metric Metric, p pair) bool {
	m := p.subject.Measurements[metric]
	base, isMeasured := p.baseline.Measurements[metric]
	if !isMeasured || !exceeds(m, base) || c.isKnownCost(metric, m.Value, base.Value) {
		return false
	}
	return !slices.ContainsFunc(m.Buys, func(bought Metric) bool {
		theirs := p.baseline.Measurements[bought]
		return theirs.Value > p.subject.Measurements[bought].Value+theirs.Margin
	})
}

// exceeds reports whether a is several times as high as b, the difference matters, and both rest on
// enough cases.
func exceeds(a, b Measurement) bool {
	return a.Value > minRatio*b.Value && a.Value > b.Value+a.Margin && !a.HasFewCases && !b.HasFewCases
}

// recurs runs further pairs, and reports whether a metric that was worse once is worse by more than
// chance. It keeps a score, which rises when the metric is worse, and falls faster when it is
// better than when it is similar. If neither version is better, the score reaches its goal in fewer
// than one of 1,000 attempts.
func (c comparison) recurs(metric Metric, pairAt func(int) (pair, error)) (description string, isWorse bool) {
	const (
		goal       = 16
		maxPairs   = 40
		forWorse   = 2
		forSimilar = -1
		forBetter  = -4
	)
	var subject, baseline []float64
	score := forWorse
	for score > 0 && score < goal && len(subject) < maxPairs {
		p, err := pairAt(len(subject))
		if err != nil {
			return "", false // there is nothing to compare with
		}
		ours := p.subject.Measurements[metric]
		theirs := p.baseline.Measurements[metric]
		subject = append(subject, ours.Value)
		baseline = append(baseline, theirs.Value)
		switch {
		case c.isWorse(metric, p):
			score += forWorse
		case exceeds(theirs, ours):
			score += forBetter
		default:
			score += forSimilar
		}
	}
	return fmt.Sprintf("%s: %.3g, but %.3g with %s", metric, subject, baseline, c.baseline), score >= goal
}
