package memberlist

import (
	"context"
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

// announce announces this node with new metadata. If returning is set, it brings back a node that has left.
func (a *announcing) announce(ctx context.Context, returning bool) (announcement, error) {
	return finish(&a.services, ctx, func(ctx context.Context) (made announcement, err error) {
		number := a.asked.Add(1)
		self := a.engine.self.Load()
		ip, port := self.Addr, self.Port // an update is no move
		if returning {
			if ip, port, err = a.address(); err != nil {
				return made, err
			}
		}
		meta, err := a.program.metadata()
		if err != nil {
			return made, err
		}
		if err := a.admitSelf(ctx, ip, port, meta); err != nil {
			if ctx.Err() != nil && a.life.ctx.Err() == nil && !returning {
				a.announceLater()
				return made, waitError(ctx, errUpdateTimeout)
			}
			return made, err
		}
		made.eventSeq = a.engine.step(func(c *core, now instant) {
			switch left := c.hasLeft(); {
			case left && !returning:
				err = ErrLeft
				return
			case !left && number < a.latest: // a later call has announced metadata that is as new or newer
				return
			case !left: // it may have moved in the meantime
				self := a.engine.self.Load()
				ip, port = self.Addr, self.Port
			}
			a.latest = max(a.latest, number)
			sent := make(chan struct{})
			c.announceSelf(now, ip, port, meta, func() { close(sent) })
			if c.liveMembers() > 1 {
				made.sent = sent
			}
		})
		return made, err
	})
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
			_, err := a.announce(a.life.ctx, false)
			if err != nil && !a.life.isDown() {
				a.log.write(metadataUnannounced, err)
			}
		}
	})
}
