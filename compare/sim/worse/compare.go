package worse

// This file compares the libraries over repeated runs, shrinks findings, and applies the known
// differences.

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// PairRunner runs a scenario with both libraries and the same seed.
type PairRunner func(p Scenario, seed uint64) (ours, theirs Outcome, err error)

// A Finding is a metric that is worse with this library in a scenario.
type Finding struct {
	Scenario     Scenario
	Metric       Metric
	Ours, Theirs []float64 // the value in each run
}

func (f Finding) String() string {
	return fmt.Sprintf("%s: here %s, v0.7.0 %s", f.Metric.Name, list(f.Ours), list(f.Theirs))
}

// list formats values with four significant digits, separated by spaces.
func list(values []float64) string {
	texts := make([]string, len(values))
	for i, v := range values {
		texts[i] = fmt.Sprintf("%.4g", v)
	}
	return strings.Join(texts, " ")
}

// repeats is the number of consecutive runs in which this library must be worse. Two runs agree by
// chance too often.
const repeats = 3

// Compare returns the metrics that are worse in every one of the repeated runs. It stops early when
// no candidate remains.
func Compare(p Scenario, seed uint64, among []Metric, run PairRunner) ([]Finding, error) {
	var found []Finding
	for _, f := range among {
		found = append(found, Finding{Scenario: p, Metric: f})
	}
	for i := range uint64(repeats) {
		ours, theirs, err := run(p, seed+i)
		if err != nil {
			return nil, err
		}
		ours.AlignDelays(theirs)
		found = slices.DeleteFunc(found, func(f Finding) bool { return !f.Metric.Worse(ours, theirs) })
		if len(found) == 0 {
			return nil, nil
		}
		for j := range found {
			f := &found[j]
			f.Ours, f.Theirs = append(f.Ours, ours[f.Metric.Name]), append(f.Theirs, theirs[f.Metric.Name])
		}
	}
	return found, nil
}

// Confirm reports whether a metric is also worse in the mean of many runs. Some metrics depend on a
// single message, and are worse by chance in one run out of three.
func Confirm(f Finding, seed uint64, run PairRunner) bool {
	const runs = 4 * repeats
	var sums, counts [2]Outcome
	for i := range sums {
		sums[i], counts[i] = Outcome{}, Outcome{}
	}
	for i := range uint64(runs) {
		ours, theirs, err := run(f.Scenario, seed+i)
		if err != nil {
			return true // a failed run does not refute the finding
		}
		ours.AlignDelays(theirs)
		for side, outcome := range []Outcome{ours, theirs} {
			for name, value := range outcome {
				sums[side][name] += value
				counts[side][name]++
			}
		}
	}
	for side, sum := range sums {
		for name := range sum {
			sum[name] /= counts[side][name]
		}
	}
	return f.Metric.Worse(sums[0], sums[1])
}

// FindRare reports whether a metric is occasionally worse and almost never better. The finding
// holds the runs in which it was worse.
func FindRare(p Scenario, f Metric, seed uint64, run PairRunner) (Finding, bool) {
	const runs, least, times = 40, 3, 4
	found, better := Finding{Scenario: p, Metric: f}, 0
	for i := range uint64(runs) {
		ours, theirs, err := run(p, seed+i)
		switch {
		case err != nil:
			return found, false
		case f.Worse(ours, theirs):
			found.Ours, found.Theirs = append(found.Ours, ours[f.Name]), append(found.Theirs, theirs[f.Name])
		case f.Worse(theirs, ours):
			better++
		}
		if int(runs-1-i)+len(found.Ours) < least+times*better { // the remaining runs cannot suffice
			return found, false
		}
	}
	return found, true
}

// ShrinkRare removes one setting at a time for as long as [FindRare] still reports the metric.
func ShrinkRare(f Finding, seed uint64, run PairRunner) Finding {
	for i := len(f.Scenario) - 1; i >= 0; i-- {
		if shorter, is := FindRare(slices.Delete(slices.Clone(f.Scenario), i, i+1), f.Metric, seed, run); is {
			f = shorter
		}
	}
	return f
}

