package memberlist

// This file makes sure that a node receives the cluster's user state before it counts as settled.
// A join delivers that state along with the members. However, a node that restarts without joining
// is found by its former peers, and learns the members from gossip, a delta sync or a push/pull
// that omits the user state. It may then have to fetch that state with a push/pull.
//
// This file tracks the node's phase. settle_user_state_decision.go has the transitions between the
// phases, and lists when a node fetches.

import (
	"cmp"
	"sync"
)

// initialState tracks whether the local node has received the user state of its cluster.
type initialState struct {
	nodeDeps
	engine  *engine
	fetcher *userStateFetcher

	mu struct {
		sync.Mutex
		phase      initialStatePhase
		numMerging int           // merges in progress whose action decides the phase
		sources    fetchSources  // the sources for the next fetch
		retry      chan struct{} // ends the backoff of the fetch; nil before the fetch
	}
}

func newInitialState(deps nodeDeps, e *engine, streams *streamManager) *initialState {
	fetcher := &userStateFetcher{nodeDeps: deps, engine: e, streams: streams}
	return &initialState{nodeDeps: deps, engine: e, fetcher: fetcher}
}

// isIncomplete reports whether the local node is about to list members in e without having their
// user state (W124). The concurrent joins of a cluster that is forming do not count, because each
// of them would cause a fetch. A node without a Delegate never has the state.
func (is *initialState) isIncomplete(e *stateExchange) bool {
	if is.config.effectiveDelegate() == nil {
		return true
	}
	is.mu.Lock()
	defer is.mu.Unlock()
	if is.mu.phase != initialStateMissing {
		return is.mu.phase == initialStateFetching
	}
	numKnown := e.countKnown() // admission may be filtering e.remote concurrently
	if !e.initiator && e.omitUserState && (e.membershipOnly || numKnown == 1) {
		return true // the node is about to fetch the state, so a carrier need not send it
	}
	if !e.initiator && !e.join && !e.remoteIncomplete {
		return false // the initiator is not looking for the state
	}
	isForming := e.join && is.mu.numMerging > 0
	return numKnown > 1 && !isForming
}

// ensureState starts to fetch the user state of the cluster, unless the state has arrived or is on
// its way, and reports whether it has arrived. A node without peers or without a Delegate has
// nothing to wait for.
func (is *initialState) ensureState() (received bool) {
	if is.config.effectiveDelegate() == nil || is.engine.view.numLive.Load() <= 1 {
		return true
	}
	is.mu.Lock()
	defer is.mu.Unlock()
	if is.mu.phase == initialStateMissing && is.mu.numMerging == 0 {
		is.startFetch()
	}
	return is.mu.phase.hasState()
}

// isFetching reports whether the node knows that it lacks the user state, and is fetching it.
func (is *initialState) isFetching() bool {
	is.mu.Lock()
	defer is.mu.Unlock()
	return is.mu.phase == initialStateFetching
}

// pendingMerge is what beginMerge has decided for the end of a merge.
type pendingMerge struct {
	action userStateAction
	retry  chan struct{} // for actionRetryFetch: ends the backoff of the fetch that was running
}

// beginMerge decides what an admitted exchange means, before it is merged. The caller must pass the
// result to endMerge after it has merged both the records and the user state.
func (is *initialState) beginMerge(e *stateExchange) pendingMerge {
	summary := e.summary(is.config.Name)
	var otherSide *Node
	if summary.restoresOnlyMembership() {
		s := e.firstPeer(is.config.Name)
		otherSide = newNode(s.Name.clone(), s.Addr, s.Port, nil, s.Vsn, s.State)
		summary.peerIsUnknown = !is.hasRecordOf(otherSide)
	}

	is.mu.Lock()
	defer is.mu.Unlock()
	decision := decideUserState(is.mu.phase, summary)
	is.mu.phase = decision.phase
	if decision.action.decidesPhase() {
		is.mu.numMerging++
		is.mu.sources.otherSide = cmp.Or(otherSide, is.mu.sources.otherSide)
	}
	return pendingMerge{action: decision.action, retry: is.mu.retry}
}

