package memberlist

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	metrics "github.com/hashicorp/go-metrics"
	"github.com/stretchr/testify/require"
)

func TestTaskGroupWaitsForGoroutines(t *testing.T) {
	c := newTaskGroup()
	release := make(chan struct{})
	ended := make(chan struct{})
	require.True(t, c.start(func() {
		<-release
		close(ended)
	}))
	close(release)
	c.close()
	c.wait()
	select {
	case <-ended:
	default:
		t.Fatal("join returned before the goroutine had ended")
	}
	require.False(t, c.start(func() { t.Error("started after close") }))
}

// User code that does not return does not hold up Shutdown for ever.
func TestTaskGroupWaitIsBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		release := make(chan struct{})
		c.start(func() { <-release })
		c.close()
		require.Equal(t, callbackGraceTimeout, measureDuration(c.wait))
		close(release)
		waitForAll(c)
	})
}

// ---- queues

func TestLaneServesSeriallyInOrder(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		var got []int
		l := newTestLane(c, 1000, func(i int) {
			time.Sleep(time.Millisecond)
			got = append(got, i) // the race detector would see a second one
		})
		for i := range 100 {
			require.True(t, l.put(i))
			if i%10 == 0 {
				time.Sleep(3 * time.Millisecond)
			}
		}
		time.Sleep(time.Second)
		closeLane(c)
		requireLen(t, got, 100)
		require.True(t, slices.IsSorted(got))
	})
}

func closeLane(c *taskGroup) {
	c.close()
	waitForAll(c)
}

// waitForAll waits for all goroutines of a task group, however long that takes.
func waitForAll(c *taskGroup) {
	c.running.Wait()
}

// newTestLane is a queue for a number of items of any size.
func newTestLane[T any](c *taskGroup, limit int, serve func(T)) *lane[T] {
	return newLane(c, &Config{HandoffQueueDepth: limit, UDPBufferSize: 1}, func(T) int { return 0 }, serve)
}

// What does not fit is dropped and counted: the one that is being served counts
// as waiting.
func TestLaneIsBoundedInItems(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		release := make(chan struct{})
		served := 0
		l := newTestLane(c, 3, func(int) {
			<-release
			served++
		})
		for i := range 3 {
			require.True(t, l.put(i))
		}
		synctest.Wait()
		require.False(t, l.put(3))
		require.False(t, l.put(4))
		release <- struct{}{}
		synctest.Wait()
		require.True(t, l.put(5), "there is room again")
		require.False(t, l.put(6))
		close(release)
		synctest.Wait()
		require.Equal(t, 4, served)
		closeLane(c)
	})
}

func TestLaneDiscardsSilentlyAfterClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		release := make(chan struct{})
		served := 0
		l := newTestLane(c, 10, func(int) {
			<-release
			served++
		})
		for i := range 5 {
			l.put(i)
		}
		synctest.Wait()
		c.close()
		close(release)
		synctest.Wait()
		require.Equal(t, 1, served, "the one that was being served")
		require.True(t, l.put(9))
		synctest.Wait()
		require.Equal(t, 1, served)
		closeLane(c)
	})
}

// Nothing is lost or served twice when many put at once.
func TestLaneServesConcurrentPutsExactlyOnce(t *testing.T) {
	c := newTaskGroup()
	var mu sync.Mutex
	count := map[string]int{}
	done := make(chan struct{})
	const workers, each = 8, 500
	l := newTestLane(c, workers*each, func(s string) {
		mu.Lock()
		defer mu.Unlock()
		count[s]++
		if len(count) == workers*each {
			close(done)
		}
	})
	for w := range workers {
		go func() {
			for i := range each {
				l.put(fmt.Sprint(w, i))
			}
		}()
	}
	<-done
	closeLane(c)
	for s, n := range count {
		require.Equal(t, 1, n, s)
	}
}

// A queue is bounded in bytes as well; one that is empty takes what is larger.
func TestLaneIsBoundedInBytes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		hold := make(chan struct{})
		l := newTestLane(c, 100, func(int) { <-hold })
		l.maxBytes, l.size = 10, func(i int) int { return i }
		require.Equal(t, []bool{true, true, false}, []bool{l.put(4), l.put(5), l.put(2)})
		synctest.Wait()
		require.True(t, l.put(1), "what is being served counts")
		require.False(t, l.put(1))
		require.True(t, l.put(0))
		close(hold)
		synctest.Wait()
		require.Zero(t, l.numBytes.Load())
		require.True(t, l.put(1000), "it is empty")
		synctest.Wait()
		require.True(t, l.hasCapacity(10))
		closeLane(c)
	})
}

