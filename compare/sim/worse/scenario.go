package worse

// This file defines the settings of a scenario, and draws and parses scenarios.

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// A Scenario describes an application that a user could have written, and its network. Each setting
// has the form name=value and is a deviation from the baseline: eight nodes with the LAN preset
// that rebroadcast new broadcasts.
type Scenario []string

// dimension is a setting in which scenarios differ, with its non-baseline values. Capitalized names
// are fields of both libraries' Config.
type dimension struct {
	name   string
	weight int
	values string
}

var dimensions = []dimension{
	{"nodes", 30, "2 3 3 4 5 5 6 13 13 20 40"},
	{"mixed", 8, "even odd"}, // these nodes run v0.7.0, as during a migration
	{"preset", 8, "wan local"},
	{"third", 4, "lan wan local"}, // the preset of every third node

	// Configuration: values near those of the presets, and values that applications use.
	{"TCPTimeout", 2, "100ms 1s 3s 30s"},
	{"IndirectChecks", 2, "0 1 2 5 10"},
	{"RetransmitMult", 3, "1 2 3 6 10"},
	{"SuspicionMult", 3, "1 2 3 5 8"},
	{"SuspicionMaxTimeoutMult", 2, "1 2 3 10"},
	{"PushPullInterval", 4, "0s 1s 5s 15s 60s 10m"},
	{"ProbeInterval", 4, "0s 100ms 200ms 500ms 2s 5s"},
	{"ProbeTimeout", 3, "10ms 50ms 100ms 200ms 1s 3s"},
	{"DisableTcpPings", 2, "true"},
	{"AwarenessMaxMultiplier", 2, "1 2 16"},
	{"GossipInterval", 5, "0s 20ms 50ms 500ms 1s 5s"},
	{"GossipNodes", 4, "0 1 2 4 6 10"},
	{"GossipToTheDeadTime", 3, "0s 1s 5s 15s 60s 10m"},
	{"EnableCompression", 2, "false"},
	{"HandoffQueueDepth", 3, "1 16 64 4096"},
	{"UDPBufferSize", 3, "512 900 1200 9000 60000"},
	{"DeadNodeReclaimTime", 2, "1s 10s 30s"},
	{"ProtocolVersion", 1, "1 3 4 5"},
	{"RequireNodeNames", 1, "true"},
	{"Label", 1, "x"},
	{"QueueCheckInterval", 1, "1s"},
	{"key", 2, "16 32"},

	// How the application handles broadcasts.
	{"app", 12, "none same list fill long confirmed once thrice"},
	{"relay", 8, "no"},
	{"senders", 6, "1"},
	{"rate", 4, "10 30"},
	{"size", 5, "300 1000 1350 2000"},
	{"burst", 5, "30 300"},   // broadcasts sent simultaneously
	{"text", 4, "equal"},     // each node always sends the same text
	{"payload", 2, "20 500"}, // size of the ack payload
	{"handle", 4, "1ms 50ms 1s"},
	{"state", 4, "10000 200000"},
	{"meta", 3, "100 500"},
	{"events", 3, "10ms 300ms 3s"},

	// How long other callbacks take.
	{"ask", 4, "1ms 20ms 300ms"},  // GetBroadcasts
	{"snapshot", 3, "100ms 3s"},   // LocalState
	{"merge", 3, "100ms 3s"},      // MergeRemoteState
	{"vet", 3, "20ms 2s"},         // NotifyMerge on the node that all others join
	{"ack", 3, "1ms 20ms 300ms"},  // AckPayload
	{"timing", 2, "20ms 2s"},      // NotifyPingComplete
	{"alone", 5, "write ask ack"}, // this step takes 300 ms, on the last node only

	// The transport and the network.
	{"send", 40, "direct"}, // the send path of the built-in transports, unless writes block
	{"write", 5, "1ms 20ms 300ms"},
	{"dial", 6, "1s 5s 20s"},
	// only: no datagrams. short: only the first Write to a stream arrives.
	{"streams", 4, "only short"},
	{"ip", 4, "same"}, // all nodes share an IP address and use different ports
	// The apparent source address: another port, one address for all nodes, or a second interface.
	{"from", 6, "port gateway second"},
	{"net", 4, "wan"},
	{"loss", 4, "0.01 0.05 0.2"},
	{"double", 2, "0.2"},
	{"reorder", 2, "0.2"},
	{"sockets", 2, "8 32"},

	// The calls that the application repeats.
	{"start", 4, "together ring"},
	// dead: Join also gets the addresses of two failed machines. second: Join gets the address of a
	// second interface.
	{"contacts", 5, "dead second"},
	{"visits", 6, "100"},         // short-lived nodes that join and leave in turn at the end
	{"stay", 5, "0s 50ms 300ms"}, // time after Join at which those nodes leave
	{"patience", 3, "1ms 100ms"}, // Leave's timeout; the process then exits immediately
	{"rejoin", 4, "1s 10s"},
	{"update", 4, "300ms 3s"}, // interval between updates, from one node after another
	{"reliable", 3, "200ms 2s"},
	{"ping", 2, "200ms 2s"},
	{"flood", 4, "10 100"},         // simultaneous SendReliable calls per node to the first node
	{"directs", 4, "10 100"},       // like flood, with SendBestEffort
	{"allow", 4, "10s 40s"},        // until then, half of the AliveDelegates reject one node
	{"rotate", 3, "100ms 3s"},      // key rotation, with this delay between nodes
	{"returns", 5, "100ms 3s 15s"}, // a node leaves and returns after this time

	// Faults of one node, which is never one of the first two.
	{"cut", 3, "3s 12s 40s"},
	{"split", 3, "12s 40s"}, // affects the second half of the nodes
	{"stall", 3, "3s 12s 40s"},
	{"deaf", 2, "12s 40s"},
	{"mute", 2, "12s 40s"},
	{"lossy", 2, "0.3 0.7"},
	{"oneway", 2, "40s"},
	{"blocked", 4, "packets streams long"}, // long: packets of more than 1000 bytes
	{"restarts", 4, "0s 1s 15s"},
	{"moves", 3, "0s 1s 15s"},
	{"crash", 4, "half most"},
	{"blackout", 4, "3s 20s"}, // all nodes but the first crash, and return together after this time
	{"swap", 4, "0s 5s"},      // two nodes restart with each other's address
	{"rolling", 5, "0s 5s"},   // all but the first leave in turn and return at new addresses
	// A second node has the last node's name, from the start of the restarts or 3 s earlier.
	{"twin", 3, "yes early"},
}

