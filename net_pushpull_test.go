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

func TestSyncExchangesStateNow(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes, shared := growTexts(c, 3, noExchanges)
		shared[0].add("one")
		shared[2].add("three")
		shared[2].add("late")
		require.NoError(t, nodes[0].Sync(t.Context(), nodes[2].LocalNode()))
		require.ElementsMatch(t, []string{"one", "three", "late"}, shared[0].all(), "it is there when Sync returns")
		within(t, time.Second, "the other side has merged", func() bool { return len(shared[2].all()) == 3 })
		require.Empty(t, shared[1].all())
	})
}

// Another node has the address of a dead one, and answers. That is no answer of the dead one.
func TestSyncWithTheSuccessorOfANode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(3)
		gone := nodes[2].LocalNode()
		require.NoError(t, nodes[2].Shutdown())
		within(t, time.Minute, "it is dead", func() bool { return holdsFor(nodes[0], "n3", StateDead) })
		before := statusOf(nodes[0], "n3").LastAck
		successor := c.node("successor")
		c.reachAt(gone.Address(), successor.config.Transport)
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
func TestOpenerHasTimeToSendAndToReceive(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", still)
		p := c.puppet("p", nil)
		slow := m.config.TCPTimeout - time.Second
		p.accept(func(conn net.Conn) {
			time.Sleep(slow)
			_, _, err := p.wire.openInbound(conn)
			require.NoError(t, err)
			time.Sleep(slow)
			_, _ = p.wire.writeStream(conn, p.state(true, nil, p.self()), false)
		})
		took := duration(func() {
			joined, err := m.Join([]string{p.tr.addr.String()})
			require.NoError(t, err)
			require.Equal(t, 1, joined)
		})
		require.Equal(t, 2*slow, took)
	})
}

func TestAcceptorHasTimeToReceiveAndToSend(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", still)
		p := c.puppet("p", nil)
		slow := m.config.TCPTimeout - time.Second
		conn := p.dial(m)
		full := p.state(true, nil, p.self())
		time.Sleep(slow)
		_, err := p.wire.writeStream(conn, full, true)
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
func TestHowManyExchangesRunAtOnce(t *testing.T) {
	require.Equal(t, 127, maxPushPulls)
}

// Whatever others send on streams, and however slowly, a node holds no more of it than
// the budget, and one stream beyond. Who finds no room is told so, and pings and small
// exchanges pass meanwhile.
func TestStreamsHoldNoMoreThanTheBudget(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", still)
		m.streams.memory.mu.limit = 1 << 20
		p := c.puppet("p", nil)
		const size = 600 << 10
		full := p.state(false, make([]byte, size), p.self())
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
		joinNode(t, c.node("n2", still), m)

		told := 0
		for _, conn := range conns {
			if kind, _, refusal, err := p.readReply(conn); err == nil && kind == errorMsg {
				require.Contains(t, refusal, errStreamMemory.Error())
				told++
			}
		}
		require.Greater(t, told, 10)
		time.Sleep(2 * m.config.TCPTimeout)
		synctest.Wait()
		require.Zero(t, m.streams.memory.inUse())
	})
}

// States that fill the budget each pass one after the other.
func TestLargeStatesPassInTurn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		large := func(cfg *Config) {
			state := bytes.Repeat([]byte(cfg.Name), 100<<10)
			cfg.Delegate = &hooks{local: func(bool) []byte { return state }}
		}
		m := c.node("n1", still, large)
		var joiners []*Memberlist
		for i := range 8 {
			joiners = append(joiners, c.node(fmt.Sprintf("n%d", i+2), still, large))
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
func TestLegacyUserMessagesHaveReservedCapacity(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c, hold := recordMetrics(t), newMesh(t), make(chan struct{})
		var delivered atomic.Int32
		m := c.node("n1", still, s.measured, func(cfg *Config) {
			cfg.Delegate = &hooks{msg: func([]byte) { <-hold; delivered.Add(1) }}
		})
		release, ok := m.streams.deliveryMemory.reserve(netip.Prefix{}, maxDeliveryMemory-10*(deliveryOverhead+4), 0)
		require.True(t, ok)
		require.ErrorIs(t, c.node("n2", still).SendReliable(m.LocalNode(), []byte("text")), ErrTimeout)
		for range 19 {
			near, far := net.Pipe()
			m.streams.accept(near)
			_, err := far.Write(appendUserMessage(nil, []byte("text")))
			require.NoError(t, err)
		}
		synctest.Wait()
		require.Zero(t, inboundStreams(m))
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
func TestNodesOfOneNetworkJoinAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", still, func(cfg *Config) {
			cfg.Delegate = &hooks{local: func(bool) []byte { time.Sleep(time.Second); return nil }}
		})
		p := c.puppet("p", nil)
		full := p.state(true, nil, p.self())
		var joiners sync.WaitGroup
		for i := range 300 {
			near, there := net.Pipe()
			m.streams.accept(addressedConn{near, fmt.Sprintf("[2001:db8::%x]:7", i+1)})
			joiners.Go(func() {
				_, err := there.Write(full)
				require.NoError(t, err)
				kind, _, refusal, err := p.readReply(there)
				require.NoError(t, err)
				require.Equal(t, pushPullMsg, kind, refusal)
			})
		}
		require.Less(t, duration(joiners.Wait), m.config.TCPTimeout)
	})
}

