package test

// This file tests what joiners and inspecting clients learn from a node that holds a dead message.

import (
	"context"
	"fmt"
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

// A member crashes during a scale-up in which each node joins through the previous one. A node that
// added the member after its death would keep it for a whole suspicion if it missed the gossip.
func TestHeldDeathIsNotInheritedByJoiners(t *testing.T) {
	for name, options := range map[string][]option{
		"LAN":                      nil,
		"WAN":                      {withPreset(memberlist.DefaultWANConfig)},
		"WAN without reconnecting": {withPreset(memberlist.DefaultWANConfig), noReconnecting},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				survivors := c.growMeshed(3, options...)[:2]
				time.Sleep(time.Minute)
				require.NoError(t, c.nodes[2].Shutdown())
				first := -1
				waitUntil(t, 5*time.Minute, "a suspicion of n3 is about to end", func() bool {
					first = slices.IndexFunc(survivors, func(m *memberlist.Memberlist) bool {
						status := statusOf(m, "n3")
						return status.Node.State == memberlist.StateSuspect && time.Until(status.Deadline) < time.Second
					})
					return first >= 0
				})
				holder := c.addNode("holder", options...)
				joinNode(t, holder, survivors[first])
				waitUntil(t, time.Minute, "n3 is dead", func() bool {
					return numSeeingState(survivors, "n3", memberlist.StateDead) > 0
				})
				probeTimeout := configOf(options).ProbeTimeout
				waitUntil(t, probeTimeout, "the dead message is held", func() bool {
					return time.Until(statusOf(holder, "n3").Deadline) <= probeTimeout
				})

				events := new(eventRecorder)
				recordEvents := func(cfg *memberlist.Config) { cfg.Events = events }
				for i := range 3 {
					newest := c.nodes[len(c.nodes)-1]
					joinNode(t, c.addNode(fmt.Sprint("joiner", i), append(options, recordEvents)...), newest)
				}
				require.NotNil(t, holder.Member("n3"), "the joins do not end the hold")
				time.Sleep(probeTimeout + time.Millisecond)
				require.NotContains(t, events.take(), "join n3")
				require.Nil(t, holder.Member("n3"))
			})
		})
	}
}

// configOf returns the LAN preset with the options applied.
func configOf(options []option) *memberlist.Config {
	cfg := memberlist.DefaultLANConfig()
	for _, apply := range options {
		apply(cfg)
	}
	return cfg
}

// A seed whose delegates are slow responds before they have decided.
func TestHeldDeathIsNotInheritedFromEarlyResponse(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		holder := startNewHolder(t, c, slowAdmission)
		joiner := c.addNode("joiner")
		joinNode(t, joiner, holder)
		require.Nil(t, joiner.Member("n3"))
	})
}

// ForgetAt sends a leave, which no node holds, unless its peer lists the name as a member.
func TestHeldDeathDoesNotLetForgetAtRemoveRunningMember(t *testing.T) {
	for name, start := range map[string]func(*testing.T, *cluster, ...option) *memberlist.Memberlist{
		"old holder": startOldHolder,
		"new holder": startNewHolder,
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				holder := start(t, c)
				client := c.network.NewTransport("client")
				defer client.Shutdown()
				err := memberlist.ForgetAt(t.Context(), holder.LocalNode().Address(), "n3", memberlist.PeekOptions{
					Dial: func(_ context.Context, addr string) (net.Conn, error) { return client.DialTimeout(addr, time.Second) },
				})
				require.ErrorContains(t, err, "suspect")
				require.NotNil(t, holder.Member("n3"))
			})
		})
	}
}

// The joiner misses the refutation, so it must learn of the member from its seed.
func TestHeldDeathDoesNotHideKnownMemberFromSettledJoiner(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		holder := startOldHolder(t, c, slowAdmission)
		c.network.Heal()
		joiner := c.addNode("joiner")
		joinNode(t, joiner, holder)
		require.NotNil(t, joiner.Member("n3"))
		require.NoError(t, joiner.WaitSettled(t.Context(), memberlist.SettleOptions{MinMembers: 2}))
		require.NotNil(t, joiner.Member("n3"))
	})
}

// A new seed cannot tell an outdated dead message from a true one, so its joiner lacks a healthy
// member at first. Guarantee 11 states that limit.
func TestHeldDeathHidesHealthyMemberFromJoinerOnlyUntilAntiEntropy(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		holder := startNewHolder(t, c, slowAdmission, noReconnecting)
		c.network.Heal()
		joiner := c.addNode("joiner", noReconnecting)
		joinNode(t, joiner, holder)
		require.Nil(t, joiner.Member("n3"))
		waitUntil(t, time.Minute, "the joiner lists n3", func() bool { return allSeeAllAlive(c.nodes) })
	})
}
