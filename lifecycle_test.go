package memberlist

// This file tests the task group that owns a node's goroutines, the lanes that run on it, and the
// isolation that lanes provide: a slow delegate or a blocked transport must not delay failure
// detection.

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
	c.wait(callbackGraceTimeout)
	select {
	case <-ended:
	default:
		t.Fatal("wait returned before the goroutine had exited")
	}
	require.False(t, c.start(func() { t.Error("started after close") }))
}

// Application code that never returns must not block Shutdown forever.
func TestTaskGroupWaitIsBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		release := make(chan struct{})
		c.start(func() { <-release })
		c.close()
		require.Equal(t, callbackGraceTimeout, measureDuration(func() { c.wait(callbackGraceTimeout) }))
		close(release)
		c.running.Wait()
	})
}

// Lanes, tested without a node.

func TestLaneServesSeriallyInOrder(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		var got []int
		l := newTestLane(c, 1000, func(i int) {
			time.Sleep(time.Millisecond)
			got = append(got, i) // the race detector would report a second worker
		})
		for i := range 100 {
			require.True(t, l.put(i))
			if i%10 == 0 {
				time.Sleep(3 * time.Millisecond)
			}
		}
		time.Sleep(time.Second)
		stopTasks(c)
		requireLen(t, got, 100)
		require.True(t, slices.IsSorted(got))
	})
}

// stopTasks closes a task group and waits for all of its goroutines to exit, without a timeout.
func stopTasks(tasks *taskGroup) {
	tasks.close()
	tasks.running.Wait()
}

// newTestLane returns a lane that holds up to limit items, regardless of their size.
func newTestLane[T any](c *taskGroup, limit int, serve func(T)) *lane[T] {
	return newLane(c, &Config{HandoffQueueDepth: limit, UDPBufferSize: 1}, func(T) int { return 0 }, serve)
}

// A full lane rejects new items, which the caller drops and counts. The item being served counts
// toward the limit.
func TestLaneIsBoundedInItems(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		release := make(chan struct{})
		var served []int
		l := newTestLane(c, 3, func(i int) {
			<-release
			served = append(served, i)
		})
		for i := range 3 {
			require.True(t, l.put(i))
			synctest.Wait()
		}
		require.False(t, l.put(3))
		require.False(t, l.put(4))
		release <- struct{}{}
		synctest.Wait()
		require.True(t, l.put(5), "serving an item should free a slot")
		require.False(t, l.put(6))
		close(release)
		synctest.Wait()
		require.True(t, l.put(7), "the drained lane should accept items")
		synctest.Wait()
		require.Equal(t, []int{0, 1, 2, 5, 7}, served)
		stopTasks(c)
	})
}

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
	stopTasks(c)
	for s, n := range count {
		require.Equal(t, 1, n, s)
	}
}

// A lane is also bounded in bytes, but an empty lane accepts an item that exceeds the limit.
func TestLaneIsBoundedInBytes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		hold := make(chan struct{})
		l := newTestLane(c, 100, func(int) { <-hold })
		l.maxBytes, l.size = 10, func(i int) int { return i }
		require.Equal(t, []bool{true, true, false}, []bool{l.put(4), l.put(5), l.put(2)})
		synctest.Wait()
		require.True(t, l.put(1), "this should fill the lane, including the item being served")
		require.False(t, l.put(1))
		require.True(t, l.put(0))
		close(hold)
		synctest.Wait()
		require.Zero(t, l.numBytes.Load())
		require.True(t, l.put(1000), "an empty lane should accept any size")
		synctest.Wait()
		require.True(t, l.hasCapacity(10))
		stopTasks(c)
	})
}

// After close, only the item in progress finishes. Queued and new items are discarded silently.
func TestLaneCloseDropsQueuedItems(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		hold := make(chan struct{})
		var served atomic.Int32
		l := newTestLane(c, 100, func(int) { <-hold; served.Add(1) })
		for i := range 50 {
			require.True(t, l.put(i))
			synctest.Wait()
			if i == 25 { // start a new batch, so that some items wait in it and some behind it
				hold <- struct{}{}
				synctest.Wait()
			}
		}
		c.close()
		close(hold)
		synctest.Wait()
		require.True(t, l.put(50), "a closed lane should not report that it is full")
		synctest.Wait()
		require.EqualValues(t, 2, served.Load(), "one item before the close, and the one in progress")
		require.Empty(t, bubbleGoroutines())
		c.wait(callbackGraceTimeout)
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
	stopTasks(c)
	require.EqualValues(t, 4*2000*2001/2, sum.Load())
}

// The shared dependencies of a node, and contexts.

// newStandaloneDeps returns the dependencies of a node that is marked as running but has no other
// parts.
func newStandaloneDeps(cfg *Config) nodeDeps {
	s := newNodeDeps(cfg, newLogger(cfg), forkRandom(newRandom()))
	close(s.lifecycle.started)
	return s
}

