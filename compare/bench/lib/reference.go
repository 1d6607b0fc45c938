//go:build !ours

package lib

// This file selects hashicorp/memberlist.

import "github.com/hashicorp/memberlist"

// Name is the name of the library.
const Name = "reference"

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

// NewBroadcasterOr returns fallback, because hashicorp/memberlist does not have a Broadcaster.
func NewBroadcasterOr(fallback Delegate) Delegate { return fallback }
