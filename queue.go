package memberlist

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
)

// Broadcast is a message that is added to outgoing packets until it has been sent often enough. See
// [TransmitLimitedQueue]. A value can also implement [NamedBroadcast] or [UniqueBroadcast], which changes what it
// replaces.
type Broadcast interface {
	// Invalidates reports whether this broadcast, which is being queued, makes the queued broadcast b obsolete. It is
	// called only if neither of the two is named or unique. The queue is locked during the call, so the method must not
	// use the queue.
	Invalidates(b Broadcast) bool

	// Message returns the bytes to send. The queue calls it once and keeps the slice itself, so the bytes must not change
	// afterwards.
	Message() []byte

	// Finished is called exactly once, when the broadcast has left the queue: it was sent often enough, replaced, given
	// up, pruned or reset. No lock is held, so it may use the queue. The caller of GetBroadcasts that got the message
	// last may still be using it.
	Finished()
}

// NamedBroadcast is a [Broadcast] that replaces a queued one with the same name. Invalidates is not called, which makes
// it the cheapest kind. A broadcast with an empty name is treated as a plain Broadcast. A value that is also a
// [UniqueBroadcast] counts as named.
type NamedBroadcast interface {
	Broadcast

	// Name identifies the subject of the broadcast. It must not change.
	Name() string
}

// UniqueBroadcast is a [Broadcast] that neither replaces another one nor is replaced. Invalidates is not called.
type UniqueBroadcast interface {
	Broadcast

	// UniqueBroadcast marks the type; it is never called.
	UniqueBroadcast()
}

// finishedFunc is the owner of an encoded membership message in the library's own queue. Such a message is queued under the
// name of the node it is about, and a refutation under an empty name, so that each replaces an older one of its kind.
// It may be nil. Unlike a [NamedBroadcast] it takes no memory.
type finishedFunc func()

// Finished calls the function.
func (done finishedFunc) Finished() {
	if done != nil {
		done()
	}
}

// TransmitLimitedQueue holds broadcasts and hands each one out for outgoing packets until it has been sent often enough
// for the size of the cluster. Broadcasts that were sent least often come first. Among those, longer ones come first,
// which fills packets well, and then newer ones.
//
// A broadcast that is too long for every one of several hundred successive calls of
// [TransmitLimitedQueue.GetBroadcasts] is given up: it is removed and finished without having been sent. This is
// reported to GivenUp or logged.
//
// The zero value is ready for use once NumNodes and RetransmitMult are set, which must not be changed afterwards. All
// methods are safe for concurrent use. They may be called from NumNodes and from the Finished, Message and Name methods
// of broadcasts, but not from Invalidates, which is called with the queue locked. A TransmitLimitedQueue must not be
// copied after first use.
type TransmitLimitedQueue struct {
	// NumNodes returns the number of nodes in the cluster. It is called each time broadcasts are drawn from a queue
	// that is not empty.
	NumNodes func() int

	// RetransmitMult scales the retransmit limit: each broadcast is sent RetransmitMult × ⌈log₁₀(n + 1)⌉ times in a
	// cluster of n nodes, and at least once. If it is not positive, a warning goes to the standard logger once.
	RetransmitMult int

	// GivenUp, if not nil, is called for each broadcast that is given up, before its Finished method and with the queue
	// not locked. If it is nil, a warning with the number of these broadcasts goes to the standard logger of package
	// log, at most once in several hundred calls of GetBroadcasts.
	GivenUp func(b Broadcast)

	holdsUpdates    bool         // this is the node's own queue, of news about members
	skipMultWarning atomic.Bool  // no warning of RetransmitMult is due: there was one, or the number is that of a Config
	feedbackLimit   atomic.Int32 // see transmitLimits

	size      atomic.Int64 // length of the queue; written under mu, read without it
	maxMsgLen atomic.Int64 // no message in the queue is longer; likewise

	// idleSpace is the largest space that was offered while the queue was empty. A message that fits
	// into it is not given up, although another queue of the Delegate may take the space for a while.
	idleSpace atomic.Int64

	mu struct {
		sync.Mutex
		queueState
	}
}

