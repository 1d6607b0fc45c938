package history

// This file tests the text of a report.

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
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
