package lwwmap

// This file tests that the saved state of a full map loads completely.

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// changeUntilFull applies a change to one key after the other, until the map rejects it.
func changeUntilFull(t *testing.T, change func(key string) error) {
	for i := 0; ; i++ {
		if err := change(fmt.Sprintf("key-%06d", i)); err != nil {
			require.ErrorIs(t, err, ErrFull)
			return
		}
	}
}

// newFullMap returns a map that has merged as many values as fit, from a node with a short name.
func newFullMap(t *testing.T, options Options[int]) *Map[int] {
	m := New(options)
	options.Node = "a"
	writer := New(options)
	changeUntilFull(t, func(key string) error { return writer.Set(key, 1) })
	m.Merge(writer.State())
	require.Equal(t, writer.Len(), m.Len())
	return m
}

func TestMergeLoadsFullMapWhole(t *testing.T) {
	longName := strings.Repeat("n", 40) // its tombstones are larger than the values that they replace
	for name, options := range map[string]Options[int]{
		"at MaxTombstones":                 {Node: "ab", MaxTombstones: 1000},
		"only tombstones":                  {Node: "ab"},
		"deletions have exceeded MaxBytes": {Node: longName, MaxTombstones: 10},
		"deletions have used the reserve":  {Node: longName},
	} {
		t.Run(name, func(t *testing.T) {
			options.MaxBytes = 200 << 10 // several batches
			saved := newFullMap(t, options)
			changeUntilFull(t, saved.Delete)

			loaded := New(options)
			loaded.Merge(saved.State())
			require.Equal(t, saved.Len(), loaded.Len())
			require.Equal(t, saved.State(), loaded.State())
			require.ErrorIs(t, loaded.Set("one more key", 1), ErrFull)
		})
	}
}

// Values take the reserve for deletions only if that lets a new map load a state completely.
func TestMergeKeepsReserveOtherwise(t *testing.T) {
	options := Options[int]{Node: "a", MaxBytes: 8000, Logger: slog.New(slog.DiscardHandler)}
	m := New(options)
	for _, size := range []int{10000, 8900} { // too large for the new map, and then too late
		m.Merge(newFullMap(t, Options[int]{Node: "b", MaxBytes: size}).State())
		require.LessOrEqual(t, m.mu.bytes, options.MaxBytes)
	}
}
