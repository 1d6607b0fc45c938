package memberlist

// This file holds the helpers that the tests of the package share: TestMain with its goroutine leak
// check, virtual time, clusters on a mock network (testCluster), recording delegates and loggers, a
// peer that the test controls (fakePeer), and a core with a manual clock (testCore).

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sean-/seed"
	"github.com/stretchr/testify/require"
)

// TestMain and the goroutine leak check.

// ownNetworkEnv is an environment variable. In a child process that has its own network namespace,
// it holds the name of the test to run there.
const ownNetworkEnv = "MEMBERLIST_TEST_NETWORK"

// TestMain fails the run if any goroutine of this package is still running at the end, because
// every goroutine must have an owner that waits for it.
func TestMain(m *testing.M) {
	seed.MustInit() // keeps this module in go.mod, since hashicorp/memberlist's go.mod has it too
	flag.Parse()
	// The first DNS lookup creates a channel, which must not belong to a bubble. Skip the lookup in
	// a network namespace: tests there have their own hosts file, and the resolver would cache the
	// current one.
	if os.Getenv(ownNetworkEnv) == "" {
		_, _ = net.LookupHost("localhost")
	}
	if flag.Lookup("test.bench").Value.String() == "" {
		debug.SetGCPercent(400) // the tests produce a lot of garbage but retain little
		if cores := strconv.Itoa(runtime.GOMAXPROCS(0)); flag.Lookup("test.parallel").Value.String() == cores {
			// Some tests wait for each other, so run more of them than there are CPUs.
			_ = flag.Set("test.parallel", strconv.Itoa(2*runtime.GOMAXPROCS(0)))
		}
	}
	code := m.Run()
	if leaked := leakedGoroutines(waitLimit); len(leaked) > 0 && code == 0 {
		fmt.Fprintf(os.Stderr, "%d goroutines were left behind:\n\n%s\n", len(leaked), strings.Join(leaked, "\n\n"))
		code = 1
	}
	os.Exit(code)
}

// leakedGoroutines returns the stacks of all goroutines, other than the caller, that are running or
// were started by code of this package. Some may be just about to exit, so it polls until none are
// left or timeout has elapsed.
func leakedGoroutines(timeout time.Duration) []string {
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for deadline := time.Now().Add(timeout); ; <-ticker.C {
		leaked := packageGoroutines(allStacks())
		if len(leaked) == 0 || time.Now().After(deadline) {
			return leaked
		}
	}
}

// allStacks returns the stacks of all goroutines, starting with the caller's.
func allStacks() string {
	for size := 1 << 20; ; size *= 4 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			return string(buf[:n])
		}
	}
}

// packageGoroutines returns the stacks that mention a function of this package. It skips the first
// stack, which is the caller's.
func packageGoroutines(stacks string) []string {
	const pkg = "github.com/memberlist/memberlist."
	_, others, _ := strings.Cut(stacks, "\n\n")
	var found []string
	for stack := range strings.SplitSeq(others, "\n\n") {
		if strings.Contains(stack, pkg) {
			found = append(found, strings.TrimSpace(stack))
		}
	}
	return found
}

// bubbleGoroutines returns the stacks of this package's goroutines in the caller's bubble, other
// than the caller.
func bubbleGoroutines() []string {
	stacks := allStacks()
	own, _, _ := strings.Cut(stacks, "\n")
	_, bubble, _ := strings.Cut(own, "synctest bubble ")
	bubble = "synctest bubble " + strings.TrimRight(bubble, "]:")
	var found []string
	for _, stack := range packageGoroutines(stacks) {
		head, _, _ := strings.Cut(stack, "\n")
		if strings.Contains(stack, "internal/synctest.Run(") {
			continue // this goroutine is outside the bubble and waits for it to end
		}
		if strings.Contains(head, bubble+"]") || strings.Contains(head, bubble+",") {
			found = append(found, stack)
		}
	}
	return found
}

// bubbleGoroutinesOf returns the stacks from bubbleGoroutines that are inside a method of the given
// receiver type.
func bubbleGoroutinesOf(receiver string) []string {
	return slices.DeleteFunc(bubbleGoroutines(), func(stack string) bool {
		return !strings.Contains(stack, "memberlist.("+receiver+")")
	})
}

func TestLeakCheckFindsRunningGoroutine(t *testing.T) {
	const origin = "created by github.com/memberlist/memberlist.TestLeakCheckFindsRunningGoroutine"
	stop := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		<-stop
	}()
	found := strings.Join(packageGoroutines(allStacks()), "\n\n")
	close(stop)
	<-ended
	if !strings.Contains(found, origin) {
		t.Fatalf("the leak check missed a running goroutine; it found:\n%s", found)
	}
}

