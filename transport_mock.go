package memberlist

// This file implements MockNetwork, an in-memory network with fault injection for tests, along with
// its endpoints (MockTransport) and streams (mockConn).

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sort"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// mockQueueSize is the maximum number of packets waiting in an endpoint's packet channel.
	mockQueueSize = 256

	// mockMaxInFlight is the maximum number of packets in flight to one endpoint.
	mockMaxInFlight = 4096

	// mockSendTimeout is how long a sender blocks on a full queue. After that the packet is
	// dropped, so that two nodes that are waiting for each other can make progress.
	mockSendTimeout = 100 * time.Millisecond

	// mockDialTimeout applies to a dial that has no timeout of its own.
	mockDialTimeout = 2 * time.Minute
)

// MockNetwork is an in-memory network for testing applications that use this package. Its
// endpoints, which NewTransport creates, can reach each other and nothing else. The zero value is
// ready for use. A MockNetwork must not be copied after first use.
//
// A new network is perfect: packets arrive immediately, in order and without loss. SetLatency,
// SetLoss, Cut and Partition change that at any time. Random choices depend only on the seed and on
// the packets that an endpoint sends.
//
// A MockNetwork has no goroutines of its own and uses timers only while packets are delayed, so it
// works inside a testing/synctest bubble if it is created there. Shutting down either endpoint
// releases a blocked sender. A test in virtual time looks like this:
//
//	synctest.Test(t, func(t *testing.T) {
//		var network memberlist.MockNetwork
//		a := startNode(t, &network, "a") // Config.Transport = network.NewTransport("a")
//		b := startNode(t, &network, "b")
//		b.Join([]string{a.LocalNode().Address()})
//		network.Partition([]string{"a"}, []string{"b"})
//		time.Sleep(time.Minute) // takes no real time
//		// a.NumMembers() is 1
//	})
type MockNetwork struct {
	dropped atomic.Uint64

	mu sync.Mutex
	// mu guards the following fields, and some fields of each endpoint.
	byAddr  map[string]*MockTransport
	byName  map[string]*MockTransport
	seed    uint64
	seeded  bool                   // whether Seed was called
	streams map[*mockConn]struct{} // the open ends of all streams
	latency time.Duration
	jitter  time.Duration
	loss    float64
	cuts    map[mockLink]bool
	groups  map[string]int // partition group by endpoint name; nil if not partitioned
}

// mockLink identifies one direction of the link between two named endpoints.
type mockLink struct{ from, to string }

// NewTransport adds an endpoint with the next port number: 127.0.0.1:1, then 127.0.0.1:2, and so
// on. If the name is already in use, it is reassigned to the new endpoint, as if the node had
// restarted.
func (n *MockNetwork) NewTransport(name string) *MockTransport {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.byAddr == nil {
		n.byAddr = make(map[string]*MockTransport)
		n.byName = make(map[string]*MockTransport)
		n.streams = make(map[*mockConn]struct{})
	}
	return n.add(name, len(n.byAddr)+1, 0)
}

// NewTransportAt adds an endpoint at the address of one that was shut down, such as "127.0.0.1:2".
// Use it to restart a node at its old address, or to give that address to another node. The name is
// treated as in NewTransport. It fails if the network has never assigned the address, or if the
// endpoint there is still running.
func (n *MockNetwork) NewTransportAt(name, addr string) (*MockTransport, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	old := n.byAddr[addr]
	switch {
	case old == nil:
		return nil, fmt.Errorf("mock network has no address %q", addr)
	case !old.stopped():
		return nil, fmt.Errorf("mock address %s is in use", addr)
	}
	return n.add(name, old.port, old.generation+1), nil
}

// SetLatency delays each packet and each stream write by latency plus a random duration less than
// jitter. Jitter can reorder packets, but streams stay in order. Opening a stream takes one round
// trip. Packets that are already in flight are not affected.
func (n *MockNetwork) SetLatency(latency, jitter time.Duration) {
	n.updateLinks(func() { n.latency, n.jitter = clamp(latency, 0, maxPeriod), clamp(jitter, 0, maxPeriod) })
}

// SetLoss sets the probability, between 0 and 1, that a packet is lost. Streams are reliable and do
// not lose data.
func (n *MockNetwork) SetLoss(probability float64) {
	n.updateLinks(func() { n.loss = probability })
}

