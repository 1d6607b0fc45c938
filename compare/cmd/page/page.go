package main

// This file renders the page, and updates the README's table from it.

import (
	"errors"
	"fmt"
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
	title   string
	text    string // the paragraph above the table
	file    string // the results file that holds the rows
	table   int    // the index of the table in that file
	columns []column
	rows    []rowSelector // if empty, the section shows all rows with their own labels
}

// column is a column of the page: its title, and its name in the results file.
type column struct{ title, source string }

// rowSelector is a row of the page: its label, and a regular expression that selects one row of the
// results table. The expression is matched against the row's cells, joined by " | ".
type rowSelector struct{ label, pattern string }

// renderPage returns the page with the sections, followed by the table of worse results.
func renderPage(files []resultFile, sections []section) (string, error) {
	var b strings.Builder
	b.WriteString("# Measurements\n")
	shared := sharedProvenance(files)
	for _, paragraph := range append(slices.Clone(intro), shared.describeAll()) {
		fmt.Fprintf(&b, "\n%s\n", wrap(paragraph))
	}
	for _, f := range files {
		if !slices.ContainsFunc(sections, func(s section) bool { return s.file == f.name }) {
			return "", fmt.Errorf("no section shows %s, so the page would not say how it was recorded", f.name)
		}
	}
	for _, s := range sections {
		i := slices.IndexFunc(files, func(f resultFile) bool { return f.name == s.file })
		if i < 0 {
			return "", fmt.Errorf("section %q: unknown results file %s", s.title, s.file)
		}
		text, err := s.render(files[i].tables[s.table])
		if err != nil {
			return "", fmt.Errorf("section %q: %s: %w", s.title, s.file, err)
		}
		fmt.Fprintf(&b, "\n## %s\n\n%s\n\n%s\n%s\n", s.title, wrap(s.text), text, wrap(files[i].describe(shared)))
	}
	worse, err := renderWorse(files)
	if err != nil {
		return "", err
	}
	fmt.Fprintf(&b, "\n## %s\n\n%s\n\n%s", worseTitle, wrap(worseText), worse)
	return b.String(), nil
}

// sharedProvenance returns the commit and the platform, each only if it is the same in all files.
func sharedProvenance(files []resultFile) provenance {
	shared := provenance{commit: files[0].commit, platform: files[0].platform}
	for _, f := range files {
		if f.commit != shared.commit {
			shared.commit = ""
		}
		if f.platform != shared.platform {
			shared.platform = ""
		}
	}
	return shared
}

// describeAll returns the sentence that states a shared provenance.
func (p provenance) describeAll() string {
	text := "The tables were recorded at different commits"
	if p.commit != "" {
		text = "All tables were recorded at commit " + p.commit
	}
	if p.platform != "" {
		text += ", with " + p.platform
	}
	return text + "."
}

// describe returns the line below a table. It omits what is shared by all tables.
func (p provenance) describe(shared provenance) string {
	text := "Made by `" + p.command + "`"
	if shared.commit == "" {
		text += " at commit " + p.commit
	}
	if shared.platform == "" {
		text += ", with " + p.platform
	}
	return text + ". " + p.remarks
}

// render returns the section's table.
func (s section) render(t table) (string, error) {
	header := []string{""}
	for _, c := range s.columns {
		if !slices.Contains(t.header, c.source) {
			return "", fmt.Errorf("column %q is missing", c.source)
		}
		header = append(header, c.title)
	}
	rows := [][]string{header}
	add := func(label string, source []string) {
		row := []string{label}
		for _, c := range s.columns {
			row = append(row, t.cell(source, c.source))
		}
		rows = append(rows, row)
	}
	if len(s.rows) == 0 {
		for _, source := range t.rows {
			add(t.label(source), source)
		}
	}
	for _, selector := range s.rows {
		source, err := findRow(t.rows, selector.pattern)
		if err != nil {
			return "", err
		}
		add(selector.label, source)
	}
	return report.Table(1, rows...), nil
}

// renderWorse returns the table of the worse results of all files.
func renderWorse(files []resultFile) (string, error) {
	rows := [][]string{{"Results", "Scenario and metric", "Reference", "This library"}}
	for _, f := range files {
		results, err := f.worseResults()
		if err != nil {
			return "", err
		}
		link := fmt.Sprintf("[%s](../../compare/results/%s)", strings.TrimSuffix(f.name, ".txt"), f.name)
		for _, r := range results {
			rows = append(rows, []string{link, r.label, r.reference, r.ours})
			link = ""
		}
	}
	return report.Table(2, rows...), nil
}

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
	if len(found) != 1 {
		return nil, fmt.Errorf("%d rows match %q", len(found), pattern)
	}
	return found[0], nil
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

// readmeHeader begins the README's table of figures. Its columns are the first columns of the
// page's first table.
const readmeHeader = "| Scenario and metric | hashicorp v0.7.0 | This library | v0.7.0, tuned |\n|---|---:|---:|---:|\n"

// updateReadme replaces each row of the README's table with the row that has the same label in the
// page's first table.
func updateReadme(readme, page string) (string, error) {
	before, rest, found := strings.Cut(readme, readmeHeader)
	if !found {
		return "", errors.New("README.md does not have the table of figures")
	}
	oldRows, after, _ := strings.Cut(rest, "\n\n")
	pageRows := parseTables(page)[0].rows
	var b strings.Builder
	for line := range strings.Lines(oldRows) {
		cells := splitRow(line)
		source, err := findRow(pageRows, "^"+regexp.QuoteMeta(cells[0]+" | "))
		if err != nil {
			return "", fmt.Errorf("README.md: %w", err)
		}
		fmt.Fprintf(&b, "| %s |\n", strings.Join(source[:min(len(cells), len(source))], " | "))
	}
	return before + readmeHeader + b.String() + "\n" + after, nil
}
