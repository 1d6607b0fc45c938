package memberlist

import (
	"cmp"
	"math"
	"net/netip"
	"slices"
	"time"
)

// reconnector repairs a divided cluster: this node searches for lost nodes, exchanges state with those
// that return, and contacts the seeds.
type reconnector struct {
	*coreContext
	pinger  *pinger
	limiter *sendLimiter
	prober  *prober
	refuter *refuter

	syncCredit       float64       // how many visits of returned nodes this node owes; it begins with a part of one
	seedRoundRunning bool          // the seeds are being contacted
	seedBackoff      time.Duration // the last pause between two tries while nobody was found
	settleAloneAt    instant       // when this node may settle although it is alone

	lastOldPingAt        instant       // the last ping to a node that has been gone for long
	maxSendDelay         time.Duration // since then, the longest time that the transport needed to send a ping to a member
	lastUnverifiedPingAt instant       // when a lost node that never answered was last pinged, see dueAt
}

const (
	// minSeedBackoff is when a node that is alone tries its seeds again. Each further pause is twice as long, up to the
	// usual one: the others, or their names, often come a few seconds later.
	minSeedBackoff = time.Second

	// seedLookupTimeout is how long after its start a node that is alone does not settle because a seed cannot be looked
	// up.
	seedLookupTimeout = 30 * time.Second
)

// start sets the time at which the seeds are contacted first. It is soon, since the node is alone until then.
func (rc *reconnector) start(now instant) {
	rc.syncCredit = rc.rng.Float64()
	if rc.cfg.hasSeeds() && rc.cfg.seedInterval() > 0 {
		rc.nextRunAt[taskSeeds] = rc.randomInstant(now, min(max(rc.cfg.TCPTimeout/2, time.Millisecond), time.Second))
		rc.settleAloneAt = never
	}
}

// markSeedVerified records that the member at the address of a seed has answered. After a partition, this node searches for
// it like for any member, even if the partition began before the first ping. Each node but the first one has joined
// another one, so no part of a cluster is without such a link to the rest.
func (rc *reconnector) markSeedVerified(now instant, seed netip.AddrPort) {
	for _, m := range rc.table.order {
		if m != rc.self && !m.gone() && addrPortOf(m.node.Addr, m.node.Port) == seed {
			m.markAcked(now)
		}
	}
}

// minReconnectInterval returns the minimum time between two pings to lost nodes. It keeps the number of these pings below
// that of probes, even if many nodes are lost.
func (cfg *Config) minReconnectInterval() time.Duration {
	return min(max(cfg.ProbeInterval, time.Millisecond), cfg.ReconnectInterval)
}

// The search for a node that is gone becomes slower over time: the period is the time since its death divided by
// reconnectAgeDivisor, but at least minReconnectProbeIntervals probe intervals.
const (
	minReconnectProbeIntervals = 2
	reconnectAgeDivisor        = 240
)

// pingInterval returns the time between two pings from this node to one that is gone. All members share the search.
// Together they find a node that was away for a time t within t / reconnectAgeDivisor. The period is at most ReconnectInterval,
// since this member may be the only one that can reach the lost node. This is not so for nodes that never answered,
// which get half as many pings: together, the members could flood a third party whose address they were given.
func (rc *reconnector) pingInterval(now instant, ts *tombstone) time.Duration {
	interval := rc.cfg.ReconnectInterval
	period := interval
	if rc.cfg.ProbeInterval > 0 && rc.cfg.ProbeInterval < interval/minReconnectProbeIntervals {
		period = max(minReconnectProbeIntervals*rc.cfg.ProbeInterval, now.sub(ts.stateChangedAt)/reconnectAgeDivisor)
		period = mulDuration(period, max(rc.table.numLive(), 1))
		if ts.isVerified() {
			period = min(period, interval)
		} else {
			period = mulDuration(period, 2)
		}
	}
	return mulDuration(period, 1<<ts.numFutileAcks)
}

