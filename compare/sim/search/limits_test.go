package search

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// isJustBelow reports whether a duration is at most a limit, and within a tenth of it.
func isJustBelow(d, limit time.Duration) bool { return limit*9/10 <= d && d <= limit }

// hasFaultJustBelow reports whether a plan has a step of one of the kinds that lasts almost as long
// as a limit.
func hasFaultJustBelow(p Plan, limit time.Duration, kinds ...StepKind) bool {
	return slices.ContainsFunc(p.Steps, func(st Step) bool {
		return slices.Contains(kinds, st.Kind) && isJustBelow(st.For, limit)
	})
}

// The limits are written out as bounds.md states them, so the test fails if the plans or
// assumptions.go move away from that page. Only plans with ordinary conditions count.
func TestPlansSitAtTheLimits(t *testing.T) {
	const numPlans = 2000
	hasLongestPaths := func(su *Setup, paths Paths) bool {
		limit := min(2*su.config.ProbeInterval, su.config.TCPTimeout/8)
		isAtGrafanaLimit := su.isGrafanaHost() && isJustBelow(su.RoundTrip, 300*time.Millisecond)
		return su.Paths == paths && (isJustBelow(su.roundTrip(), limit) || isAtGrafanaLimit)
	}
	hasLongestFault := func(p Plan) bool { return hasFaultJustBelow(p, time.Minute, stepPartition, stepOutage, stepStall) }
	splitsSites := func(st Step) bool { return st.Kind == stepPartition && st.Node == 0 && st.Count > 1 }
	limits := []struct {
		name     string
		minShare float64
		isAt     func(Plan, *Setup) bool
	}{
		{"all pairs at the longest round trip", 0.08, func(_ Plan, su *Setup) bool { return hasLongestPaths(su, pathsEqual) }},
		{"two sites at the longest round trip", 0.08, func(_ Plan, su *Setup) bool { return hasLongestPaths(su, pathsSites) }},
		{"a round trip of two probe intervals", 0.02, func(_ Plan, su *Setup) bool {
			return isJustBelow(su.roundTrip(), 2*su.config.ProbeInterval)
		}},
		{"the round trip of accuracy", 0.01, func(_ Plan, su *Setup) bool {
			return isJustBelow(su.roundTrip(), su.config.ProbeInterval)
		}},
		{"the round trip of reliable messages", 0.005, func(_ Plan, su *Setup) bool {
			return su.MessageInterval > 0 && isJustBelow(su.roundTrip(), su.config.ProbeInterval/2)
		}},
		{"the round trip of the order at Leave", 0.01, func(_ Plan, su *Setup) bool {
			return isJustBelow(su.roundTrip(), 400*time.Millisecond)
		}},
		{"loss", 0.05, func(_ Plan, su *Setup) bool { return su.Loss == 0.05 }},
		{"callbacks", 0.05, func(_ Plan, su *Setup) bool { return su.GetBroadcastsDelay == 20*time.Millisecond }},
		{"transport writes", 0.01, func(_ Plan, su *Setup) bool { return su.WriteDelay == 20*time.Millisecond }},
		{"bandwidth", 0.05, func(_ Plan, su *Setup) bool { return su.narrowestBandwidth() == 128_000 }},
		{"the largest state for a stream", 0.02, func(p Plan, su *Setup) bool {
			return slices.ContainsFunc(p.Steps, func(st Step) bool {
				transfer := su.timeToTransfer(su.Bandwidth, st.Items*(st.Size+writeOverhead), st.Items)
				return st.Kind == stepImport && isJustBelow(4*transfer, su.config.TCPTimeout)
			})
		}},
		{"the longest outage without a death", 0.05, func(p Plan, su *Setup) bool {
			return hasFaultJustBelow(p, su.minSuspicion()/2, stepOutage)
		}},
		{"the longest outage of a reliable message", 0.015, func(p Plan, su *Setup) bool {
			return hasFaultJustBelow(p, (su.config.TCPTimeout-time.Second)/2-su.roundTrip(), stepOutage)
		}},
		{"the longest backlog at Shutdown", 0.05, func(_ Plan, su *Setup) bool {
			return isJustBelow(lastMessageDelay, time.Second) && isJustBelow(time.Duration(su.LastMessages)*lastMessageDelay, 5*time.Second)
		}},
		{"the longest fault", 0.08, func(p Plan, _ *Setup) bool { return hasLongestFault(p) }},
		{"the longest fault on the longest paths", 0.015, func(p Plan, su *Setup) bool {
			return hasLongestFault(p) && hasLongestPaths(su, pathsEqual)
		}},
		{"a split between the most distant sites", 0.01, func(p Plan, su *Setup) bool {
			return slices.ContainsFunc(p.Steps, splitsSites) && hasLongestPaths(su, pathsSites)
		}},
	}
	counts := make([]float64, len(limits))
	for seed := range uint64(numPlans) {
		p := Draw(seed)
		su := p.drawnSetup()
		for i, limit := range limits {
			if su.isOrdinary() && limit.isAt(p, su) {
				counts[i]++
			}
		}
	}
	for i, limit := range limits {
		t.Logf("%4.1f%% %s", 100*counts[i]/numPlans, limit.name)
		require.GreaterOrEqual(t, counts[i]/numPlans, limit.minShare, limit.name)
	}
}

// On the transport of dskit, R is three times the round trip of the network.
func TestLongestRoundTripMeetsCondition(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"Nodes=3":                         1250 * time.Millisecond,
		"AckDelay=20ms":                   1230 * time.Millisecond,
		"Host=ckit Config.TCPTimeout=10s": 300 * time.Millisecond,
		"Config.TCPTimeout=20s":           2 * time.Second,
		"Preset=wan":                      3750 * time.Millisecond,
		"Disorder=true":                   850 * time.Millisecond,
		"Host=dskit":                      83 * time.Millisecond,
	} {
		p, err := Parse(text)
		require.NoError(t, err)
		require.Equal(t, want, p.drawnSetup().longestRoundTrip((*Setup).hasOrdinaryRoundTrip), text)
	}
}
