package simnet

// This file simulates the limited bandwidth of the link between a host and its switch.

import "time"

// frameOverhead is about the number of bytes that Ethernet, IP and TCP add to a segment. It is used
// for packets too.
const frameOverhead = 78

// link is one direction of a host's link: a FIFO queue of unlimited length. net.mu protects it.
type link struct {
	idleAt time.Duration // when everything that has been queued has passed
}

// enqueue queues size bytes that reach the link at the given time, and returns when they have
// passed. bandwidth is in bits per second.
func (l *link) enqueue(at time.Duration, size, bandwidth int) time.Duration {
	bits := time.Duration(8 * (size + frameOverhead))
	l.idleAt = max(l.idleAt, at) + bits*time.Second/time.Duration(bandwidth)
	return l.idleAt
}

// Backlog returns how long new data would wait for the endpoint's link, in the busier direction.
func (e *Endpoint) Backlog() time.Duration {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	return max(0, max(e.uplink.idleAt, e.downlink.idleAt)-e.net.Now())
}

// carry schedules the arrival of size bytes that are sent at the given time. They pass the sender's
// link, travel for delay, and pass the receiver's link. The caller holds n.mu.
func (n *Network) carry(from, to *Endpoint, size int, at, delay time.Duration, arrival event) {
	if n.conditions.Bandwidth <= 0 {
		n.schedule(at+delay, arrival)
		return
	}
	sentAt := from.uplink.enqueue(at, size, n.conditions.Bandwidth)
	n.schedule(sentAt+delay, &downlinkArrival{to: to, size: size, next: arrival})
}

// downlinkArrival is the event in which data reaches the receiver's link.
type downlinkArrival struct {
	to   *Endpoint
	size int
	next event // fires when the data has passed the link
}

func (a *downlinkArrival) fire(n *Network, now time.Duration) {
	n.schedule(a.to.downlink.enqueue(now, a.size, n.conditions.Bandwidth), a.next)
}
