package main

// This file tests which nodes doctor examines in a cluster that is larger than its sample.

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func TestDoctorFindsDeadMembersWithAnyNumberOfAddresses(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes := n.startCluster([]string{"a", "b", "c", "d", "x", "y", "z"})
		for _, m := range nodes[4:] {
			require.NoError(t, m.Shutdown())
		}
		time.Sleep(time.Minute)
		var addrs []string
		for _, m := range nodes[:4] {
			addrs = append(addrs, addrOf(m))
			for sample, numDead := range map[int]int{1: 1, 2: 1, 3: 2, 4: 3} {
				report := reportIn(t, n.environment(), append([]string{"-sample", fmt.Sprint(sample)}, addrs...)...)
				require.Len(t, report.Findings, numDead, "%d addresses and a sample of %d", len(addrs), sample)
				require.Equal(t, len(addrs)+numDead, report.Examined)
			}
		}
	})
}

func TestDoctorExaminesEveryGivenAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes := n.startCluster([]string{"a", "b", "c"})
		closed := n.closedAddr()
		report := reportIn(t, n.environment(), "-sample", "1", addrOf(nodes[0]), addrOf(nodes[1]), closed, addrOf(n.startNode("alone")))
		var kinds []string
		for _, f := range report.Findings {
			kinds = append(kinds, f.Kind)
		}
		require.Subset(t, kinds, []string{findingSilent, findingViews})
	})
}

func TestSamplePrefersMembersThatMayBeFindings(t *testing.T) {
	state := func(name string, port int, state memberlist.NodeStateType) memberlist.NodeState {
		return memberlist.NodeState{Node: memberlist.Node{Name: name, Addr: []byte{10, 0, 0, 1}, Port: uint16(port)}, State: state}
	}
	first := []memberlist.NodeState{state("x", 100, memberlist.StateAlive)}
	for port := range 20 {
		first = append(first, state(fmt.Sprint("old", port), port, memberlist.StateDead), state(fmt.Sprint("new", port), port, memberlist.StateAlive))
	}
	second := slices.Clone(first)
	second[0].State = memberlist.StateDead
	var nodes []*checkedNode
	for i := range first {
		nodes = append(nodes, &checkedNode{nodeInfo: newNodeInfo(&first[i]), node: first[i]})
	}
	names := newNodeIndex()
	seeds := []*checkedNode{{list: names.addList(first)}, {list: names.addList(second)}}
	c := &command{environment: environment{random: rand.New(rand.NewPCG(testSeed(t), 0))}}
	sample := c.chooseSample(nodes, seeds, nil, 1)
	require.Len(t, sample, 1)
	require.Equal(t, "x", sample[0].Name, "only the second seed lists it as dead, and the other dead names were replaced")
}
