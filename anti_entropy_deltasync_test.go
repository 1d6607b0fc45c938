package memberlist

// This file tests the delta sync on running nodes: what it repairs, what it sends, and which
// messages it rejects. Rule numbers such as W5 refer to docs/reference/wire.md.

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// addPhantomMembers feeds m alive messages for nodes that do not exist, and discards the resulting
// broadcasts.
func addPhantomMembers(m *Memberlist, names []string, incarnation uint32) {
	m.engine.step(func(c *core, now instant) {
		for _, name := range names {
			c.merger.handleAlive(now, aliveOf(name, incarnation))
		}
	})
	m.broadcasts.Reset()
}

func digestOf(m *Memberlist) (digest uint64) {
	m.engine.step(func(c *core, _ instant) { digest = c.table.digest })
	return digest
}

// After a delta sync, both sides have the newer record of every member, regardless of the size of
// the views, the kind of delta sync, and which side initiated it (W93).
// TestDeltaSyncSendsLessThanPushPull checks how much is transferred.
func TestDeltaSyncMakesViewsEqual(t *testing.T) {
	for _, size := range []int{0, 3, 40, 300} {
		for _, periodic := range []bool{false, true} {
			for _, manyDiffer := range []bool{false, true} {
				t.Run(fmt.Sprint(size, periodic, manyDiffer), func(t *testing.T) {
					inBubble(t, func(t *testing.T) { checkDeltaSyncConverges(t, size, periodic, manyDiffer) })
				})
			}
		}
	}
}

func checkDeltaSyncConverges(t *testing.T, size int, periodic, manyDiffer bool) {
	c := newTestCluster(t)
	configure := func(cfg *Config) {
		quietWithDigests(cfg)
		if periodic {
			cfg.Label, cfg.SecretKey = "label", []byte("a key of 16 byte")
		} else if manyDiffer {
			cfg.Label = "label"
		}
	}
	a, b := c.addNode("a", configure), c.addNode("b", configure)
	names := nodeNames("n", size)
	addPhantomMembers(a, names, 1)
	addPhantomMembers(b, names, 1)
	addPhantomMembers(a, []string{"only a"}, 1)
	addPhantomMembers(b, []string{"only b"}, 1)
	if size > 0 {
		addPhantomMembers(b, names[:1], 2)
	}
	require.NotEqual(t, digestOf(a), digestOf(b))
	before := a.streams.userState.lastLen.Load()
	result, err := a.streams.deltaSync(context.Background(), b.LocalNode(), deltaSyncOptions{periodic: periodic, manyDiffer: manyDiffer})
	require.NoError(t, err)
	require.Equal(t, deltaSyncResult{periodic: periodic, changed: true}, result)
	time.Sleep(time.Second)
	require.Equal(t, digestOf(a), digestOf(b))
	require.Equal(t, size+4, a.NumMembers())
	require.Equal(t, size+4, b.NumMembers())
	require.Equal(t, before, a.streams.userState.lastLen.Load())

	result, err = b.streams.deltaSync(context.Background(), a.LocalNode(), deltaSyncOptions{periodic: periodic, manyDiffer: manyDiffer})
	require.NoError(t, err)
	require.Equal(t, deltaSyncResult{periodic: periodic, equal: true}, result)
}

// streamSpyTransport calls onWrite for every write to a stream that it dialed.
type streamSpyTransport struct {
	*MockTransport
	onWrite func(to Address, b []byte)
}

type streamSpyConn struct {
	net.Conn
	onWrite func(b []byte)
}

func (c streamSpyConn) Write(b []byte) (int, error) {
	c.onWrite(b)
	return c.Conn.Write(b)
}

func (t streamSpyTransport) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	conn, err := t.MockTransport.DialAddressTimeout(addr, timeout)
	return streamSpyConn{conn, func(b []byte) { t.onWrite(addr, b) }}, err
}

