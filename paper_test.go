package memberlist

// This file specifies the protocol, with one test for each rule of these papers, in their order:
//
//   - Das, Gupta and Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group
//     Membership Protocol", 2002.
//   - Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness for More Accurate Failure
//     Detection", 2018.
//
// Each comment states a rule, and then any deliberate difference from the paper. The extensions of
// this library are described in docs/reference/protocol.md, and tested next to their source.
//
// Most tests drive the core of one node, named "me", with a manual clock. They use the LAN preset,
// in which ProbeInterval is 1 s and ProbeTimeout is 500 ms. The notation is:
//
//	"suspect@7"         the local record of a node: its state and its incarnation
//	"suspect x@7 by a"  a message in which a accuses incarnation 7 of x
//	"r: ping x"         a packet: its recipient and its messages

import (
	"fmt"
	"log/slog"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// SWIM: the failure detector.

// In each protocol period (ProbeInterval), a node probes one member by sending it a ping. The load
// on a node therefore does not grow with the cluster.
func TestPaperProbeLoadIsOnePingPerPeriod(t *testing.T) {
	for _, numPeers := range []int{1, 10, 100} {
		c := newTestCore(t)
		c.addMembers(nodeNames("n", numPeers)...)
		c.start(c.now)
		pings := c.advanceAndSend(time.Minute, c.respondExcept())
		require.InDelta(t, 60, len(pings), 1, "%d peers", numPeers)
	}
}

// A node responds to a ping with an ack, which repeats the ping's sequence number.
func TestPaperPingIsAcked(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", noPeriodicTasks)
		peer := c.addFakePeer("p", nil)
		peer.send(m, (&ping{SeqNo: 42, Node: borrow("n1")}).appendTo(nil))
		synctest.Wait()
		require.Equal(t, []uint32{42}, peer.ackedSeqNos())
	})
}

// An ack ends the probe, so a healthy member costs only a ping and an ack.
func TestPaperProbeEndsWithAck(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "r")
	c.receiveAck(c.startProbeOf("x"))
	c.advance(time.Minute)
	require.Equal(t, []string{"x: ping x"}, c.takePackets())
	require.Equal(t, "alive@1", c.view("x"))
}

// If no ack arrives within ProbeTimeout, the node sends a ping-req to k random members
// (IndirectChecks). These relays can reach the target even if the direct path is broken.
//
// This library also retransmits the ping, and sends a TCP fallback ping.
func TestPaperIndirectProbeFollowsTimeout(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "r1", "r2", "r3", "r4", "r5")
	c.startProbeOf("x")
	c.advance(c.cfg.ProbeTimeout - 1)
	require.Empty(t, c.takeTargets("indirect ping x nack"))
	c.advance(1)
	requireLen(t, c.takeTargets("indirect ping x nack"), c.cfg.IndirectChecks)
}

// A relay that receives a ping-req, here from y about x, sends its own ping to the target.
func TestPaperPingReqRelayPingsUnderOwnName(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "y")
	c.relayer.handlePingReq(c.now, relayTarget, relayRequest{seq: 42, requester: relayRequester, wantsNack: true})
	requireLen(t, c.fx.packets, 1)
	p := c.fx.packets[0]
	require.Equal(t, relayTarget, p.to)
	require.True(t, p.piggyback)
	var sent ping
	err := sent.decode(p.msg[1:])
	require.NoError(t, err)
	require.Equal(t, ping{
		SeqNo: p.seq, Node: borrow("x"), SourceAddr: addrOfTestNode("me"), SourcePort: 7946, SourceNode: borrow("me"),
	}, sent)
	require.NotEqual(t, uint32(42), p.seq, "the relay uses its own sequence number")
}

