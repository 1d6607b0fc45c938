package memberlist

import (
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// An accusation counts only if its author is a member in good standing, and has been
// so for as long as a suspicion takes at least. Else it is passed on to the accused,
// which refutes it.
func TestWitnessesInGoodStandingCount(t *testing.T) {
	const long, short = 4 * time.Second, 4*time.Second - 1
	refutedAgo := func(ago time.Duration) func(c *testCore) {
		return func(c *testCore) {
			c.hearSuspect("w", 1, "a")
			c.hearAlive("w", 2)
			c.pass(ago)
		}
	}
	backAgo := func(ago time.Duration) func(c *testCore) {
		return func(c *testCore) {
			c.hearDead("w", 1, "a")
			c.hearAlive("w", 2)
			c.pass(ago)
		}
	}
	acquittedAgo := func(ago time.Duration) func(c *testCore) {
		return func(c *testCore) {
			c.hearSuspect("w", 1, "a")
			c.suspicions.clear(c.now, c.find("w"))
			c.pass(ago)
		}
	}
	for what, run := range map[string]struct {
		before func(c *testCore)
		counts bool
	}{
		"in good standing":    {counts: true},
		"suspect":             {before: func(c *testCore) { c.hearSuspect("w", 1, "a") }},
		"dead":                {before: func(c *testCore) { c.hearDead("w", 1, "a") }},
		"left":                {before: func(c *testCore) { c.hearDead("w", 1, "w") }},
		"dead and reaped":     {before: func(c *testCore) { c.hearDead("w", 1, "a"); c.pass(time.Minute); c.reap(c.now) }},
		"refuted just now":    {before: refutedAgo(short)},
		"refuted a while ago": {before: refutedAgo(long), counts: true},
		"back since just now": {before: backAgo(short)},
		"back for a while":    {before: backAgo(long), counts: true},
		"acquitted just now":  {before: acquittedAgo(short)},
		"acquitted long ago":  {before: acquittedAgo(long), counts: true},
		"never heard of":      {before: func(c *testCore) { forget(&c.table, c.find("w")) }, counts: true},
	} {
		for _, kind := range []string{"suspect", "dead"} {
			t.Run(what+"/"+kind, func(t *testing.T) {
				c := newTestCore(t)
				c.know("x", "a", "b", "w")
				c.pass(time.Hour)
				if run.before != nil {
					run.before(c)
				}
				c.settle()
				accuse := c.hearSuspect
				if kind == "dead" {
					accuse = c.hearDead
				}
				accuse("x", 1, "w")
				if run.counts {
					require.Equal(t, kind+"@1", c.view("x"))
					require.Empty(t, c.packets())
					require.Equal(t, []string{kind + " x@1 by w"}, c.broadcasts())
					return
				}
				require.Equal(t, "alive@1", c.view("x"))
				require.Equal(t, []string{"x: " + kind + " x@1 by w"}, c.packets(), "the accused is told")
				require.Empty(t, c.broadcasts(), "and nobody else")
			})
		}
	}
}

// What is said about the dead and about this node itself is not checked, and neither
// is a departure.
func TestWitnessesAreCheckedForTheLivingOnly(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "y", "a", "w")
	c.pass(time.Hour)
	c.hearSuspect("w", 1, "a")
	c.hearDead("x", 1, "a")
	c.hearDead("x", 7, "w")
	require.Equal(t, "dead@7", c.view("x"))
	c.hearSuspect("x", 8, "w")
	require.Equal(t, "suspect@8", c.view("x"), "it was back in between, whoever says so")
	c.hearSuspect("me", 1, "w")
	require.Equal(t, "alive@2", c.view("me"), "refuted")
	c.hearDead("y", 1, "y")
	require.Equal(t, "left@1", c.view("y"))
}

