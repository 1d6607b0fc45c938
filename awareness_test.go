package memberlist

// This file tests the health score behind Lifeguard's local health multiplier.

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A maximum multiplier below 1 counts as 1, so that the score cannot become negative and the scaled
// interval cannot become zero.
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

// A relay that does not support nacks is not counted as a missing nack.
func TestAwarenessCountsOnlyRequestedNacks(t *testing.T) {
	c := coreInIndirectProbe(t, func(c *testCore) {
		c.receiveAlive("r", 2, withPMax(3))
		c.receiveAlive("s", 2, withPMax(4))
	})
	c.advance(time.Second)
	require.Equal(t, 1, c.health.score)
	c = coreInIndirectProbe(t, func(c *testCore) { c.receiveAlive("r", 2, withPMax(3)) })
	c.advance(time.Second)
	require.Equal(t, 1, c.health.score, "no ping-req requested a nack")
}
