package memberlist

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMembersAreAliveOrSuspectInAFreshSlice(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", func(cfg *Config) { cfg.ProbeInterval, cfg.GossipInterval = 100*time.Hour, 0 })
		for _, name := range []string{"alive", "suspect", "dead", "left"} {
			c.puppet(name, nil).introduce(m)
		}
		p := c.puppet("teller", nil)
		p.send(m, (&suspect{Incarnation: 1, Node: borrow("suspect"), From: borrow("teller")}).appendTo(nil))
		p.send(m, (&dead{Incarnation: 1, Node: borrow("dead"), From: borrow("teller")}).appendTo(nil))
		p.send(m, (&dead{Incarnation: 1, Node: borrow("left"), From: borrow("left")}).appendTo(nil))
		synctest.Wait()

		require.Equal(t, []string{"alive", "n1", "suspect"}, memberNames(m))
		require.Equal(t, 3, m.NumMembers())
		first := m.Members()
		clear(first)
		require.NotContains(t, m.Members(), (*Node)(nil), "the slice is the caller's")

		// The state is maintained here, unlike in v0.7.0.
		for _, n := range m.Members() {
			want := StateAlive
			if n.Name == "suspect" {
				want = StateSuspect
			}
			require.Equal(t, want, n.State, n.Name)
		}
	})
}

func TestNotifyLeaveTellsDeadFromLeft(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		var states sync.Map
		events := &trace{hook: func(kind string, n *Node) { states.Store(kind+" "+n.Name, n.State) }}
		m := c.node("n1", func(cfg *Config) { cfg.Events = events })
		for _, name := range []string{"a", "b"} {
			c.puppet(name, nil).introduce(m)
		}
		p := c.puppet("teller", nil)
		p.send(m, (&dead{Incarnation: 1, Node: borrow("a"), From: borrow("teller")}).appendTo(nil))
		p.send(m, (&dead{Incarnation: 1, Node: borrow("b"), From: borrow("b")}).appendTo(nil))
		synctest.Wait()
		for event, want := range map[string]NodeStateType{
			"join a": StateAlive, "leave a": StateDead, "leave b": StateLeft,
		} {
			state, eventSeq := states.Load(event)
			require.True(t, eventSeq, event)
			require.Equal(t, want, state, event)
		}
	})
}

func TestAddressesOfNodes(t *testing.T) {
	n := &Node{Name: "n1", Addr: net.IP{10, 0, 0, 1}, Port: 7946}
	require.Equal(t, "10.0.0.1:7946", n.Address())
	require.Equal(t, Address{Addr: "10.0.0.1:7946", Name: "n1"}, n.FullAddress())
	require.Equal(t, "n1", n.String())
	n.Addr = net.ParseIP("fe80::1")
	require.Equal(t, "[fe80::1]:7946", n.Address()) // W73

	named, bare := Address{Addr: "10.0.0.1:1", Name: "n1"}, Address{Addr: "10.0.0.1:1"}
	require.Equal(t, "n1 (10.0.0.1:1)", named.String())
	require.Equal(t, "10.0.0.1:1", bare.String())
}

