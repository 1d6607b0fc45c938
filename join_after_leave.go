package memberlist

// This file implements reentry, in which a Join makes the local node a member again after a leave.

import (
	"bytes"
	"context"
	"errors"
)

// reentry is one Join call's attempt to bring back a node that has left. The push/pulls of that
// Join offer the node as alive, but it becomes a member only when one of them has been accepted. A
// Join that fails therefore leaves the node as it was.
type reentry struct {
	announcer          *selfAnnouncer
	numLeavesEnded     uint64 // the announcer's count when the Join began
	seq                uint64 // sequence number of the announcement
	meta               []byte
	offeredIncarnation uint32 // highest incarnation offered, or 0; guarded by the engine's lock
}

// beginReentry calls the delegates on behalf of a Join, and returns a reentry on which the caller
// must call end. It returns nil if the Join does not change the local node's state, because the
// node is already a member, a Leave is in progress or final, or its own AliveDelegate rejects it.
func (a *selfAnnouncer) beginReentry(ctx context.Context) (*reentry, error) {
	r := &reentry{announcer: a, numLeavesEnded: a.numLeavesEnded.Load()}
	if !a.engine.self.Load().isGone() || r.isCanceled() {
		return nil, nil
	}
	if r.numLeavesEnded > 0 && a.isLeaveFinal {
		return nil, nil
	}
	r.seq = a.lastSeq.Add(1)
	self, err := runDetached(&a.nodeDeps, ctx, func(ctx context.Context) (n Node, err error) {
		if n.Addr, n.Port, err = a.resolveAddr(); err != nil {
			return n, err
		}
		if n.Meta, err = a.dispatcher.callNodeMeta(); err != nil {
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
	r.meta = self.Meta
	a.numReentries.Add(1)
	var local localStatus
	a.engine.step(func(c *core, now instant) {
		local = c.queries().local()
		if !local.isMember {
			c.moveSelf(now, self.Addr, self.Port)
		}
	})
	if local.neverMember { // its AliveDelegate rejected it in Create, so there is no leave to preserve
		r.commit()
	}
	return r, nil
}

// isCanceled reports whether a call of Leave has overlapped the Join. The Leave then takes effect
// last, so that a reconnect loop that keeps running cannot undo it.
func (r *reentry) isCanceled() bool { return r.announcer.numLeavesBegun.Load() != r.numLeavesEnded }

// offer sets the record of the local node in a push/pull to what commit would announce.
func (r *reentry) offer(self *nodeRecord) {
	r.announcer.engine.read(func(q coreQueries, _ instant) {
		switch {
		case q.local().isMember: // another exchange has committed
			*self = q.offeredRecord(r.meta)
		case !r.isCanceled():
			*self = q.offeredRecord(r.meta)
			r.offeredIncarnation = self.incarnation
		}
	})
}

// commit makes the node a member again.
func (r *reentry) commit() {
	r.announcer.engine.step(func(c *core, now instant) {
		if !r.isCanceled() {
			r.announcer.publish(c, now, r.seq, r.meta)
		}
	})
}

// end withdraws the offer unless the node is a member again, because a peer may have merged it
// although the exchange failed on this side.
func (r *reentry) end() {
	r.announcer.numReentries.Add(-1)
	r.announcer.engine.step(func(c *core, now instant) { c.withdrawOffer(now, r.offeredIncarnation) })
}
