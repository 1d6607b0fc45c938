package memberlist

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// Set in the processes that run in a network of their own.
const neighbour = "MEMBERLIST_TEST_NEIGHBOUR"

// inOwnNetwork runs a test in a process that sees no network but its own, which is empty.
func inOwnNetwork(t *testing.T, test func(t *testing.T)) {
	t.Parallel()
	if os.Getenv(ownNetwork) == t.Name() {
		test(t)
		return
	}
	if _, err := exec.LookPath("ip"); err != nil {
		t.Skip("no program to set up a network: ", err)
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	child.Env = append(os.Environ(), ownNetwork+"="+t.Name())
	root := []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
	child.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET | syscall.CLONE_NEWNS,
		UidMappings: root, GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	out, err := child.CombinedOutput()
	if len(out) == 0 && err != nil {
		t.Skip("no network of its own is possible here: ", err)
	}
	require.NoError(t, err, "%s", out)
	if strings.Contains(string(out), "--- SKIP") {
		t.Skipf("%s", out)
	}
}

// configure runs commands of the program ip, one a line.
func configure(t *testing.T, commands string) {
	t.Helper()
	for line := range strings.Lines(commands) {
		if args := strings.Fields(line); len(args) > 0 {
			out, err := exec.Command("ip", args...).CombinedOutput()
			if strings.Contains(string(out), "Operation not supported") {
				t.Skipf("ip %s: %s", strings.TrimSpace(line), out)
			}
			require.NoError(t, err, "ip %s: %s", line, out)
		}
	}
}

// networkNode creates a node with the addresses that the library chooses.
func networkNode(t *testing.T, name string, changes ...func(*Config)) (*Memberlist, *logLines) {
	t.Helper()
	lines := new(logLines)
	cfg := DefaultLocalConfig()
	cfg.Name, cfg.BindAddr, cfg.LogOutput = name, "0.0.0.0", lines
	cfg.TCPTimeout = waitLimit // a new interface can lose the first packets
	for _, change := range changes {
		change(cfg)
	}
	return createOnLoopback(t, cfg), lines
}

// startNeighbour starts another machine, whose interface eth0 is connected to that of this one. After
// join is called, it configures its network, joins seed with a node "b", and changes its network. Without a seed, the
// node is alone.
func startNeighbour(t *testing.T, setUp, seed, then string) (join func()) {
	t.Helper()
	return startNeighbourAt(t, "eth0", "b", setUp, seed, then)
}

// startNeighbourAt is startNeighbour for another interface of this machine and another node.
func startNeighbourAt(t *testing.T, link, node, setUp, seed, then string) (join func()) {
	t.Helper()
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	child.Env = append(os.Environ(), neighbour+"="+strings.Join([]string{setUp, seed, then, node}, ";"))
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	child.Stdout, child.Stderr = os.Stdout, os.Stderr
	in, err := child.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())
	t.Cleanup(func() {
		in.Close()
		require.NoError(t, child.Wait())
	})
	configure(t, fmt.Sprintf("link add %s type veth peer name eth0 netns %d", link, child.Process.Pid))
	return func() {
		_, err := io.WriteString(in, "join\n")
		require.NoError(t, err)
	}
}

// isNeighbour reports whether this process is the other machine, and does what that does.
func isNeighbour(t *testing.T) bool {
	plan := strings.Split(os.Getenv(neighbour), ";")
	if len(plan) < 4 {
		return false
	}
	in := bufio.NewReader(os.Stdin)
	_, err := in.ReadString('\n')
	require.NoError(t, err)
	configure(t, plan[0])
	m, _ := networkNode(t, plan[3])
	if plan[1] != "" {
		_, err = m.Join([]string{plan[1]})
		require.NoError(t, err)
	}
	configure(t, plan[2])
	_, _ = io.Copy(io.Discard, in) // until the test is over
	return true
}

func addrOf(m *Memberlist, name string) string {
	for _, n := range m.Members() {
		if n.Name == name {
			return n.Addr.String()
		}
	}
	return ""
}

