package client

// This file separates the members in a fetched list from the claimants, and answers questions about
// addresses in that list. Every list passes through newList, so the commands never see two records
// of one name.

import (
	"slices"

	"github.com/memberlist/memberlist"
)

// MaxClaimants limits the claimants that one command contacts.
const MaxClaimants = 256

// Claimant is a process that has used a member's name at another address. A list keeps its record
// for a while after it has stopped, so only a response shows that it is running.
type Claimant struct {
	Name       string
	Addr       string
	MemberAddr string // where the same list has the member
}

// List is a node's member list, in which Nodes has one record for each name.
type List struct {
	memberlist.PeekResult
	Claimants []Claimant // sorted by name
}

// newList moves the claimants out of the result of Peek, in which they follow their member.
func newList(found *memberlist.PeekResult) *List {
	list := &List{PeekResult: *found}
	list.Nodes = make([]memberlist.NodeState, 0, len(found.Nodes))
	var member *memberlist.NodeState
	for i := range found.Nodes {
		switch n := &found.Nodes[i]; {
		case member == nil || n.Name != member.Name:
			member = n
			list.Nodes = append(list.Nodes, *n)
		case n.Address() != member.Address():
			claimant := Claimant{Name: n.Name, Addr: n.Address(), MemberAddr: member.Address()}
			list.Claimants = append(list.Claimants, claimant)
		}
	}
	return list
}

// HasNodeAt reports whether a node in the list advertises addr.
func (l *List) HasNodeAt(addr string) bool {
	return slices.ContainsFunc(l.Nodes, func(n memberlist.NodeState) bool { return n.Address() == addr })
}

// IsOnlyNodeAt reports whether the list has the named node at addr, and no other live node.
func (l *List) IsOnlyNodeAt(name, addr string) bool {
	isListed := false
	for i := range l.Nodes {
		switch n := &l.Nodes[i]; {
		case n.Address() != addr:
		case n.Name == name:
			isListed = true
		case n.State == memberlist.StateAlive:
			return false
		}
	}
	return isListed
}

// HasLeftAt reports whether the node at addr, which returned the list, has left. Members do not
// gossip to such a node, so its list may be stale.
func (l *List) HasLeftAt(addr string) bool {
	has := func(state memberlist.NodeStateType) bool {
		return slices.ContainsFunc(l.Nodes, func(n memberlist.NodeState) bool {
			return n.State == state && n.Address() == addr
		})
	}
	return has(memberlist.StateLeft) && !has(memberlist.StateAlive)
}
