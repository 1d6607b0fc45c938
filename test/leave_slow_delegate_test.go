package test

// This file tests how Leave takes the broadcasts from a GetBroadcasts that is slow or blocks.

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// GetBroadcasts works on each message, as if to sign it, so a call for many packets takes over a
// second.
func TestLeaveWaitsForSlowCallsDuringBacklog(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var received messageSet
		c.grow(1, received.record)
		queue := newBroadcastQueue(2)
		m := c.grow(1, getBroadcastsOption(func(overhead, limit int) [][]byte {
			msgs := queue.GetBroadcasts(overhead, limit)
			time.Sleep(time.Duration(len(msgs)) * 5 * time.Millisecond)
			return msgs
		}))[1]
		msgs := queueNumbered(func(msg []byte) { queue.QueueBroadcast(plainBroadcast(msg)) }, 250, 100)
		require.NoError(t, m.Leave(time.Minute))
		require.True(t, m.HandedOver())
		require.Zero(t, received.numMissing(msgs))
	})
}

// slowForEachMessage returns the option for a Delegate that takes 10 ms for each of the pending
// messages, which have 100 bytes. A call for eight packets thus takes over a second.
func slowForEachMessage(pending chan []byte) option {
	return getBroadcastsOption(func(overhead, limit int) (msgs [][]byte) {
		for ; len(pending) > 0 && limit >= overhead+100; limit -= overhead + 100 {
			time.Sleep(10 * time.Millisecond)
			msgs = append(msgs, <-pending)
		}
		return msgs
	})
}

func TestCloseTakesBacklogOfDelegateThatIsSlowForEachMessage(t *testing.T) {
	for name, test := range map[string]struct {
		gossipsFor time.Duration
		burst      int
	}{"idle": {}, "gossiping": {gossipsFor: time.Second}, "bursts": {burst: 16}} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				var received messageSet
				c.grow(1, received.record)
				pending := make(chan []byte, 200)
				m := c.grow(1, slowForEachMessage(pending), func(cfg *memberlist.Config) { cfg.GossipBurst = test.burst })[1]
				msgs := queueNumbered(func(msg []byte) { pending <- msg }, cap(pending), 100)
				time.Sleep(test.gossipsFor)

				require.NoError(t, m.Close())
				require.Zero(t, received.numMissing(msgs))
				require.True(t, m.HandedOver())
			})
		})
	}
}

// Half of the timeout is enough for 150 messages. A call for 16 packets would end after it.
func TestLeaveTakesWhatSlowDelegateCanReturnInTime(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var received messageSet
		c.grow(1, received.record)
		pending := make(chan []byte, 400)
		m := c.grow(1, slowForEachMessage(pending))[1]
		queueNumbered(func(msg []byte) { pending <- msg }, cap(pending), 100)

		require.NoError(t, m.Leave(3*time.Second))
		require.NoError(t, m.Shutdown())
		require.Greater(t, received.len(), 120)
		require.False(t, m.HandedOver())
	})
}

// Gossip has shown that the Delegate is slow. A first call for eight packets would end too late.
func TestLeaveSizesFirstCallOfSlowDelegate(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var received messageSet
		c.grow(1, received.record)
		pending := make(chan []byte, 200)
		m := c.grow(1, slowForEachMessage(pending))[1]
		queueNumbered(func(msg []byte) { pending <- msg }, cap(pending), 100)
		time.Sleep(700 * time.Millisecond)
		numGossiped := received.len()

		require.NoError(t, m.Leave(2*time.Second))
		require.NoError(t, m.Shutdown())
		require.Greater(t, received.len()-numGossiped, 50)
	})
}

// Another goroutine holds the lock of GetBroadcasts when Leave is called, and releases it later. The
// retransmissions of a small message hide the second queue during the first calls.
func TestLeaveWaitsForLockOfDelegate(t *testing.T) {
	const timeout = 10 * time.Second
	for heldFor, isDrained := range map[time.Duration]bool{1500 * time.Millisecond: true, 4 * time.Second: true, timeout: false} {
		for _, heldBefore := range []time.Duration{0, 2 * time.Second} {
			runClusterSerial(t, func(t *testing.T, c *cluster) {
				var received messageSet
				c.grow(1, received.record)
				first, queue := newBroadcastQueue(2), newBroadcastQueue(2)
				lock := make(chan struct{}, 1)
				m := c.grow(1, getBroadcastsOption(func(overhead, limit int) [][]byte {
					lock <- struct{}{}
					defer func() { <-lock }()
					if msgs := first.GetBroadcasts(overhead, limit); len(msgs) > 0 {
						return msgs
					}
					return queue.GetBroadcasts(overhead, limit)
				}))[1]

				lock <- struct{}{}
				first.QueueBroadcast(plainBroadcast("small"))
				msgs := queueNumbered(func(msg []byte) { queue.QueueBroadcast(plainBroadcast(msg)) }, 50, 100)
				time.Sleep(heldBefore)
				time.AfterFunc(heldFor, func() { <-lock })
				took := measureDuration(func() { require.NoError(t, m.Leave(timeout)) })
				require.NoError(t, m.Shutdown())
				require.Less(t, took, min(heldFor, timeout/2)+time.Second)
				require.Equal(t, isDrained, m.HandedOver())
				require.Equal(t, isDrained, received.numMissing(msgs) == 0)
				time.Sleep(heldFor)
			})
		}
	}
}

