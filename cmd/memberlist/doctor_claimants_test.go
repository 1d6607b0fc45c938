package main

// This file tests what doctor reports about claimants.

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// doctorReport is the JSON output of doctor.
type doctorReport struct {
	Members, Examined int
	Findings          []finding
	Notes             []string
}

// reportIn runs doctor in env, and checks that the exit status agrees with the findings.
func reportIn(t *testing.T, env environment, args ...string) (report doctorReport) {
	t.Helper()
	out, status := runIn(t, env, append([]string{"doctor", "-json", "-timeout", "2s"}, args...)...)
	require.NoError(t, json.Unmarshal([]byte(out), &report), out)
	require.Equal(t, len(report.Findings) > 0, status == exitProblem, out)
	return report
}

func TestDoctorReportsClaimantOnlyWhileItRuns(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, second := n.startOverlap()
		addr, claimed := addrOf(nodes[0]), addrOf(second)
		report := reportIn(t, n.environment(), addr)
		require.Equal(t, []int{4, 4}, []int{report.Members, report.Examined})
		require.Len(t, report.Findings, 1)
		require.Equal(t, "name", report.Findings[0].Kind)
		require.Contains(t, report.Findings[0].Advice, "Change Config.Name on the node at "+claimed)
		require.NotContains(t, report.Findings[0].Advice, "Serf")
		require.Empty(t, report.Notes)
		require.Len(t, reportIn(t, n.environment(), addr, claimed).Findings, 1, "its address is given too")

		require.NoError(t, second.Shutdown())
		report = reportIn(t, n.environment(), addr)
		require.Equal(t, 4, report.Members)
		require.Empty(t, report.Findings)
		require.Contains(t, report.Notes[0], "seems to have stopped or been renamed: x at "+claimed)
		require.Contains(t, n.runDoctor(addr, claimed), "silent", "a given address has to respond")

		time.Sleep(time.Minute)
		require.Empty(t, reportIn(t, n.environment(), addr).Notes)
	})
}

func TestDoctorFindsDuplicateWhateverTheSample(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		names := []string{"x"}
		for i := range numRuns(12, 300) {
			names = append(names, fmt.Sprint("n", i))
		}
		seed := n.startCluster(names)[1]
		n.startClaimant("second", "x", seed)
		for _, sample := range []int{1, 1, 2, 5, 64, 0} {
			report := reportIn(t, n.environment(), "-sample", fmt.Sprint(sample), addrOf(seed))
			require.Len(t, report.Findings, 1)
			require.Contains(t, report.Findings[0].Text, "Two nodes are named x")
			require.Equal(t, len(names), report.Members)
			if sample > 0 {
				require.Equal(t, min(sample, len(names)), report.Examined)
			}
		}
	})
}

func TestDoctorFindsDuplicateThatOnlyAnotherMemberLists(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		n.Cut("second", "b")
		nodes, _ := n.startOverlap()
		out, _, _ := n.runCLI("members", addrOf(nodes[1]))
		require.NotContains(t, out, "second process")
		require.Contains(t, n.runDoctor(addrOf(nodes[1]))["name"].Text, "Two nodes are named x")
	})
}

func TestDoctorChecksClaimantsOfEveryList(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		x := record{"x", addrOf(n.startNode("x"))}
		running, stopped := record{"x", addrOf(n.startNode("x"))}, record{"x", n.closedAddr()}
		silent := record{"z", n.closedAddr()} // causes a second pass
		without, with := []record{x, silent}, []record{x, running, silent}
		for source, lists := range map[string][][]record{
			"the first pass":         {with, without},
			"the second pass":        {without, with},
			"a third record":         {{x, stopped, running}},
			"an earlier claimant":    {with, {x, stopped, silent}},
			"the opposite order":     {{running, x, silent}, without},
			"a member's list":        {{x, {"b", n.serveLists([]record{x, running})}}},
			"a former member's list": {{x, {"b", n.serveLists([]record{x, running})}}, without},
			"a claimant's list":      {{x, {"x", n.serveLists([]record{x, running})}}},
		} {
			f := n.runDoctor(n.serveLists(lists...))["name"]
			require.Equal(t, "Two nodes are named x: one at "+x.addr+" and one at "+running.addr+".", f.Text, source)
		}
	})
}

