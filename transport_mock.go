package memberlist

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
	// mockQueueSize is the maximum number of packets that wait to be received from an endpoint, and mockMaxInFlight that of
	// packets on their way to it.
	mockQueueSize   = 256
	mockMaxInFlight = 4096

	// mockSendTimeout is the time for which a full queue blocks a sender. Then the packet is dropped, so that two nodes
	// that wait for each other can continue.
	mockSendTimeout = 100 * time.Millisecond

	// mockDialTimeout is the limit for a dial without a timeout.
	mockDialTimeout = 2 * time.Minute
)

// MockNetwork is a network in memory for tests of programs that use this package. Its endpoints, made by NewTransport,
// reach each other and nothing else. The zero value is ready for use. A MockNetwork must not be copied after first use.
//
// A new network is perfect: packets arrive at once and in order, and none is lost. SetLatency, SetLoss, Cut and
// Partition change that at any time. Random choices depend only on the seed and on the packets that an endpoint sends.
//
// A MockNetwork has no goroutines, and uses timers only while packets are delayed, so it works in a testing/synctest
// bubble if it is created there. Shutting down either end releases a blocked sender. A test in virtual time looks like
// this:
//
//	synctest.Test(t, func(t *testing.T) {
//		var network memberlist.MockNetwork
//		a := startNode(t, &network, "a") // Config.Transport = network.NewTransport("a")
//		b := startNode(t, &network, "b")
//		b.Join([]string{a.LocalNode().Address()})
//		network.Partition([]string{"a"}, []string{"b"})
//		time.Sleep(time.Minute) // takes no time
//		// a.NumMembers() is 1
//	})
//
// docs/transports.md has a complete test.
type MockNetwork struct {
	dropped atomic.Uint64

	mu sync.Mutex
	// mu guards all of the following fields, and some of each endpoint.
	byAddr  map[string]*MockTransport
	byName  map[string]*MockTransport
	seed    uint64
	seeded  bool                   // whether Seed was called
	streams map[*mockConn]struct{} // the open ends of all streams
	latency time.Duration
	jitter  time.Duration
	loss    float64
	cuts    map[mockLink]bool
	groups  map[string]int // of a partition, by name; nil without one
}

// mockLink is one direction between two endpoints, by their names.
type mockLink struct{ from, to string }

// NewTransport adds an endpoint with the next port number: 127.0.0.1:1, then 127.0.0.1:2 and so on. If the name is in
// use, it moves to the new endpoint, as if the node had restarted.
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

// SetLatency delays each packet, and each write to a stream, by latency plus a random time below jitter. With jitter,
// packets can overtake each other; streams stay in order. Opening a stream takes one round trip. Packets that are
// already on their way are not affected.
func (n *MockNetwork) SetLatency(latency, jitter time.Duration) {
	n.updateLinks(func() { n.latency, n.jitter = clamp(latency, 0, maxPeriod), clamp(jitter, 0, maxPeriod) })
}

// SetLoss sets the probability, between 0 and 1, with which each packet is lost. Streams are reliable and lose nothing.
func (n *MockNetwork) SetLoss(probability float64) {
	n.updateLinks(func() { n.loss = probability })
}

// Seed restarts the random sequences of all endpoints, existing and future ones. The default seed
// is 0. Each endpoint has its own sequence for what it sends.
//
// Nodes that are created after the call also derive the protocol's random choices, such as probe
// order and gossip targets, from the seed and their endpoint. This requires that Config.Transport
// is a *MockTransport or embeds one. It helps to reproduce a failure, but does not make a run
// deterministic: goroutine scheduling, retry delays and the order of Config.Seeds still vary.
func (n *MockNetwork) Seed(seed uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.seed, n.seeded = seed, true
	for _, t := range n.byAddr {
		t.reseed(seed)
	}
}

// Cut interrupts one direction: packets from the endpoint named from to the endpoint named to are lost. A stream needs
// both directions, so streams between the two fail with ECONNRESET, and new ones time out, whichever side opens them.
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

