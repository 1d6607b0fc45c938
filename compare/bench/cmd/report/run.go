package main

import (
	"context"
	"fmt"
	"log"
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

// runner runs the two test binaries and collects their measurements.
type runner struct {
	dir      string // of the binaries
	time     string // -benchtime
	ref      string // the commit that takes the place of hashicorp/memberlist, if any
	samples  map[sampleKey][]float64
	failures []string
}

type sampleKey struct{ library, bench, unit string }

// The binary of a library has the library's name.
const (
	theirs = "reference"
	ours   = "ours"
)

func (r *runner) build(ctx context.Context, reference library) error {
	if err := reference.build(ctx, filepath.Join(r.dir, theirs), benchPackage, "test", "-c"); err != nil {
		return err
	}
	return workingTree.build(ctx, filepath.Join(r.dir, ours), benchPackage, "test", "-c")
}

// measure runs the benchmark of a row once and keeps its figures. If a benchmark fails, this is
// recorded, and the others still run.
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

// benchPattern returns the pattern that selects one benchmark. The parts between slashes are matched
// separately.
func benchPattern(bench string) string {
	parts := strings.Split("Benchmark"+bench, "/")
	for i, p := range parts {
		parts[i] = "^" + strings.ReplaceAll(p, "+", "[+]") + "$"
	}
	return strings.Join(parts, "/")
}

// parseOutput reads the output of a benchmark: its name, the number of operations, and then each figure
// with its unit.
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

// median returns the median of the measurements, or NaN if there are none.
func (r *runner) median(library, bench, unit string) float64 {
	return report.Quantile(r.samples[sampleKey{library, bench, unit}], 0.5)
}

// cost returns the cost of a row as a ratio to memberlist: less is better. It returns NaN for a
// row without a ratio.
func (r *runner) cost(row row) float64 {
	ratio := r.median(ours, row.bench, row.unit) / r.median(theirs, row.bench, row.unit)
	if row.unit == "arrived/s" {
		ratio = 1 / ratio
	}
	if row.unit == "lost-%" || math.IsInf(ratio, 0) || ratio == 0 {
		return math.NaN()
	}
	return ratio
}

// runRounds measures the rows several times, with both libraries one after the other. The order
// changes from round to round.
func (r *runner) runRounds(ctx context.Context, count int, rows []row, quick bool) error {
	order := []string{theirs, ours}
	for n := range count {
		log.Printf("round %d of %d", n+1, count)
		seen := map[string]bool{}
		for _, row := range rows {
			if seen[row.bench] || quick && row.slow && n > 0 {
				continue
			}
			seen[row.bench] = true
			for i := range order {
				if err := r.measure(ctx, order[(i+n)%2], row); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// profile writes profiles of this library's benchmarks into a directory. It uses one run for
// the processor time and one for the allocations, since recording allocations takes processor
// time.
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
