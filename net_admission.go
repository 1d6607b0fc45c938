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

// admitFrom decides about an alive message that came in a packet, and fills in its port (W74). The filter of networks
// applies to the sender as well. Refusals are logged.
func (s *services) admitFrom(from destination, a *alive) bool {
	a.Port = s.config.knownPort(a.Port)
	switch {
	case !s.config.IPMustBeChecked():
	case from.text != pipeAddress && s.config.IPAllowed(from.ip().AsSlice()) != nil:
		s.log.write(blockedSender, from.hostPort())
		return false
	case s.config.IPAllowed(a.Addr) != nil:
		s.log.write(blockedAddress, net.IP(a.Addr).String(), from.hostPort())
		return false
	}
	return s.admitOther(s.life.ctx, a) == nil
}

// admitOther decides about an alive message of another node that is within the size limits. It logs a refusal.
func (s *services) admitOther(ctx context.Context, a *alive) error {
	err := checkVersions(a.Vsn, [6]byte(s.config.BuildVsnArray()))
	if err == nil {
		err = s.admit(ctx, a)
	}
	if err != nil && s.life.over(ctx) == nil {
		s.log.write(aliveIgnored, a.Node.own(), joinHostPort(a.Addr, a.Port), err, a.Incarnation)
	}
	return err
}

// admit decides whether any node, this one included, may be a member. v0.7.0 checks the address only of nodes that are
// new or have moved. The result is the same, since the others have passed the check before.
func (s *services) admit(ctx context.Context, a *alive) error {
	err := s.config.IPAllowed(a.Addr)
	if err == nil && s.config.givenAlive() != nil {
		err = s.program.refuses(ctx, newNode(a.Node.own(), a.Addr, a.Port, a.Meta, a.Vsn, StateAlive))
		if over := s.life.over(ctx); err != nil && over != nil {
			return over
		}
	}
	if err != nil {
		err = &RejectedError{Reason: err}
	}
	return err
}

// judge decides which entries from the other side of an exchange are merged. It first removes entries that exceed the
// size limits. Then the versions of both sides must be compatible and, for a join, the MergeDelegate must accept it.
// After that, judge removes nodes that are not admitted. If a delegate leaves no living node, judge refuses
// a join as a whole, so that the joining node learns the reason.
func (s *services) judge(ctx context.Context, e *exchange) error {
	refusal := s.dropOutOfBounds(e)
	if err := cmp.Or(checkCompatible(e.nodes, e.local), s.life.over(ctx)); err != nil {
		return err
	}
	if e.join && s.config.givenMerge() != nil {
		nodes := make([]*Node, len(e.nodes))
		for i, n := range e.nodes {
			nodes[i] = newNode(n.Name.own(), n.Addr, n.Port, n.Meta, n.Vsn, n.State)
		}
		if err := s.config.givenMerge().NotifyMerge(nodes); err != nil {
			return &RejectedError{Reason: err}
		}
	}
	return s.dropRefused(ctx, e, refusal)
}

// dropOutOfBounds removes the entries that exceed the size limits. It returns the error of the last one.
func (s *services) dropOutOfBounds(e *exchange) (refusal error) {
	before := len(e.nodes)
	e.nodes = deleteWhere(e.nodes, func(n *pushNodeState) bool {
		err := n.checkBounds()
		if err != nil {
			refusal = &RejectedError{Reason: err}
		}
		return err != nil
	})
	if refusal != nil {
		surplus := before - len(e.nodes)
		s.meter.drop(outOfBounds, surplus)
		s.log.write(entriesIgnored, surplus, refusal)
	}
	return refusal
}

// dropRefused removes the nodes that are not admitted. refusal is the reason why others were removed before, or nil. It
// returns the reason if a join is refused. It is no reason that a node is outside the allowed networks, or that the
// AliveDelegate of the joining node refuses it: that node lists this one all the same, and programs rely on that.
func (s *services) dropRefused(ctx context.Context, e *exchange, refusal error) error {
	admitted := false
	var a alive // one for all of them: it moves to the heap
	own := s.config.BuildVsnArray()
	nobodyAsked := s.config.givenAlive() == nil && !s.config.IPMustBeChecked() && checkVersions(own, [6]byte(own)) == nil
	e.nodes = deleteWhere(e.nodes, func(n *pushNodeState) bool {
		if !isMember(n.State) {
			return s.config.IPAllowed(n.Addr) != nil // or this node would search for it there
		}
		if nobodyAsked && string(n.Vsn) == string(own) { // almost always: a tenth of an exchange less
			admitted = true
			return false
		}
		a = n.alive()
		err := s.admitOther(ctx, &a)
		if err != nil && s.config.IPAllowed(n.Addr) == nil && !(e.opener && errors.Is(err, ErrRejected)) {
			refusal = err
		}
		admitted = admitted || err == nil
		return err != nil
	})
	if admitted || !e.join {
		refusal = nil
	}
	return cmp.Or(s.life.over(ctx), refusal)
}

// checkBounds returns an error if a field of a message is out of bounds.

func (m *alive) checkBounds() error { return checkNode(m.Node, m.Addr, m.Meta, m.Vsn) }

func (m *pushNodeState) checkBounds() error { return checkNode(m.Name, m.Addr, m.Meta, m.Vsn) }

