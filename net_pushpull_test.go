package memberlist

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-metrics"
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
		m.exchanges.memory.mu.limit = 1 << 20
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
		require.Greater(t, m.exchanges.memory.inUse(), 1<<20)
		require.Less(t, m.exchanges.memory.inUse(), 1<<20+5*size)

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
				require.Contains(t, refusal, errNoRoom.Error())
				told++
			}
		}
		require.Greater(t, told, 10)
		time.Sleep(2 * m.config.TCPTimeout)
		synctest.Wait()
		require.Zero(t, m.exchanges.memory.inUse())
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
			node.exchanges.memory.mu.limit = 200 << 10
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
			require.Zero(t, node.exchanges.memory.inUse())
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
		release, ok := m.exchanges.deliveries.reserve(netip.Prefix{}, maxDeliveryMemory-10*(deliveryCost+4), 0)
		require.True(t, ok)
		require.ErrorIs(t, c.node("n2", still).SendReliable(m.LocalNode(), []byte("text")), ErrTimeout)
		for range 19 {
			near, far := net.Pipe()
			m.exchanges.take(near)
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
		require.Zero(t, m.exchanges.deliveries.inUse())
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
			m.exchanges.take(addressedConn{near, fmt.Sprintf("[2001:db8::%x]:7", i+1)})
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
			m.exchanges.take(addressedConn{near, from})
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
		require.InDelta(t, maxPushPulls, m.exchanges.answering.inUse(), 1)
		time.Sleep(2 * m.config.TCPTimeout)
		synctest.Wait()
		require.Zero(t, m.exchanges.answering.inUse())
		require.Empty(t, m.exchanges.answering.mu.bySource)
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
		r, kind, err := newWire(plainConfig()).openReply(conn)
		require.NoError(t, err)
		require.Equal(t, errorMsg, kind)
		var reply errorReply
		require.NoError(t, reply.decodeFrom(r))
		require.Contains(t, reply.Error.own(), want)
		require.NoError(t, conn.Close())
	}
}

// inboundStreams is how many streams are open that others opened.
func inboundStreams(m *Memberlist) int { return m.exchanges.inbound.inUse() }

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
			return m.engine.locked.core.antiEntropy.syncing
		}
		m.engine.step(func(c *core, _ instant) {
			c.antiEntropy.syncing = true
			c.fx.streams = append(c.fx.streams, streamTask{kind: streamVisit, node: c.memberOrRecent(borrow("p")).node})
		})
		synctest.Wait()
		requireLen(t, states(), 1)
		require.True(t, syncing())
		m.engine.step(func(c *core, _ instant) {
			c.fx.streams = append(c.fx.streams, streamTask{kind: streamSync, partners: []*Node{c.memberOrRecent(borrow("p")).node}})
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
			require.Equal(t, "mine", string(answer.user))
			require.Equal(t, []bool{join}, flags)
			states := map[string]NodeStateType{}
			for _, n := range answer.nodes {
				states[n.Name.own()] = n.State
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
		_, err := b.exchanges.syncNow(t.Context(), a.LocalNode())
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
