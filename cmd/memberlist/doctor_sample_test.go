package main

// This file tests which nodes doctor examines in a cluster that is larger than its sample.

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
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

func TestDoctorSaysThatItReadsSampleOfJournals(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		first := n.startNode("first")
		for i := range 69 {
			join(t, n.startNode(fmt.Sprint("n", i)), first)
		}
		report := reportIn(t, n.environment(), "-sample", "0", addrOf(first))
		require.Regexp(t, `the journals of only 6\d of the 70 nodes`, strings.Join(report.Notes, "\n"))
	})
}

func TestCommandsSayThatTheySkipSRVRecords(t *testing.T) {
	t.Parallel()
	n := newRealTimeNetwork(t)
	running := n.startNode("a").LocalNode().Port
	stale := netip.MustParseAddrPort(n.closedAddr()).Port()
	env := n.environment()
	env.Resolver = startNameServer(t, slices.Concat(
		slices.Repeat([]uint16{running}, client.MaxNodesPerName),
		slices.Repeat([]uint16{stale}, client.MaxNodesPerName+2))...)
	out, status := runIn(t, env, "diff", "-timeout", generousTimeout.String(), fmt.Sprint("pod.test.:", running), "dnssrv+kv.test.")
	require.Equal(t, exitOK, status, out)
	require.Contains(t, out, "skipped 130 SRV records")
	out, _ = runIn(t, env, "doctor", "-timeout", generousTimeout.String(), "dnssrv+kv.test.")
	require.Contains(t, out, "skipped 2 SRV records")
}