// newStandaloneDeps returns the services of a node that has been introduced, but has no other parts.
func newStandaloneDeps(cfg *Config) nodeDeps {
	s := newNodeDeps(cfg, newLogger(cfg))
	close(s.lifecycle.started)
	return s
}

// If a context ends that its owner gave a cause, the error of a method says both how it ended and the cause.
func TestContextCauseIsWrappedInErrors(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) {
			cfg.ProbeInterval, cfg.GossipInterval, cfg.TCPTimeout = 0, 0, time.Hour // so that no update is ever sent
		})
		m.joiner.resolver.systemIPs = func(ctx context.Context, _, _ string) ([]netip.Addr, error) { <-ctx.Done(); return nil, ctx.Err() }
		member, unresponsive, notAccepting := c.addFakePeer("member", nil), c.addFakePeer("silent", nil), c.addFakePeer("deaf", nil)
		member.announceTo(m)
		unresponsive.serveStreams(func(net.Conn) { <-t.Context().Done() })
		join := func(entry string) func(context.Context) error {
			return func(ctx context.Context) error { _, err := m.JoinContext(ctx, []string{entry}); return err }
		}
		errCause := errors.New("the program has other plans")
		for name, call := range map[string]func(context.Context) error{
			"connecting":  join(notAccepting.transport.addr.String()),
			"exchanging":  join(unresponsive.transport.addr.String()),
			"resolving":   join("seed.test"),
			"UpdateNode":  m.UpdateNodeContext,
			"WaitSettled": func(ctx context.Context) error { return m.WaitSettled(ctx, SettleOptions{MinMembers: 9}) },
			"Peek": func(ctx context.Context) error {
				_, err := Peek(ctx, "192.0.2.1:1", PeekOptions{Dial: func(ctx context.Context, _ string) (net.Conn, error) {
					<-ctx.Done()
					return nil, ctx.Err()
				}})
				return err
			},
		} {
			limited, end := context.WithTimeoutCause(t.Context(), time.Second, errCause)
			err := call(limited)
			end()
			for _, part := range []error{ErrTimeout, context.DeadlineExceeded, errCause} {
				require.ErrorIs(t, err, part, name)
			}
			canceled, cancel := context.WithCancelCause(t.Context())
			time.AfterFunc(time.Second, func() { cancel(errCause) })
			err = call(canceled)
			require.ErrorIs(t, err, context.Canceled, name)
			require.ErrorIs(t, err, errCause, name)
			require.NotErrorIs(t, err, ErrTimeout, name)
		}
	})
}

