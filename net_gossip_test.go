package memberlist

import (
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// gossiping is a program that broadcasts texts: with a queue, or without one by what next returns.
type gossiping struct {
	hooks
	queue  *TransmitLimitedQueue
	next   func(own []string, limit int) (msgs [][]byte, rest []string)
	relays bool

	mu    sync.Mutex
	own   []string
	heard map[string]time.Time
	count int
}

func (g *gossiping) say(text string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.own = append(g.own, text)
	if g.queue != nil {
		g.queue.QueueBroadcast(&uniqueBroadcast{plainBroadcast{msg: []byte(text)}})
	}
}

// NotifyMsg takes a text for a new one if it was not heard in the last two seconds.
func (g *gossiping) NotifyMsg(msg []byte) {
	g.mu.Lock()
	text, now := string(msg), time.Now()
	isNew := now.Sub(g.heard[text]) > 2*time.Second
	g.heard[text] = now
	if isNew {
		g.count++
	}
	g.mu.Unlock()
	if isNew && g.relays {
		g.say(text)
	}
}

func (g *gossiping) GetBroadcasts(overhead, limit int) (msgs [][]byte) {
	if g.queue != nil {
		return g.queue.GetBroadcasts(overhead, limit)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	msgs, g.own = g.next(g.own, limit-overhead)
	return msgs
}

func (g *gossiping) hears() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.count
}

// growGossiping makes a cluster whose nodes run the program.
func growGossiping(c *mesh, n int, program func() *gossiping, changes ...func(*Config)) (nodes []*Memberlist, programs []*gossiping) {
	return c.grow(n, append(changes, func(cfg *Config) {
		g := program()
		g.heard = make(map[string]time.Time)
		cfg.Delegate, programs = g, append(programs, g)
	})...), programs
}

func withQueue(n int) *gossiping { return &gossiping{queue: newTestQueue(n, 4)} }

// oneByOne returns each text for one node.
func oneByOne(own []string, limit int) (msgs [][]byte, rest []string) {
	if len(own) == 0 || len(own[0]) > limit {
		return nil, own
	}
	return [][]byte{[]byte(own[0])}, own[1:]
}

// Each member hears its share of what a node broadcasts, whatever the program is like: whether others pass it on, whether
// it says the same again, and whether it has a queue. With hashicorp/memberlist the member that hears least hears more
// than twice as much as is asked for here, in the mean.
func TestEachMemberHearsItsShareOfBroadcasts(t *testing.T) {
	const texts = 60
	for name, program := range map[string]struct {
		make  func(n int) *gossiping
		equal bool
		share func(n int) float64
	}{
		"nobody passes on": {make: withQueue, share: func(n int) float64 {
			return 1 - math.Pow(1-1/float64(n-1), float64(retransmitLimit(4, n)))
		}},
		"all pass on": {
			make:  func(n int) *gossiping { return &gossiping{queue: newTestQueue(n, 4), relays: true} },
			share: func(int) float64 { return 1 },
		},
		"equal texts": {
			make:  func(n int) *gossiping { return &gossiping{queue: newTestQueue(n, 4), relays: true} },
			equal: true, share: func(int) float64 { return 1 },
		},
		"each text once, which others pass on": {
			make:  func(int) *gossiping { return &gossiping{next: oneByOne, relays: true} },
			share: func(n int) float64 { return 1.5 / float64(n) },
		},
		"long texts once": {
			make: func(int) *gossiping {
				return &gossiping{relays: true, next: func(own []string, _ int) ([][]byte, []string) { return oneByOne(own, math.MaxInt) }}
			},
			share: func(n int) float64 { return 1.5 / float64(n) },
		},
		"the newest text, for ever": {
			make: func(int) *gossiping {
				return &gossiping{next: func(own []string, limit int) ([][]byte, []string) {
					msgs, _ := oneByOne(own[max(0, len(own)-1):], limit)
					return msgs, own
				}}
			},
			share: func(n int) float64 { return 1 - math.Pow(1-1/float64(n-1), 12) },
		},
	} {
		for _, n := range []int{3, 8, 30} {
			if n == 30 && program.share(n) == 1 {
				n = 13 // enough, and quicker
			}
			t.Run(fmt.Sprintf("%s/%d nodes", name, n), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					c := newMesh(t)
					_, programs := growGossiping(c, n, func() *gossiping { return program.make(n) }, noExchanges)
					for i := range texts {
						text := fmt.Sprint("text ", i)
						if program.equal {
							text = "text"
						}
						if strings.HasPrefix(name, "long") {
							text += strings.Repeat(" ", 3000)
						}
						programs[0].say(text)
						time.Sleep(time.Second)
						if program.equal {
							time.Sleep(4 * time.Second)
						}
					}
					time.Sleep(5 * time.Second)
					var heard []int
					for _, p := range programs[1:] {
						heard = append(heard, p.hears())
					}
					require.GreaterOrEqual(t, slices.Min(heard), int(program.share(n)*texts/3), "%v", heard)
				})
			})
		}
	}
}

