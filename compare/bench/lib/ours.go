//go:build ours

package lib

// This file selects this repository's library.

import "github.com/memberlist/memberlist"

// Name is the name of the library.
const Name = "ours"

type (
	Address              = memberlist.Address
	Broadcast            = memberlist.Broadcast
	Config               = memberlist.Config
	Delegate             = memberlist.Delegate
	Keyring              = memberlist.Keyring
	Memberlist           = memberlist.Memberlist
	Node                 = memberlist.Node
	Packet               = memberlist.Packet
	TransmitLimitedQueue = memberlist.TransmitLimitedQueue
)

var (
	Create           = memberlist.Create
	DefaultLANConfig = memberlist.DefaultLANConfig
	NewKeyring       = memberlist.NewKeyring
)

// NewBroadcasterOr returns a new Broadcaster.
func NewBroadcasterOr(Delegate) Delegate { return new(memberlist.Broadcaster) }
