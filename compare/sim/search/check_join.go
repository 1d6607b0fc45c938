package search

// This file checks what guarantee 5 promises after Join has returned nil.

import (
	"slices"
	"time"
)

// hasJoinedAll reports whether a call to Join has succeeded with each of its seeds, so that it is
// known which of them the guarantee is about.
func (c *call) hasJoinedAll() bool { return c.err == nil && c.numJoined == len(c.peers) }

// connectsSubjects reports whether the caller of Join and a seed both run the version under test,
// and stay members on a network without faults until a time. The caller may become a member only
// through the call.
func (s *simulation) connectsSubjects(c *call, seed *process, until time.Duration) bool {
	isMemberFrom := func(p *process, from time.Duration) bool {
		isRunning := p.App.startedAt <= c.from && until < p.App.stoppedAt
		return s.isSubject(p) && isRunning && !s.history.isAbsent(p.Number, span{from + 1, until + 1})
	}
	return isMemberFrom(c.caller, c.to) && isMemberFrom(seed, c.from) && s.history.isFaultless(span{c.from, until})
}

// checkJoinListsSeeds checks when the caller of Join lists each of its seeds.
func (s *simulation) checkJoinListsSeeds(c *call) {
	if !c.hasJoinedAll() || !s.setup.isLossless() || s.isForgedBy(c.to) {
		return
	}
	for _, seed := range c.peers {
		listedAt := c.caller.App.listedAt(seed, c.to)
		bound := s.seedBound(c.from)
		until := min(listedAt, c.to+bound)
		if !s.canHeal(until) || !s.connectsSubjects(c, seed, until) {
			continue
		}
		switch {
		case !s.hasRecordOfEnd(seed, c.to):
			s.expect(checkJoinListsSeed, listedAt == c.to, "%s returns before it lists %s", c, seed.Name)
		case !s.setup.hasSlowTransport(): // otherwise the seed's refutation can wait in a queue
			s.couldFailIf(checkJoinListsSeed, !c.caller.App.listsAt(seed, c.from))
			s.expectWithin(checkJoinListsSeed, listedAt-c.to, bound, "after %s, listing %s", c, seed.Name)
		}
	}
}

// hasRecordOfEnd reports whether a node may know the name of a process as that of a node that is
// gone or elsewhere, because the name has had another process or has been reported as gone.
func (s *simulation) hasRecordOfEnd(p *process, at time.Duration) bool {
	hasReported := func(observer *process) bool { return observer.App.removedAt(p, 0) <= at }
	return p.App.life > 1 || slices.ContainsFunc(s.processes, hasReported)
}

// checkJoinMerges checks the member lists that advance has seen since a Join that has connected all
// running processes, whether or not the nodes reconnect. The caller holds s.mu.
func (s *simulation) checkJoinMerges() {
	now := s.Net.Now()
	if !s.canHeal(now) || !s.hasSustainableRejoinLoop() || !s.setup.outlastsRetransmissions() || s.isForgedBy(now) {
		return
	}
	for _, c := range s.callsOf(callJoin) {
		if len(c.peers) == 1 && c.hasJoinedAll() && s.connectsAll(c) {
			seed := c.peers[0]
			s.couldFailIf(checkJoinMerges, c.caller.App.removedAt(seed, 0) < c.from && !c.caller.App.listsAt(seed, c.from))
			took := max(0, s.lastWrong.ofSubjectsAt-c.to)
			s.expectWithin(checkJoinMerges, took, s.healingBound(), "after %s, merging (%s)", c, s.lastWrong.ofSubjects)
		}
	}
}

// connectsAll reports whether each running process was listed by the caller of Join or
// by its seed when the call began, and no fault, start or stop has occurred since. The caller holds
// s.mu.
func (s *simulation) connectsAll(c *call) bool {
	seed := c.peers[0]
	since := span{c.from + 1, s.Net.Now()}
	hasChanged := func(f *fault) bool { return since.contains(f.from) || since.contains(f.to) }
	isOutside := func(p *process) bool {
		isListed := c.caller.App.listsAt(p, c.from) || seed.App.listsAt(p, c.from)
		return !isListed && p.App.exit == ""
	}
	return s.connectsSubjects(c, seed, since.to) && !s.history.hasFault(since, hasChanged) &&
		!slices.ContainsFunc(s.processes, isOutside)
}
