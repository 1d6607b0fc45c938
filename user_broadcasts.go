package memberlist

import (
	"bytes"
	"encoding/binary"
	"math"
	"sync/atomic"
	"time"
)

// userBroadcasts takes the broadcasts of the program from its Delegate: once for each node of a gossip round, and once
// for each packet in which there is room beside a message. The Delegate is asked for what fits into one packet, since
// many fill whatever room they get, for ever.
//
// A queue that is asked for several packets at once is empty sooner: 300 broadcasts are on all of 8 nodes after 1 s, and
// not after 11 s. So that is done if all that the Delegate has ever returned came from a [TransmitLimitedQueue], which
// marks what it returns.
type userBroadcasts struct {
	program *program
	queued  atomic.Bool  // the Delegate has returned messages
	others  atomic.Bool  // some of them came from no queue
	copies  atomic.Int64 // how often the queue sends each message, by its last answer
	talks   atomic.Bool  // it had some for the last node of a round

	// needsRoom says that it had some although it is asked for one packet at a time, and so may have more than the rounds
	// take. It returned them so quickly that an answer to a ping can wait for it.
	needsRoom atomic.Bool

	restsUntil atomic.Pointer[time.Time] // see forAnswer
}

// take asks the Delegate for messages that have room together with their overhead.
func (u *userBroadcasts) take(room int) [][]byte {
	msgs := u.program.broadcasts(room)
	if len(msgs) > 0 && !u.others.Load() {
		u.queued.Store(true)
		copies, all := fromQueues(msgs)
		u.copies.Store(int64(copies))
		u.others.Store(!all)
	}
	return msgs
}

// forAnswer returns the broadcasts for an answer to a ping. No packet is read meanwhile. So after a slow call, the pings that have
// come during it are answered without one, or the node would never catch up.
func (u *userBroadcasts) forAnswer(room int) [][]byte {
	if until := u.restsUntil.Load(); until != nil && time.Now().Before(*until) {
		return nil
	}
	msgs := u.take(room)
	if took := u.program.broadcastsTook.least(); took > slowCall {
		until := time.Now().Add(took / 8) // to read what has piled up
		u.restsUntil.Store(&until)
	}
	return msgs
}

// forNode returns the broadcasts for a node of a gossip round. packet is the room in one packet, of which used is taken in
// the first one, and longest the length of a message that is sent alone. A queue that has none for up to GossipBurst packets is
// asked for longer ones.
func (u *userBroadcasts) forNode(packet, used, longest int) (msgs [][]byte) {
	const quick = 10 * time.Millisecond
	began := time.Now()
	if !u.queued.Load() || u.others.Load() {
		msgs = u.take(packet - used)
	} else if msgs = u.take(packet*max(u.program.config.GossipBurst, 1) - used); len(msgs) == 0 && used == 0 {
		msgs = u.take(longest + userOverhead)
	}
	u.talks.Store(len(msgs) > 0)
	u.needsRoom.Store(len(msgs) > 0 && (u.others.Load() || u.program.config.GossipBurst <= 1) && time.Since(began) < quick)
	return msgs
}

// GetBroadcasts returns messages for one packet, in queue order. Each message costs its length plus overhead bytes, and
// the sum does not exceed limit; messages that do not fit are skipped. The messages count as sent, and broadcasts that
// reach the retransmit limit are finished. The result is nil if there is nothing to send. The messages must not be
// modified.
func (q *TransmitLimitedQueue) GetBroadcasts(overhead, limit int) [][]byte {
	if q.size.Load() == 0 {
		return nil
	}
	if !q.news { // news that is too long is sent alone
		q.giveUp(limit - overhead)
		if q.RetransmitMult <= 0 && !q.quiet.Swap(true) {
			warnStandard(queueSendsOnce, q.RetransmitMult)
		}
	}
	var copies int
	msgs := q.draw(nil, func(taken []*queueItem, transmits int) []*queueItem {
		copies = transmits
		return q.mu.order.take(taken, overhead, limit)
	})
	return marked(msgs, copies)
}

// giveUp reports items for which the largest room is too small, and finishes them.
func (q *TransmitLimitedQueue) giveUp(room int) {
	q.mu.Lock()
	hopeless := q.mu.dropHopeless(room)
	q.unlock()
	longest := 0
	for _, it := range hopeless {
		longest = max(longest, len(it.msg))
	}
	if q.GivenUp == nil && len(hopeless) > 0 {
		warnStandard(broadcastsGivenUp, len(hopeless), longest, room)
	}
	for _, it := range hopeless {
		if b, ok := it.owner.(Broadcast); ok && q.GivenUp != nil { // those of a Broadcaster are none
			q.GivenUp(b)
		}
		it.owner.Finished()
	}
}

// queueMark is in memory behind the first message that a TransmitLimitedQueue returns. After it come the number of all that
// it returns, and how often it sends each. A node can see by it where the messages of a Delegate come from, which the result of
// GetBroadcasts cannot say in another way.
const queueMark = "\x00queued\x00"

// markNumbers is how many bytes these numbers take.
const markNumbers = 4 + 1

// marked puts a copy with the mark in the place of the first message.
func marked(msgs [][]byte, copies int) [][]byte {
	if len(msgs) > 0 {
		size := len(msgs[0])
		first := append(make([]byte, 0, size+len(queueMark)+markNumbers), msgs[0]...)
		first = binary.BigEndian.AppendUint32(append(first, queueMark...), uint32(len(msgs)))
		msgs[0] = append(first, byte(min(max(copies, 1), math.MaxUint8)))[:size]
	}
	return msgs
}

// fromQueues reports whether all messages come from queues, and the fewest copies that one of these sends.
func fromQueues(msgs [][]byte) (copies int, all bool) {
	copies = math.MaxUint8
	for len(msgs) > 0 {
		behind := msgs[0][len(msgs[0]):cap(msgs[0])] // it is read only if its size fits: the program may be writing there
		if len(behind) != len(queueMark)+markNumbers || !bytes.HasPrefix(behind, []byte(queueMark)) {
			return 0, false
		}
		numbers := behind[len(queueMark):]
		copies = min(copies, int(numbers[4]))
		msgs = msgs[min(max(int(binary.BigEndian.Uint32(numbers)), 1), len(msgs)):]
	}
	return copies, true
}
