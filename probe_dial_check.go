package memberlist

// This file performs dial checks, which keep packets for vanished hosts out of a custom transport.
// probe_slow_peers.go explains why, and decides which packets need a check.

import (
	"context"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// dialGate holds packets until their destination has passed a dial check, and drops them if the
// check fails.
type dialGate struct {
	nodeDeps
	engine  *engine
	enqueue func(Address, queuedPacket)              // passes a packet to its send queue
	check   func(to Address, report func(err error)) // streamManager.runDialCheck

	sawPacket       bool        // a packet has arrived; used only by the packet reader
	sawUDP          bool        // a packet came from a UDP address; used only by the packet reader
	sawConnection   bool        // a packet came from another address; used only by the packet reader
	usesConnections atomic.Bool // packets are taken to travel over connections; see noteSource
	hasBlocked      atomic.Bool // a write has taken longer than an ack may take

	mu         sync.Mutex
	peers      map[Address]*gatedPeer // nil while there are none
	sweptAt    instant                // when idle peers were last removed
	numDials   int                    // checks in progress
	numPackets int                    // packets that are held for all peers
	numBytes   int                    // total size of the held packets
}

// gatedPeer is the state of a destination that is being checked or has recently passed a check.
type gatedPeer struct {
	held         []queuedPacket
	rule         dialRule // the rule for the most recent packet
	numDials     int      // dials whose result is outstanding
	dialedAt     instant  // when the last dial started
	openDeadline instant  // when the last passed check expires
}

// maxDialChecks limits the checks in progress, because each uses a file descriptor and a ping-req
// can name any address. Beyond the limit, packets are sent unchecked, so that forged messages
// cannot keep the node from sending.
const maxDialChecks = 256

// noteSource infers the kind of transport from the source of a received packet, which may be nil.
// Over UDP, a packet to a vanished host costs nothing, and a dial does not predict its fate.
//
// Until its first packet, a custom transport counts as built on connections. When hosts vanish and
// their nodes restart, the senders of all peers may be stuck for many seconds, and a new process
// would meanwhile fill its own sender with packets that take minutes to time out.
func (g *dialGate) noteSource(from net.Addr) {
	if g.sawUDP {
		return
	}
	isFirst := !g.sawPacket
	g.sawPacket = true
	if from != nil {
		g.sawUDP = strings.HasPrefix(from.Network(), "udp")
		g.sawConnection = !g.sawUDP
	}
	if uses := g.sawConnection; isFirst || uses != g.usesConnections.Load() {
		g.usesConnections.Store(uses)
		g.engine.step(func(c *core, _ instant) { c.setUsesConnections(uses) })
	}
}

// noteWriteLatency records how long the transport took to write a packet. A transport that waits
// for the network needs dial checks for nodes that are gone, even if it reports UDP addresses.
func (g *dialGate) noteWriteLatency(d time.Duration) {
	if d > g.config.ackTimeout() {
		g.hasBlocked.Store(true)
	}
}

// send passes a packet to its send queue, immediately or after a dial check. It does not block.
func (g *dialGate) send(to Address, p queuedPacket) {
	isActive := g.usesConnections.Load() || g.hasBlocked.Load()
	if !isActive || p.isReply() {
		g.enqueue(to, p)
		return
	}
	var rule dialRule
	g.engine.read(func(q coreQueries, now instant) { rule = q.dialRule(now, to.Name, p.seq) })
	held := g.applyRule(to, p, rule)
	if !held {
		g.enqueue(to, p)
	} else if p.seq != 0 {
		g.engine.reportSend(sendResult{seq: p.seq, outcome: packetHeld})
	}
}

// applyRule starts a check of the destination if the rule requires one, and reports whether it has
// taken over the packet.
func (g *dialGate) applyRule(to Address, p queuedPacket, rule dialRule) (held bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.engine.now()
	g.sweep(now)
	if rule == dialNever {
		return false
	}
	peer := g.peers[to]
	if peer == nil {
		peer = new(gatedPeer)
	}
	if now < peer.openDeadline {
		return false
	}
	peer.rule = rule
	if g.mayDial(now, peer) {
		g.startCheck(now, to, peer)
	}
	if rule == dialAlongside || peer.numDials == 0 {
		return false
	}
	g.hold(peer, p)
	return true
}

// mayDial reports whether another dial to a peer may start. Dials overlap, because an earlier one
// may have lost a segment, which TCP takes a second or more to retransmit. Such dials leave half of
// the limit to other peers. The caller must hold g.mu.
func (g *dialGate) mayDial(now instant, peer *gatedPeer) bool {
	if peer.numDials == 0 {
		return g.numDials < maxDialChecks
	}
	return g.numDials < maxDialChecks/2 && now.sub(peer.dialedAt) >= g.config.slowThreshold()
}

// hold keeps a packet until a check ends, or drops it if the limits of a send queue are exceeded.
// The caller must hold g.mu.
func (g *dialGate) hold(peer *gatedPeer, p queuedPacket) {
	isFull := g.numBytes > 0 && g.numBytes+len(p.buf) > g.config.maxQueueBytes()
	if isFull || len(peer.held) >= g.config.peerQueueDepth() {
		g.meter.drop(dropKindOutgoingPacket, 1)
		return
	}
	peer.held = append(peer.held, p)
	g.numPackets++
	g.numBytes += len(p.buf)
}

// startCheck dials a peer on a new goroutine. The caller must hold g.mu.
func (g *dialGate) startCheck(now instant, to Address, peer *gatedPeer) {
	started := g.tasks.start(func() {
		g.check(to, func(err error) { g.handleDialResult(to, peer, now, err) })
		g.mu.Lock()
		defer g.mu.Unlock()
		g.numDials--
	})
	if !started {
		return
	}
	if g.peers == nil {
		g.peers = make(map[Address]*gatedPeer)
	}
	g.peers[to] = peer
	g.numDials++
	peer.numDials++
	peer.dialedAt = now
}

// handleDialResult sends or drops the packets that are held for a peer. A drop is neither logged
// nor counted, because the network would have lost the packet anyway.
func (g *dialGate) handleDialResult(to Address, peer *gatedPeer, dialedAt instant, err error) {
	if err == nil {
		g.engine.reportStream(dialCheckConnected{})
	}
	now := g.engine.now()
	g.mu.Lock()
	passed := g.passes(peer.rule, now.sub(dialedAt), err)
	if passed {
		peer.openDeadline = now.add(g.config.dialCheckInterval())
	}
	packets := peer.held
	peer.held = nil
	peer.numDials--
	g.mu.Unlock()

	numBytes := 0
	for _, p := range packets {
		numBytes += len(p.buf)
		if passed {
			g.enqueue(to, p)
		}
	}

	// The packets count as held until now, so that a flush cannot overlook them.
	g.mu.Lock()
	defer g.mu.Unlock()
	g.numPackets -= len(packets)
	g.numBytes -= numBytes
}

// passes reports whether packets may follow a dial that ended with err after the given time.
//
// A prompt failure shows that a packet would not block the transport either, and its cause may
// affect only streams. That does not apply to a timeout, "host unreachable" or "host is down",
// which are prompt if the dial has joined an earlier attempt.
func (g *dialGate) passes(rule dialRule, elapsed time.Duration, err error) bool {
	switch {
	case err == nil:
		return true
	case elapsed > g.config.slowThreshold():
		return false
	case isConnRefused(err):
		return rule != dialGone
	}
	return !isPeerAbsent(err)
}

// sweep occasionally removes the peers whose checks have ended and expired. The caller must hold
// g.mu.
func (g *dialGate) sweep(now instant) {
	if now.sub(g.sweptAt) < g.config.dialCheckInterval() {
		return
	}
	g.sweptAt = now
	maps.DeleteFunc(g.peers, func(_ Address, p *gatedPeer) bool { return p.numDials == 0 && now >= p.openDeadline })
	if len(g.peers) == 0 {
		g.peers = nil // a map never shrinks
	}
}

// numHeld returns the number of packets that are waiting for a check.
func (g *dialGate) numHeld() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.numPackets
}

