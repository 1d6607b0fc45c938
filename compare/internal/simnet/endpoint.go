package simnet

import (
	"bytes"
	"hash/fnv"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"
)

// StallMode determines what happens when a stalled process sends.
type StallMode int

const (
	// StallBlocks blocks the sender just before it sends, until the stall ends, as in the
	// Lifeguard paper.
	StallBlocks StallMode = iota
	// StallQueues does not block the sender. Its packets leave when the stall ends.
	StallQueues
)

// Traffic counts what an endpoint has sent and lost.
type Traffic struct {
	Packets, PacketBytes int // passed to the network, whether they arrived or not
	Streams, StreamBytes int // streams opened, and bytes written to streams
	Overflow             int // packets dropped because the socket queue was full
}

func (t *Traffic) add(more Traffic) {
	t.Packets += more.Packets
	t.PacketBytes += more.PacketBytes
	t.Streams += more.Streams
	t.StreamBytes += more.StreamBytes
	t.Overflow += more.Overflow
}

// Endpoint is an address on the network, with a packet socket and a stream listener. Its faults
// are those of its host or process.
type Endpoint struct {
	net      *Network
	addr     netip.AddrPort
	text     string
	udp      *net.UDPAddr
	tcp      *net.TCPAddr
	position [2]float64

	// receive takes a packet and reports whether there was room for it. The network calls it
	// while it holds its mutex, so it must not block.
	receive       func(buf []byte, from net.Addr, at time.Time) bool
	accept        chan net.Conn
	done          chan struct{}                       // closed by Close
	beforeSend    func(to string) error               // may be nil
	rewriteSource func(netip.AddrPort) netip.AddrPort // may be nil
	oneWrite      bool

	// protected by net.mu
	closed          bool
	side            int
	streamsRefused  bool // no stream that it opens gets out
	lossIn, lossOut float64
	traffic         Traffic
	processor       *Processor // nil = its work takes no time
	unread          int        // packets that wait for the processor
	stalled         bool
	stallMode       StallMode
	stalledUntil    time.Duration
	stallEnd        *sync.Cond
	heldIn          []heldPacket
	heldOut         []heldPacket
	heldStreams     []net.Conn
}

// heldPacket is an incoming or outgoing packet that waits for the end of a stall.
type heldPacket struct {
	buf  []byte
	peer *Endpoint
}

// acceptBacklog is the maximum number of streams that wait to be accepted. Further ones get no
// answer.
const acceptBacklog = 128

func newEndpoint(n *Network, addr netip.AddrPort) *Endpoint {
	hash := fnv.New64a()
	ip := addr.Addr().As16()
	hash.Write(ip[:])
	place := rand.New(rand.NewPCG(hash.Sum64(), 0))
	return &Endpoint{
		net:      n,
		addr:     addr,
		text:     addr.String(),
		udp:      net.UDPAddrFromAddrPort(addr),
		tcp:      net.TCPAddrFromAddrPort(addr),
		position: [2]float64{place.Float64(), place.Float64()},
		accept:   make(chan net.Conn, acceptBacklog),
		done:     make(chan struct{}),
		stallEnd: sync.NewCond(&n.mu),
	}
}

// Addr returns the endpoint's address.
func (e *Endpoint) Addr() netip.AddrPort { return e.addr }

// Traffic returns the current counts.
func (e *Endpoint) Traffic() Traffic {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	return e.traffic
}

// OnPacket sets the function that gets the incoming packets. The network's goroutine calls it,
// so it must not block. It reports whether there was room for the packet.
func (e *Endpoint) OnPacket(receive func(buf []byte, from net.Addr, at time.Time) bool) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.receive = receive
}

// BeforeSend sets a function that is called before each packet is sent. It may block. If it returns an error, the
// packet is not sent. It must be set before anything is sent.
func (e *Endpoint) BeforeSend(f func(to string) error) { e.beforeSend = f }

// RewriteSource lets all packets and streams that arrive seem to come from other addresses, as behind a gateway. It must be
// set before anything arrives.
func (e *Endpoint) RewriteSource(f func(from netip.AddrPort) netip.AddrPort) { e.rewriteSource = f }

// LoseLaterWrites lets only the first Write to each stream arrive, as in a transport that makes a message of it. It must be
// called before anything is sent.
func (e *Endpoint) LoseLaterWrites() { e.oneWrite = true }

// sourceAddr returns the address from which something seems to come.
func (e *Endpoint) sourceAddr(from *Endpoint) netip.AddrPort {
	if e.rewriteSource == nil {
		return from.addr
	}
	return e.rewriteSource(from.addr)
}

// Streams returns the channel of accepted streams.
func (e *Endpoint) Streams() <-chan net.Conn { return e.accept }

// Serve calls handle with each accepted stream, one at a time, until the endpoint is closed.
func (e *Endpoint) Serve(handle func(net.Conn)) {
	for {
		select {
		case conn := <-e.accept:
			handle(conn)
		case <-e.done:
			return
		}
	}
}

// Closed returns a channel that Close closes.
func (e *Endpoint) Closed() <-chan struct{} { return e.done }

// Close removes the endpoint from the network, as if its process had died. Packets to it are
// lost, its streams are reset, and new ones are refused.
func (e *Endpoint) Close() {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	if e.closed {
		return
	}
	e.closed = true
	close(e.done)
	e.heldIn, e.heldOut, e.heldStreams = nil, nil, nil
	for s := range e.net.streams {
		if s.local == e {
			s.abort()
		}
	}
	e.stallEnd.Broadcast()
}

