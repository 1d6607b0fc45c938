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

// quietDetector is a core with every part of the detector and no rhythm but that of
// reconnecting.
func quietDetector(t testing.TB, changes ...func(*Config)) *testCore {
	t.Helper()
	return newTestCore(t, append([]func(*Config){func(cfg *Config) {
		cfg.GossipInterval, cfg.PushPullInterval, cfg.QueueCheckInterval = 0, 0, 0
	}}, changes...)...)
}

// lookFor lets time go by in which only lost nodes are looked for, and returns when
// each of them was pinged.
func (c *testCore) lookFor(d time.Duration) map[string][]instant {
	c.t.Helper()
	found := map[string][]instant{}
	for end := c.now.add(d); c.nextRunAt[taskReconnect] <= end; {
		c.now = max(c.now, c.nextRunAt[taskReconnect])
		c.reconnector.reconnectDue(c.now)
		for i, p := range c.fx.packets {
			if i == 0 && len(c.fx.packets) == 2 { // it left, and gets the departure as well
				require.Equal(c.t, StateLeft, c.find(p.to.name).state())
				continue
			}
			require.Equal(c.t, "ping "+p.to.name, inWords(c.t, p.msg), "by name")
			require.Equal(c.t, p.to.node.Address(), p.to.addr.String())
			found[p.to.name] = append(found[p.to.name], c.now)
		}
		c.fx.packets = nil
	}
	return found
}

// searchNow makes all lost nodes due.
func (c *testCore) searchNow() {
	c.nextRunAt[taskReconnect] = c.now
	for _, g := range c.tombstones.byName {
		g.nextPingAt = c.now
	}
}

// dieAfterAnswer makes nodes known and dead that have answered this one.
func (c *testCore) dieAfterAnswer(names ...string) {
	c.know(names...)
	for _, name := range names {
		c.roundTrip(name, c.now)
		c.hearDead(name, 1, "a")
	}
	c.settle()
}

// die makes nodes known and dead.
func (c *testCore) die(names ...string) {
	for _, name := range names {
		c.hearAlive(name, 1)
		c.hearDead(name, 1, "a")
	}
	c.settle()
}

// Nodes that died are looked for, also when the table has long forgotten them. Those
// that left are only asked while they are in the table, whenever that became known.
func TestReconnectLooksForTheDeadAndNotForThoseThatLeft(t *testing.T) {
	reaped := func(c *testCore) { c.pass(time.Hour); c.reap(c.now) }
	for what, run := range map[string]struct {
		fate func(c *testCore)
		want bool
	}{
		"died":                    {func(c *testCore) { c.hearDead("x", 1, "a") }, true},
		"died and was reaped":     {func(c *testCore) { c.hearDead("x", 1, "a"); reaped(c) }, true},
		"alive":                   {func(c *testCore) {}, false},
		"suspected":               {func(c *testCore) { c.hearSuspect("x", 1, "a") }, false},
		"left":                    {func(c *testCore) { c.hearDead("x", 1, "x") }, false},
		"left and was reaped":     {func(c *testCore) { c.hearDead("x", 1, "x"); reaped(c) }, false},
		"died and came back":      {func(c *testCore) { c.hearDead("x", 1, "a"); c.hearAlive("x", 2) }, false},
		"died and is suspected":   {func(c *testCore) { c.hearDead("x", 1, "a"); c.hearSuspect("x", 2, "a"); c.pass(time.Minute) }, true},
		"died, but had left":      {func(c *testCore) { c.hearDead("x", 1, "a"); c.hearDead("x", 1, "x") }, false},
		"reaped, but had left":    {func(c *testCore) { c.hearDead("x", 1, "a"); reaped(c); c.hearDead("x", 1, "x") }, false},
		"reaped, and left before": {func(c *testCore) { c.hearAlive("x", 5); c.hearDead("x", 5, "a"); reaped(c); c.hearDead("x", 4, "x") }, true},
		"left, in a full exchange": {func(c *testCore) {
			c.hearDead("x", 1, "a")
			reaped(c)
			c.merger.merge(c.now, false, "", []pushNodeState{{Name: borrow("x"), Incarnation: 1, State: StateLeft}})
		}, false},
		"moved to another address": {func(c *testCore) { c.hearAlive("x", 1, withPort(otherPort)); c.live(time.Second, nil) }, false},
		"dead, in a full exchange": {func(c *testCore) {
			c.hearDead("x", 1, "a")
			c.merger.merge(c.now, false, "", []pushNodeState{{Name: borrow("x"), Incarnation: 1, State: StateDead}})
		}, true},
		"left, then declared dead":  {func(c *testCore) { c.hearDead("x", 1, "x"); c.hearDead("x", 1, "a") }, false},
		"reaped, came, died again":  {func(c *testCore) { c.hearDead("x", 1, "a"); reaped(c); c.hearAlive("x", 2); c.hearDead("x", 2, "a") }, true},
		"reaped, and old news came": {func(c *testCore) { c.hearDead("x", 1, "a"); reaped(c); c.hearAlive("x", 1) }, true},
	} {
		t.Run(what, func(t *testing.T) {
			c := quietDetector(t)
			c.know("x", "a", "b")
			c.find("x").markAcked(c.now)
			run.fate(c)
			c.settle()
			c.nextRunAt[taskReconnect] = c.now
			c.lookFor(time.Minute)
			found := c.lookFor(10 * time.Minute)
			require.Equal(t, run.want, len(found["x"]) > 0)
		})
	}
}

