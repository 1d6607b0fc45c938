package memberlist

import (
	"bytes"
	"fmt"
	"net"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// texts is a set of texts that a cluster shares by a Broadcaster. A text is news once.
type texts struct {
	Broadcaster
	mu   sync.Mutex
	have []string
}

func newTexts() *texts {
	s := new(texts)
	s.Receive = func(msg []byte) (string, bool) { return string(msg), s.add(string(msg)) }
	s.State = func() []byte { return []byte(strings.Join(s.all(), " ")) }
	s.Merge = func(state []byte) {
		for text := range strings.FieldsSeq(string(state)) {
			s.add(text)
		}
	}
	return s
}

func (s *texts) add(text string) (news bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.have, text) {
		return false
	}
	s.have = append(s.have, text)
	return true
}

func (s *texts) all() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.have)
}

// growTexts makes a cluster whose nodes share texts.
func growTexts(c *mesh, n int, changes ...func(*Config)) (nodes []*Memberlist, shared []*texts) {
	share := func(cfg *Config) {
		s := newTexts()
		cfg.Delegate, shared = s, append(shared, s)
	}
	return c.grow(n, append(changes, share)...), shared
}

func noExchanges(cfg *Config) { cfg.PushPullInterval = 0 }

func TestBroadcasterPassesOnWhatIsNews(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		_, shared := growTexts(c, 4, noExchanges)
		// What n1 sends reaches n2 alone.
		c.network.Cut("n1", "n3")
		c.network.Cut("n1", "n4")
		require.NoError(t, shared[0].Broadcast("k", []byte("hello")))
		within(t, 5*time.Second, "all have it", func() bool {
			return len(shared[1].all()) == 1 && len(shared[2].all()) == 1 && len(shared[3].all()) == 1
		})
		// It comes to rest: each node sends it for a while, and no longer.
		time.Sleep(20 * time.Second)
		for _, s := range shared {
			require.Zero(t, s.to.Load().queue.NumQueued())
		}
	})
}

func TestBroadcasterExchangesStateAndTellsMeta(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		a, b := newTexts(), newTexts()
		a.Meta = func() []byte { return []byte("meta of a") }
		a.add("one")
		b.add("two")
		first := c.node("a", func(cfg *Config) { cfg.Delegate = a })
		second := c.node("b", func(cfg *Config) { cfg.Delegate = b })
		joinNode(t, second, first)
		require.ElementsMatch(t, []string{"one", "two"}, a.all())
		require.ElementsMatch(t, []string{"one", "two"}, b.all())
		require.Equal(t, "meta of a", string(statusOf(second, "a").Node.Meta))
	})
}

// All fields are optional.
func TestBroadcasterWithoutCallbacks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		b := new(Broadcaster)
		first := c.node("a", func(cfg *Config) { cfg.Delegate = b })
		second := newTexts()
		joinNode(t, first, c.node("b", func(cfg *Config) { cfg.Delegate = second }))
		require.NoError(t, b.Broadcast("", []byte("hello")))
		require.NoError(t, first.SendReliable(first.LocalNode(), []byte("to itself")))
		within(t, 5*time.Second, "it arrives", func() bool { return len(second.all()) == 1 })
	})
}

func TestNewestBroadcastOfAKeyReplacesTheOlderOnes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTexts()
		newMesh(t).node("n1", still, func(cfg *Config) { cfg.Delegate = s })
		for _, b := range [][2]string{{"k", "1"}, {"other", "2"}, {"k", "3"}, {"", "4"}, {"", "5"}} {
			require.NoError(t, s.Broadcast(b[0], []byte(b[1])))
		}
		queued := bytes.Join(s.GetBroadcasts(0, 1000), []byte(" "))
		require.ElementsMatch(t, strings.Fields("2 3 4 5"), strings.Fields(string(queued)))
	})
}

