package memberlist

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

// census is how much memory is reachable from something, by the field that holds it:
// the room of slices and maps, in elements, and the number of objects of each type. It
// finds fields by reflection, so a new one is looked at without being named here.
type census struct {
	room    map[string]int  // by "type.field", and "type" for objects
	bytes   map[string]bool // of these the elements are bytes
	opaque  map[string]bool // what cannot be looked into
	visited map[visit]bool
	locked  []tryLocker
}

type tryLocker interface {
	sync.Locker
	TryLock() bool
}

type visit struct {
	at unsafe.Pointer
	of reflect.Type
}

var thisPackage = reflect.TypeFor[Memberlist]().PkgPath()

// takeCensus counts what is reachable from the roots, which are pointers. It leaves out
// the configuration and what is behind exported interfaces: that is the program's. It
// takes each lock that it meets until it is done, so that the race detector knows that
// what it reads is not written meanwhile. Nobody may hold one of them.
func takeCensus(roots ...any) *census {
	c := &census{
		room: make(map[string]int), bytes: make(map[string]bool),
		opaque: make(map[string]bool), visited: make(map[visit]bool),
	}
	defer func() {
		for _, l := range c.locked {
			l.Unlock()
		}
	}()
	for _, root := range roots {
		c.value("", reflect.ValueOf(root))
	}
	return c
}

// lock takes the locks that a struct has beside what they guard.
func (c *census) lock(v reflect.Value) {
	if !v.CanAddr() {
		return
	}
	for i := range v.NumField() {
		f := v.Field(i)
		l, ok := reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).Interface().(tryLocker)
		if !ok || f.Type().PkgPath() != "sync" {
			continue
		}
		if !l.TryLock() {
			panic("census: " + v.Type().String() + " is locked")
		}
		c.locked = append(c.locked, l)
	}
}

// first reports whether something at an address is met for the first time.
func (c *census) first(at unsafe.Pointer, of reflect.Type) bool {
	v := visit{at, of}
	seen := c.visited[v]
	c.visited[v] = true
	return !seen
}

func (c *census) value(field string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		c.pointer(v)
	case reflect.Interface:
		if !isExportedInterface(v.Type()) && !v.IsNil() {
			c.value(field, v.Elem())
		}
	case reflect.Slice:
		c.slice(field, v)
	case reflect.Map:
		c.mapping(field, v)
	case reflect.Array:
		for i := range v.Len() {
			c.value(field, v.Index(i))
		}
	case reflect.Struct:
		c.structure(field, v)
	case reflect.UnsafePointer:
		c.opaque[field] = true
	}
}

func isExportedInterface(t reflect.Type) bool {
	return t.PkgPath() == thisPackage && t.Name() != "" && t.Name()[0] >= 'A' && t.Name()[0] <= 'Z'
}

func (c *census) pointer(v reflect.Value) {
	of := v.Type().Elem()
	if v.IsNil() || of == reflect.TypeFor[Config]() || of.Kind() == reflect.Struct && !isOurs(of) {
		return
	}
	if c.first(v.UnsafePointer(), of) {
		c.room[nameOf(of)]++
		c.value(nameOf(of), v.Elem())
	}
}

// isOurs reports whether a type is of this package, or has no name.
func isOurs(t reflect.Type) bool { return t.PkgPath() == thisPackage || t.Name() == "" }

// nameOf is the name of a type without its type parameters.
func nameOf(t reflect.Type) string {
	name, _, _ := strings.Cut(t.Name(), "[")
	if name == "" {
		return t.String()
	}
	return name
}

func (c *census) slice(field string, v reflect.Value) {
	if v.Cap() == 0 || !c.first(v.UnsafePointer(), v.Type()) {
		return
	}
	c.room[field] += v.Cap()
	c.bytes[field] = v.Type().Elem().Kind() == reflect.Uint8
	if c.bytes[field] {
		return
	}
	for i := range v.Len() {
		c.value(field+"[]", v.Index(i))
	}
}

func (c *census) mapping(field string, v reflect.Value) {
	if v.IsNil() || !c.first(v.UnsafePointer(), v.Type()) {
		return
	}
	c.room[field] += mapRoom(v)
	for entries := v.MapRange(); entries.Next(); {
		c.value(field, entries.Key())
		c.value(field, entries.Value())
	}
}

