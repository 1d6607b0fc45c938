package memberlist

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// What does this node remember of those that died or left? A record moves from the table to tombstoneSet, and there these
// words describe it. A node can be several of them at once:
//
//	          how long                               what follows                               who tells
//	recent    GossipToTheDeadTime                    it counts for the size of the cluster,     tombstone.recent
//	                                                 and lists show it with its state
//	searched  ReconnectTimeout if it died,           it is pinged from time to time             isReconnectTarget
//	          GossipToTheDeadTime if it left
//	lost      while it is searched, if it died       Memberlist.Lost has it, newcomers are told isLost
//	expired   after all of these, and twice          it is as if unknown, and reap removes it   expired
//	          GossipToTheDeadTime
//
// Until a record has expired, only a newer alive message makes the node a member, whatever the order of arrival. The
// rules ask roster.record, which returns members and all of these but the expired. This node itself stays in the table
// when it has left.

// tombstone is a node that died or left, with its record.
type tombstone struct {
	*member
	reportedBy    string  // who said that it is gone
	nextPingAt    instant // time of the next ping
	index         int     // in tombstoneSet.order
	recent        bool    // reap ends that
	secondHand    bool    // it was gone before this node could know it
	numFutileAcks uint8   // to pings, after which it did not come back
}

const (
	// maxTombstones is the maximum number of nodes that are remembered when they are no longer recent.
	maxTombstones = 4096

	// maxSecondHandTombstones is how many there may be before one that was never a member here takes the place of another one.
	maxSecondHandTombstones = 1024
)

// tombstoneSet holds the records of all nodes that are no members.
type tombstoneSet struct {
	cfg       *Config
	byName    map[string]*tombstone
	peak      int          // the most entries, for deleteAndShrink
	order     []*tombstone // the same nodes, for choosing one at random
	numRecent int          // how many of them are
}

// get returns the node with that name, or nil.
func (set *tombstoneSet) get(name borrowedString) *tombstone {
	ts, _ := lookupBorrowed(set.byName, name)
	return ts
}

// put adds a node, and reports whether there was room. A recent one needs none.
func (set *tombstoneSet) put(rng *rand.Rand, ts *tombstone) bool {
	if set.byName == nil {
		set.byName = make(map[string]*tombstone)
	}
	if old := set.byName[ts.node.Name]; old != nil {
		set.remove(old)
	}
	limit := maxTombstones
	if ts.secondHand {
		limit = maxSecondHandTombstones
	}
	if !ts.recent && len(set.order)-set.numRecent >= limit && !set.evictOne(rng) {
		return false
	}
	ts.index = len(set.order)
	set.order = append(set.order, ts)
	set.byName[ts.node.Name] = ts
	if ts.recent {
		set.numRecent++
	}
	return true
}

// evictOne forgets a random node of those that left, or that never answered and may be forged. If there is none, the
// new one is ignored: the others lead back to a lost part of the cluster just as well.
func (set *tombstoneSet) evictOne(rng *rand.Rand) bool {
	first := rng.IntN(len(set.order))
	for i := range set.order {
		if ts := set.order[(first+i)%len(set.order)]; !ts.recent && (!ts.isVerified() || ts.state() == StateLeft) {
			set.remove(ts)
			return true
		}
	}
	return false
}

func (set *tombstoneSet) remove(ts *tombstone) {
	last := len(set.order) - 1
	set.order[ts.index], set.order[last].index = set.order[last], ts.index
	set.order[last] = nil
	set.order = shrinkSlice(set.order[:last])
	if ts.recent {
		set.numRecent--
	}
	deleteAndShrink(&set.byName, &set.peak, ts.node.Name)
}

// reap ends the time in which nodes are recent, and forgets those that have expired.
func (set *tombstoneSet) reap(rng *rand.Rand, now instant) {
	hasSpace := true // if there is none for one, there is none for thousands, and each search would look at all of them
	for _, ts := range slices.Clone(set.order) {
		switch {
		case set.byName[ts.node.Name] != ts: // another one took its place
		case set.isExpired(now, ts):
			set.remove(ts)
			hasSpace = true
		case ts.recent && now.sub(ts.stateChangedAt) > set.cfg.GossipToTheDeadTime:
			set.remove(ts)
			ts.recent = false
			hasSpace = hasSpace && set.put(rng, ts)
		}
	}
}

// isExpired reports whether a record is too old to count. The last state of a former member counts as long as it is
// searched for: until then, a part of the cluster can return that has not heard of its death.
func (set *tombstoneSet) isExpired(now instant, ts *tombstone) bool {
	retention := mulDuration(set.cfg.GossipToTheDeadTime, 2)
	if set.cfg.ReconnectInterval > 0 {
		retention = max(retention, set.cfg.reconnectTimeout())
	}
	return now.sub(ts.stateChangedAt) > retention
}

