package memberlist

// This file tests the streams of a running node: push/pull, delta sync, the TCP fallback ping,
// error responses, and the limits on open streams and their memory. W numbers refer to the rules in
// docs/wire.md.

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	metrics "github.com/hashicorp/go-metrics"
	"github.com/stretchr/testify/require"
)

// Push/pull: the exchange itself, its timeouts and its calls to delegates.

func TestSyncExchangesUserStateImmediately(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes, shared := growTextSets(c, 3, noPushPull)
		shared[0].add("one")
		shared[2].add("three")
		shared[2].add("late")
		require.NoError(t, nodes[0].Sync(t.Context(), nodes[2].LocalNode()))
		require.ElementsMatch(t, []string{"one", "three", "late"}, shared[0].all(), "the state is merged before Sync returns")
		waitUntil(t, time.Second, "the responder has merged the state", func() bool { return len(shared[2].all()) == 3 })
		require.Empty(t, shared[1].all())
	})
}

// Another node has taken over the address of a dead member and responds to Sync. Its response must
// not count as an ack from the dead member.
func TestSyncWithSuccessorIsNotAckFromDeadNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes := c.grow(3)
		gone := nodes[2].LocalNode()
		require.NoError(t, nodes[2].Shutdown())
		waitUntil(t, time.Minute, "n1 declares n3 dead", func() bool { return seesState(nodes[0], "n3", StateDead) })
		before := statusOf(nodes[0], "n3").LastAck
		successor := c.addNode("successor")
		c.addAddress(gone.Address(), successor.config.Transport)
		joinNode(t, successor, nodes[1]) // so that its state includes the dead member
		require.NoError(t, nodes[0].Sync(t.Context(), &Node{Addr: gone.Addr, Port: gone.Port}))
		require.NoError(t, nodes[0].Sync(t.Context(), gone))
		require.Equal(t, before, statusOf(nodes[0], "n3").LastAck)
		before = statusOf(nodes[0], "n2").LastAck
		time.Sleep(time.Millisecond)
		require.NoError(t, nodes[0].Sync(t.Context(), nodes[1].LocalNode()))
		require.NotEqual(t, before, statusOf(nodes[0], "n2").LastAck)
	})
}

// Sending and receiving each get a full TCPTimeout, so a push/pull that is slow in both directions
// may take almost twice that long.
func TestPushPullInitiatorTimeoutIsPerDirection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", noPeriodicTasks)
		p := c.addFakePeer("p", nil)
		slow := m.config.TCPTimeout - time.Second
		p.serveStreams(func(conn net.Conn) {
			time.Sleep(slow)
			_, _, err := p.framer.openInbound(conn)
			require.NoError(t, err)
			time.Sleep(slow)
			_, _ = p.framer.writeStream(conn, p.encodePushPull(true, nil, p.selfEntry()), false)
		})
		took := measureDuration(func() {
			joined, err := m.Join([]string{p.transport.addr.String()})
			require.NoError(t, err)
			require.Equal(t, 1, joined)
		})
		require.Equal(t, 2*slow, took)
	})
}

func TestPushPullResponderTimeoutIsPerDirection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", noPeriodicTasks)
		p := c.addFakePeer("p", nil)
		slow := m.config.TCPTimeout - time.Second
		conn := p.dial(m)
		full := p.encodePushPull(true, nil, p.selfEntry())
		time.Sleep(slow)
		_, err := p.framer.writeStream(conn, full, true)
		require.NoError(t, err)
		time.Sleep(slow)
		kind, _, _, err := p.readReply(conn)
		require.NoError(t, err)
		require.Equal(t, pushPullMsg, kind)
		synctest.Wait()
		require.Equal(t, []string{"n1", "p"}, memberNames(m))
	})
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
			inBubble(t, func(t *testing.T) {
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

// If each state fills the memory budget by itself, the push/pulls complete one after another.
func TestPushPullLargeStatesCompleteSequentially(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		large := func(cfg *Config) {
			state := bytes.Repeat([]byte(cfg.Name), 100<<10)
			cfg.Delegate = &hookDelegate{local: func(bool) []byte { return state }}
		}
		m := c.addNode("n1", noPeriodicTasks, large)
		var joiners []*Memberlist
		for i := range 8 {
			joiners = append(joiners, c.addNode(fmt.Sprintf("n%d", i+2), noPeriodicTasks, large))
		}
		for _, node := range c.nodes {
			node.streams.memory.mu.limit = 200 << 10
		}
		var joined atomic.Int32
		for _, joiner := range joiners {
			go func() {
				n, _ := joiner.Join([]string{m.LocalNode().Address()})
				joined.Add(int32(n))
			}()
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		require.EqualValues(t, len(joiners), joined.Load())
		require.Equal(t, 9, m.NumMembers())
		for _, node := range c.nodes {
			require.Zero(t, node.streams.memory.inUse())
		}
	})
}

// A legacy node cannot be told to retry, so its messages may use capacity that is denied to other
// senders. Beyond that they are dropped and counted, and they never hold a stream.
func TestSendReliableReservesCapacityForLegacyNodes(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		s, c, hold := recordMetrics(t), newTestCluster(t), make(chan struct{})
		var delivered atomic.Int32
		m := c.addNode("n1", noPeriodicTasks, s.addLabel, func(cfg *Config) {
			cfg.Delegate = &hookDelegate{msg: func([]byte) { <-hold; delivered.Add(1) }}
		})
		release, ok := m.streams.deliveryMemory.reserve(netip.Prefix{}, maxDeliveryMemory-10*(deliveryOverhead+4), 0)
		require.True(t, ok)
		require.ErrorIs(t, c.addNode("n2", noPeriodicTasks).SendReliable(m.LocalNode(), []byte("text")), ErrTimeout)
		for range 19 {
			near, far := net.Pipe()
			m.streams.accept(near)
			_, err := far.Write(appendUserMessage(nil, []byte("text")))
			require.NoError(t, err)
		}
		synctest.Wait()
		require.Zero(t, numInboundStreams(m))
		require.EqualValues(t, 9, s.sum("msg.dropped", metrics.Label{Name: "kind", Value: userMsg.String()}))
		close(hold)
		release()
		synctest.Wait()
		require.EqualValues(t, 10, delivered.Load())
		require.Zero(t, m.streams.deliveryMemory.inUse())
	})
}

// Many nodes behind one address or in one IPv6 subnet join concurrently, which needs more push/pull
// slots than one source may hold. Each node waits for a slot and is served.
func TestJoinBurstFromOneSubnetSucceeds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
			cfg.Delegate = &hookDelegate{local: func(bool) []byte { time.Sleep(time.Second); return nil }}
		})
		p := c.addFakePeer("p", nil)
		full := p.encodePushPull(true, nil, p.selfEntry())
		var joiners sync.WaitGroup
		for i := range 300 {
			near, client := net.Pipe()
			m.streams.accept(addressedConn{near, fmt.Sprintf("[2001:db8::%x]:7", i+1)})
			joiners.Go(func() {
				_, err := client.Write(full)
				require.NoError(t, err)
				kind, _, errText, err := p.readReply(client)
				require.NoError(t, err)
				require.Equal(t, pushPullMsg, kind, errText)
			})
		}
		require.Less(t, measureDuration(joiners.Wait), m.config.TCPTimeout)
	})
}

