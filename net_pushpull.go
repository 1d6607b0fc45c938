package memberlist

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"
)

// An exchange is a conversation on a stream in which two nodes tell each other about the members. All that they say has
// the same form: a header, records of nodes, and state of the program (W51, W94). This file has what all exchanges have
// in common: how a side says something and hears the other one, and what it does with the records. Other files have who
// says what:
//
//   - push_pull.go: each side says everything that it knows. Who only looks sends no records, and
//     who leaves sends its own.
//   - delta_exchange.go: the sides compare digests first, and send the records that differ.
//   - peek.go: a program outside of the cluster looks.
//
// push_pull.go also writes and reads the messages.

// streamManager makes the exchanges and the other streams of a node, and serves those that other nodes open.
type streamManager struct {
	nodeDeps
	framer    *framer
	transport nodeTransport
	engine    *engine
	announcer *selfAnnouncer

	numOpen          atomic.Int64  // streams
	inboundSlots     *streamBudget // streams that others opened
	numRejecting     atomic.Int32  // excess streams that are being answered with an error
	responderSlots   *streamBudget // of the exchanges that others began: each one holds 1
	memory           *streamBudget // of streams
	deliveryMemory   *streamBudget // of user messages that came on streams
	numFallbackPings atomic.Int32  // that are under way

	reliablePeers reliablePeers
	deliveryQueue deliveryQueue

	exchangePool sync.Pool    // *exchange, of which only the lists are used again
	userStateLen atomic.Int64 // of the last LocalState
	lastExchange atomic.Pointer[lastExchange]
	rejections   keyRejections
}

// lastExchange is the last exchange that succeeded.
type lastExchange struct {
	at   time.Time
	peer string // name, or address where the name is not known
}

// lastExchangeAt returns when an exchange last succeeded, or zero if none did.
func (sm *streamManager) lastExchangeAt() time.Time {
	if last := sm.lastExchange.Load(); last != nil {
		return last.at
	}
	return time.Time{}
}

// stateExchange is what the two sides of an exchange know and say.
type stateExchange struct {
	kind        messageType     // of all messages: pushPullMsg or deltaMsg
	join        bool            // it is a join
	initiator   bool            // this side opened the stream, so a join is its own
	local       []nodeRecord    // of this node
	remote      []pushNodeState // in the last message of the other side
	delta       deltaHeader     // of that message, in a delta exchange
	userState   []byte          // comes with one of the messages
	hashSeed    uint64          // of the sums of a delta exchange
	viewChanged bool            // merging changed this node's view
	journal     []byte          // asks for the journal of this node, or is that of the other side
}

// maxPooledRecords is the length up to which lists are reused.
const maxPooledRecords = 16 << 10

// initExchange makes the conversation an exchange.
func (ps *peerStream) initExchange(kind messageType) {
	if pooled, ok := ps.manager.exchangePool.Get().(*stateExchange); ok {
		ps.exchange = *pooled
	}
	ps.exchange.kind = kind
}

// releaseRecords keeps the memory of the lists for other exchanges.
func (ps *peerStream) releaseRecords() {
	clear(ps.exchange.local)
	clear(ps.exchange.remote[:cap(ps.exchange.remote)])
	if size := max(cap(ps.exchange.local), cap(ps.exchange.remote)); 0 < size && size <= maxPooledRecords {
		ps.manager.exchangePool.Put(&stateExchange{local: ps.exchange.local[:0], remote: ps.exchange.remote[:0]})
	}
	ps.exchange.local, ps.exchange.remote = nil, nil
}

// dialExchange opens a stream for an exchange.
func (sm *streamManager) dialExchange(ctx context.Context, to Address, timeout time.Duration, kind messageType) (*peerStream, error) {
	ps, err := sm.dial(ctx, to, timeout)
	if err != nil {
		return nil, err
	}
	sm.meter.add(pushPullConnections, 1)
	sm.announcer.reviseAddr(ctx, ps.conn, to)
	ps.initExchange(kind)
	ps.exchange.initiator = true
	return ps, nil
}

// loadLocalState reads the records of this node.
func (ps *peerStream) loadLocalState() {
	ps.manager.engine.read(func(c *core, now instant) { ps.exchange.local = c.appendRecords(now, ps.exchange.local[:0]) })
}

