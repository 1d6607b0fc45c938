package memberlist

// This file tests the ranking of the host's interface addresses.

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// An address is public if it is outside the special-purpose blocks of RFC 6890. The table has
// addresses inside each block, mostly the first and the last, and neighboring addresses outside it.
func TestAdvertisePrivateAddressBlocks(t *testing.T) {
	for addr, private := range map[string]bool{
		"0.0.0.0": true, "0.255.255.255": true, "1.0.0.0": false,
		"9.255.255.255": false, "10.0.0.0": true, "10.255.255.255": true, "11.0.0.0": false,
		"100.63.255.255": false, "100.64.0.0": true, "100.127.255.255": true, "100.128.0.0": false,
		"126.255.255.255": false, "127.0.0.1": true, "128.0.0.0": false,
		"169.253.255.255": false, "169.254.0.0": true, "169.255.0.0": false,
		"172.15.255.255": false, "172.16.0.0": true, "172.31.255.255": true, "172.32.0.0": false,
		"191.255.255.255": false, "192.0.0.0": true, "192.0.1.0": false,
		"192.0.2.1": true, "192.0.3.0": false,
		"192.88.99.1": true, "192.88.100.0": false,
		"192.167.255.255": false, "192.168.0.0": true, "192.168.255.255": true, "192.169.0.0": false,
		"198.17.255.255": false, "198.18.0.0": true, "198.19.255.255": true, "198.20.0.0": false,
		"198.51.100.7": true, "198.51.101.0": false,
		"203.0.113.7": true, "203.0.114.0": false,
		"8.8.8.8": false, "224.0.0.1": false,
		"239.255.255.255": false, "240.0.0.0": true, "255.255.255.255": true,

		"::": true, "::1": true, "::2": false,
		"64:ff9b::808:808": true, "64:ff9b:0:0:0:1::": false,
		"100::1": true, "100:0:0:1::": false,
		"2000::1": false, "2001::1": true, "2001:1ff::1": true, "2001:200::1": false,
		"2001:db8::1": true, "2001:db9::1": false,
		"2002::1": true, "2003::1": false,
		"fbff::1": false, "fc00::1": true, "fdff::1": true, "fe00::1": false,
		"fe80::1": true, "fe80::1%eth0": true, "febf::1": true, "fec0::1": false,
		"2a00::1": false, "ff02::1": false,

		"::ffff:10.0.0.1": true, "::ffff:8.8.8.8": false,
	} {
		require.Equal(t, private, isPrivate(netip.MustParseAddr(addr)), addr)
	}
}

