package test

// This file tests user broadcasts and the Broadcaster.

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// A message that the application broadcasts during Receive is newer than the received message.
func TestBroadcasterPrefersBroadcastFromReceive(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		b := new(memberlist.Broadcaster)
		b.Receive = func(msg []byte) (string, bool) {
			switch string(msg) {
			case "older":
				require.NoError(t, b.Broadcast("k", []byte("newer")))
			case "slow":
				require.NoError(t, b.Broadcast("k", []byte("sent meanwhile")))
				for b.GetBroadcasts(0, 1000) != nil {
				}
			}
			return "k", true
		}
		c.start("n1", noPeriodicTasks, func(cfg *memberlist.Config) { cfg.Delegate = b })
		b.NotifyMsg([]byte("slow"))
		require.Empty(t, b.GetBroadcasts(0, 1000))
		b.NotifyMsg([]byte("older"))
		require.Equal(t, [][]byte{[]byte("newer")}, b.GetBroadcasts(0, 1000))
		b.NotifyMsg([]byte("newest"))
		require.Equal(t, [][]byte{[]byte("newest")}, b.GetBroadcasts(0, 1000))
	})
}

// Packet buffers are reused, but the slice that Receive gets is not.
func TestBroadcasterCopiesReceivedMessage(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var kept []byte
		b := &memberlist.Broadcaster{Receive: func(msg []byte) (string, bool) { kept = msg; return "k", true }}
		c.start("n1", noPeriodicTasks, func(cfg *memberlist.Config) { cfg.Delegate = b })
		packet := []byte("text")
		b.NotifyMsg(packet)
		clear(packet)
		require.Equal(t, "text", string(kept))
		require.Equal(t, [][]byte{[]byte("text")}, b.GetBroadcasts(0, 1000))
	})
}

// An update that each node sends only once travels around a ring. If it were sent to random
// members, it would reach 40% of them.
func TestGossipSingleTransmitFollowsRing(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.growSettled(9, noPushPull, func(cfg *memberlist.Config) {
			cfg.RetransmitMult, cfg.ProbeInterval = 1, 0
			cfg.Delegate = &delegateFuncs{getBroadcasts: func(int, int) [][]byte { return [][]byte{[]byte("text")} }}
		})
		const updates = 100
		reached := 0
		for range updates {
			require.NoError(t, nodes[0].UpdateNode(time.Second))
			time.Sleep(3 * time.Second)
			for _, m := range nodes[1:] {
				if incarnationOf(m, "n1") == incarnationOf(nodes[0], "n1") {
					reached++
				}
			}
		}
		require.Greater(t, reached, 8*updates*9/10)
	})
}

// Messages are delivered in order, even after one slow call. An application that cannot keep up
// gets the newest messages first.
func TestNotifyMsgOrderDependsOnBacklog(t *testing.T) {
	deliveryOrder := func(t *testing.T, takes func(number int) time.Duration) (numbers []int) {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			received := make(chan int, 100)
			nodes := c.growSettled(2, func(cfg *memberlist.Config) {
				cfg.Delegate = &delegateFuncs{notifyMsg: func(msg []byte) {
					received <- int(msg[0])
					time.Sleep(takes(int(msg[0])))
				}}
			})
			for i := range cap(received) {
				require.NoError(t, nodes[0].SendBestEffort(nodes[1].LocalNode(), []byte{byte(i)}))
				time.Sleep(100 * time.Millisecond)
			}
			for range cap(received) {
				numbers = append(numbers, <-received)
			}
			time.Sleep(time.Second)
		})
		return numbers
	}
	once := deliveryOrder(t, func(number int) time.Duration {
		if number == 10 {
			return 5 * time.Second
		}
		return 0
	})
	require.True(t, slices.IsSorted(once), once)

	always := deliveryOrder(t, func(int) time.Duration { return 450 * time.Millisecond })
	require.Less(t, slices.Index(always, 99), 30, "the last message was not delivered promptly: %v", always)
	require.Len(t, slices.Compact(slices.Sorted(slices.Values(always))), 100)
}
