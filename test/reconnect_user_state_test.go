package test

// This file tests how the user state follows the member lists when an isolated node returns.

import (
	"context"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// isolateLast partitions the last node from the others until both sides have stopped gossiping to
// each other. The caller heals the network.
func (c *cluster) isolateLast() {
	last := c.nodes[len(c.nodes)-1]
	time.Sleep(10 * time.Second) // every member has acked by then
	c.network.Partition(localNodeNames([]*memberlist.Memberlist{last}))
	waitUntil(c.t, 5*time.Minute, "the node is alone", func() bool { return last.NumMembers() == 1 })
	time.Sleep(time.Minute)
}

// healMembership heals the network, and waits until every node lists every other.
func (c *cluster) healMembership() {
	c.t.Helper()
	c.network.Heal()
	waitUntil(c.t, time.Minute, "the lists are whole", func() bool { return allSeeAllAlive(c.nodes) })
}

// dialDropper is a transport whose dials time out while on is set, as behind a firewall that lets
// only UDP through.
type dialDropper struct {
	*memberlist.MockTransport
	on      *atomic.Bool
	packets chan *memberlist.Packet
}

func (d dialDropper) PacketCh() <-chan *memberlist.Packet { return d.packets }

// receiveAsUDP gives each packet a UDP source address until ctx ends. The node would otherwise
// assume that packets travel over connections, and would not ping a lost node while its dials fail.
func (d dialDropper) receiveAsUDP(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case p := <-d.MockTransport.PacketCh():
			p.From = net.UDPAddrFromAddrPort(netip.MustParseAddrPort(p.From.String()))
			select {
			case d.packets <- p:
			case <-ctx.Done():
			}
		case <-ctx.Done():
		}
	}
}

func (d dialDropper) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if d.on.Load() {
		time.Sleep(timeout)
		return nil, os.ErrDeadlineExceeded
	}
	return d.MockTransport.DialAddressTimeout(to, timeout)
}

func dropDials(t *testing.T, on *atomic.Bool) option {
	return func(cfg *memberlist.Config) {
		d := dialDropper{cfg.Transport.(*memberlist.MockTransport), on, make(chan *memberlist.Packet)}
		go d.receiveAsUDP(t.Context())
		cfg.Transport = d
	}
}

// Only n1 becomes able to dial, so the returned node cannot get the user state by itself.
func TestReconnectCarriesUserStateToNodeThatCannotDial(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var firstDrops, othersDrop atomic.Bool
		sets := slowTextSets{}
		c.grow(1, sets.attach, dropDials(t, &firstDrops))
		c.grow(2, sets.attach, dropDials(t, &othersDrop))
		c.isolateLast()
		sets["n1"].write("a")
		firstDrops.Store(true)
		othersDrop.Store(true)
		c.network.Heal()
		time.Sleep(20 * time.Second)
		require.Equal(t, 1, c.nodes[2].NumMembers())

		firstDrops.Store(false)
		waitUntil(t, 2*time.Minute, "the node is back", func() bool { return c.nodes[0].NumMembers() == 3 })
		waitUntil(t, time.Second, "it has the user state", func() bool { return sets["n3"].has("a") })
	})
}

func TestReconnectWithoutUserStateDoesNotCountAsSync(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		nodes := c.grow(2, sets.attach)
		lastSyncs := func() (times []float64) {
			for _, m := range nodes {
				times = append(times, metricValues(m)["push_pull_last_success_seconds"])
			}
			return times
		}
		c.isolateLast()
		before := lastSyncs()
		sets.setSlow(true)
		c.healMembership()
		require.Equal(t, before, lastSyncs())

		sets.setSlow(false)
		waitUntil(t, 2*time.Minute, "both are in sync", func() bool {
			after := lastSyncs()
			return after[0] > before[0] && after[1] > before[1]
		})
	})
}

