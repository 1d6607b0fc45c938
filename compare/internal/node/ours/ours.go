// Package ours starts nodes of this library. See package node.
package ours

import (
	"net"

	"github.com/memberlist/memberlist"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// Library implements [node.Library].
type Library struct{}

// Name returns the name of the library.
func (Library) Name() string { return "ours" }

// Start creates a node.
func (Library) Start(o node.Options) (node.Node, error) {
	config := memberlist.DefaultLANConfig()
	switch o.Preset {
	case "wan":
		config = memberlist.DefaultWANConfig()
	case "local":
		config = memberlist.DefaultLocalConfig()
	}
	if o.NoReconnect {
		config.ReconnectInterval = 0
	}
	if o.Zone != nil {
		zone := func(n *memberlist.Node) string { return o.Zone(n.Name) }
		config.NodeSelection = &memberlist.ZoneSelection{Zone: zone, LocalZone: o.Zone(o.Name)}
	}
	n := &node.Adapter[memberlist.Node, memberlist.Broadcast]{Options: o, Describe: describe, Entry: entry, HasLeft: hasLeft}
	n.Queues = &memberlist.TransmitLimitedQueue{NumNodes: n.NumMembers, RetransmitMult: config.RetransmitMult}
	switch {
	case o.Carrier != nil:
		config.Transport = simnet.NewCarrierTransport[memberlist.Packet, memberlist.Address](o.Endpoint, o.Carrier)
	case o.Endpoint != nil:
		config.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](o.Endpoint, o.Streams, o.StripLabels)
	}
	if len(o.Keys) > 0 {
		ring, err := memberlist.NewKeyring(o.Keys, o.Keys[0])
		if err != nil {
			return nil, err
		}
		config.Keyring, n.Ring = ring, ring
	}
	running, err := node.Start(n, config, func(config *memberlist.Config) (*memberlist.Memberlist, error) {
		if o.DirectSend || o.StallTimers {
			config.Events = patcher{config.Events, &o}
		}
		return memberlist.Create(config)
	})
	if err != nil {
		return nil, err
	}
	return running, nil
}

// describe converts the library's Node to a Member.
func describe(n *memberlist.Node) node.Member {
	return node.Member{Name: n.Name, Addr: n.Address(), Meta: string(n.Meta), PMin: n.PMin, PMax: n.PMax, PCur: n.PCur}
}

func hasLeft(n *memberlist.Node) bool { return n.State == memberlist.StateLeft }

// entry converts a Member at the given address to the library's Node.
func entry(m node.Member, ip net.IP, port uint16) *memberlist.Node {
	return &memberlist.Node{Name: m.Name, Addr: ip, Port: port, PMin: m.PMin, PMax: m.PMax, PCur: m.PCur}
}

// Unwrap returns the underlying Memberlist, which gives access to the features that v0.7.0 lacks.
// It returns nil for a v0.7.0 node.
func Unwrap(n node.Node) *memberlist.Memberlist {
	if r, ok := n.(*node.Adapter[memberlist.Node, memberlist.Broadcast]); ok {
		return r.List().(*memberlist.Memberlist)
	}
	return nil
}
