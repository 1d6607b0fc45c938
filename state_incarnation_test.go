package memberlist

// This file tests incarnation numbers, up to the recovery of a running cluster from forged messages
// and restarts.

import (
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// The local node's announcements.

func TestIncarnationStartsAtOne(t *testing.T) {
	cfg := DefaultLANConfig()
	cfg.Name = "me"
	c := &testCore{core: newCore(cfg, rand.New(rand.NewPCG(1, 2))), t: t}
	c.announceSelf(c.now, []byte{10, 0, 0, 1}, 7946, []byte("meta"), fromMessage, nil)
	require.Equal(t, "alive@1", c.view("me"))
	require.Equal(t, []string{"join me"}, c.takeEvents())
	require.Equal(t, 1, c.fx.metrics.counts[aliveMessages])

	var a alive
	err := a.decode(c.updateQueue().GetBroadcasts(0, 1400)[0][1:])
	require.NoError(t, err)
	require.Equal(t, alive{
		Incarnation: 1, Node: borrow("me"), Addr: []byte{10, 0, 0, 1}, Port: 7946, Meta: []byte("meta"),
		Vsn: cfg.BuildVsnArray(),
	}, a)
}

func TestIncarnationAdvancesWithEachAnnouncement(t *testing.T) {
	c := newTestCore(t)
	finished := 0
	c.announceSelf(c.now, addrOfTestNode("me"), 7946, []byte("meta"), fromMessage, func() { finished++ })
	require.Equal(t, "alive@2", c.view("me"))
	require.Equal(t, []string{"update me"}, c.takeEvents())
	require.Equal(t, "meta", string(c.self.node.Meta))
	require.Zero(t, finished)
	c.announceSelf(c.now, addrOfTestNode("me"), 7946, []byte("meta"), fromMessage, nil)
	require.Empty(t, c.takeEvents(), "unchanged metadata does not emit an update event")
	require.Equal(t, []string{"alive me@3"}, c.takeBroadcasts())
	require.Equal(t, 1, finished, "the newer announcement replaces the first")
}

// Packets can arrive before the node has announced itself, while it is calling the application's
// delegate for its metadata.
func TestMessagesBeforeFirstAnnouncementAreIgnored(t *testing.T) {
	cfg := DefaultLANConfig()
	cfg.Name = "me"
	c := &testCore{core: newCore(cfg, rand.New(rand.NewPCG(1, 2))), t: t, now: 1}
	c.receiveAlive("me", 5)
	c.receiveAlive("x", 5)
	c.receiveSuspect("me", 5, "x")
	c.receiveDead("me", 5, "x")
	c.merger.merge(c.now, remoteState{entries: []pushNodeState{{Name: borrow("me"), Incarnation: 7, Vsn: testVersions()}}})
	c.relayer.handlePingReq(c.now, destination{name: "x"},
		relayRequest{seq: 1, requester: destination{name: "y"}, wantsNack: true})
	c.handleAck(c.now, &ack{SeqNo: 1}, c.now)
	c.prober.handleNack(c.now, &nack{SeqNo: 1})
	require.Empty(t, c.table.order)
	require.Empty(t, c.fx.packets)
	c.announceSelf(c.now, addrOfTestNode("me"), 7946, nil, fromMessage, nil)
	require.Equal(t, "alive@1", c.view("me"))
	requireLen(t, c.table.order, 1)
}

// The incarnation window.

// After the maximum incarnation, a node starts again at 1, as it does after a restart. It never
// uses the highest possible number, which no refutation could exceed.
func TestIncarnationRestartsAtOneAfterMaximum(t *testing.T) {
	c := newTestCore(t)
	c.refuter.incarnation = maxIncarnation - 1
	c.table.setIncarnation(c.self, maxIncarnation-1)
	c.receiveSuspect("me", maxIncarnation-1, "a")
	require.Equal(t, fmt.Sprintf("alive@%d", uint32(math.MaxUint32-1)), c.view("me"))
	c.receiveSuspect("me", maxIncarnation, "a")
	require.Equal(t, "alive@1", c.view("me"))

	for _, last := range []uint32{maxIncarnation, math.MaxUint32} {
		c.refuter.incarnation = last
		c.table.setIncarnation(c.self, last)
		c.announceSelf(c.now, addrOfTestNode("me"), 7946, []byte("meta"), fromMessage, nil)
		require.Equal(t, "alive@1", c.view("me"), "an announcement restarts at 1 in the same way")
	}
}

// An accusation does not count if its incarnation is far above the recorded one, or if a
// hashicorp/memberlist node could not refute it. An accusation with the recorded incarnation always
// counts.
func TestIncarnationWindowLimitsAccusations(t *testing.T) {
	for desc, tc := range map[string]struct {
		recorded, accused uint32
		want              bool
	}{
		"same":                       {5, 5, true},
		"within the window":          {5, 5 + incarnationWindow, true},
		"outside the window":         {5, 6 + incarnationWindow, false},
		"highest":                    {5, math.MaxUint32, false},
		"highest, within the window": {maxIncarnation, math.MaxUint32, false},
		"maxIncarnation":             {maxIncarnation - 1, maxIncarnation, true},
		"highest, as recorded":       {math.MaxUint32, math.MaxUint32, true},
	} {
		for _, state := range []NodeStateType{StateSuspect, StateDead, StateLeft} {
			c := newTestCore(t)
			c.receiveAlive("x", tc.recorded)
			c.discardOutput()
			c.receiveAccusation(state, "x", tc.accused)
			want := fmt.Sprintf("alive@%d", tc.recorded)
			if tc.want {
				want = fmt.Sprintf("%s@%d", state, tc.accused)
			}
			require.Equal(t, want, c.view("x"), "%s: %s", desc, state)
			require.Equal(t, tc.want, len(c.takeBroadcasts()) > 0,
				"%s: %s: only an accusation that counts is gossiped", desc, state)

			c = newTestCore(t)
			c.receiveAlive("x", tc.recorded)
			c.discardOutput()
			entry := nodeRecord{node: c.find("x").node.withState(state), incarnation: tc.accused}
			c.merger.merge(c.now, remoteState{entries: entriesOf([]nodeRecord{entry})})
			require.Equal(t, tc.want, c.view("x") != fmt.Sprintf("alive@%d", tc.recorded),
				"%s: %s in a push/pull", desc, state)
			require.Equal(t, tc.want && state != StateLeft, len(c.takePackets()) > 0, "%s: %s is forwarded", desc, state)
		}
	}
}

// receiveAccusation applies a suspect, dead or leave message about the named node, according to
// state.
func (c *testCore) receiveAccusation(state NodeStateType, name string, incarnation uint32) {
	switch state {
	case StateSuspect:
		c.receiveSuspect(name, incarnation, "a")
	case StateDead:
		c.receiveDeadAndWait(name, incarnation, "a")
	case StateLeft:
		c.receiveDead(name, incarnation, name)
	}
}

// A node does not adopt the incarnation of a message about itself that is outside the window. It
// repeats its true state, once per probe interval, and neither raises its health score nor counts a
// refutation.
func TestIncarnationWindowLimitsRefutations(t *testing.T) {
	receivers := map[string]func(c *testCore, incarnation uint32){
		"suspect": func(c *testCore, i uint32) { c.receiveSuspect("me", i, "a") },
		"dead":    func(c *testCore, i uint32) { c.receiveDead("me", i, "a") },
		"left":    func(c *testCore, i uint32) { c.receiveDead("me", i, "me") },
		"alive":   func(c *testCore, i uint32) { c.receiveAlive("me", i, withMeta("other")) },
	}
	for desc, receive := range receivers {
		for _, incarnation := range []uint32{2 + incarnationWindow, math.MaxUint32} {
			c := newTestCore(t)
			receive(c, incarnation)
			require.Equal(t, "alive@1", c.view("me"), desc)
			require.Equal(t, []string{"alive me@1"}, c.takeBroadcasts(), desc)
			require.Zero(t, c.health.score, desc)
			requireLen(t, c.takeLogs(slog.LevelWarn), 1, desc)
			receive(c, incarnation)
			require.Empty(t, c.takeBroadcasts(), desc)
		}
	}
}

// An alive message revives an accused node if its incarnation is too far above or below the
// accusation's to be compared, so the node can overcome every accusation. A member that is alive
// keeps its record, because two such alive messages could otherwise replace each other forever.
func TestIncarnationOutsideWindowOverridesAccusation(t *testing.T) {
	const recorded = 1 << 30
	for announced, revived := range map[uint32]bool{
		1: true, recorded - incarnationWindow - 1: true, recorded - incarnationWindow: false, recorded: false,
		recorded + 1: true, recorded + incarnationWindow: true, recorded + incarnationWindow + 1: true, math.MaxUint32: true,
	} {
		for _, state := range []NodeStateType{StateSuspect, StateDead, StateLeft} {
			c := newTestCore(t)
			c.receiveAlive("x", recorded)
			c.receiveAccusation(state, "x", recorded)
			c.discardOutput()
			c.receiveAlive("x", announced)
			want := fmt.Sprintf("%s@%d", state, recorded)
			if revived {
				want = fmt.Sprintf("alive@%d", announced)
			}
			require.Equal(t, want, c.view("x"), "%s, alive@%d", state, announced)
			require.Equal(t, !revived, len(c.takePackets()) > 0, "the node is sent an accusation that it can refute")
		}
		c := newTestCore(t)
		c.receiveAlive("x", recorded)
		c.receiveAlive("x", announced, withMeta("other"))
		near := announced > recorded && announced <= recorded+incarnationWindow
		require.Equal(t, near, c.view("x") != fmt.Sprintf("alive@%d", recorded), "alive, alive@%d", announced)
	}
}

// A chain of accusations, each within the window of the previous one, runs through the whole range
// of incarnations. Whether the accused receives all, some or none of them, its next alive message
// makes it a member again.
func TestAccusationChainCannotBanNode(t *testing.T) {
	t.Parallel()
	// the accused receives every nth accusation, or none for 0
	for _, receiveEvery := range []int{0, 1, 2, 7} {
		for _, step := range []uint32{incarnationWindow, incarnationWindow - 1, incarnationWindow / 3} {
			c := newTestCore(t, func(cfg *Config) { cfg.Name = "me" })
			x := newTestCore(t, func(cfg *Config) { cfg.Name = "x" })
			c.receiveAlive("x", 1)
			for i, n := uint32(1), 1; i < math.MaxUint32-step; i, n = i+step, n+1 {
				c.receiveDeadAndWait("x", i, "a")
				if receiveEvery > 0 && n%receiveEvery == 0 {
					x.now = x.now.add(time.Minute)
					x.receiveDeadAndWait("x", i, "a")
				}
			}
			require.Equal(t, StateDead, c.find("x").state())
			c.discardOutput()
			x.discardOutput()
			for range 3 {
				c.now, x.now = c.now.add(time.Minute), x.now.add(time.Minute)
				c.receiveAlive("x", x.self.incarnation)
				deliverPending(c, x)
				deliverPending(x, c)
			}
			require.Equal(t, StateAlive, c.find("x").state(), "receiveEvery %d, step %d", receiveEvery, step)
			require.Equal(t, x.self.incarnation, c.find("x").incarnation)
		}
	}
}

// An accusation or a tombstone keeps a nonmember from joining only if that node can refute it.
func TestAccusationOutsideWindowDoesNotBlockJoin(t *testing.T) {
	for _, incarnation := range []uint32{2 + incarnationWindow, maxIncarnation, math.MaxUint32} {
		for _, state := range []NodeStateType{StateSuspect, StateDead, StateLeft} {
			c := newTestCore(t)
			c.addMembers("x")
			c.receiveDeadAndWait("x", 1, "a")
			c.receiveAccusation(state, "x", incarnation)
			require.Equal(t, "dead@1", c.view("x"), "accusation %s@%d", state, incarnation)
			c.receiveAlive("x", 2)
			require.Equal(t, "alive@2", c.view("x"), "accusation %s@%d", state, incarnation)

			c = newTestCore(t)
			c.tombstones.put(c.rng, &tombstone{
				member: &member{node: testNode("x", max(state, StateDead)), incarnation: incarnation, stateChangedAt: c.now},
			})
			c.receiveAlive("x", 1)
			require.Equal(t, "alive@1", c.view("x"), "tombstone of %s@%d", state, incarnation)
		}
	}
	c := newTestCore(t)
	c.tombstones.put(c.rng, &tombstone{member: &member{node: testNode("x", StateDead), incarnation: 5, stateChangedAt: c.now}})
	c.receiveDeadAndWait("x", 1<<30, "a")
	c.receiveAlive("x", 2)
	require.Equal(t, "unknown", c.view("x"), "an accusation outside the window does not replace the tombstone")
}

// A record that is created from a tombstone is as old as that tombstone, and so is the next
// tombstone. Even if each is created from the other indefinitely, they expire when the first
// tombstone would have.
func TestTombstoneIsNotRenewedByStaleAlive(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("a")
	c.addReaped("x", 3, "a")
	createdAt := c.now
	for c.now.sub(createdAt) <= 24*time.Hour {
		c.receiveAlive("x", 2)
		require.Equal(t, "unknown", c.view("x"))
		c.now = c.now.add(c.cfg.GossipToTheDeadTime + 1)
		c.reap(c.now)
		require.Equal(t, "unknown", c.view("x"))
		c.now = c.now.add(time.Hour)
	}
	c.receiveAlive("x", 2)
	require.Equal(t, "alive@2", c.view("x"))

	// A new death gets its own tombstone.
	c = newTestCore(t)
	c.addMembers("a")
	c.addReaped("x", 3, "a")
	c.now = c.now.add(23 * time.Hour)
	c.receiveAlive("x", 3)
	c.receiveAlive("x", 4)
	require.Equal(t, c.now, c.find("x").knownSince(), "the node is known since its return")
	c.receiveDeadAndWait("x", 4, "a")
	c.now = c.now.add(time.Hour)
	c.reap(c.now)
	c.now = c.now.add(23 * time.Hour)
	c.receiveAlive("x", 4)
	require.Equal(t, "unknown", c.view("x"))
}

// In a push/pull that the local node started, the partner's entry about itself corrects a record
// whose incarnation is outside the window. The correction is not gossiped. An entry from any other
// node does not correct the record.
func TestIncarnationIsCorrectedByPartnersOwnEntry(t *testing.T) {
	for desc, tc := range map[string]struct {
		incarnation uint32
		partner     string
		port        uint16
		want        string
	}{
		"far below":         {1, "x", 7946, "alive@1"},
		"far above":         {1 << 31, "x", 7946, "alive@2147483648"},
		"within the window": {1<<30 - 1, "x", 7946, fmt.Sprintf("alive@%d", 1<<30)},
		"different partner": {1, "y", 7946, fmt.Sprintf("alive@%d", 1<<30)},
		"different address": {1, "x", 1, fmt.Sprintf("alive@%d", 1<<30)},
	} {
		c := newTestCore(t)
		c.receiveAlive("x", 1<<30)
		c.discardOutput()
		entry := pushNodeState{
			Name: borrow("x"), Addr: addrOfTestNode("x"), Port: tc.port, Meta: []byte("meta"),
			Incarnation: tc.incarnation, Vsn: testVersions(),
		}
		c.merger.merge(c.now, remoteState{initiator: true, partner: tc.partner, entries: []pushNodeState{entry}})
		require.Equal(t, tc.want, c.view("x"), desc)
		require.Empty(t, c.takeBroadcasts(), desc)
	}
}

// A restarted node continues above the incarnation of its previous process, however high that was,
// if it learns that incarnation from a seed.
func TestIncarnationResumesFromSeedAfterRestart(t *testing.T) {
	entry := pushNodeState{
		Name: borrow("me"), Addr: addrOfTestNode("me"), Port: 7946, Meta: []byte("of old"),
		Incarnation: 1 << 30, Vsn: testVersions(),
	}
	c := newTestCore(t)
	c.merger.merge(c.now, remoteState{initiator: true, entries: []pushNodeState{entry}})
	require.Equal(t, fmt.Sprintf("alive@%d", 1<<30+1), c.view("me"))
	require.Equal(t, []string{fmt.Sprintf("alive me@%d", 1<<30+1)}, c.takeBroadcasts())

	c = newTestCore(t)
	c.merger.merge(c.now, remoteState{initiator: true, partner: "x", entries: []pushNodeState{entry}})
	require.Equal(t, "alive@1", c.view("me"), "only a seed's entry counts, not any member's")
}

func TestIncarnationIsNotResumedFromEntryOfOtherNode(t *testing.T) {
	c := newTestCore(t)
	c.merger.merge(c.now, remoteState{initiator: true, entries: []pushNodeState{stateOf("x", 1<<30, StateAlive)}})
	require.Equal(t, "alive@1", c.view("me"))
}

// Forged messages in a running cluster.

// messageForger sends arbitrary messages about the nodes of a test cluster to any of those nodes.
type messageForger struct {
	rng    *rand.Rand
	sender *fakePeer
	nodes  []*Memberlist
}

func (forger *messageForger) pick(list ...uint32) uint32 { return list[forger.rng.IntN(len(list))] }

// incarnation returns a number that is near the node's true incarnation, at a boundary of the
// window or the range, or random.
func (forger *messageForger) incarnation(of *Memberlist) uint32 {
	current := incarnationOf(of, of.LocalNode().Name)
	step := forger.pick(0, 1, 2, 100, incarnationWindow-1, incarnationWindow, incarnationWindow+1, 3*incarnationWindow)
	return forger.pick(current+step, current+step, current-step, step, math.MaxUint32-step, 1<<31+step, forger.rng.Uint32())
}

// address returns the address of the node itself, of another node, of the sender, or one that no
// node has.
func (forger *messageForger) address(of *Memberlist) (net.IP, uint16) {
	switch forger.rng.IntN(8) {
	case 0:
		n := forger.nodes[forger.rng.IntN(len(forger.nodes))].LocalNode()
		return n.Addr, n.Port
	case 1:
		return net.IPv4(127, 0, 0, 1), uint16(forger.sender.transport.port)
	case 2:
		return net.IPv4(10, 0, 0, byte(forger.rng.IntN(3))), 7946
	}
	n := of.LocalNode()
	return n.Addr, n.Port
}

// entry returns a push/pull entry about a random node, in a random state.
func (forger *messageForger) entry() pushNodeState {
	subject := forger.nodes[forger.rng.IntN(len(forger.nodes))]
	ip, port := forger.address(subject)
	return pushNodeState{
		Name: borrow(subject.LocalNode().Name), Addr: ip, Port: port, Meta: []byte(fmt.Sprint(forger.rng.IntN(3))),
		Incarnation: forger.incarnation(subject), Vsn: testVersions(), State: NodeStateType(forger.rng.IntN(4)),
	}
}

// message returns a random entry as a standalone message, attributed to a random node.
func (forger *messageForger) message() []byte {
	s := forger.entry()
	from := borrow([]string{"nobody", "hostile", "n1", "n2", "n3"}[forger.rng.IntN(5)])
	switch s.State {
	case StateAlive:
		a := s.alive()
		return a.appendTo(nil)
	case StateSuspect:
		return (&suspect{Incarnation: s.Incarnation, Node: s.Name, From: from}).appendTo(nil)
	case StateDead:
		return (&dead{Incarnation: s.Incarnation, Node: s.Name, From: from}).appendTo(nil)
	}
	return (&dead{Incarnation: s.Incarnation, Node: s.Name, From: s.Name}).appendTo(nil)
}

// sendRandom sends forged messages to a random node, in a packet or in a push/pull.
func (forger *messageForger) sendRandom() {
	to := forger.nodes[forger.rng.IntN(len(forger.nodes))]
	if forger.rng.IntN(5) > 0 {
		forger.sender.send(to, forger.message())
		return
	}
	conn := forger.sender.dial(to)
	defer conn.Close()
	state := forger.sender.encodePushPull(forger.rng.IntN(2) == 0, nil, forger.entry(), forger.entry(), forger.entry())
	_, _ = forger.sender.framer.writeStream(conn, state, true)
	_ = conn.SetReadDeadline(time.Now().Add(time.Second))
	_, _ = io.Copy(io.Discard, conn)
}

// restart shuts down node i and starts it again, at the same address and with incarnation 1.
func (c *testCluster) restart(i int, changes ...func(*Config)) *Memberlist {
	c.t.Helper()
	return c.restartAs(i, c.nodes[i].LocalNode().Name, changes...)
}

// Forged messages about live nodes may have any incarnation, address and accuser. Soon after they
// stop, every node is a member in every view. That includes a node that was restarted during or
// after the forgery.
func TestRefutationRecoversFromForgedMessages(t *testing.T) {
	t.Parallel()
	for seed := range uint64(numRuns(1, 12)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				c.grow(5, routeByAddress)
				forger := &messageForger{
					rng: rand.New(rand.NewPCG(seed, 7)), sender: c.addFakePeer("hostile", nil), nodes: c.nodes,
				}
				sendForged := func(count int) {
					for range count {
						forger.sendRandom()
						time.Sleep(time.Duration(forger.rng.IntN(int(200 * time.Millisecond))))
					}
				}
				rejoin := func(i int) {
					m := c.restart(i, routeByAddress)
					_, _ = m.Join([]string{c.nodes[0].LocalNode().Address()})
				}
				sendForged(300)
				rejoin(1)
				sendForged(100)
				if seed%2 == 0 {
					rejoin(2)
				}
				waitUntil(t, 3*time.Minute, "every node is a member in every view", func() bool {
					return allAliveAtOwnAddress(c.nodes)
				})
				time.Sleep(time.Minute)
				require.True(t, allAliveAtOwnAddress(c.nodes), "the views stay correct")
			})
		})
	}
}

