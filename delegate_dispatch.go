package memberlist

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// dispatcher is the application that embeds the library. Its delegates are called from the introduction of the node until
// Shutdown, on the lanes of lane.go or on the goroutine of a stream or public method. What Create asks comes before:
// AttachMemberlist, NodeMeta and NotifyAlive about this node.
//
// A callback may call any method, and so may be waiting for the node. Nothing therefore waits for
// another callback indefinitely. docs/delegates.md has the table of concurrency rules and timeouts.
//
// Some programs set their delegates after Create, since these need the Memberlist (Config.effectiveDelegate).
type dispatcher struct {
	config     *Config
	lifecycle  *lifecycle
	log        *logger
	onDelegate func(Delegate) // is told of the Delegate, which may have been set after Create

	aliveSlot        chan struct{} // has an entry during a call of NotifyAlive
	memberGate       callbackGate  // of NotifyAlive and the events
	fallbackPingGate callbackGate  // of DisableTcpPingsForNode
	lastPayload      atomic.Value  // []byte; nil until AckPayload has returned once

	broadcastsLatency, payloadLatency callLatency
}

// callLatency measures a callback that runs on one lane. It keeps the shorter of the last two calls: a single slow one may be
// a pause of the process.
type callLatency struct {
	last     time.Duration
	estimate atomic.Int64
}

func (l *callLatency) recordSince(start time.Time) {
	took := time.Since(start)
	l.estimate.Store(int64(min(took, l.last)))
	l.last = took
}

// ackCallbackLatency returns how long a node of hashicorp/memberlist that runs this application takes for an ack. It reads no
// packets meanwhile, so the core must not overload it with pings.
func (d *dispatcher) ackCallbackLatency() time.Duration {
	return time.Duration(d.payloadLatency.estimate.Load() + d.broadcastsLatency.estimate.Load())
}

func newDispatcher(cfg *Config, lc *lifecycle, log *logger) *dispatcher {
	d := &dispatcher{config: cfg, lifecycle: lc, log: log, aliveSlot: make(chan struct{}, 1)}
	d.memberGate.held, d.fallbackPingGate.held = make(chan struct{}, 1), make(chan struct{}, 1)
	return d
}

// callbackTimeout is how long the node waits for a callback whose answer it does not need.
const callbackTimeout = time.Second

// warnSlowCallback says for which callback the node does not wait any longer.
func (d *dispatcher) warnSlowCallback(callback string) {
	d.log.write(callbackSlow, callback, callbackTimeout)
}

// callbackGate keeps callbacks apart that hashicorp/memberlist never calls at the same time, so that they need no lock.
type callbackGate struct {
	held    chan struct{} // has an entry during a call
	overdue atomic.Bool   // somebody has waited in vain; as long as that is set, nobody waits
}

// acquire waits for the turn, and returns the function that ends it. The callback that has the turn may be waiting for the
// caller. So that goes on without the turn after patience, or after half of its own time.
func (g *callbackGate) acquire(ctx context.Context) (release func()) {
	release = func() { <-g.held }
	if trySignal(g.held) {
		return release
	}
	timeout := callbackTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	if !g.overdue.Load() {
		select {
		case g.held <- struct{}{}:
			return release
		case <-time.After(timeout):
			g.overdue.Store(true)
		case <-ctx.Done():
		}
	}
	return func() {}
}

// isRunning reports whether callbacks may be made.
func (d *dispatcher) isRunning() bool { return d.lifecycle.checkRunning() == nil }

// waitUntilRunning waits until callbacks may be made, and reports false if they may not any more.
func (d *dispatcher) waitUntilRunning() bool {
	if err := d.lifecycle.checkRunning(); err != errNotRunning {
		return err == nil
	}
	select {
	case <-d.lifecycle.started:
	case <-d.lifecycle.ctx.Done():
	}
	return !d.lifecycle.isShutdown()
}

