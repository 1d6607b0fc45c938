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
)

// record holds the results of a program's tests.
type record struct {
	date   string    // the day of the runs
	commit string    // the commit of this library; empty if the record does not name one
	runs   []*result // the run with the reference, followed by each run with this library
}

// commitPrefix precedes the commit in the header of a record.
const commitPrefix = ", commit "

// recordFile returns the name of a program's record. A record lists each test's result with the
// reference, followed by its result in each run with this library. The header names the program,
// the versions, the date and the commit.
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

func writeRecord(dir string, p program, rec record) error {
	all := make(map[test]bool)
	for _, r := range rec.runs {
		for t := range r.action {
			all[t] = true
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n%s, then each run on this library; %s", p.heading(), p.reference(), rec.date)
	if rec.commit != "" {
		b.WriteString(commitPrefix + rec.commit)
	}
	b.WriteString("\n")
	for _, t := range slices.SortedFunc(maps.Keys(all), compareTests) {
		for _, r := range rec.runs {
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
func readRecord(dir string, p program) (record, error) {
	file := recordFile(dir, p)
	text, err := os.ReadFile(file)
	if err != nil {
		return record{}, err
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if lines[0] != p.heading() {
		return record{}, fmt.Errorf("%s was recorded for %q, not for %q: record it again", file, lines[0], p.heading())
	}
	if len(lines) < 3 {
		return record{}, fmt.Errorf("%s does not list any tests", file)
	}
	_, origin, ok := strings.Cut(lines[1], "; ")
	if !ok {
		return record{}, fmt.Errorf("%s: line %q has no date", file, lines[1])
	}
	date, commit, _ := strings.Cut(origin, commitPrefix)
	var runs []*result
	for _, line := range lines[2:] {
		verdicts, name, _ := strings.Cut(line, " .")
		pkg, name, ok := strings.Cut("."+name, " ")
		if !ok {
			return record{}, fmt.Errorf("%s: line %q has no test name", file, line)
		}
		for i, verdict := range strings.Fields(verdicts) {
			if i == len(runs) {
				runs = append(runs, &result{module: p.path(), action: make(map[test]string)})
			}
			runs[i].addVerdict(test{pkg, name}, verdict)
		}
	}
	if len(runs) < 2 {
		return record{}, errors.New(file + " has no verdicts")
	}
	return record{date: date, commit: commit, runs: runs}, nil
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
