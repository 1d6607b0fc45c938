package memberlist

// This file has the Delegate's queues finish the repeats that have expired or been canceled. Only a
// queue's own methods call Finished; see queue_repeats.go. Outside a handover, every call to the
// Delegate that reaches a queue finishes some. There may be thousands, or no gossip rounds, so the
// node adds calls.

import "time"

// A Delegate may ask a queue in only some of its calls, or may have discarded it. finishEndedRepeats
// therefore returns after maxFutileCalls calls in a row that finish nothing, and gives up after that
// has happened maxFutileAttempts times.
const (
	maxFutileCalls    = 4
	maxFutileAttempts = 25
)

// finishEndedRepeats calls the Delegate so that its queues finish their ended repeats, for about the
// given time at most. If it gives up, the node forgets those queues, which then finish the rest
// whenever they are asked.
//
// Each call offers a packet, like an ordinary call, because a Delegate may not get as far as its queue
// with less. A result may be held for gossip, so a round must not fetch anything after this call. The
// calls pause until that result has been sent, because further results could have more copies of the
// same messages, which would all go to one member. They resume in the next ordinary round, so that
// held results cannot take all rounds from new broadcasts.
func (o *outbound) finishEndedRepeats(timeout time.Duration) {
	r := &o.repeats
	numEnded := r.numEnded()
	if numEnded == 0 || r.isPaused.Load() {
		r.numFutileAttempts = 0
		return
	}
	if o.held.hasPostponed() {
		return // a pause does not count as an attempt
	}
	deadline := time.Now().Add(timeout)
	for numFutile := 0; numEnded > 0 && numFutile < maxFutileCalls && time.Now().Before(deadline); {
		if o.held.hasPostponed() {
			break
		}
		r.setDrawMode(drawNothing)
		if msgs := o.users.fetch(o.framer.gossipSpace()); len(msgs) > 0 {
			r.watch(o.users.queues, drawNothing)
			o.postponeBroadcasts(msgs)
		}
		numBefore := numEnded
		numEnded = r.numEnded()
		numFutile++
		if numEnded < numBefore {
			numFutile = 0
			r.numFutileAttempts = 0
		}
	}
	r.numFutileAttempts++
	if r.numFutileAttempts > maxFutileAttempts {
		r.numFutileAttempts = 0
		r.forget(func(q *TransmitLimitedQueue) bool { return !q.hasRepeats() })
	}
}

// postponeBroadcasts keeps msgs, the last result of the Delegate, for which there is no target. If they
// are all still in their queues, it leaves them there, where they can be replaced. Otherwise it holds
// them for gossip.
func (o *outbound) postponeBroadcasts(msgs [][]byte) {
	numKept := 0
	for _, q := range o.users.queues {
		numKept += q.undoLastDraw()
	}
	if numKept != len(msgs) {
		o.held.add(msgs)
		o.reportHeldBroadcasts()
	}
}
