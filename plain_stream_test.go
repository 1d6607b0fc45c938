package memberlist

import (
	"bytes"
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

// acceptingTransport changes the streams that others open.
type acceptingTransport struct {
	Transport
	streams chan net.Conn
}

func (t acceptingTransport) StreamCh() <-chan net.Conn { return t.streams }

func accepting(t *testing.T, dress func(net.Conn) net.Conn) func(*Config) {
	return func(cfg *Config) {
		inner, streams := cfg.Transport, make(chan net.Conn, 16)
		cfg.Transport = acceptingTransport{inner, streams}
		go takeAll(t.Context(), inner.StreamCh(), func(conn net.Conn) { streams <- dress(conn) })
	}
}

// halfDuplex cannot write while it reads.
type halfDuplex struct {
	net.Conn
	busy chan struct{}
}

func (c halfDuplex) Read(b []byte) (int, error) {
	c.busy <- struct{}{}
	defer func() { <-c.busy }()
	return c.Conn.Read(b)
}

func (c halfDuplex) Write(b []byte) (int, error) {
	time.Sleep(time.Millisecond) // a Read at the same time comes first
	c.busy <- struct{}{}
	defer func() { <-c.busy }()
	return c.Conn.Write(b)
}

func TestRefusalArrivesOnAHalfDuplexStream(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		key := func(b byte) func(*Config) {
			return func(cfg *Config) { cfg.SecretKey = bytes.Repeat([]byte{b}, 16) }
		}
		c := newMesh(t)
		patient := func(cfg *Config) { cfg.TCPTimeout = time.Minute } // it would read for longer than the guest waits
		seed := c.node("seed", key(1), patient, accepting(t, func(conn net.Conn) net.Conn { return halfDuplex{conn, make(chan struct{}, 1)} }))
		_, err := c.node("guest", key(2)).Join([]string{seed.LocalNode().Address()})
		require.ErrorIs(t, err, ErrDecrypt)
	})
}
