package interop_test

// This file decodes and checks the packets on the simulated network.

import (
	"fmt"
	"net/netip"
	"sync"

	"github.com/memberlist/memberlist/compare/internal/simnet"
	"github.com/memberlist/memberlist/compare/interop/wiretap"
)

// trafficMonitor observes the simulated network, and counts the messages of each type between the
// sides. In a lifecycle, odd addresses are theirs and even addresses are ours.
type trafficMonitor struct {
	setting

	mu          sync.Mutex
	seen        map[flow]int
	compressed  map[byte]bool // whether a side has sent a compressed packet
	checksummed map[byte]bool // whether a side has sent a packet with a checksum
	problems    []string
}

// flow identifies the messages of one type from one side to another.
type flow struct {
	kind     byte
	from, to byte
}

func monitorTraffic(net *simnet.Network, s setting) *trafficMonitor {
	tr := &trafficMonitor{
		setting: s, seen: make(map[flow]int),
		compressed: make(map[byte]bool), checksummed: make(map[byte]bool),
	}
	net.Watch(tr.observe)
	return tr
}

// sideOf returns the side of a lifecycle's node by its address: 'a' for theirs, 'b' for ours.
func sideOf(a netip.AddrPort) byte {
	if a.Addr().As4()[3]%2 == 1 {
		return 'a'
	}
	return 'b'
}

func (tr *trafficMonitor) observe(from, to netip.AddrPort, b []byte) {
	p, err := wiretap.Decode(b, tr.keys)
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if err != nil {
		tr.problems = append(tr.problems, fmt.Sprintf("%v to %v: %v", from, to, err))
		return
	}
	if from.Addr().As4()[3] <= 6 { // nodes added later use a name from the other side
		tr.checkFraming(from, p)
	}
	for _, kind := range p.Types() {
		tr.seen[flow{kind, sideOf(from), sideOf(to)}]++
	}
}

// checkFraming checks that a packet's label and encryption version match the setting. The caller
// has already decrypted it with the setting's keys.
func (tr *trafficMonitor) checkFraming(from netip.AddrPort, p wiretap.Packet) {
	side := sideOf(from)
	tr.compressed[side] = tr.compressed[side] || p.Compressed
	tr.checksummed[side] = tr.checksummed[side] || p.Checksummed
	if p.Label != tr.label {
		tr.problems = append(tr.problems, fmt.Sprintf("%v: label %q", from, p.Label))
	}
	version := byte(1)
	if tr.protocols[side-'a'] == 1 {
		version = 0
	}
	if p.Encrypted && p.EncryptionVersion != version {
		tr.problems = append(tr.problems, fmt.Sprintf("%v: encryption version %d", from, p.EncryptionVersion))
	}
}

func (tr *trafficMonitor) reset() {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	clear(tr.seen)
}

// count returns the number of messages of the given type from one side to another.
func (tr *trafficMonitor) count(kind, from, to byte) int {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.seen[flow{kind, from, to}]
}

// suspicions returns the total number of suspect messages sent.
func (tr *trafficMonitor) suspicions() int {
	sum := 0
	for _, from := range []byte("ab") {
		for _, to := range []byte("ab") {
			sum += tr.count(wiretap.Suspect, from, to)
		}
	}
	return sum
}
