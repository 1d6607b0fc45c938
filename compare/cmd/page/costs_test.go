package main

// This file tests which part of costs.md the generator replaces.

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCostsUpdateReplacesOnlyTheBusyTableAndItsProvenance(t *testing.T) {
	const (
		before   = "| Overview |\n\n### Busy CPUs\n\nText.\n\n"
		after    = "\nMore text.\n\n### Next\n\n| Other |\n"
		recorded = busyHeader + "| a | 1 s | 2 s | over 9 s | 3 | 0 |\n"
		madeBy   = "\nMade by `make x` at commit abc, with Go 1.26.8 on Chip, 2 cores, linux/amd64.\n"
	)
	files, _, err := readTexts(map[string]string{busyFile: madeAt("abc") + recorded})
	require.NoError(t, err)
	for _, old := range []string{"| Old |\n", "| Old |\n\nMade by an\nold command.\n"} {
		costs, err := updateCosts(before+old+after, files)
		require.NoError(t, err)
		require.Equal(t, before+recorded+madeBy+after, costs)
	}
	_, err = updateCosts(before+after, files)
	require.ErrorContains(t, err, "is missing")
}
