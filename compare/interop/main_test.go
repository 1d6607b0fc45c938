package interop_test

// This file tunes the Go runtime for the package's tests.

import (
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"
)

func TestMain(m *testing.M) {
	// v0.7.0 allocates heavily, so with the default setting most of the time would go to garbage
	// collection.
	debug.SetGCPercent(400)

	// In a synctest bubble, an overdue timer runs on the thread that checks it, and v0.7.0's
	// tickers trigger that. If two threads do so concurrently, Go 1.26's race detector crashes
	// (golang/go#78156). It still finds races on a single thread.
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		runtime.GOMAXPROCS(1)
	}
	os.Exit(m.Run())
}
