package memberlist

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// stoppable is the transport of a process that can be stopped. Then nothing is read any more, but the system still accepts
// streams for it.
type stoppable struct {
	*MockTransport
	packets chan *Packet
	streams chan net.Conn
	hold    atomic.Pointer[func(net.Conn)] // what happens to streams after that
}

func newStoppable(t Transport, done <-chan struct{}) *stoppable {
	s := &stoppable{MockTransport: t.(*MockTransport), packets: make(chan *Packet, 1000), streams: make(chan net.Conn, 1000)}
	go func() {
		for {
			select {
			case packet := <-s.MockTransport.PacketCh():
				if s.hold.Load() == nil {
					s.packets <- packet
				}
			case conn := <-s.MockTransport.StreamCh():
				if hold := s.hold.Load(); hold != nil {
					go (*hold)(conn)
				} else {
					s.streams <- conn
				}
			case <-done:
				return
			}
		}
	}()
	return s
}

func (s *stoppable) PacketCh() <-chan *Packet  { return s.packets }
func (s *stoppable) StreamCh() <-chan net.Conn { return s.streams }

// blocking is a program's transport of which each call can block.
type blocking struct {
	*MockTransport
	until atomic.Pointer[chan struct{}]
}

func (b *blocking) wait() {
	if until := b.until.Load(); until != nil {
		<-*until
	}
}

func (b *blocking) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	b.wait()
	return b.MockTransport.FinalAdvertiseAddr(ip, port)
}

func (b *blocking) WriteToAddress(packet []byte, to Address) (time.Time, error) {
	b.wait()
	return b.MockTransport.WriteToAddress(packet, to)
}

func (b *blocking) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	b.wait()
	return b.MockTransport.DialAddressTimeout(to, timeout)
}

func (b *blocking) Shutdown() error {
	b.wait()
	return b.MockTransport.Shutdown()
}

// Each method returns within its limit, whoever is silent: another process that was stopped, or the program's transport.
func TestEveryWaitHasAnEnd(t *testing.T) {
	t.Parallel()
	confirmed := []string{"Leave", "LeaveContext", "UpdateNode", "UpdateNodeContext", "Forget"}
	packets := []string{"SendBestEffort", "SendTo", "SendToAddress", "SendToUDP"} // these block as long as the transport
	for _, silent := range []string{"the other node does not read", "the other node does not answer", "the transport blocks"} {
		for _, method := range slices.Sorted(maps.Keys(methods)) {
			if silent == "the transport blocks" && slices.Contains(packets, method) {
				continue
			}
			t.Run(silent+"/"+method, func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					s, done := &stage{mesh: newMesh(t)}, make(chan struct{})
					var own *blocking
					var its *stoppable
					s.node = s.mesh.node("node", func(cfg *Config) {
						own = &blocking{MockTransport: cfg.Transport.(*MockTransport)}
						cfg.Transport = own
					})
					s.other = s.mesh.node("other", func(cfg *Config) {
						its = newStoppable(cfg.Transport, done)
						cfg.Transport = its
					})
					s.p = s.puppet("p", nil)
					joinNode(t, s.other, s.node)
					doesNotAnswer := func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) }
					doesNotRead := func(conn net.Conn) { <-done; _ = conn.Close() }
					switch silent {
					case "the transport blocks":
						own.until.Store(&done)
					case "the other node does not read":
						its.hold.Store(&doesNotRead)
					default:
						its.hold.Store(&doesNotAnswer)
					}
					limit := 2*s.node.config.TCPTimeout + 2*callbackGrace
					if slices.Contains(confirmed, method) {
						limit = defaultWait
					}
					require.LessOrEqual(t, duration(func() { methods[method](s) }), limit)
					close(done)
					require.NoError(t, s.node.Shutdown())
					require.NoError(t, s.other.Shutdown())
					time.Sleep(time.Minute) // for what was blocked
				})
			})
		}
	}
}

// So do Create, and a ping with a limit of its own.
func TestTransportThatBlocksKeepsNobodyWaiting(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done := newMesh(t), make(chan struct{})
		defer time.Sleep(time.Minute)
		defer close(done)
		cfg := c.config("n1")
		own := &blocking{MockTransport: cfg.Transport.(*MockTransport)}
		cfg.Transport = own
		m := c.start(cfg)
		own.until.Store(&done)
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		require.LessOrEqual(t, duration(func() {
			_, err := m.PingContext(ctx, "n1", &own.addr)
			require.ErrorIs(t, err, ErrTimeout)
		}), 300*time.Millisecond+callbackGrace)
		var looked atomic.Bool
		go func() {
			for range m.Views(context.Background(), time.Second) {
			}
			looked.Store(true)
		}()
		time.Sleep(time.Second)
		go m.Shutdown()
		time.Sleep(time.Second)
		require.True(t, looked.Load(), "Shutdown ends what runs before the transport has ended")

		again := c.config("n2")
		blocks := &blocking{MockTransport: again.Transport.(*MockTransport)}
		blocks.until.Store(&done)
		again.Transport = blocks
		require.LessOrEqual(t, duration(func() {
			_, err := Create(again)
			require.ErrorIs(t, err, ErrTimeout)
		}), again.TCPTimeout+callbackGrace)
	})
}

