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
func TestAccusationNeedsTrustedAccuser(t *testing.T) {
	const long, short = 4 * time.Second, 4*time.Second - 1
	refutedAgo := func(ago time.Duration) func(c *testCore) {
		return func(c *testCore) {
			c.receiveSuspect("w", 1, "a")
			c.receiveAlive("w", 2)
			c.advance(ago)
		}
	}
	returnedAgo := func(ago time.Duration) func(c *testCore) {
		return func(c *testCore) {
			c.receiveDead("w", 1, "a")
			c.receiveAlive("w", 2)
			c.advance(ago)
		}
	}
	clearedAgo := func(ago time.Duration) func(c *testCore) {
		return func(c *testCore) {
			c.receiveSuspect("w", 1, "a")
			c.suspicions.clear(c.now, c.find("w"))
			c.advance(ago)
		}
	}
	for desc, tc := range map[string]struct {
		before  func(c *testCore)
		trusted bool
	}{
		"in good standing":    {trusted: true},
		"suspect":             {before: func(c *testCore) { c.receiveSuspect("w", 1, "a") }},
		"dead":                {before: func(c *testCore) { c.receiveDead("w", 1, "a") }},
		"left":                {before: func(c *testCore) { c.receiveDead("w", 1, "w") }},
		"dead and reaped":     {before: func(c *testCore) { c.receiveDead("w", 1, "a"); c.advance(time.Minute); c.reap(c.now) }},
		"refuted just now":    {before: refutedAgo(short)},
		"refuted a while ago": {before: refutedAgo(long), trusted: true},
		"back since just now": {before: returnedAgo(short)},
		"back for a while":    {before: returnedAgo(long), trusted: true},
		"acquitted just now":  {before: clearedAgo(short)},
		"acquitted long ago":  {before: clearedAgo(long), trusted: true},
		"never heard of":      {before: func(c *testCore) { removeRecord(&c.table, c.find("w")) }, trusted: true},
	} {
		for _, kind := range []string{"suspect", "dead"} {
			t.Run(desc+"/"+kind, func(t *testing.T) {
				c := newTestCore(t)
				c.addMembers("x", "a", "b", "w")
				c.advance(time.Hour)
				if tc.before != nil {
					tc.before(c)
				}
				c.discardOutput()
				accuse := c.receiveSuspect
				if kind == "dead" {
					accuse = c.receiveDead
				}
				accuse("x", 1, "w")
				if tc.trusted {
					require.Equal(t, kind+"@1", c.view("x"))
					require.Empty(t, c.takePackets())
					require.Equal(t, []string{kind + " x@1 by w"}, c.takeBroadcasts())
					return
				}
				require.Equal(t, "alive@1", c.view("x"))
				require.Equal(t, []string{"x: " + kind + " x@1 by w"}, c.takePackets(), "the accused is told")
				require.Empty(t, c.takeBroadcasts(), "and nobody else")
			})
		}
	}
}

// What is said about the dead and about this node itself is not checked, and neither
// is a departure.
func TestAccusationTrustAppliesOnlyToLivePeers(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "y", "a", "w")
	c.advance(time.Hour)
	c.receiveSuspect("w", 1, "a")
	c.receiveDead("x", 1, "a")
	c.receiveDead("x", 7, "w")
	require.Equal(t, "dead@7", c.view("x"))
	c.receiveSuspect("x", 8, "w")
	require.Equal(t, "suspect@8", c.view("x"), "it was back in between, whoever says so")
	c.receiveSuspect("me", 1, "w")
	require.Equal(t, "alive@2", c.view("me"), "refuted")
	c.receiveDead("y", 1, "y")
	require.Equal(t, "left@1", c.view("y"))
}

// A discredited word does not confirm a suspicion either.
func TestSuspicionConfirmationNeedsTrustedAccuser(t *testing.T) {
	for _, trusted := range []bool{false, true} {
		c := newTestCore(t)
		c.addMembers("x", "a", "b", "w", "v")
		c.advance(time.Hour)
		c.receiveSuspect("x", 1, "a")
		if !trusted {
			c.receiveSuspect("w", 1, "a")
		}
		c.receiveSuspect("x", 1, "w")
		want := 0
		if trusted {
			want = 1
		}
		require.Equal(t, want, c.find("x").suspicion().numConfirmations())
	}
}

