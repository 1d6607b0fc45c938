package main

// This file decides which rows cost more than in a recorded run.

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// tolerance is the highest acceptable ratio of a row's cost to its earlier cost.
const tolerance = 1.10

// checkRecord reports the recorded rows that have become more expensive or could not be measured.
func (r *runner) checkRecord(ctx context.Context, o options, rows []row) error {
	text, err := os.ReadFile(o.against)
	if err != nil {
		return err
	}
	var recorded map[string]float64
	if err := json.Unmarshal(text, &recorded); err != nil {
		return fmt.Errorf("%s: %w", o.against, err)
	}
	recordedRows := slices.DeleteFunc(slices.Clone(rows), func(row row) bool {
		_, ok := recorded[row.name]
		return !ok
	})
	var regressions []string
	if o.confirm != "" {
		regressions, err = r.compareWithCommit(ctx, o.confirm, recordedRows)
	} else {
		regressions, err = r.compareWithFigures(ctx, o.rounds, recorded, recordedRows)
	}
	if err != nil {
		return err
	}
	for _, regression := range regressions {
		fmt.Println("REGRESSION", regression)
	}
	fmt.Printf("%d of %d rows cost over %.0f %% more than recorded\n", len(regressions), len(rows), 100*(tolerance-1))
	if len(regressions) > 0 {
		return fmt.Errorf("%d rows are worse than %s", len(regressions), o.against)
	}
	return nil
}

// compareWithFigures describes the rows whose cost relative to hashicorp/memberlist is higher than
// recorded. It first measures such rows up to twice more, because the error of a short measurement
// on a busy machine can exceed the tolerance.
func (r *runner) compareWithFigures(ctx context.Context, numRounds int, recorded map[string]float64, rows []row) ([]string, error) {
	isWithinTolerance := func(row row) bool { return r.cost(row) <= recorded[row.name]*tolerance }
	suspects := slices.DeleteFunc(slices.Clone(rows), isWithinTolerance)
	for range 2 {
		if len(suspects) == 0 {
			break
		}
		log.Printf("%d rows appear to have regressed; measuring them again", len(suspects))
		if err := r.runRounds(ctx, numRounds, suspects, false); err != nil {
			return nil, err
		}
		suspects = slices.DeleteFunc(suspects, isWithinTolerance)
	}
	var regressions []string
	for _, row := range suspects {
		regressions = append(regressions, fmt.Sprintf("%s: %s of memberlist's cost, recorded %s",
			row.name, report.Number(r.cost(row)), report.Number(recorded[row.name])))
	}
	return regressions, nil
}

// compareWithCommit describes the rows that cost more than at the commit ref. It measures all rows,
// because ratios to hashicorp/memberlist differ between days and machines by much more than the
// tolerance, and can therefore hide a regression or show a false one. It replaces the reference
// binary of r.
func (r *runner) compareWithCommit(ctx context.Context, ref string, rows []row) ([]string, error) {
	commit, err := checkOut(ctx, ref, r.dir)
	if err != nil {
		return nil, err
	}
	direct := &runner{dir: r.dir, time: r.time, ref: ref}
	if err := direct.build(ctx, map[string]library{theirs: commit, ours: workingTree}); err != nil {
		return nil, err
	}
	var regressions []string
	tests := map[row]signTest{}
	for n := 0; len(rows) > 0; n++ {
		log.Printf("round %d of the comparison with commit %s, for %d rows", n+1, ref, len(rows))
		direct.samples = map[sampleKey][]float64{} // so that cost covers only this round
		if err := direct.runRound(ctx, n, rows); err != nil {
			return nil, err
		}
		var undecided []row
		for _, row := range rows {
			test := append(tests[row], direct.cost(row))
			tests[row] = test
			if !test.isFinished() {
				undecided = append(undecided, row)
				continue
			}
			result := fmt.Sprintf("%s: %s of the cost at commit %s, as the median of %d rounds",
				row.name, report.Number(report.Quantile(test, 0.5)), ref, len(test))
			log.Print(result)
			if test.showsRegression() {
				regressions = append(regressions, result)
			}
		}
		rows = undecided
	}
	return regressions, nil
}

// signTest is a sequential sign test of whether a row exceeds the tolerance. It holds the row's cost
// relative to the commit in each round.
//
// On a busy machine, single times vary by a factor of two in both directions, so neither a few
// medians nor the best times are reliable. The two measurements of a round see similar load, and
// each round has only one vote, however extreme its result. Noise therefore prolongs the test, but
// rarely changes its outcome.
type signTest []float64

const (
	// failingLead is the lead at which a row has regressed. Even if noise puts a third of the rounds
	// of an unchanged row above the tolerance, the probability of reaching it is below one in a
	// million.
	failingLead = 20

	// passingLead is the lead at which a row has passed. It is closer to 0, because most rows are
	// unchanged, and because the next night's run can still find a regression that was missed.
	passingLead = -6

	// maxRounds ends the test of a row whose cost is close to the tolerance. Such a row passes.
	maxRounds = 200
)

// lead returns the number of rounds that exceed the tolerance, minus the number of the other rounds.
// A failed measurement, whose cost is NaN, counts as exceeding it.
func (t signTest) lead() int {
	lead := 0
	for _, cost := range t {
		if cost <= tolerance {
			lead--
		} else {
			lead++
		}
	}
	return lead
}

func (t signTest) showsRegression() bool { return t.lead() >= failingLead }

func (t signTest) isFinished() bool {
	return t.showsRegression() || t.lead() <= passingLead || len(t) >= maxRounds
}
