package memberlist

// This file tests how the entries passed to Join or listed in Config.Seeds are resolved to
// addresses, using the system resolver, the name servers in Config.DNSConfigPath, and SRV records.

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// Lookups against a name server on loopback.

// testTCPHeadStart replaces dnsTCPHeadStart, so that a busy machine does not cause additional
// queries over UDP.
const testTCPHeadStart = 15 * time.Second

// testResolver returns a resolver that reads its name servers from the file at path, and the buffer
// that receives its log.
func testResolver(t *testing.T, path string, s *fakeSystemResolver) (*resolver, *bytes.Buffer) {
	t.Helper()
	out := new(bytes.Buffer)
	cfg := &Config{DNSConfigPath: path, BindPort: 7946, TCPTimeout: time.Hour, Logger: log.New(out, "", 0)}
	l := newLogger(cfg)
	r := newResolver(cfg, l)
	r.tcpHeadStart = testTCPHeadStart
	r.systemIPs, r.systemSRV = s.lookupIPs, s.lookupSRV
	r.hostsFileIPs = func(context.Context, string, string) ([]netip.Addr, error) { return nil, errors.New("not there") }
	r.hostname = func() (string, error) { return "node", nil }
	if path == "" {
		r.dial = failDial
	}
	return r, out
}

func addressStrings(list []Address) []string {
	var texts []string
	for _, a := range list {
		texts = append(texts, a.String())
	}
	return texts
}

func TestResolverSkipsLookupOfIPLiterals(t *testing.T) {
	s := &fakeSystemResolver{}
	r, out := testResolver(t, "/nonexistent", s)
	for entry, want := range map[string]string{
		"10.0.0.1":           "10.0.0.1:7946",
		"10.0.0.1:80":        "10.0.0.1:80",
		"::1":                "[::1]:7946",
		"[::1]":              "[::1]:7946",
		"[2001:db8::1]:80":   "[2001:db8::1]:80",
		"fe80::1%eth0":       "[fe80::1%eth0]:7946",
		"::ffff:10.0.0.1":    "10.0.0.1:7946",
		"a/10.0.0.1":         "a (10.0.0.1:7946)",
		"a/[2001:DB8::1]:80": "a ([2001:db8::1]:80)",
	} {
		list, err := r.resolve(t.Context(), entry, false)
		require.NoError(t, err, entry)
		require.Equal(t, []string{want}, addressStrings(list), entry)
	}
	require.Empty(t, s.queries)
	require.NotContains(t, out.String(), "[DEBUG]")
}

// The file at DNSConfigPath appears only after the node has started.
func TestResolverLogsRepairOfDNSConfig(t *testing.T) {
	server, _ := startNameServer(t, "127.0.0.1:0", dnsZone{}, "tcp", "udp")
	path := filepath.Join(t.TempDir(), "resolv.conf")
	r, out := testResolver(t, path, &fakeSystemResolver{})
	numRepairs := func() int {
		_, _ = r.resolve(t.Context(), "web.example.com.", false)
		return strings.Count(out.String(), "[INFO] memberlist: DNSConfigPath is usable again path="+path)
	}
	require.Zero(t, numRepairs())
	require.NoError(t, os.Rename(writeResolvConf(t, server), path))
	for range 2 {
		require.Equal(t, 1, numRepairs())
	}
}

// An entry without a port defaults to BindPort, unless the system chose the local port, which other
// nodes would not share.
func TestResolverDefaultPortFollowsBindPort(t *testing.T) {
	for bindPort, want := range map[int]string{0: "10.0.0.1:7946", 12345: "10.0.0.1:12345"} {
		cfg := loopbackConfig("n1")
		cfg.BindAddr, cfg.BindPort = ownLoopbackIP(), bindPort
		list, err := createOnLoopback(t, cfg).joiner.resolver.resolve(t.Context(), "10.0.0.1", false)
		require.NoError(t, err)
		require.Equal(t, []string{want}, addressStrings(list))
	}
}

