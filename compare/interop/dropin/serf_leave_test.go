package dropin

// This file tests a real Serf agent between its Leave and its Shutdown.

import (
	"io"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// Serf keeps joining the address of a failed member, also after Leave. Those joins succeed if an
// agent with another name has taken over the address.
func TestSerfReconnectLoopDoesNotUndoLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newNetwork(t)
		start := func(name string, addr netip.AddrPort, seeds ...string) *serf.Serf {
			cfg := serf.DefaultConfig()
			cfg.NodeName = name
			cfg.LogOutput = io.Discard
			cfg.MemberlistConfig.LogOutput = io.Discard
			cfg.MemberlistConfig.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](
				network.Listen(addr), false, false)
			agent, err := serf.Create(cfg)
			require.NoError(t, err)
			t.Cleanup(func() { _ = agent.Shutdown() })
			_, err = agent.Join(seeds, true)
			require.NoError(t, err)
			return agent
		}
		own, reused := network.NewAddr(), network.NewAddr()
		leaver := start("leaver", own)
		require.NoError(t, start("crashed", reused, own.String()).Shutdown())
		time.Sleep(time.Minute)
		successor := start("successor", reused, own.String())
		time.Sleep(time.Minute)
		require.Equal(t, serf.StatusFailed, serfStatusOf(leaver, "crashed"))

		require.NoError(t, leaver.Leave())
		time.Sleep(time.Minute)
		require.Equal(t, 1, successor.Memberlist().NumMembers())
		require.Equal(t, serf.StatusLeft, serfStatusOf(successor, "leaver"))
	})
}
