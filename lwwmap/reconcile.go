package lwwmap

// This file implements reconciliation: two maps compare their hash trees from the root down, and
// exchange only the entries that differ (W123). Each message is the reply to the previous one:
//
//	formatRoot     | digest
//	formatGroups   | 64 digests
//	formatBuckets  | (group, 1 byte | 64 digests)...             for the groups that differ
//	formatVersions | number of buckets | bucket... | version...  for the buckets that differ
//	formatEntries  | length, (length, key)... | state            wanted keys, and newer entries
//	state                                                        the entries of the wanted keys
//
// A version identifies an entry without its value:
//
//	length, key | time, 8 bytes | hash, 8 bytes
//
// Groups, buckets and keys are in strictly ascending order, so a message cannot request anything
// twice. A reply depends only on the message and the map, so an exchange does not hold any state.

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

// The format bytes of reconciliation messages. They continue the list in codec.go.
const (
	formatRoot     = 0x03
	formatGroups   = 0x04
	formatBuckets  = 0x05
	formatVersions = 0x06
	formatEntries  = 0x07
)

// maxReconcileSpread is the largest number of changes from one message that Reconcile rebroadcasts.
// A few changes have usually just overtaken their own broadcasts, which this node will no longer
// forward because they are not new. Many changes spread faster by reconciliation than by gossip.
const maxReconcileSpread = 32

// Reconcile takes one turn in an exchange that has the same result as two maps merging each other's
// State, but transfers only the entries that differ. Most applications just assign it to
// Broadcaster.Reconcile. Otherwise, call it with nil to begin, and pass each reply to the other map
// until a reply is empty. That takes one message if the maps are equal, and at most six otherwise.
// Exchanges may overlap, and may be abandoned at any point.
//
// The unsent result reports that the map has applied changes without passing them to
// Options.Spread, so it should reconcile with other nodes soon. If msg is not a reply from
// Reconcile, the map is unchanged and Reconcile returns an error. It does not retain msg.
func (m *Map[V]) Reconcile(msg []byte) (reply []byte, unsent bool, err error) {
	if len(msg) == 0 {
		m.readTree(func(t *hashTree) { reply = appendDigests([]byte{formatRoot}, t.rootDigest) })
		return reply, false, nil
	}
	d := &decoder{rest: msg[1:]}
	switch msg[0] {
	case formatRoot:
		m.readTree(func(t *hashTree) { reply = t.compareRoot(d) })
	case formatGroups:
		m.readTree(func(t *hashTree) { reply = t.compareGroups(d) })
	case formatBuckets:
		reply = m.compareBuckets(d)
	case formatVersions:
		reply = m.compareVersions(d)
	case formatEntries:
		return m.exchangeEntries(d)
	case formatState:
		unsent, err = m.mergeDifferences(msg)
		return nil, unsent, err
	default:
		return nil, false, fmt.Errorf("%w: unknown format %#02x", errMalformed, msg[0])
	}
	if err := d.end(); err != nil {
		return nil, false, err
	}
	return reply, false, nil
}

// readTree calls read with the up-to-date tree, while holding the lock. The tree is built on first
// use, so a map that never reconciles does not pay for it.
func (m *Map[V]) readTree(read func(*hashTree)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dropExpired()
	if m.mu.tree == nil {
		m.mu.tree = new(hashTree)
		for _, e := range m.mu.entries {
			m.mu.tree.add(e)
		}
	}
	m.mu.tree.setCutoff(tombstoneCutoff(m.mu.wall(), m.options.TombstoneAge))
	read(m.mu.tree)
}

// compareRoot replies to the peer's root digest with the digests of the groups, unless it matches.
func (t *hashTree) compareRoot(d *decoder) []byte {
	if d.uint64() == t.rootDigest {
		return nil
	}
	return appendDigests([]byte{formatGroups}, t.groupDigests[:]...)
}

// compareGroups replies to the peer's group digests with the bucket digests of each group that
// differs.
func (t *hashTree) compareGroups(d *decoder) []byte {
	var body []byte
	for group, digest := range t.groupDigests {
		if d.uint64() != digest {
			body = append(body, byte(group))
			body = appendDigests(body, t.bucketDigests[group][:]...)
		}
	}
	if len(body) == 0 {
		return nil
	}
	return append([]byte{formatBuckets}, body...)
}

// compareBuckets replies to the peer's bucket digests with the versions in each bucket that
// differs.
func (m *Map[V]) compareBuckets(d *decoder) []byte {
	var buckets []int
	m.readTree(func(t *hashTree) {
		for group := -1; d.hasMore(); {
			group = d.indexAfter(group, fanout)
			for i, digest := range t.bucketDigests[group] {
				if d.uint64() != digest {
					buckets = append(buckets, group*fanout+i)
				}
			}
		}
	})
	if len(buckets) == 0 {
		return nil
	}
	reply := binary.AppendUvarint([]byte{formatVersions}, uint64(len(buckets)))
	for _, bucket := range buckets {
		reply = binary.AppendUvarint(reply, uint64(bucket))
	}
	_, entries := m.snapshotBuckets(buckets)
	for _, e := range entries {
		reply = appendBytes(reply, e.key)
		reply = binary.BigEndian.AppendUint64(reply, uint64(e.time))
		reply = binary.BigEndian.AppendUint64(reply, e.hash)
	}
	return reply
}

