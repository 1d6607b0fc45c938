package observed

// This file has what a scenario works with: a simulated network on which it starts nodes, and the
// ways to record an observation.

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// gossipTime is long enough for a small cluster to finish gossiping about a change.
const gossipTime = 5 * time.Second

// timeout is the argument of Leave and UpdateNode.
const timeout = 5 * time.Second

// A world is one run of a scenario, with one library.
type world struct {
	t       *testing.T
	seen    observations
	empty   *emptyArguments
	network *simnet.Network // nil on loopback
}

// newWorld creates a world in a synctest bubble. Its cleanup runs after the nodes have shut down,
// and lets their remaining timeouts expire.
func newWorld(t *testing.T, seen observations) *world {
	network := simnet.NewNetwork(simnet.Conditions{Latency: simnet.Fixed(time.Millisecond)}, 1)
	t.Cleanup(func() {
		time.Sleep(10 * time.Minute)
		network.Close()
	})
	return &world{t: t, seen: seen, network: network}
}

// run runs a scenario, and then observes the empty arguments that its callbacks got.
func (w *world) run(scenario func(*world)) {
	w.t.Helper()
	w.empty = newEmptyArguments()
	scenario(w)
	require.NotEmpty(w.t, w.seen, "the scenario observes nothing")
	w.observe(emptyArgumentsLabel, w.empty.list())
}

// observe records values under a label. They are formatted with %v and separated by commas.
func (w *world) observe(label string, values ...any) {
	w.t.Helper()
	require.NotContains(w.t, w.seen, label, "the label is used twice")
	w.seen[label] = format(values...)
}

func format(values ...any) string {
	var texts []string
	for _, value := range values {
		texts = append(texts, oneLine(fmt.Sprint(value)))
	}
	return strings.Join(texts, ", ")
}

// observeOrPanic records the result of a call, or "panic".
func (w *world) observeOrPanic(label string, call func() string) {
	w.t.Helper()
	result := "panic"
	func() {
		defer func() { _ = recover() }()
		result = call()
	}()
	w.observe(label, result)
}

// requireAllMethods requires that the scenario has observed each method of a type, under a label
// that begins with the method's name. It reads the method set of v0.7.0, so it does nothing in the
// child process, whose types have more methods.
func (w *world) requireAllMethods(typ reflect.Type) {
	w.t.Helper()
	if isChild() {
		return
	}
	var observed []string
	for label := range maps.Keys(w.seen) {
		observed = append(observed, strings.Fields(label)[0])
	}
	require.Subset(w.t, observed, methodNames(typ), "methods of %v", typ)
}

func methodNames(typ reflect.Type) (names []string) {
	for method := range typ.Methods() {
		names = append(names, method.Name)
	}
	return names
}

// create calls Create for an application, which gets a new address unless an option sets one.
func (w *world) create(name string, options ...option) (*app, error) {
	a := newApp(name)
	a.empty = w.empty
	for _, apply := range options {
		apply(a)
	}
	if a.config.Delegate == nil {
		w.empty.supply(metadataOf(a.config.Name))
	}
	if a.config.Ping == nil {
		w.empty.supply(payloadOf(a.config.Name))
	}
	if w.network == nil {
		a.config.BindAddr = "127.0.0.1"
		a.config.BindPort = 0
	} else {
		if !a.addr.IsValid() {
			a.addr = w.network.NewAddr()
		}
		a.endpoint = w.network.Listen(a.addr)
		if a.gateway.IsValid() {
			a.endpoint.RewriteSource(func(netip.AddrPort) netip.AddrPort { return a.gateway })
		}
		a.config.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](a.endpoint, false, false)
	}
	var err error
	a.Memberlist, err = memberlist.Create(a.config)
	if err == nil {
		w.t.Cleanup(func() { require.NoError(w.t, a.Shutdown()) })
	}
	return a, err
}

// start is like create, but requires success.
func (w *world) start(name string, options ...option) *app {
	w.t.Helper()
	a, err := w.create(name, options...)
	require.NoError(w.t, err)
	return a
}

// join makes a node join a seed, and waits for the gossip about it.
func (w *world) join(joiner, seed *app) {
	w.t.Helper()
	_, err := joiner.Join(addresses(seed))
	require.NoError(w.t, err)
	time.Sleep(gossipTime)
}

// pair returns the nodes a and b of a quiet cluster, with no calls recorded yet.
func (w *world) pair(options ...option) (a, b *app) {
	w.t.Helper()
	a = w.start("a", options...)
	b = w.start("b", options...)
	w.join(b, a)
	a.take()
	b.take()
	return a, b
}

// dropPackets lets only streams pass until restore is called, so that gossip at a random time
// cannot add to what a push/pull has done.
func (w *world) dropPackets() (restore func()) {
	w.network.SetFilter(func(_, _ netip.AddrPort, packet []byte) bool { return packet == nil })
	return func() { w.network.SetFilter(nil) }
}

func addresses(apps ...*app) (list []string) {
	for _, a := range apps {
		list = append(list, a.addr.String())
	}
	return list
}

// at is the option that gives a node the address of an earlier one.
func at(addr netip.AddrPort) option { return func(a *app) { a.addr = addr } }

// describe returns a node's name, and its metadata unless that is initialMeta.
func describe(n *memberlist.Node) string {
	if string(n.Meta) == initialMeta {
		return n.Name
	}
	return n.Name + "=" + string(n.Meta)
}

func describeInOrder(nodes []*memberlist.Node) (list []string) {
	for _, n := range nodes {
		list = append(list, describe(n))
	}
	return list
}

func describeSorted(nodes []*memberlist.Node) []string {
	return slices.Sorted(slices.Values(describeInOrder(nodes)))
}
