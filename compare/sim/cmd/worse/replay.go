package main

// This file implements the -program flag.

import (
	"fmt"
	"slices"
	"sync"

	"github.com/memberlist/memberlist/compare/sim/worse"
)

// replay runs one scenario several times and prints the sorted values of each metric.
func replay(o options) error {
	var (
		mu     sync.Mutex
		pairs  [][2]worse.Outcome // this library's outcome comes first
		failed error
	)
	o.each(o.first, o.times, func(seed uint64, run worse.PairRunner) {
		ours, theirs, err := run(*o.scenario, seed)
		ours.AlignDelays(theirs)
		mu.Lock()
		defer mu.Unlock()
		pairs = append(pairs, [2]worse.Outcome{ours, theirs})
		if err != nil {
			failed = err
		}
	})
	if failed != nil {
		return failed
	}
	for _, f := range worse.Metrics {
		var values [2][]float64
		times := 0
		for _, pair := range pairs {
			for i, outcome := range pair {
				if v, is := outcome[f.Name]; is {
					values[i] = append(values[i], v)
				}
			}
			if f.Worse(pair[0], pair[1]) {
				times++
			}
		}
		if len(values[0])+len(values[1]) == 0 {
			continue
		}
		slices.Sort(values[0])
		slices.Sort(values[1])
		verdict := ""
		if times > 0 {
			verdict = fmt.Sprintf("   worse in %d of %d", times, len(pairs))
		}
		fmt.Printf("%-45s here %6.4v   v0.7.0 %6.4v%s\n", f.Name, values[0], values[1], verdict)
	}
	return nil
}