// A long message reaches a node that reads slowly. One that has stopped to read ends it.
func TestLongMessagesToSlowReaders(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		near, far := net.Pipe()
		const pieces = 10
		go func() {
			for range pieces {
				time.Sleep(9 * time.Second)
				_, _ = io.ReadFull(far, make([]byte, writePiece))
			}
		}()
		c := &patientConn{Conn: near, limit: 10 * time.Second}
		require.Equal(t, pieces*9*time.Second, duration(func() {
			n, err := c.Write(make([]byte, pieces*writePiece))
			require.NoError(t, err)
			require.Equal(t, pieces*writePiece, n)
		}))
		require.LessOrEqual(t, duration(func() {
			_, err := c.Write(make([]byte, pieces*writePiece))
			require.True(t, isTimeout(err))
		}), 11*time.Second)
	})
}

// oneWrite is a transport on whose streams only the first write of each side arrives.
type oneWrite struct {
	*MockTransport
	streams chan net.Conn
}

type oneWriteConn struct {
	net.Conn
	written atomic.Bool
}

func (c *oneWriteConn) Write(b []byte) (int, error) {
	if c.written.Swap(true) {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func newOneWrite(t Transport, done <-chan struct{}) *oneWrite {
	o := &oneWrite{t.(*MockTransport), make(chan net.Conn)}
	go func() {
		for {
			select {
			case conn := <-o.MockTransport.StreamCh():
				select {
				case o.streams <- &oneWriteConn{Conn: conn}:
				case <-done:
				}
			case <-done:
				return
			}
		}
	}()
	return o
}

func (o *oneWrite) StreamCh() <-chan net.Conn { return o.streams }

func (o *oneWrite) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	conn, err := o.MockTransport.DialAddressTimeout(to, timeout)
	if err != nil {
		return nil, err
	}
	return &oneWriteConn{Conn: conn}, nil
}

// hashicorp/memberlist writes once on each side of a stream, and some transports rely on that. Nodes on them exchange
// everything, also if their views differ for good.
func TestTransportThatLosesSecondWrites(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done, lines := newMesh(t), make(chan struct{}), new(logLines)
		defer close(done)
		var merged [2]atomic.Int32
		start := func(i int, name string) *Memberlist {
			return c.node(name, func(cfg *Config) {
				cfg.Transport = newOneWrite(cfg.Transport, done)
				cfg.LogOutput, cfg.PushPullInterval = lines, 2*time.Second
				cfg.Delegate = &hooks{
					local: func(bool) []byte { return []byte(name) },
					merge: func([]byte, bool) { merged[i].Add(1) },
				}
				if i == 0 {
					cfg.Alive = aliveFunc(func(n *Node) error {
						if n.Name == "n3" {
							return errors.New("not here")
						}
						return nil
					})
				}
			})
		}
		n1, n2 := start(0, "n1"), start(1, "n2")
		joinNode(t, n1, n2)
		joinNode(t, c.node("n3", func(cfg *Config) { cfg.PushPullInterval = 0 }), n2)
		time.Sleep(time.Minute)
		require.Equal(t, 2, n1.NumMembers())
		require.Equal(t, 3, n2.NumMembers())
		require.Empty(t, lines.with("[ERR]"))
		require.Greater(t, merged[0].Load(), int32(10))
		require.Greater(t, merged[1].Load(), int32(10))
		require.NoError(t, n1.Shutdown())
		require.NoError(t, n2.Shutdown())
	})
}

// A node that was started again without seeds asks nobody. It finds its cluster when another node tells it everything.
func TestLonelyNodeIsToldEverythingOnATransportThatLosesSecondWrites(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done := newMesh(t), make(chan struct{})
		defer close(done)
		lossy := func(cfg *Config) { cfg.Transport = newOneWrite(cfg.Transport, done) }
		silent := func(cfg *Config) { cfg.GossipInterval, cfg.RetransmitMult = 0, 0 }
		a, b := c.node("a", lossy, silent), c.node("b", lossy, silent)
		n := b.LocalNode()
		a.engine.step(func(c *core, now instant) {
			c.merger.alive(now, &alive{Incarnation: 1, Node: borrow("b"), Addr: n.Addr, Port: n.Port, Vsn: testVersions()})
			c.queued().Reset()
		})
		within(t, 70*time.Second, "b knows a", func() bool { return b.NumMembers() == 2 })
	})
}

// The state of a program can have megabytes. A wrong entry is no reason to send it, on any transport.
func TestRepairOnATransportOfTheProgramLeavesItsStateAlone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, done, lines := newMesh(t), make(chan struct{}), new(logLines)
		defer close(done)
		var asked atomic.Int32
		nodes := c.grow(20, func(cfg *Config) {
			cfg.Transport = newOneWrite(cfg.Transport, done)
			cfg.LogOutput, cfg.PushPullInterval = lines, time.Hour
			cfg.Delegate = &hooks{local: func(bool) []byte { asked.Add(1); return []byte("state") }}
		})
		time.Sleep(time.Minute)
		asked.Store(0)
		nodes[0].engine.step(func(c *core, _ instant) { c.table.setIncarnation(c.table.find(borrow("n2")), 0) })
		within(t, 10*time.Second, "n1 is right again", func() bool { return incarnationOf(nodes[0], "n2") > 0 })
		require.Zero(t, asked.Load())
		require.Empty(t, lines.with("[ERR]"))
	})
}
