package memberlist

// This file makes sure that a node receives the cluster's user state before it counts as settled.
// A join delivers that state along with the members. However, a node that restarts without joining
// is found by its former peers, and learns the members from gossip, a delta sync or a push/pull
// that omits the user state. It then fetches that state with a push/pull.
//
// The same fetch refreshes the state of a node whose partition has healed without the user state.
// That node already has a state, so a refresh does not affect settling.

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
)

// maxStateSources limits the peers of one group with which a fetch exchanges state in a row.
// It is also the size of the largest group that is suspected of having restarted together.
const maxStateSources = 8

// initialStatePhase is how far a node has come in receiving the cluster's user state.
type initialStatePhase uint8

const (
	// initialStateMissing means that no exchange has delivered the state of the known members.
	initialStateMissing initialStatePhase = iota

	// initialStateReceived means that an exchange has done so. Those members may still turn out to be
	// a few nodes of a larger cluster that restarted together.
	initialStateReceived

	// initialStateFetching and initialStateFetched are the phases of a fetch. A node fetches again
	// only if an unknown peer reconnects it without the user state.
	initialStateFetching
	initialStateFetched
)

// initialState tracks whether the local node has received the user state of its cluster.
type initialState struct {
	nodeDeps
	engine  *engine
	streams *streamManager

	mu struct {
		sync.Mutex
		phase        initialStatePhase
		numMerging   int             // merges in progress that will call endMerge
		knownBefore  map[string]bool // the members before the node found the rest of the cluster
		otherSide    *Node           // the peer of the reconnect that has caused the fetch, or nil
		isRefreshing bool            // a refresh is running
		retry        chan struct{}   // ends the backoff of the fetch; nil before the fetch
	}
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
	if !e.initiator && !e.join && !e.remoteIncomplete {
		return false // the initiator is not looking for the state
	}
	numKnown := e.countKnown() // admission may be filtering e.remote concurrently
	isForming := e.join && is.mu.numMerging > 0
	return numKnown > 1 && !isForming
}

// request reports whether the node has the user state of its cluster, and starts to fetch the state
// if it is not on its way. A node without peers or without a Delegate has nothing to wait for.
func (is *initialState) request() (received bool) {
	if is.config.effectiveDelegate() == nil || is.engine.view.numLive.Load() <= 1 {
		return true
	}
	is.mu.Lock()
	defer is.mu.Unlock()
	if is.mu.phase == initialStateMissing && is.mu.numMerging == 0 {
		is.startFetch()
	}
	return is.hasState()
}

// hasState reports whether the node has received the user state. The caller must hold is.mu.
func (is *initialState) hasState() bool {
	return is.mu.phase == initialStateReceived || is.mu.phase == initialStateFetched
}

// isFetching reports whether the node knows that it lacks the user state, and is fetching it.
func (is *initialState) isFetching() bool {
	is.mu.Lock()
	defer is.mu.Unlock()
	return is.mu.phase == initialStateFetching
}

// trackMerge is called before an admitted exchange is merged. The caller must call the result after
// it has merged both the records and the user state.
func (is *initialState) trackMerge(e *stateExchange) (merged func()) {
	numKnown, numListed := e.countMembers()
	// The first peer is the sender (W54), unless admission has removed its entry.
	firstPeer := slices.IndexFunc(e.remote, func(s pushNodeState) bool {
		return isMember(s.State) && !s.Name.equals(is.config.Name)
	})
	listsPeer := firstPeer >= 0
	deliversState := listsPeer && e.hasWholeUserState()
	// If the peer lists at least half as many members again, the local node has missed a part of
	// the cluster, and so perhaps its state. That is expected after a reconnect without the state.
	revealsCluster := listsPeer && !e.membershipOnly && 2*numListed >= 3*numKnown
	var otherSide *Node // set if a reconnect has restored only the membership
	if listsPeer && e.membershipOnly {
		s := &e.remote[firstPeer]
		otherSide = newNode(s.Name.clone(), s.Addr, s.Port, nil, s.Vsn, s.State)
	}
	mayHaveRestarted := otherSide != nil && !is.hasRecordOf(otherSide)

	is.mu.Lock()
	defer is.mu.Unlock()
	// The state of a larger group is trusted, or most nodes of a mass join would fetch it again.
	if revealsCluster && is.mu.phase == initialStateReceived && numKnown <= maxStateSources {
		is.mu.phase = initialStateMissing
	}
	if mayHaveRestarted && is.hasState() {
		is.mu.phase = initialStateMissing
	}
	// The larger side does not refresh, because its many fetches would crowd the link.
	if otherSide != nil && is.hasState() && numKnown <= numListed {
		return func() { is.startRefresh(e.knownMembers(), otherSide) }
	}
	// The exchange shows that streams work again. It does not replace the fetch, because the peer
	// may have restarted together with the local node.
	isOwnJoin := e.initiator && e.join
	if is.mu.phase == initialStateFetching && (isOwnJoin || deliversState) {
		retry := is.mu.retry
		return func() { trySignal(retry) }
	}
	if is.mu.phase != initialStateMissing || !(deliversState || revealsCluster || otherSide != nil) {
		return func() {}
	}
	is.mu.otherSide = cmp.Or(otherSide, is.mu.otherSide)
	is.mu.numMerging++
	return func() { is.endMerge(e, deliversState) }
}

// hasRecordOf reports whether the local node knows n, as a member or from a tombstone.
func (is *initialState) hasRecordOf(n *Node) (found bool) {
	is.engine.read(func(q coreQueries, now instant) { found = q.hasRecordOf(now, borrow(n.Name)) })
	return found
}

