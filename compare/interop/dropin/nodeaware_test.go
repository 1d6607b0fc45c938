package dropin

// This file tests a transport that routes by node name.

import (
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// nameRoutingTransport routes by node name, as service meshes and relays do; the addresses that the
// nodes advertise are unreachable. Like MockTransport, it retains the slices that it is given.
type nameRoutingTransport struct {
	*simTransport
	bufferTracker
	addrs      map[string]string // real addresses by node name
	numUnnamed atomic.Int64
}

func (b *nameRoutingTransport) resolve(a memberlist.Address) string {
	if real, ok := b.addrs[a.Name]; ok {
		return real
	}
	b.numUnnamed.Add(1)
	return a.Addr
}

func (b *nameRoutingTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	real, _, err := b.simTransport.FinalAdvertiseAddr("", 0)
	return net.IPv4(192, 0, 2, real[3]), 9, err
}

func (b *nameRoutingTransport) WriteToAddress(p []byte, a memberlist.Address) (time.Time, error) {
	b.track(p)
	return b.WriteTo(p, b.resolve(a))
}

func (b *nameRoutingTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return b.DialTimeout(b.resolve(a), timeout)
}

// TestNodeAwareTransport checks that the library passes the destination's name with every packet
// and stream, and does not modify the buffers afterwards.
func TestNodeAwareTransport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newNetwork(t)
		addrs := map[string]string{"one": "10.0.0.1:7", "two": "10.0.0.2:7", "three": "10.0.0.3:7", "four": "10.0.0.4:7"}
		var nodes []*memberlist.Memberlist
		var wraps []*nameRoutingTransport
		var logged logBuffer
		for _, name := range []string{"one", "two", "three", "four"} {
			wrap := &nameRoutingTransport{simTransport: newSimTransport(network, addrs[name]), addrs: addrs}
			cfg := memberlist.DefaultLANConfig()
			cfg.Name, cfg.Transport, cfg.LogOutput = name, wrap, &logged
			cfg.RequireNodeNames = true
			cfg.SecretKey = make([]byte, 16)
			m := create(t, cfg)
			nodes, wraps = append(nodes, m), append(wraps, wrap)
			if name != "one" {
				_, err := m.Join([]string{"one/192.0.2.1:9"})
				require.NoError(t, err)
			}
		}
		time.Sleep(time.Minute)
		for i, m := range nodes {
			require.Equal(t, []string{"four", "one", "three", "two"}, memberNames(m))
			require.Zero(t, wraps[i].numUnnamed.Load(), "sent without a name")
			require.NoError(t, m.SendBestEffort(nodes[0].LocalNode(), []byte("by name")))
			require.NoError(t, m.SendReliable(nodes[0].LocalNode(), []byte("by name")))
			require.ErrorContains(t, m.SendToAddress(memberlist.Address{Addr: "192.0.2.1:9"}, nil),
				"node names are required by configuration")
			require.NoError(t, m.SendToAddress(memberlist.Address{Addr: "192.0.2.1:9", Name: "one"}, []byte("x")))
		}
		_, err := nodes[1].Join([]string{"192.0.2.1:9"})
		require.ErrorContains(t, err, "node names are required by configuration")

		// When a node dies, the ping-reqs to the relays must be addressed by name too.
		require.NoError(t, nodes[3].Shutdown())
		time.Sleep(time.Minute)
		for i, m := range nodes[:3] {
			require.Equal(t, []string{"one", "three", "two"}, memberNames(m))
			require.Zero(t, wraps[i].numUnnamed.Load(), "sent without a name")
		}
		for _, m := range nodes[:3] {
			require.NoError(t, m.Leave(10*time.Second))
			require.NoError(t, m.Shutdown())
		}
		time.Sleep(time.Minute)
		for _, w := range wraps {
			w.requireUnchanged(t)
		}
	})
}
