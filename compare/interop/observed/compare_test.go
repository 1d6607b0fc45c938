package observed

// This file runs a scenario with both libraries, and compares the observations.

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/interop/child"
)

// outputVariable is set in the child process, and names the file for its observations.
const outputVariable = "MEMBERLIST_OBSERVATIONS"

// guideFile is a symbolic link to docs/migrating.md, because the go command's cache of test results
// notices changes only to files inside the module.
const guideFile = "testdata/guide"

// childProgram is the path of this package's tests, built with this library.
var childProgram string

// observations holds the values that one run of a scenario has observed, by label.
type observations map[string]string

// A difference is a known way in which this library behaves unlike v0.7.0. It has either guide or
// harmless.
type difference struct {
	what     string // the difference, in words
	guide    string // the passage of docs/migrating.md that covers the difference
	harmless string // why no application can mind
	shows    []expected
}

// documentsEmptyArguments reports whether the difference shows empty arguments, and quotes the
// guide for them.
func (d difference) documentsEmptyArguments() bool {
	return d.guide != "" && slices.ContainsFunc(d.shows, func(e expected) bool { return e.of == emptyArgumentsLabel })
}

// expected gives the values of an observation in which the libraries differ.
type expected struct {
	of     string // the observation's label
	theirs string
	ours   string
}

func TestMain(m *testing.M) {
	// A synctest bubble is fastest on one thread.
	runtime.GOMAXPROCS(1)
	// v0.7.0 allocates heavily, so by default most of the time would go to garbage collection.
	debug.SetGCPercent(400)

	dir, err := os.MkdirTemp("", "observed")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	childProgram = filepath.Join(dir, "ours.test")
	m.Run()
}

// isChild reports whether this process runs this library.
func isChild() bool { return os.Getenv(outputVariable) != "" }

// compare runs a scenario with both libraries in virtual time, and requires that their observations
// differ in exactly the stated ways.
func compare(t *testing.T, scenario func(*world), differences ...difference) {
	t.Helper()
	seen := observations{}
	synctest.Test(t, func(t *testing.T) { newWorld(t, seen).run(scenario) })
	compareWithChild(t, seen, differences)
}

// compareOnLoopback is like compare for a scenario that needs sockets, and so runs in real time.
func compareOnLoopback(t *testing.T, scenario func(*world), differences ...difference) {
	t.Helper()
	seen := observations{}
	w := &world{t: t, seen: seen}
	w.run(scenario)
	compareWithChild(t, seen, differences)
}

// compareWithChild compares this process's observations with those of the child process. In the
// child process, it only writes them to the output file.
func compareWithChild(t *testing.T, seen observations, differences []difference) {
	t.Helper()
	if isChild() {
		encoded, err := json.Marshal(seen)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(os.Getenv(outputVariable), encoded, 0o644))
		return
	}
	theirs := seen
	ours := runChild(t)
	labels := slices.Sorted(maps.Keys(theirs))
	require.Equal(t, labels, slices.Sorted(maps.Keys(ours)), "the runs have different labels")

	isStated := map[string]bool{}
	for _, d := range differences {
		checkExplanation(t, d)
		for _, want := range d.shows {
			isStated[want.of] = true
			require.Contains(t, labels, want.of, "the scenario lacks the observation")
			require.NotEqual(t, want.theirs, want.ours, "%s: not a difference", want.of)
			if theirs[want.of] != want.theirs || ours[want.of] != want.ours {
				t.Errorf("%s: the stated difference does not occur\n%s\nstated:%s\nobserved:%s", want.of, d.what,
					formatPair(want.theirs, want.ours), formatPair(theirs[want.of], ours[want.of]))
			}
		}
	}
	if !slices.ContainsFunc(differences, difference.documentsEmptyArguments) {
		assert.Equal(t, "[]", ours[emptyArgumentsLabel], emptyArgumentsLabel)
	}
	for _, label := range labels {
		switch {
		case theirs[label] == ours[label]:
			if testing.Verbose() {
				t.Logf("%s: %s", label, ours[label])
			}
		case !isStated[label]:
			t.Errorf("%s: the scenario does not state this difference%s", label, formatPair(theirs[label], ours[label]))
		case testing.Verbose():
			t.Logf("%s:%s", label, formatPair(theirs[label], ours[label]))
		}
	}
}

func formatPair(theirs, ours string) string {
	return fmt.Sprintf("\n\tv0.7.0:       %s\n\tthis library: %s", theirs, ours)
}

// checkExplanation checks that a difference is complete, and that the guide has its passage.
func checkExplanation(t *testing.T, d difference) {
	t.Helper()
	require.NotEmpty(t, d.what, "a difference must be stated in words")
	require.NotEmpty(t, d.shows, "no observation shows the difference: %s", d.what)
	require.NotEqual(t, d.guide == "", d.harmless == "", "set either guide or harmless: %s", d.what)
	guide, err := os.ReadFile(guideFile)
	require.NoError(t, err)
	assert.True(t, strings.Contains(oneLine(string(guide)), d.guide), "docs/migrating.md lacks the passage %q", d.guide)
}

// runChild runs the current test with this library, and returns its observations.
func runChild(t *testing.T) observations {
	t.Helper()
	if _, err := os.Stat(childProgram); err != nil {
		buildChild(t)
	}
	var pattern []string
	for name := range strings.SplitSeq(t.Name(), "/") {
		pattern = append(pattern, "^"+regexp.QuoteMeta(name)+"$")
	}
	output := filepath.Join(t.TempDir(), "observations.json")
	command := exec.Command(childProgram, "-test.timeout=2m", "-test.run="+strings.Join(pattern, "/"))
	// By default, the race detector waits for a second before a process exits.
	command.Env = append(os.Environ(), outputVariable+"="+output, "GORACE=atexit_sleep_ms=0")
	printed, err := command.CombinedOutput()
	require.NoError(t, err, "with this library:\n%s", printed)

	encoded, err := os.ReadFile(output)
	require.NoError(t, err)
	var seen observations
	require.NoError(t, json.Unmarshal(encoded, &seen))
	return seen
}

// buildChild builds childProgram, with the race detector if this process has it.
func buildChild(t *testing.T) {
	t.Helper()
	args := []string{"test", "-c", "-o", childProgram, "-vet=off", "-ldflags=-w", "-tags=replaced",
		"-mod=mod", "-modfile", child.DropInModfile(t)}
	if build, ok := debug.ReadBuildInfo(); ok && slices.Contains(build.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		args = append(args, "-race")
	}
	child.Go(t, "", args...)
}

// oneLine replaces each run of white space by one space.
func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }
