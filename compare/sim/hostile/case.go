package hostile

// This file defines a case, and runs and checks it.

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// Case is one kind of hostile input.
type Case struct {
	Name  string // matched by -run; also the anchor in the report
	Title string
	Input string // describes what is sent
	Unit  Unit
	What  string // describes what the amount measures
	Limit float64
	Bound string // describes the limit, as documented
	Why   string // describes the effect on a node without the limit

	run func(*testbed) Outcome
	// real makes the case run in real time, because virtual time cannot advance while a goroutine
	// waits for a mutex.
	real bool
	// Slow marks a case that takes minutes with v0.7.0. Such a case is not repeated, and the tests
	// skip it.
	Slow bool
	// harmless marks a case in which v0.7.0 also stays within the limit.
	harmless bool
}

// Unit is the unit of an amount.
type Unit int

// The units of an amount.
const (
	Bytes   Unit = iota
	Number       // a count; Case.What names what is counted
	Seconds      // virtual time
	Times        // a ratio of CPU times
)

// Outcome is the result of an experiment.
type Outcome struct {
	In      int     // bytes of input that the node received
	Amount  float64 // in the unit of the case
	Stopped bool    // the experiment was cut short at this amount
	CPU     time.Duration
	Failed  bool // the node failed to do its regular work
	Note    string
}

// Check returns an error if the outcome exceeds the limit.
func (c *Case) Check(o Outcome) error {
	if o.Failed || o.Stopped || o.Amount > c.Limit {
		return fmt.Errorf("%s: %s: %s, and the limit is %s", c.Name, c.What, c.format(o), formatAmount(c.Limit, c.Unit))
	}
	return nil
}

// Cases returns all cases in the order of the report.
func Cases() []*Case {
	return slices.Concat(membershipCases, claimCases, growthCases, packetCases, streamCases, viewCases)
}

// Run runs the case with one library. If quick is set, it uses less input.
func (c *Case) Run(t *testing.T, lib node.Library, quick bool) Outcome {
	heap := startSampler()
	defer close(heap.done)
	var o Outcome
	act := func(afterwards time.Duration) {
		s := newTestbed(lib, quick, heap)
		o = c.run(s)
		o.In, o.CPU = s.in, s.cpu
		s.Stop()
		time.Sleep(afterwards)
	}
	if c.real {
		act(0)
		return o
	}
	// All bubbles share the resolver, so it must be initialized outside them.
	_, _ = net.LookupHost("localhost")
	// The timers that v0.7.0 leaves behind have all fired after two minutes.
	synctest.Test(t, func(*testing.T) { act(2 * time.Minute) })
	return o
}

// Median returns the outcome with the median amount, with its CPU time replaced by the median CPU
// time.
func Median(outcomes []Outcome) Outcome {
	byAmount := slices.SortedFunc(slices.Values(outcomes), func(a, b Outcome) int { return cmp.Compare(a.Amount, b.Amount) })
	byCPU := slices.SortedFunc(slices.Values(outcomes), func(a, b Outcome) int { return int(a.CPU - b.CPU) })
	m := byAmount[len(byAmount)/2]
	m.CPU = byCPU[len(byCPU)/2].CPU
	return m
}
