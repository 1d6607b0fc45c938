package memberlist

// This file holds the delegates and broadcasts that stand in for an application in the tests.

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// eventRecorder is an EventDelegate that records events as text: "join n2", "update n2 meta",
// "leave n2".
type eventRecorder struct {
	mu   sync.Mutex
	list []string
	hook func(kind string, n *Node) // if set, called after each event is recorded
}

func (r *eventRecorder) record(kind string, n *Node, text string) {
	r.mu.Lock()
	r.list = append(r.list, kind+" "+n.Name+text)
	r.mu.Unlock()
	if r.hook != nil {
		r.hook(kind, n)
	}
}

func (r *eventRecorder) NotifyJoin(n *Node) { r.record("join", n, "") }

func (r *eventRecorder) NotifyLeave(n *Node) { r.record("leave", n, "") }

func (r *eventRecorder) NotifyUpdate(n *Node) { r.record("update", n, " "+string(n.Meta)) }

// take returns the events recorded since the previous call.
func (r *eventRecorder) take() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := r.list
	r.list = nil
	return list
}

// changeRecorder is an eventRecorder that also records each Change, which includes its reason.
type changeRecorder struct {
	eventRecorder
	changes []Change
}

func (r *changeRecorder) NotifyChange(c Change) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changes = append(r.changes, c)
	r.list = append(r.list, fmt.Sprintf("%s %s>%s", c.Node.Name, c.From, c.To))
}

// changesTo returns the recorded transitions of the named node to the given state.
func (r *changeRecorder) changesTo(name string, to NodeStateType) []Change {
	r.mu.Lock()
	defer r.mu.Unlock()
	var found []Change
	for _, c := range r.changes {
		if c.Node.Name == name && c.To == to {
			found = append(found, c)
		}
	}
	return found
}

// countTransitions returns how often the traced node saw any of the named nodes enter the state to.
func (r *changeRecorder) countTransitions(to NodeStateType, names ...string) int {
	n := 0
	for _, name := range names {
		n += len(r.changesTo(name, to))
	}
	return n
}

// hookDelegate is a Delegate whose methods call the functions in its fields. A method whose
// function is nil does nothing.
type hookDelegate struct {
	meta       func() []byte
	msg        func([]byte)
	broadcasts func(overhead, limit int) [][]byte
	local      func(join bool) []byte
	merge      func(state []byte, join bool)
}

func (h *hookDelegate) NodeMeta(int) []byte {
	if h.meta == nil {
		return nil
	}
	return h.meta()
}

func (h *hookDelegate) NotifyMsg(msg []byte) {
	if h.msg != nil {
		h.msg(msg)
	}
}

func (h *hookDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	if h.broadcasts == nil {
		return nil
	}
	return h.broadcasts(overhead, limit)
}

func (h *hookDelegate) LocalState(join bool) []byte {
	if h.local == nil {
		return nil
	}
	return h.local(join)
}

func (h *hookDelegate) MergeRemoteState(state []byte, join bool) {
	if h.merge != nil {
		h.merge(state, join)
	}
}

// inboxDelegate is a Delegate that stores the user messages it receives.
type inboxDelegate struct {
	hookDelegate
	mu   sync.Mutex
	list []string
}

func (b *inboxDelegate) NotifyMsg(msg []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.list = append(b.list, string(msg))
}

func (b *inboxDelegate) all() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.list)
}

// metaDelegate is a Delegate whose metadata the test can change.
type metaDelegate struct {
	hookDelegate
	mu   sync.Mutex
	text []byte
}

func (b *metaDelegate) NodeMeta(int) []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text
}

func (b *metaDelegate) set(text string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text = []byte(text)
}

// aliveFunc adapts a function to AliveDelegate.
type aliveFunc func(*Node) error

func (f aliveFunc) NotifyAlive(n *Node) error { return f(n) }

// mergeFunc adapts a function to MergeDelegate.
type mergeFunc func([]*Node) error

func (f mergeFunc) NotifyMerge(nodes []*Node) error { return f(nodes) }

// conflictFunc adapts a function to ConflictDelegate.
type conflictFunc func(existing, other *Node)

