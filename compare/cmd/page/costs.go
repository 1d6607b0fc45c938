package main

// This file updates the table for busy CPUs in docs/reference/costs.md.

import (
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// busyFile is the results file whose table appears in costs.md instead of in a section of the page.
const busyFile = "busy.txt"

// busyTable captures the first table of the section "Busy CPUs", together with the paragraph that
// states its provenance, if there is one.
var busyTable = regexp.MustCompile(`(?m)^#+ Busy CPUs\n(?:[^#|\n].*\n|\n)*((?:\|.*\n)+(?:\nMade by (?:.+\n)+)?)`)

// updateCosts replaces the table for busy CPUs, and its provenance, with those of busyFile, which
// must be among the files.
func updateCosts(costs string, files []resultFile) (string, error) {
	m := busyTable.FindStringSubmatchIndex(costs)
	if m == nil {
		return "", errors.New(`the table of the section "Busy CPUs" is missing`)
	}
	f := files[slices.IndexFunc(files, func(f resultFile) bool { return f.spec.name == busyFile })]
	rows := append([][]string{f.tables[0].header}, f.tables[0].rows...)
	generated := fmt.Sprintf("%s\n%s\n", report.Table(1, rows...), wrap(f.describe(sharedProvenance{})))
	return costs[:m[2]] + generated + costs[m[3]:], nil
}
