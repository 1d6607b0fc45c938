// Package lwwmap provides a map that the nodes of a cluster share. Each node has the whole map,
// and any node can change it at any time. Of two changes of the same key the later one wins.
// The map works with the Broadcaster of package memberlist, but does not import that package.
// It only exchanges byte slices, so it also works over other transports.
//
//	b := new(memberlist.Broadcaster)
//	colours := lwwmap.New(lwwmap.Options[string]{Node: config.Name, Spread: b.Broadcast})
//	b.Receive, b.State, b.Merge = colours.Receive, colours.State, colours.Merge
//	config.Delegate = b
//	list, err := memberlist.Create(config)
//	…
//	err = colours.Set("sky", "blue")
//
// # Guarantees
//
// Maps converge: when all messages and states have been exchanged, in any order and any number
// of times, all nodes have the same content. The node that makes a change sees it at once. The
// others see it when it arrives.
//
// A hybrid logical clock decides which change is later. It is the clock of the node, but the
// time of a change is always after those of all changes that the node has seen. So a node that
// reads a value and changes it wins, even if its clock is behind. A clock that is wrong for a
// while, even by years, does not prevent later writes from winning. If two nodes change a key
// and do not know of each other's change, their clocks decide, and one of the changes is lost.
// So a map is not suitable for counters, locks, or other data of which no change may be lost.
//
// # Sizes
//
// A key can have 1 KiB and a value, as Options.Encode returns it, 64 KiB. All nodes get a change
// within a second if it fits into a gossip packet, of which it can fill about 1,300 bytes. A longer
// one reaches them with the state, which takes some of the periods Config.PushPullInterval.
// Options.MaxBytes limits the whole map.
//
// # Deletions
//
// A map remembers deletions, since a node that has not heard of a deletion would bring the
// value back. The record of a deletion, a tombstone, is kept for Options.TombstoneAge. It counts
// towards Options.MaxBytes. By default that is enough for some 170,000 deletions a week. If they
// leave no room, Set returns [ErrFull], and so does Delete for a key that the map does not have:
// choose a shorter TombstoneAge for entries that come and go.
//
// A node that was away for longer than TombstoneAge may still have the value. A map that has dropped
// tombstones treats a value as deleted if it does not know the key, and the value is older than
// one of these tombstones. It then deletes the value on all nodes. This has limits:
//
//   - Keys that were first set in a part of the cluster that was cut off for longer than
//     TombstoneAge look the same. Those that are older than the other part's dropped
//     tombstones are lost when the parts meet again.
//   - The shortest TombstoneAge of the cluster counts. Only the node that has set a value can
//     correct one that forgets sooner than itself: it sets the value again.
//   - A node that starts learns from the others up to which time tombstones were dropped, and
//     believes it after an hour. If all nodes have started within that hour, a node that was away
//     brings its values back.
//   - A node does not treat a value as deleted if it has refused one for that key, because it was
//     full or Decode failed. It remembers 1,024 such keys. Beyond that, it accepts all values up to
//     the time of the latest refused one. If all nodes do so, deleted values of that age come back.
//
// So TombstoneAge should be longer than any time for which nodes are cut off and return with
// their old content. A node that restarts with an empty map causes no problem, and neither does a
// clock that is wrong for a while: a tombstone is dropped only after this node has held it for as
// long as its age was missing when it came.
package lwwmap

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// Errors of Set and Delete, for use with errors.Is.
var (
	// ErrTooLarge means that the key has more than 1 KiB, the encoded value more than 64 KiB,
	// or the name of the node more than 512 bytes.
	ErrTooLarge = errors.New("lwwmap: over the size limit")

	// ErrFull means that the map would exceed Options.MaxBytes, or that Options.MaxTombstones
	// deletions are remembered.
	ErrFull = errors.New("lwwmap: the map is full")
)

