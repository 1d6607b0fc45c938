package memberlist

import (
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// newReconnectCore is a core with every part of the detector and no rhythm but that of
// reconnecting.
func newReconnectCore(t testing.TB, changes ...func(*Config)) *testCore {
	t.Helper()
	return newTestCore(t, append([]func(*Config){func(cfg *Config) {
		cfg.GossipInterval, cfg.PushPullInterval, cfg.QueueCheckInterval = 0, 0, 0
	}}, changes...)...)
}

// runReconnect lets time go by in which only lost nodes are looked for, and returns when
// each of them was pinged.
func (c *testCore) runReconnect(d time.Duration) map[string][]instant {
	c.t.Helper()
	pings := map[string][]instant{}
	for end := c.now.add(d); c.nextRunAt[taskReconnect] <= end; {
		c.now = max(c.now, c.nextRunAt[taskReconnect])
		c.reconnector.reconnectDue(c.now)
		for i, p := range c.fx.packets {
			if i == 0 && len(c.fx.packets) == 2 { // it left, and gets the departure as well
				require.Equal(c.t, StateLeft, c.find(p.to.name).state())
				continue
			}
			require.Equal(c.t, "ping "+p.to.name, describeMessage(c.t, p.msg), "by name")
			require.Equal(c.t, p.to.node.Address(), p.to.addr.String())
			pings[p.to.name] = append(pings[p.to.name], c.now)
		}
		c.fx.packets = nil
	}
	return pings
}

// makeReconnectsDue makes all lost nodes due.
func (c *testCore) makeReconnectsDue() {
	c.nextRunAt[taskReconnect] = c.now
	for _, ts := range c.tombstones.byName {
		ts.nextPingAt = c.now
	}
}

// addVerifiedDead makes nodes known and dead that have answered this one.
func (c *testCore) addVerifiedDead(names ...string) {
	c.addMembers(names...)
	for _, name := range names {
		c.recordRoundTrip(name, c.now)
		c.receiveDead(name, 1, "a")
	}
	c.discardOutput()
}

// addUnverifiedDead makes nodes known and dead.
func (c *testCore) addUnverifiedDead(names ...string) {
	for _, name := range names {
		c.receiveAlive(name, 1)
		c.receiveDead(name, 1, "a")
	}
	c.discardOutput()
}

// Nodes that died are looked for, also when the table has long forgotten them. Those
// that left are only asked while they are in the table, whenever that became known.
func TestReconnectTargetsDeadButNotLeftNodes(t *testing.T) {
	reaped := func(c *testCore) { c.advance(time.Hour); c.reap(c.now) }
	for what, run := range map[string]struct {
		fate func(c *testCore)
		want bool
	}{
		"died":                  {func(c *testCore) { c.receiveDead("x", 1, "a") }, true},
		"died and was reaped":   {func(c *testCore) { c.receiveDead("x", 1, "a"); reaped(c) }, true},
		"alive":                 {func(c *testCore) {}, false},
		"suspected":             {func(c *testCore) { c.receiveSuspect("x", 1, "a") }, false},
		"left":                  {func(c *testCore) { c.receiveDead("x", 1, "x") }, false},
		"left and was reaped":   {func(c *testCore) { c.receiveDead("x", 1, "x"); reaped(c) }, false},
		"died and came back":    {func(c *testCore) { c.receiveDead("x", 1, "a"); c.receiveAlive("x", 2) }, false},
		"died and is suspected": {func(c *testCore) { c.receiveDead("x", 1, "a"); c.receiveSuspect("x", 2, "a"); c.advance(time.Minute) }, true},
		"died, but had left":    {func(c *testCore) { c.receiveDead("x", 1, "a"); c.receiveDead("x", 1, "x") }, false},
		"reaped, but had left":  {func(c *testCore) { c.receiveDead("x", 1, "a"); reaped(c); c.receiveDead("x", 1, "x") }, false},
		"reaped, and left before": {func(c *testCore) {
			c.receiveAlive("x", 5)
			c.receiveDead("x", 5, "a")
			reaped(c)
			c.receiveDead("x", 4, "x")
		}, true},
		"left, in a full exchange": {func(c *testCore) {
			c.receiveDead("x", 1, "a")
			reaped(c)
			c.merger.merge(c.now, false, "", []pushNodeState{{Name: borrow("x"), Incarnation: 1, State: StateLeft}})
		}, false},
		"moved to another address": {func(c *testCore) { c.receiveAlive("x", 1, withPort(claimedPort)); c.advanceAndSend(time.Second, nil) }, false},
		"dead, in a full exchange": {func(c *testCore) {
			c.receiveDead("x", 1, "a")
			c.merger.merge(c.now, false, "", []pushNodeState{{Name: borrow("x"), Incarnation: 1, State: StateDead}})
		}, true},
		"left, then declared dead": {func(c *testCore) { c.receiveDead("x", 1, "x"); c.receiveDead("x", 1, "a") }, false},
		"reaped, came, died again": {func(c *testCore) {
			c.receiveDead("x", 1, "a")
			reaped(c)
			c.receiveAlive("x", 2)
			c.receiveDead("x", 2, "a")
		}, true},
		"reaped, and old news came": {func(c *testCore) { c.receiveDead("x", 1, "a"); reaped(c); c.receiveAlive("x", 1) }, true},
	} {
		t.Run(what, func(t *testing.T) {
			c := newReconnectCore(t)
			c.addMembers("x", "a", "b")
			c.find("x").markAcked(c.now)
			run.fate(c)
			c.discardOutput()
			c.nextRunAt[taskReconnect] = c.now
			c.runReconnect(time.Minute)
			found := c.runReconnect(10 * time.Minute)
			require.Equal(t, run.want, len(found["x"]) > 0)
		})
	}
}

// A lost node is due every two probe intervals, later on every 240th part of the time since
// its death, and at least once in ReconnectInterval. The members share the work.
func TestReconnectIntervalGrowsWithAge(t *testing.T) {
	for _, run := range []struct {
		others    int
		age, want time.Duration
	}{
		{0, 0, 2 * time.Second},
		{0, 8 * time.Minute, 2 * time.Second},
		{0, time.Hour, 15 * time.Second},
		{0, 2 * time.Hour, 30 * time.Second},
		{0, 24 * time.Hour, 30 * time.Second},
		{1, 2 * time.Minute, 4 * time.Second},
		{1, time.Hour, 30 * time.Second},
		{4, 10 * time.Minute, 12500 * time.Millisecond},
		{14, 0, 30 * time.Second},
		{500, 0, 30 * time.Second},
	} {
		c := newReconnectCore(t)
		c.addMembers(nodeNames("n", run.others)...)
		c.addUnverifiedDead("x")
		c.verifyTombstones()
		require.Equal(t, run.want, c.reconnector.pingInterval(c.now.add(run.age), c.tombstones.byName["x"]), "%+v", run)
	}
	for interval, want := range map[time.Duration]time.Duration{0: 30 * time.Second, -1: 30 * time.Second, time.Hour: 30 * time.Second, math.MaxInt64: 30 * time.Second, 5 * time.Second: 10 * time.Second} {
		c := newReconnectCore(t, func(cfg *Config) { cfg.ProbeInterval = interval })
		c.addVerifiedDead("x")
		require.Equal(t, want, c.reconnector.pingInterval(c.now, c.tombstones.byName["x"]), "probes each %v", interval)
	}
}

// Each has its turn, and all together not more than one in a probe interval. The times are
// jittered.
func TestReconnectIsRateLimitedAndJittered(t *testing.T) {
	for _, lost := range []int{1, 2, 3, 10, 30, 300} {
		c := newReconnectCore(t)
		c.addMembers("a")
		names := nodeNames("n", lost)
		c.addUnverifiedDead(names...)
		c.verifyTombstones()
		round := max(time.Duration(lost)*time.Second, 4*time.Second)
		c.makeReconnectsDue()
		const rounds = 10
		found := c.runReconnect(rounds * round)
		var all []instant
		distinct := map[time.Duration]bool{}
		for _, name := range names {
			require.InDelta(t, rounds, len(found[name]), 3, "%d lost: each has its turn", lost)
			all = append(all, found[name]...)
		}
		slices.Sort(all)
		for i := 1; i < len(all); i++ {
			gap := all[i].sub(all[i-1])
			require.GreaterOrEqual(t, gap, 900*time.Millisecond, "%d lost", lost)
			distinct[gap] = true
		}
		require.Greater(t, len(distinct), 5, "jittered")
	}
}

// Looking for one that is gone for good costs a node no more than looking for it every half
// minute would, and an eighth.
func TestReconnectToPermanentlyLostNodeIsCheap(t *testing.T) {
	c := newReconnectCore(t)
	c.addUnverifiedDead("x")
	c.verifyTombstones()
	c.makeReconnectsDue()
	pings := len(c.runReconnect(24 * time.Hour)["x"])
	require.InDelta(t, 3550, pings, 150)
}

// The pause is an interval where probes are rarer than that, and hardly one without probes.
func TestReconnectMinIntervalFollowsProbeInterval(t *testing.T) {
	for interval, want := range map[time.Duration]time.Duration{
		time.Second: time.Second, time.Hour: 30 * time.Second, 0: time.Millisecond,
	} {
		c := newReconnectCore(t, func(cfg *Config) { cfg.ProbeInterval = interval })
		require.Equal(t, want, c.cfg.minReconnectInterval())
	}
}

// When many are lost at once the search begins at once, and no faster than it goes on.
func TestReconnectStartsSoonAfterMassFailure(t *testing.T) {
	c := newReconnectCore(t)
	c.addMembers("a")
	c.start(c.now)
	c.advanceAndSend(time.Minute, c.respondExcept())
	c.addVerifiedDead("one")
	require.LessOrEqual(t, c.nextRunAt[taskReconnect].sub(c.now), 4*time.Second)
	c.addVerifiedDead(nodeNames("n", 100)...)
	var pings []instant
	for i := range 60 {
		c.advanceAndSend(time.Second, func(p outPacket) {
			if p.to.name == "a" {
				c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now)
				return
			}
			pings = append(pings, c.now)
		})
		if i%5 == 0 {
			c.addVerifiedDead(fmt.Sprint("more", i)) // hurries nothing
		}
	}
	require.InDelta(t, 60, len(pings), 6)
	for i := 1; i < len(pings); i++ {
		gap := pings[i].sub(pings[i-1])
		require.GreaterOrEqual(t, gap, 900*time.Millisecond)
		require.LessOrEqual(t, gap, 1100*time.Millisecond)
	}
}

