package memberlist

// This file tests a node's memory: a record is small, memory shrinks again after a flood, and
// memory that is handed to the application is never reused.

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"
)

// Measuring retained memory.

// census measures the memory that is reachable from a set of roots, broken down by the field that
// holds it. It records the capacity of slices and maps, in elements, and the number of objects of
// each type. Fields are found by reflection, so new fields are covered without being listed here.
type census struct {
	capacity map[string]int  // keyed by "type.field", or by "type" for object counts
	isBytes  map[string]bool // keys whose elements are bytes
	opaque   map[string]bool // fields that the census cannot inspect
	visited  map[visitKey]bool
	locked   []tryLocker
}

type tryLocker interface {
	sync.Locker
	TryLock() bool
}

type visitKey struct {
	addr unsafe.Pointer
	typ  reflect.Type
}

var thisPackage = reflect.TypeFor[Memberlist]().PkgPath()

// takeCensus measures what is reachable from roots, which must be pointers. It skips the
// configuration and everything behind exported interfaces, because those belong to the application.
//
// It holds every lock that it encounters until it is done, so that the race detector knows that the
// data it reads is not being written. None of those locks may be held by anyone else.
func takeCensus(roots ...any) *census {
	c := &census{
		capacity: make(map[string]int), isBytes: make(map[string]bool),
		opaque: make(map[string]bool), visited: make(map[visitKey]bool),
	}
	defer func() {
		for _, l := range c.locked {
			l.Unlock()
		}
	}()
	for _, root := range roots {
		c.countValue("", reflect.ValueOf(root))
	}
	return c
}

// lockMutexes acquires the locks that are fields of the struct v.
func (c *census) lockMutexes(v reflect.Value) {
	if !v.CanAddr() {
		return
	}
	for _, f := range v.Fields() {
		if f.Type().PkgPath() != "sync" {
			continue
		}
		l, ok := reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).Interface().(tryLocker)
		if !ok {
			continue
		}
		if !l.TryLock() {
			panic("census: " + v.Type().String() + " is locked")
		}
		c.locked = append(c.locked, l)
	}
}

// firstVisit reports whether the value of this type at addr has not been visited yet, and marks it
// as visited.
func (c *census) firstVisit(addr unsafe.Pointer, typ reflect.Type) bool {
	v := visitKey{addr, typ}
	seen := c.visited[v]
	c.visited[v] = true
	return !seen
}

func (c *census) countValue(field string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		c.countPointer(v)
	case reflect.Interface:
		if !isExportedInterface(v.Type()) && !v.IsNil() {
			c.countValue(field, v.Elem())
		}
	case reflect.Slice:
		c.countSlice(field, v)
	case reflect.Map:
		c.countMap(field, v)
	case reflect.Array:
		for i := range v.Len() {
			c.countValue(field, v.Index(i))
		}
	case reflect.Struct:
		c.countStruct(field, v)
	case reflect.UnsafePointer:
		c.opaque[field] = true
	}
}

func isExportedInterface(t reflect.Type) bool {
	return t.PkgPath() == thisPackage && t.Name() != "" && t.Name()[0] >= 'A' && t.Name()[0] <= 'Z'
}

func (c *census) countPointer(v reflect.Value) {
	typ := v.Type().Elem()
	if v.IsNil() || typ == reflect.TypeFor[Config]() || typ.Kind() == reflect.Struct && !isPackageType(typ) {
		return
	}
	if c.firstVisit(v.UnsafePointer(), typ) {
		c.capacity[baseTypeName(typ)]++
		c.countValue(baseTypeName(typ), v.Elem())
	}
}

// isPackageType reports whether t is declared in this package or is unnamed.
func isPackageType(t reflect.Type) bool { return t.PkgPath() == thisPackage || t.Name() == "" }

// baseTypeName returns the name of t without its type arguments.
func baseTypeName(t reflect.Type) string {
	name, _, _ := strings.Cut(t.Name(), "[")
	if name == "" {
		return t.String()
	}
	return name
}

