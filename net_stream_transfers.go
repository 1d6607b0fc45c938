package memberlist

// This file keeps the local node's transfers of the user state from competing for a slow link:
//
//   - A fetch of the user state gives way to the push/pulls of a join. A node that restarts is
//     often found by a peer at about the time of its Join, which the fetch could make fail.
//   - A carrier serves one node at a time (reconnect_carry.go).
//   - The periodic push/pull waits for carriers and fetches, and so does Leave.

import (
	"context"
	"sync"
	"time"
)

// transferGroup tracks the running transfers of one kind. The zero value is an empty group.
type transferGroup struct {
	mu         sync.Mutex
	numRunning int
	idle       chan struct{} // closed when numRunning returns to 0; nil before the first transfer
}

// begin adds a transfer to the group. The function that it returns is idempotent.
func (g *transferGroup) begin() (end func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.numRunning == 0 {
		g.idle = make(chan struct{})
	}
	g.numRunning++
	return sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.numRunning--
		if g.numRunning == 0 {
			close(g.idle)
		}
	})
}

// wait returns when the group is empty, the timeout has passed, or ctx has ended.
func (g *transferGroup) wait(ctx context.Context, timeout time.Duration) {
	g.mu.Lock()
	idle := g.idle
	g.mu.Unlock()
	if idle != nil {
		closesWithin(ctx, idle, timeout)
	}
}

// watchResponse calls the request's onLinkIdle if the response is overdue, as when the peer is
// stuck in LocalState. Such a peer would otherwise delay the transfers with other peers.
func (es *exchangeStream) watchResponse() {
	onLinkIdle := es.exchange.onLinkIdle
	var overdue *time.Timer
	es.conn = &watchedConn{
		Conn: es.conn,
		onRequestEnd: func(size int) {
			// The request may still be in the buffers.
			overdue = time.AfterFunc(es.manager.config.ProbeTimeout+es.deadline.timeAtMinRate(size), onLinkIdle)
		},
		onResponse: func() bool {
			overdue.Stop()
			return true
		},
	}
}

// fetchContext returns the context for the push/pull of a fetch. It ends when a seed responds to
// the node's first join. Later joins do not interrupt a fetch, because a loop would starve it.
func (sm *streamManager) fetchContext() context.Context {
	if sm.beforeJoin.Err() == nil {
		return sm.beforeJoin
	}
	return sm.lifecycle.ctx
}
