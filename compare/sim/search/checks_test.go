package search

// This file tests that checks fail if the record of a correct run is altered.

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// verdictAfter runs a plan, lets alter change the record, and returns the verdict of a check.
func verdictAfter(t *testing.T, text string, check Check, alter func(*simulation)) (verdict *Verdict) {
	plan, err := Parse(text)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		s, err := newSimulation(Job{Plan: plan, Subject: Current, Seed: 1}, nil)
		require.NoError(t, err)
		s.runPhases()
		alter(s)
		s.checkHistory()
		verdict = s.outcome.Verdicts[check]
	})
	require.NotNil(t, verdict)
	require.True(t, verdict.CouldFail)
	return verdict
}

func TestHandedOverRequiresSurvivor(t *testing.T) {
	// changeArrivals returns an alteration of when the peers got the last write of the first leaver.
	changeArrivals := func(arrival func(leave *call) []arrival) func(*simulation) {
		return func(s *simulation) {
			leave := s.callsOf(callLeave)[0]
			for _, p := range s.processes {
				if p != leave.caller {
					p.App.replica.held[leave.lastWrites[0].key] = arrival(leave)
				}
			}
		}
	}
	alterations := map[string]func(*simulation){
		"the write never arrives": changeArrivals(func(*call) []arrival { return nil }),
		"the write arrives after the call": changeArrivals(func(leave *call) []arrival {
			return []arrival{{leave.lastWrites[0].id, leave.to + time.Millisecond}}
		}),
		"the call fails": func(s *simulation) { s.callsOf(callLeave)[0].err = errConnectionRefused },
		"all peers are leaving": func(s *simulation) {
			for _, c := range s.callsOf(callClusterStop) {
				c.isHandedOver = true
			}
		},
	}
	for _, plan := range []string{"Nodes=3 LastWrites=1", "Nodes=3 LastWrites=1 App=map Closes=true"} {
		require.Nil(t, verdictAfter(t, plan, checkHandedOver, func(*simulation) {}).Violation, plan)
		for name, alter := range alterations {
			violation := verdictAfter(t, plan, checkHandedOver, alter).Violation
			require.NotNil(t, violation, "%s: %s", plan, name)
			require.False(t, violation.MayBeChance, "%s: %s", plan, name)
		}
	}
}

func TestClusterStopBoundGrowsOnlyWithStaleRTT(t *testing.T) {
	const (
		calm  = "Nodes=4 Host=ckit App=map LostHosts=1 LeaveTimeout=30s"
		lossy = calm + "; lossy For=5s Share=0.1"
	)
	for _, test := range []struct {
		plan      string
		rtt, took time.Duration
		isLate    bool
	}{
		{lossy, time.Second, 9 * time.Second, false},
		{lossy, time.Second, 10 * time.Second, true},
		{lossy, time.Millisecond, 6 * time.Second, true},
		{calm, time.Second, 6 * time.Second, true},
	} {
		verdict := verdictAfter(t, test.plan, checkLeaveTogether, func(s *simulation) {
			for _, c := range s.callsOf(callClusterStop) {
				c.to = c.from + test.took
				for i := range c.records {
					c.records[i].RTT = test.rtt
				}
			}
		})
		require.Equal(t, test.isLate, verdict.Violation != nil, "%+v", test)
	}
}

func TestBroadcastMustArriveOverSlowTransport(t *testing.T) {
	const plan = "Nodes=3 Host=ckit RoundTrip=150ms WriteInterval=500ms"
	require.Nil(t, verdictAfter(t, plan, checkBroadcastSent, func(*simulation) {}).Violation)

	parsed, err := Parse(plan)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		s, err := newSimulation(Job{Plan: parsed, Subject: Current, Seed: 1}, nil)
		require.NoError(t, err)
		s.Go(func() { // records a broadcast that the library does not get
			s.Sleep(10 * time.Second)
			origin := s.Process(0)
			s.locked(func() {
				w := &write{id: len(s.writes), key: "lost", origin: origin, at: s.Net.Now(), replacedAt: never, isQueued: true}
				s.writes = append(s.writes, w)
			})
		})
		s.runPhases()
		s.checkHistory()
		isLost := func(f Finding) bool { return f.Check == checkBroadcastSent && !f.MayBeChance }
		require.True(t, slices.ContainsFunc(s.outcome.findings(parsed), isLost))
	})
}

// Under ckit with constant broadcasts, only a report about a vanished address is excused.
func TestAccuracyExcusesOnlyVanishedAddressUnderCkit(t *testing.T) {
	const plan = "Nodes=4 Host=ckit App=status; restart For=3s Node=2 Count=2 Exit=vanish Return=together"
	reportAt := func(pick func(p *process) bool) func(*simulation) {
		return func(s *simulation) {
			victim := s.processes[slices.IndexFunc(s.processes, pick)]
			report := event{kind: "leave", wasMember: true, at: victim.App.startedAt + 200*time.Second}
			report.member.Name = victim.Name
			report.member.Addr = victim.Addr.String()
			s.processes[0].App.events = append(s.processes[0].App.events, report)
			s.suspicions = append(s.suspicions, sighting{victim.Number, report.at})
		}
	}
	hasVanished := func(p *process) bool { return p.App.exit == exitVanish }
	isSuccessor := func(p *process) bool { return p.App.life == 2 }
	require.Nil(t, verdictAfter(t, plan, checkAccuracy, reportAt(hasVanished)).Violation)
	require.NotNil(t, verdictAfter(t, plan, checkAccuracy, reportAt(isSuccessor)).Violation)
}