// sendState sends records, and the program's state if wanted. delta is nil in a push/pull. It may take TCPTimeout. All memory
// that it needs is charged: the user state, the message, and its compressed or encrypted form. A message that is too
// long for every node is an error (W62).
func (ps *peerStream) sendState(delta *deltaHeader, records []nodeRecord, withUserState bool) error {
	ps.extendDeadline()
	userState, err := ps.localUserState(withUserState)
	if err != nil {
		return err
	}
	msg, err := ps.codec.grow(nil, maxEncodedStateLen(records, len(userState)))
	if err != nil {
		return err
	}
	msg = ps.exchange.appendTo(msg, delta, records, userState)
	if withUserState {
		fullSize := len(msg)
		if ps.exchange.kind != pushPullMsg {
			fullSize = maxEncodedStateLen(ps.exchange.local, len(userState)) // about what a full exchange would send
		}
		ps.reportLocalState(fullSize)
	}
	return ps.write(msg)
}

// localUserState asks the program for its state, if that is wanted, and charges its length. Before the call, it charges
// the length of the last state.
func (ps *peerStream) localUserState(wanted bool) ([]byte, error) {
	if !wanted || ps.manager.config.effectiveDelegate() == nil {
		return nil, nil
	}
	expected := int(ps.manager.userStateLen.Load())
	if err := ps.codec.charge(expected); err != nil {
		return nil, err
	}
	userState, err := ps.manager.dispatcher.callLocalState(ps.exchange.join)
	if err != nil {
		return nil, err
	}
	ps.manager.userStateLen.Store(int64(min(len(userState), maxUserState)))
	if len(userState) > maxUserState {
		return nil, newKindError(ErrTooLarge, "user state of %d bytes is over the limit of %d", len(userState), maxUserState)
	}
	return userState, ps.codec.charge(max(0, len(userState)-expected))
}

// receiveState reads the next message of the other side, or its refusal (W50). It may take TCPTimeout.
func (ps *peerStream) receiveState() error {
	ps.extendDeadline()
	if !ps.exchange.initiator && !supportsMultipleWrites(ps.manager.transport) { // the opener may get the answer only when the stream ends
		defer time.AfterFunc(ps.manager.config.TCPTimeout/2, ps.closeConn).Stop()
	}
	kind, err := ps.readResponseType()
	switch {
	case closedByPeer(err) && !errors.Is(err, errResetEarly) && ps.exchange.initiator:
		// W41, W48: that is all there is to see of it from here.
		return newKindError(ErrLabelMismatch, "no answer, which can mean that the labels differ, or that only one side uses TLS: %w", err)
	case err != nil:
		return err
	}
	ps.reportFrameSize()
	switch kind {
	case ps.exchange.kind:
		return ps.readState()
	case errorMsg:
		return readErrorReply(&ps.codec, cmp.Or(ps.to.Addr, remoteAddrString(ps.conn)))
	}
	wanted := "pushPullMsg"
	if ps.exchange.kind == deltaMsg {
		wanted = "deltaMsg"
	}
	return newKindError(ErrMalformed, "received invalid msgType (%d), expected %s (%d) %s", kind, wanted, ps.exchange.kind, LogConn(ps.conn))
}

// roundTrip says something and hears the answer. A node that refuses a stream answers and closes it, perhaps before it has
// read everything, so there can be an answer even if sending fails.
func (ps *peerStream) roundTrip(delta *deltaHeader, records []nodeRecord, withUserState bool) error {
	sendErr := ps.sendState(delta, records, withUserState)
	if sendErr != nil && !closedByPeer(sendErr) {
		return sendErr
	}
	return cmp.Or(ps.receiveState(), sendErr)
}

// readState reads what the other side says after the type byte.
func (ps *peerStream) readState() error {
	join := ps.exchange.join
	err := ps.exchange.read(&ps.codec)
	if ps.exchange.initiator {
		ps.exchange.join = join
	}
	for i := range ps.exchange.remote {
		ps.exchange.remote[i].Port = ps.manager.config.effectivePort(ps.exchange.remote[i].Port) // W74
	}
	return err
}

// admit decides which records of the other side are merged. This node's table may have changed since it was read.
func (ps *peerStream) admit() error {
	if err := ps.prepareAdmission(); err != nil {
		return err
	}
	return ps.manager.admitRemoteState(ps.codec.ctx, &ps.exchange)
}

func (ps *peerStream) prepareAdmission() error {
	ps.loadLocalState()
	if ps.exchange.join && ps.manager.config.effectiveMerge() != nil { // it gets a copy of the nodes
		return ps.codec.charge(ps.codec.consumed + len(ps.exchange.remote)*int(unsafe.Sizeof(Node{})))
	}
	return nil
}

