package interop_test

import (
	"runtime/debug"
	"slices"
	"testing"

	"github.com/memberlist/memberlist/compare/interop/child"
)

// TestDropInApplicationsPassWithThisLibrary runs package programs with this library. The package imports only
// github.com/hashicorp/memberlist, and one replace directive is enough.
func TestDropInApplicationsPassWithThisLibrary(t *testing.T) {
	args := []string{"test", "-count=1", "-mod=mod", "-modfile", child.DropInModfile(t)}
	if build, ok := debug.ReadBuildInfo(); ok && slices.Contains(build.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		args = append(args, "-race")
	}
	t.Log(child.Go(t, "", append(args, "./programs")...))
}