func waitForAddr(t *testing.T, m *Memberlist, name, want string) {
	t.Helper()
	require.Eventually(t, func() bool { return addrOf(m, name) == want }, waitLimit, 20*time.Millisecond, "%s at %s", name, want)
}

// The address of a running machine changes, as with DHCP, another Wi-Fi or a VPN.
func TestNodeMovesWithItsMachine(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		join := startNeighbour(t, `
			addr add 10.7.0.2/24 dev eth0
			link set eth0 up
			route add default via 10.7.0.1`, "10.7.0.1", `
			addr del 10.7.0.2/24 dev eth0
			addr add 10.7.0.9/24 dev eth0`)
		configure(t, `
			addr add 10.7.0.1/24 dev eth0
			link set eth0 up`)
		m, _ := networkNode(t, "a")
		join()
		waitForAddr(t, m, "b", "10.7.0.9")
	})
}

// In a service of Docker Swarm the default route leads to a network in which containers cannot
// reach each other.
func TestNodeIsAtTheAddressThatOthersUse(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		const machine = `
			link add eth1 type veth peer name bridge
			addr add 172.18.0.%[1]d/16 dev eth1
			addr add 10.0.1.%[1]d/24 dev eth0
			link set eth0 up
			link set eth1 up
			link set bridge up
			route add default via 172.18.0.1`
		join := startNeighbour(t, fmt.Sprintf(machine, 5), "10.0.1.4", "")
		configure(t, fmt.Sprintf(machine, 4))
		m, lines := networkNode(t, "a")
		require.Equal(t, "172.18.0.4", addrOf(m, "a"), "nothing tells more while it is alone")
		join()
		waitForAddr(t, m, "b", "10.0.1.5")
		require.Equal(t, "10.0.1.4", addrOf(m, "a"))
		requireLen(t, lines.with("[WARN] memberlist: ", "Advertising the address 10.0.1.4 instead of 172.18.0.4"), 1)
	})
}

// A machine has an IPv4 and an IPv6 address, and the other one only an IPv6 address.
func TestNodesWithOneAndTwoAddressFamiliesMeet(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		join := startNeighbour(t, `
			link set lo up
			addr add fd00:1::2/64 dev eth0 nodad
			link set eth0 up`, "fd00:1::1", "")
		configure(t, `
			link set lo up
			addr add 10.0.1.1/24 dev eth0
			addr add fd00:1::1/64 dev eth0 nodad
			link set eth0 up`)
		m, _ := networkNode(t, "a")
		require.Equal(t, "10.0.1.1", addrOf(m, "a"))
		join()
		waitForAddr(t, m, "b", "fd00:1::2")
		require.Equal(t, "fd00:1::1", addrOf(m, "a"))
	})
}

// twoNetworks gives this machine the address 10.0.0.5 at the default route, and 10.8.0.1 at eth0, as with a VPN or a
// bridge of containers.
const twoNetworks = `
	link add eth1 type veth peer name other
	addr add 10.8.0.1/24 dev eth0
	addr add 10.0.0.5/24 dev eth1
	link set eth0 up
	link set eth1 up
	link set other up
	route add default via 10.0.0.1`

// throughVPN is the other end of eth0, from which both addresses can be reached.
const throughVPN = `
	addr add 10.8.0.2/24 dev eth0
	link set eth0 up
	route add 10.0.0.0/24 via 10.8.0.1`

// The first guest comes to another address than the one that the node advertises, and reaches both.
func TestNodeStaysWhereItsFirstGuestReachesIt(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		join := startNeighbour(t, throughVPN, "10.8.0.1", "")
		configure(t, twoNetworks)
		m, _ := networkNode(t, "a")
		join()
		waitForAddr(t, m, "b", "10.8.0.2")
		require.Equal(t, "10.0.0.5", addrOf(m, "a"))
	})
}

