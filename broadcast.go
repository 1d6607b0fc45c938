package memberlist

import (
	"bytes"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// Broadcaster is a [Delegate] for programs that share data with the whole cluster: it broadcasts messages, passes on
// those that it receives, and exchanges state. Set the fields, pass it to [Create] as Config.Delegate, and call
// [Broadcaster.Broadcast]:
//
//	b := &memberlist.Broadcaster{Receive: receive, State: state, Merge: merge}
//	config.Delegate = b
//	list, err := memberlist.Create(config)
//	…
//	err = b.Broadcast("key", message)
//
// A message reaches each node by gossip, with high probability and within a few rounds: every node to which it is new
// passes it on. A node can miss a message, because packets were lost or the node was away. It then gets the content
// with the state, in a full exchange. So the state should include what messages bring. Package lwwmap is a map that is
// kept the same on all nodes in this way.
//
// The library adds nothing to the program's messages, so nodes with another Delegate can take part.
//
// All fields are optional and must not be changed after the call of Create. It serves one node: a second Create with it
// fails while the first node is running. All methods are safe for concurrent use. Only the library should call those of
// [Delegate]. A Broadcaster must not be copied after first use.
type Broadcaster struct {
	// Receive is called for each user message that arrives; see Delegate.NotifyMsg. news reports whether the message
	// told this node something new. If so, the node passes it on, as if the program had called Broadcast with that key.
	// It does not pass on a message that is longer than BroadcastLimit. Receive must report the same message as news
	// only once, or the nodes pass it on forever. A message of this node comes back to it from others, and is not news
	// either.
	//
	// msg belongs to the program, which may keep it but must not change it. Calls do not overlap. Nil: messages are
	// dropped.
	Receive func(msg []byte) (key string, news bool)

	// State returns the program's state for a push/pull; see Delegate.LocalState, which gives the limits. Calls can be
	// concurrent. Nil: no state.
	State func() []byte

	// Merge is called with what State returned on another node; see Delegate.MergeRemoteState. Calls can be concurrent.
	// state is valid only during the call. Merge may call Broadcast to pass on what was new. Nil: state is dropped.
	Merge func(state []byte)

	// Meta returns the metadata of this node, at most MetaMaxSize bytes; see Delegate.NodeMeta. Call
	// Memberlist.UpdateNode when it changes. Nil: no metadata.
	Meta func() []byte

	to atomic.Pointer[attachment] // nil before Create
}

var _ AttachableDelegate = (*Broadcaster)(nil)

// attachment is the node of a Broadcaster, with its queue.
type attachment struct {
	node      *Memberlist
	queue     *TransmitLimitedQueue
	receiving chan struct{} // has an entry while Receive runs

	mu struct {
		sync.Mutex
		newer  map[string]bool // keys that the program has broadcast since Receive was called; nil if it does not run
		agedAt time.Time       // when the queue was last empty, or was trimmed by expireIfAlone
	}
}

// minLoneQueueAge is how long a node without other members keeps messages at least.
const minLoneQueueAge = 100 * time.Millisecond

var (
	errDelegateInUse = errors.New("Config.Delegate serves another node already")
	errNotAttached   = errors.New("memberlist: the Broadcaster has no node yet: set it as Config.Delegate first")
)

// Broadcast queues a message for all nodes. It replaces a queued message with the same key, so that only the newest one
// spreads. A message with an empty key replaces none. The message is sent with the next packets. Broadcast does not
// wait for that, takes no lock that is held during a callback, and calls no callback. msg must not be changed
// afterwards.
//
// If the order of two messages with the same key matters, call Broadcast in that order, for instance while holding the
// lock that guards the data. A message that Receive is handling at the same time does not replace the one that the
// program broadcasts.
//
// Broadcast fails with [ErrQueueFull] if 8192 messages wait already and msg replaces none of them, with [ErrTooLarge]
// if it is longer than [Memberlist.BroadcastLimit], with [ErrShutdown] after Shutdown, and if the Broadcaster has not
// been passed to Create yet. A node without other members keeps recent messages for the first
// member that joins, and drops the older half of a full queue, at most ten times a second.
func (b *Broadcaster) Broadcast(key string, msg []byte) error {
	a := b.to.Load()
	switch {
	case a == nil:
		return errNotAttached
	case a.node.life.isDown():
		return ErrShutdown
	}
	if limit := a.node.BroadcastLimit(); len(msg) > limit {
		return newKindError(ErrTooLarge, "message of %d bytes does not fit into a gossip packet, which has room for %d", len(msg), limit)
	}
	if !a.queueOwn(key, msg) {
		a.node.meter.drop(droppedBroadcast, 1)
		return ErrQueueFull
	}
	return nil
}

// queueOwn queues a message of the program, and reports whether there was room.
func (a *attachment) queueOwn(key string, msg []byte) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.queue.NumQueued() >= maxUserBroadcasts && !a.queue.has(key) && !a.expireIfAlone() {
		return false
	}
	if a.mu.newer != nil {
		a.mu.newer[key] = true
	}
	a.queueMessage(key, msg)
	return true
}