// The nodes that were handed out stay what they were, while all that can change a
// node does change it. The race detector sees whoever writes to one.
func TestNodesThatWereHandedOutAreNeverWritten(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		kept := newKeptNodes(t)
		meta := new(metaBox)
		m := c.node("n1", func(cfg *Config) {
			cfg.Events = &trace{hook: func(_ string, n *Node) { kept.add(n) }}
			cfg.Delegate = meta
		})
		changing := new(metaBox)
		other := c.node("n2", func(cfg *Config) { cfg.Delegate = changing })
		joinNode(t, other, m)
		p := c.puppet("p", nil)
		p.introduce(m)

		var work sync.WaitGroup
		for range 3 {
			work.Go(func() {
				for range 50 {
					for _, n := range append(m.Members(), m.LocalNode()) {
						kept.add(n)
					}
					for _, s := range m.Snapshot() {
						kept.add(&s.Node)
					}
					time.Sleep(7 * time.Millisecond)
				}
			})
		}
		work.Go(func() {
			for i := range 20 {
				meta.set(fmt.Sprint("own ", i))
				changing.set(fmt.Sprint("other ", i))
				_ = m.UpdateNode(10 * time.Millisecond)
				_ = other.UpdateNode(10 * time.Millisecond)
			}
		})
		work.Go(func() {
			for i := range uint32(30) {
				says := p.alive(2*i + 2)
				says.Meta = []byte(fmt.Sprint("puppet ", i))
				p.send(m, says.appendTo(nil))
				p.send(m, (&suspect{Incarnation: 2*i + 2, Node: borrow("p"), From: borrow("n2")}).appendTo(nil))
				p.send(m, (&suspect{Incarnation: incarnationOf(m, "n1"), Node: borrow("n1"), From: borrow("p")}).appendTo(nil))
				if i%5 == 0 {
					p.send(m, (&dead{Incarnation: 2*i + 2, Node: borrow("p"), From: borrow("n2")}).appendTo(nil))
				}
				time.Sleep(11 * time.Millisecond)
			}
		})
		work.Wait()
		_ = m.Leave(time.Second) // the puppet does not confirm
		kept.check()
	})
}

// keptNodes are nodes with copies of what they were when they came.
type keptNodes struct {
	t      *testing.T
	mu     sync.Mutex
	copies map[*Node]*Node
}

func newKeptNodes(t *testing.T) *keptNodes {
	return &keptNodes{t: t, copies: map[*Node]*Node{}}
}

func (k *keptNodes) add(n *Node) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.copies[n] == nil {
		k.copies[n] = copyOfNode(n)
	}
}

func (k *keptNodes) check() {
	k.t.Helper()
	k.mu.Lock()
	defer k.mu.Unlock()
	metas := map[string]bool{}
	for n, was := range k.copies {
		require.Equal(k.t, was, n)
		metas[string(n.Meta)] = true
	}
	require.Greater(k.t, len(metas), 20, "the nodes have hardly changed")
}

// Everybody restarts at once, at the old addresses and with all incarnations back
// at 1, while what was said about the previous lives is still around. There is no
// push/pull but that of Join, and Join sees only one node.
func TestRestartOfEverybodyEndsWithAllAlive(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		quiet := func(cfg *Config) { cfg.PushPullInterval, cfg.GossipToTheDeadTime = 0, time.Hour }
		first := c.grow(4, quiet)
		// High incarnations, and accusations that nobody refutes any more.
		p := c.puppet("accuser", nil)
		for _, m := range first {
			for _, about := range first {
				p.send(m, (&suspect{Incarnation: 7, Node: borrow(about.LocalNode().Name), From: borrow("accuser")}).appendTo(nil))
			}
		}
		within(t, 5*time.Second, "all have refuted", func() bool { return incarnationOf(first[0], "n3") > 7 })
		var again []*Memberlist
		for i, m := range first {
			ip, port, err := m.transport.FinalAdvertiseAddr("", 0)
			require.NoError(t, err)
			require.NoError(t, m.Shutdown())
			cfg := c.config(fmt.Sprintf("n%d", i+1))
			quiet(cfg)
			cfg.Transport = &movedTransport{MockTransport: cfg.Transport.(*MockTransport), ip: ip, port: port}
			again = append(again, c.start(cfg))
			// The old lives' deaths reach the new nodes, which do not yet know
			// whom they are about.
			for j := range first {
				name := fmt.Sprintf("n%d", j+1)
				p.send(again[i], (&dead{Incarnation: 9, Node: borrow(name), From: borrow("accuser")}).appendTo(nil))
			}
		}
		for _, m := range again[1:] {
			// The network finds the moved node by its name only.
			_, err := m.Join([]string{"n1/" + again[0].LocalNode().Address()})
			require.NoError(t, err)
		}
		within(t, 20*time.Second, "every node sees every other alive", func() bool {
			for _, m := range again {
				for i := range again {
					if !holdsFor(m, fmt.Sprintf("n%d", i+1), StateAlive) {
						return false
					}
				}
			}
			return true
		})
		time.Sleep(30 * time.Second)
		for _, m := range again {
			require.Equal(t, []string{"n1", "n2", "n3", "n4"}, memberNames(m), "it stays so")
		}
	})
}

