package memberlist

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Events wait in a queue until the program has handled those before them.

// eventKind says which delegate method an event goes to.
type eventKind uint8

const (
	eventNone eventKind = iota // only a change of state, for EventReasonDelegate
	eventJoin
	eventLeave
	eventUpdate
	eventConflict
)

// event is a pending call of a delegate.
type event struct {
	Change // of a conflict it has only the node
	kind   eventKind
	other  *Node  // eventConflict: the other node of the name
	number uint64 // events count from 1
}

// notifier delivers events to the delegates, one at a time, in the order in which they happened. Events are
// queued under the core's lock and delivered without any, by a goroutine that exists while there are events. No event
// is dropped, but when many wait those of each node are merged.
type notifier struct {
	tasks   *taskGroup
	program *program

	queued    atomic.Uint64 // events queued since the start; written under mu
	delivered atomic.Uint64 // the events up to this number were delivered or merged; likewise
	late      atomic.Bool   // an event has taken longer than patience, and nobody waits until all are delivered; likewise

	mu struct {
		sync.Mutex
		queue     []event
		current   eventKind     // of the event that is being delivered
		since     time.Time     // when it began, or the first of those before it in which a caller's time ran out
		outlasted bool          // a caller's time has run out in it
		mergeAt   int           // events that may wait before they are merged, if that is more than manyEvents
		progress  chan struct{} // closed when delivered changes; nil if nobody waits
		busy      bool
		followers []*follower
	}
}

// push queues events and returns the number of the last one queued so far.
func (n *notifier) push(events []event) uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.merge()
	if queue := n.mu.queue; len(queue)+len(events) > cap(queue) { // append grows a long queue by only a quarter
		n.mu.queue = slices.Grow(queue, len(queue)+len(events))
	}
	for i := range events {
		if e := events[i]; n.program.wants(&e) && !n.tasks.isClosed() {
			e.number = n.queued.Add(1)
			n.mu.queue = append(n.mu.queue, e)
		}
	}
	if len(n.mu.queue) > 0 && !n.mu.busy {
		n.mu.busy, n.mu.since = n.tasks.start(n.work), time.Now()
	}
	for _, f := range n.mu.followers {
		f.add(events)
	}
	return n.last()
}

// merge merges the waiting events if there are twice as many as after the last merge. So it looks at each event only a
// few times. The lock is held.
//
// New events are added after the merge: those of one exchange are about different nodes, and most wait only for a
// moment.
func (n *notifier) merge() {
	if len(n.mu.queue) > max(manyEvents, n.mu.mergeAt) {
		n.mu.queue = mergeEvents(n.mu.queue)
		n.mu.mergeAt = 2 * len(n.mu.queue)
	}
}

func (n *notifier) work() {
	for e, ok := n.next(); ok; e, ok = n.next() {
		n.program.tell(&e)
	}
}

// next takes the next event out of the queue. All events before it have been delivered. ok is false if no event waits;
// then the goroutine ends.
func (n *notifier) next() (e event, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.mu.outlasted {
		n.mu.since = time.Now()
	}
	n.mu.outlasted = false
	if len(n.mu.queue) == 0 {
		n.reach(n.last())
		n.mu.busy, n.mu.queue, n.mu.mergeAt = false, nil, 0
		n.late.Store(false)
		n.program.members.overdue.Store(false)
		return event{}, false
	}
	e = n.mu.queue[0]
	n.reach(e.number - 1)
	n.mu.queue[0] = event{}
	n.mu.queue, n.mu.current = n.mu.queue[1:], e.kind
	return e, true
}

// reach records that the events up to a number have been delivered. The lock is held.
func (n *notifier) reach(number uint64) {
	n.delivered.Store(max(n.delivered.Load(), number))
	if n.mu.progress != nil {
		close(n.mu.progress)
		n.mu.progress = nil
	}
}

// wait returns when the events up to a number have been delivered, or when ctx or the node ends. It also returns if one event takes
// longer than patience, since that may be waiting for the node itself. Such an event is shorter if its call has a short limit. So
// those in which the time of a caller runs out, one after the other, count as one.
func (n *notifier) wait(ctx context.Context, upTo uint64) error {
	for !n.reached(upTo) {
		progress, left := n.nextProgress()
		if n.reached(upTo) || n.late.Load() || n.tasks.isClosed() {
			break
		}
		if left <= 0 {
			n.giveUp(progress)
			continue
		}
		select {
		case <-progress:
		case <-time.After(left):
		case <-n.tasks.ctx.Done():
			return nil
		case <-ctx.Done():
			n.mu.Lock()
			n.mu.outlasted = n.mu.busy
			n.mu.Unlock()
			return ctx.Err()
		}
	}
	return nil
}

