//go:build linux

package main

// This file tests how the command selects schedules.

import "testing"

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
