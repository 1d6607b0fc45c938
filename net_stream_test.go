package memberlist

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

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
		require.Error(t, m.streams.ping(ctx, Address{Addr: addrPortOf(self.Addr, self.Port).String()}, 1, time.Second))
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
		go consumeChannel(t.Context(), inner.StreamCh(), func(conn net.Conn) { streams <- dress(conn) })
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
				_, err := opener.streams.deltaSync(t.Context(), called.LocalNode(), true, false)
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
		m.streams.framer = m.streams.framer.withLabel(nil) // that of the packets is in use
		m.streams.framer.poison = func(b []byte) { copy(b, bytes.Repeat([]byte{spoilt}, len(b))) }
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
			_ = m.streams.ping(t.Context(), Address{Addr: addrPortOf(self.Addr, self.Port).String()}, 1, time.Second)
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
		m.inbound.handlePackets([]datagram{{buf: []byte{byte(userMsg), 'x'}, fromAddr: (*net.UDPAddr)(nil)}})
		synctest.Wait()
		require.Equal(t, []string{"x"}, heard.all())
	})
}

func (b *streamBudget) account(ctx context.Context, source netip.Prefix, until time.Time) *reservation {
	return &reservation{budget: b, ctx: ctx, source: source, waitDeadline: until}
}

// chargeLater charges an account on a goroutine of its own.
func chargeLater(a *reservation, size int) (result chan error) {
	result = make(chan error, 1)
	go func() { result <- a.charge(size) }()
	synctest.Wait()
	return result
}

// Who needs more than there is waits for others to close; one at a time does not wait.
func TestMemoryBudgetIsWaitedFor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := newStreamBudget(100, 0)
		open := func() *reservation { return b.account(t.Context(), netip.Prefix{}, time.Now().Add(time.Minute)) }
		x, y, z := open(), open(), open()
		require.NoError(t, x.charge(60))
		require.NoError(t, y.charge(60), "one may go beyond the budget")
		require.NoError(t, y.charge(1000), "and further")
		waiting := chargeLater(z, 10)
		require.Empty(t, waiting)
		y.release()
		synctest.Wait()
		require.NoError(t, <-waiting)
		require.Equal(t, 70, b.inUse())
		require.NoError(t, y.charge(40), "its account may be used again")
		first, second := chargeLater(x, 50), chargeLater(z, 50)
		require.Empty(t, first)
		require.Empty(t, second)
		y.release()
		synctest.Wait()
		require.Equal(t, 1, len(first)+len(second), "one of them may go beyond")
		b.mu.beyond.release()
		synctest.Wait()
		require.Equal(t, 2, len(first)+len(second))
		x.release()
		z.release()
		require.Zero(t, b.inUse())
		require.Nil(t, b.mu.beyond)
	})
}

// Waiting ends with the account's time, and with its context.
func TestMemoryIsNotWaitedForForEver(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := newStreamBudget(100, 0)
		ctx, cancel := context.WithCancelCause(t.Context())
		open := func(d time.Duration) *reservation { return b.account(ctx, netip.Prefix{}, time.Now().Add(d)) }
		require.NoError(t, open(0).charge(100))
		require.NoError(t, open(0).charge(100), "beyond")
		x, y := open(time.Minute), open(time.Hour)
		long := chargeLater(y, 1)
		var err error
		require.Equal(t, time.Minute, duration(func() { err = x.charge(1) }))
		require.ErrorIs(t, err, errStreamMemory)
		require.Empty(t, long)
		cancel(ErrShutdown)
		synctest.Wait()
		require.ErrorIs(t, <-long, ErrShutdown)
		x.release()
		y.release()
		require.Equal(t, 200, b.mu.used)
	})
}

