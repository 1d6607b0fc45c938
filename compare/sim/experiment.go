package sim

// This file defines experiments and variants, and runs an experiment in a synctest bubble.

import (
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// Experiment is a measurement that is run for each library and seed with the same faults.
type Experiment struct {
	Name        string
	Title       string
	Size, Spare int              // initial number of nodes, and maximum number added later
	Preset      string           // applied to both libraries; "" means LAN
	Settings    []string         // applied to both libraries
	Profile     *cluster.Profile // the host profile of every node; may be nil
	Mixed       bool             // also run a cluster with half of the nodes on each library
	OnlyOurs    bool             // v0.7.0 lacks the feature or takes too long
	Unformed    bool             // Run forms the cluster itself
	Run         func(*Run)
	Rows        []Row

	// Program, if set, is the package of a worker that takes the place of Run. It embeds an
	// application that imports hashicorp/memberlist, so it is built once with each library.
	Program string
}

// Run is a single run of an experiment.
type Run struct {
	*Cluster
	*Experiment
	Outcome
	Rand    *rand.Rand // random source for the faults
	options ClusterOptions
}

// Variant is a library with a particular configuration.
type Variant struct {
	Name     string   `json:"name"` // identifies the variant in flags and in the JSON results
	Title    string   `json:"-"`    // the variant's label in the tables
	Theirs   bool     `json:"theirs,omitempty"`
	Settings []string `json:"settings,omitempty"`
	Rejoin   bool     `json:"rejoin,omitempty"` // rejoin the seed nodes periodically
}

// tunedVariant is v0.7.0 with the workarounds that its users apply. MetalLB, Antrea and Weaviate
// rejoin their seed nodes periodically; other users let a new address replace a dead node early, and
// lengthen the suspicion timeout.
var tunedVariant = Variant{Name: Tuned, Title: "v0.7.0, tuned", Theirs: true, Rejoin: true, Settings: []string{"DeadNodeReclaimTime=1s", "SuspicionMult=10"}}

// Variants returns the standard variants.
func Variants() []Variant {
	return []Variant{
		{Name: Theirs, Title: "v0.7.0", Theirs: true},
		tunedVariant,
		{Name: Ours, Title: "This library"},
		{Name: Mixed, Title: "Mixed"},
	}
}

// The names of the standard variants. Any other name denotes a custom variant.
const (
	Theirs = "v0.7.0"
	Tuned  = "v0.7.0 as people run it"
	Ours   = "here"
	Mixed  = "half and half"
)

// Job identifies a run of an experiment with one variant and one seed.
type Job struct {
	Experiment string  `json:"experiment"`
	Variant    Variant `json:"variant"`
	Seed       uint64  `json:"seed"`
}

// Outcome is the result of a job. It holds single values, and samples that are pooled across all
// seeds.
type Outcome struct {
	Experiment string               `json:"experiment"`
	Variant    string               `json:"variant"`
	Seed       uint64               `json:"seed"`
	Commit     string               `json:"commit,omitempty"` // the commit at which the job ran
	Values     map[string]float64   `json:"values,omitempty"`
	Samples    map[string][]float64 `json:"samples,omitempty"`
	CPU        float64              `json:"cpu"`             // in seconds
	Error      string               `json:"error,omitempty"` // if set, the results are invalid
}

// Do runs the job in a new synctest bubble and writes the log lines of all nodes to log, which may
// be nil. It calls deliver with the outcome before the bubble ends, because the bubble panics if
// goroutines remain.
func (j Job) Do(t *testing.T, e *Experiment, log io.Writer, deliver func(Outcome)) {
	options := ClusterOptions{Size: e.Size, Spare: e.Spare, Seed: j.Seed, Log: log, Library: ours.Library{}, Preset: e.Preset, Profile: e.Profile, Settings: slices.Concat(e.Settings, j.Variant.Settings), Rejoin: j.Variant.Rejoin}
	switch {
	case j.Variant.Theirs:
		options.Library = theirs.Library{}
	case j.Variant.Name == Mixed:
		options.Library, options.Other = theirs.Library{}, ours.Library{}
	}
	r := &Run{Experiment: e, Rand: simnet.Random(j.Seed, e.Name), options: options, Outcome: Outcome{
		Experiment: j.Experiment, Variant: j.Variant.Name, Seed: j.Seed,
		Values: map[string]float64{}, Samples: map[string][]float64{},
	}}
	synctest.Test(t, func(*testing.T) {
		started := report.ProcessTime()
		if err := r.execute(); err != nil {
			r.Error = err.Error()
		}
		r.CPU = (report.ProcessTime() - started).Seconds()
		deliver(r.Outcome)
	})
}

// execute forms the cluster unless the experiment does so itself, and runs the experiment.
func (r *Run) execute() error {
	if r.Unformed {
		r.Experiment.Run(r)
		return nil
	}
	r.Cluster = NewCluster(r.options)
	defer r.Close()
	if err := r.Form(); err != nil {
		return err
	}
	// Wait for the gossip about the joins to end, and then for a random time of up to the longest
	// push/pull interval. With v0.7.0, all nodes push/pull in the same third of that interval, so
	// the time that a cluster takes to heal depends on the phase of the fault.
	time.Sleep(10*time.Second + time.Duration(simnet.Random(r.Seed, "phase").Int64N(int64(90*time.Second))))
	r.Experiment.Run(r)
	return r.Check()
}

// Sample appends a value to the samples with the given key.
func (r *Run) Sample(key string, value float64) { r.Samples[key] = append(r.Samples[key], value) }

// Pick chooses count distinct nodes at random from the initial nodes, and also returns the rest.
func (r *Run) Pick(count int) (picked, others []int) {
	order := r.Rand.Perm(r.Size)
	slices.Sort(order[:count])
	return order[:count], order[count:]
}

// Deaths counts the events since the given time in which a node in at reported that another node in
// of had failed or left.
func (r *Run) Deaths(since time.Duration, of, at []int) float64 {
	return float64(len(r.Changes(func(c Change) bool {
		return !c.Present && c.At >= since && c.Observer != c.Subject && slices.Contains(of, c.Subject) && slices.Contains(at, c.Observer)
	})))
}

// all returns the numbers of the initial nodes.
func (r *Run) all() []int {
	_, all := r.Pick(0)
	return all
}

// must panics if setup fails, which indicates a bug in this package.
func must(err error) {
	if err != nil {
		panic(fmt.Sprintf("sim: %v", err))
	}
}

// notReached is the result for an event that did not happen during the observation.
const notReached = -1

// seconds returns a duration in seconds, or notReached.
func seconds(d time.Duration, reached bool) float64 {
	if !reached {
		return notReached
	}
	return d.Seconds()
}
