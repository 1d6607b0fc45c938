package memberlist

// This file orders the closing of a stream after the writes to it. A timeout or Shutdown closes a
// stream from another goroutine. A socket tolerates that, but an inbound stream of a custom
// transport may be the response of an HTTP handler, as in ckit, where a Write after Close panics.

import (
	"net"
	"sync/atomic"
	"time"
)

// writeInterruptTimeout is how long a close waits for a write that ignores its deadline. By then
// the write is blocked inside the transport, and only Close can end it.
const writeInterruptTimeout = time.Second

// closeGuard closes a connection once, and keeps the writes that pass through it from beginning
// after that. Writes must not be concurrent, but any goroutine may call close.
type closeGuard struct {
	conn    net.Conn
	writing atomic.Bool // a Write is in progress
	closing atomic.Bool // close has been called
	closed  atomic.Bool // a custom transport's stream may not tolerate a second Close
}

// Write writes to the connection unless close has been called. Write and close each set their own
// flag before they read the other's, so at least one of them notices the other.
func (g *closeGuard) Write(b []byte) (int, error) {
	g.writing.Store(true)
	defer g.finishWrite()
	if g.closing.Load() {
		return 0, net.ErrClosed
	}
	return g.conn.Write(b)
}

func (g *closeGuard) finishWrite() {
	g.writing.Store(false)
	if g.closing.Load() {
		g.closeNow()
	}
}

// close closes the connection. If a write is in progress, close interrupts the write instead, and
// the connection is closed when the write returns.
func (g *closeGuard) close() {
	g.closing.Store(true)
	if !g.writing.Load() {
		g.closeNow()
		return
	}
	time.AfterFunc(writeInterruptTimeout, g.closeNow)
	_ = g.conn.SetDeadline(time.Now())
}

func (g *closeGuard) closeNow() {
	if !g.closed.Swap(true) {
		_ = g.conn.Close()
	}
}