// Seed restarts the random sequences of all endpoints, existing and future ones. The default seed
// is 0. Each endpoint has its own sequence for what it sends.
//
// Nodes that are created after the call also derive their random choices, such as probe order,
// gossip targets and retry delays, from the seed and their endpoint. This requires that
// Config.Transport is a *MockTransport or embeds one. It helps to reproduce a failure, but does not
// make a run deterministic, because goroutine scheduling still varies.
func (n *MockNetwork) Seed(seed uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.seed, n.seeded = seed, true
	for _, t := range n.byAddr {
		t.reseed(seed)
	}
}

// Cut breaks one direction of a link: packets from the endpoint named from to the endpoint named to
// are lost. Because a stream needs both directions, open streams between the two endpoints fail
// with ECONNRESET, and new ones time out, whichever side dials.
func (n *MockNetwork) Cut(from, to string) {
	n.updateLinks(func() {
		if n.cuts == nil {
			n.cuts = make(map[mockLink]bool)
		}
		n.cuts[mockLink{from, to}] = true
	})
}

// Mend undoes a Cut of the same direction.
func (n *MockNetwork) Mend(from, to string) {
	n.updateLinks(func() { delete(n.cuts, mockLink{from, to}) })
}

// Partition splits the network so that endpoints can reach only the endpoints in their own group.
// Endpoints that are not listed, including those added later, form one additional group, so
// Partition([]string{"a"}) isolates a. The new partition replaces any earlier one. Cuts remain in
// effect.
func (n *MockNetwork) Partition(groups ...[]string) {
	n.updateLinks(func() {
		n.groups = make(map[string]int)
		for i, group := range groups {
			for _, name := range group {
				n.groups[name] = i + 1
			}
		}
	})
}

// Heal ends the partition and mends all cuts. Latency and loss remain in effect. Streams that have
// failed are not restored.
func (n *MockNetwork) Heal() {
	n.updateLinks(func() { n.cuts, n.groups = nil, nil })
}

// Dropped returns the number of packets dropped so far, whether by random loss, by cuts and
// partitions, because too many packets were waiting, or because the receiver was shut down.
func (n *MockNetwork) Dropped() uint64 { return n.dropped.Load() }

// add creates an endpoint and routes its name and address to it. n.mu is held.
func (n *MockNetwork) add(name string, port int, generation uint32) *MockTransport {
	t := &MockTransport{
		network:     n,
		addr:        MockAddress{addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(port)), name: name},
		port:        port,
		generation:  generation,
		packets:     make(chan *Packet, mockQueueSize),
		streams:     make(chan net.Conn),
		deliverySem: make(chan struct{}, 1),
	}
	t.ctx, t.cancel = context.WithCancelCause(context.Background())
	t.reseed(n.seed)
	n.byAddr[t.addr.addr] = t
	n.byName[name] = t
	return t
}

// updateLinks calls apply under the lock to change the state of the links, and then resets the
// streams that the change has severed.
func (n *MockNetwork) updateLinks(apply func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	apply()
	for c := range n.streams {
		if n.isSevered(c.local, c.peer.local) {
			c.reset.Store(true)
			c.peer.reset.Store(true)
			_ = c.closeLocked()
			delete(n.streams, c)
		}
	}
}

// isCut reports whether a cut or partition drops packets from one endpoint to the other. n.mu is
// held.
func (n *MockNetwork) isCut(from, to *MockTransport) bool {
	return n.groups[from.addr.name] != n.groups[to.addr.name] || n.cuts[mockLink{from.addr.name, to.addr.name}]
}

// isSevered reports whether the link between two endpoints is cut in either direction, which makes
// streams impossible. n.mu is held.
func (n *MockNetwork) isSevered(a, b *MockTransport) bool {
	return n.isCut(a, b) || n.isCut(b, a)
}

// lookup returns the endpoint for a. It prefers a running endpoint at that host and port, and
// otherwise falls back to the endpoint with that name, if there is one.
func (n *MockNetwork) lookup(a Address) (*MockTransport, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.byAddr[a.Addr]
	if named := n.byName[a.Name]; named != nil && a.Name != "" && (t == nil || t.stopped()) {
		t = named
	}
	if t == nil {
		return nil, fmt.Errorf("no route to %s", a.String())
	}
	return t, nil
}

