package test

// This file tests how .ci/run treats the failures of its step with the race detector.

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// runWithRaceFailure runs .ci/run, in which only the first run of the tests with the race detector
// fails, with the given output.
func runWithRaceFailure(t *testing.T, failure string) (output string, passed bool) {
	t.Helper()
	raceRetry, err := filepath.Abs("../race-retry")
	if err != nil {
		t.Fatal(err)
	}
	const onlyRaceTests = `case "$*" in *-race*" -c "*) exit ;; *-race*) ;; *) exit ;; esac` + "\n"
	standIns := map[string]string{
		"go":             onlyRaceTests + failingTimes(1, failure),
		".ci/run":        readFile(t, ".ci/run"),
		".ci/race-retry": fmt.Sprintf(`exec %q "$@"`, raceRetry),
	}
	for _, name := range []string{"git", "make", ".ci/install", ".ci/drop-in", ".ci/readme", ".ci/guides", ".ci/apicheck"} {
		standIns[name] = ""
	}
	return runShell(t, standIns, "bash .ci/run")
}

func TestRunRepeatsTestsAfterCrashOfRaceDetector(t *testing.T) {
	output, passed := runWithRaceFailure(t, fault+aFails)
	if !passed {
		t.Errorf("the run failed:\n%s", output)
	}
	requireInOrder(t, output, "=== race detector", "RACE DETECTOR CRASH in example.com/a", "Everything passed")
}

func TestRunFailsAtFirstDataRace(t *testing.T) {
	output, passed := runWithRaceFailure(t, dataRace+failedTest+aFails)
	if passed || strings.Count(output, "called") != 1 {
		t.Errorf("the run should fail after one attempt:\n%s", output)
	}
	requireInOrder(t, output, "DATA RACE", "FAILED in step: race detector")
}
