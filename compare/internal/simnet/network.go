// Package simnet is an in-memory network for clusters that run in virtual time.
//
// A [Network] transfers packets and streams between [Endpoint]s. It simulates latency, loss,
// duplication, reordering, one-way cuts, partitions, bounded socket queues and stalled processes.
// It does not depend on either library; [Transport] adapts an endpoint to their transport
// interfaces. A network belongs to the testing/synctest bubble in which it was created.
package simnet

import (
	"fmt"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"
)

// Conditions are the properties of the network. The zero value is a perfect network without
// delays; see [LAN] and [WAN].
type Conditions struct {
	// Latency is the one-way delay of a packet. If it is nil, there is no delay.
	Latency Latency
	// Bandwidth is the speed of each host's link in each direction, in bits per second. 0 means
	// unlimited.
	Bandwidth int
	// FairLinks makes the streams on a link take turns, and keeps their buffers small. Otherwise each
	// stream can fill the link's queue with a whole window, which delays everything behind it.
	FairLinks bool
	// Loss is the probability that a packet, or one attempt to send a stream segment, is lost.
	Loss float64
	// Duplicate is the probability that a packet arrives twice.
	Duplicate float64
	// Reorder is the probability that a packet is delayed by up to ReorderBy, so that later packets
	// overtake it.
	Reorder   float64
	ReorderBy time.Duration
	// SocketQueue is the number of packets that a socket holds before it drops new arrivals. 0
	// means DefaultSocketQueue.
	SocketQueue int
	// AcceptBacklog is the number of streams that can wait to be accepted. Further connection
	// attempts do not get a response. 0 means 128, or 4,096 for the carriers of ckit and dskit.
	AcceptBacklog int
}

// DefaultSocketQueue is about the number of packets that fit into the usual receive buffer of
// 208 KiB.
const DefaultSocketQueue = 256

// LAN returns the conditions of an idle local network, whose one-way delay is a fraction of a
// millisecond.
func LAN() Conditions {
	return Conditions{Latency: ExponentialTail{Base: 150 * time.Microsecond, Mean: 100 * time.Microsecond, Max: 5 * time.Millisecond}}
}

// WAN returns conditions that place the nodes on a plane with a one-way delay of 120 ms across its
// diagonal.
func WAN() Conditions {
	return Conditions{Latency: Plane{Base: 2 * time.Millisecond, Diagonal: 120 * time.Millisecond, Jitter: 0.1}}
}

// Network connects endpoints. A single goroutine moves all packets and stream segments, using one
// event queue ordered by time, so a packet needs neither a goroutine nor a timer. A Network belongs
// to the synctest bubble in which it was created.
type Network struct {
	start time.Time
	timer *time.Timer // fires when the next event is due
	done  chan struct{}

	// mu protects the following fields and the state of endpoints and streams.
	mu         sync.Mutex
	rng        *rand.Rand
	conditions Conditions
	events     eventQueue
	sleepUntil time.Duration // when the timer fires; 0 while events are being handled
	closed     bool
	endpoints  map[string]*Endpoint
	replaced   Traffic // traffic of closed endpoints whose address has been reused
	addrs      uint32  // number of addresses that NewAddr has returned
	cuts       map[[2]*Endpoint]bool
	streams    map[*stream]struct{}
	filter     Filter
	taps       []Tap
}

// Filter reports whether a packet may pass from one address to another. For streams, packet is nil.
// A Filter must not block or call the network.
type Filter func(from, to netip.AddrPort, packet []byte) bool

// Tap observes every packet that is sent, including those that are then lost. It must not block or
// call the network.
type Tap func(from, to netip.AddrPort, packet []byte)

// NewNetwork starts a network whose random choices depend on the seed. Close must be called
// before the bubble ends.
func NewNetwork(conditions Conditions, seed uint64) *Network {
	if conditions.SocketQueue == 0 {
		conditions.SocketQueue = DefaultSocketQueue
	}
	n := &Network{
		start:      time.Now(),
		timer:      time.NewTimer(0),
		done:       make(chan struct{}),
		rng:        rand.New(rand.NewPCG(seed, 0x6e6574776f726b)),
		conditions: conditions,
		endpoints:  make(map[string]*Endpoint),
		cuts:       make(map[[2]*Endpoint]bool),
		streams:    make(map[*stream]struct{}),
	}
	go n.run()
	return n
}