func (c *census) countSlice(field string, v reflect.Value) {
	if v.Cap() == 0 || !c.firstVisit(v.UnsafePointer(), v.Type()) {
		return
	}
	c.capacity[field] += v.Cap()
	c.isBytes[field] = v.Type().Elem().Kind() == reflect.Uint8
	if c.isBytes[field] {
		return
	}
	for i := range v.Len() {
		c.countValue(field+"[]", v.Index(i))
	}
}

func (c *census) countMap(field string, v reflect.Value) {
	if v.IsNil() || !c.firstVisit(v.UnsafePointer(), v.Type()) {
		return
	}
	c.capacity[field] += mapCapacity(v)
	for entries := v.MapRange(); entries.Next(); {
		c.countValue(field, entries.Key())
		c.countValue(field, entries.Value())
	}
}

func (c *census) countStruct(field string, v reflect.Value) {
	typ := v.Type()
	switch {
	case strings.HasPrefix(typ.String(), "atomic.Pointer["):
		load := reflect.NewAt(typ, v.Addr().UnsafePointer()).MethodByName("Load")
		c.countValue(field, load.Call(nil)[0])
		return
	case typ == reflect.TypeFor[Config]():
		return
	case !isPackageType(typ):
		if strings.HasPrefix(typ.String(), "sync.Pool") || strings.HasPrefix(typ.String(), "sync.Map") {
			c.opaque[field] = true
		}
		return
	}
	if typ.Name() != "" {
		field = baseTypeName(typ)
	}
	c.lockMutexes(v)
	for i := range typ.NumField() {
		if f := v.Field(i); f.Kind() >= reflect.Array { // the smaller kinds are booleans and numbers
			c.countValue(field+"."+typ.Field(i).Name, f)
		}
	}
}

// mapCapacity returns the number of entries that a map has space for. No API exposes this, so it
// reads the runtime's data structures.
func mapCapacity(v reflect.Value) int {
	type table struct{ _, capacity uint16 }
	type header struct {
		_      uint64  // entries
		_      uintptr // seed
		tables unsafe.Pointer
		len    int
	}
	h := (*header)(v.UnsafePointer())
	if h.len == 0 {
		return v.Len()
	}
	capacity, seen := 0, make(map[*table]bool)
	for _, t := range unsafe.Slice((**table)(h.tables), h.len) {
		if !seen[t] {
			seen[t] = true
			capacity += int(t.capacity)
		}
	}
	return capacity
}

// The census sees the capacity of a map that has been emptied. If this test fails, the runtime's
// map layout has changed and mapCapacity must be updated.
func TestMemoryCensusMeasuresMapCapacity(t *testing.T) {
	type holder struct{ m map[int]string }
	h := &holder{make(map[int]string)}
	require.Zero(t, takeCensus(h).capacity["holder.m"])
	for i := range 10_000 {
		h.m[i] = ""
	}
	clear(h.m)
	capacity := takeCensus(h).capacity["holder.m"]
	require.Greater(t, capacity, 9_999)
	require.Less(t, capacity, 40_000)
}

// grownSince lists the fields that have grown significantly compared with before, that is, to more
// than four times their size plus a small allowance. allowed gives the capacity that is retained on
// purpose.
func (c *census) grownSince(before *census, allowed map[string]int) []string {
	var list []string
	for field, capacity := range c.capacity {
		limit := 4*before.capacity[field] + 256
		if c.isBytes[field] {
			limit = 4*before.capacity[field] + 256<<10
		}
		if capacity > max(limit, allowed[field]) {
			list = append(list, fmt.Sprintf("%s: %d, was %d", field, capacity, before.capacity[field]))
		}
	}
	slices.Sort(list)
	return list
}

// Floods.

// floodedNode is a node whose application blocks in its callbacks for as long as the flood lasts.
type floodedNode struct {
	t         *testing.T
	m         *Memberlist
	net       *scriptedNetwork
	handler   *packetHandler
	unblocked chan struct{} // closed to let the application continue
	work      sync.WaitGroup
}

