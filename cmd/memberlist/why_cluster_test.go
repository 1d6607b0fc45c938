package main

// This file tests the why command against whole clusters in virtual time. Each fault is examined at
// many moments while it lasts and after it has ended.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// faultyCluster is a cluster on an in-memory network that can drop packets and connections
// separately.
type faultyCluster struct {
	t     *testing.T
	nodes []*memberlist.Memberlist
	seeds memberlist.MockNetwork

	refusalDelay time.Duration // how long a dial takes to report a closed port
	numSaving    int           // number of nodes, from the first, that have peers files
	dir          string        // holds the peers files

	changes []func(*memberlist.Config) // applied to the Config of every process

	mu        sync.Mutex
	rand      *rand.Rand
	addrs     []string // the current address of each node
	endpoints map[string]*faultyEndpoint
	drops     func(from, to int, tcp bool) bool // called with mu held
	hung      map[int]bool                      // nodes that accept connections but never read them
	delay     func(from, to int) time.Duration  // of a packet or a handshake; called with mu held
	dialError func(from, to int) error          // of a dial that fails at once; called with mu held
	stuck     func(from, to int) bool           // the connection carries no data; called with mu held
}

// newFaultyCluster returns a healthy cluster that has settled.
func newFaultyCluster(t *testing.T, size int) *faultyCluster { return newSavingCluster(t, size, 0) }

// newSavingCluster is like newFaultyCluster, but the first numSaving nodes save their peers and
// journals.
func newSavingCluster(t *testing.T, size, numSaving int, changes ...func(*memberlist.Config)) *faultyCluster {
	seed := testSeed(t)
	c := &faultyCluster{
		t: t, numSaving: numSaving, nodes: make([]*memberlist.Memberlist, size), addrs: make([]string, size),
		rand: rand.New(rand.NewPCG(seed, 2)), endpoints: make(map[string]*faultyEndpoint), hung: make(map[int]bool),
		changes: changes,
	}
	if numSaving > 0 {
		c.dir = t.TempDir()
	}
	c.seeds.Seed(seed)
	t.Cleanup(func() {
		for _, m := range c.nodes {
			_ = m.Shutdown()
		}
		time.Sleep(time.Minute) // pending dials time out
	})
	for node := range slices.Backward(c.nodes) {
		c.start(node, 0)
	}
	time.Sleep(40*time.Second + 300*time.Millisecond)
	return c
}

// faultyEndpoint is the transport of one process.
type faultyEndpoint struct {
	*memberlist.MockTransport // carries no traffic, but gives the node a seeded random source

	cluster *faultyCluster
	node    int
	addr    *net.UDPAddr
	packets chan *memberlist.Packet
	streams chan net.Conn
	closed  chan struct{}
}

// externalHost is the vantage point of a host that reaches every node, as over a management
// network.
const externalHost = -1

func (e *faultyEndpoint) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return e.addr.IP, e.addr.Port, nil
}
func (e *faultyEndpoint) PacketCh() <-chan *memberlist.Packet { return e.packets }
func (e *faultyEndpoint) StreamCh() <-chan net.Conn           { return e.streams }
func (e *faultyEndpoint) Shutdown() error                     { close(e.closed); return nil }

func (e *faultyEndpoint) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if peer := e.cluster.route(e.node, to.Addr, false); peer != nil {
		buf := slices.Clone(b)
		if delay := e.cluster.delayOf(e.node, peer.node); delay > 0 {
			time.AfterFunc(delay, func() { peer.deliver(buf, e.addr) })
		} else {
			peer.deliver(buf, e.addr)
		}
	}
	return time.Now(), nil
}

// deliver queues a packet for the endpoint's node, unless the queue is full.
func (e *faultyEndpoint) deliver(buf []byte, from net.Addr) {
	select {
	case e.packets <- &memberlist.Packet{Buf: buf, From: from, Timestamp: time.Now()}:
	default:
	}
}

// delayOf returns how long the next packet or handshake between two nodes takes.
func (c *faultyCluster) delayOf(from, to int) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.delay == nil {
		return 0
	}
	return c.delay(from, to)
}

func (e *faultyEndpoint) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return e.cluster.dial(ctx, e.node, to.Addr)
}

