package main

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

// recordFile returns the name of the file with the record of a program. A record has the result
// of each test, first with memberlist and then for each run with this library. Its head names
// the program, the versions and the date.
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

// readRecord reads a record that writeRecord has written for the same version and packages.
func readRecord(dir string, p program) ([]*result, error) {
	file := recordFile(dir, p)
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if lines[0] != p.heading() {
		return nil, fmt.Errorf("%s is of %q, not of %q: record it again", file, lines[0], p.heading())
	}
	if len(lines) < 3 {
		return nil, fmt.Errorf("%s names no test", file)
	}
	var runs []*result
	for _, line := range lines[2:] {
		verdicts, name, _ := strings.Cut(line, " .")
		pkg, name, ok := strings.Cut("."+name, " ")
		if !ok {
			return nil, fmt.Errorf("%s: %q names no test", file, line)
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

// passedAlone is the result of a test that passed only when it was repeated alone.
const passedAlone = "alone"

// verdict returns the result of a test as it is written in a record.
func (r *result) verdict(t test) string {
	switch {
	case slices.Contains(r.retried, t):
		return passedAlone
	case r.action[t] == "":
		return "missing"
	}
	return r.action[t]
}

// addVerdict adds a result from a record.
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
