package sim

import (
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// Experiment is a measurement. It is done for each library and seed, with the same faults.
type Experiment struct {
	Name        string
	Title       string
	Size, Spare int      // number of nodes at the start, and maximum number of later ones
	Preset      string   // of both libraries; "" is LAN
	Settings    []string // for both libraries
	Mixed       bool     // also with a cluster in which each library runs half of the nodes
	OnlyOurs    bool     // v0.7.0 cannot do it, or takes too long
	Unformed    bool     // Run starts the nodes
	Run         func(*Run)
	Rows        []Row
}

// Run is a run of an experiment.
type Run struct {
	*Cluster
	*Experiment
	Outcome
	Rand    *rand.Rand // the random source of the faults
	options ClusterOptions
}

// Variant is a library with a different configuration.
type Variant struct {
	Name     string   `json:"name"`
	Theirs   bool     `json:"theirs,omitempty"`
	Settings []string `json:"settings,omitempty"`
	Rejoin   bool     `json:"rejoin,omitempty"` // the program joins its seeds again and again
}

// tunedVariant is v0.7.0 with what its users do about its weaknesses: MetalLB, Antrea, Weaviate and Serf join their seeds
// again and again, others let new addresses replace dead nodes soon, and give suspects more time.
var tunedVariant = Variant{Name: Tuned, Theirs: true, Rejoin: true, Settings: []string{"DeadNodeReclaimTime=1s", "SuspicionMult=10"}}

// Variants returns the clusters that are compared.
func Variants() []Variant {
	return []Variant{{Name: Theirs, Theirs: true}, tunedVariant, {Name: Ours}, {Name: Mixed}}
}

// The names of the clusters that are compared. Any other name is that of a variant.
const (
	Theirs = "v0.7.0"
	Tuned  = "v0.7.0 as people run it"
	Ours   = "here"
	Mixed  = "half and half"
)

// Job is a run of an experiment with a library and a seed.
type Job struct {
	Experiment string  `json:"experiment"`
	Variant    Variant `json:"variant"`
	Seed       uint64  `json:"seed"`
}

// Outcome is the result of a job. It has single figures, and samples, of which those of all seeds are
// combined.
type Outcome struct {
	Experiment string               `json:"experiment"`
	Variant    string               `json:"variant"`
	Seed       uint64               `json:"seed"`
	Values     map[string]float64   `json:"values,omitempty"`
	Samples    map[string][]float64 `json:"samples,omitempty"`
	CPU        float64              `json:"cpu"`             // seconds
	Error      string               `json:"error,omitempty"` // the other figures are then invalid
}

// Do runs the job in a new synctest bubble. It writes the log lines of all nodes to log, unless
// that is nil. It calls tell with the outcome before the end of the bubble, since the bubble
// panics if goroutines remain.
func (j Job) Do(t *testing.T, e *Experiment, log io.Writer, deliver func(Outcome)) {
	options := ClusterOptions{Size: e.Size, Spare: e.Spare, Seed: j.Seed, Log: log, Library: ours.Library{}, Preset: e.Preset, Settings: slices.Concat(e.Settings, j.Variant.Settings), Rejoin: j.Variant.Rejoin}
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
	// Wait until the gossip about the joins has ended, and then for a random time of up to the
	// longest push/pull interval. With the reference, the exchanges of all nodes take place in
	// the same third of that interval. So the time until a cluster heals depends on the moment
	// within the interval.
	time.Sleep(10*time.Second + time.Duration(simnet.Random(r.Seed, "phase").Int64N(int64(90*time.Second))))
	r.Experiment.Run(r)
	return r.Check()
}

// Sample adds a figure to a list.
func (r *Run) Sample(key string, value float64) { r.Samples[key] = append(r.Samples[key], value) }

// Pick returns count different random nodes of those that ran at the start, and then the others.
func (r *Run) Pick(count int) (picked, others []int) {
	order := r.Rand.Perm(r.Size)
	slices.Sort(order[:count])
	return order[:count], order[count:]
}

// Deaths returns the number of reports since a time, by some nodes, that one of certain others has
// died or left.
func (r *Run) Deaths(since time.Duration, of, at []int) float64 {
	return float64(len(r.Changes(func(c Change) bool {
		return !c.Present && c.At >= since && c.Observer != c.Subject && slices.Contains(of, c.Subject) && slices.Contains(at, c.Observer)
	})))
}

// all returns the numbers of the nodes that ran at the start.
func (r *Run) all() []int {
	_, all := r.Pick(0)
	return all
}

// must panics if the set-up fails, which is an error of this package.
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
