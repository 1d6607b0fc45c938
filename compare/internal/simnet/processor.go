package simnet

// This file simulates limited CPU capacity.

import "time"

// Processor is a simulated CPU that several endpoints share. Everything they send or receive takes
// CPU time and waits for all earlier work. Under overload, packets therefore leave and arrive late,
// or are dropped because the socket queue is full. Timers are not delayed.
type Processor struct {
	cost   Cost
	idleAt time.Duration // when all work queued so far will be done
}

// Cost is the CPU time needed for one packet or stream segment, and for opening or accepting a
// stream. It is charged to both sides.
type Cost struct{ Packet, Stream time.Duration }

// NewProcessor returns a processor. The endpoints that share it must belong to the same network.
func NewProcessor(cost Cost) *Processor { return &Processor{cost: cost} }

// RunOn assigns the endpoint to a processor. Without a processor, its work takes no time.
func (e *Endpoint) RunOn(p *Processor) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.processor = p
}

// reserve queues work of the given cost and returns its completion time. The caller holds net.mu.
func (p *Processor) reserve(now, cost time.Duration) time.Duration {
	p.idleAt = max(p.idleAt, now) + cost
	return p.idleAt
}

// reserveCPU charges the endpoint's processor for one packet, or for one stream, and returns the
// time at which that work will be done. The caller holds net.mu.
func (e *Endpoint) reserveCPU(now time.Duration, stream bool) time.Duration {
	switch {
	case e.processor == nil:
		return now
	case stream:
		return e.processor.reserve(now, e.processor.cost.Stream)
	}
	return e.processor.reserve(now, e.processor.cost.Packet)
}
