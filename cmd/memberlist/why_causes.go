package main

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist"
)

// Why did it die? The cause follows from what the dead one noted itself, compared with what the others did. Where that
// proves nothing, the cause is unknown.

// causes returns all deaths with their causes, and what members survived.
func (q *inquiry) causes() (found []*death) {
	udp := q.unreached(5, .3, memberlist.ReasonOnlyStreams)
	var wrong []*note
	for _, name := range sortedKeys(q.about) {
		deaths, others := q.deathsOf(name)
		for _, d := range deaths {
			d.cause = q.causeOf(d, udp)
		}
		found, wrong = append(found, deaths...), append(wrong, others...)
	}
	q.joinSplits(found)
	found = append(found, q.mistakes(wrong, found)...)
	tcp := q.unreached(2, 0, memberlist.ReasonNoStream, memberlist.ReasonRefused)
	for _, survived := range []struct {
		kind string
		list []*death
	}{{"udp-blocked", udp}, {"loss", q.suspected()}, {"tcp-blocked", tcp}} { // where many packets are lost, streams fail too
		for _, d := range survived.list {
			if !slices.ContainsFunc(found, func(other *death) bool { return other.name == d.name && q.near(other, d.from) }) {
				d.kind = survived.kind
				if d.kind == "tcp-blocked" && d.onlyNoted && len(d.others) > 1 {
					d.detail = "outgoing"
				}
				if still, all, _ := q.members[d.name].spent(memberlist.ReasonPaused, d.from, d.to); d.kind == "loss" && still > 3*q.interval/2 {
					d.kind, d.lasted = "slow", all
				}
				found = append(found, d)
			}
		}
	}
	return found
}

// joinSplits adds those to a split that were cut off during it, and back when it ended: on a small side some hear nobody
// at all.
func (q *inquiry) joinSplits(deaths []*death) {
	for _, d := range deaths {
		if d.kind != "cut-off" && d.detail != "ran" || !d.isBack {
			continue
		}
		for _, s := range deaths {
			if s.kind == "split" && s.isBack && s.began < d.began+q.times(5) && max(s.back-d.back, d.back-s.back) <= q.times(3) {
				d.cause = cause{kind: "split", from: d.began, to: d.back, others: s.others}
				break
			}
		}
	}
}

// causeOf returns the cause of a death: the first rule that fits.
func (q *inquiry) causeOf(d *death, udp []*death) cause {
	me, refused, former, left := q.members[d.name], false, "", 0
	for _, n := range d.notes {
		left += btoi(n.reason == memberlist.ReasonLeft)
	}
	for _, n := range q.about[d.name] {
		if n.at > d.began && n.since < d.last+q.times(5) {
			refused = refused || n.reason == memberlist.ReasonRefused
		}
		if n.reason == memberlist.ReasonReplaced && n.at > d.began && n.at < d.back+q.times(5) {
			former = n.source
		}
	}
	c := cause{from: d.began, to: d.back}
	answers := me != nil && me.err == nil
	remembers := answers && me.keeps && me.started < d.began
	startedThen := answers && me.keeps && !remembers && me.started < d.back+q.times(5)
	switch {
	case 2*left > len(d.notes):
		c.kind, c.to = "left", d.last
	case former != "" && !remembers:
		c.kind, c.former = "moved", former
	case startedThen, refused && !remembers && d.isBack:
		c.kind = "restarted"
	case d.isBack && !answers:
		c.kind, c.detail = "unknown", "mute"
	case d.isBack && !remembers:
		c.kind, c.detail = "unknown", "forgot"
	case refused && !remembers, !answers && me != nil && isRefused(me.err):
		c.kind = "ended"
	case !answers:
		c.kind, c.detail = "unknown", "gone"
		if unreachable := (*memberlist.UnreachableError)(nil); me != nil && !errors.As(me.err, &unreachable) {
			c.kind, c.detail = "frozen", "hangs"
		}
	default:
		return q.causeInJournal(me, d, c, udp)
	}
	return c
}

