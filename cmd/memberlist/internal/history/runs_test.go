package history

// This file tests what the saved journals of earlier processes show.

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// The member stalls and rejoins. A later process has restored its journal.
func TestWhyReadsJournalOfEarlierProcess(t *testing.T) {
	s := newScenario("a", "b", "x")
	s.dies("x", 0, 20, "a", "b")
	s.observe("x", 20, 28, memberlist.ReasonPaused, "x", "")
	s["x"].startedAt = at(50)
	require.Equal(t, []string{"frozen"}, kindsOf(s.explain()))
}

// A process that is killed loses the entries that it has not saved yet.
func TestWhyDoesNotAdvisePeersFileThatIsSet(t *testing.T) {
	for _, isSet := range []bool{false, true} {
		s := newScenario("a", "b", "x")
		if isSet {
			s.add("x", journalEntry{about: "a", firstAt: at(1), at: at(1), from: memberlist.StateLeft, to: memberlist.StateAlive})
		}
		s.dies("x", 100, 110, "a", "b")
		s["x"].startedAt = at(200)
		incidents := s.explain()
		require.Len(t, incidents, 1)
		require.Equal(t, !isSet, strings.Contains(incidents[0].Advice, "PeersFile"), incidents[0].Advice)
	}
}

// The member stalls, rejoins and leaves. Its next process misjudges the age of the saved journal.
func TestWhyFindsStallSavedUnderWrongClock(t *testing.T) {
	for _, clockError := range []time.Duration{0, time.Minute, time.Hour, 53 * 365 * 24 * time.Hour} {
		s := newScenario("a", "b", "x")
		s.add("x", journalEntry{about: "x", firstAt: at(-100), at: at(-100), from: memberlist.StateDead})
		s.dies("x", 0, 20, "a", "b")
		s.observe("x", 20, 28, memberlist.ReasonPaused, "x", "")
		for by := range s {
			s.add(by, journalEntry{
				about: "x", firstAt: at(90), at: at(90), incarnation: 2, reason: memberlist.ReasonLeft, to: memberlist.StateLeft,
			})
		}
		s["x"].startedAt = at(100)
		for i := range s["x"].entries {
			s["x"].entries[i].firstAt -= clockError
			s["x"].entries[i].at -= clockError
		}
		found := s.explain()
		require.Equal(t, []string{"frozen", "left"}, kindsOf(found), clockError)
		require.Equal(t, noon.Add(-8*time.Second), found[0].From, clockError)
	}
}

// A host reboots without its clock, so its saved entries seem to end just before the new start.
func TestWhyFindsCrashAfterClockWasSetBack(t *testing.T) {
	s := newScenario("a", "b", "x")
	s.dies("x", 0, 60, "a", "b")
	s["x"].startedAt = at(59)
	s.add("x", journalEntry{about: "x", firstAt: at(-100), at: at(-100), from: memberlist.StateDead})
	s.add("x", journalEntry{about: "b", firstAt: at(55), at: at(55), from: memberlist.StateDead})
	require.Equal(t, []string{"restarted"}, kindsOf(s.explain()))
}

// Only the member's own journal tells packet loss from stalls, and a saved journal does so too.
func TestWhyFindsLossInSavedJournal(t *testing.T) {
	s := newScenario("a", "b", "c", "x")
	s.add("x", journalEntry{about: "x", firstAt: at(-100), at: at(-100), from: memberlist.StateDead})
	for i := range 6 {
		accuser := "abc"[i%3:][:1]
		s.suspects("x", accuser, float64(7*i+1), 1)
		s.observe("x", float64(7*i+2), 0, memberlist.ReasonDenied, "x", accuser)
	}
	s["x"].startedAt = at(100)
	require.Equal(t, []string{"loss"}, kindsOf(s.explain()))
}

// The last saved entry of a killed process can precede its own death.
func TestWhyCountsMemberKilledDuringPartitionAsPartitioned(t *testing.T) {
	s := newPartition(60)
	s["a"].startedAt = at(30)
	s["a"].entries = slices.DeleteFunc(s["a"].entries, func(e journalEntry) bool { return !e.isDeath() })
	s.add("a", journalEntry{about: "a", firstAt: at(-100), at: at(-100), from: memberlist.StateDead})
	for i := range 3 {
		s["a"].entries[i].firstAt, s["a"].entries[i].at = at(-1), at(-1)
	}
	found := s.explain()
	require.Equal(t, []string{"split"}, kindsOf(found))
	require.Contains(t, found[0].Nodes, "a")
	require.Contains(t, found[0].Text, " a, b and c on ")
}
