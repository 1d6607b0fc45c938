package main

// This file tests the decision whether a row has regressed.

import (
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// A row is reported if it can no longer be measured, or if it costs over 10% more than recorded.
// For a unit in which higher values are better, a lower value counts as a higher cost.
func TestCheckRecordReportsRegressions(t *testing.T) {
	all := []row{{name: "slower", title: "Slower", bench: "A", unit: cpu}, {name: "the same", bench: "B", unit: cpu}, {name: "fewer arrive", bench: "C", unit: "arrived/s"}}
	before, now := &runner{samples: map[sampleKey][]float64{}}, &runner{samples: map[sampleKey][]float64{}}
	for i, figures := range [][4]string{{"100", "10", "100", "11.1"}, {"100", "10", "200", "21.9"}, {"10", "100", "10", "90"}} {
		for j, r := range []*runner{before, before, now, now} {
			r.parseOutput([]string{theirs, ours}[j%2], all[i].bench, "BenchmarkX-2 \t 100\t 900 ns/op\t "+figures[j]+" "+all[i].unit+"\t 3 heap-allocs/op\n")
		}
	}
	file := filepath.Join(t.TempDir(), "performance.json")
	require.NoError(t, os.WriteFile(file, []byte(before.record(all)), 0o644))
	require.NoError(t, before.checkRecord(t.Context(), options{against: file}, all))
	require.ErrorContains(t, now.checkRecord(t.Context(), options{against: file}, all), "2 rows")
	require.True(t, math.IsNaN(now.cost(row{bench: "gone", unit: cpu})))
	require.Contains(t, now.table(all), "| Slower | 100 ns | 11.1 ns | 0.11 | 3 → 3 |")
}

// runSignTest runs a test to its end, with the given cost in each round.
func runSignTest(costInRound func(n int) float64) signTest {
	var test signTest
	for !test.isFinished() {
		test = append(test, costInRound(len(test)))
	}
	return test
}

func TestSignTestDecides(t *testing.T) {
	for _, tc := range []struct {
		name         string
		costs        []float64 // repeated until the test ends
		isRegression bool
		numRounds    int
	}{
		{"unchanged", []float64{1}, false, 6},
		{"at the tolerance", []float64{1.1}, false, 6},
		{"above the tolerance", []float64{1.11}, true, 20},
		{"not measurable", []float64{math.NaN()}, true, 20},
		{"unchanged, with slow outliers", []float64{9, 1, 1}, false, 18},
		{"slower, with fast outliers", []float64{0.1, 1.25, 1.25}, true, 60},
		{"undecided", []float64{1.11, 1.09}, false, 200},
	} {
		t.Run(tc.name, func(t *testing.T) {
			test := runSignTest(func(n int) float64 { return tc.costs[n%len(tc.costs)] })
			require.Equal(t, tc.isRegression, test.showsRegression())
			require.Len(t, test, tc.numRounds)
		})
	}
}

// Each single time varies by a factor of two, as on a busy machine.
func TestSignTestSeparatesSlowdownFromNoise(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	countRegressions := func(slowdown float64) (count int) {
		for range 1000 {
			test := runSignTest(func(int) float64 {
				return slowdown * (1 + random.Float64()) / (1 + random.Float64())
			})
			if test.showsRegression() {
				count++
			}
		}
		return count
	}
	require.Zero(t, countRegressions(1))
	require.Greater(t, countRegressions(1.25), 950)
}
