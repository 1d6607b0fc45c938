package memberlist

import (
	"math/rand/v2"
	"slices"
	"time"
)

// roster is what this node knows of all nodes: who is a member, who is gone, and who it is itself. Each name has one
// record. Its methods answer questions about nodes and keep their records, and touch nothing else of the core.
type roster struct {
	cfg   *Config
	rng   *rand.Rand
	table table     // the members
	gone  goneNodes // all others
	self  *member   // the record of this node; nil until it is announced
	met   instant   // when this node came to know others
	clock uint64    // the time of the machine's clock at instant 0, in ns since 1970

	inhabited inhabitedNetworks
}

// record returns what is known of a node, or nil if that is nothing, or too old. The node may be gone.
func (r *roster) record(now instant, name borrowed) *member {
	if m := r.memberOrRecent(name); m != nil {
		return m
	}
	g := r.gone.get(name)
	if g == nil || r.gone.expired(now, g) {
		return nil
	}
	return g.member
}

// memberOrRecent returns the record of a member, or of one that was a member a short time ago, or nil.
func (r *roster) memberOrRecent(name borrowed) *member {
	if m := r.table.find(name); m != nil {
		return m
	}
	if g := r.gone.get(name); g != nil && g.recent {
		return g.member
	}
	return nil
}

// membersAndRecent returns the records of the members, and of those that were members a short time ago.
func (r *roster) membersAndRecent() []*member {
	all := slices.Clip(r.table.order)
	for _, g := range r.gone.order {
		if g.recent {
			all = append(all, g.member)
		}
	}
	return all
}

// startAsLeft adds this node to its table as one that has left, because admission refused it.
func (r *roster) startAsLeft(now instant, ip []byte, port uint16, meta []byte) {
	n := newNode(r.cfg.Name, ip, port, meta, r.cfg.BuildVsnArray(), StateLeft)
	r.self = r.table.add(r.rng, n, 0, now)
}

// hasLeft reports whether this node has left: Leave was called, and Join has not been called since, or admission
// refused the node when it started.
func (r *roster) hasLeft() bool { return r.self != nil && r.self.gone() }

// isPeer reports whether m is another node that is alive. Those are the partners for push/pull.
func (r *roster) isPeer(m *member) bool { return m.state() == StateAlive && m != r.self }

// memberSince returns when this node became a member, unless it is none. What it knew before it left is out of date
// when it returns.
func (r *roster) memberSince() (since instant, isMember bool) {
	if r.self == nil || r.hasLeft() {
		return 0, false
	}
	return r.self.since, true
}

// knewSince returns when this node came to know so many of its present members.
func (r *roster) knewSince(members int) instant {
	var since []instant
	for _, m := range r.table.order {
		if !m.gone() {
			since = append(since, m.knownSince())
		}
	}
	slices.Sort(since)
	if len(since) < members {
		return 0
	}
	return since[members-1]
}

// ownNode returns this node, or nil until it is announced.
func (r *roster) ownNode() *Node {
	if r.self == nil {
		return nil
	}
	return r.self.node
}

// members returns the members as a list that nobody may change.
func (r *roster) members() []*Node { return r.table.members() }

// memberView returns the part of the table that can be read without the lock.
func (r *roster) memberView() *memberView { return &r.table.view }

// comparesViews reports whether this node sends and compares digests. It does not if periodic exchanges or probes are
// turned off.
func (r *roster) comparesViews() bool {
	return r.cfg.PushPullInterval > 0 && r.cfg.ProbeInterval > 0
}

// viewVersion returns a counter that advances whenever a member joins, leaves, dies or moves.
func (r *roster) viewVersion() uint32 { return r.table.changes }

// liveMembers returns the number of nodes that are alive or suspect.
func (r *roster) liveMembers() int { return r.table.live() }

// nodeNamed returns the node with that name, in any state, or nil if there is none.
func (r *roster) nodeNamed(name string) *Node {
	if m := r.memberOrRecent(borrow(name)); m != nil {
		return m.node
	}
	return nil
}

// census returns the number of nodes in each state.
func (r *roster) census() (counts [4]int) {
	for _, m := range r.membersAndRecent() {
		counts[m.state()]++
	}
	return counts
}

// mayCarry reports whether the answer to a ping may have a payload and broadcasts. back says that the answer goes
// to the address from which the ping came.
func (r *roster) mayCarry(name borrowed, to destination, back bool) (payload, piggyback bool) {
	member := r.isMemberAt(name, to)
	return member || back, member
}

