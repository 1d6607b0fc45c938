// Package cluster runs nodes of both libraries on a simulated network and injects faults. It is the
// harness of all simulations and of the interoperability tests.
//
// A node has a number, which it keeps across restarts. Each run of a node is a [Process].
package cluster

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// Options configure a cluster.
type Options struct {
	Conditions simnet.Conditions
	Seed       uint64    // seeds the network's random source
	Keys       [][]byte  // the initial keyring of every node, with the primary key first
	Log        io.Writer // receives the output of Logf; may be nil
	NumViews   int       // the number of nodes that Views tracks; see Number for their names
	Profile    *Profile  // the host profile of every node; may be nil
}

// Cluster is a set of processes on one network. A is the type of their applications. All methods
// are safe for concurrent use.
type Cluster[A any] struct {
	Net   *simnet.Network
	Views *Views

	options     Options
	closing     chan struct{}
	background  sync.WaitGroup
	tasksPaused atomic.Bool

	mu        sync.Mutex    // protects the following fields and the state of each process
	processes []*Process[A] // the latest process of each number
	keys      [][]byte      // the keyring of processes that start from now on
}

// New returns a cluster without processes. The caller must call Close or Stop.
func New[A any](o Options) *Cluster[A] {
	return &Cluster[A]{
		Net:     simnet.NewNetwork(o.Conditions, o.Seed),
		Views:   NewViews(o.NumViews),
		options: o,
		closing: make(chan struct{}),
		keys:    o.Keys,
	}
}

// Process is one run of a node, from its start until it stops.
type Process[A any] struct {
	node.Node
	Number   int
	Name     string
	Addr     netip.AddrPort
	Endpoint *simnet.Endpoint
	Library  node.Library
	App      A

	cluster *Cluster[A]
	state   state
	left    bool // the process has begun to leave, and may have stopped since
}

// state is the stage of a process's life.
type state int

const (
	starting state = iota
	running
	leaving
	stopped
)

// Start starts a process that knows no peers, at a new address if addr is the zero value. configure
// sets the Library and App of the process and completes its options, which already have the
// endpoint and the keys.
func (c *Cluster[A]) Start(
	number int, addr netip.AddrPort, configure func(*Process[A], *node.Options),
) (*Process[A], error) {
	if !addr.IsValid() {
		addr = c.Net.NewAddr()
	}
	p := &Process[A]{Number: number, Addr: addr, Endpoint: c.Net.Listen(addr), cluster: c}
	o := node.Options{Endpoint: p.Endpoint, Keys: c.Keys()}
	configure(p, &o)
	p.Name = o.Name
	var periodic task
	if profile := c.options.Profile; profile != nil {
		periodic = profile.apply(p, &o)
	}

	c.mu.Lock()
	for len(c.processes) <= number {
		c.processes = append(c.processes, nil)
	}
	c.processes[number] = p
	c.Views.SetAddr(number, addr.String())
	c.mu.Unlock()

	n, err := p.Library.Start(o)
	if err != nil {
		return nil, fmt.Errorf("starting %s: %w", p.Name, err)
	}
	c.Logf("%s starts at %s", p.Name, addr)
	c.mu.Lock()
	defer c.mu.Unlock()
	p.Node, p.state = n, running
	p.startTask(periodic)
	return p, nil
}

// Process returns the latest process of a node in any state, or nil if the node was never started.
func (c *Cluster[A]) Process(number int) *Process[A] {
	c.mu.Lock()
	defer c.mu.Unlock()
	if number >= len(c.processes) {
		return nil
	}
	return c.processes[number]
}

// Node returns the process of a node if it is up, and otherwise nil.
func (c *Cluster[A]) Node(number int) *Process[A] {
	if p := c.Process(number); p.IsUp() {
		return p
	}
	return nil
}

// Addr returns the latest address of a node in the form that Join takes.
func (c *Cluster[A]) Addr(number int) string { return c.Process(number).Addr.String() }

// Select returns the latest process of each node for which keep returns true, ordered by number.
func (c *Cluster[A]) Select(keep func(*Process[A]) bool) []*Process[A] {
	c.mu.Lock()
	all := slices.Clone(c.processes)
	c.mu.Unlock()
	return slices.DeleteFunc(all, func(p *Process[A]) bool { return p == nil || !keep(p) })
}

// Running returns the processes that are up and not leaving.
func (c *Cluster[A]) Running() []*Process[A] { return c.Select((*Process[A]).IsRunning) }

// Up returns the processes that are up, including those that are leaving.
func (c *Cluster[A]) Up() []*Process[A] { return c.Select((*Process[A]).IsUp) }

// IsRunning reports whether the process is up and not leaving. p may be nil.
func (p *Process[A]) IsRunning() bool { return p.in(running, running) }

// IsUp reports whether the process has started and not yet stopped. p may be nil.
func (p *Process[A]) IsUp() bool { return p.in(running, leaving) }

// IsMember reports whether peers should list the process: it is starting or running. p may be nil.
func (p *Process[A]) IsMember() bool { return p.in(starting, running) }

// in reports whether the process's state is between first and last, inclusive. p may be nil.
func (p *Process[A]) in(first, last state) bool {
	if p == nil {
		return false
	}
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	return first <= p.state && p.state <= last
}

// Observe applies a membership event of the process to the cluster's Views. It reports whether the
// event counts, which requires that the process is a member and that the subject is tracked.
func (p *Process[A]) Observe(kind string, m node.Member) bool {
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	return p.state <= running && p.cluster.Views.Observe(p.Number, kind, m)
}

// Keys returns the keyring of processes that start now, with the primary key first.
func (c *Cluster[A]) Keys() [][]byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.keys)
}

// Logf writes a line with the network's time to the log, if there is one.
func (c *Cluster[A]) Logf(format string, args ...any) {
	if log := c.options.Log; log != nil {
		fmt.Fprintf(log, "%8.3f %s\n", c.Net.Now().Seconds(), fmt.Sprintf(format, args...))
	}
}

// Go runs f on a goroutine that Stop waits for.
func (c *Cluster[A]) Go(f func()) { c.background.Go(f) }

// Closing returns a channel that is closed when Stop begins.
func (c *Cluster[A]) Closing() <-chan struct{} { return c.closing }

// Sleep waits for d, or until Stop begins.
func (c *Cluster[A]) Sleep(d time.Duration) {
	if d <= 0 {
		return
	}
	select {
	case <-time.After(d):
	case <-c.closing:
	}
}

// Stop kills all processes, closes the network and waits for the goroutines started with Go.
func (c *Cluster[A]) Stop() {
	close(c.closing)
	for _, p := range c.Up() {
		p.Crash()
		c.Go(func() { p.Shutdown() })
	}
	c.Net.Close()
	c.background.Wait()
}

// Close is Stop for use in virtual time. It also waits until the goroutines and timers that v0.7.0
// leaves behind have ended, because none may remain at the end of a synctest bubble.
func (c *Cluster[A]) Close() {
	c.Stop()
	time.Sleep(10 * time.Minute)
}

// Until polls a condition at the given interval. It returns the time until the condition held, or
// the limit and false.
func Until(limit, interval time.Duration, holds func() bool) (time.Duration, bool) {
	start := time.Now()
	for ; !holds(); time.Sleep(interval) {
		if time.Since(start) >= limit {
			return limit, false
		}
	}
	return time.Since(start), true
}