// A Delegate without a queue can fill any room. It is asked once for each packet, for what fits into that.
// The first messages may come from a queue.
func TestDelegateWithoutAQueueIsAskedForOnePacket(t *testing.T) {
	text := func(i, size int) []byte { return fmt.Appendf(nil, "%0*d", size, i) }
	for name, fill := range map[string]func(call, room int) [][]byte{
		"new texts": func(call, room int) (msgs [][]byte) {
			for i := range room / 103 {
				msgs = append(msgs, text(1000*call+i, 100))
			}
			return msgs
		},
		"the same texts": func(_, room int) (msgs [][]byte) {
			for i := range room / 103 {
				msgs = append(msgs, text(i, 100))
			}
			return msgs
		},
		"the same texts in turn": func(call, room int) (msgs [][]byte) {
			for i := range room / 103 {
				msgs = append(msgs, text((call*7+i)%50, 100))
			}
			return msgs
		},
		"one as long as the room": func(call, room int) [][]byte { return [][]byte{text(call, room-userOverhead)} },
		"a few":                   func(int, int) [][]byte { return [][]byte{text(1, 10), text(2, 10)} },
		"none":                    func(int, int) [][]byte { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				queue := newTestQueue(4, 4)
				var mu sync.Mutex
				calls, most := 0, 0
				nodes := c.grow(4, func(cfg *Config) {
					if cfg.Name == "n1" {
						cfg.Delegate = &hooks{broadcasts: func(overhead, limit int) [][]byte {
							mu.Lock()
							defer mu.Unlock()
							calls++
							if most = max(most, limit); queue.NumQueued() > 0 {
								return append(queue.GetBroadcasts(overhead, limit), fill(calls, limit/2)...)
							}
							return fill(calls, limit)
						}}
					}
				})
				if name != "none" {
					queue.QueueBroadcast(&uniqueBroadcast{plainBroadcast{msg: []byte("queued")}})
				}
				time.Sleep(time.Second)
				mu.Lock()
				calls, most = 0, 0
				mu.Unlock()
				time.Sleep(20 * time.Second)
				mu.Lock()
				defer mu.Unlock()
				require.LessOrEqual(t, most, nodes[0].outbound.wire.gossipSpace())
				if name == "none" {
					require.InDelta(t, 100, calls, 10, "once a round")
				} else {
					require.InDelta(t, 340, calls, 30, "three times a round, and twice for each probe")
				}
			})
		})
	}
}

// A new member hears what is said as soon as all list it.
func TestNewMemberHearsBroadcastsAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const n = 60
		c := newMesh(t)
		relaying := func() *gossiping { return &gossiping{queue: newTestQueue(n, 6), relays: true} }
		_, programs := growGossiping(c, n, relaying, noExchanges)
		for i := range 10 {
			g := relaying()
			g.heard = make(map[string]time.Time)
			joinNode(t, c.node(fmt.Sprint("new", i), noExchanges, func(cfg *Config) { cfg.Delegate = g }), c.nodes[0])
			within(t, 10*time.Second, "all list it", func() bool {
				return !slices.ContainsFunc(c.nodes, func(m *Memberlist) bool { return m.NumMembers() < len(c.nodes) })
			})
			programs[i].say(fmt.Sprint("text ", i))
			within(t, 5*time.Second, "it hears", func() bool { return g.hears() > 0 })
			time.Sleep(3 * time.Second)
		}
	})
}

// Pings carry broadcasts if gossip is not more frequent.
func TestBroadcastsDoNotWaitForRareGossip(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		_, programs := growGossiping(c, 4, func() *gossiping { return &gossiping{queue: newTestQueue(4, 4), relays: true} },
			noExchanges, func(cfg *Config) { cfg.GossipInterval = time.Hour })
		programs[0].say("text")
		within(t, 10*time.Second, "all hear it", func() bool {
			return programs[1].hears()+programs[2].hears()+programs[3].hears() == 3
		})
	})
}

