package memberlist

// This file tracks conditions of the cluster as a whole, such as packet loss, blocked traffic and
// mass joins.

import (
	"math/bits"
	"slices"
	"time"
)

// clusterConditions holds what probes and anti-entropy have observed about the cluster: packet
// loss, failed probes of unverified members (members that have never responded),
// hashicorp/memberlist members, and mass joins. Other components adapt their policies to it.
type clusterConditions struct {
	*coreContext

	loss               lossHistory
	streamFailure      streamFailure
	unverifiedFailedAt instant // when a probe of an unverified member last failed; 0 if never
	ackWithoutDigestAt instant // when an ack without a digest last arrived; 0 if never
	massJoinAt         instant // when a remote state last had many new members; 0 if never

	// legacyMembers holds the members whose last ack did not carry a digest. It is separate from the
	// member records, so that it takes memory only in a mixed cluster.
	legacyMembers map[*member]bool
}

// noteUnverifiedFailure records that a probe of an unverified member has failed.
func (cc *clusterConditions) noteUnverifiedFailure(now instant) { cc.unverifiedFailedAt = max(now, 1) }

// unverifiedFailedRecently reports whether a probe of an unverified member has failed within the
// last 10 probe intervals. If so, the table may contain many forged members.
func (cc *clusterConditions) unverifiedFailedRecently(now instant) bool {
	return cc.unverifiedFailedAt != 0 && now.sub(cc.unverifiedFailedAt) < mulDuration(cc.cfg.ProbeInterval, 10)
}

// noteMassJoin records that a remote state contained many new members.
func (cc *clusterConditions) noteMassJoin(now instant) { cc.massJoinAt = max(now, 1) }

// inMassJoin reports whether many nodes appear to be joining at the same time. Each of them would
// gossip about all the others, and acks arrive late if the nodes share few CPUs. During a mass
// join, each node therefore gossips only about itself, discovers the others by comparing views, and
// saves packets where it can.
func (cc *clusterConditions) inMassJoin(now instant) bool {
	return cc.massJoinAt != 0 && now.sub(cc.massJoinAt) < 3*time.Second
}

// noteAckWithoutDigest records that an ack did not carry a view digest.
func (cc *clusterConditions) noteAckWithoutDigest(now instant) { cc.ackWithoutDigestAt = now }

// setLegacy records whether m is a member that appears to run hashicorp/memberlist.
func (cc *clusterConditions) setLegacy(m *member, isLegacy bool) {
	if !isLegacy {
		delete(cc.legacyMembers, m)
		return
	}
	if cc.legacyMembers == nil {
		cc.legacyMembers = make(map[*member]bool)
	}
	cc.legacyMembers[m] = true
}

// isLegacy reports whether the last ack of the member m did not carry a digest.
func (cc *clusterConditions) isLegacy(m *member) bool { return cc.legacyMembers[m] }

// allSendDigests reports whether all members appear to send view digests, as only this library
// does. That is the case if every ack has carried a digest for as long as it takes to probe all
// members twice.
func (cc *clusterConditions) allSendDigests(now instant) bool {
	return cc.ackWithoutDigestAt == 0 ||
		now.sub(cc.ackWithoutDigestAt) > mulDuration(cc.cfg.ProbeInterval, 2*cc.table.clusterSize())
}

// lossHistory tracks whether the network loses so many packets that gossip needs more rings. It has
// one bit for each of the last 16 acked probes. The bit is set if the probe was clean: its ack
// arrived by packet, in time, and without a retransmission. Probes without any ack are not
// recorded, because a dead or stalled target reveals nothing about packet loss between other nodes.
type lossHistory uint16

// record adds the result of an acked probe and drops the oldest result.
func (l *lossHistory) record(clean bool) {
	*l <<= 1
	if clean {
		*l |= 1
	}
}

// isLow reports whether at least 15 of the last 16 probes were clean. At 10% packet loss this is
// true one time in 8, and at 25% loss one time in 700.
func (l *lossHistory) isLow() bool { return bits.OnesCount16(uint16(*l)) >= 15 }

// noteStreamFailure records that a state exchange did not reach n, if n is alive. healthScore is
// the local health score.
func (cc *clusterConditions) noteStreamFailure(n *Node, healthScore int) {
	if m := cc.table.find(borrow(n.Name)); m != nil && m.state() == StateAlive {
		cc.streamFailure = streamFailure{peer: n.Name, wereProbesClean: cc.loss.isLow() && healthScore == 0}
	}
}

// noteStreamSuccess records that a state exchange that the local node initiated has reached n.
func (cc *clusterConditions) noteStreamSuccess(n *Node) {
	cc.streamFailure.reachedOthers = true
	if cc.streamFailure.peer == n.Name {
		cc.streamFailure = streamFailure{}
	}
}

// connectivity collects the evidence of blocked UDP or TCP traffic.
func (c *core) connectivity(now instant, peer string, maxAge time.Duration) connectivity {
	result := connectivity{
		numTCPOnlyProbes: c.prober.numTCPOnlyProbes, udpOnly: c.udpOnlyMembers(now, maxAge),
		streamFailure: c.cluster.streamFailure,
	}
	if m := c.table.find(borrow(peer)); m != nil && m.state() == StateAlive {
		result.peerAckedAt = m.acks.lastAckAt
		result.numTCPOnlyPeerProbes = int(m.detectorView().numTCPOnlyProbes)
	}
	return result
}

// udpOnlyMembers returns the members that appear to be reachable only over UDP: a recent attempt to
// open a stream to them failed, although they were alive before it and have acked a packet since.
func (c *core) udpOnlyMembers(now instant, maxAge time.Duration) (names []string) {
	for _, n := range c.journal.failures.appendTo(nil) {
		at := instant(time.Duration(n.At) * time.Millisecond)
		streamFailed := n.Reason == ReasonNoStream || n.Reason == ReasonRefused
		if !streamFailed || now.sub(at) > maxAge {
			continue
		}
		if m := c.table.find(borrow(n.Node)); m != nil && m.state() == StateAlive &&
			m.stateChangedAt < at && m.acks.lastAckAt > at {
			names = append(names, displayText(n.Node))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
