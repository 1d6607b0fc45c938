package doctor

// This file compares the sizes of the members' user states, to find replicas that have diverged.

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/serf"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// minStateShortfall is the smallest difference in bytes that is reported. Smaller states can differ
// by a large fraction because of a single change that is still spreading.
const minStateShortfall = 4 << 10

// findSmallStates reports the members whose user state is at least a quarter smaller than the
// largest. It skips members without a user state, which only observe the cluster, and Serf agents,
// whose state is a history of events that depends on when they joined.
func findSmallStates(nodes []*checkedNode) []finding {
	replicas := slices.DeleteFunc(slices.Clone(nodes), func(p *checkedNode) bool {
		return p.stateLen == 0 || serf.HasTags(p.node.Meta)
	})
	if len(replicas) == 0 {
		return nil
	}
	byStateLen := func(a, b *checkedNode) int { return cmp.Compare(a.stateLen, b.stateLen) }
	largest := slices.MaxFunc(replicas, byStateLen)
	smallest := slices.MinFunc(replicas, byStateLen)
	var names []string
	for _, p := range replicas {
		if largest.stateLen-p.stateLen >= max(largest.stateLen/4, minStateShortfall) {
			names = append(names, p.name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []finding{{
		Kind:  findingState,
		Nodes: names,
		Text: fmt.Sprintf("%s may be missing data: the user state has %d bytes on %s, but only %d on %s.",
			text.JoinNames(names), largest.stateLen, largest.name, smallest.stateLen, smallest.name),
		Advice: "If all nodes should hold the same data and the difference persists, read their logs. " +
			"With lwwmap, check that they have the same MaxBytes and can decode each other's values.",
	}}
}