// schedulePacket adds p to the destination's in-flight packets, behind those that arrive earlier or
// at the same time. It returns the delay until p arrives, or false if p is lost.
func (n *MockNetwork) schedulePacket(p *Packet, from, to *MockTransport) (delay time.Duration, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	lost := n.isCut(from, to) || n.loss > 0 && from.random.Float64() < n.loss
	if lost || to.stopped() || len(to.inFlight) >= mockMaxInFlight {
		return 0, false
	}
	delay = n.delayLocked(from)
	p.Timestamp = time.Now().Add(delay)
	i := sort.Search(len(to.inFlight), func(i int) bool { return to.inFlight[i].Timestamp.After(p.Timestamp) })
	to.inFlight = slices.Insert(to.inFlight, i, p)
	return delay, true
}

// delayLocked draws the delay for one packet or stream write from an endpoint. n.mu is held.
func (n *MockNetwork) delayLocked(from *MockTransport) time.Duration {
	if n.jitter <= 0 {
		return n.latency
	}
	return n.latency + time.Duration(from.random.Int64N(int64(n.jitter)))
}

// streamDelay draws the delay for one stream write from an endpoint.
func (n *MockNetwork) streamDelay(from *MockTransport) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.delayLocked(from)
}

// connect creates both ends of a stream. It returns false if the link between the endpoints is
// severed.
func (n *MockNetwork) connect(dialer, acceptor *MockTransport) (dialed, accepted *mockConn, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isSevered(dialer, acceptor) {
		return nil, nil, false
	}
	a, b := net.Pipe()
	dialed, accepted = &mockConn{Conn: a, local: dialer}, &mockConn{Conn: b, local: acceptor}
	dialed.peer, accepted.peer = accepted, dialed
	for _, c := range []*mockConn{dialed, accepted} {
		n.streams[c] = struct{}{}
		_ = c.SetWriteDeadline(time.Time{})
	}
	return dialed, accepted, true
}

// MockAddress is the address of an endpoint of a MockNetwork.
type MockAddress struct {
	addr string
	name string
}

// Network returns "mock".
func (a *MockAddress) Network() string { return "mock" }

// String returns the address as "127.0.0.1:n".
func (a *MockAddress) String() string { return a.addr }

// MockTransport is an endpoint of a [MockNetwork]. Its methods are safe for concurrent use. A
// MockTransport must not be copied.
type MockTransport struct {
	network    *MockNetwork
	addr       MockAddress
	port       int
	generation uint32 // number of earlier endpoints at this address

	packets chan *Packet
	streams chan net.Conn

	ctx    context.Context // canceled by Shutdown
	cancel context.CancelCauseFunc

	stalled     atomic.Bool   // whether the packet channel appears to have no reader
	senders     sync.RWMutex  // read-locked by senders to this endpoint; Shutdown waits for them
	deliverySem chan struct{} // held during a delivery, to keep packets in order

	// network.mu guards the following fields. It is also held while ctx is canceled.
	random   *rand.Rand
	inFlight []*Packet // packets in transit to this endpoint, sorted by arrival time (Timestamp)
}

var (
	_ NodeAwareTransport      = (*MockTransport)(nil)
	_ IngestionAwareTransport = (*MockTransport)(nil)
)

// FinalAdvertiseAddr returns 127.0.0.1, in 16-byte form, and the endpoint's port number, regardless
// of its arguments. It fails after Shutdown.
func (t *MockTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	if t.stopped() {
		return nil, 0, errTransportClosed
	}
	return net.IPv4(127, 0, 0, 1), t.port, nil
}

// WriteTo is like WriteToAddress, but without a node name.
func (t *MockTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, Address{Addr: addr})
}

// WriteToAddress sends a copy of b to another endpoint. It looks the endpoint up by address or, if
// no endpoint is running at that address, by name. An unknown endpoint yields the error "no route
// to …". As on a real network, it is not an error if the packet is lost or the destination has been
// shut down.
//
// If 256 packets are already waiting at the destination, WriteToAddress blocks until there is space
// or one of the two endpoints is shut down. After 100 ms it drops the packet, and further packets
// are dropped immediately for as long as the queue stays full.
func (t *MockTransport) WriteToAddress(b []byte, addr Address) (time.Time, error) {
	peer, err := t.network.lookup(addr)
	if err != nil {
		return time.Time{}, err
	}
	if t.stopped() {
		return time.Time{}, net.ErrClosed
	}
	// Read the clock before the delivery, because a response could arrive right after it.
	now := time.Now()
	packet := &Packet{Buf: bytes.Clone(b), From: &t.addr}
	delay, ok := t.network.schedulePacket(packet, t, peer)
	switch {
	case !ok:
		t.network.dropped.Add(1)
	case delay > 0:
		time.AfterFunc(delay, func() { peer.deliverNext(peer.ctx) })
	default:
		peer.deliverNext(t.ctx)
	}
	return now, nil
}

