package memberlist

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
)

// announcing sends the cluster the data of this node: its address and the program's metadata. It keeps the
// announcements in order, so that the newest metadata counts.
type announcing struct {
	services
	transport carrier
	engine    *engine
	events    *notifier
	outbound  *outbound
	home      netip.AddrPort // where this node has started

	asked  atomic.Uint64 // number of announcements that have asked for the metadata
	latest uint64        // number of the latest one that was sent; guarded by the engine's lock
	late   atomic.Int64  // number of callers that reached their timeout

	numLeavesBegun, numLeavesEnded atomic.Uint64 // calls of Leave; see comeback.isCanceled
	numComebacks                   atomic.Int64  // comebacks in progress
}

// admitSelf applies the admission of alive messages to this node.
func (a *announcing) admitSelf(ctx context.Context, ip net.IP, port uint16, meta []byte) error {
	return a.admit(ctx, &alive{Node: borrow(a.config.Name), Addr: ip, Port: port, Meta: meta, Vsn: a.config.BuildVsnArray()})
}

// introduce makes the node a member of its own cluster, unless its AliveDelegate refuses.
func (a *announcing) introduce(ip net.IP, port uint16, meta []byte) {
	refusal := a.admitSelf(a.life.ctx, ip, port, meta)
	if refusal != nil {
		a.log.write(selfRefused, refusal)
	}
	if a.config.Name == "" {
		a.log.write(nodeNameless)
	}
	eventSeq := a.engine.step(func(c *core, now instant) {
		if refusal != nil {
			c.startAsLeft(now, ip, port, meta)
		} else {
			c.announceSelf(now, ip, port, meta, nil)
		}
		c.start(now)
		a.home = addrPortOf(ip, port)
		a.engine.self.Store(c.ownNode()) // before others may ask for it
		close(a.life.known)
	})
	_ = a.events.wait(a.life.ctx, eventSeq) // fails only after Shutdown
}

// announcement is what a caller can wait for.
type announcement struct {
	eventSeq uint64        // number of the last event that it caused
	sent     chan struct{} // closed when it has been gossiped; nil if that is not needed
}

// announce announces this node with new metadata.
func (a *announcing) announce(ctx context.Context) (announcement, error) {
	return finish(&a.services, ctx, func(ctx context.Context) (made announcement, err error) {
		number := a.asked.Add(1)
		meta, err := a.program.metadata()
		if err != nil {
			return made, err
		}
		self := a.engine.self.Load()
		if err := a.admitSelf(ctx, self.Addr, self.Port, meta); err != nil {
			if ctx.Err() != nil && !a.life.isDown() {
				a.announceLater()
				return made, waitError(ctx, errUpdateTimeout)
			}
			return made, err
		}
		made.eventSeq = a.engine.step(func(c *core, now instant) {
			if c.hasLeft() {
				err = ErrLeft
				return
			}
			made.sent = a.publish(c, now, number, meta)
		})
		return made, err
	})
}

// publish announces the local node as alive, with the metadata of the announcement with the given
// number, unless it is a member with metadata at least as new. It returns announcement.sent. The
// engine's lock is held.
func (a *announcing) publish(c *core, now instant, number uint64, meta []byte) chan struct{} {
	if !c.hasLeft() && number <= a.latest {
		return nil
	}
	a.latest = max(a.latest, number)
	self, sent := c.ownNode(), make(chan struct{})
	c.announceSelf(now, self.Addr, self.Port, meta, func() { close(sent) })
	if c.liveMembers() <= 1 {
		return nil
	}
	return sent
}

// announceLater announces this node when its AliveDelegate has answered. It is used after UpdateNode has reached its
// timeout, since the program's change must still spread. One goroutine does this for all such calls.
func (a *announcing) announceLater() {
	if a.late.Add(1) > 1 {
		return
	}
	a.tasks.start(func() {
		for callers := int64(0); !a.late.CompareAndSwap(callers, 0); {
			callers = a.late.Load()
			_, err := a.announce(a.life.ctx)
			if err != nil && !a.life.isDown() {
				a.log.write(metadataUnannounced, err)
			}
		}
	})
}

// comeback is the attempt of one Join to bring back a node that has left. The push/pulls of that
// Join offer the node as alive, but it becomes a member only when one of them has been accepted. A
// Join that fails therefore leaves the node as it was.
type comeback struct {
	owner          *announcing
	numLeavesEnded uint64 // when the Join began
	number         uint64 // of the announcement
	meta           []byte
	offered        uint32 // highest incarnation offered, or 0; guarded by the engine's lock
}

// beginComeback calls the delegates for a Join, and returns a comeback that the caller must end. It
// returns nil if the Join does not change the state of the node: it is a member, a Leave is in
// progress, or its own AliveDelegate rejects it.
func (a *announcing) beginComeback(ctx context.Context) (*comeback, error) {
	cb := &comeback{owner: a, numLeavesEnded: a.numLeavesEnded.Load()}
	if !a.engine.self.Load().gone() || cb.isCanceled() {
		return nil, nil
	}
	cb.number = a.asked.Add(1)
	self, err := finish(&a.services, ctx, func(ctx context.Context) (n Node, err error) {
		if n.Addr, n.Port, err = a.address(); err != nil {
			return n, err
		}
		if n.Meta, err = a.program.metadata(); err != nil {
			return n, err
		}
		n.Meta = bytes.Clone(n.Meta)
		return n, a.admitSelf(ctx, n.Addr, n.Port, n.Meta)
	})
	if errors.Is(err, ErrRejected) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	cb.meta = self.Meta
	a.numComebacks.Add(1)
	neverMember := false
	a.engine.step(func(c *core, now instant) {
		if neverMember = c.refuter.incarnation == 0; c.hasLeft() {
			c.moveSelf(now, self.Addr, self.Port)
		}
	})
	if neverMember { // its AliveDelegate rejected it in Create, so there is no leave to preserve
		cb.commit()
	}
	return cb, nil
}

// isCanceled reports whether a call of Leave has overlapped the Join. The Leave then takes effect
// last, so that a reconnect loop that keeps running cannot undo it.
func (cb *comeback) isCanceled() bool { return cb.owner.numLeavesBegun.Load() != cb.numLeavesEnded }

// offer sets the record of the local node in a push/pull to what commit would announce.
func (cb *comeback) offer(self *nodeRecord) {
	cb.owner.engine.read(func(c *core, _ instant) {
		switch n := c.self.node; {
		case !n.gone(): // another exchange has committed
			*self = nodeRecord{node: n, incarnation: c.self.incarnation}
		case !cb.isCanceled():
			cb.offered = c.refuter.upcomingIncarnation()
			n = newNode(n.Name, n.Addr, n.Port, cb.meta, n.vsn(), StateAlive)
			*self = nodeRecord{node: n, incarnation: cb.offered}
		}
	})
}

// commit makes the node a member again.
func (cb *comeback) commit() {
	cb.owner.engine.step(func(c *core, now instant) {
		if !cb.isCanceled() {
			cb.owner.publish(c, now, cb.number, cb.meta)
		}
	})
}

// end withdraws the offer unless the node is a member again, because a peer may have merged it
// although the exchange failed on this side.
func (cb *comeback) end() {
	cb.owner.numComebacks.Add(-1)
	cb.owner.engine.step(func(c *core, now instant) { c.repeatLeave(now, cb.offered) })
}

// mayMove reports whether the address of the local node may change: it is a member, or a Join is
// about to offer it.
func (a *announcing) mayMove() bool {
	return !a.engine.self.Load().gone() || a.numComebacks.Load() > 0
}
