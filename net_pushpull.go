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

// exchanges makes the exchanges and the other streams of a node, and serves those that other nodes open.
type exchanges struct {
	services
	wire       *wire
	transport  carrier
	engine     *engine
	announcing *announcing

	open       atomic.Int64 // streams
	inbound    *budget      // streams that others opened
	turnedAway atomic.Int32 // excess streams that are being answered with an error
	answering  *budget      // of the exchanges that others began: each one holds 1
	memory     *budget      // of streams
	deliveries *budget      // of user messages that came on streams
	probes     atomic.Int32 // that are under way

	reliablePeers reliablePeers
	deliveryQueue deliveryQueue

	spare        sync.Pool    // *exchange, of which only the lists are used again
	userStateLen atomic.Int64 // of the last LocalState
	last         atomic.Pointer[lastExchange]
	rejections   keyRejections
}

// lastExchange is the last exchange that succeeded.
type lastExchange struct {
	at   time.Time
	peer string // name, or address where the name is not known
}

// lastTime returns when an exchange last succeeded, or zero if none did.
func (x *exchanges) lastTime() time.Time {
	if last := x.last.Load(); last != nil {
		return last.at
	}
	return time.Time{}
}

// exchange is what the two sides of an exchange know and say.
type exchange struct {
	kind     messageType     // of all messages: pushPullMsg or deltaMsg
	join     bool            // it is a join
	opener   bool            // this side opened the stream, so a join is its own
	local    []nodeRecord    // of this node
	nodes    []pushNodeState // in the last message of the other side
	delta    deltaHeader     // of that message, in a delta exchange
	user     []byte          // comes with one of the messages
	hashSeed uint64          // of the sums of a delta exchange
	learned  bool            // merging changed this node's view
	past     []byte          // asks for the journal of this node, or is that of the other side
}

// keepRecords is the length up to which lists are reused.
const keepRecords = 16 << 10

// setKind makes the conversation an exchange.
func (conv *conversation) setKind(kind messageType) {
	if used, ok := conv.node.spare.Get().(*exchange); ok {
		conv.exchange = *used
	}
	conv.exchange.kind = kind
}

// releaseLists keeps the memory of the lists for other exchanges.
func (conv *conversation) releaseLists() {
	clear(conv.exchange.local)
	clear(conv.exchange.nodes[:cap(conv.exchange.nodes)])
	if most := max(cap(conv.exchange.local), cap(conv.exchange.nodes)); 0 < most && most <= keepRecords {
		conv.node.spare.Put(&exchange{local: conv.exchange.local[:0], nodes: conv.exchange.nodes[:0]})
	}
	conv.exchange.local, conv.exchange.nodes = nil, nil
}

// begin opens a stream for an exchange.
func (x *exchanges) begin(ctx context.Context, to Address, timeout time.Duration, kind messageType) (*conversation, error) {
	conv, err := x.dial(ctx, to, timeout)
	if err != nil {
		return nil, err
	}
	x.meter.add(exchangesConnected, 1)
	x.announcing.reviseAddress(ctx, conv.conn, to)
	conv.setKind(kind)
	conv.exchange.opener = true
	return conv, nil
}

// readTable reads the records of this node.
func (conv *conversation) readTable() {
	conv.node.engine.read(func(c *core, now instant) { conv.exchange.local = c.appendRecords(now, conv.exchange.local[:0]) })
}

// send sends records, and the program's state if wanted. delta is nil in a push/pull. It may take TCPTimeout. All memory
// that it needs is charged: the user state, the message, and its compressed or encrypted form. A message that is too
// long for every node is an error (W62).
func (conv *conversation) send(delta *deltaHeader, records []nodeRecord, withUser bool) error {
	conv.extend()
	user, err := conv.localUserState(withUser)
	if err != nil {
		return err
	}
	msg, err := conv.stream.grow(nil, stateSize(records, len(user)))
	if err != nil {
		return err
	}
	msg = conv.exchange.appendTo(msg, delta, records, user)
	if withUser {
		whole := len(msg)
		if conv.exchange.kind != pushPullMsg {
			whole = stateSize(conv.exchange.local, len(user)) // about what a full exchange would send
		}
		conv.reportLocal(whole)
	}
	return conv.write(msg)
}