// One source cannot take all places for full exchanges, though all of its exchanges are
// whole, and it only does not read the answers.
func TestPlacesForExchangesAreSharedBySource(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", still)
		p := c.puppet("p", nil)
		full := p.state(false, nil, p.self())
		open := func(from string) net.Conn {
			near, there := net.Pipe()
			m.streams.accept(addressedConn{near, from})
			_, err := there.Write(full)
			require.NoError(t, err)
			return there
		}
		const half = (maxPushPulls + 1) / 2
		for range half {
			open("192.0.2.1:7")
		}
		synctest.Wait()
		_, _, refusal, err := p.readReply(open("192.0.2.1:8"))
		require.NoError(t, err)
		require.Equal(t, errTooManyPushPulls.Error(), refusal)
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
func TestJoinerLearnsWhyItsStateCannotBeRead(t *testing.T) {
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
		"message ends early":                         appendLonger(nil, cut),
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

// inboundStreams is how many streams are open that others opened.
func inboundStreams(m *Memberlist) int { return m.streams.inboundSlots.inUse() }

// The periodic exchange: every PushPullInterval, give or take a tenth, with one
// random node that is alive, without the join flag.
func TestPeriodicExchange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", func(cfg *Config) {
			cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 10*time.Second
		})
		var received []func() []remoteState
		for _, name := range []string{"alive1", "alive2", "suspect", "dead", "left"} {
			p := c.puppet(name, nil)
			received = append(received, p.acceptState(func(s remoteState) []byte { return p.state(s.join, nil, p.self()) }))
			p.introduce(m)
		}
		p := c.puppet("teller", nil)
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
func TestFailedExchangeIsLogged(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		m := c.node("n1", func(cfg *Config) {
			cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval, cfg.LogOutput = 0, 0, 20*time.Second, lines
		})
		c.puppet("deaf", nil).introduce(m)
		time.Sleep(3 * time.Minute)
		failed := lines.with("[ERR] memberlist: Push/Pull with deaf failed: ")
		require.InDelta(t, 8, len(failed), 3)
	})
}

