package memberlist

// This file lists the situations in which a node merges an exchange, and what each means for its
// user state. test/reconnect_*_test.go tests what applications observe of these decisions.

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// summaryOfDeltaSync describes an exchange that lists members without a user state.
func summaryOfDeltaSync(numKnown, numListed int) exchangeSummary {
	return exchangeSummary{numKnown: numKnown, numListed: numListed, listsPeer: true}
}

func summaryOfPushPull(numKnown, numListed int) exchangeSummary {
	return exchangeSummary{numKnown: numKnown, numListed: numListed, listsPeer: true, carriesState: true}
}

// summaryOfListsOnly describes a reconnect that restores only the membership.
func summaryOfListsOnly(numKnown, numListed int) exchangeSummary {
	return exchangeSummary{numKnown: numKnown, numListed: numListed, listsPeer: true, membershipOnly: true}
}

func (x exchangeSummary) asOwnJoin() exchangeSummary {
	x.isOwnJoin = true
	return x
}

func (x exchangeSummary) withIncompletePeer() exchangeSummary {
	x.peerIncomplete = true
	return x
}

func (x exchangeSummary) withUnknownPeer() exchangeSummary {
	x.peerIsUnknown = true
	return x
}

func (x exchangeSummary) withoutPeer() exchangeSummary {
	x.listsPeer = false
	return x
}

func TestUserStateDecisionInEachSituation(t *testing.T) {
	const (
		missing  = initialStateMissing
		received = initialStateReceived
		fetching = initialStateFetching
		fetched  = initialStateFetched
	)
	var ( // The arguments are the numbers of members that the local node and the peer list.
		pushPull  = summaryOfPushPull
		deltaSync = summaryOfDeltaSync
		listsOnly = summaryOfListsOnly
	)
	for _, tt := range []struct {
		situation  string
		phase      initialStatePhase
		exchange   exchangeSummary
		wantPhase  initialStatePhase
		wantAction userStateAction
	}{
		{"a new node joins", missing, pushPull(1, 5).asOwnJoin(), missing, actionAccept},
		{"a new node joins itself", missing, pushPull(1, 1).asOwnJoin().withoutPeer(), missing, actionNone},
		{"the first node is joined", missing, pushPull(1, 1), missing, actionAccept},
		{"the seed lacks the state", missing, pushPull(1, 5).withIncompletePeer(), missing, actionFetchOnRequest},
		{"a peer with the same list lacks it", missing, pushPull(5, 5).withIncompletePeer(), missing, actionNone},
		{"the peer lists half of the members", missing, pushPull(6, 3), missing, actionNone},
		{"the peer lists most members", missing, pushPull(6, 4), missing, actionAccept},
		{"a delta sync reveals the cluster", missing, deltaSync(4, 6), missing, actionFetch},
		{"a delta sync adds few members", missing, deltaSync(5, 7), missing, actionNone},
		{"a restarted node is reconnected", missing, listsOnly(1, 4).withUnknownPeer(), missing, actionFetch},
		{"a smaller side is reconnected", missing, listsOnly(4, 1), missing, actionFetch},
		{"admission has removed every peer", missing, listsOnly(1, 1).withoutPeer(), missing, actionNone},

		{"a periodic push/pull", received, pushPull(5, 5), received, actionNone},
		{"a small group finds the cluster", received, pushPull(2, 5), missing, actionAccept},
		{"it finds a peer without the state", received, pushPull(2, 5).withIncompletePeer(), missing, actionFetchOnRequest},
		{"it finds the cluster in a delta sync", received, deltaSync(8, 12), missing, actionFetch},
		{"a large group grows in a mass join", received, deltaSync(9, 100), received, actionNone},
		{"the cluster grows after a fetch", fetched, deltaSync(2, 5), fetched, actionNone},

		{"a side of a partition", received, listsOnly(1, 4), received, actionNone},
		{"the same, after a fetch", fetched, listsOnly(1, 4), fetched, actionNone},
		{"an unknown peer reconnects a group", received, listsOnly(10, 1).withUnknownPeer(), missing, actionFetch},
		{"an unknown peer, after a fetch", fetched, listsOnly(2, 4).withUnknownPeer(), missing, actionFetch},

		{"the state arrives during a fetch", fetching, pushPull(5, 5), fetching, actionRetryFetch},
		{"the node joins during a fetch", fetching, pushPull(5, 1).asOwnJoin(), fetching, actionRetryFetch},
		{"the node is joined during a fetch", fetching, pushPull(5, 1), fetching, actionNone},
		{"a reconnect during a fetch", fetching, listsOnly(1, 4).withUnknownPeer(), fetching, actionNone},
	} {
		want := userStateDecision{phase: tt.wantPhase, action: tt.wantAction}
		assert.Equal(t, want, decideUserState(tt.phase, tt.exchange), tt.situation)
	}
}

func TestUserStatePhaseAfterMerge(t *testing.T) {
	for _, tt := range []struct {
		situation string
		current   initialStatePhase
		action    userStateAction
		want      initialStatePhase
	}{
		{"the state has arrived", initialStateMissing, actionAccept, initialStateReceived},
		{"only members have arrived", initialStateMissing, actionFetch, initialStateFetching},
		{"an incomplete state has arrived", initialStateMissing, actionFetchOnRequest, initialStateMissing},
		{"only members, after an overlapping merge", initialStateReceived, actionFetch, initialStateFetching},
		{"an incomplete state, after such a merge", initialStateReceived, actionFetchOnRequest, initialStateMissing},
	} {
		next, applies := phaseAfterMerge(tt.current, tt.action, true)
		assert.True(t, applies, tt.situation)
		assert.Equal(t, tt.want, next, tt.situation)

		next, _ = phaseAfterMerge(tt.current, tt.action, false)
		assert.Equal(t, initialStateReceived, next, "%s, without a Delegate", tt.situation)
	}
}

func TestUserStateFetchPrevailsOverEarlierMerge(t *testing.T) {
	for _, current := range []initialStatePhase{initialStateFetching, initialStateFetched} {
		for _, action := range []userStateAction{actionAccept, actionFetch, actionFetchOnRequest} {
			_, applies := phaseAfterMerge(current, action, true)
			assert.False(t, applies, "phase %d, action %d", current, action)
		}
	}
}
