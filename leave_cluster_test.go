package memberlist

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// makeUnhealthy parts a node from the others until it doubts its own health.
func (c *mesh) makeUnhealthy(t *testing.T, m *Memberlist) {
	t.Helper()
	time.Sleep(time.Minute)
	c.network.Partition([]string{m.config.Name})
	time.Sleep(time.Minute)
	require.Greater(t, m.GetHealthScore(), 4)
}

// knowing counts the nodes that hold the one of that name to be in a state.
func knowing(nodes []*Memberlist, name string, state NodeStateType) int {
	n := 0
	for _, m := range nodes {
		if holdsFor(m, name, state) {
			n++
		}
	}
	return n
}

// Behind a translation of addresses, an answer arrives only at the address that a ping names, or only where the ping came from.
// Either confirms a departure.
func TestLeaveIsConfirmedAtEitherAddress(t *testing.T) {
	for _, named := range []bool{false, true} {
		bubble(t, func(t *testing.T) {
			c := newMesh(t)
			m, p := c.node("n1", still), c.puppet("p", nil)
			p.introduce(m)
			left := make(chan error, 1)
			go func() { left <- m.Leave(100 * time.Millisecond) }()
			synctest.Wait()
			for _, msg := range p.heard(pingMsg) {
				var asked ping
				require.NoError(t, asked.decode(msg.body))
				if named == (len(asked.SourceAddr) > 0) {
					p.send(m, appendAck(nil, asked.SeqNo, nil, 0))
				}
			}
			require.NoError(t, <-left)
		})
	}
}

// A program may say something, leave, and end. Somebody hears it, however rare gossip is, and however slowly the
// transport sends.
func TestLastBroadcastBeforeLeaveIsHeard(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"default settings":   func(*Config) {},
		"short ProbeTimeout": func(cfg *Config) { cfg.ProbeTimeout = 20 * time.Millisecond },
		"rare gossip":        func(cfg *Config) { cfg.GossipInterval = 5 * time.Second },
		"no gossip":          func(cfg *Config) { cfg.GossipInterval = 0 },
		"slow transport": func(cfg *Config) {
			cfg.Transport = &slowTransport{cfg.Transport.(*MockTransport), 100 * time.Millisecond}
		},
		"transport that needs seconds": func(cfg *Config) {
			cfg.Transport = &slowTransport{cfg.Transport.(*MockTransport), 2 * time.Second}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				nodes, programs := growGossiping(c, 8, func() *gossiping { return withQueue(8) }, change)
				for i, m := range nodes[:6] {
					programs[i].say(fmt.Sprint("goodbye of ", i))
					require.NoError(t, m.Leave(10*time.Second))
					require.NoError(t, m.Shutdown())
				}
				time.Sleep(time.Second)
				heard := map[string]bool{}
				for _, p := range programs {
					p.mu.Lock()
					for text := range p.heard {
						heard[text] = true
					}
					p.mu.Unlock()
				}
				requireLen(t, heard, 6)
			})
		})
	}
}

// A second node of a name tells nobody, and behind a slow GetBroadcasts some turn of gossip always waits.
func TestLeaveDoesNotWaitForGossipThatNeverComes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(4)
		second := c.node("second", func(cfg *Config) {
			cfg.Name, cfg.Transport = "n3", &slowTransport{cfg.Transport.(*MockTransport), time.Millisecond}
			cfg.Delegate = &hooks{broadcasts: func(int, int) [][]byte { time.Sleep(300 * time.Millisecond); return nil }}
		})
		_, err := second.Join([]string{nodes[0].LocalNode().Address()})
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		began := time.Now()
		require.NoError(t, second.Leave(time.Minute))
		require.Less(t, time.Since(began), 3*time.Second)
		require.NoError(t, second.Shutdown())
		time.Sleep(time.Second) // the last call ends
	})
}

