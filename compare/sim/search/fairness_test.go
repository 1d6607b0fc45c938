package search

// This file tests that the two runs of a comparison measure the same things.

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// runPlan runs the plan that a text describes.
func runPlan(t *testing.T, text string, subject Version) (outcome Outcome) {
	plan, err := Parse(text)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		outcome, err = Job{Plan: plan, Subject: subject, Seed: 1}.Run(nil)
		require.NoError(t, err)
	})
	return outcome
}

func skipsReplacement(j Job) bool { return slices.Contains(j.Plan.Settings, "NoReplacement=true") }

// findingsWithReplacement examines a plan in which the longest Join is the one that replaces a
// node. That call takes ten times as long with the subject as with the baseline, and the other
// calls are equally fast. Only the version that does not recover, if any, never replaces a node.
func findingsWithReplacement(unrecovered Version) []Finding {
	secondsToReplace := map[Version]float64{Current: 100, Released: 10}
	e := &Examiner{Subject: Current, Baselines: []Version{Released}, Run: func(j Job) (Outcome, error) {
		o := newOutcome()
		o.HasReplacedNode = j.Subject != unrecovered && !skipsReplacement(j)
		longest := Measurement{Value: 1}
		if o.HasReplacedNode {
			longest.Value = secondsToReplace[j.Subject]
		}
		o.Measurements[metricLongest(callJoin, false)] = longest
		return o, nil
	}}
	_, findings := e.Examine(Plan{}, 1)
	return findings
}

func TestComparisonIncludesReplacementOnlyIfBothVersionsRecover(t *testing.T) {
	require.Len(t, findingsWithReplacement(""), 1)
	require.Empty(t, findingsWithReplacement(Released))
}

// The baseline's slow replacement must not hide that the subject's other calls are slower.
func TestComparisonOmitsReplacementOfBaselineIfSubjectDoesNotRecover(t *testing.T) {
	e := &Examiner{Subject: Current, Baselines: []Version{Released}, Run: func(j Job) (Outcome, error) {
		o := newOutcome()
		o.HasReplacedNode = j.Subject == Released && !skipsReplacement(j)
		longest := Measurement{Value: 1}
		if j.Subject == Current || o.HasReplacedNode {
			longest.Value = 10
		}
		o.Measurements[metricLongest(callJoin, false)] = longest
		return o, nil
	}}
	_, findings := e.Examine(Plan{}, 1)
	require.Len(t, findings, 1)
}

// Both commits of this library have the violation, but only if they do not replace a node.
func TestViolationInRunWithoutReplacementIsReplayedWithoutReplacement(t *testing.T) {
	e := &Examiner{Subject: Current, Baselines: []Version{Reference}, AcceptsKnownLimits: true}
	e.Run = func(j Job) (Outcome, error) {
		o := newOutcome()
		o.HasReplacedNode = j.Subject != Reference && !skipsReplacement(j)
		if skipsReplacement(j) {
			o.verdict(checkLeaveState).add(Violation{Description: "a write is lost", Seed: j.Seed})
		}
		return o, nil
	}
	outcome, findings := e.Examine(Plan{Settings: []string{"Nodes=3"}}, 1)
	require.Len(t, findings, 1)
	require.Equal(t, "Nodes=3 NoReplacement=true", findings[0].Plan.String())
	require.True(t, findings[0].IsKnownLimit)
	require.NotNil(t, outcome.verdict(checkLeaveState).Violation)
}

func TestRunSkipsReplacementOnRequest(t *testing.T) {
	for plan, replacesNode := range map[string]bool{"Nodes=3": true, "Nodes=3 NoReplacement=true": false} {
		o := runPlan(t, plan, Current)
		_, hasLeft := o.Measurements[metricLongest(callLeave, false)]
		require.Equal(t, replacesNode, hasLeft, plan)
		require.Equal(t, replacesNode, o.HasReplacedNode, plan)
	}
}

// Without the step, the import would wait for a periodic push/pull, which is an hour away.
func TestSyncStepTransfersUserStateWithEveryVersion(t *testing.T) {
	const plan = "Nodes=2 Config.PushPullInterval=1h; import Items=5 Size=4000; sync For=1s"
	for _, subject := range []Version{Current, Reference} {
		o := runPlan(t, plan, subject)
		require.Contains(t, o.Measurements, metricConvergence, subject)
		require.Less(t, o.Measurements[metricConvergence].Value, 60.0, subject)
	}
}

// The calls to an isolated node stay blocked until their caller stops. They then return before the
// process exits with this library, and afterward with v0.7.0.
func TestCallsBlockedUntilStopCountForEveryVersion(t *testing.T) {
	const plan = "Nodes=3 Host=ckit Closes=true MessageInterval=50ms Config.TCPTimeout=2m; " +
		"mute For=30s Node=2; stop At=20s Node=0 Exit=leave"
	ours := runPlan(t, plan, Current).Measurements
	theirs := runPlan(t, plan, Reference).Measurements
	lost := metricLost(callReliable, true)
	require.Positive(t, theirs[lost].Value)
	require.InDelta(t, ours[lost].Value, theirs[lost].Value, marginPercent)
}

func TestLongestCallEndsWhenItsProcessStops(t *testing.T) {
	verdictAfter(t, "Nodes=3 MessageInterval=1s", checkCallbacks, func(s *simulation) {
		c := s.callsOf(callReliable)[0]
		returnedAt := c.to
		c.to = c.caller.App.stoppedAt + time.Hour
		s.measureCalls(callReliable, s.isDuringFault(c))
		longest := s.outcome.Measurements[metricLongest(callReliable, s.isDuringFault(c))]
		require.Equal(t, (c.caller.App.stoppedAt - c.from).Seconds(), longest.Value)
		c.to = returnedAt
	})
}

// The receivers need 20 s for the last writes, whereas their lists are right within a second.
func TestLastWritesDoNotCountAsLostWhileReceiverDeliversThem(t *testing.T) {
	ours := runPlan(t, "Nodes=2 NoRelay=true NoState=true LastWrites=20 NotifyMsgDelay=1s LeaveTimeout=5s", Current).Measurements
	require.Contains(t, ours, metricLastWritesLost)
	require.Zero(t, ours[metricLastWritesLost].Value)
}
