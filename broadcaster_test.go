package memberlist

// This file tests the Broadcaster on running nodes.

import (
	"bytes"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBroadcasterRebroadcastsNewMessages(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		_, shared := growTextSets(c, 4, noPushPull)
		// n1 can reach only n2.
		c.network.Cut("n1", "n3")
		c.network.Cut("n1", "n4")
		require.NoError(t, shared[0].Broadcast("k", []byte("hello")))
		waitUntil(t, 5*time.Second, "every peer has the message", func() bool {
			return len(shared[1].all()) == 1 && len(shared[2].all()) == 1 && len(shared[3].all()) == 1
		})
		// The gossip dies down, because each node retransmits only for a limited time.
		time.Sleep(20 * time.Second)
		for _, s := range shared {
			require.Zero(t, s.attached.Load().queue.NumQueued())
		}
	})
}

func TestBroadcasterExchangesStateAndMeta(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		a, b := newTextSet(), newTextSet()
		a.Meta = func() []byte { return []byte("meta of a") }
		a.add("one")
		b.add("two")
		first := c.addNode("a", func(cfg *Config) { cfg.Delegate = a })
		second := c.addNode("b", func(cfg *Config) { cfg.Delegate = b })
		joinNode(t, second, first)
		require.ElementsMatch(t, []string{"one", "two"}, a.all())
		require.ElementsMatch(t, []string{"one", "two"}, b.all())
		require.Equal(t, "meta of a", string(statusOf(second, "a").Node.Meta))
	})
}

func TestBroadcasterCallbacksAreOptional(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		b := new(Broadcaster)
		first := c.addNode("a", func(cfg *Config) { cfg.Delegate = b })
		second := newTextSet()
		joinNode(t, first, c.addNode("b", func(cfg *Config) { cfg.Delegate = second }))
		require.NoError(t, b.Broadcast("", []byte("hello")))
		require.NoError(t, first.SendReliable(first.LocalNode(), []byte("to itself")))
		waitUntil(t, 5*time.Second, "the broadcast arrives", func() bool { return len(second.all()) == 1 })
	})
}

// In a cluster of fewer than ten members, the transmit limit equals RetransmitMult.
func TestBroadcasterUsesConfiguredRetransmitMult(t *testing.T) {
	for _, mult := range []int{DefaultLANConfig().RetransmitMult, 7} {
		t.Run(fmt.Sprint(mult), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				b := new(Broadcaster)
				newTestCluster(t).addNode("n1", noPeriodicTasks, func(cfg *Config) {
					cfg.Delegate = b
					cfg.RetransmitMult = mult
				})
				require.NoError(t, b.Broadcast("k", []byte("hello")))
				for i := range mult {
					require.Len(t, b.GetBroadcasts(0, 1000), 1, "transmission %d of %d", i+1, mult)
				}
				require.Empty(t, b.GetBroadcasts(0, 1000), "after %d transmissions", mult)
			})
		})
	}
}

func TestBroadcasterKeepsNewestMessagePerKey(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTextSet()
		newTestCluster(t).addNode("n1", noPeriodicTasks, func(cfg *Config) { cfg.Delegate = s })
		for _, b := range [][2]string{{"k", "1"}, {"other", "2"}, {"k", "3"}, {"", "4"}, {"", "5"}} {
			require.NoError(t, s.Broadcast(b[0], []byte(b[1])))
		}
		queued := bytes.Join(s.GetBroadcasts(0, 1000), []byte(" "))
		require.ElementsMatch(t, strings.Fields("2 3 4 5"), strings.Fields(string(queued)))
	})
}

func TestBroadcasterSerializesReceive(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		running, calls := 0, 0 // deliberately unguarded, for the race detector to check
		b := &Broadcaster{Receive: func([]byte) (string, bool) {
			running++
			calls++
			require.Equal(t, 1, running)
			time.Sleep(time.Second)
			running--
			return "", false
		}}
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) { cfg.Delegate = b })
		sender := c.addNode("n2")
		joinNode(t, sender, m)
		for range 3 {
			require.NoError(t, sender.SendReliable(m.LocalNode(), []byte("stream")))
			require.NoError(t, sender.SendBestEffort(m.LocalNode(), []byte("packet")))
		}
		time.Sleep(10 * time.Second)
		b.attached.Load().receiveSem <- struct{}{} // waits until all calls have returned
		require.Equal(t, 6, calls)
	})
}

