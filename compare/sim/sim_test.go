package sim

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
)

func TestViewsTrackMembershipChanges(t *testing.T) {
	for name, libraries := range map[string][2]node.Library{
		Theirs: {theirs.Library{}, nil}, Ours: {ours.Library{}, nil}, Mixed: {theirs.Library{}, ours.Library{}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := NewCluster(ClusterOptions{Size: 6, Spare: 1, Library: libraries[0], Other: libraries[1], Seed: 1})
				defer c.Close()
				require.NoError(t, c.Form())
				whole := func(why string) {
					t.Helper()
					// v0.7.0 sometimes needs a push/pull or two.
					_, whole := c.Views.Await(5 * time.Minute)
					require.True(t, whole, why)
					require.NoError(t, c.Check())
				}
				require.Zero(t, c.Views.Wrong())

				killed := c.Net.Now()
				c.Kill(3)
				require.Equal(t, 5, c.Views.Wrong(), "five views still list the killed node")
				whole("after a crash")
				require.Greater(t, c.Net.Now()-killed, 2*time.Second)
				require.Len(t, c.Changes(func(c Change) bool { return !c.Present && c.Subject == 3 }), 5)

				require.NoError(t, c.Start(6))
				require.Equal(t, 5+5, c.Views.Wrong(), "the new node and its five peers do not know each other yet")
				_, err := c.Node(6).Join(c.Addr(0))
				require.NoError(t, err)
				whole("after a join")

				c.Leave(2, 5*time.Second)
				c.Kill(2)
				whole("after a leave") // a node that misses the message has to suspect it first
				require.NoError(t, c.Start(2))
				_, err = c.Node(2).Join(c.Addr(0))
				require.NoError(t, err)
				whole("after the node that left returned at a new address")
			})
		})
	}
}

// v0.7.0 does not heal a partition by itself; its users rejoin periodically to achieve that.
func TestRejoiningHealsAPartition(t *testing.T) {
	for _, rejoin := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := NewCluster(ClusterOptions{Size: 8, Library: theirs.Library{}, Rejoin: rejoin, Seed: 1})
			defer c.Close()
			require.NoError(t, c.Form())
			c.Separate(1, 0, 1, 2, 3).For(2 * time.Minute)
			_, whole := c.Views.Await(2 * time.Minute)
			require.Equal(t, rejoin, whole)
		})
	}
}

func TestSummaryIsMedianAndWorstOfSums(t *testing.T) {
	var outcomes []Outcome
	for i, values := range [][2]float64{{1, 2}, {10, 20}} {
		for k, value := range values[:] {
			outcomes = append(outcomes, Outcome{
				Experiment: []string{"grid/a", "grid/b"}[k], Variant: Ours, Seed: uint64(i),
				Values: map[string]float64{"fp": value}, Samples: map[string][]float64{"first": {value, notReached}},
			})
		}
	}
	require.Equal(t, "16.5 (30)", Row{Key: "fp"}.summarize("grid/*", Ours, outcomes).String())
	require.Equal(t, "never", Row{Key: "first", Quantile: 0.99}.summarize("grid/a", Ours, outcomes).String())
	require.Equal(t, "", Row{Key: "fp"}.summarize("grid/*", Theirs, outcomes).String())
}

// When the CPUs are overloaded, acks are late. The cluster must recover from that by itself.
func TestClusterRecoversFromAnOverload(t *testing.T) {
	limits := map[string]float64{"overload-256": 15, "overload-loss": 15, "overload-stop": 15, "overload-half": 30}
	for _, e := range Scale() {
		limit, measured := limits[e.Name]
		if !measured {
			continue
		}
		delete(limits, e.Name)
		Job{Variant: Variant{Name: Ours}, Seed: 1}.Do(t, e, nil, func(o Outcome) {
			for _, figure := range []string{"whole", "rest"} {
				require.GreaterOrEqual(t, o.Values[figure], 0.0, "%s: %s", e.Name, figure)
				require.Less(t, o.Values[figure], limit, "%s: %s", e.Name, figure)
			}
		})
	}
	require.Empty(t, limits)
}

// The reaction to a crash can overload a small cluster on slow CPUs too, so its nodes must be able
// to back off as far as the nodes of a large one. Single runs vary, so most of them must be timely.
func TestSmallClusterRecoversFromAnOverload(t *testing.T) {
	limits := map[string]float64{"whole": 15, "rest": 35}
	for _, size := range []int{8, 24} {
		e := &Experiment{Name: "overload-small", Size: size, Unformed: true, Run: overload(2, kill(1))}
		const numRuns = 7
		numTimely := map[string]int{}
		for seed := range uint64(numRuns) {
			Job{Variant: Variant{Name: Ours}, Seed: seed + 1}.Do(t, e, nil, func(o Outcome) {
				for figure, limit := range limits {
					if value := o.Values[figure]; value != notReached && value < limit {
						numTimely[figure]++
					}
				}
			})
		}
		for figure, limit := range limits {
			require.Greater(t, numTimely[figure], numRuns/2, "%d nodes: runs with %s below %v s", size, figure, limit)
		}
	}
}
