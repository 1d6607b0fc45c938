package worse

// This file holds the state of a run and records the membership events of its nodes.

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// simulation is a cluster that runs a scenario.
type simulation struct {
	*cluster.Cluster[*app]
	scenario   Scenario
	libraries  [2]node.Library // for the even-numbered and the odd-numbered nodes
	random     *rand.Rand      // random source for the scenario's timing
	restarting sync.WaitGroup  // tracks the restarts in progress
	outcome    Outcome
	warnings   warningCounter
	repeated   atomic.Int64 // packets and streams caused by the periodic calls
	unread     atomic.Int64 // events queued in slow applications
	// states counts the user states received. Many applications use them to repair missed
	// broadcasts.
	states atomic.Int64
	sentAt sync.Map // when each text was last broadcast by its sender

	// mu protects the following fields and those of the slots.
	mu             sync.Mutex
	slots          []slot
	events         int
	falsePositives int            // failures of healthy nodes that healthy nodes reported
	sent           map[string]int // direct messages, by kind
	arrived        map[string]int
	calls          map[string][]time.Duration
	errors         map[string]int // failed calls, by kind
}

type process = cluster.Process[*app]

// slot is what the simulation records about a node across its restarts.
type slot struct {
	lost      bool // its machine has failed
	impaired  bool // it has a fault or is being restarted
	faulty    bool // it has had a network fault, so its calls do not count
	disrupted bool // it has had a fault or has stopped, so its broadcasts do not count
}

func nameOf(number int) string { return fmt.Sprintf("n%02d", number) }

func newSimulation(j Job, log io.Writer) *simulation {
	p := j.Scenario
	conditions := simnet.LAN()
	if p.Get("net") == "wan" {
		conditions = simnet.WAN()
	}
	conditions.Loss, conditions.Duplicate = p.number("loss", 0), p.number("double", 0)
	conditions.Reorder, conditions.ReorderBy = p.number("reorder", 0), time.Second
	conditions.SocketQueue = int(p.number("sockets", 0))
	maxNodes := int(p.number("nodes", 8)) + 1 + p.numVisits()
	o := cluster.Options{Conditions: conditions, Seed: j.Seed, Log: log, NumViews: maxNodes}
	if size := int(p.number("key", 0)); size > 0 || p.Get("rotate") != "" {
		o.Keys = [][]byte{bytes.Repeat([]byte{1}, max(16, size))}
	}
	w := &simulation{
		Cluster: cluster.New[*app](o), slots: make([]slot, maxNodes),
		scenario: p, libraries: [2]node.Library{ours.Library{}, ours.Library{}},
		random: simnet.Random(j.Seed, "moments"), outcome: Outcome{}, warnings: warningCounter{log: log},
		sent: map[string]int{}, arrived: map[string]int{},
		calls: map[string][]time.Duration{}, errors: map[string]int{},
	}
	if j.Theirs || p.Get("mixed") == "even" {
		w.libraries[0] = theirs.Library{}
	}
	if j.Theirs || p.Get("mixed") == "odd" {
		w.libraries[1] = theirs.Library{}
	}
	return w
}

func (w *simulation) record(metric string, value float64) { w.outcome.record(metric, value) }

// warningCounter counts the warnings and errors in the logs of all nodes.
type warningCounter struct {
	count atomic.Int64
	log   io.Writer // may be nil
}

func (c *warningCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("[WARN]")) || bytes.Contains(line, []byte("[ERR]")) {
		c.count.Add(1)
	}
	if c.log != nil {
		return c.log.Write(line)
	}
	return len(line), nil
}

// until returns the time in seconds until a condition holds, or the limit if it never does.
func until(limit time.Duration, holds func() bool) float64 {
	took, _ := cluster.Until(limit, 50*time.Millisecond, holds)
	return took.Seconds()
}

// slot returns a copy of a node's slot.
func (w *simulation) slot(number int) slot {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.slots[number]
}

// mark modifies a node's slot under the lock.
func (w *simulation) mark(number int, change func(*slot)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change(&w.slots[number])
}

// count returns the number of running nodes.
func (w *simulation) count() int { return len(w.Running()) }

// eventHandler returns the function that receives a node's events. A slow application queues them.
func (w *simulation) eventHandler(p *process) func(string, node.Member) {
	type event struct {
		kind string
		m    node.Member
	}
	slowness := w.scenario.duration("events")
	if slowness == 0 {
		return func(kind string, m node.Member) {
			w.countEvent(p, kind, m)
			observe(p, kind, m)
		}
	}
	events := make(chan event, 1<<14)
	w.Go(func() {
		for {
			select {
			case ev := <-events:
				if !w.isConstant(ev.kind) {
					w.Sleep(slowness)
				}
				observe(p, ev.kind, ev.m)
				w.unread.Add(-1)
			case <-w.Closing():
				return
			}
		}
	})
	return func(kind string, m node.Member) {
		w.countEvent(p, kind, m)
		w.unread.Add(1)
		events <- event{kind, m}
	}
}

// isConstant reports whether the scenario continuously causes events of this kind. The application
// wants as many of those as possible, so they do not count as a cost.
func (w *simulation) isConstant(kind string) bool {
	return kind == "update" && w.scenario.Get("update") != ""
}

// countEvent counts an event, and also counts it as a false positive if it is one.
func (w *simulation) countEvent(p *process, kind string, m node.Member) {
	if !p.IsMember() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isConstant(kind) {
		w.events++
	}
	w.Logf("%s: %s %s", p.Name, kind, m.Name)
	subject := cluster.Number(m.Name)
	bothHealthy := !w.slots[subject].impaired && !w.slots[p.Number].impaired
	if kind == "leave" && subject != p.Number && bothHealthy && w.Views.IsAt(subject, m.Addr) {
		w.falsePositives++
		w.Logf("FALSE POSITIVE about %s at %s", m.Name, p.Name)
	}
}

// observe delivers an event to the application of a process.
func observe(p *process, kind string, m node.Member) {
	if !p.Observe(kind, m) {
		return
	}
	p.App.mu.Lock()
	defer p.App.mu.Unlock()
	if p.App.members[m.Name] = m; kind == "leave" {
		delete(p.App.members, m.Name)
	}
}

// wrongShare returns the percentage of wrong entries in the views of all running nodes.
func (w *simulation) wrongShare() float64 {
	n := w.count()
	return 100 * float64(w.Views.Wrong()) / float64(n*n)
}

// allSeeUpdate reports whether all running nodes list a member with metadata that differs from
// before.
func (w *simulation) allSeeUpdate(name, before string) bool {
	return !slices.ContainsFunc(w.Running(), func(p *process) bool {
		m := p.App.member(name)
		return m.Addr == "" || m.Meta == before
	})
}