// merge applies what the other side said, after admit. It returns the number of the last event.
func (ps *peerStream) merge() (eventSeq uint64) {
	sender := ""
	if !ps.exchange.initiator && len(ps.exchange.remote) == 1 { // members list more
		sender = remoteAddrString(ps.conn)
	}
	eventSeq = ps.manager.engine.step(func(c *core, now instant) {
		if !ps.exchange.initiator || !ps.exchange.join {
			c.changes.setRequester(sender)
			ps.exchange.viewChanged = c.merger.merge(now, ps.exchange.initiator, ps.to.Name, ps.exchange.remote)
			return
		}
		ps.exchange.viewChanged = c.merger.merge(now, true, "", ps.exchange.remote)
		c.reconnector.markSeedVerified(now, comparableAddr(ps.to))
	})
	if len(ps.exchange.userState) > 0 && ps.manager.config.effectiveDelegate() != nil {
		// The application learns of the nodes before it receives their state, unless the caller's
		// context ends first.
		_ = ps.manager.engine.events.wait(ps.codec.ctx, eventSeq)
		ps.manager.dispatcher.callMergeRemoteState(ps.exchange.userState, ps.exchange.join)
	}
	if ps.exchange.initiator || len(ps.exchange.remote) > 0 { // otherwise somebody only looked, as Peek does
		ps.manager.lastExchange.Store(&lastExchange{time.Now(), ps.peerName()})
	}
	return eventSeq
}

// peerName returns the name of the other side, or its address if the name is not known. Who began the exchange is the first
// node that is listed at its address, since nodes of this library begin with themselves (W54).
func (ps *peerStream) peerName() string {
	from := remoteAddrPort(ps.conn).Addr()
	for i := range ps.exchange.remote {
		if n := &ps.exchange.remote[i]; !ps.exchange.initiator && addrPortOf(n.Addr, 0).Addr() == from {
			return n.Name.clone()
		}
	}
	return cmp.Or(ps.to.Name, ps.to.Addr, remoteAddrString(ps.conn))
}

// initiatorAddress returns where the node that began the exchange receives packets: at the port of the node that is listed at its
// address or, if there is none, of the first one.
func (ps *peerStream) initiatorAddress() Address {
	from := remoteAddrPort(ps.conn).Addr()
	n := &ps.exchange.remote[max(0, slices.IndexFunc(ps.exchange.remote, func(n pushNodeState) bool { return addrPortOf(n.Addr, 0).Addr() == from }))]
	return Address{Addr: netip.AddrPortFrom(from, n.Port).String(), Name: n.Name.clone()}
}

var errTooManyPushPulls = errors.New("Too many pending push/pull requests")

// serveExchange answers an exchange that another node began: it reads the first message, answers, and merges
// (W57). If it refuses, it sends the reason (W89).
func (ps *peerStream) serveExchange(kind messageType) error {
	ps.initExchange(kind)
	err := ps.readState()
	if err == nil {
		err = ps.respond()
	}
	if reason := ps.errorResponseText(err); reason != "" {
		ps.sendErrorAndDrain(reason, maxNodeStatesLen, ps.manager.firstByteTimeout())
	}
	return err
}

// respond answers the first message of an exchange, and merges. The table is not read before the exchange has a place:
// there are more streams than places.
func (ps *peerStream) respond() error {
	slot := ps.codec.withBudget(ps.manager.responderSlots)
	defer slot.release()
	slot.waitDeadline = time.Now().Add(ps.manager.config.TCPTimeout * 3 / 4)
	if slot.charge(1) != nil {
		return errTooManyPushPulls
	}
	if string(ps.exchange.journal) == journalFormat {
		return ps.respondWithJournal()
	}
	if len(ps.exchange.remote) > 0 { // otherwise somebody only looks
		ps.manager.announcer.reviseAddr(ps.codec.ctx, ps.conn, ps.initiatorAddress())
	}
	respond := ps.respondToPushPull
	if ps.exchange.kind == deltaMsg {
		respond = ps.respondToDeltaSync
	}
	err := respond()
	if err == nil {
		ps.merge()
	}
	return err
}

// errorResponseText returns what the other side learns of an error, or "" if it learns nothing. It cannot learn anything if
// its stream has ended. v0.7.0 accepts an error as an answer at any time, although it sends fewer.
func (ps *peerStream) errorResponseText(err error) string {
	rejected := (*RejectedError)(nil)
	switch {
	case errors.As(err, &rejected):
		return rejectionPrefix + rejected.Error()
	case ps.codec.src != nil && errors.Is(err, io.ErrUnexpectedEOF):
		return ""
	case errors.Is(err, ErrTooLarge), errors.Is(err, ErrMalformed), errors.Is(err, errStreamMemory), err == errTooManyPushPulls:
		return err.Error()
	}
	return ""
}