// attachDelegates tells the delegates of their node, each value once.
func (d *dispatcher) attachDelegates(m *Memberlist) error {
	c := d.config
	attached := make(map[any]bool)
	for _, delegate := range []any{c.Delegate, c.Events, c.Conflict, c.Merge, c.Ping, c.Alive, c.NodeSelection} {
		a, ok := delegate.(interface{ AttachMemberlist(*Memberlist) error })
		if !ok || reflect.ValueOf(delegate).Comparable() && attached[delegate] {
			continue
		}
		if reflect.ValueOf(delegate).Comparable() {
			attached[delegate] = true
		}
		if err := a.AttachMemberlist(m); err != nil {
			return err
		}
	}
	return nil
}

// delegate returns the Delegate, or nil.
func (d *dispatcher) delegate() Delegate {
	delegate := d.config.effectiveDelegate()
	d.onDelegate(delegate)
	return delegate
}

// callNodeMeta returns the metadata of this node.
func (d *dispatcher) callNodeMeta() ([]byte, error) {
	delegate := d.delegate()
	if delegate == nil {
		return nil, nil
	}
	meta := delegate.NodeMeta(MetaMaxSize)
	if len(meta) > MetaMaxSize {
		return nil, newKindError(ErrTooLarge, "Node meta data provided is longer than the limit: %d bytes, at most %d", len(meta), MetaMaxSize)
	}
	return meta, nil
}