// causeInJournal returns the cause of the death of a member whose process ran before, and still does.
func (q *inquiry) causeInJournal(me *witness, d *death, c cause, udp []*death) cause {
	length := d.first - d.began
	still, paused, pauses := me.spent(memberlist.ReasonPaused, d.began, d.first)
	deaf, silence, _ := me.spent(memberlist.ReasonHeardNobody, d.began, d.first)
	accusers, friends := q.heard(me, d)
	switch {
	case still >= 3*q.interval/2 && 3*still > length:
		c.kind, c.lasted = "frozen", paused
		if pauses > 2 {
			c.kind = "slow"
		}
		c.from, c.to = me.reach(memberlist.ReasonPaused, c.from, c.to)
	case slices.ContainsFunc(udp, func(u *death) bool { return u.name == d.name && u.from < d.first && u.to > d.began }):
		c.kind = "udp-blocked"
	case friends > accusers, deaf > 0 && q.allDeaf(d):
		c.kind = "split"
		for _, n := range q.reportOf(d.name, d.first).notes {
			c.others = append(c.others, n.by.name)
		}
	case accusers > 0 && deaf > 0:
		c.kind, c.lasted = "one-way", silence
	case 4*deaf > length:
		c.kind, c.lasted = "cut-off", silence
		c.from, c.to = me.reach(memberlist.ReasonHeardNobody, c.from, c.to)
	case me.denied(d.began, d.first) > 0:
		c.kind, c.detail = "loss", "died"
	default:
		c.kind, c.detail = "unknown", "ran"
	}
	return c
}

// heard returns from how many members one had news while it was taken for dead: from some that did so, and from others.
// What a list had does not count, since it comes when the network works again. Nor does what came just before its return: a
// node that nobody has answered gossips slowly, so the others see it a while after it has heard them.
func (q *inquiry) heard(me *witness, d *death) (accusers, others int) {
	seen := map[string]bool{me.name: true, "": true}
	mine := q.reportOf(d.name, d.first)
	for i := range me.notes {
		n := &me.notes[i]
		news := !n.isSign() && n.reason != memberlist.ReasonListed || n.reason == memberlist.ReasonDenied
		earliest := d.began + 4*q.interval // what is older can be on its way
		if n.isSign() {
			earliest = d.began + q.interval
		}
		if !news || seen[n.source] || n.since < earliest || n.since > d.back-3*q.interval {
			continue
		}
		seen[n.source] = true
		if mine.mentions(q.members[n.source]) {
			accusers++
		} else {
			others++
		}
	}
	return accusers, others
}

// allDeaf reports whether nobody answered those who took a member for dead either. Then it was no more alone than they.
func (q *inquiry) allDeaf(d *death) bool {
	return !slices.ContainsFunc(q.reportOf(d.name, d.first).notes, func(n *note) bool {
		silence, _, _ := n.by.spent(memberlist.ReasonHeardNobody, d.began, n.at+q.interval)
		return silence == 0
	})
}

// denied returns how often a member denied an accusation in a time.
func (w *witness) denied(from, to time.Duration) (times int) {
	for i := range w.notes {
		if n := &w.notes[i]; n.reason == memberlist.ReasonDenied && n.at > from && n.since < to {
			times += n.times
		}
	}
	return times
}

// reach extends a time by what the member noted about itself in it.
func (w *witness) reach(way memberlist.ChangeReason, from, to time.Duration) (time.Duration, time.Duration) {
	first, last := to, from
	for i := range w.notes {
		if n := &w.notes[i]; n.reason == way && n.about == w.name && n.at > from && n.since < to {
			first, last = min(first, n.since), max(last, n.at)
		}
	}
	return min(first, to), max(last, from)
}

// mistakes returns those who took others for dead while they were at fault themselves, and did not die.
func (q *inquiry) mistakes(wrong []*note, deaths []*death) (found []*death) {
	by := make(map[*witness][]*note)
	for _, n := range wrong {
		by[n.by] = append(by[n.by], n)
	}
	for w, notes := range by {
		slices.SortFunc(notes, func(a, b *note) int { return cmp.Compare(a.at, b.at) })
		for _, r := range q.reportsIn(notes, func(*note) bool { return true }) {
			if slices.ContainsFunc(deaths, func(d *death) bool { return d.name == w.name && q.near(d, r.first) }) {
				continue
			}
			d := &death{name: w.name, began: r.first, first: r.first, last: r.last, isBack: true, back: r.last}
			d.kind, d.detail = "unknown", "mistake"
			for _, way := range []memberlist.ChangeReason{memberlist.ReasonPaused, memberlist.ReasonHeardNobody} {
				if _, all, _ := w.spent(way, r.first-q.times(15), r.last+q.interval); all > d.lasted {
					d.kind, d.detail, d.lasted = map[memberlist.ChangeReason]string{memberlist.ReasonPaused: "frozen", memberlist.ReasonHeardNobody: "cut-off"}[way], "", all
					d.from, d.to = w.reach(way, r.first-q.times(15), r.last+q.interval)
				}
			}
			if d.lasted == 0 {
				d.from, d.to = r.first, r.last
			}
			for _, n := range r.notes {
				d.others = append(d.others, n.about)
			}
			slices.Sort(d.others)
			d.others = slices.Compact(d.others)
			found = append(found, d)
		}
	}
	return found
}