// movedTransport advertises another address than its own. The network finds it by
// name.
type movedTransport struct {
	*MockTransport
	ip   net.IP
	port int
}

func (t *movedTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.ip, t.port, nil
}

// A node that restarted says that it is alive with incarnation 1 to somebody who
// holds a newer accusation. That one tells it, though nobody exchanges state.
func TestHolderOfANewerAccusationTellsTheAccused(t *testing.T) {
	for state, accusation := range map[NodeStateType]func(from string) []byte{
		StateDead: func(string) []byte {
			return (&dead{Incarnation: 9, Node: borrow("p"), From: borrow("x")}).appendTo(nil)
		},
		StateLeft: func(string) []byte {
			return (&dead{Incarnation: 9, Node: borrow("p"), From: borrow("p")}).appendTo(nil)
		},
		StateSuspect: func(string) []byte {
			return (&suspect{Incarnation: 9, Node: borrow("p"), From: borrow("x")}).appendTo(nil)
		},
	} {
		t.Run(state.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				m := c.node("n1", func(cfg *Config) { cfg.GossipInterval, cfg.ProbeInterval = 0, 100*time.Hour })
				p := c.puppet("p", nil)
				p.introduce(m)
				p.send(m, accusation("x"))
				within(t, time.Second, "accused", func() bool { return holdsFor(m, "p", state) })
				p.forget()
				p.send(m, p.alive(1).appendTo(nil))
				synctest.Wait()
				eventSeq := append(p.heard(deadMsg), p.heard(suspectMsg)...)
				requireLen(t, eventSeq, 1)
				var said suspect
				err := said.decode(eventSeq[0].body)
				require.NoError(t, err)
				require.Equal(t, uint32(9), said.Incarnation)
				require.Equal(t, borrow("p"), said.Node)
			})
		})
	}
}

// Sequence numbers cannot be guessed from those that were seen (W9). They
// count up from 1 in v0.7.0.
func TestSequenceNumbersAreUnpredictable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", func(cfg *Config) { cfg.ProbeInterval, cfg.ProbeTimeout = 100*time.Millisecond, 50*time.Millisecond })
		p := c.puppet("p", nil)
		p.answerPings(m)
		p.introduce(m)
		time.Sleep(5 * time.Second)
		seen := map[uint32]bool{}
		var last uint32
		near := 0
		for _, h := range p.heard(pingMsg) {
			var in ping
			err := in.decode(h.body)
			require.NoError(t, err)
			require.False(t, seen[in.SeqNo], "%d came twice", in.SeqNo)
			if in.SeqNo-last+1000 < 2000 {
				near++
			}
			seen[in.SeqNo], last = true, in.SeqNo
		}
		require.Greater(t, len(seen), 30)
		require.LessOrEqual(t, near, 1, "numbers follow each other closely")
	})
}

// An ack counts for a ping that is pending, and once; so does a nack, and
// others are ignored silently (W77).
func TestAckCountsOnlyForAPendingPingAndOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		var completed atomic.Int32
		lines := new(logLines)
		m := c.node("n1", func(cfg *Config) {
			cfg.LogOutput = lines
			cfg.Ping = &pingHooks{complete: func(*Node, time.Duration, []byte) { completed.Add(1) }}
		})
		p := c.puppet("p", nil)
		rounds := 0
		p.react(func(h heard) {
			var in ping
			if h.kind != pingMsg {
				return
			}
			if err := in.decode(h.body); err != nil {
				return
			}
			rounds++
			for _, seq := range []uint32{0, 1, in.SeqNo - 1, in.SeqNo + 1, in.SeqNo, in.SeqNo, in.SeqNo} {
				p.send(m, (&ack{SeqNo: seq}).appendTo(nil))
				p.send(m, (&nack{SeqNo: seq}).appendTo(nil))
			}
		})
		p.introduce(m)
		time.Sleep(5 * time.Second)
		synctest.Wait()
		require.Greater(t, rounds, 3)
		require.EqualValues(t, rounds, completed.Load())
		require.Equal(t, StateAlive, statusOf(m, "p").Node.State)
		require.Empty(t, lines.with("[WARN]"))
		require.Empty(t, lines.with("[ERR]"))
	})
}