// A lost node is due every two probe intervals, later on every 240th part of the time since
// its death, and at least once in ReconnectInterval. The members share the work.
func TestSearchSlowsDownWithTheTimeSinceTheDeath(t *testing.T) {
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
		c := quietDetector(t)
		c.know(nodeNames("n", run.others)...)
		c.die("x")
		c.lostHaveAnswered()
		require.Equal(t, run.want, c.reconnector.pingInterval(c.now.add(run.age), c.tombstones.byName["x"]), "%+v", run)
	}
	for interval, want := range map[time.Duration]time.Duration{0: 30 * time.Second, -1: 30 * time.Second, time.Hour: 30 * time.Second, math.MaxInt64: 30 * time.Second, 5 * time.Second: 10 * time.Second} {
		c := quietDetector(t, func(cfg *Config) { cfg.ProbeInterval = interval })
		c.dieAfterAnswer("x")
		require.Equal(t, want, c.reconnector.pingInterval(c.now, c.tombstones.byName["x"]), "probes each %v", interval)
	}
}

// Each has its turn, and all together not more than one in a probe interval. The times are
// jittered.
func TestReconnectRate(t *testing.T) {
	for _, lost := range []int{1, 2, 3, 10, 30, 300} {
		c := quietDetector(t)
		c.know("a")
		names := nodeNames("n", lost)
		c.die(names...)
		c.lostHaveAnswered()
		round := max(time.Duration(lost)*time.Second, 4*time.Second)
		c.searchNow()
		const rounds = 10
		found := c.lookFor(rounds * round)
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
func TestSearchForOneThatIsGoneForGoodIsCheap(t *testing.T) {
	c := quietDetector(t)
	c.die("x")
	c.lostHaveAnswered()
	c.searchNow()
	pings := len(c.lookFor(24 * time.Hour)["x"])
	require.InDelta(t, 3550, pings, 150)
}

// The pause is an interval where probes are rarer than that, and hardly one without probes.
func TestReconnectPauseFollowsTheProbes(t *testing.T) {
	for interval, want := range map[time.Duration]time.Duration{
		time.Second: time.Second, time.Hour: 30 * time.Second, 0: time.Millisecond,
	} {
		c := quietDetector(t, func(cfg *Config) { cfg.ProbeInterval = interval })
		require.Equal(t, want, c.cfg.minReconnectInterval())
	}
}

// When many are lost at once the search begins at once, and no faster than it goes on.
func TestReconnectBeginsSoonAfterManyWereLost(t *testing.T) {
	c := quietDetector(t)
	c.know("a")
	c.start(c.now)
	c.live(time.Minute, c.othersThan())
	c.dieAfterAnswer("one")
	require.LessOrEqual(t, c.nextRunAt[taskReconnect].sub(c.now), 4*time.Second)
	c.dieAfterAnswer(nodeNames("n", 100)...)
	var pings []instant
	for i := range 60 {
		c.live(time.Second, func(p outPacket) {
			if p.to.name == "a" {
				c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now)
				return
			}
			pings = append(pings, c.now)
		})
		if i%5 == 0 {
			c.dieAfterAnswer(fmt.Sprint("more", i)) // hurries nothing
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
func TestLostNodesThatNeverAnsweredShareFewPings(t *testing.T) {
	for _, madeUp := range []int{1, 20, 1000} {
		c := quietDetector(t)
		c.know("a")
		c.dieAfterAnswer("real")
		c.die(nodeNames("made-up", madeUp)...)
		c.searchNow()
		found := c.lookFor(9 * time.Minute)
		real := len(found["real"])
		require.Greater(t, real, 80, "%d made up", madeUp)
		delete(found, "real")
		pings := 0
		for _, at := range found {
			pings += len(at)
		}
		require.InDelta(t, real/2, pings, 10, "%d made up", madeUp)
	}
}

// One that died long ago is rarely asked. That does not delay the search for one that died just now, although this node
// has an answer of neither.
func TestOldDeathDelaysNoSearchForANewOne(t *testing.T) {
	c := quietDetector(t)
	c.know("a", "b")
	c.die("old")
	c.now = c.now.add(20 * time.Hour)
	c.searchNow()
	requireLen(t, c.lookFor(time.Second)["old"], 1)
	c.die("new")
	require.NotEmpty(t, c.lookFor(5 * time.Minute)["new"])
}

// The order is another one on each node, so that not all look for the same one.
func TestReconnectOrderIsRandom(t *testing.T) {
	t.Parallel()
	firsts := map[string]int{}
	for seed := range uint64(200) {
		c := quietDetector(t)
		c.rng = rand.New(rand.NewPCG(seed, 1))
		c.know(nodeNames("a", 20)...)
		c.dieAfterAnswer(nodeNames("n", 10)...)
		c.now = c.now.add(time.Minute)
		firsts[c.reconnector.nextTarget(c.now).node.Name]++
	}
	requireLen(t, firsts, 10)
	for name, n := range firsts {
		require.InDelta(t, 20, n, 15, name)
	}
}

// While more are lost than can be asked in a period, each has its turn once in a pass, whoever is lost meanwhile.
func TestReconnectPassesAreFair(t *testing.T) {
	c := quietDetector(t)
	c.know("a")
	names := nodeNames("n", 100)
	c.dieAfterAnswer(names...)
	c.lookFor(time.Minute)
	c.dieAfterAnswer(nodeNames("more", 5)...)
	found := c.lookFor(10 * time.Minute)
	for _, name := range names {
		require.InDelta(t, 600.0/105, len(found[name]), 1.5, name)
	}
}

// lostHaveAnswered makes the lost nodes such as have answered once.
func (c *testCore) lostHaveAnswered() {
	for _, g := range c.tombstones.byName {
		g.markAcked(1)
	}
}

// They are remembered for ReconnectTimeout after their death; without one until they
// leave the table.
func TestReconnectGivesUpInTheEnd(t *testing.T) {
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
		c := quietDetector(t, func(cfg *Config) { cfg.ReconnectTimeout = run.timeout })
		c.know("a")
		c.die("x", "y")
		died := c.now
		if run.answered {
			c.lostHaveAnswered()
		}
		c.now = died.add(run.looks)
		require.NotNil(t, c.reconnector.nextTarget(c.now), "%v", run.timeout)
		c.now++
		require.Nil(t, c.reconnector.nextTarget(c.now), "%v", run.timeout)
		require.Empty(t, c.tombstones.lost(c.now))
	}
}

// Without a ReconnectInterval nothing is remembered, asked or tried.
func TestReconnectIsOffWithoutAnInterval(t *testing.T) {
	c := quietDetector(t, func(cfg *Config) {
		cfg.ReconnectInterval, cfg.RejoinInterval, cfg.Seeds = 0, 0, []string{"seed"}
	})
	c.know("a")
	c.start(c.now)
	c.die(nodeNames("n", 100)...)
	c.hearDead("a", 1, "b")
	require.Empty(t, c.tombstones.lost(c.now))
	for range 1000 {
		c.now = c.now.add(time.Second)
		c.tick(c.now)
		require.Empty(t, c.fx.packets)
		require.Empty(t, c.fx.streams)
	}
}

// A lost node that answers gets a full exchange, and is a member when it refutes.
func TestReconnectAnswerLeadsToAFullExchange(t *testing.T) {
	c := quietDetector(t)
	c.know("a")
	c.die("x")
	c.searchNow()
	c.reconnector.reconnectDue(c.now)
	p := c.pendingFor("tombstone", "x")
	require.NotNil(t, p)
	require.Empty(t, c.syncs())
	c.answer(p)
	require.Equal(t, []string{"x"}, c.syncs())
	require.Equal(t, "dead@1", c.view("x"), "the answer alone is no refutation")
	c.answer(p)
	require.Empty(t, c.syncs(), "it counts once")
	c.hearAlive("x", 2)
	require.Empty(t, c.tombstones.byName)
}

// A machine that was cut off can have another address when it is back. So half of the time lost nodes answer to where the ping came from.
func TestLostNodesAreNotAlwaysToldAnAddressToAnswerTo(t *testing.T) {
	c := quietDetector(t)
	c.dieAfterAnswer("x")
	without := 0
	for range 400 {
		c.fx.packets = nil
		c.searchNow()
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
func TestLostNodeThatStaysAwayIsLeftAloneMoreAndMore(t *testing.T) {
	c := quietDetector(t)
	c.know("a")
	c.dieAfterAnswer("x")
	exchanges := 0
	c.live(24*time.Hour, func(outPacket) {
		c.answer(c.pendingFor("tombstone", "x"))
		exchanges += len(c.syncs())
	})
	require.Greater(t, exchanges, 20)
	require.Less(t, exchanges, 40)
}

// Without an answer nothing happens, and the ping is forgotten.
func TestReconnectWithoutAnswerChangesNothing(t *testing.T) {
	c := quietDetector(t)
	c.know("a")
	c.die("x")
	c.searchNow()
	c.reconnector.reconnectDue(c.now)
	c.settle()
	c.pass(time.Second)
	require.Empty(t, c.pinger.pending)
	require.Empty(t, c.fx.streams)
	require.Zero(t, c.health.score)
}

// Each node that comes back exchanges state with about three members, with all if they are few.
func TestThoseThatComeBackExchangeState(t *testing.T) {
	t.Parallel()
	visits := func(others, lost int, changes ...func(*Config)) (n int) {
		for seed := range uint64(100) {
			c := quietDetector(t, changes...)
			c.rng = rand.New(rand.NewPCG(seed, 1))
			c.reconnector.start(c.now)
			c.know(nodeNames("n", others)...)
			names := nodeNames("x", lost)
			c.die(names...)
			for _, name := range names {
				c.hearAlive(name, 2)
			}
			visited := c.syncs()
			if lost > others && others > 0 && changes == nil {
				require.NotEmpty(t, visited, "each has its part if many return")
			}
			require.LessOrEqual(t, len(visited), maxSizeAllSync)
			for _, name := range visited {
				require.Contains(t, names, name)
			}
			n += len(visited)
		}
		return n
	}
	require.Equal(t, 100, visits(0, 1))
	require.Equal(t, 100, visits(1, 1))
	require.Equal(t, 600, visits(1, 6))
	require.InDelta(t, 200, visits(11, 12), 50)
	require.InDelta(t, 210, visits(100, 100), 50)
	require.Equal(t, 800, visits(1, 100), "not with many at once")
	require.InDelta(t, 12, visits(23, 1), 8)
	require.InDelta(t, 1, visits(299, 1), 3)
	require.Zero(t, visits(2, 1, func(cfg *Config) { cfg.NodeSelection = selectFunc(nil) }), "it decides on partners")

	c := quietDetector(t)
	c.know("a", "left")
	c.hearDead("left", 1, "left")
	c.hearAlive("left", 2)
	c.hearSuspect("a", 1, "me")
	c.hearAlive("a", 2)
	c.hearAlive("new", 1)
	require.Empty(t, c.syncs(), "none of them was lost")

}

// A node on its way out looks for nobody, and one that came back does again.
func TestReconnectEndsWithLeave(t *testing.T) {
	c := quietDetector(t, func(cfg *Config) { cfg.Seeds = []string{"seed"} })
	c.know("a")
	c.die("x")
	c.lostHaveAnswered()
	c.searchNow()
	c.reconnector.reconnectDue(c.now)
	p := c.pendingFor("tombstone", "x")
	c.leaver.leave(c.now)
	c.settle()
	c.answer(p)
	require.Empty(t, c.syncs())
	require.Empty(t, c.lookFor(10*time.Minute))
	require.Empty(t, c.syncs())
	c.announceSelf(c.now, addrOfTestNode("me"), 7946, nil, nil)
	require.NotEmpty(t, c.lookFor(10 * time.Minute)["x"])
}

// seedsForFew are seeds that are not contacted all the time.
func seedsForFew(cfg *Config) { cfg.Seeds, cfg.RejoinInterval = []string{"seed"}, 0 }

// Without a RejoinInterval seeds are tried by a node that is alone, and by one that has at most two others left
// and has lost more than that. Others leave them in peace: healthy clusters of any
// size, small ones that lost their smaller part, and large ones.
func TestSeedsAreTriedWhenFewAreLeft(t *testing.T) {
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
		c := quietDetector(t, seedsForFew)
		c.know(nodeNames("alive", run.others)...)
		c.die(nodeNames("dead", run.lost)...)
		c.reconnector.seedsDue(c.now)
		require.Equal(t, run.want, len(c.syncs()) > 0, "%+v", run)
	}
	c := quietDetector(t)
	c.start(c.now)
	c.pass(time.Minute)
	require.Empty(t, c.syncs(), "there are none")
}

// With one they are contacted whoever is there, at that interval alone if it is no longer
// than ReconnectInterval.
func TestSeedsAreContactedEachRejoinInterval(t *testing.T) {
	for _, run := range []struct {
		others, lost int
		interval     time.Duration
		want         int // in an hour
	}{
		{0, 0, 30 * time.Second, 120}, {0, 10, 30 * time.Second, 120}, {50, 0, 30 * time.Second, 120}, {50, 0, time.Minute, 60},
		{0, 0, 10 * time.Minute, 126}, {50, 0, 0, 0},
	} {
		c := quietDetector(t, func(cfg *Config) {
			cfg.Seeds, cfg.RejoinInterval, cfg.ProbeInterval = []string{"seed"}, run.interval, 0
		})
		c.know(nodeNames("alive", run.others)...)
		c.die(nodeNames("dead", run.lost)...)
		c.start(c.now)
		tries := 0
		for range 3600 {
			c.pass(time.Second)
			tries += len(c.syncs())
			c.reconnector.seedRoundRunning = false // the attempt has ended
		}
		require.InDelta(t, run.want, tries, float64(run.want)/12, "%+v", run)
	}
}

// Those that left are not missed.
func TestSeedsAreNotTriedForThoseThatLeft(t *testing.T) {
	c := quietDetector(t, seedsForFew)
	c.know("a", "x", "y", "z")
	for _, name := range []string{"x", "y", "z"} {
		c.hearDead(name, 1, name)
	}
	c.reconnector.seedsDue(c.now)
	require.Empty(t, c.syncs())
}

// They are tried once in ReconnectInterval, however many nodes were lost, and not
// while an attempt lasts.
func TestSeedsAreTriedOncePerInterval(t *testing.T) {
	for _, lost := range []int{0, 1, 100} {
		c := quietDetector(t, seedsForFew)
		c.die(nodeNames("n", lost)...)
		c.nextRunAt[taskSeeds] = c.now
		var tries []instant
		for end := c.now.add(10 * time.Minute); c.now < end; {
			c.now = c.nextRunAt[taskSeeds]
			c.reconnector.seedsDue(c.now)
			if len(c.syncs()) > 0 {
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
	c := quietDetector(t, seedsForFew)
	c.reconnector.seedsDue(c.now)
	requireLen(t, c.syncs(), 1)
	c.pass(time.Hour)
	require.Empty(t, c.syncs(), "the first attempt has not ended")
}

// Made-up names that are declared dead do not push a real node out of the memory, nor
// keep one out that dies later: who answered once has precedence.
func TestMadeUpNodesDoNotEndTheSearchForARealOne(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before", "after", "both"} {
		c := quietDetector(t)
		c.know("real", "a")
		c.roundTrip("real", c.now)
		if when != "before" {
			c.hearDead("real", 1, "a")
		}
		if when == "both" {
			c.pass(time.Hour)
			c.reap(c.now)
		}
		c.die(nodeNames("made-up", maxTombstones+100)...)
		c.hearDead("real", 1, "a")
		c.now = c.now.add(c.cfg.GossipToTheDeadTime + 1)
		c.reap(c.now)
		requireLen(t, c.tombstones.byName, maxTombstones)
		c.settle()
		c.nextRunAt[taskReconnect] = c.now
		require.NotEmpty(t, c.lookFor(time.Minute)["real"], when)
	}
}

// Among those that never answered it is chance who stays, so that nobody can fill the memory first. When
// all have answered, a new one is left out, whoever it is.
func TestLostNodesThatAnsweredStay(t *testing.T) {
	l := tombstoneSet{cfg: DefaultLANConfig()}
	rng := rand.New(rand.NewPCG(1, 1))
	add := func(name string, lastAck instant) *tombstone {
		l.put(rng, &tombstone{member: &member{node: testNode(name, StateDead), acks: ackStats{lastAckAt: lastAck}}})
		return l.byName[name]
	}
	for i := range 3 * maxTombstones {
		add(strconv.Itoa(i), 0)
	}
	requireLen(t, l.byName, maxTombstones)
	third := [3]int{}
	for i := range 3 * maxTombstones {
		if l.byName[strconv.Itoa(i)] != nil {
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
	l.byName["real7"].node = testNode("real7", StateLeft)
	require.NotNil(t, add("new", 1), "instead of one that left")
}

// A lost node is not looked for at an address where a member of another name lives:
// that would warn of each ping. It is again when that one is gone, or has moved.
func TestLostNodesAreNotLookedForWhereAMemberLives(t *testing.T) {
	for what, run := range map[string]struct {
		happens func(c *testCore)
		want    bool
	}{
		"an answering member":     {func(c *testCore) { c.roundTrip("y", c.now) }, false},
		"one that never answered": {func(c *testCore) {}, true},
		"a suspect":               {func(c *testCore) { c.roundTrip("y", c.now); c.hearSuspect("y", 1, "a") }, false},
		"one that died":           {func(c *testCore) { c.roundTrip("y", c.now); c.lookFor(time.Minute); c.hearDead("y", 1, "a") }, true},
		"one that left":           {func(c *testCore) { c.roundTrip("y", c.now); c.hearDead("y", 1, "y") }, true},
		"the lost one as a suspect": {func(c *testCore) {
			c.roundTrip("x", c.now)
			c.hearDead("y", 1, "y")
			c.hearSuspect("x", 2, "a")
			c.pass(time.Minute)
		}, true},
		"one at another port": {func(c *testCore) { c.roundTrip("y", c.now); c.hearDead("y", 1, "y"); c.hearAlive("y", 2, withPort(1)) }, true},
		"this node": {func(c *testCore) {
			c.hearDead("y", 1, "y")
			c.self.node = newNode("me", addrOfTestNode("x"), 7946, nil, nil, StateAlive)
		}, false},
	} {
		c := quietDetector(t)
		c.know("x", "a")
		c.hearDead("x", 1, "a")
		c.hearAlive("y", 1, func(a *alive) { a.Addr = addrOfTestNode("x").To16() })
		run.happens(c)
		c.settle()
		c.nextRunAt[taskReconnect] = c.now
		require.Equal(t, run.want, len(c.lookFor(10 * time.Minute)["x"]) > 0, what)
		c.settle()
		require.Equal(t, what == "one that died", len(c.lookFor(10 * time.Minute)["y"]) > 0, what)
	}
}

// Lost nodes whose address is taken do not use up the turns of the others.
func TestLostNodesWhoseAddressIsTakenArePassedOver(t *testing.T) {
	c := quietDetector(t)
	c.know("real", "successor", "a")
	c.roundTrip("successor", c.now)
	c.roundTrip("real", c.now)
	c.hearDead("real", 1, "a")
	for _, name := range nodeNames("life", 100) {
		c.hearAlive(name, 1, func(a *alive) { a.Addr = addrOfTestNode("successor") })
		c.hearDead(name, 1, "a")
	}
	c.settle()
	c.nextRunAt[taskReconnect] = c.now
	found := c.lookFor(10 * time.Minute)
	requireLen(t, found, 1)
	require.Greater(t, len(found["real"]), 20)
}

// A process that is started again and again at one address under fresh names is not
// warned of pings for its former names.
func TestFreshNamesAtOneAddressCauseNoWarnings(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		c.grow(3, byAddress)
		lines := new(logLines)
		for i := range 4 {
			c.restartAs(2, fmt.Sprint("life", i), byAddress, func(cfg *Config) { cfg.LogOutput = lines })
			joinNode(t, c.nodes[2], c.nodes[0])
			within(t, time.Minute, "the former name is gone", func() bool {
				return c.nodes[0].NumMembers() == 3 && c.nodes[1].NumMembers() == 3
			})
		}
		time.Sleep(c.nodes[0].config.GossipToTheDeadTime)
		before := len(lines.with("unexpected node"))
		time.Sleep(20 * time.Minute)
		requireLen(t, lines.with("unexpected node"), before)
		require.True(t, inPlace(c.nodes))
	})
}

// The search for nodes that never answered does not wait for a period after the start of this node.
func TestSearchForStrangersBeginsSoonAfterTheStart(t *testing.T) {
	c := newTestCore(t)
	young := &testCore{core: newCore(c.cfg, rand.New(rand.NewPCG(1, 2))), t: t, now: instant(time.Second)}
	young.announceSelf(young.now, addrOfTestNode("me"), 7946, nil, nil)
	young.know(nodeNames("n", 100)...)
	for _, name := range nodeNames("n", 50) {
		young.hearDead(name, 1, "n099")
	}
	require.Less(t, young.reconnector.nextAttemptAt(young.now), instant(time.Minute))
}

// fromAnyPort delivers packets with a source port at which nobody listens, as transports on streams do.
type fromAnyPort struct {
	*MockTransport
	packets chan *Packet
}

func (f fromAnyPort) PacketCh() <-chan *Packet { return f.packets }

// Parts find each other also if an answer arrives only at the advertised address.
func TestPartsHealIfNobodyListensAtTheSourceOfPackets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(4, func(cfg *Config) {
			f := fromAnyPort{cfg.Transport.(*MockTransport), make(chan *Packet, 1024)}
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
		within(t, time.Minute, "all see all", func() bool {
			return !slices.ContainsFunc(nodes, func(m *Memberlist) bool { return m.NumMembers() != 4 })
		})
	})
}

// Of what is said about a node that is gone the newest counts, and at one incarnation a departure.
func TestTheNewestWordCounts(t *testing.T) {
	c := newTestCore(t)
	c.know("x")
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
		c.hearDead("x", s.incarnation, s.by)
		require.Equal(t, s.want, c.view("x")+" by "+c.tombstones.get(borrow("x")).reportedBy)
	}
}

// What was known of a reaped node overrules late news about it for as long as the
// other side of a partition may come back with them; a newer incarnation does not
// need to care.
func TestTombstonesOverruleLateNews(t *testing.T) {
	reaped := func(t *testing.T, changes ...func(*Config)) *testCore {
		c := newTestCore(t, changes...)
		c.know("x", "y")
		c.hearDead("x", 3, "y")
		c.now = c.now.add(c.cfg.GossipToTheDeadTime + time.Second)
		c.reap(c.now)
		c.settle()
		require.Equal(t, "unknown", c.view("x"))
		return c
	}
	for _, later := range []time.Duration{0, time.Minute, 24*time.Hour - time.Minute} {
		c := reaped(t)
		c.now = c.now.add(later)
		c.hearAlive("x", 3)
		require.Equal(t, "unknown", c.view("x"), later)
		require.Empty(t, c.events())
		require.Contains(t, c.packets(), "x: dead x@3 by me", "it may be back, and then refutes")
		c.hearAlive("x", 4)
		require.Equal(t, "alive@4", c.view("x"))
	}

	c := reaped(t)
	c.now = c.now.add(24*time.Hour + time.Second)
	c.hearAlive("x", 3)
	require.Equal(t, "alive@3", c.view("x"), "forgotten")

	c = reaped(t, func(cfg *Config) { cfg.ReconnectInterval = 0 })
	c.now = c.now.add(c.cfg.GossipToTheDeadTime + time.Second)
	c.hearAlive("x", 3)
	require.Equal(t, "alive@3", c.view("x"), "without looking for lost nodes the memory is short")

	c = reaped(t)
	c.hearSuspect("x", 4, "y")
	c.hearAlive("x", 4)
	require.Equal(t, "suspect@4", c.view("x"))
}

// Neither thousands of made-up deaths nor as many accusations of unknown names make this node forget a real
// one before its time.
func TestMadeUpNamesDoNotPushOutRealNodes(t *testing.T) {
	t.Parallel()
	c := newTestCore(t)
	c.know("real", "a")
	c.roundTrip("real", c.now)
	c.buried("real", 3, "a")
	for round := range 2 {
		for _, name := range nodeNames(fmt.Sprint("made-up", round), maxTombstones) {
			c.hearAlive(name, 1)
			c.hearDead(name, 1, "a")
			c.hearDead("accused "+name, 1, "a")
		}
		c.now = c.now.add(c.cfg.GossipToTheDeadTime + 1)
		c.reap(c.now)
		c.settle()
		c.hearAlive("real", 2)
		require.Equal(t, "unknown", c.view("real"))
	}
}

// buried makes a node known, gone in a way, and reaped.
func (c *testCore) buried(name string, incarnation uint32, by string) {
	c.t.Helper()
	c.hearAlive(name, incarnation)
	c.hearDead(name, incarnation, by)
	c.pass(c.cfg.GossipToTheDeadTime + 1)
	c.reap(c.now)
	require.Equal(c.t, "unknown", c.view(name))
	c.settle()
}

// Late gossip does not raise a node that was reaped; its own new life does.
func TestTombstonesKeepTheReapedDown(t *testing.T) {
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
			c.know("a")
			c.buried("x", 3, run.by)
			c.hearAlive("x", run.says)
			require.Equal(t, run.want, c.view("x"))
			require.Equal(t, run.events, c.events())
			if run.events == nil {
				require.Empty(t, c.broadcasts(), "the old news is not gossiped on")
				c.hearAlive("x", run.says)
				require.Equal(t, run.want, c.view("x"), "nor believed the next time")
				c.buried("x", 1, run.by) // the record that keeps it down goes like any other
				c.hearAlive("x", run.says)
				require.Equal(t, run.want, c.view("x"))
			}
		})
	}
}

// They last as long as lost nodes are looked for, and no longer.
func TestTombstonesAreBoundedInTime(t *testing.T) {
	for _, run := range []struct {
		after time.Duration
		want  string
	}{
		{24 * time.Hour, "unknown"},
		{24*time.Hour + 1, "alive@3"},
	} {
		c := newTestCore(t)
		c.know("a")
		died := c.now
		c.buried("x", 3, "a")
		c.now = died.add(run.after)
		c.hearAlive("x", 3)
		require.Equal(t, run.want, c.view("x"), "%v", run.after)
	}
}

// At most 4096 nodes are remembered.
func TestMemoryOfGoneNodesIsBounded(t *testing.T) {
	t.Parallel()
	c := newTestCore(t)
	for _, name := range nodeNames("n", maxTombstones+100) {
		c.hearAlive(name, 1)
		c.hearDead(name, 1, "a")
	}
	c.now = c.now.add(c.cfg.GossipToTheDeadTime + 1)
	c.reap(c.now)
	requireLen(t, c.tombstones.byName, maxTombstones)
	c.now = c.now.add(25 * time.Hour)
	c.reap(c.now)
	require.Empty(t, c.tombstones.byName)
}

// A member that is not gone is never reaped, and leaves no tombstone.
func TestTombstonesAreForTheReaped(t *testing.T) {
	c := newTestCore(t)
	c.know("alive", "suspect")
	c.pass(time.Hour)
	c.hearSuspect("suspect", 1, "alive")
	c.reap(c.now)
	require.Equal(t, []string{"alive@1", "suspect@1"}, c.views("alive", "suspect"))
	require.Empty(t, c.tombstones.byName)
}

// searchers reports how many of the nodes still search for a name.
func searchers(nodes []*Memberlist, name string) (n int) {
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
func TestLostMemberOnSockets(t *testing.T) {
	t.Parallel()
	lines := new(logLines)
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
	within(t, time.Minute, "a line in the log", func() bool { return len(lines.with("[INFO] memberlist: 2 members; ", "died: c")) == 1 })
	within(t, time.Minute, "b knows too", func() bool { return searchers([]*Memberlist{a, b}, "c") == 2 })
	require.NoError(t, b.Forget(ctx, "c"))
	within(t, time.Minute, "all forget", func() bool { return searchers([]*Memberlist{a, b}, "c") == 0 })
	require.Contains(t, a.Metrics(), Metric{"memberlist_lost", "Dead members that this node is still trying to reconnect to.", "gauge", "", 0, nil})
}

// The list of an exchange has a newer death than the departure that this node remembers. That one counts, and
// the old departure is not spread again.
func TestNewerDeathInAListReplacesADeparture(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "b")
	c.hearDead("x", 5, "x")
	c.pass(time.Minute)
	c.reap(c.now)
	c.settle()
	c.merger.merge(c.now, true, "b", []pushNodeState{stateOf("x", 6, StateDead)})
	require.Empty(t, c.broadcasts())
	c.hearAlive("x", 6)
	require.NotEqual(t, "alive@6", c.view("x"), "the message is older than the death")
	c.hearAlive("x", 7)
	require.Equal(t, "alive@7", c.view("x"))
}

// A forged list can name thousands of lost members. They take bounded memory, no room from members that died, and an
// end that is not later than that of others.
func TestListsOfLostMembersAreBounded(t *testing.T) {
	c := quietDetector(t)
	c.dieAfterAnswer("real")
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
