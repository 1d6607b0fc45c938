package memberlist

import (
	"math"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestHealthScoreIsClampedAtBothEnds(t *testing.T) {
	a := newAwareness(8)
	steps := []struct{ delta, score int }{
		{0, 0}, {-1, 0}, {+1, 1}, {+3, 4}, {-1, 3}, {+100, 7}, {+1, 7}, {-2, 5}, {-100, 0}, {-1, 0},
	}
	for _, s := range steps {
		before := a.score
		changed := a.addToScore(s.delta)
		require.Equal(t, s.score, a.score, "%+d", s.delta)
		require.Equal(t, before != s.score, changed, "%+d", s.delta)
	}
}

// A limit below 1 counts as 1, so that the score can neither become negative nor
// the stretched interval zero.
func TestLimitBelowOneCountsAsOne(t *testing.T) {
	for _, limit := range []int{1, 0, -1, math.MinInt} {
		a := newAwareness(limit)
		for _, delta := range []int{+1, -1, +5, -5} {
			require.False(t, a.addToScore(delta), "limit %d", limit)
			require.Zero(t, a.score, "limit %d", limit)
			require.Equal(t, time.Second, a.applyHealthMultiplier(time.Second), "limit %d", limit)
		}
	}
}

// A timer that goes off late by more than a gossip interval says that the process
// stood still. That counts against this node's health, once.
func TestStallIsATimerThatGoesOffLate(t *testing.T) {
	for _, run := range []struct {
		gossip, late time.Duration
		health       int
	}{
		{200 * time.Millisecond, 0, 0},
		{200 * time.Millisecond, 200 * time.Millisecond, 0},
		{200 * time.Millisecond, 200*time.Millisecond + 1, 1},
		{500 * time.Millisecond, 500 * time.Millisecond, 0},
		{500 * time.Millisecond, time.Hour, 1},
		{0, 100 * time.Millisecond, 0},
		{0, 100*time.Millisecond + 1, 1},
		{time.Millisecond, 100 * time.Millisecond, 0},
	} {
		c := newTestCore(t, func(cfg *Config) { cfg.GossipInterval = run.gossip })
		c.know("x", "a")
		c.nextRunAt[taskLeave] = c.now.add(time.Second) // nothing to do
		c.wakeLate(run.late)
		require.Equal(t, run.health, c.health.score, "%+v", run)
		c.wakeOnTime()
		require.Equal(t, run.health, c.health.score, "%+v: once", run)
	}
}

// A stall is logged once, unless it is shorter than a probe interval.
func TestStallIsLogged(t *testing.T) {
	for late, want := range map[time.Duration][]string{
		900 * time.Millisecond: nil,
		20 * time.Second:       {"This process did not run for 20s, so other nodes may have declared it dead"},
	} {
		c := newTestCore(t)
		c.nextRunAt[taskLeave] = c.now.add(time.Second) // nothing to do
		c.wakeLate(late)
		c.wakeOnTime()
		require.Equal(t, want, c.logs(levelWarn))
	}
}

// wakeOnTime lets a further timer go off in time.
func (c *testCore) wakeOnTime() {
	c.nextRunAt[taskLeave] = c.now.add(time.Second)
	c.pass(time.Second)
}

// A suspect whose deadline passes during a stall still gets its final probe, and the time to answer it.
func TestFinalProbeFollowsAStall(t *testing.T) {
	// The final probe is due at 3.5 s.
	for _, before := range []time.Duration{0, 2 * time.Second, 3499 * time.Millisecond, 3999 * time.Millisecond} {
		c := newTestCore(t, func(cfg *Config) { cfg.SuspicionMaxTimeoutMult = 1 })
		c.know("x", "a", "b", "d")
		c.hearSuspect("x", 1, "a")
		c.live(before, c.othersThan("x"))
		c.wakeLate(20 * time.Second)
		c.live(c.cfg.ProbeTimeout-1, c.othersThan("x"))
		require.Equal(t, "suspect@1", c.view("x"), before)
		c.live(1, nil)
		require.Equal(t, "dead@1", c.view("x"), before)
	}
}

// A probe whose round ended during a stall gets the time back: neither the repeats
// nor the relays' answers were looked at.
func TestStallGivesTheRunningProbeItsTimeBack(t *testing.T) {
	for _, phase := range []time.Duration{100 * time.Millisecond, 900 * time.Millisecond} {
		c := newTestCore(t)
		c.know("x", "a", "b", "d")
		c.health.acks.lastPacketAt = c.now
		p := c.probe("x")
		c.live(phase, nil)
		ends := c.prober.round.probe.deadline
		late := ends.sub(c.earliestDeadline()) + 5*time.Second
		c.wakeLate(late)
		require.Equal(t, p, c.prober.round.probe)
		require.False(t, p.retried, "the probe has not timed out")
		require.Equal(t, c.now.add(c.cfg.ProbeTimeout), c.prober.round.probe.deadline)
		c.roundTrip("a", c.now) // there is a self-check
		c.answer(p)             // but the answer is in the mail as well
		require.Equal(t, "alive@1", c.view("x"))
		require.Nil(t, c.prober.round.probe)
	}
}

// A round that has not ended goes on as it would have.
func TestStallLeavesARoundThatHasTimeAlone(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d")
	c.probe("x")
	ends := c.prober.round.probe.deadline
	c.wakeLate(300 * time.Millisecond)
	require.Equal(t, ends, c.prober.round.probe.deadline)
}

// What was received during a stall is read after the timers went off. Nothing is
// decided before: whatever has run out, the answer that lies in the mail clears the
// suspect.
func TestStallUnreadMailIsReadFirst(t *testing.T) {
	for _, late := range []time.Duration{300 * time.Millisecond, 2 * time.Second, 5 * time.Second, time.Minute} {
		for _, before := range []time.Duration{3510 * time.Millisecond, 3700 * time.Millisecond, 3990 * time.Millisecond} {
			c := newTestCore(t, func(cfg *Config) { cfg.SuspicionMaxTimeoutMult = 1 })
			c.know("x", "a", "b", "d")
			c.suspectOf("x", "a")
			c.live(before, nil) // the last question goes out
			asked := c.find("x").suspicion().probe
			require.NotNil(t, asked)
			c.roundTrip("a", c.now)
			c.wakeLate(late)
			require.Equal(t, "suspect@1", c.view("x"), "nothing is decided on waking up")
			c.answer(asked)
			require.Equal(t, "alive@1", c.view("x"), "asked %v before, late by %v", before, late)
		}
	}
}

// A refutation in the mail counts as well, of course.
func TestStallRefutationInTheMailCounts(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d")
	c.hearSuspect("x", 1, "a")
	c.hearSuspect("x", 1, "b")
	c.hearSuspect("x", 1, "d")
	c.now = c.now.add(time.Minute)
	c.tick(c.now)
	c.hearAlive("x", 2)
	require.Equal(t, "alive@2", c.view("x"))
}

// A confirmation can bring a deadline into the past. That is no stall.
func TestStallIsNotALateConfirmation(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d")
	c.health.acks.lastPacketAt = c.now
	c.hearSuspect("x", 1, "a")
	c.live(15*time.Second, nil)
	c.health.score = 0
	c.health.acks.lastPacketAt = c.now
	c.settle()
	c.hearSuspect("x", 1, "b")
	c.hearSuspect("x", 1, "d")
	c.live(c.cfg.ProbeTimeout, c.othersThan("x"))
	require.Equal(t, "dead@1", c.view("x"))
	require.Zero(t, c.health.score)
	require.Empty(t, c.syncs())
}

// A node that slept for longer than three probe intervals does not know what was
// said about it, and makes one full exchange.
func TestStallOfSomeLengthEndsWithAFullExchange(t *testing.T) {
	for _, run := range []struct {
		late time.Duration
		want int
	}{
		{time.Second, 0},
		{3 * time.Second, 0},
		{3*time.Second + 1, 1},
		{time.Hour, 1},
	} {
		c := newTestCore(t)
		c.know("x", "a")
		c.ackOf("a")
		c.settle()
		c.nextRunAt[taskLeave] = c.now
		c.wakeLate(run.late)
		c.ackOf("a")
		requireLen(t, c.syncs(), run.want, "%v", run.late)
		c.ackOf("a")
		require.Empty(t, c.syncs(), "the first answer afterwards is no reason for another")
	}
}

// The time in which nobody listened is no silence: a node is not the lone survivor
// because it slept.
func TestStallIsNoSilence(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d")
	c.health.acks.lastPacketAt = c.now
	c.probe("x")
	c.wakeLate(time.Hour)
	c.live(2*time.Second, nil)
	require.Nil(t, c.prober.round.probe)
	require.Equal(t, "alive@1", c.view("x"))
}

// A node that is always late has no more timers for its suspects after a while than at first.
func TestLateTicksDoNotMultiplyTimers(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 50)
	c.know(append(names, "x")...)
	c.start(c.now)
	for _, name := range names {
		c.find(name).markAcked(c.now)
		c.hearSuspect(name, 1, "x")
	}
	most := 0
	for range 500 {
		c.wakeLate(250 * time.Millisecond)
		most = max(most, len(c.timers.list))
	}
	require.Less(t, most, 20*len(names))
}

