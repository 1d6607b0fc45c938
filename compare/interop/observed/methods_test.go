package observed

// This file compares every method of Memberlist in every state.

//lint:file-ignore SA1019 The deprecated methods are compared too.

import (
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

var hello = []byte("hello")

// methods has a call of each method, which returns the formatted results.
var methods = map[string]func(node, peer *app) string{
	"GetHealthScore":  func(node, _ *app) string { return format(node.GetHealthScore()) },
	"Join":            func(node, peer *app) string { return format(node.Join(addresses(peer))) },
	"Leave":           func(node, _ *app) string { return format(node.Leave(timeout)) },
	"LocalNode":       func(node, _ *app) string { return describeFields(node.LocalNode()) },
	"Members":         func(node, _ *app) string { return format(node.view()) },
	"NumMembers":      func(node, _ *app) string { return format(node.NumMembers()) },
	"Ping":            func(node, peer *app) string { return format(node.Ping("peer", peer.udpAddr())) },
	"ProtocolVersion": func(node, _ *app) string { return format(node.ProtocolVersion()) },
	"SendBestEffort":  func(node, peer *app) string { return format(node.SendBestEffort(peer.node(), hello)) },
	"SendReliable":    func(node, peer *app) string { return format(node.SendReliable(peer.node(), hello)) },
	"SendTo":          func(node, peer *app) string { return format(node.SendTo(peer.udpAddr(), hello)) },
	"SendToAddress":   func(node, peer *app) string { return format(node.SendToAddress(peer.node().FullAddress(), hello)) },
	"SendToTCP":       func(node, peer *app) string { return format(node.SendToTCP(peer.node(), hello)) },
	"SendToUDP":       func(node, peer *app) string { return format(node.SendToUDP(peer.node(), hello)) },
	"Shutdown":        func(node, _ *app) string { return format(node.Shutdown()) },
	"UpdateNode":      func(node, _ *app) string { return format(node.update("new")) },
}

func describeFields(n *memberlist.Node) string {
	return format(describe(n), n.Address(), int(n.State), []uint8{n.PMin, n.PMax, n.PCur, n.DMin, n.DMax, n.DCur})
}

func TestMethodsAreAllCalled(t *testing.T) {
	require.Equal(t, methodNames(reflect.TypeFor[*memberlist.Memberlist]()), slices.Sorted(maps.Keys(methods)))
}

// TestMethodInEachState observes a method's results, and its effects on the node and on a peer.
func TestMethodInEachState(t *testing.T) {
	for _, s := range states {
		for _, method := range slices.Sorted(maps.Keys(methods)) {
			t.Run(string(s)+"/"+method, func(t *testing.T) {
				compare(t, func(w *world) {
					node, peer := w.enter(s, withoutPushPull)
					w.observeOrPanic("result", func() string { return methods[method](node, peer) })
					time.Sleep(2 * time.Second) // too short to detect a failure
					observeEffects(w, node)
					observeEffects(w, peer)
				}, methodDifferences[s][method]...)
			})
		}
	}
}

// observeEffects observes an application's members and its calls since the previous take. The calls
// of NotifyAlive are a set, because gossip repeats each alive message.
func observeEffects(w *world, a *app) {
	taken := a.take().triggered()
	w.observe(a.config.Name+"'s members", a.view())
	w.observe(a.config.Name+"'s NotifyAlive", taken.only("NotifyAlive").distinct())
	w.observe(a.config.Name+"'s LocalState", taken.only("LocalState"))
	w.observe(a.config.Name+"'s other calls", taken.except("NotifyAlive", "LocalState"))
}

// TestMethodsOfZeroValue calls each method on &Memberlist{}, which unit tests use as a stub.
func TestMethodsOfZeroValue(t *testing.T) {
	compare(t, func(w *world) {
		peer := w.start("peer")
		for method, call := range methods {
			stub := &app{Memberlist: &memberlist.Memberlist{}}
			w.observeOrPanic(method, func() string { return call(stub, peer) })
		}
		w.observeOrPanic("Join without addresses", func() string { return format(new(memberlist.Memberlist).Join(nil)) })
	}, difference{
		what:  "Join panics even if it has no address to contact.",
		guide: "On `&Memberlist{}`, only `Members` and `NumMembers` work",
		shows: []expected{{of: "Join without addresses", theirs: "0, <nil>", ours: "panic"}},
	})
}
