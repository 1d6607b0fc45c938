package main

// This file reads and writes the records of test results.

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// recordFile returns the name of a program's record. A record lists each test's result with the
// reference, followed by its result in each run with this library. The header names the program,
// the versions and the date.
func recordFile(dir string, p program) string {
	name := strings.Map(func(r rune) rune {
		if strings.ContainsRune(" ,()", r) {
			return '-'
		}
		return r
	}, strings.ToLower(p.name))
	for strings.Contains(name, "--") {
		name = strings.ReplaceAll(name, "--", "-")
	}
	return filepath.Join(dir, strings.Trim(name, "-")+".txt")
}

func writeRecord(dir string, p program, runs []*result) error {
	all := make(map[test]bool)
	for _, r := range runs {
		for t := range r.action {
			all[t] = true
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n%s, then each run on this library; %s\n", p.heading(), p.reference(), time.Now().Format(time.DateOnly))
	for _, t := range slices.SortedFunc(maps.Keys(all), compareTests) {
		for _, r := range runs {
			fmt.Fprintf(&b, "%-9s ", r.verdict(t))
		}
		b.WriteString(t.String() + "\n")
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(recordFile(dir, p), []byte(b.String()), 0o644)
}

// readRecord reads a program's record, which must have been written for the same version and
// packages.
func readRecord(dir string, p program) ([]*result, error) {
	file := recordFile(dir, p)
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if lines[0] != p.heading() {
		return nil, fmt.Errorf("%s was recorded for %q, not for %q: record it again", file, lines[0], p.heading())
	}
	if len(lines) < 3 {
		return nil, fmt.Errorf("%s does not list any tests", file)
	}
	var runs []*result
	for _, line := range lines[2:] {
		verdicts, name, _ := strings.Cut(line, " .")
		pkg, name, ok := strings.Cut("."+name, " ")
		if !ok {
			return nil, fmt.Errorf("%s: line %q has no test name", file, line)
		}
		for i, verdict := range strings.Fields(verdicts) {
			if i == len(runs) {
				runs = append(runs, &result{module: p.path(), action: make(map[test]string)})
			}
			runs[i].addVerdict(test{pkg, name}, verdict)
		}
	}
	if len(runs) < 2 {
		return nil, errors.New(file + " has no verdicts")
	}
	return runs, nil
}

// passedAlone is the verdict of a test that passed only when it was retried on its own.
const passedAlone = "alone"

// verdict returns a test's result as it appears in a record.
func (r *result) verdict(t test) string {
	switch {
	case slices.Contains(r.retried, t):
		return passedAlone
	case r.action[t] == "":
		return "missing"
	}
	return r.action[t]
}

// addVerdict adds a test's verdict, as read from a record, to r.
func (r *result) addVerdict(t test, verdict string) {
	switch verdict {
	case "missing":
		return
	case passedAlone:
		verdict = "pass"
		r.retried = append(r.retried, t)
	}
	r.action[t] = verdict
}
