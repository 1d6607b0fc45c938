// Package slowlink tests the return of a lost node whose link needs seconds for one user state.
package slowlink

import (
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

const (
	numNodes  = 6
	slowNode  = numNodes - 1
	bandwidth = 250_000 // bits per second on the link of slowNode
)

// bitSet is a delegate whose user state is a set of eight bits, which is padded to size bytes
// unless it is empty.
type bitSet struct {
	node.NoDelegate
	size int
	bits atomic.Uint32
}

func (s *bitSet) LocalState(bool) []byte {
	if s.bits.Load() == 0 {
		return nil
	}
	state := make([]byte, s.size)
	state[0] = byte(s.bits.Load())
	return state
}

func (s *bitSet) MergeRemoteState(state []byte, _ bool) { s.bits.Or(uint32(state[0])) }

// scenario describes a cluster whose slowNode is repeatedly isolated.
type scenario struct {
	transferTime time.Duration // for one user state alone on the slow link
	numLegacy    int           // nodes that run v0.7.0
	numOutages   int
}

func TestLostNodeReturnsOnSlowLink(t *testing.T) {
	for name, s := range map[string]scenario{
		"concurrent transfers time out":    {transferTime: 7 * time.Second, numOutages: 1},
		"mixed cluster":                    {transferTime: 7 * time.Second, numOutages: 1, numLegacy: 2},
		"periodic push/pull cannot repair": {transferTime: 15 * time.Second, numOutages: 2},
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, s.run) })
	}
}

func (s scenario) run(t *testing.T) {
	conditions := simnet.LAN()
	conditions.FairLinks = true
	c := cluster.New[*bitSet](cluster.Options{Conditions: conditions, Profile: cluster.UDP})
	defer c.Close()
	for i := range numNodes {
		p, err := c.Start(i, netip.AddrPort{}, func(p *cluster.Process[*bitSet], o *node.Options) {
			p.Library = ours.Library{}
			if i < s.numLegacy {
				p.Library = theirs.Library{}
			}
			p.App = &bitSet{size: int(s.transferTime.Seconds() * bandwidth / 8)}
			o.Name = fmt.Sprint("n", i)
			o.Delegate = p.App
			o.EnableCompression = false
		})
		require.NoError(t, err)
		_, err = p.Join(c.Addr(0))
		require.NoError(t, err)
	}
	c.Node(slowNode).Endpoint.SetBandwidth(bandwidth)
	requireNone := func(limit time.Duration, what string, lags func(*cluster.Process[*bitSet]) bool) {
		_, ok := cluster.Until(limit, time.Second, func() bool { return !slices.ContainsFunc(c.Running(), lags) })
		require.True(t, ok, "a node %s after %v", what, limit)
	}

	for outage := range s.numOutages {
		time.Sleep(30 * time.Second)
		c.Isolate(slowNode)
		time.Sleep(90 * time.Second)
		majorityBit := uint32(1) << (2 * outage)
		slowBit := majorityBit << 1
		for i := range slowNode {
			c.Node(i).App.bits.Or(majorityBit)
		}
		c.Node(slowNode).App.bits.Or(slowBit)
		c.Heal()

		requireNone(time.Minute, "misses a member", func(p *cluster.Process[*bitSet]) bool {
			return p.NumMembers() < numNodes
		})
		requireNone(10*time.Minute, "misses a write", func(p *cluster.Process[*bitSet]) bool {
			return (majorityBit|slowBit)&^p.App.bits.Load() != 0
		})
	}
}

// median runs the cell with this library and several seeds, and returns the median of a figure.
func (c cell) median(t *testing.T, figure func(gridResult) float64) float64 {
	var values []float64
	for seed := range uint64(5) {
		synctest.Test(t, func(t *testing.T) { values = append(values, figure(c.run(t, ours.Library{}, seed))) })
	}
	return median(values)
}

// timeUnlessJoinFails returns the seconds until the user states are equal.
func timeUnlessJoinFails(r gridResult) float64 {
	if r.hasJoinFailed {
		return gridLimit.Seconds()
	}
	return r.states.Seconds()
}

// The node is found by a peer before, during or after the start of its Join, depending on the seed.
// One user state takes 5 s.
func TestJoinSucceedsAfterRestartOnSlowLink(t *testing.T) {
	c := cell{fault: "restart", numNodes: 3, stateKB: 75, kbits: 128}
	require.Less(t, c.median(t, timeUnlessJoinFails), 10.0)
}

// The restarted node runs v0.7.0, and one user state takes 8 s.
func TestCarrierLeavesRestartedLegacyNodeToItsJoin(t *testing.T) {
	c := cell{fault: "restart", numNodes: 3, stateKB: 120, kbits: 128, variant: "mixed"}
	require.Less(t, c.median(t, timeUnlessJoinFails), 30.0)
}

// Each side's carrier causes one upload. Periodic push/pulls add a fraction.
func TestReturnedNodeSendsFewUserStatesOnSlowLink(t *testing.T) {
	c := cell{fault: "outage", numNodes: 6, stateKB: 200, kbits: 256, variant: "label"}
	require.Less(t, c.median(t, func(r gridResult) float64 { return r.copies }), 4.5)
}