// route returns the endpoint at addr, or nil if the network drops the packet or the handshake.
func (c *faultyCluster) route(from int, addr string, tcp bool) *faultyEndpoint {
	c.mu.Lock()
	defer c.mu.Unlock()
	peer := c.endpoints[addr]
	if peer == nil || c.drops == nil || from == externalHost || from == peer.node {
		return peer
	}
	if c.drops(from, peer.node, tcp) || tcp && c.drops(peer.node, from, tcp) {
		return nil
	}
	return peer
}

func (c *faultyCluster) dial(ctx context.Context, from int, addr string) (net.Conn, error) {
	peer := c.route(from, addr, true)
	if peer == nil {
		<-ctx.Done()
		return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	}
	near, far := net.Pipe()
	c.mu.Lock()
	hung := c.hung[peer.node] || c.stuck != nil && c.stuck(from, peer.node)
	var err error
	if c.dialError != nil {
		err = c.dialError(from, peer.node)
	}
	c.mu.Unlock()
	if err != nil {
		return nil, &net.OpError{Op: "dial", Err: err}
	}
	if hung {
		return near, nil
	}
	if delay := c.delayOf(from, peer.node); delay > 0 {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
		}
	}
	select {
	case peer.streams <- far:
		return near, nil
	case <-peer.closed:
	}
	select {
	case <-time.After(c.refusalDelay):
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	case <-ctx.Done():
		return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	}
}

// change calls apply with c.mu held.
func (c *faultyCluster) change(apply func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	apply()
}

func faultyName(node int) string { return fmt.Sprintf("n%02d", node) }

// start starts a process for a node in the given subnet. It joins the last node, which never fails.
func (c *faultyCluster) start(node int, subnet byte) {
	c.create(node, subnet)
	if seed := len(c.nodes) - 1; node != seed {
		_, err := c.nodes[node].Join([]string{c.addrs[seed]})
		require.NoError(c.t, err)
	}
}

// create starts a process for a node in the given subnet. It joins only its saved peers.
func (c *faultyCluster) create(node int, subnet byte) {
	e := &faultyEndpoint{
		MockTransport: c.seeds.NewTransport(faultyName(node)),
		cluster:       c, node: node, addr: &net.UDPAddr{IP: net.IP{10, 0, subnet, byte(node + 1)}, Port: 7946},
		packets: make(chan *memberlist.Packet, 256), streams: make(chan net.Conn), closed: make(chan struct{}),
	}
	c.change(func() { c.addrs[node], c.endpoints[e.addr.String()] = e.addr.String(), e })
	cfg := memberlist.DefaultLANConfig()
	cfg.Name, cfg.Transport, cfg.LogOutput, cfg.EnableCompression = faultyName(node), e, io.Discard, false
	if node < c.numSaving {
		cfg.PeersFile = filepath.Join(c.dir, cfg.Name)
	}
	for _, change := range c.changes {
		change(cfg)
	}
	m, err := memberlist.Create(cfg)
	require.NoError(c.t, err)
	c.nodes[node] = m
}

// why runs the command on a node's host, or outside, and returns the incidents.
func (c *faultyCluster) why(vantage int) ([]incident, error) {
	out, status := c.runWhy(vantage, "-json")
	if status != exitOK {
		return nil, errors.New(out)
	}
	var report struct{ Incidents []incident }
	err := json.Unmarshal([]byte(out), &report)
	return report.Incidents, err
}

// runWhy runs the command on a node's host, or outside, and lets it query every member.
func (c *faultyCluster) runWhy(vantage int, flags ...string) (out string, status int) {
	env := environment{random: rand.New(rand.NewPCG(1, 2))}
	env.Dial = func(ctx context.Context, addr string) (net.Conn, error) { return c.dial(ctx, vantage, addr) }
	env.RefusalDelay = c.refusalDelay
	var addr string
	c.change(func() { addr = c.addrs[(vantage+len(c.addrs))%len(c.addrs)] })
	timeout := time.Second + c.refusalDelay
	return runIn(c.t, env, append([]string{"why", addr, "-sample", "0", "-timeout", timeout.String()}, flags...)...)
}

