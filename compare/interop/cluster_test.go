package interop_test

// This file is the cluster harness that the package's tests share.

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	harness "github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

const latency = time.Millisecond

// peer is a node of a cluster: its most recent process, and the configuration for its next start.
type peer struct {
	*harness.Process[*node.App]
	number int
	lib    node.Library
	opts   node.Options
	addr   netip.AddrPort
}

// local returns the peer's own entry in its member list.
func (p *peer) local() node.Member { return p.App.Seen(p.Name) }

// cluster is a set of nodes on one simulated network, or on real sockets.
type cluster struct {
	*harness.Cluster[*node.App]
	t     testing.TB
	peers []*peer
}

func newCluster(t testing.TB) *cluster {
	conditions := simnet.Conditions{Latency: simnet.Fixed(latency), SocketQueue: 4096}
	return &cluster{Cluster: harness.New[*node.App](harness.Options{Conditions: conditions, Seed: 1}), t: t}
}

// add starts a new peer at the next simulated address, or on a real socket if opts has a bind
// address. The hooks can modify its application before it starts.
func (c *cluster) add(lib node.Library, opts node.Options, hooks ...func(*node.App)) *peer {
	p := &peer{number: len(c.peers), lib: lib, opts: opts}
	c.peers = append(c.peers, p)
	if opts.BindAddr == "" {
		p.addr = c.Net.NewAddr()
	} else {
		p.addr = netip.AddrPortFrom(netip.MustParseAddr(opts.BindAddr), uint16(opts.BindPort))
	}
	c.start(p, hooks...)
	return p
}

// start starts a peer's node with a fresh application.
func (c *cluster) start(p *peer, hooks ...func(*node.App)) {
	c.t.Helper()
	var err error
	p.Process, err = c.Start(p.number, p.addr, func(proc *harness.Process[*node.App], o *node.Options) {
		app := &node.App{AckPayload: []byte("payload of " + p.opts.Name)}
		app.SetMeta("meta of " + p.opts.Name)
		for _, hook := range hooks {
			hook(app)
		}
		proc.Library, proc.App, *o = p.lib, app, p.opts
		if o.BindAddr == "" {
			o.Endpoint = proc.Endpoint
		}
		app.Configure(o)
	})
	require.NoError(c.t, err)
}

// join makes p join the others, and checks that it reached all of them.
func (c *cluster) join(p *peer, others ...*peer) {
	c.t.Helper()
	var hosts []string
	for _, o := range others {
		hosts = append(hosts, o.addr.String())
	}
	n, err := p.Join(hosts...)
	require.NoError(c.t, err, "%s joins %v", p.Name, hosts)
	require.Equal(c.t, len(hosts), n, "%s joins %v", p.Name, hosts)
}

// kill stops a node without leaving the cluster.
func (c *cluster) kill(p *peer) {
	c.t.Helper()
	p.App.End()
	require.NoError(c.t, c.Kill(p.number))
}

// stop stops all running nodes, and then the network.
func (c *cluster) stop() {
	for _, p := range c.running() {
		c.kill(p)
	}
	c.Close()
}

func (c *cluster) running() []*peer {
	return slices.DeleteFunc(slices.Clone(c.peers), func(p *peer) bool { return !p.IsUp() })
}

// others returns all running peers except the given one.
func (c *cluster) others(except *peer) []*peer {
	return slices.DeleteFunc(c.running(), func(p *peer) bool { return p == except })
}

// waitFor polls a condition every 50 ms until it holds, and fails the test after limit.
func (c *cluster) waitFor(limit time.Duration, what string, holds func() bool) {
	c.t.Helper()
	if _, held := harness.Until(limit, 50*time.Millisecond, holds); !held {
		require.FailNow(c.t, "timed out after "+limit.String()+" waiting for: "+what, c.dump())
	}
}

// awaitConvergence waits until every running node lists exactly the running nodes. It then waits
// for the corresponding events, which this library delivers slightly later.
func (c *cluster) awaitConvergence(limit time.Duration) {
	c.t.Helper()
	c.waitFor(limit, "every node lists every node", func() bool {
		want := names(c.running())
		return every(c.running(), func(p *peer) bool { return slices.Equal(memberNames(p.Members()), want) })
	})
	time.Sleep(50 * time.Millisecond)
}

// every reports whether the condition holds for all of the peers.
func every(peers []*peer, holds func(*peer) bool) bool {
	return !slices.ContainsFunc(peers, func(p *peer) bool { return !holds(p) })
}

func names(peers []*peer) []string {
	var all []string
	for _, p := range peers {
		all = append(all, p.Name)
	}
	slices.Sort(all)
	return all
}

func memberNames(members []node.Member) []string {
	var all []string
	for _, m := range members {
		all = append(all, m.Name)
	}
	slices.Sort(all)
	return all
}

// eventKinds returns the kinds of p's events about the named node, separated by spaces.
func eventKinds(p *peer, about string) string {
	var all []string
	for _, e := range p.App.Events(about) {
		all = append(all, e.Kind)
	}
	return strings.Join(all, " ")
}

// dump returns each node's member list and last log lines, to diagnose a failure.
func (c *cluster) dump() string {
	var b strings.Builder
	for _, p := range c.peers {
		if !p.IsUp() {
			fmt.Fprintf(&b, "%s (%s): not running\n", p.Name, p.lib.Name())
			continue
		}
		fmt.Fprintf(&b, "%s (%s) lists %v\n", p.Name, p.lib.Name(), memberNames(p.Members()))
		lines := p.App.Log.Lines(0)
		for _, line := range lines[max(0, len(lines)-12):] {
			fmt.Fprintf(&b, "    %s\n", line)
		}
	}
	return b.String()
}
