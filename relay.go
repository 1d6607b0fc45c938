package memberlist

import (
	"net/netip"
	"time"
)

// relayer serves the indirect probes (ping-req) of other nodes.
type relayer struct {
	*coreContext
	pinger *pinger

	relays quota // of pings on behalf of nodes that could not reach a target themselves
}

// relayRequest is an indirect ping that another node requested.
type relayRequest struct {
	seq       uint32
	requester destination
	source    netip.Prefix // the network from which the indirect ping came
	wantsNack bool
}

// relayedPing is a ping that serves such a request.
type relayedPing struct {
	pendingPing
	request  relayRequest
	nackSent bool
}

// maxRelays is the maximum number of pending pings on behalf of others.
const maxRelays = 4096

// handlePingReq pings a target for a node that could not reach it, with a sequence number and a source of its own (W71).
// It does not change the member table.
func (rl *relayer) handlePingReq(now instant, target destination, request relayRequest) {
	if rl.self == nil {
		return // not introduced yet
	}
	if !rl.relays.fits(request.source, 1) { // so one network cannot use up all of them
		rl.fx.metrics.relaysRefused++
		return
	}
	rl.relays.add(request.source, 1)
	p := &relayedPing{request: request}
	rl.pinger.register(now, &p.pendingPing, p)
	rl.timers.set(now.add(rl.cfg.nackTimeout()), &p.pendingPing)
	rl.fx.send(outPacket{
		to: target, msg: rl.pinger.message(p.seq, target.name), piggyback: rl.isMemberAt(borrow(target.name), target), urgent: urgentReply, seq: p.seq,
	})
}

// handleAck passes the answer on.
func (rl *relayer) handleAck(now instant, p *relayedPing) {
	rl.relays.add(p.request.source, -1)
	reply := ack{SeqNo: p.request.seq}
	rl.replyTo(p.request.requester, reply.appendTo(nil))
}

// handleTimeout sends the nack, early enough to arrive before the requester's probe ends, and then waits a little
// longer for a late answer.
func (rl *relayer) handleTimeout(now instant, p *relayedPing) {
	if p.request.wantsNack && !p.nackSent {
		p.nackSent = true
		n := nack{SeqNo: p.request.seq}
		rl.replyTo(p.request.requester, n.appendTo(nil))
		rl.timers.set(now.add(rl.cfg.answerTime()-rl.cfg.nackTimeout()), &p.pendingPing)
		return
	}
	rl.relays.add(p.request.source, -1)
	rl.pinger.forget(&p.pendingPing)
}

// nackTimeout is how long a relay waits before it sends a nack. The requester's round usually ends one
// ProbeTimeout after it asked, so a nack after a full ProbeTimeout, as in v0.7.0, comes too late.
func (cfg *Config) nackTimeout() time.Duration { return cfg.answerTime() * 4 / 5 }

// replyTo sends a message to a node that asked for it.
func (rl *relayer) replyTo(to destination, msg []byte) {
	rl.fx.send(outPacket{to: to, msg: msg, piggyback: rl.isMemberAt(borrow(to.name), to), urgent: urgentReply})
}