// A discredited word does not confirm a suspicion either.
func TestWitnessesConfirmInGoodStanding(t *testing.T) {
	for _, good := range []bool{false, true} {
		c := newTestCore(t)
		c.know("x", "a", "b", "w", "v")
		c.pass(time.Hour)
		c.hearSuspect("x", 1, "a")
		if !good {
			c.hearSuspect("w", 1, "a")
		}
		c.hearSuspect("x", 1, "w")
		want := 0
		if good {
			want = 1
		}
		require.Equal(t, want, c.find("x").suspicion().numConfirmations())
	}
}

// Nor does the word of somebody who joined less than the shortest time of a suspicion ago, unless this
// node is as new.
func TestWitnessThatHasJustJoinedIsNoneYet(t *testing.T) {
	for what, run := range map[string]struct {
		older time.Duration // how long this node was there before the witness
		known time.Duration // how long it has known it
		want  string
	}{
		"newcomer":              {time.Hour, 3999 * time.Millisecond, "alive@1"},
		"known for long enough": {time.Hour, 4 * time.Second, "dead@1"},
		"both are new":          {0, 3999 * time.Millisecond, "dead@1"},
	} {
		t.Run(what, func(t *testing.T) {
			c := newTestCore(t)
			c.know("x", "a", "b", "d")
			c.pass(run.older)
			c.know("new")
			c.pass(run.known)
			c.hearDead("x", 1, "new")
			require.Equal(t, run.want, c.view("x"))
			c.hearDead("x", 1, "a")
			require.Equal(t, "dead@1", c.view("x"), "the word of an old member counts")
		})
	}
}

// The accused is told once in a probe interval at most, whoever accuses it of what.
// Each member has its own turn.
func TestAccusedIsToldNowAndThen(t *testing.T) {
	for _, interval := range []time.Duration{time.Second, 0} {
		pause := max(interval, 100*time.Millisecond)
		c := newTestCore(t, func(cfg *Config) { cfg.ProbeInterval = interval })
		c.know("x", "y", "a")
		say := func(name string) {
			c.refuter.forwardAccusation(c.now, c.find(name), (&ping{}).appendTo(nil), false)
		}
		told := func() int { return len(c.targets("ping ")) }
		for range 5 {
			say("x")
		}
		require.Equal(t, 1, told())
		say("y")
		require.Equal(t, 1, told())
		c.now = c.now.add(pause - 1)
		say("x")
		require.Zero(t, told())
		c.now = c.now.add(1)
		say("x")
		require.Equal(t, 1, told())
		say("me")
		require.Zero(t, told(), "not this node itself")
	}
}

// Who holds something against a node that says it is alive, with an incarnation that
// the accusation beats, tells it so. It does not matter who brings the word.
func TestAccusedIsToldWhatIsHeldAgainstIt(t *testing.T) {
	for what, run := range map[string]struct {
		held func(c *testCore)
		says uint32
		want []string
	}{
		"nothing is held":  {nil, 2, nil},
		"suspected":        {func(c *testCore) { c.hearSuspect("x", 2, "a") }, 2, []string{"x: suspect x@2 by me"}},
		"dead":             {func(c *testCore) { c.hearDead("x", 2, "a") }, 2, []string{"x: dead x@2 by me"}},
		"left":             {func(c *testCore) { c.hearDead("x", 2, "x") }, 2, []string{"x: dead x@2 by x"}},
		"after a restart":  {func(c *testCore) { c.hearDead("x", 9, "a") }, 1, []string{"x: dead x@9 by me"}},
		"it has refuted":   {func(c *testCore) { c.hearDead("x", 2, "a") }, 3, nil},
		"dead and reaped":  {func(c *testCore) { c.hearDead("x", 2, "a"); c.pass(31 * time.Second); c.reap(c.now) }, 1, []string{"x: dead x@2 by me"}},
		"a short time ago": {func(c *testCore) { c.hearDead("x", 2, "a"); c.hearAlive("x", 1); c.settle() }, 1, nil},
	} {
		c := newTestCore(t)
		c.know("a", "b")
		c.hearAlive("x", 2)
		c.pass(time.Hour)
		if run.held != nil {
			run.held(c)
		}
		c.settle()
		c.hearAlive("x", run.says)
		require.Equal(t, run.want, c.packets(), what)
	}
}

