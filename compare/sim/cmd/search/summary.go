package main

// This file counts the verdicts of the random plans, and prints the summary.

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/sim/search"
)

// tally counts the results of a check.
type tally struct {
	numCouldFail int
	numViolated  int
	boundUsed    float64
}

// summary holds the results of the random plans.
type summary struct {
	tallies     map[search.Check]tally
	numPlans    int
	numCutShort int
	numRuns     int
	nodeTime    time.Duration
}

// add adds the outcome of a plan.
func (su *summary) add(outcome search.Outcome) {
	su.numPlans++
	if outcome.IsCutShort {
		su.numCutShort++
	}
	for check, v := range outcome.Verdicts {
		t := su.tallies[check]
		t.boundUsed = max(t.boundUsed, v.BoundUsed)
		if v.CouldFail || v.Violation != nil {
			t.numCouldFail++
		}
		if v.Violation != nil {
			t.numViolated++
		}
		su.tallies[check] = t
	}
}

// share returns the fraction of the plans in which a check could have failed.
func (su *summary) share(check search.Check) float64 {
	return float64(su.tallies[check].numCouldFail) / float64(su.numPlans)
}

func percent(fraction float64) string { return fmt.Sprintf("%.0f%%", 100*fraction) }

// tables returns a table of the checks, and one of the totals.
func (su *summary) tables(checks []search.Check) string {
	rows := [][]string{{"Check", "Plans in which it could fail", "Violations", "Largest share of a time bound"}}
	numViolations, numWorse := 0, 0
	lowestShare := 1.0
	for _, check := range checks {
		t := su.tallies[check]
		if check.IsComparison() {
			numWorse += t.numViolated
		} else {
			numViolations += t.numViolated
		}
		used := ""
		if t.boundUsed > 0 {
			used = percent(t.boundUsed)
		}
		lowestShare = min(lowestShare, su.share(check))
		rows = append(rows, []string{string(check), percent(su.share(check)), fmt.Sprint(t.numViolated), used})
	}
	return report.Table(1, rows...) + "\n" + report.Table(1,
		[]string{"Extent", ""},
		[]string{"Plans", fmt.Sprint(su.numPlans)},
		[]string{"Plans that were cut short because of their cost", fmt.Sprint(su.numCutShort)},
		[]string{"Lowest share of the plans in which a check could fail", percent(lowestShare)},
		[]string{"Runs of this library, including repetitions", fmt.Sprint(su.numRuns)},
		[]string{"Simulated node-hours of those runs", fmt.Sprintf("%.0f", su.nodeTime.Hours())},
		[]string{"Violations of a guarantee", fmt.Sprint(numViolations)},
		[]string{"Worse results in a comparison", fmt.Sprint(numWorse)},
	)
}

// checkShares returns an error if the plans have lost their aim. Every check should be able to fail
// in at least minShare of all plans. The rarest checks are only a little above that, so the error
// needs enough plans. With new seeds, it also needs a shortfall of two standard errors, which is
// unlikely to be due to chance.
func (su *summary) checkShares(checks []search.Check, isFixedSeries bool) error {
	const (
		minShare = 0.05
		minPlans = 200
	)
	if su.numPlans < minPlans {
		return nil
	}
	limit := minShare
	if !isFixedSeries {
		limit -= 2 * math.Sqrt(minShare*(1-minShare)/float64(su.numPlans))
	}
	var errs []error
	for _, check := range checks {
		if su.share(check) < limit {
			errs = append(errs, fmt.Errorf("the check %q could fail in only %s of the plans", check, percent(su.share(check))))
		}
	}
	return errors.Join(errs...)
}
