package memberlist

// This file tests the TCP fallback ping on running nodes. Rule numbers such as W5 refer to
// docs/reference/wire.md.

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The ack for a ping on a stream has the ping's sequence number and no payload. The ping delegate
// is not called (W59).
func TestFallbackPingIsAckedWithoutPayload(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		called := false
		m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
			cfg.Ping = &hookPingDelegate{payload: func() []byte { called = true; return []byte("x") }}
		})
		p := c.addFakePeer("p", nil)
		for _, name := range []string{"n1", ""} {
			conn := p.dial(m)
			_, err := p.framer.writeStream(conn, (&ping{SeqNo: 99, Node: borrow(name)}).appendTo(nil), true)
			require.NoError(t, err)
			var a ack
			r, kind, err := p.framer.openReply(conn)
			require.NoError(t, err)
			require.Equal(t, ackMsg, kind)
			require.NoError(t, a.decodeFrom(r))
			require.EqualValues(t, 99, a.SeqNo)
			require.Nil(t, a.Payload)
			require.False(t, called)
		}
	})
}

// A node that is unreachable by packets but acks the TCP fallback ping remains a member, and a
// warning is logged (W60). The fallback ping has the same sequence number as the packet ping (W59,
// W60).
func TestFallbackPingKeepsMemberAliveWithoutUDP(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*Config)
		pmax   byte
		reply  func(in *ping) []byte // if nil, the peer sends a valid ack
		want   NodeStateType
		line   string
	}{
		"acked": {
			pmax: 5, want: StateAlive,
			line: "[WARN] memberlist: Was able to connect to p over TCP but UDP probes failed, network may be misconfigured",
		},
		"peer too old": {pmax: 2, want: StateDead},
		"disabled":     {pmax: 5, change: func(cfg *Config) { cfg.DisableTcpPings = true }, want: StateDead},
		"disabled for this node": {
			pmax: 5, change: func(cfg *Config) { cfg.DisableTcpPingsForNode = func(name string) bool { return name == "p" } },
			want: StateDead,
		},
		"disabled for another node": {
			pmax: 5, change: func(cfg *Config) { cfg.DisableTcpPingsForNode = func(name string) bool { return name == "q" } },
			want: StateAlive,
		},
		"wrong sequence number": {
			pmax: 5, reply: func(in *ping) []byte { return (&ack{SeqNo: in.SeqNo + 1}).appendTo(nil) }, want: StateDead,
			line: "[ERR] memberlist: Failed fallback TCP ping: sequence number from ack",
		},
		"wrong type": {
			pmax: 5, reply: func(in *ping) []byte { return (&nack{SeqNo: in.SeqNo}).appendTo(nil) }, want: StateDead,
			line: "[ERR] memberlist: Failed fallback TCP ping: unexpected msgType (11) from ping",
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				lines := new(logBuffer)
				m := c.addNode("n1", func(cfg *Config) {
					cfg.LogOutput, cfg.PushPullInterval = lines, 0
					if test.change != nil {
						test.change(cfg)
					}
				})
				p := c.addFakePeer("p", nil)
				var mu sync.Mutex
				var streamSeqNos []uint32
				p.serveStreams(func(conn net.Conn) {
					r, kind, err := p.framer.openInbound(conn)
					var in ping
					if err != nil || kind != pingMsg || in.decodeFrom(r) != nil {
						return
					}
					mu.Lock()
					streamSeqNos = append(streamSeqNos, in.SeqNo)
					mu.Unlock()
					response := (&ack{SeqNo: in.SeqNo}).appendTo(nil)
					if test.reply != nil {
						response = test.reply(&in)
					}
					_, _ = p.framer.writeStream(conn, response, false)
				})
				msg := p.alive(1)
				msg.Vsn = []byte{1, test.pmax, 2, 0, 0, 0}
				p.send(m, msg.appendTo(nil))
				time.Sleep(25 * time.Second)
				require.Equal(t, test.want, statusOf(m, "p").Node.State, strings.Join(lines.containing(""), "\n"))
				if test.line != "" {
					require.NotEmpty(t, lines.containing(test.line))
				}
				var packetSeqNos []uint32
				for _, h := range p.received(pingMsg) {
					var in ping
					err := in.decode(h.body)
					require.NoError(t, err)
					packetSeqNos = append(packetSeqNos, in.SeqNo)
				}
				mu.Lock()
				defer mu.Unlock()
				require.Subset(t, packetSeqNos, slices.Clip(append(streamSeqNos, packetSeqNos[0])))
			})
		})
	}
}

// dialTimeoutTransport is a transport on which every dial times out. It records the peak number of
// concurrent dials.
type dialTimeoutTransport struct {
	*MockTransport
	numDialing, peakDials atomic.Int64
}

