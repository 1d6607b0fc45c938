package memberlist

// This file runs the streams of a carrier, which exchanges the user state with a node that has
// returned, and passes the result on to its own side. reconnect_return.go chooses the carriers.

import (
	"context"
	"errors"
	"log/slog"
	"sync"
)

// maxCarryAttempts limits the attempts of a carrier, after which the periodic push/pull takes over.
const maxCarryAttempts = 4

// The reasons for which a carrier does not start a transfer.
var (
	errPeerIsStarting = errors.New("the peer may be joining, or fetching the user state")
	errCarrySkipped   = errors.New("the local node does not have a user state, or its link is busy")
)

// carryUserState exchanges the user state with the node of t, which has returned, and passes the
// result on to the local node's followers. It retries while both nodes are members.
func (sm *streamManager) carryUserState(t streamTask) {
	n := t.node
	backoff := sm.config.TCPTimeout
	for attempt := range maxCarryAttempts {
		switch err := sm.attemptCarry(n, attempt == 0); err {
		case nil:
			sm.passOnUserState(t)
			return
		case errCarrySkipped:
			return
		}
		if !sleepContext(sm.lifecycle.ctx, jitter(sm.random, backoff)) {
			return
		}
		backoff = mulDuration(backoff, 2)
		n = sm.engine.nodeNamed(n.Name)
		if n == nil || !isMember(n.State) || sm.engine.self.Load().isGone() {
			return
		}
	}
}

// passOnUserState makes one attempt to exchange the user state with each of the local node's
// followers.
func (sm *streamManager) passOnUserState(t streamTask) {
	var followers []*Node
	sm.engine.read(func(q coreQueries, _ instant) { followers = q.followersFor(t) })
	for _, n := range followers {
		sm.tasks.start(func() { _ = sm.attemptCarry(n, false) })
	}
}

// attemptCarry exchanges the user state with n, and logs a failure. hasJustReturned is set if n may
// have restarted a moment ago.
//
// Otherwise n must first ack a ping to its name, because it may have crashed unnoticed. Without
// that ping, a process of another cluster at its address would receive the members, and the
// clusters would merge.
//
// The member lists come next. They show whether n has a user state, and contain the tombstones that
// either side has missed, which matter without a Delegate too.
//
// The local node then transfers one user state at a time. On a fast link, a node that was alone
// still reaches all its peers. On a slow link, the wait for the turn expires, and the remaining
// peers get the state from the carrier on their own side.
func (sm *streamManager) attemptCarry(n *Node, hasJustReturned bool) error {
	ctx := sm.lifecycle.ctx
	if !hasJustReturned {
		if err := sm.ping(ctx, n.FullAddress(), 0, sm.config.TCPTimeout); err != nil {
			sm.reportFailure(slog.LevelDebug, n, err)
			return err
		}
	}
	defer sm.returnAttempts.begin()()
	lists, err := sm.exchangeLists(n)
	switch {
	case err != nil:
		sm.reportFailure(slog.LevelDebug, n, err)
		return err
	case sm.config.effectiveDelegate() == nil:
		return errCarrySkipped
	case lists.isPeerIncomplete:
		return errPeerIsStarting
	}

	waitCtx, cancel := context.WithTimeout(ctx, sm.config.TCPTimeout)
	defer cancel()
	if sm.carryTurn.acquire(waitCtx) != nil {
		return errCarrySkipped
	}
	endTurn := sync.OnceFunc(sm.carryTurn.release)
	defer endTurn()
	if hasJustReturned && sm.isNewLegacyProcess(lists) {
		return errPeerIsStarting
	}
	err = sm.reconciler.exchangeAndReconcile(ctx, n, func(willReconcile bool) error {
		// Unlike a periodic push/pull, this one gets overtime, because it does not recur.
		request := exchangeRequest{omitUserState: willReconcile}
		if !willReconcile {
			request.onLinkIdle = endTurn
		}
		_, err := sm.dialPushPull(ctx, n, request)
		return err
	})
	sm.reportFailure(slog.LevelDebug, n, err)
	return err
}

// isNewLegacyProcess reports whether an exchange of member lists suggests that the peer runs
// hashicorp/memberlist and has just restarted. A carrier would compete with its Join, which fails
// after TCPTimeout.
//
// Such a peer cannot report that it lacks the user state, but it sends its own in any exchange. It
// counts as new if the local state is so much longer that the difference could take half of that
// time on a slow link.
func (sm *streamManager) isNewLegacyProcess(lists pushPullResult) bool {
	if !lists.hasPeerSentState {
		return false
	}
	localLen := sm.userState.measure(false, func(int) error { return nil })
	return float64(localLen-lists.peerStateLen)/minStreamRate > sm.config.TCPTimeout.Seconds()/2
}
