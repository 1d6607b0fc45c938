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
	cluster    *clusterConditions
	pinger     *pinger
	limiter    *limiter
	prober     *prober
	refuter    *refuter
	membership *membership

	namesake bool // another member had the name of the local node when the local node joined
}

// addressCheck is a running check of a claim.
type addressCheck struct {
	m           *member
	latest      *alive    // the newest message with the claim
	recorded    *question // to the address in the record; nil if none is needed
	claimed     *question // to the claimed address, about the node as the claim describes it
	identifying *Node     // the node that is asked for its own address in a full exchange
}

// addressHistory records claims to the name of a member, and when the member moved.
type addressHistory struct {
	running *addressCheck // the claim that is being checked; nil if there is none

	unanswered bool           // nobody answered in the last check
	rejected   netip.AddrPort // the address that was claimed last without success
	until      instant        // it is not checked again before that
	conflict   bool           // since both addresses answered
	twoUntil   instant        // full exchanges found two nodes of the name, and are not repeated before that
}

func (m *member) addressHistory() *addressHistory {
	past := m.detectorState()
	if past.address == nil {
		past.address = new(addressHistory)
	}
	return past.address
}

// handleClaim handles an alive message about m at another address. If the name is free, a message that is newer
// than the record takes effect at once, and otherwise the claimant is told of the record. All other claims are checked.
func (ac *addressChecker) handleClaim(now instant, m *member, said *alive) {
	switch free := ac.nameIsFree(now, m); {
	case free && m.yieldsTo(said.Incarnation):
		ac.move(now, m, said)
	case free:
		ac.tellClaimant(now, m, said)
	default:
		ac.checkClaim(now, m, said)
	}
}

// tellClaimant sends the recorded end of m to the address that somebody claims. A node that lives there refutes it, and
// is newer then. One that has left as well only answers pings, so an answer would not show that it is a member.
func (ac *addressChecker) tellClaimant(now instant, m *member, said *alive) {
	if now >= m.detectorView().warnedUntil {
		m.detectorState().warnedUntil = now.add(warningInterval(ac.cfg))
		there := newNode(m.node.Name, said.Addr, said.Port, nil, said.Vsn, m.state())
		ac.refuter.warnOfRecord(now, &member{node: there, incarnation: m.incarnation}, true)
	}
}

// move gives a node its new address, which is true.
func (ac *addressChecker) move(now instant, m *member, said *alive) {
	// The text is that of hashicorp/memberlist, also if the node is alive: programs look for it.
	ac.fx.log(nodeMoved, m.node.Name, m.node.Address(), joinHostPort(said.Addr, said.Port))
	ac.membership.changeAddress(now, m, said)
}

// reportConflict reports that another node has the name of m.
func (ac *addressChecker) reportConflict(m *member, said *alive) {
	theirs := joinHostPort(said.Addr, said.Port)
	ac.fx.log(nameConflict, m.node.Name, m.node.Address(), theirs, int(m.state()))
	other := newNode(said.Node.own(), said.Addr, said.Port, said.Meta, nil, StateAlive)
	ac.fx.events = append(ac.fx.events, event{Change: Change{Node: m.node}, kind: eventConflict, other: other})
}

// appendNamesakes appends the other nodes that have the names of members, for as long as the conflicts go on. own says
// whether this node's own namesake is among them.
func (ac *addressChecker) appendNamesakes(now instant, list []nodeRecord, own bool) []nodeRecord {
	lasting := 2 * pushPullWait(ac.cfg.PushPullInterval, ac.table.clusterSize())
	for _, m := range ac.table.order {
		past := m.detectorView().address
		if past == nil || !past.conflict || m.gone() || m == ac.self && !own || now > past.until.add(lasting) {
			continue
		}
		n := copyOfNode(m.node)
		n.Addr, n.Port = past.rejected.Addr().AsSlice(), past.rejected.Port()
		list = append(list, nodeRecord{node: n, incarnation: m.incarnation})
	}
	return list
}

