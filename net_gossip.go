package memberlist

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

// The core names two lists of nodes for a gossip round: those on the rings get membership news, and those whose turn it is
// get the application's broadcasts. News is sent at once. The application is asked on a lane, see performer.gossip.

// gossipRound is the part of a gossip round that calls the application.
type gossipRound struct {
	targets     []*Node
	numToSelect int  // if positive, the NodeSelectionDelegate chooses this many targets, also for news
	withUpdates bool // news goes first into the same packets
	throttled   bool // news that was held back is sent before any broadcast, which may mention a new member

	job func() // if set, it runs instead of a round; see broadcastDrain
}

// getGossipScratch returns a scratch for gossip, which is sent in one batch if the transport can do that.
func (o *outbound) getGossipScratch() *packetScratch {
	s := o.getBatchingScratch()
	s.info = packetInfo{priority: priorityGossip}
	return s
}

// gossipUpdates sends membership news to some nodes.
func (o *outbound) gossipUpdates(nodes []*Node) {
	s := o.getGossipScratch()
	defer o.releaseScratch(s)
	for _, n := range nodes {
		if o.broadcasts.NumQueued() > 0 {
			o.sendUpdates(s, toNode(n))
		}
	}
}

// canPiggybackUpdates reports whether the news should travel in the application's packets, as in hashicorp/memberlist. Separate
// packets on the rings would double the traffic of an application that always has broadcasts.
func (o *outbound) canPiggybackUpdates() bool {
	return o.users.active.Load() && o.broadcasts.fitsIn(o.framer.gossipSpace()/2) &&
		o.config.RetransmitMult > 1 // a single copy gets further on a ring
}

// gossipUserBroadcasts sends the application's broadcasts to the targets of a round, until there are none. The first targets have
// waited longest, and so get the last copies.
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

// sendUserBroadcasts sends user broadcasts together with s.messages, whose packet has space bytes left.
func (o *outbound) sendUserBroadcasts(s *packetScratch, n *Node, msgs [][]byte, space int) {
	rest := s.addUserBroadcasts(msgs, space)
	o.sendCompound(s, toNode(n))
	if len(rest) > 0 {
		o.sendBurst(s, n, rest)
	}
}

// sendBurst sends what did not fit into the first packet for a node. Each further packet goes to the next member. If all
// went to one, and nobody relays them, some members would hear the whole burst and the others nothing.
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

// addUserBroadcasts adds those broadcasts of the program that fit into a packet, and returns the others. One that is too long
// for any packet is sent alone.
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

