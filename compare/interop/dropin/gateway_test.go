package dropin

// This file tests a transport that reaches other sites through TCP gateways.

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// gateway is a NetTransport for a node in one of several sites. Nodes in other sites are reachable
// only through a gateway listener: a TCP listener that passes streams, and packets on one
// connection each, to the transport.
type gateway struct {
	*memberlist.NetTransport
	site         string
	gatewayAddrs map[string]string // gateway listener addresses by node name

	packets, streams atomic.Int64 // counts received through the gateway listener
}

// listen runs the node's gateway listener until the test ends.
func (g *gateway) listen(t *testing.T, name string) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { ln.Close() })
	g.gatewayAddrs[name] = ln.Addr().String()
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go g.ingest(c)
		}
	}()
}

func (g *gateway) ingest(c net.Conn) {
	var kind [1]byte
	if _, err := io.ReadFull(c, kind[:]); err != nil {
		c.Close()
		return
	}
	if kind[0] == packetConn {
		g.packets.Add(1)
		g.IngestPacket(c, c.RemoteAddr(), time.Now(), true)
		return
	}
	g.streams.Add(1)
	g.IngestStream(c)
}

// The first byte on a gateway connection indicates whether a packet or a stream follows.
const (
	packetConn = 'p'
	streamConn = 's'
)

// isRemote reports whether the addressed node is in another site.
func (g *gateway) isRemote(a memberlist.Address) bool { return !strings.HasSuffix(a.Name, "."+g.site) }

func (g *gateway) dialGateway(name string, kind byte, timeout time.Duration) (net.Conn, error) {
	c, err := net.DialTimeout("tcp", g.gatewayAddrs[name], timeout)
	if err != nil {
		return nil, err
	}
	_, err = c.Write([]byte{kind})
	return c, err
}

func (g *gateway) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	if !g.isRemote(a) {
		return g.NetTransport.WriteToAddress(b, a)
	}
	c, err := g.dialGateway(a.Name, packetConn, time.Second)
	if err != nil {
		return time.Time{}, err
	}
	defer c.Close()
	_, err = c.Write(b)
	return time.Now(), err
}

func (g *gateway) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if !g.isRemote(a) {
		return g.NetTransport.DialAddressTimeout(a, timeout)
	}
	return g.dialGateway(a.Name, streamConn, timeout)
}

// TestGatewayTransportConnectsSites runs three nodes in two sites. The node that is alone in its
// site is reachable only through its gateway listener.
func TestGatewayTransportConnectsSites(t *testing.T) {
	var logged logBuffer
	var received atomic.Int64
	addrs := make(map[string]string)
	nodes := make(map[string]*memberlist.Memberlist)
	gates := make(map[string]*gateway)
	for _, name := range []string{"one.east", "two.east", "three.west"} {
		inner, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{"127.0.0.1"}})
		require.NoError(t, err)
		_, site, _ := strings.Cut(name, ".")
		gates[name] = &gateway{NetTransport: inner, site: site, gatewayAddrs: addrs}
		gates[name].listen(t, name)
	}
	for name, gate := range gates {
		cfg := loopbackConfig(name, &logged)
		cfg.Transport, cfg.RequireNodeNames = gate, true
		cfg.AdvertiseAddr, cfg.AdvertisePort = "127.0.0.1", gate.GetAutoBindPort()
		cfg.ProbeInterval, cfg.ProbeTimeout = 200*time.Millisecond, 100*time.Millisecond
		cfg.Delegate = &funcDelegate{notifyMsg: func([]byte) { received.Add(1) }}
		nodes[name] = create(t, cfg)
	}
	one := nodes["one.east"].LocalNode()
	for _, name := range []string{"two.east", "three.west"} {
		_, err := nodes[name].Join([]string{fmt.Sprintf("%s/%s", one.Name, one.Address())})
		require.NoError(t, err)
	}
	west := nodes["three.west"].LocalNode()
	for _, m := range nodes {
		waitFor(t, 20*time.Second, "three members", func() bool { return m.NumMembers() == 3 })
		require.NoError(t, m.SendReliable(west, []byte("hello")))
		require.NoError(t, m.SendBestEffort(west, []byte("hello")))
	}
	waitFor(t, 20*time.Second, "six messages", func() bool { return received.Load() == 6 })
	for name, gate := range gates {
		waitFor(t, 20*time.Second, "packets through the gateway of "+name, func() bool { return gate.packets.Load() > 0 })
	}
	require.Positive(t, gates["one.east"].streams.Load())
	require.Positive(t, gates["three.west"].streams.Load())
	for _, line := range logged.Lines(0) {
		require.NotContains(t, line, "[ERR]")
	}

	require.NoError(t, nodes["three.west"].Shutdown())
	for _, name := range []string{"one.east", "two.east"} {
		waitFor(t, 30*time.Second, "the stopped node is declared dead", func() bool { return nodes[name].NumMembers() == 2 })
	}
}
