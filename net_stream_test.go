package memberlist

// This file tests the life cycle of streams: on custom transports with limited or misbehaving
// connections, when a peer or the transport hangs, and with invalid input. Rule numbers such as W5
// refer to docs/reference/wire.md.

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/stretchr/testify/require"
)

// Streams of custom transports that provide no more than hashicorp/memberlist requires.

// closeCountingConn counts calls to Close. It stands in for a connection whose Close closes a
// channel and so must not be called twice.
type closeCountingConn struct {
	net.Conn
	closes *atomic.Int32
}

func (c closeCountingConn) Close() error {
	c.closes.Add(1)
	return c.Conn.Close()
}

func TestStreamIsClosedOnlyOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var closes atomic.Int32
		c := newTestCluster(t)
		m := c.addNode("m", quietWithDigests, wrapDialedConns(func(conn net.Conn) net.Conn {
			return closeCountingConn{conn, &closes}
		}))
		p := c.addFakePeer("p", nil)
		p.serveStreams(func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		self := p.selfEntry()
		require.Error(t, m.streams.ping(ctx, Address{Addr: addrPortOf(self.Addr, self.Port).String()}, 1, time.Second))
		synctest.Wait()
		require.EqualValues(t, 1, closes.Load())
	})
}

// halfDuplexConn cannot write while a read is in progress.
type halfDuplexConn struct {
	net.Conn
	busy chan struct{}
}

func (c halfDuplexConn) Read(b []byte) (int, error) {
	c.busy <- struct{}{}
	defer func() { <-c.busy }()
	return c.Conn.Read(b)
}

func (c halfDuplexConn) Write(b []byte) (int, error) {
	time.Sleep(time.Millisecond) // let a concurrent Read go first
	c.busy <- struct{}{}
	defer func() { <-c.busy }()
	return c.Conn.Write(b)
}

func TestStreamErrorResponseArrivesOnHalfDuplexConn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		key := func(b byte) func(*Config) {
			return func(cfg *Config) { cfg.SecretKey = bytes.Repeat([]byte{b}, 16) }
		}
		c := newTestCluster(t)
		// The seed would keep reading for longer than the guest waits.
		longTimeout := func(cfg *Config) { cfg.TCPTimeout = time.Minute }
		seed := c.addNode("seed", key(1), longTimeout, wrapAcceptedConns(t, func(conn net.Conn) net.Conn {
			return halfDuplexConn{conn, make(chan struct{}, 1)}
		}))
		_, err := c.addNode("guest", key(2)).Join([]string{seed.LocalNode().Address()})
		require.ErrorIs(t, err, ErrDecrypt)
	})
}

// respondOnCloseConn holds back its response until it is closed, and ignores deadlines. Once a
// response has been written, Read returns lateErr immediately, or blocks if lateErr is nil.
type respondOnCloseConn struct {
	net.Conn
	lateErr  error
	response atomic.Pointer[[]byte]
}

func (c *respondOnCloseConn) SetDeadline(time.Time) error { return nil }

func (c *respondOnCloseConn) Read(b []byte) (int, error) {
	if c.lateErr != nil && c.response.Load() != nil {
		return 0, c.lateErr
	}
	return c.Conn.Read(b)
}

func (c *respondOnCloseConn) Write(b []byte) (int, error) {
	response := bytes.Clone(b)
	c.response.Store(&response)
	return len(b), nil
}

func (c *respondOnCloseConn) Close() error {
	if response := c.response.Load(); response != nil {
		_, _ = c.Conn.Write(*response)
	}
	return c.Conn.Close()
}

// singleRequestConn discards every Write after the first. Those writes return lateErr, which may be
// nil.
type singleRequestConn struct {
	net.Conn
	lateErr error
	written bool
}

func (c *singleRequestConn) Write(b []byte) (int, error) {
	if c.written {
		return len(b), c.lateErr
	}
	c.written = true
	return c.Conn.Write(b)
}

