package memberlist

// This file implements this library's self-check. A failed probe counts against its target only if
// another node responded in the same period. Otherwise a node without connectivity would suspect
// every peer. A probe whose result is inconclusive is retried.

// selfCheckState is the part of a pendingProbe that its self-check and its retry use.
type selfCheckState struct {
	retried        bool // retryProbe has started another attempt
	relaysDeferred bool // sending is slow, so only the second attempt uses relays

	// streamSelfCheckOK is set if another member acked a stream ping that was sent at the same
	// moment, or if a host refused the connection.
	streamSelfCheckOK bool

	// hadDialCheckAck is set if a member acked a dial check during an earlier attempt.
	hadDialCheckAck bool
}

// probeResult is the outcome of a probe that has reached its deadline without an ack by packet.
type probeResult uint8

const (
	probeInconclusive probeResult = iota // no ack, but the local node may be at fault
	probeAcked                           // the target acked the TCP fallback ping
	probeUnresponsive                    // no ack, and the target is held responsible
)

// resultOf evaluates a probe that has reached its deadline, and applies the self-check.
func (pr *prober) resultOf(now instant, probe *pendingProbe) probeResult {
	switch {
	case probe.fallbackAcked:
		return probeAcked
	case pr.policy.mayBeCongested(now, probe.target):
		// The suspect still responds on streams, so its ack may be stuck in its transport.
		return probeInconclusive
	case !pr.needsSelfCheck(probe.target):
		// Without a third node no self-check is possible, so none is required.
		return probeUnresponsive
	case !probe.relaysDeferred && pr.health.acks.hasAckBetween(probe.sentAt, probe.lastSentAt(), probe.target):
		// Another node has responded to a message sent between the first and the last ping to the
		// target. A later message proves nothing, because the network may have recovered by then.
		return probeUnresponsive
	case probe.fallbackSent && probe.streamSelfCheckOK, pr.policy.onlyTargetFailsDialChecks(probe):
		// If packets are blocked or held up in the transport, streams provide the same evidence.
		return probeUnresponsive
	case probe.retried && pr.health.isAlone(now) && pr.policy.transportProgressed(probe.startedAt):
		// The local node may be the only survivor, so after a retry it does without the self-check.
		return probeUnresponsive
	}
	return probeInconclusive
}

// needsSelfCheck reports whether accusing m requires a third node's proof that the local node has
// connectivity. It does whenever there is a third member.
func (pr *prober) needsSelfCheck(m *member) bool {
	return pr.numOthers(m) > 0
}

// retryProbe starts another attempt of a probe whose result was inconclusive, or of the probe of a
// suspect before the suspicion's deadline. Responses to earlier attempts are not enough to pass the
// self-check of this one.
//
// It also pings two other members. Their acks show that the local node can send and receive, even if
// the relays do not send nacks. It pings two because one of them may be dead. These three pings are
// the least that can lead to a result, so they normally need no budget of their own: a round is retried
// only once, and the caller has paid for the retry of a final probe.
func (pr *prober) retryProbe(now instant, probe *pendingProbe) {
	probe.retried = true
	probe.hadDialCheckAck = pr.policy.hasDialCheckAckSince(probe.startedAt)
	probe.sentAt = now
	pr.setDeadline(probe, pr.retryDeadline(now))
	mayPing := pr.policy.isRetryFree(probe) || pr.allowSend(now, probe, sendProbeAttempt)
	if mayPing && pr.canResend(probe) {
		pr.resend(now, probe)
	}
	pr.startIndirectProbe(now, probe)
	if !mayPing {
		return
	}
	isOther := func(m *member) bool { return pr.isPeer(m) && m != probe.target }
	for _, m := range pr.pickPeers(numSelfChecks, isOther) {
		pr.pinger.pingMemberUntil(now, m, selfCheckPing{}, pr.policy.selfCheckDeadline(now, probe))
	}
}

// retryDeadline returns until when an unresponsive member may ack if it is probed again now.
func (pr *prober) retryDeadline(now instant) instant {
	return now.add(pr.cfg.retryTimeout() + max(pr.policy.extraWait(), pr.health.delayAllowance(now)))
}

// setDeadline gives a probe a new deadline, which a stall can extend once.
func (pr *prober) setDeadline(probe *pendingProbe, deadline instant) {
	probe.extended = false
	probe.deadline = deadline
	pr.timers.set(deadline, &probe.pendingPing)
}

// numSelfChecks is the number of other members that a self-check pings.
const numSelfChecks = 2

// selfCheckPing is the purpose of a ping whose ack only shows that the local node has connectivity.
type selfCheckPing struct{}
