package memberlist

import (
	"net/netip"
	"time"
)

// pendingProbe asks a node whether it is alive: by packet, with repeats, through relays, and on a stream. There are three
// kinds: the probe of a round (prober.round.ping), the question to a suspect (suspicion.question), and those of an address
// check (question.owner), which go to an address and not to a member. unanswered and ack say what follows for each.
//
// A node that does not answer is silent only if others have answered what they were asked at the same time. If nobody
// did, the fault may be here, and the result is unclear: then the node is asked again.
type pendingProbe struct {
	pendingPing
	probeOptions
	msg   []byte // the ping, for sending it again
	owner any    // lets core route the result of a probe of an address; the prober does not read it

	startedAt      instant
	directDeadline instant // until then only the node itself is asked
	deadline       instant // until then it may answer
	indirectAt     instant // when relays and a stream were asked; 0 = not yet
	retried        bool    // it has been asked again (retryProbe)
	sendFailed     bool    // the ping could not be sent
	relaysDeferred bool    // sending is slow, so relays are asked only with the second try

	numNacksExpected int
	numNacks         int

	fallbackSent      bool // it was asked on a stream as well
	fallbackAcked     bool // it answered there
	streamSelfCheckOK bool // another member, which was asked on a stream at the same moment, did, or a machine refused
}

// probeOptions adjusts a single probe. Probes of members use the zero value.
type probeOptions struct {
	unlimited  bool // the limiter does not apply to retransmissions and the TCP fallback ping
	noFallback bool // no TCP fallback ping is sent
}

// targetsMember reports whether q probes a member rather than a bare address. Only the probe of a
// member carries broadcasts, uses relays, and checks the local node's own connectivity.
func (p *pendingProbe) targetsMember() bool { return p.target != nil }

// probeResult is the result of a question.
type probeResult uint8

const (
	probeInconclusive probeResult = iota
	probeAcked
	probeUnresponsive
)

// startProbe asks a node. Until direct only the node itself is asked, then others as well. The node may answer until due. A
// suspect receives the suspicion with the ping, so that it can refute at once (Lifeguard §IV-C, "buddy system").
// The packet to another member may also contain broadcasts.
func (pr *prober) startProbe(now instant, q *pendingProbe, directDeadline, deadline instant) {
	pr.pinger.register(now, &q.pendingPing, q)
	p := outPacket{to: toNode(q.node), priority: priorityProbe, seq: q.seq}
	if q.targetsMember() && q.target.state() == StateSuspect {
		q.msg = pr.pinger.encodeBuddyPing(q.seq, q.target)
	} else {
		q.msg = pr.pinger.encodePing(q.seq, q.node.Name)
		if q.targetsMember() {
			p.piggyback, p.to.node = true, nil // W25: a plain ping carries no checksum
		}
	}
	p.msg = q.msg
	pr.fx.send(p)
	q.startedAt, q.directDeadline, q.deadline = now, directDeadline, deadline
	pr.timers.set(deadline, &q.pendingPing)
	if directDeadline > now {
		pr.timers.set(directDeadline, &q.pendingPing)
		pr.scheduleRetransmits(now, q, directDeadline, q.numDirectRetransmits())
		return
	}
	pr.startIndirectProbe(now, q)
}

// retryProbe repeats a question whose result was unclear, or the one to a suspect before its deadline. What was answered
// before does not count. It also pings two other members, if the budget permits. Their answers show that this node can
// send and receive, even if the relays send no nacks. One of them may be dead.
func (pr *prober) retryProbe(now instant, q *pendingProbe) {
	q.retried, q.sentAt, q.deadline = true, now, now.add(pr.cfg.retryTimeout()+pr.pinger.slowSendAllowance())
	pr.timers.set(q.deadline, &q.pendingPing)
	pr.retransmit(now, q)
	pr.startIndirectProbe(now, q)
	for _, m := range pr.pickVerifiedFirst(2, func(m *member) bool { return pr.isPeer(m) && m != q.target }) {
		if pr.allowSend(now, q, sendRetransmit) {
			pr.pinger.pingMember(now, m, nil)
		}
	}
}

