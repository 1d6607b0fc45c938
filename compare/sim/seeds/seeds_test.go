package seeds

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestFixedSeeds runs the first 20 seeds; make seeds runs more.
func TestFixedSeeds(t *testing.T) {
	for seed := range uint64(20) {
		c := Case{Seed: seed + 1}
		t.Run(c.Args(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if o := Run(New(c), nil); o.Failure != "" {
					t.Errorf("%s\ngo run ./sim/cmd/seeds %s\n%s", o.Failure, c.Args(), New(c))
				}
			})
		})
	}
}

func TestPlanIsDeterministic(t *testing.T) {
	for seed := range uint64(100) {
		require.Equal(t, New(Case{Seed: seed}), New(Case{Seed: seed}))
	}
	require.NotEqual(t, New(Case{Seed: 1}).String(), New(Case{Seed: 2}).String())
}

// Shrinking relies on the remaining faults being unchanged when some are omitted.
func TestPlanSubsetKeepsRemainingFaults(t *testing.T) {
	all := New(Case{Seed: 3})
	require.Greater(t, len(all.Faults), 2)
	some := New(Case{Seed: 3, Nodes: 3, Faults: []int{0, 2}})
	require.Equal(t, []Fault{all.Faults[0], all.Faults[2]}, some.Faults)
	require.Equal(t, 3, some.Nodes)
	require.Equal(t, all.Options, some.Options)
}

func TestShrinkFindsMinimalCase(t *testing.T) {
	c := Shrink(Case{Seed: 3}, func(c Case) bool {
		return slices.Contains(c.Faults, 1) && slices.Contains(c.Faults, 3) && c.Nodes >= 4
	})
	require.Equal(t, Case{Seed: 3, Nodes: 4, Faults: []int{1, 3}}, c)
	require.Equal(t, "-seed 3 -nodes 4 -faults 1,3", c.Args())
	read, err := ParseFaults(FormatFaults(c.Faults))
	require.NoError(t, err)
	require.Equal(t, c.Faults, read)
	none, err := ParseFaults(FormatFaults([]int{}))
	require.NoError(t, err)
	require.NotNil(t, none)
	require.Empty(t, none)
}

// The test falsifies the expected metadata, an incarnation and an event, without the nodes'
// knowledge, and expects the checks to notice.
func TestChecksDetectViolations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(Case{Seed: 1, Nodes: 3, Faults: []int{}})
		w := newSimulation(p, nil)
		defer w.close()
		w.startAll()
		require.NoError(t, w.await(time.Now(), w.convergenceTimeout()))
		w.slots[1].meta = "something else"
		require.ErrorContains(t, w.checkViews(), "has metadata")
		w.slots[1].meta = "life 1"
		require.NoError(t, w.checkViews())
		w.slots[2].maxIncarnation = 0
		require.ErrorContains(t, w.checkIncarnations(w.Node(0), unwrap(w.Node(0)).Snapshot()), "has n2 with incarnation")
		w.Node(0).App.Changed("join", w.Node(0).App.Seen("n1"))
		require.ErrorContains(t, w.check(), "event join")
	})
}
