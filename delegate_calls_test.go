package memberlist

// This file tests how a node calls the application's delegates: reentrancy, and the order and
// concurrency of callbacks.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Reentrancy: calling the node's methods from its callbacks.

// fixtureDelegate implements every delegate interface, and reports each call to the fixture.
type fixtureDelegate struct{ s *callbackFixture }

func (d fixtureDelegate) NodeMeta(int) []byte { d.s.onCallback("NodeMeta"); return nil }

func (d fixtureDelegate) NotifyMsg(msg []byte) {
	d.s.onCallback("NotifyMsg " + string(msg))
}

func (d fixtureDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	d.s.onCallback("GetBroadcasts")
	return d.s.queue.GetBroadcasts(overhead, limit)
}

func (d fixtureDelegate) LocalState(join bool) []byte {
	if join {
		d.s.onCallback("LocalState of a join")
	} else {
		d.s.onCallback("LocalState")
	}
	return []byte("state")
}

func (d fixtureDelegate) MergeRemoteState(_ []byte, join bool) {
	if join {
		d.s.onCallback("MergeRemoteState of a join")
	} else {
		d.s.onCallback("MergeRemoteState")
	}
}

func (d fixtureDelegate) NotifyJoin(*Node) { d.s.onCallback("NotifyJoin") }

func (d fixtureDelegate) NotifyLeave(*Node) { d.s.onCallback("NotifyLeave") }

func (d fixtureDelegate) NotifyUpdate(*Node) { d.s.onCallback("NotifyUpdate") }

func (d fixtureDelegate) NotifyChange(Change) { d.s.onCallback("NotifyChange") }

func (d fixtureDelegate) NotifyConflict(_, _ *Node) { d.s.onCallback("NotifyConflict") }

func (d fixtureDelegate) NotifyMerge([]*Node) error { d.s.onCallback("NotifyMerge"); return nil }

func (d fixtureDelegate) NotifyAlive(*Node) error { d.s.onCallback("NotifyAlive"); return nil }

func (d fixtureDelegate) AckPayload() []byte { d.s.onCallback("AckPayload"); return nil }

func (d fixtureDelegate) DisableTcpPings(_ string) bool {
	d.s.onCallback("DisableTcpPingsForNode")
	return false
}

func (d fixtureDelegate) NotifyPingComplete(*Node, time.Duration, []byte) {
	d.s.onCallback("NotifyPingComplete")
}

func (d fixtureDelegate) SelectNodes(c []*NodeState) ([]*NodeState, *NodeState) {
	d.s.onCallback("SelectNodes")
	return c, nil
}

// hookedTransport is a custom transport that reports its writes and dials to the fixture.
type hookedTransport struct {
	*MockTransport
	s *callbackFixture
}

func (h *hookedTransport) WriteToAddress(b []byte, to Address) (time.Time, error) {
	h.s.onCallback("transport WriteToAddress")
	return h.MockTransport.WriteToAddress(b, to)
}

func (h *hookedTransport) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	h.s.onCallback("transport DialAddressTimeout")
	return h.MockTransport.DialAddressTimeout(to, timeout)
}

// newCallbackFixture starts a cluster of three members: the node under test, another real node and
// a fake peer.
func newCallbackFixture(t *testing.T, callback string, changes ...func(*callbackFixture, *Config)) *callbackFixture {
	s := &callbackFixture{testCluster: newTestCluster(t), callback: callback, returned: make(chan struct{})}
	d := fixtureDelegate{s}
	s.node = s.testCluster.addNode("node", func(cfg *Config) {
		cfg.Delegate, cfg.Events, cfg.Conflict, cfg.Merge, cfg.Ping = d, d, d, d, d
		cfg.DisableTcpPingsForNode = d.DisableTcpPings
		switch callback {
		case "NotifyAlive": // set only when needed: it changes the path that messages take
			cfg.Alive = d
		case "SelectNodes":
			cfg.NodeSelection = d
		case "transport WriteToAddress", "transport DialAddressTimeout":
			cfg.Transport = &hookedTransport{cfg.Transport.(*MockTransport), s}
		case "slog handler":
			cfg.StructuredLogger = slog.New(&slogRecorder{hook: func(slog.Record) { s.onCallback("slog handler") }})
		case "LocalState", "MergeRemoteState":
			cfg.PushPullInterval = time.Second
		}
		for _, change := range changes {
			change(s, cfg)
		}
	})
	s.queue.NumNodes, s.queue.RetransmitMult = func() int { return s.node.NumMembers() }, 1
	s.other = s.testCluster.addNode("other", func(cfg *Config) {
		cfg.Delegate = &hookDelegate{local: func(bool) []byte { return []byte("other state") }}
	})
	joinNode(t, s.other, s.node)
	s.peer = s.addFakePeer("p", nil)
	s.peer.ackPings(s.node)
	s.peer.announceTo(s.node)
	synctest.Wait()
	return s
}

