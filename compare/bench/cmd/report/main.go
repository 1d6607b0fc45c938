// Report runs the benchmarks of compare/bench for this library and for hashicorp/memberlist in
// turn, and writes the results side by side.
//
//	go run ./bench/cmd/report -quick                      all benchmarks, some minutes, less exact
//	go run ./bench/cmd/report -full -out results          all benchmarks; writes the results
//	go run ./bench/cmd/report -run 'Queue'                only benchmarks whose name matches
//	go run ./bench/cmd/report -ref 8fe12fc -rounds 9      compares with a commit of this library
//	go run ./bench/cmd/report -idle 30s -rounds 4         measures idle clusters instead
//	go run ./bench/cmd/report -against results/performance.json   fails if a row got worse
//	go run ./bench/cmd/report -run 'PingIn' -profile dir  writes profiles of this library
//
// Run it in the module compare/. Without -out it writes the page to the standard output.
// Nothing else should run on the machine at the same time.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"regexp"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
)

type options struct {
	full    bool
	rounds  int
	time    string // for a benchmark in a round
	run     string
	out     string
	profile string
	against string
	ref     string
	idle    time.Duration // of a round; 0 runs the benchmarks instead
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("report: ")
	o := options{time: "100ms"}
	flag.Bool("quick", true, "three short rounds (the default)")
	flag.BoolVar(&o.full, "full", false, "seven longer rounds")
	flag.StringVar(&o.run, "run", "", "only rows whose benchmark or description matches this `regexp`")
	report.OutVar(&o.out, "`directory` for performance.txt and performance.json")
	flag.StringVar(&o.profile, "profile", "", "do not compare, but write profiles of this library to `directory`")
	flag.StringVar(&o.against, "against", "", "report the rows that cost over 10 % more, as a ratio to memberlist, than in this performance.json `file`")
	flag.StringVar(&o.ref, "ref", "", "compare with this `commit` of this library instead of hashicorp/memberlist")
	flag.IntVar(&o.rounds, "rounds", 0, "`number` of rounds, instead of three or seven")
	flag.DurationVar(&o.idle, "idle", 0, "measure idle clusters in rounds of this `duration`, and write idle.txt")
	flag.Parse()
	if o.rounds < 0 || o.idle < 0 || flag.NArg() > 0 {
		log.Fatal("-rounds and -idle must not be negative, and there are no arguments besides flags")
	}
	if o.ref != "" && (o.out != "" || o.against != "") {
		log.Fatal("-ref cannot be combined with -out or -against: recorded results are relative to hashicorp/memberlist")
	}
	if o.full {
		o.rounds, o.time = cmp.Or(o.rounds, 7), "500ms"
	}
	o.rounds = cmp.Or(o.rounds, 3)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := measure(ctx, o); err != nil {
		log.Fatal(err)
	}
}

func measure(ctx context.Context, o options) error {
	dir, err := os.MkdirTemp("", "bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	libraries := []library{hashicorp}
	if o.ref != "" {
		commit, err := checkOut(ctx, o.ref, dir)
		if err != nil {
			return err
		}
		libraries = append(libraries, commit)
	}
	if o.idle > 0 {
		return measureIdle(ctx, o, dir, append(libraries, workingTree))
	}
	return runBenchmarks(ctx, o, dir, libraries[len(libraries)-1])
}

// runBenchmarks compares the working tree with the reference.
func runBenchmarks(ctx context.Context, o options, dir string, reference library) error {
	selected, err := selectRows(o.run)
	if err != nil {
		return err
	}
	r := &runner{dir: dir, time: o.time, ref: o.ref, samples: map[sampleKey][]float64{}}
	if err := r.build(ctx, reference); err != nil {
		return err
	}
	if o.profile != "" {
		return r.profile(ctx, o.profile, selected)
	}
	if err := r.runRounds(ctx, o.rounds, selected, !o.full && o.ref == ""); err != nil {
		return err
	}
	command := "make bench-quick"
	if o.ref != "" {
		command = "make bench-against REF=" + o.ref
	} else if o.full {
		command = "make bench-compare"
	}
	page := fmt.Sprintf("%s\nMedians of %d rounds of %s, in which the libraries take turns.\n\n", report.Provenance(command), o.rounds, o.time)
	if err := report.Write(o.out, "performance.txt", page+r.table(selected)); err != nil {
		return err
	}
	if o.out != "" {
		if err := report.Write(o.out, "performance.json", r.record(selected)); err != nil {
			return err
		}
	}
	if o.against == "" {
		return nil
	}
	return r.checkRecord(ctx, o, selected)
}

// selectRows returns the rows that match.
func selectRows(pattern string) ([]row, error) {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, err
	}
	var selected []row
	for _, r := range rows {
		if re.MatchString(r.bench) || re.MatchString(r.label) {
			selected = append(selected, r)
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("nothing matches %q", pattern)
	}
	return selected, nil
}
