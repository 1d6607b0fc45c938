package worse

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Both runs a program with both libraries and a seed.
type Both func(p Program, seed uint64) (ours, theirs Outcome, err error)

// A Finding is a figure of a program that is worse with this library.
type Finding struct {
	Program      Program
	Figure       Figure
	Ours, Theirs []float64 // of each run
}

func (f Finding) String() string {
	return fmt.Sprintf("%s: here %s, v0.7.0 %s", f.Figure.Name, list(f.Ours), list(f.Theirs))
}

func list(values []float64) string {
	texts := make([]string, len(values))
	for i, v := range values {
		texts[i] = fmt.Sprintf("%.4g", v)
	}
	return strings.Join(texts, " ")
}

// repeats is in how many runs in a row this library has to be worse. Two runs agree by chance too often.
const repeats = 3

// Compare returns those figures that are worse in each of the repeated runs. It stops as soon as none is left.
func Compare(p Program, seed uint64, among []Figure, run Both) ([]Finding, error) {
	var found []Finding
	for _, f := range among {
		found = append(found, Finding{Program: p, Figure: f})
	}
	for i := range uint64(repeats) {
		ours, theirs, err := run(p, seed+i)
		if err != nil {
			return nil, err
		}
		ours.Level(theirs)
		found = slices.DeleteFunc(found, func(f Finding) bool { return !f.Figure.Worse(ours, theirs) })
		if len(found) == 0 {
			return nil, nil
		}
		for j := range found {
			f := &found[j]
			f.Ours, f.Theirs = append(f.Ours, ours[f.Figure.Name]), append(f.Theirs, theirs[f.Figure.Name])
		}
	}
	return found, nil
}

// Confirm reports whether a figure is also worse in the mean of many runs. Some are about a single message, and worse in every
// third run by chance.
func Confirm(f Finding, seed uint64, run Both) bool {
	const runs = 4 * repeats
	var sums, counts [2]Outcome
	for i := range sums {
		sums[i], counts[i] = Outcome{}, Outcome{}
	}
	for i := range uint64(runs) {
		ours, theirs, err := run(f.Program, seed+i)
		if err != nil {
			return true // nothing speaks against it
		}
		ours.Level(theirs)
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
	return f.Figure.Worse(sums[0], sums[1])
}

// Seldom reports whether a figure is worse now and then, and hardly ever better. The finding has the runs in which it was worse.
func Seldom(p Program, f Figure, seed uint64, run Both) (Finding, bool) {
	const runs, least, times = 40, 3, 4
	found, better := Finding{Program: p, Figure: f}, 0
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
		if int(runs-1-i)+len(found.Ours) < least+times*better { // it cannot become so
			return found, false
		}
	}
	return found, true
}

// ShrinkSeldom leaves out one setting after the other, as long as [Seldom] finds the figure.
func ShrinkSeldom(f Finding, seed uint64, run Both) Finding {
	for i := len(f.Program) - 1; i >= 0; i-- {
		if shorter, is := Seldom(slices.Delete(slices.Clone(f.Program), i, i+1), f.Figure, seed, run); is {
			f = shorter
		}
	}
	return f
}

// Shrink returns the finding with the fewest settings with which the figure is still worse. It tries each one alone,
// and then leaves out one after the other.
func Shrink(f Finding, seed uint64, run Both) Finding {
	try := func(p Program) bool {
		seed += repeats
		found, err := Compare(p, seed, []Figure{f.Figure}, run)
		if err != nil || len(found) == 0 {
			return false
		}
		f = found[0]
		return true
	}
	if len(f.Program) > 2 {
		for _, setting := range f.Program {
			if try(Program{setting}) {
				break
			}
		}
	}
	for shorter := true; shorter; {
		shorter = false
		for i := len(f.Program) - 1; i >= 0; i-- {
			shorter = try(slices.Delete(slices.Clone(f.Program), i, i+1)) || shorter
		}
	}
	return f
}

// A Difference is known: a figure of the programs with certain settings is worse, by at most so much.
type Difference struct {
	Program Program // a value * stands for any
	Figure  string  // with a * at its end, all that begin so
	Most    float64
	Factor  bool // Most is one, and is written with an x behind it
}

func (d Difference) isAbout(f Figure) bool {
	begin, several := strings.CutSuffix(d.Figure, "*")
	return f.Name == d.Figure || several && strings.HasPrefix(f.Name, begin)
}

// Known are the differences that have a reason.
type Known []Difference

// ReadKnown reads a difference from each line: settings, figure and limit, with a | between them. A # begins a comment.
func ReadKnown(text string) (Known, error) {
	var known Known
	for line := range strings.Lines(text) {
		if line, _, _ = strings.Cut(line, "#"); strings.TrimSpace(line) == "" {
			continue
		}
		parts := strings.Split(line, "|")
		if len(parts) != 3 {
			return nil, fmt.Errorf("worse: %q is not settings | figure | limit", line)
		}
		d := Difference{Figure: strings.TrimSpace(parts[1])}
		if !slices.ContainsFunc(Figures, d.isAbout) {
			return nil, fmt.Errorf("worse: there is no figure %q", d.Figure)
		}
		var badProgram, badLimit error
		d.Program, badProgram = Parse(parts[0])
		limit, factor := strings.CutSuffix(strings.TrimSpace(parts[2]), "x")
		d.Most, badLimit = strconv.ParseFloat(limit, 64)
		d.Factor = factor
		if err := cmp.Or(badProgram, badLimit); err != nil {
			return nil, err
		}
		known = append(known, d)
	}
	return known, nil
}

// FiguresOf returns the figures by which to judge a program. Those that are known to be worse count above their limit.
func (k Known) FiguresOf(p Program) []Figure {
	if p.Get("GossipNodes") == "0" { // either turns gossip off
		p = append(slices.Clone(p), "GossipInterval=0s")
	}
	figures := slices.Clone(Figures)
	for i := range figures {
		for _, d := range k {
			switch f := &figures[i]; {
			case !d.isAbout(*f) || !p.has(d.Program):
			case d.Factor:
				f.Times = max(f.Times, d.Most)
			default:
				f.Floor = max(f.Floor, d.Most)
			}
		}
	}
	return figures
}

// Without leaves settings out of a program until it has all those of none of the others. So a search finds each thing
// once, and other things are not hidden behind it.
func (p Program) Without(others []Program) Program {
	for _, other := range others {
		if p.has(other) {
			last := other[len(other)-1]
			p = slices.DeleteFunc(slices.Clone(p), func(s string) bool { return s == last })
		}
	}
	return p
}
