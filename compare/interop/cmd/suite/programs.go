package main

// This file lists the programs whose test suites are run.

import (
	"fmt"
	"regexp"
	"strings"
)

// program is a module whose tests use memberlist, with the settings to run them.
type program struct {
	name     string
	module   string // path@version
	renamed  string // the module path in its go.mod, if that differs
	packages string // package patterns; only packages that depend on memberlist are tested
	tests    string // -run pattern that selects the tests
	get      string // other modules to require, as path@version
	fork     string // path@version of the fork of memberlist that it needs, if any
	note     string // printed before the program's tests run
}

// programs lists the known open-source programs that use memberlist, have tests for it, and are
// available from the module proxy.
var programs = []program{
	{
		name: "Serf", module: "github.com/hashicorp/serf@v0.11.0", packages: "./...",
		note: "TestForceLeaveCommandRun_prune occasionally fails with either library, because Serf removes " +
			"the node in a goroutine for which the test does not wait.",
	},
	{
		name: "Alertmanager", module: "github.com/prometheus/alertmanager@v0.35.0", packages: "./cluster",
	},
	{
		name: "Docker, NetworkDB", module: "github.com/moby/moby/v2@v2.0.0-beta.24", packages: "./daemon/libnetwork/networkdb",
		get:  "github.com/hashicorp/serf@v0.11.0",
		note: "It requires an older Serf, which needs a part of go-metrics that the version required by v0.7.0 no longer has.",
	},
	{
		name: "dskit (Mimir, Loki, Tempo)", module: "github.com/grafana/dskit@v0.0.0-20260909113722-8b24b9af5808", packages: "./kv/memberlist",
		fork: "github.com/grafana/memberlist@v0.3.1-0.20260515134459-1798cf41aca7",
		note: "It needs Grafana's fork, with which it is compared instead of v0.7.0. " +
			"TestPropagationDelayTracker_SkipsTrackingPropagationDelayOnInitialSync, which has only one node, " +
			"fails in about 3% of the runs with either library.",
	},
	{
		name: "ckit (Alloy)", module: "github.com/grafana/ckit@v0.0.0-20260226120531-bbed30d6364e", packages: "./...",
	},
	{
		name: "Cortex", module: "github.com/cortexproject/cortex@v1.21.1", packages: "./pkg/ring/kv/memberlist",
	},
	{
		name: "Weaviate", module: "github.com/weaviate/weaviate@v1.35.2", packages: "./usecases/cluster",
	},
	{
		name: "Dragonboat, registry", module: "github.com/lni/dragonboat/v4@v4.0.0-20221229082114-168790480b9e", packages: "./internal/registry",
	},
	{
		name: "Dragonboat, nodes", module: "github.com/lni/dragonboat/v4@v4.0.0-20221229082114-168790480b9e", packages: ".",
		tests: "Gossip",
	},
	{
		name: "Olric", module: "github.com/buraksezer/olric@v0.7.0", packages: "./...",
		renamed: "github.com/olric-data/olric",
	},
	{
		name: "Skipper", module: "github.com/zalando/skipper@v0.22.104", packages: "./swarm/... ./ratelimit",
		tests: "Swarm|Message|Node|Ratelimit|calcTotalRequestRate",
		note:  "The tests that start Redis in a container are excluded.",
	},
	{
		name: "MetalLB", module: "go.universe.tf/metallb@v0.16.2", packages: "./internal/speakerlist",
		note: "Its only test derives a key, so the run shows little more than that it builds.",
	},
}

// selectPrograms returns the programs whose names match.
func selectPrograms(pattern string) ([]program, error) {
	re, err := regexp.Compile("(?i)" + pattern)
	if err != nil {
		return nil, err
	}
	var selected []program
	for _, p := range programs {
		if re.MatchString(p.name) {
			selected = append(selected, p)
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("no program matches %q", pattern)
	}
	return selected, nil
}

// reference describes the memberlist version with which this library is compared.
func (p program) reference() string {
	if p.fork != "" {
		return "its fork of memberlist"
	}
	return "memberlist " + memberlistVersion
}

// path returns the module path under which the program's packages are imported.
func (p program) path() string {
	if p.renamed != "" {
		return p.renamed
	}
	path, _, _ := strings.Cut(p.module, "@")
	return path
}

// heading describes which tests of a program are run.
func (p program) heading() string {
	text := fmt.Sprintf("%s, packages %s", p.module, p.packages)
	if p.tests != "" {
		text += ", tests " + p.tests
	}
	if p.get != "" {
		text += ", with " + p.get
	}
	if p.fork != "" {
		text += ", made for " + p.fork
	}
	return text
}