// Nor does the word of somebody who joined less than the shortest time of a suspicion ago, unless this
// node is as new.
func TestAccusationByNewMemberIsNotTrusted(t *testing.T) {
	for desc, tc := range map[string]struct {
		nodeAge    time.Duration // how long this node was there before the witness
		accuserAge time.Duration // how long it has known it
		want       string
	}{
		"newcomer":              {time.Hour, 3999 * time.Millisecond, "alive@1"},
		"known for long enough": {time.Hour, 4 * time.Second, "dead@1"},
		"both are new":          {0, 3999 * time.Millisecond, "dead@1"},
	} {
		t.Run(desc, func(t *testing.T) {
			c := newTestCore(t)
			c.addMembers("x", "a", "b", "d")
			c.advance(tc.nodeAge)
			c.addMembers("new")
			c.advance(tc.accuserAge)
			c.receiveDead("x", 1, "new")
			require.Equal(t, tc.want, c.view("x"))
			c.receiveDead("x", 1, "a")
			require.Equal(t, "dead@1", c.view("x"), "the word of an old member counts")
		})
	}
}

// The accused is told once in a probe interval at most, whoever accuses it of what.
// Each member has its own turn.
func TestAccusationForwardingIsLimitedPerMember(t *testing.T) {
	for _, interval := range []time.Duration{time.Second, 0} {
		forwardInterval := max(interval, 100*time.Millisecond)
		c := newTestCore(t, func(cfg *Config) { cfg.ProbeInterval = interval })
		c.addMembers("x", "y", "a")
		forward := func(name string) {
			c.refuter.forwardAccusation(c.now, c.find(name), (&ping{}).appendTo(nil), false)
		}
		numForwarded := func() int { return len(c.takeTargets("ping ")) }
		for range 5 {
			forward("x")
		}
		require.Equal(t, 1, numForwarded())
		forward("y")
		require.Equal(t, 1, numForwarded())
		c.now = c.now.add(forwardInterval - 1)
		forward("x")
		require.Zero(t, numForwarded())
		c.now = c.now.add(1)
		forward("x")
		require.Equal(t, 1, numForwarded())
		forward("me")
		require.Zero(t, numForwarded(), "not this node itself")
	}
}

// Who holds something against a node that says it is alive, with an incarnation that
// the accusation beats, tells it so. It does not matter who brings the word.
func TestRefutationIsPromptedByStaleAlive(t *testing.T) {
	for desc, tc := range map[string]struct {
		before      func(c *testCore)
		incarnation uint32
		want        []string
	}{
		"nothing is held":  {nil, 2, nil},
		"suspected":        {func(c *testCore) { c.receiveSuspect("x", 2, "a") }, 2, []string{"x: suspect x@2 by me"}},
		"dead":             {func(c *testCore) { c.receiveDead("x", 2, "a") }, 2, []string{"x: dead x@2 by me"}},
		"left":             {func(c *testCore) { c.receiveDead("x", 2, "x") }, 2, []string{"x: dead x@2 by x"}},
		"after a restart":  {func(c *testCore) { c.receiveDead("x", 9, "a") }, 1, []string{"x: dead x@9 by me"}},
		"it has refuted":   {func(c *testCore) { c.receiveDead("x", 2, "a") }, 3, nil},
		"dead and reaped":  {func(c *testCore) { c.receiveDead("x", 2, "a"); c.advance(31 * time.Second); c.reap(c.now) }, 1, []string{"x: dead x@2 by me"}},
		"a short time ago": {func(c *testCore) { c.receiveDead("x", 2, "a"); c.receiveAlive("x", 1); c.discardOutput() }, 1, nil},
	} {
		c := newTestCore(t)
		c.addMembers("a", "b")
		c.receiveAlive("x", 2)
		c.advance(time.Hour)
		if tc.before != nil {
			tc.before(c)
		}
		c.discardOutput()
		c.receiveAlive("x", tc.incarnation)
		require.Equal(t, tc.want, c.takePackets(), desc)
	}
}

