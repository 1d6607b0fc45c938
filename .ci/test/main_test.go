// Package test tests the workflows and the scripts that they run. Stand-ins take the place of go,
// make, sudo and apt-get, so the scripts do not build, download or install anything.
package test

// This file runs a script with those stand-ins.

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// runScript runs a script of .ci with its arguments, and returns its output and whether it passed.
// The shell code standIn takes the place of go and make. It can keep files in the directory $OUT.
func runScript(t *testing.T, standIn, script string, args ...string) (output string, passed bool) {
	t.Helper()
	dir := writeStandIns(t, map[string]string{"go": standIn, "make": standIn})
	return runCommand(t, dir, filepath.Join("..", script), args...)
}

// writeStandIns returns a new directory with an executable for each path and its shell code.
func writeStandIns(t *testing.T, standIns map[string]string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	for name, code := range standIns {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte("#!/bin/sh\n"+code), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// runShell runs Bash code in a directory of stand-ins, and stops at the first command that fails.
func runShell(t *testing.T, standIns map[string]string, code string) (output string, passed bool) {
	t.Helper()
	return runCommand(t, writeStandIns(t, standIns), "bash", "-ec", `cd "$OUT"; `+code)
}

// runCommand runs a command with the directory of stand-ins in $OUT and at the front of $PATH.
func runCommand(t *testing.T, dir, name string, args ...string) (output string, passed bool) {
	t.Helper()
	command := exec.Command(name, args...)
	command.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "OUT="+dir)
	printed, err := command.CombinedOutput()
	if err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	return string(printed), err == nil
}

// printing returns shell code that prints text, which must end with a newline.
func printing(text string) string { return "cat <<'END'\n" + text + "END\n" }

// requireInOrder fails unless output contains the texts in the given order.
func requireInOrder(t *testing.T, output string, texts ...string) {
	t.Helper()
	rest := output
	for _, text := range texts {
		var found bool
		if _, rest, found = strings.Cut(rest, text); !found {
			t.Fatalf("%q is missing or out of order in:\n%s", text, output)
		}
	}
}

// readFile returns the text of a file, whose path is relative to the repository.
func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../..", path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// find returns the first submatch of a regular expression in a file of the repository.
func find(t *testing.T, path, pattern string) string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(readFile(t, path))
	if match == nil {
		t.Fatalf("nothing in %s matches %s", path, pattern)
	}
	return match[1]
}