// The relay forwards the target's ack to the requester.
func TestPaperPingReqForwardsAckWithRequesterSeqNo(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "y")
	c.relayer.handlePingReq(c.now, relayTarget, relayRequest{seq: 42, requester: relayRequester, wantsNack: true})
	seq := c.fx.packets[0].seq
	c.discardOutput()
	c.advance(100 * time.Millisecond)
	c.handleAck(c.now, &ack{SeqNo: seq, Payload: []byte("of the target")}, c.now)
	requireLen(t, c.fx.packets, 1)
	p := c.fx.packets[0]
	require.Equal(t, relayRequester, p.to)
	require.True(t, p.piggyback)
	require.Equal(t, (&ack{SeqNo: 42}).appendTo(nil), p.msg, "the forwarded ack has no payload")
	require.Zero(t, c.relayer.relays.used)
	c.discardOutput()
	c.handleAck(c.now, &ack{SeqNo: seq}, c.now)
	c.advance(time.Minute)
	require.Empty(t, c.fx.packets, "the relay sends neither a second ack nor a nack")
}

// The probe succeeds if any ack, direct or forwarded, arrives before the protocol period ends.
func TestPaperProbeSucceedsOnAnyAckBeforeDeadline(t *testing.T) {
	c := coreInIndirectProbe(t, func(c *testCore) { c.addMembers("r") })
	c.health.score = 2
	c.advance(499 * time.Millisecond)
	c.receiveAck(c.prober.round.probe)
	require.Equal(t, 1, c.health.score)
	require.Empty(t, c.fx.rtts, "the PingDelegate is not notified")
	require.Zero(t, srttOf(c.find("x")), "the ack does not yield an RTT sample")
	c.advance(time.Minute)
	require.Equal(t, "alive@1", c.view("x"))
}

// The sequence number ties an ack to one protocol period. An ack from an earlier period does not
// show that the target is still alive.
//
// This library draws sequence numbers at random, so that an outsider cannot guess them.
func TestPaperProbeIgnoresAckOfEarlierPeriod(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	earlier := c.startProbeOf("x")
	c.receiveAck(earlier)
	c.startProbeOf("x")
	c.receiveAck(earlier)
	c.advance(c.cfg.ProbeInterval)
	require.Equal(t, "suspect@1", c.view("x"))
}

// SWIM: dynamic membership.

// A node that learns of a member's failure or leave removes the member, whether it was alive or
// suspect, and spreads the update.
//
// SWIM's confirm message is called a dead message here. A leave is a dead message that a node sends
// about itself.
//
// This library departs from the paper if the member has not been suspect for half of the minimum
// suspicion timeout. It then holds a peer's dead message for one probe, so that the member can
// refute.
func TestPaperDeadMessageMarksNodeDeadOrLeft(t *testing.T) {
	for desc, tc := range map[string]struct {
		from       string
		suspectFor time.Duration // 0 for a member that is alive
		heldFor    time.Duration
		want       string
	}{
		"death of a suspect":        {from: "a", suspectFor: 2 * time.Second, want: "dead@7"},
		"death of a recent suspect": {from: "a", suspectFor: 2*time.Second - 1, heldFor: 500 * time.Millisecond, want: "dead@7"},
		"death of an alive member":  {from: "a", heldFor: 500 * time.Millisecond, want: "dead@7"},
		"leave of a recent suspect": {from: "x", suspectFor: time.Millisecond, want: "left@7"},
		"leave of an alive member":  {from: "x", want: "left@7"},
	} {
		t.Run(desc, func(t *testing.T) {
			c := newTestCore(t)
			c.addMembers("x")
			if tc.suspectFor > 0 {
				c.receiveSuspect("x", 1, "a")
				c.advance(tc.suspectFor)
			}
			c.discardOutput()
			c.receiveDead("x", 7, tc.from)
			if tc.heldFor > 0 {
				c.advance(tc.heldFor - 1)
				require.Equal(t, "suspect@7", c.view("x"))
				require.Empty(t, c.takeEvents())
				require.Equal(t, []string{"suspect x@7 by a"}, c.takeBroadcasts())
				c.discardOutput()
				c.advance(1)
			}
			require.Equal(t, tc.want, c.view("x"))
			require.Equal(t, []string{"leave x"}, c.takeEvents())
			require.Equal(t, []string{"dead x@7 by " + tc.from}, c.takeBroadcasts())
			require.Equal(t, metricCounts{
				counts: [numCounters]int{deadMessages: 1, deaths: map[string]int{"a": 1}[tc.from]},
			}, c.fx.metrics)
			require.Equal(t, c.now, c.find("x").stateChangedAt)
			c.discardOutput()
			c.advance(time.Hour)
			require.Empty(t, c.takeEvents(), "the suspicion has ended")
		})
	}
}