// backlog returns the number of packets for n that are waiting for a recent dial. An older dial
// must not keep gossip from n, which may have returned since.
func (g *dialGate) backlog(n *Node) int {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.numPackets == 0 { // saves formatting the address
		return 0
	}
	peer := g.peers[n.FullAddress()]
	if peer == nil || g.engine.now().sub(peer.dialedAt) >= g.config.dialCheckInterval() {
		return 0
	}
	return len(peer.held)
}

// runDialCheck dials a peer and passes the result to report. It then pings the peer on the stream,
// which shows whether the node itself is running, and keeps a hashicorp/memberlist node from
// logging the empty stream as an error. The ack does not complete any probe.
func (sm *streamManager) runDialCheck(to Address, report func(err error)) {
	timeout := sm.config.TCPTimeout
	ctx, cancel := context.WithTimeout(sm.lifecycle.ctx, timeout)
	defer cancel()
	ps, err := sm.dial(ctx, to, timeout)
	report(err)
	if err != nil {
		return
	}
	defer ps.close()
	// Set a deadline, because closing a custom transport's stream may not interrupt a read.
	ps.deadline.fixAt(ps.dialedAt.Add(timeout))
	request := ping{SeqNo: 1, Node: borrow(to.Name)}
	if _, err := ps.ping(request.appendTo(nil)); err == nil {
		sm.engine.reportStream(dialCheckAcked{peer: to})
	}
}
