package main

// This file groups outages into incidents for the why command, and contains their sentences.

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/advice"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// incident is a group of outages with a common cause. The exported fields are the JSON output.
type incident struct {
	Kind   string    `json:"kind"`
	Nodes  []string  `json:"nodes"`
	From   time.Time `json:"from"`
	To     time.Time `json:"to"`   // the time of the query if the incident is open
	Open   bool      `json:"open"` // nothing shows that the incident is over
	Text   string    `json:"text"`
	Advice string    `json:"advice"`

	summary string // the first sentence of Text, without its period
}

const (
	crashAdvice   = "Check the application's log for a crash and the kernel log for an out-of-memory kill."
	endedAdvice   = crashAdvice + " Then restart {it|them} if needed. If {it is|they are} still running, a firewall rejects {its port|their ports}."
	removedAdvice = "No action is needed, because {it is no longer a member|they are no longer members}."

	movedSummary = "WHO moved to {a new address|new addresses}WHERE"
)

// The advice for what is inferred from missing responses. Several causes fit each observation, so
// the likeliest comes first. Journals do not record a node's errors, so the advice refers to the logs.
const (
	networkAdvice = "Check the network interface, switch port, routes and firewall of {its host|their hosts}, " +
		"and {its log|their logs} for errors in sending."
	eitherSideAdvice = "One journal does not show whether the network failed, or the other members were down or stalled. " +
		"Forward the port of another member, and run this command there."
	eitherEnd = "The fault may be at either end. "
)

// The sentences about rejected certificates, which doctor uses too.
const (
	rejectedSummary  = "The {certificate|certificates} of WHO {was|were} rejected by PEERS"
	rejectingSummary = "WHO rejected the certificate of PEERS"

	undecidedAdvice = advice.UnknownSide + ": a certificate may be revoked or invalid, or a rejecting node may have a wrong CA file or clock. " +
		"Read the reason in the log of a rejecting node before you change anything."
	rejectionsEndedAdvice = "The rejections have ended, so no action is needed. The logs of the rejecting nodes have the reason."
)

// wordingKey selects one of the wordings.
type wordingKey struct {
	kind    incidentKind
	variant causeVariant
}