// Partition splits the network: endpoints reach only those in the same group. Endpoints that are in no group, including
// future ones, form one more group, so Partition([]string{"a"}) isolates a. It replaces an earlier partition. Cuts
// remain.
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

// Heal ends the partition and mends all cuts. Latency and loss remain. Streams that failed are not restored.
func (n *MockNetwork) Heal() {
	n.updateLinks(func() { n.cuts, n.groups = nil, nil })
}

// Dropped returns the number of packets that were lost so far: by loss, cuts and partitions, because too many were
// waiting, or because the receiver was shut down.
func (n *MockNetwork) Dropped() uint64 { return n.dropped.Load() }

// updateLinks applies a change of the links, and breaks the streams that it interrupts.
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

// isCut reports whether packets from one endpoint to another are lost. n.mu is held.
func (n *MockNetwork) isCut(from, to *MockTransport) bool {
	return n.groups[from.addr.name] != n.groups[to.addr.name] || n.cuts[mockLink{from.addr.name, to.addr.name}]
}

// isSevered reports whether no stream is possible between two endpoints. n.mu is held.
func (n *MockNetwork) isSevered(a, b *MockTransport) bool {
	return n.isCut(a, b) || n.isCut(b, a)
}

// lookup returns the endpoint for an address: the one at that host and port if it is running, and otherwise the one
// with the name, if there is one.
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

// schedulePacket puts a packet in flight, behind those that arrive earlier or at the same time. It returns the time until the
// packet arrives, or false if it is lost.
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

// delayLocked returns the time that a packet or a write of an endpoint takes. n.mu is held.
func (n *MockNetwork) delayLocked(from *MockTransport) time.Duration {
	if n.jitter <= 0 {
		return n.latency
	}
	return n.latency + time.Duration(from.random.Int64N(int64(n.jitter)))
}

// streamDelay returns the time that a write to a stream takes to the other side.
func (n *MockNetwork) streamDelay(from *MockTransport) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.delayLocked(from)
}

// connect makes the two ends of a stream, unless no stream is possible between the endpoints.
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

// MockTransport is an endpoint of a MockNetwork. Its methods may be called from several goroutines at once; it must not
// be copied.
type MockTransport struct {
	network    *MockNetwork
	addr       MockAddress
	port       int
	generation uint32 // how many endpoints had this address before

	packets chan *Packet
	streams chan net.Conn

	ctx    context.Context // ends with Shutdown
	cancel context.CancelCauseFunc

	stalled     atomic.Bool   // no packets seem to be received
	senders     sync.RWMutex  // held for reading by senders to this endpoint; Shutdown waits for them
	deliverySem chan struct{} // full while a packet is delivered, so that they stay in order

	// The lock of the network guards the following fields, and is held while ctx is ended.
	random   *rand.Rand
	inFlight []*Packet // on their way to this endpoint, ordered by Timestamp, when they arrive
}

var (
	_ NodeAwareTransport      = (*MockTransport)(nil)
	_ IngestionAwareTransport = (*MockTransport)(nil)
)

// FinalAdvertiseAddr returns 127.0.0.1 in 16-byte form and the number of the endpoint as port, whatever is configured.
// After Shutdown it fails.
func (t *MockTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	if t.stopped() {
		return nil, 0, errTransportClosed
	}
	return net.IPv4(127, 0, 0, 1), t.port, nil
}

// WriteTo is WriteToAddress without a name.
func (t *MockTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, Address{Addr: addr})
}

