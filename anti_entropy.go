package memberlist

import (
	"slices"
	"time"
)

// Gossip does not reach everybody. So nodes also compare their views from time to time, and when they seem to differ,
// and exchange what differs. These are the rules about when they do.

// antiEntropy detects that this node and another one have different views. The two nodes then compare their views at
// once, and not only at the next periodic exchange (Demers et al., "Epidemic algorithms for replicated database
// maintenance", 1987, §1.3: anti-entropy with checksums).
//
// An ack carries the digest of the sender's view. Suppose that two acks in a row, with some rounds of gossip between
// them, have a digest that differs from this node's, that this node's view has not changed in the meantime, and that
// nothing is queued. Then gossip does not repair the difference, and this node compares its view with that of the
// second sender. A node with a wrong entry notices this at each of its own probes. The others notice it only
// when they probe that node.
type antiEntropy struct {
	answeredAt instant // last time a member answered a ping directly
	withoutAt  instant // last time an answer came without a digest
	own        uint64  // this node's digest when answers began to differ
	since      instant // when they began to differ; 0 while they agree
	disagreed  instant // last answer with a difference that only a comparison can repair
	learned    instant // when a list last had members that this node should have known
	comparing  bool
	looksInto  uint64        // the difference that caused the running comparison
	notBefore  instant       // earliest time of the next comparison for a new difference
	pause      time.Duration // after a comparison that changed nothing
	unresolved difference    // the last one that a comparison did not repair
	catchUp    time.Duration // the pause before the next ping of catchUpDue; 0 = not under way
	crowded    instant       // when a list last had many new members; 0 = never
}

// difference is a difference between views that a comparison did not repair. Views can differ permanently, for example
// if some nodes refuse a member that others have. digests is the exclusive or of the two digests. It depends only on
// the entries that differ, not on those that the views have in common.
type difference struct {
	digests   uint64
	notBefore instant // earliest time of the next comparison
	pause     time.Duration
}

// comparesViews reports whether this node sends and compares digests. It does not if periodic exchanges or probes are
// turned off.
func (r *roster) comparesViews() bool {
	return !r.without.viewDigests && r.cfg.PushPullInterval > 0 && r.cfg.ProbeInterval > 0
}

// viewDigest returns the digest of this node's view for other nodes, or 0 if it sends none.
func (r *roster) viewDigest() uint64 {
	if !r.comparesViews() || r.self == nil {
		return 0
	}
	return max(r.table.digest, 1)
}

// digestReceived handles the digest in the answer to a ping; 0 means that there was none.
func (c *core) digestReceived(now instant, p *pendingPing, theirs uint64) {
	m := p.m
	if m == nil || p.node == nil || !c.isPeer(m) || !m.node.at(p.node.Addr, p.node.Port) || !c.comparesViews() {
		return
	}
	if q, ok := p.purpose.(*question); ok && q.wide != 0 && theirs == 0 {
		return // it may come from a relay
	}
	c.antiEntropy.answeredAt = now
	if theirs == 0 {
		c.antiEntropy.withoutAt = now
	}
	if c.sendingTime() > 0 {
		m.detectorState().sentDigest = theirs != 0
	}
	c.noteDifference(now, theirs)
	c.partnerAnswered(m, theirs)
	if _, ok := p.purpose.(catchingUp); ok {
		c.catchUpWith(m, theirs)
		return
	}
	if theirs != 0 && c.viewsDiffer(now, theirs) && c.comparisonDue(now, theirs) {
		c.compareViews(m, theirs, false)
	}
}

// noteDifference records the time of an answer that shows a difference, unless a comparison has already failed to
// repair it, or this node's view has just changed: then the news may be on its way to the other node.
func (c *core) noteDifference(now instant, theirs uint64) {
	recent := now.sub(c.table.changed) < c.cfg.ProbeInterval
	if theirs != 0 && theirs != c.viewDigest() && !recent && c.antiEntropy.find(theirs^c.viewDigest()) == nil {
		c.antiEntropy.disagreed = now
	}
}

