//go:build armonmetrics

package memberlist

// This file selects github.com/armon/go-metrics, for applications such as Serf 0.10.
// The package go-metrics/compat obeys the same build tag, but cannot be used for this: its default
// is the opposite, and go-metrics v0.7.0, which Serf v0.11.0 requires, does not contain it.

import metrics "github.com/armon/go-metrics"

// MetricLabel is the Label type of github.com/armon/go-metrics, because the build tag armonmetrics
// is set.
type MetricLabel = metrics.Label

// globalMetrics returns the global go-metrics instance, which the application may replace at any
// time.
func globalMetrics() *metrics.Metrics { return metrics.Default() }
