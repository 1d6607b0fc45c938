package memberlist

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

	metrics "github.com/hashicorp/go-metrics"
	"github.com/stretchr/testify/require"
)

func TestSyncExchangesUserStateImmediately(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes, shared := growTextSets(c, 3, noPeriodicPushPull)
		shared[0].add("one")
		shared[2].add("three")
		shared[2].add("late")
		require.NoError(t, nodes[0].Sync(t.Context(), nodes[2].LocalNode()))
		require.ElementsMatch(t, []string{"one", "three", "late"}, shared[0].all(), "it is there when Sync returns")
		waitUntil(t, time.Second, "the other side has merged", func() bool { return len(shared[2].all()) == 3 })
		require.Empty(t, shared[1].all())
	})
}

// Another node has the address of a dead one, and answers. That is no answer of the dead one.
func TestSyncWithSuccessorIsNotAckFromDeadNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes := c.grow(3)
		gone := nodes[2].LocalNode()
		require.NoError(t, nodes[2].Shutdown())
		waitUntil(t, time.Minute, "it is dead", func() bool { return seesState(nodes[0], "n3", StateDead) })
		before := statusOf(nodes[0], "n3").LastAck
		successor := c.addNode("successor")
		c.addAddress(gone.Address(), successor.config.Transport)
		joinNode(t, successor, nodes[1]) // so it lists the dead one
		require.NoError(t, nodes[0].Sync(t.Context(), &Node{Addr: gone.Addr, Port: gone.Port}))
		require.NoError(t, nodes[0].Sync(t.Context(), gone))
		require.Equal(t, before, statusOf(nodes[0], "n3").LastAck)
		before = statusOf(nodes[0], "n2").LastAck
		time.Sleep(time.Millisecond)
		require.NoError(t, nodes[0].Sync(t.Context(), nodes[1].LocalNode()))
		require.NotEqual(t, before, statusOf(nodes[0], "n2").LastAck)
	})
}

// To send and to receive have their full TCPTimeout each, so that an
// exchange that is slow both ways takes nearly two of them.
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

// 127 incoming exchanges run at once (W62).
func TestPushPullConcurrencyLimitValue(t *testing.T) {
	require.Equal(t, 127, maxPushPulls)
}

// Whatever others send on streams, and however slowly, a node holds no more of it than
// the budget, and one stream beyond. Who finds no room is told so, and pings and small
// exchanges pass meanwhile.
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

// States that fill the budget each pass one after the other.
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

// Many nodes behind one address, or of one IPv6 network, join at once: more than one source may have answered at
// a time. Each one has its turn.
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

// One source cannot take all places for full exchanges, though all of its exchanges are
// whole, and it only does not read the answers.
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
		synctest.Wait() // until its place is free again
		for range maxPushPulls {
			open("127.0.0.1:7") // not counted by source
		}
		synctest.Wait()
		require.InDelta(t, maxPushPulls, m.streams.responderSlots.inUse(), 1)
		time.Sleep(2 * m.config.TCPTimeout)
		synctest.Wait()
		require.Zero(t, m.streams.responderSlots.inUse())
		require.Empty(t, m.streams.responderSlots.mu.bySubnet)
	})
}

// W89: a joiner that sends all of a state that nobody takes, before it reads the answer,
// learns why it was refused; and so does one whose state is cut short inside.
func TestJoinWithUnreadableStateGetsErrorResponse(t *testing.T) {
	t.Parallel()
	cfg := DefaultLocalConfig()
	cfg.BindAddr, cfg.BindPort, cfg.LogOutput, cfg.Name = "127.0.0.1", 0, io.Discard, "n1"
	m, err := Create(cfg)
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

// numInboundStreams is how many streams are open that others opened.
func numInboundStreams(m *Memberlist) int { return m.streams.inboundSlots.inUse() }

// The periodic exchange: every PushPullInterval, give or take a tenth, with one
// random node that is alive, without the join flag.
func TestPushPullRunsPeriodicallyWithAliveMembers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) {
			cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 10*time.Second
		})
		var received []func() []remoteState
		for _, name := range []string{"alive1", "alive2", "suspect", "dead", "left"} {
			p := c.addFakePeer(name, nil)
			received = append(received, p.servePushPulls(func(s remoteState) []byte { return p.encodePushPull(s.join, nil, p.selfEntry()) }))
			p.announceTo(m)
		}
		p := c.addFakePeer("teller", nil)
		p.send(m, (&dead{Incarnation: 1, Node: borrow("dead"), From: borrow("x")}).appendTo(nil))
		p.send(m, (&dead{Incarnation: 1, Node: borrow("left"), From: borrow("left")}).appendTo(nil))
		// It stays suspect, for with no probes a suspicion has no time limit.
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

