// Package otel exports the metrics of memberlist nodes to OpenTelemetry, as observable counters
// and gauges.
//
//	registration, err := otel.Register(provider.Meter("memberlist"), list)
//
// The package reads metrics through an interface that uses only built-in types, so it works
// regardless of the module path under which the application imports the library.
package otel

import (
	"context"
	"fmt"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

// Source is anything that reports metrics: a *memberlist.Memberlist or one of the library's
// transports.
type Source interface {
	// EachMetric calls yield once per metric, on the calling goroutine. The kind is "counter" or
	// "gauge", and labels holds alternating names and values.
	EachMetric(yield func(name, help, kind, unit string, value float64, labels []string))
}

// Register creates an instrument for each metric that source has at the time of the call, and
// registers a callback that observes them whenever the provider collects. The attributes are added
// to every observation. To stop observing, call Unregister on the result.
//
// An instrument has the name of its metric, with a dot in place of the first underscore and without
// the suffix _total. For example, memberlist_packets_sent_bytes_total becomes the counter
// memberlist.packets_sent_bytes with the unit By.
func Register(meter metric.Meter, source Source, attributes ...attribute.KeyValue) (metric.Registration, error) {
	o := &observer{source: source, attributes: attributes, instruments: make(map[string]metric.Float64Observable)}
	var err error
	source.EachMetric(func(name, help, kind, unit string, _ float64, _ []string) {
		if o.instruments[name] != nil || err != nil {
			return
		}
		if o.instruments[name], err = newInstrument(meter, name, help, kind, unit); err != nil {
			err = fmt.Errorf("metric %s: %w", name, err)
		}
	})
	if err != nil {
		return nil, err
	}
	all := make([]metric.Observable, 0, len(o.instruments))
	for _, i := range o.instruments {
		all = append(all, i)
	}
	return meter.RegisterCallback(o.observe, all...)
}

// observer reports a source's values to the instruments that Register created for it.
type observer struct {
	source      Source
	attributes  []attribute.KeyValue
	instruments map[string]metric.Float64Observable // keyed by the source's metric name
}

func (o *observer) observe(_ context.Context, out metric.Observer) error {
	o.source.EachMetric(func(name, _, _, _ string, value float64, labels []string) {
		i := o.instruments[name]
		if i == nil {
			return // the source gained this metric after Register
		}
		attributes := append(make([]attribute.KeyValue, 0, len(o.attributes)+len(labels)/2), o.attributes...)
		for j := 0; j+1 < len(labels); j += 2 {
			attributes = append(attributes, attribute.String(labels[j], labels[j+1]))
		}
		if strings.HasPrefix(name, healthScoreMetric) {
			attributes = append(attributes, attribute.String("about", "self"))
		}
		out.ObserveFloat64(i, value, metric.WithAttributes(attributes...))
	})
	return nil
}

// healthScoreMetric needs special treatment because the library also emits it to go-metrics, whose
// Prometheus sink exports it under the same name. If OpenTelemetry's Prometheus exporter shares a
// registry with that sink, the registry accepts both only if their labels differ and their help
// texts are equal, and the sink uses the name as the help text. The maximum score gets the extra
// attribute too, because alerts compare the two.
const healthScoreMetric = "memberlist_health_score"

// newInstrument creates the observable counter or gauge for a metric.
func newInstrument(meter metric.Meter, name, help, kind, unit string) (metric.Float64Observable, error) {
	if name == healthScoreMetric {
		help = name
	}
	name = strings.Replace(strings.TrimSuffix(name, "_total"), "_", ".", 1)
	code := unitCodes[unit]
	if kind == "counter" {
		return meter.Float64ObservableCounter(name, metric.WithDescription(help), metric.WithUnit(code))
	}
	return meter.Float64ObservableGauge(name, metric.WithDescription(help), metric.WithUnit(code))
}

// unitCodes maps the library's units to UCUM codes. Plain counts use an annotation rather than "1",
// which denotes a ratio and makes Prometheus exporters add "ratio" to the name.
var unitCodes = map[string]string{"": "{item}", "bytes": "By", "seconds": "s"}
