package memberlist

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// network is a reaction for live: every member answers each ping, also a repeated one, but
// for those that are named.
func (c *testCore) network(silent ...string) func(outPacket) {
	return func(p outPacket) {
		if messageType(p.msg[0]) != pingMsg {
			c.othersThan(silent...)(p)
			return
		}
		var in ping
		err := in.decode(p.msg[1:])
		require.NoError(c.t, err)
		if !slices.Contains(silent, p.to.name) {
			c.handleAck(c.now, &ack{SeqNo: in.SeqNo}, c.now)
		}
	}
}

// A member that does not answer is silent only if somebody else answered something that was sent
// no earlier than the first ping, and no later than the last.
func TestSilenceIsProvedByAThirdNode(t *testing.T) {
	before := func(c *testCore, q *pendingProbe) instant { return q.sentAt - 1 }
	same := func(c *testCore, q *pendingProbe) instant { return q.sentAt }
	later := func(c *testCore, q *pendingProbe) instant { return c.now }
	afterLast := func(c *testCore, q *pendingProbe) instant { return c.now.add(200 * time.Millisecond) }
	answers := func(name string, sent func(*testCore, *pendingProbe) instant) func(*testCore, *pendingProbe) {
		return func(c *testCore, q *pendingProbe) { c.roundTrip(name, sent(c, q)) }
	}
	for what, run := range map[string]struct {
		happens []func(*testCore, *pendingProbe)
		want    string
	}{
		"nothing is heard":                           {want: "alive@1"},
		"a relay refuses":                            {happens: []func(*testCore, *pendingProbe){(*testCore).refuse}, want: "suspect@1"},
		"somebody answers what was sent later":       {happens: []func(*testCore, *pendingProbe){answers("a", later)}, want: "suspect@1"},
		"somebody answers what was sent with it":     {happens: []func(*testCore, *pendingProbe){answers("a", same)}, want: "suspect@1"},
		"somebody answers what was sent before":      {happens: []func(*testCore, *pendingProbe){answers("a", before)}, want: "alive@1"},
		"somebody answers what was sent after all":   {happens: []func(*testCore, *pendingProbe){answers("a", afterLast)}, want: "alive@1"},
		"the accused answers something else":         {happens: []func(*testCore, *pendingProbe){answers("x", later)}, want: "alive@1"},
		"the accused answers and old mail comes":     {happens: []func(*testCore, *pendingProbe){answers("x", later), answers("a", before)}, want: "alive@1"},
		"an older answer comes after a later one":    {happens: []func(*testCore, *pendingProbe){answers("a", later), answers("a", before)}, want: "suspect@1"},
		"the accused answers, and others do as well": {happens: []func(*testCore, *pendingProbe){answers("x", later), answers("a", later)}, want: "suspect@1"},
	} {
		t.Run(what, func(t *testing.T) {
			c := newTestCore(t)
			c.know("x", "a", "b", "c")
			c.health.acks.lastPacketAt = c.now
			q := c.probe("x")
			c.live(700*time.Millisecond, nil)
			for _, happen := range run.happens {
				happen(c, q)
			}
			c.live(300*time.Millisecond, nil)
			require.Equal(t, run.want, c.view("x"))
		})
	}
}

// If the result of a probe is unclear, the member is asked once more, in every way. Nothing is
// kept after that.
func TestUnclearProbeIsMadeOnceMore(t *testing.T) {
	for what, run := range map[string]struct {
		react func(c *testCore) func(outPacket)
		want  string
	}{
		"nobody answers":             {func(*testCore) func(outPacket) { return nil }, "alive@1"},
		"all answer":                 {func(c *testCore) func(outPacket) { return c.network() }, "alive@1"},
		"all but the target answer":  {func(c *testCore) func(outPacket) { return c.network("x") }, "suspect@1"},
		"only the target is missing": {func(c *testCore) func(outPacket) { return c.othersThan("x") }, "suspect@1"},
	} {
		t.Run(what, func(t *testing.T) {
			c := newTestCore(t, func(cfg *Config) { cfg.ReconnectInterval = 0 })
			c.know("x", "a", "b", "d")
			c.health.acks.lastPacketAt = c.now
			q := c.probe("x")
			c.live(time.Second-1, nil)
			c.settle()
			sent := c.live(c.cfg.ProbeTimeout, run.react(c))
			require.Contains(t, sent, "1ns x: ping x")
			require.Equal(t, "alive@1", c.view("x"), "not before it had its time to answer")
			c.live(1, nil)
			require.Equal(t, run.want, c.view("x"))
			require.Nil(t, c.prober.round.probe)
			require.Empty(t, c.pinger.pending[q.seq])
		})
	}
}