// maxRetransmits is how often an unanswered ping is repeated, before and after others are asked.
const maxRetransmits = 4

// numDirectRetransmits returns how many of the maxRetransmits retransmissions precede the indirect probe.
// The probe of a bare address does not use relays, so most of its retransmissions come early.
func (p *pendingProbe) numDirectRetransmits() int {
	if p.targetsMember() {
		return 1
	}
	return 3
}

// scheduleRetransmits sets the times at which an unanswered ping is repeated, at equal distances. So the loss of a packet costs
// a few more packets, and not a suspicion that spreads through the whole cluster.
func (pr *prober) scheduleRetransmits(now instant, q *pendingProbe, until instant, n int) {
	for i := range n {
		pr.timers.set(now.add(until.sub(now)*time.Duration(i+1)/time.Duration(n+1)), &q.pendingPing)
	}
}

// acksLate reports whether the last answer of m to a probe came only after a repeat. Then its silence by packet shows
// little, and a second node with its name that answers sooner must not take its place before it was asked on a stream.
func (m *member) acksLate() bool { return m.detectorView().rttBackoff > 0 }

// canRetransmit reports whether further pings do no harm. They may if sending is slow, or in the probe of a member of a mixed
// cluster that has been slow to answer.
func (pr *prober) canRetransmit(now instant, q *pendingProbe) bool {
	isSlow := pr.isPeriodic(q) && (q.target.acksLate() || time.Duration(q.target.acks.srtt) > pr.cfg.slowThreshold())
	return pr.pinger.slowSendAllowance() == 0 && (!isSlow || pr.cluster.allSendDigests(now))
}

// canProbeIndirectly reports whether others may be asked to ping m. If sending is slow, m must have shown that it runs this library.
func (pr *prober) canProbeIndirectly(m *member) bool {
	return pr.pinger.slowSendAllowance() == 0 || m.detectorView().sentDigest
}

// retransmit sends the ping again, unless the first one has not left: the second would only wait behind it.
func (pr *prober) retransmit(now instant, q *pendingProbe) {
	if q.sendFailed || !pr.pinger.hasSentSince(q.startedAt) || !pr.allowSend(now, q, sendRetransmit) {
		return
	}
	q.retransmitted, q.retransmittedAt = true, now
	to := toNode(q.node)
	to.node = nil
	pr.fx.send(outPacket{to: to, msg: q.msg, priority: priorityProbe})
}

// allowSend reports whether the limiter allows a further send for q, and counts the send if so.
func (pr *prober) allowSend(now instant, q *pendingProbe, kind sendKind) bool {
	return q.unlimited || pr.limiter.allow(now, kind, nil)
}

// startIndirectProbe asks other members to ping the node, and pings it on a stream, since a misconfigured network may drop its
// packets.
func (pr *prober) startIndirectProbe(now instant, q *pendingProbe) {
	q.indirectAt, q.relaysDeferred = now, pr.isPeriodic(q) && !q.retried && pr.pinger.slowSendAllowance() > 0
	if !pr.allowSend(now, q, sendIndirectProbe) {
		q.streamSelfCheckOK = false // what was answered before does not count
		return
	}
	q.retransmittedAt = now
	if q.targetsMember() && !q.relaysDeferred && pr.canProbeIndirectly(q.target) {
		for _, relay := range pr.pickVerifiedFirst(pr.cfg.IndirectChecks, func(m *member) bool { return pr.canRelay(m, q.target) }) {
			pr.sendPingReq(q, relay)
		}
	}
	if !pr.cfg.DisableTcpPings && q.node.PMax >= 3 && !q.noFallback { // W60
		pr.sendFallbackPing(now, q)
	}
	pr.scheduleRetransmits(now, q, q.deadline, maxRetransmits-q.numDirectRetransmits())
}

// canRelay reports whether this node may ask m about a target. It may not ask a member that it is probing itself. A nack
// does not name its sender, so the nack of such a member could count as proof for an accusation of that same member.
func (pr *prober) canRelay(m, target *member) bool {
	return pr.isPeer(m) && m != target && (pr.round.probe == nil || m != pr.round.probe.target)
}

