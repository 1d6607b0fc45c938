//go:build !armonmetrics

package memberlist

// This file selects github.com/hashicorp/go-metrics, the default. See metrics_armon.go for the
// alternative.

import metrics "github.com/hashicorp/go-metrics"

// MetricLabel is the Label type of github.com/hashicorp/go-metrics, whose global instance receives
// a node's metrics unless Config.MetricSink is set. The build tag armonmetrics selects the type and
// the global instance of github.com/armon/go-metrics instead.
type MetricLabel = metrics.Label

// globalMetrics returns the global go-metrics instance, which the application may replace at any
// time.
func globalMetrics() *metrics.Metrics { return metrics.Default() }
