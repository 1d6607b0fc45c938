package memberlist

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	recordedPort = 7946
	claimedPort  = 4711
)

// receiveClaim lets somebody claim the name of x at another address.
func (c *testCore) receiveClaim(incarnation uint32, port uint16) {
	c.receiveAlive("x", incarnation, withPort(port))
}

func (c *testCore) portOf(name string) uint16 { return c.find(name).node.Port }

// ackAtPorts is a reaction for live: x answers at these ports only, by packets, and all
// others do, and refuse as relays.
func (c *testCore) ackAtPorts(ports ...uint16) func(outPacket) {
	others := c.respondExcept("x")
	return func(p outPacket) {
		others(p)
		if p.to.name == "x" && slices.Contains(ports, p.to.addr.Port()) {
			c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now)
		}
	}
}

// ackStreamsAtPorts lets x answer on streams at these ports.
func (c *testCore) ackStreamsAtPorts(ports ...uint16) {
	for _, s := range c.fx.streams {
		if s.kind == streamFallbackPing && slices.Contains(ports, s.node.Port) {
			c.handleFallbackAck(c.now, s.seq)
		}
	}
	c.fx.streams = nil
}

// replyToIdentify lets the node at a port, which is asked for its own address, give one with
// another port, or with 0 none.
func (c *testCore) replyToIdentify(at, own uint16) {
	c.t.Helper()
	tasks := slices.DeleteFunc(c.fx.streams, func(s streamTask) bool { return s.kind != streamIdentify })
	c.fx.streams = nil
	requireLen(c.t, tasks, 1)
	target := tasks[0].node
	require.Equal(c.t, at, target.Port)
	if own == 0 {
		c.addressChecker.handleIdentity(c.now, tasks[0].check, netip.AddrPort{})
		return
	}
	c.addressChecker.handleIdentity(c.now, tasks[0].check, addrPortOf(target.Addr, own))
}

// identifyAsTwoNodes lets each of the nodes at the two addresses give its own.
func (c *testCore) identifyAsTwoNodes() {
	c.t.Helper()
	c.replyToIdentify(claimedPort, claimedPort)
	c.replyToIdentify(recordedPort, recordedPort)
}

// While it is not known who is right, the known address counts. The name is asked for
// at both, for a ProbeTimeout. If it answers at the claimed one only, the node has
// moved: what was there is gone, and a node joins.
func TestAddressChangeIfOnlyClaimedAddressAcks(t *testing.T) {
	for _, reclaim := range []time.Duration{0, 30 * time.Second, time.Minute} {
		for _, state := range []string{"alive", "suspect", "dead"} {
			t.Run(fmt.Sprint(state, " ", reclaim), func(t *testing.T) {
				c := newTestCore(t, func(cfg *Config) { cfg.DeadNodeReclaimTime = reclaim })
				c.addMembers("x", "a", "b")
				events := []string{"leave x", "join x"}
				switch state {
				case "suspect":
					c.receiveSuspect("x", 1, "a")
				case "dead":
					c.receiveDead("x", 1, "a")
					events = events[1:]
				}
				c.discardOutput()
				c.receiveClaim(1, claimedPort)
				c.advanceAndSend(c.cfg.ProbeTimeout-1, c.ackAtPorts(claimedPort))
				require.Equal(t, uint16(recordedPort), c.portOf("x"))
				require.Empty(t, c.takeEvents())
				require.Empty(t, c.takeBroadcasts())

				c.advanceAndSend(1, nil)
				require.Equal(t, "alive@1", c.view("x"))
				require.Equal(t, uint16(claimedPort), c.portOf("x"))
				require.Equal(t, events, c.takeEvents())
				require.Equal(t, []string{"alive x@1"}, c.takeBroadcasts(), "the others hear of it and ask too")
				require.Empty(t, c.takeLogs(levelError))
				checkTable(t, &c.table)
			})
		}
	}
}