func (pr *prober) sendPingReq(q *pendingProbe, relay *member) {
	self := pr.self.node
	wantsNack := relay.node.PMax >= 4
	if wantsNack {
		q.numNacksExpected++
	}
	req := indirectPing{
		SeqNo: q.seq, Target: q.node.Addr, Port: q.node.Port, Node: borrow(q.node.Name), Nack: wantsNack,
		SourceAddr: self.Addr, SourcePort: self.Port, SourceNode: borrow(self.Name),
	}
	to := toNode(relay.node)
	to.node = nil
	pr.fx.send(outPacket{
		to: to, msg: req.appendTo(nil), piggyback: true, priority: priorityProbe,
	})
}

// sendFallbackPing pings the node on a stream. If packets get no answers, or the question is asked again, it also asks two
// other members on streams: an answer of theirs shows that streams work. One of them may also be dead. A member that is
// being probed may be asked too, since an answer on a stream shows from whom it is. In a cluster of three there is no
// other.
func (pr *prober) sendFallbackPing(now instant, q *pendingProbe) {
	const numSelfChecks = 2
	timeout := q.deadline.sub(now)
	firstAttempt := pr.isPeriodic(q) && !q.retried // only its failure is logged as an error
	q.fallbackSent, q.streamSelfCheckOK = true, false
	pr.fx.openStream(streamTask{kind: streamFallbackPing, node: q.node, seq: q.seq, timeout: timeout, quiet: !firstAttempt})
	if !q.targetsMember() || !q.retried && !pr.health.packetsBlocked(now) {
		return
	}
	for _, m := range pr.pickVerifiedFirst(numSelfChecks, func(m *member) bool { return pr.isPeer(m) && m != q.target && m.node.PMax >= 3 }) {
		pr.fx.openStream(streamTask{kind: streamFallbackPing, node: m.node, seq: pr.pinger.unusedSeq(), timeout: timeout, quiet: true, selfCheckFor: q})
	}
}

// handleNack applies a message from a relay that could not reach the target either. The nack proves that packets reach
// this node and the others.
func (pr *prober) handleNack(now instant, n *nack) {
	if q := pr.pinger.findProbe(n.SeqNo); q != nil && q.numNacks < q.numNacksExpected {
		q.numNacks++
		sentAt := max(q.indirectAt, q.sentAt) // the relays were asked after the target
		pr.health.recordAck(now, nil, sentAt, sentAt)
	}
}

// advanceProbe continues a question when one of its timers has expired, and reports whether the time for
// an ack is over.
func (pr *prober) advanceProbe(now instant, q *pendingProbe) bool {
	switch {
	case now >= q.deadline && now.sub(q.deadline) > timerTolerance(pr.cfg):
		// This process did not run, and its answers may still be unread.
		q.deadline = now.add(pr.cfg.ackTimeout())
		pr.timers.set(q.deadline, &q.pendingPing)
	case now >= q.deadline:
		return true
	case q.indirectAt == 0 && now >= q.directDeadline && now < q.adjustedDirectDeadline():
		pr.timers.set(q.adjustedDirectDeadline(), &q.pendingPing)
	case q.indirectAt == 0 && now >= q.directDeadline:
		pr.fx.log(pingTimedOut, q.node.Name, q.node.Address())
		if pr.canRetransmit(now, q) {
			pr.retransmit(now, q)
		}
		pr.startIndirectProbe(now, q)
	case pr.canRetransmit(now, q):
		pr.retransmit(now, q)
	}
	return false
}

// adjustedDirectDeadline returns q.direct, later by the time that the transport took to send the ping.
func (p *pendingProbe) adjustedDirectDeadline() instant {
	return p.directDeadline.add(p.sentAt.sub(p.startedAt).Truncate(time.Millisecond))
}