// The name servers in a file other than the system's resolv.conf are queried for both address
// families, using that file's search list.
//
// The test is not parallel, because another test could bind the port on the network that a server
// does not use, and would then receive the query.
func TestResolverUsesDNSConfigPath(t *testing.T) {
	records := dnsZone{
		"web.example.com. A": {
			"web.example.com. 60 IN CNAME web2.example.com.",
			"web2.example.com. 60 IN A 10.0.0.1", "web2.example.com. 60 IN A 10.0.0.1",
			"", "ns.example.com. 60 IN A 10.9.9.9",
		},
		"web.example.com. AAAA": {"web.example.com. 60 IN AAAA 2001:db8::1"},
		"v6.example.com. A":     {},
		"v6.example.com. AAAA":  {"v6.example.com. 60 IN AAAA 2001:db8::2"},
		"web.example.com. ANY":  {"web.example.com. 60 IN A 10.9.9.9"},
	}
	for _, test := range []struct {
		entry         string
		want, queries []string
	}{
		{
			"b/web.example.com:80",
			[]string{"b (10.0.0.1:80)", "b ([2001:db8::1]:80)"},
			[]string{"web.example.com. A", "web.example.com. AAAA"},
		},
		{"web", []string{"10.0.0.1:7946", "[2001:db8::1]:7946"}, []string{"web.example.com. A", "web.example.com. AAAA"}},
		{"v6.example.com.", []string{"[2001:db8::2]:7946"}, []string{"v6.example.com. A", "v6.example.com. AAAA"}},
	} {
		for _, networks := range [][]string{{"tcp"}, {"udp"}, {"tcp", "udp"}} {
			for _, loopback := range []string{"127.0.0.1:0", "[::1]:0"} {
				t.Run(fmt.Sprint(test.entry, networks, loopback), func(t *testing.T) {
					server, queries := startNameServer(t, loopback, records, networks...)
					s := &fakeSystemResolver{ips: map[string][]string{"web": {"10.9.9.9"}}}
					r, out := testResolver(t, writeResolvConf(t, server), s)
					list, err := r.resolve(t.Context(), test.entry, false)
					require.NoError(t, err)
					require.Equal(t, test.want, addressStrings(list))
					require.Equal(t, test.queries, queries())
					require.Empty(t, s.queries)
					require.Empty(t, out.String())
				})
			}
		}
	}
}

// The system resolver is queried only if the servers in Config.DNSConfigPath cannot tell whether
// the name exists, because it might resolve the name to a different machine.
func TestResolverFallsBackOnlyIfInconclusive(t *testing.T) {
	const first, second = "web.example.com. ", "web. " // the names tried, in search list order
	found := []string{"web. 60 IN A 10.0.0.1"}
	for name, test := range map[string]struct {
		records dnsZone
		want    string // "" if the system resolver is used, "none" if there is no such host
	}{
		"unknown name":   {dnsZone{}, "none"},
		"no addresses":   {dnsZone{first + "A": {}, first + "AAAA": {}}, "none"},
		"dangling CNAME": {dnsZone{first + "A": {"NXDOMAIN", "web.example.com. 60 IN CNAME gone.example.com."}}, "none"},
		"only IPv6": {
			dnsZone{first + "A": {}, first + "AAAA": {"web.example.com. 60 IN AAAA 2001:db8::1"}}, "[2001:db8::1]:7946",
		},
		"SERVFAIL, then found": {
			dnsZone{first + "A": {"SERVFAIL"}, first + "AAAA": {"SERVFAIL"}, second + "A": found}, "10.0.0.1:7946",
		},
		"SERVFAIL, then unknown": {dnsZone{first + "A": {"SERVFAIL"}, first + "AAAA": {"SERVFAIL"}}, ""},
		"SERVFAIL for one family": {
			dnsZone{first + "A": {"web.example.com. 60 IN A 10.0.0.2"}, first + "AAAA": {"SERVFAIL"}}, "10.0.0.2:7946",
		},
		"blocked": {dnsZone{first + "A": {"web.example.com. 60 IN A 0.0.0.0"}}, "none"},
		"blocked, then found": {
			dnsZone{first + "A": {"web.example.com. 60 IN A 0.0.0.0"}, second + "A": found}, "10.0.0.1:7946",
		},
		"SERVFAIL for A, no AAAA": {
			dnsZone{first + "A": {"SERVFAIL"}, first + "AAAA": {}, second + "A": {"SERVFAIL"}, second + "AAAA": {}}, "",
		},
		"all SERVFAIL":      {uniformZone("SERVFAIL"), ""},
		"all REFUSED":       {uniformZone("REFUSED"), ""},
		"not authoritative": {uniformZone("not responsible"), ""},
		"all truncated":     {uniformZone("cut off"), ""},
		"truncated, then found": {
			dnsZone{first + "A": {"cut off"}, first + "AAAA": {"cut off"}, second + "A": found}, "10.0.0.1:7946",
		},
		"not authoritative for A": {
			dnsZone{first + "A": {"not responsible"}, first + "AAAA": {"web.example.com. 60 IN AAAA 2001:db8::1"}},
			"[2001:db8::1]:7946",
		},
	} {
		t.Run(name, func(t *testing.T) {
			server, _ := startNameServer(t, "127.0.0.1:0", test.records, "tcp")
			s := &fakeSystemResolver{ips: map[string][]string{"web": {"10.9.9.9"}}}
			r, _ := testResolver(t, writeResolvConf(t, server), s)
			list, err := r.resolve(t.Context(), "web", false)
			switch test.want {
			case "none":
				require.EqualError(t, err, "lookup web on "+server+": no such host")
				require.ErrorAs(t, err, new(*UnreachableError))
			case "":
				require.NoError(t, err)
				require.Equal(t, []string{"10.9.9.9:7946"}, addressStrings(list))
				return
			default:
				require.NoError(t, err)
				require.Equal(t, []string{test.want}, addressStrings(list))
			}
			require.Empty(t, s.queries)
		})
	}
}

