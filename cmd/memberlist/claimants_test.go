package main

// This file tests that the commands keep claimants apart from members.

import (
	"encoding/binary"
	"encoding/json"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func addrOf(m *memberlist.Memberlist) string { return m.LocalNode().Address() }

// withName gives a node a name other than the name of its host on the testNetwork.
func withName(name string) func(*memberlist.Config) {
	return func(cfg *memberlist.Config) { cfg.Name = name }
}

// startClaimant starts a second process with the name of a member on the given host, and returns
// once it has joined seed and that node has checked the claim.
func (n *testNetwork) startClaimant(host, name string, seed *memberlist.Memberlist, changes ...func(*memberlist.Config)) *memberlist.Memberlist {
	m := n.startNode(host, append(changes, withName(name))...)
	join(n.t, m, seed)
	time.Sleep(5 * time.Second)
	return m
}

// startOverlap starts a cluster of a, b, c and x, and then a second process named x.
func (n *testNetwork) startOverlap(changes ...func(*memberlist.Config)) (nodes []*memberlist.Memberlist, second *memberlist.Memberlist) {
	nodes = n.startCluster([]string{"a", "b", "c", "x"}, changes...)
	time.Sleep(10 * time.Second)
	return nodes, n.startClaimant("second", "x", nodes[0], changes...)
}

// restartAs restarts a node at its address under the given name. The new process has not joined.
func (n *testNetwork) restartAs(name string, m *memberlist.Memberlist, changes ...func(*memberlist.Config)) *memberlist.Memberlist {
	return n.restartAdvertising(m, addrOf(m), append(changes, withName(name))...)
}

// record is the record of a live node in a member list.
type record struct{ name, addr string }

// serveLists returns the address of a server that responds to each request with the next of the
// lists, and then repeats the last one. It does not ack pings.
func (n *testNetwork) serveLists(lists ...[]record) string {
	var responses [][]byte
	for _, list := range lists {
		response := binary.BigEndian.AppendUint16([]byte("\x06\x81\xa5Nodes\xcd"), uint16(len(list)))
		for _, r := range list {
			at := netip.MustParseAddrPort(r.addr)
			var encoded []byte
			require.NoError(n.t, codec.NewEncoderBytes(&encoded, new(codec.MsgpackHandle)).Encode(map[string]any{
				"Name": r.name, "Addr": at.Addr().AsSlice(), "Port": at.Port(), "Vsn": []byte{1, 5, 2, 0, 0, 0},
			}))
			response = append(response, encoded...)
		}
		responses = append(responses, response)
	}
	var numRequests atomic.Int32
	return n.serve(func(conn net.Conn) {
		_, _ = conn.Read(make([]byte, 1<<10))
		_, _ = conn.Write(responses[min(int(numRequests.Add(1)), len(responses))-1])
	})
}

func TestMembersListsClaimantsApart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, second := n.startOverlap()
		list := func(flags ...string) (members []nodeInfo, claimants []map[string]any) {
			out, _, status := n.runCLI(append([]string{"members", "-json", addrOf(nodes[0])}, flags...)...)
			require.Equal(t, exitOK, status)
			var got struct {
				Nodes     []nodeInfo
				Claimants []map[string]any
			}
			require.NoError(t, json.Unmarshal([]byte(out), &got))
			return got.Nodes, got.Claimants
		}
		members, claimants := list()
		require.Len(t, members, 4)
		require.Equal(t, addrOf(nodes[3]), members[3].Addr)
		require.Equal(t, []map[string]any{{"name": "x", "addr": addrOf(second)}}, claimants)
		_, claimants = list("-name", "a")
		require.Equal(t, []map[string]any{}, claimants)

		out, _, _ := n.runCLI("members", addrOf(nodes[0]))
		require.Equal(t, 1, strings.Count(out, "\nx "), out)
		require.Contains(t, out, "used the name x, at "+addrOf(second))
	})
}

func TestCommandsDoNotTakeClaimantForMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes, second := n.startOverlap()
		addr, claimed := addrOf(nodes[0]), addrOf(second)
		require.NoError(t, second.Close())
		for _, test := range []struct {
			args   []string
			status int
			want   string
		}{
			{[]string{"why", addr}, exitOK, "Queried 4 members at"},
			{[]string{"diff", "-json", addr, addrOf(nodes[3])}, exitOK, `"differences": []`},
			{[]string{"forget", addr, "x"}, exitError, `"x" is alive`},
			{[]string{"ping", "x/" + addr}, exitProblem, "probably not named x"},
			{[]string{"watch", addr}, exitOK, "x: alive at " + addrOf(nodes[3])},
		} {
			out, stderr, status := n.runCLI(test.args...)
			require.Equal(t, test.status, status, out+stderr)
			require.Contains(t, out+stderr, test.want)
			require.NotContains(t, out, claimed)
			require.NotContains(t, out, "refused")
		}
	})
}

func TestCommandsEscapeNameOfClaimant(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		const name = "{a|b}%s\x1b[2J\u009b\n"
		nodes := n.startCluster([]string{"a", "b", name})
		second := n.startClaimant("second", name, nodes[0])
		requireEscaped := func(command string) {
			out, _, _ := n.runCLI(command, addrOf(nodes[0]))
			require.Contains(t, out, `{a|b}%s\x1b[2J\u009b\n`)
			require.Contains(t, out, addrOf(second))
			asJSON, _, _ := n.runCLI(command, "-json", addrOf(nodes[0]))
			require.NotRegexp(t, "[\x1b\u009b]", out+asJSON)
		}
		requireEscaped("members")
		requireEscaped("doctor")
		require.NoError(t, second.Shutdown())
		requireEscaped("doctor")
		second = n.startClaimant("third", name, nodes[0])
		require.NoError(t, nodes[2].Shutdown())
		time.Sleep(time.Minute)
		requireEscaped("why")
	})
}
