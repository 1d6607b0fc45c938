package memberlist

// This file tests the logger: its classic and structured outputs, rate limiting and escaping.

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-multierror"
	"github.com/stretchr/testify/require"
)

// allLevels logs one line at each level, and one more whose level overrides its event's level.
func allLevels(l *logger) {
	l.write(newLogEvent(slog.LevelDebug, "first", "one %s", "n"), 1)
	l.write(newLogEvent(slog.LevelInfo, "second", "two %s", "x"), "x")
	l.write(newLogEvent(slog.LevelWarn, "third", "three"))
	l.write(newLogEvent(slog.LevelError, "fourth", "four %s", "err"), errors.New("bad"))
	l.writeAt(slog.LevelWarn, newLogEvent(slog.LevelError, "fifth", "five %s", "n"), 5)
}

const allLines = "[DEBUG] memberlist: one 1\n" +
	"[INFO] memberlist: two x\n" +
	"[WARN] memberlist: three\n" +
	"[ERR] memberlist: four bad\n" +
	"[WARN] memberlist: five 5\n"

func TestLogClassicFormat(t *testing.T) {
	var out bytes.Buffer
	l := newLogger(&Config{Logger: log.New(&out, "", 0)})
	allLevels(l)
	require.Equal(t, allLines, out.String())
}

func TestLogOutputUsesStandardFlags(t *testing.T) {
	var out bytes.Buffer
	l := newLogger(&Config{LogOutput: &out})
	l.write(newLogEvent(slog.LevelWarn, "hello", ""))
	require.Regexp(t, `^\d{4}/\d\d/\d\d \d\d:\d\d:\d\d \[WARN\] memberlist: hello\n$`, out.String())
	require.Equal(t, log.LstdFlags, l.classic.Flags())
}

// Every logging method reports its caller as the source, in both the classic and the structured
// log.
func TestLogLinesReportCallSite(t *testing.T) {
	var classic, structured bytes.Buffer
	sources := &slog.HandlerOptions{AddSource: true, Level: slog.LevelDebug}
	l := newLogger(&Config{
		Logger:           log.New(&classic, "", log.Lshortfile),
		StructuredLogger: slog.New(slog.NewJSONHandler(&structured, sources)),
	})
	allLevels(l)
	lines := strings.Split(strings.TrimSpace(classic.String()), "\n")
	requireLen(t, lines, 5)
	for _, line := range lines {
		require.Regexp(t, `^logging_test\.go:\d+: `, line)
	}
	list := parseJSONRecords(t, &structured)
	requireLen(t, list, 5)
	for _, record := range list {
		source := record["source"].(map[string]any)
		require.Equal(t, "logging_test.go", filepath.Base(source["file"].(string)))
		require.Contains(t, source["function"], "allLevels")
	}
}

func TestLogClassicLinesWorkWithSlogAdapter(t *testing.T) {
	var out bytes.Buffer
	l := newLogger(&Config{Logger: slog.NewLogLogger(slog.NewJSONHandler(&out, nil), slog.LevelInfo)})
	allLevels(l)
	text := ""
	for _, record := range parseJSONRecords(t, &out) {
		text += record["msg"].(string) + "\n"
	}
	require.Equal(t, allLines, text)
}

// parseJSONRecords parses the output of a slog.JSONHandler.
func parseJSONRecords(t *testing.T, out *bytes.Buffer) []map[string]any {
	t.Helper()
	var list []map[string]any
	for line := range strings.Lines(out.String()) {
		var record map[string]any
		require.NoError(t, json.Unmarshal([]byte(line), &record))
		list = append(list, record)
	}
	return list
}

