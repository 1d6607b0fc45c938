package main

// This file updates the figures in the README: its table, and the number of tests that pass in the
// applications' suites.

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// headline is a row of the README's table, which repeats the medians of a row of the page.
type headline struct {
	label     string
	pageLabel string
	columns   headlineColumns
}

// headlineColumns names the columns of the page that hold a headline's figures. workarounds is empty
// if v0.7.0 was measured only without them.
type headlineColumns struct{ reference, workarounds, ours string }

var (
	realFalsePositiveColumns = headlineColumns{
		"False positives, v0.7.0", "False positives, v0.7.0 with rejoin", "False positives, this library",
	}
	realConvergenceColumns = headlineColumns{
		"Time to converge, v0.7.0", "Time to converge, v0.7.0 with rejoin", "Time to converge, this library",
	}
	detectorColumns = headlineColumns{"v0.7.0", "v0.7.0, tuned", "This library"}
	backlogColumns  = headlineColumns{"v0.7.0", "", "This library"}
)

// headlines lists the rows of the README's table. The README says that the first two are real.
var headlines = []headline{
	{
		"4 of 24 nodes lose their network for 30 s: false positives",
		"4 nodes lose their network interface for 30 s",
		realFalsePositiveColumns,
	},
	{
		"24 nodes are split in half for 90 s: time to converge once the network heals",
		"The cluster is split in half for 90 s",
		realConvergenceColumns,
	},
	{
		"One of 64 nodes that behave like Serf is isolated five times: false positives among the others",
		"Serf, 64 nodes, of which one is isolated five times per run, for 1 to 2 min each: false positives among the other 63",
		detectorColumns,
	},
	{
		"One of 128 nodes crashes: time until it is first detected",
		"128 nodes: time from a crash until it is first detected (median of 125 crashes over all runs)",
		detectorColumns,
	},
	{
		"One of 5 nodes queues 200 broadcasts: time until 95% are delivered",
		"No fault: time until 95% of the deliveries are made",
		backlogColumns,
	},
	{
		"The same backlog: packets sent",
		"No fault: packets",
		backlogColumns,
	},
}

// headlineSuites begins the names of the applications whose tests the README counts.
var headlineSuites = []string{"Serf", "Alertmanager", "dskit", "ckit"}

var (
	// tableLines matches a Markdown table.
	tableLines = regexp.MustCompile(`(?m)(^\|.*\n)+`)

	// suitesPhrase matches the README's count of the tests in headlineSuites.
	suitesPhrase = regexp.MustCompile(`(as\s+many\s+tests\s+)\(\d+\)`)

	digits = regexp.MustCompile(`\d+`)
)

// updateReadme replaces the README's figures with those of the page and of applications.md. The
// table of headlines is the README's first table.
func updateReadme(readme, page, applications string) (string, error) {
	oldTable := tableLines.FindString(readme)
	if oldTable == "" {
		return "", errors.New("the table of figures is missing")
	}
	newTable, err := renderHeadlines(headlines, page)
	if err != nil {
		return "", err
	}
	readme = strings.Replace(readme, oldTable, newTable, 1)

	ours, reference, err := countPassedTests(headlineSuites, applications)
	if err != nil {
		return "", err
	}
	if ours != reference {
		return "", fmt.Errorf("%d tests pass with this library, but %d with v0.7.0: correct the claim about the suites",
			ours, reference)
	}
	if !suitesPhrase.MatchString(readme) {
		return "", fmt.Errorf("no phrase matches %q", suitesPhrase)
	}
	return suitesPhrase.ReplaceAllString(readme, fmt.Sprintf("${1}(%d)", ours)), nil
}

// renderHeadlines returns the README's table.
func renderHeadlines(headlines []headline, page string) (string, error) {
	tables := parseTables(page)
	rows := [][]string{{"", "v0.7.0", "v0.7.0 with workarounds", "This library"}}
	for _, h := range headlines {
		row := []string{h.label}
		for _, column := range []string{h.columns.reference, h.columns.workarounds, h.columns.ours} {
			if column == "" {
				row = append(row, "")
				continue
			}
			cell, err := findCell(tables, column, func(label string) bool { return label == h.pageLabel })
			if err != nil {
				return "", fmt.Errorf("row %q of the page: %w", h.pageLabel, err)
			}
			row = append(row, worstPattern.ReplaceAllString(cell, ""))
		}
		rows = append(rows, row)
	}
	return report.Table(1, rows...), nil
}

// countPassedTests returns how many tests of some applications pass with each library, according
// to the table in applications.md.
func countPassedTests(suites []string, applications string) (ours, reference int, err error) {
	tables := parseTables(applications)
	sum := func(column string) (int, error) {
		total := 0
		for _, suite := range suites {
			cell, err := findCell(tables, column, func(label string) bool { return strings.HasPrefix(label, suite+" ") })
			if err != nil {
				return 0, fmt.Errorf("row %q of applications.md: %w", suite, err)
			}
			count, err := strconv.Atoi(digits.FindString(cell))
			if err != nil {
				return 0, fmt.Errorf("row %q of applications.md: %w", suite, err)
			}
			total += count
		}
		return total, nil
	}
	if ours, err = sum("Passed with this library"); err != nil {
		return 0, 0, err
	}
	reference, err = sum("Passed with v0.7.0")
	return ours, reference, err
}

// findCell returns the cell in a column of the row whose label matches. It is an error unless
// exactly one row of the tables with that column matches.
func findCell(tables []table, column string, matches func(label string) bool) (string, error) {
	var found []string
	for _, t := range tables {
		if !slices.Contains(t.header, column) {
			continue
		}
		for _, row := range t.rows {
			if matches(row[0]) {
				found = append(found, t.cell(row, column))
			}
		}
	}
	if len(found) != 1 {
		return "", fmt.Errorf("found %d cells in column %q instead of one", len(found), column)
	}
	return found[0], nil
}
