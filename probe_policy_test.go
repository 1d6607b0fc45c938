package memberlist

// This file tests the rules for slow and unresponsive peers on a core.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// newConnectionCore returns a core with three peers, whose transport is built on connections.
func newConnectionCore(t *testing.T) *testCore {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.policy.setUsesConnections(true)
	c.advance(time.Second)
	return c
}

func TestPolicyChecksAllHostsAfterLateAck(t *testing.T) {
	c := newConnectionCore(t)
	probe := c.startProbeOf("x")
	require.Equal(t, dialNever, c.prober.dialRuleFor(c.now, "a", 0))
	c.advanceAndSend(300*time.Millisecond, nil)
	require.Equal(t, dialFirst, c.prober.dialRuleFor(c.now, "a", 0))
	require.Equal(t, dialAlongside, c.prober.dialRuleFor(c.now, "x", probe.seq))
	c.receiveAck(probe)
	c.advance(2 * time.Second)
	require.Equal(t, dialNever, c.prober.dialRuleFor(c.now, "a", 0))
}

func TestPolicyHoldsFirstPingOnlyForConfirmedSuspect(t *testing.T) {
	c := newConnectionCore(t)
	c.advance(time.Minute)
	probe := c.startProbeOf("x")
	for _, accuser := range []string{"a", "b", "me"} {
		require.NotEqual(t, dialFirst, c.prober.dialRuleFor(c.now, "x", probe.seq))
		c.suspicions.handleSuspect(c.now, &suspect{Incarnation: 1, Node: borrow("x"), From: borrow(accuser)})
	}
	require.Equal(t, dialFirst, c.prober.dialRuleFor(c.now, "x", probe.seq))
}

func TestPolicyStopsHoldingPacketsWhileOnlyDialsFail(t *testing.T) {
	c := newConnectionCore(t)
	c.policy.noteSignOfHostLoss(c.now)
	c.receiveAck(c.startProbeOf("x"))
	require.Equal(t, dialFirst, c.prober.dialRuleFor(c.now, "a", 0), "the dial may still succeed")
	c.advance(200 * time.Millisecond)
	require.Equal(t, dialAlongside, c.prober.dialRuleFor(c.now, "a", 0))
	c.policy.noteDialSuccess(c.now)
	require.Equal(t, dialFirst, c.prober.dialRuleFor(c.now, "a", 0))
}

func TestPolicyIgnoresMissingNacksIfOnlyTargetFailsDialCheck(t *testing.T) {
	scoreAfterAcksFrom := func(names ...string) int {
		c := newConnectionCore(t)
		c.startProbeOf("x")
		c.advanceAndSend(600*time.Millisecond, nil)
		for _, name := range names {
			c.policy.noteDialCheckAck(c.now, c.find(name).node.FullAddress())
		}
		c.advanceAndSend(400*time.Millisecond, nil)
		return c.health.score
	}
	require.Equal(t, 1, scoreAfterAcksFrom("a"))
	require.Equal(t, 2, scoreAfterAcksFrom("a", "x"))
	require.Equal(t, 2, scoreAfterAcksFrom())
}

func TestPolicyRequiresReplyAddressOnConnections(t *testing.T) {
	c := newConnectionCore(t)
	var p ping
	require.NoError(t, p.decode(message(c.pinger.encode(1, "x", false)).body()))
	require.Equal(t, c.self.node.Port, p.SourcePort)
}

// An ack from another member does not make the target a suspect before relays have been tried.
func TestPolicyDefersAccusationAlongWithRelays(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.advance(time.Second)
	c.policy.noteCallbackLatency(c.now, 300*time.Millisecond)
	probe := c.startProbeOf("x")
	c.health.recordAck(c.now, c.find("a"), c.now, c.now)
	c.advanceAndSend(time.Second, nil)
	require.True(t, probe.retried)
	require.Equal(t, "alive@1", c.view("x"))
}
