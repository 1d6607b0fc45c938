package worse

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/node"
)

// callNext makes a call to the next node. If that one has a fault, the call does not count: it fails with both libraries, and the
// one with which it fails sooner would make more of them.
func (w *world) callNext(s *slot, kind string, f func(name string) error) {
	to := w.next(s)
	w.mu.Lock()
	faulty := to.faulty
	w.mu.Unlock()
	if faulty {
		s = to
	}
	w.call(s, kind, func() error { return f(nameOf(to.number)) })
}

// call records how long a call took, and whether it returned an error.
func (w *world) call(s *slot, kind string, f func() error) {
	start := w.net.Now()
	err := f()
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.faulty {
		return
	}
	w.calls[kind] = append(w.calls[kind], w.net.Now()-start)
	if err != nil {
		w.errors[kind]++
		w.logf("%s: %s: %v", nameOf(s.number), kind, err)
	}
}

// noteCalls notes the longest time of each kind of call, and the share that returned an error.
func (w *world) noteCalls() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for kind, took := range w.calls {
		w.note(kind+": longest call, s", slices.Max(took).Seconds())
		w.note(kind+": errors, %", 100*float64(w.errors[kind])/float64(len(took)))
	}
}

// repeatCalls starts the calls that the program repeats, on all nodes. They end with the returned function.
func (w *world) repeatCalls() (end func()) {
	var ends []func()
	repeat := func(setting string, packets int64, f func(s *slot, n node.Node)) {
		ends = append(ends, w.every(w.program.duration(setting), func() {
			for _, s := range w.running() {
				if n := w.nodeOf(s.number); n != nil {
					w.repeated.Add(packets)
					f(s, n)
				}
			}
		}))
	}
	repeat("rejoin", 1, func(s *slot, _ node.Node) { w.join(s.number, 0) })
	ends = append(ends, w.repeatUpdates())
	repeat("reliable", 1, func(s *slot, n node.Node) {
		w.callNext(s, "SendReliable", func(to string) error { return n.SendReliable(to, []byte("X")) })
	})
	repeat("ping", 2, func(s *slot, n node.Node) {
		w.callNext(s, "Ping", func(to string) error { _, err := n.Ping(to); return err })
	})
	for setting, kind := range map[string]string{"flood": reliably, "directs": directly} {
		if count := int(w.program.number(setting, 0)); count > 0 {
			ends = append(ends, w.every(3*time.Second, func() { w.flood(kind, count) }))
		}
	}
	return func() {
		for _, end := range ends {
			end()
		}
	}
}

// repeatUpdates lets one node after the other change its metadata. None waits for the call before it, or there would be more
// changes with the library whose calls return sooner.
func (w *world) repeatUpdates() (end func()) {
	var calls sync.WaitGroup
	turn := 0
	stop := w.every(w.program.duration("update"), func() {
		all := w.running()
		s := all[turn%len(all)]
		turn++
		if n := w.nodeOf(s.number); n != nil {
			calls.Go(func() { w.update(s, n, time.Second) })
		}
	})
	return func() { stop(); calls.Wait() }
}

// every repeats something until the returned function is called.
func (w *world) every(d time.Duration, f func()) (end func()) {
	if d <= 0 {
		return func() {}
	}
	done, ended := make(chan struct{}), make(chan struct{})
	w.background.Go(func() {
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

// next returns the running node after s.
func (w *world) next(s *slot) *slot {
	all := w.running()
	return all[(slices.Index(all, s)+1)%len(all)]
}

// update lets a node change its metadata.
func (w *world) update(s *slot, n node.Node, timeout time.Duration) {
	s.app.setMetadata(fmt.Sprintf("%.3f", w.net.Now().Seconds()))
	w.call(s, "UpdateNode", func() error { return n.Update(timeout) })
}

// The kinds of messages to one node.
const (
	reliably = "SendReliable"
	directly = "SendBestEffort"
	farewell = "farewell" // SendBestEffort just before Leave
)

// flood lets all other nodes send messages to the first one, at the same moment.
func (w *world) flood(kind string, count int) {
	var sending sync.WaitGroup
	for _, s := range w.running()[1:] {
		w.mu.Lock()
		n, sick := s.node, s.sick || s.faulty
		w.mu.Unlock()
		if n == nil || sick { // one that has just been started again does not know the receiver yet
			continue
		}
		for range count {
			sending.Go(func() {
				w.mu.Lock()
				w.sent[kind]++
				w.mu.Unlock()
				if kind == reliably {
					w.call(s, kind, func() error { return n.SendReliable(nameOf(0), []byte(kind)) })
				} else {
					n.SendBestEffort(nameOf(0), []byte(kind))
				}
			})
		}
	}
	sending.Wait()
}

// flooded returns how many packets and streams the program has asked for itself. They are more if its nodes are back
// sooner, or its calls return sooner.
func (w *world) flooded() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.sent[reliably] + w.sent[directly] + int(w.repeated.Load())
}

func (w *world) farewells() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.arrived[farewell]
}

// noteArrived notes how many of the messages to one node have arrived.
func (w *world) noteArrived() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for kind, sent := range w.sent {
		arrived := 100 * float64(w.arrived[kind]) / float64(sent)
		w.note(kind+": arrived, %", arrived)
		w.note(kind+": lost, %", 100-arrived)
	}
}