// A journal that is read after a stall, but before the timers have run, shows a stall and no isolation.
func TestStallIsInJournalBeforeTimersRun(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "y", "z")
	c.start(c.now)
	c.live(10*time.Second, c.othersThan())
	c.journal = journal{}
	entries := c.health.journalEntries(c.earliestDeadline().add(20 * time.Second))
	require.Len(t, entries, 1)
	require.Equal(t, ReasonPaused, entries[0].Reason)
	require.EqualValues(t, 20_000, entries[0].Lasted)
}

// A node that hears nobody cannot declare its suspects dead, and asks them again until it takes it
// that it is the one who survived. Many of them at one address that never answered, which may be
// that of a third party, are asked a few at a time.
func TestLoneNodeAsksFewStrangersAgain(t *testing.T) {
	c := newTestCore(t)
	c.know("a", "b", "c")
	for _, name := range []string{"a", "b", "c"} {
		c.roundTrip(name, c.now)
	}
	names := nodeNames("n", 300)
	for i, name := range names {
		c.hearAlive(name, 1, withPort(uint16(1000+i)), func(a *alive) { a.Addr = net.IP{10, 1, 1, 1} })
	}
	for _, by := range []string{"a", "b", "c"} {
		for _, name := range names {
			c.hearSuspect(name, 1, by)
		}
	}
	asked := 0
	c.live(time.Minute, func(p outPacket) {
		if p.to.addr.Addr() == netip.MustParseAddr("10.1.1.1") {
			asked++
		}
	})
	require.Less(t, asked, 5000)
}

