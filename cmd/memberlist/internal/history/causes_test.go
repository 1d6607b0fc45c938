package history

// This file tests the outages and causes that synthetic journals show.

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// The member x dies at noon and rejoins 20 seconds later. The other entries determine the cause, at
// the probe intervals of the LAN, Fast and WAN presets.
func TestWhyFindsTheCause(t *testing.T) {
	for _, factor := range []float64{1, .5, 5} {
		testCauses(t, factor)
	}
}

func testCauses(t *testing.T, factor float64) {
	others := []string{"a", "b", "c"}
	for _, c := range []struct {
		kind, text string
		setUp      func(s scenario)
	}{
		{"frozen", "x stalled for 28 s: its process did not run. It became suspect at 11:59:54 and was declared dead at 12:00:00. It rejoined at 12:00:20.",
			func(s scenario) { s.observe("x", 20, 28, memberlist.ReasonPaused, "x", "") }},
		{"slow", "x stalled repeatedly, for 25 s in total.",
			func(s scenario) {
				s.observe("x", 20, 28, memberlist.ReasonPaused, "x", "")
				s["x"].entries[0].times, s["x"].entries[0].lasted = 28, length(25)
			}},
		{"cut-off", "x was isolated for 28 s: its process was running, but no member responded to it.",
			func(s scenario) { s.observe("x", 20, 28, memberlist.ReasonHeardNobody, "x", "") }},
		{"cut-off", "x was isolated", // an accusation that arrived after the network had recovered
			func(s scenario) {
				s.observe("x", 20, 28, memberlist.ReasonHeardNobody, "x", "")
				s.observe("x", 18.4, 0, memberlist.ReasonDenied, "x", "a")
			}},
		{"cut-off", "x was isolated", // the same from a member that was not queried
			func(s scenario) {
				s.observe("x", 20, 28, memberlist.ReasonHeardNobody, "x", "")
				s.observe("x", 18.4, 0, memberlist.ReasonDenied, "x", "d")
			}},
		{"one-way", "x received packets from other members, but its own packets got no response for 28 s.",
			func(s scenario) {
				s.observe("x", 20, 28, memberlist.ReasonHeardNobody, "x", "")
				s.observe("x", -5, 0, memberlist.ReasonDenied, "x", "a")
			}},
		{"loss", "Packets between x and other members were lost or delayed.",
			func(s scenario) { s.observe("x", -5, 0, memberlist.ReasonDenied, "x", "a") }},
		{"restarted", "x restarted.",
			func(s scenario) { s["x"].startedAt = at(19) }},
		// The stall is known from its journal file.
		{"restarted", "In the preceding minute it had stalled for 5 s. It rejoined at 12:00:20.",
			func(s scenario) {
				s["x"].startedAt = at(19)
				s.observe("x", -10, 5, memberlist.ReasonPaused, "x", "")
			}},
		{"restarted", "x restarted.", // a node of hashicorp/memberlist
			func(s scenario) {
				s["x"].hasJournal, s["x"].startedAt = false, 0
				s.observe("a", -6, 0, memberlist.ReasonRefused, "x", "")
			}},
		{"moved", "x restarted at a new address, 10.0.0.4:7946 instead of 10.9.9.9:7946.",
			func(s scenario) {
				s["x"].startedAt = at(19)
				s.observe("a", 20, 0, memberlist.ReasonReplaced, "x", "10.9.9.9:7946")
			}},
		{"unknown", "x stopped responding to probes, and does not have a journal for that time.",
			func(s scenario) { s["x"].hasJournal, s["x"].startedAt = false, 0 }},
		// It restarted after the incident.
		{"unknown", "x stopped responding to probes, and does not have a journal for that time.",
			func(s scenario) { s["x"].startedAt = at(1800) }},
		{"unknown", "x stopped responding to probes, but its own journal does not show why.", func(scenario) {}},
		{"udp-blocked", "Probes to or from x succeeded over TCP but not over UDP.",
			func(s scenario) {
				for i := range 20 {
					s.observe(others[i%3], float64(i-15), 0, memberlist.ReasonOnlyStreams, "x", "")
				}
			}},
	} {
		s := newScenario("a", "b", "c", "x", "y")
		s.dies("x", 0, 20, others...)
		c.setUp(s)
		s.scale(factor)
		found := s.explain()
		require.Len(t, found, 1, c.text)
		require.Equal(t, []string{"x"}, found[0].Nodes)
		require.Equal(t, c.kind, found[0].Kind, found[0].Text)
		require.NotEmpty(t, found[0].Advice)
		if factor == 1 {
			require.Contains(t, found[0].Text, c.text)
		}
	}
}