// In a cluster of two there is no third node. Those that are gone are none.
func TestSilenceInAClusterOfTwo(t *testing.T) {
	for _, others := range []struct {
		names []string
		want  string
	}{
		{nil, "suspect@1"},
		{[]string{"dead"}, "suspect@1"},
		{[]string{"left"}, "suspect@1"},
		{[]string{"a"}, "alive@1"},
	} {
		c := newTestCore(t)
		c.know("x")
		c.know(others.names...)
		c.health.acks.lastPacketAt = c.now
		if c.find("dead") != nil {
			c.hearDead("dead", 1, "somebody")
		}
		if c.find("left") != nil {
			c.hearDead("left", 1, "left")
		}
		c.probe("x")
		c.live(time.Second, nil)
		require.Equal(t, others.want, c.view("x"), "with %v", others.names)
	}
}

// A nack does not say which relay it comes from. So a member whose own silence is to be judged is
// not asked to be a relay.
func TestAccusedIsNoRelay(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.IndirectChecks = 9 })
	c.know("x", "y", "a")
	c.hearSuspect("y", 1, "a")
	c.settle()
	c.probe("x")
	c.suspicions.probeSuspect(c.now, c.find("y").suspicion())
	require.Equal(t, []string{"a"}, c.targets("indirect ping y nack"))
}

// A node that hears nobody doubts itself more with each round, and accuses nobody
// until it takes it that it is the only one left.
func TestLoneSurvivorJudgesWithoutProofInTheEnd(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) {
		cfg.GossipInterval, cfg.PushPullInterval, cfg.GossipToTheDeadTime = 0, 0, time.Hour
	})
	names := []string{"a", "b", "d", "x"}
	c.know(names...)
	c.start(c.now)
	c.live(5*time.Second, c.othersThan())
	require.Zero(t, c.health.score)
	last := c.health.acks.lastPacketAt
	require.Equal(t, 20*time.Second, c.health.aloneTimeout())

	c.live(last.add(c.health.aloneTimeout()).sub(c.now), nil)
	require.Equal(t, []string{"alive@1", "alive@1", "alive@1", "alive@1"}, c.views(names...))
	require.Equal(t, c.cfg.AwarenessMaxMultiplier-1, c.health.score)
	c.live(2*time.Minute, nil)
	require.Equal(t, []string{"dead@1", "dead@1", "dead@1", "dead@1"}, c.views(names...))
}

// Silence begins when there is somebody to hear: a node that was alone for hours
// is not cut off when the first member comes.
func TestTimeAloneIsNoSilence(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.GossipInterval, cfg.PushPullInterval = 0, 0 })
	c.start(c.now)
	c.live(time.Hour, nil)
	c.know("x", "a", "b")
	c.live(10*time.Second, nil)
	require.Equal(t, []string{"alive@1", "alive@1", "alive@1"}, c.views("x", "a", "b"))
	require.NotZero(t, c.health.score)

	c = newTestCore(t, func(cfg *Config) { cfg.GossipInterval, cfg.PushPullInterval = 0, 0 })
	c.start(c.now)
	c.live(time.Hour, nil)
	c.know("x", "a", "b")
	c.live(10*time.Second, c.othersThan())
	require.Empty(t, c.syncs(), "and there is nothing to catch up with")
}