// viewsDiffer compares a digest with this node's, and reports whether answers have differed for at least gossipTime.
func (c *core) viewsDiffer(now instant, theirs uint64) bool {
	own := c.viewDigest()
	if theirs == own {
		c.antiEntropy.since = 0
		return false
	}
	if c.antiEntropy.since == 0 || c.antiEntropy.own != own {
		c.antiEntropy.since, c.antiEntropy.own = now, own
		return false
	}
	return now.sub(c.antiEntropy.since) >= c.cfg.gossipTime()
}

// gossipTime returns how long gossip may take to reach all nodes before a difference counts.
func (cfg *Config) gossipTime() time.Duration {
	const rounds = 3
	return min(rounds*cfg.gossipRound(), cfg.ProbeInterval)
}

// gossipRound returns the time from one round of gossip to the next.
func (cfg *Config) gossipRound() time.Duration {
	if cfg.GossipInterval <= 0 {
		return 200 * time.Millisecond
	}
	return cfg.GossipInterval
}

// comparisonDue reports whether this difference may cause a comparison now. It may not while this node still spreads
// news, since views always differ then.
func (c *core) comparisonDue(now instant, theirs uint64) bool {
	if c.antiEntropy.comparing || c.gossip.waiting() > 0 || c.without.deltaExchange {
		return false
	}
	if unresolved := c.antiEntropy.find(theirs ^ c.viewDigest()); unresolved != nil {
		return now >= unresolved.notBefore
	}
	return now >= c.antiEntropy.notBefore
}

// find returns the unresolved difference if it has these digests, or nil.
func (a *antiEntropy) find(digests uint64) *difference {
	if d := &a.unresolved; d.pause > 0 && d.digests == digests {
		return d
	}
	return nil
}

// compareViews begins to compare this node's view with that of m. many says that the views may differ in many members.
func (c *core) compareViews(m *member, theirs uint64, many bool) {
	c.antiEntropy.comparing, c.antiEntropy.looksInto = true, theirs^c.viewDigest()
	c.fx.openStream(streamTask{kind: streamCompare, node: m.node, many: many})
}

// learnedMembers is called after each list, with the number of members that it added. If another node sent the list on
// its own, one of them can be that node, which has just joined.
func (c *core) learnedMembers(now instant, members int, asked bool) {
	if members > 1 || members == 1 && asked {
		c.antiEntropy.learned = now
	}
	if c.comparesViews() && members >= manyMembers && !c.without.catchUp {
		c.antiEntropy.crowded = max(now, 1)
		c.beginCatchUp(now)
	}
}

// manyJoin reports whether many nodes seem to be joining at this time. They would all gossip about all others, and
// answers come late if they share few processors. So meanwhile each node gossips only about itself, finds the others by
// comparing views, and saves packets where it can.
func (a *antiEntropy) manyJoin(now instant) bool {
	return a.crowded != 0 && now.sub(a.crowded) < 3*time.Second
}

// catchUpWith handles the answer to a ping whose purpose is catchingUp. If the views differ, it compares them. With a
// member that sends no digest, it makes a full exchange.
func (c *core) catchUpWith(m *member, theirs uint64) {
	switch {
	case c.antiEntropy.comparing || theirs == c.viewDigest():
	case theirs == 0 || c.without.deltaExchange:
		c.fx.visit(m.node)
	default:
		c.compareViews(m, theirs, true)
	}
}

type comparison struct {
	periodic bool // it replaced a periodic exchange
	failed   bool // nothing was compared, because the other side gave no valid answer
	equal    bool // the views did not differ after all
	learned  bool // this node's view changed
}

// viewsCompared handles the result of a comparison.
func (c *core) viewsCompared(now instant, result comparison) {
	c.antiEntropy.since = 0
	if result.periodic {
		return
	}
	c.antiEntropy.comparing = false
	switch {
	case result.failed:
		c.holdComparisons(now)
	case result.learned:
		c.antiEntropy.pause, c.antiEntropy.notBefore = 0, now.add(c.cfg.ProbeInterval)
		if c.antiEntropy.catchUp > 0 {
			c.beginCatchUp(now)
		}
	case !result.equal:
		c.comparedInVain(now)
	}
}