// If neither address answers packets, both are asked on streams too, and less and less often.
func TestAddressChangeCheckUsesPingsAndTCP(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.receiveClaim(1, claimedPort)
	pings := map[uint16]int{}
	count := func(p outPacket) {
		require.Equal(t, pingMsg, messageType(p.msg[0]))
		require.Equal(t, "x", p.to.name)
		pings[p.to.addr.Port()]++
	}
	c.advanceAndSend(c.cfg.ProbeTimeout-1, count)
	require.Equal(t, map[uint16]int{claimedPort: 4, recordedPort: 4}, pings)
	require.Empty(t, c.fx.streams)
	c.advanceAndSend(10*c.cfg.ProbeTimeout, count)
	require.Equal(t, map[uint16]int{claimedPort: 6, recordedPort: 6}, pings)
	requireLen(t, c.fx.streams, 2)
	require.Empty(t, c.pinger.pending)
}

// Who has much to do answers late, and is not asked again for that.
func TestAddressChangeAcceptsLateAck(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.receiveClaim(1, claimedPort)
	pending := c.pendingAt(claimedPort)
	for range 3 {
		c.receiveClaim(1, claimedPort)
		c.advanceAndSend(c.cfg.ProbeTimeout, nil)
	}
	require.Equal(t, uint16(recordedPort), c.portOf("x"))
	c.receiveAck(pending)
	c.advanceAndSend(c.cfg.ProbeTimeout, nil)
	c.advanceAndSend(c.cfg.ProbeTimeout, nil)
	require.Equal(t, uint16(claimedPort), c.portOf("x"))
}

// Old news name an address where nobody of that name is. They displace
// nobody, whatever becomes of the pings to the known address, and are no conflict.
func TestAddressChangeIgnoresStaleClaim(t *testing.T) {
	for _, recordedAcks := range []bool{false, true} {
		for _, reclaim := range []time.Duration{0, 30 * time.Second} {
			c := newTestCore(t, func(cfg *Config) { cfg.DeadNodeReclaimTime = reclaim })
			c.addMembers("x", "a", "b")
			up := c.ackAtPorts()
			if recordedAcks {
				up = c.ackAtPorts(recordedPort)
			}
			for range 20 {
				c.receiveClaim(9, claimedPort)
				c.advanceAndSend(300*time.Millisecond, up)
			}
			require.Equal(t, uint16(recordedPort), c.portOf("x"))
			require.Equal(t, "alive@1", c.view("x"))
			require.Empty(t, c.takeEvents())
			require.Empty(t, c.takeLogs(levelError))
		}
	}
}

// Old news do not raise those that are dead or have left, at no time.
func TestAddressChangeStaleClaimDoesNotReviveNode(t *testing.T) {
	for _, from := range []string{"a", "x"} {
		c := newTestCore(t, func(cfg *Config) { cfg.DeadNodeReclaimTime = time.Second })
		c.addMembers("x", "a", "b")
		c.receiveDead("x", 3, from)
		c.discardOutput()
		view := c.view("x")
		c.advanceAndSend(2*time.Second, c.ackAtPorts())
		c.receiveClaim(3, claimedPort)
		c.advanceAndSend(2*time.Second, c.ackAtPorts())
		require.Equal(t, view, c.view("x"))
		require.Empty(t, c.takeEvents())

		c.receiveClaim(4, claimedPort)
		require.Equal(t, "alive@4", c.view("x"), "news find the name free")
		require.Equal(t, []string{"join x"}, c.takeEvents())
	}
}

// A name that is free goes to who refutes at another address. A process that has left can linger there as well, and only
// answers pings.
func TestAddressChangeReclaimRequiresRefutation(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.receiveDead("x", 3, "x")
	c.discardOutput()
	c.receiveClaim(1, claimedPort)
	require.Equal(t, []string{"0s x: dead x@3 by x", "0s x: ping x"}, c.advanceAndSend(0, c.ackAtPorts(recordedPort, claimedPort)))
	require.Equal(t, "left@3", c.view("x"))
	c.receiveClaim(4, claimedPort)
	require.Equal(t, "alive@4", c.view("x"))
	require.Equal(t, []string{"join x"}, c.takeEvents())
}