// Those that never answered get half as many pings together as one lost node that did, however many
// they are: they may be made up, all at the address of a third party. They take no turns from a real
// one.
func TestReconnectLimitsPingsToUnverifiedNodes(t *testing.T) {
	for _, forged := range []int{1, 20, 1000} {
		c := newReconnectCore(t)
		c.addMembers("a")
		c.addVerifiedDead("real")
		c.addUnverifiedDead(nodeNames("made-up", forged)...)
		c.makeReconnectsDue()
		found := c.runReconnect(9 * time.Minute)
		real := len(found["real"])
		require.Greater(t, real, 80, "%d made up", forged)
		delete(found, "real")
		pings := 0
		for _, at := range found {
			pings += len(at)
		}
		require.InDelta(t, real/2, pings, 10, "%d made up", forged)
	}
}

// One that died long ago is rarely asked. That does not delay the search for one that died just now, although this node
// has an answer of neither.
func TestReconnectIsNotDelayedByOldTombstone(t *testing.T) {
	c := newReconnectCore(t)
	c.addMembers("a", "b")
	c.addUnverifiedDead("old")
	c.now = c.now.add(20 * time.Hour)
	c.makeReconnectsDue()
	requireLen(t, c.runReconnect(time.Second)["old"], 1)
	c.addUnverifiedDead("new")
	require.NotEmpty(t, c.runReconnect(5 * time.Minute)["new"])
}

