// Package handover tests the handover to v0.7.0 nodes, which know nothing of it.
package handover

import (
	"fmt"
	"net/netip"
	"sync"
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

// counter is a delegate that counts distinct messages and user states.
type counter struct {
	node.NoDelegate
	delay       time.Duration // time for each new message
	seen        sync.Map
	numDistinct atomic.Int64
}

func (c *counter) NotifyMsg(msg []byte) {
	if _, known := c.seen.LoadOrStore(string(msg), true); !known {
		c.numDistinct.Add(1)
		time.Sleep(c.delay)
	}
}

func (c *counter) MergeRemoteState(state []byte, join bool) {
	if !join {
		c.NotifyMsg(state)
	}
}

func TestHandoverReachesLegacyNode(t *testing.T) {
	for name, test := range map[string]struct {
		numMessages, size int
		delay             time.Duration
		loss              float64
		noDatagrams       bool
		isWAN             bool
	}{
		"slow receiver": {numMessages: 3000, size: 100, delay: 2 * time.Millisecond},
		"loss":          {numMessages: 300, size: 800, loss: 0.1},
		"WAN":           {numMessages: 300, size: 700, isWAN: true},
		"full packets":  {numMessages: 20, size: 1390},
		"no datagrams":  {numMessages: 20, size: 100, noDatagrams: true},
	} {
		for _, profile := range cluster.Profiles() {
			t.Run(name+"/"+profile.Name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					conditions := simnet.LAN()
					if test.isWAN { // one packet per round trip would take a minute
						conditions.Latency = simnet.Fixed(100 * time.Millisecond)
					}
					c := cluster.New[struct{}](cluster.Options{Conditions: conditions, Profile: profile})
					defer c.Close()
					start := func(number int, library node.Library, delegate node.Delegate) node.Node {
						p, err := c.Start(number, netip.AddrPort{}, func(p *cluster.Process[struct{}], o *node.Options) {
							p.Library = library
							o.Name = fmt.Sprint("n", number)
							o.Delegate = delegate
							o.PushPullInterval = time.Hour
						})
						require.NoError(t, err)
						return p
					}
					receiver := &counter{delay: test.delay}
					start(0, theirs.Library{}, receiver)
					b := &memberlist.Broadcaster{
						Meta:  func() []byte { return []byte("id") },
						State: func() []byte { return []byte("state") },
					}
					leaver := start(1, ours.Library{}, b)
					_, err := leaver.Join(c.Addr(0))
					require.NoError(t, err)
					time.Sleep(time.Second)

					c.Net.SetLoss(test.loss)
					if test.noDatagrams {
						c.BlockDatagrams()
					}
					for i := range test.numMessages {
						require.NoError(t, b.Broadcast("", fmt.Appendf(nil, "%*d", test.size, i)))
					}
					require.NoError(t, leaver.Leave(30*time.Second))
					require.NoError(t, c.Kill(1))
					time.Sleep(10 * time.Second)
					require.EqualValues(t, test.numMessages+1, receiver.numDistinct.Load())
				})
			})
		}
	}
}

// The members that the handover does not serve depend on the rebroadcasts of those that it does.
func TestHandoverSpreadsAmongRebroadcastingLegacyNodes(t *testing.T) {
	const numLegacy, numMessages = 20, 100
	synctest.Test(t, func(t *testing.T) {
		c := cluster.New[struct{}](cluster.Options{Conditions: simnet.LAN()})
		defer c.Close()
		apps := make([]node.App, numLegacy+1)
		for number := range apps {
			p, err := c.Start(number, netip.AddrPort{}, func(p *cluster.Process[struct{}], o *node.Options) {
				p.Library = theirs.Library{}
				if number == numLegacy {
					p.Library = ours.Library{}
				}
				apps[number].Configure(o)
				o.Name = fmt.Sprint("n", number)
				o.PushPullInterval = time.Hour
			})
			require.NoError(t, err)
			for seed := range number {
				_, err = p.Join(c.Addr(seed))
				require.NoError(t, err)
			}
		}
		time.Sleep(10 * time.Second)

		for i := range numMessages {
			apps[numLegacy].Broadcast(fmt.Sprintf("%200d", i))
		}
		require.NoError(t, c.Node(numLegacy).Leave(5*time.Second))
		require.NoError(t, c.Kill(numLegacy))
		time.Sleep(30 * time.Second)
		numDelivered := 0
		for number := range numLegacy {
			numDelivered += apps[number].Broadcasts()
		}
		require.GreaterOrEqual(t, numDelivered, numLegacy*numMessages*98/100)
	})
}