// A failed periodic exchange is logged, and the next one comes all the same.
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

// An exchange that is made for another reason says nothing about the periodic one.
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
			c.fx.streams = append(c.fx.streams, streamTask{kind: streamPeriodicPushPull, partners: []*Node{c.memberOrRecent(borrow("p")).node}})
		})
		synctest.Wait()
		requireLen(t, states(), 2)
		require.False(t, syncing())
	})
}

// The acceptor answers with its own state, every node in every state (W54), and
// the join flag that it got (W56), before it merges (W57).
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
			require.ErrorIs(t, err, io.EOF, "the stream is closed after one answer (W45)")
		})
	}
}

// What each side asks of its delegate, and with which flag.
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
		}, calls, "an empty state is not handed over")
		calls = nil
		_, err := b.streams.pushPullWith(t.Context(), a.LocalNode())
		require.NoError(t, err)
		synctest.Wait()
		require.ElementsMatch(t, []string{"b LocalState", "a LocalState", "b gets state of a"}, calls,
			"the merge delegate is asked about joins alone")
	})
}

// NotifyMerge sees every node that the other side knows, with its view of them, and
// before anything is merged; a refusal leaves all as it was.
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
		_, err := p.framer.writeStream(conn, p.encodePushPull(true, []byte("user"), p.selfEntry(), entry("s", StateSuspect), entry("d", StateDead), entry("l", StateLeft)), true)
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

// Everything that the other side says of a node is there, except its incarnation.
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
		}, seen[1], "W74: with the port filled in")
	})
}

// A death is believed second-hand only as a suspicion, in this node's name; a
// departure is believed.
func TestMergeTreatsRemoteDeadAsSuspect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) { cfg.GossipInterval, cfg.ProbeInterval, cfg.PushPullInterval = 0, 100*time.Hour, 0 })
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

// An alive message without versions, or with a range that is none, is
// ignored with a warning; v0.7.0 takes the first, and later exchanges fail.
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