// Of two alive messages with the same incarnation and different content only the node itself
// knows which is true. It is told when two nodes compare their lists.
func TestNodeIsToldOfAContradictionAboutIt(t *testing.T) {
	for what, run := range map[string]struct {
		says   *alive
		before bool // that was said before
		told   bool
	}{
		"other metadata":          {says: aliveOf("x", 2, withMeta("b")), told: true},
		"other versions":          {says: aliveOf("x", 2, withMeta("a"), withPMax(4)), told: true},
		"the same":                {says: aliveOf("x", 2, withMeta("a"))},
		"an older incarnation":    {says: aliveOf("x", 1, withMeta("b"))},
		"again, a short time ago": {says: aliveOf("x", 2, withMeta("b")), before: true},
	} {
		say := func(c *testCore) {
			s := stateOf("x", run.says.Incarnation, StateAlive)
			s.Meta, s.Vsn = run.says.Meta, run.says.Vsn
			c.merger.merge(c.now, false, "", []pushNodeState{s})
		}
		c := newTestCore(t)
		c.know("a", "b")
		c.hearAlive("x", 2, withMeta("a"))
		c.pass(time.Hour)
		if run.before {
			say(c)
		}
		c.settle()
		say(c)
		var want []string
		if run.told {
			want = []string{"x: " + inWords(t, run.says.appendTo(nil))}
		}
		require.Equal(t, want, c.packets(), what)
		require.Equal(t, "a", string(c.find("x").node.Meta), "what was heard first stays until then")
	}
}

// Of many accused at one address that never answered few are told at a time: they may be made up,
// and the address that of a third party.
func TestFewStrangersOfOneAddressAreTold(t *testing.T) {
	for _, answered := range []bool{false, true} {
		c := newTestCore(t)
		names := nodeNames("n", 500)
		at := func(a *alive) { a.Addr = net.IP{10, 1, 1, 1} }
		for i, name := range names {
			c.hearAlive(name, 1, withPort(uint16(1000+i)), at)
			if answered {
				c.roundTrip(name, c.now)
			}
			c.hearSuspect(name, 1, "a")
		}
		c.settle()
		for range 3 {
			for i, name := range names {
				c.hearAlive(name, 1, withPort(uint16(1000+i)), at)
			}
		}
		want := unverifiedBurst
		if answered {
			want = len(names)
		}
		requireLen(t, c.packets(), want)
	}
}

// The accused refutes with an incarnation above the accusation, and that brings it
// back where it was held to be gone.
func TestAccusedRefutesWhatItIsTold(t *testing.T) {
	holder, accused := newTestCore(t), newTestCore(t, func(cfg *Config) { cfg.Name = "x" })
	accused.introduced("x")
	holder.know("a", "b")
	holder.hearAlive("x", 9)
	holder.hearDead("x", 9, "a")
	holder.settle()
	holder.hearAlive("x", 1)
	require.Equal(t, []string{"x: dead x@9 by me"}, holder.packets())
	accused.hearDead("x", 9, "me")
	require.Equal(t, []string{"alive x@10"}, accused.broadcasts())
	holder.hearAlive("x", 10)
	require.Equal(t, "alive@10", holder.view("x"))
}

// introduced checks that the core is a member of that name.
func (c *testCore) introduced(name string) {
	c.t.Helper()
	require.Equal(c.t, name, c.self.node.Name)
}

// After a restart of everybody at once all incarnations are back at 1. Who holds
// a newer accusation tells the one it concerns, so that it can refute.
func TestAccusedIsTold(t *testing.T) {
	for state, accuse := range map[string]func(c *testCore){
		"suspect x@9 by me": func(c *testCore) { c.hearSuspect("x", 9, "a") },
		"dead x@9 by me":    func(c *testCore) { c.hearDead("x", 9, "a") },
		"dead x@9 by x":     func(c *testCore) { c.hearDead("x", 9, "x") },
	} {
		c := newTestCore(t)
		c.know("x")
		accuse(c)
		c.settle()
		c.hearAlive("x", 1)
		require.Equal(t, []string{"x: " + state}, c.packets())

		c.hearAlive("x", 1)
		require.Empty(t, c.packets(), "once a probe interval")
		c.now = c.now.add(c.cfg.ProbeInterval)
		c.hearAlive("x", 1)
		require.Equal(t, []string{"x: " + state}, c.packets())
		require.Empty(t, c.events())
	}
}

