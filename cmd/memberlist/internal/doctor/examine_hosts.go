package doctor

// This file handles given host names that have several addresses, such as that of a headless
// Service.

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// resolveGiven sets the IP addresses of an address from the command line, whose request has ended
// with list or with p.err.
func (e *examiner) resolveGiven(ctx context.Context, p *checkedNode, list *client.List) {
	_, p.addr, _ = client.ParseTarget(p.name)
	reached := e.client.ReachedAddr(p.addr)
	p.hostAddrs, _ = e.client.LookupAddrs(ctx, p.addr)
	p.chooseAddr(reached, list)
}

// chooseAddr sets p.addr to the one of p.hostAddrs that the request went to, so that the other
// checks judge the same node. However, a member that has an address of each family is known by
// only one of them, so the other family counts only if the list has a node there.
func (p *checkedNode) chooseAddr(reached string, list *client.List) {
	used := reached
	if failed := (*net.OpError)(nil); errors.As(p.err, &failed) && failed.Addr != nil {
		used = failed.Addr.String()
	}
	isListed := list != nil && list.HasNodeAt(used)
	for i, at := range p.hostAddrs {
		isKnownFamily := isListed || isSameFamily(at, p.hostAddrs[0])
		if i == 0 || (at.String() == used && isKnownFamily) {
			p.addr = at.String()
		}
	}
}

func isSameFamily(a, b netip.AddrPort) bool { return a.Addr().Is4() == b.Addr().Is4() }

// accountsFor reports whether the pass has checked an address, or has found a live member there. It
// does not count the response from a name with several addresses, which may be of either family.
func (r *passResult) accountsFor(at netip.AddrPort) bool {
	addr := at.String()
	return hasLiveMemberAt(addr, r.seeds) ||
		slices.ContainsFunc(r.nodes, func(p *checkedNode) bool { return p.addr == addr }) ||
		slices.ContainsFunc(r.seeds, func(p *checkedNode) bool { return p.addr == addr && len(p.hostAddrs) <= 1 })
}

// findOutsiders returns the addresses of a given host name that the pass does not account for, in
// the family that the members use. A name that does not lead directly to a member, such as a load
// balancer's, has no outsiders, unless the pass has not found any member.
func (r *passResult) findOutsiders(given *checkedNode) (outsiders []string) {
	first := slices.IndexFunc(given.hostAddrs, func(at netip.AddrPort) bool {
		return r.numMembers == 0 || hasLiveMemberAt(at.String(), r.seeds)
	})
	if name, _ := client.SplitName(given.name); first < 0 || name != "" { // a node name stands for one node
		return nil
	}
	for _, at := range given.hostAddrs {
		if isSameFamily(at, given.hostAddrs[first]) && !r.accountsFor(at) {
			outsiders = append(outsiders, at.String())
		}
	}
	return outsiders
}

// addrsToAdd returns the outsiders of the names with the prefix dns+, which the second pass examines.
// The live members among the names' addresses are left to the sample.
func (r *passResult) addrsToAdd() (addrs []string) {
	for _, p := range r.given {
		if strings.HasPrefix(strings.ToLower(strings.TrimSpace(p.name)), "dns+") {
			outsiders := r.findOutsiders(p)
			addrs = append(addrs, outsiders[:min(len(outsiders), client.MaxNodesPerName)]...)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(addrs)))
}

// findSRVOutsiders returns up to client.MaxNodesPerName of the surplus targets for which the
// pass does not account at any address.
func (e *examiner) findSRVOutsiders(ctx context.Context, pass *passResult) (outsiders []string) {
	resolved := make([][]netip.AddrPort, len(e.Surplus))
	slots := make(chan struct{}, client.MaxNodesPerName)
	var lookups sync.WaitGroup
	for i, target := range e.Surplus {
		slots <- struct{}{}
		lookups.Go(func() {
			defer func() { <-slots }()
			_, addr, _ := client.ParseTarget(target)
			resolved[i], _ = e.client.LookupAddrs(ctx, addr) // the second pass reports an error
		})
	}
	lookups.Wait()
	for i, target := range e.Surplus {
		if len(outsiders) < client.MaxNodesPerName && !slices.ContainsFunc(resolved[i], pass.accountsFor) {
			outsiders = append(outsiders, target)
		}
	}
	return outsiders
}
