package search

// This file lists the checks, and records their results.

import (
	"fmt"
	"time"
)

// Check is one claim of a guarantee, which docs/reference/guarantees.md states under the same
// number and name. bounds.md has its assumptions.
type Check string

// The checks of the guarantees.
const (
	checkEventOrder    Check = "1 Events: order"
	checkEventsMatch   Check = "1 Events: match Members"
	checkIncarnations  Check = "2 Incarnations"
	checkAccuracy      Check = "3 Accuracy"
	checkRestarts      Check = "3 Accuracy: new processes"
	checkNoEarlyDeath  Check = "3 Accuracy: no death before the shortest suspicion"
	checkDetection     Check = "4 Detection"
	checkSuspicionEnds Check = "4 Detection: suspicions end"
	checkHealing       Check = "5 Healing"
	checkTakenBack     Check = "5 Healing: whom reconnecting takes back"
	checkJoinListsSeed Check = "5 Healing: Join lists the seed"
	checkJoinMerges    Check = "5 Healing: Join merges both clusters"

	checkReliableOnce     Check = "6 Reliable messages: nil means delivered once"
	checkReliableShutdown Check = "6 Reliable messages: delivered at Shutdown"
	checkReliableSucceeds Check = "6 Reliable messages: succeed between healthy nodes"
	checkReliableOutage   Check = "6 Reliable messages: outlast an outage"
	checkBroadcastSent    Check = "7 Broadcasts: sent"
	checkBroadcastEnds    Check = "7 Broadcasts: finished once, and not sent after replacement"

	checkLeaveBroadcasts Check = "8 Data at Leave: broadcasts"
	checkLeaveState      Check = "8 Data at Leave: state"
	checkLeaveFault      Check = "8 Data at Leave: during a fault"
	checkHandedOver      Check = "8 Data at Leave: HandedOver"
	checkLeaveTimeout    Check = "9 Duration of Leave: timeout"
	checkLeaveCalm       Check = "9 Duration of Leave: calm cluster"
	checkLeaveTogether   Check = "9 Duration of Leave: all nodes"
	checkLeaveOrder      Check = "10 Order at Leave"

	checkSettledKnows Check = "11 Settling: has members and state"
	checkSettledTime  Check = "11 Settling: time"
	checkConvergence  Check = "12 Convergence"
	checkLimits       Check = "13 Resources: limits"
	checkIdle         Check = "13 Resources: idle after a fault"

	checkSlowPeerJoin     Check = "14 Slow peers: Join"
	checkSlowPeerReliable Check = "14 Slow peers: reliable messages"
	checkSlowPeerSpread   Check = "14 Slow peers: writes"
	checkSlowPeerLeave    Check = "14 Slow peers: Leave"
)

// The checks that do not belong to a guarantee.
const (
	checkCallbacks      Check = "Rules for callbacks"
	checkSlowJoin       Check = "Join succeeds on a slow link"
	checkFilter         Check = "A member behind a UDP filter stays alive"
	checkCompletes      Check = "No panic, hang or leaked goroutine"
	checkBeatsReference Check = "Not worse than v0.7.0"
	checkBeatsRelease   Check = "Not worse than the baseline commit"
)

// The checks that apply only to the plans of the corpus.
const (
	checkNoDeaths      Check = "Corpus: no deaths"
	checkNoFailedCalls Check = "Corpus: no failed calls"
	checkNoLostWrites  Check = "Corpus: no lost writes"
)

var corpusChecks = []Check{checkNoDeaths, checkNoFailedCalls, checkNoLostWrites}

// Checks lists all checks.
var Checks = []Check{
	checkEventOrder, checkEventsMatch, checkIncarnations, checkAccuracy, checkRestarts, checkNoEarlyDeath,
	checkDetection, checkSuspicionEnds, checkHealing, checkTakenBack, checkJoinListsSeed, checkJoinMerges,
	checkReliableOnce, checkReliableShutdown, checkReliableSucceeds, checkReliableOutage,
	checkBroadcastSent, checkBroadcastEnds,
	checkLeaveBroadcasts, checkLeaveState, checkLeaveFault, checkHandedOver,
	checkLeaveTimeout, checkLeaveCalm, checkLeaveTogether, checkLeaveOrder,
	checkSettledKnows, checkSettledTime, checkConvergence, checkLimits, checkIdle,
	checkSlowPeerJoin, checkSlowPeerReliable, checkSlowPeerSpread, checkSlowPeerLeave,
	checkCallbacks, checkSlowJoin, checkFilter, checkCompletes, checkBeatsReference, checkBeatsRelease,
	checkNoDeaths, checkNoFailedCalls, checkNoLostWrites,
}

