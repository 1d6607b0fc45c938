package search

// This file compares the activity in a plan of the corpus with the ranges that were recorded for
// it.

import (
	"fmt"
	"hash/fnv"
	"maps"
	"math"
	"slices"
	"strings"
)

// Range is the interval in which a figure normally lies.
type Range struct{ Min, Max float64 }

// side returns -1 for a value below the range, 1 for a value above it, and otherwise 0.
func (r Range) side(value float64) int {
	switch {
	case value < r.Min:
		return -1
	case value > r.Max:
		return 1
	}
	return 0
}

// Ranges holds the ranges of one plan. A figure without an entry is normally zero.
type Ranges map[Metric]Range

// RangeBook holds the ranges of each plan, by the plan's text.
type RangeBook map[string]Ranges

const rangeBookHeader = "# The normal activity in each plan of the corpus. \"make search-record\" updates this file.\n"

// String returns each plan on a line, followed by an indented line for each of its ranges.
func (b RangeBook) String() string {
	var text strings.Builder
	text.WriteString(rangeBookHeader)
	for _, plan := range slices.Sorted(maps.Keys(b)) {
		fmt.Fprintf(&text, "\n%s\n", plan)
		for _, metric := range slices.Sorted(maps.Keys(b[plan])) {
			fmt.Fprintf(&text, "\t%s = %g to %g\n", metric, b[plan][metric].Min, b[plan][metric].Max)
		}
	}
	return text.String()
}

// ParseRangeBook parses the result of [RangeBook.String].
func ParseRangeBook(text string) (RangeBook, error) {
	book := make(RangeBook)
	var current Ranges
	for i, line := range strings.Split(text, "\n") {
		entry, isIndented := strings.CutPrefix(line, "\t")
		switch {
		case line == "" || line[0] == '#':
		case !isIndented:
			current = make(Ranges)
			book[line] = current
		default:
			var r Range
			metric, interval, _ := strings.Cut(entry, " = ")
			if _, err := fmt.Sscanf(interval, "%g to %g", &r.Min, &r.Max); err != nil || current == nil {
				return nil, fmt.Errorf("search: line %d is not a range of a plan: %q", i+1, line)
			}
			current[Metric(metric)] = r
		}
	}
	return book, nil
}

// Seed returns the seed with which a plan of the corpus runs, wherever it stands in the file.
func (p Plan) Seed() uint64 {
	hash := fnv.New32a()
	hash.Write([]byte(p.String()))
	return uint64(hash.Sum32())
}

// sample holds the activity in several runs of a job.
type sample []map[Metric]float64

// metrics returns the figures that have a range, or a value in some run.
func (sa sample) metrics(ranges Ranges) []Metric {
	all := slices.Collect(maps.Keys(ranges))
	for _, run := range sa {
		all = slices.AppendSeq(all, maps.Keys(run))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (sa sample) values(metric Metric) (values []float64) {
	for _, run := range sa {
		values = append(values, run[metric])
	}
	return values
}

// numOutside returns the number of runs on the side of a range that has more of them.
func (sa sample) numOutside(metric Metric, r Range) int {
	bySide := make(map[int]int)
	for _, value := range sa.values(metric) {
		bySide[r.side(value)]++
	}
	return max(bySide[-1], bySide[1])
}

// runForActivity runs a plan once more, adds its violations to outcome, and returns the larger
// sample.
func (e *Examiner) runForActivity(sa sample, plan Plan, seed uint64, outcome Outcome) sample {
	run := e.runSubject(Job{Plan: plan, Seed: seed, MeasuresActivity: true})
	outcome.addViolations(run)
	return append(sa, run.Activity)
}

// ExamineActivity runs a plan a few times. It returns the violations in those runs, including the
// figures that lie outside their ranges.
//
// A figure counts only if it lies on the same side of its range in 12 of at most 16 runs. If the
// library behaves as it did when the range was recorded, the probability of that is at most about
// one in a million.
func (e *Examiner) ExamineActivity(plan Plan, seed uint64, ranges Ranges) []Finding {
	const (
		minRuns = 2
		goal    = 12
	)
	outcome := newOutcome()
	var sa sample
	var deviations []string
	for isUndecided := true; len(deviations) == 0 && (isUndecided || len(sa) < minRuns); {
		sa = e.runForActivity(sa, plan, seed, outcome)
		if outcome.verdict(checkCompletes).Violation != "" {
			break
		}
		isUndecided = false
		for _, metric := range sa.metrics(ranges) {
			r := ranges[metric]
			switch numOutside := sa.numOutside(metric, r); {
			case numOutside >= goal:
				deviations = append(deviations, fmt.Sprintf("%s: %.3g instead of %g to %g", metric, sa.values(metric), r.Min, r.Max))
			case numOutside > 0 && len(sa)-numOutside <= 1+numOutside/3:
				isUndecided = true
			}
		}
	}
	outcome.verdict(checkActivity).Violation = strings.Join(deviations, "\n    ")
	return outcome.findings(plan)
}

// RecordActivity runs a plan many times, and returns its ranges and the violations in those runs.
// It keeps the old ranges that still fit, so that a diff shows what has changed.
func (e *Examiner) RecordActivity(plan Plan, seed uint64, old Ranges) (Ranges, []Finding) {
	const (
		numRuns   = 20
		tolerance = 0.05
	)
	outcome := newOutcome()
	var sa sample
	for range numRuns {
		sa = e.runForActivity(sa, plan, seed, outcome)
	}
	ranges := make(Ranges)
	for _, metric := range sa.metrics(old) {
		values := sa.values(metric)
		r, isRecorded := old[metric]
		if !isRecorded || sa.numOutside(metric, r) > numRuns/5 || slices.Max(values) == 0 {
			r.Min = roundToDigits(slices.Min(values)*(1-tolerance), math.Floor)
			r.Max = roundToDigits(slices.Max(values)*(1+tolerance), math.Ceil)
		}
		if r != (Range{}) {
			ranges[metric] = r
		}
	}
	return ranges, outcome.findings(plan)
}

// roundToDigits rounds a value to three significant digits and at most three decimals.
func roundToDigits(value float64, round func(float64) float64) float64 {
	if value <= 0 {
		return 0
	}
	exponent := max(-3, int(math.Floor(math.Log10(value)))-2)
	if exponent < 0 {
		return round(value*math.Pow10(-exponent)) / math.Pow10(-exponent)
	}
	return round(value/math.Pow10(exponent)) * math.Pow10(exponent)
}
