package main

// This file tests what doctor and why report about a member that advertises a loopback address,
// while other members advertise routable ones.

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/advice"
)

// atIP makes a node advertise the given IP address with its own port.
func atIP(ip string) func(*memberlist.Config) {
	return func(cfg *memberlist.Config) {
		e := endpointOf(cfg)
		e.advertised = netip.AddrPortFrom(netip.MustParseAddr(ip), e.advertised.Port())
	}
}

// withPortOf returns an address that has the given IP address and the port of a node. On a
// testNetwork it leads to that node, as it does on the host of a node that listens on all
// interfaces.
func withPortOf(ip string, m *memberlist.Memberlist) string {
	return netip.AddrPortFrom(netip.MustParseAddr(ip), m.LocalNode().Port).String()
}

// startRoutableCluster starts nodes with a routable address, and returns the first node.
func (n *testNetwork) startRoutableCluster(names ...string) *memberlist.Memberlist {
	first := n.startCluster(names, atIP("192.0.2.1"))[0]
	time.Sleep(time.Minute)
	return first
}

// runWhy runs why and returns its incidents.
func (n *testNetwork) runWhy(addr string) []incident {
	n.t.Helper()
	out, stderr, status := n.runCLI("why", "-json", addr)
	require.Zero(n.t, status, stderr)
	var report struct{ Incidents []incident }
	require.NoError(n.t, json.Unmarshal([]byte(out), &report))
	return report.Incidents
}

// requireAddressBlamed requires that both commands report the address of the member x, and nothing
// else. kind is the kind of doctor's finding.
func (n *testNetwork) requireAddressBlamed(seed *memberlist.Memberlist, addr, kind string) {
	n.t.Helper()
	findings := n.runDoctor(seed.LocalNode().Address())
	require.Equal(n.t, []string{kind}, sortedKeys(findings), "%+v", findings)
	f := findings[kind]
	require.Equal(n.t, []string{"x"}, f.Nodes)
	require.Contains(n.t, f.Text, addr)
	require.Contains(n.t, f.Text+f.Advice, "ther hosts cannot reach")
	require.Contains(n.t, f.Advice, advice.LocalAddress("x"))

	incidents := n.runWhy(seed.LocalNode().Address())
	require.NotEmpty(n.t, incidents)
	for _, found := range incidents {
		require.Contains(n.t, found.Text, "x advertises "+addr+", which other hosts cannot reach.")
		require.Contains(n.t, found.Advice, advice.LocalAddress("x"))
		require.Equal(n.t, "unknown", found.Kind)
		require.Equal(n.t, []string{"x"}, found.Nodes)
	}
}

// The member x runs on another host. While it runs, it alternates between alive, suspect and dead.
func TestCommandsNameLoopbackAddressOfRemoteMember(t *testing.T) {
	for _, names := range [][]string{{"a"}, {"a", "b", "c"}} {
		for _, ip := range []string{"127.0.0.1", "127.0.1.1", "::1", ""} {
			t.Run(fmt.Sprint(len(names), " peers, ", ip), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, n *testNetwork) {
					a := n.startRoutableCluster(names...)
					addr, kind := n.closedAddr(), "silent" // a listens only on its own address
					if ip != "" {
						addr, kind = withPortOf(ip, a), "address"
					}
					x := n.startNode("x", advertising(addr))
					join(t, x, a)
					time.Sleep(20 * time.Second)
					for range 3 {
						n.requireAddressBlamed(a, addr, kind)
					}
					require.NoError(t, x.Shutdown())
					time.Sleep(time.Minute)
					n.requireAddressBlamed(a, addr, kind)
				})
			})
		}
	}
}

func TestCommandsNameLoopbackAddressBeforeAnySuspicion(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		a := n.startNode("a", withoutProbes, atIP("192.0.2.1"))
		addr := withPortOf("127.0.0.1", a)
		join(t, n.startNode("x", withoutProbes, advertising(addr)), a)
		require.Contains(t, n.runDoctor(a.LocalNode().Address())["address"].Text, "x advertises "+addr)
		out, _, _ := n.runCLI("why", a.LocalNode().Address())
		require.Contains(t, out, "x did not respond at "+addr)
	})
}

// The commands run on the host of x, so they reach x, but the other members do not.
func TestCommandsNameLoopbackAddressOfLocalMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		a := n.startRoutableCluster("a", "b")
		x := n.startNode("x")
		join(t, x, a)
		for _, name := range []string{"a", "b"} {
			n.Cut(name, "x")
		}
		time.Sleep(time.Minute)
		n.requireAddressBlamed(a, x.LocalNode().Address(), "address")
	})
}

// Members on different hosts can advertise the same loopback address.
func TestCommandsDoNotCallMemberAtLoopbackAddressReplaced(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		a := n.startNode("a", atIP("192.0.2.1"))
		addr := withPortOf("127.0.0.1", a)
		x := n.startNode("x", advertising(addr))
		join(t, x, a)
		require.NoError(t, x.Shutdown())
		time.Sleep(time.Minute)
		for _, command := range []string{"doctor", "why"} {
			join(t, n.startNode("before-"+command, advertising(addr)), a)
			out, _, _ := n.runCLI(command, a.LocalNode().Address())
			require.Contains(t, out, "x advertises "+addr)
			require.NotContains(t, out, "replaced")
		}
	})
}

// Every host that runs containers may have the same address on its bridge.
func TestDoctorDoesNotCreditDeadMemberWithResponseOfAccuser(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		a := n.startRoutableCluster("a", "b")
		addr := withPortOf("198.51.100.1", a)
		x := n.startNode("x", advertising(addr))
		join(t, x, a)
		require.NoError(t, x.Shutdown())
		time.Sleep(time.Minute)
		findings := n.runDoctor(a.LocalNode().Address())
		require.Len(t, findings, 1)
		require.Contains(t, findings["address"].Text, "x advertises "+addr+", but another node responds there.")
	})
}

// On one host, a loopback address works as well as a routable one.
func TestCommandsAcceptLoopbackAddressThatPeersReach(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		a := n.startRoutableCluster("a", "b")
		x := n.startNode("x")
		join(t, x, a)
		for range 2 {
			require.Empty(t, n.runDoctor(a.LocalNode().Address()))
			out, _, _ := n.runCLI("why", a.LocalNode().Address())
			require.Regexp(t, `^Queried 3 members at .*\nThe journals show no incident since .*\n$`, out)
			time.Sleep(time.Minute)
		}
		require.NoError(t, x.Shutdown())
		time.Sleep(time.Minute)
		require.Equal(t, []string{"ended"}, kindsOf(n.runWhy(a.LocalNode().Address())))
	})
}
