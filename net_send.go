package memberlist

import (
	"bytes"
	"cmp"
	"errors"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// outbound builds and sends packets: messages of the core and of the application, and gossip.
type outbound struct {
	services
	engine     *engine
	broadcasts *TransmitLimitedQueue // about members; the application has a queue of its own
	wire       *wire
	transport  carrier
	batcher    batchSender           // the transport, or nil if it cannot send batches
	adapter    *transportAdapter     // the adapter of a custom transport, or nil
	queues     [urgencies]*sendQueue // nil if sending cannot block
	users      userBroadcasts
	scratch    sync.Pool    // *packetScratch
	pingCalls  sync.Pool    // *pingCall
	writeTime  atomic.Int64 // how long the transport took for the last ping

	pingWriter    chan *pingCall // unbuffered; see startPing
	hasPingWriter atomic.Bool
}

func newOutbound(s services, e *engine, broadcasts *TransmitLimitedQueue, t carrier) *outbound {
	o := &outbound{services: s, engine: e, broadcasts: broadcasts, wire: newWire(s.config), transport: t}
	o.batcher, _ = t.(batchSender)
	o.adapter, _ = t.(*transportAdapter)
	o.wire.udp = o.adapter == nil // TLSTransport carries as much in a packet as UDP
	o.users.program = s.program
	o.scratch.New = func() any { return new(packetScratch) }
	if o.mayBlock() {
		o.pingWriter = make(chan *pingCall)
		for i := range o.queues {
			o.queues[i] = &sendQueue{outbound: o, peers: make(map[string]*writer)}
		}
	}
	return o
}

// mayBlock reports whether the transport may wait for the network when it sends a packet.
func (o *outbound) mayBlock() bool { return o.adapter != nil && o.adapter.mayBlock() }

// usesNames reports whether the transport needs the name of the node for each packet. UDP needs only an address. Others
// may send it to the node of that name alone, whoever has the address.
func (o *outbound) usesNames() bool { return o.batcher == nil || o.config.RequireNodeNames }

// explainSize adds to an error that the packet was too long, if that was the case.
func (o *outbound) explainSize(err error, size int) error {
	if err == nil || !o.wire.udp || size <= longestDatagram {
		return err
	}
	return newKindError(ErrTooLarge, "packet of %d bytes: %w", size, err)
}

// address returns a destination in the form that transports expect.
func (to destination) address() Address {
	text := to.text
	if text == "" && to.node != nil {
		text = to.node.Address()
	}
	if text == "" {
		text = to.addr.String()
	}
	return Address{Addr: text, Name: to.name}
}

// address is destination.address. It remembers the last result, which saves an allocation for a burst to one peer.
func (s *packetScratch) address(to destination) Address {
	if to.text != "" || !to.addr.IsValid() {
		return to.address()
	}
	if to.addr != s.lastAddr {
		s.lastAddr, s.lastText = to.addr, to.addr.String()
	}
	return Address{Addr: s.lastText, Name: to.name}
}

// packetInfo is what is still needed of an outPacket once it is sealed.
type packetInfo struct {
	urgent urgency
	seq    uint32
}

// logUnsent logs a failure to send. Repeats, and pings to nodes that are gone, are logged at debug level: if this node
// cannot send, its probes and its gossip report that.
func (o *outbound) logUnsent(info packetInfo, to destination, err error) {
	what, level := "packet", packetUnsent.level
	switch {
	case o.life.isDown():
		return
	case info.seq != 0:
		what = "UDP ping"
	case info.urgent == urgentGossip:
		what = "gossip"
	case info.urgent == urgentReply:
		what = "ack"
	default:
		level = levelDebug
	}
	addr := to.address()
	o.log.writeAt(level, packetUnsent, what, addr.String(), err, to.name, addr.Addr)
}

// packetScratch is the memory for building packets: one after the other or, if batching is set, several that
// NetTransport sends with one system call. Batching makes a gossip round about 3 % cheaper, and the answers to a burst
// 15 %.
type packetScratch struct {
	messages [][]byte // messages that go out together
	user     []byte   // user broadcasts with their type byte
	ack      []byte   // an encoded ack
	msg      []byte   // a compound
	begins   []int    // index in burst where each packet begins
	burst    [][]byte // messages about members for the packets of a burst
	sealed   []byte   // the packets that wait, and room for the next one

	info     packetInfo // of what is being sent
	lastAddr netip.AddrPort
	lastText string

	batching bool
	ends     []int         // where the packets that wait end in sealed
	batch    []outDatagram // for them
}

// maxBatch limits the number of waiting packets, and so their memory: one packet can request hundreds of answers.
const maxBatch = 16

func (o *outbound) takeScratch() *packetScratch { return o.scratch.Get().(*packetScratch) }

// giveScratch sends the packets that s has gathered, and keeps its memory for others.
func (o *outbound) giveScratch(s *packetScratch) {
	o.sendBatch(s)
	s.batching = false
	o.scratch.Put(s)
}

// takeBatching returns a scratch that gathers packets of one kind until giveScratch, if the transport can send them
// together.
func (o *outbound) takeBatching() *packetScratch {
	s := o.takeScratch()
	s.batching = o.batcher != nil
	return s
}

// addToBatch keeps the packet that was sealed last for sendBatch.
func (o *outbound) addToBatch(s *packetScratch, to destination, size int) {
	s.sealed = s.sealed[:len(s.sealed)+size]
	s.ends = append(s.ends, len(s.sealed))
	s.batch = append(s.batch, outDatagram{to: to.addr, node: to.name})
	if len(s.batch) == maxBatch {
		o.sendBatch(s)
	}
}

func (o *outbound) sendBatch(s *packetScratch) {
	if len(s.batch) == 0 {
		return
	}
	start := 0
	for i, end := range s.ends {
		s.batch[i].buf = s.sealed[start:end]
		start = end
	}
	o.batcher.sendDirectBatch(s.batch)
	for i := range s.batch {
		if d := &s.batch[i]; d.err != nil {
			o.logUnsent(s.info, destination{addr: d.to, name: d.node}, o.explainSize(d.err, len(d.buf)))
		}
	}
	clear(s.batch)
	s.batch, s.ends, s.sealed = s.batch[:0], s.ends[:0], s.sealed[:0]
}

// send sends a packet of the core without blocking, with as many membership broadcasts as fit if it may carry them. If s
// is batching, the packet may wait there. The caller may reuse the message.
func (o *outbound) send(s *packetScratch, p *outPacket) {
	s.info = packetInfo{p.urgent, p.seq}
	if !p.piggyback {
		o.post(s, p.to, p.msg)
		return
	}
	space := o.wire.piggybackSpace(len(p.msg))
	s.messages, _ = o.broadcasts.drawInto(append(s.messages, p.msg), compoundOverhead, space)
	o.sendTogether(s, p.to)
	if !o.config.hasGossipRounds() {
		o.sendAlone(s, p.to, space)
	}
}

func (o *outbound) sendAll(packets []outPacket) {
	if len(packets) == 0 {
		return
	}
	s := o.takeScratch()
	defer o.giveScratch(s)
	for i := range packets {
		o.send(s, &packets[i])
	}
}

// sendAlone sends a membership broadcast that is longer than space in an oversized packet of its own. This happens only
// if UDPBufferSize is small.
func (o *outbound) sendAlone(s *packetScratch, to destination, space int) {
	if msg := o.broadcasts.drawAlone(space - compoundOverhead); msg != nil {
		s.messages = append(s.messages, msg)
		o.sendTogether(s, to)
	}
}

// sendTogether sends s.messages in as few packets as possible, and clears them: as compounds for the node with that
// name, or a single ping or ack without a wrapper (W16, W17).
func (o *outbound) sendTogether(s *packetScratch, to destination) {
	bare := len(s.messages) == 1 && (to.name == "" || !message(s.messages[0]).isBroadcast())
	for left := s.messages; len(left) > 0; {
		n, msg := compoundSize(left), left[0]
		if !bare && len(msg) <= maxPartLen {
			s.msg = appendTarget(appendCompound(s.msg[:0], left[:n]), to.name)
			msg = s.msg
		}
		o.post(s, to, msg)
		left = left[n:]
	}
	clear(s.messages)
	s.messages = s.messages[:0]
}

// post seals a message and sends it without blocking. A failure is logged, and the outcome of a ping goes to the core.
func (o *outbound) post(s *packetScratch, to destination, msg []byte) {
	info := s.info
	s.info.seq = 0 // a ping is in the first packet
	packet, err := o.seal(s, to, msg)
	switch q := o.queues[info.urgent]; {
	case err != nil:
		o.endWrite(info, to, 0, time.Time{}, err)
	case q != nil:
		addr := s.address(to)
		if q.put(addr.Addr, queuedPacket{packetInfo: info, buf: bytes.Clone(packet), name: to.name}) {
			return
		}
		o.meter.drop(outgoingPacket, 1)
		o.log.write(outgoingQueueFull, addr.Name, addr.Addr)
		if info.seq != 0 {
			o.engine.step(func(c *core, now instant) { c.prober.pingUnsent(now, info.seq, false) })
		}
	case s.batching && to.text == "" && to.addr.IsValid():
		o.addToBatch(s, to, len(packet))
	default:
		began := o.beginWrite(info)
		at, err := o.write(s, to, packet)
		o.endWrite(info, to, began, at, err)
	}
}

// sendFor sends the concatenation of parts for a public method. It blocks as long as the transport does.
func (o *outbound) sendFor(to destination, parts ...[]byte) (time.Time, error) {
	s := o.takeScratch()
	defer o.giveScratch(s)
	s.msg = s.msg[:0]
	for _, part := range parts {
		s.msg = append(s.msg, part...)
	}
	packet, err := o.seal(s, to, s.msg)
	if err != nil {
		return time.Time{}, err
	}
	return o.write(s, to, packet)
}

// seal compresses and encrypts a message. The packet is valid until s is used again.
func (o *outbound) seal(s *packetScratch, to destination, msg []byte) ([]byte, error) {
	if o.config.RequireNodeNames && to.name == "" {
		return nil, ErrNodeNameRequired
	}
	waiting := len(s.sealed)
	sealed := o.wire.sealPacket(s.sealed, msg, o.wantsChecksum(to))
	s.sealed = sealed[:waiting]
	o.meter.add(packetsSent, 1)
	o.meter.add(packetBytesSent, len(sealed)-waiting-len(o.wire.header))
	return sealed[waiting:], nil
}

// write passes a sealed packet to the transport.
func (o *outbound) write(s *packetScratch, to destination, packet []byte) (at time.Time, err error) {
	if o.adapter == nil && to.text == "" && to.addr.IsValid() {
		at, err = o.transport.sendDirect(packet, to.addr, to.name)
	} else {
		at, err = o.transport.WriteToAddress(packet, s.address(to))
	}
	return at, o.explainSize(err, len(packet))
}

// wantsChecksum reports whether the receiver is known to understand a checksum (W25). The receiver is the member to
// which the packet is addressed or, by a quirk of the format, a member whose name is the IP address of the destination.
func (o *outbound) wantsChecksum(to destination) bool {
	if to.node != nil {
		return to.node.PMax >= 5
	}
	if o.engine.view.addressNames.Load() == 0 {
		return false
	}
	n := o.engine.nodeNamed(hostOf(to.address().Addr))
	return n != nil && n.PMax >= 5
}

// beginWrite returns the time if the packet has a ping whose write the core wants timed.
func (o *outbound) beginWrite(info packetInfo) instant {
	if info.seq == 0 {
		return 0
	}
	return o.engine.now()
}

// endWrite tells the core when a ping was sent or that it could not be, and logs a failure.
func (o *outbound) endWrite(info packetInfo, to destination, began instant, at time.Time, err error) {
	switch {
	case info.seq == 0:
	case err == nil:
		o.engine.read(func(c *core, now instant) {
			c.pinger.noteSent(info.seq, o.engine.instantOf(now, at))
			c.pingTook(now, now.sub(began), o.program.ackTime())
			o.writeTime.Store(int64(now.sub(began)))
		})
	default:
		o.engine.step(func(c *core, now instant) { c.prober.pingUnsent(now, info.seq, remoteFailure(err)) })
	}
	if err != nil {
		o.logUnsent(info, to, err)
	}
}

// remoteFailure reports whether the other end is the likely cause of a failure to send.
func remoteFailure(err error) bool {
	var op *net.OpError
	if !errors.As(err, &op) {
		return false
	}
	switch {
	case strings.HasPrefix(op.Net, "tcp"):
		return op.Op == "dial" || op.Op == "read" || op.Op == "write"
	case strings.HasPrefix(op.Net, "udp"):
		return op.Op == "write"
	}
	return false
}

// sendQueue writes sealed packets to a custom transport, whose WriteTo may block, for instance to dial. Each address with
// pending packets has a writer goroutine, so packets to one peer stay in order and an unreachable peer delays no other.
// There is one sendQueue per urgency, so that gossip does not delay probes, nor probes acks.
type sendQueue struct {
	*outbound

	mu             sync.Mutex
	peers          map[string]*writer // by address
	peak           int                // for deleteFrom
	parked         *writer            // is reused, so that a transport that keeps up costs no goroutine per packet
	packets, bytes int
}

// writer is a goroutine that serves one address at a time. The lock of its sendQueue guards it.
type writer struct {
	addr    string
	queue   []queuedPacket
	packets int // queued or being written
	wake    chan struct{}
}

type queuedPacket struct {
	packetInfo
	buf     []byte // owned by the transport once it is written
	name    string
	expires instant // 0 if it does not
}

const (
	maxSenders  = 1024 // writers per queue; the source addresses of pings can be forged
	leastBehind = 4    // packets per peer that always fit: one step of the core can produce several
)

// put queues a packet without blocking, and reports whether there was room. After Shutdown it discards the packet.
func (q *sendQueue) put(addr string, p queuedPacket) bool {
	if p.urgent == urgentProbe { // or all pings of a long stall would leave at once when it ends
		p.expires = q.engine.now().add(max(q.config.ProbeInterval, time.Second))
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	w := q.peers[addr]
	switch {
	case q.life.isDown():
		return true
	case q.bytes > 0 && q.bytes+len(p.buf) > q.config.queueBytes(),
		w != nil && w.packets >= max(q.config.HandoffQueueDepth, leastBehind),
		w == nil && len(q.peers) >= maxSenders:
		return false
	case w == nil:
		if w, q.parked = q.parked, nil; w == nil {
			fresh := &writer{wake: make(chan struct{}, 1)}
			q.tasks.start(func() { q.work(fresh) })
			w = fresh
		}
		w.addr, q.peers[addr] = addr, w
		w.wake <- struct{}{}
	}
	w.queue, w.packets = append(w.queue, p), w.packets+1
	q.packets, q.bytes = q.packets+1, q.bytes+len(p.buf)
	return true
}

func (q *sendQueue) work(w *writer) {
	var batch []queuedPacket
	for stays := true; stays; {
		select {
		case <-w.wake:
		case <-q.life.ctx.Done():
			return
		}
		for batch, stays = q.next(w, batch); len(batch) > 0; batch, stays = q.next(w, batch) {
			for i := range batch {
				q.writeTo(w.addr, &batch[i])
			}
		}
	}
}

func (q *sendQueue) writeTo(addr string, p *queuedPacket) {
	if q.life.isDown() || p.expires != 0 && q.engine.now() > p.expires {
		q.meter.drop(outgoingPacket, 1)
		return
	}
	began := q.beginWrite(p.packetInfo)
	at, err := q.adapter.writeOwned(p.buf, Address{Addr: addr, Name: p.name})
	q.endWrite(p.packetInfo, destination{text: addr, name: p.name}, began, at, err)
}

// next exchanges the packets that are done for those that have been queued since. If there are none, the writer gives up
// its address, and is parked unless another one is.
func (q *sendQueue) next(w *writer, done []queuedPacket) (batch []queuedPacket, parked bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := range done {
		w.packets, q.packets, q.bytes = w.packets-1, q.packets-1, q.bytes-len(done[i].buf)
	}
	if clear(done); cap(done) > keepBatch {
		done = nil
	}
	if batch, w.queue = w.queue, done[:0]; len(batch) == 0 {
		deleteFrom(&q.peers, &q.peak, w.addr)
		q.parked = cmp.Or(q.parked, w)
	}
	return batch, q.parked == w
}

// gossipBacklog returns how many gossip packets for a node the transport has not taken yet.
func (o *outbound) gossipBacklog(n *Node) int {
	q := o.queues[urgentGossip]
	if q == nil {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.peers) > 0 { // saves formatting the address
		if w := q.peers[n.Address()]; w != nil {
			return w.packets
		}
	}
	return 0
}

// waiting returns how many packets the transport has not taken yet.
func (o *outbound) waiting() (n int) {
	for _, q := range o.queues {
		if q != nil {
			q.mu.Lock()
			n += q.packets
			q.mu.Unlock()
		}
	}
	return n
}

// pingCall is one call of Ping. After a successful call, the next one reuses it.
type pingCall struct {
	pingWaiter // its done channel also signals a failed write
	to         destination
	msg        []byte
	timeout    time.Duration // for the ack, counted from the end of the write
	timer      *time.Timer
	send       func()        // writes the ping, sets the fields below, then signals written
	written    chan struct{} // buffered
	sentAt     time.Time
	err        error
}

func (o *outbound) takePingCall() *pingCall {
	if call, ok := o.pingCalls.Get().(*pingCall); ok {
		return call
	}
	call := &pingCall{timer: time.NewTimer(time.Hour), written: make(chan struct{}, 1)}
	call.done = make(chan struct{}, 2) // for an ack and a failed write
	call.send = func() {
		if call.sentAt, call.err = o.sendFor(call.to, call.msg); call.err != nil {
			call.done <- struct{}{}
		}
		call.timer.Reset(call.timeout)
		call.written <- struct{}{}
	}
	return call
}

// startPing writes a ping on another goroutine. The first of these goroutines stays for later pings,
// because starting one and growing its stack costs as much as the rest of a Ping.
func (o *outbound) startPing(call *pingCall) {
	select {
	case o.pingWriter <- call:
	default:
		o.tasks.start(func() {
			call.send()
			if !o.hasPingWriter.Swap(true) {
				takeAll(o.life.ctx, o.pingWriter, func(next *pingCall) { next.send() })
			}
		})
	}
}
