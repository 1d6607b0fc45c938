package memberlist

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// inOwnSystem runs a test again in a process with its own network and its own files /etc/resolv.conf and
// /etc/hosts. It reports whether this is that process.
func inOwnSystem(t *testing.T, resolvConf, hosts string) bool {
	t.Helper()
	const variable = "MEMBERLIST_OWN_SYSTEM"
	if os.Getenv(variable) != "" {
		return true
	}
	if out, err := exec.Command("unshare", "-rnm", "ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
		t.Skipf("no namespaces here: %v %s", err, out)
	}
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "resolv.conf"), []byte(resolvConf), 0o644))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "hosts"), []byte(hosts), 0o644))
	const setUp = `ip link set lo up && mount --bind "$1/resolv.conf" /etc/resolv.conf && mount --bind "$1/hosts" /etc/hosts && exec "$2" "$3"`
	cmd := exec.Command("unshare", "-rnm", "sh", "-c", setUp, "sh", dir, os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"=1")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	return false
}

// Join and Seeds look names up as every other program of the machine does: with the hosts file, the search
// list and ndots. They ask few questions.
func TestNamesAreLookedUpAsTheSystemDoes(t *testing.T) {
	t.Parallel()
	const kubernetes = "nameserver 127.0.0.1\nsearch default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
	if !inOwnSystem(t, kubernetes, "127.0.0.1 localhost\n127.0.0.2 seed.example\n") {
		return
	}
	const pods, few, many = "_gossip._tcp.kv.default.svc.cluster.local.", "kv.default.svc.cluster.local.", "many.default.svc.cluster.local."
	records := zone{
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
	_, asked := startNameServer(t, "127.0.0.1:53", records, "tcp", "udp")

	m := createOnLoopback(t, loopback("n1"))
	for _, test := range []struct {
		entry     string
		want      []string
		questions int
	}{
		{"gossip.dev:1", []string{"127.0.0.2:1"}, 4},
		{"seed.example:1", []string{"127.0.0.2:1"}, 0},
		{few + ":1", []string{"127.0.0.2:1", "127.0.0.3:1", "[::1]:1"}, 2},
		{many + ":1", addrs, 8}, // half of them over TCP; a C library may ask twice
		{pods, addrs, 1},
		{strings.TrimSuffix(pods, "."), addrs, 1},
	} {
		before := len(asked())
		found, err := m.joining.resolver.resolve(t.Context(), test.entry, false)
		require.NoError(t, err)
		var got []string
		for _, a := range found {
			got = append(got, a.Addr)
		}
		require.ElementsMatch(t, test.want, got, test.entry)
		require.LessOrEqual(t, len(asked())-before, test.questions, "%s: %s", test.entry, asked()[before:])
	}
}

// For a node with BindPort 0, an address without a port means 7946 or the port that the system chose.
func TestAddressWithoutPortWhenBindPortIsZero(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		configure(t, "link set lo up")
		start := func(addr string, port int, change func(*Config)) *Memberlist {
			m, _ := networkNode(t, addr, change, func(cfg *Config) { cfg.BindAddr, cfg.BindPort = addr, port })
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
			waitForAddr(t, m, peerAddr, peerAddr)
			require.EqualValues(t, port, m.Member(peerAddr).Port, "%+v", row)
		}

		// A rejection at 7946 is reported, although the node could join itself at the other port.
		start("127.0.50.1", 7946, func(cfg *Config) { cfg.Label = "other" })
		m, _ := networkNode(t, "joiner", func(cfg *Config) { cfg.BindAddr, cfg.BindPort = "127.0.50.1", 0 })
		_, err := m.Join([]string{"127.0.50.1"})
		require.Error(t, err)
	})
}
