package test

// This file tests what joiners and inspecting clients learn from a node that holds a dead message.

import (
	"context"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// withPreset replaces the LAN preset. It must be the first option.
func withPreset(preset func() *memberlist.Config) option {
	return func(cfg *memberlist.Config) {
		replacement := preset()
		replacement.Name = cfg.Name
		replacement.Transport = cfg.Transport
		replacement.LogOutput = cfg.LogOutput
		*cfg = *replacement
	}
}

// slowAdmission makes a node take 2 s to admit the node named "joiner". A refutation spreads in that
// time, before the cluster knows the joiner.
func slowAdmission(cfg *memberlist.Config) {
	cfg.Merge = mergeFunc(func(nodes []*memberlist.Node) error {
		if nodes[0].Name == "joiner" {
			time.Sleep(2 * time.Second)
		}
		return nil
	})
}

// The message types of the two accusations.
const (
	suspectMessage = "\x03"
	deadMessage    = "\x05"
)

// accuseN3 sends m an outdated accusation against n3, like a node that returns from a partition.
func accuseN3(t *testing.T, c *cluster, m *memberlist.Memberlist, messageType string) {
	accuser := c.network.NewTransport("p")
	defer accuser.Shutdown()
	packet := messageType + "\x83\xa4From\xa1p\xabIncarnation\x01\xa4Node\xa2n3"
	_, err := accuser.WriteTo([]byte(packet), m.LocalNode().Address())
	require.NoError(t, err)
	time.Sleep(time.Millisecond)
	require.True(t, seesState(m, "n3", memberlist.StateSuspect))
}

// startOldHolder isolates n3 in a cluster of eight. It returns a member that has known n3 as alive,
// and has just begun to hold a dead message about it.
func startOldHolder(t *testing.T, c *cluster, options ...option) *memberlist.Memberlist {
	holder := c.growMeshed(8, options...)[0]
	time.Sleep(20 * time.Second)
	c.network.Partition([]string{"n3"})
	accuseN3(t, c, holder, deadMessage)
	return holder
}

// startNewHolder is like startOldHolder, but the holder has joined while n3 was a suspect.
func startNewHolder(t *testing.T, c *cluster, options ...option) *memberlist.Memberlist {
	seed := c.growMeshed(8, options...)[0]
	time.Sleep(20 * time.Second)
	c.network.Partition([]string{"n3"})
	accuseN3(t, c, seed, suspectMessage)
	holder := c.addNode("holder", options...)
	joinNode(t, holder, seed)
	accuseN3(t, c, holder, deadMessage)
	return holder
}

// runWithEachHolder runs f once with an old holder and once with a new one.
func runWithEachHolder(t *testing.T, f func(*testing.T, *cluster, *memberlist.Memberlist), options ...option) {
	for name, start := range map[string]func(*testing.T, *cluster, ...option) *memberlist.Memberlist{
		"old holder": startOldHolder,
		"new holder": startNewHolder,
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) { f(t, c, start(t, c, options...)) })
		})
	}
}

// ForgetAt sends a leave, which no node holds, if its peer lists the name as dead. Neither the
// holder nor a node that has joined through it may therefore list the member as dead.
func TestHeldDeathDoesNotLetForgetAtRemoveRunningMember(t *testing.T) {
	runWithEachHolder(t, func(t *testing.T, c *cluster, holder *memberlist.Memberlist) {
		joiner := c.addNode("joiner")
		joinNode(t, joiner, holder)
		client := c.network.NewTransport("client")
		defer client.Shutdown()
		options := memberlist.PeekOptions{
			Dial: func(_ context.Context, addr string) (net.Conn, error) { return client.DialTimeout(addr, time.Second) },
		}
		for _, m := range []*memberlist.Memberlist{holder, joiner} {
			err := memberlist.ForgetAt(t.Context(), m.LocalNode().Address(), "n3", options)
			require.ErrorContains(t, err, "suspect", m.LocalNode().Name)
			require.NotNil(t, m.Member("n3"), m.LocalNode().Name)
		}
	})
}

// The joiner misses the refutation, so it must learn of the member from its seed.
func TestHeldDeathDoesNotHideMemberFromSettledJoiner(t *testing.T) {
	runWithEachHolder(t, func(t *testing.T, c *cluster, holder *memberlist.Memberlist) {
		c.network.Heal()
		joiner := c.addNode("joiner")
		joinNode(t, joiner, holder)
		require.NotNil(t, joiner.Member("n3"))
		require.NoError(t, joiner.WaitSettled(t.Context(), memberlist.SettleOptions{MinMembers: 2}))
		require.NotNil(t, joiner.Member("n3"))
	}, slowAdmission)
}

// crashDuringScaleUp crashes n3 in a cluster of three, and adds a node just before n3 is declared
// dead. It returns that node while it holds the dead message.
func crashDuringScaleUp(t *testing.T, c *cluster, preset func() *memberlist.Config) *memberlist.Memberlist {
	survivors := c.growMeshed(3, withPreset(preset))[:2]
	time.Sleep(time.Minute)
	require.NoError(t, c.nodes[2].Shutdown())
	waitUntil(t, 5*time.Minute, "a suspicion of n3 is about to end", func() bool {
		return slices.ContainsFunc(survivors, func(m *memberlist.Memberlist) bool {
			status := statusOf(m, "n3")
			return status.Node.State == memberlist.StateSuspect && time.Until(status.Deadline) < time.Second
		})
	})
	holder := c.addNode("holder", withPreset(preset))
	joinNode(t, holder, survivors[0])
	waitUntil(t, time.Minute, "a node removes n3", func() bool {
		return numSeeingState(survivors, "n3", memberlist.StateDead) > 0
	})
	time.Sleep(preset().ProbeTimeout - 50*time.Millisecond)
	require.NotNil(t, holder.Member("n3"))
	return holder
}

// This test covers a limit that costs.md states, and its remedy: a node inherits a crashed member
// from a new seed that holds the dead message, but not from a seed that saw the whole suspicion.
func TestHeldDeathIsInheritedOnlyFromNewSeed(t *testing.T) {
	for name, preset := range map[string]func() *memberlist.Config{
		"LAN": memberlist.DefaultLANConfig,
		"WAN": memberlist.DefaultWANConfig,
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				holder := crashDuringScaleUp(t, c, preset)
				for _, oldSeed := range c.nodes[:2] {
					joiner := c.addNode("joiner of "+oldSeed.LocalNode().Name, withPreset(preset))
					joinNode(t, joiner, oldSeed)
					require.Nil(t, joiner.Member("n3"))
				}

				joiner := c.addNode("joiner of holder", withPreset(preset))
				joinNode(t, joiner, holder)
				require.True(t, seesState(joiner, "n3", memberlist.StateSuspect))
				cfg := preset()
				maxTimeout := time.Duration(cfg.SuspicionMaxTimeoutMult*cfg.SuspicionMult) * cfg.ProbeInterval
				waitUntil(t, maxTimeout, "the joiner removes n3", func() bool { return joiner.Member("n3") == nil })
			})
		})
	}
}