// wordings has the summary and the advice for each kind, or kind and variant. {a|b} is a for one
// member and b for several. Words in capitals are placeholders; STATE is "suspect" or "dead".
var wordings = map[wordingKey]struct{ summary, advice string }{
	{kindLeft, variantNone}: {
		"WHO left the cluster gracefully",
		"No action is needed: the application called Leave."},
	{kindMoved, variantNone}: {
		"WHO restarted at {a new address|new addresses}WHERE",
		"This is normal when hosts or containers are replaced. If it was not planned, find out why the old {process|processes} exited."},
	{kindMoved, variantRan}: {
		movedSummary,
		"This is normal when hosts or containers are replaced, or when a host's address changes."},
	{kindMoved, variantTakeover}: {
		movedSummary,
		"This is normal when a process is replaced, as in a start-first update. If it was not planned, find out why the old " +
			"{process|processes} stopped responding, and run doctor to check for a duplicate name."},
	{kindMoved, variantHandover}: {
		movedSummary,
		"No action is needed: the old {process|processes} called Leave after the new {one|ones} had started."},
	{kindMoved, variantPendingTakeover}: {
		"WHO {is|are} probably moving to {a new address|new addresses}WHERE: {a second process has its name|other processes have their names}, " +
			"and the old {one does|ones do} not respond",
		"This is normal in a start-first update. Run this command again in a few seconds."},
	{kindCertificate, variantNone}:           {rejectedSummary, undecidedAdvice},
	{kindCertificate, variantRejecting}:      {rejectingSummary, undecidedAdvice},
	{kindCertificate, variantBadCertificate}: {rejectedSummary, advice.BadCertificate},
	{kindCertificate, variantBadVerifier}:    {rejectingSummary, advice.BadVerifier},
	{kindCertificate, variantWasRejected}:    {rejectedSummary, rejectionsEndedAdvice},
	{kindCertificate, variantWasRejecting}:   {rejectingSummary, rejectionsEndedAdvice},
	{kindRestarted, variantNone}: {
		"WHO restarted",
		"If this was not planned, check the application's log for a crash and the kernel log for an out-of-memory kill."},
	{kindRestarted, variantRefusing}: {
		"WHO refused connections and then rejoined, so {it has|they have} probably restarted",
		crashAdvice + " If the {process|processes} kept running, a firewall rejects {its port|their ports}."},
	{kindRestarted, variantReplaced}: {
		"WHO {was|were} replaced: {its address now belongs to another member|their addresses now belong to other members}",
		"If this restart under a new name was not planned, check the application's log for a crash and the kernel log for " +
			"an out-of-memory kill. If the old process is still running, it advertises a wrong address."},
	{kindEnded, variantNone}: {
		"WHO {is|are} STATE; {its host refuses|their hosts refuse} connections, so the {process has|processes have} probably exited",
		endedAdvice},
	{kindEnded, variantEarlier}: {
		"WHO {is|are} STATE; {its host|their hosts} refused connections at the time, so the {process|processes} had probably exited",
		endedAdvice},
	{kindFrozen, variantNone}: {
		"WHO stalled for LASTED: {its process|their processes} did not run",
		"Check whether the host was suspended, migrated or out of memory or CPU at that time, or whether the process was stopped."},
	{kindFrozen, variantHung}: {
		"WHO {is|are} STATE; {its host accepts|their hosts accept} connections, but the {process does|processes do} not respond",
		"Check whether the {process is|processes are} hung or stopped, and read {its log|their logs} before you restart {it|them}. " + advice.Loss},
	{kindFrozen, variantTakeover}: {
		movedSummary + "; the old {address accepts|addresses accept} connections, but the {process does|processes do} not respond",
		"Check whether the old {process is|processes are} hung or stopped, and end {it|them}, or two nodes may have one name."},
	{kindSlow, variantNone}: {
		"WHO stalled repeatedly, for LASTED in total",
		"The process probably gets too little CPU time. Raise the container's CPU limit, or move other work off the host."},
	{kindCutOff, variantNone}: {
		"WHO {was|were} isolated for LASTED: {its process was|their processes were} running, but no member responded to {it|them}",
		networkAdvice + " If they work, check whether the other members were down."},
	{kindOneWay, variantNone}: {
		"WHO received packets from other members, but got no response to {its|their} own for LASTED",
		"Check the firewall and routes from {its host|their hosts} to the other members, " +
			"and {its log|their logs} for errors in sending. " + advice.Loss},
	{kindSplit, variantNone}: {
		"The cluster was partitioned, with ONESIDE on one side and OTHERSIDE on the other",
		"Check the switches, routes and firewalls between the two sides."},
	{kindUDPBlocked, variantNone}: {
		"Probes to or from WHO succeeded over TCP but not over UDP", advice.UDPBetweenMembers},
	{kindUDPBlocked, variantLink}: {
		"Probes between WHO succeeded over TCP but not over UDP", advice.UDPBetweenMembers},
	{kindTCPBlocked, variantNone}: {
		"TCP connections to WHO failed, although {it|they} kept responding to probes", advice.TCPBetweenMembers},
	{kindTCPBlocked, variantLink}: {
		"TCP connections between WHO failed, although they kept responding to probes", advice.TCPBetweenMembers},
	{kindTCPBlocked, variantOutgoing}: {
		"TCP connections from WHO to other members failed, although probes kept succeeding", advice.TCPBetweenMembers},
	{kindLoss, variantNone}: {
		"Packets between WHO and other members were lost or delayed",
		"Check {its host|their hosts} for packet loss, a saturated network and a high load."},
	{kindLoss, variantLink}: {
		"Packets between WHO were lost or delayed",
		"Check their hosts for a high load, and the path between them for packet loss."},
	{kindUnknown, variantUnreachable}: {
		"WHO {is|are} STATE and unreachable from this host",
		"Check whether {its host is|their hosts are} running, and then the firewalls and routes on the way to {it|them}."},
	{kindUnknown, variantSharedAddress}: {
		"WHO stopped responding to probes at {an address|addresses} that another running member advertises too",
		"Set Config.AdvertiseAddr and AdvertisePort on WHO to {an address of its own|addresses of their own}."},
	{kindUnknown, variantLocalAddress}: {
		"WHO {advertises|advertise} ADDRS, which other hosts cannot reach",
		advice.LocalAddress("WHO") + " If all members are meant to run on one host, check whether {it is|they are} running."},
	{kindUnknown, variantNoJournal}: {
		"WHO stopped responding to probes, and {has|have} no journal for that time",
		"The cause is unknown; check the host's logs. A journal survives a restart only with Config.PeersFile, and hashicorp/memberlist does not keep one."},
	{kindUnknown, variantUnsaved}: {
		"WHO stopped responding to probes, and {has|have} restarted since",
		"The cause is unknown; check the host's logs. The saved journal does not show it, but a process that is killed loses its latest entries."},
	{kindUnknown, variantJournalUnavailable}: {
		"WHO stopped responding to probes, and {its journal was|their journals were} not available",
		"The cause is unknown. Check the host's logs, or run this command again with {its name|their names} when {it responds|they respond}."},
	{kindUnknown, variantTooEarly}: {
		"WHO {is|are} STATE to other members, but responded to this query",
		"It is too early to name a cause. Run this command again in a few seconds."},
	{kindUnknown, variantNoAcks}: {
		"WHO received no acks for LASTED",
		"The journals do not show why. Check the network of {its host|their hosts}; if the incident is open, run this command again in a few seconds."},
	{kindUnknown, variantIntermittent}: {
		"WHO responded to probes only intermittently",
		"Without {its journal|their journals}, packet loss and a lack of CPU time look the same. Check {its host|their hosts} for both."},
	{kindUnknown, variantRan}: {
		"WHO stopped responding to probes, but {its own journal shows|their own journals show} no cause",
		"Check the host's logs and network. A host that is suspended together with its clock does not record a stall."},
	{kindUnknown, variantFalsePositive}: {
		"WHO declared PEERS dead, but the rest of the cluster did not",
		networkAdvice},
	{kindUnknown, variantOutOfReach}: {
		"As seen from PEERS, WHO stopped responding",
		"In one journal, a crash, a stall and a network fault on either side can look the same. " +
			"If {it is|one of them is} running, forward its port and run this command there. Otherwise check {its log|their logs}."},
	{kindUnknown, variantWitnessNoAcks}:  {"WHO received no acks for LASTED", eitherSideAdvice},
	{kindUnknown, variantWitnessAccused}: {"WHO lost contact with other members", eitherSideAdvice},

	{kindUDPBlocked, variantWitnessLinks}: {"Probes from WHO to PEERS succeeded over TCP but not over UDP", eitherEnd + advice.UDPBetweenMembers},
	{kindTCPBlocked, variantWitnessLinks}: {"TCP connections from WHO to PEERS failed, although probes kept succeeding", eitherEnd + advice.TCPBetweenMembers},
	{kindLoss, variantWitnessLinks}: {
		"Packets that WHO exchanged with PEERS were lost or delayed",
		eitherEnd + "Check the hosts for a high load, and the paths between them for packet loss."},
}