// The order is another one on each node, so that not all look for the same one.
func TestReconnectOrderIsRandom(t *testing.T) {
	t.Parallel()
	firsts := map[string]int{}
	for seed := range uint64(200) {
		c := newReconnectCore(t)
		c.rng = rand.New(rand.NewPCG(seed, 1))
		c.addMembers(nodeNames("a", 20)...)
		c.addVerifiedDead(nodeNames("n", 10)...)
		c.now = c.now.add(time.Minute)
		firsts[c.reconnector.nextTarget(c.now).node.Name]++
	}
	requireLen(t, firsts, 10)
	for name, n := range firsts {
		require.InDelta(t, 20, n, 15, name)
	}
}

// While more are lost than can be asked in a period, each has its turn once in a pass, whoever is lost meanwhile.
func TestReconnectIsFairUnderBacklog(t *testing.T) {
	c := newReconnectCore(t)
	c.addMembers("a")
	names := nodeNames("n", 100)
	c.addVerifiedDead(names...)
	c.runReconnect(time.Minute)
	c.addVerifiedDead(nodeNames("more", 5)...)
	found := c.runReconnect(10 * time.Minute)
	for _, name := range names {
		require.InDelta(t, 600.0/105, len(found[name]), 1.5, name)
	}
}

// verifyTombstones makes the lost nodes such as have answered once.
func (c *testCore) verifyTombstones() {
	for _, ts := range c.tombstones.byName {
		ts.markAcked(1)
	}
}

// They are remembered for ReconnectTimeout after their death; without one until they
// leave the table.
func TestReconnectStopsAfterTimeout(t *testing.T) {
	for _, run := range []struct {
		timeout, looks time.Duration
		answered       bool
	}{
		{24 * time.Hour, 24 * time.Hour, true},
		{24 * time.Hour, 24 * time.Hour, false},
		{time.Minute, time.Minute, true},
		{time.Minute, time.Minute, false},
		{0, 30 * time.Second, true},
		{-1, 30 * time.Second, false},
	} {
		c := newReconnectCore(t, func(cfg *Config) { cfg.ReconnectTimeout = run.timeout })
		c.addMembers("a")
		c.addUnverifiedDead("x", "y")
		died := c.now
		if run.answered {
			c.verifyTombstones()
		}
		c.now = died.add(run.looks)
		require.NotNil(t, c.reconnector.nextTarget(c.now), "%v", run.timeout)
		c.now++
		require.Nil(t, c.reconnector.nextTarget(c.now), "%v", run.timeout)
		require.Empty(t, c.tombstones.lost(c.now))
	}
}

// Without a ReconnectInterval nothing is remembered, asked or tried.
func TestReconnectIsOffWithoutInterval(t *testing.T) {
	c := newReconnectCore(t, func(cfg *Config) {
		cfg.ReconnectInterval, cfg.RejoinInterval, cfg.Seeds = 0, 0, []string{"seed"}
	})
	c.addMembers("a")
	c.start(c.now)
	c.addUnverifiedDead(nodeNames("n", 100)...)
	c.receiveDead("a", 1, "b")
	require.Empty(t, c.tombstones.lost(c.now))
	for range 1000 {
		c.now = c.now.add(time.Second)
		c.tick(c.now)
		require.Empty(t, c.fx.packets)
		require.Empty(t, c.fx.streams)
	}
}

// A lost node that answers gets a full exchange, and is a member when it refutes.
func TestReconnectAckTriggersPushPull(t *testing.T) {
	c := newReconnectCore(t)
	c.addMembers("a")
	c.addUnverifiedDead("x")
	c.makeReconnectsDue()
	c.reconnector.reconnectDue(c.now)
	p := c.findPendingPing("tombstone", "x")
	require.NotNil(t, p)
	require.Empty(t, c.takePushPulls())
	c.receiveAck(p)
	require.Equal(t, []string{"x"}, c.takePushPulls())
	require.Equal(t, "dead@1", c.view("x"), "the answer alone is no refutation")
	c.receiveAck(p)
	require.Empty(t, c.takePushPulls(), "it counts once")
	c.receiveAlive("x", 2)
	require.Empty(t, c.tombstones.byName)
}

// A machine that was cut off can have another address when it is back. So half of the time lost nodes answer to where the ping came from.
func TestReconnectOmitsReplyAddressInHalfOfPings(t *testing.T) {
	c := newReconnectCore(t)
	c.addVerifiedDead("x")
	without := 0
	for range 400 {
		c.fx.packets = nil
		c.makeReconnectsDue()
		c.reconnector.reconnectDue(c.now)
		requireLen(t, c.fx.packets, 1)
		var p ping
		require.NoError(t, p.decode(c.fx.packets[0].msg[1:]))
		require.True(t, p.Node.equals("x"))
		if len(p.SourceAddr) == 0 {
			without++
		}
	}
	require.InDelta(t, 200, without, 70)
}

