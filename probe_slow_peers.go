package memberlist

// This file decides how much the local node sends to slow and unresponsive peers, and how long it
// waits for them. SWIM assumes that packets are free, which is false in two cases:
//
//   - Sending is slow, because of the transport or the application's callbacks. Each extra ping
//     then delays the acks behind it, so probes send less and wait longer.
//   - The transport is built on connections. It spends a whole timeout on each packet to a host
//     that has vanished, and may send nothing else meanwhile (head-of-line blocking). If its
//     WriteTo only queues, the node cannot even observe that. A packet to a host that may have
//     vanished therefore waits for a dial check: a dial fails whenever the packet would, but delays
//     no other traffic and reports its result. dialGate performs the checks.

import (
	"slices"
	"time"
)

// peerPolicy owns the rules for slow and unresponsive peers, and the observations behind them.
type peerPolicy struct {
	*coreContext
	cluster *clusterConditions
	health  *localHealth

	lastSendAt      instant          // when the transport last sent a ping, or dialed for one
	sendFailedAt    instant          // when the transport last rejected a ping
	sendLatencies   [2]time.Duration // how long the transport took to send the last two pings
	callbackLatency time.Duration    // time that peers are assumed to spend in callbacks per ack

	usesConnections    bool    // the transport is a custom one that sends packets over connections
	isTransportKnown   bool    // usesConnections is based on a received packet
	hostLossDeadline   instant // when the last sign of a vanished host expires
	dialSucceededAt    instant // when a dial check last succeeded
	dialCheckAckedAt   instant // when a member last acked the ping of a dial check
	ackedWithoutDialAt instant // when a member acked while dials did not succeed, or 0
}

// Slow sending.

// noteSendAttempt records that the transport has sent a ping, or is dialing in order to send one.
func (pp *peerPolicy) noteSendAttempt(at instant) { pp.lastSendAt = max(pp.lastSendAt, at) }

// noteSendFailure records that the transport has rejected a ping.
func (pp *peerPolicy) noteSendFailure(now instant) { pp.sendFailedAt = now }

// noteSendLatency records how long the transport took to send a ping.
func (pp *peerPolicy) noteSendLatency(d time.Duration) {
	pp.sendLatencies = [2]time.Duration{pp.sendLatencies[1], d}
}

// noteCallbackLatency records how long AckPayload and GetBroadcasts take. A hashicorp/memberlist
// node calls both for each ack, so probes allow for slow callbacks until every member is known to
// run this library.
func (pp *peerPolicy) noteCallbackLatency(now instant, d time.Duration) {
	pp.callbackLatency = d
	if pp.isSendingSlow() && !pp.mayBeMixed(now) && !slices.ContainsFunc(pp.table.order, pp.mayBeLegacy) {
		pp.callbackLatency = 0
	}
}

// noteDigest records whether an ack from m had a digest, which shows that m runs this library. To
// save memory, it does so only while sending is slow.
func (pp *peerPolicy) noteDigest(m *member, hasDigest bool) {
	if pp.isSendingSlow() {
		m.detectorState().sentDigest = hasDigest
	}
}

// mayBeMixed reports whether the cluster may include hashicorp/memberlist nodes.
func (pp *peerPolicy) mayBeMixed(now instant) bool { return !pp.cluster.allSendDigests(now) }

// mayBeLegacy reports whether m is a peer that has not shown that it runs this library.
func (pp *peerPolicy) mayBeLegacy(m *member) bool {
	return m != pp.self && !m.isGone() && !m.detectorView().sentDigest
}

// extraWait returns the extra time to wait for an ack when sending is slow, or 0 when it is not.
// The time covers two sends, because both sides have to send.
//
// Sending is slow if each of the last two pings took longer than slowThreshold. A single slow ping
// proves nothing, because the process may have stalled. The time spent in the callbacks for an ack
// is included, because peers run the same application.
func (pp *peerPolicy) extraWait() time.Duration {
	latency := min(pp.sendLatencies[0], pp.sendLatencies[1]) + pp.callbackLatency
	if latency <= pp.cfg.slowThreshold() {
		return 0
	}
	return 2 * min(latency, pp.cfg.ProbeInterval)
}

func (pp *peerPolicy) isSendingSlow() bool { return pp.extraWait() > 0 }

// mayRetransmit reports whether it is safe to resend a ping within one attempt of a probe. It is
// not when sending is slow, or when a periodic probe targets a member that has been slow to ack and
// may run hashicorp/memberlist. Such a node does not read packets while it prepares an ack, so
// every additional ping would delay all of its acks further, until they arrive too late.
func (pp *peerPolicy) mayRetransmit(now instant, target *member, periodic bool) bool {
	if pp.isSendingSlow() {
		return false
	}
	if !periodic || !pp.mayBeMixed(now) {
		return true
	}
	return !target.acksLate() && time.Duration(target.acks.srtt) <= pp.cfg.slowThreshold()
}

