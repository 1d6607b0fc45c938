package memberlist

// This file recognizes the retransmitted packets of a handover, so that their broadcasts are not
// delivered again. A packet is retransmitted whenever its ack is late, as with a slow NotifyMsg.

import (
	"crypto/sha256"
	"encoding/binary"
	"sync"
)

// numRecentPackets is how many packets are remembered at least. A packet whose ack was lost may be
// retransmitted only after all others, so this covers maxCollectedBytes in packets of ordinary size.
const numRecentPackets = 8192

// packetID is a digest of a packet's sender, sequence number and broadcasts.
type packetID [16]byte

func newPacketID(sender string, seq uint32, list messageList) packetID {
	header := messageList(binary.BigEndian.AppendUint32(nil, seq)).add([]byte(sender))
	sum := sha256.Sum256(append(header, list...))
	return packetID(sum[:])
}

// recentPackets is the set of the latest packets whose broadcasts were queued. Its methods require
// mu to be held.
type recentPackets struct {
	mu           sync.Mutex
	newer, older map[packetID]bool // newer replaces older when it is full
}

func (p *recentPackets) contains(id packetID) bool { return p.newer[id] || p.older[id] }

func (p *recentPackets) add(id packetID) {
	if p.newer == nil || len(p.newer) == numRecentPackets {
		p.older = p.newer
		p.newer = make(map[packetID]bool)
	}
	p.newer[id] = true
}
