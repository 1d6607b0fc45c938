package observed

// This file defines the states of a node in which the methods and the delegates are compared.

import (
	"time"

	"github.com/stretchr/testify/require"
)

type state string

const (
	alone         state = "alone"
	joined        state = "joined"
	afterLeave    state = "after Leave"
	afterShutdown state = "after Shutdown"
)

var states = []state{alone, joined, afterLeave, afterShutdown}

// enter returns a node in the given state, and a peer that the node has joined unless it is alone.
// Neither has calls recorded yet.
func (w *world) enter(s state, options ...option) (node, peer *app) {
	peer = w.start("peer", options...)
	node = w.start("node", options...)
	if s != alone {
		w.join(node, peer)
		time.Sleep(node.config.TCPTimeout) // see TestLeaveSoonAfterJoin
	}
	switch s {
	case afterLeave:
		require.NoError(w.t, node.Leave(timeout))
		time.Sleep(gossipTime)
	case afterShutdown:
		require.NoError(w.t, node.Shutdown())
		// Keep the peer from declaring the node dead at a random time during the scenario.
		time.Sleep(20 * time.Second)
	}
	node.take()
	peer.take()
	return node, peer
}
