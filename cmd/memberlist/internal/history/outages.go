package history

// This file finds the outages: which member was dead or suspect, from when to when, and whether
// that is over. causes.go explains them.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// phase is how far an outage has progressed.
type phase uint8

const (
	phaseSurvived phase = iota // the member had trouble, but was not declared dead
	phaseSuspect               // the member is still suspect
	phaseGone                  // the member died or left, and has not rejoined
	phaseRejoined              // the member died or left, and has rejoined
)

// outage is a period in which one member failed or had trouble.
type outage struct {
	name        string
	phase       phase
	entries     []*journalEntry // trusted records of the death or leave, or of the open suspicion
	onsetAt     time.Duration   // the earliest time at which the failure is likely to have begun
	suspectedAt time.Duration   // when a member first suspected it
	// declaredAt is when a member first recorded the death or leave, or never if none has.
	declaredAt time.Duration
	lastSeenAt time.Duration // the time of the last of the entries
	rejoinedAt time.Duration // never if it has not rejoined, or if no journal has the time
	removal    *journalEntry // records that the dead member was forgotten; nil if it was not

	cause
}

// outagesOf returns a member's outages, oldest first, and the death entries about it that were
// false positives of members that were at fault themselves.
func (ev *evidence) outagesOf(name string) (outages []*outage, mistaken []*journalEntry) {
	for _, r := range ev.reports[name] {
		entries := slices.DeleteFunc(slices.Clone(r.entries), func(e *journalEntry) bool {
			return !ev.isTrusted(e) || ev.isOutvoted(e)
		})
		if len(entries) == 0 {
			if !ev.isConfirmed(r, outages) {
				mistaken = append(mistaken, r.entries...)
				continue
			}
			entries = r.entries
		}
		if n := len(outages); n > 0 && outages[n-1].rejoinedAt > r.firstAt &&
			!ev.rejoinedBetween(name, outages[n-1].lastSeenAt, r.firstAt) {
			continue // a member learned of the previous death late
		}
		o := ev.newOutage(name, phaseGone, entries)
		o.declaredAt = entries[0].at
		o.rejoinedAt = ev.returnAfter(entries)
		if n := len(outages); n > 0 && outages[n-1].phase == phaseGone {
			outages[n-1].phase = phaseRejoined
		}
		if o.rejoinedAt != never || ev.rejoinedUnrecorded(o) {
			o.phase = phaseRejoined
		}
		outages = append(outages, o)
	}
	if n := len(outages); n > 0 && outages[n-1].phase == phaseGone {
		outages[n-1].removal = ev.removalAfter(name, outages[n-1].declaredAt)
	}
	if len(outages) == 0 || outages[len(outages)-1].phase == phaseRejoined {
		if suspicions := ev.openSuspicions(name); len(suspicions) > 0 {
			outages = append(outages, ev.newOutage(name, phaseSuspect, suspicions))
		}
	}
	return outages, mistaken
}

// removalAfter returns the first record that a member was forgotten after a time, or nil.
func (ev *evidence) removalAfter(name string, declaredAt time.Duration) *journalEntry {
	for _, e := range ev.about[name] {
		if e.isRemoval() && e.at >= declaredAt {
			return e
		}
	}
	return nil
}

// isRemoved reports whether the outage ended with the member's removal from the cluster.
func (o *outage) isRemoved() bool { return o.removal != nil }

// endAt returns when the fault ended or the member was removed, or never.
func (o *outage) endAt() time.Duration {
	if o.isRemoved() {
		return min(o.to, o.removal.at)
	}
	return o.to
}

