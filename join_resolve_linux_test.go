package memberlist

// This file tests the resolution of seeds in namespaces, where a test controls the system's
// resolver configuration and can use the default port.

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Join and Seeds resolve names as every other program on the machine does, using the hosts file,
// the search list and ndots. They send few DNS queries.
func TestResolverFollowsSystemConfiguration(t *testing.T) {
	t.Parallel()
	const kubernetes = "nameserver 127.0.0.1\nsearch default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
	if !inResolverNamespace(t, kubernetes, "127.0.0.1 localhost\n127.0.0.2 seed.example\n") {
		return
	}
	const pods, few, many = "_gossip._tcp.kv.default.svc.cluster.local.", "kv.default.svc.cluster.local.",
		"many.default.svc.cluster.local."
	records := dnsZone{
		"gossip.dev.svc.cluster.local. A": {"gossip.dev.svc.cluster.local. 5 IN A 127.0.0.2"},
		"gossip.dev. A":                   {"gossip.dev. 5 IN A 127.0.0.99"},
		"gossip.dev. ANY":                 {"gossip.dev. 5 IN A 127.0.0.99"},
		"seed.example. A":                 {"seed.example. 5 IN A 127.0.0.99"},
		"seed.example. ANY":               {"seed.example. 5 IN A 127.0.0.99"},
		few + " A":                        {few + " 5 IN A 127.0.0.2", few + " 5 IN A 127.0.0.3"},
		few + " AAAA":                     {few + " 5 IN AAAA ::1"},
		few + " ANY":                      {few + " 5 IN A 127.0.0.99"},
		many + " AAAA":                    {},
	}
	var addrs, extra []string
	for i := range 50 {
		ip := fmt.Sprintf("127.0.1.%d", i)
		addrs = append(addrs, ip+":1")
		records[many+" A"] = append(records[many+" A"], many+" 5 IN A "+ip)
		records[pods+" SRV"] = append(records[pods+" SRV"], fmt.Sprintf("%s 5 IN SRV 0 2 1 pod-%d.%s", pods, i, few))
		extra = append(extra, fmt.Sprintf("pod-%d.%s 5 IN A %s", i, few, ip))
	}
	records[pods+" SRV"] = append(append(records[pods+" SRV"], ""), extra...)
	_, queries := startNameServer(t, "127.0.0.1:53", records, "tcp", "udp")

	m := createOnLoopback(t, loopbackConfig("n1"))
	m.joiner.resolver.tcpHeadStart = testTCPHeadStart
	for _, test := range []struct {
		entry     string
		want      []string
		questions int
	}{
		{"gossip.dev:1", []string{"127.0.0.2:1"}, 4},
		{"seed.example:1", []string{"127.0.0.2:1"}, 0},
		{few + ":1", []string{"127.0.0.2:1", "127.0.0.3:1", "[::1]:1"}, 2},
		{pods, addrs, 1},
		{strings.TrimSuffix(pods, "."), addrs, 1},
		// This lookup comes last, because a query can reach the server after it has returned.
		{many + ":1", addrs, 8}, // half of them over TCP; libc may send each query twice
	} {
		before := len(queries())
		found, err := m.joiner.resolver.resolve(t.Context(), test.entry, false)
		require.NoError(t, err)
		var got []string
		for _, a := range found {
			got = append(got, a.Addr)
		}
		require.ElementsMatch(t, test.want, got, test.entry)
		require.LessOrEqual(t, len(queries())-before, test.questions, "%s: %s", test.entry, queries()[before:])
	}
}

// seedZone returns records for the node seed on 127.0.0.1: the host seed.site.test, and the service
// _gossip._tcp.site.test.
func seedZone(seed *Memberlist) dnsZone {
	const service, host = "_gossip._tcp.site.test.", "seed.site.test."
	return dnsZone{
		service + " SRV": {fmt.Sprintf("%s 5 IN SRV 0 1 %d %s", service, seed.LocalNode().Port, host)},
		host + " A":      {host + " 5 IN A 127.0.0.1"},
		host + " AAAA":   {},
	}
}

