package memberlist

// This file finds the local host's addresses. It resolves the configured ones, and ranks those of
// the network interfaces for a node that listens on all of them and has to advertise one.

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
)

// errNoAdvertiseAddr has the same text as in hashicorp/memberlist v0.7.0. It keeps the word
// "private", although any usable address would do, because applications match on the text.
var errNoAdvertiseAddr = errors.New("no private IP address found, and explicit IP not provided")

// findAdvertiseAddr returns the host's address that peers are most likely to reach. The result is
// in 16-byte form even for IPv4 (W72).
func findAdvertiseAddr() (net.IP, error) {
	// These targets are reserved for documentation, so no host has them, and they are routed
	// through the default route if there is one.
	var routed []netip.Addr
	for _, target := range []string{"203.0.113.1:9", "[2001:db8::1]:9"} {
		if source := sourceAddr(netip.MustParseAddrPort(target)); source.IsValid() {
			routed = append(routed, source)
		}
	}
	own, err := interfaceAddrs()
	if err != nil { // a sandbox may forbid listing the addresses, or the list may be incomplete
		err = fmt.Errorf("failed to list the addresses of this machine: %w", err)
		for _, source := range routed {
			if !slices.ContainsFunc(own, func(a interfaceAddr) bool { return a.Addr() == source }) {
				own = append(own, interfaceAddr{Prefix: netip.PrefixFrom(source, source.BitLen())})
			}
		}
	}
	chosen := bestAdvertiseAddr(own, routed)
	if !chosen.IsValid() {
		return nil, cmp.Or(err, errNoAdvertiseAddr)
	}
	b := chosen.As16()
	return b[:], nil
}

// dockerBlock contains the networks that Docker creates. The host takes the first address of each
// network, so all Docker hosts have the same addresses there.
var dockerBlock = netip.MustParsePrefix("172.16.0.0/12")

// bestAdvertiseAddr returns the address in own that is best for peers to use, or the zero Addr if
// there is none. routed lists the source addresses of the default routes.
//
// As in hashicorp/memberlist v0.7.0, private addresses are preferred: first those on the interface
// with the IPv4 default route, then IPv4 over IPv6. A Docker bridge does not count among them if
// there is a default route. Failing that, any usable address is chosen, preferably one on an
// interface with a default route, and preferably IPv4. A tentative address is the last resort, for
// a host that is still booting.
//
// Ties go to the address with the largest subnet, and then to the first in the list. An address
// that is alone in its subnet (/32) is often a virtual IP that can move to another host.
func bestAdvertiseAddr(own []interfaceAddr, routed []netip.Addr) (best netip.Addr) {
	routedIfs := make(map[int]bool)
	routedIfs4 := make(map[int]bool)
	for _, a := range own {
		if slices.Contains(routed, a.Addr()) {
			routedIfs[a.ifIndex] = true
			routedIfs4[a.ifIndex] = routedIfs4[a.ifIndex] || a.Addr().Is4()
		}
	}
	bestRank := math.MaxInt
	for _, a := range own {
		rank := a.Bits()
		is6 := a.Addr().Is6()
		private := isPrivate(a.Addr())
		isBridge := len(routed) > 0 && !routedIfs[a.ifIndex] &&
			dockerBlock.Contains(a.Addr()) && a.Addr().Prev() == a.Masked().Addr()
		preferred := private && !a.temporary && !isBridge
		for i, worse := range []bool{
			is6, !private, a.temporary, !routedIfs[a.ifIndex],
			preferred && is6, preferred && !routedIfs4[a.ifIndex], !preferred, a.tentative,
		} {
			if worse {
				rank += 256 << i
			}
		}
		// Peers cannot use loopback, link-local or multicast addresses.
		if a.Addr().IsGlobalUnicast() && rank < bestRank {
			best, bestRank = a.Addr(), rank
		}
	}
	return best
}

// sourceAddr returns the local address from which packets to target would be sent, or the zero Addr
// if there is no route. It does not send anything: on every platform, connecting a UDP socket only
// looks up the route.
func sourceAddr(target netip.AddrPort) netip.Addr {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(target))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return addrPortFrom(conn.LocalAddr()).Addr().WithZone("")
}

// interfaceAddr is an address of a network interface that is up, with its prefix length.
type interfaceAddr struct {
	netip.Prefix
	ifIndex   int  // index of the interface
	temporary bool // the address will expire, like an IPv6 temporary address (RFC 8981)
	tentative bool // not usable until duplicate address detection completes (RFC 4862)
}

// hasUsableAddr reports whether own contains addr and the address is ready for use.
func hasUsableAddr(own []interfaceAddr, addr netip.Addr) bool {
	return slices.ContainsFunc(own, func(a interfaceAddr) bool { return a.Addr() == addr && !a.tentative })
}

// isAddrRemoved reports whether the host no longer has addr in a usable state. list returns the
// host's addresses, like interfaceAddrs. An address that a list lacks may only have been skipped,
// because another address or interface was removed at that moment, and the system does not always
// report that. The address therefore has to be missing from two lists in a row.
func isAddrRemoved(addr netip.Addr, list func() ([]interfaceAddr, error)) bool {
	for range 2 {
		if own, err := list(); err != nil || hasUsableAddr(own, addr) {
			return false
		}
	}
	return true
}

