package memberlist

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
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

// anonymous does not know its own address.
type anonymous struct {
	net.Conn
	t *testing.T
}

func (c anonymous) LocalAddr() net.Addr {
	c.t.Error("LocalAddr was called")
	return nil
}

func TestJoinNeedsNoLocalAddr(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m, other := c.node("m", dressing(func(conn net.Conn) net.Conn { return anonymous{conn, t} })), c.node("other")
		_, err := m.Join([]string{other.LocalNode().Address()})
		require.NoError(t, err)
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

// answerAtClose sends what was written when it is closed, and has no deadlines. After an answer, Read returns late at once, or
// waits if that is nil.
type answerAtClose struct {
	net.Conn
	late   error
	answer atomic.Pointer[[]byte]
}

func (c *answerAtClose) SetDeadline(time.Time) error { return nil }

func (c *answerAtClose) Read(b []byte) (int, error) {
	if c.late != nil && c.answer.Load() != nil {
		return 0, c.late
	}
	return c.Conn.Read(b)
}

func (c *answerAtClose) Write(b []byte) (int, error) {
	answer := bytes.Clone(b)
	c.answer.Store(&answer)
	return len(b), nil
}

func (c *answerAtClose) Close() error {
	if answer := c.answer.Load(); answer != nil {
		_, _ = c.Conn.Write(*answer)
	}
	return c.Conn.Close()
}

// askOnce loses or refuses its second Write.
type askOnce struct {
	net.Conn
	late  error
	asked bool
}

func (c *askOnce) Write(b []byte) (int, error) {
	if c.asked {
		return len(b), c.late
	}
	c.asked = true
	return c.Conn.Write(b)
}

// The views can differ although a digest has just said that they are equal.
func TestDeltaExchangeOnStreamsOfOneRequestAndOneAnswer(t *testing.T) {
	for name, late := range map[string]error{"silence": nil, "an error": errors.New("the request is over")} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				var merged atomic.Int32
				state := func(cfg *Config) {
					cfg.Delegate = &hooks{local: func(bool) []byte { return []byte("state") }, merge: func([]byte, bool) { merged.Add(1) }}
				}
				c := newMesh(t)
				opener := c.node("opener", unmoved, state, dressing(func(conn net.Conn) net.Conn { return &askOnce{Conn: conn, late: late} }))
				called := c.node("called", unmoved, state, accepting(t, func(conn net.Conn) net.Conn { return &answerAtClose{Conn: conn, late: late} }))
				_, err := opener.exchanges.compare(t.Context(), called.LocalNode(), true, false)
				require.NoError(t, err)
				synctest.Wait()
				require.EqualValues(t, 2, merged.Load())
				require.Equal(t, 2, opener.NumMembers())
			})
		})
	}
}

// keeper keeps the memory of its calls. What it writes goes nowhere, and its reads run out of time.
type keeper struct {
	net.Conn
	written, read *[]byte
}

func (c keeper) Write(b []byte) (int, error) {
	*c.written = b
	return len(b), nil
}

func (c keeper) Read(b []byte) (int, error) {
	*c.read = b
	return 0, os.ErrDeadlineExceeded
}

func TestMemoryThatAStreamKeepsIsNotUsedAgain(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var written, read []byte
		c := newMesh(t)
		uncompressed := func(cfg *Config) { cfg.EnableCompression = false }
		m := c.node("m", uncompressed, dressing(func(conn net.Conn) net.Conn { return keeper{conn, &written, &read} }))
		const spoilt = 0xc1
		m.exchanges.wire = m.exchanges.wire.under(nil) // that of the packets is in use
		m.exchanges.wire.spoil = func(b []byte) { copy(b, bytes.Repeat([]byte{spoilt}, len(b))) }
		other, msg := c.node("other").LocalNode(), bytes.Repeat([]byte("x"), 2000)

		require.ErrorIs(t, m.SendReliable(other, msg), ErrTimeout, "the message went nowhere")
		require.True(t, bytes.HasSuffix(written, msg), "what was written has changed")

		require.Error(t, m.Sync(t.Context(), other))
		require.Less(t, bytes.Count(read, []byte{spoilt}), len(read), "the memory of the read was given back")
	})
}

// halfClosing goes on reading after Close, as streams of multiplexers do.
type halfClosing struct{ net.Conn }

func (halfClosing) Close() error { return nil }

func TestPingEndsOnAStreamThatReadsAfterClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m, p := c.node("m", unmoved, dressing(func(conn net.Conn) net.Conn { return halfClosing{conn} })), c.puppet("p", nil)
		p.accept(func(conn net.Conn) {
			_ = conn.SetDeadline(time.Now().Add(time.Minute))
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		})
		self := p.self()
		var ended atomic.Bool
		go func() {
			_ = m.exchanges.streamPing(t.Context(), Address{Addr: addrPortOf(self.Addr, self.Port).String()}, 1, time.Second)
			ended.Store(true)
		}()
		time.Sleep(2 * time.Second)
		inTime := ended.Load()
		time.Sleep(time.Minute)
		require.True(t, inTime)
	})
}

// awaitsHeader learns its remote address from the other side.
type awaitsHeader struct {
	net.Conn
	header <-chan struct{}
}

func (c awaitsHeader) RemoteAddr() net.Addr {
	<-c.header
	return c.Conn.RemoteAddr()
}

func TestStreamThatWaitsForItsAddressHoldsUpNoOther(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		header := make(chan struct{})
		defer close(header)
		var streams atomic.Int32
		c := newMesh(t)
		seed := c.node("seed", accepting(t, func(conn net.Conn) net.Conn {
			if streams.Add(1) == 1 {
				return awaitsHeader{conn, header}
			}
			return conn
		}))
		silent := c.puppet("silent", nil).dial(seed)
		synctest.Wait()
		joinNode(t, c.node("guest"), seed)

		require.NoError(t, silent.SetDeadline(time.Now().Add(2*seed.config.TCPTimeout)))
		_, err := silent.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF, "it does not wait for ever")
	})
}

func TestPacketFromANilUDPAddrIsRead(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		heard := new(inbox)
		m := newMesh(t).node("m", func(cfg *Config) { cfg.Delegate = heard })
		m.inbound.receive([]datagram{{buf: []byte{byte(userMsg), 'x'}, other: (*net.UDPAddr)(nil)}})
		synctest.Wait()
		require.Equal(t, []string{"x"}, heard.all())
	})
}
