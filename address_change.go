package memberlist

import (
	"bytes"
	"net/netip"
	"time"
)

// A claim is an alive message with a known name and another address. It has three possible causes: the node moved or
// was restarted there, a second node has the same name, or the sender missed a move and spreads old news. The message
// does not show which. So this node pings the name at both addresses:
//
//	recorded claimed
//	silent   answers   the node has moved; the answer proves that this node is heard
//	answers  silent    old news
//	silent   silent    nothing is known, and nothing changes
//	answers  answers   two nodes, or one that is reached at both addresses
//
// In the last case this node makes full exchanges, first with the claimed address and then with the recorded one: a node
// always lists itself at its own address. An ack is not enough. It does not name its sender, and its source address can
// be translated, or be another address of the same host. If every such case were a conflict, a node that was restarted
// at another port, and is still reached by its name at the old one, would never get its new address.
//
// During a check the member keeps its address, its state and everything else, and is probed as usual. If it has moved,
// its record is afterwards that of a new process.

// addressChecker decides whether a claim is a move or a name conflict. The state of each
// check is in the member's record.
type addressChecker struct {
	*coreContext
	cluster     *clusterConditions
	pinger      *pinger
	limiter     *sendLimiter
	prober      *prober
	refuter     *refuter
	transitions *transitions

	joinedAsDuplicate bool // another member had the name of the local node when the local node joined
}

// addressCheck is a running check of a claim.
type addressCheck struct {
	m              *member
	latest         *alive        // the newest message with the claim
	recorded       *pendingProbe // to the address in the record; nil if none is needed
	claimed        *pendingProbe // to the claimed address, about the node as the claim describes it
	identifyTarget *Node         // the node that is asked for its own address in a full exchange
}

// addressHistory records claims to the name of a member, and when the member moved.
type addressHistory struct {
	running *addressCheck // the claim that is being checked; nil if there is none

	inconclusive bool           // nobody answered in the last check
	rejected     netip.AddrPort // the address that was claimed last without success
	recheckAt    instant        // it is not checked again before that
	conflict     bool           // since both addresses answered
	reidentifyAt instant        // full exchanges found two nodes of the name, and are not repeated before that
}

func (m *member) addressHistory() *addressHistory {
	state := m.detectorState()
	if state.address == nil {
		state.address = new(addressHistory)
	}
	return state.address
}

// handleClaim handles an alive message about m at another address. If the name is free, a message that is newer
// than the record takes effect at once, and otherwise the claimant is told of the record. All other claims are checked.
func (ac *addressChecker) handleClaim(now instant, m *member, claim *alive) {
	switch reclaimable := ac.canReclaimName(now, m); {
	case reclaimable && m.isSupersededBy(claim.Incarnation):
		ac.applyMove(now, m, claim)
	case reclaimable:
		ac.sendTombstoneToClaimant(now, m, claim)
	default:
		ac.checkClaim(now, m, claim)
	}
}

// sendTombstoneToClaimant sends the recorded end of m to the address that somebody claims. A node that lives there refutes it, and
// is newer then. One that has left as well only answers pings, so an answer would not show that it is a member.
func (ac *addressChecker) sendTombstoneToClaimant(now instant, m *member, claim *alive) {
	if now >= m.detectorView().nextForwardAt {
		m.detectorState().nextForwardAt = now.add(accusationForwardInterval(ac.cfg))
		claimant := newNode(m.node.Name, claim.Addr, claim.Port, nil, claim.Vsn, m.state())
		ac.refuter.promptRefutation(now, &member{node: claimant, incarnation: m.incarnation}, true)
	}
}

// applyMove gives a node its new address, which is true.
func (ac *addressChecker) applyMove(now instant, m *member, claim *alive) {
	// The text is that of hashicorp/memberlist, also if the node is alive: programs look for it.
	ac.fx.log(nodeMoved, m.node.Name, m.node.Address(), joinHostPort(claim.Addr, claim.Port))
	ac.transitions.changeAddress(now, m, claim)
}

// reportConflict reports that another node has the name of m.
func (ac *addressChecker) reportConflict(m *member, claim *alive) {
	claimedAddr := joinHostPort(claim.Addr, claim.Port)
	ac.fx.log(nameConflict, m.node.Name, m.node.Address(), claimedAddr, int(m.state()))
	other := newNode(claim.Node.clone(), claim.Addr, claim.Port, claim.Meta, nil, StateAlive)
	ac.fx.events = append(ac.fx.events, event{Change: Change{Node: m.node}, kind: eventConflict, other: other})
}

