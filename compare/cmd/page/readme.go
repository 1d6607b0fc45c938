package main

// This file updates the README's tables of figures from the page.

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// readmeHeading begins the section of the README whose tables repeat rows of the page.
const readmeHeading = "\n## Compared with hashicorp/memberlist\n"

// updateReadme replaces the figures in every table of the README's comparison with the figures of
// the page. It returns an error if the page does not have one of them.
func updateReadme(readme, page string) (string, error) {
	before, rest, found := strings.Cut(readme, readmeHeading)
	if !found {
		return "", errors.New("README.md does not have the section with the figures")
	}
	comparison, _, _ := strings.Cut(rest, "\n## ")
	pageTables := parseTables(page)
	var b strings.Builder
	var header []string
	for line := range strings.Lines(comparison) {
		switch {
		case !strings.HasPrefix(line, "|"):
			header = nil
		case header == nil:
			header = splitRow(line)
		case !strings.HasPrefix(line, "|--"):
			label := splitRow(line)[0]
			figures, err := findFigures(pageTables, label, header[1:])
			if err != nil {
				return "", fmt.Errorf("README.md: %w", err)
			}
			line = fmt.Sprintf("| %s | %s |\n", label, strings.Join(figures, " | "))
		}
		b.WriteString(line)
	}
	return before + readmeHeading + b.String() + rest[len(comparison):], nil
}

// findFigures returns some cells of the row with the given label. It is an error unless exactly one
// row has that label and those columns.
func findFigures(tables []table, label string, columns []string) ([]string, error) {
	var figures []string
	numFound := 0
	for _, t := range tables {
		isAbsent := func(column string) bool { return !slices.Contains(t.header, column) }
		if slices.ContainsFunc(columns, isAbsent) {
			continue
		}
		for _, row := range t.rows {
			if row[0] != label {
				continue
			}
			numFound++
			for _, column := range columns {
				figures = append(figures, t.cell(row, column))
			}
		}
	}
	if numFound != 1 {
		return nil, fmt.Errorf("%d rows of the page have the label %q and the columns %q", numFound, label, columns)
	}
	return figures, nil
}