// A source that takes all that it can leaves as much as it has to others. What is on
// this machine, or was opened by the node itself, counts only for the whole.
func TestMemoryIsSharedBySource(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := newStreamBudget(100, 0)
		open := func(s netip.Prefix) *reservation {
			return b.account(t.Context(), s, time.Now().Add(time.Minute))
		}
		greedy, other := netip.MustParsePrefix("192.0.2.1/32"), netip.MustParsePrefix("192.0.2.2/32")
		for range 50 {
			require.NoError(t, open(greedy).charge(1))
		}
		beyond := open(greedy)
		require.NoError(t, beyond.charge(1), "the one")
		require.Same(t, beyond, b.mu.beyond)
		require.Equal(t, time.Minute, duration(func() { require.ErrorIs(t, open(greedy).charge(1), errStreamMemory) }))
		a := open(other)
		require.NoError(t, a.charge(24))
		require.NoError(t, open(netip.Prefix{}).charge(25))
		a.release()
		require.NotContains(t, b.mu.bySubnet, other)
	})
}

// A source that takes as many places as it can leaves as many to others.
func TestPlacesAreSharedBySource(t *testing.T) {
	far := func(ip int) netip.Prefix { return subnetOf(netip.AddrFrom4([4]byte{10, 0, 0, byte(ip)})) }
	p := newStreamBudget(100, 0)
	var first func()
	for range 50 {
		free, ok := p.reserveSlot(far(1))
		require.True(t, ok)
		first = free
	}
	_, ok := p.reserveSlot(far(1))
	require.False(t, ok)
	for i := range 50 {
		_, ok := p.reserveSlot(far(2 + i))
		require.True(t, ok)
	}
	for _, source := range []netip.Prefix{far(200), {}} {
		_, ok := p.reserveSlot(source)
		require.False(t, ok, "not from this machine either")
	}
	first()
	_, ok = p.reserveSlot(far(200))
	require.True(t, ok)
	require.Equal(t, 100, p.inUse())
}

// The first bytes of each stream are free, so that small ones never wait.
func TestSmallStreamsNeedNoBudget(t *testing.T) {
	b := newStreamBudget(1, 100)
	a := b.account(t.Context(), netip.Prefix{}, time.Time{})
	require.NoError(t, a.charge(100))
	require.Zero(t, b.mu.used)
	require.NoError(t, a.charge(7))
	require.Equal(t, 7, b.mu.used)
	a.release()
	require.Zero(t, a.held+b.mu.used)
}

// A reader charges what it allocates, before it does: for frames, what is decompressed, lists of
// nodes, user state.
func TestReaderChargesWhatItAllocates(t *testing.T) {
	content := samplePushPull(2000, bytes.Repeat([]byte("state"), 100<<10))
	for name, cfg := range map[string]*Config{
		"plain":                 {},
		"compressed":            {EnableCompression: true},
		"sealed":                {Keyring: testRing(t, "a"), ProtocolVersion: 2, GossipVerifyOutgoing: true},
		"two keys":              {Keyring: testRing(t, "ab"), ProtocolVersion: 2, GossipVerifyOutgoing: true},
		"sealed and compressed": {Keyring: testRing(t, "a"), ProtocolVersion: 2, EnableCompression: true, GossipVerifyOutgoing: true},
	} {
		t.Run(name, func(t *testing.T) {
			b, w := newStreamBudget(1<<30, 0), newFramer(cfg)
			r := &streamCodec{framer: w, src: &memoryConn{unread: streamOf(t, cfg, content), most: 10_000}}
			r.reservation = *b.account(t.Context(), netip.Prefix{}, time.Now())
			_, err := r.readLabelAndType()
			require.NoError(t, err)
			_, list, user, err := readPushPull(r)
			require.NoError(t, err)
			held := cap(list)*int(unsafe.Sizeof(list[0])) + cap(user) + len(content)
			require.Greater(t, b.inUse(), held)
			require.Less(t, b.inUse(), 5*held)
		})
	}
}

// Nothing is allocated for a stream that there is no room for.
func TestReaderWithoutRoomAllocatesNothing(t *testing.T) {
	content := samplePushPull(200, make([]byte, 1<<20))
	for name, cfg := range map[string]*Config{
		"plain":      {},
		"compressed": {EnableCompression: true},
		"sealed":     {Keyring: testRing(t, "a"), ProtocolVersion: 2, GossipVerifyOutgoing: true},
	} {
		b := newStreamBudget(0, 0)
		require.NoError(t, b.account(t.Context(), netip.Prefix{}, time.Now()).charge(1), "somebody is beyond the budget")
		w := newFramer(cfg)
		r := &streamCodec{framer: w, src: &memoryConn{unread: streamOf(t, cfg, content)}}
		r.reservation = *b.account(t.Context(), netip.Prefix{}, time.Now())
		_, err := r.readLabelAndType()
		if err == nil {
			_, _, _, err = readPushPull(r)
		}
		require.ErrorIs(t, err, errStreamMemory, name)
		require.Empty(t, r.buf, name)
	}
}

