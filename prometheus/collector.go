// Package prometheus exports the metrics of memberlist nodes to Prometheus.
//
//	registry.MustRegister(prometheus.NewCollector(list))
//
// The package reads metrics through an interface that uses only built-in types, so it works
// regardless of the module path under which the application imports the library. If the application
// runs several nodes, give each a distinct label, either in Config.MetricLabels or when you
// register it:
//
//	prometheus.WrapRegistererWith(prometheus.Labels{"pool": "gossip"}, registry).MustRegister(...)
//
// The collector can share a registry with go-metrics' Prometheus sink, unless you register it
// through WrapRegistererWithPrefix with the sink's service name as the prefix.
package prometheus

import (
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
)

// Source is anything that reports metrics: a *memberlist.Memberlist or one of the library's
// transports.
type Source interface {
	// EachMetric calls yield once per metric, on the calling goroutine. The kind is "counter" or
	// "gauge", and labels holds alternating names and values.
	EachMetric(yield func(name, help, kind, unit string, value float64, labels []string))
}

// Collector is a prometheus.Collector that reads a Source on every scrape. It is safe for
// concurrent use.
type Collector struct {
	source      Source
	once        sync.Once
	constLabels prometheus.Labels
	descs       []*prometheus.Desc
}

var _ prometheus.Collector = (*Collector)(nil)

// NewCollector returns a Collector for the metrics of source.
func NewCollector(source Source) *Collector { return &Collector{source: source} }

// Describe implements prometheus.Collector. It always sends the descriptors of the metrics that the
// source had when it was first read, because a registry identifies a collector by its descriptors.
func (c *Collector) Describe(descriptions chan<- *prometheus.Desc) {
	c.once.Do(c.prepare)
	for _, d := range c.descs {
		descriptions <- d
	}
}

// prepare builds the descriptors. Labels that all of the source's metrics share, such as
// Config.MetricLabels, become constant labels, because a registry distinguishes two collectors only
// by their constant labels.
func (c *Collector) prepare() {
	type metric struct {
		name, help string
		labels     []string
	}
	var metrics []metric
	labelCounts := make(map[[2]string]int) // number of metrics with each label name and value
	c.source.EachMetric(func(name, help, _, _ string, _ float64, labels []string) {
		metrics = append(metrics, metric{name, help, labels})
		for i := 0; i+1 < len(labels); i += 2 {
			labelCounts[[2]string(labels[i:])]++
		}
	})
	c.constLabels = make(prometheus.Labels)
	for label, n := range labelCounts {
		if n == len(metrics) && utf8.ValidString(label[1]) {
			c.constLabels[label[0]] = label[1]
		}
	}
	last := ""
	for _, m := range metrics {
		if m.name != last {
			d, _ := c.describe(m.name, m.help, m.labels)
			c.descs = append(c.descs, d)
		}
		last = m.name
	}
}

// describe returns a metric's descriptor and the values of its variable labels.
func (c *Collector) describe(name, help string, labels []string) (*prometheus.Desc, []string) {
	var names, values []string
	constant := make(prometheus.Labels)
	for i := 0; i+1 < len(labels); i += 2 {
		if value, ok := c.constLabels[labels[i]]; ok && value == labels[i+1] {
			constant[labels[i]] = value
		} else {
			names, values = append(names, labels[i]), append(values, labels[i+1])
		}
	}
	// The library also emits the health score to go-metrics, whose Prometheus sink exports it under
	// the same name. A registry accepts both only if their labels differ and their help texts are
	// equal, and the sink uses the name as the help text. The maximum score gets the extra label
	// too, because alerts compare the two.
	if name == "memberlist_health_score" {
		help = name
	}
	if strings.HasPrefix(name, "memberlist_health_score") {
		constant["about"] = "self"
	}
	return prometheus.NewDesc(name, help, names, constant), values
}

// Collect implements prometheus.Collector. It sends the current values. If Prometheus cannot
// represent a metric, for example because a label is not valid UTF-8, the scrape reports an error.
func (c *Collector) Collect(values chan<- prometheus.Metric) {
	c.once.Do(c.prepare)
	c.source.EachMetric(func(name, help, kind, _ string, value float64, labels []string) {
		description, labelValues := c.describe(name, help, labels)
		valueType := prometheus.GaugeValue
		if kind == "counter" {
			valueType = prometheus.CounterValue
		}
		metric, err := prometheus.NewConstMetric(description, valueType, value, labelValues...)
		if err != nil {
			metric = prometheus.NewInvalidMetric(description, err)
		}
		values <- metric
	})
}