// Options configure a [Map]. They should be the same on all nodes, except Node.
type Options[V any] struct {
	// Node is the name of this node, with at most 512 bytes. It must be unique in the cluster.
	// If two changes have the same time in microseconds, the names decide which one wins.
	Node string

	// Spread sends a message to all nodes. Of several messages with the same key, only the
	// newest has to reach them. Most programs use Broadcaster.Broadcast. If Spread returns an
	// error, the change is not made, unless the error has a method TooLarge that returns true, as
	// ErrTooLarge of package memberlist has: then other nodes get the change with the state.
	// Spread must not use the map, which is locked during the call. If Spread is nil, other nodes
	// get all changes with the state.
	Spread func(key string, msg []byte) error

	// Changed is called after a change by another node has been applied. Get returns the
	// current value of the key, if there is one. Changed is called by the goroutine that calls
	// Receive or Merge, without a lock. Calls can be concurrent. Changed may be nil.
	Changed func(key string)

	// Encode and Decode convert values. Decode must accept everything that Encode returns, and
	// must not keep its argument. The map does not accept values from other nodes for which
	// Decode returns an error. The default is JSON, as package encoding/json has it: text inside
	// of other values has to be UTF-8, and a number in a value of type any is a float64.
	Encode func(V) ([]byte, error)
	Decode func([]byte) (V, error)

	// Logger is told once if another node sends something that this one does not understand,
	// such as entries of a later version, and once if there is no room for an entry. The map skips it
	// and uses the rest. The default is slog.Default().
	Logger *slog.Logger

	// MaxBytes limits the size of the map: the lengths of keys, values and node names, and 64
	// bytes for each key, including tombstones. Deletions can exceed the limit by an eighth.
	// Package memberlist exchanges at most 20 MiB, the list of members included: with a larger
	// state no node can join. If MaxBytes is not positive, the limit is 16 MiB.
	MaxBytes int

	// MaxTombstones is the number of remembered deletions from which on Delete returns an error. If it
	// is not positive, only MaxBytes limits them.
	MaxTombstones int

	// TombstoneAge is the time for which a deletion is remembered. If it is not positive, or below
	// a minute, which is logged, it is seven days.
	TombstoneAge time.Duration

	// Now returns the time. The default is time.Now.
	Now func() time.Time
}

// Map is a map from strings to values that the nodes of a cluster share. Use [New] to create
// one. All methods are safe for concurrent use.
type Map[V any] struct {
	options Options[V]
	skipped sync.Once // something of another node
	crowded sync.Once // there was no room for an entry of another node

	mu struct {
		sync.RWMutex
		clock
		entries    map[string]*entry
		bytes      int
		tombstones tombstones
		refused    refusals
		full       bool // there was no room for an entry of another node
	}
}

// New returns an empty map.
func New[V any](options Options[V]) *Map[V] {
	m := &Map[V]{options: options}
	o := &m.options
	if o.Encode == nil {
		o.Encode = encodeJSON[V]
	}
	if o.Decode == nil {
		o.Decode = decodeJSON[V]
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.MaxBytes >= maxExchanged {
		o.Logger.Warn("lwwmap: MaxBytes is as much as package memberlist exchanges, or more: no node can join once the map is that large",
			"MaxBytes", o.MaxBytes, "limit", maxExchanged)
	}
	o.MaxBytes = positive(o.MaxBytes, 16<<20)
	if o.TombstoneAge > 0 && o.TombstoneAge < time.Minute { // a number without a unit counts nanoseconds
		o.Logger.Warn("lwwmap: TombstoneAge is too short, and the default is used: write 24 * time.Hour for hours",
			"TombstoneAge", o.TombstoneAge)
		o.TombstoneAge = 0
	}
	o.TombstoneAge = positive(o.TombstoneAge, 7*24*time.Hour)
	m.mu.now = o.Now
	m.mu.tombstones.looked = o.Now()
	m.mu.entries = make(map[string]*entry)
	return m
}

// maxExchanged is how much package memberlist exchanges at once, with the list of members.
const maxExchanged = 20 << 20

// positive returns n if it is positive, and the default otherwise.
func positive[T int | time.Duration](n, otherwise T) T {
	if n > 0 {
		return n
	}
	return otherwise
}

// Get returns the value of a key, and reports whether there is one. Each call decodes the value
// again, so the caller may change it.
func (m *Map[V]) Get(key string) (value V, found bool) {
	m.mu.RLock()
	e := m.mu.entries[key]
	m.mu.RUnlock()
	if e == nil || e.deleted {
		return value, false
	}
	value, err := m.options.Decode(e.value)
	return value, err == nil
}

// Len returns the number of keys with a value.
func (m *Map[V]) Len() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return len(m.mu.entries) - len(m.mu.tombstones.keys)
}

// All returns an iterator over the keys and values, in the order of the keys. It uses the
// content at the start of the iteration. The map may be used during the iteration.
func (m *Map[V]) All() iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		_, entries := m.snapshot()
		for _, e := range entries {
			if e.deleted {
				continue
			}
			if value, err := m.options.Decode(e.value); err == nil && !yield(e.key, value) {
				return
			}
		}
	}
}

// snapshot returns the latest time of the clock, and the entries in the order of their keys.
func (m *Map[V]) snapshot() (last int64, entries []*entry) {
	m.mu.RLock()
	last, entries = m.mu.last, slices.Collect(maps.Values(m.mu.entries))
	m.mu.RUnlock()
	slices.SortFunc(entries, func(a, b *entry) int { return strings.Compare(a.key, b.key) })
	return last, entries
}

