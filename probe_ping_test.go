package memberlist

// This file tests pending pings: their sequence numbers, and how acks and nacks are matched to
// them.

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Sequence numbers.

// A sequence number cannot be guessed from earlier ones (W9). It is never 0, and never the number
// of a pending ping.
func TestPingSequenceNumbersAreRandom(t *testing.T) {
	c := newTestCore(t)
	small := 0
	for range 2000 {
		before := len(c.pinger.pending)
		p := registerPing(c.core)
		require.NotZero(t, p.seq)
		requireLen(t, c.pinger.pending, before+1)
		if p.seq < 1<<31 {
			small++
		}
	}
	require.InDelta(t, 1000, small, 150, "the numbers are spread over all 32 bits")
}

// registerPing registers a new pending ping with c and returns it.
func registerPing(c *core) *pendingPing {
	p := new(relayedPing)
	c.pinger.register(0, &p.pendingPing, p)
	return &p.pendingPing
}

func TestPingSequenceNumbersSkipZeroAndPending(t *testing.T) {
	cfg := DefaultLANConfig()
	cfg.Name = "me"
	c := newCore(cfg, rand.New(&fixedSource{0, 7 << 32, 7 << 32, 0, 9 << 32}))
	require.EqualValues(t, 7, registerPing(c).seq)
	require.EqualValues(t, 9, registerPing(c).seq)
}

// fixedSource is a rand.Source that returns the given values in order.
type fixedSource []uint64

func (s *fixedSource) Uint64() uint64 {
	v := (*s)[0]
	*s = (*s)[1:]
	return v
}

// Acks and nacks.

// Acks and nacks that do not match a pending ping are ignored (W77).
func TestProbeIgnoresUnsolicitedAcksAndNacks(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	c.handleAck(c.now, &ack{SeqNo: 0}, c.now)
	c.handleAck(c.now, &ack{SeqNo: 5}, c.now)
	c.prober.handleNack(c.now, &nack{SeqNo: 5})
	require.True(t, c.fx.isEmpty())
	c.startNextRound()
	c.discardOutput()
	c.handleAck(c.now, &ack{SeqNo: c.prober.round.probe.seq + 1}, c.now)
	require.True(t, c.fx.isEmpty())
	require.Zero(t, c.prober.round.probe.indirectAt)
}

func TestIndirectProbeIgnoresNackForOtherPing(t *testing.T) {
	c := coreInIndirectProbe(t, func(c *testCore) { c.addMembers("r") })
	relayed := registerPing(c.core)
	c.prober.handleNack(c.now, &nack{SeqNo: relayed.seq})
	require.Zero(t, c.prober.round.probe.numNacks)
}

// A nack that was not requested, or that exceeds the number requested, is not counted. It is not
// evidence of the local node's connectivity either.
func TestIndirectProbeIgnoresUnrequestedNack(t *testing.T) {
	for _, numRequested := range []int{0, 1} {
		c := coreInIndirectProbe(t, func(c *testCore) { c.receiveAlive("r", 2, withPMax(uint8(3+numRequested))) })
		ping := c.prober.round.probe
		for range numRequested {
			c.prober.handleNack(c.now, &nack{SeqNo: ping.seq})
		}
		lastPacketAt := c.health.acks.lastPacketAt
		c.advance(time.Millisecond)
		c.prober.handleNack(c.now, &nack{SeqNo: ping.seq})
		require.Equal(t, numRequested, ping.numNacks)
		require.Equal(t, lastPacketAt, c.health.acks.lastPacketAt)
	}
}

// A ping does not leave any state behind, regardless of how it ends.
func TestProbeDoesNotLeakPendingPings(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x", "y", "z")
	c.start(c.now)
	c.advance(5 * time.Minute) // no ping is ever acked
	c.relayer.handlePingReq(c.now, destination{name: "x"},
		relayRequest{seq: 1, requester: destination{name: "y"}, wantsNack: true})
	c.advance(time.Minute)
	for _, p := range c.pinger.pending { // probes and reconnect attempts continue
		require.Less(t, c.now.sub(p.sentAt), 10*time.Second, typeNameOf(p.purpose))
	}
	require.Zero(t, c.relayer.relays.used)
	require.Less(t, len(c.timers.list), 20)
}