// While a long value arrives, a stream is charged for the memory that holds it, and not for the
// smaller memory before.
func TestReaderPaysOnlyForWhatItHolds(t *testing.T) {
	const length = 4 << 20
	b := newStreamBudget(1<<30, 0)
	r := &streamCodec{framer: new(framer), src: bytes.NewReader(make([]byte, length))}
	r.reservation = *b.account(t.Context(), netip.Prefix{}, time.Now())
	value, err := r.Peek(length)
	require.NoError(t, err)
	requireLen(t, value, length)
	require.LessOrEqual(t, b.inUse(), length+length/4)
	r.releaseBuffers()
	require.Zero(t, b.inUse())
}

// valueConn is a stream that cannot be compared.
type valueConn struct {
	net.Conn
	_ []byte
}

// valueTransport has such streams, in both directions.
type valueTransport struct {
	*MockTransport
	streams chan net.Conn
}

func newValueTransport(t *MockTransport) *valueTransport {
	v := &valueTransport{MockTransport: t, streams: make(chan net.Conn)}
	go func() {
		for {
			select {
			case conn := <-t.StreamCh():
				v.streams <- valueConn{Conn: conn}
			case <-t.ctx.Done():
				return
			}
		}
	}()
	return v
}

func (v *valueTransport) StreamCh() <-chan net.Conn { return v.streams }

func (v *valueTransport) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	conn, err := v.MockTransport.DialAddressTimeout(addr, timeout)
	return valueConn{Conn: conn}, err
}

// The streams of a transport may be of any type, also one that is no key of a map.
func TestStreamsOfATransportNeedNotBeComparable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		wrapped := func(cfg *Config) { cfg.Transport = newValueTransport(cfg.Transport.(*MockTransport)) }
		a, b := c.node("a", wrapped), c.node("b", wrapped)
		joinNode(t, a, b)
		require.Equal(t, []string{"a", "b"}, memberNames(a))
		require.Equal(t, []string{"a", "b"}, memberNames(b))
	})
}

// stoppable is the transport of a process that can be stopped. Then nothing is read any more, but the system still accepts
// streams for it.
type stoppable struct {
	*MockTransport
	packets chan *Packet
	streams chan net.Conn
	hold    atomic.Pointer[func(net.Conn)] // what happens to streams after that
}

