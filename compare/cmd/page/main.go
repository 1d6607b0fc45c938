// Command page generates docs/reference/measurements.md from selected rows of the files in
// compare/results. Run it in the compare directory after a measurement has updated those files.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// proseWidth is the column at which the page's prose is wrapped.
const proseWidth = 120

// section is one table of the page, with its heading and introduction.
type section struct {
	title  string
	text   string // the paragraph above the table
	file   string // the results file that holds the rows
	runs   string // the JSON file that lists the runs of a simulation; empty for other results
	header []string
	cells  []int // for each header, the index of its column in the results file
	rows   []rowSelector

	// optionalRows follow rows if the results file has them. A section without any row is omitted.
	optionalRows []rowSelector
}

// rowSelector is a row of the page: its label, and a regular expression that selects one row of the
// results file. The expression is matched against the row's cells, joined by " | ".
type rowSelector struct{ label, pattern string }

func main() {
	log.SetFlags(0)
	text, err := renderPage("results")
	if err != nil {
		log.Fatal(err)
	}
	path := filepath.Join("..", "docs", "reference", "measurements.md")
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		log.Fatal(err)
	}
}

// renderPage returns the page for the files in the directory results.
func renderPage(results string) (string, error) {
	var b strings.Builder
	b.WriteString("# Measurements\n")
	for _, paragraph := range intro {
		fmt.Fprintf(&b, "\n%s\n", wrap(paragraph))
	}
	for _, s := range sections {
		text, err := os.ReadFile(filepath.Join(results, s.file))
		if err != nil {
			return "", err
		}
		rows := tableRows(string(text))
		provenance, _, _ := strings.Cut(string(text), "\n")
		if s.runs != "" {
			n, err := countSeeds(filepath.Join(results, s.runs))
			if err != nil {
				return "", err
			}
			provenance += fmt.Sprintf(" Runs per scenario: %d.", n)
		}
		table := [][]string{append([]string{""}, s.header...)}
		for n, p := range slices.Concat(s.rows, s.optionalRows) {
			cells, err := findRow(rows, p.pattern)
			if n >= len(s.rows) && errors.Is(err, errNoRow) {
				continue
			}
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
		if len(table) == 1 {
			continue
		}
		fmt.Fprintf(&b, "\n## %s\n\n%s\n\n%s\n%s\n", s.title, wrap(s.text), report.Table(1, table...), wrap(provenance))
	}
	return b.String(), nil
}

// countSeeds returns the number of distinct seeds among the simulation runs in a JSON file.
func countSeeds(file string) (int, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	var runs []struct{ Seed uint64 }
	if err := json.Unmarshal(text, &runs); err != nil {
		return 0, fmt.Errorf("%s: %w", file, err)
	}
	seeds := map[uint64]bool{}
	for _, run := range runs {
		seeds[run.Seed] = true
	}
	return len(seeds), nil
}

// wrap breaks a paragraph into lines of at most proseWidth characters.
func wrap(paragraph string) string {
	var lines []string
	for word := range strings.FieldsSeq(paragraph) {
		if last := len(lines) - 1; last >= 0 && utf8.RuneCountInString(lines[last]+" "+word) <= proseWidth {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return strings.Join(lines, "\n")
}

// tableRows returns the rows of all Markdown tables in text, split into cells.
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

var errNoRow = errors.New("no row matches")

// findRow returns the row that matches pattern. It is an error if none or several do.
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
	if len(found) == 0 {
		return nil, fmt.Errorf("%w %q", errNoRow, pattern)
	}
	if len(found) > 1 {
		return nil, fmt.Errorf("%d rows match %q", len(found), pattern)
	}
	return found[0], nil
}