// incidents groups the outages that began together and have the same cause and phase, so that each
// sentence is true of every member in the group. A partition is one incident until it has healed.
func (ev *evidence) incidents(outages []*outage, now time.Time) []incident {
	compareKeys := func(a, b *outage) int {
		if a.kind == kindSplit && b.kind == kindSplit {
			return 0
		}
		order := cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.variant, b.variant), cmp.Compare(a.phase, b.phase),
			cmp.Compare(btoi(a.isRemoved()), btoi(b.isRemoved())))
		if order == 0 && a.kind == kindCertificate {
			return slices.Compare(a.peers, b.peers)
		}
		return order
	}
	slices.SortStableFunc(outages, func(a, b *outage) int { return cmp.Or(compareKeys(a, b), cmp.Compare(a.from, b.from)) })
	incidents := []incident{}
	for len(outages) > 0 {
		n, end := 1, outages[0].to
		for ; n < len(outages) && compareKeys(outages[0], outages[n]) == 0; n++ {
			o := outages[n]
			if o.from >= outages[n-1].from+ev.intervals(5) && (o.kind != kindSplit || o.from >= end) {
				break
			}
			end = max(end, o.to)
		}
		incidents = append(incidents, ev.describe(outages[:n], now))
		outages = outages[n:]
	}
	slices.SortStableFunc(incidents, func(a, b incident) int { return a.From.Compare(b.From) })
	return incidents
}

// isOpen reports whether the outage may still be going on.
func (o *outage) isOpen() bool {
	return o.kind != kindLeft && o.variant != variantReplaced && !o.isRemoved() && (o.phase == phaseSuspect || o.phase == phaseGone || o.to == never)
}

