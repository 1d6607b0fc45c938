package main

// This file groups outages into incidents for the why command, and contains their sentences.

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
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
	networkAdvice = "Check the network interface, switch port, routes and firewall of {its host|their hosts}."
	udpAdvice     = "Allow UDP to and from the memberlist port in the host's firewall and along the path."
	tcpAdvice     = "Allow TCP to the memberlist port in the host's firewall and along the path."
)

// wordings has the summary and the advice for each kind, or kind and variant. {a|b} is a for one
// member and b for several. Words in capitals are placeholders; STATE is "suspect" or "dead".
var wordings = map[string]struct{ summary, advice string }{
	"left": {
		"WHO left the cluster gracefully",
		"No action is needed: the application called Leave."},
	"moved": {
		"WHO restarted at {a new address|new addresses}WHERE",
		"This is normal when hosts or containers are replaced. If it was not planned, find out why the old {process|processes} exited."},
	"restarted": {
		"WHO restarted",
		"If this was not planned, check the application's log for a crash and the kernel log for an out-of-memory kill."},
	"ended": {
		"WHO {is|are} STATE; {its host refuses|their hosts refuse} connections, so the {process has|processes have} probably exited",
		crashAdvice + " Then restart {it|them}."},
	"ended earlier": {
		"WHO {is|are} STATE; {its host|their hosts} refused connections at the time, so the {process|processes} had probably exited",
		crashAdvice + " Then restart {it|them}."},
	"frozen": {
		"WHO stalled for LASTED: {its process|their processes} did not run",
		"Check whether the host was suspended, migrated or out of memory or CPU at that time, or whether the process was stopped."},
	"frozen hung": {
		"WHO {is|are} STATE; {its host accepts|their hosts accept} connections, but the {process does|processes do} not respond",
		"Check whether the process is stopped or starved of CPU. If it is neither, restart it."},
	"slow": {
		"WHO stalled repeatedly, for LASTED in total",
		"The process probably gets too little CPU time. Raise the container's CPU limit, or move other work off the host."},
	"cut-off": {
		"WHO {was|were} isolated for LASTED: {its process was|their processes were} running, but no member responded to {it|them}",
		networkAdvice + " If they work, check whether the other members were down."},
	"one-way": {
		"WHO received packets from other members, but got no response to {its|their} own for LASTED",
		"Outgoing packets are probably being dropped. Check the firewall and the routes from {its host|their hosts} to the other members."},
	"split": {
		"The cluster was partitioned, with ONESIDE on one side and OTHERSIDE on the other",
		"Check the switches, routes and firewalls between the two sides."},
	"udp-blocked": {
		"Probes to or from WHO succeeded over TCP but not over UDP", udpAdvice},
	"udp-blocked link": {
		"Probes between WHO succeeded over TCP but not over UDP", udpAdvice},
	"tcp-blocked": {
		"TCP connections to WHO failed, although {it|they} kept responding to probes", tcpAdvice},
	"tcp-blocked link": {
		"TCP connections between WHO failed, although they kept responding to probes", tcpAdvice},
	"tcp-blocked outgoing": {
		"WHO could not open TCP connections to other members, although probes kept succeeding",
		"Allow outgoing TCP from {its host|their hosts} to the memberlist port of the other members."},
	"loss": {
		"Packets between WHO and other members were lost or delayed",
		"Check {its host|their hosts} for packet loss and a saturated network."},
	"loss link": {
		"Packets between WHO were lost or delayed",
		"Check their hosts and the path between them for packet loss."},
	"unknown unreachable": {
		"WHO {is|are} STATE and unreachable from this host",
		"The cause is unknown. Check whether {its host is|their hosts are} running, and whether the network is partitioned."},
	"unknown no journal": {
		"WHO stopped responding to probes, and {has|have} no journal for that time",
		"The cause is unknown; check the host's logs. A journal survives a restart only with Config.PeersFile, and hashicorp/memberlist does not keep one."},
	"unknown journal unavailable": {
		"WHO stopped responding to probes, and {its journal was|their journals were} not available",
		"The cause is unknown. Check the host's logs, or run this command again with {its name|their names} when {it responds|they respond}."},
	"unknown too early": {
		"WHO {is|are} STATE to other members, but responded to this query",
		"It is too early to name a cause. Run this command again in a few seconds."},
	"unknown no acks": {
		"WHO received no acks for LASTED",
		"The journals do not show why. Check the network of {its host|their hosts}; if the incident is open, run this command again in a few seconds."},
	"unknown intermittent": {
		"WHO responded to probes only intermittently",
		"Without {its journal|their journals}, packet loss and a lack of CPU time look the same. Check {its host|their hosts} for both."},
	"unknown ran": {
		"WHO stopped responding to probes, but {its own journal shows|their own journals show} no cause",
		"Check the host's logs and network. A host that is suspended together with its clock does not record a stall."},
	"unknown false positive": {
		"WHO declared ACCUSED dead, but the rest of the cluster did not",
		networkAdvice},
}

