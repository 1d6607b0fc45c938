package memberlist

// This file tests that SendReliable gives up on a receiver that has failed a probe, and only then.
// compare/interop/reliable_test.go pauses receivers of both libraries.

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Depending on the transport, a paused process blocks a message in any of these steps.
func TestSendReliableGivesUpOnPausedMember(t *testing.T) {
	for step, serve := range map[string]func(context.Context, net.Conn){
		"dial":  nil,
		"write": func(ctx context.Context, _ net.Conn) { <-ctx.Done() },
		"ack":   func(ctx context.Context, conn net.Conn) { _, _ = conn.Read(make([]byte, 4096)); <-ctx.Done() },
	} {
		t.Run(step, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				m := c.addNode("n1")
				p := c.addFakePeer("p", nil)
				p.announceTo(m)
				if serve != nil {
					p.serveStreams(func(conn net.Conn) { serve(t.Context(), conn) })
				}
				to := m.Member("p")
				send := func() {
					err := m.SendReliable(to, []byte("text"))
					require.ErrorIs(t, err, ErrTimeout)
					require.NotErrorIs(t, err, context.Canceled)
				}
				require.LessOrEqual(t, measureDuration(send), 1500*time.Millisecond)
				for range 100 {
					require.LessOrEqual(t, measureDuration(send), 10*time.Millisecond)
					time.Sleep(200 * time.Millisecond)
				}
			})
		})
	}
}

func TestSendReliableWaitsBrieflyForSuspect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes := c.grow(3)
		c.network.Partition([]string{"n1", "n2"}, []string{"n3"})
		waitUntil(t, 10*time.Second, "n3 is suspected", func() bool { return seesState(nodes[0], "n3", StateSuspect) })
		took := measureDuration(func() {
			require.ErrorIs(t, nodes[0].SendReliable(nodes[2].LocalNode(), []byte("text")), ErrTimeout)
		})
		require.Less(t, took, 600*time.Millisecond)
		c.network.Heal()
		require.NoError(t, nodes[0].SendReliable(nodes[2].LocalNode(), []byte("text")))
	})
}

// slowUploadConn takes five seconds for any write that is longer than a ping.
type slowUploadConn struct{ net.Conn }

func (c slowUploadConn) Write(b []byte) (int, error) {
	if len(b) > 1000 {
		time.Sleep(5 * time.Second)
	}
	return c.Conn.Write(b)
}

func TestSendReliableWaitsForResponsiveMember(t *testing.T) {
	for name, loss := range map[string]float64{"no loss": 0, "heavy loss": 0.5, "packets blocked": 1} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				nodes := c.grow(2, func(cfg *Config) { cfg.EnableCompression = false },
					wrapDialedConns(func(conn net.Conn) net.Conn { return slowUploadConn{conn} }))
				c.network.SetLatency(75*time.Millisecond, 0)
				c.network.SetLoss(loss)
				require.NoError(t, nodes[0].SendReliable(nodes[1].LocalNode(), make([]byte, 2000)))
			})
		})
	}
}

// attemptCountingTransport counts dials, whether or not they succeed.
type attemptCountingTransport struct {
	Transport
	numDials *atomic.Int32
}

func (t attemptCountingTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	t.numDials.Add(1)
	return t.Transport.DialTimeout(addr, timeout)
}

func TestSendReliableLimitsAbandonedDials(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var numDials atomic.Int32
		sender := c.addNode("sender", func(cfg *Config) { cfg.Transport = attemptCountingTransport{cfg.Transport, &numDials} })
		receiver := c.addNode("receiver")
		joinNode(t, sender, receiver)
		c.network.Cut("sender", "receiver")
		for range 500 {
			require.ErrorIs(t, sender.SendReliable(receiver.LocalNode(), []byte("text")), ErrTimeout)
		}
		require.Less(t, numDials.Load(), int32(120))
		c.network.Heal()
		time.Sleep(250 * time.Millisecond)
		require.NoError(t, sender.SendReliable(receiver.LocalNode(), []byte("text")))
	})
}
