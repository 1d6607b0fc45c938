package sim

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// The seeds do not fix the random numbers of the libraries, so the test uses cases that meet their
// goals by a margin well above the variation between runs. "make compare-profiles" runs all cases.
func TestProfilesMeetTheirGoals(t *testing.T) {
	for name, numSeeds := range map[string]uint64{
		"udp/fresh/busy":       5,
		"serf/aged/vanish-3":   5,
		"ckit/fresh/vanish-3":  7,
		"ckit/aged/split":      3,
		"dskit/fresh/vanish-3": 7,
	} {
		t.Run(name, func(t *testing.T) {
			cases := hostCases()
			c := cases[slices.IndexFunc(cases, func(c hostCase) bool { return c.fullName() == name })]
			var outcomes []Outcome
			for seed := range numSeeds {
				for _, variant := range []Variant{{Name: Theirs, Theirs: true}, {Name: Ours}} {
					job := Job{Experiment: name, Variant: variant, Seed: seed + 1}
					job.Do(t, c.experiment(), nil, func(o Outcome) { outcomes = append(outcomes, o) })
				}
			}
			for _, o := range outcomes {
				require.Empty(t, o.Error, "%s, seed %d", o.Variant, o.Seed)
			}
			if c.missesGoal(c.result(Theirs, outcomes), c.result(Ours, outcomes)) {
				t.Errorf("replay in compare/ with: go run ./sim/cmd/compare -profiles -run '^%s$' -seeds %d\n%s",
					name, numSeeds, detailTable(outcomes))
			}
		})
	}
}