func TestReceiveIsNotCalledConcurrently(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		running, calls := 0, 0 // not guarded: the race detector looks
		b := &Broadcaster{Receive: func([]byte) (string, bool) {
			running++
			calls++
			require.Equal(t, 1, running)
			time.Sleep(time.Second)
			running--
			return "", false
		}}
		c := newMesh(t)
		m := c.node("n1", func(cfg *Config) { cfg.Delegate = b })
		sender := c.node("n2")
		joinNode(t, sender, m)
		for range 3 {
			require.NoError(t, sender.SendReliable(m.LocalNode(), []byte("stream")))
			require.NoError(t, sender.SendBestEffort(m.LocalNode(), []byte("packet")))
		}
		time.Sleep(10 * time.Second)
		b.to.Load().receiving <- struct{}{} // all are done
		require.Equal(t, 6, calls)
	})
}

// BroadcastLimit is what one packet takes: such a message arrives in a packet of
// the usual size, and a longer one is refused.
func TestBroadcastLimitIsWhatAPacketTakes(t *testing.T) {
	key := bytes.Repeat([]byte{1}, 16)
	for name, change := range map[string]func(*Config){
		"plain":       func(cfg *Config) { cfg.EnableCompression = false },
		"compression": func(*Config) {},
		"label":       func(cfg *Config) { cfg.Label = strings.Repeat("x", 100) },
		"encryption":  func(cfg *Config) { cfg.SecretKey = key },
		"version 1":   func(cfg *Config) { cfg.SecretKey, cfg.ProtocolVersion = key, 1 },
		"all, small": func(cfg *Config) {
			cfg.SecretKey, cfg.Label, cfg.UDPBufferSize = key, "label", 300
		},
		"large": func(cfg *Config) { cfg.UDPBufferSize = 1 << 20 },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				s := newTexts()
				m := c.node("n1", func(cfg *Config) {
					cfg.Delegate, cfg.ProbeInterval = s, 0
					change(cfg)
				})
				cfg := *m.config
				p := c.puppet("p", &cfg)
				p.introduce(m)
				time.Sleep(10 * time.Second) // the news of p has been told
				p.forget()

				limit := m.BroadcastLimit()
				require.ErrorIs(t, s.Broadcast("k", make([]byte, limit+1)), ErrTooLarge)
				random := make([]byte, limit)
				for i := range random {
					random[i] = byte(i * i * 7 >> 3) // hardly compressible
				}
				require.NoError(t, s.Broadcast("k", random))
				time.Sleep(2 * time.Second)
				heard := p.heard(userMsg)
				require.NotEmpty(t, heard)
				for _, h := range heard {
					require.Equal(t, random, h.body)
					require.LessOrEqual(t, h.size, m.config.UDPBufferSize+uncounted)
				}
				require.NotEmpty(t, (&oneMessage{limit}).GetBroadcasts(userOverhead, m.outbound.wire.gossipSpace()))
				if limit < maxPartLen-1 { // and one more byte would not fit
					require.Empty(t, (&oneMessage{limit + 1}).GetBroadcasts(userOverhead, m.outbound.wire.gossipSpace()))
				}
			})
		})
	}
}

// oneMessage has one message of a size, if there is room for it.
type oneMessage struct{ size int }

func (o *oneMessage) GetBroadcasts(overhead, limit int) [][]byte {
	if overhead+o.size > limit {
		return nil
	}
	return [][]byte{make([]byte, o.size)}
}

func TestMessageThatIsTooLongIsNotPassedOn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := &Broadcaster{Receive: func([]byte) (string, bool) { return "k", true }}
		m := newMesh(t).node("n1", still, func(cfg *Config) { cfg.Delegate = b })
		b.NotifyMsg(make([]byte, m.BroadcastLimit()+1))
		require.Zero(t, b.to.Load().queue.NumQueued())
		b.NotifyMsg(make([]byte, m.BroadcastLimit()))
		require.Equal(t, 1, b.to.Load().queue.NumQueued())
	})
}