// appendConflicts appends the other nodes that have the names of members, for as long as the conflicts go on. own says
// whether this node's own namesake is among them.
func (ac *addressChecker) appendConflicts(now instant, list []nodeRecord, includeSelf bool) []nodeRecord {
	retention := 2 * scalePushPullInterval(ac.cfg.PushPullInterval, ac.table.clusterSize())
	for _, m := range ac.table.order {
		history := m.detectorView().address
		if history == nil || !history.conflict || m.gone() || m == ac.self && !includeSelf || now > history.recheckAt.add(retention) {
			continue
		}
		n := cloneNode(m.node)
		n.Addr, n.Port = history.rejected.Addr().AsSlice(), history.rejected.Port()
		list = append(list, nodeRecord{node: n, incarnation: m.incarnation})
	}
	return list
}

// canReclaimName reports whether a node at another address may take the name of m without regard to the old address: m
// left, died more than DeadNodeReclaimTime ago, or is no longer recent.
func (ac *addressChecker) canReclaimName(now instant, m *member) bool {
	reclaim := ac.cfg.DeadNodeReclaimTime
	return m.state() == StateLeft ||
		m.state() == StateDead && (reclaim > 0 && now.sub(m.stateChangedAt) > reclaim || ac.memberOrRecent(borrow(m.node.Name)) == nil)
}

// checkClaim starts an address check; there is one per name at a time. A claim of a third address replaces one that
// nobody has answered in the usual time: the node may have been restarted twice. A rejected address is not checked again
// for a while. A claim beyond the rate limit is dropped; a true one arrives again.
func (ac *addressChecker) checkClaim(now instant, m *member, claim *alive) {
	history := m.addressHistory()
	check := history.running
	switch {
	case check != nil && (m == ac.self || check.anyAcked() || check.claimed.indirectAt == 0 || check.claimed.node.hasAddress(claim.Addr, claim.Port)):
		if claim.Incarnation > check.latest.Incarnation && check.claimed.node.hasAddress(claim.Addr, claim.Port) {
			check.latest = claim.clone()
		}
	case m.gone() || now >= history.recheckAt || history.rejected != addrPortOf(claim.Addr, claim.Port):
		if m == ac.self || ac.limiter.reserveFor(now, sendAddressCheck, claim.Addr, 0, 1) <= now {
			if check != nil {
				ac.endCheck(check)
			}
			ac.startCheck(now, m, claim.clone())
		}
	case history.conflict:
		ac.reportConflict(m, claim)
	}
}

// conflictBackoffMult is how many times as long an address is not checked again after a conflict. After old news the pause is
// short, since a node can move back.
const conflictBackoffMult = 10

// startCheck asks for the name at both addresses, but not at this node's own.
func (ac *addressChecker) startCheck(now instant, m *member, claim *alive) {
	history := m.addressHistory()
	check := &addressCheck{m: m, latest: claim}
	fallback := m == ac.self || history.inconclusive || !ac.cluster.loss.isLow() || m.acksLate()
	// A check is never rate-limited once it runs: it sends little, and a node that has moved is
	// unreachable until the check ends.
	opts := probeOptions{unlimited: true, noFallback: !fallback}
	history.running = check
	if m != ac.self {
		check.recorded = ac.probeAddress(now, check, m.node, opts)
	}
	check.claimed = ac.probeAddress(now, check, newNode(m.node.Name, claim.Addr, claim.Port, claim.Meta, claim.Vsn, StateAlive), opts)
}

// probeAddress asks a node by packet. If neither address answers, both have much more time: many nodes may have been
// restarted together, and have to answer everybody. Asking on streams would add to that, so this is done only if many
// packets are lost, or in the next check. The answer about this node's own name is needed soon, since others may
// believe the claim.
func (ac *addressChecker) probeAddress(now instant, check *addressCheck, n *Node, opts probeOptions) *pendingProbe {
	probe := &pendingProbe{pendingPing: pendingPing{node: n}, probeOptions: opts, owner: check}
	if check.m == ac.self {
		ac.prober.startProbe(now, probe, now, now.add(ac.cfg.ackTimeout()))
	} else {
		allowance := ac.pinger.slowSendAllowance()
		ac.prober.startProbe(now, probe, now.add(ac.cfg.ackTimeout()+allowance), now.add(ac.cfg.addressCheckTimeout()+allowance))
	}
	return probe
}

// recordedAcked reports whether the recorded address was asked and has answered. Without an answer, a question is pending
// until the check ends.
func (check *addressCheck) recordedAcked() bool {
	return check.recorded != nil && !check.recorded.pending
}