func (f conflictFunc) NotifyConflict(existing, other *Node) { f(existing, other) }

// selectFunc adapts a function to NodeSelectionDelegate.
type selectFunc func([]*NodeState) ([]*NodeState, *NodeState)

func (f selectFunc) SelectNodes(c []*NodeState) ([]*NodeState, *NodeState) { return f(c) }

// hookPingDelegate is a PingDelegate whose methods call the functions in its fields, if set.
type hookPingDelegate struct {
	payload  func() []byte
	complete func(n *Node, rtt time.Duration, payload []byte)
}

func (h *hookPingDelegate) AckPayload() []byte {
	if h.payload == nil {
		return nil
	}
	return h.payload()
}

func (h *hookPingDelegate) NotifyPingComplete(n *Node, rtt time.Duration, payload []byte) {
	if h.complete != nil {
		h.complete(n, rtt, payload)
	}
}

// slowApplication implements all delegates. Once armed, one of its callbacks becomes slow.
type slowApplication struct {
	callback string
	delay    time.Duration
	armed    atomic.Bool
	release  chan struct{} // closing it ends all calls
	version  atomic.Int64
}

func newSlowApplication(callback string, delay time.Duration) *slowApplication {
	return &slowApplication{callback: callback, delay: delay, release: make(chan struct{})}
}

func (a *slowApplication) install(cfg *Config) {
	cfg.Delegate, cfg.Events, cfg.Merge, cfg.Alive, cfg.Ping = a, a, a, a, a
	cfg.DisableTcpPingsForNode = func(string) bool { a.run("DisableTcpPingsForNode"); return false }
	if a.callback == "SelectNodes" {
		cfg.NodeSelection = a
	}
}

func (a *slowApplication) run(callback string) {
	if callback == a.callback && a.armed.Load() {
		select {
		case <-time.After(a.delay):
		case <-a.release:
		}
	}
}

func (a *slowApplication) NodeMeta(int) []byte {
	a.run("NodeMeta")
	return fmt.Append(nil, a.version.Add(1))
}

func (a *slowApplication) GetBroadcasts(int, int) [][]byte {
	a.run("GetBroadcasts")
	return [][]byte{[]byte("text")}
}

func (a *slowApplication) SelectNodes(all []*NodeState) ([]*NodeState, *NodeState) {
	a.run("SelectNodes")
	return all, nil
}

func (a *slowApplication) NotifyPingComplete(*Node, time.Duration, []byte) {
	a.run("NotifyPingComplete")
}

func (a *slowApplication) NotifyMsg([]byte) { a.run("NotifyMsg") }

func (a *slowApplication) LocalState(bool) []byte { a.run("LocalState"); return []byte("state") }

func (a *slowApplication) MergeRemoteState([]byte, bool) { a.run("MergeRemoteState") }

func (a *slowApplication) NotifyJoin(*Node) { a.run("NotifyEvent") }

func (a *slowApplication) NotifyLeave(*Node) { a.run("NotifyEvent") }

func (a *slowApplication) NotifyUpdate(*Node) { a.run("NotifyEvent") }

func (a *slowApplication) NotifyMerge([]*Node) error { a.run("NotifyMerge"); return nil }

func (a *slowApplication) NotifyAlive(*Node) error { a.run("NotifyAlive"); return nil }

func (a *slowApplication) AckPayload() []byte { a.run("AckPayload"); return []byte("payload") }

// attachHookDelegate is a Delegate that calls onAttach from AttachMemberlist.
type attachHookDelegate struct {
	hookDelegate
	onAttach func(*Memberlist) error
}

func (a *attachHookDelegate) AttachMemberlist(m *Memberlist) error { return a.onAttach(m) }

// fixedPayload is a PingDelegate that attaches the same payload to every ack.
type fixedPayload []byte

func (p fixedPayload) AckPayload() []byte { return p }

func (p fixedPayload) NotifyPingComplete(*Node, time.Duration, []byte) {}

// Calling a node's methods from its callbacks.

