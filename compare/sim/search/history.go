package search

// This file records the faults of a run, so that the checks can tell which assumptions held when.

import (
	"math"
	"slices"
	"sync"
	"time"
)

// never is later than any time of a run. Times count from the start of the run.
const never = time.Duration(math.MaxInt64 / 4)

// span is a closed interval of time. It ends at never while it is still open.
type span struct{ from, to time.Duration }

func (a span) overlaps(b span) bool          { return a.from <= b.to && b.from <= a.to }
func (a span) contains(t time.Duration) bool { return a.from <= t && t <= a.to }
func (a span) length() time.Duration         { return a.to - a.from }

// faultClass says how a fault affects a node.
type faultClass int

const (
	outage      faultClass = iota // the node is off the network
	stall                         // its process neither sends nor receives, and its timers may be late
	saturation                    // its link has more data than it can pass in time
	filtering                     // its datagrams are dropped, but its streams pass
	disturbance                   // any other fault of its network, its application or its name
	absence                       // it is leaving, has left or has stopped
)

// everyNode is the node number of a fault that affects all nodes.
const everyNode = -1

type fault struct {
	span
	class  faultClass
	number int

	isFirst bool // the node has had no earlier fault, so an absence is the time before its first start

	// backoffFrom is the earliest time since which a lasting connection that the fault hits may
	// have been retransmitting. It precedes the fault if an earlier fault may still block that
	// connection.
	backoffFrom time.Duration
}

func (f *fault) affects(number int) bool { return f.number == number || f.number == everyNode }

// stepRun is the time during which a step of the plan ran.
type stepRun struct {
	span
	kind StepKind
}

// partition is the time during which some nodes were separated from all others.
type partition struct {
	span
	numbers []int
}

// history holds the faults and the steps of a run. All methods are safe for concurrent use.
type history struct {
	now func() time.Duration

	// hasLastingConnections is set if packets travel on connections that outlive a network fault.
	// TCP doubles its retransmission timeout, so the fault can last twice as long for those
	// connections. A further fault in that time can hit the next retransmission, which doubles the
	// whole wait again.
	hasLastingConnections bool

	mu         sync.Mutex
	faults     []*fault
	steps      []*stepRun
	partitions []*partition
	healedAt   []time.Duration // the times at which all member lists were seen to be right
}

// beginFault records a fault of some nodes, and returns the function that records its end.
func (h *history) beginFault(class faultClass, numbers ...int) (end func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	first := len(h.faults)
	backoffFrom := h.now()
	for _, f := range h.faults { // of any node, because it may be the other end of the connection
		if h.causesBackoff(f.class) && f.contains(h.now()) {
			backoffFrom = min(backoffFrom, f.backoffFrom)
		}
	}
	for _, number := range numbers {
		isFirst := !slices.ContainsFunc(h.faults, func(f *fault) bool { return f.number == number })
		h.faults = append(h.faults, &fault{span{h.now(), never}, class, number, isFirst, backoffFrom})
	}
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		for _, f := range h.faults[first : first+len(numbers)] {
			f.to = h.now()
			if h.causesBackoff(class) {
				f.to += f.to - f.backoffFrom
			}
		}
	}
}

// beginPartition records that some nodes are separated from all others, which counts as a fault of
// only the former. It returns the function that records the end.
func (h *history) beginPartition(numbers []int) (end func()) {
	endFault := h.beginFault(disturbance, numbers...)
	h.mu.Lock()
	defer h.mu.Unlock()
	p := &partition{span{h.now(), never}, numbers}
	h.partitions = append(h.partitions, p)
	return func() {
		endFault()
		h.mu.Lock()
		defer h.mu.Unlock()
		p.to = h.now()
	}
}

// areSeparated reports whether two nodes were on different sides of a partition at some time within
// a span.
func (h *history) areSeparated(a, b int, during span) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.partitions, func(p *partition) bool {
		return p.overlaps(during) && slices.Contains(p.numbers, a) != slices.Contains(p.numbers, b)
	})
}