// nameIsFree reports whether a node at another address may take the name of m without regard to the old address: m
// left, died more than DeadNodeReclaimTime ago, or is no longer recent.
func (ac *addressChecker) nameIsFree(now instant, m *member) bool {
	reclaim := ac.cfg.DeadNodeReclaimTime
	return m.state() == StateLeft ||
		m.state() == StateDead && (reclaim > 0 && now.sub(m.since) > reclaim || ac.memberOrRecent(borrow(m.node.Name)) == nil)
}

// checkClaim starts an address check; there is one per name at a time. A claim of a third address replaces one that
// nobody has answered in the usual time: the node may have been restarted twice. A rejected address is not checked again
// for a while. A claim beyond the rate limit is dropped; a true one arrives again.
func (ac *addressChecker) checkClaim(now instant, m *member, said *alive) {
	history := m.addressHistory()
	k := history.running
	switch {
	case k != nil && (m == ac.self || k.isClear() || k.claimed.wide == 0 || k.claimed.node.at(said.Addr, said.Port)):
		if said.Incarnation > k.latest.Incarnation && k.claimed.node.at(said.Addr, said.Port) {
			k.latest = said.clone()
		}
	case m.gone() || now >= history.until || history.rejected != addrPortOf(said.Addr, said.Port):
		if m == ac.self || ac.limiter.reserve(now, checkAddress, said.Addr, 0, 1) <= now {
			if k != nil {
				ac.endCheck(k)
			}
			ac.startCheck(now, m, said.clone())
		}
	case history.conflict:
		ac.reportConflict(m, said)
	}
}

// conflictPauses is how many times as long an address is not checked again after a conflict. After old news the pause is
// short, since a node can move back.
const conflictPauses = 10

// startCheck asks for the name at both addresses, but not at this node's own.
func (ac *addressChecker) startCheck(now instant, m *member, said *alive) {
	history := m.addressHistory()
	k := &addressCheck{m: m, latest: said}
	fallback := m == ac.self || history.unanswered || !ac.cluster.loss.isLow() || m.answersLate()
	// A check is never rate-limited once it runs: it sends little, and a node that has moved is
	// unreachable until the check ends.
	opts := probeOptions{unlimited: true, noFallback: !fallback}
	history.running = k
	if m != ac.self {
		k.recorded = ac.askForName(now, k, m.node, opts)
	}
	k.claimed = ac.askForName(now, k, newNode(m.node.Name, said.Addr, said.Port, said.Meta, said.Vsn, StateAlive), opts)
}

// askForName asks a node by packet. If neither address answers, both have much more time: many nodes may have been
// restarted together, and have to answer everybody. Asking on streams would add to that, so this is done only if many
// packets are lost, or in the next check. The answer about this node's own name is needed soon, since others may
// believe the claim.
func (ac *addressChecker) askForName(now instant, k *addressCheck, n *Node, opts probeOptions) *question {
	q := &question{pendingPing: pendingPing{node: n}, probeOptions: opts, owner: k}
	if k.m == ac.self {
		ac.prober.ask(now, q, now, now.add(ac.cfg.answerTime()))
	} else {
		more := ac.pinger.sendingTime()
		ac.prober.ask(now, q, now.add(ac.cfg.answerTime()+more), now.add(ac.cfg.longestCheck()+more))
	}
	return q
}

// recordedAnswered reports whether the recorded address was asked and has answered. Without an answer, a question is pending
// until the check ends.
func (k *addressCheck) recordedAnswered() bool { return k.recorded != nil && !k.recorded.pending }

// isClear reports whether one of the addresses has answered.
func (k *addressCheck) isClear() bool { return !k.claimed.pending || k.recordedAnswered() }

// open reports whether the check is still running: it has not ended, and the member was not reaped.
func (k *addressCheck) open() bool {
	history := k.m.detectorView().address
	return history != nil && history.running == k
}