// Forged metadata with an incarnation above the member's own lasts only until the member has
// received it and its refutation has spread. That takes a second or two of gossip, even if the
// forgery is repeated immediately.
func TestRefutationOverridesForgedMetadata(t *testing.T) {
	t.Parallel()
	const gap = 300 * time.Millisecond
	for desc, tc := range map[string]struct {
		incarnations []uint32
		gap          time.Duration // wait after each forgery
		within       time.Duration
	}{
		"next incarnation":   {[]uint32{2}, gap, 2 * time.Second},
		"edge of the window": {[]uint32{incarnationWindow}, gap, 2 * time.Second},
		"outside the window": {[]uint32{1 << 31}, gap, 2 * time.Second},
		"maxIncarnation":     {[]uint32{maxIncarnation}, gap, 2 * time.Second},
		"highest":            {[]uint32{math.MaxUint32}, gap, 2 * time.Second},
		"two in a row":       {[]uint32{incarnationWindow, 2*incarnationWindow - 1}, gap, 10 * time.Second},
		"three at once":      {[]uint32{incarnationWindow, 2*incarnationWindow - 1, 3*incarnationWindow - 2}, 0, 20 * time.Second},
	} {
		t.Run(desc, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				nodes := c.grow(5, func(cfg *Config) {
					cfg.Delegate = &hookDelegate{meta: func() []byte { return []byte("true") }}
				})
				owner, others := nodes[0], nodes[1:]
				forger := c.addFakePeer("forger", nil)
				n := owner.LocalNode()
				converged := func() bool {
					for _, m := range nodes {
						s := statusOf(m, "n1")
						if string(s.Node.Meta) != "true" || s.Incarnation != incarnationOf(owner, "n1") ||
							s.Node.State != StateAlive {
							return false
						}
					}
					return true
				}
				began := time.Now()
				for _, incarnation := range tc.incarnations {
					a := alive{
						Incarnation: incarnation, Node: borrow("n1"), Addr: n.Addr, Port: n.Port,
						Meta: []byte("forged"), Vsn: testVersions(),
					}
					for _, m := range others {
						forger.send(m, a.appendTo(nil))
					}
					time.Sleep(tc.gap)
				}
				time.Sleep(10 * time.Millisecond) // until the messages have arrived
				waitUntil(t, tc.within, "every node has the true metadata", converged)
				t.Log(desc, time.Since(began))
				time.Sleep(time.Minute)
				require.True(t, converged(), "the true metadata stays")
			})
		})
	}
}

