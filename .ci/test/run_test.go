package test

// This file tests how .ci/run treats a failure of its step with the race detector.

import "testing"

func TestRunFailsAtDataRace(t *testing.T) {
	const onlyRaceTests = `case "$*" in *-race*" -c "*) exit ;; *-race*) ;; *) exit ;; esac` + "\n"
	standIns := map[string]string{
		"go":      onlyRaceTests + printing("WARNING: DATA RACE\n") + "exit 1\n",
		".ci/run": readFile(t, ".ci/run"),
	}
	for _, name := range []string{"git", "make", ".ci/install", ".ci/drop-in", ".ci/readme", ".ci/guides", ".ci/apicheck"} {
		standIns[name] = ""
	}
	output, passed := runShell(t, standIns, "bash .ci/run")
	if passed {
		t.Errorf("the run passed:\n%s", output)
	}
	requireInOrder(t, output, "DATA RACE", "FAILED in step: race detector")
}