// The views can differ even though a digest has just indicated that they are equal, so a delta sync
// has to cope with streams that carry only one request and one response.
func TestDeltaSyncWorksOnSingleRoundTripStreams(t *testing.T) {
	for name, lateErr := range map[string]error{"second write lost": nil, "second write fails": errors.New("the request is over")} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				var merged atomic.Int32
				state := func(cfg *Config) {
					cfg.Delegate = &hookDelegate{
						local: func(bool) []byte { return []byte("state") },
						merge: func([]byte, bool) { merged.Add(1) },
					}
				}
				c := newTestCluster(t)
				initiator := c.addNode("opener", quietWithDigests, state, wrapDialedConns(func(conn net.Conn) net.Conn {
					return &singleRequestConn{Conn: conn, lateErr: lateErr}
				}))
				responder := c.addNode("called", quietWithDigests, state, wrapAcceptedConns(t, func(conn net.Conn) net.Conn {
					return &respondOnCloseConn{Conn: conn, lateErr: lateErr}
				}))
				_, err := initiator.streams.deltaSync(t.Context(), responder.LocalNode(), deltaSyncOptions{periodic: true})
				require.NoError(t, err)
				synctest.Wait()
				require.EqualValues(t, 2, merged.Load())
				require.Equal(t, 2, initiator.NumMembers())
			})
		})
	}
}

// bufferRetainingConn keeps the buffers that are passed to Read and Write. It discards writes, and
// its reads time out.
type bufferRetainingConn struct {
	net.Conn
	written, read *[]byte
}

func (c bufferRetainingConn) Write(b []byte) (int, error) {
	*c.written = b
	return len(b), nil
}

func (c bufferRetainingConn) Read(b []byte) (int, error) {
	*c.read = b
	return 0, os.ErrDeadlineExceeded
}

func TestStreamBuffersRetainedByConnAreNotReused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var written, read []byte
		c := newTestCluster(t)
		uncompressed := func(cfg *Config) { cfg.EnableCompression = false }
		m := c.addNode("m", uncompressed, wrapDialedConns(func(conn net.Conn) net.Conn {
			return bufferRetainingConn{conn, &written, &read}
		}))
		const poison = 0xc1
		// Copy it, because the packet path is using the original.
		m.streams.framer = m.streams.framer.withLabel(nil)
		m.streams.framer.poison = func(b []byte) { copy(b, bytes.Repeat([]byte{poison}, len(b))) }
		other, msg := c.addNode("other").LocalNode(), bytes.Repeat([]byte("x"), 2000)

		require.ErrorIs(t, m.SendReliable(other, msg), ErrTimeout, "the connection discarded the message")
		require.True(t, bytes.HasSuffix(written, msg), "the write buffer was overwritten")

		require.Error(t, m.Sync(t.Context(), other))
		require.Less(t, bytes.Count(read, []byte{poison}), len(read), "the read buffer was released for reuse")
	})
}

// halfClosingConn keeps reading after Close, as the streams of multiplexers do.
type halfClosingConn struct{ net.Conn }

func (halfClosingConn) Close() error { return nil }

func TestFallbackPingTimesOutOnHalfClosingConn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("m", quietWithDigests, wrapDialedConns(func(conn net.Conn) net.Conn {
			return halfClosingConn{conn}
		}))
		p := c.addFakePeer("p", nil)
		p.serveStreams(func(conn net.Conn) {
			_ = conn.SetDeadline(time.Now().Add(time.Minute))
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		})
		self := p.selfEntry()
		var ended atomic.Bool
		go func() {
			_ = m.streams.ping(t.Context(), Address{Addr: addrPortOf(self.Addr, self.Port).String()}, 1, time.Second)
			ended.Store(true)
		}()
		time.Sleep(2 * time.Second)
		inTime := ended.Load()
		time.Sleep(time.Minute)
		require.True(t, inTime)
	})
}

// lateRemoteAddrConn blocks in RemoteAddr until the peer has sent a header with its address.
type lateRemoteAddrConn struct {
	net.Conn
	header <-chan struct{}
}

func (c lateRemoteAddrConn) RemoteAddr() net.Addr {
	<-c.header
	return c.Conn.RemoteAddr()
}

func TestStreamBlockedInRemoteAddrDelaysNoOther(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		header := make(chan struct{})
		defer close(header)
		var streams atomic.Int32
		c := newTestCluster(t)
		seed := c.addNode("seed", wrapAcceptedConns(t, func(conn net.Conn) net.Conn {
			if streams.Add(1) == 1 {
				return lateRemoteAddrConn{conn, header}
			}
			return conn
		}))
		idle := c.addFakePeer("silent", nil).dial(seed)
		synctest.Wait()
		joinNode(t, c.addNode("guest"), seed)

		require.NoError(t, idle.SetDeadline(time.Now().Add(2*seed.config.TCPTimeout)))
		_, err := idle.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF, "the node eventually closes the stream")
	})
}

// incomparableConn is a connection of a type that does not support ==.
type incomparableConn struct {
	net.Conn
	_ []byte
}

