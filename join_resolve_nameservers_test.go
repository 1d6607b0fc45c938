package memberlist

// This file tests how the resolver treats the responses of name servers that fail, are old, lose
// queries or serve unusual records.

import (
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// dnsResponder returns the response to a query.
type dnsResponder func(query *dns.Msg) *dns.Msg

// withoutEDNS returns a responder that rejects queries with an OPT record.
func withoutEDNS(rcode int, z dnsZone) dnsResponder {
	return func(query *dns.Msg) *dns.Msg {
		if query.IsEdns0() != nil {
			return new(dns.Msg).SetRcode(query, rcode)
		}
		return z.respond(query)
	}
}

// serveDNSOverUDP starts a name server on loopback, and returns its address.
func serveDNSOverUDP(t *testing.T, respond dnsResponder) string {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0") // under Wine, other addresses cannot respond
	require.NoError(t, err)
	started := make(chan struct{})
	server := &dns.Server{
		PacketConn: conn, ReadTimeout: waitLimit, NotifyStartedFunc: func() { close(started) },
		Handler: dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			_ = w.WriteMsg(respond(query))
		}),
	}
	done := make(chan error, 1)
	go func() { done <- server.ActivateAndServe() }()
	<-started
	t.Cleanup(func() {
		require.NoError(t, server.Shutdown())
		require.NoError(t, <-done)
	})
	return conn.LocalAddr().String()
}

