package lwwmap

// This file tests compatibility with data written by released versions.

import (
	"encoding/hex"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The state and the messages of format 1, which every released version writes, decode completely.
func TestReleasedFormatsAreRead(t *testing.T) {
	read := func(name string) []byte {
		content, err := os.ReadFile(filepath.Join("testdata", "released", "8fe12fc", name))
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

// Two maps reconcile with the same messages as two maps of a released version, so each of them
// could have been talking to that version.
func TestReleasedReconciliationIsReplayed(t *testing.T) {
	recording, err := os.ReadFile("testdata/released/00e29814/reconcile")
	require.NoError(t, err)
	now := func() time.Time { return time.Date(2026, 12, 28, 0, 0, 0, 0, time.UTC) }
	a := New(Options[string]{Node: "a", Now: now})
	require.NoError(t, a.Set("sky", "blue"))
	require.NoError(t, a.Set("sea", "gray"))
	b := New(Options[string]{Node: "b", Now: now})
	b.Merge(a.State())
	require.NoError(t, a.Delete("sea"))
	require.NoError(t, a.Set("sun", "red"))
	require.NoError(t, b.Set("grass", "green"))

	var sent []string
	var msg []byte
	for turn := 0; turn == 0 || len(msg) > 0; turn++ {
		msg, _, err = []*Map[string]{a, b}[turn%2].Reconcile(msg)
		require.NoError(t, err)
		if len(msg) > 0 {
			sent = append(sent, hex.EncodeToString(msg))
		}
	}
	require.Equal(t, strings.Fields(string(recording)), sent)
	want := map[string]string{"sky": "blue", "sun": "red", "grass": "green"}
	require.Equal(t, want, content(a))
	require.Equal(t, want, content(b))
}
