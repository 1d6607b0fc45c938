package test

// This file tests what the EventDelegate, Changes and Views report, and when.

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// No single event is slow, but together they take twice as long as TCPTimeout.
func TestEventsPrecedeUserStateHoweverLongTheyTakeInTotal(t *testing.T) {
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
