package main

// This file tests that the notes of doctor do not ask for an address that it has already checked.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The address that has just returned a list is not another address of the name.
func TestDoctorDoesNotSuggestAddressOfLastLeaver(t *testing.T) {
	t.Parallel()
	n := newRealTimeNetwork(t)
	last := n.startNode("a")
	addr := addrOf(last)
	require.NoError(t, last.Leave(time.Second))
	env := n.withHost(map[string]string{"kv.test.": addr, "127.0.0.1": addr, "::1": addr}, "127.0.0.1", "::1")
	out, status := runIn(t, env, "doctor", "-timeout", generousTimeout.String(), "kv.test.")
	require.Equal(t, exitOK, status, out)
	require.NotContains(t, out, "also has the address")
}

func TestDoctorDoesNotAskForAddressThatWasGiven(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		nodes := n.startCluster([]string{"a", "b", "c"}, withoutReconnecting)
		addr := addrOf(nodes[2])
		require.NoError(t, nodes[2].Shutdown())
		time.Sleep(2 * time.Minute)
		out, _, _ := n.runCLI("doctor", addrOf(nodes[0]))
		require.Contains(t, out, "add its address")
		out, _, _ = n.runCLI("doctor", addrOf(nodes[0]), addr)
		require.Contains(t, out, "c is no longer in the member lists")
		require.Contains(t, out, "last seen at "+addr)
		require.NotContains(t, out, "add its address")
	})
}