// comparedInVain doubles the pause before this difference can cause another comparison. If the difference is new, the
// pause also applies to all other new differences.
func (c *core) comparedInVain(now instant) {
	if unresolved := c.antiEntropy.find(c.antiEntropy.looksInto); unresolved != nil {
		unresolved.pause = c.doublePause(unresolved.pause)
		unresolved.notBefore = now.add(unresolved.pause)
		return
	}
	c.holdComparisons(now)
	c.antiEntropy.unresolved = difference{digests: c.antiEntropy.looksInto, notBefore: c.antiEntropy.notBefore, pause: c.antiEntropy.pause}
}

// holdComparisons doubles the pause before a new difference can cause a comparison. If the last pause ended long ago,
// it begins with the shortest one.
func (c *core) holdComparisons(now instant) {
	if now > c.antiEntropy.notBefore.add(4*c.antiEntropy.pause) {
		c.antiEntropy.pause = 0
	}
	c.antiEntropy.pause = c.doublePause(c.antiEntropy.pause)
	c.antiEntropy.notBefore = now.add(c.antiEntropy.pause)
}

// doublePause returns twice the pause, but at least ProbeInterval and at most the time between periodic exchanges.
func (r *roster) doublePause(pause time.Duration) time.Duration {
	longest := pushPullWait(r.cfg.PushPullInterval, r.table.clusterSize())
	return min(max(2*pause, r.cfg.ProbeInterval), longest)
}

// answersSoon reports whether some member will probably answer a ping soon, because one has done so recently. If probes
// are rare compared with periodic exchanges, it returns false, so that the exchanges do not wait for an answer.
func (c *core) answersSoon(now instant) bool {
	rare := c.cfg.ProbeInterval > c.cfg.PushPullInterval/4
	return c.comparesViews() && !rare && c.antiEntropy.answeredAt > 0 && now.sub(c.antiEntropy.answeredAt) <= 2*c.cfg.ProbeInterval
}

// allCompare reports whether all members seem to send digests: in the time that it takes to probe all members twice,
// every answer had one.
func (c *core) allCompare(now instant) bool {
	return c.antiEntropy.withoutAt == 0 || now.sub(c.antiEntropy.withoutAt) > times(c.cfg.ProbeInterval, 2*c.table.clusterSize())
}

// newsToGossip returns how many new entries of a list this node gossips on. They are few if all members compare views.
// There are none while this node catches up after a mass join, since the members from which it learns the news have
// already gossiped it.
func (c *core) newsToGossip(now instant) int64 {
	switch {
	case !c.comparesViews() || c.without.quietLists || !c.allCompare(now):
		return allNews
	case c.antiEntropy.catchUp > 0:
		return 0
	}
	return newsOfList
}

// manyMembers is the number of new members in one list after which this node catches up.
const manyMembers = 16

// catchUpPauses is the number of pauses after which a node stops asking if it has found nothing new. Each pause is
// twice as long as the one before.
const catchUpPauses = 4

// beginCatchUp makes a node that has learned of many members at once ask again soon, since more nodes may be joining at
// the same time. It pings a random member after 200 ms, 400 ms, 800 ms and so on, and compares views if they differ. If
// the comparison finds something new, it starts again with 200 ms, but keeps the time of the next ping if that is soon
// enough.
func (c *core) beginCatchUp(now instant) {
	c.antiEntropy.catchUp = c.cfg.gossipRound()
	if c.due[dutyCatchUp] > now.add(c.antiEntropy.catchUp) {
		c.due[dutyCatchUp] = now.add(jitter(c.rng, c.antiEntropy.catchUp))
	}
}

func (c *core) catchUpDue(now instant) {
	last := c.antiEntropy.catchUp > c.cfg.gossipRound()<<(catchUpPauses-1)
	if last || c.hasLeft() {
		c.antiEntropy.catchUp = 0
		return
	}
	for _, m := range c.choose(1, c.isPeer) {
		c.pingMember(now, m, catchingUp{})
	}
	c.antiEntropy.catchUp *= 2
	c.due[dutyCatchUp] = now.add(jitter(c.rng, c.antiEntropy.catchUp))
}

