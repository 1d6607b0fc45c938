// Command compare runs the experiments of package sim with both libraries, and writes a table and
// the raw results.
//
//	go run ./sim/cmd/compare -out results                the failure detector
//	go run ./sim/cmd/compare -frontier 128 -out results  detection time versus false positives
//	go run ./sim/cmd/compare -scale -out results         large clusters
//	go run ./sim/cmd/compare -profiles -out results      faults under the host profiles
//	go run ./sim/cmd/compare -backlog -out results       a backlog of broadcasts
//
// The experiments run in worker processes, one per CPU. The workers are copies of this executable,
// so that each synctest bubble has its own CPU and heap. An experiment with a real application has a
// worker of its own, which ignores -log.
package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/worker"
	"github.com/memberlist/memberlist/compare/sim"
)

// intro precedes the table in the results file.
const intro = `
Each value is the median of the runs, followed by the worst run in parentheses if that differs.
Percentiles are taken over the samples of all runs. Times are virtual.

`

// options are the values of the flags.
type options struct {
	run, only, out, log string
	firstSeed           uint64
	seeds, frontier     int
	scale, profiles     bool
	backlog             bool
	variants            []sim.Variant
	workers             int
	limit               time.Duration
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("compare: ")
	var o options
	flag.StringVar(&o.run, "run", "", "run only the experiments whose name matches this regular `expression`; -out keeps the other results of this commit and first seed")
	flag.StringVar(&o.only, "only", "", "run only these comma-separated variants: 'v0.7.0', 'here' (this library), 'half and half' (mixed), 'v0.7.0 as people run it' (tuned), or with -frontier names such as 'ours mult 1 500ms' and 'theirs mult 4 1s'")
	flag.Uint64Var(&o.firstSeed, "seed", 1, "the first `seed`")
	flag.IntVar(&o.seeds, "seeds", 1, "`number` of seeds")
	flag.Func("variant", "add a variant, given as `name:Field=value,…`; it runs v0.7.0 if its name begins with v0.7.0; may be repeated", func(text string) error {
		name, settings, found := strings.Cut(text, ":")
		if !found {
			return errors.New("missing colon after the name")
		}
		o.variants = append(o.variants, sim.Variant{Name: name, Theirs: strings.HasPrefix(name, sim.Theirs), Settings: strings.Split(settings, ",")})
		return nil
	})
	report.OutVar(&o.out, "`directory` for the table and the raw results in JSON; by default the table is only printed")
	flag.StringVar(&o.log, "log", "", "append the log lines of all nodes to this `file`; useful for a single run")
	flag.IntVar(&o.frontier, "frontier", 0, "measure detection time and false positives in clusters of this `number` of nodes, with the LAN and Fast presets")
	flag.BoolVar(&o.scale, "scale", false, "measure large clusters")
	flag.BoolVar(&o.profiles, "profiles", false, "measure failure detection under the host profiles")
	flag.BoolVar(&o.backlog, "backlog", false, "measure a backlog of broadcasts, with and without short faults")
	flag.IntVar(&o.workers, "workers", runtime.NumCPU(), "`number` of worker processes")
	flag.DurationVar(&o.limit, "limit", time.Hour, "maximum `time` for a single run")
	isWorker := flag.Bool("worker", false, "run as a worker process (internal)")
	flag.Parse()
	if *isWorker {
		worker.Serve(func(t *testing.T, job sim.Job, deliver func(sim.Outcome)) {
			job.Do(t, find(o, job.Experiment), worker.OpenLog(t, o.log), deliver)
		})
		return
	}
	if err := run(o); err != nil {
		log.Fatal(err)
	}
}

// experiments returns the experiments that the flags select.
func experiments(o options) []*sim.Experiment {
	switch {
	case o.profiles:
		return sim.Profiles()
	case o.scale:
		return sim.Scale()
	case o.backlog:
		return sim.Backlog()
	case o.frontier > 0:
		return sim.Frontier(o.frontier)
	}
	return sim.Detector()
}

// find returns the experiment with the given name.
func find(o options, name string) *sim.Experiment {
	all := experiments(o)
	return all[slices.IndexFunc(all, func(e *sim.Experiment) bool { return e.Name == name })]
}

// result returns the base name of the result files, the command that produces them, and the table.
func result(o options, outcomes []sim.Outcome) (name, command, table string) {
	switch {
	case o.profiles:
		return "profiles", "make compare-profiles", sim.ProfilesTable(outcomes)
	case o.scale:
		return "scale", "make compare-scale", sim.Table(sim.Scale(), outcomes)
	case o.backlog:
		return "backlog", "make compare-backlog", sim.BacklogTable(outcomes)
	case o.frontier > 0:
		return "frontier", fmt.Sprintf("make compare-frontier FRONTIER=%d", o.frontier), sim.FrontierTable(o.frontier, outcomes)
	}
	return "detector", "make compare", sim.Table(sim.Detector(), outcomes)
}

