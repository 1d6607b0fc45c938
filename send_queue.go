package memberlist

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// sendQueue passes packets to a transport whose sending may block, because it dials for instance. What goes to one node
// stays in order, and a node that cannot be reached holds up no other: there is a goroutine for each node to which
// something is being sent.
type sendQueue struct {
	*outbound
	waiting atomic.Int64 // packets that are not sent yet

	mu     sync.Mutex
	bytes  int
	behind map[destination][]*waitingPacket // by address: what waits for the packet that is being sent
	peak   int                              // the most entries of behind, for deleteFrom
}

type waitingPacket struct {
	outPacket
	since time.Time
}

// maxSenders is how many nodes can have a packet in one queue. With more, somebody invents addresses.
const maxSenders = 1024

// leastBehind is how many packets for one node a queue takes at least: one step of the core can make several.
const leastBehind = 4

var errQueueFull = errors.New("memberlist: the queue of outgoing packets is full")

// queueOutgoing makes the queues if the transport needs them.
func (o *outbound) queueOutgoing() {
	if a, adapted := o.transport.(*transportAdapter); !adapted || !a.mayBlock() {
		return
	}
	for i := range o.queues {
		o.queues[i] = &sendQueue{outbound: o, behind: make(map[destination][]*waitingPacket)}
	}
}

// put queues a packet, and reports whether there was room.
func (q *sendQueue) put(p *outPacket) bool {
	to := destination{addr: p.to.addr, text: p.to.text}
	queued := &waitingPacket{*p, time.Now()}
	queued.msg = bytes.Clone(p.msg)
	q.mu.Lock()
	defer q.mu.Unlock()
	behind, busy := q.behind[to]
	switch {
	case q.joinsEarlierTurn(behind, queued):
		q.meter.drop(outgoingPacket, 1)
		return true
	case q.bytes > 0 && q.bytes+p.size() > q.config.queueBytes():
		return false
	case busy && len(behind)+1 >= max(q.config.HandoffQueueDepth, leastBehind), !busy && len(q.behind) >= maxSenders:
		return false
	case busy:
		q.behind[to] = append(behind, queued)
	case q.tasks.start(func() { q.work(to, queued) }):
		q.behind[to] = nil
	default:
		return true // after Shutdown, packets are dropped
	}
	q.waiting.Add(1)
	q.bytes += p.size()
	return true
}

// joinsEarlierTurn reports whether p is a node's turn in a round of gossip, while its turn of an earlier round still waits. That
// one then stands for both, since it takes its messages when it leaves. Otherwise turns would pile up behind a transport that
// is slower than the rounds, and news would wait behind all of them.
func (q *sendQueue) joinsEarlierTurn(behind []*waitingPacket, p *waitingPacket) bool {
	isTurn := func(p *waitingPacket) bool { return p.msg == nil && p.parts == nil }
	if !isTurn(p) {
		return false
	}
	for _, earlier := range slices.Backward(behind) {
		if !isTurn(earlier) || (earlier.share == nil) != (p.share == nil) {
			continue
		}
		if p.since.Sub(earlier.since) <= q.config.GossipInterval/2 { // Leave makes several turns at once
			return false
		}
		*earlier = *p
		return true
	}
	return false
}

// size returns how many bytes of messages a packet holds while it waits.
func (p *outPacket) size() int {
	size := len(p.msg)
	for _, msg := range p.parts {
		size += len(msg)
	}
	return size
}

// length returns how many packets for a node are not sent yet.
func (q *sendQueue) length(to destination) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	if behind, busy := q.behind[destination{addr: to.addr, text: to.text}]; busy {
		return 1 + len(behind)
	}
	return 0
}

// work sends a packet, and those that come for the same node meanwhile. Pings, and what else is urgent at one moment
// only, are dropped if they waited until nobody expects an answer any more: if sending was blocked for a minute,
// hundreds of them would leave at once, from each node that was.
func (q *sendQueue) work(to destination, p *waitingPacket) {
	for more := true; more; p, more = q.next(to, p.size()) {
		if p.urgent == urgentProbe && time.Since(p.since) > max(q.config.ProbeInterval, time.Second) {
			q.meter.drop(outgoingPacket, 1)
			continue
		}
		s := q.takeScratch()
		q.sendNow(s, &p.outPacket)
		q.giveScratch(s)
	}
}

// next returns the next packet for a node, after one of the given size.
func (q *sendQueue) next(to destination, sent int) (p *waitingPacket, more bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting.Add(-1)
	q.bytes -= sent
	behind := q.behind[to]
	if len(behind) == 0 || q.tasks.isClosed() {
		deleteFrom(&q.behind, &q.peak, to)
		return p, false
	}
	q.behind[to] = behind[1:]
	return behind[0], true
}

func (o *outbound) waiting() (n int) {
	for _, q := range o.queues {
		if q != nil {
			n += int(q.waiting.Load())
		}
	}
	return n
}

// flushTimeout bounds the wait for packets on transports whose sending may block.
const flushTimeout = time.Second

// flush waits until the queues are empty, but at most for flushTimeout. Shutdown would drop the packets in them, and
// with them perhaps the last broadcast of the program.
func (o *outbound) flush(ctx context.Context) {
	if o.waiting() == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	for o.waiting() > 0 && !o.tasks.isClosed() && pause(ctx, time.Millisecond) {
	}
}