// How long nobody may answer: with the suspicion that follows, as long as the suspicion of somebody
// whom nobody confirms.
func TestTimeOfALoneSurvivor(t *testing.T) {
	for _, run := range []struct {
		mult, maxMult, nodes int
		interval, want       time.Duration
	}{
		{4, 6, 10, time.Second, 20 * time.Second},
		{4, 6, 100, time.Second, 40 * time.Second},
		{2, 6, 10, time.Second, 3 * time.Second},
		{4, 1, 10, time.Second, 3 * time.Second},
		{6, 8, 10, time.Second, 42 * time.Second},
		{0, 0, 1, time.Second, 3 * time.Second},
		{4, 6, 3, time.Second, 3 * time.Second},
		{4, 6, 4, 500 * time.Millisecond, 10 * time.Second},
	} {
		c := newTestCore(t, func(cfg *Config) {
			cfg.SuspicionMult, cfg.SuspicionMaxTimeoutMult, cfg.ProbeInterval = run.mult, run.maxMult, run.interval
		})
		c.know(nodeNames("n", run.nodes-1)...)
		require.Equal(t, run.want, c.health.aloneTimeout(), "%+v", run)
	}
}

// A node that hears nobody keeps its verdicts to itself: it may be the one that is cut off.
func TestLoneNodeTellsNobodyOfDeaths(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(3)
		time.Sleep(10 * time.Second)
		c.network.Partition([]string{"n1"})
		within(t, time.Minute, "it is alone", func() bool { return nodes[0].NumMembers() == 1 })
		for _, msg := range nodes[0].broadcasts.GetBroadcasts(0, 1<<16) {
			require.NotEqual(t, deadMsg, message(msg).kind())
		}
	})
}

// streamsTo takes the stream pings: whom they go to.
func (c *testCore) streamsTo() []string {
	var list []string
	for _, s := range c.fx.streams {
		if s.kind == streamFallbackPing {
			list = append(list, s.node.Name)
		}
	}
	c.fx.streams = nil
	return list
}

// othersAnswerOnStreams lets those who were asked on a stream together with a target answer now.
func (c *testCore) othersAnswerOnStreams() {
	for _, s := range c.fx.streams {
		if s.selfCheckFor != nil {
			c.health.recordStreamResponse(c.now, s.node)
			c.pinger.passStreamSelfCheck(s)
		}
	}
}

// Where packets are blocked, the target is asked on a stream once more, together with others. It is
// accused if one of them answers and it does not.
func TestSilenceOnStreams(t *testing.T) {
	nobody := func(*testCore, *pendingProbe) {}
	others := func(c *testCore, _ *pendingProbe) { c.othersAnswerOnStreams() }
	for what, run := range map[string]struct {
		inRound, after func(*testCore, *pendingProbe)
		want           string
	}{
		"nobody answers":     {nobody, nobody, "alive@1"},
		"another one does":   {nobody, others, "suspect@1"},
		"the target answers": {nobody, func(c *testCore, q *pendingProbe) { c.handleFallbackAck(c.now, q.seq) }, "alive@1"},
		"both answer": {nobody, func(c *testCore, q *pendingProbe) {
			c.othersAnswerOnStreams()
			c.handleFallbackAck(c.now, q.seq)
		}, "alive@1"},
		"it was not asked after all": {nobody, func(c *testCore, q *pendingProbe) {
			c.pinger.noteFallbackSkipped(q.seq)
			c.othersAnswerOnStreams()
		}, "alive@1"},
	} {
		t.Run(what, func(t *testing.T) {
			c := newTestCore(t)
			c.know("x", "a", "b", "d")
			c.health.acks.lastPacketAt = c.now
			q := c.probe("x")
			c.live(700*time.Millisecond, nil)
			require.Equal(t, "x", c.fx.streams[0].node.Name)
			require.False(t, c.fx.streams[0].quiet)
			c.fx.streams = nil
			run.inRound(c, q)
			c.live(400*time.Millisecond, nil)
			run.after(c, q)
			c.live(399*time.Millisecond, nil)
			require.Equal(t, "alive@1", c.view("x"))
			c.live(time.Millisecond, nil)
			require.Equal(t, run.want, c.view("x"))
			require.Empty(t, c.pinger.pending[q.seq], "nothing is kept")
		})
	}
}

