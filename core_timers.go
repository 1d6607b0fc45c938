package memberlist

// This file keeps the core's time: the deadlines of periodic tasks, the timers of individual pings
// and suspicions, and the offset to the wall clock.

import (
	"slices"
	"time"
)

// periodicTask identifies a scheduled job of the core. A task runs either repeatedly or once after
// a particular event.
type periodicTask int

const (
	taskProbe       periodicTask = iota // start the next probe round
	taskReap                            // age tombstones and remove the expired ones
	taskGossip                          // send broadcasts to the next few members
	taskPushPull                        // run a push/pull with a random member
	taskCatchUp                         // fetch missed updates after a mass join
	taskReconnect                       // ping a dead or left node to see if it is running
	taskSeeds                           // contact the seeds
	taskLeave                           // notify more members that the local node is leaving
	taskLogChanges                      // log a summary of membership changes
	taskSampleQueue                     // report the number of queued broadcasts
	numTasks
)

// earliestDeadline returns when the next task or timer is due. That timer may be stale.
func (c *coreContext) earliestDeadline() instant {
	return min(slices.Min(c.nextRunAt[:]), c.timers.next())
}

// timers is a list of timers, sorted by expiry with the earliest first.
//
// It is not a container/heap, because timers with the same expiry must fire in the order in which
// they were set, and because heap.Push and heap.Pop would allocate for each timer. The list is
// short unless many members are suspect, and a new timer usually belongs near its end.
type timers struct {
	list          []timer
	numAfterSweep int // number of timers that the last sweep left
}

// timer is a deadline for a target. Timers are never canceled. A timer that is no longer needed
// becomes stale instead, and sweep removes the stale timers when the list grows long.
type timer struct {
	at     instant
	target timerTarget
}

// timerTarget is the object that a timer belongs to: a *pendingPing, a *suspicion, a *heldDeath or
// a *heldLeave. core.expireTimers determines what happens when the timer expires.
type timerTarget interface {
	// stale reports whether the target no longer needs its timers.
	stale() bool
}

// minTimersToSweep is the number of timers below which sweep does nothing.
const minTimersToSweep = 1024

// set adds a timer for target that expires at the given time.
func (t *timers) set(at instant, target timerTarget) {
	i, _ := slices.BinarySearchFunc(t.list, at, func(a timer, at instant) int {
		if a.at > at {
			return 1
		}
		return -1
	})
	t.list = slices.Insert(t.list, i, timer{at, target})
}

// next returns when the earliest timer expires, or never if there are no timers.
func (t *timers) next() instant {
	if len(t.list) == 0 {
		return never
	}
	return t.list[0].at
}

// pop removes the earliest timer and returns its target.
func (t *timers) pop() timerTarget {
	first := t.list[0].target
	t.list[0] = timer{}
	t.list = t.list[1:]
	return first
}

// dropStale removes stale timers from the front of the list, then sweeps the rest if necessary.
// Most ping timers become stale before they expire, and waking up for them would be the main cost
// of an idle node.
func (t *timers) dropStale() {
	for len(t.list) > 0 && t.list[0].target.stale() {
		t.pop()
	}
	t.sweep()
}

// sweep removes all stale timers once the list is twice as long as it was after the last sweep, and
// releases excess capacity. The number of timers that remain is bounded: a few for each suspicion
// and each pending ping.
func (t *timers) sweep() {
	if len(t.list) > max(minTimersToSweep, 2*t.numAfterSweep) {
		t.list = slices.DeleteFunc(t.list, func(a timer) bool { return a.target.stale() })
		t.numAfterSweep = len(t.list)
	}
	if cap(t.list) > minTimersToSweep && cap(t.list) > 4*len(t.list) {
		t.list = slices.Clone(t.list)
		t.numAfterSweep = len(t.list)
	}
}

// randomInstant returns a random instant within the period of length d that starts at now.
func (ms *membership) randomInstant(now instant, d time.Duration) instant {
	return now.add(time.Duration(ms.rng.Int64N(int64(d)) + 1))
}

// setWallClock records that the wall clock reads unixNano at the instant now.
func (ms *membership) setWallClock(now instant, unixNano int64) {
	ms.unixOffset = uint64(unixNano) - uint64(now)
}

// unixNano returns the wall-clock time at now, in nanoseconds since the Unix epoch. The wall clock
// can be wrong, and it can jump.
func (ms *membership) unixNano(now instant) uint64 { return ms.unixOffset + uint64(now) }