// An exchange that is made for another reason says nothing about the periodic one.
func TestOtherExchangesDoNotEndThePeriodicOne(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", func(cfg *Config) { cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 0 })
		p := c.puppet("p", nil)
		states := p.acceptState(func(s remoteState) []byte { return p.state(s.join, nil, p.self()) })
		p.introduce(m)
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
func TestAnswerOfTheAcceptor(t *testing.T) {
	for _, join := range []bool{true, false} {
		bubble(t, func(t *testing.T) {
			c := newMesh(t)
			var flags []bool
			m := c.node("n1", func(cfg *Config) {
				cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 100*time.Hour, 0, 0
				cfg.Delegate = &hooks{local: func(join bool) []byte { flags = append(flags, join); return []byte("mine") }}
			})
			for _, name := range []string{"alive", "suspect", "dead", "left"} {
				c.puppet(name, nil).introduce(m)
			}
			p := c.puppet("p", nil)
			p.send(m, (&suspect{Incarnation: 1, Node: borrow("suspect"), From: borrow("x")}).appendTo(nil))
			p.send(m, (&dead{Incarnation: 1, Node: borrow("dead"), From: borrow("x")}).appendTo(nil))
			p.send(m, (&dead{Incarnation: 1, Node: borrow("left"), From: borrow("left")}).appendTo(nil))
			synctest.Wait()
			conn := p.dial(m)
			_, err := p.wire.writeStream(conn, p.state(join, nil, p.self()), true)
			require.NoError(t, err)
			kind, answer, _, err := p.readReply(conn)
			require.NoError(t, err)
			require.Equal(t, pushPullMsg, kind)
			require.Equal(t, join, answer.join)
			require.Equal(t, "mine", string(answer.userState))
			require.Equal(t, []bool{join}, flags)
			states := map[string]NodeStateType{}
			for _, n := range answer.remote {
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
func TestUserState(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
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
			return c.node(name, still, func(cfg *Config) {
				cfg.Delegate = &hooks{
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
func TestMergeDelegateSeesEverythingAndRefusesAll(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		errVeto := errors.New("no")
		var seen map[string]NodeStateType
		var merged atomic.Bool
		var m *Memberlist
		known := 0
		m = c.node("n1", still, func(cfg *Config) {
			cfg.Merge = mergeFunc(func(nodes []*Node) error {
				seen = map[string]NodeStateType{}
				for _, n := range nodes {
					seen[n.Name] = n.State
				}
				known = m.NumMembers()
				return errVeto
			})
			cfg.Delegate = &hooks{merge: func([]byte, bool) { merged.Store(true) }}
		})
		p := c.puppet("p", nil)
		entry := func(name string, state NodeStateType) pushNodeState {
			n := p.self()
			n.Name, n.State = borrow(name), state
			return n
		}
		conn := p.dial(m)
		_, err := p.wire.writeStream(conn, p.state(true, []byte("user"), p.self(), entry("s", StateSuspect), entry("d", StateDead), entry("l", StateLeft)), true)
		require.NoError(t, err)
		kind, _, refusal, err := p.readReply(conn)
		require.NoError(t, err)
		require.Equal(t, errorMsg, kind)
		require.Equal(t, "rejected: no", refusal)
		synctest.Wait()
		require.Equal(t, map[string]NodeStateType{"p": StateAlive, "s": StateSuspect, "d": StateDead, "l": StateLeft}, seen)
		require.Equal(t, 1, known)
		require.Equal(t, []string{"n1"}, memberNames(m))
		requireLen(t, m.Snapshot(), 1)
		require.False(t, merged.Load())
	})
}

// Everything that the other side says of a node is there, except its incarnation.
func TestMergeDelegateSeesNodesWhole(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		var seen []*Node
		m := c.node("n1", still, func(cfg *Config) {
			cfg.BindPort = 7946
			cfg.Merge = mergeFunc(func(nodes []*Node) error { seen = nodes; return nil })
		})
		p := c.puppet("p", nil)
		conn := p.dial(m)
		_, err := p.wire.writeStream(conn, p.state(true, nil, p.self(), pushNodeState{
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
func TestMergeOfWhatTheOtherSideBelieves(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", func(cfg *Config) { cfg.GossipInterval, cfg.ProbeInterval, cfg.PushPullInterval = 0, 100*time.Hour, 0 })
		names := map[string]NodeStateType{"a": StateAlive, "s": StateSuspect, "d": StateDead, "l": StateLeft}
		p := c.puppet("p", nil)
		entries := []pushNodeState{p.self()}
		for name, state := range names {
			q := c.puppet(name, nil)
			q.introduce(m)
			e := q.self()
			e.State = state
			entries = append(entries, e)
		}
		conn := p.dial(m)
		_, err := p.wire.writeStream(conn, p.state(false, nil, entries...), true)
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
func TestUselessVersionsAreIgnored(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		m := c.node("n1", func(cfg *Config) { cfg.LogOutput = lines })
		p := c.puppet("p", nil)
		useless := [][]byte{nil, {1, 5}, {1, 5, 2}, {0, 5, 2, 0, 0, 0}, {1, 0, 2, 0, 0, 0}, {4, 3, 3, 0, 0, 0}}
		for _, vsn := range useless {
			says := p.alive(1)
			says.Vsn = vsn
			p.send(m, says.appendTo(nil))
		}
		synctest.Wait()
		require.Equal(t, []string{"n1"}, memberNames(m))
		requireLen(t, lines.with("[WARN] memberlist: Ignoring alive message for 'p' (127.0.0.1:2): "), len(useless))
		joinNode(t, c.node("n2"), m)
	})
}

// W62: 127 exchanges are answered at once. The 128th waits, and is told why if no other one ends in
// time. Those that have not been read do not count (W89).
func TestTooManyExchanges(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines, hold := new(logLines), make(chan struct{})
		m := c.node("n1", still, func(cfg *Config) {
			cfg.LogOutput, cfg.TCPTimeout = lines, time.Minute
			cfg.Delegate = &hooks{local: func(bool) []byte { <-hold; return nil }}
		})
		p := c.puppet("p", nil)
		full := p.state(false, nil, p.self())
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
		kind, _, refusal, err := p.readReply(open(full))
		require.NoError(t, err)
		require.Equal(t, errorMsg, kind)
		require.Contains(t, refusal, "Too many pending push/pull requests")
		synctest.Wait()
		requireLen(t, lines.with("[ERR] memberlist: ", "Too many pending push/pull requests", "from="), 1)

		close(hold)
		synctest.Wait()
		answered := func(conn net.Conn) {
			kind, _, _, err := p.readReply(conn)
			require.NoError(t, err)
			require.Equal(t, pushPullMsg, kind)
			synctest.Wait()
		}
		for _, conn := range conns {
			answered(conn)
		}
		answered(open(full))
	})
}

// The other side may give up after its own TCPTimeout, which can be the shortest of the presets. The verdict still decides what the node that is joined merges.
func TestJoinDoesNotFailSinceTheOtherMergeDelegateIsSlow(t *testing.T) {
	for _, verdict := range []error{nil, errors.New("no")} {
		bubble(t, func(t *testing.T) {
			c := newMesh(t)
			seed := c.node("seed", unmoved, func(cfg *Config) {
				cfg.Merge = mergeFunc(func([]*Node) error { time.Sleep(2 * cfg.TCPTimeout); return verdict })
			})
			impatient := func(cfg *Config) { cfg.TCPTimeout = DefaultLocalConfig().TCPTimeout }
			_, err := c.node("m", unmoved, impatient).Join([]string{seed.LocalNode().Address()})
			require.NoError(t, err)
			require.Equal(t, 1, seed.NumMembers())
			time.Sleep(2 * seed.config.TCPTimeout)
			require.Equal(t, verdict == nil, seed.NumMembers() == 2)
		})
	}
}

// Who says nothing, or not enough, has TCPTimeout.
func TestSilentStreamsAreClosed(t *testing.T) {
	full := new(puppet).state(false, nil, pushNodeState{Name: borrow("x")})
	for name, sent := range map[string][]byte{"nothing": nil, "a part": full[:len(full)-1], "one byte": full[:1]} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				m := c.node("n1")
				conn := c.puppet("p", nil).dial(m)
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
func TestStreamsOfOtherTypes(t *testing.T) {
	for _, kind := range []messageType{indirectPingMsg, ackMsg, suspectMsg, aliveMsg, deadMsg, compoundMsg, nackMsg, checksumMsg, errorMsg, 99} {
		bubble(t, func(t *testing.T) {
			c := newMesh(t)
			lines := new(logLines)
			m := c.node("n1", func(cfg *Config) { cfg.LogOutput = lines })
			conn := c.puppet("p", nil).dial(m)
			_, err := conn.Write([]byte{byte(kind)})
			require.NoError(t, err)
			answer, err := io.ReadAll(conn)
			require.NoError(t, err)
			require.Empty(t, answer)
			requireLen(t, lines.with("[ERR] memberlist: ", "invalid msgType", "from=127.0.0.1:2"), 1, "%s", kind)
		})
	}
}

// W48, W49, W61: what cannot be read as far as its type is answered with an error
// message, dressed as any other but without a label header; the rest is just
// closed.
func TestErrorAnswers(t *testing.T) {
	key, other := bytes.Repeat([]byte{1}, 16), bytes.Repeat([]byte{2}, 16)
	ring := func(key []byte) *Keyring {
		r, err := NewKeyring(nil, key)
		require.NoError(t, err)
		return r
	}
	sealed := func(key []byte, label string) *Config {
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
			node: func(cfg *Config) { cfg.SecretKey = key }, puppet: sealed(key, ""),
			sent: []byte{byte(pingMsg), 0x80}, want: ErrNotEncrypted.Error(),
		},
		"encrypted": {
			node: func(*Config) {}, puppet: sealed(key, ""), want: ErrEncrypted.Error(),
		},
		"wrong key": {
			node: func(cfg *Config) { cfg.SecretKey = key }, puppet: sealed(key, ""), want: ErrDecrypt.Error(),
			sent: func() []byte {
				var conn memoryStream
				_, err := newFramer(sealed(other, "")).writeStream(&conn, []byte{byte(pingMsg), 0x80}, true)
				require.NoError(t, err)
				return conn.Bytes()
			}(),
		},
		"frame too long": {
			node: func(cfg *Config) { cfg.SecretKey = key }, puppet: sealed(key, ""), sent: tooLong,
			want: "remote node state is larger than limit (20971521)",
		},
		"bad compression": {
			node: func(*Config) {}, sent: append([]byte{byte(compressMsg)}, (&compressed{Algo: 7, Buf: []byte("x")}).appendTo(nil)[1:]...),
			want: "cannot decompress unknown algorithm 7",
		},
		"with a label": {
			node: func(cfg *Config) { cfg.SecretKey, cfg.Label = key, "x" }, puppet: sealed(key, "x"),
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
				c := newMesh(t)
				lines := new(logLines)
				m := c.node("n1", still, test.node, func(cfg *Config) { cfg.LogOutput = lines })
				p := c.puppet("p", test.puppet)
				conn := p.dial(m)
				if test.sent == nil {
					_, err := p.wire.writeStream(conn, []byte{byte(pingMsg), 0x80}, true)
					require.NoError(t, err)
				} else {
					_, err := conn.Write(test.sent)
					require.NoError(t, err)
				}
				if test.want == "" {
					answer, err := io.ReadAll(conn)
					require.NoError(t, err)
					require.Empty(t, answer)
				} else {
					reader := p
					if name == "encrypted" { // the node has no keys
						reader = &puppet{wire: newFramer(&Config{ProtocolVersion: 2})}
					}
					kind, _, refusal, err := reader.readReply(conn)
					require.NoError(t, err)
					require.Equal(t, errorMsg, kind)
					require.Contains(t, refusal, test.want)
				}
				synctest.Wait()
				require.NotEmpty(t, lines.with("[ERR] memberlist: ", "from=127.0.0.1:2"))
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
func TestStreamThatEndsAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		m := c.node("n1", func(cfg *Config) { cfg.LogOutput = lines })
		require.NoError(t, c.puppet("p", nil).dial(m).Close())
		synctest.Wait()
		require.Empty(t, lines.with("[ERR]"))
		requireLen(t, lines.with("[DEBUG] memberlist: Stream connection from=127.0.0.1:2"), 1)
	})
}

// W50: the opener gets an error message, an answer of another type, or one that it
// cannot read.
func TestAnswersToAPushPull(t *testing.T) {
	for name, test := range map[string]struct {
		answer []byte
		want   string
		kind   error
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
				c := newMesh(t)
				m := c.node("n1", still)
				p := c.puppet("p", nil)
				p.acceptState(func(remoteState) []byte { return test.answer })
				joined, err := m.Join([]string{p.tr.addr.String()})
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
func TestStreamPing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		asked := false
		m := c.node("n1", still, func(cfg *Config) {
			cfg.Ping = &pingHooks{payload: func() []byte { asked = true; return []byte("x") }}
		})
		p := c.puppet("p", nil)
		for _, name := range []string{"n1", ""} {
			conn := p.dial(m)
			_, err := p.wire.writeStream(conn, (&ping{SeqNo: 99, Node: borrow(name)}).appendTo(nil), true)
			require.NoError(t, err)
			var a ack
			r, kind, err := p.wire.openReply(conn)
			require.NoError(t, err)
			require.Equal(t, ackMsg, kind)
			require.NoError(t, a.decodeFrom(r))
			require.EqualValues(t, 99, a.SeqNo)
			require.Nil(t, a.Payload)
			require.False(t, asked)
		}
	})
}

// W60: a node whose packets do not get through but who answers on a
// stream stays a member, and a warning tells of it. The stream ping has the number
// of the packet ping (W59, W60).
func TestStreamPingSavesTheMember(t *testing.T) {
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
				c := newMesh(t)
				lines := new(logLines)
				m := c.node("n1", func(cfg *Config) {
					cfg.LogOutput, cfg.PushPullInterval = lines, 0
					if test.change != nil {
						test.change(cfg)
					}
				})
				p := c.puppet("p", nil)
				var mu sync.Mutex
				var numbers []uint32
				p.accept(func(conn net.Conn) {
					r, kind, err := p.wire.openInbound(conn)
					var in ping
					if err != nil || kind != pingMsg || in.decodeFrom(r) != nil {
						return
					}
					mu.Lock()
					numbers = append(numbers, in.SeqNo)
					mu.Unlock()
					answer := (&ack{SeqNo: in.SeqNo}).appendTo(nil)
					if test.reply != nil {
						answer = test.reply(&in)
					}
					_, _ = p.wire.writeStream(conn, answer, false)
				})
				says := p.alive(1)
				says.Vsn = []byte{1, test.pmax, 2, 0, 0, 0}
				p.send(m, says.appendTo(nil))
				time.Sleep(25 * time.Second)
				require.Equal(t, test.want, statusOf(m, "p").Node.State, strings.Join(lines.with(""), "\n"))
				if test.line != "" {
					require.NotEmpty(t, lines.with(test.line))
				}
				var packets []uint32
				for _, h := range p.heard(pingMsg) {
					var in ping
					err := in.decode(h.body)
					require.NoError(t, err)
					packets = append(packets, in.SeqNo)
				}
				mu.Lock()
				defer mu.Unlock()
				require.Subset(t, packets, slices.Clip(append(numbers, packets[0])))
			})
		})
	}
}

// W62: from 60 % of the limit on there is a warning.
func TestLargeStatesAreWarnedOf(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		m := c.node("n1", func(cfg *Config) { cfg.LogOutput = lines })
		conn := c.puppet("p", nil).dial(m)
		for _, size := range []int{0, 12_582_912} {
			(&peerStream{conn: conn, manager: m.streams, codec: streamCodec{frameLen: size}}).reportFrameSize()
		}
		require.Empty(t, lines.with("[WARN]"))
		(&peerStream{conn: conn, manager: m.streams, codec: streamCodec{frameLen: 12_582_913}}).reportFrameSize()
		requireLen(t, lines.with("[WARN] memberlist: ", "12582913", "60%", "from="), 1)
	})
}

// A user message that is too long, or breaks off, reaches nobody (W58, W62).
func TestBadUserMessages(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines, box := new(logLines), new(inbox)
		m := c.node("n1", still, func(cfg *Config) { cfg.LogOutput, cfg.Delegate = lines, box })
		p := c.puppet("p", nil)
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
		requireLen(t, lines.with("[ERR] memberlist: ", "from=127.0.0.1:2"), 3)
	})
}