func (t *dialTimeoutTransport) DialAddressTimeout(_ Address, timeout time.Duration) (net.Conn, error) {
	t.peakDials.Store(max(t.peakDials.Load(), t.numDialing.Add(1)))
	defer t.numDialing.Add(-1)
	time.Sleep(timeout)
	return nil, errors.New("timeout")
}

// One message can concern thousands of nodes. Sending fallback pings to all of them concurrently
// would exhaust the file descriptors of the process.
func TestFallbackPingConcurrencyIsBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		transport := new(dialTimeoutTransport)
		m := c.addNode("m", noBackgroundWork, func(cfg *Config) {
			transport.MockTransport = cfg.Transport.(*MockTransport)
			cfg.Transport = transport
		})
		for range 3 {
			m.engine.step(func(c *core, _ instant) {
				for i := range numRuns(2*maxFallbackPings, 5000) {
					n := newNode(fmt.Sprint("n", i), net.IP{10, 0, byte(i >> 8), byte(i)}, 1, nil, testVersions(), StateAlive)
					c.fx.openStream(streamTask{kind: streamFallbackPing, node: n, timeout: time.Second, quiet: true})
				}
			})
			time.Sleep(2 * time.Second)
		}
		require.Positive(t, transport.peakDials.Load())
		require.LessOrEqual(t, transport.peakDials.Load(), int64(maxFallbackPings))
		require.Zero(t, m.streams.numFallbackPings.Load())
	})
}

// A member whose packets are lost gets a TCP fallback ping, and is not suspected if it acks that
// ping. The fallback can be disabled for all members or for a single one.
func TestFallbackPingPreventsSuspicion(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*Config)
		state  NodeStateType
	}{
		"on":  {func(*Config) {}, StateAlive},
		"off": {func(cfg *Config) { cfg.DisableTcpPings = true }, StateSuspect},
		"off for the member": {func(cfg *Config) {
			cfg.DisableTcpPingsForNode = func(n string) bool { return n == "p" }
		}, StateSuspect},
		"off for another member": {func(cfg *Config) {
			cfg.DisableTcpPingsForNode = func(n string) bool { return n == "q" }
		}, StateAlive},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				log := new(logBuffer)
				m := c.addNode("n1", noBackgroundWork, tc.change, func(cfg *Config) {
					cfg.ProbeInterval, cfg.ProbeTimeout = time.Second, 500*time.Millisecond
					cfg.LogOutput = log
				})
				p := c.addFakePeer("p", nil)
				p.announceTo(m)
				p.serveStreams(func(conn net.Conn) {
					r, kind, err := p.framer.openInbound(conn)
					if err != nil || kind != pingMsg {
						t.Errorf("reading the stream: type %v, error %v", kind, err)
						return
					}
					var in ping
					if err := in.decodeFrom(r); err != nil || !in.Node.equals("p") || !in.SourceNode.equals("n1") {
						t.Errorf("unexpected ping %+v, error %v", in, err)
					}
					_, _ = p.framer.writeStream(conn, (&ack{SeqNo: in.SeqNo}).appendTo(nil), false)
				})
				time.Sleep(2500 * time.Millisecond)
				require.True(t, seesState(m, "p", tc.state))
				warned := log.containing("[WARN] memberlist: Was able to connect to p over TCP but UDP probes failed")
				require.Equal(t, tc.state == StateAlive, len(warned) > 0)
			})
		})
	}
}

// A response with a different sequence number or message type does not count as an ack (W59).
func TestFallbackPingRejectsWrongResponse(t *testing.T) {
	responses := map[string]func(ping) []byte{
		"wrong sequence number": func(in ping) []byte { return (&ack{SeqNo: in.SeqNo + 1}).appendTo(nil) },
		"wrong message type":    func(in ping) []byte { return (&nack{SeqNo: in.SeqNo}).appendTo(nil) },
		"no response":           func(ping) []byte { return nil },
	}
	for name, respond := range responses {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				log := new(logBuffer)
				m := c.addNode("n1", noBackgroundWork, func(cfg *Config) {
					cfg.ProbeInterval, cfg.ProbeTimeout = time.Second, 500*time.Millisecond
					cfg.LogOutput = log
				})
				p := c.addFakePeer("p", nil)
				p.announceTo(m)
				p.serveStreams(func(conn net.Conn) {
					var in ping
					r, _, err := p.framer.openInbound(conn)
					if err != nil || in.decodeFrom(r) != nil {
						return
					}
					if msg := respond(in); msg != nil {
						_, _ = p.framer.writeStream(conn, msg, false)
					}
				})
				time.Sleep(2500 * time.Millisecond)
				require.True(t, seesState(m, "p", StateSuspect))
				require.NotEmpty(t, log.containing("[ERR] memberlist: Failed fallback TCP ping: "))
			})
		})
	}
}