// Virtual time.

// inBubble runs f in a synctest bubble, and thus in virtual time, in parallel with other tests.
func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	runBubble(t, f)
}

// runBubble is inBubble without t.Parallel. It is for tests that run several bubbles, and for tests
// that inspect process-wide state such as the heap, the global metrics or the log.
//
// A bubble's clock does not advance while a goroutine waits for a mutex, so a deadlock on a mutex
// would hang the test. A real-time watchdog turns that into a failure that prints all stacks.
func runBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	watchdog := time.AfterFunc(5*time.Minute, func() { panic(t.Name() + " hangs:\n" + allStacks()) })
	defer watchdog.Stop()
	synctest.Test(t, f)
}

// Nodes and clusters.

// mockLocalConfig returns the Local preset for a node on network, with logging turned off.
func mockLocalConfig(network *MockNetwork, name string) *Config {
	config := DefaultLocalConfig()
	config.Name, config.Transport, config.LogOutput = name, network.NewTransport(name), io.Discard
	return config
}

// startNode starts a node with the LAN preset on network, and shuts it down when the test ends.
func startNode(t *testing.T, network *MockNetwork, name string) *Memberlist {
	config := DefaultLANConfig()
	config.Name, config.Transport, config.LogOutput = name, network.NewTransport(name), io.Discard
	list, err := Create(config)
	require.NoError(t, err)
	t.Cleanup(func() { list.Shutdown() })
	return list
}

// loopbackConfig returns a configuration for real sockets on 127.0.0.1 and an ephemeral port, with
// logging turned off. Its TCP timeout is long enough for a busy machine.
func loopbackConfig(name string) *Config {
	cfg := DefaultLocalConfig()
	cfg.Name = name
	cfg.BindAddr, cfg.BindPort = "127.0.0.1", 0
	cfg.LogOutput = io.Discard
	cfg.TCPTimeout = waitLimit
	return cfg
}

// createOnLoopback creates a node and shuts it down when the test ends.
func createOnLoopback(t *testing.T, cfg *Config) *Memberlist {
	t.Helper()
	m, err := Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = m.Shutdown() })
	return m
}

// testCluster is a set of nodes on one mock network.
type testCluster struct {
	t          *testing.T
	network    *MockNetwork
	nodes      []*Memberlist
	seed       uint64 // seeds the network and the nodes
	numStarted atomic.Uint64
	nodesMu    sync.Mutex // guards appends to nodes, since some tests start nodes concurrently
}

var seedFlag = flag.Uint64("seed", 1, "random seed for nodes in virtual time, as printed by a failed test; 0 picks a new one")

// newTestCluster returns an empty cluster. If the test fails, it logs a command that reruns the
// test with the same random seed. Goroutines that wake at the same instant may still run in a
// different order.
func newTestCluster(t *testing.T) *testCluster {
	c := &testCluster{t: t, network: new(MockNetwork), seed: cmp.Or(*seedFlag, rand.Uint64N(1e9)+1)}
	c.network.Seed(c.seed)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("to reproduce: go test -run '^%s$' -cpu 1 . -seed %d", t.Name(), c.seed)
		}
	})
	return c
}

// config returns the LAN preset for a node on the cluster's network, with logging turned off.
func (c *testCluster) config(name string) *Config {
	cfg := DefaultLANConfig()
	cfg.Name = name
	cfg.Transport = c.network.NewTransport(name)
	cfg.LogOutput = io.Discard
	return cfg
}

// start creates a node without joining it to any other, and shuts it down when the test ends.
func (c *testCluster) start(cfg *Config) *Memberlist {
	c.t.Helper()
	m, err := create(cfg, rand.New(rand.NewPCG(c.seed, c.numStarted.Add(1))))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = m.Shutdown() })
	c.nodesMu.Lock()
	defer c.nodesMu.Unlock()
	c.nodes = append(c.nodes, m)
	return m
}

// addNode starts a node with the given name and configuration changes. It does not join the node.
func (c *testCluster) addNode(name string, changes ...func(*Config)) *Memberlist {
	c.t.Helper()
	cfg := c.config(name)
	for _, change := range changes {
		change(cfg)
	}
	return c.start(cfg)
}

