package worse

import (
	"fmt"
	"slices"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// A Figure is something that a user would notice.
type Metric struct {
	Name           string
	MinDiff        float64 // a smaller difference does not matter
	MinRatio       float64 // nor a smaller factor, if that is more than a third
	HigherIsBetter bool    // more is better
	Cost           bool    // it is a price, and no result
	Harm           bool    // it is mostly 0, and counts also if it is worse in few runs
}

// Metrics are all that a run measures. One that a program does not have, such as a share of messages that it does not
// send, is left out.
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

// These show whether there was a cluster, and whether it held together while its costs were measured.
var (
	startupTime  = Metric{Name: "start: until all see all, s", MinDiff: 1}
	recoveryTime = Metric{Name: "after the faults: until all see all, s", MinDiff: 3}
	wrongEntries = Metric{Name: "wrong entries after the faults, %", MinDiff: 2, Harm: true}
	unseenJoins  = Metric{Name: "visits: not seen by all 2 s after Join, %", MinDiff: 90} // hardly anybody can join
)

// How many broadcasts are heard, and when.
var (
	deliveryRate = Metric{Name: "broadcasts: heard, %", MinDiff: 3, HigherIsBetter: true}
	medianDelay  = Metric{Name: "broadcasts: until heard, median, s", MinDiff: 0.5}
	p95Delay     = Metric{Name: "broadcasts: until heard, 95 %, s", MinDiff: 1}
)

// Outcome has the figures of a run, by their names.
type Outcome map[string]float64

// record adds a figure.
func (o Outcome) record(name string, value float64) {
	if !slices.ContainsFunc(Metrics, func(f Metric) bool { return f.Name == name }) {
		panic(fmt.Sprintf("worse: there is no figure %q", name))
	}
	o[name] = value
}

// recordDelays notes after which time each percent of the broadcasts that were heard had come.
func (o Outcome) recordDelays(delays []float64) {
	for percent := range 101 {
		o[delayOf(float64(percent))] = report.Quantile(delays, float64(percent)/100)
	}
	o.useDelays(1)
}

func delayOf(percent float64) string { return fmt.Sprintf("delay of %.0f %%", percent) }

// useDelays sets the figures for the fastest part of the broadcasts that were heard.
func (o Outcome) useDelays(part float64) {
	o[medianDelay.Name], o[p95Delay.Name] = o[delayOf(50*part)], o[delayOf(95*part)]
}

// AlignDelays makes the delays of this outcome those of as many broadcasts as were heard in another one, if that has fewer. To hear
// a broadcast late is not worse than to miss it.
func (o Outcome) AlignDelays(other Outcome) {
	if here, there := o[deliveryRate.Name], other[deliveryRate.Name]; here > there && there > 0 {
		o.useDelays(there / here)
	}
}

// Worse reports whether the figure of this library is worse than that of v0.7.0 by more than a third, and by more than
// its floor. A cluster that has fallen apart costs nothing, so costs do not count if only v0.7.0 has let that happen.
func (f Metric) Worse(ours, theirs Outcome) bool {
	a, hereToo := ours[f.Name]
	b, thereToo := theirs[f.Name]
	times := max(f.MinRatio, 4.0/3)
	switch {
	case min(ours[startupTime.Name], theirs[startupTime.Name]) >= startupTimeout.Seconds(): // the program works with neither
		return false
	case !hereToo || !thereToo, f.Cost && (recoveryTime.Worse(theirs, ours) || wrongEntries.Worse(theirs, ours) || unseenJoins.Worse(theirs, ours)):
		return false
	case f.HigherIsBetter:
		return a*times < b && b-a > f.MinDiff
	}
	return a > b*times && a-b > f.MinDiff
}
