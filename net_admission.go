package memberlist

// This file decides which membership information from peers may take effect. A message must be
// within the size limits, the node's protocol versions must be compatible with the local node's,
// and its address must be in an allowed network. The AliveDelegate and, in a join, the
// MergeDelegate can then reject the node. reconnect_exchange.go applies both to a lost node.
//
// The check functions are pure rules. The admit methods apply those rules and call the delegates,
// so they run without the engine's lock, and on a packet reader only if there is no AliveDelegate.

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"time"
)

// pipeAddress is the address of both ends of a net.Pipe. It does not belong to any network, so for
// such a sender only the advertised address is checked against the allowed networks.
const pipeAddress = "pipe"

// admitAliveFrom reports whether to accept an alive message that arrived in a packet, and fills in
// the message's port (W74). Both the sender's address and the advertised address must be in an
// allowed network. Rejections are logged.
func (s *nodeDeps) admitAliveFrom(from destination, a *alive) bool {
	a.Port = s.config.effectivePort(a.Port)
	switch {
	case !s.config.IPMustBeChecked():
	case from.text != pipeAddress && s.config.IPAllowed(from.ip().AsSlice()) != nil:
		s.log.write(blockedSender, from.hostPort())
		return false
	case s.config.IPAllowed(a.Addr) != nil:
		s.log.write(blockedAddress, net.IP(a.Addr).String(), from.hostPort())
		return false
	}
	return s.admitPeer(s.lifecycle.ctx, a) == nil
}

// admitPeer returns an error if a peer's alive message must be rejected, because of its protocol
// versions or by admitNode, and logs the rejection. The message must already have passed
// checkBounds.
func (s *nodeDeps) admitPeer(ctx context.Context, a *alive) error {
	err := checkVersions(a.Vsn, [6]byte(s.config.BuildVsnArray()))
	if err == nil {
		err = s.admitNode(ctx, a)
	}
	if err != nil && s.lifecycle.abortReason(ctx) == nil {
		s.log.write(aliveIgnored, a.Node.clone(), joinHostPort(a.Addr, a.Port), err, a.Incarnation)
	}
	return err
}

// admitNode returns an error if a node, which may be the local node, must not be a member because
// its address is not allowed or the AliveDelegate rejects it.
//
// hashicorp/memberlist v0.7.0 checks the address only for nodes that are new or have moved. The
// result is the same, because all other nodes have passed the check before.
func (s *nodeDeps) admitNode(ctx context.Context, a *alive) error {
	err := s.config.IPAllowed(a.Addr)
	if err == nil && s.config.effectiveAlive() != nil {
		err = s.dispatcher.callNotifyAlive(ctx, newNode(a.Node.clone(), a.Addr, a.Port, a.Meta, a.Vsn, StateAlive))
		if abortErr := s.lifecycle.abortReason(ctx); err != nil && abortErr != nil {
			return abortErr
		}
	}
	if err != nil {
		err = &RejectedError{Reason: err}
	}
	return err
}

// admitRemoteState filters the remote state of a state exchange down to the entries that may be
// merged, or returns an error if the whole exchange is rejected. It runs on the stream's goroutine.
//
// It first removes entries that exceed the size limits. It then checks that the versions of the two
// sides are compatible and, in a join, calls the MergeDelegate. Finally it removes the nodes that
// are not admitted. If a delegate's rejections leave no live node, the join as a whole is rejected,
// so that the joining node learns the reason.
func (s *nodeDeps) admitRemoteState(ctx context.Context, e *stateExchange) error {
	rejection := s.dropOutOfBounds(e)
	if err := cmp.Or(checkCompatible(e.remote, e.local), s.lifecycle.abortReason(ctx)); err != nil {
		return err
	}
	if e.join && s.config.effectiveMerge() != nil {
		if err := s.config.effectiveMerge().NotifyMerge(s.nodesForMergeDelegate(e.remote)); err != nil {
			return &RejectedError{Reason: err}
		}
	}
	return s.dropRejected(ctx, e, rejection)
}

// nodesForMergeDelegate returns the nodes of a remote state without its old tombstones, which
// hashicorp/memberlist would have forgotten. A delegate that rejects duplicate IDs would otherwise
// fail every join for as long as the former name of a renamed node is remembered. The first entry
// is the peer itself (W54), which is included even if it left long ago.
func (s *nodeDeps) nodesForMergeDelegate(remote []pushNodeState) []*Node {
	nodes := make([]*Node, 0, len(remote))
	for i, n := range remote {
		isOld := !isMember(n.State) && time.Duration(n.Gone)*time.Second > s.config.GossipToTheDeadTime
		if i == 0 || !isOld {
			nodes = append(nodes, newNode(n.Name.clone(), n.Addr, n.Port, n.Meta, n.Vsn, n.State))
		}
	}
	return nodes
}

