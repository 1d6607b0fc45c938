package test

// This file tests healing and address checks on paths whose round trips are long, but within the
// conditions of the guarantees.

import (
	"bytes"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

const (
	// longRoundTrip exceeds the ProbeInterval of the LAN preset. The guarantees allow up to 1.25 s.
	longRoundTrip = 1200 * time.Millisecond

	// healingBound is the bound of guarantee 5 for up to ten nodes with the LAN preset.
	healingBound = 116 * time.Second
)

// requireHealing isolates the given nodes until both sides have removed each other, and requires
// that all nodes list each other again afterward.
func requireHealing(t *testing.T, c *cluster, side []*memberlist.Memberlist) {
	c.network.Partition(localNodeNames(side))
	waitUntil(t, 2*time.Minute, "the sides remove each other", func() bool {
		return allHaveNumMembers(side, len(side)) && allHaveNumMembers(c.nodes[len(side):], len(c.nodes)-len(side))
	})
	time.Sleep(10 * time.Second) // lets the dead messages, which could prompt a refutation, leave the queues
	c.network.Heal()
	waitUntil(t, healingBound, "the cluster heals", func() bool { return allHaveNumMembers(c.nodes, len(c.nodes)) })
}

// On a transport that counts as built on connections, each reconnect ping first waits for a dial
// check.
func TestLongPathsLetIsolatedNodeReturn(t *testing.T) {
	for name, options := range map[string][]option{
		"datagrams":   {noCompression},
		"connections": {noCompression, routeByAddress},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				c.grow(5, options...)
				c.network.SetLatency(longRoundTrip/2, 0)
				time.Sleep(time.Minute)
				requireHealing(t, c, c.nodes[:1])
			})
		})
	}
}

// During the split, each node measures only the short round trips within its own site.
func TestLongPathsLetTwoSitesMerge(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		sites := [][]string{{"n1", "n2", "n3"}, {"n4", "n5", "n6"}}
		for _, site := range sites {
			for _, name := range site {
				c.addNode(name, noCompression, inSite(site))
			}
		}
		for _, m := range c.nodes[1:] {
			joinNode(t, m, c.nodes[0])
		}
		waitUntil(t, healingBound, "the cluster forms", func() bool { return allSeeAllAlive(c.nodes) })
		time.Sleep(time.Minute)
		requireHealing(t, c, c.nodes[:len(sites[0])])
	})
}

// While a round trip exceeds TCPTimeout, reconnect pings are acked, but every dial fails. Those acks
// must not delay the healing by more than an eighth of the absence once the path has recovered.
func TestLongPathsDoNotDelayHealingAfterCongestion(t *testing.T) {
	const partitionTime, congestionTime = 3 * time.Minute, 15 * time.Minute
	dskitTimers := func(cfg *memberlist.Config) {
		cfg.TCPTimeout = 2 * time.Second
		cfg.ProbeInterval = 5 * time.Second
		cfg.ProbeTimeout = 2 * time.Second
	}
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes := c.grow(3, dskitTimers, noCompression)
		time.Sleep(30 * time.Second)
		c.network.Partition(localNodeNames(nodes[:1]))
		time.Sleep(partitionTime)
		c.network.SetLatency(3*time.Second, 0)
		c.network.Heal()
		time.Sleep(congestionTime)
		require.Equal(t, 1, nodes[0].NumMembers())
		c.network.SetLatency(time.Millisecond, 0)
		waitUntil(t, (partitionTime+congestionTime)/8, "the cluster heals", func() bool {
			return allHaveNumMembers(nodes, len(nodes))
		})
	})
}

// On a transport that may be built on connections, the pings of an address check wait for a dial
// check. Their acks then arrive two round trips after the check began, which is later than
// ProbeTimeout although each round trip is shorter.
func TestLongPathsDoNotMoveNameToDuplicate(t *testing.T) {
	const roundTrip = 300 * time.Millisecond
	runCluster(t, func(t *testing.T, c *cluster) {
		nodes, recorders := c.growRecorded(4, routeByAddress, noCompression)
		c.network.SetLatency(roundTrip/2, 0)
		time.Sleep(time.Minute)
		joinNode(t, c.addNode("duplicate", routeByAddress, func(cfg *memberlist.Config) { cfg.Name = "n4" }), nodes[0])
		time.Sleep(2 * time.Minute)
		for _, m := range nodes[:3] {
			require.NotContains(t, recorders[m.LocalNode().Name].take(), "leave n4")
			require.Equal(t, nodes[3].LocalNode().Address(), statusNode(m, "n4").Address())
		}
	})
}

// inSite puts a node in a site with the given members, which is longRoundTrip away from all other
// nodes.
func inSite(members []string) option {
	return func(cfg *memberlist.Config) {
		mock := cfg.Transport.(*memberlist.MockTransport)
		cfg.Transport = siteTransport{mock, members}
	}
}

// siteTransport delays the traffic to the nodes outside its site. A destination without a name
// counts as outside.
type siteTransport struct {
	*memberlist.MockTransport
	members []string
}

func (t siteTransport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if slices.Contains(t.members, to.Name) {
		return t.MockTransport.WriteToAddress(b, to)
	}
	b = bytes.Clone(b)
	time.AfterFunc(longRoundTrip/2, func() { _, _ = t.MockTransport.WriteToAddress(b, to) })
	return time.Now(), nil
}

// DialAddressTimeout delays only the handshake of a stream.
func (t siteTransport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if !slices.Contains(t.members, to.Name) {
		time.Sleep(longRoundTrip)
	}
	return t.MockTransport.DialAddressTimeout(to, timeout)
}
