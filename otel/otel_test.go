package otel

// This file tests Register with stub metric sources.

import (
	"context"
	"errors"
	"slices"
	"testing"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/metric/noop"
	sdk "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
)

// fixedSource reports fixed values. Setting later adds a metric that did not exist before.
type fixedSource struct{ later bool }

func (f *fixedSource) EachMetric(yield func(name, help, kind, unit string, value float64, labels []string)) {
	yield("memberlist_packets_sent_bytes_total", "Bytes sent.", "counter", "bytes", 7, []string{"zone", "a"})
	yield("memberlist_members", "Nodes by state.", "gauge", "", 2, []string{"state", "alive"})
	yield("memberlist_members", "Nodes by state.", "gauge", "", 1, []string{"state", "dead"})
	if f.later {
		yield("memberlist_later", "Added after Register.", "gauge", "", 1, nil)
	}
}

// collect reads all metrics from reader and returns them by name.
func collect(t *testing.T, reader *sdk.ManualReader) map[string]metricdata.Metrics {
	t.Helper()
	var got metricdata.ResourceMetrics
	if err := reader.Collect(context.Background(), &got); err != nil {
		t.Fatal(err)
	}
	byName := make(map[string]metricdata.Metrics)
	for _, scope := range got.ScopeMetrics {
		for _, m := range scope.Metrics {
			byName[m.Name] = m
		}
	}
	return byName
}

func TestRegisterObservesValues(t *testing.T) {
	reader, source := sdk.NewManualReader(), new(fixedSource)
	provider := sdk.NewMeterProvider(sdk.WithReader(reader))
	registration, err := Register(provider.Meter("memberlist"), source, attribute.String("pool", "p"))
	if err != nil {
		t.Fatal(err)
	}
	source.later = true
	got := collect(t, reader)
	if len(got) != 2 {
		t.Fatal(got)
	}
	sent := got["memberlist.packets_sent_bytes"]
	sum, ok := sent.Data.(metricdata.Sum[float64])
	if !ok || sent.Unit != "By" || sent.Description != "Bytes sent." || !sum.IsMonotonic || sum.DataPoints[0].Value != 7 {
		t.Error(sent)
	}
	if want := attribute.NewSet(attribute.String("pool", "p"), attribute.String("zone", "a")); sum.DataPoints[0].Attributes != want {
		t.Error(sum.DataPoints[0].Attributes)
	}
	if unit := got["memberlist.members"].Unit; unit != "{item}" { // "1" would be a ratio
		t.Error(unit)
	}
	var values []float64
	for _, point := range got["memberlist.members"].Data.(metricdata.Gauge[float64]).DataPoints {
		values = append(values, point.Value)
	}
	if slices.Sort(values); !slices.Equal(values, []float64{1, 2}) {
		t.Error(values)
	}
	if err := registration.Unregister(); err != nil {
		t.Fatal(err)
	}
	if got := collect(t, reader); len(got) != 0 {
		t.Error(got)
	}
}

// failingMeter fails to create gauges.
type failingMeter struct{ noop.Meter }

var errNoGauge = errors.New("cannot create a gauge")

func (failingMeter) Float64ObservableGauge(string, ...metric.Float64ObservableGaugeOption) (metric.Float64ObservableGauge, error) {
	return nil, errNoGauge
}

func TestRegisterReturnsMeterError(t *testing.T) {
	if _, err := Register(failingMeter{}, new(fixedSource)); !errors.Is(err, errNoGauge) {
		t.Error(err)
	}
}
