package doctor

// This file tests the decisions that steer the checks.

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

func TestFindOutsiders(t *testing.T) {
	withPort := func(ip string) string { return net.JoinHostPort(ip, client.DefaultPort) }
	const a, b, other, other6 = "10.0.0.1", "10.0.0.2", "10.0.0.3", "fd00::3"
	var members []memberlist.NodeState
	for _, ip := range []string{a, b} {
		members = append(members, memberlist.NodeState{Node: memberlist.Node{Name: ip, Addr: net.ParseIP(ip), Port: 7946}})
	}
	for _, test := range []struct {
		text       string
		ips, added []string
		hasNote    bool
	}{
		{"kv", []string{a, b, other}, nil, true},
		{"dns+kv", []string{a, b, other}, []string{other}, true},
		{"dns+kv", []string{other, b}, []string{other}, true},
		{"dns+kv", []string{a, b}, nil, false},
		{"dns+kv", []string{a, other6}, nil, false},
		{"dns+balancer", []string{other, "10.0.0.4"}, nil, false},
		{"a/dns+kv", []string{a, other}, nil, false},
	} {
		seed := &checkedNode{name: test.text, addr: withPort(test.ips[0]), list: newNodeIndex().addList(members)}
		for _, ip := range test.ips {
			seed.hostAddrs = append(seed.hostAddrs, netip.MustParseAddrPort(withPort(ip)))
		}
		var want []string
		for _, ip := range test.added {
			want = append(want, withPort(ip))
		}
		pass := &passResult{seeds: []*checkedNode{seed}, given: []*checkedNode{seed}, numMembers: len(members)}
		require.Equal(t, want, pass.addrsToAdd(), test)
		require.Equal(t, test.hasNote, outsidersNote(pass) != "", test)
		if test.hasNote {
			second := *seed
			second.name = "second"
			pass.given = append(pass.given, &second)
			require.Regexp(t, "kv also has .* second also has", outsidersNote(pass))
		}
	}
}

// connTo is a connection that reports a given remote address.
type connTo struct {
	net.Conn
	remote string
}

func (c connTo) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.remote))
}

// resolverOf returns a resolver, in memory, for which every name has the given IP addresses.
func resolverOf(ips ...string) *net.Resolver {
	respond := func(conn *dns.Conn) {
		defer conn.Close()
		query, err := conn.ReadMsg()
		if err != nil {
			return
		}
		response := new(dns.Msg).SetReply(query)
		response.Authoritative = true
		q := query.Question[0]
		header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET}
		for _, ip := range ips {
			switch addr := netip.MustParseAddr(ip); {
			case q.Qtype == dns.TypeA && addr.Is4():
				response.Answer = append(response.Answer, &dns.A{Hdr: header, A: addr.AsSlice()})
			case q.Qtype == dns.TypeAAAA && addr.Is6():
				response.Answer = append(response.Answer, &dns.AAAA{Hdr: header, AAAA: addr.AsSlice()})
			}
		}
		_ = conn.WriteMsg(response)
	}
	return &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go respond(&dns.Conn{Conn: far})
		return near, nil
	}}
}

func TestDoctorJudgesAddressThatHostNameLedTo(t *testing.T) {
	const first, second, other6 = "10.0.0.1:7946", "10.0.0.2:7946", "[fd00::2]:7946"
	resolver := resolverOf("fd00::2", "10.0.0.1", "10.0.0.2")
	listsOther6 := &client.List{}
	listsOther6.Nodes = []memberlist.NodeState{{Node: memberlist.Node{Addr: net.ParseIP("fd00::2"), Port: 7946}}}
	for _, test := range []struct {
		reached, failed string
		list            *client.List
		want            string
	}{
		{reached: first, want: first},
		{reached: second, want: second},
		{failed: first, want: first},
		{failed: second, want: second},
		{reached: other6, list: listsOther6, want: other6},
		{reached: other6, list: &client.List{}, want: "10.0.0."},
	} {
		dial := func(context.Context, string) (net.Conn, error) {
			if test.failed != "" {
				return nil, &net.OpError{Addr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(test.failed)), Err: io.EOF}
			}
			conn, _ := net.Pipe()
			return connTo{Conn: conn, remote: test.reached}, conn.Close()
		}
		e := &examiner{client: client.New(client.Network{Dial: dial, Resolver: resolver}, client.Options{Timeout: time.Minute})}
		p := &checkedNode{name: "kv.test."}
		_, p.err = e.client.List(t.Context(), p.name)
		e.resolveGiven(t.Context(), p, test.list)
		require.Contains(t, p.addr, test.want, test)
	}
}

