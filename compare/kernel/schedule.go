//go:build linux

package kernel

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// A Schedule applies a fault to an idle cluster for some time.
type Schedule struct {
	Name  string
	For   time.Duration
	Quick bool // included in the quick run
	fault fault
}

// Schedules returns all schedules, for clusters of 24 nodes. The longest ones come first, to
// make the whole run shorter.
func Schedules() []*Schedule {
	const quick, long = true, false
	anything := random(restarts(1), restarts(8), moves(2), stops(1), stops(8), stops(16), starves(8),
		limitsFiles(8), parts(1), parts(12), unplugs(4), loses(25), loses(50), cuts(8), closesUDP(8),
		swallowsTCP, refusesTCP, delays(late, 0.25))
	const some = 30 * time.Second
	return []*Schedule{
		{"faults at random, draw 1", 15 * time.Minute, long, anything},
		{"faults at random, draw 2", 15 * time.Minute, long, anything},
		{"faults at random, draw 3", 15 * time.Minute, long, anything},
		{"faults at random, draw 4", 15 * time.Minute, long, anything},
		{"faults at random, draw 5", 15 * time.Minute, long, anything},
		{"faults at random, draw 6", 15 * time.Minute, long, anything},
		{"faults at random, draw 7", 15 * time.Minute, long, anything},
		{"faults at random, draw 8", 15 * time.Minute, long, anything},
		{"faults at random", 2 * time.Minute, quick, anything},
		{"halves parted", 90 * time.Second, quick, parts(12)},
		{"halves parted", 20 * time.Second, quick, parts(12)},
		{"1 node parted from the rest", 90 * time.Second, quick, parts(1)},
		{"1 node parted from the rest", 20 * time.Second, quick, parts(1)},
		{"8 nodes killed, one after the other", 16 * time.Second, quick, kills(8)},
		{"4 nodes restarted at new addresses", time.Second, quick, moves(4)},
		{"all nodes restarted", time.Second, quick, restarts(24)},
		{"1 node stopped", 5 * time.Second, long, stops(1)},
		{"1 node stopped", 40 * time.Second, quick, stops(1)},
		{"8 nodes stopped", 5 * time.Second, long, stops(8)},
		{"8 nodes stopped", 15 * time.Second, quick, stops(8)},
		{"8 nodes stopped", 40 * time.Second, long, stops(8)},
		{"16 nodes stopped", 5 * time.Second, quick, stops(16)},
		{"16 nodes stopped", 15 * time.Second, long, stops(16)},
		{"16 nodes stopped", 40 * time.Second, quick, stops(16)},
		{"8 nodes with 5 % of a processor", some, quick, starves(8)},
		{"all nodes with 5 % of a processor", some, long, starves(24)},
		{"8 nodes without file descriptors", some, quick, limitsFiles(8)},
		{"10 % of packets lost", some, long, loses(10)},
		{"25 % of packets lost", some, quick, loses(25)},
		{"40 % of packets lost", some, long, loses(40)},
		{"50 % of packets lost", some, quick, loses(50)},
		{"packets out of order, up to 100 ms late", some, quick, delays(late, 0)},
		{"half of all packets delivered twice", some, quick, delays(time.Millisecond, 0.5)},
		{"8 nodes cannot send to 8 others", some, quick, cuts(8)},
		{"4 network interfaces down", some, quick, unplugs(4)},
		{"UDP closed at 8 nodes", some, quick, closesUDP(8)},
		{"TCP closed", some, quick, refusesTCP},
		{"TCP black-holed", some, quick, swallowsTCP},
	}
}

const late = 100 * time.Millisecond

// Options configure the runs of schedules.
type Options struct {
	Size  int           // number of nodes in each cluster
	Seed  uint64        // for the choice of nodes
	Rest  time.Duration // time from the last join to the first fault
	Quiet time.Duration // time for which all views have to be right at the end
	Limit time.Duration // maximum time to wait for that
	Logs  string        // directory for the logs of the nodes; empty for none
}

// Outcome is the result of a schedule for one library.
type Outcome struct {
	Err error // an [Unavailable] fault is skipped

	FalseDeaths  int
	FirstReports []time.Duration // of a death, after each kill
	Right        time.Duration   // time from the last fault until all views were right and remained so
	NeverRight   bool            // not within the limit

	Before, After Usage // the maximum usage of a node
}

// Result is a schedule with its outcomes.
type Result struct {
	*Schedule
	Theirs, Ours Outcome
	// Late is the longest delay of a timer in this process. A node gives others 500 ms to
	// answer. If Late is near that, the machine is too busy to distinguish faults of the
	// libraries from its own.
	Late time.Duration
}

// Run runs the schedule with a cluster of each library at the same time.
func (s *Schedule) Run(ctx context.Context, o Options) Result {
	result := Result{Schedule: s}
	done, cancel := context.WithCancel(ctx)
	var timer, both sync.WaitGroup
	timer.Go(func() { result.Late = lateness(done) })
	both.Go(func() { result.Theirs = s.runOn(ctx, theirs.Library{}.Name(), o) })
	both.Go(func() { result.Ours = s.runOn(ctx, ours.Library{}.Name(), o) })
	both.Wait()
	cancel()
	timer.Wait()
	return result
}

// lateness returns the longest delay of a timer until the context is done.
func lateness(ctx context.Context) (most time.Duration) {
	const period = 10 * time.Millisecond
	for ctx.Err() == nil {
		start := time.Now()
		time.Sleep(period)
		most = max(most, time.Since(start)-period)
	}
	return most
}

func (s *Schedule) runOn(ctx context.Context, library string, o Options) (outcome Outcome) {
	var logs io.Writer
	if o.Logs != "" {
		file, err := os.Create(filepath.Join(o.Logs, s.Name+", "+s.For.String()+", "+library+".log"))
		if err != nil {
			return Outcome{Err: err}
		}
		defer file.Close()
		logs = file
	}
	c, err := newCluster(ctx, library, o.Size, simnet.Random(o.Seed, s.Name, s.For), logs)
	if err != nil {
		return Outcome{Err: err}
	}
	defer c.close()
	c.wait(o.Rest)
	outcome.Before = c.mostUsed()
	s.fault(c, s.For)
	end := time.Now()
	outcome.NeverRight = !c.awaitRight(o.Quiet, o.Limit)
	outcome.Right = max(0, c.right().Sub(end))
	outcome.After = c.mostUsed()
	outcome.FalseDeaths, outcome.FirstReports = c.figures()
	outcome.Err = c.err()
	return outcome
}