// The node joins another one, to which packets leave from another address than the one that it advertises.
func TestNodeStaysWhereItsFirstSeedReachesIt(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		join := startNeighbour(t, throughVPN, "", "")
		configure(t, twoNetworks)
		m, _ := networkNode(t, "a")
		join()
		require.Eventually(t, func() bool { _, err := m.Join([]string{"10.8.0.2"}); return err == nil }, waitLimit, 20*time.Millisecond)
		require.Equal(t, "10.0.0.5", addrOf(m, "a"))
		require.Equal(t, "10.8.0.2", addrOf(m, "b"))
	})
}

// The first guest has only an IPv6 address, and all others have only IPv4 addresses.
func TestNodeReturnsToItsFirstAddressForTheOthers(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		guest := startNeighbour(t, `
			link set lo up
			addr add fd00:1::2/64 dev eth0 nodad
			link set eth0 up`, "fd00:1::1", "")
		other := startNeighbourAt(t, "eth1", "c", `
			addr add 10.0.1.3/24 dev eth0
			link set eth0 up`, "10.0.1.1", "")
		configure(t, `
			link set lo up
			addr add fd00:1::1/64 dev eth0 nodad
			addr add 10.0.1.1/24 dev eth1
			link set eth0 up
			link set eth1 up`)
		m, _ := networkNode(t, "a")
		guest()
		waitForAddr(t, m, "a", "fd00:1::1")
		waitForAddr(t, m, "b", "fd00:1::2")
		other()
		waitForAddr(t, m, "c", "10.0.1.3")
		require.Equal(t, "10.0.1.1", addrOf(m, "a"))
	})
}

// A machine starts at 10.0.0.5, at eth1. The machine there also reaches its other address, but not all its neighbours do.
const (
	besideVPN = `
		addr add 10.8.0.1/24 dev eth0
		addr add 10.0.0.5/16 dev eth1
		link set eth0 up
		link set eth1 up`
	reachesBoth = `
		addr add 10.0.0.6/16 dev eth0
		link set eth0 up
		route add 10.8.0.0/24 via 10.0.0.5`
)

// patient gives other nodes the time to answer on a busy machine.
func patient(c *Config) { c.ProbeTimeout, c.ProbeInterval = time.Second, 2*time.Second }

// The first guest reaches only the second address, and the next one both.
func TestNodeReturnsToItsFirstAddressForWhoComesThere(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		guest := startNeighbour(t, "addr add 10.8.0.2/24 dev eth0\nlink set eth0 up", "10.8.0.1", "")
		other := startNeighbourAt(t, "eth1", "c", reachesBoth, "10.0.0.5", "")
		configure(t, besideVPN)
		m, _ := networkNode(t, "a", patient)
		guest()
		waitForAddr(t, m, "a", "10.8.0.1")
		waitForAddr(t, m, "b", "10.8.0.2")
		other()
		waitForAddr(t, m, "c", "10.0.0.6")
		require.Equal(t, "10.0.0.5", addrOf(m, "a"))
	})
}

// The node has moved for a guest that was refused or has left. Nobody needs that address.
func TestLoneNodeReturnsToItsFirstAddress(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		other := startNeighbourAt(t, "eth1", "c", reachesBoth, "", "")
		configure(t, "link add eth0 type veth peer name other"+besideVPN)
		m, _ := networkNode(t, "a", patient)
		m.announcing.move(netip.MustParseAddrPort("10.8.0.1:7946"))
		other()
		require.Eventually(t, func() bool { _, err := m.Join([]string{"10.0.0.6"}); return err == nil }, waitLimit, 20*time.Millisecond)
		require.Equal(t, "10.0.0.5", addrOf(m, "a"))
	})
}