// incomparableConnTransport returns an incomparableConn for both dialed and accepted streams.
type incomparableConnTransport struct {
	*MockTransport
	streams chan net.Conn
}

func newIncomparableConnTransport(t *MockTransport) *incomparableConnTransport {
	v := &incomparableConnTransport{MockTransport: t, streams: make(chan net.Conn)}
	go func() {
		for {
			select {
			case conn := <-t.StreamCh():
				v.streams <- incomparableConn{Conn: conn}
			case <-t.ctx.Done():
				return
			}
		}
	}()
	return v
}

func (v *incomparableConnTransport) StreamCh() <-chan net.Conn { return v.streams }

func (v *incomparableConnTransport) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	conn, err := v.MockTransport.DialAddressTimeout(addr, timeout)
	return incomparableConn{Conn: conn}, err
}

// A transport may return connections of any type, including a type that cannot be a map key.
func TestTransportConnsNeedNotBeComparable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		wrapped := func(cfg *Config) { cfg.Transport = newIncomparableConnTransport(cfg.Transport.(*MockTransport)) }
		a, b := c.addNode("a", wrapped), c.addNode("b", wrapped)
		joinNode(t, a, b)
		require.Equal(t, []string{"a", "b"}, memberNames(a))
		require.Equal(t, []string{"a", "b"}, memberNames(b))
	})
}

// Peers and transports that hang.

// stoppableTransport simulates a process that can be stopped. A stopped process does not read
// anything, but the operating system still accepts connections for it.
type stoppableTransport struct {
	*MockTransport
	packets        chan *Packet
	streams        chan net.Conn
	stoppedHandler atomic.Pointer[func(net.Conn)] // handles streams once the process is stopped
}

func newStoppableTransport(t Transport, done <-chan struct{}) *stoppableTransport {
	s := &stoppableTransport{
		MockTransport: t.(*MockTransport), packets: make(chan *Packet, 1000), streams: make(chan net.Conn, 1000),
	}
	go func() {
		for {
			select {
			case packet := <-s.MockTransport.PacketCh():
				if s.stoppedHandler.Load() == nil {
					s.packets <- packet
				}
			case conn := <-s.MockTransport.StreamCh():
				if hold := s.stoppedHandler.Load(); hold != nil {
					go (*hold)(conn)
				} else {
					s.streams <- conn
				}
			case <-done:
				return
			}
		}
	}()
	return s
}

func (s *stoppableTransport) PacketCh() <-chan *Packet { return s.packets }

func (s *stoppableTransport) StreamCh() <-chan net.Conn { return s.streams }

// hangingTransport is a custom transport whose calls can be made to block until a channel is
// closed.
type hangingTransport struct {
	*MockTransport
	until atomic.Pointer[chan struct{}]
}

func (b *hangingTransport) wait() {
	if until := b.until.Load(); until != nil {
		<-*until
	}
}

func (b *hangingTransport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	b.wait()
	return b.MockTransport.FinalAdvertiseAddr(ip, port)
}

func (b *hangingTransport) WriteToAddress(packet []byte, to Address) (time.Time, error) {
	b.wait()
	return b.MockTransport.WriteToAddress(packet, to)
}

func (b *hangingTransport) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	b.wait()
	return b.MockTransport.DialAddressTimeout(to, timeout)
}

func (b *hangingTransport) Shutdown() error {
	b.wait()
	return b.MockTransport.Shutdown()
}