// One source cannot occupy all push/pull slots, even if its requests are complete and its only
// fault is that it does not read the responses.
func TestPushPullSlotsAreLimitedPerSource(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", noPeriodicTasks)
		p := c.addFakePeer("p", nil)
		full := p.encodePushPull(false, nil, p.selfEntry())
		open := func(from string) net.Conn {
			near, client := net.Pipe()
			m.streams.accept(addressedConn{near, from})
			_, err := client.Write(full)
			require.NoError(t, err)
			return client
		}
		const half = (maxPushPulls + 1) / 2
		for range half {
			open("192.0.2.1:7")
		}
		synctest.Wait()
		_, _, errText, err := p.readReply(open("192.0.2.1:8"))
		require.NoError(t, err)
		require.Equal(t, errTooManyPushPulls.Error(), errText)
		kind, _, _, err := p.readReply(open("192.0.2.2:7"))
		require.NoError(t, err)
		require.Equal(t, pushPullMsg, kind)
		synctest.Wait() // until that push/pull has released its slot
		for range maxPushPulls {
			open("127.0.0.1:7") // loopback is exempt from the per-source limit
		}
		synctest.Wait()
		require.InDelta(t, maxPushPulls, m.streams.responderSlots.inUse(), 1)
		time.Sleep(2 * m.config.TCPTimeout)
		synctest.Wait()
		require.Zero(t, m.streams.responderSlots.inUse())
		require.Empty(t, m.streams.responderSlots.mu.bySubnet)
	})
}

// A joining node that writes all of an oversized state before it reads the response still learns
// why it was rejected. So does a node whose state is truncated inside the compression layer (W89).
func TestJoinWithUnreadableStateGetsErrorResponse(t *testing.T) {
	t.Parallel()
	m, err := Create(loopbackConfig("n1"))
	require.NoError(t, err)
	defer func() { require.NoError(t, m.Shutdown()) }()
	header := pushPullHeader{UserStateLen: maxUserState + 1}
	cut := (&pushPullHeader{Nodes: 1}).appendTo(nil)
	cut = append(cut, 0x81, 0xa4)
	for want, state := range map[string][]byte{
		"user state length (20971521) exceeds limit": append(header.appendTo(nil), make([]byte, maxUserState+1)...),
		"message ends early":                         appendForceCompressed(nil, cut),
	} {
		conn, err := net.Dial("tcp", m.LocalNode().Address())
		require.NoError(t, err)
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		_, err = conn.Write(state)
		require.NoError(t, err)
		r, kind, err := newFramer(plainConfig()).openReply(conn)
		require.NoError(t, err)
		require.Equal(t, errorMsg, kind)
		var reply errorReply
		require.NoError(t, reply.decodeFrom(r))
		require.Contains(t, reply.Error.clone(), want)
		require.NoError(t, conn.Close())
	}
}

// numInboundStreams returns the number of open streams that peers initiated.
func numInboundStreams(m *Memberlist) int { return m.streams.inboundSlots.inUse() }

// A node runs a push/pull every PushPullInterval (plus or minus 10%) with one random alive member,
// and does not set the join flag.
func TestPushPullRunsPeriodicallyWithAliveMembers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) {
			cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 10*time.Second
		})
		var received []func() []remoteState
		for _, name := range []string{"alive1", "alive2", "suspect", "dead", "left"} {
			p := c.addFakePeer(name, nil)
			received = append(received, p.servePushPulls(func(s remoteState) []byte {
				return p.encodePushPull(s.join, nil, p.selfEntry())
			}))
			p.announceTo(m)
		}
		p := c.addFakePeer("teller", nil)
		p.send(m, (&dead{Incarnation: 1, Node: borrow("dead"), From: borrow("x")}).appendTo(nil))
		p.send(m, (&dead{Incarnation: 1, Node: borrow("left"), From: borrow("left")}).appendTo(nil))
		// The member stays suspect, because a suspicion never times out if probing is disabled.
		m.engine.locked.Lock()
		suspected := m.engine.locked.core.table.find(borrow("suspect"))
		m.engine.locked.core.table.setNode(suspected, suspected.node.withState(StateSuspect), suspected.incarnation, m.engine.now())
		m.engine.locked.Unlock()

		time.Sleep(10 * time.Minute)
		counts := make([]int, len(received))
		for i, states := range received {
			counts[i] = len(states())
			for _, s := range states() {
				require.False(t, s.join)
			}
		}
		require.InDelta(t, 60, counts[0]+counts[1], 10)
		require.Greater(t, counts[0], 10)
		require.Greater(t, counts[1], 10)
		require.Equal(t, []int{0, 0, 0}, counts[2:])
	})
}

// A failed periodic push/pull is logged and does not prevent the next one.
func TestPushPullFailureIsLogged(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		m := c.addNode("n1", func(cfg *Config) {
			cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval, cfg.LogOutput = 0, 0, 20*time.Second, lines
		})
		c.addFakePeer("deaf", nil).announceTo(m)
		time.Sleep(3 * time.Minute)
		failed := lines.containing("[ERR] memberlist: Push/Pull with deaf failed: ")
		require.InDelta(t, 8, len(failed), 3)
	})
}

// The completion of a push/pull that was started for another reason must not mark the periodic
// push/pull as finished.
func TestPushPullOnDemandDoesNotEndPeriodicRound(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) { cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 0 })
		p := c.addFakePeer("p", nil)
		states := p.servePushPulls(func(s remoteState) []byte { return p.encodePushPull(s.join, nil, p.selfEntry()) })
		p.announceTo(m)
		syncing := func() bool {
			m.engine.locked.Lock()
			defer m.engine.locked.Unlock()
			return m.engine.locked.core.antiEntropy.pushPullRunning
		}
		m.engine.step(func(c *core, _ instant) {
			c.antiEntropy.pushPullRunning = true
			c.fx.streams = append(c.fx.streams, streamTask{kind: streamPushPull, node: c.memberOrRecent(borrow("p")).node})
		})
		synctest.Wait()
		requireLen(t, states(), 1)
		require.True(t, syncing())
		m.engine.step(func(c *core, _ instant) {
			c.fx.streams = append(c.fx.streams, streamTask{
				kind: streamPeriodicPushPull, partners: []*Node{c.memberOrRecent(borrow("p")).node},
			})
		})
		synctest.Wait()
		requireLen(t, states(), 2)
		require.False(t, syncing())
	})
}