// The copies of the last broadcast go to different members, also if the program has fewer of them than the node would send.
func TestLastBroadcastReachesAsManyAsItHasCopies(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes, programs := growGossiping(newMesh(t), 6, func() *gossiping { return withQueue(6) }, ownTransport,
			func(cfg *Config) { cfg.RetransmitMult = 10 })
		time.Sleep(5 * time.Second)
		programs[0].say("goodbye")
		require.NoError(t, nodes[0].Leave(time.Second))
		synctest.Wait()
		heard := 0
		for _, p := range programs {
			heard += p.hears()
		}
		require.Equal(t, 4, heard)
	})
}

// slowTransport needs some time for each packet.
type slowTransport struct {
	*MockTransport
	wait time.Duration
}

func (s *slowTransport) WriteToAddress(b []byte, to Address) (time.Time, error) {
	if s.wait > 0 {
		pause(s.ctx, s.wait)
	}
	return s.MockTransport.WriteToAddress(b, to)
}

// Members that were made up do not hold up a Leave: those that have answered before are asked
// first.
func TestLeaveAsksThoseThatExist(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(5)
		time.Sleep(10 * time.Second)
		c.makeUp(300)
		took := duration(func() { require.NoError(t, nodes[0].Leave(5*time.Second)) })
		require.Less(t, took, 2*time.Second)
	})
}

func TestLeaveIsConfirmedByLateAnswers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes := newMesh(t).grow(4, func(cfg *Config) {
			cfg.Transport, cfg.ProbeTimeout = &slowTransport{cfg.Transport.(*MockTransport), 100 * time.Millisecond}, 10*time.Millisecond
			cfg.Transport = noStreamsAfter{cfg.Transport.(*slowTransport), time.Now().Add(time.Second)}
		})
		time.Sleep(5 * time.Second)
		require.NoError(t, nodes[0].Leave(time.Second))
	})
}

// noStreamsAfter gets no connection from a moment on.
type noStreamsAfter struct {
	*slowTransport
	moment time.Time
}

func (n noStreamsAfter) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	if time.Now().After(n.moment) {
		return nil, os.ErrDeadlineExceeded
	}
	return n.slowTransport.DialAddressTimeout(to, timeout)
}

// Leave writes the peers file, but does not wait for a disk that hangs longer than it may.
func TestLeaveKeepsToItsContextWhileTheDiskHangs(t *testing.T) {
	m := newMesh(t).node("n1", func(cfg *Config) { cfg.PeersFile = filepath.Join(t.TempDir(), "peers") })
	m.peers.file.Lock() // as while it is written
	defer m.peers.file.Unlock()
	require.Less(t, duration(func() { require.NoError(t, m.Leave(10*time.Millisecond)) }), peersLastWrite/2)
}

// A node that has left answers, exchanges and hears, but nothing that others say
// makes it a member again.
func TestNodeThatLeftGoesOnAnswering(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(3)
		gone := nodes[0]
		addr := &net.UDPAddr{IP: gone.LocalNode().Addr, Port: int(gone.LocalNode().Port)}
		require.NoError(t, gone.Leave(5*time.Second))

		_, err := nodes[1].Ping("n1", addr)
		require.NoError(t, err)
		newcomer := c.node("n4")
		joinNode(t, newcomer, gone)
		within(t, 5*time.Second, "the newcomer is known", func() bool { return nodes[1].NumMembers() == 3 })
		require.Contains(t, memberNames(gone), "n4")
		require.NotContains(t, memberNames(newcomer), "n1")

		p := c.puppet("p", nil)
		self := gone.LocalNode()
		for _, incarnation := range []uint32{1, 2, 100} {
			p.send(gone, (&alive{
				Incarnation: incarnation, Node: borrow("n1"), Addr: self.Addr, Port: self.Port, Vsn: []byte{1, 5, 2, 0, 0, 0},
			}).appendTo(nil))
		}
		synctest.Wait()
		require.Equal(t, StateLeft, gone.LocalNode().State)
		require.NotContains(t, memberNames(gone), "n1")
	})
}

