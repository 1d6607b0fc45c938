package interop_test

import (
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"
)

func TestMain(m *testing.M) {
	// v0.7.0 creates a lot of garbage. With the default, most of the time would be spent on its collection.
	debug.SetGCPercent(400)

	// In a synctest bubble, a timer that is overdue runs on the thread that looks at it, as the tickers of v0.7.0 do. If two
	// threads do that at the same time, the race detector of Go 1.26 crashes (golang/go#78156). It finds races on one thread too.
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		runtime.GOMAXPROCS(1)
	}
	os.Exit(m.Run())
}
