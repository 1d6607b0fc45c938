package memberlist

import (
	"math"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAwarenessScoreIsClamped(t *testing.T) {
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
func TestAwarenessMaxMultiplierIsAtLeastOne(t *testing.T) {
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
func TestStallIsDetectedFromLateTimer(t *testing.T) {
	for _, tc := range []struct {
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
		c := newTestCore(t, func(cfg *Config) { cfg.GossipInterval = tc.gossip })
		c.addMembers("x", "a")
		c.nextRunAt[taskLeave] = c.now.add(time.Second) // nothing to do
		c.tickLate(tc.late)
		require.Equal(t, tc.health, c.health.score, "%+v", tc)
		c.wakeOnTime()
		require.Equal(t, tc.health, c.health.score, "%+v: once", tc)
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
		c.tickLate(late)
		c.wakeOnTime()
		require.Equal(t, want, c.takeLogs(levelWarn))
	}
}

// wakeOnTime lets a further timer go off in time.
func (c *testCore) wakeOnTime() {
	c.nextRunAt[taskLeave] = c.now.add(time.Second)
	c.advance(time.Second)
}

// A suspect whose deadline passes during a stall still gets its final probe, and the time to answer it.
func TestStallDoesNotSkipFinalProbe(t *testing.T) {
	// The final probe is due at 3.5 s.
	for _, before := range []time.Duration{0, 2 * time.Second, 3499 * time.Millisecond, 3999 * time.Millisecond} {
		c := newTestCore(t, func(cfg *Config) { cfg.SuspicionMaxTimeoutMult = 1 })
		c.addMembers("x", "a", "b", "d")
		c.receiveSuspect("x", 1, "a")
		c.advanceAndSend(before, c.respondExcept("x"))
		c.tickLate(20 * time.Second)
		c.advanceAndSend(c.cfg.ProbeTimeout-1, c.respondExcept("x"))
		require.Equal(t, "suspect@1", c.view("x"), before)
		c.advanceAndSend(1, nil)
		require.Equal(t, "dead@1", c.view("x"), before)
	}
}

// A probe whose round ended during a stall gets the time back: neither the repeats
// nor the relays' answers were looked at.
func TestStallExtendsOverdueProbe(t *testing.T) {
	for _, phase := range []time.Duration{100 * time.Millisecond, 900 * time.Millisecond} {
		c := newTestCore(t)
		c.addMembers("x", "a", "b", "d")
		c.health.acks.lastPacketAt = c.now
		p := c.startProbeOf("x")
		c.advanceAndSend(phase, nil)
		deadline := c.prober.round.probe.deadline
		late := deadline.sub(c.earliestDeadline()) + 5*time.Second
		c.tickLate(late)
		require.Equal(t, p, c.prober.round.probe)
		require.False(t, p.retried, "the probe has not timed out")
		require.Equal(t, c.now.add(c.cfg.ProbeTimeout), c.prober.round.probe.deadline)
		c.recordRoundTrip("a", c.now) // there is a self-check
		c.receiveAck(p)               // but the answer is in the mail as well
		require.Equal(t, "alive@1", c.view("x"))
		require.Nil(t, c.prober.round.probe)
	}
}

// A round that has not ended goes on as it would have.
func TestStallDoesNotExtendUnexpiredProbe(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.startProbeOf("x")
	deadline := c.prober.round.probe.deadline
	c.tickLate(300 * time.Millisecond)
	require.Equal(t, deadline, c.prober.round.probe.deadline)
}

// What was received during a stall is read after the timers went off. Nothing is
// decided before: whatever has run out, the answer that lies in the mail clears the
// suspect.
func TestStallQueuedAckClearsSuspect(t *testing.T) {
	for _, late := range []time.Duration{300 * time.Millisecond, 2 * time.Second, 5 * time.Second, time.Minute} {
		for _, before := range []time.Duration{3510 * time.Millisecond, 3700 * time.Millisecond, 3990 * time.Millisecond} {
			c := newTestCore(t, func(cfg *Config) { cfg.SuspicionMaxTimeoutMult = 1 })
			c.addMembers("x", "a", "b", "d")
			c.openSuspicion("x", "a")
			c.advanceAndSend(before, nil) // the last question goes out
			probe := c.find("x").suspicion().probe
			require.NotNil(t, probe)
			c.recordRoundTrip("a", c.now)
			c.tickLate(late)
			require.Equal(t, "suspect@1", c.view("x"), "nothing is decided on waking up")
			c.receiveAck(probe)
			require.Equal(t, "alive@1", c.view("x"), "asked %v before, late by %v", before, late)
		}
	}
}

// A refutation in the mail counts as well, of course.
func TestStallQueuedRefutationClearsSuspect(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.receiveSuspect("x", 1, "a")
	c.receiveSuspect("x", 1, "b")
	c.receiveSuspect("x", 1, "d")
	c.now = c.now.add(time.Minute)
	c.tick(c.now)
	c.receiveAlive("x", 2)
	require.Equal(t, "alive@2", c.view("x"))
}

// A confirmation can bring a deadline into the past. That is no stall.
func TestStallIsNotInferredFromLateConfirmation(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.health.acks.lastPacketAt = c.now
	c.receiveSuspect("x", 1, "a")
	c.advanceAndSend(15*time.Second, nil)
	c.health.score = 0
	c.health.acks.lastPacketAt = c.now
	c.discardOutput()
	c.receiveSuspect("x", 1, "b")
	c.receiveSuspect("x", 1, "d")
	c.advanceAndSend(c.cfg.ProbeTimeout, c.respondExcept("x"))
	require.Equal(t, "dead@1", c.view("x"))
	require.Zero(t, c.health.score)
	require.Empty(t, c.takePushPulls())
}

// A node that slept for longer than three probe intervals does not know what was
// said about it, and makes one full exchange.
func TestStallTriggersPushPullIfLong(t *testing.T) {
	for _, tc := range []struct {
		late time.Duration
		want int
	}{
		{time.Second, 0},
		{3 * time.Second, 0},
		{3*time.Second + 1, 1},
		{time.Hour, 1},
	} {
		c := newTestCore(t)
		c.addMembers("x", "a")
		c.receivePlainAck("a")
		c.discardOutput()
		c.nextRunAt[taskLeave] = c.now
		c.tickLate(tc.late)
		c.receivePlainAck("a")
		requireLen(t, c.takePushPulls(), tc.want, "%v", tc.late)
		c.receivePlainAck("a")
		require.Empty(t, c.takePushPulls(), "the first answer afterwards is no reason for another")
	}
}

// The time in which nobody listened is no silence: a node is not the lone survivor
// because it slept.
func TestStallDoesNotCountAsIsolation(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.health.acks.lastPacketAt = c.now
	c.startProbeOf("x")
	c.tickLate(time.Hour)
	c.advanceAndSend(2*time.Second, nil)
	require.Nil(t, c.prober.round.probe)
	require.Equal(t, "alive@1", c.view("x"))
}

// A node that is always late has no more timers for its suspects after a while than at first.
func TestStallDoesNotMultiplyTimers(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 50)
	c.addMembers(append(names, "x")...)
	c.start(c.now)
	for _, name := range names {
		c.find(name).markAcked(c.now)
		c.receiveSuspect(name, 1, "x")
	}
	most := 0
	for range 500 {
		c.tickLate(250 * time.Millisecond)
		most = max(most, len(c.timers.list))
	}
	require.Less(t, most, 20*len(names))
}

// A journal that is read after a stall, but before the timers have run, shows a stall and no isolation.
func TestStallIsInJournalBeforeTimersRun(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "y", "z")
	c.start(c.now)
	c.advanceAndSend(10*time.Second, c.respondExcept())
	c.journal = journal{}
	entries := c.health.journalEntries(c.earliestDeadline().add(20 * time.Second))
	require.Len(t, entries, 1)
	require.Equal(t, ReasonPaused, entries[0].Reason)
	require.EqualValues(t, 20_000, entries[0].Lasted)
}

// A node that hears nobody cannot declare its suspects dead, and asks them again until it takes it
// that it is the one who survived. Many of them at one address that never answered, which may be
// that of a third party, are asked a few at a time.
func TestRateLimitCapsFinalProbeRetriesWhenIsolated(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("a", "b", "c")
	for _, name := range []string{"a", "b", "c"} {
		c.recordRoundTrip(name, c.now)
	}
	names := nodeNames("n", 300)
	for i, name := range names {
		c.receiveAlive(name, 1, withPort(uint16(1000+i)), func(a *alive) { a.Addr = net.IP{10, 1, 1, 1} })
	}
	for _, by := range []string{"a", "b", "c"} {
		for _, name := range names {
			c.receiveSuspect(name, 1, by)
		}
	}
	numPackets := 0
	c.advanceAndSend(time.Minute, func(p outPacket) {
		if p.to.addr.Addr() == netip.MustParseAddr("10.1.1.1") {
			numPackets++
		}
	})
	require.Less(t, numPackets, 5000)
}

// probeSuspectsAtOneIP has a node that hears others know so many members at one address, all of
// them suspect, and returns to whom it writes there in a minute.
func probeSuspectsAtOneIP(c *testCore, names []string, respond func(outPacket)) (probedPorts map[uint16]bool, packets int) {
	peers := []string{"a", "b", "c"}
	c.addMembers(peers...)
	for i, name := range names {
		c.receiveAlive(name, 1, withPort(uint16(1000+i)), func(a *alive) { a.Addr = net.IP{10, 1, 1, 1} })
	}
	for _, by := range peers {
		c.recordRoundTrip(by, c.now)
		for _, name := range names {
			c.receiveSuspect(name, 1, by)
		}
	}
	probedPorts = make(map[uint16]bool)
	others := c.respondExcept(names...)
	c.advanceAndSend(time.Minute, func(p outPacket) {
		others(p)
		if p.to.addr.Addr() == netip.MustParseAddr("10.1.1.1") && p.seq != 0 {
			probedPorts[p.to.addr.Port()] = true
			packets++
			respond(p)
		}
	})
	return probedPorts, packets
}

// A packet can have thousands of suspects at the address of a third party. They are asked one after the other, a
// few at a time.
func TestRateLimitCapsFinalProbesToUnverifiedSubnet(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 500)
	_, packets := probeSuspectsAtOneIP(c, names, func(outPacket) {})
	require.Less(t, packets, 200)
	c.advanceAndSend(10*time.Minute, c.respondExcept(names...))
	require.Equal(t, 4, c.table.numLive())
}

