package memberlist

import (
	"net/netip"
	"time"
)

// question asks a node whether it is alive: by packet, with repeats, through relays, and on a stream. There are three
// kinds: the probe of a round (prober.round.ping), the question to a suspect (suspicion.question), and those of an address
// check (question.owner), which go to an address and not to a member. unanswered and ack say what follows for each.
//
// A node that does not answer is silent only if others have answered what they were asked at the same time. If nobody
// did, the fault may be here, and the result is unclear: then the node is asked again.
type question struct {
	pendingPing
	probeOptions
	msg   []byte // the ping, for sending it again
	owner any    // lets core route the result of a probe of an address; the prober does not read it

	began  instant
	direct instant // until then only the node itself is asked
	due    instant // until then it may answer
	wide   instant // when relays and a stream were asked; 0 = not yet
	again  bool    // it has been asked again (askAgain)
	unsent bool    // the ping could not be sent
	spared bool    // sending is slow, so relays are asked only with the second try

	nacksWanted int
	nacks       int

	streamed       bool // it was asked on a stream as well
	streamAnswered bool // it answered there
	streamsWork    bool // another member, which was asked on a stream at the same moment, did, or a machine refused
}

// probeOptions adjusts a single probe. Probes of members use the zero value.
type probeOptions struct {
	unlimited  bool // the limiter does not apply to retransmissions and the TCP fallback ping
	noFallback bool // no TCP fallback ping is sent
}

// targetsMember reports whether q probes a member rather than a bare address. Only the probe of a
// member carries broadcasts, uses relays, and checks the local node's own connectivity.
func (q *question) targetsMember() bool { return q.m != nil }

// outcome is the result of a question.
type outcome uint8

const (
	unclear outcome = iota
	answered
	silent
)

// ask asks a node. Until direct only the node itself is asked, then others as well. The node may answer until due. A
// suspect receives the suspicion with the ping, so that it can refute at once (Lifeguard §IV-C, "buddy system").
// The packet to another member may also contain broadcasts.
func (pr *prober) ask(now instant, q *question, direct, due instant) {
	pr.pinger.register(now, &q.pendingPing, q)
	p := outPacket{to: toNode(q.node), urgent: urgentProbe, seq: q.seq}
	if q.targetsMember() && q.m.state() == StateSuspect {
		q.msg = pr.pinger.messageWithSuspicion(q.seq, q.m)
	} else {
		q.msg = pr.pinger.message(q.seq, q.node.Name)
		if q.targetsMember() {
			p.piggyback, p.to.node = true, nil // W25: a plain ping carries no checksum
		}
	}
	p.msg = q.msg
	pr.fx.send(p)
	q.began, q.direct, q.due = now, direct, due
	pr.timers.set(due, &q.pendingPing)
	if direct > now {
		pr.timers.set(direct, &q.pendingPing)
		pr.setRepeats(now, q, direct, q.repeatsWhileDirect())
		return
	}
	pr.askWidely(now, q)
}

// askAgain repeats a question whose result was unclear, or the one to a suspect before its deadline. What was answered
// before does not count. It also pings two other members, if the budget permits. Their answers show that this node can
// send and receive, even if the relays send no nacks. One of them may be dead.
func (pr *prober) askAgain(now instant, q *question) {
	q.again, q.sent, q.due = true, now, now.add(pr.cfg.questionTime()+pr.pinger.sendingTime())
	pr.timers.set(q.due, &q.pendingPing)
	pr.repeat(now, q)
	pr.askWidely(now, q)
	for _, m := range pr.chooseAnswered(2, func(m *member) bool { return pr.isPeer(m) && m != q.m }) {
		if pr.mayAsk(now, q, pingAgain) {
			pr.pinger.pingMember(now, m, nil)
		}
	}
}

// allRepeats is how often an unanswered ping is repeated, before and after others are asked.
const allRepeats = 4

// repeatsWhileDirect returns how many of the allRepeats retransmissions precede the indirect probe.
// The probe of a bare address does not use relays, so most of its retransmissions come early.
func (q *question) repeatsWhileDirect() int {
	if q.targetsMember() {
		return 1
	}
	return 3
}

// setRepeats sets the times at which an unanswered ping is repeated, at equal distances. So the loss of a packet costs
// a few more packets, and not a suspicion that spreads through the whole cluster.
func (pr *prober) setRepeats(now instant, q *question, until instant, repeats int) {
	for i := range repeats {
		pr.timers.set(now.add(until.sub(now)*time.Duration(i+1)/time.Duration(repeats+1)), &q.pendingPing)
	}
}

// answersLate reports whether the last answer of m to a probe came only after a repeat. Then its silence by packet shows
// little, and a second node with its name that answers sooner must not take its place before it was asked on a stream.
func (m *member) answersLate() bool { return m.detectorView().unmeasured > 0 }

