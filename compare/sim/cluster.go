package sim

// This file forms the clusters of experiments and records their membership events.

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// Cluster is the cluster of an experiment.
type Cluster struct {
	*cluster.Cluster[struct{}]
	options ClusterOptions

	mu      sync.Mutex
	changes []Change
}

type process = cluster.Process[struct{}]

// ClusterOptions configure a cluster.
type ClusterOptions struct {
	Size    int
	Spare   int // number of additional nodes that may be started later
	Library node.Library
	Other   node.Library // if set, every second node runs this library
	Seed    uint64
	Log     io.Writer
	// Preset applies to both libraries; "" means LAN. See [node.Options].
	Preset   string
	Settings []string // applied to both libraries
	// Rejoin makes each node periodically rejoin the first three nodes.
	Rejoin   bool
	Delegate func(number int) node.Delegate // may be nil
	Adjust   func(number int, config any)   // modifies a node's Config; may be nil

	// Profile is the host profile, if any. It turns compression off, to save CPU time.
	Profile *cluster.Profile

	// Processors are shared among the nodes. Without any, work takes no time.
	Processors []*simnet.Processor
}

// Change is a membership event that a node reported to its application.
type Change struct {
	At       time.Duration
	Observer int
	Subject  int
	Present  bool // true for a join or update, false for a leave or failure
}

// NewCluster creates a cluster with no running nodes.
func NewCluster(options ClusterOptions) *Cluster {
	o := cluster.Options{Conditions: simnet.LAN(), Seed: options.Seed, Profile: options.Profile}
	o.NumViews = options.Size + options.Spare
	return &Cluster{Cluster: cluster.New[struct{}](o), options: options}
}

// Form starts all nodes and joins them one at a time through the first node. It returns an error if
// the views have not converged five minutes later.
func (c *Cluster) Form() error {
	for i := range c.options.Size {
		if err := c.Start(i); err != nil {
			return err
		}
		if i == 0 {
			continue
		}
		if _, err := c.Node(i).Join(c.Addr(0)); err != nil {
			return err
		}
	}
	if _, converged := c.Views.Await(5 * time.Minute); !converged {
		return fmt.Errorf("sim: %d nodes did not converge: %d wrong entries", c.options.Size, c.Views.Wrong())
	}
	return nil
}

func nodeName(number int) string { return fmt.Sprintf("n%03d", number) }

// Start starts a node at a new address. The node knows no peers.
func (c *Cluster) Start(number int) error {
	p, err := c.Cluster.Start(number, netip.AddrPort{}, c.configure)
	if c.options.Rejoin && err == nil {
		go c.rejoin(p)
	}
	return err
}

func (c *Cluster) configure(p *process, o *node.Options) {
	options := &c.options
	p.Library = options.Library
	if options.Other != nil && p.Number%2 == 1 {
		p.Library = options.Other
	}
	if all := options.Processors; len(all) > 0 {
		p.Endpoint.RunOn(all[p.Number%len(all)])
	}
	o.Name = nodeName(p.Number)
	o.EnableCompression = options.Profile == nil
	o.Preset, o.Settings, o.Log = options.Preset, options.Settings, options.Log
	o.Changed = func(kind string, m node.Member) { c.record(p, kind, m) }
	if options.Delegate != nil {
		o.Delegate = options.Delegate(p.Number)
	}
	if options.Adjust != nil {
		o.Adjust = func(config any) { options.Adjust(p.Number, config) }
	}
}

// rejoin joins a process to the first three nodes every 30 s while it is up. It uses their current
// addresses, as if it resolved their names.
func (c *Cluster) rejoin(p *process) {
	const interval = 30 * time.Second
	// Real processes do not start at the same moment.
	time.Sleep(interval * time.Duration(p.Number) / time.Duration(c.options.Size+c.options.Spare))
	for ; p.IsUp(); time.Sleep(interval) {
		for seed := range min(3, c.options.Size) {
			if seed != p.Number && c.Process(seed) != nil {
				p.Join(c.Addr(seed))
			}
		}
	}
}

// Changes returns all changes so far that match the filter.
func (c *Cluster) Changes(filter func(Change) bool) []Change {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.changes), func(change Change) bool { return !filter(change) })
}

// clearChanges discards the changes so far.
func (c *Cluster) clearChanges() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.changes = nil
}

// Check returns an error if the events of a node contradict its member list.
func (c *Cluster) Check() error {
	for _, p := range c.Up() {
		if members := p.Members(); !c.Views.Matches(p.Number, members) {
			return fmt.Errorf("sim: %s lists %v, which differs from its events", p.Name, members)
		}
	}
	return nil
}

// record records an event, unless its process has stopped or its subject is an artificial member.
func (c *Cluster) record(p *process, kind string, m node.Member) {
	if p.Observe(kind, m) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.changes = append(c.changes, Change{c.Net.Now(), p.Number, cluster.Number(m.Name), kind != "leave"})
	}
}