// callbackFixture is a node with a hook in every callback, along with the peers that are needed to
// trigger each callback.
type callbackFixture struct {
	*testCluster
	callback  string // name of the callback under test
	action    func() // runs in that callback, once each time that armed is set
	armed     atomic.Bool
	returned  chan struct{}
	closeOnce sync.Once

	node  *Memberlist // the node whose callbacks are tested
	other *Memberlist // a real member, which responds normally
	peer  *fakePeer   // a fake member, which tests can accuse
	queue TransmitLimitedQueue
	calls sync.WaitGroup // goroutines that trigger the callback
}

// onCallback is called by every callback. It runs the action if the fixture is armed and callback
// is the one under test.
func (s *callbackFixture) onCallback(callback string) {
	if callback == s.callback && s.armed.CompareAndSwap(true, false) {
		s.action()
		s.closeOnce.Do(func() { close(s.returned) })
	}
}

// removeFakePeer makes the fake peer leave, so that the other real node is the only possible
// partner for a state exchange.
func (s *callbackFixture) removeFakePeer() {
	s.peer.send(s.node, (&dead{Incarnation: 1, Node: borrow("p"), From: borrow("p")}).appendTo(nil))
}

func joinIgnoringError(m, to *Memberlist) { _, _ = m.Join([]string{to.LocalNode().Address()}) }

// methodCalls maps the name of each exported method of Memberlist to a call of that method. Where a
// timeout is optional, the call does not set one.
var methodCalls = map[string]func(s *callbackFixture){
	"Members":         func(s *callbackFixture) { s.node.Members() },
	"Member":          func(s *callbackFixture) { s.node.Member("other") },
	"NumMembers":      func(s *callbackFixture) { s.node.NumMembers() },
	"LocalNode":       func(s *callbackFixture) { s.node.LocalNode() },
	"ProtocolVersion": func(s *callbackFixture) { s.node.ProtocolVersion() },
	"GetHealthScore":  func(s *callbackFixture) { s.node.GetHealthScore() },
	"Snapshot":        func(s *callbackFixture) { s.node.Snapshot() },
	"Lost":            func(s *callbackFixture) { s.node.Lost() },
	"HandedOver":      func(s *callbackFixture) { s.node.HandedOver() },
	"Forget":          func(s *callbackFixture) { _ = s.node.Forget(context.Background(), "nobody") },
	"Views": func(s *callbackFixture) {
		for range s.node.Views(context.Background(), time.Second) {
			break
		}
	},
	"Changes": func(s *callbackFixture) {
		for range s.node.Changes(context.Background()) {
			break
		}
	},
	"Settled":       func(s *callbackFixture) { s.node.Settled() },
	"SettledBy":     func(s *callbackFixture) { s.node.SettledBy(SettleOptions{}) },
	"ReadyHandler":  func(s *callbackFixture) { s.node.ReadyHandler(SettleOptions{}) },
	"WaitSettled":   func(s *callbackFixture) { _ = s.node.WaitSettled(context.Background(), SettleOptions{}) },
	"KeyringStatus": func(s *callbackFixture) { s.node.KeyringStatus() },
	"RotateKey": func(s *callbackFixture) {
		_ = s.node.RotateKey(context.Background(), []byte("0123456789abcdef"), time.Hour)
	},
	"StatusHandler": func(s *callbackFixture) {
		s.node.StatusHandler(StatusOptions{}).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
	},
	"Metrics": func(s *callbackFixture) { s.node.Metrics() },
	"EachMetric": func(s *callbackFixture) {
		s.node.EachMetric(func(_, _, _, _ string, _ float64, _ []string) { s.node.NumMembers() })
	},
	"Join": func(s *callbackFixture) { joinIgnoringError(s.node, s.other) },
	"JoinContext": func(s *callbackFixture) {
		_, _ = s.node.JoinContext(context.Background(), []string{s.other.LocalNode().Address()})
	},
	"Leave":             func(s *callbackFixture) { _ = s.node.Leave(0) },
	"LeaveContext":      func(s *callbackFixture) { _ = s.node.LeaveContext(context.Background()) },
	"UpdateNode":        func(s *callbackFixture) { _ = s.node.UpdateNode(0) },
	"UpdateNodeContext": func(s *callbackFixture) { _ = s.node.UpdateNodeContext(context.Background()) },
	"SendBestEffort":    func(s *callbackFixture) { _ = s.node.SendBestEffort(s.other.LocalNode(), []byte("x")) },
	"SendToUDP":         func(s *callbackFixture) { _ = s.node.SendToUDP(s.other.LocalNode(), []byte("x")) },
	"SendTo":            func(s *callbackFixture) { _ = s.node.SendTo(&s.peer.transport.addr, []byte("x")) },
	"SendToAddress":     func(s *callbackFixture) { _ = s.node.SendToAddress(s.other.LocalNode().FullAddress(), []byte("x")) },
	"SendReliable":      func(s *callbackFixture) { _ = s.node.SendReliable(s.other.LocalNode(), []byte("x")) },
	"SendReliableContext": func(s *callbackFixture) {
		_ = s.node.SendReliableContext(context.Background(), s.other.LocalNode(), []byte("x"))
	},
	"SendToTCP": func(s *callbackFixture) { _ = s.node.SendToTCP(s.other.LocalNode(), []byte("x")) },
	"Ping":      func(s *callbackFixture) { _, _ = s.node.Ping("other", s.otherAddr()) },
	"PingContext": func(s *callbackFixture) {
		_, _ = s.node.PingContext(context.Background(), "other", s.otherAddr())
	},
	"BroadcastLimit": func(s *callbackFixture) { s.node.BroadcastLimit() },
	"Sync":           func(s *callbackFixture) { _ = s.node.Sync(context.Background(), s.other.LocalNode()) },
	"Close":          func(s *callbackFixture) { _ = s.node.Close() },
	"Shutdown":       func(s *callbackFixture) { _ = s.node.Shutdown() },
}

