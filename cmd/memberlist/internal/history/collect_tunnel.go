package history

// This file collects through a tunnel or a forwarded port, where only the node at the given address
// can be reached. The failed queries then prove nothing about the members. witness.go limits the
// conclusions accordingly.

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// isOutsideNetwork reports whether the list came from an address that no node advertises, and no
// member has responded at the address that it does advertise. If a live member is on another host,
// the given local port does not count as advertised, because it may be forwarded to that host.
func (c *collector) isOutsideNetwork(listed *listing) bool {
	given := c.client.ReachedAddr(listed.Addr)
	mayBeForwarded := func(addr string) bool { return listed.hasLiveRemote && isSameLocalPort(addr, given) }
	hasResponded := func(o *observer) bool {
		return !mayBeForwarded(o.addr) && (o.result == queryOK || o.handshake != client.HandshakeNoFault)
	}
	isGivenAdvertised := !mayBeForwarded(given) && listed.HasNodeAt(given)
	return c.numMembers > 0 && !isGivenAdvertised && !slices.ContainsFunc(c.observers, hasResponded)
}

// isSameLocalPort reports whether two addresses are local and have the same port. A forwarder can
// listen on several local addresses, such as 127.0.0.1 and ::1.
func isSameLocalPort(a, b string) bool {
	_, portA, _ := net.SplitHostPort(a)
	_, portB, _ := net.SplitHostPort(b)
	return client.IsLocalAddr(a) && client.IsLocalAddr(b) && portA == portB
}

// queryWitness replaces the results of the survey with the journal of the node at target. It reads
// the member list again, because the failed queries have taken a while.
func (c *collector) queryWitness(ctx context.Context, target string) error {
	c.now = time.Now()
	list, err := c.client.List(ctx, target)
	if err != nil {
		return err
	}
	name, _ := client.SplitName(target)
	witness := &observer{addr: list.Addr}
	witness.record(fetchJournal(ctx, c.client, Member{Name: name, Addr: list.Addr}, c.client.Options().Timeout), c.now)
	if witness.result != queryOK {
		return cmp.Or(ctx.Err(), fmt.Errorf(
			"%s returned its member list but not its journal, and no advertised address responds", list.Addr))
	}
	witness.name = cmp.Or(witness.journalOwner(), list.Addr)
	c.witness = witness
	c.observers = []*observer{witness}
	listed := newListing(list, client.OwnAddrs())
	for i := range list.Nodes {
		switch n := &list.Nodes[i]; {
		case n.Name == witness.name:
			listed.describe(witness, n)
		case n.State != memberlist.StateLeft:
			o := &observer{result: queryOutOfReach}
			if listed.isReplaced(n) {
				o.result = queryReplaced
			}
			listed.describe(o, n)
			c.observers = append(c.observers, o)
		}
	}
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
			e.reason == memberlist.ReasonPaused, e.reason == memberlist.ReasonHeardNobody,
			e.reason == memberlist.ReasonDenied:
			return e.about
		case e.reason == memberlist.ReasonSilent, e.reason == memberlist.ReasonTimeout,
			e.reason == memberlist.ReasonAnswered:
			return e.source
		}
	}
	return ""
}