// bearsRepeats reports whether further pings do no harm. They may if sending is slow, or in the probe of a member of a mixed
// cluster that has been slow to answer.
func (pr *prober) bearsRepeats(now instant, q *question) bool {
	isSlow := pr.isPeriodic(q) && (q.m.answersLate() || time.Duration(q.m.contact.srtt) > pr.cfg.slowTime())
	return pr.pinger.sendingTime() == 0 && (!isSlow || pr.cluster.allCompare(now))
}

// bearsRelays reports whether others may be asked to ping m. If sending is slow, m must have shown that it runs this library.
func (pr *prober) bearsRelays(m *member) bool {
	return pr.pinger.sendingTime() == 0 || m.detectorView().sentDigest
}

// repeat sends the ping again, unless the first one has not left: the second would only wait behind it.
func (pr *prober) repeat(now instant, q *question) {
	if q.unsent || !pr.pinger.hasSentSince(q.began) || !pr.mayAsk(now, q, pingAgain) {
		return
	}
	q.repeated, q.repeatedAt = true, now
	to := toNode(q.node)
	to.node = nil
	pr.fx.send(outPacket{to: to, msg: q.msg, urgent: urgentProbe})
}

// mayAsk reports whether the limiter allows a further send for q, and counts the send if so.
func (pr *prober) mayAsk(now instant, q *question, what errand) bool {
	return q.unlimited || pr.limiter.may(now, what, nil)
}

// askWidely asks other members to ping the node, and pings it on a stream, since a misconfigured network may drop its
// packets.
func (pr *prober) askWidely(now instant, q *question) {
	q.wide, q.spared = now, pr.isPeriodic(q) && !q.again && pr.pinger.sendingTime() > 0
	if !pr.mayAsk(now, q, askOthers) {
		q.streamsWork = false // what was answered before does not count
		return
	}
	q.repeatedAt = now
	if q.targetsMember() && !q.spared && pr.bearsRelays(q.m) {
		for _, r := range pr.chooseAnswered(pr.cfg.IndirectChecks, func(m *member) bool { return pr.mayHelp(m, q.m) }) {
			pr.askRelay(q, r)
		}
	}
	if !pr.cfg.DisableTcpPings && q.node.PMax >= 3 && !q.noFallback { // W60
		pr.askByStream(now, q)
	}
	pr.setRepeats(now, q, q.due, allRepeats-q.repeatsWhileDirect())
}

// mayHelp reports whether this node may ask m about a target. It may not ask a member that it is probing itself. A nack
// does not name its sender, so the nack of such a member could count as proof for an accusation of that same member.
func (pr *prober) mayHelp(m, target *member) bool {
	return pr.isPeer(m) && m != target && (pr.round.ping == nil || m != pr.round.ping.m)
}

func (pr *prober) askRelay(q *question, r *member) {
	me := pr.self.node
	wantsNack := r.node.PMax >= 4
	if wantsNack {
		q.nacksWanted++
	}
	ind := indirectPing{
		SeqNo: q.seq, Target: q.node.Addr, Port: q.node.Port, Node: borrow(q.node.Name), Nack: wantsNack,
		SourceAddr: me.Addr, SourcePort: me.Port, SourceNode: borrow(me.Name),
	}
	to := toNode(r.node)
	to.node = nil
	pr.fx.send(outPacket{
		to: to, msg: ind.appendTo(nil), piggyback: true, urgent: urgentProbe,
	})
}

// askByStream pings the node on a stream. If packets get no answers, or the question is asked again, it also asks two
// other members on streams: an answer of theirs shows that streams work. One of them may also be dead. A member that is
// being probed may be asked too, since an answer on a stream shows from whom it is. In a cluster of three there is no
// other.
func (pr *prober) askByStream(now instant, q *question) {
	const others = 2
	timeout := q.due.sub(now)
	firstOfProbe := pr.isPeriodic(q) && !q.again // only its failure is logged as an error
	q.streamed, q.streamsWork = true, false
	pr.fx.openStream(streamTask{kind: streamProbe, node: q.node, seq: q.seq, timeout: timeout, quiet: !firstOfProbe})
	if !q.targetsMember() || !q.again && !pr.health.packetsFail(now) {
		return
	}
	for _, m := range pr.chooseAnswered(others, func(m *member) bool { return pr.isPeer(m) && m != q.m && m.node.PMax >= 3 }) {
		pr.fx.openStream(streamTask{kind: streamProbe, node: m.node, seq: pr.pinger.unusedSeq(), timeout: timeout, quiet: true, checkFor: q})
	}
}

