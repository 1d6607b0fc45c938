package history

// This file deals with two processes that had one name at the same time, as in a start-first
// update, or when an isolated member is replaced. When the old process stops responding, the new
// one takes over the name. Its journal does not explain that outage.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// tookOver reports whether a move gave the member's name to a process that was already running at
// the given time. A process that changes its own address records that change.
func (o *observer) tookOver(move *journalEntry, at time.Duration) bool {
	i := slices.IndexFunc(o.runs, func(run processRun) bool { return run.from < at && move.at <= run.to })
	return i >= 0 && o.addr != move.source && !slices.ContainsFunc(o.entries, func(e journalEntry) bool {
		isOwnMove := e.about == o.name && e.reason == memberlist.ReasonMoved
		return isOwnMove && e.at >= o.runs[i].from && e.at < move.at+o.interval
	})
}

// formerProcessRanSince reports whether the process at the member's former address has run since
// the given time, as when a replacement is started for an isolated member.
func (o *observer) formerProcessRanSince(addr string, at time.Duration) bool {
	former := o.otherProcess
	return former != nil && former.addr == addr && former.ownsJournal() && former.ranSince(at)
}

// isBySuccessor reports whether the process that recorded an entry took over its name after the
// given time.
func (ev *evidence) isBySuccessor(e *journalEntry, after time.Duration) bool {
	return slices.ContainsFunc(ev.about[e.observer.name], func(move *journalEntry) bool {
		isLaterMove := move.reason == memberlist.ReasonReplaced && move.at > after
		return isLaterMove && e.observer.tookOver(move, min(e.at, move.at))
	})
}

// takeoverCause returns the cause of an outage that ended when a running process took over the
// member's name. The cause is the move itself, unless the former process still exists and shows a
// fault. c holds the period of the outage.
func (ev *evidence) takeoverCause(
	m *observer, o *outage, c cause, move *journalEntry, restartDeadline time.Duration,
) cause {
	c.kind, c.variant = kindMoved, variantTakeover
	switch former := m.otherProcess; {
	case o.isLeave():
		c.variant = variantHandover
	case former != nil && former.addr == move.source && former.result == queryHung:
		c.kind = kindFrozen
	case m.formerProcessRanSince(move.source, o.onsetAt):
		if fault := ev.faultDuring(former, o); fault.kind != kindUnknown {
			c = fault
			c.from = min(c.from, o.suspectedAt)
		}
	}
	c.formerAddr = move.source
	c.newAddr = ev.addrAfter(move, restartDeadline)
	c.wasTakenOver = true
	return c
}

// faultDuring returns the stall or the network fault that a process recorded during an outage. The
// kind is kindUnknown if there is none. A takeover can end an outage within moments, so the fault
// need not cover much of it.
func (ev *evidence) faultDuring(process *observer, o *outage) cause {
	until := o.declaredAt
	if o.rejoinedAt != never {
		until = o.rejoinedAt
	}
	_, stall := overlap(process.stalls, o.onsetAt, until)
	// The start of an inferred silence is an estimate, which is late if the probes have slowed down.
	_, silence := overlap(process.silences, o.onsetAt, until+ev.intervals(lateSilenceIntervals))
	switch {
	case stall.lasted >= ev.minDisruption() && 2*stall.lasted > silence.lasted:
		return stallCause(stall)
	case silence.lasted > 0:
		return ev.silenceCause(process, silence)
	}
	return cause{kind: kindUnknown}
}

// successorFaults finds the faults of the processes that took over a name. Such a fault did not
// cause the outage, but can have prolonged it.
func (ev *evidence) successorFaults(outages []*outage) (found []*outage) {
	for _, o := range outages {
		if !o.wasTakenOver {
			continue
		}
		fault := ev.faultDuring(ev.member(o.name), o)
		if fault.kind != kindUnknown && fault.from < o.rejoinedAt {
			found = append(found, survivedOutage(o.name, fault))
		}
	}
	return found
}

// isBeingTakenOver reports whether a suspect member's process is gone or out of reach while a
// claimant is running. The peers then accept the claimant within seconds.
func (o *observer) isBeingTakenOver() bool {
	other := o.otherProcess
	isAbsent := o.result == queryRefused || o.result == queryUnreachable
	if other == nil || o.state != memberlist.StateSuspect || !isAbsent {
		return false
	}
	return other.result == queryOK && (other.ownsJournal() || !other.hasJournal)
}
