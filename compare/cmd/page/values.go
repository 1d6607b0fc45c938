package main

// This file converts between the cells of the results and numbers that can be compared.

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// units holds the factor from each unit to seconds, bytes or a plain number.
var units = map[string]float64{
	"": 1, "%": 1,
	"ns": 1e-9, "µs": 1e-6, "ms": 1e-3, "s": 1, "min": 60, "h": 3600,
	"B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30,
	"B/s": 1, "KiB/s": 1 << 10, "MiB/s": 1 << 20,
}

const numberPattern = `(never|-?[0-9.]+(?:e[-+][0-9]+)?)`

var (
	// amountPattern matches a median, the worst run if that differs, and a unit.
	amountPattern = regexp.MustCompile(`^×?` + numberPattern + `(?: \(` + numberPattern + `\))?(?: (\S+))?$`)

	// worstPattern matches the worst run within an amount.
	worstPattern = regexp.MustCompile(` \(` + numberPattern + `\)`)

	// stoppedPattern matches the amount at which an experiment was stopped.
	stoppedPattern = regexp.MustCompile(`^(> .+, stopped|over .+)$`)

	// runsPattern matches a list with one amount for each run.
	runsPattern = regexp.MustCompile(`^[^,]+(, (over )?[0-9][^,]*)+$`)

	// The patterns of the notes in hostile.txt, which follow an amount and a semicolon.
	successNote = regexp.MustCompile(`^(|acked|relayed)$`)
	failureNote = regexp.MustCompile(`^(no ack|not relayed|error: .*)$`)
	costNote    = regexp.MustCompile(`^(?:then |for )?` + numberPattern + `(?: s| packets, ×\S+)?$`)
	shareNote   = regexp.MustCompile(`^([0-9]+) of ([0-9]+)(?: arrived)?$`)
)

// noResult is the cell of an experiment that failed or did not run.
const noResult = "–"

// isMissing reports whether a cell says that there is no result.
func isMissing(cell string) bool { return cell == "" || cell == noResult || cell == "left out" }

// parseCell returns the numbers in a cell: the median and the worst run of each amount, and the cost
// that its note expresses. The cells of one column therefore yield the same number of values.
func parseCell(cell string) ([]float64, error) {
	amounts, note, _ := strings.Cut(cell, "; ")
	var values []float64
	for amount := range strings.SplitSeq(amounts, " → ") {
		median, worst, err := parseAmount(amount)
		if err != nil {
			return nil, err
		}
		values = append(values, median, worst)
	}
	noteCost, err := parseNote(note)
	return append(values, noteCost), err
}

// parseAmount returns the median and the worst run. An amount without a known end is infinite.
func parseAmount(text string) (median, worst float64, err error) {
	if runsPattern.MatchString(text) {
		return parseRuns(text)
	}
	if stoppedPattern.MatchString(text) {
		return math.Inf(1), math.Inf(1), nil
	}
	m := amountPattern.FindStringSubmatch(text)
	if m == nil {
		return 0, 0, fmt.Errorf("unknown value %q; describe it in values.go", text)
	}
	factor, isKnown := units[m[3]]
	if !isKnown {
		return 0, 0, fmt.Errorf("unknown unit in %q; describe it in values.go", text)
	}
	if median, err = parseNumber(m[1]); err != nil || m[2] == "" {
		return median * factor, median * factor, err
	}
	worst, err = parseNumber(m[2])
	return median * factor, worst * factor, err
}

// parseRuns returns the median and the highest of the amounts in a list.
func parseRuns(list string) (median, worst float64, err error) {
	var values []float64
	for amount := range strings.SplitSeq(list, ", ") {
		value, _, err := parseAmount(amount)
		if err != nil {
			return 0, 0, err
		}
		values = append(values, value)
	}
	return report.Quantile(values, 0.5), report.Quantile(values, 1), nil
}

func parseNumber(text string) (float64, error) {
	if text == "never" {
		return math.Inf(1), nil
	}
	return strconv.ParseFloat(text, 64)
}

// summarizeRuns returns the cell for a list of values: their median, followed by the worst value in
// parentheses if that differs.
func summarizeRuns(list string) (string, error) {
	var values []float64
	for text := range strings.FieldsSeq(list) {
		value, err := parseNumber(text)
		if err != nil {
			return "", err
		}
		values = append(values, value)
	}
	median := report.Number(report.Quantile(values, 0.5))
	worst := report.Number(report.Quantile(values, 1))
	if worst == median {
		return median, nil
	}
	return fmt.Sprintf("%s (%s)", median, worst), nil
}

// omitEqualWorst removes the worst run from a cell if rounding has made it equal to the median.
func omitEqualWorst(cell string) string {
	median, worst, err := parseAmount(cell)
	if err != nil || median != worst {
		return cell
	}
	return worstPattern.ReplaceAllString(cell, "")
}

// parseNote returns the cost that a note expresses, which is 0 for a complete success.
func parseNote(note string) (float64, error) {
	if successNote.MatchString(note) {
		return 0, nil
	}
	if failureNote.MatchString(note) {
		return 1, nil
	}
	if m := costNote.FindStringSubmatch(note); m != nil {
		return parseNumber(m[1])
	}
	if m := shareNote.FindStringSubmatch(note); m != nil {
		succeeded, _ := strconv.ParseFloat(m[1], 64)
		total, _ := strconv.ParseFloat(m[2], 64)
		return total - succeeded, nil
	}
	return 0, fmt.Errorf("unknown note %q; describe it in values.go", note)
}