// BroadcastLimit is the longest message that fits into one packet. Such a message arrives in a
// packet of the usual size, and a longer message is rejected.
func TestBroadcasterLimitMatchesPacketSpace(t *testing.T) {
	key := bytes.Repeat([]byte{1}, 16)
	for name, change := range map[string]func(*Config){
		"plain":       func(cfg *Config) { cfg.EnableCompression = false },
		"compression": func(*Config) {},
		"label":       func(cfg *Config) { cfg.Label = strings.Repeat("x", 100) },
		"encryption":  func(cfg *Config) { cfg.SecretKey = key },
		"version 1":   func(cfg *Config) { cfg.SecretKey, cfg.ProtocolVersion = key, 1 },
		"encryption, label and small buffer": func(cfg *Config) {
			cfg.SecretKey, cfg.Label, cfg.UDPBufferSize = key, "label", 300
		},
		"large buffer": func(cfg *Config) { cfg.UDPBufferSize = 1 << 20 },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				s := newTextSet()
				m := c.addNode("n1", func(cfg *Config) {
					cfg.Delegate, cfg.ProbeInterval = s, 0
					change(cfg)
				})
				cfg := *m.config
				p := c.addFakePeer("p", &cfg)
				p.announceTo(m)
				time.Sleep(10 * time.Second) // until the update about p has been gossiped
				p.clearReceived()

				limit := m.BroadcastLimit()
				require.ErrorIs(t, s.Broadcast("k", make([]byte, limit+1)), ErrTooLarge)
				random := make([]byte, limit)
				for i := range random {
					random[i] = byte(i * i * 7 >> 3) // barely compressible
				}
				require.NoError(t, s.Broadcast("k", random))
				time.Sleep(2 * time.Second)
				received := p.received(userMsg)
				require.NotEmpty(t, received)
				for _, h := range received {
					require.Equal(t, random, h.body)
					require.LessOrEqual(t, h.packetSize, m.config.UDPBufferSize+packetSlack)
				}
				require.NotEmpty(t, (&fixedSizeBroadcaster{limit}).GetBroadcasts(userOverhead, m.outbound.framer.gossipSpace()))
				if limit < maxPartLen-1 { // one more byte must not fit
					require.Empty(t,
						(&fixedSizeBroadcaster{limit + 1}).GetBroadcasts(userOverhead, m.outbound.framer.gossipSpace()))
				}
			})
		})
	}
}

// fixedSizeBroadcaster returns one message of the given size whenever it fits.
type fixedSizeBroadcaster struct{ size int }

func (o *fixedSizeBroadcaster) GetBroadcasts(overhead, limit int) [][]byte {
	if overhead+o.size > limit {
		return nil
	}
	return [][]byte{make([]byte, o.size)}
}

func TestBroadcasterDoesNotRebroadcastOversized(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := &Broadcaster{Receive: func([]byte) (string, bool) { return "k", true }}
		m := newTestCluster(t).addNode("n1", noPeriodicTasks, func(cfg *Config) { cfg.Delegate = b })
		b.NotifyMsg(make([]byte, m.BroadcastLimit()+1))
		require.Zero(t, b.attached.Load().queue.NumQueued())
		b.NotifyMsg(make([]byte, m.BroadcastLimit()))
		require.Equal(t, 1, b.attached.Load().queue.NumQueued())
	})
}

// Without gossip rounds, user broadcasts follow the probes in packets of their own, so even a
// message that would not fit beside a ping is delivered.
func TestBroadcasterDeliversLongestMessageWithoutGossip(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes, shared := growTextSets(c, 2, noPushPull, func(cfg *Config) { cfg.GossipInterval = 0 })
		text := strings.Repeat("x", nodes[0].BroadcastLimit())
		require.NoError(t, shared[0].Broadcast("k", []byte(text)))
		time.Sleep(time.Minute)
		require.Equal(t, []string{text}, shared[1].all())
		require.Zero(t, shared[0].attached.Load().queue.NumQueued())
	})
}

func TestBroadcasterQueueIsBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := &Broadcaster{Receive: func([]byte) (string, bool) { return "", true }}
		m := newTestCluster(t).addNode("n1", noPeriodicTasks, func(cfg *Config) { cfg.Delegate = b })
		for i := range maxUserBroadcasts {
			require.NoError(t, b.Broadcast(fmt.Sprint(i), []byte("x")))
		}
		require.ErrorIs(t, b.Broadcast("one more", []byte("x")), ErrQueueFull)
		require.NoError(t, b.Broadcast("7", []byte("newer")), "a full queue accepts a replacement")
		b.NotifyMsg([]byte("y"))
		require.Equal(t, maxUserBroadcasts, b.attached.Load().queue.NumQueued())
		require.EqualValues(t, 2, metricValues(m)["dropped_total "+dropKindBroadcast])
	})
}

func TestBroadcasterServesOneNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		s := newTextSet()
		use := func(cfg *Config) { cfg.Delegate = s }
		require.ErrorIs(t, s.Broadcast("k", nil), errNotAttached)
		require.Nil(t, s.GetBroadcasts(0, 1000))
		s.NotifyMsg([]byte("nobody hears"))

		// After a failed Create, the Broadcaster can still be attached to another node.
		rejected := c.config("n1")
		use(rejected)
		_, network, err := net.ParseCIDR("192.0.2.0/24")
		require.NoError(t, err)
		rejected.CIDRsAllowed = []net.IPNet{*network}
		_, err = Create(rejected)
		require.ErrorIs(t, err, ErrRejected)
		require.ErrorIs(t, s.Broadcast("k", nil), ErrShutdown)

		m := c.addNode("n2", use)
		require.NoError(t, s.Broadcast("k", []byte("x")))
		second := c.config("n3")
		use(second)
		_, err = Create(second)
		require.ErrorIs(t, err, errDelegateInUse)
		require.NoError(t, s.Broadcast("k", []byte("x")), "the Broadcaster still serves the first node")

		require.NoError(t, m.Shutdown())
		require.ErrorIs(t, s.Broadcast("k", nil), ErrShutdown)
		c.addNode("n4", use)
		require.NoError(t, s.Broadcast("k", []byte("x")))
	})
}