// mayUseRelays reports whether ping-reqs may be sent for m. If sending is slow, m must have shown
// that it runs this library.
func (pp *peerPolicy) mayUseRelays(m *member) bool {
	return !pp.isSendingSlow() || m.detectorView().sentDigest
}

// defersRelays reports whether a periodic probe leaves its ping-reqs to the second attempt.
func (pp *peerPolicy) defersRelays() bool { return pp.isSendingSlow() }

// hasSentSince reports whether the transport has sent a ping, or dialed for one, at or after t.
func (pp *peerPolicy) hasSentSince(t instant) bool { return pp.lastSendAt >= t }

// transportProgressed reports whether the transport has sent a ping since the given time, or has
// rejected one since the last response from any peer. The second period is longer because a
// transport that dials takes longer to fail than a probe lasts. If neither is true, the transport
// is stalled and the local node has not actually pinged any peer.
func (pp *peerPolicy) transportProgressed(since instant) bool {
	return pp.hasSentSince(since) || pp.sendFailedAt > pp.health.acks.lastResponseAt()
}

// Vanished hosts.

// assumeConnections treats the transport as built on connections until its kind is known.
func (pp *peerPolicy) assumeConnections() { pp.usesConnections = true }

// setUsesConnections records whether the transport sends packets over connections.
func (pp *peerPolicy) setUsesConnections(uses bool) {
	pp.usesConnections = uses
	pp.isTransportKnown = true
}

// needsReplyAddress reports whether every ping must name the address for its ack. The source of a
// connection is an ephemeral port, and behind a firewall, an ack to that port blocks the peer's
// transport like a packet to a vanished host. An assumption is not enough, because behind NAT, the
// first datagram may arrive only as an ack to the source.
func (pp *peerPolicy) needsReplyAddress() bool { return pp.usesConnections && pp.isTransportKnown }

// isRetryFree reports whether the pings of a probe's retry are exempt from the overload budget. On
// connections, those of a round are not. When ckit's sender is behind, every round fails, and three
// more packets for each round and their acks would keep it from catching up.
func (pp *peerPolicy) isRetryFree(probe *pendingProbe) bool {
	return probe.kind != periodicProbe || !pp.usesConnections
}

// selfCheckDeadline returns until when the other members may ack the self-check of a probe.
//
// That is normally long after the probe has ended. Under severe overload no other ack arrives while
// its ping is pending, so only these acks can raise the overload level. On connections, however, an
// ack is that late after a lost segment or behind a packet to a vanished host, and backing off would
// only delay detection.
func (pp *peerPolicy) selfCheckDeadline(now instant, probe *pendingProbe) instant {
	if pp.usesConnections {
		return probe.deadline
	}
	return now.add(overloadTimeout(pp.cfg))
}

// noteSignOfHostLoss records a sign that a host may have vanished. The sign stays in effect for
// long enough for a probe and its retry to raise a suspicion.
func (pp *peerPolicy) noteSignOfHostLoss(now instant) {
	pp.hostLossDeadline = now.add(mulDuration(pp.cfg.ProbeInterval, 2))
}

// noteMissingAck records that a probe is still waiting for its ack. That is a sign of a vanished
// host, unless the target's acks always take about so long.
func (pp *peerPolicy) noteMissingAck(now instant, probe *pendingProbe) {
	if !probe.targetsMember() || now.sub(probe.startedAt) > 2*time.Duration(probe.target.acks.srtt) {
		pp.noteSignOfHostLoss(now)
	}
}

// checksAllHosts reports whether dial checks currently apply to members too. Hosts often vanish
// together, so one unresponsive member is a reason to check all of them.
func (pp *peerPolicy) checksAllHosts(now instant) bool {
	return pp.usesConnections && (now < pp.hostLossDeadline || pp.table.counts[StateSuspect] > 0)
}

// dialRuleFor returns the rule for a packet to the named node, other than an ack or nack. seq is
// the packet's outPacket.seq, and round is the periodic probe in progress, or nil.
//
// The first ping of a round does not wait, so that the membership of a node that acks packets does
// not depend on dials. That ends once several members have sent such a ping without getting an ack.
func (pp *peerPolicy) dialRuleFor(now instant, name string, seq uint32, round *pendingProbe) dialRule {
	switch {
	case pp.tombstones.get(borrow(name)) != nil:
		return dialGone
	case !pp.checksAllHosts(now):
		return dialNever
	case round != nil && round.seq == seq && !isConfirmedSuspect(round.target):
		return dialAlongside
	case !pp.dialsFail(now):
		return dialFirst
	}
	// Without working dials, only unresponsive members lose packets, and the probe of a suspect
	// still sends its first ping.
	m := pp.table.find(borrow(name))
	if m == nil {
		return dialAlongside
	}
	if s := m.suspicion(); s != nil && (s.probe == nil || s.probe.seq != seq) {
		return dialFirst
	}
	if round != nil && round.target == m && seq == 0 {
		return dialFirst
	}
	return dialAlongside
}

