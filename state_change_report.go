package memberlist

// This file reports membership changes. changeReporter turns each change into an event, a log line
// and a journal entry, and Change.Text describes it in words.

import (
	"fmt"
	"slices"
	"time"
)

// changeReporter reports membership changes as events, in the log and in the journal.
type changeReporter struct {
	*coreContext

	// summary maps "joined", "left" and "died" to the names of the nodes that have done so since
	// the last summary was logged.
	summary map[string][]string
}

// emit determines the reason for a change, adds the change to the journal and to the log summary,
// and queues its event.
func (cr *changeReporter) emit(now instant, kind eventKind, change Change, source changeSource) {
	change.Reason = cr.reasonOf(&change, source)
	cr.journal.recordChange(now, &change)
	cr.addToSummary(now, kind, &change)
	cr.fx.events = append(cr.fx.events, event{Change: change, kind: kind})
}

// reasonOf derives the reason for a change from its states, the node that caused it, and its
// source.
func (cr *changeReporter) reasonOf(change *Change, source changeSource) ChangeReason {
	bySelf := change.By == cr.cfg.Name
	switch change.To {
	case StateLeft:
		return ReasonLeft
	case StateDead:
		switch {
		case source == fromMove:
			return ReasonMoved
		case bySelf:
			return ReasonTimeout
		}
		return ReasonDeclared
	case StateSuspect:
		switch {
		case !bySelf:
			return ReasonAccused
		case source == fromRemoteState:
			return ReasonListed
		}
		return ReasonSilent
	}
	switch {
	case source == fromMove:
		return ReasonMoved
	case change.From == StateSuspect && bySelf:
		return ReasonAnswered
	case change.From == StateSuspect:
		return ReasonRefuted
	case source == fromRemoteState:
		return ReasonListed
	}
	return ReasonAnnounced
}

// reportForgotten records in the journal and the log that a dead node has been removed from the
// cluster. It does not emit an event, because the node's death already did. by is the
// changeOrigin.requester.
func (cr *changeReporter) reportForgotten(now instant, ts *tombstone, by string) {
	change := Change{
		Node: ts.node.withState(StateLeft), From: StateDead, To: StateLeft,
		Reason: ReasonLeft, By: by, Incarnation: ts.incarnation,
	}
	cr.journal.recordChange(now, &change)
	cr.fx.log(nodeForgotten, ts.node.Name, change.leaveText(), by)
}

// summaryInterval is the delay between a change and the log line that reports it. That line also
// covers all changes in between, which keeps the log readable when many members change at the same
// time.
const summaryInterval = time.Second

// addToSummary adds a peer that joined, left or died to the next summary in the log, and schedules
// that summary if necessary.
func (cr *changeReporter) addToSummary(now instant, kind eventKind, change *Change) {
	what := "joined"
	switch {
	case kind == eventLeave && change.To == StateLeft:
		what = "left"
	case kind == eventLeave:
		what = "died"
	case kind != eventJoin:
		return
	}
	if change.Node.Name == cr.cfg.Name {
		return
	}
	if cr.summary == nil {
		cr.summary = make(map[string][]string)
		cr.nextRunAt[taskLogChanges] = now.add(summaryInterval)
	}
	cr.summary[what] = append(cr.summary[what], change.Node.Name)
}

// logSummary logs the number of members and the nodes that have joined, left or died since the last
// summary.
func (cr *changeReporter) logSummary() {
	summary := cr.summary
	text := plural(cr.table.numLive(), "member")
	for _, what := range []string{"joined", "left", "died"} {
		slices.Sort(summary[what])
		summary[what] = slices.Compact(summary[what]) // a node may have restarted
		if names := summary[what]; len(names) > 0 {
			text += "; " + what + ": " + abbreviateNames(names)
		}
	}
	cr.summary = nil
	cr.fx.log(membersChanged, text, cr.table.numLive(),
		len(summary["joined"]), len(summary["left"]), len(summary["died"]))
}