func newFloodedNode(t *testing.T) *floodedNode {
	f := &floodedNode{t: t, net: newScriptedNetwork(), unblocked: make(chan struct{})}
	cfg := DefaultLANConfig()
	cfg.Name, cfg.LogOutput, cfg.TCPTimeout = "node", io.Discard, 2*time.Second
	cfg.ReconnectTimeout = 3 * time.Minute
	cfg.IndirectChecks = 1 // or each probe of a suspect scans the table for more relays
	cfg.Transport, cfg.Events = f.net, blockingEvents{f}
	cfg.Delegate = &hookDelegate{msg: func([]byte) { f.wait() }}
	cfg.Ping = &hookPingDelegate{complete: func(*Node, time.Duration, []byte) { f.wait() }}
	f.net.framer = newFramer(cfg)
	f.net.reader = newPacketReader(f.net.framer)
	m, err := Create(cfg)
	require.NoError(t, err)
	f.m, f.handler = m, newPacketHandler(m.inbound)
	f.receiveMessages(friendAddr, f.aliveAt("friend", friendAddr, 1), f.aliveAt("mute", muteAddr, 1))
	return f
}

// wait blocks a callback until the application is unblocked. It does not block while the node is
// being created.
func (f *floodedNode) wait() {
	if f.handler != nil {
		<-f.unblocked
	}
}

type blockingEvents struct{ f *floodedNode }

func (e blockingEvents) NotifyJoin(n *Node) {
	if n.Name != "node" {
		e.f.wait()
	}
}

func (e blockingEvents) NotifyLeave(*Node) { e.f.wait() }

func (e blockingEvents) NotifyUpdate(*Node) { e.f.wait() }

func (f *floodedNode) aliveAt(name string, ip net.IP, incarnation uint32) codecMessage {
	return &alive{
		Incarnation: incarnation, Node: borrow(name), Addr: ip, Port: scriptedPort,
		Meta: []byte("meta"), Vsn: testVersions(),
	}
}

// receiveMessages hands messages to the node, packing as many into each packet as a datagram holds.
func (f *floodedNode) receiveMessages(from net.IP, msgs ...codecMessage) {
	for chunk := range slices.Chunk(msgs, 200) {
		var parts [][]byte
		for _, msg := range chunk {
			parts = append(parts, msg.appendTo(nil))
		}
		f.receivePacket(from, appendCompound(nil, parts))
	}
}

func (f *floodedNode) receivePacket(from net.IP, msg []byte) {
	f.handler.handleBatch([]datagram{{buf: msg, from: addrPortOf(from, scriptedPort), receivedAt: time.Now()}})
	synctest.Wait()
}

// floodSize is the number of nodes in a flood, which is more than any structure retains on purpose.
// smallFloodSize is used for requests that each need a goroutine.
const (
	floodSize      = 1200
	smallFloodSize = 400
)

// receiveForEach hands the node one message for each node of the flood.
func (f *floodedNode) receiveForEach(message func(i int) codecMessage) {
	msgs := make([]codecMessage, floodSize)
	for i := range msgs {
		msgs[i] = message(i)
	}
	f.receiveMessages(friendAddr, msgs...)
}

func numberedName(i int) string { return fmt.Sprintf("member-%d", i) }

func numberedIP(i int) net.IP { return net.IP{127, 7, byte(i >> 8), byte(i)} }