// With UDP blocked, streams decide.
func TestAddressChangeIsDecidedOverTCP(t *testing.T) {
	for _, tc := range []struct {
		up    []uint16
		moves bool
	}{
		{[]uint16{claimedPort}, true},
		{[]uint16{recordedPort}, false},
		{nil, false},
	} {
		c := newTestCore(t)
		c.addMembers("x", "a", "b")
		c.receiveClaim(1, claimedPort)
		c.advanceAndSend(c.cfg.ProbeTimeout, nil)
		c.ackStreamsAtPorts(tc.up...)
		c.advanceAndSend(2*c.cfg.ProbeTimeout, nil)
		require.Equal(t, tc.moves, c.portOf("x") == claimedPort)
		require.Empty(t, c.takeLogs(levelError))
	}
}

// Without a ProbeTimeout the addresses are asked all the same.
func TestAddressChangeWithZeroProbeTimeout(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.ProbeTimeout = 0 })
	c.addMembers("x", "a")
	c.receiveClaim(1, claimedPort)
	c.advanceAndSend(time.Second, c.ackAtPorts(claimedPort))
	require.Equal(t, uint16(claimedPort), c.portOf("x"))
}

// If the name answers at both addresses, they are asked in full exchanges which address
// they have. If both have the claimed one, it is one node.
func TestAddressChangeIfBothReportClaimedAddress(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a")
	c.receiveClaim(2, claimedPort)
	c.advanceAndSend(0, c.ackAtPorts(recordedPort, claimedPort))
	require.Equal(t, uint16(recordedPort), c.portOf("x"))
	c.replyToIdentify(claimedPort, claimedPort)
	require.Equal(t, uint16(recordedPort), c.portOf("x"))
	c.replyToIdentify(recordedPort, claimedPort)
	require.Equal(t, uint16(claimedPort), c.portOf("x"))
	require.Equal(t, "alive@2", c.view("x"))
	require.Equal(t, []string{"leave x", "join x"}, c.takeEvents())
	require.Empty(t, c.takeLogs(levelError))
	require.Empty(t, c.pinger.pending)
}

// If what is at the claimed address has the known one, it was old news.
func TestAddressChangeIsRejectedForFormerAddress(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a")
	c.receiveClaim(2, claimedPort)
	c.advanceAndSend(0, c.ackAtPorts(recordedPort, claimedPort))
	c.replyToIdentify(claimedPort, recordedPort)
	require.Equal(t, uint16(recordedPort), c.portOf("x"))
	require.Empty(t, c.takeEvents())
	require.Empty(t, c.takeLogs(levelError))
	require.Empty(t, c.pinger.pending)
}

// Else, or if it cannot be asked, two nodes have one name.
func TestNameConflictIfBothAddressesAck(t *testing.T) {
	for desc, identify := range map[string]func(c *testCore){
		"two":             (*testCore).identifyAsTwoNodes,
		"not to be asked": func(c *testCore) { c.replyToIdentify(claimedPort, 0) },
		"one is not to be asked": func(c *testCore) {
			c.replyToIdentify(claimedPort, claimedPort)
			c.replyToIdentify(recordedPort, 0)
		},
		"a third": func(c *testCore) {
			c.replyToIdentify(claimedPort, claimedPort)
			c.replyToIdentify(recordedPort, 99)
		},
	} {
		c := newTestCore(t)
		c.addMembers("x", "a")
		c.receiveClaim(7, claimedPort)
		c.advanceAndSend(200*time.Millisecond, c.ackAtPorts(recordedPort, claimedPort))
		require.Empty(t, c.takeEvents())
		identify(c)
		node := c.find("x").node
		require.Equal(t, []string{fmt.Sprintf("conflict x %s:7946 / %s:4711", node.Addr, node.Addr)}, c.takeEvents(), desc)
		requireLen(t, c.takeLogs(levelError), 1)
		require.Equal(t, "alive@1", c.view("x"))
		c.advanceAndSend(time.Minute, nil)
		require.Empty(t, c.takeEvents())
		require.Equal(t, uint16(recordedPort), c.portOf("x"))
	}
}

