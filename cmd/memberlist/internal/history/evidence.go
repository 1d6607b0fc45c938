package history

// This file indexes the journals, and decides which entries can be trusted. A member that was
// stalled or isolated (spans.go) accuses healthy peers, so its entries from that time are evidence
// only about itself, unless other evidence confirms them (confirmation.go).

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// never is the end of a period that has not ended. It is later than any journal entry.
const never = time.Duration(1 << 61)

// evidence is the content of all journals.
type evidence struct {
	interval      time.Duration // the longest probe interval; failure detection takes multiples of it
	packetsUseTCP bool          // with TLS, or with an application's transport
	members       map[string]*observer
	witness       *observer // see Survey.witness
	listed        listing   // see Survey.listed
	// about holds what other members recorded about each member, oldest first.
	about   map[string][]*journalEntry
	reports map[string][]*deathReport // each member's deaths and leaves, trusted or not

	rejections rejectionIndex                 // all rejections of certificates
	episodes   map[string][]*rejectionEpisode // each node's episodes of rejections, oldest first
}

// deathReport groups the journal entries that record one death or leave, which may be a false
// positive.
type deathReport struct {
	entries         []*journalEntry
	firstAt, lastAt time.Duration
}

// distanceTo returns how far a time is from the report's entries.
func (r *deathReport) distanceTo(at time.Duration) time.Duration {
	return max(r.firstAt-at, at-r.lastAt, 0)
}

func newEvidence(observers []*observer) *evidence {
	ev := &evidence{
		members: make(map[string]*observer),
		about:   make(map[string][]*journalEntry),
		reports: make(map[string][]*deathReport),
	}
	for _, o := range observers {
		if other := ev.members[o.name]; other != nil && (other.hasJournal || !o.hasJournal) {
			continue // two nodes have the same name
		}
		ev.members[o.name] = o
		ev.interval = max(ev.interval, o.interval)
	}
	ev.interval = cmp.Or(ev.interval, time.Second)
	ev.alignSavedJournals()
	for _, name := range sortedKeys(ev.members) {
		o := ev.members[name]
		o.findRuns()
		for i := range o.entries {
			if e := &o.entries[i]; e.about != name {
				ev.about[e.about] = append(ev.about[e.about], e)
			}
		}
	}
	for name, entries := range ev.about {
		slices.SortStableFunc(entries, func(a, b *journalEntry) int { return cmp.Compare(a.at, b.at) })
		ev.reports[name] = ev.groupReports(entries, (*journalEntry).isEnd)
	}
	ev.indexRejections()
	for _, o := range ev.members {
		o.isStranded = ev.isStranded(o)
	}
	var processes []*observer
	for _, o := range ev.members {
		processes = append(processes, o)
		if o.otherProcess != nil {
			o.otherProcess.findRuns()
			processes = append(processes, o.otherProcess)
		}
	}
	for _, o := range processes {
		o.findSelfObservations()
	}
	for _, o := range processes {
		o.silences = append(o.silences, ev.inferSilences(o)...)
		o.silences = slices.DeleteFunc(o.silences, func(s span) bool { return ev.peersWereDown(o, s) })
	}
	return ev
}

// member returns the named member. A member that was not queried has the result queryNotSent.
func (ev *evidence) member(name string) *observer {
	if o := ev.members[name]; o != nil {
		return o
	}
	return &observer{name: name}
}

// groupReports groups the selected entries by the event that they record. A process that is
// declared dead repeatedly has one fault and gets one report, but each process that exits gets its
// own, and so does a leave that follows a death.
func (ev *evidence) groupReports(entries []*journalEntry, selected func(*journalEntry) bool) (reports []*deathReport) {
	var latest *deathReport
	sawReturn := make(map[*observer]bool) // since the latest report began
	hasMoved := false                     // since the latest report began
	isNewFault := func(e *journalEntry) bool {
		if latest == nil || e.at-latest.lastAt > ev.intervals(reportGapIntervals) {
			return true
		}
		if latest.entries[0].isDeath() && !e.isDeath() {
			return true
		}
		m := ev.member(e.about)
		suspectedAt := latest.firstAt - latest.entries[0].lasted
		mayHaveExited := m.mayHaveExited(suspectedAt) && !m.ranThrough(suspectedAt, e.at)
		mayBeNewProcess := hasMoved || e.reason == memberlist.ReasonMoved || mayHaveExited
		return sawReturn[e.observer] && mayBeNewProcess
	}
	for _, e := range entries {
		if !selected(e) {
			hasMoved = hasMoved || e.reason == memberlist.ReasonReplaced
			sawReturn[e.observer] = sawReturn[e.observer] || e.isReturn()
			continue
		}
		if isNewFault(e) {
			latest = &deathReport{firstAt: e.at}
			reports = append(reports, latest)
			clear(sawReturn)
			hasMoved = false
		}
		latest.entries = append(latest.entries, e)
		latest.lastAt = e.at
	}
	return reports
}

