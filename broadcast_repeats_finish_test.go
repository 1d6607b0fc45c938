package memberlist

// This file tests how a node has its Delegate's queues finish the repeats that have ended.

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// selectiveDelegates returns Delegates that do not pass every call on to the queue.
func selectiveDelegates(q *TransmitLimitedQueue) map[string]Delegate {
	var lastCallAt time.Time
	return map[string]Delegate{
		"reserves space": &hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			const reserved = 100
			if limit <= reserved {
				return nil
			}
			return q.GetBroadcasts(overhead, limit-reserved)
		}},
		"limits its calls": &hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			if time.Since(lastCallAt) < 100*time.Millisecond {
				return nil
			}
			lastCallAt = time.Now()
			return q.GetBroadcasts(overhead, limit)
		}},
	}
}

func TestRepeatsAreFinishedThroughSelectiveDelegate(t *testing.T) {
	scenarios := map[string]func(*repeatCluster){
		"the last peer leaves": func(c *repeatCluster) {
			c.sendBacklog()
			require.NoError(c.t, c.nodes[1].Close())
			time.Sleep(maxRepeatAge + 15*time.Second)
		},
		"the queue is never idle": func(c *repeatCluster) {
			c.queueBacklog(10 * backlogLen)
			for range 3 * maxRepeatAge / (250 * time.Millisecond) {
				c.queue.QueueBroadcast(&uniqueBroadcast{*newPlain("trickle")})
				time.Sleep(250 * time.Millisecond)
			}
		},
	}
	for kind := range selectiveDelegates(nil) {
		for name, run := range scenarios {
			t.Run(kind+"/"+name, func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					c := newRepeatCluster(t)
					c.startPairWith(selectiveDelegates(c.queue)[kind])
					run(c)
					require.Zero(t, c.numUnfinished.Load())
				})
			})
		}
	}
}

// A Delegate may size a buffer by the space, or drop a message that does not fit into it.
func TestRepeatsAreFinishedByCallsOfOrdinarySize(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newRepeatCluster(t)
		c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			assert.Greater(t, limit, 1000)
			return c.queue.GetBroadcasts(overhead, limit)
		}})
		c.sendBacklog()
		require.NoError(t, c.sender.Leave(5*time.Second))
		require.Zero(t, c.numUnfinished.Load())
	})
}

// A call without a target may get a message that is not in any queue. The node takes only one of its
// copies, and sends that to the next peer.
func TestRepeatsAreFinishedWithoutLosingOtherBroadcast(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newRepeatCluster(t)
		copies := make(chan []byte, 4)
		c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			select {
			case msg := <-copies:
				return [][]byte{msg}
			default:
				return c.queue.GetBroadcasts(overhead, limit)
			}
		}})
		c.sendBacklog()
		require.NoError(t, c.nodes[1].Close())
		time.Sleep(time.Second)
		for range cap(copies) {
			copies <- []byte("own")
		}
		time.Sleep(maxRepeatAge + 15*time.Second)
		require.Len(t, copies, cap(copies)-1)

		late := c.addReceiver("late")
		time.Sleep(5 * time.Second)
		require.Equal(t, map[string]int{"own": cap(copies)}, late.take())
		require.Zero(t, c.numUnfinished.Load())
	})
}

// The node does not give up on a queue while it holds a result, so the ended repeats are not finished
// all at once when a peer joins.
func TestRepeatsAreFinishedGraduallyAfterHeldResult(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const finishTime = 100 * time.Millisecond
		c := newRepeatCluster(t)
		sendsOnce := newTestQueue(2, 1)
		c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			return append(sendsOnce.GetBroadcasts(overhead, limit), c.queue.GetBroadcasts(overhead, limit)...)
		}})
		for i := range backlogLen {
			c.queue.QueueBroadcast(&plainBroadcast{msg: backlogText(i), finished: func() { time.Sleep(finishTime) }})
		}
		waitUntil(t, repeatsTimeout, "only repeats remain", func() bool { return c.queue.numWithoutRepeats() == 0 })
		require.NoError(t, c.nodes[1].Close())
		time.Sleep(time.Second)
		sendsOnce.QueueBroadcast(newPlain("held"))
		time.Sleep(2 * maxRepeatAge)

		late := c.addReceiver("late")
		time.Sleep(time.Second)
		c.queue.QueueBroadcast(newPlain("new"))
		time.Sleep(backlogLen * finishTime / 4)
		assert.Positive(t, late.take()["new"])
		time.Sleep(backlogLen * finishTime)
		require.Zero(t, c.queue.NumQueued())
	})
}