// callbackTriggers maps the name of each callback to a function that causes the node to call it.
var callbackTriggers = map[string]func(s *callbackFixture){
	"NodeMeta":                   func(s *callbackFixture) { _ = s.node.UpdateNode(time.Second) },
	"NotifyMsg packet":           func(s *callbackFixture) { _ = s.other.SendBestEffort(s.node.LocalNode(), []byte("packet")) },
	"NotifyMsg stream":           func(s *callbackFixture) { _ = s.other.SendReliable(s.node.LocalNode(), []byte("stream")) },
	"GetBroadcasts":              func(*callbackFixture) {},         // at the next gossip round
	"LocalState":                 (*callbackFixture).removeFakePeer, // at the next push/pull
	"MergeRemoteState":           (*callbackFixture).removeFakePeer,
	"LocalState of a join":       func(s *callbackFixture) { joinIgnoringError(s.other, s.node) },
	"MergeRemoteState of a join": func(s *callbackFixture) { joinIgnoringError(s.other, s.node) },
	"NotifyMerge":                func(s *callbackFixture) { joinIgnoringError(s.other, s.node) },
	"NotifyJoin": func(s *callbackFixture) {
		q := s.addFakePeer("q", nil)
		q.send(s.node, q.alive(1).appendTo(nil))
	},
	"NotifyLeave": func(s *callbackFixture) {
		s.peer.send(s.node, (&dead{Incarnation: 1, Node: borrow("p"), From: borrow("p")}).appendTo(nil))
	},
	"NotifyUpdate": func(s *callbackFixture) {
		msg := s.peer.alive(2)
		msg.Meta = []byte("new")
		s.peer.send(s.node, msg.appendTo(nil))
	},
	"NotifyChange": func(s *callbackFixture) {
		s.peer.send(s.node, (&suspect{Incarnation: 1, Node: borrow("p"), From: borrow("other")}).appendTo(nil))
	},
	"NotifyConflict": func(s *callbackFixture) {
		msg := s.peer.alive(50)
		msg.Node = borrow("other")
		s.peer.send(s.node, msg.appendTo(nil))
	},
	"NotifyAlive":        func(s *callbackFixture) { s.peer.send(s.node, s.peer.alive(2).appendTo(nil)) },
	"AckPayload":         func(s *callbackFixture) { s.peer.send(s.node, (&ping{SeqNo: 1, Node: borrow("node")}).appendTo(nil)) },
	"NotifyPingComplete": func(*callbackFixture) {}, // at the next probe
	"SelectNodes": func(s *callbackFixture) {
		s.queue.QueueBroadcast(&plainBroadcast{msg: []byte("news")})
	},
	// the fake peer stops acking
	"DisableTcpPingsForNode": func(s *callbackFixture) { s.peer.setOnMessage(nil) },
	"Broadcast Finished": func(s *callbackFixture) {
		s.queue.QueueBroadcast(&finishHookBroadcast{
			plainBroadcast{msg: []byte("news")}, func() { s.onCallback("Broadcast Finished") },
		})
	},
	"slog handler": func(s *callbackFixture) {
		s.peer.send(s.node, (&ping{SeqNo: 1, Node: borrow("nobody")}).appendTo(nil))
	},
	"transport WriteToAddress":     func(*callbackFixture) {},
	"transport DialAddressTimeout": func(s *callbackFixture) { joinIgnoringError(s.node, s.other) },
}