// bubbleGoroutines are the stacks of the goroutines of this package in the
// caller's bubble, except the caller.
func bubbleGoroutines() []string {
	stacks := allStacks()
	own, _, _ := strings.Cut(stacks, "\n")
	_, bubble, _ := strings.Cut(own, "synctest bubble ")
	bubble = "synctest bubble " + strings.TrimRight(bubble, "]:")
	var found []string
	for _, stack := range packageGoroutines(stacks) {
		head, _, _ := strings.Cut(stack, "\n")
		if strings.Contains(stack, "internal/synctest.Run(") {
			continue // the goroutine outside that waits for the bubble's end
		}
		if strings.Contains(head, bubble+"]") || strings.Contains(head, bubble+",") {
			found = append(found, stack)
		}
	}
	return found
}

// Whatever is switched on, Shutdown leaves nothing behind.
func TestNothingRunsAfterShutdown(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"everything": func(*Config) {},
		"only push/pull": func(cfg *Config) {
			cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, time.Second
		},
		"only probes": func(cfg *Config) { cfg.GossipInterval, cfg.PushPullInterval = 0, 0 },
		"only gossip": func(cfg *Config) { cfg.ProbeInterval, cfg.PushPullInterval = 0, 0 },
		"nothing":     func(cfg *Config) { cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 0 },
		"all delegates": func(cfg *Config) {
			cfg.Delegate, cfg.Events, cfg.Ping = new(metaBox), new(changeTrace), new(pingHooks)
			cfg.Alive = aliveFunc(func(*Node) error { return nil })
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				require.Empty(t, bubbleGoroutines())
				c := newMesh(t)
				a, b := c.node("n1", change), c.node("n2", change)
				joinNode(t, a, b)
				time.Sleep(5 * time.Second)
				require.NotEmpty(t, bubbleGoroutines())
				took := duration(func() {
					require.NoError(t, a.Shutdown())
					require.NoError(t, b.Shutdown())
				})
				synctest.Wait()
				require.Empty(t, bubbleGoroutines())
				require.Zero(t, took, "it had to wait for somebody")
			})
		})
	}
}

// Shutdown releases whoever waits in one of the node's methods, and is idempotent
// and safe for concurrent use.
func TestShutdownReleasesThoseWhoWait(t *testing.T) {
	for name, call := range map[string]func(m *Memberlist, n *Node) error{
		"Join":         func(m *Memberlist, n *Node) error { _, err := m.Join([]string{n.Address()}); return err },
		"SendReliable": func(m *Memberlist, n *Node) error { return m.SendReliable(n, []byte("x")) },
		"UpdateNode":   func(m *Memberlist, _ *Node) error { return m.UpdateNode(0) },
		"Leave":        func(m *Memberlist, _ *Node) error { return m.Leave(0) },
		"Ping": func(m *Memberlist, n *Node) error {
			_, err := m.Ping(n.Name, &net.UDPAddr{IP: n.Addr, Port: int(n.Port)})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				m := c.node("n1", func(cfg *Config) { cfg.GossipInterval, cfg.ProbeInterval = 0, 0 })
				deaf := c.puppet("deaf", nil)
				deaf.introduce(m)
				result := make(chan error, 1)
				go func() { result <- call(m, statusNode(m, "deaf")) }()
				time.Sleep(10 * time.Millisecond)
				require.Empty(t, result)
				took := duration(func() {
					var work sync.WaitGroup
					for range 3 {
						work.Go(func() { require.NoError(t, m.Shutdown()) })
					}
					work.Wait()
					require.ErrorIs(t, <-result, ErrShutdown)
				})
				require.Less(t, took, 100*time.Millisecond)
			})
		})
	}
}

