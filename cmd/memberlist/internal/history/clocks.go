package history

// This file corrects the times of saved journal entries.
//
// A node measures time with a monotonic clock, except for the time between two of its processes,
// which it takes from the wall clock. If that clock was behind when the journal was saved, or ahead
// when it was loaded, all saved entries seem older than they are. The opposite error is bounded,
// because a node never dates a saved entry after its own start.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// changeID identifies a change of state across journals.
type changeID struct {
	about       string
	to          memberlist.NodeStateType
	incarnation uint32
}

// changeID returns the identity of the change that the entry records. It reports false unless all
// members record that change at about the same time: a member list can be much older than its
// merge. Identities recur, because each process starts at the same incarnation.
func (e *journalEntry) changeID() (id changeID, ok bool) {
	id = changeID{about: e.about, to: e.to, incarnation: e.incarnation}
	return id, !e.isObservation() && e.reason != memberlist.ReasonListed
}

// changeIndex holds all records of each change.
type changeIndex map[changeID][]*journalEntry

// alignSavedJournals moves the entries of each earlier process to the time at which other members
// recorded the same changes. The order within each journal stays the same.
func (ev *evidence) alignSavedJournals() {
	index := make(changeIndex)
	for _, m := range ev.members {
		for i := range m.entries {
			if id, ok := m.entries[i].changeID(); ok {
				index[id] = append(index[id], &m.entries[i])
			}
		}
	}
	for _, name := range sortedKeys(ev.members) {
		m := ev.members[name]
		nextAt := m.startedAt
		for _, entries := range slices.Backward(m.earlierJournals()) {
			shift := index.clockError(entries, nextAt-entries[len(entries)-1].at, ev.intervals(clockToleranceIntervals))
			for i := range entries {
				entries[i].firstAt += shift
				entries[i].at += shift
			}
			nextAt = entries[0].at
		}
	}
}

// clockError returns by how much the entries of one process seem too old, which is less than limit.
// It returns 0 if another journal confirms the time of any entry within the tolerance, or if no
// other journal has any of the changes.
//
// Only the changes about the process itself can move its entries. A change about a peer may have
// recurred while the node was down, and would then be mistaken for the saved one.
func (index changeIndex) clockError(entries []journalEntry, limit, tolerance time.Duration) time.Duration {
	var offsets []time.Duration
	for i := range entries {
		e := &entries[i]
		id, ok := e.changeID()
		if !ok {
			continue
		}
		for _, other := range index[id] {
			switch offset := other.at - e.at; {
			case other.observer == e.observer:
			case offset.Abs() <= tolerance:
				return 0
			case e.about == e.observer.name && offset > 0 && offset < limit:
				offsets = append(offsets, offset)
			}
		}
	}
	if len(offsets) == 0 {
		return 0
	}
	slices.Sort(offsets)
	return offsets[len(offsets)/2]
}
