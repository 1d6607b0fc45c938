package memberlist

// This file derives all deadlines of Leave from the caller's.

import "time"

// leaveTimeline holds the deadlines and timeouts of one call to Leave. See newLeaveTimeline.
type leaveTimeline struct {
	startedAt time.Time // the call

	// offerAt is when the handover begins to contact members. The delay gives nodes that are stopped
	// together the time to call Leave, so that they decline each other's data.
	offerAt time.Time

	// endlessAt is when the leave is announced if the Delegate does not seem to run empty.
	endlessAt time.Time

	// announceAt is when the leave is announced at the latest. It is also when a member acks
	// broadcasts that its slow NotifyMsg is still working through.
	announceAt time.Time

	// lastRoundAt is when the handover begins to skip optional rounds if the cluster is stopping.
	lastRoundAt time.Time

	// clusterStopAt is when unresponsive members begin to count as gone if the cluster seems to be
	// stopping. It is late enough for a brief outage of a member to end first.
	clusterStopAt time.Time

	// stoppedAt is when Leave stops waiting for a custom transport if the cluster is stopping.
	stoppedAt time.Time

	// wrapUpAt is when Leave stops collecting, lingering and waiting for further copies, which
	// leaves time for sending.
	wrapUpAt time.Time

	deadline time.Time // the caller's deadline

	streamHeadStart time.Duration // how long a stream may take before packets are tried as well
	gossipHeadStart time.Duration // how long the announcement stays behind a gossiped broadcast
	stallTimeout    time.Duration // how long a member may be unresponsive before others are tried
	copyTimeout     time.Duration // how long the other acks are awaited after a late first ack
	collectTimeout  time.Duration // how long a collection may take, unless a queue has a backlog
	paceTimeout     time.Duration // limit on the sum of the pauses for one legacy node
	transitTimeout  time.Duration // limit on the time that a large packet gets to arrive
	packetTimeout   time.Duration // how long packets that worked may fail before streams are used
}

// newLeaveTimeline returns the timeline of a call to Leave. With a timeout T of at least 8 s:
//
//	0       The handover takes the broadcasts from the Delegate.
//	25 ms   offerAt: it offers them to members, and tries more every 0.5 s until one has acked.
//	        The leave is announced once the recipients have acked or are unresponsive, but no
//	        sooner than a GossipInterval (at most 0.5 s) after gossip last sent a user broadcast.
//	        The user state is then handed over, while members confirm the leave.
//	0.5 s   endlessAt: the leave is announced if the Delegate does not seem to run empty.
//	        Collecting from it ends after a second without a half-full packet, or at T/2.
//	2 s     lastRoundAt: if the cluster is stopping, optional rounds are skipped.
//	4 s     clusterStopAt: if the cluster is stopping, unresponsive members count as gone.
//	        In any cluster, one confirmation is enough, and the node does not linger.
//	4.5 s   stoppedAt: if the cluster is stopping, Leave stops waiting for the transport.
//	T/2     announceAt: the leave is announced in any case, and slow receivers ack.
//	7T/8    wrapUpAt: Leave skips everything optional.
//	T       deadline: Leave fails, and gossip takes over the unacked broadcasts.
//
// Leave returns as soon as it has the acks and the confirmations, or no member is left to wait for.
// With a shorter timeout, the last three times move ahead of the fixed ones, and the short waits are
// limited to a share of T.
func newLeaveTimeline(cfg *Config, now, deadline time.Time) *leaveTimeline {
	timeout := deadline.Sub(now)
	half, quarter, eighth := timeout/2, timeout/4, timeout/8
	return &leaveTimeline{
		startedAt:     now,
		offerAt:       now.Add(min(25*time.Millisecond, eighth)),
		endlessAt:     now.Add(min(500*time.Millisecond, half)),
		announceAt:    now.Add(half),
		lastRoundAt:   now.Add(2 * time.Second),
		clusterStopAt: now.Add(4 * time.Second),
		stoppedAt:     now.Add(4500 * time.Millisecond),
		wrapUpAt:      deadline.Add(-eighth),
		deadline:      deadline,

		streamHeadStart: min(50*time.Millisecond, eighth),
		gossipHeadStart: min(cfg.GossipInterval, 500*time.Millisecond, eighth),
		stallTimeout:    min(500*time.Millisecond, quarter),
		copyTimeout:     timeout / 16,
		collectTimeout:  half,
		paceTimeout:     timeout / 5 * 2, // the pauses end before announceAt
		transitTimeout:  quarter,
		packetTimeout:   half,
	}
}

// ackDelay returns how long a receiver may delay its ack to wait for NotifyMsg. It is never 0,
// which would let the receiver ack although its NotifyMsg is stuck (W112).
func (t *leaveTimeline) ackDelay() time.Duration {
	return max(time.Until(t.announceAt), time.Millisecond)
}

// absenceTimeout returns how long a node must be unresponsive before it can count as gone, on a
// network on which a response takes rtt. A recipient counts as stuck after the same time.
func (t *leaveTimeline) absenceTimeout(rtt time.Duration) time.Duration {
	return 2 * (t.stallTimeout + rtt)
}

// progressInterval returns the time between the checks that a recipient's NotifyMsg is making
// progress. Several checks fit into absenceTimeout, so that a lost packet does not matter.
func (t *leaveTimeline) progressInterval() time.Duration {
	return max(t.stallTimeout/2, time.Millisecond)
}
