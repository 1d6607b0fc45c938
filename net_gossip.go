package memberlist

// This file is the shell's side of dissemination: it builds and sends the packets of a gossip
// round, fetches user broadcasts from the Delegate, and drains them when the node leaves.
//
// For each round, the core chooses two lists of targets (see gossip.go): ring successors for
// membership updates, and members in round-robin order for user broadcasts. Updates are sent
// immediately, while the Delegate is called on the gossip lane; see effectRunner.runGossipRound.
// Piggybacking on pings and acks is done by outbound.send.
//
// The file also has two mechanisms that are specific to this library. A round may send a burst of
// up to GossipBurst packets per target, so that a backlog clears quickly. Leave drains the queued
// user broadcasts, because the process may exit soon afterward.

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"math"
	"reflect"
	"slices"
	"sync/atomic"
	"time"
)

// gossipRound is the part of a gossip round that calls the application, and so runs on the gossip
// lane.
type gossipRound struct {
	targets []*Node // recipients of user broadcasts
	// numToSelect, if positive, is the number of targets that the NodeSelectionDelegate chooses.
	// They receive both updates and user broadcasts.
	numToSelect int
	// withUpdates is set if updates are piggybacked on the packets, ahead of the user broadcasts.
	withUpdates bool
	// throttled is set if this round held back the queued updates. They are still sent before any
	// user broadcast, which may mention a new member.
	throttled bool

	job func() // if set, runs on the lane instead of a round; see broadcastDrain
}

// gossipUpdates sends the queued membership updates to each of the given nodes.
func (o *outbound) gossipUpdates(nodes []*Node) {
	s := o.getGossipScratch()
	defer o.releaseScratch(s)
	for _, n := range nodes {
		if o.broadcasts.NumQueued() > 0 {
			o.sendUpdates(s, toNode(n))
		}
	}
}

// sendUpdates sends the queued membership updates to one node, in as many packets as they need, up
// to GossipBurst. An update that is too long for a normal packet is sent in an oversized packet of
// its own.
func (o *outbound) sendUpdates(s *packetScratch, to destination) {
	space := o.framer.gossipSpace()
	maxPackets := max(o.config.GossipBurst, 1)
	s.burst, s.burstStarts = o.broadcasts.drawRound(s.burst[:0], s.burstStarts[:0], compoundOverhead, space, maxPackets)
	for i, start := range s.burstStarts {
		end := len(s.burst)
		if i+1 < len(s.burstStarts) {
			end = s.burstStarts[i+1]
		}
		s.messages = append(s.messages, s.burst[start:end]...)
		o.sendCompound(s, to)
	}
	o.sendOversized(s, to, space)
	clear(s.burst)
}

// canPiggybackUpdates reports whether membership updates should be piggybacked on the packets that
// carry user broadcasts, as in hashicorp/memberlist. Separate packets on the rings would double the
// traffic of an application that always has broadcasts to send.
func (o *outbound) canPiggybackUpdates() bool {
	return o.users.active.Load() && o.broadcasts.fitsIn(o.framer.gossipSpace()/2) &&
		o.config.RetransmitMult > 1 // an update that is sent only once spreads further on a ring
}

// gossipUserBroadcasts sends user broadcasts to the targets of a round, and stops when there are
// none left. The first targets have waited longest, so they are the ones that get a broadcast's
// last transmissions.
func (o *outbound) gossipUserBroadcasts(r gossipRound) {
	s := o.getGossipScratch()
	defer o.releaseScratch(s)
	for _, n := range r.targets {
		space, used := o.framer.gossipSpace(), 0
		if r.withUpdates {
			s.messages, used = o.broadcasts.drawInto(s.messages, compoundOverhead, space)
		}
		msgs := o.users.fetchForTarget(space, used, o.framer.maxMessageLen())
		if len(msgs) == 0 && used == 0 {
			return
		}
		if r.throttled {
			o.sendUpdates(s, toNode(n))
		}
		o.sendUserBroadcasts(s, n, msgs, space-used)
	}
}

