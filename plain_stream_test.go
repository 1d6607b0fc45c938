package memberlist

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// These tests are about streams of a program's transport that can do no more than hashicorp/memberlist asks of them.

// dressedTransport changes the streams that it opens.
type dressedTransport struct {
	Transport
	dress func(net.Conn) net.Conn
}

func (t dressedTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := t.Transport.DialTimeout(addr, timeout)
	if err != nil {
		return nil, err
	}
	return t.dress(conn), nil
}

func dressing(dress func(net.Conn) net.Conn) func(*Config) {
	return func(cfg *Config) { cfg.Transport = dressedTransport{cfg.Transport, dress} }
}

// closeCounter stands for a stream whose Close closes a channel.
type closeCounter struct {
	net.Conn
	closes *atomic.Int32
}

func (c closeCounter) Close() error {
	c.closes.Add(1)
	return c.Conn.Close()
}

func TestStreamIsClosedOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var closes atomic.Int32
		c := newMesh(t)
		m, p := c.node("m", unmoved, dressing(func(conn net.Conn) net.Conn { return closeCounter{conn, &closes} })), c.puppet("p", nil)
		p.accept(func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		self := p.self()
		require.Error(t, m.exchanges.streamPing(ctx, Address{Addr: addrPortOf(self.Addr, self.Port).String()}, 1, time.Second))
		synctest.Wait()
		require.EqualValues(t, 1, closes.Load())
	})
}

// oneDeadline has no deadline for writing alone.
type oneDeadline struct {
	net.Conn
	t *testing.T
}

func (c oneDeadline) SetWriteDeadline(time.Time) error {
	c.t.Error("SetWriteDeadline was called")
	return nil
}

func TestSendReliableNeedsOnlySetDeadline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("m", dressing(func(conn net.Conn) net.Conn { return oneDeadline{conn, t} }))
		require.NoError(t, m.SendReliable(c.node("other").LocalNode(), []byte("hello")))
	})
}
