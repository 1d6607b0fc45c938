package memberlist

// This file waits for outgoing packets that a custom transport has not written yet, because Shutdown
// discards them. The waits are bounded, since some packets may be addressed to lost hosts.

import (
	"context"
	"time"
)

const (
	// leaveFlushTimeout is how long Leave waits for a transport that does not make progress, unless
	// the transport is known to be slow.
	leaveFlushTimeout = time.Second

	// shutdownFlushTimeout is how long Shutdown waits for user broadcasts to be written.
	shutdownFlushTimeout = 100 * time.Millisecond
)

// flush waits until the queued packets have been written, the transport stops making progress, or
// ctx ends.
func (o *outbound) flush(ctx context.Context) {
	fewest := o.numUnsentPackets()
	progressAt := time.Now()
	for fewest > 0 && time.Since(progressAt) < o.flushTimeout() && sleepContext(ctx, time.Millisecond) {
		if n := o.numUnsentPackets(); n < fewest {
			fewest = n
			progressAt = time.Now()
		}
	}
}

// numUnsentPackets returns the number of packets in the dial gate and the send queues. It counts
// them in the order in which they move, so that it does not overlook any.
func (o *outbound) numUnsentPackets() int { return o.gate.numHeld() + o.numQueuedPackets() }

// flushTimeout returns how long flush waits for the next packet to be written.
func (o *outbound) flushTimeout() time.Duration {
	return max(leaveFlushTimeout, 3*time.Duration(o.lastPingWriteLatency.Load()))
}

// flushGossip waits for at most shutdownFlushTimeout until the current gossip round has been
// written. A queue calls Broadcast.Finished before the last packets with that broadcast are built,
// and an application may react by calling Shutdown.
func (r *effectRunner) flushGossip() {
	if r.config.effectiveDelegate() == nil {
		return
	}
	ctx, cancel := context.WithTimeout(r.lifecycle.ctx, shutdownFlushTimeout)
	defer cancel()
	for !r.gossipLane.isIdle() {
		if !sleepContext(ctx, time.Millisecond) {
			return
		}
	}
	r.outbound.flush(ctx)
}