func TestLogRecordsHaveAttributes(t *testing.T) {
	var out bytes.Buffer
	l := newLogger(&Config{StructuredLogger: slog.New(slog.NewJSONHandler(&out, nil)).With("app", "test")})
	l.write(newLogEvent(slog.LevelInfo, "bare", ""))
	l.write(newLogEvent(slog.LevelWarn, "full", "", "node", "addr", "empty", "incarnation", "err"),
		"b", "10.0.0.1:7946", "", 7, errors.New("bad"))
	list := parseJSONRecords(t, &out)
	for _, record := range list {
		require.NotEmpty(t, record["time"])
		delete(record, "time")
	}
	require.Equal(t, []map[string]any{
		{"level": "INFO", "msg": "bare", "app": "test"},
		{
			"level": "WARN", "msg": "full", "app": "test",
			"node": "b", "addr": "10.0.0.1:7946", "incarnation": float64(7), "err": "bad",
		},
	}, list)
}

func TestLogRecordsHaveSlogLevels(t *testing.T) {
	var out bytes.Buffer
	l := newLogger(&Config{
		StructuredLogger: slog.New(slog.NewJSONHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})),
	})
	allLevels(l)
	var got []string
	for _, record := range parseJSONRecords(t, &out) {
		got = append(got, fmt.Sprint(record["level"], " ", record["msg"]))
	}
	require.Equal(t, []string{"DEBUG first", "INFO second", "WARN third", "ERROR fourth", "WARN fifth"}, got)
}

func TestLogOutputsFilterIndependently(t *testing.T) {
	var classic, structured bytes.Buffer
	l := newLogger(&Config{
		Logger:           log.New(&classic, "", 0),
		StructuredLogger: slog.New(slog.NewJSONHandler(&structured, &slog.HandlerOptions{Level: slog.LevelError})),
	})
	allLevels(l)
	require.Equal(t, allLines, classic.String())
	requireLen(t, parseJSONRecords(t, &structured), 1)
}

func TestLogStructuredOnlyDoesNotUseStderr(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
	require.NoError(t, err)
	defer file.Close()
	stderr := os.Stderr
	os.Stderr = file
	defer func() { os.Stderr = stderr }()

	var out bytes.Buffer
	quiet := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelError + 1}))
	l := newLogger(&Config{StructuredLogger: quiet})
	allLevels(l)
	l.reportSuppressed(0)
	require.Empty(t, out.String())

	l = newLogger(&Config{})
	l.write(newLogEvent(slog.LevelError, "nothing is configured", ""))
	written, err := os.ReadFile(file.Name())
	require.NoError(t, err)
	require.Regexp(t, `^[^\n]*\[ERR\] memberlist: nothing is configured\n$`, string(written))
}

func TestLogDisabledLevelDoesNotAllocate(t *testing.T) {
	quiet := slog.New(slog.NewTextHandler(&bytes.Buffer{}, &slog.HandlerOptions{Level: slog.LevelError}))
	l := newLogger(&Config{StructuredLogger: quiet})
	// Exhaust the rate limit first, because the text of a logged warning is kept for the status
	// page.
	for range maxWarningsPerWindow {
		l.write(nodeLine, "b", os.ErrClosed)
	}
	allocations := testing.AllocsPerRun(100, func() {
		l.write(debugLine, "b", "10.0.0.1:7946", os.ErrClosed)
		l.write(nodeLine, "b", os.ErrClosed)
	})
	require.Zero(t, allocations)
}

func TestLogDiscardDisablesClassicOutput(t *testing.T) {
	l := newLogger(&Config{LogOutput: io.Discard})
	require.Nil(t, l.classic)
	allLevels(l)
	l.reportSuppressed(0)

	var out bytes.Buffer
	l = newLogger(&Config{LogOutput: io.Discard, StructuredLogger: slog.New(slog.NewTextHandler(&out, nil))})
	l.write(errorLine)
	require.Contains(t, out.String(), "cannot send")
}