// describe returns the incident for a group of outages.
func (ev *evidence) describe(group []*outage, now time.Time) incident {
	first := group[0]
	words, ok := wordings[wordingKey{first.kind, first.variant}]
	if !ok {
		words = wordings[wordingKey{first.kind, variantNone}]
	}
	if first.isRemoved() && first.kind != kindSplit {
		words.advice = removedAdvice
	}
	names, peers := make(map[string]bool), make(map[string]bool)
	to, open := -never, false
	for _, o := range group {
		names[o.name], to, open = true, max(to, o.endAt()), open || o.isOpen()
		for _, peer := range o.peers {
			peers[peer] = true
			if o.variant == variantLink {
				names[peer] = true
			}
		}
	}
	if open || to > 0 {
		to = 0
	}
	state := "dead"
	if first.phase == phaseSuspect {
		state = "suspect"
	}
	nodes := sortedKeys(names)
	oneSide, otherSide := sides(group)
	placeholders := strings.NewReplacer(
		"WHO", text.JoinNames(nodes), "STATE", state, "LASTED", lastedText(group), "WHERE", moveText(group),
		"ONESIDE", text.JoinNames(oneSide), "OTHERSIDE", text.JoinNames(otherSide), "PEERS", text.JoinNames(sortedKeys(peers)),
		"ADDRS", ev.addrsText(nodes))
	fill := func(sentence string) string { return placeholders.Replace(text.Inflect(sentence, nodes)) }
	summary := fill(words.summary)
	if slices.Contains([]causeVariant{variantWitnessNoAcks, variantWitnessAccused, variantWitnessLinks}, first.variant) {
		maps.Copy(names, peers) // they may be the ones that failed
	}
	return incident{
		Kind: string(first.kind), Nodes: sortedKeys(names), From: now.Add(first.from).UTC(), To: now.Add(max(to, first.from)).UTC(), Open: open,
		Text:   strings.Join(append([]string{summary}, ev.timeline(group, fill, now)...), ". ") + ".",
		Advice: fill(words.advice), summary: summary,
	}
}

// timeline returns the sentences, without periods, that describe how an incident progressed and
// whether it is over. fill expands the notation of wordings.
func (ev *evidence) timeline(group []*outage, fill func(string) string, now time.Time) (sentences []string) {
	h := newHistory(group, now)
	var parts []string
	switch h.phase {
	case phaseSurvived:
		parts = []string{h.survivalText(), h.ongoingText()}
	case phaseSuspect:
		parts = []string{h.suspicionText(), ev.dialErrorText(group)}
	default:
		parts = []string{h.deathText(), ev.priorStallText(group), h.rejoinText(), ev.dialErrorText(group)}
	}
	for _, part := range parts {
		if part != "" {
			sentences = append(sentences, fill(part))
		}
	}
	return sentences
}

