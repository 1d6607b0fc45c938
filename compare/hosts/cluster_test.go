//go:build linux

package hosts

// This file runs one cluster of processes, and observes how it handles the loss of hosts.

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/hosts/agent"
	"github.com/memberlist/memberlist/compare/interop/child"
	"github.com/memberlist/memberlist/compare/kernel"
)

const (
	probeInterval    = 5 * time.Second // in both applications
	pollInterval     = 500 * time.Millisecond
	detectionTimeout = 5 * time.Minute
)

type cluster struct {
	t                 *testing.T
	hosts             *kernel.Hosts
	nodes             []*node // the nodes that are running
	numFalsePositives int
}

type node struct {
	*child.Process
	host    int
	addr    string
	members []string // the latest response
}

// outcome is the result of one run. The run ends 90 s after the detection.
type outcome struct {
	detection         float64 // seconds until no survivor lists a lost host, or +Inf
	numFalsePositives int     // removals of a survivor by another survivor
	logLines          float64 // lines per survivor since the loss
	lastLogLines      float64 // lines per survivor in the last minute of the run
}

// startCluster returns a cluster in which every node has had the time to probe every peer.
func startCluster(t *testing.T, program string, size int) *cluster {
	hosts, err := kernel.NewHosts(size)
	require.NoError(t, err)
	t.Cleanup(hosts.Close)
	c := &cluster{t: t, hosts: hosts}
	t.Cleanup(c.saveLogs)
	for host := range size {
		time.Sleep(rand.N(time.Second))
		n := &node{host: host, addr: hosts.IP(host) + ":7946"}
		n.Process = child.Start(t, "ip", "netns", "exec", hosts.Namespace(host), program, n.addr)
		c.query(n, agent.Request{}) // waits until the node listens
		c.nodes = append(c.nodes, n)
	}
	c.announcePeers()
	cycle := time.Duration(size) * probeInterval
	time.Sleep(cycle + rand.N(cycle))
	for _, n := range c.nodes {
		c.query(n, agent.Request{})
		require.ElementsMatch(t, c.addrs(), n.members, "the cluster did not form:\n%s", &n.Log)
	}
	return c
}

// lose makes random hosts vanish, and observes the survivors.
func (c *cluster) lose(count int) outcome {
	rand.Shuffle(len(c.nodes), func(i, j int) { c.nodes[i], c.nodes[j] = c.nodes[j], c.nodes[i] })
	victims := c.nodes[:count]
	c.nodes = c.nodes[count:]
	var lostHosts []int
	for _, n := range victims {
		lostHosts = append(lostHosts, n.host)
	}
	linesAtLoss := c.logLinesPerNode()
	require.NoError(c.t, c.hosts.Unplug(lostHosts...))
	lostAt := time.Now()
	for _, n := range victims {
		n.Kill()
	}
	c.announcePeers()

	o := outcome{detection: math.Inf(1)}
	for time.Since(lostAt) < detectionTimeout {
		c.observe(pollInterval)
		if !slices.ContainsFunc(victims, c.isListed) {
			o.detection = time.Since(lostAt).Seconds()
			break
		}
	}
	c.observe(30 * time.Second) // GossipToTheDeadTime
	linesBeforeLastMinute := c.logLinesPerNode()
	c.observe(time.Minute)
	o.logLines = c.logLinesPerNode() - linesAtLoss
	o.lastLogLines = c.logLinesPerNode() - linesBeforeLastMinute
	o.numFalsePositives = c.numFalsePositives
	return o
}

// query updates a node's member list, and counts the running nodes that it has removed.
func (c *cluster) query(n *node, request agent.Request) {
	line, err := json.Marshal(request)
	require.NoError(c.t, err)
	n.WriteLine(c.t, string(line))
	var members []string
	n.Read(c.t, &members, string(line))
	for _, peer := range c.nodes {
		if slices.Contains(n.members, peer.addr) && !slices.Contains(members, peer.addr) {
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
	for _, n := range c.nodes {
		file := filepath.Join(dir, fmt.Sprintf("%s.log", c.hosts.IP(n.host)))
		require.NoError(c.t, os.WriteFile(file, []byte(n.Log.String()+"\n"), 0o666))
	}
}