// A node that learns of a new member adds the member, and spreads the update.
//
// In this library, the new member itself gets the member list from a push/pull with a seed.
func TestPaperAliveAddsUnknownNode(t *testing.T) {
	c := newTestCore(t)
	c.receiveAlive("x", 5, withMeta("m"))
	require.Equal(t, "alive@5", c.view("x"))
	require.Equal(t, []string{"join x"}, c.takeEvents())
	require.Equal(t, []string{"alive x@5"}, c.takeBroadcasts())
	require.Equal(t, 1, c.fx.metrics.counts[aliveMessages])
	n := c.find("x").node
	require.Equal(t, addrOfTestNode("x"), n.Addr)
	require.Equal(t, "m", string(n.Meta))
	require.Equal(t, [6]byte(testVersions()), n.versions())
	require.Equal(t, c.now, c.find("x").stateChangedAt)
}

// SWIM: infection-style dissemination.

// Updates are piggybacked on pings, ping-reqs and acks, and each recipient passes them on in the
// same way. They reach the whole cluster without multicast or packets of their own.
//
// For speed, this library also has gossip rounds and state exchanges, which this test disables.
func TestPaperGossipSpreadsByPiggybacking(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes := c.grow(5, noPushPull, func(cfg *Config) { cfg.GossipInterval = 0 })
		newcomer := c.addFakePeer("x", nil)
		newcomer.announceTo(nodes[0])
		for _, m := range nodes {
			waitUntil(t, time.Minute, "x is a member", func() bool { return m.Member("x") != nil })
		}
	})
}

// Each node sends an update λ log n times in a cluster of n nodes, which is enough to reach every
// member with high probability. λ is RetransmitMult, which is 4 in the LAN preset.
//
// This library raises the limit in small clusters, and stops early if peers echo the update.
func TestPaperGossipStopsAtRetransmitLimit(t *testing.T) {
	for numPeers, limit := range map[int]int{2: 4, 100: 12, 1000: 16} {
		c := newTestCore(t)
		c.addMembers(nodeNames("n", numPeers)...)
		c.receiveAlive("n000", 2)
		for range limit {
			requireLen(t, c.updateQueue().GetBroadcasts(0, 1400), 1, "%d peers", numPeers)
		}
		require.Empty(t, c.takeBroadcasts(), "%d peers", numPeers)
	}
}

// If not all updates fit into a packet, the updates that have been sent least often go first, so
// that a backlog does not hold up a new update.
//
// This library breaks ties by length, and then in favor of the newer update.
func TestPaperQueueOrdersByTransmitsLengthAndAge(t *testing.T) {
	q := newTestQueue(10, 4)
	for _, s := range []string{"old", "older!", "new", "longest.."} {
		q.QueueBroadcast(newPlain(s))
	}
	require.Equal(t, []string{"longest..", "older!", "new", "old"}, drawStrings(q, 0, 100))
	q.QueueBroadcast(newPlain("late"))
	q.QueueBroadcast(newPlain("own"))
	require.Equal(t, []string{"late", "own", "longest..", "older!", "new", "old"}, drawStrings(q, 0, 100),
		"fewest transmissions first")
	require.Equal(t, []string{"late", "own", "longest..", "older!", "new", "old"}, drawStrings(q, 0, 100))
	require.Equal(t, []string{"late"}, drawStrings(q, 0, 6), "no other message fits into the remaining space")
	require.Equal(t, []string{"own", "new"}, drawStrings(q, 0, 6),
		"new and late were both sent three times, but late does not fit into the remaining space")
}

// SWIM: suspicion.

