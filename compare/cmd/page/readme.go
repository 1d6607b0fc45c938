package main

// This file updates the README's tables of figures from the page.

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// readmeHeading begins the section of the README whose tables repeat rows of the page.
const readmeHeading = "\n## Compared with hashicorp/memberlist\n"

// updateReadme replaces the figures in every table of the README's comparison, and its tally of
// wins and losses, with those of the page. It returns an error if the page lacks one of them.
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
	updated, err := updateTally(b.String(), page)
	return before + readmeHeading + updated + rest[len(comparison):], err
}

var digits = regexp.MustCompile(`\d+`)

// updateTally replaces the numbers of the tally in text with those of the page. It keeps the line
// breaks of text.
func updateTally(text, page string) (string, error) {
	tally := tallyPhrase.FindString(text)
	counts := digits.FindAllString(tallyPhrase.FindString(page), -1)
	if (tally == "") != (len(counts) == 0) {
		return "", fmt.Errorf("README.md and the page must both have a tally that matches %q", tallyPhrase)
	}
	updated := digits.ReplaceAllStringFunc(tally, func(string) string {
		count := counts[0]
		counts = counts[1:]
		return count
	})
	return strings.Replace(text, tally, updated, 1), nil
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
