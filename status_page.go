package memberlist

// This file serves the status page: the HTTP handler, and the methods that the template in
// web/status.html calls. status_report.go collects the data.

import (
	"cmp"
	"crypto/sha256"
	_ "embed"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"html/template"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// StatusOptions configures [Memberlist.StatusHandler]. The zero value is ready to use.
type StatusOptions struct {
	// Title is the heading of the page. Default: "memberlist".
	Title string

	// Meta formats nonempty metadata for display, such as "zone=a version=1.4". It is called on the
	// request's goroutine for each node that is shown or searched, and must accept arbitrary bytes,
	// because metadata comes from other nodes. A panic is recovered and displayed. If Meta is nil,
	// printable metadata is shown as text and any other metadata in hexadecimal.
	Meta func(meta []byte) string

	// TLSCertFile, TLSKeyFile and TLSCAFile are the paths that the page puts into the commands it
	// suggests for a TLS cluster, typically the arguments of [TLSFiles]. The handler does not read
	// the files. If a path is empty or does not name a regular file, the commands refer to an
	// environment variable instead.
	TLSCertFile, TLSKeyFile, TLSCAFile string
}

// StatusHandler returns a handler that shows the local node's view of the cluster: its own health,
// the members with their states, suspicions and round-trip times, recent changes with their causes,
// and metrics. It serves an HTML page that needs no scripts, or JSON if the Accept header prefers
// it or the query has format=json; docs/reference/status.md lists the fields and the query
// parameters. The handler can be mounted at any path, with or without http.StripPrefix.
//
// The page reveals the names, addresses and metadata of all nodes, the cluster label and the paths
// of key and certificate files. It does not reveal user state or keys, unless the text of a key is
// given in place of a path. It has no access control, so mount it where only operators can reach
// it.
//
// Each request copies the records of all nodes under the node's lock, which takes a fraction of a
// millisecond with 5000 members. The handler is safe for concurrent use and keeps working after
// Leave and Shutdown.
func (m *Memberlist) StatusHandler(options StatusOptions) http.Handler {
	options.Title = cmp.Or(options.Title, "memberlist")
	page := template.Must(template.New("status").Funcs(statusFuncs).Parse(statusPage))
	return &statusHandler{list: m, options: options, page: page}
}

//go:embed web/status.html
var statusPage string

//go:embed web/status.css
var statusStyle string

// statusHandler is the http.Handler that StatusHandler returns.
type statusHandler struct {
	list    *Memberlist
	options StatusOptions
	page    *template.Template
}

// ServeHTTP serves the status as HTML or JSON. It accepts only GET and HEAD.
func (h *statusHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w.Header())
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "The status page supports only GET and HEAD.", http.StatusMethodNotAllowed)
		return
	}
	asJSON := wantsJSON(r)
	query, err := parseStatusQuery(r.URL.Query(), asJSON)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	report := h.buildReport(query)
	if asJSON {
		w.Header().Set("Content-Type", "application/json")
		out := json.NewEncoder(w)
		out.SetIndent("", "  ")
		_ = out.Encode(report)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	_ = h.page.Execute(w, &statusView{report, query, template.CSS(statusStyle)})
}

// setSecurityHeaders sets headers that allow a browser only to display the page with its own style
// sheet. They rule out scripts, framing and caching.
func setSecurityHeaders(header http.Header) {
	header.Set("Content-Security-Policy", "default-src 'none'; style-src 'sha256-"+styleHash(statusStyle)+
		"'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'")
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("X-Frame-Options", "DENY")
	header.Set("Referrer-Policy", "no-referrer")
	header.Set("Cross-Origin-Resource-Policy", "same-origin")
	header.Set("Cache-Control", "no-store")
	header.Set("Vary", "Accept")
}

// styleHash returns the hash that a browser computes for an inline style sheet. Its HTML parser has
// converted all line endings to LF by then, whereas a checkout on Windows may have CRLF.
func styleHash(style string) string {
	style = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(style)
	sum := sha256.Sum256([]byte(style))
	return base64.StdEncoding.EncodeToString(sum[:])
}