// localUserState asks the program for its state, if that is wanted, and charges its length. Before the call, it charges
// the length of the last state.
func (conv *conversation) localUserState(wanted bool) ([]byte, error) {
	if !wanted || conv.node.config.givenDelegate() == nil {
		return nil, nil
	}
	expected := int(conv.node.userStateLen.Load())
	if err := conv.stream.charge(expected); err != nil {
		return nil, err
	}
	user, err := conv.node.program.state(conv.exchange.join)
	if err != nil {
		return nil, err
	}
	conv.node.userStateLen.Store(int64(min(len(user), maxUserState)))
	if len(user) > maxUserState {
		return nil, newKindError(ErrTooLarge, "user state of %d bytes is over the limit of %d", len(user), maxUserState)
	}
	return user, conv.stream.charge(max(0, len(user)-expected))
}

// receive reads the next message of the other side, or its refusal (W50). It may take TCPTimeout.
func (conv *conversation) receive() error {
	conv.extend()
	if !conv.exchange.opener && !carriesReplies(conv.node.transport) { // the opener may get the answer only when the stream ends
		defer time.AfterFunc(conv.node.config.TCPTimeout/2, conv.hangUp).Stop()
	}
	kind, err := conv.readReply()
	switch {
	case closedByPeer(err) && !errors.Is(err, errResetEarly) && conv.exchange.opener:
		// W41, W48: that is all there is to see of it from here.
		return newKindError(ErrLabelMismatch, "no answer, which can mean that the labels differ, or that only one side uses TLS: %w", err)
	case err != nil:
		return err
	}
	conv.noteRemoteSize()
	switch kind {
	case conv.exchange.kind:
		return conv.read()
	case errorMsg:
		return readRefusal(&conv.stream, cmp.Or(conv.to.Addr, addrText(conv.conn)))
	}
	wanted := "pushPullMsg"
	if conv.exchange.kind == deltaMsg {
		wanted = "deltaMsg"
	}
	return newKindError(ErrMalformed, "received invalid msgType (%d), expected %s (%d) %s", kind, wanted, conv.exchange.kind, LogConn(conv.conn))
}

// ask says something and hears the answer. A node that refuses a stream answers and closes it, perhaps before it has
// read everything, so there can be an answer even if sending fails.
func (conv *conversation) ask(delta *deltaHeader, records []nodeRecord, withUser bool) error {
	unsent := conv.send(delta, records, withUser)
	if unsent != nil && !closedByPeer(unsent) {
		return unsent
	}
	return cmp.Or(conv.receive(), unsent)
}

// read reads what the other side says after the type byte.
func (conv *conversation) read() error {
	join := conv.exchange.join
	err := conv.exchange.read(&conv.stream)
	if conv.exchange.opener {
		conv.exchange.join = join
	}
	for i := range conv.exchange.nodes {
		conv.exchange.nodes[i].Port = conv.node.config.knownPort(conv.exchange.nodes[i].Port) // W74
	}
	return err
}

// admitNodes decides which records of the other side are merged. This node's table may have changed since it was read.
func (conv *conversation) admitNodes() error {
	if err := conv.prepareAdmission(); err != nil {
		return err
	}
	return conv.node.judge(conv.stream.ctx, &conv.exchange)
}

func (conv *conversation) prepareAdmission() error {
	conv.readTable()
	if conv.exchange.join && conv.node.config.givenMerge() != nil { // it gets a copy of the nodes
		return conv.stream.charge(conv.stream.done + len(conv.exchange.nodes)*int(unsafe.Sizeof(Node{})))
	}
	return nil
}