// A target that has not acked by the end of the protocol period may only be slow. The node marks it
// as a suspect instead of removing it, and spreads a suspect message.
//
// If there is a third member, this library first requires evidence that the local node has
// connectivity (the self-check).
func TestPaperProbeFailureStartsSuspicion(t *testing.T) {
	c := coreInIndirectProbe(t, func(c *testCore) { c.receiveAlive("x", 7) })
	c.discardOutput()
	c.advance(500*time.Millisecond - 1)
	require.Equal(t, "alive@7", c.view("x"))
	c.advance(1)
	require.Equal(t, "suspect@7", c.view("x"))
	require.Equal(t, []string{"me"}, c.find("x").suspicion().accusers)
	require.Equal(t, []string{"suspect x@7 by me"}, c.takeBroadcasts())
	require.Equal(t, []string{"Suspect x has failed, no acks received"}, c.takeLogs(slog.LevelInfo))
}

// A node that receives a suspect message suspects the member too, and spreads the message.
//
// This library makes an exception for accusers that may have been isolated.
func TestPaperSuspicionStartsOnSuspectMessage(t *testing.T) {
	for _, incarnation := range []uint32{1, 99} {
		c := newTestCore(t)
		c.addMembers("x", "a", "b")
		c.advance(time.Millisecond)
		c.receiveSuspect("x", incarnation, "a")
		require.Equal(t, fmt.Sprintf("suspect@%d", incarnation), c.view("x"))
		require.Empty(t, c.takeEvents())
		require.Equal(t, []string{fmt.Sprintf("suspect x@%d by a", incarnation)}, c.takeBroadcasts())
		require.Equal(t, metricCounts{counts: [numCounters]int{suspectMessages: 1}}, c.fx.metrics)
		m := c.find("x")
		require.Equal(t, c.now, m.stateChangedAt)
		require.Equal(t, []string{"a"}, m.suspicion().accusers)
		require.Equal(t, c.now.add(24*time.Second), m.suspicion().deadline(), "a cluster of 4 expects k = 2 confirmations")
		require.Equal(t, 4, c.table.numLive(), "a suspect is still a member")
	}
}

// A suspect remains a member, and is still chosen as a probe target.
func TestPaperProbeTargetsIncludeSuspects(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	c.receiveSuspect("x", 1, "a")
	require.Same(t, c.find("x"), c.startNextRound())
}

// In SWIM, a node that gets an ack from a suspect ends the suspicion and spreads an alive message.
//
// This library leaves that message to the suspect, which alone can raise its incarnation and has
// received the accusation with the ping. Only an ack to a probe that the suspicion itself started
// (the final probe) ends the suspicion, and only on the local node.
func TestPaperSuspicionIsNotClearedByPeriodicProbe(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.openSuspicion("x", "a")
	c.receiveAck(c.startProbeOf("x"))
	require.Equal(t, "suspect@1", c.view("x"))
}

// If a suspicion times out, the node declares the suspect dead and spreads a dead message.
//
// This library first makes sure, with the final probe, that the suspect is still unresponsive.
func TestPaperSuspicionTimeoutDeclaresNodeDead(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.receiveSuspect("x", 3, "me")
	c.discardOutput()
	c.advanceAndSend(24*time.Second-1, c.respondExcept("x"))
	require.Equal(t, "suspect@3", c.view("x"))
	c.discardOutput()
	c.advance(1)
	require.Equal(t, "dead@3", c.view("x"))
	require.Equal(t, []string{"leave x"}, c.takeEvents())
	require.Equal(t, []string{"dead x@3 by me"}, c.takeBroadcasts())
	require.Equal(t, metricCounts{counts: [numCounters]int{deaths: 1, deadMessages: 1, suspicionsDegraded: 1}}, c.fx.metrics)
	require.Equal(t, []string{"Marking x as failed, suspect timeout reached (0 peer confirmations)"}, c.takeLogs(slog.LevelInfo))
}

// SWIM: incarnation numbers.