// callNotifyAlive returns why the AliveDelegate refuses a node, if it does.
func (d *dispatcher) callNotifyAlive(ctx context.Context, n *Node) error {
	if n.Name != d.config.Name && !d.waitUntilRunning() {
		return ErrShutdown
	}
	select {
	case d.aliveSlot <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	releaseGate := d.memberGate.acquire(ctx)
	release := sync.OnceFunc(func() { releaseGate(); <-d.aliveSlot })
	defer release()
	if err := d.lifecycle.abortReason(ctx); err != nil { // perhaps long ago: the turn may have been free
		return err
	}
	defer time.AfterFunc(callbackTimeout, func() {
		release()
		d.warnSlowCallback("Config.Alive: NotifyAlive")
	}).Stop()
	return d.config.effectiveAlive().NotifyAlive(n)
}

// callNotifyMsg passes on a user message.
func (d *dispatcher) callNotifyMsg(msg []byte) {
	if delegate := d.delegate(); delegate != nil && d.waitUntilRunning() {
		delegate.NotifyMsg(msg)
	}
}

// callGetBroadcasts returns messages that are to spread, together with their overhead not longer than limit.
func (d *dispatcher) callGetBroadcasts(limit int) [][]byte {
	delegate := d.delegate()
	if delegate == nil || limit <= userOverhead || !d.isRunning() {
		return nil
	}
	defer d.broadcastsLatency.recordSince(time.Now())
	return delegate.GetBroadcasts(userOverhead, limit)
}

// callLocalState returns the state for an exchange.
func (d *dispatcher) callLocalState(join bool) ([]byte, error) {
	if err := d.lifecycle.checkRunning(); err != nil {
		return nil, err
	}
	return d.delegate().LocalState(join), nil
}

// callMergeRemoteState passes on the state that came in an exchange.
func (d *dispatcher) callMergeRemoteState(state []byte, join bool) {
	if delegate := d.delegate(); delegate != nil && d.isRunning() {
		delegate.MergeRemoteState(state, join)
	}
}

// callSeedSource returns what the SeedSource returns.
func (d *dispatcher) callSeedSource(ctx context.Context) ([]string, error) {
	if d.config.SeedSource == nil {
		return nil, nil
	}
	return d.config.SeedSource(ctx)
}

// callAckPayload calls AckPayload, and keeps a copy for the pings that arrive during the next call.
func (d *dispatcher) callAckPayload() []byte {
	delegate := d.config.effectivePing()
	if delegate == nil || !d.isRunning() {
		return nil
	}
	defer d.payloadLatency.recordSince(time.Now())
	payload := slices.Clone(delegate.AckPayload())
	d.lastPayload.Store(payload)
	return payload
}

// callNotifyPingComplete tells of an answer to a ping.
func (d *dispatcher) callNotifyPingComplete(n *Node, rtt time.Duration, payload []byte) {
	if d.isRunning() {
		d.config.effectivePing().NotifyPingComplete(n, rtt, payload)
	}
}

// isFallbackPingDisabled reports whether a node must not be pinged on a stream.
func (d *dispatcher) isFallbackPingDisabled(node string) bool {
	disabled := d.config.DisableTcpPingsForNode
	if disabled == nil {
		return false
	}
	defer d.fallbackPingGate.acquire(d.lifecycle.ctx)()
	defer d.fallbackPingGate.overdue.Store(false)
	return disabled(node)
}

// hasDelegateFor reports whether there is a delegate for an event.
func (d *dispatcher) hasDelegateFor(e *event) bool {
	if e.kind == eventConflict {
		return d.config.effectiveConflict() != nil
	}
	events := d.config.effectiveEvents()
	_, reasons := events.(EventReasonDelegate)
	return reasons || events != nil && e.kind != eventNone
}

// deliverEvent passes on an event.
func (d *dispatcher) deliverEvent(e *event) {
	if d.config.effectiveAlive() != nil {
		defer d.memberGate.acquire(d.lifecycle.ctx)()
	}
	if !d.waitUntilRunning() || !d.hasDelegateFor(e) { // any more
		return
	}
	if e.kind == eventConflict {
		d.config.effectiveConflict().NotifyConflict(e.Node, e.other)
		return
	}
	events := d.config.effectiveEvents()
	if reasons, ok := events.(EventReasonDelegate); ok {
		reasons.NotifyChange(e.Change)
		if !d.isRunning() { // perhaps long ago
			return
		}
	}
	switch e.kind {
	case eventJoin:
		events.NotifyJoin(e.Node)
	case eventLeave:
		events.NotifyLeave(e.Node)
	case eventUpdate:
		events.NotifyUpdate(e.Node)
	}
}

// callbackName names the delegate that receives a kind of event, for the log.
func (d *dispatcher) callbackName(kind eventKind) string {
	if kind == eventConflict {
		return "Config.Conflict: NotifyConflict"
	}
	if _, channel := d.config.effectiveEvents().(*ChannelEventDelegate); channel {
		return "Config.Events, whose channel is full or not read,"
	}
	return "Config.Events"
}

// notifier delivers events to the delegates, one at a time, in the order in which they happened. Events are
// queued under the core's lock and delivered without any, by a goroutine that exists while there are events. No event
// is dropped, but when many wait those of each node are merged.
type notifier struct {
	tasks      *taskGroup
	dispatcher *dispatcher

	queuedSeq    atomic.Uint64 // events queued since the start; written under mu
	deliveredSeq atomic.Uint64 // the events up to this number were delivered or merged; likewise
	overdue      atomic.Bool   // an event has taken longer than patience, and nobody waits until all are delivered; likewise

	mu struct {
		sync.Mutex
		queue          []event
		current        eventKind     // of the event that is being delivered
		startedAt      time.Time     // when it began, or the first of those before it in which a caller's time ran out
		waiterTimedOut bool          // a caller's time has run out in it
		mergeThreshold int           // events that may wait before they are merged, if that is more than maxUnmergedEvents
		progress       chan struct{} // closed when delivered changes; nil if nobody waits
		busy           bool
		subscribers    []*subscriber
	}
}

// push queues events and returns the number of the last one queued so far.
func (n *notifier) push(events []event) uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mergeIfLong()
	if queue := n.mu.queue; len(queue)+len(events) > cap(queue) { // append grows a long queue by only a quarter
		n.mu.queue = slices.Grow(queue, len(queue)+len(events))
	}
	for i := range events {
		if e := events[i]; n.dispatcher.hasDelegateFor(&e) && !n.tasks.isClosed() {
			e.seq = n.queuedSeq.Add(1)
			n.mu.queue = append(n.mu.queue, e)
		}
	}
	if len(n.mu.queue) > 0 && !n.mu.busy {
		n.mu.busy, n.mu.startedAt = n.tasks.start(n.work), time.Now()
	}
	for _, sub := range n.mu.subscribers {
		sub.add(events)
	}
	return n.lastSeq()
}

