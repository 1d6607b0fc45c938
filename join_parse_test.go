package memberlist

// This file tests how the entries passed to Join or listed in Config.Seeds are split and parsed.

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestJoinParsesEntries(t *testing.T) {
	for _, test := range []struct {
		entry, node, host string
		port              uint16
		isIP              bool
	}{
		{"host", "", "host", 7946, false},
		{"host.example.com", "", "host.example.com", 7946, false},
		{"host.example.com.", "", "host.example.com.", 7946, false},
		{"host:80", "", "host", 80, false},
		{"host:65535", "", "host", 65535, false},
		{"host:0080", "", "host", 80, false},
		{"[host]:80", "", "host", 80, false},
		{"10.0.0.1", "", "10.0.0.1", 7946, true},
		{"10.0.0.1:80", "", "10.0.0.1", 80, true},
		{"[10.0.0.1]:80", "", "10.0.0.1", 80, true},
		{"::1", "", "::1", 7946, true},
		{"::", "", "::", 7946, true},
		{"fe80::1%eth0", "", "fe80::1%eth0", 7946, true},
		{"2001:db8::7946", "", "2001:db8::7946", 7946, true},
		{"[::1]", "", "::1", 7946, true},
		{"[::1]:80", "", "::1", 80, true},
		{"[fe80::1%eth0]:80", "", "fe80::1%eth0", 80, true},
		{"::ffff:10.0.0.1", "", "::ffff:10.0.0.1", 7946, true},
		{"node/host", "node", "host", 7946, false},
		{"node/host:80", "node", "host", 80, false},
		{"node/10.0.0.1:80", "node", "10.0.0.1", 80, true},
		{"node/::1", "node", "::1", 7946, true},
		{"node/[::1]", "node", "::1", 7946, true},
		{"node/[::1]:80", "node", "::1", 80, true},
		{"a:b c/host", "a:b c", "host", 7946, false},
		{"010.0.0.1", "", "010.0.0.1", 7946, false},
		{" 10.0.0.1:80\r\n", "", "10.0.0.1", 80, true},
		{"\ufeff[::1]:80", "", "::1", 80, true},
		{"\u200bhost:80\u200b", "", "host", 80, false},
		{"node/ host", "node", "host", 7946, false},
		{"web / 10.0.0.6", "web", "10.0.0.6", 7946, true},
		{"web/tcp", "web", "tcp", 7946, false},
		{"café.example", "", "café.example", 7946, false},
	} {
		target, err := parseJoinTarget(test.entry, 7946)
		require.NoError(t, err, test.entry)
		require.Equal(t, test.node, target.node, test.entry)
		require.Equal(t, test.host, target.host, test.entry)
		require.Equal(t, test.port, target.port, test.entry)
		require.Equal(t, test.isIP, len(target.ips) == 1, test.entry)
	}
}

func TestJoinParsesLookupPrefixes(t *testing.T) {
	ipv6 := []netip.Addr{netip.IPv6Loopback()}
	for entry, want := range map[string]joinTarget{
		"dns+host:80":         {host: "host", port: 80},
		"dns+host.":           {host: "host.", port: 7946},
		" DNS + Host:80\n":    {host: "Host", port: 80},
		"dns+_a._b.c":         {host: "_a._b.c", port: 7946},
		"dns+[::1]:80":        {host: "::1", port: 80, ips: ipv6},
		"dns+::1":             {host: "::1", port: 7946, ips: ipv6},
		"node/dns+host":       {node: "node", host: "host", port: 7946},
		"dnssrv+_a._b.c":      {lookup: srvLookup, host: "_a._b.c", port: 7946},
		"DnsSrvNoA+_a._b.c.":  {lookup: srvLookup, host: "_a._b.c.", port: 7946},
		"dnssrvnoa+kv.svc:80": {lookup: srvLookup, host: "kv.svc", port: 80, hasSRVPort: true},
		"a:1/dnssrv+kv":       {node: "a:1", lookup: srvLookup, host: "kv", port: 7946},

		// These entries do not have a prefix.
		"_a._b.c:80":       {lookup: srvOrHostLookup, host: "_a._b.c", port: 80, hasSRVPort: true},
		"dns":              {host: "dns", port: 7946},
		"dnssrv:80":        {host: "dnssrv", port: 80},
		"a+b":              {host: "a+b", port: 7946},
		"a+b/host":         {node: "a+b", host: "host", port: 7946},
		"dnssrv+node/host": {node: "dnssrv+node", host: "host", port: 7946},
	} {
		target, err := parseJoinTarget(entry, 7946)
		require.NoError(t, err, entry)
		require.Equal(t, want, target, entry)
	}
}

