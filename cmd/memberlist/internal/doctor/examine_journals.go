package doctor

// This file fetches the members' journals, and pings the members that only the journals still know.

import (
	"context"
	"sync"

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