// News of a new address is gossiped, so it comes many times. One is checked at a time, and
// after a conflict the same one is not for ten probe intervals, and the full exchange
// is not made again before the periodic one would be due.
func TestNameConflictBacksOffFurtherChecks(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a")
	for i := range 20 {
		c.receiveClaim(1, claimedPort+uint16(i))
	}
	up := c.ackAtPorts(recordedPort, claimedPort)
	requireLen(t, c.advanceAndSend(0, up), 2)
	c.identifyAsTwoNodes()
	requireLen(t, c.takeEvents(), 1)
	require.Equal(t, []string{"x: alive x@1"}, c.takePackets(), "it may not know of the other")
	rejectedAt := c.now
	for range 5 {
		c.now = c.now.add(10*c.cfg.ProbeInterval - 1 - c.now.sub(rejectedAt))
		c.receiveClaim(1, claimedPort)
		require.Empty(t, c.takePackets())
		requireLen(t, c.takeEvents(), 1)
	}
	c.now = c.now.add(1)
	c.receiveClaim(1, claimedPort)
	require.Empty(t, c.takeEvents())
	requireLen(t, c.advanceAndSend(0, up), 2)
	requireLen(t, c.takeEvents(), 1, "it is known that they are two")
	require.False(t, slices.ContainsFunc(c.fx.streams, func(s streamTask) bool { return s.kind == streamIdentify }))

	c.now = rejectedAt.add(c.cfg.PushPullInterval + 1)
	c.receiveClaim(1, claimedPort)
	c.advanceAndSend(0, up)
	require.Empty(t, c.takeEvents())
	c.identifyAsTwoNodes()
	requireLen(t, c.takeEvents(), 1)
}

// After old news at one address, news of another are checked at once, and the same
// after a probe interval: a node can move back.
func TestAddressChangeIsNotDelayedByStaleClaim(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a")
	c.receiveClaim(1, claimedPort)
	c.advanceAndSend(time.Second/2, c.ackAtPorts(recordedPort))
	c.discardOutput()
	c.receiveClaim(1, claimedPort)
	require.Empty(t, c.fx.packets)
	c.receiveClaim(1, 99)
	c.advanceAndSend(time.Second/2, c.ackAtPorts(99))
	require.Equal(t, uint16(99), c.portOf("x"))
	c.receiveClaim(1, recordedPort)
	c.advanceAndSend(time.Second/2, c.ackAtPorts(99))
	c.advanceAndSend(c.cfg.ProbeInterval, nil)
	c.receiveClaim(1, recordedPort)
	c.advanceAndSend(time.Second/2, c.ackAtPorts(recordedPort))
	require.Equal(t, uint16(recordedPort), c.portOf("x"))
}

// A node that was restarted twice is where it was started last.
func TestAddressChangeSecondClaimReplacesFirst(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a")
	c.receiveClaim(1, claimedPort)
	c.advanceAndSend(c.cfg.ProbeTimeout, c.ackAtPorts(99))
	c.receiveClaim(1, 99)
	c.advanceAndSend(c.cfg.ProbeTimeout, c.ackAtPorts(99))
	require.Equal(t, uint16(99), c.portOf("x"))
	require.Empty(t, c.pinger.pending)
}

// Many names at once cost some packets each.
func TestAddressChangeOfManyNamesSendsFewPackets(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 50)
	c.addMembers(names...)
	for range 3 {
		for _, name := range names {
			c.receiveAlive(name, 1, withPort(claimedPort))
		}
	}
	react := func(p outPacket) {
		if p.to.addr.Port() == claimedPort {
			c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now)
		}
	}
	require.LessOrEqual(t, len(c.advanceAndSend(100*time.Millisecond, react)), 2*len(names))
	c.advanceAndSend(2*time.Second, react)
	for _, name := range names {
		require.Equal(t, uint16(claimedPort), c.portOf(name))
	}
	require.Empty(t, c.pinger.pending)
}

// One packet can claim the addresses of a third party for all members. What that gets does not
// depend on the number of claims.
func TestAddressChangeChecksAreLimitedPerSubnet(t *testing.T) {
	for _, ip := range []string{"10.1.1.1", "2001:db8::1"} {
		c := newTestCore(t)
		names := nodeNames("n", 500)
		c.addMembers(names...)
		numPackets := 0
		const seconds = 5
		for range seconds {
			for i, name := range names {
				c.receiveAlive(name, 1, withPort(uint16(1000+i)), func(a *alive) { a.Addr = net.ParseIP(ip) })
			}
			c.advanceAndSend(time.Second, func(p outPacket) {
				if p.to.addr.Addr() == netip.MustParseAddr(ip) {
					numPackets++
				}
			})
		}
		require.LessOrEqual(t, numPackets, seconds*unverifiedBurst*4)
		require.Positive(t, numPackets)
	}
}