// reportNear returns the report about a member that is closest to a time, or nil if none is close.
func (ev *evidence) reportNear(name string, at time.Duration) (nearest *deathReport) {
	least := ev.intervals(nearReportIntervals)
	for _, r := range ev.reports[name] {
		if distance := r.distanceTo(at); distance < least {
			nearest = r
			least = distance
		}
	}
	return nearest
}

// observersOf returns the set of members whose journals contain the entries.
func observersOf(entries []*journalEntry) map[*observer]bool {
	observers := make(map[*observer]bool)
	for _, e := range entries {
		observers[e.observer] = true
	}
	return observers
}

// returnAfter returns when the member that the given deaths are about rejoined, or never. Only the
// members that recorded a death can record the return, and it must follow the latest repeated
// death.
func (ev *evidence) returnAfter(deaths []*journalEntry) time.Duration {
	after := deaths[0].at
	latest := make(map[*observer]*journalEntry)
	for _, e := range deaths {
		if latest[e.observer] != nil {
			after = e.at
		}
		latest[e.observer] = e
	}
	sawDeath := make(map[*observer]bool) // only the order within one journal is exact
	for _, e := range ev.about[deaths[0].about] {
		if e.isReturn() && e.at >= after && sawDeath[e.observer] {
			return e.at
		}
		sawDeath[e.observer] = sawDeath[e.observer] || e == latest[e.observer]
	}
	return never
}

// lastChange returns the latest state change of a member that o recorded up to a time, or nil.
func (o *observer) lastChange(name string, until time.Duration) *journalEntry {
	for i := range slices.Backward(o.entries) {
		if e := &o.entries[i]; e.at <= until && !e.isObservation() && e.about == name {
			return e
		}
	}
	return nil
}

// peersAt returns the queried members, other than o, that o did not consider gone at a time.
func (ev *evidence) peersAt(o *observer, at time.Duration) (peers []*observer) {
	gone := make(map[string]bool)
	for i := range o.entries {
		if e := &o.entries[i]; e.at <= at && !e.isObservation() {
			gone[e.about] = e.to > memberlist.StateSuspect
		}
	}
	for _, peer := range ev.members {
		if peer.name != o.name && !gone[peer.name] {
			peers = append(peers, peer)
		}
	}
	return peers
}

// refusedBetween reports whether a member's host refused a peer's connection during a period.
func (ev *evidence) refusedBetween(name string, from, to time.Duration) bool {
	return slices.ContainsFunc(ev.about[name], func(e *journalEntry) bool {
		return e.reason == memberlist.ReasonRefused && e.at > from && e.firstAt < to
	})
}

// isTrusted reports whether the member that recorded an entry was running and receiving acks then,
// and was not shut out because of a certificate.
func (ev *evidence) isTrusted(e *journalEntry) bool {
	return !ev.hadStalled(e.observer, e.at) && ev.hadConnectivity(e)
}

// hadStalled reports whether a member stalled shortly before a time, for long enough to miss acks.
func (ev *evidence) hadStalled(o *observer, at time.Duration) bool {
	stalled, _ := overlap(o.stalls, at-distrustIntervals*ev.interval, at)
	return stalled >= ev.minDisruption()
}

// hadConnectivity reports whether the member that recorded an entry was receiving acks then, and
// was not shut out because of a certificate.
func (ev *evidence) hadConnectivity(e *journalEntry) bool {
	silent, _ := overlap(e.observer.silences, e.at-distrustIntervals*ev.interval, e.at+ev.interval)
	_, current := overlap(e.observer.silences, e.at-1, e.at)
	isolated := silent >= minIsolationIntervals*ev.interval || current.lasted >= minIsolationIntervals*ev.interval ||
		(current.lasted > 0 && current.isOpen())
	shutOut := ev.episodeDuring(e.observer.name, e.at-e.lasted-distrustIntervals*ev.interval, e.at) != nil
	return !isolated && !shutOut
}

// isOutvoted reports whether the member that recorded the death e was itself declared dead, by more
// than twice as many members as recorded that death. The minority side of a partition is not
// mistaken, but the majority has not failed.
func (ev *evidence) isOutvoted(e *journalEntry) bool {
	numVotes := len(observersOf(ev.reportNear(e.about, e.at).entries))
	return slices.ContainsFunc(ev.reports[e.observer.name], func(r *deathReport) bool {
		return r.entries[0].isDeath() && r.firstAt < e.at+ev.intervals(counterReportIntervals) &&
			len(observersOf(r.entries)) > 2*numVotes && ev.returnAfter(r.entries) > e.at
	})
}

// sortedKeys returns the keys of a map in order.
func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func btoi(is bool) int {
	if is {
		return 1
	}
	return 0
}