// merge applies what the other side said, after admitNodes. It returns the number of the last event.
func (conv *conversation) merge() (eventSeq uint64) {
	teller := ""
	if !conv.exchange.opener && len(conv.exchange.nodes) == 1 { // members list more
		teller = addrText(conv.conn)
	}
	eventSeq = conv.node.engine.step(func(c *core, now instant) {
		if !conv.exchange.opener || !conv.exchange.join {
			c.changes.listedBy(teller)
			conv.exchange.learned = c.merger.merge(now, conv.exchange.opener, conv.to.Name, conv.exchange.nodes)
			return
		}
		conv.exchange.learned = c.merger.merge(now, true, "", conv.exchange.nodes)
		c.reconnector.seedAnswered(now, comparableAddr(conv.to))
	})
	if len(conv.exchange.user) > 0 && conv.node.config.givenDelegate() != nil {
		// The application learns of the nodes before it receives their state, unless the caller's
		// context ends first.
		_ = conv.node.engine.events.wait(conv.stream.ctx, eventSeq)
		conv.node.program.merge(conv.exchange.user, conv.exchange.join)
	}
	if conv.exchange.opener || len(conv.exchange.nodes) > 0 { // otherwise somebody only looked, as Peek does
		conv.node.last.Store(&lastExchange{time.Now(), conv.peer()})
	}
	return eventSeq
}

// peer returns the name of the other side, or its address if the name is not known. Who began the exchange is the first
// node that is listed at its address, since nodes of this library begin with themselves (W54).
func (conv *conversation) peer() string {
	from := remoteAddrPort(conv.conn).Addr()
	for i := range conv.exchange.nodes {
		if n := &conv.exchange.nodes[i]; !conv.exchange.opener && addrPortOf(n.Addr, 0).Addr() == from {
			return n.Name.own()
		}
	}
	return cmp.Or(conv.to.Name, conv.to.Addr, addrText(conv.conn))
}

// caller returns where the node that began the exchange receives packets: at the port of the node that is listed at its
// address or, if there is none, of the first one.
func (conv *conversation) caller() Address {
	from := remoteAddrPort(conv.conn).Addr()
	n := &conv.exchange.nodes[max(0, slices.IndexFunc(conv.exchange.nodes, func(n pushNodeState) bool { return addrPortOf(n.Addr, 0).Addr() == from }))]
	return Address{Addr: netip.AddrPortFrom(from, n.Port).String(), Name: n.Name.own()}
}

var errTooManyPushPulls = errors.New("Too many pending push/pull requests")

// serveExchange answers an exchange that another node began: it reads the first message, answers, and merges
// (W57). If it refuses, it sends the reason (W89).
func (conv *conversation) serveExchange(kind messageType) error {
	conv.setKind(kind)
	err := conv.read()
	if err == nil {
		err = conv.answer()
	}
	if reason := conv.reasonToTell(err); reason != "" {
		conv.refuse(reason, maxStates, conv.node.firstByteTimeout())
	}
	return err
}

// answer answers the first message of an exchange, and merges. The table is not read before the exchange has a place:
// there are more streams than places.
func (conv *conversation) answer() error {
	place := conv.stream.beside(conv.node.answering)
	defer place.close()
	place.until = time.Now().Add(conv.node.config.TCPTimeout * 3 / 4)
	if place.charge(1) != nil {
		return errTooManyPushPulls
	}
	if string(conv.exchange.past) == journalFormat {
		return conv.answerJournal()
	}
	if len(conv.exchange.nodes) > 0 { // otherwise somebody only looks
		conv.node.announcing.reviseAddress(conv.stream.ctx, conv.conn, conv.caller())
	}
	answer := conv.answerPushPull
	if conv.exchange.kind == deltaMsg {
		answer = conv.answerDelta
	}
	err := answer()
	if err == nil {
		conv.merge()
	}
	return err
}

// reasonToTell returns what the other side learns of an error, or "" if it learns nothing. It cannot learn anything if
// its stream has ended. v0.7.0 accepts an error as an answer at any time, although it sends fewer.
func (conv *conversation) reasonToTell(err error) string {
	rejected := (*RejectedError)(nil)
	switch {
	case errors.As(err, &rejected):
		return rejectionPrefix + rejected.Error()
	case conv.stream.from != nil && errors.Is(err, io.ErrUnexpectedEOF):
		return ""
	case errors.Is(err, ErrTooLarge), errors.Is(err, ErrMalformed), errors.Is(err, errNoRoom), err == errTooManyPushPulls:
		return err.Error()
	}
	return ""
}