// suspectsAtOneAddress has a node that hears others know so many members at one address, all of
// them suspect, and returns to whom it writes there in a minute.
func suspectsAtOneAddress(c *testCore, names []string, answer func(outPacket)) (asked map[uint16]bool, packets int) {
	peers := []string{"a", "b", "c"}
	c.know(peers...)
	for i, name := range names {
		c.hearAlive(name, 1, withPort(uint16(1000+i)), func(a *alive) { a.Addr = net.IP{10, 1, 1, 1} })
	}
	for _, by := range peers {
		c.roundTrip(by, c.now)
		for _, name := range names {
			c.hearSuspect(name, 1, by)
		}
	}
	asked = make(map[uint16]bool)
	others := c.othersThan(names...)
	c.live(time.Minute, func(p outPacket) {
		others(p)
		if p.to.addr.Addr() == netip.MustParseAddr("10.1.1.1") && p.seq != 0 {
			asked[p.to.addr.Port()] = true
			packets++
			answer(p)
		}
	})
	return asked, packets
}

// A packet can have thousands of suspects at the address of a third party. They are asked one after the other, a
// few at a time.
func TestSuspectsAtASilentAddressAreAskedInTurn(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 500)
	_, packets := suspectsAtOneAddress(c, names, func(outPacket) {})
	require.Less(t, packets, 200)
	c.live(10*time.Minute, c.othersThan(names...))
	require.Equal(t, 4, c.table.numLive())
}

// Where members live each suspect is asked, and none that answers is declared dead.
func TestSuspectsAreAllAskedWhereSomebodyAnswers(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 500)
	asked, _ := suspectsAtOneAddress(c, names, func(p outPacket) { c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now) })
	requireLen(t, asked, len(names))
	for _, name := range names {
		require.Equal(t, "alive@1", c.view(name))
	}
}

// Whoever may not send something learns when to ask again, and soon may, however late answers are.
func TestGateNeverSaysNever(t *testing.T) {
	for what := range numSendKinds {
		c := newTestCore(t)
		c.know("x")
		x, last := c.find("x"), c.now
		for c.now < instant(3*time.Hour) {
			c.health.overload.level, c.health.overload.lastLateAt = maxOverloadLevel, c.now
			c.health.score = 7
			if next := c.limiter.reserve(c.now, what, x); next > c.now {
				c.now = next
				require.LessOrEqual(t, c.now, last.add(5*time.Minute), "errand %d", what)
				continue
			}
			last, c.now = c.now, c.now.add(100*time.Millisecond)
		}
	}
}

// Lateness is forgotten, also by gossip.
func TestGossipForgetsLateness(t *testing.T) {
	c := newTestCore(t)
	for range 4 {
		c.health.overload.record(c.now, true)
	}
	c.gossip.lastUpdateAt = c.now
	require.True(t, c.gossip.gossipThrottled(c.now.add(c.cfg.GossipInterval)))
	c.now = c.now.add(time.Hour)
	c.gossip.lastUpdateAt = c.now
	require.False(t, c.gossip.gossipThrottled(c.now.add(c.cfg.GossipInterval)))
}
