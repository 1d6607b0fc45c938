package wire

// This file tells which messages a packet contains.

import "encoding/binary"

// typeNames are the names of the messages that are not containers of other messages.
var typeNames = map[byte]string{
	ping: "ping", indirectPing: "ping-req", ack: "ack", nack: "nack",
	suspect: "suspect", alive: "alive", dead: "dead", user: "user", compressed: "compressed",
}

// EachType calls yield with the name of each message in a packet that is not encrypted. It looks
// inside labels, checksums and compounds, but not inside compressed messages.
func EachType(packet []byte, yield func(name string)) {
	const checksumHeaderLen = 5
	if len(packet) < 2 {
		return
	}
	switch packet[0] {
	case label:
		EachType(packet[min(len(packet), 2+int(packet[1])):], yield)
	case checksum:
		EachType(packet[min(len(packet), checksumHeaderLen):], yield)
	case compound:
		headerLen := min(len(packet), 2+2*int(packet[1]))
		parts := packet[headerLen:]
		for lengths := packet[2:headerLen]; len(lengths) >= 2; lengths = lengths[2:] {
			size := min(len(parts), int(binary.BigEndian.Uint16(lengths)))
			EachType(parts[:size], yield)
			parts = parts[size:]
		}
	default:
		if name, isKnown := typeNames[packet[0]]; isKnown {
			yield(name)
		}
	}
}
