package memberlist

// This file decides whether a lost node that responds still belongs to the local node's cluster. Its
// name and address may have passed to a process in another cluster, and without a label, a push/pull
// with that process would merge the two clusters.

import (
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// inSameCluster reports whether states, the remote state of the lost node n, shows that n still
// belongs to this cluster. It does if it lists another node for which isSharedNode holds.
//
// It also does if n has no other live members, or only such as the local node has just declared dead.
// That is the view of a seed that has restarted, and of the nodes that restarted with it and joined
// it.
func (rc *reconnector) inSameCluster(now instant, n *Node, states []pushNodeState) bool {
	hasOtherMembers := false
	for i := range states {
		s := &states[i]
		if s.Name.equals(n.Name) {
			continue
		}
		if rc.isSharedNode(now, s) {
			return true
		}
		if isMember(s.State) && !rc.tombstoneFor(s).isRecentlyDead() {
			hasOtherMembers = true
		}
	}
	return !hasOtherMembers
}

// mayHandOverTo reports whether a leaving node may send its data to the former member n, whose remote
// state is states.
//
// A handover does not merge clusters, and hashicorp/memberlist gossips to a recently dead node without
// any check. For such a node, a tombstone for any other node in states is therefore proof enough. The
// peers of an isolated node may have no better proof, because without reconnecting they soon stop
// listing it.
func (rc *reconnector) mayHandOverTo(now instant, n *Node, states []pushNodeState) bool {
	hasTombstone := func(s pushNodeState) bool { return !s.Name.equals(n.Name) && rc.tombstoneFor(&s) != nil }
	if rc.tombstones.get(borrow(n.Name)).isRecentlyDead() && slices.ContainsFunc(states, hasTombstone) {
		return true
	}
	return rc.inSameCluster(now, n, states)
}

// listsLocalNode reports whether a peer's states include the local node, as a member or as gone.
func (rc *reconnector) listsLocalNode(now instant, states []pushNodeState) bool {
	return slices.ContainsFunc(states, func(s pushNodeState) bool {
		return s.Name.equals(rc.cfg.Name) && rc.isSharedNode(now, &s)
	})
}

// isSharedNode reports whether a peer's entry describes a node that the local node knows by name and
// address, either as a member or from a tombstone.
//
// A name that is derived from the address passes to the next process at that address, so two
// clusters that share a pool of addresses come to know the same names. Such a node counts only if it
// is a member, and already was one while the peer listed it as a member. The local node counts even
// after it has left, so that it can hand its data over.
func (rc *reconnector) isSharedNode(now instant, s *pushNodeState) bool {
	if m := rc.table.find(s.Name); m != nil && m.node.hasAddress(s.Addr, s.Port) {
		// Gone is 0 for the peer's members, and in every entry from hashicorp/memberlist, which lists a
		// dead node only briefly.
		wasInBothViews := s.Gone <= secondsSince(now, m.knownSince())
		return wasInBothViews || !m.node.isNamedAfterAddress()
	}
	ts := rc.tombstoneFor(s)
	return ts != nil && !ts.node.isNamedAfterAddress()
}

// tombstoneFor returns the tombstone with the name and address of a peer's entry, or nil.
func (rc *reconnector) tombstoneFor(s *pushNodeState) *tombstone {
	if ts := rc.tombstones.get(s.Name); ts != nil && ts.node.hasAddress(s.Addr, s.Port) {
		return ts
	}
	return nil
}

// isRecentlyDead reports whether the node of ts has died, rather than left, within about
// GossipToTheDeadTime. ts may be nil.
func (ts *tombstone) isRecentlyDead() bool {
	return ts != nil && ts.recent && ts.state() == StateDead
}

// isNamedAfterAddress reports whether the name of n contains its IP address and no unique ID, as
// "10.0.0.5:7946", "ip-10-0-0-5.ec2.internal" and "ip-0a000005" do. Other text in the name, such as
// a prefix or a domain, makes no difference, because another cluster may use the same text.
func (n *Node) isNamedAfterAddress() bool {
	addr := addrPortOf(n.Addr, n.Port).Addr()
	if !addr.IsValid() { // the transport has its own kind of addresses
		return false
	}
	name := separatorsToDots(strings.ToLower(n.Name))
	for _, spelling := range spellingsOf(addr) {
		before, after, found := strings.Cut(name, separatorsToDots(spelling))
		isInLongerNumber := strings.TrimRight(before, decimalDigits) != before ||
			strings.TrimLeft(after, decimalDigits) != after
		if found && !isInLongerNumber {
			return !containsUniqueID(before) && !containsUniqueID(after)
		}
	}
	return false
}

// spellingsOf returns the usual ways to write addr in a name, apart from the choice of separators.
func spellingsOf(addr netip.Addr) []string {
	b := addr.AsSlice()
	spellings := []string{addr.String(), hex.EncodeToString(b)}
	if addr.Is6() {
		return append(spellings, addr.StringExpanded())
	}
	padded := fmt.Sprintf("%03d.%03d.%03d.%03d", b[0], b[1], b[2], b[3])
	reversed := fmt.Sprintf("%d.%d.%d.%d", b[3], b[2], b[1], b[0])
	return append(spellings, padded, reversed)
}

const (
	decimalDigits = "0123456789"

	// minUniqueIDLen is the number of consecutive hexadecimal digits that count as a unique ID. The
	// first group of a UUID has this length, and a Unix time is longer.
	minUniqueIDLen = 8
)

// separatorsToDots replaces the characters that may separate the parts of an address in a name.
func separatorsToDots(s string) string {
	return strings.Map(func(r rune) rune {
		if r == '-' || r == '_' || r == ':' {
			return '.'
		}
		return r
	}, s)
}

// containsUniqueID reports whether the lowercase text s contains minUniqueIDLen consecutive
// hexadecimal digits.
func containsUniqueID(s string) bool {
	isNotHexDigit := func(r rune) bool { return !strings.ContainsRune(decimalDigits+"abcdef", r) }
	for digits := range strings.FieldsFuncSeq(s, isNotHexDigit) {
		if len(digits) >= minUniqueIDLen {
			return true
		}
	}
	return false
}