// With NotifyMsg sleeping for 100 ms and a flood of user messages, no membership
// message is lost, or late by more than one gossip interval; and what is dropped of
// the flood is counted. In v0.7.0 both share a queue, which a flood of user
// messages fills.
func TestUserMessageFloodDoesNotDelayMembership(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		const flood, members = 3000, 60
		s, c := recordMetrics(t), newTestCluster(t)
		lines := new(logBuffer)
		delivered := make(chan string, flood)
		var seen sync.Map // event → when it came
		m := c.addNode("n1", s.addLabel, func(cfg *Config) {
			cfg.LogOutput = lines
			cfg.HandoffQueueDepth = 500
			cfg.Delegate = &hookDelegate{msg: func(msg []byte) {
				time.Sleep(100 * time.Millisecond)
				delivered <- string(msg)
			}}
			cfg.Events = &eventRecorder{hook: func(kind string, n *Node) { seen.Store(kind+" "+n.Name, time.Now()) }}
		})
		var work sync.WaitGroup
		p := c.addFakePeer("flooder", nil)
		work.Go(func() {
			for i := range flood {
				p.send(m, append([]byte{byte(userMsg)}, strconv.Itoa(i)...))
				if i%10 == 0 {
					time.Sleep(time.Millisecond)
				}
			}
		})
		sent := map[string]time.Time{}
		work.Go(func() {
			for i := range members {
				msg := p.alive(1)
				msg.Node = borrow(fmt.Sprint("m", i))
				sent["join "+msg.Node.clone()] = time.Now()
				p.send(m, msg.appendTo(nil))
				time.Sleep(2 * time.Millisecond)
				sent["leave "+msg.Node.clone()] = time.Now()
				p.send(m, (&dead{Incarnation: 1, Node: msg.Node, From: msg.Node}).appendTo(nil))
				time.Sleep(3 * time.Millisecond)
			}
		})
		work.Wait()
		synctest.Wait()
		requireLen(t, sent, 2*members)
		for event, sentAt := range sent {
			deliveredAt, ok := seen.Load(event)
			require.True(t, ok, "%s was lost", event)
			require.LessOrEqual(t, deliveredAt.(time.Time).Sub(sentAt), m.config.GossipInterval, event)
		}

		time.Sleep(600 * 100 * time.Millisecond)
		dropped := int(s.sum("msg.dropped", metrics.Label{Name: "kind", Value: userMsg.String()}))
		require.Equal(t, flood, len(delivered)+dropped)
		require.Greater(t, dropped, flood/2)
		require.Equal(t, s.sum("msg.dropped"), float32(dropped), "nothing else was dropped")
		require.NotEmpty(t, lines.containing("[WARN] memberlist: handler queue full, dropping message (8) from=127.0.0.1:"))

		// Bursts come in reverse order; here what comes, comes in order.
		last := -1
		for range len(delivered) {
			i, err := strconv.Atoi(<-delivered)
			require.NoError(t, err)
			require.Greater(t, i, last)
			last = i
		}
	})
}

// A queue holds no more than it may, also while one item is being served.
func TestLaneCountsItemBeingServed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		hold, served := make(chan struct{}), make(chan int, 10)
		l := newTestLane(c, 3, func(i int) {
			<-hold
			served <- i
		})
		var fits []bool
		for i := range 6 {
			fits = append(fits, l.put(i))
			synctest.Wait()
		}
		require.Equal(t, []bool{true, true, true, false, false, false}, fits)
		close(hold)
		synctest.Wait()
		require.Equal(t, []int{0, 1, 2}, []int{<-served, <-served, <-served})

		require.True(t, l.put(7), "there is room again")
		require.Equal(t, 7, <-served)
		c.close()
		require.True(t, l.put(8), "nobody is told of what comes too late")
		synctest.Wait()
		require.Empty(t, served)
		c.wait()
	})
}

func TestLaneCloseDropsQueuedItems(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		hold := make(chan struct{})
		var served atomic.Int32
		l := newTestLane(c, 100, func(int) { <-hold; served.Add(1) })
		for i := range 50 {
			require.True(t, l.put(i))
			synctest.Wait() // some wait in the batch that is served, some behind it
		}
		c.close()
		close(hold)
		synctest.Wait()
		require.EqualValues(t, 1, served.Load())
		require.Empty(t, bubbleGoroutines())
		c.wait()
	})
}

func TestLaneLosesNothingUnderLoad(t *testing.T) {
	c := newTaskGroup()
	var sum atomic.Int64
	l := newTestLane(c, 64, func(i int) { sum.Add(int64(i)) })
	var work sync.WaitGroup
	for range 4 {
		work.Go(func() {
			for i := 1; i <= 2000; i++ {
				for !l.put(i) {
					runtime.Gosched()
				}
			}
		})
	}
	work.Wait()
	for l.numPending.Load() > 0 {
		runtime.Gosched()
	}
	closeLane(c)
	require.EqualValues(t, 4*2000*2001/2, sum.Load())
}

// What NotifyMsg gets is not used again for other messages.
func TestUserMessagesArePrivateCopies(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var kept [][]byte
		m := c.addNode("n1", func(cfg *Config) {
			cfg.Delegate = &hookDelegate{msg: func(msg []byte) { kept = append(kept, msg) }}
		})
		p := c.addFakePeer("p", nil)
		var want []string
		for i := range 100 {
			texts := []string{fmt.Sprint("first of ", i), "", fmt.Sprint("third of ", i)}
			var parts [][]byte
			for _, text := range texts {
				parts = append(parts, append([]byte{byte(userMsg)}, text...))
			}
			p.send(m, appendCompound(nil, parts))
			slices.Reverse(texts) // senders draw the newest broadcast first
			want = append(want, texts...)
		}
		synctest.Wait()
		var got []string
		for _, msg := range kept {
			got = append(got, string(msg))
			_ = append(msg, "overwrites nothing"...)
		}
		require.Equal(t, want, got)
		for i, msg := range kept {
			require.Equal(t, want[i], string(msg), "it was written to")
		}
	})
}

