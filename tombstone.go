package memberlist

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// What does this node remember of those that died or left? A record moves from the table to goneNodes, and there these
// words describe it. A node can be several of them at once:
//
//	          how long                               what follows                               who tells
//	recent    GossipToTheDeadTime                    it counts for the size of the cluster,     goneNode.recent
//	                                                 and lists show it with its state
//	searched  ReconnectTimeout if it died,           it is pinged from time to time             isSearched
//	          GossipToTheDeadTime if it left
//	lost      while it is searched, if it died       Memberlist.Lost has it, newcomers are told isLost
//	expired   after all of these, and twice          it is as if unknown, and reap removes it   expired
//	          GossipToTheDeadTime
//
// Until a record has expired, only a newer alive message makes the node a member, whatever the order of arrival. The
// rules ask roster.record, which returns members and all of these but the expired. This node itself stays in the table
// when it has left.

// goneNode is a node that died or left, with its record.
type goneNode struct {
	*member
	by      string  // who said that it is gone
	due     instant // time of the next ping
	index   int     // in goneNodes.order
	recent  bool    // reap ends that
	hearsay bool    // it was gone before this node could know it
	answers uint8   // to pings, after which it did not come back
}

const (
	// maxGone is the maximum number of nodes that are remembered when they are no longer recent.
	maxGone = 4096

	// maxHearsay is how many there may be before one that was never a member here takes the place of another one.
	maxHearsay = 1024
)

// goneNodes holds the records of all nodes that are no members.
type goneNodes struct {
	cfg    *Config
	byName map[string]*goneNode
	peak   int         // the most entries, for deleteFrom
	order  []*goneNode // the same nodes, for choosing one at random
	recent int         // how many of them are
}

// get returns the node with that name, or nil.
func (l *goneNodes) get(name borrowed) *goneNode {
	g, _ := lookUp(l.byName, name)
	return g
}

// put adds a node, and reports whether there was room. A recent one needs none.
func (l *goneNodes) put(rng *rand.Rand, g *goneNode) bool {
	if l.byName == nil {
		l.byName = make(map[string]*goneNode)
	}
	if old := l.byName[g.node.Name]; old != nil {
		l.remove(old)
	}
	limit := maxGone
	if g.hearsay {
		limit = maxHearsay
	}
	if !g.recent && len(l.order)-l.recent >= limit && !l.makeRoom(rng) {
		return false
	}
	g.index = len(l.order)
	l.order = append(l.order, g)
	l.byName[g.node.Name] = g
	if g.recent {
		l.recent++
	}
	return true
}

// makeRoom forgets a random node of those that left, or that never answered and may be forged. If there is none, the
// new one is ignored: the others lead back to a lost part of the cluster just as well.
func (l *goneNodes) makeRoom(rng *rand.Rand) bool {
	first := rng.IntN(len(l.order))
	for i := range l.order {
		if g := l.order[(first+i)%len(l.order)]; !g.recent && (!g.hasAnswered() || g.state() == StateLeft) {
			l.remove(g)
			return true
		}
	}
	return false
}

func (l *goneNodes) remove(g *goneNode) {
	last := len(l.order) - 1
	l.order[g.index], l.order[last].index = l.order[last], g.index
	l.order[last] = nil
	l.order = trimmed(l.order[:last])
	if g.recent {
		l.recent--
	}
	deleteFrom(&l.byName, &l.peak, g.node.Name)
}

// reap ends the time in which nodes are recent, and forgets those that have expired.
func (l *goneNodes) reap(rng *rand.Rand, now instant) {
	room := true // if there is none for one, there is none for thousands, and each search would look at all of them
	for _, g := range slices.Clone(l.order) {
		switch {
		case l.byName[g.node.Name] != g: // another one took its place
		case l.expired(now, g):
			l.remove(g)
			room = true
		case g.recent && now.sub(g.since) > l.cfg.GossipToTheDeadTime:
			l.remove(g)
			g.recent = false
			room = room && l.put(rng, g)
		}
	}
}

// expired reports whether a record is too old to count. The last state of a former member counts as long as it is
// searched for: until then, a part of the cluster can return that has not heard of its death.
func (l *goneNodes) expired(now instant, g *goneNode) bool {
	memory := times(l.cfg.GossipToTheDeadTime, 2)
	if l.cfg.ReconnectInterval > 0 {
		memory = max(memory, l.cfg.searchLifetime())
	}
	return now.sub(g.since) > memory
}