// A machine loses an address for a while. That it cannot list its addresses proves nothing.
func TestNodeReturnsWithTheAddressOfItsMachine(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		join := startNeighbour(t, throughVPN, "10.0.0.5", "")
		configure(t, twoNetworks)
		m, _ := networkNode(t, "a")
		join()
		waitForAddr(t, m, "b", "10.8.0.2")
		exchange := func() bool { return m.Sync(t.Context(), m.engine.nodeNamed("b")) == nil }

		var limit syscall.Rlimit
		require.NoError(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
		require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 64, Max: limit.Max}))
		var open []*os.File
		for {
			file, err := os.Open(os.DevNull)
			if err != nil {
				break
			}
			open = append(open, file)
		}
		require.NoError(t, open[0].Close()) // for the stream
		require.Eventually(t, exchange, waitLimit, 20*time.Millisecond)
		require.Equal(t, "10.0.0.5", addrOf(m, "a"))
		for _, file := range open[1:] {
			require.NoError(t, file.Close())
		}

		configure(t, "addr del 10.0.0.5/24 dev eth1")
		require.Eventually(t, func() bool { return exchange() && addrOf(m, "a") == "10.8.0.1" }, waitLimit, 20*time.Millisecond)
		configure(t, "addr add 10.0.0.5/24 dev eth1")
		waitForAddr(t, m, "a", "10.0.0.5")
	})
}

// A node that has lost its address and may not use the other one has nothing to return from.
func TestForbiddenMoveStartsNoGoroutine(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		join := startNeighbour(t, throughVPN, "10.0.0.5", "")
		configure(t, twoNetworks)
		allowed, err := ParseCIDRs([]string{"10.0.0.0/24", "10.8.0.2/32"})
		require.NoError(t, err)
		m, _ := networkNode(t, "a", func(c *Config) { c.CIDRsAllowed = allowed })
		join()
		waitForAddr(t, m, "b", "10.8.0.2")
		b := m.Member("b")
		configure(t, "addr del 10.0.0.5/24 dev eth1")
		before := runtime.NumGoroutine()
		for range 40 {
			require.Eventually(t, func() bool { return m.Sync(t.Context(), b) == nil }, waitLimit, time.Millisecond)
		}
		require.Equal(t, "10.0.0.5", addrOf(m, "a"))
		require.Less(t, runtime.NumGoroutine(), before+20)
	})
}

// An IPv6 address cannot receive packets until it has passed duplicate address detection.
func TestTentativeAddressIsTheLastResort(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		advertised := func() string {
			ip, _ := findAdvertiseAddr()
			return ip.String()
		}
		configure(t, `
			link add eth0 type veth peer name eth1
			link set eth0 up
			addr add fd00:1::5/64 dev eth0`) // without a carrier, detection does not finish
		require.Equal(t, "fd00:1::5", advertised(), "a machine that is booting may have no other address")
		configure(t, "addr add 2600:1::5/64 dev eth0 nodad")
		require.Equal(t, "2600:1::5", advertised())
	})
}

func TestDuplicateAddressIsNotAdvertised(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		configure(t, `
			link add eth0 type veth peer name eth1
			link set eth0 up
			link set eth1 up
			addr add fd00:1::5/64 dev eth1 nodad
			addr add fd00:1::5/64 dev eth0`)
		require.Eventually(t, func() bool {
			out, _ := exec.Command("ip", "addr", "show", "dev", "eth0").Output()
			return strings.Contains(string(out), "dadfailed")
		}, waitLimit, 20*time.Millisecond)
		configure(t, "addr del fd00:1::5/64 dev eth1")
		_, err := findAdvertiseAddr()
		require.ErrorIs(t, err, errNoAdvertiseAddr)
	})
}