// The memory of a packet that is lent, and that of the reader, is used for the
// next packet, which user messages must outlive.
func TestUserMessagesOutliveTheirPackets(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"plain": func(cfg *Config) { cfg.EnableCompression = false },
		"LZW":   func(cfg *Config) { cfg.EnableCompression = true },
		"AES":   func(cfg *Config) { cfg.SecretKey, cfg.EnableCompression = make([]byte, 16), false },
		"both":  func(cfg *Config) { cfg.SecretKey, cfg.EnableCompression = make([]byte, 16), true },
	} {
		for _, borrowedBuffer := range []bool{true, false} {
			t.Run(fmt.Sprint(name, ", lent: ", borrowedBuffer), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					c := newTestCluster(t)
					var kept [][]byte
					m := c.addNode("n1", noPeriodicTasks, change, func(cfg *Config) {
						cfg.Delegate = &hookDelegate{msg: func(msg []byte) { kept = append(kept, msg) }}
					})
					in := newPacketHandler(m.inbound)
					var want []string
					for i := range 50 {
						texts := []string{strings.Repeat(fmt.Sprint(i, " "), 20), strings.Repeat(fmt.Sprint("and ", i), 20)}
						parts := [][]byte{append([]byte{byte(userMsg)}, texts[1]...), append([]byte{byte(userMsg)}, texts[0]...)}
						packet := m.outbound.framer.appendPacket(nil, appendCompound(nil, parts), false)
						if borrowedBuffer {
							in.handleBatch([]datagram{{buf: packet}})
							clear(packet)
						} else {
							in.handlePacket(packet, destination{text: "192.0.2.1:1"}, time.Now())
							in.finishBatch()
						}
						want = append(want, texts...)
					}
					synctest.Wait()
					requireLen(t, kept, len(want))
					for i, msg := range kept {
						require.Equal(t, want[i], string(msg))
					}
				})
			})
		}
	}
}

// A slow AliveDelegate holds up membership messages, whose queue is bounded and
// counted, but neither pings nor user messages.
func TestAliveDelegateCannotDelayAcks(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		s, c := recordMetrics(t), newTestCluster(t)
		box := new(inboxDelegate)
		slow := new(atomic.Bool)
		m := c.addNode("n1", s.addLabel, func(cfg *Config) {
			cfg.HandoffQueueDepth, cfg.Delegate = 20, box
			cfg.Alive = aliveFunc(func(*Node) error {
				if slow.Load() {
					time.Sleep(time.Second)
				}
				return nil
			})
		})
		slow.Store(true)
		p := c.addFakePeer("p", nil)
		for i := range 30 {
			msg := p.alive(1)
			msg.Node = borrow(fmt.Sprint("m", i))
			p.send(m, msg.appendTo(nil))
		}
		p.send(m, (&suspect{Incarnation: 1, Node: borrow("m1"), From: borrow("x")}).appendTo(nil))
		start := time.Now()
		p.send(m, (&ping{SeqNo: 77, Node: borrow("n1")}).appendTo(nil))
		p.send(m, []byte{byte(userMsg), 'x'})
		synctest.Wait()
		require.Equal(t, start, time.Now())
		requireLen(t, p.received(ackMsg), 1)
		require.Equal(t, []string{"x"}, box.all())
		kind := func(k messageType) metrics.Label { return metrics.Label{Name: "kind", Value: k.String()} }
		require.EqualValues(t, 10, s.sum("msg.dropped", kind(aliveMsg)))
		require.EqualValues(t, 1, s.sum("msg.dropped", kind(suspectMsg)))
		time.Sleep(time.Minute)
		require.Equal(t, 20, len(m.Snapshot())-1)
	})
}

