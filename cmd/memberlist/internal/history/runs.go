package history

// This file finds out when each of a member's processes ran. With Config.PeersFile, a journal
// begins with the entries of earlier processes, which are evidence just like those of the current
// process.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// processRun is a period in which one process of a member is known to have run. For an earlier
// process, it ends with the last saved entry, although the process may have run for longer.
type processRun struct {
	from, to   time.Duration // to is never for the current process
	startKnown bool          // from is the start of the process, not merely its oldest entry
}

// isProcessStart reports whether the entry is a member's record of its own start.
func (e *journalEntry) isProcessStart() bool {
	return e.about == e.observer.name && e.isReturn() && e.reason != memberlist.ReasonMoved
}

// earlierJournals returns the entries of each earlier process of the member, oldest first.
func (o *observer) earlierJournals() (journals [][]journalEntry) {
	first := 0
	for i := 0; i < len(o.entries) && o.entries[i].at < o.startedAt; i++ {
		next := i + 1
		if next == len(o.entries) || o.entries[next].at >= o.startedAt || o.entries[next].isProcessStart() {
			journals = append(journals, o.entries[first:next])
			first = next
		}
	}
	return journals
}

// findRuns extracts the runs of the member's processes from its journal.
func (o *observer) findRuns() {
	o.runs = nil
	for _, entries := range o.earlierJournals() {
		first, last := &entries[0], &entries[len(entries)-1]
		o.runs = append(o.runs, processRun{from: first.firstAt, to: last.at, startKnown: first.isProcessStart()})
	}
	if o.hasJournal {
		o.runs = append(o.runs, processRun{from: o.startedAt, to: never, startKnown: true})
	}
}

// runUntil returns until when the process that ran at a time is known to have run. It returns the
// time itself if the journal does not show such a process.
func (o *observer) runUntil(at time.Duration) time.Duration {
	for _, run := range o.runs {
		if run.from < at && at <= run.to {
			return run.to
		}
	}
	return at
}

// ranThrough reports whether the member's journal shows that one process ran throughout a period.
func (o *observer) ranThrough(from, to time.Duration) bool {
	return slices.ContainsFunc(o.runs, func(run processRun) bool { return run.from < from && to <= run.to })
}

// ranSince reports whether the member's current process has run since a time.
func (o *observer) ranSince(at time.Duration) bool { return o.ranThrough(at, never) }

// ranMostOf reports whether the member's processes together ran for more than half of a period.
func (o *observer) ranMostOf(from, to time.Duration) bool {
	var total time.Duration
	for _, run := range o.runs {
		total += max(min(run.to, to)-max(run.from, from), 0)
	}
	return 2*total > to-from
}

// nextStart returns the first known start of one of the member's processes at or after a time, or
// never.
func (o *observer) nextStart(at time.Duration) time.Duration {
	for _, run := range o.runs {
		if run.startKnown && run.from >= at {
			return run.from
		}
	}
	return never
}

// recordedFailureAfter reports whether the process that ran at a time went on to record a
// suspicion, a death or a leave, including its own leave.
func (o *observer) recordedFailureAfter(at time.Duration) bool {
	until := o.runUntil(at)
	return slices.ContainsFunc(o.entries, func(e journalEntry) bool {
		return e.at > at && e.at <= until && (e.isSuspicion() || e.isEnd())
	})
}

// mayHaveExited reports whether the member's process may have exited after the given time.
func (o *observer) mayHaveExited(after time.Duration) bool {
	return o.result != queryOK || (o.hasJournal && o.startedAt > after)
}

// savesJournal reports whether the member's journal has entries of an earlier process, which shows
// that Config.PeersFile is set.
func (o *observer) savesJournal() bool { return len(o.runs) > 1 }
