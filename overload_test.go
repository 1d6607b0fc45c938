package memberlist

// This file tests the delay allowance in the core. test/slow_acks_test.go tests it in clusters, and
// rate_limit_test.go tests the overload level together with the limits that depend on it.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// newProbingCore returns a core with enough members for relays, which has just had a response.
func newProbingCore(t *testing.T) *testCore {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.health.resetIsolation(c.now)
	return c
}

// probeWithDelay runs a round whose target acks after delay. It reports whether the round has used
// relays.
func (c *testCore) probeWithDelay(delay time.Duration) (usedRelays bool) {
	probe := c.startProbeOf("x")
	c.advanceAndSend(delay, nil)
	c.handleAck(c.now, &ack{SeqNo: probe.seq, View: []byte("a digest")}, c.now)
	return probe.indirectAt != 0
}

// If every ack takes longer than ProbeInterval, the node comes to wait for it, and neither sends
// ping-reqs nor considers itself overloaded.
func TestDelayAllowanceKeepsSlowAcksFromCountingAsOverload(t *testing.T) {
	const roundTrip = 1200 * time.Millisecond
	c := newProbingCore(t)
	for range len(c.health.ackDelays) / 2 {
		require.True(t, c.probeWithDelay(roundTrip))
	}
	require.Greater(t, c.health.costFactor(c.now), 1)
	for range maxOverloadLevel {
		require.False(t, c.probeWithDelay(roundTrip))
	}
	require.Equal(t, 1, c.health.costFactor(c.now))
}

func TestDelayAllowanceIsMedianOfRecentDelays(t *testing.T) {
	const ms = time.Millisecond
	for _, tc := range []struct {
		name   string
		delays [8]time.Duration // newest first
		want   time.Duration
	}{
		{"all timely", [8]time.Duration{500 * ms, ms, ms, ms, 500 * ms, 500 * ms, 500 * ms, 500 * ms}, 0},
		{"a few slow", [8]time.Duration{3000 * ms, 3000 * ms, 3000 * ms, ms, ms, ms, ms, ms}, 0},
		{"varying", [8]time.Duration{900 * ms, ms, 4000 * ms, 2000 * ms, 9000 * ms, ms, 3000 * ms, 700 * ms}, 2000 * ms},
		{"newest timely", [8]time.Duration{ms, 3000 * ms, 3000 * ms, 3000 * ms, 3000 * ms, 3000 * ms, ms, ms}, 0},
		{"above the limit", [8]time.Duration{9000 * ms, 9000 * ms, 9000 * ms, 9000 * ms}, 5000 * ms},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := newProbingCore(t)
			c.health.ackDelays = tc.delays
			require.Equal(t, tc.want, c.health.delayAllowance(c.now))
		})
	}
}

// The limit is five probe intervals, unless two attempts of the final probe would then exceed the
// bound of a suspicion.
func TestDelayAllowanceLimitFollowsSuspicionBound(t *testing.T) {
	shortSuspicion := DefaultLANConfig()
	shortSuspicion.SuspicionMult = 3
	shortSuspicion.ProbeTimeout = 900 * time.Millisecond
	require.Equal(t, 3700*time.Millisecond, maxDelayAllowance(shortSuspicion))
	require.Equal(t, 1750*time.Millisecond, maxDelayAllowance(DefaultFastConfig()))
	for _, cfg := range []*Config{DefaultLANConfig(), DefaultWANConfig(), DefaultLocalConfig()} {
		require.Equal(t, 5*cfg.ProbeInterval, maxDelayAllowance(cfg))
	}
}

// A round spends the allowance twice, so that time without responses does not show isolation.
func TestDelayAllowancePostponesIsolation(t *testing.T) {
	c := newProbingCore(t)
	c.setAckDelays(time.Minute)
	isolatedAt := c.now.add(13 * c.cfg.ProbeInterval)
	require.False(t, c.health.packetsBlocked(isolatedAt))
	require.True(t, c.health.packetsBlocked(isolatedAt+1))
}

func TestDelayAllowanceIsSuspendedByOneTimelyAck(t *testing.T) {
	const roundTrip = 1200 * time.Millisecond
	c := newProbingCore(t)
	c.setAckDelays(roundTrip)
	require.False(t, c.probeWithDelay(time.Millisecond))
	require.True(t, c.probeWithDelay(roundTrip))
	require.False(t, c.probeWithDelay(roundTrip), "the next slow ack restores the allowance")
}

// Only acks by packet can lower the allowance, so responses on streams must not keep it in force.
func TestDelayAllowanceExpiresDespiteStreamResponses(t *testing.T) {
	c := newProbingCore(t)
	c.setAckDelays(3 * time.Second)
	expiresAt := c.now.add(20 * c.cfg.ProbeInterval)
	c.health.recordStreamResponse(expiresAt, c.find("a").node)
	require.Equal(t, 3*time.Second, c.health.delayAllowance(expiresAt))
	require.Zero(t, c.health.delayAllowance(expiresAt+1))
}

// The ping-reqs are sent only after the allowance, so a relayed ack must not add that wait to it.
func TestDelayAllowanceDoesNotGrowWithRelayedAcks(t *testing.T) {
	c := newProbingCore(t)
	for range 40 {
		probe := c.startProbeOf("x")
		c.advanceAndSend(probe.directDeadline.sub(c.now)+time.Millisecond, nil)
		c.receiveAck(probe)
	}
	require.Less(t, c.health.delayAllowance(c.now), c.cfg.ProbeInterval)
}

// An ack with a digest has not been relayed, so its whole delay counts even after the ping-reqs.
func TestDelayAllowanceGrowsWithLateDirectAcks(t *testing.T) {
	const roundTrip = 2 * time.Second
	c := newProbingCore(t)
	c.setAckDelays(time.Second)
	for range len(c.health.ackDelays) / 2 {
		require.True(t, c.probeWithDelay(roundTrip))
	}
	require.Equal(t, roundTrip, c.health.delayAllowance(c.now))
}

// An ack that precedes the ping-reqs has not been relayed, so its whole delay counts even if it has
// no digest, like the acks of hashicorp/memberlist.
func TestDelayAllowanceHoldsWithDirectAcksWithoutDigest(t *testing.T) {
	const roundTrip = 2 * time.Second
	c := newProbingCore(t)
	c.setAckDelays(roundTrip)
	for range c.health.ackDelays {
		probe := c.startProbeOf("x")
		c.advanceAndSend(roundTrip, nil)
		require.Zero(t, probe.indirectAt, "the ack must precede the ping-reqs")
		c.receiveAck(probe)
		require.Equal(t, roundTrip, c.health.delayAllowance(c.now))
	}
}

// Up to half of all acks take longer than the median, so they must not count as late.
func TestDelayAllowanceLeavesMarginBeforeAckIsLate(t *testing.T) {
	const usualDelay = 2 * time.Second
	c := newProbingCore(t)
	c.setAckDelays(usualDelay)
	require.False(t, c.probeWithDelay(usualDelay+c.cfg.ProbeTimeout/2))
	require.Equal(t, 1, c.health.costFactor(c.now))
}

// The path through a relay is slow too, so the wait after the ping-reqs also gets the allowance.
func TestDelayAllowanceExtendsWaitForRelays(t *testing.T) {
	const allowance = 2 * time.Second
	c := newProbingCore(t)
	c.setAckDelays(allowance)
	probe := c.startProbeOf("x")
	usualWait := c.cfg.ProbeInterval - c.cfg.ProbeTimeout
	require.Equal(t, usualWait+allowance, probe.deadline.sub(probe.directDeadline))
}