// While a member is suspect or dead, the way in which the query fails is the evidence.
func TestWhyDescribesOpenIncidents(t *testing.T) {
	for _, c := range []struct {
		result     queryResult
		kind, text string
	}{
		{queryRefused, "ended", "x is STATE; its host refuses connections, so the process has probably exited."},
		{queryHung, "frozen", "x is STATE; its host accepts connections, but the process does not respond."},
		{queryUnreachable, "unknown", "x is STATE and unreachable from this host."},
		{queryFailed, "unknown", "x stopped responding to probes, and its journal was not available."},
		{queryNotSent, "unknown", "x stopped responding to probes, and its journal was not available."},
	} {
		for state, rest := range map[memberlist.NodeStateType]string{
			memberlist.StateSuspect: " It has been suspect since 12:59:53 and has not been declared dead yet.",
			memberlist.StateDead:    " It became suspect at 12:59:53 and was declared dead at 12:59:59. It has not rejoined.",
		} {
			s, word := newScenario("a", "b", "c", "x"), "suspect"
			s.suspects("x", "a", queryTime-7, 0)
			if state == memberlist.StateDead {
				s.dies("x", queryTime-1, 0, "a", "b", "c")
				word = "dead"
			}
			s.fails("x", state, c.result)
			found := s.explain()
			require.Len(t, found, 1)
			require.Equal(t, c.kind, found[0].Kind)
			require.True(t, found[0].Open)
			require.Equal(t, strings.Replace(c.text, "STATE", word, 1)+rest, found[0].Text)
		}
	}
}

// A stalled member is examined at each second from the moment it runs again. Its journal has the
// stall immediately, but its peers need two more seconds to see it again.
func TestWhyFindsStallsAtAnyMoment(t *testing.T) {
	for _, lasted := range []float64{3, 6, 9, 30} {
		for since := .5; since < 20; since++ {
			end := queryTime - since
			s, back := newScenario("a", "b", "c", "x"), 0.0
			if since > 2 {
				back = end + 2
			} else {
				s["x"].state = memberlist.StateDead
			}
			s.observe("x", end, lasted, memberlist.ReasonPaused, "x", "")
			if suspected := end - lasted + 1; lasted > 7 {
				s.suspects("x", "a", suspected, 0)
				s.dies("x", suspected+6, back, "a", "b", "c")
			} else {
				s.suspects("x", "a", suspected, max(back-suspected, 0))
			}
			s.observe("a", end-1, 0, memberlist.ReasonNoStream, "x", "")
			s.observe("b", end-1, 0, memberlist.ReasonNoStream, "x", "")
			found := s.explain()
			if lasted < 7 && back > 0 {
				require.Empty(t, found, "one refuted suspicion is not an incident")
				continue
			}
			require.Len(t, found, 1, "%v s after a stall of %v s", since, lasted)
			require.Equal(t, "frozen", found[0].Kind)
			require.Equal(t, []string{"x"}, found[0].Nodes)
			require.Equal(t, back == 0, found[0].Open)
		}
	}
}

// A member that rejoined and was declared dead again is not reported as back.
func TestWhyReportsRepeatedDeathAsOpen(t *testing.T) {
	s := newScenario("a", "b", "c", "x")
	s.dies("x", queryTime-14, queryTime-12, "a", "b", "c")
	s.dies("x", queryTime-2, 0, "a", "b", "c")
	s.observe("x", queryTime-1, 21, memberlist.ReasonPaused, "x", "")
	found := s.explain()
	require.Len(t, found, 1)
	require.Contains(t, found[0].Text, "It has not rejoined.")
}