// beginStep records that a step begins, and returns the function that records its end.
func (h *history) beginStep(kind StepKind) (end func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	run := &stepRun{span{h.now(), never}, kind}
	h.steps = append(h.steps, run)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		run.to = h.now()
	}
}

// hasStep reports whether a step of one of the kinds ran at some time within a span.
func (h *history) hasStep(during span, kinds ...StepKind) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.steps, func(run *stepRun) bool {
		return run.overlaps(during) && slices.Contains(kinds, run.kind)
	})
}

// causesBackoff reports whether faults of a class can block a connection after they have ended.
func (h *history) causesBackoff(class faultClass) bool {
	return h.hasLastingConnections && (class == outage || class == disturbance)
}

// recordSaturation records that the link of a node is saturated during a span.
func (h *history) recordSaturation(number int, during span) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.faults {
		if f.class == saturation && f.number == number && f.overlaps(during) {
			f.to = max(f.to, during.to)
			return
		}
	}
	h.faults = append(h.faults, &fault{span: during, class: saturation, number: number})
}

// recordHealed records that all member lists are right.
func (h *history) recordHealed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.healedAt = append(h.healedAt, h.now())
}

// healedAfter returns when all member lists were first seen to be right after a time, or never.
func (h *history) healedAfter(at time.Duration) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if i, _ := slices.BinarySearch(h.healedAt, at); i < len(h.healedAt) {
		return h.healedAt[i]
	}
	return never
}

// healedBefore returns when all member lists were last seen to be right before a time, or 0.
func (h *history) healedBefore(at time.Duration) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if i, _ := slices.BinarySearch(h.healedAt, at); i > 0 {
		return h.healedAt[i-1]
	}
	return 0
}

// hasFault reports whether a fault for which matches returns true overlaps a span.
func (h *history) hasFault(during span, matches func(*fault) bool) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.faults, func(f *fault) bool { return f.overlaps(during) && matches(f) })
}

// isHealthy reports whether a node was a member without any fault throughout a span.
func (h *history) isHealthy(number int, during span) bool {
	return !h.hasFault(during, func(f *fault) bool { return f.affects(number) })
}

// isUndisturbed is like isHealthy, but the node may be leaving or have stopped.
func (h *history) isUndisturbed(number int, during span) bool {
	return !h.hasFault(during, func(f *fault) bool { return f.affects(number) && f.class != absence })
}

// isAbsent reports whether a node was not a member at some time within a span.
func (h *history) isAbsent(number int, during span) bool {
	return h.hasFault(during, func(f *fault) bool { return f.number == number && f.class == absence })
}

// isStalled reports whether a node was stalled at some time within a span.
func (h *history) isStalled(number int, during span) bool {
	return h.hasFault(during, func(f *fault) bool { return f.class == stall && f.affects(number) })
}

// isFaultless reports whether all nodes were undisturbed throughout a span.
func (h *history) isFaultless(during span) bool {
	return !h.hasFault(during, func(f *fault) bool { return f.class != absence })
}

// downtime returns the total length of a node's faults that overlap a span. It returns never if one
// of them is not of the given classes. The time before the node's first start does not count.
func (h *history) downtime(number int, during span, classes ...faultClass) (total time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.faults {
		if !f.affects(number) || !f.overlaps(during) || (f.class == absence && f.isFirst) {
			continue
		}
		if !slices.Contains(classes, f.class) {
			return never
		}
		total = min(total+f.length(), never)
	}
	return total
}

// isCalm reports whether all member lists were right before a span, and nothing has happened from
// then until its end: no fault, and no node has started, stopped or left, except for the given one.
func (h *history) isCalm(during span, except int) bool {
	h.mu.Lock()
	i, _ := slices.BinarySearch(h.healedAt, during.from)
	if i > 0 {
		during.from = h.healedAt[i-1]
	}
	h.mu.Unlock()
	if h.hasLastingConnections {
		const drainTime = 5 * time.Second // for the packets that an earlier event has left in ckit's queue
		during.from -= drainTime
	}
	return i > 0 && !h.hasFault(during, func(f *fault) bool {
		if f.class != absence {
			return true
		}
		return f.number != except && (during.contains(f.from) || during.contains(f.to))
	})
}
