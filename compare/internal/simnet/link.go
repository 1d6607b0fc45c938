package simnet

// This file simulates the limited bandwidth of the link between a host and its switch.

import "time"

// frameOverhead is about the number of bytes that Ethernet, IP and TCP add to a segment. It is used
// for packets too.
const frameOverhead = 78

// link is one direction of a host's link: a FIFO queue of unlimited length. With
// Conditions.FairLinks, each stream has at most one segment in that queue, so the streams take
// turns and a packet waits for only one segment of each. net.mu protects a link.
type link struct {
	bandwidth int           // in bits per second; 0 means unlimited
	idleAt    time.Duration // when everything in the queue has passed
	drainedAt time.Duration // when the held segments have passed too

	// held has an entry for each stream with a segment in the queue, which lists its later
	// segments.
	held        map[*stream][]*crossing
	peakBacklog time.Duration
}

// timeFor returns how long size bytes occupy the link.
func (l *link) timeFor(size int) time.Duration {
	return time.Duration(8*(size+frameOverhead)) * time.Second / time.Duration(l.bandwidth)
}

// crossing is a packet or a segment on its way through a link. It fires when it has passed.
type crossing struct {
	link   *link
	size   int
	stream *stream // nil unless the data has to take turns

	delay time.Duration // from the end of the link to next
	next  event
}

// cross passes data through a link, which it reaches at the given time. The caller holds n.mu.
func (n *Network) cross(c *crossing, at time.Duration) {
	l := c.link
	if l.bandwidth <= 0 {
		n.schedule(at+c.delay, c.next)
		return
	}
	l.drainedAt = max(l.drainedAt, at) + l.timeFor(c.size)
	l.peakBacklog = max(l.peakBacklog, l.drainedAt-at)
	if c.stream == nil {
		n.schedule(l.enqueue(at, c.size)+c.delay, c.next)
		return
	}
	if later, isQueued := l.held[c.stream]; isQueued {
		l.held[c.stream] = append(later, c)
		return
	}
	if l.held == nil {
		l.held = make(map[*stream][]*crossing)
	}
	l.held[c.stream] = nil
	n.schedule(l.enqueue(at, c.size), c)
}

// enqueue queues size bytes that reach the link at the given time, and returns when they have
// passed.
func (l *link) enqueue(at time.Duration, size int) time.Duration {
	l.idleAt = max(l.idleAt, at) + l.timeFor(size)
	return l.idleAt
}

func (c *crossing) fire(n *Network, now time.Duration) {
	n.schedule(now+c.delay, c.next)
	l := c.link
	later := l.held[c.stream]
	if len(later) == 0 {
		delete(l.held, c.stream)
		return
	}
	l.held[c.stream] = later[1:]
	n.schedule(l.enqueue(now, later[0].size), later[0])
}

// dropHeld drops the segments for a stream that still wait for their turn. They stand for the
// sender's buffer, which a reset empties.
func (l *link) dropHeld(to *stream) {
	later := l.held[to]
	if len(later) == 0 {
		return
	}
	for _, c := range later {
		l.drainedAt -= l.timeFor(c.size)
	}
	l.held[to] = nil // one segment is still in the queue
}

// SetBandwidth replaces Conditions.Bandwidth for the endpoint's link. It must be called before
// anything is sent.
func (e *Endpoint) SetBandwidth(bitsPerSecond int) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.uplink.bandwidth = bitsPerSecond
	e.downlink.bandwidth = bitsPerSecond
}

// TakePeakBacklog returns the longest time for which the endpoint's link had data to pass, in the
// busier direction, since the previous call.
func (e *Endpoint) TakePeakBacklog() (peak time.Duration) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	for _, l := range []*link{&e.uplink, &e.downlink} {
		peak = max(peak, l.peakBacklog)
		l.peakBacklog = max(0, l.drainedAt-e.net.Now())
	}
	return peak
}

// Window returns the number of bytes that a stream may have in flight on a link of some bandwidth.
// On a fair link it follows the bandwidth, as a kernel's send buffer follows the congestion window.
func (c Conditions) Window(bandwidth int) int {
	const minWindowSize = 32 << 10
	if !c.FairLinks || bandwidth <= 0 {
		return windowSize
	}
	bytesPerSecond := bandwidth / 8
	return min(max(bytesPerSecond/2, minWindowSize), windowSize)
}

func (s *stream) window() int {
	c := &s.net.conditions
	return min(c.Window(s.local.uplink.bandwidth), c.Window(s.remote.downlink.bandwidth))
}

// carry schedules the arrival of size bytes that are sent at the given time. They pass the sender's
// link, travel for delay, and pass the receiver's link. The caller holds n.mu.
func (n *Network) carry(from, to *Endpoint, size int, at, delay time.Duration, arrival event) {
	if from.uplink.bandwidth <= 0 && to.downlink.bandwidth <= 0 {
		n.schedule(at+delay, arrival)
		return
	}
	var flow *stream
	if g, isSegment := arrival.(*segment); isSegment && n.conditions.FairLinks {
		flow = g.to
	}
	down := &downlinkArrival{link: &to.downlink, size: size, stream: flow, next: arrival}
	n.cross(&crossing{link: &from.uplink, size: size, stream: flow, delay: delay, next: down}, at)
}

// downlinkArrival is the event in which data reaches the receiver's link.
type downlinkArrival crossing

func (a *downlinkArrival) fire(n *Network, now time.Duration) { n.cross((*crossing)(a), now) }
