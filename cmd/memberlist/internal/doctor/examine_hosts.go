package doctor

// This file resolves given host names, which can have several addresses, as that of a headless
// Service does.

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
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

// findSRVOutsiders returns the surplus targets for which the pass does not account at any address.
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
		if !slices.ContainsFunc(resolved[i], pass.accountsFor) {
			outsiders = append(outsiders, target)
		}
	}
	return outsiders
}
