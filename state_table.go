package memberlist

import (
	"encoding/binary"
	"hash/maphash"
	"math/bits"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// member is the record of one node, in the table or, if it is no member any more, in goneNodes. The lock of the core
// protects it. Readers without the lock see only its published Node, which includes the state. There is one record for
// each node of the cluster, so data that only some of them need is in detector.
type member struct {
	node        *Node          // immutable; an update replaces it
	detector    *detectorState // nil if there is nothing to remember
	since       instant        // of the last change of state
	contact     contact        // the answers of the member
	incarnation uint32
	place       uint32 // in the order of the table
}

func (m *member) state() NodeStateType { return m.node.State }

func (m *member) gone() bool { return m.node.gone() }

// contact is what a record holds about the answers of its member.
type contact struct {
	lastAck instant // last answer; 0 means never
	srtt    float32 // smoothed round trip time in nanoseconds; 0 means not measured
	rttvar  float32 // its smoothed deviation
}

// detectorState is what the failure detector remembers about a member, apart from its contact. It is created on the
// first write, so most members have none. A time of 0 means never.
type detectorState struct {
	suspicion   *suspicion      // while the member is suspect
	address     *addressHistory // nil if no other address was ever claimed
	knownSince  instant         // when the record was made, if that was not its last change of state
	warnedUntil instant         // no accusation is forwarded to it before that
	excuse      excuse          // for accusations that it has not refuted
	sentDigest  bool            // with its last answer while sending was slow
	unmeasured  uint8           // answers in a row whose round trip time is unknown, up to maxUnmeasured
}

const maxUnmeasured = 3

// detectorView returns a copy of the state of m, for reading.
func (m *member) detectorView() detectorState {
	if m.detector == nil {
		return detectorState{}
	}
	return *m.detector
}

// detectorState returns the state of m, for writing.
func (m *member) detectorState() *detectorState {
	if m.detector == nil {
		m.detector = new(detectorState)
	}
	return m.detector
}

// suspicion returns the suspicion of m, or nil if there is none.
func (m *member) suspicion() *suspicion { return m.detectorView().suspicion }

// hasAnswered reports whether m has ever answered at its address. Names can be forged, answers cannot.
func (m *member) hasAnswered() bool {
	return m.contact.lastAck != 0
}

// knownSince returns when the record was made.
func (m *member) knownSince() instant {
	if since := m.detectorView().knownSince; since != 0 {
		return since
	}
	return m.since
}

// become replaces the Node of m. If the state differs, it begins now.
func (m *member) become(n *Node, incarnation uint32, now instant) {
	if m.state() != n.State {
		if now != m.since && m.knownSince() == m.since {
			m.detectorState().knownSince = max(m.since, 1)
		}
		m.since = now
	}
	m.node, m.incarnation = n, incarnation
}

// answered records an answer from m.
func (m *member) answered(now instant) { m.contact.lastAck = max(now, 1) }

// recordRTT updates the member's smoothed round trip time with a new one (RFC 6298 §2).
func (m *member) recordRTT(rtt time.Duration) {
	if m.detector != nil {
		m.detector.unmeasured = 0
	}
	c := &m.contact
	if c.srtt == 0 {
		c.srtt, c.rttvar = float32(rtt), float32(rtt)/2
		return
	}
	change := float32(rtt) - c.srtt
	c.rttvar += (max(change, -change) - c.rttvar) / 4
	c.srtt += change / 8
}

// backOffRTT records an answer whose round trip time is unknown, since the ping was repeated or answered on a stream.
func (m *member) backOffRTT() {
	d := m.detectorState()
	d.unmeasured = min(d.unmeasured+1, maxUnmeasured)
}

// probeTimeout returns how long a direct answer of m may take: ProbeTimeout or, with AdaptiveProbeTimeout, a time
// computed from its previous round trips (RFC 6298 §2). The timeout doubles while answers come only after repeats, so
// that no round trip can be measured (§5.5).
func probeTimeout(cfg *Config, m *member) time.Duration {
	timeout := cfg.ProbeTimeout
	if !cfg.AdaptiveProbeTimeout {
		return timeout
	}
	if m.contact.srtt != 0 {
		timeout = time.Duration(m.contact.srtt + 4*m.contact.rttvar)
	}
	return min(max(timeout, cfg.ProbeTimeout/2)<<m.detectorView().unmeasured, 4*cfg.ProbeTimeout)
}

func isMember(s NodeStateType) bool { return s == StateAlive || s == StateSuspect }

// far reports whether two incarnations are too far apart to be compared.
func far(a, b uint32) bool { return max(a, b)-min(a, b) > maxAdvance }

// yieldsTo reports whether an alive message about m takes effect.
func (m *member) yieldsTo(incarnation uint32) bool {
	if far(incarnation, m.incarnation) {
		return m.state() != StateAlive
	}
	return incarnation > m.incarnation
}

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

// table holds the members, in a random order. This node has a record here also after it has left; all others are then
// in goneNodes.
type table struct {
	byName       nameIndex
	order        []*member
	hashes       []uint64 // of the names of those in order; 0 for the gone. To look at each member would take much longer
	counts       [4]int   // by state
	changes      uint32   // how often a member came, went or moved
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

func newTable() table { return table{byName: newNameIndex()} }

// expect makes room for more members at once. Afterwards, trim releases what was not used.
func (t *table) expect(more int) {
	t.order, t.hashes = slices.Grow(t.order, more), slices.Grow(t.hashes, more)
	t.byName.reserve(len(t.order) + more)
}

func (t *table) trim() {
	t.order, t.hashes = trimmed(t.order), trimmed(t.hashes)
	t.byName.trim(len(t.order))
}

// find returns the record with that name, or nil.
func (t *table) find(name borrowed) *member { return t.byName.find(name) }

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
	t.byName.reserve(len(t.order))
	t.byName.insert(m)
	t.count(m, +1, now)
}

// remove removes a record. It moves the last one to its place.
func (t *table) remove(m *member, now instant) {
	last := len(t.order) - 1
	t.swap(int(m.place), last)
	t.order[last] = nil
	t.order, t.hashes = t.order[:last], t.hashes[:last]
	t.byName.remove(m)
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
	viewChanged := m.gone() != n.gone() || !n.at(m.node.Addr, m.node.Port)
	if viewChanged || !n.sameContent(m.node.Meta, m.node.vsn()) {
		t.changed = now
	}
	t.counts[m.state()]--
	t.counts[n.State]++
	m.become(n, incarnation, now)
	if viewChanged {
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

// recomputeDigest rebuilds the digest from the records. The incremental updates go wrong if the
// application writes to a shared Node, as many do with LocalNode().Meta.
func (t *table) recomputeDigest() {
	t.digest = 0
	for _, m := range t.order {
		t.digest ^= m.digest()
	}
}

// live returns the number of nodes that are alive or suspect.
func (t *table) live() int { return t.counts[StateAlive] + t.counts[StateSuspect] }

// nameIndex maps names to members. It is a hash table with linear probing that takes 12 to 15 bytes per member; a map
// takes about 50. Tags are compared before names, since reading a name costs up to three cache misses.
type nameIndex struct {
	seed    maphash.Seed
	tags    []uint8   // 0 for an empty slot, otherwise the high bit and seven bits of the hash
	members []*member // parallel to tags
}

func newNameIndex() nameIndex {
	x := nameIndex{seed: maphash.MakeSeed()}
	x.resize(0)
	return x
}

// probe returns the slot that holds name, or the empty slot where it belongs, and the tag of the name.
func (x *nameIndex) probe(name borrowed) (slot int, tag uint8) {
	hash := name.hash(x.seed)
	home, _ := bits.Mul64(hash, uint64(len(x.tags)))
	slot, tag = int(home), uint8(hash)|0x80
	for x.tags[slot] != 0 && (x.tags[slot] != tag || !name.is(x.members[slot].node.Name)) {
		if slot++; slot == len(x.tags) {
			slot = 0
		}
	}
	return slot, tag
}

func (x *nameIndex) find(name borrowed) *member {
	slot, _ := x.probe(name)
	return x.members[slot]
}

// insert adds a member. The caller has reserved room for it.
func (x *nameIndex) insert(m *member) {
	slot, tag := x.probe(borrow(m.node.Name))
	x.tags[slot], x.members[slot] = tag, m
}

// remove deletes a member, and reinserts the rest of its cluster so that no probe sequence has a gap.
func (x *nameIndex) remove(m *member) {
	slot, _ := x.probe(borrow(m.node.Name))
	for ; x.tags[slot] != 0; slot = (slot + 1) % len(x.tags) {
		moved := x.members[slot]
		x.tags[slot], x.members[slot] = 0, nil
		if moved != m {
			x.insert(moved)
		}
	}
}

// reserve makes room for n members in total, at a load factor of at most 3/4.
func (x *nameIndex) reserve(n int) {
	if 4*n > 3*len(x.tags) {
		x.resize(n)
	}
}

// trim shrinks an index that is much larger than its n members need.
func (x *nameIndex) trim(n int) {
	if len(x.tags) > 4*n+keepEntries {
		x.resize(n)
	}
}

// resize rehashes into a table that n members fill to 3/5.
func (x *nameIndex) resize(n int) {
	old, slots := x.members, n*5/3+8
	x.tags, x.members = make([]uint8, slots), make([]*member, slots)
	for _, m := range old {
		if m != nil {
			x.insert(m)
		}
	}
}

// Two nodes compare their views by digests of 64 bits. A view is the list of members with their data. Its digest is the
// exclusive or of a hash of each living member (W91). So it does not depend on the order in which the members became
// known, and a change of one member costs two hashes. Suspects count as living, since a suspicion does not change what
// a node says about itself.
//
// The hash is not cryptographic. An attacker who can forge members can choose them so that a difference does not change
// the digest in acks. This delays the repair until the next periodic exchange, which uses hashes with a random seed
// that nobody can predict.

// hashStep adds a word to a hash (W92). The function is the last step of SplitMix64 (Steele, Lea, Flood, "Fast
// splittable pseudorandom number generators", 2014).
func hashStep(h, word uint64) uint64 {
	h = (h + 0x9e3779b97f4a7c15) ^ word
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// hashText adds the length and the bytes of a text to a hash, eight bytes at a time. The last ones are padded with
// zeros.
func hashText[T string | []byte](h uint64, text T) uint64 {
	h = hashStep(h, uint64(len(text)))
	for ; len(text) >= 8; text = text[8:] {
		h = hashStep(h, binary.LittleEndian.Uint64([]byte(text[:8])))
	}
	if len(text) > 0 {
		var word [8]byte
		copy(word[:], text)
		h = hashStep(h, binary.LittleEndian.Uint64(word[:]))
	}
	return h
}

// hashRest adds the other data of a node to the hash of its name: the metadata, the address, the incarnation and the
// versions.
func hashRest(h uint64, n *Node, incarnation uint32) uint64 {
	h = hashAddress(hashText(h, n.Meta), n)
	h = hashStep(h, uint64(n.Port)|uint64(incarnation)<<32)
	v := n.versions()
	return hashStep(h, binary.LittleEndian.Uint64([]byte{v[0], v[1], v[2], v[3], v[4], v[5], 0, 0}))
}

// hashAddress adds the IP address.
func hashAddress(h uint64, n *Node) uint64 {
	if ip := addrPortOf(n.Addr, n.Port).Addr(); ip.IsValid() {
		b := ip.As16()
		h = hashStep(h, binary.LittleEndian.Uint64(b[:8]))
		h = hashStep(h, binary.LittleEndian.Uint64(b[8:]))
	}
	return h
}

// digest returns the part of m in the digest of the view.
func (m *member) digest() uint64 {
	if m.gone() {
		return 0
	}
	return hashRest(hashText(0, m.node.Name), m.node, m.incarnation)
}