// sendUserBroadcasts sends msgs to n in the same packet as s.messages, which has space bytes left.
// Messages that do not fit are sent as a burst.
func (o *outbound) sendUserBroadcasts(s *packetScratch, n *Node, msgs [][]byte, space int) {
	rest := s.addUserBroadcasts(msgs, space)
	o.sendCompound(s, toNode(n))
	if len(rest) > 0 {
		o.sendBurst(s, n, rest)
	}
}

// sendBurst sends the user broadcasts that did not fit into the packet for the first target. Each
// additional packet goes to the next of the members that burstTargets returns, or to first if there
// are none or that member has too long a gossip backlog. If they all went to one member and the
// application does not rebroadcast, some members would receive the whole burst and others nothing.
func (o *outbound) sendBurst(s *packetScratch, first *Node, msgs [][]byte) {
	var next []*Node
	burst := max(o.config.GossipBurst, 1)
	o.engine.read(func(c *core, now instant) {
		next = c.gossip.burstTargets(now, first.Name, min(burst, len(msgs)), o.users.transmitLimit)
	})
	for i := 0; len(msgs) > 0; i++ {
		to := first
		if len(next) > 0 && o.gossipBacklog(next[i%len(next)]) < min(burst, o.config.HandoffQueueDepth/2) {
			to = next[i%len(next)]
		}
		msgs = s.addUserBroadcasts(msgs, o.framer.gossipSpace())
		o.sendCompound(s, toNode(to))
	}
}

// getGossipScratch returns scratch space for building gossip packets. They are sent in one batch if
// the transport supports that.
func (o *outbound) getGossipScratch() *packetScratch {
	s := o.getBatchingScratch()
	s.info = packetInfo{priority: priorityGossip}
	return s
}

// addUserBroadcasts adds user broadcasts to the packet in s for as long as they fit into space
// bytes, and returns the rest. A broadcast that is too long for any packet gets a packet to itself.
func (s *packetScratch) addUserBroadcasts(msgs [][]byte, space int) (rest [][]byte) {
	s.user = s.user[:0]
	for len(msgs) > 0 && (space >= userOverhead+len(msgs[0]) || len(s.messages) == 0) {
		start := len(s.user)
		s.user = append(append(s.user, byte(userMsg)), msgs[0]...)
		s.messages = append(s.messages, s.user[start:len(s.user):len(s.user)])
		space -= userOverhead + len(msgs[0])
		msgs = msgs[1:]
	}
	return msgs
}

// userBroadcastSource fetches user broadcasts from the Delegate, once for each target of a gossip
// round. It is used only on the gossip lane, except for its atomic fields.
//
// By default it requests one packet's worth of messages, because many delegates fill whatever space
// they are offered. However, a queue drains much sooner if it is offered several packets at a time:
// in an 8-node cluster, 300 broadcasts reach every node in 1 s instead of 11 s. The source
// therefore requests a whole burst if every message that the Delegate has ever returned came from a
// [TransmitLimitedQueue], which marks its results (see queueDraw).
type userBroadcastSource struct {
	dispatcher    *dispatcher
	transmitLimit int  // retransmit limit in the queue's last result; 0 if there is no queue
	sawUnqueued   bool // the Delegate has returned messages that did not come from a queue

	active      atomic.Bool // the Delegate returned messages for the last target
	mayHaveMore atomic.Bool // active is set, and the Delegate was offered only one packet
}

// fetchForTarget returns the user broadcasts for one target of a gossip round. packetSpace is the
// space in one packet, and used is how much of the first packet is already taken. If a queue has
// nothing that fits into GossipBurst packets, fetchForTarget also offers it space for one message
// of maxMsgLen bytes, the limit for a message that is sent by itself.
func (u *userBroadcastSource) fetchForTarget(packetSpace, used, maxMsgLen int) (msgs [][]byte) {
	if u.transmitLimit == 0 {
		msgs = u.fetch(packetSpace - used)
	} else if msgs = u.fetch(packetSpace*max(u.dispatcher.config.GossipBurst, 1) - used); len(msgs) == 0 && used == 0 {
		msgs = u.fetch(maxMsgLen + userOverhead)
	}
	u.active.Store(len(msgs) > 0)
	u.mayHaveMore.Store(len(msgs) > 0 && (u.transmitLimit == 0 || u.dispatcher.config.GossipBurst <= 1))
	return msgs
}