// A PingDelegate that is slow to take round trip times holds up nothing; what its
// queue has no room for is counted.
func TestPingDelegateCannotDelayProbes(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		s, c := recordMetrics(t), newTestCluster(t)
		hold := make(chan struct{})
		m := c.addNode("n1", s.addLabel, func(cfg *Config) {
			cfg.HandoffQueueDepth = 5
			cfg.Ping = &hookPingDelegate{complete: func(*Node, time.Duration, []byte) { <-hold }}
		})
		p := c.addFakePeer("p", nil)
		p.ackPings(m)
		p.announceTo(m)
		time.Sleep(20 * time.Second)
		require.Greater(t, len(p.received(pingMsg)), 15)
		require.Equal(t, StateAlive, statusOf(m, "p").Node.State)
		require.Greater(t, s.sum("msg.dropped", metrics.Label{Name: "kind", Value: "round trip"}), float32(5))
		close(hold)
	})
}

// blockedTransport is one built on something that can block: each packet to a name
// that is stuck waits until release.
type blockedTransport struct {
	*MockTransport
	blockedName string
	release     chan struct{}
	numBlocked  atomic.Int32
}

func (b *blockedTransport) WriteToAddress(buf []byte, to Address) (time.Time, error) {
	if to.Name == b.blockedName {
		b.numBlocked.Add(1)
		<-b.release
	}
	return b.MockTransport.WriteToAddress(buf, to)
}

// blockedNode starts a node on such a transport.
func (c *testCluster) blockedNode(changes ...func(*Config)) (*Memberlist, *blockedTransport) {
	b := &blockedTransport{blockedName: "stuck", release: make(chan struct{})}
	return c.addNode("n1", append(changes, func(cfg *Config) {
		b.MockTransport, cfg.Transport = cfg.Transport.(*MockTransport), b
	})...), b
}

// On a transport whose sending blocks, gossip that is stuck holds up neither
// answers nor probes, nor the reading of packets; what waits is bounded.
func TestTransportBlockedGossipDoesNotDelayPings(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, b := c.blockedNode(func(cfg *Config) {
			cfg.HandoffQueueDepth = 4
			cfg.ProbeInterval = 0 // only gossip goes there
			cfg.Delegate = &hookDelegate{broadcasts: func(int, int) [][]byte { return [][]byte{[]byte("news")} }}
		})
		stuck, p := c.addFakePeer("stuck", nil), c.addFakePeer("p", nil)
		stuck.announceTo(m)
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 1, b.numBlocked.Load())
		require.LessOrEqual(t, m.outbound.numQueuedPackets(), 2, "the peer misses the later rounds")

		start := time.Now()
		p.send(m, (&ping{SeqNo: 5, Node: borrow("n1")}).appendTo(nil))
		synctest.Wait()
		requireLen(t, p.received(ackMsg), 1)
		require.Equal(t, start, time.Now())
		p.ackPings(m)
		_, err := m.Ping("p", &p.transport.addr)
		require.NoError(t, err)
		close(b.release)
	})
}

// The same for a probe that is stuck: answers go out.
func TestTransportBlockedProbeDoesNotDelayAcks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, b := c.blockedNode(func(cfg *Config) { cfg.GossipInterval = 0 })
		stuck, p := c.addFakePeer("stuck", nil), c.addFakePeer("p", nil)
		stuck.announceTo(m)
		time.Sleep(5 * time.Second)
		require.Positive(t, b.numBlocked.Load())
		p.send(m, (&ping{SeqNo: 5, Node: borrow("n1")}).appendTo(nil))
		synctest.Wait()
		requireLen(t, p.received(ackMsg), 1)
		close(b.release)
	})
}

// When sending works again, no pings leave that nobody waits for any more.
func TestTransportSkipsExpiredPingsWhenUnblocked(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, b := c.blockedNode(func(cfg *Config) { cfg.GossipInterval, cfg.SuspicionMult, cfg.AwarenessMaxMultiplier = 0, 100, 1 })
		stuck := c.addFakePeer("stuck", nil)
		stuck.announceTo(m)
		time.Sleep(time.Minute)
		require.Greater(t, m.outbound.numQueuedPackets(), 20)
		close(b.release)
		synctest.Wait()
		require.LessOrEqual(t, len(stuck.received(pingMsg)), 10)
	})
}

