package memberlist

// This file computes the digests of a view, as a whole and in buckets, and starts a delta sync when
// a peer's digest keeps differing from the local one.
//
// View digests are this library's extension to anti-entropy: two nodes compare their views by
// exchanging 64-bit digests. A view is the list of members with their data, and its digest is the
// XOR of the hashes of all live members (W91). The digest therefore does not depend on the order in
// which the members became known, and a change to one member costs two hashes. Suspects count as
// live, because a suspicion does not change what a node announces about itself.
//
// The hash is not cryptographic. An attacker who can forge members can choose them so that a
// difference does not change the digest in acks. That delays the repair until the next periodic
// state exchange, whose hashes use an unpredictable random seed.

import (
	"encoding/binary"
	"math/bits"
)

// digest returns the contribution of m to the view digest.
func (m *member) digest() uint64 {
	if m.isGone() {
		return 0
	}
	return hashNodeData(hashBytes(0, m.node.Name), m.node, m.incarnation)
}

// hashNodeData mixes a node's remaining data into h, the hash of its name: the metadata, the
// address, the incarnation and the versions.
func hashNodeData(h uint64, n *Node, incarnation uint32) uint64 {
	h = hashAddress(hashBytes(h, n.Meta), n)
	h = hashStep(h, uint64(n.Port)|uint64(incarnation)<<32)
	v := n.versions()
	return hashStep(h, binary.LittleEndian.Uint64([]byte{v[0], v[1], v[2], v[3], v[4], v[5], 0, 0}))
}

// hashAddress mixes the IP address of n into the hash h.
func hashAddress(h uint64, n *Node) uint64 {
	if ip := addrPortOf(n.Addr, n.Port).Addr(); ip.IsValid() {
		b := ip.As16()
		h = hashStep(h, binary.LittleEndian.Uint64(b[:8]))
		h = hashStep(h, binary.LittleEndian.Uint64(b[8:]))
	}
	return h
}

// hashBytes mixes the length and the bytes of text into the hash h, eight bytes at a time. The last
// word is padded with zeros.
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

