package memberlist

// This file tests the probe timeout that follows from a member's round-trip times.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func adaptiveProbeTimeout(cfg *Config) { cfg.AdaptiveProbeTimeout = true }

// The timeout for a direct ack is the smoothed round-trip time plus four deviations, limited to
// between half of ProbeTimeout and four times ProbeTimeout.
func TestProbeTimeoutAdaptationIsBounded(t *testing.T) {
	const ms = float32(time.Millisecond)
	for _, tc := range []struct {
		srtt, rttvar float32 // in ms
		on           bool
		want         time.Duration
	}{
		{0, 0, true, 500 * time.Millisecond},
		{1, 1, true, 250 * time.Millisecond},
		{100, 37.5, true, 250 * time.Millisecond},
		{100, 38, true, 252 * time.Millisecond},
		{400, 150, true, time.Second},
		{1000, 250, true, 2 * time.Second},
		{1000, 1000, true, 2 * time.Second},
		{1, 1, false, 500 * time.Millisecond},
		{1000, 1000, false, 500 * time.Millisecond},
	} {
		c := newTestCore(t, func(cfg *Config) { cfg.AdaptiveProbeTimeout = tc.on })
		c.addMembers("x", "a", "b")
		if tc.srtt != 0 {
			c.find("x").acks = ackStats{srtt: tc.srtt * ms, rttvar: tc.rttvar * ms}
		}
		require.Equal(t, tc.want, probeTimeout(c.cfg, c.find("x")), "%+v", tc)

		c.startProbeOf("x")
		began := c.now
		c.advance(tc.want - 1)
		require.Empty(t, c.takeTargets("indirect ping x nack"), "%+v", tc)
		c.advance(1)
		requireLen(t, c.takeTargets("indirect ping x nack"), 2, "%+v", tc)
		relayTime := c.prober.round.probe.deadline.sub(c.now)
		require.GreaterOrEqual(t, relayTime, 500*time.Millisecond, "the relays get their full time: %+v", tc)
		if tc.want <= 500*time.Millisecond {
			require.Equal(t, time.Second, c.prober.round.probe.deadline.sub(began), "%+v", tc)
		}
	}
}

// The estimate follows RFC 6298 §2: a new sample has a weight of 1/8 in the smoothed round-trip
// time, and of 1/4 in the deviation.
func TestProbeTimeoutAdaptsToRTT(t *testing.T) {
	c := newTestCore(t, adaptiveProbeTimeout)
	c.addMembers("x")
	for _, step := range []struct{ rtt, want time.Duration }{
		{200 * time.Millisecond, 600 * time.Millisecond},     // 200 + 4 × 100
		{200 * time.Millisecond, 500 * time.Millisecond},     // 200 + 4 × 75
		{240 * time.Millisecond, 470 * time.Millisecond},     // 205 + 4 × 66.25
		{40 * time.Millisecond, 548125 * time.Microsecond},   // 184.375 + 4 × 90.9375
		{40 * time.Millisecond, 583515625 * time.Nanosecond}, // 166.328125 + 4 × 104.296875
	} {
		c.startProbeOf("x")
		c.advanceAndSend(step.rtt, nil)
		c.receiveAck(c.prober.round.probe)
		require.InDelta(t, step.want, probeTimeout(c.cfg, c.find("x")), float64(time.Microsecond))
		c.advanceAndSend(2*time.Second, nil)
	}
}

// A member that acks only after the ping has been retransmitted cannot be measured at first. Its
// timeout grows until it can be measured (RFC 6298 §5.5), after which its probes do not need
// relays.
func TestProbeTimeoutBacksOffForSlowMembers(t *testing.T) {
	for _, before := range []time.Duration{0, 10 * time.Millisecond} {
		for _, rtt := range []time.Duration{260 * time.Millisecond, 480 * time.Millisecond, 900 * time.Millisecond} {
			c := newTestCore(t, adaptiveProbeTimeout)
			c.addMembers("x", "a", "b")
			if before > 0 {
				c.find("x").recordRTT(before)
			}
			usedRelays := make([]bool, 40)
			for i := range usedRelays {
				c.startProbeOf("x")
				c.advance(rtt)
				usedRelays[i] = len(c.takeTargets("indirect ping x nack")) > 0
				c.receiveAck(c.prober.round.probe)
				require.Nil(t, c.prober.round.probe)
				c.advance(2 * time.Second)
				c.fx.packets = nil
			}
			require.NotContains(t, usedRelays[3:], true, "first %v, then %v", before, rtt)
			require.NotZero(t, srttOf(c.find("x")))
			require.InDelta(t, float64(rtt), float64(srttOf(c.find("x"))), float64(rtt)/4)
		}
	}
}

// A lost packet lengthens the timeout only until the next ack.
func TestProbeTimeoutRecoversAfterPacketLoss(t *testing.T) {
	c := newTestCore(t, adaptiveProbeTimeout)
	c.addMembers("x")
	x := c.find("x")
	for range 20 {
		c.startProbeOf("x")
		c.advanceAndSend(time.Millisecond, nil)
		c.receiveAck(c.prober.round.probe)
	}
	require.Equal(t, 250*time.Millisecond, probeTimeout(c.cfg, x))
	c.startProbeOf("x")
	c.advanceAndSend(200*time.Millisecond, nil)
	c.handleAck(c.now, &ack{SeqNo: c.prober.round.probe.altSeq}, c.now)
	require.Equal(t, 500*time.Millisecond, probeTimeout(c.cfg, x))
	c.startProbeOf("x")
	c.advanceAndSend(time.Millisecond, nil)
	c.receiveAck(c.prober.round.probe)
	require.Equal(t, 250*time.Millisecond, probeTimeout(c.cfg, x))
}
