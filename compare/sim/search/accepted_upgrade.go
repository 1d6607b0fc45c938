package search

// This file lists the costs that have been accepted since the baseline commit. Empty the list when
// the baseline moves to a new release.

import "slices"

// upgradeCosts are like costs, but apply to the comparison with the baseline commit. Each situation
// quotes its upgrade step in CHANGELOG.md. The comparison with v0.7.0 still limits these results.
var upgradeCosts = []cost{
	{
		situation: "User broadcasts now go out at the pace of hashicorp/memberlist by default",
		applies:   func(p Plan, su *Setup) bool { return !su.sendsBursts() && fillsQueue(p, su) },
		metrics: []Metric{
			metricSpread, metricLateWrites, metricLongest(callLeave, false), metricLongest(callClusterStop, false),
		},
		maxExcess: unlimited,
	},
	{
		situation: "because bursts are no longer repeated",
		applies:   func(p Plan, su *Setup) bool { return su.Bursts && fillsQueue(p, su) },
		metrics:   []Metric{metricLateWrites},
		maxExcess: unlimited,
	},
	{
		situation: "The push/pulls now take turns",
		applies:   func(p Plan, su *Setup) bool { return su.RoundTrip > 0 || saturatesLink(p, su) },
		metrics:   []Metric{metricLongest(callJoin, false), metricLongest(callJoin, true)},
		maxExcess: unlimited,
	},
	{
		situation: "The push/pulls now take turns",
		applies:   func(p Plan, su *Setup) bool { return saturatesLink(p, su) && p.hasStep(stepRestart) },
		metrics:   []Metric{metricHealing},
		maxExcess: 20, // TCPTimeout for each of two slow seeds
	},
	{
		situation: "Without a label, reconnecting takes in a process that has restarted after a crash only within",
		applies:   func(p Plan, su *Setup) bool { return su.config.Label == "" && hasPassiveReturn(p) },
		metrics:   []Metric{metricHealing},
		maxExcess: unlimited,
	},
	{
		situation: "Without a label, keep a rejoin loop or `Seeds` while the cluster has nodes of hashicorp/memberlist",
		applies:   func(_ Plan, su *Setup) bool { return su.config.Label == "" && su.Mixed == Reference },
		metrics:   []Metric{metricHealing, metricConvergence},
		maxExcess: unlimited,
	},
	{
		situation: "a leave now bypasses that queue, so it overtakes rebroadcasts more often",
		applies:   func(p Plan, su *Setup) bool { return su.hasSlowTransport() && mayOvertake(p, su) },
		metrics:   []Metric{metricOvertaken},
		maxExcess: 25,
	},
}

// hasPassiveReturn reports whether a node restarts, and waits to be found.
func hasPassiveReturn(p Plan) bool {
	return slices.ContainsFunc(p.Steps, func(st Step) bool { return st.Return == returnPassive })
}