// A worker takes the lock of GetBroadcasts between any two calls. The first queue's retransmissions
// hide the second queue for four calls, for which only the longer timeout suffices.
func TestLeaveWaitsForRetransmissionsOfContendedDelegate(t *testing.T) {
	for timeout, isDrained := range map[time.Duration]bool{5 * time.Second: false, 30 * time.Second: true} {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			var received messageSet
			c.grow(1, received.record)
			first, second := newBroadcastQueue(2), newBroadcastQueue(2)
			m := c.grow(1, noPeriodicTasks, getBroadcastsOption(func(overhead, limit int) [][]byte {
				if first.NumQueued() == 0 {
					return second.GetBroadcasts(overhead, limit)
				}
				time.Sleep(1100 * time.Millisecond)
				return first.GetBroadcasts(overhead, limit)
			}))[1]
			first.QueueBroadcast(plainBroadcast("small"))
			msgs := queueNumbered(func(msg []byte) { second.QueueBroadcast(plainBroadcast(msg)) }, 20, 100)

			require.NoError(t, m.Leave(timeout))
			require.Equal(t, isDrained, m.HandedOver())
			require.Equal(t, isDrained, received.numMissing(msgs) == 0)
			time.Sleep(2 * time.Second)
		})
	}
}

// Another goroutine takes the lock of GetBroadcasts after the first call. Leave waits for up to half
// of its timeout, and then hands over what it has.
func TestLeaveWaitsForDelegateThatBlocksDuringBacklog(t *testing.T) {
	const timeout = 20 * time.Second
	for blockedFor, isDrained := range map[time.Duration]bool{3 * time.Second: true, timeout: false} {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			var received messageSet
			var hasReturnedMessages, hasBlocked bool
			c.grow(1, received.record)
			queue := newBroadcastQueue(2)
			m := c.grow(1, noPeriodicTasks, getBroadcastsOption(func(overhead, limit int) [][]byte {
				if hasReturnedMessages && !hasBlocked {
					hasBlocked = true
					time.Sleep(blockedFor)
				}
				msgs := queue.GetBroadcasts(overhead, limit)
				hasReturnedMessages = len(msgs) > 0
				return msgs
			}))[1]
			msgs := queueNumbered(func(msg []byte) { queue.QueueBroadcast(plainBroadcast(msg)) }, 250, 100)

			took := measureDuration(func() { require.NoError(t, m.Leave(timeout)) })
			require.Less(t, took, min(blockedFor, timeout/2)+time.Second)
			require.Equal(t, isDrained, m.HandedOver())
			require.Equal(t, isDrained, received.numMissing(msgs) == 0)
			require.Less(t, received.numMissing(msgs), len(msgs))
			time.Sleep(blockedFor)
		})
	}
}

// A slow call for a gossip round takes the only copy of a broadcast after Leave has been called,
// and the packet is lost.
func TestLeaveHandsOverBroadcastThatRunningGossipRoundTakes(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var received messageSet
		c.grow(1, received.record)
		var isSlow, dropsPackets atomic.Bool
		msg, isBlocked := []byte("last"), make(chan struct{})
		m := c.grow(1, func(cfg *memberlist.Config) {
			cfg.Transport = packetDropper{cfg.Transport.(*memberlist.MockTransport), &dropsPackets}
			cfg.Delegate = &hookDelegate{broadcasts: func(int, int) [][]byte {
				if !isSlow.Swap(false) {
					return nil
				}
				close(isBlocked)
				time.Sleep(20 * time.Millisecond)
				return [][]byte{msg}
			}}
		})[1]
		dropsPackets.Store(true)
		isSlow.Store(true)
		<-isBlocked
		require.NoError(t, m.Close())
		require.True(t, m.HandedOver())
		require.Zero(t, received.numMissing([][]byte{msg}))
	})
}

