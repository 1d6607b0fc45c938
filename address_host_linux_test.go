package memberlist

// This file tests the listing and ranking of real interface addresses, in network namespaces.

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// An IPv6 address cannot receive packets until it has passed duplicate address detection.
func TestAdvertiseTentativeAddressIsLastResort(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		advertised := func() string {
			ip, _ := findAdvertiseAddr()
			return ip.String()
		}
		runIPCommands(t, `
			link add eth0 type veth peer name eth1
			link set eth0 up
			addr add fd00:1::5/64 dev eth0`) // without a carrier, detection does not finish
		require.Equal(t, "fd00:1::5", advertised(), "a machine that is booting may have no other address")
		runIPCommands(t, "addr add 2600:1::5/64 dev eth0 nodad")
		require.Equal(t, "2600:1::5", advertised())
	})
}

func TestAdvertiseSkipsDuplicateAddress(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		runIPCommands(t, `
			link add eth0 type veth peer name eth1
			link set eth0 up
			link set eth1 up
			addr add fd00:1::5/64 dev eth1 nodad
			addr add fd00:1::5/64 dev eth0`)
		require.Eventually(t, func() bool {
			out, _ := exec.Command("ip", "addr", "show", "dev", "eth0").Output()
			return strings.Contains(string(out), "dadfailed")
		}, waitLimit, 100*time.Millisecond)
		runIPCommands(t, "addr del fd00:1::5/64 dev eth1")
		_, err := findAdvertiseAddr()
		require.ErrorIs(t, err, errNoAdvertiseAddr)
	})
}

// Desktops and many distributions use temporary IPv6 addresses, which last for a day and which the
// system prefers.
func TestAdvertiseSkipsTemporaryAddress(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		const settings = "/proc/sys/net/ipv6/conf/default/"
		skipIfUnavailable(t, "temporary IPv6 addresses", errors.Join(
			os.WriteFile(settings+"use_tempaddr", []byte("2"), 0),
			os.WriteFile(settings+"dad_transmits", []byte("0"), 0)))
		runIPCommands(t, `
			link add eth0 type veth peer name eth1
			link set eth0 up
			link set eth1 up
			addr add fd00:1::5/64 dev eth0 mngtmpaddr`)
		isTemporary := func(a interfaceAddr) bool { return a.temporary }
		isTentative := func(a interfaceAddr) bool { return a.tentative }
		require.Eventually(t, func() bool {
			own, err := interfaceAddrs()
			return err == nil && slices.ContainsFunc(own, isTemporary) && !slices.ContainsFunc(own, isTentative) &&
				sourceAddr(netip.MustParseAddrPort("[fd00:1::9]:9")).IsValid()
		}, waitLimit, 20*time.Millisecond)
		m, _ := startWildcardNode(t, "a")
		require.Equal(t, "fd00:1::5", memberIP(m, "a"))
	})
}

// A container host has thousands of interfaces. Querying the system for the addresses of each one
// separately takes minutes.
func TestAdvertiseScalesToManyInterfaces(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		const pairs = 100
		var commands strings.Builder
		for i := range pairs {
			fmt.Fprintf(&commands,
				"link add a%[1]d type veth peer name b%[1]d\naddr add 172.16.%[1]d.1/16 dev a%[1]d\nlink set a%[1]d up\n", i)
		}
		runIPCommands(t, commands.String())
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := findAdvertiseAddr()
		runtime.ReadMemStats(&after)
		require.NoError(t, err)
		require.Less(t, after.Mallocs-before.Mallocs, uint64(100*pairs))
	})
}