// Gossip rounds continue while the node finishes many repeats whose Finished is slow.
func TestRepeatsAreFinishedBetweenGossipRounds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const numRepeats, finishTime = 10 * backlogLen, 100 * time.Millisecond
		c := newRepeatCluster(t)
		receiver := c.startPair()
		for i := range numRepeats {
			c.queue.QueueBroadcast(&plainBroadcast{msg: backlogText(i), finished: func() { time.Sleep(finishTime) }})
		}
		waitUntil(t, 2*maxRepeatAge, "most repeats have expired", func() bool { return c.queue.numEnded() > numRepeats/2 })
		for range 5 {
			c.queue.QueueBroadcast(newPlain("new"))
			time.Sleep(10 * time.Second)
			assert.Positive(t, receiver.take()["new"])
		}
		assert.Positive(t, c.queue.numEnded(), "the node must still be finishing repeats")
		time.Sleep(numRepeats * finishTime)
		require.Zero(t, c.queue.NumQueued())
	})
}

// The calls that finish expired repeats reach a queue that the Delegate asks only every other time,
// and do not take a value from its other queue, where it could no longer be replaced.
func TestRepeatsAreFinishedWithoutTouchingOtherQueue(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newRepeatCluster(t)
		queues := []*TransmitLimitedQueue{c.queue, newTestQueue(2, 4)}
		numCalls := 0
		c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			numCalls++
			return queues[numCalls%2].GetBroadcasts(overhead, limit)
		}})
		c.queueBacklog(backlogLen)
		waitUntil(t, repeatsTimeout, "only repeats remain", func() bool { return c.queue.numWithoutRepeats() == 0 })
		require.NoError(t, c.nodes[1].Close())
		queues[1].QueueBroadcast(&namedBroadcast{*newPlain("old"), "key"})
		time.Sleep(maxRepeatAge + 5*time.Second)
		require.Zero(t, c.numUnfinished.Load())

		queues[1].QueueBroadcast(&namedBroadcast{*newPlain("new"), "key"})
		late := c.addReceiver("late")
		time.Sleep(5 * time.Second)
		require.Equal(t, map[string]int{"new": 4}, late.take())
	})
}

// A Delegate may discard a queue that still has repeats. The node then stops calling it for them.
func TestRepeatsOfDiscardedQueueAreForgotten(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newRepeatCluster(t)
		var isDiscarded atomic.Bool
		var numCalls atomic.Int32
		c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			numCalls.Add(1)
			if isDiscarded.Load() {
				return nil
			}
			return c.queue.GetBroadcasts(overhead, limit)
		}})
		countCalls := func() int32 {
			numCalls.Store(0)
			time.Sleep(10 * time.Second)
			return numCalls.Load()
		}
		numIdleCalls := countCalls()
		c.sendBacklog()
		isDiscarded.Store(true)
		time.Sleep(maxRepeatAge + 10*time.Second)
		require.InDelta(t, numIdleCalls, countCalls(), 4)
	})
}

// withHeartbeat returns the messages of q, and a heartbeat that is not from any queue.
func withHeartbeat(q *TransmitLimitedQueue, overhead, limit int) [][]byte {
	const heartbeat = "heartbeat"
	return append(q.GetBroadcasts(overhead, limit-overhead-len(heartbeat)), []byte(heartbeat))
}

// The node also gives up on a discarded queue if it has to hold the result of each call. Otherwise the
// held results would replace every other round forever, although each is only one packet.
func TestRepeatsOfDiscardedQueueAreForgottenDespiteHeldResults(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const numRounds = 50
		c := newRepeatCluster(t)
		replacement := newTestQueue(2, 4)
		var isReplaced atomic.Bool
		receivers := []*copyCounter{c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			if isReplaced.Load() {
				return withHeartbeat(replacement, overhead, limit)
			}
			return c.queue.GetBroadcasts(overhead, limit)
		}})}
		receivers = append(receivers, c.addReceiver("second"), c.addReceiver("third"))
		c.sendBacklog()
		isReplaced.Store(true)
		time.Sleep(maxRepeatAge + 30*time.Second)

		for _, receiver := range receivers {
			receiver.take()
			time.Sleep(numRounds * c.sender.config.GossipInterval)
			require.GreaterOrEqual(t, receiver.take()["heartbeat"], numRounds-1)
		}
	})
}

// A round that sends a held result is followed by an ordinary round, not by another held result.
func TestRepeatsAreFinishedWithoutStarvingNewBroadcasts(t *testing.T) {
	for name, test := range map[string]struct {
		gossipInterval time.Duration
		failsToLeave   bool
		maxDelay       time.Duration
	}{
		"default":              {gossipInterval: 200 * time.Millisecond, maxDelay: time.Second},
		"without gossip":       {maxDelay: 4 * time.Second},
		"after a failed Leave": {gossipInterval: 200 * time.Millisecond, failsToLeave: true, maxDelay: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newRepeatCluster(t, func(cfg *Config) { cfg.GossipInterval = test.gossipInterval })
				var hasHeartbeat atomic.Bool
				receiver := c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
					if hasHeartbeat.Load() {
						return withHeartbeat(c.queue, overhead, limit)
					}
					return c.queue.GetBroadcasts(overhead, limit)
				}})
				c.queueBacklog(10 * backlogLen)
				waitUntil(t, maxRepeatAge, "only repeats remain", func() bool { return c.queue.numWithoutRepeats() == 0 })
				hasHeartbeat.Store(true)
				if test.failsToLeave {
					c.network.Cut("sender", "receiver")
					require.Error(t, c.sender.Leave(time.Second))
					c.network.Heal()
					joinNode(t, c.sender, c.nodes[1])
					time.Sleep(10 * time.Second) // for the broadcasts that Leave has passed to gossip
				}
				waitUntil(t, 2*maxRepeatAge, "repeats have ended", func() bool { return c.queue.numEnded() > 0 })

				for i := range 30 {
					text := fmt.Sprint("new ", i)
					c.queue.QueueBroadcast(newPlain(text))
					time.Sleep(test.maxDelay)
					require.Positive(t, receiver.take()[text], text)
				}
			})
		})
	}
}