// grow starts n nodes named n1, n2, …, joins them, and makes sure that every node knows every
// other. Gossip reaches all nodes only with high probability, so a node that still lacks members
// joins again, which forces a push/pull.
func (c *testCluster) grow(n int, changes ...func(*Config)) []*Memberlist {
	c.t.Helper()
	for i := range n {
		m := c.addNode(fmt.Sprintf("n%d", i+1), changes...)
		if i > 0 {
			joinNode(c.t, m, c.nodes[0])
		}
	}
	time.Sleep(5 * time.Second)
	for _, m := range c.nodes[1:] {
		if m.NumMembers() != n {
			joinNode(c.t, m, c.nodes[0])
		}
	}
	for _, m := range c.nodes {
		require.Equal(c.t, n, m.NumMembers())
	}
	return c.nodes
}

// joinNode joins m to another node and waits until that node knows m too. The wait is needed
// because the responder merges only after it has sent its response (W57).
func joinNode(t *testing.T, m, to *Memberlist) {
	t.Helper()
	joined, err := m.Join([]string{to.LocalNode().Address()})
	require.NoError(t, err)
	require.Equal(t, 1, joined)
	synctest.Wait()
}

// waitUntil polls cond in virtual time until it holds, and fails the test after limit. The polling
// interval is a thousandth of limit.
func waitUntil(t *testing.T, limit time.Duration, what string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !cond(); time.Sleep(limit / 1000) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v waiting until: %s", limit, what)
		}
	}
}

// measureDuration returns how long f takes in virtual time.
func measureDuration(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

// memberNames returns the sorted names of m's members.
func memberNames(m *Memberlist) []string {
	var names []string
	for _, n := range m.Members() {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	return names
}

// statusOf returns m's record of the named node, or nil if it has none.
func statusOf(m *Memberlist, name string) (s *NodeStatus) {
	m.engine.read(func(c *core, now instant) {
		if record := c.memberOrRecent(borrow(name)); record != nil {
			status := record.status(m.engine.wallEpoch(now))
			s = &status
		}
	})
	return s
}

// statusNode returns m's record of the named node, which must exist.
func statusNode(m *Memberlist, name string) *Node {
	s := statusOf(m, name)
	return &s.Node
}

// seesState reports whether m has the named node recorded in the given state.
func seesState(m *Memberlist, name string, state NodeStateType) bool {
	s := statusOf(m, name)
	return s != nil && s.Node.State == state
}

// incarnationOf returns the incarnation that m has recorded for the named node, or 0 if m does not
// know the node.
func incarnationOf(m *Memberlist, name string) uint32 {
	if s := statusOf(m, name); s != nil {
		return s.Incarnation
	}
	return 0
}

// Delegates and loggers.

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

// logBuffer is an io.Writer that collects text (as opposed to structured) log lines.
type logBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

// containing returns the lines that contain all of the given texts, with their timestamps removed.
func (l *logBuffer) containing(texts ...string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var found []string
	for line := range strings.Lines(l.buf.String()) {
		matches := true
		for _, text := range texts {
			matches = matches && strings.Contains(line, text)
		}
		if matches {
			_, line, _ = strings.Cut(line, "[")
			found = append(found, "["+strings.TrimSuffix(line, "\n"))
		}
	}
	return found
}

// slogRecorder is a slog.Handler that stores records. If hook is set, it is called with each
// record.
type slogRecorder struct {
	mu   sync.Mutex
	list []slog.Record
	hook func(slog.Record)
}

func (r *slogRecorder) Enabled(context.Context, slog.Level) bool { return true }

func (r *slogRecorder) WithAttrs([]slog.Attr) slog.Handler { return r }

func (r *slogRecorder) WithGroup(string) slog.Handler { return r }

func (r *slogRecorder) Handle(_ context.Context, record slog.Record) error {
	r.mu.Lock()
	r.list = append(r.list, record)
	r.mu.Unlock()
	if r.hook != nil {
		r.hook(record)
	}
	return nil
}

// find returns the level and attributes of the first record whose message or error contains text.
func (r *slogRecorder) find(text string) (slog.Level, map[string]any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, record := range r.list {
		attrs := recordAttrs(record)
		if strings.Contains(record.Message+"\n"+fmt.Sprint(attrs["err"]), text) {
			return record.Level, attrs
		}
	}
	return 0, nil
}

func recordAttrs(record slog.Record) map[string]any {
	attrs := map[string]any{}
	record.Attrs(func(a slog.Attr) bool {
		attrs[a.Key] = a.Value.Any()
		return true
	})
	return attrs
}

// messages returns the distinct messages of all records.
func (r *slogRecorder) messages() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var list []string
	for _, record := range r.list {
		if !slices.Contains(list, record.Message) {
			list = append(list, record.Message)
		}
	}
	return list
}

// A peer that the test controls.

// fakePeer is an endpoint on the mock network that does only what the test tells it to. It records
// the messages in the packets it receives. By default it does not accept streams, so a node that
// dials it blocks.
type fakePeer struct {
	t         *testing.T
	name      string
	transport *MockTransport
	framer    *framer

	mu        sync.Mutex
	messages  []receivedMessage
	onMessage func(receivedMessage) // if set, called for each message
}

// receivedMessage is one message that a fakePeer received.
type receivedMessage struct {
	kind        messageType
	body        []byte
	packetIndex int // index of the packet that carried the message
	packetSize  int // length of the packet in bytes
	at          time.Time
	raw         []byte // the packet as it was received
}

// addFakePeer adds a fakePeer that frames its messages as cfg specifies. A nil cfg means no
// encryption, label or compression.
func (c *testCluster) addFakePeer(name string, cfg *Config) *fakePeer {
	c.t.Helper()
	if cfg == nil {
		cfg = &Config{ProtocolVersion: 2}
	}
	p := &fakePeer{t: c.t, name: name, transport: c.network.NewTransport(name), framer: newFramer(cfg)}
	done := make(chan struct{})
	go p.listen(done)
	c.t.Cleanup(func() {
		close(done)
		_ = p.transport.Shutdown()
	})
	return p
}

func (p *fakePeer) listen(done <-chan struct{}) {
	reader := newPacketReader(p.framer)
	for number := 0; ; number++ {
		var packet *Packet
		select {
		case packet = <-p.transport.PacketCh():
		case <-done:
			return
		}
		raw := bytes.Clone(packet.Buf)
		msgs, err := reader.read(packet.Buf)
		if err != nil {
			continue
		}
		for _, msg := range msgs {
			p.record(receivedMessage{
				kind: msg.kind(), body: bytes.Clone(msg.body()), packetIndex: number,
				packetSize: len(raw), at: packet.Timestamp, raw: raw,
			})
		}
	}
}

func (p *fakePeer) record(h receivedMessage) {
	p.mu.Lock()
	p.messages = append(p.messages, h)
	hook := p.onMessage
	p.mu.Unlock()
	if hook != nil {
		hook(h)
	}
}

// setOnMessage sets a function that is called for each message received from now on.
func (p *fakePeer) setOnMessage(f func(receivedMessage)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.onMessage = f
}

// received returns the messages of the given type that have arrived so far.
func (p *fakePeer) received(kind messageType) []receivedMessage {
	p.mu.Lock()
	defer p.mu.Unlock()
	var found []receivedMessage
	for _, h := range p.messages {
		if h.kind == kind {
			found = append(found, h)
		}
	}
	return found
}

func (p *fakePeer) clearReceived() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.messages = nil
}

