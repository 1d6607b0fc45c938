package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist"
)

// incident is what happened to some members together, in words.
type incident struct {
	Kind   string    `json:"kind"`
	Nodes  []string  `json:"nodes"`
	From   time.Time `json:"from"`
	To     time.Time `json:"to"`
	Text   string    `json:"text"`
	Advice string    `json:"advice"`
}

// wordings says for each kind what happened, and what to do. {one|several} depends on the number of members.
var wordings = map[string]struct{ text, advice string }{
	"left": {"WHO left on purpose.",
		"Nothing is wrong: {its|their} program called Leave."},
	"moved": {"WHO ended, and started again at {another address|other addresses}WHERE.",
		"This is usual where machines or containers are replaced. If nobody did that, find out why {it|they} ended."},
	"restarted": {"The {process|processes} of WHO ended, and started again.",
		"If nobody did that on purpose, look for a crash: in the log of the program, and for lack of memory in that of the machine."},
	"ended": {"The {process|processes} of WHO ended: {its machine refuses|their machines refuse} connections.",
		"Look for a crash: in the log of the program, and for lack of memory in that of the machine. Then start {it|them} again."},
	"frozen": {"WHO stood still for LASTED: the process did not run.",
		"Look at the machine at that time: it was suspended or migrated, had no memory or processor time left, or somebody stopped the process."},
	"frozen hangs": {"WHO {hangs|hang}: {its machine accepts|their machines accept} connections, but the process does not answer.",
		"Look at the process: it has no processor time, or somebody stopped it. Otherwise restart it."},
	"slow": {"WHO had too little processor time, and stood still again and again, for LASTED in all.",
		"Raise the processor limit of the container, or take other work off the machine."},
	"cut-off": {"WHO {was|were} cut off: the process ran, but nobody answered it for LASTED.",
		"Look at the network of {its machine|their machines}: the interface, the cable, the port of the switch, the firewall."},
	"one-way": {"WHO heard the others, but {was|were} not heard, for LASTED.",
		"What {it sends|they send} gets lost: look at the firewall and the routes from there to the others."},
	"split": {"The cluster was split: SOME on one side, OTHERS on the other. Each side ran, and took the other for dead.",
		"Look at what is between the two sides: a switch, a route, a firewall."},
	"udp-blocked": {"WHO answered on TCP, but not on UDP.",
		"Open {its port|their ports} for UDP, in the firewall of the machine and on the way."},
	"tcp-blocked": {"WHO could not be reached on TCP, but on UDP.",
		"Open {its port|their ports} for TCP, in the firewall of the machine and on the way."},
	"tcp-blocked outgoing": {"WHO could not reach other members on TCP.",
		"Look at {its machine|their machines} first: let {it|them} connect to the ports of the others."},
	"loss": {"Packets between WHO and others were lost.",
		"Look at the network of {its machine|their machines}, and at how busy {it is|they are}."},
	"unknown gone": {"WHO stopped answering, and {is|are} still out of reach: the process, the machine or its network.",
		"Look whether the machine runs, and whether the others reach it."},
	"unknown forgot": {"WHO did not answer for a while, and {has|have} no journal of that time.",
		"Look at the log of the machine at that time. A process that ended has forgotten what it saw, and nodes of hashicorp/memberlist keep no journal."},
	"unknown mute": {"WHO did not answer for a while, and {does|do} not answer now, so only the others can say something.",
		"Ask again when {it answers|they answer}, and look at the log of the machine."},
	"unknown ran": {"WHO ran and noticed no trouble, but the others got no answer from {it|them}.",
		"Look at the log of the machine at that time, and at its network. If it was suspended as a whole, its clock stood still as well."},
	"unknown mistake": {"WHO took TAKEN for dead, and nobody else did.",
		"Nothing is known to be wrong with these. Look at the network of {its machine|their machines}."},
}

var eitherForm = regexp.MustCompile(`\{([^|}]*)\|([^}]*)\}`)

// incidents puts deaths with one cause, for which it began at the same time, into one. A split goes on until its sides are
// together again.
func (q *inquiry) incidents(deaths []*death, now time.Time) []incident {
	key := func(d *death) string { return d.kind + " " + d.detail }
	slices.SortStableFunc(deaths, func(a, b *death) int {
		return cmp.Or(strings.Compare(key(a), key(b)), cmp.Compare(btoi(a.survived()), btoi(b.survived())), cmp.Compare(a.from, b.from))
	})
	incidents := []incident{}
	for i := 0; i < len(deaths); {
		group, latest := deaths[i:i+1], deaths[i].back
		for i++; i < len(deaths) && key(deaths[i]) == key(group[0]) && deaths[i].survived() == group[0].survived() &&
			(deaths[i].from < group[len(group)-1].from+q.times(5) || group[0].kind == "split" && deaths[i].first < latest); i++ {
			group, latest = group[:len(group)+1], max(latest, deaths[i].back)
		}
		incidents = append(incidents, q.describe(group, now))
	}
	slices.SortStableFunc(incidents, func(a, b incident) int { return a.From.Compare(b.From) })
	return incidents
}

