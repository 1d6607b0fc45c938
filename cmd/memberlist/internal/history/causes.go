package history

// This file finds the cause of each outage. Two rules keep it from claiming more than the evidence
// shows:
//
//   - A claim that something worked needs evidence that is newer than the failure.
//   - The absence of an entry is evidence only once the entry would have had time to appear. Until
//     then, only direct evidence names a cause: a refused connection, a hung process, a stall or a
//     restart.

import (
	"cmp"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// isSettled reports whether the failure detector has had time to react to a failure at the given
// time, so that the journals would show the reaction.
func (ev *evidence) isSettled(failedAt time.Duration) bool {
	return failedAt <= -ev.intervals(reactionIntervals)
}

// diagnose returns all outages with their causes.
func (ev *evidence) diagnose() (found []*outage) {
	udpFaults := ev.udpFaults()
	var mistaken []*journalEntry
	for _, name := range sortedKeys(ev.about) {
		outages, wrong := ev.outagesOf(name)
		mistaken = append(mistaken, wrong...)
		for _, o := range outages {
			if o.cause = ev.causeOf(o, udpFaults); o.kind != kindNone {
				found = append(found, o)
			}
		}
	}
	ev.extendPartitions(found)
	found = append(found, ev.successorFaults(found)...)
	// Lesser findings are usually symptoms of a nearby outage, so they are added last, in order of
	// precedence.
	lesser := slices.Concat(
		ev.localAddressFaults(), ev.quickRestarts(), ev.certificateFaults(), ev.selfReported(mistaken),
		ev.witnessFaults(), udpFaults, ev.lossFaults(), ev.tcpFaults())
	for _, o := range lesser {
		if !slices.ContainsFunc(found, func(other *outage) bool { return ev.isSymptom(o, other) }) {
			found = append(found, o)
		}
	}
	if ev.witness != nil {
		for _, o := range found {
			ev.limitToWitness(o)
		}
	}
	return found
}

// isSymptom reports whether the lesser finding o is explained by another outage.
func (ev *evidence) isSymptom(o, other *outage) bool {
	switch {
	case other.name != o.name:
		return false
	case o.kind == kindRestarted:
		return other.onsetAt <= o.to && o.from <= other.to+ev.intervals(lateRestartIntervals)
	case o.to == never && other.to != never:
		return false
	case other.isExit() && o.to != never && o.from < other.onsetAt-ev.intervals(exitLeadIntervals):
		return false // an exit does not explain the trouble that preceded it
	case o.kind == kindCertificate: // no other fault causes rejections
		return o.episode == other.episode
	case o.kind == kindTCPBlocked: // an outage explains only the failures of its own time
		return ev.isNear(other, o.from) && ev.isNear(other, o.to)
	}
	return ev.isNear(other, o.from) || ev.isNear(other, o.to)
}

// causeOf returns the cause of an outage by the first rule that applies. The kind is empty for a
// suspicion that nothing confirms, because the fault may as well be the accuser's.
func (ev *evidence) causeOf(o *outage, udpFaults []*outage) cause {
	m := ev.member(o.name)
	c := cause{from: o.suspectedAt, to: o.rejoinedAt}
	if o.phase == phaseRejoined && o.rejoinedAt == never {
		c.to = o.lastSeenAt
	}
	restartDeadline := min(c.to+ev.intervals(lateRestartIntervals), never)
	move := ev.moveEnding(o, restartDeadline)
	episode := ev.episodeCausing(o)
	refused := ev.refusedBetween(o.name, o.onsetAt, min(o.lastSeenAt+ev.intervals(lateRefusalIntervals), c.to))
	isRunningAgain := o.phase == phaseRejoined || m.result == queryOK
	outlived := m.ranThrough(o.onsetAt, o.declaredAt) && o.entries[0].reason != memberlist.ReasonMoved
	inJournal := ev.causeInJournal(m, o, c, udpFaults)
	hasRestarted := m.nextStart(min(o.onsetAt, m.startedAt)) < restartDeadline || (refused && isRunningAgain)
	// An earlier process can seem to have outlived its crash, if the journal has dropped the next
	// start or the wall clock was set back. To rule out a restart, it must have recorded the fault.
	recordedFault := inJournal.kind != kindUnknown || (!refused && m.recordedFailureAfter(o.onsetAt))
	isCredible := m.ranSince(o.onsetAt) || !hasRestarted || recordedFault
	wasStranded := m.isStranded && o.lastSeenAt > ev.movedAt(o.name)
	hasStalled := inJournal.kind == kindFrozen || inJournal.kind == kindSlow
	switch {
	case o.isLeave() && move != nil && m.tookOver(move, o.declaredAt):
		// A handover is a leave too, so it comes before the plain leave.
		return ev.takeoverCause(m, o, c, move, restartDeadline)
	case o.isLeave():
		// The member announced its leave, whereas the rules below infer a cause, and would take the
		// exit that follows for a failure.
		c.kind = kindLeft
		c.from = o.declaredAt
		c.to = o.declaredAt
	case move == nil && wasStranded && !hasStalled:
		// A local address can lead to the wrong host, so the refusals and query results that the
		// rules below use prove nothing about the member.
		c.kind, c.variant = kindUnknown, variantLocalAddress
	case move == nil && ev.sharesAddress(m, o.onsetAt):
		// The member list looks as it does after a replacement, so this comes before that rule.
		c.kind, c.variant = kindUnknown, variantSharedAddress
	case m.result == queryReplaced && o.phase == phaseGone:
		// A replacement ends the incident, which the rules below would leave open.
		c.kind = kindRestarted
		c.variant = variantReplaced
		c.to = o.lastSeenAt
	case episode != nil && !refused:
		// A rejected member runs without acks, which its journal would show as a network fault.
		c.kind = kindCertificate
		c.episode = episode
		c.variant, c.peers = ev.summarizeEpisode(episode)
	case move != nil && (m.tookOver(move, o.onsetAt) || m.formerProcessRanSince(move.source, o.onsetAt)):
		// The member's journal is its successor's, which the rules below would take for the journal
		// of the process that failed.
		return ev.takeoverCause(m, o, c, move, restartDeadline)
	case o.phase == phaseSuspect && m.isBeingTakenOver():
		// No journal has the move yet, so the last rule would report only the failed query.
		c.kind, c.variant = kindMoved, variantPendingTakeover
		c.formerAddr = m.addr
		c.newAddr = m.otherProcess.addr
	case outlived && isCredible:
		// The process ran throughout the failure, so a later move or restart is not the cause.
		return inJournal
	case move != nil:
		// A restart at a new address fits the next rule too, which would omit the move.
		c.kind = kindMoved
		c.formerAddr = move.source
		c.newAddr = ev.addrAfter(move, restartDeadline)
		if m.ranThrough(o.onsetAt, move.at) {
			c.variant = variantRan
		}
	case hasRestarted:
		// The old process is not known to have outlived the failure, so its exit explains the death
		// better than an earlier fault, which the next rule would name.
		c.kind = kindRestarted
		if m.result == queryRefused { // its journal cannot confirm the restart
			c.variant = variantRefusing
		}
	case ev.isCorroborated(o.name, o.onsetAt, o.declaredAt):
		// The saved journal of an earlier process shows the fault, which the next rule would deny.
		return inJournal
	case m.savesJournal() && o.phase != phaseSuspect:
		// The member saves its journal, so the last rule must not advise setting Config.PeersFile.
		c.kind, c.variant = kindUnknown, variantUnsaved
	default:
		// The query shows only the member's present state, so it is the weakest evidence.
		c.kind, c.variant = ev.causeFromQuery(m.result, o.phase, refused)
	}
	return c
}

// sharesAddress reports whether m was running although another member had its address, which shows
// that the other member has not replaced it. Only an outage that began after that member's start
// counts. A push/pull is not a sign of life, because it may repeat old state.
func (ev *evidence) sharesAddress(m *observer, onsetAt time.Duration) bool {
	for _, other := range ev.members {
		if other == m || other.addr != m.addr || other.state != memberlist.StateAlive || !other.hasJournal {
			continue
		}
		hasRunSince := slices.ContainsFunc(ev.about[m.name], func(e *journalEntry) bool {
			isSignOfLife := e.isChangeTo(memberlist.StateAlive) && e.reason != memberlist.ReasonListed
			return isSignOfLife && e.at > other.startedAt+ev.intervals(staleUpdateIntervals)
		})
		if hasRunSince && onsetAt > other.startedAt && !m.ownsJournal() {
			return true
		}
	}
	return false
}

// ownsJournal reports whether the journal at the member's address records that member's start, so
// that the address is rightly its own.
func (o *observer) ownsJournal() bool {
	first := slices.IndexFunc(o.entries, func(e journalEntry) bool { return e.at >= o.startedAt })
	return first >= 0 && o.entries[first].isProcessStart()
}

// isLeave reports whether most of the outage's entries record a graceful leave.
func (o *outage) isLeave() bool {
	numLeaves := 0
	for _, e := range o.entries {
		numLeaves += btoi(e.reason == memberlist.ReasonLeft)
	}
	return 2*numLeaves > len(o.entries)
}

// moveEnding returns the entry about the change of address with which a member came back from an
// outage, or nil if there is no such entry before the deadline. A change that follows the member's
// return belongs to a later outage.
func (ev *evidence) moveEnding(o *outage, deadline time.Duration) *journalEntry {
	returnedAt := make(map[*observer]time.Duration) // only the times within one journal are exact
	for _, e := range ev.about[o.name] {
		at, hasReturned := returnedAt[e.observer]
		switch {
		case e.at < o.suspectedAt || e.at >= deadline:
		case slices.Contains(o.entries, e):
			delete(returnedAt, e.observer)
		case hasReturned && e.at > at:
		case e.isReturn():
			returnedAt[e.observer] = e.at
		case e.reason == memberlist.ReasonReplaced:
			return e
		}
	}
	return nil
}

// addrAfter returns the address to which a member moved, or "" if that is unknown. An entry has
// only the former address, so the new address comes from the next move in the same journal. The
// member's current address is used only if nothing shows a later move or a later process.
func (ev *evidence) addrAfter(move *journalEntry, restartDeadline time.Duration) string {
	m := ev.member(move.about)
	isOutdated := m.hasJournal && m.startedAt >= restartDeadline
	for _, e := range ev.about[move.about] {
		if e.reason == memberlist.ReasonReplaced && e.at > move.at && e.source != move.source {
			if e.observer == move.observer {
				return e.source
			}
			isOutdated = true
		}
	}
	if isOutdated || m.addr == move.source { // the member list may not have the move yet
		return ""
	}
	return m.addr
}

// causeFromQuery returns the cause of an outage that the member's own journal does not cover. The
// remaining evidence is the result of the query for that journal, and whether the member's host
// refused a peer's connection during the outage. The kind is empty for an unconfirmed suspicion.
func (ev *evidence) causeFromQuery(result queryResult, p phase, refused bool) (incidentKind, causeVariant) {
	switch {
	case result == queryOK && p == phaseSuspect:
		return kindNone, variantNone
	case result == queryOK:
		return kindUnknown, variantNoJournal
	case p == phaseRejoined:
		return kindUnknown, variantJournalUnavailable
	case result == queryRefused:
		return kindEnded, variantNone
	case refused:
		return kindEnded, variantEarlier
	case result == queryHung:
		return kindFrozen, variantHung
	case result == queryUnreachable && p == phaseSuspect && ev.queriesMostlyFail(),
		result == queryOutOfReach && p == phaseSuspect:
		return kindNone, variantNone
	case result == queryUnreachable:
		return kindUnknown, variantUnreachable
	}
	return kindUnknown, variantJournalUnavailable
}

// queriesMostlyFail reports whether most members that are listed as alive were unreachable. A
// failed query then points to this host's network rather than to the member.
func (ev *evidence) queriesMostlyFail() bool {
	balance := 0
	for _, m := range ev.members {
		if m.state == memberlist.StateAlive {
			balance += btoi(m.result == queryUnreachable) - btoi(m.result == queryOK)
		}
	}
	return balance > 0
}

// causeInJournal returns the cause of an outage that the member's process outlived.
func (ev *evidence) causeInJournal(m *observer, o *outage, c cause, udpFaults []*outage) cause {
	until := min(o.declaredAt, max(o.lastSeenAt, 0))
	length := until - o.onsetAt
	stalled, stall := overlap(m.stalls, o.onsetAt, until)
	silent, silence := overlap(m.silences, o.onsetAt, until)
	if stalled >= ev.minDisruption() && 3*stalled > length {
		return stallCause(stall)
	}
	if o.phase == phaseSuspect {
		if silent == 0 {
			return c
		}
		return ev.silenceCause(m, silence)
	}
	numAccusers, numNonAccusers := ev.contacts(m, o.onsetAt, c.to)
	udp := slices.IndexFunc(udpFaults, func(u *outage) bool {
		return u.name == o.name && u.from < until && u.to > o.onsetAt
	})
	switch {
	case udp >= 0:
		c.kind = udpFaults[udp].kind
	case o.phase == phaseGone && !ev.isSettled(o.onsetAt),
		o.phase == phaseGone && numNonAccusers == 0 && silent > 0 && !ev.isSettled(-silence.lasted):
		c.kind, c.variant = kindUnknown, variantTooEarly
	case numNonAccusers > numAccusers, silent > 0 && ev.reportersWereSilent(o):
		c.kind = kindSplit
		c.peers = ev.reportersOf(o)
	case numAccusers > 0 && silent > 0:
		c.kind = kindOneWay
		c.lasted = silence.lasted
	case 4*silent > length:
		c.kind = kindCutOff
		c.lasted = silence.lasted
		c.from = silence.from
	case m.refutedBetween(o.onsetAt, min(until, c.to-recoveryIntervals*ev.interval)):
		c.kind = kindLoss
	default:
		c.kind, c.variant = kindUnknown, variantRan
	}
	return c
}

// stallCause returns the cause for a period in which a member's process did not run.
func stallCause(stall span) cause {
	c := cause{kind: kindFrozen, from: stall.from, to: stall.to, lasted: stall.lasted}
	if stall.times > 2 {
		c.kind = kindSlow
	}
	return c
}

// silenceCause returns the cause for a period in which a member received no acks.
func (ev *evidence) silenceCause(m *observer, silence span) cause {
	c := cause{kind: kindUnknown, variant: variantNoAcks, from: silence.from, to: silence.to, lasted: silence.lasted}
	if silence.isOpen() {
		c.to = never
	}
	switch numAccusers, numNonAccusers := ev.contacts(m, silence.from, silence.to); {
	case numNonAccusers > 0 || !ev.isSettled(-silence.lasted):
		// The small side of a partition looks the same, so the cause stays unknown.
	case ev.hasTrustingPeer(m, silence):
	case numAccusers > 0:
		c.kind, c.variant = kindOneWay, variantNone
	case m.refutedBetween(silence.from-ev.intervals(priorRefutationIntervals), silence.to): // some packets get through
	default:
		c.kind, c.variant = kindCutOff, variantNone
	}
	return c
}

// hasTrustingPeer reports whether a peer's journal covers a member's silence without any accusation
// of that member. The member's packets then still reached the peer or one of its relays. Journals
// drop old entries, so this holds only for a recent silence. It does not hold for a process that has
// lost its name, because the peers' entries are then about its successor.
func (ev *evidence) hasTrustingPeer(m *observer, silence span) bool {
	if ev.member(m.name).otherProcess == m {
		return false
	}
	isRecent := silence.to > -ev.intervals(completeJournalIntervals)
	return isRecent && slices.ContainsFunc(ev.peersAt(m, silence.from), func(peer *observer) bool {
		last := peer.lastChange(m.name, silence.to-ev.interval)
		return peer.ranThrough(silence.from, silence.to) && (last == nil || last.to == memberlist.StateAlive)
	})
}

// contacts counts the members whose updates reached m during a fault: those that accused m, and
// those that did not. It ignores updates from the start of the period, which may be older than the
// fault. It also ignores push/pulls and the end of the period, when the network may have recovered
// already. Accusers count only in the first half, because a member that can receive gets
// accusations promptly.
func (ev *evidence) contacts(m *observer, from, to time.Duration) (numAccusers, numNonAccusers int) {
	end := min(to, 0)
	middle := from + (end-from)/2
	accusers := make(map[string]bool)
	for _, e := range ev.about[m.name] {
		// Updates under a successor's name may come from the old process, which need not accuse m.
		if e.isAccusation() && e.at > from && e.at < middle && !ev.isBySuccessor(e, from) {
			accusers[e.observer.name] = true
		}
	}
	seen := map[string]bool{m.name: true, "": true}
	for i := range m.entries {
		e := &m.entries[i]
		earliest := from + preFaultUpdateIntervals*ev.interval
		latest := end - recoveryIntervals*ev.interval
		isAccuser := accusers[e.source]
		if e.reason == memberlist.ReasonDenied { // the fault caused it, so it cannot be much older
			isAccuser = true
			earliest = from + ev.interval
		} else if e.isObservation() || e.reason == memberlist.ReasonListed {
			continue
		}
		if isAccuser {
			latest = min(latest, middle)
		}
		isWithin := func(at time.Duration) bool { return at >= earliest && at <= latest }
		if !seen[e.source] && (isWithin(e.firstAt) || isWithin(e.at)) {
			seen[e.source] = true
			numAccusers = numAccusers + btoi(isAccuser)
			numNonAccusers = numNonAccusers + btoi(!isAccuser)
		}
	}
	return numAccusers, numNonAccusers
}

// reportersWereSilent reports whether the members that recorded a death received no acks either.
// The dead member was then no more isolated than they were.
func (ev *evidence) reportersWereSilent(o *outage) bool {
	return !slices.ContainsFunc(ev.reportNear(o.name, o.declaredAt).entries, func(e *journalEntry) bool {
		silent, _ := overlap(e.observer.silences, o.onsetAt, e.at+ev.interval)
		return silent == 0
	})
}

// refutedBetween reports whether the member refuted an accusation during a period.
func (o *observer) refutedBetween(from, to time.Duration) bool {
	return slices.ContainsFunc(o.entries, func(e journalEntry) bool {
		return e.reason == memberlist.ReasonDenied && e.at > from && e.firstAt < to
	})
}

// quickRestarts finds processes that restarted before they were declared dead: the host refused a
// connection shortly before a process started.
func (ev *evidence) quickRestarts() (found []*outage) {
	for _, name := range sortedKeys(ev.members) {
		for _, run := range ev.members[name].runs {
			for _, e := range ev.about[name] {
				precedesStart := run.startKnown && e.at > run.from-ev.intervals(quickRestartIntervals) &&
					e.at < run.from+ev.interval
				if e.reason == memberlist.ReasonRefused && precedesStart && !ev.wasGoneAround(name, e.at, run.from) {
					restart := cause{kind: kindRestarted, from: e.firstAt, to: run.from}
					found = append(found, survivedOutage(name, restart))
					break
				}
			}
		}
	}
	return found
}

// wasGoneAround reports whether a death or leave of the member is close to a time and can concern
// the process that was replaced at startedAt. The leave of a later process cannot.
func (ev *evidence) wasGoneAround(name string, at, startedAt time.Duration) bool {
	return slices.ContainsFunc(ev.reports[name], func(r *deathReport) bool {
		isLaterLeave := !r.entries[0].isDeath() && r.firstAt > startedAt+ev.intervals(staleUpdateIntervals)
		return r.distanceTo(at) < ev.intervals(nearReportIntervals) && !isLaterLeave
	})
}

// selfReported finds trouble that only the affected member's journal shows: it is receiving no acks
// now, or it declared healthy members dead.
func (ev *evidence) selfReported(mistaken []*journalEntry) (found []*outage) {
	byObserver := make(map[*observer][]*journalEntry)
	for _, e := range mistaken {
		byObserver[e.observer] = append(byObserver[e.observer], e)
	}
	for _, name := range sortedKeys(ev.members) {
		m := ev.members[name]
		// After an outage, a raised local health score can slow the probes enough to look like a
		// silence.
		silences := slices.DeleteFunc(slices.Clone(m.silences), func(s span) bool {
			return s.isOpen() && ev.hasTrustingPeer(m, s)
		})
		entries := byObserver[m]
		slices.SortFunc(entries, func(a, b *journalEntry) int { return cmp.Compare(a.at, b.at) })
		for _, r := range ev.groupReports(entries, func(*journalEntry) bool { return true }) {
			from, to := r.firstAt-ev.intervals(falseDeathIntervals), r.lastAt+ev.interval
			_, stall := overlap(m.stalls, from, to)
			_, silence := overlap(silences, from, to)
			c := cause{kind: kindUnknown, variant: variantFalsePositive, from: r.firstAt, to: r.lastAt}
			if silence.lasted > stall.lasted {
				c = ev.silenceCause(m, silence)
			} else if stall.lasted > 0 {
				c = stallCause(stall)
			}
			for _, e := range r.entries {
				c.peers = append(c.peers, e.about)
			}
			slices.Sort(c.peers)
			c.peers = slices.Compact(c.peers)
			found = append(found, survivedOutage(name, c))
		}
		if i := slices.IndexFunc(silences, span.isOpen); i >= 0 {
			found = append(found, survivedOutage(name, ev.silenceCause(m, silences[i])))
		}
	}
	return found
}
