package seeds

// This file starts and stops the nodes of a plan, and gives them an application that the faults
// control.

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// simulation is the cluster of a plan that is being executed.
type simulation struct {
	*cluster.Cluster[*app]
	plan *Plan
	log  io.Writer // may be nil

	faults   sync.WaitGroup // tracks the active faults
	rotation lock           // allows one key rotation at a time
	captured capture

	mu             sync.Mutex // protects the following fields and those of the slots
	slots          []*slot
	numForgedNames int  // number of names that an attacker has forged
	forged         bool // an attacker has sent messages in the name of a member
}

type process = cluster.Process[*app]

// slot is what the simulation records about a node across its restarts.
type slot struct {
	lock lock // allows one start or stop at a time

	numStarts      int
	meta           string
	maxIncarnation uint32    // the highest incarnation that the node has had
	changedAt      time.Time // time of the latest start or stop
}

// app is the application of a process.
type app struct {
	node.App
	joined        atomic.Bool  // the node has joined the rest of the cluster
	delay         atomic.Int64 // duration of each callback
	numDelayed    atomic.Int32 // callbacks that are waiting
	rejectedShare atomic.Value // float64: the fraction of names that the AliveDelegate rejects
	rejectsMerges atomic.Bool
	checked       checkState
}

func newSimulation(p *Plan, log io.Writer) *simulation {
	o := cluster.Options{Conditions: p.Conditions, Seed: p.Case.Seed, Keys: p.Options.Keys, Log: log}
	w := &simulation{Cluster: cluster.New[*app](o), plan: p, log: log, rotation: make(lock, 1)}
	w.Net.Watch(w.captured.add)
	for range p.Nodes {
		w.slots = append(w.slots, &slot{lock: make(lock, 1)})
	}
	return w
}

// lock is a mutex that, unlike sync.Mutex, lets virtual time advance while a goroutine waits for
// it.
type lock chan struct{}

// acquire takes the lock and returns the function that releases it.
func (l lock) acquire() (release func()) {
	l <- struct{}{}
	return func() { <-l }
}

func nameOf(number int) string { return fmt.Sprintf("n%d", number) }

// unwrap returns the Memberlist of a process, or nil if the process runs v0.7.0.
func unwrap(p *process) *memberlist.Memberlist { return ours.Unwrap(p.Node) }

// start starts a node, at a new address if addr is the zero value, and joins it to the cluster in
// the background. The caller holds the slot's lock.
func (w *simulation) start(number int, addr netip.AddrPort, seed uint64) {
	p, err := w.Start(number, addr, w.configure)
	if err != nil {
		panic(err)
	}
	rng := simnet.Random(seed, "find", number)
	w.Go(func() {
		for ; p.IsUp(); time.Sleep(5 * time.Second) {
			if w.join(p, rng) {
				p.App.joined.Store(true)
				return
			}
		}
	})
}

func (w *simulation) configure(p *process, o *node.Options) {
	a := &app{}
	p.App, p.Library = a, ours.Library{}
	if w.plan.Theirs[p.Number] {
		p.Library = theirs.Library{}
	}
	a.Before, a.RejectMerge = a.wait, a.notifyMerge
	if (w.plan.Case.Seed+uint64(p.Number))%4 == 0 { // every fourth node has an AliveDelegate
		a.RejectAlive = func(m node.Member) error { return a.notifyAlive(p.Name, m.Name) }
	}
	keys := o.Keys
	*o = w.plan.Options
	o.Name, o.Endpoint, o.Keys = nameOf(p.Number), p.Endpoint, keys
	a.Configure(o)

	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.slots[p.Number]
	s.numStarts++
	s.meta, s.changedAt = fmt.Sprintf("life %d", s.numStarts), time.Now()
	a.SetMeta(s.meta)
}

var errRejected = errors.New("refused by a fault")

func (a *app) notifyAlive(self, name string) error {
	a.wait()
	share, _ := a.rejectedShare.Load().(float64)
	if name != self && simnet.Random(0, name).Float64() < share {
		return errRejected
	}
	return nil
}

func (a *app) notifyMerge([]node.Member) error {
	a.wait()
	if a.rejectsMerges.Load() {
		return errRejected
	}
	return nil
}

// wait delays a callback while the application is slow.
func (a *app) wait() {
	a.numDelayed.Add(1)
	defer a.numDelayed.Add(-1)
	time.Sleep(time.Duration(a.delay.Load()))
}

// join makes one attempt to join up to three nodes that have joined the cluster, and reports
// whether it succeeded. If there are none, the first running node founds the cluster and the rest
// contact it.
func (w *simulation) join(p *process, rng *rand.Rand) bool {
	running := w.Running()
	var addrs []string
	for _, peer := range running {
		if peer != p && peer.App.joined.Load() {
			addrs = append(addrs, peer.Addr.String())
		}
	}
	if len(addrs) > 0 {
		rng.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
		n, _ := p.Join(addrs[:min(3, len(addrs))]...)
		return n > 0
	}
	if len(running) == 0 || running[0] == p {
		return true
	}
	p.Join(running[0].Addr.String())
	return false
}

// kill stops a node without a leave, if it is up. The caller holds the slot's lock.
func (w *simulation) kill(number int) {
	w.markChanged(number)
	p := w.Node(number)
	if p == nil {
		return
	}
	p.App.delay.Store(0)
	p.App.End()
	w.recordIncarnation(p) // peers are checked against this value while Shutdown is running
	w.Kill(number)
	w.recordIncarnation(p)
	w.dump(p)
}

// leave makes a node leave and stops it. The caller holds the slot's lock.
func (w *simulation) leave(number int) {
	w.markChanged(number)
	w.Leave(number, 5*time.Second)
	w.kill(number)
}

func (w *simulation) markChanged(number int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.slots[number].changedAt = time.Now()
}

// number maps a fault's A or B to a node number.
func (w *simulation) number(drawn uint32) int { return int(drawn % uint32(w.plan.Nodes)) }

// target returns the process that a fault refers to, or nil if it is not running.
func (w *simulation) target(drawn uint32) *process {
	if p := w.Process(w.number(drawn)); p.IsRunning() {
		return p
	}
	return nil
}

// close stops all nodes, dumps their logs and closes the network. No fault may be active.
func (w *simulation) close() {
	for number := range w.slots {
		w.kill(number)
	}
	w.Close()
}