// The opener goes on whatever its peer does after the deadline of the exchange:
// each direction has TCPTimeout.
func TestEachDirectionHasItsTime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", still)
		p := c.puppet("p", nil)
		p.acceptState(func(s remoteState) []byte {
			time.Sleep(m.config.TCPTimeout - time.Second)
			return p.state(s.join, nil, p.self())
		})
		joined, err := m.Join([]string{p.tr.addr.String()})
		require.NoError(t, err)
		require.Equal(t, 1, joined)
	})
}

// A lost node whose address takes streams and says nothing is given up.
func TestLostNodeThatSaysNothingIsGivenUp(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m, p := c.node("n1", still), c.puppet("p", nil)
		p.accept(func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) })
		self := p.self()
		n := newNode(self.Name.clone(), self.Addr, self.Port, nil, self.Vsn, StateDead)
		require.Equal(t, m.config.TCPTimeout, duration(func() { m.streams.verifyAndPushPull(n) }))
	})
}

// Shutdown closes the streams that are being served. That is no fault to tell of.
func TestShutdownLogsNoErrorsAboutItsOwnStreams(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		m := c.node("n1", still, func(cfg *Config) { cfg.LogOutput = lines })
		p := c.puppet("p", nil)
		p.dial(m) // nothing comes
		for _, begun := range [][]byte{
			(&userMsgHeader{UserMsgLen: 10}).appendTo(nil),
			(&pushPullHeader{Nodes: 1}).appendTo(nil),
			{byte(pingMsg)},
		} {
			_, err := p.dial(m).Write(begun)
			require.NoError(t, err)
		}
		synctest.Wait()
		require.NoError(t, m.Shutdown())
		require.Empty(t, lines.with("[ERR]"))
	})
}

