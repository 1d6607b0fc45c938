package search

import (
	"errors"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/cluster"
)

func TestPlanIsDeterministicAndParses(t *testing.T) {
	for seed := range uint64(300) {
		p := Draw(seed)
		require.Equal(t, p, Draw(seed))
		parsed, err := Parse(p.String())
		require.NoError(t, err)
		require.Equal(t, p.String(), parsed.String())
		require.Equal(t, p.Steps, parsed.Steps)
	}
}

func TestPlansUseEverySettingAndStep(t *testing.T) {
	var all strings.Builder
	for seed := range uint64(5000) {
		all.WriteString(" " + Draw(seed).String() + " ")
	}
	dimensions := slices.Concat(ordinaryDimensions, independentDimensions)
	for _, a := range aims {
		dimensions = append(dimensions, a.dimensions...)
	}
	for _, d := range dimensions {
		require.True(t, strings.Contains(all.String(), " "+d.name+"="), d.name)
	}
	for _, kind := range stepKinds() {
		require.True(t, strings.Contains(all.String(), "; "+string(kind.name)+" "), kind.name)
	}
}

func TestParseRejectsMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"Nodse=3":                     "no field Nodse",
		"Nodes=1":                     "at least two nodes",
		"Host=consul":                 `unknown Host "consul"`,
		"Config.ProbeInterval=3":      "missing unit",
		"RoundTrip=1s Paths=ring":     `unknown Paths "ring"`,
		"Paths=sites":                 "needs a RoundTrip",
		"Host=dskit Preset=wan":       "LAN preset",
		"; outgae For=1s":             `unknown step "outgae"`,
		"; rotate":                    "does not work with these settings",
		"; restart Exit=kill":         `unknown Exit "kill"`,
		"; outage Node=-1":            "negative",
		"Nodes=3; outage For=1s; ; x": "empty step",
	} {
		_, err := Parse(text)
		require.ErrorContains(t, err, want, text)
	}
}

func TestShrinkFindsTheCause(t *testing.T) {
	p, err := Parse("Nodes=40 KeySize=16 Loss=0.05 App=map; rotate For=3s; outage For=2s Count=9; stall For=5s")
	require.NoError(t, err)
	shrunk := Shrink(p, func(p Plan) bool {
		su, err := p.setup()
		require.NoError(t, err)
		return su.Nodes >= 3 && su.hasMap() && p.hasStep("rotate") && p.hasStep("outage")
	})
	require.Equal(t, "Nodes=3 KeySize=16 App=map; rotate For=3s; outage For=2s", shrunk.String())
}

// compareFake returns the findings for a plan whose only metric has the values that value returns.
func compareFake(value func(Version) float64) []Finding {
	e := &Examiner{Subject: Current, Baselines: []Version{Released}, Run: func(j Job) (Outcome, error) {
		o := newOutcome()
		o.Measurements[metricHealing] = Measurement{Value: value(j.Subject), Margin: 2}
		return o, nil
	}}
	_, findings := e.Examine(Plan{}, 1)
	return findings
}

// The worst case for a comparison is a metric that is either very low or very high, with both
// versions.
func TestComparisonIgnoresChance(t *testing.T) {
	const numPlans = 20_000
	rng := rand.New(rand.NewPCG(1, 1))
	numFindings := 0
	for range numPlans {
		numFindings += len(compareFake(func(Version) float64 { return pick(rng, 1.0, 50.0) }))
	}
	require.Less(t, numFindings, numPlans/2000)
}

func TestComparisonFindsFrequentDifference(t *testing.T) {
	const numPlans = 200
	rng := rand.New(rand.NewPCG(1, 1))
	numFindings := 0
	for range numPlans {
		numFindings += len(compareFake(func(v Version) float64 {
			if v == Current {
				return pick(rng, 1.0, 50.0, 50.0, 50.0)
			}
			return 1
		}))
	}
	require.Greater(t, numFindings, numPlans/2)
}

func TestComparisonReportsFailureInFurtherRun(t *testing.T) {
	const firstSeed = 1
	e := &Examiner{Subject: Current, Baselines: []Version{Released}, Run: func(j Job) (Outcome, error) {
		o := newOutcome()
		o.Measurements[metricHealing] = Measurement{Value: 1}
		if j.Subject == Current && j.Seed != firstSeed {
			return o, errors.New("panic")
		}
		if j.Subject == Current {
			o.Measurements[metricHealing] = Measurement{Value: 50}
		}
		return o, nil
	}}
	_, findings := e.Examine(Plan{}, firstSeed)
	require.Equal(t, []Finding{{Check: checkCompletes, Violation: Violation{Description: "panic", Seed: firstSeed + 1}}}, findings)
}

