package main

// This file finds the recorded results in which this library is worse than its reference.

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// maxRatio is the factor by which a result may be worse than its reference without being listed.
// The last digit keeps a difference of exactly 10% from being listed because of rounding.
const maxRatio = 1.100000001

// worseResult is a result that is worse than its reference, or a failure.
type worseResult struct {
	label           string
	reference, ours string // the cells as recorded; a failure has no reference
}

// worseResults returns the worse results of a file, in its order.
func (f resultFile) worseResults() ([]worseResult, error) {
	var all []worseResult
	for _, t := range f.tables {
		for _, row := range t.rows {
			if len(f.worsePlans) > 0 && strings.HasPrefix(t.label(row), worsePlansRow) {
				continue // the row only counts the plans that follow
			}
			found, err := t.worseResults(row)
			if err != nil {
				return nil, fmt.Errorf("%s: row %q: %w", f.spec.name, t.label(row), err)
			}
			all = append(all, found...)
		}
	}
	for _, line := range f.worsePlans {
		result, err := parseWorsePlan(line)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.spec.name, err)
		}
		all = append(all, result)
	}
	for _, line := range f.failures {
		all = append(all, worseResult{label: strings.ReplaceAll(line, "|", "/"), ours: "failed"})
	}
	return all, nil
}

// worsePlanParts matches a plan's name, the metric, its values in the runs of this library and of
// the reference, and the name of the reference.
var worsePlanParts = regexp.MustCompile(`^- (.+) is worse in (.+): \[(.+)\], but \[(.+)\] with (.+)$`)

// parseWorsePlan returns the result that a line about a worse plan reports.
func parseWorsePlan(line string) (worseResult, error) {
	m := worsePlanParts.FindStringSubmatch(line)
	if m == nil {
		return worseResult{}, fmt.Errorf("unknown line %q; describe it in worse.go", line)
	}
	ours, err := summarizeRuns(m[3])
	if err != nil {
		return worseResult{}, err
	}
	reference, err := summarizeRuns(m[4])
	label := fmt.Sprintf("%s, compared with %s: %s", m[1], m[5], m[2])
	return worseResult{label, reference, ours}, err
}

// worseResults returns the worse results of one row.
func (t table) worseResults(row []string) ([]worseResult, error) {
	referenceRow, err := t.referenceRow(row)
	if err != nil || referenceRow == nil {
		return nil, err
	}
	var found []worseResult
	for _, c := range t.spec.comparisons {
		reference := t.cell(referenceRow, c.reference)
		ours := t.cell(row, c.ours)
		if c.reference == c.ours && !t.spec.hasRowPerLibrary && ours != "" {
			var isPair bool
			if reference, ours, isPair = strings.Cut(ours, " → "); !isPair {
				return nil, fmt.Errorf("%q does not have the form reference → this library", reference)
			}
		}
		metric := c.name
		if metric == "" && t.spec.metric != "" {
			metric = t.cell(row, t.spec.metric)
		}
		isWorse, err := c.direction.isWorse(cmp.Or(metric, t.label(row)), reference, ours)
		if err != nil {
			return nil, err
		}
		if column, ok := t.spec.secondReferences[c.reference]; ok && !isMissing(t.cell(row, column)) {
			second := t.cell(row, column)
			isWorseThanSecond, err := c.direction.isWorse(metric, second, ours)
			if err != nil {
				return nil, err
			}
			isWorse = isWorse || isWorseThanSecond
			reference += " / " + second
		}
		if isWorse {
			found = append(found, worseResult{strings.TrimSuffix(t.label(row)+": "+metric, ": "), reference, ours})
		}
	}
	for _, column := range t.spec.failures {
		if cell := t.cell(row, column); cell != "" && cell != "0" {
			found = append(found, worseResult{label: t.label(row) + ": " + strings.ToLower(column), ours: cell})
		}
	}
	return found, nil
}

var thisLibrary = regexp.MustCompile(`[Tt]his library`)

// referenceRow returns the row that holds the reference for a row's results. It returns nil if the
// row does not hold results of this library.
func (t table) referenceRow(row []string) ([]string, error) {
	if !t.spec.hasRowPerLibrary {
		return row, nil
	}
	label := t.label(row)
	if !thisLibrary.MatchString(label) {
		isNamed := func(implementation string) bool { return strings.Contains(label, implementation) }
		if isNamed("v0.7.0") || slices.ContainsFunc(t.spec.alternatives, isNamed) {
			return nil, nil
		}
		return nil, fmt.Errorf("unknown implementation in %q; describe it in files.go", label)
	}
	referenceLabel := thisLibrary.ReplaceAllString(label, "v0.7.0")
	i := slices.IndexFunc(t.rows, func(other []string) bool { return t.label(other) == referenceLabel })
	if i < 0 {
		return nil, fmt.Errorf("the reference row %q is missing", referenceLabel)
	}
	return t.rows[i], nil
}

// isWorse reports whether any number in the cell ours is worse than its counterpart by more than
// maxRatio. A missing result is worse than any reference, and "never" is bad even without one.
func (d direction) isWorse(metric, reference, ours string) (bool, error) {
	if isMissing(reference) {
		return strings.Contains(ours, "never"), nil
	}
	isLessBetter := d.less != nil && d.less.MatchString(metric)
	isMoreBetter := d.more != nil && d.more.MatchString(metric)
	if isLessBetter == isMoreBetter {
		return false, fmt.Errorf("unknown metric %q; say in files.go whether less or more is better", metric)
	}
	if isMissing(ours) {
		return true, nil
	}
	referenceValues, err := parseCell(reference)
	if err != nil {
		return false, err
	}
	ourValues, err := parseCell(ours)
	if err != nil {
		return false, err
	}
	if len(ourValues) != len(referenceValues) {
		return false, fmt.Errorf("cannot compare %q with %q", ours, reference)
	}
	for i, our := range ourValues {
		if isLessBetter && exceeds(our, referenceValues[i]) {
			return true, nil
		}
		if isMoreBetter && exceeds(referenceValues[i], our) {
			return true, nil
		}
	}
	return false, nil
}

// exceeds reports whether a is more than maxRatio times b, or is greater than a negative b.
func exceeds(a, b float64) bool { return a > b && a > b*maxRatio }
