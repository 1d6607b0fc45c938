package test

// This file tests the report of .ci/nightly, and the parts whose logic is in the scripts.

import (
	"strings"
	"testing"
)

// nightly runs parts of .ci/nightly. The stand-in is not called for go version.
func nightly(t *testing.T, standIn string, parts ...string) (output string, passed bool) {
	t.Helper()
	return runScript(t, "[ $1 != version ] || exit 0\n"+standIn, "nightly", parts...)
}

// The plan is longer than the lines of an excerpt may be.
var replay = "  go run ./sim/cmd/search -seed 7 -plan 'Nodes=3" + strings.Repeat("; outage For=2.5s", 20) + "'\n"

const knownLimit = "KNOWN LIMIT: seed 7 violates accuracy at 5% loss\n"

func TestNightlyReportsKnownLimitFirstAndPasses(t *testing.T) {
	t.Setenv("GITHUB_ACTIONS", "true")
	output, passed := nightly(t, printing(knownLimit+replay+"summary\n"), "search")
	if !passed {
		t.Errorf("the run failed:\n%s", output)
	}
	requireInOrder(t, output, "\n::warning title=Nightly finding::KNOWN LIMIT: seed 7 violates accuracy at 5%25 loss%0A"+replay,
		"# Nightly run", "## Read first", knownLimit+replay, "## search: passed", "0 of 1 parts failed")
}

func TestNightlyKeepsKnownLimitsApartFromFailures(t *testing.T) {
	violation := "seed 8 violates completeness\n" + strings.Replace(replay, "7", "8", 1)
	output, passed := nightly(t, printing(knownLimit+replay+violation)+"exit 1\n", "search")
	if passed {
		t.Errorf("the run passed:\n%s", output)
	}
	requireInOrder(t, output, knownLimit+replay+"```", "## search: FAILED", "```\n"+violation+"```")
}

func TestNightlyStressEndsWhenTimeIsUp(t *testing.T) {
	t.Setenv("COUNT", "5")
	for minutes, want := range map[string]string{"0": "1 of 5 runs", "120": "5 of 5 runs"} {
		t.Setenv("MINUTES", minutes)
		output, _ := nightly(t, "echo TestJoin\n", "stress")
		requireInOrder(t, output, "## stress: passed", want)
	}
}

func TestNightlyOldestRunsMakeTestWithRequiredVersion(t *testing.T) {
	output, _ := nightly(t, `echo "$GOTOOLCHAIN ${0##*/} $*"`, "oldest")
	requireInOrder(t, output, "## oldest: passed", "```\ngo1.", " make test\n")
}

// The workflow has a job for each listed part. The part must not overwrite the recorded results.
func TestNightlyHostileFailsIfRatioIsExceeded(t *testing.T) {
	parts, _ := nightly(t, "", "-list")
	requireInOrder(t, parts, "\nhostile\n")

	const exceeded = "hostile: list-of-moves: CPU time in 1 min, relative to 2,500 members: ×60, and the limit is ×24\n"
	const requireArgs = `[ "$*" = "run -C compare ./sim/cmd/hostile -ratios -out $(realpath "$OUT")" ] || exit 0` + "\n"
	output, passed := nightly(t, requireArgs+printing(exceeded)+"exit 1", "hostile")
	requireInOrder(t, output, "## hostile: FAILED", exceeded)
	if passed {
		t.Error("the run passed although a ratio was exceeded")
	}
}

const (
	virtualTimePassed = "--- PASS: TestUptimeInVirtualTime (480.00s)\n"
	socketsPassed     = "--- PASS: TestUptimeOnSockets (400.00s)\n"
)

func TestNightlyUptimePassesOnlyIfBothTestsHaveRun(t *testing.T) {
	parts, _ := nightly(t, "", "-list")
	requireInOrder(t, parts, "\nuptime\n")

	const socketsSkipped = "--- SKIP: TestUptimeOnSockets (0.00s)\n"
	for _, test := range []struct{ printed, want string }{
		{socketsPassed + virtualTimePassed, "## uptime: passed"},
		{socketsSkipped + virtualTimePassed, "TestUptimeOnSockets has not run"},
		{socketsPassed, "TestUptimeInVirtualTime has not run"},
	} {
		output, passed := nightly(t, printing(test.printed), "uptime")
		requireInOrder(t, output, test.want)
		if wantPassed := strings.HasSuffix(test.want, "passed"); passed != wantPassed {
			t.Errorf("passed is %t instead of %t:\n%s", passed, wantPassed, output)
		}
	}
}

func TestNightlyUptimeReportsFailedCheckAndSeed(t *testing.T) {
	t.Setenv("FIRST", "7")
	const failedCheck = "    --- FAIL: TestUptimeInVirtualTime/RecoversAfterChurn/goroutines (0.00s)\n"
	laterLines := strings.Repeat("    --- PASS: another check\n", 20)
	output, passed := nightly(t, printing(failedCheck+laterLines)+"exit 1", "uptime")
	requireInOrder(t, output, "## uptime: FAILED", "  go test ./test ", " -uptime -seed 7\n", failedCheck)
	if passed {
		t.Error("the run passed although a check failed")
	}
}

func TestNightlyServicesLintsAndTestsItsModule(t *testing.T) {
	parts, _ := nightly(t, "", "-list")
	requireInOrder(t, parts, "\nservices\n")

	const failsInTests = `echo "${0##*/} $*"; [ "$1" != test ]`
	output, _ := nightly(t, failsInTests, "services")
	requireInOrder(t, output, "## services: FAILED",
		"make lint MODULES=compare/services\n", "go test -C compare/services ./...\n")
}

// runShellsPart runs the part "shells" with stand-ins for the shells, and for a go test that
// reports each subtest as passed unless its name ends with skipped.
func runShellsPart(t *testing.T, skipped string) (output string, passed bool) {
	t.Helper()
	var results string
	for _, test := range []string{"StatusQuotesNames", "QuotePrintableNames", "QuoteUnprintableNames", "Completion"} {
		for _, shell := range []string{"bash", "zsh", "dash", "fish"} {
			name := "Test" + test + "InEachShell/" + shell
			result := "PASS"
			if skipped != "" && strings.HasSuffix(name, skipped) {
				result = "SKIP"
			}
			results += "    --- " + result + ": " + name + " (0.01s)\n"
		}
	}
	dir := writeStandIns(t, map[string]string{"go": printing(results), "zsh": "", "fish": "", "dash": ""})
	return runCommand(t, dir, "../nightly", "shells")
}

func TestNightlyShellsPassesOnlyIfEachShellHasRun(t *testing.T) {
	parts, _ := nightly(t, "", "-list")
	requireInOrder(t, parts, "\nshells\n")

	if output, passed := runShellsPart(t, ""); !passed {
		t.Errorf("the run failed:\n%s", output)
	}
	for _, skipped := range []string{"/fish", "/dash", "TestCompletionInEachShell/zsh"} {
		output, _ := runShellsPart(t, skipped)
		requireInOrder(t, output, "## shells: FAILED", skipped+" has not run")
	}
}