// uniformZone returns a zone in which every query for "web" has the same result.
func uniformZone(result string) dnsZone {
	z := make(dnsZone)
	for _, query := range []string{"web.example.com. A", "web.example.com. AAAA", "web. A", "web. AAAA"} {
		z[query] = []string{result}
	}
	return z
}

// Names in the hosts file are found even if Config.DNSConfigPath names a different resolv.conf.
func TestResolverChecksHostsFileFirst(t *testing.T) {
	skipOnWindows(t, "localhost in its hosts file")
	server, queries := startNameServer(t, "127.0.0.1:0", dnsZone{
		"localhost.example.com. A": {"localhost.example.com. 60 IN A 10.9.9.9"},
	}, "tcp", "udp")
	r, _ := testResolver(t, writeResolvConf(t, server), &fakeSystemResolver{})
	r = newResolver(r.cfg, r.log)
	list, err := r.resolve(t.Context(), "localhost:80", false)
	require.NoError(t, err)
	for _, a := range list {
		require.True(t, netip.MustParseAddrPort(a.Addr).Addr().IsLoopback(), a.Addr)
	}
	require.Empty(t, queries())
}

// Name servers and hosts files block a name with addresses that lead nowhere, or back to the
// client. A name without any other address is an error.
func TestResolverDropsSinkholeAddresses(t *testing.T) {
	const host = "blocked.example.com"
	for source, path := range map[string]string{"system resolver": "", "hosts file": writeResolvConf(t, closedPort(t))} {
		s := &fakeSystemResolver{ips: map[string][]string{host: {"0.0.0.0", "::", "224.0.0.1"}}}
		r, _ := testResolver(t, path, s)
		r.hostsFileIPs = s.lookupIPs
		_, err := r.resolve(t.Context(), host, false)
		require.ErrorContains(t, err, "no addresses found", source)
		s.ips[host] = append(s.ips[host], "10.0.0.1")
		list, err := r.resolve(t.Context(), host, false)
		require.NoError(t, err, source)
		require.Equal(t, []string{"10.0.0.1:7946"}, addressStrings(list), source)
	}
}

// All name servers in the file are read, whichever editor saved it.
func TestResolverConfigAcceptsBOMAndLineEndings(t *testing.T) {
	const text = "nameserver 10.0.0.1\nnameserver 10.0.0.2\n"
	for _, saved := range []string{
		text, "\ufeff" + text, strings.ReplaceAll(text, "nameserver", "\ufeffnameserver"), utf16Text(text),
		strings.ReplaceAll(text, "\n", "\r\n"), strings.ReplaceAll(text, "\n", "\r"),
	} {
		path := filepath.Join(t.TempDir(), "resolv.conf")
		require.NoError(t, os.WriteFile(path, []byte(saved), 0o600))
		r, _ := testResolver(t, path, &fakeSystemResolver{})
		config, err := r.loadDNSConfig()
		require.NoError(t, err)
		require.Equal(t, []string{"10.0.0.1:53", "10.0.0.2:53"}, config.Servers)
	}
}

