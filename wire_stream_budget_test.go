package memberlist

// This file tests the budget that bounds the memory of a node's streams.

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
	"weak"

	"github.com/stretchr/testify/require"
)

func (b *streamBudget) newReservation(ctx context.Context, source netip.Prefix, until time.Time) *reservation {
	return &reservation{budget: b, ctx: ctx, source: source, waitDeadline: until}
}

// chargeAsync charges a reservation on a new goroutine, and returns once that goroutine has
// finished or is blocked.
func chargeAsync(a *reservation, size int) (result chan error) {
	result = make(chan error, 1)
	go func() { result <- a.charge(size) }()
	synctest.Wait()
	return result
}

// A reservation that needs more than is available waits until others are released. One reservation
// at a time may exceed the budget instead of waiting.
func TestStreamBudgetWaitsForRelease(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := newStreamBudget(100, 0)
		open := func() *reservation { return b.newReservation(t.Context(), netip.Prefix{}, time.Now().Add(time.Minute)) }
		x, y, z := open(), open(), open()
		require.NoError(t, x.charge(60))
		require.NoError(t, y.charge(60), "one reservation may exceed the budget")
		require.NoError(t, y.charge(1000), "the same reservation may keep growing")
		waiting := chargeAsync(z, 10)
		require.Empty(t, waiting)
		y.release()
		synctest.Wait()
		require.NoError(t, <-waiting)
		require.Equal(t, 70, b.inUse())
		require.NoError(t, y.charge(40), "a released reservation can be reused")
		first, second := chargeAsync(x, 50), chargeAsync(z, 50)
		require.Empty(t, first)
		require.Empty(t, second)
		y.release()
		synctest.Wait()
		require.Equal(t, 1, len(first)+len(second), "only one of the waiters may exceed the budget")
		b.mu.overdrawn[stageServe].release()
		synctest.Wait()
		require.Equal(t, 2, len(first)+len(second))
		x.release()
		z.release()
		require.Zero(t, b.inUse())
		require.Nil(t, b.mu.overdrawn[stageServe])
	})
}

// A wait for memory ends at the reservation's deadline, or when its context is canceled.
func TestStreamBudgetWaitEndsOnDeadlineOrCancel(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := newStreamBudget(100, 0)
		ctx, cancel := context.WithCancelCause(t.Context())
		open := func(d time.Duration) *reservation { return b.newReservation(ctx, netip.Prefix{}, time.Now().Add(d)) }
		require.NoError(t, open(0).charge(100))
		require.NoError(t, open(0).charge(100), "one reservation may exceed the budget")
		x, y := open(time.Minute), open(time.Hour)
		long := chargeAsync(y, 1)
		var err error
		require.Equal(t, time.Minute, measureDuration(func() { err = x.charge(1) }))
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

// A source that takes as much memory as it can leaves an equal amount for other sources. Streams
// from the local machine and streams that the node opened itself count only toward the total.
func TestStreamBudgetLimitsMemoryPerSource(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := newStreamBudget(100, 0)
		open := func(s netip.Prefix) *reservation {
			return b.newReservation(t.Context(), s, time.Now().Add(time.Minute))
		}
		greedy, other := netip.MustParsePrefix("192.0.2.1/32"), netip.MustParsePrefix("192.0.2.2/32")
		for range 50 {
			require.NoError(t, open(greedy).charge(1))
		}
		beyond := open(greedy)
		require.NoError(t, beyond.charge(1), "one reservation may exceed its share")
		require.Same(t, beyond, b.mu.overdrawn[stageServe])
		require.Equal(t, time.Minute, measureDuration(func() { require.ErrorIs(t, open(greedy).charge(1), errStreamMemory) }))
		a := open(other)
		require.NoError(t, a.charge(24))
		require.NoError(t, open(netip.Prefix{}).charge(25))
		a.release()
		require.NotContains(t, b.mu.bySubnet, other)
	})
}

