package history

// This file draws conclusions from the journal of a witness, which is the only node that can be
// reached through a tunnel or a forwarded port. That journal shows only one side of each fault.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// witnessFaults finds what the other journals would normally show: the stalls and silences for which
// the witness was accused, its own leave, and the members that restarted before they were declared
// dead.
func (ev *evidence) witnessFaults() (found []*outage) {
	m := ev.witness
	if m == nil {
		return nil
	}
	wasAccused := func(s span) bool {
		return s.lasted >= ev.minDisruption() && m.refutedBetween(s.from, s.to+ev.intervals(lateRefutationIntervals))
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
		from := e.at - e.lasted
		if isCleared && ev.wasLastRefusedBetween(e.about, from-ev.intervals(probeFailureIntervals), e.at) {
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
		o.variant = variantOutOfReach
		o.peers = []string{ev.witness.name}
	case o.kind == kindRestarted && o.variant == variantNone:
		o.variant = variantRefusing
	case o.kind == kindMoved && o.variant == variantNone: // it need not have restarted
		o.variant = variantRan
	case isLinkFault && o.name == ev.witness.name && o.variant != variantLink: // it sees only its own links
		o.variant = variantWitnessLinks
	}
}
