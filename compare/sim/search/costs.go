package search

// This file lists the known costs, which docs/reference/costs.md explains.

import (
	"math"
	"slices"
	"time"
)

// cost is a situation in which some metrics may be worse than with v0.7.0, up to a limit. A difference
// is within the limit if either the ratio or the excess is.
type cost struct {
	situation string                  // the beginning of its row in costs.md
	applies   func(Plan, *Setup) bool // nil if the cost applies to every plan
	metrics   []Metric
	maxRatio  float64
	maxExcess float64

	isNew bool // the latest release does not have this cost either
}

// unlimited is the limit of a cost that a timeout or a percentage bounds anyway.
const unlimited = math.MaxFloat64

var costs = []cost{
	{
		situation: "`Leave` during a fault",
		metrics: []Metric{
			metricFailed(callLeave, true), metricLongest(callLeave, true),
			metricFailed(callClusterStop, true), metricLongest(callClusterStop, true),
		},
		maxExcess: unlimited,
	},
	{
		situation: "All nodes stop at once",
		metrics:   []Metric{metricLongest(callClusterStop, false)},
		maxExcess: 5,
	},
	{
		situation: "`Leave` with data",
		applies:   hasSlowHandover,
		metrics: []Metric{
			metricFailed(callLeave, false), metricLongest(callLeave, false), metricLeaveSeen,
			metricFailed(callClusterStop, false), metricLongest(callClusterStop, false),
		},
		maxExcess: unlimited,
	},
	{
		situation: "`SendReliable` |",
		applies:   func(_ Plan, su *Setup) bool { return su.RoundTrip > 0 },
		metrics:   []Metric{metricLongest(callReliable, false)},
		maxRatio:  4,
	},
	{
		situation: "`SendReliable` during a fault",
		metrics:   []Metric{metricFailed(callReliable, true), metricLongest(callReliable, true)},
		maxExcess: unlimited,
	},
	{
		situation: "Frequent `UpdateNode` calls",
		applies:   func(p Plan, su *Setup) bool { return su.UpdateInterval > 0 || p.hasStep(stepUpdate) },
		metrics:   []Metric{metricTraffic},
		maxRatio:  4,
	},
	{
		situation: "The application keeps its broadcast queue full",
		applies:   func(_ Plan, su *Setup) bool { return su.neverRunsEmpty() },
		metrics:   []Metric{metricTraffic},
		maxRatio:  16,
	},
	{
		situation: "Slow `NotifyMsg`",
		applies:   func(_ Plan, su *Setup) bool { return su.NotifyMsgDelay > 0 },
		metrics:   []Metric{metricSpread},
		maxRatio:  4,
	},
	{
		situation: "Slow transport or callback",
		applies:   func(_ Plan, su *Setup) bool { return su.PingCompleteDelay > time.Second },
		metrics:   []Metric{metricTraffic},
		maxRatio:  10,
	},
	{
		situation: "`Join` through a node",
		applies:   func(p Plan, _ *Setup) bool { return p.hasStep(stepRejectMerges) },
		metrics:   []Metric{metricFailed(callJoin, true)},
		maxExcess: unlimited,
	},
	{
		situation: "Gossip is turned off or infrequent",
		applies:   hasRareGossip,
		metrics:   []Metric{metricFormation, metricLeaveSeen, metricLongest(callUpdate, false)},
		maxExcess: 10,
	},
	{
		situation: "Gossip is turned off or infrequent",
		applies:   hasRareGossip,
		metrics:   []Metric{metricFailed(callUpdate, false), metricFailed(callUpdate, true)},
		maxExcess: unlimited,
	},
	{
		situation: "Nodes use different presets",
		applies:   func(_ Plan, su *Setup) bool { return su.ThirdPreset != "" },
		metrics:   []Metric{metricDetection},
		maxExcess: 20,
	},
	{
		situation: "Mixed cluster",
		applies:   func(_ Plan, su *Setup) bool { return su.Mixed == Reference },
		metrics:   []Metric{metricFailed(callClusterStop, false), metricLongest(callClusterStop, false)},
		maxExcess: unlimited,
	},
}

// hasSlowHandover reports whether the acks for a leaving node's data take a noticeable time.
func hasSlowHandover(_ Plan, su *Setup) bool {
	return !su.isLossless() || su.roundTrip() > 100*time.Millisecond || su.Bandwidth > 0 || su.NotifyMsgDelay > 0 ||
		su.LeaveTimeout < time.Second
}

func hasRareGossip(_ Plan, su *Setup) bool {
	c := su.config
	return c.GossipNodes == 0 || c.GossipInterval == 0 || c.GossipInterval >= c.ProbeInterval
}

// isKnownCost reports whether the difference between two values of a metric is a known cost.
func (c comparison) isKnownCost(metric Metric, value, baseValue float64) bool {
	su, err := c.plan.setup()
	if err != nil {
		return false
	}
	return slices.ContainsFunc(costs, func(k cost) bool {
		applies := (c.baseline == Reference || k.isNew) && (k.applies == nil || k.applies(c.plan, su))
		isWithinLimit := value <= k.maxRatio*baseValue || value-baseValue <= k.maxExcess
		return applies && isWithinLimit && slices.Contains(k.metrics, metric)
	})
}