// schedule schedules the first ping to a node that is gone.
func (rc *reconnector) schedule(now instant, ts *tombstone) {
	if rc.cfg.ReconnectInterval > 0 {
		ts.nextPingAt = rc.randomInstant(now, rc.pingInterval(now, ts))
		rc.nextRunAt[taskReconnect] = min(rc.nextRunAt[taskReconnect], max(rc.dueAt(now, ts), now.add(jitter(rc.rng, rc.cfg.minReconnectInterval()))))
	}
}

// adoptTombstone takes over what another node remembers of one that was gone before this node could know it. from is
// the one that told it.
func (rc *reconnector) adoptTombstone(now instant, s *pushNodeState, from borrowedString) {
	if rc.table.find(s.Name) != nil || rc.tombstones.get(s.Name) != nil || s.Incarnation == 0 || !isRefutable(s.Incarnation) {
		return
	}
	m := &member{
		node:        newNode(s.Name.clone(), s.Addr, s.Port, s.Meta, s.Vsn, s.State),
		incarnation: s.Incarnation, stateChangedAt: now.add(-time.Duration(s.Gone) * time.Second),
	}
	if ts := (&tombstone{member: m, reportedBy: from.clone(), secondHand: true}); !rc.tombstones.isExpired(now, ts) {
		rc.tombstones.put(rc.rng, ts)
		rc.schedule(now, ts)
	}
}

// maxReconnectDoublings is how often the period is doubled at most after a node answered and did not come back.
const maxReconnectDoublings = 7

// handleAck makes an exchange with a lost node that answered. It learns what others say about it and refutes that,
// and each side learns the members of the other. It may not come back after all: another cluster may have its
// name and address now, or an AliveDelegate may refuse it.
func (rc *reconnector) handleAck(now instant, ts *tombstone) {
	if !rc.hasLeft() {
		rc.fx.openStream(streamTask{kind: streamReconnect, node: ts.node})
		ts.numFutileAcks = min(ts.numFutileAcks+1, maxReconnectDoublings)
		ts.nextPingAt = now.add(jitter(rc.rng, rc.pingInterval(now, ts)))
	}
}

// reconnectDue pings the node that is gone whose turn it is. One that left gets the departure as well: anyone can forge
// it, and the node itself may not hear of it, since the others send little gossip to a node that left. If it is still
// running, it refutes, and the refutation comes back with the ack.
func (rc *reconnector) reconnectDue(now instant) {
	ts := rc.nextTarget(now)
	rc.nextRunAt[taskReconnect] = rc.nextAttemptAt(now)
	if ts == nil || rc.hasLeft() {
		return
	}
	if !ts.recent {
		rc.lastOldPingAt, rc.maxSendDelay = now, 0
	}
	if ts.state() == StateLeft {
		rc.refuter.promptRefutation(now, ts.member, true)
		return
	}
	p := &pendingPing{node: ts.node}
	rc.pinger.register(now, p, ts)
	rc.timers.set(now.add(max(rc.cfg.ProbeTimeout, rc.cfg.ProbeInterval)), p)
	// Half of them name no address for the answer, since this machine may have moved while it was cut off. The others do: on streams, or
	// behind a translation of addresses, nobody may listen where a packet came from.
	msg := rc.pinger.encode(p.seq, ts.node.Name, p.seq%2 == 0)
	rc.fx.send(outPacket{to: toNode(ts.node), msg: msg, priority: priorityProbe})
}

// nextAttemptAt returns when the next node that is gone is due, but not before minReconnectInterval has passed.
func (rc *reconnector) nextAttemptAt(now instant) instant {
	at := never
	for _, ts := range rc.tombstones.order {
		if rc.tombstones.isReconnectTarget(now, ts) {
			at = min(at, rc.dueAt(now, ts))
		}
	}
	return max(at, now.add(jitter(rc.rng, rc.cfg.minReconnectInterval())))
}