func checkNode(name borrowed, addr net.IP, meta, vsn []byte) error {
	switch {
	case name.empty():
		return errNameless
	case len(meta) > MetaMaxSize:
		return newKindError(ErrTooLarge, "meta data of %d bytes is over the limit of %d", len(meta), MetaMaxSize)
	case len(vsn) > maxVersionsLen:
		return newKindError(ErrTooLarge, "version array of %d bytes is over the limit of %d", len(vsn), maxVersionsLen)
	case isGroupAddress(addr):
		return newKindError(ErrMalformed, "%s is no address of a node", addr)
	}
	if err := checkName(name); err != nil {
		return err
	}
	return checkAddr(addr, 4, 16)
}

// isGroupAddress reports whether a packet to ip would reach many machines.
func isGroupAddress(ip net.IP) bool {
	if ip4 := ip.To4(); ip4 != nil {
		return ip4[0]&0xf0 == 0xe0 || string(ip4) == "\xff\xff\xff\xff" // multicast or broadcast
	}
	return ip.IsMulticast()
}

func (m *suspect) checkBounds() error {
	if m.Node.empty() {
		return errNameless
	}
	return cmp.Or(checkName(m.Node), checkName(m.From))
}

func (m *ping) checkBounds() error {
	return cmp.Or(checkName(m.Node), checkName(m.SourceNode), checkAddr(m.SourceAddr, 0, 4, 16)) // W9: it may be missing
}

func (m *indirectPing) checkBounds() error {
	return cmp.Or(checkName(m.Node), checkName(m.SourceNode), checkAddr(m.Target, 4, 16), checkAddr(m.SourceAddr, 0, 4, 16))
}

// errNameless refuses messages about a node without a name. Every node answers a ping without a name, so a forged
// member without a name would stay forever.
var errNameless = newKindError(ErrMalformed, "node has no name")

func checkName(name borrowed) error {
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
	case !speaks(vsn, vsn), !speaks(vsn, own[:]), !speaks(own[:], vsn):
		return newKindError(ErrVersion, "its versions %v do not go with those of this node, %v", vsn, own)
	case vsn[0] == 0:
		return newKindError(ErrVersion, "protocol versions %v are no range", vsn[:3])
	}
	return nil
}

// speaks reports whether the listener understands the versions that the speaker speaks. Both arrays have six bytes
// (W66).
func speaks(speaker, listener []byte) bool {
	return listener[0] <= speaker[2] && speaker[2] <= listener[1] &&
		listener[3] <= speaker[5] && speaker[5] <= listener[4]
}

// checkCompatible checks whether the living nodes of both sides are compatible: each must speak a version that all
// living nodes of the other side understand. Nodes that both sides list do not count, since these are already
// members on both sides. Otherwise an attacker could forge two members that do not understand each other, and so keep
// all new nodes out.
func checkCompatible(remote []pushNodeState, local []nodeRecord) error {
	if allAlike(remote, local) {
		return nil
	}
	var ours, theirs []speaker
	known, shared := make(map[string][6]byte), make(map[string]bool)
	for i := range local {
		if n := local[i].node; isMember(n.State) {
			known[n.Name] = n.versions()
			ours = append(ours, speaker{borrow(n.Name), n.versions(), n.State == StateAlive})
		}
	}
	for i := range remote {
		r := &remote[i]
		if !isMember(r.State) {
			continue
		}
		s := speaker{name: r.Name, listens: r.State == StateAlive && len(r.Vsn) >= 5}
		if copy(s.versions[:], r.Vsn) < 6 {
			s.versions[2] = 0 // W67: it does not say what it speaks
		}
		if versions, ok := lookUp(known, r.Name); ok && versions == s.versions {
			shared[r.Name.own()] = true
		}
		theirs = append(theirs, s)
	}
	isShared := func(s speaker) bool { both, _ := lookUp(shared, s.name); return both }
	ours, theirs = slices.DeleteFunc(ours, isShared), slices.DeleteFunc(theirs, isShared)
	return cmp.Or(checkSpoken(theirs, ours), checkSpoken(ours, theirs))
}

// allAlike reports whether all nodes have the same versions, and speak what they understand. That is almost always so,
// and quick to see.
func allAlike(remote []pushNodeState, local []nodeRecord) bool {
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
	return speaks(versions[:], versions[:])
}

// speaker is a member with its versions.
type speaker struct {
	name     borrowed
	versions [6]byte
	listens  bool // what it understands counts
}

// checkSpoken returns an error that names the first speaker whose version some listener does not understand.
func checkSpoken(speakers, listeners []speaker) error {
	low, high := [2]byte{}, [2]byte{255, 255} // what all understand, of the protocol and of the program's own one
	for _, l := range listeners {
		for i := range low {
			if l.listens {
				low[i], high[i] = max(low[i], l.versions[3*i]), min(high[i], l.versions[3*i+1])
			}
		}
	}
	for _, s := range speakers {
		for i, kind := range []string{"protocol", "delegate protocol"} {
			if spoken := s.versions[3*i+2]; spoken < low[i] || spoken > high[i] {
				return newKindError(ErrVersion, "Node '%s' %s version (%d) is incompatible: [%d, %d]", s.name.own(), kind, spoken, low[i], high[i])
			}
		}
	}
	return nil
}
