package memberlist

// This file queues packets per peer for a transport that may block, and flushes the queues before
// the node stops.

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// sendQueue writes sealed packets to a custom transport whose WriteTo may block, for example to
// dial. Each address with pending packets has its own writer goroutine, so packets to a peer stay
// in order and an unreachable peer does not delay the others. There is one sendQueue per
// sendPriority, so that gossip does not delay probes and probes do not delay acks.
type sendQueue struct {
	*outbound

	mu          sync.Mutex
	writers     map[Address]*peerWriter // by name too, because a transport may route by name
	peakWriters int                     // largest size of writers, for deleteAndShrink

	// parked is an idle writer, or nil. Reusing it avoids starting a goroutine per packet when the
	// transport keeps up.
	parked *peerWriter

	numPackets atomic.Int64 // packets that are queued or being written
	numBytes   int          // size of those packets, and of the others in their batches
}

// peerWriter is the state of a writer goroutine, which serves one address at a time. Its fields are
// guarded by the mutex of its sendQueue.
type peerWriter struct {
	addr       Address
	queue      []queuedPacket
	numPackets int           // packets that are queued or being written
	wake       chan struct{} // signaled when the writer is assigned an address
}

// queuedPacket is a sealed packet in a sendQueue.
type queuedPacket struct {
	packetInfo
	buf       []byte  // ownership passes to the transport with the write
	expiresAt instant // the packet is dropped if not written by then; 0 for never
}

const (
	// maxPeerWriters limits the writer goroutines per queue, because the source addresses of pings
	// can be forged.
	maxPeerWriters = 1024

	// minPeerQueueDepth is the lower bound on the per-peer packet limit, because one step of the
	// core can produce several packets for a peer.
	minPeerQueueDepth = 4
)

// peerQueueDepth returns how many packets may wait for one peer in one queue.
func (cfg *Config) peerQueueDepth() int { return max(cfg.HandoffQueueDepth, minPeerQueueDepth) }

// put queues a packet for addr without blocking, and assigns a writer to addr if it has none. It
// returns false if the queue is full. After Shutdown it discards the packet and returns true.
func (q *sendQueue) put(addr Address, p queuedPacket) bool {
	// Probe packets expire, or all the pings queued during a long stall would be sent in one burst
	// when it ends.
	if p.priority == priorityProbe {
		p.expiresAt = q.engine.now().add(max(q.config.ProbeInterval, time.Second))
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	w := q.writers[addr]
	switch {
	case q.lifecycle.isShutdown():
		return true
	case q.numBytes > 0 && q.numBytes+len(p.buf) > q.config.maxQueueBytes(),
		w != nil && w.numPackets >= q.config.peerQueueDepth(),
		w == nil && len(q.writers) >= maxPeerWriters:
		return false
	case w == nil:
		w = q.parked
		q.parked = nil
		if w == nil {
			fresh := &peerWriter{wake: make(chan struct{}, 1)}
			q.tasks.start(func() { q.work(fresh) })
			w = fresh
		}
		w.addr = addr
		q.writers[addr] = w
		w.wake <- struct{}{}
	}
	w.queue = append(w.queue, p)
	w.numPackets++
	q.numPackets.Add(1)
	q.numBytes += len(p.buf)
	return true
}

// work is the writer goroutine for w. It writes the packets for w's address until there are none
// left, and then either waits for another address as the parked writer, or exits.
func (q *sendQueue) work(w *peerWriter) {
	var batch []queuedPacket
	for parked := true; parked; {
		select {
		case <-w.wake:
		case <-q.lifecycle.ctx.Done():
			return
		}
		for batch, parked = q.nextBatch(w, batch); len(batch) > 0; batch, parked = q.nextBatch(w, batch) {
			now := q.engine.now()
			for i := range batch {
				now = q.writeTo(now, w.addr, &batch[i])
				q.numPackets.Add(-1)
			}
		}
	}
}

// nextBatch releases the packets in done, and returns those that have been queued for w since. If
// there are none, w gives up its address and becomes the parked writer, unless there already is
// one. parked reports whether w is the parked writer.
func (q *sendQueue) nextBatch(w *peerWriter, done []queuedPacket) (batch []queuedPacket, parked bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := range done {
		w.numPackets--
		q.numBytes -= len(done[i].buf)
	}
	clear(done)
	if cap(done) > maxRetainedBatch {
		done = nil
	}
	batch = w.queue
	w.queue = done[:0]
	if len(batch) == 0 {
		deleteAndShrink(&q.writers, &q.peakWriters, w.addr)
		q.parked = cmp.Or(q.parked, w)
	}
	return batch, q.parked == w
}

// writeTo writes a queued packet to the transport, or drops it if it has expired or the node has
// shut down. It runs on a writer goroutine, without any lock, and may block. It returns the current
// time, so that the next write does not have to read the clock.
func (q *sendQueue) writeTo(startedAt instant, addr Address, p *queuedPacket) instant {
	expired := p.expiresAt != 0 && startedAt > p.expiresAt
	if expired || q.lifecycle.isShutdown() {
		q.meter.drop(dropKindOutgoingPacket, 1)
		return startedAt
	}
	at, err := q.adapter.writeOwned(p.buf, addr)
	endedAt := q.engine.now()
	q.gate.noteWriteLatency(endedAt.sub(startedAt))
	q.endWrite(p.packetInfo, destination{text: addr.Addr, name: addr.Name}, startedAt, at, err)
	if err != nil || p.seq != 0 {
		return q.engine.now() // endWrite may have waited for the log or for the engine's lock
	}
	return endedAt
}

// gossipBacklog returns the number of gossip packets for n that are queued or being written, plus
// the packets that are waiting for a dial check of n.
func (o *outbound) gossipBacklog(n *Node) int {
	q := o.queues[priorityGossip]
	if q == nil {
		return 0
	}
	backlog := o.gate.backlog(n)
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.writers) > 0 { // saves formatting the address
		if w := q.writers[n.FullAddress()]; w != nil {
			backlog += w.numPackets
		}
	}
	return backlog
}

// numQueuedPackets returns the number of packets that are queued or being written, across all send
// queues.
func (o *outbound) numQueuedPackets() int {
	n := 0
	for _, q := range o.queues {
		if q != nil {
			n += int(q.numPackets.Load())
		}
	}
	return n
}

// Flushing.
//
// Shutdown discards the packets that a custom transport has not written yet, so Leave and Shutdown
// wait for them. The waits are bounded, since some packets may be addressed to lost hosts.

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
