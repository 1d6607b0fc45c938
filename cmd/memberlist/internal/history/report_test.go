package history

// This file tests the text of a report.

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// The period without incidents reaches back only as far as the journals do.
func TestWhyLimitsQuietPeriodToJournals(t *testing.T) {
	for _, c := range []struct {
		oldestEntries map[string]float64
		want          string
	}{
		{map[string]float64{"a": 120, "b": 60}, "2026-12-22 12:01:00"},
		// An empty journal has not dropped anything.
		{map[string]float64{"a": 120}, "2026-12-21 13:00:00"},
		// An earlier process left the entry in the journal file.
		{map[string]float64{"a": 120, "b": -100_000}, "2026-12-21 13:00:00"},
	} {
		s := newScenario("a", "b")
		for by, second := range c.oldestEntries {
			s.add(by, journalEntry{about: "x", firstAt: at(second), at: at(second)})
		}
		var out strings.Builder
		s.survey().Explain(nil, time.Time{}).WriteText(&out, Invocation{})
		require.Contains(t, out.String(), "The journals show no incident since "+c.want)
	}
}

func TestWhyShortListEndsWithRunnableCommand(t *testing.T) {
	var out strings.Builder
	report := &Report{incidents: []incident{{Nodes: []string{"-web 1"}}}}
	report.writeSummaries(&out, Invocation{Target: "10.0.0.5"})
	require.Contains(t, out.String(), ": memberlist why -- 10.0.0.5 '-web 1'\n")
}

// A member announces its own leave, so the record holds even if its observer had no acks.
func TestWhyReportsLeaveSeenOnlyWithoutAcks(t *testing.T) {
	s := newScenario("a", "b")
	s.leaves("x", 100, 0, "a")
	s.observe("a", 101, 8, memberlist.ReasonHeardNobody, "a", "")
	incidents := s.explain()
	require.Equal(t, []string{"left"}, kindsOf(incidents))
	require.Equal(t, []string{"x"}, incidents[0].Nodes)
}

func TestWhyDistinguishesRollingRestartFromFullStop(t *testing.T) {
	const left = "w0, w1, w2 and w3 left the cluster gracefully"
	for _, c := range []struct {
		downtime float64 // of each member, in seconds; one leaves every 3 s
		want     string
	}{
		{downtime: 2, want: left + " and rejoined, one at a time. They had all rejoined by 12:01:51."},
		{downtime: 5, want: left + " and rejoined, at most 2 at a time. They had all rejoined by 12:01:54."},
		{downtime: 20, want: left + ". They had all rejoined by 12:02:09."},
	} {
		s := newScenario("a", "b")
		for i := range 4 {
			second := float64(100 + 3*i)
			s.leaves(fmt.Sprint("w", i), second, second+c.downtime, "a", "b")
		}
		require.Equal(t, c.want, s.explain()[0].Text)
	}
}

func TestWhyReportsRollingRestartWithoutLeave(t *testing.T) {
	s := newScenario("a", "w0", "w1", "w2")
	for i, name := range []string{"w0", "w1", "w2"} {
		second := float64(100 + 4*i)
		s.observe("a", second, 0, memberlist.ReasonRefused, name, "")
		s[name].startedAt = at(second + 2)
	}
	require.Contains(t, s.explain()[0].Text, "w0, w1 and w2 restarted, one at a time.")
}

func TestWhyReportsJoinsDuringRollingReplacement(t *testing.T) {
	s := newScenario("a", "b")
	for i := range 3 {
		second := float64(100 + 3*i)
		s.leaves(fmt.Sprint("old", i), second, 0, "a", "b")
		for _, by := range []string{"a", "b"} {
			joinedAt := at(second - 1)
			s.add(by, journalEntry{about: fmt.Sprint("new", i), firstAt: joinedAt, at: joinedAt, from: memberlist.StateDead})
		}
	}
	require.Equal(t, "old0, old1 and old2 left the cluster gracefully. Around the same time, 3 other members joined.",
		s.explain()[0].Text)
}

// requireInBothFormats checks that the text and the JSON of a report contain a sentence.
func requireInBothFormats(t *testing.T, report *Report, sentence string) {
	t.Helper()
	var asText, asJSON strings.Builder
	report.WriteText(&asText, Invocation{})
	require.NoError(t, report.WriteJSON(&asJSON))
	require.Contains(t, asText.String(), sentence)
	require.Contains(t, asJSON.String(), sentence)
}

func TestWhyNamesListedMembersWithoutIncident(t *testing.T) {
	s := newScenario("a", "b")
	s.leaves("recorded", 3590, 0, "a")
	s.fails("b", memberlist.StateAlive, queryRefused)
	survey := s.survey()
	survey.numMembers = 10
	survey.listed.List = new(client.List)
	for name, state := range map[string]memberlist.NodeStateType{
		"recorded": memberlist.StateLeft, "x": memberlist.StateLeft, "y": memberlist.StateLeft, "z": memberlist.StateDead,
	} {
		survey.listed.Nodes = append(survey.listed.Nodes, memberlist.NodeState{Node: memberlist.Node{Name: name}, State: state})
	}
	report := survey.Explain(nil, time.Time{})
	requireInBothFormats(t, report, "Queried 2 of 10 members")
	requireInBothFormats(t, report, "b refused the connection, although it is listed as alive.")
	requireInBothFormats(t, report, "x and y are listed as left, but the journals do not show when or why.")
	requireInBothFormats(t, report, "z is listed as dead, but the journals do not show when or why.")

	// The filters omit members on request.
	var out strings.Builder
	survey.Explain([]string{"recorded", "y"}, survey.now).WriteText(&out, Invocation{})
	require.Contains(t, out.String(), "\ny is listed as left")
	require.NotContains(t, out.String(), "z is listed")
	require.NotContains(t, out.String(), "To list the members' names")
}

func TestWhyWarnsOfGapsBesideIncidents(t *testing.T) {
	s := newScenario("a")
	for i := range 300 {
		s.leaves(fmt.Sprint("x", i), 100, 0, "a")
	}
	requireInBothFormats(t, s.survey().Explain(nil, time.Time{}), "may omit members")
}
