package history

// This file answers the questions that doctor asks about the journals. An Age in an answer is the
// time from an event until the queries began. It is negative for an event during the queries.

import (
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// History is the indexed content of some journals. Its methods do not use the network.
type History struct {
	observers []*observer
	evidence  *evidence
}

// Index returns the history that the journals show.
func Index(journals Journals) *History {
	s := &Survey{now: journals.Time, packetsUseTCP: journals.PacketsUseTCP}
	for _, r := range journals.Responses {
		o := &observer{name: r.Name, addr: r.Addr}
		o.record(r, s.now)
		s.observers = append(s.observers, o)
	}
	return &History{observers: s.observers, evidence: s.evidence()}
}

// HasJournal reports whether the named member returned a journal.
func (h *History) HasJournal(name string) bool { return h.evidence.member(name).hasJournal }

// CountJournals returns how many of the members that responded keep a journal, and how many do not.
func (h *History) CountJournals() (numWith, numWithout int) {
	for _, o := range h.observers {
		switch {
		case o.hasJournal:
			numWith++
		case o.result == queryOK:
			numWithout++
		}
	}
	return numWith, numWithout
}

// MayHaveGaps reports whether any journal is large enough to have dropped entries.
func (h *History) MayHaveGaps() bool {
	return slices.ContainsFunc(h.observers, (*observer).mayHaveGaps)
}

// Death is the death of a member that has not rejoined, left or been forgotten since.
type Death struct {
	Name       string
	Age        time.Duration // of the first record
	Addr       string        // its address when it was dropped after the death, or ""
	RecordedBy []string      // the members whose latest record of it is a death
}

// UnresolvedDeaths returns the deaths that are younger than maxAge, sorted by name.
func (h *History) UnresolvedDeaths(maxAge time.Duration) (deaths []Death) {
	ev := h.evidence
	for _, name := range sortedKeys(ev.about) {
		first := ev.unresolvedDeath(name)
		if first == nil || -first.at >= maxAge {
			continue
		}
		death := Death{Name: name, Age: -first.at, Addr: ev.droppedAddr(name, first.at)}
		for _, by := range sortedKeys(ev.members) {
			if last := ev.members[by].lastChange(name, never); last != nil && last.isDeath() {
				death.RecordedBy = append(death.RecordedBy, by)
			}
		}
		deaths = append(deaths, death)
	}
	return deaths
}

// DroppedAddr returns the address with which a member was last dropped from a list, or "".
func (h *History) DroppedAddr(name string) string { return h.evidence.droppedAddr(name, -never) }

// CertificateFault is a series of rejections of certificates that may still be going on.
type CertificateFault struct {
	Name      string        // the node that the rejections have in common
	IsAtFault bool          // the evidence shows that this node's certificate, CA file or clock is wrong
	Age       time.Duration // of the latest rejection
	Summary   string        // a sentence without its period
	Advice    string
}

// CertificateFaults returns the ongoing series of rejections between named nodes, sorted by name.
func (h *History) CertificateFaults() (faults []CertificateFault) {
	for _, o := range h.evidence.certificateFaults() {
		if !o.isOpen() {
			continue
		}
		words := wordingOf(o.cause)
		names := []string{o.name}
		placeholders := strings.NewReplacer("WHO", o.name, "PEERS", text.JoinNames(o.peers))
		faults = append(faults, CertificateFault{
			Name:      o.name,
			IsAtFault: h.evidence.isAtFault(o.name),
			Age:       -o.lastSeenAt,
			Summary:   placeholders.Replace(text.Inflect(words.summary, names)),
			Advice:    text.Inflect(words.advice, names),
		})
	}
	return faults
}

// RejectionPeers returns the nodes that are rejecting the named node's certificate, and those whose
// certificates it is rejecting.
func (h *History) RejectionPeers(name string) []string {
	return slices.Concat(h.evidence.rejections.peersDuring(name, never, never))
}

// Observation is a journal entry that a member has made about itself.
type Observation struct {
	Member string
	Reason memberlist.ChangeReason
	Detail string        // the entry's By field: the host of a rejected peer, or a file's error
	Age    time.Duration // of the latest occurrence

	entry *journalEntry
}

// Observations returns the entries with any of the reasons, journal by journal and oldest first.
func (h *History) Observations(reasons ...memberlist.ChangeReason) (found []Observation) {
	for _, o := range h.observers {
		for i := range o.entries {
			if e := &o.entries[i]; slices.Contains(reasons, e.reason) {
				found = append(found, Observation{
					Member: e.about, Reason: e.reason, Detail: e.source, Age: -e.at, entry: e,
				})
			}
		}
	}
	return found
}

// LaterJoins returns the nodes that, by the same journal, joined or returned after the observation.
func (o Observation) LaterJoins() (names []string) {
	for _, e := range o.entry.observer.entries {
		if e.at > o.entry.at && e.isReturn() {
			names = append(names, e.about)
		}
	}
	return names
}

// BlockedPort is a running member whose traffic over one protocol has recently failed, although it
// was not declared dead.
type BlockedPort struct {
	Name       string
	IsUDP      bool // otherwise TCP has failed
	IsOutgoing bool // only the TCP connections that the member opened have failed
	Peers      []string
	Age        time.Duration // of the latest failure
	MaxAge     time.Duration // for how long after its latest failure the fault counts as recent
}

// BlockedPorts returns the members whose UDP or TCP traffic has recently failed.
func (h *History) BlockedPorts() (blocked []BlockedPort) {
	ev := h.evidence
	for _, o := range ev.diagnose() {
		b := BlockedPort{Name: o.name, IsOutgoing: o.variant == variantOutgoing, Peers: o.peers, Age: -o.lastSeenAt}
		switch o.kind {
		case kindUDPBlocked:
			b.IsUDP = true
			b.MaxAge = ev.intervals(recentUDPFaultIntervals)
		case kindTCPBlocked:
			b.MaxAge = ev.intervals(recentTCPFaultIntervals)
		default:
			continue
		}
		if o.phase == phaseSurvived && b.Age <= b.MaxAge && !ev.member(o.name).mayHaveExited(o.lastSeenAt) {
			blocked = append(blocked, b)
		}
	}
	return blocked
}

// unresolvedDeath returns the first record of a member's death since it last joined. It returns nil
// if there is none, or if any journal shows that the member left or was forgotten.
func (ev *evidence) unresolvedDeath(name string) (death *journalEntry) {
	hasLeft := false
	for _, e := range ev.about[name] {
		switch {
		case e.isReturn():
			death = nil
			hasLeft = false
		case e.isChangeTo(memberlist.StateLeft):
			hasLeft = true
		case e.isDeath() && death == nil:
			death = e
		}
	}
	if hasLeft {
		return nil
	}
	return death
}

// droppedAddr returns the last address of a member that was dropped after the given time, or "".
func (ev *evidence) droppedAddr(name string, after time.Duration) (addr string) {
	for _, e := range ev.about[name] {
		if e.reason == memberlist.ReasonDropped && e.at > after {
			addr = e.source
		}
	}
	return addr
}