// A callback that hangs does not hang Shutdown.
func TestShutdownDoesNotWaitForCallbacks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		hold := make(chan struct{})
		entered := make(chan struct{})
		m := c.node("n1", func(cfg *Config) {
			cfg.Delegate = &hooks{msg: func([]byte) { close(entered); <-hold }}
		})
		p := c.puppet("p", nil)
		p.send(m, []byte{byte(userMsg), 'x'})
		<-entered
		require.Equal(t, callbackGrace, duration(func() { require.NoError(t, m.Shutdown()) }))
		close(hold)
		synctest.Wait()
		require.Empty(t, bubbleGoroutinesOf("*Memberlist"))
	})
}

// contextCalls are the calls that take a context. The other node answers none of them.
var contextCalls = map[string]func(ctx context.Context, m *Memberlist, deaf *Node) error{
	"JoinContext": func(ctx context.Context, m *Memberlist, deaf *Node) error {
		_, err := m.JoinContext(ctx, []string{deaf.Address()})
		return err
	},
	"LeaveContext":      func(ctx context.Context, m *Memberlist, _ *Node) error { return m.LeaveContext(ctx) },
	"UpdateNodeContext": func(ctx context.Context, m *Memberlist, _ *Node) error { return m.UpdateNodeContext(ctx) },
	"PingContext": func(ctx context.Context, m *Memberlist, deaf *Node) error {
		_, err := m.PingContext(ctx, deaf.Name, udpAddr(deaf))
		return err
	},
	"SendReliableContext": func(ctx context.Context, m *Memberlist, deaf *Node) error {
		return m.SendReliableContext(ctx, deaf, []byte("x"))
	},
	"Sync": func(ctx context.Context, m *Memberlist, deaf *Node) error { return m.Sync(ctx, deaf) },
	"RotateKey": func(ctx context.Context, m *Memberlist, _ *Node) error {
		return m.RotateKey(ctx, []byte("fedcba9876543210"), time.Hour)
	},
	"WaitSettled": func(ctx context.Context, m *Memberlist, _ *Node) error {
		return m.WaitSettled(ctx, SettleOptions{MinMembers: 9})
	},
	"Peek": func(ctx context.Context, _ *Memberlist, deaf *Node) error {
		conn, other := net.Pipe()
		defer other.Close()
		_, err := Peek(ctx, deaf.Address(), PeekOptions{Dial: func(context.Context, string) (net.Conn, error) { return conn, nil }})
		return err
	},
}

// A call whose context runs out of time is an ErrTimeout, and one that was cancelled is none.
func TestTimeoutsAndCancelledCallsAreToldApart(t *testing.T) {
	const limit = 100 * time.Millisecond
	for name, call := range contextCalls {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				m := c.node("n1", func(cfg *Config) {
					cfg.GossipInterval, cfg.ProbeInterval, cfg.ProbeTimeout = 0, 0, time.Hour
					cfg.SecretKey, cfg.GossipVerifyIncoming = []byte("0123456789abcdef"), false
				})
				deaf := c.puppet("deaf", nil)
				deaf.introduce(m)
				node := statusNode(m, "deaf")
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(limit, cancel)
				err := call(ctx, m, node)
				require.ErrorIs(t, err, context.Canceled)
				require.NotErrorIs(t, err, ErrTimeout)

				if name == "LeaveContext" { // a second call returns nil
					m = c.node("n2", func(cfg *Config) { cfg.GossipInterval, cfg.ProbeInterval = 0, 0 })
					deaf.introduce(m)
				}
				ctx, cancel = context.WithTimeout(t.Context(), limit)
				defer cancel()
				err = call(ctx, m, node)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.ErrorIs(t, err, ErrTimeout)
			})
		})
	}
}