// isReconnectTarget reports whether this node asks from time to time where g is: whether it is back after its death, or
// whether it really left.
func (set *tombstoneSet) isReconnectTarget(now instant, ts *tombstone) bool {
	limit := set.cfg.reconnectTimeout()
	if ts.state() == StateLeft {
		limit = set.cfg.GossipToTheDeadTime
	}
	return set.cfg.ReconnectInterval > 0 && now.sub(ts.stateChangedAt) <= limit
}

// isLost reports whether g died, and this node searches for it.
func (set *tombstoneSet) isLost(now instant, ts *tombstone) bool {
	return ts != nil && ts.state() != StateLeft && set.isReconnectTarget(now, ts)
}

// lost returns the nodes that died and are searched for.
func (set *tombstoneSet) lost(now instant) (lost []*tombstone) {
	for _, ts := range set.order {
		if set.isLost(now, ts) {
			lost = append(lost, ts)
		}
	}
	return lost
}

// appendLost appends the records of the lost nodes that are not recent. A newcomer takes over the search for them. While
// there are any, it also hears who left: one that was cut off at that time still believes that they are members, and
// would bring them back when it is found.
func (ms *membership) appendLost(now instant, list []nodeRecord, newcomer bool) []nodeRecord {
	lost := ms.tombstones.lost(now)
	if newcomer && len(lost) > 0 {
		lost = ms.tombstones.order
	}
	for _, ts := range lost {
		if !ts.recent {
			list = append(list, ts.toNodeRecord(now))
		}
	}
	return list
}

// appendMissedTombstones appends the records of nodes that are gone and not told otherwise, but are members in the list of the
// other side: it was cut off when they went, or is such a node itself, which was started again.
func (ms *membership) appendMissedTombstones(now instant, list []nodeRecord, remote []pushNodeState) []nodeRecord {
	maxLen := len(list) + len(ms.tombstones.order) // a list may repeat a name
	for i := range remote {
		s := &remote[i]
		ts := ms.tombstones.get(s.Name)
		if ts == nil || ts.recent || ms.tombstones.isLost(now, ts) || ms.lookup(now, s.Name) == nil || !isMember(s.State) || ts.isSupersededBy(s.Incarnation) {
			continue
		}
		record := ts.toNodeRecord(now)
		record.node = record.node.withState(StateDead) // it may have just returned: a death is a reason to ask it first
		if list = append(list, record); len(list) >= maxLen {
			break
		}
	}
	return list
}

// toNodeRecord returns what a full exchange tells of m.
func (m *member) toNodeRecord(now instant) nodeRecord {
	r := nodeRecord{node: m.node, incarnation: m.incarnation}
	if m.gone() {
		r.goneSeconds = secondsSince(now, m.stateChangedAt)
	}
	return r
}

// secondsSince rounds up: otherwise each node that passes on the age of a death would make it younger.
func secondsSince(now, then instant) uint32 {
	return uint32(min((now.sub(then)+time.Second-1)/time.Second, math.MaxUint32))
}

// reconnectTimeout returns how long this node searches for a node that died.
func (cfg *Config) reconnectTimeout() time.Duration {
	if cfg.ReconnectTimeout <= 0 {
		return cfg.GossipToTheDeadTime
	}
	return cfg.ReconnectTimeout
}

// removeTombstone removes a node from those that are gone, since it is a member again. It reports whether it was lost.
func (ms *membership) removeTombstone(now instant, name string) (lost bool) {
	ts := ms.tombstones.get(borrow(name))
	if ts != nil {
		lost = ms.tombstones.isLost(now, ts)
		ms.tombstones.remove(ts)
	}
	return lost
}

// reap forgets nodes that have been gone for long.
func (ms *membership) reap(now instant) {
	ms.tombstones.reap(ms.rng, now)
	ms.table.setRecentlyGone(ms.tombstones.numRecent)
}

// lostStatuses returns what Memberlist.Lost does.
func (ms *membership) lostStatuses(now instant, origin time.Time) []NodeStatus {
	found := ms.tombstones.lost(now)
	all := make([]NodeStatus, 0, len(found))
	for _, ts := range found {
		end := ts.stateChangedAt.add(ms.cfg.reconnectTimeout())
		s := NodeStatus{
			Node: *cloneNode(ts.node), Incarnation: ts.incarnation, Accusers: []string{ts.reportedBy},
			Since: origin.Add(time.Duration(ts.stateChangedAt)), Deadline: origin.Add(time.Duration(end)),
		}
		s.Node.State = StateDead
		if ts.isVerified() {
			s.LastAck = origin.Add(time.Duration(ts.acks.lastAckAt))
		}
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b NodeStatus) int { return strings.Compare(a.Node.Name, b.Node.Name) })
	return all
}
