package memberlist

// This file decides what a state exchange means for the local node's user state. The decision is
// pure, and settle_user_state.go carries it out. These are the phases of a node with a Delegate:
//
//	         cluster found without its user state,
//	         or settling waits only for the state                 fetch succeeds
//	missing ----------------------------------------> fetching -------------------> fetched
//	 ^   |                                                                             |
//	 |   +--- an exchange delivers the state -------> received                         |
//	 |                                                   |                             |
//	 +------- a small group finds a larger cluster ------+                             |
//	 +------- an unknown peer sends only its list -------+-----------------------------+
//
// A node starts in the phase missing, and has the state in the phases received and fetched. One
// exchange can cause two transitions: back to missing before its merge, and onward afterward. The
// second transition takes place even if an overlapping merge has meanwhile led to the phase
// received (phaseAfterMerge).
//
// A node fetches the user state in exactly two situations:
//
//   - It is missing the state, and has merged an exchange without any user state that has revealed
//     a larger cluster or restored only the membership (actionFetch).
//   - It is missing the state, has a peer, is not merging an exchange that will decide its phase,
//     and a readiness check waits for nothing else or has timed out (initialState.ensureState).

// initialStatePhase is how far a node has come in receiving the cluster's user state.
type initialStatePhase uint8

const (
	// initialStateMissing means that no exchange has delivered the state of the known members.
	initialStateMissing initialStatePhase = iota

	// initialStateReceived means that an exchange has delivered the state of the known members.
	// They may still turn out to be a few nodes of a larger cluster that restarted together.
	initialStateReceived

	// initialStateFetching means that a fetch is running. Only its success ends this phase.
	initialStateFetching

	// initialStateFetched means that a fetch has delivered the state, or has found that the peers
	// lack it too.
	initialStateFetched
)

// hasState reports whether a node in phase p has the user state.
func (p initialStatePhase) hasState() bool {
	return p == initialStateReceived || p == initialStateFetched
}

// maxRestartGroup is the size of the largest group that is suspected of having restarted together.
// The state of a larger group is trusted, or most nodes of a mass join would fetch it again.
const maxRestartGroup = 8

// exchangeSummary is what the decision needs to know about an admitted exchange.
type exchangeSummary struct {
	numKnown  int // members in the local node's list before the merge, including the local node
	numListed int // members in the peer's records

	listsPeer      bool // the peer's records include a member other than the local node
	isOwnJoin      bool // the local node has initiated the exchange as a join
	carriesState   bool // the peer has sent its user state, which may be empty
	peerIncomplete bool // the peer reports that it lacks the cluster's user state (W124)
	membershipOnly bool // the exchange omits the user state, and the local node cannot reconcile

	// peerIsUnknown is set if the local node has neither a member nor a tombstone for the peer. It
	// matters only if restoresOnlyMembership is true.
	peerIsUnknown bool
}

// hasWholeState reports whether the peer has sent a user state that stands for the cluster's.
// That is not so if the peer reports its state as incomplete, or if it does not know most of the
// members, like a node that has just started.
func (x exchangeSummary) hasWholeState() bool {
	return x.carriesState && !x.peerIncomplete && 2*x.numListed > x.numKnown
}

// deliversState reports whether the exchange brings both a peer and the cluster's user state.
func (x exchangeSummary) deliversState() bool { return x.listsPeer && x.hasWholeState() }

// restoresOnlyMembership reports whether the exchange reconnects a peer without the user state.
func (x exchangeSummary) restoresOnlyMembership() bool { return x.listsPeer && x.membershipOnly }

// revealsCluster reports whether the peer lists at least 1.5 times as many members as the local
// node, which has then missed a part of the cluster, and so perhaps its state. A reconnect without
// the user state does not count, because a longer list is expected after a partition.
func (x exchangeSummary) revealsCluster() bool {
	return x.listsPeer && !x.membershipOnly && 2*x.numListed >= 3*x.numKnown
}

// userStateAction is what a node does once it has merged an exchange.
type userStateAction uint8

const (
	actionNone           userStateAction = iota
	actionAccept                         // take the merged user state for the cluster's
	actionFetch                          // start the fetch
	actionFetchOnRequest                 // leave the start of the fetch to initialState.ensureState
	actionRetryFetch                     // end the backoff of the running fetch
)

// decidesPhase reports whether the action sets the phase after the merge; see phaseAfterMerge.
func (a userStateAction) decidesPhase() bool {
	return a == actionAccept || a == actionFetch || a == actionFetchOnRequest
}

// userStateDecision is what an exchange means for the local node's user state.
type userStateDecision struct {
	phase  initialStatePhase // the phase during the merge
	action userStateAction   // what to do after the merge
}

// decideUserState decides what the exchange x means for a node that is in the given phase, and is
// about to merge x.
func decideUserState(phase initialStatePhase, x exchangeSummary) userStateDecision {
	switch {
	case phase == initialStateFetching:
		return userStateDecision{phase: phase, action: actionWhileFetching(x)}
	case phase.hasState() && !suggestsRestart(phase, x):
		return userStateDecision{phase: phase, action: actionNone}
	}
	return userStateDecision{phase: initialStateMissing, action: actionWithoutState(x)}
}

// suggestsRestart reports whether a node that has a user state may have got it from nodes that
// restarted along with it. That is so if a peer reconnects it that only its former process knew, or
// if its small group finds a larger cluster and it has not fetched the state.
func suggestsRestart(phase initialStatePhase, x exchangeSummary) bool {
	if x.restoresOnlyMembership() {
		return x.peerIsUnknown
	}
	return phase == initialStateReceived && x.revealsCluster() && x.numKnown <= maxRestartGroup
}

// actionWithoutState returns the action of a node that is missing the user state.
func actionWithoutState(x exchangeSummary) userStateAction {
	switch {
	case x.deliversState():
		return actionAccept
	case !x.revealsCluster() && !x.restoresOnlyMembership():
		return actionNone
	case x.carriesState:
		// With hashicorp/memberlist, a member list always comes with the sender's user state. More
		// than that is fetched only if the application asks whether the node has settled.
		return actionFetchOnRequest
	}
	return actionFetch
}

// actionWhileFetching returns the action of a node that is fetching the user state. An exchange can
// show that streams work again. It does not replace the fetch, because the peer may have restarted
// together with the local node.
func actionWhileFetching(x exchangeSummary) userStateAction {
	if x.isOwnJoin || x.deliversState() {
		return actionRetryFetch
	}
	return actionNone
}

// phaseAfterMerge returns the phase that follows a merge whose action decides the phase. Merges can
// overlap, so current may differ from the phase in which the merge began. The last merge to end
// prevails, but its action no longer applies if a fetch has started in the meantime. A node without
// a Delegate has nothing to fetch.
func phaseAfterMerge(
	current initialStatePhase, action userStateAction, hasDelegate bool,
) (next initialStatePhase, applies bool) {
	switch {
	case current == initialStateFetching || current == initialStateFetched:
		return current, false
	case action == actionAccept || !hasDelegate:
		return initialStateReceived, true
	case action == actionFetch:
		return initialStateFetching, true
	}
	return initialStateMissing, true
}