// newOutage returns the outage that some entries record.
func (ev *evidence) newOutage(name string, p phase, entries []*journalEntry) *outage {
	o := &outage{
		name: name, phase: p, entries: entries, suspectedAt: entries[0].at,
		lastSeenAt: entries[len(entries)-1].at, declaredAt: never, rejoinedAt: never,
	}
	for _, e := range entries {
		o.suspectedAt = min(o.suspectedAt, e.at-e.lasted)
	}
	// It takes up to two intervals until a member is probed and the probe fails. The failure cannot
	// have begun before the member joined, though.
	o.onsetAt = o.suspectedAt - ev.intervals(probeFailureIntervals)
	for _, e := range ev.about[name] {
		if e.isReturn() && e.observer == entries[0].observer && e.at < o.suspectedAt {
			o.onsetAt = max(o.onsetAt, e.at)
		}
	}
	return o
}

// rejoinedBetween reports whether a member that had already recorded the named member as dead or
// left saw it rejoin during a period.
func (ev *evidence) rejoinedBetween(name string, from, to time.Duration) bool {
	return slices.ContainsFunc(ev.about[name], func(e *journalEntry) bool {
		return e.isReturn() && e.at > from && e.at <= to && e.observer.lastChange(name, e.at-1) != nil
	})
}

// rejoinedUnrecorded reports whether a member is back although the journals have dropped that
// entry. The member list shows it once the death has had time to spread, provided that the list
// also has the reporting members as alive: otherwise it may come from the other side of a
// partition.
func (ev *evidence) rejoinedUnrecorded(o *outage) bool {
	m := ev.member(o.name)
	return m.result != queryNotSent && m.state == memberlist.StateAlive &&
		o.lastSeenAt < -ev.intervals(deathSpreadIntervals) &&
		!slices.ContainsFunc(m.silences, span.isOpen) &&
		!slices.ContainsFunc(o.entries, func(e *journalEntry) bool { return e.observer.state != memberlist.StateAlive })
}

// openSuspicions returns the suspicions of a member that no journal shows as resolved. Untrusted
// suspicions count only if there are no trusted ones, and the member is still unresponsive.
func (ev *evidence) openSuspicions(name string) []*journalEntry {
	if trusted := ev.unresolvedSuspicions(name, ev.isTrusted); len(trusted) > 0 {
		return trusted
	}
	all := ev.unresolvedSuspicions(name, func(*journalEntry) bool { return true })
	if len(all) > 0 && ev.isStillUnresponsive(all) {
		return all
	}
	return nil
}

// unresolvedSuspicions returns the suspicions with which the selected changes of a member end.
func (ev *evidence) unresolvedSuspicions(name string, selected func(*journalEntry) bool) (open []*journalEntry) {
	for _, e := range ev.about[name] {
		switch {
		case e.isObservation() || !selected(e):
		case e.isSuspicion():
			open = append(open, e)
		default:
			open = nil
		}
	}
	// Journals drop entries, so an old suspicion is open only if the member list agrees.
	if n := len(open); n > 0 && open[n-1].at < -ev.intervals(openSuspicionIntervals) &&
		ev.member(name).state != memberlist.StateSuspect {
		return nil
	}
	return open
}

// isNear reports whether a time is within nearOutageIntervals of an outage.
func (ev *evidence) isNear(o *outage, at time.Duration) bool {
	return at > o.onsetAt-ev.intervals(nearOutageIntervals) &&
		at < max(o.lastSeenAt, o.to)+ev.intervals(nearOutageIntervals)
}

// survivedOutage returns an outage for trouble during which the member was not declared dead.
func survivedOutage(name string, c cause) *outage {
	return &outage{
		name: name, phase: phaseSurvived, onsetAt: c.from, suspectedAt: c.from, lastSeenAt: c.to,
		declaredAt: never, rejoinedAt: never, cause: c,
	}
}

// isOpen reports whether the outage may still be going on.
func (o *outage) isOpen() bool {
	isGoneForGood := o.kind == kindLeft || o.variant == variantReplaced || o.isRemoved()
	isUnresolved := o.phase == phaseSuspect || o.phase == phaseGone || o.to == never
	return isUnresolved && !isGoneForGood
}