// wantsJSON reports whether the client requests JSON, either with format=json or with an Accept
// header that prefers JSON to HTML. A client without a preference gets HTML.
func wantsJSON(r *http.Request) bool {
	switch strings.ToLower(strings.TrimSpace(r.URL.Query().Get("format"))) {
	case "json":
		return true
	case "html":
		return false
	}
	accept := strings.Join(r.Header.Values("Accept"), ",")
	jsonWeight, jsonSpecificity := acceptWeight(accept, "application/json")
	htmlWeight, htmlSpecificity := acceptWeight(accept, "text/html")
	if jsonWeight != htmlWeight {
		return jsonWeight > htmlWeight
	}
	return jsonWeight > 0 && jsonSpecificity > htmlSpecificity
}

// acceptWeight returns the weight, from 0 to 1, that an Accept header gives to mediaType, taken
// from the most specific matching range. specificity is 2 for an exact match, 1 for "type/*", 0 for
// "*/*", and -1 if no range matches.
func acceptWeight(accept, mediaType string) (weight float64, specificity int) {
	kind, _, _ := strings.Cut(mediaType, "/")
	specificity = -1
	for entry := range strings.SplitSeq(accept, ",") {
		name, params, _ := mime.ParseMediaType(entry)
		found := slices.Index([]string{"*/*", kind + "/*", mediaType}, name)
		if found <= specificity {
			continue
		}
		weight = 1
		specificity = found
		if q, ok := params["q"]; ok {
			weight, _ = strconv.ParseFloat(q, 64) // 0 if q is not a number
		}
	}
	return weight, specificity
}

// statusView is the data that is passed to the template.
type statusView struct {
	*statusReport
	statusQuery
	Style template.CSS
}

// statusFuncs holds the functions that the template can call in addition to the methods of
// statusView.
var statusFuncs = template.FuncMap{
	"seconds": func(s float64) string { return formatDuration(time.Duration(s * 1e9)) },
	"plural":  plural,
	"names":   abbreviateNames,
	"states":  func() []string { return statusStates },
}

// Age formats the time since t.
func (v *statusView) Age(t time.Time) string { return formatDuration(v.Time.Sub(t)) }

// Left formats the time until t.
func (v *statusView) Left(t time.Time) string { return formatDuration(t.Sub(v.Time)) }

// IsRunning reports whether the node has not been shut down, so that its timers still run.
func (v *statusView) IsRunning() bool { return !v.isStopped }

// Reconnects reports whether the node still tries to reconnect to lost members.
func (v *statusView) Reconnects() bool { return v.IsRunning() && v.Node.State != StateLeft.String() }

// Count returns the number of nodes that the page lists in the given state.
func (v *statusView) Count(state string) int {
	if state == StateDead.String() {
		return v.Counts[state] + v.numReaped
	}
	return v.Counts[state]
}

// MoreSuspects returns the number of suspects that are omitted from the top of the page.
func (v *statusView) MoreSuspects() int { return v.Counts["suspect"] - len(v.Suspects) }

// Columns returns the sort key and the heading of each sortable column.
func (v *statusView) Columns() [][2]string {
	return [][2]string{
		{"name", "Name"}, {"state", "State"}, {"address", "Address"}, {"rtt", "RTT"}, {"ack", "Last ack"},
		{"since", "State changed"}, {"version", "Protocol"},
	}
}

// Range describes which of the matching members are shown, as in "1 to 50 of 120".
func (v *statusView) Range() string {
	before := (v.List.Page - 1) * v.List.Size
	return fmt.Sprintf("%d to %d of %d", min(before+1, v.List.Matching), before+len(v.Members), v.List.Matching)
}

// Link returns a link to the current page with some query parameters changed. pairs holds
// alternating keys and values; an empty value removes the parameter.
func (v *statusView) Link(pairs ...string) string {
	q := url.Values{}
	set := func(key, value, defaultValue string) {
		q.Del(key)
		if value != defaultValue {
			q.Set(key, value)
		}
	}
	set("q", v.List.Search, "")
	set("state", v.List.State, "")
	set("sort", v.List.Sort, defaultStatusSort)
	set("size", strconv.Itoa(v.List.Size), strconv.Itoa(defaultStatusPageSize))
	set("refresh", strconv.Itoa(v.Refresh), "0")
	for i := 0; i+1 < len(pairs); i += 2 {
		set(pairs[i], pairs[i+1], "")
	}
	return "?" + q.Encode()
}

