package main

// This file separates the members in a fetched list from the claimants. Every list passes through
// newMemberList, so the commands never see two records of one name.

import (
	"fmt"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// maxClaimants limits the claimants that one command contacts.
const maxClaimants = 256

// claimant is a process that has used a member's name at another address. A list keeps its record
// for a while after it has stopped, so only a response shows that it is running. The exported
// fields are the JSON output.
type claimant struct {
	Name string `json:"name"`
	Addr string `json:"addr"`

	memberAddr string // where the same list has the member
}

// memberList is a node's member list, in which Nodes has one record for each name.
type memberList struct {
	memberlist.PeekResult
	claimants []claimant // sorted by name
}

// newMemberList moves the claimants out of the result of Peek, in which they follow their member.
func newMemberList(found *memberlist.PeekResult) *memberList {
	list := &memberList{PeekResult: *found}
	list.Nodes = make([]memberlist.NodeState, 0, len(found.Nodes))
	var member *memberlist.NodeState
	for i := range found.Nodes {
		switch n := &found.Nodes[i]; {
		case member == nil || n.Name != member.Name:
			member = n
			list.Nodes = append(list.Nodes, *n)
		case n.Address() != member.Address():
			list.claimants = append(list.claimants, claimant{Name: n.Name, Addr: n.Address(), memberAddr: member.Address()})
		}
	}
	return list
}

// claimantsOf returns the claimants to the names of the given members.
func (l *memberList) claimantsOf(members []nodeInfo) []claimant {
	isGiven := make(map[string]bool)
	for _, m := range members {
		isGiven[m.Name] = true
	}
	selected := []claimant{}
	for _, other := range l.claimants {
		if isGiven[other.Name] {
			selected = append(selected, other)
		}
	}
	return selected
}

// printClaimants prints the claimants below a table of members.
func (c *command) printClaimants(claimants []claimant) {
	if len(claimants) == 0 {
		return
	}
	fmt.Fprintln(c.out)
	for _, other := range claimants {
		fmt.Fprintf(c.out, "A second process has recently used the name %s, at %s.\n", text.Printable(other.Name), other.Addr)
	}
	fmt.Fprintln(c.out, "To find out whether such a process is still running, run doctor.")
}
