package bench

import (
	"testing"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// meter measures the processor time and the allocations of the whole process while it runs. The
// timer of package testing starts with it and is never stopped. It only determines how often a
// benchmark is repeated.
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
	// With the names that package testing uses itself, fractions would be cut off.
	m.b.ReportMetric(float64(m.spent.Objects)/n, "heap-allocs/op")
	m.b.ReportMetric(float64(m.spent.Bytes)/n, "heap-B/op")
}
