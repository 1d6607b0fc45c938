package memberlist

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
)

// What others say may take effect only if it is within the size limits. The versions of a node must go with those of
// this one, and its address must be in an allowed network. The AliveDelegate and, for a join, the
// MergeDelegate can refuse it. The rules are plain functions. These methods apply them, and ask the program.

// pipeAddress is the address of both ends of a net.Pipe. It is in no network, so only the announced address is checked.
const pipeAddress = "pipe"

// admitAliveFrom decides about an alive message that came in a packet, and fills in its port (W74). The filter of networks
// applies to the sender as well. Refusals are logged.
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

// admitPeer decides about an alive message of another node that is within the size limits. It logs a refusal.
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

// admitNode decides whether any node, this one included, may be a member. v0.7.0 checks the address only of nodes that are
// new or have moved. The result is the same, since the others have passed the check before.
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

// admitRemoteState decides which entries from the other side of an exchange are merged. It first removes entries that exceed the
// size limits. Then the versions of both sides must be compatible and, for a join, the MergeDelegate must accept it.
// After that, judge removes nodes that are not admitted. If a delegate leaves no living node, judge refuses
// a join as a whole, so that the joining node learns the reason.
func (s *nodeDeps) admitRemoteState(ctx context.Context, e *stateExchange) error {
	rejection := s.dropOutOfBounds(e)
	if err := cmp.Or(checkCompatible(e.remote, e.local), s.lifecycle.abortReason(ctx)); err != nil {
		return err
	}
	if e.join && s.config.effectiveMerge() != nil {
		nodes := make([]*Node, len(e.remote))
		for i, n := range e.remote {
			nodes[i] = newNode(n.Name.clone(), n.Addr, n.Port, n.Meta, n.Vsn, n.State)
		}
		if err := s.config.effectiveMerge().NotifyMerge(nodes); err != nil {
			return &RejectedError{Reason: err}
		}
	}
	return s.dropRejected(ctx, e, rejection)
}

// dropOutOfBounds removes the entries that exceed the size limits. It returns the error of the last one.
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

