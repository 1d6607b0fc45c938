package cluster

// This file gives a cluster a history of lost workers.

import (
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/memberlist/memberlist/compare/internal/simnet"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

// firstWorkerNumber is beyond the numbers that Views tracks.
const firstWorkerNumber = 100000

// LoseWorkers adds workers to the cluster, keeps them for 60 probe intervals, and lets them crash.
// Their hosts vanish a minute later. Every two workers share a node ID, as if a node had been
// renamed. The cluster must have a profile, and must not use compression, encryption or a label.
//
// Hundreds of real nodes would cost more than the scenario that follows. The workers are therefore
// stubs that only ack pings, and the members learn of their arrival and death by gossip.
func (c *Cluster[A]) LoseWorkers(count int) {
	profile := c.options.Profile
	stubs := c.Net.Listen(c.Net.NewAddr())
	c.serveStubs(stubs)
	var arrivals, deaths [][]byte
	for i := range count {
		addr := c.Net.NewAddr()
		c.Net.Alias(stubs, addr)
		worker := wire.Member{
			Name:        fmt.Sprint("n", firstWorkerNumber+i),
			Addr:        addr.Addr().AsSlice(),
			Port:        addr.Port(),
			Meta:        fmt.Append(nil, nodeIDPrefix, i/2),
			Incarnation: 1,
		}
		arrivals = append(arrivals, wire.Alive(worker))
		deaths = append(deaths, wire.Dead(worker.Name, worker.Incarnation, "accuser"))
	}

	c.gossipToAll(arrivals)
	time.Sleep(60 * profile.ProbeInterval)
	stubs.Close()
	c.gossipToAll(deaths)
	time.Sleep(time.Minute)
	stubs.Vanish()
}

// serveStubs makes an endpoint ack all pings and close all streams.
func (c *Cluster[A]) serveStubs(e *simnet.Endpoint) {
	carrier := c.options.Profile.NewCarrier(e)
	e.OnPacket(func(buf []byte, from net.Addr, _ time.Time) bool {
		if seq, err := wire.SeqNo(buf); err == nil {
			// The source port may be ephemeral, but all nodes listen on the same port.
			source := netip.MustParseAddrPort(from.String()).Addr()
			go carrier.Send(wire.Ack(seq), netip.AddrPortFrom(source, e.Addr().Port()).String())
		}
		return true
	})
	go func() {
		for {
			select {
			case conn := <-carrier.Streams():
				conn.Close()
			case <-e.Closed():
				return
			}
		}
	}()
}

// gossipToAll sends messages to every running node, which takes a second.
func (c *Cluster[A]) gossipToAll(msgs [][]byte) {
	e := c.Net.Listen(c.Net.NewAddr())
	defer e.Close()
	carrier := c.options.Profile.NewCarrier(e)
	packets, _ := wire.Fill(msgs, 1400)
	for _, packet := range packets {
		for _, p := range c.Running() {
			carrier.Send(packet, p.Addr.String())
		}
	}
	time.Sleep(time.Second)
}
