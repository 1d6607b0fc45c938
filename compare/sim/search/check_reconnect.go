package search

// This file checks whom reconnecting takes back, which is part of guarantee 5.

import (
	"slices"
	"time"
)

// checkClustersStayApart checks that neither cluster has got members or data from the other one.
func (s *simulation) checkClustersStayApart() {
	if s.other == nil {
		return
	}
	s.couldFailIf(checkTakenBack, s.other.hasNamesakes && s.setup.reconnects())
	for _, p := range s.processes {
		for _, e := range p.App.events {
			if e.member.Meta == otherClusterMeta {
				s.expect(checkTakenBack, false, "at %s, %s lists %s of the other cluster", e.at, p.Name, e.member.Name)
			}
		}
	}
	s.expect(checkTakenBack, s.other.leak == "", "%s", s.other.leak)
}

// checkRestartIsTakenBack checks that a process that has replaced a crashed member at its address
// becomes a member before it calls Join.
func (s *simulation) checkRestartIsTakenBack(p *process) {
	su := s.setup
	isPromised := su.reconnects() && su.isLossless() && !su.mayHoldUpPackets() && !s.isMixed()
	if !p.App.isPassive || !isPromised {
		return
	}
	isFormer := func(other *process) bool { return other.Number == p.Number && other.App.life == p.App.life-1 }
	former := s.processes[slices.IndexFunc(s.processes, isFormer)]
	away := span{former.App.stoppedAt, p.App.startedAt}
	if former.App.exit == exitLeave || away.length() > su.maxDowntimeForReturn() {
		return
	}
	waiting := span{away.to + 1, away.to + numPassiveIntervals*su.config.ProbeInterval}
	isCalm := s.history.isCalm(span{away.from, waiting.to}, p.Number) && s.history.isHealthy(p.Number, waiting)
	if !isCalm || !s.hasPeerAt(former, away.from) || !s.canHeal(waiting.to) || s.isForgedBy(waiting.to) {
		return
	}
	s.couldFail(checkTakenBack)
	listsProcess := func(peer *process) bool { return peer.Number != p.Number && peer.App.listsAt(p, waiting.to) }
	s.expectUsually(checkTakenBack, slices.ContainsFunc(s.processes, listsProcess),
		"%s restarts after %s, but is not taken back", p.Name, away.length())
}

// maxDowntimeForReturn returns the longest time after a crash at which a restarted process has to
// be taken back. Without a label, its peers need some reconnect pings within GossipToTheDeadTime.
func (su *Setup) maxDowntimeForReturn() time.Duration {
	if su.config.Label != "" {
		return maxHealedFault
	}
	return min(maxHealedFault, su.config.GossipToTheDeadTime-numReconnectIntervals*su.config.ProbeInterval)
}