// handleResponse handles an answer from one of the addresses. It ends the check early if the result is clear.
func (ac *addressChecker) handleResponse(now instant, k *addressCheck, q *question) {
	if !k.open() {
		return
	}
	if q == k.claimed {
		ac.limiter.answered(checkAddress, q.node.Addr)
	}
	switch {
	case k.claimed.pending:
	case k.recordedAnswered(), k.m == ac.self:
		ac.identify(now, k)
	case k.recorded == nil || ac.canDecideEarly(now, k, k.recorded):
		ac.acceptClaim(now, k)
	}
}

// canDecideEarly reports whether k can be decided before the deadline of its pending probe q: the
// usual time for an ack is over, and the other address has responded. After a stall, the ack for q
// may still be unread.
func (ac *addressChecker) canDecideEarly(now instant, k *addressCheck, q *question) bool {
	if !k.isClear() || now < q.direct {
		return false
	}
	if q.wide > 0 {
		return now.sub(q.wide) >= ac.cfg.answerTime()
	}
	return now.sub(q.direct) <= timerTolerance(ac.cfg) && !k.m.answersLate()
}

// decide concludes the check, based on the answers that have arrived.
func (ac *addressChecker) decide(now instant, k *addressCheck) {
	if k.identifying != nil {
		return
	}
	switch {
	case !k.claimed.pending:
		ac.acceptClaim(now, k)
	case k.m == ac.self:
		ac.refuteClaim(now, k)
	default:
		ac.rejectClaim(now, k, false)
	}
}

func (ac *addressChecker) endCheck(k *addressCheck) {
	ac.pinger.forget(&k.claimed.pendingPing)
	if k.recorded != nil {
		ac.pinger.forget(&k.recorded.pendingPing)
	}
	k.m.addressHistory().running = nil
}

// acceptClaim gives m the new address, unless m was reaped or moved during the check.
func (ac *addressChecker) acceptClaim(now instant, k *addressCheck) {
	ac.endCheck(k)
	m := k.m
	asked := k.recorded == nil || m.node.at(k.recorded.node.Addr, k.recorded.node.Port)
	if ac.record(now, borrow(k.claimed.node.Name)) != m || !asked || m.node.at(k.latest.Addr, k.latest.Port) {
		return
	}
	if ac.nameIsFree(now, m) && !m.yieldsTo(k.latest.Incarnation) { // it left meanwhile, perhaps from there
		ac.tellClaimant(now, m, k.latest)
		return
	}
	ac.move(now, m, k.latest)
	m.answered(now)
}

// rejectClaim keeps the recorded address. If neither address answered, there is no pause before the next check.
func (ac *addressChecker) rejectClaim(now instant, k *addressCheck, conflict bool) {
	history := k.m.addressHistory()
	history.unanswered = !k.isClear()
	ac.endCheck(k)
	if history.unanswered {
		return
	}
	pause := warningInterval(ac.cfg)
	if conflict {
		pause *= conflictPauses
	}
	isNews := !history.conflict
	history.rejected, history.until, history.conflict = addrPortOf(k.latest.Addr, k.latest.Port), now.add(pause), conflict
	if !conflict {
		return
	}
	ac.reportConflict(k.m, k.latest)
	switch {
	case k.m != ac.self && isNews: // m may not know of the other one
		ac.refuter.warn(now, k.m, k.latest.appendTo(nil), false)
	case k.m == ac.self && !ac.namesake && k.latest.Incarnation >= ac.self.incarnation:
		ac.refuter.refute(now, k.latest.Incarnation) // so that the departure of the other one is old news for everybody
	}
}

// refuteClaim handles a claim to this node's own name at an address where nobody answers. Such a claim is about an
// earlier process of this node. This node refutes the claim if it is newer than its own announcement, so that messages
// about the old process do not count against the new one.
func (ac *addressChecker) refuteClaim(now instant, k *addressCheck) {
	ac.endCheck(k)
	ac.namesake = false
	if k.latest.Incarnation >= ac.self.incarnation {
		ac.refuter.refute(now, k.latest.Incarnation)
	}
}