func TestLogRateLimitsRepeatedWarnings(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var out bytes.Buffer
		l := newLogger(&Config{Logger: log.New(&out, "", 0)})
		for i := range 40 {
			l.write(badLine, i)
		}
		lines := strings.Split(strings.TrimSpace(out.String()), "\n")
		requireLen(t, lines, 16)
		require.Equal(t, "[WARN] memberlist: bad packet 15", lines[15])

		out.Reset()
		time.Sleep(10*time.Second - 1)
		l.write(badLine, 40)
		l.write(errorLine)
		require.Equal(t, "[ERR] memberlist: cannot send\n", out.String(), "other events should not be suppressed")

		out.Reset()
		time.Sleep(time.Nanosecond)
		l.write(badLine, 41)
		require.Equal(t, "[WARN] memberlist: 25 more like this within 10s were not logged: bad packet\n"+
			"[WARN] memberlist: bad packet 41\n", out.String())

		out.Reset()
		for i := range 15 {
			l.write(badLine, i)
		}
		require.Equal(t, 15, strings.Count(out.String(), "\n"), "a new window should have begun")
		l.write(badLine, 0)
		require.Equal(t, 15, strings.Count(out.String(), "\n"))
	})
}

func TestLogReportsSuppressedCountWithNextLine(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var out bytes.Buffer
		l := newLogger(&Config{Logger: log.New(&out, "", 0)})
		for range 18 {
			l.write(errorLine)
		}
		time.Sleep(time.Minute)
		out.Reset()
		l.write(badLine, 1)
		require.Equal(t, "[ERR] memberlist: 2 more like this within 10s were not logged: cannot send\n"+
			"[WARN] memberlist: bad packet 1\n", out.String())

		out.Reset()
		l.write(badLine, 1)
		require.Equal(t, "[WARN] memberlist: bad packet 1\n", out.String(), "the count should be reported only once")
	})
}

func TestLogReportsSuppressedCountOnDemand(t *testing.T) {
	var out bytes.Buffer
	l := newLogger(&Config{Logger: log.New(&out, "", 0)})
	for range 17 {
		l.write(badLine, 1)
	}
	out.Reset()
	l.reportSuppressed(0)
	l.reportSuppressed(0)
	require.Equal(t, "[WARN] memberlist: 1 more like this within 10s were not logged: bad packet\n", out.String())
}

// Debug and info lines report normal activity, so their limit is high: a thousand nodes can fail at
// the same time. They still need a limit, because a peer can cause any number of them.
func TestLogRateLimitsDebugAndInfoLines(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var out bytes.Buffer
		l := newLogger(&Config{Logger: log.New(&out, "", 0)})
		for range 1500 {
			l.write(debugLine, "", "x", nil)
			l.writeAt(slog.LevelInfo, errorLine)
		}
		require.Equal(t, 1024, strings.Count(out.String(), "memberlist: a constant addr=x"))
		require.Equal(t, 1024, strings.Count(out.String(), "memberlist: cannot send\n"))

		time.Sleep(10 * time.Second)
		out.Reset()
		l.write(debugLine, "", "x", nil)
		require.Contains(t, out.String(), "[INFO] memberlist: 476 more like this within 10s were not logged: cannot send\n")
	})
}

func TestLogIsSafeForConcurrentUse(t *testing.T) {
	var out bytes.Buffer
	l := newLogger(&Config{LogOutput: &out, StructuredLogger: slog.New(slog.DiscardHandler)})
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 20 {
				l.write(badLine, "x")
			}
			l.reportSuppressed(0)
		})
	}
	wg.Wait()
	require.Equal(t, 16, strings.Count(out.String(), "memberlist: bad packet x\n"))
}

