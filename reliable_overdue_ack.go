package memberlist

// This file keeps a paused receiver from blocking each SendReliable for all of TCPTimeout, which
// would starve the other receivers of an application that sends to all members in turn. When an ack
// is overdue, the sender probes the receiver, because its next periodic probe of that member may be
// minutes away. If the probe fails, the calls stop waiting, and later calls wait only briefly.
//
// Only the wait for the ack ends early. A message that has been written still arrives when the
// pause or outage ends, whereas an abandoned dial or write would lose it.
//
// The probe does not change the membership. It has no relays and no self-check, because a message
// needs the direct path, and it does not matter which side is at fault.

import (
	"context"
	"os"
	"sync"
	"time"
)

// numReceiverPings is the number of pings that a probe sends by packet.
const numReceiverPings = 5

var errReceiverUnresponsive = newKindError(ErrTimeout,
	"the node has failed a probe, but may still receive the message: %w", os.ErrDeadlineExceeded)

// receiverTiming returns the timing for messages to a node. It returns false if the node must not
// be probed, because probing is disabled or no node of that name is known at that address.
func (rs *reliableSender) receiverTiming(to Address) (t receiverTiming, ok bool) {
	rs.engine.read(func(q coreQueries, now instant) { t, ok = q.receiverTiming(now, rs.engine.epoch, to) })
	return t, ok
}

// receiverHealth records whether a receiver responds. All messages to the receiver share it, so
// that only one probe runs at a time.
type receiverHealth struct {
	mu              sync.Mutex
	respondedAt     time.Time     // last response of any kind
	failedAt        time.Time     // start of the last probe that failed
	failureDeadline time.Time     // until then, that failure counts; zero after a response
	probeDone       chan struct{} // closed when the running probe ends; nil if there is none
}

// recordResponse records that the receiver was responsive at the given time.
func (h *receiverHealth) recordResponse(at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if at.After(h.respondedAt) {
		h.respondedAt = at
	}
	if !at.Before(h.failedAt) {
		h.failureDeadline = time.Time{}
	}
}

func (h *receiverHealth) lastResponseAt() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.respondedAt
}

// isUnresponsive reports whether the receiver has recently failed a probe, and has not responded
// since.
func (h *receiverHealth) isUnresponsive() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return time.Now().Before(h.failureDeadline)
}

// endProbe records the result of the running probe. A failure counts for long enough that a steady
// flow of messages renews it without a gap.
func (h *receiverHealth) endProbe(startedAt time.Time, timeout time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.respondedAt.Before(startedAt) {
		h.failedAt = startedAt
		h.failureDeadline = time.Now().Add(2 * timeout)
	}
	close(h.probeDone)
	h.probeDone = nil
}

// watchReceiver calls giveUp when the sender should stop waiting for the ack to a message of the
// given size, which it has just written. The caller must call stop, and end ctx.
func (rs *reliableSender) watchReceiver(
	ctx context.Context, peer *reliablePeer, size int, giveUp func(),
) (stop func() bool) {
	delay := transmitTime(size) // pings would queue behind the message in the buffers of a slow link
	sentAt := time.Now().Add(delay)
	// Most messages are acked before they need a goroutine or the engine's lock. A receiver that has
	// failed a probe is probed again immediately, in case it has recovered.
	if !peer.health.isUnresponsive() {
		delay += minAckWait
	}
	watch := func() {
		if rs.awaitFailedProbe(ctx, peer, sentAt) {
			giveUp()
		}
	}
	return time.AfterFunc(delay, func() { rs.tasks.start(watch) }).Stop
}

// awaitFailedProbe probes the receiver of a message whenever it has not responded for a while. It
// returns true when the message should fail, and false if ctx ends or probing is not possible.
func (rs *reliableSender) awaitFailedProbe(ctx context.Context, peer *reliablePeer, sentAt time.Time) bool {
	health := &peer.health
	for ctx.Err() == nil {
		timing, ok := rs.receiverTiming(peer.addr)
		if !ok {
			return false
		}
		health.recordResponse(timing.contactAt)
		if health.isUnresponsive() {
			rs.startReceiverProbe(peer, timing)
			remaining := timing.ackWait - time.Since(sentAt)
			if remaining <= 0 {
				return true
			}
			sleepContext(ctx, remaining)
			continue
		}
		untilOverdue := timing.probeDelay - time.Since(sentAt)
		untilStale := rs.config.retryTimeout() - time.Since(health.lastResponseAt())
		if delay := max(untilOverdue, untilStale); delay > 0 {
			sleepContext(ctx, delay)
			continue
		}
		select {
		case <-rs.startReceiverProbe(peer, timing):
		case <-ctx.Done():
		}
	}
	return false
}

// startReceiverProbe starts a probe unless one is running, and returns a channel that is closed
// when the probe ends.
func (rs *reliableSender) startReceiverProbe(peer *reliablePeer, timing receiverTiming) <-chan struct{} {
	h := &peer.health
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.probeDone == nil {
		h.probeDone = make(chan struct{})
		rs.tasks.start(func() { rs.probeReceiver(peer, timing) })
	}
	return h.probeDone
}

// probeReceiver pings a receiver until it responds in any way or the probe times out. Each ping has
// its own share of the timeout, so a stall of the local process does not use up all of it.
func (rs *reliableSender) probeReceiver(peer *reliablePeer, timing receiverTiming) {
	startedAt := time.Now()
	defer peer.health.endProbe(startedAt, timing.probeTimeout)
	waiter := &pingWaiter{done: make(chan struct{}, 1)}
	packet := outPacket{to: toNode(timing.node), priority: priorityProbe}
	rs.engine.step(func(c *core, now instant) { packet.msg = c.registerPing(now, packet.to, waiter).msg })
	defer rs.engine.step(func(c *core, _ instant) { c.cancelPing(waiter) })
	for i := 0; i < numReceiverPings && peer.health.lastResponseAt().Before(startedAt); i++ {
		if i == 1 { // packets may be blocked, so also ping on a stream
			rs.tasks.start(func() { _, _ = rs.identifyReceiver(rs.lifecycle.ctx, peer) })
		}
		rs.outbound.sendAll([]outPacket{packet})
		select {
		case <-waiter.done:
			peer.health.recordResponse(time.Now())
		case <-time.After(timing.probeTimeout / numReceiverPings):
		case <-rs.lifecycle.ctx.Done():
			return
		}
	}
}