func TestOldNewsAboutTheLivingIsNotTold(t *testing.T) {
	c := newTestCore(t)
	c.hearAlive("x", 9)
	c.settle()
	c.hearAlive("x", 1)
	require.Empty(t, c.packets())
}

// Two nodes of which one restarts, or both, agree in the end, whatever they held
// against each other.
func TestRestartedNodesFindEachOther(t *testing.T) {
	for _, held := range allWords(3) {
		old := newTestCore(t, func(cfg *Config) { cfg.Name = "old" })
		old.know("x")
		old.hear(held)
		old.settle()
		restarted := newTestCore(t, func(cfg *Config) { cfg.Name = "x" })
		swapViews(old, restarted)
		require.Equal(t, StateAlive, old.table.find(borrow("x")).state(), "%v", held)
		require.Equal(t, StateAlive, restarted.table.find(borrow("old")).state(), "%v", held)
		require.Equal(t, restarted.self.incarnation, old.table.find(borrow("x")).incarnation, "%v", held)
	}
}

// swapViews lets two cores sync and hear each other's packets and broadcasts,
// until both have nothing to say.
func swapViews(a, b *testCore) {
	a.merger.merge(a.now, false, "", statesOf(b))
	b.merger.merge(b.now, false, "", statesOf(a))
	for range 10 {
		deliver(a, b)
		deliver(b, a)
	}
}

func deliver(from, to *testCore) {
	msgs := from.queued().GetBroadcasts(0, 1<<20)
	from.queued().Reset()
	for _, p := range from.fx.packets {
		if p.to.name == to.cfg.Name {
			msgs = append(msgs, p.msg)
		}
	}
	from.fx.reset()
	for _, msg := range msgs {
		to.receiveBytes(msg)
	}
}

func statesOf(c *testCore) []pushNodeState {
	var states []pushNodeState
	for _, m := range c.table.order {
		n := m.node
		versions := n.versions()
		states = append(states, pushNodeState{
			Name: borrow(n.Name), Addr: n.Addr, Port: n.Port, Meta: n.Meta, Incarnation: m.incarnation, State: m.state(),
			Vsn: versions[:],
		})
	}
	return states
}

// Names can be invented: an accuser that nobody knows can begin a suspicion, but not shorten it. The accused
// hears of it.
func TestUnknownAccusersDoNotShortenASuspicion(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b")
	c.pass(time.Hour)
	c.hearSuspect("x", 1, "nobody1")
	deadline := c.find("x").suspicion().deadline()
	c.settle()
	for _, name := range []string{"nobody2", "nobody3", "nobody4"} {
		c.hearSuspect("x", 1, name)
	}
	require.Equal(t, deadline, c.find("x").suspicion().deadline())
	require.Equal(t, []string{"x: suspect x@1 by nobody2"}, c.packets())
	require.Empty(t, c.broadcasts())
	c.hearSuspect("x", 1, "a")
	require.Less(t, c.find("x").suspicion().deadline(), deadline)
}

func TestWithoutWantedConfirmationsTheShortestTimeRuns(t *testing.T) {
	for _, k := range []int{0, -1, -2} {
		s := newSuspicion(0, "accuser", k, 4*time.Second, 24*time.Second)
		require.Equal(t, 4*time.Second, s.suspicionTimeout(), "k = %d", k)
		require.False(t, s.confirm(borrow("other")), "k = %d", k)
	}
}