// The initiator of a delta sync sends less than 60 bytes if the views are equal, however large they
// are. If they differ, it sends at most about as much as in a push/pull. If large views differ in
// a few members, both sides send much less, because only buckets that differ are transferred.
func TestDeltaSyncSendsLessThanPushPull(t *testing.T) {
	for _, size := range []int{0, 3, 16, 17, 100, 1000} {
		runBubble(t, func(t *testing.T) {
			c := newTestCluster(t)
			a := c.addNode("a", quietWithDigests, func(cfg *Config) { cfg.EnableCompression = false })
			sent := func() int { return int(a.meter.counts[streamBytesSent].Load()) }
			b := c.addNode("b", quietWithDigests, func(cfg *Config) { cfg.EnableCompression = false })
			addPhantomMembers(a, nodeNames("n", size), 1)
			addPhantomMembers(b, nodeNames("n", size), 1)
			cost := func(f func() error) int {
				before := sent()
				require.NoError(t, f())
				time.Sleep(time.Second)
				return sent() - before
			}
			delta := func() error {
				_, err := a.streams.deltaSync(context.Background(), b.LocalNode(), deltaSyncOptions{periodic: true})
				return err
			}
			differing := cost(delta)
			responded := int(b.meter.counts[streamBytesSent].Load())
			full := cost(func() error {
				_, err := a.streams.pushPullWith(context.Background(), b.LocalNode())
				return err
			})
			require.LessOrEqual(t, differing, full+100)
			require.Less(t, cost(delta), 60)
			if size >= 100 {
				require.Less(t, differing, full/4)
				require.Less(t, responded, full/2)
			}
		})
	}
}

// Digest mismatches on probes repair a stale entry within seconds, without waiting for the next
// periodic push/pull. Members that do not send digests never receive a delta message, which they
// would not understand.
func TestAntiEntropyRepairsStaleEntryWithinSeconds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		nodes := c.grow(3, func(cfg *Config) { cfg.PushPullInterval = time.Hour })
		// Does not send digests.
		old := c.addNode("old", noPushPull, func(cfg *Config) { cfg.LogOutput = lines })
		joinNode(t, old, nodes[0])
		time.Sleep(5 * time.Second)
		for range 5 {
			nodes[2].engine.step(func(c *core, now instant) {
				m := c.memberOrRecent(borrow("n1"))
				c.table.setNode(m,
					newNode("n1", m.node.Addr, m.node.Port, []byte("old"), testVersions(), StateAlive), m.incarnation-1, now)
			})
			require.NotEqual(t, digestOf(nodes[0]), digestOf(nodes[2]))
			waitUntil(t, 6*time.Second, "the entry is repaired", func() bool { return digestOf(nodes[0]) == digestOf(nodes[2]) })
			time.Sleep(2 * time.Second)
		}
		require.Empty(t, lines.containing("[ERR]"))
		require.Empty(t, lines.containing("[WARN]"))
		require.Equal(t, 4, old.NumMembers())
	})
}

// Like a push/pull, a periodic delta sync delivers the complete user state of both sides after the
// node records. A delta sync that is not periodic does not carry user state.
func TestDeltaSyncCarriesUserStateOnlyIfPeriodic(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var mu sync.Mutex
		var merges []string
		take := func() []string {
			mu.Lock()
			defer mu.Unlock()
			list := merges
			merges = nil
			return list
		}
		with := func(state string) func(*Config) {
			return func(cfg *Config) {
				cfg.Delegate = &hookDelegate{
					local: func(join bool) []byte { return []byte(state) },
					merge: func(got []byte, join bool) {
						mu.Lock()
						defer mu.Unlock()
						merges = append(merges, fmt.Sprintf("%s gets %s %v", state, got, join))
					},
				}
			}
		}
		a, b := c.addNode("a", quietWithDigests, with("A")), c.addNode("b", quietWithDigests, with("B"))
		addPhantomMembers(a, nodeNames("n", 40), 1)
		for range 2 { // the views differ in the first pass and are equal in the second
			take()
			_, err := a.streams.deltaSync(context.Background(), b.LocalNode(), deltaSyncOptions{periodic: true})
			require.NoError(t, err)
			time.Sleep(time.Second)
			require.ElementsMatch(t, []string{"A gets B false", "B gets A false"}, take())
		}
		addPhantomMembers(a, []string{"x"}, 1)
		_, err := a.streams.deltaSync(context.Background(), b.LocalNode(), deltaSyncOptions{})
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.Empty(t, take())
		require.Equal(t, 43, b.NumMembers())
	})
}

