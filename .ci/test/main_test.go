// Package test tests the scripts that decide whether the nightly run fails. Stand-ins for go and
// make print prepared output, so the scripts do not build or download anything.
package test

// This file runs a script with those stand-ins.

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// runScript runs a script of .ci with its arguments, and returns its output and whether it passed.
// The shell code standIn takes the place of go and make. It can keep files in the directory $OUT.
func runScript(t *testing.T, standIn, script string, args ...string) (output string, passed bool) {
	t.Helper()
	dir := t.TempDir()
	for _, name := range []string{"go", "make"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+standIn), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	command := exec.Command(filepath.Join("..", script), args...)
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