// join makes the push/pull of a Join with one node. It returns the number of the last event that the
// exchange caused. cb may be nil.
func (sm *streamManager) join(ctx context.Context, to Address, cb *reentry) (eventSeq uint64, err error) {
	ps, err := sm.dialExchange(ctx, to, sm.config.TCPTimeout, pushPullMsg)
	if err != nil {
		return 0, err
	}
	defer ps.close()
	return ps.pushPull(true, cb)
}

// pushPull makes a full exchange on an open stream: each side sends its complete state. cb is nil
// unless the exchange is to bring back the local node.
func (ps *peerStream) pushPull(join bool, cb *reentry) (eventSeq uint64, err error) {
	ps.manager.log.write(pushPullStarted, ps.to.Name, remoteAddrString(ps.conn))
	defer ps.manager.meter.observeSince(pushPullTime, ps.dialedAt)
	ps.exchange.join = join
	ps.loadLocalState()
	if cb != nil {
		cb.offer(&ps.exchange.local[0])
	}
	if err := ps.roundTrip(nil, ps.recordsWithTombstones(), true); err != nil {
		return 0, err
	}
	if err := ps.admit(); err != nil {
		return 0, err
	}
	if cb != nil {
		cb.commit()
	}
	return ps.merge(), nil
}

// maxAdmissionWait is half the TCPTimeout of DefaultLocalConfig: how long the other side waits is not known.
const maxAdmissionWait = 500 * time.Millisecond

// respondToPushPull judges what the other side said, and sends this node's state with the join flag that it received
// (W56). If the versions do not go together, it still answers, and the other side finds the same problem (W57). If the
// delegates take so long that the other side might give up, it answers before their verdict, as hashicorp/memberlist always does.
func (ps *peerStream) respondToPushPull() error {
	if err := ps.prepareAdmission(); err != nil {
		return fmt.Errorf("push/pull refused: %w", err)
	}
	sent := make(chan error, 1)
	early := time.AfterFunc(min(ps.manager.config.TCPTimeout/2, maxAdmissionWait), func() { sent <- ps.sendState(nil, ps.exchange.local, true) })
	rejection := ps.manager.admitRemoteState(ps.codec.ctx, &ps.exchange)
	if early.Stop() {
		if rejection != nil && ps.errorResponseText(rejection) != "" {
			return fmt.Errorf("push/pull refused: %w", rejection)
		}
		sent <- ps.sendState(nil, ps.recordsWithTombstones(), true)
	}
	if err := <-sent; err != nil || rejection == nil {
		return err
	}
	return errors.New("failed push/pull merge: " + rejection.Error()) // it is not told
}

// respondWithJournal sends the journal of this node, and nothing else: its members are known to who asks, and the state of the
// program can be long (W97).
func (ps *peerStream) respondWithJournal() error {
	report := journalSnapshot{ProbeInterval: ps.manager.config.ProbeInterval.Milliseconds()}
	if err := ps.codec.charge(2 * maxJournalBytes); err != nil {
		return err
	}
	ps.manager.engine.read(func(c *core, now instant) { report.Now, report.Notes = millis(now), c.health.journalEntries(now) })
	report.Notes = ps.manager.rejections.appendJournalEntries(report.Notes, ps.manager.config.Name, report.Now)
	ps.extendDeadline()
	return ps.write((&pushPullHeader{Past: report.appendTo(nil)}).appendTo(nil))
}

// recordsWithTombstones returns the records of this node and, unless it is joining, those of the lost members: who only looks wants
// to know them, a member tells if one of them has left or was forgotten, and a newcomer searches for them as well.
func (ps *peerStream) recordsWithTombstones() []nodeRecord {
	all := slices.Clip(ps.exchange.local)
	if !ps.exchange.join || !ps.exchange.initiator {
		ps.manager.engine.read(func(c *core, now instant) {
			all = c.appendLost(now, all, ps.exchange.join)
			if !ps.exchange.initiator {
				all = c.appendMissedTombstones(now, all, ps.exchange.remote)
			}
			if !ps.exchange.initiator && len(ps.exchange.remote) == 0 { // who asks is no member, or wants to know the address of this node
				all = c.addressChecker.appendConflicts(now, all, false)
			}
		})
	}
	return all
}

