package simnet

import "time"

// Processor is a processor that several endpoints share. Whatever they send or receive takes some
// of its time, and waits until all earlier work is done. So if there is too much to do, packets
// leave and arrive late, or are lost because the socket queue is full. Timers are not delayed.
type Processor struct {
	cost   Cost
	idleAt time.Duration // when all work so far will be done
}

// Cost is the processor time of one packet or segment of a stream, and of opening or accepting a
// stream. Each side pays it.
type Cost struct{ Packet, Stream time.Duration }

// NewProcessor returns a processor. Only endpoints of one network may share it.
func NewProcessor(cost Cost) *Processor { return &Processor{cost: cost} }

// RunOn makes the endpoint use a processor. Before, its work takes no time.
func (e *Endpoint) RunOn(p *Processor) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.processor = p
}

// reserve returns when something will be done that takes the given time. The caller holds net.mu.
func (p *Processor) reserve(now, cost time.Duration) time.Duration {
	p.idleAt = max(p.idleAt, now) + cost
	return p.idleAt
}

// reserveCPU returns when the process of the endpoint will have handled one more packet, or a stream.
// The caller holds net.mu.
func (e *Endpoint) reserveCPU(now time.Duration, stream bool) time.Duration {
	switch {
	case e.processor == nil:
		return now
	case stream:
		return e.processor.reserve(now, e.processor.cost.Stream)
	}
	return e.processor.reserve(now, e.processor.cost.Packet)
}
