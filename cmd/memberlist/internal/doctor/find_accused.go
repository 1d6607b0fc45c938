package doctor

// This file finds the members that respond to this host, but that other members have lost.

import (
	"net/netip"
	"slices"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// rejoinAdvice follows the advice to repair the network between two sides of a cluster.
const rejoinAdvice = "If they have not merged a few minutes after the repair, " +
	"have a node on one side call Join with an address on the other."

// findAccused finds those of the healthy members that some of the nodes list as suspect or dead.
// Members with the same accusers share a finding, and so do two groups that accuse each other.
func findAccused(healthy []string, nodes []*checkedNode) (findings []finding) {
	all := make(groups)
	for _, name := range healthy {
		if by := accusers(name, nodes); len(by) > 0 {
			all.add(name, by)
		}
	}
	for _, g := range all.sorted() {
		accused := text.JoinNames(g.names)
		by := text.JoinNames(g.by)
		f := finding{Kind: findingAccused, Nodes: g.names}
		f.Text = accused + text.Inflect(" {is|are} reachable from this host, but ", g.names) +
			by + text.Inflect(" {lists|list} ", g.by) + text.Inflect("{it|them} as dead or suspect.", g.names)
		isMutual := all.isMutual(g)
		switch {
		case familiesDiffer(g.names, g.by, nodes):
			f.Text += " One side advertises IPv4 addresses and the other IPv6."
			f.Advice = "Every node must be able to reach every advertised address. " +
				"If " + by + " cannot, set Config.AdvertiseAddr on " + accused + ". " +
				"Otherwise check for packet loss and a lack of CPU time."
		case isMutual && g.names[0] >= g.by[0]:
			continue // the other side's group has the finding
		case isMutual:
			f.Nodes = slices.Concat(g.names, g.by)
			f.Text = "The cluster is partitioned, with " + accused + " on one side and " + by + " on the other. " +
				"All are reachable from this host, but each side lists the other as dead or suspect."
			f.Advice = "Check the firewalls, routes and switches between the two sides. " + rejoinAdvice +
				" Heavy packet loss or slow hosts can have the same effect."
		case areAccusedElsewhere(g.names, nodes):
			f.Text += text.Inflect(" {That entry has a former address|Those entries have former addresses}.", g.names)
			f.Advice = "Check the firewalls and routes between these nodes. " +
				"If " + by + text.Inflect(" {runs|run} hashicorp/memberlist, ", g.by) +
				"wait first: by default, it rejects a new address for at least 30 s after the death."
		case len(g.by) == 1 && len(g.names) > 1:
			f.Advice = "No other examined member agrees, so check " + by + " first, " +
				"starting with its host's inbound and outbound firewall rules. " +
				"Otherwise suspect packet loss on its link, or a lack of CPU time."
		default:
			f.Advice = "Check the firewalls and routes between these nodes. " +
				"Otherwise suspect packet loss, or a lack of CPU time on " + accused + "."
		}
		findings = append(findings, f)
	}
	return findings
}

// familiesDiffer reports whether one set of members has only IPv4 addresses and the other only
// IPv6.
func familiesDiffer(some, others []string, nodes []*checkedNode) bool {
	families := func(names []string) (isOnlyV4, isOnlyV6 bool) {
		var hasV4, hasV6 bool
		for _, p := range nodes {
			if at, err := netip.ParseAddrPort(p.addr); err == nil && slices.Contains(names, p.node.Name) {
				isV4 := at.Addr().Unmap().Is4()
				hasV4 = hasV4 || isV4
				hasV6 = hasV6 || !isV4
			}
		}
		return hasV4 && !hasV6, hasV6 && !hasV4
	}
	someAreV4, someAreV6 := families(some)
	othersAreV4, othersAreV6 := families(others)
	return (someAreV4 && othersAreV6) || (someAreV6 && othersAreV4)
}

// areAccusedElsewhere reports whether every list that accuses one of the named members has it at
// an address other than the one at which it was checked.
func areAccusedElsewhere(names []string, nodes []*checkedNode) bool {
	for _, name := range names {
		i := slices.IndexFunc(nodes, func(p *checkedNode) bool { return p.node.Name == name })
		if i < 0 {
			return false
		}
		for _, accuser := range nodes {
			if _, addr, _ := accuser.list.get(name); accuser.list.accuses(name) && addr == nodes[i].addr {
				return false
			}
		}
	}
	return true
}