// slowUploads limits the streams that a node dials to 128 kbit/s.
func slowUploads(cfg *memberlist.Config) {
	cfg.EnableCompression = false
	wrapDialedConns(func(conn net.Conn) net.Conn { return slowConn{conn, new(atomic.Pointer[string])} })(cfg)
}

// largeText takes 15 s with slowUploads. That exceeds TCPTimeout, so a carrier can transfer a user
// state with this text, but a periodic push/pull cannot.
var largeText = strings.Repeat("x", 240_000)

func TestReconnectCarriesUserStateAfterEachPartition(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		c.grow(2, sets.attach, slowUploads)
		for _, s := range sets {
			s.write(largeText)
		}
		for _, text := range []string{"first", "second", "third"} {
			c.isolateLast()
			sets["n1"].write(text)
			c.healMembership()
			waitUntil(t, time.Minute, "the "+text+" text follows", func() bool { return sets.allHave(text) })
			time.Sleep(time.Minute)
		}
	})
}

// The periodic push/pull is off, so the carriers do all the work.
func TestReconnectSpreadsUserStateAmongSeveralSides(t *testing.T) {
	for _, sides := range [][][]string{
		{{"n1", "n2", "n3", "n4", "n5"}, {"n6"}},
		{{"n1", "n2"}, {"n3", "n4"}, {"n5", "n6"}},
		{{"n1"}, {"n2"}, {"n3"}, {"n4"}, {"n5"}, {"n6"}},
	} {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			sets := slowTextSets{}
			c.grow(6, sets.attach, noPushPull)
			time.Sleep(10 * time.Second)
			c.network.Partition(sides...)
			time.Sleep(2 * time.Minute)
			var texts []string
			for _, side := range sides {
				texts = append(texts, side[0])
				for _, name := range side {
					sets[name].write(side[0])
				}
			}
			c.healMembership()
			waitUntil(t, time.Second, "the user state follows", func() bool { return sets.allHave(texts...) })
		})
	}
}

func TestReconnectCarriesUserStateBeforeReturnedNodeLeaves(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		last := c.grow(3, sets.attach, noPushPull)[2]
		c.network.SetLatency(20*time.Millisecond, 0)
		c.isolateLast()
		sets["n3"].write("a")
		c.network.Heal()
		for last.NumMembers() == 1 {
			time.Sleep(time.Millisecond)
		}
		require.NoError(t, last.Leave(5*time.Second))
		require.NoError(t, last.Shutdown())
		waitUntil(t, time.Second, "a member has the data", func() bool { return sets["n1"].has("a") || sets["n2"].has("a") })
	})
}

func TestJoinDoesNotWaitForFetchFromStuckPeer(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		c.grow(1, sets.attach)
		c.grow(2, sets.attach, func(cfg *memberlist.Config) { cfg.ReconnectInterval = 0 })
		time.Sleep(10 * time.Second)
		require.NoError(t, c.nodes[2].Shutdown())
		time.Sleep(time.Minute)
		sets["n1"].isSlow.Store(true)
		restarted := c.restart(2, sets.attach)
		waitUntil(t, time.Minute, "n1 finds the node", func() bool { return restarted.NumMembers() > 1 })

		startedAt := time.Now()
		_, err := restarted.Join(addresses(c.nodes[1]))
		require.NoError(t, err)
		require.Less(t, time.Since(startedAt), time.Second)
		time.Sleep(time.Minute) // for the calls to LocalState
	})
}

// selectAll is a NodeSelectionDelegate that allows every member.
type selectAll struct{}

func (selectAll) SelectNodes(nodes []*memberlist.NodeState) ([]*memberlist.NodeState, *memberlist.NodeState) {
	return nodes, nil
}

func TestReconnectCarriesUserStateDespiteNodeSelection(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		c.grow(2, sets.attach, func(cfg *memberlist.Config) {
			cfg.NodeSelection = selectAll{}
			cfg.PushPullInterval = 0
		})
		c.isolateLast()
		sets["n1"].write("a")
		c.healMembership()
		waitUntil(t, time.Second, "the user state follows", func() bool { return sets.allHave("a") })
	})
}