// SortLink returns a link that sorts the member list by key, or reverses the order if the list is
// already sorted by key.
func (v *statusView) SortLink(key string) string {
	if v.List.Sort == key {
		key = "-" + key
	}
	return v.Link("sort", key)
}

// PageLink returns a link to the page at the given offset from the current one, or "" if there is
// no such page.
func (v *statusView) PageLink(offset int) string {
	page := v.List.Page + offset
	if page < 1 || page > v.List.Pages {
		return ""
	}
	return v.Link("page", strconv.Itoa(page))
}

// historyLine is a line under "Recent changes": one change, or a group of changes of the same kind.
type historyLine struct {
	changeReport           // the latest change
	firstAt      time.Time // time of the earliest change
	Names        []string  // the nodes affected
}

// History returns the lines under "Recent changes", newest first. Changes of the same kind that
// happened to several nodes at about the same time share a line, unless the query requests all
// changes or that would put a node's changes out of order.
func (v *statusView) History() (lines []historyLine) {
	nextLine := make(map[string]int) // for each node, the first line below all of its later changes
	for _, c := range v.Changes {
		at := nextLine[c.Node]
		for at < len(lines) && (v.AllChanges || !lines[at].canGroup(c)) {
			at++
		}
		if at == len(lines) {
			lines = append(lines, historyLine{changeReport: c})
		}
		lines[at].Names = append(lines[at].Names, c.Node)
		lines[at].firstAt = c.Time
		nextLine[c.Node] = at + 1
	}
	return lines
}

// canGroup reports whether the earlier change c is of the line's kind, and close enough in time.
func (h *historyLine) canGroup(c changeReport) bool {
	const maxGap = 5 * time.Second
	return h.groupText == c.groupText && h.firstAt.Sub(c.Time) < maxGap
}

// Several summarizes a line that covers several nodes, as in "3 members joined".
func (h historyLine) Several() string { return plural(len(h.Names), "member") + " " + h.groupText }

// metricRow is a row in the page's table of metrics. Bad rows are highlighted.
type metricRow struct {
	Name, Help, Value string
	Bad               bool
}

// unlistedMetrics names the metrics that the table omits, because the page shows them elsewhere or
// because they are meant only for comparison by programs.
var unlistedMetrics = []string{
	"members", "lost", "view", "health score", "health score max", "up", "start time", "key last used",
	"push pull last success", "tls certificate expiry", "tls certificate due", "warnings",
}

// metricRowNames holds the row name of each metric whose own name misleads without its unit.
var metricRowNames = map[string]string{
	"streams sent": "bytes sent on streams", "streams received": "bytes received on streams",
}

// Figures returns the table rows for the nonzero metrics. A count shares a row with the
// corresponding bytes or time.
func (v *statusView) Figures() (rows []metricRow) {
	for _, m := range v.Metrics {
		name := strings.TrimSuffix(strings.TrimPrefix(m.Name, "memberlist_"), "_total")
		name = strings.ReplaceAll(strings.TrimSuffix(name, "_"+m.Unit), "_", " ")
		kind := m.Labels["kind"]
		if slices.Contains(unlistedMetrics, name) || m.Value == 0 {
			continue
		}
		name = cmp.Or(metricRowNames[name], name)
		if kind != "" {
			name += ": " + kind
		}
		if at := slices.IndexFunc(rows, func(f metricRow) bool { return f.Name == name }); at >= 0 {
			rows[at].Value += " (" + m.Text() + ")"
			continue
		}
		rows = append(rows, metricRow{name, m.Help, m.Text(), m.Name == "memberlist_dropped_total"})
	}
	return rows
}

// Text formats the metric's value with its unit. A gauge in seconds is a Unix time.
func (m metricReport) Text() string {
	switch {
	case m.Unit == "bytes":
		return formatBytes(m.Value)
	case m.Unit == "seconds" && m.Kind == "counter":
		return formatDuration(time.Duration(m.Value * 1e9))
	case m.Unit == "seconds":
		return time.Unix(int64(m.Value), 0).UTC().Format("2006-01-02 15:04")
	}
	return formatCount(m.Value)
}