// A member can go without acks while its peers consider it alive: under heavy packet loss, or when
// a raised local health score slows its probes after an outage. That is an incident only if no
// peer's journal contradicts it.
func TestWhyDoesNotCallTrustedMemberIsolated(t *testing.T) {
	s := newScenario("a", "b", "x")
	s.observe("x", queryTime, 13, memberlist.ReasonHeardNobody, "x", "")
	require.Empty(t, s.explain())

	s.fails("a", memberlist.StateAlive, queryUnreachable)
	s.fails("b", memberlist.StateAlive, queryUnreachable)
	found := s.explain()
	require.Len(t, found, 1)
	require.Equal(t, "cut-off", found[0].Kind)
	require.Equal(t, []string{"x"}, found[0].Nodes)

	s = newScenario("a", "b", "c", "x")
	s.dies("x", queryTime-28, queryTime-4, "a", "b", "c")
	s.observe("x", queryTime-4, 31, memberlist.ReasonHeardNobody, "x", "")
	s.dies("a", queryTime-4.2, queryTime-3.9, "x")
	s.observe("x", queryTime, 3.5, memberlist.ReasonHeardNobody, "x", "")
	found = s.explain()
	require.Len(t, found, 1)
	require.Equal(t, "cut-off", found[0].Kind)
}

func TestWhyDatesLeaveWhenItHappened(t *testing.T) {
	s := newScenario("a", "x")
	s.add("a", journalEntry{about: "x", source: "x", firstAt: at(5), at: at(5), reason: memberlist.ReasonLeft, to: memberlist.StateLeft})
	delete(s, "x")
	found := s.explain()
	require.Len(t, found, 1)
	require.Equal(t, noon.Add(5*time.Second), found[0].From)
	require.Equal(t, found[0].From, found[0].To)
	require.False(t, found[0].Open)
}

// One member may record a join after another has recorded the leave that followed it.
func TestWhyDoesNotMistakeLateJoinForRejoin(t *testing.T) {
	s := newScenario("a", "b")
	for by, second := range map[string]float64{"a": 5, "b": 5.1} {
		s.add(by, journalEntry{about: "x", firstAt: at(second), at: at(second), from: memberlist.StateDead})
		s.add(by, journalEntry{about: "x", firstAt: at(second), at: at(second), reason: memberlist.ReasonLeft, to: memberlist.StateLeft})
	}
	found := s.explain()
	require.Len(t, found, 1)
	require.Equal(t, "x left the cluster gracefully.", found[0].Text)
}

// Each move names the address to which the member moved at that time, if the journals show it.
func TestWhyNamesAddressesOfEachMove(t *testing.T) {
	const first, second, third = "10.0.0.1:7946", "10.0.0.2:7946", "10.0.0.3:7946"
	for name, c := range map[string]struct {
		movedAgainAt float64
		recordedBy   string // the member that recorded the second move, if any
		want         string
	}{
		"much later":         {600, "a", ", " + second + " instead of " + first},
		"seconds later":      {23, "a", ", " + second + " instead of " + first},
		"in another journal": {600, "b", ", after running at " + first},
		"in no journal":      {600, "", ", after running at " + first},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScenario("a", "b", "x")
			s["x"].addr, s["x"].startedAt = third, at(c.movedAgainAt)
			s.dies("x", 0, 20, "a", "b")
			s.observe("a", 20, 0, memberlist.ReasonReplaced, "x", first)
			if by := c.recordedBy; by != "" {
				now := at(c.movedAgainAt)
				s.add(by, journalEntry{about: "x", firstAt: now, at: now, reason: memberlist.ReasonMoved, to: memberlist.StateDead})
				s.observe(by, c.movedAgainAt, 0, memberlist.ReasonReplaced, "x", second)
				s.add(by, journalEntry{about: "x", firstAt: now, at: now, reason: memberlist.ReasonMoved, from: memberlist.StateDead})
			}
			found := s.explain()
			require.Equal(t, "x restarted at a new address"+c.want, found[0].summary)
			if c.recordedBy != "" {
				require.Len(t, found, 2)
				require.Equal(t, "x restarted at a new address, "+third+" instead of "+second, found[1].summary)
			}
		})
	}
}

