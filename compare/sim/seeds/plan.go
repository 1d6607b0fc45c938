package seeds

// This file derives a cluster and its faults from a seed.

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// A Case identifies a run: a seed, optionally restricted to some of its nodes and faults.
type Case struct {
	Seed   uint64 `json:"seed"`
	Nodes  int    `json:"nodes,omitempty"` // 0 means as many as the seed determines
	Faults []int  `json:"faults"`          // fault numbers to run; nil means all
}

// Args returns the command-line arguments that replay the case.
func (c Case) Args() string {
	args := fmt.Sprintf("-seed %d", c.Seed)
	if c.Nodes > 0 {
		args += fmt.Sprintf(" -nodes %d", c.Nodes)
	}
	if c.Faults != nil {
		args += " -faults " + FormatFaults(c.Faults)
	}
	return args
}

// FormatFaults formats fault numbers for the -faults flag.
func FormatFaults(numbers []int) string {
	if len(numbers) == 0 {
		return "none"
	}
	var texts []string
	for _, n := range numbers {
		texts = append(texts, strconv.Itoa(n))
	}
	return strings.Join(texts, ",")
}

// ParseFaults parses the output of FormatFaults.
func ParseFaults(text string) ([]int, error) {
	numbers := []int{}
	if text == "none" {
		return numbers, nil
	}
	for field := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(field)
		if err != nil {
			return nil, fmt.Errorf("seeds: %q is not a list of fault numbers", text)
		}
		numbers = append(numbers, n)
	}
	return numbers, nil
}

// Plan is a cluster with its faults.
type Plan struct {
	Case       Case
	Nodes      int
	Theirs     []bool // whether each node runs v0.7.0
	Options    node.Options
	Conditions simnet.Conditions
	Network    string // name of the network conditions
	Span       time.Duration
	Faults     []Fault
}

// Fault is one fault in a plan.
type Fault struct {
	Number  int
	Kind    string
	At, For time.Duration // start, relative to the initial convergence, and duration
	A, B    uint32        // affected nodes, modulo the number of nodes
	Size    float64       // severity, from 0 to 1
	Seed    uint64        // for further random choices
}

func (f Fault) String() string {
	return fmt.Sprintf("#%d %s at %s for %s, nodes %d and %d, size %.2f", f.Number, f.Kind,
		f.At, f.For, f.A, f.B, f.Size)
}

// New returns the plan of a case.
func New(c Case) *Plan {
	p := &Plan{Case: c}
	rng := simnet.Random(c.Seed, "cluster", 0)
	p.Nodes = 3 + int(rng.ExpFloat64()*4)
	p.Nodes = min(p.Nodes, 24)
	p.drawLibraries(rng)
	p.drawOptions(rng)
	p.drawConditions(rng)
	p.Span = time.Duration(30+rng.IntN(120)) * time.Second
	count := 1 + rng.IntN(12)
	for i := range count {
		if f := drawFault(simnet.Random(c.Seed, "fault", i), i, p.Span); c.Faults == nil || slices.Contains(c.Faults, i) {
			p.Faults = append(p.Faults, f)
		}
	}
	if c.Nodes > 0 {
		p.Nodes = min(p.Nodes, c.Nodes)
	}
	p.Theirs = p.Theirs[:p.Nodes]
	return p
}

// drawLibraries makes one cluster in four mixed, with about half of its nodes running v0.7.0.
func (p *Plan) drawLibraries(rng *rand.Rand) {
	p.Theirs = make([]bool, p.Nodes)
	if rng.IntN(4) != 0 {
		return
	}
	for i := range p.Theirs {
		p.Theirs[i] = i%2 == 1
	}
}

// Mixed reports whether the cluster has nodes of both libraries.
func (p *Plan) Mixed() bool { return slices.Contains(p.Theirs, true) }

func (p *Plan) drawOptions(rng *rand.Rand) {
	o := &p.Options
	o.Preset = []string{"lan", "lan", "lan", "local", "local", "wan"}[rng.IntN(6)]
	o.ProtocolVersion = []uint8{0, 0, 0, 5, 1}[rng.IntN(5)]
	o.EnableCompression = rng.IntN(2) == 0
	o.Streams = rng.IntN(8) == 0
	o.DisableTcpPings = rng.IntN(8) == 0
	if rng.IntN(3) == 0 {
		o.Label = "seeds"
	}
	if rng.IntN(2) == 0 {
		o.Keys = [][]byte{bytes.Repeat([]byte{1}, []int{16, 24, 32}[rng.IntN(3)])}
	}
	if rng.IntN(4) == 0 {
		o.DeadNodeReclaimTime = time.Duration(1+rng.IntN(30)) * time.Second
	}
}

func (p *Plan) drawConditions(rng *rand.Rand) {
	p.Network = []string{"lan", "lan", "lossy", "disorder", "wan"}[rng.IntN(5)]
	if p.Network == "wan" && p.Options.Preset == "local" {
		p.Network = "lan" // the local preset's ProbeTimeout is shorter than a WAN round trip
	}
	switch p.Network {
	case "lan":
		p.Conditions = simnet.LAN()
	case "lossy":
		p.Conditions = simnet.LAN()
		p.Conditions.Loss = rng.Float64() * 0.1
	case "disorder":
		p.Conditions = simnet.LAN()
		p.Conditions.Duplicate, p.Conditions.Reorder, p.Conditions.ReorderBy = 0.1, 0.2, time.Second
	case "wan":
		p.Conditions = simnet.WAN()
	}
}

// drawFault returns a random fault that ends within span.
func drawFault(rng *rand.Rand, number int, span time.Duration) Fault {
	at := time.Duration(rng.Float64() * float64(span))
	return Fault{
		Number: number, Kind: kinds[rng.IntN(len(kinds))].name,
		At:  at.Round(time.Millisecond),
		For: min(time.Duration(rng.ExpFloat64()*float64(15*time.Second)), span-at).Round(time.Millisecond),
		A:   rng.Uint32(), B: rng.Uint32(), Size: rng.Float64(), Seed: rng.Uint64(),
	}
}

func (p *Plan) String() string {
	var b strings.Builder
	o := p.Options
	fmt.Fprintf(&b, "%d nodes", p.Nodes)
	if p.Mixed() {
		b.WriteString(", the odd-numbered ones running v0.7.0")
	}
	fmt.Fprintf(&b, "; preset %s, network %s, protocol %d, label %q, keys %d, streams only %t, reclaim %s; %s",
		o.Preset, p.Network, o.ProtocolVersion, o.Label, len(o.Keys), o.Streams, o.DeadNodeReclaimTime, p.Span)
	for _, f := range p.Faults {
		b.WriteString("\n  " + f.String())
	}
	return b.String()
}
