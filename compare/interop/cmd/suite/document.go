package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// These lines enclose the results in the document.
const (
	docBegin = "<!-- begin programs -->\n"
	docEnd   = "<!-- end programs -->"
)

// writeDoc writes all recorded results into the document.
func writeDoc(file, records string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	head, rest, ok := strings.Cut(string(text), docBegin)
	_, tail, ok2 := strings.Cut(rest, docEnd)
	if !ok || !ok2 {
		return fmt.Errorf("%s has no lines %q and %q", file, docBegin, docEnd)
	}
	section, err := resultTable(programs, records)
	if err != nil {
		return err
	}
	return os.WriteFile(file, []byte(head+docBegin+section+docEnd+tail), 0o644)
}

// resultTable writes a table with a row for each program that was run. The notes on them are in
// programs.go, and the result of each test is in the records.
func resultTable(all []program, records string) (string, error) {
	rows := [][]string{{"program", "packages", "passed here", "on v0.7.0"}}
	for _, p := range all {
		runs, err := readRecord(records, p)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return "", err
		}
		rows = append(rows, tableRow(p, runs))
	}
	return report.Table(2, rows...), nil
}

// tableRow is the row of a program. A test counts as passed here if it passed in one of the runs.
func tableRow(p program, runs []*result) []string {
	packages := "`" + strings.ReplaceAll(p.packages, " ", "`, `") + "`"
	if p.tests != "" {
		packages += ", a part"
	}
	before := fmt.Sprintf("%d of %d", len(runs[0].testsWith("pass")), len(runs[0].action))
	if p.fork != "" {
		before += ", on its fork"
	}
	here := 0
	for _, r := range runs[1:] {
		here = max(here, len(r.testsWith("pass")))
	}
	_, version, _ := strings.Cut(p.module, "@")
	return []string{p.name + " " + version, packages, strconv.Itoa(here), before}
}