// dropRejected removes the nodes that are not admitted. refusal is the reason why others were removed before, or nil. It
// returns the reason if a join is refused. It is no reason that a node is outside the allowed networks, or that the
// AliveDelegate of the joining node refuses it: that node lists this one all the same, and programs rely on that.
func (s *nodeDeps) dropRejected(ctx context.Context, e *stateExchange, rejection error) error {
	admitted := false
	var a alive // one for all of them: it moves to the heap
	own := s.config.BuildVsnArray()
	unfiltered := s.config.effectiveAlive() == nil && !s.config.IPMustBeChecked() && checkVersions(own, [6]byte(own)) == nil
	e.remote = deleteWhere(e.remote, func(n *pushNodeState) bool {
		if !isMember(n.State) {
			return s.config.IPAllowed(n.Addr) != nil // or this node would search for it there
		}
		if unfiltered && string(n.Vsn) == string(own) { // almost always: a tenth of an exchange less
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

// checkBounds returns an error if a field of a message is out of bounds.

func (m *alive) checkBounds() error { return checkNode(m.Node, m.Addr, m.Meta, m.Vsn) }

func (m *pushNodeState) checkBounds() error { return checkNode(m.Name, m.Addr, m.Meta, m.Vsn) }

func checkNode(name borrowedString, addr net.IP, meta, vsn []byte) error {
	switch {
	case name.isEmpty():
		return errNoNodeName
	case len(meta) > MetaMaxSize:
		return newKindError(ErrTooLarge, "meta data of %d bytes is over the limit of %d", len(meta), MetaMaxSize)
	case len(vsn) > maxVersionsLen:
		return newKindError(ErrTooLarge, "version array of %d bytes is over the limit of %d", len(vsn), maxVersionsLen)
	case isMulticastOrBroadcast(addr):
		return newKindError(ErrMalformed, "%s is no address of a node", addr)
	}
	if err := checkName(name); err != nil {
		return err
	}
	return checkAddr(addr, 4, 16)
}

// isMulticastOrBroadcast reports whether a packet to ip would reach many machines.
func isMulticastOrBroadcast(ip net.IP) bool {
	if ip4 := ip.To4(); ip4 != nil {
		return ip4[0]&0xf0 == 0xe0 || string(ip4) == "\xff\xff\xff\xff" // multicast or broadcast
	}
	return ip.IsMulticast()
}

func (m *suspect) checkBounds() error {
	if m.Node.isEmpty() {
		return errNoNodeName
	}
	return cmp.Or(checkName(m.Node), checkName(m.From))
}

func (m *ping) checkBounds() error {
	return cmp.Or(checkName(m.Node), checkName(m.SourceNode), checkAddr(m.SourceAddr, 0, 4, 16)) // W9: it may be missing
}

func (m *indirectPing) checkBounds() error {
	return cmp.Or(checkName(m.Node), checkName(m.SourceNode), checkAddr(m.Target, 4, 16), checkAddr(m.SourceAddr, 0, 4, 16))
}

// errNoNodeName refuses messages about a node without a name. Every node answers a ping without a name, so a forged
// member without a name would stay forever.
var errNoNodeName = newKindError(ErrMalformed, "node has no name")

func checkName(name borrowedString) error {
	if name.len() > maxNameLen {
		return newKindError(ErrTooLarge, "node name of %d bytes is over the limit of %d", name.len(), maxNameLen)
	}
	return nil
}

// checkAddr returns an error if an IP address has none of the given lengths.
func checkAddr(addr []byte, lengths ...int) error {
	if !slices.Contains(lengths, len(addr)) {
		return newKindError(ErrMalformed, "address has %d bytes, not 4 or 16", len(addr))
	}
	return nil
}

// checkVersions refuses a node that this one cannot talk to, or that does not understand its own version. As a
// member, such a node would make all full exchanges fail.
func checkVersions(vsn []byte, own [6]byte) error {
	switch {
	case len(vsn) < 6:
		return newKindError(ErrVersion, "version array has %d bytes, 6 are needed", len(vsn))
	case !isUnderstoodBy(vsn, vsn), !isUnderstoodBy(vsn, own[:]), !isUnderstoodBy(own[:], vsn):
		return newKindError(ErrVersion, "its versions %v do not go with those of this node, %v", vsn, own)
	case vsn[0] == 0:
		return newKindError(ErrVersion, "protocol versions %v are no range", vsn[:3])
	}
	return nil
}

// isUnderstoodBy reports whether the listener understands the versions that the speaker speaks. Both arrays have six bytes
// (W66).
func isUnderstoodBy(sender, recipient []byte) bool {
	return recipient[0] <= sender[2] && sender[2] <= recipient[1] &&
		recipient[3] <= sender[5] && sender[5] <= recipient[4]
}

// checkCompatible checks whether the living nodes of both sides are compatible: each must speak a version that all
// living nodes of the other side understand. Nodes that both sides list do not count, since these are already
// members on both sides. Otherwise an attacker could forge two members that do not understand each other, and so keep
// all new nodes out.
func checkCompatible(remote []pushNodeState, local []nodeRecord) error {
	if haveUniformVersions(remote, local) {
		return nil
	}
	var ours, theirs []memberVersions
	known, shared := make(map[string][6]byte), make(map[string]bool)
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
			s.versions[2] = 0 // W67: it does not say what it speaks
		}
		if versions, ok := lookupBorrowed(known, r.Name); ok && versions == s.versions {
			shared[r.Name.clone()] = true
		}
		theirs = append(theirs, s)
	}
	isShared := func(s memberVersions) bool { both, _ := lookupBorrowed(shared, s.name); return both }
	ours, theirs = slices.DeleteFunc(ours, isShared), slices.DeleteFunc(theirs, isShared)
	return cmp.Or(checkUnderstood(theirs, ours), checkUnderstood(ours, theirs))
}

// haveUniformVersions reports whether all nodes have the same versions, and speak what they understand. That is almost always so,
// and quick to see.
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

// memberVersions is a member with its versions.
type memberVersions struct {
	name       borrowedString
	versions   [6]byte
	constrains bool // what it understands counts
}

// checkUnderstood returns an error that names the first speaker whose version some listener does not understand.
func checkUnderstood(senders, recipients []memberVersions) error {
	low, high := [2]byte{}, [2]byte{255, 255} // what all understand, of the protocol and of the program's own one
	for _, r := range recipients {
		for i := range low {
			if r.constrains {
				low[i], high[i] = max(low[i], r.versions[3*i]), min(high[i], r.versions[3*i+1])
			}
		}
	}
	for _, s := range senders {
		for i, kind := range []string{"protocol", "delegate protocol"} {
			if version := s.versions[3*i+2]; version < low[i] || version > high[i] {
				return newKindError(ErrVersion, "Node '%s' %s version (%d) is incompatible: [%d, %d]", s.name.clone(), kind, version, low[i], high[i])
			}
		}
	}
	return nil
}