// A clusterFault begins a fault at the first numVictims nodes, and returns the function that ends
// it.
type clusterFault func(c *faultyCluster, numVictims int) (end func())

// exits stops the victims' processes, and later starts new ones in the given subnet.
func exits(graceful bool, subnet byte) clusterFault {
	return func(c *faultyCluster, numVictims int) func() {
		for node, m := range c.nodes[:numVictims] {
			if graceful {
				require.NoError(c.t, m.Leave(5*time.Second))
			}
			require.NoError(c.t, m.Shutdown())
			if subnet != 0 {
				c.change(func() { delete(c.endpoints, c.addrs[node]) })
			}
		}
		return func() {
			for node := range numVictims {
				c.start(node, subnet)
			}
		}
	}
}

// hangs makes the victims unresponsive while their hosts accept connections. Virtual time cannot
// stall the timers of a single node, so the fault ends with a restart.
func hangs(c *faultyCluster, numVictims int) func() {
	end := exits(false, 0)(c, numVictims)
	c.change(func() {
		for node := range numVictims {
			c.hung[node] = true
		}
	})
	return func() {
		c.change(func() { clear(c.hung) })
		end()
	}
}

// filters returns a fault that drops the traffic that rule selects. The rule's arguments from and
// to report whether the sender and the receiver are victims.
func filters(rule func(from, to, tcp bool, r *rand.Rand) bool) clusterFault {
	return func(c *faultyCluster, numVictims int) func() {
		c.change(func() {
			c.drops = func(from, to int, tcp bool) bool { return rule(from < numVictims, to < numVictims, tcp, c.rand) }
		})
		return func() { c.change(func() { c.drops = nil }) }
	}
}

var (
	isolates   = filters(func(from, to, _ bool, _ *rand.Rand) bool { return from || to })
	partitions = filters(func(from, to, _ bool, _ *rand.Rand) bool { return from != to })
	mutes      = filters(func(from, _, _ bool, _ *rand.Rand) bool { return from })
	blocksUDP  = filters(func(from, to, tcp bool, _ *rand.Rand) bool { return (from || to) && !tcp })
	blocksTCP  = filters(func(from, to, tcp bool, _ *rand.Rand) bool { return (from || to) && tcp })

	// TCP is spared because this network does not model retransmission. compare/kernel drops both.
	losesMost = filters(func(from, _, tcp bool, r *rand.Rand) bool { return from && !tcp && r.IntN(100) < 80 })
)

// losesQuarter drops 25 % of the packets to and from the victims. A handshake fails only if its
// retransmission is lost too.
var losesQuarter = filters(func(from, to, tcp bool, r *rand.Rand) bool {
	return (from || to) && r.IntN(4) == 0 && (!tcp || r.IntN(4) == 0)
})

// lags returns a fault that delays the victims' packets and handshakes by up to limit in each
// direction, as a slow host does whose timers are still punctual.
func lags(limit time.Duration) clusterFault {
	return func(c *faultyCluster, numVictims int) func() {
		c.change(func() {
			c.delay = func(from, to int) time.Duration {
				if !isVictim(from, numVictims) && !isVictim(to, numVictims) {
					return 0
				}
				return time.Duration(c.rand.Int64N(int64(limit)))
			}
		})
		return func() { c.change(func() { c.delay = nil }) }
	}
}

func isVictim(node, numVictims int) bool { return node != externalHost && node < numVictims }

var errNoDescriptors = os.NewSyscallError("socket", syscall.EMFILE)

// lacksDescriptors makes the victims unable to dial and to accept. Their hosts still complete the
// handshakes.
func lacksDescriptors(c *faultyCluster, numVictims int) func() {
	c.change(func() {
		c.stuck = func(_, to int) bool { return isVictim(to, numVictims) }
		c.dialError = func(from, _ int) error {
			if isVictim(from, numVictims) {
				return errNoDescriptors
			}
			return nil
		}
	})
	return func() { c.change(func() { c.stuck, c.dialError = nil, nil }) }
}

