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

// member is the record of one node, in the table or, if it is no member any more, in tombstoneSet. The lock of the core
// protects it. Readers without the lock see only its published Node, which includes the state. There is one record for
// each node of the cluster, so data that only some of them need is in detector.
type member struct {
	node           *Node          // immutable; an update replaces it
	detector       *detectorState // nil if there is nothing to remember
	stateChangedAt instant        // of the last change of state
	acks           ackStats       // the answers of the member
	incarnation    uint32
	index          uint32 // in the order of the table
}

func (m *member) state() NodeStateType { return m.node.State }

func (m *member) gone() bool { return m.node.isGone() }

// ackStats is what a record holds about the answers of its member.
type ackStats struct {
	lastAckAt instant // last answer; 0 means never
	srtt      float32 // smoothed round trip time in nanoseconds; 0 means not measured
	rttvar    float32 // its smoothed deviation
}

// detectorState is what the failure detector remembers about a member, apart from its contact. It is created on the
// first write, so most members have none. A time of 0 means never.
type detectorState struct {
	suspicion     *suspicion      // while the member is suspect
	address       *addressHistory // nil if no other address was ever claimed
	knownSince    instant         // when the record was made, if that was not its last change of state
	nextForwardAt instant         // no accusation is forwarded to it before that
	suppression   suppression     // for accusations that it has not refuted
	sentDigest    bool            // with its last answer while sending was slow
	rttBackoff    uint8           // answers in a row whose round trip time is unknown, up to maxRTTBackoff
}

const maxRTTBackoff = 3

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

// isVerified reports whether m has ever answered at its address. Names can be forged, answers cannot.
func (m *member) isVerified() bool {
	return m.acks.lastAckAt != 0
}

// knownSince returns when the record was made.
func (m *member) knownSince() instant {
	if since := m.detectorView().knownSince; since != 0 {
		return since
	}
	return m.stateChangedAt
}

// setNode replaces the Node of m. If the state differs, it begins now.
func (m *member) setNode(n *Node, incarnation uint32, now instant) {
	if m.state() != n.State {
		if now != m.stateChangedAt && m.knownSince() == m.stateChangedAt {
			m.detectorState().knownSince = max(m.stateChangedAt, 1)
		}
		m.stateChangedAt = now
	}
	m.node, m.incarnation = n, incarnation
}

// markAcked records an answer from m.
func (m *member) markAcked(now instant) { m.acks.lastAckAt = max(now, 1) }

// recordRTT updates the member's smoothed round trip time with a new one (RFC 6298 §2).
func (m *member) recordRTT(rtt time.Duration) {
	if m.detector != nil {
		m.detector.rttBackoff = 0
	}
	c := &m.acks
	if c.srtt == 0 {
		c.srtt, c.rttvar = float32(rtt), float32(rtt)/2
		return
	}
	delta := float32(rtt) - c.srtt
	c.rttvar += (max(delta, -delta) - c.rttvar) / 4
	c.srtt += delta / 8
}

// backOffRTT records an answer whose round trip time is unknown, since the ping was repeated or answered on a stream.
func (m *member) backOffRTT() {
	d := m.detectorState()
	d.rttBackoff = min(d.rttBackoff+1, maxRTTBackoff)
}

// probeTimeout returns how long a direct answer of m may take: ProbeTimeout or, with AdaptiveProbeTimeout, a time
// computed from its previous round trips (RFC 6298 §2). The timeout doubles while answers come only after repeats, so
// that no round trip can be measured (§5.5).
func probeTimeout(cfg *Config, m *member) time.Duration {
	timeout := cfg.ProbeTimeout
	if !cfg.AdaptiveProbeTimeout {
		return timeout
	}
	if m.acks.srtt != 0 {
		timeout = time.Duration(m.acks.srtt + 4*m.acks.rttvar)
	}
	return min(max(timeout, cfg.ProbeTimeout/2)<<m.detectorView().rttBackoff, 4*cfg.ProbeTimeout)
}

func isMember(s NodeStateType) bool { return s == StateAlive || s == StateSuspect }

// outsideWindow reports whether two incarnations are too far apart to be compared.
func outsideWindow(a, b uint32) bool { return max(a, b)-min(a, b) > incarnationWindow }

