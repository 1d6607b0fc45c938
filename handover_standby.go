package memberlist

// This file limits the copies of broadcasts that gossip would send only once or twice, because such
// an application may not expect duplicates; see leave_handover_round.go.
//
// A round still contacts several members concurrently, since it would otherwise find the members
// that are leaving or lost one at a time, and miss its deadlines when a cluster stops. The surplus
// members are standbys: they get only an offer, until a recipient of the data fails.

import (
	"context"
	"time"
)

// isStandby reports whether the recipient has only got an offer.
func (rc *recipient) isStandby() bool { return rc.promotion != nil }

// needsStandby reports whether the next member that the round contacts is to be a standby.
func (r *handoverRound) needsStandby() bool {
	return r.data.numCopies < numLeaveConfirmations && len(r.recipients) >= r.data.numCopies
}

// promoteStandbys sends the data to standbys in place of the recipients that have failed or are
// stuck, and reports whether it did. If the first ack is overdue, the recipients may be behind slow
// links, so as many members get the data as are contacted at first.
func (h *handover) promoteStandbys(r *handoverRound, tally roundTally) bool {
	numWanted := r.data.numCopies + tally.numStuck
	overdueFor := min(time.Since(h.timeline.announceAt), time.Since(r.startedAt))
	if tally.numAcked == 0 && overdueFor >= h.timeline.stallTimeout {
		numWanted = max(numWanted, numLeaveConfirmations)
	}
	promoted := tally.ready[:clamp(numWanted-tally.numAcked-tally.numSending, 0, len(tally.ready))]
	for _, rc := range promoted {
		data := h.dataForRecipient(r)
		data.numCopies = 1
		rc.promotion <- data
		*rc = recipient{round: r, node: rc.node, msgs: data.msgs, cancel: rc.cancel, contactedAt: time.Now()}
	}
	return len(promoted) > 0
}

// awaitPromotion reports that a standby would take the data, and waits until it is to get it. The
// transfer then continues with the same offer, because another one would cost two round trips.
func (t *transfer) awaitPromotion(ctx context.Context) error {
	t.report(ctx, transferReport{status: transferAcked})
	select {
	case t.data = <-t.promotion:
		t.promotion = nil
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// isStuck reports whether a recipient is getting the broadcasts on a stream, but its NotifyMsg does
// not seem to make progress; see transfer.watchProgress.
func (h *handover) isStuck(rc *recipient) bool {
	quietFor := min(rc.unresponsiveFor(), time.Since(rc.progressAt))
	return len(rc.msgs) > 0 && rc.status == transferStreaming && quietFor >= h.timeline.absenceTimeout(rc.responseTime)
}
