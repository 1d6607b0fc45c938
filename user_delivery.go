package memberlist

import (
	"bytes"
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// In which order does NotifyMsg get the user messages of packets? In that of their arrival, as long as it needs no longer
// than patience for those that wait. From then on, until the program has caught up, new ones go onto a stack as in
// hashicorp/memberlist, so that what is new is heard soon. Those for which the stack has no room are not dropped, but
// queued behind the old ones.

// userDelivery calls NotifyMsg with the user messages of packets, on a goroutine of its own. It holds no lock. Queue and
// stack are bounded in number and bytes; what fits into neither is dropped when it arrives. User messages on streams do not
// pass through it, see conversation.serveUserMessage.
type userDelivery struct {
	services
	events *notifier
	queue  *workQueue[userBatch]
	stack  userStack
	began  time.Time     // when the goroutine began with the packets that had come by then
	hung   atomic.Uint64 // events up to this number were waited for until the timeout
}

// userBatch is the user messages of one packet. They are delivered after the events of that packet and of earlier
// packets, as in v0.7.0. So the program already knows the members that a message may refer to.
type userBatch struct {
	packed []byte // see packMessages
	after  uint64 // number of the last of these events
	queued time.Time
}

func newUserDelivery(s services, events *notifier) *userDelivery {
	d := &userDelivery{services: s, events: events}
	d.queue = newWorkQueue(s.tasks, s.config, func(b userBatch) int { return len(b.packed) }, d.deliver)
	d.stack.limit, d.stack.byteLimit = s.config.HandoffQueueDepth, s.config.queueBytes()
	return d
}

// packedHead is how many bytes the length of a packed message takes.
const packedHead = 4

// packedSize returns how many bytes packMessages needs.
func packedSize(msgs [][]byte) (size int) {
	for _, msg := range msgs {
		size += packedHead + len(msg)
	}
	return size
}

// packMessages copies the user messages of one packet, each after its length. With a list of the copies, which the
// garbage collector has to read, receiving messages of 60 bytes takes a third longer.
//
// The last one comes first: broadcasts are drawn newest first, so that this is the order in which the sender queued them.
func packMessages(msgs [][]byte) []byte {
	packed := make([]byte, 0, packedSize(msgs))
	for _, msg := range slices.Backward(msgs) {
		packed = append(binary.BigEndian.AppendUint32(packed, uint32(len(msg))), msg...)
	}
	return packed
}

// put keeps copies of the messages of a packet for after an event, or reports that they were dropped.
func (d *userDelivery) put(msgs [][]byte, after uint64, from destination) {
	if msgs = d.stack.push(msgs, after); len(msgs) == 0 {
		return
	}
	if !d.queue.hasRoom(packedSize(msgs)) || !d.queue.put(userBatch{packMessages(msgs), after, time.Now()}) {
		d.reportFull(userMsg, len(msgs), from)
	}
}

// waiting returns how many packets, or single messages on the stack, have not been delivered.
func (d *userDelivery) waiting() int {
	d.stack.mu.Lock()
	defer d.stack.mu.Unlock()
	return int(d.queue.waiting.Load()) + len(d.stack.msgs)
}

// deliver calls NotifyMsg for the user messages of one packet, and between them for those that overtake.
func (d *userDelivery) deliver(b userBatch) {
	d.awaitEventsBefore(d.life.ctx, b.after)
	if b.queued.After(d.began) {
		d.began = time.Now()
	}
	for rest := b.packed; len(rest) > 0; {
		if d.stack.open.Load() || time.Since(d.began) > patience {
			d.deliverNewest(true)
		}
		end := packedHead + binary.BigEndian.Uint32(rest)
		d.program.receive(rest[packedHead:end:end])
		rest = rest[end:]
	}
	if d.stack.open.Load() && d.queue.waiting.Load() == 1 {
		d.deliverNewest(false)
	}
}

// overtakers is how many new messages may overtake one that is queued.
const overtakers = 15

// deliverNewest delivers messages from the stack until it is the turn of a queued one. more says whether the packet
// that is being delivered has one.
func (d *userDelivery) deliverNewest(more bool) {
	for n := 0; ; n++ {
		behind := more || d.queue.waiting.Load() > 1
		if behind && n >= overtakers {
			return
		}
		newest, ok := d.stack.pop(behind)
		if !ok {
			return
		}
		d.awaitEventsBefore(d.life.ctx, newest.after)
		d.program.receive(newest.msg)
	}
}

// awaitEventsBefore waits until the events up to eventSeq have been delivered, for at most TCPTimeout. After a timeout
// it does not wait for the same events again.
func (d *userDelivery) awaitEventsBefore(ctx context.Context, eventSeq uint64) {
	if eventSeq <= d.hung.Load() || d.events.reached(eventSeq) {
		return
	}
	timeout, cancel := context.WithTimeout(ctx, d.config.TCPTimeout)
	defer cancel()
	if d.events.wait(timeout, eventSeq) == nil || ctx.Err() != nil {
		return
	}
	storeMax(&d.hung, eventSeq)
}

// userStack has the messages that came while the program was behind.
type userStack struct {
	limit, byteLimit int
	open             atomic.Bool // it takes messages; changed under mu

	mu    sync.Mutex
	msgs  []stackedMessage
	bytes int
}

type stackedMessage struct {
	msg   []byte
	after uint64 // as in userBatch
}

// push keeps copies of the first messages, if the stack is open and as far as it has room, and returns the others.
func (s *userStack) push(msgs [][]byte, after uint64) (rest [][]byte) {
	if !s.open.Load() {
		return msgs
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.open.Load() && len(msgs) > 0 && len(s.msgs) < s.limit && s.bytes+len(msgs[0]) <= s.byteLimit {
		s.msgs, s.bytes = append(s.msgs, stackedMessage{bytes.Clone(msgs[0]), after}), s.bytes+len(msgs[0])
		msgs = msgs[1:]
	}
	return msgs
}

// pop takes the newest message. If there is none, it opens the stack if the program is behind, and closes it otherwise.
func (s *userStack) pop(behind bool) (newest stackedMessage, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := len(s.msgs) - 1
	if last < 0 {
		s.open.Store(behind)
		s.msgs = nil
		return newest, false
	}
	newest = s.msgs[last]
	s.msgs, s.bytes = slices.Delete(s.msgs, last, last+1), s.bytes-len(newest.msg)
	return newest, true
}
