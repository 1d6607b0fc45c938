//go:build linux

package main

// This file tests how the command selects schedules, and that it fails if it cannot run them.

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestCommandFailsWithoutItsRequirements(t *testing.T) {
	if os.Getenv("RUN_COMMAND") != "" {
		main()
		return
	}
	t.Setenv("RUN_COMMAND", "1")
	t.Setenv("PATH", t.TempDir())
	out, err := exec.Command(os.Args[0], "-test.run", t.Name()).CombinedOutput()
	if err == nil || !strings.HasPrefix(string(out), "kernel: ") {
		t.Errorf("got error %v and output %q, want a failure that names a requirement", err, out)
	}
}

func TestSelectSchedulesRejectsEmptySelection(t *testing.T) {
	for _, c := range []struct {
		pattern   string
		quick, ok bool
	}{
		{"", false, true},
		{"", true, true},
		{"draw 1$", false, true},
		{"draw 1$", true, false}, // not a quick schedule
		{"no such schedule", false, false},
		{"(", false, false},
	} {
		selected, err := selectSchedules(c.pattern, c.quick)
		if (err == nil) != c.ok || (len(selected) > 0) != c.ok {
			t.Errorf("-run %q -quick=%v: got %d schedules and error %v", c.pattern, c.quick, len(selected), err)
		}
	}
}
