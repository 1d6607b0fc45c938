package memberlist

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
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// inBubble runs f in virtual time, beside other tests.
func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	bubble(t, f)
}

// bubble is inBubble for tests that have several bubbles, and for those that look at what all
// tests share, such as the heap, the global metrics and the log. The clock of a bubble stands
// still while somebody waits for a mutex, so a deadlock there would hang the test; the
// watchdog, in real time, makes it fail with all stacks.
func bubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	watchdog := time.AfterFunc(5*time.Minute, func() { panic(t.Name() + " hangs:\n" + allStacks()) })
	defer watchdog.Stop()
	synctest.Test(t, f)
}

// configFor returns the Local preset for a node on the network that does not log.
func configFor(network *MockNetwork, name string) *Config {
	config := DefaultLocalConfig()
	config.Name, config.Transport, config.LogOutput = name, network.NewTransport(name), io.Discard
	return config
}

// startNode starts a node with the LAN preset on the network, and shuts it down when the test ends.
func startNode(t *testing.T, network *MockNetwork, name string) *Memberlist {
	config := DefaultLANConfig()
	config.Name, config.Transport, config.LogOutput = name, network.NewTransport(name), io.Discard
	list, err := Create(config)
	require.NoError(t, err)
	t.Cleanup(func() { list.Shutdown() })
	return list
}

// mesh is a cluster on one mock network.
type mesh struct {
	t       *testing.T
	network *MockNetwork
	nodes   []*Memberlist
	seed    uint64 // of the random numbers of the nodes
	started atomic.Uint64
	adding  sync.Mutex // to nodes: some tests start them on several goroutines
}

var meshSeed = flag.Uint64("seed", 0, "the random numbers of nodes in virtual time, as a failed test names them; 0 for new ones")

// newMesh makes a cluster without nodes. If the test fails, it says how to play it again with the same random numbers.
// Goroutines that wake up at the same instant can still run in another order.
func newMesh(t *testing.T) *mesh {
	c := &mesh{t: t, network: new(MockNetwork), seed: cmp.Or(*meshSeed, rand.Uint64N(1e9)+1)}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("to play it again: go test -run '^%s$' -cpu 1 . -seed %d", t.Name(), c.seed)
		}
	})
	return c
}

// config is the LAN preset for a silent node on the mesh's network.
func (c *mesh) config(name string) *Config {
	cfg := DefaultLANConfig()
	cfg.Name = name
	cfg.Transport = c.network.NewTransport(name)
	cfg.LogOutput = io.Discard
	return cfg
}

// start makes a node, which is alone, and ends it with the test.
func (c *mesh) start(cfg *Config) *Memberlist {
	c.t.Helper()
	m, err := create(cfg, rand.New(rand.NewPCG(c.seed, c.started.Add(1))))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = m.Shutdown() })
	c.adding.Lock()
	defer c.adding.Unlock()
	c.nodes = append(c.nodes, m)
	return m
}

// node is a node of that name with some changes to its configuration.
func (c *mesh) node(name string, changes ...func(*Config)) *Memberlist {
	c.t.Helper()
	cfg := c.config(name)
	for _, change := range changes {
		change(cfg)
	}
	return c.start(cfg)
}