func (c *census) structure(field string, v reflect.Value) {
	of := v.Type()
	switch {
	case strings.HasPrefix(of.String(), "atomic.Pointer["):
		load := reflect.NewAt(of, v.Addr().UnsafePointer()).MethodByName("Load")
		c.value(field, load.Call(nil)[0])
		return
	case of == reflect.TypeFor[Config]():
		return
	case !isOurs(of):
		if strings.HasPrefix(of.String(), "sync.Pool") || strings.HasPrefix(of.String(), "sync.Map") {
			c.opaque[field] = true
		}
		return
	}
	if of.Name() != "" {
		field = nameOf(of)
	}
	c.lock(v)
	for i := range of.NumField() {
		c.value(field+"."+of.Field(i).Name, v.Field(i))
	}
}

// mapRoom is how many entries a map has room for. Nothing but its memory tells.
func mapRoom(v reflect.Value) int {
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
	room, seen := 0, make(map[*table]bool)
	for _, t := range unsafe.Slice((**table)(h.tables), h.len) {
		if !seen[t] {
			seen[t] = true
			room += int(t.capacity)
		}
	}
	return room
}

// The census sees the room of a map that is empty again. If it does not, the runtime lays
// maps out in another way, and mapRoom has to learn it.
func TestCensusSeesTheRoomOfMaps(t *testing.T) {
	type holder struct{ m map[int]string }
	h := &holder{make(map[int]string)}
	require.Zero(t, takeCensus(h).room["holder.m"])
	for i := range 10_000 {
		h.m[i] = ""
	}
	clear(h.m)
	room := takeCensus(h).room["holder.m"]
	require.Greater(t, room, 9_999)
	require.Less(t, room, 40_000)
}

// exceeds lists what has grown since before: more than a few times as large, and more
// than a little. allowed has what is kept on purpose.
func (c *census) exceeds(before *census, allowed map[string]int) []string {
	var list []string
	for field, room := range c.room {
		most := 4*before.room[field] + 256
		if c.bytes[field] {
			most = 4*before.room[field] + 256<<10
		}
		if room > max(most, allowed[field]) {
			list = append(list, fmt.Sprintf("%s: %d, and before %d", field, room, before.room[field]))
		}
	}
	slices.Sort(list)
	return list
}

// floodedNode is a node whose program does not come to anything while the flood lasts.
type floodedNode struct {
	t       *testing.T
	m       *Memberlist
	net     *scriptedNetwork
	handler *packetHandler
	dam     chan struct{} // closed when the program goes on
	work    sync.WaitGroup
}

func newFloodedNode(t *testing.T) *floodedNode {
	f := &floodedNode{t: t, net: newScriptedNetwork(), dam: make(chan struct{})}
	cfg := DefaultLANConfig()
	cfg.Name, cfg.LogOutput, cfg.TCPTimeout = "node", io.Discard, 2*time.Second
	cfg.ReconnectTimeout = 3 * time.Minute
	cfg.Transport, cfg.Events = f.net, slowEvents{f}
	cfg.Delegate, cfg.Ping = &hooks{msg: func([]byte) { f.wait() }}, &pingHooks{complete: func(*Node, time.Duration, []byte) { f.wait() }}
	f.net.wire = newFramer(cfg)
	f.net.reader = newPacketReader(f.net.wire)
	m, err := Create(cfg)
	require.NoError(t, err)
	f.m, f.handler = m, newPacketHandler(m.inbound)
	f.say(friendAddr, f.aliveAt("friend", friendAddr, 1), f.aliveAt("mute", muteAddr, 1))
	return f
}

// wait is what the program does. Before the flood it is let through.
func (f *floodedNode) wait() {
	if f.handler != nil {
		<-f.dam
	}
}

type slowEvents struct{ f *floodedNode }

func (e slowEvents) NotifyJoin(n *Node) {
	if n.Name != "node" {
		e.f.wait()
	}
}

func (e slowEvents) NotifyLeave(*Node) { e.f.wait() }

func (e slowEvents) NotifyUpdate(*Node) { e.f.wait() }

func (f *floodedNode) aliveAt(name string, ip net.IP, incarnation uint32) coded {
	return &alive{Incarnation: incarnation, Node: borrow(name), Addr: ip, Port: scriptedPort, Meta: []byte("meta"), Vsn: testVersions()}
}

// say gives the node messages, as many in a packet as a datagram holds.
func (f *floodedNode) say(from net.IP, msgs ...coded) {
	for some := range slices.Chunk(msgs, 200) {
		var parts [][]byte
		for _, msg := range some {
			parts = append(parts, msg.appendTo(nil))
		}
		f.packet(from, appendCompound(nil, parts))
	}
}

