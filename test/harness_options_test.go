package test

// This file holds the harness's common options and the transports behind them.

import (
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist"
)

// noPushPull disables the periodic push/pull.
func noPushPull(cfg *memberlist.Config) { cfg.PushPullInterval = 0 }

// noPeriodicTasks disables probes, gossip and the periodic push/pull.
func noPeriodicTasks(cfg *memberlist.Config) {
	cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 0
}

// byAddress hides node names from the transport, so that it routes by address like a real network.
func byAddress(cfg *memberlist.Config) { cfg.Transport = plainTransport{cfg.Transport} }

// plainTransport hides every method that is not part of Transport.
type plainTransport struct{ memberlist.Transport }

// dropPackets makes a node lose its outgoing packets while on is set.
func dropPackets(on *atomic.Bool) option {
	return func(cfg *memberlist.Config) {
		cfg.Transport = packetDropper{cfg.Transport.(*memberlist.MockTransport), on}
	}
}

// packetDropper is a transport that loses outgoing packets while on is set. Streams still work.
type packetDropper struct {
	*memberlist.MockTransport
	on *atomic.Bool
}

func (d packetDropper) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if d.on.Load() {
		return time.Now(), nil
	}
	return d.MockTransport.WriteToAddress(b, to)
}