// W62: 127 exchanges are answered at once. The 128th waits, and is told why if no other one ends in
// time. Those that have not been read do not count (W89).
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
		for range maxPushPulls {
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

// The other side may give up after its own TCPTimeout, which can be the shortest of the presets. The verdict still decides what the node that is joined merges.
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

// Who says nothing, or not enough, has TCPTimeout.
func TestStreamIsClosedAfterIdleTimeout(t *testing.T) {
	full := new(fakePeer).encodePushPull(false, nil, pushNodeState{Name: borrow("x")})
	for name, sent := range map[string][]byte{"nothing": nil, "a part": full[:len(full)-1], "one byte": full[:1]} {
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

// W47: other types are logged, and the stream is closed without an answer.
func TestStreamWithUnexpectedTypeIsClosed(t *testing.T) {
	for _, kind := range []messageType{indirectPingMsg, ackMsg, suspectMsg, aliveMsg, deadMsg, compoundMsg, nackMsg, checksumMsg, errorMsg, 99} {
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

// W48, W49, W61: what cannot be read as far as its type is answered with an error
// message, dressed as any other but without a label header; the rest is just
// closed.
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
		node   func(*Config)
		puppet *Config // how the answer is read
		sent   []byte  // dressed by the puppet if nil
		want   string  // part of the answer; "" for none
	}{
		"not encrypted": {
			node: func(cfg *Config) { cfg.SecretKey = key }, puppet: encrypted(key, ""),
			sent: []byte{byte(pingMsg), 0x80}, want: ErrNotEncrypted.Error(),
		},
		"encrypted": {
			node: func(*Config) {}, puppet: encrypted(key, ""), want: ErrEncrypted.Error(),
		},
		"wrong key": {
			node: func(cfg *Config) { cfg.SecretKey = key }, puppet: encrypted(key, ""), want: ErrDecrypt.Error(),
			sent: func() []byte {
				var conn memoryStream
				_, err := newFramer(encrypted(other, "")).writeStream(&conn, []byte{byte(pingMsg), 0x80}, true)
				require.NoError(t, err)
				return conn.Bytes()
			}(),
		},
		"frame too long": {
			node: func(cfg *Config) { cfg.SecretKey = key }, puppet: encrypted(key, ""), sent: tooLong,
			want: "remote node state is larger than limit (20971521)",
		},
		"bad compression": {
			node: func(*Config) {}, sent: append([]byte{byte(compressMsg)}, (&compressed{Algo: 7, Buf: []byte("x")}).appendTo(nil)[1:]...),
			want: "cannot decompress unknown algorithm 7",
		},
		"with a label": {
			node: func(cfg *Config) { cfg.SecretKey, cfg.Label = key, "x" }, puppet: encrypted(key, "x"),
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
				p := c.addFakePeer("p", test.puppet)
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

// memoryStream takes what is written.
type memoryStream struct {
	net.Conn
	bytes.Buffer
}

func (m *memoryStream) Read(b []byte) (int, error) { return m.Buffer.Read(b) }

func (m *memoryStream) Write(b []byte) (int, error) { return m.Buffer.Write(b) }

// W48: a stream that ends early is no error, and not even logged as one.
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

// W50: the opener gets an error message, an answer of another type, or one that it
// cannot read.
func TestPushPullFailsOnBadResponse(t *testing.T) {
	for name, test := range map[string]struct {
		response []byte
		want     string
		kind     error
	}{
		"error":         {(&errorReply{Error: borrow("no, thank you")}).appendTo(nil), "remote error: no, thank you", nil},
		"ack":           {(&ack{SeqNo: 1}).appendTo(nil), "received invalid msgType (2), expected pushPullMsg (6) from=", ErrMalformed},
		"label":         {[]byte{byte(labelMsg), 1, 'x', byte(pushPullMsg)}, "received invalid msgType (244), expected pushPullMsg (6)", ErrMalformed}, // W61
		"bad header":    {[]byte{byte(pushPullMsg), 0xc3}, "", ErrMalformed},
		"bad error":     {[]byte{byte(errorMsg), 0xc3}, "", ErrMalformed},
		"too many":      {(&pushPullHeader{Nodes: maxStateNodes + 1}).appendTo(nil), "number of nodes in header (1048577) exceeds limit", ErrTooLarge},
		"too much":      {(&pushPullHeader{UserStateLen: maxUserState + 1}).appendTo(nil), "user state length (20971521) exceeds limit", ErrTooLarge},
		"a node short":  {(&pushPullHeader{Nodes: 1}).appendTo(nil), "", ErrMalformed},
		"nothing":       {nil, "no answer", io.EOF},
		"bad algorithm": {(&compressed{Algo: 9, Buf: []byte("x")}).appendTo(nil), "cannot decompress unknown algorithm 9", ErrMalformed},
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

// W59: a stream ping is answered with its number and no payload, and the delegate
// is not asked.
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

// W60: a node whose packets do not get through but who answers on a
// stream stays a member, and a warning tells of it. The stream ping has the number
// of the packet ping (W59, W60).
func TestFallbackPingKeepsMemberAliveWithoutUDP(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*Config)
		pmax   byte
		reply  func(in *ping) []byte // nil: an ack
		want   NodeStateType
		line   string
	}{
		"answered": {pmax: 5, want: StateAlive, line: "[WARN] memberlist: Was able to connect to p over TCP but UDP probes failed, network may be misconfigured"},
		"too old":  {pmax: 2, want: StateDead},
		"disabled": {pmax: 5, change: func(cfg *Config) { cfg.DisableTcpPings = true }, want: StateDead},
		"disabled for this node": {
			pmax: 5, change: func(cfg *Config) { cfg.DisableTcpPingsForNode = func(name string) bool { return name == "p" } }, want: StateDead,
		},
		"disabled for another": {
			pmax: 5, change: func(cfg *Config) { cfg.DisableTcpPingsForNode = func(name string) bool { return name == "q" } }, want: StateAlive,
		},
		"wrong number": {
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

// W62: from 60 % of the limit on there is a warning.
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

// A user message that is too long, or breaks off, reaches nobody (W58, W62).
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

// The opener goes on whatever its peer does after the deadline of the exchange:
// each direction has TCPTimeout.
func TestPushPullWaitsForSlowResponse(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", noPeriodicTasks)
		p := c.addFakePeer("p", nil)
		p.servePushPulls(func(s remoteState) []byte {
			time.Sleep(m.config.TCPTimeout - time.Second)
			return p.encodePushPull(s.join, nil, p.selfEntry())
		})
		joined, err := m.Join([]string{p.transport.addr.String()})
		require.NoError(t, err)
		require.Equal(t, 1, joined)
	})
}

// A lost node whose address takes streams and says nothing is given up.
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

// Shutdown closes the streams that are being served. That is no fault to tell of.
func TestShutdownLogsNoErrorsForStreamsItCloses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) { cfg.LogOutput = lines })
		p := c.addFakePeer("p", nil)
		p.dial(m) // nothing comes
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

// State that does not compress arrives up to the limit, sealed and compressed or not,
// in both directions.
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

// State that no node would take fails where it would be sent from, and the joiner is
// told so, whichever side it is.
func TestPushPullOversizedStateFailsAtSender(t *testing.T) {
	t.Parallel()
	for large, key := range map[string][]byte{"n1": nil, "n2": []byte("sixteen bytes ok")} {
		runBubble(t, func(t *testing.T) {
			tooMuch, limit := make([]byte, maxUserState+1), maxUserState
			if key != nil { // only the frame is too long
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

// Streams that say nothing, or not enough, keep nobody out: there are bounds for all
// of them and for those of one source, and who is turned away is told why.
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
			open("127.0.0.1:9") // not counted by source
		}
		require.Equal(t, "too many open streams", response(open("[2001:db8::1]:9")))
		synctest.Wait() // who is turned away is told first
		require.NotEmpty(t, lines.containing("[WARN] memberlist: too many open streams", "from=192.0.2.1:8"))
		require.EqualValues(t, 2, s.sum("msg.dropped", metrics.Label{Name: "kind", Value: "stream"}))

		_ = clients[0].Close()
		synctest.Wait()
		client := open("192.0.2.2:8")
		_, err := client.Write((&ping{SeqNo: 5}).appendTo(nil))
		require.NoError(t, err, "there is room again")
		_, kind, err := newFramer(plainConfig()).openReply(client)
		require.NoError(t, err)
		require.Equal(t, ackMsg, kind)
		time.Sleep(m.config.TCPTimeout / 4)
		synctest.Wait()
		require.LessOrEqual(t, numInboundStreams(m), maxStreams/4+1, "in a crowd those that are idle have less time")
		time.Sleep(m.config.TCPTimeout)
		require.Zero(t, numInboundStreams(m))
		require.Empty(t, m.streams.inboundSlots.mu.bySubnet)
	})
}

// Shutdown does not wait for those who are being turned away.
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
		require.Empty(t, bubbleGoroutinesOf("*exchanges"))
	})
}

// addressedConn is a connection from somewhere else.
type addressedConn struct {
	net.Conn
	from string
}

func (c addressedConn) RemoteAddr() net.Addr { return vectorAddr(c.from) }

// While a user message is delivered its stream is closed already, and does not count.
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

// dialTimeoutTransport is a transport whose connections are never made.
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

// One message can be about thousands of nodes. They are not all tried on streams at once, which
// would use up the descriptors of the process.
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

// quietWithDigests leaves a node with digests nothing to do of its own.
func quietWithDigests(cfg *Config) {
	noBackgroundWork(cfg)
	cfg.PushPullInterval = time.Hour
}

// addPhantomMembers lets a node take in alive messages about nodes that are not there.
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

// After a delta exchange both sides have the newer of what each had, whatever the size of
// the views, the kind of the exchange, and who began it. Only records of the parts that
// differ have travelled (W93).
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

// streamSpyTransport tells what is written to the streams that it opens.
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

// What an exchange costs: sixty bytes where views are equal, however large they are, and
// not more than a full exchange where they differ.
func TestDeltaSyncSendsLessThanPushPull(t *testing.T) {
	for _, size := range []int{0, 3, 16, 17, 100, 1000} {
		runBubble(t, func(t *testing.T) {
			c := newTestCluster(t)
			a := c.addNode("a", quietWithDigests, func(cfg *Config) { cfg.EnableCompression = false })
			sent := func() int { return int(a.meter.counts[streamBytesSent].Load()) }
			b := c.addNode("b", quietWithDigests)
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
			full := cost(func() error {
				_, err := a.streams.pushPullWith(context.Background(), b.LocalNode())
				return err
			})
			require.LessOrEqual(t, differing, full+100)
			require.Less(t, cost(delta), 60)
			if size >= 100 {
				require.Less(t, differing, full/4)
			}
		})
	}
}

// A node with a wrong entry has it right within seconds, where it had to wait for its
// next periodic exchange. Members that send no digests are not asked what they do not
// understand.
func TestAntiEntropyRepairsStaleEntryWithinSeconds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		nodes := c.grow(3, func(cfg *Config) { cfg.PushPullInterval = time.Hour })
		old := c.addNode("old", noPushPull, func(cfg *Config) { cfg.LogOutput = lines }) // sends no digests
		joinNode(t, old, nodes[0])
		time.Sleep(5 * time.Second)
		for range 5 {
			nodes[2].engine.step(func(c *core, now instant) {
				m := c.memberOrRecent(borrow("n1"))
				c.table.setNode(m, newNode("n1", m.node.Addr, m.node.Port, []byte("old"), testVersions(), StateAlive), m.incarnation-1, now)
			})
			require.NotEqual(t, digestOf(nodes[0]), digestOf(nodes[2]))
			waitUntil(t, 6*time.Second, "the entry is right", func() bool { return digestOf(nodes[0]) == digestOf(nodes[2]) })
			time.Sleep(2 * time.Second)
		}
		require.Empty(t, lines.containing("[ERR]"))
		require.Empty(t, lines.containing("[WARN]"))
		require.Equal(t, 4, old.NumMembers())
	})
}