// Those are members, and not those whose own silence is to be judged.
func TestOthersAreAskedOnStreams(t *testing.T) {
	for what, run := range map[string]struct {
		change func(*Config)
		want   []string
	}{
		"as usual":        {func(*Config) {}, []string{"x", "a", "b"}},
		"no stream pings": {func(cfg *Config) { cfg.DisableTcpPings = true }, nil},
	} {
		c := newTestCore(t, run.change)
		c.know("x", "a", "b", "d", "e", "f")
		c.hearDead("d", 1, "d")
		c.hearSuspect("e", 1, "a")
		c.hearAlive("f", 2, withPMax(2))
		c.health.acks.lastPacketAt = c.now
		c.probe("x")
		c.live(999*time.Millisecond, nil)
		c.fx.streams = nil
		c.live(time.Millisecond, nil)
		require.ElementsMatch(t, run.want, c.streamsTo(), what)
	}
}

// An answer on a stream counts for the node that lives at the address where it was
// asked, and is remembered as its last one.
func TestAnswerOnAStreamOfOneThatMoved(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a")
	n := c.find("x").node
	c.health.recordStreamResponse(c.now, n)
	require.Equal(t, c.now, c.find("x").acks.lastAckAt)
	c.now++
	moved := newNode("x", n.Addr, n.Port+1, nil, testVersions(), StateAlive)
	c.health.recordStreamResponse(c.now, moved)
	require.Equal(t, c.now-1, c.find("x").acks.lastAckAt)
	c.health.recordStreamResponse(c.now, newNode("stranger", n.Addr, n.Port, nil, testVersions(), StateAlive))
	require.Equal(t, c.now-1, c.health.acks.lastStreamAt)
}

// An accusation is not made, nor logged, if the table has moved on since the probe began.
func TestAccusationsThatComeTooLateAreNotMade(t *testing.T) {
	for what, run := range map[string]struct {
		happens func(c *testCore)
		view    string
		logged  bool
	}{
		"nothing":      {func(c *testCore) {}, "suspect@1", true},
		"it died":      {func(c *testCore) { c.hearDead("x", 1, "x") }, "left@1", false},
		"it refuted":   {func(c *testCore) { c.hearAlive("x", 2) }, "alive@2", false},
		"it was found": {func(c *testCore) { c.hearDead("x", 1, "a"); c.hearAlive("x", 2) }, "alive@2", false},
		"it is reaped": {func(c *testCore) { c.hearDead("x", 1, "x"); c.now = c.now.add(time.Minute); c.reap(c.now) }, "unknown", false},
		"it came again": {func(c *testCore) {
			c.hearDead("x", 1, "x")
			c.now = c.now.add(time.Minute)
			c.reap(c.now)
			c.hearAlive("x", 2)
		}, "alive@2", false},
	} {
		c := newTestCore(t)
		c.know("x", "a", "b")
		m := c.find("x")
		run.happens(c)
		c.settle()
		c.suspicions.accuse(c.now, m, 1)
		require.Equal(t, run.view, c.view("x"), what)
		require.Equal(t, run.logged, len(c.logs(levelInfo)) > 0, what)
	}
}