// send sends a message to a node, framed according to the peer's configuration.
func (p *fakePeer) send(to *Memberlist, msg []byte) {
	p.t.Helper()
	packet := p.framer.appendPacket(nil, msg, false)
	p.sendRaw(to, packet)
}

func (p *fakePeer) sendRaw(to *Memberlist, packet []byte) {
	p.t.Helper()
	_, err := p.transport.WriteToAddress(packet, to.LocalNode().FullAddress())
	require.NoError(p.t, err)
}

// alive returns an alive message about the peer itself.
func (p *fakePeer) alive(incarnation uint32) *alive {
	return &alive{
		Incarnation: incarnation, Node: borrow(p.name), Addr: net.IPv4(127, 0, 0, 1), Port: uint16(p.transport.port),
		Vsn: []byte{1, 5, 2, 0, 0, 0},
	}
}

// announceTo sends the peer's alive message to a node and waits until the node lists the peer as
// alive.
func (p *fakePeer) announceTo(to *Memberlist) {
	p.t.Helper()
	p.send(to, p.alive(1).appendTo(nil))
	waitUntil(p.t, time.Second, p.name+" is a member", func() bool { return seesState(to, p.name, StateAlive) })
}

// dial opens a stream to a node.
func (p *fakePeer) dial(to *Memberlist) net.Conn {
	p.t.Helper()
	conn, err := p.transport.DialAddressTimeout(to.LocalNode().FullAddress(), time.Second)
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// ackPings makes the peer ack every ping.
func (p *fakePeer) ackPings(to *Memberlist) {
	p.setOnMessage(func(h receivedMessage) {
		var in ping
		if h.kind != pingMsg {
			return
		}
		if err := in.decode(h.body); err != nil {
			return
		}
		reply := ack{SeqNo: in.SeqNo}
		_, _ = p.transport.WriteToAddress(p.framer.appendPacket(nil, reply.appendTo(nil), false), to.LocalNode().FullAddress())
	})
}

// encodePushPull returns a push/pull message that lists the given nodes.
func (p *fakePeer) encodePushPull(join bool, user []byte, nodes ...pushNodeState) []byte {
	list := make([]*pushNodeState, len(nodes))
	for i := range nodes {
		list[i] = &nodes[i]
	}
	return appendPushPull(nil, join, len(list), slices.Values(list), user)
}

// appendPushPull appends a push/pull message to dst: the header, the nodes and the user state.
// nodes must yield exactly count entries.
func appendPushPull(dst []byte, join bool, count int, nodes iter.Seq[*pushNodeState], userState []byte) []byte {
	header := pushPullHeader{Nodes: count, UserStateLen: len(userState), Join: join}
	dst = header.appendTo(dst)
	for n := range nodes {
		dst = n.appendTo(dst)
	}
	return append(dst, userState...)
}

// selfEntry returns the peer's own entry for a push/pull.
func (p *fakePeer) selfEntry() pushNodeState {
	a := p.alive(1)
	return pushNodeState{Name: a.Node, Addr: a.Addr, Port: a.Port, Incarnation: a.Incarnation, Vsn: a.Vsn}
}

// remoteState is the state that a fakePeer received in a push/pull.
type remoteState = stateExchange

// readReply reads the response on a stream that the peer opened.
func (p *fakePeer) readReply(conn net.Conn) (kind messageType, state remoteState, rejection string, err error) {
	_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
	r, kind, err := p.framer.openReply(conn)
	if err != nil {
		return 0, state, "", err
	}
	switch kind {
	case pushPullMsg:
		header, nodes, user, err := readPushPull(r)
		state.join, state.remote, state.userState = header.Join, nodes, user
		return kind, state, "", err
	case errorMsg:
		var e errorReply
		err = e.decodeFrom(r)
		return kind, state, e.Error.clone(), err
	}
	return kind, state, "", nil
}

// serveStreams makes the peer accept streams and handle each one with serve.
func (p *fakePeer) serveStreams(serve func(net.Conn)) {
	done := make(chan struct{})
	p.t.Cleanup(func() { close(done) })
	go func() {
		for {
			select {
			case conn := <-p.transport.StreamCh():
				go func() {
					defer conn.Close()
					serve(conn)
				}()
			case <-done:
				return
			}
		}
	}()
}

// servePushPulls makes the peer accept push/pulls and reply to each with the result of respond. The
// returned function lists the states received so far.
func (p *fakePeer) servePushPulls(respond func(remoteState) []byte) (received func() []remoteState) {
	var mu sync.Mutex
	var list []remoteState
	p.serveStreams(func(conn net.Conn) {
		r, kind, err := p.framer.openInbound(conn)
		if err != nil || kind != pushPullMsg {
			return
		}
		var s remoteState
		header, nodes, user, err := readPushPull(r)
		if err != nil {
			return
		}
		s.join, s.remote, s.userState = header.Join, nodes, user
		mu.Lock()
		list = append(list, s)
		mu.Unlock()
		_, _ = p.framer.writeStream(conn, respond(s), false)
	})
	return func() []remoteState {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(list)
	}
}

func udpAddr(n *Node) net.Addr { return &net.UDPAddr{IP: n.Addr, Port: int(n.Port)} }

var thorough = flag.Bool("thorough", false, "run random scenarios many times, to find rare failures")

// numRuns returns how many times a test runs a random scenario, or how many entries of a list it
// uses. The result is normally few. It is many with -thorough, which "make stress" sets, and while
// fuzzing, where it gives the fuzzer a larger seed corpus.
func numRuns(few, many int) int {
	if *thorough || flag.Lookup("test.fuzz").Value.String() != "" {
		return many
	}
	return few
}

// A core with a manual clock.

// testCore is a core whose clock the test advances. A new testCore is named "me", knows itself at
// incarnation 1, and has no queued broadcasts or pending effects.
type testCore struct {
	*core
	t   testing.TB
	now instant
}

// newTestCore returns a core with the LAN preset, the given changes and a fixed random seed. The
// core is not started, so it runs no periodic task unless the test calls start.
func newTestCore(t testing.TB, changes ...func(*Config)) *testCore {
	t.Helper()
	cfg := DefaultLANConfig()
	cfg.Name = "me"
	for _, change := range changes {
		change(cfg)
	}
	c := &testCore{core: newCore(cfg, rand.New(rand.NewPCG(1, 2))), t: t, now: instant(time.Hour)}
	c.announceSelf(c.now, addrOfTestNode(cfg.Name), 7946, nil, nil)
	c.discardOutput()
	return c
}

// noPushPull turns off the periodic push/pull.
func noPushPull(cfg *Config) { cfg.PushPullInterval = 0 }

// noPeriodicTasks turns off periodic probes, gossip and push/pull.
func noPeriodicTasks(cfg *Config) {
	cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 0
}

// noBackgroundWork is like noPeriodicTasks, but also turns off reconnecting and queue checks. It
// leaves probing enabled, at one probe per hour, because features such as digests depend on it.
func noBackgroundWork(cfg *Config) {
	noPeriodicTasks(cfg)
	cfg.ProbeInterval, cfg.ReconnectInterval, cfg.QueueCheckInterval = time.Hour, 0, 0
}

// noReconnect turns off reconnecting to dead nodes.
func noReconnect(cfg *Config) { cfg.ReconnectInterval = 0 }

// discardOutput drops all pending effects and queued broadcasts.
func (c *testCore) discardOutput() {
	c.fx.reset()
	c.updateQueue().Reset()
}

// updateQueue returns the queue of membership updates that are waiting to be gossiped.
func (c *core) updateQueue() *TransmitLimitedQueue { return c.gossip.queue }

// addrOfTestNode derives an IP address from a name, so that each node in these tests has its own.
func addrOfTestNode(name string) net.IP {
	h := uint32(2166136261)
	for _, b := range []byte(name) {
		h = (h ^ uint32(b)) * 16777619
	}
	return net.IP{10, byte(h >> 16), byte(h >> 8), byte(h)}
}

// testVersions returns the protocol versions that a node of this library announces.
func testVersions() []byte { return []byte{1, 5, 2, 0, 0, 0} }

// aliveOf returns an alive message for a test node, with the given changes applied.
func aliveOf(name string, incarnation uint32, changes ...func(*alive)) *alive {
	a := &alive{Incarnation: incarnation, Node: borrow(name), Addr: addrOfTestNode(name), Port: 7946, Vsn: testVersions()}
	for _, change := range changes {
		change(a)
	}
	return a
}

func withMeta(meta string) func(*alive) { return func(a *alive) { a.Meta = []byte(meta) } }

func withPort(port uint16) func(*alive) { return func(a *alive) { a.Port = port } }

func withPMax(pmax byte) func(*alive) { return func(a *alive) { a.Vsn = []byte{1, pmax, 2, 0, 0, 0} } }

// receiveAlive, receiveSuspect and receiveDead apply a message as if it had arrived from the
// network.
func (c *testCore) receiveAlive(name string, incarnation uint32, changes ...func(*alive)) {
	c.merger.handleAlive(c.now, aliveOf(name, incarnation, changes...))
}

func (c *testCore) receiveSuspect(name string, incarnation uint32, from string) {
	s := &suspect{Incarnation: incarnation, Node: borrow(name), From: borrow(from)}
	c.suspicions.handleSuspect(c.now, s)
}

func (c *testCore) receiveDead(name string, incarnation uint32, from string) {
	d := &dead{Incarnation: incarnation, Node: borrow(name), From: borrow(from)}
	c.suspicions.handleDead(c.now, d)
}

// addMembers adds the named nodes as alive at incarnation 1, and discards the resulting output.
func (c *testCore) addMembers(names ...string) {
	for _, name := range names {
		c.receiveAlive(name, 1)
	}
	c.discardOutput()
}

// nodeNames returns n names that consist of prefix and a three-digit number.
func nodeNames(prefix string, n int) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprintf("%s%03d", prefix, i)
	}
	return list
}