// reportLocalState reports the size of this node's state, and the nodes in it.
func (ps *peerStream) reportLocalState(size int) {
	var counts [4]int
	for i := range ps.exchange.local {
		counts[ps.exchange.local[i].node.State]++
	}
	for state, n := range counts {
		ps.manager.meter.gauge(metricInstances, n, "node_state", NodeStateType(state).String())
	}
	ps.manager.meter.localStateSize.Store(int64(size))
	ps.manager.meter.gauge(metricSizeLocal, size)
}

// runPushPull makes a full exchange for which no caller waits.
func (sm *streamManager) runPushPull(n *Node, level logLevel) {
	_, err := sm.pushPullWith(sm.lifecycle.ctx, n)
	sm.reportFailure(level, n, err)
}

// reportFailure logs the error of an exchange for which no caller waits, if there is one.
func (sm *streamManager) reportFailure(level logLevel, n *Node, err error) {
	if err != nil && !sm.lifecycle.isShutdown() {
		switch leaveNoticeResultOf(err) {
		case noticeConnRefused:
			sm.recordObservation(ReasonRefused, n)
		case noticeNoResponse:
			sm.recordObservation(ReasonNoStream, n)
		}
		sm.log.writeAt(level, pushPullFailed, n.Name, err, n.Address())
	}
}

// recordObservation notes in the journal what may explain a change of another node.
func (sm *streamManager) recordObservation(reason ChangeReason, about *Node) {
	sm.engine.read(func(c *core, now instant) { c.journal.observe(newObservation(now, reason, about.Name, "")) })
}

// pushPullWith makes a full exchange with a member. It returns the number of the last event that it caused. Another node may
// have the address by now. Then the member has not answered.
func (sm *streamManager) pushPullWith(ctx context.Context, n *Node) (eventSeq uint64, err error) {
	ps, err := sm.dialExchange(ctx, n.FullAddress(), sm.config.TCPTimeout, pushPullMsg)
	if err != nil {
		return 0, err
	}
	defer ps.close()
	eventSeq, err = ps.pushPull(false, nil)
	isTarget := func(s pushNodeState) bool {
		return s.State == StateAlive && s.Name.equals(n.Name) && n.hasAddress(s.Addr, s.Port)
	}
	if err == nil && slices.ContainsFunc(ps.exchange.remote, isTarget) {
		sm.engine.step(func(c *core, now instant) { c.health.recordStreamResponse(now, n) })
	}
	return eventSeq, err
}

// verifyAndPushPull makes a full exchange with a lost node that answered, or a member that does not answer pings. Without a
// label, it first asks the node for its members without telling it any: the name and the address may belong to another
// cluster now, and a node that hears of others makes them members.
func (sm *streamManager) verifyAndPushPull(n *Node) {
	if sm.config.enforcesLabel() {
		sm.runPushPull(n, levelDebug)
		return
	}
	sameCluster := false
	err := sm.fetchRemoteState(sm.lifecycle.ctx, n.FullAddress(), sm.config.TCPTimeout, nil, func(remote []pushNodeState) {
		sm.engine.read(func(c *core, _ instant) { sameCluster = c.reconnector.inSameCluster(n, remote) })
	})
	switch {
	case sameCluster:
		sm.runPushPull(n, levelDebug)
	case err == nil:
		sm.log.write(lostNodeInOtherCluster, n.Name, n.Address())
	default:
		sm.reportFailure(levelDebug, n, err)
	}
}

// fetchRemoteState makes a push/pull in which this node sends only the given records, and merges nothing. It passes on the nodes
// that the other side lists.
func (sm *streamManager) fetchRemoteState(ctx context.Context, to Address, timeout time.Duration, records []nodeRecord, inspect func([]pushNodeState)) error {
	ps, err := sm.dialExchange(ctx, to, timeout, pushPullMsg)
	if err != nil {
		return err
	}
	defer ps.close()
	if err = ps.roundTrip(nil, records, false); err == nil {
		inspect(ps.exchange.remote)
	}
	return err
}

// identify asks a node at which address it lists itself, and passes that to the core.
func (sm *streamManager) identify(t streamTask) {
	ctx, cancel := context.WithTimeout(sm.lifecycle.ctx, t.timeout)
	defer cancel()
	var addr netip.AddrPort
	err := sm.fetchRemoteState(ctx, t.node.FullAddress(), t.timeout, nil, func(remote []pushNodeState) {
		for i := range remote {
			if s := &remote[i]; s.Name.equals(t.node.Name) {
				addr = addrPortOf(s.Addr, s.Port)
			}
		}
	})
	sm.reportFailure(levelDebug, t.node, err)
	sm.engine.step(func(c *core, now instant) { c.addressChecker.handleIdentity(now, t.check, addr) })
}

