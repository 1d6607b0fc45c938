package main

// This file tests which nodes doctor examines in a cluster that is larger than its sample.

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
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
		require.Subset(t, kinds, []string{"silent", "views"})
	})
}
