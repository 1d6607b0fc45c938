package main

// This file checks that the committed pages have been generated from the committed results.

import (
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPagesAreUpToDate(t *testing.T) {
	pages, err := generate("../../..")
	require.NoError(t, err)
	require.Len(t, pages, 3)
	for path, want := range pages {
		have, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, want, string(have), "%s is out of date: run make page", path)
	}
}

func TestWorseLabelsCoverExactlyTheWorseResults(t *testing.T) {
	files, err := readResults(os.DirFS("../../results"), fileSpecs)
	require.NoError(t, err)
	var recorded []string
	for _, f := range files {
		results, err := f.worseResults()
		require.NoError(t, err)
		for _, r := range results {
			if !slices.Contains(recorded, repeatedResults[r.label]) {
				recorded = append(recorded, r.label)
			}
		}
	}
	require.ElementsMatch(t, recorded, slices.AppendSeq(slices.Clone(noisyResults), maps.Keys(worseLabels)), "update worse_labels.go")
}
