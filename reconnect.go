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
	limiter *limiter
	prober  *prober
	refuter *refuter

	visits  float64       // how many visits of returned nodes this node owes; it begins with a part of one
	seeding bool          // the seeds are being contacted
	retry   time.Duration // the last pause between two tries while nobody was found
	settles instant       // when this node may settle although it is alone

	searched instant       // the last ping to a node that has been gone for long
	heldUp   time.Duration // since then, the longest time that the transport needed to send a ping to a member
	stranger instant       // when a lost node that never answered was last pinged, see dueAt
}

const (
	// firstRetry is when a node that is alone tries its seeds again. Each further pause is twice as long, up to the
	// usual one: the others, or their names, often come a few seconds later.
	firstRetry = time.Second

	// lookupPatience is how long after its start a node that is alone does not settle because a seed cannot be looked
	// up.
	lookupPatience = 30 * time.Second
)

// start sets the time at which the seeds are contacted first. It is soon, since the node is alone until then.
func (rc *reconnector) start(now instant) {
	rc.visits = rc.rng.Float64()
	if rc.cfg.hasSeeds() && rc.cfg.seedInterval() > 0 {
		rc.due[dutySeeds] = rc.withinPeriod(now, min(max(rc.cfg.TCPTimeout/2, time.Millisecond), time.Second))
		rc.settles = never
	}
}

// seedAnswered records that the member at the address of a seed has answered. After a partition, this node searches for
// it like for any member, even if the partition began before the first ping. Each node but the first one has joined
// another one, so no part of a cluster is without such a link to the rest.
func (rc *reconnector) seedAnswered(now instant, seed netip.AddrPort) {
	for _, m := range rc.table.order {
		if m != rc.self && !m.gone() && addrPortOf(m.node.Addr, m.node.Port) == seed {
			m.answered(now)
		}
	}
}

// reconnectDelay returns the minimum time between two pings to lost nodes. It keeps the number of these pings below
// that of probes, even if many nodes are lost.
func (cfg *Config) reconnectDelay() time.Duration {
	return min(max(cfg.ProbeInterval, time.Millisecond), cfg.ReconnectInterval)
}

// The search for a node that is gone becomes slower over time: the period is the time since its death divided by
// searchAge, but at least searchProbes probe intervals.
const (
	searchProbes = 2
	searchAge    = 240
)

// searchPeriod returns the time between two pings from this node to one that is gone. All members share the search.
// Together they find a node that was away for a time t within t / searchAge. The period is at most ReconnectInterval,
// since this member may be the only one that can reach the lost node. This is not so for nodes that never answered,
// which get half as many pings: together, the members could flood a third party whose address they were given.
func (rc *reconnector) searchPeriod(now instant, g *goneNode) time.Duration {
	interval := rc.cfg.ReconnectInterval
	period := interval
	if rc.cfg.ProbeInterval > 0 && rc.cfg.ProbeInterval < interval/searchProbes {
		period = max(searchProbes*rc.cfg.ProbeInterval, now.sub(g.since)/searchAge)
		period = times(period, max(rc.table.live(), 1))
		if g.hasAnswered() {
			period = min(period, interval)
		} else {
			period = times(period, 2)
		}
	}
	return times(period, 1<<g.answers)
}

// search schedules the first ping to a node that is gone.
func (rc *reconnector) search(now instant, g *goneNode) {
	if rc.cfg.ReconnectInterval > 0 {
		g.due = rc.withinPeriod(now, rc.searchPeriod(now, g))
		rc.due[dutySearch] = min(rc.due[dutySearch], max(rc.dueAt(now, g), now.add(jitter(rc.rng, rc.cfg.reconnectDelay()))))
	}
}

// hearOfGone takes over what another node remembers of one that was gone before this node could know it. from is
// the one that told it.
func (rc *reconnector) hearOfGone(now instant, s *pushNodeState, from borrowed) {
	if rc.table.find(s.Name) != nil || rc.gone.get(s.Name) != nil || s.Incarnation == 0 || !refutable(s.Incarnation) {
		return
	}
	m := &member{
		node:        newNode(s.Name.own(), s.Addr, s.Port, s.Meta, s.Vsn, s.State),
		incarnation: s.Incarnation, since: now.add(-time.Duration(s.Gone) * time.Second),
	}
	if g := (&goneNode{member: m, by: from.own(), hearsay: true}); !rc.gone.expired(now, g) {
		rc.gone.put(rc.rng, g)
		rc.search(now, g)
	}
}

// mostInVain is how often the period is doubled at most after a node answered and did not come back.
const mostInVain = 7