// run runs the selected jobs, merges their outcomes with those already in the output directory, and
// writes the results.
func run(o options) error {
	jobs, err := plan(o)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "compare-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	programs, err := sim.BuildPrograms(experiments(o), dir)
	if err != nil {
		return err
	}
	name, command, _ := result(o, nil)
	provenance := report.Provenance(fmt.Sprintf("%s SEED=%d", command, o.firstSeed))
	commit := report.Commit()
	var outcomes []sim.Outcome
	if o.out != "" {
		earlier, err := readOutcomes(filepath.Join(o.out, name+".json"))
		if err != nil {
			return err
		}
		outcomes = reusable(earlier, jobs, o.firstSeed, commit)
	}
	outcomes = append(outcomes, execute(o, jobs, programs, commit)...)
	slices.SortFunc(outcomes, func(a, b sim.Outcome) int {
		return cmp.Or(cmp.Compare(a.Experiment, b.Experiment), cmp.Compare(a.Variant, b.Variant), cmp.Compare(a.Seed, b.Seed))
	})
	_, _, table := result(o, outcomes)
	text := strings.TrimSpace(provenance) + describeRuns(outcomes, commit) + "\n" + intro + table
	var errs []error
	for _, outcome := range outcomes {
		if outcome.Error != "" {
			reason, _, _ := strings.Cut(outcome.Error, "\n")
			job := fmt.Sprintf("%s, %s, seed %d", outcome.Experiment, outcome.Variant, outcome.Seed)
			text += fmt.Sprintf("\nA run failed: %s: %s\n", job, reason)
			errs = append(errs, fmt.Errorf("%s failed: %s", job, outcome.Error))
		}
	}
	if err := report.Write(o.out, name+".txt", text); err != nil {
		return err
	}
	if o.out != "" {
		if err := writeOutcomes(o.out, name+".json", outcomes); err != nil {
			return err
		}
	}
	return errors.Join(errs...)
}

// plan returns the jobs. Large clusters come first, so that the workers finish at about the
// same time.
func plan(o options) ([]sim.Job, error) {
	match, err := regexp.Compile(o.run)
	if err != nil {
		return nil, err
	}
	variants := append(sim.Variants(), o.variants...)
	if o.frontier > 0 {
		variants = append(sim.FrontierVariants(), o.variants...)
	}
	if o.backlog {
		variants = append(sim.BacklogVariants(), o.variants...)
	}
	if o.profiles && o.only == "" {
		variants = slices.DeleteFunc(variants, func(v sim.Variant) bool { return v.Name == sim.Tuned || v.Name == sim.Mixed })
	}
	var jobs []sim.Job
	for seed := range uint64(o.seeds) {
		for _, e := range experiments(o) {
			for _, v := range variants {
				if (v.Name != sim.Mixed || e.Mixed) && (!v.Theirs || !e.OnlyOurs) && (v.Name != sim.Tuned || !o.scale) {
					jobs = append(jobs, sim.Job{Experiment: e.Name, Variant: v, Seed: o.firstSeed + seed})
				}
			}
		}
	}
	jobs = slices.DeleteFunc(jobs, func(j sim.Job) bool {
		return !match.MatchString(j.Experiment) || j.Variant.Theirs && find(o, j.Experiment).OnlyOurs || o.only != "" && !slices.Contains(strings.Split(o.only, ","), j.Variant.Name)
	})
	sizes := make(map[string]int)
	for _, e := range experiments(o) {
		sizes[e.Name] = e.Size
	}
	slices.SortStableFunc(jobs, func(a, b sim.Job) int { return sizes[b.Experiment] - sizes[a.Experiment] })
	return jobs, nil
}

// execute runs the jobs on workers and logs the progress. Each job gets a new process, so that its
// heap can be measured, except for the many short jobs of the host profiles.
func execute(o options, jobs []sim.Job, programs sim.Programs, commit string) []sim.Outcome {
	var mu sync.Mutex
	var outcomes []sim.Outcome
	args := []string{"-worker", "-log", o.log, fmt.Sprint("-frontier=", o.frontier), fmt.Sprint("-scale=", o.scale), fmt.Sprint("-profiles=", o.profiles), fmt.Sprint("-backlog=", o.backlog)}
	worker.Each(o.workers, args, o.limit, jobs, func(w *worker.Worker, job sim.Job) {
		if path := programs.Executable(job); path != "" {
			w = &worker.Worker{Path: path, Limit: o.limit}
			defer w.Stop()
		}
		outcome := sim.Outcome{Experiment: job.Experiment, Variant: job.Variant.Name, Seed: job.Seed}
		if err := w.Do(job, &outcome); err != nil {
			outcome.Error = err.Error()
		}
		outcome.Commit = commit
		if !o.profiles {
			w.Stop()
		}
		mu.Lock()
		defer mu.Unlock()
		outcomes = append(outcomes, outcome)
		values, _ := json.Marshal(outcome.Values)
		log.Printf("%d/%d %s, %s, seed %d, %.1f s: %s%s", len(outcomes), len(jobs), job.Experiment, job.Variant.Name, job.Seed, outcome.CPU, values, outcome.Error)
	})
	return outcomes
}