// A periodic delta exchange brings the user state of both sides, whole, after the
// nodes, as a full one does; another one brings none.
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
		for range 2 { // views that differ, then equal ones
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

// Periodic exchanges are made with members that understand delta exchanges and with
// others, which are not asked what they do not understand.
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
						t.Errorf("%s compares views with %s", cfg.Name, to.Name)
					}
				}
			}}
		}
		nodes := c.grow(3, watched)
		old := c.addNode("old", watched, noPushPull, func(cfg *Config) { cfg.LogOutput = lines }) // sends no digests
		joinNode(t, old, nodes[0])
		time.Sleep(10 * time.Minute)
		require.Less(t, time.Since(old.streams.lastExchangeAt()), 9*time.Minute, "the others sync with it")
		for _, m := range nodes {
			require.Equal(t, 4, m.NumMembers())
			require.Less(t, time.Since(m.streams.lastExchangeAt()), time.Minute)
		}
		require.NotZero(t, deltas.Load())
		require.Empty(t, lines.containing("[ERR]"))
	})
}

// encodeDeltaMessage is a message of a delta exchange.
func encodeDeltaMessage(head deltaHeader, nodes ...pushNodeState) []byte {
	head.Nodes = len(nodes)
	msg := head.appendTo(nil)
	for i := range nodes {
		msg = nodes[i].appendTo(msg)
	}
	return msg
}