// PacketCh returns the channel of received packets.
func (t *MockTransport) PacketCh() <-chan *Packet { return t.packets }

// IngestPacket is like [NetTransport.IngestPacket]. It blocks until the packet channel has space.
func (t *MockTransport) IngestPacket(conn net.Conn, addr net.Addr, now time.Time, shouldClose bool) error {
	packet, err := readIngested(conn, addr, now, shouldClose)
	if err != nil {
		return err
	}
	if sendToEndpoint(t, context.Background(), t.packets, packet) != nil {
		return net.ErrClosed
	}
	return nil
}

// StreamCh returns the channel of streams that other endpoints have opened.
func (t *MockTransport) StreamCh() <-chan net.Conn { return t.streams }

// IngestStream delivers conn as an incoming stream. It blocks until the stream is received, and
// closes conn if the endpoint is shut down.
func (t *MockTransport) IngestStream(conn net.Conn) error {
	if sendToEndpoint(t, context.Background(), t.streams, conn) != nil {
		_ = conn.Close()
		return net.ErrClosed
	}
	return nil
}

// DialTimeout is like DialAddressTimeout, but without a node name.
func (t *MockTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(Address{Addr: addr}, timeout)
}

// DialAddressTimeout opens a stream to another endpoint, which it looks up as WriteToAddress does.
// It waits for up to timeout until the peer receives the stream from its channel; a timeout of 0
// means two minutes. Dialing an endpoint that has been shut down fails with ECONNREFUSED. Dialing
// across a cut or partition fails after the timeout.
func (t *MockTransport) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	peer, err := t.network.lookup(addr)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(t.ctx, cmp.Or(timeout, mockDialTimeout), os.ErrDeadlineExceeded)
	defer cancel()
	conn, err := t.dial(ctx, peer)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: t.addr.Network(), Source: &t.addr, Addr: &peer.addr, Err: err}
	}
	return conn, nil
}

// Shutdown stops all deliveries, and unblocks all senders that are waiting for this endpoint and
// all callers of its methods. When it returns, the channels are empty and nothing more is sent on
// them. Streams that have been received stay open. Shutdown may be called more than once, and does
// not require a reader on the channels.
//
// The endpoint keeps its address. Packets sent there are lost, unless they are also addressed by
// name and that name has been reassigned to a new endpoint.
func (t *MockTransport) Shutdown() error {
	t.network.mu.Lock()
	t.cancel(net.ErrClosed)
	t.network.dropped.Add(uint64(len(t.inFlight)))
	t.inFlight = nil
	t.network.mu.Unlock()
	t.senders.Lock()
	defer t.senders.Unlock()
	for {
		select {
		case <-t.packets:
			t.network.dropped.Add(1)
		default:
			return nil
		}
	}
}

// dial waits for one round trip, then creates a stream and hands its other end to peer.
func (t *MockTransport) dial(ctx context.Context, peer *MockTransport) (net.Conn, error) {
	delay := t.network.streamDelay(t) + t.network.streamDelay(peer)
	if delay > 0 && !sleepContext(ctx, delay) {
		return nil, context.Cause(ctx)
	}
	dialed, accepted, ok := t.network.connect(t, peer)
	if !ok {
		<-ctx.Done()
		return nil, context.Cause(ctx)
	}
	if err := sendToEndpoint(peer, ctx, peer.streams, net.Conn(accepted)); err != nil {
		_ = dialed.Close()
		_ = accepted.Close()
		return nil, err
	}
	return dialed, nil
}

// deliverNext delivers the earliest packet in flight. It is called once per packet, at that
// packet's arrival time, so the earliest packet is always due even if the calls run out of order.
func (t *MockTransport) deliverNext(sender context.Context) {
	t.senders.RLock()
	defer t.senders.RUnlock()
	t.deliverySem <- struct{}{}
	defer func() { <-t.deliverySem }()
	var first *Packet
	t.network.mu.Lock()
	if len(t.inFlight) > 0 { // otherwise the endpoint was shut down
		first = t.inFlight[0]
		t.inFlight = slices.Delete(t.inFlight, 0, 1)
	}
	t.network.mu.Unlock()
	if first != nil && !t.deliver(sender, first) {
		t.network.dropped.Add(1)
	}
}