// With a GossipBurst of 1, a queue that is kept full gets as many packets as from hashicorp/memberlist: 17 a second.
func TestGossipBurstOfOneLimitsAQueueThatIsKeptFull(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var taken atomic.Int64
		newMesh(t).grow(4, func(cfg *Config) {
			queue := newTestQueue(4, 4)
			cfg.GossipBurst = 1
			cfg.Delegate = &hooks{broadcasts: func(overhead, limit int) [][]byte {
				for queue.NumQueued() < 20 {
					queue.QueueBroadcast(&uniqueBroadcast{plainBroadcast{msg: make([]byte, 1000)}})
				}
				msgs := queue.GetBroadcasts(overhead, limit)
				taken.Add(int64(len(msgs)))
				return msgs
			}}
		})
		time.Sleep(10 * time.Second)
		taken.Store(0)
		time.Sleep(20 * time.Second)
		require.InDelta(t, 17, float64(taken.Load())/80, 1)
	})
}

// A node that has left may ask many times for a confirmation. The answers use up no copies of a broadcast.
func TestNodeThatHasLeftGetsNoBroadcastsWithAnswers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes, programs := growGossiping(newMesh(t), 2, func() *gossiping { return withQueue(2) }, func(cfg *Config) { cfg.GossipNodes = 0 })
		time.Sleep(5 * time.Second)
		require.NoError(t, nodes[1].Leave(time.Second))
		programs[0].say("text")
		for range 10 {
			_, err := nodes[1].Ping("n1", &net.UDPAddr{IP: nodes[0].LocalNode().Addr, Port: int(nodes[0].LocalNode().Port)})
			require.NoError(t, err)
		}
		require.Equal(t, 1, programs[0].queue.NumQueued())
	})
}

// Each member hears a part of a burst that nobody passes on, also if the queue makes fewer copies than the node does of its news.
func TestBurstIsSpreadByTheCopiesOfItsQueue(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, programs := growGossiping(newMesh(t), 8, func() *gossiping { return withQueue(8) }, noExchanges, func(cfg *Config) { cfg.RetransmitMult = 10 })
		programs[0].say("first") // now the node knows that there is a queue
		time.Sleep(5 * time.Second)
		for i := range 300 {
			programs[0].say(fmt.Sprintf("%030d", i))
		}
		time.Sleep(5 * time.Second)
		for _, p := range programs[1:] {
			require.Greater(t, p.hears(), 20)
		}
	})
}

// A burst that GetBroadcasts returns late does not go into the packet of a ping.
func TestLateBurstKeepsToTheSizeOfPackets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		queue := newTestQueue(2, 4)
		var slow atomic.Bool
		var longest atomic.Uint64
		newMesh(t).grow(2, func(cfg *Config) {
			cfg.GossipInterval, cfg.EnableCompression = 3*time.Second, false
			if cfg.Name != "n1" {
				return
			}
			cfg.Transport = measuring{cfg.Transport.(*MockTransport), &longest}
			cfg.Delegate = &hooks{broadcasts: func(overhead, limit int) [][]byte {
				if limit > 2*cfg.UDPBufferSize && slow.Swap(false) {
					time.Sleep(patience + patience/10)
				}
				return queue.GetBroadcasts(overhead, limit)
			}}
		})
		for range 3 {
			for i := range 300 {
				queue.QueueBroadcast(&uniqueBroadcast{plainBroadcast{msg: fmt.Appendf(nil, "%0100d", i)}})
			}
			slow.Store(true)
			time.Sleep(time.Minute)
		}
		require.InDelta(t, 1300, longest.Load(), 100)
	})
}

// measuring notes the length of the longest packet.
type measuring struct {
	*MockTransport
	longest *atomic.Uint64
}

func (m measuring) WriteToAddress(b []byte, to Address) (time.Time, error) {
	storeMax(m.longest, uint64(len(b)))
	return m.MockTransport.WriteToAddress(b, to)
}

// What waits in a queue is sent in few rounds, also if the program adds it to that of another queue.
func TestQueuedBroadcastsAreSentInFewRounds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		_, programs := growGossiping(c, 8, func() *gossiping {
			return &gossiping{queue: newTestQueue(8, 4), relays: true}
		}, noExchanges)
		for round := range 10 {
			for i := range 300 {
				programs[round%8].say(fmt.Sprintf("%0200d", 1000*round+i))
			}
			all := func() int {
				n := 0
				for _, p := range programs {
					n += p.hears()
				}
				return n
			}
			before := all()
			took := duration(func() {
				within(t, 10*time.Second, "nearly all have arrived", func() bool { return all()-before >= 7*300*99/100 })
			})
			require.Less(t, took, 2*time.Second, round)
			time.Sleep(3 * time.Second)
		}
	})
}

