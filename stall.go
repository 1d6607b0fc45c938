package memberlist

// This file detects stalls, during which the local process was not running. Late timers are the
// evidence. Peers must not be blamed for the acks that a stalled node has not read.

import "time"

// detectStall checks whether the process has been stalled, which shows as timers that expire late.
// Packets that arrived during a stall have not been read yet. detectStall runs before the timers
// are handled.
//
// A stall does not count as time without acks. Suspicions need no extension, because a stall cannot
// use up the time for the final probe (see reserveAttempt), and advanceProbe extends an overdue probe.
//
// A stall raises the health score only from 0, and does not raise the overload level. On a throttled
// host, stalls recur however little the node sends, so adding them up would hold both at their
// maximum and starve detection. Probes wait longer instead; see stallAllowance.
func (lh *localHealth) detectStall(now instant) {
	late := now.sub(lh.earliestDeadline())
	if late <= timerTolerance(lh.cfg) {
		return
	}
	if lh.score == 0 {
		lh.adjustScore(+1)
	}
	if late >= lh.cfg.ProbeTimeout { // the node may have missed a ping
		lh.journal.observe(newObservation(now, ReasonPaused, lh.cfg.Name, "").withDuration(late, late))
	}
	if late >= max(lh.cfg.ProbeTimeout, lh.cfg.ProbeInterval) { // a whole probe may have failed
		lh.fx.log(processStalled, late.Round(time.Millisecond))
	}
	lh.acks.excludeStall(late) // the node could not receive during the stall
	lh.lastStall = late
	lh.lastStallAt = now
}

// timerTolerance returns how late a timer may expire before the local node assumes a stall.
func timerTolerance(cfg *Config) time.Duration {
	return max(cfg.GossipInterval, 100*time.Millisecond)
}

// stallAllowance returns how much longer a probe round waits for a direct ack because the local node
// has recently stalled.
//
// Nodes that share overloaded CPUs stall together, so their acks are late too. Indirect probes and
// TCP fallback pings for those acks would sustain the overload. That takes many nodes, so the
// allowance grows with the cluster, and is 0 for up to 32 members.
func (lh *localHealth) stallAllowance(now instant) time.Duration {
	if now.sub(lh.lastStallAt) > overloadTimeout(lh.cfg) {
		return 0
	}
	return mulDuration(min(lh.lastStall, lh.cfg.ProbeInterval), numDoublings(lh.table.numLive()))
}