// A file without a usable name server is reported once, when the node starts, and names are then
// resolved by the system.
func TestResolverConfigUnusableFallsBackToSystem(t *testing.T) {
	directory := t.TempDir()
	empty := filepath.Join(directory, "empty")
	require.NoError(t, os.WriteFile(empty, []byte("search example.com\n"), 0o600))
	for path, text := range map[string]string{
		filepath.Join(directory, "missing"): syscall.ENOENT.Error(),
		empty:                               "no name server in " + empty,
		writeResolvConf(t, "[::1"):          "missing ']'",
		writeResolvConf(t, closedPort(t)):   "",
	} {
		s := &fakeSystemResolver{ips: map[string][]string{"web.example.com": {"10.0.0.1"}}}
		r, out := testResolver(t, path, s)
		for range 2 {
			list, err := r.resolve(t.Context(), "web.example.com", false)
			require.NoError(t, err)
			require.Equal(t, []string{"10.0.0.1:7946"}, addressStrings(list))
		}
		if text == "" {
			require.Contains(t, out.String(), "[DEBUG] memberlist: No response from the name servers addr=web.example.com: ")
			continue
		}
		require.Equal(t, 1, strings.Count(out.String(), "[WARN] memberlist: Config.DNSConfigPath is not usable"))
		require.Contains(t, out.String(), text)
	}
}

func TestResolverConfigAcceptsServerPort(t *testing.T) {
	for server, want := range map[string]string{
		"10.0.0.1":        "10.0.0.1:53",
		"10.0.0.1:8600":   "10.0.0.1:8600",
		"::1":             "[::1]:53",
		"2001:db8::1":     "[2001:db8::1]:53",
		"[::1]":           "[::1]:53",
		"[::1]:8600":      "[::1]:8600",
		"fe80::1%eth0":    "[fe80::1%eth0]:53",
		"[fe80::1%e]:853": "[fe80::1%e]:853",
	} {
		r, _ := testResolver(t, writeResolvConf(t, server), &fakeSystemResolver{})
		config, err := r.loadDNSConfig()
		require.NoError(t, err, server)
		require.Equal(t, []string{want}, config.Servers)
	}
}

func TestResolverUnknownNameIsUnreachableError(t *testing.T) {
	gone := &net.DNSError{Err: "no such host", Name: "web", IsNotFound: true}
	for _, test := range []struct {
		system *fakeSystemResolver
		entry  string
		text   string
	}{
		{&fakeSystemResolver{err: gone}, "web", "lookup web: no such host"},
		{&fakeSystemResolver{err: gone}, "a/web:80", "lookup web: no such host"},
		{&fakeSystemResolver{}, "web", "cannot reach web: no addresses found"},
	} {
		r, _ := testResolver(t, "", test.system)
		list, err := r.resolve(t.Context(), test.entry, false)
		require.EqualError(t, err, test.text)
		require.Empty(t, list)
		var unreachable *UnreachableError
		require.ErrorAs(t, err, &unreachable)
		require.Equal(t, "web", unreachable.Addr)
	}
}

// Misbehaving name servers, in virtual time.

// serveDNSOverPipe connects the resolver to serve instead of a real name server.
func serveDNSOverPipe(t *testing.T, r *resolver, serve func(server net.Conn)) {
	r.tcpHeadStart = dnsTCPHeadStart // pipes work in virtual time
	t.Helper()
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	r.dial = func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		wg.Go(func() {
			defer server.Close()
			serve(server)
		})
		return client, nil
	}
}

// An unresponsive name server delays a join by the timeout and the attempts of its file, which have
// limits. TCPTimeout only shortens the default.
func TestResolverBoundsWaitForUnresponsiveServer(t *testing.T) {
	for _, test := range []struct {
		options     string
		tcpTimeout  time.Duration
		timeout     time.Duration
		numAttempts time.Duration
	}{
		{"", 30 * time.Second, 5 * time.Second, 2},
		{"", time.Second, time.Second, 2},
		{"", time.Millisecond, time.Second, 2},
		{"timeout:1 attempts:3", 30 * time.Second, time.Second, 3},
		{"timeout:7 attempts:1", time.Second, 7 * time.Second, 1},
		{"timeout:0 attempts:-1", 30 * time.Second, time.Second, 1},
		{"timeout:99999999999999999999 attempts:1000", time.Second, 30 * time.Second, 5},
	} {
		path := writeResolvConf(t, "192.0.2.1\noptions "+test.options)
		want := test.numAttempts * (dnsTCPHeadStart + test.timeout)
		synctest.Test(t, func(t *testing.T) {
			s := &fakeSystemResolver{ips: map[string][]string{"web.example.com": {"10.0.0.1"}}}
			r, out := testResolver(t, path, s)
			r.cfg.TCPTimeout = test.tcpTimeout
			silent := func() {
				start := time.Now()
				list, err := r.resolve(t.Context(), "web.example.com", false)
				require.NoError(t, err)
				require.Equal(t, []string{"10.0.0.1:7946"}, addressStrings(list))
				require.Equal(t, want, time.Since(start), "%+v", test)
				require.Contains(t, out.String(), "No response from the name servers")
			}
			serveDNSOverPipe(t, r, func(server net.Conn) { _, _ = io.Copy(io.Discard, server) })
			silent()
			r.dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			silent()
		})
	}
}