func TestAddMissedLeaves(t *testing.T) {
	const alive, left = memberlist.StateAlive, memberlist.StateLeft
	listOf := func(a, b memberlist.NodeStateType, incarnation uint32) *client.List {
		list := &client.List{}
		list.Nodes = []memberlist.NodeState{
			{Node: memberlist.Node{Name: "a", Addr: net.IP{10, 0, 0, 1}, Port: 7946}, State: a},
			{Node: memberlist.Node{Name: "b", Addr: net.IP{10, 0, 0, 2}, Port: 7946}, State: b, Incarnation: incarnation},
		}
		return list
	}
	seeds := []*checkedNode{{addr: "10.0.0.1:7946"}, {}, {}}
	for list, want := range map[*client.List]memberlist.NodeStateType{
		listOf(left, alive, 1):  left,
		listOf(left, alive, 2):  alive, // b has rejoined
		listOf(alive, alive, 1): alive, // a is a member
	} {
		addMissedLeaves([]*client.List{list, listOf(alive, left, 1), nil}, seeds)
		require.Equal(t, want, list.Nodes[1].State)
	}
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
		nodes = append(nodes, newMemberCheck(&first[i]))
	}
	names := newNodeIndex()
	seeds := []*checkedNode{{list: names.addList(first)}, {list: names.addList(second)}}
	for seed := range uint64(100) {
		sample := (&passResult{nodes: nodes, seeds: seeds}).chooseSample(1, rand.New(rand.NewPCG(seed, 0)))
		require.Len(t, sample, 1)
		require.Equal(t, "x", sample[0].name, "only the second seed lists it as dead, and the other dead names were replaced")
	}
}

func TestClaimantStatusFollowsFromError(t *testing.T) {
	unreachable := func(err error) error { return &memberlist.UnreachableError{Err: err} }
	alert := &net.OpError{Op: "remote error", Err: errors.New("tls: bad certificate")}
	seeds := []*checkedNode{{list: newNodeIndex().addList([]memberlist.NodeState{listed("y", 3, memberlist.StateAlive)})}}
	for name, test := range map[string]struct {
		addr string
		err  error
		want claimantStatus
	}{
		"refused":                           {"10.0.0.1:2", unreachable(syscall.ECONNREFUSED), claimantStopped},
		"refused by this host":              {"127.0.0.1:2", unreachable(syscall.ECONNREFUSED), claimantUnknown},
		"another service":                   {"10.0.0.1:2", &memberlist.UnknownProtocolError{}, claimantStopped},
		"no route":                          {"10.0.0.1:2", unreachable(syscall.EHOSTUNREACH), claimantUnknown},
		"hung, or behind a proxy":           {"10.0.0.1:2", memberlist.ErrTimeout, claimantUnknown},
		"rejects the certificate":           {"10.0.0.1:2", alert, claimantRejecting},
		"has an unknown CA":                 {"10.0.0.1:2", x509.UnknownAuthorityError{}, claimantRejecting},
		"has another name's certificate":    {"10.0.0.1:2", x509.HostnameError{}, claimantUnknown},
		"a member with its own certificate": {"10.0.0.1:3", x509.HostnameError{}, claimantStopped},
		"responds in plaintext":             {"10.0.0.1:2", memberlist.ErrNotEncrypted, claimantRejecting},
		"rejects encryption":                {"10.0.0.1:2", errors.Join(memberlist.ErrEncrypted, &memberlist.RemoteError{}), claimantUnknown},
		"a member with another key":         {"10.0.0.1:3", memberlist.ErrDecrypt, claimantUnknown},
	} {
		member := &checkedNode{name: "x", addr: "10.0.0.1:1"}
		p := &checkedClaimant{checkedNode: member.atAddr(test.addr), member: member}
		p.noAck, p.err = true, test.err
		require.Equal(t, test.want, p.classify(seeds), name)
	}
}
