package doctor

// This file checks the claimants. It does so after the last pass and outside the sample, so that
// neither decides whether a duplicate is found.

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// claimantSet collects the claimants in all lists that doctor fetches.
type claimantSet struct {
	mu      sync.Mutex
	pending map[client.Claimant]bool // the claimants that were added since the last call to take
}

func (s *claimantSet) add(claimants []client.Claimant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending == nil {
		s.pending = make(map[client.Claimant]bool)
	}
	for _, other := range claimants {
		s.pending[other] = true
	}
}

// take empties the set, and returns its claimants in order.
func (s *claimantSet) take() []client.Claimant {
	s.mu.Lock()
	defer s.mu.Unlock()
	taken := slices.SortedFunc(maps.Keys(s.pending), func(a, b client.Claimant) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Addr, b.Addr), cmp.Compare(a.MemberAddr, b.MemberAddr))
	})
	clear(s.pending)
	return taken
}

// examineClaimants checks up to client.MaxClaimants claimants, and stores the results in pass. The
// lists that it fetches can name further claimants, which it checks too.
func (e *examiner) examineClaimants(ctx context.Context, pass *passResult) error {
	r := e.newRound(e.timeout)
	plan := newClaimantPlan(pass)
	for {
		batch := plan.add(e.claimants.take())
		if space := client.MaxClaimants - len(pass.claimants); len(batch) > space {
			e.Random.Shuffle(len(batch), func(i, j int) { batch[i], batch[j] = batch[j], batch[i] })
			pass.numSkippedClaimants += len(batch) - space
			batch = batch[:space]
		}
		if len(batch) == 0 {
			break
		}
		e.Progress(fmt.Sprintf("Checking %s, for up to %v…", text.Count(len(batch), "possible duplicate"), e.timeout))
		checks := plan.checksFor(batch)
		r.checkAll(ctx, checks)
		if err := cmp.Or(ctx.Err(), lackOfDescriptors(checks)); err != nil {
			return err
		}
		pass.claimants = append(pass.claimants, batch...)
	}
	slices.SortFunc(pass.claimants, func(a, b *checkedClaimant) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.addr, b.addr))
	})
	var duplicates []*checkedNode
	for _, p := range pass.claimants {
		p.status = p.classify(pass.seeds)
		if p.isDuplicate() {
			duplicates = append(duplicates, p.checkedNode)
		}
	}
	pass.setAsideReplaced(duplicates)
	return nil
}

// claimantPlan decides which addresses have to be checked because of the claimants.
type claimantPlan struct {
	seeds     []*checkedNode
	members   map[string]*checkedNode // by name
	isPlanned map[nodeKey]bool
	isChecked map[*checkedNode]bool // for the values of members
}

// newClaimantPlan returns a plan that does not repeat the checks of a pass.
func newClaimantPlan(pass *passResult) *claimantPlan {
	plan := &claimantPlan{
		seeds: pass.seeds, members: make(map[string]*checkedNode),
		isPlanned: make(map[nodeKey]bool), isChecked: make(map[*checkedNode]bool),
	}
	for _, p := range slices.Concat(pass.nodes, pass.replaced) {
		if !p.isMember() {
			continue
		}
		if plan.members[p.name] == nil || p.isRunning() {
			plan.members[p.name] = p
		}
		plan.isChecked[p] = true
		for _, check := range checksOf(p.name, []*checkedNode{p}) {
			plan.isPlanned[nodeKey{name: p.name, addr: check.addr}] = true
		}
	}
	return plan
}

// add returns the checks that the claimants call for. The lists can disagree on which of two
// processes is the member, so it considers both addresses.
func (plan *claimantPlan) add(claimants []client.Claimant) (added []*checkedClaimant) {
	for _, other := range claimants {
		member := plan.memberOf(other)
		for _, addr := range []string{other.Addr, other.MemberAddr} {
			if at := (nodeKey{name: other.Name, addr: addr}); !plan.isPlanned[at] && addr != member.addr {
				plan.isPlanned[at] = true
				added = append(added, &checkedClaimant{checkedNode: member.atAddr(addr), member: member})
			}
		}
	}
	return added
}

// memberOf returns the check of the member that has a claimant's name. For a member outside the
// sample, it prefers the address in a seed's list, because the claimant's record may be older.
func (plan *claimantPlan) memberOf(other client.Claimant) *checkedNode {
	if member := plan.members[other.Name]; member != nil {
		return member
	}
	member := &checkedNode{name: other.Name, addr: other.MemberAddr}
	member.node.Name = other.Name
	for _, seed := range plan.seeds {
		if _, addr, listed := seed.list.get(other.Name); listed {
			member.addr = addr
			break
		}
	}
	plan.members[other.Name] = member
	return member
}

// checksFor returns the checks of the claimants, and of their members that are still unchecked.
func (plan *claimantPlan) checksFor(batch []*checkedClaimant) (checks []*checkedNode) {
	for _, p := range batch {
		checks = append(checks, p.checkedNode)
		if !plan.isChecked[p.member] {
			plan.isChecked[p.member] = true
			checks = append(checks, p.member)
		}
	}
	return checks
}
