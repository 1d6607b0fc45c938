package test

// This file tests the metrics that a node reports.

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	metrics "github.com/hashicorp/go-metrics"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func TestMetricsFollowNamingConventions(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		m := c.addNode("n1", func(cfg *memberlist.Config) { cfg.MetricLabels = []metrics.Label{{Name: "zone", Value: "a"}} })
		seen, last := map[string]bool{}, ""
		for _, v := range m.Metrics() {
			require.Regexp(t, regexp.MustCompile(`^memberlist(_[a-z]+)+$`), v.Name)
			require.Regexp(t, regexp.MustCompile(`^[A-Z0-9].*\.$`), v.Help, v.Name)
			require.Equal(t, v.Kind == "counter", strings.HasSuffix(v.Name, "_total"), v.Name)
			require.Contains(t, []string{"counter", "gauge"}, v.Kind)
			require.Contains(t, []string{"bytes", "seconds", ""}, v.Unit)
			if v.Unit != "" {
				require.True(t, strings.HasSuffix(strings.TrimSuffix(v.Name, "_total"), "_"+v.Unit), v.Name)
			}
			require.Equal(t, []string{"zone", "a"}, v.Labels[:2])
			if v.Name != last {
				require.False(t, seen[v.Name], "the series of %s are not adjacent", v.Name)
			}
			seen[v.Name], last = true, v.Name
		}
	})
}

func TestMetricsAreReportedPerNode(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.grow(3)
		nodes[2].Shutdown()
		waitUntil(t, time.Minute, "n3 is dead", func() bool { return seesState(nodes[0], "n3", memberlist.StateDead) })
		v := metricValues(nodes[0])
		for _, name := range []string{
			"packets_sent_total", "packets_sent_bytes_total", "packets_received_total", "packets_received_bytes_total",
			"streams_sent_bytes_total", "streams_received_bytes_total", "alive_messages_total", "suspect_messages_total",
			"dead_messages_total", "deaths_total", "probes_total", "probes_failed_total", "probes_seconds_total",
			"gossip_rounds_total", "push_pull_sent_size_bytes", "health_score_max", "up", "start_time_seconds",
			"push_pull_last_success_seconds",
		} {
			require.NotZero(t, v[name], name)
		}
		require.EqualValues(t, 2, v["members alive"])
		require.EqualValues(t, 1, v["members dead"])
		require.Zero(t, v["dropped_total user"])
		require.GreaterOrEqual(t, v["packets_sent_bytes_total"], v["packets_sent_total"])
		require.EqualValues(t, 1, metricValues(nodes[1])["up"])
		require.Zero(t, metricValues(nodes[2])["up"])
	})
}

func TestMetricsReportWhetherReconnectingIsOn(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		for interval, want := range map[time.Duration]float64{time.Second: 1, 0: 0, -time.Second: 0} {
			m := c.addNode(interval.String(), func(cfg *memberlist.Config) { cfg.ReconnectInterval = interval })
			require.Contains(t, metricValues(m), "reconnect_enabled")
			require.Equal(t, want, metricValues(m)["reconnect_enabled"], interval)
		}
	})
}

// metricsTransport is a transport that reports metrics of its own.
type metricsTransport struct{ *memberlist.MockTransport }

func (metricsTransport) EachMetric(yield func(name, help, kind, unit string, value float64, labels []string)) {
	yield("memberlist_tls_certificate_expiry_seconds", "When it ends.", "gauge", "seconds", 5, nil)
	yield("memberlist_tls_certificate_due_seconds", "When it should be replaced.", "gauge", "seconds", 4, nil)
}

func TestMetricsIncludeTransportMetrics(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		m := c.addNode("n1", func(cfg *memberlist.Config) {
			cfg.Transport = metricsTransport{cfg.Transport.(*memberlist.MockTransport)}
		})
		require.EqualValues(t, 5, metricValues(m)["tls_certificate_expiry_seconds"])
	})
}

// The metrics that the reference lists for operators have the same type and help text as in a
// scrape.
func TestMetricsMatchDocumentation(t *testing.T) {
	text, err := os.ReadFile("../docs/reference/metrics.md")
	require.NoError(t, err)
	runCluster(t, func(t *testing.T, c *cluster) {
		exist := make(map[string]bool)
		for _, v := range c.addNode("n1").Metrics() {
			exist[fmt.Sprintf("| `%s` | %s | %s |", v.Name, v.Kind, v.Help)] = true
		}
		rows := regexp.MustCompile("(?m)^\\| `memberlist_\\w+` \\| (counter|gauge) .*$").FindAllString(string(text), -1)
		require.Greater(t, len(rows), 10)
		for _, row := range rows {
			require.True(t, exist[row], "no metric matches this row: %s", row)
		}
	})
}

// If Peek counted as a successful push/pull, it would hide that real ones are failing.
func TestPeekDoesNotCountAsPushPull(t *testing.T) {
	m := createNode(t, loopbackConfig("n1"))
	_, err := memberlist.Peek(t.Context(), m.LocalNode().Address(), memberlist.PeekOptions{})
	require.NoError(t, err)
	require.Zero(t, metricValues(m)["push_pull_last_success_seconds"])
}