// SetSide sets the endpoint's side of a partition. Only endpoints on the same side can reach
// each other. At first all are on side 0.
func (e *Endpoint) SetSide(side int) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.side = side
}

// RefuseStreams lets a firewall refuse all streams that the endpoint opens, or ends that.
func (e *Endpoint) RefuseStreams(on bool) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.streamsRefused = on
}

// SetLoss sets loss rates for this endpoint, in addition to those of the network. With a rate of 1 it hears
// nothing, or is not heard.
func (e *Endpoint) SetLoss(in, out float64) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.lossIn, e.lossOut = in, out
}

// Stall blocks the process of the endpoint for d, just before each send and just after each
// receive. Its timers continue. Incoming packets wait in the socket queue while there is room.
// Streams are accepted by the endpoint, but the process does not get or read them.
func (e *Endpoint) Stall(d time.Duration, mode StallMode) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	if e.closed || e.net.closed {
		return
	}
	e.stalled = true
	e.stallMode = mode
	e.stalledUntil = e.net.Now() + d
	e.net.schedule(e.stalledUntil, (*stallEndEvent)(e))
}

// stallEndEvent is the event that ends an endpoint's stall.
type stallEndEvent Endpoint

func (o *stallEndEvent) fire(n *Network, now time.Duration) {
	e := (*Endpoint)(o)
	if !e.stalled || now < e.stalledUntil {
		return
	}
	e.stalled = false
	out, in, streams := e.heldOut, e.heldIn, e.heldStreams
	e.heldOut, e.heldIn, e.heldStreams = nil, nil, nil
	for _, p := range out {
		n.transmit(e, p.peer, p.buf)
	}
	for _, p := range in {
		e.deliver(p.buf, p.peer)
	}
	for _, conn := range streams {
		e.enqueueStream(conn)
	}
	for s := range n.streams {
		if s.local == e {
			s.changed.Broadcast()
		}
	}
	e.stallEnd.Broadcast()
}

// waitWhileBlocked returns when the endpoint may send. The caller holds net.mu.
func (e *Endpoint) waitWhileBlocked() {
	for e.stalled && e.stallMode == StallBlocks && !e.closed && !e.net.closed {
		e.stallEnd.Wait()
	}
}

// Send sends one packet to an address. Like a socket, it succeeds even if there is no receiver.
// It copies the buffer.
func (e *Endpoint) Send(buf []byte, to string) (time.Time, error) {
	return e.sendOwned(bytes.Clone(buf), to)
}

// sendOwned is like Send, but the network may keep the buffer.
func (e *Endpoint) sendOwned(buf []byte, to string) (time.Time, error) {
	if e.beforeSend != nil {
		if err := e.beforeSend(to); err != nil {
			return time.Time{}, err
		}
	}
	n := e.net
	n.mu.Lock()
	defer n.mu.Unlock()
	e.waitWhileBlocked()
	if e.closed || n.closed {
		return time.Time{}, net.ErrClosed
	}
	e.traffic.Packets++
	e.traffic.PacketBytes += len(buf)
	peer := n.endpoints[to]
	if err := n.callTaps(e, to, buf); err != nil {
		return time.Time{}, err
	}
	switch {
	case peer == nil:
	case e.stalled:
		e.heldOut = append(e.heldOut, heldPacket{buf, peer})
	default:
		n.transmit(e, peer, buf)
	}
	return time.Now(), nil
}

// transmit sends a packet. The caller holds n.mu, and the network owns buf.
func (n *Network) transmit(from, to *Endpoint, buf []byte) {
	if !n.passes(from, to, buf) {
		return
	}
	copies := 1
	if n.happens(n.conditions.Duplicate) {
		copies = 2
	}
	for i := range copies {
		if i > 0 {
			buf = bytes.Clone(buf)
		}
		delay := n.delay(from, to)
		if n.happens(n.conditions.Reorder) {
			delay += time.Duration(n.rng.Float64() * float64(n.conditions.ReorderBy))
		}
		n.schedule(from.reserveCPU(n.Now(), false)+delay, &datagram{buf: buf, from: from, to: to})
	}
}

// datagram is a packet on its way.
type datagram struct {
	buf      []byte
	from, to *Endpoint
	waiting  bool // for the processor of the receiver
}

func (d *datagram) fire(n *Network, now time.Duration) {
	switch {
	case d.waiting:
		d.to.unread--
		d.to.deliver(d.buf, d.from)
	case !n.reachable(d.from, d.to, d.buf):
	case d.to.processor == nil:
		d.to.deliver(d.buf, d.from)
	case d.to.unread >= n.conditions.SocketQueue:
		d.to.traffic.Overflow++
	default:
		d.waiting = true
		d.to.unread++
		n.schedule(d.to.reserveCPU(now, false), d)
	}
}

// deliver adds an incoming packet to the socket queue. The caller holds net.mu.
func (e *Endpoint) deliver(buf []byte, from *Endpoint) {
	switch {
	case e.closed:
	case e.stalled && len(e.heldIn) < e.net.conditions.SocketQueue:
		e.heldIn = append(e.heldIn, heldPacket{buf, from})
	case e.stalled:
		e.traffic.Overflow++
	case e.receive == nil || !e.receive(buf, net.UDPAddrFromAddrPort(e.sourceAddr(from)), time.Now()):
		e.traffic.Overflow++
	}
}