// Desktops and many distributions have IPv6 addresses that live for a day, and the system prefers them.
func TestTemporaryAddressIsNotAdvertised(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		const settings = "/proc/sys/net/ipv6/conf/default/"
		if os.WriteFile(settings+"use_tempaddr", []byte("2"), 0) != nil || os.WriteFile(settings+"dad_transmits", []byte("0"), 0) != nil {
			t.Skip("no temporary addresses are possible here")
		}
		configure(t, `
			link add eth0 type veth peer name eth1
			link set eth0 up
			link set eth1 up
			addr add fd00:1::5/64 dev eth0 mngtmpaddr`)
		isTemporary := func(a ownAddr) bool { return a.fleeting }
		isTentative := func(a ownAddr) bool { return a.tentative }
		require.Eventually(t, func() bool {
			own, err := ownAddrs()
			return err == nil && slices.ContainsFunc(own, isTemporary) && !slices.ContainsFunc(own, isTentative) &&
				sourceAddr(netip.MustParseAddrPort("[fd00:1::9]:9")).IsValid()
		}, waitLimit, 20*time.Millisecond)
		m, _ := networkNode(t, "a")
		require.Equal(t, "fd00:1::5", addrOf(m, "a"))
	})
}

// Few programs change AdvertisePort together with BindPort. The port may be published, so it counts until another node
// shows that it does not lead here.
func TestAdvertisePortCountsUntilItIsProvedWrong(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		join := startNeighbour(t, `
			addr add 10.7.0.2/24 dev eth0
			link set eth0 up`, "10.7.0.1:17946", "")
		configure(t, `
			addr add 10.7.0.1/24 dev eth0
			link set eth0 up`)
		m, lines := networkNode(t, "a", func(c *Config) { c.BindPort, c.AdvertiseAddr = 17946, "10.7.0.1" })
		require.Equal(t, "10.7.0.1:7946", m.LocalNode().Address())
		join()
		waitForAddr(t, m, "b", "10.7.0.2")
		require.Equal(t, "10.7.0.1:17946", m.LocalNode().Address())
		requireLen(t, lines.with("Advertising the address 10.7.0.1:17946 instead of 10.7.0.1:7946"), 1)
	})
}

// The first guest comes from inside, where nothing translates the port. All others reach only the published one.
func TestNodeReturnsToItsPublishedPort(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		join := startNeighbour(t, `
			addr add 10.7.0.2/24 dev eth0
			link set eth0 up
			rule add ipproto udp dport 17946 prohibit`, "10.7.0.1:17946", "")
		configure(t, `
			link set lo up
			addr add 10.7.0.1/24 dev eth0
			link set eth0 up`)
		m, _ := networkNode(t, "a", patient, func(c *Config) { c.BindPort, c.AdvertiseAddr = 17946, "10.7.0.1" })
		guest, _ := networkNode(t, "guest", func(c *Config) { c.BindPort = 18000 })
		_, err := guest.Join([]string{"10.7.0.1:17946"})
		require.NoError(t, err)
		require.Equal(t, "10.7.0.1:17946", m.LocalNode().Address())

		published, err := net.ListenPacket("udp", "10.7.0.1:7946")
		require.NoError(t, err)
		defer published.Close()
		go func() {
			packet := make([]byte, 1500)
			for {
				n, _, err := published.ReadFrom(packet)
				if err != nil {
					return
				}
				_, _ = published.WriteTo(packet[:n], &net.UDPAddr{IP: net.IPv4(10, 7, 0, 1), Port: 17946})
			}
		}()
		join()
		waitForAddr(t, m, "b", "10.7.0.2")
		require.Equal(t, "10.7.0.1:7946", m.LocalNode().Address())
	})
}

// A host of containers has thousands of interfaces. Asking the system for the addresses of each one takes minutes.
func TestAddressesOfManyInterfacesAreReadTogether(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		const pairs = 100
		var commands strings.Builder
		for i := range pairs {
			fmt.Fprintf(&commands, "link add a%[1]d type veth peer name b%[1]d\naddr add 172.16.%[1]d.1/16 dev a%[1]d\nlink set a%[1]d up\n", i)
		}
		batch := exec.Command("ip", "-batch", "-")
		batch.Stdin = strings.NewReader(commands.String())
		out, err := batch.CombinedOutput()
		require.NoError(t, err, "%s", out)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err = findAdvertiseAddr()
		runtime.ReadMemStats(&after)
		require.NoError(t, err)
		require.Less(t, after.Mallocs-before.Mallocs, uint64(100*pairs))
	})
}

