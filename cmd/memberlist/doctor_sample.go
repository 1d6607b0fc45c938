package main

// This file chooses the nodes that doctor examines in a large cluster.

import (
	"cmp"
	"slices"

	"github.com/memberlist/memberlist"
)

// samplePriority orders the nodes that compete for the sample, the most important first.
type samplePriority uint8

const (
	priorityGiven    samplePriority = iota // its address is on the command line
	priorityDead                           // a seed lists it as dead
	prioritySuspect                        // a seed lists it as suspect
	priorityReplaced                       // it is dead, but a live member has its address, so it is rarely a finding
	priorityAlive
)

// chooseSample returns size of the nodes, by priority and otherwise at random, or all if size is 0.
// isGiven holds the addresses from the command line, and seeds those that returned a list.
//
// The sample grows to hold every given address. Those addresses take only one of its slots away
// from the members that are not alive, and never the last slot, so that giving more addresses
// cannot hide a dead member.
func (c *command) chooseSample(nodes, seeds []*checkedNode, isGiven map[string]bool, size int) []*checkedNode {
	if size <= 0 || len(nodes) <= size {
		return nodes
	}
	isTaken := make(map[string]bool) // by address
	for _, p := range nodes {
		if p.node.State == memberlist.StateAlive {
			isTaken[p.Addr] = true
		}
	}
	priorities := make(map[*checkedNode]samplePriority)
	numGiven, numFailed := 0, 0
	for _, p := range nodes {
		priority := priorityAlive
		switch {
		case isGiven[p.Addr]:
			priority = priorityGiven
		case p.node.State == memberlist.StateDead && isTaken[p.Addr]:
			priority = priorityReplaced
		case p.isListedAs(memberlist.StateDead, seeds):
			priority = priorityDead
		case p.isListedAs(memberlist.StateSuspect, seeds):
			priority = prioritySuspect
		}
		priorities[p] = priority
		numGiven += btoi(priority == priorityGiven)
		numFailed += btoi(priority == priorityDead || priority == prioritySuspect)
	}
	c.random.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	slices.SortStableFunc(nodes, func(a, b *checkedNode) int { return cmp.Compare(priorities[a], priorities[b]) })
	slotsForFailed := max(size-1, 1)
	size = max(size, numGiven+min(numFailed, slotsForFailed))
	return withAddressSharers(nodes[:size], nodes[size:])
}

// isListedAs reports whether any of the seeds lists the member in the given state, at its address.
func (p *checkedNode) isListedAs(state memberlist.NodeStateType, seeds []*checkedNode) bool {
	return slices.ContainsFunc(seeds, func(seed *checkedNode) bool {
		listedState, addr, _ := seed.list.get(p.Name)
		return listedState == state && addr == p.Addr
	})
}

// withAddressSharers returns the sampled nodes, and those other nodes that have the address of a
// sampled node. Only a check of both shows which has replaced the other.
func withAddressSharers(sampled, others []*checkedNode) []*checkedNode {
	isSampled := make(map[string]bool) // by address
	for _, p := range sampled {
		isSampled[p.Addr] = true
	}
	return slices.Concat(sampled, slices.DeleteFunc(others, func(p *checkedNode) bool { return !isSampled[p.Addr] }))
}
