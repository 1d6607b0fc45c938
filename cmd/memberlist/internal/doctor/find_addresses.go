package doctor

// This file explains a name that appears at several addresses: the member has moved, it advertises
// a wrong address, or two nodes have its name.

import (
	"fmt"
	"maps"
	"net"
	"slices"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/advice"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// movedAdvice is for a name with several addresses, unless two nodes are known to have it.
const movedAdvice = "If it has moved, the members accept the new address after they have declared the former " +
	"one dead, or dropped it. " +
	"If this persists, two nodes may have that name: look for a process at each of these addresses."

// findNameConflicts returns a finding if a name appears at several addresses, among the checked nodes
// or in a member list. Two nodes have the name only if both respond and advertise different
// addresses, because the lists keep the former address of a member that has moved.
func findNameConflicts(name string, nodes []*checkedNode) []finding {
	addrs := slices.Collect(maps.Keys(countListsByAddr(name, nodes)))
	var running []*checkedNode
	for _, p := range checksOf(name, nodes) {
		addrs = append(addrs, p.addr)
		if p.isRunning() {
			running = append(running, p)
		}
	}
	slices.Sort(addrs)
	addrs = slices.Compact(addrs)
	if len(addrs) < 2 {
		return nil
	}
	isOtherProcess := func(p *checkedNode) bool { return p.advertisedAddr() != running[0].advertisedAddr() }
	if i := slices.IndexFunc(running, isOtherProcess); i >= 0 {
		return []finding{reportDuplicate(name, running[0].addr, running[i].addr, nodes)}
	}
	if i := slices.IndexFunc(running, func(p *checkedNode) bool { return p.advertisedAddr() != p.addr }); i >= 0 {
		return []finding{reportUnadvertised(running[i], running)}
	}
	f := finding{Kind: findingName, Nodes: []string{name}, Advice: movedAdvice}
	f.Text = fmt.Sprintf("The members disagree on the address of %s: they list it at %s.", name, text.JoinNames(addrs))
	if len(running) == 1 {
		f.Text += " It responds only at " + running[0].addr + "."
	}
	return []finding{f}
}

// reportDuplicate returns the finding for two nodes with one name, at the given addresses.
func reportDuplicate(name, first, second string, nodes []*checkedNode) finding {
	f := finding{Kind: findingName, Nodes: []string{name}}
	f.Text = fmt.Sprintf("Two nodes are named %s: one at %s and one at %s.", name, first, second)
	const rename = "Change Config.Name on the node at %s, because most members list the one at %s."
	switch numLists := countListsByAddr(name, nodes); {
	case numLists[first] < numLists[second]:
		f.Advice = fmt.Sprintf(rename, first, second)
	case numLists[first] > numLists[second]:
		f.Advice = fmt.Sprintf(rename, second, first)
	default:
		f.Advice = "Give each node a unique Config.Name."
	}
	if serfPool(nodes) != nil {
		f.Advice += " Serf takes that setting from the agent's node name."
	}
	return f
}

// reportUnadvertised returns the finding for a member that responds at p.addr, where its peers list
// it, but advertises another address. running holds all checks to which the member responded.
func reportUnadvertised(p *checkedNode, running []*checkedNode) finding {
	advertised := p.advertisedAddr()
	settings := advertiseSettings(advertised, p.addr) + " on " + p.name
	f := finding{Kind: findingName, Nodes: []string{p.name}}
	if slices.ContainsFunc(running, func(other *checkedNode) bool { return other.addr == advertised }) {
		// This host, which may be the member's own, can have a route that the peers lack.
		f.Text = fmt.Sprintf("%s advertises %s, but other members list it at %s. "+
			"The same node responds at both addresses.", p.name, advertised, p.addr)
		f.Advice = "If it has moved, the members accept the new address once they reach it there. " +
			"If this persists, set " + settings + "."
		return f
	}
	f.Text = fmt.Sprintf("%s advertises %s but does not respond there. It responds at %s, where other members list it.",
		p.name, advertised, p.addr)
	f.Advice = "Set " + settings + ". The members ignore its updates while they cannot reach the advertised address."
	return f
}

// unadvertisedAdvice returns the advice for a member that responds only at p.actualAddr. That address
// may be a tunnel, unless a peer lists the member there.
func (p *checkedNode) unadvertisedAdvice(nodes []*checkedNode) string {
	switch {
	case countListsByAddr(p.name, nodes)[p.actualAddr] > 0:
		settings := advertiseSettings(p.addr, p.actualAddr)
		return "Set " + settings + " on " + p.name + ", because other members list it there."
	case p.isLocal():
		return advice.LocalAddress(p.name)
	}
	return "Set Config.AdvertiseAddr on " + p.name + " if the other members cannot reach the " +
		"advertised address either. " +
		"Use the address at which it is running, unless that is a tunnel, and set Config.AdvertisePort to its port. " +
		"If the members can reach it, check the path from this host for a firewall and for packet loss."
}

// advertiseSettings returns the settings, with their values, that make a node advertise actual
// instead of advertised. AdvertiseAddr puts AdvertisePort into effect, so the address, and a port
// other than the default, have to be set even if they do not change.
func advertiseSettings(advertised, actual string) string {
	_, oldPort, _ := net.SplitHostPort(advertised)
	host, port, _ := net.SplitHostPort(actual)
	addrSetting := "Config.AdvertiseAddr to " + host
	if port == oldPort && port == client.DefaultPort {
		return addrSetting
	}
	return addrSetting + " and Config.AdvertisePort to " + port
}

// hasMoved reports whether the member does not respond at this address, but its name is in use at
// another address that some list has.
func (d *diagnosis) hasMoved(p *checkedNode) bool {
	if !p.isAbsent() || !p.isMember() {
		return false
	}
	return d.hasDuplicate[p] || slices.ContainsFunc(checksOf(p.name, d.nodes), func(other *checkedNode) bool {
		// A member that still advertises this address has not moved, but has a wrong setting.
		isMisadvertised := slices.Contains(p.atOtherAddrs, other) && other.advertisedAddr() == p.addr
		return other.isRunning() && !isMisadvertised
	})
}

// isAccusedForAddress reports whether the member responds at a local address, and a member on
// another host, which cannot reach that address, lists it as suspect or dead.
func (p *checkedNode) isAccusedForAddress(nodes []*checkedNode) bool {
	return p.mayBeElsewhere && !p.noAck && slices.ContainsFunc(nodes, func(other *checkedNode) bool {
		return other.isRemote() && other.list.accuses(p.name)
	})
}