// identify is called when both addresses have answered. It begins to find out whether they belong to the same node.
// That takes full exchanges, which every member makes with both addresses. So this node does not repeat them before a
// periodic exchange would be due, and there is an allowance for all names together: a claim is a small packet, but a
// full exchange can take megabytes.
func (ac *addressChecker) identify(now instant, k *addressCheck) {
	history := k.m.addressHistory()
	if now < history.twoUntil {
		ac.rejectClaim(now, k, true)
		return
	}
	if !ac.limiter.may(now, askAddress, nil) {
		ac.rejectClaim(now, k, false)
		return
	}
	ac.identifyBy(k, k.claimed.node)
}

func (ac *addressChecker) identifyBy(k *addressCheck, n *Node) {
	k.identifying = n
	ac.fx.openStream(streamTask{kind: streamIdentify, node: n, timeout: 2 * ac.cfg.answerTime(), check: k})
}

// identified handles the result of such an exchange. own is the address at which the other node lists itself, or the
// zero value if the exchange failed.
func (ac *addressChecker) identified(now instant, k *addressCheck, own netip.AddrPort) {
	if !k.open() {
		return
	}
	m, asked := k.m, k.identifying
	k.identifying = nil
	isClaimed := own == addrPortOf(k.latest.Addr, k.latest.Port)
	switch {
	case !own.IsValid():
		ac.rejectClaim(now, k, true)
	case !isClaimed && m == ac.self:
		ac.refuteClaim(now, k) // the transport finds nodes by name, and has found this one
	case !isClaimed && asked == k.claimed.node:
		ac.rejectClaim(now, k, false)
	case isClaimed && asked != k.claimed.node:
		ac.acceptClaim(now, k)
	case asked == k.claimed.node && m != ac.self:
		ac.identifyBy(k, k.recorded.node)
	default:
		m.addressHistory().twoUntil = now.add(pushPullWait(max(ac.cfg.PushPullInterval, 10*time.Second), ac.table.clusterSize()))
		ac.rejectClaim(now, k, true)
	}
}

// clone returns a copy that does not borrow from the packet.
func (m *alive) clone() *alive {
	return &alive{
		Incarnation: m.Incarnation, Node: borrow(m.Node.own()), Addr: bytes.Clone(m.Addr),
		Port: m.Port, Meta: bytes.Clone(m.Meta), Vsn: bytes.Clone(m.Vsn),
	}
}

// isContested reports whether another node has, or had, the name of m.
func (m *member) isContested() bool {
	past := m.detectorView().address
	return past != nil && past.conflict
}

// noteOwnEntry handles the entry with the local node's name in a seed's state. If the local node was
// alone and the entry has another address, the node at that address had the name first.
func (ac *addressChecker) noteOwnEntry(s *pushNodeState, alone bool) {
	ac.namesake = ac.namesake || alone && !ac.self.node.at(s.Addr, s.Port)
}

// awaitsNamesake reports whether a check of the local node's name is running and worth waiting for:
// the other address has responded, or was pinged less than timeout ago.
func (ac *addressChecker) awaitsNamesake(now instant, timeout time.Duration) bool {
	k := ac.self.addressHistory().running
	return k != nil && (k.isClear() || now.sub(k.claimed.began) < timeout)
}

// hasLiveNamesake reports whether a finished check found that the node that had the local node's
// name first is still running.
func (ac *addressChecker) hasLiveNamesake() bool {
	return ac.namesake && ac.self.isContested() && ac.self.addressHistory().running == nil
}

// checksNamesake reports whether a node that had this node's name first may still run. If so, its address is being checked.
func (ac *addressChecker) checksNamesake(now instant) bool {
	if !ac.namesake {
		return false
	}
	past := ac.self.addressHistory()
	if at := past.rejected; past.conflict && past.running == nil {
		ac.startCheck(now, ac.self, &alive{Node: borrow(ac.self.node.Name), Addr: at.Addr().AsSlice(), Port: at.Port()})
	}
	return past.running != nil
}
