package history

// This file finds out which process is behind a name or an address, where that is in doubt.
// local.go and takeover.go draw the conclusions.

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// recentTakeover is how long after a takeover the former address is queried, even if the member
// list does not have a claimant there. Later, that address is likely to have been reassigned.
const recentTakeover = 5 * time.Minute

// queryOtherProcesses queries the processes that can explain a member's outage: the claimant to the
// name of a suspect member, and the process from which a member has taken over its name.
func (c *collector) queryOtherProcesses(ctx context.Context, listed *listing) {
	claimedAt := make(map[string]string) // by name
	for _, other := range listed.Claimants {
		claimedAt[other.Name] = other.Addr
	}
	moves := c.latestMoves()
	var others []*observer
	for _, m := range c.observers {
		m.findRuns()
		move := moves[m.name]
		isRecentOrClaimed := move != nil && (move.at > -recentTakeover || move.source == claimedAt[m.name])
		addr := ""
		switch {
		case m.state == memberlist.StateSuspect:
			addr = claimedAt[m.name]
		case isRecentOrClaimed && m.tookOver(move, move.at):
			addr = move.source
		}
		_, err := netip.ParseAddrPort(addr) // a journal can contain any text
		if err == nil && !listed.isTaken[addr] && len(others) < client.MaxClaimants {
			// It has usually stopped, so it gets the short timeout of a dead member.
			m.otherProcess = &observer{name: m.name, addr: addr, state: memberlist.StateDead}
			others = append(others, m.otherProcess)
		}
	}
	c.queryRound(ctx, others)
}

// latestMoves returns the latest entry about each member's change of address, by name.
func (s *Survey) latestMoves() map[string]*journalEntry {
	moves := make(map[string]*journalEntry)
	for _, o := range s.observers {
		for i := range o.entries {
			e := &o.entries[i]
			if latest := moves[e.about]; e.reason == memberlist.ReasonReplaced && (latest == nil || e.at > latest.at) {
				moves[e.about] = e
			}
		}
	}
	return moves
}

// discardClaimantsJournals marks a dead member as replaced if a claimant has responded at its
// address. A response does not name its sender, but a journal begins with its owner's start.
func (c *collector) discardClaimantsJournals(claimants []client.Claimant) {
	isClaimed := make(map[string]bool) // by address
	for _, other := range claimants {
		isClaimed[other.Addr] = true
	}
	for _, o := range c.observers {
		hasResponded := o.result == queryOK || o.result == queryFailed
		if o.state == memberlist.StateDead && isClaimed[o.addr] && hasResponded && !o.ownsJournal() {
			*o = observer{
				name: o.name, addr: o.addr, state: o.state, result: queryReplaced, mayBeElsewhere: o.mayBeElsewhere,
			}
		}
	}
}

// discardForeignResponses discards what other nodes of this host have responded at the addresses of
// members that may be elsewhere. A response does not name its sender, but a node acks a ping only
// for its own name, or without a name.
func (c *collector) discardForeignResponses(ctx context.Context) {
	doubtful := slices.DeleteFunc(slices.Clone(c.observers), func(o *observer) bool {
		return !o.mayBeElsewhere || (o.result != queryOK && o.result != queryFailed)
	})
	if len(doubtful) == 0 {
		return
	}
	pinger, err := c.client.NewPinger()
	if err != nil { // with TLS, a ping needs a certificate, although a query may not
		return
	}
	defer pinger.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*client.PingInterval)
	defer cancel()
	var pings sync.WaitGroup
	for _, o := range doubtful {
		pings.Go(func() {
			at := netip.MustParseAddrPort(o.addr) // IsLocalAddr has parsed it
			if acks := pinger.Identify(ctx, o.name, at); acks.ByAddress && !acks.ByName {
				*o = observer{
					name: o.name, addr: o.addr, state: o.state,
					result: queryShadowed, handshake: o.handshake, mayBeElsewhere: true,
				}
			}
		})
	}
	pings.Wait()
}