// goneAnswered makes an exchange with a lost node that answered. It learns what others say about it and refutes that,
// and each side learns the members of the other. It may not come back after all: another cluster may have its
// name and address now, or an AliveDelegate may refuse it.
func (rc *reconnector) goneAnswered(now instant, g *goneNode) {
	if !rc.hasLeft() {
		rc.fx.openStream(streamTask{kind: streamReturn, node: g.node})
		g.answers = min(g.answers+1, mostInVain)
		g.due = now.add(jitter(rc.rng, rc.searchPeriod(now, g)))
	}
}

// searchDue pings the node that is gone whose turn it is. One that left gets the departure as well: anyone can forge
// it, and the node itself may not hear of it, since the others send little gossip to a node that left. If it is still
// running, it refutes, and the refutation comes back with the ack.
func (rc *reconnector) searchDue(now instant) {
	g := rc.nextGone(now)
	rc.due[dutySearch] = rc.nextSearch(now)
	if g == nil || rc.hasLeft() {
		return
	}
	if !g.recent {
		rc.searched, rc.heldUp = now, 0
	}
	if g.state() == StateLeft {
		rc.refuter.warnOfRecord(now, g.member, true)
		return
	}
	p := &pendingPing{node: g.node}
	rc.pinger.register(now, p, g)
	rc.timers.set(now.add(max(rc.cfg.ProbeTimeout, rc.cfg.ProbeInterval)), p)
	// Half of them name no address for the answer, since this machine may have moved while it was cut off. The others do: on streams, or
	// behind a translation of addresses, nobody may listen where a packet came from.
	msg := rc.pinger.encode(p.seq, g.node.Name, p.seq%2 == 0)
	rc.fx.send(outPacket{to: toNode(g.node), msg: msg, urgent: urgentProbe})
}

// nextSearch returns when the next node that is gone is due, but not before reconnectDelay has passed.
func (rc *reconnector) nextSearch(now instant) instant {
	at := never
	for _, g := range rc.gone.order {
		if rc.gone.isSearched(now, g) {
			at = min(at, rc.dueAt(now, g))
		}
	}
	return max(at, now.add(jitter(rc.rng, rc.cfg.reconnectDelay())))
}

// dueAt returns the time of the next ping to a node that is gone. All nodes that never answered share the pings of one:
// each waits for its own period after any of them. An attacker may have forged them, to make this node ping a third
// party or to delay the search for a real node.
func (rc *reconnector) dueAt(now instant, g *goneNode) instant {
	due := g.due
	if !g.recent {
		due = max(due, rc.searchYields(now))
	}
	if g.hasAnswered() || rc.stranger == 0 {
		return due
	}
	return max(due, rc.stranger.add(rc.searchPeriod(now, g)))
}

// noteSendTime records how long the transport needed to send a ping, if that was slow.
func (rc *reconnector) noteSendTime(d time.Duration) {
	if d > rc.cfg.answerTime() {
		rc.heldUp = max(rc.heldUp, d)
	}
}

// searchYields returns until when no node is searched for that has been gone for long. A transport may send nothing else while it
// dials a lost machine, to which hashicorp/memberlist sends nothing any more. So the search waits while a probe has not left, and
// if one was held up, thirty times as long as that.
func (rc *reconnector) searchYields(now instant) instant {
	const share, longest = 30, 10 * time.Minute
	if rc.prober.waitsForTransport(now) {
		return now.add(rc.cfg.reconnectDelay())
	}
	return rc.searched.add(min(share*rc.heldUp, longest))
}

// seedsDue begins to resolve the seeds and to contact those that are not members. They may be in a part of the cluster
// that this node's part has never met. Without RejoinInterval, it does so only while few members are left, and
// then as often as a lost node is pinged.
func (rc *reconnector) seedsDue(now instant) {
	interval, few := rc.cfg.RejoinInterval, rc.fewLeft(now)
	if (interval > 0 || few) && !rc.seeding && !rc.hasLeft() {
		rc.seeding = true
		rc.fx.openStream(streamTask{kind: streamSeeds})
	}
	if often := rc.cfg.ReconnectInterval; interval <= 0 || few && often > 0 && often < interval {
		interval = often
	}
	rc.due[dutySeeds] = now.add(jitter(rc.rng, interval))
}

