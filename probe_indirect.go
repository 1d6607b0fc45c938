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
func (pr *prober) startProbe(now instant, probe *pendingProbe, directDeadline, deadline instant) {
	pr.pinger.register(now, &probe.pendingPing, probe)
	p := outPacket{to: toNode(probe.node), priority: priorityProbe, seq: probe.seq}
	if probe.targetsMember() && probe.target.state() == StateSuspect {
		probe.msg = pr.pinger.encodeBuddyPing(probe.seq, probe.target)
	} else {
		probe.msg = pr.pinger.encodePing(probe.seq, probe.node.Name)
		if probe.targetsMember() {
			p.piggyback, p.to.node = true, nil // W25: a plain ping carries no checksum
		}
	}
	p.msg = probe.msg
	pr.fx.send(p)
	probe.startedAt, probe.directDeadline, probe.deadline = now, directDeadline, deadline
	pr.timers.set(deadline, &probe.pendingPing)
	if directDeadline > now {
		pr.timers.set(directDeadline, &probe.pendingPing)
		pr.scheduleRetransmits(now, probe, directDeadline, probe.numDirectRetransmits())
		return
	}
	pr.startIndirectProbe(now, probe)
}

// retryProbe repeats a question whose result was unclear, or the one to a suspect before its deadline. What was answered
// before does not count. It also pings two other members, if the budget permits. Their answers show that this node can
// send and receive, even if the relays send no nacks. One of them may be dead.
func (pr *prober) retryProbe(now instant, probe *pendingProbe) {
	probe.retried, probe.sentAt, probe.deadline = true, now, now.add(pr.cfg.retryTimeout()+pr.pinger.slowSendAllowance())
	pr.timers.set(probe.deadline, &probe.pendingPing)
	pr.retransmit(now, probe)
	pr.startIndirectProbe(now, probe)
	for _, m := range pr.pickVerifiedFirst(2, func(m *member) bool { return pr.isPeer(m) && m != probe.target }) {
		if pr.allowSend(now, probe, sendRetransmit) {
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
func (pr *prober) scheduleRetransmits(now instant, probe *pendingProbe, until instant, n int) {
	for i := range n {
		pr.timers.set(now.add(until.sub(now)*time.Duration(i+1)/time.Duration(n+1)), &probe.pendingPing)
	}
}

// acksLate reports whether the last answer of m to a probe came only after a repeat. Then its silence by packet shows
// little, and a second node with its name that answers sooner must not take its place before it was asked on a stream.
func (m *member) acksLate() bool { return m.detectorView().rttBackoff > 0 }

// canRetransmit reports whether further pings do no harm. They may if sending is slow, or in the probe of a member of a mixed
// cluster that has been slow to answer.
func (pr *prober) canRetransmit(now instant, probe *pendingProbe) bool {
	isSlow := pr.isPeriodic(probe) && (probe.target.acksLate() || time.Duration(probe.target.acks.srtt) > pr.cfg.slowThreshold())
	return pr.pinger.slowSendAllowance() == 0 && (!isSlow || pr.cluster.allSendDigests(now))
}

// canProbeIndirectly reports whether others may be asked to ping m. If sending is slow, m must have shown that it runs this library.
func (pr *prober) canProbeIndirectly(m *member) bool {
	return pr.pinger.slowSendAllowance() == 0 || m.detectorView().sentDigest
}

// retransmit sends the ping again, unless the first one has not left: the second would only wait behind it.
func (pr *prober) retransmit(now instant, probe *pendingProbe) {
	if probe.sendFailed || !pr.pinger.hasSentSince(probe.startedAt) || !pr.allowSend(now, probe, sendRetransmit) {
		return
	}
	probe.retransmitted, probe.retransmittedAt = true, now
	to := toNode(probe.node)
	to.node = nil
	pr.fx.send(outPacket{to: to, msg: probe.msg, priority: priorityProbe})
}

// allowSend reports whether the limiter allows a further send for q, and counts the send if so.
func (pr *prober) allowSend(now instant, probe *pendingProbe, kind sendKind) bool {
	return probe.unlimited || pr.limiter.allow(now, kind, nil)
}

// startIndirectProbe asks other members to ping the node, and pings it on a stream, since a misconfigured network may drop its
// packets.
func (pr *prober) startIndirectProbe(now instant, probe *pendingProbe) {
	probe.indirectAt, probe.relaysDeferred = now, pr.isPeriodic(probe) && !probe.retried && pr.pinger.slowSendAllowance() > 0
	if !pr.allowSend(now, probe, sendIndirectProbe) {
		probe.streamSelfCheckOK = false // what was answered before does not count
		return
	}
	probe.retransmittedAt = now
	if probe.targetsMember() && !probe.relaysDeferred && pr.canProbeIndirectly(probe.target) {
		for _, relay := range pr.pickVerifiedFirst(pr.cfg.IndirectChecks, func(m *member) bool { return pr.canRelay(m, probe.target) }) {
			pr.sendPingReq(probe, relay)
		}
	}
	if !pr.cfg.DisableTcpPings && probe.node.PMax >= 3 && !probe.noFallback { // W60
		pr.sendFallbackPing(now, probe)
	}
	pr.scheduleRetransmits(now, probe, probe.deadline, maxRetransmits-probe.numDirectRetransmits())
}

// canRelay reports whether this node may ask m about a target. It may not ask a member that it is probing itself. A nack
// does not name its sender, so the nack of such a member could count as proof for an accusation of that same member.
func (pr *prober) canRelay(m, target *member) bool {
	return pr.isPeer(m) && m != target && (pr.round.probe == nil || m != pr.round.probe.target)
}

func (pr *prober) sendPingReq(probe *pendingProbe, relay *member) {
	self := pr.self.node
	wantsNack := relay.node.PMax >= 4
	if wantsNack {
		probe.numNacksExpected++
	}
	req := indirectPing{
		SeqNo: probe.seq, Target: probe.node.Addr, Port: probe.node.Port, Node: borrow(probe.node.Name), Nack: wantsNack,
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
func (pr *prober) sendFallbackPing(now instant, probe *pendingProbe) {
	const numSelfChecks = 2
	timeout := probe.deadline.sub(now)
	firstAttempt := pr.isPeriodic(probe) && !probe.retried // only its failure is logged as an error
	probe.fallbackSent, probe.streamSelfCheckOK = true, false
	pr.fx.openStream(streamTask{kind: streamFallbackPing, node: probe.node, seq: probe.seq, timeout: timeout, quiet: !firstAttempt})
	if !probe.targetsMember() || !probe.retried && !pr.health.packetsBlocked(now) {
		return
	}
	for _, m := range pr.pickVerifiedFirst(numSelfChecks, func(m *member) bool { return pr.isPeer(m) && m != probe.target && m.node.PMax >= 3 }) {
		pr.fx.openStream(streamTask{kind: streamFallbackPing, node: m.node, seq: pr.pinger.unusedSeq(), timeout: timeout, quiet: true, selfCheckFor: probe})
	}
}

// handleNack applies a message from a relay that could not reach the target either. The nack proves that packets reach
// this node and the others.
func (pr *prober) handleNack(now instant, n *nack) {
	if probe := pr.pinger.findProbe(n.SeqNo); probe != nil && probe.numNacks < probe.numNacksExpected {
		probe.numNacks++
		sentAt := max(probe.indirectAt, probe.sentAt) // the relays were asked after the target
		pr.health.recordAck(now, nil, sentAt, sentAt)
	}
}

// advanceProbe continues a question when one of its timers has expired, and reports whether the time for
// an ack is over.
func (pr *prober) advanceProbe(now instant, probe *pendingProbe) bool {
	switch {
	case now >= probe.deadline && now.sub(probe.deadline) > timerTolerance(pr.cfg):
		// This process did not run, and its answers may still be unread.
		probe.deadline = now.add(pr.cfg.ackTimeout())
		pr.timers.set(probe.deadline, &probe.pendingPing)
	case now >= probe.deadline:
		return true
	case probe.indirectAt == 0 && now >= probe.directDeadline && now < probe.adjustedDirectDeadline():
		pr.timers.set(probe.adjustedDirectDeadline(), &probe.pendingPing)
	case probe.indirectAt == 0 && now >= probe.directDeadline:
		pr.fx.log(pingTimedOut, probe.node.Name, probe.node.Address())
		if pr.canRetransmit(now, probe) {
			pr.retransmit(now, probe)
		}
		pr.startIndirectProbe(now, probe)
	case pr.canRetransmit(now, probe):
		pr.retransmit(now, probe)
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
func (pr *prober) resultOf(now instant, probe *pendingProbe) probeResult {
	switch {
	case probe.fallbackAcked:
		return probeAcked
	case !pr.needsSelfCheck(probe.target):
		return probeUnresponsive
	case !probe.relaysDeferred && pr.health.acks.hasAckBetween(probe.sentAt, probe.lastSentAt(), probe.target), probe.fallbackSent && probe.streamSelfCheckOK:
		return probeUnresponsive
	case probe.retried && pr.health.isAlone(now) && pr.transportProgressed(probe):
		return probeUnresponsive
	}
	return probeInconclusive
}

// transportProgressed reports whether the transport has taken a ping since q began, or has refused one since the last answer: one
// that dials takes longer for that than a question lasts. Otherwise it stands still, and this node has asked nobody.
func (pr *prober) transportProgressed(probe *pendingProbe) bool {
	return pr.pinger.hasSentSince(probe.startedAt) || pr.sendFailedAt > pr.health.acks.lastResponseAt()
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