// In a mixed cluster, periodic state exchanges include members that support delta sync and members
// that do not. The latter never receive a delta message.
func TestDeltaSyncSkipsMembersWithoutDigests(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		lines := new(logBuffer)
		var deltas atomic.Int32
		watched := func(cfg *Config) {
			cfg.Transport = streamSpyTransport{cfg.Transport.(*MockTransport), func(to Address, b []byte) {
				if messageType(b[0]) == deltaMsg {
					deltas.Add(1)
					if cfg.Name == "old" || to.Name == "old" {
						t.Errorf("%s started a delta sync with %s", cfg.Name, to.Name)
					}
				}
			}}
		}
		nodes := c.grow(3, watched)
		// Does not send digests.
		old := c.addNode("old", watched, noPushPull, func(cfg *Config) { cfg.LogOutput = lines })
		joinNode(t, old, nodes[0])
		time.Sleep(10 * time.Minute)
		require.Less(t, time.Since(old.streams.lastExchangeAt()), 9*time.Minute, "the other members sync with the old node")
		for _, m := range nodes {
			require.Equal(t, 4, m.NumMembers())
			require.Less(t, time.Since(m.streams.lastExchangeAt()), time.Minute)
		}
		require.NotZero(t, deltas.Load())
		require.Empty(t, lines.containing("[ERR]"))
	})
}

// encodeDeltaMessage encodes a delta message with the given header and node records.
func encodeDeltaMessage(head deltaHeader, nodes ...pushNodeState) []byte {
	head.Nodes = len(nodes)
	msg := head.appendTo(nil)
	for i := range nodes {
		msg = nodes[i].appendTo(msg)
	}
	return msg
}

// The responder rejects a first message that cannot start a delta sync. It sends the reason to the
// initiator and merges nothing (W93, W94).
func TestDeltaSyncRejectsInvalidFirstMessage(t *testing.T) {
	member := pushNodeState{Name: borrow("x"), Addr: []byte{1, 2, 3, 4}, Port: 1, Incarnation: 1, Vsn: testVersions()}
	for name, first := range map[string][]byte{
		"no sums":             encodeDeltaMessage(deltaHeader{Seed: testHashSeed}),
		"three sums":          encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 24)}),
		"partial sum":         encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 9)}),
		"too many sums":       encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 16*maxDigestBuckets)}),
		"no seed":             encodeDeltaMessage(deltaHeader{Sums: make([]byte, 8)}),
		"short seed":          encodeDeltaMessage(deltaHeader{Seed: []byte{1}, Sums: make([]byte, 8)}),
		"premature records":   encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 8)}, member),
		"too many nodes":      append([]byte{byte(deltaMsg)}, "\x81\xa5Nodes\xce\x00\x20\x00\x00"...),
		"negative node count": append([]byte{byte(deltaMsg)}, "\x81\xa5Nodes\xff"...),
		"not a map":           {byte(deltaMsg), 0xa1, 'x'},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
				conn := p.dial(m)
				_, err := p.framer.writeStream(conn, first, true)
				require.NoError(t, err)
				kind, _, text, err := p.readReply(conn)
				require.NoError(t, err)
				require.Equal(t, errorMsg, kind, text)
				time.Sleep(time.Second)
				require.Equal(t, 1, m.NumMembers())
			})
		})
	}
}

// A stream on which a delta sync starts and then stalls must not hold a copy of the member table,
// because a thousand such streams may be open.
func TestDeltaSyncStalledStreamHoldsNoTableCopy(t *testing.T) {
	runBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
		addPhantomMembers(m, nodeNames("n", 5000), 1)
		time.Sleep(time.Second)
		conns := make([]net.Conn, 100)
		before := heapSize()
		for i := range conns {
			conns[i] = p.dial(m)
			_, err := p.framer.writeStream(conns[i], []byte{byte(deltaMsg)}, true)
			require.NoError(t, err)
		}
		time.Sleep(time.Second)
		require.Less(t, heapSize()-before, int64(3<<20))
		runtime.KeepAlive(conns)
	})
}

