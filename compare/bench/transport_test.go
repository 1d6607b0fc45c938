package bench

import (
	"bytes"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist/compare/bench/lib"
)

// The node under test and its peer.
var (
	selfIP   = net.IPv4(10, 255, 0, 1).To4()
	selfPort = 7946
	peerAddr = &net.UDPAddr{IP: net.IPv4(10, 255, 0, 2).To4(), Port: 7946}
)

// packetDepth is the length of the channel in front of the node. With a few packets, not each
// one causes a switch of goroutines.
const packetDepth = 16

// memTransport is a transport without a network. The benchmark provides the packets and
// connections, and gets those that the node sends.
type memTransport struct {
	packets chan *lib.Packet
	streams chan net.Conn

	dial   func() net.Conn // the connection that the node gets when it dials; nil if dials fail
	onSend func([]byte)    // called for each packet; may be nil

	sent     *counter     // packets
	sentSize atomic.Int64 // length of the last one
}

func newMemTransport() *memTransport {
	return &memTransport{packets: make(chan *lib.Packet, packetDepth), streams: make(chan net.Conn), sent: newCounter()}
}

// newPacket returns a packet as a transport would deliver it. The node owns its memory.
func newPacket(content []byte) *lib.Packet {
	return &lib.Packet{Buf: bytes.Clone(content), From: peerAddr, Timestamp: processStart}
}

// batch is a set of packets that are sent repeatedly. It reuses their memory, so that the
// benchmark itself creates no garbage. A real transport could not do this. It is correct only
// if the node keeps no part of a packet after it has handled it.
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

// reset restores the packets, since the node may have decrypted them in place.
func (b *batch) reset() []*lib.Packet {
	for i, p := range b.packets {
		copy(b.memory[i], b.contents[i])
		*p = lib.Packet{Buf: b.memory[i], From: peerAddr, Timestamp: processStart}
	}
	return b.packets
}

// processStart is used for all timestamps, so that the benchmark does not spend time on reading
// the clock.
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
		return nil, errors.New("nobody is there")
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

// memConn is a connection whose other end has already written everything, and reads all data.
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
