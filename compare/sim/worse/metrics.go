package worse

// This file defines the metrics, and when a metric counts as worse.

import (
	"fmt"
	"slices"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// A Metric is a measurement that a user would notice.
type Metric struct {
	Name           string
	MinDiff        float64 // smaller differences are ignored
	MinRatio       float64 // smaller ratios are ignored, as are all up to 4/3
	HigherIsBetter bool    // by default, lower is better
	Cost           bool    // measures resource use rather than a result
	Harm           bool    // usually 0, so it counts even if it is worse in few runs
}

// Metrics lists everything that a run measures. A run omits the metrics that do not apply to its
// scenario, such as the delivery rate of messages that it does not send.
var Metrics = []Metric{
	{Name: "could not be created", MinDiff: 0.5},
	startupTime,
	{Name: "join: until all see it, s", MinDiff: 1},
	{Name: "leave: until all see it, s", MinDiff: 1},
	{Name: "update: until all see it, s", MinDiff: 1},
	{Name: "killed process: until all see it, s", MinDiff: 3},
	{Name: "lost machine: until all see it, s", MinDiff: 3},
	{Name: "crash of many: until all see it, s", MinDiff: 3},
	recoveryTime,
	{Name: "false deaths", MinDiff: 2, Harm: true},
	wrongEntries,
	{Name: "wrong entries at the end, %", MinDiff: 1, Harm: true},
	{Name: "nodes whose events differ from Members, %", MinDiff: 5, Harm: true},
	{Name: "events per node", MinDiff: 10, Cost: true},

	deliveryRate,
	{Name: "broadcasts: missed, %", MinDiff: 1},
	{Name: "broadcasts: heard by the worst-off member, %", MinDiff: 5, HigherIsBetter: true},
	{Name: "broadcasts: members that hear nothing, %", MinDiff: 5},
	medianDelay,
	p95Delay,
	{Name: "broadcast just before Join: heard by, %", MinDiff: 10, HigherIsBetter: true},
	{Name: "broadcast just after Join: heard by, %", MinDiff: 10, HigherIsBetter: true},
	{Name: "broadcast just before Leave: heard by, %", MinDiff: 10, HigherIsBetter: true},
	{Name: "visits: broadcasts just after Join that nobody heard, %", MinDiff: 1},
	{Name: "visits: broadcasts just before Leave that nobody heard, %", MinDiff: 1},
	{Name: "visits: SendBestEffort just before Leave that was lost, %", MinDiff: 1},
	{Name: unseenJoins.Name, MinDiff: 1},
	{Name: "visits: not seen by all 2 s after Leave, %", MinDiff: 1},
	{Name: "states of other programs, per node and minute", MinDiff: 1, HigherIsBetter: true},
	{Name: "SendReliable: arrived, %", MinDiff: 3, HigherIsBetter: true},
	{Name: "SendReliable: lost, %", MinDiff: 1},
	{Name: "SendBestEffort: arrived, %", MinDiff: 3, HigherIsBetter: true},
	{Name: "SendBestEffort: lost, %", MinDiff: 2},

	{Name: "traffic: packets per node and second", MinDiff: 5, Cost: true},
	{Name: "traffic: bytes per node and second", MinDiff: 1000, Cost: true},
	{Name: "processor time per node, %", MinDiff: 0.1, Cost: true},
	{Name: "memory per node, KB", MinDiff: 300, Cost: true},
	{Name: "goroutines per node", MinDiff: 10, Cost: true},
	{Name: "warnings and errors in the log, per node", MinDiff: 10, Cost: true},

	{Name: "Join: longest call, s", MinDiff: 0.5},
	{Name: "Leave: longest call, s", MinDiff: 4},
	{Name: "Leave of all at once: longest call, s", MinDiff: 2},
	{Name: "UpdateNode: longest call, s", MinDiff: 0.5},
	{Name: "SendReliable: longest call, s", MinDiff: 0.5},
	{Name: "Ping: longest call, s", MinDiff: 0.5},
	{Name: "Shutdown: longest call, s", MinDiff: 0.5},
	{Name: "Join: errors, %", MinDiff: 5},
	{Name: "Leave: errors, %", MinDiff: 5},
	{Name: "UpdateNode: errors, %", MinDiff: 5},
	{Name: "SendReliable: errors, %", MinDiff: 5},
	{Name: "Ping: errors, %", MinDiff: 5},
	{Name: "Shutdown: errors, %", MinDiff: 5},
}

// These metrics show whether the cluster formed, and whether it held together while its costs were
// measured.
var (
	startupTime  = Metric{Name: "start: until all see all, s", MinDiff: 1}
	recoveryTime = Metric{Name: "after the faults: until all see all, s", MinDiff: 3}
	wrongEntries = Metric{Name: "wrong entries after the faults, %", MinDiff: 2, Harm: true}
	// A difference of this size means that almost no node can join.
	unseenJoins = Metric{Name: "visits: not seen by all 2 s after Join, %", MinDiff: 90}
)

// These metrics show how many broadcasts are delivered, and how quickly.
var (
	deliveryRate = Metric{Name: "broadcasts: heard, %", MinDiff: 3, HigherIsBetter: true}
	medianDelay  = Metric{Name: "broadcasts: until heard, median, s", MinDiff: 0.5}
	p95Delay     = Metric{Name: "broadcasts: until heard, 95 %, s", MinDiff: 1}
)

// Outcome holds the metrics of a run by name.
type Outcome map[string]float64

// record stores the value of a metric, which must be listed in Metrics.
func (o Outcome) record(name string, value float64) {
	if !slices.ContainsFunc(Metrics, func(f Metric) bool { return f.Name == name }) {
		panic(fmt.Sprintf("worse: unknown metric %q", name))
	}
	o[name] = value
}

// recordDelays records every percentile of the delays of the delivered broadcasts.
func (o Outcome) recordDelays(delays []float64) {
	for percent := range 101 {
		o[delayOf(float64(percent))] = report.Quantile(delays, float64(percent)/100)
	}
	o.useDelays(1)
}

// delayOf returns the key under which an Outcome stores a percentile of the delays.
func delayOf(percent float64) string { return fmt.Sprintf("delay of %.0f %%", percent) }

// useDelays sets the delay metrics from the fastest of the delivered broadcasts. part is the
// fraction of them to use.
func (o Outcome) useDelays(part float64) {
	o[medianDelay.Name], o[p95Delay.Name] = o[delayOf(50*part)], o[delayOf(95*part)]
}

// AlignDelays restricts the delay metrics to as many broadcasts as the other outcome delivered, if
// it delivered fewer. Delivering a broadcast late is not worse than missing it.
func (o Outcome) AlignDelays(other Outcome) {
	if here, there := o[deliveryRate.Name], other[deliveryRate.Name]; here > there && there > 0 {
		o.useDelays(there / here)
	}
}

// Worse reports whether this library's value is worse than v0.7.0's by more than a third, or
// MinRatio if that is higher, and by more than MinDiff. A cluster that has fallen apart costs
// nothing, so costs do not count if only the v0.7.0 cluster fell apart.
func (f Metric) Worse(ours, theirs Outcome) bool {
	a, hereToo := ours[f.Name]
	b, thereToo := theirs[f.Name]
	times := max(f.MinRatio, 4.0/3)
	switch {
	// The scenario does not work with either library.
	case min(ours[startupTime.Name], theirs[startupTime.Name]) >= startupTimeout.Seconds():
		return false
	case !hereToo || !thereToo, f.Cost && (recoveryTime.Worse(theirs, ours) || wrongEntries.Worse(theirs, ours) || unseenJoins.Worse(theirs, ours)):
		return false
	case f.HigherIsBetter:
		return a*times < b && b-a > f.MinDiff
	}
	return a > b*times && a-b > f.MinDiff
}
