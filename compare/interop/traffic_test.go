package interop_test

import (
	"fmt"
	"net/netip"
	"sync"

	"github.com/memberlist/memberlist/compare/internal/simnet"
	"github.com/memberlist/memberlist/compare/interop/wiretap"
)

// traffic observes the simulated network. It records which types of messages each side has sent
// to which side. In a life the odd addresses are theirs, and the even ones ours.
type traffic struct {
	setting

	mu         sync.Mutex
	seen       map[passage]int
	compressed map[byte]bool // whether a side has sent a compressed packet
	checked    map[byte]bool // whether it has sent one with a checksum
	problems   []string
}

// passage is a message type from one side to the other.
type passage struct {
	kind     byte
	from, to byte
}

func watch(net *simnet.Network, s setting) *traffic {
	tr := &traffic{
		setting: s, seen: make(map[passage]int),
		compressed: make(map[byte]bool), checked: make(map[byte]bool),
	}
	net.Watch(tr.packet)
	return tr
}

func sideOf(a netip.AddrPort) byte {
	if a.Addr().As4()[3]%2 == 1 {
		return 'a'
	}
	return 'b'
}

func (tr *traffic) packet(from, to netip.AddrPort, b []byte) {
	p, err := wiretap.Open(b, tr.keys)
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if err != nil {
		tr.problems = append(tr.problems, fmt.Sprintf("%v to %v: %v", from, to, err))
		return
	}
	if from.Addr().As4()[3] <= 6 { // nodes that were added later have a name of the other side
		tr.dressed(from, p)
	}
	for _, kind := range p.Types() {
		tr.seen[passage{kind, sideOf(from), sideOf(to)}]++
	}
}

// dressed checks that a packet has the label and the encryption of the setting. The caller has
// already opened it with the keys.
func (tr *traffic) dressed(from netip.AddrPort, p wiretap.Packet) {
	side := sideOf(from)
	tr.compressed[side] = tr.compressed[side] || p.Compressed
	tr.checked[side] = tr.checked[side] || p.Checked
	if p.Label != tr.label {
		tr.problems = append(tr.problems, fmt.Sprintf("%v: label %q", from, p.Label))
	}
	seal := byte(1)
	if tr.protocols[side-'a'] == 1 {
		seal = 0
	}
	if p.Sealed && p.SealedAs != seal {
		tr.problems = append(tr.problems, fmt.Sprintf("%v: sealed as version %d", from, p.SealedAs))
	}
}

func (tr *traffic) reset() {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	clear(tr.seen)
}

// count returns the number of messages of a type that one side has sent to the other.
func (tr *traffic) count(kind, from, to byte) int {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.seen[passage{kind, from, to}]
}

// suspicions returns the number of accusations that all nodes have sent.
func (tr *traffic) suspicions() int {
	sum := 0
	for _, from := range []byte("ab") {
		for _, to := range []byte("ab") {
			sum += tr.count(wiretap.Suspect, from, to)
		}
	}
	return sum
}