// The responder sends its own state, which includes nodes in every state (W54), and echoes the join
// flag (W56). It does so before it merges (W57).
func TestPushPullResponderSendsStateBeforeMerging(t *testing.T) {
	for _, join := range []bool{true, false} {
		runBubble(t, func(t *testing.T) {
			c := newTestCluster(t)
			var flags []bool
			m := c.addNode("n1", func(cfg *Config) {
				cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 100*time.Hour, 0, 0
				cfg.Delegate = &hookDelegate{local: func(join bool) []byte { flags = append(flags, join); return []byte("mine") }}
			})
			for _, name := range []string{"alive", "suspect", "dead", "left"} {
				c.addFakePeer(name, nil).announceTo(m)
			}
			p := c.addFakePeer("p", nil)
			p.send(m, (&suspect{Incarnation: 1, Node: borrow("suspect"), From: borrow("x")}).appendTo(nil))
			p.send(m, (&dead{Incarnation: 1, Node: borrow("dead"), From: borrow("x")}).appendTo(nil))
			p.send(m, (&dead{Incarnation: 1, Node: borrow("left"), From: borrow("left")}).appendTo(nil))
			synctest.Wait()
			conn := p.dial(m)
			_, err := p.framer.writeStream(conn, p.encodePushPull(join, nil, p.selfEntry()), true)
			require.NoError(t, err)
			kind, response, _, err := p.readReply(conn)
			require.NoError(t, err)
			require.Equal(t, pushPullMsg, kind)
			require.Equal(t, join, response.join)
			require.Equal(t, "mine", string(response.userState))
			require.Equal(t, []bool{join}, flags)
			states := map[string]NodeStateType{}
			for _, n := range response.remote {
				states[n.Name.clone()] = n.State
				require.Equal(t, []byte{1, 5, 2, 0, 0, 0}, n.Vsn)
			}
			require.Equal(t, map[string]NodeStateType{
				"n1": StateAlive, "alive": StateAlive, "suspect": StateSuspect, "dead": StateDead, "left": StateLeft,
			}, states, "p is not merged yet")
			synctest.Wait()
			require.NotNil(t, statusOf(m, "p"))
			_, err = conn.Read(make([]byte, 1))
			require.ErrorIs(t, err, io.EOF, "the stream is closed after one response (W45)")
		})
	}
}

// The test records which delegate methods each side calls, and with which join flag.
func TestPushPullCallsDelegatesWithJoinFlag(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var mu sync.Mutex
		var calls []string
		record := func(text string, join bool) {
			mu.Lock()
			defer mu.Unlock()
			if join {
				text += " join"
			}
			calls = append(calls, text)
		}
		node := func(name string, state []byte) *Memberlist {
			return c.addNode(name, noPeriodicTasks, func(cfg *Config) {
				cfg.Delegate = &hookDelegate{
					local: func(join bool) []byte { record(name+" LocalState", join); return state },
					merge: func(state []byte, join bool) { record(name+" gets "+string(state), join) },
				}
				cfg.Merge = mergeFunc(func(nodes []*Node) error {
					names := []string{name, "NotifyMerge"}
					for _, n := range nodes {
						names = append(names, n.Name)
					}
					record(strings.Join(names, " "), true)
					return nil
				})
			})
		}
		a, b := node("a", []byte("state of a")), node("b", nil)
		joinNode(t, b, a)
		synctest.Wait()
		require.ElementsMatch(t, []string{
			"b LocalState join", "a NotifyMerge b join", "a LocalState join", "b NotifyMerge a join", "b gets state of a join",
		}, calls, "an empty user state is not passed to MergeRemoteState")
		calls = nil
		_, err := b.streams.pushPullWith(t.Context(), a.LocalNode())
		require.NoError(t, err)
		synctest.Wait()
		require.ElementsMatch(t, []string{"b LocalState", "a LocalState", "b gets state of a"}, calls,
			"NotifyMerge is called only for joins")
	})
}

// Before anything is merged, NotifyMerge receives every node that the peer knows, in the state that
// the peer reports. If it returns an error, the local state does not change.
func TestMergeDelegateRejectionChangesNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		errVeto := errors.New("no")
		var seen map[string]NodeStateType
		var merged atomic.Bool
		var m *Memberlist
		known := 0
		m = c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
			cfg.Merge = mergeFunc(func(nodes []*Node) error {
				seen = map[string]NodeStateType{}
				for _, n := range nodes {
					seen[n.Name] = n.State
				}
				known = m.NumMembers()
				return errVeto
			})
			cfg.Delegate = &hookDelegate{merge: func([]byte, bool) { merged.Store(true) }}
		})
		p := c.addFakePeer("p", nil)
		entry := func(name string, state NodeStateType) pushNodeState {
			n := p.selfEntry()
			n.Name, n.State = borrow(name), state
			return n
		}
		conn := p.dial(m)
		_, err := p.framer.writeStream(conn, p.encodePushPull(true, []byte("user"), p.selfEntry(),
			entry("s", StateSuspect), entry("d", StateDead), entry("l", StateLeft)), true)
		require.NoError(t, err)
		kind, _, errText, err := p.readReply(conn)
		require.NoError(t, err)
		require.Equal(t, errorMsg, kind)
		require.Equal(t, "rejected: no", errText)
		synctest.Wait()
		require.Equal(t, map[string]NodeStateType{"p": StateAlive, "s": StateSuspect, "d": StateDead, "l": StateLeft}, seen)
		require.Equal(t, 1, known)
		require.Equal(t, []string{"n1"}, memberNames(m))
		requireLen(t, m.Snapshot(), 1)
		require.False(t, merged.Load())
	})
}

// NotifyMerge receives every field that the peer sent for a node, except the incarnation.
func TestMergeDelegateSeesAllNodeFields(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var seen []*Node
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
			cfg.BindPort = 7946
			cfg.Merge = mergeFunc(func(nodes []*Node) error { seen = nodes; return nil })
		})
		p := c.addFakePeer("p", nil)
		conn := p.dial(m)
		_, err := p.framer.writeStream(conn, p.encodePushPull(true, nil, p.selfEntry(), pushNodeState{
			Name: borrow("s"), Addr: []byte{10, 0, 0, 9}, Meta: []byte("meta"), State: StateSuspect, Vsn: []byte{1, 4, 3, 1, 7, 0},
		}), true)
		require.NoError(t, err)
		_, _, _, err = p.readReply(conn)
		require.NoError(t, err)
		synctest.Wait()
		requireLen(t, seen, 2)
		require.Equal(t, &Node{
			Name: "s", Addr: net.IP{10, 0, 0, 9}, Port: 7946, Meta: []byte("meta"), State: StateSuspect,
			PMin: 1, PMax: 4, PCur: 3, DMin: 1, DMax: 7, DCur: 0,
		}, seen[1], "the missing port is filled in (W74)")
	})
}

// A member that the remote state lists as dead only becomes suspect, with the local node as the
// accuser. A member that is listed as left is accepted as left.
func TestMergeTreatsRemoteDeadAsSuspect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) {
			cfg.GossipInterval, cfg.ProbeInterval, cfg.PushPullInterval = 0, 100*time.Hour, 0
		})
		names := map[string]NodeStateType{"a": StateAlive, "s": StateSuspect, "d": StateDead, "l": StateLeft}
		p := c.addFakePeer("p", nil)
		entries := []pushNodeState{p.selfEntry()}
		for name, state := range names {
			q := c.addFakePeer(name, nil)
			q.announceTo(m)
			e := q.selfEntry()
			e.State = state
			entries = append(entries, e)
		}
		conn := p.dial(m)
		_, err := p.framer.writeStream(conn, p.encodePushPull(false, nil, entries...), true)
		require.NoError(t, err)
		_, _, _, err = p.readReply(conn)
		require.NoError(t, err)
		synctest.Wait()
		for name, want := range map[string]NodeStateType{"a": StateAlive, "s": StateSuspect, "d": StateSuspect, "l": StateLeft} {
			require.Equal(t, want, statusOf(m, name).Node.State, name)
		}
		require.Equal(t, []string{"n1"}, statusOf(m, "d").Accusers)
	})
}