// Where nodes answer, as many as there are can move to one address at once. The claims of those
// that had to wait are heard again.
func TestAddressChangeOfManyNodesToOneIP(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 100)
	c.addMembers(names...)
	for range 5 { // rounds of gossip
		for i, name := range names {
			c.receiveAlive(name, 1, withPort(uint16(1000+i)), func(a *alive) { a.Addr = net.IP{10, 1, 1, 1} })
		}
		c.advanceAndSend(200*time.Millisecond, func(p outPacket) {
			if p.to.addr.Port() >= 1000 && p.to.addr.Addr() == netip.MustParseAddr("10.1.1.1") {
				c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now)
			}
		})
	}
	for i, name := range names {
		require.Equal(t, uint16(1000+i), c.portOf(name))
	}
}

// What changed meanwhile is not undone: the node has moved elsewhere already, or was
// reaped.
func TestAddressChangeDoesNotUndoLaterChanges(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a")
	c.receiveClaim(2, claimedPort)
	c.receiveDead("x", 1, "x")
	c.receiveClaim(3, 99) // one that left is free to come back anywhere
	c.advanceAndSend(time.Second, c.ackAtPorts(99))
	c.discardOutput()
	c.receiveClaim(2, claimedPort)
	c.advanceAndSend(time.Second, c.ackAtPorts(99))
	require.Equal(t, uint16(99), c.portOf("x"))
	require.Empty(t, c.takeEvents())

	c = newTestCore(t)
	c.addMembers("x", "a")
	c.receiveClaim(2, claimedPort)
	removeRecord(&c.table, c.find("x"))
	c.advanceAndSend(time.Second, c.ackAtPorts(claimedPort))
	require.Equal(t, "unknown", c.view("x"))
	require.Empty(t, c.takeEvents())
	require.Empty(t, c.pinger.pending)
	checkTable(t, &c.table)
}

// The message outlives the packet that it came in, and newer words of it count.
func TestAddressChangeKeepsCopyOfLatestClaim(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a")
	c.receiveClaim(4, claimedPort)
	a := aliveOf("x", 5, withPort(claimedPort), withMeta("moved"))
	buf := a.appendTo(nil)
	var borrowed alive
	require.NoError(t, borrowed.decode(buf[1:]))
	c.merger.handleAlive(c.now, &borrowed)
	clear(buf)
	c.advanceAndSend(time.Second, c.ackAtPorts(claimedPort))
	node := c.find("x").node
	require.Equal(t, "alive@5", c.view("x"))
	require.Equal(t, "x", node.Name)
	require.Equal(t, "moved", string(node.Meta))
	require.Equal(t, addrOfTestNode("x").String(), node.Addr.String())
}

// A check that is due while the process stands still waits for what has come in since.
func TestAddressChangeWaitsForAcksAfterStall(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a")
	c.receiveClaim(1, claimedPort)
	known := c.pendingAt(recordedPort)
	c.advanceAndSend(0, c.ackAtPorts(claimedPort))
	c.now = c.now.add(5 * time.Second)
	c.tick(c.now)
	require.Equal(t, uint16(recordedPort), c.portOf("x"))
	c.receiveAck(known)
	c.identifyAsTwoNodes()
	require.Equal(t, uint16(recordedPort), c.portOf("x"))
}

// pendingAt is the pending ping for a name at a port.
func (c *testCore) pendingAt(port uint16) *pendingPing {
	c.tick(c.now)
	for _, p := range c.pinger.pending {
		if typeNameOf(p.purpose) == "pendingProbe" && p.node.Port == port {
			return p
		}
	}
	return nil
}

// Within two seconds, on every preset but that for wide areas.
func TestAddressChangeCompletesWithinTwoSeconds(t *testing.T) {
	for _, preset := range []*Config{DefaultLANConfig(), DefaultLocalConfig()} {
		c := newTestCore(t, func(cfg *Config) { cfg.ProbeTimeout = preset.ProbeTimeout })
		c.addMembers("x", "a")
		c.receiveClaim(1, claimedPort)
		c.advanceAndSend(2*time.Second, c.ackAtPorts(claimedPort))
		require.Equal(t, uint16(claimedPort), c.portOf("x"))
	}
}

