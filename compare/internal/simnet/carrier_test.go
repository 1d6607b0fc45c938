package simnet

import (
	"context"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// carrierHost is an endpoint with a carrier.
type carrierHost struct {
	Carrier
	endpoint *Endpoint
	addr     string
	sources  chan net.Addr // the source of each packet received
}

// testCarrier runs a test on a network without delays. The sender has exchanged a packet with the
// lost host before that host vanished.
func testCarrier(t *testing.T, newCarrier func(*Endpoint) Carrier, test func(t *testing.T, sender, peer, lost carrierHost)) {
	synctest.Test(t, func(t *testing.T) {
		n := NewNetwork(Conditions{}, 1)
		defer n.Close()
		var hosts []carrierHost
		for range 3 {
			e := n.Listen(n.NewAddr())
			defer e.Close()
			h := carrierHost{newCarrier(e), e, e.Addr().String(), make(chan net.Addr, 10)}
			e.OnPacket(func(_ []byte, from net.Addr, _ time.Time) bool {
				h.sources <- from
				return true
			})
			hosts = append(hosts, h)
		}
		sender, peer, lost := hosts[0], hosts[1], hosts[2]
		sender.send(t, lost)
		time.Sleep(time.Second)
		require.Len(t, lost.sources, 1)
		lost.endpoint.Vanish()
		test(t, sender, peer, lost)
	})
}

func (h carrierHost) send(t *testing.T, to carrierHost) {
	_, err := h.Send([]byte("packet"), to.addr)
	require.NoError(t, err)
}

func TestCarrierDialsTimeOutAtAVanishedHost(t *testing.T) {
	for _, newCarrier := range []func(*Endpoint) Carrier{NewCkit, NewDskit} {
		testCarrier(t, newCarrier, func(t *testing.T, sender, _, lost carrierHost) {
			_, err := sender.Dial(lost.addr, time.Minute)
			require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		})
	}
}

func TestCkitPacketsWaitBehindAVanishedHost(t *testing.T) {
	testCarrier(t, NewCkit, func(t *testing.T, sender, peer, lost carrierHost) {
		start := time.Now()
		sender.send(t, lost)
		sender.send(t, lost)
		sender.send(t, peer)
		conn, err := sender.Dial(peer.addr, time.Second)
		require.NoError(t, err)
		require.Zero(t, time.Since(start), "neither Send nor Dial waits for the queue")

		_, err = io.ReadAll(conn)
		require.Error(t, err)
		require.Equal(t, time.Second, time.Since(start), "the stream ends with the dial timeout")

		from := <-peer.sources
		require.Equal(t, 10*time.Second, time.Since(start))
		require.Equal(t, ephemeralPort, from.(*net.TCPAddr).Port)
	})
}

func TestCkitStreamEndsWithTimeoutOnlyForReader(t *testing.T) {
	testCarrier(t, NewCkit, func(t *testing.T, sender, peer, _ carrierHost) {
		conn, err := sender.Dial(peer.addr, time.Second)
		require.NoError(t, err)
		_, err = io.ReadAll(conn)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = conn.Write([]byte("late"))
		require.ErrorIs(t, err, io.ErrClosedPipe)
	})
}

func TestCkitIsIdleOnlyAfterItsLastPacket(t *testing.T) {
	testCarrier(t, NewCkit, func(t *testing.T, sender, _, lost carrierHost) {
		sentAt := sender.endpoint.net.Now()
		sender.send(t, lost)
		sender.send(t, lost)
		time.Sleep(9 * time.Second)
		require.Equal(t, sentAt, sender.endpoint.LastIdleAt())
		time.Sleep(2 * time.Second)
		require.Equal(t, sentAt+11*time.Second, sender.endpoint.LastIdleAt())
	})
}

func TestCkitDialNeedsThePeersProcess(t *testing.T) {
	testCarrier(t, NewCkit, func(t *testing.T, sender, peer, _ carrierHost) {
		peer.endpoint.Stall(time.Minute, StallBlocks)
		_, err := sender.Dial(peer.addr, time.Second)
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	})
}

func TestDskitDropsPacketsWhileAllWritersAreBusy(t *testing.T) {
	testCarrier(t, NewDskit, func(t *testing.T, sender, peer, lost carrierHost) {
		start := time.Now()
		for range 3 {
			sender.send(t, lost)
		}
		sender.send(t, peer)
		require.Equal(t, 250*time.Millisecond, time.Since(start))
		time.Sleep(2 * time.Second)
		require.Empty(t, peer.sources)
		require.Equal(t, 1, sender.endpoint.Traffic().Dropped)
		require.Equal(t, 3, sender.endpoint.Traffic().Failed)
		droppedAt := sender.endpoint.net.Now() - 2*time.Second
		require.True(t, sender.endpoint.HasDropped(droppedAt, droppedAt))
		require.False(t, sender.endpoint.HasDropped(0, droppedAt-1))
		require.False(t, sender.endpoint.HasDropped(droppedAt+1, time.Minute))

		sender.send(t, peer)
		require.Equal(t, sender.addr, (<-peer.sources).String())
	})
}