// If a context is canceled or times out with a cause, a method's error wraps both the context's
// error and the cause.
func TestContextCauseIsWrappedInErrors(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) {
			// so that an update is never gossiped
			cfg.ProbeInterval, cfg.GossipInterval, cfg.TCPTimeout = 0, 0, time.Hour
		})
		m.joiner.resolver.systemIPs = func(ctx context.Context, _, _ string) ([]netip.Addr, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		member, unresponsive, notAccepting := c.addFakePeer("member", nil), c.addFakePeer("silent", nil),
			c.addFakePeer("deaf", nil)
		member.announceTo(m)
		unresponsive.serveStreams(func(net.Conn) { <-t.Context().Done() })
		join := func(entry string) func(context.Context) error {
			return func(ctx context.Context) error { _, err := m.JoinContext(ctx, []string{entry}); return err }
		}
		errCause := errors.New("application-defined cause")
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

// Isolation from slow delegates, and the delivery of user messages.

// During a flood of user messages, with NotifyMsg taking 100 ms for each, no membership message is
// lost or delayed by more than one gossip interval, and the dropped user messages are counted. In
// v0.7.0, suspect and dead messages share a queue with user messages, and such a flood fills it.
func TestUserMessageFloodDoesNotDelayMembership(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		const flood, members = 3000, 60
		s, c := recordMetrics(t), newTestCluster(t)
		lines := new(logBuffer)
		delivered := make(chan string, flood)
		var seen sync.Map // delivery time of each event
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
		require.Equal(t, s.sum("msg.dropped"), float32(dropped), "only user messages should be dropped")
		require.NotEmpty(t, lines.containing("[WARN] memberlist: handler queue full, dropping message (8) from=127.0.0.1:"))

		// The messages that were not dropped arrive in order. In v0.7.0, a burst arrives in reverse
		// order.
		last := -1
		for range len(delivered) {
			i, err := strconv.Atoi(<-delivered)
			require.NoError(t, err)
			require.Greater(t, i, last)
			last = i
		}
	})
}

// The memory of a message passed to NotifyMsg is not reused for other messages.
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
			slices.Reverse(texts) // senders pack the newest broadcast first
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
			require.Equal(t, want[i], string(msg), "the message was overwritten")
		}
	})
}

// A borrowed packet buffer and the packet reader's own buffers are reused for the next packet, so
// user messages must not refer to them.
func TestUserMessagesOutliveTheirPackets(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"plain": func(cfg *Config) { cfg.EnableCompression = false },
		"LZW":   func(cfg *Config) { cfg.EnableCompression = true },
		"AES":   func(cfg *Config) { cfg.SecretKey, cfg.EnableCompression = make([]byte, 16), false },
		"both":  func(cfg *Config) { cfg.SecretKey, cfg.EnableCompression = make([]byte, 16), true },
	} {
		for _, borrowedBuffer := range []bool{true, false} {
			t.Run(fmt.Sprint(name, ", borrowed buffer: ", borrowedBuffer), func(t *testing.T) {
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

// A slow AliveDelegate delays membership messages, whose lane is bounded and counts its drops. It
// does not delay pings or user messages.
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

// A PingDelegate that is slow to accept round-trip times does not delay anything. Samples that do
// not fit in its lane are counted as dropped.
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

// Isolation from a transport that blocks.

// blockedTransport is a transport whose writes can block: each packet to blockedName waits until
// release is closed.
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

// blockedNode starts a node whose transport blocks on packets to the node named "stuck".
func (c *testCluster) blockedNode(changes ...func(*Config)) (*Memberlist, *blockedTransport) {
	b := &blockedTransport{blockedName: "stuck", release: make(chan struct{})}
	return c.addNode("n1", append(changes, func(cfg *Config) {
		b.MockTransport, cfg.Transport = cfg.Transport.(*MockTransport), b
	})...), b
}

// Gossip that is blocked in the transport does not delay acks, probes or the reading of packets,
// and the number of queued packets stays bounded.
func TestTransportBlockedGossipDoesNotDelayPings(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, b := c.blockedNode(func(cfg *Config) {
			cfg.HandoffQueueDepth = 4
			cfg.ProbeInterval = 0 // so that only gossip is sent to the blocked peer
			cfg.Delegate = &hookDelegate{broadcasts: func(int, int) [][]byte { return [][]byte{[]byte("news")} }}
		})
		stuck, p := c.addFakePeer("stuck", nil), c.addFakePeer("p", nil)
		stuck.announceTo(m)
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 1, b.numBlocked.Load())
		require.LessOrEqual(t, m.outbound.numQueuedPackets(), 2, "the peer should miss later gossip rounds")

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

// Acks are still sent while a probe is blocked in the transport.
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

// When the transport recovers, the node does not send queued pings that it is no longer waiting
// for.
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

// Ordering and memory limits of queued messages.

// A caller that abandons its wait for an event does not cause user messages to overtake that event.
func TestEventsPrecedeUserMessagesAfterCanceledWait(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		events, messages := make(chan NodeEvent), make(chan struct{}, 1)
		c := newTestCluster(t)
		go func() { <-events }() // consume the local node's join event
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

// While NotifyMsg, the AliveDelegate or the PingDelegate is blocked, its lane is bounded in bytes,
// however well the packets were compressed.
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
		msg := alive{
			Incarnation: 1, Node: borrow("x"), Addr: []byte{10, 0, 0, 1}, Port: 1, Meta: make([]byte, large), Vsn: testVersions(),
		}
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

// Large messages that arrive in one burst are handed over immediately, instead of accumulating
// until the end of the batch.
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