// A source that takes as many slots as it can leaves an equal number for other sources.
func TestStreamBudgetLimitsSlotsPerSource(t *testing.T) {
	remote := func(ip int) netip.Prefix { return subnetOf(netip.AddrFrom4([4]byte{10, 0, 0, byte(ip)})) }
	p := newStreamBudget(100, 0)
	var releaseOne func()
	for range 50 {
		free, ok := p.reserveSlot(remote(1))
		require.True(t, ok)
		releaseOne = free
	}
	_, ok := p.reserveSlot(remote(1))
	require.False(t, ok)
	for i := range 50 {
		_, ok := p.reserveSlot(remote(2 + i))
		require.True(t, ok)
	}
	for _, source := range []netip.Prefix{remote(200), {}} {
		_, ok := p.reserveSlot(source)
		require.False(t, ok, "a full budget rejects remote and local sources")
	}
	releaseOne()
	_, ok = p.reserveSlot(remote(200))
	require.True(t, ok)
	require.Equal(t, 100, p.inUse())
}

// The first bytes of each stream are not counted, so small streams never wait.
func TestStreamBudgetExemptsSmallStreams(t *testing.T) {
	b := newStreamBudget(1, 100)
	a := b.newReservation(t.Context(), netip.Prefix{}, time.Time{})
	require.NoError(t, a.charge(100))
	require.Zero(t, b.mu.used)
	require.NoError(t, a.charge(7))
	require.Equal(t, 7, b.mu.used)
	a.release()
	require.Zero(t, a.held+b.mu.used)
}

