package slowlink

// This file measures how long a return takes with this library and with v0.7.0, for several cluster
// sizes, user states and links. It runs only with the flag -grid.

import (
	"flag"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

var (
	numGridRuns = flag.Int("grid", 0, "measure each cell of the grid this many times")
	gridFilter  = flag.String("cells", "", "measure only the rows that match this regular expression")
)

const (
	gridLimit      = 10 * time.Minute // for one return
	rejoinInterval = 30 * time.Second // of a node that misses members and runs v0.7.0
)

// cell is one situation of the grid. The link of the last node is slow, unless kbits is 0.
type cell struct {
	fault    string // "restart", "outage" (90 s), "blip" (20 s), "halves" or "thirds" (90 s)
	numNodes int
	stateKB  int
	kbits    int
	variant  string // "", "label", "reconcile", "mixed", "bloat" (long queues) or "all" (links are slow)
}

var grid = []cell{
	{"restart", 3, 75, 128, ""},
	{"restart", 3, 75, 128, "reconcile"},
	{"restart", 8, 200, 256, "bloat"},
	{"restart", 8, 200, 256, "label"},
	{"restart", 8, 200, 256, "mixed"},
	{"restart", 3, 120, 128, "mixed"},
	{"restart", 7, 250, 256, "mixed"},
	{"restart", 5, 1000, 1000, "all"},
	{"restart", 12, 130, 128, "bloat"},
	{"restart", 24, 1000, 2000, ""},
	{"restart", 8, 4000, 0, ""},
	{"outage", 3, 1, 128, ""},
	{"outage", 3, 75, 128, "all"},
	{"outage", 6, 100, 256, ""},
	{"outage", 6, 200, 256, "bloat"},
	{"outage", 6, 200, 256, "label"},
	{"outage", 6, 200, 256, "reconcile"},
	{"outage", 6, 200, 256, "mixed"},
	{"outage", 24, 1000, 2000, "label"},
	{"outage", 5, 1, 0, ""},
	{"outage", 5, 1, 0, "mixed"},
	{"outage", 5, 4000, 0, "label"},
	{"outage", 24, 30, 0, ""},
	{"blip", 6, 200, 256, ""},
	{"blip", 5, 1, 0, ""},
	{"halves", 8, 100, 256, ""},
	{"halves", 8, 100, 256, "all"},
	{"halves", 8, 30, 0, "mixed"},
	{"halves", 8, 30, 0, "reconcile"},
	{"halves", 24, 30, 0, ""},
	{"thirds", 3, 50, 128, "all"},
	{"thirds", 9, 400, 1000, "all"},
	{"thirds", 9, 150, 256, "bloat"},
	{"thirds", 12, 4000, 0, "label"},
}

// TestGrid prints the median and the maximum of the seconds until all member lists are whole, and
// until all user states are equal too. It also prints the median number of user states that the
// last node has sent by then, and the number of runs in which its first Join fails.
func TestGrid(t *testing.T) {
	if *numGridRuns == 0 {
		t.Skip("needs the flag -grid")
	}
	filter := regexp.MustCompile(*gridFilter)
	for _, c := range grid {
		for _, library := range []node.Library{theirs.Library{}, ours.Library{}} {
			row := fmt.Sprintf("%-7s n=%-2d %4d kB %4d kbit/s %-9s %-6s",
				c.fault, c.numNodes, c.stateKB, c.kbits, c.variant, library.Name())
			if !filter.MatchString(row) {
				continue
			}
			var lists, states, copies []float64
			numFailed := 0
			for seed := range uint64(*numGridRuns) {
				synctest.Test(t, func(t *testing.T) {
					r := c.run(t, library, seed)
					lists = append(lists, r.lists.Seconds())
					states = append(states, r.states.Seconds())
					copies = append(copies, r.copies)
					if r.hasJoinFailed {
						numFailed++
					}
				})
			}
			fmt.Printf("%s lists %5.1f /%5.1f  states %5.1f /%5.1f  copies %4.1f  failed joins %d\n", row,
				median(lists), slices.Max(lists), median(states), slices.Max(states), median(copies), numFailed)
		}
	}
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// gridResult is the result of one run of a cell.
type gridResult struct {
	lists, states time.Duration
	copies        float64
	hasJoinFailed bool
}

// gridRun is one run of a cell.
type gridRun struct {
	cell
	*cluster.Cluster[*bitSet]
	t       *testing.T
	library node.Library
}

func (c cell) run(t *testing.T, library node.Library, seed uint64) (result gridResult) {
	conditions := simnet.LAN()
	conditions.FairLinks = c.variant != "bloat"
	options := cluster.Options{Conditions: conditions, Seed: seed, Profile: cluster.UDP}
	r := gridRun{cell: c, Cluster: cluster.New[*bitSet](options), t: t, library: library}
	defer r.Close()
	for i := range c.numNodes {
		_, err := r.start(i, netip.AddrPort{}).Join(r.Addr(0))
		require.NoError(t, err)
	}
	time.Sleep(30 * time.Second)

	wanted := r.applyFault()
	last := r.Node(c.numNodes - 1)
	sentBefore := last.Endpoint.Traffic().StreamBytes
	joinErr := make(chan error, 1)
	r.Go(func() { r.rejoin(last, seed, joinErr) })
	if c.fault == "thirds" {
		r.Go(func() { r.rejoin(r.Node(c.numNodes/2), seed+1, make(chan error, 1)) })
	}
	lags := func(p *cluster.Process[*bitSet]) bool { return p.App.bits.Load() != wanted }
	missesMember := func(p *cluster.Process[*bitSet]) bool { return p.NumMembers() < c.numNodes }
	const step = 100 * time.Millisecond
	result.lists, _ = cluster.Until(gridLimit, step, func() bool { return !slices.ContainsFunc(r.Running(), missesMember) })
	rest, _ := cluster.Until(gridLimit-result.lists, step, func() bool {
		return !slices.ContainsFunc(r.Running(), missesMember) && !slices.ContainsFunc(r.Running(), lags)
	})
	result.states = result.lists + rest
	result.copies = float64(last.Endpoint.Traffic().StreamBytes-sentBefore) / float64(last.App.size)
	result.hasJoinFailed = <-joinErr != nil
	return result
}

// start starts a node with an empty user state.
func (r gridRun) start(number int, addr netip.AddrPort) *cluster.Process[*bitSet] {
	p, err := r.Start(number, addr, func(p *cluster.Process[*bitSet], o *node.Options) {
		p.Library = r.library
		if r.variant == "mixed" && number%2 == 0 {
			p.Library = theirs.Library{}
		}
		p.App = &bitSet{size: r.stateKB * 1000}
		o.Name = fmt.Sprint("n", number)
		o.Delegate = p.App
		o.EnableCompression = false
		if r.variant == "label" {
			o.Label = "grid"
		}
		o.Adjust = func(config any) {
			if cfg, isOurs := config.(*memberlist.Config); isOurs && r.variant == "reconcile" {
				cfg.Delegate = p.App.broadcaster()
			}
		}
		if number == r.numNodes-1 || r.variant == "all" {
			o.Endpoint.SetBandwidth(r.kbits * 1000)
		}
	})
	require.NoError(r.t, err)
	return p
}

// applyFault returns at the end of the fault. Each side then has its own user state, apart from a
// restarted node. The result is the union of those states.
func (r gridRun) applyFault() (wanted uint32) {
	last := r.numNodes - 1
	if r.fault == "restart" {
		addr := r.Node(last).Addr
		require.NoError(r.t, r.Kill(last))
		time.Sleep(12 * time.Second)
		for _, p := range r.Running() {
			p.App.bits.Store(1)
		}
		r.start(last, addr)
		return 1
	}
	side := func(number int) int { return number / last }
	if numSides := map[string]int{"halves": 2, "thirds": 3}[r.fault]; numSides > 0 {
		side = func(number int) int { return numSides * number / r.numNodes }
	}
	r.Partition(side)
	time.Sleep(20 * time.Second)
	if r.fault != "blip" {
		time.Sleep(70 * time.Second)
	}
	for _, p := range r.Running() {
		p.App.bits.Store(1 << side(p.Number))
		wanted |= p.App.bits.Load()
	}
	r.Heal()
	return wanted
}

// rejoin makes the calls to Join, and sends the result of the one after a restart, or nil, to
// firstErr. Further calls follow only if that one has failed, or if the node runs v0.7.0.
func (r gridRun) rejoin(p *cluster.Process[*bitSet], seed uint64, firstErr chan<- error) {
	var err error
	if r.fault == "restart" {
		time.Sleep(time.Duration(seed%3) * time.Second)
		_, err = p.Join(r.Addr(0), r.Addr(1), r.Addr(min(2, r.numNodes-2)))
	}
	firstErr <- err
	if _, isLegacy := p.Library.(theirs.Library); !isLegacy && err == nil {
		return
	}
	for r.Sleep(time.Duration(seed) * 7 * time.Second % rejoinInterval); p.IsRunning(); r.Sleep(rejoinInterval) {
		if err != nil || p.NumMembers() < r.numNodes {
			_, err = p.Join(r.Addr(0))
		}
	}
}

// broadcaster returns a delegate that reconciles the set. A message holds its turn and the sender's
// bits, and is as long as a user state if the receiver lacks any of them.
func (s *bitSet) broadcaster() *memberlist.Broadcaster {
	return &memberlist.Broadcaster{
		State: func() []byte { return s.LocalState(false) },
		Merge: func(state []byte) { s.MergeRemoteState(state, false) },
		Reconcile: func(msg []byte) (reply []byte, unsent bool, err error) {
			bits := byte(s.bits.Load())
			if msg == nil {
				return []byte{0, bits}, false, nil
			}
			if len(msg) > 2 {
				unsent = msg[1]&^byte(s.bits.Or(uint32(msg[1]))) != 0
			}
			switch {
			case bits&^msg[1] != 0:
				reply = make([]byte, s.size)
			case msg[0] == 0 && bits != msg[1]:
				reply = make([]byte, 2)
			default:
				return nil, unsent, nil
			}
			reply[0] = msg[0] + 1
			reply[1] = byte(s.bits.Load())
			return reply, unsent, nil
		},
	}
}