// Whatever the numbers: the first timeout is the longest, the last the shortest,
// each confirmation shortens, and what lies between is whole milliseconds of the
// formula of docs/protocol.md.
func TestTimeoutFollowsTheFormula(t *testing.T) {
	for k := 1; k <= 6; k++ {
		for _, shortest := range []time.Duration{100 * time.Millisecond, 4164 * time.Millisecond, 2 * time.Minute} {
			longest := 6 * shortest
			s := newSuspicion(0, "accuser", k, shortest, longest)
			require.Equal(t, longest, s.suspicionTimeout())
			before := longest + 1
			for c := range k + 1 {
				total := s.suspicionTimeout()
				formula := longest.Seconds() - (longest-shortest).Seconds()*math.Log(float64(c+1))/math.Log(float64(k+1))
				require.InDelta(t, formula, total.Seconds(), 0.0011)
				require.LessOrEqual(t, total, time.Duration(math.Round(formula*1e9)), "rounded down")
				require.Less(t, total, before)
				require.Zero(t, total%time.Millisecond)
				before = total
				s.confirm(borrow(nodeNames("node", k)[min(c, k-1)]))
			}
			require.Equal(t, shortest, s.suspicionTimeout())
		}
	}
}

// Accusers outlive the packet that named them.
func TestAccusersAreKept(t *testing.T) {
	second := []byte("second")
	s := newSuspicion(0, "first", 2, time.Second, time.Minute)
	s.confirm(borrowBytes(second))
	copy(second, "XXXXXX")
	require.Equal(t, []string{"first", "second"}, s.accusers)
}

// suspectOf makes x a suspect by the words of some accusers. This node does not leave the verdict
// to others, as if its own probe had failed as well.
func (c *testCore) suspectOf(name string, accusers ...string) *suspicion {
	c.t.Helper()
	for _, from := range accusers {
		c.hearSuspect(name, 1, from)
	}
	s := c.find(name).suspicion()
	s.grace = 0
	c.suspicions.setTimer(c.now, s)
	c.settle()
	return s
}

// questionTimes are the times at which the last question went to the suspect itself.
func questionTimes(sent []string) []string {
	var times []string
	for _, line := range sent {
		if at, rest, _ := strings.Cut(line, " "); strings.HasPrefix(rest, "x: ping") {
			times = append(times, at)
		}
	}
	return times
}

// One ProbeTimeout before the deadline, the suspect is asked a last time: it gets the accusation with
// the ping, and hears it four times. Relays and a stream are asked as well.
func TestLastQuestionIsAskedInEveryWay(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d")
	c.health.acks.lastPacketAt = c.now.add(time.Second)
	c.suspectOf("x", "a", "b", "d")
	sent := c.live(4*time.Second-1, nil)
	requireLen(t, sent, 7)
	const asked = " x: ping x + suspect x@1 by me"
	require.Equal(t, "3.5s"+asked, sent[0])
	relays := slices.Sorted(slices.Values(sent[1:4]))
	require.Equal(t, []string{
		"3.5s a: indirect ping x nack", "3.5s b: indirect ping x nack", "3.5s d: indirect ping x nack",
	}, relays)
	require.Equal(t, []string{"3.625s" + asked, "3.75s" + asked, "3.875s" + asked}, sent[4:])

	requireLen(t, c.fx.streams, 1)
	stream := c.fx.streams[0]
	require.Equal(t, streamFallbackPing, stream.kind)
	require.Equal(t, "x", stream.node.Name)
	require.Equal(t, c.cfg.ProbeTimeout, stream.timeout)
	require.Equal(t, c.find("x").suspicion().probe.seq, stream.seq)
}

// The final probe uses neither relays nor TCP if the configuration turns them off.
func TestLastQuestionCanBeShort(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.DisableTcpPings, cfg.IndirectChecks = true, 0 })
	c.know("x", "a")
	c.suspectOf("x", "a")
	requireLen(t, c.live(4*time.Second-1, nil), 4)
	require.Empty(t, c.fx.streams)
}