// survived reports whether nobody took it for dead.
func (d *death) survived() bool { return len(d.notes) == 0 }

// describe puts an incident into words.
func (q *inquiry) describe(group []*death, now time.Time) incident {
	d := group[0]
	words, special := wordings[d.kind+" "+d.detail]
	if !special {
		words = wordings[d.kind]
	}
	var names []string
	from, to := d.from, d.to
	for _, d := range group {
		names = append(names, d.name)
		if d.survived() && len(d.others) == 1 && d.times > 0 { // the fault can be at either end
			names = append(names, d.others...)
		}
		from, to = min(from, d.from), max(to, d.to)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	form := "$1"
	if len(names) > 1 {
		form = "$2"
	}
	some, others := sides(group)
	insert := strings.NewReplacer("WHO", several(names), "LASTED", lasted(group), "WHERE", q.where(group),
		"SOME", several(some), "OTHERS", several(others), "TAKEN", several(d.others)).Replace
	in := func(text string) string { return insert(eitherForm.ReplaceAllString(text, form)) }
	return incident{
		Kind: d.kind, Nodes: names, From: now.Add(from).UTC(), To: now.Add(min(to, 0)).UTC(),
		Text: strings.TrimSpace(in(words.text) + " " + q.consequence(group, names, now)), Advice: in(words.advice),
	}
}

// consequence says what followed: who declared them dead, and when they were back.
func (q *inquiry) consequence(group []*death, names []string, now time.Time) string {
	d, by, missing, back := group[0], make(map[*witness]bool), 0, time.Duration(-1<<62)
	first := slices.MinFunc(group, func(a, b *death) int { return cmp.Compare(a.first, b.first) })
	for _, d := range group {
		for _, n := range d.notes {
			by[n.by] = true
		}
		if missing += btoi(!d.isBack); d.isBack {
			back = max(back, d.back)
		}
	}
	clock := func(at time.Duration) string { return now.Add(at).UTC().Format(clockText) }
	one := func(singular, plural string) string { return verb(names, singular, plural) }
	switch {
	case d.kind == "loss" && d.survived():
		return fmt.Sprintf("There were %s within %s, and nobody died.", count(d.times, "wrong suspicion"), inWords(d.to-d.from))
	case d.times > 0:
		return fmt.Sprintf("That was seen for %s, and nobody died.", inWords(d.to-d.from))
	case d.detail == "mistake":
		return ""
	case d.survived():
		return fmt.Sprintf("%s took %s for dead meanwhile.", one("It", "They"), several(d.others))
	}
	text := ""
	if d.kind != "left" {
		text = fmt.Sprintf("%s declared %s dead at %s, %s after %s last answer.",
			count(len(by), "member"), one("it", "them"), clock(first.first), inWords(first.first-first.began), one("its", "their"))
	}
	if w := q.members[d.name]; len(group) == 1 && (d.kind == "restarted" || d.kind == "moved") { // it has a file for its journal
		if still, _, _ := w.spent(memberlist.ReasonPaused, d.began-q.times(60), d.first); still >= q.interval {
			text += fmt.Sprintf(" In the minute before, it had stood still for %s.", inWords(still))
		}
	}
	switch {
	case missing == 0:
		text += fmt.Sprintf(" %s back at %s.", one("It was", "They were"), clock(back))
	case d.kind == "left":
	case missing < len(group):
		text += fmt.Sprintf(" %d of them came back.", len(group)-missing)
	default:
		text += fmt.Sprintf(" %s not come back.", one("It has", "They have"))
	}
	return strings.TrimSpace(text)
}

// sides returns the two parts of a split cluster: members that took each other for dead are on different ones.
func sides(group []*death) (some, others []string) {
	side := map[string]int{group[0].name: 1}
	for range group { // until all are found
		before := len(side)
		for _, d := range group {
			for _, name := range d.others {
				if side[name] == 0 {
					side[name] = -side[d.name]
				} else if side[d.name] == 0 {
					side[d.name] = -side[name]
				}
			}
		}
		if len(side) == before {
			break
		}
	}
	for _, name := range sortedKeys(side) {
		if side[name] > 0 {
			some = append(some, name)
		} else if side[name] < 0 {
			others = append(others, name)
		}
	}
	return some, others
}

// lasted returns how long the cause lasted.
func lasted(group []*death) string {
	least, most := group[0].lasted, group[0].lasted
	for _, d := range group {
		least, most = min(least, d.lasted), max(most, d.lasted)
	}
	if inWords(least) == inWords(most) {
		return inWords(most)
	}
	return "up to " + inWords(most)
}

// where says at which address a member is and was, if there is only one.
func (q *inquiry) where(group []*death) string {
	if w := q.members[group[0].name]; len(group) == 1 && w != nil && group[0].former != "" {
		return ", " + w.addr + " instead of " + group[0].former
	}
	return ""
}

func inWords(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds()+.5))
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()+.5))
	}
	return fmt.Sprintf("%d h", int(d.Hours()+.5))
}