// Each row resolves an entry with Config.DNSConfigPath, whose search list is "example.com" and the
// root. The system resolver is a fake, so no query leaves the test.
func TestResolverInterpretsResponses(t *testing.T) {
	t.Parallel()
	const service = "_gossip._tcp.test."
	seed := dnsZone{"seed.test. A": {"seed.test. A 10.0.0.1"}}
	failing := func(rcode string) dnsResponder {
		return dnsZone{"seed.test. A": {rcode}, "seed.test. AAAA": {rcode}, service + " SRV": {rcode}}.respond
	}
	alias := func(target string) dnsResponder {
		return dnsZone{
			"alias.test. A":    {"alias.test. CNAME " + target},
			"alias.test. AAAA": {"alias.test. CNAME " + target},
			"chain.test. A":    {"CHAIN.test. CNAME next.test.", "next.test. CNAME seed.test."},
			"seed.test. A":     {"seed.test. A 10.0.0.1"},
			"v6.test. A":       {},
			"v6.test. AAAA":    {"v6.test. AAAA 2001:db8::1"},
			"refused.test. A":  {"REFUSED"},
			"alias.test. SRV":  {"alias.test. CNAME " + service},
			service + " SRV":   {service + " SRV 0 0 8001 seed.test."},
		}.respond
	}
	srv := func(portsAndTargets ...string) dnsResponder {
		z := dnsZone{
			"seed.test. A":             {"seed.test. A 10.0.0.1"},
			"seed.test.example.com. A": {"seed.test.example.com. A 10.0.0.99"},
			"pod.example.com. A":       {"pod.example.com. A 10.0.0.2"},
			"pod.kv.example.com. A":    {"pod.kv.example.com. A 10.0.0.3"},
			"pod. A":                   {"REFUSED"},
			service + " A":             {service + " A 10.0.0.99"},
		}
		for _, text := range portsAndTargets {
			z[service+" SRV"] = append(z[service+" SRV"], service+" SRV 0 0 "+text)
		}
		return z.respond
	}
	const portWarning = "[WARN] memberlist: The port 80 after the SRV name " + service + " is ignored"
	for _, test := range []struct {
		name, entry string
		respond     dnsResponder
		options     string
		systemKnows string // a name that the system resolves to 10.9.9.9
		want        string // the addresses, or else
		wantErr     string // a part of the error
		wantWarning string
	}{
		{name: "denied", entry: "gone.test", respond: seed.respond, systemKnows: "gone.test", wantErr: "no such host"},
		{name: "SERVFAIL", entry: "seed.test", respond: failing("SERVFAIL"), systemKnows: "seed.test", want: "10.9.9.9:7946"},
		{name: "REFUSED", entry: "seed.test", respond: failing("REFUSED"), systemKnows: "seed.test", want: "10.9.9.9:7946"},
		{name: "SERVFAIL, unknown to the system", entry: "seed.test", respond: failing("SERVFAIL"), wantErr: "SERVFAIL"},
		{name: "REFUSED for SRV", entry: "dnssrv+_gossip._tcp.test", respond: failing("REFUSED"), wantErr: "REFUSED"},
		{name: "SERVFAIL for SRV, no host", entry: "_gossip._tcp.test", respond: failing("SERVFAIL"), wantErr: "SERVFAIL"},
		{
			name: "SERVFAIL for A, AAAA denied", entry: "seed.test.", wantErr: "SERVFAIL",
			respond: dnsZone{"seed.test. A": {"SERVFAIL"}}.respond,
		},

		{name: "CNAME", entry: "alias.test", respond: alias("seed.test."), want: "10.0.0.1:7946"},
		{name: "CNAME chain", entry: "alias.test", respond: alias("chain.test."), want: "10.0.0.1:7946"},
		{name: "CNAME to IPv6", entry: "alias.test", respond: alias("v6.test."), want: "[2001:db8::1]:7946"},
		{name: "CNAME to SRV", entry: "dnssrv+alias.test", respond: alias("seed.test."), want: "10.0.0.1:8001"},
		{name: "CNAME out of the zone", entry: "alias.test", respond: alias("refused.test."), systemKnows: "alias.test", want: "10.9.9.9:7946"},
		{name: "CNAME to an unknown name", entry: "alias.test", respond: alias("gone.test."), wantErr: "alias.test. is an alias"},
		{
			name: "CNAME loop", entry: "a.test", wantErr: "a.test. is an alias",
			respond: dnsZone{"a.test. A": {"a.test. CNAME b.test."}, "b.test. A": {"b.test. CNAME a.test."}}.respond,
		},

		{name: "FORMERR for EDNS", entry: "seed.test", respond: withoutEDNS(dns.RcodeFormatError, seed), want: "10.0.0.1:7946"},
		{name: "NOTIMP for EDNS", entry: "seed.test", respond: withoutEDNS(dns.RcodeNotImplemented, seed), want: "10.0.0.1:7946"},
		{name: "FORMERR for everything", entry: "seed.test", respond: failing("FORMERR"), wantErr: "FORMERR"},

		{name: "IPv4 target", entry: service, respond: srv("8001 10.0.0.7."), want: "10.0.0.7:8001"},
		{name: "IPv6 target", entry: "dnssrv+" + service, respond: srv("8001 2001:db8::7."), want: "[2001:db8::7]:8001"},
		{name: "unspecified target", entry: service, respond: srv("8001 0.0.0.0."), wantErr: "no such host"},
		{name: "absolute target", entry: service, respond: srv("8001 seed.test."), options: "ndots:5", want: "10.0.0.1:8001"},
		{name: "short target", entry: "dnssrvnoa+" + service, respond: srv("8001 pod."), want: "10.0.0.2:8001"},
		{name: "target with a dot", entry: service, respond: srv("8001 pod.kv."), wantErr: "no such host"},
		{name: "target with few dots", entry: service, respond: srv("8001 pod.kv."), options: "ndots:5", wantErr: "no such host"},
		{name: "root target", entry: service, respond: srv("0 ."), systemKnows: ".", wantErr: "the service is not available"},
		{name: "root among targets", entry: service, respond: srv("1 .", "8001 seed.test."), want: "10.0.0.1:8001"},
		{name: "port 0", entry: "dnssrv+" + service, respond: srv("0 seed.test."), want: "10.0.0.1:7946"},
		{name: "port 0, port in entry", entry: service + ":80", respond: srv("0 seed.test."), want: "10.0.0.1:80"},
		{name: "port with prefix", entry: "dnssrv+" + service + ":80", respond: srv("8001 seed.test."), want: "10.0.0.1:80"},
		{name: "port of the records", entry: service + ":8001", respond: srv("8001 seed.test."), want: "10.0.0.1:8001"},
		{name: "port without records", entry: service + ":80", respond: srv(), want: "10.0.0.99:80"},
		{
			name: "port without prefix", entry: service + ":80", respond: srv("8001 seed.test.", "8002 seed.test."),
			want: "10.0.0.1:8001 10.0.0.1:8002", wantWarning: portWarning,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			system := &fakeSystemResolver{ips: map[string][]string{test.systemKnows: {"10.9.9.9"}}}
			if test.systemKnows == "" {
				system.err = &net.DNSError{Err: "no such host", IsNotFound: true}
			}
			r, out := testResolver(t, writeResolvConf(t, serveDNSOverUDP(t, test.respond)+"\noptions "+test.options), system)
			r.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if network == "tcp" { // the mock does not own that port
					return failDial(ctx, network, addr)
				}
				return new(net.Dialer).DialContext(ctx, network, addr)
			}
			list, err := r.resolve(t.Context(), test.entry, false)
			if test.wantErr != "" {
				require.ErrorContains(t, err, test.wantErr)
				require.ErrorAs(t, err, new(*UnreachableError))
				require.Equal(t, test.wantErr == "no such host", isNotFound(err))
				return
			}
			require.NoError(t, err)
			require.Equal(t, test.want, strings.Join(addressStrings(list), " "))
			require.Equal(t, test.wantWarning != "", strings.Count(out.String(), "[WARN]") == 1, out.String())
			require.Contains(t, out.String(), test.wantWarning)
		})
	}
}