// hashStep mixes a word into the hash h (W92). The function is the final step of SplitMix64
// (Steele, Lea, Flood, "Fast splittable pseudorandom number generators", 2014).
func hashStep(h, word uint64) uint64 {
	h = (h + 0x9e3779b97f4a7c15) ^ word
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// bucketDigests holds one digest for each bucket of a view, for use in a delta sync. The hash of a
// member's name determines its bucket. The number of buckets is a power of two.
type bucketDigests []uint64

// maxDigestBuckets is the maximum number of buckets that a peer may request.
const maxDigestBuckets = 4096

// digestBuckets divides the members in records into numBuckets buckets and returns the digest of
// each. All hashes use the given seed.
func digestBuckets(records []nodeRecord, seed uint64, numBuckets int) bucketDigests {
	digests := make(bucketDigests, numBuckets)
	for i := range records {
		n := records[i].node
		if !isMember(n.State) {
			continue
		}
		nameHash := hashBytes(seed, n.Name)
		digests[bucketOf(nameHash, numBuckets)] ^= hashNodeData(nameHash, n, records[i].incarnation)
	}
	return digests
}

// parseBucketDigests decodes digests from their wire format. It returns false if their number is
// invalid.
func parseBucketDigests(b []byte) (bucketDigests, bool) {
	numBuckets := len(b) / 8
	if len(b)%8 != 0 || bits.OnesCount(uint(numBuckets)) != 1 || numBuckets > maxDigestBuckets {
		return nil, false
	}
	digests := make(bucketDigests, numBuckets)
	for i := range digests {
		digests[i] = binary.BigEndian.Uint64(b[8*i:])
	}
	return digests, true
}

// encode returns the digests in their wire format (W93).
func (d bucketDigests) encode() []byte {
	b := make([]byte, 0, 8*len(d))
	for _, digest := range d {
		b = binary.BigEndian.AppendUint64(b, digest)
	}
	return b
}

// total returns the digest of the whole view.
func (d bucketDigests) total() uint64 {
	var total uint64
	for _, digest := range d {
		total ^= digest
	}
	return total
}

// diff returns the set of buckets whose digests differ between d and other.
func (d bucketDigests) diff(other bucketDigests) bucketSet {
	set := make(bucketSet, (len(d)+7)/8)
	for i := range d {
		if d[i] != other[i] {
			set[i/8] |= 1 << (i % 8)
		}
	}
	return set
}

// bucketSet is a bitmap of the buckets of a view. The first bucket is the lowest bit of the first
// byte.
type bucketSet []byte

// hasSize reports whether s has the right length for a view with numBuckets buckets.
func (s bucketSet) hasSize(numBuckets int) bool { return len(s) == (numBuckets+7)/8 }

// appendRecords appends to list the records whose names hash into a bucket in s, whatever their
// state. seed must be the seed that was used for the digests.
func (s bucketSet) appendRecords(list, records []nodeRecord, seed uint64, numBuckets int) []nodeRecord {
	for i := range records {
		bucket := bucketOf(hashBytes(seed, records[i].node.Name), numBuckets)
		if s[bucket/8]&(1<<(bucket%8)) != 0 {
			list = append(list, records[i])
		}
	}
	return list
}

// bucketOf returns the index of a member's bucket, given the hash of its name.
func bucketOf(nameHash uint64, numBuckets int) int {
	return int(bits.RotateLeft64(nameHash, bits.Len(uint(numBuckets))-1) & uint64(numBuckets-1))
}

// usesDigests reports whether the local node sends and compares view digests. It does not if
// periodic push/pull or probing is disabled.
func (ms *membership) usesDigests() bool {
	return ms.cfg.PushPullInterval > 0 && ms.cfg.ProbeInterval > 0
}

// viewDigest returns the digest of the local view to send to peers, or 0 if the node does not send
// digests.
func (ae *antiEntropy) viewDigest() uint64 {
	if !ae.usesDigests() || ae.self == nil {
		return 0
	}
	return max(ae.table.digest, 1)
}

// Comparing a peer's digest with the local one.

// digestMatch is the result of comparing the digest in a peer's ack with the local digest.
type digestMatch uint8

const (
	digestAbsent digestMatch = iota // no digest, so the peer does not support delta sync
	digestEqual
	digestDiffers
)

// handleDigest compares the digest in the ack for p with the local digest, and starts a delta sync
// if a mismatch persists. remote is 0 if the ack did not contain a digest.
func (ae *antiEntropy) handleDigest(now instant, p *pendingPing, remote uint64) {
	m := p.target
	if m == nil || p.node == nil || !ae.isPeer(m) || !m.node.hasAddress(p.node.Addr, p.node.Port) || !ae.usesDigests() {
		return
	}
	if probe, ok := p.purpose.(*pendingProbe); ok && probe.indirectAt != 0 && remote == 0 {
		return // the ack may have come from a relay
	}
	if remote == 0 {
		ae.cluster.noteAckWithoutDigest(now)
	}
	ae.cluster.setLegacy(m, remote == 0)
	ae.policy.noteDigest(m, remote != 0)
	ae.noteMismatch(now, remote)
	ae.noteDirectAck(now, m, remote)
	if _, ok := p.purpose.(catchUpPing); ok {
		ae.catchUpWith(m, remote)
		return
	}
	if remote == 0 {
		return
	}
	persists := ae.mismatchPersists(now, remote)
	if persists && ae.canStartDeltaSync(now, remote) {
		ae.startDeltaSync(m, remote, false)
	}
}

// noteMismatch records the time of an ack whose digest differs from the local digest. It ignores a
// difference that a delta sync has already failed to repair. It also ignores a mismatch just after
// the local view has changed, because the update may still be on its way to the peer.
func (ae *antiEntropy) noteMismatch(now instant, remote uint64) {
	recent := now.sub(ae.table.changedAt) < ae.cfg.ProbeInterval
	if remote != 0 && remote != ae.viewDigest() && !recent && remote^ae.viewDigest() != ae.unresolvedDiff {
		ae.lastMismatchAt = now
	}
}

// mismatchPersists compares a peer's digest with the local digest, and reports whether acks have
// differed from it for at least disseminationTime. A matching ack or a change of the local view
// restarts the measurement.
func (ae *antiEntropy) mismatchPersists(now instant, remote uint64) bool {
	local := ae.viewDigest()
	if remote == local {
		ae.firstMismatchAt = 0
		return false
	}
	if ae.firstMismatchAt == 0 || ae.mismatchDigest != local {
		ae.firstMismatchAt = now
		ae.mismatchDigest = local
		return false
	}
	return now.sub(ae.firstMismatchAt) >= ae.cfg.disseminationTime()
}

// canStartDeltaSync reports whether a mismatch with the given digest may trigger a delta sync now.
// Among other conditions, the node must have finished gossiping its updates, because views always
// differ until then.
func (ae *antiEntropy) canStartDeltaSync(now instant, remote uint64) bool {
	return !ae.deltaSyncRunning && now >= ae.nextDeltaSyncAt &&
		remote^ae.viewDigest() != ae.unresolvedDiff && ae.gossip.numQueued() == 0
}

// startDeltaSync starts a delta sync with m, whose digest is remote. expectMany indicates that the
// views may differ in many members.
func (ae *antiEntropy) startDeltaSync(m *member, remote uint64, expectMany bool) {
	ae.deltaSyncRunning = true
	ae.currentDiff = remote ^ ae.viewDigest()
	ae.fx.openStream(streamTask{kind: streamDeltaSync, node: m.node, largeDiff: expectMany})
}

// handleDeltaSyncResult records the end of a delta sync, and decides from its outcome how soon the
// next one may start.
func (ae *antiEntropy) handleDeltaSyncResult(now instant, result deltaSyncResult) {
	ae.firstMismatchAt = 0
	if result.periodic {
		return
	}
	ae.deltaSyncRunning = false
	switch {
	case result.failed:
		ae.backOffDeltaSync(now)
	case result.changed:
		ae.deltaSyncBackoff = 0
		ae.nextDeltaSyncAt = now.add(ae.cfg.ProbeInterval)
		if ae.catchUpBackoff > 0 {
			ae.startCatchUp(now)
		}
	case result.equal: // the digests differed even though the records are the same
		ae.table.recomputeDigest()
	default:
		// Views can differ permanently if an AliveDelegate rejects a member.
		ae.unresolvedDiff = ae.currentDiff
		ae.backOffDeltaSync(now)
	}
}

// backOffDeltaSync doubles the backoff between delta syncs, up to the push/pull interval. The
// backoff restarts at ProbeInterval if the previous one ended long ago.
func (ae *antiEntropy) backOffDeltaSync(now instant) {
	if now > ae.nextDeltaSyncAt.add(4*ae.deltaSyncBackoff) {
		ae.deltaSyncBackoff = 0
	}
	maxBackoff := scalePushPullInterval(ae.cfg.PushPullInterval, ae.table.clusterSize())
	ae.deltaSyncBackoff = min(max(2*ae.deltaSyncBackoff, ae.cfg.ProbeInterval), maxBackoff)
	ae.nextDeltaSyncAt = now.add(ae.deltaSyncBackoff)
}
