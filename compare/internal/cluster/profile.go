package cluster

// This file defines the host profiles.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// Profile is a host profile: the transport, timing and delegates that an application imposes on the
// library that it embeds. The settings and delegates of a scenario take precedence. Compression is
// left to the scenario, because it affects only the cost of a simulation.
type Profile struct {
	Name          string // identifies the profile in flags and results
	Title         string
	ProbeInterval time.Duration

	newCarrier func(*simnet.Endpoint) simnet.Carrier // nil for the library's own transport
	settings   []string

	// embed installs the application's delegates. It returns the application's periodic task.
	embed func(host, *node.Options) task
}

// The host profiles.
var (
	// UDP is the LAN preset on the library's own transport, with a Delegate that has no broadcasts.
	UDP = &Profile{Name: "udp", Title: "Plain UDP", ProbeInterval: time.Second, embed: embedIdle}

	// Serf adds Serf's delegates and reconnect loop to UDP, with Consul's merge rule.
	Serf = &Profile{Name: "serf", Title: "Serf", ProbeInterval: time.Second, embed: embedInSerf}

	// Ckit is an application of ckit that rejoins its peers every minute. See [simnet.NewCkit].
	Ckit = &Profile{
		Name: "ckit", Title: "ckit", ProbeInterval: 5 * time.Second,
		newCarrier: simnet.NewCkit, settings: grafanaSettings, embed: embedInCkit,
	}

	// Dskit is an application of dskit that gossips the heartbeats of a ring. See
	// [simnet.NewDskit].
	Dskit = &Profile{
		Name: "dskit", Title: "dskit", ProbeInterval: 5 * time.Second,
		newCarrier: simnet.NewDskit, settings: grafanaSettings, embed: embedInDskit,
	}
)

// grafanaSettings are the other changes that both ckit and dskit make to the LAN preset.
var grafanaSettings = []string{"ProbeTimeout=2s", "TCPTimeout=2s", "DisableTcpPings=true", "UDPBufferSize=10485760"}

// Profiles returns all host profiles.
func Profiles() []*Profile { return []*Profile{UDP, Serf, Ckit, Dskit} }

// UsesDatagrams reports whether packets travel as datagrams rather than on connections.
func (pr *Profile) UsesDatagrams() bool { return pr.newCarrier == nil }

// Settings returns the changes that the application makes to the LAN preset, in the form that
// [node.Apply] takes.
func (pr *Profile) Settings() []string {
	return append(slices.Clone(pr.settings), "ProbeInterval="+pr.ProbeInterval.String())
}

// NewCarrier starts the profile's transport on an endpoint.
func (pr *Profile) NewCarrier(e *simnet.Endpoint) simnet.Carrier {
	if pr.UsesDatagrams() {
		return e
	}
	return pr.newCarrier(e)
}

// apply completes the options of a node, and returns the application's periodic task.
func (pr *Profile) apply(h host, o *node.Options) task {
	o.Carrier = pr.NewCarrier(o.Endpoint)
	o.DirectSend = pr.UsesDatagrams()
	o.StallTimers = true // affects only this library; the timers of v0.7.0 keep running
	o.Defaults = pr.Settings()
	if o.Changed == nil {
		o.Changed = func(string, node.Member) {}
	}
	return pr.embed(h, o)
}

// task is work that an application does at an interval. The zero value does nothing.
type task struct {
	interval time.Duration
	run      func()
}

// PauseTasks suspends the periodic tasks of the profile's application until resume is called. It
// makes the preparation of a scenario cheaper to simulate.
func (c *Cluster[A]) PauseTasks() (resume func()) {
	c.tasksPaused.Store(true)
	return func() { c.tasksPaused.Store(false) }
}

// startTask runs a task until the process stops, beginning at a random phase.
func (p *Process[A]) startTask(t task) {
	if t.run == nil {
		return
	}
	c := p.cluster
	c.Go(func() {
		delay := time.Duration(p.random("phase").Int64N(int64(t.interval)))
		for {
			select {
			case <-time.After(delay):
			case <-p.Endpoint.Closed():
				return
			case <-c.closing:
				return
			}
			p.Endpoint.WaitWhileStalled()
			if !c.tasksPaused.Load() {
				t.run()
			}
			delay = t.interval
		}
	})
}