// isSupersededBy reports whether an alive message about m takes effect.
func (m *member) isSupersededBy(incarnation uint32) bool {
	if outsideWindow(incarnation, m.incarnation) {
		return m.state() != StateAlive
	}
	return incarnation > m.incarnation
}

// membership is what this node knows of all nodes: who is a member, who is gone, and who it is itself. Each name has one
// record. Its methods answer questions about nodes and keep their records, and touch nothing else of the core.
type membership struct {
	cfg         *Config
	rng         *rand.Rand
	table       memberTable  // the members
	tombstones  tombstoneSet // all others
	self        *member      // the record of this node; nil until it is announced
	firstPeerAt instant      // when this node came to know others
	unixOffset  uint64       // the time of the machine's clock at instant 0, in ns since 1970

	verifiedSubnets verifiedSubnets
}

// lookup returns what is known of a node, or nil if that is nothing, or too old. The node may be gone.
func (ms *membership) lookup(now instant, name borrowedString) *member {
	if m := ms.memberOrRecent(name); m != nil {
		return m
	}
	ts := ms.tombstones.get(name)
	if ts == nil || ms.tombstones.isExpired(now, ts) {
		return nil
	}
	return ts.member
}

// memberOrRecent returns the record of a member, or of one that was a member a short time ago, or nil.
func (ms *membership) memberOrRecent(name borrowedString) *member {
	if m := ms.table.find(name); m != nil {
		return m
	}
	if ts := ms.tombstones.get(name); ts != nil && ts.recent {
		return ts.member
	}
	return nil
}

// membersAndRecent returns the records of the members, and of those that were members a short time ago.
func (ms *membership) membersAndRecent() []*member {
	all := slices.Clip(ms.table.order)
	for _, ts := range ms.tombstones.order {
		if ts.recent {
			all = append(all, ts.member)
		}
	}
	return all
}

// startAsLeft adds this node to its table as one that has left, because admission refused it.
func (ms *membership) startAsLeft(now instant, ip []byte, port uint16, meta []byte) {
	n := newNode(ms.cfg.Name, ip, port, meta, ms.cfg.BuildVsnArray(), StateLeft)
	ms.self = ms.table.add(ms.rng, n, 0, now)
}

// hasLeft reports whether this node has left: Leave was called, and Join has not been called since, or admission
// refused the node when it started.
func (ms *membership) hasLeft() bool { return ms.self != nil && ms.self.gone() }

// isPeer reports whether m is another node that is alive. Those are the partners for push/pull.
func (ms *membership) isPeer(m *member) bool { return m.state() == StateAlive && m != ms.self }

// memberSince returns when this node became a member, unless it is none. What it knew before it left is out of date
// when it returns.
func (ms *membership) memberSince() (since instant, isMember bool) {
	if ms.self == nil || ms.hasLeft() {
		return 0, false
	}
	return ms.self.stateChangedAt, true
}

// reachedSizeAt returns when this node came to know so many of its present members.
func (ms *membership) reachedSizeAt(n int) instant {
	var since []instant
	for _, m := range ms.table.order {
		if !m.gone() {
			since = append(since, m.knownSince())
		}
	}
	slices.Sort(since)
	if len(since) < n {
		return 0
	}
	return since[n-1]
}

// localNode returns this node, or nil until it is announced.
func (ms *membership) localNode() *Node {
	if ms.self == nil {
		return nil
	}
	return ms.self.node
}

// members returns the members as a list that nobody may change.
func (ms *membership) members() []*Node { return ms.table.members() }

// memberView returns the part of the table that can be read without the lock.
func (ms *membership) memberView() *memberView { return &ms.table.view }

// usesDigests reports whether this node sends and compares digests. It does not if periodic exchanges or probes are
// turned off.
func (ms *membership) usesDigests() bool {
	return ms.cfg.PushPullInterval > 0 && ms.cfg.ProbeInterval > 0
}

// viewVersion returns a counter that advances whenever a member joins, leaves, dies or moves.
func (ms *membership) viewVersion() uint32 { return ms.table.version }

// numLive returns the number of nodes that are alive or suspect.
func (ms *membership) numLive() int { return ms.table.numLive() }

// nodeByName returns the node with that name, in any state, or nil if there is none.
func (ms *membership) nodeByName(name string) *Node {
	if m := ms.memberOrRecent(borrow(name)); m != nil {
		return m.node
	}
	return nil
}