// The calls for all targets of a gossip round that has just begun would take longer than the handover
// waits for its first result.
func TestLeaveTakesBacklogOfSlowDelegateDuringGossipRound(t *testing.T) {
	for _, delay := range []time.Duration{150 * time.Millisecond, 300 * time.Millisecond, 450 * time.Millisecond} {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			var received messageSet
			c.grow(4, received.record)
			pending := make(chan []byte, 10)
			m := c.grow(1, getBroadcastsOption(func(int, int) [][]byte {
				select {
				case msg := <-pending:
					time.Sleep(delay)
					return [][]byte{msg}
				default:
					return nil
				}
			}))[4]
			msgs := queueNumbered(func(msg []byte) { pending <- msg }, cap(pending), 1000)
			waitUntil(t, 5*time.Second, "a gossip round begins", func() bool { return len(pending) < len(msgs) })

			require.NoError(t, m.Leave(time.Minute))
			require.NoError(t, m.Shutdown())
			time.Sleep(time.Second)
			require.Zero(t, received.numMissing(msgs), "delay %v", delay)
			require.True(t, m.HandedOver())
		})
	}
}

// A few small messages from slow calls look like heartbeats, but hashicorp/memberlist sends as many
// while it gossips its leave.
func TestLeaveTakesSmallMessagesOfSlowDelegate(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var received messageSet
		c.grow(1, received.record)
		pending := make(chan []byte, memberlist.DefaultLANConfig().RetransmitMult)
		m := c.grow(1, getBroadcastsOption(func(int, int) [][]byte {
			time.Sleep(400 * time.Millisecond)
			if len(pending) == 0 {
				return nil
			}
			return [][]byte{<-pending}
		}))[1]
		time.Sleep(10 * time.Second) // the node measures the calls of gossip

		msgs := queueNumbered(func(msg []byte) { pending <- msg }, cap(pending), 100)
		require.NoError(t, m.Close())
		require.Zero(t, received.numMissing(msgs))
	})
}

// slowHeartbeats is a Broadcaster that takes 300 ms to return a new heartbeat.
type slowHeartbeats struct{ *memberlist.Broadcaster }

func (slowHeartbeats) GetBroadcasts(int, int) [][]byte {
	time.Sleep(300 * time.Millisecond)
	return [][]byte{[]byte(time.Now().String())}
}

// With ten members, the calls for a whole retransmit limit would take half of the timeout.
func TestCloseLeavesTimeForStateDespiteSlowHeartbeats(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		c.grow(9, withState)
		m := c.grow(1, withState, func(cfg *memberlist.Config) {
			cfg.Delegate = slowHeartbeats{cfg.Delegate.(*memberlist.Broadcaster)}
		})[9]
		time.Sleep(10 * time.Second) // the node measures the calls of gossip
		require.Less(t, measureDuration(func() { require.NoError(t, m.Close()) }), 2*time.Second)
	})
}

// Every call returns less than half a packet, and only one of them is slow.
func TestLeaveTakesSmallMessagesAfterStalledCall(t *testing.T) {
	for stalledCall := 1; stalledCall <= 5; stalledCall++ {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			var received messageSet
			c.grow(2, received.record)
			pending := make(chan []byte, 20)
			m := c.grow(1, noPeriodicTasks, getBroadcastsOption(func(int, int) [][]byte {
				switch len(pending) {
				case 0:
					return nil
				case cap(pending) - stalledCall + 1:
					time.Sleep(1200 * time.Millisecond)
				}
				time.Sleep(time.Millisecond)
				return [][]byte{<-pending}
			}))[2]
			msgs := queueNumbered(func(msg []byte) { pending <- msg }, cap(pending), 100)

			require.NoError(t, m.Close())
			require.Zero(t, received.numMissing(msgs), "call %d has stalled", stalledCall)
			require.True(t, m.HandedOver())
		})
	}
}

// slowQueue is a Broadcaster whose broadcasts come from another queue, which takes 300 ms per call.
type slowQueue struct {
	*memberlist.Broadcaster
	queue *memberlist.TransmitLimitedQueue
}

func (q slowQueue) GetBroadcasts(overhead, limit int) [][]byte {
	time.Sleep(300 * time.Millisecond)
	return q.queue.GetBroadcasts(overhead, limit)
}

// With ten members, the retransmissions would take half of the timeout, and the state needs more than
// the other half.
func TestCloseLeavesTimeForStateDespiteSlowRetransmissions(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		c.grow(9, withState)
		queue := newBroadcastQueue(10)
		m := c.grow(1, func(cfg *memberlist.Config) {
			state := func() []byte { return []byte("another state") }
			cfg.Delegate = slowQueue{&memberlist.Broadcaster{State: state, Merge: func([]byte) {}}, queue}
		})[9]
		c.network.SetLatency(300*time.Millisecond, 0)
		time.Sleep(10 * time.Second)
		queue.QueueBroadcast(plainBroadcast("last"))
		require.NoError(t, m.Close())
	})
}
