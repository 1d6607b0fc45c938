package memberlist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"
	"unsafe"
)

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
