package bench

// This file sends floods to a node, and detects when the node has processed them.
//
// A flood is a batch of packets with membership messages, most of which have no visible effect. Two
// marker nodes reveal when all of them have been handled: one leaves before the batch and one after
// it. The batch is handled between their leave events whether the node handles messages in arrival
// order or, like hashicorp/memberlist, newest first, provided that it handles none while the batch
// is arriving. To ensure that, the markers join first, and the event delegate blocks the node in
// NotifyJoin until the whole batch has arrived.
//
// The markers leave rather than die, because this library holds a peer's dead message for a probe.

import (
	"bytes"
	"testing"

	"github.com/memberlist/memberlist/compare/bench/lib"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

// markerEvents is an event delegate that signals the markers' join and leave events.
type markerEvents struct {
	joins, leaves int
	joined        chan struct{} // signaled when both markers have joined and the node is blocked
	release       chan struct{}
	left          chan struct{} // signaled when both markers have left
}

func newMarkerEvents() *markerEvents {
	return &markerEvents{
		joined:  make(chan struct{}, 1),
		release: make(chan struct{}),
		left:    make(chan struct{}, 1),
	}
}

func isMarker(n *lib.Node) bool { return bytes.HasPrefix([]byte(n.Name), []byte("marker-")) }

func (e *markerEvents) NotifyJoin(n *lib.Node) {
	if !isMarker(n) {
		return
	}
	e.joins++
	if e.joins%2 == 0 {
		e.joined <- struct{}{}
		<-e.release
	}
}

func (e *markerEvents) NotifyLeave(n *lib.Node) {
	if !isMarker(n) {
		return
	}
	e.leaves++
	if e.leaves%2 == 0 {
		e.left <- struct{}{}
	}
}

func (e *markerEvents) NotifyUpdate(*lib.Node) {}

// flooder sends floods to a node.
type flooder struct {
	b           *testing.B
	n           *node
	incarnation uint32
	noop        []byte // a packet that has no effect
}

func newFlooder(b *testing.B, n *node) *flooder {
	return &flooder{b: b, n: n, incarnation: uint32(n.events.joins) + 1, noop: n.packet(wire.Ack(0))}
}

// flood is a batch of packets together with the marker packets that surround it.
type flood struct {
	markersAlive, firstMarkerLeave, lastMarkerLeave *lib.Packet
	packets                                         []*lib.Packet
	padding                                         []*lib.Packet
}

// prepare creates the marker packets around a batch. It is setup, not work of the node.
func (f *flooder) prepare(packets []*lib.Packet) flood {
	a := wire.Member{Name: "marker-a", Addr: []byte{10, 9, 0, 1}, Port: 7946, Incarnation: f.incarnation}
	b := wire.Member{Name: "marker-b", Addr: []byte{10, 9, 0, 2}, Port: 7946, Incarnation: f.incarnation}
	f.incarnation++
	fl := flood{
		markersAlive:     f.packet(wire.Compound([][]byte{wire.Alive(a), wire.Alive(b)})),
		firstMarkerLeave: f.packet(wire.Dead(a.Name, a.Incarnation, a.Name)),
		lastMarkerLeave:  f.packet(wire.Dead(b.Name, b.Incarnation, b.Name)),
		packets:          packets,
	}
	// Overfill the channel with no-op packets. Once the last one is in the channel, the node has
	// read every packet before them.
	for range packetDepth + 1 {
		fl.padding = append(fl.padding, newPacket(f.noop))
	}
	return fl
}

func (f *flooder) packet(msg []byte) *lib.Packet { return newPacket(f.n.packet(msg)) }

// run sends a flood and returns when the node has handled the last message.
func (f *flooder) run(fl flood) {
	in := f.n.transport.packets
	in <- fl.markersAlive
	await(f.b, f.n.events.joined, "the markers' join events")
	in <- fl.firstMarkerLeave
	for _, p := range fl.packets {
		in <- p
	}
	in <- fl.lastMarkerLeave
	for _, p := range fl.padding {
		in <- p
	}
	f.n.events.release <- struct{}{}
	await(f.b, f.n.events.left, "the markers' leave events")
}
