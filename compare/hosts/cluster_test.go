//go:build linux

package hosts

// This file runs one cluster of processes, and observes its nodes.

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/hosts/agent"
	"github.com/memberlist/memberlist/compare/interop/child"
	"github.com/memberlist/memberlist/compare/kernel"
)

const (
	probeInterval = 5 * time.Second // in both applications
	pollInterval  = 500 * time.Millisecond

	// maxWarmUp limits the minimum time for which a new cluster runs before the first fault. Up to
	// 12 nodes, that is enough for every node to probe every peer.
	maxWarmUp = time.Minute
)

type cluster struct {
	t                 *testing.T
	program           string
	hosts             *kernel.Hosts
	nodes             []*node // the nodes that are running
	started           []*node // all nodes that have been started, indexed by host
	numFalsePositives int     // removals of a running node by another running node
}

type node struct {
	*child.Process
	name    string
	host    int
	addr    string
	members []string // the latest response
}

// newCluster returns a cluster without nodes, on a network of numHosts hosts.
func newCluster(t *testing.T, program string, numHosts int) *cluster {
	hosts, err := kernel.NewHosts(numHosts)
	require.NoError(t, err)
	t.Cleanup(hosts.Close)
	c := &cluster{t: t, program: program, hosts: hosts}
	t.Cleanup(c.saveLogs)
	return c
}

// startCluster returns a cluster that has formed and then run for a while. The network has
// numSpareHosts further hosts, to which nodes can move.
func startCluster(t *testing.T, program string, size, numSpareHosts int) *cluster {
	c := newCluster(t, program, size+numSpareHosts)
	for i := range size {
		time.Sleep(rand.N(2 * probeInterval / time.Duration(size))) // spreads the nodes' timers
		c.startNode(fmt.Sprintf("node-%d", i))
	}
	c.announcePeers()
	warmUp := min(time.Duration(size)*probeInterval, maxWarmUp)
	time.Sleep(warmUp + rand.N(warmUp))
	for _, n := range c.nodes {
		c.query(n, agent.Request{})
		require.ElementsMatch(t, c.addrs(), n.members, "the cluster did not form:\n%s", &n.Log)
	}
	return c
}

// startNode starts a node on an unused host, with further environment variables in the form
// NAME=value. The node joins at the next call of announcePeers.
func (c *cluster) startNode(name string, variables ...string) {
	host := len(c.started)
	n := &node{name: name, host: host, addr: c.hosts.IP(host) + ":7946"}
	// Linux can share the CPUs equally among sessions, regardless of nice values. In a single session,
	// hundreds of nodes would together get only as much CPU time as any other busy program.
	command := slices.Concat(
		[]string{"netns", "exec", c.hosts.Namespace(host), "setsid", "env"}, variables, []string{c.program, name, n.addr})
	n.Process = child.Start(c.t, "ip", command...)
	c.query(n, agent.Request{}) // waits until the node listens
	c.nodes = append(c.nodes, n)
	c.started = append(c.started, n)
}

// takeNodes removes the first nodes from c.nodes and returns them. Their processes keep running.
func (c *cluster) takeNodes(count int) []*node {
	taken := c.nodes[:count]
	c.nodes = c.nodes[count:]
	return taken
}

// unplug makes the hosts of the nodes vanish.
func (c *cluster) unplug(nodes []*node) {
	var hosts []int
	for _, n := range nodes {
		hosts = append(hosts, n.host)
	}
	require.NoError(c.t, c.hosts.Unplug(hosts...))
}

// send writes a request to a node.
func (c *cluster) send(n *node, request agent.Request) {
	line, err := json.Marshal(request)
	require.NoError(c.t, err)
	n.WriteLine(c.t, string(line))
}

// query updates a node's member list, and counts the running nodes that it has removed.
func (c *cluster) query(n *node, request agent.Request) {
	c.send(n, request)
	var members []string
	n.Read(c.t, &members, fmt.Sprintf("%s: %+v", n.addr, request))
	for _, peer := range c.nodes {
		if slices.Contains(n.members, peer.addr) && !slices.Contains(members, peer.addr) {
			c.t.Logf("%s: %s removed %s", time.Now().UTC().Format(time.TimeOnly), n.addr, peer.addr)
			c.numFalsePositives++
		}
	}
	n.members = members
}

// observe polls all nodes for at least d.
func (c *cluster) observe(d time.Duration) {
	deadline := time.Now().Add(d)
	for time.Now().Before(deadline) {
		time.Sleep(pollInterval)
		for _, n := range c.nodes {
			c.query(n, agent.Request{})
		}
	}
}

// await polls all nodes until the condition holds. It returns the seconds since start, or +Inf
// after the timeout.
func (c *cluster) await(start time.Time, timeout time.Duration, condition func() bool) float64 {
	for time.Since(start) < timeout {
		c.observe(pollInterval)
		if condition() {
			return time.Since(start).Seconds()
		}
	}
	return math.Inf(1)
}

// announcePeers acts as service discovery.
func (c *cluster) announcePeers() {
	for i, n := range c.nodes {
		c.query(n, agent.Request{Peers: slices.Delete(c.addrs(), i, i+1)})
	}
}

func (c *cluster) addrs() []string {
	var addrs []string
	for _, n := range c.nodes {
		addrs = append(addrs, n.addr)
	}
	return addrs
}

// isListed reports whether any running node lists the subject as a member.
func (c *cluster) isListed(subject *node) bool {
	return slices.ContainsFunc(c.nodes, func(n *node) bool { return slices.Contains(n.members, subject.addr) })
}

// hasConverged reports whether every running node lists exactly the running nodes.
func (c *cluster) hasConverged() bool {
	want := slices.Sorted(slices.Values(c.addrs()))
	for _, n := range c.nodes {
		if !slices.Equal(want, slices.Sorted(slices.Values(n.members))) {
			return false
		}
	}
	return true
}

// dialsPerNode returns how many TCP connections a running node has tried to open, on average.
func (c *cluster) dialsPerNode() float64 {
	total := 0
	for _, n := range c.nodes {
		numDials, err := activeOpens(n.Process.Process.Pid)
		require.NoError(c.t, err)
		total += numDials
	}
	return float64(total) / float64(len(c.nodes))
}

// activeOpens returns the kernel's count of outgoing TCP connection attempts in the network
// namespace of a process. The file has a line of names and a line of values for each protocol.
func activeOpens(pid int) (int, error) {
	file := fmt.Sprintf("/proc/%d/net/snmp", pid)
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	column := -1
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if column >= 0 {
			return strconv.Atoi(fields[column])
		}
		column = slices.Index(fields, "ActiveOpens")
	}
	return 0, fmt.Errorf("%s does not contain ActiveOpens", file)
}

func (c *cluster) logLinesPerNode() float64 {
	numLines := 0
	for _, n := range c.nodes {
		for range strings.Lines(n.Log.String()) {
			numLines++
		}
	}
	return float64(numLines) / float64(len(c.nodes))
}

func (c *cluster) saveLogs() {
	if *logDir == "" {
		return
	}
	dir := filepath.Join(*logDir, c.t.Name())
	require.NoError(c.t, os.MkdirAll(dir, 0o777))
	for _, n := range c.started {
		file := filepath.Join(dir, fmt.Sprintf("%s.log", c.hosts.IP(n.host)))
		require.NoError(c.t, os.WriteFile(file, []byte(n.Log.String()+"\n"), 0o666))
	}
}