// anyAcked reports whether one of the addresses has answered.
func (check *addressCheck) anyAcked() bool { return !check.claimed.pending || check.recordedAcked() }

// isRunning reports whether the check is still running: it has not ended, and the member was not reaped.
func (check *addressCheck) isRunning() bool {
	history := check.m.detectorView().address
	return history != nil && history.running == check
}

// handleResponse handles an answer from one of the addresses. It ends the check early if the result is clear.
func (ac *addressChecker) handleResponse(now instant, check *addressCheck, probe *pendingProbe) {
	if !check.isRunning() {
		return
	}
	if probe == check.claimed {
		ac.limiter.creditSubnet(sendAddressCheck, probe.node.Addr)
	}
	switch {
	case check.claimed.pending:
	case check.recordedAcked(), check.m == ac.self:
		ac.startIdentify(now, check)
	case check.recorded == nil || ac.canDecideEarly(now, check, check.recorded):
		ac.acceptClaim(now, check)
	}
}

// canDecideEarly reports whether k can be decided before the deadline of its pending probe q: the
// usual time for an ack is over, and the other address has responded. After a stall, the ack for q
// may still be unread.
func (ac *addressChecker) canDecideEarly(now instant, check *addressCheck, probe *pendingProbe) bool {
	if !check.anyAcked() || now < probe.directDeadline {
		return false
	}
	if probe.indirectAt > 0 {
		return now.sub(probe.indirectAt) >= ac.cfg.ackTimeout()
	}
	return now.sub(probe.directDeadline) <= timerTolerance(ac.cfg) && !check.m.acksLate()
}

// decide concludes the check, based on the answers that have arrived.
func (ac *addressChecker) decide(now instant, check *addressCheck) {
	if check.identifyTarget != nil {
		return
	}
	switch {
	case !check.claimed.pending:
		ac.acceptClaim(now, check)
	case check.m == ac.self:
		ac.refuteClaim(now, check)
	default:
		ac.rejectClaim(now, check, false)
	}
}

func (ac *addressChecker) endCheck(check *addressCheck) {
	ac.pinger.cancel(&check.claimed.pendingPing)
	if check.recorded != nil {
		ac.pinger.cancel(&check.recorded.pendingPing)
	}
	check.m.addressHistory().running = nil
}

// acceptClaim gives m the new address, unless m was reaped or moved during the check.
func (ac *addressChecker) acceptClaim(now instant, check *addressCheck) {
	ac.endCheck(check)
	m := check.m
	sameAddress := check.recorded == nil || m.node.hasAddress(check.recorded.node.Addr, check.recorded.node.Port)
	if ac.lookup(now, borrow(check.claimed.node.Name)) != m || !sameAddress || m.node.hasAddress(check.latest.Addr, check.latest.Port) {
		return
	}
	if ac.canReclaimName(now, m) && !m.isSupersededBy(check.latest.Incarnation) { // it left meanwhile, perhaps from there
		ac.sendTombstoneToClaimant(now, m, check.latest)
		return
	}
	ac.applyMove(now, m, check.latest)
	m.markAcked(now)
}

// rejectClaim keeps the recorded address. If neither address answered, there is no pause before the next check.
func (ac *addressChecker) rejectClaim(now instant, check *addressCheck, conflict bool) {
	history := check.m.addressHistory()
	history.inconclusive = !check.anyAcked()
	ac.endCheck(check)
	if history.inconclusive {
		return
	}
	backoff := accusationForwardInterval(ac.cfg)
	if conflict {
		backoff *= conflictBackoffMult
	}
	isNewConflict := !history.conflict
	history.rejected, history.recheckAt, history.conflict = addrPortOf(check.latest.Addr, check.latest.Port), now.add(backoff), conflict
	if !conflict {
		return
	}
	ac.reportConflict(check.m, check.latest)
	switch {
	case check.m != ac.self && isNewConflict: // m may not know of the other one
		ac.refuter.forwardAccusation(now, check.m, check.latest.appendTo(nil), false)
	case check.m == ac.self && !ac.joinedAsDuplicate && check.latest.Incarnation >= ac.self.incarnation:
		ac.refuter.refute(now, check.latest.Incarnation) // so that the departure of the other one is old news for everybody
	}
}

