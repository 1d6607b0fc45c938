package interop_test

// This file tunes the Go runtime for the package's tests.

import (
	"os"
	"runtime/debug"
	"testing"
)

func TestMain(m *testing.M) {
	// v0.7.0 allocates heavily, so with the default setting most of the time would go to garbage
	// collection.
	debug.SetGCPercent(400)
	os.Exit(m.Run())
}
