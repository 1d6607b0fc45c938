package memberlist

// This file computes how long a member has to ack a direct ping. With Config.AdaptiveProbeTimeout,
// that depends on the member's round-trip times.

import "time"

// maxRTTBackoff is the maximum number of times that the adaptive probe timeout is doubled.
const maxRTTBackoff = 3

// probeTimeout returns how long m has to ack a direct ping. This is ProbeTimeout or, with
// AdaptiveProbeTimeout, a timeout computed from m's previous round trips (RFC 6298 §2). The
// adaptive timeout doubles while acks arrive only after retransmissions, when no round trip can be
// measured (RFC 6298 §5.5).
func probeTimeout(cfg *Config, m *member) time.Duration {
	timeout := cfg.ProbeTimeout
	if !cfg.AdaptiveProbeTimeout {
		return timeout
	}
	if m.acks.srtt != 0 {
		timeout = time.Duration(m.acks.srtt + 4*m.acks.rttvar)
	}
	return min(max(timeout, cfg.ProbeTimeout/2)<<m.detectorView().rttBackoff, 4*cfg.ProbeTimeout)
}

// recordRTT updates m's smoothed round-trip time with a new sample (RFC 6298 §2).
func (m *member) recordRTT(rtt time.Duration) {
	if m.detector != nil {
		m.detector.rttBackoff = 0
	}
	c := &m.acks
	if c.srtt == 0 {
		c.srtt = float32(rtt)
		c.rttvar = float32(rtt) / 2
		return
	}
	delta := float32(rtt) - c.srtt
	c.rttvar += (max(delta, -delta) - c.rttvar) / 4
	c.srtt += delta / 8
}

// backOffRTT records an ack whose round-trip time is unknown, because the ping was retransmitted or
// was acked over a stream. This doubles m's adaptive probe timeout, at most maxRTTBackoff times in
// a row.
func (m *member) backOffRTT() {
	d := m.detectorState()
	d.rttBackoff = min(d.rttBackoff+1, maxRTTBackoff)
}

// acksLate reports whether m acked its last probe only after a retransmission or over a stream. A
// missing ack by packet then proves little, so a faster node that claims m's name must not replace
// m before m has been sent a TCP fallback ping.
func (m *member) acksLate() bool { return m.detectorView().rttBackoff > 0 }