// Every update carries an incarnation of the node that it is about, which orders the updates. A
// node that learns that it is suspected refutes the suspicion: it raises its incarnation, and
// spreads an alive message.
//
// In this library, incarnations start at 1 instead of 0, and also rise when the metadata changes.
func TestPaperRefutationOfSuspectMessage(t *testing.T) {
	for _, tc := range []struct{ accusation, refuted uint32 }{{1, 2}, {40, 41}, {1 + incarnationWindow, 2 + incarnationWindow}} {
		c := newTestCore(t)
		c.receiveSuspect("me", tc.accusation, "a")
		require.Equal(t, fmt.Sprintf("alive@%d", tc.refuted), c.view("me"))
		require.Equal(t, []string{fmt.Sprintf("alive me@%d", tc.refuted)}, c.takeBroadcasts())
		require.Empty(t, c.takeEvents())
		require.Equal(t, 1, c.health.score)
		require.Equal(t, metricCounts{
			counts: [numCounters]int{refutations: 1}, healthScore: 1, healthChanged: true,
		}, c.fx.metrics,
			"a refuted message is not counted as a suspicion")
		require.Equal(t, []string{"Refuting a suspect message (from: a)"}, c.takeLogs(slog.LevelWarn))
	}
}

// An alive message overrides a suspicion only if its incarnation is higher.
func TestPaperRefutationEndsSuspicion(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	c.receiveSuspect("x", 1, "a")
	c.discardOutput()
	c.receiveAlive("x", 1)
	require.Equal(t, "suspect@1", c.view("x"), "a refutation needs a newer incarnation")
	c.receiveAlive("x", 2)
	require.Equal(t, "alive@2", c.view("x"))
	require.Empty(t, c.takeEvents(), "a change from suspect to alive does not emit an event")
	require.Equal(t, []string{"alive x@2"}, c.takeBroadcasts())
	c.advance(time.Hour)
	require.Equal(t, "alive@2", c.view("x"), "the old deadline has no effect")
}

// An alive message overrides another alive message only if its incarnation is higher. A node does
// not spread an update that changes nothing, so every update eventually stops circulating.
func TestPaperAliveIsIgnoredUnlessNewer(t *testing.T) {
	for _, incarnation := range []uint32{0, 4, 5} {
		c := newTestCore(t)
		c.receiveAlive("x", 5, withMeta("m"))
		c.discardOutput()
		c.receiveAlive("x", incarnation, withMeta("other"))
		require.Equal(t, "alive@5", c.view("x"))
		require.Empty(t, c.takeEvents())
		require.Empty(t, c.takeBroadcasts())
		require.Zero(t, c.fx.metrics)
		require.Equal(t, "m", string(c.find("x").node.Meta))
	}
}

// A suspect message overrides a suspicion with a lower incarnation, so a refutation has to exceed
// the highest accusation, whatever the order of arrival.
func TestPaperSuspicionConfirmationRaisesIncarnation(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.receiveSuspect("x", 1, "a")
	c.receiveSuspect("x", 3, "b")
	require.Equal(t, "suspect@3", c.view("x"))
	c.receiveAlive("x", 3)
	require.Equal(t, "suspect@3", c.view("x"))
	c.receiveAlive("x", 4)
	require.Equal(t, "alive@4", c.view("x"))
}

// A suspect message does not override a higher incarnation, because it has already been refuted.
//
// In SWIM, a dead message overrides every incarnation. This library ignores an outdated one too.
func TestPaperAccusationWithOldIncarnationIsIgnored(t *testing.T) {
	c := newTestCore(t)
	c.receiveAlive("x", 5)
	c.discardOutput()
	c.receiveSuspect("x", 4, "a")
	c.receiveDead("x", 4, "a")
	c.receiveDead("x", 4, "x")
	require.Equal(t, "alive@5", c.view("x"))
	require.Empty(t, c.takeEvents())
	require.Empty(t, c.takeBroadcasts())
}

// In SWIM, a death is final: no alive message overrides it.
//
// In this library, an alive message with a higher incarnation does, so that a node can return under
// the same name after a restart or a false positive.
func TestPaperAliveRevivesGoneNode(t *testing.T) {
	for _, from := range []string{"a", "x"} {
		c := newTestCore(t)
		c.addMembers("x")
		c.receiveDeadAndWait("x", 1, from)
		c.discardOutput()
		c.receiveAlive("x", 1)
		require.Empty(t, c.takeEvents(), "the node needs a newer incarnation to return")
		c.receiveAlive("x", 2)
		require.Equal(t, "alive@2", c.view("x"))
		require.Equal(t, []string{"join x"}, c.takeEvents())
	}
}

// SWIM: round-robin target selection.