// finishHookBroadcast is a broadcast whose Finished method calls a function.
type finishHookBroadcast struct {
	plainBroadcast
	done func()
}

func (f *finishHookBroadcast) Finished() { f.done() }

// Any exported method may be called from any callback: the call returns, and the node keeps
// working. In v0.7.0, most of these combinations deadlock.
func TestDelegateMayCallAnyMethod(t *testing.T) {
	t.Parallel()
	// The node keeps running after these methods, so a single callback can call them all.
	nonFinal := slices.Sorted(maps.Keys(methodCalls))
	final := []string{"Leave", "LeaveContext", "Close", "Shutdown"}
	nonFinal = slices.DeleteFunc(nonFinal, func(method string) bool { return slices.Contains(final, method) })
	for callback := range callbackTriggers {
		t.Run(callback, func(t *testing.T) {
			for _, called := range [][]string{nonFinal, final[:1], final[1:2], final[2:3], final[3:]} {
				t.Run(called[0], func(t *testing.T) {
					inBubble(t, func(t *testing.T) {
						s := newCallbackFixture(t, callback)
						s.action = func() {
							for _, method := range called {
								methodCalls[method](s)
							}
						}
						s.run(t, callbackTriggers[callback])
						s.check(t, called[0])
					})
				})
			}
		})
	}
}

// A callback that never returns blocks the call that it was made from, and the callers of other
// methods. Shutdown releases them all.
func TestShutdownReleasesCallersWhileCallbackHangs(t *testing.T) {
	t.Parallel()
	for callback := range callbackTriggers {
		if strings.HasPrefix(callback, "transport") {
			continue // packets are sent on the caller's goroutine
		}
		t.Run(callback, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newCallbackFixture(t, callback)
				release := make(chan struct{})
				defer s.calls.Wait()
				defer close(release)
				var hung atomic.Bool
				s.action = func() {
					s.armed.Store(true) // re-arm, so that all later calls hang too
					hung.Store(true)
					<-release
				}
				s.armed.Store(true)
				s.calls.Go(func() { callbackTriggers[callback](s) })
				waitUntil(t, 20*time.Second, "the callback", hung.Load)
				var mu sync.Mutex
				waiting := maps.Clone(methodCalls)
				delete(waiting, "Shutdown")
				for name, call := range maps.Clone(waiting) {
					s.calls.Go(func() {
						call(s)
						mu.Lock()
						defer mu.Unlock()
						delete(waiting, name)
					})
				}
				time.Sleep(time.Second)
				require.LessOrEqual(t, measureDuration(func() { require.NoError(t, s.node.Shutdown()) }), callbackGraceTimeout)
				time.Sleep(2 * callbackGraceTimeout)
				mu.Lock()
				stillBlocked := slices.Sorted(maps.Keys(waiting))
				mu.Unlock()
				require.Empty(t, stillBlocked)
			})
		})
	}
}

// The application may call a blocking method from every event callback, even if a thousand nodes
// join at the same time. This delays the events by one second in total, and does not delay anything
// else.
func TestEventsMayEachCallBlockingMethod(t *testing.T) {
	t.Parallel()
	// The cost of the state exchanges grows with the square of the number of nodes.
	numExchanges := numRuns(100, 1000)
	for method, numNodes := range map[string]int{
		"UpdateNode": 1000, "Forget": 1000, "Join": numExchanges, "Sync": numExchanges,
	} {
		t.Run(method, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := &callbackFixture{testCluster: newTestCluster(t)}
				s.other = s.testCluster.addNode("other", noCompression)
				var numEvents atomic.Int32
				node := s.testCluster.addNode("node", noCompression, func(cfg *Config) {
					cfg.Events = &eventRecorder{hook: func(kind string, n *Node) {
						if n.Name[0] != 'x' || kind != "join" {
							return
						}
						switch numEvents.Add(1); method {
						case "Forget":
							gone := "gone " + n.Name
							s.peer.send(s.node, (&dead{Incarnation: 1, Node: borrow(gone), From: borrow("p")}).appendTo(nil))
							_ = s.node.Forget(context.Background(), gone)
						default:
							methodCalls[method](s)
						}
					}}
				})
				s.node = node
				joinNode(t, s.other, node)
				s.peer = s.addFakePeer("p", nil)
				for i := range numNodes {
					msg := s.peer.alive(1)
					msg.Node = borrow(fmt.Sprint("x", i))
					s.peer.send(node, msg.appendTo(nil))
				}
				waitUntil(t, 3*callbackTimeout, "all events", func() bool { return int(numEvents.Load()) == numNodes })
				require.NoError(t, node.Shutdown())
			})
		})
	}
}

