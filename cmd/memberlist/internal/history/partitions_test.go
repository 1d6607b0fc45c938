package history

// This file tests partitions and their sides.

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// Each side of a partition declares the other side dead, whatever their sizes.
func TestWhyFindsBothSides(t *testing.T) {
	for smaller := 1; smaller <= 6; smaller++ {
		names := strings.Fields("a b c d e f g h i j k l m n")[:2*max(smaller, 2)+2]
		some, others := names[:smaller], names[smaller:]
		s := newScenario(names...)
		for _, name := range others {
			s.dies(name, 4, 60, some...)
		}
		for _, name := range some {
			s.dies(name, 0, 60, others...)
		}
		found := s.explain()
		if smaller == 1 {
			require.Equal(t, []string{"a"}, found[0].Nodes, "a single member is isolated, not a side")
			require.Len(t, found, 1)
			continue
		}
		require.Len(t, found, 1, "%d of %d: %v", smaller, len(names), found)
		require.Equal(t, "split", found[0].Kind)
		require.Contains(t, found[0].Text, fmt.Sprintf("The cluster was partitioned, with %s on one side and %s on the other.", text.JoinNames(some), text.JoinNames(others)))
	}
}

// A member of either side may receive no acks at all. It stays on its own side, whichever member
// was declared dead first.
func TestWhyKeepsMemberWithoutAcksOnItsSide(t *testing.T) {
	for _, split := range [][2]string{{"a b", "c d"}, {"a b d", "c e"}, {"b d f", "a c e g"}} {
		one, other := strings.Fields(split[0]), strings.Fields(split[1])
		names := slices.Concat(one, other)
		for _, first := range names {
			for _, silent := range names {
				s := newScenario(names...)
				for _, name := range names {
					opposite := one
					if slices.Contains(one, name) {
						opposite = other
					}
					s.dies(name, float64(btoi(name != first)), 60, opposite...)
				}
				for i := range s[silent].entries { // not even gossip from its own side reaches it
					s[silent].entries[i].source = silent
				}
				s.observe(silent, -2, 4, memberlist.ReasonHeardNobody, silent, "")
				requireSides(t, s, one, other)
			}
		}
	}
}

// Only two sides are reported, but the members of each part stay together.
func TestWhyKeepsPartsOfThreeWaySplitTogether(t *testing.T) {
	parts := [][]string{{"a", "d"}, {"b", "e"}, {"c", "f"}}
	names := slices.Concat(parts...)
	for i, part := range parts {
		s := newScenario(names...)
		for j := range parts {
			for _, name := range parts[j] {
				s.dies(name, float64(btoi(i != j)), 60, slices.Concat(parts[(j+1)%3], parts[(j+2)%3])...)
			}
		}
		found := s.explain()
		require.Len(t, found, 1)
		one, _, _ := strings.Cut(strings.TrimPrefix(found[0].Text, "The cluster was partitioned, with "), " on one side")
		require.Equal(t, text.JoinNames(part), one)
	}
}

// A death can reach a member's own side as the network recovers.
func TestWhyPlacesMemberByMostOfItsReporters(t *testing.T) {
	one, other := []string{"a", "b", "c"}, []string{"d", "e", "f"}
	s := newScenario(slices.Concat(one, other)...)
	for i := range one {
		s.dies(one[i], float64(i), 12, other...)
		s.dies(other[i], 3, 12, one...)
	}
	s.dies("a", 11, 12, "b")
	requireSides(t, s, one, other)
}

// requireSides requires that the only incident is a partition with the given sides, in any order.
func requireSides(t *testing.T, s scenario, one, other []string) {
	t.Helper()
	found := s.explain()
	require.Len(t, found, 1)
	const format = "The cluster was partitioned, with %s on one side and %s on the other"
	require.Contains(t, []string{
		fmt.Sprintf(format, text.JoinNames(one), text.JoinNames(other)), fmt.Sprintf(format, text.JoinNames(other), text.JoinNames(one)),
	}, found[0].summary)
}

// newPartition returns a cluster that is partitioned at noon, with a, b and c on one side and d, e
// and f on the other. Unless back is 0, it is the second at which the sides merge. The journal of
// the member x is empty.
func newPartition(back float64) scenario {
	s := newScenario("a", "b", "c", "d", "e", "f", "x")
	one, other := []string{"a", "b", "c"}, []string{"d", "e", "f"}
	for i := range one {
		s.dies(one[i], 0, back, other...)
		s.dies(other[i], 0, back, one...)
		if back == 0 {
			s[other[i]].state = memberlist.StateDead
		}
	}
	return s
}

// A member that received no acks is counted as part of a partition only if its outage began and
// ended together with the partition.
func TestWhySeparatesIsolationFromPartition(t *testing.T) {
	for name, c := range map[string]struct {
		mergedAt, diedAt, backAt float64
		state                    memberlist.NodeStateType // of x in the member list
		kind                     string
	}{
		"began together, both open":       {0, 2, 0, memberlist.StateDead, "split"},
		"began and ended together":        {3100, 2, 3101, memberlist.StateAlive, "split"},
		"began later, both open":          {0, 3000, 0, memberlist.StateDead, "cut-off"},
		"began later, ended together":     {3100, 3000, 3101, memberlist.StateAlive, "cut-off"},
		"ended earlier":                   {3100, 2, 60, memberlist.StateAlive, "cut-off"},
		"ended at a time that is unknown": {0, 2, 0, memberlist.StateAlive, "cut-off"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newPartition(c.mergedAt)
			s.dies("x", c.diedAt, c.backAt, "a", "b", "c")
			s.observe("x", c.diedAt+50, 58, memberlist.ReasonHeardNobody, "x", "")
			s["x"].state = c.state
			var kinds []string
			for _, found := range s.explain() {
				if slices.Contains(found.Nodes, "x") {
					kinds = append(kinds, found.Kind)
				}
			}
			require.Equal(t, []string{c.kind}, kinds)
		})
	}
}

// The members of a partition can be in different phases, and its timeline must be true of them all.
func TestWhyDescribesPartitionWithMixedPhases(t *testing.T) {
	for _, other := range []phase{phaseGone, phaseRejoined} {
		for _, suspectedAt := range []float64{-7, -5} { // before and after the other member
			suspect := &outage{
				name: "a", phase: phaseSuspect, suspectedAt: at(suspectedAt), declaredAt: never, rejoinedAt: never,
				cause: cause{kind: "split", from: at(suspectedAt), to: never, peers: []string{"c"}},
			}
			declared := &outage{
				name: "b", phase: other, suspectedAt: at(-6), declaredAt: at(0), rejoinedAt: never,
				cause: cause{kind: "split", from: at(-6), to: never, peers: []string{"c"}},
			}
			if other == phaseRejoined {
				declared.rejoinedAt, declared.to = at(20), at(20)
			}
			found := newEvidence(nil).incidents([]*outage{suspect, declared}, noon.Add(time.Hour))
			require.Len(t, found, 1)
			require.True(t, found[0].Open)
			require.Contains(t, found[0].Text, "the first death at 12:00:00. The two sides have not fully merged again.")
		}
	}
}
