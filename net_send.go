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
	nodeDeps
	engine               *engine
	broadcasts           *TransmitLimitedQueue // about members; the application has a queue of its own
	framer               *framer
	transport            nodeTransport
	batcher              batchSender               // the transport, or nil if it cannot send batches
	adapter              *transportAdapter         // the adapter of a custom transport, or nil
	queues               [numPriorities]*sendQueue // nil if sending cannot block
	users                userBroadcastSource
	scratch              sync.Pool    // *packetScratch
	pingCalls            sync.Pool    // *pingCall
	lastPingWriteLatency atomic.Int64 // how long the transport took for the last ping

	pingWriter    chan *pingCall // unbuffered; see startPing
	hasPingWriter atomic.Bool
}

func newOutbound(s nodeDeps, e *engine, broadcasts *TransmitLimitedQueue, t nodeTransport) *outbound {
	o := &outbound{nodeDeps: s, engine: e, broadcasts: broadcasts, framer: newFramer(s.config), transport: t}
	o.batcher, _ = t.(batchSender)
	o.adapter, _ = t.(*transportAdapter)
	o.framer.udp = o.adapter == nil // TLSTransport carries as much in a packet as UDP
	o.users.dispatcher = s.dispatcher
	o.scratch.New = func() any { return new(packetScratch) }
	if o.mayBlock() {
		o.pingWriter = make(chan *pingCall)
		for i := range o.queues {
			o.queues[i] = &sendQueue{outbound: o, writers: make(map[string]*peerWriter)}
		}
	}
	return o
}

// mayBlock reports whether the transport may wait for the network when it sends a packet.
func (o *outbound) mayBlock() bool { return o.adapter != nil && o.adapter.mayBlock() }

// usesNames reports whether the transport needs the name of the node for each packet. UDP needs only an address. Others
// may send it to the node of that name alone, whoever has the address.
func (o *outbound) usesNames() bool { return o.batcher == nil || o.config.RequireNodeNames }