// dueAt returns the time of the next ping to a node that is gone. All nodes that never answered share the pings of one:
// each waits for its own period after any of them. An attacker may have forged them, to make this node ping a third
// party or to delay the search for a real node.
func (rc *reconnector) dueAt(now instant, ts *tombstone) instant {
	due := ts.nextPingAt
	if !ts.recent {
		due = max(due, rc.yieldDeadline(now))
	}
	if ts.isVerified() || rc.lastUnverifiedPingAt == 0 {
		return due
	}
	return max(due, rc.lastUnverifiedPingAt.add(rc.pingInterval(now, ts)))
}

// noteSendTime records how long the transport needed to send a ping, if that was slow.
func (rc *reconnector) noteSendTime(d time.Duration) {
	if d > rc.cfg.ackTimeout() {
		rc.maxSendDelay = max(rc.maxSendDelay, d)
	}
}

// yieldDeadline returns until when no node is searched for that has been gone for long. A transport may send nothing else while it
// dials a lost machine, to which hashicorp/memberlist sends nothing any more. So the search waits while a probe has not left, and
// if one was held up, thirty times as long as that.
func (rc *reconnector) yieldDeadline(now instant) instant {
	const delayFactor, maxYield = 30, 10 * time.Minute
	if rc.prober.isWaitingForTransport(now) {
		return now.add(rc.cfg.minReconnectInterval())
	}
	return rc.lastOldPingAt.add(min(delayFactor*rc.maxSendDelay, maxYield))
}

// seedsDue begins to resolve the seeds and to contact those that are not members. They may be in a part of the cluster
// that this node's part has never met. Without RejoinInterval, it does so only while few members are left, and
// then as often as a lost node is pinged.
func (rc *reconnector) seedsDue(now instant) {
	interval, few := rc.cfg.RejoinInterval, rc.hasFewPeers(now)
	if (interval > 0 || few) && !rc.seedRoundRunning && !rc.hasLeft() {
		rc.seedRoundRunning = true
		rc.fx.openStream(streamTask{kind: streamSeeds})
	}
	if reconnectInterval := rc.cfg.ReconnectInterval; interval <= 0 || few && reconnectInterval > 0 && reconnectInterval < interval {
		interval = reconnectInterval
	}
	rc.nextRunAt[taskSeeds] = now.add(jitter(rc.rng, interval))
}

// endSeedRound is called when the seeds have been contacted, except perhaps for some that could not be looked up, and
// those of a SeedSource that hangs. answered says that at least one was there. A node that is still alone says so, once until it has found others, and tries again
// soon.
func (rc *reconnector) endSeedRound(now instant, lookupFailed, sourceHangs, responded bool) {
	rc.seedRoundRunning = false
	settleAt := now
	switch {
	case sourceHangs:
		settleAt = never
	case lookupFailed:
		settleAt = max(now, instant(seedLookupTimeout))
	}
	rc.settleAloneAt = min(rc.settleAloneAt, settleAt)
	if rc.table.numLive() > 1 {
		rc.seedBackoff = 0
		return
	}
	if rc.seedBackoff == 0 && responded {
		rc.fx.log(seedsNotJoinable)
	} else if rc.seedBackoff == 0 {
		rc.fx.log(seedsUnreachable)
	}
	rc.seedBackoff = max(mulDuration(rc.seedBackoff, 2), minSeedBackoff)
	rc.nextRunAt[taskSeeds] = min(rc.nextRunAt[taskSeeds], now.add(jitter(rc.rng, rc.seedBackoff)))
}

func (cfg *Config) hasSeeds() bool {
	return len(cfg.Seeds) > 0 || cfg.SeedSource != nil || cfg.PeersFile != ""
}

// seedInterval returns the time between two contacts with the seeds, or 0 if there are none.
func (cfg *Config) seedInterval() time.Duration {
	return cmp.Or(max(cfg.RejoinInterval, 0), max(cfg.ReconnectInterval, 0))
}