// Every method returns within its time limit, both when the peer's process is stopped and when the
// custom transport blocks.
func TestMethodsReturnWhenPeerOrTransportHangs(t *testing.T) {
	t.Parallel()
	confirmed := []string{"Leave", "LeaveContext", "UpdateNode", "UpdateNodeContext", "Forget"}
	// These methods block for as long as the transport does.
	packets := []string{"SendBestEffort", "SendTo", "SendToAddress", "SendToUDP"}
	for _, fault := range []string{"the peer does not read", "the peer does not respond", "the transport blocks"} {
		for _, method := range slices.Sorted(maps.Keys(methodCalls)) {
			if fault == "the transport blocks" && slices.Contains(packets, method) {
				continue
			}
			t.Run(fault+"/"+method, func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					s, done := &callbackFixture{testCluster: newTestCluster(t)}, make(chan struct{})
					var localTransport *hangingTransport
					var peerTransport *stoppableTransport
					s.node = s.testCluster.addNode("node", func(cfg *Config) {
						localTransport = &hangingTransport{MockTransport: cfg.Transport.(*MockTransport)}
						cfg.Transport = localTransport
					})
					s.other = s.testCluster.addNode("other", func(cfg *Config) {
						peerTransport = newStoppableTransport(cfg.Transport, done)
						cfg.Transport = peerTransport
					})
					s.peer = s.addFakePeer("p", nil)
					joinNode(t, s.other, s.node)
					doesNotRespond := func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) }
					doesNotRead := func(conn net.Conn) { <-done; _ = conn.Close() }
					switch fault {
					case "the transport blocks":
						localTransport.until.Store(&done)
					case "the peer does not read":
						peerTransport.stoppedHandler.Store(&doesNotRead)
					default:
						peerTransport.stoppedHandler.Store(&doesNotRespond)
					}
					limit := 2*s.node.config.TCPTimeout + 2*callbackGraceTimeout
					if slices.Contains(confirmed, method) {
						limit = defaultWaitTimeout
					}
					require.LessOrEqual(t, measureDuration(func() { methodCalls[method](s) }), limit)
					close(done)
					require.NoError(t, s.node.Shutdown())
					require.NoError(t, s.other.Shutdown())
					time.Sleep(time.Minute) // let blocked goroutines finish
				})
			})
		}
	}
}

// Create, and a ping with its own deadline, also return in time if the transport blocks.
func TestTransportHangDoesNotBlockCallers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done := newTestCluster(t), make(chan struct{})
		defer time.Sleep(time.Minute)
		defer close(done)
		cfg := c.config("n1")
		localTransport := &hangingTransport{MockTransport: cfg.Transport.(*MockTransport)}
		cfg.Transport = localTransport
		m := c.start(cfg)
		localTransport.until.Store(&done)
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		require.LessOrEqual(t, measureDuration(func() {
			_, err := m.PingContext(ctx, "n1", &localTransport.addr)
			require.ErrorIs(t, err, ErrTimeout)
		}), 300*time.Millisecond+callbackGraceTimeout)
		var viewsEnded atomic.Bool
		go func() {
			for range m.Views(context.Background(), time.Second) {
			}
			viewsEnded.Store(true)
		}()
		time.Sleep(time.Second)
		go m.Shutdown()
		time.Sleep(time.Second)
		require.True(t, viewsEnded.Load(), "Shutdown ends Views without waiting for the transport")

		cfg2 := c.config("n2")
		blockedAtStart := &hangingTransport{MockTransport: cfg2.Transport.(*MockTransport)}
		blockedAtStart.until.Store(&done)
		cfg2.Transport = blockedAtStart
		require.LessOrEqual(t, measureDuration(func() {
			_, err := Create(cfg2)
			require.ErrorIs(t, err, ErrTimeout)
		}), cfg2.TCPTimeout+callbackGraceTimeout)
	})
}

// Transports that support only one write per side of a stream.

// singleWriteTransport is a transport whose streams deliver only the first write of each side.
type singleWriteTransport struct {
	*MockTransport
	streams chan net.Conn
}

type singleWriteConn struct {
	net.Conn
	written atomic.Bool
}

func (c *singleWriteConn) Write(b []byte) (int, error) {
	if c.written.Swap(true) {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func newSingleWriteTransport(t Transport, done <-chan struct{}) *singleWriteTransport {
	o := &singleWriteTransport{t.(*MockTransport), make(chan net.Conn)}
	go func() {
		for {
			select {
			case conn := <-o.MockTransport.StreamCh():
				select {
				case o.streams <- &singleWriteConn{Conn: conn}:
				case <-done:
				}
			case <-done:
				return
			}
		}
	}()
	return o
}

func (o *singleWriteTransport) StreamCh() <-chan net.Conn { return o.streams }

func (o *singleWriteTransport) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	conn, err := o.MockTransport.DialAddressTimeout(to, timeout)
	if err != nil {
		return nil, err
	}
	return &singleWriteConn{Conn: conn}, nil
}

// hashicorp/memberlist writes only once on each side of a stream, and some transports rely on that.
// Nodes on such a transport still exchange their entire state, even if their views differ
// permanently.
func TestTransportWithSingleWriteExchangesState(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done, lines := newTestCluster(t), make(chan struct{}), new(logBuffer)
		defer close(done)
		var merged [2]atomic.Int32
		start := func(i int, name string) *Memberlist {
			return c.addNode(name, func(cfg *Config) {
				cfg.Transport = newSingleWriteTransport(cfg.Transport, done)
				cfg.LogOutput, cfg.PushPullInterval = lines, 2*time.Second
				cfg.Delegate = &hookDelegate{
					local: func(bool) []byte { return []byte(name) },
					merge: func([]byte, bool) { merged[i].Add(1) },
				}
				if i == 0 {
					cfg.Alive = aliveFunc(func(n *Node) error {
						if n.Name == "n3" {
							return errors.New("not here")
						}
						return nil
					})
				}
			})
		}
		n1, n2 := start(0, "n1"), start(1, "n2")
		joinNode(t, n1, n2)
		joinNode(t, c.addNode("n3", func(cfg *Config) { cfg.PushPullInterval = 0 }), n2)
		time.Sleep(time.Minute)
		require.Equal(t, 2, n1.NumMembers())
		require.Equal(t, 3, n2.NumMembers())
		require.Empty(t, lines.containing("[ERR]"))
		require.Greater(t, merged[0].Load(), int32(10))
		require.Greater(t, merged[1].Load(), int32(10))
		require.NoError(t, n1.Shutdown())
		require.NoError(t, n2.Shutdown())
	})
}

