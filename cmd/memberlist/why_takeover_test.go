package main

// This file tests what why reports when two processes have had one name, as in a start-first update.

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// awaitTakeover waits until seed lists the claimant as the member.
func awaitTakeover(t *testing.T, seed, claimant *memberlist.Memberlist) {
	await(t, func() bool {
		m := seed.Member(claimant.LocalNode().Name)
		return m != nil && m.Address() == addrOf(claimant)
	})
}

func TestWhyReportsStartFirstUpdateAsMove(t *testing.T) {
	for advice, stop := range map[string]func(*memberlist.Memberlist) error{
		"as in a start-first update":   (*memberlist.Memberlist).Shutdown,
		"the old process called Leave": (*memberlist.Memberlist).Close,
	} {
		for _, change := range []func(*memberlist.Config){func(*memberlist.Config) {}, withoutReconnecting} {
			inVirtualTime(t, func(t *testing.T, n *testNetwork) {
				nodes, second := n.startOverlap(change)
				former := addrOf(nodes[3])
				require.NoError(t, stop(nodes[3]))
				awaitTakeover(t, nodes[0], second)
				for _, wait := range []time.Duration{2 * time.Second, 40 * time.Second} {
					time.Sleep(wait)
					incidents := n.runWhy(addrOf(nodes[0]))
					require.Equal(t, []string{"moved"}, kindsOf(incidents), "%+v", incidents)
					require.Contains(t, incidents[0].Text, addrOf(second)+" instead of "+former)
					require.Contains(t, incidents[0].Advice, advice)
					require.False(t, incidents[0].Open)
					require.Empty(t, n.runDoctor(addrOf(nodes[0])))
				}
			})
		}
	}
}

func TestWhyQueriesSuccessorOutsideSample(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, second := n.startOverlap()
		require.NoError(t, nodes[3].Close())
		awaitTakeover(t, nodes[0], second)
		time.Sleep(10 * time.Second)
		for range 5 {
			out, _, _ := n.runCLI("why", "-sample", "2", addrOf(nodes[0]))
			require.Contains(t, out, "x moved")
		}
	})
}

func TestWhyReportsStopFirstUpdateWithLeaveAsLeave(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes := n.startCluster([]string{"a", "b", "x"})
		require.NoError(t, nodes[2].Close())
		time.Sleep(100 * time.Millisecond)
		n.startClaimant("second", "x", nodes[0])
		require.Equal(t, []string{"left"}, kindsOf(n.runWhy(addrOf(nodes[0]))))
	})
}

// The claimant cannot reach the members, so the member stays suspect while why runs.
func TestWhyExpectsMoveOnlyIfClaimantIsRunning(t *testing.T) {
	for name, test := range map[string]struct {
		change func(n *testNetwork, second *memberlist.Memberlist)
		want   string
	}{
		"running": {func(*testNetwork, *memberlist.Memberlist) {}, "moved"},
		"stopped": {func(n *testNetwork, second *memberlist.Memberlist) { require.NoError(n.t, second.Shutdown()) }, "ended"},
		"renamed": {func(n *testNetwork, second *memberlist.Memberlist) { n.restartAs("y", second) }, "ended"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *testNetwork) {
				nodes, second := n.startOverlap(func(cfg *memberlist.Config) {
					cfg.SuspicionMult, cfg.PushPullInterval = 20, time.Minute
				})
				for _, peer := range []string{"a", "b", "c"} {
					n.Cut("second", peer)
				}
				test.change(n, second)
				require.NoError(t, nodes[3].Shutdown())
				time.Sleep(8 * time.Second)
				incidents := n.runWhy(addrOf(nodes[0]))
				require.Equal(t, []string{test.want}, kindsOf(incidents), "%+v", incidents)
				require.True(t, incidents[0].Open)
			})
		})
	}
}

func TestWhyReportsCrashOfRenamedClaimant(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, second := n.startOverlap(func(cfg *memberlist.Config) { cfg.PushPullInterval = time.Minute })
		y := n.restartAs("y", second)
		join(t, y, nodes[0])
		time.Sleep(5 * time.Second)
		require.NoError(t, y.Shutdown())
		time.Sleep(20 * time.Second)
		incidents := n.runWhy(addrOf(nodes[0]))
		require.Equal(t, []string{"ended"}, kindsOf(incidents))
		require.Contains(t, incidents[0].Advice, "restart it if needed")
	})
}

func TestWhyKeepsCauseOfCrashDuringUpdate(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, _ := n.startOverlap()
		require.NoError(t, nodes[3].Shutdown())
		require.NoError(t, nodes[2].Shutdown())
		time.Sleep(time.Minute)
		var got []string
		for _, found := range n.runWhy(addrOf(nodes[0])) {
			got = append(got, fmt.Sprint(found.Kind, found.Nodes))
		}
		require.ElementsMatch(t, []string{"moved[x]", "ended[c]"}, got)
	})
}

func TestWhyReportsIsolationThatCostTheName(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, second := n.startOverlap()
		for _, peer := range []string{"a", "b", "c", "second"} {
			n.Cut("x", peer)
			n.Cut(peer, "x")
		}
		awaitTakeover(t, nodes[0], second)
		time.Sleep(30 * time.Second)
		incidents := n.runWhy(addrOf(nodes[0]))
		require.Equal(t, []string{"cut-off"}, kindsOf(incidents), "%+v", incidents)
		require.Contains(t, incidents[0].Text, "Another process took over its name")
	})
}

// An orchestrator replaces a member that it cannot reach, so the new process starts second.
func TestWhyReportsIsolationOfReplacedProcess(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes := n.startCluster([]string{"a", "b", "c", "x"})
		time.Sleep(10 * time.Second)
		n.Partition([]string{"a", "b", "c", "second"}, []string{"x"})
		time.Sleep(20 * time.Second)
		awaitTakeover(t, nodes[0], n.startClaimant("second", "x", nodes[0]))
		n.Heal()
		time.Sleep(20 * time.Second)
		incidents := n.runWhy(addrOf(nodes[0]))
		require.Equal(t, []string{"cut-off"}, kindsOf(incidents), "%+v", incidents)
		require.Contains(t, incidents[0].Text, "Another process took over its name")
	})
}