// compareVersions replies to the peer's versions with the keys for which the peer may have a newer
// entry, and with the entries that may be newer in this map. Different entries with the same
// timestamp travel in both directions, because only their content decides which of them wins.
func (m *Map[V]) compareVersions(d *decoder) []byte {
	last, local := m.snapshotBuckets(d.buckets())
	var key, wanted []byte
	var newer []*entry
	for d.hasMore() {
		key = d.keyAfter(key)
		remoteTime := d.time()
		remoteHash := d.uint64()
		for len(local) > 0 && local[0].key < string(key) { // the peer lacks these keys
			newer = append(newer, local[0].entry)
			local = local[1:]
		}
		if len(local) == 0 || local[0].key != string(key) {
			wanted = appendBytes(wanted, key)
			continue
		}
		e := local[0]
		local = local[1:]
		if e.hash != remoteHash && e.time <= remoteTime {
			wanted = appendBytes(wanted, key)
		}
		if e.hash != remoteHash && e.time >= remoteTime {
			newer = append(newer, e.entry)
		}
	}
	for _, e := range local {
		newer = append(newer, e.entry)
	}
	if len(wanted) == 0 && len(newer) == 0 {
		return nil
	}
	return appendState(appendBytes([]byte{formatEntries}, wanted), last, newer)
}

// snapshotBuckets is like snapshot, but returns only the entries in the given buckets.
func (m *Map[V]) snapshotBuckets(buckets []int) (last int64, entries []hashedEntry) {
	m.readTree(func(t *hashTree) {
		last = m.mu.last
		for _, bucket := range buckets {
			entries = append(entries, t.buckets[bucket]...)
		}
	})
	slices.SortFunc(entries, func(a, b hashedEntry) int { return strings.Compare(a.key, b.key) })
	return last, entries
}

// exchangeEntries applies the peer's entries, and replies with the entries that the peer wants.
func (m *Map[V]) exchangeEntries(d *decoder) (reply []byte, unsent bool, err error) {
	keys := &decoder{rest: d.bytes()}
	last, wanted := m.snapshotKeys(keys)
	if d.bad || keys.bad {
		return nil, false, errMalformed
	}
	unsent, err = m.mergeDifferences(d.rest)
	if err != nil || len(wanted) == 0 {
		return nil, unsent, err
	}
	return appendState(nil, last, wanted), unsent, nil
}

// snapshotKeys is like snapshot, but returns only the entries for the keys that it reads from d.
func (m *Map[V]) snapshotKeys(d *decoder) (last int64, entries []*entry) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	var key []byte
	for d.hasMore() {
		key = d.keyAfter(key)
		if e := m.mu.entries[string(key)]; e != nil {
			entries = append(entries, e)
		}
	}
	return m.mu.last, entries
}

// mergeDifferences applies a state that holds some of the peer's entries. It reports whether it
// applied changes without rebroadcasting them.
func (m *Map[V]) mergeDifferences(state []byte) (unsent bool, err error) {
	last, entries, err := decodeState(state)
	if err != nil {
		return false, err
	}
	applied := m.applyState(entries, last)
	if m.options.Spread == nil || len(applied) > maxReconcileSpread {
		return len(applied) > 0, nil
	}
	m.rebroadcast(applied)
	return false, nil
}

func appendDigests(dst []byte, digests ...uint64) []byte {
	for _, digest := range digests {
		dst = binary.BigEndian.AppendUint64(dst, digest)
	}
	return dst
}

// hasMore reports whether the input is valid so far and has not been consumed completely.
func (d *decoder) hasMore() bool { return !d.bad && len(d.rest) > 0 }

// buckets consumes a list of bucket indexes. It returns nil if the list is malformed.
func (d *decoder) buckets() []int {
	buckets := make([]int, d.uvarint(numBuckets))
	previous := -1
	for i := range buckets {
		buckets[i] = d.indexAfter(previous, numBuckets)
		previous = buckets[i]
	}
	if d.bad {
		return nil
	}
	return buckets
}

// indexAfter consumes an index that must be greater than previous. The result is less than length,
// even if the input is malformed.
func (d *decoder) indexAfter(previous, length int) int {
	index := d.uvarint(length - 1)
	if index <= previous {
		d.bad = true
	}
	return index
}

// keyAfter consumes a key that must sort after previous, which is nil for the first key of a list.
// The result aliases the input.
func (d *decoder) keyAfter(previous []byte) []byte {
	key := d.bytes()
	if previous != nil && bytes.Compare(previous, key) >= 0 {
		d.bad = true
	}
	return key
}
