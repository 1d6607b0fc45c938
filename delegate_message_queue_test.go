package memberlist

// This file tests how the user messages that arrive in packets are queued for NotifyMsg, and who
// owns their memory.

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/stretchr/testify/require"
)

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

// A user message stays in the buffer of a custom transport, unless that would keep far more memory
// alive than the message needs. A socket's buffer is reused, so messages in it are always copied.
func TestUserMessageIsCopiedUnlessPacketCanBeKept(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var got []byte
		m := newTestCluster(t).addNode("n1", noBackgroundWork, func(cfg *Config) {
			cfg.Delegate = &hookDelegate{msg: func(msg []byte) { got = msg }}
		})
		for _, c := range []struct {
			capacity    int
			owned, kept bool
		}{{16, true, true}, {16, false, false}, {readBufferSize, true, false}} {
			buf := append(append(make([]byte, 0, c.capacity), byte(userMsg)), "message"...)
			m.inbound.handlePackets([]datagram{{buf: buf, owned: c.owned}})
			synctest.Wait()
			require.Equal(t, "message", string(got))
			require.Equal(t, c.kept, &got[0] == &buf[1], "%+v", c)
			require.Equal(t, len(got), cap(got))
		}
	})
}

// The user messages of a packet share one buffer, but the application can append to any of them
// without overwriting the next.
func TestUserMessagesOfOnePacketAllowAppend(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var got []string
		m := newTestCluster(t).addNode("n1", noBackgroundWork, func(cfg *Config) {
			cfg.Delegate = &hookDelegate{msg: func(msg []byte) { got = append(got, string(append(msg, " and more"...))) }}
		})
		m.inbound.queueUserMessages([][]byte{[]byte("last"), {}, []byte("first")}, 0, destination{})
		synctest.Wait()
		require.Equal(t, []string{"first and more", " and more", "last and more"}, got)
	})
}

// As in hashicorp/memberlist, one message can wait while the application is handling another.
func TestHandoffQueueDepthOfOneHoldsOneMessage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var received atomic.Int64
		m := c.addNode("node", func(cfg *Config) {
			cfg.HandoffQueueDepth = 1
			cfg.Delegate = &hookDelegate{msg: func([]byte) { time.Sleep(100 * time.Millisecond); received.Add(1) }}
		})
		p := c.addFakePeer("peer", nil)
		for range 3 {
			p.send(m, []byte{byte(userMsg), 'x'})
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
		require.EqualValues(t, 2, received.Load())
	})
}

// User messages follow the events of the membership data that arrived before them, on every
// combination of paths.

// userMessagePaths are the two ways to send a user message.
var userMessagePaths = map[string]func(*Memberlist, *Node, []byte) error{
	"packet": (*Memberlist).SendBestEffort,
	"stream": (*Memberlist).SendReliable,
}

// recordOrder returns an option that records in order each user message, and each event once its
// slow callback has finished.
func recordOrder(order *inboxDelegate) func(*Config) {
	return func(cfg *Config) {
		cfg.Delegate = order
		cfg.Events = &eventRecorder{hook: func(kind string, n *Node) {
			time.Sleep(5 * time.Millisecond)
			order.NotifyMsg([]byte(kind + " " + n.Name))
		}}
	}
}

// delayAdmission returns an option that makes NotifyAlive take the given time for peers.
func delayAdmission(delay time.Duration) func(*Config) {
	return func(cfg *Config) {
		cfg.Alive = aliveFunc(func(n *Node) error {
			if n.Name != cfg.Name {
				time.Sleep(delay)
			}
			return nil
		})
	}
}

// introductions are the ways in which a receiver can learn of a sender.
var introductions = map[string]func(c *testCluster, sender, receiver *Memberlist){
	"sender joins": func(c *testCluster, sender, receiver *Memberlist) {
		_, err := sender.Join([]string{receiver.LocalNode().Address()})
		require.NoError(c.t, err)
	},
	"receiver joins": func(_ *testCluster, sender, receiver *Memberlist) {
		go receiver.Join([]string{sender.LocalNode().Address()})
		synctest.Wait()
	},
	"gossip": func(c *testCluster, _, receiver *Memberlist) {
		c.addFakePeer("p", nil).send(receiver, aliveOf("sender", 1).appendTo(nil))
		synctest.Wait()
	},
}

func TestOrderMessageFollowsJoinEvent(t *testing.T) {
	for path, send := range userMessagePaths {
		for name, introduce := range introductions {
			// The longer delay makes the responder send its state before it has decided.
			for _, delay := range []time.Duration{0, 700 * time.Millisecond} {
				t.Run(path+"/"+name+"/"+delay.String(), func(t *testing.T) {
					inBubble(t, func(t *testing.T) {
						c := newTestCluster(t)
						order := new(inboxDelegate)
						receiver := c.addNode("receiver", noPeriodicTasks, recordOrder(order), delayAdmission(delay))
						sender := c.addNode("sender", noPeriodicTasks)
						introduce(c, sender, receiver)
						require.NoError(t, send(sender, receiver.LocalNode(), []byte("hello")))
						time.Sleep(5 * time.Second)
						require.Equal(t, []string{"join receiver", "join sender", "hello"}, order.all())
					})
				})
			}
		}
	}
}

func TestOrderBlockedJoinDelaysMessagesOnce(t *testing.T) {
	for path, send := range userMessagePaths {
		t.Run(path, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				box := new(inboxDelegate)
				receiver := c.addNode("receiver", func(cfg *Config) {
					cfg.Delegate = box
					cfg.Merge = mergeFunc(func([]*Node) error { <-t.Context().Done(); return nil })
				})
				sender := c.addNode("sender", noPeriodicTasks)
				joinNode(t, sender, receiver)
				require.NoError(t, send(sender, receiver.LocalNode(), []byte("first")))
				time.Sleep(callbackTimeout)
				require.NoError(t, send(sender, receiver.LocalNode(), []byte("second")))
				synctest.Wait()
				require.Equal(t, []string{"first", "second"}, box.all())
			})
		})
	}
}

// The application gets the join event for a member before any user message that arrived with or
// after the member's alive message, with or without an AliveDelegate. Applications such as Serf
// rely on this order.
func TestEventsPrecedeLaterUserMessages(t *testing.T) {
	for name, alive := range map[string]AliveDelegate{
		"no AliveDelegate": nil,
		"AliveDelegate":    aliveFunc(func(*Node) error { time.Sleep(5 * time.Millisecond); return nil }),
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				var mu sync.Mutex
				var received []string
				record := func(s string) {
					mu.Lock()
					defer mu.Unlock()
					received = append(received, s)
				}
				m := c.addNode("n1", func(cfg *Config) {
					cfg.Alive = alive
					cfg.Delegate = &hookDelegate{msg: func(msg []byte) { record(string(msg)) }}
					cfg.Events = &eventRecorder{hook: func(what string, n *Node) {
						time.Sleep(20 * time.Millisecond)
						record(what + " " + n.Name)
					}}
				})
				p := c.addFakePeer("p", nil)
				join := p.alive(1)
				p.send(m, appendCompound(nil, [][]byte{join.appendTo(nil), []byte("\x08with it")}))
				p.send(m, []byte("\x08after it"))
				time.Sleep(time.Second)
				mu.Lock()
				defer mu.Unlock()
				require.Equal(t, []string{"join n1", "join p", "with it", "after it"}, received)
			})
		})
	}
}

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