// seedsContacted is called when the seeds have been contacted, except perhaps for some that could not be looked up, and
// those of a SeedSource that hangs. answered says that at least one was there. A node that is still alone says so, once until it has found others, and tries again
// soon.
func (rc *reconnector) seedsContacted(now instant, lookupFailed, sourceHangs, answered bool) {
	rc.seeding = false
	settles := now
	switch {
	case sourceHangs:
		settles = never
	case lookupFailed:
		settles = max(now, instant(lookupPatience))
	}
	rc.settles = min(rc.settles, settles)
	if rc.table.live() > 1 {
		rc.retry = 0
		return
	}
	if rc.retry == 0 && answered {
		rc.fx.log(seedsRefuse)
	} else if rc.retry == 0 {
		rc.fx.log(nodeAlone)
	}
	rc.retry = max(times(rc.retry, 2), firstRetry)
	rc.due[dutySeeds] = min(rc.due[dutySeeds], now.add(jitter(rc.rng, rc.retry)))
}

func (cfg *Config) hasSeeds() bool {
	return len(cfg.Seeds) > 0 || cfg.SeedSource != nil || cfg.PeersFile != ""
}

// seedInterval returns the time between two contacts with the seeds, or 0 if there are none.
func (cfg *Config) seedInterval() time.Duration {
	return cmp.Or(max(cfg.RejoinInterval, 0), max(cfg.ReconnectInterval, 0))
}

// fewLeft reports whether this node is alone, or has at most two others left and has lost more nodes than that. So a
// small cluster does not contact the seeds if it is complete or lost its smaller part, and a large cluster never does.
func (rc *reconnector) fewLeft(now instant) bool {
	const few = 2
	others := rc.table.live() - 1
	return others <= 0 || others <= few && others < len(rc.gone.lost(now))
}

// skippedInTurn limits how many nodes nextGone skips because a member has their address. For each of them it has to
// search the whole table.
const skippedInTurn = 8

// nextGone returns the node that has been due for the longest time, or nil if none is. It sets the next time of that
// one. It postpones nodes whose address belongs to a member now.
func (rc *reconnector) nextGone(now instant) *goneNode {
	var due []*goneNode
	for _, g := range rc.gone.order {
		if rc.dueAt(now, g) <= now && rc.gone.isSearched(now, g) {
			due = append(due, g)
		}
	}
	slices.SortFunc(due, func(a, b *goneNode) int { return cmp.Compare(a.due, b.due) })
	for _, next := range due[:min(len(due), skippedInTurn)] {
		next.due = now.add(jitter(rc.rng, rc.searchPeriod(now, next)))
		if !rc.isReplaced(next.node) {
			if !next.hasAnswered() {
				rc.stranger = now
			}
			return next
		}
	}
	return nil
}

// isReplaced reports whether another member has the address of a node that is gone: a process that was started there
// under another name, and would log a warning for each ping. The member must have answered once, or a forged one could
// keep the node out of the cluster.
func (rc *reconnector) isReplaced(n *Node) bool {
	return slices.ContainsFunc(rc.table.order, func(m *member) bool {
		return !m.gone() && m.node.Name != n.Name && (m == rc.self || m.hasAnswered()) && m.node.at(n.Addr, n.Port)
	})
}

// isOneOfUs reports whether the list of a lost node that answered shows that it is still in this cluster: it has no
// other living members, or this node knows one of its nodes by name and address, as a member or as one that is gone.
func (rc *reconnector) isOneOfUs(n *Node, states []pushNodeState) bool {
	alone := true
	for i := range states {
		s := &states[i]
		if s.Name.is(n.Name) {
			continue
		}
		alone = alone && !isMember(s.State)
		if m := rc.table.find(s.Name); m != nil && m.node.at(s.Addr, s.Port) {
			return true
		}
		if g := rc.gone.get(s.Name); g != nil && g.node.at(s.Addr, s.Port) {
			return true
		}
	}
	return alone
}

const (
	// reunionPartners is the average number of members that exchange state with a node that came back.
	reunionPartners = 3

	// reunionOfAll is the largest size of a cluster in which every member does so.
	reunionOfAll = 8
)

// reunite is called for each member that has returned or has moved, which is a death and a return. If it was
// lost, a few members make a full exchange with it: after a partition, gossip restores the member lists, but not the
// state of programs. In a large cluster, most leave that to others, but if many nodes return, each member visits one of
// them. In a small one there may be too few others, so every member visits all.
func (rc *reconnector) reunite(now instant, m *member, lost bool) {
	if !lost || rc.hasLeft() || rc.cfg.NodeSelection != nil {
		return
	}
	live := rc.table.live()
	rc.visits += reunionPartners / float64(live)
	if live > reunionOfAll && rc.visits < 1 {
		return
	}
	rc.visits -= math.Floor(rc.visits)
	if rc.limiter.may(now, visitLost, nil) {
		rc.fx.visit(m.node)
	}
}