func (f *floodedNode) packet(from net.IP, msg []byte) {
	f.handler.handleBatch([]datagram{{buf: msg, from: addrPortOf(from, scriptedPort), receivedAt: time.Now()}})
	synctest.Wait()
}

// floodSize is how many nodes there are: more than anything keeps on purpose. Of what takes a
// goroutine there are fewer.
const (
	floodSize = 1200
	someFlood = 400
)

func (f *floodedNode) each(message func(i int) coded) {
	msgs := make([]coded, floodSize)
	for i := range msgs {
		msgs[i] = message(i)
	}
	f.say(friendAddr, msgs...)
}

func numbered(i int) string { return fmt.Sprintf("member-%d", i) }

func numberedIP(i int) net.IP { return net.IP{127, 7, byte(i >> 8), byte(i)} }

// flood fills whatever keeps anything.
func (f *floodedNode) flood() {
	f.each(func(i int) coded { return f.aliveAt(numbered(i), numberedIP(i), 1) })
	f.each(func(i int) coded { return f.aliveAt(numbered(i), numberedIP(i+1), 2) }) // address checks
	f.each(func(i int) coded {
		return &suspect{Incarnation: 1, Node: borrow(numbered(i)), From: borrow("friend")}
	})
	f.each(func(i int) coded {
		return &suspect{Incarnation: 1, Node: borrow(numbered(i)), From: borrow("mute")}
	})
	f.each(func(i int) coded {
		return &suspect{Incarnation: 1, Node: borrow("stranger-" + numbered(i)), From: borrow("friend")}
	})
	f.requests()
	f.streams()
	time.Sleep(time.Second)
	f.each(func(i int) coded { return f.aliveAt(numbered(i), numberedIP(i), 3) }) // half are refuted
	for incarnation := range uint32(3) {
		f.each(func(i int) coded {
			from := []string{"friend", "mute"}[i%2]
			if incarnation == 2 {
				from = numbered(i) // who is not dead by now leaves
			}
			return &dead{Incarnation: 3 + incarnation, Node: borrow(numbered(i)), From: borrow(from)}
		})
	}
	f.each(func(i int) coded { return f.aliveAt("late-"+numbered(i), numberedIP(i), 1) })
	f.each(func(i int) coded {
		return &suspect{Incarnation: 1, Node: borrow("late-" + numbered(i)), From: borrow("friend")}
	})
}

// requests are packets that ask for something, each from another address.
func (f *floodedNode) requests() {
	for i := range someFlood {
		f.packet(numberedIP(i), (&ping{SeqNo: uint32(i), SourceNode: borrow(numbered(i))}).appendTo(nil))
		f.packet(numberedIP(i), (&indirectPing{SeqNo: uint32(i), Target: net.IP{127, 8, 8, 8}, Port: 1, Nack: true}).appendTo(nil))
		f.packet(numberedIP(i), append([]byte{byte(userMsg)}, bytes.Repeat([]byte("message"), 100)...))
		f.work.Go(func() { _, _ = f.m.Ping("nobody", &net.UDPAddr{IP: net.IP{127, 8, 8, 9}, Port: 1}) })
	}
	users := make([][]byte, maxPacketParts)
	for i := range users {
		users[i] = []byte{byte(userMsg), 1, 2, 3}
	}
	f.packet(friendAddr, appendCompound(nil, users[:255]))
	f.packet(friendAddr, bytes.Repeat([]byte{0xee}, maxDatagramLen))
}

// streams are exchanges, messages and connections on which nothing comes.
func (f *floodedNode) streams() {
	const largeState = 4 << 20
	state := (&pushPullHeader{Nodes: floodSize, UserStateLen: largeState}).appendTo(nil)
	for i := range floodSize {
		s := pushNodeState{Name: borrow("p" + numbered(i)), Addr: numberedIP(i), Port: 2, Incarnation: 1, Vsn: testVersions(), State: StateDead}
		state = s.appendTo(state)
	}
	f.stream(numberedIP(1), append(state, make([]byte, largeState)...))
	for i := range someFlood {
		f.stream(numberedIP(i), nil)
	}
	for i := range 100 {
		f.stream(numberedIP(7*i), (&pushPullHeader{Nodes: 1}).appendTo(nil))
	}
}

