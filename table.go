package memberlist

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
)

// table holds the members, in a random order. This node has a record here also after it has left; all others are then
// in goneNodes.
type table struct {
	byName       map[string]*member
	peak         int // the most entries of byName, for deleteFrom
	order        []*member
	hashes       []uint64 // of the names of those in order; 0 for the gone. To look at each member would take much longer
	counts       [4]int   // by state
	changes      uint32   // how often a member came or went
	recentlyGone int      // how many others were members a short time ago
	digest       uint64   // of the members and their announcements
	changed      instant  // when a member last came, went or announced something else
	view         memberView
}

// memberView is the part of the table that can be read without its lock.
type memberView struct {
	list         atomic.Pointer[[]*Node] // the members; nil if they have changed since somebody asked for them
	live         atomic.Int64            // their number
	clusterSize  atomic.Int64            // with those that were members a short time ago: n of the scaling formulas
	addressNames atomic.Int64            // records whose name is an IP address (W25)
}

func newTable() table { return table{byName: make(map[string]*member)} }

// expect makes room for more members at once. Afterwards, trim releases what was not used.
func (t *table) expect(more int) {
	t.order, t.hashes = slices.Grow(t.order, more), slices.Grow(t.hashes, more)
	if more > len(t.byName) { // in small steps, a map would be moved again and again
		t.byName, t.peak = mapFor(t.byName, more), len(t.byName)+more
	}
}

func (t *table) trim() {
	t.order, t.hashes = trimmed(t.order), trimmed(t.hashes)
	trimMap(&t.byName, &t.peak)
}

// find returns the record with that name, or nil.
func (t *table) find(name borrowed) *member {
	m, _ := lookUp(t.byName, name)
	return m
}

// add makes a member.
func (t *table) add(rng *rand.Rand, n *Node, incarnation uint32, now instant) *member {
	m := &member{node: n, since: now, incarnation: incarnation}
	t.insert(rng, m, now)
	return m
}

// insert adds a record at a random place.
func (t *table) insert(rng *rand.Rand, m *member, now instant) {
	m.place = uint32(len(t.order))
	t.order, t.hashes = append(t.order, m), append(t.hashes, 0)
	t.hash(m)
	t.swap(int(m.place), rng.IntN(len(t.order)))
	t.byName[m.node.Name] = m
	t.count(m, +1, now)
}

// remove removes a record. It moves the last one to its place.
func (t *table) remove(m *member, now instant) {
	last := len(t.order) - 1
	t.swap(int(m.place), last)
	t.order[last] = nil
	t.order, t.hashes = t.order[:last], t.hashes[:last]
	deleteFrom(&t.byName, &t.peak, m.node.Name)
	t.trim()
	t.count(m, -1, now)
}

// count adds a record to what is known of all of them, or takes it away.
func (t *table) count(m *member, n int, now instant) {
	t.digest ^= m.digest()
	t.counts[m.state()] += n
	if isAddress(m.node.Name) {
		t.view.addressNames.Add(int64(n))
	}
	t.changes++
	t.changed = now
	t.publish()
}

// clusterSize returns the number of members and of those that were members a short time ago.
func (t *table) clusterSize() int { return len(t.order) + t.recentlyGone }

// countGone sets how many others were members a short time ago.
func (t *table) countGone(n int) {
	t.recentlyGone = n
	t.publish()
}

// publish updates what can be read without the lock.
func (t *table) publish() {
	t.view.list.Store(nil)
	t.view.live.Store(int64(t.live()))
	t.view.clusterSize.Store(int64(t.clusterSize()))
}

// members returns the members as a list that nobody may change.
func (t *table) members() []*Node {
	list := make([]*Node, 0, t.live())
	for _, m := range t.order {
		if !m.gone() {
			list = append(list, m.node)
		}
	}
	t.view.list.Store(&list)
	return list
}

// isAddress reports whether a name is an IP address. For most names a look at the letters is enough, which avoids the
// error that parsing would allocate.
func isAddress(name string) bool {
	for i := range len(name) {
		switch b := name[i]; {
		case '0' <= b && b <= '9', 'a' <= b && b <= 'f', 'A' <= b && b <= 'F', b == '.', b == ':':
		default:
			return false
		}
	}
	_, err := netip.ParseAddr(name)
	return err == nil
}

func (t *table) swap(i, j int) {
	t.order[i], t.order[j] = t.order[j], t.order[i]
	t.hashes[i], t.hashes[j] = t.hashes[j], t.hashes[i]
	t.order[i].place, t.order[j].place = uint32(i), uint32(j)
}

// hash sets the hash of a member.
func (t *table) hash(m *member) {
	t.hashes[m.place] = 0
	if !m.gone() {
		t.hashes[m.place] = hashName(m.node.Name)
	}
}

// setNode replaces the Node of m, and publishes the new one.
func (t *table) setNode(m *member, n *Node, incarnation uint32, now instant) {
	t.digest ^= m.digest()
	cameOrWent := m.gone() != n.gone()
	if cameOrWent || !n.sameAnnouncement(m.node) {
		t.changed = now
	}
	t.counts[m.state()]--
	t.counts[n.State]++
	m.become(n, incarnation, now)
	if cameOrWent {
		t.changes++
		t.hash(m)
	}
	t.digest ^= m.digest()
	t.publish()
}

// setIncarnation sets the incarnation of m.
func (t *table) setIncarnation(m *member, incarnation uint32) {
	if incarnation == m.incarnation {
		return
	}
	t.digest ^= m.digest()
	m.incarnation = incarnation
	t.digest ^= m.digest()
}

// live returns the number of nodes that are alive or suspect.
func (t *table) live() int { return t.counts[StateAlive] + t.counts[StateSuspect] }