var testHashSeed = binary.BigEndian.AppendUint64(nil, 7)

// Messages that a delta exchange cannot go on with are refused. The other side is told
// why, and nothing is merged (W93, W94).
func TestDeltaSyncRejectsInvalidFirstMessage(t *testing.T) {
	member := pushNodeState{Name: borrow("x"), Addr: []byte{1, 2, 3, 4}, Port: 1, Incarnation: 1, Vsn: testVersions()}
	for name, first := range map[string][]byte{
		"no sums":             encodeDeltaMessage(deltaHeader{Seed: testHashSeed}),
		"sums for three":      encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 24)}),
		"sums of half a byte": encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 9)}),
		"too many sums":       encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 16*maxDigestBuckets)}),
		"no seed":             encodeDeltaMessage(deltaHeader{Sums: make([]byte, 8)}),
		"a short seed":        encodeDeltaMessage(deltaHeader{Seed: []byte{1}, Sums: make([]byte, 8)}),
		"records at once":     encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 8)}, member),
		"too many nodes":      append([]byte{byte(deltaMsg)}, "\x81\xa5Nodes\xce\x00\x20\x00\x00"...),
		"less than none":      append([]byte{byte(deltaMsg)}, "\x81\xa5Nodes\xff"...),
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

// Streams on which a delta exchange is begun and not gone on with hold no copy of the member
// table: there may be a thousand of them.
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

// The opener's second message may be as useless (W93).
func TestDeltaSyncRejectsInvalidSecondMessage(t *testing.T) {
	for name, second := range map[string][]byte{
		"more parts than there are": encodeDeltaMessage(deltaHeader{Differ: make([]byte, 100)}),
		"no parts":                  encodeDeltaMessage(deltaHeader{}),
		"another message":           (&pushPullHeader{}).appendTo(nil),
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
				addPhantomMembers(m, nodeNames("n", 40), 1)
				conn := p.dial(m)
				_, err := p.framer.writeStream(conn, encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 8)}), true)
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

// So may the answers of the other side (W93).
func TestDeltaSyncFailsOnInvalidResponse(t *testing.T) {
	for name, response := range map[string][]byte{
		"nothing":        nil,
		"no sums":        encodeDeltaMessage(deltaHeader{}),
		"too many parts": encodeDeltaMessage(deltaHeader{Differ: make([]byte, 100)}),
		"a push/pull":    (&pushPullHeader{}).appendTo(nil),
		"an error":       (&errorReply{Error: borrow("no")}).appendTo(nil),
		"not a map":      {byte(deltaMsg), 0xa1, 'x'},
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

// An opener whose sums are those of the other side may send no records with them: there is
// nothing to exchange, and admission has not seen them (W93).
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