// State that does not compress arrives up to the limit, sealed and compressed or not,
// in both directions.
func TestLargeStateThatDoesNotCompressArrives(t *testing.T) {
	const longest = 400 << 10
	random := make([]byte, longest*3/4)
	_, _ = rand.Read(random)
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		var merged atomic.Int32
		for i, name := range []string{"n1", "n2"} {
			m := c.node(name, quiet, func(cfg *Config) {
				cfg.SecretKey, cfg.EnableCompression = random[:32], true
				cfg.Delegate = &hooks{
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
func TestStateOverTheLimitFailsWithItsSize(t *testing.T) {
	t.Parallel()
	for large, key := range map[string][]byte{"n1": nil, "n2": []byte("sixteen bytes ok")} {
		bubble(t, func(t *testing.T) {
			tooMuch, limit := make([]byte, maxUserState+1), maxUserState
			if key != nil { // only the frame is too long
				tooMuch, limit = tooMuch[:1000], 1000
			}
			c := newMesh(t)
			node := func(name string) *Memberlist {
				return c.node(name, quiet, func(cfg *Config) {
					cfg.SecretKey, cfg.EnableCompression = key, false
					if name == large {
						cfg.Delegate = &hooks{local: func(bool) []byte { return tooMuch }}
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
func TestOpenStreamsAreBounded(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := recordMetrics(t), newMesh(t)
		lines := new(logLines)
		m := c.node("n1", still, s.measured, func(cfg *Config) { cfg.LogOutput = lines })
		var far []net.Conn
		open := func(from string) net.Conn {
			near, there := net.Pipe()
			m.streams.accept(addressedConn{near, from})
			far = append(far, there)
			return there
		}
		answer := func(conn net.Conn) string {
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
		require.Equal(t, "too many open streams", answer(open("192.0.2.1:8")))
		for range maxStreams / 2 {
			open("127.0.0.1:9") // not counted by source
		}
		require.Equal(t, "too many open streams", answer(open("[2001:db8::1]:9")))
		synctest.Wait() // who is turned away is told first
		require.NotEmpty(t, lines.with("[WARN] memberlist: too many open streams", "from=192.0.2.1:8"))
		require.EqualValues(t, 2, s.sum("msg.dropped", metrics.Label{Name: "kind", Value: "stream"}))

		_ = far[0].Close()
		synctest.Wait()
		there := open("192.0.2.2:8")
		_, err := there.Write((&ping{SeqNo: 5}).appendTo(nil))
		require.NoError(t, err, "there is room again")
		_, kind, err := newFramer(plainConfig()).openReply(there)
		require.NoError(t, err)
		require.Equal(t, ackMsg, kind)
		time.Sleep(m.config.TCPTimeout / 4)
		synctest.Wait()
		require.LessOrEqual(t, inboundStreams(m), maxStreams/4+1, "in a crowd those that are idle have less time")
		time.Sleep(m.config.TCPTimeout)
		require.Zero(t, inboundStreams(m))
		require.Empty(t, m.streams.inboundSlots.mu.bySubnet)
	})
}

// Shutdown does not wait for those who are being turned away.
func TestShutdownEndsStreamsThatAreTurnedAway(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newMesh(t).node("n1", still)
		for range maxStreams/2 + 1 {
			near, far := net.Pipe()
			defer far.Close()
			m.streams.accept(addressedConn{near, "192.0.2.1:7"})
		}
		synctest.Wait()
		require.EqualValues(t, 1, m.streams.numRejecting.Load())
		require.Zero(t, duration(func() { _ = m.Shutdown() }))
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
func TestSlowDeliveryHoldsNoStream(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, hold := newMesh(t), make(chan struct{})
		m := c.node("n1", still, func(cfg *Config) { cfg.Delegate = &hooks{msg: func([]byte) { <-hold }} })
		sender := c.node("n2", still)
		for range 10 {
			require.NoError(t, sender.SendReliable(m.LocalNode(), []byte("text")))
		}
		synctest.Wait()
		require.Zero(t, inboundStreams(m))
		close(hold)
	})
}

// blackHole is a transport whose connections are never made.
type blackHole struct {
	*MockTransport
	dialling, most atomic.Int64
}

func (t *blackHole) DialAddressTimeout(_ Address, timeout time.Duration) (net.Conn, error) {
	t.most.Store(max(t.most.Load(), t.dialling.Add(1)))
	defer t.dialling.Add(-1)
	time.Sleep(timeout)
	return nil, errors.New("timeout")
}

// One message can be about thousands of nodes. They are not all tried on streams at once, which
// would use up the descriptors of the process.
func TestStreamProbesAtOnceAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		hole := new(blackHole)
		m := c.node("m", quiet, func(cfg *Config) {
			hole.MockTransport = cfg.Transport.(*MockTransport)
			cfg.Transport = hole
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
		require.Positive(t, hole.most.Load())
		require.LessOrEqual(t, hole.most.Load(), int64(maxFallbackPings))
		require.Zero(t, m.streams.numFallbackPings.Load())
	})
}

// unmoved leaves a node with digests nothing to do of its own.
func unmoved(cfg *Config) {
	quiet(cfg)
	cfg.PushPullInterval = time.Hour
}

// hearAllOf lets a node take in alive messages about nodes that are not there.
func hearAllOf(m *Memberlist, names []string, incarnation uint32) {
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
func TestDeltaExchangeMakesViewsEqual(t *testing.T) {
	for _, size := range []int{0, 3, 40, 300} {
		for _, periodic := range []bool{false, true} {
			for _, many := range []bool{false, true} {
				t.Run(fmt.Sprint(size, periodic, many), func(t *testing.T) {
					inBubble(t, func(t *testing.T) { testDeltaExchange(t, size, periodic, many) })
				})
			}
		}
	}
}

func testDeltaExchange(t *testing.T, size int, periodic, many bool) {
	c := newMesh(t)
	dressed := func(cfg *Config) {
		unmoved(cfg)
		if periodic {
			cfg.Label, cfg.SecretKey = "label", []byte("a key of 16 byte")
		} else if many {
			cfg.Label = "label"
		}
	}
	a, b := c.node("a", dressed), c.node("b", dressed)
	names := nodeNames("n", size)
	hearAllOf(a, names, 1)
	hearAllOf(b, names, 1)
	hearAllOf(a, []string{"only a"}, 1)
	hearAllOf(b, []string{"only b"}, 1)
	if size > 0 {
		hearAllOf(b, names[:1], 2)
	}
	require.NotEqual(t, digestOf(a), digestOf(b))
	before := a.streams.userStateLen.Load()
	result, err := a.streams.deltaSync(context.Background(), b.LocalNode(), periodic, many)
	require.NoError(t, err)
	require.Equal(t, deltaSyncResult{periodic: periodic, changed: true}, result)
	time.Sleep(time.Second)
	require.Equal(t, digestOf(a), digestOf(b))
	require.Equal(t, size+4, a.NumMembers())
	require.Equal(t, size+4, b.NumMembers())
	require.Equal(t, before, a.streams.userStateLen.Load())

	result, err = b.streams.deltaSync(context.Background(), a.LocalNode(), periodic, many)
	require.NoError(t, err)
	require.Equal(t, deltaSyncResult{periodic: periodic, equal: true}, result)
}

// watchedTransport tells what is written to the streams that it opens.
type watchedTransport struct {
	*MockTransport
	wrote func(to Address, b []byte)
}

type watchedConn struct {
	net.Conn
	wrote func(b []byte)
}

func (c watchedConn) Write(b []byte) (int, error) {
	c.wrote(b)
	return c.Conn.Write(b)
}

func (t watchedTransport) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	conn, err := t.MockTransport.DialAddressTimeout(addr, timeout)
	return watchedConn{conn, func(b []byte) { t.wrote(addr, b) }}, err
}

// What an exchange costs: sixty bytes where views are equal, however large they are, and
// not more than a full exchange where they differ.
func TestDeltaExchangeIsShorterThanAFullOne(t *testing.T) {
	for _, size := range []int{0, 3, 16, 17, 100, 1000} {
		bubble(t, func(t *testing.T) {
			c := newMesh(t)
			a := c.node("a", unmoved, func(cfg *Config) { cfg.EnableCompression = false })
			sent := func() int { return int(a.meter.counts[streamBytesSent].Load()) }
			b := c.node("b", unmoved)
			hearAllOf(a, nodeNames("n", size), 1)
			hearAllOf(b, nodeNames("n", size), 1)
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
func TestWrongEntryIsFoundByTheNextProbes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		nodes := c.grow(3, func(cfg *Config) { cfg.PushPullInterval = time.Hour })
		old := c.node("old", noPushPull, func(cfg *Config) { cfg.LogOutput = lines }) // sends no digests
		joinNode(t, old, nodes[0])
		time.Sleep(5 * time.Second)
		for range 5 {
			nodes[2].engine.step(func(c *core, now instant) {
				m := c.memberOrRecent(borrow("n1"))
				c.table.setNode(m, newNode("n1", m.node.Addr, m.node.Port, []byte("old"), testVersions(), StateAlive), m.incarnation-1, now)
			})
			require.NotEqual(t, digestOf(nodes[0]), digestOf(nodes[2]))
			within(t, 6*time.Second, "the entry is right", func() bool { return digestOf(nodes[0]) == digestOf(nodes[2]) })
			time.Sleep(2 * time.Second)
		}
		require.Empty(t, lines.with("[ERR]"))
		require.Empty(t, lines.with("[WARN]"))
		require.Equal(t, 4, old.NumMembers())
	})
}

// A periodic delta exchange brings the user state of both sides, whole, after the
// nodes, as a full one does; another one brings none.
func TestDeltaExchangesCarryUserStateInTheirTurn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		var mu sync.Mutex
		var told []string
		take := func() []string {
			mu.Lock()
			defer mu.Unlock()
			list := told
			told = nil
			return list
		}
		with := func(state string) func(*Config) {
			return func(cfg *Config) {
				cfg.Delegate = &hooks{
					local: func(join bool) []byte { return []byte(state) },
					merge: func(got []byte, join bool) {
						mu.Lock()
						defer mu.Unlock()
						told = append(told, fmt.Sprintf("%s gets %s %v", state, got, join))
					},
				}
			}
		}
		a, b := c.node("a", unmoved, with("A")), c.node("b", unmoved, with("B"))
		hearAllOf(a, nodeNames("n", 40), 1)
		for range 2 { // views that differ, then equal ones
			take()
			_, err := a.streams.deltaSync(context.Background(), b.LocalNode(), true, false)
			require.NoError(t, err)
			time.Sleep(time.Second)
			require.ElementsMatch(t, []string{"A gets B false", "B gets A false"}, take())
		}
		hearAllOf(a, []string{"x"}, 1)
		_, err := a.streams.deltaSync(context.Background(), b.LocalNode(), false, false)
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.Empty(t, take())
		require.Equal(t, 43, b.NumMembers())
	})
}

// Periodic exchanges are made with members that understand delta exchanges and with
// others, which are not asked what they do not understand.
func TestPeriodicExchangesInAMixedCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		var deltas atomic.Int32
		watched := func(cfg *Config) {
			cfg.Transport = watchedTransport{cfg.Transport.(*MockTransport), func(to Address, b []byte) {
				if messageType(b[0]) == deltaMsg {
					deltas.Add(1)
					if cfg.Name == "old" || to.Name == "old" {
						t.Errorf("%s compares views with %s", cfg.Name, to.Name)
					}
				}
			}}
		}
		nodes := c.grow(3, watched)
		old := c.node("old", watched, noPushPull, func(cfg *Config) { cfg.LogOutput = lines }) // sends no digests
		joinNode(t, old, nodes[0])
		time.Sleep(10 * time.Minute)
		require.Less(t, time.Since(old.streams.lastExchangeAt()), 9*time.Minute, "the others sync with it")
		for _, m := range nodes {
			require.Equal(t, 4, m.NumMembers())
			require.Less(t, time.Since(m.streams.lastExchangeAt()), time.Minute)
		}
		require.NotZero(t, deltas.Load())
		require.Empty(t, lines.with("[ERR]"))
	})
}

// deltaOf is a message of a delta exchange.
func deltaOf(head deltaHeader, nodes ...pushNodeState) []byte {
	head.Nodes = len(nodes)
	msg := head.appendTo(nil)
	for i := range nodes {
		msg = nodes[i].appendTo(msg)
	}
	return msg
}

var someSeed = binary.BigEndian.AppendUint64(nil, 7)

// Messages that a delta exchange cannot go on with are refused. The other side is told
// why, and nothing is merged (W93, W94).
func TestDeltaExchangeRefusesWhatItCannotUse(t *testing.T) {
	member := pushNodeState{Name: borrow("x"), Addr: []byte{1, 2, 3, 4}, Port: 1, Incarnation: 1, Vsn: testVersions()}
	for name, first := range map[string][]byte{
		"no sums":             deltaOf(deltaHeader{Seed: someSeed}),
		"sums for three":      deltaOf(deltaHeader{Seed: someSeed, Sums: make([]byte, 24)}),
		"sums of half a byte": deltaOf(deltaHeader{Seed: someSeed, Sums: make([]byte, 9)}),
		"too many sums":       deltaOf(deltaHeader{Seed: someSeed, Sums: make([]byte, 16*maxDigestBuckets)}),
		"no seed":             deltaOf(deltaHeader{Sums: make([]byte, 8)}),
		"a short seed":        deltaOf(deltaHeader{Seed: []byte{1}, Sums: make([]byte, 8)}),
		"records at once":     deltaOf(deltaHeader{Seed: someSeed, Sums: make([]byte, 8)}, member),
		"too many nodes":      append([]byte{byte(deltaMsg)}, "\x81\xa5Nodes\xce\x00\x20\x00\x00"...),
		"less than none":      append([]byte{byte(deltaMsg)}, "\x81\xa5Nodes\xff"...),
		"not a map":           {byte(deltaMsg), 0xa1, 'x'},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				m, p := c.node("m", unmoved), c.puppet("p", nil)
				conn := p.dial(m)
				_, err := p.wire.writeStream(conn, first, true)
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
func TestBegunDeltaExchangeHoldsNoTable(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newMesh(t)
		m, p := c.node("m", unmoved), c.puppet("p", nil)
		hearAllOf(m, nodeNames("n", 5000), 1)
		time.Sleep(time.Second)
		conns := make([]net.Conn, 100)
		before := heapSize()
		for i := range conns {
			conns[i] = p.dial(m)
			_, err := p.wire.writeStream(conns[i], []byte{byte(deltaMsg)}, true)
			require.NoError(t, err)
		}
		time.Sleep(time.Second)
		require.Less(t, heapSize()-before, int64(3<<20))
		runtime.KeepAlive(conns)
	})
}

// The opener's second message may be as useless (W93).
func TestDeltaExchangeRefusesAWrongSecondMessage(t *testing.T) {
	for name, second := range map[string][]byte{
		"more parts than there are": deltaOf(deltaHeader{Differ: make([]byte, 100)}),
		"no parts":                  deltaOf(deltaHeader{}),
		"another message":           (&pushPullHeader{}).appendTo(nil),
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				m, p := c.node("m", unmoved), c.puppet("p", nil)
				hearAllOf(m, nodeNames("n", 40), 1)
				conn := p.dial(m)
				_, err := p.wire.writeStream(conn, deltaOf(deltaHeader{Seed: someSeed, Sums: make([]byte, 8)}), true)
				require.NoError(t, err)
				kind, _, _, err := p.readReply(conn)
				require.NoError(t, err)
				require.Equal(t, deltaMsg, kind)
				_, err = p.wire.writeStream(conn, second, true)
				require.NoError(t, err)
				kind, _, text, err := p.readReply(conn)
				require.NoError(t, err)
				require.Equal(t, errorMsg, kind, text)
			})
		})
	}
}

// So may the answers of the other side (W93).
func TestDeltaExchangeFailsOnAWrongAnswer(t *testing.T) {
	for name, answer := range map[string][]byte{
		"nothing":        nil,
		"no sums":        deltaOf(deltaHeader{}),
		"too many parts": deltaOf(deltaHeader{Differ: make([]byte, 100)}),
		"a push/pull":    (&pushPullHeader{}).appendTo(nil),
		"an error":       (&errorReply{Error: borrow("no")}).appendTo(nil),
		"not a map":      {byte(deltaMsg), 0xa1, 'x'},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				m, p := c.node("m", unmoved), c.puppet("p", nil)
				p.introduce(m)
				p.accept(func(conn net.Conn) {
					if _, kind, err := p.wire.openInbound(conn); err == nil && kind == deltaMsg && answer != nil {
						_, _ = p.wire.writeStream(conn, answer, false)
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
func TestDeltaExchangeOfEqualViewsTakesNoRecords(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m, p := c.node("m", unmoved), c.puppet("p", nil)
		var local []nodeRecord
		m.engine.read(func(c *core, _ instant) { local = c.appendRecords(0, nil) })
		sums := digestBuckets(local, binary.BigEndian.Uint64(someSeed), 1)
		unseen := pushNodeState{Name: borrow("x"), Addr: []byte{1, 2, 3}, Incarnation: 1}
		conn := p.dial(m)
		_, err := p.wire.writeStream(conn, deltaOf(deltaHeader{Seed: someSeed, Sums: sums.encode()}, unseen), true)
		require.NoError(t, err)
		kind, _, text, err := p.readReply(conn)
		require.NoError(t, err)
		require.Equal(t, errorMsg, kind, text)
		time.Sleep(time.Second)
		require.Equal(t, 1, m.NumMembers())
	})
}

// Views that could not be compared still count as different.
func TestUnreachableMemberIsNoComparison(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newMesh(t).node("m", unmoved)
		nobody := &Node{Name: "x", Addr: net.IP{127, 0, 0, 1}, Port: 9999}
		result, err := m.streams.deltaSync(context.Background(), nobody, false, false)
		require.Error(t, err)
		require.Equal(t, deltaSyncResult{failed: true}, result)
	})
}
