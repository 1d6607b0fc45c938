package memberlist

import (
	"errors"
	"math"
	"net"
	"strings"
	"time"
)

// What the core and the program send goes through here: broadcasts are added, packets filled, encrypted and passed to
// the transport.

// compoundOverhead is the overhead of a message in a compound: its length.
const compoundOverhead = 2

// userOverhead is compoundOverhead and the type byte of a user message.
const userOverhead = 3

// send sends a packet: on this goroutine if that does not block, and otherwise through the queue of its urgency. If the
// queue is full, it drops the packet. If s gathers packets, it may wait there. The caller may reuse the message.
func (o *outbound) send(s *packetScratch, p *outPacket) {
	q := o.queues[p.urgent]
	if q == nil {
		o.sendNow(s, p)
		return
	}
	if p.piggyback && p.urgent == urgentReply && p.seq == 0 && o.pingsCarryShares() {
		o.fill(s, p) // now: later the program has queued what came with the ping, and a copy would go back to its sender
		p = &outPacket{to: p.to, urgent: p.urgent, parts: s.messages}
	}
	if q.put(p) {
		return
	}
	to := o.address(p.to)
	o.meter.drop(outgoingPacket, 1)
	o.log.write(outgoingQueueFull, to.Name, to.Addr)
	if p.seq != 0 {
		o.reportPing(p.seq, 0, time.Time{}, errQueueFull)
	}
}

func (o *outbound) sendAll(packets []outPacket) {
	s := o.takeScratch()
	defer o.giveScratch(s)
	for i := range packets {
		o.send(s, &packets[i])
	}
}

// sendNow sends a packet. It tells the core about a ping in it, and logs a failure.
func (o *outbound) sendNow(s *packetScratch, p *outPacket) {
	var began instant
	if p.seq != 0 {
		began = o.engine.now()
	}
	at, err := o.transmit(s, p)
	if p.seq != 0 {
		o.reportPing(p.seq, began, at, err)
	}
	if err != nil {
		o.logUnsent(s.what, p.to, err)
	}
}

// transmit builds a packet and sends it. A packet without a main message is gossip: it contains as many queued
// broadcasts as fit.
func (o *outbound) transmit(s *packetScratch, p *outPacket) (time.Time, error) {
	s.what = p.what()
	switch {
	case p.parts != nil:
		s.messages = append(s.messages[:0], p.parts...)
		return o.sendTogether(s, p.to)
	case p.share != nil:
		o.sendShare(s, p.to, p.share)
		return time.Time{}, nil
	case p.msg == nil:
		o.sendNews(s, p.to)
		return time.Time{}, nil
	case p.piggyback:
		return o.sendWithBroadcasts(s, p)
	}
	return o.write(s, p.to, p.msg)
}

// sendUser sends a user message in a packet of its own.
func (o *outbound) sendUser(to destination, msg []byte) error {
	s := o.takeScratch()
	defer o.giveScratch(s)
	s.msg = append(append(s.msg[:0], byte(userMsg)), msg...)
	_, err := o.write(s, to, s.msg)
	return err
}

// sendFor calls send, which sends something for a caller that waits for it. If the transport may block, it has a goroutine of
// its own, which may go on when nobody waits any more.
func (o *outbound) sendFor(send func()) {
	if o.queues[0] == nil {
		send()
		return
	}
	o.senders.start(send)
}

// sendWithBroadcasts sends a message, together with the broadcasts that fit into the same packet. If there are no rounds of
// gossip, it also sends news that is too long for that, in a packet of its own.
func (o *outbound) sendWithBroadcasts(s *packetScratch, p *outPacket) (time.Time, error) {
	space := o.fill(s, p)
	at, err := o.sendTogether(s, p.to)
	if !o.hasRounds() {
		o.sendAlone(s, p.to, space)
	}
	return at, err
}

// fill puts a message into s, and the broadcasts that fit beside it. It returns the room that there was for these.
func (o *outbound) fill(s *packetScratch, p *outPacket) (space int) {
	s.clearMessages()
	space = o.wire.piggybackSpace(len(p.msg))
	var used int
	s.messages, used = o.broadcasts.drawInto(append(s.messages, p.msg), compoundOverhead, space)
	if p.leaver || !o.pingsCarryShares() {
		return space
	}
	switch {
	case o.hasRounds() && o.program.getBroadcasts.isLate(): // a late answer for a round may be many packets long
	case p.urgent == urgentReply:
		s.addUsers(o.users.forAnswer(space-used), math.MaxInt)
	default:
		s.addUsers(o.users.take(space-used), math.MaxInt)
	}
	return space
}

