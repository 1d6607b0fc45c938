//go:build linux

package kernel

// This file has short tests of the fault injection itself.

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMain(m *testing.M) {
	RunChild()
	os.Exit(m.Run())
}

// TestKilledProcessIsDetected kills one of four nodes and checks the outcome for both libraries.
func TestKilledProcessIsDetected(t *testing.T) {
	if err := CheckRequirements(); err != nil {
		t.Skip(err)
	}
	schedule := &Schedule{Name: "one kill", fault: killNodes(1)}
	results := Run(t.Context(), []*Schedule{schedule}, Options{Size: 4, MaxClusters: 2, Timeout: 30 * time.Second}, func(Result) {})
	for _, v := range libraryVariants {
		outcome := results[0].outcomes[v]
		require.NoError(t, outcome.Err)
		require.False(t, outcome.TimedOut)
		require.Empty(t, outcome.FalsePositives)
		require.Len(t, outcome.DetectionTimes, 1)
		require.NotZero(t, outcome.After)
	}
}

// While the reset rule is active, a connection attempt is refused immediately, as by a firewall.
func TestTCPResetRuleRefusesConnections(t *testing.T) {
	if err := CheckRequirements(); err != nil {
		t.Skip(err)
	}
	c, err := newCluster(t.Context(), clusterSpec{size: 2})
	require.NoError(t, err)
	defer c.close()
	open := func() error {
		return run("", "ip", "netns", "exec", c.namespaces[0], "bash", "-c", "exec 3<>/dev/tcp/"+addressOf(1)+"/7946")
	}
	require.NoError(t, open())
	c.filterInputs(tcpResetRule)
	require.NoError(t, c.err())
	require.ErrorContains(t, open(), "refused")
}
