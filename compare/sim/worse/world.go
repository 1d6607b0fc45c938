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

// world is a cluster that runs a program.
type world struct {
	*cluster.Cluster[*app]
	program    Program
	libraries  [2]node.Library // of the nodes with even and odd numbers
	random     *rand.Rand      // of the program
	restarting sync.WaitGroup  // of nodes
	outcome    Outcome
	complaints complaints
	repeated   atomic.Int64 // packets and streams of the calls that the program repeats
	unread     atomic.Int64 // events that wait in the queues of slow programs
	states     atomic.Int64 // that programs have got from others; many repair by them what broadcasts have missed
	said       sync.Map     // when each text was last broadcast by its sender

	mu      sync.Mutex // protects all following fields, and those of the slots
	slots   []slot
	events  int
	falsely int            // deaths of healthy nodes that healthy nodes reported
	sent    map[string]int // messages to one node, by kind
	arrived map[string]int
	calls   map[string][]time.Duration
	errors  map[string]int // of calls
}

type process = cluster.Process[*app]

// slot is what the world records about a node across its restarts.
type slot struct {
	lost    bool // its machine has failed
	sick    bool // it has a fault, or is being restarted
	faulty  bool // it has had a network fault, so its calls do not count
	touched bool // it has had a fault or has stopped, so its broadcasts do not count
}

func nameOf(number int) string { return fmt.Sprintf("n%02d", number) }

func newWorld(j Job, log io.Writer) *world {
	p := j.Program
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
	w := &world{
		Cluster: cluster.New[*app](o), slots: make([]slot, maxNodes),
		program: p, libraries: [2]node.Library{ours.Library{}, ours.Library{}},
		random: simnet.Random(j.Seed, "moments"), outcome: Outcome{}, complaints: complaints{log: log},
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

func (w *world) note(figure string, value float64) { w.outcome.note(figure, value) }

// complaints counts the warnings and errors in the logs of all nodes.
type complaints struct {
	count atomic.Int64
	log   io.Writer // may be nil
}

func (c *complaints) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("[WARN]")) || bytes.Contains(line, []byte("[ERR]")) {
		c.count.Add(1)
	}
	if c.log != nil {
		return c.log.Write(line)
	}
	return len(line), nil
}

// until returns the seconds until a condition holds, or the limit.
func until(limit time.Duration, holds func() bool) float64 {
	took, _ := cluster.Until(limit, 50*time.Millisecond, holds)
	return took.Seconds()
}

// slot returns a copy of a node's slot.
func (w *world) slot(number int) slot {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.slots[number]
}

// mark changes a node's slot.
func (w *world) mark(number int, change func(*slot)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change(&w.slots[number])
}

func (w *world) count() int { return len(w.Running()) }

// watcher returns the function that gets the events of a node. A program that is slow has a queue for them.
func (w *world) watcher(p *process) func(string, node.Member) {
	type event struct {
		kind string
		m    node.Member
	}
	slowness := w.program.duration("events")
	if slowness == 0 {
		return func(kind string, m node.Member) {
			w.judge(p, kind, m)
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
		w.judge(p, kind, m)
		w.unread.Add(1)
		events <- event{kind, m}
	}
}

// isConstant reports whether the program causes events of a kind all the time. It wants as many as it can get, so they are no cost.
func (w *world) isConstant(kind string) bool {
	return kind == "update" && w.program.Get("update") != ""
}

// judge counts an event, and whether it is a false positive.
func (w *world) judge(p *process, kind string, m node.Member) {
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
	bothHealthy := !w.slots[subject].sick && !w.slots[p.Number].sick
	if kind == "leave" && subject != p.Number && bothHealthy && w.Views.IsAt(subject, m.Addr) {
		w.falsely++
		w.Logf("FALSE DEATH of %s at %s", m.Name, p.Name)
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

func (w *world) wrongShare() float64 {
	n := w.count()
	return 100 * float64(w.Views.Wrong()) / float64(n*n)
}

// allSeeUpdate reports whether all running nodes list a member with other metadata than before.
func (w *world) allSeeUpdate(name, before string) bool {
	return !slices.ContainsFunc(w.Running(), func(p *process) bool {
		m := p.App.member(name)
		return m.Addr == "" || m.Meta == before
	})
}