// A blocked output, such as a pipe without a reader, does not block the caller or the node. Lines
// are queued, and the lines that do not fit in the queue are counted.
func TestLogQueuesLinesWhileOutputBlocks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var out bytes.Buffer
		release := make(chan struct{})
		l := newLogger(&Config{LogOutput: writerFunc(func(line []byte) { <-release; out.Write(line) })})
		require.Equal(t, callbackGraceTimeout, measureDuration(func() {
			for i := range maxQueuedLogLines + 11 {
				l.writeAt(slog.LevelDebug, badLine, i)
			}
		}))
		close(release)
		synctest.Wait()
		require.Equal(t, maxQueuedLogLines+1, strings.Count(out.String(), "memberlist: bad packet"))
		time.Sleep(logWindowInterval)
		l.writeAt(slog.LevelDebug, badLine, "the last")
		require.Contains(t, out.String(), "10 more like this within 10s were not logged: bad packet\n")
		require.Contains(t, out.String(), "the last\n", "the line should be written before the call returns")
	})
}

func TestLogOutputCannotBlockNode(t *testing.T) {
	for name, configure := range map[string]func(*Config, io.Writer){
		"LogOutput":        func(cfg *Config, w io.Writer) { cfg.LogOutput = w },
		"Logger":           func(cfg *Config, w io.Writer) { cfg.LogOutput, cfg.Logger = nil, log.New(w, "", 0) },
		"StructuredLogger": func(cfg *Config, w io.Writer) { cfg.StructuredLogger = slog.New(slog.NewTextHandler(w, nil)) },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				var hangs atomic.Bool
				release := make(chan struct{})
				defer close(release)
				a, b := c.addNode("a"), c.addNode("b", func(cfg *Config) {
					configure(cfg, writerFunc(func([]byte) {
						if hangs.Load() {
							<-release
						}
					}))
				})
				joinNode(t, b, a)
				hangs.Store(true)
				c.addFakePeer("stranger", nil).send(b, []byte("hello"))
				time.Sleep(30 * time.Second)
				require.Equal(t, []string{"a", "b"}, memberNames(a))
				joinNode(t, c.addNode("c"), a)
				waitUntil(t, 5*time.Second, "b learns of c", func() bool { return b.NumMembers() == 3 })
				require.LessOrEqual(t, measureDuration(func() { _ = b.Shutdown() }), callbackGraceTimeout)
			})
		})
	}
}

// Alerts depend on the warning counts, even if the log is discarded.
func TestLogCountsWarningsWithoutOutput(t *testing.T) {
	for _, cfg := range []*Config{
		{LogOutput: io.Discard},
		{StructuredLogger: slog.New(slog.DiscardHandler)},
		{LogOutput: new(bytes.Buffer)},
	} {
		l := newLogger(cfg)
		for range 2 * maxWarningsPerWindow {
			l.write(badLine, 1)
		}
		l.write(debugLine, "", "", nil)
		found := l.lastWarnings()
		requireLen(t, found, 1)
		require.Equal(t, 2*maxWarningsPerWindow, found[0].numWarnings)
		require.Equal(t, "bad packet 1", found[0].lastWarning)
	}
}

func TestLogTransportLinesReachStructuredLogger(t *testing.T) {
	var structured, classic bytes.Buffer
	l := newLogger(&Config{StructuredLogger: slog.New(slog.NewJSONHandler(&structured, nil)), Logger: log.New(&classic, "", 0)})
	transport := &NetTransport{emit: newEmitter(nil, nil)}
	transport.log.Store(l)
	from := netip.MustParseAddrPort("10.0.0.1:7946")
	for range 30 {
		transport.countAndDeliver([]datagram{{from: from}})
	}
	const text = "UDP packet too short (0 bytes) from=10.0.0.1:7946"
	require.Equal(t, strings.Repeat("[ERR] memberlist: "+text+"\n", maxWarningsPerWindow), classic.String())
	list := parseJSONRecords(t, &structured)
	requireLen(t, list, maxWarningsPerWindow)
	require.Equal(t, "Empty UDP packet", list[0]["msg"])
	require.Equal(t, "10.0.0.1:7946", list[0]["addr"])
}

// noRemoteAddrConn is a connection whose RemoteAddr method returns nil.
type noRemoteAddrConn struct{ net.Conn }

