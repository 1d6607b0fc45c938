package memberlist

// This file implements state exchanges, the streams on which two nodes send each other their member
// lists for joins and anti-entropy. Every message of a state exchange has the same form: a header,
// node records, and the application's user state (W51, W94). There are two kinds of exchange:
//
//   - In a push/pull, each side sends its complete state. An initiator that only inspects the
//     responder's state, as Peek does, sends no records, and a leaving node sends only its own
//     record.
//   - In a delta sync, the two sides first compare digests, and then send only the records that
//     differ.
//
// The file also contains the steps that both kinds share, and the encoding of their messages.

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"net/netip"
	"slices"
	"time"
	"unsafe"
)

// lastExchange describes the most recent successful state exchange.
type lastExchange struct {
	at   time.Time
	peer string // the peer's name, or its address if the name is unknown
}

// lastExchangeAt returns the time of the most recent successful state exchange, or the zero time if
// there has not been one.
func (sm *streamManager) lastExchangeAt() time.Time {
	if last := sm.lastExchange.Load(); last != nil {
		return last.at
	}
	return time.Time{}
}

// stateExchange holds the data that one side of a push/pull or delta sync sends and receives.
type stateExchange struct {
	kind        messageType     // type of all messages: pushPullMsg or deltaMsg
	join        bool            // whether the exchange is a join
	initiator   bool            // the local node opened the stream, so a join is its own
	local       []nodeRecord    // snapshot of the members and the recently gone nodes
	remote      []pushNodeState // records in the peer's latest message
	delta       deltaHeader     // header of the peer's latest message in a delta sync
	userState   []byte          // the peer's user state, which arrives with one of its messages
	hashSeed    uint64          // seed of the bucket digests in a delta sync
	admission   *admission      // holds back user messages until a join has been merged
	viewChanged bool            // whether the merge changed the local view
	journal     []byte          // the peer's journal request, or its journal (W97)
	wantsGone   bool            // the joining peer asked for old tombstones (W54)
	openedAt    time.Time       // when the initiator's dial completed
	share       *windowShare    // the initiator's part of a join window, or nil

	omitUserState    bool // the messages carry the length of the user state instead (W121)
	localStateLen    int  // length of the local user state, if it is omitted
	remoteStateLen   int  // length of the peer's user state, whether or not it is omitted
	localIncomplete  bool // the local user state is incomplete (W124)
	remoteIncomplete bool // the peer's user state is incomplete (W124)
}

// runAntiEntropyRound performs the state exchanges of one periodic anti-entropy round, one after
// another. first is the result of comparing the first partner's digest with the local digest. It
// determines whether the exchange with that partner is a delta sync instead of a push/pull.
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

// runPushPull performs a background push/pull with n, and logs a failure at the given level.
func (sm *streamManager) runPushPull(n *Node, level logLevel) {
	err := sm.exchangeAndReconcile(sm.lifecycle.ctx, n, func(omitUserState bool) error {
		_, err := sm.dialPushPull(sm.lifecycle.ctx, n, omitUserState)
		return err
	})
	sm.reportFailure(level, n, err)
}

// pushPullWith performs a push/pull with a member, and returns the sequence number of the last
// event that the exchange caused. Another node may have taken over the member's address, in which
// case the exchange does not count as contact with the member.
func (sm *streamManager) pushPullWith(ctx context.Context, n *Node) (eventSeq uint64, err error) {
	return sm.dialPushPull(ctx, n, false)
}

// dialPushPull is like pushPullWith, but can omit the user state.
func (sm *streamManager) dialPushPull(ctx context.Context, n *Node, omitUserState bool) (eventSeq uint64, err error) {
	ps, err := sm.dialExchange(ctx, n.FullAddress(), sm.config.TCPTimeout, pushPullMsg)
	if err != nil {
		return 0, err
	}
	defer ps.close()
	ps.exchange.omitUserState = omitUserState
	eventSeq, err = ps.pushPull(false, nil)
	isTarget := func(s pushNodeState) bool {
		return s.State == StateAlive && s.Name.equals(n.Name) && n.hasAddress(s.Addr, s.Port)
	}
	if err == nil && slices.ContainsFunc(ps.exchange.remote, isTarget) {
		sm.engine.step(func(c *core, now instant) { c.health.recordStreamResponse(now, n) })
	}
	return eventSeq, err
}