// One that answers and never comes back is asked less and less: it may belong to another cluster, or be refused.
func TestReconnectBacksOffIfNodeNeverRejoins(t *testing.T) {
	c := newReconnectCore(t)
	c.addMembers("a")
	c.addVerifiedDead("x")
	exchanges := 0
	c.advanceAndSend(24*time.Hour, func(outPacket) {
		c.receiveAck(c.findPendingPing("tombstone", "x"))
		exchanges += len(c.takePushPulls())
	})
	require.Greater(t, exchanges, 20)
	require.Less(t, exchanges, 40)
}

// Without an answer nothing happens, and the ping is forgotten.
func TestReconnectWithoutAckChangesNothing(t *testing.T) {
	c := newReconnectCore(t)
	c.addMembers("a")
	c.addUnverifiedDead("x")
	c.makeReconnectsDue()
	c.reconnector.reconnectDue(c.now)
	c.discardOutput()
	c.advance(time.Second)
	require.Empty(t, c.pinger.pending)
	require.Empty(t, c.fx.streams)
	require.Zero(t, c.health.score)
}

// Each node that comes back exchanges state with about three members, with all if they are few.
func TestReconnectSyncsWithReturnedNodes(t *testing.T) {
	t.Parallel()
	countSyncs := func(others, lost int, changes ...func(*Config)) (n int) {
		for seed := range uint64(100) {
			c := newReconnectCore(t, changes...)
			c.rng = rand.New(rand.NewPCG(seed, 1))
			c.reconnector.start(c.now)
			c.addMembers(nodeNames("n", others)...)
			names := nodeNames("x", lost)
			c.addUnverifiedDead(names...)
			for _, name := range names {
				c.receiveAlive(name, 2)
			}
			partners := c.takePushPulls()
			if lost > others && others > 0 && changes == nil {
				require.NotEmpty(t, partners, "each has its part if many return")
			}
			require.LessOrEqual(t, len(partners), maxSizeAllSync)
			for _, name := range partners {
				require.Contains(t, names, name)
			}
			n += len(partners)
		}
		return n
	}
	require.Equal(t, 100, countSyncs(0, 1))
	require.Equal(t, 100, countSyncs(1, 1))
	require.Equal(t, 600, countSyncs(1, 6))
	require.InDelta(t, 200, countSyncs(11, 12), 50)
	require.InDelta(t, 210, countSyncs(100, 100), 50)
	require.Equal(t, 800, countSyncs(1, 100), "not with many at once")
	require.InDelta(t, 12, countSyncs(23, 1), 8)
	require.InDelta(t, 1, countSyncs(299, 1), 3)
	require.Zero(t, countSyncs(2, 1, func(cfg *Config) { cfg.NodeSelection = selectFunc(nil) }), "it decides on partners")

	c := newReconnectCore(t)
	c.addMembers("a", "left")
	c.receiveDead("left", 1, "left")
	c.receiveAlive("left", 2)
	c.receiveSuspect("a", 1, "me")
	c.receiveAlive("a", 2)
	c.receiveAlive("new", 1)
	require.Empty(t, c.takePushPulls(), "none of them was lost")

}

// A node on its way out looks for nobody, and one that came back does again.
func TestReconnectEndsWithLeave(t *testing.T) {
	c := newReconnectCore(t, func(cfg *Config) { cfg.Seeds = []string{"seed"} })
	c.addMembers("a")
	c.addUnverifiedDead("x")
	c.verifyTombstones()
	c.makeReconnectsDue()
	c.reconnector.reconnectDue(c.now)
	p := c.findPendingPing("tombstone", "x")
	c.leaver.leave(c.now)
	c.discardOutput()
	c.receiveAck(p)
	require.Empty(t, c.takePushPulls())
	require.Empty(t, c.runReconnect(10*time.Minute))
	require.Empty(t, c.takePushPulls())
	c.announceSelf(c.now, addrOfTestNode("me"), 7946, nil, nil)
	require.NotEmpty(t, c.runReconnect(10 * time.Minute)["x"])
}

// seedsWithoutRejoin are seeds that are not contacted all the time.
func seedsWithoutRejoin(cfg *Config) { cfg.Seeds, cfg.RejoinInterval = []string{"seed"}, 0 }

// Without a RejoinInterval seeds are tried by a node that is alone, and by one that has at most two others left
// and has lost more than that. Others leave them in peace: healthy clusters of any
// size, small ones that lost their smaller part, and large ones.
func TestSeedsAreTriedWhenFewPeersRemain(t *testing.T) {
	for _, run := range []struct {
		others, lost int
		want         bool
	}{
		{0, 0, true}, {0, 1, true}, {0, 100, true},
		{1, 0, false}, {1, 1, false}, {1, 2, true}, {1, 100, true},
		{2, 0, false}, {2, 1, false}, {2, 2, false}, {2, 3, true}, {2, 100, true},
		{3, 0, false}, {3, 2, false}, {3, 4, false}, {3, 100, false},
		{50, 0, false}, {50, 100, false},
	} {
		c := newReconnectCore(t, seedsWithoutRejoin)
		c.addMembers(nodeNames("alive", run.others)...)
		c.addUnverifiedDead(nodeNames("dead", run.lost)...)
		c.reconnector.seedsDue(c.now)
		require.Equal(t, run.want, len(c.takePushPulls()) > 0, "%+v", run)
	}
	c := newReconnectCore(t)
	c.start(c.now)
	c.advance(time.Minute)
	require.Empty(t, c.takePushPulls(), "there are none")
}

