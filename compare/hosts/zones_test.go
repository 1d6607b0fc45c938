//go:build linux

package hosts

// This file tests dskit's zone-aware routing, which needs the local node among the candidates of
// SelectNodes. The library offers that node only if it recognizes the type of dskit's Delegate, so
// these tests also fail if dskit renames that type.

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/hosts/agent"
	"github.com/memberlist/memberlist/compare/kernel"
)

const (
	// skippedRoutingText is in the line that dskit logs for each selection that ignores the zones.
	skippedRoutingText = "zone-aware routing is skipped"

	// gossipTimeout is ample for gossip, but too short for dskit's push/pulls to replace it.
	gossipTimeout = 3 * time.Second

	// stopTolerance is the time by which two stops may differ by chance. A node that cannot gossip
	// waits for 10 s.
	stopTolerance = 2 * time.Second
)

func TestZoneAwareRoutingWorksAsWithFork(t *testing.T) {
	require.Zero(t, os.Geteuid(), "creating network namespaces requires root")
	require.NoError(t, kernel.RemoveLeftovers())
	ourPrograms, referencePrograms := build(t)
	ours := filepath.Join(ourPrograms, "dskit")
	fork := filepath.Join(referencePrograms, "dskit")

	var ourStop, forkStop time.Duration
	var running sync.WaitGroup
	for name, run := range map[string]func(*testing.T){
		"last-bridge/ours": func(t *testing.T) { restartBridges(t, ours) },
		"last-bridge/fork": func(t *testing.T) { restartBridges(t, fork) },
		"no-bridge/ours":   func(t *testing.T) { ourStop = outliveBridge(t, ours) },
		"no-bridge/fork":   func(t *testing.T) { forkStop = outliveBridge(t, fork) },
	} {
		running.Go(func() { t.Run(name, run) })
	}
	running.Wait()
	if ourStop > 0 && forkStop > 0 {
		assert.LessOrEqual(t, ourStop, forkStop+stopTolerance, "time for a member without a bridge to stop")
	}
}

// restartBridges restarts the two bridges of each zone one at a time. Each zone always has a running
// bridge, so no selection may ignore the zones.
func restartBridges(t *testing.T, program string) {
	bridges := []string{"a-bridge-0", "a-bridge-1", "b-bridge-0", "b-bridge-1"}
	c := startZones(t, program, len(bridges), slices.Concat(bridges, []string{"a-member-0", "b-member-0"}))
	numSkippedAtStart := c.numSkippedSelections()
	for _, name := range bridges {
		stopped := c.takeNodes(1)
		c.stop(stopped)
		c.unplug(stopped)
		c.observe(probeInterval)
		c.startZoneNode(name)
		c.announcePeers()
		c.requireConvergence()
	}
	assert.Zero(t, c.numSkippedSelections()-numSkippedAtStart, "selections that ignored the zones")
}

// outliveBridge stops the only bridge of a zone, and then its member, directly after a write. All
// writes of that member must reach the other zone. It returns how long the member took to stop.
func outliveBridge(t *testing.T, program string) time.Duration {
	c := startZones(t, program, 0, []string{"a-bridge-0", "a-member-0", "b-bridge-0", "b-member-0"})
	numSkippedAtStart := c.numSkippedSelections()
	c.observe(probeInterval)
	assert.Zero(t, c.numSkippedSelections()-numSkippedAtStart, "selections that ignored the zones")

	c.stop(c.takeNodes(1))
	c.requireConvergence()
	member := c.nodes[0]
	for i := range 5 {
		key := fmt.Sprintf("write-%d", i)
		c.query(member, agent.Request{Write: key})
		c.assertArrives(key)
	}
	assert.Contains(t, member.Log.String(), skippedRoutingText, "a member without a bridge must ignore the zones")

	c.takeNodes(1)
	stopAt := time.Now()
	c.send(member, agent.Request{Write: "last write", Stop: true})
	require.NoError(t, member.Wait())
	stopDuration := time.Since(stopAt)
	t.Logf("the member stopped after %v", stopDuration)
	c.assertArrives("last write")
	return stopDuration
}

// startZones returns a cluster of the named nodes that has formed. The network has numSpareHosts
// further hosts.
func startZones(t *testing.T, program string, numSpareHosts int, names []string) *cluster {
	c := newCluster(t, program, len(names)+numSpareHosts)
	for _, name := range names {
		c.startZoneNode(name)
	}
	c.announcePeers()
	c.requireConvergence()
	return c
}

// startZoneNode starts a node whose name has the form ZONE-ROLE-NUMBER.
func (c *cluster) startZoneNode(name string) {
	parts := strings.Split(name, "-")
	c.startNode(name, agent.ZoneVariable+"="+parts[0], agent.RoleVariable+"="+parts[1])
}

func (c *cluster) requireConvergence() {
	seconds := c.await(time.Now(), convergenceTimeout, c.hasConverged)
	require.False(c.t, math.IsInf(seconds, 1), "the member lists stayed wrong")
}

// numSkippedSelections returns how many selections have ignored the zones, on running and stopped
// nodes.
func (c *cluster) numSkippedSelections() int {
	total := 0
	for _, n := range c.started {
		total += strings.Count(n.Log.String(), skippedRoutingText)
	}
	return total
}

// assertArrives checks that every running node has a key within gossipTimeout.
func (c *cluster) assertArrives(key string) {
	lacksKey := func(n *node) bool {
		var keys []string
		c.send(n, agent.Request{ListKeys: true})
		n.Read(c.t, &keys, n.addr+": keys")
		return !slices.Contains(keys, key)
	}
	seconds := c.await(time.Now(), gossipTimeout, func() bool { return !slices.ContainsFunc(c.nodes, lacksKey) })
	assert.False(c.t, math.IsInf(seconds, 1), "%q did not reach every node within %v", key, gossipTimeout)
}