// countByState returns the number of nodes in each state.
func (ms *membership) countByState() (counts [4]int) {
	for _, m := range ms.membersAndRecent() {
		counts[m.state()]++
	}
	return counts
}

// ackMayCarry reports whether the answer to a ping may have a payload and broadcasts. back says that the answer goes
// to the address from which the ping came.
func (ms *membership) ackMayCarry(name borrowedString, to destination, toSender bool) (payload, piggyback bool) {
	member := ms.isMemberAt(name, to)
	return member || toSender, member
}

// appendRecords appends the records of all nodes, for a full exchange. This node comes first, so that the other side
// knows who answered (W54).
func (ms *membership) appendRecords(now instant, list []nodeRecord) []nodeRecord {
	all := ms.membersAndRecent()
	list = slices.Grow(list, len(all))
	for _, m := range all {
		list = append(list, m.toNodeRecord(now))
		if m == ms.self {
			list[0], list[len(list)-1] = list[len(list)-1], list[0]
		}
	}
	return list
}

// isPushPullCandidate is isPeer in the form that nodeStates needs.
func (ms *membership) isPushPullCandidate(_ instant, m *member) bool { return ms.isPeer(m) }

// nodeStates returns copies of what a NodeSelectionDelegate sees of the records that fit.
func (ms *membership) nodeStates(now instant, origin time.Time, filter func(*membership, instant, *member) bool) []*NodeState {
	list := make([]*NodeState, 0, len(ms.table.order))
	for _, m := range ms.membersAndRecent() {
		if filter(ms, now, m) {
			list = append(list, &NodeState{
				Node: *m.node, Incarnation: m.incarnation, State: m.state(), StateChange: origin.Add(time.Duration(m.stateChangedAt)),
			})
		}
	}
	return list
}

// pickRandom picks up to k different records at random among those that fit.
func (ms *membership) pickRandom(k int, filter func(*member) bool) []*member {
	return ms.pickRandomBounded(len(ms.table.order), k, filter)
}

// pickRandomBounded is like choose, but looks at no more than the given number of records. It moves them to the front of the
// table, so that it looks at none of them twice, and misses nobody in a short table.
func (ms *membership) pickRandomBounded(maxScanned, k int, filter func(*member) bool) []*member {
	order := ms.table.order
	chosen := make([]*member, 0, max(min(k, len(order)), 0))
	for i := 0; i < min(maxScanned, len(order)) && len(chosen) < k; i++ {
		ms.table.swap(i, i+ms.rng.IntN(len(order)-i))
		if filter(order[i]) {
			chosen = append(chosen, order[i])
		}
	}
	return chosen
}

// randomInstant returns a random moment of the period that begins now.
func (ms *membership) randomInstant(now instant, d time.Duration) instant {
	return now.add(time.Duration(ms.rng.Int64N(int64(d)) + 1))
}

// setWallClock sets the time of the machine's clock.
func (ms *membership) setWallClock(now instant, unixNano int64) {
	ms.unixOffset = uint64(unixNano) - uint64(now)
}

// unixNano returns the time of the machine's clock, in ns since 1970. The clock can be wrong, and it can jump.
func (ms *membership) unixNano(now instant) uint64 { return ms.unixOffset + uint64(now) }

func (ms *membership) newSuspectMsg(m *member, incarnation uint32) *suspect {
	return &suspect{Incarnation: incarnation, Node: borrow(m.node.Name), From: borrow(ms.cfg.Name)}
}

// minSuspicionTimeout returns how long a suspect has to refute in a cluster of the present size, with all confirmations.
// That is also the time for which a member that answered a last question is not suspected again, a node
// that has just returned or joined is not trusted as an accuser, and accusations of a former process are not believed.
func (ms *membership) minSuspicionTimeout() time.Duration {
	return baseSuspicionTimeout(ms.cfg.SuspicionMult, ms.table.clusterSize(), ms.cfg.ProbeInterval)
}

// pickVerifiedFirst picks up to k different records at random among those that fit. Those that have answered before come
// first, since others may be forged. It looks at a limited number of records: there may be thousands of suspects
// at once, each of which needs helpers, and none can be one.
func (ms *membership) pickVerifiedFirst(k int, filter func(*member) bool) []*member {
	const maxScanned = 1000
	verified := ms.pickRandomBounded(maxScanned, k, func(m *member) bool { return m.isVerified() && filter(m) })
	return append(verified, ms.pickRandomBounded(maxScanned, k-len(verified), func(m *member) bool { return !m.isVerified() && filter(m) })...)
}