func TestJoinRejectsMalformedEntries(t *testing.T) {
	for entry, text := range map[string]string{
		"/host":            "empty node name provided",
		"/":                "empty node name provided",
		"":                 "host name is empty",
		"node/":            `nothing follows the slash in "node/"`,
		"10.0.0.5:7946/ ":  `nothing follows the slash in "10.0.0.5:7946/"`,
		"node/a/b":         `"a/b" is neither a host name nor an IP address`,
		"10.0.0.5/24":      `"10.0.0.5/24" is a network: give the address of a node`,
		"2001:db8::/64":    `"2001:db8::/64" is a network: give the address of a node`,
		"[fd00::1]/64":     `"[fd00::1]/64" is a network: give the address of a node`,
		"10.0.0.5:7946/24": `"10.0.0.5:7946/24" is a network: give the address of a node`,
		"10.0.0.5:0":       `port "0" is not a number from 1 to 65535`,
		":80":              "host name is empty",
		"[]:80":            "host name is empty",
		"host:":            `port "" is not a number from 1 to 65535`,
		"[::1]:":           `port "" is not a number from 1 to 65535`,
		"host:http":        `port "http" is not a number from 1 to 65535`,
		"host:７946":        `port "７946" is not a number from 1 to 65535: it has the full-width character "７"`,
		"host:65536":       `port "65536" is not a number from 1 to 65535`,
		"host:-1":          `port "-1" is not a number from 1 to 65535`,
		"host:+1":          `port "+1" is not a number from 1 to 65535`,
		"host:0x50":        `port "0x50" is not a number from 1 to 65535`,
		"host: 1":          `port " 1" is not a number from 1 to 65535: it has white space at an end`,
		"[::1":             `missing ']' in "[::1"`,
		"[::1]80":          `expected a port after ']', found "80"`,
		"host:80:90":       `"host:80:90" is neither a host name nor an IP address`,
		"10.0.0.1:80:1":    `"10.0.0.1:80:1" is neither a host name nor an IP address`,
		"[host:80]":        `"host:80" is neither a host name nor an IP address`,
		"::1%a]":           `"::1%a]" is neither a host name nor an IP address`,
		"ho]st":            `"ho]st" is neither a host name nor an IP address`,
		"[[::1]]:80":       `expected a port after ']', found "]:80"`,
		"http://host:80":   `"http://host:80" is a URL: give the host and the port without "http://"`,
		"host,host2":       `"host,host2" is neither a host name nor an IP address`,
		"host host2":       `"host host2" is neither a host name nor an IP address`,
		"host\u00a0host2":  `"host\u00a0host2" is neither a host name nor an IP address`,
		"[ host ]":         `" host " is neither a host name nor an IP address: it has white space at an end`,
		"node/[\t]:80":     `"\t" is neither a host name nor an IP address: it has white space at an end`,

		"10.0.0.5，10.0.0.6":   `"10.0.0.5，10.0.0.6" is neither a host name nor an IP address: it has the full-width character "，"`,
		"10.0.0.5：7946":       `"10.0.0.5：7946" is neither a host name nor an IP address: it has the full-width character "："`,
		"node–5.example.com":  `"node–5.example.com" is neither a host name nor an IP address: it has the typographic dash "–"`,
		"$(POD_IP):7946":      `"$(POD_IP)" is neither a host name nor an IP address: it has the unexpanded variable "$(POD_IP)"`,
		"10.0.0.5:7946/tcp":   `"10.0.0.5:7946/tcp" names a protocol: give the host and the port without "/tcp"`,
		"10.0.0.5/UDP":        `"10.0.0.5/UDP" names a protocol: give the host and the port without "/UDP"`,
		"seed.example:80/tcp": `"seed.example:80/tcp" names a protocol: give the host and the port without "/tcp"`,
		" /host":              "empty node name provided",

		"dns+":            "host name is empty",
		"dnssrv+:80":      "host name is empty",
		"dnssrv+kv:":      `port "" is not a number from 1 to 65535`,
		"dnssrv+[::1]:80": `the IP address "::1" has no SRV records: give it without a prefix`,
		"dns+http://host": `"dns+http://host" is a URL: give the host and the port without "dns+http://"`,
	} {
		_, err := parseJoinTarget(entry, 7946)
		require.EqualError(t, err, text, entry)
	}
}