func (s *callbackFixture) otherAddr() net.Addr {
	n := s.other.LocalNode()
	return &net.UDPAddr{IP: n.Addr, Port: int(n.Port)}
}

// run triggers the callback and waits for its action to return.
func (s *callbackFixture) run(t *testing.T, trigger func(*callbackFixture)) {
	t.Helper()
	s.armed.Store(true)
	s.calls.Go(func() { trigger(s) })
	select {
	case <-s.returned:
	case <-time.After(20 * time.Second):
		require.False(t, s.armed.Load(), "the callback was not called")
		t.Fatalf("the method did not return:\n%s", strings.Join(bubbleGoroutines(), "\n\n"))
	}
}

// check verifies that the node still works after a call of method, unless that method shut it down,
// and that all goroutines exit at Shutdown.
func (s *callbackFixture) check(t *testing.T, method string) {
	t.Helper()
	if method != "Shutdown" && method != "Close" {
		late := s.addFakePeer("late", nil)
		late.announceTo(s.node)
		require.NoError(t, s.node.SendReliable(s.other.LocalNode(), []byte("x")))
	}
	require.LessOrEqual(t, measureDuration(func() { require.NoError(t, s.node.Shutdown()) }), callbackGraceTimeout)
	require.NoError(t, s.other.Shutdown())
	time.Sleep(time.Second)
	require.Zero(t, measureDuration(func() {
		s.calls.Wait()
		s.node.tasks.wait(callbackGraceTimeout)
		s.other.tasks.wait(callbackGraceTimeout)
	}),
		"all goroutines should have exited")
}

// User broadcasts.

// gossipApp is a Delegate that broadcasts strings. It takes them from queue if that is set, and
// otherwise from outbox by calling next.
type gossipApp struct {
	hookDelegate
	queue        *TransmitLimitedQueue
	next         func(own []string, limit int) (msgs [][]byte, rest []string)
	rebroadcasts bool

	mu         sync.Mutex
	outbox     []string
	receivedAt map[string]time.Time
	numNew     int
}

func (g *gossipApp) broadcast(text string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.outbox = append(g.outbox, text)
	if g.queue != nil {
		g.queue.QueueBroadcast(&uniqueBroadcast{plainBroadcast{msg: []byte(text)}})
	}
}

// NotifyMsg treats a text as new if it has not been received in the last two seconds.
func (g *gossipApp) NotifyMsg(msg []byte) {
	g.mu.Lock()
	text, now := string(msg), time.Now()
	isNew := now.Sub(g.receivedAt[text]) > 2*time.Second
	g.receivedAt[text] = now
	if isNew {
		g.numNew++
	}
	g.mu.Unlock()
	if isNew && g.rebroadcasts {
		g.broadcast(text)
	}
}

