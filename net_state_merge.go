package memberlist

// This file admits and merges the remote state that a push/pull or delta sync has received.

import (
	"cmp"
	"time"
	"unsafe"
)

// admit decides which of the peer's records will be merged. It takes a new snapshot of the local
// state, which may have changed since the previous one.
func (es *exchangeStream) admit() error {
	if err := es.prepareAdmission(); err != nil {
		return err
	}
	return es.manager.admitRemoteState(es.codec.ctx, &es.exchange)
}

// prepareAdmission loads the local state that admitRemoteState needs, tells the core which records
// will wait for the AliveDelegate, and charges the memory that admission will use.
func (es *exchangeStream) prepareAdmission() error {
	if es.exchange.join {
		es.exchange.admission = es.manager.order.beginJoin()
	}
	es.loadLocalState()
	if es.manager.config.effectiveAlive() != nil {
		es.manager.engine.step(func(c *core, now instant) {
			for i := range es.exchange.remote {
				if s := &es.exchange.remote[i]; s.State == StateAlive {
					a := s.alive()
					c.handleUnadmitted(now, &a)
				}
			}
		})
	}
	// The MergeDelegate receives a copy of the remote nodes.
	if es.exchange.join && es.manager.config.effectiveMerge() != nil {
		return es.codec.charge(es.codec.consumed + len(es.exchange.remote)*int(unsafe.Sizeof(Node{})))
	}
	return nil
}

// merge applies the peer's records and user state, which admit must have accepted. It returns the
// sequence number of the last event.
func (es *exchangeStream) merge() (eventSeq uint64) {
	merged := es.manager.initialState.trackMerge(&es.exchange)
	defer merged()
	remote := es.receivedState()
	switch {
	case remote.initiator && remote.join:
		remote.seed = comparableAddr(es.to)
	case remote.initiator:
		remote.partner = es.to.Name
	case len(remote.entries) == 1: // a member would list more nodes
		remote.requester = remoteAddrString(es.conn)
	}
	eventSeq = es.manager.engine.step(func(c *core, now instant) {
		es.exchange.viewChanged = c.handleRemoteState(now, remote)
	})
	es.manager.order.endJoin(es.exchange.admission)
	if len(es.exchange.userState) > 0 && es.manager.config.effectiveDelegate() != nil {
		// The application learns of the nodes before it receives their state, unless the caller's
		// context ends first.
		_ = es.manager.engine.events.wait(es.codec.ctx, eventSeq)
		es.manager.dispatcher.callMergeRemoteState(es.exchange.userState, es.exchange.join)
	}
	// An inbound exchange without records is only an inspection, such as Peek, and does not count.
	if es.exchange.initiator || len(es.exchange.remote) > 0 {
		es.manager.lastExchange.Store(&lastExchange{time.Now(), es.peerName()})
	}
	return eventSeq
}

// receivedState returns the peer's records, with the local node's role in the exchange.
func (es *exchangeStream) receivedState() remoteState {
	return remoteState{entries: es.exchange.remote, initiator: es.exchange.initiator, join: es.exchange.join}
}

// peerName returns the peer's name, or its address if the name is unknown. A responder identifies
// the initiator as the first node listed at the connection's remote IP address, because nodes of
// this library list themselves first (W54).
func (es *exchangeStream) peerName() string {
	from := remoteAddrPort(es.conn).Addr()
	for i := range es.exchange.remote {
		if n := &es.exchange.remote[i]; !es.exchange.initiator && addrPortOf(n.Addr, 0).Addr() == from {
			return n.Name.clone()
		}
	}
	return cmp.Or(es.to.Name, es.to.Addr, remoteAddrString(es.conn))
}
