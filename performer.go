package memberlist

import (
	"math/rand/v2"
	"slices"
	"time"
)

// performer carries out the effects of the core, on the goroutine that caused them.
type performer struct {
	services
	broadcasts *TransmitLimitedQueue
	engine     *engine
	outbound   *outbound
	exchanges  *exchanges
	rejoining  *rejoining
	roundTrips *workQueue[roundTrip]
}

func (p *performer) perform(fx *effects) {
	for _, w := range fx.answered {
		w.done <- struct{}{}
	}
	p.outbound.sendAll(fx.packets)
	for _, l := range fx.logs { // after the packets: the output of the log may hang for a moment
		p.log.put(l.event.level, l.event, l.values, l.pc)
	}
	for _, done := range fx.signals { // after the packets: Shutdown may follow
		close(done)
	}
	p.gossip(fx)
	for _, t := range fx.streams {
		p.tasks.start(func() { p.stream(t) })
	}
	p.queueRoundTrips(fx.rtts)
	p.report(fx)
}

// gossip makes a gossip round, if the core has requested one.
func (p *performer) gossip(fx *effects) {
	news, shares := fx.news, fx.shares
	if fx.selectGossip {
		news = p.selectNodes(p.config.GossipNodes, (*roster).gossipsTo)
		shares = news
	}
	if len(news)+len(shares) == 0 {
		return
	}
	start := time.Now()
	p.outbound.gossip(news, shares, fx.heldBack)
	p.meter.since(gossipTime, start)
}

// stream makes one exchange, or the exchanges of one push/pull round.
func (p *performer) stream(t streamTask) {
	switch t.kind {
	case streamProbe:
		p.exchanges.probe(t)
	case streamSeeds:
		p.rejoining.rejoin()
	case streamLeave:
		p.exchanges.depart(t)
	case streamIdentify:
		p.exchanges.identify(t)
	case streamReturn:
		p.exchanges.welcomeBack(t.node)
	case streamVisit:
		p.exchanges.syncWith(t.node, levelDebug)
	case streamCompare:
		p.exchanges.compareWith(t.node, false, t.many)
	case streamSync:
		partners := t.partners
		if partners == nil {
			partners = p.selectNodes(p.config.PushPullNodes, (*roster).syncsWith)
		}
		p.exchanges.periodicRound(partners, t.first)
	}
}

// report emits what the core counted.
func (p *performer) report(fx *effects) {
	p.meter.report(&fx.metrics)
	if refused := fx.metrics.relaysRefused; refused > 0 {
		p.meter.drop(indirectPingMsg.String(), refused)
		p.log.write(tooManyIndirectPings)
	}
	if fx.sample {
		p.meter.sample(metricQueue, p.broadcasts.NumQueued())
	}
}

// selectNodes picks up to k nodes from those that the NodeSelectionDelegate leaves of the ones that fit, and the one
// that it prefers. What it returns is checked again: nodes that are no candidates, other than a preferred one, stay
// out.
func (p *performer) selectNodes(k int, fits func(*roster, instant, *member) bool) []*Node {
	var candidates []*NodeState
	p.engine.read(func(c *core, now instant) { candidates = c.nodeStates(now, p.engine.origin(now), fits) })
	if len(candidates) == 0 {
		return nil
	}
	choice := p.program.choose(candidates)
	preferred := choice.preferred
	order := append([]*NodeState{preferred}, choice.selected...)
	rand.Shuffle(len(choice.selected), func(i, j int) { order[i+1], order[j+1] = order[j+1], order[i+1] })
	var chosen []*Node
	for i, n := range order {
		if n != nil && (i == 0 || n != preferred && len(chosen) < k) && slices.Contains(choice.candidates, n) {
			chosen = append(chosen, &n.Node)
		}
	}
	return chosen
}
