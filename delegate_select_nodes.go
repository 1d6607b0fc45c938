package memberlist

// This file lets the NodeSelectionDelegate choose the targets of a gossip round.

// selectGossipTargets returns up to k gossip targets from among those that the
// NodeSelectionDelegate selects, and saves the selection in lastSelection. It runs on the gossip
// lane.
func (r *effectRunner) selectGossipTargets(k int) []*Node {
	s := r.callSelectNodes(targetFilter{purpose: forGossip})
	r.lastSelection.Store(s)
	return r.chooseFrom(s, k, targetFilter{purpose: forGossip})
}

// callSelectNodes offers the eligible members to the NodeSelectionDelegate and returns its
// selection, ignoring any node that was not offered. It returns nil if no member is eligible or the
// node is not running. It runs on the gossip lane or on the goroutine of a push/pull round.
func (r *effectRunner) callSelectNodes(filter targetFilter) *nodeSelection {
	var candidates []*NodeState
	r.engine.read(func(q coreQueries, now instant) { candidates = q.candidates(now, r.engine.wallEpoch(), filter) })
	if len(candidates) == 0 || !r.dispatcher.isRunning() {
		return nil
	}
	offered := make(map[*NodeState]string, len(candidates))
	for _, n := range candidates {
		offered[n] = n.Name
	}
	selected, preferred := r.config.NodeSelection.SelectNodes(candidates)
	s := &nodeSelection{preferred: offered[preferred]}
	delete(offered, preferred)
	for _, n := range selected {
		if name, ok := offered[n]; ok {
			s.others = append(s.others, name)
			delete(offered, n)
		}
	}
	return s
}

// chooseFrom returns up to k nodes from a selection, which may be nil. It takes the engine's lock.
func (r *effectRunner) chooseFrom(s *nodeSelection, k int, filter targetFilter) (chosen []*Node) {
	if s != nil {
		r.engine.step(func(c *core, now instant) { chosen = c.drawSelected(now, s, k, filter) })
	}
	return chosen
}
