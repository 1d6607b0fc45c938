package search

// This file implements the applications that replicate an lwwmap.

import (
	"fmt"
	"maps"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
)

// mapSharer stores each write in an lwwmap.
type mapSharer struct {
	*app
	data node.Map
}

// newMapSharer connects a map to a Broadcaster. Under v0.7.0, which lacks that type, it connects
// the map to a Delegate that does the same without Reconcile.
func newMapSharer(a *app) (sharer, node.Delegate) {
	m := &mapSharer{app: a}
	name := a.sim.nameOf(a.process.Number)
	library, isExtended := a.version.library().(node.ExtendedLibrary)
	if !isExtended {
		d := mapDelegate{m}
		m.data = ours.Library{}.NewMap(name, d.broadcast, m.recordChange)
		return m, d
	}
	var b node.Broadcaster
	m.data = library.NewMap(name, func(key string, msg []byte) error { return b.Broadcast(key, msg) }, m.recordChange)
	h := node.Handlers{Receive: m.receive, State: m.state, Merge: m.merge, Meta: func() []byte { return a.NodeMeta(0) }}
	if a.sim.setup.App == appReconcile {
		h.Reconcile = m.reconcile
	}
	b = library.NewBroadcaster(h)
	return m, b
}

func (m *mapSharer) share(w *write) {
	var err error
	if w.isDeletion {
		err = m.data.Delete(w.key)
	} else {
		err = m.data.Set(w.key, string(encode(tagWrite, w.id, w.size)))
	}
	if err != nil {
		panic(err) // no plan comes near the limits of the map and the queue
	}
}

// recordChange records the write that another node has sent for a key.
func (m *mapSharer) recordChange(key string) {
	const maxHead = 20
	value, isPresent := m.data.Get(key)
	tag, id := decode([]byte(value[:min(len(value), maxHead)]))
	s := m.sim
	s.mu.Lock()
	defer s.mu.Unlock()
	var w *write
	switch {
	case !isPresent:
		w = s.deletions[key]
	case tag == tagWrite:
		w = s.writeWithID(id)
	}
	if w != nil && m.stoppedAt == never && m.replica.held.add(w, s.Net.Now()) {
		w.numArrivals++
	}
}

// recordBroadcast records that a broadcast has changed a key. A relayed message is identical to the
// original, so only the first arrival of a write is known to come from its origin.
func (m *mapSharer) recordBroadcast(key string) {
	s := m.sim
	s.mu.Lock()
	defer s.mu.Unlock()
	if id := m.replica.held.latest(key); id >= 0 && s.writes[id].numArrivals == 1 && m.stoppedAt == never {
		m.recordDirect(s.writes[id], true)
	}
}

// wrongEntry describes an entry in which the map differs from the newest writes that it has
// applied. It returns an empty string if there is none.
func (m *mapSharer) wrongEntry() string {
	content := maps.Collect(m.data.All())
	s := m.sim
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range m.replica.held {
		w := s.writes[m.replica.held.latest(key)]
		value, isPresent := content[key]
		if isPresent == w.isDeletion || (isPresent && value != string(encode(tagWrite, w.id, w.size))) {
			return fmt.Sprintf("%s has %.20q instead of %s", m.process.Name, value, w)
		}
		delete(content, key)
	}
	for key := range content {
		return fmt.Sprintf("%s has the unknown key %q", m.process.Name, key)
	}
	return ""
}

func (m *mapSharer) save() []byte      { return m.data.State() }
func (m *mapSharer) load(state []byte) { m.data.Merge(state) }

func (m *mapSharer) reconcile(msg []byte) (reply []byte, unsent bool, err error) {
	m.beginCallback("Reconcile")
	return m.data.Reconcile(msg)
}

func (m *mapSharer) receive(msg []byte) (key string, isNew bool) {
	if m.receiveMessage(msg) {
		return "", false
	}
	key, isNew = m.data.Receive(msg)
	if isNew {
		m.recordBroadcast(key)
		m.work(m.sim.setup.NotifyMsgDelay)
	}
	return key, isNew
}

func (m *mapSharer) state() []byte {
	m.beginCallback("State")
	m.work(m.sim.setup.LocalStateDelay)
	return m.data.State()
}

func (m *mapSharer) merge(state []byte) {
	m.beginCallback("Merge")
	m.work(m.sim.setup.MergeDelay)
	m.data.Merge(state)
}

// mapDelegate is the Delegate of a map under v0.7.0. It lacks GetBroadcasts, so the node uses its
// TransmitLimitedQueue.
type mapDelegate struct{ *mapSharer }

// broadcast queues every message that fits in a packet, as a Broadcaster does.
func (d mapDelegate) broadcast(key string, msg []byte) error {
	d.sim.mu.Lock()
	n := d.node
	d.sim.mu.Unlock()
	if n != nil && len(msg) <= max(maxBroadcastSize, d.sim.setup.config.UDPBufferSize-packetOverhead) {
		n.QueueNamed(key, msg, nil)
	}
	return nil
}

func (d mapDelegate) NotifyMsg(msg []byte) {
	if key, isNew := d.receive(msg); isNew {
		d.broadcast(key, append([]byte(nil), msg...))
	}
}

func (d mapDelegate) LocalState(bool) []byte                { return d.state() }
func (d mapDelegate) MergeRemoteState(state []byte, _ bool) { d.merge(state) }

// packetOverhead is more than a packet needs in addition to a single broadcast.
const packetOverhead = 200
