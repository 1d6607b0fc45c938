package lwwmap

// This file implements the hash tree that summarizes a map's entries for reconciliation (W122).

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"
)

// The root of the tree has fanout groups, and each group has fanout buckets.
const (
	fanout     = 64
	numBuckets = fanout * fanout
)

// hashTree divides the entries into buckets by key. The digest of a bucket, of a group and of the
// root is the sum of the entry hashes below it, so a change updates just three numbers.
type hashTree struct {
	rootDigest    uint64
	groupDigests  [fanout]uint64
	bucketDigests [fanout][fanout]uint64 // by group
	buckets       [numBuckets][]hashedEntry

	// cutoff is the timestamp before which tombstones do not count toward the digests. Nodes drop a
	// tombstone at different times, so maps with regular deletions would otherwise never match.
	cutoff int64
}

// hashedEntry is an entry and the hash of its encoding.
type hashedEntry struct {
	*entry
	hash uint64
}

// add adds an entry whose key is not in the tree.
func (t *hashTree) add(e *entry) {
	bucket := bucketOf(e.key)
	hashed := hashedEntry{e, hash64(appendEntry(make([]byte, 0, 512), e))}
	t.buckets[bucket] = append(t.buckets[bucket], hashed)
	t.addToDigests(bucket, hashed.contribution(t.cutoff))
}

// remove removes an entry that is in the tree.
func (t *hashTree) remove(e *entry) {
	bucket := bucketOf(e.key)
	entries := t.buckets[bucket]
	i := slices.IndexFunc(entries, func(hashed hashedEntry) bool { return hashed.entry == e })
	t.addToDigests(bucket, -entries[i].contribution(t.cutoff))
	t.buckets[bucket] = slices.Delete(entries, i, i+1)
}

// setCutoff moves the cutoff in either direction, and updates the digests.
func (t *hashTree) setCutoff(cutoff int64) {
	if cutoff == t.cutoff {
		return
	}
	for bucket := range t.buckets {
		for _, e := range t.buckets[bucket] {
			t.addToDigests(bucket, e.contribution(cutoff)-e.contribution(t.cutoff))
		}
	}
	t.cutoff = cutoff
}

// addToDigests adds delta to the digest of a bucket and to the digests above it, modulo 2⁶⁴.
func (t *hashTree) addToDigests(bucket int, delta uint64) {
	group := bucket / fanout
	t.rootDigest += delta
	t.groupDigests[group] += delta
	t.bucketDigests[group][bucket%fanout] += delta
}

// contribution returns what the entry adds to the digests of a tree with the given cutoff.
func (e hashedEntry) contribution(cutoff int64) uint64 {
	if e.deleted && e.time < cutoff {
		return 0
	}
	return e.hash
}

// tombstoneCutoff returns the cutoff for the wall clock's timestamp. It lies between half and three
// quarters of tombstoneAge in the past, and moves in steps, so that nodes agree on it nearly all
// the time although their clocks differ.
func tombstoneCutoff(wall int64, tombstoneAge time.Duration) int64 {
	step := tombstoneAge.Microseconds() / 4
	return (wall/step - 2) * step
}

// bucketOf returns the index of a key's bucket.
func bucketOf(key string) int { return int(hash64([]byte(key)) % numBuckets) }

// hash64 returns the first 64 bits of the SHA-256 hash of b.
func hash64(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:])
}