// Where members live each suspect is asked, and none that answers is declared dead.
func TestRateLimitAllowsFinalProbesToAckingSubnet(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 500)
	probedPorts, _ := probeSuspectsAtOneIP(c, names, func(p outPacket) { c.handleAck(c.now, &ack{SeqNo: p.seq}, c.now) })
	requireLen(t, probedPorts, len(names))
	for _, name := range names {
		require.Equal(t, "alive@1", c.view(name))
	}
}

// Whoever may not send something learns when to ask again, and soon may, however late answers are.
func TestRateLimitDelayIsBounded(t *testing.T) {
	for kind := range numSendKinds {
		c := newTestCore(t)
		c.addMembers("x")
		x, last := c.find("x"), c.now
		for c.now < instant(3*time.Hour) {
			c.health.overload.level, c.health.overload.lastLateAt = maxOverloadLevel, c.now
			c.health.score = 7
			if next := c.limiter.reserve(c.now, kind, x); next > c.now {
				c.now = next
				require.LessOrEqual(t, c.now, last.add(5*time.Minute), "errand %d", kind)
				continue
			}
			last, c.now = c.now, c.now.add(100*time.Millisecond)
		}
	}
}

// Lateness is forgotten, also by gossip.
func TestGossipThrottlingExpires(t *testing.T) {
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