// verifyAndPushPull performs a push/pull with a lost node that has responded, or with a member that
// does not ack pings. Unless a label keeps clusters apart, it first fetches the peer's member list
// without sending any records. The name and address may belong to another cluster by now, and a
// node that receives records adds them as members.
func (sm *streamManager) verifyAndPushPull(n *Node) {
	if sm.config.enforcesLabel() {
		sm.runPushPull(n, levelDebug)
		return
	}
	sameCluster := false
	err := sm.fetchRemoteState(sm.lifecycle.ctx, n.FullAddress(), sm.config.TCPTimeout, nil,
		func(remote []pushNodeState) {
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

// identify finds out at which address a node lists itself in a push/pull, and passes the result to
// the core.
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

// sendLeave announces the local node's leave to a peer on a stream (W90). The response proves that
// the peer has read the announcement. The peer merges only after it has sent its whole response,
// and only if the versions are compatible, so sendLeave reads the response to its end and repeats
// the version check.
func (sm *streamManager) sendLeave(t streamTask) {
	ctx, cancel := context.WithTimeout(sm.lifecycle.ctx, t.timeout)
	defer cancel()
	var versionErr error
	err := sm.fetchRemoteState(ctx, t.node.FullAddress(), t.timeout, []nodeRecord{t.leave.record},
		func(remote []pushNodeState) {
			self := sm.engine.self.Load().withState(StateAlive) // as the peers know the local node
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

// leaveNoticeResultOf classifies the outcome of sendLeave, or of another state exchange, by its
// error.
func leaveNoticeResultOf(err error) leaveNoticeResult {
	switch {
	case err == nil:
		return noticeConfirmed
	// A proxy resets the stream if there is no node behind it.
	case isConnRefused(err), isUnreachable(err) && isConnReset(err):
		return noticeConnRefused
	case isUnreachable(err), isTimeout(err):
		return noticeNoResponse
	}
	return noticeFailed
}

// fetchRemoteState performs a push/pull that sends only the given records and does not merge
// anything. It calls inspect with the records that the peer sent.
func (sm *streamManager) fetchRemoteState(
	ctx context.Context, to Address, timeout time.Duration, records []nodeRecord, inspect func([]pushNodeState),
) error {
	ps, err := sm.dialExchange(ctx, to, timeout, pushPullMsg)
	if err != nil {
		return err
	}
	defer ps.close()
	ps.exchange.omitUserState = true
	if err = ps.roundTrip(nil, records, false); err == nil {
		inspect(ps.exchange.remote)
	}
	return err
}

// pushPull performs a push/pull as the initiator on an open stream: each side sends its complete
// state. cb is nil unless the exchange is meant to bring the local node back after a leave.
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

// errTooManyPushPulls rejects an inbound state exchange that did not get a slot in time (W89).
var errTooManyPushPulls = errors.New("Too many pending push/pull requests")

// serveExchange serves a state exchange that a peer initiated: it reads the first message,
// responds, and merges (W57). If it rejects the exchange, it sends the reason to the peer (W89).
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

// respond performs the responder's side of a state exchange whose first message has been read, and
// then merges. It does not load the local state until the exchange has a responder slot, because
// there can be more streams than slots.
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
	if len(ps.exchange.remote) > 0 { // without records, the initiator is only inspecting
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

// maxAdmissionWait limits how long a responder delays its state while the delegates decide. The
// initiator's timeout is unknown, so this is half the TCPTimeout of DefaultLocalConfig.
const maxAdmissionWait = 500 * time.Millisecond

// respondToPushPull runs admission on the initiator's records and sends the local state, echoing
// the Join flag (W56). If the versions are incompatible, it still sends the state, and the
// initiator detects the same problem (W57). If the delegates take so long that the initiator might
// time out, it sends the state before they have decided, as hashicorp/memberlist always does.
func (ps *peerStream) respondToPushPull() error {
	if err := ps.prepareAdmission(); err != nil {
		return fmt.Errorf("push/pull refused: %w", err)
	}
	sent := make(chan error, 1)
	early := time.AfterFunc(min(ps.manager.config.TCPTimeout/2, maxAdmissionWait), func() {
		sent <- ps.sendState(nil, ps.exchange.local, true)
	})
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
	// The rejection is deliberately not wrapped, so that it is not sent to the initiator.
	return errors.New("failed push/pull merge: " + rejection.Error())
}

// respondWithJournal responds to a journal request with the local journal and nothing else (W97).
// The requester already knows the members, and the user state can be large.
func (ps *peerStream) respondWithJournal() error {
	report := journalSnapshot{ProbeInterval: ps.manager.config.ProbeInterval.Milliseconds()}
	if err := ps.codec.charge(2 * maxJournalBytes); err != nil {
		return err
	}
	ps.manager.engine.read(func(c *core, now instant) {
		report.Now, report.Notes = millis(now), c.health.journalEntries(now)
	})
	report.Notes = ps.manager.rejections.appendJournalEntries(report.Notes, ps.manager.config.Name, report.Now)
	certificates := certRejectionsOf(ps.manager.config.Transport)
	report.Notes = certificates.appendJournalEntries(report.Notes, ps.manager.config.Name, report.Now)
	ps.extendDeadline()
	return ps.write((&pushPullHeader{Past: report.appendTo(nil)}).appendTo(nil))
}

// recordsWithTombstones returns the records to send in a push/pull: the local snapshot and the
// tombstones of lost nodes. These let an inspecting client see the lost nodes, a member report that
// one of them has left or been forgotten, and a joining node help to reconnect to them. A responder
// also adds the tombstones that the initiator has missed.
//
// In a join, old tombstones go only to a peer that asked for them, because any other peer would
// pass them to its MergeDelegate (W54).
func (ps *peerStream) recordsWithTombstones() []nodeRecord {
	all := slices.Clip(ps.exchange.local)
	if !ps.exchange.join || ps.exchange.wantsGone {
		ps.manager.engine.read(func(c *core, now instant) {
			all = c.appendLost(now, all, ps.exchange.join)
			if !ps.exchange.initiator {
				all = c.appendMissedTombstones(now, all, ps.exchange.remote)
			}
			// An initiator without records is either not a member, or wants to learn the local
			// node's address.
			if !ps.exchange.initiator && len(ps.exchange.remote) == 0 {
				all = c.addressChecker.appendConflicts(now, all, false)
			}
		})
	}
	return all
}

// errorResponseText returns the text of the error response for err, or "" if no response should be
// sent. A peer whose stream has ended cannot receive one. v0.7.0 accepts an error response at any
// point, although it sends them in fewer cases.
func (ps *peerStream) errorResponseText(err error) string {
	rejected := (*RejectedError)(nil)
	switch {
	case errors.As(err, &rejected):
		return rejectionPrefix + rejected.Error()
	case ps.codec.src != nil && errors.Is(err, io.ErrUnexpectedEOF):
		return ""
	case errors.Is(err, ErrTooLarge), errors.Is(err, ErrMalformed),
		errors.Is(err, errStreamMemory), err == errTooManyPushPulls:
		return err.Error()
	}
	return ""
}

// Delta sync is anti-entropy by digest: two nodes compare their views bucket by bucket, and
// exchange only the records in buckets that differ (W93). It replaces the push/pull with peers that
// support it.
//
// The two sides take turns, and each sends at most two messages. The initiator starts with the
// digests of its view, in one bucket or in many. The side that has both sets of digests names the
// differing buckets and sends its records in them, and the other side responds with its own
// records. In a periodic exchange, the first message of each side also carries the user state.
//
// A custom transport may lose the second message that a side writes (see supportsMultipleWrites),
// so nothing depends on that message. On such a transport, the responder sends its records
// immediately and does without the initiator's records. A periodic exchange is then a push/pull
// unless the views are equal, so that both sides learn as much as they would with
// hashicorp/memberlist.

// Parameters for dividing a view into buckets. More buckets mean more digests to send, but fewer
// records that are sent although they do not differ.
const (
	// maxSingleBucketMembers is the size of the largest view that is not divided. The records of
	// such a view are shorter than the digests would be.
	maxSingleBucketMembers = 16

	// maxSparseBuckets limits the number of buckets when only a few members are expected to differ.
	maxSparseBuckets = 512
)

// numBucketsFor returns the number of buckets for a view with the given number of members. The
// result is larger if many members may differ.
func numBucketsFor(members int, manyDiffer bool) int {
	ceilPow2 := func(atLeast int) int { return 1 << bits.Len(uint(max(atLeast, 1)-1)) }
	switch {
	case members <= maxSingleBucketMembers:
		return 1
	case manyDiffer:
		return min(ceilPow2(members), maxDigestBuckets)
	}
	root := 1 << (bits.Len(uint(members)) / 2) // approximate square root
	return min(ceilPow2(3*root), maxSparseBuckets)
}

// errUnexpectedDelta is the error for a message that is not valid at its point in a delta sync.
var errUnexpectedDelta = newKindError(ErrMalformed, "unexpected message in a delta sync")

// runDeltaSync performs a background delta sync with n, and reports the result to the core.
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

// deltaSync performs a delta sync with a member, as the initiator, and merges the result.
func (sm *streamManager) deltaSync(ctx context.Context, n *Node, periodic, manyDiffer bool) (deltaSyncResult, error) {
	if !periodic { // only a periodic exchange covers the user state
		return sm.dialDeltaSync(ctx, n, periodic, manyDiffer, true)
	}
	result := deltaSyncResult{periodic: true, failed: true}
	err := sm.exchangeAndReconcile(ctx, n, func(omitUserState bool) (err error) {
		result, err = sm.dialDeltaSync(ctx, n, periodic, manyDiffer, omitUserState)
		return err
	})
	return result, err
}

// dialDeltaSync performs the part of deltaSync that uses the stream of the state exchange.
func (sm *streamManager) dialDeltaSync(
	ctx context.Context, n *Node, periodic, manyDiffer, omitUserState bool,
) (deltaSyncResult, error) {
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
	ps.exchange.omitUserState = omitUserState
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

// initiateDeltaSync exchanges the messages of a delta sync on the initiator's side. It reports
// whether the two views are equal.
func (ps *peerStream) initiateDeltaSync(periodic, manyDiffer bool) (equal bool, err error) {
	ps.exchange.hashSeed = ps.manager.random.Uint64()
	numBuckets := 1
	if !periodic {
		numBuckets = numBucketsFor(len(ps.exchange.local), manyDiffer)
	}
	local := ps.exchange.digests(numBuckets)
	first := deltaHeader{
		Seed: binary.BigEndian.AppendUint64(nil, ps.exchange.hashSeed),
		Sums: local.encode(),
		Sync: periodic && !ps.exchange.omitUserState,
	}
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

// respondToDeltaSync performs the responder's side of a delta sync, up to but not including the
// merge.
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
	default: // let the initiator determine which buckets differ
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

// exchangeDifferingBuckets names the buckets whose digests differ from remote, sends the local
// records in those buckets, and receives the peer's records (messages 3 and 4 of W93).
func (ps *peerStream) exchangeDifferingBuckets(remote bucketDigests, withUserState bool) error {
	set := ps.exchange.digests(len(remote)).diff(remote)
	return ps.roundTrip(&deltaHeader{Differ: set},
		set.appendRecords(nil, ps.exchange.local, ps.exchange.hashSeed, len(remote)), withUserState)
}

// sendRequestedBuckets sends the local records in the buckets that the peer named (message 4 of
// W93).
func (ps *peerStream) sendRequestedBuckets(numBuckets int) error {
	set := bucketSet(ps.exchange.delta.Differ)
	if !set.hasSize(numBuckets) {
		return errUnexpectedDelta
	}
	return ps.sendState(new(deltaHeader),
		set.appendRecords(nil, ps.exchange.local, ps.exchange.hashSeed, numBuckets), false)
}

// ignoreLostMessage filters the error from sending or receiving the initiator's second message. It
// returns nil if the message merely failed to arrive, because the data that each side received
// earlier is complete without it.
func (ps *peerStream) ignoreLostMessage(err error) error {
	if err == nil ||
		!closedByPeer(err) && (supportsMultipleWrites(ps.manager.transport) || ps.errorResponseText(err) != "") {
		return err
	}
	if !ps.exchange.initiator {
		ps.exchange.remote = ps.exchange.remote[:0]
	}
	return nil
}

// digests returns the digests of the local view, divided into numBuckets buckets.
func (e *stateExchange) digests(numBuckets int) bucketDigests {
	return digestBuckets(e.local, e.hashSeed, numBuckets)
}

// dialExchange opens a stream for a state exchange that the local node initiates.
func (sm *streamManager) dialExchange(
	ctx context.Context, to Address, timeout time.Duration, kind messageType,
) (*peerStream, error) {
	ps, err := sm.dial(ctx, to, timeout)
	if err != nil {
		return nil, err
	}
	openedAt := time.Now()
	sm.meter.add(pushPullConnections, 1)
	sm.announcer.reviseAddr(ctx, ps.conn, to)
	ps.initExchange(kind)
	ps.exchange.initiator = true
	ps.exchange.openedAt = openedAt
	return ps, nil
}

// maxPooledRecords is the largest capacity of a record slice that is reused.
const maxPooledRecords = 16 << 10

// initExchange prepares the stream for a state exchange of the given kind, reusing the record
// slices of an earlier exchange if possible.
func (ps *peerStream) initExchange(kind messageType) {
	if pooled, ok := ps.manager.exchangePool.Get().(*stateExchange); ok {
		ps.exchange = *pooled
	}
	ps.exchange.kind = kind
}

// releaseExchange discards the exchange's data, and returns its record slices to the pool for use
// by later exchanges.
func (ps *peerStream) releaseExchange() {
	ps.manager.order.endJoin(ps.exchange.admission)
	clear(ps.exchange.local)
	clear(ps.exchange.remote[:cap(ps.exchange.remote)])
	if size := max(cap(ps.exchange.local), cap(ps.exchange.remote)); 0 < size && size <= maxPooledRecords {
		ps.manager.exchangePool.Put(&stateExchange{local: ps.exchange.local[:0], remote: ps.exchange.remote[:0]})
	}
	ps.exchange = stateExchange{}
}

// loadLocalState takes a snapshot of the members and the recently gone nodes, and stores it in
// ps.exchange.local.
func (ps *peerStream) loadLocalState() {
	ps.manager.engine.read(func(c *core, now instant) {
		ps.exchange.local = c.appendRecords(now, ps.exchange.local[:0])
	})
}

// roundTrip sends one message and reads the peer's response. A peer that rejects a stream may
// respond and close it before reading the whole message, so there can be a response even if sending
// fails.
func (ps *peerStream) roundTrip(delta *deltaHeader, records []nodeRecord, withUserState bool) error {
	sendErr := ps.sendState(delta, records, withUserState)
	if sendErr != nil && !closedByPeer(sendErr) {
		return sendErr
	}
	ps.codec.endRequest()
	err := cmp.Or(ps.receiveState(), sendErr)
	if ps.exchange.initiator && isStreamEnd(err) {
		return ps.explainStreamEnd(err)
	}
	return err
}

// explainStreamEnd adds the likely cause to err, which reports that the responder ended the stream
// without a complete response. That is the only symptom of several different problems (W41, W47,
// W48).
func (ps *peerStream) explainStreamEnd(err error) error {
	elapsed := time.Since(ps.exchange.openedAt)
	switch {
	// The responder's deadline starts at about the same time as the local one, and may pass first.
	case elapsed >= ps.manager.config.TCPTimeout/10*9:
		return newKindError(ErrTimeout,
			"timeout: the peer closed the stream after %v; a large state or a slow link needs a longer TCPTimeout: %w",
			elapsed.Round(time.Millisecond), err)
	case errors.Is(err, errResetEarly), errors.Is(err, ErrMalformed): // already specific
		return err
	case ps.codec.hasReceived():
		return fmt.Errorf("the peer closed the stream during the exchange: %w", err)
	case ps.exchange.kind == deltaMsg:
		return fmt.Errorf("the peer closed the stream; it may not support delta sync: %w", err)
	}
	return newKindError(ErrLabelMismatch,
		"no answer, which can mean that the labels differ, or that only one side uses TLS: %w", err)
}

// sendState sends one message with the given records and, if withUserState is set, the
// application's user state. delta is nil in a push/pull. Sending may take up to TCPTimeout.
//
// All memory that the message needs is charged to the stream: the user state, the encoded message,
// and its compressed or encrypted form. A message that is too long for any node to accept is an
// error (W62).
func (ps *peerStream) sendState(delta *deltaHeader, records []nodeRecord, withUserState bool) error {
	ps.extendDeadline()
	recordsLen := maxEncodedStateLen(records, 0)
	if err := ps.exchange.share.chargeRequest(recordsLen); err != nil {
		return err
	}
	ps.exchange.localIncomplete = withUserState && ps.manager.initialState.isIncomplete(&ps.exchange)
	var userState []byte
	var err error
	if withUserState && ps.exchange.omitUserState {
		ps.exchange.localStateLen, err = ps.measureUserState()
	} else {
		userState, err = ps.localUserState(withUserState)
	}
	if err != nil {
		return err
	}
	msg, err := ps.codec.grow(nil, recordsLen+len(userState))
	if err != nil {
		return err
	}
	msg = ps.exchange.appendTo(msg, delta, records, userState)
	if withUserState {
		fullSize := len(msg)
		if ps.exchange.kind != pushPullMsg {
			// Report the approximate size that a push/pull would have had.
			fullSize = maxEncodedStateLen(ps.exchange.local, len(userState))
		}
		ps.reportLocalState(fullSize + ps.exchange.localStateLen)
	}
	return ps.write(msg)
}

// localUserState calls the delegate's LocalState, if wanted is set, and charges the length of the
// result to the stream. The length of the previous result is charged in advance, as an estimate.
func (ps *peerStream) localUserState(wanted bool) ([]byte, error) {
	if !wanted || ps.manager.config.effectiveDelegate() == nil {
		return nil, nil
	}
	expected := int(ps.manager.userStateLen.Load())
	if err := ps.chargeUserState(expected); err != nil {
		return nil, err
	}
	userState, err := ps.manager.dispatcher.callLocalState(ps.exchange.join)
	if err != nil {
		return nil, err
	}
	ps.manager.userStateLen.Store(int64(min(len(userState), maxUserState)))
	if len(userState) > maxUserState {
		return nil, newKindError(ErrTooLarge,
			"user state of %d bytes is over the limit of %d", len(userState), maxUserState)
	}
	return userState, ps.chargeUserState(max(0, len(userState)-expected))
}

// chargeUserState charges size bytes of the local user state to the join window, and then to the
// stream. In this order, a push/pull that waits for the window does not hold the memory that the
// push/pull ahead of it needs.
func (ps *peerStream) chargeUserState(size int) error {
	if err := ps.exchange.share.chargeRequest(size); err != nil {
		return err
	}
	return ps.codec.charge(size)
}

// receiveState reads the peer's next message, or returns the peer's error response as an error
// (W50). It may take up to TCPTimeout.
func (ps *peerStream) receiveState() error {
	ps.extendDeadline()
	// With a custom transport, the initiator may not receive the response until the stream ends.
	if !ps.exchange.initiator && !supportsMultipleWrites(ps.manager.transport) {
		defer time.AfterFunc(ps.manager.config.TCPTimeout/2, ps.closeConn).Stop()
	}
	kind, err := ps.readResponseType()
	if err != nil {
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
	return newKindError(ErrMalformed, "received invalid msgType (%d), expected %s (%d) %s",
		kind, wanted, ps.exchange.kind, LogConn(ps.conn))
}

// readState reads the body of the peer's message, whose type byte has already been consumed. The
// initiator ignores the Join flag of a response (W56).
func (ps *peerStream) readState() error {
	join := ps.exchange.join
	err := ps.exchange.read(&ps.codec)
	if ps.exchange.initiator {
		ps.exchange.join = join
	}
	for i := range ps.exchange.remote {
		// Substitute the default port if the record has none, or in protocol version 1 (W74).
		ps.exchange.remote[i].Port = ps.manager.config.effectivePort(ps.exchange.remote[i].Port)
	}
	return err
}

// admit decides which of the peer's records will be merged. It takes a new snapshot of the local
// state, which may have changed since the previous one.
func (ps *peerStream) admit() error {
	if err := ps.prepareAdmission(); err != nil {
		return err
	}
	return ps.manager.admitRemoteState(ps.codec.ctx, &ps.exchange)
}

// prepareAdmission loads the local state that admitRemoteState needs, tells the core which records
// will wait for the AliveDelegate, and charges the memory that admission will use.
func (ps *peerStream) prepareAdmission() error {
	if ps.exchange.join {
		ps.exchange.admission = ps.manager.order.beginJoin()
	}
	ps.loadLocalState()
	if ps.manager.config.effectiveAlive() != nil {
		ps.manager.engine.read(func(c *core, now instant) {
			for i := range ps.exchange.remote {
				if s := &ps.exchange.remote[i]; s.State == StateAlive {
					a := s.alive()
					c.merger.noteUnadmitted(now, &a)
				}
			}
		})
	}
	// The MergeDelegate receives a copy of the remote nodes.
	if ps.exchange.join && ps.manager.config.effectiveMerge() != nil {
		return ps.codec.charge(ps.codec.consumed + len(ps.exchange.remote)*int(unsafe.Sizeof(Node{})))
	}
	return nil
}

// merge applies the peer's records and user state, which admit must have accepted. It returns the
// sequence number of the last event.
func (ps *peerStream) merge() (eventSeq uint64) {
	merged := ps.manager.initialState.trackMerge(&ps.exchange)
	defer merged()
	sender := ""
	if !ps.exchange.initiator && len(ps.exchange.remote) == 1 { // a member would list more nodes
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
	ps.manager.order.endJoin(ps.exchange.admission)
	if len(ps.exchange.userState) > 0 && ps.manager.config.effectiveDelegate() != nil {
		// The application learns of the nodes before it receives their state, unless the caller's
		// context ends first.
		_ = ps.manager.engine.events.wait(ps.codec.ctx, eventSeq)
		ps.manager.dispatcher.callMergeRemoteState(ps.exchange.userState, ps.exchange.join)
	}
	// An inbound exchange without records is only an inspection, such as Peek, and does not count.
	if ps.exchange.initiator || len(ps.exchange.remote) > 0 {
		ps.manager.lastExchange.Store(&lastExchange{time.Now(), ps.peerName()})
	}
	return eventSeq
}

// peerName returns the peer's name, or its address if the name is unknown. A responder identifies
// the initiator as the first node listed at the connection's remote IP address, because nodes of
// this library list themselves first (W54).
func (ps *peerStream) peerName() string {
	from := remoteAddrPort(ps.conn).Addr()
	for i := range ps.exchange.remote {
		if n := &ps.exchange.remote[i]; !ps.exchange.initiator && addrPortOf(n.Addr, 0).Addr() == from {
			return n.Name.clone()
		}
	}
	return cmp.Or(ps.to.Name, ps.to.Addr, remoteAddrString(ps.conn))
}

// initiatorAddress returns the address at which the initiator receives packets. It combines the
// connection's remote IP address with the port of the node listed at that address or, if there is
// no such node, with the port of the first node listed.
func (ps *peerStream) initiatorAddress() Address {
	from := remoteAddrPort(ps.conn).Addr()
	n := &ps.exchange.remote[max(0, slices.IndexFunc(ps.exchange.remote, func(n pushNodeState) bool {
		return addrPortOf(n.Addr, 0).Addr() == from
	}))]
	return Address{Addr: netip.AddrPortFrom(from, n.Port).String(), Name: n.Name.clone()}
}

// reportLocalState updates the metrics for the size of the local state, in bytes, and for the
// number of nodes in each state.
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

// reportFailure logs the error, if any, of a background state exchange. It also records an
// observation in the journal if the connection was refused or the peer did not respond.
func (sm *streamManager) reportFailure(level logLevel, n *Node, err error) {
	if err != nil && !sm.lifecycle.isShutdown() {
		switch leaveNoticeResultOf(err) {
		case noticeConnRefused:
			sm.recordObservation(ReasonRefused, n)
		case noticeNoResponse:
			if !isCertificateRejection(err) { // the transport records those
				sm.recordObservation(ReasonNoStream, n)
			}
		}
		sm.log.writeAt(level, pushPullFailed, n.Name, err, n.Address())
	}
}

// recordObservation adds an observation to the journal that may later explain a change in a peer's
// state.
func (sm *streamManager) recordObservation(reason ChangeReason, about *Node) {
	sm.engine.read(func(c *core, now instant) { c.journal.observe(newObservation(now, reason, about.Name, "")) })
}

// appendTo appends one message of the exchange (W51, W94). delta is nil in a push/pull.
func (e *stateExchange) appendTo(dst []byte, delta *deltaHeader, records []nodeRecord, userState []byte) []byte {
	if delta == nil {
		header := pushPullHeader{
			Nodes: len(records), UserStateLen: len(userState), Join: e.join,
			Omit: e.omitUserState, OmittedLen: e.localStateLen, Incomplete: e.localIncomplete,
		}
		header.WantGone = e.join && e.initiator
		dst = header.appendTo(dst)
	} else {
		delta.Nodes, delta.UserStateLen = len(records), len(userState)
		delta.Incomplete = e.localIncomplete
		dst = delta.appendTo(dst)
	}
	for i := range records {
		dst = records[i].appendTo(dst)
	}
	return append(dst, userState...)
}

// appendTo appends the record as a node state (W53).
func (r *nodeRecord) appendTo(dst []byte) []byte {
	n := r.node
	s := &pushNodeState{
		Name: borrow(n.Name), Addr: n.Addr, Meta: n.Meta, Vsn: n.vsn(),
		Incarnation: r.incarnation, Port: n.Port, State: n.State, Gone: r.goneSeconds,
	}
	return s.appendTo(dst)
}

// maxEncodedStateLen returns an upper bound on the bytes that stateExchange.appendTo appends, not
// counting the bucket digests of a delta sync.
func maxEncodedStateLen(records []nodeRecord, userLen int) int {
	const perEntry = 96 // bytes per entry, apart from the name and metadata
	size := perEntry*(len(records)+1) + userLen
	for i := range records {
		n := records[i].node
		size += len(n.Name) + len(n.Meta)
	}
	return size
}

// readErrorReply reads the body of an error response and returns it as an error (W50).
func readErrorReply(s *streamCodec, from string) error {
	var reply errorReply
	if err := decodeValue(s, &reply); err != nil {
		return err
	}
	return reply.toError(from)
}

// read decodes one message from the peer: a header, the node states, and then the user state
// (W51–W55, W94). The fields of the node states alias the buffers of s.
func (e *stateExchange) read(s *streamCodec) (err error) {
	var header pushPullHeader
	if e.remote = e.remote[:0]; e.kind == deltaMsg {
		err = decodeValue(s, &e.delta)
		header.Nodes, header.UserStateLen = e.delta.Nodes, e.delta.UserStateLen
		e.remoteIncomplete = e.remoteIncomplete || e.delta.Incomplete
	} else {
		err = decodeValue(s, &header)
		e.join, e.journal = header.Join, header.Past
		e.wantsGone = header.WantGone
		e.omitUserState = header.Omit
		e.remoteStateLen = clamp(max(header.UserStateLen, header.OmittedLen), 0, maxUserState)
		e.remoteIncomplete = header.Incomplete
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

// A node state with a name and an address takes more than minNodeStateLen bytes; real nodes write
// at least 50. The first initialNodeStates entries of a message are allowed to be shorter (W88).
const (
	minNodeStateLen   = 16
	initialNodeStates = 64
)

// readNodeStates reads n node states into list. Whenever the list is full, it makes space for three
// times as many further entries as have arrived, but not for more than remain. Memory therefore
// grows with the data received rather than with the declared count (W82). A reused list is charged
// like a new one.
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
			return list, newKindError(ErrMalformed,
				"%d node states cannot fit into %d bytes", len(list), s.consumed-start)
		}
		if s.consumed > maxNodeStatesLen {
			return list, newKindError(ErrTooLarge,
				"node states of more than %d bytes are not accepted", maxNodeStatesLen)
		}
	}
	return list, nil
}