func (noRemoteAddrConn) RemoteAddr() net.Addr { return nil }

func TestLogAddressHelpersFormatRemoteAddress(t *testing.T) {
	const unknown = "from=<unknown address>"
	near, far := net.Pipe()
	defer near.Close()
	defer far.Close()

	require.Equal(t, unknown, LogAddress(nil))
	require.Equal(t, unknown, LogAddress(textAddress("")))
	require.Equal(t, "from=[::1]:7946", LogAddress(&net.UDPAddr{IP: net.IPv6loopback, Port: 7946}))
	require.Equal(t, unknown, LogStringAddress(""))
	require.Equal(t, "from=10.0.0.1:7946", LogStringAddress("10.0.0.1:7946"))
	require.Equal(t, unknown, LogConn(nil))
	require.Equal(t, unknown, LogConn(noRemoteAddrConn{near}))
	require.Equal(t, "from=pipe", LogConn(near))
}

// Some events are logged at several levels. Their debug lines must not hide their errors.
func TestLogRateLimitsDebugAndErrorsSeparately(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		lines := new(logBuffer)
		l := newLogger(&Config{LogOutput: lines})
		for range maxInfoLinesPerWindow + 5 {
			l.writeAt(slog.LevelDebug, errorLine)
		}
		for range maxWarningsPerWindow + 2 {
			l.write(errorLine)
		}
		l.writeAt(slog.LevelDebug, errorLine)
		l.flush()
		requireLen(t, lines.containing("[ERR] memberlist: cannot send"), maxWarningsPerWindow)
		requireLen(t, lines.containing("[ERR] memberlist: 2 more like this"), 1)
		requireLen(t, lines.containing("[DEBUG] memberlist: 6 more like this"), 1)
		requireLen(t, l.lastWarnings(), 1)
	})
}

// The core's log lines are written later, by the shell. The source of a structured record must
// still be the place in the core that logged it.
func TestLogRecordsFromCoreReportCallSite(t *testing.T) {
	core := newTestCore(t)
	core.fx.log(badLine, 1)
	var structured bytes.Buffer
	l := newLogger(&Config{
		StructuredLogger: slog.New(slog.NewJSONHandler(&structured, &slog.HandlerOptions{AddSource: true})),
	})
	line := core.fx.logs[0]
	l.emit(slog.LevelWarn, line.event, line.values, line.pc)
	source := parseJSONRecords(t, &structured)[0]["source"].(map[string]any)
	require.Equal(t, "logging_test.go", filepath.Base(source["file"].(string)))
	require.Contains(t, source["function"], t.Name())
}

// Whatever a peer puts in a name, it results in a single, short log line.
func TestLogLinesAreEscapedAndTruncated(t *testing.T) {
	var classic, structured bytes.Buffer
	l := newLogger(&Config{
		Logger:           log.New(&classic, "", 0),
		StructuredLogger: slog.New(slog.NewJSONHandler(&structured, nil)),
	})
	for _, c := range []struct{ name, written string }{
		{"harmless", "harmless"},
		{"Größe 大きさ \\ \"x\" 'y' 😀 \ufffd", "Größe 大きさ \\ \"x\" 'y' 😀 \ufffd"},
		{"x\n[ERR] memberlist: forged", `x\n[ERR] memberlist: forged`},
		{"\x1b[31mred\r\x00\t", `\x1b[31mred\r\x00\t`},
		{"not\xffutf8 \xe2\x82", `not\xffutf8 \xe2\x82`},
		{"right\u202eleft\u2028", `right\u202eleft\u2028`},
		{strings.Repeat("n", 512), strings.Repeat("n", 512)},
		{strings.Repeat("n", 513), strings.Repeat("n", 512) + "… (513 bytes)"},
		{strings.Repeat("é", 1000) + "e", strings.Repeat("é", 256) + "… (2001 bytes)"},
	} {
		classic.Reset()
		structured.Reset()
		clear(l.windows)
		l.write(nodeLine, c.name, errors.New(c.name))
		require.Equal(t, "[WARN] memberlist: node '"+c.written+"' from=x\n", classic.String())
		record := parseJSONRecords(t, &structured)[0]
		require.True(t, strings.HasPrefix(record["node"].(string), c.written[:min(len(c.written), maxLogText)]))
		require.LessOrEqual(t, len(record["node"].(string)), maxLogText+20)
		require.LessOrEqual(t, len(record["err"].(string)), maxLogText+20)
	}
}

