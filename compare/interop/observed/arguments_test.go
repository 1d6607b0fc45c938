package observed

// This file has scenarios in which a node may lack the data for a callback's argument.

import (
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// TestArgumentsAfterRestart restarts a node, which its peer probes before the node joins again.
func TestArgumentsAfterRestart(t *testing.T) {
	for name, change := range map[string]option{
		"behind a NAT":          behindNAT,
		"slow first AckPayload": withSlowFirstAckPayload,
		"no Delegate":           func(a *app) { a.config.Delegate = nil },
		"no PingDelegate":       func(a *app) { a.config.Ping = nil },
	} {
		t.Run(name, func(t *testing.T) {
			compare(t, func(w *world) {
				a, b := w.pair(withoutPushPull)
				require.NoError(w.t, b.Shutdown())
				b = w.start("b", at(b.addr), withoutPushPull, change)
				time.Sleep(gossipTime)
				w.join(b, a)
				a.take()
				time.Sleep(gossipTime)
				w.observe("samples after the join", a.take().only("NotifyPingComplete").distinct())
			})
		})
	}
}

// behindNAT makes all incoming traffic seem to come from a gateway.
func behindNAT(a *app) { a.gateway = netip.MustParseAddrPort("192.0.2.1:40000") }

// withSlowFirstAckPayload blocks AckPayload until two probe intervals after the call to Create.
func withSlowFirstAckPayload(a *app) {
	readyAt := time.Now().Add(2 * a.config.ProbeInterval)
	a.decide = func(c call) error {
		if c.callback == "AckPayload" {
			time.Sleep(time.Until(readyAt))
		}
		return nil
	}
}

// TestArgumentsAboutGoneMembers lets a node join while the seed still has records of a member that
// has left and of a member that has crashed.
func TestArgumentsAboutGoneMembers(t *testing.T) {
	compare(t, func(w *world) {
		seed, crashed := w.pair()
		left := w.start("left")
		w.join(left, seed)
		require.NoError(w.t, left.Leave(timeout))
		require.NoError(w.t, left.Shutdown())
		require.NoError(w.t, crashed.Shutdown())
		for seed.NumMembers() > 1 {
			time.Sleep(time.Second)
		}
		joiner := w.start("joiner")
		w.join(joiner, seed)
		time.Sleep(time.Minute)
		w.observe("members", seed.view(), joiner.view())
	})
}

func TestArgumentsOfConflictAfterLeave(t *testing.T) {
	compare(t, func(w *world) {
		a, _ := w.pair(withoutPushPull)
		duplicate := w.start("b", withoutPushPull)
		w.join(duplicate, a)
		w.observe("Leave", duplicate.Leave(timeout))
		time.Sleep(gossipTime)
	}, difference{
		what:  "The duplicate checks the name's owner again, of which it has kept only the address.",
		guide: "A duplicate that calls `Leave` can get one more call, in which the other node has no `Meta`",
		shows: []expected{{of: emptyArgumentsLabel, theirs: "[]", ours: "[NotifyConflict(metadata of b)]"}},
	})
}

// TestArgumentsAreAllChecked calls the application directly, with nothing but the names of nodes.
func TestArgumentsAreAllChecked(t *testing.T) {
	a := newApp("a")
	b, c := &memberlist.Node{Name: "b"}, &memberlist.Node{Name: "c"}
	a.NotifyJoin(b)
	a.NotifyUpdate(b)
	a.NotifyLeave(b)
	require.NoError(t, a.NotifyAlive(b))
	require.NoError(t, a.NotifyMerge([]*memberlist.Node{b}))
	a.NotifyPingComplete(b, time.Millisecond, nil)
	a.NotifyMsg(nil)
	a.MergeRemoteState(nil, false)
	a.empty.supply(metadataOf("c"))
	a.NotifyConflict(b, c)

	want := []string{
		"NotifyPingComplete(payload of b)", "NotifyMsg(message)", "MergeRemoteState(state)",
		"NotifyConflict(address of c)",
	}
	for _, callback := range []string{
		"NotifyJoin", "NotifyUpdate", "NotifyLeave", "NotifyAlive", "NotifyMerge", "NotifyPingComplete", "NotifyConflict",
	} {
		want = append(want, callback+"(address of b)", callback+"(metadata of b)")
	}
	require.ElementsMatch(t, want, a.empty.list())
}
