package memberlist

// This file defines member, the local node's record of one node.

import (
	"slices"
	"time"
)

// member is the record of one node. It is kept in the member table or, once the node is no longer a
// member, in a tombstone. The core's lock protects it; readers without the lock see only its
// published Node, which includes the state. Every node in the cluster has a record, so data that
// only some nodes need is kept separately in detector.
type member struct {
	node           *Node          // immutable; an update replaces it
	detector       *detectorState // nil until the failure detector has something to record
	stateChangedAt instant        // when the state last changed
	acks           ackStats       // the member's last ack and round-trip time
	incarnation    uint32
	index          uint32 // position in memberTable.order
}

// ackStats summarizes the acks that a member has sent.
type ackStats struct {
	lastAckAt instant // when the member last responded; 0 if never
	srtt      float32 // smoothed round-trip time in nanoseconds; 0 if not measured
	rttvar    float32 // smoothed deviation of the round-trip time, in nanoseconds
}

// detectorState is what the failure detector records about a member in addition to its ackStats. It
// is allocated on the first write, so most members do not have one. An instant of 0 means never.
type detectorState struct {
	suspicion     *suspicion      // non-nil while the member is suspect
	address       *addressHistory // nil if no other address was ever claimed for the member
	knownSince    instant         // when the record was created, if not at stateChangedAt
	nextForwardAt instant         // earliest time to forward another accusation to the member
	suppression   suppression     // covers accusations that the member has not refuted
	unadmitted    uint32          // highest incarnation that has waited for the AliveDelegate
	sentDigest    bool            // the member's last ack while sending was slow had a digest
	rttBackoff    uint8           // consecutive acks without an RTT sample, up to maxRTTBackoff

	numTCPOnlyProbes uint8 // consecutive probes acked only over a stream, up to minTCPOnlyProbes

	admissionDeadline instant    // until then, the unadmitted update holds back a leave
	heldLeave         *heldLeave // non-nil while a leave is held back
}

// maxRTTBackoff is the maximum number of times that the adaptive probe timeout is doubled.
const maxRTTBackoff = 3

// minTCPOnlyProbes is the number of consecutive probes that must be acked only over a stream before
// UDP counts as blocked. Packet loss alone often causes one such probe.
const minTCPOnlyProbes = 3

func (m *member) state() NodeStateType { return m.node.State }

// isGone reports whether m has died or left.
func (m *member) isGone() bool { return m.node.isGone() }

// isVerified reports whether m has ever responded at its address. Names can be forged, but acks
// cannot.
func (m *member) isVerified() bool {
	return m.acks.lastAckAt != 0
}

// suspicion returns the suspicion of m, or nil if there is none.
func (m *member) suspicion() *suspicion { return m.detectorView().suspicion }

// knownSince returns when the record was created.
func (m *member) knownSince() instant {
	if since := m.detectorView().knownSince; since != 0 {
		return since
	}
	return m.stateChangedAt
}

// isSupersededBy reports whether an alive message with the given incarnation overrides the record
// m. Outside the incarnation window, it does so only if m is not alive.
func (m *member) isSupersededBy(incarnation uint32) bool {
	if outsideWindow(incarnation, m.incarnation) {
		return m.state() != StateAlive
	}
	return incarnation > m.incarnation
}

// detectorView returns a copy of m's detector state for reading, without allocating it.
func (m *member) detectorView() detectorState {
	if m.detector == nil {
		return detectorState{}
	}
	return *m.detector
}

// detectorState returns m's detector state for writing, and allocates it if necessary.
func (m *member) detectorState() *detectorState {
	if m.detector == nil {
		m.detector = new(detectorState)
	}
	return m.detector
}

// setNode replaces the Node and incarnation of m. If the state differs, it records now as the time
// of the change.
func (m *member) setNode(n *Node, incarnation uint32, now instant) {
	if m.state() != n.State {
		if now != m.stateChangedAt && m.knownSince() == m.stateChangedAt {
			m.detectorState().knownSince = max(m.stateChangedAt, 1)
		}
		m.stateChangedAt = now
	}
	m.node = n
	m.incarnation = incarnation
}

// markAcked records a response from m, which makes m verified.
func (m *member) markAcked(now instant) { m.acks.lastAckAt = max(now, 1) }

// recordRTT updates m's smoothed round-trip time with a new sample (RFC 6298 §2).
func (m *member) recordRTT(rtt time.Duration) {
	if m.detector != nil {
		m.detector.rttBackoff = 0
	}
	c := &m.acks
	if c.srtt == 0 {
		c.srtt = float32(rtt)
		c.rttvar = float32(rtt) / 2
		return
	}
	delta := float32(rtt) - c.srtt
	c.rttvar += (max(delta, -delta) - c.rttvar) / 4
	c.srtt += delta / 8
}

// backOffRTT records an ack whose round-trip time is unknown, because the ping was retransmitted or
// was acked over a stream. This doubles m's adaptive probe timeout, at most maxRTTBackoff times in
// a row.
func (m *member) backOffRTT() {
	d := m.detectorState()
	d.rttBackoff = min(d.rttBackoff+1, maxRTTBackoff)
}

// probeTimeout returns how long m has to ack a direct ping. This is ProbeTimeout or, with
// AdaptiveProbeTimeout, a timeout computed from m's previous round trips (RFC 6298 §2). The
// adaptive timeout doubles while acks arrive only after retransmissions, when no round trip can be
// measured (RFC 6298 §5.5).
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

// isMember reports whether a node in state s counts as a member.
func isMember(s NodeStateType) bool { return s == StateAlive || s == StateSuspect }

// status returns a copy of m's record as a NodeStatus. epoch is the wall-clock time of instant 0.
func (m *member) status(epoch time.Time) NodeStatus {
	s := NodeStatus{
		Node:        *m.node,
		Incarnation: m.incarnation,
		Since:       epoch.Add(time.Duration(m.stateChangedAt)),
		RTT:         time.Duration(m.acks.srtt),
		RTTVar:      time.Duration(m.acks.rttvar),
	}
	if m.acks.lastAckAt != 0 {
		s.LastAck = epoch.Add(time.Duration(m.acks.lastAckAt))
	}
	if open := m.suspicion(); open != nil {
		s.Accusers = slices.Clone(open.accusers)
		s.ConfirmationsWanted = open.numExpected
		s.Deadline = epoch.Add(time.Duration(open.deadline()))
	}
	return s
}

// toNodeRecord returns the entry for m in the state that a push/pull sends.
func (m *member) toNodeRecord(now instant) nodeRecord {
	r := nodeRecord{node: m.node, incarnation: m.incarnation}
	if m.isGone() {
		r.goneSeconds = secondsSince(now, m.stateChangedAt)
	}
	return r
}

// acksLate reports whether m acked its last probe only after a retransmission or over a stream. A
// missing ack by packet then proves little, so a faster node that claims m's name must not replace
// m before m has been sent a TCP fallback ping.
func (m *member) acksLate() bool { return m.detectorView().rttBackoff > 0 }