// The departure on a stream is a push/pull with one entry, the node itself, and without
// user state. The answer, read to its end, is the proof; other ends of the stream are
// none (W90).
func TestLeaveOnStreamIsAPushPullOfOneEntry(t *testing.T) {
	for what, run := range map[string]struct {
		answer func(p *puppet, s remoteState) []byte
		fails  bool
	}{
		"answered":  {func(p *puppet, s remoteState) []byte { return p.state(s.join, []byte("text"), p.self()) }, false},
		"refused":   {func(*puppet, remoteState) []byte { return (&errorReply{Error: borrow("no")}).appendTo(nil) }, true},
		"cut short": {func(p *puppet, s remoteState) []byte { return p.state(s.join, []byte("text"), p.self())[:20] }, true},
		"incompatible": {func(p *puppet, s remoteState) []byte {
			n := p.self()
			n.Vsn = []byte{3, 5, 4, 0, 0, 0}
			return p.state(s.join, nil, n)
		}, true},
	} {
		t.Run(what, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				m := c.node("n1", quiet, func(cfg *Config) {
					cfg.Delegate = &hooks{local: func(bool) []byte { t.Error("asked for user state"); return nil }}
				})
				p := c.puppet("p", nil)
				received := p.acceptState(func(s remoteState) []byte { return run.answer(p, s) })
				p.introduce(m)
				err := m.Leave(5 * time.Second)
				require.Equal(t, run.fails, err != nil, "%v", err)
				states := received()
				require.NotEmpty(t, states)
				require.False(t, states[0].join)
				require.Empty(t, states[0].user)
				requireLen(t, states[0].nodes, 1)
				require.Equal(t, StateLeft, states[0].nodes[0].State)
				require.Equal(t, m.LocalNode().Name, states[0].nodes[0].Name.own())
				require.Equal(t, incarnationOf(m, "n1"), states[0].nodes[0].Incarnation)
			})
		})
	}
}

// mixedCluster returns a node without gossip rounds and eight members that ack without a digest, as
// nodes of hashicorp/memberlist do.
func mixedCluster(t *testing.T) (m *Memberlist, members []*puppet) {
	c := newMesh(t)
	m = c.node("n1", func(cfg *Config) { cfg.GossipNodes, cfg.PushPullInterval = 0, time.Hour })
	for _, name := range nodeNames("p", 8) {
		p := c.puppet(name, nil)
		p.introduce(m)
		p.answerPings(m)
		members = append(members, p)
	}
	time.Sleep(3 * time.Second)
	return m, members
}

// hashicorp/memberlist refuses the new address of a restarted node unless it has received the leave
// message, so in a mixed cluster that message goes directly to every member.
func TestLeaveReachesEveryMemberOfAMixedCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m, members := mixedCluster(t)
		require.NoError(t, m.Leave(5*time.Second))
		synctest.Wait()
		for _, p := range members {
			require.NotEmpty(t, p.heard(deadMsg), p.name)
		}
	})
}

// In a mixed cluster, Leave lingers for members that have just left and may be restarting.
func TestLeaveReachesAMemberThatIsRestarting(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m, members := mixedCluster(t)
		p := members[0]
		p.send(m, (&dead{Incarnation: 1, Node: borrow(p.name), From: borrow(p.name)}).appendTo(nil))
		synctest.Wait()
		left := make(chan error)
		go func() { left <- m.Leave(5 * time.Second) }()
		time.Sleep(m.config.GossipInterval)
		p.forget()
		p.send(m, p.alive(2).appendTo(nil))
		require.NoError(t, <-left)
		synctest.Wait()
		require.True(t, slices.ContainsFunc(p.heard(deadMsg), func(h heard) bool {
			var d dead
			return d.decode(h.body) == nil && d.Node.is("n1")
		}))
	})
}