// A node that was restarted without seeds does not contact any peer. It rejoins its cluster when
// another node sends it the full state.
func TestTransportWithSingleWriteSyncsLoneNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done := newTestCluster(t), make(chan struct{})
		defer close(done)
		lossy := func(cfg *Config) { cfg.Transport = newSingleWriteTransport(cfg.Transport, done) }
		noGossip := func(cfg *Config) { cfg.GossipInterval, cfg.RetransmitMult = 0, 0 }
		a, b := c.addNode("a", lossy, noGossip), c.addNode("b", lossy, noGossip)
		n := b.LocalNode()
		a.engine.step(func(c *core, now instant) {
			c.merger.handleAlive(now, &alive{Incarnation: 1, Node: borrow("b"), Addr: n.Addr, Port: n.Port, Vsn: testVersions()})
			c.updateQueue().Reset()
		})
		waitUntil(t, 70*time.Second, "b knows a", func() bool { return b.NumMembers() == 2 })
	})
}

// User state can be megabytes in size. Repairing a stale entry must not send it, whatever the
// transport.
func TestDeltaSyncOnCustomTransportOmitsUserState(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done, lines := newTestCluster(t), make(chan struct{}), new(logBuffer)
		defer close(done)
		var localStateCalls atomic.Int32
		nodes := c.grow(20, func(cfg *Config) {
			cfg.Transport = newSingleWriteTransport(cfg.Transport, done)
			cfg.LogOutput, cfg.PushPullInterval = lines, time.Hour
			cfg.Delegate = &hookDelegate{local: func(bool) []byte { localStateCalls.Add(1); return []byte("state") }}
		})
		time.Sleep(time.Minute)
		localStateCalls.Store(0)
		nodes[0].engine.step(func(c *core, _ instant) { c.table.setIncarnation(c.table.find(borrow("n2")), 0) })
		waitUntil(t, 10*time.Second, "n1 has repaired the entry", func() bool { return incarnationOf(nodes[0], "n2") > 0 })
		require.Zero(t, localStateCalls.Load())
		require.Empty(t, lines.containing("[ERR]"))
	})
}

// Inbound streams: invalid input, error responses and limits.

// A stream that carries no request, or an incomplete one, is closed after TCPTimeout.
func TestStreamIsClosedAfterIdleTimeout(t *testing.T) {
	full := new(fakePeer).encodePushPull(false, nil, pushNodeState{Name: borrow("x")})
	for name, sent := range map[string][]byte{"no data": nil, "truncated": full[:len(full)-1], "one byte": full[:1]} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m := c.addNode("n1")
				conn := c.addFakePeer("p", nil).dial(m)
				start := time.Now()
				if len(sent) > 0 {
					_, err := conn.Write(sent)
					require.NoError(t, err)
				}
				_, _ = io.ReadAll(conn)
				require.Equal(t, m.config.TCPTimeout, time.Since(start))
				require.NoError(t, m.Shutdown())
			})
		})
	}
}

// A stream that starts with any other message type is logged and closed without a response (W47).
func TestStreamWithUnexpectedTypeIsClosed(t *testing.T) {
	for _, kind := range []messageType{
		indirectPingMsg, ackMsg, suspectMsg, aliveMsg, deadMsg, compoundMsg, nackMsg, checksumMsg, errorMsg, 99,
	} {
		runBubble(t, func(t *testing.T) {
			c := newTestCluster(t)
			lines := new(logBuffer)
			m := c.addNode("n1", func(cfg *Config) { cfg.LogOutput = lines })
			conn := c.addFakePeer("p", nil).dial(m)
			_, err := conn.Write([]byte{byte(kind)})
			require.NoError(t, err)
			response, err := io.ReadAll(conn)
			require.NoError(t, err)
			require.Empty(t, response)
			requireLen(t, lines.containing("[ERR] memberlist: ", "invalid msgType", "from=127.0.0.1:2"), 1, "%s", kind)
		})
	}
}