// The goroutines of a transport call the program as well. Shutdown does not wait for them either,
// nor until somebody takes what the transport still wants to deliver.
func TestShutdownDoesNotWaitForCallbacksOfTheTransport(t *testing.T) {
	t.Parallel() // waits in real time
	for name, transport := range map[string]func(*testing.T) Transport{
		"UDP": func(t *testing.T) Transport { return nil },
		"TLS": func(t *testing.T) Transport {
			ca := newTestCA(t)
			return ca.tlsTransport(func(c *TLSTransportConfig) { c.TLS = ca.config("n1", loopbackName) })
		},
		"of a program": func(t *testing.T) Transport {
			udp, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}})
			require.NoError(t, err)
			return &deliveringTransport{Transport: udp, packets: make(chan *Packet)}
		},
	} {
		t.Run(name, func(t *testing.T) {
			hold, entered := make(chan struct{}), make(chan struct{}, 1)
			cfg := loopback("n1")
			cfg.Transport = transport(t)
			cfg.Ping = &pingHooks{payload: func() []byte {
				select {
				case entered <- struct{}{}:
				default:
				}
				<-hold
				return nil
			}}
			m := createOnLoopback(t, cfg)
			release := sync.OnceFunc(func() { close(hold) })
			t.Cleanup(release)
			require.Eventually(t, func() bool { // packets may be lost
				_, err := m.transport.WriteTo((&ping{SeqNo: 1}).appendTo(nil), m.LocalNode().Address())
				return err == nil && len(entered) > 0
			}, waitLimit, 10*time.Millisecond, "no ping arrives")
			ended := make(chan struct{})
			go func() { _ = m.Shutdown(); close(ended) }()
			select {
			case <-ended:
			case <-time.After(waitLimit):
				t.Error("Shutdown hangs")
			}
			release()
			<-ended
		})
	}
}

// deliveringTransport delivers a last packet when it is shut down, and waits until it is taken.
type deliveringTransport struct {
	Transport
	packets chan *Packet
	once    sync.Once
}

func (d *deliveringTransport) PacketCh() <-chan *Packet {
	d.once.Do(func() {
		go func() {
			d.packets <- <-d.Transport.PacketCh()
		}()
	})
	return d.packets
}

func (d *deliveringTransport) Shutdown() error {
	d.packets <- &Packet{Buf: []byte{byte(userMsg), 'x'}, From: &MockAddress{addr: "127.0.0.1:1"}, Timestamp: time.Now()}
	return d.Transport.Shutdown()
}

// bubbleGoroutinesOf are those that are inside a method of a type.
func bubbleGoroutinesOf(receiver string) []string {
	return slices.DeleteFunc(bubbleGoroutines(), func(stack string) bool {
		return !strings.Contains(stack, "memberlist.("+receiver+")")
	})
}

func statusNode(m *Memberlist, name string) *Node {
	s := statusOf(m, name)
	return &s.Node
}

// The phrases that existing tooling watches for, at their levels.
func TestPhrasesInTheLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		m := c.node("n1", func(cfg *Config) { cfg.LogOutput, cfg.DeadNodeReclaimTime = lines, time.Second })
		self := m.LocalNode()
		p := c.puppet("p", nil)
		p.introduce(m)
		own := incarnationOf(m, "n1")
		p.send(m, (&suspect{Incarnation: own, Node: borrow("n1"), From: borrow("p")}).appendTo(nil))
		p.send(m, (&dead{Incarnation: own + 1, Node: borrow("n1"), From: borrow("p")}).appendTo(nil))
		p.send(m, (&alive{
			Incarnation: own + 2, Node: borrow("n1"), Addr: self.Addr, Port: self.Port, Meta: []byte("?"), Vsn: []byte{1, 5, 2, 0, 0, 0},
		}).appendTo(nil))
		joinNode(t, c.node("n2", func(cfg *Config) { cfg.ProbeInterval = 100 * time.Hour }), m)
		within(t, 2*time.Minute, "the silent puppet is dead", func() bool { return holdsFor(m, "p", StateDead) })
		time.Sleep(2 * time.Second)
		moved := p.alive(9)
		moved.Port = 4711
		p.send(m, moved.appendTo(nil))
		time.Sleep(5 * time.Second)
		for _, want := range []string{
			"[WARN] memberlist: Refuting a suspect message (from: p)",
			"[WARN] memberlist: Refuting a dead message (from: p)",
			"[WARN] memberlist: Refuting an alive message for 'n1' ",
			"[INFO] memberlist: Suspect p has failed, no acks received",
			"[INFO] memberlist: Marking p as failed, suspect timeout reached (",
			"[INFO] memberlist: Updating address for left or failed node p from 127.0.0.1:2 to 127.0.0.1:4711",
			"[DEBUG] memberlist: Stream connection from=127.0.0.1:",
		} {
			require.NotEmpty(t, lines.with(want), "%s in\n%s", want, strings.Join(lines.with(""), "\n"))
		}
		for _, line := range lines.with("") {
			require.Regexp(t, `^\[(DEBUG|INFO|WARN|ERR)\] memberlist: \S`, line)
		}
	})
}