// flood fills every data structure that retains anything.
func (f *floodedNode) flood() {
	f.receiveForEach(func(i int) codecMessage { return f.aliveAt(numberedName(i), numberedIP(i), 1) })
	// Moving every member starts address checks.
	f.receiveForEach(func(i int) codecMessage { return f.aliveAt(numberedName(i), numberedIP(i+1), 2) })
	f.receiveForEach(func(i int) codecMessage {
		return &suspect{Incarnation: 1, Node: borrow(numberedName(i)), From: borrow("friend")}
	})
	f.receiveForEach(func(i int) codecMessage {
		return &suspect{Incarnation: 1, Node: borrow(numberedName(i)), From: borrow("mute")}
	})
	f.receiveForEach(func(i int) codecMessage {
		return &suspect{Incarnation: 1, Node: borrow("stranger-" + numberedName(i)), From: borrow("friend")}
	})
	f.floodPackets()
	f.floodStreams()
	time.Sleep(time.Second)
	// Refute the suspicions.
	f.receiveForEach(func(i int) codecMessage { return f.aliveAt(numberedName(i), numberedIP(i), 3) })
	for incarnation := range uint32(3) {
		f.receiveForEach(func(i int) codecMessage {
			from := []string{"friend", "mute"}[i%2]
			if incarnation == 2 {
				from = numberedName(i) // members that are not dead by now leave
			}
			return &dead{Incarnation: 3 + incarnation, Node: borrow(numberedName(i)), From: borrow(from)}
		})
	}
	f.receiveForEach(func(i int) codecMessage { return f.aliveAt("late-"+numberedName(i), numberedIP(i), 1) })
	f.receiveForEach(func(i int) codecMessage {
		return &suspect{Incarnation: 1, Node: borrow("late-" + numberedName(i)), From: borrow("friend")}
	})
}

// floodPackets sends packets that request something from the node, each from a different address.
func (f *floodedNode) floodPackets() {
	for i := range smallFloodSize {
		f.receivePacket(numberedIP(i), (&ping{SeqNo: uint32(i), SourceNode: borrow(numberedName(i))}).appendTo(nil))
		f.receivePacket(numberedIP(i), (&indirectPing{
			SeqNo: uint32(i), Target: net.IP{127, 8, 8, 8}, Port: 1, Nack: true,
		}).appendTo(nil))
		f.receivePacket(numberedIP(i), append([]byte{byte(userMsg)}, bytes.Repeat([]byte("message"), 100)...))
		f.work.Go(func() { _, _ = f.m.Ping("nobody", &net.UDPAddr{IP: net.IP{127, 8, 8, 9}, Port: 1}) })
	}
	users := make([][]byte, maxPacketParts)
	for i := range users {
		users[i] = []byte{byte(userMsg), 1, 2, 3}
	}
	f.receivePacket(friendAddr, appendCompound(nil, users[:255]))
	f.receivePacket(friendAddr, bytes.Repeat([]byte{0xee}, maxDatagramLen))
}

// floodStreams opens streams that carry a large state, an incomplete message, or nothing at all.
func (f *floodedNode) floodStreams() {
	const largeState = 4 << 20
	state := (&pushPullHeader{Nodes: floodSize, UserStateLen: largeState}).appendTo(nil)
	for i := range floodSize {
		s := pushNodeState{
			Name: borrow("p" + numberedName(i)), Addr: numberedIP(i), Port: 2,
			Incarnation: 1, Vsn: testVersions(), State: StateDead,
		}
		state = s.appendTo(state)
	}
	f.receiveStream(numberedIP(1), append(state, make([]byte, largeState)...))
	for i := range smallFloodSize {
		f.receiveStream(numberedIP(i), nil)
	}
	for i := range 100 {
		f.receiveStream(numberedIP(7*i), (&pushPullHeader{Nodes: 1}).appendTo(nil))
	}
}

func (f *floodedNode) receiveStream(from net.IP, sent []byte) {
	ours, theirs := net.Pipe()
	f.net.streams <- remoteAddrConn{theirs, from}
	f.work.Go(func() {
		defer ours.Close()
		f.work.Go(func() { _, _ = io.Copy(io.Discard, ours) })
		_, _ = ours.Write(sent)
		time.Sleep(time.Minute)
	})
}

