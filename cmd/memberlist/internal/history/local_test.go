package history

// This file tests the journals of a member that advertises a local address.

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// The acks for a member go to its advertised address too, so its own probes need the TCP fallback.
func TestWhyDoesNotBlameUDPForLoopbackAddress(t *testing.T) {
	s := newScenario("a", "b", "x")
	s["x"].addr, s["x"].mayBeElsewhere, s["x"].hasRemotePeer = "127.0.0.1:7946", true, true
	s.dies("x", 0, 0, "a", "b")
	s["x"].state = memberlist.StateDead
	for i := range 20 {
		s.observe("x", float64(i), 0, memberlist.ReasonOnlyStreams, "a", "")
	}
	found := s.explain()
	require.Len(t, found, 1)
	require.Contains(t, found[0].Text, "x advertises 127.0.0.1:7946")
}
