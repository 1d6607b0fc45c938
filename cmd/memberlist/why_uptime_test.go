package main

// This file tests the why command against journals that weeks of churn have filled.

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// slowProbeInterval makes weeks of virtual time affordable.
const slowProbeInterval = 2 * time.Minute

func probeSlowly(cfg *memberlist.Config) {
	cfg.ProbeInterval = slowProbeInterval
	cfg.GossipInterval = 30 * time.Second
	cfg.GossipToTheDeadTime = time.Hour
	cfg.PushPullInterval = time.Hour
	cfg.ReconnectInterval = 5 * time.Minute
	cfg.RejoinInterval = time.Hour
}

// churn lets a node crash and restart once an hour.
func (c *faultyCluster) churn(node int, length time.Duration) {
	for range length / time.Hour {
		require.NoError(c.t, c.nodes[node].Shutdown())
		time.Sleep(30 * time.Minute)
		c.start(node, 0)
		time.Sleep(30 * time.Minute)
	}
}

// requireExplained checks that each of the first numVictims nodes has an incident of the given kind
// that began after a time, and that the only other incidents since then are restarts.
func (c *faultyCluster) requireExplained(since time.Time, kind string, numVictims int) {
	c.t.Helper()
	found, err := c.why(len(c.nodes) - 1)
	require.NoError(c.t, err)
	var explained []string
	for _, i := range found {
		if i.From.Before(since.Truncate(time.Second)) {
			continue
		}
		require.Contains(c.t, []string{kind, "restarted"}, i.Kind, "%+v", i)
		if i.Kind == kind {
			explained = append(explained, i.Nodes...)
		}
	}
	for node := range numVictims {
		require.Contains(c.t, explained, faultyName(node), kind)
	}
}

// requireCrashAndPartitionExplained crashes half of the nodes, and later partitions them from the
// rest. It returns the time at which the partition began.
func (c *faultyCluster) requireCrashAndPartitionExplained(probeInterval time.Duration) time.Time {
	numVictims := len(c.nodes) / 2
	crashedAt := time.Now()
	restart := exits(false, 0)(c, numVictims)
	time.Sleep(40 * probeInterval)
	c.requireExplained(crashedAt, "ended", numVictims)
	restart()
	time.Sleep(40 * probeInterval)

	partitionedAt := time.Now()
	heal := partitions(c, numVictims)
	time.Sleep(60 * probeInterval)
	heal()
	time.Sleep(30 * probeInterval)
	c.requireExplained(partitionedAt, "split", numVictims)
	return partitionedAt
}

func TestWhyExplainsIncidentsAfterWeeksOfChurn(t *testing.T) {
	if !*thorough {
		t.Skip("needs -thorough, because it simulates three weeks")
	}
	const size = 6
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSavingCluster(t, size, size, probeSlowly)
		c.churn(size-2, 21*24*time.Hour)
		c.requireCrashAndPartitionExplained(slowProbeInterval)

		// New processes with the LAN preset restore those journals, before and after the incidents.
		c.changes = nil
		c.restartAll(c.killNode)
		time.Sleep(time.Hour)
		partitionedAt := c.requireCrashAndPartitionExplained(time.Second)
		c.restartAll(c.killNode)
		time.Sleep(15 * time.Second)
		c.requireExplained(partitionedAt, "split", size/2)
	})
}