// losesSegments is an MTU black hole at the victims: probes and handshakes pass, but data does not.
func losesSegments(c *faultyCluster, numVictims int) func() {
	c.change(func() {
		c.stuck = func(from, to int) bool { return isVictim(from, numVictims) != isVictim(to, numVictims) }
	})
	return func() { c.change(func() { c.stuck = nil }) }
}

// faultTrial is a fault and what the why command may report about it.
type faultTrial struct {
	name             string
	size, numVictims int
	fault            clusterFault
	seconds          int
	kinds            []string // the true causes; "unknown" is never wrong
	mustExplain      bool     // afterwards, every victim must have a true cause
}

// lossKinds are the causes that heavy loss or delay can produce.
var lossKinds = []string{"loss", "one-way", "udp-blocked"}

// mistake is an incident that a query should not have reported.
type mistake struct {
	problem  string
	when     string // relative to the fault
	vantage  int    // the host that ran the query
	incident incident
}

func TestWhyNamesNoWrongCauseAtAnyMoment(t *testing.T) {
	t.Parallel()
	crash := []string{"ended", "restarted"}
	size, several, half := numRuns(5, 8), numRuns(2, 3), numRuns(3, 5)
	for _, trial := range []faultTrial{
		{"leave", size, several, exits(true, 0), 15, []string{"left"}, true},
		{"crash", size, several, exits(false, 0), 25, crash, true},
		{"crash of 1 in 2", 2, 1, exits(false, 0), 25, crash, true},
		{"crash of 1 in 3", 3, 1, exits(false, 0), 25, crash, true},
		{"crash of 2 in 3", 3, 2, exits(false, 0), 25, crash, true},
		{"quick restart", 3, 1, exits(false, 0), 3, crash, true},
		{"move", size, several, exits(false, 1), 1, []string{"moved"}, true},
		{"hang", size, several, hangs, 20, []string{"frozen", "restarted"}, true},
		{"hang of 2 in 3", 3, 2, hangs, 20, []string{"frozen", "restarted"}, true},
		{"isolation", size, 1, isolates, 40, []string{"cut-off"}, true},
		{"isolation of 1 in 3", 3, 1, isolates, 40, []string{"cut-off"}, true},
		{"isolation of 3", 10, 3, isolates, 40, []string{"cut-off"}, true},
		{"brief isolation", size, 1, isolates, 4, []string{"cut-off"}, false},
		{"halves", 2 * half, half, partitions, 60, []string{"split"}, true},
		{"minority", 12, 3, partitions, 60, []string{"split"}, true},
		{"brief partition", 2 * half, half, partitions, 5, []string{"split"}, false},
		{"one-way", 8, 2, mutes, 40, []string{"one-way"}, true},
		{"one-way of 1 in 3", 3, 1, mutes, 40, []string{"one-way"}, true},
		{"UDP blocked", size, 2, blocksUDP, 40, []string{"udp-blocked"}, true},
		{"UDP blocked at 1 in 3", 3, 1, blocksUDP, 40, []string{"udp-blocked"}, true},
		{"TCP blocked", size, 1, blocksTCP, 120, []string{"tcp-blocked"}, true},
		{"80% UDP loss", size, 1, losesMost, 60, lossKinds, false},
		{"25% loss", 5, 1, losesQuarter, 200, []string{"loss", "tcp-blocked"}, false},
		{"25% loss everywhere", 5, 5, losesQuarter, 200, []string{"loss", "tcp-blocked"}, false},
		{"slow host", 5, 1, lags(time.Second), 60, []string{"loss", "udp-blocked"}, false},
	} {
		t.Run(trial.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, m := range trial.run(t) {
					t.Errorf("%+v", m)
				}
			})
		})
	}
}

// cli.md states two occasional mistakes about a host that delays its traffic by seconds. Most of
// these five clusters must be free of them, and no cluster may have any other mistake.
func TestWhyRarelyMisreportsVerySlowHost(t *testing.T) {
	t.Parallel()
	const slowHost = 0
	numMisreported := 0
	for size := 5; size < 10; size++ {
		synctest.Test(t, func(t *testing.T) {
			trial := faultTrial{size: size, numVictims: 1, fault: lags(4 * time.Second), seconds: 60, kinds: lossKinds}
			mistakes := trial.run(t)
			for _, m := range mistakes {
				looksIsolated := m.incident.Kind == "cut-off" && slices.Equal(m.incident.Nodes, []string{faultyName(slowHost)})
				doubtsHealthyMember := m.vantage == slowHost && m.incident.Kind == "unknown"
				require.True(t, looksIsolated || doubtsHealthyMember, "%+v", m)
			}
			if len(mistakes) > 0 {
				numMisreported++
			}
		})
	}
	require.LessOrEqual(t, numMisreported, 2)
}

