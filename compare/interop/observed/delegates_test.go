package observed

// This file compares every callback in every state, when peers cause it and during an idle hour.

import (
	"fmt"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// delegates has the methods of all delegates of v0.7.0.
type delegates interface {
	memberlist.AliveDelegate
	memberlist.ConflictDelegate
	memberlist.Delegate
	memberlist.EventDelegate
	memberlist.MergeDelegate
	memberlist.PingDelegate
}

var callbackNames = methodNames(reflect.TypeFor[delegates]())

func TestCallbacksAreAllRecorded(t *testing.T) {
	var inConfig []string
	for field, value := range reflect.ValueOf(*newApp("a").config).Fields() {
		if strings.HasSuffix(field.Type.Name(), "Delegate") {
			require.False(t, value.IsNil(), "the application does not set Config.%s", field.Name)
			inConfig = append(inConfig, methodNames(field.Type)...)
		}
	}
	require.ElementsMatch(t, inConfig, callbackNames)
}

// TestCallbacksInEachState lets a visitor do everything that causes a callback on the node.
func TestCallbacksInEachState(t *testing.T) {
	for _, s := range states {
		t.Run(string(s), func(t *testing.T) {
			compare(t, func(w *world) { observeVisit(w, s) })
		})
	}
}

func observeVisit(w *world, s state) {
	node, _ := w.enter(s, withoutPushPull)
	visitor := w.start("visitor", withoutPushPull)
	var ran []string
	step := func(label string, action func()) {
		action()
		time.Sleep(gossipTime)
		taken := node.take()
		for _, c := range taken {
			ran = append(ran, c.callback)
		}
		// Whether gossip echoes the alive messages of the other nodes is a matter of chance.
		taken = taken.filter(func(c call) bool { return c.callback != "NotifyAlive" || c.node.Name == "visitor" })
		w.observe(label+": events", taken.events())
		w.observe(label+": all callbacks", taken.triggered().distinct())
	}

	// In some states these calls fail. TestMethodInEachState compares their results.
	step("join", func() { _, _ = visitor.Join(addresses(node)) })
	step("packet", func() { _ = visitor.SendBestEffort(node.node(), hello) })
	step("stream", func() { _ = visitor.SendReliable(node.node(), hello) })
	step("conflict", func() {
		impostor := w.start("visitor", withoutPushPull, deciding(rejectMerge))
		_, _ = impostor.Join(addresses(node))
	})
	if s == afterLeave {
		return // gossip no longer targets the node; see TestCallbacksAfterLeaveFollowCluster
	}
	step("update", func() { _ = visitor.update("new") })
	step("broadcast", func() { visitor.queue.QueueBroadcast(&broadcast{text: "to all"}) })
	step("leave", func() { _ = visitor.Leave(timeout) })
	if s == joined {
		step("own update", func() { _ = node.update("new") })
		require.Subset(w.t, ran, callbackNames, "the scenario must cause every callback")
	}
}

// TestCallbacksAfterLeaveFollowCluster covers what a node that has left still learns from its own
// probes and push/pulls.
func TestCallbacksAfterLeaveFollowCluster(t *testing.T) {
	compare(t, func(w *world) {
		node, peer := w.enter(afterLeave)
		time.Sleep(2 * time.Minute) // until the peer has dropped the node
		require.NoError(w.t, peer.update("new"))
		peer.queue.QueueBroadcast(&broadcast{text: "to all"})
		time.Sleep(2 * time.Minute)
		w.observe("messages", node.take().only("NotifyMsg").distinct())
		w.observe("members", node.view())

		require.NoError(w.t, peer.Leave(timeout))
		require.NoError(w.t, peer.Shutdown())
		time.Sleep(2 * time.Minute)
		w.observe("events after the peer has stopped", node.take().events())
	}, difference{
		what:  "v0.7.0 piggybacks broadcasts on its acks to the node's probes.",
		guide: "a node that has left receives no broadcasts",
		shows: []expected{{of: "messages", theirs: "[NotifyMsg(to all)]", ours: "[]"}},
	})
}

// TestIdleHourInEachState counts the calls of each callback while nothing happens. Applications
// use some of them as a heartbeat. The cluster has two nodes, so no choice of a peer is random.
func TestIdleHourInEachState(t *testing.T) {
	for _, s := range states {
		t.Run(string(s), func(t *testing.T) {
			compare(t, func(w *world) {
				node, _ := w.enter(s, withoutCompression)
				observeIdleHour(w, node)
			}, idleDifferences[s]...)
		})
	}
}

// TestIdleHourWithoutAliveDelegate covers the delta sync, which replaces the periodic push/pull
// only if there is no AliveDelegate.
func TestIdleHourWithoutAliveDelegate(t *testing.T) {
	compare(t, func(w *world) {
		node, _ := w.enter(joined, withoutCompression, withoutAliveDelegate)
		observeIdleHour(w, node)
	}, idleDifferences[joined]...)
}

var idleDifferences = map[state][]difference{
	joined: {fewerGetBroadcasts, {
		what:  "v0.7.0 skips some probes in a cluster of two.",
		guide: everyInterval,
		shows: []expected{
			{of: "AckPayload", theirs: "between 0 and 1 per probe interval", ours: "1 per probe interval"},
			{
				of:     "NotifyPingComplete",
				theirs: "between 0 and 1 per probe interval",
				ours:   "1 per probe interval",
			},
		},
	}},
	afterLeave: {fewerGetBroadcasts, {
		what:  "v0.7.0 skips some probes if it has only one peer.",
		guide: everyInterval,
		shows: []expected{{
			of:     "NotifyPingComplete",
			theirs: "between 0 and 1 per probe interval",
			ours:   "1 per probe interval",
		}},
	}},
}

var fewerGetBroadcasts = difference{
	what:  "User messages are not piggybacked on probes.",
	guide: "`GetBroadcasts` is not called for pings and acks",
	shows: []expected{{of: "GetBroadcasts", theirs: "between 1 and 2 per gossip interval", ours: "1 per gossip interval"}},
}

// observeIdleHour observes how often each callback runs in an hour, and with which arguments.
func observeIdleHour(w *world, a *app) {
	time.Sleep(2 * time.Minute) // until tombstones have expired
	a.take()
	time.Sleep(time.Hour)
	taken := a.take()
	for _, callback := range callbackNames {
		timer := "push/pull"
		interval := a.config.PushPullInterval
		switch callback {
		case "GetBroadcasts":
			timer = "gossip"
			interval = a.config.GossipInterval
		case "AckPayload", "NotifyPingComplete":
			timer = "probe"
			interval = a.config.ProbeInterval
		}
		w.observe(callback, describeRate(len(taken.only(callback)), int(time.Hour/interval), timer))
	}
	w.observe("arguments", taken.except("GetBroadcasts").distinct())
	w.observe("members", a.view())
}

// describeRate returns the number of calls per interval of a timer. A rate within 5% of a whole
// number counts as that number, because the timers start at random times.
func describeRate(numCalls, numIntervals int, timer string) string {
	rate := float64(numCalls) / float64(numIntervals)
	whole := math.Round(rate)
	switch {
	case numCalls == 0:
		return "never"
	case math.Abs(rate-whole) <= 0.05*whole:
		return fmt.Sprintf("%v per %s interval", whole, timer)
	}
	return fmt.Sprintf("between %v and %v per %s interval", math.Floor(rate), math.Ceil(rate), timer)
}