// join makes the push/pull of a Join with one node. It returns the number of the last event that the
// exchange caused. cb may be nil.
func (x *exchanges) join(ctx context.Context, to Address, cb *comeback) (eventSeq uint64, err error) {
	conv, err := x.begin(ctx, to, x.config.TCPTimeout, pushPullMsg)
	if err != nil {
		return 0, err
	}
	defer conv.close()
	return conv.pushPull(true, cb)
}

// pushPull makes a full exchange on an open stream: each side sends its complete state. cb is nil
// unless the exchange is to bring back the local node.
func (conv *conversation) pushPull(join bool, cb *comeback) (eventSeq uint64, err error) {
	conv.node.log.write(pushPullBegins, conv.to.Name, addrText(conv.conn))
	defer conv.node.meter.since(exchangeTime, conv.opened)
	conv.exchange.join = join
	conv.readTable()
	if cb != nil {
		cb.offer(&conv.exchange.local[0])
	}
	if err := conv.ask(nil, conv.withGone(), true); err != nil {
		return 0, err
	}
	if err := conv.admitNodes(); err != nil {
		return 0, err
	}
	if cb != nil {
		cb.commit()
	}
	return conv.merge(), nil
}

// longestVerdict is half the TCPTimeout of DefaultLocalConfig: how long the other side waits is not known.
const longestVerdict = 500 * time.Millisecond

// answerPushPull judges what the other side said, and sends this node's state with the join flag that it received
// (W56). If the versions do not go together, it still answers, and the other side finds the same problem (W57). If the
// delegates take so long that the other side might give up, it answers before their verdict, as hashicorp/memberlist always does.
func (conv *conversation) answerPushPull() error {
	if err := conv.prepareAdmission(); err != nil {
		return fmt.Errorf("push/pull refused: %w", err)
	}
	sent := make(chan error, 1)
	early := time.AfterFunc(min(conv.node.config.TCPTimeout/2, longestVerdict), func() { sent <- conv.send(nil, conv.exchange.local, true) })
	refusal := conv.node.judge(conv.stream.ctx, &conv.exchange)
	if early.Stop() {
		if refusal != nil && conv.reasonToTell(refusal) != "" {
			return fmt.Errorf("push/pull refused: %w", refusal)
		}
		sent <- conv.send(nil, conv.withGone(), true)
	}
	if err := <-sent; err != nil || refusal == nil {
		return err
	}
	return errors.New("failed push/pull merge: " + refusal.Error()) // it is not told
}

// answerJournal sends the journal of this node, and nothing else: its members are known to who asks, and the state of the
// program can be long (W97).
func (conv *conversation) answerJournal() error {
	past := sentJournal{ProbeInterval: conv.node.config.ProbeInterval.Milliseconds()}
	if err := conv.stream.charge(2 * maxJournal); err != nil {
		return err
	}
	conv.node.engine.read(func(c *core, now instant) { past.Now, past.Notes = millis(now), c.health.journalNotes(now) })
	past.Notes = conv.node.rejections.appendNotes(past.Notes, conv.node.config.Name, past.Now)
	conv.extend()
	return conv.write((&pushPullHeader{Past: past.appendTo(nil)}).appendTo(nil))
}

// withGone returns the records of this node and, unless it is joining, those of the lost members: who only looks wants
// to know them, a member tells if one of them has left or was forgotten, and a newcomer searches for them as well.
func (conv *conversation) withGone() []nodeRecord {
	all := slices.Clip(conv.exchange.local)
	if !conv.exchange.join || !conv.exchange.opener {
		conv.node.engine.read(func(c *core, now instant) {
			all = c.appendLost(now, all, conv.exchange.join)
			if !conv.exchange.opener {
				all = c.appendOverruled(now, all, conv.exchange.nodes)
			}
			if !conv.exchange.opener && len(conv.exchange.nodes) == 0 { // who asks is no member, or wants to know the address of this node
				all = c.addressChecker.appendNamesakes(now, all, false)
			}
		})
	}
	return all
}

