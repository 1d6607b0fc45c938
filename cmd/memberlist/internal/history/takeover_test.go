package history

// This file tests the journals of two processes that have had one name.

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// The new process accuses c, whose only contact is the old process with the same name.
func TestWhyReportsPartitionThatCostTheName(t *testing.T) {
	s := newScenario("a", "b", "c", "x")
	former := newScenario("x")["x"]
	former.addr = "10.9.9.9:7946"
	former.entries = []journalEntry{{observer: former, about: "x", at: former.startedAt, from: memberlist.StateDead}}
	s["x"].otherProcess = former
	s["x"].startedAt = at(-60)
	s.dies("x", 0, 1, "a", "b")
	s.observe("a", 1, 0, memberlist.ReasonReplaced, "x", former.addr)
	s.dies("c", 2, 60, "a", "b", "x")
	s.add("c", journalEntry{about: "a", source: "x", firstAt: at(10), at: at(10), to: memberlist.StateSuspect, reason: memberlist.ReasonAccused})
	incidents := s.explain()
	require.Equal(t, []string{"split"}, kindsOf(incidents), "%+v", incidents)
	require.Contains(t, incidents[0].Text, "c and x on")
}

// The process at the new address was running when the member failed. A stall explains the failure
// only if it is in the journal of the process that had the former address.
func TestWhyReadsJournalOfProcessThatFailed(t *testing.T) {
	const formerAddr = "10.9.9.9:7946"
	stalls := func(s scenario) { s.observe("x", 19, 27, memberlist.ReasonPaused, "x", "") }
	addFormer := func(s scenario, name string) scenario {
		former := newScenario("x")
		former["x"].addr = formerAddr
		former.add("x", journalEntry{about: name, firstAt: -24 * time.Hour, at: -24 * time.Hour, from: memberlist.StateDead})
		s["x"].otherProcess = former["x"]
		return former
	}
	for name, test := range map[string]struct {
		setUp func(scenario)
		want  string
	}{
		"the successor stalled":           {stalls, "moved frozen"},
		"the former process stalled":      {func(s scenario) { stalls(addFormer(s, "x")) }, "frozen"},
		"the former process has no fault": {func(s scenario) { addFormer(s, "x") }, "moved"},
		"the former process noticed its isolation late": {func(s scenario) {
			addFormer(s, "x").observe("x", 100, 60, memberlist.ReasonHeardNobody, "x", "")
		}, "cut-off"},
		"another node has the address": {func(s scenario) { stalls(addFormer(s, "y")) }, "moved"},
		"the former process hangs": {func(s scenario) {
			s["x"].otherProcess = &observer{name: "x", addr: formerAddr, result: queryHung}
		}, "frozen"},
		"one process stalled and changed its address": {func(s scenario) {
			stalls(s)
			s.add("x", journalEntry{about: "x", firstAt: at(20), at: at(20), reason: memberlist.ReasonMoved})
		}, "frozen"},
	} {
		s := newScenario("a", "b", "x")
		s["x"].startedAt = at(-60)
		s.dies("x", 0, 20, "a", "b")
		s.observe("a", 20, 0, memberlist.ReasonReplaced, "x", formerAddr)
		test.setUp(s)
		require.ElementsMatch(t, strings.Fields(test.want), kindsOf(s.explain()), name)
	}
}
