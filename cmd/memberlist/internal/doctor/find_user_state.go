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

// findSmallStates reports the members whose user state is at least a quarter smaller than a peer's.
// It skips members without a user state, which only observe the cluster, and Serf agents, whose
// state is a history of events that depends on when they joined. It does not compare the two sides
// of a partition, which cannot exchange their states.
func findSmallStates(nodes []*checkedNode, known knownFaults) []finding {
	replicas := slices.DeleteFunc(slices.Clone(nodes), func(p *checkedNode) bool {
		return p.stateLen == 0 || serf.HasTags(p.node.Meta)
	})
	largestFirst := slices.Clone(replicas)
	slices.SortStableFunc(largestFirst, func(a, b *checkedNode) int { return cmp.Compare(b.stateLen, a.stateLen) })
	var names []string
	var smallest, itsPeer *checkedNode
	for _, p := range replicas {
		peer := peerWithLargerState(p, largestFirst)
		if peer == nil {
			continue
		}
		names = append(names, p.name)
		if smallest == nil || p.stateLen < smallest.stateLen {
			smallest = p
			itsPeer = peer
		}
	}
	if len(names) == 0 {
		return nil
	}
	f := finding{
		Kind:  findingState,
		Nodes: names,
		Text: fmt.Sprintf("%s may be missing data: the user state has %d bytes on %s, but only %d on %s.",
			text.JoinNames(names), itsPeer.stateLen, itsPeer.name, smallest.stateLen, smallest.name),
		Advice: "If all nodes should hold the same data and the difference persists, read their logs. " +
			"With lwwmap, check that they have the same MaxBytes and can decode each other's values.",
	}
	isUnexplained := func(name string) bool { return !known.explainFailures(findingTCP, name) }
	if !slices.ContainsFunc(names, isUnexplained) {
		f.Advice = text.Inflect("Fix {its|their} other findings first, "+
			"because they can keep {it|them} from exchanging state.", names)
	}
	return []finding{f}
}

// peerWithLargerState returns the node with the largest user state among those that are connected
// to p, or nil if that state is not much larger than p's.
func peerWithLargerState(p *checkedNode, largestFirst []*checkedNode) *checkedNode {
	for _, peer := range largestFirst {
		if peer.stateLen-p.stateLen < max(peer.stateLen/4, minStateShortfall) {
			break
		}
		if p.list.hasAlive(peer.name) && peer.list.hasAlive(p.name) {
			return peer
		}
	}
	return nil
}
