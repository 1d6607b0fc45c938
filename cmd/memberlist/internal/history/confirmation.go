package history

// This file decides whether a failure was real although no trusted member recorded it. A stalled or
// isolated member accuses healthy peers, but it also accuses those that have failed, and all
// survivors may be stalled. Its report therefore needs evidence that does not depend on its probes:
// the accused member's own journal, a restart, or this command's query.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// isConfirmed reports whether other evidence confirms a report that has no trusted entries. earlier
// holds the member's outages before that report.
func (ev *evidence) isConfirmed(r *deathReport, earlier []*outage) bool {
	if r.entries[0].reason == memberlist.ReasonLeft { // the member announced it, whoever recorded it
		return true
	}
	name := r.entries[0].about
	returnedAt := ev.returnAfter(r.entries)
	isLatest := r == ev.reports[name][len(ev.reports[name])-1]
	if isLatest && returnedAt == never && ev.isStillUnresponsive(r.entries) {
		return true
	}
	onsetAt := r.firstAt - r.entries[0].lasted - ev.intervals(probeFailureIntervals)
	if n := len(earlier); n > 0 && earlier[n-1].rejoinedAt > onsetAt {
		return false // the evidence from that time belongs to the previous outage
	}
	if ev.isCorroborated(name, onsetAt, r.lastAt) {
		return true
	}
	return ev.hasExitedDuring(r, onsetAt, returnedAt) && ev.isUndisputed(r.entries)
}

// isCorroborated reports whether a member's own journal confirms that it had trouble in a period.
func (ev *evidence) isCorroborated(name string, from, to time.Duration) bool {
	stalled, _ := overlap(ev.member(name).stalls, from, to)
	silent, _ := overlap(ev.member(name).silences, from, to)
	return 3*(stalled+silent) >= to-from
}

// isStillUnresponsive reports whether the query confirms the latest accusations of a member. A
// running member would have refuted them, or would at least respond to this command. A member that
// the lists have dropped cannot be queried, so its failure to return has to suffice.
func (ev *evidence) isStillUnresponsive(accusations []*journalEntry) bool {
	switch m := ev.member(accusations[0].about); {
	case m.result == queryOK, m.result == queryFailed:
		return false
	case m.result != queryNotSent && m.state == memberlist.StateAlive:
		return false
	case m.result == queryRefused, m.result == queryReplaced: // a fault of the accusers cannot cause these
		return !ev.hasDissenter(accusations[0])
	}
	return ev.isUndisputed(accusations)
}

// hasExitedDuring reports whether the process that a report is about had exited: its host refused a
// connection, or the member came back as a new process.
func (ev *evidence) hasExitedDuring(r *deathReport, onsetAt, returnedAt time.Duration) bool {
	m := ev.member(r.entries[0].about)
	if m.ranThrough(onsetAt, r.firstAt) {
		return false
	}
	wasRefused := ev.refusedBetween(m.name, onsetAt, min(r.lastAt+ev.intervals(lateRefusalIntervals), returnedAt))
	return wasRefused || m.nextStart(onsetAt) < min(returnedAt+ev.interval, never)
}

// isUndisputed reports whether only stalls cast doubt on some accusations. The reports of an
// isolated member stay in doubt, because it accuses every peer, whatever happens to that peer.
func (ev *evidence) isUndisputed(accusations []*journalEntry) bool {
	return slices.ContainsFunc(accusations, ev.hadConnectivity) && !ev.hasDissenter(accusations[0])
}

// hasDissenter reports whether some member ran without a stall at the time of an accusation, and
// did not record that failure itself, either shortly before or shortly afterward.
func (ev *evidence) hasDissenter(accusation *journalEntry) bool {
	from := accusation.at - accusation.lasted - ev.intervals(agreementIntervals)
	to := accusation.at + ev.intervals(agreementIntervals)
	for _, peer := range ev.members {
		wasRunning := peer.ranThrough(accusation.at-accusation.lasted, to) && !ev.hadStalled(peer, accusation.at)
		if peer.name == accusation.about || !wasRunning {
			continue
		}
		hasAgreed := slices.ContainsFunc(ev.about[accusation.about], func(e *journalEntry) bool {
			isFailure := e.isSuspicion() || e.isEnd()
			return isFailure && e.observer == peer && e.at > from && e.at < to
		})
		if !hasAgreed {
			return true
		}
	}
	return false
}
