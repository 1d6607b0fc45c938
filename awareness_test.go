package memberlist

import (
	"math"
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
		changed := a.apply(s.delta)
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
			require.False(t, a.apply(delta), "limit %d", limit)
			require.Zero(t, a.score, "limit %d", limit)
			require.Equal(t, time.Second, a.scale(time.Second), "limit %d", limit)
		}
	}
}
