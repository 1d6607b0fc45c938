//go:build linux

package kernel

// This file runs schedules, each on one cluster of every variant.

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// Options configure how schedules are run.
type Options struct {
	Size           int           // number of nodes in each cluster
	MaxClusters    int           // how many clusters may run concurrently
	Seed           uint64        // seed for choosing the affected nodes
	Warmup         time.Duration // time from the last join to the first fault
	StableFor      time.Duration // how long all views must stay correct at the end
	Timeout        time.Duration // how long to wait for convergence
	RejoinInterval time.Duration // how often the nodes of the rejoining variant join their seeds
	Logs           string        // directory for the nodes' logs; empty disables logging
}

// A variant is a library, and the way in which an application runs it.
type variant struct {
	title   string // the label in the report
	name    string // the label in the names of log files
	library string
	rejoins bool
}

var (
	plainVariant     = variant{title: "v0.7.0", name: "theirs", library: theirs.Library{}.Name()}
	rejoiningVariant = variant{title: "v0.7.0 rejoining", name: "rejoining", library: theirs.Library{}.Name(), rejoins: true}
	ourVariant       = variant{title: "this library", name: "ours", library: ours.Library{}.Name()}

	allVariants = []variant{plainVariant, rejoiningVariant, ourVariant}
	// libraryVariants has each library without a rejoin loop.
	libraryVariants = []variant{plainVariant, ourVariant}
)

// variants returns the variants on which the schedule runs. No goal depends on the rejoining
// variant, so the long schedules omit it, which saves a third of their time.
func (s *Schedule) variants() []variant {
	if s.Quick {
		return allVariants
	}
	return libraryVariants
}

// Outcome is the result of a schedule for one variant.
type Outcome struct {
	Err error // an [UnsupportedError] means that the fault could not be injected

	FalsePositives  []FalsePositive
	DetectionTimes  []time.Duration // time from each kill to the first report of the death
	ConvergenceTime time.Duration   // time from the last fault until all views stayed correct
	TimedOut        bool            // whether convergence took longer than Options.Timeout

	Before, After Usage // the highest usage of any node, before and after the fault

	// MaxTimerDelay is the longest delay of a timer in this process. Nodes wait 500 ms for an ack,
	// so a value close to that means the machine is too busy to tell the libraries' failures from
	// its own.
	MaxTimerDelay time.Duration
}

// Result is a schedule together with the outcome for each of its variants.
type Result struct {
	*Schedule
	outcomes map[variant]*Outcome
}

// Run runs the schedules and returns their results in the same order. It also passes each result to
// finished as soon as it is complete.
func Run(ctx context.Context, schedules []*Schedule, o Options, finished func(Result)) []Result {
	runOn := func(s *Schedule, v variant) Outcome {
		if ctx.Err() != nil {
			return Outcome{Err: ctx.Err()}
		}
		done, cancel := context.WithCancel(ctx)
		timerDelay := make(chan time.Duration)
		go func() { timerDelay <- measureTimerDelay(done) }()
		outcome := s.runOn(ctx, v, o)
		cancel()
		outcome.MaxTimerDelay = <-timerDelay
		return outcome
	}
	return runClusters(schedules, o.MaxClusters, runOn, finished)
}

// runClusters calls runOn for every variant of every schedule, with at most limit calls at a time.
// The calls start in order, so the clusters of a schedule meet about the same load on the machine.
func runClusters(schedules []*Schedule, limit int, runOn func(*Schedule, variant) Outcome, finished func(Result)) []Result {
	var results []Result
	var all sync.WaitGroup
	slots := make(chan struct{}, limit)
	for _, s := range schedules {
		result := Result{Schedule: s, outcomes: map[variant]*Outcome{}}
		var clusters sync.WaitGroup
		for _, v := range s.variants() {
			outcome := &Outcome{}
			result.outcomes[v] = outcome
			slots <- struct{}{}
			clusters.Go(func() {
				*outcome = runOn(s, v)
				<-slots
			})
		}
		results = append(results, result)
		all.Go(func() {
			clusters.Wait()
			finished(result)
		})
	}
	all.Wait()
	return results
}

// measureTimerDelay returns the longest delay of a timer that it observes until ctx is done.
func measureTimerDelay(ctx context.Context) (most time.Duration) {
	const period = 10 * time.Millisecond
	for ctx.Err() == nil {
		start := time.Now()
		time.Sleep(period)
		most = max(most, time.Since(start)-period)
	}
	return most
}

// clusterSpec returns the configuration of the schedule's cluster for a variant.
func (s *Schedule) clusterSpec(v variant, o Options) clusterSpec {
	spec := clusterSpec{library: v.library, size: o.Size, rand: simnet.Random(o.Seed, s.Name, s.For)}
	if v.rejoins {
		// The loops have their own random source, so that they do not change the faults.
		offsets := simnet.Random(o.Seed, s.Name, s.For, "rejoin")
		spec.newRejoinLoop = func() rejoinLoop { return newRejoinLoop(o.RejoinInterval, offsets) }
	}
	return spec
}

// runOn runs the schedule on a new cluster of the variant.
func (s *Schedule) runOn(ctx context.Context, v variant, o Options) (outcome Outcome) {
	spec := s.clusterSpec(v, o)
	if o.Logs != "" {
		file, err := os.Create(filepath.Join(o.Logs, s.Name+", "+s.For.String()+", "+v.name+".log"))
		if err != nil {
			return Outcome{Err: err}
		}
		defer file.Close()
		spec.logs = file
	}
	c, err := newCluster(ctx, spec)
	if err != nil {
		return Outcome{Err: err}
	}
	defer c.close()
	c.wait(o.Warmup)
	outcome.Before = c.maxUsage()
	s.fault(c, s.For)
	end := time.Now()
	outcome.TimedOut = !c.awaitConvergence(o.StableFor, o.Timeout)
	outcome.ConvergenceTime = max(0, c.convergedSince().Sub(end))
	outcome.After = c.maxUsage()
	outcome.FalsePositives, outcome.DetectionTimes = c.detectionStats()
	outcome.Err = c.err()
	return outcome
}
