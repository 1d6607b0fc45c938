package sim

import (
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/report"
)

// Part is a part of this library that v0.7.0 does not have. It can be turned off separately.
type Part struct {
	Name  string
	Title string
	Off   string // the setting that turns it off
	Only  string // the only measure for it, if any, as experiment and key
	Large bool   // it is measured with 1,250 nodes as well, since it seems to be worth little in small clusters
}

// Measure is a figure that shows the effect of parts.
type Measure struct{ Experiment, Key, Title string }

// DetectorParts are the parts of the failure detector.
var DetectorParts = []Part{
	{Name: "self-check", Title: "self-check before a verdict", Off: "without=selfCheck"},
	{Name: "final-probe", Title: "last question to a suspect", Off: "without=finalProbe", Large: true},
	{Name: "witnesses", Title: "who only heard of a suspicion has more time", Off: "without=witnesses", Large: true},
	{Name: "turns", Title: "members are probed in turns", Off: "without=probeRing"},
	{Name: "repeat", Title: "unanswered pings are repeated", Off: "without=repeatedPing"},
	{Name: "stall", Title: "stall guard", Off: "without=stallGuard"},
	{Name: "accusers", Title: "untrusted accusers are not believed", Off: "without=accuserCheck"},
	{Name: "resync", Title: "full exchange after being cut off", Off: "without=resync", Large: true},
	{Name: "healing", Title: "lost nodes are looked for", Off: "ReconnectInterval=0s"},
	{Name: "address", Title: "address check", Off: "without=addressCheck"},
	{Name: "tombstones", Title: "tombstones of removed nodes", Off: "without=tombstones"},
}

// DetectorMeasures are the figures for them, each for one type of fault.
var DetectorMeasures = []Measure{
	{"kill", "slowest", "one killed: seconds until the first report, slowest of 25"},
	{"stall-32", "fp", "32 nodes stall 32.8 s: false deaths"},
	{"stall-mult2", "fp", "32 nodes stall 16.4 s, mult 2: false deaths"},
	{"flip-flop", "fp", "one flaps: false deaths"},
	{"lossy", "views-changed", "one loses 80 %: views changed per node"},
	{"loss", "bytes", "25 % loss: bytes per node-second"},
	{"unheard", "fp", "16 lose 60 % of what they send: false deaths"},
	{"overload-256", "whole", "slow processors, all join: seconds until whole"},
	{"overload-loss", "whole", "slow processors, 25 % loss: seconds until whole"},
	{"overload-half", "whole", "slow processors, half stopped: seconds until whole"},
	{"alone", "false-deaths", "one cut off for 2 min: false deaths after"},
	{"alone-short", "whole", "one cut off for 20 s: seconds until whole"},
	{"split", "whole", "halves for 2 min: seconds until whole"},
	{"deaf", "whole", "one deaf for 60 s: seconds until whole"},
	{"churn", "wrong-60", "churn: wrong entries after 60 s"},
	{"ghost", "ghosts", "one back after a death: dead raised again"},
	{"large-1250", "killed", "one of 1,250 killed: seconds until all know"},
	{"large-1250", "kill-packets", "the same: packets of a node meanwhile"},
}

// ForDetectorParts returns the experiments that the parts need: those of the detector, and some in which refutations are lost
// or late.
func ForDetectorParts() []*Experiment {
	late := slices.DeleteFunc(Scale(), func(e *Experiment) bool {
		return !slices.ContainsFunc(DetectorMeasures, func(m Measure) bool { return m.Experiment == e.Name })
	})
	return slices.Concat(Detector(), late, []*Experiment{{Name: "unheard", Size: 64, Run: unheard}})
}

// unheard lets a quarter of the nodes lose most of what they send, and so their refutations.
func unheard(r *Run) {
	start := r.Net.Now()
	ill, _ := r.Pick(r.Size / 4)
	for _, i := range ill {
		r.Endpoint(i).SetLoss(0, 0.6)
	}
	time.Sleep(2 * time.Minute)
	r.Values["fp"] = r.Deaths(start, r.all(), r.all())
}

// ScaleParts are the parts for large clusters. Each has a figure that shows its effect best.
var ScaleParts = []Part{
	{Name: "digests", Title: "digests of views", Off: "without=viewDigests", Only: "repair-128 p99"},
	{Name: "deltas", Title: "delta exchanges", Off: "without=deltaExchange", Only: "quiet-128 stream-bytes"},
	{Name: "catch-up", Title: "asking again after a mass join", Off: "without=catchUp", Only: "join-256 whole"},
	{Name: "lists", Title: "little gossip about what a list brought", Off: "without=quietLists", Only: "join-256 cpu"},
	{Name: "echoes", Title: "news stops when it comes back", Off: "without=feedback", Only: "join-256 cpu"},
	{Name: "bursts", Title: "several packets in a round of gossip", Off: "GossipBurst=1", Only: "broadcast-200 delivered5"},
}

// ScaleMeasures are these figures.
var ScaleMeasures = []Measure{
	{"repair-128", "p99", "news lost on the way to one of 128 nodes: seconds until it is right, p99"},
	{"quiet-128", "stream-bytes", "128 nodes at rest: bytes on streams per node-second"},
	{"join-256", "whole", "256 nodes join at once: seconds until whole"},
	{"join-256", "cpu", "the same: CPU for the first minute in seconds"},
	{"broadcast-200", "delivered5", "200 broadcasts a second: % delivered within 5 s"},
}

func without(part string) string { return "no-" + part }

func isPartVariant(name string) bool { return strings.HasPrefix(name, "no-") }

// PartJobs returns the jobs that measure the effects of parts: with all of them, and with all except one.
func PartJobs(parts []Part, measures []Measure, seed uint64) []Job {
	var jobs []Job
	for _, p := range parts {
		for _, m := range measures {
			if p.Only != "" && p.Only != m.Experiment+" "+m.Key || m.Experiment == "large-1250" && !p.Large {
				continue
			}
			for _, v := range []Variant{{Name: without(p.Name), Settings: []string{p.Off}}, {Name: Ours}} {
				if !slices.ContainsFunc(jobs, func(j Job) bool { return j.Experiment == m.Experiment && j.Variant.Name == v.Name }) {
					jobs = append(jobs, Job{m.Experiment, v, seed})
				}
			}
		}
	}
	return jobs
}

// PartTable returns the effect of turning off each part.
func PartTable(parts []Part, measures []Measure, outcomes []Outcome) string {
	head := []string{"switched off"}
	for _, m := range measures {
		head = append(head, m.Title)
	}
	line := func(title, variant string) []string {
		cells := []string{title}
		for _, m := range measures {
			cells = append(cells, Row{Key: m.Key}.figure(m.Experiment, variant, outcomes).String())
		}
		return cells
	}
	rows := [][]string{head, line("nothing", Ours)}
	for _, p := range parts {
		rows = append(rows, line(p.Title, without(p.Name)))
	}
	return report.Table(1, rows...)
}