// Set sets the value of a key on all nodes. If it returns an error, nothing has changed. The
// error is that of Options.Encode, Decode or Spread, [ErrTooLarge] or [ErrFull].
func (m *Map[V]) Set(key string, value V) error {
	encoded, err := m.options.Encode(value)
	if err != nil {
		return err
	}
	if _, err := m.options.Decode(encoded); err != nil {
		return fmt.Errorf("lwwmap: the value could not be read again: %w", err)
	}
	return m.change(&entry{key: key, value: encoded})
}

// Delete deletes a key on all nodes. It succeeds even if this node does not have the key, since
// another node may just have set it. The errors are those of Set.
func (m *Map[V]) Delete(key string) error {
	return m.change(&entry{key: key, deleted: true})
}

// change applies a change of this node. It calls Spread with the lock held, so that changes of
// a key are sent in their order.
func (m *Map[V]) change(e *entry) error {
	e.node = m.options.Node
	if len(e.key) > maxKeyLen || len(e.value) > maxValueLen || len(e.node) > maxNodeLen {
		return fmt.Errorf("%w: key of %d bytes, value of %d", ErrTooLarge, len(e.key), len(e.value))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.collect()
	known := m.mu.entries[e.key]
	held := len(m.mu.tombstones.keys)
	if most := m.options.MaxTombstones; !m.fits(e) || e.deleted && most > 0 && held >= most && (known == nil || !known.deleted) {
		return fmt.Errorf("%w: %d of its %d entries are deletions, remembered for %v (TombstoneAge)", ErrFull, held, len(m.mu.entries), m.options.TombstoneAge)
	}
	before := int64(-1)
	if known != nil {
		before = known.time
	}
	var err error
	if e.time, err = m.mu.next(before); err != nil {
		return err
	}
	if err := m.spread(e); err != nil {
		return err
	}
	e.set = m.options.Now()
	m.store(e)
	return nil
}

// spread sends an entry to all nodes, unless it is too large. The caller holds the lock.
func (m *Map[V]) spread(e *entry) error {
	if m.options.Spread == nil {
		return nil
	}
	err := m.options.Spread(e.key, appendMessage(nil, e))
	var size interface{ TooLarge() bool }
	if errors.As(err, &size) && size.TooLarge() {
		return nil
	}
	return err
}

// fits reports whether there is room for an entry. Deletions of existing entries have an eighth more, since they
// are what makes room, and take more than a short value if the name of their node is longer. The caller holds the lock.
func (m *Map[V]) fits(e *entry) bool {
	more, most := e.size(), m.options.MaxBytes
	if known := m.mu.entries[e.key]; known != nil {
		more -= known.size()
		if e.deleted {
			most += most / 8
		}
	}
	return more <= 0 || m.mu.bytes+more <= most
}

// store makes e the entry of its key. The caller holds the lock.
func (m *Map[V]) store(e *entry) {
	m.drop(e.key)
	m.mu.entries[e.key] = e
	m.mu.bytes += e.size()
	m.mu.refused.settle(e)
	if e.deleted {
		m.mu.tombstones.add(e, m.mu.wall(), m.options.TombstoneAge)
	}
}

// drop removes the entry of a key. The caller holds the lock.
func (m *Map[V]) drop(key string) {
	if known := m.mu.entries[key]; known != nil {
		m.mu.bytes -= known.size()
		delete(m.mu.entries, key)
		delete(m.mu.tombstones.keys, key)
	}
}

// collect drops tombstones that are no longer needed. The caller holds the lock.
func (m *Map[V]) collect() {
	for _, key := range m.mu.tombstones.due(m.options.Now(), m.mu.wall(), m.options.TombstoneAge) {
		m.drop(key)
	}
}

// Receive applies a message that another node has sent with Spread. It returns the key, and
// reports whether the message was new to this node. A new message should be sent on, with the
// key. Receive ignores input that is not a message of a Map.
func (m *Map[V]) Receive(msg []byte) (key string, news bool) {
	e, err := decodeMessage(msg)
	if err != nil {
		return "", false
	}
	taken := m.take([]entry{e}, e.time)
	if len(taken) == 0 {
		return e.key, false
	}
	if taken[0].compare(&e) != 0 { // the entry became a deletion
		m.passOn(taken)
		return e.key, false
	}
	return e.key, true
}

// State returns the whole map, for another node.
func (m *Map[V]) State() []byte {
	m.mu.Lock()
	m.collect()
	size := m.mu.bytes
	m.mu.Unlock()
	last, entries := m.snapshot()
	return appendState(make([]byte, 0, size+16), last, entries)
}

// maxSpread is the maximum number of changes in a state that are sent on. If there are more,
// they are usually a whole map that only this node did not have. Other nodes get them with the
// state.
const maxSpread = 256

// Merge applies the state of another node. It sends new changes on if there are at most 256 and
// this map was not empty. Merge ignores input that is not a state of a Map.
func (m *Map[V]) Merge(state []byte) {
	last, entries, err := decodeState(state)
	if err != nil {
		if len(state) > 0 {
			m.skip("a whole state")
		}
		return
	}
	isNew := m.isNew()
	taken := m.takeAll(entries, last)
	if !isNew && len(taken) <= maxSpread {
		m.passOn(taken)
	}
}

// takenAtOnce is the number of entries of a state that are applied under one lock.
const takenAtOnce = 1024

// takeAll applies the entries of a state, and returns those that were new. If there are too
// many to be sent on, it returns only some of them.
func (m *Map[V]) takeAll(entries iter.Seq[entry], last int64) (taken []*entry) {
	var some []entry
	take := func() {
		if news := m.take(some, last); len(taken) <= maxSpread {
			taken = append(taken, news...)
		}
		some = some[:0]
	}
	for e := range entries {
		if some = append(some, e); len(some) == takenAtOnce {
			take()
		}
	}
	take()
	return taken
}

// passOn sends the entries to all nodes, except those that have been replaced in the meantime.
func (m *Map[V]) passOn(taken []*entry) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range taken {
		if m.mu.entries[e.key] == e {
			_ = m.spread(e) // after an error, others get it with the state
		}
	}
}

