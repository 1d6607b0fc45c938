package worse

import (
	"fmt"
	"slices"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// A Figure is something that a user would notice.
type Figure struct {
	Name  string
	Floor float64 // a smaller difference does not matter
	Times float64 // nor a smaller factor, if that is more than a third
	More  bool    // more is better
	Cost  bool    // it is a price, and no result
	Harm  bool    // it is mostly 0, and counts also if it is worse in few runs
}

// Figures are all that a run measures. One that a program does not have, such as a share of messages that it does not
// send, is left out.
var Figures = []Figure{
	{Name: "could not be created", Floor: 0.5},
	forming,
	{Name: "join: until all see it, s", Floor: 1},
	{Name: "leave: until all see it, s", Floor: 1},
	{Name: "update: until all see it, s", Floor: 1},
	{Name: "killed process: until all see it, s", Floor: 3},
	{Name: "lost machine: until all see it, s", Floor: 3},
	{Name: "crash of many: until all see it, s", Floor: 3},
	healing,
	{Name: "false deaths", Floor: 2, Harm: true},
	wrongEntries,
	{Name: "wrong entries at the end, %", Floor: 1, Harm: true},
	{Name: "nodes whose events differ from Members, %", Floor: 5, Harm: true},
	{Name: "events per node", Floor: 10, Cost: true},

	heardShare,
	{Name: "broadcasts: missed, %", Floor: 1},
	{Name: "broadcasts: heard by the worst-off member, %", Floor: 5, More: true},
	{Name: "broadcasts: members that hear nothing, %", Floor: 5},
	usualDelay,
	longDelay,
	{Name: "broadcast just before Join: heard by, %", Floor: 10, More: true},
	{Name: "broadcast just after Join: heard by, %", Floor: 10, More: true},
	{Name: "broadcast just before Leave: heard by, %", Floor: 10, More: true},
	{Name: "visits: broadcasts just after Join that nobody heard, %", Floor: 1},
	{Name: "visits: broadcasts just before Leave that nobody heard, %", Floor: 1},
	{Name: "visits: SendBestEffort just before Leave that was lost, %", Floor: 1},
	{Name: unseen.Name, Floor: 1},
	{Name: "visits: not seen by all 2 s after Leave, %", Floor: 1},
	{Name: "states of other programs, per node and minute", Floor: 1, More: true},
	{Name: "SendReliable: arrived, %", Floor: 3, More: true},
	{Name: "SendReliable: lost, %", Floor: 1},
	{Name: "SendBestEffort: arrived, %", Floor: 3, More: true},
	{Name: "SendBestEffort: lost, %", Floor: 2},

	{Name: "traffic: packets per node and second", Floor: 5, Cost: true},
	{Name: "traffic: bytes per node and second", Floor: 1000, Cost: true},
	{Name: "processor time per node, %", Floor: 0.1, Cost: true},
	{Name: "memory per node, KB", Floor: 300, Cost: true},
	{Name: "goroutines per node", Floor: 10, Cost: true},
	{Name: "warnings and errors in the log, per node", Floor: 10, Cost: true},

	{Name: "Join: longest call, s", Floor: 0.5},
	{Name: "Leave: longest call, s", Floor: 4},
	{Name: "Leave of all at once: longest call, s", Floor: 2},
	{Name: "UpdateNode: longest call, s", Floor: 0.5},
	{Name: "SendReliable: longest call, s", Floor: 0.5},
	{Name: "Ping: longest call, s", Floor: 0.5},
	{Name: "Shutdown: longest call, s", Floor: 0.5},
	{Name: "Join: errors, %", Floor: 5},
	{Name: "Leave: errors, %", Floor: 5},
	{Name: "UpdateNode: errors, %", Floor: 5},
	{Name: "SendReliable: errors, %", Floor: 5},
	{Name: "Ping: errors, %", Floor: 5},
	{Name: "Shutdown: errors, %", Floor: 5},
}

// These show whether there was a cluster, and whether it held together while its costs were measured.
var (
	forming      = Figure{Name: "start: until all see all, s", Floor: 1}
	healing      = Figure{Name: "after the faults: until all see all, s", Floor: 3}
	wrongEntries = Figure{Name: "wrong entries after the faults, %", Floor: 2, Harm: true}
	unseen       = Figure{Name: "visits: not seen by all 2 s after Join, %", Floor: 90} // hardly anybody can join
)

// How many broadcasts are heard, and when.
var (
	heardShare = Figure{Name: "broadcasts: heard, %", Floor: 3, More: true}
	usualDelay = Figure{Name: "broadcasts: until heard, median, s", Floor: 0.5}
	longDelay  = Figure{Name: "broadcasts: until heard, 95 %, s", Floor: 1}
)

// Outcome has the figures of a run, by their names.
type Outcome map[string]float64

// note adds a figure.
func (o Outcome) note(name string, value float64) {
	if !slices.ContainsFunc(Figures, func(f Figure) bool { return f.Name == name }) {
		panic(fmt.Sprintf("worse: there is no figure %q", name))
	}
	o[name] = value
}

// noteDelays notes after which time each percent of the broadcasts that were heard had come.
func (o Outcome) noteDelays(delays []float64) {
	for percent := range 101 {
		o[delayOf(float64(percent))] = report.Quantile(delays, float64(percent)/100)
	}
	o.useDelays(1)
}

func delayOf(percent float64) string { return fmt.Sprintf("delay of %.0f %%", percent) }

// useDelays sets the figures for the fastest part of the broadcasts that were heard.
func (o Outcome) useDelays(part float64) {
	o[usualDelay.Name], o[longDelay.Name] = o[delayOf(50*part)], o[delayOf(95*part)]
}

// Level makes the delays of this outcome those of as many broadcasts as were heard in another one, if that has fewer. To hear
// a broadcast late is not worse than to miss it.
func (o Outcome) Level(other Outcome) {
	if here, there := o[heardShare.Name], other[heardShare.Name]; here > there && there > 0 {
		o.useDelays(there / here)
	}
}

// Worse reports whether the figure of this library is worse than that of v0.7.0 by more than a third, and by more than
// its floor. A cluster that has fallen apart costs nothing, so costs do not count if only v0.7.0 has let that happen.
func (f Figure) Worse(ours, theirs Outcome) bool {
	a, hereToo := ours[f.Name]
	b, thereToo := theirs[f.Name]
	times := max(f.Times, 4.0/3)
	switch {
	case min(ours[forming.Name], theirs[forming.Name]) >= longestStart.Seconds(): // the program works with neither
		return false
	case !hereToo || !thereToo, f.Cost && (healing.Worse(theirs, ours) || wrongEntries.Worse(theirs, ours) || unseen.Worse(theirs, ours)):
		return false
	case f.More:
		return a*times < b && b-a > f.Floor
	}
	return a > b*times && a-b > f.Floor
}