// An alive message without versions, or with an invalid version range, is ignored with a warning.
// v0.7.0 accepts a message without versions, which makes later push/pulls fail.
func TestAliveWithInvalidVersionsIsIgnored(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		m := c.addNode("n1", func(cfg *Config) { cfg.LogOutput = lines })
		p := c.addFakePeer("p", nil)
		invalid := [][]byte{nil, {1, 5}, {1, 5, 2}, {0, 5, 2, 0, 0, 0}, {1, 0, 2, 0, 0, 0}, {4, 3, 3, 0, 0, 0}}
		for _, vsn := range invalid {
			msg := p.alive(1)
			msg.Vsn = vsn
			p.send(m, msg.appendTo(nil))
		}
		synctest.Wait()
		require.Equal(t, []string{"n1"}, memberNames(m))
		requireLen(t, lines.containing("[WARN] memberlist: Ignoring alive message for 'p' (127.0.0.1:2): "), len(invalid))
		joinNode(t, c.addNode("n2"), m)
	})
}

// A node serves 127 push/pulls concurrently (W62). The 128th waits, and gets an error response if
// no slot becomes free in time. Requests that have not been read completely do not count toward the
// limit (W89).
func TestPushPullBeyondConcurrencyLimitIsRejected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines, hold := new(logBuffer), make(chan struct{})
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
			cfg.LogOutput, cfg.TCPTimeout = lines, time.Minute
			cfg.Delegate = &hookDelegate{local: func(bool) []byte { <-hold; return nil }}
		})
		p := c.addFakePeer("p", nil)
		full := p.encodePushPull(false, nil, p.selfEntry())
		open := func(sent []byte) net.Conn {
			conn := p.dial(m)
			_, err := conn.Write(sent)
			require.NoError(t, err)
			return conn
		}
		var conns []net.Conn
		for range 127 {
			open(full[:len(full)-1])
			conns = append(conns, open(full))
		}
		synctest.Wait()
		kind, _, errText, err := p.readReply(open(full))
		require.NoError(t, err)
		require.Equal(t, errorMsg, kind)
		require.Contains(t, errText, "Too many pending push/pull requests")
		synctest.Wait()
		requireLen(t, lines.containing("[ERR] memberlist: ", "Too many pending push/pull requests", "from="), 1)

		close(hold)
		synctest.Wait()
		requireResponse := func(conn net.Conn) {
			kind, _, _, err := p.readReply(conn)
			require.NoError(t, err)
			require.Equal(t, pushPullMsg, kind)
			synctest.Wait()
		}
		for _, conn := range conns {
			requireResponse(conn)
		}
		requireResponse(open(full))
	})
}

// The joining node gives up after its own TCPTimeout, which may be the shortest of the presets, so
// the seed responds without waiting for a slow merge delegate. The delegate's decision still
// determines what the seed merges.
func TestJoinSucceedsDespiteSlowRemoteMergeDelegate(t *testing.T) {
	for _, decision := range []error{nil, errors.New("no")} {
		runBubble(t, func(t *testing.T) {
			c := newTestCluster(t)
			seed := c.addNode("seed", quietWithDigests, func(cfg *Config) {
				cfg.Merge = mergeFunc(func([]*Node) error { time.Sleep(2 * cfg.TCPTimeout); return decision })
			})
			shortTimeout := func(cfg *Config) { cfg.TCPTimeout = DefaultLocalConfig().TCPTimeout }
			_, err := c.addNode("m", quietWithDigests, shortTimeout).Join([]string{seed.LocalNode().Address()})
			require.NoError(t, err)
			require.Equal(t, 1, seed.NumMembers())
			time.Sleep(2 * seed.config.TCPTimeout)
			require.Equal(t, decision == nil, seed.NumMembers() == 2)
		})
	}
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

// A push/pull fails if the initiator receives an error response, a response of another type, or a
// response that it cannot decode (W50).
func TestPushPullFailsOnBadResponse(t *testing.T) {
	for name, test := range map[string]struct {
		response []byte
		want     string
		kind     error
	}{
		"error": {(&errorReply{Error: borrow("no, thank you")}).appendTo(nil), "remote error: no, thank you", nil},
		"ack":   {(&ack{SeqNo: 1}).appendTo(nil), "received invalid msgType (2), expected pushPullMsg (6) from=", ErrMalformed},
		// An unexpected label header (W61).
		"label": {
			[]byte{byte(labelMsg), 1, 'x', byte(pushPullMsg)},
			"received invalid msgType (244), expected pushPullMsg (6)", ErrMalformed,
		},
		"bad header": {[]byte{byte(pushPullMsg), 0xc3}, "", ErrMalformed},
		"bad error":  {[]byte{byte(errorMsg), 0xc3}, "", ErrMalformed},
		"too many nodes": {
			(&pushPullHeader{Nodes: maxStateNodes + 1}).appendTo(nil),
			"number of nodes in header (1048577) exceeds limit", ErrTooLarge,
		},
		"oversized state": {
			(&pushPullHeader{UserStateLen: maxUserState + 1}).appendTo(nil),
			"user state length (20971521) exceeds limit", ErrTooLarge,
		},
		"missing node": {(&pushPullHeader{Nodes: 1}).appendTo(nil), "", ErrMalformed},
		"no response":  {nil, "no answer", io.EOF},
		"bad algorithm": {
			(&compressed{Algo: 9, Buf: []byte("x")}).appendTo(nil), "cannot decompress unknown algorithm 9", ErrMalformed,
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m := c.addNode("n1", noPeriodicTasks)
				p := c.addFakePeer("p", nil)
				p.servePushPulls(func(remoteState) []byte { return test.response })
				joined, err := m.Join([]string{p.transport.addr.String()})
				require.Zero(t, joined)
				require.ErrorContains(t, err, test.want)
				if test.kind != nil {
					require.ErrorIs(t, err, test.kind)
				}
				require.Equal(t, 1, m.NumMembers())
			})
		})
	}
}

// The TCP fallback ping.

// The ack for a ping on a stream has the ping's sequence number and no payload. The ping delegate
// is not called (W59).
func TestFallbackPingIsAckedWithoutPayload(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		called := false
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
			cfg.Ping = &hookPingDelegate{payload: func() []byte { called = true; return []byte("x") }}
		})
		p := c.addFakePeer("p", nil)
		for _, name := range []string{"n1", ""} {
			conn := p.dial(m)
			_, err := p.framer.writeStream(conn, (&ping{SeqNo: 99, Node: borrow(name)}).appendTo(nil), true)
			require.NoError(t, err)
			var a ack
			r, kind, err := p.framer.openReply(conn)
			require.NoError(t, err)
			require.Equal(t, ackMsg, kind)
			require.NoError(t, a.decodeFrom(r))
			require.EqualValues(t, 99, a.SeqNo)
			require.Nil(t, a.Payload)
			require.False(t, called)
		}
	})
}