// If a node cannot read a stream as far as the message type, it sends an error response. The
// response has the same layers as any other message, except for the label header. The remaining
// streams, such as those with a wrong label, are simply closed (W48, W49, W61).
func TestStreamErrorResponses(t *testing.T) {
	key, other := bytes.Repeat([]byte{1}, 16), bytes.Repeat([]byte{2}, 16)
	ring := func(key []byte) *Keyring {
		r, err := NewKeyring(nil, key)
		require.NoError(t, err)
		return r
	}
	encrypted := func(key []byte, label string) *Config {
		return &Config{ProtocolVersion: 2, Keyring: ring(key), GossipVerifyIncoming: true, GossipVerifyOutgoing: true, Label: label}
	}
	tooLong := binary.BigEndian.AppendUint32([]byte{byte(encryptMsg)}, maxFrameLen+1)
	for name, test := range map[string]struct {
		node func(*Config)
		peer *Config // the peer's configuration for reading the response
		sent []byte  // if nil, the peer encodes a ping
		want string  // substring of the error response; "" if there is no response
	}{
		"not encrypted": {
			node: func(cfg *Config) { cfg.SecretKey = key }, peer: encrypted(key, ""),
			sent: []byte{byte(pingMsg), 0x80}, want: ErrNotEncrypted.Error(),
		},
		"encrypted": {
			node: func(*Config) {}, peer: encrypted(key, ""), want: ErrEncrypted.Error(),
		},
		"wrong key": {
			node: func(cfg *Config) { cfg.SecretKey = key }, peer: encrypted(key, ""), want: ErrDecrypt.Error(),
			sent: func() []byte {
				var conn memoryStream
				_, err := newFramer(encrypted(other, "")).writeStream(&conn, []byte{byte(pingMsg), 0x80}, true)
				require.NoError(t, err)
				return conn.Bytes()
			}(),
		},
		"frame too long": {
			node: func(cfg *Config) { cfg.SecretKey = key }, peer: encrypted(key, ""), sent: tooLong,
			want: "remote node state is larger than limit (20971521)",
		},
		"bad compression": {
			node: func(*Config) {},
			sent: append([]byte{byte(compressMsg)}, (&compressed{Algo: 7, Buf: []byte("x")}).appendTo(nil)[1:]...),
			want: "cannot decompress unknown algorithm 7",
		},
		"with a label": {
			node: func(cfg *Config) { cfg.SecretKey, cfg.Label = key, "x" }, peer: encrypted(key, "x"),
			sent: append([]byte{byte(labelMsg), 1, 'x'}, tooLong...), want: "is larger than limit",
		},
		"wrong label": {
			node: func(cfg *Config) { cfg.Label = "x" }, sent: []byte{byte(labelMsg), 1, 'y', byte(pingMsg), 0x80},
		},
		"bad body": {
			node: func(*Config) {}, sent: []byte{byte(pushPullMsg), 0xc3}, want: "malformed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				lines := new(logBuffer)
				m := c.addNode("n1", noPeriodicTasks, test.node, func(cfg *Config) { cfg.LogOutput = lines })
				p := c.addFakePeer("p", test.peer)
				conn := p.dial(m)
				if test.sent == nil {
					_, err := p.framer.writeStream(conn, []byte{byte(pingMsg), 0x80}, true)
					require.NoError(t, err)
				} else {
					_, err := conn.Write(test.sent)
					require.NoError(t, err)
				}
				if test.want == "" {
					response, err := io.ReadAll(conn)
					require.NoError(t, err)
					require.Empty(t, response)
				} else {
					reader := p
					if name == "encrypted" { // the node has no keys
						reader = &fakePeer{framer: newFramer(&Config{ProtocolVersion: 2})}
					}
					kind, _, errText, err := reader.readReply(conn)
					require.NoError(t, err)
					require.Equal(t, errorMsg, kind)
					require.Contains(t, errText, test.want)
				}
				synctest.Wait()
				require.NotEmpty(t, lines.containing("[ERR] memberlist: ", "from=127.0.0.1:2"))
			})
		})
	}
}