// Without a search list, a short name is looked up in the domain of the machine's host name.
func TestResolverSearchesDomainOfHostName(t *testing.T) {
	t.Parallel()
	const server = "nameserver 127.0.0.1\n"
	if !inResolverNamespace(t, server, "127.0.0.1 localhost\n") {
		return
	}
	require.NoError(t, syscall.Sethostname([]byte("node1.site.test")))
	seed := createOnLoopback(t, loopbackConfig("seed"))
	startNameServer(t, "127.0.0.1:53", seedZone(seed), "tcp", "udp")
	const service = "dnssrv+_gossip._tcp"
	host := fmt.Sprintf("seed:%d", seed.LocalNode().Port)
	for name, test := range map[string]struct {
		file    string // content of the file at DNSConfigPath, or empty for the system's file
		entry   string
		isFound bool
	}{
		"system service":    {"", service, true},
		"custom service":    {server, service, true},
		"custom host":       {server, host, true},
		"empty search list": {server + "search .\n", service, true},
		"other search list": {server + "search other.test\n", service, false},
	} {
		cfg := loopbackConfig(name)
		if test.file != "" {
			cfg.DNSConfigPath = filepath.Join(t.TempDir(), "resolv.conf")
			require.NoError(t, os.WriteFile(cfg.DNSConfigPath, []byte(test.file), 0o600))
		}
		_, err := createOnLoopback(t, cfg).Join([]string{test.entry})
		require.Equal(t, test.isFound, err == nil, "%s: %v", name, err)
	}
}

// The application replaces net.DefaultResolver after Create. The system's name server denies every
// name, and only the new resolver reaches the server that has the records.
func TestResolverUsesReplacedDefaultResolver(t *testing.T) {
	t.Parallel()
	if !inResolverNamespace(t, "nameserver 127.0.0.1\n", "127.0.0.1 localhost\n") {
		return
	}
	seed := createOnLoopback(t, loopbackConfig("seed"))
	startNameServer(t, "127.0.0.1:53", dnsZone{}, "tcp", "udp")
	server, _ := startNameServer(t, "127.0.0.1:0", seedZone(seed), "tcp", "udp")
	const service = "dnssrv+_gossip._tcp.site.test"
	withoutServers := loopbackConfig("SRV fallback")
	withoutServers.DNSConfigPath = filepath.Join(t.TempDir(), "missing")
	entries := map[*Memberlist]string{
		createOnLoopback(t, loopbackConfig("host")): fmt.Sprintf("seed.site.test:%d", seed.LocalNode().Port),
		createOnLoopback(t, loopbackConfig("SRV")):  service,
		createOnLoopback(t, withoutServers):         service,
	}
	net.DefaultResolver = &net.Resolver{
		PreferGo: true,
		Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return (&net.Dialer{Resolver: new(net.Resolver)}).DialContext(ctx, network, server)
		},
	}
	for m, entry := range entries {
		_, err := m.Join([]string{entry})
		require.NoError(t, err, m.LocalNode().Name)
	}
}

// For a node with BindPort 0, an address without a port means 7946 or the port that the system
// chose.
func TestJoinDefaultPortWhenBindPortIsZero(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		runIPCommands(t, "link set lo up")
		start := func(addr string, port int, change func(*Config)) *Memberlist {
			m, _ := startWildcardNode(t, addr, change, func(cfg *Config) { cfg.BindAddr, cfg.BindPort = addr, port })
			return m
		}
		for i, row := range []struct {
			samePort, bySeeds bool
			version           uint8
		}{
			{false, false, 2}, {true, false, 2}, {false, true, 2}, {true, true, 2}, {false, false, 1}, {true, false, 1},
		} {
			peerAddr := fmt.Sprintf("127.0.%d.2", i)
			m := start(fmt.Sprintf("127.0.%d.1", i), 0, func(cfg *Config) {
				cfg.ProtocolVersion = row.version
				if row.bySeeds {
					cfg.Seeds, cfg.RejoinInterval = []string{peerAddr}, 100*time.Millisecond
				}
			})
			_, err := m.Join([]string{"127.0.99.1"})
			require.ErrorContains(t, err, "1 error occurred")
			require.ErrorContains(t, err, "127.0.99.1:7946")

			port := 7946
			if row.samePort {
				port = int(m.LocalNode().Port)
			}
			start(peerAddr, port, func(*Config) {})
			if !row.bySeeds {
				n, err := m.Join([]string{peerAddr})
				require.NoError(t, err, "%+v", row)
				require.Equal(t, 1, n)
			}
			waitForMemberIP(t, m, peerAddr, peerAddr)
			require.EqualValues(t, port, m.Member(peerAddr).Port, "%+v", row)
		}

		// A rejection at 7946 is reported, although the node could join itself at the other port.
		start("127.0.50.1", 7946, func(cfg *Config) { cfg.Label = "other" })
		m, _ := startWildcardNode(t, "joiner", func(cfg *Config) { cfg.BindAddr, cfg.BindPort = "127.0.50.1", 0 })
		_, err := m.Join([]string{"127.0.50.1"})
		require.Error(t, err)
	})
}
