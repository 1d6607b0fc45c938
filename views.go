package memberlist

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"
)

// View is a list of members for programs that place data by it, as on a hash ring.
type View struct {
	// Members are the nodes that are alive or suspect, this node included, in the order of their names. They are
	// snapshots, as those of Memberlist.Members.
	Members []*Node

	// ID is equal on all nodes whose lists have the same names and addresses.
	ID uint64
}

// Changes returns the present members, this node first, and then each change: a node that joined, left or died, or an
// update (see [EventDelegate]). It is the simplest way to follow a cluster:
//
//	for change := range list.Changes(ctx) {
//		fmt.Println(change.Node.Name, "is", change.Node.State)
//	}
//
// A loop that is slow holds nobody up. It gets the newest state of each member, and nothing of a node that came and went
// in the meantime. A suspect is still a member, so only an [EventReasonDelegate] is told of suspicions. The loop ends with
// ctx and with Shutdown. Any number of loops can run. It begins when Create has
// introduced the node, so AttachMemberlist has to start it on a goroutine.
func (m *Memberlist) Changes(ctx context.Context) iter.Seq[Change] {
	return func(yield func(Change) bool) {
		ctx, cancel := m.life.limit(ctx)
		defer cancel()
		if m.waitFor(ctx, m.life.known, ErrTimeout) != nil {
			return
		}
		var f *follower
		m.engine.read(func(c *core, now instant) { f = m.events.follow(c.presentMembers(now)) })
		defer f.end()
		for m.life.over(ctx) == nil {
			if change, ok := f.next(); !ok {
				select {
				case <-f.more:
				case <-ctx.Done():
				}
			} else if !yield(change) {
				return
			}
		}
	}
}

// presentMembers returns the members as if they had just joined.
func (r *roster) presentMembers(now instant) (all []event) {
	for _, known := range r.appendRecords(now, nil) {
		if n := known.node; isMember(n.State) {
			change := Change{Node: n.withState(StateAlive), From: StateDead, New: true, By: n.Name, Incarnation: known.incarnation}
			all = append(all, event{Change: change, kind: eventJoin})
		}
	}
	return all
}

// Views returns the present list of members, and then each time that it has changed the new one. It waits until nothing
// has changed for three quarters of an interval, but at most for four intervals, so many changes together are one view
// or two. No two views are less than an interval apart.
//
//	for view := range list.Views(ctx, time.Second) {
//		place(view.Members)
//	}
//
// A change is a member that joined, left, died or moved to another address. Metadata does not count; the EventDelegate
// is told of it. Nodes get the same view at slightly different times, so placement is a hint and not a lock. The loop
// ends with ctx and with Shutdown. Any number of loops can run. Like [Memberlist.Changes], the
// loop begins once Create has added the local node.
func (m *Memberlist) Views(ctx context.Context, interval time.Duration) iter.Seq[View] {
	return func(yield func(View) bool) {
		interval := min(interval, longestPeriod)
		ctx, cancel := m.life.limit(ctx)
		defer cancel()
		if m.waitFor(ctx, m.life.known, ErrTimeout) != nil {
			return
		}
		var lastID uint64
		var shown time.Time
		for m.life.over(ctx) == nil {
			changed := m.engine.viewChange() // before the list is read, so that no change is missed
			if view := newView(m.Members()); shown.IsZero() || view.ID != lastID {
				lastID, shown = view.ID, time.Now()
				if !yield(view) {
					return
				}
			}
			select {
			case <-changed:
				m.awaitCalm(ctx, interval, shown)
			case <-ctx.Done():
			}
		}
	}
}

// awaitCalm waits until the next view may be shown.
func (m *Memberlist) awaitCalm(ctx context.Context, interval time.Duration, shown time.Time) {
	latest := time.After(4 * interval)
	for {
		select {
		case <-m.engine.viewChange():
		case <-time.After(max(interval*3/4, interval-time.Since(shown))):
			return
		case <-latest:
			return
		case <-ctx.Done():
			return
		}
	}
}

func newView(members []*Node) View {
	v := View{Members: members}
	slices.SortFunc(members, func(a, b *Node) int { return strings.Compare(a.Name, b.Name) })
	for _, n := range members {
		v.ID ^= hashStep(hashAddress(hashText(0, n.Name), n), uint64(n.Port))
	}
	return v
}

// NodeStatus is everything that a node knows about another one. It is a copy that belongs to the caller.
type NodeStatus struct {
	// Node has the name, address, metadata, versions and state.
	Node Node
	// Incarnation orders the messages about the node: one with a higher number is newer and replaces older ones.
	Incarnation uint32
	// Since is when the node entered its state.
	Since time.Time
	// LastAck is when the node last answered a ping of the failure detector, or a push/pull that this node began,
	// whether directly, through a relay or on a stream. It is zero if the node never answered.
	LastAck time.Time
	// RTT is the smoothed round trip time of its answers, and RTTVar the smoothed deviation (RFC 6298). Both are 0 if
	// none was measured.
	RTT, RTTVar time.Duration
	// Accusers are the nodes that accuse a suspect: the first accuser, then those that confirmed the suspicion. Nil
	// unless the state is StateSuspect.
	Accusers []string
	// ConfirmationsWanted is how many confirmations let the suspicion end as early as possible.
	ConfirmationsWanted int
	// Deadline is when the suspect will be declared dead, unless it refutes before then. It is zero unless the state is
	// StateSuspect.
	Deadline time.Time
}

// Confirmations returns the number of nodes that confirmed the first accuser of a suspect.
func (s *NodeStatus) Confirmations() int { return max(len(s.Accusers)-1, 0) }

// Snapshot returns everything that this node knows about every node: the members, and the nodes that died or left and
// are still in the member table. The result is consistent and sorted by name. Snapshot is meant for diagnosis; Members
// is cheaper.
func (m *Memberlist) Snapshot() []NodeStatus {
	all := m.roomForAll()
	m.engine.read(func(c *core, now instant) { all = c.appendStatuses(all, m.engine.origin(now)) })
	for i := range all {
		all[i].Node = *copyOfNode(&all[i].Node)
	}
	slices.SortFunc(all, func(a, b NodeStatus) int { return strings.Compare(a.Node.Name, b.Node.Name) })
	return all
}

// roomForAll returns an empty list with room for all nodes, so that no memory is allocated under the lock of the node.
func (m *Memberlist) roomForAll() []NodeStatus {
	const more = 64 // that join in the meantime
	return make([]NodeStatus, 0, int(m.engine.view.clusterSize.Load())+more)
}

// Lost returns the members that died and for which this node still searches, in the order of their names, for as long
// as Config.ReconnectTimeout. In the result, Since is when a node died, LastAck when it last answered this node,
// Accusers names who declared it dead, and Deadline is when the search for it ends. [Memberlist.Forget] ends it at
// once.
func (m *Memberlist) Lost() []NodeStatus {
	var all []NodeStatus
	m.engine.read(func(c *core, now instant) { all = c.lostStatuses(now, m.engine.origin(now)) })
	return all
}
