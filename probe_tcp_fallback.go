package memberlist

// This file sends pings on streams, above all the TCP fallback ping. prober.sendFallbackPing
// decides when a probe needs one.

import (
	"context"
	"log/slog"
	"time"
)

// maxFallbackPings limits the number of concurrent TCP fallback pings. Any further targets are
// pinged only by packet. The limit is needed because one message can concern thousands of nodes,
// and each connection uses a file descriptor.
const maxFallbackPings = 512

// runFallbackPing performs the TCP fallback ping of a probe and reports the result to the core. A
// failure to connect is not logged as an error, but does not count as contact with the target
// either.
func (sm *streamManager) runFallbackPing(t streamTask) {
	numRunning := sm.numFallbackPings.Add(1)
	defer sm.numFallbackPings.Add(-1)
	if numRunning > maxFallbackPings || sm.dispatcher.isFallbackPingDisabled(t.node.Name) {
		sm.engine.reportStream(fallbackPingResult{task: t, outcome: fallbackSkipped})
		return
	}
	ctx, cancel := context.WithTimeout(sm.lifecycle.ctx, t.timeout)
	defer cancel()
	if err := sm.ping(ctx, t.node.FullAddress(), t.seq, t.timeout); err != nil {
		if !isUnreachable(err) && !sm.lifecycle.isShutdown() {
			level := slog.LevelError
			if t.quiet { // the error would only repeat the one from a probe round
				level = slog.LevelDebug
			}
			sm.log.writeAt(level, fallbackPingFailed, err, t.node.Name, t.node.Address())
		}
		if isConnRefused(err) {
			sm.engine.reportStream(fallbackPingResult{task: t, outcome: fallbackRefused})
		}
		return
	}
	if !t.isSelfCheck() {
		sm.transport.resetPacketConn(addrPortOf(t.node.Addr, t.node.Port), t.node.Name)
	}
	sm.engine.reportStream(fallbackPingResult{task: t, outcome: fallbackAcked})
}

// ping opens a stream, sends a ping on it and waits for the matching ack (W59).
func (sm *streamManager) ping(ctx context.Context, to Address, seq uint32, timeout time.Duration) error {
	ps, err := sm.dial(ctx, to, timeout)
	if err != nil {
		return err
	}
	defer ps.close()
	// Set a deadline, because closing a custom transport's stream may not interrupt a read.
	ps.deadline.fixAt(ps.dialedAt.Add(timeout))
	// A node whose machine has changed its address stops receiving acks by packet, so check the
	// advertised address. This runs concurrently, so that the ping does not wait until peers have
	// learned the new address.
	sm.tasks.start(func() { sm.announcer.reviseAddr(sm.lifecycle.ctx, ps.conn, to) })
	self := sm.engine.self.Load()
	p := ping{
		SeqNo: seq, Node: borrow(to.Name),
		SourceAddr: self.Addr, SourcePort: self.Port, SourceNode: borrow(self.Name),
	}
	a, err := ps.ping(p.appendTo(nil))
	if err != nil {
		return err
	}
	if a.SeqNo != seq {
		return newKindError(ErrMalformed, "sequence number from ack (%d) doesn't match ping (%d)", a.SeqNo, seq)
	}
	return nil
}

// ping writes an encoded ping and reads the ack. The ack's fields are valid until the stream is
// closed.
func (ps *peerStream) ping(msg []byte) (a ack, err error) {
	if err := ps.write(msg); err != nil {
		return a, err
	}
	kind, err := ps.readResponseType()
	if err != nil {
		return a, err
	}
	if kind != ackMsg {
		return a, newKindError(ErrMalformed, "unexpected msgType (%d) from ping %s", kind, LogConn(ps.conn))
	}
	err = decodeValue(&ps.codec, &a)
	return a, err
}
