package history

// This file finds each member's stalls and silences. A stall is a period in which a member's
// process did not run, and a silence is a period in which the member did not receive any acks.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// span is a period in which a member was stalled or received no acks.
type span struct {
	from, to time.Duration
	lasted   time.Duration // less than to-from if the condition was intermittent
	times    int
}

// isOpen reports whether the span still lasted when the journal was read.
func (s span) isOpen() bool { return s.to >= 0 }

// findSelfObservations extracts the member's stalls and silences from its journal.
func (o *observer) findSelfObservations() {
	o.stalls = nil
	o.silences = nil
	for i := range o.entries {
		e := &o.entries[i]
		switch s := (span{from: e.firstAt, to: e.at, lasted: e.lasted, times: e.times}); {
		case e.about != o.name || e.at <= e.firstAt:
		case e.reason == memberlist.ReasonPaused:
			o.stalls = append(o.stalls, s)
		case e.reason == memberlist.ReasonHeardNobody:
			o.silences = append(o.silences, s)
		}
	}
}

// overlap returns how much of a period the spans cover, and the union of the spans that touch it.
func overlap(spans []span, from, to time.Duration) (inside time.Duration, union span) {
	for _, s := range spans {
		common := min(s.to, to) - max(s.from, from)
		if common <= 0 {
			continue
		}
		inside += time.Duration(float64(common) * float64(s.lasted) / float64(s.to-s.from))
		if union.times == 0 {
			union.from, union.to = s.from, s.to
		}
		union.from, union.to = min(union.from, s.from), max(union.to, s.to)
		union.lasted += s.lasted
		union.times += max(s.times, 1)
	}
	return inside, union
}

// inferSilences returns the periods in which a member lost all of several peers. Its journal does
// not record these periods, because a node that has declared its peers dead no longer expects acks.
func (ev *evidence) inferSilences(o *observer) (silences []span) {
	var run []*journalEntry // deaths that o declared with no return in between
	finish := func(to time.Duration) {
		if len(run) == 0 {
			return
		}
		// A node without acks waits three intervals, and then for one more probe, before it accuses
		// a peer.
		from := run[0].at - run[0].lasted - selfCheckIntervals*ev.interval
		last := run[len(run)-1].at
		to = min(to, o.runUntil(last))
		run = nil
		isLost := func(peer *observer) bool {
			ours, theirs := o.lastChange(peer.name, last+ev.intervals(lastPeerIntervals)), peer.lastChange(o.name, last)
			isAccused := ours != nil && ours.isAccusation() && ours.at < to
			isAccuser := theirs != nil && theirs.isAccusation()
			isUnreachableNow := peer.result == queryUnreachable && to >= 0 && last > -ev.intervals(lastPeerIntervals)
			return isAccused || isAccuser || isUnreachableNow
		}
		remaining := ev.peersAt(o, last)
		hasLostAll := len(remaining) == 0 || (len(remaining) == 1 && isLost(remaining[0]))
		if !hasLostAll || len(ev.peersAt(o, from)) < 2 {
			return
		}
		for _, r := range ev.reports[o.name] { // its peers may have noticed first
			if r.firstAt < last && ev.returnAfter(r.entries) > last {
				from = min(from, r.firstAt-r.entries[0].lasted-ev.interval)
			}
		}
		if recorded, _ := overlap(o.silences, from, to); recorded == 0 && to > from {
			silences = append(silences, span{from: from, to: to, lasted: to - from, times: 1})
		}
	}
	for i := range o.entries {
		switch e := &o.entries[i]; {
		case e.isReturn():
			finish(e.at)
		case e.reason == memberlist.ReasonTimeout:
			if len(run) > 0 && e.at-run[len(run)-1].at > ev.intervals(deathGapIntervals) {
				run = nil
			}
			run = append(run, e)
		}
	}
	finish(0)
	return silences
}

// peersWereDown reports whether none of a member's peers could have sent it an ack during a
// silence. Such a silence is not evidence of a fault in the member's own network.
func (ev *evidence) peersWereDown(o *observer, silence span) bool {
	unconnectable := slices.Concat(ev.rejections.peersDuring(o.name, silence.from, silence.to))
	return !slices.ContainsFunc(ev.peersAt(o, silence.from), func(peer *observer) bool {
		stalled, _ := overlap(peer.stalls, silence.from, silence.to)
		last := o.lastChange(peer.name, silence.to)
		hasLeft := last != nil && last.to == memberlist.StateLeft
		down := 2*stalled > silence.lasted || hasLeft || slices.Contains(unconnectable, peer.name) ||
			peer.isStranded || ev.wasNotRunning(peer, o, silence)
		return !down
	})
}

// wasNotRunning reports whether the lack of a running process explains why peer did not ack during
// a silence of o. An exit does not explain a silence that was established by then, which only
// the peer's accusation or removal of o proves: the start of an inferred silence is an estimate.
func (ev *evidence) wasNotRunning(peer, o *observer, silence span) bool {
	last := peer.lastChange(o.name, peer.runUntil(silence.from))
	wasEstablished := last != nil && last.to != memberlist.StateAlive &&
		peer.ranThrough(silence.from, silence.from+ev.intervals(reactionIntervals))
	switch {
	case wasEstablished, peer.ranThrough(silence.from, silence.to):
		return false
	case peer.nextStart(silence.from) < silence.to, ev.refusedBetween(peer.name, silence.from, silence.to):
		return true
	case silence.isOpen():
		return peer.result == queryRefused || peer.result == queryHung
	}
	return peer.neverRecovered(o, silence.from)
}

// neverRecovered reports whether accuser accused o after the given time, and did not see that
// process of o alive again.
func (o *observer) neverRecovered(accuser *observer, after time.Duration) bool {
	last := accuser.lastChange(o.name, o.nextStart(after)-1)
	return last != nil && last.at > after && last.isAccusation()
}