// wrapSizeError adds to an error that the packet was too long, if that was the case.
func (o *outbound) wrapSizeError(err error, size int) error {
	if err == nil || !o.framer.udp || size <= maxDatagramLen {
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
	priority sendPriority
	seq      uint32
}

// logSendError logs a failure to send. Repeats, and pings to nodes that are gone, are logged at debug level: if this node
// cannot send, its probes and its gossip report that.
func (o *outbound) logSendError(info packetInfo, to destination, err error) {
	what, level := "packet", packetSendFailed.level
	switch {
	case o.lifecycle.isShutdown():
		return
	case info.seq != 0:
		what = "UDP ping"
	case info.priority == priorityGossip:
		what = "gossip"
	case info.priority == priorityReply:
		what = "ack"
	default:
		level = levelDebug
	}
	addr := to.address()
	o.log.writeAt(level, packetSendFailed, what, addr.String(), err, to.name, addr.Addr)
}

// packetScratch is the memory for building packets: one after the other or, if batching is set, several that
// NetTransport sends with one system call. Batching makes a gossip round about 3 % cheaper, and the answers to a burst
// 15 %.
type packetScratch struct {
	messages    [][]byte // messages that go out together
	user        []byte   // user broadcasts with their type byte
	ack         []byte   // an encoded ack
	msg         []byte   // a compound
	burstStarts []int    // index in burst where each packet begins
	burst       [][]byte // messages about members for the packets of a burst
	sealed      []byte   // the packets that wait, and room for the next one

	info     packetInfo // of what is being sent
	lastAddr netip.AddrPort
	lastText string

	batching  bool
	batchEnds []int         // where the packets that wait end in sealed
	batch     []outDatagram // for them
}

// maxBatch limits the number of waiting packets, and so their memory: one packet can request hundreds of answers.
const maxBatch = 16

func (o *outbound) getScratch() *packetScratch { return o.scratch.Get().(*packetScratch) }

// releaseScratch sends the packets that s has gathered, and keeps its memory for others.
func (o *outbound) releaseScratch(s *packetScratch) {
	o.sendBatch(s)
	s.batching = false
	o.scratch.Put(s)
}

// getBatchingScratch returns a scratch that gathers packets of one kind until releaseScratch, if the transport can send them
// together.
func (o *outbound) getBatchingScratch() *packetScratch {
	s := o.getScratch()
	s.batching = o.batcher != nil
	return s
}

// addToBatch keeps the packet that was sealed last for sendBatch.
func (o *outbound) addToBatch(s *packetScratch, to destination, size int) {
	s.sealed = s.sealed[:len(s.sealed)+size]
	s.batchEnds = append(s.batchEnds, len(s.sealed))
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
	for i, end := range s.batchEnds {
		s.batch[i].buf = s.sealed[start:end]
		start = end
	}
	o.batcher.sendBatch(s.batch)
	for i := range s.batch {
		if d := &s.batch[i]; d.err != nil {
			o.logSendError(s.info, destination{addr: d.to, name: d.node}, o.wrapSizeError(d.err, len(d.buf)))
		}
	}
	clear(s.batch)
	s.batch, s.batchEnds, s.sealed = s.batch[:0], s.batchEnds[:0], s.sealed[:0]
}

// send sends a packet of the core without blocking, with as many membership broadcasts as fit if it may carry them. If s
// is batching, the packet may wait there. The caller may reuse the message.
func (o *outbound) send(s *packetScratch, p *outPacket) {
	s.info = packetInfo{p.priority, p.seq}
	if !p.piggyback {
		o.sendPacket(s, p.to, p.msg)
		return
	}
	space := o.framer.piggybackSpace(len(p.msg))
	s.messages, _ = o.broadcasts.drawInto(append(s.messages, p.msg), compoundOverhead, space)
	o.sendCompound(s, p.to)
	if !o.config.hasGossipRounds() {
		o.sendOversized(s, p.to, space)
	}
}

func (o *outbound) sendAll(packets []outPacket) {
	if len(packets) == 0 {
		return
	}
	s := o.getScratch()
	defer o.releaseScratch(s)
	for i := range packets {
		o.send(s, &packets[i])
	}
}

// sendOversized sends a membership broadcast that is longer than space in an oversized packet of its own. This happens only
// if UDPBufferSize is small.
func (o *outbound) sendOversized(s *packetScratch, to destination, space int) {
	if msg := o.broadcasts.drawOversized(space - compoundOverhead); msg != nil {
		s.messages = append(s.messages, msg)
		o.sendCompound(s, to)
	}
}

// sendCompound sends s.messages in as few packets as possible, and clears them: as compounds for the node with that
// name, or a single ping or ack without a wrapper (W16, W17).
func (o *outbound) sendCompound(s *packetScratch, to destination) {
	bare := len(s.messages) == 1 && (to.name == "" || !message(s.messages[0]).isBroadcast())
	for rest := s.messages; len(rest) > 0; {
		n, msg := numFirstPacketParts(rest), rest[0]
		if !bare && len(msg) <= maxPartLen {
			s.msg = appendTarget(appendCompound(s.msg[:0], rest[:n]), to.name)
			msg = s.msg
		}
		o.sendPacket(s, to, msg)
		rest = rest[n:]
	}
	clear(s.messages)
	s.messages = s.messages[:0]
}

// sendPacket seals a message and sends it without blocking. A failure is logged, and the outcome of a ping goes to the core.
func (o *outbound) sendPacket(s *packetScratch, to destination, msg []byte) {
	info := s.info
	s.info.seq = 0 // a ping is in the first packet
	packet, err := o.seal(s, to, msg)
	switch q := o.queues[info.priority]; {
	case err != nil:
		o.endWrite(info, to, 0, time.Time{}, err)
	case q != nil:
		addr := s.address(to)
		if q.put(addr.Addr, queuedPacket{packetInfo: info, buf: bytes.Clone(packet), name: to.name}) {
			return
		}
		o.meter.drop(dropKindOutgoingPacket, 1)
		o.log.write(outgoingQueueFull, addr.Name, addr.Addr)
		if info.seq != 0 {
			o.engine.step(func(c *core, now instant) { c.prober.handleSendFailure(now, info.seq, false) })
		}
	case s.batching && to.text == "" && to.addr.IsValid():
		o.addToBatch(s, to, len(packet))
	default:
		startedAt := o.beginWrite(info)
		at, err := o.write(s, to, packet)
		o.endWrite(info, to, startedAt, at, err)
	}
}

// sendBlocking sends the concatenation of parts for a public method. It blocks as long as the transport does.
func (o *outbound) sendBlocking(to destination, parts ...[]byte) (time.Time, error) {
	s := o.getScratch()
	defer o.releaseScratch(s)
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
	batchedLen := len(s.sealed)
	sealed := o.framer.appendPacket(s.sealed, msg, o.supportsChecksum(to))
	s.sealed = sealed[:batchedLen]
	o.meter.add(packetsSent, 1)
	o.meter.add(packetBytesSent, len(sealed)-batchedLen-len(o.framer.labelHeader))
	return sealed[batchedLen:], nil
}

// write passes a sealed packet to the transport.
func (o *outbound) write(s *packetScratch, to destination, packet []byte) (at time.Time, err error) {
	if o.adapter == nil && to.text == "" && to.addr.IsValid() {
		at, err = o.transport.sendPacket(packet, to.addr, to.name)
	} else {
		at, err = o.transport.WriteToAddress(packet, s.address(to))
	}
	return at, o.wrapSizeError(err, len(packet))
}

// supportsChecksum reports whether the receiver is known to understand a checksum (W25). The receiver is the member to
// which the packet is addressed or, by a quirk of the format, a member whose name is the IP address of the destination.
func (o *outbound) supportsChecksum(to destination) bool {
	if to.node != nil {
		return to.node.PMax >= 5
	}
	if o.engine.view.numIPNames.Load() == 0 {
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
func (o *outbound) endWrite(info packetInfo, to destination, startedAt instant, sentAt time.Time, err error) {
	switch {
	case info.seq == 0:
	case err == nil:
		o.engine.read(func(c *core, now instant) {
			c.pinger.noteSent(info.seq, o.engine.toInstant(now, sentAt))
			c.recordPingCost(now, now.sub(startedAt), o.dispatcher.ackCallbackLatency())
			o.lastPingWriteLatency.Store(int64(now.sub(startedAt)))
		})
	default:
		o.engine.step(func(c *core, now instant) { c.prober.handleSendFailure(now, info.seq, isRemoteFailure(err)) })
	}
	if err != nil {
		o.logSendError(info, to, err)
	}
}

// isRemoteFailure reports whether the other end is the likely cause of a failure to send.
func isRemoteFailure(err error) bool {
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

	mu                   sync.Mutex
	writers              map[string]*peerWriter // by address
	peakWriters          int                    // for deleteAndShrink
	parked               *peerWriter            // is reused, so that a transport that keeps up costs no goroutine per packet
	numPackets, numBytes int
}

// peerWriter is a goroutine that serves one address at a time. The lock of its sendQueue guards it.
type peerWriter struct {
	addr       string
	queue      []queuedPacket
	numPackets int // queued or being written
	wake       chan struct{}
}

type queuedPacket struct {
	packetInfo
	buf       []byte // owned by the transport once it is written
	name      string
	expiresAt instant // 0 if it does not
}

const (
	maxPeerWriters    = 1024 // writers per queue; the source addresses of pings can be forged
	minPeerQueueDepth = 4    // packets per peer that always fit: one step of the core can produce several
)

// put queues a packet without blocking, and reports whether there was room. After Shutdown it discards the packet.
func (q *sendQueue) put(addr string, p queuedPacket) bool {
	if p.priority == priorityProbe { // or all pings of a long stall would leave at once when it ends
		p.expiresAt = q.engine.now().add(max(q.config.ProbeInterval, time.Second))
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	w := q.writers[addr]
	switch {
	case q.lifecycle.isShutdown():
		return true
	case q.numBytes > 0 && q.numBytes+len(p.buf) > q.config.maxQueueBytes(),
		w != nil && w.numPackets >= max(q.config.HandoffQueueDepth, minPeerQueueDepth),
		w == nil && len(q.writers) >= maxPeerWriters:
		return false
	case w == nil:
		if w, q.parked = q.parked, nil; w == nil {
			fresh := &peerWriter{wake: make(chan struct{}, 1)}
			q.tasks.start(func() { q.work(fresh) })
			w = fresh
		}
		w.addr, q.writers[addr] = addr, w
		w.wake <- struct{}{}
	}
	w.queue, w.numPackets = append(w.queue, p), w.numPackets+1
	q.numPackets, q.numBytes = q.numPackets+1, q.numBytes+len(p.buf)
	return true
}

func (q *sendQueue) work(w *peerWriter) {
	var batch []queuedPacket
	for parked := true; parked; {
		select {
		case <-w.wake:
		case <-q.lifecycle.ctx.Done():
			return
		}
		for batch, parked = q.nextBatch(w, batch); len(batch) > 0; batch, parked = q.nextBatch(w, batch) {
			for i := range batch {
				q.writeTo(w.addr, &batch[i])
			}
		}
	}
}

func (q *sendQueue) writeTo(addr string, p *queuedPacket) {
	if q.lifecycle.isShutdown() || p.expiresAt != 0 && q.engine.now() > p.expiresAt {
		q.meter.drop(dropKindOutgoingPacket, 1)
		return
	}
	startedAt := q.beginWrite(p.packetInfo)
	at, err := q.adapter.writeOwned(p.buf, Address{Addr: addr, Name: p.name})
	q.endWrite(p.packetInfo, destination{text: addr, name: p.name}, startedAt, at, err)
}

// nextBatch exchanges the packets that are done for those that have been queued since. If there are none, the writer gives up
// its address, and is parked unless another one is.
func (q *sendQueue) nextBatch(w *peerWriter, done []queuedPacket) (batch []queuedPacket, parked bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := range done {
		w.numPackets, q.numPackets, q.numBytes = w.numPackets-1, q.numPackets-1, q.numBytes-len(done[i].buf)
	}
	if clear(done); cap(done) > maxRetainedBatch {
		done = nil
	}
	if batch, w.queue = w.queue, done[:0]; len(batch) == 0 {
		deleteAndShrink(&q.writers, &q.peakWriters, w.addr)
		q.parked = cmp.Or(q.parked, w)
	}
	return batch, q.parked == w
}

// gossipBacklog returns how many gossip packets for a node the transport has not taken yet.
func (o *outbound) gossipBacklog(n *Node) int {
	q := o.queues[priorityGossip]
	if q == nil {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.writers) > 0 { // saves formatting the address
		if w := q.writers[n.Address()]; w != nil {
			return w.numPackets
		}
	}
	return 0
}

// numQueuedPackets returns how many packets the transport has not taken yet.
func (o *outbound) numQueuedPackets() (n int) {
	for _, q := range o.queues {
		if q != nil {
			q.mu.Lock()
			n += q.numPackets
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

func (o *outbound) getPingCall() *pingCall {
	if call, ok := o.pingCalls.Get().(*pingCall); ok {
		return call
	}
	call := &pingCall{timer: time.NewTimer(time.Hour), written: make(chan struct{}, 1)}
	call.done = make(chan struct{}, 2) // for an ack and a failed write
	call.send = func() {
		if call.sentAt, call.err = o.sendBlocking(call.to, call.msg); call.err != nil {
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
				consumeChannel(o.lifecycle.ctx, o.pingWriter, func(next *pingCall) { next.send() })
			}
		})
	}
}