// White space, line endings and empty entries are ignored, and a list that was typed into a single
// entry is split.
func TestJoinSplitsEntryLists(t *testing.T) {
	for text, want := range map[string][]string{
		"":                           nil,
		" \r\n":                      nil,
		"a, b":                       {"a", "b"},
		",a,,b:80 ,":                 {"a", "b:80"},
		"\ufeffa\r\nb\r\n":           {"a", "b"},
		"n1/10.0.0.1:80,n2/[::1]:80": {"n1/10.0.0.1:80", "n2/[::1]:80"},
		"a name, with comma/host":    {"a name, with comma/host"},
		"10.0.0.5,web/10.0.0.6":      {"10.0.0.5", "web/10.0.0.6"},
		"10.0.0.5:80\nweb/[::1]":     {"10.0.0.5:80", "web/[::1]"},
		"dns+[::1]:80, web/dnssrv+b": {"dns+[::1]:80", "web/dnssrv+b"},
	} {
		require.Equal(t, want, splitEntries([]string{text}), "%q", text)
		require.Equal(t, append([]string{"first"}, want...), splitEntries([]string{"first", text}))
	}
}

func FuzzParseJoinTarget(f *testing.F) {
	for _, entry := range []string{
		"host", "host:80", "10.0.0.1", "10.0.0.1:80", "::1", "[::1]", "[::1]:80", "node/host:80", "node/[fe80::1%eth0]:1",
		"/host", "", ":", "host:", "[", "]", "[]", "a/b/c", "::ffff:1.2.3.4", "_a._b.c", "\x00", "[::1%a]b]:1",
		"a/[\u00a0]:80", "[ ]", "a/ [\t]", "dns+host:80", "a+b/DNSSRV+_a._b.c.", "dnssrvnoa+ kv:1", "dns+[::1]", "dns+dns+a",
		"[dns+a]", "dns+_a._b.c", "dnssrv+", "+",
	} {
		f.Add(entry)
	}
	f.Fuzz(func(t *testing.T, entry string) {
		target, err := parseJoinTarget(entry, 7946)
		if err != nil {
			return
		}
		require.NotEmpty(t, target.host)
		require.Contains(t, entry, target.host)
		require.Equal(t, strings.Contains(entry, "/"), target.node != "")
		require.NotZero(t, target.port)
		// The canonical form of an entry parses to the same target.
		canonical := map[lookupKind]string{hostLookup: "dns+", srvLookup: "dnssrv+"}[target.lookup] + "[" + target.host + "]"
		if target.lookup == hostLookup || target.hasSRVPort {
			canonical += fmt.Sprint(":", target.port)
		}
		if target.node != "" {
			canonical = target.node + "/" + canonical
		}
		again, err := parseJoinTarget(canonical, 7946)
		require.NoError(t, err)
		require.Equal(t, target, again)
		if len(target.ips) == 1 {
			list, err := new(resolver).resolveTarget(t.Context(), target)
			require.NoError(t, err)
			_, err = netip.ParseAddrPort(list[0].Addr)
			require.NoError(t, err)
		}
	})
}

func TestResolverRecognizesSRVNames(t *testing.T) {
	for _, name := range []string{"_memberlist._udp.example.com", "_a._b.c", "_a._b.c."} {
		require.True(t, isSRVName(name), name)
	}
	for _, name := range []string{"", "host", "a.b.c", "_a.b.c", "a._b.c", "_a._b", "_a._b.", "10.0.0.1"} {
		require.False(t, isSRVName(name), name)
	}
}