// sendLeave tells another node on a stream that this one leaves. The answer proves that the other side has read it.
// It is read to its end, since the other side merges only after it has sent everything, and if the versions go
// together, as this side checks too (W90).
func (sm *streamManager) sendLeave(t streamTask) {
	ctx, cancel := context.WithTimeout(sm.lifecycle.ctx, t.timeout)
	defer cancel()
	var versionErr error
	err := sm.fetchRemoteState(ctx, t.node.FullAddress(), t.timeout, []nodeRecord{t.leave.record}, func(remote []pushNodeState) {
		self := sm.engine.self.Load().withState(StateAlive) // as the others know it
		versionErr = checkCompatible(remote, []nodeRecord{{node: self}})
	})
	err = cmp.Or(err, versionErr)
	if err != nil && !sm.lifecycle.isShutdown() {
		sm.log.write(leaveNoticeFailed, t.node.Name, t.node.Address(), err)
	}
	sm.engine.step(func(c *core, now instant) {
		c.leaver.handleStreamResult(now, &t, leaveNoticeResultOf(err))
	})
}

func leaveNoticeResultOf(err error) leaveNoticeResult {
	switch {
	case err == nil:
		return noticeConfirmed
	case isConnRefused(err), isUnreachable(err) && isConnReset(err): // a proxy resets the stream if there is no node
		return noticeConnRefused
	case isUnreachable(err), isTimeout(err):
		return noticeNoResponse
	}
	return noticeFailed
}

// appendTo appends what this side says (W51, W94). delta is nil in a push/pull.
func (e *stateExchange) appendTo(dst []byte, delta *deltaHeader, records []nodeRecord, userState []byte) []byte {
	if delta == nil {
		dst = (&pushPullHeader{Nodes: len(records), UserStateLen: len(userState), Join: e.join}).appendTo(dst)
	} else {
		delta.Nodes, delta.UserStateLen = len(records), len(userState)
		dst = delta.appendTo(dst)
	}
	for i := range records {
		dst = records[i].appendTo(dst)
	}
	return append(dst, userState...)
}

// appendTo appends a record as the entry of a push/pull.
func (r *nodeRecord) appendTo(dst []byte) []byte {
	n := r.node
	s := &pushNodeState{
		Name: borrow(n.Name), Addr: n.Addr, Meta: n.Meta, Vsn: n.vsn(),
		Incarnation: r.incarnation, Port: n.Port, State: n.State, Gone: r.goneSeconds,
	}
	return s.appendTo(dst)
}

// maxEncodedStateLen returns how many bytes exchange.appendTo appends at most, except for the sums of a view.
func maxEncodedStateLen(records []nodeRecord, userLen int) int {
	const perEntry = 96 // of an entry
	size := perEntry*(len(records)+1) + userLen
	for i := range records {
		n := records[i].node
		size += len(n.Name) + len(n.Meta)
	}
	return size
}

// readErrorReply reads the body of an error message, and returns its error (W50).
func readErrorReply(s *streamCodec, from string) error {
	var reply errorReply
	if err := decodeValue(s, &reply); err != nil {
		return err
	}
	return reply.toError(from)
}

// read reads what the other side says: a header, the nodes, and then the user state (W51–W55, W94). The fields of the
// nodes are views of the reader's memory.
func (e *stateExchange) read(s *streamCodec) (err error) {
	var header pushPullHeader
	if e.remote = e.remote[:0]; e.kind == deltaMsg {
		err = decodeValue(s, &e.delta)
		header.Nodes, header.UserStateLen = e.delta.Nodes, e.delta.UserStateLen
	} else {
		err = decodeValue(s, &header)
		e.join, e.journal = header.Join, header.Past
	}
	switch {
	case err != nil:
		return err
	case header.Nodes < 0 || header.Nodes > maxStateNodes:
		return newKindError(ErrTooLarge, "number of nodes in header (%d) exceeds limit", header.Nodes)
	case header.UserStateLen < 0 || header.UserStateLen > maxUserState:
		return newKindError(ErrTooLarge, "user state length (%d) exceeds limit", header.UserStateLen)
	}
	if e.remote, err = readNodeStates(s, header.Nodes, e.remote); err != nil || header.UserStateLen == 0 {
		return err
	}
	if e.userState, err = s.nextCopy(header.UserStateLen); err != nil {
		return fmt.Errorf("cannot read user state: %w", err)
	}
	return nil
}

// An entry of a push/pull with a name and an address takes more than minNodeStateLen; nodes write at least 50 bytes. The
// first few entries may be shorter.
const (
	minNodeStateLen   = 16
	initialNodeStates = 64
)