func (f *floodedNode) stream(from net.IP, sent []byte) {
	ours, theirs := net.Pipe()
	f.net.streams <- farConn{theirs, from}
	f.work.Go(func() {
		defer ours.Close()
		f.work.Go(func() { _, _ = io.Copy(io.Discard, ours) })
		_, _ = ours.Write(sent)
		time.Sleep(time.Minute)
	})
}

// When a flood is over and those who came in it are forgotten, a node is as small as it
// was before: nothing keeps the room of the most that it ever had.
func TestNothingKeepsTheSizeOfAFlood(t *testing.T) {
	inBubble(t, func(t *testing.T) {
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
			require.Greater(t, during.room[field], 3*before.room[field], field)
		}
		close(f.dam)
		f.work.Wait()
		time.Sleep(5 * time.Minute)
		synctest.Wait()
		after := takeCensus(f.m, f.handler)
		require.Empty(t, after.exceeds(before, keptOnPurpose(before)))
		require.ElementsMatch(t, opaqueFields, slices.Collect(maps.Keys(after.opaque)))
		require.NoError(t, f.m.Shutdown())
		close(f.net.done)
	})
}

// keptOnPurpose is the room that is kept for the next time.
func keptOnPurpose(before *census) map[string]int {
	queues := maxRetainedBatch * before.room["lane"]
	return map[string]int{
		"packetHandler.items": maxRetainedMessages, "packetHandler.pings": maxRetainedMessages, "packetHandler.userMessages": maxRetainedMessages,
		"packetReader.msgs": maxRetainedMessages, "timers.list": minTimersToSweep,
		"lane.mu.queue": queues, "journalBuffer.entries": (maxFailureBytes + maxRoutineBytes) / int(unsafe.Sizeof(journalEntry{})),
	}
}

// opaqueFields are what the census cannot look into: pools, which the garbage collector
// empties.
var opaqueFields = []string{
	"engine.effectsPool", "streamManager.exchangePool", "inbound.handlers", "outbound.pingCalls", "outbound.scratch", "userDelivery.lists",
}

// retainer is a program that keeps whatever it is given: by a transport, a log handler,
// delegates and errors. check compares it with copies that were made at once.
type retainer struct {
	mu   sync.Mutex
	kept []keptText
}

type keptText struct {
	what string
	now  func() string // the text as it is now
	was  string
}

func (k *retainer) text(what, s string) { k.keep(what, func() string { return s }) }

func (k *retainer) bytes(what string, b []byte) { k.keep(what, func() string { return string(b) }) }

func (k *retainer) keep(what string, now func() string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.kept = append(k.kept, keptText{what, now, strings.Clone(now())})
}

func (k *retainer) node(what string, n *Node) {
	k.text(what+": name", n.Name)
	k.bytes(what+": address", n.Addr)
	k.bytes(what+": meta", n.Meta)
}

// error keeps an error, and returns it.
func (k *retainer) error(what string, err error) error {
	if err != nil {
		k.keep(what, err.Error)
	}
	return err
}

// check reports what has changed since it was given.
func (k *retainer) check(t *testing.T) {
	t.Helper()
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, text := range k.kept {
		if now := text.now(); now != text.was { // asserting costs more than comparing
			require.Equal(t, text.was, now, "%s has changed", text.what)
		}
	}
}

// about returns how often something was kept.
func (k *retainer) about(what string) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	n := 0
	for _, text := range k.kept {
		if strings.HasPrefix(text.what, what) {
			n++
		}
	}
	return n
}

// create makes a node whose program is the retainer, on the configured transport. What
// is configured besides is still told. Memory that the node uses again is overwritten.
func (k *retainer) create(cfg *Config) (*Memberlist, error) {
	cfg.Transport = retainingTransport{cfg.Transport.(NodeAwareTransport), k}
	cfg.StructuredLogger = slog.New(retainingHandler{k})
	eventSeq := retainingDelegate{k: k, Delegate: cfg.Delegate, events: cfg.Events, ping: cfg.Ping, alive: cfg.Alive, merge: cfg.Merge}
	cfg.Delegate, cfg.Events, cfg.Conflict, cfg.Merge = eventSeq, eventSeq, eventSeq, eventSeq
	if cfg.Alive != nil {
		cfg.Alive = eventSeq
	}
	if cfg.Ping != nil {
		cfg.Ping = eventSeq
	}
	return createPoisoned(cfg)
}

