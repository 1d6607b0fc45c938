package worse

// This file makes and times the API calls of a scenario.

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// callNext makes a call that targets the next running node. The call does not count if that node
// has had a fault: it fails with both libraries, and the library that fails sooner would make more
// such calls.
func (w *simulation) callNext(number int, kind string, f func(name string) error) {
	all := w.Running()
	i := slices.IndexFunc(all, func(p *process) bool { return p.Number == number })
	to := all[(i+1)%len(all)]
	if w.slot(to.Number).faulty {
		number = to.Number
	}
	w.call(number, kind, func() error { return f(to.Name) })
}

// call runs f and records how long it took and whether it returned an error.
func (w *simulation) call(number int, kind string, f func() error) {
	start := w.Net.Now()
	err := f()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.slots[number].faulty {
		return
	}
	w.calls[kind] = append(w.calls[kind], w.Net.Now()-start)
	if err != nil {
		w.errors[kind]++
		w.Logf("%s: %s: %v", nameOf(number), kind, err)
	}
}

// recordCalls records the longest duration and the error rate of each kind of call.
func (w *simulation) recordCalls() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for kind, took := range w.calls {
		w.record(kind+": longest call, s", slices.Max(took).Seconds())
		w.record(kind+": errors, %", 100*float64(w.errors[kind])/float64(len(took)))
	}
}

// repeatCalls starts the scenario's periodic calls on all nodes, and returns a function that stops
// them.
func (w *simulation) repeatCalls() (end func()) {
	var ends []func()
	repeat := func(setting string, packets int64, f func(*process)) {
		ends = append(ends, w.every(w.scenario.duration(setting), func() {
			for _, p := range w.Running() {
				if n := w.Node(p.Number); n != nil {
					w.repeated.Add(packets)
					f(n)
				}
			}
		}))
	}
	repeat("rejoin", 1, func(p *process) { w.join(p.Number, 0) })
	ends = append(ends, w.repeatUpdates())
	repeat("reliable", 1, func(n *process) {
		w.callNext(n.Number, "SendReliable", func(to string) error { return n.SendReliable(to, []byte("X")) })
	})
	repeat("ping", 2, func(n *process) {
		w.callNext(n.Number, "Ping", func(to string) error { _, err := n.Ping(to); return err })
	})
	for setting, kind := range map[string]string{"flood": kindReliable, "directs": kindBestEffort} {
		if count := int(w.scenario.number(setting, 0)); count > 0 {
			ends = append(ends, w.every(3*time.Second, func() { w.flood(kind, count) }))
		}
	}
	return func() {
		for _, end := range ends {
			end()
		}
	}
}

// repeatUpdates changes the metadata of one node after another. An update does not wait for the
// previous call, because the library whose calls return sooner would otherwise make more changes.
func (w *simulation) repeatUpdates() (end func()) {
	var calls sync.WaitGroup
	turn := 0
	stop := w.every(w.scenario.duration("update"), func() {
		all := w.Running()
		p := all[turn%len(all)]
		turn++
		calls.Go(func() { w.update(p, time.Second) })
	})
	return func() { stop(); calls.Wait() }
}

// every calls f repeatedly, with d between calls, until the returned function is called.
func (w *simulation) every(d time.Duration, f func()) (end func()) {
	if d <= 0 {
		return func() {}
	}
	done, ended := make(chan struct{}), make(chan struct{})
	w.Go(func() {
		defer close(ended)
		for {
			select {
			case <-done:
				return
			case <-time.After(d):
				f()
			}
		}
	})
	return func() { close(done); <-ended }
}

// update changes a node's metadata.
func (w *simulation) update(p *process, timeout time.Duration) {
	p.App.setMetadata(fmt.Sprintf("%.3f", w.Net.Now().Seconds()))
	w.call(p.Number, "UpdateNode", func() error { return p.Update(timeout) })
}

// The kinds of direct messages, which are user messages addressed to a single node.
const (
	kindReliable    = "SendReliable"
	kindBestEffort  = "SendBestEffort"
	kindBeforeLeave = "farewell" // SendBestEffort just before Leave
)

// flood makes all other nodes send count messages to the first node simultaneously.
func (w *simulation) flood(kind string, count int) {
	var sending sync.WaitGroup
	for _, p := range w.Running()[1:] {
		// A node that has just restarted does not know the receiver yet.
		if s := w.slot(p.Number); s.impaired || s.faulty {
			continue
		}
		for range count {
			sending.Go(func() {
				w.mu.Lock()
				w.sent[kind]++
				w.mu.Unlock()
				if kind == kindReliable {
					w.call(p.Number, kind, func() error { return p.SendReliable(nameOf(0), []byte(kind)) })
				} else {
					p.SendBestEffort(nameOf(0), []byte(kind))
				}
			})
		}
	}
	sending.Wait()
}

// numAppSends returns the number of packets and streams that the application itself requested. The
// number is higher if the nodes recover sooner or the calls return sooner.
func (w *simulation) numAppSends() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.sent[kindReliable] + w.sent[kindBestEffort] + int(w.repeated.Load())
}

// numBeforeLeave returns how many of the direct messages sent just before Leave have arrived.
func (w *simulation) numBeforeLeave() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.arrived[kindBeforeLeave]
}

// recordArrivals records the percentages of direct messages that arrived and that were lost.
func (w *simulation) recordArrivals() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for kind, sent := range w.sent {
		arrived := 100 * float64(w.arrived[kind]) / float64(sent)
		w.record(kind+": arrived, %", arrived)
		w.record(kind+": lost, %", 100-arrived)
	}
}
