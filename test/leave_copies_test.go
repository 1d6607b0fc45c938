package test

// This file tests how many copies of a broadcast the handover in Leave delivers.

import (
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// queueWithCopies returns the option for a Delegate that sends each broadcast numCopies times, and a
// function that queues a message.
func queueWithCopies(numCopies int) (option, func([]byte)) {
	q := newBroadcastQueue(5)
	q.RetransmitMult = numCopies
	return getBroadcastsOption(q.GetBroadcasts), func(msg []byte) { q.QueueBroadcast(plainBroadcast(msg)) }
}

// countMessages returns the option for a Delegate that counts the calls to NotifyMsg, each of which
// takes delay.
func countMessages(numCalls *atomic.Int32, delay time.Duration) option {
	return func(cfg *memberlist.Config) {
		cfg.Delegate = &hookDelegate{msg: func([]byte) {
			numCalls.Add(1)
			time.Sleep(delay)
		}}
	}
}

// everyNode selects all candidates.
type everyNode struct{}

func (everyNode) SelectNodes(all []*memberlist.NodeState) ([]*memberlist.NodeState, *memberlist.NodeState) {
	return all, nil
}

func TestHandoverSendsAsManyCopiesAsQueue(t *testing.T) {
	for name, test := range map[string]struct {
		numCopies, numMessages int
		latency, notifyDelay   time.Duration
		noStreams              bool
		selection              memberlist.NodeSelectionDelegate
	}{
		"one copy":                {numCopies: 1, numMessages: 10},
		"two copies":              {numCopies: 2, numMessages: 10},
		"NodeSelection":           {numCopies: 1, numMessages: 10, selection: everyNode{}},
		"slow NotifyMsg":          {numCopies: 1, numMessages: 100, notifyDelay: 100 * time.Millisecond},
		"stream overtakes packet": {numCopies: 1, numMessages: 10, latency: 20 * time.Millisecond},
		"stream follows packets":  {numCopies: 1, numMessages: 200, latency: 60 * time.Millisecond},
		"ack waits for NotifyMsg": {numCopies: 1, numMessages: 10, latency: 15 * time.Millisecond, notifyDelay: 10 * time.Millisecond},
		"retransmitted packet":    {numCopies: 1, numMessages: 10, notifyDelay: 30 * time.Millisecond, noStreams: true},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				var numReceived atomic.Int32
				var faults linkFaults
				c.grow(4, countMessages(&numReceived, test.notifyDelay))
				delegate, queue := queueWithCopies(test.numCopies)
				m := c.grow(1, delegate, faults.apply, func(cfg *memberlist.Config) { cfg.NodeSelection = test.selection })[4]
				c.network.SetLatency(test.latency, 0)
				faults.dropStreams.Store(test.noStreams)
				time.Sleep(10 * time.Millisecond) // the next gossip round must not take the messages
				queueNumbered(queue, test.numMessages, 100)
				require.NoError(t, m.Close())
				time.Sleep(scenarioTime(15*time.Second, time.Minute))
				require.EqualValues(t, test.numCopies*test.numMessages, numReceived.Load())
			})
		})
	}
}

func TestHandoverSendsSingleCopyDespiteFailedMembers(t *testing.T) {
	runWithBlockedPaths(t, func(t *testing.T, c *cluster, faults *linkFaults, block func()) {
		var numReceived atomic.Int32
		c.grow(8, countMessages(&numReceived, 0))
		delegate, queue := queueWithCopies(1)
		nodes := c.grow(1, delegate, faults.apply)
		for _, crashed := range nodes[:4] {
			c.powerOff(crashed, nodes)
		}
		block()
		time.Sleep(10 * time.Millisecond)
		msgs := queueNumbered(queue, 10, 100)
		require.NoError(t, nodes[8].Leave(time.Minute))
		time.Sleep(scenarioTime(5*time.Second, time.Minute))
		require.EqualValues(t, len(msgs), numReceived.Load())
	})
}

// Fewer than half of the hosts are lost, and the node must find that out within the timeout of Close.
func TestHandoverOfSingleCopyToleratesLostHostsWhenClusterStops(t *testing.T) {
	for numRounds := range numRuns(4, 8) { // each delay begins the round-robin order at other members
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			c.grow(11, grafanaProbeTiming, new(messageSet).record)
			delegate, queue := queueWithCopies(1)
			nodes := c.grow(1, grafanaProbeTiming, delegate)
			time.Sleep(time.Duration(numRounds)*200*time.Millisecond + 10*time.Millisecond)
			for _, crashed := range nodes[:5] {
				c.powerOff(crashed, nodes)
			}
			for _, m := range nodes[5:11] {
				go m.Close()
			}
			queueNumbered(queue, 1, 100)
			require.NoError(t, nodes[11].Close())
		})
	}
}

func TestHandoverSendsSingleCopyToFormerMembers(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var numReceived atomic.Int32
		c.grow(4, countMessages(&numReceived, 0))
		delegate, queue := queueWithCopies(1)
		m := c.grow(1, delegate, func(cfg *memberlist.Config) { cfg.GossipToTheDeadTime = time.Hour })[4]
		c.network.Partition([]string{"n5"})
		waitUntil(t, 10*time.Minute, "the peers are dead", func() bool { return m.NumMembers() == 1 })
		time.Sleep(10 * time.Millisecond)
		// Without latency, the peers could return at the instant of the transfer. A former member that
		// returns is contacted again in its new role, which may repeat the message.
		c.network.SetLatency(time.Millisecond, 0)
		c.network.Heal()
		queueNumbered(queue, 1, 100)
		require.NoError(t, m.Close())
		time.Sleep(time.Minute)
		require.EqualValues(t, 1, numReceived.Load())
	})
}

