package memberlist

// This file holds the exported types that the library does not use. They remain so that existing
// code compiles.

import (
	"net"
	"time"
)

// Deprecated: DetectorSwitches has no effect, because the whole failure detector is always enabled.
type DetectorSwitches struct {
	NoAlibi, NoLastQuestion, NoSecondPing, NoHeardRelays, NoStallGuard bool
	NoAddressCheck, NoTombstones, NoWakeUp, NoWitnessCheck             bool
}

// Deprecated: The library does not use IngestionAwareTransport, which describes the methods
// [NetTransport.IngestPacket] and [NetTransport.IngestStream].
type IngestionAwareTransport interface {
	IngestPacket(conn net.Conn, addr net.Addr, now time.Time, shouldClose bool) error
	IngestStream(conn net.Conn) error
}
