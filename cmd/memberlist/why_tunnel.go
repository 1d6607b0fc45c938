package main

// This file deals, for the why command, with a tunnel or a forwarded port, through which only the
// node at the given address can be reached. The failed queries then prove nothing about the members,
// and that node's journal shows only one side of each fault.

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// isOutsideNetwork reports whether the list came from an address that no node advertises, and no
// member has responded at the address that it does advertise. If a live member is on another host,
// local addresses do not count, because a forwarded port may be what responds there.
func (s *survey) isOutsideNetwork(list *client.List) bool {
	own := client.OwnAddrs()
	hasLiveRemote := slices.ContainsFunc(list.Nodes, func(n memberlist.NodeState) bool {
		return n.State == memberlist.StateAlive && !client.IsLocalAddr(n.Address()) && !own.HasRoutable(n.Address())
	})
	counts := func(addr string) bool { return !hasLiveRemote || !client.IsLocalAddr(addr) }
	hasResponded := func(o *observer) bool {
		return counts(o.addr) && (o.result == queryOK || o.handshake != client.HandshakeNoFault)
	}
	given := s.client.ReachedAddr(list.Addr)
	isGivenAdvertised := counts(given) && list.HasNodeAt(given)
	return s.numMembers > 0 && !isGivenAdvertised && !slices.ContainsFunc(s.observers, hasResponded)
}

// queryGivenNode replaces the results of the survey with the journal of the node at addr. It reads
// the member list again, because the failed queries have taken a while.
func (s *survey) queryGivenNode(ctx context.Context, name, addr string) error {
	s.now = time.Now()
	list, err := s.client.RequestList(ctx, client.Request{Name: name, Addr: addr})
	if err != nil {
		return err
	}
	witness := &observer{name: name, addr: addr}
	if witness.result = s.query(ctx, witness, s.options.Timeout); witness.result != queryOK {
		return cmp.Or(ctx.Err(), fmt.Errorf("%s returned its member list but not its journal, and no advertised address responds", addr))
	}
	witness.name = cmp.Or(witness.journalOwner(), addr)
	s.witness, s.observers = witness, []*observer{witness}
	isTaken := liveAddrs(list)
	hasRoutable, hasRemote := classifyAddrs(list)
	for i := range list.Nodes {
		n := &list.Nodes[i]
		o := &observer{name: n.Name, result: queryOutOfReach}
		switch {
		case n.Name == witness.name:
			o = witness
		case n.State == memberlist.StateLeft:
		case n.State == memberlist.StateDead && isTaken[n.Address()]:
			o.result = queryReplaced
			fallthrough
		default:
			s.observers = append(s.observers, o)
		}
		o.addr, o.state = n.Address(), n.State
		o.mayBeElsewhere, o.hasRemotePeer = hasRoutable && client.IsLocalAddr(o.addr), hasRemote
	}
	slices.SortFunc(s.observers, func(a, b *observer) int { return cmp.Compare(a.name, b.name) })
	return nil
}

// journalOwner returns the name of the node that wrote the journal, which a response does not state.
// It returns "" if the journal may have dropped the node's start, and no other entry names it.
// The node then has no stalls or silences, for which the diagnosis would need its name.
func (o *observer) journalOwner() string {
	isComplete := !o.mayHaveGaps()
	for i := range o.entries {
		switch e := &o.entries[i]; {
		case e.at < o.startedAt: // an earlier process may have had another name
		case isComplete && e.isReturn(), // the first join is its own
			e.reason == memberlist.ReasonPaused, e.reason == memberlist.ReasonHeardNobody, e.reason == memberlist.ReasonDenied:
			return e.about
		case e.reason == memberlist.ReasonSilent, e.reason == memberlist.ReasonTimeout, e.reason == memberlist.ReasonAnswered:
			return e.source
		}
	}
	return ""
}

// witnessNote returns the sentences that say what a report with a single witness is based on.
func (s *survey) witnessNote() string {
	const reach = "No advertised address responds from here. That is usual through a tunnel or a forwarded port, " +
		"but wrong addresses or a network fault can also cause it. "
	if !s.witness.hasJournal {
		return reach + "To query the other members, run why on a host that can reach them."
	}
	return reach + fmt.Sprintf("This report is based only on the journal of %s, whose process started at %s. "+
		"It may omit incidents and causes. For a full report, run why on a host that can reach the members.",
		s.witness.name, s.now.Add(s.witness.startedAt).UTC().Format(dateText))
}

// witnessFaults finds what the other journals would normally show: the stalls and silences for which
// the witness was accused, its own leave, and the members that restarted before they were declared
// dead.
func (ev *evidence) witnessFaults() (found []*outage) {
	m := ev.witness
	if m == nil {
		return nil
	}
	wasAccused := func(s span) bool {
		return s.lasted >= 3*ev.interval/2 && m.refutedBetween(s.from, s.to+ev.intervals(30))
	}
	for _, stall := range m.stalls {
		if wasAccused(stall) {
			found = append(found, survivedOutage(m.name, stallCause(stall)))
		}
	}
	for _, silence := range m.silences {
		if wasAccused(silence) {
			found = append(found, survivedOutage(m.name, ev.silenceCause(m, silence)))
		}
	}
	for i := range m.entries {
		e := &m.entries[i]
		if e.about == m.name && e.isChangeTo(memberlist.StateLeft) {
			found = append(found, survivedOutage(m.name, cause{kind: kindLeft, from: e.at, to: e.at}))
		}
		isCleared := e.isChangeTo(memberlist.StateAlive) && e.from == memberlist.StateSuspect
		if from := e.at - e.lasted; isCleared && ev.wasLastRefusedBetween(e.about, from-ev.intervals(2), e.at) {
			found = append(found, survivedOutage(e.about, cause{kind: kindRestarted, from: from, to: e.at}))
		}
	}
	return found
}

// wasLastRefusedBetween reports whether a series of refusals by a member's host ended during a period.
func (ev *evidence) wasLastRefusedBetween(name string, from, to time.Duration) bool {
	return slices.ContainsFunc(ev.about[name], func(e *journalEntry) bool {
		return e.reason == memberlist.ReasonRefused && e.at > from && e.at <= to
	})
}

// limitToWitness weakens a cause to what a single journal can show.
func (ev *evidence) limitToWitness(o *outage) {
	isLinkFault := o.kind == kindUDPBlocked || o.kind == kindTCPBlocked || o.kind == kindLoss
	switch {
	case o.kind == kindCutOff, o.kind == kindOneWay, o.variant == variantNoAcks: // the fault may be its peers'
		o.kind, o.variant = kindUnknown, variantWitnessNoAcks
	case o.variant == variantFalsePositive:
		o.variant = variantWitnessAccused
	case o.variant == variantJournalUnavailable:
		o.variant, o.peers = variantOutOfReach, []string{ev.witness.name}
	case o.kind == kindRestarted && o.variant == variantNone:
		o.variant = variantRefusing
	case o.kind == kindMoved && o.variant == variantNone: // it need not have restarted
		o.variant = variantRan
	case isLinkFault && o.name == ev.witness.name && o.variant != variantLink: // it sees only its own links
		o.variant = variantWitnessLinks
	}
}
