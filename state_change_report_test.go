package memberlist

// This file tests how the core reports membership changes in events and in the log.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Every state change is reported with its reason, including changes that are not a join, leave or
// update event.
func TestEventsDescribeEveryStateChange(t *testing.T) {
	c := newTestCore(t)
	change := func() Change {
		requireLen(t, c.fx.events, 1)
		got := c.fx.events[0].Change
		require.Same(t, c.find("x").node, got.Node)
		got.Node = nil
		c.fx.events = nil
		return got
	}
	c.receiveAlive("x", 1)
	require.Equal(t, Change{From: StateDead, To: StateAlive, New: true, By: "x", Incarnation: 1}, change())
	c.receiveAlive("x", 2, withMeta("m"))
	require.Equal(t, Change{From: StateAlive, To: StateAlive, By: "x", Incarnation: 2}, change())
	c.addMembers("a", "b", "d")
	c.receiveSuspect("x", 2, "a")
	require.Equal(t, Change{From: StateAlive, To: StateSuspect, By: "a", Reason: ReasonAccused, Incarnation: 2}, change())
	c.receiveSuspect("x", 2, "b")
	c.advance(time.Second)
	c.receiveAlive("x", 3, withMeta("m"))
	require.Equal(t, Change{
		From: StateSuspect, To: StateAlive, By: "x", Reason: ReasonRefuted, Incarnation: 3,
		Confirmations: 1, SuspectFor: time.Second,
	}, change())
	c.receiveSuspect("x", 3, "me")
	c.fx.events = nil
	c.advanceAndSend(time.Minute, c.respondExcept("x"))
	require.Equal(t, Change{
		From: StateSuspect, To: StateDead, By: "me", Reason: ReasonTimeout, Incarnation: 3, SuspectFor: 24 * time.Second,
	}, change())
	c.receiveAlive("x", 4)
	require.Equal(t, Change{From: StateDead, To: StateAlive, By: "x", Incarnation: 4}, change(), "a returning node is not new")
	c.receiveDead("x", 4, "x")
	require.Equal(t, Change{From: StateAlive, To: StateLeft, By: "x", Reason: ReasonLeft, Incarnation: 4}, change())
}

// Each protocol rule that changes a member's state reports its own ChangeReason.
func TestEventsHaveReasonMatchingCause(t *testing.T) {
	for reason, cause := range map[ChangeReason]func(c *testCore){
		ReasonAnnounced: func(c *testCore) { c.receiveAlive("y", 1) },
		ReasonListed: func(c *testCore) {
			c.merger.merge(c.now, remoteState{entries: []pushNodeState{stateOf("x", 1, StateDead)}})
		},
		ReasonRefuted: func(c *testCore) { c.receiveSuspect("x", 1, "a"); c.fx.events = nil; c.receiveAlive("x", 2) },
		ReasonAnswered: func(c *testCore) {
			c.receiveSuspect("x", 1, "a")
			c.fx.events = nil
			c.suspicions.clear(c.now, c.find("x"))
		},
		ReasonSilent:   func(c *testCore) { c.suspicions.accuse(c.now, c.find("x"), 1) },
		ReasonAccused:  func(c *testCore) { c.receiveSuspect("x", 1, "a") },
		ReasonTimeout:  func(c *testCore) { c.receiveSuspect("x", 1, "a"); c.fx.events = nil; c.advance(time.Minute) },
		ReasonDeclared: func(c *testCore) { c.receiveDead("x", 1, "a"); c.fx.events = nil; c.awaitHold("x") },
		ReasonMoved: func(c *testCore) {
			a := aliveOf("x", 2)
			a.Addr = []byte{10, 9, 9, 9}
			c.transitions.changeAddress(c.now, c.find("x"), a, messageOrigin())
			requireLen(t, c.fx.events, 2, "the new process joins")
			require.Equal(t, ReasonAnnounced, c.fx.events[1].Reason)
			c.fx.events = c.fx.events[:1]
		},
		ReasonLeft: func(c *testCore) { c.receiveDead("x", 1, "x") },
	} {
		c := newTestCore(t)
		c.cfg.ProbeInterval = 0
		c.addMembers("x", "a")
		c.fx.events = nil
		cause(c)
		requireLen(t, c.fx.events, 1, reason)
		require.Equal(t, reason, c.fx.events[0].Reason)
	}
	require.Equal(t, "left", ReasonLeft.String())
	require.Equal(t, "unknown reason 23", (ReasonDropped + 1).String())
}

// The log line about a change has its own deadline, so it does not wait until another task is due.
func TestLogSummarizesChangesPromptly(t *testing.T) {
	c := newTestCore(t, noBackgroundWork)
	c.receiveAlive("x", 1)
	require.Equal(t, c.now.add(summaryInterval), c.endStep(c.now))
	c.advance(summaryInterval)
	requireLen(t, c.fx.logs, 1)
}

func TestLogSummaryNamesEachNodeOnce(t *testing.T) {
	c := newTestCore(t, noBackgroundWork)
	c.receiveAlive("x", 1)
	c.receiveAlive("y", 1)
	c.receiveDead("x", 1, "x")
	c.receiveAlive("x", 2)
	c.advance(summaryInterval)
	requireLen(t, c.fx.logs, 1)
	require.Equal(t, "3 members; joined: x and y; left: x", membersChanged.formatLine(c.fx.logs[0].values))
}
