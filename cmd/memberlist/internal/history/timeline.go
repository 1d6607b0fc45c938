package history

// This file words the sentences of an incident that follow its summary: how it progressed, and
// whether it is over.

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// timelineText returns the sentences, without periods, that describe how an incident progressed and
// whether it is over. fill expands the notation of wordings.
func (ev *evidence) timelineText(group []*outage, fill func(string) string, now time.Time) (sentences []string) {
	t := newTimeline(group, now)
	var parts []string
	switch t.phase {
	case phaseSurvived:
		parts = []string{t.survivalText(), t.ongoingText()}
	case phaseSuspect:
		parts = []string{t.suspicionText(), ev.dialErrorText(group)}
	default:
		parts = []string{t.deathText(), ev.priorStallText(group), t.rejoinText(), ev.dialErrorText(group)}
		parts = append(parts, ev.newcomersText(group))
	}
	for _, part := range parts {
		if part != "" {
			sentences = append(sentences, fill(part))
		}
	}
	return sentences
}

// timeline summarizes the course of a group of outages. Each of its Text methods returns one
// sentence in the notation of wordings, or "" if there is nothing to report.
type timeline struct {
	first      *outage   // represents the group's kind
	phase      phase     // the most advanced in the group; only a partition mixes phases
	now        time.Time // the time of the query, to which the other times are relative
	numOutages int
	numPending int  // outages whose member is still suspect, or has neither rejoined nor been removed
	times      int  // total occurrences of link faults
	open       bool // some outage may still be going on

	suspectedAt, declaredAt time.Duration // the earliest in the group
	lastSeenAt, rejoinedAt  time.Duration // the latest in the group
	removedAt               time.Duration // the earliest in the group
}

func newTimeline(group []*outage, now time.Time) *timeline {
	t := &timeline{
		first: group[0], now: now, numOutages: len(group),
		suspectedAt: never, declaredAt: never, lastSeenAt: -never, rejoinedAt: -never, removedAt: never,
	}
	for _, o := range group {
		t.suspectedAt = min(t.suspectedAt, o.suspectedAt)
		t.declaredAt = min(t.declaredAt, o.declaredAt)
		t.lastSeenAt = max(t.lastSeenAt, o.lastSeenAt)
		t.rejoinedAt = max(t.rejoinedAt, o.rejoinedAt)
		t.phase = max(t.phase, o.phase)
		if o.isRemoved() {
			t.removedAt = min(t.removedAt, o.removal.at)
		} else {
			t.numPending += btoi(o.phase == phaseSuspect || o.phase == phaseGone)
		}
		t.times += o.times
		t.open = t.open || o.isOpen()
	}
	return t
}

// clock formats a journal time as a time of day in UTC.
func (t *timeline) clock(at time.Duration) string { return t.now.Add(at).UTC().Format(clockLayout) }

// survivalText describes trouble during which the members were not declared dead.
func (t *timeline) survivalText() string {
	switch {
	case t.times == 1:
		return "This happened at least once, most recently at " + t.clock(t.lastSeenAt)
	case t.times > 1:
		return fmt.Sprintf("This happened at least %d times, most recently at %s", t.times, t.clock(t.lastSeenAt))
	case len(t.first.peers) > 0 && t.first.variant != variantFalsePositive:
		return "During that time {it|they} declared PEERS dead"
	case t.first.kind == kindRestarted:
		return "{It was|They were} back before being declared dead"
	}
	return ""
}

// ongoingText warns if nothing shows that the trouble is over.
func (t *timeline) ongoingText() string {
	if t.open {
		return "The problem may still be going on"
	}
	return ""
}

// suspicionText describes a suspicion that is still open.
func (t *timeline) suspicionText() string {
	return fmt.Sprintf("{It has|They have} been suspect since %s and {has|have} not been declared dead yet",
		t.clock(t.suspectedAt))
}