// Once a flood is over and its nodes have been forgotten, a node is as small as it was before. No
// data structure keeps its peak capacity.
//
// The test runs serially, because it needs much CPU time with the race detector. In parallel with
// the other tests on a busy machine, it can exceed the time limit of runBubble.
func TestMemoryShrinksAfterFlood(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		f := newFloodedNode(t)
		time.Sleep(time.Minute)
		synctest.Wait()
		before := takeCensus(f.m, f.handler)
		f.flood()
		during := takeCensus(f.m, f.handler)
		for _, field := range []string{
			"member", "detectorState", "nameIndex.members", "timers.list", "queueItem", "notifier.mu.queue",
			"tombstoneSet.byName",
		} {
			require.Greater(t, during.capacity[field], 3*before.capacity[field], field)
		}
		close(f.unblocked)
		f.work.Wait()
		time.Sleep(5 * time.Minute)
		synctest.Wait()
		after := takeCensus(f.m, f.handler)
		require.NoError(t, f.m.Shutdown())
		close(f.net.done)
		require.Empty(t, after.grownSince(before, retainedCapacity(before)))
		require.ElementsMatch(t, opaqueFields, slices.Collect(maps.Keys(after.opaque)))
	})
}

// retainedCapacity returns the capacity that the node deliberately keeps for reuse.
func retainedCapacity(before *census) map[string]int {
	queues := maxRetainedBatch * before.capacity["lane"]
	return map[string]int{
		"packetHandler.items":        maxRetainedMessages,
		"packetHandler.pings":        maxRetainedMessages,
		"packetHandler.userMessages": maxRetainedMessages,
		"packetReader.msgs":          maxRetainedMessages,
		"timers.list":                minTimersToSweep,
		"lane.mu.queue":              queues,
		"sendQueue.writers":          2 * minShrinkSize * int(numPriorities), // one map per priority
		"journalBuffer.entries":      (maxFailureBytes + maxRoutineBytes) / int(unsafe.Sizeof(journalEntry{})),
	}
}

// opaqueFields lists the fields that the census cannot inspect. They are pools, which the garbage
// collector empties.
var opaqueFields = []string{
	"engine.effectsPool", "streamManager.exchangePool", "inbound.handlers",
	"outbound.pingCalls", "outbound.scratch", "userDelivery.lists",
}

// Memory that is handed to the application.

// retainer acts as an application that keeps everything it is given through the transport, the log
// handler, the delegates and errors. Its check method compares each value with a copy that was made
// on receipt.
type retainer struct {
	mu     sync.Mutex
	values []retainedValue
}

// retainedValue is one value that a retainer has kept.
type retainedValue struct {
	what     string
	current  func() string // returns the value as it is now
	original string
}

func (k *retainer) keepString(what, s string) { k.keep(what, func() string { return s }) }

func (k *retainer) keepBytes(what string, b []byte) { k.keep(what, func() string { return string(b) }) }

func (k *retainer) keep(what string, current func() string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.values = append(k.values, retainedValue{what, current, strings.Clone(current())})
}

func (k *retainer) keepNode(what string, n *Node) {
	k.keepString(what+": name", n.Name)
	k.keepBytes(what+": address", n.Addr)
	k.keepBytes(what+": meta", n.Meta)
}

// keepError retains err and returns it.
func (k *retainer) keepError(what string, err error) error {
	if err != nil {
		k.keep(what, err.Error)
	}
	return err
}

// check fails the test if any value has changed since it was received.
func (k *retainer) check(t *testing.T) {
	t.Helper()
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, value := range k.values {
		if current := value.current(); current != value.original { // cheaper than asserting
			require.Equal(t, value.original, current, "%s has changed", value.what)
		}
	}
}

// count returns the number of retained values whose label starts with what.
func (k *retainer) count(what string) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	n := 0
	for _, value := range k.values {
		if strings.HasPrefix(value.what, what) {
			n++
		}
	}
	return n
}