// If a server drops AAAA queries, its responses to A queries are still trusted, and the resolver
// waits for it only once.
func TestResolverToleratesDroppedAAAAQueries(t *testing.T) {
	path := writeResolvConf(t, "192.0.2.1")
	for want, records := range map[string]dnsZone{
		"no such host":  {},
		"10.0.0.1:7946": {"web. A": {"web. 60 IN A 10.0.0.1"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := new(fakeSystemResolver)
			r, _ := testResolver(t, path, s)
			serveDNSOverPipe(t, r, func(server net.Conn) {
				conn := &dns.Conn{Conn: server}
				if query, err := conn.ReadMsg(); err == nil && query.Question[0].Qtype == dns.TypeA {
					_ = conn.WriteMsg(records.respond(query))
				}
				_, _ = io.Copy(io.Discard, server)
			})
			start := time.Now()
			list, err := r.resolve(t.Context(), "web", false)
			require.Contains(t, fmt.Sprint(addressStrings(list), err), want)
			require.Empty(t, s.queries)
			require.Equal(t, 2*(dnsTCPHeadStart+defaultDNSTimeout), time.Since(start))
		})
	}
}

func TestResolverHonorsContext(t *testing.T) {
	path := writeResolvConf(t, "192.0.2.1")
	synctest.Test(t, func(t *testing.T) {
		r, _ := testResolver(t, path, &fakeSystemResolver{})
		serveDNSOverPipe(t, r, func(server net.Conn) { _, _ = io.Copy(io.Discard, server) })

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		start := time.Now()
		_, err := r.resolve(ctx, "web.example.com", false)
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, time.Second, time.Since(start))

		ctx, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		r.systemIPs = func(ctx context.Context, _, _ string) ([]netip.Addr, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		start = time.Now()
		_, err = r.resolve(ctx, "_memberlist._udp.example.com", false)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, ErrTimeout)
		require.Equal(t, time.Second, time.Since(start))
	})
}

// rawDNSResponder returns a server that reads one query and writes the bytes that respond returns
// for it.
func rawDNSResponder(respond func(query *dns.Msg) []byte) func(net.Conn) {
	return func(server net.Conn) {
		query, err := (&dns.Conn{Conn: server}).ReadMsg()
		if err != nil {
			return
		}
		raw := respond(query)
		_, _ = server.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(raw))), raw...))
	}
}