// grow makes n nodes n1, n2, …, joins them, and sees to it that all know all: gossip
// reaches everybody very probably, a full exchange surely.
func (c *mesh) grow(n int, changes ...func(*Config)) []*Memberlist {
	c.t.Helper()
	for i := range n {
		m := c.node(fmt.Sprintf("n%d", i+1), changes...)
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

// joinNode joins one node to another, and waits until that one knows it too: it
// merges after it has answered (W57).
func joinNode(t *testing.T, m, to *Memberlist) {
	t.Helper()
	joined, err := m.Join([]string{to.LocalNode().Address()})
	require.NoError(t, err)
	require.Equal(t, 1, joined)
	synctest.Wait()
}

// within waits in virtual time until a condition holds. It looks a thousand times.
func within(t *testing.T, limit time.Duration, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !holds(); time.Sleep(limit / 1000) {
		if time.Now().After(deadline) {
			t.Fatalf("not within %v: %s", limit, what)
		}
	}
}

// duration is how long f takes in virtual time.
func duration(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

// memberNames are the names of the members in order.
func memberNames(m *Memberlist) []string {
	var names []string
	for _, n := range m.Members() {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	return names
}

// statusOf is what a node knows about a name; nil if nothing.
func statusOf(m *Memberlist, name string) (s *NodeStatus) {
	m.engine.read(func(c *core, now instant) {
		if record := c.memberOrRecent(borrow(name)); record != nil {
			status := record.status(m.engine.wallEpoch(now))
			s = &status
		}
	})
	return s
}

// holdsFor reports whether a node holds the one of that name to be in a state.
func holdsFor(m *Memberlist, name string, state NodeStateType) bool {
	s := statusOf(m, name)
	return s != nil && s.Node.State == state
}

// incarnationOf is what a node has recorded for a name; 0 if it does not know it.
func incarnationOf(m *Memberlist, name string) uint32 {
	if s := statusOf(m, name); s != nil {
		return s.Incarnation
	}
	return 0
}

// trace records events as text: "join n2", "update n2 meta", "leave n2".
type trace struct {
	mu   sync.Mutex
	list []string
	hook func(kind string, n *Node) // called after recording, if set
}

func (r *trace) add(kind string, n *Node, text string) {
	r.mu.Lock()
	r.list = append(r.list, kind+" "+n.Name+text)
	r.mu.Unlock()
	if r.hook != nil {
		r.hook(kind, n)
	}
}

func (r *trace) NotifyJoin(n *Node) { r.add("join", n, "") }

func (r *trace) NotifyLeave(n *Node) { r.add("leave", n, "") }

func (r *trace) NotifyUpdate(n *Node) { r.add("update", n, " "+string(n.Meta)) }

// take returns what was recorded since the last call.
func (r *trace) take() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := r.list
	r.list = nil
	return list
}

// changeTrace records the reasons of changes too.
type changeTrace struct {
	trace
	changes []Change
}

func (r *changeTrace) NotifyChange(c Change) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changes = append(r.changes, c)
	r.list = append(r.list, fmt.Sprintf("%s %s>%s", c.Node.Name, c.From, c.To))
}

// about returns the changes of one node to a state.
func (r *changeTrace) about(name string, to NodeStateType) []Change {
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

// hooks is a Delegate made of functions; those that are nil do nothing.
type hooks struct {
	meta       func() []byte
	msg        func([]byte)
	broadcasts func(overhead, limit int) [][]byte
	local      func(join bool) []byte
	merge      func(state []byte, join bool)
}

func (h *hooks) NodeMeta(int) []byte {
	if h.meta == nil {
		return nil
	}
	return h.meta()
}

func (h *hooks) NotifyMsg(msg []byte) {
	if h.msg != nil {
		h.msg(msg)
	}
}

func (h *hooks) GetBroadcasts(overhead, limit int) [][]byte {
	if h.broadcasts == nil {
		return nil
	}
	return h.broadcasts(overhead, limit)
}

func (h *hooks) LocalState(join bool) []byte {
	if h.local == nil {
		return nil
	}
	return h.local(join)
}

func (h *hooks) MergeRemoteState(state []byte, join bool) {
	if h.merge != nil {
		h.merge(state, join)
	}
}

// inbox is a Delegate that keeps the user messages that arrive.
type inbox struct {
	hooks
	mu   sync.Mutex
	list []string
}

func (b *inbox) NotifyMsg(msg []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.list = append(b.list, string(msg))
}

func (b *inbox) all() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.list)
}

// metaBox is a Delegate whose meta can be changed.
type metaBox struct {
	hooks
	mu   sync.Mutex
	text []byte
}

func (b *metaBox) NodeMeta(int) []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text
}

func (b *metaBox) set(text string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text = []byte(text)
}

type aliveFunc func(*Node) error

func (f aliveFunc) NotifyAlive(n *Node) error { return f(n) }

type mergeFunc func([]*Node) error

func (f mergeFunc) NotifyMerge(nodes []*Node) error { return f(nodes) }

type conflictFunc func(existing, other *Node)

func (f conflictFunc) NotifyConflict(existing, other *Node) { f(existing, other) }

type selectFunc func([]*NodeState) ([]*NodeState, *NodeState)

func (f selectFunc) SelectNodes(c []*NodeState) ([]*NodeState, *NodeState) { return f(c) }

// pingHooks is a PingDelegate made of functions.
type pingHooks struct {
	payload  func() []byte
	complete func(n *Node, rtt time.Duration, payload []byte)
}

