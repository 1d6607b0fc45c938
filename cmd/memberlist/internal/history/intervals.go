package history

// This file names the periods that the diagnosis allows for, as multiples of the probe interval.
// Periods that have the same length but different meanings have different names.

import "time"

// intervals returns n probe intervals. An interval counts as at least a second, because some of the
// delays between members do not shrink with it.
func (ev *evidence) intervals(n int) time.Duration {
	return time.Duration(n) * max(ev.interval, time.Second)
}

// minDisruption returns how long a stall or a silence must last to make a probe fail.
func (ev *evidence) minDisruption() time.Duration { return 3 * ev.interval / 2 }

// The delays of failure detection and gossip.
const (
	// probeFailureIntervals is how long it takes until a failed member is probed and that probe
	// fails.
	probeFailureIntervals = 2
	// reactionIntervals is how long the failure detector needs to react to a fault, so that the
	// journals show the reaction.
	reactionIntervals = 8
	// unsuspectedIntervals is how long a member must go unsuspected to show that its peers can
	// reach it.
	unsuspectedIntervals = 15
	// openSuspicionIntervals is how long a suspicion counts as open without support from the member
	// list.
	openSuspicionIntervals = 15
	// deathSpreadIntervals is how long a death takes to reach every member list.
	deathSpreadIntervals = 15
	// agreementIntervals is how much earlier or later than an accuser another member may record the
	// same failure.
	agreementIntervals = 15
	// counterReportIntervals is how long after a minority has recorded a death the majority may
	// take to declare that minority dead.
	counterReportIntervals = 15
	// falseDeathIntervals is how far a member's stall or silence may precede the deaths that it
	// declares by mistake.
	falseDeathIntervals = 15
	// lastPeerIntervals is how long a member that has declared all other peers dead may take to
	// accuse the last one.
	lastPeerIntervals = 15
	// lateSilenceIntervals is how long after an outage the inferred silence that caused it may seem
	// to begin.
	lateSilenceIntervals = 60
)

// The evidence of exits and restarts.
const (
	// exitLeadIntervals is how long before the estimated onset of an exit its symptoms may begin.
	exitLeadIntervals = 5
	// lateRefusalIntervals is how long after the last record of a failure a refused connection
	// still shows an exit.
	lateRefusalIntervals = 5
	// lateRestartIntervals is how long after the end of an outage a restart or a move still belongs
	// to it.
	lateRestartIntervals = 5
	// quickRestartIntervals is how soon after a refused connection a process must start for the two
	// to show a restart.
	quickRestartIntervals = 5
	// staleUpdateIntervals is how long after the start of a process the updates of its predecessor
	// may still arrive.
	staleUpdateIntervals = 5
	// clockToleranceIntervals is how far apart two records of one change may be without showing a
	// wrong clock.
	clockToleranceIntervals = 5
)

// The evidence of stalls and network faults.
const (
	// priorRefutationIntervals is how long before a silence a refutation still shows that some
	// packets get through.
	priorRefutationIntervals = 30
	// lateRefutationIntervals is how long after a stall or a silence a member may refute the
	// accusation that it caused.
	lateRefutationIntervals = 30
	// healthyMarginIntervals is for how long before and after a failed connection both ends must be
	// healthy for TCP alone to be at fault.
	healthyMarginIntervals = 30
	// completeJournalIntervals is how far back a journal is assumed not to have dropped an
	// accusation.
	completeJournalIntervals = 60
	// recentUDPFaultIntervals is how long after its latest failure a UDP fault may still be going
	// on.
	recentUDPFaultIntervals = 15
	// recentTCPFaultIntervals is how long after its latest failure a TCP fault may still be going
	// on. Push/pulls are rarer than probes.
	recentTCPFaultIntervals = 120
)

// The distances within which events belong together.
const (
	// reportGapIntervals is the longest gap between the records of one death or leave.
	reportGapIntervals = 15
	// nearReportIntervals is how far an event may be from a death or a leave to be related to it.
	nearReportIntervals = 30
	// nearOutageIntervals is how far a lesser finding may be from an outage to be its symptom.
	nearOutageIntervals = 60
	// deathGapIntervals is the longest gap between the deaths that a member declares during one
	// silence.
	deathGapIntervals = 30
	// rejectionGapIntervals is the longest gap between the rejections of one episode.
	rejectionGapIntervals = 5
	// linkFailureGapIntervals is the longest gap between the link failures of one episode.
	linkFailureGapIntervals = 60
	// incidentGapIntervals is the longest gap between the starts of the outages of one incident,
	// other than a partition.
	incidentGapIntervals = 5
	// splitLeadIntervals is how long before a partition one of its outages may seem to begin.
	splitLeadIntervals = 5
	// splitLagIntervals is how long after the start of a partition one of its outages may seem to
	// begin.
	splitLagIntervals = 15
	// splitHealingIntervals is how far apart two members may rejoin when one partition heals.
	splitHealingIntervals = 3
)

// These multiples apply to evidence.interval itself, even if it is less than a second.
const (
	// selfCheckIntervals is how long a member without acks takes to accuse its first peer.
	selfCheckIntervals = 4
	// minIsolationIntervals is how long a member must lack acks before its accusations are no
	// longer trusted.
	minIsolationIntervals = 5
	// distrustIntervals is how long a member's own fault casts doubt on its later accusations.
	distrustIntervals = 10
	// preFaultUpdateIntervals is how long after the start of a fault an update may still date from
	// before it.
	preFaultUpdateIntervals = 4
	// recoveryIntervals is how long before the recorded end of a fault the network may have
	// recovered.
	recoveryIntervals = 3
	// minLossIntervals is how long refuted suspicions must go on to count as packet loss.
	minLossIntervals = 5
)