// createPoisoned is Create for a node that overwrites what it is going to use again.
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
	spoil := func(memory []byte) {
		for i := range memory {
			memory[i] = '!'
		}
	}
	m.outbound.framer.poison = spoil
	return m, m.start()
}

type retainingTransport struct {
	NodeAwareTransport
	k *retainer
}

func (t retainingTransport) WriteToAddress(b []byte, addr Address) (time.Time, error) {
	t.k.bytes("packet", b)
	t.k.text("address of a packet", addr.Addr)
	t.k.text("name with the address of a packet", addr.Name)
	at, err := t.NodeAwareTransport.WriteToAddress(b, addr)
	return at, t.k.error("error of a packet", err)
}

func (t retainingTransport) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	t.k.text("address of a stream", addr.Addr)
	t.k.text("name with the address of a stream", addr.Name)
	return t.NodeAwareTransport.DialAddressTimeout(addr, timeout)
}

type retainingHandler struct{ k *retainer }

func (h retainingHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h retainingHandler) WithAttrs([]slog.Attr) slog.Handler { return h }

func (h retainingHandler) WithGroup(string) slog.Handler { return h }

func (h retainingHandler) Handle(_ context.Context, r slog.Record) error {
	h.k.text("log record", r.Message)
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
	d.k.bytes("user message", msg)
	d.Delegate.NotifyMsg(msg)
}

func (d retainingDelegate) MergeRemoteState(state []byte, join bool) {
	d.k.bytes("user state", state)
	d.Delegate.MergeRemoteState(state, join)
}

func (d retainingDelegate) NotifyJoin(n *Node) {
	d.k.node("join", n)
	d.events.NotifyJoin(n)
}

func (d retainingDelegate) NotifyLeave(n *Node) {
	d.k.node("leave", n)
	d.events.NotifyLeave(n)
}

func (d retainingDelegate) NotifyUpdate(n *Node) {
	d.k.node("update", n)
	d.events.NotifyUpdate(n)
}

func (d retainingDelegate) NotifyChange(c Change) {
	d.k.node("change", c.Node)
	d.k.text("change: by", c.By)
	if reasons, ok := d.events.(EventReasonDelegate); ok {
		reasons.NotifyChange(c)
	}
}

func (d retainingDelegate) NotifyConflict(existing, other *Node) {
	d.k.node("conflict", existing)
	d.k.node("conflict", other)
}

func (d retainingDelegate) NotifyMerge(nodes []*Node) error {
	for _, n := range nodes {
		d.k.node("merge", n)
	}
	if d.merge == nil {
		return nil
	}
	return d.k.error("refusal", d.merge.NotifyMerge(nodes))
}

func (d retainingDelegate) NotifyAlive(n *Node) error {
	d.k.node("alive", n)
	return d.k.error("refusal", d.alive.NotifyAlive(n))
}

func (d retainingDelegate) AckPayload() []byte { return d.ping.AckPayload() }

func (d retainingDelegate) NotifyPingComplete(n *Node, rtt time.Duration, payload []byte) {
	d.k.node("round trip", n)
	d.k.bytes("payload of a round trip", payload)
	d.ping.NotifyPingComplete(n, rtt, payload)
}

// retaining makes node number i of a cluster whose nodes differ in what they may differ
// in.
func (k *retainer) retaining(c *mesh, i int) (*Memberlist, *metaBox) {
	box := &metaBox{text: []byte("meta at first")}
	box.local = func(bool) []byte { return []byte("state of " + fmt.Sprint(i)) }
	var queue TransmitLimitedQueue
	queue.NumNodes, queue.RetransmitMult = func() int { return 5 }, 2
	box.broadcasts = queue.GetBroadcasts
	cfg := c.config(fmt.Sprintf("node-%d", i))
	cfg.Label, cfg.SecretKey = "label", bytes.Repeat([]byte{7}, 16)
	cfg.EnableCompression = i%2 == 0
	cfg.ProtocolVersion = uint8(2 + i%3)
	cfg.Delegate, cfg.Events = box, new(trace)
	cfg.Ping = &pingHooks{payload: func() []byte { return []byte("payload of " + cfg.Name) }}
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

// Transports, log handlers, delegates and callers may keep what they get: it does not
// lie in memory that the node uses again.
func TestWhatProgramsAreGivenDoesNotChange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		k, c := new(retainer), newMesh(t)
		var nodes []*Memberlist
		for i := range 5 {
			m, box := k.retaining(c, i)
			nodes = append(nodes, m)
			if i > 0 {
				joinNode(t, m, nodes[0])
			}
			box.set("meta thereafter")
			require.NoError(t, m.UpdateNode(time.Minute))
		}
		time.Sleep(time.Minute)
		k.useMessages(nodes)
		k.talkNonsense(c, nodes)
		k.beRefused(c, nodes[0])
		require.NoError(t, nodes[4].Shutdown())
		time.Sleep(time.Minute)
		require.NoError(t, nodes[3].Leave(time.Minute))
		time.Sleep(time.Second)
		for _, what := range []string{
			"packet", "name with the address of a packet", "name with the address of a stream", "user message", "user state",
			"join", "leave", "update", "change", "conflict", "merge", "alive", "refusal", "round trip", "payload",
			"log attribute node", "log attribute addr", "log attribute err", "log attribute from", "error of Join", "error of Ping",
		} {
			require.NotZero(t, k.about(what), what)
		}
		k.check(t)
	})
}