// history summarizes the course of a group of outages. Each of its Text methods returns one
// sentence in the notation of wordings, or "" if there is nothing to report.
type history struct {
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

func newHistory(group []*outage, now time.Time) *history {
	h := &history{
		first: group[0], now: now, numOutages: len(group),
		suspectedAt: never, declaredAt: never, lastSeenAt: -never, rejoinedAt: -never, removedAt: never,
	}
	for _, o := range group {
		h.suspectedAt, h.declaredAt = min(h.suspectedAt, o.suspectedAt), min(h.declaredAt, o.declaredAt)
		h.lastSeenAt, h.rejoinedAt = max(h.lastSeenAt, o.lastSeenAt), max(h.rejoinedAt, o.rejoinedAt)
		h.phase = max(h.phase, o.phase)
		if o.isRemoved() {
			h.removedAt = min(h.removedAt, o.removal.at)
		} else {
			h.numPending += btoi(o.phase == phaseSuspect || o.phase == phaseGone)
		}
		h.times += o.times
		h.open = h.open || o.isOpen()
	}
	return h
}

// clock formats a journal time as a time of day in UTC.
func (h *history) clock(at time.Duration) string { return h.now.Add(at).UTC().Format(clockText) }

// survivalText describes trouble during which the members were not declared dead.
func (h *history) survivalText() string {
	switch {
	case h.times == 1:
		return "This happened at least once, most recently at " + h.clock(h.lastSeenAt)
	case h.times > 1:
		return fmt.Sprintf("This happened at least %d times, most recently at %s", h.times, h.clock(h.lastSeenAt))
	case len(h.first.peers) > 0 && h.first.variant != variantFalsePositive:
		return "During that time {it|they} declared PEERS dead"
	case h.first.kind == kindRestarted:
		return "{It was|They were} back before being declared dead"
	}
	return ""
}

// ongoingText warns if nothing shows that the trouble is over.
func (h *history) ongoingText() string {
	if h.open {
		return "The problem may still be going on"
	}
	return ""
}

// suspicionText describes a suspicion that is still open.
func (h *history) suspicionText() string {
	return fmt.Sprintf("{It has|They have} been suspect since %s and {has|have} not been declared dead yet", h.clock(h.suspectedAt))
}

// deathText states when the members were suspected and declared dead.
func (h *history) deathText() string {
	suspected, declared := h.clock(h.suspectedAt), h.clock(h.declaredAt)
	wasSuspect := h.suspectedAt < h.declaredAt
	switch {
	case h.first.kind == kindLeft:
		return ""
	case h.first.variant == variantHandover:
		return "{The old process|The first of the old processes} left the cluster gracefully at " + declared
	case h.first.kind == kindSplit || h.numOutages > 1 && wasSuspect:
		return fmt.Sprintf("The first suspicion was at %s and the first death at %s", suspected, declared)
	case wasSuspect:
		return fmt.Sprintf("It became suspect at %s and was declared dead at %s", suspected, declared)
	}
	return "{It was|The first of them was} declared dead at " + declared
}

// rejoinText states whether and when the members rejoined.
func (h *history) rejoinText() string {
	switch isSplit := h.first.kind == kindSplit; {
	case isSplit && h.numPending > 0:
		return "The two sides have not fully merged again"
	case isSplit && h.removedAt != never:
		return "The members that did not rejoin were removed from the cluster"
	case isSplit && h.rejoinedAt == never:
		return "The two sides have since merged"
	case isSplit:
		return "The two sides merged at " + h.clock(h.rejoinedAt)
	case h.removedAt != never:
		return "{It was|The first of them was} removed from the cluster at " + h.clock(h.removedAt)
	case h.numPending > 0 && (h.first.kind == kindLeft || h.first.variant == variantReplaced):
		return ""
	case h.numPending > 0:
		return "{It has|They have} not rejoined"
	case h.rejoinedAt == never:
		return "{It has|They have} since rejoined"
	case h.numOutages == 1 && h.first.wasTakenOver && h.first.variant != variantTakeover:
		return "Another process took over its name at " + h.clock(h.rejoinedAt)
	}
	return "{It rejoined at|They had all rejoined by} " + h.clock(h.rejoinedAt)
}

// priorStallText returns a sentence if the group is a single member that stalled shortly before it
// restarted, and otherwise "". Such a stall is known from the member's journal file.
func (ev *evidence) priorStallText(group []*outage) string {
	o := group[0]
	if len(group) > 1 || o.kind != kindRestarted && o.kind != kindMoved || o.wasTakenOver {
		return ""
	}
	stalled, _ := overlap(ev.member(o.name).stalls, o.onsetAt-time.Minute, o.declaredAt)
	if stalled < ev.interval {
		return ""
	}
	return "In the preceding minute it had stalled for " + text.Duration(stalled)
}

// dialErrorText returns a sentence with the system's errors if the group's members were unreachable
// from this host, and otherwise "". Such an error may be this host's own.
func (ev *evidence) dialErrorText(group []*outage) string {
	texts := make(map[string]bool)
	for _, o := range group {
		if sentence := ev.member(o.name).dialError; sentence != "" && o.variant == variantUnreachable {
			texts[sentence] = true
		}
	}
	if len(texts) == 0 {
		return ""
	}
	return "This command could not connect (" + strings.Join(sortedKeys(texts), "; ") + ")"
}

// addrsText returns the distinct addresses of the named members.
func (ev *evidence) addrsText(names []string) string {
	addrs := make(map[string]bool)
	for _, name := range names {
		addrs[ev.member(name).addr] = true
	}
	return text.JoinNames(sortedKeys(addrs))
}

// lastedText returns how long the stalls or silences of a group lasted.
func lastedText(group []*outage) string {
	least, most := group[0].lasted, group[0].lasted
	for _, o := range group {
		least, most = min(least, o.lasted), max(most, o.lasted)
	}
	if text.Duration(least) == text.Duration(most) {
		return text.Duration(most)
	}
	return "up to " + text.Duration(most)
}

// moveText returns the former address, and the new address if it is known, for a group that is a
// single member that moved.
func moveText(group []*outage) string {
	o := group[0]
	switch {
	case len(group) > 1 || o.formerAddr == "":
		return ""
	case o.newAddr == "":
		return ", after running at " + o.formerAddr
	}
	return ", " + o.newAddr + " instead of " + o.formerAddr
}
