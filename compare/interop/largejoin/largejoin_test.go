// Package largejoin tests a Join with a large user state to v0.7.0 seeds, whose deadlines do not
// follow progress.
package largejoin

import (
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// stateCounter is a delegate that counts the user states that it receives.
type stateCounter struct {
	node.NoDelegate
	numMerged atomic.Int32
}

func (c *stateCounter) MergeRemoteState([]byte, bool) { c.numMerged.Add(1) }

// The link carries one state in 1.6 s. Eight concurrent transfers would all take 12.8 s and miss
// the seeds' deadline of 10 s, so the join window has to make them take turns.
func TestJoinReachesAllLegacySeeds(t *testing.T) {
	const numSeeds = 8
	synctest.Test(t, func(t *testing.T) {
		conditions := simnet.LAN()
		conditions.Bandwidth = 20e6
		c := cluster.New[struct{}](cluster.Options{Conditions: conditions, Profile: cluster.Profiles()[0]})
		defer c.Close()
		start := func(number int, library node.Library, delegate node.Delegate) node.Node {
			p, err := c.Start(number, netip.AddrPort{}, func(p *cluster.Process[struct{}], o *node.Options) {
				p.Library = library
				o.Name = fmt.Sprint("n", number)
				o.Delegate = delegate
				o.PushPullInterval = time.Hour
				o.EnableCompression = false
			})
			require.NoError(t, err)
			return p
		}
		received := new(stateCounter)
		var seeds []string
		for i := range numSeeds {
			start(i, theirs.Library{}, received)
			seeds = append(seeds, c.Addr(i))
		}
		state := make([]byte, 4e6)
		m := start(numSeeds, ours.Library{}, &memberlist.Broadcaster{State: func() []byte { return state }})

		startedAt := time.Now()
		numJoined, err := m.Join(seeds...)
		require.NoError(t, err)
		require.Equal(t, numSeeds, numJoined)
		require.Less(t, time.Since(startedAt), 15*time.Second, "no transfer is repeated")
		synctest.Wait()
		require.GreaterOrEqual(t, received.numMerged.Load(), int32(numSeeds))
	})
}
