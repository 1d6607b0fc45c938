package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/sim"
)

func TestOutcomesAreReusedOnlyIfTheTableStaysTruthful(t *testing.T) {
	var (
		reference = sim.Outcome{Experiment: "kill", Variant: sim.Theirs, Seed: 10, Commit: "old"}
		stale     = sim.Outcome{Experiment: "kill", Variant: sim.Ours, Seed: 10, Commit: "old"}
		mixed     = sim.Outcome{Experiment: "kill", Variant: sim.Mixed, Seed: 10, Commit: "old"}
		current   = sim.Outcome{Experiment: "split", Variant: sim.Ours, Seed: 10, Commit: "new"}
		repeated  = sim.Outcome{Experiment: "split", Variant: sim.Ours, Seed: 11, Commit: "new"}
	)
	earlier := []sim.Outcome{reference, stale, mixed, current, repeated}
	jobs := []sim.Job{{Experiment: "split", Variant: sim.Variant{Name: sim.Ours}, Seed: 11}}

	require.Equal(t, []sim.Outcome{reference, current}, reusable(earlier, jobs, 10, "new"))
	require.Empty(t, reusable(earlier, jobs, 11, "new"), "a later first seed")
	require.Empty(t, reusable(earlier, jobs, 1, "new"), "an earlier first seed")

	require.Equal(t, " Runs per scenario: 2.", describeRuns([]sim.Outcome{current, repeated}, "new"))
	require.Equal(t, " Runs per scenario: 1 to 2. Runs of v0.7.0 may be from an earlier commit.",
		describeRuns([]sim.Outcome{reference, current, repeated}, "new"))
}