// A node that is unreachable by packets but acks the TCP fallback ping remains a member, and a
// warning is logged (W60). The fallback ping has the same sequence number as the packet ping (W59,
// W60).
func TestFallbackPingKeepsMemberAliveWithoutUDP(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*Config)
		pmax   byte
		reply  func(in *ping) []byte // if nil, the peer sends a valid ack
		want   NodeStateType
		line   string
	}{
		"acked": {
			pmax: 5, want: StateAlive,
			line: "[WARN] memberlist: Was able to connect to p over TCP but UDP probes failed, network may be misconfigured",
		},
		"peer too old": {pmax: 2, want: StateDead},
		"disabled":     {pmax: 5, change: func(cfg *Config) { cfg.DisableTcpPings = true }, want: StateDead},
		"disabled for this node": {
			pmax: 5, change: func(cfg *Config) { cfg.DisableTcpPingsForNode = func(name string) bool { return name == "p" } },
			want: StateDead,
		},
		"disabled for another node": {
			pmax: 5, change: func(cfg *Config) { cfg.DisableTcpPingsForNode = func(name string) bool { return name == "q" } },
			want: StateAlive,
		},
		"wrong sequence number": {
			pmax: 5, reply: func(in *ping) []byte { return (&ack{SeqNo: in.SeqNo + 1}).appendTo(nil) }, want: StateDead,
			line: "[ERR] memberlist: Failed fallback TCP ping: sequence number from ack",
		},
		"wrong type": {
			pmax: 5, reply: func(in *ping) []byte { return (&nack{SeqNo: in.SeqNo}).appendTo(nil) }, want: StateDead,
			line: "[ERR] memberlist: Failed fallback TCP ping: unexpected msgType (11) from ping",
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				lines := new(logBuffer)
				m := c.addNode("n1", func(cfg *Config) {
					cfg.LogOutput, cfg.PushPullInterval = lines, 0
					if test.change != nil {
						test.change(cfg)
					}
				})
				p := c.addFakePeer("p", nil)
				var mu sync.Mutex
				var streamSeqNos []uint32
				p.serveStreams(func(conn net.Conn) {
					r, kind, err := p.framer.openInbound(conn)
					var in ping
					if err != nil || kind != pingMsg || in.decodeFrom(r) != nil {
						return
					}
					mu.Lock()
					streamSeqNos = append(streamSeqNos, in.SeqNo)
					mu.Unlock()
					response := (&ack{SeqNo: in.SeqNo}).appendTo(nil)
					if test.reply != nil {
						response = test.reply(&in)
					}
					_, _ = p.framer.writeStream(conn, response, false)
				})
				msg := p.alive(1)
				msg.Vsn = []byte{1, test.pmax, 2, 0, 0, 0}
				p.send(m, msg.appendTo(nil))
				time.Sleep(25 * time.Second)
				require.Equal(t, test.want, statusOf(m, "p").Node.State, strings.Join(lines.containing(""), "\n"))
				if test.line != "" {
					require.NotEmpty(t, lines.containing(test.line))
				}
				var packetSeqNos []uint32
				for _, h := range p.received(pingMsg) {
					var in ping
					err := in.decode(h.body)
					require.NoError(t, err)
					packetSeqNos = append(packetSeqNos, in.SeqNo)
				}
				mu.Lock()
				defer mu.Unlock()
				require.Subset(t, packetSeqNos, slices.Clip(append(streamSeqNos, packetSeqNos[0])))
			})
		})
	}
}

// A frame larger than 60% of the limit causes a warning (W62).
func TestPushPullWarnsNearFrameLimit(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		m := c.addNode("n1", func(cfg *Config) { cfg.LogOutput = lines })
		conn := c.addFakePeer("p", nil).dial(m)
		for _, size := range []int{0, 12_582_912} {
			(&peerStream{conn: conn, manager: m.streams, codec: streamCodec{frameLen: size}}).reportFrameSize()
		}
		require.Empty(t, lines.containing("[WARN]"))
		(&peerStream{conn: conn, manager: m.streams, codec: streamCodec{frameLen: 12_582_913}}).reportFrameSize()
		requireLen(t, lines.containing("[WARN] memberlist: ", "12582913", "60%", "from="), 1)
	})
}

// A user message with an invalid length or a truncated body is not delivered (W58, W62).
func TestStreamDropsInvalidUserMessages(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines, box := new(logBuffer), new(inboxDelegate)
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) { cfg.LogOutput, cfg.Delegate = lines, box })
		p := c.addFakePeer("p", nil)
		for _, sent := range [][]byte{
			(&userMsgHeader{UserMsgLen: maxUserMessage + 1}).appendTo(nil),
			(&userMsgHeader{UserMsgLen: -1}).appendTo(nil),
			append((&userMsgHeader{UserMsgLen: 10}).appendTo(nil), "short"...),
		} {
			conn := p.dial(m)
			_, err := conn.Write(sent)
			require.NoError(t, err)
			require.NoError(t, conn.Close())
		}
		synctest.Wait()
		require.Empty(t, box.all())
		requireLen(t, lines.containing("[ERR] memberlist: ", "from=127.0.0.1:2"), 3)
	})
}

// A reconnect attempt gives up after TCPTimeout if the address of the lost node accepts the stream
// but never responds.
func TestReconnectTimesOutOnUnresponsiveStream(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, p := c.addNode("n1", noPeriodicTasks), c.addFakePeer("p", nil)
		p.serveStreams(func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) })
		self := p.selfEntry()
		n := newNode(self.Name.clone(), self.Addr, self.Port, nil, self.Vsn, StateDead)
		require.Equal(t, m.config.TCPTimeout, measureDuration(func() { m.streams.verifyAndPushPull(n) }))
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

// Incompressible user state below the frame limit arrives in both directions, with encryption and
// compression enabled.
func TestPushPullCarriesLargeIncompressibleState(t *testing.T) {
	const longest = 400 << 10
	random := make([]byte, longest*3/4)
	_, _ = rand.Read(random)
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var merged atomic.Int32
		for i, name := range []string{"n1", "n2"} {
			m := c.addNode(name, noBackgroundWork, func(cfg *Config) {
				cfg.SecretKey, cfg.EnableCompression = random[:32], true
				cfg.Delegate = &hookDelegate{
					local: func(bool) []byte { return random },
					merge: func(state []byte, _ bool) {
						require.True(t, bytes.Equal(random, state))
						merged.Add(1)
					},
				}
			})
			m.outbound.framer.maxFrameLen = longest
			if i > 0 {
				_, err := m.Join([]string{"127.0.0.1:1"})
				require.NoError(t, err)
			}
		}
		synctest.Wait()
		require.EqualValues(t, 2, merged.Load())
	})
}

