package memberlist

// This file implements the deadline of a stream, which moves while a message makes progress. A
// fixed deadline would limit messages to what the link carries in TCPTimeout, and the retries of a
// larger one would occupy the link without ever succeeding.

import (
	"io"
	"net"
	"time"
)

const (
	// minStreamRate is the number of bytes per second, 64 kbit/s, at which a message can take any
	// length of time. A peer that trickles data therefore cannot hold a stream for free.
	minStreamRate = 8 << 10

	// streamChunkSize is the most that one write passes to a socket.
	streamChunkSize = 64 << 10
)

// streamDeadline is the I/O deadline of a stream. Each byte that is transferred postpones it by
// 1/minStreamRate seconds, but never to more than the timeout from now. A stalled peer is therefore
// cut off after the timeout, and a slower one than minStreamRate when it has fallen that far
// behind.
type streamDeadline struct {
	conn    net.Conn
	timeout time.Duration

	// ignoresProgress limits each message to the timeout. It is set for background state exchanges,
	// which repeat a large user state. They would otherwise saturate a slow link for good, and the
	// resulting false positives would start further exchanges.
	ignoresProgress bool

	earnedAt  time.Time // the deadline, given the progress so far; zero if the deadline is fixed
	appliedAt time.Time // the deadline of conn, which follows earnedAt in steps

	// extraTime is added to the next timeout. After a write, it is the time that the write took: on a
	// slow link, the end of the message is still in the buffers, where its progress is invisible.
	extraTime time.Duration
}

// restart starts the timeout of the next message.
func (d *streamDeadline) restart() {
	if d.ignoresProgress {
		d.fixAt(time.Now().Add(d.timeout))
		return
	}
	d.startAt(time.Now().Add(d.timeout + d.extraTime))
	d.extraTime = 0
}

// startAt sets a deadline that progress postpones.
func (d *streamDeadline) startAt(t time.Time) {
	d.earnedAt = t
	d.appliedAt = t
	_ = d.conn.SetDeadline(t)
}

// fixAt sets a deadline that progress does not postpone.
func (d *streamDeadline) fixAt(t time.Time) {
	d.earnedAt = time.Time{}
	_ = d.conn.SetDeadline(t)
}

// recordProgress records the transfer of n bytes, and reports whether the connection's deadline has
// moved. It moves in steps, so that a fast transfer does not reset a timer for each read.
func (d *streamDeadline) recordProgress(n int) (moved bool) {
	if d.earnedAt.IsZero() {
		return false
	}
	headroom := d.timeout - time.Until(d.earnedAt)
	d.earnedAt = d.earnedAt.Add(max(min(timeAtMinRate(n), headroom), 0))
	if d.earnedAt.Sub(d.appliedAt) <= d.timeout/16 {
		return false
	}
	d.startAt(d.earnedAt)
	return true
}

// timeAtMinRate returns how long n bytes take at minStreamRate.
func timeAtMinRate(n int) time.Duration { return time.Duration(n) * time.Second / minStreamRate }

// progressWriter writes to a stream, and postpones the stream's deadline as the data is accepted.
//
// A socket gets the data in chunks. Any other connection gets it in a single write, because a
// custom transport may rely on that, as it can with hashicorp/memberlist. If that write times out
// after a part of the data, the connection has proved to be a byte stream, and the write is
// resumed.
type progressWriter struct {
	to       io.Writer // the deadline's connection, or a wrapper of it
	deadline *streamDeadline
}

func (w progressWriter) Write(b []byte) (written int, err error) {
	d := w.deadline
	chunkSize := len(b)
	switch d.conn.(type) {
	case *net.TCPConn, interface{ NetConn() net.Conn }: // TLS cannot resume a write
		chunkSize = streamChunkSize
	}
	startedAt := time.Now()
	for more := true; more; {
		chunk := b[written:min(written+chunkSize, len(b))]
		var n int
		n, err = w.to.Write(chunk)
		written += n
		expired := isTimeout(err) && !time.Now().Before(d.appliedAt)
		moved := d.recordProgress(n)
		complete := err == nil && n == len(chunk)
		more = written < len(b) && (complete || (expired && moved))
	}
	d.extraTime = min(time.Since(startedAt), timeAtMinRate(written))
	return written, err
}
