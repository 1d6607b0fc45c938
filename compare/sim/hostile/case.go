package hostile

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
	Name  string // for -run, and the anchor in the document
	Title string
	Input string // what is sent
	Unit  Unit
	What  string // what the amount measures
	Limit float64
	Bound string // the limit, as documented
	Why   string // the effect on a node without the limit

	run  func(*testbed) Outcome
	real bool // runs in real time, since virtual time stops while a goroutine waits for a mutex
	// Slow reports whether the case takes minutes with v0.7.0. Such a case is not repeated, and
	// the tests leave it out.
	Slow bool
	// harmless reports whether v0.7.0 stays within the limit too.
	harmless bool
}

// Unit is the unit of an amount.
type Unit int

// The units.
const (
	Bytes   Unit = iota
	Number       // the case says of what
	Seconds      // of virtual time
	Times        // multiples of another processor time
)

// Outcome is the result of an experiment.
type Outcome struct {
	In      int     // bytes that were received
	Amount  float64 // in the unit of the case
	Stopped bool    // the experiment was stopped at this amount
	CPU     time.Duration
	Failed  bool // the node did not do its work
	Note    string
}

// Check returns an error if the outcome exceeds the limit.
func (c *Case) Check(o Outcome) error {
	if o.Failed || o.Stopped || o.Amount > c.Limit {
		return fmt.Errorf("%s: %s: %s, and the limit is %s", c.Name, c.What, c.format(o), formatAmount(c.Limit, c.Unit))
	}
	return nil
}

// Cases returns all cases in the order of the document.
func Cases() []*Case {
	return slices.Concat(membershipCases, claimCases, packetCases, streamCases, viewCases)
}

// Run runs the experiment with one library. With quick it gets less input.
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
	// All bubbles share the resolver, so it must not start in one of them.
	_, _ = net.LookupHost("localhost")
	// After two minutes, the timers that v0.7.0 leaves behind have ended.
	synctest.Test(t, func(*testing.T) { act(2 * time.Minute) })
	return o
}

// Median returns the outcome with the median amount, and the median of the processor times.
func Median(outcomes []Outcome) Outcome {
	byAmount := slices.SortedFunc(slices.Values(outcomes), func(a, b Outcome) int { return cmp.Compare(a.Amount, b.Amount) })
	byCPU := slices.SortedFunc(slices.Values(outcomes), func(a, b Outcome) int { return int(a.CPU - b.CPU) })
	m := byAmount[len(byAmount)/2]
	m.CPU = byCPU[len(byCPU)/2].CPU
	return m
}
