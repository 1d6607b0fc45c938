package memberlist

// This file implements incarnation numbers, and the refutation of accusations.
//
// Incarnation numbers order the messages about a node. Anyone who can send a message can forge an
// incarnation, so this library adds three rules that keep a forged one from causing lasting harm:
//
//  1. An incarnation counts only if it is within incarnationWindow of the recorded one. An
//     accusation far above the record is ignored, and an alive message outside the window does not
//     change a member that is alive. A single message therefore cannot exhaust the range.
//  2. An alive message overrides an accusation whose incarnation is outside the window. A node
//     starts again at 1 after a restart, and when the range is exhausted. If the accusation is then
//     out of its reach, its alive message replaces the record. A node can therefore refute every
//     accusation, however many small steps led to it: either the incarnation is within the window
//     and the node uses a higher one, or it is outside and does not count. This rule applies only
//     to accused members. For a member that is alive, two alive messages that are far apart would
//     otherwise replace each other indefinitely.
//  3. The initiator of a push/pull accepts the responder's entry about itself, whatever its
//     incarnation. This repairs a record that forged messages have changed. The remote state of a
//     third node reveals when such a repair is needed (see resolveContradiction).

import (
	"math"
	"slices"
	"strconv"
)

const (
	// incarnationWindow is the largest difference at which two incarnations can be compared. A node
	// that is updated once per second covers it in twelve days.
	incarnationWindow = 1 << 20

	// maxIncarnation is the highest incarnation that a node uses before it wraps around to 1. A
	// hashicorp/memberlist v0.7.0 node cannot refute an accusation with the next higher number.
	maxIncarnation = math.MaxUint32 - 1
)

// nextIncarnation returns the incarnation that follows i, wrapping around to 1.
func nextIncarnation(i uint32) uint32 {
	if i >= maxIncarnation {
		return 1
	}
	return i + 1
}

// isRefutable reports whether an accusation with the given incarnation can be refuted. An
// accusation that cannot be refuted does not count.
func isRefutable(accusation uint32) bool { return accusation <= maxIncarnation }

// acceptsAccusation reports whether an accusation against m counts, given that its incarnation is
// not older than the recorded one. An accusation with the recorded incarnation always counts,
// because otherwise the death of a node with the highest incarnation could not be reported.
func (m *member) acceptsAccusation(incarnation uint32) bool {
	if incarnation == m.incarnation {
		return true
	}
	return isRefutable(incarnation) && !outsideWindow(incarnation, m.incarnation)
}

// incarnationToAccuse returns the incarnation at which m is accused if a probe that starts now
// fails: the recorded one, or a newer one that has not passed admission (see
// merger.noteUnadmitted). A suspect keeps the recorded one, because the newer one may be its
// refutation, which the running suspicion must not override.
func (m *member) incarnationToAccuse() uint32 {
	if i := m.detectorView().unadmitted; m.state() == StateAlive && i > m.incarnation && m.acceptsAccusation(i) {
		return i
	}
	return m.incarnation
}

// outsideWindow reports whether two incarnations are too far apart to be compared.
func outsideWindow(a, b uint32) bool { return max(a, b)-min(a, b) > incarnationWindow }

// refuter owns the local node's incarnation and refutes accusations against the local node. It also
// prompts other members to refute accusations against them.
type refuter struct {
	*coreContext
	health  *localHealth
	pinger  *pinger
	limiter *sendLimiter
	gossip  *disseminator

	incarnation   uint32  // the highest incarnation that any node has used for the local node
	lastRefutedAt instant // when a refutation was last queued
}

// refutationKey is the name under which refutations are queued. No node has this name, so only the
// next refutation replaces a queued one.
const refutationKey = ""

// handleAccusation refutes a suspect or dead message about the local node, and records that in the
// journal and the log.
func (rf *refuter) handleAccusation(now instant, incarnation uint32, from borrowedString, kind messageType) {
	if !rf.refute(now, incarnation) {
		return
	}
	rf.journal.observe(newObservation(now, ReasonDenied, rf.cfg.Name, from.clone()))
	isOwnLeave := kind == deadMsg && from.equals(rf.cfg.Name) // normal after a graceful restart
	rf.fx.logRoutineIf(isOwnLeave, accusationRefuted, kind.String(), from.clone(), rf.self.node.Name, incarnation)
}

// handleAliveAboutSelf handles an alive message about the local node at its own address, or at any
// address after it has left. It ignores older messages and echoes of the node's own message, and
// refutes all others.
func (rf *refuter) handleAliveAboutSelf(now instant, a *alive) {
	n := rf.self.node
	hasSameData := n.hasMetaAndVersions(a.Meta, a.Vsn)
	echo := a.Incarnation == rf.self.incarnation && hasSameData
	if a.Incarnation < rf.self.incarnation || echo {
		return
	}
	if !rf.refute(now, a.Incarnation) {
		return
	}
	// After a restart, it is normal that only the incarnation differs.
	rf.fx.logRoutineIf(hasSameData, aliveRefuted, n.Name, joinHostPort(a.Addr, a.Port),
		strconv.Quote(string(a.Meta)), strconv.Quote(string(n.Meta)),
		slices.Clone(a.Vsn), n.versions(), a.Incarnation)
	rf.fx.metrics.counts[aliveMessages]++
}

// refute supersedes a false message about the local node with the given incarnation, and reports
// whether it did. A refutation raises the health score, because peers were unable to reach the node
// (Lifeguard's local health aware probe).
func (rf *refuter) refute(now instant, incarnation uint32) bool {
	superseded := rf.supersede(now, incarnation)
	if superseded {
		rf.fx.metrics.counts[refutations]++
		rf.health.adjustScore(+1)
		rf.lastRefutedAt = now
	}
	return superseded
}

