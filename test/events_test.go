package test

// This file tests what the EventDelegate, Changes and Views report, and when.

import (
	"iter"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// No single event is slow, but together they take twice as long as TCPTimeout.
func TestEventsPrecedeUserStateDespiteLongBacklog(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		const numPeers = 4
		peers := c.grow(numPeers, func(cfg *memberlist.Config) {
			cfg.Delegate = &delegateFuncs{localState: func(bool) []byte { return []byte("state") }}
		})
		var numJoins, joinsAtMerge atomic.Int32
		m := c.start("slow", func(cfg *memberlist.Config) {
			cfg.TCPTimeout = time.Second
			cfg.Events = eventFunc(func(memberlist.NodeEventType, *memberlist.Node) {
				time.Sleep(500 * time.Millisecond)
				numJoins.Add(1)
			})
			cfg.Delegate = &delegateFuncs{
				mergeRemoteState: func([]byte, bool) { joinsAtMerge.CompareAndSwap(0, numJoins.Load()) },
			}
		})
		join(t, m, peers[0])
		require.EqualValues(t, numPeers+1, joinsAtMerge.Load(), "joins before MergeRemoteState")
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

func TestViewsStartWithLocalNode(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var views func() []memberlist.View
		c.start("a", func(cfg *memberlist.Config) {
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
		m := c.start("a", func(cfg *memberlist.Config) {
			cfg.Delegate = &delegateFuncs{nodeMeta: func() []byte { return []byte(time.Now().String()) }}
		})
		views := collect(m.Views(t.Context(), interval))
		time.Sleep(interval)
		join(t, c.start("b"), m)
		for start := time.Now(); time.Since(start) < interval; time.Sleep(time.Second) {
			require.NoError(t, m.UpdateNode(0))
		}
		require.Len(t, views(), 2)
	})
}