// An ack counts only if it matches a pending ping, and only once. Other acks, and nacks that were
// not requested, are not logged (W77). TestIndirectProbeIgnoresNackForOtherPing and
// TestIndirectProbeIgnoresUnrequestedNack check which nacks count.
func TestAckCountsOnceAndOnlyForPendingPing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var completed atomic.Int32
		lines := new(logBuffer)
		m := c.addNode("n1", func(cfg *Config) {
			cfg.LogOutput = lines
			cfg.Ping = &hookPingDelegate{complete: func(*Node, time.Duration, []byte) { completed.Add(1) }}
		})
		p := c.addFakePeer("p", nil)
		rounds := 0
		p.setOnMessage(func(h receivedMessage) {
			var in ping
			if h.kind != pingMsg {
				return
			}
			if err := in.decode(h.body); err != nil {
				return
			}
			rounds++
			for _, seq := range []uint32{0, 1, in.SeqNo - 1, in.SeqNo + 1, in.SeqNo, in.SeqNo, in.SeqNo} {
				p.send(m, (&ack{SeqNo: seq}).appendTo(nil))
				p.send(m, (&nack{SeqNo: seq}).appendTo(nil))
			}
		})
		p.announceTo(m)
		time.Sleep(5 * time.Second)
		synctest.Wait()
		require.Greater(t, rounds, 3)
		require.EqualValues(t, rounds, completed.Load())
		require.Equal(t, StateAlive, statusOf(m, "p").Node.State)
		require.Empty(t, lines.containing("[WARN]"))
		require.Empty(t, lines.containing("[ERR]"))
	})
}

// The pending pings of Memberlist.Ping.

func TestPingWaiterMeasuresRTT(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	c.health.score = 2
	w := new(pingWaiter)
	for range 2 { // a waiter can be reused
		p := c.pinger.registerWaiter(c.now, destination{name: "somebody"}, w)
		require.Equal(t, "somebody", p.to.name)
		require.Equal(t, "ping somebody", describeMessage(t, p.msg))
		sent := c.now.add(time.Millisecond)
		c.advance(10 * time.Millisecond)
		c.handleAck(c.now, &ack{SeqNo: w.seq}, c.now.add(-time.Millisecond))
		require.Equal(t, 8*time.Millisecond, w.rtt(sent))
		require.Equal(t, []*pingWaiter{w}, c.fx.ackedWaiters)
		require.Empty(t, c.fx.rtts, "the PingDelegate is not called")
		require.Equal(t, 2, c.health.score, "the health score does not change")
		require.Empty(t, c.pinger.pending)
		require.Empty(t, c.timers.list, "the caller handles the timeout")
		c.discardOutput()
	}
}

// Within one host, an ack can arrive before the ping's send time has been recorded. The round-trip
// time is then measured from the time at which the ping was registered.
func TestPingWaiterAckBeforeSendTime(t *testing.T) {
	c := newTestCore(t)
	w := new(pingWaiter)
	c.pinger.registerWaiter(c.now, destination{name: "x"}, w)
	ackedAt := c.now.add(30)
	c.handleAck(ackedAt, &ack{SeqNo: w.seq}, ackedAt)
	require.EqualValues(t, 10, w.rtt(c.now.add(20)))
	require.EqualValues(t, 30, w.rtt(c.now.add(30)))
	require.EqualValues(t, 30, w.rtt(c.now.add(40)))
}

// A ping whose caller has stopped waiting has no effect, whether or not it had timed out by then.
func TestPingWaiterIgnoresAckAfterCancel(t *testing.T) {
	for _, waited := range []time.Duration{0, 500 * time.Millisecond} {
		c := newTestCore(t)
		c.addMembers("x")
		c.advance(time.Minute) // until the join has been logged
		c.discardOutput()
		w := new(pingWaiter)
		c.pinger.registerWaiter(c.now, destination{name: "x"}, w)
		c.advance(waited)
		c.cancelPing(w)
		require.Empty(t, c.pinger.pending)
		c.handleAck(c.now, &ack{SeqNo: w.seq}, c.now)
		c.advance(time.Minute)
		require.True(t, c.fx.isEmpty())
		require.Equal(t, "alive@1", c.view("x"))
	}
}

// The thread that sends a ping can lose the CPU before it reads the clock.
func TestProbeRTTCountsFromStartIfAckPrecedesEndOfWrite(t *testing.T) {
	const ms = time.Millisecond
	for writeTook, want := range map[time.Duration]time.Duration{1 * ms: 2 * ms, 3 * ms: 3 * ms, 4 * ms: 3 * ms} {
		c := newTestCore(t)
		c.addMembers("x")
		c.startNextRound()
		seq := c.prober.round.probe.seq
		c.pinger.noteSent(seq, c.now.add(writeTook))
		c.handleAck(c.now.add(5*ms), &ack{SeqNo: seq}, c.now.add(3*ms))
		require.Equal(t, want, c.fx.rtts[0].rtt, "after a write of %v", writeTook)
	}
}

// A round-trip time is never negative, even if the transport's clock is inaccurate.
func TestPingRTTIsNeverNegative(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("x")
	c.startNextRound()
	c.handleAck(c.now, &ack{SeqNo: c.prober.round.probe.seq}, c.now.add(-time.Second))
	require.Zero(t, c.fx.rtts[0].rtt)
	w := new(pingWaiter)
	c.pinger.registerWaiter(c.now, destination{name: "x"}, w)
	c.handleAck(c.now, &ack{SeqNo: w.seq}, c.now.add(-time.Second))
	require.Zero(t, w.rtt(c.now))
}
