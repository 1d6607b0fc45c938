package interop_test

import (
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// logCheck checks the warnings and errors that nodes log in each step. In a step without
// failures there must be none. In other steps a node may log only the messages that its library
// also logs in a cluster of its own (usual). If usual is nil, logCheck collects the messages.
type logCheck struct {
	*cluster
	baseline   *warningSet
	collect    *warningSet
	before     map[*node.App]int // number of lines before the step; a restarted peer has a new program
	duplicates []*peer           // second nodes with the same name, which are no longer among the peers
}

// warningSet are pairs of a library and one of its normalized warnings and errors.
type warningSet struct{ sync.Map }

// begin ignores everything that was logged before.
func (l *logCheck) begin() {
	l.before, l.duplicates = make(map[*node.App]int), nil
	for _, p := range l.peers {
		l.before[p.App] = p.App.Log.Len()
	}
}

// end checks the lines that nodes have logged since begin, until the nodes stopped.
func (l *logCheck) end(step string, injectsFailures bool) {
	var found []string
	for _, p := range slices.Concat(l.peers, l.duplicates) {
		for _, line := range p.App.Log.Lines(l.before[p.App]) {
			if isWarningOrError(line) && !(injectsFailures && l.accepts(p.lib.Name(), line)) {
				found = append(found, p.Name+" ("+p.lib.Name()+"): "+line)
			}
		}
	}
	require.Empty(l.t, found, "step %s: complaints that two of a kind do not print", step)
}

// accepts reports whether a node of this library may log the line in a step with failures. When a
// step has cut connections, all operations that used them may report this. Which ones do so depends on
// timing, so the collected messages cannot contain all of them.
func (l *logCheck) accepts(library, line string) bool {
	warning := [2]string{library, normalize(line)}
	if l.collect != nil {
		l.collect.Store(warning, true)
		return true
	}
	_, inBaseline := l.baseline.Load(warning)
	return inBaseline || strings.HasSuffix(warning[1], connectionFailed)
}

// connectionFailed replaces the end of a line with the reason why a connection failed.
const connectionFailed = "the connection failed"

func isWarningOrError(line string) bool {
	return strings.Contains(line, "[WARN]") || strings.Contains(line, "[ERR")
}

var logNormalizers = []struct {
	pattern *regexp.Regexp
	by      string
}{
	{regexp.MustCompile(`^\d{4}/\d\d/\d\d \d\d:\d\d:\d\d `), ""},
	{regexp.MustCompile(`\d+\.\d+\.\d+\.\d+(:\d+)?`), "ADDR"},
	// The error of a connection to a killed node depends on timing.
	{regexp.MustCompile(`(dial|read|write) tcp ADDR(->ADDR)?: .*$`), connectionFailed},
	{regexp.MustCompile(`(suspect|dead) message`), "accusation"},
	{regexp.MustCompile(`\b[abn]\d+\b`), "NODE"},
	{regexp.MustCompile(`\b\d+(\.\d+)?(µs|ms|s)?\b`), "#"},
}

// normalize replaces names, addresses and numbers in a log line.
func normalize(line string) string {
	for _, v := range logNormalizers {
		line = v.pattern.ReplaceAllString(line, v.by)
	}
	return line
}