func (g *gossipApp) GetBroadcasts(overhead, limit int) (msgs [][]byte) {
	if g.queue != nil {
		return g.queue.GetBroadcasts(overhead, limit)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	msgs, g.outbox = g.next(g.outbox, limit-overhead)
	return msgs
}

func (g *gossipApp) numReceived() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.numNew
}

// growGossipApps builds a cluster of n nodes, each with its own application from newApp.
func growGossipApps(
	c *testCluster, n int, newApp func() *gossipApp, changes ...func(*Config),
) (nodes []*Memberlist, apps []*gossipApp) {
	return c.grow(n, append(changes, func(cfg *Config) {
		g := newApp()
		g.receivedAt = make(map[string]time.Time)
		cfg.Delegate, apps = g, append(apps, g)
	})...), apps
}

func newQueueApp(n int) *gossipApp { return &gossipApp{queue: newTestQueue(n, 4)} }

// textSet is a set of strings that a cluster replicates with a Broadcaster. A node rebroadcasts a
// string only the first time that it receives it.
type textSet struct {
	Broadcaster
	mu    sync.Mutex
	items []string
}

func newTextSet() *textSet {
	s := new(textSet)
	s.Receive = func(msg []byte) (string, bool) { return string(msg), s.add(string(msg)) }
	s.State = func() []byte { return []byte(strings.Join(s.all(), " ")) }
	s.Merge = func(state []byte) {
		for text := range strings.FieldsSeq(string(state)) {
			s.add(text)
		}
	}
	return s
}

func (s *textSet) add(text string) (isNew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.items, text) {
		return false
	}
	s.items = append(s.items, text)
	return true
}

func (s *textSet) all() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.items)
}

// growTextSets builds a cluster of n nodes, each with its own textSet.
func growTextSets(c *testCluster, n int, changes ...func(*Config)) (nodes []*Memberlist, shared []*textSet) {
	share := func(cfg *Config) {
		s := newTextSet()
		cfg.Delegate, shared = s, append(shared, s)
	}
	return c.grow(n, append(changes, share)...), shared
}

// endlessBroadcastDelegate is a Delegate that always returns as many broadcasts of one size as fit.
type endlessBroadcastDelegate struct {
	hookDelegate
	size  int
	mu    sync.Mutex
	calls [][2]int // the arguments of each GetBroadcasts call
	sent  int
}

func (e *endlessBroadcastDelegate) GetBroadcasts(overhead, limit int) (msgs [][]byte) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.calls = append(e.calls, [2]int{overhead, limit})
	for used := 0; used+overhead+e.size <= limit; used += overhead + e.size {
		e.sent++
		msg := bytes.Repeat([]byte{byte(e.sent)}, e.size)
		msgs = append(msgs, msg)
	}
	return msgs
}

// plainBroadcast is a Broadcast that is neither named nor unique. It invalidates other plain
// broadcasts with the same non-empty topic.
type plainBroadcast struct {
	msg      []byte
	topic    string
	finished func()
}

func (b *plainBroadcast) Message() []byte { return b.msg }

func (b *plainBroadcast) Finished() {
	if b.finished != nil {
		b.finished()
	}
}

func (b *plainBroadcast) Invalidates(other Broadcast) bool {
	o, ok := other.(*plainBroadcast)
	return ok && b.topic != "" && b.topic == o.topic
}

type namedBroadcast struct {
	plainBroadcast
	name string
}

func (b *namedBroadcast) Name() string { return b.name }

func (b *namedBroadcast) Invalidates(Broadcast) bool { return true } // only for an empty name

type uniqueBroadcast struct{ plainBroadcast }

func (b *uniqueBroadcast) UniqueBroadcast() {}

func (b *uniqueBroadcast) Invalidates(Broadcast) bool { return true } // must not be called

func newTestQueue(nodes, mult int) *TransmitLimitedQueue {
	return &TransmitLimitedQueue{NumNodes: func() int { return nodes }, RetransmitMult: mult}
}
