package main

// This file checks that the committed pages have been generated from the committed results.

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPagesAreUpToDate(t *testing.T) {
	pages, err := generate("../../..")
	require.NoError(t, err)
	require.Len(t, pages, 2)
	for path, want := range pages {
		have, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, want, string(have), "%s is out of date: run make page", path)
	}
}