func newStoppable(t Transport, done <-chan struct{}) *stoppable {
	s := &stoppable{MockTransport: t.(*MockTransport), packets: make(chan *Packet, 1000), streams: make(chan net.Conn, 1000)}
	go func() {
		for {
			select {
			case packet := <-s.MockTransport.PacketCh():
				if s.hold.Load() == nil {
					s.packets <- packet
				}
			case conn := <-s.MockTransport.StreamCh():
				if hold := s.hold.Load(); hold != nil {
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

func (s *stoppable) PacketCh() <-chan *Packet { return s.packets }

func (s *stoppable) StreamCh() <-chan net.Conn { return s.streams }

// blocking is a program's transport of which each call can block.
type blocking struct {
	*MockTransport
	until atomic.Pointer[chan struct{}]
}

func (b *blocking) wait() {
	if until := b.until.Load(); until != nil {
		<-*until
	}
}

func (b *blocking) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	b.wait()
	return b.MockTransport.FinalAdvertiseAddr(ip, port)
}

func (b *blocking) WriteToAddress(packet []byte, to Address) (time.Time, error) {
	b.wait()
	return b.MockTransport.WriteToAddress(packet, to)
}

func (b *blocking) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	b.wait()
	return b.MockTransport.DialAddressTimeout(to, timeout)
}

func (b *blocking) Shutdown() error {
	b.wait()
	return b.MockTransport.Shutdown()
}

// Each method returns within its limit, whoever is silent: another process that was stopped, or the program's transport.
func TestEveryWaitHasAnEnd(t *testing.T) {
	t.Parallel()
	confirmed := []string{"Leave", "LeaveContext", "UpdateNode", "UpdateNodeContext", "Forget"}
	packets := []string{"SendBestEffort", "SendTo", "SendToAddress", "SendToUDP"} // these block as long as the transport
	for _, silent := range []string{"the other node does not read", "the other node does not answer", "the transport blocks"} {
		for _, method := range slices.Sorted(maps.Keys(methods)) {
			if silent == "the transport blocks" && slices.Contains(packets, method) {
				continue
			}
			t.Run(silent+"/"+method, func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					s, done := &stage{mesh: newMesh(t)}, make(chan struct{})
					var own *blocking
					var its *stoppable
					s.node = s.mesh.node("node", func(cfg *Config) {
						own = &blocking{MockTransport: cfg.Transport.(*MockTransport)}
						cfg.Transport = own
					})
					s.other = s.mesh.node("other", func(cfg *Config) {
						its = newStoppable(cfg.Transport, done)
						cfg.Transport = its
					})
					s.p = s.puppet("p", nil)
					joinNode(t, s.other, s.node)
					doesNotAnswer := func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) }
					doesNotRead := func(conn net.Conn) { <-done; _ = conn.Close() }
					switch silent {
					case "the transport blocks":
						own.until.Store(&done)
					case "the other node does not read":
						its.hold.Store(&doesNotRead)
					default:
						its.hold.Store(&doesNotAnswer)
					}
					limit := 2*s.node.config.TCPTimeout + 2*callbackGraceTimeout
					if slices.Contains(confirmed, method) {
						limit = defaultWaitTimeout
					}
					require.LessOrEqual(t, duration(func() { methods[method](s) }), limit)
					close(done)
					require.NoError(t, s.node.Shutdown())
					require.NoError(t, s.other.Shutdown())
					time.Sleep(time.Minute) // for what was blocked
				})
			})
		}
	}
}

// So do Create, and a ping with a limit of its own.
func TestTransportThatBlocksKeepsNobodyWaiting(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done := newMesh(t), make(chan struct{})
		defer time.Sleep(time.Minute)
		defer close(done)
		cfg := c.config("n1")
		own := &blocking{MockTransport: cfg.Transport.(*MockTransport)}
		cfg.Transport = own
		m := c.start(cfg)
		own.until.Store(&done)
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		require.LessOrEqual(t, duration(func() {
			_, err := m.PingContext(ctx, "n1", &own.addr)
			require.ErrorIs(t, err, ErrTimeout)
		}), 300*time.Millisecond+callbackGraceTimeout)
		var looked atomic.Bool
		go func() {
			for range m.Views(context.Background(), time.Second) {
			}
			looked.Store(true)
		}()
		time.Sleep(time.Second)
		go m.Shutdown()
		time.Sleep(time.Second)
		require.True(t, looked.Load(), "Shutdown ends what runs before the transport has ended")

		again := c.config("n2")
		blocks := &blocking{MockTransport: again.Transport.(*MockTransport)}
		blocks.until.Store(&done)
		again.Transport = blocks
		require.LessOrEqual(t, duration(func() {
			_, err := Create(again)
			require.ErrorIs(t, err, ErrTimeout)
		}), again.TCPTimeout+callbackGraceTimeout)
	})
}

// A long message reaches a node that reads slowly. One that has stopped to read ends it.
func TestLongMessagesToSlowReaders(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		near, far := net.Pipe()
		const pieces = 10
		go func() {
			for range pieces {
				time.Sleep(9 * time.Second)
				_, _ = io.ReadFull(far, make([]byte, tlsWriteChunkSize))
			}
		}()
		c := &chunkedWriteConn{Conn: near, timeout: 10 * time.Second}
		require.Equal(t, pieces*9*time.Second, duration(func() {
			n, err := c.Write(make([]byte, pieces*tlsWriteChunkSize))
			require.NoError(t, err)
			require.Equal(t, pieces*tlsWriteChunkSize, n)
		}))
		require.LessOrEqual(t, duration(func() {
			_, err := c.Write(make([]byte, pieces*tlsWriteChunkSize))
			require.True(t, isTimeout(err))
		}), 11*time.Second)
	})
}