// numOthers counts the members besides this node and m.
func (ms *membership) numOthers(m *member) int {
	n := ms.table.numLive()
	if !ms.self.gone() {
		n--
	}
	if !m.gone() {
		n--
	}
	return n
}

// isMemberAt reports whether a name and an address are those of a member or a recent one. Only such nodes get broadcasts with
// an answer or a relayed ping: others may be in another cluster, or a third party.
func (ms *membership) isMemberAt(name borrowedString, to destination) bool {
	m := ms.memberOrRecent(name)
	if m == nil {
		return false
	}
	if to.text != "" {
		return m.node.Address() == to.text
	}
	return addrPortOf(m.node.Addr, m.node.Port) == to.addr
}

// memberTable holds the members, in a random order. This node has a record here also after it has left; all others are then
// in tombstoneSet.
type memberTable struct {
	byName          nameIndex
	order           []*member
	hashes          []uint64 // of the names of those in order; 0 for the gone. To look at each member would take much longer
	counts          [4]int   // by state
	version         uint32   // how often a member came, went or moved
	numRecentlyGone int      // how many others were members a short time ago
	digest          uint64   // of the members and their announcements
	changedAt       instant  // when a member last came, went or announced something else
	view            memberView
}

// memberView is the part of the table that can be read without its lock.
type memberView struct {
	list        atomic.Pointer[[]*Node] // the members; nil if they have changed since somebody asked for them
	numLive     atomic.Int64            // their number
	clusterSize atomic.Int64            // with those that were members a short time ago: n of the scaling formulas
	numIPNames  atomic.Int64            // records whose name is an IP address (W25)
}

func newMemberTable() memberTable { return memberTable{byName: newNameIndex()} }

// grow makes room for more members at once. Afterwards, trim releases what was not used.
func (t *memberTable) grow(n int) {
	t.order, t.hashes = slices.Grow(t.order, n), slices.Grow(t.hashes, n)
	t.byName.reserve(len(t.order) + n)
}

func (t *memberTable) trim() {
	t.order, t.hashes = shrinkSlice(t.order), shrinkSlice(t.hashes)
	t.byName.trim(len(t.order))
}

// find returns the record with that name, or nil.
func (t *memberTable) find(name borrowedString) *member { return t.byName.find(name) }

// add makes a member.
func (t *memberTable) add(rng *rand.Rand, n *Node, incarnation uint32, now instant) *member {
	m := &member{node: n, stateChangedAt: now, incarnation: incarnation}
	t.insert(rng, m, now)
	return m
}

// insert adds a record at a random place.
func (t *memberTable) insert(rng *rand.Rand, m *member, now instant) {
	m.index = uint32(len(t.order))
	t.order, t.hashes = append(t.order, m), append(t.hashes, 0)
	t.updateHash(m)
	t.swap(int(m.index), rng.IntN(len(t.order)))
	t.byName.reserve(len(t.order))
	t.byName.insert(m)
	t.updateTotals(m, +1, now)
}

// remove removes a record. It moves the last one to its place.
func (t *memberTable) remove(m *member, now instant) {
	last := len(t.order) - 1
	t.swap(int(m.index), last)
	t.order[last] = nil
	t.order, t.hashes = t.order[:last], t.hashes[:last]
	t.byName.remove(m)
	t.trim()
	t.updateTotals(m, -1, now)
}

// updateTotals adds a record to what is known of all of them, or takes it away.
func (t *memberTable) updateTotals(m *member, delta int, now instant) {
	t.digest ^= m.digest()
	t.counts[m.state()] += delta
	if isIPAddress(m.node.Name) {
		t.view.numIPNames.Add(int64(delta))
	}
	t.version++
	t.changedAt = now
	t.publish()
}

// clusterSize returns the number of members and of those that were members a short time ago.
func (t *memberTable) clusterSize() int { return len(t.order) + t.numRecentlyGone }

// setRecentlyGone sets how many others were members a short time ago.
func (t *memberTable) setRecentlyGone(n int) {
	t.numRecentlyGone = n
	t.publish()
}

