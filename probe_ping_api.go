package memberlist

// This file implements Memberlist.Ping, with which an application pings one node.

import (
	"context"
	"net"
	"time"
)

// Ping measures the round-trip time to a node, which does not have to be a known member. See
// [Memberlist.PingContext] for details.
//
// After sending the ping, it waits at most Config.ProbeTimeout for the ack, or longer for a distant
// member if Config.AdaptiveProbeTimeout is set. A transport that blocks gets that time plus one
// Config.ProbeInterval to send the ping.
func (m *Memberlist) Ping(node string, addr net.Addr) (time.Duration, error) {
	return m.PingContext(context.Background(), node, addr)
}

// PingContext sends a ping for the named node to addr, and returns the time from sending the packet
// to receiving the ack. A node with a different name does not ack. The ping does not change the
// local node's view of the cluster.
//
// PingContext waits as long as [Memberlist.Ping] does, or until ctx ends. If the ack does not
// arrive in time, errors.As finds a [NoPingResponseError] in the error. If ctx is canceled, it
// returns the context's error.
func (m *Memberlist) PingContext(ctx context.Context, node string, addr net.Addr) (time.Duration, error) {
	if err := m.lifecycle.checkRunning(); err != nil {
		return 0, err
	}
	call := m.outbound.getPingCall()
	call.to = toAddr(addr)
	call.to.name = node
	m.engine.step(func(c *core, now instant) {
		prepared := c.registerPing(now, call.to, &call.pingWaiter)
		call.msg = prepared.msg
		call.timeout = prepared.timeout
	})
	if m.outbound.mayBlock() {
		// Allow extra time, because the transport may have to dial.
		call.timer.Reset(call.timeout + m.config.ProbeInterval)
		m.outbound.startPing(call)
	} else {
		call.send()
	}
	err := m.awaitPing(ctx, call, call.done)
	if err == nil {
		// The ack can arrive before the write returns.
		err = m.awaitPing(ctx, call, call.written)
	}
	if err == nil {
		err = call.err
	}
	reusable := call.timer.Stop()
	if err != nil {
		m.engine.step(func(c *core, _ instant) { c.cancelPing(&call.pingWaiter) })
		return 0, err
	}
	if reusable {
		defer m.outbound.pingCalls.Put(call)
	}
	return call.rtt(m.engine.toInstant(m.engine.now(), call.sentAt)), nil
}

// awaitPing waits for one step of a ping to complete: the write or the ack.
func (m *Memberlist) awaitPing(ctx context.Context, call *pingCall, step <-chan struct{}) error {
	if len(step) > 0 { // cheaper than the select, and takes precedence over an expired timer
		<-step
		return nil
	}
	select {
	case <-step:
		return nil
	case <-call.timer.C:
		m.log.write(pingTimedOut, call.to.name, call.to.hostPort())
		return NoPingResponseError{node: call.to.name}
	case <-ctx.Done():
		return waitError(ctx, NoPingResponseError{node: call.to.name})
	case <-m.lifecycle.ctx.Done():
		return ErrShutdown
	}
}

// pingCall is the state of one call to Memberlist.Ping. It is pooled for reuse after a successful
// call.
type pingCall struct {
	pingWaiter // its done channel also signals a failed write
	to         destination
	msg        []byte        // the encoded ping
	timeout    time.Duration // ack timeout, measured from the end of the write
	timer      *time.Timer
	send       func()        // writes the ping, sets sentAt and err, then signals written
	written    chan struct{} // buffered
	sentAt     time.Time
	err        error
}

// getPingCall returns a pingCall from the pool, or a new one.
func (o *outbound) getPingCall() *pingCall {
	if call, ok := o.pingCalls.Get().(*pingCall); ok {
		return call
	}
	call := &pingCall{timer: time.NewTimer(time.Hour), written: make(chan struct{}, 1)}
	call.done = make(chan struct{}, 2) // capacity for both an ack and a failed write
	call.send = func() {
		call.sentAt, call.err = o.sendBlocking(call.to, call.msg)
		if call.err != nil {
			call.done <- struct{}{}
		}
		call.timer.Reset(call.timeout)
		call.written <- struct{}{}
	}
	return call
}

// startPing writes the ping of a Memberlist.Ping call on another goroutine, for a transport that
// may block. The first such goroutine stays alive to serve later pings, because starting a
// goroutine and growing its stack costs as much as the rest of a Ping.
func (o *outbound) startPing(call *pingCall) {
	select {
	case o.pingWriter <- call:
	default:
		o.tasks.start(func() {
			call.send()
			hadWriter := o.hasPingWriter.Swap(true)
			if !hadWriter {
				consumeChannel(o.lifecycle.ctx, o.pingWriter, func(next *pingCall) { next.send() })
			}
		})
	}
}
