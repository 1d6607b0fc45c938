package search

// This file checks what docs/reference/callbacks.md promises about the order and the arguments of
// callbacks.

import (
	"fmt"
	"slices"
)

// recordBreach records that a callback has seen something that must not happen. The caller holds
// simulation.mu.
func (a *app) recordBreach(format string, args ...any) {
	if a.breach == "" {
		a.breach = fmt.Sprintf("at %s, %s ", a.sim.Net.Now(), a.sim.nameOf(a.process.Number)) + fmt.Sprintf(format, args...)
	}
}

// recordCorruption is like recordBreach for data that no node has sent. It does nothing once a step
// has begun to corrupt packets on purpose.
func (a *app) recordCorruption(format string, args ...any) {
	if !a.sim.history.hasStep(span{0, a.sim.Net.Now()}, stepMutate) {
		a.recordBreach(format, args...)
	}
}

// beginCallback records a breach if the library calls the application after Shutdown.
func (a *app) beginCallback(name string) {
	a.sim.locked(func() {
		if a.shutDownAt < a.sim.Net.Now() {
			a.recordBreach("gets a call of %s after Shutdown", name)
		}
	})
}

// checkCallbacks checks the callbacks of all subjects.
func (s *simulation) checkCallbacks() {
	s.couldFail(checkCallbacks)
	for _, p := range s.processes {
		if s.isSubject(p) {
			s.expect(checkCallbacks, p.App.breach == "", "%s", p.App.breach)
		}
	}
	if !s.setup.isOrdinary() {
		return
	}
	for _, c := range s.calls {
		if c.err == nil && s.isSubject(c.caller) && c.to < c.caller.App.stoppedAt && s.mustAwaitEvents(c) {
			s.checkEventsPrecede(c)
		}
	}
}

// mustAwaitEvents reports whether a call has to wait for its events. A fault can leave a backlog of
// events, for which calls do not wait, until the events have made all member lists right again.
func (s *simulation) mustAwaitEvents(c *call) bool {
	sinceHealed := span{s.history.healedBefore(c.from), c.to}
	return s.history.isFaultless(sinceHealed) && !s.isSlowedDown(c.span) && !s.isForgedBy(c.to)
}

// checkEventsPrecede checks that the events that a successful call causes come before its return,
// and before the messages that follow it.
func (s *simulation) checkEventsPrecede(c *call) {
	a := c.caller.App
	switch c.kind {
	case callJoin:
		isUncertain := func(seed *process) bool { return s.hasRecordOfEnd(seed, c.to) || !s.isMemberDuring(seed, c.span) }
		isListed := func(seed *process) bool { return a.listsAt(seed, c.to) }
		if !slices.ContainsFunc(c.peers, isUncertain) {
			s.expect(checkCallbacks, slices.ContainsFunc(c.peers, isListed), "%s returns before NotifyJoin", c)
		}
	case callLeave, callClusterStop:
		s.expect(checkCallbacks, a.removedAt(c.caller, c.from) <= c.to, "%s returns before NotifyLeave", c)
	case callReliable, callBestEffort:
		receiver := c.peers[0]
		if c.followsJoin && c.numDeliveries > 0 && s.isSubject(receiver) && s.setup.isLossless() {
			s.expect(checkCallbacks, receiver.App.addedAt(c.caller, 0) <= c.deliveredAt, "%s overtakes NotifyJoin", c)
		}
	}
}