func TestComparisonAllowsCostThatBuysBetterResult(t *testing.T) {
	outcome := func(traffic, falsePositives float64) Outcome {
		o := newOutcome()
		o.Measurements[metricTraffic] = Measurement{Value: traffic, Buys: []Metric{metricFalsePositives}}
		o.Measurements[metricFalsePositives] = Measurement{Value: falsePositives}
		return o
	}
	c := comparison{baseline: Released}
	require.Equal(t, []Metric{metricTraffic}, c.worseMetrics(pair{outcome(100, 0), outcome(1, 0)}))
	require.Empty(t, c.worseMetrics(pair{outcome(100, 0), outcome(1, 5)}))
}

func TestComparisonAcceptsSlowLeaveOnlyAfterCrashWithWANPreset(t *testing.T) {
	isAccepted := func(text string, baseline Version, seconds float64) bool {
		plan, err := Parse(text)
		require.NoError(t, err)
		return comparison{plan: plan, baseline: baseline}.isKnownCost(metricLongest(callLeave, false), seconds, 0.5)
	}
	const crash = "Nodes=4 Preset=wan; stop Exit=vanish"
	require.True(t, isAccepted(crash, Reference, 3.4))
	require.False(t, isAccepted(crash, Reference, 5))
	require.False(t, isAccepted(crash, Released, 3.4))
	require.False(t, isAccepted("Nodes=4; stop Exit=vanish", Reference, 3.4))
	require.False(t, isAccepted("Nodes=4 Preset=wan; stop Exit=leave", Reference, 3.4))
}

// Each write reaches exactly one of three peers, whichever version sends it.
func TestMissedWritesCountForEveryVersion(t *testing.T) {
	plan, err := Parse("Nodes=4 App=once NoState=true NoRelay=true Config.ProbeInterval=600ms; burst At=10s Items=30")
	require.NoError(t, err)
	for _, subject := range []Version{Current, Reference} {
		synctest.Test(t, func(t *testing.T) {
			o, err := Job{Plan: plan, Subject: subject, Seed: 1}.Run(nil)
			require.NoError(t, err)
			require.InDelta(t, 200.0/3, o.Measurements[metricLateWrites].Value, 0.1, subject)
		})
	}
}

func readDoc(t *testing.T, name string) string {
	text, err := os.ReadFile("../../../docs/reference/" + name)
	require.NoError(t, err)
	return string(text)
}

func TestEveryGuaranteeHasChecks(t *testing.T) {
	var stated, checked []string
	heading := regexp.MustCompile(`(?m)^### (\d+)\. (.*)$`)
	for _, match := range heading.FindAllStringSubmatch(readDoc(t, "guarantees.md"), -1) {
		stated = append(stated, match[1]+" "+strings.ReplaceAll(match[2], "`", ""))
	}
	for _, check := range Checks {
		if name, _, _ := strings.Cut(string(check), ":"); '1' <= name[0] && name[0] <= '9' {
			checked = append(checked, name)
		}
	}
	require.Equal(t, stated, slices.Compact(checked))
}

func TestEveryCostIsDocumented(t *testing.T) {
	page, err := os.ReadFile("accepted.md")
	require.NoError(t, err)
	for _, k := range costs {
		require.True(t, strings.Contains(string(page), "\n| "+k.situation), k.situation)
	}
}

func TestEveryUpgradeCostHasUpgradeStep(t *testing.T) {
	changelog, err := os.ReadFile("../../../CHANGELOG.md")
	require.NoError(t, err)
	text := strings.Join(strings.Fields(string(changelog)), " ")
	for _, k := range upgradeCosts {
		require.True(t, strings.Contains(text, k.situation), k.situation)
	}
}

func TestStalledProcessDoesNotUpdate(t *testing.T) {
	plan, err := Parse("Nodes=3 Host=ckit; stall For=10s; update At=3s")
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		o, err := Job{Plan: plan, Subject: Current, Seed: 1}.Run(nil)
		require.NoError(t, err)
		require.NotContains(t, o.Measurements, metricLongest(callUpdate, true))
	})
}

// A check can only fail if the simulation makes the calls and records their results.
func TestRunAppliesChecksAndMeasures(t *testing.T) {
	plan, err := Parse("Nodes=4 MessageInterval=200ms WriteInterval=500ms LastWrites=3; stop Exit=vanish Node=3")
	require.NoError(t, err)
	for _, subject := range []Version{Current, Reference} {
		synctest.Test(t, func(t *testing.T) {
			o, err := Job{Plan: plan, Subject: subject, Seed: 1}.Run(nil)
			require.NoError(t, err)
			require.Greater(t, o.Measurements[metricDetection].Value, 4.0, "the minimum suspicion timeout")
			require.Contains(t, o.Measurements, metricLost(callReliable, false))
			require.Zero(t, o.Measurements[metricLost(callReliable, false)].Value)
			if subject == Reference {
				require.Empty(t, o.Verdicts)
				return
			}
			for _, check := range []Check{checkDetection, checkReliableSucceeds, checkLeaveBroadcasts, checkHandedOver, checkIdle} {
				require.Contains(t, o.Verdicts, check)
				require.True(t, o.Verdicts[check].CouldFail, check)
				require.Empty(t, o.Verdicts[check].Violation)
			}
		})
	}
}

