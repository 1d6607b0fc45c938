package doctor

// This file finds the addresses of a given host name at which no member is listed.

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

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
		// If no member is listed, nothing else accounts for the address that has returned the list.
		isOwn := r.numMembers == 0 && given.list != nil && at.String() == given.addr
		if isSameFamily(at, given.hostAddrs[first]) && !isOwn && !r.accountsFor(at) {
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

func isSameFamily(a, b netip.AddrPort) bool { return a.Addr().Is4() == b.Addr().Is4() }