// advance moves the clock forward by d, and ticks the core at each deadline on the way.
func (c *testCore) advance(d time.Duration) {
	end := c.now.add(d)
	for next := c.nextDeadline(c.now); next <= end; next = c.nextDeadline(c.now) {
		c.now = max(c.now, next)
		c.tick(c.now)
		c.pinger.noteSent(0, c.now) // the transport accepts every packet immediately
	}
	c.now = end
}

// find returns the record of a member, or of a node that was a member until recently.
func (c *testCore) find(name string) *member { return c.memberOrRecent(borrow(name)) }

// view formats the record of a node as "state@incarnation", or returns "unknown" if there is none.
func (c *testCore) view(name string) string {
	m := c.find(name)
	if m == nil {
		return "unknown"
	}
	require.Equal(c.t, m.state() == StateSuspect, m.suspicion() != nil, "%s is %s", name, m.state())
	return fmt.Sprintf("%s@%d", m.state(), m.incarnation)
}

// views returns the view of each named node.
func (c *testCore) views(names ...string) []string {
	list := make([]string, len(names))
	for i, name := range names {
		list[i] = c.view(name)
	}
	return list
}

// takeEvents removes and returns the pending calls to the event and conflict delegates, as text.
func (c *testCore) takeEvents() []string {
	var list []string
	for _, e := range c.fx.events {
		switch e.kind {
		case eventJoin:
			list = append(list, "join "+e.Node.Name)
		case eventLeave:
			list = append(list, "leave "+e.Node.Name)
		case eventUpdate:
			list = append(list, "update "+e.Node.Name)
		case eventConflict:
			list = append(list, fmt.Sprintf("conflict %s %s / %s", e.Node.Name, e.Node.Address(), e.other.Address()))
		}
	}
	c.fx.events = nil
	return list
}

