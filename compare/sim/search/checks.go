package search

// This file lists the checks, and records their results.

import (
	"fmt"
	"time"
)

// Check is one claim of a guarantee, which docs/reference/guarantees.md states under the same number
// and name.
type Check string

// The checks of the guarantees.
const (
	checkEventOrder    Check = "1 Events: order"
	checkEventsMatch   Check = "1 Events: match Members"
	checkIncarnations  Check = "2 Incarnations"
	checkAccuracy      Check = "3 Accuracy"
	checkDetection     Check = "4 Detection"
	checkSuspicionEnds Check = "4 Detection: suspicions end"
	checkHealing       Check = "5 Healing"

	checkReliableOnce     Check = "6 Reliable messages: nil means delivered once"
	checkReliableSucceeds Check = "6 Reliable messages: succeed between healthy nodes"
	checkReliableOutage   Check = "6 Reliable messages: outlast an outage"
	checkBroadcastSent    Check = "7 Broadcasts: sent"
	checkBroadcastEnds    Check = "7 Broadcasts: finished once, and not sent after replacement"

	checkLeaveBroadcasts Check = "8 Data at Leave: broadcasts"
	checkLeaveState      Check = "8 Data at Leave: state"
	checkLeaveTimeout    Check = "9 Duration of Leave: timeout"
	checkLeaveCalm       Check = "9 Duration of Leave: calm cluster"
	checkLeaveTogether   Check = "9 Duration of Leave: all nodes"
	checkLeaveOrder      Check = "10 Order at Leave"

	checkSettledKnows Check = "11 Settling: has members and state"
	checkSettledTime  Check = "11 Settling: time"
	checkConvergence  Check = "12 Convergence"
	checkLimits       Check = "13 Resources: limits"
	checkIdle         Check = "13 Resources: idle after a fault"
)

// The checks that do not belong to a guarantee.
const (
	checkCompletes      Check = "No panic, hang or leaked goroutine"
	checkBeatsReference Check = "Not worse than v0.7.0"
	checkBeatsRelease   Check = "Not worse than the latest release"
)

// Checks lists all checks.
var Checks = []Check{
	checkEventOrder, checkEventsMatch, checkIncarnations, checkAccuracy, checkDetection, checkSuspicionEnds,
	checkHealing,
	checkReliableOnce, checkReliableSucceeds, checkReliableOutage, checkBroadcastSent, checkBroadcastEnds,
	checkLeaveBroadcasts, checkLeaveState, checkLeaveTimeout, checkLeaveCalm, checkLeaveTogether, checkLeaveOrder,
	checkSettledKnows, checkSettledTime, checkConvergence, checkLimits, checkIdle,
	checkCompletes, checkBeatsReference, checkBeatsRelease,
}

// Outcome is the result of a run.
type Outcome struct {
	Verdicts     map[Check]*Verdict // only of the checks that applied
	Measurements map[Metric]Measurement
	NodeTime     time.Duration // the virtual time for which the processes ran, in total
}

func newOutcome() Outcome {
	return Outcome{Verdicts: make(map[Check]*Verdict), Measurements: make(map[Metric]Measurement)}
}

// Verdict is the result of a check in one run.
type Verdict struct {
	Violation string  // describes the first violation; empty if there was none
	BoundUsed float64 // the largest fraction of a time bound that was needed
}

// verdict records that a check has applied, and returns its verdict.
func (o Outcome) verdict(check Check) *Verdict {
	if o.Verdicts[check] == nil {
		o.Verdicts[check] = new(Verdict)
	}
	return o.Verdicts[check]
}

// addViolations adds the violations of another run of the same plan.
func (o Outcome) addViolations(other Outcome) {
	for check, v := range other.Verdicts {
		if v.Violation != "" && o.verdict(check).Violation == "" {
			o.verdict(check).Violation = v.Violation
		}
	}
}

// expect records that a check has applied, and whether it holds.
func (s *simulation) expect(check Check, holds bool, format string, args ...any) {
	v := s.outcome.verdict(check)
	if !holds && v.Violation == "" {
		v.Violation = fmt.Sprintf(format, args...)
		s.Logf("VIOLATION of %s: %s", check, v.Violation)
	}
}

// expectWithin is like expect for something that has to happen within a bound.
func (s *simulation) expectWithin(check Check, took, bound time.Duration, format string, args ...any) {
	v := s.outcome.verdict(check)
	if took <= bound {
		v.BoundUsed = max(v.BoundUsed, float64(took)/float64(bound))
		return
	}
	result := fmt.Sprint("took ", took.Round(time.Millisecond))
	if took > never/2 {
		result = "did not happen"
	}
	s.expect(check, false, "%s %s; the bound is %s", fmt.Sprintf(format, args...), result, bound.Round(time.Millisecond))
}