// Random targets could leave a failed member unprobed for any length of time. In SWIM, each node
// therefore walks a shuffled list, and probes each of n members at least every 2n - 1 periods.
//
// This library coordinates the order across the cluster instead. While clocks and views agree, each
// member is probed once in every period, and the nodes take turns to probe it.
func TestPaperProbeScheduleCoversEachMemberPerInterval(t *testing.T) {
	names := nodeNames("n", 24)
	seen := recordProbes(t, names, 60*time.Second, sameClock)
	requireLen(t, seen, len(names))
	require.Less(t, longestProbeGap(seen), 1500*time.Millisecond)
	for name, probes := range seen {
		require.InDelta(t, 60, len(probes), 3)
		by := map[string]bool{}
		for _, p := range probes {
			by[p.by] = true
		}
		require.Greater(t, len(by), len(names)/2, "the nodes take turns to probe %s", name)
	}
}

// Lifeguard: local health aware probe.

// A relay that gets no ack within 80% of ProbeTimeout sends a nack, in time for the end of the
// requester's probe. A requester that receives neither acks nor nacks may itself be at fault.
func TestPaperPingReqSendsOneNackIfRequested(t *testing.T) {
	for _, requested := range []bool{true, false} {
		c := newTestCore(t)
		c.addMembers("x", "y")
		c.relayer.handlePingReq(c.now, relayTarget, relayRequest{seq: 42, requester: relayRequester, wantsNack: requested})
		seq := c.fx.packets[0].seq
		c.discardOutput()
		c.advance(400*time.Millisecond - 1)
		require.Empty(t, c.fx.packets)
		c.advance(1)
		if requested {
			requireLen(t, c.fx.packets, 1)
			p := c.fx.packets[0]
			require.Equal(t, relayRequester, p.to)
			require.True(t, p.piggyback)
			require.Equal(t, (&nack{SeqNo: 42}).appendTo(nil), p.msg)
		} else {
			require.Empty(t, c.fx.packets)
		}
		c.discardOutput()
		c.advance(time.Minute)
		c.handleAck(c.now, &ack{SeqNo: seq}, c.now) // too late
		require.Empty(t, c.fx.packets)
		require.Zero(t, c.relayer.relays.used)
		require.Equal(t, "alive@1", c.view("x"), "the relay's own view does not change")
		require.Zero(t, c.health.score)
	}
}

// A nack does not end the probe, so an ack that follows it still counts.
func TestPaperIndirectProbeAcceptsAckAfterNack(t *testing.T) {
	c := coreInIndirectProbe(t, func(c *testCore) { c.addMembers("r") })
	c.prober.handleNack(c.now, &nack{SeqNo: c.prober.round.probe.seq})
	require.Equal(t, 1, c.prober.round.probe.numNacks)
	c.receiveAck(c.prober.round.probe)
	c.advance(time.Minute)
	require.Equal(t, "alive@1", c.view("x"))
}

// Each node keeps a health score, which rises with the evidence that the node itself is slow. A
// successful probe lowers the score by 1.
func TestPaperAwarenessFallsWithSuccessfulProbe(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	c.health.score = 2
	c.receiveAck(c.startProbeOf("x"))
	require.Equal(t, 1, c.health.score)
}

// A failed probe raises the health score, and so do missing nacks.
//
// This library adds 1 per missing nack, or 1 if there are no relays. It adds nothing if any nack
// arrives, because the local node then has connectivity, and the other relays may be dead.
func TestPaperAwarenessRisesWithMissingNacks(t *testing.T) {
	for _, tc := range []struct {
		relays, nacks, want int
		view                string
	}{
		{0, 0, 1, "suspect@1"}, // there are no relays
		{2, 0, 2, "alive@1"},
		{3, 0, 3, "alive@1"},
		{3, 1, 0, "suspect@1"},
		{3, 9, 0, "suspect@1"}, // more nacks than ping-reqs
	} {
		c := coreInIndirectProbe(t, func(c *testCore) {
			c.addMembers(nodeNames("r", tc.relays)...)
			c.health.resetIsolation(c.now)
		})
		for range tc.nacks {
			c.receiveNack(c.prober.round.probe)
		}
		c.advance(time.Second)
		require.Equal(t, tc.want, c.health.score, "%+v", tc)
		require.Equal(t, tc.view, c.view("x"), "%+v", tc)
		require.Equal(t, tc.want, c.fx.metrics.healthScore)
	}
}