// run injects the fault into a new cluster and queries the cluster from several hosts, both during
// the fault and after it. It returns the mistakes of the queries that succeed.
func (trial faultTrial) run(t *testing.T) (mistakes []mistake) {
	c := newFaultyCluster(t, trial.size)

	var mu sync.Mutex // guards mistakes
	check := func(allowed faultTrial, when string, vantage int, found []incident) {
		mu.Lock()
		defer mu.Unlock()
		for _, i := range found {
			if problem := allowed.problemWith(i); problem != "" {
				mistakes = append(mistakes, mistake{problem, when, vantage, i})
			}
		}
	}
	var queries sync.WaitGroup
	examine := func(allowed faultTrial, when string, seconds, limit int, vantages ...int) {
		for _, vantage := range vantages {
			if seconds < limit {
				queries.Go(func() {
					time.Sleep(time.Duration(seconds)*time.Second + 50*time.Millisecond)
					if found, err := c.why(vantage); err == nil { // a victim may not be running
						check(allowed, fmt.Sprintf("%d s %s", seconds, when), vantage, found)
					}
				})
			}
		}
	}
	healthy, victim := trial.size-1, 0
	end := trial.fault(c, trial.numVictims)
	during := []int{0, 4, 6, 9, 38, 100} // at 6 s, the first deaths are too recent to explain
	after := []int{0, 8}
	if *thorough {
		during = append(during, 1, 2, 3, 5, 7, 12, 18, 27, 55)
		after = append(after, 1, 2, 4, 15)
	}
	for _, seconds := range during {
		// A member of a small side looks isolated until it has had an ack from its own side.
		hasSmallSide := trial.kinds[0] == "split" && 2*trial.numVictims < trial.size
		allowed := trial
		if hasSmallSide && seconds >= 8 && seconds < 12 {
			allowed.kinds = []string{"split", "cut-off"}
		}
		examine(allowed, "into the fault", seconds, trial.seconds, healthy, victim, externalHost)
	}
	time.Sleep(time.Duration(trial.seconds) * time.Second)
	end()
	for _, seconds := range after {
		examine(trial, "after the fault", seconds, 60, healthy, victim)
	}
	time.Sleep(time.Minute)
	queries.Wait()

	found, err := c.why(healthy)
	require.NoError(t, err)
	check(trial, "a minute after the fault", healthy, found)
	explained := make(map[string]bool)
	for _, i := range found {
		require.False(t, i.Open, i.Text)
		for _, name := range i.Nodes {
			explained[name] = explained[name] || slices.Contains(trial.kinds, i.Kind)
		}
	}
	for node := range trial.numVictims {
		require.True(t, explained[faultyName(node)] || !trial.mustExplain, "no cause for %s in %+v", faultyName(node), found)
	}
	return mistakes
}

// problemWith returns what is wrong with an incident, or "" if nothing is. A partition affects all
// nodes. Loss and delay can look like other faults, so the advice must then mention both.
func (trial faultTrial) problemWith(i incident) string {
	mentionsBoth := strings.Contains(i.Advice, "packet loss") && strings.Contains(i.Advice, "load")
	switch {
	case i.Kind != "unknown" && !slices.Contains(trial.kinds, i.Kind):
		return "wrong cause"
	case slices.Max(i.Nodes) >= faultyName(trial.numVictims) && trial.kinds[0] != "split":
		return "a healthy node is blamed"
	case trial.kinds[0] == "loss" && i.Kind != "unknown" && !mentionsBoth:
		return "the advice omits the true cause"
	}
	return ""
}