// A state that every receiver would reject fails at the sender. The joining node gets an error with
// the limit, regardless of which side has the oversized state.
func TestPushPullOversizedStateFailsAtSender(t *testing.T) {
	t.Parallel()
	for large, key := range map[string][]byte{"n1": nil, "n2": []byte("sixteen bytes ok")} {
		runBubble(t, func(t *testing.T) {
			tooMuch, limit := make([]byte, maxUserState+1), maxUserState
			if key != nil { // only the encrypted frame exceeds its limit
				tooMuch, limit = tooMuch[:1000], 1000
			}
			c := newTestCluster(t)
			node := func(name string) *Memberlist {
				return c.addNode(name, noBackgroundWork, func(cfg *Config) {
					cfg.SecretKey, cfg.EnableCompression = key, false
					if name == large {
						cfg.Delegate = &hookDelegate{local: func(bool) []byte { return tooMuch }}
					}
				})
			}
			first, second := node("n1"), node("n2")
			first.outbound.framer.maxFrameLen, second.outbound.framer.maxFrameLen = limit, limit
			_, err := second.Join([]string{first.LocalNode().Address()})
			require.ErrorContains(t, err, fmt.Sprint("over the limit of ", limit), "from %s", large)
			if large == "n2" {
				require.ErrorIs(t, err, ErrTooLarge)
			} else {
				remote := (*RemoteError)(nil)
				require.ErrorAs(t, err, &remote)
			}
			require.NotErrorIs(t, err, ErrLabelMismatch)
		})
	}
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
			m.streams.accept(addressedConn{near, from})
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
			m.streams.accept(addressedConn{near, "192.0.2.1:7"})
		}
		synctest.Wait()
		require.EqualValues(t, 1, m.streams.numRejecting.Load())
		require.Zero(t, measureDuration(func() { _ = m.Shutdown() }))
		synctest.Wait()
		require.Empty(t, bubbleGoroutinesOf("*streamManager"))
	})
}

// addressedConn is a connection that reports from as its remote address.
type addressedConn struct {
	net.Conn
	from string
}

func (c addressedConn) RemoteAddr() net.Addr { return vectorAddr(c.from) }

// The stream of a user message is closed before the message is delivered, so a slow delegate does
// not occupy a stream slot.
func TestSendReliableSlowDeliveryHoldsNoStream(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, hold := newTestCluster(t), make(chan struct{})
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) { cfg.Delegate = &hookDelegate{msg: func([]byte) { <-hold }} })
		sender := c.addNode("n2", noPeriodicTasks)
		for range 10 {
			require.NoError(t, sender.SendReliable(m.LocalNode(), []byte("text")))
		}
		synctest.Wait()
		require.Zero(t, numInboundStreams(m))
		close(hold)
	})
}

// dialTimeoutTransport is a transport on which every dial times out. It records the peak number of
// concurrent dials.
type dialTimeoutTransport struct {
	*MockTransport
	numDialing, peakDials atomic.Int64
}

func (t *dialTimeoutTransport) DialAddressTimeout(_ Address, timeout time.Duration) (net.Conn, error) {
	t.peakDials.Store(max(t.peakDials.Load(), t.numDialing.Add(1)))
	defer t.numDialing.Add(-1)
	time.Sleep(timeout)
	return nil, errors.New("timeout")
}

// One message can concern thousands of nodes. Sending fallback pings to all of them concurrently
// would exhaust the file descriptors of the process.
func TestFallbackPingConcurrencyIsBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		transport := new(dialTimeoutTransport)
		m := c.addNode("m", noBackgroundWork, func(cfg *Config) {
			transport.MockTransport = cfg.Transport.(*MockTransport)
			cfg.Transport = transport
		})
		for range 3 {
			m.engine.step(func(c *core, _ instant) {
				for i := range 5000 {
					n := newNode(fmt.Sprint("n", i), net.IP{10, 0, byte(i >> 8), byte(i)}, 1, nil, testVersions(), StateAlive)
					c.fx.openStream(streamTask{kind: streamFallbackPing, node: n, timeout: time.Second, quiet: true})
				}
			})
			time.Sleep(2 * time.Second)
		}
		require.Positive(t, transport.peakDials.Load())
		require.LessOrEqual(t, transport.peakDials.Load(), int64(maxFallbackPings))
		require.Zero(t, m.streams.numFallbackPings.Load())
	})
}

// Delta sync.

// quietWithDigests configures a node that sends digests but starts no periodic work during a test.
func quietWithDigests(cfg *Config) {
	noBackgroundWork(cfg)
	cfg.PushPullInterval = time.Hour
}

// addPhantomMembers feeds m alive messages for nodes that do not exist, and discards the resulting
// broadcasts.
func addPhantomMembers(m *Memberlist, names []string, incarnation uint32) {
	m.engine.step(func(c *core, now instant) {
		for _, name := range names {
			c.merger.handleAlive(now, aliveOf(name, incarnation))
		}
	})
	m.broadcasts.Reset()
}

func digestOf(m *Memberlist) (digest uint64) {
	m.engine.read(func(c *core, _ instant) { digest = c.table.digest })
	return digest
}

// After a delta sync, both sides have the newer record of every member, regardless of the size of
// the views, the kind of delta sync, and which side initiated it (W93).
// TestDeltaSyncSendsLessThanPushPull checks how much is transferred.
func TestDeltaSyncMakesViewsEqual(t *testing.T) {
	for _, size := range []int{0, 3, 40, 300} {
		for _, periodic := range []bool{false, true} {
			for _, manyDiffer := range []bool{false, true} {
				t.Run(fmt.Sprint(size, periodic, manyDiffer), func(t *testing.T) {
					inBubble(t, func(t *testing.T) { checkDeltaSyncConverges(t, size, periodic, manyDiffer) })
				})
			}
		}
	}
}

func checkDeltaSyncConverges(t *testing.T, size int, periodic, manyDiffer bool) {
	c := newTestCluster(t)
	configure := func(cfg *Config) {
		quietWithDigests(cfg)
		if periodic {
			cfg.Label, cfg.SecretKey = "label", []byte("a key of 16 byte")
		} else if manyDiffer {
			cfg.Label = "label"
		}
	}
	a, b := c.addNode("a", configure), c.addNode("b", configure)
	names := nodeNames("n", size)
	addPhantomMembers(a, names, 1)
	addPhantomMembers(b, names, 1)
	addPhantomMembers(a, []string{"only a"}, 1)
	addPhantomMembers(b, []string{"only b"}, 1)
	if size > 0 {
		addPhantomMembers(b, names[:1], 2)
	}
	require.NotEqual(t, digestOf(a), digestOf(b))
	before := a.streams.userStateLen.Load()
	result, err := a.streams.deltaSync(context.Background(), b.LocalNode(), periodic, manyDiffer)
	require.NoError(t, err)
	require.Equal(t, deltaSyncResult{periodic: periodic, changed: true}, result)
	time.Sleep(time.Second)
	require.Equal(t, digestOf(a), digestOf(b))
	require.Equal(t, size+4, a.NumMembers())
	require.Equal(t, size+4, b.NumMembers())
	require.Equal(t, before, a.streams.userStateLen.Load())

	result, err = b.streams.deltaSync(context.Background(), a.LocalNode(), periodic, manyDiffer)
	require.NoError(t, err)
	require.Equal(t, deltaSyncResult{periodic: periodic, equal: true}, result)
}

