package memberlist

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWithoutWantedConfirmationsTheShortestTimeRuns(t *testing.T) {
	for _, k := range []int{0, -1, -2} {
		s := newSuspicion(0, "accuser", k, 4*time.Second, 24*time.Second)
		require.Equal(t, 4*time.Second, s.timeout(), "k = %d", k)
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
			require.Equal(t, longest, s.timeout())
			before := longest + 1
			for c := range k + 1 {
				total := s.timeout()
				formula := longest.Seconds() - (longest-shortest).Seconds()*math.Log(float64(c+1))/math.Log(float64(k+1))
				require.InDelta(t, formula, total.Seconds(), 0.0011)
				require.LessOrEqual(t, total, time.Duration(math.Round(formula*1e9)), "rounded down")
				require.Less(t, total, before)
				require.Zero(t, total%time.Millisecond)
				before = total
				s.confirm(borrow(nodeNames("node", k)[min(c, k-1)]))
			}
			require.Equal(t, shortest, s.timeout())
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
