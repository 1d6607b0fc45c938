package main

// This file writes the table of results in compare/applications.md.

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// docPath is the document with the table, relative to the directory of the module.
const docPath = "applications.md"

// The markers that enclose the table in the document.
const (
	docBegin = "<!-- begin programs -->\n"
	docEnd   = "<!-- end programs -->"
)

// writeDoc replaces the table in file with the recorded results.
func writeDoc(file, records string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	head, rest, ok := strings.Cut(string(text), docBegin)
	_, tail, ok2 := strings.Cut(rest, docEnd)
	if !ok || !ok2 {
		return fmt.Errorf("%s lacks the markers %q and %q", file, docBegin, docEnd)
	}
	section, err := resultTable(programs, records)
	if err != nil {
		return err
	}
	return os.WriteFile(file, []byte(head+docBegin+section+docEnd+tail), 0o644)
}

// resultTable returns a table with one row for each program whose record names a commit. Without a
// commit, a reader could not tell which code a result belongs to. Notes on the programs are in
// programs.go, and the results of individual tests are in the records.
func resultTable(all []program, records string) (string, error) {
	rows := [][]string{{"Application", "Packages", "Commit", "Passed with this library", "Passed with v0.7.0"}}
	for _, p := range all {
		rec, err := readRecord(records, p)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return "", err
		}
		if rec.commit != "" {
			rows = append(rows, tableRow(p, rec))
		}
	}
	return report.Table(3, rows...), nil
}

// tableRow returns the row for a program. For this library it shows the run in which the fewest
// tests passed.
func tableRow(p program, rec record) []string {
	runs := rec.runs
	packages := "`" + strings.ReplaceAll(p.packages, " ", "`, `") + "`"
	if p.tests != "" {
		packages += ", selected tests"
	}
	before := fmt.Sprintf("%d of %d", len(runs[0].testsWith("pass")), len(runs[0].action))
	if p.fork != "" {
		before += ", with its fork"
	}
	passed := len(runs[1].testsWith("pass"))
	for _, r := range runs[2:] {
		passed = min(passed, len(r.testsWith("pass")))
	}
	_, version, _ := strings.Cut(p.module, "@")
	return []string{p.name + " " + version, packages, rec.commit, strconv.Itoa(passed), before}
}
