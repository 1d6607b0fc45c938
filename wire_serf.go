package memberlist

// This file reads the Lamport time of Serf's events and queries, which decides whether a repeat is
// still of use to its receivers; see Config.receiveWindow. It is the only place where the library
// looks into a user message.

import "math"

// A message of Serf is a type byte, followed by a MessagePack map of its fields.
const (
	serfUserEventType = 3
	serfQueryType     = 4
	serfTimeField     = "LTime"
)

// serfLamportTime returns the Lamport time of an event or query. It returns 0 for any other message,
// and for one that it cannot read.
func serfLamportTime(msg []byte) uint32 {
	if len(msg) == 0 || (msg[0] != serfUserEventType && msg[0] != serfQueryType) {
		return 0
	}
	numFields, at := readMapSize(msg, 1)
	for range numFields {
		name, valueAt := readRaw(msg, at)
		if valueAt == invalidPos {
			return 0
		}
		if string(name) == serfTimeField {
			lamportTime, _ := readUint(msg, valueAt, math.MaxUint32)
			return lamportTime
		}
		size, err := valueSize(msg[valueAt:])
		if err != nil {
			return 0
		}
		at = valueAt + size
	}
	return 0
}