func TestResolverRejectsInvalidResponses(t *testing.T) {
	path := writeResolvConf(t, "192.0.2.1")
	reply := func(query *dns.Msg) *dns.Msg {
		m := new(dns.Msg).SetReply(query)
		m.Answer = []dns.RR{&dns.A{
			Hdr: dns.RR_Header{Name: query.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET},
			A:   net.IP{10, 9, 9, 9},
		}}
		return m
	}
	pack := func(m *dns.Msg) []byte {
		raw, err := m.Pack()
		if err != nil {
			panic(err)
		}
		return raw
	}
	for name, respond := range map[string]func(*dns.Msg) []byte{
		"wrong ID":              func(q *dns.Msg) []byte { m := reply(q); m.Id++; return pack(m) },
		"response flag not set": func(q *dns.Msg) []byte { m := reply(q); m.Response = false; return pack(m) },
		"failure":               func(q *dns.Msg) []byte { m := reply(q); m.Rcode = dns.RcodeServerFailure; return pack(m) },
		"truncated":             func(q *dns.Msg) []byte { raw := pack(reply(q)); return raw[:len(raw)-3] },
		"noise":                 func(*dns.Msg) []byte { return bytes.Repeat([]byte{0xff}, 600) },
		"empty":                 func(*dns.Msg) []byte { return nil },
		"pointer loop":          func(q *dns.Msg) []byte { raw := pack(reply(q)); copy(raw[12:], []byte{0xc0, 12}); return raw },
	} {
		t.Run(name, func(t *testing.T) {
			s := &fakeSystemResolver{ips: map[string][]string{"web.example.com": {"10.0.0.1"}}}
			r, _ := testResolver(t, path, s)
			serveDNSOverPipe(t, r, rawDNSResponder(respond))
			list, err := r.resolve(t.Context(), "web.example.com", false)
			require.NoError(t, err)
			require.Equal(t, []string{"10.0.0.1:7946"}, addressStrings(list))
		})
	}
	r, _ := testResolver(t, path, &fakeSystemResolver{})
	serveDNSOverPipe(t, r, rawDNSResponder(func(q *dns.Msg) []byte { return pack(reply(q)) }))
	list, err := r.resolve(t.Context(), "web.example.com", false)
	require.NoError(t, err)
	require.Equal(t, []string{"10.9.9.9:7946"}, addressStrings(list), "a valid response must be accepted")
}

// SRV records, large responses and the system resolver.

// Addresses that accompany SRV records are used, and only the remaining targets are looked up.
func TestResolverSRVUsesAdditionalRecords(t *testing.T) {
	const name = "_memberlist._udp.example.com."
	server, queries := startNameServer(t, "127.0.0.1:0", dnsZone{
		name + " SRV": {
			name + " 60 IN SRV 0 0 8001 a.example.com.",
			name + " 60 IN SRV 0 0 8002 gone.example.com.",
			name + " 60 IN SRV 0 0 8003 b.example.com.",
			name + " 60 IN TXT ignored",
			"", "A.example.com. 60 IN A 10.0.0.1", "a.example.com. 60 IN AAAA 2001:db8::1",
		},
		"b.example.com. A": {"b.example.com. 60 IN A 10.0.0.2"},
	}, "tcp")
	s := &fakeSystemResolver{}
	r, _ := testResolver(t, writeResolvConf(t, server), s)
	list, err := r.resolve(t.Context(), name+":99", false)
	require.NoError(t, err)
	require.Equal(t, []string{"10.0.0.1:8001", "[2001:db8::1]:8001", "10.0.0.2:8003"}, addressStrings(list))
	require.ElementsMatch(t, []string{
		name + " SRV", "b.example.com. A", "b.example.com. AAAA", "gone.example.com. A", "gone.example.com. AAAA",
	}, queries())
	require.Empty(t, s.queries)
}

// A name server adds to SRV records only the addresses that it has. If no node responds at those,
// the targets are looked up.
func TestResolverSRVLooksUpHostsIfUnreachable(t *testing.T) {
	const name, host = "_gossip._tcp.example.com.", "there.example.com."
	records := dnsZone{
		name + " SRV":  {name + " 60 IN SRV 0 0 1 " + host, "", host + " 60 IN AAAA 2001:db8::1"},
		host + " AAAA": {host + " 60 IN AAAA 2001:db8::1"},
		host + " A":    {host + " 60 IN A 127.0.0.1"},
	}
	for _, joins := range []bool{true, false} {
		runBubble(t, func(t *testing.T) {
			c := newTestCluster(t)
			c.addNode("there")
			m := c.addNode("new", func(cfg *Config) {
				cfg.DNSConfigPath = writeResolvConf(t, "192.0.2.1")
				if !joins {
					cfg.Seeds = []string{name}
				}
			})
			m.engine.step(func(*core, instant) {
				nowhere := func(context.Context, string, string) ([]netip.Addr, error) { return nil, errors.New("not there") }
				m.joiner.resolver.hostsFileIPs, m.joiner.resolver.systemIPs = nowhere, nowhere
				serveDNSOverPipe(t, m.joiner.resolver, func(server net.Conn) {
					if query, err := (&dns.Conn{Conn: server}).ReadMsg(); err == nil {
						_ = (&dns.Conn{Conn: server}).WriteMsg(records.respond(query))
					}
				})
			})
			if joins {
				n, err := m.Join([]string{name})
				require.NoError(t, err)
				require.Equal(t, 1, n)
			}
			waitUntil(t, 5*time.Second, "one cluster", func() bool { return allSeeAllAlive(c.nodes) })
		})
	}
}

