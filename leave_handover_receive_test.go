package memberlist

// This file tests the recognition of retransmitted handover packets.

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRecentPacketsRemembersOnlyTheLatest(t *testing.T) {
	const numPackets = 3*numRecentPackets + 1
	var recent recentPackets
	for seq := range uint32(numPackets) {
		recent.add(newPacketID("n1", seq, nil))
	}
	require.True(t, recent.contains(newPacketID("n1", numPackets-numRecentPackets, nil)))
	require.False(t, recent.contains(newPacketID("n1", numPackets-2*numRecentPackets-1, nil)))
}

func TestRecentPacketsDistinguishesSenderSequenceAndData(t *testing.T) {
	list := messageList(nil).add([]byte("message"))
	var recent recentPackets
	recent.add(newPacketID("n1", 1, list))
	require.True(t, recent.contains(newPacketID("n1", 1, list)))
	require.False(t, recent.contains(newPacketID("n2", 1, list)))
	require.False(t, recent.contains(newPacketID("n1", 2, list)))
	require.False(t, recent.contains(newPacketID("n1", 1, list.add([]byte("another")))))
}