// appendRecords appends the records of all nodes, for a full exchange. This node comes first, so that the other side
// knows who answered (W54).
func (r *roster) appendRecords(now instant, list []nodeRecord) []nodeRecord {
	all := r.membersAndRecent()
	list = slices.Grow(list, len(all))
	for _, m := range all {
		list = append(list, m.toTell(now))
		if m == r.self {
			list[0], list[len(list)-1] = list[len(list)-1], list[0]
		}
	}
	return list
}

// syncsWith is isPeer in the form that nodeStates needs.
func (r *roster) syncsWith(_ instant, m *member) bool { return r.isPeer(m) }

// nodeStates returns copies of what a NodeSelectionDelegate sees of the records that fit.
func (r *roster) nodeStates(now instant, origin time.Time, fits func(*roster, instant, *member) bool) []*NodeState {
	list := make([]*NodeState, 0, len(r.table.order))
	for _, m := range r.membersAndRecent() {
		if fits(r, now, m) {
			list = append(list, &NodeState{
				Node: *m.node, Incarnation: m.incarnation, State: m.state(), StateChange: origin.Add(time.Duration(m.since)),
			})
		}
	}
	return list
}

// choose picks up to k different records at random among those that fit.
func (r *roster) choose(k int, fits func(*member) bool) []*member {
	return r.chooseIn(len(r.table.order), k, fits)
}

// chooseIn is like choose, but looks at no more than the given number of records. It moves them to the front of the
// table, so that it looks at none of them twice, and misses nobody in a short table.
func (r *roster) chooseIn(looks, k int, fits func(*member) bool) []*member {
	order := r.table.order
	chosen := make([]*member, 0, max(min(k, len(order)), 0))
	for i := 0; i < min(looks, len(order)) && len(chosen) < k; i++ {
		r.table.swap(i, i+r.rng.IntN(len(order)-i))
		if fits(order[i]) {
			chosen = append(chosen, order[i])
		}
	}
	return chosen
}

// withinPeriod returns a random moment of the period that begins now.
func (r *roster) withinPeriod(now instant, d time.Duration) instant {
	return now.add(time.Duration(r.rng.Int64N(int64(d)) + 1))
}

// clockReads sets the time of the machine's clock.
func (r *roster) clockReads(now instant, unixNano int64) { r.clock = uint64(unixNano) - uint64(now) }

// unix returns the time of the machine's clock, in ns since 1970. The clock can be wrong, and it can jump.
func (r *roster) unix(now instant) uint64 { return r.clock + uint64(now) }

func (r *roster) ownSuspicion(m *member, incarnation uint32) *suspect {
	return &suspect{Incarnation: incarnation, Node: borrow(m.node.Name), From: borrow(r.cfg.Name)}
}

// shortestSuspicion returns how long a suspect has to refute in a cluster of the present size, with all confirmations.
// That is also the time for which a member that answered a last question is not suspected again, a node
// that has just returned or joined is not trusted as an accuser, and accusations of a former process are not believed.
func (r *roster) shortestSuspicion() time.Duration {
	return suspicionTimeout(r.cfg.SuspicionMult, r.table.clusterSize(), r.cfg.ProbeInterval)
}

// chooseAnswered picks up to k different records at random among those that fit. Those that have answered before come
// first, since others may be forged. It looks at a limited number of records: there may be thousands of suspects
// at once, each of which needs helpers, and none can be one.
func (r *roster) chooseAnswered(k int, fits func(*member) bool) []*member {
	const looks = 1000
	answered := r.chooseIn(looks, k, func(m *member) bool { return m.hasAnswered() && fits(m) })
	return append(answered, r.chooseIn(looks, k-len(answered), func(m *member) bool { return !m.hasAnswered() && fits(m) })...)
}

// othersThan counts the members besides this node and m.
func (r *roster) othersThan(m *member) int {
	n := r.table.live()
	if !r.self.gone() {
		n--
	}
	if !m.gone() {
		n--
	}
	return n
}

// isMemberAt reports whether a name and an address are those of a member or a recent one. Only such nodes get broadcasts with
// an answer or a relayed ping: others may be in another cluster, or a third party.
func (r *roster) isMemberAt(name borrowed, to destination) bool {
	m := r.memberOrRecent(name)
	if m == nil {
		return false
	}
	if to.text != "" {
		return m.node.Address() == to.text
	}
	return addrPortOf(m.node.Addr, m.node.Port) == to.addr
}