// streamSpyTransport calls onWrite for every write to a stream that it dialed.
type streamSpyTransport struct {
	*MockTransport
	onWrite func(to Address, b []byte)
}

type streamSpyConn struct {
	net.Conn
	onWrite func(b []byte)
}

func (c streamSpyConn) Write(b []byte) (int, error) {
	c.onWrite(b)
	return c.Conn.Write(b)
}

func (t streamSpyTransport) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	conn, err := t.MockTransport.DialAddressTimeout(addr, timeout)
	return streamSpyConn{conn, func(b []byte) { t.onWrite(addr, b) }}, err
}

// The initiator of a delta sync sends less than 60 bytes if the views are equal, however large they
// are. If they differ, it sends at most about as much as in a push/pull. If large views differ in
// a few members, both sides send much less, because only buckets that differ are transferred.
func TestDeltaSyncSendsLessThanPushPull(t *testing.T) {
	for _, size := range []int{0, 3, 16, 17, 100, 1000} {
		runBubble(t, func(t *testing.T) {
			c := newTestCluster(t)
			a := c.addNode("a", quietWithDigests, func(cfg *Config) { cfg.EnableCompression = false })
			sent := func() int { return int(a.meter.counts[streamBytesSent].Load()) }
			b := c.addNode("b", quietWithDigests, func(cfg *Config) { cfg.EnableCompression = false })
			addPhantomMembers(a, nodeNames("n", size), 1)
			addPhantomMembers(b, nodeNames("n", size), 1)
			cost := func(f func() error) int {
				before := sent()
				require.NoError(t, f())
				time.Sleep(time.Second)
				return sent() - before
			}
			delta := func() error {
				_, err := a.streams.deltaSync(context.Background(), b.LocalNode(), true, false)
				return err
			}
			differing := cost(delta)
			responded := int(b.meter.counts[streamBytesSent].Load())
			full := cost(func() error {
				_, err := a.streams.pushPullWith(context.Background(), b.LocalNode())
				return err
			})
			require.LessOrEqual(t, differing, full+100)
			require.Less(t, cost(delta), 60)
			if size >= 100 {
				require.Less(t, differing, full/4)
				require.Less(t, responded, full/2)
			}
		})
	}
}

// Digest mismatches on probes repair a stale entry within seconds, without waiting for the next
// periodic push/pull. Members that do not send digests never receive a delta message, which they
// would not understand.
func TestAntiEntropyRepairsStaleEntryWithinSeconds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		nodes := c.grow(3, func(cfg *Config) { cfg.PushPullInterval = time.Hour })
		// Does not send digests.
		old := c.addNode("old", noPushPull, func(cfg *Config) { cfg.LogOutput = lines })
		joinNode(t, old, nodes[0])
		time.Sleep(5 * time.Second)
		for range 5 {
			nodes[2].engine.step(func(c *core, now instant) {
				m := c.memberOrRecent(borrow("n1"))
				c.table.setNode(m,
					newNode("n1", m.node.Addr, m.node.Port, []byte("old"), testVersions(), StateAlive), m.incarnation-1, now)
			})
			require.NotEqual(t, digestOf(nodes[0]), digestOf(nodes[2]))
			waitUntil(t, 6*time.Second, "the entry is repaired", func() bool { return digestOf(nodes[0]) == digestOf(nodes[2]) })
			time.Sleep(2 * time.Second)
		}
		require.Empty(t, lines.containing("[ERR]"))
		require.Empty(t, lines.containing("[WARN]"))
		require.Equal(t, 4, old.NumMembers())
	})
}

// Like a push/pull, a periodic delta sync delivers the complete user state of both sides after the
// node records. A delta sync that is not periodic does not carry user state.
func TestDeltaSyncCarriesUserStateOnlyIfPeriodic(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var mu sync.Mutex
		var merges []string
		take := func() []string {
			mu.Lock()
			defer mu.Unlock()
			list := merges
			merges = nil
			return list
		}
		with := func(state string) func(*Config) {
			return func(cfg *Config) {
				cfg.Delegate = &hookDelegate{
					local: func(join bool) []byte { return []byte(state) },
					merge: func(got []byte, join bool) {
						mu.Lock()
						defer mu.Unlock()
						merges = append(merges, fmt.Sprintf("%s gets %s %v", state, got, join))
					},
				}
			}
		}
		a, b := c.addNode("a", quietWithDigests, with("A")), c.addNode("b", quietWithDigests, with("B"))
		addPhantomMembers(a, nodeNames("n", 40), 1)
		for range 2 { // the views differ in the first pass and are equal in the second
			take()
			_, err := a.streams.deltaSync(context.Background(), b.LocalNode(), true, false)
			require.NoError(t, err)
			time.Sleep(time.Second)
			require.ElementsMatch(t, []string{"A gets B false", "B gets A false"}, take())
		}
		addPhantomMembers(a, []string{"x"}, 1)
		_, err := a.streams.deltaSync(context.Background(), b.LocalNode(), false, false)
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.Empty(t, take())
		require.Equal(t, 43, b.NumMembers())
	})
}

// In a mixed cluster, periodic state exchanges include members that support delta sync and members
// that do not. The latter never receive a delta message.
func TestDeltaSyncSkipsMembersWithoutDigests(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		var deltas atomic.Int32
		watched := func(cfg *Config) {
			cfg.Transport = streamSpyTransport{cfg.Transport.(*MockTransport), func(to Address, b []byte) {
				if messageType(b[0]) == deltaMsg {
					deltas.Add(1)
					if cfg.Name == "old" || to.Name == "old" {
						t.Errorf("%s started a delta sync with %s", cfg.Name, to.Name)
					}
				}
			}}
		}
		nodes := c.grow(3, watched)
		// Does not send digests.
		old := c.addNode("old", watched, noPushPull, func(cfg *Config) { cfg.LogOutput = lines })
		joinNode(t, old, nodes[0])
		time.Sleep(10 * time.Minute)
		require.Less(t, time.Since(old.streams.lastExchangeAt()), 9*time.Minute, "the other members sync with the old node")
		for _, m := range nodes {
			require.Equal(t, 4, m.NumMembers())
			require.Less(t, time.Since(m.streams.lastExchangeAt()), time.Minute)
		}
		require.NotZero(t, deltas.Load())
		require.Empty(t, lines.containing("[ERR]"))
	})
}

// encodeDeltaMessage encodes a delta message with the given header and node records.
func encodeDeltaMessage(head deltaHeader, nodes ...pushNodeState) []byte {
	head.Nodes = len(nodes)
	msg := head.appendTo(nil)
	for i := range nodes {
		msg = nodes[i].appendTo(msg)
	}
	return msg
}