// The unit of a service can forbid the sockets with which addresses are listed (RestrictAddressFamilies).
func TestNodeMayNotListAddresses(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		configure(t, `
			link add eth0 type veth peer name eth1
			addr add 10.1.2.3/24 dev eth0
			link set eth0 up
			link set eth1 up
			route add default via 10.1.2.1`)
		refuse(t, unix.EAFNOSUPPORT, unix.SYS_SOCKET, unix.AF_NETLINK)
		_, err := ownAddrs()
		require.ErrorIs(t, err, unix.EAFNOSUPPORT)
		m, _ := networkNode(t, "a")
		require.Equal(t, "10.1.2.3", addrOf(m, "a"))
	})
}

// Debian writes the name of the machine into the hosts file with an address that only the machine
// itself can use.
func TestNodeWithTheNameOfItsMachine(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		hosts := t.TempDir() + "/hosts"
		require.NoError(t, os.WriteFile(hosts, []byte("127.0.0.1 localhost\n127.0.1.1 machine\n127.0.0.7 test\n"), 0o600))
		if err := syscall.Mount(hosts, "/etc/hosts", "", syscall.MS_BIND, ""); err != nil {
			t.Skip("no other hosts file: ", err)
		}
		at := func(bind string) string {
			m, _ := networkNode(t, bind, func(cfg *Config) { cfg.BindAddr, cfg.BindPort = bind, 0 })
			return addrOf(m, bind)
		}
		configure(t, "link set lo up")
		require.Equal(t, "127.0.1.1", at("machine"), "there is no other")
		configure(t, `
			link add eth0 type veth peer name eth1
			addr add 10.1.2.3/24 dev eth0
			link set eth0 up
			link set eth1 up`)
		require.Equal(t, "10.1.2.3", at("machine"))
		require.Equal(t, "127.0.0.1", at("localhost"))
		require.Equal(t, "127.0.0.7", at("test"), "somebody wanted that")
	})
}

// A node advertises no address at which nobody can reach it.
func TestAdvertiseAddrIsThatOfAMachine(t *testing.T) {
	for _, addr := range []string{
		"0.0.0.0", "::", "::ffff:0.0.0.0", "224.0.0.1", "ff02::1", "255.255.255.255", "127.255.255.255", "fe80::1", "[::]", " 0.0.0.0 ",
	} {
		lines := new(logLines)
		cfg := loopback("a")
		cfg.AdvertiseAddr, cfg.LogOutput = addr, lines
		m := createOnLoopback(t, cfg)
		require.True(t, m.LocalNode().Addr.Equal(net.IPv4(127, 0, 0, 1)), "%s: %v", addr, m.LocalNode().Addr)
		require.EqualValues(t, cfg.BindPort, m.LocalNode().Port)
		requireLen(t, lines.with("[WARN] memberlist: ", "AdvertiseAddr "+trimSpace(addr)), 1)
	}
	for _, addr := range []string{"10.1.2.255", "127.0.0.1", "fd00::1", "2001:db8::1"} {
		cfg := loopback("a")
		cfg.AdvertiseAddr = addr
		require.Equal(t, addr, addrOf(createOnLoopback(t, cfg), "a"))
	}
}

// A node that only asks others needs no address of its own, also on a machine that has only loopback.
func TestNodeWithoutAddressPingsOnAMachineWithoutNetwork(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		configure(t, "link set lo up")
		other := createOnLoopback(t, loopback("other"))
		asks, _ := networkNode(t, "asks", func(c *Config) {
			c.AdvertiseAddr, c.AdvertisePort = "0.0.0.0", 0
			c.Alive = aliveFunc(func(*Node) error { return errors.New("nobody is a member here") })
		})
		to, err := net.ResolveUDPAddr("udp", other.LocalNode().Address())
		require.NoError(t, err)
		_, err = asks.Ping("other", to)
		require.NoError(t, err)
	})
}
