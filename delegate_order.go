package memberlist

// This file orders user messages after membership events. The rule is the same for packets and
// streams: NotifyMsg follows the events of the membership data that arrived before the message, so
// that the application already knows the sender. When a message arrives, such data is in one of
// three places:
//
//   - It has been applied, and its events are in the notifier's queue.
//   - It belongs to a join that has not been merged yet. A responder merges after it has responded
//     (W57), and by then the initiator may have sent its first message.
//   - It is on the alive lane, waiting for the AliveDelegate.
//
// The corresponding rule for leave messages is in leave_pending_update.go.

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// deliveryOrder determines what a user message has to wait for.
type deliveryOrder struct {
	events    *notifier
	aliveLane *lane[queuedMessage]

	mu    sync.Mutex                   // serializes changes to joins
	joins atomic.Pointer[[]*admission] // joins that have not been merged; copied on write
}

// admission stands for membership data that has arrived, but has not been applied or rejected yet.
type admission struct {
	deadline time.Time     // when messages stop waiting, because a delegate may be waiting for them
	done     chan struct{} // closed once the data has been applied or rejected
	eventSeq uint64        // last event that was queued when done was closed
}

// predecessors is what must precede the delivery of a user message.
type predecessors struct {
	admissions []*admission
	eventSeq   uint64 // last event that was queued when the message arrived
}

func newAdmission() *admission {
	return &admission{deadline: time.Now().Add(callbackTimeout), done: make(chan struct{})}
}

// finish releases the messages that wait for a.
func (o *deliveryOrder) finish(a *admission) {
	a.eventSeq = o.events.lastSeq()
	close(a.done)
}

// pendingJoins returns the joins that have not been merged. Appending to the result copies it.
func (o *deliveryOrder) pendingJoins() []*admission {
	if joins := o.joins.Load(); joins != nil {
		return slices.Clip(*joins)
	}
	return nil
}

// beginJoin records that the remote state of a join has arrived. The caller must pass the result to
// endJoin.
func (o *deliveryOrder) beginJoin() *admission {
	o.mu.Lock()
	defer o.mu.Unlock()
	join := newAdmission()
	joins := append(o.pendingJoins(), join)
	o.joins.Store(&joins)
	return join
}

// endJoin records that a join has been merged or has failed. It does nothing if join is nil or has
// already ended.
func (o *deliveryOrder) endJoin(join *admission) {
	o.mu.Lock()
	defer o.mu.Unlock()
	joins := o.pendingJoins()
	if i := slices.Index(joins, join); i >= 0 {
		o.finish(join)
		remaining := slices.Concat(joins[:i], joins[i+1:])
		o.joins.Store(&remaining)
	}
}

// mustPassAliveLane reports whether a user message that arrives now has to queue on the alive lane.
// User messages may fill only half of that lane, so that they cannot displace alive messages.
func (o *deliveryOrder) mustPassAliveLane() bool {
	return !o.aliveLane.isIdle() && o.aliveLane.isHalfEmpty()
}

// snapshot returns the predecessors of a user message that has passed the alive lane, or does not
// have to. It does not block.
func (o *deliveryOrder) snapshot() predecessors {
	joins := o.pendingJoins() // first, because a join queues its events before it ends
	return predecessors{admissions: joins, eventSeq: o.events.lastSeq()}
}

// snapshotWithAliveLane is like snapshot for a message from a stream or a handover. Only a
// placeholder passes the alive lane, because the message is acked and must not depend on NotifyAlive
// returning.
func (o *deliveryOrder) snapshotWithAliveLane() predecessors {
	if !o.mustPassAliveLane() {
		return o.snapshot()
	}
	before := o.snapshot()
	placeholder := newAdmission()
	if o.aliveLane.put(queuedMessage{handle: func() { o.finish(placeholder) }}) {
		before.admissions = append(before.admissions, placeholder)
	}
	return before
}

// wait blocks until the events of a message's predecessors have been delivered or ctx is done,
// subject to callbackTimeout.
func (o *deliveryOrder) wait(ctx context.Context, before predecessors) {
	eventSeq := before.eventSeq
	for _, a := range before.admissions {
		eventSeq = max(eventSeq, a.wait(ctx))
	}
	_ = o.events.wait(ctx, eventSeq)
}

// wait blocks until the admission is done, and returns its last event. It returns 0 if the deadline
// passes or ctx is done first.
func (a *admission) wait(ctx context.Context) (eventSeq uint64) {
	ctx, cancel := context.WithDeadline(ctx, a.deadline)
	defer cancel()
	select {
	case <-a.done:
	case <-ctx.Done():
	}
	select {
	case <-a.done: // takes precedence over a deadline that has also passed
		return a.eventSeq
	default:
		return 0
	}
}
