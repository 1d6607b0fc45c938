package history

import "time"

// This file lists the causes that an outage can have.

// incidentKind is the class of a cause. Its values appear in the JSON output.
type incidentKind string

const (
	kindNone        incidentKind = "" // there is nothing to report
	kindLeft        incidentKind = "left"
	kindMoved       incidentKind = "moved"
	kindRestarted   incidentKind = "restarted"
	kindEnded       incidentKind = "ended"
	kindFrozen      incidentKind = "frozen"
	kindSlow        incidentKind = "slow"
	kindCutOff      incidentKind = "cut-off"
	kindOneWay      incidentKind = "one-way"
	kindSplit       incidentKind = "split"
	kindUDPBlocked  incidentKind = "udp-blocked"
	kindTCPBlocked  incidentKind = "tcp-blocked"
	kindLoss        incidentKind = "loss"
	kindCertificate incidentKind = "certificate"
	kindUnknown     incidentKind = "unknown"
)

// causeVariant selects among the wordings of an incidentKind.
type causeVariant string

const (
	variantNone               causeVariant = ""
	variantEarlier            causeVariant = "earlier"
	variantHung               causeVariant = "hung"
	variantLink               causeVariant = "link"
	variantOutgoing           causeVariant = "outgoing"
	variantUnreachable        causeVariant = "unreachable"
	variantNoJournal          causeVariant = "no journal"
	variantUnsaved            causeVariant = "unsaved"
	variantReplaced           causeVariant = "replaced"
	variantRefusing           causeVariant = "refusing"
	variantSharedAddress      causeVariant = "shared address"
	variantLocalAddress       causeVariant = "local address"
	variantJournalUnavailable causeVariant = "journal unavailable"
	variantTooEarly           causeVariant = "too early"
	variantNoAcks             causeVariant = "no acks"
	variantIntermittent       causeVariant = "intermittent"
	variantRejecting          causeVariant = "rejecting"
	variantBadCertificate     causeVariant = "bad certificate"
	variantBadVerifier        causeVariant = "bad verifier"
	variantWasRejected        causeVariant = "was rejected"
	variantWasRejecting       causeVariant = "was rejecting"
	variantRan                causeVariant = "ran"
	variantTakeover           causeVariant = "takeover"
	variantHandover           causeVariant = "handover"
	variantPendingTakeover    causeVariant = "pending takeover"
	variantFalsePositive      causeVariant = "false positive"
	variantOutOfReach         causeVariant = "out of reach"
	variantWitnessNoAcks      causeVariant = "witness without acks"
	variantWitnessAccused     causeVariant = "witness accused"
	variantWitnessLinks       causeVariant = "witness links"
)

// cause is the explanation of an outage.
type cause struct {
	kind       incidentKind
	variant    causeVariant
	from, to   time.Duration // the period of the fault; to is never if it has not ended
	lasted     time.Duration // total duration of a stall or silence
	formerAddr string        // the address from which the member moved
	newAddr    string        // the address to which the member moved, or "" if that is unknown

	// times is how often a repeated fault occurred, or 0. The timeline of a survived outage states it.
	times int
	// peers is the other side of the fault. If a member survived and times is 0, peers must instead be
	// the members that it declared dead, because the timeline says so.
	peers []string

	// wasTakenOver is set if the outage ended when a running process took over the member's name.
	wasTakenOver bool

	episode *rejectionEpisode // the rejections behind kindCertificate
}

// isExit reports whether the cause is that the member left or that its process exited.
func (c *cause) isExit() bool {
	return c.kind == kindLeft || c.kind == kindEnded || c.kind == kindRestarted || c.kind == kindMoved
}
