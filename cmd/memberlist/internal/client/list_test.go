package client

// This file tests how claimants are separated from members.

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func TestMemberListAcceptsAnyRepetitionOfName(t *testing.T) {
	listed := func(name string, port uint16) memberlist.NodeState {
		return memberlist.NodeState{Node: memberlist.Node{Name: name, Addr: net.IPv4(10, 0, 0, 1), Port: port}}
	}
	list := newList(&memberlist.PeekResult{Nodes: []memberlist.NodeState{
		listed("", 1), listed("x", 2), listed("x", 3), listed("x", 2), listed("x", 4), listed("y", 3),
	}})
	require.Equal(t, []memberlist.NodeState{listed("", 1), listed("x", 2), listed("y", 3)}, list.Nodes)
	require.Equal(t, []Claimant{{"x", "10.0.0.1:3", "10.0.0.1:2"}, {"x", "10.0.0.1:4", "10.0.0.1:2"}}, list.Claimants)
}
