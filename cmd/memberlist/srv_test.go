package main

// This file tests addresses with lookup prefixes, against a name server on loopback.

import (
	"context"
	"flag"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// startNameServer returns a resolver that finds every name at 127.0.0.1. Only kv.test has SRV
// records: one for each port, in that order of priority, and one without a target.
func startNameServer(t *testing.T, ports ...uint16) *net.Resolver {
	t.Helper()
	return serveDNS(t, func(q dns.Question, header dns.RR_Header) (records []dns.RR) {
		switch {
		case q.Qtype == dns.TypeA:
			records = []dns.RR{&dns.A{Hdr: header, A: net.IP{127, 0, 0, 1}}}
		case q.Qtype == dns.TypeSRV && q.Name == "kv.test.":
			records = []dns.RR{&dns.SRV{Hdr: header, Target: "."}}
			for i, port := range ports {
				records = append(records, &dns.SRV{Hdr: header, Priority: uint16(i), Port: port, Target: "pod.test."})
			}
		}
		return records
	})
}

// serveDNS returns a resolver whose name server responds with the result of lookup.
func serveDNS(t *testing.T, lookup func(dns.Question, dns.RR_Header) []dns.RR) *net.Resolver {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	started := make(chan struct{})
	server := &dns.Server{Listener: listener, NotifyStartedFunc: func() { close(started) }}
	server.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		response := new(dns.Msg).SetReply(query)
		response.Authoritative = true
		q := query.Question[0]
		response.Answer = lookup(q, dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET})
		_ = w.WriteMsg(response)
	})
	go func() { _ = server.ActivateAndServe() }()
	<-started
	t.Cleanup(func() { require.NoError(t, server.Shutdown()) })
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", listener.Addr().String())
	}}
}

func TestCommandsAcceptLookupPrefixes(t *testing.T) {
	t.Parallel()
	// The nodes do not know each other, so the output shows which of them were contacted.
	first := startNode(t, "first").LocalNode().Port
	second := startNode(t, "second").LocalNode().Port
	const stopped = 1 // the port of a node that is down
	env := hostEnvironment()
	env.Resolver = startNameServer(t, stopped, first, second, 0)
	env.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		if strings.HasSuffix(addr, fmt.Sprint(":", stopped)) {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: net.ErrClosed}
		}
		return (&net.Dialer{Resolver: env.Resolver}).DialContext(ctx, "tcp", addr)
	}
	for _, test := range []struct {
		addr, want string
		status     int
	}{
		{fmt.Sprint("dns+pod.test:", second), "second", exitOK},
		{"dnssrv+kv.test", "first", exitOK},
		{" DNSSRVNOA+kv.test. ", "first", exitOK},
		{fmt.Sprint("second/dnssrv+kv.test:", second), "second", exitOK},
		{"dnssrv+pod.test.", "no such host", exitError},
		{"dnssrv+", "host name is empty", exitError},
		{"srv+kv.test", "dns+, dnssrv+ and dnssrvnoa+", exitError},
	} {
		var out strings.Builder
		args := []string{"members", "-timeout", generousTimeout.String(), test.addr}
		require.Equal(t, test.status, run(t.Context(), env, args, &errWriter{Writer: &out}, &out), &out)
		require.Contains(t, out.String(), test.want, test.addr)
	}

	c := &command{environment: env, flags: flag.NewFlagSet("doctor", flag.ContinueOnError)}
	addrs, _, err := c.parseTargets(t.Context(), []string{"10.0.0.1", "dnssrv+kv.test."}, 1)
	require.NoError(t, err)
	require.Equal(t, []string{"10.0.0.1", "pod.test.:1", fmt.Sprint("pod.test.:", first), fmt.Sprint("pod.test.:", second), "pod.test.:7946"}, addrs)
}