// fetch calls the Delegate for messages that fit into space bytes, including their overhead, and
// records whether they came from a queue.
func (u *userBroadcastSource) fetch(space int) [][]byte {
	msgs := u.dispatcher.callGetBroadcasts(space)
	if len(msgs) > 0 && !u.sawUnqueued {
		u.transmitLimit = minTransmitLimit(msgs)
		u.sawUnqueued = u.transmitLimit == 0
	}
	return msgs
}

// GetBroadcasts returns the messages to send in one packet, in queue order, or nil if there is
// nothing to send. Each message uses its length plus overhead bytes, and the total does not exceed
// limit. Messages that do not fit are skipped.
//
// Each returned message counts as transmitted once, and broadcasts that reach the retransmit limit
// are removed and finished. The caller must not modify the messages.
func (q *TransmitLimitedQueue) GetBroadcasts(overhead, limit int) [][]byte {
	if q.size.Load() == 0 {
		if space := int64(limit) - int64(overhead); space > q.idleSpace.Load() {
			q.idleSpace.Store(space)
		}
		return nil
	}
	if !q.holdsUpdates { // an oversized update is sent by itself instead
		q.giveUpOversized(limit - overhead)
		if q.RetransmitMult <= 0 && !q.skipMultWarning.Swap(true) {
			logWithoutNode(queueSendsOnce, q.RetransmitMult)
		}
	}
	draw := queueDraw{queueID: uint32(reflect.ValueOf(q).Pointer())}
	msgs := q.draw(nil, func(taken []*queueItem, maxTransmits int) []*queueItem {
		taken = q.mu.order.take(taken, overhead, limit)
		if draw.numMessages, draw.transmitLimit = len(taken), maxTransmits; len(taken) < q.mu.len {
			draw.backlog = int(min(int64(q.mu.len)*int64(q.mu.maxMsgLen+userOverhead), math.MaxInt32))
		}
		return taken
	})
	if len(msgs) > 0 {
		msgs[0] = draw.mark(msgs[0])
	}
	return msgs
}

// giveUpOversized drops the broadcasts that are too long for the largest space that GetBroadcasts
// has been offered, reports them to GivenUp or the log, and finishes them.
func (q *TransmitLimitedQueue) giveUpOversized(space int) {
	q.mu.Lock()
	dropped := q.mu.dropOversized(space, q.idleSpace.Load())
	q.unlock()
	longest := 0
	for _, it := range dropped {
		longest = max(longest, len(it.msg))
	}
	if q.GivenUp == nil && len(dropped) > 0 {
		logWithoutNode(oversizedBroadcastsDropped, len(dropped), longest, space)
	}
	for _, it := range dropped {
		// The messages of a Broadcaster are not owned by a Broadcast.
		if b, ok := it.owner.(Broadcast); ok && q.GivenUp != nil {
			q.GivenUp(b)
		}
		it.owner.Finished()
	}
}

// queueDraw describes one result of TransmitLimitedQueue.GetBroadcasts. The Delegate interface has
// no way to return this information, so it is stored in the spare capacity of the first message,
// after queueMark.
type queueDraw struct {
	queueID       uint32 // distinguishes the queues of one Delegate
	numMessages   int    // number of messages in the result
	backlog       int    // upper bound on the queued bytes; 0 if all messages were returned
	transmitLimit int    // the queue's retransmit limit
}

const (
	queueMark    = "\x00queued\x00"         // precedes an encoded queueDraw
	queueMarkLen = len(queueMark) + 3*4 + 1 // length of queueMark plus the encoded queueDraw
)