// If every event callback calls UpdateNode, the total delay of the events stays bounded even if
// each call has a timeout of less than a second, or if the transport is slow, as when a packet is
// always waiting for a dial.
func TestEventsMayEachCallUpdateNode(t *testing.T) {
	for name, tc := range map[string]struct{ limit, sending time.Duration }{
		"short timeout":  {limit: 300 * time.Millisecond},
		"slow transport": {limit: 5 * time.Second, sending: 400 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				c.grow(20)
				var m *Memberlist
				var numEvents atomic.Int32
				m = c.addNode("x", func(cfg *Config) {
					cfg.Transport = &slowTransport{cfg.Transport.(*MockTransport), tc.sending}
					cfg.Events = &eventRecorder{hook: func(kind string, n *Node) {
						if kind == "join" && n.Name != "x" {
							_ = m.UpdateNode(tc.limit)
							numEvents.Add(1)
						}
					}}
				})
				require.Less(t, measureDuration(func() {
					joinNode(t, m, c.nodes[0])
					waitUntil(t, time.Minute, "all events", func() bool { return numEvents.Load() == 20 })
				}), 2*callbackTimeout)
			})
		})
	}
}

// The reentrancy tests cover every method and callback only if their tables list them all.
func TestDelegateReentrancyTablesAreComplete(t *testing.T) {
	typ := reflect.TypeFor[*Memberlist]()
	for method := range typ.Methods() {
		require.Contains(t, methodCalls, method.Name)
	}
	requireLen(t, methodCalls, typ.NumMethod())
	for _, iface := range []reflect.Type{
		reflect.TypeFor[Delegate](), reflect.TypeFor[EventDelegate](), reflect.TypeFor[EventReasonDelegate](),
		reflect.TypeFor[AliveDelegate](), reflect.TypeFor[ConflictDelegate](), reflect.TypeFor[MergeDelegate](),
		reflect.TypeFor[PingDelegate](), reflect.TypeFor[NodeSelectionDelegate](),
	} {
		for method := range iface.Methods() {
			name := method.Name
			found := false
			for callback := range callbackTriggers {
				found = found || callback == name || strings.HasPrefix(callback, name+" ")
			}
			require.True(t, found, name)
		}
	}
}

// A callback that calls Join causes more callbacks, on both sides of the push/pull, before Join can
// return. These nested callbacks may also call any method.
func TestDelegateMayCallMethodsFromNestedCallbacks(t *testing.T) {
	t.Parallel()
	for _, outer := range []string{"NotifyJoin", "NotifyAlive", "NotifyMsg packet", "GetBroadcasts", "AckPayload"} {
		for _, inner := range []string{"LocalState", "NotifyMerge", "NotifyAlive", "MergeRemoteState"} {
			for _, called := range [][]string{{"Join", "UpdateNode", "Members", "Ping"}, {"Leave"}, {"Shutdown"}} {
				t.Run(outer+" "+inner+" "+called[0], func(t *testing.T) {
					inBubble(t, func(t *testing.T) { runNestedCallbacks(t, outer, inner, called) })
				})
			}
		}
	}
}