// mergeIfLong merges the waiting events if there are twice as many as after the last merge. So it looks at each event only a
// few times. The lock is held.
//
// New events are added after the merge: those of one exchange are about different nodes, and most wait only for a
// moment.
func (n *notifier) mergeIfLong() {
	if len(n.mu.queue) > max(maxUnmergedEvents, n.mu.mergeThreshold) {
		n.mu.queue = mergeEvents(n.mu.queue)
		n.mu.mergeThreshold = 2 * len(n.mu.queue)
	}
}

func (n *notifier) work() {
	for e, ok := n.next(); ok; e, ok = n.next() {
		n.dispatcher.deliverEvent(&e)
	}
}

// next takes the next event out of the queue. All events before it have been delivered. ok is false if no event waits;
// then the goroutine ends.
func (n *notifier) next() (e event, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.mu.waiterTimedOut {
		n.mu.startedAt = time.Now()
	}
	n.mu.waiterTimedOut = false
	if len(n.mu.queue) == 0 {
		n.markDelivered(n.lastSeq())
		n.mu.busy, n.mu.queue, n.mu.mergeThreshold = false, nil, 0
		n.overdue.Store(false)
		n.dispatcher.memberGate.overdue.Store(false)
		return event{}, false
	}
	e = n.mu.queue[0]
	n.markDelivered(e.seq - 1)
	n.mu.queue[0] = event{}
	n.mu.queue, n.mu.current = n.mu.queue[1:], e.kind
	return e, true
}

// markDelivered records that the events up to a number have been delivered. The lock is held.
func (n *notifier) markDelivered(seq uint64) {
	n.deliveredSeq.Store(max(n.deliveredSeq.Load(), seq))
	if n.mu.progress != nil {
		close(n.mu.progress)
		n.mu.progress = nil
	}
}

// wait returns when the events up to a number have been delivered, or when ctx or the node ends. It also returns if one event takes
// longer than patience, since that may be waiting for the node itself. Such an event is shorter if its call has a short limit. So
// those in which the time of a caller runs out, one after the other, count as one.
func (n *notifier) wait(ctx context.Context, upTo uint64) error {
	for !n.isDelivered(upTo) {
		progress, remaining := n.nextProgress()
		if n.isDelivered(upTo) || n.overdue.Load() || n.tasks.isClosed() {
			break
		}
		if remaining <= 0 {
			n.releaseWaiters(progress)
			continue
		}
		select {
		case <-progress:
		case <-time.After(remaining):
		case <-n.tasks.ctx.Done():
			return nil
		case <-ctx.Done():
			n.mu.Lock()
			n.mu.waiterTimedOut = n.mu.busy
			n.mu.Unlock()
			return ctx.Err()
		}
	}
	return nil
}

// releaseWaiters releases all waiting callers, unless there has been progress. Until all events have been delivered, nobody waits
// any more: a program that waits for the node in each of a thousand events takes a second, and not a thousand.
func (n *notifier) releaseWaiters(progress <-chan struct{}) {
	n.mu.Lock()
	if n.mu.progress != progress {
		n.mu.Unlock()
		return
	}
	n.overdue.Store(true)
	n.markDelivered(0)
	current := n.mu.current
	n.mu.Unlock()
	n.dispatcher.warnSlowCallback(n.dispatcher.callbackName(current))
}

// nextProgress returns a channel that is closed after the next delivery, and how long that may still take.
func (n *notifier) nextProgress() (<-chan struct{}, time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.progress == nil {
		n.mu.progress = make(chan struct{})
	}
	return n.mu.progress, callbackTimeout - time.Since(n.mu.startedAt)
}

// numQueued returns the number of events that have not been delivered yet.
func (n *notifier) numQueued() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.mu.queue)
}

// lastSeq returns the number of the last event queued so far.
func (n *notifier) lastSeq() uint64 { return n.queuedSeq.Load() }

// isDelivered reports whether the events up to a number have been delivered.
func (n *notifier) isDelivered(upTo uint64) bool { return n.deliveredSeq.Load() >= upTo }