// catchingUp is the purpose of pings after which views are compared if their digests differ.
type catchingUp struct{}

// periodicSync is the state of the periodic push/pull, which exchanges the whole table.
type periodicSync struct {
	running  bool      // an exchange is running or due
	partners []*member // of one that waits for an answer
}

// partnerView is what the digest in the answer of a partner shows.
type partnerView uint8

const (
	viewUnknown partnerView = iota // there was none, so the partner understands no delta exchange
	viewEqual
	viewDiffers
)

// syncDue begins a periodic push/pull.
func (c *core) syncDue(now instant) {
	c.due[dutySync] = now.add(jitter(c.rng, pushPullWait(c.cfg.PushPullInterval, c.table.clusterSize())))
	c.startSync(now, c.answersSoon(now))
}

// startSync requests full exchanges with random members, as many as PushPullNodes says. If a member will
// probably answer a ping soon, the exchanges wait for that.
func (c *core) startSync(now instant, answerSoon bool) {
	if c.sync.running {
		return
	}
	if c.cfg.NodeSelection != nil {
		c.sync.running = true
		c.fx.openStream(streamTask{kind: streamSync})
		return
	}
	partners := c.choose(max(c.cfg.PushPullNodes, 1), c.isPeer)
	if len(partners) == 0 && answerSoon { // a suspect that has just answered, and will be alive in a moment
		partners = c.choose(1, func(m *member) bool { return m != c.self && !m.gone() })
	}
	if len(partners) == 0 {
		return
	}
	c.sync.running, c.sync.partners = true, partners
	if answerSoon {
		c.due[dutySyncAnyway] = now.add(2 * c.cfg.ProbeInterval)
		return
	}
	c.beginSync(viewUnknown)
}

// silenceEnded is called when an answer ends a long silence, or when this process runs again after a long stall. The
// node has to learn what others said about it, and to refute that before they declare it dead, or to return if they
// already have. So it makes the exchange at once that is otherwise periodic. If the network loses most packets,
// answers usually come after a long silence, and exchanges would add to the load. So they are limited.
func (c *core) silenceEnded(now instant) {
	if c.without.resync || c.cfg.ProbeInterval <= 0 || c.hasLeft() || !c.may(now, visitAnybody, nil) {
		return
	}
	c.startSync(now, c.comparesViews())
}

// partnerAnswered is called when a member has answered a ping. If a push/pull is due, it is made with this member.
// Since the ring of each round of probes gives another member, this is as good as a random choice.
func (c *core) partnerAnswered(m *member, digest uint64) {
	if len(c.sync.partners) == 0 || !c.isPeer(m) {
		return
	}
	partners := c.sync.partners
	if i := slices.Index(partners, m); i > 0 {
		partners[i] = partners[0]
	}
	partners[0] = m
	switch {
	case digest == 0 || c.without.deltaExchange:
		c.beginSync(viewUnknown)
	case digest == c.viewDigest():
		c.beginSync(viewEqual)
	default:
		c.beginSync(viewDiffers)
	}
}

// syncAnyway makes the push/pull that is due, since no member has answered a ping meanwhile. The partners may be dead,
// and their addresses may belong to another cluster. So they are treated like lost nodes, and asked for their members
// first.
func (c *core) syncAnyway() {
	for _, m := range c.sync.partners {
		c.fx.openStream(streamTask{kind: streamReturn, node: m.node})
	}
	c.sync.running, c.sync.partners = false, nil
}

// beginSync makes the push/pull that is due.
func (c *core) beginSync(first partnerView) {
	round := streamTask{kind: streamSync, first: first}
	for _, m := range c.sync.partners {
		round.partners = append(round.partners, m.node)
	}
	c.fx.openStream(round)
	c.sync.partners, c.due[dutySyncAnyway] = nil, never
}

// syncRoundEnded records that the exchanges of a push/pull round have been made.
func (c *core) syncRoundEnded(instant) { c.sync.running = false }
