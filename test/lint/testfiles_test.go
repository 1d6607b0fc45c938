package lint

// This file checks that the test files of the root package are named after what they test.

import (
	"slices"
	"strings"
	"testing"
)

// crossCuttingTests matches the test files that do not belong to one source file.
var crossCuttingTests = []string{
	"detection_test.go",   // the whole failure detector, on running clusters
	"example*_test.go",    // the examples in the package documentation
	"fuzz_test.go",        // a complete node under arbitrary input
	"helpers*_test.go",    // fixtures that several test files share
	"memory_test.go",      // the memory that a complete node retains or hands out
	"paper_test.go",       // the rules of SWIM and Lifeguard
	"released*_test.go",   // compatibility with released versions
	"state_model_test.go", // the model check of all state transitions
	"vectors_test.go",     // the messages recorded from hashicorp/memberlist
}

// The tests of x.go are in x_test.go, or in x_linux_test.go if they need Linux.
func TestTestFilesAreNamedAfterSourceFiles(t *testing.T) {
	var exempt []string
	for _, pattern := range crossCuttingTests {
		exempt = append(exempt, glob(pattern)...)
	}
	for _, name := range glob("*_test.go") {
		if slices.Contains(exempt, name) {
			continue
		}
		subject := strings.TrimSuffix(name, "_test.go")
		portableSubject := strings.TrimSuffix(subject, "_linux")
		if !exists(subject+".go") && !exists(portableSubject+".go") {
			t.Errorf("%s has no source file %s.go; name it after the file that it tests", name, subject)
		}
	}
}
