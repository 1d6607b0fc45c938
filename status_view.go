package memberlist

import (
	"fmt"
	"html/template"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

type statusView struct {
	*statusReport
	statusQuery
	Style template.CSS
}

// statusFuncs are functions that the template calls, besides the methods of statusView.
var statusFuncs = template.FuncMap{
	"seconds": func(s float64) string { return durationText(time.Duration(s * 1e9)) },
	"plural":  plural,
	"names":   firstNames,
	"states":  func() []string { return statusStates },
}

func (v *statusView) Age(t time.Time) string { return durationText(v.Time.Sub(t)) }

// Left returns the time until t.
func (v *statusView) Left(t time.Time) string { return durationText(t.Sub(v.Time)) }

// historyLine is one line of the history: a change, or several of one kind.
type historyLine struct {
	changeReport           // the latest
	first        time.Time // when the first one happened
	Names        []string  // of all nodes
}

// History returns the lines of the history, newest first. What happened to several nodes at the same time is one line,
// unless all changes were asked for.
func (v *statusView) History() (lines []historyLine) {
	for _, c := range v.Changes {
		if at := slices.IndexFunc(lines, func(h historyLine) bool { return !v.AllChanges && h.joins(c) }); at >= 0 {
			lines[at].Names, lines[at].first = append(lines[at].Names, c.Node), c.Time
			continue
		}
		lines = append(lines, historyLine{c, c.Time, []string{c.Node}})
	}
	return lines
}

// joins reports whether an earlier change belongs to the same line.
func (h *historyLine) joins(c changeReport) bool {
	const together = 5 * time.Second
	return h.several == c.several && h.first.Sub(c.Time) < together && !slices.Contains(h.Names, c.Node)
}

// Several says what happened to the nodes of the line.
func (h historyLine) Several() string { return plural(len(h.Names), "member") + " " + h.several }

func (r *statusReport) Living() int { return r.Counts["alive"] + r.Counts["suspect"] }

// Count returns the number of nodes that the page lists in a state.
func (v *statusView) Count(state string) int {
	if state == StateDead.String() {
		return v.Counts[state] + v.reaped
	}
	return v.Counts[state]
}

// MoreSuspects returns the number of suspects that the top of the page does not show.
func (v *statusView) MoreSuspects() int { return v.Counts["suspect"] - len(v.Suspects) }

// Link returns a link to the page with some parameters changed. pairs are keys and values; an empty value removes the
// key.
func (v *statusView) Link(pairs ...string) string {
	q := url.Values{}
	set := func(key, value, usual string) {
		q.Del(key)
		if value != usual {
			q.Set(key, value)
		}
	}
	set("q", v.List.Search, "")
	set("state", v.List.State, "")
	set("sort", v.List.Sort, defaultStatusSort)
	set("size", strconv.Itoa(v.List.Size), strconv.Itoa(defaultStatusPage))
	set("refresh", strconv.Itoa(v.Refresh), "0")
	for i := 0; i+1 < len(pairs); i += 2 {
		set(pairs[i], pairs[i+1], "")
	}
	return "?" + q.Encode()
}

// Columns returns the headings by which the list can be sorted.
func (v *statusView) Columns() [][2]string {
	return [][2]string{
		{"name", "Name"}, {"state", "State"}, {"address", "Address"}, {"rtt", "RTT"}, {"ack", "Last ack"},
		{"since", "State changed"}, {"version", "Protocol"},
	}
}

// SortLink returns a link to the list in the order of a column, or in the reverse order if it is sorted by that column
// already.
func (v *statusView) SortLink(key string) string {
	if v.List.Sort == key {
		key = "-" + key
	}
	return v.Link("sort", key)
}

// PageLink returns a link to the list some pages further, or nothing if it ends before.
func (v *statusView) PageLink(further int) string {
	page := v.List.Page + further
	if page < 1 || page > v.List.Pages {
		return ""
	}
	return v.Link("page", strconv.Itoa(page))
}

// Range says which of the matching members are shown.
func (v *statusView) Range() string {
	before := (v.List.Page - 1) * v.List.Size
	return fmt.Sprintf("%d to %d of %d", min(before+1, v.List.Matching), before+len(v.Members), v.List.Matching)
}

type figure struct {
	Name, Help, Value string
	Bad               bool
}

// unlistedMetrics are metrics that the page shows in another place, or that only programs compare.
var unlistedMetrics = []string{
	"members", "lost", "view", "health score", "health score max", "up", "start time", "key last used", "push pull last success",
	"tls certificate expiry", "tls certificate due", "warnings",
}

// Figures returns the lines of the metrics that are not 0. The number of things and their bytes or time are one line.
func (v *statusView) Figures() (lines []figure) {
	for _, m := range v.Metrics {
		name := strings.TrimSuffix(strings.TrimPrefix(m.Name, "memberlist_"), "_total")
		name = strings.ReplaceAll(strings.TrimSuffix(name, "_"+m.Unit), "_", " ")
		kind := m.Labels["kind"]
		if slices.Contains(unlistedMetrics, name) || m.Value == 0 {
			continue
		}
		if kind != "" {
			name += ": " + kind
		}
		if at := slices.IndexFunc(lines, func(f figure) bool { return f.Name == name }); at >= 0 {
			lines[at].Value += " (" + m.Text() + ")"
			continue
		}
		lines = append(lines, figure{name, m.Help, m.Text(), m.Name == "memberlist_dropped_total"})
	}
	return lines
}

// Text returns the value of a metric with its unit. Gauges in seconds are points in time.
func (m metricReport) Text() string {
	switch {
	case m.Unit == "bytes":
		return bytesText(m.Value)
	case m.Unit == "seconds" && m.Kind == "counter":
		return durationText(time.Duration(m.Value * 1e9))
	case m.Unit == "seconds":
		return time.Unix(int64(m.Value), 0).UTC().Format("2006-01-02 15:04")
	}
	return countText(m.Value)
}

// durationText returns a duration with about three digits.
func durationText(d time.Duration) string {
	switch {
	case d <= 0:
		return "0 s"
	case d < time.Millisecond:
		return strconv.FormatInt(d.Microseconds(), 10) + " µs"
	case d < 100*time.Millisecond:
		return strconv.FormatFloat(float64(d)/1e6, 'f', 1, 64) + " ms"
	case d < time.Second:
		return strconv.FormatInt(d.Milliseconds(), 10) + " ms"
	case d < 10*time.Second:
		return strconv.FormatFloat(d.Seconds(), 'f', 1, 64) + " s"
	case d < 2*time.Minute:
		return strconv.Itoa(int(d.Seconds())) + " s"
	case d < 2*time.Hour:
		return strconv.Itoa(int(d.Minutes())) + " min"
	case d < 48*time.Hour:
		return strconv.Itoa(int(d.Hours())) + " h"
	}
	return strconv.Itoa(int(d.Hours()/24)) + " days"
}

// countText returns a number with separated thousands.
func countText(n float64) string {
	text := strconv.FormatFloat(n, 'f', 0, 64)
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "\u202f" + text[i:]
	}
	return text
}

// bytesText returns a number of bytes with about three digits.
func bytesText(n float64) string {
	units := []string{"B", "kB", "MB", "GB", "TB"}
	i := 0
	for ; n >= 1000 && i < len(units)-1; i++ {
		n /= 1000
	}
	digits := 1
	if i == 0 || n >= 100 {
		digits = 0
	}
	return strconv.FormatFloat(n, 'f', digits, 64) + " " + units[i]
}

// plural returns a number with the right form of a noun.
func plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return strconv.Itoa(n) + " " + what + "s"
}