// If nobody passes a burst on, each member hears a part of it.
func TestEachMemberHearsAPartOfABurst(t *testing.T) {
	for name, change := range map[string]func(*Config){"transport of the library": func(*Config) {}, "of the program": ownTransport} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				_, programs := growGossiping(newMesh(t), 8, func() *gossiping { return withQueue(8) }, noExchanges, change)
				time.Sleep(5 * time.Second)
				for i := range 600 {
					programs[0].say(fmt.Sprintf("%030d", i))
				}
				time.Sleep(2 * time.Second)
				for _, p := range programs[1:] {
					require.Greater(t, p.hears(), 600/4)
				}
			})
		})
	}
}

// ownTransport makes the transport one of which the node does not know whether it blocks.
func ownTransport(cfg *Config) { cfg.Transport = &slowTransport{cfg.Transport.(*MockTransport), 0} }

// While the program has broadcasts, news about members needs no packets of its own, and still reaches everybody.
func TestNewsTravelsWithBroadcastsOfTheProgram(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes := newMesh(t).grow(8, noExchanges, func(cfg *Config) {
			cfg.Delegate = &hooks{broadcasts: func(int, int) [][]byte { return [][]byte{[]byte("text")} }}
		})
		time.Sleep(5 * time.Second)
		sent := &nodes[0].meter.counts[packetsSent]
		before, began := sent.Load(), time.Now()
		for range 50 {
			require.NoError(t, nodes[0].UpdateNode(time.Second))
		}
		const rounds, probes = 5*3 + 2, 2 // packets of a second; two turns follow each probe
		require.InDelta(t, rounds+probes, float64(sent.Load()-before)/time.Since(began).Seconds(), 2)
		time.Sleep(time.Second)
		for _, m := range nodes {
			require.Equal(t, incarnationOf(nodes[0], "n1"), incarnationOf(m, "n1"))
		}
	})
}

func TestProgramWithoutBroadcastsIsAskedOnceARound(t *testing.T) {
	for _, change := range []func(*Config){func(*Config) {}, ownTransport} {
		bubble(t, func(t *testing.T) {
			var asked atomic.Int64
			newMesh(t).grow(5, change, func(cfg *Config) {
				cfg.Delegate = &hooks{broadcasts: func(int, int) [][]byte { asked.Add(1); return nil }}
			})
			time.Sleep(5 * time.Second)
			asked.Store(0)
			time.Sleep(10 * time.Second)
			require.InDelta(t, 5*50, asked.Load(), 25)
		})
	}
}

// A node that misses answers sends the broadcasts of its program as often as ever.
func TestUnhealthyNodeAsksForBroadcastsInEachRound(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		var asked atomic.Int64
		nodes := c.grow(8, func(cfg *Config) {
			if cfg.SuspicionMult = 100; cfg.Name == "n1" {
				cfg.Delegate = &hooks{broadcasts: func(int, int) [][]byte { asked.Add(1); return nil }}
			}
		})
		c.makeUnhealthy(t, nodes[0])
		asked.Store(0)
		time.Sleep(100 * nodes[0].config.GossipInterval)
		require.Greater(t, asked.Load(), int64(90))
	})
}

// A broadcast may speak of a member. So it does not overtake news that an unhealthy node holds back.
func TestBroadcastDoesNotOvertakeNews(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, g := newMesh(t), &gossiping{next: oneByOne, heard: map[string]time.Time{}}
		m := c.node("node", func(cfg *Config) { cfg.Delegate, cfg.ProbeInterval, cfg.PushPullInterval = g, 0, 0 })
		p := c.puppet("puppet", c.config("puppet"))
		p.introduce(m)
		time.Sleep(time.Minute)
		self := borrow("node")
		for i := range uint32(7) { // each refutation raises the health score
			p.send(m, (&suspect{Incarnation: 10 * (i + 1), Node: self, From: borrow("puppet")}).appendTo(nil))
		}
		time.Sleep(m.config.GossipInterval * 3 / 2)
		require.Greater(t, m.GetHealthScore(), 4)
		says := p.alive(1)
		says.Node = borrow("new")
		p.send(m, says.appendTo(nil))
		time.Sleep(time.Microsecond)
		p.forget()
		g.say("one")
		g.say("two")
		time.Sleep(m.config.GossipInterval * 5 / 4)
		require.NotEmpty(t, p.heard(userMsg))
		require.NotEmpty(t, p.heard(aliveMsg))
	})
}

// slowWrites is a transport that takes longer for a packet than a round of gossip lasts.
type slowWrites struct{ NodeAwareTransport }

