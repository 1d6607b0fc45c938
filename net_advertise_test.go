package memberlist

// This file tests how a node chooses its advertised address and when it changes it. The tests that
// need real interfaces and routes are in platform_linux_test.go.

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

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

// A new address is logged only if it is also announced to the other members.
func TestAdvertiseAddrDoesNotChangeAfterLeave(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		lines := new(logBuffer)
		m := newTestCluster(t).addNode("n1", func(cfg *Config) { cfg.LogOutput = lines })
		to := netip.MustParseAddrPort("10.9.9.9:1")
		m.announcer.changeAddr(to)
		m.announcer.changeAddr(to)
		require.NoError(t, m.Leave(time.Second))
		m.announcer.changeAddr(netip.MustParseAddrPort("10.9.9.8:1"))
		require.Equal(t, to, m.announcer.currentAddr())
		requireLen(t, lines.containing("Advertising the address"), 1)
	})
}

// A node that announces its leave on a stream does not wait for a reachability check, because it
// can no longer change its address.
func TestAdvertiseSkipsReachabilityCheckAfterLeave(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newTestCluster(t).addNode("n1")
		m.announcer.transport = wildcardBoundTransport{m.transport}
		require.NoError(t, m.Leave(time.Second))
		began := time.Now()
		m.announcer.reviseAddr(t.Context(), vpnConn{}, Address{Addr: "10.8.0.2:7946"})
		require.Zero(t, time.Since(began))
	})
}

// vpnConn is a stream whose local address differs from the node's advertised address.
type vpnConn struct{ net.Conn }

func (vpnConn) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 8, 0, 1), Port: 50000} }

func (vpnConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 8, 0, 2), Port: 7946} }

// wildcardBoundTransport is a transport that appears to be bound to all interfaces, so that the
// library chooses the node's address.
type wildcardBoundTransport struct{ nodeTransport }

func (wildcardBoundTransport) streamAddrs() []netip.AddrPort {
	return []netip.AddrPort{netip.MustParseAddrPort("[::]:7946")}
}

// A node that leaves and rejoins advertises the address that it had discovered, not the one with
// which it started.
func TestAdvertiseKeepsDiscoveredAddressOnRejoin(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		other, cfg := c.addNode("n1"), c.config("n2")
		a := useAdvertisingTransport(cfg)
		a.ip, a.port = net.IPv4(10, 9, 9, 9), 2
		m := c.start(cfg)
		m.announcer.transport = wildcardBoundTransport{m.transport}
		found := netip.MustParseAddrPort("127.0.0.1:2")
		m.announcer.changeAddr(found)
		require.NoError(t, m.Leave(time.Second))
		joinNode(t, m, other)
		require.Equal(t, found, m.announcer.currentAddr())
		require.Equal(t, "127.0.0.1:2", statusOf(other, "n2").Node.Address())
	})
}

// The evidence for a new address arrives during the Join, while the node is still in the left
// state.
func TestAdvertiseAddrMayChangeDuringRejoin(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		other, m := c.addNode("n1"), c.addNode("n2")
		require.NoError(t, m.Leave(time.Second))
		c.network.SetLatency(100*time.Millisecond, 0)
		time.AfterFunc(time.Millisecond, func() { m.announcer.changeAddr(netip.MustParseAddrPort("10.9.9.9:2")) })
		joinNode(t, m, other)
		require.Equal(t, "10.9.9.9:2", other.Member("n2").Address())
		require.Equal(t, "10.9.9.9:2", m.Member("n2").Address())
	})
}

// An address that consists of white space, as may result from an unset variable, counts as unset,
// so the library chooses one.
func TestAdvertiseBlankAddrIsAutoDetected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newTestCluster(t).addNode("n1", func(cfg *Config) { cfg.AdvertiseAddr = " " })
		m.announcer.transport = wildcardBoundTransport{m.transport}
		require.True(t, m.announcer.isAddrAutoDetected())
	})
}

