// Command search looks for violations of the library's guarantees in random plans. See package
// search.
//
//	go run ./sim/cmd/search -n 1000
//	go run ./sim/cmd/search -n 0 -corpus sim/search/corpus.txt
//	go run ./sim/cmd/search -plan 'Nodes=3 MessageInterval=50ms; outage For=2.5s' -log /tmp/search.log
//
// The first form examines the plans of consecutive seeds, shrinks those that fail, and prints how
// often each check could have failed. The second form examines the plans of a corpus. The third
// form replays a plan, and prints its verdicts and metrics.
//
// The exit status is 1 if a check is violated, if a plan of the corpus is worse than with another
// version, or if a check could have failed in too few plans. A random plan that is worse than with
// another version is only reported.
//
// With -recur, a violation that may be due to chance has to recur in replays. If -against includes
// the baseline commit, as it does by default, a random plan that violates a check is also replayed
// with that commit. A violation that the baseline has about as often is reported on a line that
// begins with KNOWN LIMIT, and does not affect the exit status.
package main

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist/compare/internal/checkout"
	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/worker"
	"github.com/memberlist/memberlist/compare/sim/search"
)

// options are the values of the flags.
type options struct {
	first, numPlans uint64
	isFixedSeries   bool
	duration        time.Duration
	corpus          string
	only            []string
	shrinkTimeout   time.Duration
	mustRecur       bool
	failsFast       bool
	out             string

	plan    *search.Plan
	seed    uint64
	numRuns int
	log     string

	subject    search.Version
	baselines  []search.Version
	numWorkers int
	runTimeout time.Duration
	isWorker   bool

	executable string // of the workers
}

func main() {
	o := parseFlags()
	if o.isWorker {
		work(o.log)
		return
	}
	if err := o.run(); err != nil {
		fmt.Fprintln(os.Stderr, "search:", err)
		os.Exit(1)
	}
}

func parseFlags() *options {
	o := &options{subject: search.Current, baselines: []search.Version{search.Reference, search.Released}}
	flag.Uint64Var(&o.first, "first", 1, "the first `seed`")
	flag.Uint64Var(&o.numPlans, "n", 200, "`number` of seeds")
	flag.BoolVar(&o.isFixedSeries, "fixed", false, "the seeds are the same in every search, so do not allow for chance\n"+
		"if a check could fail in too few plans")
	flag.DurationVar(&o.duration, "for", 0, "do not start a plan after this `time`")
	flag.StringVar(&o.corpus, "corpus", "", "first examine the plans in this `file`, one per line")
	flag.Func("only", "examine only the plans whose text contains all of these `words`", func(text string) error {
		o.only = strings.Fields(text)
		return nil
	})
	flag.DurationVar(&o.shrinkTimeout, "shrink", time.Minute, "`time` for shrinking the first violation of each kind")
	flag.BoolVar(&o.mustRecur, "recur", false, "fail for a violation of a time bound or of accuracy only if it recurs,\n"+
		"and do not fail for a violation in a random plan that the baseline commit has too, if -against includes it")
	flag.BoolVar(&o.failsFast, "failfast", false, "stop at the first failure")
	report.OutVar(&o.out, "write the summary to this `directory`")

	flag.Func("plan", "replay this `plan` instead of searching", func(text string) error {
		plan, err := search.Parse(text)
		o.plan = &plan
		return err
	})
	flag.Func("line", "like -plan, but for a `line` of the corpus, with its expectations", func(text string) error {
		plan, err := search.ParseCorpusLine(text)
		o.plan = &plan
		return err
	})
	flag.Uint64Var(&o.seed, "seed", 0, "with -plan: the `seed` of the network and the timing (default: another in each run)")
	flag.IntVar(&o.numRuns, "times", 10, "with -plan: `number` of runs")
	flag.StringVar(&o.log, "log", "", "with -plan: write the log of the first run that fails, or of the last run, to this `file`")

	flag.Func("subject", "the `version` to examine: current or released (default current)", func(text string) error {
		versions, err := parseVersions(text, search.Current, search.Released)
		if err == nil && len(versions) != 1 {
			err = fmt.Errorf("%q is not one version", text)
		}
		if err == nil {
			o.subject = versions[0]
		}
		return err
	})
	flag.Func("against", "the `versions` to compare with, or none (default v0.7.0,released)", func(text string) (err error) {
		o.baselines, err = parseVersions(text, search.Reference, search.Released)
		return err
	})
	flag.IntVar(&o.numWorkers, "workers", runtime.NumCPU(), "`number` of worker processes")
	flag.DurationVar(&o.runTimeout, "limit", 5*time.Minute, "maximum real `time` for a single run")
	flag.BoolVar(&o.isWorker, "worker", false, "run as a worker process (internal)")
	flag.Parse()
	o.baselines = slices.DeleteFunc(o.baselines, func(v search.Version) bool { return v == o.subject })
	return o
}

// parseVersions parses a list of allowed versions, or the word none.
func parseVersions(text string, allowed ...search.Version) (versions []search.Version, err error) {
	if text == "none" {
		return nil, nil
	}
	for name := range strings.SplitSeq(text, ",") {
		if !slices.Contains(allowed, search.Version(name)) {
			return nil, fmt.Errorf("unknown version %q; use one of %v", name, allowed)
		}
		versions = append(versions, search.Version(name))
	}
	return versions, nil
}

// run builds the workers, which also contain the baseline commit, and searches or replays.
func (o *options) run() error {
	dir, err := os.MkdirTemp("", "search-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	o.executable, err = checkout.BuildWithRelease("./sim/cmd/search", checkout.LatestRelease, dir)
	if err != nil {
		return err
	}
	if o.plan != nil {
		return o.replay()
	}
	return o.search()
}

// newExaminer returns an examiner that has a worker process of its own, and the function that stops
// the process. The worker logs its runs to the file log, unless that is empty.
func (o *options) newExaminer(log string) (e *search.Examiner, stop func()) {
	w := &worker.Worker{Path: o.executable, Args: []string{"-worker", "-log", log}, Limit: o.runTimeout}
	run := func(j search.Job) (outcome search.Outcome, err error) {
		err = w.Do(j, &outcome)
		return outcome, err
	}
	return &search.Examiner{Subject: o.subject, Baselines: o.baselines, Run: run}, w.Stop
}

// work is the main function of a worker process.
func work(log string) {
	worker.Serve(func(t *testing.T, j search.Job, deliver func(search.Outcome)) {
		out := worker.OpenLog(t, log)
		synctest.Test(t, func(*testing.T) {
			outcome, err := j.Run(out)
			if err != nil {
				panic(err) // the plan has been parsed before
			}
			deliver(outcome)
		})
	})
}