// deathText states when the members were suspected and declared dead.
func (t *timeline) deathText() string {
	suspected, declared := t.clock(t.suspectedAt), t.clock(t.declaredAt)
	wasSuspect := t.suspectedAt < t.declaredAt
	switch {
	case t.first.kind == kindLeft:
		return ""
	case t.first.variant == variantHandover:
		return "{The old process|The first of the old processes} left the cluster gracefully at " + declared
	case t.first.kind == kindSplit || (t.numOutages > 1 && wasSuspect):
		return fmt.Sprintf("The first suspicion was at %s and the first death at %s", suspected, declared)
	case wasSuspect:
		return fmt.Sprintf("It became suspect at %s and was declared dead at %s", suspected, declared)
	}
	return "{It was|The first of them was} declared dead at " + declared
}

// rejoinText states whether and when the members rejoined.
func (t *timeline) rejoinText() string {
	switch isSplit := t.first.kind == kindSplit; {
	case isSplit && t.numPending > 0:
		return "The two sides have not fully merged again"
	case isSplit && t.removedAt != never:
		return "The members that did not rejoin were removed from the cluster"
	case isSplit && t.rejoinedAt == never:
		return "The two sides have since merged"
	case isSplit:
		return "The two sides merged at " + t.clock(t.rejoinedAt)
	case t.removedAt != never:
		return "{It was|The first of them was} removed from the cluster at " + t.clock(t.removedAt)
	case t.numPending > 0 && (t.first.kind == kindLeft || t.first.variant == variantReplaced):
		return ""
	case t.numPending > 0:
		return "{It has|They have} not rejoined"
	case t.rejoinedAt == never:
		return "{It has|They have} since rejoined"
	case t.numOutages == 1 && t.first.wasTakenOver && t.first.variant != variantTakeover:
		return "Another process took over its name at " + t.clock(t.rejoinedAt)
	}
	return "{It rejoined at|They had all rejoined by} " + t.clock(t.rejoinedAt)
}

// priorStallText returns a sentence if the group is a single member that stalled shortly before it
// restarted, and otherwise "". Such a stall is known from the member's journal file.
func (ev *evidence) priorStallText(group []*outage) string {
	o := group[0]
	if len(group) > 1 || (o.kind != kindRestarted && o.kind != kindMoved) || o.wasTakenOver {
		return ""
	}
	stalled, _ := overlap(ev.member(o.name).stalls, o.onsetAt-time.Minute, o.declaredAt)
	if stalled < ev.interval {
		return ""
	}
	return "In the preceding minute it had stalled for " + text.Duration(stalled)
}

// newcomersText returns a sentence if other members joined while several members left for good, as in
// a rolling update that changes the names, and otherwise "". The group must be sorted by time.
func (ev *evidence) newcomersText(group []*outage) string {
	first, last := group[0], group[len(group)-1]
	if len(group) < 2 || first.kind != kindLeft || first.phase != phaseGone {
		return ""
	}
	margin := ev.intervals(incidentGapIntervals)
	isNearbyJoin := func(e *journalEntry) bool {
		// A process that starts records every existing member as a join.
		isNew := e.isReturn() && e.at > e.observer.startedAt+ev.intervals(staleUpdateIntervals)
		return isNew && e.at > first.from-margin && e.at < last.from+margin
	}
	numJoined := 0
	for name, entries := range ev.about {
		isInGroup := func(o *outage) bool { return o.name == name }
		numJoined += btoi(slices.ContainsFunc(entries, isNearbyJoin) && !slices.ContainsFunc(group, isInGroup))
	}
	if numJoined == 0 {
		return ""
	}
	return "Around the same time, " + text.Count(numJoined, "other member") + " joined"
}

// dialErrorText returns a sentence with the system's errors if the group's members were unreachable
// from this host, and otherwise "". Such an error may be this host's own.
func (ev *evidence) dialErrorText(group []*outage) string {
	texts := make(map[string]bool)
	for _, o := range group {
		if reason := ev.member(o.name).dialError; reason != "" && o.variant == variantUnreachable {
			texts[reason] = true
		}
	}
	if len(texts) == 0 {
		return ""
	}
	return "This command could not connect (" + strings.Join(sortedKeys(texts), "; ") + ")"
}
