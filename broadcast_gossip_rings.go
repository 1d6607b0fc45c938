package memberlist

// This file implements the hash rings on which a node finds the targets for its membership updates.
// Probes and reconciliation use the same ring order.

import (
	"cmp"
	"math"
	"math/bits"
	"slices"
)

// gossipRings chooses the targets for membership updates, in place of random selection. Each ring
// orders all members by a hash of their names, and is the same on every node. A node sends to its
// successor on each ring in turn, so an update that every member sends once per ring reaches every
// member once per ring. With random targets, an update that every member sends k times misses one
// member in e^k.
//
// When a node joins or leaves, the successor of only one member changes on each ring.
//
// Names can be forged, and with many forged members a node may have no real successor on any ring.
// While probes of unverified members are failing, the rings therefore contain only verified
// members, and each pass over the rings adds one unverified member.
type gossipRings struct {
	successors   []*member // the local node's successor on each ring, all distinct
	pass         []*member // targets of this pass: the successors, maybe plus an unverified member
	next         int       // index of the next target in pass
	numRings     int       // number of rings for which successors was computed
	tableVersion uint32    // table.version at the time successors was computed
	verifiedOnly bool      // successors was computed from verified members only
}

// The number of rings. Each ring is a separate path to every member, so if a fraction p of the
// packets is lost, a fraction p^rings of the deliveries fails. That is one in 100,000 with 10% loss
// and five rings, and one in ten million with 25% loss and twelve rings.
const (
	fewRings  = 5                  // used while packet loss is low
	manyRings = minUpdateTransmits // used at all other times
)

// nextRingTargets advances through the ring successors and returns up to k distinct targets for a
// gossip round.
func (ds *disseminator) nextRingTargets(now instant, k int) []*member {
	ds.refreshRings(now)
	var chosen []*member
	for range int64(len(ds.rings.successors)) + int64(k) { // the sum may not fit in 32 bits
		if len(chosen) == k {
			break
		}
		if ds.rings.next >= len(ds.rings.pass) {
			ds.beginPass(now)
		}
		if len(ds.rings.pass) == 0 {
			break
		}
		m := ds.rings.pass[ds.rings.next]
		if slices.Contains(chosen, m) {
			break // the cluster is small, and every member has been chosen
		}
		ds.rings.next++
		if ds.isGossipTarget(now, m) {
			chosen = append(chosen, m)
		}
	}
	return chosen
}

// refreshRings recomputes the successors if the membership or the number of rings has changed. It
// keeps the position in the current pass, because an update could otherwise be sent on the first
// rings repeatedly and never on the later ones.
func (ds *disseminator) refreshRings(now instant) {
	verifiedOnly := ds.cluster.unverifiedFailedRecently(now)
	unchanged := ds.rings.tableVersion == ds.table.version && ds.rings.verifiedOnly == verifiedOnly
	ds.rings.tableVersion = ds.table.version
	ds.rings.verifiedOnly = verifiedOnly
	rings := ds.ringCount()
	if unchanged && ds.rings.numRings == rings {
		return
	}
	ds.rings.numRings = rings
	ds.rings.successors = ds.findSuccessors(rings)
	ds.rings.pass = ds.rings.pass[:0]
	if ds.rings.next > 0 {
		ds.rings.pass = append(ds.rings.pass, ds.rings.successors...)
	}
}

// beginPass starts a new pass over the rings, in which each successor is a target once.
func (ds *disseminator) beginPass(now instant) {
	ds.rings.next = 0
	if ds.rings.verifiedOnly { // more members may have been verified since the last pass
		ds.rings.successors = ds.findSuccessors(ds.rings.numRings)
	}
	ds.rings.pass = append(ds.rings.pass[:0], ds.rings.successors...)
	if ds.rings.verifiedOnly {
		ds.rings.pass = append(ds.rings.pass, ds.pickRandom(1, ds.mayBeForged)...)
	}
}

// ringCount returns the number of rings to use. It is capped at the retransmit limit, since an
// update is sent once per ring. Regardless of that cap, it is at least GossipNodes, and at least 2
// so that there is a second path to every member.
func (ds *disseminator) ringCount() int {
	rings := manyRings
	if ds.fewRingsSuffice() {
		rings = fewRings
	}
	rings = min(rings, max(2, retransmitLimit(ds.cfg.RetransmitMult, ds.table.clusterSize())))
	return max(rings, ds.cfg.GossipNodes)
}

// fewRingsSuffice reports whether fewRings rings deliver updates reliably enough. That requires low
// packet loss. It also requires that the rings are not restricted to verified members, because that
// set differs from node to node, and that few members are suspect, because the dead among them do
// not rebroadcast.
func (ds *disseminator) fewRingsSuffice() bool {
	const membersPerSuspect = 16 // at most one member in 16 may be suspect
	return ds.cluster.loss.isLow() && !ds.rings.verifiedOnly &&
		ds.table.counts[StateSuspect]*membersPerSuspect <= ds.table.numLive()
}

// findSuccessors returns the member that follows the local node on each ring. If the same member
// follows it on two rings, the second ring contributes its next member instead.
//
// If there are no more peers than rings, findSuccessors returns all of them, in an order that
// differs from node to node and that a new member does not disturb.
func (ds *disseminator) findSuccessors(rings int) []*member {
	if ds.self == nil {
		return nil
	}
	own := hashName(ds.self.node.Name)
	hashes := ds.ringHashes(ds.rings.verifiedOnly)
	var all []*member
	for i, m := range ds.table.order {
		if m != ds.self && hashes[i] != 0 {
			all = append(all, m)
		}
		if len(all) > rings {
			break
		}
	}
	if len(all) <= rings {
		slices.SortFunc(all, func(a, b *member) int {
			return cmp.Compare(ringPosition(own, hashName(a.node.Name)), ringPosition(own, hashName(b.node.Name)))
		})
		return all
	}
	chosen := []*member{ds.self}
	for ring := range uint64(rings) {
		chosen = append(chosen, nextOnRing(ring, own, ds.table.order, hashes, chosen))
	}
	return chosen[1:]
}

// ringHashes returns the name hashes of the members, in table order. If verifiedOnly is set,
// unverified members have the hash 0, which excludes them from the rings.
func (ms *membership) ringHashes(verifiedOnly bool) []uint64 {
	if !verifiedOnly {
		return ms.table.hashes
	}
	hashes := slices.Clone(ms.table.hashes)
	for i, m := range ms.table.order {
		if ms.mayBeForged(m) {
			hashes[i] = 0
		}
	}
	return hashes
}

// nextOnRing returns the first peer after startHash on the given ring that is not in excluded, or
// nil if there is none. hashes holds the name hash of each peer, and peers whose hash is 0 are
// skipped. The peer at startHash itself is considered last.
func nextOnRing(ring, startHash uint64, peers []*member, hashes []uint64, excluded []*member) *member {
	from := ringPosition(startHash, ring)
	nearest := uint64(math.MaxUint64)
	var next *member
	for i, m := range peers {
		distance := ringPosition(hashes[i], ring) - from - 1
		if hashes[i] != 0 && (distance < nearest || next == nil) && !slices.Contains(excluded, m) {
			next = m
			nearest = distance
		}
	}
	return next
}

// ringPosition returns a member's position on a ring, by mixing the ring's number into the hash of
// the member's name.
func ringPosition(hash, ring uint64) uint64 {
	const odd1, odd2 = 0x9e3779b97f4a7c15, 0xd6e8feb86659fd93
	high, low := bits.Mul64(hash^(ring+1)*odd1, odd2)
	high, low = bits.Mul64(high^low, odd1)
	return high ^ low
}