// sendUpdates sends a node the news about members, in as many packets as that needs, up to GossipBurst. News that is too
// long for a packet is sent in one of its own.
func (o *outbound) sendUpdates(s *packetScratch, to destination) {
	space := o.framer.gossipSpace()
	s.burst, s.burstStarts = o.broadcasts.drawRound(s.burst[:0], s.burstStarts[:0], compoundOverhead, space, max(o.config.GossipBurst, 1))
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

// userBroadcastSource takes the application's broadcasts from its Delegate, once for each node of a gossip round. It is used
// only on the gossip lane. The Delegate is asked for what fits into one packet, since many fill whatever room they get.
//
// A queue that is asked for several packets at once is empty sooner: 300 broadcasts are on all of 8 nodes after 1 s, and
// not after 11 s. So that is done if all that the Delegate has ever returned came from a [TransmitLimitedQueue], which
// marks what it returns.
type userBroadcastSource struct {
	dispatcher    *dispatcher
	transmitLimit int  // how often the queue sends each message, by its last answer; 0 if there is no queue
	sawUnqueued   bool // some messages came from no queue

	active      atomic.Bool // there were some for the last node; also read off the lane, as the next is
	mayHaveMore atomic.Bool // and the Delegate was asked for only one packet, so it may have more
}

// fetch asks the Delegate for messages that have room together with their overhead.
func (u *userBroadcastSource) fetch(space int) [][]byte {
	msgs := u.dispatcher.callGetBroadcasts(space)
	if len(msgs) > 0 && !u.sawUnqueued {
		u.transmitLimit = minTransmitLimit(msgs)
		u.sawUnqueued = u.transmitLimit == 0
	}
	return msgs
}

// fetchForTarget returns the broadcasts for a node of a gossip round. packet is the room in one packet, of which used is taken in
// the first one, and longest the length of a message that is sent alone. A queue that has none for up to GossipBurst packets is
// asked for longer ones.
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

// GetBroadcasts returns messages for one packet, in queue order. Each message costs its length plus overhead bytes, and
// the sum does not exceed limit; messages that do not fit are skipped. The messages count as sent, and broadcasts that
// reach the retransmit limit are finished. The result is nil if there is nothing to send. The messages must not be
// modified.
func (q *TransmitLimitedQueue) GetBroadcasts(overhead, limit int) [][]byte {
	if q.size.Load() == 0 {
		if space := int64(limit) - int64(overhead); space > q.idleSpace.Load() {
			q.idleSpace.Store(space)
		}
		return nil
	}
	if !q.holdsUpdates { // news that is too long is sent alone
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

// giveUpOversized reports items for which the largest room is too small, and finishes them.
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
		if b, ok := it.owner.(Broadcast); ok && q.GivenUp != nil { // those of a Broadcaster are none
			q.GivenUp(b)
		}
		it.owner.Finished()
	}
}

// queueDraw describes one result of TransmitLimitedQueue.GetBroadcasts. The Delegate interface has
// no way to pass it on, so it travels in the spare capacity of the first message, after queueMark.
type queueDraw struct {
	queueID       uint32 // distinguishes the queues of one Delegate
	numMessages   int    // messages that were returned
	backlog       int    // upper bound on the queued bytes; 0 if all messages were returned
	transmitLimit int    // how often the queue sends each message
}

const (
	queueMark    = "\x00queued\x00"
	queueMarkLen = len(queueMark) + 3*4 + 1 // with the fields of queueDraw
)

// mark returns a copy of msg that carries d.
func (d queueDraw) mark(msg []byte) []byte {
	b := append(append(make([]byte, 0, len(msg)+queueMarkLen), msg...), queueMark...)
	for _, n := range [...]uint32{d.queueID, uint32(d.numMessages), uint32(d.backlog)} {
		b = binary.BigEndian.AppendUint32(b, n)
	}
	return append(b, byte(clamp(d.transmitLimit, 1, math.MaxUint8)))[:len(msg)]
}

// readQueueMark returns the queueDraw that a message carries, if there is one.
func readQueueMark(msg []byte) (queueDraw, bool) {
	spare := msg[len(msg):cap(msg)] // read only if its size fits: the application may be writing there
	if len(spare) != queueMarkLen || !bytes.HasPrefix(spare, []byte(queueMark)) {
		return queueDraw{}, false
	}
	b, u32 := spare[len(queueMark):], binary.BigEndian.Uint32
	return queueDraw{queueID: u32(b), numMessages: int(u32(b[4:])), backlog: int(u32(b[8:])), transmitLimit: int(b[12])}, true
}

// minTransmitLimit returns the fewest copies that the queues of these messages send, or 0 if a message
// does not come from a queue.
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
	// A pass calls GetBroadcasts once for each of up to leaveFanout members. The pause after a pass
	// limits the rate at which one member receives packets. It is longer if the calls returned bursts.
	drainPassInterval, drainBacklogInterval = 250 * time.Microsecond, time.Millisecond

	// maxSpeculativeCalls limits the calls of GetBroadcasts without a known backlog. Some delegates
	// never run empty.
	maxSpeculativeCalls = 512

	// leaveNoticeDelay is how long a node that has broadcasts to send delays its leave notices. The
	// broadcasts then arrive first, and members that leave at about the same time are not mistaken
	// for members that stay.
	leaveNoticeDelay = 25 * time.Millisecond

	// drainTimeout is how long Leave waits for a Delegate or transport that makes no progress, unless
	// they are known to be slow.
	drainTimeout = time.Second
)

