package doctor

// This file runs one pass: it pings the members and fetches their member lists.

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

const (
	// maxConcurrentChecks limits the members that are checked concurrently.
	maxConcurrentChecks = 512
	// maxConcurrentLists limits the member lists that are read concurrently, because a list can be
	// megabytes long.
	maxConcurrentLists = 32
	// ackGraceTimeout is how long to wait for an ack after the member list request has failed.
	ackGraceTimeout = 2 * time.Second
)

// runPass fetches the member lists from the targets, and then checks a sample of the listed members.
// limit is how long each member may take to respond.
func (e *examiner) runPass(ctx context.Context, targets []string, limit time.Duration) (*passResult, error) {
	pass, err := e.querySeeds(ctx, targets, limit)
	if err != nil {
		return nil, err
	}
	if len(pass.seeds) == 0 { // these addresses do not get a second pass
		limit = e.timeout
	}
	hasRoutable := slices.ContainsFunc(pass.nodes, func(p *checkedNode) bool { return p.isMember() && !p.isLocal() })
	pass.nodes = pass.chooseSample(e.SampleSize, e.Random)
	own := client.OwnAddrs()
	for _, p := range pass.nodes {
		p.onThisHost = own.HasRoutable(p.addr)
		p.mayBeElsewhere = hasRoutable && p.isMember() && p.isLocal()
		p.isSeed = pass.hasSeedAt(p.addr)
	}

	r := e.newRound(limit)
	r.unlisted = pass.unlistedAddrs()
	r.checkAll(ctx, pass.nodes)
	r.checkOtherAddrs(ctx, pass.nodes)
	if err := lackOfDescriptors(pass.nodes); err != nil {
		return nil, err
	}
	slices.SortFunc(pass.nodes, func(a, b *checkedNode) int { return strings.Compare(a.name, b.name) })
	pass.setAsideReplaced(pass.nodes)
	return pass, ctx.Err()
}

// lackOfDescriptors returns the error of a check that ran out of file descriptors, or nil. The
// results of such checks describe this process, not the nodes.
func lackOfDescriptors(checks []*checkedNode) error {
	for _, p := range checks {
		if client.IsOutOfDescriptors(p.err) {
			return p.err
		}
	}
	return nil
}

// round is a set of checks that share a timeout.
type round struct {
	*examiner
	limit     time.Duration // how long to wait for each response
	unlisted  []string      // given addresses that are not in any member list
	names     *nodeIndex
	listSlots chan struct{} // semaphore for the member lists being read
}

func (e *examiner) newRound(limit time.Duration) *round {
	return &round{examiner: e, limit: limit, names: newNodeIndex(), listSlots: make(chan struct{}, maxConcurrentLists)}
}

// checkAll checks the nodes concurrently.
func (r *round) checkAll(ctx context.Context, nodes []*checkedNode) {
	slots := make(chan struct{}, maxConcurrentChecks)
	var checks sync.WaitGroup
	for _, p := range nodes {
		checks.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			r.check(ctx, p)
		})
	}
	checks.Wait()
}

// check checks one node and stores the results in p. It fetches the node's member list and
// concurrently pings it at its advertised address, and at each unlisted address (to detect a wrong
// advertised address).
func (r *round) check(ctx context.Context, p *checkedNode) {
	at, err := netip.ParseAddrPort(p.addr)
	if err != nil {
		p.noAck = true
		p.err = cmp.Or(p.err, fmt.Errorf("invalid address %s", p.addr))
		return
	}
	limited, cancel := context.WithTimeout(ctx, r.limit)
	defer cancel()
	var pings sync.WaitGroup
	var acks client.Acks
	pings.Go(func() { acks = r.pinger.Identify(limited, p.node.Name, at) })
	elsewhere := make(chan string, len(r.unlisted))
	for _, addr := range r.unlisted {
		if at, err := netip.ParseAddrPort(addr); err == nil && p.isMember() {
			pings.Go(func() {
				if r.pinger.IsAcked(limited, p.node.Name, at) {
					elsewhere <- addr
				}
			})
		}
	}
	var claimants []client.Claimant
	if p.err == nil {
		claimants, p.err = r.readList(ctx, p)
	}
	if p.err != nil {
		time.AfterFunc(ackGraceTimeout, cancel)
	}
	pings.Wait()
	p.recordAcks(acks)
	if !p.isReplaced {
		r.claimants.add(claimants)
	}
	if p.noAck && len(elsewhere) > 0 {
		p.actualAddr = <-elsewhere
	}
}

// readList fetches a member's list. Only a few lists are read concurrently. It connects before
// waiting for a slot, so that unreachable members do not delay the others, and starts the response
// timeout only when it sends the request. It returns only the list's claimants, so that the list is
// not held in memory while the pings go on.
func (r *round) readList(ctx context.Context, p *checkedNode) ([]client.Claimant, error) {
	limited, cancel := context.WithTimeout(ctx, r.limit)
	defer cancel()
	conn := r.client.Connect(limited, p.addr)
	if !conn.HasFailed() {
		r.listSlots <- struct{}{}
		defer func() { <-r.listSlots }()
		limited, cancel = context.WithTimeout(ctx, r.limit)
		defer cancel()
	}
	request := client.Request{Name: p.node.Name, Addr: p.addr, Conn: conn, InspectCertificate: p.recordCertificate}
	list, err := r.client.RequestList(limited, request)
	if err != nil {
		return nil, err
	}
	p.list = r.names.addList(list.Nodes)
	p.stateLen = list.UserStateLen
	p.isListedAlone = list.IsOnlyNodeAt(p.name, p.addr)
	return list.Claimants, nil
}

// checkOtherAddrs checks the members at the further addresses that the members' lists have for
// them, and stores the results in their atOtherAddrs.
func (r *round) checkOtherAddrs(ctx context.Context, nodes []*checkedNode) {
	members := slices.DeleteFunc(slices.Clone(nodes), func(p *checkedNode) bool { return !p.isMember() })
	var added []*checkedNode
	for _, p := range members {
		checks := checksOf(p.name, nodes)
		for _, addr := range slices.Sorted(maps.Keys(countListsByAddr(p.name, nodes))) {
			if !slices.ContainsFunc(checks, func(other *checkedNode) bool { return other.addr == addr }) {
				p.atOtherAddrs = append(p.atOtherAddrs, p.atAddr(addr))
			}
		}
		added = append(added, p.atOtherAddrs...)
	}
	r.checkAll(ctx, added)
	for _, p := range members {
		for _, other := range p.atOtherAddrs {
			if p.noAck && other.advertisedAddr() == p.addr {
				p.actualAddr = other.addr // unlike a given address, this one is known to other members
			}
		}
	}
}
