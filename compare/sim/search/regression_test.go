package search

// This file tests which violations of a random plan count as known limits, and which fail a search.

import (
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// flaw is a violation that each version has in some share of its runs.
type flaw struct {
	check             Check
	mayBeChance       bool
	subject, baseline float64
}

// examineFlawed examines a plan whose first run has the first flaw. If a run has several flaws of
// one check, it reports the one that weighs most.
func examineFlawed(rng *rand.Rand, plan Plan, flaws ...flaw) []Finding {
	e := &Examiner{Subject: Current, MustRecur: true, AcceptsKnownLimits: true}
	e.Run = func(j Job) (Outcome, error) {
		o := newOutcome()
		for i, f := range flaws {
			rate := f.subject
			if j.Subject == Released {
				rate = f.baseline
			}
			occurs := rng.Float64() < rate
			if e.NumRuns == 0 {
				occurs = i == 0
			}
			if occurs && f.check == checkCompletes {
				return o, errors.New("panic")
			}
			if occurs {
				o.verdict(f.check).add(Violation{Seed: j.Seed, MayBeChance: f.mayBeChance})
			}
		}
		return o, nil
	}
	_, findings := e.Examine(plan, 1)
	return findings
}

// The limits follow the table in the package comment.
func TestRegressionFailsAndKnownLimitDoesNot(t *testing.T) {
	const numPlans = 300
	late := func(subject, baseline float64) flaw { return flaw{checkBroadcastSent, true, subject, baseline} }
	lost := func(subject, baseline float64) flaw { return flaw{checkBroadcastSent, false, subject, baseline} }
	for name, test := range map[string]struct {
		flaws       []flaw
		least, most float64 // the share of the plans that fail
	}{
		"always with both":            {[]flaw{lost(1, 1)}, 0, 0},
		"2 of 20 with both":           {[]flaw{late(0.1, 0.1)}, 0, 0.01},
		"lost in 2 of 20 with both":   {[]flaw{lost(0.1, 0.1)}, 0, 0.01},
		"lost in 1 of 100 with both":  {[]flaw{lost(0.01, 0.01)}, 0, 0.04},
		"panic with both":             {[]flaw{{checkCompletes, false, 1, 1}}, 0, 0},
		"less often than before":      {[]flaw{late(0.1, 0.9)}, 0, 0},
		"late once":                   {[]flaw{late(0, 0)}, 0, 0},
		"lost once":                   {[]flaw{lost(0, 0)}, 1, 1},
		"new and certain":             {[]flaw{late(1, 0)}, 1, 1},
		"new in 2 of 20":              {[]flaw{late(0.1, 0)}, 0.98, 1},
		"new panic":                   {[]flaw{{checkCompletes, false, 0.1, 0}}, 1, 1},
		"rare has become frequent":    {[]flaw{late(0.5, 0.1)}, 0.98, 1},
		"frequent has become certain": {[]flaw{late(1, 0.5)}, 0.9, 1},
		"behind another check":        {[]flaw{late(1, 1), {checkAccuracy, true, 0.5, 0}}, 1, 1},
		"lost behind late":            {[]flaw{late(1, 1), lost(0.5, 0)}, 1, 1},
		"late behind lost":            {[]flaw{lost(0.1, 0.1), late(0.9, 0)}, 1, 1},
	} {
		rng := rand.New(rand.NewPCG(1, 1))
		numFailed := 0
		for range numPlans {
			for _, f := range examineFlawed(rng, Plan{}, test.flaws...) {
				if f.IsFailure() {
					numFailed++
					break
				}
			}
		}
		share := float64(numFailed) / numPlans
		require.True(t, test.least <= share && share <= test.most, "%s: %.3f", name, share)
	}
}

func TestKnownLimitIsReportedWithItsReplays(t *testing.T) {
	findings := examineFlawed(rand.New(rand.NewPCG(1, 1)), Plan{}, flaw{checkAccuracy, true, 1, 1})
	require.Len(t, findings, 1)
	require.True(t, findings[0].IsKnownLimit)
	require.Equal(t, "20 of 20 replays, and 20 of 20 with the baseline commit", findings[0].Replays.String())
}

func TestKnownLimitFailsOnCorpus(t *testing.T) {
	findings := examineFlawed(rand.New(rand.NewPCG(1, 1)), Plan{IsFromCorpus: true}, flaw{checkAccuracy, true, 1, 1})
	require.Len(t, findings, 1)
	require.True(t, findings[0].IsFailure())
}