// addDialCheck returns the time for a ping to a node that is gone and its ack, on a path with the
// given round trip. On connections, such a ping first waits for a dial check, which takes another
// round trip, but at most TCPTimeout.
func (pp *peerPolicy) addDialCheck(roundTrip time.Duration) time.Duration {
	if !pp.usesConnections {
		return roundTrip
	}
	return roundTrip + min(roundTrip, pp.cfg.TCPTimeout)
}

// isConfirmedSuspect reports whether m is a suspect that has failed the probes of several members,
// and needs no further confirmation.
func isConfirmedSuspect(m *member) bool {
	s := m.suspicion()
	return s != nil && s.numConfirmations() > 0 && s.isFullyConfirmed()
}

// noteAck records that a periodic probe was acked by packet, for dialsFail.
func (pp *peerPolicy) noteAck(now instant, probe *pendingProbe) {
	hasValidCheck := probe.startedAt.sub(pp.dialSucceededAt) <= pp.cfg.dialCheckInterval()
	if probe.dialChecked && !hasValidCheck && pp.ackedWithoutDialAt == 0 {
		pp.ackedWithoutDialAt = now
	}
}

// noteDialSuccess records that a dial check has connected to its peer.
func (pp *peerPolicy) noteDialSuccess(now instant) {
	pp.dialSucceededAt = now
	pp.ackedWithoutDialAt = 0
}

// dialsFail reports whether dials fail although packets pass, as when a firewall admits only
// established connections: a member acked while it was being dialed, and no dial has succeeded
// since.
func (pp *peerPolicy) dialsFail(now instant) bool {
	return pp.ackedWithoutDialAt != 0 && now.sub(pp.ackedWithoutDialAt) > pp.cfg.slowThreshold()
}

// noteDialCheckAck records that a node has acked the ping on the stream of a dial check.
func (pp *peerPolicy) noteDialCheckAck(now instant, from Address) {
	if m := pp.table.find(borrow(from.Name)); m != nil && m.node.Address() == from.Addr {
		m.markAcked(now)
		pp.dialCheckAckedAt = now
	}
}

// isBlockedByTarget reports whether another member acked a dial check during a probe, but the
// target did not. The ping-reqs were then probably stuck behind the ping to a vanished host, so the
// missing nacks do not indicate that the local node is slow.
func (pp *peerPolicy) isBlockedByTarget(probe *pendingProbe) bool {
	return pp.hasDialCheckAckSince(probe.startedAt) && probe.target.acks.lastAckAt < probe.startedAt
}

// hasDialCheckAckSince reports whether any member has acked a dial check after t.
func (pp *peerPolicy) hasDialCheckAckSince(t instant) bool { return pp.dialCheckAckedAt > t }

// onlyTargetFailsDialChecks reports whether other members acked dial checks both before and during
// the current attempt of a probe, while the target has acked nothing. No other self-check can pass
// while an application's gossip keeps ckit's sender so far behind that every ack is late.
//
// An ack shortly before the probe also counts for the target, because a passed check is not
// repeated while it is valid.
func (pp *peerPolicy) onlyTargetFailsDialChecks(probe *pendingProbe) bool {
	return probe.hadDialCheckAck && pp.hasDialCheckAckSince(probe.sentAt) &&
		probe.startedAt.sub(probe.target.acks.lastAckAt) > pp.cfg.dialCheckInterval()
}

// mayBeCongested reports whether m is a suspect that still responds on streams. Packets to a
// vanished host may be delaying its acks and its refutation, so it has until the maximum suspicion
// timeout, regardless of confirmations.
func (pp *peerPolicy) mayBeCongested(now instant, m *member) bool {
	s := m.suspicion()
	if !pp.usesConnections || s == nil || now.sub(s.openedAt) >= s.maxTimeout {
		return false
	}
	// The last check can precede the last attempt of the probe by a whole dialCheckInterval.
	maxAge := pp.cfg.dialCheckInterval() + pp.cfg.retryTimeout() + pp.extraWait()
	return m.acks.lastAckAt > s.openedAt && now.sub(m.acks.lastAckAt) <= maxAge
}