// Members that did not die may have had trouble as well. Each sign of that is between two members, and the fault can be
// at either end: it is at the one that most signs have in common.

// pair is a sign that something between two members did not work.
type pair struct {
	ends      [2]string // who noted it, and about whom
	since, at time.Duration
	times     int
}

// faultsOf finds the members that have most signs in common, as long as there are enough: so many, and so many in a probe
// interval.
func (q *inquiry) faultsOf(pairs []pair, enough int, rate float64) (found []*death) {
	slices.SortFunc(pairs, func(a, b pair) int { return cmp.Compare(a.since, b.since) })
	for len(pairs) > 0 {
		end, last := 1, pairs[0].at
		for ; end < len(pairs) && pairs[end].since < last+q.times(60); end++ {
			last = max(last, pairs[end].at)
		}
		found = append(found, q.shared(pairs[:end], enough, rate)...)
		pairs = pairs[end:]
	}
	return found
}

// shared does the same for the signs of one time.
func (q *inquiry) shared(pairs []pair, enough int, rate float64) (found []*death) {
	for {
		times, partners := make(map[string]int), make(map[string]map[string]bool)
		for _, p := range pairs {
			for i, name := range p.ends {
				if partners[name] == nil {
					partners[name] = make(map[string]bool)
				}
				times[name] += p.times
				partners[name][p.ends[1-i]] = true
			}
		}
		worst := ""
		for _, name := range sortedKeys(times) {
			if worst == "" || times[name] > times[worst] {
				worst = name
			}
		}
		if worst == "" || times[worst] < enough {
			return found
		}
		d := &death{name: worst, isBack: true}
		d.from, d.to, d.times, d.others = 0, -1<<62, times[worst], sortedKeys(partners[worst])
		for _, p := range pairs {
			if slices.Contains(p.ends[:], worst) {
				d.from, d.to = min(d.from, p.since), max(d.to, p.at)
			}
		}
		d.began, d.first, d.last, d.back = d.from, d.from, d.to, d.to
		d.onlyNoted = !slices.ContainsFunc(pairs, func(p pair) bool { return p.ends[1] == worst })
		pairs = slices.DeleteFunc(slices.Clone(pairs), func(p pair) bool { return slices.Contains(p.ends[:], worst) })
		if float64(d.times) >= rate*float64(d.to-d.from)/float64(q.interval) {
			found = append(found, d)
		}
	}
}

// unreached finds members that could not be reached in one way, though they ran.
func (q *inquiry) unreached(enough int, rate float64, signs ...memberlist.ChangeReason) []*death {
	var pairs []pair
	for _, name := range sortedKeys(q.about) {
		for _, n := range q.about[name] {
			ended := n.reason != memberlist.ReasonOnlyStreams && (q.reportOf(name, n.at) != nil || q.reportOf(n.by.name, n.at) != nil)
			if slices.Contains(signs, n.reason) && !ended && q.isReliable(n.by, n.at) {
				pairs = append(pairs, pair{[2]string{n.by.name, name}, n.since, n.at, n.times})
			}
		}
	}
	return q.faultsOf(pairs, enough, rate)
}

// suspected finds members that were suspected again and again, and denied it, and those who did that to others.
func (q *inquiry) suspected() []*death {
	const often = 5
	type suspicion struct {
		name        string
		incarnation uint32 // it is raised by the denial
	}
	seen := make(map[suspicion]pair)
	for name, notes := range q.about {
		for _, n := range notes {
			key := suspicion{name, n.incarnation}
			_, known := seen[key]
			if n.to == memberlist.StateSuspect && !n.isSign() && !known && n.source != name && q.reportOf(name, n.at) == nil && q.reportOf(n.source, n.at) == nil {
				seen[key] = pair{[2]string{n.source, name}, n.at, n.at, 1}
			}
		}
	}
	pairs := slices.SortedFunc(maps.Values(seen), func(a, b pair) int {
		return cmp.Or(cmp.Compare(a.at, b.at), strings.Compare(a.ends[1], b.ends[1]))
	})
	return slices.DeleteFunc(q.faultsOf(pairs, often, 0), func(d *death) bool { return d.to-d.from < 5*q.interval })
}
