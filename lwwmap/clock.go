package lwwmap

// This file implements the hybrid logical clock. A timestamp is in microseconds since 1970 by the
// writing node's wall clock, but is always later than every timestamp that the node has seen. A
// node that reads a value and then changes it therefore wins, whatever the wall clocks show.

import (
	"errors"
	"time"
)

// Upper bounds for timestamps.
const (
	// maxClock caps the times that are accepted from the local and remote clocks. It is far in the
	// future but still below maxTimestamp, so later writes can win even after a clock was wrong.
	maxClock = 1 << 61

	// maxTimestamp is the largest timestamp that an entry can have.
	maxTimestamp = 1 << 62
)

var errMaxTimestamp = errors.New("lwwmap: the key has the maximum timestamp, so its value cannot be replaced")

// clock is a hybrid logical clock that issues the timestamps of changes.
type clock struct {
	now  func() time.Time
	last int64 // the latest timestamp issued or observed, at most maxClock
}

// observe advances the clock to a timestamp that another node has used.
func (c *clock) observe(t int64) { c.last = max(c.last, min(t, maxClock)) }

// next returns the timestamp for a change to a key whose current entry has the timestamp before.
func (c *clock) next(before int64) (int64, error) {
	t := max(c.wall(), c.last+1, before+1)
	if t > maxTimestamp {
		return 0, errMaxTimestamp
	}
	c.observe(t)
	return t, nil
}

// wall returns the wall clock's time as a timestamp.
func (c *clock) wall() int64 { return min(max(c.now().UnixMicro(), 0), maxClock) }

// maxLead is how far the timestamps may be ahead of the wall clock before the map warns.
const maxLead = time.Hour

// isAhead reports whether the timestamps are more than maxLead ahead of the wall clock. Until the
// wall clock catches up, the clock is a mere counter, so it does not order concurrent changes by
// their time.
func (c *clock) isAhead() bool { return c.last-c.wall() > maxLead.Microseconds() }
