package doctor

// This file finds the members that have dropped off the member lists, and reports those that are
// still running.

import (
	"net/netip"
	"slices"
	"time"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/history"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// lostWindow is how long doctor reports a member that has dropped off the lists. It is the default
// ReconnectTimeout, for which nodes that reconnect keep listing a dead member.
const lostWindow = 24 * time.Hour

// droppedMember is a member that other members have declared dead, and no longer list. Nodes that
// do not reconnect, as under Serf, drop a dead member after GossipToTheDeadTime.
type droppedMember struct {
	name     string
	addr     netip.AddrPort // its last address; invalid if no journal has it
	by       []string       // the members that have dropped it
	age      time.Duration  // how long ago it was first declared dead
	responds bool           // it acked a ping
	isGiven  bool           // its last address is on the command line
}

// droppedMembers returns the members that were dropped within lostWindow. It omits a member that does
// not respond but is still in some list, because the direct checks report that member. It also
// omits a member whose address now belongs to another member.
func droppedMembers(h *history.History, pass *passResult) (dropped []droppedMember) {
	listers := slices.Concat(pass.nodes, pass.seeds)
	isTaken := make(map[string]bool) // by address
	for _, p := range pass.seeds {
		for name := range p.list.all() {
			_, addr, _ := p.list.get(name)
			isTaken[addr] = true
		}
	}
	for _, death := range h.UnresolvedDeaths(lostWindow) {
		name := death.Name
		m := droppedMember{name: name, age: death.Age}
		m.addr, _ = netip.ParseAddrPort(death.Addr)
		m.isGiven = slices.ContainsFunc(pass.given, func(p *checkedNode) bool { return p.addr == m.addr.String() })
		isListed := false
		for _, p := range listers {
			m.responds = m.responds || (p.node.Name == name && !p.noAck)
			isMemberList := p.isMember() && p.list != nil
			if _, _, listed := p.list.get(name); listed {
				isListed = true
			} else if isMemberList && slices.Contains(death.RecordedBy, p.node.Name) {
				m.by = append(m.by, p.name)
			}
		}
		isReplaced := isTaken[m.addr.String()]
		if (!isListed && !isReplaced) || (m.responds && len(m.by) > 0) {
			dropped = append(dropped, m)
		}
	}
	return dropped
}

// findLost reports the dropped members that still respond, which shows that the cluster has split.
// Members that the same members have dropped share a finding, and so do two groups that have
// dropped each other.
func findLost(dropped []droppedMember) (findings []finding) {
	all := make(groups)
	for _, m := range dropped {
		if m.responds {
			all.add(m.name, m.by)
		}
	}
	for _, g := range all.sorted() {
		if all.isMutual(g) && g.names[0] < g.by[0] {
			continue // the other side's group has the finding
		}
		findings = append(findings, finding{
			Kind:  findingLost,
			Nodes: g.names,
			Text: text.JoinNames(g.names) +
				text.Inflect(" {responds|respond} to pings, but {was|were} declared dead and dropped by ", g.names) +
				text.JoinNames(g.by) + ", so the cluster is partitioned.",
			Advice: text.Inflect("Unless {it was|they were} removed on purpose, ", g.names) +
				"check the firewalls and routes between the two sides. " + rejoinAdvice +
				" After a deliberate removal, no action is needed, and this finding ends " +
				text.Duration(lostWindow) + " after the death.",
		})
	}
	return findings
}