// If a program handles its events slowly, the number of waiting events must not grow without limit. When many wait, the
// notifier merges those of each node into the fewest that leave the program with the right state: none for a node that
// came and went in the meantime, one update for several, one leave and one join for any number of restarts. So there
// are at most two events and one conflict for each node that is a member, or is one according to the events delivered
// so far.

// maxUnmergedEvents is how many events may wait before they are merged.
const maxUnmergedEvents = 8192

// eventKey is what merged events are about: a node, or a conflict about its name.
type eventKey struct {
	name     string
	conflict bool
}

// mergeEvents merges waiting events, which are in the order of their numbers. A merged event has the number of the
// first one in it, so that a caller that waits for any of them does not continue too early.
func mergeEvents(queue []event) []event {
	pending := make(map[eventKey][]event)
	for i := range queue {
		e := &queue[i]
		key := eventKey{e.Node.Name, e.kind == eventConflict}
		pending[key] = coalesceEvent(pending[key], e)
	}
	merged := make([]event, 0, 2*len(pending))
	for _, events := range pending {
		merged = append(merged, events...)
	}
	slices.SortFunc(merged, func(a, b event) int { return cmp.Compare(a.seq, b.seq) })
	return merged
}

// coalesceEvent merges the next event into those about the same subject that the program has not received yet: the newest
// conflict, or at most a leave and what followed it. For each node joins and leaves alternate.
func coalesceEvent(pending []event, e *event) []event {
	last := len(pending) - 1
	switch {
	case last < 0 || pending[last].kind == eventLeave:
		return append(pending, *e)
	case e.kind == eventLeave && pending[0].kind == eventJoin:
		return nil // the program has never heard of it
	case e.kind == eventLeave:
		return append(pending[:0], pending[0].mergedWith(e, eventLeave))
	}
	// An event of another kind than eventNone outweighs later updates and changes of state.
	pending[last] = pending[last].mergedWith(e, cmp.Or(pending[last].kind, e.kind))
	if merged := &pending[last]; merged.kind == eventNone && merged.From == merged.To {
		return pending[:last] // nothing has changed
	}
	return pending
}

// mergedWith returns one event that replaces e and a later one about the same node.
func (e *event) mergedWith(later *event, kind eventKind) event {
	merged := *later
	merged.kind, merged.seq, merged.From, merged.New = kind, e.seq, e.From, e.New
	return merged
}

// subscriber is a loop over the changes of members. It holds nobody up, and gets what is left of the changes that it has
// missed. The lock of the notifier guards it.
type subscriber struct {
	notifier  *notifier
	pending   []event
	numMerged int           // how many of these were left when they were merged last
	lastSeq   uint64        // number of the last event
	wake      chan struct{} // has an entry when something was added
}

// subscribe begins with the members that there are. The engine's lock is held.
func (n *notifier) subscribe(members []event) *subscriber {
	n.mu.Lock()
	defer n.mu.Unlock()
	sub := &subscriber{notifier: n, wake: make(chan struct{}, 1)}
	sub.add(members)
	n.mu.subscribers = append(n.mu.subscribers, sub)
	return sub
}

func (s *subscriber) add(events []event) {
	if len(s.pending) > max(maxUnmergedEvents, 2*s.numMerged) { // nobody takes them
		s.merge()
	}
	for _, e := range events {
		if e.kind == eventNone || e.kind == eventConflict {
			continue
		}
		s.lastSeq++
		e.seq = s.lastSeq
		s.pending = append(s.pending, e)
		trySignal(s.wake)
	}
}

func (s *subscriber) merge() {
	if len(s.pending) > s.numMerged {
		s.pending = mergeEvents(s.pending)
	}
	s.numMerged = len(s.pending)
}

// next returns the next change, if there is one.
func (s *subscriber) next() (c Change, ok bool) {
	s.notifier.mu.Lock()
	defer s.notifier.mu.Unlock()
	s.merge()
	if len(s.pending) == 0 {
		return c, false
	}
	c, s.pending[0] = s.pending[0].Change, event{}
	s.pending = s.pending[1:]
	s.numMerged--
	return c, true
}

