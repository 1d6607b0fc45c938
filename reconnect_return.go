package memberlist

// This file decides which members carry the user state to the nodes that return after a partition,
// because reconnecting and gossip restore only the member lists. If every member exchanged its user
// state with a returned node, the transfers would make each other time out on that node's link.
// Each returned node therefore gets one carrier from each other side of the partition.

import (
	"cmp"
	"slices"
)

const (
	// returnWaveIntervals is the length of a returnWave, in probe intervals.
	returnWaveIntervals = 10

	// maxCarryBurst is the number of returned nodes that a carrier takes on at the same time, and
	// maxFollowers is the number of members to which it passes the user state on. The periodic
	// push/pull reaches the others.
	maxCarryBurst = 8
	maxFollowers  = 8
)

// returnWave is a series of returns that are taken for the end of one partition. The members that
// the local node had at its start are the local side. They all place that side on a ring, on which
// the carrier for a returned node is its successor. That does not take any message. If their views
// differ, a returned node can get several carriers, or none. Without a carrier, it gets the user
// state when it acts as a carrier itself, or from a carrier on its own side.
type returnWave struct {
	endsAt instant
	side   []*sideMember // in the order of the ring
}

// sideMember is a member of the local side of a returnWave.
type sideMember struct {
	*member
	position  uint64 // on the ring
	isLegacy  bool   // it runs hashicorp/memberlist, and so cannot be a carrier
	isCarrier bool   // a node for which it is the carrier has returned
}

// wavePosition returns the position of m on the ring of a returnWave.
func wavePosition(m *member) uint64 { return ringPosition(hashName(m.node.Name), 0) }

// syncWithReturned starts the transfer of the user state if the local node is the carrier for m,
// which has returned. It is also called for a member that has moved, which counts as a death
// followed by a return.
func (rc *reconnector) syncWithReturned(now instant, m *member, wasLost bool) {
	if !wasLost || rc.hasLeft() || rc.cfg.NodeSelection != nil {
		return
	}
	if rc.wave == nil || now >= rc.wave.endsAt {
		rc.wave = rc.newWave(now, m)
	}
	carrier := rc.wave.assignCarrier(m)
	if carrier == rc.self && rc.limiter.allow(now, sendReconnectSync, nil) {
		rc.fx.openStream(streamTask{kind: streamReturnSync, node: m.node, wave: rc.wave})
	}
}

// newWave returns a wave that begins with the return of first. Suspects belong to the local side,
// because the other side's tombstones make members suspect in some views at just this time.
func (rc *reconnector) newWave(now instant, first *member) *returnWave {
	w := &returnWave{endsAt: now.add(mulDuration(rc.cfg.ProbeInterval, returnWaveIntervals))}
	for _, m := range rc.table.order {
		if m != first {
			isLegacy := m != rc.self && rc.cluster.isLegacy(m)
			w.side = append(w.side, &sideMember{member: m, position: wavePosition(m), isLegacy: isLegacy})
		}
	}
	slices.SortFunc(w.side, func(a, b *sideMember) int { return cmp.Compare(a.position, b.position) })
	return w
}

// assignCarrier returns the carrier for a node that has returned. There always is one, because the
// local node belongs to the side.
func (w *returnWave) assignCarrier(returned *member) *member {
	i, _ := slices.BinarySearchFunc(w.side, wavePosition(returned), func(m *sideMember, position uint64) int {
		return cmp.Compare(m.position, position)
	})
	for ; ; i++ {
		if m := w.side[i%len(w.side)]; m.member != returned && !m.isLegacy && !m.isGone() {
			m.isCarrier = true
			return m.member
		}
	}
}

// followers returns the members to which a carrier passes the user state on: those between it and
// the next carrier on the ring. The returned nodes do not reach all of them if their link is slow,
// if they are few, or if they run hashicorp/memberlist.
func (w *returnWave) followers(carrier *member) (nodes []*Node) {
	i := slices.IndexFunc(w.side, func(m *sideMember) bool { return m.member == carrier })
	for i++; !w.side[i%len(w.side)].isCarrier && len(nodes) < maxFollowers; i++ {
		if m := w.side[i%len(w.side)]; !m.isGone() {
			nodes = append(nodes, m.node)
		}
	}
	return nodes
}
