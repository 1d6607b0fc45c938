package history

// This file tests the network faults that members survived.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// A member that is starved of CPU looks like a lossy one to its peers.
func TestWhyNeedsOwnJournalToTellStallsFromLoss(t *testing.T) {
	for result, kind := range map[queryResult]string{queryOK: "slow", queryHung: "unknown"} {
		s := newScenario("a", "b", "c", "x")
		for i := range 6 {
			s.suspects("x", "abc"[i%3:][:1], float64(7*i+1), 3)
			s.observe("x", float64(7*i+4), 4, memberlist.ReasonPaused, "x", "")
		}
		if result != queryOK {
			s.fails("x", memberlist.StateAlive, result)
		}
		found := s.explain()
		require.Len(t, found, 1)
		require.Equal(t, kind, found[0].Kind)
		require.Equal(t, []string{"x"}, found[0].Nodes)
	}
}

// Failed connections show a blocked port only after the failure detector has had time to react.
func TestWhyWaitsBeforeClaimingThatProbesWork(t *testing.T) {
	for age := 1.0; age < 12; age++ {
		s := newScenario("a", "b", "x")
		s.observe("a", queryTime-age, 0, memberlist.ReasonRefused, "x", "")
		s.observe("b", queryTime-age, 0, memberlist.ReasonRefused, "x", "")
		s.fails("x", memberlist.StateAlive, queryRefused)
		require.Len(t, s.explain(), btoi(age >= 8), "after %v s", age)
	}
}

func TestWhyDoesNotBlameUDPWithTLS(t *testing.T) {
	s := newScenario("a", "b", "x")
	for i := range 10 {
		s.observe("ab"[i%2:][:1], float64(i), 0, memberlist.ReasonOnlyStreams, "x", "")
	}
	withTLS := s.survey()
	withTLS.packetsUseTCP = true
	found := withTLS.Explain(nil, time.Time{}).incidents
	require.Len(t, found, 1)
	require.Equal(t, "loss", found[0].Kind)
	require.NotContains(t, found[0].Text+found[0].Advice, "UDP")
}

// Persistent link faults are reported even though no member is declared dead.
func TestWhyAttributesLinkFaults(t *testing.T) {
	others := []string{"a", "b", "c", "d"}
	for kind, addFailure := range map[string]func(s scenario, i int){
		"udp-blocked": func(s scenario, i int) {
			s.observe("x", float64(i), 0, memberlist.ReasonOnlyStreams, others[i%4], "")
			s.observe(others[i%4], float64(i), 0, memberlist.ReasonOnlyStreams, "x", "")
		},
		"tcp-blocked": func(s scenario, i int) { s.observe(others[i%4], 30*float64(i), 0, memberlist.ReasonNoStream, "x", "") },
		"loss":        func(s scenario, i int) { s.suspects("x", others[i%4], float64(i), .5) },
	} {
		s := newScenario("a", "b", "c", "d", "x")
		for i := range 12 {
			addFailure(s, i)
		}
		found := s.explain()
		require.Len(t, found, 1, kind)
		require.Equal(t, kind, found[0].Kind)
		require.Equal(t, []string{"x"}, found[0].Nodes)
	}
	s := newScenario("a", "b", "c", "d", "x")
	s.observe("a", 0, 0, memberlist.ReasonNoStream, "x", "")
	require.Empty(t, s.explain(), "a single failure is not a fault")

	for i := range 12 {
		s.observe(others[i%4], float64(i), 0, memberlist.ReasonNoStream, "x", "")
		s.suspects("x", others[i%4], float64(i), .5)
	}
	found := s.explain()
	require.Len(t, found, 1)
	require.Equal(t, "loss", found[0].Kind, "with only TCP blocked, no member would be suspected")
}

// A member that cannot open TCP connections may still accept them.
func TestWhyDistinguishesOutgoingTCP(t *testing.T) {
	s := newScenario("a", "b", "c", "x")
	for i, name := range []string{"a", "b", "c"} {
		s.observe("x", 30*float64(i), 0, memberlist.ReasonNoStream, name, "")
	}
	got := s.explain()
	require.Len(t, got, 1)
	require.Equal(t, "tcp-blocked", got[0].Kind)
	require.Contains(t, got[0].Text, "TCP connections from x to other members failed")
}