// QueueBroadcast adds a broadcast and removes those that it replaces. A [NamedBroadcast] replaces the queued one with
// the same name. A [UniqueBroadcast] replaces none. Any other, and a named one with an empty name, replaces each queued
// broadcast that is neither named nor unique and for which b.Invalidates returns true.
func (q *TransmitLimitedQueue) QueueBroadcast(b Broadcast) {
	msg := b.Message()
	if named, ok := b.(NamedBroadcast); ok {
		if name := named.Name(); name != "" {
			q.queueNamed(name, msg, b)
			return
		}
	}
	finishAll(q.queueUnnamed(b, msg))
}

// queueNamed queues a message that replaces a queued one of the same name, which may be empty here. It saves its
// callers the allocation of a [NamedBroadcast]. owner.Finished is called when the message has left the queue.
func (q *TransmitLimitedQueue) queueNamed(name string, msg []byte, owner finisher) {
	q.mu.Lock()
	replaced := q.mu.addNamed(name, msg, owner)
	q.unlock()
	if replaced != nil {
		replaced.Finished()
	}
}

// has reports whether a message with that name is queued.
func (q *TransmitLimitedQueue) has(name string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, queued := q.mu.byName[name]
	return queued
}

// queueUnique queues a message that replaces none and has no Finished method.
func (q *TransmitLimitedQueue) queueUnique(msg []byte) {
	q.mu.Lock()
	q.mu.insert(q.mu.newItem(), msg, finishedFunc(nil), false)
	q.unlock()
}

// queueUnnamed returns what the broadcast replaces. The lock is released even if Invalidates panics. A
// [NamedBroadcast] without a name replaces others, but no other replaces it.
func (q *TransmitLimitedQueue) queueUnnamed(b Broadcast, msg []byte) (replaced []finisher) {
	_, named := b.(NamedBroadcast)
	_, unique := b.(UniqueBroadcast)
	q.mu.Lock()
	defer q.unlock()
	if named || !unique {
		replaced = q.mu.dropInvalidated(b)
	}
	q.mu.insert(q.mu.newItem(), msg, b, !named && !unique)
	return replaced
}

// drawInto is like GetBroadcasts, but does not allocate: it appends the messages to dst, and returns how many bytes of
// the limit they and their overhead use.
func (q *TransmitLimitedQueue) drawInto(dst [][]byte, overhead, limit int) (out [][]byte, used int) {
	out = q.draw(dst, func(taken []*queueItem, _ int) []*queueItem { return q.mu.order.take(taken, overhead, limit) })
	for _, msg := range out[len(dst):] {
		used += len(msg) + overhead
	}
	return out, used
}

// drawRound takes messages for up to the given number of packets, which a gossip round sends to one node. It appends
// the messages to dst, and the index of the first message of each packet to begins. Messages that came back from others
// leave the queue after enough rounds.
func (q *TransmitLimitedQueue) drawRound(dst [][]byte, starts []int, overhead, limit, maxPackets int) ([][]byte, []int) {
	first := len(dst)
	dst = q.draw(dst, func(taken []*queueItem, maxTransmits int) []*queueItem {
		for range maxPackets {
			before := len(taken)
			if taken = q.mu.order.take(taken, overhead, limit); len(taken) == before {
				break
			}
			starts = append(starts, first+before)
		}
		q.mu.countRound(taken, int(q.feedbackLimit.Load()), maxTransmits)
		return taken
	})
	return dst, starts
}

// drawOversized returns the first message in queue order that is longer than the given length, or nil. Such a message does
// not fit into a packet with others and has to be sent alone. It counts as sent.
func (q *TransmitLimitedQueue) drawOversized(above int) []byte {
	if q.maxMsgLen.Load() <= int64(above) {
		return nil
	}
	msgs := q.draw(nil, func(taken []*queueItem, _ int) []*queueItem { return q.mu.order.takeLonger(taken, above) })
	if len(msgs) == 0 {
		return nil
	}
	return msgs[0]
}

