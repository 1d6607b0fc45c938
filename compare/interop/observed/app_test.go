package observed

// This file has the application of all scenarios, which implements every delegate and records the
// calls.

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// An app is an application with its node.
type app struct {
	*memberlist.Memberlist
	config   *memberlist.Config
	addr     netip.AddrPort
	gateway  netip.AddrPort // if valid, the apparent source of all incoming traffic
	endpoint *simnet.Endpoint
	queue    *memberlist.TransmitLimitedQueue
	empty    *emptyArguments // shared by the applications of a world

	// decide is called at the start of each callback, unless it is nil. Its result is that of
	// NotifyAlive and NotifyMerge.
	decide func(call) error

	mu    sync.Mutex
	meta  []byte
	calls calls
}

// An option changes an application before it calls Create.
type option func(*app)

// withoutPushPull disables the periodic push/pull, whose callbacks come at random times.
func withoutPushPull(a *app) { a.config.PushPullInterval = 0 }

// withoutCompression makes a long scenario several times cheaper.
func withoutCompression(a *app) { a.config.EnableCompression = false }

func withoutAliveDelegate(a *app) { a.config.Alive = nil }

func deciding(decide func(call) error) option { return func(a *app) { a.decide = decide } }

// initialMeta is the metadata of a new application. It is not empty, so that its loss is noticed.
const initialMeta = "initial"

// newApp returns an application with the LAN preset and all delegates.
func newApp(name string) *app {
	a := &app{config: memberlist.DefaultLANConfig(), empty: newEmptyArguments(), meta: []byte(initialMeta)}
	a.config.Name = name
	a.config.LogOutput = io.Discard
	a.setDelegates()
	a.queue = &memberlist.TransmitLimitedQueue{RetransmitMult: a.config.RetransmitMult, NumNodes: func() int { return 2 }}
	return a
}

func (a *app) setDelegates() {
	a.config.Delegate = a
	a.config.Events = a
	a.config.Alive = a
	a.config.Merge = a
	a.config.Conflict = a
	a.config.Ping = a
}

// view returns the sorted members.
func (a *app) view() []string { return describeSorted(a.Members()) }

// node returns a Node with the application's name and address.
func (a *app) node() *memberlist.Node {
	return &memberlist.Node{Name: a.config.Name, Addr: a.addr.Addr().AsSlice(), Port: a.addr.Port()}
}

func (a *app) udpAddr() net.Addr { return net.UDPAddrFromAddrPort(a.addr) }

func (a *app) setMeta(meta string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.meta = []byte(meta)
}

// update sets the metadata and calls UpdateNode.
func (a *app) update(meta string) error {
	a.setMeta(meta)
	return a.UpdateNode(timeout)
}

// A call is one call of a callback.
type call struct {
	callback string
	args     string
	node     *memberlist.Node // the argument of an event or of NotifyAlive
}

func (c call) String() string { return c.callback + "(" + c.args + ")" }

// calls lists calls in the order in which they began.
type calls []call

// only returns the calls of the given callbacks.
func (all calls) only(callbacks ...string) calls {
	return all.filter(func(c call) bool { return slices.Contains(callbacks, c.callback) })
}

func (all calls) except(callbacks ...string) calls {
	return all.filter(func(c call) bool { return !slices.Contains(callbacks, c.callback) })
}

func (all calls) filter(keep func(call) bool) (kept calls) {
	for _, c := range all {
		if keep(c) {
			kept = append(kept, c)
		}
	}
	return kept
}

func (all calls) events() calls { return all.only("NotifyJoin", "NotifyUpdate", "NotifyLeave") }

// triggered omits the callbacks that probes and gossip call periodically.
func (all calls) triggered() calls {
	return all.except("GetBroadcasts", "AckPayload", "NotifyPingComplete")
}

// distinct returns the sorted calls without repetitions, for callbacks whose order and number
// depend on gossip's random choices.
func (all calls) distinct() (list []string) {
	for _, c := range all {
		list = append(list, c.String())
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// take returns the calls since the previous take.
func (a *app) take() calls {
	a.mu.Lock()
	defer a.mu.Unlock()
	taken := a.calls
	a.calls = nil
	return taken
}

func (a *app) record(c call) error {
	a.mu.Lock()
	a.calls = append(a.calls, c)
	a.mu.Unlock()
	if a.decide == nil {
		return nil
	}
	return a.decide(c)
}

func (a *app) recordArgs(callback string, args ...any) {
	_ = a.record(call{callback: callback, args: format(args...)})
}

func (a *app) recordNode(callback string, n *memberlist.Node) error {
	a.empty.checkNodes(callback, n)
	return a.record(call{callback: callback, args: describe(n), node: n})
}

func (a *app) NotifyJoin(n *memberlist.Node)        { _ = a.recordNode("NotifyJoin", n) }
func (a *app) NotifyUpdate(n *memberlist.Node)      { _ = a.recordNode("NotifyUpdate", n) }
func (a *app) NotifyLeave(n *memberlist.Node)       { _ = a.recordNode("NotifyLeave", n) }
func (a *app) NotifyAlive(n *memberlist.Node) error { return a.recordNode("NotifyAlive", n) }

func (a *app) NotifyMerge(peers []*memberlist.Node) error {
	a.empty.checkNodes("NotifyMerge", peers...)
	return a.record(call{callback: "NotifyMerge", args: strings.Join(describeSorted(peers), " ")})
}

func (a *app) NotifyConflict(existing, other *memberlist.Node) {
	a.empty.checkNodes("NotifyConflict", existing, other)
	a.recordArgs("NotifyConflict", existing.Name, existing.Addr, other.Addr)
}

func (a *app) NodeMeta(limit int) []byte {
	a.recordArgs("NodeMeta", limit)
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.meta) == 0 {
		a.empty.supply(metadataOf(a.config.Name))
	}
	return a.meta
}

func (a *app) NotifyMsg(message []byte) {
	a.empty.check("NotifyMsg", anyMessage, message)
	a.recordArgs("NotifyMsg", fmt.Sprintf("%.20s", message))
}

func (a *app) GetBroadcasts(overhead, limit int) [][]byte {
	a.recordArgs("GetBroadcasts", overhead, limit)
	return a.queue.GetBroadcasts(overhead, limit)
}

func (a *app) LocalState(join bool) []byte {
	a.recordArgs("LocalState", join)
	return []byte("state of " + a.config.Name)
}

func (a *app) MergeRemoteState(state []byte, join bool) {
	a.empty.check("MergeRemoteState", anyState, state)
	a.recordArgs("MergeRemoteState", string(state), join)
}

func (a *app) AckPayload() []byte {
	a.recordArgs("AckPayload")
	return []byte("payload of " + a.config.Name)
}

func (a *app) NotifyPingComplete(n *memberlist.Node, rtt time.Duration, payload []byte) {
	a.empty.checkNodes("NotifyPingComplete", n)
	a.empty.check("NotifyPingComplete", payloadOf(n.Name), payload)
	a.recordArgs("NotifyPingComplete", describe(n), rtt, string(payload))
}

// A broadcast is a message for a TransmitLimitedQueue.
type broadcast struct {
	text     string
	replaces string // the text of the broadcast that this one invalidates
	finished func() // may be nil
}

func (b *broadcast) Message() []byte { return []byte(b.text) }

func (b *broadcast) Invalidates(other memberlist.Broadcast) bool {
	return b.replaces != "" && string(other.Message()) == b.replaces
}

func (b *broadcast) Finished() {
	if b.finished != nil {
		b.finished()
	}
}