// hasFewPeers reports whether this node is alone, or has at most two others left and has lost more nodes than that. So a
// small cluster does not contact the seeds if it is complete or lost its smaller part, and a large cluster never does.
func (rc *reconnector) hasFewPeers(now instant) bool {
	const few = 2
	numPeers := rc.table.numLive() - 1
	return numPeers <= 0 || numPeers <= few && numPeers < len(rc.tombstones.lost(now))
}

// maxReconnectCandidates limits how many nodes nextTarget skips because a member has their address. For each of them it has to
// search the whole table.
const maxReconnectCandidates = 8

// nextTarget returns the node that has been due for the longest time, or nil if none is. It sets the next time of that
// one. It postpones nodes whose address belongs to a member now.
func (rc *reconnector) nextTarget(now instant) *tombstone {
	var due []*tombstone
	for _, ts := range rc.tombstones.order {
		if rc.dueAt(now, ts) <= now && rc.tombstones.isReconnectTarget(now, ts) {
			due = append(due, ts)
		}
	}
	slices.SortFunc(due, func(a, b *tombstone) int { return cmp.Compare(a.nextPingAt, b.nextPingAt) })
	for _, next := range due[:min(len(due), maxReconnectCandidates)] {
		next.nextPingAt = now.add(jitter(rc.rng, rc.pingInterval(now, next)))
		if !rc.isAddressReused(next.node) {
			if !next.isVerified() {
				rc.lastUnverifiedPingAt = now
			}
			return next
		}
	}
	return nil
}

// isAddressReused reports whether another member has the address of a node that is gone: a process that was started there
// under another name, and would log a warning for each ping. The member must have answered once, or a forged one could
// keep the node out of the cluster.
func (rc *reconnector) isAddressReused(n *Node) bool {
	return slices.ContainsFunc(rc.table.order, func(m *member) bool {
		return !m.gone() && m.node.Name != n.Name && (m == rc.self || m.isVerified()) && m.node.hasAddress(n.Addr, n.Port)
	})
}

// inSameCluster reports whether the list of a lost node that answered shows that it is still in this cluster: it has no
// other living members, or this node knows one of its nodes by name and address, as a member or as one that is gone.
func (rc *reconnector) inSameCluster(n *Node, states []pushNodeState) bool {
	alone := true
	for i := range states {
		s := &states[i]
		if s.Name.equals(n.Name) {
			continue
		}
		alone = alone && !isMember(s.State)
		if m := rc.table.find(s.Name); m != nil && m.node.hasAddress(s.Addr, s.Port) {
			return true
		}
		if ts := rc.tombstones.get(s.Name); ts != nil && ts.node.hasAddress(s.Addr, s.Port) {
			return true
		}
	}
	return alone
}

const (
	// numReturnSyncPartners is the average number of members that exchange state with a node that came back.
	numReturnSyncPartners = 3

	// maxSizeAllSync is the largest size of a cluster in which every member does so.
	maxSizeAllSync = 8
)

// syncWithReturned is called for each member that has returned or has moved, which is a death and a return. If it was
// lost, a few members make a full exchange with it: after a partition, gossip restores the member lists, but not the
// state of programs. In a large cluster, most leave that to others, but if many nodes return, each member visits one of
// them. In a small one there may be too few others, so every member visits all.
func (rc *reconnector) syncWithReturned(now instant, m *member, wasLost bool) {
	if !wasLost || rc.hasLeft() || rc.cfg.NodeSelection != nil {
		return
	}
	live := rc.table.numLive()
	rc.syncCredit += numReturnSyncPartners / float64(live)
	if live > maxSizeAllSync && rc.syncCredit < 1 {
		return
	}
	rc.syncCredit -= math.Floor(rc.syncCredit)
	if rc.limiter.allow(now, sendReconnectSync, nil) {
		rc.fx.pushPull(m.node)
	}
}