// dropOutOfBounds removes the entries of the remote state that fail checkBounds, and counts and
// logs them. It returns the error for the last such entry, or nil.
func (s *nodeDeps) dropOutOfBounds(e *stateExchange) (rejection error) {
	before := len(e.remote)
	e.remote = deleteWhere(e.remote, func(n *pushNodeState) bool {
		err := n.checkBounds()
		if err != nil {
			rejection = &RejectedError{Reason: err}
		}
		return err != nil
	})
	if rejection != nil {
		numDropped := before - len(e.remote)
		s.meter.drop(dropKindOutOfBounds, numDropped)
		s.log.write(entriesIgnored, numDropped, rejection)
	}
	return rejection
}

// dropRejected removes the nodes that are not admitted from the remote state. rejection is the
// reason why entries were removed earlier, or nil. If the exchange is a join and no live node is
// admitted, dropRejected fails the join with the last reason, if there is one.
//
// Two kinds of rejection never fail a join: a node outside the allowed networks, and a node that
// the joining node's own AliveDelegate rejects. The rejected node lists the local node as a member
// regardless, and applications rely on that.
func (s *nodeDeps) dropRejected(ctx context.Context, e *stateExchange, rejection error) error {
	admitted := false
	var a alive // shared by all entries, because it escapes to the heap
	own := s.config.BuildVsnArray()
	unfiltered := s.config.effectiveAlive() == nil && !s.config.IPMustBeChecked() &&
		checkVersions(own, [6]byte(own)) == nil
	e.remote = deleteWhere(e.remote, func(n *pushNodeState) bool {
		if !isMember(n.State) {
			// Drop a tombstone with a blocked address, or the node would try to reconnect to it.
			return s.config.IPAllowed(n.Addr) != nil
		}
		// This fast path almost always applies, and saves a tenth of the cost of an exchange.
		if unfiltered && string(n.Vsn) == string(own) {
			admitted = true
			return false
		}
		a = n.alive()
		err := s.admitPeer(ctx, &a)
		if err != nil && s.config.IPAllowed(n.Addr) == nil && !(e.initiator && errors.Is(err, ErrRejected)) {
			rejection = err
		}
		admitted = admitted || err == nil
		return err != nil
	})
	if admitted || !e.join {
		rejection = nil
	}
	return cmp.Or(s.lifecycle.abortReason(ctx), rejection)
}

// checkBounds returns an error if a field of the message is out of bounds. The methods below do the
// same for the other message types.
func (m *alive) checkBounds() error { return checkNode(m.Node, m.Addr, m.Meta, m.Vsn) }

func (m *pushNodeState) checkBounds() error { return checkNode(m.Name, m.Addr, m.Meta, m.Vsn) }

func (m *suspect) checkBounds() error {
	if m.Node.isEmpty() {
		return errNoNodeName
	}
	return cmp.Or(checkName(m.Node), checkName(m.From))
}

func (m *ping) checkBounds() error {
	// SourceAddr is optional (W9).
	return cmp.Or(checkName(m.Node), checkName(m.SourceNode), checkAddr(m.SourceAddr, 0, 4, 16))
}

func (m *indirectPing) checkBounds() error {
	return cmp.Or(checkName(m.Node), checkName(m.SourceNode),
		checkAddr(m.Target, 4, 16), checkAddr(m.SourceAddr, 0, 4, 16))
}

// errNoNodeName rejects a message about a node with an empty name. Every node acks a ping that has
// an empty target name, so a forged member without a name would never be declared dead.
var errNoNodeName = newKindError(ErrMalformed, "node has no name")

// checkNode returns an error if a node's name is empty, if its name, metadata or version array is
// too long, or if its address is not a valid address for a single host.
func checkNode(name borrowedString, addr net.IP, meta, vsn []byte) error {
	switch {
	case name.isEmpty():
		return errNoNodeName
	case len(meta) > MetaMaxSize:
		return newKindError(ErrTooLarge, "metadata of %d bytes is over the limit of %d", len(meta), MetaMaxSize)
	case len(vsn) > maxVersionsLen:
		return newKindError(ErrTooLarge, "version array of %d bytes is over the limit of %d", len(vsn), maxVersionsLen)
	case isMulticastOrBroadcast(addr):
		return newKindError(ErrMalformed, "%s is a multicast or broadcast address, not a node address", addr)
	}
	if err := checkName(name); err != nil {
		return err
	}
	return checkAddr(addr, 4, 16)
}

// checkName returns an error if a node name is longer than maxNameLen.
func checkName(name borrowedString) error {
	if name.len() > maxNameLen {
		return newKindError(ErrTooLarge, "node name of %d bytes is over the limit of %d", name.len(), maxNameLen)
	}
	return nil
}

