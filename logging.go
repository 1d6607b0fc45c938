package memberlist

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log"
	"log/slog"
	"net"
	"os"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// logPrefixes are the beginnings of classic lines. Log filters parse them.
var logPrefixes = map[logLevel]string{
	levelDebug: "[DEBUG] memberlist: ",
	levelInfo:  "[INFO] memberlist: ",
	levelWarn:  "[WARN] memberlist: ",
	levelError: "[ERR] memberlist: ",
}

// logWithoutNode logs an event where no node is known whose log could be used.
func logWithoutNode(e *logEvent, values ...any) {
	newLogger(&Config{Logger: log.Default()}).write(e, values...)
}

// logger writes log lines to the outputs of a configuration: classic lines to a *log.Logger, records to a *slog.Logger,
// or both. It is safe for concurrent use.
//
// Input from other machines often causes a line, and is part of it. So the logger limits the rate of lines, and cuts
// and escapes their text. No other code does this.
type logger struct {
	classic    *log.Logger  // nil if only structured is set, or if there is no output
	structured *slog.Logger // nil if not configured

	lines, records logQueue // to classic, and to structured

	mu      sync.Mutex
	windows map[logWindowKey]*logWindow
}

// newLogger returns the logger of a configuration. It uses LogOutput or Logger for classic lines, and StructuredLogger
// for records. If none of them is set, it uses standard error.
func newLogger(cfg *Config) *logger {
	l := &logger{classic: cfg.Logger, structured: cfg.StructuredLogger, windows: make(map[logWindowKey]*logWindow)}
	switch {
	case cfg.LogOutput == io.Discard:
		// There is no output, so lines are not even formatted.
	case cfg.LogOutput != nil:
		l.classic = log.New(cfg.LogOutput, "", log.LstdFlags)
	case l.classic == nil && l.structured == nil:
		l.classic = log.New(os.Stderr, "", log.LstdFlags)
	}
	return l
}

func (l *logger) recordEnabled(level logLevel) bool {
	return l.structured != nil && l.structured.Enabled(context.Background(), level)
}

// write logs an event, with the values that its row names.
func (l *logger) write(e *logEvent, values ...any) { l.emit(e.level, e, values, 0) }

// writeAt is like write, with a level that depends on more than the event.
func (l *logger) writeAt(level logLevel, e *logEvent, values ...any) { l.emit(level, e, values, 0) }

// emit writes a line unless there were too many like it. pc is the place that a record names, and 0 for the caller of
// the method that calls put. Warnings and errors count even if there is no output for them.
func (l *logger) emit(level logLevel, e *logEvent, values []any, pc uintptr) {
	if l.classic == nil && level < levelWarn && !l.recordEnabled(level) {
		return
	}
	l.reportSuppressed(logWindowInterval)
	if !l.allow(level, e) {
		return
	}
	if pc == 0 && l.structured != nil {
		pc = callerPC(2)
	}
	l.output(level, e, slices.Clone(values), pc) // the copy lets the values of lines that are left out stay on the stack
}

// output passes a line to the outputs that want it.
func (l *logger) output(level logLevel, e *logEvent, values []any, pc uintptr) {
	key := windowKey(level, e)
	if l.recordEnabled(level) {
		record := slog.NewRecord(time.Now(), level, e.kind, pc)
		record.AddAttrs(e.attributes(values)...)
		l.enqueue(&l.records, key, func() {
			_ = l.structured.Handler().Handle(context.Background(), record) // there is no place to report an error
		})
	}
	text := e.formatLine(values)
	l.mu.Lock()
	if w := l.windows[key]; w != nil && key.isWarning {
		w.lastWarning, w.lastWarningAt = text, time.Now()
		for i, name := range e.names {
			switch name {
			case "node":
				w.node = e.formatValue(i, values)
			case "err":
				w.err, _ = values[i].(error)
			}
		}
	}
	l.mu.Unlock()
	text = logPrefixes[level] + text
	switch {
	case l.classic == nil:
	case l.classic.Flags()&(log.Lshortfile|log.Llongfile) != 0:
		const sourceDepth = 4 // the caller of the method that calls put, which only this goroutine knows
		_ = l.classic.Output(sourceDepth, text)
	default:
		l.enqueue(&l.lines, key, func() { _ = l.classic.Output(0, text) })
	}
}

// maxQueuedLogLines is how many lines wait for an output that hangs. Later ones are dropped and counted.
const maxQueuedLogLines = 256

// enqueue writes a line to an outlet, or counts it in its window if the outlet is full.
func (l *logger) enqueue(queue *logQueue, key logWindowKey, line func()) {
	if queue.write(line) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if w := l.windows[key]; w != nil {
		w.numSuppressed++
	}
}