// runNestedCallbacks calls Join from the outer callback, and the named methods from the inner
// callback that this causes.
func runNestedCallbacks(t *testing.T, outer, inner string, methodNames []string) {
	var armed, called atomic.Bool
	s := newCallbackFixture(t, outer, func(s *callbackFixture, cfg *Config) {
		d := fixtureDelegate{s}
		nest := func(at string) {
			if at == inner && armed.CompareAndSwap(true, false) {
				for _, method := range methodNames {
					methodCalls[method](s)
				}
				called.Store(true)
			}
		}
		cfg.Merge = mergeFunc(func([]*Node) error { nest("NotifyMerge"); return nil })
		cfg.Delegate = &hookDelegate{
			msg: d.NotifyMsg, broadcasts: d.GetBroadcasts,
			local: func(bool) []byte { nest("LocalState"); return nil },
			merge: func([]byte, bool) { nest("MergeRemoteState") },
		}
		if outer == "NotifyAlive" || inner == "NotifyAlive" {
			cfg.Alive = aliveFunc(func(*Node) error {
				s.onCallback("NotifyAlive")
				nest("NotifyAlive")
				return nil
			})
		}
	})
	s.action = func() {
		armed.Store(true)
		joinIgnoringError(s.node, s.other)
	}
	s.run(t, callbackTriggers[outer])
	// Shutdown may still be waiting for the callback that called it.
	time.Sleep(callbackGraceTimeout)
	require.True(t, called.Load())
	s.check(t, methodNames[0])
}

// The methods of Memberlist may be called from any callback, including AttachMemberlist.
func TestDelegateMayCallMethodsDuringAttach(t *testing.T) {
	for name, call := range map[string]func(*Memberlist){
		"members": func(m *Memberlist) {
			require.Empty(t, m.Members())
			require.Zero(t, m.NumMembers())
			require.Nil(t, m.LocalNode())
		},
		"status": func(m *Memberlist) {
			m.Snapshot()
			m.GetHealthScore()
			m.Metrics()
			m.BroadcastLimit()
			m.KeyringStatus()
			require.False(t, m.Settled())
			m.StatusHandler(StatusOptions{}).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
		},
		"operations that need a running node": func(m *Memberlist) {
			to := newNode("n2", net.IPv4(127, 0, 0, 1), 1, nil, testVersions(), StateAlive)
			require.ErrorIs(t, m.Leave(time.Second), errNotRunning)
			_, err := m.Join([]string{"127.0.0.1:1"})
			require.ErrorIs(t, err, errNotRunning)
			require.ErrorIs(t, m.UpdateNode(time.Second), errNotRunning)
			require.ErrorIs(t, m.Sync(t.Context(), to), errNotRunning)
			require.ErrorIs(t, m.WaitSettled(t.Context(), SettleOptions{}), errNotRunning)
			require.ErrorIs(t, m.RotateKey(t.Context(), nil, 0), errNotRunning)
			require.ErrorIs(t, m.SendReliable(to, []byte("x")), errNotRunning)
			require.ErrorIs(t, m.SendBestEffort(to, []byte("x")), errNotRunning)
			_, err = m.Ping("n2", &net.UDPAddr{IP: to.Addr, Port: 1})
			require.ErrorIs(t, err, errNotRunning)
		},
		"shutdown": func(m *Memberlist) { _ = m.Shutdown() },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				cfg := newTestCluster(t).config("n1")
				cfg.Delegate = &attachHookDelegate{onAttach: func(m *Memberlist) error { call(m); return nil }}
				m, err := Create(cfg)
				if name == "shutdown" {
					require.ErrorIs(t, err, ErrShutdown)
					return
				}
				require.NoError(t, err)
				require.NoError(t, m.Shutdown())
			})
		})
	}
}

// The order and concurrency of callbacks on a running node.