// The responder also validates the initiator's second message (W93).
func TestDeltaSyncRejectsInvalidSecondMessage(t *testing.T) {
	for name, second := range map[string][]byte{
		"too many buckets":   encodeDeltaMessage(deltaHeader{Differ: make([]byte, 100)}),
		"no buckets":         encodeDeltaMessage(deltaHeader{}),
		"wrong message type": (&pushPullHeader{}).appendTo(nil),
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
				addPhantomMembers(m, nodeNames("n", 40), 1)
				conn := p.dial(m)
				_, err := p.framer.writeStream(conn,
					encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: make([]byte, 8)}), true)
				require.NoError(t, err)
				kind, _, _, err := p.readReply(conn)
				require.NoError(t, err)
				require.Equal(t, deltaMsg, kind)
				_, err = p.framer.writeStream(conn, second, true)
				require.NoError(t, err)
				kind, _, text, err := p.readReply(conn)
				require.NoError(t, err)
				require.Equal(t, errorMsg, kind, text)
			})
		})
	}
}

// The initiator validates the responder's messages (W93).
func TestDeltaSyncFailsOnInvalidResponse(t *testing.T) {
	for name, response := range map[string][]byte{
		"no response":      nil,
		"no sums":          encodeDeltaMessage(deltaHeader{}),
		"too many buckets": encodeDeltaMessage(deltaHeader{Differ: make([]byte, 100)}),
		"push/pull":        (&pushPullHeader{}).appendTo(nil),
		"error response":   (&errorReply{Error: borrow("no")}).appendTo(nil),
		"not a map":        {byte(deltaMsg), 0xa1, 'x'},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
				p.announceTo(m)
				p.serveStreams(func(conn net.Conn) {
					if _, kind, err := p.framer.openInbound(conn); err == nil && kind == deltaMsg && response != nil {
						_, _ = p.framer.writeStream(conn, response, false)
					}
				})
				time.Sleep(time.Second)
				n := m.engine.nodeNamed("p")
				result, err := m.streams.deltaSync(context.Background(), n, deltaSyncOptions{})
				require.Error(t, err)
				require.True(t, result.failed)
				m.streams.runDeltaSync(n, deltaSyncOptions{periodic: true})
				require.Equal(t, 2, m.NumMembers())
			})
		})
	}
}

// An initiator whose sums match the responder's sums must not send records along with them: there
// is nothing to exchange, and the records would bypass the admission checks (W93).
func TestDeltaSyncRejectsRecordsWithEqualDigests(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m, p := c.addNode("m", quietWithDigests), c.addFakePeer("p", nil)
		var local []nodeRecord
		m.engine.step(func(c *core, _ instant) { local = c.appendRecords(0, nil) })
		sums := digestBuckets(local, binary.BigEndian.Uint64(testHashSeed), 1)
		unseen := pushNodeState{Name: borrow("x"), Addr: []byte{1, 2, 3}, Incarnation: 1}
		conn := p.dial(m)
		_, err := p.framer.writeStream(conn, encodeDeltaMessage(deltaHeader{Seed: testHashSeed, Sums: sums.encode()}, unseen), true)
		require.NoError(t, err)
		kind, _, text, err := p.readReply(conn)
		require.NoError(t, err)
		require.Equal(t, errorMsg, kind, text)
		time.Sleep(time.Second)
		require.Equal(t, 1, m.NumMembers())
	})
}

// Views that could not be compared still count as different.
func TestDeltaSyncFailsForUnreachableMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newTestCluster(t).addNode("m", quietWithDigests)
		unreachable := &Node{Name: "x", Addr: net.IP{127, 0, 0, 1}, Port: 9999}
		result, err := m.streams.deltaSync(context.Background(), unreachable, deltaSyncOptions{})
		require.Error(t, err)
		require.Equal(t, deltaSyncResult{failed: true}, result)
	})
}

// hashicorp/memberlist closes a stream of an unknown type. The peer is a member, so its label and
// TLS settings are known to match.
func TestDeltaSyncRejectionIsNotLabelMismatch(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("m", noPeriodicTasks)
		p := c.addFakePeer("p", nil)
		p.serveStreams(func(conn net.Conn) { _ = conn.Close() })
		p.announceTo(m)
		_, err := m.streams.deltaSync(t.Context(), statusNode(m, "p"), deltaSyncOptions{periodic: true})
		require.ErrorContains(t, err, "may not support delta sync")
		require.NotErrorIs(t, err, ErrLabelMismatch)
	})
}