// A stream reader charges memory before it allocates it. This covers frames, decompressed data,
// node states and user state.
func TestStreamReaderChargesAllocations(t *testing.T) {
	content := samplePushPull(2000, bytes.Repeat([]byte("state"), 100<<10))
	for name, cfg := range map[string]*Config{
		"plain":      {},
		"compressed": {EnableCompression: true},
		"encrypted":  {Keyring: testRing(t, "a"), ProtocolVersion: 2, GossipVerifyOutgoing: true},
		"two keys":   {Keyring: testRing(t, "ab"), ProtocolVersion: 2, GossipVerifyOutgoing: true},
		"encrypted and compressed": {
			Keyring: testRing(t, "a"), ProtocolVersion: 2, EnableCompression: true, GossipVerifyOutgoing: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			b, w := newStreamBudget(1<<30, 0), newFramer(cfg)
			r := &streamCodec{framer: w, src: &memoryConn{unread: encodeStream(t, cfg, content), maxRead: 10_000}}
			r.reservation = *b.newReservation(t.Context(), netip.Prefix{}, time.Now())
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

// A stream that does not fit into the budget gets no buffer.
func TestStreamReaderAllocatesNothingOverBudget(t *testing.T) {
	content := samplePushPull(200, make([]byte, 1<<20))
	for name, cfg := range map[string]*Config{
		"plain":      {},
		"compressed": {EnableCompression: true},
		"encrypted":  {Keyring: testRing(t, "a"), ProtocolVersion: 2, GossipVerifyOutgoing: true},
	} {
		b := newStreamBudget(0, 0)
		require.NoError(t, b.newReservation(t.Context(), netip.Prefix{}, time.Now()).charge(1),
			"another reservation already exceeds the budget")
		w := newFramer(cfg)
		r := &streamCodec{framer: w, src: &memoryConn{unread: encodeStream(t, cfg, content)}}
		r.reservation = *b.newReservation(t.Context(), netip.Prefix{}, time.Now())
		_, err := r.readLabelAndType()
		if err == nil {
			_, _, _, err = readPushPull(r)
		}
		require.ErrorIs(t, err, errStreamMemory, name)
		require.Empty(t, r.buf, name)
	}
}

// While a long value arrives, a stream is charged only for its current buffer, not for the smaller
// buffers that it has outgrown.
func TestStreamReaderChargesOnlyCurrentBuffer(t *testing.T) {
	const length = 4 << 20
	b := newStreamBudget(1<<30, 0)
	r := &streamCodec{framer: new(framer), src: bytes.NewReader(make([]byte, length))}
	r.reservation = *b.newReservation(t.Context(), netip.Prefix{}, time.Now())
	value, err := r.Peek(length)
	require.NoError(t, err)
	requireLen(t, value, length)
	require.LessOrEqual(t, b.inUse(), length+length/4)
	r.releaseBuffers()
	require.Zero(t, b.inUse())
}

// No matter what peers send on streams, or how slowly, a node buffers no more than its budget plus
// one stream. Streams that do not fit get an error response, while pings and small push/pulls still
// succeed.
func TestStreamMemoryStaysWithinBudget(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", noPeriodicTasks)
		m.streams.memory.mu.limit = 1 << 20
		p := c.addFakePeer("p", nil)
		const size = 600 << 10
		full := p.encodePushPull(false, make([]byte, size), p.selfEntry())
		var conns []net.Conn
		for range 20 {
			conn := p.dial(m)
			conns = append(conns, conn)
			go func() { _, _ = conn.Write(full[:len(full)-1]) }()
		}
		synctest.Wait()
		require.Greater(t, m.streams.memory.inUse(), 1<<20)
		require.Less(t, m.streams.memory.inUse(), 1<<20+5*size)

		conn := p.dial(m)
		_, err := conn.Write((&ping{SeqNo: 5}).appendTo(nil))
		require.NoError(t, err)
		kind, _, _, err := p.readReply(conn)
		require.NoError(t, err)
		require.Equal(t, ackMsg, kind)
		joinNode(t, c.addNode("n2", noPeriodicTasks), m)

		numRejected := 0
		for _, conn := range conns {
			if kind, _, errText, err := p.readReply(conn); err == nil && kind == errorMsg {
				require.Contains(t, errText, errStreamMemory.Error())
				numRejected++
			}
		}
		require.Greater(t, numRejected, 10)
		time.Sleep(2 * m.config.TCPTimeout)
		synctest.Wait()
		require.Zero(t, m.streams.memory.inUse())
	})
}

// bufferWatchingConn keeps a weak pointer to the buffer of its most recent Read.
type bufferWatchingConn struct {
	net.Conn
	buffer *weak.Pointer[byte]
}

func (c bufferWatchingConn) Read(b []byte) (int, error) {
	*c.buffer = weak.Make(&b[0])
	return c.Conn.Read(b)
}

// Memory that a stream has returned to the budget can be collected, even if the stream is still
// reachable: from a stopped timer after a push/pull, or because the peer does not read the error
// response.
func TestStreamMemoryIsUnreachableOnceReleased(t *testing.T) {
	for name, rejection := range map[string]error{"merged": nil, "rejected": errors.New("not welcome")} {
		t.Run(name, func(t *testing.T) {
			runBubble(t, func(t *testing.T) {
				var readBuffer, userState weak.Pointer[byte]
				c := newTestCluster(t)
				m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
					cfg.Merge = mergeFunc(func([]*Node) error {
						// The runtime keeps a stopped timer while it is among pending timers.
						for i := range 100 {
							time.AfterFunc(time.Duration(i+1)*10*time.Millisecond, func() {})
						}
						return rejection
					})
					cfg.Delegate = &hookDelegate{merge: func(state []byte, _ bool) { userState = weak.Make(&state[0]) }}
				}, wrapAcceptedConns(t, func(conn net.Conn) net.Conn { return bufferWatchingConn{conn, &readBuffer} }))
				p := c.addFakePeer("p", nil)
				conn := p.dial(m)
				const size = 5 << 20 // too large for the buffer pool
				_, err := conn.Write(p.encodePushPull(true, make([]byte, size), p.selfEntry()))
				require.NoError(t, err)
				if rejection == nil {
					_, err = io.Copy(io.Discard, conn)
					require.NoError(t, err)
				}
				synctest.Wait()
				require.Equal(t, rejection == nil, seesState(m, "p", StateAlive))
				require.Zero(t, m.streams.memory.inUse())
				runtime.GC()
				require.True(t, userState.Value() == nil, "the user state is still reachable")
				require.True(t, readBuffer.Value() == nil, "the read buffer is still reachable")
			})
		})
	}
}