// For packets, NotifyMsg is called serially on a single goroutine, which is not the one that
// delivers events. Each stream calls it on its own goroutine.
func TestDelegateNotifyMsgIsSerialOnlyForPackets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var packets, streams, maxPackets, maxStreams, numPacketsDelivered atomic.Int32
		enter := func(active, peak *atomic.Int32) {
			for n := active.Add(1); ; {
				if old := peak.Load(); n <= old || peak.CompareAndSwap(old, n) {
					break
				}
			}
			time.Sleep(50 * time.Millisecond)
			active.Add(-1)
		}
		hold := make(chan struct{})
		box := &hookDelegate{msg: func(msg []byte) {
			if string(msg) == "packet" {
				enter(&packets, &maxPackets)
				numPacketsDelivered.Add(1)
			} else {
				enter(&streams, &maxStreams)
			}
		}}
		m := c.addNode("n1", func(cfg *Config) {
			cfg.Delegate = box
			cfg.Events = &eventRecorder{hook: func(_ string, n *Node) {
				if n.Name == "p" {
					<-hold
				}
			}}
		})
		sender := c.addNode("n2")
		c.addFakePeer("p", nil).announceTo(m) // its join event blocks
		to := m.LocalNode()
		var work sync.WaitGroup
		for range 5 {
			work.Go(func() {
				require.NoError(t, sender.SendBestEffort(to, []byte("packet")))
				require.NoError(t, sender.SendReliable(to, []byte("stream")))
			})
		}
		work.Wait()
		// The messages are queued behind the blocked event, but they do not wait forever.
		time.Sleep(m.config.TCPTimeout + time.Second)
		require.EqualValues(t, 1, maxPackets.Load())
		require.EqualValues(t, 5, maxStreams.Load())
		require.EqualValues(t, 5, numPacketsDelivered.Load(), "the packets should not each wait for the event again")
		close(hold)
	})
}

// The AliveDelegate is called for every alive message, including stale messages and messages about
// the local node, one call at a time and before the state changes. A message that it rejects is
// logged and has no effect.
func TestAliveDelegateSeesPacketsAndPushPulls(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var mu sync.Mutex
		var seen []string
		var inside atomic.Int32
		lines := new(logBuffer)
		m := c.addNode("n1", func(cfg *Config) {
			cfg.LogOutput = lines
			cfg.Alive = aliveFunc(func(n *Node) error {
				require.EqualValues(t, 1, inside.Add(1))
				defer inside.Add(-1)
				time.Sleep(time.Millisecond)
				mu.Lock()
				defer mu.Unlock()
				seen = append(seen, n.Name)
				if string(n.Meta) == "bad" {
					return errors.New("not today")
				}
				return nil
			})
		})
		p := c.addFakePeer("p", nil)
		own := m.LocalNode()
		echo := alive{Incarnation: 1, Node: borrow("n1"), Addr: own.Addr, Port: own.Port, Vsn: []byte{1, 5, 2, 0, 0, 0}}
		for _, msg := range []*alive{p.alive(5), p.alive(5), p.alive(4), &echo} {
			p.send(m, msg.appendTo(nil))
		}
		time.Sleep(100 * time.Millisecond)
		mu.Lock()
		first := slices.Clone(seen)
		mu.Unlock()
		require.Equal(t, []string{"n1", "p", "p", "p", "n1"}, first, "Create should make the first call")

		// These messages compete with the push/pull for the delegate.
		for _, msg := range []*alive{p.alive(9), aliveOf("stranger", 1)} {
			msg.Meta = []byte("bad")
			p.send(m, msg.appendTo(nil))
		}
		other := c.addNode("n2")
		joinNode(t, other, m)
		time.Sleep(100 * time.Millisecond)
		mu.Lock()
		defer mu.Unlock()
		require.Contains(t, seen, "n2", "during the push/pull")
		require.EqualValues(t, 5, incarnationOf(m, "p"))
		require.Nil(t, statusOf(m, "stranger"))
		for _, name := range []string{"'p'", "'stranger'"} {
			requireLen(t, lines.containing("[WARN] memberlist: Ignoring alive message for "+name, "not today"), 1)
		}
	})
}

// NotifyConflict receives both the existing member and the node that claims its name.
func TestNameConflictReportsBothNodes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		type conflict struct{ existing, other *Node }
		conflicts := make(chan conflict, 10)
		lines := new(logBuffer)
		m := c.addNode("n1", func(cfg *Config) {
			cfg.LogOutput = lines
			cfg.Conflict = conflictFunc(func(existing, other *Node) { conflicts <- conflict{existing, other} })
		})
		b := c.addNode("n2")
		joinNode(t, b, m)
		p := c.addFakePeer("p", nil)
		p.ackPings(m)
		msg := p.alive(9)
		msg.Node, msg.Meta = borrow("n2"), []byte("mine")
		p.send(m, msg.appendTo(nil))
		got := <-conflicts
		synctest.Wait()
		require.Equal(t, "127.0.0.1:2", got.existing.Address())
		require.Equal(t, "127.0.0.1:3", got.other.Address())
		require.Equal(t, "n2", got.other.Name)
		require.Equal(t, "mine", string(got.other.Meta))
		require.Zero(t, got.other.PMax)
		require.NotEmpty(t,
			lines.containing("[ERR] memberlist: Conflicting address for n2. Mine: 127.0.0.1:2 Theirs: 127.0.0.1:3 Old state: 0"))
		require.Equal(t, "127.0.0.1:2", statusOf(m, "n2").Node.Address())
	})
}