// Shutdown does not wait for a packet that is stuck.
func TestShutdownDoesNotWaitForBlockedSend(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, b := c.blockedNode()
		c.addFakePeer("stuck", nil).announceTo(m)
		time.Sleep(2 * time.Second)
		require.LessOrEqual(t, measureDuration(func() { require.NoError(t, m.Shutdown()) }), callbackGraceTimeout)
		close(b.release)
		synctest.Wait()
		require.Empty(t, bubbleGoroutinesOf("*Memberlist"))
	})
}

// Somebody who gives up waiting for events does not make user messages overtake them.
func TestEventsPrecedeUserMessagesAfterCanceledWait(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		events, messages := make(chan NodeEvent), make(chan struct{}, 1)
		c := newTestCluster(t)
		go func() { <-events }() // of the node itself
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
			cfg.Events = &ChannelEventDelegate{Ch: events}
			cfg.Delegate = &hookDelegate{msg: func([]byte) { messages <- struct{}{} }}
		})
		p := c.addFakePeer("p", nil)
		p.send(m, p.alive(1).appendTo(nil))
		synctest.Wait()
		eventSeq := m.events.lastSeq()
		canceled, cancel := context.WithCancel(context.Background())
		cancel()
		require.ErrorIs(t, m.events.wait(canceled, eventSeq), context.Canceled)
		p.send(m, []byte{byte(userMsg), 'x'})
		synctest.Wait()
		require.Empty(t, messages)
		require.Equal(t, "p", (<-events).Node.Name)
		synctest.Wait()
		requireLen(t, messages, 1)
	})
}

// While NotifyMsg, the AliveDelegate or the PingDelegate blocks, what waits for it is
// bounded in bytes, however well it was compressed.
func TestLaneByteLimitsHoldWhileDelegatesBlock(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		hold := make(chan struct{})
		defer close(hold)
		var blocking atomic.Bool
		m := newTestCluster(t).addNode("n1", noBackgroundWork, func(cfg *Config) {
			cfg.Delegate = &hookDelegate{msg: func([]byte) { <-hold }}
			cfg.Alive = aliveFunc(func(*Node) error {
				if blocking.Load() {
					<-hold
				}
				return nil
			})
		})
		blocking.Store(true)
		const limit, large = 1 << 20, 50 << 10
		m.inbound.users.queue.maxBytes, m.inbound.aliveLane.maxBytes, m.runner.roundTrips.maxBytes = limit, limit, limit
		in := newPacketHandler(m.inbound)
		flood := func(msg []byte) {
			packet, shorter := CompressionAlgorithmLZW.appendCompressed(nil, msg)
			require.True(t, shorter)
			for range 40 {
				in.handlePacket(packet, destination{}, time.Now())
				in.finishBatch()
			}
			synctest.Wait()
		}
		flood(append([]byte{byte(userMsg)}, make([]byte, large)...))
		require.InDelta(t, limit, m.inbound.users.queue.numBytes.Load(), 2*large)
		msg := alive{Incarnation: 1, Node: borrow("x"), Addr: []byte{10, 0, 0, 1}, Port: 1, Meta: make([]byte, large), Vsn: testVersions()}
		flood(msg.appendTo(nil))
		require.LessOrEqual(t, m.inbound.aliveLane.numBytes.Load(), int64(limit))
		rtt := roundTrip{payload: make([]byte, 5*large)}
		m.config.Ping = &hookPingDelegate{complete: func(*Node, time.Duration, []byte) { <-hold }}
		for range 12 {
			m.runner.queueRoundTrips([]roundTrip{rtt})
		}
		require.InDelta(t, limit, m.runner.roundTrips.numBytes.Load(), 6*large)
	})
}

// Many large messages that come together are not gathered before they are handed over.
func TestUserMessagesAreNotBatchedWhenLarge(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var got atomic.Int64
		m := newTestCluster(t).addNode("n1", noBackgroundWork, func(cfg *Config) {
			cfg.Delegate = &hookDelegate{msg: func(msg []byte) { got.Add(int64(len(msg))) }}
		})
		packet, _ := CompressionAlgorithmLZW.appendCompressed(nil, append([]byte{byte(userMsg)}, make([]byte, 800<<10)...))
		in := newPacketHandler(m.inbound)
		for i := range 8 {
			in.handlePacket(packet, destination{}, time.Now())
			synctest.Wait()
			require.EqualValues(t, (i+1)*800<<10, got.Load())
		}
		in.finishBatch()
	})
}