// Of two alive messages with the same incarnation and different content only the node itself
// knows which is true. It is told when two nodes compare their lists.
func TestMergeForwardsContradictionToSubject(t *testing.T) {
	for desc, tc := range map[string]struct {
		entry     *alive
		repeated  bool // that was said before
		forwarded bool
	}{
		"other metadata":          {entry: aliveOf("x", 2, withMeta("b")), forwarded: true},
		"other versions":          {entry: aliveOf("x", 2, withMeta("a"), withPMax(4)), forwarded: true},
		"the same":                {entry: aliveOf("x", 2, withMeta("a"))},
		"an older incarnation":    {entry: aliveOf("x", 1, withMeta("b"))},
		"again, a short time ago": {entry: aliveOf("x", 2, withMeta("b")), repeated: true},
	} {
		mergeEntry := func(c *testCore) {
			s := stateOf("x", tc.entry.Incarnation, StateAlive)
			s.Meta, s.Vsn = tc.entry.Meta, tc.entry.Vsn
			c.merger.merge(c.now, false, "", []pushNodeState{s})
		}
		c := newTestCore(t)
		c.addMembers("a", "b")
		c.receiveAlive("x", 2, withMeta("a"))
		c.advance(time.Hour)
		if tc.repeated {
			mergeEntry(c)
		}
		c.discardOutput()
		mergeEntry(c)
		var want []string
		if tc.forwarded {
			want = []string{"x: " + describeMessage(t, tc.entry.appendTo(nil))}
		}
		require.Equal(t, want, c.takePackets(), desc)
		require.Equal(t, "a", string(c.find("x").node.Meta), "what was heard first stays until then")
	}
}

// Of many accused at one address that never answered few are told at a time: they may be made up,
// and the address that of a third party.
func TestAccusationsToUnverifiedMembersAreRateLimited(t *testing.T) {
	for _, verified := range []bool{false, true} {
		c := newTestCore(t)
		names := nodeNames("n", 500)
		at := func(a *alive) { a.Addr = net.IP{10, 1, 1, 1} }
		for i, name := range names {
			c.receiveAlive(name, 1, withPort(uint16(1000+i)), at)
			if verified {
				c.recordRoundTrip(name, c.now)
			}
			c.receiveSuspect(name, 1, "a")
		}
		c.discardOutput()
		for range 3 {
			for i, name := range names {
				c.receiveAlive(name, 1, withPort(uint16(1000+i)), at)
			}
		}
		want := unverifiedBurst
		if verified {
			want = len(names)
		}
		requireLen(t, c.takePackets(), want)
	}
}

// The accused refutes with an incarnation above the accusation, and that brings it
// back where it was held to be gone.
func TestRefutationOfForwardedAccusationRevivesNode(t *testing.T) {
	peer, accused := newTestCore(t), newTestCore(t, func(cfg *Config) { cfg.Name = "x" })
	accused.requireOwnName("x")
	peer.addMembers("a", "b")
	peer.receiveAlive("x", 9)
	peer.receiveDead("x", 9, "a")
	peer.discardOutput()
	peer.receiveAlive("x", 1)
	require.Equal(t, []string{"x: dead x@9 by me"}, peer.takePackets())
	accused.receiveDead("x", 9, "me")
	require.Equal(t, []string{"alive x@10"}, accused.takeBroadcasts())
	peer.receiveAlive("x", 10)
	require.Equal(t, "alive@10", peer.view("x"))
}

// requireOwnName checks that the core is a member of that name.
func (c *testCore) requireOwnName(name string) {
	c.t.Helper()
	require.Equal(c.t, name, c.self.node.Name)
}

// After a restart of everybody at once all incarnations are back at 1. Who holds
// a newer accusation tells the one it concerns, so that it can refute.
func TestRefutationIsPromptedAfterRestart(t *testing.T) {
	for state, accuse := range map[string]func(c *testCore){
		"suspect x@9 by me": func(c *testCore) { c.receiveSuspect("x", 9, "a") },
		"dead x@9 by me":    func(c *testCore) { c.receiveDead("x", 9, "a") },
		"dead x@9 by x":     func(c *testCore) { c.receiveDead("x", 9, "x") },
	} {
		c := newTestCore(t)
		c.addMembers("x")
		accuse(c)
		c.discardOutput()
		c.receiveAlive("x", 1)
		require.Equal(t, []string{"x: " + state}, c.takePackets())

		c.receiveAlive("x", 1)
		require.Empty(t, c.takePackets(), "once a probe interval")
		c.now = c.now.add(c.cfg.ProbeInterval)
		c.receiveAlive("x", 1)
		require.Equal(t, []string{"x: " + state}, c.takePackets())
		require.Empty(t, c.takeEvents())
	}
}

