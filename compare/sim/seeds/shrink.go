package seeds

// This file minimizes a failing case.

import "slices"

// Shrink removes faults one at a time, and then nodes, for as long as the case still fails, and
// returns the smallest failing case. Because a replay is not exact, fails may need to run a case
// more than once.
func Shrink(c Case, fails func(Case) bool) Case {
	p := New(c)
	faults := []int{}
	for _, f := range p.Faults {
		faults = append(faults, f.Number)
	}
	c.Faults, c.Nodes = faults, p.Nodes
	for left := true; left; {
		left = false
		for i := len(c.Faults) - 1; i >= 0; i-- {
			less := c
			less.Faults = slices.Delete(slices.Clone(c.Faults), i, i+1)
			if fails(less) {
				c, left = less, true
			}
		}
	}
	for c.Nodes > 2 {
		less := c
		less.Nodes--
		if !fails(less) {
			break
		}
		c = less
	}
	return c
}
