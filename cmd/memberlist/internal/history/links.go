package history

// This file finds network faults that members survived. Each failure is between two members and
// the fault can be at either end, so it is attributed to the member that the most failures have in
// common.

import (
	"cmp"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// linkFailure records that one member failed to reach another.
type linkFailure struct {
	from, to    string
	firstAt, at time.Duration
	times       int
}

// newLinkFailure returns the failure that an observation records, with the given number of occurrences.
func newLinkFailure(e *journalEntry, times int) linkFailure {
	return linkFailure{from: e.observer.name, to: e.about, firstAt: e.firstAt, at: e.at, times: times}
}

func (f linkFailure) involves(name string) bool { return f.from == name || f.to == name }

// udpFaults finds members whose probes succeeded only through the TCP fallback ping. Each such
// probe proves by itself that TCP worked after the packets had failed.
func (ev *evidence) udpFaults() []*outage {
	var failures []linkFailure
	for _, name := range sortedKeys(ev.about) {
		for _, e := range ev.about[name] {
			if e.reason == memberlist.ReasonOnlyStreams && ev.isTrusted(e) {
				failures = append(failures, newLinkFailure(e, e.times))
			}
		}
	}
	kind := kindUDPBlocked
	if ev.packetsUseTCP {
		kind = kindLoss
	}
	// Occasional fallbacks are normal, so require one in about every third probe interval.
	return slices.DeleteFunc(ev.attribute(kind, failures, 5), func(o *outage) bool {
		return time.Duration(o.times)*ev.interval < (o.lastSeenAt-o.from)*3/10
	})
}

// tcpFaults finds members whose TCP connections failed while their probes kept succeeding. Journals
// do not record successful probes, so the proof is that neither end was suspected in the time that
// the failure detector needs. More recent failures extend a fault but do not count toward it.
func (ev *evidence) tcpFaults() []*outage {
	var failures []linkFailure
	for _, name := range sortedKeys(ev.about) {
		for _, e := range ev.about[name] {
			if e.reason != memberlist.ReasonNoStream && e.reason != memberlist.ReasonRefused {
				continue
			}
			if times, ok := ev.unexplainedFailures(e); ok {
				failures = append(failures, newLinkFailure(e, times))
			}
		}
	}
	return ev.attribute(kindTCPBlocked, failures, 2)
}

// unexplainedFailures returns how many of an entry's failed connections are settled and happened
// while both ends were healthy, or false if other trouble explains all of them. An entry has only
// the times of its first and last failure, so the failures are assumed to be evenly spaced.
func (ev *evidence) unexplainedFailures(e *journalEntry) (times int, ok bool) {
	const maxSamples = 8
	numSamples := min(max(e.times, 1), maxSamples)
	spacing := (e.at - e.firstAt) / time.Duration(max(numSamples-1, 1))
	numSettled := 0
	for i := range numSamples {
		at := e.firstAt + time.Duration(i)*spacing
		if last := e.observer.lastChange(e.about, at); last != nil && last.to != memberlist.StateAlive {
			continue
		}
		from, to := at-ev.intervals(healthyMarginIntervals), at+ev.intervals(healthyMarginIntervals)
		if ev.wasHealthy(e.observer.name, from, to) && ev.wasHealthy(e.about, from, to) {
			ok = true
			numSettled += btoi(ev.isSettled(at))
		}
	}
	return e.times * numSettled / numSamples, ok
}

// wasHealthy reports whether probes to and from a member worked throughout a period: it was not
// accused, gone, stalled or isolated, and none of its probes needed the TCP fallback.
func (ev *evidence) wasHealthy(name string, from, to time.Duration) bool {
	m := ev.member(name)
	stalled, _ := overlap(m.stalls, from, to)
	silent, _ := overlap(m.silences, from, to)
	usedFallback := func(e *journalEntry) bool {
		return e.reason == memberlist.ReasonOnlyStreams && e.at > from && e.firstAt < to
	}
	if stalled >= ev.minDisruption() || silent > 0 || m.refutedBetween(from, to) ||
		slices.ContainsFunc(m.entries, func(e journalEntry) bool { return usedFallback(&e) }) {
		return false
	}
	return !slices.ContainsFunc(ev.about[name], func(e *journalEntry) bool {
		restarted := e.reason == memberlist.ReasonRefused && m.nextStart(e.firstAt) < to
		hasFailed := e.isAccusation() || e.isEnd() || restarted
		return usedFallback(e) || (hasFailed && e.at >= from && e.at <= to)
	})
}

// lossFaults finds members that repeatedly refuted suspicions, or repeatedly raised suspicions that
// were refuted.
func (ev *evidence) lossFaults() []*outage {
	var failures []linkFailure
	for _, name := range sortedKeys(ev.about) {
		var pending *journalEntry // the first record of the latest suspicion
		seen := make(map[uint32]bool)
		for _, e := range ev.about[name] {
			switch {
			case e.isSuspicion() && !seen[e.incarnation]: // a refutation raises the incarnation
				seen[e.incarnation] = true
				pending = e
			case pending != nil && e.isChangeTo(memberlist.StateAlive):
				bothSurvived := ev.reportNear(name, pending.at) == nil &&
					ev.reportNear(pending.source, pending.at) == nil
				if pending.source != name && bothSurvived {
					failures = append(failures, linkFailure{
						from: pending.source, to: name, firstAt: pending.at, at: pending.at, times: 1,
					})
				}
				pending = nil
			}
		}
	}
	faults := slices.DeleteFunc(ev.attribute(kindLoss, failures, 5), func(o *outage) bool {
		return o.lastSeenAt-o.from < minLossIntervals*ev.interval
	})
	for _, o := range faults { // only the member's own journal can tell packet loss from stalls
		m := ev.member(o.name)
		if stalled, stall := overlap(m.stalls, o.from, o.lastSeenAt); stalled > ev.minDisruption() {
			o.kind = kindSlow
			o.variant = variantNone
			o.lasted = stall.lasted
		} else if !m.ranMostOf(o.from, o.lastSeenAt) {
			o.kind, o.variant = kindUnknown, variantIntermittent
		}
	}
	return faults
}

// attribute splits failures into episodes, and returns an outage of the given kind for each member
// that is involved in at least minTimes failures of an episode. It ignores the failures of a
// stranded member, because pings and acks for that member both go to its advertised address.
func (ev *evidence) attribute(kind incidentKind, failures []linkFailure, minTimes int) (found []*outage) {
	failures = slices.DeleteFunc(failures, func(f linkFailure) bool {
		return ev.member(f.from).isStranded || ev.member(f.to).isStranded
	})
	slices.SortStableFunc(failures, func(a, b linkFailure) int { return cmp.Compare(a.firstAt, b.firstAt) })
	for len(failures) > 0 {
		end := 1
		lastAt := failures[0].at
		for ; end < len(failures) && failures[end].firstAt < lastAt+ev.intervals(linkFailureGapIntervals); end++ {
			lastAt = max(lastAt, failures[end].at)
		}
		for episode := failures[:end]; ; {
			name, times := ev.mostInvolved(episode)
			if times < minTimes {
				break
			}
			// A fault at one member soon involves a second peer, so a single link needs more
			// evidence.
			if o := ev.linkOutage(kind, name, episode); o.variant != variantLink || times >= 2*minTimes {
				found = append(found, o)
			}
			episode = slices.DeleteFunc(episode, func(f linkFailure) bool { return f.involves(name) })
		}
		failures = failures[end:]
	}
	return found
}

// mostInvolved returns the member with the most failures. In a tie, it prefers a member that stands
// out.
func (ev *evidence) mostInvolved(failures []linkFailure) (name string, times int) {
	counts := make(map[string]int)
	for _, f := range failures {
		counts[f.from] += f.times
		counts[f.to] += f.times
	}
	for _, candidate := range sortedKeys(counts) {
		if n := counts[candidate]; n > times || (n == times && ev.standsOut(candidate)) {
			name = candidate
			times = n
		}
	}
	return name, times
}

// standsOut reports whether the query failed for a member although it succeeded for most others.
func (ev *evidence) standsOut(name string) bool {
	numOK := 0
	for _, m := range ev.members {
		numOK += btoi(m.result == queryOK)
	}
	return ev.member(name).result > queryOK && 2*numOK > len(ev.members)
}

// linkOutage returns the outage that consists of a member's failures.
func (ev *evidence) linkOutage(kind incidentKind, name string, failures []linkFailure) *outage {
	c := cause{kind: kind, from: never, to: -never}
	peers := make(map[string]bool)
	onlyOutgoing := true
	for _, f := range failures {
		if f.involves(name) {
			c.from = min(c.from, f.firstAt)
			c.to = max(c.to, f.at)
			c.times = c.times + f.times
			peers[f.from] = true
			peers[f.to] = true
			onlyOutgoing = onlyOutgoing && f.from == name
		}
	}
	delete(peers, name)
	c.peers = sortedKeys(peers)
	switch {
	case len(c.peers) == 1 && !ev.standsOut(name): // either end may be at fault
		c.variant = variantLink
	case kind == kindTCPBlocked && onlyOutgoing:
		c.variant = variantOutgoing
	}
	o := survivedOutage(name, c)
	stillBlocksQuery := kind == kindTCPBlocked && ev.member(name).result > queryOK &&
		c.to > -ev.intervals(recentTCPFaultIntervals)
	if !ev.isSettled(c.to) || stillBlocksQuery {
		o.to = never // nothing shows that the fault has ended
	}
	return o
}