func (h *pingHooks) AckPayload() []byte {
	if h.payload == nil {
		return nil
	}
	return h.payload()
}

func (h *pingHooks) NotifyPingComplete(n *Node, rtt time.Duration, payload []byte) {
	if h.complete != nil {
		h.complete(n, rtt, payload)
	}
}

// logLines keeps classic log lines.
type logLines struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *logLines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

// with returns the lines, without their time, that contain all of the texts.
func (l *logLines) with(texts ...string) []string {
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

// recordTrace is a slog.Handler that keeps records, and calls hook, if set, with
// each.
type recordTrace struct {
	mu   sync.Mutex
	list []slog.Record
	hook func(slog.Record)
}

func (r *recordTrace) Enabled(context.Context, slog.Level) bool { return true }

func (r *recordTrace) WithAttrs([]slog.Attr) slog.Handler { return r }

func (r *recordTrace) WithGroup(string) slog.Handler { return r }

func (r *recordTrace) Handle(_ context.Context, record slog.Record) error {
	r.mu.Lock()
	r.list = append(r.list, record)
	r.mu.Unlock()
	if r.hook != nil {
		r.hook(record)
	}
	return nil
}

// find returns the level and the attributes of the first record with the text in
// its message or its error.
func (r *recordTrace) find(text string) (slog.Level, map[string]any) {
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

// messages returns the messages of all records, each once.
func (r *recordTrace) messages() []string {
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

// puppet is an endpoint of the network that does only what a test tells it to. It
// keeps the messages of the packets that it gets, and lets streams wait.
type puppet struct {
	t    *testing.T
	name string
	tr   *MockTransport
	wire *framer

	mu       sync.Mutex
	got      []heard
	onPacket func(heard) // called for each message, if set
}

// heard is one message that a puppet got.
type heard struct {
	kind   messageType
	body   []byte
	packet int // the number of the packet that it came in
	size   int // the length of that packet
	at     time.Time
	raw    []byte // the packet
}

// puppet adds an endpoint that speaks as the configuration says; nil is plain.
func (c *mesh) puppet(name string, cfg *Config) *puppet {
	c.t.Helper()
	if cfg == nil {
		cfg = &Config{ProtocolVersion: 2}
	}
	p := &puppet{t: c.t, name: name, tr: c.network.NewTransport(name), wire: newFramer(cfg)}
	done := make(chan struct{})
	go p.listen(done)
	c.t.Cleanup(func() {
		close(done)
		_ = p.tr.Shutdown()
	})
	return p
}

func (p *puppet) listen(done <-chan struct{}) {
	reader := newPacketReader(p.wire)
	for number := 0; ; number++ {
		var packet *Packet
		select {
		case packet = <-p.tr.PacketCh():
		case <-done:
			return
		}
		raw := bytes.Clone(packet.Buf)
		msgs, err := reader.read(packet.Buf)
		if err != nil {
			continue
		}
		for _, msg := range msgs {
			p.keep(heard{
				kind: msg.kind(), body: bytes.Clone(msg.body()), packet: number,
				size: len(raw), at: packet.Timestamp, raw: raw,
			})
		}
	}
}

func (p *puppet) keep(h heard) {
	p.mu.Lock()
	p.got = append(p.got, h)
	hook := p.onPacket
	p.mu.Unlock()
	if hook != nil {
		hook(h)
	}
}

// react sets what is done with each further message.
func (p *puppet) react(f func(heard)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.onPacket = f
}

// heard returns the messages of a kind that have come so far.
func (p *puppet) heard(kind messageType) []heard {
	p.mu.Lock()
	defer p.mu.Unlock()
	var found []heard
	for _, h := range p.got {
		if h.kind == kind {
			found = append(found, h)
		}
	}
	return found
}

func (p *puppet) forget() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.got = nil
}

// send sends a message to a node, dressed as the puppet's configuration says.
func (p *puppet) send(to *Memberlist, msg []byte) {
	p.t.Helper()
	packet := p.wire.appendPacket(nil, msg, false)
	p.sendRaw(to, packet)
}

func (p *puppet) sendRaw(to *Memberlist, packet []byte) {
	p.t.Helper()
	_, err := p.tr.WriteToAddress(packet, to.LocalNode().FullAddress())
	require.NoError(p.t, err)
}

// alive is a message that the puppet is a member.
func (p *puppet) alive(incarnation uint32) *alive {
	return &alive{
		Incarnation: incarnation, Node: borrow(p.name), Addr: net.IPv4(127, 0, 0, 1), Port: uint16(p.tr.port),
		Vsn: []byte{1, 5, 2, 0, 0, 0},
	}
}

// introduce makes the puppet a member of a node's table.
func (p *puppet) introduce(to *Memberlist) {
	p.t.Helper()
	p.send(to, p.alive(1).appendTo(nil))
	within(p.t, time.Second, p.name+" is a member", func() bool { return holdsFor(to, p.name, StateAlive) })
}

// dial opens a stream to a node.
func (p *puppet) dial(to *Memberlist) net.Conn {
	p.t.Helper()
	conn, err := p.tr.DialAddressTimeout(to.LocalNode().FullAddress(), time.Second)
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// answerPings makes the puppet ack every ping.
func (p *puppet) answerPings(to *Memberlist) {
	p.react(func(h heard) {
		var in ping
		if h.kind != pingMsg {
			return
		}
		if err := in.decode(h.body); err != nil {
			return
		}
		reply := ack{SeqNo: in.SeqNo}
		_, _ = p.tr.WriteToAddress(p.wire.appendPacket(nil, reply.appendTo(nil), false), to.LocalNode().FullAddress())
	})
}

// state is a push/pull of the puppet, which knows these nodes.
func (p *puppet) state(join bool, user []byte, nodes ...pushNodeState) []byte {
	list := make([]*pushNodeState, len(nodes))
	for i := range nodes {
		list[i] = &nodes[i]
	}
	return appendPushPull(nil, join, len(list), slices.Values(list), user)
}

// appendPushPull appends a push/pull: its header, the nodes, of which there must be
// as many as count says, and the user state.
func appendPushPull(dst []byte, join bool, count int, nodes iter.Seq[*pushNodeState], userState []byte) []byte {
	header := pushPullHeader{Nodes: count, UserStateLen: len(userState), Join: join}
	dst = header.appendTo(dst)
	for n := range nodes {
		dst = n.appendTo(dst)
	}
	return append(dst, userState...)
}

// self is the puppet's own entry in a push/pull.
func (p *puppet) self() pushNodeState {
	a := p.alive(1)
	return pushNodeState{Name: a.Node, Addr: a.Addr, Port: a.Port, Incarnation: a.Incarnation, Vsn: a.Vsn}
}

// remoteState is what a puppet has heard in an exchange.
type remoteState = stateExchange

// readReply reads the answer on a stream that the puppet opened.
func (p *puppet) readReply(conn net.Conn) (kind messageType, state remoteState, refusal string, err error) {
	_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
	r, kind, err := p.wire.openReply(conn)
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

// accept makes the puppet handle the streams that are opened to it.
func (p *puppet) accept(serve func(net.Conn)) {
	done := make(chan struct{})
	p.t.Cleanup(func() { close(done) })
	go func() {
		for {
			select {
			case conn := <-p.tr.StreamCh():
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

// acceptState makes the puppet read push/pulls, keep them, and answer each with
// what answer returns.
func (p *puppet) acceptState(answer func(remoteState) []byte) (received func() []remoteState) {
	var mu sync.Mutex
	var list []remoteState
	p.accept(func(conn net.Conn) {
		r, kind, err := p.wire.openInbound(conn)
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
		_, _ = p.wire.writeStream(conn, answer(s), false)
	})
	return func() []remoteState {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(list)
	}
}

func udpAddr(n *Node) net.Addr { return &net.UDPAddr{IP: n.Addr, Port: int(n.Port)} }

var thorough = flag.Bool("thorough", false, "play random scenarios many times, to find what is rare")

// runs is how often a test plays a random scenario, or how many of a list: a few usually,
// and many with -thorough, as "make stress" runs the tests, and for a fuzzer to begin with.
func runs(few, many int) int {
	if *thorough || flag.Lookup("test.fuzz").Value.String() != "" {
		return many
	}
	return few
}

// testCore is a core whose clock the test moves. It is called "me", knows
// itself with incarnation 1, and has nothing queued or left to be done.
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
	c.settle()
	return c
}

// quiet leaves a running node nothing to do of its own.
func quiet(cfg *Config) {
	cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval, cfg.ReconnectInterval = time.Hour, 0, 0, 0
	cfg.QueueCheckInterval = 0
}

// noReconnect turns off reconnecting to dead nodes.
func noReconnect(cfg *Config) { cfg.ReconnectInterval = 0 }

// settle forgets effects and broadcasts.
func (c *testCore) settle() {
	c.fx.reset()
	c.queued().Reset()
}

// queued is the queue of news.
func (c *core) queued() *TransmitLimitedQueue { return c.gossip.queue }

// addrOfTestNode is an address that only a node of that name has in these tests.
func addrOfTestNode(name string) net.IP {
	h := uint32(2166136261)
	for _, b := range []byte(name) {
		h = (h ^ uint32(b)) * 16777619
	}
	return net.IP{10, byte(h >> 16), byte(h >> 8), byte(h)}
}

// testVersions are what a node of this library announces.
func testVersions() []byte { return []byte{1, 5, 2, 0, 0, 0} }

// aliveOf is an alive message of a test node.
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

// hearAlive, hearSuspect and hearDead apply a message as it came from the
// network.
func (c *testCore) hearAlive(name string, incarnation uint32, changes ...func(*alive)) {
	c.merger.handleAlive(c.now, aliveOf(name, incarnation, changes...))
}

func (c *testCore) hearSuspect(name string, incarnation uint32, from string) {
	s := &suspect{Incarnation: incarnation, Node: borrow(name), From: borrow(from)}
	c.suspicions.handleSuspect(c.now, s)
}

func (c *testCore) hearDead(name string, incarnation uint32, from string) {
	d := &dead{Incarnation: incarnation, Node: borrow(name), From: borrow(from)}
	c.suspicions.handleDead(c.now, d)
}

// know makes the core know nodes that are alive with incarnation 1, and settles.
func (c *testCore) know(names ...string) {
	for _, name := range names {
		c.hearAlive(name, 1)
	}
	c.settle()
}

// nodeNames are n names with a common beginning.
func nodeNames(prefix string, n int) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprintf("%s%03d", prefix, i)
	}
	return list
}

// pass lets time go by, and does at the right moment what falls due.
func (c *testCore) pass(d time.Duration) {
	end := c.now.add(d)
	for next := c.nextDeadline(c.now); next <= end; next = c.nextDeadline(c.now) {
		c.now = max(c.now, next)
		c.tick(c.now)
		c.pinger.noteSent(0, c.now) // the transport takes what it gets
	}
	c.now = end
}

// find returns the record of a member, or of one that was a member a short time ago.
func (c *testCore) find(name string) *member { return c.memberOrRecent(borrow(name)) }

// view is the record of a node as "state@incarnation", "unknown" without one.
func (c *testCore) view(name string) string {
	m := c.find(name)
	if m == nil {
		return "unknown"
	}
	require.Equal(c.t, m.state() == StateSuspect, m.suspicion() != nil, "%s is %s", name, m.state())
	return fmt.Sprintf("%s@%d", m.state(), m.incarnation)
}

// views is the view of several nodes.
func (c *testCore) views(names ...string) []string {
	list := make([]string, len(names))
	for i, name := range names {
		list[i] = c.view(name)
	}
	return list
}

// events takes the calls to the event and conflict delegates.
func (c *testCore) events() []string {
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

// broadcasts takes everything that is queued, in the queue's order.
func (c *testCore) broadcasts() []string {
	var list []string
	for _, msg := range c.queued().GetBroadcasts(0, 1<<30) {
		list = append(list, inWords(c.t, msg))
	}
	c.queued().Reset()
	return list
}

// packets takes the packets to be sent: receiver and messages.
func (c *testCore) packets() []string {
	var list []string
	for _, p := range c.fx.packets {
		list = append(list, p.to.name+": "+inWords(c.t, p.msg))
	}
	c.fx.packets = nil
	return list
}

// logs takes the log lines that begin with the given tag and text.
func (c *testCore) logs(level logLevel) []string {
	var list []string
	for _, l := range c.fx.logs {
		if l.event.level == level && l.event != membersChanged {
			list = append(list, l.event.formatLine(l.values))
		}
	}
	c.fx.logs = nil
	return list
}

// inWords is an encoded message in words, with the sequence number left out.
func inWords(t testing.TB, msg []byte) string {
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
		var words []string
		for _, part := range parts(msg) {
			words = append(words, inWords(t, part))
		}
		return strings.Join(words, " + ")
	default:
		t.Fatalf("message of type %d", msg[0])
	}
	require.NoError(t, err)
	return strings.Clone(text)
}

// requireLen fails unless a list has n elements. Unlike require.Len it shows only the beginning of a long one.
func requireLen(t require.TestingT, list any, n int, about ...any) {
	if h, ok := t.(interface{ Helper() }); ok {
		h.Helper()
	}
	if have := reflect.ValueOf(list).Len(); have != n {
		require.Fail(t, fmt.Sprintf("%d elements instead of %d: %.500s", have, n, fmt.Sprintf("%+v", list)), about...)
	}
}

// kindOf is the name of the type that handles a timer or a ping.
func kindOf(handler any) string {
	name := fmt.Sprintf("%T", handler)
	return name[strings.LastIndex(name, ".")+1:]
}

// sortedCopy is a sorted copy.
func sortedCopy(list []string) []string {
	list = slices.Clone(list)
	slices.Sort(list)
	return list
}

// probe lets a probe round of a certain member begin, and its ping go out.
func (c *testCore) probe(name string) *pendingProbe {
	c.t.Helper()
	c.core.prober.startRoundWith(c.now, c.find(name))
	p := c.prober.round.probe
	require.Equal(c.t, name, p.node.Name)
	c.pinger.noteSent(p.seq, c.now)
	return p
}

// roundTrip is an answer of a member, now, to something sent at the given time.
func (c *testCore) roundTrip(name string, sent instant) {
	c.health.recordAck(c.now, c.find(name), sent, sent)
}

// answer is the ack for a ping.
func (c *testCore) answer(p interface{ number() uint32 }) {
	c.handleAck(c.now, &ack{SeqNo: p.number()}, c.now)
}

// refuse is a relay's nack for a ping.
func (c *testCore) refuse(p *pendingProbe) { c.prober.handleNack(c.now, &nack{SeqNo: p.seq}) }

// number is the sequence number of a ping of any kind.
func (p *pendingPing) number() uint32 { return p.seq }

// pendingFor is the ping of a kind whose answer is awaited; nil if there is none.
func (c *testCore) pendingFor(kind string, name string) *pendingPing {
	for _, p := range c.pinger.pending {
		if kindOf(p.purpose) == kind && p.node.Name == name {
			return p
		}
	}
	return nil
}

// live lets time go by like pass, on a transport that takes each packet at once.
// react, if not nil, is called for each packet. It returns what was sent, with
// the time since the call: "250ms x: ping x".
func (c *testCore) live(d time.Duration, react func(p outPacket)) []string {
	var list []string
	began := c.now
	take := func() {
		for len(c.fx.packets) > 0 {
			packets := c.fx.packets
			c.fx.packets = nil
			for _, p := range packets {
				list = append(list, fmt.Sprintf("%v %s: %s", c.now.sub(began), p.to.name, inWords(c.t, p.msg)))
				c.pinger.noteSent(p.seq, c.now)
				if react != nil {
					react(p)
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

// othersThan is a reaction for live: every member answers, and as a relay refuses, but
// for those that are named.
func (c *testCore) othersThan(silent ...string) func(outPacket) {
	return func(p outPacket) {
		if slices.Contains(silent, p.to.name) {
			return
		}
		if messageType(p.msg[0]) == indirectPingMsg {
			var in indirectPing
			err := in.decode(p.msg[1:])
			require.NoError(c.t, err)
			c.prober.handleNack(c.now, &nack{SeqNo: in.SeqNo})
			return
		}
		c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now)
	}
}

// wakeLate does what is due next, and does it late.
func (c *testCore) wakeLate(late time.Duration) {
	c.t.Helper()
	require.Less(c.t, c.earliestDeadline(), never)
	c.now = max(c.now, c.earliestDeadline().add(late))
	c.tick(c.now)
}

// syncs takes the full exchanges that the core wants: the names of the partners.
func (c *testCore) syncs() []string {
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

// targets are the receivers of the packets that contain a text, in order; all
// packets are taken.
func (c *testCore) targets(text string) []string {
	var list []string
	for _, p := range c.fx.packets {
		if inWords(c.t, p.msg) == text {
			list = append(list, p.to.name)
		}
	}
	c.fx.packets = nil
	slices.Sort(list)
	return list
}

// requireInFile fails unless the text of a file has a part. Unlike require.Contains it does not show the whole file.
func requireInFile(t *testing.T, file []byte, part string) {
	t.Helper()
	require.True(t, strings.Contains(string(file), part), "the file lacks:\n%s", part)
}
