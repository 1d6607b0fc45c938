package memberlist

// This file sends the application's remaining broadcasts during Leave, because the process may end
// as soon as Leave returns.

import (
	"context"
	"errors"
	"slices"
	"time"
)

const (
	// A pass calls GetBroadcasts once for each of up to departureWave members. The pause after a pass
	// limits the rate at which one member receives packets. It is longer if the calls returned bursts.
	passInterval, backlogPassInterval = 250 * time.Microsecond, time.Millisecond

	// maxSpeculativeCalls limits the calls of GetBroadcasts without a known backlog. Some delegates
	// never run empty.
	maxSpeculativeCalls = 512

	// noticeDelay is how long a node that has broadcasts to send delays its leave notices. The
	// broadcasts then arrive first, and members that leave at about the same time are not mistaken
	// for members that stay.
	noticeDelay = 25 * time.Millisecond

	// flushTimeout is how long Leave waits for a Delegate or transport that makes no progress, unless
	// they are known to be slow.
	flushTimeout = time.Second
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
	*performer
	began instant

	backlog        bool             // the last result left messages behind
	hadBacklog     bool             // some result did
	allowance      map[uint32]int64 // by queue: bytes that it may still return as part of a backlog
	numCalls       int              // speculative calls
	speculateUntil time.Time        // deadline for speculative calls
	stalled        bool             // a call has not returned in time
	taken          [][]byte         // copies of the distinct messages, for resend
	seen           map[string]bool  // the contents of taken
}

func (p *performer) newDrain() *broadcastDrain {
	return &broadcastDrain{performer: p, began: p.engine.now(), allowance: map[uint32]int64{}, seen: map[string]bool{}}
}

// run sends broadcasts until the Delegate has no more. It returns an error if a backlog remains.
func (d *broadcastDrain) run(ctx context.Context) error {
	if d.config.givenDelegate() == nil || d.stalled {
		return nil
	}
	if d.speculateUntil.IsZero() {
		d.speculateUntil = time.Now().Add(d.speculationTimeout(ctx))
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
				return d.result(ctx)
			}
			if d.backlog {
				d.speculateUntil = time.Now().Add(d.speculationTimeout(ctx))
			} else if d.numCalls++; d.numCalls >= maxSpeculativeCalls || time.Now().After(d.speculateUntil) {
				return nil
			}
		}
		interval := passInterval
		if d.backlog {
			interval = backlogPassInterval
		}
		if d.stalled || d.life.isDown() || !pause(ctx, interval) || !d.backlog && time.Now().After(d.speculateUntil) {
			return d.result(ctx)
		}
	}
}

func (d *broadcastDrain) result(ctx context.Context) error {
	switch {
	case !d.backlog:
		return nil
	case d.life.isDown():
		return ErrShutdown
	}
	return waitError(ctx, errBroadcastsUnsent)
}

// speculationTimeout returns how long to continue without a known backlog. It allows for a slow
// Delegate or transport, and leaves half of the remaining time for the rest of Leave.
func (d *broadcastDrain) speculationTimeout(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	timeout := max(d.writeTimeout(), 3*time.Duration(d.program.broadcastsTook.least.Load()))
	return min(timeout, time.Until(deadline)/2)
}

// onGossipLane returns the result of f, which calls a delegate. It returns the zero value and marks
// the drain as stalled if f does not return in time; f may then still run later.
func onGossipLane[R any](ctx context.Context, d *broadcastDrain, f func() R) (zero R) {
	if !d.backlog {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, d.speculationTimeout(ctx))
		defer cancel()
	}
	var result R
	done := make(chan struct{})
	job := round{job: func() { result = f(); close(done) }}
	for !d.rounds.put(job) && pause(ctx, backlogPassInterval) {
	}
	if d.stalled = d.waitFor(ctx, done, errBroadcastsUnsent) != nil; d.stalled {
		return zero
	}
	return result
}

// targets returns the members for one pass.
func (d *broadcastDrain) targets(ctx context.Context) (nodes []*Node) {
	if d.config.NodeSelection != nil {
		return onGossipLane(ctx, d, func() []*Node { return d.selectGossipTargets(departureWave) })
	}
	d.engine.read(func(c *core, now instant) { nodes = c.gossip.appendUserTargets(now, nil, departureWave) })
	return nodes
}

