package main

// This file interprets the journal entries about rejected certificates, for doctor and why. Such an
// entry is about the holder of the certificate, and its source is the node that rejected it.

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// The advice for a node whose certificate is rejected, and for a node that rejects its peers'.
const (
	rejectedAdvice = "The logs of the rejecting nodes have the reason. " +
		"Unless the certificate was revoked on purpose, replace it with a valid one from the cluster's CA."
	rejectingAdvice = "The log of the rejecting node has the reason. Compare its CA file and its clock with another member's."
)

// attributeRejections returns the rejections by the node that is at fault, ordered by their start.
// That node is the holder, unless the rejecter rejected more nodes at the time than rejected the
// holder, as a node with an outdated CA file does.
func (ev *evidence) attributeRejections() map[string][]*journalEntry {
	var all []*journalEntry
	byHolder := make(map[string][]*journalEntry)
	byRejecter := make(map[string][]*journalEntry)
	for _, name := range sortedKeys(ev.members) {
		m := ev.members[name]
		for i := range m.entries {
			if e := &m.entries[i]; e.reason == memberlist.ReasonCertificateRejected {
				all = append(all, e)
				byHolder[e.about] = append(byHolder[e.about], e)
				byRejecter[e.source] = append(byRejecter[e.source], e)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b *journalEntry) int { return cmp.Compare(a.firstAt, b.firstAt) })
	byFaulty := make(map[string][]*journalEntry)
	for _, e := range all {
		faulty := e.about
		numRejected := ev.countPeersNear(e, e.source, byRejecter[e.source])
		if numRejected > 1 && numRejected > ev.countPeersNear(e, e.about, byHolder[e.about]) {
			faulty = e.source
		}
		byFaulty[faulty] = append(byFaulty[faulty], e)
	}
	return byFaulty
}

// countPeersNear counts the named node's peers in the rejections that are close in time to e.
func (ev *evidence) countPeersNear(e *journalEntry, name string, rejections []*journalEntry) int {
	peers := make(map[string]bool)
	for _, other := range rejections {
		if other.overlaps(e.firstAt-ev.intervals(60), e.at+ev.intervals(60)) {
			peers[other.peerOf(name)] = true
		}
	}
	return len(peers)
}

// overlaps reports whether the time from the entry's first to its last occurrence touches a period.
func (e *journalEntry) overlaps(from, to time.Duration) bool { return e.at >= from && e.firstAt <= to }

// peerOf returns the other node of a rejection that involves the named node.
func (e *journalEntry) peerOf(name string) string {
	if e.about == name {
		return e.source
	}
	return e.about
}

// isOngoingRejection reports whether the two nodes of a rejection have not connected since, and the
// rejection is recent or shortly preceded the peer's death.
func (e *journalEntry) isOngoingRejection() bool {
	last := e.observer.lastChange(e.peerOf(e.observer.name), never)
	switch {
	case e.lasted > 0: // a connection has succeeded
		return false
	case last != nil && last.isReturn() && last.at > e.at:
		return false
	case last != nil && last.isDeath():
		return e.at > last.at-rejectionWindow
	}
	return e.at > -rejectionWindow
}

// rejectionsBetween returns the rejections of a period for which the named node is at fault.
func (ev *evidence) rejectionsBetween(name string, from, to time.Duration) []*journalEntry {
	return slices.DeleteFunc(slices.Clone(ev.rejections[name]), func(e *journalEntry) bool { return !e.overlaps(from, to) })
}

// summarizeRejections returns the peers that rejected the named node's certificate. If there are
// none, it returns variantRejecting and the peers whose certificates the node rejected.
func summarizeRejections(name string, rejections []*journalEntry) (causeVariant, []string) {
	rejecters := make(map[string]bool)
	holders := make(map[string]bool)
	for _, e := range rejections {
		if e.about == name {
			rejecters[e.source] = true
		} else {
			holders[e.about] = true
		}
	}
	if len(rejecters) > 0 {
		return variantNone, sortedKeys(rejecters)
	}
	return variantRejecting, sortedKeys(holders)
}

// certificateFaults returns an outage for each episode of rejections. A member survives such an
// episode for as long as its packet connections stay open.
func (ev *evidence) certificateFaults() (found []*outage) {
	for _, name := range sortedKeys(ev.rejections) {
		for rest := ev.rejections[name]; len(rest) > 0; {
			c := cause{kind: kindCertificate, from: rest[0].firstAt, to: rest[0].at, times: 1}
			end := 1
			for ; end < len(rest) && rest[end].firstAt < c.to+rejectionWindow; end++ {
				c.to = max(c.to, rest[end].at)
			}
			episode := rest[:end]
			rest = rest[end:]
			for _, e := range episode {
				c.times = max(c.times, e.times) // a sum would count the records of both ends
			}
			c.variant, c.peers = summarizeRejections(name, episode)
			o := survivedOutage(name, c)
			if slices.ContainsFunc(episode, (*journalEntry).isOngoingRejection) {
				o.to = never
			}
			found = append(found, o)
		}
	}
	return found
}

// rejectedCertificates returns doctor's findings about the nodes that are shut out because of a
// certificate. It omits the nodes in which doctor's own checks have found a fault.
func rejectedCertificates(ev *evidence, nodes []*checkedNode) (findings []finding) {
	for _, name := range sortedKeys(ev.rejections) {
		ongoing := slices.DeleteFunc(slices.Clone(ev.rejections[name]), func(e *journalEntry) bool { return !e.isOngoingRejection() })
		failedChecks := slices.ContainsFunc(nodes, func(p *checkedNode) bool { return p.Name == name && p.err != nil })
		if len(ongoing) == 0 || (failedChecks && !isOutsideNetwork(nodes)) {
			continue
		}
		variant, peers := summarizeRejections(name, ongoing)
		text := "The certificate of " + name + " was rejected by " + joinNames(peers)
		advice := rejectedAdvice
		if variant == variantRejecting {
			text = name + " rejected the certificate of " + joinNames(peers)
			advice = rejectingAdvice
		}
		latest := slices.MaxFunc(ongoing, func(a, b *journalEntry) int { return cmp.Compare(a.at, b.at) })
		findings = append(findings, finding{
			Kind: findingCertificate, Nodes: []string{name},
			Text:   fmt.Sprintf("%s, most recently %v ago.", text, age(latest.at)),
			Advice: advice + " " + persistsFor(rejectionWindow),
		})
	}
	return findings
}
