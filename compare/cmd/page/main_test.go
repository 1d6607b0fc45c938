package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// The page shows the latest results.
func TestPageIsUpToDate(t *testing.T) {
	want, err := renderPage("../../results")
	require.NoError(t, err)
	have, err := os.ReadFile("../../../docs/measurements.md")
	require.NoError(t, err)
	require.Equal(t, want, string(have), "go run ./cmd/page")
}