// memoryStream is a net.Conn that collects writes in a buffer.
type memoryStream struct {
	net.Conn
	bytes.Buffer
}

func (m *memoryStream) Read(b []byte) (int, error) { return m.Buffer.Read(b) }

func (m *memoryStream) Write(b []byte) (int, error) { return m.Buffer.Write(b) }

// A stream that ends before its first byte is not an error and is not logged as one (W48).
func TestStreamClosedImmediatelyLogsNoError(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		m := c.addNode("n1", func(cfg *Config) { cfg.LogOutput = lines })
		require.NoError(t, c.addFakePeer("p", nil).dial(m).Close())
		synctest.Wait()
		require.Empty(t, lines.containing("[ERR]"))
		requireLen(t, lines.containing("[DEBUG] memberlist: Stream connection from=127.0.0.1:2"), 1)
	})
}

// Shutdown closes the streams that are being served. The resulting read errors are expected and
// must not be logged as errors.
func TestShutdownLogsNoErrorsForStreamsItCloses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) { cfg.LogOutput = lines })
		p := c.addFakePeer("p", nil)
		p.dial(m) // this stream stays idle
		for _, partial := range [][]byte{
			(&userMsgHeader{UserMsgLen: 10}).appendTo(nil),
			(&pushPullHeader{Nodes: 1}).appendTo(nil),
			{byte(pingMsg)},
		} {
			_, err := p.dial(m).Write(partial)
			require.NoError(t, err)
		}
		synctest.Wait()
		require.NoError(t, m.Shutdown())
		require.Empty(t, lines.containing("[ERR]"))
	})
}

// Idle or incomplete streams cannot lock out other peers: the number of open streams is limited
// both in total and per source. A rejected stream gets an error response with the reason.
func TestStreamCountIsBounded(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		s, c := recordMetrics(t), newTestCluster(t)
		lines := new(logBuffer)
		m := c.addNode("n1", noPeriodicTasks, s.addLabel, func(cfg *Config) { cfg.LogOutput = lines })
		var clients []net.Conn
		open := func(from string) net.Conn {
			near, client := net.Pipe()
			m.server.accept(addressedConn{near, from})
			clients = append(clients, client)
			return client
		}
		response := func(conn net.Conn) string {
			r, kind, err := newFramer(plainConfig()).openReply(conn)
			require.NoError(t, err)
			require.Equal(t, errorMsg, kind)
			var reply errorReply
			require.NoError(t, reply.decodeFrom(r))
			return reply.Error.clone()
		}
		for range maxStreams / 2 {
			open("192.0.2.1:7")
		}
		require.Equal(t, "too many open streams", response(open("192.0.2.1:8")))
		for range maxStreams / 2 {
			open("127.0.0.1:9") // loopback is exempt from the per-source limit
		}
		require.Equal(t, "too many open streams", response(open("[2001:db8::1]:9")))
		synctest.Wait() // the rejection is logged after the response is sent
		require.NotEmpty(t, lines.containing("[WARN] memberlist: too many open streams", "from=192.0.2.1:8"))
		require.EqualValues(t, 2, s.sum("msg.dropped", metrics.Label{Name: "kind", Value: "stream"}))

		_ = clients[0].Close()
		synctest.Wait()
		client := open("192.0.2.2:8")
		_, err := client.Write((&ping{SeqNo: 5}).appendTo(nil))
		require.NoError(t, err, "a slot is free again")
		_, kind, err := newFramer(plainConfig()).openReply(client)
		require.NoError(t, err)
		require.Equal(t, ackMsg, kind)
		time.Sleep(m.config.TCPTimeout / 4)
		synctest.Wait()
		require.LessOrEqual(t, numInboundStreams(m), maxStreams/4+1, "idle streams time out sooner when many are open")
		time.Sleep(m.config.TCPTimeout)
		require.Zero(t, numInboundStreams(m))
		require.Empty(t, m.streams.inboundSlots.mu.bySubnet)
	})
}

// Shutdown does not wait for streams that are in the process of being rejected.
func TestShutdownClosesStreamsBeingRejected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newTestCluster(t).addNode("n1", noPeriodicTasks)
		for range maxStreams/2 + 1 {
			near, far := net.Pipe()
			defer far.Close()
			m.server.accept(addressedConn{near, "192.0.2.1:7"})
		}
		synctest.Wait()
		require.EqualValues(t, 1, m.server.numRejecting.Load())
		require.NotEmpty(t, bubbleGoroutinesOf("*streamServer"))
		require.Zero(t, measureDuration(func() { _ = m.Shutdown() }))
		synctest.Wait()
		require.Empty(t, bubbleGoroutinesOf("*streamServer"))
	})
}

