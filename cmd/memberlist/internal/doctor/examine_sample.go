package doctor

// This file chooses the nodes that doctor examines in a large cluster.

import (
	"cmp"
	"math/rand/v2"
	"slices"

	"github.com/memberlist/memberlist"
)

// samplePriority orders the nodes that compete for the sample, the most important first.
type samplePriority uint8

const (
	priorityGiven    samplePriority = iota // its address is on the command line
	priorityDead                           // a seed lists it as dead
	prioritySuspect                        // a seed lists it as suspect
	priorityReplaced                       // it is dead, but a live member has its address: rarely a finding
	priorityAlive
)

// chooseSample returns size of the nodes, by priority and otherwise at random, or all if size is 0.
//
// The sample grows to hold every given address. Those addresses take only one of its slots away
// from the members that are not alive, and never the last slot, so that giving more addresses
// cannot hide a dead member.
func (r *passResult) chooseSample(size int, random *rand.Rand) []*checkedNode {
	nodes := slices.Clone(r.nodes)
	if size <= 0 || len(nodes) <= size {
		return nodes
	}
	isGiven := r.givenAddrs()
	isTaken := make(map[string]bool) // by address
	for _, p := range nodes {
		if p.node.State == memberlist.StateAlive {
			isTaken[p.addr] = true
		}
	}
	priorities := make(map[*checkedNode]samplePriority)
	counts := make(map[samplePriority]int)
	for _, p := range nodes {
		priority := priorityAlive
		switch {
		case isGiven[p.addr]:
			priority = priorityGiven
		case p.node.State == memberlist.StateDead && isTaken[p.addr]:
			priority = priorityReplaced
		case p.isListedAs(memberlist.StateDead, r.seeds):
			priority = priorityDead
		case p.isListedAs(memberlist.StateSuspect, r.seeds):
			priority = prioritySuspect
		}
		priorities[p] = priority
		counts[priority]++
	}
	random.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	slices.SortStableFunc(nodes, func(a, b *checkedNode) int { return cmp.Compare(priorities[a], priorities[b]) })
	slotsForFailed := max(size-1, 1)
	numFailed := counts[priorityDead] + counts[prioritySuspect]
	size = max(size, counts[priorityGiven]+min(numFailed, slotsForFailed))
	return withAddressSharers(nodes[:size], nodes[size:])
}

// isListedAs reports whether any of the seeds lists the member in the given state, at its address.
func (p *checkedNode) isListedAs(state memberlist.NodeStateType, seeds []*checkedNode) bool {
	return slices.ContainsFunc(seeds, func(seed *checkedNode) bool {
		listedState, addr, _ := seed.list.get(p.name)
		return listedState == state && addr == p.addr
	})
}

// withAddressSharers returns the sampled nodes, and those other nodes that have the address of a
// sampled node. Only a check of both shows which has replaced the other.
func withAddressSharers(sampled, others []*checkedNode) []*checkedNode {
	isSampled := make(map[string]bool) // by address
	for _, p := range sampled {
		isSampled[p.addr] = true
	}
	return slices.Concat(sampled, slices.DeleteFunc(others, func(p *checkedNode) bool { return !isSampled[p.addr] }))
}