var inflection = regexp.MustCompile(`\{([^|}]*)\|([^}]*)\}`)

// inflect replaces each {singular|plural} in text by the form that suits the number of names.
func inflect(text string, names []string) string {
	if len(names) == 1 {
		return inflection.ReplaceAllString(text, "$1")
	}
	return inflection.ReplaceAllString(text, "$2")
}

// incidents groups the outages that began together and have the same cause and phase, so that each
// sentence is true of every member in the group. A partition is one incident until it has healed.
func (ev *evidence) incidents(outages []*outage, now time.Time) []incident {
	compareKeys := func(a, b *outage) int {
		if a.kind == "split" && b.kind == "split" {
			return 0
		}
		return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.variant, b.variant), cmp.Compare(a.phase, b.phase))
	}
	slices.SortStableFunc(outages, func(a, b *outage) int { return cmp.Or(compareKeys(a, b), cmp.Compare(a.from, b.from)) })
	incidents := []incident{}
	for len(outages) > 0 {
		n, end := 1, outages[0].to
		for ; n < len(outages) && compareKeys(outages[0], outages[n]) == 0; n++ {
			o := outages[n]
			if o.from >= outages[n-1].from+ev.intervals(5) && (o.kind != "split" || o.from >= end) {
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
	return o.kind != "left" && (o.phase == phaseSuspect || o.phase == phaseGone || o.to == never)
}

// describe returns the incident for a group of outages.
func (ev *evidence) describe(group []*outage, now time.Time) incident {
	first := group[0]
	words, ok := wordings[first.kind+" "+first.variant]
	if !ok {
		words = wordings[first.kind]
	}
	names, accused := make(map[string]bool), make(map[string]bool)
	to, open := first.to, false
	for _, o := range group {
		names[o.name], to, open = true, max(to, o.to), open || o.isOpen()
		for _, peer := range o.peers {
			accused[peer] = true
			if o.variant == "link" {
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
		"WHO", joinNames(nodes), "STATE", state, "LASTED", lastedText(group), "WHERE", ev.moveText(group),
		"ONESIDE", joinNames(oneSide), "OTHERSIDE", joinNames(otherSide), "ACCUSED", joinNames(sortedKeys(accused)))
	fill := func(text string) string { return placeholders.Replace(inflect(text, nodes)) }
	summary := fill(words.summary)
	return incident{
		Kind: first.kind, Nodes: nodes, From: now.Add(first.from).UTC(), To: now.Add(max(to, first.from)).UTC(), Open: open,
		Text:   strings.Join(append([]string{summary}, ev.timeline(group, fill, now)...), ". ") + ".",
		Advice: fill(words.advice), summary: summary,
	}
}

// timeline returns the sentences, without periods, that tell how an incident progressed and whether
// it is over. fill expands the notation of wordings.
func (ev *evidence) timeline(group []*outage, fill func(string) string, now time.Time) (sentences []string) {
	add := func(format string, args ...any) { sentences = append(sentences, fill(fmt.Sprintf(format, args...))) }
	clock := func(at time.Duration) string { return now.Add(at).UTC().Format(clockText) }
	first := group[0]
	suspectedAt, declaredAt, lastSeenAt, rejoinedAt := never, never, -never, -never
	numGone, times := 0, 0
	for _, o := range group {
		suspectedAt, declaredAt = min(suspectedAt, o.suspectedAt), min(declaredAt, o.declaredAt)
		lastSeenAt, rejoinedAt = max(lastSeenAt, o.lastSeenAt), max(rejoinedAt, o.rejoinedAt)
		numGone, times = numGone+btoi(o.phase == phaseGone), times+o.times
	}
	switch {
	case first.phase == phaseSurvived:
		if times > 0 {
			add("This happened at least %d times, most recently at %s", times, clock(lastSeenAt))
		} else if len(first.peers) > 0 && first.variant != "false positive" {
			add("During that time {it|they} declared ACCUSED dead")
		} else if first.kind == "restarted" {
			add("{It was|They were} back before being declared dead")
		}
		if slices.ContainsFunc(group, (*outage).isOpen) {
			add("The problem may still be going on")
		}
		return sentences
	case first.phase == phaseSuspect:
		add("{It has|They have} been suspect since %s and {has|have} not been declared dead yet", clock(suspectedAt))
		return sentences
	case first.kind == "left":
	case first.kind == "split" || len(group) > 1 && suspectedAt < declaredAt:
		add("The first suspicion was at %s and the first death at %s", clock(suspectedAt), clock(declaredAt))
	case suspectedAt < declaredAt:
		add("It became suspect at %s and was declared dead at %s", clock(suspectedAt), clock(declaredAt))
	default:
		add("{It was|The first of them was} declared dead at %s", clock(declaredAt))
	}
	if len(group) == 1 && (first.kind == "restarted" || first.kind == "moved") {
		// from its journal file
		if stalled, _ := overlap(ev.member(first.name).stalls, first.onsetAt-time.Minute, first.declaredAt); stalled >= ev.interval {
			add("In the preceding minute it had stalled for %s", roundedText(stalled))
		}
	}
	switch {
	case first.kind == "split" && numGone > 0:
		add("The two sides have not fully merged again")
	case first.kind == "split" && rejoinedAt == never:
		add("The two sides have since merged")
	case first.kind == "split":
		add("The two sides merged at %s", clock(rejoinedAt))
	case numGone == 0 && rejoinedAt == never:
		add("{It has|They have} since rejoined")
	case numGone == 0:
		add("{It rejoined at|They had all rejoined by} %s", clock(rejoinedAt))
	case first.kind != "left":
		add("{It has|They have} not rejoined")
	}
	return sentences
}

// sides returns the two sides of a partition: a member and those that declared it dead are on
// opposite sides.
func sides(group []*outage) (one, other []string) {
	side := map[string]int{group[0].name: 1}
	for changed := true; changed; {
		changed = false
		for _, o := range group {
			for _, peer := range o.peers {
				if side[peer] == 0 && side[o.name] != 0 {
					side[peer], changed = -side[o.name], true
				} else if side[peer] != 0 && side[o.name] == 0 {
					side[o.name], changed = -side[peer], true
				}
			}
		}
	}
	for _, name := range sortedKeys(side) {
		if side[name] > 0 {
			one = append(one, name)
		} else {
			other = append(other, name)
		}
	}
	return one, other
}

// lastedText returns how long the stalls or silences of a group lasted.
func lastedText(group []*outage) string {
	least, most := group[0].lasted, group[0].lasted
	for _, o := range group {
		least, most = min(least, o.lasted), max(most, o.lasted)
	}
	if roundedText(least) == roundedText(most) {
		return roundedText(most)
	}
	return "up to " + roundedText(most)
}

// moveText returns the new and the former address if the group is a single member that moved.
func (ev *evidence) moveText(group []*outage) string {
	if m := ev.members[group[0].name]; len(group) == 1 && m != nil && group[0].formerAddr != "" {
		return ", " + m.addr + " instead of " + group[0].formerAddr
	}
	return ""
}

// roundedText returns a duration in whole seconds, minutes or hours.
func roundedText(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds()+.5))
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()+.5))
	}
	return fmt.Sprintf("%d h", int(d.Hours()+.5))
}