// With one they are contacted whoever is there, at that interval alone if it is no longer
// than ReconnectInterval.
func TestSeedsAreContactedEveryRejoinInterval(t *testing.T) {
	for _, run := range []struct {
		others, lost int
		interval     time.Duration
		want         int // in an hour
	}{
		{0, 0, 30 * time.Second, 120}, {0, 10, 30 * time.Second, 120}, {50, 0, 30 * time.Second, 120}, {50, 0, time.Minute, 60},
		{0, 0, 10 * time.Minute, 126}, {50, 0, 0, 0},
	} {
		c := newReconnectCore(t, func(cfg *Config) {
			cfg.Seeds, cfg.RejoinInterval, cfg.ProbeInterval = []string{"seed"}, run.interval, 0
		})
		c.addMembers(nodeNames("alive", run.others)...)
		c.addUnverifiedDead(nodeNames("dead", run.lost)...)
		c.start(c.now)
		tries := 0
		for range 3600 {
			c.advance(time.Second)
			tries += len(c.takePushPulls())
			c.reconnector.seedRoundRunning = false // the attempt has ended
		}
		require.InDelta(t, run.want, tries, float64(run.want)/12, "%+v", run)
	}
}

// Those that left are not missed.
func TestSeedsAreNotTriedAfterPeersLeave(t *testing.T) {
	c := newReconnectCore(t, seedsWithoutRejoin)
	c.addMembers("a", "x", "y", "z")
	for _, name := range []string{"x", "y", "z"} {
		c.receiveDead(name, 1, name)
	}
	c.reconnector.seedsDue(c.now)
	require.Empty(t, c.takePushPulls())
}

// They are tried once in ReconnectInterval, however many nodes were lost, and not
// while an attempt lasts.
func TestSeedsAreTriedOncePerInterval(t *testing.T) {
	for _, lost := range []int{0, 1, 100} {
		c := newReconnectCore(t, seedsWithoutRejoin)
		c.addUnverifiedDead(nodeNames("n", lost)...)
		c.nextRunAt[taskSeeds] = c.now
		var tries []instant
		for end := c.now.add(10 * time.Minute); c.now < end; {
			c.now = c.nextRunAt[taskSeeds]
			c.reconnector.seedsDue(c.now)
			if len(c.takePushPulls()) > 0 {
				tries = append(tries, c.now)
				c.reconnector.seedRoundRunning = false // the attempt has ended
			}
		}
		require.InDelta(t, 20, len(tries), 3, "%d lost", lost)
		for i := 1; i < len(tries); i++ {
			require.GreaterOrEqual(t, tries[i].sub(tries[i-1]), 27*time.Second)
			require.LessOrEqual(t, tries[i].sub(tries[i-1]), 33*time.Second)
		}
	}
	c := newReconnectCore(t, seedsWithoutRejoin)
	c.reconnector.seedsDue(c.now)
	requireLen(t, c.takePushPulls(), 1)
	c.advance(time.Hour)
	require.Empty(t, c.takePushPulls(), "the first attempt has not ended")
}

// Made-up names that are declared dead do not push a real node out of the memory, nor
// keep one out that dies later: who answered once has precedence.
func TestReconnectSurvivesFloodOfForgedNodes(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before", "after", "both"} {
		c := newReconnectCore(t)
		c.addMembers("real", "a")
		c.recordRoundTrip("real", c.now)
		if when != "before" {
			c.receiveDead("real", 1, "a")
		}
		if when == "both" {
			c.advance(time.Hour)
			c.reap(c.now)
		}
		c.addUnverifiedDead(nodeNames("made-up", maxTombstones+100)...)
		c.receiveDead("real", 1, "a")
		c.now = c.now.add(c.cfg.GossipToTheDeadTime + 1)
		c.reap(c.now)
		requireLen(t, c.tombstones.byName, maxTombstones)
		c.discardOutput()
		c.nextRunAt[taskReconnect] = c.now
		require.NotEmpty(t, c.runReconnect(time.Minute)["real"], when)
	}
}

// Among those that never answered it is chance who stays, so that nobody can fill the memory first. When
// all have answered, a new one is left out, whoever it is.
func TestTombstoneEvictionSparesVerifiedNodes(t *testing.T) {
	set := tombstoneSet{cfg: DefaultLANConfig()}
	rng := rand.New(rand.NewPCG(1, 1))
	add := func(name string, lastAck instant) *tombstone {
		set.put(rng, &tombstone{member: &member{node: testNode(name, StateDead), acks: ackStats{lastAckAt: lastAck}}})
		return set.byName[name]
	}
	for i := range 3 * maxTombstones {
		add(strconv.Itoa(i), 0)
	}
	requireLen(t, set.byName, maxTombstones)
	third := [3]int{}
	for i := range 3 * maxTombstones {
		if set.byName[strconv.Itoa(i)] != nil {
			third[i/maxTombstones]++
		}
	}
	e := math.Exp(-1) // what is left of 4096 after 4096 were replaced at random
	for i, share := range []float64{e * e, e * (1 - e), 1 - e} {
		require.InDelta(t, share*maxTombstones, third[i], 150)
	}
	for i := range maxTombstones {
		require.NotNil(t, add(fmt.Sprint("real", i), 1))
	}
	require.Nil(t, add("new", 0))
	require.Nil(t, add("new", 1))
	set.byName["real7"].node = testNode("real7", StateLeft)
	require.NotNil(t, add("new", 1), "instead of one that left")
}

