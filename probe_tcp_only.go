package memberlist

// This file is the core's side of hashicorp/memberlist's TCP fallback ping, which keeps a member alive
// on a network that drops its packets. It also tracks the members that ack only in that way.
// probe_tcp_fallback.go runs the stream.

// fallbackState is the part of a pendingProbe that concerns its TCP fallback ping.
type fallbackState struct {
	fallbackSent  bool // the target was also sent a TCP fallback ping
	fallbackAcked bool // the target acked the TCP fallback ping
}

// sendFallbackPing sends the TCP fallback ping to the probe's target.
//
// If packets are blocked or the probe is a retry, it also pings two other members over streams as a
// self-check: an ack from either shows that streams work. It pings two because one of them may be
// dead too. Unlike a relay, such a member may be the target of another probe, because an ack on a
// stream identifies its sender, and in a cluster of three there is no other choice.
func (pr *prober) sendFallbackPing(now instant, probe *pendingProbe) {
	timeout := probe.deadline.sub(now)
	// Only a failure in the first attempt of a periodic probe is logged as an error.
	firstAttempt := probe.kind == periodicProbe && !probe.retried
	probe.fallbackSent = true
	probe.streamSelfCheckOK = false
	pr.fx.openStream(streamTask{
		kind: streamFallbackPing, node: probe.node, seq: probe.seq, timeout: timeout, quiet: !firstAttempt,
	})
	withSelfCheck := probe.retried || pr.health.packetsBlocked(now)
	if !probe.targetsMember() || !withSelfCheck {
		return
	}
	eligible := func(m *member) bool { return pr.isPeer(m) && m != probe.target && m.node.PMax >= 3 }
	for _, m := range pr.pickPeers(numSelfChecks, eligible) {
		pr.fx.openStream(streamTask{
			kind: streamFallbackPing, node: m.node, seq: pr.pinger.unusedSeq(), timeout: timeout,
			quiet: true, selfCheckFor: probe,
		})
	}
}

// minTCPOnlyProbes is the number of consecutive probes that must be acked only over a stream before
// UDP counts as blocked. Packet loss alone often causes one such probe.
const minTCPOnlyProbes = 3

// noteTCPOnlyAck records that the target of a round has acked only the TCP fallback ping.
func (pr *prober) noteTCPOnlyAck(now instant, probe *pendingProbe) {
	pr.cluster.loss.record(false)
	probe.target.backOffRTT()
	pr.journal.observe(newObservation(now, ReasonOnlyStreams, probe.node.Name, ""))
	pr.numTCPOnlyProbes++
	d := probe.target.detectorState()
	d.numTCPOnlyProbes = min(d.numTCPOnlyProbes+1, minTCPOnlyProbes)
	pr.fx.log(udpBlocked, probe.node.Name, probe.node.Address())
}

// resetTCPOnlyProbes records that m has acked by packet.
func (pr *prober) resetTCPOnlyProbes(m *member) {
	pr.numTCPOnlyProbes = 0
	if d := m.detector; d != nil {
		d.numTCPOnlyProbes = 0
	}
}
