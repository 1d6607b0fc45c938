package bench

// This file measures the CPU time and allocations of a benchmark.

import (
	"testing"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// meter measures the CPU time and allocations of the whole process, except while it is paused.
// Package testing's timer starts with the meter and is never stopped; it only determines the number
// of iterations.
type meter struct {
	b     *testing.B
	start report.Usage
	spent report.Usage
}

func newMeter(b *testing.B) *meter {
	m := &meter{b: b}
	b.ResetTimer()
	m.resume()
	return m
}

func (m *meter) resume() { m.start = report.CurrentUsage() }

func (m *meter) pause() {
	now := report.CurrentUsage()
	m.spent.CPU += now.CPU - m.start.CPU
	m.spent.Objects += now.Objects - m.start.Objects
	m.spent.Bytes += now.Bytes - m.start.Bytes
}

// report pauses the meter, and reports the cost per operation.
func (m *meter) report(ops int) {
	m.pause()
	n := float64(ops)
	m.b.ReportMetric(float64(m.spent.CPU)/n, "cpu-ns/op")
	// Use custom units, because package testing truncates fractions for its own.
	m.b.ReportMetric(float64(m.spent.Objects)/n, "heap-allocs/op")
	m.b.ReportMetric(float64(m.spent.Bytes)/n, "heap-B/op")
}