// create creates a node on the configured transport, with the retainer as its application. The
// delegates in cfg are still called. The node overwrites any memory that it is going to reuse.
func (k *retainer) create(cfg *Config) (*Memberlist, error) {
	cfg.Transport = retainingTransport{cfg.Transport.(NodeAwareTransport), k}
	cfg.StructuredLogger = slog.New(retainingHandler{k})
	delegate := retainingDelegate{
		k: k, Delegate: cfg.Delegate, events: cfg.Events, ping: cfg.Ping, alive: cfg.Alive, merge: cfg.Merge,
	}
	cfg.Delegate, cfg.Events, cfg.Conflict, cfg.Merge = delegate, delegate, delegate, delegate
	if cfg.Alive != nil {
		cfg.Alive = delegate
	}
	if cfg.Ping != nil {
		cfg.Ping = delegate
	}
	return createPoisoned(cfg)
}

// createPoisoned is like Create, but the node overwrites its buffers before it reuses them.
func createPoisoned(cfg *Config) (*Memberlist, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if err := cfg.normalize(); err != nil {
		return nil, err
	}
	m, err := newMemberlist(cfg, newLogger(cfg), newRandom())
	if err != nil {
		return nil, err
	}
	poison := func(memory []byte) {
		for i := range memory {
			memory[i] = '!'
		}
	}
	m.outbound.framer.poison = poison
	return m, m.start()
}

type retainingTransport struct {
	NodeAwareTransport
	k *retainer
}

func (t retainingTransport) WriteToAddress(b []byte, addr Address) (time.Time, error) {
	t.k.keepBytes("packet", b)
	t.k.keepString("address of a packet", addr.Addr)
	t.k.keepString("name with the address of a packet", addr.Name)
	at, err := t.NodeAwareTransport.WriteToAddress(b, addr)
	return at, t.k.keepError("error of a packet", err)
}

func (t retainingTransport) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	t.k.keepString("address of a stream", addr.Addr)
	t.k.keepString("name with the address of a stream", addr.Name)
	return t.NodeAwareTransport.DialAddressTimeout(addr, timeout)
}

type retainingHandler struct{ k *retainer }

func (h retainingHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h retainingHandler) WithAttrs([]slog.Attr) slog.Handler { return h }

func (h retainingHandler) WithGroup(string) slog.Handler { return h }

func (h retainingHandler) Handle(_ context.Context, r slog.Record) error {
	h.k.keepString("log record", r.Message)
	r.Attrs(func(a slog.Attr) bool {
		h.k.keep("log attribute "+a.Key+" of "+r.Message, func() string { return fmt.Sprint(a.Value.Any()) })
		return true
	})
	return nil
}

type retainingDelegate struct {
	k *retainer
	Delegate
	events EventDelegate
	ping   PingDelegate
	alive  AliveDelegate
	merge  MergeDelegate
}

func (d retainingDelegate) NotifyMsg(msg []byte) {
	d.k.keepBytes("user message", msg)
	d.Delegate.NotifyMsg(msg)
}

func (d retainingDelegate) MergeRemoteState(state []byte, join bool) {
	d.k.keepBytes("user state", state)
	d.Delegate.MergeRemoteState(state, join)
}

func (d retainingDelegate) NotifyJoin(n *Node) {
	d.k.keepNode("join", n)
	d.events.NotifyJoin(n)
}

func (d retainingDelegate) NotifyLeave(n *Node) {
	d.k.keepNode("leave", n)
	d.events.NotifyLeave(n)
}

func (d retainingDelegate) NotifyUpdate(n *Node) {
	d.k.keepNode("update", n)
	d.events.NotifyUpdate(n)
}

func (d retainingDelegate) NotifyChange(c Change) {
	d.k.keepNode("change", c.Node)
	d.k.keepString("change: by", c.By)
	if reasons, ok := d.events.(EventReasonDelegate); ok {
		reasons.NotifyChange(c)
	}
}

func (d retainingDelegate) NotifyConflict(existing, other *Node) {
	d.k.keepNode("conflict", existing)
	d.k.keepNode("conflict", other)
}