// Load balancers end their health checks with a TCP reset. That is not an error, with or without
// TLS.
func TestStreamResetBeforeFirstByteIsNotLogged(t *testing.T) {
	// Each key is input that does cause an error on its transport.
	for badInput, transport := range map[string]func(*logBuffer) Transport{
		"\x00" + strings.Repeat("\xc1", 99): func(*logBuffer) Transport { return nil },
		"\x16\x03\x01\x00\x04\x02\x00\x00\x00": func(lines *logBuffer) Transport {
			return newTestCA(t).tlsTransport(func(c *TLSTransportConfig) { c.Logger = log.New(lines, "", 0) })
		},
	} {
		t.Run(fmt.Sprintf("%q", badInput[:1]), func(t *testing.T) {
			lines, cfg := new(logBuffer), loopbackConfig("n1")
			cfg.LogOutput, cfg.Transport = lines, transport(lines)
			m := createOnLoopback(t, cfg)
			for i := range 21 {
				conn, err := net.Dial("tcp", m.LocalNode().Address())
				require.NoError(t, err)
				if i == 20 { // the last connection sends invalid input
					_, err = conn.Write([]byte(badInput))
					require.NoError(t, err)
					defer conn.Close()
					continue
				}
				// Wait until the connection is accepted, because the kernel may otherwise drop it.
				time.Sleep(time.Millisecond)
				require.NoError(t, conn.(*net.TCPConn).SetLinger(0))
				require.NoError(t, conn.Close())
			}
			require.Eventually(t, func() bool {
				return len(lines.containing("from=127.0.0.1")) > len(lines.containing("[DEBUG]", "from=127.0.0.1"))
			}, waitLimit, time.Millisecond)
			require.Empty(t, lines.containing("reset"))
		})
	}
}

// handlerStream is an inbound stream like ckit's. It ignores deadlines, and must not be written to
// once it is closed.
type handlerStream struct {
	net.Conn
	writeDelay      time.Duration // time until a Write takes effect, as if its caller were preempted
	numCloses       atomic.Int32
	wroteAfterClose atomic.Bool
}

func (s *handlerStream) SetDeadline(time.Time) error { return nil }

func (s *handlerStream) Write(b []byte) (int, error) {
	time.Sleep(s.writeDelay)
	if s.numCloses.Load() > 0 {
		s.wroteAfterClose.Store(true)
	}
	return s.Conn.Write(b)
}

func (s *handlerStream) Close() error {
	s.numCloses.Add(1)
	return s.Conn.Close()
}

// handlerTransport is a custom transport whose inbound streams come from the test.
type handlerTransport struct {
	Transport
	streams chan net.Conn
}

func (t handlerTransport) StreamCh() <-chan net.Conn { return t.streams }

// lateReader delays the return of each Read, so that a request is served after the stream's end.
type lateReader struct {
	net.Conn
	delay time.Duration
}

func (r lateReader) Read(b []byte) (int, error) {
	defer time.Sleep(r.delay)
	return r.Conn.Read(b)
}

func TestInboundStreamIsNotWrittenAfterClose(t *testing.T) {
	for name, test := range map[string]struct {
		readDelay, writeDelay time.Duration
		peerReads             bool
	}{
		"shutdown before the write":       {readDelay: 100 * time.Millisecond, peerReads: true},
		"shutdown as the write begins":    {writeDelay: 100 * time.Millisecond, peerReads: true},
		"shutdown during a blocked write": {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				transport := handlerTransport{new(MockNetwork).NewTransport("a"), make(chan net.Conn)}
				config := DefaultLANConfig()
				config.Name = "a"
				config.Transport = transport
				config.LogOutput = io.Discard
				m, err := Create(config)
				require.NoError(t, err)

				peer, local := net.Pipe()
				defer peer.Close()
				stream := &handlerStream{Conn: lateReader{local, test.readDelay}, writeDelay: test.writeDelay}
				transport.streams <- stream
				request := ping{SeqNo: 1}
				_, err = peer.Write(request.appendTo(nil))
				require.NoError(t, err)
				if test.peerReads {
					go io.Copy(io.Discard, peer)
				}
				synctest.Wait()
				require.NoError(t, m.Shutdown())

				time.Sleep(2 * time.Second)
				require.False(t, stream.wroteAfterClose.Load())
				require.EqualValues(t, 1, stream.numCloses.Load())
			})
		})
	}
}