// Singles returns the baseline and all scenarios with a single setting.
func Singles() []Scenario {
	all := []Scenario{{}}
	for _, t := range dimensions {
		for value := range strings.FieldsSeq(t.values) {
			if p := (Scenario{t.name + "=" + value}); !slices.Equal(p, all[len(all)-1]) {
				all = append(all, p)
			}
		}
	}
	return all
}

// Draw returns the scenario that a seed determines.
func Draw(seed uint64) Scenario {
	rng := simnet.Random(seed, "program")
	count := 2 + min(int(rng.ExpFloat64()*2.5), 8)
	var p Scenario
	for len(p) < count {
		t := drawDimension(rng)
		if p.Get(t.name) == "" {
			values := strings.Fields(t.values)
			p = append(p, t.name+"="+values[rng.IntN(len(values))])
		}
	}
	slices.Sort(p)
	return p
}

// drawDimension chooses a dimension at random, in proportion to the weights.
func drawDimension(rng *rand.Rand) dimension {
	sum := 0
	for _, t := range dimensions {
		sum += t.weight
	}
	at := rng.IntN(sum)
	for _, t := range dimensions {
		if at -= t.weight; at < 0 {
			return t
		}
	}
	panic("unreachable")
}

// Parse parses the output of String.
func Parse(text string) (Scenario, error) {
	p := Scenario(strings.Fields(text))
	for _, setting := range p {
		name, _, _ := strings.Cut(setting, "=")
		if !slices.ContainsFunc(dimensions, func(t dimension) bool { return t.name == name }) {
			return nil, fmt.Errorf("worse: unknown setting %q", setting)
		}
	}
	return p, nil
}

func (p Scenario) String() string { return strings.Join(p, " ") }

// Get returns the value of a setting, or "" if the scenario does not have it.
func (p Scenario) Get(name string) string {
	for _, setting := range p {
		if value, is := strings.CutPrefix(setting, name+"="); is {
			return value
		}
	}
	return ""
}

// number returns the numeric value of a setting, or usual if the scenario does not have it.
func (p Scenario) number(name string, usual float64) float64 {
	if n, err := strconv.ParseFloat(p.Get(name), 64); err == nil {
		return n
	}
	return usual
}

// duration returns the value of a setting as a duration, or 0 if the scenario does not have it.
func (p Scenario) duration(name string) time.Duration {
	d, _ := time.ParseDuration(p.Get(name))
	return d
}

// numVisits returns the number of nodes that join and leave one after another at the end of a run.
func (p Scenario) numVisits() int {
	visits := int(p.number("visits", 0))
	if p.Get("stay") != "" {
		return max(visits, 30)
	}
	return visits
}

// hasDelegate reports whether the application has a Delegate, and therefore sends broadcasts.
func (p Scenario) hasDelegate() bool { return p.Get("app") != "none" }

// fields returns the settings that are Config fields.
func (p Scenario) fields() (list []string) {
	for _, setting := range p {
		if setting[0] >= 'A' && setting[0] <= 'Z' {
			list = append(list, setting)
		}
	}
	return list
}

// has reports whether p contains all settings of other, in which the value * matches any value.
func (p Scenario) has(other Scenario) bool {
	return !slices.ContainsFunc(other, func(setting string) bool {
		name, anyValue := strings.CutSuffix(setting, "=*")
		return !slices.Contains(p, setting) && (!anyValue || p.Get(name) == "")
	})
}