var testHashSeed = binary.BigEndian.AppendUint64(nil, 7)

// The responder rejects a first message that cannot start a delta sync. It sends the reason to the
// initiator and merges nothing (W93, W94).
func TestDeltaSyncRejectsInvalidFirstMessage(t *testing.T) {
	member := pushNodeState{Name: borrow("x"), Addr: []byte{1, 2, 3, 4}, Port: 1, Incarnation: 1, Vsn: testVersions()}
	for name, first := range map[string][]byte{
		"no sums":             encodeDeltaMessage(deltaHeader{Seed: testHashSeed}),
		"three sums":          encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 24)}),
		"partial sum":         encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 9)}),
		"too many sums":       encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 16*maxDigestBuckets)}),
		"no seed":             encodeDeltaMessage(deltaHeader{Sums: make([]byte, 8)}),
		"short seed":          encodeDeltaMessage(deltaHeader{Seed: []byte{1}, Sums: make([]byte, 8)}),
		"premature records":   encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 8)}, member),
		"too many nodes":      append([]byte{byte(deltaMsg)}, "\x81\xa5Nodes\xce\x00\x20\x00\x00"...),
		"negative node count": append([]byte{byte(deltaMsg)}, "\x81\xa5Nodes\xff"...),
		"not a map":           {byte(deltaMsg), 0xa1, 'x'},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
				conn := p.dial(m)
				_, err := p.framer.writeStream(conn, first, true)
				require.NoError(t, err)
				kind, _, text, err := p.readReply(conn)
				require.NoError(t, err)
				require.Equal(t, errorMsg, kind, text)
				time.Sleep(time.Second)
				require.Equal(t, 1, m.NumMembers())
			})
		})
	}
}

// A stream on which a delta sync starts and then stalls must not hold a copy of the member table,
// because a thousand such streams may be open.
func TestDeltaSyncStalledStreamHoldsNoTableCopy(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
		addPhantomMembers(m, nodeNames("n", 5000), 1)
		time.Sleep(time.Second)
		conns := make([]net.Conn, 100)
		before := heapSize()
		for i := range conns {
			conns[i] = p.dial(m)
			_, err := p.framer.writeStream(conns[i], []byte{byte(deltaMsg)}, true)
			require.NoError(t, err)
		}
		time.Sleep(time.Second)
		require.Less(t, heapSize()-before, int64(3<<20))
		runtime.KeepAlive(conns)
	})
}

// The responder also validates the initiator's second message (W93).
func TestDeltaSyncRejectsInvalidSecondMessage(t *testing.T) {
	for name, second := range map[string][]byte{
		"too many buckets":   encodeDeltaMessage(deltaHeader{Differ: make([]byte, 100)}),
		"no buckets":         encodeDeltaMessage(deltaHeader{}),
		"wrong message type": (&pushPullHeader{}).appendTo(nil),
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
				addPhantomMembers(m, nodeNames("n", 40), 1)
				conn := p.dial(m)
				_, err := p.framer.writeStream(conn,
					encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 8)}), true)
				require.NoError(t, err)
				kind, _, _, err := p.readReply(conn)
				require.NoError(t, err)
				require.Equal(t, deltaMsg, kind)
				_, err = p.framer.writeStream(conn, second, true)
				require.NoError(t, err)
				kind, _, text, err := p.readReply(conn)
				require.NoError(t, err)
				require.Equal(t, errorMsg, kind, text)
			})
		})
	}
}

// The initiator validates the responder's messages (W93).
func TestDeltaSyncFailsOnInvalidResponse(t *testing.T) {
	for name, response := range map[string][]byte{
		"no response":      nil,
		"no sums":          encodeDeltaMessage(deltaHeader{}),
		"too many buckets": encodeDeltaMessage(deltaHeader{Differ: make([]byte, 100)}),
		"push/pull":        (&pushPullHeader{}).appendTo(nil),
		"error response":   (&errorReply{Error: borrow("no")}).appendTo(nil),
		"not a map":        {byte(deltaMsg), 0xa1, 'x'},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
				p.announceTo(m)
				p.serveStreams(func(conn net.Conn) {
					if _, kind, err := p.framer.openInbound(conn); err == nil && kind == deltaMsg && response != nil {
						_, _ = p.framer.writeStream(conn, response, false)
					}
				})
				time.Sleep(time.Second)
				var n *Node
				m.engine.read(func(c *core, _ instant) { n = c.nodeByName("p") })
				result, err := m.streams.deltaSync(context.Background(), n, false, false)
				require.Error(t, err)
				require.True(t, result.failed)
				m.streams.runDeltaSync(n, true, false)
				require.Equal(t, 2, m.NumMembers())
			})
		})
	}
}

// An initiator whose sums match the responder's sums must not send records along with them: there
// is nothing to exchange, and the records would bypass the admission checks (W93).
func TestDeltaSyncRejectsRecordsWithEqualDigests(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
		var local []nodeRecord
		m.engine.read(func(c *core, _ instant) { local = c.appendRecords(0, nil) })
		sums := digestBuckets(local, binary.BigEndian.Uint64(testHashSeed), 1)
		unseen := pushNodeState{Name: borrow("x"), Addr: []byte{1, 2, 3}, Incarnation: 1}
		conn := p.dial(m)
		_, err := p.framer.writeStream(conn, encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: sums.encode()}, unseen), true)
		require.NoError(t, err)
		kind, _, text, err := p.readReply(conn)
		require.NoError(t, err)
		require.Equal(t, errorMsg, kind, text)
		time.Sleep(time.Second)
		require.Equal(t, 1, m.NumMembers())
	})
}

// Views that could not be compared still count as different.
func TestDeltaSyncFailsForUnreachableMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newTestCluster(t).addNode("m", quietWithDigests)
		unreachable := &Node{Name: "x", Addr: net.IP{127, 0, 0, 1}, Port: 9999}
		result, err := m.streams.deltaSync(context.Background(), unreachable, false, false)
		require.Error(t, err)
		require.Equal(t, deltaSyncResult{failed: true}, result)
	})
}

// hashicorp/memberlist closes a stream of an unknown type. The peer is a member, so its label and
// TLS settings are known to match.
func TestDeltaSyncRejectionIsNotLabelMismatch(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("m", noPeriodicTasks)
		p := c.addFakePeer("p", nil)
		p.serveStreams(func(conn net.Conn) { _ = conn.Close() })
		p.announceTo(m)
		_, err := m.streams.deltaSync(t.Context(), statusNode(m, "p"), true, false)
		require.ErrorContains(t, err, "may not support delta sync")
		require.NotErrorIs(t, err, ErrLabelMismatch)
	})
}

// A peer that has begun to respond has accepted the label.
func TestPushPullTruncatedResponseIsNotLabelMismatch(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		p := c.addFakePeer("p", nil)
		p.servePushPulls(func(remoteState) []byte { return []byte{byte(compressMsg)} })
		_, err := c.addNode("m").Join([]string{p.transport.addr.String()})
		require.ErrorIs(t, err, io.EOF)
		require.NotErrorIs(t, err, ErrLabelMismatch)
	})
}