// giveUp releases all waiting callers, unless there has been progress. Until all events have been delivered, nobody waits
// any more: a program that waits for the node in each of a thousand events takes a second, and not a thousand.
func (n *notifier) giveUp(progress <-chan struct{}) {
	n.mu.Lock()
	if n.mu.progress != progress {
		n.mu.Unlock()
		return
	}
	n.late.Store(true)
	n.reach(0)
	current := n.mu.current
	n.mu.Unlock()
	n.program.warnOfWait(n.program.callbackOf(current))
}

// nextProgress returns a channel that is closed after the next delivery, and how long that may still take.
func (n *notifier) nextProgress() (<-chan struct{}, time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.progress == nil {
		n.mu.progress = make(chan struct{})
	}
	return n.mu.progress, patience - time.Since(n.mu.since)
}

// waiting returns the number of events that have not been delivered yet.
func (n *notifier) waiting() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.mu.queue)
}

// last returns the number of the last event queued so far.
func (n *notifier) last() uint64 { return n.queued.Load() }

// reached reports whether the events up to a number have been delivered.
func (n *notifier) reached(upTo uint64) bool { return n.delivered.Load() >= upTo }

// If a program handles its events slowly, the number of waiting events must not grow without limit. When many wait, the
// notifier merges those of each node into the fewest that leave the program with the right state: none for a node that
// came and went in the meantime, one update for several, one leave and one join for any number of restarts. So there
// are at most two events and one conflict for each node that is a member, or is one according to the events delivered
// so far.

// manyEvents is how many events may wait before they are merged.
const manyEvents = 8192

// subject is what merged events are about: a node, or a conflict about its name.
type subject struct {
	name     string
	conflict bool
}

// mergeEvents merges waiting events, which are in the order of their numbers. A merged event has the number of the
// first one in it, so that a caller that waits for any of them does not continue too early.
func mergeEvents(queue []event) []event {
	pending := make(map[subject][]event)
	for i := range queue {
		e := &queue[i]
		about := subject{e.Node.Name, e.kind == eventConflict}
		pending[about] = addEvent(pending[about], e)
	}
	merged := make([]event, 0, 2*len(pending))
	for _, events := range pending {
		merged = append(merged, events...)
	}
	slices.SortFunc(merged, func(a, b event) int { return cmp.Compare(a.number, b.number) })
	return merged
}

// addEvent merges the next event into those about the same subject that the program has not received yet: the newest
// conflict, or at most a leave and what followed it. For each node joins and leaves alternate.
func addEvent(pending []event, e *event) []event {
	last := len(pending) - 1
	switch {
	case last < 0 || pending[last].kind == eventLeave:
		return append(pending, *e)
	case e.kind == eventLeave && pending[0].kind == eventJoin:
		return nil // the program has never heard of it
	case e.kind == eventLeave:
		return append(pending[:0], pending[0].followedBy(e, eventLeave))
	}
	// An event of another kind than eventNone outweighs later updates and changes of state.
	pending[last] = pending[last].followedBy(e, cmp.Or(pending[last].kind, e.kind))
	if merged := &pending[last]; merged.kind == eventNone && merged.From == merged.To {
		return pending[:last] // nothing has changed
	}
	return pending
}

// followedBy returns one event that replaces e and a later one about the same node.
func (e *event) followedBy(later *event, kind eventKind) event {
	merged := *later
	merged.kind, merged.number, merged.From, merged.New = kind, e.number, e.From, e.New
	return merged
}

// follower is a loop over the changes of members. It holds nobody up, and gets what is left of the changes that it has
// missed. The lock of the notifier guards it.
type follower struct {
	notifier *notifier
	waiting  []event
	merged   int           // how many of these were left when they were merged last
	last     uint64        // number of the last event
	more     chan struct{} // has an entry when something was added
}

// follow begins with the members that there are. The engine's lock is held.
func (n *notifier) follow(members []event) *follower {
	n.mu.Lock()
	defer n.mu.Unlock()
	f := &follower{notifier: n, more: make(chan struct{}, 1)}
	f.add(members)
	n.mu.followers = append(n.mu.followers, f)
	return f
}

func (f *follower) add(events []event) {
	if len(f.waiting) > max(manyEvents, 2*f.merged) { // nobody takes them
		f.merge()
	}
	for _, e := range events {
		if e.kind == eventNone || e.kind == eventConflict {
			continue
		}
		f.last++
		e.number = f.last
		f.waiting = append(f.waiting, e)
		trySignal(f.more)
	}
}

func (f *follower) merge() {
	if len(f.waiting) > f.merged {
		f.waiting = mergeEvents(f.waiting)
	}
	f.merged = len(f.waiting)
}

// next returns the next change, if there is one.
func (f *follower) next() (c Change, ok bool) {
	f.notifier.mu.Lock()
	defer f.notifier.mu.Unlock()
	f.merge()
	if len(f.waiting) == 0 {
		return c, false
	}
	c, f.waiting[0] = f.waiting[0].Change, event{}
	f.waiting = f.waiting[1:]
	f.merged--
	return c, true
}

func (f *follower) end() {
	n := f.notifier
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.followers = slices.DeleteFunc(n.mu.followers, func(other *follower) bool { return other == f })
}