func TestDoctorReportsDuplicateThroughTunnel(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		claimed := addrOf(n.startNode("x"))
		tunnel := n.serveLists([]record{{"x", n.closedAddr()}, {"x", claimed}})
		require.Contains(t, n.runDoctor(tunnel)["name"].Text, "Another process has its name, at "+claimed)
	})
}

func TestDoctorDoesNotAdviseRestartDuringTakeover(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, second := n.startOverlap(withoutProbes, func(cfg *memberlist.Config) { cfg.PushPullInterval = time.Hour })
		require.NoError(t, nodes[3].Shutdown())
		findings := n.runDoctor(addrOf(nodes[0]))
		require.Equal(t, []string{"name"}, sortedKeys(findings))
		require.Contains(t, findings["name"].Text, "Another process has its name, at "+addrOf(second))
		require.Equal(t, "If it has moved, the members accept the new address after they have declared the former one dead, or dropped it. "+
			"If this persists, two nodes may have that name: look for a process at each of these addresses.", findings["name"].Advice)
	})
}

// Nodes of hashicorp/memberlist keep a former address for a while, and other nodes do not.
func TestDoctorDoesNotAdviseRestartIfOnlySeedHasFormerAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes := n.startCluster([]string{"a", "x"})
		report := reportIn(t, n.environment(), n.serveLists([]record{{"a", addrOf(nodes[0])}, {"x", n.closedAddr()}}))
		require.Len(t, report.Findings, 1)
		require.Contains(t, report.Findings[0].Text, "It responds only at "+addrOf(nodes[1]))
	})
}

func TestDoctorWarnsThatLegacyNodesRejectNewAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		for _, meta := range [][]byte{nil, serfMeta(t, nil)} {
			require.Contains(t, n.runDoctor(n.legacyNode(meta))["silent"].Advice, "these nodes can reject that address")
		}
		nodes := n.startCluster([]string{"a", "x"})
		require.NoError(t, nodes[1].Shutdown())
		time.Sleep(10 * time.Second)
		require.NotContains(t, n.runDoctor(addrOf(nodes[0]))["silent"].Advice, "reject that address")
	})
}

func TestDoctorTellsSerfUsersWhereNameIsSet(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, _ := n.startOverlap(withSerfTags(t, nil), withoutReconnecting)
		require.Contains(t, n.runDoctor(addrOf(nodes[0]))["name"].Advice, "the agent's node name")
	})
}

func TestDoctorNotesClaimantThatItCannotReach(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, second := n.startOverlap()
		n.Cut("operator", "second")
		report := reportIn(t, n.environment(), addrOf(nodes[0]))
		require.Empty(t, report.Findings)
		require.Contains(t, report.Notes[0], "cannot tell whether it is still running: x at "+addrOf(second)+". To find out,")

		// The note says that a lasting record shows a running process.
		time.Sleep(90 * time.Second)
		require.Equal(t, report.Notes, reportIn(t, n.environment(), addrOf(nodes[0])).Notes)
	})
}

func TestDoctorReportsClaimantWithAnotherPrimaryKey(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		old, next := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		primary := func(key []byte) func(*memberlist.Config) {
			return func(cfg *memberlist.Config) { cfg.Keyring, _ = memberlist.NewKeyring([][]byte{old, next}, key) }
		}
		nodes := n.startCluster([]string{"a", "x"}, primary(old))
		second := n.startClaimant("second", "x", nodes[0], primary(next))
		findings := n.runDoctor("-key", base64.StdEncoding.EncodeToString(old), addrOf(nodes[0]))
		require.Contains(t, findings["name"].Text, "The node at "+addrOf(second)+" did not confirm its name")
	})
}

