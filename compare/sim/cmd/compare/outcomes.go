package main

// This file stores the outcomes of runs, and decides which of them a later run may reuse.

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/sim"
)

// readOutcomes reads the outcomes of earlier runs. It is not an error if the file does not exist.
func readOutcomes(name string) ([]sim.Outcome, error) {
	data, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var outcomes []sim.Outcome
	if err := json.Unmarshal(data, &outcomes); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return outcomes, nil
}

// writeOutcomes writes the outcomes as a JSON array with one element per line.
func writeOutcomes(dir, name string, outcomes []sim.Outcome) error {
	lines := make([]string, len(outcomes))
	for i, outcome := range outcomes {
		line, err := json.Marshal(outcome)
		if err != nil {
			return err
		}
		lines[i] = string(line)
	}
	return report.Write(dir, name, "[\n"+strings.Join(lines, ",\n")+"\n]\n")
}

// reusable returns the earlier outcomes that belong in the same table as the jobs. They must have
// the same first seed, and must not be about to run again. Outcomes that involve this library must
// also come from the commit that the table will name.
func reusable(earlier []sim.Outcome, jobs []sim.Job, firstSeed uint64, commit string) []sim.Outcome {
	hasFirstSeed := slices.ContainsFunc(earlier, func(o sim.Outcome) bool { return o.Seed == firstSeed })
	hasLowerSeed := slices.ContainsFunc(earlier, func(o sim.Outcome) bool { return o.Seed < firstSeed })
	if !hasFirstSeed || hasLowerSeed {
		return nil
	}
	variants := slices.Concat(sim.Variants(), sim.FrontierVariants())
	return slices.DeleteFunc(slices.Clone(earlier), func(o sim.Outcome) bool {
		runsAgain := slices.ContainsFunc(jobs, func(j sim.Job) bool {
			return j.Experiment == o.Experiment && j.Variant.Name == o.Variant && j.Seed == o.Seed
		})
		isReference := slices.ContainsFunc(variants, func(v sim.Variant) bool { return v.Name == o.Variant && v.Theirs })
		return runsAgain || (o.Commit != commit && !isReference)
	})
}

// describeRuns returns the sentences that follow the provenance: the number of runs, and whether
// some are from another commit. Each sentence begins with a space.
func describeRuns(outcomes []sim.Outcome, commit string) string {
	type series struct{ experiment, variant string }
	numRuns := map[series]int{}
	for _, o := range outcomes {
		numRuns[series{o.Experiment, o.Variant}]++
	}
	counts := slices.Compact(slices.Sorted(maps.Values(numRuns)))
	if len(counts) == 0 {
		return ""
	}
	text := fmt.Sprintf(" Runs per scenario: %d", counts[0])
	if len(counts) > 1 {
		text += fmt.Sprintf(" to %d", counts[len(counts)-1])
	}
	text += "."
	if slices.ContainsFunc(outcomes, func(o sim.Outcome) bool { return o.Commit != commit }) {
		text += " Runs of v0.7.0 may be from an earlier commit."
	}
	return text
}