// reportLocal reports the size of this node's state, and the nodes in it.
func (conv *conversation) reportLocal(size int) {
	var counts [4]int
	for i := range conv.exchange.local {
		counts[conv.exchange.local[i].node.State]++
	}
	for state, n := range counts {
		conv.node.meter.gauge(metricInstances, n, "node_state", NodeStateType(state).String())
	}
	conv.node.meter.sent.Store(int64(size))
	conv.node.meter.gauge(metricSizeLocal, size)
}

// syncWith makes a full exchange for which no caller waits.
func (x *exchanges) syncWith(n *Node, level logLevel) {
	_, err := x.syncNow(x.life.ctx, n)
	x.logFailed(level, n, err)
}

// logFailed logs the error of an exchange for which no caller waits, if there is one.
func (x *exchanges) logFailed(level logLevel, n *Node, err error) {
	if err != nil && !x.life.isDown() {
		switch callOutcomeOf(err) {
		case callRefused:
			x.noteSign(ReasonRefused, n)
		case callSilent:
			x.noteSign(ReasonNoStream, n)
		}
		x.log.writeAt(level, pushPullFailed, n.Name, err, n.Address())
	}
}

// noteSign notes in the journal what may explain a change of another node.
func (x *exchanges) noteSign(sign ChangeReason, about *Node) {
	x.engine.read(func(c *core, now instant) { c.journal.sign(signOf(now, sign, about.Name, "")) })
}

// syncNow makes a full exchange with a member. It returns the number of the last event that it caused. Another node may
// have the address by now. Then the member has not answered.
func (x *exchanges) syncNow(ctx context.Context, n *Node) (eventSeq uint64, err error) {
	conv, err := x.begin(ctx, n.FullAddress(), x.config.TCPTimeout, pushPullMsg)
	if err != nil {
		return 0, err
	}
	defer conv.close()
	eventSeq, err = conv.pushPull(false, nil)
	isThere := func(s pushNodeState) bool { return s.State == StateAlive && s.Name.is(n.Name) && n.at(s.Addr, s.Port) }
	if err == nil && slices.ContainsFunc(conv.exchange.nodes, isThere) {
		x.engine.step(func(c *core, now instant) { c.health.noteStreamContact(now, n) })
	}
	return eventSeq, err
}

// welcomeBack makes a full exchange with a lost node that answered, or a member that does not answer pings. Without a
// label, it first asks the node for its members without telling it any: the name and the address may belong to another
// cluster now, and a node that hears of others makes them members.
func (x *exchanges) welcomeBack(n *Node) {
	if x.config.keepsApart() {
		x.syncWith(n, levelDebug)
		return
	}
	ours := false
	err := x.show(x.life.ctx, n.FullAddress(), x.config.TCPTimeout, nil, func(theirs []pushNodeState) {
		x.engine.read(func(c *core, _ instant) { ours = c.reconnector.isOneOfUs(n, theirs) })
	})
	switch {
	case ours:
		x.syncWith(n, levelDebug)
	case err == nil:
		x.log.write(lostElsewhere, n.Name, n.Address())
	default:
		x.logFailed(levelDebug, n, err)
	}
}

// show makes a push/pull in which this node sends only the given records, and merges nothing. It passes on the nodes
// that the other side lists.
func (x *exchanges) show(ctx context.Context, to Address, timeout time.Duration, records []nodeRecord, look func([]pushNodeState)) error {
	conv, err := x.begin(ctx, to, timeout, pushPullMsg)
	if err != nil {
		return err
	}
	defer conv.close()
	if err = conv.ask(nil, records, false); err == nil {
		look(conv.exchange.nodes)
	}
	return err
}

// identify asks a node at which address it lists itself, and passes that to the core.
func (x *exchanges) identify(t streamTask) {
	ctx, cancel := context.WithTimeout(x.life.ctx, t.timeout)
	defer cancel()
	var own netip.AddrPort
	err := x.show(ctx, t.node.FullAddress(), t.timeout, nil, func(theirs []pushNodeState) {
		for i := range theirs {
			if s := &theirs[i]; s.Name.is(t.node.Name) {
				own = addrPortOf(s.Addr, s.Port)
			}
		}
	})
	x.logFailed(levelDebug, t.node, err)
	x.engine.step(func(c *core, now instant) { c.addressChecker.identified(now, t.check, own) })
}

