package seeds

// This file checks the invariants.

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// checkState is what the previous step's check recorded about a node.
type checkState struct {
	members map[string]entry
	events  int             // number of events already checked
	present map[string]bool // membership according to the events
}

// entry is an entry in a node's member table.
type entry struct {
	incarnation uint32
	state       memberlist.NodeStateType
	addr        string
}

func (s entry) gone() bool {
	return s.state == memberlist.StateDead || s.state == memberlist.StateLeft
}

// check verifies the invariants that hold whenever all goroutines are blocked. It checks only nodes
// of this library.
func (w *simulation) check() error {
	ours := w.Select(func(p *process) bool { return p.IsUp() && unwrap(p) != nil })
	for _, p := range ours {
		w.recordIncarnation(p)
	}
	for _, p := range ours {
		if err := w.checkNode(p); err != nil {
			return fmt.Errorf("%s: %w", p.Name, err)
		}
	}
	return nil
}

// recordIncarnation records the current incarnation of a node.
func (w *simulation) recordIncarnation(p *process) {
	if unwrap(p) == nil {
		return
	}
	for _, n := range unwrap(p).Snapshot() {
		if n.Node.Name == p.Name {
			w.mu.Lock()
			s := w.slots[p.Number]
			s.maxIncarnation = max(s.maxIncarnation, n.Incarnation)
			w.mu.Unlock()
		}
	}
}

func (w *simulation) checkNode(p *process) error {
	table := unwrap(p).Snapshot()
	return cmp.Or(w.checkIncarnations(p, table), w.checkMembers(p, table), w.checkEvents(p, table),
		w.checkBroadcasts(p), w.checkBounds(p, table))
}

// checkIncarnations compares the member table with the previous step's.
func (w *simulation) checkIncarnations(p *process, table []memberlist.NodeStatus) error {
	now := make(map[string]entry, len(table))
	for _, n := range table {
		is := entry{incarnation: n.Incarnation, state: n.Node.State, addr: n.Node.Address()}
		if err := w.checkEntry(n.Node.Name, p.App.checked.members, is); err != nil {
			return err
		}
		now[n.Node.Name] = is
	}
	p.App.checked.members = now
	return nil
}

// checkEntry checks that an entry's incarnation is one that the node has reached, that it has not
// decreased, and that a dead or left node returns only with a higher incarnation.
func (w *simulation) checkEntry(name string, before map[string]entry, is entry) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	s, isTheirs := w.slotOf(name)
	if s != nil && !w.forged && !isTheirs && is.incarnation > s.maxIncarnation {
		return fmt.Errorf("has %s with incarnation %d, but the node itself has only reached %d", name, is.incarnation, s.maxIncarnation)
	}
	was, known := before[name]
	if !known || s != nil && time.Since(s.changedAt) < 2*time.Minute && s.numStarts > 1 {
		return nil // state from before the restart may be forgotten and received again
	}
	if is.addr != was.addr {
		return nil // a new address counts as a different process
	}
	if is.incarnation < was.incarnation {
		return fmt.Errorf("had %s with incarnation %d, now %d", name, was.incarnation, is.incarnation)
	}
	if was.gone() && !is.gone() && is.incarnation <= was.incarnation {
		return fmt.Errorf("had %s in state %d with incarnation %d, now %d with %d", name, was.state, was.incarnation, is.state, is.incarnation)
	}
	return nil
}

// slotOf returns the slot of a name, or nil if the name was forged, and whether the node runs
// v0.7.0.
func (w *simulation) slotOf(name string) (s *slot, isTheirs bool) {
	for number, s := range w.slots {
		if nameOf(number) == name {
			return s, w.plan.Theirs[number]
		}
	}
	return nil, false
}

// checkMembers compares Members and NumMembers with the table.
func (w *simulation) checkMembers(p *process, table []memberlist.NodeStatus) error {
	var listed, alive []string
	for _, m := range unwrap(p).Members() {
		listed = append(listed, m.Name)
	}
	for _, n := range table {
		if n.Node.State == memberlist.StateAlive || n.Node.State == memberlist.StateSuspect {
			alive = append(alive, n.Node.Name)
		}
	}
	slices.Sort(listed)
	if !slices.Equal(listed, alive) {
		return fmt.Errorf("Members lists %v, the table %v", listed, alive)
	}
	if n := unwrap(p).NumMembers(); n != len(listed) {
		return fmt.Errorf("NumMembers is %d of %v", n, listed)
	}
	if p.IsRunning() && !slices.Contains(listed, p.Name) {
		return fmt.Errorf("Members does not list the node itself: %v", listed)
	}
	return nil
}

// checkEvents checks the order of the events. If no event is pending, they must also agree with the
// member table.
func (w *simulation) checkEvents(p *process, table []memberlist.NodeStatus) error {
	events := p.App.Events("")
	if p.App.checked.present == nil {
		p.App.checked.present = make(map[string]bool)
	}
	for _, e := range events[p.App.checked.events:] {
		if present := p.App.checked.present[e.Node.Name]; present != (e.Kind != "join") {
			return fmt.Errorf("event %s of %s, which is a member: %t", e.Kind, e.Node.Name, present)
		}
		p.App.checked.present[e.Node.Name] = e.Kind != "leave"
	}
	p.App.checked.events = len(events)
	if p.App.numDelayed.Load() > 0 || metric(unwrap(p), "events_waiting") > 0 {
		return nil
	}
	for _, n := range table {
		name := n.Node.Name
		member := n.Node.State == memberlist.StateAlive || n.Node.State == memberlist.StateSuspect
		if p.App.checked.present[name] != member {
			return fmt.Errorf("%s is a member: %t, according to the events: %t", name, member, !member)
		}
		if last := p.App.Seen(name); member && (last.Meta != string(n.Node.Meta) || last.Addr != n.Node.Address()) {
			return fmt.Errorf("%s is at %s with %q, according to the events at %s with %q", name, n.Node.Address(), n.Node.Meta, last.Addr, last.Meta)
		}
	}
	return w.checkAbsent(p, table)
}

