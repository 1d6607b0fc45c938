package doctor

// This file tests the findings about accused members.

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// Two sides that advertise different address families cannot reach each other, even without packet
// loss.
func TestDoctorDetectsMixedAddressFamilies(t *testing.T) {
	names := newNodeIndex()
	a := &checkedNode{name: "a", addr: "10.0.0.1:7946", list: names.addList(nil)}
	b := &checkedNode{name: "b", addr: "[fd00::2]:7946", list: names.addList([]memberlist.NodeState{listed("a", 7946, memberlist.StateDead)})}
	a.node.Name = a.name
	b.node.Name = b.name
	got := findAccused([]string{"a", "b"}, []*checkedNode{a, b})
	require.Len(t, got, 1)
	require.Contains(t, got[0].Text, "One side advertises IPv4 addresses and the other IPv6")
	require.Contains(t, got[0].Advice, "Config.AdvertiseAddr on a")
}

// Members with the same accusers share a finding, and so do the two sides of a partition.
func TestDoctorGroupsAccusations(t *testing.T) {
	names := newNodeIndex()
	list := func(name, dead string) *checkedNode {
		var nodes []memberlist.NodeState
		for _, other := range dead {
			nodes = append(nodes, listed(string(other), 1, memberlist.StateDead))
		}
		return &checkedNode{name: name, list: names.addList(nodes)}
	}
	for want, checked := range map[string][]*checkedNode{
		"The cluster is partitioned, with a and b on one side and c, d and e on the other.": {list("a", "cde"), list("b", "cde"), list("c", "ab"), list("d", "ab"), list("e", "ab")},
		"b and c are reachable from this host, but a lists them as dead or suspect.":        {list("a", "bc"), list("b", ""), list("c", "")},
	} {
		got := findAccused([]string{"a", "b", "c", "d", "e"}[:len(checked)], checked)
		require.Len(t, got, 1)
		require.Contains(t, got[0].Text, want)
		require.Regexp(t, namesLoss, got[0].Advice)
		require.Equal(t, len(checked) == 3, strings.Contains(got[0].Advice, "check a first"))
	}
}

func TestDoctorAllowsForLegacyNodesAfterDeathAtFormerAddress(t *testing.T) {
	x := &checkedNode{name: "x", addr: "10.0.0.1:2", node: listed("x", 2, memberlist.StateAlive)}
	for port, want := range map[uint16]string{1: "^Check the firewalls.* If b runs hashicorp/memberlist, wait", 2: "^Check the firewalls.*packet loss"} {
		list := newNodeIndex().addList([]memberlist.NodeState{listed("x", port, memberlist.StateDead)})
		b := &checkedNode{name: "b", list: list}
		require.Regexp(t, want, findAccused([]string{"x"}, []*checkedNode{b, x})[0].Advice)
	}
}

func TestDoctorKeepsCauseOfDeathAtFormerAddress(t *testing.T) {
	listsDead := func(name string) *nodeList {
		return newNodeIndex().addList([]memberlist.NodeState{listed(name, 1, memberlist.StateDead)})
	}
	a := &checkedNode{name: "a", addr: "[2001:db8::1]:2", node: listed("a", 2, memberlist.StateAlive)}
	b := &checkedNode{name: "b", addr: "10.0.0.1:1", node: listed("b", 1, memberlist.StateAlive), list: listsDead("a")}
	diagnosis := func() string { return fmt.Sprint(findAccused([]string{"a", "b"}, []*checkedNode{a, b})) }
	require.Contains(t, diagnosis(), "IPv6")

	a.addr = "10.0.0.1:2"
	a.list = listsDead("b")
	require.Contains(t, diagnosis(), "The cluster is partitioned")
}

// Diagnose escapes each finding, so a check must not do that too.
func TestDoctorKeepsNameOfAccuserInFinding(t *testing.T) {
	const name = "db\necho this runs #"
	names := newNodeIndex()
	accuser := &checkedNode{name: name, list: names.addList([]memberlist.NodeState{listed("x", 1, memberlist.StateDead)})}
	got := findAccused([]string{"x"}, []*checkedNode{accuser, {name: "x", list: names.addList(nil)}})
	require.Len(t, got, 1)
	require.Contains(t, got[0].Text, name+" lists it as dead")
}