// A node that hears of itself at another address looks whether somebody is there. If
// not, it was about a process that it has followed, and is overruled.
func TestAddressChangeRefutesOwnFormerAddress(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("a")
	c.receiveAlive("me", 5, withPort(claimedPort))
	require.Equal(t, []string{"0s me: ping me"}, c.advanceAndSend(0, nil))
	require.Empty(t, c.takeBroadcasts())
	c.advanceAndSend(time.Second, nil)
	require.Equal(t, []string{"alive me@6"}, c.takeBroadcasts())
	require.Equal(t, uint16(recordedPort), c.self.node.Port)
	require.Empty(t, c.takeEvents())
	require.Empty(t, c.takeLogs(levelError))
}

// If somebody is there it is a conflict, unless the transport finds nodes by name and
// has found this one.
func TestNameConflictIfOwnNameAcksElsewhere(t *testing.T) {
	for _, own := range []uint16{recordedPort, claimedPort} {
		c := newTestCore(t)
		c.addMembers("a")
		c.receiveAlive("me", 5, withPort(claimedPort))
		c.advanceAndSend(0, func(p outPacket) { c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now) })
		c.replyToIdentify(claimedPort, own)
		require.Equal(t, own == claimedPort, len(c.takeEvents()) == 1)
		require.Equal(t, own == claimedPort, len(c.takeLogs(levelError)) == 1)
		require.Equal(t, []string{"alive me@6"}, c.takeBroadcasts())
	}
}

// A probe that runs while its target moves leads to no verdict: the silence was that
// of the old process. So does an accusation that waits for its self-check.
func TestAddressChangeVoidsRunningProbe(t *testing.T) {
	for desc, until := range map[string]time.Duration{"running": 900 * time.Millisecond, "waiting": 1500 * time.Millisecond} {
		t.Run(desc, func(t *testing.T) {
			c := newTestCore(t)
			c.addMembers("x", "a", "b")
			c.startProbeOf("x")
			c.advanceAndSend(until-c.cfg.ProbeTimeout, nil)
			c.receiveClaim(1, claimedPort)
			ackExceptOldAddress := func(p outPacket) {
				if p.to.name != "x" || p.to.addr.Port() == claimedPort {
					c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now)
				}
			}
			c.advanceAndSend(c.cfg.ProbeTimeout, ackExceptOldAddress)
			require.Equal(t, "alive@1", c.view("x"))
			require.Equal(t, uint16(claimedPort), c.portOf("x"))
			c.discardOutput()
			c.advanceAndSend(5*time.Second, ackExceptOldAddress)
			require.Equal(t, "alive@1", c.view("x"))
			require.Empty(t, c.takeBroadcasts())
		})
	}
}

// For a while after a move, what others say about the incarnations before it is about
// the old process. It is passed on to the new one, which refutes it.
func TestAddressChangeForwardsOldAccusations(t *testing.T) {
	accusations := map[string]func(c *testCore, incarnation uint32){
		"suspect": func(c *testCore, i uint32) { c.receiveSuspect("x", i, "a") },
		"dead":    func(c *testCore, i uint32) { c.receiveDead("x", i, "a") },
		"left":    func(c *testCore, i uint32) { c.receiveDead("x", i, "x") },
		"merged": func(c *testCore, i uint32) {
			s := stateOf("x", i, StateDead)
			s.Port = claimedPort
			c.merger.merge(c.now, false, "", []pushNodeState{s})
		},
	}
	for desc, accuse := range accusations {
		c := newTestCore(t)
		c.receiveAlive("x", 4)
		c.addMembers("a", "b")
		c.receiveClaim(1, claimedPort)
		c.advanceAndSend(time.Second, c.ackAtPorts(claimedPort))
		require.Equal(t, "alive@1", c.view("x"))
		c.discardOutput()
		accuse(c, 4)
		require.Equal(t, "alive@1", c.view("x"), desc)
		requireLen(t, c.takeTargets(map[string]string{
			"suspect": "suspect x@4 by a", "dead": "dead x@4 by a", "left": "dead x@4 by x", "merged": "suspect x@4 by me",
		}[desc]), 1, desc)
		accuse(c, 5)
		require.NotEqual(t, "alive@1", c.view("x"), desc)
	}

	// What this node found out itself at the new address counts.
	c := newTestCore(t)
	c.receiveAlive("x", 4)
	c.addMembers("a", "b")
	c.receiveClaim(1, claimedPort)
	c.advanceAndSend(time.Second, c.ackAtPorts(claimedPort))
	c.startProbeOf("x")
	c.advanceAndSend(time.Second, c.respondExcept("x"))
	require.Equal(t, "suspect@1", c.view("x"))
}

