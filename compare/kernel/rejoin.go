//go:build linux

package kernel

// This file is the rejoin loop with which applications of hashicorp/memberlist heal partitions.

import (
	"context"
	"math/rand/v2"
	"time"
)

// A rejoinLoop makes a node join its seeds periodically. The zero value never does.
type rejoinLoop struct {
	Interval time.Duration
	Offset   time.Duration // the time until the first rejoin
}

// newRejoinLoop returns a loop with a random offset. The processes of a real cluster start at
// unrelated times, so their loops are in step neither with each other nor with a fault.
func newRejoinLoop(interval time.Duration, random *rand.Rand) rejoinLoop {
	return rejoinLoop{Interval: interval, Offset: time.Duration(random.Int64N(int64(interval)))}
}

// run calls join until ctx is done. The time that join spends waiting for unreachable seeds counts
// toward the interval, so that a partition does not make the attempts rarer.
func (l rejoinLoop) run(ctx context.Context, join func()) {
	if l.Interval == 0 {
		return
	}
	for next := time.After(l.Offset); ; {
		select {
		case <-ctx.Done():
			return
		case <-next:
			next = time.After(l.Interval)
			join()
		}
	}
}
