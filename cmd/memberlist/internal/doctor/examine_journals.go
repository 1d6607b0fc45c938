package doctor

// This file fetches the members' journals, and pings the members that only the journals still know.

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/history"
)

// maxJournals is the size of the sample of journals. The journals of the seeds, and of the members
// on this host, are read in any case.
const maxJournals = 64

// fetchJournals fetches the journals of a sample of the checked nodes. If those cannot be reached at
// their advertised addresses, it fetches the journals at the given addresses instead.
func (e *examiner) fetchJournals(ctx context.Context, pass *passResult) history.Journals {
	sources := pass.nodes
	if pass.isOutsideNetwork(pass.nodes) {
		sources = pass.seeds
	}
	var sample []history.Member
	var rejected []history.Response // the members with which a certificate made the handshake fail
	for _, i := range e.Random.Perm(len(sources)) {
		switch p := sources[i]; {
		case p.err != nil: // a second request would only fail again
			if p.isMember() && client.HandshakeFaultOf(p.err) != client.HandshakeNoFault {
				rejected = append(rejected, history.Response{Member: history.Member{Name: p.name}, Err: p.err})
			}
		case p.isReplaced: // the journal at its address is another node's
		case pass.hasSeedAt(p.addr) || p.onThisHost || len(sample) < maxJournals:
			sample = append(sample, history.Member{Name: p.node.Name, Addr: p.addr})
		}
	}
	journals := history.Fetch(ctx, e.client, sample)
	journals.Responses = append(rejected, journals.Responses...)
	return journals
}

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

// pingDropped pings the dropped members at their last addresses, and records which of them respond.
func (e *examiner) pingDropped(ctx context.Context, dropped []droppedMember) {
	ctx, cancel := context.WithTimeout(ctx, min(e.timeout, ackGraceTimeout))
	defer cancel()
	var pings sync.WaitGroup
	for i := range dropped[:min(len(dropped), maxConcurrentChecks)] {
		if m := &dropped[i]; !m.responds && m.addr.IsValid() && len(m.by) > 0 {
			pings.Go(func() { m.responds = e.pinger.IsAcked(ctx, m.name, m.addr) })
		}
	}
	pings.Wait()
}
