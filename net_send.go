package memberlist

import (
	"bytes"
	"errors"
	"net"
	"strings"
	"time"
)

// Packets are built and sealed on the goroutine that sends them. Only the write is deferred, and only on transports that
// may block.

// compoundOverhead is the overhead of a message in a compound: its length.
const compoundOverhead = 2

// userOverhead is compoundOverhead and the type byte of a user message.
const userOverhead = 3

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