var errBroadcastsUnsent = errors.New("timeout while sending the queued broadcasts before leaving")

// broadcastDrain takes broadcasts from the Delegate until it has no more. Only the goroutine that
// calls Leave uses it.
//
// A TransmitLimitedQueue reports whether it has a backlog: messages for which a call had no space.
// The drain continues while there is a backlog, and fails if the context ends first. Any other
// result may come from a Delegate that never runs empty, so further calls are speculative: they are
// limited in number and time, and reaching a limit is not an error.
type broadcastDrain struct {
	*effectRunner
	startedAt instant

	hasBacklog          bool             // the last result left messages behind
	hadBacklog          bool             // some result did
	allowance           map[uint32]int64 // by queue: bytes that it may still return as part of a backlog
	numCalls            int              // speculative calls
	speculationDeadline time.Time        // deadline for speculative calls
	stalled             bool             // a call has not returned in time
	sent                [][]byte         // copies of the distinct messages, for resend
	seen                map[string]bool  // the contents of taken
}

func (r *effectRunner) newDrain() *broadcastDrain {
	return &broadcastDrain{effectRunner: r, startedAt: r.engine.now(), allowance: map[uint32]int64{}, seen: map[string]bool{}}
}

// run sends broadcasts until the Delegate has no more. It returns an error if a backlog remains.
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
		if d.stalled || d.lifecycle.isShutdown() || !sleepContext(ctx, interval) || !d.hasBacklog && time.Now().After(d.speculationDeadline) {
			return d.backlogError(ctx)
		}
	}
}

func (d *broadcastDrain) backlogError(ctx context.Context) error {
	switch {
	case !d.hasBacklog:
		return nil
	case d.lifecycle.isShutdown():
		return ErrShutdown
	}
	return waitError(ctx, errBroadcastsUnsent)
}

// speculationTimeout returns how long to continue without a known backlog. It allows for a slow
// Delegate or transport, and leaves half of the remaining time for the rest of Leave.
func (d *broadcastDrain) speculationTimeout(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	timeout := max(d.writeTimeout(), 3*time.Duration(d.dispatcher.broadcastsLatency.estimate.Load()))
	return min(timeout, time.Until(deadline)/2)
}

// onGossipLane returns the result of f, which calls a delegate. It returns the zero value and marks
// the drain as stalled if f does not return in time; f may then still run later.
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

// targets returns the members for one pass.
func (d *broadcastDrain) targets(ctx context.Context) (nodes []*Node) {
	if d.config.NodeSelection != nil {
		return onGossipLane(ctx, d, func() []*Node { return d.selectGossipTargets(leaveFanout) })
	}
	d.engine.read(func(c *core, now instant) { nodes = c.gossip.appendUserTargets(now, nil, leaveFanout) })
	return nodes
}

// sendTo calls GetBroadcasts for one member and sends the result. It reports whether there was any.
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

// noteBacklog records whether a call left messages behind. An application may refill its queue as
// fast as it is drained, so a queue stops counting after twice the transmissions that its initial
// contents needed.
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

// finish runs after the leave has been confirmed. It sends what was queued in the meantime. If
// other members have left since the drain began, all copies of a message may have gone to them, so
// it also sends every message once more to members that stay.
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
		if d.hasBacklog = len(msgs) > 0; d.hasBacklog && (d.lifecycle.isShutdown() || !sleepContext(ctx, drainBacklogInterval)) {
			return d.backlogError(ctx)
		}
	}
	return nil
}

// resendBurst sends up to GossipBurst packets to each node, and returns the remaining messages.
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

// writeTimeout returns how long to wait for a transport that makes no progress. Some packets may be
// for lost machines.
func (d *broadcastDrain) writeTimeout() time.Duration {
	return max(drainTimeout, 3*time.Duration(d.outbound.lastPingWriteLatency.Load()))
}

// flush waits until a custom transport has written the pending packets, which Shutdown would
// discard, or until it makes no progress. It fails if ctx ends while a backlog is being written.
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