// Having to refute a suspicion raises the health score by 1, because the node probably did not ack
// in time.
func TestPaperAwarenessRisesWithRefutation(t *testing.T) {
	c := newTestCore(t)
	c.receiveSuspect("me", 1, "a")
	c.receiveSuspect("me", 1, "b")
	require.Equal(t, 1, c.health.score, "one refutation covers both accusations")
	c.receiveSuspect("me", 2, "a")
	require.Equal(t, 2, c.health.score)
}

// The health score saturates at both ends. Its range is 0 to AwarenessMaxMultiplier - 1.
func TestPaperAwarenessScoreIsClamped(t *testing.T) {
	a := newAwareness(8)
	steps := []struct{ delta, score int }{
		{0, 0}, {-1, 0}, {+1, 1}, {+3, 4}, {-1, 3}, {+100, 7}, {+1, 7}, {-2, 5}, {-100, 0}, {-1, 0},
	}
	for _, s := range steps {
		before := a.score
		changed := a.addToScore(s.delta)
		require.Equal(t, s.score, a.score, "%+d", s.delta)
		require.Equal(t, before != s.score, changed, "%+d", s.delta)
	}
}

// The protocol period is multiplied by the health score plus 1 (the local health multiplier), so a
// slow node waits longer for acks before it accuses a member.
//
// Lifeguard multiplies ProbeTimeout too. This library does not, so the relays get the extra time.
func TestPaperProbeHealthScoreScalesIntervalNotTimeout(t *testing.T) {
	for score := range 4 {
		c := newTestCore(t)
		c.addMembers("x", "relay")
		c.receiveSuspect("relay", 1, "a") // a suspect is not a relay, which keeps the timing exact
		c.health.score = score
		for c.startNextRound().node.Name != "x" {
			c.receiveAck(c.prober.round.probe)
			c.health.score = score
		}
		c.discardOutput()
		c.advance(500*time.Millisecond - 1)
		require.Zero(t, c.prober.round.probe.indirectAt)
		c.advance(1)
		require.NotZero(t, c.prober.round.probe.indirectAt, "ProbeTimeout is never scaled")
		c.advance(time.Duration(score)*time.Second + 500*time.Millisecond - 1)
		require.NotZero(t, c.prober.round.probe.indirectAt)
		c.advance(1)
		require.Nil(t, c.prober.round.probe)
		require.Equal(t, "suspect@1", c.view("x"))
		require.Equal(t, time.Duration(score+1)*time.Second, c.fx.metrics.probeDuration)
	}
}

// Lifeguard: local health aware suspicion.

// The suspicion timeout starts at a maximum, and falls to a minimum as k other members confirm the
// suspicion. A slow node does not process the confirmations, so it waits longer for a refutation.
// The fall is logarithmic, which gives the first confirmation the most weight.
func TestPaperSuspicionTimeoutFollowsFormula(t *testing.T) {
	for k := 1; k <= 6; k++ {
		for _, shortest := range []time.Duration{100 * time.Millisecond, 4164 * time.Millisecond, 2 * time.Minute} {
			longest := 6 * shortest
			s := newSuspicion(0, "accuser", k, shortest, longest)
			require.Equal(t, longest, s.suspicionTimeout())
			before := longest + 1
			for c := range k + 1 {
				total := s.suspicionTimeout()
				formula := longest.Seconds() - (longest-shortest).Seconds()*math.Log(float64(c+1))/math.Log(float64(k+1))
				require.InDelta(t, formula, total.Seconds(), 0.0011)
				require.LessOrEqual(t, total, time.Duration(math.Round(formula*1e9)), "the timeout is rounded down")
				require.Less(t, total, before)
				require.Zero(t, total%time.Millisecond)
				before = total
				s.confirm(borrow(nodeNames("node", k)[min(c, k-1)]))
			}
			require.Equal(t, shortest, s.suspicionTimeout())
		}
	}
}

