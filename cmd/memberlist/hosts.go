package main

// This file handles host names that have several addresses, such as that of a headless Service.

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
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

// sameNodeDialer makes the connections to a host name go to the IP address that the name has led to
// before, because a name server may rotate the addresses between the requests of one command.
type sameNodeDialer struct {
	dialAny dialer
	// isStrict forbids trying the name's other addresses once that address has become unreachable.
	isStrict     bool
	reachedAddrs sync.Map // the IP address and port, by host name and port
}

// reached returns the address that addr has led to, or addr itself if it has not led to any.
func (d *sameNodeDialer) reached(addr string) string {
	if at, ok := d.reachedAddrs.Load(addr); ok {
		return at.(string)
	}
	return addr
}

func (d *sameNodeDialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	if _, err := netip.ParseAddrPort(addr); err == nil {
		return d.dialAny(ctx, addr)
	}
	switch at := d.reached(addr); {
	case at == addr:
	case d.isStrict:
		return d.dialAny(ctx, at)
	default:
		deadline, _ := ctx.Deadline() // every request has one
		firstHalf, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
		if conn, err := d.dialAny(firstHalf, at); err == nil {
			return conn, nil
		}
	}
	conn, err := d.dialAny(ctx, addr)
	if err == nil {
		d.reachedAddrs.Store(addr, conn.RemoteAddr().String())
	}
	return conn, err
}
