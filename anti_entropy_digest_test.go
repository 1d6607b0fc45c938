package memberlist

// This file tests the digests of a view, as a whole and in buckets.

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// digestFromRecords computes the digest of the core's view from scratch.
func (c *testCore) digestFromRecords() uint64 {
	return digestBuckets(c.appendRecords(0, nil), 0, 1).total()
}

// The table maintains its digest incrementally, so every kind of change has to update it.
func TestDigestTracksEveryChange(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	c := newTestCore(t)
	names := append(nodeNames("n", 6), "me")
	for step := range 3000 {
		name, from := names[rng.IntN(len(names))], names[rng.IntN(len(names))]
		incarnation := uint32(1 + rng.IntN(1+step/100))
		switch rng.IntN(6) {
		case 0, 1:
			c.receiveAlive(name, incarnation, withMeta(fmt.Sprint(rng.IntN(3))))
		case 2:
			c.receiveAlive(name, incarnation, withPort(uint16(1+rng.IntN(2))))
		case 3:
			c.receiveSuspect(name, incarnation, from)
		case 4:
			c.receiveDead(name, incarnation, from)
		case 5:
			c.advance(time.Duration(rng.IntN(3000)) * time.Millisecond)
		}
		require.Equal(t, c.digestFromRecords(), c.table.digest, "step %d", step)
	}
	c.leaver.leave(c.now, time.Second)
	require.Equal(t, c.digestFromRecords(), c.table.digest)
	require.Equal(t, c.table.digest, c.antiEntropy.viewDigest(), "a node that has left still reports its digest")
}

// Every field of a member affects the digest. Whether the member is alive or suspect does not, and
// neither does the representation of its address (W92).
func TestDigestCoversMemberFields(t *testing.T) {
	digestOf := func(change func(a *alive)) uint64 {
		a := aliveOf("node", 7, withMeta("meta"))
		change(a)
		m := member{incarnation: a.Incarnation}
		m.node = newNode(a.Node.clone(), a.Addr, a.Port, a.Meta, a.Vsn, StateAlive)
		return m.digest()
	}
	same := digestOf(func(*alive) {})
	require.Equal(t, same, digestOf(func(a *alive) { a.Addr = addrPortOf(a.Addr, 0).Addr().AsSlice() }))
	require.Equal(t, same, digestOf(func(a *alive) { b := addrPortOf(a.Addr, 0).Addr().As16(); a.Addr = b[:] }))
	seen := []uint64{same}
	for name, change := range map[string]func(a *alive){
		"incarnation":    func(a *alive) { a.Incarnation++ },
		"name":           func(a *alive) { a.Node = borrow("nodes") },
		"trailing zero":  func(a *alive) { a.Node = borrow("node\x00") },
		"field boundary": func(a *alive) { a.Node, a.Meta = borrow("nodem"), []byte("eta") },
		"address":        func(a *alive) { a.Addr = []byte{1, 2, 3, 4} },
		"no address":     func(a *alive) { a.Addr = nil },
		"port":           func(a *alive) { a.Port++ },
		"metadata":       func(a *alive) { a.Meta = []byte("meta and more") },
		"no metadata":    func(a *alive) { a.Meta = nil },
		"versions":       func(a *alive) { a.Vsn = []byte{1, 5, 2, 0, 0, 1} },
	} {
		got := digestOf(change)
		require.NotContains(t, seen, got, name)
		seen = append(seen, got)
	}
	m := member{node: newNode("node", addrOfTestNode("node"), 7946, []byte("meta"), testVersions(), StateSuspect), incarnation: 7}
	require.Equal(t, same, m.digest(), "a suspect is a member")
	m.node = m.node.withState(StateDead)
	require.Zero(t, m.digest())
}

// Every node must compute exactly the hash that the wire format specifies (W92).
func TestDigestHashMatchesWireFormat(t *testing.T) {
	require.EqualValues(t, uint64(0xba8eb8f5bb761693), hashBytes(0, "node"))
	require.EqualValues(t, hashBytes(5, []byte("a name of more bytes")), hashBytes(5, "a name of more bytes"))
	n := newNode("node", []byte{10, 0, 0, 1}, 7946, []byte("meta"), testVersions(), StateAlive)
	require.EqualValues(t, uint64(0xa8d21a7a40650dea), hashNodeData(hashBytes(0, n.Name), n, 3))
}

// The bucket digests show where two views differ, and the records for a bucket are those whose
// names hash into it (W93, W94).
func TestDigestBucketsLocateDifferences(t *testing.T) {
	var ours []nodeRecord
	for _, name := range nodeNames("n", 300) {
		ours = append(ours, nodeRecord{node: testNode(name, StateAlive), incarnation: 1})
	}
	theirs := slices.Clone(ours)
	theirs[7].incarnation = 2
	theirs[8].node = theirs[8].node.withState(StateDead)
	theirs = slices.Delete(theirs, 9, 10)
	for _, buckets := range []int{1, 2, 8, 64, 4096} {
		a, b := digestBuckets(ours, 99, buckets), digestBuckets(theirs, 99, buckets)
		require.NotEqual(t, a.total(), b.total())
		parsed, ok := parseBucketDigests(b.encode())
		require.True(t, ok)
		require.Equal(t, b, parsed)
		set := a.diff(parsed)
		require.True(t, set.hasSize(buckets))
		found := set.appendRecords(nil, ours, 99, buckets)
		for _, i := range []int{7, 8, 9} {
			require.Contains(t, found, ours[i])
		}
		require.LessOrEqual(t, len(found), 3+6*300/buckets+3)
		require.Contains(t, set.appendRecords(nil, theirs, 99, buckets), theirs[8], "dead nodes are included")
	}
	require.Equal(t, bucketSet{1}, digestBuckets(ours, 1, 1).diff(digestBuckets(theirs, 1, 1)))
	require.NotEqual(t, digestBuckets(ours, 1, 1), digestBuckets(ours, 2, 1), "the digest depends on the seed")
}

// Bucket digests are rejected unless their number is a valid bucket count (W94).
func TestDigestBucketsRejectInvalidCount(t *testing.T) {
	for _, size := range []int{0, 1, 7, 9, 24, 8 * 3, 8 * maxDigestBuckets * 2, 8*maxDigestBuckets + 8} {
		_, ok := parseBucketDigests(make([]byte, size))
		require.False(t, ok, "%d bytes", size)
	}
	for _, buckets := range []int{1, 2, 4096} {
		_, ok := parseBucketDigests(make([]byte, 8*buckets))
		require.True(t, ok)
	}
}

// A view is divided into few enough buckets that their digests are shorter than its records.
func TestDigestBucketCountScalesWithView(t *testing.T) {
	for _, many := range []bool{false, true} {
		require.Equal(t, 1, numBucketsFor(0, many))
		require.Equal(t, 1, numBucketsFor(maxSingleBucketMembers, many))
		for n := maxSingleBucketMembers + 1; n < 20_000; n++ {
			buckets := numBucketsFor(n, many)
			require.LessOrEqual(t, 8*buckets, 16*n)
			require.LessOrEqual(t, buckets, maxDigestBuckets)
		}
	}
	require.Equal(t, 128, numBucketsFor(512, false))
	require.Equal(t, 512, numBucketsFor(512, true))
	require.Equal(t, 4096, numBucketsFor(1<<20, true))
}

func TestDigestOfMemberDoesNotAllocate(t *testing.T) {
	m := member{node: testNode("a node with a longer name", StateAlive), incarnation: 7}
	require.Zero(t, testing.AllocsPerRun(20, func() { _ = m.digest() }))
}