// endMerge records the end of a merge that has delivered the missing state, or has shown that the
// state is missing.
func (is *initialState) endMerge(e *stateExchange, deliveredState bool) {
	is.mu.Lock()
	defer is.mu.Unlock()
	is.mu.numMerging--
	if is.mu.phase >= initialStateFetching {
		return
	}
	if deliveredState || is.config.effectiveDelegate() == nil {
		is.mu.phase = initialStateReceived
		is.mu.knownBefore = nil
		return
	}
	is.mu.phase = initialStateMissing
	is.mu.knownBefore = e.knownMembers()
	// With hashicorp/memberlist, a member list always comes with the sender's user state. More than
	// that is fetched only if the application asks whether the node has settled.
	if !e.carriesUserState() {
		is.startFetch()
	}
}

// startFetch starts to fetch the user state. The caller must hold is.mu.
func (is *initialState) startFetch() {
	is.mu.phase = initialStateFetching
	knownBefore := is.mu.knownBefore
	is.mu.knownBefore = nil
	retry := make(chan struct{}, 1)
	is.mu.retry = retry
	otherSide := is.mu.otherSide
	is.mu.otherSide = nil
	is.tasks.start(func() {
		is.fetch(knownBefore, otherSide, retry, func() { is.mu.phase = initialStateFetched })
	})
}

// startRefresh starts to fetch the user state of the other side of a partition, unless a refresh is
// running. The link may be too slow for the periodic push/pull, which does not get overtime, and
// the seeds are no longer joined once they are members.
func (is *initialState) startRefresh(knownBefore map[string]bool, otherSide *Node) {
	is.mu.Lock()
	defer is.mu.Unlock()
	if is.mu.isRefreshing || is.config.effectiveDelegate() == nil {
		return
	}
	is.mu.isRefreshing = true
	is.tasks.start(func() {
		is.fetch(knownBefore, otherSide, nil, func() { is.mu.isRefreshing = false })
	})
}

// fetch gets the user state from a newly discovered member, retrying until it succeeds. The members
// in knownBefore may have restarted together with the local node, so they are not good sources.
// If there are only a few of them, they are given the state afterward. fetch calls succeeded
// before that, with is.mu held.
func (is *initialState) fetch(knownBefore map[string]bool, otherSide *Node, retry <-chan struct{}, succeeded func()) {
	backoff := is.config.gossipPeriod()
	discovered, former := is.splitPeers(knownBefore, otherSide)
	if len(discovered) == 0 && otherSide != nil { // it has not refuted its death yet
		discovered = []*Node{otherSide}
	}
	for !is.fetchFromAny(discovered, former) {
		closesWithin(is.lifecycle.ctx, retry, backoff)
		if is.lifecycle.isShutdown() {
			return
		}
		backoff = min(2*backoff, max(is.config.PushPullInterval, is.config.TCPTimeout))
		discovered, former = is.splitPeers(knownBefore, otherSide)
	}
	is.mu.Lock()
	succeeded()
	is.mu.Unlock()
	if len(former) <= maxStateSources {
		for _, n := range former {
			is.streams.runPushPull(n, slog.LevelDebug, pushPullOptions{})
		}
	}
}

// splitPeers returns the other members in random order, divided by whether they were known before.
// otherSide, which may be nil, comes first, because few other members may have the user state if
// most have restarted.
func (is *initialState) splitPeers(knownBefore map[string]bool, otherSide *Node) (discovered, former []*Node) {
	members := is.engine.members()
	for _, i := range is.random.Perm(len(members)) {
		switch n := members[i]; {
		case n.Name == is.config.Name:
		case otherSide != nil && n.Name == otherSide.Name:
			discovered = slices.Insert(discovered, 0, n)
		case knownBefore[n.Name]:
			former = append(former, n)
		default:
			discovered = append(discovered, n)
		}
	}
	return discovered, former
}

// fetchFromAny runs push/pulls until a peer has the whole user state. It turns to the former peers
// only if all discovered peers lack the state. It also succeeds if every peer lacks the state and
// none knows of further members, because nodes would otherwise wait for each other forever.
func (is *initialState) fetchFromAny(discovered, former []*Node) (ok bool) {
	for _, sources := range [][]*Node{discovered, former} {
		allResponded := true
		for _, n := range sources[:min(len(sources), maxStateSources)] {
			isWhole, err := is.fetchFrom(n)
			if err != nil {
				is.streams.reportFailure(slog.LevelDebug, n, err)
				allResponded = false
			} else if isWhole {
				return true
			}
		}
		if !allResponded {
			return false
		}
	}
	numPeers := len(discovered) + len(former)
	return numPeers > 0 && int(is.engine.view.numLive.Load()) <= numPeers+1
}

// fetchFrom runs a push/pull with n, and reports whether n had the whole user state.
func (is *initialState) fetchFrom(n *Node) (isWhole bool, err error) {
	es, err := is.streams.dialExchange(is.lifecycle.ctx, n.FullAddress(), is.config.TCPTimeout, pushPullMsg)
	if err != nil {
		return false, err
	}
	defer es.close()
	_, err = pushPullStream{es}.initiate(false, nil)
	return err == nil && es.exchange.hasWholeUserState(), err
}

// hasWholeUserState reports whether the peer has sent a user state that stands for the cluster's.
// That is not so if the peer reports its state as incomplete, or if it does not know most of the
// members, like a node that has just started.
func (e *stateExchange) hasWholeUserState() bool {
	if !e.carriesUserState() || e.remoteIncomplete {
		return false
	}
	numKnown, numListed := e.countMembers()
	return 2*numListed > numKnown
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

// countMembers returns the number of members in the local snapshot and in the peer's records.
func (e *stateExchange) countMembers() (numKnown, numListed int) {
	for i := range e.remote {
		if isMember(e.remote[i].State) {
			numListed++
		}
	}
	return e.countKnown(), numListed
}
