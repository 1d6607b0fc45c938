package test

// This file tests Snapshot, Views, and the Change that is passed to NotifyChange.

import (
	"context"
	"fmt"
	"iter"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// The caller owns the snapshot and may modify it.
func TestSnapshotIsDeepCopy(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		m := c.addNode("n1", noPeriodicTasks, func(cfg *memberlist.Config) {
			cfg.Delegate = &hookDelegate{meta: func() []byte { return []byte("meta") }}
		})
		s := m.Snapshot()
		s[0].Node.Meta[0], s[0].Node.Addr[0], s[0].Node.Name = 'X', 99, "changed"
		require.Equal(t, "meta", string(m.LocalNode().Meta))
		require.Equal(t, "127.0.0.1:1", m.LocalNode().Address())
		require.Equal(t, "meta", string(statusOf(m, "n1").Node.Meta))
	})
}

// The Change for a death names the accuser and reports how long the node was a suspect.
func TestChangeDescribesDeath(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		events := new(changeRecorder)
		nodes := c.grow(5, func(cfg *memberlist.Config) {
			if cfg.Name == "n1" {
				cfg.Events = events
			}
		})
		require.NoError(t, nodes[4].Shutdown())
		waitUntil(t, time.Minute, "n5 is declared dead", func() bool {
			return len(events.changesTo("n5", memberlist.StateDead)) == 1
		})
		death := events.changesTo("n5", memberlist.StateDead)[0]
		require.Equal(t, memberlist.StateSuspect, death.From)
		require.NotEmpty(t, death.By)
		require.NotEqual(t, "n5", death.By)
		// Three seconds, minus the time that the suspicion took to reach n1 from the node that
		// declares the death first.
		require.Greater(t, death.SuspectFor, 2*time.Second)
		require.LessOrEqual(t, death.Confirmations, 2)
	})
}

// collect runs an iterator in the background. The returned function reports the values so far.
func collect[T any](seq iter.Seq[T]) func() []T {
	var mu sync.Mutex
	var values []T
	go func() {
		for v := range seq {
			mu.Lock()
			values = append(values, v)
			mu.Unlock()
		}
	}()
	return func() []T {
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		return values
	}
}

// When many members die and others join, every node gets a few views rather than one per change.
// Soon after the last change, all nodes have the same view.
func TestViewsCoalesceManyChanges(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.grow(20)
		var all []func() []memberlist.View
		for _, m := range nodes[:16] {
			all = append(all, collect(m.Views(t.Context(), time.Second)))
		}
		require.Len(t, all[0](), 1, "the current view is yielded immediately")
		for _, m := range nodes[16:] {
			require.NoError(t, m.Shutdown())
		}
		time.Sleep(scenarioTime(30*time.Second, time.Minute))
		for i := range 4 {
			joinNode(t, c.addNode(fmt.Sprintf("new%d", i)), nodes[0])
		}
		time.Sleep(2 * time.Second)
		for _, views := range all {
			require.LessOrEqual(t, len(views()), 4)
			last := views()[len(views())-1]
			require.Equal(t, all[0]()[len(all[0]())-1].ID, last.ID)
			require.Len(t, last.Members, 20)
			require.Equal(t, "n1", last.Members[0].Name)
		}
	})
}

// Only a change in the names or addresses of the members produces a new view.
func TestViewsIgnoreMetadataUpdates(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		meta := []byte("0")
		nodes := c.grow(3, func(cfg *memberlist.Config) {
			cfg.Delegate = &memberlist.Broadcaster{Meta: func() []byte { return meta }}
		})
		views := collect(nodes[0].Views(t.Context(), time.Second))
		for i := range 20 {
			meta = fmt.Append(nil, i)
			require.NoError(t, nodes[1].UpdateNode(time.Second))
			time.Sleep(time.Second)
		}
		require.Len(t, views(), 1)
		require.NoError(t, nodes[2].Leave(time.Second))
		time.Sleep(2 * time.Second)
		require.Len(t, views(), 2)
		require.NotEqual(t, views()[0].ID, views()[1].ID)
	})
}

func TestViewsWithMaximumIntervalYieldOnce(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.grow(3)
		views := collect(nodes[0].Views(t.Context(), math.MaxInt64))
		time.Sleep(time.Second)
		require.NoError(t, nodes[2].Leave(time.Second))
		time.Sleep(time.Duration(numRuns(5, 60)) * time.Minute)
		require.Len(t, views(), 1)
	})
}

func TestViewsEndOnBreakCancelOrShutdown(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		m := c.addNode("a")
		for range m.Views(t.Context(), time.Second) {
			break
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		require.Equal(t, 3*time.Second, measureDuration(func() {
			for range m.Views(ctx, time.Second) {
			}
		}))
		time.AfterFunc(time.Second, func() { _ = m.Shutdown() })
		for range m.Views(context.Background(), time.Second) {
		}
		for range m.Views(context.Background(), time.Second) {
			t.Error("a view after Shutdown")
		}
	})
}

func TestViewsStartWithLocalNode(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var views func() []memberlist.View
		c.addNode("a", func(cfg *memberlist.Config) {
			cfg.Delegate = &attachFunc{attach: func(m *memberlist.Memberlist) error {
				views = collect(m.Views(t.Context(), time.Second))
				require.Empty(t, views(), "during Create")
				return nil
			}}
		})
		require.Len(t, views(), 1)
		require.Len(t, views()[0].Members, 1)
	})
}

func TestViewsAreNotDelayedByMetadataUpdates(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		const interval = 10 * time.Second
		m := c.addNode("a", func(cfg *memberlist.Config) {
			cfg.Delegate = &hookDelegate{meta: func() []byte { return []byte(time.Now().String()) }}
		})
		views := collect(m.Views(t.Context(), interval))
		time.Sleep(interval)
		joinNode(t, c.addNode("b"), m)
		for start := time.Now(); time.Since(start) < interval; time.Sleep(time.Second) {
			require.NoError(t, m.UpdateNode(0))
		}
		require.Len(t, views(), 2)
	})
}
