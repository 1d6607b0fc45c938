package sim

// This file tests that the backlog experiments show the gain and the cost of bursts.

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBacklogInBurstsIsFasterButLostInOutage(t *testing.T) {
	var outcomes []Outcome
	for _, e := range Backlog() {
		for _, variant := range BacklogVariants() {
			for seed := range uint64(3) {
				job := Job{Experiment: e.Name, Variant: variant, Seed: seed}
				job.Do(t, e, nil, func(o Outcome) { outcomes = append(outcomes, o) })
			}
		}
	}
	t.Log("\n" + BacklogTable(outcomes))
	median := func(experiment, variant, key string) float64 {
		return Row{Key: key}.summarize(experiment, variant, outcomes).Median
	}

	require.Greater(t, median("backlog-outage", Ours, "missed"), 75.0)
	require.Less(t, median("backlog", Ours, "missed"), 10.0)
	for _, paced := range []string{Theirs, withoutBursts} {
		require.Less(t, median("backlog-outage", paced, "missed"), 25.0, paced)
		require.Less(t, median("backlog", paced, "missed"), 10.0, paced)
		require.Less(t, 2*median("backlog", Ours, "took"), median("backlog", paced, "took"), paced)
	}
}
