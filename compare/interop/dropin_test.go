package interop_test

// This file tests that this library is a drop-in replacement.

import (
	"runtime/debug"
	"slices"
	"testing"

	"github.com/memberlist/memberlist/compare/interop/child"
)

// TestDropInApplicationsPassWithThisLibrary runs the tests of package dropin with this library.
// That package imports only github.com/hashicorp/memberlist, so one replace directive must be
// enough.
func TestDropInApplicationsPassWithThisLibrary(t *testing.T) {
	args := []string{"test", "-count=1", "-mod=mod", "-modfile", child.DropInModfile(t)}
	if build, ok := debug.ReadBuildInfo(); ok && slices.Contains(build.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		args = append(args, "-race")
	}
	t.Log(child.Go(t, "", append(args, "./dropin")...))
}