// An empty result that comes too late for the handover does not pause the calls that finish repeats.
func TestRepeatsAreFinishedAfterLateEmptyResult(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newRepeatCluster(t)
		var stallsUntil atomic.Int64
		c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			time.Sleep(time.Until(time.Unix(0, stallsUntil.Load())))
			return c.queue.GetBroadcasts(overhead, limit)
		}})
		c.queueBacklog(10 * backlogLen)
		waitUntil(t, maxRepeatAge, "only repeats remain", func() bool { return c.queue.numWithoutRepeats() == 0 })
		time.Sleep(time.Second + 7*time.Millisecond) // between two rounds
		stallsUntil.Store(time.Now().Add(3 * time.Second).UnixNano())
		require.NoError(t, c.sender.Leave(5*time.Second))
		require.NoError(t, c.nodes[1].Shutdown())
		time.Sleep(maxRepeatAge)
		require.Zero(t, c.numUnfinished.Load())
	})
}

// While a Delegate returns messages that are not from a queue, its ordinary calls finish the repeats.
// A held result would use a whole round for one packet.
func TestRepeatsAreFinishedWithoutReducingCapacity(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const numRounds = 10
		c := newRepeatCluster(t)
		var hasHeartbeat atomic.Bool
		receivers := []*copyCounter{c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			if hasHeartbeat.Load() {
				return withHeartbeat(c.queue, overhead, limit)
			}
			return c.queue.GetBroadcasts(overhead, limit)
		}})}
		receivers = append(receivers, c.addReceiver("second"), c.addReceiver("third"))
		c.queueBacklog(20 * backlogLen)
		waitUntil(t, maxRepeatAge, "only repeats remain", func() bool { return c.queue.numWithoutRepeats() == 0 })
		hasHeartbeat.Store(true)
		waitUntil(t, 2*maxRepeatAge, "repeats have expired", func() bool { return c.queue.numEnded() > backlogLen })

		for _, receiver := range receivers {
			receiver.take()
			time.Sleep(numRounds * c.sender.config.GossipInterval)
			require.GreaterOrEqual(t, receiver.take()["heartbeat"], numRounds-1)
		}
		waitUntil(t, 2*maxRepeatAge, "the queue is empty", func() bool { return c.queue.NumQueued() == 0 })
	})
}

// The last peer may leave between the round that sends a held result and the next ordinary round.
func TestRepeatsAreFinishedIfLastPeerLeavesAfterHeldResult(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newRepeatCluster(t)
		outbox := make(chan []byte, 1)
		receiver := c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) [][]byte {
			select {
			case msg := <-outbox:
				return [][]byte{msg}
			default:
				return c.queue.GetBroadcasts(overhead, limit)
			}
		}})
		var numFinished atomic.Int32
		for i := range backlogLen {
			c.queue.QueueBroadcast(&plainBroadcast{msg: backlogText(i), finished: func() {
				if numFinished.Add(1) == backlogLen/2 {
					outbox <- []byte("progress")
				}
			}})
		}
		waitUntil(t, time.Second, "only repeats remain", func() bool { return c.queue.numWithoutRepeats() == 0 })
		require.NoError(t, c.sender.Leave(time.Second))
		waitUntil(t, time.Second, "the held result has arrived", func() bool { return receiver.take()["progress"] > 0 })
		require.NoError(t, c.nodes[1].Close())
		time.Sleep(maxRepeatAge)
		require.Zero(t, c.queue.NumQueued())
	})
}

// The only ordinary call of a round may never reach the queue, so the extra calls are still needed.
func TestRepeatsAreFinishedBehindBusyOutbox(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newRepeatCluster(t)
		outbox := make(chan []byte, 100)
		c.startPairWith(&hookDelegate{broadcasts: func(overhead, limit int) (msgs [][]byte) {
			if len(outbox) == 0 {
				return c.queue.GetBroadcasts(overhead, limit)
			}
			for len(outbox) > 0 {
				msgs = append(msgs, <-outbox)
			}
			return msgs
		}})
		c.queueBacklog(10 * backlogLen)
		time.Sleep(maxRepeatAge / 2)
		require.Positive(t, c.numUnfinished.Load())

		const gap = 3 * time.Millisecond
		for range maxRepeatAge / gap {
			outbox <- []byte("own")
			time.Sleep(gap)
		}
		require.Zero(t, c.numUnfinished.Load())
	})
}
