package test

// This file tests that the scripts and make targets do not succeed without the tools they need.

import "testing"

// findPromtool runs monitoring/promtool, and then the program whose path it prints. Only the given
// packages exist, and only the package provider contains the program.
func findPromtool(t *testing.T, packages, provider string) (output string, passed bool) {
	t.Helper()
	t.Setenv("PACKAGES", packages)
	t.Setenv("PROVIDER", provider)
	standIns := map[string]string{
		"script":  readFile(t, "monitoring/promtool"),
		"program": "echo promtool ran",
		"apt-get": `[ "$1" = download ] || exit 0; case $PACKAGES in *$2*) : >"$2_1.deb" ;; *) exit 100 ;; esac`,
		"dpkg":    `[ "$2" != "${PROVIDER}_1.deb" ] || install -D "$OUT/program" "$3/usr/bin/promtool"`,
	}
	// The script gets its own PATH, because the machine may have promtool.
	return runShell(t, standIns, `
		ln -s $(command -v install mkdir mktemp rm) .
		path=$(PATH=$OUT XDG_CACHE_HOME=$OUT ./script)
		"$path" || true`)
}

func TestPromtoolIsFoundInEitherPackage(t *testing.T) {
	for provider, packages := range map[string]string{"prometheus": "prometheus", "promtool": "prometheus promtool"} {
		output, _ := findPromtool(t, packages, provider)
		requireInOrder(t, output, "promtool ran")
	}
}

func TestPromtoolFailsIfNoPackageContainsIt(t *testing.T) {
	for _, packages := range []string{"", "prometheus promtool"} {
		if output, passed := findPromtool(t, packages, "none"); passed {
			t.Errorf("the script passed with the packages %q:\n%s", packages, output)
		}
	}
}

func TestInstallFailsIfPackageLacksCommand(t *testing.T) {
	dir := writeStandIns(t, map[string]string{"id": "echo 0", "apt-get": `install /dev/null "$OUT/provided-tool"`})
	for command, want := range map[string]bool{"provided-tool": true, "absent-tool": false} {
		if output, passed := runCommand(t, dir, "../install", command+":tools"); passed != want {
			t.Errorf("with %s, passed is %t:\n%s", command, passed, output)
		}
	}
}

func TestMakeFailsIfToolFails(t *testing.T) {
	for target, tool := range map[string]string{"lint": "gofmt", "browser": "monitoring/browser/chromium"} {
		for code, want := range map[string]bool{"exit 0": true, "exit 1": false} {
			standIns := map[string]string{"Makefile": readFile(t, "Makefile"), "go": "", tool: code}
			if output, passed := runShell(t, standIns, "MAKEFLAGS= make GO=go "+target); passed != want {
				t.Errorf("make %s: with %q as %s, passed is %t:\n%s", target, code, tool, passed, output)
			}
		}
	}
}
