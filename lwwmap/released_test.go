package lwwmap

// This file tests compatibility with data written by released versions.

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The states and messages of every released version must decode completely.
func TestReleasedFormatsAreRead(t *testing.T) {
	for _, version := range []string{"8fe12fc", "38488e6", "bb37cbd"} {
		t.Run(version, func(t *testing.T) { checkReleasedFormats(t, version) })
	}
}

func checkReleasedFormats(t *testing.T, version string) {
	read := func(name string) []byte {
		content, err := os.ReadFile(filepath.Join("testdata", "released", version, name))
		require.NoError(t, err)
		return content
	}
	older := func() *Map[any] {
		m := New(Options[any]{Node: "reader", Now: func() time.Time { return time.Date(2026, 12, 19, 0, 0, 0, 0, time.UTC) }})
		require.NoError(t, m.Set("gone", true))
		return m
	}
	m := older()
	m.Merge(read("state"))
	require.Equal(t, map[string]any{
		"": 1.5, "colour": "blue", "ключ": map[string]any{"address": "10.0.0.5:80", "weight": 3.0},
	}, content(m))

	m = older()
	for name, key := range map[string]string{"set": "colour", "delete": "gone"} {
		got, isNew := m.Receive(read(name))
		require.True(t, isNew)
		require.Equal(t, key, got)
	}
	require.Equal(t, map[string]any{"colour": "blue"}, content(m))
}