// A StructuredLogger gets the same as records, with attributes that can be tested:
// also the kinds of errors that no caller sees.
func TestStructuredLogOfARunningNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		records := new(recordTrace)
		m := c.node("n1", func(cfg *Config) {
			cfg.LogOutput, cfg.StructuredLogger = nil, slog.New(records)
			cfg.Label, cfg.SecretKey = "blue", bytes.Repeat([]byte{1}, 16)
		})
		stranger := c.puppet("stranger", nil)
		stranger.send(m, []byte{byte(userMsg), 'x'})
		same := *m.config
		unsealed := same
		unsealed.GossipVerifyOutgoing, unsealed.EnableCompression = false, false
		c.puppet("unsealed", &unsealed).send(m, append([]byte{boxPlain}, make([]byte, 100)...))
		silent := c.puppet("silent", &same)
		silent.introduce(m)
		within(t, 2*time.Minute, "silence is death", func() bool { return holdsFor(m, "silent", StateDead) })
		_, err := m.Join([]string{"127.0.0.1:99"})
		require.Error(t, err)

		level, attrs := records.find("discarding packet with unacceptable label")
		require.Equal(t, slog.LevelError, level)
		require.Equal(t, "127.0.0.1:2", attrs["addr"])
		require.ErrorIs(t, attrs["err"].(error), ErrLabelMismatch)
		level, attrs = records.find(ErrDecrypt.Error())
		require.Equal(t, slog.LevelError, level)
		require.Equal(t, "127.0.0.1:3", attrs["addr"])
		require.ErrorIs(t, attrs["err"].(error), ErrDecrypt)
		level, attrs = records.find("Declaring a suspect failed")
		require.Equal(t, slog.LevelInfo, level)
		require.Equal(t, map[string]any{"node": "silent", "addr": "127.0.0.1:4", "incarnation": uint64(1), "confirmations": int64(0)}, attrs)
		level, attrs = records.find("Failed to join")
		require.Equal(t, slog.LevelDebug, level)
		require.Equal(t, "127.0.0.1:99", attrs["addr"])
		require.ErrorContains(t, attrs["err"].(error), "no route to")
	})
}

// A failure that depends on the random numbers of the nodes can be played again.
func TestSameSeedChoosesTheSameMoments(t *testing.T) {
	t.Parallel()
	noticed := func(seed uint64) (after time.Duration) {
		bubble(t, func(t *testing.T) {
			c := newMesh(t)
			c.seed = seed
			m, p := c.node("m"), c.puppet("p", nil)
			p.introduce(m)
			start := time.Now()
			within(t, time.Minute, "p is asked", func() bool { return len(p.heard(pingMsg)) > 0 })
			after = p.heard(pingMsg)[0].at.Sub(start)
		})
		return after
	}
	require.Equal(t, noticed(1), noticed(1))
	require.NotEqual(t, noticed(1), noticed(2))
}