// draw appends messages to dst. take, which is called with the lock, takes their items out of the order and appends
// them to taken. They count as sent, and those that were sent transmits times are finished.
func (q *TransmitLimitedQueue) draw(dst [][]byte, take func(taken []*queueItem, maxTransmits int) []*queueItem) [][]byte {
	if q.size.Load() == 0 {
		return dst
	}
	baseLimit, maxTransmits := q.transmitLimits()
	var scratch [32]finisher

	q.mu.Lock()
	taken := take(q.mu.taken[:0], maxTransmits)
	q.mu.taken = taken
	if cap(dst) == 0 && len(taken) > 0 {
		dst = make([][]byte, 0, len(taken))
	}
	for _, it := range taken {
		dst = append(dst, it.msg)
	}
	finished := q.mu.requeue(taken, baseLimit, maxTransmits, scratch[:0])
	q.unlock()

	finishAll(finished)
	return dst
}

// noteEcho records that a message came from another node. If the message is also queued here, others spread it too.
func (q *TransmitLimitedQueue) noteEcho(name borrowedString, msg []byte) {
	if msg == nil || q.size.Load() == 0 {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if it, ok := lookupBorrowed(q.mu.byName, name); ok && bytes.Equal(it.msg, msg) {
		it.numEchoes = min(it.numEchoes, minEchoes) + 1
	}
}

// NumQueued returns the number of broadcasts in the queue. It never blocks.
func (q *TransmitLimitedQueue) NumQueued() int {
	return int(q.size.Load())
}

// fitsIn reports whether all messages have room in so many bytes of a packet, even if each is as long as the longest.
func (q *TransmitLimitedQueue) fitsIn(space int) bool {
	return q.size.Load()*(q.maxMsgLen.Load()+compoundOverhead) <= int64(space)
}

// Prune drops broadcasts from the end of the queue order, those sent most often first, until at most maxRetain are
// left.
func (q *TransmitLimitedQueue) Prune(maxRetain int) {
	finishAll(q.truncate(maxRetain))
}

// Reset drops all broadcasts, and finishes them in queue order.
func (q *TransmitLimitedQueue) Reset() {
	dropped := q.truncate(0)
	slices.Reverse(dropped)
	finishAll(dropped)
}

// keepNewest drops all broadcasts but those among the last n that were queued.
func (q *TransmitLimitedQueue) keepNewest(n uint64) {
	var dropped []finisher
	q.mu.Lock()
	for _, it := range q.mu.order.filter(func(it *queueItem) bool { return it.id+n <= q.mu.lastID }) {
		dropped = append(dropped, q.mu.drop(it))
	}
	q.unlock()
	finishAll(dropped)
}

// truncate drops broadcasts from the end of the queue order until at most maxRetain are left.
func (q *TransmitLimitedQueue) truncate(maxRetain int) (dropped []finisher) {
	q.mu.Lock()
	defer q.unlock()
	for q.mu.len > max(maxRetain, 0) {
		dropped = append(dropped, q.mu.drop(q.mu.order.last()))
	}
	return dropped
}

// unlock publishes the size and releases the lock.
func (q *TransmitLimitedQueue) unlock() {
	q.size.Store(int64(q.mu.len))
	q.maxMsgLen.Store(int64(q.mu.maxMsgLen))
	q.mu.Unlock()
}

// finisher is the part of a Broadcast that the queue still needs after it has the message.
type finisher interface{ Finished() }

// finishAll calls Finished of broadcasts that have left the queue. The lock must not be held, since they may use the
// queue.
func finishAll(broadcasts []finisher) {
	for _, b := range broadcasts {
		b.Finished()
	}
}

// transmitLimits returns how often a broadcast is sent in a cluster of the current size. It is asked for each packet, so a
// broadcast is sent more often if the cluster grows in the meantime.
//
//	broadcast of a program        the usual number: RetransmitMult × ⌈log₁₀(nodes + 1)⌉
//	news about members            the same, but at least minUpdateTransmits times, or once for each node if these are fewer
//	news that others sent back    in as many rounds as updateFeedbackLimit says, mostly one for each ring
//
// Callers that wait until news was sent wait for the usual number. With a RetransmitMult of 1, all is sent once for each
// digit of the number of nodes.
func (q *TransmitLimitedQueue) transmitLimits() (baseLimit, limit int) {
	nodes := q.NumNodes()
	baseLimit = retransmitLimit(q.RetransmitMult, nodes)
	if q.holdsUpdates && q.RetransmitMult > 1 {
		return baseLimit, max(baseLimit, min(minUpdateTransmits, nodes))
	}
	return baseLimit, baseLimit
}

// minUpdateTransmits is how often news about members is sent at least. If each node sends a broadcast k times, one node in e^k
// misses it. With the two sends of the Local preset that is one in seven. With the eight of the LAN preset in 24 nodes,
// one move of six was missed by a node in 3 of 160 runs, with twelve in none. A smaller cluster needs one send to each
// other node, and one more, since pings also carry broadcasts to nodes that gossip reaches anyway.
const minUpdateTransmits = 12

// retransmitLimit returns how often a message is sent in a cluster of n nodes: mult × ⌈log₁₀(n + 1)⌉. The ceiling
// is the number of decimal digits of n.
func retransmitLimit(mult, n int) int {
	digits := 0
	for ; n > 0; n /= 10 {
		digits++
	}
	if digits > 0 && mult > math.MaxInt/digits {
		return math.MaxInt
	}
	return mult * digits
}

// queueState is what the lock of a TransmitLimitedQueue guards. Every item is in order. An item with a name is also in
// nameRoutingTransport.
type queueState struct {
	len       int
	maxMsgLen int // the longest message since the queue was empty

	maxSpace  int    // the largest room that was ever available for a message
	numOffers uint64 // how often that room was available while a message did not fit
	checkedID uint64 // lastID when offers was last a multiple of oversizedCheckPeriod
	lastID    uint64
	order     queueOrder
	byName    map[string]*queueItem

	free  []*queueItem // for the next ones; given up when the queue has run empty
	taken []*queueItem // scratch of draw
}

// addNamed queues a named message. If it replaces one with the same name, addNamed returns the owner of that one, which
// the caller has to finish. The new message reuses the item, so the index does not change.
func (s *queueState) addNamed(name string, msg []byte, owner finisher) (replaced finisher) {
	it, ok := s.byName[name]
	if ok {
		replaced = it.owner
		s.order.remove(it)
	} else {
		it = s.newItem()
		it.name, it.named = name, true
		if s.byName == nil {
			s.byName = make(map[string]*queueItem)
		}
		s.byName[name] = it
	}
	s.insert(it, msg, owner, false)
	return replaced
}

// Items are allocated in blocks. A block has as many items as the queue, within these limits. This is less work for the
// garbage collector than single items: it saved a tenth of the time with eight writers and a reader.
const (
	minItemsPerBlock = 8
	maxItemsPerBlock = 512
)

func (s *queueState) newItem() *queueItem {
	if len(s.free) == 0 {
		items := make([]queueItem, min(max(s.len, minItemsPerBlock), maxItemsPerBlock))
		for i := range items {
			s.free = append(s.free, &items[i])
		}
	}
	s.len++
	last := len(s.free) - 1
	it := s.free[last]
	s.free = s.free[:last]
	return it
}

// insert puts an item into the order as the newest one. plain says that nameless ones can replace it.
func (s *queueState) insert(it *queueItem, msg []byte, owner finisher, plain bool) {
	s.lastID++
	s.maxMsgLen = max(s.maxMsgLen, len(msg))
	it.owner, it.msg, it.plain, it.id, it.numTransmits, it.numRounds, it.numEchoes = owner, msg, plain, s.lastID, 0, 0, 0
	s.order.bucketFor(0, len(msg)).insert(it)
}

// oversizedCheckPeriod is how often the largest room that was ever available must have been too small for a message before the
// queue gives it up.
const oversizedCheckPeriod = 256

// seqNoSlack is by how many bytes the room can differ because of a number beside the messages. That of a ping is
// random, and shorter than usual once in 65,000 times.
const seqNoSlack = 4

// dropOversized gives up messages that will never be sent: the largest room that was ever available has been too small
// for them oversizedCheckPeriod times. It returns copies of their items.
func (s *queueState) dropOversized(space int, idleSpace int64) (dropped []queueItem) {
	if space > s.maxSpace {
		s.maxSpace, s.numOffers, s.checkedID = space, 0, 0
	}
	if space < s.maxSpace-seqNoSlack || s.maxMsgLen <= s.maxSpace {
		return nil
	}
	s.numOffers++
	if s.numOffers%oversizedCheckPeriod != 0 {
		return nil
	}
	tooLong := func(it *queueItem) bool {
		return int64(len(it.msg)) > max(int64(s.maxSpace), idleSpace) && it.id <= s.checkedID
	}
	for _, it := range s.order.filter(tooLong) {
		dropped = append(dropped, *it)
		s.drop(it)
	}
	s.checkedID = s.lastID
	return dropped
}

// requeue returns taken items to the order, with one more transmission. It drops those that have reached the limit, and
// appends their owners to finished. Owners wait for no more than the usual number.
func (s *queueState) requeue(taken []*queueItem, baseLimit, limit int, finished []finisher) []finisher {
	var bucket *queueBucket // mostly the same for several in a row
	for _, it := range taken {
		it.numTransmits++
		if int(it.numTransmits) >= limit {
			finished = append(finished, s.release(it))
			continue
		}
		if int(it.numTransmits) == baseLimit {
			finished = append(finished, it.owner)
			it.owner = finishedFunc(nil)
		}
		if bucket == nil || !bucket.matches(it) {
			bucket = s.order.bucketFor(int(it.numTransmits), len(it.msg))
		}
		bucket.insert(it)
	}
	clear(taken) // so that scratch keeps nothing alive
	return finished
}

// minEchoes is how many copies of a broadcast must come from others before this node sends it only once on each
// ring. The copies show that others spread it too.
const minEchoes = 1

// countRound records that taken items are sent in a round. Items that came back and have been in enough rounds reach
// the limit of transmits with this one.
func (s *queueState) countRound(taken []*queueItem, feedbackLimit, limit int) {
	for _, it := range taken {
		it.numRounds = min(it.numRounds, 254) + 1
		if feedbackLimit > 0 && int(it.numRounds) >= feedbackLimit && it.numEchoes >= minEchoes {
			it.numTransmits = int32(max(int(it.numTransmits), min(limit, math.MaxInt32)-1))
		}
	}
}

// dropInvalidated drops the plain broadcasts that b makes obsolete, and returns them. It calls b.Invalidates for all of
// them before it drops the first one. So if a call panics, the queue has not changed.
func (s *queueState) dropInvalidated(b Broadcast) (dropped []finisher) {
	obsolete := s.order.filter(func(it *queueItem) bool { return it.plain && b.Invalidates(it.owner.(Broadcast)) })
	for _, it := range obsolete {
		dropped = append(dropped, s.drop(it))
	}
	return dropped
}

func (s *queueState) drop(it *queueItem) finisher {
	s.order.remove(it)
	return s.release(it)
}

// release removes an item that is no longer in the order. It returns the owner, which the caller has to finish.
func (s *queueState) release(it *queueItem) finisher {
	if it.named {
		delete(s.byName, it.name)
	}
	owner := it.owner
	*it = queueItem{}
	s.free = append(s.free, it)
	s.len--
	if s.len == 0 {
		s.maxMsgLen = 0
		if len(s.free) > maxIdleItems { // maps and slices never shrink
			*s = queueState{lastID: s.lastID}
		}
	}
	return owner
}

// maxIdleItems is how many items an empty queue keeps at most. With more, it releases all its memory.
const maxIdleItems = 2 * minItemsPerBlock

// The order of the broadcast queue is: fewest transmissions first; with equal transmissions the longest message
// first; with equal length the newest first.
//
// A bucket contains the broadcasts with the same number of transmissions and the same length. Few lengths and few
// numbers are in use at a time. So a binary search in a short list finds the longest message that still fits, and the
// broadcast is at a known end of its bucket. Empty buckets are removed at once.
//
// A broadcast enters the queue as the newest of its bucket. After a transmission it moves to another one, where its age
// determines the place. Mostly this is one of the two ends, which is fast. Elsewhere, the entries after it have to be
// moved. That takes less time than the rest of the work up to some thousand broadcasts of the same length.
//
// This file uses no locks, and does not call broadcasts.

// queueItem is a queued broadcast. Removed items are reused.
type queueItem struct {
	msg          []byte
	id           uint64   // age: grows with each broadcast queued
	numTransmits int32    // number of transmissions
	owner        finisher // a Broadcast, if plain
	numEchoes    uint8    // copies received from other nodes
	numRounds    uint8    // gossip rounds to a node in which it was sent
	named        bool     // it is in the name index
	plain        bool     // others can replace it
	name         string   // key in the name index
}

// queueBucket contains the broadcasts that were sent equally often and have the same length.
type queueBucket struct {
	numTransmits, length int
	list                 []queueEntry // list[first:] are the broadcasts, oldest first
	first                int          // there is room for so many older ones
	numLive              int          // entries that are not stale
}

// queueEntry refers to an item. It is stale once the item has been removed, since ids are never reused.
type queueEntry struct {
	id   uint64
	item *queueItem
}

func (e queueEntry) stale() bool { return e.id != e.item.id }

func (b *queueBucket) entries() []queueEntry { return b.list[b.first:] }

func (b *queueBucket) matches(it *queueItem) bool {
	return b.numTransmits == int(it.numTransmits) && b.length == len(it.msg)
}

// position returns how many items are older than id.
func (b *queueBucket) position(id uint64) int {
	items := b.entries()
	switch n := len(items); {
	case n == 0 || id <= items[0].id:
		return 0
	case id > items[n-1].id:
		return n
	}
	i, _ := slices.BinarySearchFunc(items, id, func(e queueEntry, id uint64) int { return cmp.Compare(e.id, id) })
	return i
}

// minHeadroom is how many older items a bucket has room for, at least, after it got the first one.
const minHeadroom = 8

// insert inserts an item at the place for its age.
func (b *queueBucket) insert(it *queueItem) {
	b.numLive++
	n := len(b.entries())
	if i := b.position(it.id); i > 0 || n == 0 {
		b.list = slices.Insert(b.list, b.first+i, queueEntry{it.id, it})
		return
	}
	if b.first == 0 {
		b.first = n + minHeadroom
		b.list = slices.Grow(b.list, b.first)[:b.first+n]
		copy(b.list[b.first:], b.list)
		clear(b.list[:b.first])
	}
	b.first--
	b.list[b.first] = queueEntry{it.id, it}
}

// remove deletes an item in amortized constant time. Unless it is the oldest, its entry stays behind as a stale one
// until the list is compacted.
func (b *queueBucket) remove(it *queueItem) {
	it.id = 0
	b.numLive--
	if oldest := &b.list[b.first]; oldest.item == it {
		*oldest = queueEntry{}
		b.first++
	}
	if len(b.list) > 3*(b.numLive+minHeadroom) {
		b.list, b.first = slices.DeleteFunc(slices.Delete(b.list, 0, b.first), queueEntry.stale), 0
	}
}

// queueOrder contains the buckets that are not empty: fewest transmissions first, and then the shortest messages first.
type queueOrder struct {
	buckets []*queueBucket
	spare   []*queueBucket // empty ones, since a busy queue adds and removes them all the time
}

const (
	maxSpareBuckets   = 64   // most spare buckets
	maxSpareBucketCap = 4096 // most items for which a spare bucket keeps its memory
)

// upperBound returns the number of buckets before and at the place of such a bucket.
func (o *queueOrder) upperBound(numTransmits, length int) int {
	lo, hi := 0, len(o.buckets)
	for lo < hi {
		mid := (lo + hi) / 2
		if b := o.buckets[mid]; b.numTransmits < numTransmits || b.numTransmits == numTransmits && b.length <= length {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo
}

// bucketFor returns the bucket for the given number of transmissions and length. If there is none, it makes one, into
// which the caller has to insert an item.
func (o *queueOrder) bucketFor(numTransmits, length int) *queueBucket {
	i := o.upperBound(numTransmits, length)
	if i > 0 && o.buckets[i-1].numTransmits == numTransmits && o.buckets[i-1].length == length {
		return o.buckets[i-1]
	}
	var b *queueBucket
	if last := len(o.spare) - 1; last >= 0 {
		b, o.spare = o.spare[last], o.spare[:last]
	} else {
		b = new(queueBucket)
	}
	b.numTransmits, b.length = numTransmits, length
	o.buckets = slices.Insert(o.buckets, i, b)
	return b
}

// remove removes an item, and its bucket if that is empty now.
func (o *queueOrder) remove(it *queueItem) {
	i := o.upperBound(int(it.numTransmits), len(it.msg)) - 1
	o.buckets[i].remove(it)
	o.removeIfEmpty(i)
}

func (o *queueOrder) removeIfEmpty(i int) {
	b := o.buckets[i]
	if b.numLive > 0 {
		return
	}
	o.buckets = slices.Delete(o.buckets, i, i+1)
	if len(o.spare) < maxSpareBuckets {
		clear(b.entries())
		b.list, b.first = b.list[:0], 0
		if cap(b.list) > maxSpareBucketCap {
			b.list = nil
		}
		o.spare = append(o.spare, b)
	}
}

// take removes the broadcasts for the next packet and appends them to dst in the order in which they were chosen. free
// is the room for messages. Each takes its length and overhead.
func (o *queueOrder) take(dst []*queueItem, overhead, free int) []*queueItem {
	for i := 0; i < len(o.buckets) && free > overhead; {
		numTransmits := o.buckets[i].numTransmits
		fitting := o.upperBound(numTransmits, free-overhead)
		if fitting == i { // all others that were sent as often are too long
			i = o.upperBound(numTransmits, math.MaxInt)
			continue
		}
		b := o.buckets[fitting-1]
		n := 0
		for n < b.numLive && free > overhead && b.length <= free-overhead {
			free -= b.length + overhead
			n++
		}
		dst = o.takeNewest(dst, fitting-1, n)
	}
	return dst
}

// takeNewest removes the n newest items of a bucket and appends them to dst, newest first.
func (o *queueOrder) takeNewest(dst []*queueItem, bucket, n int) []*queueItem {
	b := o.buckets[bucket]
	rest := len(b.list)
	for b.numLive -= n; n > 0; {
		if rest--; !b.list[rest].stale() {
			dst = append(dst, b.list[rest].item)
			n--
		}
	}
	clear(b.list[rest:])
	b.list = b.list[:rest]
	o.removeIfEmpty(bucket)
	return dst
}

// takeLonger removes the first item in the order whose message is longer than above, and appends it to dst. If there is
// none, it returns dst unchanged.
func (o *queueOrder) takeLonger(dst []*queueItem, above int) []*queueItem {
	for i, b := range o.buckets {
		longest := i+1 == len(o.buckets) || o.buckets[i+1].numTransmits > b.numTransmits
		if longest && b.length > above {
			return o.takeNewest(dst, i, 1)
		}
	}
	return dst
}

func (o *queueOrder) filter(match func(*queueItem) bool) (found []*queueItem) {
	for _, b := range o.buckets {
		for _, e := range b.entries() {
			if !e.stale() && match(e.item) {
				found = append(found, e.item)
			}
		}
	}
	return found
}

// last returns the item at the end of the order. There must be one.
func (o *queueOrder) last() *queueItem {
	maxTransmits := o.buckets[len(o.buckets)-1].numTransmits
	b := o.buckets[o.upperBound(maxTransmits-1, math.MaxInt)]
	for ; b.list[b.first].stale(); b.first++ {
		b.list[b.first] = queueEntry{}
	}
	return b.list[b.first].item
}