// stableAddr returns a permanent address in the same subnet if addr is temporary and own contains
// one. Otherwise it returns addr.
func stableAddr(own []interfaceAddr, addr netip.Addr) netip.Addr {
	i := slices.IndexFunc(own, func(a interfaceAddr) bool { return a.Addr() == addr && a.temporary })
	for _, a := range own {
		if i >= 0 && !a.temporary && !a.tentative && a.Masked() == own[i].Masked() {
			return a.Addr()
		}
	}
	return addr
}

// specialBlocks lists the special-purpose address blocks of RFC 6890, sections 2.2.2 and 2.2.3, for
// which netip.Addr has no predicate.
var specialBlocks = [...]netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"),       // "this host on this network"
	netip.MustParsePrefix("100.64.0.0/10"),   // shared address space
	netip.MustParsePrefix("192.0.0.0/24"),    // IETF protocol assignments, DS-Lite
	netip.MustParsePrefix("192.0.2.0/24"),    // TEST-NET-1
	netip.MustParsePrefix("192.88.99.0/24"),  // 6to4 relay anycast
	netip.MustParsePrefix("198.18.0.0/15"),   // benchmarking
	netip.MustParsePrefix("198.51.100.0/24"), // TEST-NET-2
	netip.MustParsePrefix("203.0.113.0/24"),  // TEST-NET-3
	netip.MustParsePrefix("240.0.0.0/4"),     // reserved, limited broadcast
	netip.MustParsePrefix("64:ff9b::/96"),    // IPv4-IPv6 translation
	netip.MustParsePrefix("100::/64"),        // discard only
	netip.MustParsePrefix("2001::/23"),       // IETF protocol assignments, including Teredo
	netip.MustParsePrefix("2001:db8::/32"),   // documentation
	netip.MustParsePrefix("2002::/16"),       // 6to4
}

// isPrivate reports whether addr is in one of the special-purpose blocks of RFC 6890. All other
// addresses count as public.
func isPrivate(addr netip.Addr) bool {
	addr = addr.Unmap().WithZone("")
	return addr.IsPrivate() || addr.IsLoopback() || addr.IsLinkLocalUnicast() || addr.IsUnspecified() ||
		slices.ContainsFunc(specialBlocks[:], func(block netip.Prefix) bool { return block.Contains(addr) })
}

// resolveBindIP parses the bind address addr, which may be enclosed in brackets. The zero Addr
// means all interfaces. A host name is resolved, unlike in hashicorp/memberlist v0.7.0, where a
// host name means all interfaces and a node bound to "localhost" is therefore open to all networks.
func resolveBindIP(addr string, log *logger) (netip.Addr, error) {
	addr = trimSpace(addr)
	if addr == "" {
		return netip.Addr{}, nil
	}
	ip, routable, err := resolveHostIP(addr, "BindPort")
	if err != nil {
		return netip.Addr{}, fmt.Errorf(
			"bind address %q %w: use an IP address, or leave it empty for all interfaces", addr, err)
	}
	if routable != nil {
		log.write(bindAddrIgnored, addr, ip.String(), routable.String())
		return netip.Addr{}, nil
	}
	return ip, nil
}

// resolveHostIP parses an address setting, which is either an IP address, optionally in brackets,
// or a host name. portField names the setting for the port, for use in an error message. If peers
// could not reach the resolved address but could reach another address of this host, routable is
// that address.
func resolveHostIP(addr, portField string) (ip netip.Addr, routable net.IP, err error) {
	literal := addr
	if strings.HasPrefix(addr, "[") && strings.HasSuffix(addr, "]") {
		literal = addr[1 : len(addr)-1]
	}
	if ip, err := netip.ParseAddr(literal); err == nil {
		return ip.Unmap(), nil, nil
	}
	if char := suspiciousChar(addr); char != "" {
		return ip, nil, fmt.Errorf("has %s", char)
	}
	if _, _, err := net.SplitHostPort(addr); err == nil {
		return ip, nil, fmt.Errorf("has a port, which belongs in %s", portField)
	}
	resolved, err := net.ResolveIPAddr("ip", addr) // prefers an IPv4 address
	if err != nil {
		return ip, nil, fmt.Errorf("is not an IP address or a known host name (%w)", err)
	}
	ip, _ = netip.AddrFromSlice(resolved.IP)
	ip = ip.Unmap().WithZone(resolved.Zone)
	if isLoopbackHostname(addr, ip) {
		routable, _ = findAdvertiseAddr()
	}
	return ip, routable, nil
}

// isLoopbackHostname reports whether host, which resolved to ip, is the local host's own name and
// is mapped only to a loopback address in the hosts file. Debian uses 127.0.1.1 for this.
func isLoopbackHostname(host string, ip netip.Addr) bool {
	if ip == netip.AddrFrom4([4]byte{127, 0, 1, 1}) {
		return true
	}
	hostname, _ := os.Hostname()
	hostname, _, _ = strings.Cut(hostname, ".")
	host, _, _ = strings.Cut(host, ".")
	return ip.IsLoopback() && strings.EqualFold(host, hostname) && !strings.EqualFold(host, "localhost")
}
