package memberlist

import (
	"context"
	"errors"
	"net/netip"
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
	spare   sync.Pool    // *waitingPacket

	mu    sync.Mutex
	bytes int
	lanes map[laneKey]*lane
	peak  int // the most lanes, for deleteFrom
}

// lane has the packets for one address, while one of them is being sent.
type lane struct {
	key    laneKey
	behind []*waitingPacket // what waits for that one
}

type laneKey struct {
	addr netip.AddrPort
	text string
}

type waitingPacket struct {
	outPacket
	since  time.Time // not set for answers
	memory []byte    // of its messages
	list   [][]byte  // of its parts
}

// copyOf returns a copy of a packet, in the memory of one that has been sent.
func (q *sendQueue) copyOf(p *outPacket) *waitingPacket {
	w, ok := q.spare.Get().(*waitingPacket)
	if !ok {
		w = new(waitingPacket)
	}
	w.outPacket, w.memory, w.list = *p, slices.Grow(w.memory[:0], p.size()), w.list[:0]
	keep := func(msg []byte) []byte {
		w.memory = append(w.memory, msg...)
		return slices.Clip(w.memory[len(w.memory)-len(msg):])
	}
	if p.msg != nil {
		w.msg = keep(p.msg)
	}
	for _, msg := range p.parts {
		w.list = append(w.list, keep(msg))
		w.parts = w.list
	}
	if p.urgent != urgentReply {
		w.since = time.Now()
	}
	return w
}

// release keeps the memory of a packet for another one, unless that would hold much more than the queue counts.
func (q *sendQueue) release(w *waitingPacket) {
	const usual = 2 << 10
	if cap(w.memory) <= usual {
		q.spare.Put(w)
	}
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
		o.queues[i] = &sendQueue{outbound: o, lanes: make(map[laneKey]*lane)}
	}
}

// put queues a copy of a packet, and reports whether there was room.
func (q *sendQueue) put(p *outPacket) bool {
	key, queued := laneKey{p.to.addr, p.to.text}, q.copyOf(p)
	q.mu.Lock()
	defer q.mu.Unlock()
	l, busy := q.lanes[key]
	switch {
	case busy && q.joinsEarlierTurn(l.behind, queued):
		q.meter.drop(outgoingPacket, 1)
		return true
	case q.bytes > 0 && q.bytes+p.size() > q.config.queueBytes():
		return false
	case busy && len(l.behind)+1 >= max(q.config.HandoffQueueDepth, leastBehind), !busy && len(q.lanes) >= maxSenders:
		return false
	case busy:
		l.behind = append(l.behind, queued)
	default:
		l := &lane{key: key}
		if !q.senders.start(func() { q.work(l, queued) }) {
			return true // after Shutdown, packets are dropped
		}
		q.lanes[key] = l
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
		earlier.outPacket, earlier.since = p.outPacket, p.since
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
	if l, busy := q.lanes[laneKey{to.addr, to.text}]; busy {
		return 1 + len(l.behind)
	}
	return 0
}

// work sends a packet, and those that come for the same node meanwhile. Pings, and what else is urgent at one moment
// only, are dropped if they waited until nobody expects an answer any more: if sending was blocked for a minute,
// hundreds of them would leave at once, from each node that was.
func (q *sendQueue) work(l *lane, p *waitingPacket) {
	for ; p != nil; p = q.next(l, p) {
		if p.urgent == urgentProbe && time.Since(p.since) > max(q.config.ProbeInterval, time.Second) {
			q.meter.drop(outgoingPacket, 1)
			continue
		}
		s := q.takeScratch()
		q.sendNow(s, &p.outPacket)
		q.giveScratch(s)
	}
}

// next returns the packet after one that is done with, or nil.
func (q *sendQueue) next(l *lane, done *waitingPacket) (p *waitingPacket) {
	size := done.size()
	q.release(done)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting.Add(-1)
	q.bytes -= size
	if len(l.behind) == 0 || q.tasks.isClosed() {
		deleteFrom(&q.lanes, &q.peak, l.key)
		return nil
	}
	p, l.behind = l.behind[0], l.behind[1:]
	return p
}

func (o *outbound) waiting() (n int) {
	for _, q := range o.queues {
		if q != nil {
			n += int(q.waiting.Load())
		}
	}
	return n
}

// flushTimeout bounds the wait for packets on transports whose sending may block: some may be for lost machines.
const flushTimeout = time.Second

// flush waits until the queues are empty, but at most for flushTimeout. Shutdown would drop the packets in them, and
// with them perhaps the last broadcast of the program. The time in which the transport is busy with gossip does not count until it
// is done with a packet of that number or a higher one. So one that is slow for all nodes gets the time that it needs.
func (o *outbound) flush(ctx context.Context, number uint64) {
	for since := time.Now(); o.waiting() > 0 && time.Since(since) < flushTimeout && !o.tasks.isClosed() && pause(ctx, time.Millisecond); {
		if done := o.gossipDone.Load(); done < number && o.gossipBegun.Load() > done {
			since = time.Now()
		}
	}
}
