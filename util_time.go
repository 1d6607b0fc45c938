package memberlist

// This file implements the arithmetic of time: instants on the core's clock, bounded durations, and
// conversions between units.

import (
	"fmt"
	"math"
	"math/bits"
	"time"
)

// instant is a point in time on a node's own monotonic clock, in nanoseconds since the node was
// created. It is the only kind of time in the core, which keeps the core pure and its records
// small.
type instant int64

// never is later than any deadline.
const never = instant(math.MaxInt64)

// add returns i + d, saturating at never.
func (i instant) add(d time.Duration) instant {
	if d > 0 && i > never-instant(d) {
		return never
	}
	return i + instant(d)
}

func (i instant) sub(j instant) time.Duration { return time.Duration(i - j) }

// Bounds on configured durations. Within these bounds, the sums and small multiples that the
// protocol computes cannot overflow.
const (
	// maxPeriod is about nine years, which is effectively forever for a process.
	maxPeriod = time.Duration(1 << 58)
	// minPeriod is the shortest interval of any periodic task.
	minPeriod = time.Millisecond
	// maxScaledDuration caps the product of a duration and a factor.
	maxScaledDuration = 4 * maxPeriod
)

// checkDuration returns an error for a duration that is almost certainly a mistake: a tiny one, as
// when a number without a unit is taken as nanoseconds, or a hugely negative one, as when the
// product of two durations overflows.
func checkDuration(name string, d time.Duration) error {
	switch {
	case time.Millisecond/10 <= d && d < minPeriod:
		return fmt.Errorf("%s is %v: the minimum is %v", name, d, minPeriod)
	case 0 < d && d < minPeriod:
		return fmt.Errorf("%s is %v: write %[3]d * time.Second for seconds, or %[3]d * time.Millisecond for milliseconds",
			name, d, int64(d))
	case d < -maxPeriod:
		return fmt.Errorf("%s is %v, which suggests an overflow: do not multiply a duration by time.Second", name, d)
	}
	return nil
}

// mulDuration returns d × n, capped at maxScaledDuration. It returns 0 unless d and n are positive.
func mulDuration(d time.Duration, n int) time.Duration { return scaleDuration(d, n, 1) }

// scaleDuration returns d × num / den, capped at maxScaledDuration. It returns 0 unless d and num
// are positive.
func scaleDuration(d time.Duration, num, den int) time.Duration {
	if d <= 0 || num <= 0 {
		return 0
	}
	hi, lo := bits.Mul64(uint64(d), uint64(num))
	if hi >= uint64(den) {
		return maxScaledDuration
	}
	quotient, _ := bits.Div64(hi, lo, uint64(den))
	return time.Duration(min(quotient, uint64(maxScaledDuration)))
}

// millis converts an instant to milliseconds.
func millis(now instant) int64 { return int64(now) / int64(time.Millisecond) }

// millis32 converts a duration to milliseconds, clamped to the range of a uint32.
func millis32(d time.Duration) uint32 {
	return uint32(clamp(int64(d/time.Millisecond), 0, math.MaxUint32))
}

// unixSeconds returns t as Unix time in seconds on the current wall clock, rounded to the
// millisecond, or 0 for the zero time.
func unixSeconds(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	t = correctedTime(t, time.Now())
	return float64(t.Round(time.Millisecond).UnixMilli()) / 1e3 // UnixNano overflows after 2262
}

// secondsSince returns the number of seconds from then to now, rounded up. Rounding down would make
// a death appear more recent each time that a node forwards its age.
func secondsSince(now, then instant) uint32 {
	return uint32(min((now.sub(then)+time.Second-1)/time.Second, math.MaxUint32))
}

// timeOrNil returns nil for the zero time, so that it is encoded as null in JSON.
func timeOrNil(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	return &t
}

// wasClockSet reports whether the wall clock and the monotonic clock have drifted apart by at least
// a second between t and now. They do when the wall clock is set, and when the monotonic clock
// stops while the machine is suspended. It returns false if t does not have a monotonic reading.
func wasClockSet(t, now time.Time) bool {
	wallElapsed := now.Round(0).Sub(t.Round(0)) // Round(0) strips the monotonic reading
	return (wallElapsed - now.Sub(t)).Abs() >= time.Second
}

// correctedTime returns t as it reads on the wall clock of now, if that clock has been set since t.
// The monotonic reading stays the same, and therefore so does the result of time.Since.
func correctedTime(t, now time.Time) time.Time {
	if !wasClockSet(t, now) {
		return t
	}
	return now.Add(t.Sub(now))
}
