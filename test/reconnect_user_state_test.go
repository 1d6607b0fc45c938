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

// A dial that times out does not show that the user state is too large for the link. Only n1
// becomes able to dial, so the returned node cannot make up for an omitted state with a fetch.
func TestReconnectKeepsSendingUserStateAfterDialTimeout(t *testing.T) {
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

		numAccepted := func() float64 { return metricValues(c.nodes[2])["streams_accepted_total"] }
		before := numAccepted()
		firstDrops.Store(false)
		waitUntil(t, 2*time.Minute, "a stream reaches the node", func() bool { return numAccepted() > before })
		waitUntil(t, 100*time.Millisecond, "it has the user state", func() bool { return sets["n3"].has("a") })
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

// largeText takes 15 s with slowUploads. That exceeds TCPTimeout, so a fetch can carry a user state
// with this text, but a reconnect or a periodic push/pull cannot.
var largeText = strings.Repeat("x", 240_000)

func TestReconnectRefreshesUserStateAfterEachPartition(t *testing.T) {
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

// The fetches of the many nodes on the larger side would crowd the link. The returned node cannot
// dial at first, which delays its own fetch.
func TestReconnectLeavesRefreshToSmallerSide(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var lastDrops atomic.Bool
		sets := slowTextSets{}
		c.grow(1, sets.attach, slowUploads)
		c.grow(2, sets.attach, slowUploads, func(cfg *memberlist.Config) { cfg.ReconnectInterval = 0 })
		c.grow(1, sets.attach, dropDials(t, &lastDrops))
		c.isolateLast()
		for _, name := range []string{"n1", "n2", "n3"} {
			sets[name].write(largeText)
		}
		lastDrops.Store(true)
		c.network.Heal()
		waitUntil(t, 2*time.Minute, "the node is back", func() bool { return c.nodes[0].NumMembers() == 4 })
		time.Sleep(time.Minute)
		require.False(t, sets["n4"].has(largeText))

		lastDrops.Store(false)
		waitUntil(t, time.Minute, "the user state follows", func() bool { return sets.allHave(largeText) })
	})
}