func (k *retainer) useMessages(nodes []*Memberlist) {
	to := nodes[1].LocalNode()
	_ = nodes[0].SendBestEffort(to, []byte("best effort"))
	_ = nodes[0].SendReliable(to, bytes.Repeat([]byte("reliable"), 1000))
	_, err := nodes[0].Ping("stranger", udpAddr(to))
	k.error("error of Ping", err)
}

// talkNonsense lets somebody with the key say what is not so, and ask for what is not
// there.
func (k *retainer) talkNonsense(c *mesh, nodes []*Memberlist) {
	p := c.puppet("liar", nodes[0].config)
	p.answerPings(nodes[0])
	v := []byte{1, 5, 2, 0, 0, 0}
	for i, m := range nodes {
		next := nodes[(i+1)%len(nodes)].LocalNode()
		self := borrow(m.config.Name)
		for _, msg := range []coded{
			p.alive(1),
			&alive{Incarnation: 1, Node: borrow("unwanted guest"), Addr: net.IP{127, 0, 0, 1}, Port: 1, Vsn: v},
			&alive{Incarnation: 1, Node: borrow("of no version"), Addr: net.IP{127, 0, 0, 1}, Port: 1},
			&alive{Incarnation: 9, Node: self, Addr: net.IP{127, 0, 0, 1}, Port: uint16(p.tr.port), Vsn: v},
			&alive{Incarnation: 9, Node: self, Addr: m.LocalNode().Addr, Port: m.LocalNode().Port, Meta: []byte("other"), Vsn: v},
			&suspect{Incarnation: 99, Node: self, From: borrow("an accuser")},
			&dead{Incarnation: 999, Node: self, From: borrow("another accuser")},
			&suspect{Incarnation: 1, Node: borrow(next.Name), From: borrow("liar")},
			&suspect{Incarnation: 9, Node: borrow("nobody known"), From: borrow("liar")},
			&ping{SeqNo: 1, Node: self, SourceAddr: net.IP{127, 0, 0, 1}, SourcePort: uint16(p.tr.port), SourceNode: borrow("liar")},
			&ping{SeqNo: 1, Node: borrow("somebody else")},
			&indirectPing{SeqNo: 7, Target: next.Addr, Port: next.Port, Node: borrow(next.Name), SourceNode: borrow("liar"), Nack: true},
			&indirectPing{SeqNo: 8, Target: net.IP{127, 0, 0, 9}, Port: 9, Node: borrow("nobody there"), SourceNode: borrow("liar"), Nack: true},
		} {
			p.send(m, msg.appendTo(nil))
			time.Sleep(10 * time.Millisecond)
		}
		p.send(m, []byte{byte(aliveMsg), 1, 2, 3})
		p.sendRaw(m, []byte("not for anybody"))
	}
}

// beRefused joins somebody who refuses in words of its own.
func (k *retainer) beRefused(c *mesh, m *Memberlist) {
	p := c.puppet("refuser", m.config)
	p.accept(func(conn net.Conn) {
		if r, _, err := p.wire.openInbound(conn); err == nil {
			_, _, _, _ = readPushPull(r)
			reply := errorReply{Error: borrow(rejectionPrefix + "go away")}
			_, _ = p.wire.writeStream(conn, reply.appendTo(nil), false)
		}
	})
	_, err := m.Join([]string{fmt.Sprintf("127.0.0.1:%d", p.tr.port)})
	k.error("error of Join", err)
}