// readNodeStates reads the entries of a push/pull. It allocates memory for three times as many nodes as have arrived, but
// not for more than are left. So memory grows with the data that has arrived, not with the announced number (W82). A
// list that was used before is charged like a new one.
func readNodeStates(s *streamCodec, n int, list []pushNodeState) ([]pushNodeState, error) {
	start, capacity := s.consumed, 0
	for len(list) < n {
		if len(list) == capacity {
			capacity = min(n, max(initialNodeStates, 4*capacity))
			if err := s.charge(capacity * int(unsafe.Sizeof(pushNodeState{}))); err != nil {
				return list, err
			}
			if capacity > cap(list) {
				list = append(make([]pushNodeState, 0, capacity), list...)
			}
		}
		list = list[:len(list)+1]
		if err := list[len(list)-1].decodeFrom(s); err != nil {
			return list[:len(list)-1], fmt.Errorf("cannot read node state: %w", err)
		}
		if len(list) > initialNodeStates && s.consumed-start < len(list)*minNodeStateLen { // W88
			return list, newKindError(ErrMalformed, "%d node states cannot fit into %d bytes", len(list), s.consumed-start)
		}
		if s.consumed > maxNodeStatesLen {
			return list, newKindError(ErrTooLarge, "node states of more than %d bytes are not accepted", maxNodeStatesLen)
		}
	}
	return list, nil
}

// A delta exchange compares the view of this node with that of another, and exchanges the records of the parts that
// differ (W93). It replaces the full exchange with nodes that understand it.
//
// The sides speak in turn, each at most twice. The opener begins with the sums of its view, in one part or in many. The
// side that knows the sums of both names the parts that differ and sends its records of them; the other one answers
// with its own records. The first message of each side has the user state, if the exchange is a periodic one.
//
// A transport of the program may lose what a side writes second (supportsMultipleWrites), so nothing depends on that. The side
// that was called answers with its records at once, and does without those of the opener. A periodic exchange is a full
// one there unless the views are equal, so that both sides learn as much as with hashicorp/memberlist.

// Numbers of parts of a view. With more parts there are more sums to send, but fewer records that do not differ.
const (
	maxSingleBucketMembers = 16  // members of a view that is not divided: its records are shorter than sums
	maxSparseBuckets       = 512 // parts where a few members are expected to differ
)

// numBucketsFor returns the number of parts into which a view is divided. It is larger if many members may differ.
func numBucketsFor(members int, manyDiffer bool) int {
	ceilPow2 := func(atLeast int) int { return 1 << bits.Len(uint(max(atLeast, 1)-1)) }
	switch {
	case members <= maxSingleBucketMembers:
		return 1
	case manyDiffer:
		return min(ceilPow2(members), maxDigestBuckets)
	}
	root := 1 << (bits.Len(uint(members)) / 2) // about
	return min(ceilPow2(3*root), maxSparseBuckets)
}

// errUnexpectedDelta is the error for a message that a delta exchange does not expect.
var errUnexpectedDelta = newKindError(ErrMalformed, "not a message that a delta exchange can go on with")

// deltaSync makes a delta exchange with a member.
func (sm *streamManager) deltaSync(ctx context.Context, n *Node, periodic, manyDiffer bool) (deltaSyncResult, error) {
	result := deltaSyncResult{periodic: periodic, failed: true}
	ps, err := sm.dialExchange(ctx, n.FullAddress(), sm.config.TCPTimeout, deltaMsg)
	if err != nil {
		return result, err
	}
	defer ps.close()
	if periodic {
		defer ps.manager.meter.observeSince(pushPullTime, ps.dialedAt)
	}
	ps.loadLocalState()
	result.equal, err = ps.initiateDeltaSync(periodic, manyDiffer)
	result.failed = err != nil
	if err == nil {
		err = ps.admit()
	}
	if err == nil {
		ps.merge()
	}
	result.changed = ps.exchange.viewChanged
	return result, err
}

// initiateDeltaSync makes the exchange on the side that opened the stream. It reports whether the views are equal.
func (ps *peerStream) initiateDeltaSync(periodic, manyDiffer bool) (equal bool, err error) {
	ps.exchange.hashSeed = rand.Uint64()
	numBuckets := 1
	if !periodic {
		numBuckets = numBucketsFor(len(ps.exchange.local), manyDiffer)
	}
	local := ps.exchange.digests(numBuckets)
	first := deltaHeader{Seed: binary.BigEndian.AppendUint64(nil, ps.exchange.hashSeed), Sums: local.encode(), Sync: periodic}
	if err := ps.roundTrip(&first, nil, periodic); err != nil {
		return false, err
	}
	remote, ok := parseBucketDigests(ps.exchange.delta.Sums)
	switch {
	case ok && len(remote) == 1 && remote.total() == local.total():
		return true, nil
	case len(ps.exchange.delta.Differ) > 0:
		return false, ps.ignoreLostMessage(ps.sendRequestedBuckets(numBuckets))
	case !ok:
		return false, errUnexpectedDelta
	}
	return false, ps.exchangeDifferingBuckets(remote, false)
}