// refuteClaim handles a claim to this node's own name at an address where nobody answers. Such a claim is about an
// earlier process of this node. This node refutes the claim if it is newer than its own announcement, so that messages
// about the old process do not count against the new one.
func (ac *addressChecker) refuteClaim(now instant, check *addressCheck) {
	ac.endCheck(check)
	ac.joinedAsDuplicate = false
	if check.latest.Incarnation >= ac.self.incarnation {
		ac.refuter.refute(now, check.latest.Incarnation)
	}
}

// startIdentify is called when both addresses have answered. It begins to find out whether they belong to the same node.
// That takes full exchanges, which every member makes with both addresses. So this node does not repeat them before a
// periodic exchange would be due, and there is an allowance for all names together: a claim is a small packet, but a
// full exchange can take megabytes.
func (ac *addressChecker) startIdentify(now instant, check *addressCheck) {
	history := check.m.addressHistory()
	if now < history.reidentifyAt {
		ac.rejectClaim(now, check, true)
		return
	}
	if !ac.limiter.allow(now, sendIdentify, nil) {
		ac.rejectClaim(now, check, false)
		return
	}
	ac.requestIdentity(check, check.claimed.node)
}

func (ac *addressChecker) requestIdentity(check *addressCheck, n *Node) {
	check.identifyTarget = n
	ac.fx.openStream(streamTask{kind: streamIdentify, node: n, timeout: 2 * ac.cfg.ackTimeout(), check: check})
}

// handleIdentity handles the result of such an exchange. own is the address at which the other node lists itself, or the
// zero value if the exchange failed.
func (ac *addressChecker) handleIdentity(now instant, check *addressCheck, reported netip.AddrPort) {
	if !check.isRunning() {
		return
	}
	m, target := check.m, check.identifyTarget
	check.identifyTarget = nil
	isClaimed := reported == addrPortOf(check.latest.Addr, check.latest.Port)
	switch {
	case !reported.IsValid():
		ac.rejectClaim(now, check, true)
	case !isClaimed && m == ac.self:
		ac.refuteClaim(now, check) // the transport finds nodes by name, and has found this one
	case !isClaimed && target == check.claimed.node:
		ac.rejectClaim(now, check, false)
	case isClaimed && target != check.claimed.node:
		ac.acceptClaim(now, check)
	case target == check.claimed.node && m != ac.self:
		ac.requestIdentity(check, check.recorded.node)
	default:
		m.addressHistory().reidentifyAt = now.add(scalePushPullInterval(max(ac.cfg.PushPullInterval, 10*time.Second), ac.table.clusterSize()))
		ac.rejectClaim(now, check, true)
	}
}

// clone returns a copy that does not borrow from the packet.
func (m *alive) clone() *alive {
	return &alive{
		Incarnation: m.Incarnation, Node: borrow(m.Node.clone()), Addr: bytes.Clone(m.Addr),
		Port: m.Port, Meta: bytes.Clone(m.Meta), Vsn: bytes.Clone(m.Vsn),
	}
}

// hasNameConflict reports whether another node has, or had, the name of m.
func (m *member) hasNameConflict() bool {
	history := m.detectorView().address
	return history != nil && history.conflict
}

// noteSelfEntry handles the entry with the local node's name in a seed's state. If the local node was
// alone and the entry has another address, the node at that address had the name first.
func (ac *addressChecker) noteSelfEntry(s *pushNodeState, alone bool) {
	ac.joinedAsDuplicate = ac.joinedAsDuplicate || alone && !ac.self.node.hasAddress(s.Addr, s.Port)
}

// isAwaitingNameOwner reports whether a check of the local node's name is running and worth waiting for:
// the other address has responded, or was pinged less than timeout ago.
func (ac *addressChecker) isAwaitingNameOwner(now instant, timeout time.Duration) bool {
	check := ac.self.addressHistory().running
	return check != nil && (check.anyAcked() || now.sub(check.claimed.startedAt) < timeout)
}

// isNameOwnerAlive reports whether a finished check found that the node that had the local node's
// name first is still running.
func (ac *addressChecker) isNameOwnerAlive() bool {
	return ac.joinedAsDuplicate && ac.self.hasNameConflict() && ac.self.addressHistory().running == nil
}

// recheckNameOwner reports whether a node that had this node's name first may still run. If so, its address is being checked.
func (ac *addressChecker) recheckNameOwner(now instant) bool {
	if !ac.joinedAsDuplicate {
		return false
	}
	history := ac.self.addressHistory()
	if at := history.rejected; history.conflict && history.running == nil {
		ac.startCheck(now, ac.self, &alive{Node: borrow(ac.self.node.Name), Addr: at.Addr().AsSlice(), Port: at.Port()})
	}
	return history.running != nil
}