func (s slowWrites) WriteToAddress(b []byte, to Address) (time.Time, error) {
	time.Sleep(300 * time.Millisecond)
	return s.NodeAwareTransport.WriteToAddress(b, to)
}

// While the program always has broadcasts, news does not wait behind the rounds that a slow transport has not made yet.
func TestRoundsDoNotPileUpBehindASlowTransport(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("node", func(cfg *Config) {
			cfg.ProbeInterval, cfg.PushPullInterval, cfg.GossipInterval = time.Hour, 0, 200*time.Millisecond
			cfg.Transport = slowWrites{cfg.Transport.(NodeAwareTransport)}
			cfg.Delegate = &hooks{broadcasts: func(int, int) [][]byte { return [][]byte{[]byte("always")} }}
		})
		c.puppet("puppet", nil).introduce(m)
		time.Sleep(time.Minute)
		require.NoError(t, m.UpdateNode(3*time.Second))
		require.NoError(t, m.Shutdown())
		time.Sleep(time.Second)
	})
}

// Without probes, rounds of gossip are not rare beside them. So no broadcast is spent on an answer, as to a node that leaves.
func TestAnswerCarriesNoBroadcastIfOnlyProbesAreOff(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, g := newMesh(t), &gossiping{next: oneByOne, heard: map[string]time.Time{}}
		m := c.node("node", func(cfg *Config) { cfg.Delegate, cfg.GossipInterval, cfg.ProbeInterval = g, time.Hour, 0 })
		p := c.puppet("puppet", c.config("puppet"))
		p.introduce(m)
		g.say("once")
		self := p.self()
		p.send(m, (&ping{SeqNo: 1, SourceNode: self.Name, SourceAddr: self.Addr, SourcePort: self.Port}).appendTo(nil))
		time.Sleep(time.Microsecond)
		requireLen(t, p.heard(ackMsg), 1)
		require.Empty(t, p.heard(userMsg))
	})
}

// While there is news, a message that the program hands out once still goes to each member as often.
func TestNewsDoesNotDecideWhoGetsABroadcast(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes, programs := growGossiping(newMesh(t), 4, func() *gossiping { return &gossiping{next: oneByOne} }, noExchanges, ownTransport)
		const messages = 300
		for i := range messages {
			programs[0].say(fmt.Sprint(i))
			require.NoError(t, nodes[0].UpdateNode(time.Second))
			time.Sleep(time.Second)
		}
		for _, p := range programs[1:] {
			require.Greater(t, p.hears(), messages/5)
		}
	})
}

// Four copies for four members take two rounds. The last one goes to the member that has none, and so more are heard than the 81 %
// that chance gives, also if each packet has a goroutine.
func TestLastCopyGoesToWhoHasWaitedLongest(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, programs := growGossiping(newMesh(t), 5, func() *gossiping { return withQueue(5) }, noExchanges, ownTransport)
		const messages = 200
		for i := range messages {
			programs[0].say(fmt.Sprint(i))
			time.Sleep(time.Second)
		}
		heard := 0
		for _, p := range programs[1:] {
			heard += p.hears()
		}
		require.Greater(t, heard, 4*messages*85/100)
	})
}

// As with hashicorp/memberlist, one message can wait while the program handles another one.
func TestShortestQueueHasRoomForAMessage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		var heard atomic.Int64
		m := c.node("node", func(cfg *Config) {
			cfg.HandoffQueueDepth = 1
			cfg.Delegate = &hooks{msg: func([]byte) { time.Sleep(100 * time.Millisecond); heard.Add(1) }}
		})
		p := c.puppet("puppet", nil)
		for range 3 {
			p.send(m, []byte{byte(userMsg), 'x'})
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
		require.EqualValues(t, 2, heard.Load())
	})
}

// Broadcasts that have no room beside news wait for the next round. They are not taken for messages that are too long for a packet.
func TestNewsDoesNotLiftGossipBurst(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes, programs := growGossiping(newMesh(t), 4, func() *gossiping { return withQueue(4) }, noExchanges,
			func(cfg *Config) { cfg.GossipBurst = 1 })
		for i := range 300 {
			programs[0].say(fmt.Sprintf("%0*d", nodes[0].BroadcastLimit()-20, i))
		}
		time.Sleep(time.Second)
		sent := &nodes[0].meter.counts[packetsSent]
		before := sent.Load()
		require.NoError(t, nodes[0].UpdateNode(time.Second))
		require.Less(t, sent.Load()-before, uint64(30))
	})
}
