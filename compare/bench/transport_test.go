package bench

// This file implements the in-memory transport that feeds the node under test.

import (
	"bytes"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist/compare/bench/lib"
)

// The addresses of the node under test and its peer.
var (
	selfIP   = net.IPv4(10, 255, 0, 1).To4()
	selfPort = 7946
	peerAddr = &net.UDPAddr{IP: net.IPv4(10, 255, 0, 2).To4(), Port: 7946}
)

// packetDepth is the capacity of the node's packet channel. A small buffer avoids a goroutine
// switch for every packet.
const packetDepth = 16

// memTransport is a transport without a network. The benchmark supplies the incoming packets and
// connections, and observes the outgoing ones.
type memTransport struct {
	packets chan *lib.Packet
	streams chan net.Conn

	dial   func() net.Conn // returns the connection for a dial; if nil, dials fail
	onSend func([]byte)    // called for each outgoing packet; may be nil

	sent     *counter     // the number of packets sent
	sentSize atomic.Int64 // the length of the last packet sent
}

func newMemTransport() *memTransport {
	return &memTransport{packets: make(chan *lib.Packet, packetDepth), streams: make(chan net.Conn), sent: newCounter()}
}

// newPacket returns a packet as a transport would deliver it. The node owns the buffer.
func newPacket(content []byte) *lib.Packet {
	return &lib.Packet{Buf: bytes.Clone(content), From: peerAddr, Timestamp: processStart}
}

// batch is a set of packets that is sent repeatedly. It reuses the buffers so that the benchmark
// itself creates no garbage. A real transport could not do that, and it is correct only if the node
// does not retain any part of a packet after handling it.
type batch struct {
	contents [][]byte
	memory   [][]byte
	packets  []*lib.Packet
}

func newBatch(contents [][]byte) *batch {
	b := &batch{contents: contents}
	for _, c := range contents {
		p := newPacket(c)
		b.memory = append(b.memory, p.Buf)
		b.packets = append(b.packets, p)
	}
	return b
}

// reset restores the packets and returns them. The node may have decrypted them in place.
func (b *batch) reset() []*lib.Packet {
	for i, p := range b.packets {
		copy(b.memory[i], b.contents[i])
		*p = lib.Packet{Buf: b.memory[i], From: peerAddr, Timestamp: processStart}
	}
	return b.packets
}

// processStart serves as every timestamp, so that the benchmark does not spend time reading the
// clock.
var processStart = time.Now()

func (t *memTransport) WriteTo(b []byte, _ string) (time.Time, error) {
	if t.onSend != nil {
		t.onSend(b)
	}
	t.sentSize.Store(int64(len(b)))
	t.sent.add()
	return processStart, nil
}

func (t *memTransport) WriteToAddress(b []byte, a lib.Address) (time.Time, error) {
	return t.WriteTo(b, a.Addr)
}

func (t *memTransport) DialTimeout(string, time.Duration) (net.Conn, error) {
	if t.dial == nil {
		return nil, errors.New("no peer to dial")
	}
	return t.dial(), nil
}

func (t *memTransport) DialAddressTimeout(a lib.Address, d time.Duration) (net.Conn, error) {
	return t.DialTimeout(a.Addr, d)
}

func (t *memTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return selfIP, selfPort, nil
}

func (t *memTransport) PacketCh() <-chan *lib.Packet { return t.packets }
func (t *memTransport) StreamCh() <-chan net.Conn    { return t.streams }
func (t *memTransport) Shutdown() error              { return nil }

// memConn is a connection whose peer has already written all its data, and discards what it
// receives.
type memConn struct {
	in     *bytes.Reader
	closed chan struct{} // closed by Close; may be nil
}

func (c *memConn) Read(p []byte) (int, error) { return c.in.Read(p) }

func (c *memConn) Write(p []byte) (int, error) { return len(p), nil }

func (c *memConn) Close() error {
	if c.closed != nil {
		close(c.closed)
		c.closed = nil
	}
	return nil
}

func (c *memConn) LocalAddr() net.Addr              { return &net.TCPAddr{IP: selfIP, Port: selfPort} }
func (c *memConn) RemoteAddr() net.Addr             { return &net.TCPAddr{IP: peerAddr.IP, Port: peerAddr.Port} }
func (c *memConn) SetDeadline(time.Time) error      { return nil }
func (c *memConn) SetReadDeadline(time.Time) error  { return nil }
func (c *memConn) SetWriteDeadline(time.Time) error { return nil }