func (o *outbound) hasRounds() bool { return o.config.GossipInterval > 0 && o.config.GossipNodes > 0 }

// pingsCarryShares reports whether broadcasts of the program go with pings and their answers, as in hashicorp/memberlist. They do
// if rounds of gossip are rare, or too few for the program. Otherwise no answer has to wait for GetBroadcasts.
func (o *outbound) pingsCarryShares() bool {
	c := o.config
	rare := !o.hasRounds() || c.ProbeInterval > 0 && c.GossipInterval >= c.ProbeInterval
	return (rare || o.users.needsRoom.Load()) && c.givenDelegate() != nil
}

// sendAlone sends a membership broadcast that is too long for the space in a packet of its own, which is longer than
// others. This happens only if UDPBufferSize is small.
func (o *outbound) sendAlone(s *packetScratch, to destination, space int) {
	msg := o.broadcasts.drawAlone(space - compoundOverhead)
	if msg == nil {
		return
	}
	s.clearMessages()
	s.messages = append(s.messages, msg)
	o.sendGossip(s, to)
}

// sendGossip is sendTogether for broadcasts alone. It logs a failure.
func (o *outbound) sendGossip(s *packetScratch, to destination) {
	defer storeMax(&o.gossipDone, o.gossipBegun.Add(1))
	if _, err := o.sendTogether(s, to); err != nil {
		o.logUnsent(s.what, to, err)
	}
}

// sendTogether sends the messages in s.messages in as few packets as possible: as compounds for the node with that
// name, or a single ping or ack without a wrapper (W16, W17).
func (o *outbound) sendTogether(s *packetScratch, to destination) (at time.Time, err error) {
	bare := len(s.messages) == 1 && (to.name == "" || !message(s.messages[0]).isBroadcast())
	for left := s.messages; len(left) > 0; {
		n, msg := compoundSize(left), left[0]
		if !bare && len(msg) <= maxPartLen {
			s.msg = appendTarget(appendCompound(s.msg[:0], left[:n]), to.name)
			msg = s.msg
		}
		sent, failed := o.write(s, to, msg)
		if len(left) == len(s.messages) {
			at, err = sent, failed
		} else if failed != nil {
			o.logUnsent(s.what, to, failed)
		}
		left = left[n:]
	}
	return at, err
}

// write encrypts a message and passes it to the transport. NetTransport does not keep the packet. Other transports may,
// so they receive a copy of exactly the right length.
func (o *outbound) write(s *packetScratch, to destination, msg []byte) (time.Time, error) {
	if o.config.RequireNodeNames && to.name == "" {
		return time.Time{}, ErrNodeNameRequired
	}
	waiting := len(s.sealed)
	sealed := o.wire.sealPacket(s.sealed, msg, o.wantsChecksum(to))
	s.sealed = sealed[:waiting]
	packet := sealed[waiting:]
	o.meter.add(packetsSent, 1)
	o.meter.add(packetBytesSent, len(packet)-len(o.wire.header))
	var at time.Time
	var err error
	switch {
	case to.text != "" || !to.addr.IsValid():
		at, err = o.transport.WriteToAddress(packet, o.address(to))
	case s.batching:
		o.addToBatch(s, to, len(packet))
	default:
		at, err = o.transport.sendDirect(packet, to.addr, to.name)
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
	n := o.engine.nodeNamed(hostOf(o.address(to).Addr))
	return n != nil && n.PMax >= 5
}

// reportPing reports to the core when a ping was sent, or that it could not be sent.
func (o *outbound) reportPing(seq uint32, began instant, at time.Time, err error) {
	if err == nil {
		program := o.program.payloadTook.least() + o.program.broadcastsTook.least()
		o.engine.read(func(c *core, now instant) {
			c.pingSent(seq, o.engine.instantOf(now, at))
			c.pingTook(now.sub(began), program)
		})
		return
	}
	o.engine.step(func(c *core, now instant) { c.pingUnsent(now, seq, remoteFailure(err)) })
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
