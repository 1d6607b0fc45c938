package history

// This file holds what is known about one member: the result of the query, and its journal.

import (
	"errors"
	"os"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// queryResult is how a query for a journal ended.
type queryResult uint8

const (
	queryNotSent     queryResult = iota
	queryOutOfReach              // this host is outside the members' network, so a query proves nothing
	queryOK                      // the member responded, with or without a journal
	queryRefused                 // its host refused the connection
	queryUnreachable             // the connection failed or timed out
	queryHung                    // its host reliably accepts connections, but there was no response
	queryFailed                  // something responded, but with an error such as a wrong key
	queryReplaced                // it is dead and a live member has its address, so no query was sent
	queryShadowed                // another node responded at its address
)

// observer is a member that was queried for its journal.
type observer struct {
	name       string
	addr       string
	state      memberlist.NodeStateType // in the member list of the node given on the command line
	result     queryResult
	handshake  client.HandshakeFault // set if a certificate made the query fail
	dialError  string                // the system's error behind queryUnreachable; "" for a timeout
	lacksName  bool                  // its certificate is not valid for the expected name
	hasJournal bool
	startedAt  time.Duration  // when its process started, relative to Survey.now
	interval   time.Duration  // its Config.ProbeInterval
	entries    []journalEntry // its journal, oldest first
	runs       []processRun   // its processes, oldest first; set by newEvidence
	stalls     []span         // periods in which its process did not run; set by newEvidence
	// silences are the periods in which no running peer acked its probes. newEvidence sets them.
	silences []span
	// otherProcess is a second process with its name, or nil; see queryOtherProcesses.
	otherProcess *observer

	// mayBeElsewhere is set if its address is local, although other members have routable ones. The
	// address then leads to this host, whichever host the member runs on.
	mayBeElsewhere bool
	hasRemotePeer  bool // with mayBeElsewhere: some member's address belongs to another host
	isStranded     bool // its local address explains why peers do not reach it; set by newEvidence
}

// journalEntry is a member's change of state, or an observation such as a refused connection. Times
// are relative to Survey.now. memberlist.ChangeReason describes each reason. An entry about an
// unusable key file or TLS file is not history: it exists only while that fault lasts.
type journalEntry struct {
	observer    *observer
	about       string        // name of the member that the entry is about
	source      string        // the accuser or, for ReasonReplaced, the former address
	firstAt, at time.Duration // first and last occurrence; equal for a state change
	lasted      time.Duration // total duration of an observation, or of the suspicion that ended
	times       int           // occurrences of an observation
	incarnation uint32
	reason      memberlist.ChangeReason
	from, to    memberlist.NodeStateType
}

// record stores a response, with the times in its journal converted to offsets from now.
func (o *observer) record(r Response, now time.Time) {
	o.handshake = client.HandshakeFaultOf(r.Err)
	o.lacksName = client.IsWrongName(r.Err)
	switch {
	case r.Err == nil:
		o.result = queryOK
		o.setJournal(r.Journal, now)
	case client.IsRefused(r.Err):
		o.result = queryRefused
	case client.IsUnreachable(r.Err):
		o.result = queryUnreachable
		if cause := (*os.SyscallError)(nil); errors.As(r.Err, &cause) {
			o.dialError = cause.Error()
		}
	case !errors.Is(r.Err, memberlist.ErrTimeout):
		o.result = queryFailed
	case r.isHung:
		o.result = queryHung
	default:
		o.result = queryUnreachable
	}
}

func (o *observer) setJournal(journal *memberlist.Journal, now time.Time) {
	if journal.Started.IsZero() {
		return
	}
	o.hasJournal = true
	o.startedAt = journal.Started.Sub(now)
	o.interval = journal.ProbeInterval
	o.entries = make([]journalEntry, len(journal.Notes))
	for i := range journal.Notes {
		n := &journal.Notes[i]
		o.entries[i] = journalEntry{
			observer: o, about: n.Node.Name, source: n.By, firstAt: n.Since.Sub(now), at: n.Time.Sub(now),
			lasted: n.SuspectFor, times: n.Times, incarnation: n.Incarnation, reason: n.Reason, from: n.From, to: n.To,
		}
	}
}

// mayHaveGaps reports whether the member's journal is large enough to have dropped entries.
func (o *observer) mayHaveGaps() bool {
	const entrySize, minFullSize = 64, 16 << 10 // see memberlist.Journal
	size := 0
	for i := range o.entries {
		size += entrySize + len(o.entries[i].about) + len(o.entries[i].source)
	}
	return size >= minFullSize
}

// historyStart returns how far back the journal of the member's current process reaches: to its
// oldest entry, because earlier entries may have been dropped.
func (o *observer) historyStart() time.Duration {
	if len(o.entries) == 0 {
		return o.startedAt
	}
	return max(o.startedAt, o.entries[0].at)
}

func (e *journalEntry) isObservation() bool { return e.reason >= memberlist.ReasonPaused }

func (e *journalEntry) isChangeTo(state memberlist.NodeStateType) bool {
	return !e.isObservation() && e.to == state
}

func (e *journalEntry) isSuspicion() bool { return e.isChangeTo(memberlist.StateSuspect) }

func (e *journalEntry) isDeath() bool { return e.isChangeTo(memberlist.StateDead) }

func (e *journalEntry) isAccusation() bool { return e.isSuspicion() || e.isDeath() }

// isEnd reports whether the entry records that a member died or left.
func (e *journalEntry) isEnd() bool {
	return e.isDeath() || (e.isChangeTo(memberlist.StateLeft) && e.from != memberlist.StateDead)
}

// isRemoval reports whether the entry records that a dead member was forgotten, or turned out to
// have left.
func (e *journalEntry) isRemoval() bool {
	return e.isChangeTo(memberlist.StateLeft) && e.from == memberlist.StateDead
}

// isReturn reports whether the entry records that a node joined or rejoined.
func (e *journalEntry) isReturn() bool {
	return e.isChangeTo(memberlist.StateAlive) && e.from > memberlist.StateSuspect
}
