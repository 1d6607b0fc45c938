package memberlist

// This file tests Ping and PingContext.

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPingMeasuresRTT(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		var completed, numPayloads int
		a := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
			cfg.Ping = &hookPingDelegate{complete: func(*Node, time.Duration, []byte) { completed++ }}
		})
		b := c.addNode("n2", noPeriodicTasks, func(cfg *Config) {
			cfg.Ping = &hookPingDelegate{payload: func() []byte { numPayloads++; return []byte("payload") }}
		})
		c.network.SetLatency(30*time.Millisecond, 0)
		for _, addr := range []net.Addr{udpAddr(b.LocalNode()), &b.config.Transport.(*MockTransport).addr} {
			rtt, err := a.Ping("n2", addr)
			require.NoError(t, err)
			require.Equal(t, 60*time.Millisecond, rtt)
		}
		require.Equal(t, 2, numPayloads)
		require.Zero(t, completed, "NotifyPingComplete must be called only for probes")
	})
}

func TestPingTimesOutWithoutAck(t *testing.T) {
	for name, test := range map[string]struct {
		interval, timeout, want time.Duration
		node                    string
	}{
		"timeout":              {time.Second, 500 * time.Millisecond, 500 * time.Millisecond, "p"},
		"short probe interval": {300 * time.Millisecond, 500 * time.Millisecond, 300 * time.Millisecond, "p"},
		"no probes":            {0, 500 * time.Millisecond, 500 * time.Millisecond, "p"},
		"wrong name":           {time.Second, 500 * time.Millisecond, 500 * time.Millisecond, "somebody else"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				lines := new(logBuffer)
				m := c.addNode("n1", func(cfg *Config) {
					cfg.ProbeInterval, cfg.ProbeTimeout, cfg.LogOutput = test.interval, test.timeout, lines
					// Send by address alone, so that the name appears only in the ping itself.
					cfg.Transport = addressOnlyTransport{cfg.Transport}
				})
				target := net.Addr(&c.addFakePeer("p", nil).transport.addr)
				if test.node != "p" {
					target = udpAddr(c.addNode("other").LocalNode())
				}
				var err error
				require.Equal(t, test.want, measureDuration(func() { _, err = m.Ping(test.node, target) }))
				require.EqualError(t, err, "No response from node "+test.node)
				var noResponse NoPingResponseError
				require.ErrorAs(t, err, &noResponse)
				require.True(t, err == noResponse, "the error must be a value, not a pointer")
				require.ErrorIs(t, err, ErrTimeout)
				requireLen(t, lines.containing("[DEBUG] memberlist: Failed UDP ping: "+test.node+" (timeout reached)"), 1)
				require.Zero(t, m.GetHealthScore())
				m.engine.locked.Lock()
				pending := len(m.engine.locked.core.pinger.pending)
				m.engine.locked.Unlock()
				require.Zero(t, pending, "the ping must no longer be pending")
			})
		})
	}
}

func TestPingContextCancellation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) { cfg.ProbeInterval, cfg.ProbeTimeout = 0, time.Hour })
		p := c.addFakePeer("p", nil)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		took := measureDuration(func() {
			_, err := m.PingContext(ctx, "p", &p.transport.addr)
			require.ErrorIs(t, err, context.Canceled)
		})
		require.GreaterOrEqual(t, took, time.Second)
		require.Less(t, took, 1100*time.Millisecond)
	})
}

// A ping carries the sender's name and the address to which the ack should go.
func TestPingCarriesSourceNameAndAddress(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", noPeriodicTasks)
		p := c.addFakePeer("p", nil)
		_, err := m.Ping("p", &p.transport.addr)
		require.Error(t, err)
		var in ping
		err = in.decode(p.received(pingMsg)[0].body)
		require.NoError(t, err)
		require.Equal(t, borrow("p"), in.Node)
		require.Equal(t, borrow("n1"), in.SourceNode)
		require.Equal(t, []byte(m.LocalNode().Addr), in.SourceAddr)
		require.Equal(t, m.LocalNode().Port, in.SourcePort)
	})
}