// Nodes of hashicorp/memberlist keep the old address until they have declared the former process dead.
func TestAddressChangePromptsRefutationInMixedCluster(t *testing.T) {
	for _, mixed := range []bool{false, true} {
		c := newTestCore(t)
		c.receiveAlive("x", 4)
		c.addMembers("a", "b")
		if mixed {
			c.cluster.ackWithoutDigestAt = c.now
		}
		c.receiveClaim(1, claimedPort)
		sent := c.advanceAndSend(time.Second, c.ackAtPorts(claimedPort))
		require.Equal(t, mixed, slices.Contains(sent, "500ms x: suspect x@4 by me"), "so that the new one refutes: %v", sent)
	}
}

// A suspect entry about a stranger makes a member of it that is suspect. It is a member
// at once, and not only after it has refuted.
func TestMergeAddsUnknownSuspectAsMember(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("a", "b")
	c.merger.merge(c.now, false, "", []pushNodeState{stateOf("x", 3, StateSuspect), stateOf("y", 3, StateDead), stateOf("z", 0, StateSuspect)})
	require.Equal(t, []string{"suspect@3", "unknown", "unknown"}, c.views("x", "y", "z"))
	require.Equal(t, []string{"join x"}, c.takeEvents())
	checkTable(t, &c.table)
}

// One that is known to be gone since does not come back by that.
func TestMergeSuspectEntryDoesNotReviveLeftNode(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("a", "x")
	c.receiveDead("x", 3, "x")
	c.discardOutput()
	c.merger.merge(c.now, false, "", []pushNodeState{stateOf("x", 3, StateSuspect)})
	require.Equal(t, "left@3", c.view("x"))
	require.Empty(t, c.takeEvents())
}

// An accusation of a push/pull is about the node at the address in it. At another one
// it says that a suspect is there, which is checked like any other address; a dead one there
// is no reason to suspect the one here, but it learns what is held against its name.
func TestMergeAccusationAtOtherAddressSparesMember(t *testing.T) {
	elsewhere := func(state NodeStateType) pushNodeState {
		s := stateOf("x", 3, state)
		s.Port = claimedPort
		return s
	}
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.merger.merge(c.now, false, "", []pushNodeState{elsewhere(StateDead)})
	require.Equal(t, "alive@1", c.view("x"))
	require.Equal(t, []string{"x: suspect x@3 by me"}, c.takePackets())
	c.merger.merge(c.now, false, "", []pushNodeState{elsewhere(StateSuspect)})
	c.advanceAndSend(time.Second, c.ackAtPorts(claimedPort))
	require.Equal(t, "alive@3", c.view("x"))
	require.Equal(t, uint16(claimedPort), c.portOf("x"))

	c.receiveDead("x", 3, "x")
	c.merger.merge(c.now, false, "", []pushNodeState{stateOf("x", 9, StateDead)})
	require.Equal(t, "dead@9", c.view("x"), "it is the newest word about the name")
}

// Without a ProbeTimeout a suspect is asked a last time as well, and the verdict waits
// for the answer.
func TestFinalProbeWithZeroProbeTimeout(t *testing.T) {
	for _, unresponsive := range []bool{false, true} {
		c := newTestCore(t, func(cfg *Config) { cfg.ProbeTimeout = 0 })
		c.addMembers("x", "a", "b")
		c.start(c.now)
		c.advanceAndSend(5*time.Second, c.respondExcept())
		c.receiveSuspect("x", 1, "a")
		react := c.respondExcept()
		if unresponsive {
			react = c.respondExcept("x")
		}
		c.advanceAndSend(time.Minute, react)
		require.Equal(t, unresponsive, c.view("x") != "alive@1", c.view("x"))
	}
}

