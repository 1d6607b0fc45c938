package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/sim/worse"
)

// hunter has what a search has found.
type hunter struct {
	mu       sync.Mutex
	known    worse.Known
	found    []worse.Program
	ordinary []string // those that are worse with the ordinary program, and so with many others
	tried    int
	findings int
}

// manyPrograms are more than any search can try.
const manyPrograms = 1_000_000

func hunt(o options) error {
	known, err := readKnown(o.known)
	if err != nil {
		return err
	}
	h := &hunter{known: known}
	var singles []worse.Program
	if o.first == 0 {
		singles = worse.Singles()
	}
	began := time.Now()
	o.each(o.first, manyPrograms, func(seed uint64, run worse.Both) {
		switch {
		case time.Since(began) >= o.span:
		case seed < uint64(len(singles)):
			h.try(singles[seed], seed, run)
		default:
			h.try(worse.Draw(seed), seed, run)
		}
	})
	fmt.Printf("%d programs in %s\n", h.tried, time.Since(began).Round(time.Second))
	if h.findings > 0 {
		return fmt.Errorf("%d of them are better off with v0.7.0", h.findings)
	}
	return nil
}

func readKnown(file string) (worse.Known, error) {
	if file == "" {
		return nil, nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return worse.ReadKnown(string(text))
}

// try runs a program, and reports it if a figure is worse.
func (h *hunter) try(p worse.Program, seed uint64, run worse.Both) {
	h.mu.Lock()
	h.tried++
	p = p.Without(h.found)
	figures := slices.DeleteFunc(h.known.FiguresOf(p), func(f worse.Figure) bool { return slices.Contains(h.ordinary, f.Name) })
	h.mu.Unlock()
	seed *= 1000            // the seeds of the runs
	var harm []worse.Figure // that was done in one of the runs
	found, err := worse.Compare(p, seed, figures, func(p worse.Program, seed uint64) (ours, theirs worse.Outcome, err error) {
		ours, theirs, err = run(p, seed)
		for _, f := range figures {
			if f.Harm && f.Worse(ours, theirs) {
				harm = append(harm, f)
			}
		}
		return ours, theirs, err
	})
	if errors.Is(err, errTheirs) {
		fmt.Printf("'%s' cannot be compared: it does not end with v0.7.0\n", p)
		return
	}
	if err != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.findings++
		fmt.Printf("'%s' does not end: %.500v\n", p, err)
		return
	}
	if len(found) == 0 && len(harm) > 0 {
		if f, is := worse.Seldom(p, harm[0], seed+100, run); is {
			h.reportSeldom(worse.ShrinkSeldom(f, seed+200, run), seed+300, run)
		}
	}
	for len(found) > 0 {
		explained := h.report(worse.Shrink(found[0], seed+500, run), seed+900, run)
		found = slices.DeleteFunc(found[1:], func(f worse.Finding) bool { return slices.Contains(explained, f.Figure.Name) })
	}
}

// report runs a program again, prints it with all figures that are worse, and returns those. A search tries so much that three
// runs agree by chance now and then, so the figure has to be worse in six, and in the mean of twelve more.
func (h *hunter) report(f worse.Finding, seed uint64, run worse.Both) (figures []string) {
	if again, err := worse.Compare(f.Program, seed+50, []worse.Figure{f.Figure}, run); err != nil || len(again) == 0 {
		return nil
	}
	all, _ := worse.Compare(f.Program, seed, h.known.FiguresOf(f.Program), run)
	for _, f := range all {
		figures = append(figures, f.Figure.Name)
	}
	if !slices.Contains(figures, f.Figure.Name) || !worse.Confirm(f, seed+60, run) {
		return nil // it was worse by chance
	}
	h.print(all, "")
	return figures
}

// reportSeldom prints a figure that is worse in few runs, if that is so with other seeds too.
func (h *hunter) reportSeldom(f worse.Finding, seed uint64, run worse.Both) {
	if again, is := worse.Seldom(f.Program, f.Figure, seed, run); is {
		h.print([]worse.Finding{again}, " -times 40")
	}
}

// print prints the findings of one program, unless another worker was faster.
func (h *hunter) print(all []worse.Finding, flags string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	program := all[0].Program
	if slices.ContainsFunc(h.found, func(p worse.Program) bool { return slices.Equal(p, program) }) {
		return
	}
	if len(program) > 0 {
		h.found = append(h.found, program)
	}
	h.findings++
	fmt.Printf("%s: go run ./sim/cmd/worse%s -program '%s'\n", time.Now().Format(time.TimeOnly), flags, program)
	for _, f := range all {
		if len(program) == 0 {
			h.ordinary = append(h.ordinary, f.Figure.Name)
		}
		fmt.Println("    " + f.String())
	}
}
