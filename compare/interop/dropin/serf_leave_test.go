package dropin

// This file tests a real Serf agent between its Leave and its Shutdown, while Serf's own loops keep
// calling Join.

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// serfAgent is a Serf agent with the default settings on the simulated network.
type serfAgent struct {
	*serf.Serf
	endpoint *simnet.Endpoint
}

// startSerfAgent starts an agent. It does not keep a snapshot if snapshotPath is empty.
func startSerfAgent(t *testing.T, name string, endpoint *simnet.Endpoint, snapshotPath string) serfAgent {
	cfg := serf.DefaultConfig()
	cfg.NodeName = name
	cfg.SnapshotPath = snapshotPath
	cfg.LogOutput = io.Discard
	cfg.MemberlistConfig.LogOutput = io.Discard
	cfg.MemberlistConfig.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](endpoint, false, false)
	agent, err := serf.Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = agent.Shutdown() })
	return serfAgent{agent, endpoint}
}

func (a serfAgent) join(t *testing.T, seed serfAgent) {
	_, err := a.Join([]string{seed.endpoint.Addr().String()}, true)
	require.NoError(t, err)
}

// requireStaysOut waits for several rounds of Serf's loops, and requires that the leaver is not a
// member in its own list or in the peer's.
func requireStaysOut(t *testing.T, leaver, peer serfAgent) {
	t.Helper()
	time.Sleep(2 * time.Minute)
	name := leaver.LocalMember().Name
	require.NotContains(t, memberNames(leaver.Memberlist()), name)
	require.NotContains(t, memberNames(peer.Memberlist()), name)
}

// Serf keeps joining the address of a failed member. Those joins succeed if an agent with another
// name has taken over the address.
func TestSerfLeaveOutlastsJoinOfReusedAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newNetwork(t)
		leaver := startSerfAgent(t, "leaver", network.Listen(network.NewAddr()), "")
		crashed := startSerfAgent(t, "crashed", network.Listen(network.NewAddr()), "")
		crashed.join(t, leaver)
		require.NoError(t, crashed.Shutdown())
		time.Sleep(time.Minute)
		successor := startSerfAgent(t, "successor", network.Listen(crashed.endpoint.Addr()), "")
		successor.join(t, leaver)
		time.Sleep(time.Minute)
		require.Equal(t, serf.StatusFailed, serfStatusOf(leaver.Serf, "crashed"))

		require.NoError(t, leaver.Leave())
		requireStaysOut(t, leaver, successor)
		require.Equal(t, serf.StatusLeft, serfStatusOf(successor.Serf, "leaver"))
	})
}

// The agent leaves during a partition, and its loop reaches the other side once that has healed. An
// operator has removed the agent there, so that the other side's loop does not get ahead of it.
func TestSerfLeaveOutlastsHealingPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newNetwork(t)
		leaver := startSerfAgent(t, "leaver", network.Listen(network.NewAddr()), "")
		peer := startSerfAgent(t, "peer", network.Listen(network.NewAddr()), "")
		peer.join(t, leaver)
		time.Sleep(10 * time.Second)
		peer.endpoint.SetSide(1)
		time.Sleep(2 * time.Minute)
		require.Equal(t, serf.StatusFailed, serfStatusOf(leaver.Serf, "peer"))
		require.NoError(t, peer.RemoveFailedNode("leaver"))
		time.Sleep(75 * time.Second) // until between two joins of the loop

		require.NoError(t, leaver.Leave())
		peer.endpoint.SetSide(0)
		requireStaysOut(t, leaver, peer)
	})
}

// After a start, Serf joins the members of its snapshot one by one, until one responds. The agent
// leaves while the first of those joins is pending, and the second one succeeds.
func TestSerfLeaveOutlastsRejoinFromSnapshot(t *testing.T) {
	path := filepath.Join(t.TempDir(), "snapshot")
	synctest.Test(t, func(t *testing.T) {
		network := newNetwork(t)
		var remembered []serfAgent
		var snapshot string
		for _, name := range []string{"first", "second"} {
			agent := startSerfAgent(t, name, network.Listen(network.NewAddr()), "")
			remembered = append(remembered, agent)
			snapshot += "alive: " + name + " " + agent.endpoint.Addr().String() + "\n"
		}
		require.NoError(t, os.WriteFile(path, []byte(snapshot), 0o600))
		remembered[1].join(t, remembered[0])

		endpoint := network.Listen(network.NewAddr())
		endpoint.SetSide(1)
		startedAt := time.Now()
		leaver := startSerfAgent(t, "leaver", endpoint, path)
		require.NoError(t, leaver.Leave())
		// The first join times out after 10 s, and TCP last retransmits its handshake after 7 s.
		time.Sleep(time.Until(startedAt.Add(8 * time.Second)))
		endpoint.SetSide(0)
		requireStaysOut(t, leaver, remembered[0])
	})
}
