package memberlist

// This file implements the ways to observe the membership beyond Members: the iterators Changes and
// Views, and the snapshots Snapshot and Lost.

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"
)

// Changes returns an iterator that yields the current members, starting with the local node, and
// then each change: a node that joined, left, died or was updated (see [EventDelegate]). It is the
// simplest way to follow a cluster:
//
//	for change := range list.Changes(ctx) {
//		fmt.Println(change.Node.Name, "is", change.Node.State)
//	}
//
// A slow loop does not delay anything else. It receives the latest state of each member, and skips
// nodes that joined and left in the meantime. Suspicions are not reported, because a suspect is
// still a member; use an [EventReasonDelegate] to see them.
//
// Any number of loops can run concurrently. A loop ends when ctx ends or the node shuts down. It
// does not begin until Create has added the local node, so a loop that AttachMemberlist starts must
// run on a separate goroutine.
func (m *Memberlist) Changes(ctx context.Context) iter.Seq[Change] {
	return func(yield func(Change) bool) {
		ctx, cancel := m.lifecycle.withShutdown(ctx)
		defer cancel()
		if m.waitFor(ctx, m.lifecycle.started, ErrTimeout) != nil {
			return
		}
		var sub *subscriber
		m.engine.read(func(q coreQueries, now instant) {
			sub = m.events.subscribe(joinEvents(q.appendRecords(now, nil)))
		})
		defer sub.unsubscribe()
		for m.lifecycle.abortReason(ctx) == nil {
			if change, ok := sub.next(); !ok {
				select {
				case <-sub.wake:
				case <-ctx.Done():
				}
			} else if !yield(change) {
				return
			}
		}
	}
}

// joinEvents returns a join event for each member in records, as if it had just joined.
func joinEvents(records []nodeRecord) (all []event) {
	for _, record := range records {
		if n := record.node; isMember(n.State) {
			change := Change{
				Node: n.withState(StateAlive), From: StateDead, New: true, By: n.Name, Incarnation: record.incarnation,
			}
			all = append(all, event{Change: change, kind: eventJoin})
		}
	}
	return all
}

// View is a member list for applications that use the members to place data, for example on a hash
// ring. Only names and addresses distinguish one View from another, whereas the views that nodes
// compare in the protocol also include metadata and incarnations.
type View struct {
	// Members holds the nodes that are alive or suspect, including the local node, sorted by name.
	// As in Memberlist.Members, the nodes are shared snapshots.
	Members []*Node

	// ID identifies the list. It is the same on all nodes whose lists have the same names and
	// addresses.
	ID uint64
}

// Views returns an iterator that yields the current member list, and then a new list whenever a
// member has joined, left, died or moved to another address:
//
//	for view := range list.Views(ctx, time.Second) {
//		place(view.Members)
//	}
//
// Changes are debounced, so a burst of them produces only one or two views. Views waits until
// nothing has changed for three quarters of interval, but for no longer than four intervals.
// Consecutive views are at least one interval apart.
//
// Metadata updates do not produce a view, so Node.Meta in the latest view can be out of date. If
// the placement depends on metadata, use [Memberlist.Changes] or an [EventDelegate] instead.
//
// Nodes receive the same view at slightly different times, so treat the placement as a hint, not as
// a lock.
//
// Any number of loops can run concurrently. They begin and end like those of [Memberlist.Changes].
func (m *Memberlist) Views(ctx context.Context, interval time.Duration) iter.Seq[View] {
	return func(yield func(View) bool) {
		interval := min(interval, maxPeriod)
		ctx, cancel := m.lifecycle.withShutdown(ctx)
		defer cancel()
		if m.waitFor(ctx, m.lifecycle.started, ErrTimeout) != nil {
			return
		}
		var lastID uint64
		var yieldedAt time.Time
		for m.lifecycle.abortReason(ctx) == nil {
			// Get the channel before reading the list, so that no change is missed.
			changed := m.engine.viewChanged()
			if view := newView(m.Members()); yieldedAt.IsZero() || view.ID != lastID {
				lastID = view.ID
				yieldedAt = time.Now()
				if !yield(view) {
					return
				}
			}
			select {
			case <-changed:
				m.debounceView(ctx, interval, yieldedAt)
			case <-ctx.Done():
			}
		}
	}
}

// debounceView waits until Views may yield the next view, given that it yielded the previous one at
// yieldedAt.
func (m *Memberlist) debounceView(ctx context.Context, interval time.Duration, yieldedAt time.Time) {
	deadline := time.After(4 * interval)
	for {
		select {
		case <-m.engine.viewChanged():
		case <-time.After(max(interval*3/4, interval-time.Since(yieldedAt))):
			return
		case <-deadline:
			return
		case <-ctx.Done():
			return
		}
	}
}

// newView sorts members by name, in place, and returns them as a View.
func newView(members []*Node) View {
	v := View{Members: members}
	slices.SortFunc(members, func(a, b *Node) int { return strings.Compare(a.Name, b.Name) })
	for _, n := range members {
		v.ID ^= hashStep(hashAddress(hashBytes(0, n.Name), n), uint64(n.Port))
	}
	return v
}

// Snapshot returns everything that the local node knows about each member, and about each node that
// died or left within about the last Config.GossipToTheDeadTime. The result is a consistent
// snapshot, sorted by name. It is intended for diagnostics; [Memberlist.Members] is cheaper.
func (m *Memberlist) Snapshot() []NodeStatus {
	all := m.preallocStatuses()
	m.engine.read(func(q coreQueries, _ instant) { all = q.appendStatuses(all, m.engine.wallEpoch()) })
	for i := range all {
		all[i].Node = *cloneNode(&all[i].Node)
	}
	slices.SortFunc(all, func(a, b NodeStatus) int { return strings.Compare(a.Node.Name, b.Node.Name) })
	return all
}

// preallocStatuses returns an empty slice with capacity for all nodes, so that filling it does not
// allocate while the node's lock is held.
func (m *Memberlist) preallocStatuses() []NodeStatus {
	const headroom = 64 // for nodes that join in the meantime
	return make([]NodeStatus, 0, int(m.engine.view.clusterSize.Load())+headroom)
}

// Lost returns the dead nodes that the local node is still trying to reconnect to, sorted by name.
// Reconnect attempts last for Config.ReconnectTimeout, unless [Memberlist.Forget] ends them sooner.
//
// In each result, Since is when the node died, LastAck is when it last responded to the local node,
// Accusers names the node that reported its death, and Deadline is when the reconnect attempts end.
func (m *Memberlist) Lost() []NodeStatus {
	var all []NodeStatus
	m.engine.read(func(q coreQueries, now instant) { all = q.lost(now, m.engine.wallEpoch()) })
	return all
}
