package main

// This file tests when the summary reports that the plans have lost their aim.

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/sim/search"
)

func TestSummaryTellsLostAimFromChance(t *testing.T) {
	const numSearches, numPlans, check = 1000, 600, search.Check("a check")
	random := rand.New(rand.NewPCG(1, 0))
	countErrors := func(trueShare float64) (n int) {
		for range numSearches {
			var drawn tally
			for range numPlans {
				if random.Float64() < trueShare {
					drawn.numCouldFail++
				}
			}
			su := summary{tallies: map[search.Check]tally{check: drawn}, numPlans: numPlans}
			if su.checkShares([]search.Check{check}, false) != nil {
				n++
			}
		}
		return n
	}
	require.LessOrEqual(t, countErrors(0.07), 1, "the share of the rarest checks")
	require.Greater(t, countErrors(0.02), numSearches*9/10)
}

func TestSummaryRequiresFullShareOfFixedSeries(t *testing.T) {
	const numPlans, check = 400, search.Check("a check")
	checkShare := func(numCouldFail int) error {
		su := summary{tallies: map[search.Check]tally{check: {numCouldFail: numCouldFail}}, numPlans: numPlans}
		return su.checkShares([]search.Check{check}, true)
	}
	require.NoError(t, checkShare(20))
	require.ErrorContains(t, checkShare(19), string(check))
}