// Claims to the names of all members cost few full exchanges.
func TestAddressChangeLimitsIdentifyExchanges(t *testing.T) {
	t.Parallel()
	c := newTestCore(t, func(cfg *Config) { cfg.PushPullInterval = 0 })
	names := nodeNames("n", 500)
	c.addMembers(names...)
	exchanges := 0
	for range 20 {
		for _, name := range names {
			c.receiveAlive(name, 1, withPort(claimedPort))
		}
		c.advanceAndSend(30*time.Second, func(p outPacket) {
			c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now)
			for len(c.fx.streams) > 0 {
				next := c.fx.streams[0]
				c.fx.streams = c.fx.streams[1:]
				if next.kind == streamIdentify {
					exchanges++
					c.addressChecker.handleIdentity(c.now, next.check, addrPortOf(next.node.Addr, next.node.Port))
				}
			}
		})
	}
	require.Greater(t, exchanges, 2*c.limiter.limitFor(sendIdentify, 0).burst)
	require.Less(t, exchanges, 2*(c.limiter.limitFor(sendIdentify, 0).burst+10*60))
}

// exhaustSubnetLimit uses up what strangers of a network get, and returns a change that claims an address there.
func (c *testCore) exhaustSubnetLimit() func(*alive) {
	inSubnet := func(a *alive) { a.Addr = net.IP{203, 0, 113, 1} }
	for _, name := range nodeNames("n", unverifiedBurst) {
		c.receiveAlive(name, 1, inSubnet)
	}
	c.advanceAndSend(0, nil)
	return inSubnet
}

// A claim that may not be checked takes nothing from the others: neither from one that is being checked, nor from the
// next one in the packet.
func TestAddressChangeRateLimitSparesOtherChecks(t *testing.T) {
	c := newTestCore(t)
	c.addMembers(append(nodeNames("n", unverifiedBurst), "x", "y")...)
	c.receiveClaim(2, claimedPort)
	c.advanceAndSend(c.cfg.ProbeTimeout+1, nil)
	pending := c.pendingAt(claimedPort)
	inSubnet := c.exhaustSubnetLimit()
	c.receiveAlive("x", 2, inSubnet)
	c.advanceAndSend(0, nil)
	c.receiveAck(pending)
	c.advanceAndSend(c.cfg.addressCheckTimeout(), nil)
	require.Equal(t, uint16(claimedPort), c.portOf("x"))

	c.exhaustSubnetLimit()
	c.receiveAlive("y", 2, inSubnet)
	c.receiveAlive("y", 2, withPort(claimedPort))
	requireLen(t, c.advanceAndSend(0, nil), 2)
}

// A node that is dead here and suspect at another address in a list is asked there first.
func TestMergeChecksNewAddressOfSuspectEntry(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.receiveDead("x", 1, "a")
	s := stateOf("x", 3, StateSuspect)
	s.Port = claimedPort
	c.takeEvents()
	c.merger.merge(c.now, false, "", []pushNodeState{s})
	require.Empty(t, c.takeEvents())
	c.advanceAndSend(time.Second, c.ackAtPorts(claimedPort))
	require.Equal(t, uint16(claimedPort), c.portOf("x"))
}

func TestAddressChangeMarksMemberVerified(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.receiveClaim(1, claimedPort)
	c.advanceAndSend(time.Second, c.ackAtPorts(claimedPort))
	require.Equal(t, uint16(claimedPort), c.portOf("x"))
	require.True(t, c.find("x").isVerified())
}

// A node that counts from 1 again, far from the incarnation with which it left, cannot refute that. It is believed.
func TestAddressChangeReclaimOutsideWindow(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("a")
	c.receiveAlive("x", 3<<20)
	c.receiveDead("x", 3<<20, "x")
	c.receiveClaim(1, claimedPort)
	require.Equal(t, "alive@1", c.view("x"))
	require.Equal(t, uint16(claimedPort), c.portOf("x"))
}
