package history

// This file decides which members the why command queries.

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// maxFailedQueried limits the members that are queried in one round because they failed.
const maxFailedQueried = 200

// Query selects the journals to collect.
type Query struct {
	Target     string   // the node that supplies the member list, as "[name/]address"
	Names      []string // members that are queried even if they are not in the sample
	SampleSize int      // the members to query in addition to those that failed; 0 means all
	Random     *rand.Rand
}

// collector fills in a survey.
type collector struct {
	*Survey
	client *client.Client
}

// Collect gets the member list from the target, and queries a sample of the members. It then
// queries the members that those journals report as failed, because a member's own journal is the
// best evidence.
func Collect(ctx context.Context, cl *client.Client, q Query) (*Survey, error) {
	c := &collector{Survey: &Survey{now: time.Now(), packetsUseTCP: cl.Options().PacketsUseTCP()}, client: cl}
	list, err := cl.List(ctx, q.Target)
	if err != nil {
		return nil, err
	}
	listed := newListing(list, client.OwnAddrs())
	c.listed = *listed
	sample, rest := c.chooseSample(listed, q)
	c.queryAll(ctx, sample)
	if c.isOutsideNetwork(listed) {
		err = c.queryWitness(ctx, q.Target)
	} else {
		err = c.queryFailedMembers(ctx, listed, rest)
	}
	if err != nil {
		return nil, err
	}
	slices.SortFunc(c.observers, func(a, b *observer) int { return strings.Compare(a.name, b.name) })
	return c.Survey, nil
}

// listing is a member list, with what its addresses show.
type listing struct {
	*client.List
	isMember      map[string]bool // the names of the nodes that have not left
	isTaken       map[string]bool // the addresses of the members that are alive
	hasRoutable   bool            // some member has a routable address
	hasRemote     bool            // some member's routable address belongs to another host
	hasLiveRemote bool            // such a member is alive
}

// newListing classifies the addresses in a list. own holds the addresses of this host.
func newListing(list *client.List, own client.HostAddrs) *listing {
	l := &listing{List: list, isMember: make(map[string]bool), isTaken: make(map[string]bool)}
	for i := range list.Nodes {
		n := &list.Nodes[i]
		l.isMember[n.Name] = n.State != memberlist.StateLeft
		isAlive := n.State == memberlist.StateAlive
		if isAlive {
			l.isTaken[n.Address()] = true
		}
		if n.State == memberlist.StateLeft || client.IsLocalAddr(n.Address()) {
			continue
		}
		l.hasRoutable = true
		if !own.HasRoutable(n.Address()) {
			l.hasRemote = true
			l.hasLiveRemote = l.hasLiveRemote || isAlive
		}
	}
	return l
}

// describe stores in o what the list shows about its node.
func (l *listing) describe(o *observer, n *memberlist.NodeState) {
	o.name = n.Name
	o.addr = n.Address()
	o.state = n.State
	o.mayBeElsewhere = l.hasRoutable && client.IsLocalAddr(o.addr)
	o.hasRemotePeer = l.hasRemote
}

// isReplaced reports whether a node is dead and a live member has its address. The journal at that
// address is then not its own.
func (l *listing) isReplaced(n *memberlist.NodeState) bool {
	return n.State == memberlist.StateDead && l.isTaken[n.Address()]
}

// chooseSample returns the members to query in the first round, and the other members. It counts the
// members, and adds those that were replaced to the survey without a query.
func (c *collector) chooseSample(listed *listing, q Query) (sample, rest []*observer) {
	var urgent, others []*observer
	for i := range listed.Nodes {
		n := &listed.Nodes[i]
		c.numMembers += btoi(n.State == memberlist.StateAlive || n.State == memberlist.StateSuspect)
		o := new(observer)
		listed.describe(o, n)
		switch {
		case n.State == memberlist.StateLeft:
		case listed.isReplaced(n):
			o.result = queryReplaced
			c.observers = append(c.observers, o)
		case n.State != memberlist.StateAlive || slices.Contains(q.Names, n.Name):
			urgent = append(urgent, o)
		default:
			others = append(others, o)
		}
	}
	for _, group := range [][]*observer{urgent, others} {
		q.Random.Shuffle(len(group), func(a, b int) { group[a], group[b] = group[b], group[a] })
	}
	all := slices.Concat(urgent, others)
	size := len(all)
	if q.SampleSize > 0 {
		size = min(len(all), min(len(urgent), maxFailedQueried)+min(q.SampleSize, len(all)))
	}
	return all[:size], all[size:]
}

// queryFailedMembers queries those of the remaining members that the journals report as failed, the
// most recent first. It then sorts out which process each response came from.
func (c *collector) queryFailedMembers(ctx context.Context, listed *listing, remaining []*observer) error {
	failedAt := c.latestFailures()
	failed := slices.DeleteFunc(remaining, func(o *observer) bool {
		_, hasFailed := failedAt[o.name]
		return !hasFailed
	})
	slices.SortFunc(failed, func(a, b *observer) int { return cmp.Compare(failedAt[b.name], failedAt[a.name]) })
	c.queryAll(ctx, failed[:min(len(failed), maxFailedQueried)])
	c.discardForeignResponses(ctx)
	c.discardClaimantsJournals(listed.Claimants)
	c.queryOtherProcesses(ctx, listed)
	return ctx.Err()
}

// latestFailures returns the time of each member's latest death, suspicion or move, by name.
func (s *Survey) latestFailures() map[string]time.Duration {
	failedAt := make(map[string]time.Duration)
	for _, o := range s.observers {
		for i := range o.entries {
			e := &o.entries[i]
			isRelevant := e.isAccusation() || e.reason == memberlist.ReasonReplaced
			if at, known := failedAt[e.about]; isRelevant && (!known || e.at > at) {
				failedAt[e.about] = e.at
			}
		}
	}
	return failedAt
}

// queryAll queries members in one round, and adds those that it did not skip to the survey.
func (c *collector) queryAll(ctx context.Context, observers []*observer) {
	c.queryRound(ctx, observers)
	for _, o := range observers {
		if o.result != queryNotSent {
			c.observers = append(c.observers, o)
		}
	}
}

// queryRound queries members in one round, and stores each response in its observer.
func (c *collector) queryRound(ctx context.Context, observers []*observer) {
	members := make([]Member, len(observers))
	for i, o := range observers {
		members[i] = Member{Name: o.name, Addr: o.addr, isDead: o.state == memberlist.StateDead}
	}
	fetchRound(ctx, c.client, members, func(i int, r Response) { observers[i].record(r, c.now) })
}
