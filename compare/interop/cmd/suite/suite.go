package main

// This file builds and runs the tests of one copy of a program, and compares results.

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// suite is one copy of a program, built with one library.
type suite struct {
	program
	dir  string
	pkgs []string // the packages to test, as paths relative to the module
	todo []test   // all tests to run
}

// build compiles the program, finds the packages whose tests depend on memberlist, and lists the
// tests that match the pattern. Unlike the tests, it may use the network.
func (s *suite) build(ctx context.Context) error {
	packages := strings.Fields(s.packages)
	if _, err := output(ctx, s.dir, "go", slices.Concat([]string{"build", "-mod=mod"}, packages)...); err != nil {
		return err
	}
	const format = `{{if .ForTest}}{{.ForTest}} {{join .Deps " "}}{{end}}`
	all, err := output(ctx, s.dir, "go", slices.Concat([]string{"list", "-mod=mod", "-test", "-f", format}, packages)...)
	if err != nil {
		return err
	}
	found := make(map[string]bool)
	for line := range strings.Lines(all) {
		fields := strings.Fields(line)
		if len(fields) > 0 && slices.Contains(fields[1:], memberlistPath) {
			found[relativePath(s.path(), fields[0])] = true
		}
	}
	s.pkgs = slices.Sorted(maps.Keys(found))
	if len(s.pkgs) == 0 {
		return errors.New("no package with tests depends on memberlist")
	}
	return s.list(ctx)
}

// relativePath converts an import path to a path relative to the module, beginning with a dot.
func relativePath(module, path string) string { return "." + strings.TrimPrefix(path, module) }

// checkVersion checks that the program uses the wanted memberlist version or replacement. Other
// requirements in its go.mod could select a different version.
func (s suite) checkVersion(ctx context.Context, want string) error {
	const format = "{{with .Replace}}{{.Path}}{{else}}{{.Version}}{{end}}"
	got, err := output(ctx, s.dir, "go", "list", "-mod=mod", "-m", "-f", format, memberlistPath)
	if err == nil && got != want {
		err = fmt.Errorf("the program would use memberlist %s, not %s", got, want)
	}
	return err
}

// list collects the test names of each package, so that tests that never start can be detected.
func (s *suite) list(ctx context.Context) error {
	pattern, _, _ := strings.Cut(s.tests, "/") // the parts after the first slash select subtests
	if pattern == "" {
		pattern = "."
	}
	for _, pkg := range s.pkgs {
		names, err := output(ctx, s.dir, "go", "test", "-mod=mod", "-vet=off", "-list", pattern, pkg)
		if err != nil {
			return err
		}
		for name := range strings.FieldsSeq(names) {
			if strings.HasPrefix(name, "Test") {
				s.todo = append(s.todo, test{pkg, name})
			}
		}
	}
	if len(s.todo) == 0 {
		return fmt.Errorf("no test matches %q", pattern)
	}
	return nil
}

// test identifies a test by package and name.
type test struct{ pkg, name string }

func (t test) String() string { return t.pkg + " " + t.name }

func compareTests(a, b test) int { return strings.Compare(a.String(), b.String()) }

// unstarted is the result of a test that never started.
const unstarted = "unstarted"

// result holds the outcome of one run of a suite.
type result struct {
	module  string
	action  map[test]string // pass, fail, skip or unstarted
	output  map[test]string // output of failed tests
	retried []test          // tests that passed only when retried on their own
	took    time.Duration
}

// run runs all tests, and retries those that failed or never started.
func (s suite) run(ctx context.Context, box sandbox, o settings) (*result, error) {
	start := time.Now()
	r := &result{module: s.path(), action: make(map[test]string), output: make(map[test]string)}
	for _, t := range s.todo {
		r.action[t] = unstarted
	}
	if err := s.goTest(ctx, box, o, s.tests, s.pkgs, r); err != nil {
		return nil, err
	}
	for range o.retries {
		if err := s.retry(ctx, box, o, r); err != nil {
			return nil, err
		}
	}
	r.took = time.Since(start)
	return r, nil
}