// Only independent suspicions count as confirmations, so each accuser counts once. A node spreads
// the first k confirmations, so that its peers can shorten their timeouts too.
//
// In this library, k is SuspicionMult - 2, or 0 if the cluster is too small to supply that many.
func TestPaperSuspicionConfirmationsAreCountedAndGossiped(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.receiveSuspect("x", 1, "a")
	c.discardOutput()
	began := c.now
	c.advance(time.Millisecond)

	c.receiveSuspect("x", 1, "a")
	require.Empty(t, c.takeBroadcasts(), "the first accuser does not count twice")
	c.receiveSuspect("x", 0, "b")
	require.Empty(t, c.takeBroadcasts(), "an old incarnation does not count")
	c.receiveSuspect("x", 1, "b")
	require.Equal(t, []string{"suspect x@1 by b"}, c.takeBroadcasts())
	require.Equal(t, began.add(11381*time.Millisecond), c.find("x").suspicion().deadline())
	c.receiveSuspect("x", 1, "b")
	require.Empty(t, c.takeBroadcasts())
	c.receiveSuspect("x", 1, "d")
	require.Equal(t, []string{"suspect x@1 by d"}, c.takeBroadcasts())
	require.Equal(t, began.add(4*time.Second), c.find("x").suspicion().deadline())
	c.receiveSuspect("x", 1, "e")
	require.Empty(t, c.takeBroadcasts(), "confirmations beyond k do not count")
	require.Zero(t, c.fx.metrics.counts[suspectMessages], "the metric excludes confirmations")
	require.Equal(t, began, c.find("x").stateChangedAt)

	c.advanceAndSend(4*time.Second, c.respondExcept("x"))
	require.Equal(t, "dead@1", c.view("x"))
}

// The shortened timeout still counts from the start of the suspicion. If that much time has already
// passed, the suspect is declared dead immediately.
func TestPaperSuspicionConfirmationCanExpireTimeout(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.receiveSuspect("x", 1, "me")
	c.advanceAndSend(11*time.Second, c.respondExcept("x"))
	c.receiveSuspect("x", 1, "b")
	require.Equal(t, "suspect@1", c.view("x"))
	c.receiveSuspect("x", 1, "d")
	require.LessOrEqual(t, c.earliestDeadline(), c.now)
	c.tick(c.now)
	require.Equal(t, "dead@1", c.view("x"))
}

// The minimum timeout grows with the time that a refutation needs to spread. It is SuspicionMult ×
// log₁₀ n protocol periods in a cluster of n nodes.
//
// This library uses the timeout of 10 nodes for smaller clusters too.
func TestPaperSuspicionTimeoutGrowsWithLogOfN(t *testing.T) {
	table := []struct {
		n    int
		want time.Duration
	}{
		{1, 4 * time.Second}, {2, 4 * time.Second}, {9, 4 * time.Second}, {10, 4 * time.Second},
		{11, 4164 * time.Millisecond}, {50, 6792 * time.Millisecond}, {99, 7980 * time.Millisecond},
		{100, 8 * time.Second}, {500, 10792 * time.Millisecond}, {1000, 12 * time.Second},
		{10000, 16 * time.Second},
	}
	for _, row := range table {
		require.Equal(t, row.want, baseSuspicionTimeout(4, row.n, time.Second), "n = %d", row.n)
	}
	require.Equal(t, 4*time.Second, baseSuspicionTimeout(4, 0, time.Second), "an empty table counts as one node")
}

// Lifeguard: buddy system.

// The ping of a probe tells a suspect that it is suspected, even if the suspect message is no
// longer being gossiped, so that the suspect can refute it without delay.
func TestPaperProbeOfSuspectUsesBuddySystem(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.receiveSuspect("x", 7, "a")
	c.discardOutput()
	c.startProbeOf("x")
	requireLen(t, c.fx.packets, 1)
	p := c.fx.packets[0]
	require.False(t, p.piggyback, "no broadcasts are piggybacked")
	require.Same(t, c.find("x").node, p.to.node, "the packet has a checksum if the target supports it")
	require.Equal(t, c.prober.round.probe.seq, p.seq)
	require.Equal(t, []string{"x: ping x + suspect x@7 by me"}, c.takePackets())
}
