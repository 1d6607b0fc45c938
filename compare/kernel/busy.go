//go:build linux

package kernel

// This file runs the experiment in which a process is killed while all nodes have busy CPUs.

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// A Load is a cluster size together with the number of computing goroutines in each process.
type Load struct{ Size, NumGoroutines int }

func (l Load) String() string {
	return fmt.Sprintf("%d nodes, %d goroutines each", l.Size, l.NumGoroutines)
}

// BusyOptions configure [RunBusy].
type BusyOptions struct {
	Loads      []Load
	NumRuns    int           // number of runs of each load
	Seed       uint64        // seed for choosing the killed nodes
	Warmup     time.Duration // time from the last join until the load starts
	BeforeKill time.Duration // how long the load lasts before the kill
	AfterKill  time.Duration // how long the load lasts after the kill
}

// A BusyRun is one run of a load on a cluster of one library.
type BusyRun struct {
	load    Load
	number  int // the number of the run among those of its load, starting at 1
	variant variant
	cpu     int // the CPU to which all processes are pinned
	busyOutcome
}

// busyOutcome is what a [BusyRun] measures.
type busyOutcome struct {
	Err error // why the run has no result

	numListingAtKill  int           // survivors that listed the victim when it was killed
	numListingAtEnd   int           // survivors that listed the victim when the run ended
	removalTime       time.Duration // time from the kill to the last removal of the victim
	numFalsePositives int
	cpuWaits          []float64     // samples of how long a runnable goroutine waited, in seconds
	maxTimerDelay     time.Duration // the longest delay of a timer in this process
}

// RunBusy runs each load on a cluster of each library concurrently, and passes each run to finished
// when both clusters are gone. A failed run does not stop the remaining runs.
func RunBusy(ctx context.Context, o BusyOptions, finished func(BusyRun)) ([]BusyRun, error) {
	cpus, err := chooseCPUs(len(libraryVariants))
	if err != nil {
		return nil, err
	}
	runs := planBusyRuns(o, cpus)
	for pair := range slices.Chunk(runs, len(cpus)) {
		var clusters sync.WaitGroup
		for i, r := range pair {
			clusters.Go(func() { pair[i].busyOutcome = r.measure(ctx, o) })
		}
		clusters.Wait()
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		for _, r := range pair {
			finished(r)
		}
	}
	return runs, nil
}

// chooseCPUs returns count CPUs to which processes can be pinned.
func chooseCPUs(count int) (cpus []int, err error) {
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return nil, err
	}
	if allowed.Count() < count {
		return nil, fmt.Errorf("too few CPUs: %d; each of the %d clusters needs its own", allowed.Count(), count)
	}
	for cpu := 0; len(cpus) < count; cpu++ {
		if allowed.IsSet(cpu) {
			cpus = append(cpus, cpu)
		}
	}
	return cpus, run("", "taskset", "-c", strconv.Itoa(cpus[0]), "true")
}

// planBusyRuns returns the runs in the order in which they start. The loads alternate and the
// libraries swap CPUs, so that a disturbance of the machine does not affect all runs of one figure.
func planBusyRuns(o BusyOptions, cpus []int) (runs []BusyRun) {
	for round := range o.NumRuns {
		for i, load := range o.Loads {
			for j, v := range libraryVariants {
				runs = append(runs, BusyRun{load: load, number: round + 1, variant: v, cpu: cpus[(round+i+j)%len(cpus)]})
			}
		}
	}
	return runs
}

// measure performs the run on a new cluster. It does not request anything from a process once the
// load has started, because the response could take many seconds.
func (r BusyRun) measure(ctx context.Context, o BusyOptions) (outcome busyOutcome) {
	c, err := newCluster(ctx, clusterSpec{
		library: r.variant.library,
		size:    r.load.Size,
		rand:    simnet.Random(o.Seed, r.load, r.number),
		wrapper: []string{"taskset", "-c", strconv.Itoa(r.cpu), "env", "GOMAXPROCS=1"},
	})
	if err != nil {
		return busyOutcome{Err: err}
	}
	defer c.close()
	c.wait(o.Warmup)
	for _, p := range c.processes {
		_, err := fmt.Fprintln(p.input, loadPrefix+strconv.Itoa(r.load.NumGoroutines))
		c.fail(err)
	}
	c.wait(o.BeforeKill)

	victim := c.rand.IntN(c.size)
	killedAt := time.Now()
	afterKill, cancel := context.WithTimeout(ctx, o.AfterKill)
	defer cancel()
	c.kill(victim)
	outcome.numListingAtKill, _ = c.removalStats(victim)
	outcome.maxTimerDelay = measureTimerDelay(afterKill) // returns when the run is over

	numListing, lastRemovedAt := c.removalStats(victim)
	falsePositives, _ := c.detectionStats()
	outcome.numListingAtEnd = numListing
	outcome.removalTime = max(0, lastRemovedAt.Sub(killedAt))
	outcome.numFalsePositives = len(falsePositives)
	outcome.cpuWaits = c.recordedCPUWaits()
	outcome.Err = c.err()
	return outcome
}

func (c *Cluster) recordCPUWait(wait time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cpuWaits = append(c.cpuWaits, wait.Seconds())
}

func (c *Cluster) recordedCPUWaits() []float64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.cpuWaits)
}
