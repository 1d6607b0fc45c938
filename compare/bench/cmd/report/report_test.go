package main

// This file tests the table, the selection of the libraries and the idle cost calculation.

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The fork's columns come last, because cmd/page selects the others by position.
func TestTableComparesWithFork(t *testing.T) {
	r := &runner{roles: []string{fork, ours, theirs}, samples: map[sampleKey][]float64{}}
	for role, figure := range map[string]string{theirs: "100", fork: "40", ours: "10"} {
		r.parseOutput(role, "A", "BenchmarkA-2 \t 100\t "+figure+" "+cpu+"\t 3 heap-allocs/op\n")
	}
	table := r.table([]row{{title: "Ping", bench: "A", unit: cpu}})
	require.Contains(t, table, "| Allocations | Grafana's fork | Cost relative to the fork |")
	require.Contains(t, table, "| Ping | 100 ns | 10 ns | 0.10 | 3 → 3 | 40 ns | 0.25 |")
}

func TestGrafanaForkReplacesTheReference(t *testing.T) {
	t.Chdir("../../..")
	dir := t.TempDir()
	_, err := grafanaFork(t.Context(), dir)
	require.NoError(t, err)
	modfile, err := os.ReadFile(filepath.Join(dir, "fork.mod"))
	require.NoError(t, err)
	require.Contains(t, string(modfile), "github.com/hashicorp/memberlist => github.com/grafana/memberlist v")
	require.Contains(t, string(modfile), module+" => ../\n")
}

func TestCheckOutReplacesTheLibrary(t *testing.T) {
	t.Chdir("../../..")
	dir := t.TempDir()
	commit, err := checkOut(t.Context(), "HEAD", dir)
	require.NoError(t, err)
	out, err := exec.Command("go", slices.Concat([]string{"list", "-f={{.Dir}}"}, commit.flags, []string{module})...).Output()
	require.NoError(t, err)
	require.Equal(t, filepath.Join(dir, "ref")+"\n", string(out))

	for _, ref := range []string{"no-such-commit", "--list"} {
		_, err = checkOut(t.Context(), ref, t.TempDir())
		require.ErrorContains(t, err, ref)
	}
}

func TestIdleCostIsPerNodeAndSecond(t *testing.T) {
	start := time.Now()
	c := idleCluster{usage: []idleUsage{
		{at: start, cpu: 5000, wakeUps: 70},
		{at: start.Add(10 * time.Second), cpu: 5000 + 300*10*clusterSize, wakeUps: 70 + 4*10*clusterSize},
	}}
	cpu, wakeUps := c.cost(0, 1)
	require.Equal(t, []float64{300, 4}, []float64{cpu, wakeUps})
}