// checkAddr returns an error unless the length of an IP address in bytes is one of lengths.
func checkAddr(addr []byte, lengths ...int) error {
	if !slices.Contains(lengths, len(addr)) {
		return newKindError(ErrMalformed, "address has %d bytes, not 4 or 16", len(addr))
	}
	return nil
}

// checkVersions returns an error if a node with the version array vsn cannot communicate with the
// local node, whose array is own, or does not support its own current version. As a member, such a
// node would make every push/pull fail.
func checkVersions(vsn []byte, own [6]byte) error {
	switch {
	case len(vsn) < 6:
		return newKindError(ErrVersion, "version array has %d bytes, need at least 6", len(vsn))
	case !isUnderstoodBy(vsn, vsn), !isUnderstoodBy(vsn, own[:]), !isUnderstoodBy(own[:], vsn):
		return newKindError(ErrVersion, "versions %v are incompatible with this node's versions %v", vsn, own)
	case vsn[0] == 0:
		return newKindError(ErrVersion, "protocol versions %v are not a valid range", vsn[:3])
	}
	return nil
}

// isUnderstoodBy reports whether the sender's current protocol and delegate versions are within the
// ranges that the recipient supports. Both arguments are six-byte version arrays (W66).
func isUnderstoodBy(sender, recipient []byte) bool {
	return recipient[0] <= sender[2] && sender[2] <= recipient[1] &&
		recipient[3] <= sender[5] && sender[5] <= recipient[4]
}

// memberVersions is a member's name and version array, as input to the compatibility check.
type memberVersions struct {
	name       borrowedString
	versions   [6]byte
	constrains bool // whether the member's supported ranges restrict the other side
}

// checkCompatible returns an error unless the live nodes on the two sides of a state exchange are
// compatible: each node must use versions that all live nodes on the other side support.
//
// Nodes that both sides list are ignored, because they are already members on both sides. Otherwise
// an attacker could forge two mutually incompatible members, and so keep all new nodes out.
func checkCompatible(remote []pushNodeState, local []nodeRecord) error {
	if haveUniformVersions(remote, local) {
		return nil
	}
	var ours, theirs []memberVersions
	known := make(map[string][6]byte)
	shared := make(map[string]bool)
	for i := range local {
		if n := local[i].node; isMember(n.State) {
			known[n.Name] = n.versions()
			ours = append(ours, memberVersions{borrow(n.Name), n.versions(), n.State == StateAlive})
		}
	}
	for i := range remote {
		r := &remote[i]
		if !isMember(r.State) {
			continue
		}
		s := memberVersions{name: r.Name, constrains: r.State == StateAlive && len(r.Vsn) >= 5}
		if copy(s.versions[:], r.Vsn) < 6 {
			s.versions[2] = 0 // a short array has no current version (W67)
		}
		if versions, ok := lookupBorrowed(known, r.Name); ok && versions == s.versions {
			shared[r.Name.clone()] = true
		}
		theirs = append(theirs, s)
	}
	isShared := func(s memberVersions) bool { both, _ := lookupBorrowed(shared, s.name); return both }
	ours = slices.DeleteFunc(ours, isShared)
	theirs = slices.DeleteFunc(theirs, isShared)
	return cmp.Or(checkUnderstood(theirs, ours), checkUnderstood(ours, theirs))
}

// haveUniformVersions reports whether all nodes have the same version array, and support their own
// current versions. It is the fast path of checkCompatible, and almost always true.
func haveUniformVersions(remote []pushNodeState, local []nodeRecord) bool {
	if len(local) == 0 {
		return false
	}
	versions := local[0].node.versions()
	for i := range local {
		if string(local[i].node.vsn()) != string(versions[:]) {
			return false
		}
	}
	for i := range remote {
		if string(remote[i].Vsn) != string(versions[:]) {
			return false
		}
	}
	return isUnderstoodBy(versions[:], versions[:])
}

// checkUnderstood returns an error that names the first sender whose current protocol or delegate
// version some recipient does not support.
func checkUnderstood(senders, recipients []memberVersions) error {
	// The version ranges that all recipients support: protocol at index 0, delegate at index 1.
	low, high := [2]byte{}, [2]byte{255, 255}
	for _, r := range recipients {
		for i := range low {
			if r.constrains {
				low[i] = max(low[i], r.versions[3*i])
				high[i] = min(high[i], r.versions[3*i+1])
			}
		}
	}
	for _, s := range senders {
		for i, kind := range []string{"protocol", "delegate protocol"} {
			if version := s.versions[3*i+2]; version < low[i] || version > high[i] {
				return newKindError(ErrVersion, "Node '%s' %s version (%d) is incompatible: [%d, %d]",
					s.name.clone(), kind, version, low[i], high[i])
			}
		}
	}
	return nil
}

// boundsError marks the error for a message that was decoded but has a field out of bounds.
type boundsError struct{ err error }

func (e boundsError) Error() string { return e.err.Error() }