// retry runs the tests that never started because another test terminated the process, and then
// each failed test on its own.
func (s suite) retry(ctx context.Context, box sandbox, o settings, r *result) error {
	for _, pkg := range s.pkgs {
		var names []string
		for _, t := range r.testsWith(unstarted) {
			if t.pkg == pkg {
				names = append(names, t.name)
			}
		}
		if len(names) == 0 {
			continue
		}
		if err := s.goTest(ctx, box, o, "^("+strings.Join(names, "|")+")$", []string{pkg}, r); err != nil {
			return err
		}
	}
	for _, t := range r.failed() {
		if strings.Contains(t.name, "/") {
			continue // a subtest is retried with its parent
		}
		if err := s.goTest(ctx, box, o, "^"+t.name+"$", []string{t.pkg}, r); err != nil {
			return err
		}
		if r.action[t] == "pass" {
			r.retried = append(r.retried, t)
		}
	}
	return nil
}

// goTest runs go test and adds the results to r.
func (s suite) goTest(ctx context.Context, box sandbox, o settings, pattern string, packages []string, r *result) error {
	args := []string{"go", "test", "-mod=mod", "-json", "-count=1", "-p=1", "-vet=off", "-timeout=10m"}
	if pattern != "" {
		args = append(args, "-run", pattern)
	}
	args = slices.Concat(box, args, packages)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = s.dir
	// Clear CI, because some tests are skipped when it is set and the records include them.
	cmd.Env = append(os.Environ(), "GOPROXY=off", "GOFLAGS=", "CI=")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output() // a failed test also causes an error, so rely on the report
	if bytes.Contains(out, []byte(`"Action":"build-fail"`)) || r.read(bytes.NewReader(out)) == 0 {
		return fmt.Errorf("cannot run the tests: %w\n%s%s", err, out, stderr.Bytes())
	}
	return ctx.Err()
}

// read parses the output of go test -json and returns the number of results. A test that started
// but has no result counts as failed.
func (r *result) read(report io.Reader) int {
	verdicts := 0
	lines := bufio.NewScanner(report)
	lines.Buffer(nil, 16<<20)
	text := make(map[test]*strings.Builder)
	for lines.Scan() {
		var event struct{ Action, Package, Test, Output string }
		if json.Unmarshal(lines.Bytes(), &event) != nil {
			continue
		}
		t := test{relativePath(r.module, event.Package), event.Test}
		switch event.Action {
		case "run":
			r.action[t] = "fail" // until a result arrives
		case "output":
			if text[t] == nil {
				text[t] = new(strings.Builder)
			}
			text[t].WriteString(event.Output)
		case "pass", "fail", "skip":
			verdicts++
			if t.name != "" {
				r.action[t] = event.Action
			}
		}
		if event.Action == "fail" && text[t] != nil {
			r.output[t] = text[t].String()
		}
	}
	return verdicts
}

// testsWith returns the tests that have the given result, sorted by package and name.
func (r *result) testsWith(action string) []test {
	all := slices.SortedFunc(maps.Keys(r.action), compareTests)
	return slices.DeleteFunc(all, func(t test) bool { return r.action[t] != action })
}

func (r *result) failed() []test { return r.testsWith("fail") }

func (r *result) summary() string {
	text := fmt.Sprintf("%d passed, %d failed, %d skipped in %v",
		len(r.testsWith("pass")), len(r.failed()), len(r.testsWith("skip")), r.took.Round(time.Second))
	if n := len(r.testsWith(unstarted)); n > 0 {
		text += fmt.Sprintf("; %d never started", n)
	}
	if len(r.retried) > 0 {
		text += fmt.Sprintf("; passed only when retried: %v", r.retried)
	}
	return text
}

// stillPassesIn reports whether every test that passed in r also passed in got, and prints the
// tests that did not.
func (r *result) stillPassesIn(got *result, w io.Writer) bool {
	regressed := slices.DeleteFunc(r.testsWith("pass"), func(t test) bool { return got.action[t] == "pass" })
	for _, t := range regressed {
		fmt.Fprintf(w, "LOST %v: %s\n%s", t, got.verdict(t), got.output[t])
	}
	return len(regressed) == 0
}

// printNotPassed prints the tests that did not pass in r, for information.
func (r *result) printNotPassed(w io.Writer) {
	for _, t := range r.failed() {
		fmt.Fprintf(w, "fails with the reference library: %v\n", t)
	}
	for _, t := range r.testsWith(unstarted) {
		fmt.Fprintf(w, "never started with the reference library: %v\n", t)
	}
	for _, t := range r.testsWith("skip") {
		fmt.Fprintf(w, "skipped: %v\n", t)
	}
}