// An answer, in whatever way, ends the suspicion here and only here: no broadcast, no
// event, no new incarnation. The suspect itself has to refute what others say.
func TestLastQuestionAnsweredClearsHereOnly(t *testing.T) {
	for what, answer := range map[string]func(c *testCore, p *pendingProbe){
		"directly or by a relay": func(c *testCore, p *pendingProbe) { c.answer(p) },
		"on the stream":          func(c *testCore, p *pendingProbe) { c.handleFallbackAck(c.now, p.seq) },
	} {
		c := newTestCore(t)
		c.know("x", "a", "b", "d")
		s := c.suspectOf("x", "a", "b", "d")
		c.live(3900*time.Millisecond, nil)
		c.settle()
		p := s.probe
		answer(c, p)
		require.Equal(t, "alive@1", c.view("x"), what)
		require.Empty(t, c.broadcasts(), what)
		require.Empty(t, c.events(), what)
		require.Empty(t, c.pinger.pending, what)
		c.live(time.Minute, nil)
		require.Equal(t, "alive@1", c.view("x"), what)
		answer(c, p)
		require.Equal(t, "alive@1", c.view("x"), what)
	}
}

// EventReasonDelegates are told.
func TestLastQuestionAnsweredIsAChange(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d")
	s := c.suspectOf("x", "a", "b", "d")
	c.live(3900*time.Millisecond, nil)
	c.settle()
	c.answer(s.probe)
	requireLen(t, c.fx.events, 1)
	change := c.fx.events[0]
	require.Equal(t, StateSuspect, change.From)
	require.Equal(t, StateAlive, change.To)
	require.Equal(t, "me", change.By)
	require.Equal(t, uint32(1), change.Incarnation)
	require.Equal(t, 2, change.Confirmations)
	require.Equal(t, 3900*time.Millisecond, change.SuspectFor)
	require.Equal(t, StateAlive, change.Node.State)
}

// An answer to the last question of an earlier suspicion clears nobody.
func TestLastQuestionOfAnotherCaseDoesNotCount(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d")
	first := c.suspectOf("x", "a", "b", "d")
	c.live(3600*time.Millisecond, nil)
	c.hearAlive("x", 2)
	c.hearSuspect("x", 2, "a")
	require.Equal(t, "suspect@2", c.view("x"))
	c.answer(first.probe)
	require.Equal(t, "suspect@2", c.view("x"))
}

// The final probe does not delay the verdict beyond Lifeguard's suspicion timeout.
func TestLastQuestionDoesNotDelayTheVerdict(t *testing.T) {
	died := func(maxMult int, confirmed ...time.Duration) time.Duration {
		c := newTestCore(t, func(cfg *Config) { cfg.SuspicionMaxTimeoutMult = maxMult })
		c.know("x", "a", "b", "d")
		began := c.now
		c.suspectOf("x", c.cfg.Name) // so that its own question confirms nothing
		for i, at := range confirmed {
			c.live(began.add(at).sub(c.now), c.othersThan("x"))
			c.hearSuspect("x", 1, []string{"b", "d"}[i])
		}
		c.live(time.Minute, c.othersThan("x"))
		for _, e := range c.fx.events {
			if e.kind == eventLeave {
				return e.SuspectFor
			}
		}
		return 0
	}
	const ms = time.Millisecond
	for _, confirmed := range [][]time.Duration{
		{}, {0}, {0, 0}, {ms, 2 * ms}, {3 * time.Second, 3499 * ms}, {time.Second}, {3600 * ms}, {5 * time.Second},
	} {
		for _, maxMult := range []int{1, 2, 3, 6} {
			shortest, longest := 4000.0, 4000.0*float64(maxMult)
			want := time.Duration(longest) * ms
			for i, at := range confirmed {
				timeout := longest - (longest-shortest)*math.Log(float64(i+2))/math.Log(3)
				want = min(want, max(at, time.Duration(timeout)*ms))
			}
			later := died(maxMult, confirmed...) - want
			require.GreaterOrEqual(t, later, time.Duration(0), "confirmed at %v, %d times", confirmed, maxMult)
			if at := slices.Max(append(confirmed, 0)); at < want-500*ms {
				require.Zero(t, later, "confirmed at %v, %d times", confirmed, maxMult)
			}
			require.LessOrEqual(t, later, 500*ms, "confirmed at %v, %d times", confirmed, maxMult)
		}
	}
	require.Equal(t, 11381*ms, died(6, 10*time.Second))

	// Only one that ends the suspicion at once costs the time for the answer, if the
	// last question was asked long ago or never.
	late := []time.Duration{15 * time.Second, 15 * time.Second}
	require.Equal(t, 15500*ms, died(6, late...))
}

