package prometheus

// This file tests the collector with stub metric sources.

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
)

// fixedSource reports fixed values. If bad is set, it adds a metric with an invalid label.
type fixedSource struct{ bad bool }

func (f fixedSource) EachMetric(yield func(name, help, kind, unit string, value float64, labels []string)) {
	yield("memberlist_packets_sent_total", "Packets sent.", "counter", "", 7, []string{"zone", "a"})
	yield("memberlist_members", "Nodes by state.", "gauge", "", 2, []string{"state", "alive", "zone", "a"})
	yield("memberlist_members", "Nodes by state.", "gauge", "", 1, []string{"state", "dead", "zone", "a"})
	if f.bad {
		yield("memberlist_bad", "Has a label that is not valid UTF-8.", "gauge", "", 1, []string{"zone", "\xff"})
	}
}

func TestCollectorExportsValues(t *testing.T) {
	const want = `
# HELP memberlist_members Nodes by state.
# TYPE memberlist_members gauge
memberlist_members{state="alive",zone="a"} 2
memberlist_members{state="dead",zone="a"} 1
# HELP memberlist_packets_sent_total Packets sent.
# TYPE memberlist_packets_sent_total counter
memberlist_packets_sent_total{zone="a"} 7
`
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(NewCollector(fixedSource{}))
	if err := testutil.GatherAndCompare(registry, strings.NewReader(want)); err != nil {
		t.Error(err)
	}
}

func TestCollectorsAreDistinguishedByRegistererLabels(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	for _, pool := range []string{"a", "b"} {
		prometheus.WrapRegistererWith(prometheus.Labels{"pool": pool}, registry).MustRegister(NewCollector(fixedSource{}))
	}
	if n, err := testutil.GatherAndCount(registry, "memberlist_members"); n != 4 || err != nil {
		t.Error(n, err)
	}
}

// labeledSource stands for a node whose Config.MetricLabels name its pool.
type labeledSource string

func (l labeledSource) EachMetric(yield func(name, help, kind, unit string, value float64, labels []string)) {
	yield("memberlist_up", "Up.", "gauge", "", 1, []string{"pool", string(l)})
	yield("memberlist_members", "Nodes by state.", "gauge", "", 2, []string{"pool", string(l), "state", "alive"})
}

func TestCollectorsAreDistinguishedByMetricLabels(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(NewCollector(labeledSource("lan")), NewCollector(labeledSource("wan")))
	const want = `
# HELP memberlist_members Nodes by state.
# TYPE memberlist_members gauge
memberlist_members{pool="lan",state="alive"} 2
memberlist_members{pool="wan",state="alive"} 2
`
	if err := testutil.GatherAndCompare(registry, strings.NewReader(want), "memberlist_members"); err != nil {
		t.Error(err)
	}
	if err := registry.Register(NewCollector(labeledSource("wan"))); err == nil {
		t.Error("a second node with the same labels was registered")
	}
}

// An invalid label on every metric makes the scrape fail, but not the registration, which would
// keep the application from starting.
func TestInvalidSharedLabelFailsScrape(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(NewCollector(labeledSource("\xff")))
	if _, err := registry.Gather(); err == nil {
		t.Error("Gather succeeded despite an invalid label")
	}
}

func TestInvalidMetricFailsScrape(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	if err := registry.Register(NewCollector(fixedSource{bad: true})); err != nil {
		t.Fatal(err)
	}
	if _, err := registry.Gather(); err == nil || !strings.Contains(err.Error(), "UTF-8") {
		t.Error(err)
	}
}

// growingSource gains a metric after the first call of EachMetric.
type growingSource struct{ calls int }

func (g *growingSource) EachMetric(yield func(name, help, kind, unit string, value float64, labels []string)) {
	g.calls++
	yield("memberlist_up", "Up.", "gauge", "", 1, nil)
	if g.calls > 1 {
		yield("memberlist_later", "Later.", "gauge", "", 1, nil)
	}
}

// A registry identifies a collector by its descriptors, so they must not change when the source
// gains a metric.
func TestCollectorUnregistersAfterSourceGainsMetric(t *testing.T) {
	registry, collector := prometheus.NewRegistry(), NewCollector(new(growingSource))
	registry.MustRegister(collector)
	if _, err := registry.Gather(); err != nil {
		t.Fatal(err)
	}
	if !registry.Unregister(collector) {
		t.Error("the registry did not recognize the collector")
	}
}
