package memberlist

// This file tests that overload control slows failure detection, but does not starve it.

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// stallPattern describes processes that alternate between being stalled and running.
type stallPattern struct {
	stalled, running time.Duration
	staggered        bool // each process has its own phase, as on separate hosts
}

// stallingNet is a network of cores whose processes follow a stallPattern. Unlike in a bubble,
// their timers are late after a stall.
type stallingNet struct {
	*coreNet
	pattern stallPattern
	phases  map[*testCore]time.Duration
	random  *rand.Rand
	crashed *testCore
}

func newStallingNet(t *testing.T, seed uint64, preset func() *Config, pattern stallPattern) *stallingNet {
	n := &stallingNet{
		coreNet: newCoreNet(t, "a", "b", "c", "d", "e"),
		pattern: pattern,
		phases:  make(map[*testCore]time.Duration),
		random:  rand.New(rand.NewPCG(seed, 0)),
	}
	phase := n.randomDuration(time.Minute)
	for _, name := range n.names {
		c := n.cores[name]
		*c.cfg = *preset()
		c.cfg.Name = name
		c.cfg.Delegate = new(hookDelegate) // gossip rounds then notice every stall
		if pattern.staggered {
			phase = n.randomDuration(time.Minute)
		}
		n.phases[c] = phase
	}
	n.drops = func(_, to *testCore) bool { return to == n.crashed }
	n.run(n.randomDuration(10 * time.Second))
	return n
}

func (n *stallingNet) randomDuration(limit time.Duration) time.Duration {
	return time.Duration(n.random.Int64N(int64(limit)))
}

// runUntilDeath advances the network until a node is declared dead, but at most by limit, and
// returns the elapsed time. It fails the test if that node has not crashed.
func (n *stallingNet) runUntilDeath(limit time.Duration) time.Duration {
	const step = 25 * time.Millisecond
	period := n.pattern.stalled + n.pattern.running
	for elapsed := time.Duration(0); elapsed < limit; elapsed += step {
		for c, phase := range n.phases {
			n.stalled[c] = c == n.crashed || (n.now.sub(0)+phase)%period < n.pattern.stalled
			if dead := c.tombstones.order; len(dead) > 0 {
				name := dead[0].node.Name
				require.True(n.t, n.cores[name] == n.crashed, "%s declared %s dead", c.cfg.Name, name)
				return elapsed
			}
		}
		n.advance(step)
	}
	return limit
}

// medianDetectionTime returns the median time until a crash is first detected, over several runs.
func medianDetectionTime(t *testing.T, preset func() *Config, pattern stallPattern) time.Duration {
	var times []time.Duration
	for seed := range uint64(5) {
		n := newStallingNet(t, seed, preset, pattern)
		n.runUntilDeath(15 * time.Second)
		n.crashed = n.cores["c"]
		times = append(times, n.runUntilDeath(time.Minute))
	}
	slices.Sort(times)
	return times[len(times)/2]
}

func TestOverloadFromPeriodicStallsAtMostDoublesDetectionTime(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, preset := range map[string]func() *Config{"LAN": DefaultLANConfig, "local": DefaultLocalConfig} {
		undisturbed := medianDetectionTime(t, preset, stallPattern{running: time.Second})
		for _, pattern := range []stallPattern{
			{stalled: 500 * ms, running: 500 * ms},
			{stalled: 500 * ms, running: 530 * ms, staggered: true},
			{stalled: 300 * ms, running: 700 * ms},
			{stalled: 250 * ms, running: 250 * ms},
			{stalled: 450 * ms, running: 50 * ms}, // every extension of a probe ends in a stall
		} {
			t.Run(fmt.Sprint(name, " ", pattern.stalled, " ", pattern.running), func(t *testing.T) {
				require.LessOrEqual(t, medianDetectionTime(t, preset, pattern), 2*undisturbed)
			})
		}
	}
}

// Retransmissions are cheap enough to take all of the budget as it accrues.
func TestOverloadBudgetDoesNotStarveDetection(t *testing.T) {
	for _, kind := range []sendKind{sendIndirectProbe, sendAccusation, sendFinalProbe} {
		c := newTestCore(t)
		var allowedAt []int
		for second := range 60 {
			now := c.now.add(time.Duration(second) * time.Second)
			c.health.overload = overloadLevel{level: maxOverloadLevel, lastLateAt: now}
			c.limiter.allow(now, sendRetransmit, nil)
			if c.limiter.allow(now, kind, nil) {
				allowedAt = append(allowedAt, second)
			}
		}
		require.Equal(t, []int{20, 41}, allowedAt, "kind %d", kind)
	}
}
