package memberlist

// This file orders a merge and the node's settling: the merge either ends before the node first
// reports that it has settled, or does not take place. seedRound.needsJoin explains which join
// needs that, and why.

import "sync"

// settleGate is passed when the node settles. A merge can hold it shut, but only before that.
type settleGate struct {
	mu       sync.Mutex
	numHolds int  // merges that must end before the node settles
	passed   bool // the node has reported that it has settled, for any options
}

// tryHold keeps the node from settling until release is called. It fails if the node has settled.
func (g *settleGate) tryHold() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.passed {
		return false
	}
	g.numHolds++
	return true
}

// release ends a hold.
func (g *settleGate) release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.numHolds--
}

// tryPass records that the node has settled. It fails while a merge holds the gate.
func (g *settleGate) tryPass() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.numHolds > 0 {
		return false
	}
	g.passed = true
	return true
}

// isHeld reports whether a merge keeps the node from settling.
func (g *settleGate) isHeld() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.numHolds > 0
}

// isPassed reports whether the node has ever settled.
func (g *settleGate) isPassed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.passed
}
