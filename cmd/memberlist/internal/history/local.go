package history

// This file deals with members that advertise a local address, such as 127.0.0.1, while other
// members advertise routable ones. That works on a single host. Otherwise the member is stranded:
// whoever uses its address from another host reaches only their own host.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// isStranded reports whether a member's local address explains why peers do not reach it.
func (ev *evidence) isStranded(m *observer) bool {
	if !m.mayBeElsewhere {
		return false
	}
	for _, owner := range ev.members {
		if owner.addr == m.addr && owner.result == queryOK { // m or its successor runs on this host
			return owner.hasRemotePeer && !ev.stayedAlive(m.name)
		}
	}
	switch m.result {
	case queryShadowed: // a member whose certificate has a wrong name looks like another node
		return m.handshake == client.HandshakeNoFault || !ev.stayedAlive(m.name)
	case queryRefused, queryUnreachable, queryReplaced, queryOutOfReach:
		return !ev.stayedAlive(m.name)
	}
	return false
}

// movedAt returns when a member took its current address, or -never if no journal shows a move.
func (ev *evidence) movedAt(name string) time.Duration {
	at := -never
	for _, e := range ev.about[name] {
		if e.reason == memberlist.ReasonReplaced {
			at = e.at
		}
	}
	return at
}

// stayedAlive reports whether a member has gone unsuspected at its current address for longer than
// the failure detector needs, which shows that its peers could reach that address.
func (ev *evidence) stayedAlive(name string) bool {
	movedAt := ev.movedAt(name)
	aliveAt := never
	for _, e := range ev.about[name] {
		switch {
		case e.at < movedAt:
		case e.isChangeTo(memberlist.StateAlive):
			aliveAt = min(aliveAt, e.at)
		case e.isObservation():
		case e.at-aliveAt >= ev.intervals(unsuspectedIntervals):
			return true
		default:
			aliveAt = never
		}
	}
	return -aliveAt >= ev.intervals(unsuspectedIntervals)
}

// localAddressFaults finds the stranded members that peers have failed to reach. Such a member may
// refute each suspicion in time, but the fault lasts.
func (ev *evidence) localAddressFaults() (found []*outage) {
	for _, name := range sortedKeys(ev.members) {
		if !ev.members[name].isStranded {
			continue
		}
		movedAt := ev.movedAt(name)
		isFailure := func(e *journalEntry) bool { return e.at >= movedAt && e.isAccusation() }
		if i := slices.IndexFunc(ev.about[name], isFailure); i >= 0 {
			c := cause{kind: kindUnknown, variant: variantLocalAddress, from: ev.about[name][i].at, to: never}
			found = append(found, survivedOutage(name, c))
		}
	}
	return found
}
