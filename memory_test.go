package memberlist

import (
	"bytes"
	"fmt"
	"io"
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
	f.net.wire = newWire(cfg)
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
func (e slowEvents) NotifyLeave(*Node)  { e.f.wait() }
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
	f.handler.batch([]datagram{{buf: msg, from: addrPortOf(from, scriptedPort), at: time.Now()}})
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
	f.packet(friendAddr, bytes.Repeat([]byte{0xee}, longestDatagram))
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
			"goneNodes.byName",
		} {
			require.Greater(t, during.room[field], 3*before.room[field], field)
		}
		close(f.dam)
		f.work.Wait()
		time.Sleep(5 * time.Minute)
		synctest.Wait()
		after := takeCensus(f.m, f.handler)
		require.Empty(t, after.exceeds(before, keptOnPurpose(before)))
		require.Equal(t, opaqueFields, slices.Sorted(maps.Keys(after.opaque)))
		require.NoError(t, f.m.Shutdown())
		close(f.net.done)
	})
}

// keptOnPurpose is the room that is kept for the next time.
func keptOnPurpose(before *census) map[string]int {
	queues := keepBatch * before.room["lane"]
	return map[string]int{
		"packetHandler.items": keepItems, "packetHandler.pings": keepItems, "packetHandler.userMessages": keepItems,
		"packetReader.msgs": keepItems, "timers.list": minTimersToSweep,
		"lane.mu.queue": queues, "shelf.notes": (maxDeaths + maxOthers) / int(unsafe.Sizeof(journalNote{})),
	}
}

// opaqueFields are what the census cannot look into: pools, which the garbage collector
// empties.
var opaqueFields = []string{
	"engine.spare", "exchanges.spare", "inbound.handlers", "outbound.pingCalls", "outbound.scratch", "userDelivery.lists",
}
