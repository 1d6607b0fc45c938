package test

// This file tests how .ci/replay-failures tells a test that fails by chance from a regression.

import (
	"fmt"
	"strings"
	"testing"
)

// replayFailures runs the script on a go test that prints log and fails. In each round of replays,
// the subtest TestA/slow_(4_s) then fails as often as given, if the script selects it correctly.
// The output of each round ends with $LAST_LINE.
func replayFailures(t *testing.T, log string, numCurrent, numBaseline int) (output string, passed bool) {
	t.Helper()
	module := find(t, "go.mod", `module (.*)`)
	standIn := fmt.Sprintf(`case "$*" in
*current.test*) binary=$5 count=%d ;;
*baseline.test*) binary=$7 count=%d ;;
*) %s
exit 1 ;;
esac
echo '#!/bin/sh' >"$binary"
cat >>"$binary" <<END
[ "\$2 \$5 \$6" = '^TestA$/^slow_\(4_s\)$ -seed 0' ] || exit
yes '    --- FAIL: TestA/slow_(4_s) (0.01s)' | head -n $count
echo "$LAST_LINE"
END
chmod +x "$binary"
`, numCurrent, numBaseline, printing(strings.ReplaceAll(log, "MODULE", module)))
	return runScript(t, standIn, "replay-failures", "go", "test", "./test", "-seed", "0")
}

const subtestFails = "--- FAIL: TestA (0.02s)\n    --- FAIL: TestA/slow_(4_s) (0.01s)\nFAIL\nFAIL\tMODULE/test\t1s\n"

func TestReplayFailuresPassesIfBaselineFailsAboutAsOften(t *testing.T) {
	output, passed := replayFailures(t, subtestFails, 2, 1)
	if !passed {
		t.Errorf("the script failed:\n%s", output)
	}
	requireInOrder(t, output,
		"\nKNOWN LIMIT: TestA/slow_(4_s) fails in 10 of 50 replays, and in 5 with the baseline commit\n",
		`  go test ./test -run '^TestA$/^slow_\(4_s\)$' -count 50 -seed 0`)
}

func TestReplayFailuresFailsIfTestHasBecomeWorse(t *testing.T) {
	for desc, tc := range map[string]struct{ numCurrent, numBaseline int }{
		"only the working tree fails":           {1, 0},
		"the working tree fails far more often": {6, 1},
	} {
		output, passed := replayFailures(t, subtestFails, tc.numCurrent, tc.numBaseline)
		if passed {
			t.Errorf("%s: the script passed:\n%s", desc, output)
		}
		requireInOrder(t, output, "\nREGRESSION: TestA/slow_(4_s)")
	}
}

func TestReplayFailuresDoesNotExcuseTestThatMostlyFails(t *testing.T) {
	for numFailures, want := range map[int]bool{5: true, 6: false, 10: false} {
		output, passed := replayFailures(t, subtestFails, numFailures, numFailures)
		if passed != want || strings.Contains(output, "KNOWN LIMIT") != want {
			t.Errorf("with %d failures in 10 replays, passed is %t:\n%s", numFailures, passed, output)
		}
	}
}

func TestReplayFailuresDoesNotExcuseCrashInReplay(t *testing.T) {
	t.Setenv("LAST_LINE", "panic: index out of range")
	output, passed := replayFailures(t, subtestFails, 1, 1)
	if passed {
		t.Errorf("the script passed:\n%s", output)
	}
	requireInOrder(t, output, "panic: index out of range", "\nBROKEN TEST: TestA/slow_(4_s)")
}

func TestReplayFailuresDoesNotExcuseOtherFailures(t *testing.T) {
	for desc, log := range map[string]string{
		"data race":       "WARNING: DATA RACE\n" + subtestFails,
		"panic":           "panic: test timed out after 20m0s\n" + subtestFails,
		"build failure":   subtestFails + "FAIL\tMODULE/lwwmap [build failed]\n",
		"many tests":      strings.Repeat(subtestFails, 4),
		"truncated":       subtestFails + "--- FAIL: TestB (0.01s)\n",
		"no test started": "go: no such tool\n",
	} {
		output, passed := replayFailures(t, log, 1, 1)
		if passed || strings.Contains(output, "KNOWN LIMIT") {
			t.Errorf("%s was excused:\n%s", desc, output)
		}
	}
}