// A lost node is not looked for at an address where a member of another name lives:
// that would warn of each ping. It is again when that one is gone, or has moved.
func TestReconnectSkipsReusedAddress(t *testing.T) {
	for what, run := range map[string]struct {
		happens func(c *testCore)
		want    bool
	}{
		"an answering member":     {func(c *testCore) { c.recordRoundTrip("y", c.now) }, false},
		"one that never answered": {func(c *testCore) {}, true},
		"a suspect":               {func(c *testCore) { c.recordRoundTrip("y", c.now); c.receiveSuspect("y", 1, "a") }, false},
		"one that died": {func(c *testCore) {
			c.recordRoundTrip("y", c.now)
			c.runReconnect(time.Minute)
			c.receiveDead("y", 1, "a")
		}, true},
		"one that left": {func(c *testCore) { c.recordRoundTrip("y", c.now); c.receiveDead("y", 1, "y") }, true},
		"the lost one as a suspect": {func(c *testCore) {
			c.recordRoundTrip("x", c.now)
			c.receiveDead("y", 1, "y")
			c.receiveSuspect("x", 2, "a")
			c.advance(time.Minute)
		}, true},
		"one at another port": {func(c *testCore) {
			c.recordRoundTrip("y", c.now)
			c.receiveDead("y", 1, "y")
			c.receiveAlive("y", 2, withPort(1))
		}, true},
		"this node": {func(c *testCore) {
			c.receiveDead("y", 1, "y")
			c.self.node = newNode("me", addrOfTestNode("x"), 7946, nil, nil, StateAlive)
		}, false},
	} {
		c := newReconnectCore(t)
		c.addMembers("x", "a")
		c.receiveDead("x", 1, "a")
		c.receiveAlive("y", 1, func(a *alive) { a.Addr = addrOfTestNode("x").To16() })
		run.happens(c)
		c.discardOutput()
		c.nextRunAt[taskReconnect] = c.now
		require.Equal(t, run.want, len(c.runReconnect(10 * time.Minute)["x"]) > 0, what)
		c.discardOutput()
		require.Equal(t, what == "one that died", len(c.runReconnect(10 * time.Minute)["y"]) > 0, what)
	}
}

// Lost nodes whose address is taken do not use up the turns of the others.
func TestReconnectIsNotStarvedByReusedAddresses(t *testing.T) {
	c := newReconnectCore(t)
	c.addMembers("real", "successor", "a")
	c.recordRoundTrip("successor", c.now)
	c.recordRoundTrip("real", c.now)
	c.receiveDead("real", 1, "a")
	for _, name := range nodeNames("life", 100) {
		c.receiveAlive(name, 1, func(a *alive) { a.Addr = addrOfTestNode("successor") })
		c.receiveDead(name, 1, "a")
	}
	c.discardOutput()
	c.nextRunAt[taskReconnect] = c.now
	found := c.runReconnect(10 * time.Minute)
	requireLen(t, found, 1)
	require.Greater(t, len(found["real"]), 20)
}

// A process that is started again and again at one address under fresh names is not
// warned of pings for its former names.
func TestReconnectCausesNoWarningsAfterRename(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.grow(3, routeByAddress)
		lines := new(logBuffer)
		for i := range 4 {
			c.restartAs(2, fmt.Sprint("life", i), routeByAddress, func(cfg *Config) { cfg.LogOutput = lines })
			joinNode(t, c.nodes[2], c.nodes[0])
			waitUntil(t, time.Minute, "the former name is gone", func() bool {
				return c.nodes[0].NumMembers() == 3 && c.nodes[1].NumMembers() == 3
			})
		}
		time.Sleep(c.nodes[0].config.GossipToTheDeadTime)
		before := len(lines.containing("unexpected node"))
		time.Sleep(20 * time.Minute)
		requireLen(t, lines.containing("unexpected node"), before)
		require.True(t, allAliveAtOwnAddress(c.nodes))
	})
}

// The search for nodes that never answered does not wait for a period after the start of this node.
func TestReconnectToUnverifiedStartsSoonAfterCreate(t *testing.T) {
	c := newTestCore(t)
	young := &testCore{core: newCore(c.cfg, rand.New(rand.NewPCG(1, 2))), t: t, now: instant(time.Second)}
	young.announceSelf(young.now, addrOfTestNode("me"), 7946, nil, nil)
	young.addMembers(nodeNames("n", 100)...)
	for _, name := range nodeNames("n", 50) {
		young.receiveDead(name, 1, "n099")
	}
	require.Less(t, young.reconnector.nextAttemptAt(young.now), instant(time.Minute))
}

// ephemeralPortTransport delivers packets with a source port at which nobody listens, as transports on streams do.
type ephemeralPortTransport struct {
	*MockTransport
	packets chan *Packet
}

func (f ephemeralPortTransport) PacketCh() <-chan *Packet { return f.packets }

// Parts find each other also if an answer arrives only at the advertised address.
func TestPartitionHealsWithUnreachableSourcePort(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes := c.grow(4, func(cfg *Config) {
			f := ephemeralPortTransport{cfg.Transport.(*MockTransport), make(chan *Packet, 1024)}
			go consumeChannel(f.ctx, f.MockTransport.PacketCh(), func(p *Packet) {
				p.From = &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 40000}
				f.packets <- p
			})
			cfg.Transport = struct{ Transport }{f} // by address, not by name
		})
		time.Sleep(10 * time.Second)
		c.network.Partition([]string{"n1", "n2"})
		time.Sleep(2 * time.Minute)
		require.Equal(t, 2, nodes[0].NumMembers())
		c.network.Heal()
		waitUntil(t, time.Minute, "all see all", func() bool {
			return !slices.ContainsFunc(nodes, func(m *Memberlist) bool { return m.NumMembers() != 4 })
		})
	})
}

