//go:build linux

package hosts

// This file makes hosts vanish and restarts nodes, and measures how the cluster handles that.

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/hosts/agent"
)

const (
	detectionTimeout   = 5 * time.Minute
	convergenceTimeout = 2 * time.Minute
	stopTimeout        = time.Minute // dskit waits for up to 30 s
	restartBatchSize   = 4
)

// lossOutcome describes the time from a loss of hosts until 90 s after its detection. Counts and
// rates are per survivor.
type lossOutcome struct {
	detection         float64 // seconds until no survivor lists a lost host, or +Inf
	numFalsePositives int
	logLines          float64 // lines since the loss
	lastLogLines      float64 // lines in the last minute
	dialRate          float64 // connection attempts per second until the detection
	lastDialRate      float64 // connection attempts per second in the last minute
}

// lose makes random hosts vanish, and observes the survivors.
func (c *cluster) lose(count int) lossOutcome {
	rand.Shuffle(len(c.nodes), func(i, j int) { c.nodes[i], c.nodes[j] = c.nodes[j], c.nodes[i] })
	victims := c.takeNodes(count)
	linesAtLoss := c.logLinesPerNode()
	c.unplug(victims)
	lostAt := time.Now()
	for _, n := range victims {
		n.Kill()
	}

	var o lossOutcome
	o.dialRate = c.dialRateDuring(func() {
		c.announcePeers()
		o.detection = c.await(lostAt, detectionTimeout, func() bool { return !slices.ContainsFunc(victims, c.isListed) })
	})
	c.observe(30 * time.Second) // GossipToTheDeadTime
	linesBeforeLastMinute := c.logLinesPerNode()
	o.lastDialRate = c.dialRateDuring(func() { c.observe(time.Minute) })
	o.logLines = c.logLinesPerNode() - linesAtLoss
	o.lastLogLines = c.logLinesPerNode() - linesBeforeLastMinute
	o.numFalsePositives = c.numFalsePositives
	return o
}

// dialRateDuring returns the connection attempts per node per second while f runs.
func (c *cluster) dialRateDuring(f func()) float64 {
	startedAt := time.Now()
	before := c.dialsPerNode()
	f()
	return (c.dialsPerNode() - before) / time.Since(startedAt).Seconds()
}

// restartOutcome describes the time from the start of a rolling restart until 30 s after the cluster
// has converged.
type restartOutcome struct {
	duration          float64 // seconds until the last node has been restarted
	convergence       float64 // further seconds until all member lists are right; +Inf if wrong at the end
	numFalsePositives int
}

// restartAll replaces all nodes in batches, as Kubernetes does with pods: a node leaves, its address
// vanishes, and it starts again at a new address.
func (c *cluster) restartAll() restartOutcome {
	numEarlierFalsePositives := c.numFalsePositives
	startedAt := time.Now()
	for remaining := len(c.nodes); remaining > 0; remaining -= restartBatchSize {
		c.observe(probeInterval)
		batch := c.takeNodes(min(remaining, restartBatchSize))
		c.announcePeers()
		c.stop(batch)
		c.unplug(batch)
		for _, n := range batch {
			c.startNode(n.name)
		}
		c.announcePeers()
	}

	o := restartOutcome{duration: time.Since(startedAt).Seconds()}
	o.convergence = c.await(time.Now(), convergenceTimeout, c.hasConverged)
	c.observe(30 * time.Second)
	if !c.hasConverged() {
		o.convergence = math.Inf(1)
	}
	o.numFalsePositives = c.numFalsePositives - numEarlierFalsePositives
	return o
}

// stop makes nodes leave concurrently, and observes the running nodes until the processes have
// exited.
func (c *cluster) stop(nodes []*node) {
	exits := make(chan error, len(nodes))
	for _, n := range nodes {
		c.send(n, agent.Request{Stop: true})
		go func() { exits <- n.Wait() }()
	}
	allExited := func() bool { return len(exits) == len(nodes) }
	c.await(time.Now(), stopTimeout, allExited)
	require.True(c.t, allExited(), "a node did not stop within %v", stopTimeout)
	for range nodes {
		require.NoError(c.t, <-exits, "a node failed while it stopped")
	}
}