// logQueue writes lines one after the other. Who logs waits until the line is written, so that a program finds it, and
// loses none when it ends. But if the output hangs, such as a pipe that nobody reads, the node has to go on. So nobody
// waits longer than callbackGraceTimeout, and as long as lines are left after that, nobody waits for later ones.
type logQueue struct {
	stalled atomic.Bool // somebody has waited in vain; written under mu

	mu    sync.Mutex
	lines []func() // that are not written yet. While there are any, a goroutine writes the first one
}

// write writes a line in its turn. It reports false if there is no room for it.
func (q *logQueue) write(line func()) bool {
	written := make(chan struct{})
	q.mu.Lock()
	if q.stalled.Load() && len(q.lines) > maxQueuedLogLines { // otherwise each caller waits for its line
		q.mu.Unlock()
		return false
	}
	q.lines = append(q.lines, func() { line(); close(written) })
	if len(q.lines) == 1 {
		go q.drain()
	}
	q.mu.Unlock()
	if q.stalled.Load() {
		return true
	}
	select {
	case <-written:
	case <-time.After(callbackGraceTimeout):
		q.mu.Lock()
		defer q.mu.Unlock()
		q.stalled.Store(len(q.lines) > 0)
	}
	return true
}

func (q *logQueue) drain() {
	q.mu.Lock()
	for len(q.lines) > 0 {
		line := q.lines[0]
		q.mu.Unlock()
		line()
		q.mu.Lock()
		q.lines = q.lines[1:]
	}
	q.lines = nil
	q.stalled.Store(false)
	q.mu.Unlock()
}

// flush reports what was left out, and waits for lines that are still to be written, but not for ever.
func (l *logger) flush() {
	l.reportSuppressed(0)
	for _, q := range []*logQueue{&l.lines, &l.records} {
		q.stalled.Store(false)
		q.write(func() {})
	}
}

// attributes returns the values for package slog, without empty ones. Texts, also those of errors, are escaped and cut
// as in the classic line, since they also come from the network.
func (e *logEvent) attributes(values []any) (attrs []slog.Attr) {
	for i, value := range values {
		switch v := value.(type) {
		case string:
			value = escapeText(truncateText(v), maxLogText)
		case error:
			value = newKindError(v, "%s", escapeText(errorText(v), maxLogText))
		}
		if value != "" {
			attrs = append(attrs, slog.Any(e.names[i], value))
		}
	}
	return attrs
}

const (
	// logWindowInterval, maxWarningsPerWindow and maxInfoLinesPerWindow limit repeated lines, since other machines cause many of them. Within
	// logWindowInterval, maxWarningsPerWindow warnings or errors of one kind are written, and maxInfoLinesPerWindow other lines.
	logWindowInterval     = 10 * time.Second
	maxWarningsPerWindow  = 16
	maxInfoLinesPerWindow = 1024
)

// logWindowKey identifies a rate limit. The warnings and errors of an event have their own, so
// that debug lines of the same event cannot use it up.
type logWindowKey struct {
	event     *logEvent
	isWarning bool
}

func windowKey(level logLevel, e *logEvent) logWindowKey {
	return logWindowKey{e, level >= levelWarn}
}

// logWindow counts the lines about one event within logWindowInterval, so that a flood of bad packets does not become a flood of
// log lines. It has no timer. When it has ended, the next line of any kind first causes a report of the lines that
// were left out.
type logWindow struct {
	event         *logEvent
	startedAt     time.Time
	level         logLevel
	numAllowed    int
	numSuppressed int // since the last report
	numWarnings   int // and errors, also those that were left out, with the last one that was not
	lastWarning   string
	node          string // that the warning is about, if it names one
	err           error  // its cause, if it has one
	lastWarningAt time.Time
}

// allow reports whether a line may be written.
func (l *logger) allow(level logLevel, e *logEvent) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := windowKey(level, e)
	w := l.windows[key]
	if w == nil {
		w = &logWindow{event: e}
		l.windows[key] = w
	}
	if time.Since(w.startedAt) >= logWindowInterval {
		w.startedAt, w.numAllowed = time.Now(), 0
	}
	limit := maxInfoLinesPerWindow
	if key.isWarning {
		limit = maxWarningsPerWindow
		w.numWarnings++
	}
	w.level = level
	if w.numAllowed >= limit {
		w.numSuppressed++
		return false
	}
	w.numAllowed++
	return true
}

// lastWarnings returns the events of which there were warnings or errors, the last one first.
func (l *logger) lastWarnings() (found []logWindow) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.windows {
		if w.numWarnings > 0 {
			found = append(found, *w)
		}
	}
	slices.SortFunc(found, func(a, b logWindow) int { return b.lastWarningAt.Compare(a.lastWarningAt) })
	return found
}

