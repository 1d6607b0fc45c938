package worse

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestScenarioIsDeterministicAndParses(t *testing.T) {
	for seed := range uint64(200) {
		p := Draw(seed)
		require.Equal(t, p, Draw(seed))
		again, err := Parse(p.String())
		require.NoError(t, err)
		require.Equal(t, p, again)
	}
	_, err := Parse("nodes=3 nothing=1")
	require.ErrorContains(t, err, "nothing=1")
}

// TestKnownFileParses checks that every line of known.txt is valid.
func TestKnownFileParses(t *testing.T) {
	text, err := os.ReadFile("known.txt")
	require.NoError(t, err)
	_, err = ReadKnown(string(text))
	require.NoError(t, err)
}

func TestWithoutExcludesFoundScenarios(t *testing.T) {
	found := []Scenario{{"relay=no", "senders=1"}}
	require.Equal(t, Scenario{"loss=0.2", "relay=no"}, Scenario{"loss=0.2", "relay=no", "senders=1"}.Without(found))
	require.Equal(t, Scenario{"relay=no"}, Scenario{"relay=no"}.Without(found))
}

// A known difference hides one metric in certain scenarios, up to its limit.
func TestKnownDifferenceHasALimit(t *testing.T) {
	known, err := ReadKnown("dial=* relay=no | false deaths | 10 # why\n")
	require.NoError(t, err)
	worse := func(p Scenario, metric string, by float64) bool {
		return slices.ContainsFunc(known.MetricsOf(p), func(f Metric) bool { return f.Worse(Outcome{metric: by}, Outcome{metric: 0}) })
	}
	require.False(t, worse(Scenario{"dial=5s", "nodes=3", "relay=no"}, "false deaths", 10))
	require.True(t, worse(Scenario{"dial=5s", "relay=no"}, "false deaths", 11))
	require.True(t, worse(Scenario{"relay=no"}, "false deaths", 10))
	require.True(t, worse(Scenario{"dial=5s", "relay=no"}, "Join: errors, %", 10))

	known, err = ReadKnown("relay=no | Join* | 10")
	require.NoError(t, err)
	require.False(t, worse(Scenario{"relay=no"}, "Join: errors, %", 10))
	require.True(t, worse(Scenario{"relay=no"}, "Leave: errors, %", 10))
}

func TestWorseIgnoresCostsOfBrokenCluster(t *testing.T) {
	packets := Metric{Name: "packets", Cost: true}
	ours := Outcome{"packets": 20, wrongEntries.Name: 0}
	require.True(t, packets.Worse(ours, Outcome{"packets": 0, wrongEntries.Name: 0}))
	require.True(t, packets.Worse(Outcome{"packets": 20, unseenJoins.Name: 0}, Outcome{"packets": 0, unseenJoins.Name: 10}))
	require.False(t, packets.Worse(Outcome{"packets": 20, unseenJoins.Name: 0}, Outcome{"packets": 0, unseenJoins.Name: 100}))
	require.False(t, packets.Worse(ours, Outcome{"packets": 0, wrongEntries.Name: 87}))
}

// Broadcasts that only this library delivers may be late, but those that both deliver may not.
func TestAlignDelaysComparesEqualShares(t *testing.T) {
	outcome := func(soon, late int) Outcome {
		o := Outcome{deliveryRate.Name: float64(soon + late)}
		o.recordDelays(slices.Concat(slices.Repeat([]float64{1}, soon), slices.Repeat([]float64{30}, late)))
		return o
	}
	worse := func(ours, theirs Outcome) bool {
		ours.AlignDelays(theirs)
		return medianDelay.Worse(ours, theirs) || p95Delay.Worse(ours, theirs)
	}
	require.False(t, worse(outcome(20, 60), outcome(20, 0)))
	require.True(t, worse(outcome(15, 65), outcome(20, 0)))
	require.True(t, worse(outcome(5, 5), outcome(20, 0)))
}

// Two of the five settings together make a metric worse. With every second seed it is also worse
// without them.
func TestShrinkFindsTheCause(t *testing.T) {
	run := func(p Scenario, seed uint64) (ours, theirs Outcome, err error) {
		took := 1.0
		if p.has(Scenario{"loss=0.2", "relay=no"}) || seed%2 == 0 {
			took = 50
		}
		return Outcome{Metrics[0].Name: took}, Outcome{Metrics[0].Name: 1}, nil
	}
	p := Scenario{"loss=0.2", "nodes=30", "preset=wan", "relay=no", "write=1ms"}
	found, err := Compare(p, 1, Metrics, run)
	require.NoError(t, err)
	require.Len(t, found, 1)
	require.Equal(t, Scenario{"loss=0.2", "relay=no"}, Shrink(found[0], 1, run).Scenario)
}

