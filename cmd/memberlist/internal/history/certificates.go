package history

// This file interprets the journal entries about rejected certificates.
//
// A rejection does not show which side is wrong: the holder's certificate, or the rejecter's CA
// file or clock. Counting does not show it either, because a healthy node rejects every faulty
// peer. Counts therefore only choose the subject of a sentence, and a node is blamed only if this
// command's own connection to it fails too (evidence.isAtFault).

import (
	"cmp"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// RejectionWindow is how long a rejection counts as ongoing after its latest occurrence: twice the
// longest RejoinInterval of the presets, so a peer that keeps retrying is reported without gaps.
const RejectionWindow = 2 * time.Minute

// rejection is one member's record of consecutive rejections of a certificate.
type rejection struct {
	holder, rejecter string
	firstAt, lastAt  time.Duration
	endAt            time.Duration // when it ended at the latest, or never if it may still go on
	times            int
}

// newRejection converts an entry with ReasonCertificateRejected. A rejection goes on until the two
// nodes connect. Without such a connection, it counts as ended once it is no longer repeated,
// unless it shortly preceded the peer's death, after which attempts are rare.
func newRejection(e *journalEntry) *rejection {
	r := &rejection{holder: e.about, rejecter: e.source, firstAt: e.firstAt, lastAt: e.at, times: e.times}
	r.endAt = e.at + RejectionWindow
	switch last := e.observer.lastChange(r.peerOf(e.observer.name), never); {
	case e.lasted > 0:
		r.endAt = min(r.endAt, max(e.firstAt+e.lasted, e.at))
	case last != nil && last.isReturn() && last.at > e.at:
		r.endAt = min(r.endAt, last.at)
	case r.endAt > 0, last != nil && last.isDeath() && r.endAt > last.at:
		r.endAt = never
	}
	return r
}

// peerOf returns the other node of a rejection that involves the named node.
func (r *rejection) peerOf(name string) string {
	if r.holder == name {
		return r.rejecter
	}
	return r.holder
}

// rejectionIndex holds rejections under the names of both of their nodes.
type rejectionIndex map[string][]*rejection

func (index rejectionIndex) add(r *rejection) {
	index[r.holder] = append(index[r.holder], r)
	index[r.rejecter] = append(index[r.rejecter], r)
}

// peersDuring returns the nodes that rejected the named node's certificate during a period, and
// the nodes whose certificates it rejected.
func (index rejectionIndex) peersDuring(name string, from, to time.Duration) (rejecters, holders []string) {
	for _, r := range index[name] {
		switch {
		case r.endAt < from || r.firstAt > to:
		case r.holder == name:
			rejecters = append(rejecters, r.rejecter)
		default:
			holders = append(holders, r.holder)
		}
	}
	slices.Sort(rejecters)
	slices.Sort(holders)
	return slices.Compact(rejecters), slices.Compact(holders)
}

// rejectionEpisode is a series of rejections that overlap in time and have a node in common.
type rejectionEpisode struct {
	name            string // the common node, which is not necessarily at fault
	firstAt, lastAt time.Duration
	endAt           time.Duration // never if the episode may still go on
	times           int
}

func (ep *rejectionEpisode) add(r *rejection) {
	ep.lastAt = max(ep.lastAt, r.lastAt)
	ep.endAt = max(ep.endAt, r.endAt)
	ep.times = max(ep.times, r.times) // a sum would count the records of both ends
}

// indexRejections fills in ev.rejections and ev.episodes.
func (ev *evidence) indexRejections() {
	var all []*rejection
	for _, name := range sortedKeys(ev.members) {
		m := ev.members[name]
		for i := range m.entries {
			if e := &m.entries[i]; e.reason == memberlist.ReasonCertificateRejected {
				all = append(all, newRejection(e))
			}
		}
	}
	slices.SortStableFunc(all, func(a, b *rejection) int { return cmp.Compare(a.firstAt, b.firstAt) })
	ev.rejections = make(rejectionIndex)
	unconfirmed := make(rejectionIndex)
	for _, r := range all {
		ev.rejections.add(r)
		if ev.sideFailingQuery(r) == "" {
			unconfirmed.add(r)
		}
	}
	ev.episodes = make(map[string][]*rejectionEpisode)
	for _, r := range all {
		name := ev.sideFailingQuery(r)
		if name == "" {
			name = unconfirmed.commonSide(r)
		}
		episodes := ev.episodes[name]
		if n := len(episodes); n == 0 || r.firstAt > episodes[n-1].endAt+ev.intervals(rejectionGapIntervals) {
			episodes = append(episodes, newEpisode(name, r))
		}
		episodes[len(episodes)-1].add(r)
		ev.episodes[name] = episodes
	}
}

func newEpisode(name string, first *rejection) *rejectionEpisode {
	return &rejectionEpisode{
		name: name, firstAt: first.firstAt, lastAt: first.lastAt, endAt: first.endAt, times: first.times,
	}
}

// sideFailingQuery returns the node of an ongoing rejection with which this command's own handshake
// failed in the same way, or "" if there is none.
func (ev *evidence) sideFailingQuery(r *rejection) string {
	switch {
	case r.endAt != never:
	case ev.member(r.holder).handshake == client.HandshakeUntrusted:
		return r.holder
	case ev.member(r.rejecter).handshake == client.HandshakeRejected:
		return r.rejecter
	}
	return ""
}

// commonSide returns the holder of r, unless the rejecter rejected more nodes at the time than
// rejected the holder.
func (index rejectionIndex) commonSide(r *rejection) string {
	rejecters, _ := index.peersDuring(r.holder, r.firstAt, r.endAt)
	_, holders := index.peersDuring(r.rejecter, r.firstAt, r.endAt)
	if len(holders) > len(rejecters) {
		return r.rejecter
	}
	return r.holder
}

// isAtFault reports whether the evidence shows that a member's certificate, or its CA file or
// clock, is wrong now. This command's handshake with the member must have failed, like an ongoing
// one of a peer. Because this command's own files or clock may be the wrong ones, most members must
// also accept this command, and have rejections with the member or have lost it.
func (ev *evidence) isAtFault(name string) bool {
	if !slices.ContainsFunc(ev.rejections[name], func(r *rejection) bool { return ev.sideFailingQuery(r) == name }) {
		return false
	}
	rejecters, holders := ev.rejections.peersDuring(name, never, never)
	numAgainst, numOthers := 0, 0
	for _, m := range ev.members {
		last := m.lastChange(name, never)
		hasLost := last != nil && last.isAccusation()
		switch hasConflict := hasLost || slices.Contains(rejecters, m.name) || slices.Contains(holders, m.name); {
		case m.result == queryOK && hasConflict:
			numAgainst++
		case m.result == queryOK, m.handshake == ev.member(name).handshake:
			numOthers++
		}
	}
	return numAgainst > numOthers
}

// episodeDuring returns the named node's latest episode with rejections in a period, or nil.
func (ev *evidence) episodeDuring(name string, from, to time.Duration) *rejectionEpisode {
	for _, ep := range slices.Backward(ev.episodes[name]) {
		if ep.lastAt >= from && ep.firstAt <= to {
			return ep
		}
	}
	return nil
}

// episodeCausing returns the rejections that explain an outage, or nil. They are an episode of the
// member itself or, if several members are rejected at once, its rejections with at least half of
// the members that accused it.
func (ev *evidence) episodeCausing(o *outage) *rejectionEpisode {
	ep := ev.episodeDuring(o.name, o.onsetAt, o.lastSeenAt)
	if ep != nil {
		return ep
	}
	accusers := observersOf(o.entries)
	involved := make(map[string]bool)
	for _, r := range ev.rejections[o.name] {
		if peer := r.peerOf(o.name); accusers[ev.members[peer]] && r.lastAt >= o.onsetAt && r.firstAt <= o.lastSeenAt {
			involved[peer] = true
			ep = cmp.Or(ep, newEpisode(o.name, r))
			ep.add(r)
		}
	}
	if 2*len(involved) < len(accusers) {
		return nil
	}
	return ep
}

// summarizeEpisode returns the wording for an episode, and the nodes on the other side.
func (ev *evidence) summarizeEpisode(ep *rejectionEpisode) (causeVariant, []string) {
	rejecters, holders := ev.rejections.peersDuring(ep.name, ep.firstAt, ep.endAt)
	isOngoing := ep.endAt == never
	isAtFault := isOngoing && ev.isAtFault(ep.name)
	isRejecting := len(holders) > len(rejecters)
	switch {
	case isAtFault && ev.member(ep.name).handshake == client.HandshakeUntrusted:
		return variantBadCertificate, rejecters
	case isAtFault:
		return variantBadVerifier, holders
	case isOngoing && isRejecting:
		return variantRejecting, holders
	case isOngoing:
		return variantNone, rejecters
	case isRejecting:
		return variantWasRejecting, holders
	}
	return variantWasRejected, rejecters
}

// certificateFaults returns an outage for each episode of rejections. A member survives such an
// episode for as long as its packet connections stay open.
func (ev *evidence) certificateFaults() (found []*outage) {
	for _, name := range sortedKeys(ev.episodes) {
		for _, ep := range ev.episodes[name] {
			c := cause{kind: kindCertificate, from: ep.firstAt, to: ep.lastAt, times: ep.times, episode: ep}
			c.variant, c.peers = ev.summarizeEpisode(ep)
			o := survivedOutage(name, c)
			if ep.endAt == never {
				o.to = never
			}
			found = append(found, o)
		}
	}
	return found
}