// Of what is said about a node that is gone the newest counts, and at one incarnation a departure.
func TestTombstoneKeepsNewestReport(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	for _, s := range []struct {
		incarnation uint32
		by, want    string
	}{
		{3, "a", "dead@3 by a"},
		{3, "b", "dead@3 by a"},
		{2, "x", "dead@3 by a"},
		{3, "x", "left@3 by x"},
		{3, "d", "left@3 by x"},
		{4, "d", "dead@4 by d"},
		{1 << 30, "b", "dead@4 by d"},
	} {
		c.receiveDead("x", s.incarnation, s.by)
		require.Equal(t, s.want, c.view("x")+" by "+c.tombstones.get(borrow("x")).reportedBy)
	}
}

// What was known of a reaped node overrules late news about it for as long as the
// other side of a partition may come back with them; a newer incarnation does not
// need to care.
func TestTombstonesOverrideStaleUpdates(t *testing.T) {
	reaped := func(t *testing.T, changes ...func(*Config)) *testCore {
		c := newTestCore(t, changes...)
		c.addMembers("x", "y")
		c.receiveDead("x", 3, "y")
		c.now = c.now.add(c.cfg.GossipToTheDeadTime + time.Second)
		c.reap(c.now)
		c.discardOutput()
		require.Equal(t, "unknown", c.view("x"))
		return c
	}
	for _, later := range []time.Duration{0, time.Minute, 24*time.Hour - time.Minute} {
		c := reaped(t)
		c.now = c.now.add(later)
		c.receiveAlive("x", 3)
		require.Equal(t, "unknown", c.view("x"), later)
		require.Empty(t, c.takeEvents())
		require.Contains(t, c.takePackets(), "x: dead x@3 by me", "it may be back, and then refutes")
		c.receiveAlive("x", 4)
		require.Equal(t, "alive@4", c.view("x"))
	}

	c := reaped(t)
	c.now = c.now.add(24*time.Hour + time.Second)
	c.receiveAlive("x", 3)
	require.Equal(t, "alive@3", c.view("x"), "forgotten")

	c = reaped(t, func(cfg *Config) { cfg.ReconnectInterval = 0 })
	c.now = c.now.add(c.cfg.GossipToTheDeadTime + time.Second)
	c.receiveAlive("x", 3)
	require.Equal(t, "alive@3", c.view("x"), "without looking for lost nodes the memory is short")

	c = reaped(t)
	c.receiveSuspect("x", 4, "y")
	c.receiveAlive("x", 4)
	require.Equal(t, "suspect@4", c.view("x"))
}

// Neither thousands of made-up deaths nor as many accusations of unknown names make this node forget a real
// one before its time.
func TestTombstonesSurviveFloodOfForgedNames(t *testing.T) {
	t.Parallel()
	c := newTestCore(t)
	c.addMembers("real", "a")
	c.recordRoundTrip("real", c.now)
	c.addReaped("real", 3, "a")
	for round := range 2 {
		for _, name := range nodeNames(fmt.Sprint("made-up", round), maxTombstones) {
			c.receiveAlive(name, 1)
			c.receiveDead(name, 1, "a")
			c.receiveDead("accused "+name, 1, "a")
		}
		c.now = c.now.add(c.cfg.GossipToTheDeadTime + 1)
		c.reap(c.now)
		c.discardOutput()
		c.receiveAlive("real", 2)
		require.Equal(t, "unknown", c.view("real"))
	}
}

// addReaped makes a node known, gone in a way, and reaped.
func (c *testCore) addReaped(name string, incarnation uint32, by string) {
	c.t.Helper()
	c.receiveAlive(name, incarnation)
	c.receiveDead(name, incarnation, by)
	c.advance(c.cfg.GossipToTheDeadTime + 1)
	c.reap(c.now)
	require.Equal(c.t, "unknown", c.view(name))
	c.discardOutput()
}

// Late gossip does not raise a node that was reaped; its own new life does.
func TestTombstonesPreventResurrection(t *testing.T) {
	for what, run := range map[string]struct {
		by     string
		says   uint32
		want   string
		events []string
	}{
		"old news of the dead":     {by: "a", says: 2, want: "unknown"},
		"last news of the dead":    {by: "a", says: 3, want: "unknown"},
		"a new life of the dead":   {by: "a", says: 4, want: "alive@4", events: []string{"join x"}},
		"old news of one who left": {by: "x", says: 3, want: "unknown"},
		"back after leaving":       {by: "x", says: 4, want: "alive@4", events: []string{"join x"}},
	} {
		t.Run(what, func(t *testing.T) {
			c := newTestCore(t)
			c.addMembers("a")
			c.addReaped("x", 3, run.by)
			c.receiveAlive("x", run.says)
			require.Equal(t, run.want, c.view("x"))
			require.Equal(t, run.events, c.takeEvents())
			if run.events == nil {
				require.Empty(t, c.takeBroadcasts(), "the old news is not gossiped on")
				c.receiveAlive("x", run.says)
				require.Equal(t, run.want, c.view("x"), "nor believed the next time")
				c.addReaped("x", 1, run.by) // the record that keeps it down goes like any other
				c.receiveAlive("x", run.says)
				require.Equal(t, run.want, c.view("x"))
			}
		})
	}
}

