package memberlist

// This file tests that a slow AckPayload delays an ack only briefly.

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAckPayloadWaitIsBounded(t *testing.T) {
	for delay, want := range map[time.Duration][]string{
		10 * time.Millisecond:   {"1:call 1", "2:call 1", "3:call 2", "4:call 1"},
		1100 * time.Millisecond: {"1:", "2:", "3:call 1", "4:call 1"},
	} {
		t.Run(delay.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				numCalls := 0
				m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
					cfg.Transport = addressOnlyTransport{cfg.Transport}
					cfg.Ping = &hookPingDelegate{payload: func() []byte {
						time.Sleep(delay)
						numCalls++
						return fmt.Append(nil, "call ", numCalls)
					}}
				})
				p := c.addFakePeer("p", nil)
				for _, seq := range []uint32{1, 3} {
					p.send(m, (&ping{SeqNo: seq}).appendTo(nil))
					p.send(m, (&ping{SeqNo: seq + 1}).appendTo(nil))
					time.Sleep(m.config.ProbeTimeout / 3)
					numAcked := len(p.ackedSeqNos())
					time.Sleep(2 * time.Second)
					require.EqualValues(t, seq+1, numAcked)
				}
				var acks []string
				for _, received := range p.received(ackMsg) {
					var a ack
					require.NoError(t, a.decode(received.body))
					acks = append(acks, fmt.Sprintf("%d:%s", a.SeqNo, a.Payload))
				}
				require.Equal(t, want, sortedCopy(acks))
			})
		})
	}
}

// A reconnect ping is sent only once, so it always finds the ack lane idle.
func TestAckPayloadCannotPreventHealing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		app := newSlowApplication("AckPayload", 1100*time.Millisecond)
		defer close(app.release)
		c := newTestCluster(t)
		nodes := c.grow(2, app.install)
		app.armed.Store(true)
		c.network.Partition([]string{"n1"}, []string{"n2"})
		time.Sleep(2 * time.Minute)
		require.Equal(t, 1, nodes[0].NumMembers())
		c.network.Heal()
		waitUntil(t, 2*time.Minute, "the partition has healed", func() bool { return allSeeAllAlive(nodes) })
	})
}