// respondToDeltaSync makes the exchange on the side that did not open the stream, up to the merge.
func (ps *peerStream) respondToDeltaSync() error {
	first := ps.exchange.delta
	remote, ok := parseBucketDigests(first.Sums)
	if !ok || len(first.Seed) != 8 || len(ps.exchange.remote) > 0 {
		return errUnexpectedDelta
	}
	ps.exchange.hashSeed = binary.BigEndian.Uint64(first.Seed)
	ps.loadLocalState()
	total, numBuckets := ps.exchange.digests(1), numBucketsFor(len(ps.exchange.local), false)
	var err error
	switch {
	case total[0] == remote.total():
		return ps.sendState(&deltaHeader{Sums: total.encode()}, nil, first.Sync)
	case len(remote) > 1 || numBuckets == 1 || !supportsMultipleWrites(ps.manager.transport):
		err = ps.ignoreLostMessage(ps.exchangeDifferingBuckets(remote, first.Sync))
	default: // the opener finds out which parts differ
		err = ps.roundTrip(&deltaHeader{Sums: ps.exchange.digests(numBuckets).encode()}, nil, first.Sync)
		if err == nil {
			err = ps.sendRequestedBuckets(numBuckets)
		}
	}
	if err != nil {
		return err
	}
	return ps.admit()
}

// ignoreLostMessage returns the error of the opener's second message, unless that message only did not arrive. What each side
// has heard before is whole without it.
func (ps *peerStream) ignoreLostMessage(err error) error {
	if err == nil || !closedByPeer(err) && (supportsMultipleWrites(ps.manager.transport) || ps.errorResponseText(err) != "") {
		return err
	}
	if !ps.exchange.initiator {
		ps.exchange.remote = ps.exchange.remote[:0]
	}
	return nil
}

// digests returns the digests of this node's view in the given number of parts.
func (e *stateExchange) digests(numBuckets int) bucketDigests {
	return digestBuckets(e.local, e.hashSeed, numBuckets)
}

// exchangeDifferingBuckets names the parts that differ, sends this node's records of them, and receives those of the other side.
func (ps *peerStream) exchangeDifferingBuckets(remote bucketDigests, withUserState bool) error {
	set := ps.exchange.digests(len(remote)).diff(remote)
	return ps.roundTrip(&deltaHeader{Differ: set}, set.appendRecords(nil, ps.exchange.local, ps.exchange.hashSeed, len(remote)), withUserState)
}

// sendRequestedBuckets sends this node's records of the parts that the other side named.
func (ps *peerStream) sendRequestedBuckets(numBuckets int) error {
	set := bucketSet(ps.exchange.delta.Differ)
	if !set.hasSize(numBuckets) {
		return errUnexpectedDelta
	}
	return ps.sendState(new(deltaHeader), set.appendRecords(nil, ps.exchange.local, ps.exchange.hashSeed, numBuckets), false)
}

// runAntiEntropyRound makes the exchanges of a push/pull round, one after the other. first is what the first partner has
// said about its view.
func (sm *streamManager) runAntiEntropyRound(partners []*Node, first digestMatch) {
	defer sm.engine.step(func(c *core, _ instant) { c.antiEntropy.endPushPullRound() })
	for i, n := range partners {
		if i == 0 && (first == digestEqual || first == digestDiffers && supportsMultipleWrites(sm.transport)) {
			sm.runDeltaSync(n, true, false)
		} else {
			sm.runPushPull(n, levelError)
		}
	}
}

// runDeltaSync makes a delta exchange for which no caller waits.
func (sm *streamManager) runDeltaSync(n *Node, periodic, manyDiffer bool) {
	result, err := sm.deltaSync(sm.lifecycle.ctx, n, periodic, manyDiffer)
	level := levelDebug
	if periodic {
		level = levelError
	}
	sm.reportFailure(level, n, err)
	sm.engine.step(func(c *core, now instant) {
		if err == nil {
			c.health.recordStreamResponse(now, n)
		}
		c.antiEntropy.handleDeltaSyncResult(now, result)
	})
}