// isNew reports whether the map is empty and does not remember any dropped tombstones.
func (m *Map[V]) isNew() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return len(m.mu.entries) == 0 && m.mu.tombstones.horizon == 0
}

// take applies entries of another node. It returns the resulting entries for those that were
// new. last is the latest time of the other node's clock.
func (m *Map[V]) take(entries []entry, last int64) (taken []*entry) {
	news, refused := m.readable(m.newer(entries))
	if len(refused) > 0 {
		m.skip("an entry")
	}
	m.mu.Lock()
	for _, e := range refused {
		m.mu.refused.add(e)
	}
	m.mu.observe(last)
	for _, e := range news {
		if e = m.merge(e); e != nil {
			taken = append(taken, e)
		}
	}
	full := m.mu.full
	m.mu.Unlock()
	if full {
		m.crowded.Do(func() {
			m.options.Logger.Warn("lwwmap: the map is full, and left out an entry of another node: the maps differ until there is room",
				"node", m.options.Node, "MaxBytes", m.options.MaxBytes)
		})
	}
	if m.options.Changed != nil {
		for _, e := range taken {
			m.options.Changed(e.key)
		}
	}
	return taken
}

// newer returns the entries that are newer than those in the map.
func (m *Map[V]) newer(entries []entry) (news []*entry) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for i := range entries {
		e := &entries[i]
		if known := m.mu.entries[e.key]; known == nil || known.compare(e) < 0 {
			news = append(news, e)
		}
	}
	return news
}

// skip logs, the first time, that something from another node was not understood.
func (m *Map[V]) skip(what string) {
	m.skipped.Do(func() {
		m.options.Logger.Warn("lwwmap: skipped "+what+" of another node, which may be of a later version: the maps differ", "node", m.options.Node)
	})
}

func (m *Map[V]) decodes(value []byte) bool {
	_, err := m.options.Decode(value)
	return err == nil
}

// readable returns copies of the entries that this node understands, and the others.
func (m *Map[V]) readable(entries []*entry) (good, others []*entry) {
	for _, e := range entries {
		if e.unknown || !e.deleted && !m.decodes(e.value) {
			others = append(others, e)
			continue
		}
		own := *e
		own.value = bytes.Clone(e.value)
		good = append(good, &own)
	}
	return good, others
}

// merge applies an entry of another node, and may keep it. It returns the resulting entry in
// the map, or nil if nothing has changed. The caller holds the lock.
func (m *Map[V]) merge(e *entry) *entry {
	m.mu.observe(e.time)
	if e.deleted { // also if it is not stored
		m.mu.refused.settle(e)
	}
	known := m.mu.entries[e.key]
	if known == nil && e.time <= m.mu.tombstones.horizon {
		if e.deleted {
			return nil
		}
		if !m.mu.refused.mayHave(e) {
			e = e.tombstone() // the key was deleted, and the tombstone has been dropped
		}
	}
	switch {
	case known != nil && known.compare(e) >= 0:
		return nil
	case known != nil && known.mistaken(e, m.options.Now(), m.options.TombstoneAge):
		again := *known
		if t, err := m.mu.next(e.time); err == nil {
			again.time, e = t, &again
		}
	case !m.fits(e):
		m.mu.refused.add(e)
		m.mu.full = true
		return nil
	}
	m.store(e)
	return e
}
