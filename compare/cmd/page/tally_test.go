package main

// This file tests the count of wins, ties and losses against the rejoining v0.7.0.

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTallyComparesWithTheRejoiningReference(t *testing.T) {
	const (
		win  = "better in 1, about the same in 0 and worse in 0"
		tie  = "better in 0, about the same in 1 and worse in 0"
		loss = "better in 0, about the same in 0 and worse in 1"
	)
	for row, want := range map[string]string{
		"| 0 | 2 | 0 | 0.0 s | 0.0 s | 0.0 s |":  win,
		"| 0 | 0 | 0 | 0.0 s | never | 9.0 s |":  win,
		"| 99 | 1 | 0 | never | 2.2 s | 1.2 s |": tie,
		"| 0 | 0 | 1 | 0.0 s | 1.2 s | 2.2 s |":  tie,
		"| 0 | 0 | 0 | never | never | never |":  tie,
		"| 0 | 0 | 2 | never | never | never |":  loss,
		"| 9 | 9 | 0 | never | 1.0 s | 2.1 s |":  loss,
		"| 0 | 0 | – | 0.0 s | 0.0 s | – |":      loss,
		"| 9 | – | 0 | never | – | 0.0 s |":      "better in 0, about the same in 0 and worse in 0",
	} {
		files, _, err := readTexts(map[string]string{"kernel.txt": madeAt("abc") + kernelWithFaults("\n| Fault | 1 s "+row+" |\n")})
		require.NoError(t, err)
		text, err := describeTally(files[0].tables[0])
		require.NoError(t, err)
		require.Contains(t, text, want, row)
	}
}