// nack applies a message from a relay that could not reach the target either. The nack proves that packets reach
// this node and the others.
func (pr *prober) nack(now instant, n *nack) {
	if q := pr.pinger.questionOf(n.SeqNo); q != nil && q.nacks < q.nacksWanted {
		q.nacks++
		asked := max(q.wide, q.sent) // the relays were asked after the target
		pr.health.answerReceived(now, nil, asked, asked)
	}
}

// questionTimedOut continues a question when one of its timers has expired, and reports whether the time for
// an ack is over.
func (pr *prober) questionTimedOut(now instant, q *question) bool {
	switch {
	case now >= q.due && now.sub(q.due) > timerTolerance(pr.cfg):
		// This process did not run, and its answers may still be unread.
		q.due = now.add(pr.cfg.answerTime())
		pr.timers.set(q.due, &q.pendingPing)
	case now >= q.due:
		return true
	case q.wide == 0 && now >= q.direct && now < q.directFromSending():
		pr.timers.set(q.directFromSending(), &q.pendingPing)
	case q.wide == 0 && now >= q.direct:
		pr.fx.log(pingUnanswered, q.node.Name, q.node.Address())
		if pr.bearsRepeats(now, q) {
			pr.repeat(now, q)
		}
		pr.askWidely(now, q)
	case pr.bearsRepeats(now, q):
		pr.repeat(now, q)
	}
	return false
}

// directFromSending returns q.direct, later by the time that the transport took to send the ping.
func (q *question) directFromSending() instant {
	return q.direct.add(q.sent.sub(q.began).Truncate(time.Millisecond))
}

// outcomeOf returns the result of a question whose time is over. A member is silent if another one has answered
// something that was sent no earlier than the first ping to it, and no later than the last: the network may have begun
// to work again in between. If packets are blocked, the same is true of streams. Without a third node no such
// proof is possible.
func (pr *prober) outcomeOf(now instant, q *question) outcome {
	switch {
	case q.streamAnswered:
		return answered
	case !pr.needsProof(q.m):
		return silent
	case !q.spared && pr.health.answers.between(q.sent, q.lastAsked(), q.m), q.streamed && q.streamsWork:
		return silent
	case q.again && pr.health.isAlone(now) && pr.sendingMoves(q):
		return silent
	}
	return unclear
}

// sendingMoves reports whether the transport has taken a ping since q began, or has refused one since the last answer: one
// that dials takes longer for that than a question lasts. Otherwise it stands still, and this node has asked nobody.
func (pr *prober) sendingMoves(q *question) bool {
	return pr.pinger.hasSentSince(q.began) || pr.lastRefused > pr.health.answers.lastOfAll()
}

// needsProof reports whether a silent member may only be accused if another node proves that this one can hear.
func (pr *prober) needsProof(m *member) bool {
	return pr.othersThan(m) > 0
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
		rl.fx.metrics.relaysRefused++
		return
	}
	rl.relays.add(request.source, 1)
	p := &relayedPing{request: request}
	rl.pinger.register(now, &p.pendingPing, p)
	rl.timers.set(now.add(rl.cfg.nackTimeout()), &p.pendingPing)
	rl.fx.send(outPacket{
		to: target, msg: rl.pinger.message(p.seq, target.name), piggyback: rl.isMemberAt(borrow(target.name), target), urgent: urgentReply, seq: p.seq,
	})
}

// handleAck passes the answer on.
func (rl *relayer) handleAck(now instant, p *relayedPing) {
	rl.relays.add(p.request.source, -1)
	reply := ack{SeqNo: p.request.seq}
	rl.replyTo(p.request.requester, reply.appendTo(nil))
}

// handleTimeout sends the nack, early enough to arrive before the requester's probe ends, and then waits a little
// longer for a late answer.
func (rl *relayer) handleTimeout(now instant, p *relayedPing) {
	if p.request.wantsNack && !p.nackSent {
		p.nackSent = true
		n := nack{SeqNo: p.request.seq}
		rl.replyTo(p.request.requester, n.appendTo(nil))
		rl.timers.set(now.add(rl.cfg.answerTime()-rl.cfg.nackTimeout()), &p.pendingPing)
		return
	}
	rl.relays.add(p.request.source, -1)
	rl.pinger.forget(&p.pendingPing)
}

// nackTimeout is how long a relay waits before it sends a nack. The requester's round usually ends one
// ProbeTimeout after it asked, so a nack after a full ProbeTimeout, as in v0.7.0, comes too late.
func (cfg *Config) nackTimeout() time.Duration { return cfg.answerTime() * 4 / 5 }

// replyTo sends a message to a node that asked for it.
func (rl *relayer) replyTo(to destination, msg []byte) {
	rl.fx.send(outPacket{to: to, msg: msg, piggyback: rl.isMemberAt(borrow(to.name), to), urgent: urgentReply})
}