// takeBroadcasts removes and returns all queued broadcasts, as text and in queue order.
func (c *testCore) takeBroadcasts() []string {
	var list []string
	for _, msg := range c.updateQueue().GetBroadcasts(0, 1<<30) {
		list = append(list, describeMessage(c.t, msg))
	}
	c.updateQueue().Reset()
	return list
}

// takePackets removes and returns the packets to be sent, each formatted as "recipient: messages".
func (c *testCore) takePackets() []string {
	var list []string
	for _, p := range c.fx.packets {
		list = append(list, p.to.name+": "+describeMessage(c.t, p.msg))
	}
	c.fx.packets = nil
	return list
}

// takeLogs removes all pending log lines and returns the ones at the given level, other than
// membersChanged.
func (c *testCore) takeLogs(level logLevel) []string {
	var list []string
	for _, l := range c.fx.logs {
		if l.event.level == level && l.event != membersChanged {
			list = append(list, l.event.formatLine(l.values))
		}
	}
	c.fx.logs = nil
	return list
}

// describeMessage returns a readable form of an encoded message, without its sequence number.
func describeMessage(t testing.TB, msg []byte) string {
	t.Helper()
	body := msg[1:]
	var err error
	var text string
	switch messageType(msg[0]) {
	case aliveMsg:
		var a alive
		err = a.decode(body)
		text = fmt.Sprintf("alive %s@%d", a.Node, a.Incarnation)
	case suspectMsg:
		var s suspect
		err = s.decode(body)
		text = fmt.Sprintf("suspect %s@%d by %s", s.Node, s.Incarnation, s.From)
	case deadMsg:
		var d dead
		err = d.decode(body)
		text = fmt.Sprintf("dead %s@%d by %s", d.Node, d.Incarnation, d.From)
	case pingMsg:
		var p ping
		err = p.decode(body)
		text = "ping " + p.Node.clone()
	case indirectPingMsg:
		var p indirectPing
		err = p.decode(body)
		text = "indirect ping " + p.Node.clone()
		if p.Nack {
			text += " nack"
		}
	case ackMsg:
		text = "ack"
	case nackMsg:
		text = "nack"
	case compoundMsg:
		var descriptions []string
		for _, part := range compoundParts(msg) {
			descriptions = append(descriptions, describeMessage(t, part))
		}
		return strings.Join(descriptions, " + ")
	default:
		t.Fatalf("unexpected message type %d", msg[0])
	}
	require.NoError(t, err)
	return strings.Clone(text)
}