func TestRefutationIsNotPromptedForAliveMember(t *testing.T) {
	c := newTestCore(t)
	c.receiveAlive("x", 9)
	c.discardOutput()
	c.receiveAlive("x", 1)
	require.Empty(t, c.takePackets())
}

// Two nodes of which one restarts, or both, agree in the end, whatever they held
// against each other.
func TestRefutationAfterRestartConverges(t *testing.T) {
	for _, recorded := range allStateUpdates(3) {
		old := newTestCore(t, func(cfg *Config) { cfg.Name = "old" })
		old.addMembers("x")
		old.receiveUpdate(recorded)
		old.discardOutput()
		restarted := newTestCore(t, func(cfg *Config) { cfg.Name = "x" })
		syncCores(old, restarted)
		require.Equal(t, StateAlive, old.table.find(borrow("x")).state(), "%v", recorded)
		require.Equal(t, StateAlive, restarted.table.find(borrow("old")).state(), "%v", recorded)
		require.Equal(t, restarted.self.incarnation, old.table.find(borrow("x")).incarnation, "%v", recorded)
	}
}

// syncCores lets two cores sync and hear each other's packets and broadcasts,
// until both have nothing to say.
func syncCores(a, b *testCore) {
	a.merger.merge(a.now, false, "", pushStatesOf(b))
	b.merger.merge(b.now, false, "", pushStatesOf(a))
	for range 10 {
		deliverPending(a, b)
		deliverPending(b, a)
	}
}