func (d retainingDelegate) NotifyMerge(nodes []*Node) error {
	for _, n := range nodes {
		d.k.keepNode("merge", n)
	}
	if d.merge == nil {
		return nil
	}
	return d.k.keepError("refusal", d.merge.NotifyMerge(nodes))
}

func (d retainingDelegate) NotifyAlive(n *Node) error {
	d.k.keepNode("alive", n)
	return d.k.keepError("refusal", d.alive.NotifyAlive(n))
}

func (d retainingDelegate) AckPayload() []byte { return d.ping.AckPayload() }

func (d retainingDelegate) NotifyPingComplete(n *Node, rtt time.Duration, payload []byte) {
	d.k.keepNode("round trip", n)
	d.k.keepBytes("payload of a round trip", payload)
	d.ping.NotifyPingComplete(n, rtt, payload)
}

// startVariedNode starts node number i of a cluster whose nodes differ in the settings that need
// not match.
func (k *retainer) startVariedNode(c *testCluster, i int) (*Memberlist, *metaDelegate) {
	box := &metaDelegate{text: []byte("meta at first")}
	box.local = func(bool) []byte { return []byte("state of " + fmt.Sprint(i)) }
	var queue TransmitLimitedQueue
	queue.NumNodes, queue.RetransmitMult = func() int { return 5 }, 2
	box.broadcasts = queue.GetBroadcasts
	cfg := c.config(fmt.Sprintf("node-%d", i))
	cfg.Label, cfg.SecretKey = "label", bytes.Repeat([]byte{7}, 16)
	cfg.EnableCompression = i%2 == 0
	cfg.ProtocolVersion = uint8(2 + i%3)
	cfg.Delegate, cfg.Events = box, new(eventRecorder)
	cfg.Ping = &hookPingDelegate{payload: func() []byte { return []byte("payload of " + cfg.Name) }}
	if i%2 == 1 {
		cfg.Alive = aliveFunc(func(n *Node) error {
			if strings.HasPrefix(n.Name, "unwanted") {
				return fmt.Errorf("%s is unwanted", n.Name)
			}
			return nil
		})
	}
	m, err := k.create(cfg)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = m.Shutdown() })
	return m, box
}

// Transports, log handlers, delegates and callers may keep what they are given, because it never
// points into memory that the node reuses.
func TestMemoryGivenToApplicationIsNotReused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		k, c := new(retainer), newTestCluster(t)
		var nodes []*Memberlist
		for i := range 5 {
			m, box := k.startVariedNode(c, i)
			nodes = append(nodes, m)
			if i > 0 {
				joinNode(t, m, nodes[0])
			}
			box.set("meta thereafter")
			require.NoError(t, m.UpdateNode(time.Minute))
		}
		time.Sleep(time.Minute)
		k.sendUserMessages(nodes)
		k.sendBogusMessages(c, nodes)
		k.joinRejectingPeer(c, nodes[0])
		require.NoError(t, nodes[4].Shutdown())
		time.Sleep(time.Minute)
		require.NoError(t, nodes[3].Leave(time.Minute))
		time.Sleep(time.Second)
		for _, what := range []string{
			"packet", "name with the address of a packet", "name with the address of a stream", "user message", "user state",
			"join", "leave", "update", "change", "conflict", "merge", "alive", "refusal", "round trip", "payload",
			"log attribute node", "log attribute addr", "log attribute err", "log attribute from",
			"error of Join", "error of Ping",
		} {
			require.NotZero(t, k.count(what), what)
		}
		k.check(t)
	})
}

func (k *retainer) sendUserMessages(nodes []*Memberlist) {
	to := nodes[1].LocalNode()
	_ = nodes[0].SendBestEffort(to, []byte("best effort"))
	_ = nodes[0].SendReliable(to, bytes.Repeat([]byte("reliable"), 1000))
	_, err := nodes[0].Ping("stranger", udpAddr(to))
	k.keepError("error of Ping", err)
}

