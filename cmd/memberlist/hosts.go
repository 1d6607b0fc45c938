package main

// This file handles host names that have several addresses, such as that of a headless Service.

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// maxOutsiders limits the addresses of one name that doctor adds, so that they leave room in the
// sample. A note names the others.
const maxOutsiders = 8

// lookupAddrs returns the addresses of "host:port", with the IPv4 addresses first.
func (c *command) lookupAddrs(ctx context.Context, addr string) ([]netip.AddrPort, error) {
	host, port, _ := net.SplitHostPort(addr)
	ips, err := c.resolver.LookupIPAddr(ctx, host)
	var addrs []netip.AddrPort
	for _, ip := range ips {
		at, err := netip.ParseAddrPort(net.JoinHostPort(ip.String(), port))
		if err == nil && !slices.Contains(addrs, at) {
			addrs = append(addrs, at)
		}
	}
	slices.SortStableFunc(addrs, func(a, b netip.AddrPort) int { return a.Addr().BitLen() - b.Addr().BitLen() })
	return addrs, err
}

// findOutsiders returns one address of a seed's host name that belongs to a live member, and the
// name's addresses of the same family that the pass has not accounted for. A name that does not
// lead directly to a member, such as a load balancer's, has no outsiders.
func (r *passResult) findOutsiders(seed *checkedNode) (member string, outsiders []string) {
	isMember := func(at netip.AddrPort) bool { return hasLiveMemberAt(at.String(), r.seeds) }
	first := slices.IndexFunc(seed.hostAddrs, isMember)
	if name, _ := splitName(seed.Name); first < 0 || name != "" { // a node name stands for one node
		return "", nil
	}
	checked := slices.Concat(r.nodes, r.seeds)
	for _, at := range seed.hostAddrs {
		isChecked := slices.ContainsFunc(checked, func(p *checkedNode) bool {
			return p.Addr == at.String() && len(p.hostAddrs) <= 1 // a name may have led to any of its addresses
		})
		if at.Addr().Is4() == seed.hostAddrs[first].Addr().Is4() && !isChecked && !isMember(at) {
			outsiders = append(outsiders, at.String())
		}
	}
	return seed.hostAddrs[first].String(), outsiders
}

// addrsToAdd returns the addresses that the second pass needs because of names with the prefix dns+.
// It omits most members' addresses, which would crowd the dead members out of the sample. One of
// them is needed, because the name may lead to an outsider next time.
func (r *passResult) addrsToAdd() (addrs []string) {
	for _, seed := range r.seeds {
		hasPrefix := strings.HasPrefix(strings.ToLower(strings.TrimSpace(seed.Name)), "dns+")
		if member, outsiders := r.findOutsiders(seed); hasPrefix && len(outsiders) > 0 {
			addrs = slices.Concat(addrs, []string{member}, outsiders[:min(len(outsiders), maxOutsiders)])
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(addrs)))
}

// outsidersNote returns a note about the first given host name that has outsiders, or "" if there
// is none.
func outsidersNote(pass *passResult) string {
	for _, seed := range pass.seeds {
		if _, outsiders := pass.findOutsiders(seed); len(outsiders) > 0 {
			return fmt.Sprintf(inflect("%s also has the {address|addresses} %s, where no live member is listed. "+
				"If a node should run there, add {that address|those addresses} to this command.", outsiders), seed.Name, joinNames(outsiders))
		}
	}
	return ""
}

// dialOnly returns a dialer that connects to at, whatever address it is given.
func dialOnly(dial dialer, at string) dialer {
	return func(ctx context.Context, _ string) (net.Conn, error) { return dial(ctx, at) }
}

// dialSameNode returns a dialer whose connections all go to the IP address that its first
// connection has reached. It is not safe for concurrent use.
func dialSameNode(dial dialer) dialer {
	var reached string
	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, cmp.Or(reached, addr))
		if err == nil {
			reached = conn.RemoteAddr().String()
		}
		return conn, err
	}
}