func TestLogTruncatesLongValuesOfAnyType(t *testing.T) {
	inBubble(t, func(t *testing.T) { // in real time, a busy process may write the log late
		var classic bytes.Buffer
		l := newLogger(&Config{Logger: log.New(&classic, "", 0)})
		long := strings.Repeat("\n", numRuns(16*maxLogLine, 1<<20))
		values := []any{long, errors.New(long), []byte(long), net.IP(long), textAddress(long)}
		l.write(newLogEvent(slog.LevelError, "message", "%s|%s|%s|%s|%s", "a", "b", "c", "d", "e"), values...)
		l.write(newLogEvent(slog.LevelError, "message", "", "a", "b", "c", "d", "e"), values...)
		require.Less(t, classic.Len(), 2*(maxLogLine+64))
		require.Equal(t, 2, strings.Count(classic.String(), "\n"))
	})
}

// A multiline error is logged on one line, and still matches the errors that it wraps.
func TestLogFlattensMultilineErrors(t *testing.T) {
	var classic bytes.Buffer
	records := new(slogRecorder)
	l := newLogger(&Config{Logger: log.New(&classic, "", 0), StructuredLogger: slog.New(records)})
	err := multierror.Append(nil, ErrTimeout, errors.New("closed"))
	l.write(newLogEvent(slog.LevelWarn, "message", "failed: %s", "err"), err)
	const text = "2 errors occurred: * timeout * closed"
	require.Equal(t, "[WARN] memberlist: failed: "+text+"\n", classic.String())
	_, attrs := records.find("message")
	require.EqualError(t, attrs["err"].(error), text)
	require.ErrorIs(t, attrs["err"].(error), ErrTimeout)
}

// A ping for an unknown node is logged with that node's name, which the sender controls.
func TestLogLinesCannotBeForgedByPackets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) { cfg.LogOutput = lines })
		p := c.addFakePeer("p", nil)
		p.send(m, (&ping{
			SeqNo: 1, Node: borrow("x' from=1.2.3.4:5\n[ERR] memberlist: Conflicting address for db"),
		}).appendTo(nil))
		for range 40 {
			p.send(m, (&ping{SeqNo: 1, Node: borrow(strings.Repeat("\n", 60000))}).appendTo(nil))
		}
		synctest.Wait()
		require.NoError(t, m.Shutdown())
		total := 0
		for _, line := range lines.containing("") {
			require.False(t, strings.HasPrefix(line, "[ERR]"), line)
			require.Less(t, len(line), maxLogLine+64)
			total += len(line)
		}
		require.Less(t, total, 64<<10)
	})
}

// The log of a running node.