func deliverPending(from, to *testCore) {
	msgs := from.updateQueue().GetBroadcasts(0, 1<<20)
	from.updateQueue().Reset()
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

func pushStatesOf(c *testCore) []pushNodeState {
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
func TestSuspicionIsNotShortenedByUnknownAccusers(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b")
	c.advance(time.Hour)
	c.receiveSuspect("x", 1, "nobody1")
	deadline := c.find("x").suspicion().deadline()
	c.discardOutput()
	for _, name := range []string{"nobody2", "nobody3", "nobody4"} {
		c.receiveSuspect("x", 1, name)
	}
	require.Equal(t, deadline, c.find("x").suspicion().deadline())
	require.Equal(t, []string{"x: suspect x@1 by nobody2"}, c.takePackets())
	require.Empty(t, c.takeBroadcasts())
	c.receiveSuspect("x", 1, "a")
	require.Less(t, c.find("x").suspicion().deadline(), deadline)
}

func TestSuspicionTimeoutIsMinimalIfNoneExpected(t *testing.T) {
	for _, k := range []int{0, -1, -2} {
		s := newSuspicion(0, "accuser", k, 4*time.Second, 24*time.Second)
		require.Equal(t, 4*time.Second, s.suspicionTimeout(), "k = %d", k)
		require.False(t, s.confirm(borrow("other")), "k = %d", k)
	}
}

// Whatever the numbers: the first timeout is the longest, the last the shortest,
// each confirmation shortens, and what lies between is whole milliseconds of the
// formula of docs/protocol.md.
func TestSuspicionTimeoutFollowsFormula(t *testing.T) {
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
func TestSuspicionCopiesAccuserNames(t *testing.T) {
	second := []byte("second")
	s := newSuspicion(0, "first", 2, time.Second, time.Minute)
	s.confirm(borrowBytes(second))
	copy(second, "XXXXXX")
	require.Equal(t, []string{"first", "second"}, s.accusers)
}

// openSuspicion makes x a suspect by the words of some accusers. This node does not leave the verdict
// to others, as if its own probe had failed as well.
func (c *testCore) openSuspicion(name string, accusers ...string) *suspicion {
	c.t.Helper()
	for _, from := range accusers {
		c.receiveSuspect(name, 1, from)
	}
	s := c.find(name).suspicion()
	s.grace = 0
	c.suspicions.setTimer(c.now, s)
	c.discardOutput()
	return s
}

// finalProbeTimes are the times at which the last question went to the suspect itself.
func finalProbeTimes(sent []string) []string {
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
func TestFinalProbeUsesPingsRelaysAndTCP(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.health.acks.lastPacketAt = c.now.add(time.Second)
	c.openSuspicion("x", "a", "b", "d")
	sent := c.advanceAndSend(4*time.Second-1, nil)
	requireLen(t, sent, 7)
	const buddyPing = " x: ping x + suspect x@1 by me"
	require.Equal(t, "3.5s"+buddyPing, sent[0])
	relays := slices.Sorted(slices.Values(sent[1:4]))
	require.Equal(t, []string{
		"3.5s a: indirect ping x nack", "3.5s b: indirect ping x nack", "3.5s d: indirect ping x nack",
	}, relays)
	require.Equal(t, []string{"3.625s" + buddyPing, "3.75s" + buddyPing, "3.875s" + buddyPing}, sent[4:])

	requireLen(t, c.fx.streams, 1)
	stream := c.fx.streams[0]
	require.Equal(t, streamFallbackPing, stream.kind)
	require.Equal(t, "x", stream.node.Name)
	require.Equal(t, c.cfg.ProbeTimeout, stream.timeout)
	require.Equal(t, c.find("x").suspicion().probe.seq, stream.seq)
}

// The final probe uses neither relays nor TCP if the configuration turns them off.
func TestFinalProbeHonorsDisabledRelaysAndTCP(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.DisableTcpPings, cfg.IndirectChecks = true, 0 })
	c.addMembers("x", "a")
	c.openSuspicion("x", "a")
	requireLen(t, c.advanceAndSend(4*time.Second-1, nil), 4)
	require.Empty(t, c.fx.streams)
}

// An answer, in whatever way, ends the suspicion here and only here: no broadcast, no
// event, no new incarnation. The suspect itself has to refute what others say.
func TestFinalProbeAckClearsSuspicionLocally(t *testing.T) {
	for desc, respond := range map[string]func(c *testCore, p *pendingProbe){
		"directly or by a relay": func(c *testCore, p *pendingProbe) { c.receiveAck(p) },
		"on the stream":          func(c *testCore, p *pendingProbe) { c.handleFallbackAck(c.now, p.seq) },
	} {
		c := newTestCore(t)
		c.addMembers("x", "a", "b", "d")
		s := c.openSuspicion("x", "a", "b", "d")
		c.advanceAndSend(3900*time.Millisecond, nil)
		c.discardOutput()
		p := s.probe
		respond(c, p)
		require.Equal(t, "alive@1", c.view("x"), desc)
		require.Empty(t, c.takeBroadcasts(), desc)
		require.Empty(t, c.takeEvents(), desc)
		require.Empty(t, c.pinger.pending, desc)
		c.advanceAndSend(time.Minute, nil)
		require.Equal(t, "alive@1", c.view("x"), desc)
		respond(c, p)
		require.Equal(t, "alive@1", c.view("x"), desc)
	}
}

// EventReasonDelegates are told.
func TestFinalProbeAckEmitsChange(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	s := c.openSuspicion("x", "a", "b", "d")
	c.advanceAndSend(3900*time.Millisecond, nil)
	c.discardOutput()
	c.receiveAck(s.probe)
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
func TestFinalProbeAckOfEarlierSuspicionIsIgnored(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	first := c.openSuspicion("x", "a", "b", "d")
	c.advanceAndSend(3600*time.Millisecond, nil)
	c.receiveAlive("x", 2)
	c.receiveSuspect("x", 2, "a")
	require.Equal(t, "suspect@2", c.view("x"))
	c.receiveAck(first.probe)
	require.Equal(t, "suspect@2", c.view("x"))
}

// The final probe does not delay the verdict beyond Lifeguard's suspicion timeout.
func TestFinalProbeDoesNotExtendSuspicion(t *testing.T) {
	timeToDeath := func(maxMult int, confirmed ...time.Duration) time.Duration {
		c := newTestCore(t, func(cfg *Config) { cfg.SuspicionMaxTimeoutMult = maxMult })
		c.addMembers("x", "a", "b", "d")
		began := c.now
		c.openSuspicion("x", c.cfg.Name) // so that its own question confirms nothing
		for i, at := range confirmed {
			c.advanceAndSend(began.add(at).sub(c.now), c.respondExcept("x"))
			c.receiveSuspect("x", 1, []string{"b", "d"}[i])
		}
		c.advanceAndSend(time.Minute, c.respondExcept("x"))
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
			later := timeToDeath(maxMult, confirmed...) - want
			require.GreaterOrEqual(t, later, time.Duration(0), "confirmed at %v, %d times", confirmed, maxMult)
			if at := slices.Max(append(confirmed, 0)); at < want-500*ms {
				require.Zero(t, later, "confirmed at %v, %d times", confirmed, maxMult)
			}
			require.LessOrEqual(t, later, 500*ms, "confirmed at %v, %d times", confirmed, maxMult)
		}
	}
	require.Equal(t, 11381*ms, timeToDeath(6, 10*time.Second))

	// Only one that ends the suspicion at once costs the time for the answer, if the
	// last question was asked long ago or never.
	late := []time.Duration{15 * time.Second, 15 * time.Second}
	require.Equal(t, 15500*ms, timeToDeath(6, late...))
}

// A node need not wait for its turn to probe the suspect: silence after its question confirms the suspicion.
func TestFinalProbeFailureConfirmsSuspicion(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.openSuspicion("x", "a")
	c.receiveSuspect("x", 1, "b")
	c.advanceAndSend(4100*time.Millisecond, c.respondExcept("x"))
	require.Equal(t, "dead@1", c.view("x"))
}

// It is asked before the earliest possible deadline, and again before a later one.
func TestFinalProbeTracksSuspicionDeadline(t *testing.T) {
	c := newTestCore(t, func(cfg *Config) { cfg.ReconnectInterval = 0 })
	c.addMembers("x", "a", "b", "d")
	c.openSuspicion("x", c.cfg.Name)
	require.Equal(t, []string{
		"3.5s", "3.625s", "3.75s", "3.875s", "23.5s", "23.625s", "23.75s", "23.875s",
	}, finalProbeTimes(c.advanceAndSend(time.Minute, c.respondExcept("x"))))
	require.Equal(t, "dead@1", c.view("x"))

	c = newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.openSuspicion("x", c.cfg.Name)
	c.advanceAndSend(5*time.Second, c.respondExcept("x"))
	c.receiveSuspect("x", 1, "b") // 11.381 s in all
	require.Equal(t, "5.881s", finalProbeTimes(c.advanceAndSend(time.Minute, c.respondExcept("x")))[0])
}

// Suspicions that are no longer than a probe begin with the last question, and wait
// for the answer as long as a probe does.
func TestFinalProbeStartsImmediatelyInShortSuspicion(t *testing.T) {
	for _, mult := range []int{0, 1} {
		c := newTestCore(t, func(cfg *Config) {
			cfg.SuspicionMult, cfg.ProbeInterval = mult, 200*time.Millisecond
		})
		c.addMembers("x", "a", "b", "d")
		c.openSuspicion("x", "a", "b", "d")
		sent := c.advanceAndSend(199*time.Millisecond, c.respondExcept("x"))
		require.Equal(t, "0s", finalProbeTimes(sent)[0], "mult %d", mult)
		require.Equal(t, "suspect@1", c.view("x"), "mult %d", mult)
		c.advanceAndSend(2*time.Second, c.respondExcept("x"))
		require.Equal(t, "dead@1", c.view("x"), "mult %d", mult)
	}
}

// A member that answered is not suspected again with the same incarnation for as
// long as a suspicion takes at least: what others say is older than its answer. It
// can be with a newer one, and declared dead by others.
func TestFinalProbeAckSuppressesAccusations(t *testing.T) {
	for desc, tc := range map[string]struct {
		after   time.Duration
		receive func(c *testCore)
		want    string
	}{
		"the same accusation": {3999 * time.Millisecond, func(c *testCore) { c.receiveSuspect("x", 1, "b") }, "alive@1"},
		"a probe of its own":  {3999 * time.Millisecond, func(c *testCore) { c.suspicions.accuse(c.now, c.find("x"), 1) }, "alive@1"},
		"by a full exchange": {3999 * time.Millisecond, func(c *testCore) {
			c.merger.merge(c.now, false, "", []pushNodeState{{Name: borrow("x"), Incarnation: 1, State: StateDead}})
		}, "alive@1"},
		"after that time":        {4 * time.Second, func(c *testCore) { c.receiveSuspect("x", 1, "b") }, "suspect@1"},
		"with a new incarnation": {0, func(c *testCore) { c.receiveSuspect("x", 2, "b") }, "suspect@2"},
		"a death":                {0, func(c *testCore) { c.receiveDead("x", 1, "b") }, "dead@1"},
		"a refutation":           {0, func(c *testCore) { c.receiveAlive("x", 2) }, "alive@2"},
	} {
		c := newTestCore(t)
		c.addMembers("x", "a", "b", "d")
		s := c.openSuspicion("x", "a", "b", "d")
		c.advanceAndSend(3600*time.Millisecond, nil)
		c.receiveAck(s.probe)
		c.advanceAndSend(tc.after, nil)
		tc.receive(c)
		require.Equal(t, tc.want, c.view("x"), desc)
	}
}

// An answer in the running probe round does not clear a suspect: it heard the
// accusation with the ping (buddy system) and refutes it for everybody.
func TestSuspicionIsNotClearedByPeriodicProbe(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "a", "b", "d")
	c.openSuspicion("x", "a")
	c.receiveAck(c.startProbeOf("x"))
	require.Equal(t, "suspect@1", c.view("x"))
}

// Many suspects are asked side by side, and each answers for itself.
func TestFinalProbesRunConcurrently(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 20)
	c.addMembers(names...)
	c.addMembers("a", "b", "d")
	for i, name := range names {
		for _, from := range []string{"a", "b", "d"} {
			c.receiveSuspect(name, 1, from)
		}
		c.advance(time.Duration(i) * time.Millisecond)
	}
	c.advanceAndSend(30*time.Second, c.respondExcept(names[:10]...))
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
func TestFinalProbesCompleteOnOverloadedNode(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 100)
	c.addMembers(names...)
	lost := names[:30]
	for _, name := range lost {
		for _, from := range names[97:] {
			c.receiveSuspect(name, 1, from)
		}
	}
	for range 1200 {
		c.health.score = 7
		c.advanceAndSend(100*time.Millisecond, c.respondExcept(lost...))
	}
	for _, name := range lost {
		require.NotEqual(t, "suspect@1", c.view(name))
	}
}

