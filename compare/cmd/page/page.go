package main

// This file renders the page.

import (
	"cmp"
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
	text    string // the paragraphs above the table
	file    string // the results file that holds the rows
	table   int    // the index of the table in that file
	columns []column
	rows    []rowSelector // if empty, the section shows all rows with their own labels

	// summarize returns a paragraph about all rows of the results table. It may be nil.
	summarize func(table) (string, error)

	// worseText is set if the file's worse results get a table in this section, instead of rows in
	// the page's last table. It is the paragraph above that table.
	worseText string
}

// shows reports whether the section takes its rows from f.
func (s section) shows(f resultFile) bool { return s.file == f.spec.name }

// column is a column of the page: its title, and its name in the results file.
type column struct{ title, source string }

// rowSelector is a row of the page: its label, and a regular expression that selects one row of the
// results table. The expression is matched against the row's cells, joined by " | ".
type rowSelector struct{ label, pattern string }

// renderPage returns the page with the sections, followed by the table of worse results.
func renderPage(files []resultFile, sections []section) (string, error) {
	var b strings.Builder
	b.WriteString("# Measurements\n")
	shared := findSharedProvenance(files)
	fmt.Fprintf(&b, "\n%s\n\n%s\n", wrap(intro), wrap(shared.describe()))
	for _, f := range files {
		if f.spec.name == busyFile {
			continue // costs.md shows its table and its provenance
		}
		if !slices.ContainsFunc(sections, func(s section) bool { return s.shows(f) }) {
			return "", fmt.Errorf("no section shows %s, so the page would not say how it was recorded", f.spec.name)
		}
	}
	remaining := slices.Clone(files) // the files whose worse results no section shows
	for _, s := range sections {
		i := slices.IndexFunc(files, s.shows)
		if i < 0 {
			return "", fmt.Errorf("section %q: unknown results file %s", s.title, s.file)
		}
		text, err := s.render(files[i].tables[s.table])
		if err != nil {
			return "", fmt.Errorf("section %q: %s: %w", s.title, s.file, err)
		}
		if s.worseText != "" {
			worse, err := renderWorse(files[i : i+1])
			if err != nil {
				return "", err
			}
			text += fmt.Sprintf("\n%s\n\n%s", wrap(s.worseText), worse)
			remaining = slices.DeleteFunc(remaining, s.shows)
		}
		fmt.Fprintf(&b, "\n## %s\n\n%s\n\n%s\n%s\n", s.title, wrap(s.text), text, wrap(files[i].describe(shared)))
	}
	worse, err := renderWorse(remaining)
	if err != nil {
		return "", err
	}
	fmt.Fprintf(&b, "\n## %s\n\n%s\n\n%s", worseTitle, wrap(worseText), worse)
	return b.String(), nil
}

// sharedProvenance is what the page states once, above all tables.
type sharedProvenance struct {
	commit           string // empty unless all files were recorded at the same commit
	platform         string // the platform of the largest number of files
	hasOtherPlatform bool   // some file was recorded on another platform
}

// findSharedProvenance returns what the files have in common. Of platforms that are equally
// frequent, it chooses the first.
func findSharedProvenance(files []resultFile) sharedProvenance {
	numFiles := make(map[string]int) // by platform
	for _, f := range files {
		numFiles[f.platform]++
	}
	shared := sharedProvenance{commit: files[0].commit, hasOtherPlatform: len(numFiles) > 1}
	for _, f := range files {
		if f.commit != shared.commit {
			shared.commit = ""
		}
		if numFiles[f.platform] > numFiles[shared.platform] {
			shared.platform = f.platform
		}
	}
	return shared
}

// describe returns the sentence that states the shared provenance.
func (s sharedProvenance) describe() string {
	text := "The tables were recorded at different commits"
	if s.commit != "" {
		text = "All tables were recorded at commit " + s.commit
	}
	text += ", with " + s.platform
	if s.hasOtherPlatform {
		text += ", unless the line below a table names another platform"
	}
	return text + "."
}

// describe returns the line below a table. It omits what the page has stated for all tables.
func (p provenance) describe(shared sharedProvenance) string {
	text := "Made by `" + p.command + "`"
	if p.commit != shared.commit {
		text += " at commit " + p.commit
	}
	if p.platform != shared.platform {
		text += ", with " + p.platform
	}
	return text + ". " + p.remarks
}

// render returns the section's table, and its summary.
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
			row = append(row, omitEqualWorst(t.cell(source, c.source)))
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
	text := report.Table(1, rows...)
	if s.summarize == nil {
		return text, nil
	}
	summary, err := s.summarize(t)
	return fmt.Sprintf("%s\n%s\n", text, wrap(summary)), err
}

// renderWorse returns the table of the worse results of some files. If there are several files, its
// first column links to them.
func renderWorse(files []resultFile) (string, error) {
	rows := [][]string{{"Source", "Scenario and metric", "Reference", "This library"}}
	isShown := map[string]bool{}
	for _, f := range files {
		results, err := f.worseResults()
		if err != nil {
			return "", err
		}
		link := fmt.Sprintf("[%s](../../compare/results/%s)", f.spec.method, f.spec.name)
		for _, r := range results {
			if original, isRepeat := repeatedResults[r.label]; isRepeat && isShown[original] {
				continue
			}
			if slices.Contains(noisyResults, r.label) {
				continue
			}
			isShown[r.label] = true
			rows = append(rows, []string{link, cmp.Or(worseLabels[r.label], r.label), r.reference, r.ours})
			link = ""
		}
	}
	if len(files) > 1 {
		return report.Table(2, rows...), nil
	}
	for i := range rows {
		rows[i] = rows[i][1:]
	}
	return report.Table(1, rows...), nil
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

// wrap wraps each paragraph of a text. Paragraphs are separated by a blank line.
func wrap(text string) string {
	paragraphs := strings.Split(text, "\n\n")
	for i, paragraph := range paragraphs {
		paragraphs[i] = wrapParagraph(paragraph)
	}
	return strings.Join(paragraphs, "\n\n")
}

// wrapParagraph breaks a paragraph into lines of at most proseWidth characters.
func wrapParagraph(paragraph string) string {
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