// If name servers respond only over UDP, the resolver uses as much of a long response as fits in a
// datagram that all networks can carry.
func TestResolverUsesTruncatedUDPResponse(t *testing.T) {
	const name = "many.example.com."
	records := dnsZone{name + " AAAA": {}}
	for i := range 100 {
		records[name+" A"] = append(records[name+" A"], fmt.Sprintf("%s 60 IN A 10.0.0.%d", name, i))
	}
	server, _ := startNameServer(t, "127.0.0.1:0", records, "udp")
	r, _ := testResolver(t, writeResolvConf(t, server), &fakeSystemResolver{})
	list, err := r.resolve(t.Context(), name, false)
	require.NoError(t, err)
	require.Greater(t, len(list), 60)
}

// The system resolver does not find names with non-ASCII letters, so the error explains how to
// write them.
func TestResolverSuggestsPunycode(t *testing.T) {
	r, _ := testResolver(t, "", &fakeSystemResolver{err: errors.New("no such host")})
	_, err := r.resolve(t.Context(), "bücher.example", false)
	require.ErrorContains(t, err, "no such host (write a non-ASCII name in its Punycode form, which begins with xn--)")
	_, err = r.resolve(t.Context(), "books.example", false)
	require.ErrorContains(t, err, "no such host")
	require.NotContains(t, err.Error(), "xn--")
}

func TestResolverSRVUsesSystemResolver(t *testing.T) {
	const name = "_memberlist._udp.example.com"
	s := &fakeSystemResolver{
		srv: map[string][]*net.SRV{name: {{Target: "a.example.com.", Port: 8001}, {Target: "10.0.0.2", Port: 8002}}},
		ips: map[string][]string{"a.example.com.": {"10.0.0.1"}, "10.0.0.2": {"10.0.0.2"}},
	}
	r, _ := testResolver(t, "", s)
	list, err := r.resolve(t.Context(), "b/"+name, false)
	require.NoError(t, err)
	require.Equal(t, []string{"b (10.0.0.1:8001)", "b (10.0.0.2:8002)"}, addressStrings(list))
}

func TestResolverSRVFallsBackToHostLookup(t *testing.T) {
	const name = "_memberlist._udp.example.com"
	s := &fakeSystemResolver{ips: map[string][]string{name: {"10.0.0.1"}, "web": {"10.0.0.2"}}}
	r, _ := testResolver(t, "", s)
	list, err := r.resolve(t.Context(), name, false)
	require.NoError(t, err)
	require.Equal(t, []string{"10.0.0.1:7946"}, addressStrings(list))
	list, err = r.resolve(t.Context(), "web:80", false)
	require.NoError(t, err)
	require.Equal(t, []string{"10.0.0.2:80"}, addressStrings(list))
	require.NotContains(t, s.queries, "web srv")
}

func TestResolverSRVFailsIfNoTargetResolves(t *testing.T) {
	const name = "_memberlist._udp.example.com"
	s := &fakeSystemResolver{srv: map[string][]*net.SRV{
		name: {{Target: "a.example.com.", Port: 1}, {Target: "b.example.com.", Port: 2}},
	}}
	r, _ := testResolver(t, "", s)
	list, err := r.resolve(t.Context(), name, false)
	require.Empty(t, list)
	var unreachable *UnreachableError
	require.ErrorAs(t, err, &unreachable)
}

func TestResolverSRVTargetsAreBounded(t *testing.T) {
	const name = "_memberlist._udp.example.com"
	s := &fakeSystemResolver{srv: map[string][]*net.SRV{}, ips: map[string][]string{}}
	for i := range 3 * maxSRVTargets {
		host := fmt.Sprintf("h%d.example.com.", i)
		s.srv[name] = append(s.srv[name], &net.SRV{Target: host, Port: uint16(i + 1)})
		s.ips[host] = []string{fmt.Sprintf("10.0.%d.%d", i/250, i%250)}
	}
	r, _ := testResolver(t, "", s)
	list, err := r.resolve(t.Context(), name, false)
	require.NoError(t, err)
	requireLen(t, list, maxSRVTargets)
}