// hasRecordOf reports whether the local node knows n, as a member or from a tombstone.
func (is *initialState) hasRecordOf(n *Node) (found bool) {
	is.engine.read(func(q coreQueries, now instant) { found = q.hasRecordOf(now, borrow(n.Name)) })
	return found
}

// endMerge carries out the action that beginMerge has chosen for e.
func (is *initialState) endMerge(e *stateExchange, pending pendingMerge) {
	switch {
	case pending.action.decidesPhase():
		is.advancePhase(e, pending.action)
	case pending.action == actionRetryFetch:
		trySignal(pending.retry)
	}
}

// advancePhase ends a merge that has delivered the missing state, or has shown that the state is
// missing.
func (is *initialState) advancePhase(e *stateExchange, action userStateAction) {
	is.mu.Lock()
	defer is.mu.Unlock()
	is.mu.numMerging--
	hasDelegate := is.config.effectiveDelegate() != nil
	next, applies := phaseAfterMerge(is.mu.phase, action, hasDelegate)
	if !applies {
		return
	}
	is.mu.phase = next
	if next.hasState() {
		is.mu.sources.knownBefore = nil
		return
	}
	is.mu.sources.knownBefore = e.knownMembers()
	if next == initialStateFetching {
		is.startFetch()
	}
}

// startFetch starts to fetch the user state. The caller must hold is.mu.
func (is *initialState) startFetch() {
	is.mu.phase = initialStateFetching
	sources := is.mu.sources
	is.mu.sources = fetchSources{}
	retry := make(chan struct{}, 1)
	is.mu.retry = retry
	is.tasks.start(func() { is.runFetch(sources, retry) })
}

// runFetch fetches the user state, and shares it with the node's own side. The phase changes in
// between, because the node would otherwise report the shared state as incomplete.
func (is *initialState) runFetch(sources fetchSources, retry <-chan struct{}) {
	ownSide, ok := is.fetcher.fetch(sources, retry)
	if !ok {
		return
	}
	is.mu.Lock()
	is.mu.phase = initialStateFetched
	is.mu.Unlock()
	is.fetcher.shareWith(ownSide)
}

// summary describes e for the node named self. It leaves peerIsUnknown unset, because that takes a
// query of the core.
func (e *stateExchange) summary(self string) exchangeSummary {
	return exchangeSummary{
		numKnown:       e.countKnown(),
		numListed:      e.countListed(),
		listsPeer:      e.firstPeer(self) != nil,
		isOwnJoin:      e.initiator && e.join,
		carriesState:   e.carriesUserState(),
		peerIncomplete: e.remoteIncomplete,
		membershipOnly: e.membershipOnly,
	}
}

// firstPeer returns the first member other than self in the peer's records, or nil. That member is
// the sender (W54), unless admission has removed its entry.
func (e *stateExchange) firstPeer(self string) *pushNodeState {
	for i := range e.remote {
		if s := &e.remote[i]; isMember(s.State) && !s.Name.equals(self) {
			return s
		}
	}
	return nil
}

// knownMembers returns the set of the members' names in the local snapshot.
func (e *stateExchange) knownMembers() map[string]bool {
	known := make(map[string]bool, len(e.local))
	for _, r := range e.local {
		known[r.node.Name] = isMember(r.node.State)
	}
	return known
}

// countKnown returns the number of members in the local snapshot.
func (e *stateExchange) countKnown() (numKnown int) {
	for i := range e.local {
		if isMember(e.local[i].node.State) {
			numKnown++
		}
	}
	return numKnown
}

// countListed returns the number of members in the peer's records.
func (e *stateExchange) countListed() (numListed int) {
	for i := range e.remote {
		if isMember(e.remote[i].State) {
			numListed++
		}
	}
	return numListed
}
