package main

// This file lists the programs whose test suites are run.

import (
	"fmt"
	"os"
	"path/filepath"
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
	shim     []edit // edits needed to build with a memberlist release or with this library
	note     string // printed before the program's tests run
}

// edit replaces all matches of a regular expression in some files of a program.
type edit struct{ files, find, replacement string }

// addedFields are the exported fields of Config that v0.7.0 does not have.
const addedFields = `"AdaptiveProbeTimeout", "CompressionAlgorithm", "Detector", "GossipBurst", "MetricSink", "MinEncryptionVersion", ` +
	`"NodeSelection", "PeersFile", "PushPullNodes", "ReconnectInterval", "ReconnectTimeout", "RejoinInterval", ` +
	`"SeedSource", "Seeds", "StructuredLogger", "TLS",`

// programs lists the known programs that use memberlist, have tests for it, and are available from
// the module proxy.
var programs = []program{
	{
		name: "Serf", module: "github.com/hashicorp/serf@v0.11.0", packages: "./...",
		note: "TestForceLeaveCommandRun_prune occasionally fails with either library, because Serf removes " +
			"the node in a goroutine for which the test does not wait: 4 of 320 runs on v0.7.0, 1 of 320 on this library.",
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
		note: "It needs Grafana's fork, with which it is compared instead of v0.7.0.",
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
	{
		name: "Nomad, peers", module: "github.com/hashicorp/nomad@v1.11.1", packages: "./nomad/peers",
		get:  "github.com/hashicorp/serf@v0.11.0 github.com/hashicorp/nomad/api@v0.0.0-20261016150620-df630b26e78a",
		shim: []edit{{"go.mod", `(?m)^replace github.com/hashicorp/nomad/api .*$`, ``}},
	},
	{
		name: "Consul, servers", module: "github.com/hashicorp/consul@v1.20.0", packages: "./agent/consul ./agent/consul/wanfed",
		tests: "Serf|LAN|WAN|Join|Leave|Member|Merge|Keyring|SplitNodeName",
		get:   "github.com/hashicorp/serf@v0.11.0",
		shim: []edit{
			{"go.mod", `(?ms)^replace \(.*?^\)$`, ``},
			// Only Consul's commands need the troubleshoot module.
			{"go.mod", `(?m)^\tgithub.com/hashicorp/consul/troubleshoot .*$`, ``},
			{"agent/consul/server_ce.go", `"github.com/armon/go-metrics"`, `"github.com/hashicorp/go-metrics"`},
			{"agent/consul/server_serf.go", `"github.com/armon/go-metrics"`, `"github.com/hashicorp/go-metrics"`},
			{"agent/consul/config_test.go", `"AwarenessMaxMultiplier",`, `"AwarenessMaxMultiplier", "MsgpackUseNewTimeFormat", ` + addedFields},
			{"agent/consul/config_test.go", `"BroadcastTimeout",`, `"BroadcastTimeout", "MsgpackUseNewTimeFormat",`},
		},
		note: "It requires older versions of memberlist and Serf. Two of its files use the type of metric labels from armon/go-metrics; " +
			"they are changed to use hashicorp/go-metrics, as v0.7.0 does. TestCloneSerfLANConfig lists the fields of the " +
			"configurations, and fails if there are others. `MsgpackUseNewTimeFormat`, which v0.7.0 has, and the fields that only " +
			"this library has are added to its lists. TestServer_Leave sometimes fails with either library, because its two servers " +
			"lose their leader: 14 of 48 runs with v0.7.0 and 4 of 48 with this library, at the same time on a busy machine.",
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

// apply makes the edit in a copy of the program. An edit that matches nothing is out of date, and
// is an error.
func (e edit) apply(dir string) error {
	find, err := regexp.Compile(e.find)
	if err != nil {
		return err
	}
	files, err := filepath.Glob(filepath.Join(dir, e.files))
	if err != nil {
		return err
	}
	changed := false
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		if !find.Match(text) {
			continue
		}
		changed = true
		if err := os.WriteFile(file, find.ReplaceAllLiteral(text, []byte(e.replacement)), 0o644); err != nil {
			return err
		}
	}
	if !changed {
		return fmt.Errorf("no file %s contains a match for %q", e.files, e.find)
	}
	return nil
}