// The timeout is five round trips, which do not suffice for a second offer to the standby.
func TestHandoverOfSingleCopyPromotesStandbyWithoutNewOffer(t *testing.T) {
	for leaving := range 3 {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			var received messageSet
			c.network.SetLatency(100*time.Millisecond, 0)
			c.grow(3, received.record)
			delegate, queue := queueWithCopies(1)
			nodes := c.grow(1, delegate)
			time.Sleep(10*time.Second + 10*time.Millisecond)
			go nodes[leaving].Close()
			msgs := queueNumbered(queue, 300, 20)
			require.NoError(t, nodes[3].Leave(time.Second))
			require.Zero(t, received.numMissing(msgs))
		})
	}
}

// lateWriteConn delays each write, and counts the writes that then fail.
type lateWriteConn struct {
	net.Conn
	numFailed *atomic.Int32
}

func (c lateWriteConn) Write(b []byte) (int, error) {
	time.Sleep(20 * time.Millisecond)
	n, err := c.Conn.Write(b)
	if err != nil {
		c.numFailed.Add(1)
	}
	return n, err
}

// hashicorp/memberlist logs an error for a stream that ends before its request.
func TestHandoverOfSingleCopyDoesNotAbandonOffers(t *testing.T) {
	for slow := range 3 {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			var numReceived, numFailed atomic.Int32
			slowAddr := c.grow(3, countMessages(&numReceived, 0))[slow].LocalNode().Address()
			delegate, queue := queueWithCopies(1)
			m := c.grow(1, delegate, wrapDialedConns(func(conn net.Conn) net.Conn {
				if conn.RemoteAddr().String() == slowAddr {
					return lateWriteConn{conn, &numFailed}
				}
				return conn
			}))[3]
			time.Sleep(10*time.Second + 10*time.Millisecond)
			queueNumbered(queue, 1, 100)
			require.NoError(t, m.Close())
			time.Sleep(time.Second)
			require.EqualValues(t, 1, numReceived.Load())
			require.Zero(t, numFailed.Load())
		})
	}
}

func TestHandoverDeliversPacketsOnceDespiteLoss(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var numReceived atomic.Int32
		var faults linkFaults
		c.grow(1, countMessages(&numReceived, 0))
		delegate, queue := queueWithCopies(1)
		m := c.grow(1, delegate, faults.apply, noCompression)[1]
		faults.dropStreams.Store(true)
		c.network.SetLoss(0.05)
		time.Sleep(10 * time.Millisecond)
		msgs := queueNumbered(queue, 500, 1000)
		require.NoError(t, m.Leave(time.Minute))
		time.Sleep(time.Minute)
		require.EqualValues(t, len(msgs), numReceived.Load())
	})
}

func TestHandoverOfSingleCopyReplacesStuckRecipient(t *testing.T) {
	for name, selection := range map[string]memberlist.NodeSelectionDelegate{
		"no selection": nil, "all selected": everyNode{}, "one selected": firstByName{},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				var received messageSet
				var isOneStuck atomic.Bool
				c.grow(4, func(cfg *memberlist.Config) {
					cfg.Delegate = &hookDelegate{msg: func(msg []byte) {
						if !isOneStuck.Swap(true) {
							time.Sleep(10 * time.Minute)
						}
						received.add(msg)
					}}
				})
				delegate, queue := queueWithCopies(1)
				m := c.grow(1, delegate, func(cfg *memberlist.Config) { cfg.NodeSelection = selection })[4]
				time.Sleep(10 * time.Millisecond)
				msgs := queueNumbered(queue, 10, 100)
				require.Less(t, measureDuration(func() { require.NoError(t, m.Leave(time.Minute)) }), 3*time.Second)
				require.Zero(t, received.numMissing(msgs))
			})
		})
	}
}

// slowConn carries 128 kbit/s if it leads to slowAddr, which is the first address to get a large write.
type slowConn struct {
	net.Conn
	slowAddr *atomic.Pointer[string]
}

func (c slowConn) Write(b []byte) (n int, err error) {
	addr := c.RemoteAddr().String()
	if len(b) > 2000 {
		c.slowAddr.CompareAndSwap(nil, &addr)
	}
	if slow := c.slowAddr.Load(); slow == nil || *slow != addr {
		return c.Conn.Write(b)
	}
	for chunk := range slices.Chunk(b, 1600) {
		time.Sleep(time.Duration(len(chunk)) * time.Second / 16_000)
		written, err := c.Conn.Write(chunk)
		n += written
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

func TestHandoverOfSingleCopyReplacesRecipientBehindSlowLink(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var received messageSet
		var slowAddr atomic.Pointer[string]
		c.grow(3, received.record)
		delegate, queue := queueWithCopies(1)
		m := c.grow(1, delegate, noCompression, wrapDialedConns(func(conn net.Conn) net.Conn {
			return slowConn{conn, &slowAddr}
		}))[3]
		time.Sleep(10 * time.Millisecond)
		msgs := queueNumbered(queue, 200, 1000)
		require.NoError(t, m.Close())
		require.Zero(t, received.numMissing(msgs))
	})
}

func TestLeaveTimeoutGossipsAsManyCopiesAsQueue(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var numReceived atomic.Int32
		c.grow(4, countMessages(&numReceived, 0))
		delegate, queue := queueWithCopies(1)
		m := c.grow(1, delegate)[4]
		c.network.Partition([]string{"n5"})
		time.Sleep(10 * time.Millisecond)
		msgs := queueNumbered(queue, 10, 100)
		require.ErrorIs(t, m.Leave(time.Second), memberlist.ErrTimeout)
		c.network.Heal()
		time.Sleep(time.Minute)
		require.EqualValues(t, len(msgs), numReceived.Load())
	})
}