// Restarts of running nodes.

// All nodes restart together, at their old addresses and with their incarnations reset to 1, while
// accusations against their previous processes are still circulating. The only push/pull is the one
// in Join, and each Join contacts a single node.
func TestRestartOfWholeClusterConverges(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		noPushPull := func(cfg *Config) { cfg.PushPullInterval, cfg.GossipToTheDeadTime = 0, time.Hour }
		first := c.grow(4, noPushPull)
		// Raise the incarnations, and leave accusations behind that will no longer be refuted.
		p := c.addFakePeer("accuser", nil)
		for _, m := range first {
			for _, accused := range first {
				p.send(m, (&suspect{
					Incarnation: 7, Node: borrow(accused.LocalNode().Name), From: borrow("accuser"),
				}).appendTo(nil))
			}
		}
		waitUntil(t, 5*time.Second, "all nodes have refuted", func() bool { return incarnationOf(first[0], "n3") > 7 })
		var restarted []*Memberlist
		for i, m := range first {
			ip, port, err := m.transport.FinalAdvertiseAddr("", 0)
			require.NoError(t, err)
			require.NoError(t, m.Shutdown())
			cfg := c.config(fmt.Sprintf("n%d", i+1))
			noPushPull(cfg)
			cfg.Transport = &movedTransport{MockTransport: cfg.Transport.(*MockTransport), ip: ip, port: port}
			restarted = append(restarted, c.start(cfg))
			// Dead messages about the previous processes reach the new nodes before they know the
			// nodes that the messages refer to.
			for j := range first {
				name := fmt.Sprintf("n%d", j+1)
				p.send(restarted[i], (&dead{Incarnation: 9, Node: borrow(name), From: borrow("accuser")}).appendTo(nil))
			}
		}
		for _, m := range restarted[1:] {
			// The mock network can reach the restarted node only by name.
			_, err := m.Join([]string{"n1/" + restarted[0].LocalNode().Address()})
			require.NoError(t, err)
		}
		waitUntil(t, 20*time.Second, "every node sees every other alive", func() bool {
			for _, m := range restarted {
				for i := range restarted {
					if !seesState(m, fmt.Sprintf("n%d", i+1), StateAlive) {
						return false
					}
				}
			}
			return true
		})
		time.Sleep(30 * time.Second)
		for _, m := range restarted {
			require.Equal(t, []string{"n1", "n2", "n3", "n4"}, memberNames(m), "the membership must remain stable")
		}
	})
}