func TestComparisonIgnoresShareOfFewCases(t *testing.T) {
	outcome := func(sh share) Outcome {
		s := &simulation{outcome: newOutcome()}
		s.measureShare(metricLateWrites, sh)
		return s.outcome
	}
	c := comparison{baseline: Released}
	require.Empty(t, c.worseMetrics(pair{outcome(share{numCases: 3, numHits: 1}), outcome(share{numCases: 3})}))
	require.NotEmpty(t, c.worseMetrics(pair{outcome(share{numCases: 30, numHits: 10}), outcome(share{numCases: 30})}))
}

func TestComparisonFailsOnlyOnCorpus(t *testing.T) {
	require.False(t, Finding{Check: checkBeatsReference}.IsFailure())
	require.True(t, Finding{Check: checkBeatsReference, Plan: Plan{IsFromCorpus: true}}.IsFailure())
}

func TestExamineRequiresRecurrenceOnlyForChance(t *testing.T) {
	passes := func(*simulation) {}
	isLate := func(s *simulation) { s.expectWithin(checkBroadcastSent, 2*time.Second, time.Second, "a write") }
	neverArrives := func(s *simulation) { s.expectWithin(checkBroadcastSent, never, time.Second, "a write") }
	losesData := func(s *simulation) { s.expect(checkLeaveState, false, "a write is lost") }
	type runs = []func(*simulation)
	for name, test := range map[string]struct {
		runs     runs // any further run passes
		failures []Check
	}{
		"late once":           {runs{isLate}, nil},
		"late repeatedly":     {runs{isLate, isLate, passes, isLate, isLate}, []Check{checkBroadcastSent}},
		"missing once":        {runs{neverArrives}, []Check{checkBroadcastSent}},
		"missing in a replay": {runs{isLate, neverArrives}, []Check{checkBroadcastSent}},
		"lost once":           {runs{losesData}, []Check{checkLeaveState}},
		"lost in a replay":    {runs{isLate, losesData}, []Check{checkLeaveState}},
	} {
		e := &Examiner{MustRecur: true}
		e.Run = func(Job) (Outcome, error) {
			s := &simulation{Cluster: new(cluster.Cluster[*app]), outcome: newOutcome()}
			if e.NumRuns < len(test.runs) {
				test.runs[e.NumRuns](s)
			}
			return s.outcome, nil
		}
		_, findings := e.Examine(Plan{}, 1)
		require.NotEmpty(t, findings, name)
		var failures []Check
		for _, f := range findings {
			if f.IsFailure() {
				failures = append(failures, f.Check)
			}
		}
		require.Equal(t, test.failures, failures, name)
	}
}

func TestCorpusParses(t *testing.T) {
	text, err := os.ReadFile("corpus.txt")
	require.NoError(t, err)
	entries, err := ParseCorpus(string(text))
	require.NoError(t, err)
	require.NotEmpty(t, entries)
	for _, e := range entries {
		parsed, err := ParseCorpusLine(e.Plan.String())
		require.NoError(t, err)
		require.Equal(t, e.Plan, parsed)
	}
}

func TestCorpusRejectsMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"Nodes=3 | allows deaths":                              "because REASON",
		"Nodes=3 | allows deaths, because ":                    "because REASON",
		"Nodes=3 | deaths, because of the outage":              "allows MISHAP",
		"\nNodes=3\n\t| allows failed Jion, because it is cut": `line 2: search: unknown mishap "failed Jion"`,
		"| allows deaths, because of the outage":               "line 1: search: the line has no plan",
	} {
		_, err := ParseCorpus(text)
		require.ErrorContains(t, err, want, text)
	}
}

func TestCorpusPlanAllowsOnlyItsExemptions(t *testing.T) {
	const plan = "Nodes=2 App=map LastWrites=1 LeaveTimeout=30s; outage For=40s; stop At=1s Exit=leave"
	for exemptions, want := range map[string][]Check{
		"":                                 corpusChecks,
		"| allows deaths, because x":       {checkNoFailedCalls, checkNoLostWrites},
		"| allows failed Leave, because x": {checkNoDeaths, checkNoLostWrites},
		"| allows lost writes, because x | allows failed Join, because x": {checkNoDeaths, checkNoFailedCalls},
	} {
		p, err := ParseCorpusLine(plan + exemptions)
		require.NoError(t, err)
		synctest.Test(t, func(t *testing.T) {
			o, err := Job{Plan: p, Subject: Current, Seed: 1}.Run(nil)
			require.NoError(t, err)
			var violated []Check
			for _, f := range o.findings(p) {
				violated = append(violated, f.Check)
				require.Equal(t, f.Check != checkNoLostWrites, f.MayBeChance, f.Check)
			}
			require.Equal(t, want, violated, exemptions)
		})
	}
}