// Shrink returns the finding with the fewest settings for which the metric is still worse. It first
// tries each setting alone, and then removes one setting at a time.
func Shrink(f Finding, seed uint64, run PairRunner) Finding {
	try := func(p Scenario) bool {
		seed += repeats
		found, err := Compare(p, seed, []Metric{f.Metric}, run)
		if err != nil || len(found) == 0 {
			return false
		}
		f = found[0]
		return true
	}
	if len(f.Scenario) > 2 {
		for _, setting := range f.Scenario {
			if try(Scenario{setting}) {
				break
			}
		}
	}
	for shorter := true; shorter; {
		shorter = false
		for i := len(f.Scenario) - 1; i >= 0; i-- {
			shorter = try(slices.Delete(slices.Clone(f.Scenario), i, i+1)) || shorter
		}
	}
	return f
}

// A Difference is a known regression: in scenarios with certain settings, a metric is worse by up
// to a limit.
type Difference struct {
	Scenario Scenario // the value * matches any value
	Metric   string   // a trailing * matches all metrics with that prefix
	Limit    float64
	Factor   bool // Limit is a ratio, written with the suffix x
}

func (d Difference) matches(f Metric) bool {
	begin, several := strings.CutSuffix(d.Metric, "*")
	return f.Name == d.Metric || several && strings.HasPrefix(f.Name, begin)
}

// KnownDifferences are the differences that have an accepted reason.
type KnownDifferences []Difference

// ReadKnown parses one difference per line, in the form "settings | metric | limit". A # starts a
// comment.
func ReadKnown(text string) (KnownDifferences, error) {
	var known KnownDifferences
	for line := range strings.Lines(text) {
		if line, _, _ = strings.Cut(line, "#"); strings.TrimSpace(line) == "" {
			continue
		}
		parts := strings.Split(line, "|")
		if len(parts) != 3 {
			return nil, fmt.Errorf("worse: %q is not settings | metric | limit", line)
		}
		d := Difference{Metric: strings.TrimSpace(parts[1])}
		if !slices.ContainsFunc(Metrics, d.matches) {
			return nil, fmt.Errorf("worse: unknown metric %q", d.Metric)
		}
		var badScenario, badLimit error
		d.Scenario, badScenario = Parse(parts[0])
		limit, factor := strings.CutSuffix(strings.TrimSpace(parts[2]), "x")
		d.Limit, badLimit = strconv.ParseFloat(limit, 64)
		d.Factor = factor
		if err := cmp.Or(badScenario, badLimit); err != nil {
			return nil, err
		}
		known = append(known, d)
	}
	return known, nil
}

// MetricsOf returns the metrics by which to judge a scenario. A metric with a known difference
// counts only beyond that difference's limit.
func (k KnownDifferences) MetricsOf(p Scenario) []Metric {
	if p.Get("GossipNodes") == "0" { // both settings turn gossip off
		p = append(slices.Clone(p), "GossipInterval=0s")
	}
	metrics := slices.Clone(Metrics)
	for i := range metrics {
		for _, d := range k {
			switch f := &metrics[i]; {
			case !d.matches(*f) || !p.has(d.Scenario):
			case d.Factor:
				f.MinRatio = max(f.MinRatio, d.Limit)
			default:
				f.MinDiff = max(f.MinDiff, d.Limit)
			}
		}
	}
	return metrics
}

// Without removes settings from a scenario until it no longer contains all the settings of any of
// the others. A search therefore reports each finding once, and known findings do not mask new
// ones.
func (p Scenario) Without(others []Scenario) Scenario {
	for _, other := range others {
		if p.has(other) {
			last := other[len(other)-1]
			p = slices.DeleteFunc(slices.Clone(p), func(s string) bool { return s == last })
		}
	}
	return p
}