// requireLen fails the test unless list has n elements. Unlike require.Len, it prints only the
// beginning of a long list.
func requireLen(t require.TestingT, list any, n int, msgAndArgs ...any) {
	if h, ok := t.(interface{ Helper() }); ok {
		h.Helper()
	}
	if have := reflect.ValueOf(list).Len(); have != n {
		require.Fail(t, fmt.Sprintf("got %d elements, want %d: %.500s", have, n, fmt.Sprintf("%+v", list)), msgAndArgs...)
	}
}

// typeNameOf returns the unqualified type name of the handler of a timer or ping.
func typeNameOf(handler any) string {
	name := fmt.Sprintf("%T", handler)
	return name[strings.LastIndex(name, ".")+1:]
}

// sortedCopy returns a sorted copy of list.
func sortedCopy(list []string) []string {
	list = slices.Clone(list)
	slices.Sort(list)
	return list
}

// startProbeOf starts a probe round that targets the named member, and marks its ping as sent.
func (c *testCore) startProbeOf(name string) *pendingProbe {
	c.t.Helper()
	c.core.prober.startRoundWith(c.now, c.find(name))
	p := c.prober.round.probe
	require.Equal(c.t, name, p.node.Name)
	c.pinger.noteSent(p.seq, c.now)
	return p
}

// recordRoundTrip records an ack from the named member that arrives now, for a ping that was sent
// at the given time.
func (c *testCore) recordRoundTrip(name string, sent instant) {
	c.health.recordAck(c.now, c.find(name), sent, sent)
}