// Text describes what happened to the node and why, as far as the local node knows, for example
// "was declared dead by db-3". The status page uses the same wording. Names in the text are
// escaped.
func (c Change) Text() string {
	switch c.Reason {
	case ReasonRefuted:
		return "refuted the suspicion after " + formatDuration(c.SuspectFor)
	case ReasonAnswered:
		return "responded to this node after being suspect for " + formatDuration(c.SuspectFor)
	case ReasonSilent:
		return "did not respond to this node's probe"
	case ReasonAccused:
		return "is suspected by " + displayText(c.By)
	case ReasonTimeout:
		return fmt.Sprintf("was declared dead after being suspect for %s (%s)",
			formatDuration(c.SuspectFor), plural(c.Confirmations, "confirmation"))
	case ReasonDeclared:
		return "was declared dead by " + displayText(c.By)
	case ReasonMoved:
		if c.To == StateAlive {
			return "moved to another address"
		}
		return "was replaced by a new process at another address"
	case ReasonLeft:
		return c.leaveText()
	case ReasonPaused:
		return "stalled for " + formatDuration(c.SuspectFor) + " because its process was not running"
	case ReasonHeardNobody:
		return "received no acks from any member for " + formatDuration(c.SuspectFor)
	case ReasonDenied:
		return "refuted an accusation by " + displayText(c.By)
	case ReasonOnlyStreams:
		return "was reachable over TCP but not over UDP"
	case ReasonNoStream:
		return "was unreachable over TCP"
	case ReasonRefused:
		return "was not running (its host refused a connection)"
	case ReasonKeyMismatch:
		return "rejected a peer at " + displayText(c.By) + " because their keys do not match"
	case ReasonCertificateRejected:
		return "presented a certificate that " + displayText(c.By) + " rejected"
	case ReasonCertificateMismatch:
		return "failed a TLS handshake with a peer at " + displayText(c.By) + " because of a rejected certificate"
	case ReasonKeyFileUnusable:
		return "cannot load its key file: " + displayText(c.By)
	case ReasonTLSFilesUnusable:
		return "cannot load its TLS files: " + displayText(c.By)
	case ReasonDropped:
		return "was dropped; its last address was " + displayText(c.By)
	case ReasonReplaced:
		return "replaced an earlier process at " + displayText(c.By)
	}
	return c.arrivalText()
}

// leaveText describes how a node left. A node that was already dead did not leave by itself, but
// was forgotten.
func (c *Change) leaveText() string {
	switch {
	case c.From != StateDead:
		return "left"
	case c.By == "":
		return "left or was forgotten, according to another node"
	}
	return "was forgotten at the request of " + displayText(c.By)
}

// arrivalText describes how a node became a member, and the remaining changes that Text does not
// handle itself, such as a metadata update.
func (c *Change) arrivalText() string {
	text := "came back"
	switch {
	case c.To == StateSuspect:
		return "was reported as suspect or dead by another node"
	case c.From == c.To:
		return "updated its metadata"
	case c.New:
		text = "joined"
	case c.From == StateLeft:
		text = "rejoined"
	}
	if c.Reason == ReasonListed {
		text += " (learned through push/pull)"
	}
	return text
}

// eventForChange returns the kind of event that notifies the application that next has replaced n.
func (n *Node) eventForChange(next *Node) eventKind {
	switch {
	case next.isGone():
		return eventLeave
	case n.isGone():
		return eventJoin
	// Only the local node changes its address in an update. A peer that moves leaves first.
	case string(n.Meta) != string(next.Meta) || !n.hasAddress(next.Addr, next.Port):
		return eventUpdate
	}
	return eventNone
}

// groupText describes the change for a group of nodes, omitting the details that differ between
// them.
func (p *Change) groupText() string {
	switch {
	case p.Reason >= ReasonPaused: // an observation has no states, and concerns a single node
		return p.Text()
	case p.To == StateSuspect:
		return "became suspect"
	case p.To == StateDead:
		return "were declared dead"
	case p.To == StateLeft && p.From == StateDead:
		return "were forgotten"
	case p.To == StateLeft:
		return "left"
	case p.New:
		return "joined"
	case p.From == StateSuspect:
		return "refuted a suspicion"
	case p.From == p.To:
		return "updated their metadata"
	}
	return "came back"
}
