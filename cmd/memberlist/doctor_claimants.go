package main

// This file finds out, for the doctor command, which claimants are running. It checks them after
// the last pass and outside the sample, so that neither decides whether a duplicate is found.

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/memberlist/memberlist"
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

// claimantStatus is what the check of a claimant has shown.
type claimantStatus uint8

const (
	claimantUnknown   claimantStatus = iota // nothing shows whether it is running
	claimantStopped                         // its port is closed, or something else responds there
	claimantRunning                         // it responded under its name
	claimantRejecting                       // a node runs there, but a key or a certificate was rejected
)

// checkedClaimant is the check of a claimant's address.
type checkedClaimant struct {
	*checkedNode
	member *checkedNode // the check of the member that has its name
	status claimantStatus
}

// isDuplicate reports whether the claimant counts as running.
func (p *checkedClaimant) isDuplicate() bool {
	return p.status == claimantRunning || p.status == claimantRejecting
}

// examineClaimants checks up to maxClaimants of the claimants, and stores the results in pass. The
// lists that it fetches can name further claimants, which it checks too.
func (c *command) examineClaimants(ctx context.Context, pinger *client.Pinger, pass *passResult, claimants *claimantSet) error {
	e := c.newExamination(pinger, c.options.Timeout, claimants)
	plan := newClaimantPlan(pass)
	for {
		batch := plan.add(claimants.take())
		if space := client.MaxClaimants - len(pass.claimants); len(batch) > space {
			c.random.Shuffle(len(batch), func(i, j int) { batch[i], batch[j] = batch[j], batch[i] })
			pass.numSkippedClaimants += len(batch) - space
			batch = batch[:space]
		}
		if len(batch) == 0 {
			break
		}
		c.progress(fmt.Sprintf("Checking %s, for up to %v…", text.Count(len(batch), "possible duplicate"), c.options.Timeout))
		checks := plan.checksFor(batch)
		e.examineAll(ctx, checks)
		if err := cmp.Or(ctx.Err(), lackOfDescriptors(checks)); err != nil {
			return err
		}
		pass.claimants = append(pass.claimants, batch...)
	}
	slices.SortFunc(pass.claimants, func(a, b *checkedClaimant) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Addr, b.Addr))
	})
	var duplicates []*checkedNode
	for _, p := range pass.claimants {
		p.status = p.classify(pass.seeds)
		if p.isDuplicate() {
			p.member.hasDuplicate = true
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
	isPlanned map[[2]string]bool      // by name and address
	isChecked map[*checkedNode]bool   // for the values of members
}

// newClaimantPlan returns a plan that does not repeat the checks of a pass.
func newClaimantPlan(pass *passResult) *claimantPlan {
	plan := &claimantPlan{
		seeds: pass.seeds, members: make(map[string]*checkedNode),
		isPlanned: make(map[[2]string]bool), isChecked: make(map[*checkedNode]bool),
	}
	for _, p := range slices.Concat(pass.nodes, pass.replaced) {
		if p.node.Name == "" {
			continue
		}
		if plan.members[p.Name] == nil || p.isRunning() {
			plan.members[p.Name] = p
		}
		plan.isChecked[p] = true
		for _, check := range checksOf(p.Name, []*checkedNode{p}) {
			plan.isPlanned[[2]string{p.Name, check.Addr}] = true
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
			if at := [2]string{other.Name, addr}; !plan.isPlanned[at] && addr != member.Addr {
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
	member := &checkedNode{nodeInfo: nodeInfo{Name: other.Name, Addr: other.MemberAddr}}
	member.node.Name = other.Name
	for _, seed := range plan.seeds {
		if _, addr, listed := seed.list.get(other.Name); listed {
			member.Addr = addr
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

// classify interprets the finished check of a claimant.
func (p *checkedClaimant) classify(seeds []*checkedNode) claimantStatus {
	state, addr, listed := p.list.get(p.Name)
	listsItself := listed && addr == p.Addr && state == memberlist.StateAlive
	isMemberItself := p.member.isRunning() && p.advertisedAddr() == p.member.advertisedAddr()
	switch {
	case (!p.noAck || listsItself) && !isMemberItself:
		return claimantRunning
	case p.mayBeElsewhere: // the response, or the lack of one, came from this host
		return claimantUnknown
	case p.err == nil, client.IsRefused(p.err), errors.As(p.err, new(*memberlist.UnknownProtocolError)):
		return claimantStopped
	case errors.As(p.err, new(x509.HostnameError)):
		// Nodes need not verify names, so the certificate alone does not rule out the claimant.
		if hasLiveMemberAt(p.Addr, seeds) {
			return claimantStopped
		}
	case isCredentialError(p.err) && !hasLiveMemberAt(p.Addr, seeds):
		return claimantRejecting
	}
	return claimantUnknown
}

// isCredentialError reports whether a node responded, but a key or a certificate kept this command
// from reading its name, as can happen during a rotation. A node that rejects the request for being
// encrypted, or for being plaintext, does not count, because the members accept that request.
func isCredentialError(err error) bool {
	if errors.Is(err, memberlist.ErrEncrypted) || errors.Is(err, memberlist.ErrNotEncrypted) {
		return !errors.As(err, new(*memberlist.RemoteError))
	}
	return errors.Is(err, memberlist.ErrDecrypt) || client.HandshakeFaultOf(err) != client.HandshakeNoFault
}

// hasLiveMemberAt reports whether a seed lists some member as alive at addr.
func hasLiveMemberAt(addr string, seeds []*checkedNode) bool {
	for _, seed := range seeds {
		for name, state := range seed.list.all() {
			if _, at, _ := seed.list.get(name); at == addr && state == memberlist.StateAlive {
				return true
			}
		}
	}
	return false
}

// findDuplicates returns a finding for each claimant that is running.
func findDuplicates(pass *passResult) []finding {
	findings := []finding{}
	for _, p := range pass.claimants {
		if p.isDuplicate() {
			sentence, remedy := p.describe(pass.nodes)
			findings = append(findings, finding{Kind: findingName, Nodes: []string{p.Name}, Text: sentence, Advice: remedy})
		}
	}
	return findings
}

// describe words the finding for a claimant that is running.
func (p *checkedClaimant) describe(nodes []*checkedNode) (sentence, remedy string) {
	sentence, remedy = describeDuplicate(p.Name, p.member.Addr, p.Addr, nodes)
	remedy += " If one is meant to replace the other, stop the old one instead."
	if p.member.isAbsent() {
		sentence = fmt.Sprintf("%s does not respond at %s, where it is listed. Another process has its name, at %s.", p.Name, p.member.Addr, p.Addr)
		remedy = movedAdvice
	}
	if p.status == claimantRejecting {
		sentence += fmt.Sprintf(" The node at %s did not confirm its name: %s.", p.Addr, p.reason())
		remedy = "Check the name of the node at " + p.Addr + " first. " + remedy
	}
	return sentence, remedy
}

// recordLifetime explains how the record of a claimant shows whether a duplicate is running.
const recordLifetime = "The members keep such a record for about a minute after the process has stopped, or for several minutes in a " +
	"large cluster or with a long PushPullInterval. If this persists, a duplicate is still running."

// claimantsWith returns the names and addresses of the claimants that have the given status.
func (r *passResult) claimantsWith(status claimantStatus) (who []string) {
	for _, p := range r.claimants {
		if p.status == status {
			who = append(who, p.Name+" at "+p.Addr)
		}
	}
	return who
}

// stoppedClaimantsNote returns a note about the claimants that have stopped, or "" if there are
// none. It allows for a duplicate, because a firewall can refuse connections too, and because a
// list has only the latest claimant to a name.
func stoppedClaimantsNote(pass *passResult) string {
	who := pass.claimantsWith(claimantStopped)
	if len(who) == 0 {
		return ""
	}
	return text.Inflect("{A second process|Other processes} recently used {a member's name|members' names}, "+
		"but {seems|seem} to have stopped or been renamed: ", who) + text.JoinNames(who) + ". " + recordLifetime
}

// unknownClaimantsNote returns a note about the claimants that may be running, or "" if there are
// none. They are not a finding, because the address of a stopped container often vanishes.
func unknownClaimantsNote(pass *passResult) string {
	who := pass.claimantsWith(claimantUnknown)
	if len(who) == 0 {
		return ""
	}
	return text.Inflect("{A second process|Other processes} recently used {a member's name|members' names}, "+
		"and this command cannot tell whether {it is|they are} still running: ", who) + text.JoinNames(who) +
		text.Inflect(". To find out, look for a process at {that address|those addresses}, or run doctor again later. ", who) + recordLifetime
}

// skippedClaimantsNote says that the limit was reached, or returns "" if it was not.
func skippedClaimantsNote(pass *passResult) string {
	if pass.numSkippedClaimants == 0 {
		return ""
	}
	return fmt.Sprintf("The lists name %d processes that recently used a member's name, but doctor checks only %d, which is its limit. "+
		"The others may be running. To check another random selection, run doctor again.",
		len(pass.claimants)+pass.numSkippedClaimants, len(pass.claimants))
}