// sendBogusMessages makes a peer that has the key send false claims, and requests for nodes that do
// not exist.
func (k *retainer) sendBogusMessages(c *testCluster, nodes []*Memberlist) {
	p := c.addFakePeer("liar", nodes[0].config)
	p.ackPings(nodes[0])
	v := []byte{1, 5, 2, 0, 0, 0}
	for i, m := range nodes {
		next := nodes[(i+1)%len(nodes)].LocalNode()
		self := borrow(m.config.Name)
		for _, msg := range []codecMessage{
			p.alive(1),
			&alive{Incarnation: 1, Node: borrow("unwanted guest"), Addr: net.IP{127, 0, 0, 1}, Port: 1, Vsn: v},
			&alive{Incarnation: 1, Node: borrow("of no version"), Addr: net.IP{127, 0, 0, 1}, Port: 1},
			&alive{Incarnation: 9, Node: self, Addr: net.IP{127, 0, 0, 1}, Port: uint16(p.transport.port), Vsn: v},
			&alive{Incarnation: 9, Node: self, Addr: m.LocalNode().Addr, Port: m.LocalNode().Port, Meta: []byte("other"), Vsn: v},
			&suspect{Incarnation: 99, Node: self, From: borrow("an accuser")},
			&dead{Incarnation: 999, Node: self, From: borrow("another accuser")},
			&suspect{Incarnation: 1, Node: borrow(next.Name), From: borrow("liar")},
			&suspect{Incarnation: 9, Node: borrow("nobody known"), From: borrow("liar")},
			&ping{
				SeqNo: 1, Node: self,
				SourceAddr: net.IP{127, 0, 0, 1}, SourcePort: uint16(p.transport.port), SourceNode: borrow("liar"),
			},
			&ping{SeqNo: 1, Node: borrow("somebody else")},
			&indirectPing{
				SeqNo: 7, Target: next.Addr, Port: next.Port, Node: borrow(next.Name),
				SourceNode: borrow("liar"), Nack: true,
			},
			&indirectPing{
				SeqNo: 8, Target: net.IP{127, 0, 0, 9}, Port: 9, Node: borrow("nobody there"),
				SourceNode: borrow("liar"), Nack: true,
			},
		} {
			p.send(m, msg.appendTo(nil))
			time.Sleep(10 * time.Millisecond)
		}
		p.send(m, []byte{byte(aliveMsg), 1, 2, 3})
		p.sendRaw(m, []byte("not for anybody"))
	}
}

// joinRejectingPeer makes m join a peer that rejects it with a custom error text.
func (k *retainer) joinRejectingPeer(c *testCluster, m *Memberlist) {
	p := c.addFakePeer("refuser", m.config)
	p.serveStreams(func(conn net.Conn) {
		if r, _, err := p.framer.openInbound(conn); err == nil {
			_, _, _, _ = readPushPull(r)
			reply := errorReply{Error: borrow(rejectionPrefix + "go away")}
			_, _ = p.framer.writeStream(conn, reply.appendTo(nil), false)
		}
	})
	_, err := m.Join([]string{fmt.Sprintf("127.0.0.1:%d", p.transport.port)})
	k.keepError("error of Join", err)
}

// Every member that has been probed has ackStats, so they and the record must stay small.
func TestMemoryMemberRecordIsSmall(t *testing.T) {
	require.EqualValues(t, 16, unsafe.Sizeof(ackStats{}))
	require.LessOrEqual(t, unsafe.Sizeof(member{}), uintptr(48))
}

// A member that acks its probes does not need any memory besides its record.
func TestMemoryAckAllocatesNoDetectorState(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	c.startProbeOf("x")
	c.advanceAndSend(time.Millisecond, nil)
	c.receiveAck(c.prober.round.probe)
	m := c.find("x")
	require.Equal(t, time.Millisecond, srttOf(m))
	require.True(t, m.isVerified())
	require.Nil(t, m.detector)
}