func TestDoctorDoesNotReportOtherNodeAtClaimantsAddress(t *testing.T) {
	for name, test := range map[string]struct {
		label string
		joins bool
		note  string
	}{
		"a member":      {joins: true, note: "seems to have stopped or been renamed"},
		"a stranger":    {note: "seems to have stopped or been renamed"},
		"another label": {label: "other", note: "cannot tell"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *testNetwork) {
				nodes, second := n.startOverlap()
				y := n.restartAs("y", second, func(cfg *memberlist.Config) { cfg.Label = test.label })
				if test.joins {
					join(t, y, nodes[0])
				}
				time.Sleep(3 * time.Second)
				report := reportIn(t, n.environment(), addrOf(nodes[0]))
				require.Empty(t, report.Findings)
				require.Contains(t, report.Notes[0], test.note)
			})
		})
	}
}

func TestCommandsCallDeadMemberReplacedByClaimant(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes := n.startCluster([]string{"a", "b", "d", "x"})
		time.Sleep(10 * time.Second)
		join(t, n.restartAs("x", nodes[2]), nodes[0])
		time.Sleep(20 * time.Second)
		report := reportIn(t, n.environment(), addrOf(nodes[0]))
		require.Equal(t, 3, report.Members)
		require.Len(t, report.Findings, 1)
		require.Contains(t, report.Findings[0].Text, "Two nodes are named x")
		require.Contains(t, report.Notes[0], "d was replaced")

		incidents := n.runWhy(addrOf(nodes[0]))
		require.Len(t, incidents, 1)
		require.Contains(t, incidents[0].Text, "d was replaced")
		require.False(t, incidents[0].Open)
	})
}

func TestDoctorFindsClaimantWithoutUDP(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, _ := n.startOverlap(withoutProbes)
		n.SetLoss(1)
		require.Contains(t, n.runDoctor(addrOf(nodes[0]))["name"].Text, "Two nodes are named x")
	})
}

func TestDoctorDoesNotCallSecondAddressOfMemberDuplicate(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		x := n.startNode("x", atIP("192.0.2.1"))
		require.Empty(t, n.runDoctor(n.serveLists([]record{{"x", addrOf(x)}, {"x", withPortOf("192.0.2.2", x)}})))
	})
}

func TestDoctorLimitsClaimantsThatItContacts(t *testing.T) {
	for _, numClaimants := range []int{client.MaxClaimants, client.MaxClaimants + 1} {
		inVirtualTime(t, func(t *testing.T, n *testNetwork) {
			list := []record{{"x", addrOf(n.startNode("x"))}}
			for i := range numClaimants {
				list = append(list, record{"x", fmt.Sprint("127.0.0.2:", 1000+i)})
			}
			var mu sync.Mutex
			contacted := make(map[string]bool)
			env := n.environment()
			dial := env.Dial
			env.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				mu.Lock()
				if strings.HasPrefix(addr, "127.0.0.2:") {
					contacted[addr] = true
				}
				mu.Unlock()
				return dial(ctx, addr)
			}
			report := reportIn(t, env, n.serveLists(list))
			require.Len(t, contacted, client.MaxClaimants)
			require.Empty(t, report.Findings)
			require.Equal(t, numClaimants > client.MaxClaimants, strings.Contains(fmt.Sprint(report.Notes), "checks at most 256"))
		})
	}
}

// A node of another cluster has got the address of a stopped claimant. That cluster is in a
// start-first update of a member whose name this cluster uses too.
func TestDoctorIgnoresClaimantsOfAnotherCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		asX := func(cfg *memberlist.Config) { cfg.Name = "x" }
		keepRecords := func(cfg *memberlist.Config) { cfg.PushPullInterval = time.Minute }
		ours := n.startCluster([]string{"a", "x"}, keepRecords)
		stopped := n.startNode("stopped", asX, keepRecords)
		n.Cut("stopped", "x")
		join(t, stopped, ours[0])
		time.Sleep(3 * time.Second)

		stranger := n.restartAdvertising(stopped, addrOf(stopped), func(cfg *memberlist.Config) { cfg.Name = "stranger" })
		join(t, n.startNode("their x", asX), stranger)
		time.Sleep(2 * time.Second)
		join(t, n.startNode("their new x", asX), stranger)
		time.Sleep(5 * time.Second)

		report := reportIn(t, n.environment(), addrOf(ours[0]))
		require.Empty(t, report.Findings)
		require.Len(t, report.Notes, 1)
		require.Contains(t, report.Notes[0], "stopped or been renamed: x at "+addrOf(stranger)+".")
	})
}
