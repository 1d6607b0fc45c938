package main

// This file runs the benchmark binaries and parses their output.

import (
	"context"
	"fmt"
	"log"
	"maps"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// runner runs a test binary for each library and collects the measurements.
type runner struct {
	roles    []string // the libraries that have been built
	dir      string   // the directory of the binaries
	time     string   // -benchtime
	ref      string   // the commit that replaces hashicorp/memberlist as the reference, if any
	samples  map[sampleKey][]float64
	failures []string
}

type sampleKey struct{ library, bench, unit string }

// The roles of the libraries, which are also the file names of their binaries.
const (
	theirs = "reference"
	fork   = "fork"
	ours   = "ours"
)

// build compiles the benchmarks with each of the libraries, which are keyed by their roles.
func (r *runner) build(ctx context.Context, libraries map[string]library) error {
	r.roles = slices.Sorted(maps.Keys(libraries))
	for _, role := range r.roles {
		if err := libraries[role].build(ctx, filepath.Join(r.dir, role), benchPackage, "test", "-c"); err != nil {
			return err
		}
	}
	return nil
}

// measure runs a row's benchmark once and stores its samples. A failed benchmark is recorded and
// does not stop the run.
func (r *runner) measure(ctx context.Context, library string, row row, extra ...string) error {
	benchtime := r.time
	if row.time != "" {
		benchtime = row.time
	}
	args := []string{"-test.run=^$", "-test.timeout=5m", "-test.bench=" + benchPattern(row.bench), "-test.benchtime=" + benchtime}
	start := time.Now()
	out, err := exec.CommandContext(ctx, filepath.Join(r.dir, library), append(args, extra...)...).CombinedOutput()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		r.failures = append(r.failures, fmt.Sprintf("%s %s: %v", library, row.bench, err))
		log.Printf("%s %s failed: %v\n%s", library, row.bench, err, out)
		return nil
	}
	log.Printf("%-9s %-30s %5.1f s", library, row.bench, time.Since(start).Seconds())
	r.parseOutput(library, row.bench, string(out))
	return nil
}

// benchPattern returns the -bench pattern that selects exactly one benchmark. Package testing
// matches each slash-separated part separately.
func benchPattern(bench string) string {
	parts := strings.Split("Benchmark"+bench, "/")
	for i, p := range parts {
		parts[i] = "^" + strings.ReplaceAll(p, "+", "[+]") + "$"
	}
	return strings.Join(parts, "/")
}

// parseOutput stores the samples in a benchmark's output. A result line holds the name, the number
// of operations, and then pairs of value and unit.
func (r *runner) parseOutput(library, bench, out string) {
	for line := range strings.Lines(out) {
		fields := strings.Fields(line)
		if !strings.HasPrefix(line, "Benchmark") || len(fields) < 4 {
			continue
		}
		for i := 2; i+1 < len(fields); i += 2 {
			if value, err := strconv.ParseFloat(fields[i], 64); err == nil {
				k := sampleKey{library, bench, fields[i+1]}
				r.samples[k] = append(r.samples[k], value)
			}
		}
	}
}

// median returns the median of the samples, or NaN if there are none.
func (r *runner) median(library, bench, unit string) float64 {
	return report.Quantile(r.samples[sampleKey{library, bench, unit}], 0.5)
}

// cost returns a row's cost relative to the reference.
func (r *runner) cost(row row) float64 { return r.costRelativeTo(theirs, row) }

// costRelativeTo returns a row's cost relative to another library; lower is better. It returns NaN
// if the row has no meaningful ratio.
func (r *runner) costRelativeTo(library string, row row) float64 {
	ratio := r.median(ours, row.bench, row.unit) / r.median(library, row.bench, row.unit)
	if row.unit == "arrived/s" {
		ratio = 1 / ratio
	}
	if row.unit == "lost-%" || math.IsInf(ratio, 0) || ratio == 0 {
		return math.NaN()
	}
	return ratio
}

// runRounds measures the rows count times with each library. If quick is set, it measures the slow
// rows only once.
func (r *runner) runRounds(ctx context.Context, count int, rows []row, quick bool) error {
	for n := range count {
		log.Printf("round %d of %d", n+1, count)
		if err := r.runRound(ctx, n, rows); err != nil {
			return err
		}
		if quick {
			rows = slices.DeleteFunc(slices.Clone(rows), func(row row) bool { return row.slow })
		}
	}
	return nil
}

// runRound measures each row with one library directly after the other. The number of the round, n,
// determines which library runs first.
func (r *runner) runRound(ctx context.Context, n int, rows []row) error {
	seen := map[string]bool{}
	for _, row := range rows {
		if seen[row.bench] {
			continue
		}
		seen[row.bench] = true
		for i := range r.roles {
			if err := r.measure(ctx, r.roles[(i+n)%len(r.roles)], row); err != nil {
				return err
			}
		}
	}
	return nil
}

// profile writes profiles of this library's benchmarks to dir. CPU time and allocations are
// profiled in separate runs, because recording allocations costs CPU time.
func (r *runner) profile(ctx context.Context, dir string, rows []row) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	sameBench := func(a, b row) bool { return a.bench == b.bench }
	for _, row := range slices.CompactFunc(slices.Clone(rows), sameBench) {
		base := filepath.Join(dir, strings.NewReplacer("/", "-", "+", "-").Replace(row.bench))
		if err := r.measure(ctx, ours, row, "-test.cpuprofile="+base+".cpu.pprof"); err != nil {
			return err
		}
		if err := r.measure(ctx, ours, row, "-test.memprofile="+base+".mem.pprof", "-test.memprofilerate=512"); err != nil {
			return err
		}
	}
	return nil
}