// depart tells another node on a stream that this one leaves. The answer proves that the other side has read it.
// It is read to its end, since the other side merges only after it has sent everything, and if the versions go
// together, as this side checks too (W90).
func (x *exchanges) depart(t streamTask) {
	ctx, cancel := context.WithTimeout(x.life.ctx, t.timeout)
	defer cancel()
	var refusal error
	err := x.show(ctx, t.node.FullAddress(), t.timeout, []nodeRecord{t.departure.record}, func(theirs []pushNodeState) {
		self := x.engine.self.Load().withState(StateAlive) // as the others know it
		refusal = checkCompatible(theirs, []nodeRecord{{node: self}})
	})
	err = cmp.Or(err, refusal)
	if err != nil && !x.life.isDown() {
		x.log.write(departureUntold, t.node.Name, t.node.Address(), err)
	}
	x.engine.step(func(c *core, now instant) {
		c.leaver.callEnded(now, &t, callOutcomeOf(err))
	})
}

func callOutcomeOf(err error) callOutcome {
	switch {
	case err == nil:
		return callHeard
	case isRefused(err), isUnreachable(err) && isReset(err): // a proxy resets the stream if there is no node
		return callRefused
	case isUnreachable(err), isTimeout(err):
		return callSilent
	}
	return callFailed
}

// appendTo appends what this side says (W51, W94). delta is nil in a push/pull.
func (e *exchange) appendTo(dst []byte, delta *deltaHeader, records []nodeRecord, user []byte) []byte {
	if delta == nil {
		dst = (&pushPullHeader{Nodes: len(records), UserStateLen: len(user), Join: e.join}).appendTo(dst)
	} else {
		delta.Nodes, delta.UserStateLen = len(records), len(user)
		dst = delta.appendTo(dst)
	}
	for i := range records {
		dst = records[i].appendTo(dst)
	}
	return append(dst, user...)
}

// appendTo appends a record as the entry of a push/pull.
func (r *nodeRecord) appendTo(dst []byte) []byte {
	n := r.node
	s := &pushNodeState{
		Name: borrow(n.Name), Addr: n.Addr, Meta: n.Meta, Vsn: n.vsn(),
		Incarnation: r.incarnation, Port: n.Port, State: n.State, Gone: r.goneFor,
	}
	return s.appendTo(dst)
}

// stateSize returns how many bytes exchange.appendTo appends at most, except for the sums of a view.
func stateSize(records []nodeRecord, userLen int) int {
	const fixed = 96 // of an entry
	size := fixed*(len(records)+1) + userLen
	for i := range records {
		n := records[i].node
		size += len(n.Name) + len(n.Meta)
	}
	return size
}

// readRefusal reads the body of an error message, and returns its error (W50).
func readRefusal(r *stream, from string) error {
	var reply errorReply
	if err := decodeValue(r, &reply); err != nil {
		return err
	}
	return reply.refusal(from)
}

// read reads what the other side says: a header, the nodes, and then the user state (W51–W55, W94). The fields of the
// nodes are views of the reader's memory.
func (e *exchange) read(r *stream) (err error) {
	var header pushPullHeader
	if e.nodes = e.nodes[:0]; e.kind == deltaMsg {
		err = decodeValue(r, &e.delta)
		header.Nodes, header.UserStateLen = e.delta.Nodes, e.delta.UserStateLen
	} else {
		err = decodeValue(r, &header)
		e.join, e.past = header.Join, header.Past
	}
	switch {
	case err != nil:
		return err
	case header.Nodes < 0 || header.Nodes > maxStateNodes:
		return newKindError(ErrTooLarge, "number of nodes in header (%d) exceeds limit", header.Nodes)
	case header.UserStateLen < 0 || header.UserStateLen > maxUserState:
		return newKindError(ErrTooLarge, "user state length (%d) exceeds limit", header.UserStateLen)
	}
	if e.nodes, err = readNodes(r, header.Nodes, e.nodes); err != nil || header.UserStateLen == 0 {
		return err
	}
	if e.user, err = r.own(header.UserStateLen); err != nil {
		return fmt.Errorf("cannot read user state: %w", err)
	}
	return nil
}