// WriteToAddress sends a copy of b to another endpoint, found by its address, or by its name if there is no endpoint at
// that address that is up. For an unknown endpoint the error is "no route to …". As on a real network, there is no
// error if the packet is lost or the endpoint was shut down.
//
// If 256 packets already wait at the other endpoint, WriteToAddress blocks until there is room or one of the two
// endpoints is shut down. After a tenth of a second it drops the packet. While there is still no room, it drops further
// packets at once.
func (t *MockTransport) WriteToAddress(b []byte, addr Address) (time.Time, error) {
	peer, err := t.network.lookup(addr)
	if err != nil {
		return time.Time{}, err
	}
	if t.stopped() {
		return time.Time{}, net.ErrClosed
	}
	// The time is read before the delivery, since an answer could arrive right after it.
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

// deliverNext delivers the first packet in flight. It is called once for each packet, when that has arrived. So the
// first one has arrived too, even if the calls overtake each other.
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

// deliver sends a packet to the channel. If that is full, it waits for room for a limited time, or until the context of
// the sender ends. After it has once waited in vain, it does not wait until there is room again.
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

// PacketCh returns the channel of received packets.
func (t *MockTransport) PacketCh() <-chan *Packet { return t.packets }

// IngestPacket implements [IngestionAwareTransport]. It waits until there is room for the packet.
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

// StreamCh returns the channel of streams that others opened.
func (t *MockTransport) StreamCh() <-chan net.Conn { return t.streams }

// IngestStream delivers conn as a stream that somebody opened. It waits until the stream is taken, and closes conn if
// the endpoint is shut down.
func (t *MockTransport) IngestStream(conn net.Conn) error {
	if sendToEndpoint(t, context.Background(), t.streams, conn) != nil {
		_ = conn.Close()
		return net.ErrClosed
	}
	return nil
}

// DialTimeout is DialAddressTimeout without a name.
func (t *MockTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(Address{Addr: addr}, timeout)
}

// DialAddressTimeout opens a stream to another endpoint, found as in WriteToAddress. It waits until the other side
// takes the stream from its channel, at most for timeout; 0 stands for two minutes. An endpoint that was shut down
// refuses with ECONNREFUSED. An attempt to reach one that is cut off fails after the timeout.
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

// sendToEndpoint sends a packet or one end of a stream to a channel of an endpoint. ctx is that of the sender.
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

// Shutdown stops all deliveries. It releases all senders that wait for this endpoint, and all callers of its methods.
// When it returns, the channels are empty and nothing is sent to them any more. Streams that were received stay open.
// Shutdown may be called more than once, and does not need a reader of the channels. The endpoint keeps its address.
// What is sent there is lost, unless it is sent by name and the name has moved to a new endpoint.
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

// stopped reports whether the endpoint has been shut down.
func (t *MockTransport) stopped() bool { return t.ctx.Err() != nil }

// reseed restarts the random sequence of the endpoint. The lock of the network is held.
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
	return rand.New(rand.NewPCG(t.network.seed, ^t.id())) // differs from the endpoint's own sequence
}

// mockConn is one end of a stream, based on net.Pipe. As there, a write waits until the other side has read everything.
type mockConn struct {
	net.Conn
	local *MockTransport
	peer  *mockConn
	reset atomic.Bool // by a cut

	writeDeadline atomic.Pointer[mockWriteDeadline]
}

// mockWriteDeadline ends at the deadline for writing, or when that changes.
type mockWriteDeadline struct {
	context.Context
	cancel context.CancelFunc
}

func (c *mockConn) LocalAddr() net.Addr { return &c.local.addr }

func (c *mockConn) RemoteAddr() net.Addr { return &c.peer.local.addr }

func (c *mockConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	return n, c.wrapReset("read", err)
}

// Write takes as long as the delay to the other side.
func (c *mockConn) Write(b []byte) (int, error) {
	if delay := c.local.network.streamDelay(c.local); delay > 0 {
		arrival, deadline := time.Now().Add(delay), c.writeDeadline.Load()
		for !sleepContext(deadline, time.Until(arrival)) && deadline != c.writeDeadline.Load() {
			deadline = c.writeDeadline.Load() // the deadline has changed
		}
	}
	n, err := c.Conn.Write(b) // fails after the deadline or the end of the stream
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

// closeLocked closes this end, also for a write on its way. The lock of the network is held.
func (c *mockConn) closeLocked() error {
	defer c.SetWriteDeadline(time.Now())
	return c.Conn.Close()
}

// wrapReset returns the error of a broken stream if that is the cause of err, and otherwise err.
func (c *mockConn) wrapReset(op string, err error) error {
	if err == nil || !c.reset.Load() {
		return err
	}
	return &net.OpError{Op: op, Net: c.local.addr.Network(), Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: syscall.ECONNRESET}
}