// An answer to a ping that was repeated may be one to the repetition, so it does not count
// against a member that was last asked before that.
func TestAnswerToARepeatedPingIsAsNewAsTheRepetition(t *testing.T) {
	for _, run := range []struct {
		repeated time.Duration // after the last ping to x
		want     probeResult
	}{{-time.Millisecond, probeUnresponsive}, {time.Millisecond, probeInconclusive}} {
		c := newTestCore(t, func(cfg *Config) { cfg.DisableTcpPings = true })
		c.know("x", "a", "b", "d")
		c.health.acks.lastPacketAt = c.now
		q := c.probe("x")
		c.live(time.Second-1, nil)
		c.health.recordAck(c.now, c.find("a"), q.sentAt, q.lastSentAt().add(run.repeated))
		require.Equal(t, run.want, c.prober.resultOf(c.now, q))
	}
}

// A node of hashicorp/memberlist that is slow would get slower with each further ping.
func TestSlowMemberOfAMixedClusterGetsOnePingForAProbe(t *testing.T) {
	pings := func(mixed bool, before func(*testCore)) (n int) {
		c := newTestCore(t)
		c.know("x", "a", "b", "d")
		c.health.acks.lastPacketAt = c.now
		before(c)
		if mixed {
			c.cluster.ackWithoutDigestAt = c.now
		}
		c.probe("x")
		c.live(time.Second-1, func(p outPacket) {
			if p.to.name == "x" {
				n++
			}
		})
		return n
	}
	took := func(rtt time.Duration) func(*testCore) { return func(c *testCore) { c.find("x").recordRTT(rtt) } }
	onlyOnAStream := func(c *testCore) {
		q := c.probe("x")
		c.live(time.Second-1, nil)
		c.handleFallbackAck(c.now, q.seq)
		c.live(1, nil)
	}
	require.Greater(t, pings(true, took(time.Millisecond)), 1)
	for _, slow := range []func(*testCore){took(300 * time.Millisecond), onlyOnAStream} {
		require.Equal(t, 1, pings(true, slow))
		require.Greater(t, pings(false, slow), 1)
	}
}

// Each relay pings the target, and a slow node of hashicorp/memberlist answers one ping at a time. So while sending is slow, relays
// are asked only about a member whose answers have shown that it runs this library. Otherwise the probes slow down.
func TestSlowNodeAsksRelaysOnlyAboutItsOwnKind(t *testing.T) {
	probe := func(slow bool, view []byte) (requests, score int) {
		c := newTestCore(t, func(cfg *Config) { cfg.PushPullInterval = time.Hour })
		c.know("x", "a", "b", "d")
		if slow {
			c.recordPingCost(c.now, 0, 300*time.Millisecond)
		}
		c.handleAck(c.now, &ack{SeqNo: c.probe("x").seq, View: view}, c.now)
		c.probe("x")
		c.live(10*time.Second, func(p outPacket) {
			if messageType(p.msg[0]) == indirectPingMsg {
				requests++
			}
			c.network("x")(p)
			score = max(score, c.health.score)
		})
		require.NotEqual(t, "alive@1", c.view("x"))
		return requests, score
	}
	requests, score := probe(true, nil)
	require.Equal(t, []int{0, 3}, []int{requests, score})
	requests, score = probe(true, []byte{0, 0, 0, 0, 0, 0, 0, 7})
	require.Positive(t, requests)
	require.LessOrEqual(t, score, 1)
	requests, score = probe(false, nil)
	require.Positive(t, requests)
	require.Zero(t, score)
}

// A member that is asked gets more time if the process stood still: its answer may be unread.
func TestNobodyIsSilentAfterAStall(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.DisableTcpPings = true })
	c.know("x", "a", "b", "d")
	c.health.acks.lastPacketAt = c.now
	q := c.probe("x")
	c.live(999*time.Millisecond, c.othersThan("x"))
	c.wakeLate(2 * time.Second)
	require.Equal(t, "alive@1", c.view("x"))
	c.answer(q)
	c.live(time.Second, nil)
	require.Equal(t, "alive@1", c.view("x"))
}