// mark returns a copy of msg that carries d in its spare capacity.
func (d queueDraw) mark(msg []byte) []byte {
	b := append(append(make([]byte, 0, len(msg)+queueMarkLen), msg...), queueMark...)
	for _, n := range [...]uint32{d.queueID, uint32(d.numMessages), uint32(d.backlog)} {
		b = binary.BigEndian.AppendUint32(b, n)
	}
	return append(b, byte(clamp(d.transmitLimit, 1, math.MaxUint8)))[:len(msg)]
}

// readQueueMark returns the queueDraw that a message carries, if there is one.
func readQueueMark(msg []byte) (queueDraw, bool) {
	// The spare capacity is read only if it has exactly the size of a mark, because the application
	// may otherwise be writing to it.
	spare := msg[len(msg):cap(msg)]
	if len(spare) != queueMarkLen || !bytes.HasPrefix(spare, []byte(queueMark)) {
		return queueDraw{}, false
	}
	b, u32 := spare[len(queueMark):], binary.BigEndian.Uint32
	return queueDraw{
		queueID: u32(b), numMessages: int(u32(b[4:])), backlog: int(u32(b[8:])), transmitLimit: int(b[12]),
	}, true
}

// minTransmitLimit returns the lowest retransmit limit among the queues that msgs came from, or 0
// if any message did not come from a queue.
func minTransmitLimit(msgs [][]byte) (limit int) {
	limit = math.MaxUint8
	for len(msgs) > 0 {
		draw, ok := readQueueMark(msgs[0])
		if !ok {
			return 0
		}
		limit = min(limit, draw.transmitLimit)
		msgs = msgs[clamp(draw.numMessages, 1, len(msgs)):]
	}
	return limit
}

const (
	// drainPassInterval is the wait after each pass of a drain, which calls GetBroadcasts once for
	// each of up to leaveFanout members. It limits the rate at which a member receives packets. The
	// longer drainBacklogInterval applies if the calls returned bursts.
	drainPassInterval, drainBacklogInterval = 250 * time.Microsecond, time.Millisecond

	// maxSpeculativeCalls limits the calls to GetBroadcasts that a drain makes without a known
	// backlog, because some delegates never run out of messages.
	maxSpeculativeCalls = 512

	// leaveNoticeDelay is how long a node that has broadcasts to send delays its leave notices. The
	// broadcasts then arrive first, and members that leave at about the same time are not mistaken
	// for members that remain.
	leaveNoticeDelay = 25 * time.Millisecond

	// drainTimeout is how long Leave waits for a Delegate or transport that makes no progress,
	// unless it is known to be slow.
	drainTimeout = time.Second
)

var errBroadcastsUnsent = errors.New("timeout while sending the queued broadcasts before leaving")

// broadcastDrain sends the Delegate's remaining user broadcasts when the node leaves. Only the
// goroutine that calls Leave uses it.
//
// A TransmitLimitedQueue reports whether it has a backlog, meaning messages that did not fit into
// the last call. The drain continues while there is a backlog, and fails if the context ends first.
// Any other result may come from a Delegate that never runs out of messages, so further calls are
// speculative: they are limited in number and time, and reaching a limit is not an error.
type broadcastDrain struct {
	*effectRunner
	startedAt instant

	hasBacklog          bool             // the last call left messages in a queue
	hadBacklog          bool             // at least one call left messages in a queue
	allowance           map[uint32]int64 // by queueID: bytes that may still count as backlog
	numCalls            int              // speculative calls made so far
	speculationDeadline time.Time        // when speculative calls stop
	stalled             bool             // a call to a delegate did not return in time
	sent                [][]byte         // copies of the distinct messages sent, for resending
	seen                map[string]bool  // the messages in sent, as a set
}

// newDrain returns the drain for one call to Leave.
func (r *effectRunner) newDrain() *broadcastDrain {
	return &broadcastDrain{
		effectRunner: r, startedAt: r.engine.now(), allowance: map[uint32]int64{}, seen: map[string]bool{},
	}
}

