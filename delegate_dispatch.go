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

// program is the application that embeds the library. Its delegates are called from the introduction of the node until
// Shutdown, on the lanes of lane.go or on the goroutine of a stream or public method. What Create asks comes before:
// AttachMemberlist, NodeMeta and NotifyAlive about this node.
//
// A callback may call any method, and so may be waiting for the node. Nothing therefore waits for
// another callback indefinitely. docs/delegates.md has the table of concurrency rules and timeouts.
//
// Some programs set their delegates after Create, since these need the Memberlist (Config.givenDelegate).
type program struct {
	config *Config
	life   *lifetime
	log    *logger
	found  func(Delegate) // is told of the Delegate, which may have been set after Create

	alive       chan struct{} // has an entry during a call of NotifyAlive
	members     turn          // of NotifyAlive and the events
	streamPings turn          // of DisableTcpPingsForNode
	lastPayload atomic.Value  // []byte; nil until AckPayload has returned once

	broadcastsTook, payloadTook callTime
}

// callTime measures a callback that runs on one lane. It keeps the shorter of the last two calls: a single slow one may be
// a pause of the process.
type callTime struct {
	last  time.Duration
	least atomic.Int64
}

func (t *callTime) since(began time.Time) {
	took := time.Since(began)
	t.least.Store(int64(min(took, t.last)))
	t.last = took
}

// ackTime returns how long a node of hashicorp/memberlist that runs this application takes for an ack. It reads no
// packets meanwhile, so the core must not overload it with pings.
func (p *program) ackTime() time.Duration {
	return time.Duration(p.payloadTook.least.Load() + p.broadcastsTook.least.Load())
}

func newProgram(cfg *Config, life *lifetime, log *logger) *program {
	p := &program{config: cfg, life: life, log: log, alive: make(chan struct{}, 1)}
	p.members.taken, p.streamPings.taken = make(chan struct{}, 1), make(chan struct{}, 1)
	return p
}

// patience is how long the node waits for a callback whose answer it does not need.
const patience = time.Second

// warnOfWait says for which callback the node does not wait any longer.
func (p *program) warnOfWait(callback string) {
	p.log.write(callbackLate, callback, patience)
}

// turn keeps callbacks apart that hashicorp/memberlist never calls at the same time, so that they need no lock.
type turn struct {
	taken   chan struct{} // has an entry during a call
	overdue atomic.Bool   // somebody has waited in vain; as long as that is set, nobody waits
}

// take waits for the turn, and returns the function that ends it. The callback that has the turn may be waiting for the
// caller. So that goes on without the turn after patience, or after half of its own time.
func (t *turn) take(ctx context.Context) (end func()) {
	end = func() { <-t.taken }
	if trySignal(t.taken) {
		return end
	}
	limit := patience
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	if !t.overdue.Load() {
		select {
		case t.taken <- struct{}{}:
			return end
		case <-time.After(limit):
			t.overdue.Store(true)
		case <-ctx.Done():
		}
	}
	return func() {}
}

// isOpen reports whether callbacks may be made.
func (p *program) isOpen() bool { return p.life.usable() == nil }

// opens waits until callbacks may be made, and reports false if they may not any more.
func (p *program) opens() bool {
	if err := p.life.usable(); err != errNotRunning {
		return err == nil
	}
	select {
	case <-p.life.known:
	case <-p.life.ctx.Done():
	}
	return !p.life.isDown()
}

// attach tells the delegates of their node, each value once.
func (p *program) attach(m *Memberlist) error {
	c := p.config
	told := make(map[any]bool)
	for _, d := range []any{c.Delegate, c.Events, c.Conflict, c.Merge, c.Ping, c.Alive, c.NodeSelection} {
		a, ok := d.(interface{ AttachMemberlist(*Memberlist) error })
		if !ok || reflect.ValueOf(d).Comparable() && told[d] {
			continue
		}
		if reflect.ValueOf(d).Comparable() {
			told[d] = true
		}
		if err := a.AttachMemberlist(m); err != nil {
			return err
		}
	}
	return nil
}

// delegate returns the Delegate, or nil.
func (p *program) delegate() Delegate {
	d := p.config.givenDelegate()
	p.found(d)
	return d
}

