package main

// This file reads the results files, and checks them against their descriptions.

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// resultFile is the content of a results file.
type resultFile struct {
	spec fileSpec
	provenance
	tables     []table
	failures   []string // the lines that match failureLine
	worsePlans []string // the lines that match worsePlanLine
}

// provenance is the first line of a results file.
type provenance struct {
	command, commit string
	platform        string // the Go version and the machine
	remarks         string // further sentences, such as the number of runs
}

// table is a Markdown table of a results file.
type table struct {
	spec   tableSpec
	header []string
	rows   [][]string
}

// cell returns a row's cell in the named column, which must exist.
func (t table) cell(row []string, column string) string { return row[slices.Index(t.header, column)] }

// label returns the name of a row.
func (t table) label(row []string) string {
	var parts []string
	for _, column := range t.spec.labels {
		parts = append(parts, t.cell(row, column))
	}
	return strings.Join(parts, ", ")
}

// readResults reads the files that specs describe, in that order. It returns an error if the
// directory holds another result.
func readResults(dir fs.FS, specs []fileSpec) ([]resultFile, error) {
	entries, err := fs.ReadDir(dir, ".")
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		name := entry.Name()
		isDescribed := slices.ContainsFunc(specs, func(spec fileSpec) bool { return spec.name == name })
		if !isDescribed && name != baselineFile && !slices.Contains(outcomeFiles, name) {
			return nil, fmt.Errorf("unknown results file %s; describe it in files.go", name)
		}
	}
	var files []resultFile
	for _, spec := range specs {
		text, err := fs.ReadFile(dir, spec.name)
		if err != nil {
			return nil, err
		}
		file, err := parseFile(string(text), spec)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", spec.name, err)
		}
		files = append(files, file)
	}
	return files, nil
}

// provenanceLine matches the line that report.Provenance returns, and any sentences after it.
var provenanceLine = regexp.MustCompile("^Made by `(.+?)` on \\S+ at commit (\\w+), with (Go \\S+) and .+? (on .+? cores, \\w+/\\w+)\\. ?(.*)")

func parseFile(text string, spec fileSpec) (resultFile, error) {
	m := provenanceLine.FindStringSubmatch(text)
	if m == nil {
		return resultFile{}, errors.New("the first line does not name the command, the commit and the machine")
	}
	file := resultFile{
		spec:       spec,
		provenance: provenance{command: m[1], commit: m[2], platform: m[3] + " " + m[4], remarks: m[5]},
		tables:     parseTables(text),
	}
	if len(file.tables) != len(spec.tables) {
		return resultFile{}, fmt.Errorf("found %d tables, but files.go describes %d", len(file.tables), len(spec.tables))
	}
	for i := range file.tables {
		file.tables[i].spec = spec.tables[i]
		if err := file.tables[i].checkColumns(); err != nil {
			return resultFile{}, fmt.Errorf("table %d: %w", i+1, err)
		}
	}
	for line := range strings.Lines(text) {
		if failureLine.MatchString(line) {
			file.failures = append(file.failures, strings.TrimSpace(strings.TrimPrefix(line, "- ")))
		}
		if worsePlanLine.MatchString(line) {
			file.worsePlans = append(file.worsePlans, strings.TrimSpace(line))
		}
	}
	return file, nil
}

// parseTables returns the Markdown tables in text. A table begins with the line above its rule.
func parseTables(text string) (tables []table) {
	lines := strings.Split(text, "\n")
	isRule := func(i int) bool { return i < len(lines) && strings.HasPrefix(lines[i], "|--") }
	for i, line := range lines {
		switch {
		case !strings.HasPrefix(strings.TrimSpace(line), "|") || isRule(i):
		case isRule(i+1) || len(tables) == 0:
			tables = append(tables, table{header: splitRow(line)})
		default:
			last := &tables[len(tables)-1]
			last.rows = append(last.rows, splitRow(line))
		}
	}
	return tables
}

// splitRow returns the cells of a line of a Markdown table.
func splitRow(line string) []string {
	line = strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(line), "|"), "|")
	cells := strings.Split(line, "|")
	for i := range cells {
		cells[i] = strings.TrimSpace(cells[i])
	}
	return cells
}

// checkColumns returns an error unless the table has exactly the columns of its description.
func (t table) checkColumns() error {
	described := slices.Concat(t.spec.labels, t.spec.failures, t.spec.context)
	described = slices.AppendSeq(described, maps.Values(t.spec.secondReferences))
	if t.spec.metric != "" {
		described = append(described, t.spec.metric)
	}
	for _, c := range t.spec.comparisons {
		described = append(described, c.reference, c.ours)
	}
	for i, column := range t.header {
		if !slices.Contains(described, column) {
			return fmt.Errorf("unknown column %q; describe it in files.go", column)
		}
		if slices.Index(t.header, column) != i {
			return fmt.Errorf("column %q appears twice", column)
		}
	}
	for _, column := range described {
		if !slices.Contains(t.header, column) {
			return fmt.Errorf("column %q is missing", column)
		}
	}
	for _, row := range t.rows {
		if len(row) != len(t.header) {
			return fmt.Errorf("row %q has %d cells instead of %d", row[0], len(row), len(t.header))
		}
	}
	return nil
}