// A node need not wait for its turn to probe the suspect: silence after its question confirms the suspicion.
func TestSilenceAfterTheQuestionConfirms(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d")
	c.suspectOf("x", "a")
	c.hearSuspect("x", 1, "b")
	c.live(4100*time.Millisecond, c.othersThan("x"))
	require.Equal(t, "dead@1", c.view("x"))
}

// It is asked before the earliest possible deadline, and again before a later one.
func TestLastQuestionMovesWithTheDeadline(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.ReconnectInterval = 0 })
	c.know("x", "a", "b", "d")
	c.suspectOf("x", c.cfg.Name)
	require.Equal(t, []string{
		"3.5s", "3.625s", "3.75s", "3.875s", "23.5s", "23.625s", "23.75s", "23.875s",
	}, questionTimes(c.live(time.Minute, c.othersThan("x"))))
	require.Equal(t, "dead@1", c.view("x"))

	c = newTestCore(t)
	c.know("x", "a", "b", "d")
	c.suspectOf("x", c.cfg.Name)
	c.live(5*time.Second, c.othersThan("x"))
	c.hearSuspect("x", 1, "b") // 11.381 s in all
	require.Equal(t, "5.881s", questionTimes(c.live(time.Minute, c.othersThan("x")))[0])
}

// Suspicions that are no longer than a probe begin with the last question, and wait
// for the answer as long as a probe does.
func TestLastQuestionOfAShortSuspicion(t *testing.T) {
	for _, mult := range []int{0, 1} {
		c := newTestCore(t, func(cfg *Config) {
			cfg.SuspicionMult, cfg.ProbeInterval = mult, 200*time.Millisecond
		})
		c.know("x", "a", "b", "d")
		c.suspectOf("x", "a", "b", "d")
		sent := c.live(199*time.Millisecond, c.othersThan("x"))
		require.Equal(t, "0s", questionTimes(sent)[0], "mult %d", mult)
		require.Equal(t, "suspect@1", c.view("x"), "mult %d", mult)
		c.live(2*time.Second, c.othersThan("x"))
		require.Equal(t, "dead@1", c.view("x"), "mult %d", mult)
	}
}

// A member that answered is not suspected again with the same incarnation for as
// long as a suspicion takes at least: what others say is older than its answer. It
// can be with a newer one, and declared dead by others.
func TestLastQuestionAnsweredLastsForAWhile(t *testing.T) {
	for what, run := range map[string]struct {
		after time.Duration
		hear  func(c *testCore)
		want  string
	}{
		"the same accusation": {3999 * time.Millisecond, func(c *testCore) { c.hearSuspect("x", 1, "b") }, "alive@1"},
		"a probe of its own":  {3999 * time.Millisecond, func(c *testCore) { c.suspicions.accuse(c.now, c.find("x"), 1) }, "alive@1"},
		"by a full exchange": {3999 * time.Millisecond, func(c *testCore) {
			c.merger.merge(c.now, false, "", []pushNodeState{{Name: borrow("x"), Incarnation: 1, State: StateDead}})
		}, "alive@1"},
		"after that time":        {4 * time.Second, func(c *testCore) { c.hearSuspect("x", 1, "b") }, "suspect@1"},
		"with a new incarnation": {0, func(c *testCore) { c.hearSuspect("x", 2, "b") }, "suspect@2"},
		"a death":                {0, func(c *testCore) { c.hearDead("x", 1, "b") }, "dead@1"},
		"a refutation":           {0, func(c *testCore) { c.hearAlive("x", 2) }, "alive@2"},
	} {
		c := newTestCore(t)
		c.know("x", "a", "b", "d")
		s := c.suspectOf("x", "a", "b", "d")
		c.live(3600*time.Millisecond, nil)
		c.answer(s.probe)
		c.live(run.after, nil)
		run.hear(c)
		require.Equal(t, run.want, c.view("x"), what)
	}
}

