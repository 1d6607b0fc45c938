package memberlist

// This file implements the steps that all state exchanges share: dialing or serving, sending the
// local state, and admitting and merging the remote state. The messages have the same form in a
// push/pull and a delta sync: a header, node records, and the application's user state (W51, W94).
//
// A state exchange is a stream on which two nodes send each other their member lists, for joins and
// anti-entropy. It is either a push/pull (net_pushpull.go) or a delta sync (net_deltasync.go).

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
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
	defer sm.engine.reportStream(pushPullRoundEnded{})
	for i, n := range partners {
		if i == 0 && (first == digestEqual || (first == digestDiffers && supportsMultipleWrites(sm.transport))) {
			sm.runDeltaSync(n, deltaSyncOptions{periodic: true})
		} else {
			sm.runPushPull(n, slog.LevelError)
		}
	}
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
	ps.manager.engine.read(func(q coreQueries, now instant) {
		ps.exchange.local = q.appendRecords(now, ps.exchange.local[:0])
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
// application's user state. delta is nil in a push/pull.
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
		ps.exchange.localStateLen = ps.measureUserState()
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
// A state that is too large to send is returned along with the error.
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
		return userState, newKindError(ErrTooLarge,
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
// (W50).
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
		ps.manager.engine.step(func(c *core, now instant) {
			for i := range ps.exchange.remote {
				if s := &ps.exchange.remote[i]; s.State == StateAlive {
					a := s.alive()
					c.handleUnadmitted(now, &a)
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
	remote := ps.receivedState()
	switch {
	case remote.initiator && remote.join:
		remote.seed = comparableAddr(ps.to)
	case remote.initiator:
		remote.partner = ps.to.Name
	case len(remote.entries) == 1: // a member would list more nodes
		remote.requester = remoteAddrString(ps.conn)
	}
	eventSeq = ps.manager.engine.step(func(c *core, now instant) {
		ps.exchange.viewChanged = c.handleRemoteState(now, remote)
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

// receivedState returns the peer's records, with the local node's role in the exchange.
func (ps *peerStream) receivedState() remoteState {
	return remoteState{entries: ps.exchange.remote, initiator: ps.exchange.initiator, join: ps.exchange.join}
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
func (sm *streamManager) reportFailure(level slog.Level, n *Node, err error) {
	if err != nil && !sm.lifecycle.isShutdown() {
		switch leaveNoticeResultOf(err) {
		case noticeConnRefused:
			sm.engine.reportStream(peerUnreachable{node: n, reason: ReasonRefused})
		case noticeNoResponse:
			if !isCertificateRejection(err) { // the transport records those
				sm.engine.reportStream(peerUnreachable{node: n, reason: ReasonNoStream})
			}
		}
		sm.log.writeAt(level, pushPullFailed, n.Name, err, n.Address())
	}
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
		delta.Nodes = len(records)
		delta.UserStateLen = len(userState)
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
	e.remote = e.remote[:0]
	if e.kind == deltaMsg {
		err = decodeValue(s, &e.delta)
		header.Nodes = e.delta.Nodes
		header.UserStateLen = e.delta.UserStateLen
		e.remoteIncomplete = e.remoteIncomplete || e.delta.Incomplete
	} else {
		err = decodeValue(s, &header)
		e.join = header.Join
		e.journal = header.Past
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
	start := s.consumed
	capacity := 0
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

// carriesUserState reports whether the peer has sent its user state, which may be empty.
func (e *stateExchange) carriesUserState() bool {
	return len(e.userState) > 0 || (e.kind == pushPullMsg && !e.omitUserState)
}