// The kernel may mark any message of an interrupted dump, including the one that ends it.
func TestNetlinkDumpIsRepeatedIfInterrupted(t *testing.T) {
	table := func(addrFlags, doneFlags uint16) []byte {
		b, err := binary.Append(nil, binary.NativeEndian, []unix.NlMsghdr{
			{Len: unix.NLMSG_HDRLEN, Type: unix.RTM_NEWADDR, Flags: unix.NLM_F_MULTI | addrFlags},
			{Len: unix.NLMSG_HDRLEN, Type: unix.NLMSG_DONE, Flags: unix.NLM_F_MULTI | doneFlags},
		})
		require.NoError(t, err)
		return b
	}
	complete, marked, markedAtEnd := table(0, 0), table(unix.NLM_F_DUMP_INTR, 0), table(0, unix.NLM_F_DUMP_INTR)
	for name, test := range map[string]struct {
		dumps [][]byte
		want  error
	}{
		"complete":           {[][]byte{complete}, nil},
		"interrupted twice":  {[][]byte{marked, markedAtEnd, complete}, nil},
		"always interrupted": {slices.Repeat([][]byte{marked}, maxDumpAttempts), errDumpInterrupted},
	} {
		numDumps := 0
		messages, err := readNetlinkDump(func() ([]byte, error) {
			numDumps++
			return test.dumps[numDumps-1], nil
		})
		require.Equal(t, test.want, err, name)
		require.Equal(t, len(test.dumps), numDumps, name)
		requireLen(t, messages, 2, name)
	}
}

// A systemd unit can forbid the netlink sockets through which addresses are listed
// (RestrictAddressFamilies).
func TestAdvertiseWorksWithoutNetlink(t *testing.T) {
	if runtime.GOARCH == "386" || runtime.GOARCH == "s390x" {
		t.Skip("Go opens sockets with socketcall, whose arguments a seccomp filter cannot read")
	}
	inNetworkNamespace(t, func(t *testing.T) {
		runIPCommands(t, `
			link add eth0 type veth peer name eth1
			addr add 10.1.2.3/24 dev eth0
			link set eth0 up
			link set eth1 up
			route add default via 10.1.2.1`)
		denySyscallWithArg(t, unix.EAFNOSUPPORT, unix.SYS_SOCKET, unix.AF_NETLINK)
		_, err := interfaceAddrs()
		require.ErrorIs(t, err, unix.EAFNOSUPPORT)
		m, _ := startWildcardNode(t, "a")
		require.Equal(t, "10.1.2.3", memberIP(m, "a"))
	})
}

// A node does not advertise an address at which no peer could reach it.
func TestAdvertiseIgnoresUnreachableAddresses(t *testing.T) {
	for _, addr := range []string{
		"0.0.0.0", "::", "::ffff:0.0.0.0", "224.0.0.1", "ff02::1",
		"255.255.255.255", "127.255.255.255", "fe80::1", "[::]", " 0.0.0.0 ",
	} {
		lines := new(logBuffer)
		cfg := loopbackConfig("a")
		cfg.AdvertiseAddr, cfg.LogOutput = addr, lines
		m := createOnLoopback(t, cfg)
		require.True(t, m.LocalNode().Addr.Equal(net.IPv4(127, 0, 0, 1)), "%s: %v", addr, m.LocalNode().Addr)
		require.EqualValues(t, cfg.BindPort, m.LocalNode().Port)
		requireLen(t, lines.containing("[WARN] memberlist: ", "AdvertiseAddr "+trimSpace(addr)), 1)
	}
	for _, addr := range []string{"10.1.2.255", "127.0.0.1", "fd00::1", "2001:db8::1"} {
		cfg := loopbackConfig("a")
		cfg.AdvertiseAddr = addr
		require.Equal(t, addr, memberIP(createOnLoopback(t, cfg), "a"))
	}
}

// denySyscallWithArg makes a system call fail if its first argument has the given value.
func denySyscallWithArg(t *testing.T, errno unix.Errno, call, argument uint32) {
	t.Helper()
	const firstArgument = 16 // offset in struct seccomp_data, on a little-endian machine
	installSeccompFilter(t, []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: firstArgument},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: argument, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)},
	})
}