// oneWrite is a transport on whose streams only the first write of each side arrives.
type oneWrite struct {
	*MockTransport
	streams chan net.Conn
}

type oneWriteConn struct {
	net.Conn
	written atomic.Bool
}

func (c *oneWriteConn) Write(b []byte) (int, error) {
	if c.written.Swap(true) {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func newOneWrite(t Transport, done <-chan struct{}) *oneWrite {
	o := &oneWrite{t.(*MockTransport), make(chan net.Conn)}
	go func() {
		for {
			select {
			case conn := <-o.MockTransport.StreamCh():
				select {
				case o.streams <- &oneWriteConn{Conn: conn}:
				case <-done:
				}
			case <-done:
				return
			}
		}
	}()
	return o
}

func (o *oneWrite) StreamCh() <-chan net.Conn { return o.streams }

func (o *oneWrite) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	conn, err := o.MockTransport.DialAddressTimeout(to, timeout)
	if err != nil {
		return nil, err
	}
	return &oneWriteConn{Conn: conn}, nil
}

// hashicorp/memberlist writes once on each side of a stream, and some transports rely on that. Nodes on them exchange
// everything, also if their views differ for good.
func TestTransportThatLosesSecondWrites(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done, lines := newMesh(t), make(chan struct{}), new(logLines)
		defer close(done)
		var merged [2]atomic.Int32
		start := func(i int, name string) *Memberlist {
			return c.node(name, func(cfg *Config) {
				cfg.Transport = newOneWrite(cfg.Transport, done)
				cfg.LogOutput, cfg.PushPullInterval = lines, 2*time.Second
				cfg.Delegate = &hooks{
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
		joinNode(t, c.node("n3", func(cfg *Config) { cfg.PushPullInterval = 0 }), n2)
		time.Sleep(time.Minute)
		require.Equal(t, 2, n1.NumMembers())
		require.Equal(t, 3, n2.NumMembers())
		require.Empty(t, lines.with("[ERR]"))
		require.Greater(t, merged[0].Load(), int32(10))
		require.Greater(t, merged[1].Load(), int32(10))
		require.NoError(t, n1.Shutdown())
		require.NoError(t, n2.Shutdown())
	})
}

// A node that was started again without seeds asks nobody. It finds its cluster when another node tells it everything.
func TestLonelyNodeIsToldEverythingOnATransportThatLosesSecondWrites(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done := newMesh(t), make(chan struct{})
		defer close(done)
		lossy := func(cfg *Config) { cfg.Transport = newOneWrite(cfg.Transport, done) }
		silent := func(cfg *Config) { cfg.GossipInterval, cfg.RetransmitMult = 0, 0 }
		a, b := c.node("a", lossy, silent), c.node("b", lossy, silent)
		n := b.LocalNode()
		a.engine.step(func(c *core, now instant) {
			c.merger.handleAlive(now, &alive{Incarnation: 1, Node: borrow("b"), Addr: n.Addr, Port: n.Port, Vsn: testVersions()})
			c.queued().Reset()
		})
		within(t, 70*time.Second, "b knows a", func() bool { return b.NumMembers() == 2 })
	})
}

// The state of a program can have megabytes. A wrong entry is no reason to send it, on any transport.
func TestRepairOnATransportOfTheProgramLeavesItsStateAlone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done, lines := newMesh(t), make(chan struct{}), new(logLines)
		defer close(done)
		var asked atomic.Int32
		nodes := c.grow(20, func(cfg *Config) {
			cfg.Transport = newOneWrite(cfg.Transport, done)
			cfg.LogOutput, cfg.PushPullInterval = lines, time.Hour
			cfg.Delegate = &hooks{local: func(bool) []byte { asked.Add(1); return []byte("state") }}
		})
		time.Sleep(time.Minute)
		asked.Store(0)
		nodes[0].engine.step(func(c *core, _ instant) { c.table.setIncarnation(c.table.find(borrow("n2")), 0) })
		within(t, 10*time.Second, "n1 is right again", func() bool { return incarnationOf(nodes[0], "n2") > 0 })
		require.Zero(t, asked.Load())
		require.Empty(t, lines.with("[ERR]"))
	})
}