// largeCoreWithSuspect knows a hundred members besides x, which somebody suspects.
func largeCoreWithSuspect(t *testing.T, seconds time.Duration, changes ...func(*Config)) (*testCore, []string) {
	c := newTestCore(t, changes...)
	c.addMembers("x")
	for i := range 100 {
		c.addMembers(fmt.Sprint("n", i))
	}
	c.rng.Uint64() // draws this node as no witness
	for _, from := range []string{"n1", "n2", "n3"} {
		c.receiveSuspect("x", 1, from)
	}
	c.discardOutput()
	return c, c.advanceAndSend(seconds*time.Second, c.respondExcept("x"))
}

// A member that only heard of a suspicion leaves the verdict to others. If none
// comes, it asks the suspect and comes to its own.
func TestSuspicionFromGossipHasGracePeriod(t *testing.T) {
	c, sent := largeCoreWithSuspect(t, 8)
	require.Empty(t, finalProbeTimes(sent), "until the deadline, 8.03 s")
	require.NotEmpty(t, finalProbeTimes(c.advanceAndSend(4*time.Second, c.respondExcept("x"))))
	require.Equal(t, "dead@1", c.view("x"))
}

// A member whose own probe was not answered asks the suspect in time, also if it heard of the
// suspicion before.
func TestSuspicionGracePeriodEndsOnOwnProbeFailure(t *testing.T) {
	c, _ := largeCoreWithSuspect(t, 3)
	c.suspicions.accuse(c.now, c.find("x"), 1)
	require.NotEmpty(t, finalProbeTimes(c.advanceAndSend(5*time.Second, c.respondExcept("x"))))
}

// If no verdict comes, a suspect in a large cluster hears from few members at a time. The suspicions of all
// members here are draws of when one member would ask.
func TestFinalProbesAreSpreadOutInLargeCluster(t *testing.T) {
	c := newTestCore(t)
	names := nodeNames("n", 4000)
	c.addMembers(names...)
	probesBySecond := map[instant]int{}
	for _, name := range names {
		c.receiveSuspect(name, 1, "n1")
		if s := c.find(name).suspicion(); s != nil {
			probesBySecond[c.suspicions.nextProbeAt(s)/instant(time.Second)]++
		}
	}
	for second, numProbes := range probesBySecond {
		require.Less(t, numProbes, 600, second)
	}
	require.Greater(t, len(probesBySecond), 5)
}
