//go:build linux

package kernel

import (
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMain(m *testing.M) {
	RunChild()
	os.Exit(m.Run())
}

// TestKilledProcessIsDetected runs a small cluster and kills one of four nodes.
func TestKilledProcessIsDetected(t *testing.T) {
	if err := CheckRequirements(); err != nil {
		t.Skip(err)
	}
	schedule := &Schedule{Name: "one kill", fault: killNodes(1)}
	result := schedule.Run(t.Context(), Options{Size: 4, Timeout: 30 * time.Second})
	for _, outcome := range result.outcomes() {
		require.NoError(t, outcome.Err)
		require.False(t, outcome.TimedOut)
		require.Zero(t, outcome.FalsePositives)
		require.Len(t, outcome.DetectionTimes, 1)
		require.NotZero(t, outcome.After)
	}
}

// A node that opens a stream while TCP is closed is refused at once, as by a firewall.
func TestTCPResetRuleRefusesConnections(t *testing.T) {
	if err := CheckRequirements(); err != nil {
		t.Skip(err)
	}
	c, err := newCluster(t.Context(), "", 2, rand.New(rand.NewPCG(1, 2)), nil)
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