// In times of overload there may be nothing left for relays and repeats. Then the answer of another member that was
// pinged at the same moment shows that this node can hear, although its ping leaves after the question.
func TestAnswerOfAnotherMemberProvesThatThisNodeHears(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.DisableTcpPings = true })
	c.know("x", "a", "b")
	c.hearSuspect("x", 1, "a")
	q := &pendingProbe{pendingPing: pendingPing{target: c.find("x"), node: c.find("x").node}}
	c.prober.startProbe(c.now, q, c.now, c.now.add(c.cfg.ProbeTimeout))
	c.live(c.cfg.ProbeTimeout, nil)

	c.health.overload, c.limiter.debtClearsAt = overloadLevel{level: maxOverloadLevel - 1, lastLateAt: c.now}, c.now // enough for three pings
	c.prober.retryProbe(c.now, q)
	sent := c.live(c.cfg.ProbeTimeout/2, c.othersThan("x"))
	require.Equal(t, []string{"0s a: ping a", "0s b: ping b"}, sortedCopy(sent[1:]), sent)
	require.Equal(t, probeUnresponsive, c.prober.resultOf(c.now, q))
}

// relaysFor lets the relays for a target be chosen many times, and counts them.
func (c *testCore) relaysFor(target string, times int) map[string]int {
	counts := map[string]int{}
	for range times {
		chosen := c.pickVerifiedFirst(c.cfg.IndirectChecks, func(m *member) bool { return c.prober.canRelay(m, c.find(target)) })
		seen := map[string]bool{}
		for _, m := range chosen {
			require.False(c.t, seen[m.node.Name], "nobody is asked twice")
			seen[m.node.Name] = true
			counts[m.node.Name]++
		}
	}
	return counts
}

// Relays are drawn among those that have answered before.
func TestRelaysAreThoseThatAnswered(t *testing.T) {
	c := newTestCore(t)
	c.know(nodeNames("n", 100)...)
	c.know("x")
	heard := nodeNames("n", 5)
	for _, name := range heard {
		c.roundTrip(name, c.now)
	}
	counts := c.relaysFor("x", 100)
	for _, name := range heard {
		require.Greater(t, counts[name], 30, "each of them has its turn")
	}
}

// Thousands of suspects, each of which is asked for, help nobody. So few of them are looked at for
// one target.
func TestSearchForRelaysIsBounded(t *testing.T) {
	c := newTestCore(t)
	c.know(nodeNames("n", 5000)...)
	looks := 0
	c.pickVerifiedFirst(3, func(*member) bool {
		looks++
		return false
	})
	require.LessOrEqual(t, looks, 1000)
}

// Where too few answered, others fill up.
func TestRelaysAreFilledUp(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d", "e")
	c.roundTrip("a", c.now)
	counts := c.relaysFor("x", 300)
	require.Equal(t, 300, counts["a"])
	for _, name := range []string{"b", "d", "e"} {
		require.InDelta(t, 200, counts[name], 75)
	}
}

// The target, this node, suspects and those that are gone are no relays, however
// recently they answered.
func TestRelaysAreAliveAndThirdNodes(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "suspect", "dead", "left", "old", "a")
	for _, name := range []string{"me", "x", "suspect", "dead", "left", "old", "a"} {
		c.roundTrip(name, c.now)
	}
	c.hearSuspect("suspect", 1, "a")
	c.hearDead("dead", 1, "a")
	c.hearDead("left", 1, "left")
	c.hearDead("old", 1, "a")
	c.tombstones.remove(c.tombstones.get(borrow("old")))
	require.Equal(t, map[string]int{"a": 50}, c.relaysFor("x", 50))
}

// In a whole round, three of them are asked once.
func TestRelaysAreAskedOnceInARound(t *testing.T) {
	c := newTestCore(t)
	c.know(nodeNames("n", 50)...)
	c.know("x")
	for range 3 {
		for _, name := range []string{"n001", "n002", "n003"} {
			c.roundTrip(name, c.now)
		}
	}
	c.probe("x")
	c.pass(time.Second)
	require.Equal(t, []string{"n001", "n002", "n003"}, c.targets("indirect ping x nack"))
}