// Existing tooling watches the log for these phrases, so their text and level must not change.
func TestLogKeepsStablePhrases(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		m := c.addNode("n1", func(cfg *Config) { cfg.LogOutput, cfg.DeadNodeReclaimTime = lines, time.Second })
		self := m.LocalNode()
		p := c.addFakePeer("p", nil)
		p.announceTo(m)
		own := incarnationOf(m, "n1")
		p.send(m, (&suspect{Incarnation: own, Node: borrow("n1"), From: borrow("p")}).appendTo(nil))
		p.send(m, (&dead{Incarnation: own + 1, Node: borrow("n1"), From: borrow("p")}).appendTo(nil))
		p.send(m, (&alive{
			Incarnation: own + 2, Node: borrow("n1"), Addr: self.Addr, Port: self.Port,
			Meta: []byte("?"), Vsn: []byte{1, 5, 2, 0, 0, 0},
		}).appendTo(nil))
		joinNode(t, c.addNode("n2", func(cfg *Config) { cfg.ProbeInterval = 100 * time.Hour }), m)
		waitUntil(t, 2*time.Minute, "the unresponsive peer is dead", func() bool { return seesState(m, "p", StateDead) })
		time.Sleep(2 * time.Second)
		moved := p.alive(9)
		moved.Port = 4711
		p.send(m, moved.appendTo(nil))
		time.Sleep(5 * time.Second)
		for _, want := range []string{
			"[WARN] memberlist: Refuting a suspect message (from: p)",
			"[WARN] memberlist: Refuting a dead message (from: p)",
			"[WARN] memberlist: Refuting an alive message for 'n1' ",
			"[INFO] memberlist: Suspect p has failed, no acks received",
			"[INFO] memberlist: Marking p as failed, suspect timeout reached (",
			"[INFO] memberlist: Updating address for left or failed node p from 127.0.0.1:2 to 127.0.0.1:4711",
			"[DEBUG] memberlist: Stream connection from=127.0.0.1:",
		} {
			require.NotEmpty(t, lines.containing(want), "%s in\n%s", want, strings.Join(lines.containing(""), "\n"))
		}
		for _, line := range lines.containing("") {
			require.Regexp(t, `^\[(DEBUG|INFO|WARN|ERR)\] memberlist: \S`, line)
		}
	})
}

// A StructuredLogger receives the same information as records with attributes that can be
// inspected, including errors that are never returned to a caller.
func TestLogStructuredRecordsHaveAttributes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		records := new(slogRecorder)
		m := c.addNode("n1", func(cfg *Config) {
			cfg.LogOutput, cfg.StructuredLogger = nil, slog.New(records)
			cfg.Label, cfg.SecretKey = "blue", bytes.Repeat([]byte{1}, 16)
		})
		unlabeled := c.addFakePeer("stranger", nil)
		unlabeled.send(m, []byte{byte(userMsg), 'x'})
		same := *m.config
		unencrypted := same
		unencrypted.GossipVerifyOutgoing, unencrypted.EnableCompression = false, false
		c.addFakePeer("unsealed", &unencrypted).send(m, append([]byte{boxUnpadded}, make([]byte, 100)...))
		unresponsive := c.addFakePeer("silent", &same)
		unresponsive.announceTo(m)
		waitUntil(t, 2*time.Minute, "the unresponsive peer is dead", func() bool { return seesState(m, "silent", StateDead) })
		_, err := m.Join([]string{"127.0.0.1:99"})
		require.Error(t, err)

		level, attrs := records.find("discarding packet with unacceptable label")
		require.Equal(t, slog.LevelError, level)
		require.Equal(t, "127.0.0.1:2", attrs["addr"])
		require.ErrorIs(t, attrs["err"].(error), ErrLabelMismatch)
		level, attrs = records.find(ErrDecrypt.Error())
		require.Equal(t, slog.LevelError, level)
		require.Equal(t, "127.0.0.1:3", attrs["addr"])
		require.ErrorIs(t, attrs["err"].(error), ErrDecrypt)
		level, attrs = records.find("Declaring a suspect dead")
		require.Equal(t, slog.LevelInfo, level)
		require.Equal(t, map[string]any{
			"node": "silent", "addr": "127.0.0.1:4", "incarnation": uint64(1), "confirmations": int64(0),
		}, attrs)
		level, attrs = records.find("Failed to join")
		require.Equal(t, slog.LevelDebug, level)
		require.Equal(t, "127.0.0.1:99", attrs["addr"])
		require.ErrorContains(t, attrs["err"].(error), "no route to")
	})
}
