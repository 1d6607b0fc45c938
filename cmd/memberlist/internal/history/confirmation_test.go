package history

// This file tests what why concludes from a failure that only stalled members recorded.

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// newStalledScenario returns a cluster in which a and b stall for three seconds in every five,
// up to the given second. The other members do not stall.
func newStalledScenario(second float64, others ...string) scenario {
	s := newScenario(append(others, "a", "b")...)
	for offset := -20.0; offset <= 0; offset += 5 {
		for _, name := range []string{"a", "b"} {
			s.observe(name, second+offset, 3, memberlist.ReasonPaused, name, "")
		}
	}
	return s
}

// summaries returns the first sentence of each incident.
func (s scenario) summaries() (summaries []string) {
	for _, found := range s.explain() {
		summaries = append(summaries, found.summary)
	}
	return summaries
}

// In each case, evidence that does not depend on the reporters' timing confirms the failure.
func TestWhyFindsFailureThatOnlyStalledMembersReported(t *testing.T) {
	staysDead := func(result queryResult) func(scenario) {
		return func(s scenario) {
			s.dies("x", 0, 0, "a", "b")
			s.fails("x", memberlist.StateDead, result)
		}
	}
	for name, c := range map[string]struct {
		setUp func(scenario)
		want  string
	}{
		"crash":         {staysDead(queryRefused), "x is dead; its host refuses connections"},
		"vanished host": {staysDead(queryUnreachable), "x is dead and unreachable from this host"},
		"hung process":  {staysDead(queryHung), "x is dead; its host accepts connections"},
		"new name":      {staysDead(queryReplaced), "x was replaced"},
		"crash while the reporters received no acks": {func(s scenario) {
			staysDead(queryRefused)(s)
			s.observe("a", 0, 40, memberlist.ReasonHeardNobody, "a", "")
			s.observe("b", 0, 40, memberlist.ReasonHeardNobody, "b", "")
		}, "x is dead; its host refuses connections"},
		"dropped from the lists": {func(s scenario) {
			s.dies("x", 0, 0, "a", "b")
			delete(s, "x")
		}, "x stopped responding to probes"},
		"leave": {func(s scenario) {
			s.add("a", journalEntry{about: "x", source: "x", firstAt: at(0), at: at(0), reason: memberlist.ReasonLeft, to: memberlist.StateLeft})
			delete(s, "x")
		}, "x left the cluster gracefully"},
		"restart": {func(s scenario) {
			s.dies("x", 0, 20, "a", "b")
			s["x"].startedAt = at(19)
		}, "x restarted"},
		"restart without a journal": {func(s scenario) {
			s.dies("x", 0, 20, "a", "b")
			s.observe("a", -3, 0, memberlist.ReasonRefused, "x", "")
			s["x"].hasJournal = false
		}, "x restarted"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStalledScenario(0, "x")
			c.setUp(s)
			summaries := s.summaries()
			require.Len(t, summaries, 1)
			require.Contains(t, summaries[0], c.want)
		})
	}
}

// Stalled members can take a minute to declare a crashed member dead.
func TestWhyFindsCrashThatStalledMembersOnlySuspect(t *testing.T) {
	s := newStalledScenario(queryTime-5, "x")
	s.suspects("x", "a", queryTime-5, 0)
	require.Empty(t, s.summaries(), "x responds to the query")

	s.fails("x", memberlist.StateSuspect, queryRefused)
	require.Equal(t, []string{"ended"}, kindsOf(s.explain()))
}

func TestWhyBlamesStalledMembersForTheirFalsePositives(t *testing.T) {
	const stall = "a and b stalled repeatedly, for 9 s in total"
	for name, setUp := range map[string]func(scenario){
		"it rejoined":              func(s scenario) { s.dies("x", 0, 2, "a", "b") },
		"it responds to the query": func(s scenario) { s.dies("x", 0, 0, "a", "b"); s["x"].state = memberlist.StateDead },
		"it is listed as alive": func(s scenario) {
			s.dies("x", 0, 0, "a", "b")
			s.fails("x", memberlist.StateAlive, queryUnreachable)
		},
		"it restarted after it had rejoined": func(s scenario) {
			s.dies("x", 0, 2, "a", "b")
			s["x"].startedAt = at(5)
		},
		"it ran while a firewall rejected connections": func(s scenario) {
			s.dies("x", 0, 2, "a", "b")
			s.observe("a", -3, 0, memberlist.ReasonRefused, "x", "")
		},
		"a member that did not stall never accused it": func(s scenario) {
			s["c"] = newScenario("c")["c"]
			s.dies("x", 0, 0, "a", "b")
			s.fails("x", memberlist.StateDead, queryUnreachable)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStalledScenario(0, "x")
			setUp(s)
			require.Equal(t, []string{stall}, s.summaries())
		})
	}
}

// The query shows only the present, so it does not confirm an earlier report.
func TestWhyDoesNotDateCrashByEarlierFalsePositive(t *testing.T) {
	for _, back := range []float64{2, 0} { // the journals may have dropped the return
		s := newStalledScenario(0, "x")
		s.dies("x", 0, back, "a", "b")
		s.dies("x", 600, 0, "a", "b")
		s.fails("x", memberlist.StateDead, queryRefused)
		found := s.explain()
		require.Equal(t, []string{"slow", "ended"}, kindsOf(found))
		require.Contains(t, found[1].Text, "declared dead at 12:10:00")
	}
}

// From the host of an isolated member, the query fails for the same reason as that member's probes.
func TestWhyDoesNotConfirmReportsOfIsolatedMemberByTimeouts(t *testing.T) {
	s := newScenario("a", "x", "y")
	s.observe("a", queryTime, 60, memberlist.ReasonHeardNobody, "a", "")
	for _, name := range []string{"x", "y"} {
		s.dies(name, queryTime-20, 0, "a")
		s.fails(name, memberlist.StateDead, queryUnreachable)
	}
	require.Equal(t, []string{"cut-off"}, kindsOf(s.explain()))
}