// Now returns the virtual time since the network was started.
func (n *Network) Now() time.Duration { return time.Since(n.start) }

// Listen opens an endpoint at the given address, replacing a closed endpoint if there is one. It
// panics if the address is in use.
func (n *Network) Listen(addr netip.AddrPort) *Endpoint {
	e := newEndpoint(n, addr)
	n.mu.Lock()
	defer n.mu.Unlock()
	if old := n.endpoints[e.text]; old != nil {
		if !old.closed {
			panic("simnet: " + e.text + " is in use")
		}
		n.replaced.add(old.traffic)
	}
	n.endpoints[e.text] = e
	return e
}

// Alias gives an open endpoint an additional address, like a second network interface.
func (n *Network) Alias(e *Endpoint, addr netip.AddrPort) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.endpoints[addr.String()] = e
}

// NewAddr returns an address that it has not returned before.
func (n *Network) NewAddr() netip.AddrPort {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.addrs++
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(n.addrs >> 16), byte(n.addrs >> 8), byte(n.addrs)}), 7946)
}

// Random returns a random source derived from a seed and a purpose. Because each purpose has its
// own source, omitting one part of a run does not change the random choices of the other parts.
func Random(seed uint64, purpose ...any) *rand.Rand {
	hash := fnv.New64a()
	fmt.Fprint(hash, purpose...)
	return rand.New(rand.NewPCG(seed, hash.Sum64()))
}

// SetFilter replaces the filter. If f is nil, everything may pass.
func (n *Network) SetFilter(f Filter) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.filter = f
}

// Watch adds a tap, which may be called from any goroutine that sends.
func (n *Network) Watch(t Tap) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.taps = append(n.taps, t)
}

// callTaps calls the taps with a packet. The caller holds n.mu.
func (n *Network) callTaps(from *Endpoint, to string, packet []byte) error {
	if len(n.taps) == 0 {
		return nil
	}
	addr, err := netip.ParseAddrPort(to)
	if err != nil {
		return fmt.Errorf("simnet: send: %w", err)
	}
	for _, tap := range n.taps {
		tap(from.addr, addr, packet)
	}
	return nil
}

// Traffic returns the total traffic of all endpoints, including closed ones.
func (n *Network) Traffic() Traffic {
	n.mu.Lock()
	defer n.mu.Unlock()
	sum := n.replaced
	for addr, e := range n.endpoints {
		if addr == e.text { // skip aliases
			sum.add(e.traffic)
		}
	}
	return sum
}

// NumEvents returns the number of events so far, such as arrivals of packets and segments. It is a
// measure of the simulation's cost.
func (n *Network) NumEvents() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return int(n.events.queued)
}

// After calls f once after d, on the network's goroutine. f must not block.
func (n *Network) After(d time.Duration, f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.schedule(n.Now()+d, funcEvent(f))
}

// SetLoss changes the loss rate of the whole network.
func (n *Network) SetLoss(rate float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conditions.Loss = rate
}

// SetLatency changes the one-way delay of the whole network.
func (n *Network) SetLatency(latency Latency) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conditions.Latency = latency
}

// Cut blocks all traffic from one endpoint to another, in that direction only. If on is false, it
// removes the block.
func (n *Network) Cut(from, to *Endpoint, on bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if on {
		n.cuts[[2]*Endpoint{from, to}] = true
	} else {
		delete(n.cuts, [2]*Endpoint{from, to})
	}
}

// Close stops the network and waits for its goroutine to exit. All streams fail, and nothing more
// is delivered.
func (n *Network) Close() {
	n.mu.Lock()
	n.closed = true
	for s := range n.streams {
		s.fail(errNetworkDown)
	}
	for _, e := range n.endpoints {
		e.stallEnd.Broadcast()
	}
	n.timer.Reset(0)
	n.mu.Unlock()
	<-n.done
	n.timer.Stop()
}

