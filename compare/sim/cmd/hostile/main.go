// Command hostile runs the cases of package hostile with both libraries in turn, and writes the
// results.
//
//	go run ./sim/cmd/hostile -out results           all cases; writes hostile.txt
//	go run ./sim/cmd/hostile -run 'ping' -rounds 1  cases whose name matches
//	go run ./sim/cmd/hostile -ratios                cases that check how CPU time grows
//
// Run it in the compare directory. Without -out it writes the report to standard output. It fails
// if this library exceeds a limit.
package main

import (
	"flag"
	"fmt"
	"log"
	"regexp"
	"runtime/debug"
	"testing"
	"time"

	ourlib "github.com/memberlist/memberlist/compare/internal/node/ours"
	theirlib "github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/sim/hostile"
)

type options struct {
	run    *regexp.Regexp
	ratios bool
	rounds int
	quick  bool
	out    string
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("hostile: ")
	pattern := flag.String("run", "", "run only the cases whose name matches this `regexp`")
	var o options
	flag.BoolVar(&o.ratios, "ratios", false, "run only the cases that measure a ratio of CPU times")
	flag.IntVar(&o.rounds, "rounds", 3, "`number` of rounds for each case")
	flag.BoolVar(&o.quick, "quick", false, "use small inputs, as in the tests")
	report.OutVar(&o.out, "`directory` for hostile.txt")
	flag.Parse()
	o.run = regexp.MustCompile(*pattern)
	// A synctest bubble needs a *testing.T. Outside go test, testing.Main provides one; it does not
	// return.
	act := func(t *testing.T) {
		if err := measure(t, o); err != nil {
			t.Fatal(err)
		}
	}
	testing.Main(func(string, string) (bool, error) { return true, nil },
		[]testing.InternalTest{{Name: "hostile", F: act}}, nil, nil)
}

// measure runs the cases and writes the report.
func measure(t *testing.T, o options) error {
	provenance := report.Provenance("make hostile")
	var results []hostile.Result
	exceeded := 0
	for _, c := range hostile.Cases() {
		if !o.run.MatchString(c.Name) || (o.ratios && c.Unit != hostile.Times) {
			continue
		}
		r := compare(t, c, o)
		if err := c.Check(r.Ours); err != nil {
			log.Print(err)
			exceeded++
		}
		results = append(results, r)
	}
	if err := report.Write(o.out, "hostile.txt", provenance+hostile.Page(results)); err != nil {
		return err
	}
	if exceeded > 0 {
		return fmt.Errorf("%d limits were exceeded", exceeded)
	}
	return nil
}

// compare runs a case with both libraries in turn. It does not repeat a case that is slow or was
// stopped early.
func compare(t *testing.T, c *hostile.Case, o options) hostile.Result {
	var theirs, ours []hostile.Outcome
	for round := range o.rounds {
		start := time.Now()
		theirs = append(theirs, c.Run(t, theirlib.Library{}, o.quick))
		between := time.Now()
		ours = append(ours, c.Run(t, ourlib.Library{}, o.quick))
		log.Printf("%-24s round %d: %5.1f s and %5.1f s", c.Name, round+1, between.Sub(start).Seconds(), time.Since(between).Seconds())
		debug.FreeOSMemory()
		if c.Slow || theirs[round].Stopped {
			break
		}
	}
	return hostile.Result{Case: c, Theirs: hostile.Median(theirs), Ours: hostile.Median(ours)}
}