// A Broadcaster may be set as the Delegate after Create. It is attached to its node at the next
// gossip round.
func TestBroadcasterMayBeSetAfterCreate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		cfg, received := c.config("n1"), new(inboxDelegate)
		m, b := c.start(cfg), new(Broadcaster)
		require.ErrorIs(t, b.Broadcast("key", []byte("news")), errNotAttached)
		cfg.Delegate = b
		joinNode(t, c.addNode("n2", func(cfg *Config) { cfg.Delegate = received }), m)
		time.Sleep(time.Second)
		require.NoError(t, b.Broadcast("key", []byte("news")))
		time.Sleep(time.Second)
		require.Contains(t, received.all(), "news")
	})
}

// A node without delegates works normally, and drops user messages and user state.
func TestDelegatesMayBeNil(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		a, b := c.addNode("n1"), c.addNode("n2", func(cfg *Config) {
			cfg.Delegate = &hookDelegate{local: func(bool) []byte { return []byte("state") }}
		})
		joinNode(t, b, a)
		require.NoError(t, b.SendBestEffort(a.LocalNode(), []byte("x")))
		require.NoError(t, b.SendReliable(a.LocalNode(), []byte("x")))
		p := c.addFakePeer("p", nil)
		p.announceTo(a)
		other := p.alive(2)
		other.Node = borrow("n2")
		p.send(a, other.appendTo(nil))
		time.Sleep(5 * time.Second)
		require.Contains(t, memberNames(a), "n2")
	})
}

// overlapDetector counts calls that overlap. It stands in for delegates that share data without a
// lock.
type overlapDetector struct{ running, found atomic.Int32 }

func (o *overlapDetector) call() {
	if o.running.Add(1) > 1 {
		o.found.Add(1)
	}
	time.Sleep(10 * time.Millisecond)
	o.running.Add(-1)
}

func (o *overlapDetector) NotifyJoin(*Node) { o.call() }

func (o *overlapDetector) NotifyLeave(*Node) { o.call() }

func (o *overlapDetector) NotifyUpdate(*Node) { o.call() }

func (o *overlapDetector) NotifyAlive(*Node) error { o.call(); return nil }

func TestAliveDelegateDoesNotOverlapEvents(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, calls := newTestCluster(t), new(overlapDetector)
		m := c.addNode("m", func(cfg *Config) { cfg.Alive, cfg.Events = calls, calls })
		for _, name := range []string{"a", "b", "c"} {
			c.addFakePeer(name, nil).announceTo(m)
		}
		time.Sleep(time.Second)
		require.Equal(t, 4, m.NumMembers())
		require.Zero(t, calls.found.Load())
	})
}

// An event that waits for NotifyAlive to release the gate does not use up the whole timeout of the
// call that caused it.
func TestDelegateGateWaitsAtMostHalfOfDeadline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		gate := callbackGate{held: make(chan struct{}, 1)}
		defer gate.acquire(t.Context())()
		ctx, cancel := context.WithTimeout(t.Context(), callbackTimeout/2)
		defer cancel()
		for range 1000 {
			gate.acquire(ctx)()
		}
		require.NoError(t, ctx.Err())
	})
}

func TestDelegateDisableTcpPingsCallsDoNotOverlap(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		calls := new(overlapDetector)
		m := newTestCluster(t).addNode("m", func(cfg *Config) {
			cfg.DisableTcpPingsForNode = func(string) bool {
				calls.call()
				return true
			}
		})
		var probes sync.WaitGroup
		for range 3 {
			probes.Go(func() { m.dispatcher.isFallbackPingDisabled("other") })
		}
		probes.Wait()
		require.Zero(t, calls.found.Load())
	})
}
