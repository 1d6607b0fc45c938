package search

// This file lists the known costs, which docs/reference/costs.md explains.

import "slices"

// cost is a situation in which some metrics may be worse than with a baseline, up to a limit.
type cost struct {
	situation string // the beginning of its row in costs.md
	baselines []Version
	applies   func(Plan, *Setup) bool
	metrics   []Metric
	maxRatio  float64
	maxExtra  float64 // the largest difference, which is allowed whatever the ratio
}

var costs = []cost{}

// isKnownCost reports whether the difference between two values of a metric is a known cost.
func (c comparison) isKnownCost(metric Metric, value, baseValue float64) bool {
	su, err := c.plan.setup()
	if err != nil {
		return false
	}
	return slices.ContainsFunc(costs, func(k cost) bool {
		isWithinLimit := value <= k.maxRatio*baseValue || value <= baseValue+k.maxExtra
		return isWithinLimit && slices.Contains(k.baselines, c.baseline) && slices.Contains(k.metrics, metric) &&
			k.applies(c.plan, su)
	})
}
