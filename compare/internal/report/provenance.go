// Package report has what the commands of this module need to write their results.
package report

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

// OutVar defines the flag -out, the directory for results. Those in compare/results say at which commit they were made. So
// there it refuses a tree with other changes, and a commit that only this clone has, since a rebase gives it another name.
func OutVar(out *string, usage string) {
	flag.Func("out", usage, func(dir string) error {
		*out = dir
		if filepath.Base(dir) != "results" {
			return nil
		}
		if changes := git("status", "--porcelain", "--", ":/", ":(top,exclude)compare/results", ":(top,exclude)docs/measurements.md"); changes != "" {
			return fmt.Errorf("the results would name a commit without these changes: %.300s", changes)
		}
		if git("remote") != "" && git("branch", "--remotes", "--contains", "HEAD") == "" {
			return errors.New("push the commit first: a rebase would change the name that the results give it")
		}
		return nil
	})
}

// git returns the output of a command, or "" if it fails.
func git(args ...string) string {
	out, _ := exec.Command("git", args...).Output()
	return strings.TrimSpace(string(out))
}

// Provenance is the first line of a result: the command that made it, when and where, and the versions.
func Provenance(command string) string {
	commit := cmp.Or(git("rev-parse", "--short", "HEAD"), "unknown")
	return fmt.Sprintf("Made by `%s` on %s at commit %s, with Go %s and %s on %s, %d cores, %s/%s.\n",
		command, time.Now().Format(time.DateOnly), commit, strings.TrimPrefix(runtime.Version(), "go"),
		referenceVersion(), cpuModel(), runtime.NumCPU(), runtime.GOOS, runtime.GOARCH)
}

// referenceVersion returns the module to which this one compares the library. It may be a fork.
func referenceVersion() string {
	module, err := exec.Command("go", "list", "-m", "-f", "{{or .Replace .}}", "github.com/hashicorp/memberlist").Output()
	if err != nil {
		return "an unknown version of hashicorp/memberlist"
	}
	return strings.TrimSpace(string(module))
}

func cpuModel() string {
	text, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(text)) {
		if key, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(key) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return "unknown processor"
}

// Write writes a result to a file in the directory out, or to the standard output if out is empty.
func Write(out, file, text string) error {
	if out == "" {
		_, err := os.Stdout.WriteString(text)
		return err
	}
	if err := os.MkdirAll(out, 0o777); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(out, file), []byte(text), 0o666)
}
