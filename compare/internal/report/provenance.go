// Package report measures resource usage, and formats and writes the results of this module's
// commands.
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

// OutVar defines the -out flag, which names the directory for results. Files in compare/results
// record the commit that produced them, so the flag calls CheckRecordable for that directory.
func OutVar(out *string, usage string) {
	flag.Func("out", usage, func(dir string) error {
		*out = dir
		if filepath.Base(dir) != "results" {
			return nil
		}
		return CheckRecordable()
	})
}

// recordedPaths lists the records, and the pages that are generated from them.
var recordedPaths = []string{
	"compare/results", "docs/reference/measurements.md", "docs/reference/costs.md", "README.md",
	"compare/interop/cmd/suite/records", "compare/applications.md",
}

// CheckRecordable returns an error unless Commit identifies the code that is measured. It rejects a
// working tree with changes other than records, and an unpushed commit, whose hash a rebase would
// change.
func CheckRecordable() error {
	status := []string{"status", "--porcelain", "--", ":/"}
	for _, path := range recordedPaths {
		status = append(status, ":(top,exclude)"+path)
	}
	if changes := git(status...); changes != "" {
		return fmt.Errorf("uncommitted changes are not part of the commit that the results would record: %.300s", changes)
	}
	if git("remote") != "" && git("branch", "--remotes", "--contains", "HEAD") == "" {
		return errors.New("push the commit first: a rebase would change the hash that the results record")
	}
	return nil
}

// git returns the output of a git command, or "" if it fails.
func git(args ...string) string {
	out, _ := exec.Command("git", args...).Output()
	return strings.TrimSpace(string(out))
}

// Commit returns the abbreviated hash of the commit that is checked out.
func Commit() string { return cmp.Or(git("rev-parse", "--short", "HEAD"), "unknown") }

// Provenance returns the first line of a result file: the command, the date, the commit, the
// versions and the machine. Call it before measuring, because HEAD may move during the run.
func Provenance(command string) string {
	return fmt.Sprintf("Made by `%s` on %s at commit %s, with Go %s and %s on %s, %d cores, %s/%s.\n",
		command, time.Now().Format(time.DateOnly), Commit(), strings.TrimPrefix(runtime.Version(), "go"),
		referenceVersion(), cpuModel(), runtime.NumCPU(), runtime.GOOS, runtime.GOARCH)
}

// referenceVersion returns the path and version of the module that the library is compared with,
// which may be a fork.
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

// Write writes a result to a file in the directory out, or to standard output if out is empty.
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