// sendTo calls GetBroadcasts for one member and sends the result. It reports whether there was any.
func (d *broadcastDrain) sendTo(ctx context.Context, n *Node) bool {
	msgs := onGossipLane(ctx, d, func() (clones [][]byte) {
		o := d.outbound
		s, space := o.takeGossip(), o.wire.gossipSpace()
		defer o.giveScratch(s)
		msgs := o.users.forNode(space, 0, o.wire.longestMessage())
		o.sendUsers(s, n, msgs, space)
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
			d.seen[string(msg)], d.taken = true, append(d.taken, msg)
		}
	}
	return len(msgs) > 0
}

// noteBacklog records whether a call left messages behind. An application may refill its queue as
// fast as it is drained, so a queue stops counting after twice the transmissions that its initial
// contents needed.
func (d *broadcastDrain) noteBacklog(msgs [][]byte) {
	d.backlog = false
	for i, first := range msgs {
		draw, _ := readQueueMark(first)
		if draw.backlog == 0 {
			continue
		}
		if _, known := d.allowance[draw.queueID]; !known {
			d.allowance[draw.queueID] = 2 * int64(draw.backlog) * int64(draw.copies)
		}
		for _, msg := range msgs[i:][:bounded(draw.numMessages, 1, len(msgs)-i)] {
			d.allowance[draw.queueID] -= int64(len(msg) + userOverhead)
		}
		d.backlog = d.backlog || d.allowance[draw.queueID] > 0
	}
	d.hadBacklog = d.hadBacklog || d.backlog
}

// finish runs after the leave has been confirmed. It sends what was queued in the meantime. If
// other members have left since the drain began, all copies of a message may have gone to them, so
// it also sends every message once more to members that stay.
func (d *broadcastDrain) finish(ctx context.Context) error {
	if err := d.run(ctx); err != nil {
		return err
	}
	var stayers []*Node
	d.engine.read(func(c *core, now instant) { stayers = c.leaver.stayersIfOthersLeft(now, d.began) })
	if len(stayers) > 0 && d.config.NodeSelection != nil {
		stayers = d.chooseFrom(d.lastSelection.Load(), departureProofs, (*roster).gossipsTo)
	}
	for msgs := d.taken; len(msgs) > 0 && len(stayers) > 0; {
		idle := func(n *Node) bool { return d.outbound.gossipBacklog(n) == 0 }
		if len(msgs) == len(d.taken) || slices.ContainsFunc(stayers, idle) {
			msgs = d.resendBurst(stayers, msgs)
		}
		if d.backlog = len(msgs) > 0; d.backlog && (d.life.isDown() || !pause(ctx, backlogPassInterval)) {
			return d.result(ctx)
		}
	}
	return nil
}

// resendBurst sends up to GossipBurst packets to each node, and returns the remaining messages.
func (d *broadcastDrain) resendBurst(nodes []*Node, msgs [][]byte) (rest [][]byte) {
	o := d.outbound
	s := o.takeGossip()
	defer o.giveScratch(s)
	for _, n := range nodes {
		rest = msgs
		for i := 0; i < max(d.config.GossipBurst, 1) && len(rest) > 0; i++ {
			rest = s.addUsers(rest, o.wire.gossipSpace())
			o.sendTogether(s, toNode(n))
		}
	}
	return rest
}

// writeTimeout returns how long to wait for a transport that makes no progress. Some packets may be
// for lost machines.
func (d *broadcastDrain) writeTimeout() time.Duration {
	return max(flushTimeout, 3*time.Duration(d.outbound.writeTime.Load()))
}

// flush waits until a custom transport has written the pending packets, which Shutdown would
// discard, or until it makes no progress. It fails if ctx ends while a backlog is being written.
func (d *broadcastDrain) flush(ctx context.Context) error {
	fewest, deadline := d.outbound.waiting(), time.Now().Add(d.writeTimeout())
	for fewest > 0 && time.Now().Before(deadline) && !d.life.isDown() {
		if !pause(ctx, time.Millisecond) {
			d.backlog = d.hadBacklog
			return d.result(ctx)
		}
		if n := d.outbound.waiting(); n < fewest {
			fewest, deadline = n, time.Now().Add(d.writeTimeout())
		}
	}
	return nil
}