// isSearched reports whether this node asks from time to time where g is: whether it is back after its death, or
// whether it really left.
func (l *goneNodes) isSearched(now instant, g *goneNode) bool {
	limit := l.cfg.searchLifetime()
	if g.state() == StateLeft {
		limit = l.cfg.GossipToTheDeadTime
	}
	return l.cfg.ReconnectInterval > 0 && now.sub(g.since) <= limit
}

// isLost reports whether g died, and this node searches for it.
func (l *goneNodes) isLost(now instant, g *goneNode) bool {
	return g != nil && g.state() != StateLeft && l.isSearched(now, g)
}

// lost returns the nodes that died and are searched for.
func (l *goneNodes) lost(now instant) (lost []*goneNode) {
	for _, g := range l.order {
		if l.isLost(now, g) {
			lost = append(lost, g)
		}
	}
	return lost
}

// appendLost appends the records of the lost nodes that are not recent. A newcomer takes over the search for them. While
// there are any, it also hears who left: one that was cut off at that time still believes that they are members, and
// would bring them back when it is found.
func (r *roster) appendLost(now instant, list []nodeRecord, newcomer bool) []nodeRecord {
	lost := r.gone.lost(now)
	if newcomer && len(lost) > 0 {
		lost = r.gone.order
	}
	for _, g := range lost {
		if !g.recent {
			list = append(list, g.toTell(now))
		}
	}
	return list
}

// appendOverruled appends the records of nodes that are gone and not told otherwise, but are members in the list of the
// other side: it was cut off when they went, or is such a node itself, which was started again.
func (r *roster) appendOverruled(now instant, list []nodeRecord, said []pushNodeState) []nodeRecord {
	most := len(list) + len(r.gone.order) // a list may repeat a name
	for i := range said {
		s := &said[i]
		g := r.gone.get(s.Name)
		if g == nil || g.recent || r.gone.isLost(now, g) || r.record(now, s.Name) == nil || !isMember(s.State) || g.yieldsTo(s.Incarnation) {
			continue
		}
		told := g.toTell(now)
		told.node = told.node.withState(StateDead) // it may have just returned: a death is a reason to ask it first
		if list = append(list, told); len(list) >= most {
			break
		}
	}
	return list
}

// toTell returns what a full exchange tells of m.
func (m *member) toTell(now instant) nodeRecord {
	r := nodeRecord{node: m.node, incarnation: m.incarnation}
	if m.gone() {
		r.goneFor = secondsSince(now, m.since)
	}
	return r
}

// secondsSince rounds up: otherwise each node that passes on the age of a death would make it younger.
func secondsSince(now, then instant) uint32 {
	return uint32(min((now.sub(then)+time.Second-1)/time.Second, math.MaxUint32))
}

// searchLifetime returns how long this node searches for a node that died.
func (cfg *Config) searchLifetime() time.Duration {
	if cfg.ReconnectTimeout <= 0 {
		return cfg.GossipToTheDeadTime
	}
	return cfg.ReconnectTimeout
}

// takeBack removes a node from those that are gone, since it is a member again. It reports whether it was lost.
func (r *roster) takeBack(now instant, name string) (lost bool) {
	g := r.gone.get(borrow(name))
	if g != nil {
		lost = r.gone.isLost(now, g)
		r.gone.remove(g)
	}
	return lost
}

// reap forgets nodes that have been gone for long.
func (r *roster) reap(now instant) {
	r.gone.reap(r.rng, now)
	r.table.countGone(r.gone.recent)
}

// lostStatuses returns what Memberlist.Lost does.
func (r *roster) lostStatuses(now instant, origin time.Time) []NodeStatus {
	found := r.gone.lost(now)
	all := make([]NodeStatus, 0, len(found))
	for _, lost := range found {
		end := lost.since.add(r.cfg.searchLifetime())
		s := NodeStatus{
			Node: *copyOfNode(lost.node), Incarnation: lost.incarnation, Accusers: []string{lost.by},
			Since: origin.Add(time.Duration(lost.since)), Deadline: origin.Add(time.Duration(end)),
		}
		s.Node.State = StateDead
		if lost.hasAnswered() {
			s.LastAck = origin.Add(time.Duration(lost.contact.lastAck))
		}
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b NodeStatus) int { return strings.Compare(a.Node.Name, b.Node.Name) })
	return all
}
