package doctor

// This file decides from the check of a claimant whether that process is running.

import (
	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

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

// classify interprets the finished check of a claimant.
func (p *checkedClaimant) classify(seeds []*checkedNode) claimantStatus {
	state, addr, listed := p.list.get(p.name)
	listsItself := listed && addr == p.addr && state == memberlist.StateAlive
	isMemberItself := p.member.isRunning() && p.advertisedAddr() == p.member.advertisedAddr()
	switch {
	case (!p.noAck || listsItself) && !isMemberItself:
		return claimantRunning
	case p.mayBeElsewhere: // the response, or the lack of one, came from this host
		return claimantUnknown
	case p.err == nil, client.IsRefused(p.err), client.IsUnknownProtocol(p.err):
		return claimantStopped
	case client.IsWrongName(p.err):
		// Nodes need not verify names, so the certificate alone does not rule out the claimant.
		if hasLiveMemberAt(p.addr, seeds) {
			return claimantStopped
		}
	case client.IsCredentialError(p.err) && !hasLiveMemberAt(p.addr, seeds):
		return claimantRejecting
	}
	return claimantUnknown
}