func (s *subscriber) unsubscribe() {
	n := s.notifier
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.subscribers = slices.DeleteFunc(n.mu.subscribers, func(other *subscriber) bool { return other == s })
}

// userDelivery calls NotifyMsg with the user messages of packets, on a lane. What does not
// fit is dropped when it arrives. User messages on streams do not pass through it, see conversation.serveUserMessage.
type userDelivery struct {
	nodeDeps
	events *notifier
	queue  *lane[userBatch]
	lists  sync.Pool // *[][]byte, empty; the messages themselves belong to the application
}

// userBatch is the user messages of one packet. They are delivered after the events of that packet and of earlier
// packets, as in v0.7.0. So the program already knows the members that a message may refer to.
type userBatch struct {
	msgs     *[][]byte // in the order of delivery; from userDelivery.lists
	size     int       // bytes that the batch holds
	eventSeq uint64    // number of the last of these events
}

func newUserDelivery(s nodeDeps, events *notifier) *userDelivery {
	d := &userDelivery{nodeDeps: s, events: events}
	d.queue = newLane(s.tasks, s.config, func(b userBatch) int { return b.size }, d.deliver)
	d.lists.New = func() any { return new([][]byte) }
	d.queue.adaptiveLIFO = true // or an application that cannot keep up would hear only stale messages
	return d
}

// sliceHeaderSize is the memory of an element of a list of messages, in bytes.
const sliceHeaderSize = 24

// totalLen returns the sum of the lengths of messages.
func totalLen(msgs [][]byte) (size int) {
	for _, msg := range msgs {
		size += len(msg)
	}
	return size
}

// cloneMessages replaces messages by copies that share one allocation.
func cloneMessages(msgs [][]byte) {
	buf := make([]byte, totalLen(msgs))
	for i, msg := range msgs {
		n := copy(buf, msg)
		msgs[i], buf = buf[:n:n], buf[n:]
	}
}

// put queues the messages of a packet for delivery after an event, or reports that they were dropped.
// owned is the size of the buffer that holds the messages if the node may keep that buffer, and
// otherwise 0. The messages are copied unless they may be kept and waste little of their buffer.
func (d *userDelivery) put(msgs [][]byte, ownedSize int, eventSeq uint64, from destination) {
	size, listSize := totalLen(msgs), sliceHeaderSize*len(msgs)
	keep := 0 < ownedSize && ownedSize <= 2*size+listSize
	if keep {
		size = ownedSize
	}
	if size += listSize; d.queue.hasCapacity(size) {
		list := d.lists.Get().(*[][]byte)
		*list = append(*list, msgs...)
		if !keep {
			cloneMessages(*list)
		}
		// Broadcasts are drawn newest first, so the reverse order is that in which the sender queued them.
		if !d.queue.behind.Load() {
			slices.Reverse(*list)
		}
		if d.queue.put(userBatch{list, size, eventSeq}) {
			return
		}
	}
	d.reportQueueFull(userMsg, len(msgs), from)
}

// deliver calls NotifyMsg for the user messages of one packet.
func (d *userDelivery) deliver(b userBatch) {
	defer func() {
		*b.msgs = resetSlice(*b.msgs)
		d.lists.Put(b.msgs)
	}()
	_ = d.events.wait(d.lifecycle.ctx, b.eventSeq) // fails only after Shutdown
	delegate := d.dispatcher.delegate()
	if delegate == nil || !d.dispatcher.waitUntilRunning() {
		return
	}
	for rest := *b.msgs; len(rest) > 0 && !d.lifecycle.isShutdown(); {
		delegate.NotifyMsg(slices.Clip(rest[0]))
		if rest = rest[1:]; len(rest) == 0 || !d.queue.behind.Load() {
			continue
		}
		if !d.queue.hasCapacity(b.size) { // drop these older messages instead of the next packet
			d.reportQueueFull(userMsg, len(rest), destination{})
			return
		}
		d.queue.serveNewest()
	}
}
