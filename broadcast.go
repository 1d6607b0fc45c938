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

	attached atomic.Pointer[broadcasterState] // nil before Create
}

var _ AttachableDelegate = (*Broadcaster)(nil)

// broadcasterState is the node of a Broadcaster, with its queue.
type broadcasterState struct {
	node       *Memberlist
	queue      *TransmitLimitedQueue
	receiveSem chan struct{} // has an entry while Receive runs

	mu struct {
		sync.Mutex
		newer  map[string]bool // keys that the program has broadcast since Receive was called; nil if it does not run
		agedAt time.Time       // when the queue was last empty, or was trimmed by expireIfAlone
	}
}

// minExpiryInterval is how long a node without other members keeps messages at least.
const minExpiryInterval = 100 * time.Millisecond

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
	s := b.attached.Load()
	switch {
	case s == nil:
		return errNotAttached
	case s.node.lifecycle.isShutdown():
		return ErrShutdown
	}
	if limit := s.node.BroadcastLimit(); len(msg) > limit {
		return newKindError(ErrTooLarge, "message of %d bytes does not fit into a gossip packet, which has room for %d", len(msg), limit)
	}
	if !s.queueLocal(key, msg) {
		s.node.meter.drop(dropKindBroadcast, 1)
		return ErrQueueFull
	}
	return nil
}

// queueLocal queues a message of the program, and reports whether there was room.
func (s *broadcasterState) queueLocal(key string, msg []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.queue.NumQueued() >= maxUserBroadcasts && !s.queue.has(key) && !s.expireIfAlone() {
		return false
	}
	if s.mu.newer != nil {
		s.mu.newer[key] = true
	}
	s.queueMessage(key, msg)
	return true
}

// expireIfAlone drops the older half of a full queue if there is no other member, and reports
// whether it did. Gossip does not drain the queue of a lone node, which keeps recent messages for
// the first member that joins. As in a cluster, a sudden burst can still fill the
// queue. The lock is held.
func (s *broadcasterState) expireIfAlone() bool {
	if s.node.NumMembers() > 1 || time.Since(s.mu.agedAt) < minExpiryInterval {
		return false
	}
	s.mu.agedAt = time.Now()
	s.queue.keepNewest(maxUserBroadcasts / 2)
	return true
}

// queueMessage queues a message. The lock is held.
func (s *broadcasterState) queueMessage(key string, msg []byte) {
	if s.queue.NumQueued() == 0 {
		s.mu.agedAt = time.Now()
	}
	if key == "" {
		s.queue.queueUnique(msg)
	} else {
		s.queue.queueNamed(key, msg, finishedFunc(nil))
	}
}

// AttachMemberlist implements [AttachableDelegate].
func (b *Broadcaster) AttachMemberlist(m *Memberlist) error {
	prev := b.attached.Load()
	if prev != nil && !prev.node.lifecycle.isShutdown() {
		return errDelegateInUse
	}
	queue := &TransmitLimitedQueue{NumNodes: m.NumMembers, RetransmitMult: m.config.RetransmitMult}
	queue.skipMultWarning.Store(true)
	if !b.attached.CompareAndSwap(prev, &broadcasterState{node: m, queue: queue, receiveSem: make(chan struct{}, 1)}) {
		return errDelegateInUse
	}
	return nil
}

// attachLate tells a Broadcaster of its node if the program has set it after Create.
func (m *Memberlist) attachLate(d Delegate) {
	if b, ok := d.(*Broadcaster); ok && b.attached.Load() == nil {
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
	s := b.attached.Load()
	if b.Receive == nil || s == nil {
		return
	}
	select {
	case s.receiveSem <- struct{}{}:
		defer func() { <-s.receiveSem }()
	case <-s.node.lifecycle.ctx.Done():
		return
	}
	msg = bytes.Clone(msg)
	s.trackNewerKeys(make(map[string]bool))
	defer s.trackNewerKeys(nil)
	if key, isNew := b.Receive(msg); isNew {
		s.rebroadcast(key, msg)
	}
}

// trackNewerKeys begins or ends to note the keys that the program broadcasts.
func (s *broadcasterState) trackNewerKeys(newer map[string]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.newer = newer
}

// rebroadcast queues a message that was received, unless the program has broadcast under its key since: that is newer. If the
// queue is full, the message that was sent most often makes room.
func (s *broadcasterState) rebroadcast(key string, msg []byte) {
	if limit := s.node.BroadcastLimit(); len(msg) > limit {
		s.node.log.write(userMessageTooLong, len(msg), limit)
		return
	}
	s.mu.Lock()
	if key == "" || !s.mu.newer[key] {
		s.queueMessage(key, msg)
	}
	s.mu.Unlock()
	if excess := s.queue.NumQueued() - maxUserBroadcasts; excess > 0 {
		s.queue.Prune(maxUserBroadcasts)
		s.node.meter.drop(dropKindBroadcast, excess)
	}
}

// GetBroadcasts implements [Delegate].
func (b *Broadcaster) GetBroadcasts(overhead, limit int) [][]byte {
	s := b.attached.Load()
	if s == nil {
		return nil
	}
	return s.queue.GetBroadcasts(overhead, limit)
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
