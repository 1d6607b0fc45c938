package doctor

// This file tests the conclusions about the host on which doctor runs.

import (
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// If all members on other hosts fail in the same way, doctor suspects this host first.
func TestDoctorBlamesLocalHostFirst(t *testing.T) {
	own := client.HostAddrs{&net.IPNet{IP: net.IPv4(10, 0, 0, 1)}, &net.IPNet{IP: net.IPv4(127, 0, 0, 1)}}
	require.False(t, own.HasRoutable("127.0.0.1:7946"))
	dropped, refused := &memberlist.UnreachableError{Err: os.ErrDeadlineExceeded}, &memberlist.UnreachableError{Err: syscall.ECONNREFUSED}
	healthy, udp, tcp, silent, ended := checkedNode{}, checkedNode{noAck: true}, checkedNode{err: dropped}, checkedNode{noAck: true, err: dropped}, checkedNode{noAck: true, err: refused}
	for name, c := range map[string]struct {
		others   []checkedNode
		kind     string // kind of the finding that blames this host
		findings int
	}{
		"udp":                   {[]checkedNode{udp, udp}, "udp", 1},
		"tcp":                   {[]checkedNode{tcp, tcp}, "tcp", 1},
		"both":                  {[]checkedNode{silent, silent}, "silent", 3},
		"tcp, and one down":     {[]checkedNode{tcp, tcp, silent}, "tcp", 2},
		"one other":             {[]checkedNode{tcp}, "", 1},
		"one responds":          {[]checkedNode{tcp, tcp, healthy}, "", 2},
		"in different ways":     {[]checkedNode{tcp, udp}, "", 2},
		"a host refuses":        {[]checkedNode{silent, silent, ended}, "", 3},
		"two down, one healthy": {[]checkedNode{silent, silent, healthy}, "", 2},
	} {
		var checked []*checkedNode
		for i, p := range append([]checkedNode{healthy}, c.others...) {
			p.name, p.addr = fmt.Sprint("n", i+1), fmt.Sprintf("10.0.0.%d:7946", i+1)
			p.node.Name, p.onThisHost = p.name, own.HasRoutable(p.addr)
			checked = append(checked, &p)
		}
		got := diagnosisOf(checked, plain).findDirect()
		require.Len(t, got, c.findings, name)
		require.Equal(t, c.kind != "", strings.Contains(got[0].Advice, "this host first"), name)
		if c.kind != "" {
			require.Equal(t, c.kind, got[0].Kind, name)
			require.Equal(t, []string{"n2", "n3"}, got[0].Nodes, name)
		}
	}
}

func TestDoctorNotesUntestedFirewall(t *testing.T) {
	here, there := &checkedNode{name: "a", onThisHost: true}, &checkedNode{name: "b"}
	require.Contains(t, untestedNote([]*checkedNode{here, there}), "whether other hosts can reach a ")
	require.Empty(t, untestedNote([]*checkedNode{here, here}))
	require.Empty(t, untestedNote([]*checkedNode{there, there}))
}

// Members that ack only behind a load balancer are healthy, unless they have lost each other.
func TestDoctorTellsBalancerFromWrongAddresses(t *testing.T) {
	member := func(name string, state memberlist.NodeStateType) *checkedNode {
		return &checkedNode{
			name: name, node: memberlist.NodeState{Node: memberlist.Node{Name: name}, State: state},
			noAck: true, err: memberlist.ErrTimeout, actualAddr: "10.0.0.9:7946",
		}
	}
	for _, state := range []memberlist.NodeStateType{memberlist.StateAlive, memberlist.StateSuspect, memberlist.StateDead} {
		nodes := []*checkedNode{member("a", memberlist.StateAlive), member("b", state)}
		require.Equal(t, state == memberlist.StateAlive, overTLS.isOutsideNetwork(nodes), state)
	}
}

// Through a tunnel, only the member list shows which members have failed.
func TestDoctorBlamesOnlyDeadMemberFromOutside(t *testing.T) {
	member := func(name, addr string, state memberlist.NodeStateType) *checkedNode {
		return &checkedNode{name: name, addr: addr, node: listed(name, 7946, state), noAck: true, err: memberlist.ErrTimeout}
	}
	nodes := []*checkedNode{member("a", "10.0.0.1:7946", memberlist.StateAlive), member("c", "10.0.0.3:7946", memberlist.StateDead)}
	got := diagnosisOf(nodes, plain).findDirect()
	require.Len(t, got, 1)
	require.Equal(t, []string{"c"}, got[0].Nodes)
}