// An answer in the running probe round does not clear a suspect: it heard the
// accusation with the ping (buddy system) and refutes it for everybody.
func TestLastQuestionIsNotAnOrdinaryPing(t *testing.T) {
	c := newTestCore(t)
	c.know("x", "a", "b", "d")
	c.suspectOf("x", "a")
	c.answer(c.probe("x"))
	require.Equal(t, "suspect@1", c.view("x"))
}

// Many suspects are asked side by side, and each answers for itself.
func TestLastQuestionsOfManySuspects(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 20)
	c.know(names...)
	c.know("a", "b", "d")
	for i, name := range names {
		for _, from := range []string{"a", "b", "d"} {
			c.hearSuspect(name, 1, from)
		}
		c.pass(time.Duration(i) * time.Millisecond)
	}
	c.live(30*time.Second, c.othersThan(names[:10]...))
	for i, name := range names {
		want := "alive@1"
		if i < 10 {
			want = "dead@1"
		}
		require.Equal(t, want, c.view(name), fmt.Sprint(i))
	}
	require.Empty(t, c.pinger.pending)
}

// A node that is slow itself has a small allowance for questions. It still asks each suspect in the end.
func TestSlowNodeJudgesManySuspects(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 100)
	c.know(names...)
	lost := names[:30]
	for _, name := range lost {
		for _, from := range names[97:] {
			c.hearSuspect(name, 1, from)
		}
	}
	for range 1200 {
		c.health.score = 7
		c.live(100*time.Millisecond, c.othersThan(lost...))
	}
	for _, name := range lost {
		require.NotEqual(t, "suspect@1", c.view(name))
	}
}

// largeDetectorCore knows a hundred members besides x, which somebody suspects.
func largeDetectorCore(t *testing.T, seconds time.Duration, changes ...func(*Config)) (*testCore, []string) {
	c := newTestCore(t, changes...)
	c.know("x")
	for i := range 100 {
		c.know(fmt.Sprint("n", i))
	}
	c.rng.Uint64() // draws this node as no witness
	for _, from := range []string{"n1", "n2", "n3"} {
		c.hearSuspect("x", 1, from)
	}
	c.settle()
	return c, c.live(seconds*time.Second, c.othersThan("x"))
}

// A member that only heard of a suspicion leaves the verdict to others. If none
// comes, it asks the suspect and comes to its own.
func TestHearersAwaitTheVerdictOfOthers(t *testing.T) {
	c, sent := largeDetectorCore(t, 8)
	require.Empty(t, questionTimes(sent), "until the deadline, 8.03 s")
	require.NotEmpty(t, questionTimes(c.live(4*time.Second, c.othersThan("x"))))
	require.Equal(t, "dead@1", c.view("x"))
}

// A member whose own probe was not answered asks the suspect in time, also if it heard of the
// suspicion before.
func TestAccusersDoNotWaitForOthers(t *testing.T) {
	c, _ := largeDetectorCore(t, 3)
	c.suspicions.accuse(c.now, c.find("x"), 1)
	require.NotEmpty(t, questionTimes(c.live(5*time.Second, c.othersThan("x"))))
}

// If no verdict comes, a suspect in a large cluster hears from few members at a time. The suspicions of all
// members here are draws of when one member would ask.
func TestHearersOfALargeClusterAskInTurn(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 4000)
	c.know(names...)
	inSecond := map[instant]int{}
	for _, name := range names {
		c.hearSuspect(name, 1, "n1")
		if s := c.find(name).suspicion(); s != nil {
			inSecond[c.suspicions.nextProbeAt(s)/instant(time.Second)]++
		}
	}
	for second, asked := range inSecond {
		require.Less(t, asked, 600, second)
	}
	require.Greater(t, len(inSecond), 5)
}