// checkAbsent checks that every node that is a member according to the events is in the table.
func (w *simulation) checkAbsent(p *process, table []memberlist.NodeStatus) error {
	for name, present := range p.App.checked.present {
		if present && !slices.ContainsFunc(table, func(n memberlist.NodeStatus) bool { return n.Node.Name == name }) {
			return fmt.Errorf("%s is a member according to the events, but not in the table", name)
		}
	}
	return nil
}

// checkBroadcasts checks that no broadcast was finished twice.
func (w *simulation) checkBroadcasts(p *process) error {
	for msg, times := range p.App.Queued() {
		if times > 1 {
			return fmt.Errorf("broadcast %.20q was finished %d times", msg, times)
		}
	}
	return nil
}

// checkBounds checks that a node's table, queues and other state stay within their limits.
func (w *simulation) checkBounds(p *process, table []memberlist.NodeStatus) error {
	w.mu.Lock()
	names := len(w.slots) + w.numForgedNames
	w.mu.Unlock()
	if len(table) > names {
		return fmt.Errorf("%d nodes in the table, but only %d names exist", len(table), names)
	}
	for _, b := range []struct {
		name string
		most int
	}{
		{"broadcast_queue", 4 * names},
		{"events_waiting", 8192},
		{"user_messages_waiting", 1024},
		{"packets_waiting", 3 * 1024},
		{"streams_open", 256},
		{"streams_memory_bytes", 64 << 20},
		{"health_score", 7},
	} {
		if value := metric(unwrap(p), b.name); value > float64(b.most) {
			return fmt.Errorf("%s is %g, more than %d", b.name, value, b.most)
		}
	}
	return nil
}

// metric returns the current value of one of a node's metrics.
func metric(m *memberlist.Memberlist, name string) (value float64) {
	m.EachMetric(func(n, _, _, _ string, v float64, _ []string) {
		if strings.TrimPrefix(n, "memberlist_") == name {
			value = v
		}
	})
	return value
}

// checkViews returns an error for the first wrong entry in any node's view. In a mixed cluster it
// checks only what nodes of this library list about each other.
func (w *simulation) checkViews() error {
	for _, p := range w.Running() {
		if unwrap(p) == nil {
			continue
		}
		if err := w.checkView(p); err != nil {
			return fmt.Errorf("%s: %w", p.Name, err)
		}
	}
	return nil
}

// checkView compares a node's member list with the actual state of the cluster.
func (w *simulation) checkView(p *process) error {
	members := make(map[string]node.Member)
	for _, m := range unwrap(p).Members() {
		members[m.Name] = node.Member{Name: m.Name, Addr: m.Address(), Meta: string(m.Meta)}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for number, s := range w.slots {
		peer := w.Process(number)
		m, listed := members[peer.Name]
		delete(members, peer.Name)
		switch runs := peer.IsRunning(); {
		case w.plan.Theirs[number]:
		case listed != runs:
			return fmt.Errorf("%s is a member: %t", peer.Name, listed)
		case runs && m.Addr != peer.Addr.String():
			return fmt.Errorf("%s is at %s, not %s", m.Name, m.Addr, peer.Addr)
		case runs && m.Meta != s.meta:
			return fmt.Errorf("%s has metadata %q, not %q", m.Name, m.Meta, s.meta)
		}
	}
	for name := range members {
		if w.plan.Mixed() {
			continue // v0.7.0 nodes reintroduce forged members
		}
		return fmt.Errorf("%s is a member but does not exist", name)
	}
	return nil
}

// checkIdle checks that the nodes have no pending work after a period without events.
func (w *simulation) checkIdle() error {
	for _, p := range w.Running() {
		if unwrap(p) == nil {
			continue
		}
		for _, name := range []string{"broadcast_queue", "events_waiting", "user_messages_waiting", "packets_waiting", "streams_memory_bytes"} {
			if name == "broadcast_queue" && w.plan.Mixed() {
				continue // v0.7.0 nodes keep sending updates
			}
			if value := metric(unwrap(p), name); value > 0 {
				return fmt.Errorf("%s: %s is %g after 30 s without faults", p.Name, name, value)
			}
		}
		if len(w.Running()) == 1 {
			continue
		}
		for msg, times := range p.App.Queued() {
			if times == 0 {
				return fmt.Errorf("%s: broadcast %.20q was not finished", p.Name, msg)
			}
		}
	}
	return nil
}

// dump writes a node's log lines and member table to the simulation's log.
func (w *simulation) dump(p *process) {
	if w.log == nil {
		return
	}
	for _, line := range p.App.Log.Lines(0) {
		fmt.Fprintf(w.log, "  %s: %s\n", p.Name, line)
	}
	if unwrap(p) == nil {
		return
	}
	for _, n := range unwrap(p).Snapshot() {
		fmt.Fprintf(w.log, "  %s has %s %s at %s, incarnation %d\n", p.Name, n.Node.Name, n.Node.State, n.Node.Address(), n.Incarnation)
	}
}