// Without gossip, a message that does not fit beside a ping is given up in the end.
func TestBroadcasterGivesUpWhatFitsBesideNoPing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes, shared := growTexts(c, 2, noExchanges, func(cfg *Config) { cfg.GossipInterval = 0 })
		require.NoError(t, shared[0].Broadcast("k", make([]byte, nodes[0].BroadcastLimit())))
		time.Sleep(time.Hour)
		require.Zero(t, shared[0].to.Load().queue.NumQueued())
	})
}

func TestQueueOfABroadcasterIsBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := &Broadcaster{Receive: func([]byte) (string, bool) { return "", true }}
		m := newMesh(t).node("n1", still, func(cfg *Config) { cfg.Delegate = b })
		for i := range maxUserBroadcasts {
			require.NoError(t, b.Broadcast(fmt.Sprint(i), []byte("x")))
		}
		require.ErrorIs(t, b.Broadcast("one more", []byte("x")), ErrQueueFull)
		require.NoError(t, b.Broadcast("7", []byte("newer")), "it replaces another one")
		b.NotifyMsg([]byte("y"))
		require.Equal(t, maxUserBroadcasts, b.to.Load().queue.NumQueued())
		for _, metric := range m.Metrics() {
			if metric.Name == "memberlist_dropped_total" && slices.Contains(metric.Labels, droppedBroadcast) {
				require.EqualValues(t, 2, metric.Value)
			}
		}
	})
}

func TestBroadcasterServesOneNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		s := newTexts()
		use := func(cfg *Config) { cfg.Delegate = s }
		require.ErrorIs(t, s.Broadcast("k", nil), errNotAttached)
		require.Nil(t, s.GetBroadcasts(0, 1000))
		s.NotifyMsg([]byte("nobody hears"))

		// A Create that fails leaves it free.
		refused := c.config("n1")
		use(refused)
		_, network, err := net.ParseCIDR("192.0.2.0/24")
		require.NoError(t, err)
		refused.CIDRsAllowed = []net.IPNet{*network}
		_, err = Create(refused)
		require.ErrorIs(t, err, ErrRejected)
		require.ErrorIs(t, s.Broadcast("k", nil), ErrShutdown)

		m := c.node("n2", use)
		require.NoError(t, s.Broadcast("k", []byte("x")))
		second := c.config("n3")
		use(second)
		_, err = Create(second)
		require.ErrorIs(t, err, errDelegateInUse)
		require.NoError(t, s.Broadcast("k", []byte("x")), "it still serves the first one")

		require.NoError(t, m.Shutdown())
		require.ErrorIs(t, s.Broadcast("k", nil), ErrShutdown)
		c.node("n4", use)
		require.NoError(t, s.Broadcast("k", []byte("x")))
	})
}

// attached is told its node, and does something with it.
type attached struct {
	hooks
	told func(*Memberlist) error
}

func (a *attached) AttachMemberlist(m *Memberlist) error { return a.told(m) }

// Methods may be called from any callback, AttachMemberlist too.
func TestMethodsCanBeCalledWhileTheDelegateIsAttached(t *testing.T) {
	for name, call := range map[string]func(*Memberlist){
		"members": func(m *Memberlist) {
			require.Empty(t, m.Members())
			require.Zero(t, m.NumMembers())
			require.Nil(t, m.LocalNode())
		},
		"reports": func(m *Memberlist) {
			m.Snapshot()
			m.GetHealthScore()
			m.Metrics()
			m.BroadcastLimit()
			m.KeyringStatus()
			require.False(t, m.Settled())
			m.StatusHandler(StatusOptions{}).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
		},
		"what sends or changes": func(m *Memberlist) {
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
				cfg := newMesh(t).config("n1")
				cfg.Delegate = &attached{told: func(m *Memberlist) error { call(m); return nil }}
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