// On Windows, a refused connection takes longer than a TCP fallback ping may, so the command's own
// query is the only evidence of a crash.
func TestWhyFindsCrashesDespiteSlowRefusals(t *testing.T) {
	for _, size := range []int{3, 6} {
		synctest.Test(t, func(t *testing.T) {
			c := newFaultyCluster(t, size)
			c.change(func() { c.refusalDelay = client.WindowsRefusalDelay })
			exits(false, 0)(c, 2)
			time.Sleep(25 * time.Second)
			found, err := c.why(size - 1)
			require.NoError(t, err)
			var names []string
			for _, i := range found {
				require.Equal(t, "ended", i.Kind, i.Text)
				names = append(names, i.Nodes...)
			}
			require.ElementsMatch(t, []string{faultyName(0), faultyName(1)}, names)
		})
	}
}

// A fault that begins seconds after a member has come back is an incident of its own.
func TestWhySeparatesFaultsInQuickSuccession(t *testing.T) {
	type step struct {
		fault clusterFault
		lasts time.Duration
		kind  string
	}
	move := step{exits(false, 1), 0, "moved"}
	for name, steps := range map[string][]step{
		"move, then isolation": {move, {isolates, 25 * time.Second, "cut-off"}},
		"restart, then move":   {{exits(false, 0), 20 * time.Second, "restarted"}, move},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFaultyCluster(t, 5)
				var want []string
				for _, step := range steps {
					end := step.fault(c, 1)
					time.Sleep(step.lasts)
					end()
					time.Sleep(3 * time.Second)
					want = append(want, step.kind)
				}
				time.Sleep(time.Minute)
				found, err := c.why(externalHost)
				require.NoError(t, err)
				require.Equal(t, want, kindsOf(found), "%+v", found)
			})
		})
	}
}

// The journals show only that connections failed, which a firewall is not alone in causing.
func TestWhyDoesNotBlameFirewallForFailedConnections(t *testing.T) {
	for cause, fault := range map[string]clusterFault{"file descriptors": lacksDescriptors, "MTU": losesSegments} {
		t.Run(cause, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFaultyCluster(t, 4)
				fault(c, 1)
				// Push/pull partners are random, so the time until several connections have failed varies.
				var found []incident
				for start := time.Now(); len(found) == 0; {
					require.Less(t, time.Since(start), 20*time.Minute, "there is no incident")
					time.Sleep(4 * time.Minute)
					var err error
					found, err = c.why(externalHost)
					require.NoError(t, err)
				}
				for _, i := range found { // a minute without a push/pull ends an incident
					require.Equal(t, "tcp-blocked", i.Kind)
					require.Contains(t, i.Nodes, faultyName(0))
					require.Contains(t, i.Advice, cause)
					require.Contains(t, i.Advice, "logs of the connecting nodes")
				}
			})
		})
	}
}

// A query can fail because of the host on which the command runs.
func TestWhyReportsItsOwnDialError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFaultyCluster(t, 4)
		exits(false, 0)(c, 1)
		c.change(func() {
			c.dialError = func(from, to int) error {
				if to == 0 || from == externalHost && to == 1 {
					return errNoDescriptors
				}
				return nil
			}
		})
		time.Sleep(20 * time.Second)
		out, _ := c.runWhy(externalHost)
		require.Contains(t, out, "n01 could not be reached from this host ("+errNoDescriptors.Error()+")")
		found, err := c.why(externalHost)
		require.NoError(t, err)
		require.Equal(t, []string{"unknown"}, kindsOf(found))
		require.Contains(t, found[0].Text, errNoDescriptors.Error())
	})
}

// The member's own connections still work, so it rejoins now and then, as after a restart.
func TestWhyNamesFirewallThatRejectsRunningMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFaultyCluster(t, 4)
		c.change(func() {
			c.drops = func(_, to int, tcp bool) bool { return to == 0 && !tcp }
			c.dialError = func(_, to int) error {
				if to == 0 {
					return syscall.ECONNREFUSED
				}
				return nil
			}
		})
		time.Sleep(2 * time.Minute)
		found, err := c.why(externalHost)
		require.NoError(t, err)
		require.Contains(t, kindsOf(found), "restarted")
		for _, i := range found {
			require.Contains(t, i.Advice, "a firewall rejects its port", i.Text)
		}
	})
}
