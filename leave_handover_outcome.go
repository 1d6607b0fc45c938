package memberlist

// This file derives the outcome of a handover, which HandedOver and the warning of Leave report.

// handoverOutcome is what a successful call to Leave has done with the node's data.
type handoverOutcome uint32

const (
	outcomeNone    handoverOutcome = iota // Leave has not been called, is running, or has failed
	outcomeNoData                         // there was nothing to hand over
	outcomeAcked                          // a member has acked all of the data
	outcomeAlone                          // nothing was handed over, and no member remains
	outcomeGivenUp                        // the Delegate did not run empty, or an earlier call gave up
	outcomeUnacked                        // this call has given up on an ack, and logs a warning
)

// isHandedOver is the result of Memberlist.HandedOver.
func (o handoverOutcome) isHandedOver() bool { return o == outcomeNoData || o == outcomeAcked }

// outcome derives the outcome of a handover whose steps have ended with err. It does not matter
// after an error that fails Leave, except that outcomeUnacked carries over to later calls.
func (h *handover) outcome(err error, peers handoverPeers) handoverOutcome {
	switch {
	case err == errNoRecipient, h.worstRound == outcomeUnacked:
		return outcomeUnacked
	case h.service.hasGivenUp.Load():
		return outcomeGivenUp
	case !peers.mayExist:
		return outcomeAlone
	}
	return h.worstRound
}

// atReturn returns the outcome as of the end of Leave, when numMembers remain. Without an ack, the
// last node may still hold the only copy of its user state.
func (o handoverOutcome) atReturn(numMembers int) handoverOutcome {
	if o == outcomeNoData && numMembers == 0 {
		return outcomeAlone
	}
	return o
}