// resultOf returns the result of a question whose time is over. A member is silent if another one has answered
// something that was sent no earlier than the first ping to it, and no later than the last: the network may have begun
// to work again in between. If packets are blocked, the same is true of streams. Without a third node no such
// proof is possible.
func (pr *prober) resultOf(now instant, q *pendingProbe) probeResult {
	switch {
	case q.fallbackAcked:
		return probeAcked
	case !pr.needsSelfCheck(q.target):
		return probeUnresponsive
	case !q.relaysDeferred && pr.health.acks.hasAckBetween(q.sentAt, q.lastSentAt(), q.target), q.fallbackSent && q.streamSelfCheckOK:
		return probeUnresponsive
	case q.retried && pr.health.isAlone(now) && pr.transportProgressed(q):
		return probeUnresponsive
	}
	return probeInconclusive
}

// transportProgressed reports whether the transport has taken a ping since q began, or has refused one since the last answer: one
// that dials takes longer for that than a question lasts. Otherwise it stands still, and this node has asked nobody.
func (pr *prober) transportProgressed(q *pendingProbe) bool {
	return pr.pinger.hasSentSince(q.startedAt) || pr.sendFailedAt > pr.health.acks.lastResponseAt()
}

// needsSelfCheck reports whether a silent member may only be accused if another node proves that this one can hear.
func (pr *prober) needsSelfCheck(m *member) bool {
	return pr.numOthers(m) > 0
}

// relayer serves the indirect probes (ping-req) of other nodes.
type relayer struct {
	*coreContext
	pinger *pinger

	relays quota // of pings on behalf of nodes that could not reach a target themselves
}

// relayRequest is an indirect ping that another node requested.
type relayRequest struct {
	seq       uint32
	requester destination
	source    netip.Prefix // the network from which the indirect ping came
	wantsNack bool
}

// relayedPing is a ping that serves such a request.
type relayedPing struct {
	pendingPing
	request  relayRequest
	nackSent bool
}

// maxRelays is the maximum number of pending pings on behalf of others.
const maxRelays = 4096

// handlePingReq pings a target for a node that could not reach it, with a sequence number and a source of its own (W71).
// It does not change the member table.
func (rl *relayer) handlePingReq(now instant, target destination, request relayRequest) {
	if rl.self == nil {
		return // not introduced yet
	}
	if !rl.relays.fits(request.source, 1) { // so one network cannot use up all of them
		rl.fx.metrics.numRelaysRejected++
		return
	}
	rl.relays.add(request.source, 1)
	p := &relayedPing{request: request}
	rl.pinger.register(now, &p.pendingPing, p)
	rl.timers.set(now.add(rl.cfg.nackTimeout()), &p.pendingPing)
	rl.fx.send(outPacket{
		to: target, msg: rl.pinger.encodePing(p.seq, target.name), piggyback: rl.isMemberAt(borrow(target.name), target), priority: priorityReply, seq: p.seq,
	})
}

// handleAck passes the answer on.
func (rl *relayer) handleAck(now instant, p *relayedPing) {
	rl.relays.add(p.request.source, -1)
	reply := ack{SeqNo: p.request.seq}
	rl.reply(p.request.requester, reply.appendTo(nil))
}

// handleTimeout sends the nack, early enough to arrive before the requester's probe ends, and then waits a little
// longer for a late answer.
func (rl *relayer) handleTimeout(now instant, p *relayedPing) {
	if p.request.wantsNack && !p.nackSent {
		p.nackSent = true
		n := nack{SeqNo: p.request.seq}
		rl.reply(p.request.requester, n.appendTo(nil))
		rl.timers.set(now.add(rl.cfg.ackTimeout()-rl.cfg.nackTimeout()), &p.pendingPing)
		return
	}
	rl.relays.add(p.request.source, -1)
	rl.pinger.cancel(&p.pendingPing)
}

// nackTimeout is how long a relay waits before it sends a nack. The requester's round usually ends one
// ProbeTimeout after it asked, so a nack after a full ProbeTimeout, as in v0.7.0, comes too late.
func (cfg *Config) nackTimeout() time.Duration { return cfg.ackTimeout() * 4 / 5 }

// reply sends a message to a node that asked for it.
func (rl *relayer) reply(to destination, msg []byte) {
	rl.fx.send(outPacket{to: to, msg: msg, piggyback: rl.isMemberAt(borrow(to.name), to), priority: priorityReply})
}
