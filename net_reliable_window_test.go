package memberlist

// This file tests the limit on the messages in flight to one receiver.

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSendReliableKeepsUpOnLongLink(t *testing.T) {
	const rate = 600 // messages per second
	const rtt = 150 * time.Millisecond
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes := c.grow(2)
		c.network.SetLatency(rtt/2, 0)
		delays := make([]time.Duration, numRuns(3, 60)*rate)
		var senders sync.WaitGroup
		for i := range delays {
			senders.Go(func() {
				delays[i] = measureDuration(func() {
					assert.NoError(t, nodes[0].SendReliable(nodes[1].LocalNode(), []byte("text")))
				})
			})
			time.Sleep(time.Second / rate)
		}
		senders.Wait()
		for _, delay := range delays[rate:] {
			require.Equal(t, 2*rtt, delay)
		}
	})
}

func TestSendWindowIsBounded(t *testing.T) {
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, tc := range map[string]struct {
		latency time.Duration
		size    int
		want    int
	}{
		"nearby":          {time.Millisecond, 100, 64},
		"distant":         {100 * time.Millisecond, 100, 200},
		"very distant":    {time.Minute, 100, 448},
		"medium messages": {time.Minute, 32 << 10, 128},
		"large messages":  {time.Minute, 1 << 20, 64},
	} {
		var w sendWindow
		w.recordSuccess(tc.latency)
		w.recordSuccess(time.Hour) // queueing does not widen the window
		numAdmitted := 0
		for w.acquire(canceled, tc.size, time.Hour) == nil {
			numAdmitted++
		}
		require.Equal(t, tc.want, numAdmitted, name)
		w.release(tc.size)
		require.NoError(t, w.acquire(canceled, tc.size, time.Hour), "a canceled waiter kept its place")
	}
}

// A full window holds more handshakes than TLSTransport accepts from one address.
func TestSendReliableRetriesRejectedHandshake(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		c := newTestCluster(t)
		transport := n.open("receiver")
		receiver := c.addNode("receiver", func(cfg *Config) { cfg.Transport = transport })
		sender := c.addNode("sender", func(cfg *Config) { cfg.Transport = n.open("sender") })
		require.NoError(t, sender.SendReliable(receiver.LocalNode(), []byte("first")))
		for range maxTLSHandshakes * 9 / 8 { // includes the slots that are reserved for members
			conn := n.dialPlaintext(transport)
			time.AfterFunc(300*time.Millisecond, func() { _ = conn.Close() })
		}
		time.Sleep(time.Millisecond)
		took := measureDuration(func() { require.NoError(t, sender.SendReliable(receiver.LocalNode(), []byte("second"))) })
		require.Positive(t, took)
	})
}