// receiveAck delivers the ack for a pending ping.
func (c *testCore) receiveAck(p interface{ seqNo() uint32 }) {
	c.handleAck(c.now, &ack{SeqNo: p.seqNo()}, c.now)
}

// receiveNack delivers a relay's nack for a pending probe.
func (c *testCore) receiveNack(p *pendingProbe) { c.prober.handleNack(c.now, &nack{SeqNo: p.seq}) }

// seqNo returns the sequence number of a pending ping of any kind.
func (p *pendingPing) seqNo() uint32 { return p.seq }

// findPendingPing returns the pending ping to the named node whose purpose has the type named kind,
// or nil if there is none.
func (c *testCore) findPendingPing(kind string, name string) *pendingPing {
	for _, p := range c.pinger.pending {
		if typeNameOf(p.purpose) == kind && p.node.Name == name {
			return p
		}
	}
	return nil
}

// advanceAndSend is like advance, but also drains the outgoing packets, as a transport that accepts
// each packet immediately would. If onPacket is not nil, it is called for each packet. The result
// lists the packets with the time elapsed since the call: "250ms x: ping x".
func (c *testCore) advanceAndSend(d time.Duration, onPacket func(p outPacket)) []string {
	var list []string
	began := c.now
	take := func() {
		for len(c.fx.packets) > 0 {
			packets := c.fx.packets
			c.fx.packets = nil
			for _, p := range packets {
				list = append(list, fmt.Sprintf("%v %s: %s", c.now.sub(began), p.to.name, describeMessage(c.t, p.msg)))
				c.pinger.noteSent(p.seq, c.now)
				if onPacket != nil {
					onPacket(p)
				}
			}
		}
	}
	take()
	end := c.now.add(d)
	for next := c.nextDeadline(c.now); next <= end; next = c.nextDeadline(c.now) {
		c.now = max(c.now, next)
		c.tick(c.now)
		take()
	}
	c.now = end
	return list
}

// respondExcept returns an onPacket function for advanceAndSend that makes every member except the
// named ones respond: with an ack to a ping, and with a nack to a ping-req.
func (c *testCore) respondExcept(unresponsive ...string) func(outPacket) {
	return func(p outPacket) {
		if slices.Contains(unresponsive, p.to.name) {
			return
		}
		if messageType(p.msg[0]) == indirectPingMsg {
			var in indirectPing
			err := in.decode(p.msg[1:])
			require.NoError(c.t, err)
			c.prober.handleNack(c.now, &nack{SeqNo: in.SeqNo})
			return
		}
		request := ping{SeqNo: p.seq}
		if messageType(p.msg[0]) == pingMsg { // p.seq is set only for the first ping of a probe
			require.NoError(c.t, request.decode(p.msg[1:]))
		}
		c.handleAck(c.now, &ack{SeqNo: request.SeqNo}, c.now)
	}
}

// tickLate handles the next deadline, but late by the given duration.
func (c *testCore) tickLate(late time.Duration) {
	c.t.Helper()
	require.Less(c.t, c.earliestDeadline(), never)
	c.now = max(c.now, c.earliestDeadline().add(late))
	c.tick(c.now)
}

// takePushPulls removes all requested streams and returns the partners of the push/pulls among
// them: a node's name, "anybody" if no partner was specified, or "seeds".
func (c *testCore) takePushPulls() []string {
	var list []string
	for _, s := range c.fx.streams {
		switch {
		case s.kind == streamPushPull, s.kind == streamReconnect:
			list = append(list, s.node.Name)
		case s.kind == streamPeriodicPushPull && s.partners == nil:
			list = append(list, "anybody")
		case s.kind == streamPeriodicPushPull:
			for _, n := range s.partners {
				list = append(list, n.Name)
			}
		case s.kind == streamSeeds:
			list = append(list, "seeds")
		}
	}
	c.fx.streams = nil
	return list
}

// takeTargets removes all packets to be sent, and returns the sorted recipients of the packets
// whose description equals text.
func (c *testCore) takeTargets(text string) []string {
	var list []string
	for _, p := range c.fx.packets {
		if describeMessage(c.t, p.msg) == text {
			list = append(list, p.to.name)
		}
	}
	c.fx.packets = nil
	slices.Sort(list)
	return list
}

// requireInFile fails the test unless file contains part. Unlike require.Contains, it does not
// print the whole file.
func requireInFile(t *testing.T, file []byte, part string) {
	t.Helper()
	require.True(t, strings.Contains(string(file), part), "the file does not contain:\n%s", part)
}
