package worse

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// A Program is what a user could have written, with its network. Its settings have the form name=value, and differ from
// those of an ordinary program: eight nodes with the LAN preset, which pass on new broadcasts.
type Scenario []string

// dimension is something in which programs differ, with the unusual values. Names with a capital letter are those of
// fields of the Config of both libraries.
type dimension struct {
	name   string
	weight int
	values string
}

var dimensions = []dimension{
	{"nodes", 30, "2 3 3 4 5 5 6 13 13 20 40"},
	{"mixed", 8, "even odd"}, // these nodes run v0.7.0, as in the middle of a switch
	{"preset", 8, "wan local"},
	{"third", 4, "lan wan local"}, // the preset of every third node

	// the configuration: neighbours of the presets' values, and what programs use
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

	// what the program does with broadcasts
	{"app", 12, "none same list fill long confirmed once thrice"},
	{"relay", 8, "no"},
	{"senders", 6, "1"},
	{"rate", 4, "10 30"},
	{"size", 5, "300 1000 1350 2000"},
	{"burst", 5, "30 300"},   // so many at the same moment
	{"text", 4, "equal"},     // what a node sends is always the same
	{"payload", 2, "20 500"}, // of the answers to pings
	{"handle", 4, "1ms 50ms 1s"},
	{"state", 4, "10000 200000"},
	{"meta", 3, "100 500"},
	{"events", 3, "10ms 300ms 3s"},

	// how long other callbacks take
	{"ask", 4, "1ms 20ms 300ms"},  // GetBroadcasts
	{"snapshot", 3, "100ms 3s"},   // LocalState
	{"merge", 3, "100ms 3s"},      // MergeRemoteState
	{"vet", 3, "20ms 2s"},         // NotifyMerge of the node that all join
	{"ack", 3, "1ms 20ms 300ms"},  // AckPayload
	{"timing", 2, "20ms 2s"},      // NotifyPingComplete
	{"alone", 5, "write ask ack"}, // that takes 300 ms, only in the last node

	// the transport and the network
	{"send", 40, "direct"}, // the send path of the built-in transports, unless writes block
	{"write", 5, "1ms 20ms 300ms"},
	{"dial", 6, "1s 5s 20s"},
	{"streams", 4, "only short"},       // no datagrams; only the first Write to a stream arrives
	{"ip", 4, "same"},                  // all nodes have one, with different ports
	{"from", 6, "port gateway second"}, // what seems to be the sender's address: another port, one address for all, that of another interface
	{"net", 4, "wan"},
	{"loss", 4, "0.01 0.05 0.2"},
	{"double", 2, "0.2"},
	{"reorder", 2, "0.2"},
	{"sockets", 2, "8 32"},

	// calls that the program repeats
	{"start", 4, "together ring"},
	{"contacts", 5, "dead second"}, // Join also gets two addresses of lost machines, or gets that of another interface
	{"visits", 6, "100"},           // so many nodes come and go at the end, one after the other
	{"stay", 5, "0s 50ms 300ms"},   // visitors leave so soon after Join
	{"patience", 3, "1ms 100ms"},   // of Leave; the process then ends at once
	{"rejoin", 4, "1s 10s"},
	{"update", 4, "300ms 3s"}, // one node after the other, with this time between them
	{"reliable", 3, "200ms 2s"},
	{"ping", 2, "200ms 2s"},
	{"flood", 4, "10 100"},         // so many SendReliable of each node to the first one at the same moment
	{"directs", 4, "10 100"},       // the same with SendBestEffort
	{"allow", 4, "10s 40s"},        // half of the nodes refuse one with an AliveDelegate, until this time
	{"rotate", 3, "100ms 3s"},      // of keys, with this time between the nodes
	{"returns", 5, "100ms 3s 15s"}, // a node leaves, and is back after this time

	// faults of one node that is not among the first two
	{"cut", 3, "3s 12s 40s"},
	{"split", 3, "12s 40s"}, // not of one node, but of the second half
	{"stall", 3, "3s 12s 40s"},
	{"deaf", 2, "12s 40s"},
	{"mute", 2, "12s 40s"},
	{"lossy", 2, "0.3 0.7"},
	{"oneway", 2, "40s"},
	{"blocked", 4, "packets streams long"}, // for that node; long packets have more than 1000 bytes
	{"restarts", 4, "0s 1s 15s"},
	{"moves", 3, "0s 1s 15s"},
	{"crash", 4, "half most"},
	{"blackout", 4, "3s 20s"}, // all but the first die, and return at once after this time
	{"swap", 4, "0s 5s"},      // two restart, and get each other's address
	{"rolling", 5, "0s 5s"},   // all leave and return at another address, one after the other
	{"twin", 3, "yes early"},  // another node has the name of the last one, from the beginning of the restarts or 3 s before
}

// Singles returns all programs with a single unusual setting, and the ordinary one.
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

// Draw returns the program of a seed.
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

// Parse reads the output of String.
func Parse(text string) (Scenario, error) {
	p := Scenario(strings.Fields(text))
	for _, setting := range p {
		name, _, _ := strings.Cut(setting, "=")
		if !slices.ContainsFunc(dimensions, func(t dimension) bool { return t.name == name }) {
			return nil, fmt.Errorf("worse: there is no setting %q", setting)
		}
	}
	return p, nil
}

func (p Scenario) String() string { return strings.Join(p, " ") }

// Get returns the value of a setting, or "" if the program does not have it.
func (p Scenario) Get(name string) string {
	for _, setting := range p {
		if value, is := strings.CutPrefix(setting, name+"="); is {
			return value
		}
	}
	return ""
}

func (p Scenario) number(name string, usual float64) float64 {
	if n, err := strconv.ParseFloat(p.Get(name), 64); err == nil {
		return n
	}
	return usual
}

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

// hasDelegate reports whether the program sends broadcasts.
func (p Scenario) hasDelegate() bool { return p.Get("app") != "none" }

// fields returns the settings that are fields of the Config.
func (p Scenario) fields() (list []string) {
	for _, setting := range p {
		if setting[0] >= 'A' && setting[0] <= 'Z' {
			list = append(list, setting)
		}
	}
	return list
}

// has reports whether a program has all settings of another one, in which the value * stands for any.
func (p Scenario) has(other Scenario) bool {
	return !slices.ContainsFunc(other, func(setting string) bool {
		name, anyValue := strings.CutSuffix(setting, "=*")
		return !slices.Contains(p, setting) && (!anyValue || p.Get(name) == "")
	})
}