// The table covers both the address that hashicorp/memberlist v0.7.0 chooses and the address that
// is chosen where v0.7.0 finds none.
func TestAdvertiseAddrPreferenceOrder(t *testing.T) {
	// These prefixes mark an address on an interface with a default route, and a temporary address.
	const routed, temporary = "+", "~"
	for name, test := range map[string]struct {
		addrs []string
		want  string // empty if no address is usable
	}{
		"private on the default route":         {[]string{"127.0.0.1", "+10.0.0.5"}, "10.0.0.5"},
		"first of several":                     {[]string{"+192.168.1.2", "+10.0.0.5", "+172.16.0.1"}, "192.168.1.2"},
		"largest subnet":                       {[]string{"+10.0.0.9/32", "+10.0.0.5/24", "+10.0.0.6/24"}, "10.0.0.5"},
		"IPv4 before a larger subnet":          {[]string{"+fd00::5/48", "+10.0.0.5/32"}, "10.0.0.5"},
		"default route before list order":      {[]string{"172.17.0.1", "+10.0.0.5"}, "10.0.0.5"},
		"IPv4 before IPv6":                     {[]string{"+fd00::5", "+10.0.0.5"}, "10.0.0.5"},
		"private before public":                {[]string{"+8.8.4.4", "+2a00::5", "+10.0.0.5"}, "10.0.0.5"},
		"unique local before public":           {[]string{"+8.8.4.4", "+fd00::5"}, "fd00::5"},
		"public only":                          {[]string{"127.0.0.1", "::1", "+8.8.4.4", "+fe80::1"}, "8.8.4.4"},
		"public IPv4 before public IPv6":       {[]string{"+2a00::5", "+8.8.4.4"}, "8.8.4.4"},
		"IPv6 only":                            {[]string{"127.0.0.1", "::1", "+fe80::1", "+2a00::5", "+2a00::6"}, "2a00::5"},
		"private on another interface":         {[]string{"+8.8.4.4", "+2a00::5", "10.0.0.5"}, "10.0.0.5"},
		"first address of a VPN":               {[]string{"+8.8.4.4", "10.8.0.1"}, "10.8.0.1"},
		"private before Docker":                {[]string{"+8.8.4.4", "172.17.0.1/16", "172.20.0.5"}, "172.20.0.5"},
		"IPv4 before routed IPv6":              {[]string{"+fd00::5", "10.0.0.5"}, "10.0.0.5"},
		"routed IPv6 before other IPv6":        {[]string{"fd00:1::5", "+fd00::5"}, "fd00::5"},
		"routed public IPv4 before Docker":     {[]string{"172.17.0.1", "+8.8.4.4"}, "8.8.4.4"},
		"routed public IPv6 before Docker":     {[]string{"172.17.0.1", "+2a00::5"}, "2a00::5"},
		"no default route, private":            {[]string{"127.0.0.1", "10.0.0.5"}, "10.0.0.5"},
		"no default route, private and public": {[]string{"8.8.4.4", "10.0.0.5"}, "10.0.0.5"},
		"no default route, IPv6":               {[]string{"fe80::1", "2a00::5"}, "2a00::5"},
		"documentation addresses are usable":   {[]string{"+192.0.2.2"}, "192.0.2.2"},
		"loopback":                             {[]string{"127.0.0.1", "::1"}, ""},
		"link local":                           {[]string{"+169.254.1.1", "+fe80::1"}, ""},
		"multicast and unspecified":            {[]string{"+224.0.0.1", "+ff02::1", "0.0.0.0", "::"}, ""},
		"limited broadcast":                    {[]string{"+255.255.255.255"}, ""},
		"stable before temporary":              {[]string{"+~fd00::a", "+fd00::5", "+~fd00::b"}, "fd00::5"},
		"stable public before temporary":       {[]string{"+~fd00::a", "+2a00::5"}, "2a00::5"},
		"routed temporary before Docker":       {[]string{"172.17.0.1", "+~2a00::a"}, "2a00::a"},
		"no addresses":                         {nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var own []interfaceAddr
			var sources []netip.Addr
			for _, a := range test.addrs {
				a, isRouted := strings.CutPrefix(a, routed)
				a, isTemporary := strings.CutPrefix(a, temporary)
				if !strings.Contains(a, "/") {
					a += "/24"
				}
				address := interfaceAddr{Prefix: netip.MustParsePrefix(a), temporary: isTemporary}
				if isRouted {
					address.ifIndex = 1
					// One source address is enough to show that the interface has the default
					// route.
					sources = append(sources[:0], address.Addr())
				}
				own = append(own, address)
			}
			got := bestAdvertiseAddr(own, sources)
			require.Equal(t, test.want != "", got.IsValid())
			if got.IsValid() {
				require.Equal(t, netip.MustParseAddr(test.want), got)
			}
		})
	}
}

func TestAdvertiseSourceAddrOfLoopback(t *testing.T) {
	require.Equal(t, netip.MustParseAddr("127.0.0.1"), sourceAddr(netip.MustParseAddrPort("127.0.0.1:9")))
	require.False(t, sourceAddr(netip.MustParseAddrPort("[::1]:9")).Is4(), "want ::1, or no address without IPv6")
}

// The test machine's addresses are unknown, but it always has the loopback interface.
func TestAdvertiseAddrComesFromInterfaces(t *testing.T) {
	own, err := interfaceAddrs()
	require.NoError(t, err)
	require.Contains(t, own, interfaceAddr{Prefix: netip.MustParsePrefix("127.0.0.1/8"), ifIndex: 1})
	found, err := findAdvertiseAddr()
	if !bestAdvertiseAddr(own, nil).IsValid() {
		require.EqualError(t, err, "no private IP address found, and explicit IP not provided")
		return
	}
	require.NoError(t, err)
	requireLen(t, found, net.IPv6len, "W72: want the 16-byte form for a detected address")
	require.True(t, hasUsableAddr(own, addrPortOf(found, 0).Addr()))
}

// A list can lack an address that the host still has, if another address is removed meanwhile.
func TestAdvertisedAddressIsRemovedOnlyIfTwoListsLackIt(t *testing.T) {
	addr := netip.MustParseAddr("fd00:1::1")
	type result struct {
		own []interfaceAddr
		err error
	}
	present := result{own: []interfaceAddr{{Prefix: netip.PrefixFrom(addr, 64)}}}
	missing, failed := result{}, result{err: errors.New("interrupted")}
	for name, test := range map[string]struct {
		lists     []result
		isRemoved bool
	}{
		"present":            {[]result{present}, false},
		"skipped once":       {[]result{missing, present}, false},
		"first list failed":  {[]result{failed, missing}, false},
		"second list failed": {[]result{missing, failed}, false},
		"removed":            {[]result{missing, missing}, true},
	} {
		list := func() ([]interfaceAddr, error) {
			next := test.lists[0]
			test.lists = test.lists[1:]
			return next.own, next.err
		}
		require.Equal(t, test.isRemoved, isAddrRemoved(addr, list), name)
	}
}
