package main

import (
	"cmp"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// Who died, and when? Members note a death at about the same time. But one that did not run, or heard nobody, takes others
// for dead, or reads old news: its word counts only for itself.

// inquiry is everything that the members noted.
type inquiry struct {
	interval time.Duration // the longest probe interval of a member: the detector waits for multiples of it
	members  map[string]*witness
	about    map[string][]*note   // what others noted about a member, by time
	reports  map[string][]*report // of its deaths and departures, whoever made them
}

// report is what members noted at one time about the death of another one, right or wrong.
type report struct {
	notes       []*note
	first, last time.Duration
}

// death is the end of a member, or what the others took for it.
type death struct {
	name   string
	notes  []*note       // by reliable members
	began  time.Duration // when it last answered, about
	first  time.Duration // when the first one declared it dead
	last   time.Duration
	back   time.Duration // when it was a member again
	isBack bool

	cause
}

// cause is why it died.
type cause struct {
	kind     string
	from, to time.Duration // of what was wrong
	lasted   time.Duration // in all
	others   []string      // whom it took for dead itself, or who suspected it
	times    int           // how often
	former   string        // its address before, if it moved
	detail   string        // what else is known

	onlyNoted bool // it noted all the signs about others, and they none about it
}

func newInquiry(witnesses []*witness) *inquiry {
	q := &inquiry{
		members: make(map[string]*witness), about: make(map[string][]*note), reports: make(map[string][]*report),
	}
	for _, w := range witnesses {
		if before := q.members[w.name]; before != nil && (before.keeps || !w.keeps) {
			continue // two nodes have the name
		}
		q.members[w.name], q.interval = w, max(q.interval, w.interval)
	}
	if q.interval == 0 {
		q.interval = time.Second
	}
	for _, w := range q.members {
		for i := range w.notes {
			if n := &w.notes[i]; n.about != w.name {
				q.about[n.about] = append(q.about[n.about], n)
			}
		}
	}
	for name, notes := range q.about {
		slices.SortFunc(notes, func(a, b *note) int { return cmp.Compare(a.at, b.at) })
		q.reports[name] = q.reportsIn(notes, (*note).isEnd)
	}
	return q
}

// times returns a multiple of the probe interval. Where members wait for one another, so short ones count as a second.
func (q *inquiry) times(n int) time.Duration { return time.Duration(n) * max(q.interval, time.Second) }

func (n *note) isSign() bool { return n.reason >= memberlist.ReasonPaused }

// isEnd reports whether the note says that a member died or left.
func (n *note) isEnd() bool {
	return !n.isSign() && (n.to == memberlist.StateDead || n.to == memberlist.StateLeft && n.from != memberlist.StateDead)
}

func (n *note) isDeath() bool { return n.isEnd() && n.to == memberlist.StateDead }

// isReturn reports whether the note says that a node which was gone is a member.
func (n *note) isReturn() bool {
	return !n.isSign() && n.to == memberlist.StateAlive && n.from > memberlist.StateSuspect
}

// mayHaveEnded reports whether a member does not answer, or its process has started after a time.
func (w *witness) mayHaveEnded(since time.Duration) bool {
	return w == nil || w.err != nil || w.keeps && w.started > since
}

// reportsIn puts notes that belong together into one report. A process that is taken for dead again and again has one
// fault, and one report. But the ends of two processes are two, however soon they follow each other.
func (q *inquiry) reportsIn(notes []*note, belongs func(*note) bool) (reports []*report) {
	var latest *report
	sawReturn := make(map[*witness]bool) // since the latest report began
	for _, n := range notes {
		if !belongs(n) {
			sawReturn[n.by] = sawReturn[n.by] || n.isReturn()
			continue
		}
		if latest == nil || n.at-latest.last > q.times(15) || sawReturn[n.by] && q.members[n.about].mayHaveEnded(latest.first) {
			latest = &report{first: n.at}
			reports = append(reports, latest)
			clear(sawReturn)
		}
		latest.notes, latest.last = append(latest.notes, n), n.at
	}
	return reports
}

// reportOf returns the report about a member that is nearest to a time, or nil if there is none near it.
func (q *inquiry) reportOf(name string, at time.Duration) (nearest *report) {
	least := q.times(30)
	for _, r := range q.reports[name] {
		if distance := max(r.first-at, at-r.last, 0); distance < least {
			nearest, least = r, distance
		}
	}
	return nearest
}

// by returns how many members made the report.
func (r *report) by() int {
	by := make(map[*witness]bool)
	for _, n := range r.notes {
		by[n.by] = true
	}
	return len(by)
}

// mentions reports whether a member is among those who made the report.
func (r *report) mentions(w *witness) bool {
	return r != nil && slices.ContainsFunc(r.notes, func(n *note) bool { return n.by == w })
}

// spent returns how much of a time a member spent in a way that it noted itself, and how long that was in all, also
// before and after.
func (w *witness) spent(way memberlist.ChangeReason, from, to time.Duration) (inside, all time.Duration, times int) {
	if w == nil {
		return 0, 0, 0
	}
	for i := range w.notes {
		n := &w.notes[i]
		both := min(n.at, to) - max(n.since, from)
		if n.reason != way || n.about != w.name || both <= 0 || n.at == n.since {
			continue
		}
		inside += time.Duration(float64(both) * float64(n.lasted) / float64(n.at-n.since)) // there may be pauses
		all, times = all+n.lasted, times+n.times
	}
	return inside, all, times
}

// isReliable reports whether a member could judge others at a time: it had run, and heard others.
func (q *inquiry) isReliable(w *witness, at time.Duration) bool {
	still, _, _ := w.spent(memberlist.ReasonPaused, at-10*q.interval, at)
	deaf, _, _ := w.spent(memberlist.ReasonHeardNobody, at-10*q.interval, at+q.interval)
	return still < 3*q.interval/2 && deaf < 5*q.interval
}

// isOutvoted reports whether far more members took the author of a note for dead at that time than the one that it is
// about. The smaller side of a split cluster is not wrong, but the other one did not die.
func (q *inquiry) isOutvoted(n *note) bool {
	by := q.reportOf(n.about, n.at).by()
	return slices.ContainsFunc(q.reports[n.by.name], func(r *report) bool {
		back := q.returnOf(n.by.name, r.first)
		return r.notes[0].isDeath() && r.first < n.at+q.times(15) && (back == 0 || back > n.at) && r.by() > 2*by
	})
}

// deathsOf returns the deaths and departures of a member, and the notes that were wrong.
func (q *inquiry) deathsOf(name string) (deaths []*death, wrong []*note) {
	believed := func(n *note) bool { return n.isEnd() && q.isReliable(n.by, n.at) && !q.isOutvoted(n) }
	for _, r := range q.reports[name] {
		sure := q.reportsIn(r.notes, believed)
		if len(sure) == 0 {
			// All who noted it were at fault themselves. If it was as well, they are right.
			began := r.first - r.notes[0].lasted - q.times(2)
			still, _, _ := q.members[name].spent(memberlist.ReasonPaused, began, r.last)
			deaf, _, _ := q.members[name].spent(memberlist.ReasonHeardNobody, began, r.last)
			if 3*(still+deaf) < r.last-began {
				wrong = append(wrong, r.notes...)
				continue
			}
			sure = []*report{r}
		}
		if len(deaths) > 0 && q.returnOf(name, deaths[len(deaths)-1].first) > r.first {
			continue // somebody noted it late
		}
		d := &death{name: name, first: sure[0].first, last: sure[len(sure)-1].last, began: sure[0].first}
		for _, s := range sure {
			d.notes = append(d.notes, s.notes...)
		}
		for _, n := range d.notes {
			if n.at-n.lasted < d.first { // later ones may be about another suspicion
				d.began = min(d.began, n.at-n.lasted)
			}
		}
		d.began -= q.times(2) // from the first question to the suspicion
		deaths = append(deaths, d)
	}
	for _, d := range deaths {
		d.back = q.returnOf(name, d.first)
		d.isBack = d.back < 0
		if w := q.members[name]; !d.isBack && w != nil && w.err == nil && w.state != memberlist.StateDead {
			d.isBack, d.back = true, d.last // nobody remembers when
		}
	}
	return deaths, wrong
}

// returnOf returns when somebody first saw a member again after a time, or 0 if nobody did.
func (q *inquiry) returnOf(name string, after time.Duration) time.Duration {
	for _, n := range q.about[name] {
		if n.isReturn() && n.at > after {
			return n.at
		}
	}
	return 0
}

// near reports whether a time is within a minute of the death.
func (q *inquiry) near(d *death, at time.Duration) bool {
	return at > d.began-q.times(60) && at < max(d.last, d.back)+q.times(60)
}