// A metric that is better as often as it is worse is not a finding. A metric that is usually worse
// is.
func TestConfirmComparesMeans(t *testing.T) {
	betterEach := func(nth uint64) PairRunner {
		return func(_ Scenario, seed uint64) (ours, theirs Outcome, err error) {
			ours, theirs = Outcome{startupTime.Name: 10}, Outcome{startupTime.Name: 2}
			if seed%nth == 0 {
				ours, theirs = theirs, ours
			}
			return ours, theirs, nil
		}
	}
	require.False(t, Confirm(Finding{Metric: startupTime}, 1, betterEach(2)))
	require.True(t, Confirm(Finding{Metric: startupTime}, 1, betterEach(4)))
}

// Harm in one run out of ten is found and shrunk to its cause, unless v0.7.0 suffers it just as
// often.
func TestFindRareDetectsOccasionalHarm(t *testing.T) {
	run := func(p Scenario, seed uint64) (ours, theirs Outcome, err error) {
		ours, theirs = Outcome{wrongEntries.Name: 0}, Outcome{wrongEntries.Name: 0}
		if seed%10 == 0 && p.Get("swap") != "" {
			ours[wrongEntries.Name] = 8
		}
		if seed%10 == 5 && p.Get("loss") != "" {
			theirs[wrongEntries.Name] = 8
		}
		return ours, theirs, nil
	}
	f, is := FindRare(Scenario{"nodes=5", "swap=0s"}, wrongEntries, 1, run)
	require.True(t, is)
	require.Equal(t, Scenario{"swap=0s"}, ShrinkRare(f, 1, run).Scenario)
	for _, p := range []Scenario{{"nodes=5"}, {"loss=0.2", "swap=0s"}} {
		_, is = FindRare(p, wrongEntries, 1, run)
		require.False(t, is, p)
	}
}

// TestBaselineScenarioSucceeds checks that both libraries work correctly without unusual settings.
func TestBaselineScenarioSucceeds(t *testing.T) {
	for _, theirs := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			Job{Scenario: Scenario{"nodes=5", "visits=10"}, Theirs: theirs, Seed: 1}.Run(nil, func(o Outcome) {
				require.Zero(t, o["wrong entries at the end, %"])
				require.Zero(t, o["false deaths"])
				require.InDelta(t, 4.5, o["traffic: packets per node and second"], 1, "a ping and an ack, and 40 broadcasts four times in a minute")
				require.Zero(t, o["visits: broadcasts just after Join that nobody heard, %"])
				require.Greater(t, o["broadcasts: heard, %"], 90.0)
				require.Less(t, o["lost machine: until all see it, s"], 30.0)
			})
		})
	}
}

// TestPastRegressionsStayFixed runs scenarios in which v0.7.0 once did better.
func TestPastRegressionsStayFixed(t *testing.T) {
	scenarios := []Scenario{
		{"nodes=30", "relay=no"}, {"senders=1", "text=equal"}, {"app=once", "nodes=3"}, {"app=confirmed"}, {"app=fill"}, {"visits=50"},
		{"GossipInterval=5s"}, {"GossipNodes=0"}, {"dial=20s"}, {"app=fill", "update=300ms"},
		{"burst=300", "nodes=30", "relay=no"}, {"mixed=even", "write=300ms"}, {"dial=1s", "mixed=even", "nodes=4"},
		{"app=fill", "nodes=3", "write=300ms"}, {"from=gateway", "mixed=even", "preset=wan"},
		{"GossipNodes=2", "app=long", "rate=30"}, {"RetransmitMult=10", "burst=300", "relay=no"}, {"GossipNodes=0", "deaf=40s", "returns=15s"},
		{"from=port", "split=12s"}, {"mixed=even", "nodes=2", "stay=0s", "vet=20ms"}, {"ask=300ms", "mixed=odd"},
		{"DisableTcpPings=true", "ack=300ms", "mixed=even"},
	}
	run := func(p Scenario, seed uint64) (ours, theirs Outcome, err error) {
		for _, j := range []Job{{Scenario: p, Seed: seed}, {Scenario: p, Seed: seed, Theirs: true}} {
			synctest.Test(t, func(*testing.T) {
				j.Run(nil, func(o Outcome) {
					if j.Theirs {
						theirs = o
					} else {
						ours = o
					}
				})
			})
		}
		return ours, theirs, nil
	}
	metrics := slices.DeleteFunc(slices.Clone(Metrics), func(f Metric) bool { return strings.HasPrefix(f.Name, "processor time") })
	for _, p := range scenarios {
		found, err := Compare(p, 1, metrics, run)
		require.NoError(t, err)
		// A v0.7.0 node that leaves last waits for its timeout; see known.txt.
		if p.Get("mixed") != "" {
			found = slices.DeleteFunc(found, func(f Finding) bool { return strings.HasPrefix(f.Metric.Name, "Leave of all at once") })
		}
		// With this many metrics, three runs occasionally agree by chance.
		for _, f := range found {
			again, err := Compare(p, 1+repeats, []Metric{f.Metric}, run)
			require.NoError(t, err)
			if len(again) > 0 {
				t.Errorf("go run ./sim/cmd/worse -program '%v': %v", p, f)
			}
		}
	}
}
