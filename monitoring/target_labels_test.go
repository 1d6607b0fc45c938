package monitoring

// This file tests the alerts and the dashboard with scrape targets whose labels have the same names
// as the metrics' own labels. Prometheus then adds the prefix "exported_" to the metrics' labels.

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

// withTargetLabels returns the series as Prometheus stores them for a target that has the labels
// about, kind and state.
func (s scrapedSeries) withTargetLabels() scrapedSeries {
	ownLabel := regexp.MustCompile(`\b(about|kind|state)=`)
	stored := make(scrapedSeries)
	for name, values := range s {
		name = ownLabel.ReplaceAllString(name, "exported_$1=")
		stored[strings.Replace(name, "{", `{about="shop",kind="Pod",state="alive",`, 1)] = values
	}
	return stored
}

func TestAlertsTolerateTargetLabels(t *testing.T) {
	series := make(scrapedSeries)
	for instance, up := range map[string]string{"running": "1x30", "stopped": "0x30"} {
		for name, values := range map[string]string{
			`memberlist_up{NODE}`:                             up,
			`memberlist_health_score{NODE,about="self"}`:      "5x30",
			`memberlist_health_score_max{NODE,about="self"}`:  "7x30",
			`memberlist_file_unusable{NODE,kind="key file"}`:  "1x30",
			`memberlist_push_pull_last_success_seconds{NODE}`: "1x30",
			`memberlist_members{NODE,state="alive"}`:          "5x25 3x5",
			`memberlist_members{NODE,state="dead"}`:           "0x25 2x5",
			`memberlist_lost{NODE}`:                           "0x25 2x5",
			`memberlist_deaths_total{NODE}`:                   "0x25 2x5",
			`memberlist_reconnect_enabled{NODE}`:              "1x30",
		} {
			series[strings.Replace(name, "NODE", `instance="`+instance+`"`, 1)] = []string{values}
		}
	}
	series[`memberlist_dropped_total{instance="running",kind="user"}`] = []string{"0+1x30"}
	series[`memberlist_dropped_total{instance="running",kind="stream"}`] = []string{"0+1x30"}
	queries := map[string]int{"sum(instance:memberlist_members:live)": 3}
	for _, alert := range []string{"Unhealthy", "FileUnusable", "NotInSync", "MembersLost", "Dropping"} {
		queries[`count(ALERTS{alertname="Memberlist`+alert+`",alertstate="firing"})`] = 1
	}
	tests := ""
	for query, want := range queries {
		for _, stored := range []scrapedSeries{series, series.withTargetLabels()} {
			tests += stored.input(time.Minute) + queryTest(query, 30*time.Minute, want)
		}
	}
	runRuleTests(t, tests)
}

func TestDashboardShowsDropsByKindDespiteTargetLabels(t *testing.T) {
	series := scrapedSeries{
		`memberlist_dropped_total{instance="a",kind="user"}`:   {"0+60x10"},
		`memberlist_dropped_total{instance="a",kind="stream"}`: {"0+120x10"},
	}
	query := "sum(" + panelQueries(t)["Dropped messages"] + ` and on (kind) label_replace(vector(1), "kind", "stream", "", ""))`
	expectation := queryTest(query, 10*time.Minute, 2)
	runRuleTests(t, series.input(time.Minute)+expectation+series.withTargetLabels().input(time.Minute)+expectation)
}