// An entry of a push/pull with a name and an address takes more than leastEntry; nodes write at least 50 bytes. The
// first few entries may be shorter.
const (
	leastEntry = 16
	fewEntries = 64
)

// readNodes reads the entries of a push/pull. It allocates memory for three times as many nodes as have arrived, but
// not for more than are left. So memory grows with the data that has arrived, not with the announced number (W82). A
// list that was used before is charged like a new one.
func readNodes(r *stream, n int, list []pushNodeState) ([]pushNodeState, error) {
	start, room := r.done, 0
	for len(list) < n {
		if len(list) == room {
			room = min(n, max(fewEntries, 4*room))
			if err := r.charge(room * int(unsafe.Sizeof(pushNodeState{}))); err != nil {
				return list, err
			}
			if room > cap(list) {
				list = append(make([]pushNodeState, 0, room), list...)
			}
		}
		list = list[:len(list)+1]
		if err := list[len(list)-1].decodeFrom(r); err != nil {
			return list[:len(list)-1], fmt.Errorf("cannot read node state: %w", err)
		}
		if len(list) > fewEntries && r.done-start < len(list)*leastEntry { // W88
			return list, newKindError(ErrMalformed, "%d node states cannot fit into %d bytes", len(list), r.done-start)
		}
		if r.done > maxStates {
			return list, newKindError(ErrTooLarge, "node states of more than %d bytes are not accepted", maxStates)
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
// A transport of the program may lose what a side writes second (carriesReplies), so nothing depends on that. The side
// that was called answers with its records at once, and does without those of the opener. A periodic exchange is a full
// one there unless the views are equal, so that both sides learn as much as with hashicorp/memberlist.

// Numbers of parts of a view. With more parts there are more sums to send, but fewer records that do not differ.
const (
	maxWhole  = 16  // members of a view that is not divided: its records are shorter than sums
	someLimit = 512 // parts where a few members are expected to differ
)

// partsFor returns the number of parts into which a view is divided. It is larger if many members may differ.
func partsFor(members int, many bool) int {
	parts := func(atLeast int) int { return 1 << bits.Len(uint(max(atLeast, 1)-1)) }
	switch {
	case members <= maxWhole:
		return 1
	case many:
		return min(parts(members), maxViewParts)
	}
	root := 1 << (bits.Len(uint(members)) / 2) // about
	return min(parts(3*root), someLimit)
}

// errNoDelta is the error for a message that a delta exchange does not expect.
var errNoDelta = newKindError(ErrMalformed, "not a message that a delta exchange can go on with")

// compare makes a delta exchange with a member.
func (x *exchanges) compare(ctx context.Context, n *Node, periodic, many bool) (comparison, error) {
	result := comparison{periodic: periodic, failed: true}
	conv, err := x.begin(ctx, n.FullAddress(), x.config.TCPTimeout, deltaMsg)
	if err != nil {
		return result, err
	}
	defer conv.close()
	if periodic {
		defer conv.node.meter.since(exchangeTime, conv.opened)
	}
	conv.readTable()
	result.equal, err = conv.beginDelta(periodic, many)
	result.failed = err != nil
	if err == nil {
		err = conv.admitNodes()
	}
	if err == nil {
		conv.merge()
	}
	result.learned = conv.exchange.learned
	return result, err
}

// beginDelta makes the exchange on the side that opened the stream. It reports whether the views are equal.
func (conv *conversation) beginDelta(periodic, many bool) (equal bool, err error) {
	conv.exchange.hashSeed = rand.Uint64()
	parts := 1
	if !periodic {
		parts = partsFor(len(conv.exchange.local), many)
	}
	own := conv.exchange.sums(parts)
	first := deltaHeader{Seed: binary.BigEndian.AppendUint64(nil, conv.exchange.hashSeed), Sums: own.bytes(), Sync: periodic}
	if err := conv.ask(&first, nil, periodic); err != nil {
		return false, err
	}
	theirs, ok := parseSums(conv.exchange.delta.Sums)
	switch {
	case ok && len(theirs) == 1 && theirs.total() == own.total():
		return true, nil
	case len(conv.exchange.delta.Differ) > 0:
		return false, conv.unlessLost(conv.sayDiffering(parts))
	case !ok:
		return false, errNoDelta
	}
	return false, conv.askDiffering(theirs, false)
}

// answerDelta makes the exchange on the side that did not open the stream, up to the merge.
func (conv *conversation) answerDelta() error {
	first := conv.exchange.delta
	theirs, ok := parseSums(first.Sums)
	if !ok || len(first.Seed) != 8 || len(conv.exchange.nodes) > 0 {
		return errNoDelta
	}
	conv.exchange.hashSeed = binary.BigEndian.Uint64(first.Seed)
	conv.readTable()
	total, parts := conv.exchange.sums(1), partsFor(len(conv.exchange.local), false)
	var err error
	switch {
	case total[0] == theirs.total():
		return conv.send(&deltaHeader{Sums: total.bytes()}, nil, first.Sync)
	case len(theirs) > 1 || parts == 1 || !carriesReplies(conv.node.transport):
		err = conv.unlessLost(conv.askDiffering(theirs, first.Sync))
	default: // the opener finds out which parts differ
		err = conv.ask(&deltaHeader{Sums: conv.exchange.sums(parts).bytes()}, nil, first.Sync)
		if err == nil {
			err = conv.sayDiffering(parts)
		}
	}
	if err != nil {
		return err
	}
	return conv.admitNodes()
}

// unlessLost returns the error of the opener's second message, unless that message only did not arrive. What each side
// has heard before is whole without it.
func (conv *conversation) unlessLost(err error) error {
	if err == nil || !closedByPeer(err) && (carriesReplies(conv.node.transport) || conv.reasonToTell(err) != "") {
		return err
	}
	if !conv.exchange.opener {
		conv.exchange.nodes = conv.exchange.nodes[:0]
	}
	return nil
}

// sums returns the digests of this node's view in the given number of parts.
func (e *exchange) sums(parts int) viewSums { return sumsOf(e.local, e.hashSeed, parts) }

// askDiffering names the parts that differ, sends this node's records of them, and receives those of the other side.
func (conv *conversation) askDiffering(theirs viewSums, withUser bool) error {
	set := conv.exchange.sums(len(theirs)).differing(theirs)
	return conv.ask(&deltaHeader{Differ: set}, set.recordsIn(nil, conv.exchange.local, conv.exchange.hashSeed, len(theirs)), withUser)
}

// sayDiffering sends this node's records of the parts that the other side named.
func (conv *conversation) sayDiffering(parts int) error {
	set := partSet(conv.exchange.delta.Differ)
	if !set.fits(parts) {
		return errNoDelta
	}
	return conv.send(new(deltaHeader), set.recordsIn(nil, conv.exchange.local, conv.exchange.hashSeed, parts), false)
}

// periodicRound makes the exchanges of a push/pull round, one after the other. first is what the first partner has
// said about its view.
func (x *exchanges) periodicRound(partners []*Node, first partnerView) {
	defer x.engine.step(func(c *core, _ instant) { c.antiEntropy.syncRoundEnded() })
	for i, n := range partners {
		if i == 0 && (first == viewEqual || first == viewDiffers && carriesReplies(x.transport)) {
			x.compareWith(n, true, false)
		} else {
			x.syncWith(n, levelError)
		}
	}
}

// compareWith makes a delta exchange for which no caller waits.
func (x *exchanges) compareWith(n *Node, periodic, many bool) {
	result, err := x.compare(x.life.ctx, n, periodic, many)
	level := levelDebug
	if periodic {
		level = levelError
	}
	x.logFailed(level, n, err)
	x.engine.step(func(c *core, now instant) {
		if err == nil {
			c.health.noteStreamContact(now, n)
		}
		c.antiEntropy.viewsCompared(now, result)
	})
}
