package memberlist

import (
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"
)

const (
	// firstRedial is the pause after a failed connection to a node. It doubles after each further failure, up to
	// lastRedial. The actual pause is random, between half of that and all of it, so that nodes do not all return to a
	// node at once.
	firstRedial = 100 * time.Millisecond
	lastRedial  = 5 * time.Second

	// failureMemory is the time after a pause in which another failure leads to a longer one.
	failureMemory = 2 * lastRedial

	// keepQueue is the maximum memory that an empty queue keeps.
	keepQueue = 16 << 10
)

// peerKey identifies the destination of packets. Packets to one address for nodes with different names use different
// connections, since a connection is verified for one name.
type peerKey struct {
	addr netip.AddrPort
	text string // "host:port" if addr is not valid; the host is looked up for each dial
	node string // empty if it is not known, or if names do not matter
}

func (k peerKey) String() string {
	if k.addr.IsValid() {
		return k.addr.String()
	}
	return k.text
}

// tlsPeer is a node that packets are sent to: a queue, and the connection that takes the packets. After each change,
// proceed starts what has to happen next. The lock of the transport protects the fields.
type tlsPeer struct {
	transport *TLSTransport
	key       peerKey
	changed   sync.Cond // the queue or the connection

	frames  []byte // the queue
	packets int    // in the queue

	conn  *tlsConn      // it may still have to be opened; nil if there is none
	retry time.Duration // the longest pause after the last failure; 0 if the last connection was useful
	until time.Time     // the end of that pause, in which packets are dropped
}

// peer returns a peer, and adds it if necessary. It returns nil if there are too many. The lock is held.
func (t *TLSTransport) peer(key peerKey) *tlsPeer {
	p := t.mu.peers[key]
	if p == nil && len(t.mu.peers) < t.config.MaxPeers {
		p = &tlsPeer{transport: t, key: key}
		p.changed.L = &t.mu
		t.mu.peers[key] = p
	}
	return p
}

// enqueue queues a copy of a packet. It reports false if there was no room.
func (t *TLSTransport) enqueue(key peerKey, packet []byte) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peer(key)
	if p == nil {
		return false
	}
	defer p.proceed()
	if p.conn == nil && time.Now().Before(p.until) ||
		p.packets >= t.config.MaxQueuePackets || len(p.frames)+frameHeader+len(packet) > t.config.MaxQueueBytes {
		return false
	}
	p.frames = appendFrame(p.frames, packet)
	p.packets++
	return true
}

// proceed lets a connection take the packets, and opens one if there is none. It removes a peer that has neither
// packets nor a connection, and no failure to remember. The lock is held.
func (p *tlsPeer) proceed() {
	t := p.transport
	p.changed.Broadcast()
	switch {
	case p.conn != nil || t.stopped(): // Shutdown may already wait for the goroutines
	case p.packets > 0:
		c := new(tlsConn)
		p.conn = c
		t.group.Go(func() { p.dial(c) })
	case time.Since(p.until) >= failureMemory:
		delete(t.mu.peers, p.key)
	}
}

// dial opens a connection, and reads from it until it ends.
func (p *tlsPeer) dial(c *tlsConn) {
	t := p.transport
	t.dials.Add(1)
	to := Address{Addr: p.key.String(), Name: p.key.node}
	err := t.dialNode(t.ctx, c, p, to, t.config.HandshakeTimeout)
	if err == nil {
		if to.Name == "" {
			t.group.Go(func() { p.writeQueue(c) })
		}
		t.readPackets(c)
	}
	if !p.connEnded(c, err == nil) || err == nil || t.stopped() {
		return
	}
	t.failedDials.Add(1)
	level := levelWarn
	if isPeerAbsent(err) || closedByPeer(err) {
		level = levelDebug // as with UDP, reporting a missing peer is the failure detector's job
	}
	if t.faults.isNew(to.Addr, err) {
		t.log.Load().writeAt(level, packetDialFailed, to.Addr, err, to.Name)
	}
}

// greet writes the hello and the packets that wait, together.
func (p *tlsPeer) greet(c *tlsConn, hello []byte) {
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	if p.conn != c {
		c.abort() // the node has connected itself while this connection was opened
		return
	}
	p.frames = append(hello, p.frames...)
	p.transport.group.Go(func() { p.writeQueue(c) })
}

// adopt lets a peer use a connection that its node has opened, and returns the peer. A former connection is only read
// from now on: if the node has opened a new one, the former one has probably stopped working. adopt returns nil if
// there are too many peers.
func (t *TLSTransport) adopt(key peerKey, c *tlsConn) *tlsPeer {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peer(key)
	if p != nil {
		p.conn = c
		p.proceed()
		t.group.Go(func() { p.writeQueue(c) })
	}
	return p
}

// writeQueue writes what is queued, until the peer has another connection or none.
func (p *tlsPeer) writeQueue(c *tlsConn) {
	frames := p.dequeue(c, nil)
	for frames != nil && c.writeFrames(frames) == nil {
		frames = p.dequeue(c, frames)
	}
}

// dequeue waits for packets and removes them from the queue. It returns nil when the peer does not use the connection
// any more. written is the memory of the last packets, for the next queue.
func (p *tlsPeer) dequeue(c *tlsConn, written []byte) []byte {
	if cap(written) > keepQueue {
		written = nil
	}
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	for p.conn == c && p.packets == 0 {
		p.changed.Wait()
	}
	if p.conn != c {
		return nil
	}
	frames := p.frames
	p.transport.sent.Add(uint64(p.packets))
	p.frames, p.packets = written[:0], 0
	return frames
}

// connEnded is called when a connection has ended or could not be opened. It reports whether the peer was using it. If
// it was not accepted, or ended soon, the next one would probably not be better. Then it drops the queue, and packets
// are dropped for a while. The node can still open a connection itself.
func (p *tlsPeer) connEnded(c *tlsConn, accepted bool) bool {
	dropped := 0
	defer func() { p.transport.drop(dropped) }()
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	if p.conn != c {
		return false
	}
	p.conn = nil
	if accepted && time.Since(c.began) >= serviceTime {
		p.retry, p.until = 0, time.Time{}
	} else {
		p.retry = bounded(2*p.retry, firstRedial, lastRedial)
		pause := p.retry/2 + rand.N(p.retry/2)
		p.until = time.Now().Add(pause)
		time.AfterFunc(pause+failureMemory, func() {
			p.transport.mu.Lock()
			defer p.transport.mu.Unlock()
			if p.transport.mu.peers[p.key] == p {
				p.proceed() // removes the peer, unless it is in use again
			}
		})
		dropped, p.frames, p.packets = p.packets, nil, 0
	}
	p.proceed()
	return true
}

// renew closes the connection for packets to a node if the node has not answered on it. The next packet opens another
// one.
func (t *TLSTransport) renew(to netip.AddrPort, node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.mu.peers[peerKey{addr: unmapAddrPort(to), node: node}]
	if p != nil && p.conn != nil && p.conn.unanswered.Load() != 0 {
		p.conn.abort()
	}
}