func TestRetryBudgetLimitsWhoeverIsLate(t *testing.T) {
	bought := func(late, inTime, score int) (n int) {
		c := newCore(DefaultLANConfig(), nil)
		c.health.addToScore(score)
		for range late {
			c.health.overload.record(0, true)
		}
		for range inTime {
			c.health.overload.record(0, false)
		}
		for now := instant(0); now < instant(time.Minute); now = now.add(10 * time.Millisecond) {
			c.health.overload.lastLateAt = now // answers go on to be late
			if c.limiter.allow(now, sendIndirectProbe, nil) {
				n++
			}
		}
		return n
	}
	require.Equal(t, 6000, bought(0, 0, 0), "there is no limit while answers are in time")
	require.InDelta(t, (60+maxDebtIntervals)*budgetPerInterval/fanoutCost/8, bought(1, 0, 0), 2)
	require.InDelta(t, (60+maxDebtIntervals)*budgetPerInterval/fanoutCost/2, bought(1, 2, 0), 2, "answers in time make it cheaper, but not as fast")
	require.InDelta(t, (60+maxDebtIntervals)*budgetPerInterval/fanoutCost/8, bought(0, 0, 7), 2)
	require.LessOrEqual(t, bought(100, 0, 7), 4)
}

// A node that is alone gets no answers at all. It must find that out, although the last ones were late.
func TestRetryBudgetForgetsLateAnswers(t *testing.T) {
	c := newCore(DefaultLANConfig(), nil)
	for range maxOverloadLevel {
		c.health.overload.record(0, true)
	}
	require.True(t, c.limiter.allow(instant(9*time.Second), sendIndirectProbe, nil), "whoever owes nothing may ask, whatever it costs")
	require.False(t, c.limiter.allow(instant(9*time.Second), sendIndirectProbe, nil))
	require.True(t, c.limiter.allow(instant(11*time.Second), sendIndirectProbe, nil))
}

// During a mass join, acks are late because every node is busy, so a node makes few accusations.
func TestMassJoinLimitsAccusations(t *testing.T) {
	suspects := func(learn func(*testCore, ...string)) int {
		c := newTestCore(t)
		c.health.resetIsolation(c.now)
		names := nodeNames("n", 30)
		learn(c, names...)
		for _, name := range names {
			c.suspicions.accuse(c.now, c.find(name), 1)
		}
		return c.table.counts[StateSuspect]
	}
	require.Equal(t, 30, suspects((*testCore).know), "members that joined one by one")
	require.Equal(t, 1, suspects((*testCore).hearList), "members from one push/pull")
}

// A node with a raised health score skips gossip rounds, unless a caller waits for an update.
func TestGossipSlowsDownUnderOverload(t *testing.T) {
	rounds := func(score, callers int) (n int) {
		c := newTestCore(t)
		c.know("a")
		c.health.adjustScore(score)
		c.gossip.addWaiters(callers)
		c.gossip.broadcast("x", []byte("update"), nil)
		for range 20 {
			c.now = c.now.add(c.cfg.GossipInterval)
			c.gossip.tick(c.now)
			n += len(c.gossiped())
		}
		return n
	}
	require.Equal(t, 20, rounds(0, 0))
	require.Equal(t, 5, rounds(3, 0))
	require.Equal(t, 20, rounds(3, 1))
}

// Hundreds of members are suspect, and this node is too slow to ask them. It does not wake up for each
// of them again and again, which would keep it slow.
func TestSuspectsThatWaitCauseFewWakeUps(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 500)
	c.know("accuser")
	c.know(names...)
	for _, name := range names {
		c.find(name).markAcked(c.now)
		c.hearSuspect(name, 1, "accuser")
	}
	wakeUps := 0
	for end := c.now.add(time.Minute); c.nextDeadline(c.now) <= end; wakeUps++ {
		c.health.adjustScore(+8)
		c.health.overload.record(c.now, true)
		c.now = max(c.now, c.nextDeadline(c.now))
		c.tick(c.now)
	}
	require.Less(t, wakeUps, 2000)
}