// metadata returns the metadata of this node.
func (p *program) metadata() ([]byte, error) {
	d := p.delegate()
	if d == nil {
		return nil, nil
	}
	meta := d.NodeMeta(MetaMaxSize)
	if len(meta) > MetaMaxSize {
		return nil, newKindError(ErrTooLarge, "Node meta data provided is longer than the limit: %d bytes, at most %d", len(meta), MetaMaxSize)
	}
	return meta, nil
}

// refuses returns why the AliveDelegate refuses a node, if it does.
func (p *program) refuses(ctx context.Context, n *Node) error {
	if n.Name != p.config.Name && !p.opens() {
		return ErrShutdown
	}
	select {
	case p.alive <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	end := p.members.take(ctx)
	next := sync.OnceFunc(func() { end(); <-p.alive })
	defer next()
	if err := p.life.over(ctx); err != nil { // perhaps long ago: the turn may have been free
		return err
	}
	defer time.AfterFunc(patience, func() {
		next()
		p.warnOfWait("Config.Alive: NotifyAlive")
	}).Stop()
	return p.config.givenAlive().NotifyAlive(n)
}

// receive passes on a user message.
func (p *program) receive(msg []byte) {
	if d := p.delegate(); d != nil && p.opens() {
		d.NotifyMsg(msg)
	}
}

// broadcasts returns messages that are to spread, together with their overhead not longer than limit.
func (p *program) broadcasts(limit int) [][]byte {
	d := p.delegate()
	if d == nil || limit <= userOverhead || !p.isOpen() {
		return nil
	}
	defer p.broadcastsTook.since(time.Now())
	return d.GetBroadcasts(userOverhead, limit)
}

// state returns the state for an exchange.
func (p *program) state(join bool) ([]byte, error) {
	if err := p.life.usable(); err != nil {
		return nil, err
	}
	return p.delegate().LocalState(join), nil
}

// merge passes on the state that came in an exchange.
func (p *program) merge(state []byte, join bool) {
	if d := p.delegate(); d != nil && p.isOpen() {
		d.MergeRemoteState(state, join)
	}
}

// seeds returns what the SeedSource returns.
func (p *program) seeds(ctx context.Context) ([]string, error) {
	if p.config.SeedSource == nil {
		return nil, nil
	}
	return p.config.SeedSource(ctx)
}

// payload calls AckPayload, and keeps a copy for the pings that arrive during the next call.
func (p *program) payload() []byte {
	d := p.config.givenPing()
	if d == nil || !p.isOpen() {
		return nil
	}
	defer p.payloadTook.since(time.Now())
	payload := slices.Clone(d.AckPayload())
	p.lastPayload.Store(payload)
	return payload
}

// answered tells of an answer to a ping.
func (p *program) answered(n *Node, rtt time.Duration, payload []byte) {
	if p.isOpen() {
		p.config.givenPing().NotifyPingComplete(n, rtt, payload)
	}
}

// wantsNoStreamPing reports whether a node must not be pinged on a stream.
func (p *program) wantsNoStreamPing(node string) bool {
	disabled := p.config.DisableTcpPingsForNode
	if disabled == nil {
		return false
	}
	defer p.streamPings.take(p.life.ctx)()
	defer p.streamPings.overdue.Store(false)
	return disabled(node)
}

// wants reports whether there is a delegate for an event.
func (p *program) wants(e *event) bool {
	if e.kind == eventConflict {
		return p.config.givenConflict() != nil
	}
	events := p.config.givenEvents()
	_, reasons := events.(EventReasonDelegate)
	return reasons || events != nil && e.kind != eventNone
}

// tell passes on an event.
func (p *program) tell(e *event) {
	if p.config.givenAlive() != nil {
		defer p.members.take(p.life.ctx)()
	}
	if !p.opens() || !p.wants(e) { // any more
		return
	}
	if e.kind == eventConflict {
		p.config.givenConflict().NotifyConflict(e.Node, e.other)
		return
	}
	events := p.config.givenEvents()
	if reasons, ok := events.(EventReasonDelegate); ok {
		reasons.NotifyChange(e.Change)
		if !p.isOpen() { // perhaps long ago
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

// callbackOf names the delegate that receives a kind of event, for the log.
func (p *program) callbackOf(kind eventKind) string {
	if kind == eventConflict {
		return "Config.Conflict: NotifyConflict"
	}
	if _, channel := p.config.givenEvents().(*ChannelEventDelegate); channel {
		return "Config.Events, whose channel is full or not read,"
	}
	return "Config.Events"
}

// notifier delivers events to the delegates, one at a time, in the order in which they happened. Events are
// queued under the core's lock and delivered without any, by a goroutine that exists while there are events. No event
// is dropped, but when many wait those of each node are merged.
type notifier struct {
	tasks   *taskGroup
	program *program

	queued    atomic.Uint64 // events queued since the start; written under mu
	delivered atomic.Uint64 // the events up to this number were delivered or merged; likewise
	late      atomic.Bool   // an event has taken longer than patience, and nobody waits until all are delivered; likewise

	mu struct {
		sync.Mutex
		queue     []event
		current   eventKind     // of the event that is being delivered
		since     time.Time     // when it began, or the first of those before it in which a caller's time ran out
		outlasted bool          // a caller's time has run out in it
		mergeAt   int           // events that may wait before they are merged, if that is more than manyEvents
		progress  chan struct{} // closed when delivered changes; nil if nobody waits
		busy      bool
		followers []*follower
	}
}

// push queues events and returns the number of the last one queued so far.
func (n *notifier) push(events []event) uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.merge()
	if queue := n.mu.queue; len(queue)+len(events) > cap(queue) { // append grows a long queue by only a quarter
		n.mu.queue = slices.Grow(queue, len(queue)+len(events))
	}
	for i := range events {
		if e := events[i]; n.program.wants(&e) && !n.tasks.isClosed() {
			e.number = n.queued.Add(1)
			n.mu.queue = append(n.mu.queue, e)
		}
	}
	if len(n.mu.queue) > 0 && !n.mu.busy {
		n.mu.busy, n.mu.since = n.tasks.start(n.work), time.Now()
	}
	for _, f := range n.mu.followers {
		f.add(events)
	}
	return n.last()
}

// merge merges the waiting events if there are twice as many as after the last merge. So it looks at each event only a
// few times. The lock is held.
//
// New events are added after the merge: those of one exchange are about different nodes, and most wait only for a
// moment.
func (n *notifier) merge() {
	if len(n.mu.queue) > max(manyEvents, n.mu.mergeAt) {
		n.mu.queue = mergeEvents(n.mu.queue)
		n.mu.mergeAt = 2 * len(n.mu.queue)
	}
}

func (n *notifier) work() {
	for e, ok := n.next(); ok; e, ok = n.next() {
		n.program.tell(&e)
	}
}

// next takes the next event out of the queue. All events before it have been delivered. ok is false if no event waits;
// then the goroutine ends.
func (n *notifier) next() (e event, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.mu.outlasted {
		n.mu.since = time.Now()
	}
	n.mu.outlasted = false
	if len(n.mu.queue) == 0 {
		n.reach(n.last())
		n.mu.busy, n.mu.queue, n.mu.mergeAt = false, nil, 0
		n.late.Store(false)
		n.program.members.overdue.Store(false)
		return event{}, false
	}
	e = n.mu.queue[0]
	n.reach(e.number - 1)
	n.mu.queue[0] = event{}
	n.mu.queue, n.mu.current = n.mu.queue[1:], e.kind
	return e, true
}

// reach records that the events up to a number have been delivered. The lock is held.
func (n *notifier) reach(number uint64) {
	n.delivered.Store(max(n.delivered.Load(), number))
	if n.mu.progress != nil {
		close(n.mu.progress)
		n.mu.progress = nil
	}
}

// wait returns when the events up to a number have been delivered, or when ctx or the node ends. It also returns if one event takes
// longer than patience, since that may be waiting for the node itself. Such an event is shorter if its call has a short limit. So
// those in which the time of a caller runs out, one after the other, count as one.
func (n *notifier) wait(ctx context.Context, upTo uint64) error {
	for !n.reached(upTo) {
		progress, left := n.nextProgress()
		if n.reached(upTo) || n.late.Load() || n.tasks.isClosed() {
			break
		}
		if left <= 0 {
			n.giveUp(progress)
			continue
		}
		select {
		case <-progress:
		case <-time.After(left):
		case <-n.tasks.ctx.Done():
			return nil
		case <-ctx.Done():
			n.mu.Lock()
			n.mu.outlasted = n.mu.busy
			n.mu.Unlock()
			return ctx.Err()
		}
	}
	return nil
}

// giveUp releases all waiting callers, unless there has been progress. Until all events have been delivered, nobody waits
// any more: a program that waits for the node in each of a thousand events takes a second, and not a thousand.
func (n *notifier) giveUp(progress <-chan struct{}) {
	n.mu.Lock()
	if n.mu.progress != progress {
		n.mu.Unlock()
		return
	}
	n.late.Store(true)
	n.reach(0)
	current := n.mu.current
	n.mu.Unlock()
	n.program.warnOfWait(n.program.callbackOf(current))
}

// nextProgress returns a channel that is closed after the next delivery, and how long that may still take.
func (n *notifier) nextProgress() (<-chan struct{}, time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.progress == nil {
		n.mu.progress = make(chan struct{})
	}
	return n.mu.progress, patience - time.Since(n.mu.since)
}

// waiting returns the number of events that have not been delivered yet.
func (n *notifier) waiting() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.mu.queue)
}

// last returns the number of the last event queued so far.
func (n *notifier) last() uint64 { return n.queued.Load() }

// reached reports whether the events up to a number have been delivered.
func (n *notifier) reached(upTo uint64) bool { return n.delivered.Load() >= upTo }

// If a program handles its events slowly, the number of waiting events must not grow without limit. When many wait, the
// notifier merges those of each node into the fewest that leave the program with the right state: none for a node that
// came and went in the meantime, one update for several, one leave and one join for any number of restarts. So there
// are at most two events and one conflict for each node that is a member, or is one according to the events delivered
// so far.

// manyEvents is how many events may wait before they are merged.
const manyEvents = 8192

// subject is what merged events are about: a node, or a conflict about its name.
type subject struct {
	name     string
	conflict bool
}

// mergeEvents merges waiting events, which are in the order of their numbers. A merged event has the number of the
// first one in it, so that a caller that waits for any of them does not continue too early.
func mergeEvents(queue []event) []event {
	pending := make(map[subject][]event)
	for i := range queue {
		e := &queue[i]
		about := subject{e.Node.Name, e.kind == eventConflict}
		pending[about] = addEvent(pending[about], e)
	}
	merged := make([]event, 0, 2*len(pending))
	for _, events := range pending {
		merged = append(merged, events...)
	}
	slices.SortFunc(merged, func(a, b event) int { return cmp.Compare(a.number, b.number) })
	return merged
}

// addEvent merges the next event into those about the same subject that the program has not received yet: the newest
// conflict, or at most a leave and what followed it. For each node joins and leaves alternate.
func addEvent(pending []event, e *event) []event {
	last := len(pending) - 1
	switch {
	case last < 0 || pending[last].kind == eventLeave:
		return append(pending, *e)
	case e.kind == eventLeave && pending[0].kind == eventJoin:
		return nil // the program has never heard of it
	case e.kind == eventLeave:
		return append(pending[:0], pending[0].followedBy(e, eventLeave))
	}
	// An event of another kind than eventNone outweighs later updates and changes of state.
	pending[last] = pending[last].followedBy(e, cmp.Or(pending[last].kind, e.kind))
	if merged := &pending[last]; merged.kind == eventNone && merged.From == merged.To {
		return pending[:last] // nothing has changed
	}
	return pending
}

// followedBy returns one event that replaces e and a later one about the same node.
func (e *event) followedBy(later *event, kind eventKind) event {
	merged := *later
	merged.kind, merged.number, merged.From, merged.New = kind, e.number, e.From, e.New
	return merged
}

// follower is a loop over the changes of members. It holds nobody up, and gets what is left of the changes that it has
// missed. The lock of the notifier guards it.
type follower struct {
	notifier *notifier
	waiting  []event
	merged   int           // how many of these were left when they were merged last
	last     uint64        // number of the last event
	more     chan struct{} // has an entry when something was added
}

// follow begins with the members that there are. The engine's lock is held.
func (n *notifier) follow(members []event) *follower {
	n.mu.Lock()
	defer n.mu.Unlock()
	f := &follower{notifier: n, more: make(chan struct{}, 1)}
	f.add(members)
	n.mu.followers = append(n.mu.followers, f)
	return f
}

func (f *follower) add(events []event) {
	if len(f.waiting) > max(manyEvents, 2*f.merged) { // nobody takes them
		f.merge()
	}
	for _, e := range events {
		if e.kind == eventNone || e.kind == eventConflict {
			continue
		}
		f.last++
		e.number = f.last
		f.waiting = append(f.waiting, e)
		trySignal(f.more)
	}
}

func (f *follower) merge() {
	if len(f.waiting) > f.merged {
		f.waiting = mergeEvents(f.waiting)
	}
	f.merged = len(f.waiting)
}

// next returns the next change, if there is one.
func (f *follower) next() (c Change, ok bool) {
	f.notifier.mu.Lock()
	defer f.notifier.mu.Unlock()
	f.merge()
	if len(f.waiting) == 0 {
		return c, false
	}
	c, f.waiting[0] = f.waiting[0].Change, event{}
	f.waiting = f.waiting[1:]
	f.merged--
	return c, true
}

func (f *follower) end() {
	n := f.notifier
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.followers = slices.DeleteFunc(n.mu.followers, func(other *follower) bool { return other == f })
}

// userDelivery calls NotifyMsg with the user messages of packets, on a lane. What does not
// fit is dropped when it arrives. User messages on streams do not pass through it, see conversation.serveUserMessage.
type userDelivery struct {
	services
	events *notifier
	queue  *lane[userBatch]
	lists  sync.Pool // *[][]byte, empty; the messages themselves belong to the application
}

// userBatch is the user messages of one packet. They are delivered after the events of that packet and of earlier
// packets, as in v0.7.0. So the program already knows the members that a message may refer to.
type userBatch struct {
	msgs  *[][]byte // in the order of delivery; from userDelivery.lists
	size  int       // bytes that the batch holds
	after uint64    // number of the last of these events
}

func newUserDelivery(s services, events *notifier) *userDelivery {
	d := &userDelivery{services: s, events: events}
	d.queue = newLane(s.tasks, s.config, func(b userBatch) int { return b.size }, d.deliver)
	d.lists.New = func() any { return new([][]byte) }
	d.queue.overtakes = true // or an application that cannot keep up would hear only stale messages
	return d
}

// sliceSize is the memory of an element of a list of messages, in bytes.
const sliceSize = 24

// totalLen returns the sum of the lengths of messages.
func totalLen(msgs [][]byte) (size int) {
	for _, msg := range msgs {
		size += len(msg)
	}
	return size
}

// detach replaces messages by copies that share one allocation.
func detach(msgs [][]byte) {
	memory := make([]byte, totalLen(msgs))
	for i, msg := range msgs {
		n := copy(memory, msg)
		msgs[i], memory = memory[:n:n], memory[n:]
	}
}

// put queues the messages of a packet for delivery after an event, or reports that they were dropped.
// owned is the size of the buffer that holds the messages if the node may keep that buffer, and
// otherwise 0. The messages are copied unless they may be kept and waste little of their buffer.
func (d *userDelivery) put(msgs [][]byte, owned int, after uint64, from destination) {
	size, listSize := totalLen(msgs), sliceSize*len(msgs)
	keep := 0 < owned && owned <= 2*size+listSize
	if keep {
		size = owned
	}
	if size += listSize; d.queue.hasRoom(size) {
		list := d.lists.Get().(*[][]byte)
		*list = append(*list, msgs...)
		if !keep {
			detach(*list)
		}
		// Broadcasts are drawn newest first, so the reverse order is that in which the sender queued them.
		if !d.queue.behind.Load() {
			slices.Reverse(*list)
		}
		if d.queue.put(userBatch{list, size, after}) {
			return
		}
	}
	d.reportFull(userMsg, len(msgs), from)
}

// deliver calls NotifyMsg for the user messages of one packet.
func (d *userDelivery) deliver(b userBatch) {
	defer func() {
		*b.msgs = emptied(*b.msgs)
		d.lists.Put(b.msgs)
	}()
	_ = d.events.wait(d.life.ctx, b.after) // fails only after Shutdown
	delegate := d.program.delegate()
	if delegate == nil || !d.program.opens() {
		return
	}
	for rest := *b.msgs; len(rest) > 0 && !d.life.isDown(); {
		delegate.NotifyMsg(slices.Clip(rest[0]))
		if rest = rest[1:]; len(rest) == 0 || !d.queue.behind.Load() {
			continue
		}
		if !d.queue.hasRoom(b.size) { // drop these older messages instead of the next packet
			d.reportFull(userMsg, len(rest), destination{})
			return
		}
		d.queue.serveOvertakers()
	}
}
