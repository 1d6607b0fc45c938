package history

// This file builds synthetic journals.

import (
	"fmt"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// scenario is the members' journals, by name. Second 0 is noon, and the command runs at second
// 3600.
type scenario map[string]*observer

const queryTime = 3600

var noon = time.Date(2026, 12, 22, 12, 0, 0, 0, time.UTC)

// at converts a second of a scenario to a journal time, which is relative to the query.
func at(second float64) time.Duration { return length(second) - time.Hour }

// length converts seconds to a duration.
func length(seconds float64) time.Duration { return time.Duration(seconds * 1e9) }

// newScenario returns a cluster that has run for a day.
func newScenario(names ...string) scenario {
	s := make(scenario)
	for i, name := range names {
		s[name] = &observer{
			name: name, addr: fmt.Sprintf("10.0.0.%d:7946", i+1), result: queryOK, hasJournal: true, startedAt: -24 * time.Hour, interval: time.Second,
		}
	}
	return s
}

// add appends an entry to the journal of the member named by.
func (s scenario) add(by string, e journalEntry) {
	e.observer = s[by]
	s[by].entries = append(s[by].entries, e)
}

// observe adds an observation that lasted until the given second.
func (s scenario) observe(by string, second, lasted float64, reason memberlist.ChangeReason, about, source string) {
	s.add(by, journalEntry{
		about: about, source: source, firstAt: at(second - lasted), at: at(second), lasted: length(lasted), times: 1, reason: reason,
	})
}

// dies records in the journals of others that a member was declared dead at the given second, after
// six seconds of suspicion. Unless back is 0, they also record that the member rejoined at that
// second.
func (s scenario) dies(name string, second, back float64, others ...string) {
	for i, by := range others {
		s.add(by, journalEntry{
			about: name, source: others[(i+1)%len(others)], firstAt: at(second), at: at(second), lasted: length(6),
			reason: memberlist.ReasonDeclared, from: memberlist.StateSuspect, to: memberlist.StateDead,
		})
		if back > 0 {
			s.add(by, journalEntry{about: name, source: name, firstAt: at(back), at: at(back), from: memberlist.StateDead})
		}
	}
}

// leaves records in the journals of others that a member left at the given second. Unless back is
// 0, they also record that the member rejoined at that second.
func (s scenario) leaves(name string, second, back float64, others ...string) {
	for _, by := range others {
		s.add(by, journalEntry{
			about: name, source: name, firstAt: at(second), at: at(second), reason: memberlist.ReasonLeft, to: memberlist.StateLeft,
		})
		if back > 0 {
			s.add(by, journalEntry{about: name, source: name, firstAt: at(back), at: at(back), from: memberlist.StateLeft})
		}
	}
}

// suspects has every other member record a suspicion, which is refuted after the given number of
// seconds unless that is 0.
func (s scenario) suspects(name, accuser string, second, refutedAfter float64) {
	for by := range s {
		if by == name {
			continue
		}
		s.add(by, journalEntry{
			about: name, source: accuser, firstAt: at(second), at: at(second), incarnation: uint32(second),
			reason: memberlist.ReasonAccused, to: memberlist.StateSuspect,
		})
		if end := at(second + refutedAfter); refutedAfter > 0 {
			s.add(by, journalEntry{
				about: name, source: name, firstAt: end, at: end, reason: memberlist.ReasonRefuted, from: memberlist.StateSuspect,
			})
		}
	}
}

// fails makes the query for a member's journal fail.
func (s scenario) fails(name string, state memberlist.NodeStateType, result queryResult) {
	s[name] = &observer{name: name, state: state, result: result}
}

// scale stretches all times as another probe interval would.
func (s scenario) scale(factor float64) {
	for _, o := range s {
		times := []*time.Duration{&o.startedAt, &o.interval}
		for i := range o.entries {
			times = append(times, &o.entries[i].firstAt, &o.entries[i].at, &o.entries[i].lasted)
		}
		for _, d := range times {
			*d = time.Duration(float64(*d) * factor)
		}
	}
}

// survey returns a survey that has collected the scenario's journals, each sorted by time.
func (s scenario) survey() *Survey {
	result := &Survey{now: noon.Add(time.Hour)}
	for _, name := range sortedKeys(s) {
		slices.SortStableFunc(s[name].entries, func(a, b journalEntry) int { return int((a.at - b.at) / time.Millisecond) })
		result.observers = append(result.observers, s[name])
	}
	return result
}

func (s scenario) explain() []incident { return s.survey().Explain(nil, time.Time{}).incidents }

func kindsOf(incidents []incident) (kinds []string) {
	for _, found := range incidents {
		kinds = append(kinds, found.Kind)
	}
	return kinds
}
