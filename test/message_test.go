package test

// This file tests messages and pings to a single node.

//lint:file-ignore SA1019 The deprecated methods are tested too.

import (
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// Member returns nil for a node that has just left or died, and applications pass its result on
// unchecked.
func TestSendToNilNodeIsUnreachable(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		m := c.start("m")
		gone := m.Member("gone")
		for _, err := range []error{
			m.SendBestEffort(gone, []byte("x")), m.SendReliable(gone, []byte("x")), m.Sync(t.Context(), gone),
		} {
			require.ErrorAs(t, err, new(*memberlist.UnreachableError))
		}
	})
}

func TestSendBestEffortRejectsOversizedDatagram(t *testing.T) {
	cfg := loopbackConfig("n1")
	cfg.EnableCompression = false
	m := createNode(t, cfg)
	require.ErrorIs(t, m.SendBestEffort(m.LocalNode(), make([]byte, 70_000)), memberlist.ErrTooLarge)
	require.ErrorIs(t, m.SendTo(udpAddr(m.LocalNode()), make([]byte, 70_000)), memberlist.ErrTooLarge)
}

// An application may know only the name of a member.
func TestSendLooksUpAddressByName(t *testing.T) {
	received := new(inbox)
	cfg := loopbackConfig("b")
	cfg.Delegate = received
	a, b := createNode(t, loopbackConfig("a")), createNode(t, cfg)
	_, err := a.Join([]string{b.LocalNode().Address()})
	require.NoError(t, err)
	require.NoError(t, a.SendReliable(&memberlist.Node{Name: "b"}, []byte("stream")))
	require.NoError(t, a.SendBestEffort(&memberlist.Node{Name: "b"}, []byte("packet")))
	require.Eventually(t, func() bool { return len(received.all()) == 2 }, socketTimeout, time.Millisecond)
	require.ErrorContains(t, a.SendReliable(&memberlist.Node{Name: "c"}, []byte("x")), "its name is unknown")
	require.ErrorContains(t, a.SendBestEffort(&memberlist.Node{Name: "c"}, []byte("x")), "its name is unknown")
}

func TestSendToUnknownAddressFails(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		m := c.start("n1")
		require.ErrorContains(t, m.SendToAddress(memberlist.Address{Addr: "127.0.0.1:99"}, []byte("x")), "no route to")
		require.Error(t, m.SendToAddress(memberlist.Address{}, []byte("x")))
		err := m.SendReliable(&memberlist.Node{Name: "x", Addr: net.IP{127, 0, 0, 1}, Port: 99}, []byte("x"))
		var unreachable *memberlist.UnreachableError
		require.ErrorAs(t, err, &unreachable)
		require.Equal(t, "127.0.0.1:99", unreachable.Addr)
	})
}

// Each message uses its own stream, and an empty message is not delivered (W58).
func TestSendReliableDeliversNonEmptyMessages(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		box := new(inbox)
		a := c.start("n1", func(cfg *memberlist.Config) { cfg.Delegate = box })
		b := c.start("n2")
		big := strings.Repeat("x", 1<<20)
		for _, msg := range []string{"hello", "", "!", big} {
			require.NoError(t, b.SendReliable(a.LocalNode(), []byte(msg)))
			synctest.Wait()
		}
		require.NoError(t, b.SendToTCP(a.LocalNode(), []byte("old name")))
		synctest.Wait()
		require.Equal(t, []string{"hello", "!", big, "old name"}, box.all())
	})
}

// If ProbeTimeout is 0, Ping waits half a second for the ack.
func TestPingWithoutProbeTimeout(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		m, other := c.start("n1", func(cfg *memberlist.Config) { cfg.ProbeTimeout = 0 }), c.start("n2")
		c.network.SetLatency(200*time.Millisecond, 0)
		rtt, err := m.Ping("n2", udpAddr(other.LocalNode()))
		require.NoError(t, err)
		require.Equal(t, 400*time.Millisecond, rtt)
	})
}

// With AdaptiveProbeTimeout, the failure detector considers distant members alive, so Ping waits
// for them too.
func TestPingTimeoutAdaptsToDistantMember(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.growSettled(2, func(cfg *memberlist.Config) { cfg.AdaptiveProbeTimeout = true })
		for _, latency := range []time.Duration{350 * time.Millisecond, 600 * time.Millisecond} {
			c.network.SetLatency(latency, 0)
			time.Sleep(5 * time.Minute)
			require.True(t, allAlive(nodes))
			rtt, err := nodes[0].Ping("n2", udpAddr(nodes[1].LocalNode()))
			require.NoError(t, err)
			require.Equal(t, 2*latency, rtt)
		}
	})
}

func TestPingReturnsSendErrorImmediately(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		m := c.start("n1")
		var err error
		require.Zero(t, elapsed(func() { _, err = m.Ping("x", &net.UDPAddr{IP: net.IP{127, 0, 0, 1}, Port: 99}) }))
		require.ErrorContains(t, err, "no route to")
		require.False(t, errors.As(err, new(memberlist.NoPingResponseError)))
	})
}