// An isolated member declares all its peers dead, which is no evidence against them.
func TestWhyIgnoresFalsePositivesOfIsolatedMember(t *testing.T) {
	others := []string{"a", "b", "c"}
	for _, noticed := range []bool{true, false} {
		s := newScenario("a", "b", "c", "x")
		for _, name := range others {
			s.dies(name, 40, 61, "x")
		}
		s.observe("x", 60, 60, memberlist.ReasonHeardNobody, "x", "")
		if noticed {
			s.dies("x", 8, 61, others...)
		}
		found := s.explain()
		require.Len(t, found, 1)
		require.Equal(t, []string{"x"}, found[0].Nodes)
		require.Equal(t, "cut-off", found[0].Kind)
	}
}

// A process that exits soon after it started is a separate incident, which shows the member as
// still dead.
func TestWhySeparatesQuickExits(t *testing.T) {
	for first, reason := range map[string]memberlist.ChangeReason{"restarted": memberlist.ReasonDeclared, "left": memberlist.ReasonLeft} {
		s := newScenario("a", "b", "x")
		s.fails("x", memberlist.StateDead, queryRefused)
		s.dies("x", 0, 2, "a", "b")
		for _, by := range []string{"a", "b"} {
			if s[by].entries[0].reason = reason; reason == memberlist.ReasonLeft {
				s[by].entries[0].to, s[by].entries[0].lasted = memberlist.StateLeft, 0
			}
		}
		s.observe("a", -5, 0, memberlist.ReasonRefused, "x", "")
		s.dies("x", 11, 0, "a", "b")
		incidents := s.explain()
		require.Len(t, incidents, 2, first)
		require.Equal(t, []string{first, "ended"}, []string{incidents[0].Kind, incidents[1].Kind})
		require.Contains(t, incidents[1].Text, "declared dead at 12:00:11")
	}
}

// A process that keeps running and is declared dead several times has one fault.
func TestWhyReportsOneFaultOnce(t *testing.T) {
	s := newScenario("a", "b", "c", "x")
	s.dies("x", 0, 2, "a", "b", "c")
	s.dies("x", 11, 20, "a", "b", "c")
	s.observe("x", 20, 28, memberlist.ReasonPaused, "x", "")
	require.Len(t, s.explain(), 1)
}

func TestWhyReportsStallJustAfterMove(t *testing.T) {
	for _, startedAt := range []float64{-1, -8} { // an application may take a while to join
		s := newScenario("a", "b", "x")
		s["x"].startedAt = at(startedAt)
		for _, by := range []string{"a", "b"} {
			s.add(by, journalEntry{about: "x", firstAt: at(0), at: at(0), reason: memberlist.ReasonMoved, to: memberlist.StateDead})
			s.observe(by, 0, 0, memberlist.ReasonReplaced, "x", "10.9.9.9:7946")
			s.add(by, journalEntry{about: "x", firstAt: at(0), at: at(0), from: memberlist.StateDead})
		}
		s.dies("x", 10, 28, "a", "b")
		s.observe("x", 28, 25, memberlist.ReasonPaused, "x", "")
		found := s.explain()
		require.Equal(t, []string{"moved", "frozen"}, kindsOf(found))
		require.Contains(t, found[0].Text, "It rejoined at 12:00:00.")
		require.Contains(t, found[1].Text, "x stalled for 25 s")
	}
}

// An observation has no state, so it must not be read as a change to alive.
func TestWhyDoesNotTakeObservationForRejoin(t *testing.T) {
	s := newScenario("a", "b", "x")
	s.dies("x", 0, 0, "a", "b")
	s.observe("a", 5, 0, memberlist.ReasonCertificateRejected, "x", "a")
	ev := s.survey().evidence()
	require.Equal(t, []*observer{ev.member("b")}, ev.peersAt(ev.member("a"), at(10)))
}