// If the address changes while UpdateNode is fetching metadata from the delegate, the node keeps
// the new address.
func TestUpdateNodeDoesNotUndoAddressChange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var m *Memberlist
		to := netip.MustParseAddrPort("10.9.9.9:1")
		m = newTestCluster(t).addNode("n1", func(cfg *Config) {
			cfg.Delegate = &hookDelegate{meta: func() []byte {
				if m != nil {
					m.announcer.changeAddr(to)
				}
				return nil
			}}
		})
		require.NoError(t, m.UpdateNode(0))
		require.Equal(t, to, m.announcer.currentAddr())
	})
}

// A temporary address is replaced with a stable one if its subnet has one.
func TestAdvertisePrefersStableAddress(t *testing.T) {
	own := []interfaceAddr{
		{Prefix: netip.MustParsePrefix("fd00:1::a/64"), temporary: true},
		{Prefix: netip.MustParsePrefix("fd00:2::5/64")},
		{Prefix: netip.MustParsePrefix("fd00:1::5/64")},
		{Prefix: netip.MustParsePrefix("fd00:3::a/64"), temporary: true},
	}
	for addr, want := range map[string]string{
		"fd00:1::a": "fd00:1::5", "fd00:1::5": "fd00:1::5", "fd00:3::a": "fd00:3::a", "10.0.0.5": "10.0.0.5",
	} {
		require.Equal(t, want, stableAddr(own, netip.MustParseAddr(addr)).String())
	}
}

// ackRoutingTransport is a transport that lets a test decide, for each address of another node,
// whether and when a packet is delivered.
type ackRoutingTransport struct {
	*MockTransport
	route func(addr string, deliver func())
	to    Address
}

func (r *ackRoutingTransport) WriteToAddress(b []byte, addr Address) (time.Time, error) {
	b = slices.Clone(b)
	r.route(addr.Addr, func() { _, _ = r.MockTransport.WriteToAddress(b, r.to) })
	return time.Now(), nil
}

// wouldChangeAddr reports whether a node finds evidence for changing from one address to a second
// one, when its peer's acks are delivered by route.
func wouldChangeAddr(t *testing.T, route func(toSecond bool, deliver func()), changes ...func(*Config)) bool {
	first, second := netip.MustParseAddrPort("10.0.0.5:1"), netip.MustParseAddrPort("10.8.0.1:1")
	c := newTestCluster(t)
	m := c.addNode("n1", changes...)
	other := c.addNode("n2", func(cfg *Config) {
		cfg.Transport = &ackRoutingTransport{cfg.Transport.(*MockTransport), func(addr string, deliver func()) {
			route(addr == second.String(), deliver)
		}, m.LocalNode().FullAddress()}
	})
	defer time.Sleep(time.Second) // let packets in flight arrive
	return m.announcer.isReachableOnlyAt(t.Context(), second, first, other.LocalNode().FullAddress())
}

// A lost or late ack does not prove that an address is unreachable. With TLS, the ack to the first
// address needs a new connection.
func TestAdvertiseKeepsAddressDespiteLateAck(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		firstAfter := func(lost int32) func(bool, func()) {
			var sent atomic.Int32
			return func(toSecond bool, deliver func()) {
				if toSecond || sent.Add(1) > lost {
					deliver()
				}
			}
		}
		require.True(t, wouldChangeAddr(t, firstAfter(1000)))
		require.False(t, wouldChangeAddr(t, firstAfter(4)))
		require.False(t, wouldChangeAddr(t, func(toSecond bool, deliver func()) {
			time.AfterFunc(map[bool]time.Duration{true: 400 * time.Millisecond, false: 700 * time.Millisecond}[toSecond], deliver)
		}))
	})
}

// The peer at the other end of the stream is waiting for its response during the check, and waits
// only for TCPTimeout.
func TestAdvertiseReachabilityCheckFitsTCPTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var waited atomic.Int64
		began := time.Now()
		wouldChangeAddr(t, func(bool, func()) { waited.Store(int64(time.Since(began))) }, func(cfg *Config) {
			cfg.ProbeInterval, cfg.ProbeTimeout, cfg.TCPTimeout = 5*time.Second, 3*time.Second, 2*time.Second
		})
		require.Positive(t, waited.Load())
		require.Less(t, time.Duration(waited.Load()), time.Second)
	})
}