// run sends user broadcasts until the Delegate has no more. It returns an error if it has to stop
// while a backlog remains.
func (d *broadcastDrain) run(ctx context.Context) error {
	if d.config.effectiveDelegate() == nil || d.stalled {
		return nil
	}
	if d.speculationDeadline.IsZero() {
		d.speculationDeadline = time.Now().Add(d.speculationTimeout(ctx))
	}
	for first := true; ; first = false {
		targets := d.targets(ctx)
		if len(targets) == 0 && !d.stalled {
			return nil
		}
		for _, n := range targets {
			if !first && d.outbound.gossipBacklog(n) > 0 {
				continue // the transport is still writing to this member
			}
			if !d.sendTo(ctx, n) {
				return d.backlogError(ctx)
			}
			if d.hasBacklog {
				d.speculationDeadline = time.Now().Add(d.speculationTimeout(ctx))
			} else if d.numCalls++; d.numCalls >= maxSpeculativeCalls || time.Now().After(d.speculationDeadline) {
				return nil
			}
		}
		interval := drainPassInterval
		if d.hasBacklog {
			interval = drainBacklogInterval
		}
		if d.stalled || d.lifecycle.isShutdown() || !sleepContext(ctx, interval) ||
			!d.hasBacklog && time.Now().After(d.speculationDeadline) {
			return d.backlogError(ctx)
		}
	}
}

// finish completes the drain after the leave has been confirmed, by sending whatever was queued in
// the meantime. If other members have left since the drain began, every copy of a message may have
// gone to them, so finish also resends all messages once to members that remain.
func (d *broadcastDrain) finish(ctx context.Context) error {
	if err := d.run(ctx); err != nil {
		return err
	}
	var remaining []*Node
	d.engine.read(func(c *core, now instant) { remaining = c.leaver.remainingIfOthersLeft(now, d.startedAt) })
	if len(remaining) > 0 && d.config.NodeSelection != nil {
		remaining = d.chooseFrom(d.lastSelection.Load(), numLeaveConfirmations, (*membership).isGossipTarget)
	}
	for msgs := d.sent; len(msgs) > 0 && len(remaining) > 0; {
		idle := func(n *Node) bool { return d.outbound.gossipBacklog(n) == 0 }
		if len(msgs) == len(d.sent) || slices.ContainsFunc(remaining, idle) {
			msgs = d.resendBurst(remaining, msgs)
		}
		d.hasBacklog = len(msgs) > 0
		if d.hasBacklog && (d.lifecycle.isShutdown() || !sleepContext(ctx, drainBacklogInterval)) {
			return d.backlogError(ctx)
		}
	}
	return nil
}

// flush waits until a custom transport has written the pending packets, which Shutdown would
// discard, or until the transport stops making progress. It fails if ctx ends while a backlog is
// being written.
func (d *broadcastDrain) flush(ctx context.Context) error {
	fewest, deadline := d.outbound.numQueuedPackets(), time.Now().Add(d.writeTimeout())
	for fewest > 0 && time.Now().Before(deadline) && !d.lifecycle.isShutdown() {
		if !sleepContext(ctx, time.Millisecond) {
			d.hasBacklog = d.hadBacklog
			return d.backlogError(ctx)
		}
		if n := d.outbound.numQueuedPackets(); n < fewest {
			fewest, deadline = n, time.Now().Add(d.writeTimeout())
		}
	}
	return nil
}

// targets returns the members to send to in one pass of the drain.
func (d *broadcastDrain) targets(ctx context.Context) (nodes []*Node) {
	if d.config.NodeSelection != nil {
		return onGossipLane(ctx, d, func() []*Node { return d.selectGossipTargets(leaveFanout) })
	}
	d.engine.read(func(c *core, now instant) { nodes = c.gossip.appendUserTargets(now, nil, leaveFanout) })
	return nodes
}

