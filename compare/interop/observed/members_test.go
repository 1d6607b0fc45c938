package observed

// This file compares the member list, and the Nodes that the library hands out.

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// TestMembersOrderInNewPair matters because the tests of several applications take Members()[1] for
// the local node. v0.7.0 keeps that order until its first round of probes ends. The scenario starts
// many pairs, so that a random order cannot match by chance.
func TestMembersOrderInNewPair(t *testing.T) {
	compare(t, func(w *world) {
		orders := map[string]int{}
		for range 20 {
			seed := w.start("seed")
			joiner := w.start("joiner")
			_, err := joiner.Join(addresses(seed))
			require.NoError(w.t, err)
			time.Sleep(10 * time.Millisecond)
			orders[format(describeInOrder(seed.Members()), describeInOrder(joiner.Members()))]++
		}
		w.observe("orders at the seed and the joiner", orders)
	})
}

func TestMembersOrderOverTime(t *testing.T) {
	compare(t, func(w *world) {
		a, _ := w.pair()
		orders := map[string]bool{}
		for range 100 {
			time.Sleep(time.Second)
			orders[format(describeInOrder(a.Members()))] = true
		}
		w.observe("number of orders", len(orders))
	}, difference{
		what:  "The order does not change while the members stay the same.",
		guide: "`Members` keeps its order",
		shows: []expected{{of: "number of orders", theirs: "2", ours: "1"}},
	})
}

func TestMembersSliceBelongsToCaller(t *testing.T) {
	compare(t, func(w *world) {
		a, _ := w.pair()
		clear(a.Members())
		w.observe("members", a.view())
	})
}

func TestNodeKeptByApplication(t *testing.T) {
	compare(t, func(w *world) {
		a := w.start("a")
		b := w.start("b")
		w.join(b, a)
		local := b.LocalNode()
		remote := a.take().only("NotifyJoin")[1].node
		require.NoError(w.t, b.update("new"))
		time.Sleep(gossipTime)
		w.observe("from LocalNode", describe(local))
		w.observe("from NotifyJoin", describe(remote))
		w.observe("NotifyUpdate has the same pointer", a.take().only("NotifyUpdate")[0].node == remote)
	}, difference{
		what:  "A Node is a snapshot, whereas v0.7.0 updates it in place.",
		guide: "Each change creates a new `*Node`, and an existing one never changes",
		shows: []expected{
			{of: "from LocalNode", theirs: "b=new", ours: "b"},
			{of: "from NotifyJoin", theirs: "b=new", ours: "b"},
			{of: "NotifyUpdate has the same pointer", theirs: "true", ours: "false"},
		},
	})
}

func TestNodeFormats(t *testing.T) {
	compare(t, func(w *world) {
		n := w.start("a").LocalNode()
		w.observe("Address", n.Address())
		address := n.FullAddress()
		w.observe("FullAddress", address.Name, address.Addr, address.String())
		w.observe("String", n.String())
		w.requireAllMethods(reflect.TypeFor[*memberlist.Node]())

		w.observe("printed State", fmt.Sprint(n.State))
		encoded, err := json.Marshal(n)
		require.NoError(w.t, err)
		var fields map[string]json.RawMessage
		require.NoError(w.t, json.Unmarshal(encoded, &fields))
		w.observe("JSON", fmt.Sprintf("%s", fields))
		w.observe("Port precedes Meta", strings.Index(string(encoded), "Port") < strings.Index(string(encoded), "Meta"))
	}, difference{
		what:  "Port comes later in the struct.",
		guide: "`Node` orders its fields differently",
		shows: []expected{{of: "Port precedes Meta", theirs: "true", ours: "false"}},
	}, difference{
		what:  "NodeStateType has a String method.",
		guide: "`Node.State` prints as a word",
		shows: []expected{{of: "printed State", theirs: "0", ours: "alive"}},
	})
}

func TestUpdateNodeMetadata(t *testing.T) {
	compare(t, func(w *world) {
		a, b := w.pair(withoutPushPull)
		update := func(label, meta string) {
			w.observeOrPanic(label, func() string { return format(b.update(meta)) })
			time.Sleep(gossipTime)
			w.observe(label+": events", b.take().events(), a.take().events())
		}
		update("changed", "new")
		update("unchanged", "new")
		update("removed", "")
		update("too long", strings.Repeat("x", memberlist.MetaMaxSize+1))
	}, difference{
		what:  "Oversized metadata is an error.",
		guide: noPanic,
		shows: []expected{{
			of:     "too long",
			theirs: "panic",
			ours:   "Node meta data provided is longer than the limit: 513 bytes, at most 512",
		}},
	})
}

// TestUpdateNodeReusedBuffer changes the slice that NodeMeta has returned.
func TestUpdateNodeReusedBuffer(t *testing.T) {
	compare(t, func(w *world) {
		a := w.start("a", func(a *app) { a.setMeta("old") })
		a.take()
		copy(a.meta, "new")
		w.observe("before UpdateNode", a.view())
		require.NoError(w.t, a.UpdateNode(timeout))
		w.observe("events", a.take().events())
	}, difference{
		what:  "The local Node does not share the delegate's slice, so UpdateNode notices the change.",
		guide: "The result of `NodeMeta` is copied",
		shows: []expected{
			{of: "before UpdateNode", theirs: "[a=new]", ours: "[a=old]"},
			{of: "events", theirs: "[]", ours: "[NotifyUpdate(a=new)]"},
		},
	})
}