// movedTransport advertises an address other than its own. The mock network reaches it by name.
type movedTransport struct {
	*MockTransport
	ip   net.IP
	port int
}

func (t *movedTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.ip, t.port, nil
}

// A restarted node announces itself at incarnation 1 to a peer that holds a newer accusation
// against it. The peer sends the accusation back, even though no state exchange takes place.
func TestAccusationIsSentInReplyToStaleAlive(t *testing.T) {
	for state, accusation := range map[NodeStateType]func(from string) []byte{
		StateDead: func(string) []byte {
			return (&dead{Incarnation: 9, Node: borrow("p"), From: borrow("x")}).appendTo(nil)
		},
		StateLeft: func(string) []byte {
			return (&dead{Incarnation: 9, Node: borrow("p"), From: borrow("p")}).appendTo(nil)
		},
		StateSuspect: func(string) []byte {
			return (&suspect{Incarnation: 9, Node: borrow("p"), From: borrow("x")}).appendTo(nil)
		},
	} {
		t.Run(state.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m := c.addNode("n1", func(cfg *Config) { cfg.GossipInterval, cfg.ProbeInterval = 0, 100*time.Hour })
				p := c.addFakePeer("p", nil)
				p.announceTo(m)
				p.send(m, accusation("x"))
				waitUntil(t, time.Second, "the accusation is applied", func() bool { return seesState(m, "p", state) })
				p.clearReceived()
				p.send(m, p.alive(1).appendTo(nil))
				synctest.Wait()
				accusations := append(p.received(deadMsg), p.received(suspectMsg)...)
				requireLen(t, accusations, 1)
				var msg suspect
				err := msg.decode(accusations[0].body)
				require.NoError(t, err)
				require.Equal(t, uint32(9), msg.Incarnation)
				require.Equal(t, borrow("p"), msg.Node)
			})
		})
	}
}