// sendTo calls GetBroadcasts for one member, sends the messages, and keeps copies for resending. It
// reports whether there were any messages.
func (d *broadcastDrain) sendTo(ctx context.Context, n *Node) bool {
	msgs := onGossipLane(ctx, d, func() (clones [][]byte) {
		o := d.outbound
		s, space := o.getGossipScratch(), o.framer.gossipSpace()
		defer o.releaseScratch(s)
		msgs := o.users.fetchForTarget(space, 0, o.framer.maxMessageLen())
		o.sendUserBroadcasts(s, n, msgs, space)
		for _, msg := range msgs { // the Delegate may reuse its memory after the next call
			if draw, ok := readQueueMark(msg); ok {
				clones = append(clones, draw.mark(msg))
			} else {
				clones = append(clones, slices.Clip(slices.Clone(msg)))
			}
		}
		return clones
	})
	if !d.stalled {
		d.noteBacklog(msgs)
	}
	for _, msg := range msgs {
		if !d.seen[string(msg)] {
			d.seen[string(msg)], d.sent = true, append(d.sent, msg)
		}
	}
	return len(msgs) > 0
}

// noteBacklog records whether the call that returned msgs left messages in a queue. An application
// may refill its queue as fast as it is drained, so a queue's backlog stops counting after twice
// the transmissions that its initial contents needed.
func (d *broadcastDrain) noteBacklog(msgs [][]byte) {
	d.hasBacklog = false
	for i, first := range msgs {
		draw, _ := readQueueMark(first)
		if draw.backlog == 0 {
			continue
		}
		if _, known := d.allowance[draw.queueID]; !known {
			d.allowance[draw.queueID] = 2 * int64(draw.backlog) * int64(draw.transmitLimit)
		}
		for _, msg := range msgs[i:][:clamp(draw.numMessages, 1, len(msgs)-i)] {
			d.allowance[draw.queueID] -= int64(len(msg) + userOverhead)
		}
		d.hasBacklog = d.hasBacklog || d.allowance[draw.queueID] > 0
	}
	d.hadBacklog = d.hadBacklog || d.hasBacklog
}

// resendBurst sends up to GossipBurst packets of msgs to each node, and returns the messages that
// did not fit.
func (d *broadcastDrain) resendBurst(nodes []*Node, msgs [][]byte) (rest [][]byte) {
	o := d.outbound
	s := o.getGossipScratch()
	defer o.releaseScratch(s)
	for _, n := range nodes {
		rest = msgs
		for i := 0; i < max(d.config.GossipBurst, 1) && len(rest) > 0; i++ {
			rest = s.addUserBroadcasts(rest, o.framer.gossipSpace())
			o.sendCompound(s, toNode(n))
		}
	}
	return rest
}

// backlogError returns the result of a drain that stops now: nil if there is no backlog, and
// otherwise an error that explains why the drain stopped.
func (d *broadcastDrain) backlogError(ctx context.Context) error {
	switch {
	case !d.hasBacklog:
		return nil
	case d.lifecycle.isShutdown():
		return ErrShutdown
	}
	return waitError(ctx, errBroadcastsUnsent)
}

// speculationTimeout returns how long the drain continues without a known backlog. It allows for a
// slow Delegate or transport, and leaves half of the remaining time for the rest of Leave.
func (d *broadcastDrain) speculationTimeout(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	timeout := max(d.writeTimeout(), 3*time.Duration(d.dispatcher.broadcastsLatency.estimate.Load()))
	return min(timeout, time.Until(deadline)/2)
}

// writeTimeout returns how long to wait for a transport that makes no progress. The wait is limited
// because some packets may be addressed to lost hosts.
func (d *broadcastDrain) writeTimeout() time.Duration {
	return max(drainTimeout, 3*time.Duration(d.outbound.lastPingWriteLatency.Load()))
}

// onGossipLane runs f, which calls a delegate, on the gossip lane and returns its result. If f does
// not return in time, onGossipLane marks the drain as stalled and returns the zero value; f may
// then still run later.
func onGossipLane[R any](ctx context.Context, d *broadcastDrain, f func() R) (zero R) {
	if !d.hasBacklog {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, d.speculationTimeout(ctx))
		defer cancel()
	}
	var result R
	done := make(chan struct{})
	job := gossipRound{job: func() { result = f(); close(done) }}
	for !d.gossipLane.put(job) && sleepContext(ctx, drainBacklogInterval) {
	}
	if d.stalled = d.waitFor(ctx, done, errBroadcastsUnsent) != nil; d.stalled {
		return zero
	}
	return result
}