// supersede broadcasts an alive message that overrides any message about the local node with the
// given incarnation, and reports whether it did.
//
// If the incarnation is outside the window, the node only repeats its last refutation. If the node
// has left, it only records the incarnation, so that it can rejoin with a higher one than its peers
// have used.
func (rf *refuter) supersede(now instant, incarnation uint32) bool {
	switch incomparable := outsideWindow(incarnation, rf.incarnation); {
	case rf.hasLeft():
		if !incomparable {
			rf.incarnation = max(rf.incarnation, incarnation)
		}
		return false
	case incomparable:
		rf.ignoreOutsideWindow(now, rf.self, incarnation)
		return false
	}
	rf.incarnation = nextIncarnation(max(rf.incarnation, incarnation))
	rf.table.setIncarnation(rf.self, rf.incarnation)
	rf.broadcastSelf(refutationKey, nil)
	return true
}

// rebroadcastRefutation repeats the last refutation if accused is the local node, at most once per
// ProbeInterval. An outdated accusation shows that some node has missed the refutation.
func (rf *refuter) rebroadcastRefutation(now instant, accused *member) {
	if accused != rf.self || rf.hasLeft() || now.sub(rf.lastRefutedAt) < rf.cfg.ProbeInterval {
		return
	}
	rf.lastRefutedAt = now
	rf.broadcastSelf(refutationKey, nil)
}

// ignoreOutsideWindow logs and drops an accusation whose incarnation does not count. If m is the
// local node, it also repeats the last refutation.
func (rf *refuter) ignoreOutsideWindow(now instant, m *member, incarnation uint32) {
	rf.fx.log(accusationIgnored, m.node.Name, incarnation, m.incarnation)
	rf.rebroadcastRefutation(now, m)
}

// promptRefutation sends m the accusation that is recorded against it, so that m can refute it. If
// m is gone, withPing adds a ping. The refutation is then piggybacked on the ack, so it arrives
// within one round trip even if gossip is lost.
//
// It is called for an alive message about m that the accusation overrides, and to verify that a
// node has really left. A restarted node needs the prompt because it starts again at incarnation 1
// and does not know of the accusations against its previous process.
func (rf *refuter) promptRefutation(now instant, m *member, withPing bool) {
	msg := rf.newSuspectMsg(m, m.incarnation)
	if m.state() == StateLeft {
		msg.From = msg.Node
	}
	if m.isGone() {
		sent := rf.sendToRefute(now, m, msg.appendAs(nil, deadMsg))
		if sent && withPing {
			// The ping goes in a second packet, because hashicorp/memberlist handles a ping before
			// the other messages in the same packet.
			request := rf.pinger.encodePing(rf.rng.Uint32(), m.node.Name)
			rf.fx.send(outPacket{to: toNode(m.node), msg: request, priority: priorityProbe})
		}
	} else if m.state() == StateSuspect {
		rf.sendToRefute(now, m, msg.appendTo(nil))
	}
}

// sendToRefute sends m a message that m has to refute, and reports whether it did. The message is
// an accusation or an alive message with false data. m gets at most one such message per
// accusationForwardInterval.
func (rf *refuter) sendToRefute(now instant, m *member, msg []byte) bool {
	if m == rf.self || now < m.detectorView().nextForwardAt {
		return false
	}
	if !rf.limiter.allow(now, sendForwardedAccusation, m) {
		return false
	}
	m.detectorState().nextForwardAt = now.add(accusationForwardInterval(rf.cfg))
	rf.fx.send(outPacket{to: toNode(m.node), msg: msg, priority: priorityProbe})
	return true
}

// peekIncarnation returns the incarnation that the next announcement will use. After a leave, it is
// higher than any incarnation that peers have used for the local node.
func (rf *refuter) peekIncarnation() uint32 {
	if rf.hasLeft() {
		return nextIncarnation(max(rf.incarnation, rf.self.incarnation))
	}
	return nextIncarnation(rf.incarnation)
}

// offeredRecord returns the local node's record or, if the node has left, the record that its next
// announcement will have.
func (rf *refuter) offeredRecord(meta []byte) nodeRecord {
	n := rf.self.node
	if !n.isGone() {
		return nodeRecord{node: n, incarnation: rf.self.incarnation}
	}
	n = newNode(n.Name, n.Addr, n.Port, meta, n.vsn(), StateAlive)
	return nodeRecord{node: n, incarnation: rf.peekIncarnation()}
}

// advanceIncarnation moves to the next incarnation and returns it, for use in an announcement.
func (rf *refuter) advanceIncarnation() uint32 {
	rf.incarnation = rf.peekIncarnation()
	return rf.incarnation
}

// resumeIncarnation handles the incarnation that a seed lists for the local node. The node
// continues from that incarnation, which it had before its restart, if peers could not compare it
// with the new one.
func (rf *refuter) resumeIncarnation(listed uint32) {
	if listed > rf.incarnation && outsideWindow(listed, rf.incarnation) && isRefutable(listed) {
		rf.incarnation = listed
		rf.table.setIncarnation(rf.self, listed)
	}
}

// broadcastSelf queues an alive message about the local node, with name as its key in the queue.
func (rf *refuter) broadcastSelf(name string, done func()) {
	rf.gossip.broadcast(name, encodeAlive(rf.self.node, rf.self.incarnation), done)
}
