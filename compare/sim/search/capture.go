package search

// This file records packets for the steps that replay or mutate them.

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"sync"
)

// capture is a ring buffer of the most recently sent packets.
type capture struct {
	mu      sync.Mutex
	packets [][]byte
	next    int
}

const maxCaptured = 512

func (c *capture) add(_, _ netip.AddrPort, packet []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.packets) < maxCaptured {
		c.packets = append(c.packets, bytes.Clone(packet))
		return
	}
	c.packets[c.next%maxCaptured] = bytes.Clone(packet)
	c.next++
}

// draw returns a copy of a random packet, or nil if there is none.
func (c *capture) draw(rng *rand.Rand) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.packets) == 0 {
		return nil
	}
	return bytes.Clone(c.packets[rng.IntN(len(c.packets))])
}