// deliver sends p on the packet channel and reports whether it succeeded. If the channel is full,
// it waits for up to mockSendTimeout, or until the sender's context is done. After one such
// timeout, it does not wait again until the channel has had space.
func (t *MockTransport) deliver(sender context.Context, p *Packet) bool {
	select {
	case t.packets <- p:
		t.stalled.Store(false)
		return true
	default:
	}
	if t.stalled.Load() {
		return false
	}
	select {
	case t.packets <- p:
		return true
	case <-time.After(mockSendTimeout):
		t.stalled.Store(true)
	case <-sender.Done():
	case <-t.ctx.Done():
	}
	return false
}

// sendToEndpoint sends item, a packet or one end of a stream, on one of t's channels. ctx is the
// sender's context.
func sendToEndpoint[T any](t *MockTransport, ctx context.Context, channel chan T, item T) error {
	t.senders.RLock()
	defer t.senders.RUnlock()
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case t.stopped():
		return syscall.ECONNREFUSED
	}
	select {
	case channel <- item:
		return nil
	case <-t.ctx.Done():
		return syscall.ECONNREFUSED
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// stopped reports whether the endpoint has been shut down.
func (t *MockTransport) stopped() bool { return t.ctx.Err() != nil }

// reseed restarts the endpoint's random sequence. network.mu is held.
func (t *MockTransport) reseed(seed uint64) {
	t.random = rand.New(rand.NewPCG(seed, t.id()))
}

// id returns a number that no other endpoint of the network has, not even one at the same address.
func (t *MockTransport) id() uint64 { return uint64(t.generation)<<32 | uint64(t.port) }

// nodeRandom returns the random source for a node on this endpoint, or nil if Seed was not called.
func (t *MockTransport) nodeRandom() *rand.Rand {
	if t == nil || t.network == nil { // embedded in a custom transport, but unused
		return nil
	}
	t.network.mu.Lock()
	defer t.network.mu.Unlock()
	if !t.network.seeded {
		return nil
	}
	// Inverting the ID makes this sequence differ from the endpoint's own.
	return rand.New(rand.NewPCG(t.network.seed, ^t.id()))
}

// mockConn is one end of a stream. It is built on net.Pipe, so a write blocks until the peer has
// read all of the data.
type mockConn struct {
	net.Conn
	local *MockTransport
	peer  *mockConn
	reset atomic.Bool // whether a cut or partition has broken the stream

	writeDeadline atomic.Pointer[mockWriteDeadline]
}

func (c *mockConn) LocalAddr() net.Addr { return &c.local.addr }

func (c *mockConn) RemoteAddr() net.Addr { return &c.peer.local.addr }

func (c *mockConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	return n, c.wrapReset("read", err)
}

// Write waits for the link's delay and then writes b.
func (c *mockConn) Write(b []byte) (int, error) {
	if delay := c.local.network.streamDelay(c.local); delay > 0 {
		arrival, deadline := time.Now().Add(delay), c.writeDeadline.Load()
		for !sleepContext(deadline, time.Until(arrival)) && deadline != c.writeDeadline.Load() {
			deadline = c.writeDeadline.Load() // the deadline has changed
		}
	}
	n, err := c.Conn.Write(b) // fails if the deadline has passed or the stream is closed
	return n, c.wrapReset("write", err)
}

func (c *mockConn) SetDeadline(t time.Time) error {
	return cmp.Or(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

func (c *mockConn) SetWriteDeadline(t time.Time) error {
	err := c.Conn.SetWriteDeadline(t)
	deadline := new(mockWriteDeadline)
	if t.IsZero() {
		deadline.Context, deadline.cancel = context.WithCancel(context.Background())
	} else {
		deadline.Context, deadline.cancel = context.WithDeadline(context.Background(), t)
	}
	if prev := c.writeDeadline.Swap(deadline); prev != nil {
		prev.cancel()
	}
	return err
}

func (c *mockConn) Close() error {
	n := c.local.network
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.streams, c)
	return c.closeLocked()
}

// closeLocked closes this end of the stream and interrupts any delayed write. network.mu is held.
func (c *mockConn) closeLocked() error {
	defer c.SetWriteDeadline(time.Now())
	return c.Conn.Close()
}

// wrapReset replaces a non-nil err with ECONNRESET if a cut or partition has broken the stream.
func (c *mockConn) wrapReset(op string, err error) error {
	if err == nil || !c.reset.Load() {
		return err
	}
	return &net.OpError{
		Op: op, Net: c.local.addr.Network(), Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: syscall.ECONNRESET,
	}
}

// mockWriteDeadline is a context that is done when the write deadline passes or is changed.
type mockWriteDeadline struct {
	context.Context
	cancel context.CancelFunc
}