// They last as long as lost nodes are looked for, and no longer.
func TestTombstonesExpireAfterReconnectTimeout(t *testing.T) {
	for _, run := range []struct {
		after time.Duration
		want  string
	}{
		{24 * time.Hour, "unknown"},
		{24*time.Hour + 1, "alive@3"},
	} {
		c := newTestCore(t)
		c.addMembers("a")
		died := c.now
		c.addReaped("x", 3, "a")
		c.now = died.add(run.after)
		c.receiveAlive("x", 3)
		require.Equal(t, run.want, c.view("x"), "%v", run.after)
	}
}

// At most 4096 nodes are remembered.
func TestTombstoneCountIsBounded(t *testing.T) {
	t.Parallel()
	c := newTestCore(t)
	for _, name := range nodeNames("n", maxTombstones+100) {
		c.receiveAlive(name, 1)
		c.receiveDead(name, 1, "a")
	}
	c.now = c.now.add(c.cfg.GossipToTheDeadTime + 1)
	c.reap(c.now)
	requireLen(t, c.tombstones.byName, maxTombstones)
	c.now = c.now.add(25 * time.Hour)
	c.reap(c.now)
	require.Empty(t, c.tombstones.byName)
}

// A member that is not gone is never reaped, and leaves no tombstone.
func TestTombstonesAreNotCreatedForMembers(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("alive", "suspect")
	c.advance(time.Hour)
	c.receiveSuspect("suspect", 1, "alive")
	c.reap(c.now)
	require.Equal(t, []string{"alive@1", "suspect@1"}, c.views("alive", "suspect"))
	require.Empty(t, c.tombstones.byName)
}

// numReconnecting reports how many of the nodes still search for a name.
func numReconnecting(nodes []*Memberlist, name string) (n int) {
	for _, m := range nodes {
		for _, s := range m.Lost() {
			if s.Node.Name == name {
				n++
			}
		}
	}
	return n
}

// The same on real sockets, as programs and operators see it: the views, the status page, the metrics and the log of another
// member tell of a death, and Forget ends that.
func TestForgetClearsLostMemberOnSockets(t *testing.T) {
	t.Parallel()
	lines := new(logBuffer)
	start := func(name string, log io.Writer) *Memberlist {
		cfg := DefaultLocalConfig()
		cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.LogOutput = name, "127.0.0.1", 0, log
		cfg.ProbeInterval, cfg.ProbeTimeout = 200*time.Millisecond, 100*time.Millisecond
		m, err := Create(cfg)
		require.NoError(t, err)
		t.Cleanup(func() { _ = m.Shutdown() })
		return m
	}
	a, b, c := start("a", lines), start("b", io.Discard), start("c", io.Discard)
	page := a.StatusHandler(StatusOptions{})
	for _, m := range []*Memberlist{b, c} {
		_, err := m.Join([]string{a.LocalNode().Address()})
		require.NoError(t, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	killed := false
	for view := range a.Views(ctx, 100*time.Millisecond) {
		if len(view.Members) == 3 {
			require.NoError(t, c.Shutdown())
			killed = true
		} else if killed {
			requireLen(t, view.Members, 2)
			break
		}
	}
	require.NoError(t, ctx.Err())
	report := statusJSON(t, page, "")
	require.Contains(t, report.Verdict.Reasons, "c has been declared dead.")
	require.Equal(t, "c", report.Lost[0].Name)
	waitUntil(t, time.Minute, "a line in the log", func() bool { return len(lines.containing("[INFO] memberlist: 2 members; ", "died: c")) == 1 })
	waitUntil(t, time.Minute, "b knows too", func() bool { return numReconnecting([]*Memberlist{a, b}, "c") == 2 })
	require.NoError(t, b.Forget(ctx, "c"))
	waitUntil(t, time.Minute, "all forget", func() bool { return numReconnecting([]*Memberlist{a, b}, "c") == 0 })
	require.Contains(t, a.Metrics(), Metric{"memberlist_lost", "Dead members that this node is still trying to reconnect to.", "gauge", "", 0, nil})
}

// The list of an exchange has a newer death than the departure that this node remembers. That one counts, and
// the old departure is not spread again.
func TestTombstoneTakesNewerDeathFromRemoteState(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "b")
	c.receiveDead("x", 5, "x")
	c.advance(time.Minute)
	c.reap(c.now)
	c.discardOutput()
	c.merger.merge(c.now, true, "b", []pushNodeState{stateOf("x", 6, StateDead)})
	require.Empty(t, c.takeBroadcasts())
	c.receiveAlive("x", 6)
	require.NotEqual(t, "alive@6", c.view("x"), "the message is older than the death")
	c.receiveAlive("x", 7)
	require.Equal(t, "alive@7", c.view("x"))
}

// A forged list can name thousands of lost members. They take bounded memory, no room from members that died, and an
// end that is not later than that of others.
func TestTombstonesFromRemoteStateAreBounded(t *testing.T) {
	c := newReconnectCore(t)
	c.addVerifiedDead("real")
	list := []pushNodeState{stateOf("b", 1, StateAlive)}
	for _, name := range nodeNames("forged", 3*maxSecondHandTombstones) {
		list = append(list, stateOf(name, 1, StateDead))
	}
	old := stateOf("old", 1, StateDead)
	old.Gone = uint32(c.cfg.ReconnectTimeout/time.Second) + 1
	c.merger.merge(c.now, false, "", list)
	requireLen(t, c.tombstones.lost(c.now), 1, "nobody asked for it")
	c.merger.merge(c.now, true, "", append(list, old))
	requireLen(t, c.tombstones.lost(c.now), maxSecondHandTombstones+1)
	require.NotNil(t, c.tombstones.get(borrow("real")))
	require.Nil(t, c.tombstones.get(borrow("old")))
}