// publish updates what can be read without the lock.
func (t *memberTable) publish() {
	t.view.list.Store(nil)
	t.view.numLive.Store(int64(t.numLive()))
	t.view.clusterSize.Store(int64(t.clusterSize()))
}

// members returns the members as a list that nobody may change.
func (t *memberTable) members() []*Node {
	list := make([]*Node, 0, t.numLive())
	for _, m := range t.order {
		if !m.gone() {
			list = append(list, m.node)
		}
	}
	t.view.list.Store(&list)
	return list
}

// isIPAddress reports whether a name is an IP address. For most names a look at the letters is enough, which avoids the
// error that parsing would allocate.
func isIPAddress(name string) bool {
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

func (t *memberTable) swap(i, j int) {
	t.order[i], t.order[j] = t.order[j], t.order[i]
	t.hashes[i], t.hashes[j] = t.hashes[j], t.hashes[i]
	t.order[i].index, t.order[j].index = uint32(i), uint32(j)
}

// updateHash sets the hash of a member.
func (t *memberTable) updateHash(m *member) {
	t.hashes[m.index] = 0
	if !m.gone() {
		t.hashes[m.index] = hashName(m.node.Name)
	}
}

// setNode replaces the Node of m, and publishes the new one.
func (t *memberTable) setNode(m *member, n *Node, incarnation uint32, now instant) {
	t.digest ^= m.digest()
	viewChanged := m.gone() != n.isGone() || !n.hasAddress(m.node.Addr, m.node.Port)
	if viewChanged || !n.hasMetaAndVersions(m.node.Meta, m.node.vsn()) {
		t.changedAt = now
	}
	t.counts[m.state()]--
	t.counts[n.State]++
	m.setNode(n, incarnation, now)
	if viewChanged {
		t.version++
		t.updateHash(m)
	}
	t.digest ^= m.digest()
	t.publish()
}

// setIncarnation sets the incarnation of m.
func (t *memberTable) setIncarnation(m *member, incarnation uint32) {
	if incarnation == m.incarnation {
		return
	}
	t.digest ^= m.digest()
	m.incarnation = incarnation
	t.digest ^= m.digest()
}

// recomputeDigest rebuilds the digest from the records. The incremental updates go wrong if the
// application writes to a shared Node, as many do with LocalNode().Meta.
func (t *memberTable) recomputeDigest() {
	t.digest = 0
	for _, m := range t.order {
		t.digest ^= m.digest()
	}
}

// numLive returns the number of nodes that are alive or suspect.
func (t *memberTable) numLive() int { return t.counts[StateAlive] + t.counts[StateSuspect] }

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

// findSlot returns the slot that holds name, or the empty slot where it belongs, and the tag of the name.
func (x *nameIndex) findSlot(name borrowedString) (slot int, tag uint8) {
	hash := name.hash(x.seed)
	home, _ := bits.Mul64(hash, uint64(len(x.tags)))
	slot, tag = int(home), uint8(hash)|0x80
	for x.tags[slot] != 0 && (x.tags[slot] != tag || !name.equals(x.members[slot].node.Name)) {
		if slot++; slot == len(x.tags) {
			slot = 0
		}
	}
	return slot, tag
}

func (x *nameIndex) find(name borrowedString) *member {
	slot, _ := x.findSlot(name)
	return x.members[slot]
}

// insert adds a member. The caller has reserved room for it.
func (x *nameIndex) insert(m *member) {
	slot, tag := x.findSlot(borrow(m.node.Name))
	x.tags[slot], x.members[slot] = tag, m
}

// remove deletes a member, and reinserts the rest of its cluster so that no probe sequence has a gap.
func (x *nameIndex) remove(m *member) {
	slot, _ := x.findSlot(borrow(m.node.Name))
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
	if len(x.tags) > 4*n+minShrinkSize {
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

// hashBytes adds the length and the bytes of a text to a hash, eight bytes at a time. The last ones are padded with
// zeros.
func hashBytes[T string | []byte](h uint64, text T) uint64 {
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

// hashNodeData adds the other data of a node to the hash of its name: the metadata, the address, the incarnation and the
// versions.
func hashNodeData(h uint64, n *Node, incarnation uint32) uint64 {
	h = hashAddress(hashBytes(h, n.Meta), n)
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
	return hashNodeData(hashBytes(0, m.node.Name), m.node, m.incarnation)
}