// reportSuppressed logs how many lines were left out in windows that are at least so old. At the end of the node, when no
// later line would cause the report, age is 0.
func (l *logger) reportSuppressed(minAge time.Duration) {
	if l.lines.stalled.Load() || l.records.stalled.Load() {
		return // the report would get lost as well
	}
	var reports []logWindow
	l.mu.Lock()
	for _, w := range l.windows {
		if w.numSuppressed > 0 && time.Since(w.startedAt) >= minAge {
			reports = append(reports, *w)
			w.numSuppressed = 0
		}
	}
	l.mu.Unlock()
	for _, w := range reports {
		l.output(w.level, linesWithheld, []any{w.numSuppressed, logWindowInterval, w.event.kind}, callerPC(0))
	}
}

// LogAddress returns "from=<addr>", which ends log lines about a sender. For nil it returns "from=<unknown address>".
// Programs seldom need it; it exists for compatibility.
func LogAddress(addr net.Addr) string {
	if addr == nil {
		return LogStringAddress("")
	}
	return LogStringAddress(addr.String())
}

// LogStringAddress is like [LogAddress] for an address as text. An empty address is unknown. It exists for
// compatibility.
func LogStringAddress(addr string) string {
	return "from=" + cmp.Or(addr, unknownAddress)
}

// LogConn is like [LogAddress] for the remote address of a connection. A nil connection, or one without a remote
// address, is unknown. It exists for compatibility.
func LogConn(conn net.Conn) string {
	if conn == nil {
		return LogStringAddress("")
	}
	return LogAddress(conn.RemoteAddr())
}

// warnSuspiciousDurations warns of durations that nobody can mean in a struct of settings. It takes a pointer.
func (l *logger) warnSuspiciousDurations(settings any) {
	v := reflect.ValueOf(settings).Elem()
	for i := range v.NumField() {
		if v.Field(i).Type() != reflect.TypeFor[time.Duration]() {
			continue
		}
		name := v.Type().Name() + "." + v.Type().Field(i).Name
		if err := checkDuration(name, time.Duration(v.Field(i).Int())); err != nil {
			l.write(suspiciousDuration, err, name)
		}
	}
}

// maxRejectedHosts is the number of hosts that keyRejections remembers.
const maxRejectedHosts = 8

// keyRejections records the hosts that were most recently rejected for a key mismatch. They are
// kept apart from the journal proper, because unauthenticated senders must not evict its entries.
type keyRejections struct {
	mu    sync.Mutex
	hosts []rejectedHost // least recently rejected first
}

type rejectedHost struct {
	host            string
	firstAt, lastAt time.Time
	count           uint32
}

// record notes that opening a stream from host failed with err, after size bytes of its message
// were received. It ignores errors that are unrelated to keys, and messages too short to hold a
// node's state: those come from [Peek] and [PeekJournal], whose callers get the error themselves.
func (r *keyRejections) record(host string, size int, err error) {
	if !isKeyMismatch(err) || size <= frameHeaderLen+boxOverhead+len(journalRequest()) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	entry := rejectedHost{host: truncateText(host), firstAt: now}
	if i := slices.IndexFunc(r.hosts, func(h rejectedHost) bool { return h.host == entry.host }); i >= 0 {
		entry = r.hosts[i]
		r.hosts = slices.Delete(r.hosts, i, i+1)
	} else if len(r.hosts) == maxRejectedHosts {
		r.hosts = slices.Delete(r.hosts, 0, 1)
	}
	entry.lastAt, entry.count = now, entry.count+1
	r.hosts = append(r.hosts, entry)
}

// appendJournalEntries appends the rejections as observations about the node named self. nowMillis is the
// current time on the journal's clock.
func (r *keyRejections) appendJournalEntries(entries []journalEntry, self string, nowMillis int64) []journalEntry {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, h := range r.hosts {
		entries = append(entries, journalEntry{
			At: nowMillis - time.Since(h.lastAt).Milliseconds(), Span: millis32(h.lastAt.Sub(h.firstAt)),
			Times: h.count, Reason: ReasonKeyMismatch, Node: self, By: h.host,
		})
	}
	return entries
}

// isKeyMismatch reports whether err means that two nodes share no key, or that only one encrypts.
func isKeyMismatch(err error) bool {
	return errors.Is(err, ErrDecrypt) || errors.Is(err, ErrEncrypted) || errors.Is(err, ErrNotEncrypted)
}

// reportQueueFull counts and logs n messages that did not fit into their queue.
func (s *nodeDeps) reportQueueFull(kind messageType, n int, from destination) {
	s.meter.drop(kind.String(), n)
	s.log.write(handlerQueueFull, uint8(kind), from.hostPort(), kind.String())
}