// expireIfAlone drops the older half of a full queue if there is no other member, and reports
// whether it did. Gossip does not drain the queue of a lone node, which keeps recent messages for
// the first member that joins. As in a cluster, a sudden burst can still fill the
// queue. The lock is held.
func (a *attachment) expireIfAlone() bool {
	if a.node.NumMembers() > 1 || time.Since(a.mu.agedAt) < minLoneQueueAge {
		return false
	}
	a.mu.agedAt = time.Now()
	a.queue.keepNewest(maxUserBroadcasts / 2)
	return true
}

// queueMessage queues a message. The lock is held.
func (a *attachment) queueMessage(key string, msg []byte) {
	if a.queue.NumQueued() == 0 {
		a.mu.agedAt = time.Now()
	}
	if key == "" {
		a.queue.queueUnique(msg)
	} else {
		a.queue.queueNamed(key, msg, whenDone(nil))
	}
}

// AttachMemberlist implements [AttachableDelegate].
func (b *Broadcaster) AttachMemberlist(m *Memberlist) error {
	before := b.to.Load()
	if before != nil && !before.node.life.isDown() {
		return errDelegateInUse
	}
	queue := &TransmitLimitedQueue{NumNodes: m.NumMembers, RetransmitMult: m.config.RetransmitMult}
	queue.quiet.Store(true)
	if !b.to.CompareAndSwap(before, &attachment{node: m, queue: queue, receiving: make(chan struct{}, 1)}) {
		return errDelegateInUse
	}
	return nil
}

// attachLate tells a Broadcaster of its node if the program has set it after Create.
func (m *Memberlist) attachLate(d Delegate) {
	if b, ok := d.(*Broadcaster); ok && b.to.Load() == nil {
		_ = b.AttachMemberlist(m) // fails if another goroutine was faster
	}
}

// NodeMeta implements [Delegate].
func (b *Broadcaster) NodeMeta(int) []byte {
	if b.Meta == nil {
		return nil
	}
	return b.Meta()
}

// NotifyMsg implements [Delegate].
func (b *Broadcaster) NotifyMsg(msg []byte) {
	a := b.to.Load()
	if b.Receive == nil || a == nil {
		return
	}
	select {
	case a.receiving <- struct{}{}:
		defer func() { <-a.receiving }()
	case <-a.node.life.ctx.Done():
		return
	}
	msg = bytes.Clone(msg)
	a.watchKeys(make(map[string]bool))
	defer a.watchKeys(nil)
	if key, news := b.Receive(msg); news {
		a.passOn(key, msg)
	}
}

// watchKeys begins or ends to note the keys that the program broadcasts.
func (a *attachment) watchKeys(newer map[string]bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.newer = newer
}

// rebroadcast queues a message that was received, unless the program has broadcast under its key since: that is newer. If the
// queue is full, the message that was sent most often makes room.
func (a *attachment) passOn(key string, msg []byte) {
	if limit := a.node.BroadcastLimit(); len(msg) > limit {
		a.node.log.write(userMessageTooLong, len(msg), limit)
		return
	}
	a.mu.Lock()
	if key == "" || !a.mu.newer[key] {
		a.queueMessage(key, msg)
	}
	a.mu.Unlock()
	if surplus := a.queue.NumQueued() - maxUserBroadcasts; surplus > 0 {
		a.queue.Prune(maxUserBroadcasts)
		a.node.meter.drop(droppedBroadcast, surplus)
	}
}

// GetBroadcasts implements [Delegate].
func (b *Broadcaster) GetBroadcasts(overhead, limit int) [][]byte {
	a := b.to.Load()
	if a == nil {
		return nil
	}
	return a.queue.GetBroadcasts(overhead, limit)
}

// LocalState implements [Delegate].
func (b *Broadcaster) LocalState(bool) []byte {
	if b.State == nil {
		return nil
	}
	return b.State()
}

// MergeRemoteState implements [Delegate].
func (b *Broadcaster) MergeRemoteState(state []byte, _ bool) {
	if b.Merge != nil {
		b.Merge(state)
	}
}
