// Command page writes docs/measurements.md: rows that it picks from the results of the other
// programs, which are in compare/results. Run it in the module compare/ after one of them.
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// section is a table of the page.
type section struct {
	title  string
	text   string // above the table
	file   string // of the results
	header []string
	cells  []int // the column of the results for each header
	rows   []rowSelector
}

// rowSelector is a row of the page: its name, and a pattern for the cells of the row in the results.
type rowSelector struct{ label, pattern string }

func main() {
	log.SetFlags(0)
	text, err := renderPage("results")
	if err != nil {
		log.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join("..", "docs", "measurements.md"), []byte(text), 0o644); err != nil {
		log.Fatal(err)
	}
}

func renderPage(results string) (string, error) {
	var b strings.Builder
	b.WriteString(intro)
	for _, s := range sections {
		text, err := os.ReadFile(filepath.Join(results, s.file))
		if err != nil {
			return "", err
		}
		rows := tableRows(string(text))
		made, _, _ := strings.Cut(string(text), "\n")
		table := [][]string{append([]string{""}, s.header...)}
		for _, p := range s.rows {
			cells, err := findRow(rows, p.pattern)
			if err != nil {
				return "", fmt.Errorf("%s: %w", s.file, err)
			}
			row := make([]string, 1+len(s.cells))
			row[0] = p.label
			for i, column := range s.cells {
				if column < len(cells) { // a new column is empty until it has been measured
					row[1+i] = cells[column]
				}
			}
			table = append(table, row)
		}
		fmt.Fprintf(&b, "\n## %s\n\n%s\n\n%s\n%s\n", s.title, s.text, report.Table(1, table...), made)
	}
	return b.String(), nil
}

// tableRows returns the cells of all tables.
func tableRows(text string) (rows [][]string) {
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if !strings.HasPrefix(line, "|") {
			continue
		}
		cells := strings.Split(strings.Trim(line, "|"), "|")
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		rows = append(rows, cells)
	}
	return rows
}

// findRow returns the only row that a pattern matches.
func findRow(rows [][]string, pattern string) ([]string, error) {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, err
	}
	var found [][]string
	for _, cells := range rows {
		if re.MatchString(strings.Join(cells, " | ")) {
			found = append(found, cells)
		}
	}
	if len(found) != 1 {
		return nil, fmt.Errorf("%d rows match %q", len(found), pattern)
	}
	return found[0], nil
}