// run handles the events when they are due.
func (n *Network) run() {
	defer close(n.done)
	for open := true; open; open = n.fireDue() {
		<-n.timer.C
	}
}

// fireDue handles the events that are due and sets the timer.
func (n *Network) fireDue() (open bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.sleepUntil = 0
	now := n.Now()
	for !n.closed && len(n.events.heap) > 0 && n.events.heap[0].at <= now {
		event := n.events.pop()
		if f, ok := event.(funcEvent); ok {
			n.mu.Unlock()
			f()
			n.mu.Lock()
			continue
		}
		event.fire(n, now)
	}
	n.sleepUntil = math.MaxInt64
	if len(n.events.heap) > 0 {
		n.sleepUntil = n.events.heap[0].at
		n.timer.Reset(n.sleepUntil - now)
	}
	return !n.closed
}

// schedule queues an event. The caller holds n.mu.
func (n *Network) schedule(at time.Duration, e event) {
	n.events.push(at, e)
	if at < n.sleepUntil {
		n.sleepUntil = at
		n.timer.Reset(at - n.Now())
	}
}

// reachable reports whether one endpoint can reach another with a packet, or with a stream if
// packet is nil. The caller holds n.mu.
func (n *Network) reachable(from, to *Endpoint, packet []byte) bool {
	if from.vanished || to.vanished {
		return false
	}
	if n.filter != nil && !n.filter(from.addr, to.addr, packet) {
		return false
	}
	return from.side == to.side && (len(n.cuts) == 0 || !n.cuts[[2]*Endpoint{from, to}])
}

// passes decides at random whether a packet or stream segment arrives. The caller holds n.mu.
func (n *Network) passes(from, to *Endpoint, packet []byte) bool {
	if !n.reachable(from, to, packet) {
		return false
	}
	pass := (1 - n.conditions.Loss) * (1 - from.lossOut) * (1 - to.lossIn)
	return pass >= 1 || n.rng.Float64() < pass
}

// delay returns a random one-way delay for a packet. The caller holds n.mu.
func (n *Network) delay(from, to *Endpoint) time.Duration {
	if n.conditions.Latency == nil {
		return 0
	}
	return n.conditions.Latency.draw(n.rng, from, to)
}

// happens returns true with the given probability. The caller holds n.mu.
func (n *Network) happens(probability float64) bool {
	return probability > 0 && n.rng.Float64() < probability
}

// An event is a change of the network at a certain time.
type event interface {
	// fire is called with the network's mutex held.
	fire(n *Network, now time.Duration)
}

// funcEvent is an event that runs without the network's mutex.
type funcEvent func()

func (f funcEvent) fire(*Network, time.Duration) { f() }

// eventQueue is a binary heap with the earliest event first. Events with the same time keep the
// order in which they were queued.
type eventQueue struct {
	heap   []queuedEvent
	queued uint64
}

type queuedEvent struct {
	at    time.Duration
	order uint64
	event event
}

func (a *queuedEvent) before(b *queuedEvent) bool {
	return a.at < b.at || a.at == b.at && a.order < b.order
}

func (q *eventQueue) push(at time.Duration, e event) {
	q.queued++
	q.heap = append(q.heap, queuedEvent{at, q.queued, e})
	h := q.heap
	for i := len(h) - 1; i > 0; {
		parent := (i - 1) / 2
		if !h[i].before(&h[parent]) {
			break
		}
		h[i], h[parent] = h[parent], h[i]
		i = parent
	}
}

func (q *eventQueue) pop() event {
	h := q.heap
	first := h[0].event
	last := len(h) - 1
	h[0], h[last] = h[last], queuedEvent{}
	h = h[:last]
	q.heap = h
	for i := 0; ; {
		child := 2*i + 1
		if child >= len(h) {
			break
		}
		if child+1 < len(h) && h[child+1].before(&h[child]) {
			child++
		}
		if !h[child].before(&h[i]) {
			break
		}
		h[i], h[child] = h[child], h[i]
		i = child
	}
	return first
}
