package search

// This file shortens a plan that fails.

import (
	"fmt"
	"slices"
	"strings"
)

// Shrink returns the shortest plan that it finds for which fails returns true. It removes steps and
// settings, and reduces the cluster and the groups that steps affect, until none of that is
// possible. Because a replay is not exact, fails may need to run a plan more than once.
func Shrink(p Plan, fails func(Plan) bool) Plan {
	for isShorter := true; isShorter; {
		isShorter = false
		try := func(candidate Plan) bool {
			_, err := candidate.setup()
			if err != nil || !fails(candidate) {
				return false
			}
			p = candidate
			isShorter = true
			return true
		}
		for _, numNodes := range p.smallerSizes() {
			if try(Plan{Settings: withSetting(p.Settings, "Nodes", fmt.Sprint(numNodes)), Steps: p.Steps}) {
				break
			}
		}
		for i := range slices.Backward(p.Steps) {
			try(Plan{Settings: p.Settings, Steps: without(p.Steps, i)})
		}
		for i := range slices.Backward(p.Settings) {
			if !isSizeSetting(p.Settings[i]) {
				try(Plan{Settings: without(p.Settings, i), Steps: p.Steps})
			}
		}
		for i, st := range p.Steps {
			if st.Count > 1 {
				steps := slices.Clone(p.Steps)
				steps[i].Count = 0
				try(Plan{Settings: p.Settings, Steps: steps})
			}
		}
	}
	return p
}

// smallerSizes returns some numbers of nodes below the plan's, in ascending order.
func (p Plan) smallerSizes() []int {
	su, err := p.setup()
	if err != nil {
		return nil
	}
	sizes := slices.DeleteFunc([]int{3, su.Nodes / 2, su.Nodes * 3 / 4}, func(n int) bool { return n < 3 || n >= su.Nodes })
	return slices.Compact(sizes)
}

func isSizeSetting(setting string) bool { return strings.HasPrefix(setting, "Nodes=") }

// without returns a copy of a slice that lacks one element.
func without[T any](all []T, i int) []T { return slices.Delete(slices.Clone(all), i, i+1) }