// A query that is lost is repeated, as often as the option "attempts" allows.
func TestResolverRepeatsLostQueries(t *testing.T) {
	zone := dnsZone{"seed.test. A": {"seed.test. A 10.0.0.1"}}
	resolve := func(numLost int64, options string) (list []Address, err error) {
		path := writeResolvConf(t, "192.0.2.1\noptions "+options)
		synctest.Test(t, func(t *testing.T) {
			r, _ := testResolver(t, path, &fakeSystemResolver{err: &net.DNSError{Err: "no such host", IsNotFound: true}})
			var numQueries atomic.Int64
			r.dial = func(ctx context.Context, network, server string) (net.Conn, error) {
				if network == "tcp" {
					return failDial(ctx, network, server)
				}
				client, conn := net.Pipe()
				go func() {
					query, err := (&dns.Conn{Conn: conn}).ReadMsg()
					if err == nil && numQueries.Add(1) > numLost {
						_ = (&dns.Conn{Conn: conn}).WriteMsg(zone.respond(query))
					}
				}()
				return client, nil
			}
			list, err = r.resolve(t.Context(), "seed.test", false)
		})
		return list, err
	}
	list, err := resolve(2, "timeout:1 attempts:5")
	require.NoError(t, err)
	require.Equal(t, []string{"10.0.0.1:7946"}, addressStrings(list))

	_, err = resolve(1, "timeout:1 attempts:1")
	require.ErrorContains(t, err, "no response")
	require.ErrorAs(t, err, new(*UnreachableError))
	require.False(t, isNotFound(err))
}

// A server that is slow, is down or ignores TCP costs no more time than necessary.
func TestResolverWaitsForSlowServers(t *testing.T) {
	const down, up = "192.0.2.1:53", "192.0.2.2:53"
	const silence = dnsTCPHeadStart + defaultDNSTimeout
	const never = time.Hour
	path := writeResolvConf(t, down+"\nnameserver "+up+"\nsearch a b")
	zone := dnsZone{"web. A": {"web. A 10.0.0.1"}} // the third name, so there are six queries
	for name, test := range map[string]struct {
		delay func(network, server, name string) time.Duration
		want  time.Duration
	}{
		"slow": {
			func(_, _, _ string) time.Duration { return 3 * time.Second },
			6 * 3 * time.Second,
		},
		"TCP is dropped": {
			func(network, _, _ string) time.Duration { return map[string]time.Duration{"tcp": never}[network] },
			6 * dnsTCPHeadStart,
		},
		"UDP is dropped": {
			func(network, _, _ string) time.Duration { return map[string]time.Duration{"udp": never}[network] },
			0,
		},
		"the first server is down": {
			func(_, server, _ string) time.Duration { return map[string]time.Duration{down: never}[server] },
			silence,
		},
		"a search domain is down": {
			func(_, _, name string) time.Duration { return map[string]time.Duration{"web.b.": never}[name] },
			4 * silence,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, _ := testResolver(t, path, new(fakeSystemResolver))
			r.tcpHeadStart = dnsTCPHeadStart
			var wg sync.WaitGroup
			defer wg.Wait()
			r.dial = func(ctx context.Context, network, server string) (net.Conn, error) {
				client, conn := net.Pipe()
				wg.Go(func() {
					defer conn.Close()
					query, err := (&dns.Conn{Conn: conn}).ReadMsg()
					if err == nil && sleepContext(ctx, test.delay(network, server, query.Question[0].Name)) {
						_ = (&dns.Conn{Conn: conn}).WriteMsg(zone.respond(query))
					}
				})
				return client, nil
			}
			start := time.Now()
			list, err := r.resolve(t.Context(), "web", false)
			require.NoError(t, err, name)
			require.Equal(t, []string{"10.0.0.1:7946"}, addressStrings(list), name)
			require.Equal(t, test.want, time.Since(start), name)
		})
	}
}