// The real system resolver is used by default. The test looks up a name that every machine knows.
func TestResolverDefaultResolvesLocalhost(t *testing.T) {
	cfg := DefaultLANConfig()
	cfg.LogOutput = io.Discard
	l := newLogger(cfg)
	list, err := newResolver(cfg, l).resolve(t.Context(), "localhost:80", false)
	require.NoError(t, err)
	require.NotEmpty(t, list)
	for _, a := range list {
		require.True(t, netip.MustParseAddrPort(a.Addr).Addr().IsLoopback(), a.Addr)
	}
}

// Lookup prefixes.

// The zone gives each name both SRV and address records, so the result shows which were used.
func TestResolverPrefixSelectsRecords(t *testing.T) {
	records := dnsZone{
		"pod.example.com. A":         {"pod.example.com. 60 IN A 10.0.0.1"},
		"pod.example.com. AAAA":      {"pod.example.com. 60 IN AAAA 2001:db8::1"},
		"a+b.example.com. A":         {"a+b.example.com. 60 IN A 10.0.0.3"},
		"_only._host.example.com. A": {"_only._host.example.com. 60 IN A 10.0.0.4"},
	}
	for _, name := range []string{"kv.example.com.", "_gossip._tcp.example.com."} {
		records[name+" SRV"] = []string{name + " 60 IN SRV 0 0 8001 pod.example.com."}
		records[name+" A"] = []string{name + " 60 IN A 10.0.0.2"}
	}
	server, _ := startNameServer(t, "127.0.0.1:0", records, "tcp", "udp")
	r, _ := testResolver(t, writeResolvConf(t, server), &fakeSystemResolver{})
	pod := func(port string) []string { return []string{"10.0.0.1:" + port, "[2001:db8::1]:" + port} }
	for entry, want := range map[string][]string{
		"dns+pod.example.com:80":              pod("80"),
		"dns+kv":                              {"10.0.0.2:7946"},
		"dns+_gossip._tcp.example.com":        {"10.0.0.2:7946"},
		"n/dns+kv.example.com.:80":            {"n (10.0.0.2:80)"},
		"dnssrv+_gossip._tcp.example.com":     pod("8001"),
		"dnssrvnoa+_gossip._tcp.example.com.": pod("8001"),
		"dnssrv+kv":                           pod("8001"),
		"dnssrvnoa+kv.example.com:80":         pod("80"),
		"_gossip._tcp.example.com:80":         pod("8001"),
		"a+b":                                 {"10.0.0.3:7946"},
	} {
		list, err := r.resolve(t.Context(), entry, false)
		require.NoError(t, err, entry)
		require.Equal(t, want, addressStrings(list), entry)
	}
	const prefixes = "no such host (a name can have one of the prefixes dns+, dnssrv+ and dnssrvnoa+)"
	for entry, text := range map[string]string{
		"dnssrv+_only._host.example.com": "no such host",
		"srv+_gossip._tcp.example.com":   prefixes,
		"dnsa+kv:80":                     prefixes,
		"dnssrv+dns+kv":                  prefixes,
	} {
		_, err := r.resolve(t.Context(), entry, false)
		require.ErrorContains(t, err, text, entry)
		require.ErrorAs(t, err, new(*UnreachableError), entry)
	}
}

func TestJoinAndSeedsAcceptLookupPrefixes(t *testing.T) {
	t.Parallel() // the first seed round starts after up to a second of real time
	port := createOnLoopback(t, loopbackConfig("seed")).LocalNode().Port
	server, _ := startNameServer(t, "127.0.0.1:0", dnsZone{
		"kv.example.com. SRV": {fmt.Sprintf("kv.example.com. 60 IN SRV 0 0 %d pod.example.com.", port)},
		"pod.example.com. A":  {"pod.example.com. 60 IN A 127.0.0.1"},
	}, "tcp", "udp")
	newNode := func(name string, seeds ...string) *Memberlist {
		cfg := loopbackConfig(name)
		cfg.DNSConfigPath = writeResolvConf(t, server)
		cfg.Seeds = seeds
		return createOnLoopback(t, cfg)
	}
	n, err := newNode("joiner").Join([]string{fmt.Sprintf("dns+pod.example.com.:%d, dnssrv+kv.example.com.", port)})
	require.NoError(t, err)
	require.Equal(t, 2, n)
	seeded := newNode("seeded", "dnssrvnoa+kv.example.com.")
	require.Eventually(t, func() bool { return seeded.Member("seed") != nil }, waitLimit, time.Millisecond)
}
