package memberlist

// This file detects overload, from how often acks are late, so that the limiter (rate_limit.go) and
// gossip can back off. It also tells a long network path from overload, so that probes wait longer
// instead.

import (
	"slices"
	"time"
)

// overloadLevel estimates overload from how often acks have been late.
type overloadLevel struct {
	level      int     // rises by lateWeight per late ack, falls by 1 per timely ack
	lastLateAt instant // when an ack was last late
}

const (
	// maxOverloadLevel is the highest level. Each level doubles the cost of triggered sends.
	maxOverloadLevel = 7

	// lateWeight is the number of timely acks that make up for a late one. With a weight of 1,
	// costs would not rise while half of all acks are late.
	lateWeight = 3
)

// record raises the level for a late ack, and lowers it for a timely ack.
func (o *overloadLevel) record(now instant, cfg *Config, late bool) {
	if late {
		o.level = min(o.levelAt(now, cfg)+lateWeight, maxOverloadLevel)
		o.lastLateAt = now
	} else {
		o.level = max(o.level-1, 0)
	}
}

// levelAt returns the current level. The level expires after overloadTimeout without a late ack,
// because a node that is alone does not receive the timely acks that would lower it.
func (o *overloadLevel) levelAt(now instant, cfg *Config) int {
	if now.sub(o.lastLateAt) > overloadTimeout(cfg) {
		return 0
	}
	return o.level
}

// overloadTimeout returns how long a stall or a late ack counts as a sign of overload.
func overloadTimeout(cfg *Config) time.Duration {
	return mulDuration(max(cfg.ProbeInterval, 100*time.Millisecond), 10)
}

// recordAckLatency updates the overload level according to whether an ack was late. Once ping-reqs
// have been sent, it measures from that time, because the ack has probably come through a relay and
// its delay does not indicate that the cluster is overloaded. The ack to a retried probe is
// ignored.
func (lh *localHealth) recordAckLatency(p *pendingPing, arrived instant) {
	sentAt := p.sentAt
	if probe, ok := p.purpose.(*pendingProbe); ok {
		if probe.retried {
			return
		}
		if probe.numNacksExpected > 0 {
			sentAt = probe.indirectAt
		}
	}
	// A long network path is not in itself a sign of overload.
	threshold := max(probeTimeout(lh.cfg, p.target), lh.cfg.ProbeInterval, lh.pathAllowance()+lh.cfg.ProbeTimeout)
	lh.overload.record(arrived, lh.cfg, arrived.sub(sentAt) > threshold)
}

// costFactor returns the factor by which overload raises the cost of triggered sends, such as
// retransmissions and accusations (see sendLimiter).
func (lh *localHealth) costFactor(now instant) int {
	return max(1+lh.score, 1<<lh.overload.levelAt(now, lh.cfg))
}

// gossipRoundsToSkip returns how many consecutive gossip rounds omit membership updates because of
// overload.
func (lh *localHealth) gossipRoundsToSkip(now instant) int {
	return max(lh.score, lh.overload.levelAt(now, lh.cfg))
}

// recordAckDelay records how long a round has waited for its ack.
func (lh *localHealth) recordAckDelay(d time.Duration) {
	copy(lh.ackDelays[1:], lh.ackDelays[:])
	lh.ackDelays[0] = d
}

// pathAllowance returns how much longer a probe waits for each round trip because the network is
// slower than ProbeTimeout allows for, as on a congested link or with the wrong preset. Every probe
// would otherwise need relays and a retry, and the node would throttle itself as if overloaded.
//
// The allowance is the shortest of the recent delays, like the base round-trip time of TCP Vegas, so
// that lost packets, slow members and a growing queue do not raise it. It is at most two probe
// intervals.
func (lh *localHealth) pathAllowance() time.Duration {
	base := slices.Min(lh.ackDelays[:])
	if base <= lh.cfg.ackTimeout() {
		return 0
	}
	return min(base, mulDuration(lh.cfg.ProbeInterval, 2))
}