// Outcome is the result of a run.
type Outcome struct {
	Verdicts     map[Check]*Verdict // only of the checks that applied
	Measurements map[Metric]Measurement
	NodeTime     time.Duration // the virtual time for which the processes ran, in total
	IsCutShort   bool          // the run has reached the limit of its cost

	HasReplacedNode bool // the run has had the phase in which a new node joins and an old one leaves
}

func newOutcome() Outcome {
	return Outcome{Verdicts: make(map[Check]*Verdict), Measurements: make(map[Metric]Measurement)}
}

// Verdict is the result of a check in one run.
type Verdict struct {
	// CouldFail is set if the run had the situation that the check is about, such as a crash for
	// the check of detection. A check also applies to other runs, but passes them trivially.
	CouldFail bool
	Violation *Violation // the first one that is not due to chance, or else the first; nil if none
	BoundUsed float64    // the largest fraction of a bound that was needed
}

// Violation describes how a run has failed a check.
type Violation struct {
	Description string
	Seed        uint64 // of the run

	// MayBeChance is set for a time bound or a claim of accuracy, which hold only with high
	// probability because probes and gossip are random. It is never set for lost data.
	MayBeChance bool
}

// add records a violation, unless one is known that weighs as much. It reports whether it did.
func (v *Verdict) add(violation Violation) bool {
	if v.Violation != nil && (violation.MayBeChance || !v.Violation.MayBeChance) {
		return false
	}
	v.Violation = &violation
	return true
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
		if v.Violation != nil {
			o.verdict(check).add(*v.Violation)
		}
	}
}

// findings returns the violations, except those of comparisons.
func (o Outcome) findings(plan Plan) (findings []Finding) {
	for _, check := range Checks {
		if v := o.Verdicts[check]; v != nil && v.Violation != nil && !check.IsComparison() {
			findings = append(findings, Finding{Plan: plan, Check: check, Violation: *v.Violation})
		}
	}
	return findings
}

// couldFail records that the run has the situation that a check is about.
func (s *simulation) couldFail(check Check) { s.outcome.verdict(check).CouldFail = true }

func (s *simulation) couldFailIf(check Check, condition bool) {
	if condition {
		s.couldFail(check)
	}
}

// expect records that a check has applied, and whether it holds.
func (s *simulation) expect(check Check, holds bool, format string, args ...any) {
	s.outcome.verdict(check)
	if !holds {
		s.violate(check, Violation{Description: fmt.Sprintf(format, args...)})
	}
}

// expectUsually is like expect for a claim that holds only with high probability.
func (s *simulation) expectUsually(check Check, holds bool, format string, args ...any) {
	s.outcome.verdict(check)
	if !holds {
		s.violate(check, Violation{Description: fmt.Sprintf(format, args...), MayBeChance: true})
	}
}

// expectWithin is like expect for something that has to happen within a bound. It may be late by
// chance, but if it does not happen at all, data is lost or a failure is missed.
func (s *simulation) expectWithin(check Check, took, bound time.Duration, format string, args ...any) {
	v := s.outcome.verdict(check)
	if took <= bound {
		v.BoundUsed = max(v.BoundUsed, float64(took)/float64(bound))
		return
	}
	hasHappened := took < never/2
	result := "did not happen"
	if hasHappened {
		result = fmt.Sprint("took ", took.Round(time.Millisecond))
	}
	description := fmt.Sprintf("%s %s; the bound is %s", fmt.Sprintf(format, args...), result, bound.Round(time.Millisecond))
	s.violate(check, Violation{Description: description, MayBeChance: hasHappened})
}

// violate records and logs a violation.
func (s *simulation) violate(check Check, violation Violation) {
	violation.Seed = s.seed
	isRecorded := s.outcome.verdict(check).add(violation)
	if isRecorded {
		s.Logf("VIOLATION of %s: %s", check, violation.Description)
	}
}
