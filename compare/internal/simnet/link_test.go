package simnet

// This file tests the bandwidth of links.

import (
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLinkIsSharedPerHostAndDirection(t *testing.T) {
	const size = 100_000 // takes a second
	for name, test := range map[string]struct {
		transfers [][2]int // indexes of the sender and the receiver
		seconds   float64
	}{
		"both directions": {[][2]int{{0, 1}, {1, 0}}, 1},
		"same sender":     {[][2]int{{0, 1}, {0, 2}}, 2},
		"same receiver":   {[][2]int{{1, 0}, {2, 0}}, 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := NewNetwork(Conditions{Bandwidth: 8 * size}, 1)
			defer n.Close()
			hosts := []*Endpoint{n.Listen(n.NewAddr()), n.Listen(n.NewAddr()), n.Listen(n.NewAddr())}
			var readers sync.WaitGroup
			for _, transfer := range test.transfers {
				to := hosts[transfer[1]]
				conn, err := hosts[transfer[0]].Dial(to.Addr().String(), time.Second)
				require.NoError(t, err)
				_, err = conn.Write(make([]byte, size))
				require.NoError(t, err)
				readers.Go(func() { io.CopyN(io.Discard, <-to.Streams(), size) })
			}
			readers.Wait()
			require.InEpsilon(t, test.seconds, n.Now().Seconds(), 0.1, name)
		})
	}
}

func TestFairLinkLetsShortStreamOvertake(t *testing.T) {
	const size = 30_000 // takes three seconds
	for isFair, seconds := range map[bool]float64{false: 3.2, true: 0.16} {
		synctest.Test(t, func(t *testing.T) {
			n := NewNetwork(Conditions{FairLinks: isFair}, 1)
			defer n.Close()
			fast, slow := n.Listen(n.NewAddr()), n.Listen(n.NewAddr())
			slow.SetBandwidth(80_000)
			for _, length := range []int{size, 1} {
				conn, err := fast.Dial(slow.Addr().String(), time.Second)
				require.NoError(t, err)
				_, err = conn.Write(make([]byte, length))
				require.NoError(t, err)
			}
			long, short := <-slow.Streams(), <-slow.Streams()
			_, err := io.CopyN(io.Discard, short, 1)
			require.NoError(t, err)
			require.InEpsilon(t, seconds, n.Now().Seconds(), 0.1)
			_, err = io.CopyN(io.Discard, long, size)
			require.NoError(t, err)
			require.InEpsilon(t, 3.2, n.Now().Seconds(), 0.1)
			require.InEpsilon(t, 3.2, slow.TakePeakBacklog().Seconds(), 0.1)
			require.Zero(t, fast.TakePeakBacklog())
		})
	}
}

func TestSlowLinkDeliversFirstSegmentFirstDespiteJitter(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			n := NewNetwork(LAN(), seed)
			defer n.Close()
			fast, slow := n.Listen(n.NewAddr()), n.Listen(n.NewAddr())
			slow.SetBandwidth(80_000)
			conn, err := fast.Dial(slow.Addr().String(), time.Second)
			require.NoError(t, err)
			_, err = conn.Write(make([]byte, 30_000))
			require.NoError(t, err)
			_, err = io.CopyN(io.Discard, <-slow.Streams(), 1)
			require.NoError(t, err)
			require.Less(t, n.Now(), 200*time.Millisecond)
		})
	}
}

func TestFairLinkDropsDataForClosedStreamUnlessMultiplexed(t *testing.T) {
	const size = 30_000 // would take three seconds
	for _, isMultiplexed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			n := NewNetwork(Conditions{FairLinks: true}, 1)
			defer n.Close()
			fast, slow := n.Listen(n.NewAddr()), n.Listen(n.NewAddr())
			slow.SetBandwidth(80_000)
			conn, err := fast.Dial(slow.Addr().String(), time.Second)
			require.NoError(t, err)
			accepted := <-slow.Streams()
			if isMultiplexed {
				conn = conn.(*stream).openSibling()
				accepted = <-slow.Streams()
			}
			_, err = conn.Write(make([]byte, size))
			require.NoError(t, err)
			_, err = io.CopyN(io.Discard, accepted, 1)
			require.NoError(t, err)
			require.NoError(t, accepted.Close())
			time.Sleep(time.Second)
			slow.TakePeakBacklog() // starts a new period
			require.Equal(t, isMultiplexed, slow.TakePeakBacklog() > 0)
		})
	}
}