func TestReconnectCarriesUserStatePastStuckMember(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		stuck := slowTextSets{}
		c.grow(1, stuck.attach, noPushPull)
		c.grow(6, sets.attach, noPushPull)
		c.isolateLast()
		sets["n7"].write("a")
		stuck.setSlow(true)
		c.healMembership()
		waitUntil(t, 2*time.Second, "the user state follows", func() bool { return sets.allHave("a") })
		stuck.setSlow(false)
		time.Sleep(time.Minute) // for the calls to LocalState
	})
}

// countingSet is a textSet that counts the calls to LocalState.
type countingSet struct {
	*textSet
	numCalls atomic.Int32
}

func (s *countingSet) LocalState(join bool) []byte {
	s.numCalls.Add(1)
	return s.textSet.LocalState(join)
}

// Only n2 runs periodic push/pulls, and its carrier's upload takes 15 s.
func TestAntiEntropyWaitsForCarrier(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		counting := &countingSet{textSet: newTextSet()}
		c.grow(1, sets.attach, noPushPull)
		c.grow(1, sets.attach, slowUploads, func(cfg *memberlist.Config) {
			cfg.Delegate = counting
			cfg.PushPullInterval = time.Second
		})
		c.isolateLast()
		counting.write(largeText)
		counting.numCalls.Store(0)
		c.healMembership()
		time.Sleep(7 * time.Second)
		require.LessOrEqual(t, counting.numCalls.Load(), int32(2), "one call for each side's carrier")
		waitUntil(t, 30*time.Second, "the user state follows", func() bool { return sets["n1"].has(largeText) })
	})
}

// slowOutsideJoins is a textSet whose LocalState takes three seconds, except in a join.
type slowOutsideJoins struct{ *textSet }

func (s slowOutsideJoins) LocalState(join bool) []byte {
	if !join {
		time.Sleep(3 * time.Second)
	}
	return s.textSet.LocalState(join)
}

func TestJoinLoopDoesNotStarveFetch(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sets := slowTextSets{}
		c.grow(2, sets.attach, noPushPull, func(cfg *memberlist.Config) { cfg.Delegate = slowOutsideJoins{newTextSet()} })
		c.crashLast()
		restarted := c.restart(1, sets.attach, noPushPull)
		waitUntil(t, time.Minute, "n1 finds the node", func() bool { return restarted.NumMembers() > 1 })
		waitUntil(t, 20*time.Second, "the node settles", func() bool {
			_, err := restarted.Join(addresses(c.nodes[0]))
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
			defer cancel()
			return restarted.WaitSettled(ctx, memberlist.SettleOptions{}) == nil
		})
		time.Sleep(time.Minute) // for the calls to LocalState
	})
}

// A member crashes just before n5 returns, and a node of another cluster takes its address. The
// periodic push/pull is off, because it can reach that node too, as with hashicorp/memberlist.
func TestReconnectDoesNotPassUserStateOnToStranger(t *testing.T) {
	for crashed := 1; crashed < 4; crashed++ {
		runClusterSerial(t, func(t *testing.T, c *cluster) {
			sets := slowTextSets{}
			noLabel := func(cfg *memberlist.Config) { cfg.Label = "" }
			c.grow(5, sets.attach, noLabel, noPushPull)
			sets["n1"].write("secret")
			c.crashLast()
			stranger := c.restartAs(crashed, "stranger", sets.attach, noLabel, noPushPull)
			_, err := c.restart(4, sets.attach, noLabel, noPushPull).Join(addresses(c.nodes[0]))
			require.NoError(t, err)
			time.Sleep(time.Minute)
			require.False(t, sets["stranger"].has("secret"))
			require.NotContains(t, memberNames(c.nodes[0]), stranger.LocalNode().Name)
		})
	}
}
