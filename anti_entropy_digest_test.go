package memberlist

// This file tests the digests of a view, as a whole and in buckets, and when a mismatch triggers a
// delta sync.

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
			if buckets := numBucketsFor(n, many); 8*buckets > 16*n || buckets > maxDigestBuckets {
				t.Fatalf("%d members have %d buckets", n, buckets)
			}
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

// If acks differ from the local digest for as long as gossip takes to spread, the node starts one
// delta sync, with the sender of the last ack.
func TestDeltaSyncStartsOnceOnPersistentMismatch(t *testing.T) {
	c := newCoreWithMembers(t, "a", "b")
	c.receiveDigest("a", 7)
	require.Empty(t, c.takeDeltaSyncs(), "gossip may still repair the difference")
	c.now = c.now.add(500 * time.Millisecond)
	c.receiveDigest("b", 7)
	require.Empty(t, c.takeDeltaSyncs())
	c.now = c.now.add(500 * time.Millisecond)
	c.receiveDigest("b", 8)
	require.Equal(t, []string{"b"}, c.takeDeltaSyncs())
	c.now = c.now.add(time.Second)
	c.receiveDigest("a", 7)
	c.now = c.now.add(time.Second)
	c.receiveDigest("a", 7)
	require.Empty(t, c.takeDeltaSyncs(), "only one delta sync runs at a time")

	c.antiEntropy.handleDeltaSyncResult(c.now, deltaSyncResult{changed: true})
	c.now = c.now.add(time.Second)
	require.Equal(t, []string{"b"}, c.persistMismatch(9), "the next delta sync may follow soon")
}

// Each case either explains the mismatch or is a reason not to act on it.
func TestDeltaSyncSkipsExplainedMismatch(t *testing.T) {
	for name, between := range map[string]func(c *testCore){
		"matching ack":       func(c *testCore) { c.receiveDigest("a", c.antiEntropy.viewDigest()) },
		"local view changed": func(c *testCore) { c.receiveAlive("a", 2); c.discardOutput() },
		"updates queued":     func(c *testCore) { c.gossip.broadcast("x", []byte{1}, nil) },
		"local node left":    func(c *testCore) { c.leaver.leave(c.now, time.Second); c.discardOutput() },
		"suspect partner": func(c *testCore) {
			m := c.find("b")
			c.table.setNode(m, m.node.withState(StateSuspect), m.incarnation, c.now)
		},
		"no periodic push/pull": func(c *testCore) { c.cfg.PushPullInterval = 0 },
		"no probes":             func(c *testCore) { c.cfg.ProbeInterval = 0 },
	} {
		c := newCoreWithMembers(t, "a", "b")
		c.receiveDigest("a", 7)
		between(c)
		c.now = c.now.add(time.Second)
		c.receiveDigest("b", 7)
		require.Empty(t, c.takeDeltaSyncs(), name)
	}
}

// A difference that a delta sync fails to repair is left to the periodic push/pull. It does not
// prevent delta syncs for other differences.
func TestDeltaSyncTriesPermanentDifferenceOnce(t *testing.T) {
	c := newCoreWithMembers(t, "a", "b")
	count := 0
	for end := c.now.add(time.Hour); c.now < end; {
		if len(c.persistMismatch(7)) > 0 {
			c.antiEntropy.handleDeltaSyncResult(c.now, deltaSyncResult{})
			count++
		}
	}
	require.Equal(t, 1, count)

	// An update that reaches both nodes changes their digests, but not the difference between them.
	diff := c.antiEntropy.viewDigest() ^ 7
	c.addMembers("c")
	require.Empty(t, c.persistMismatch(c.antiEntropy.viewDigest()^diff))

	requireLen(t, c.persistMismatch(8), 1, "a new difference triggers a delta sync immediately")
}

// Several permanent differences, which arise if only some nodes reject a member, cost at most twice
// as much as one.
func TestDeltaSyncSharesBackoffAcrossDifferences(t *testing.T) {
	c := newCoreWithMembers(t, "a", "b")
	count := 0
	for i, end := uint64(0), c.now.add(time.Hour); c.now < end; i++ {
		if len(c.persistMismatch(7+i%3)) > 0 {
			c.antiEntropy.handleDeltaSyncResult(c.now, deltaSyncResult{})
			count++
		}
	}
	require.Less(t, count, 250, "two per 30 s, plus a few at the start")
}

// Forged digests cost one delta sync each time the backoff expires, and the backoff doubles.
func TestDeltaSyncBacksOffOnForgedDigests(t *testing.T) {
	c := newCoreWithMembers(t, "a", "b")
	count := 0
	for i := range 1800 {
		if len(c.persistMismatch(uint64(1000+i))) > 0 {
			c.antiEntropy.handleDeltaSyncResult(c.now, deltaSyncResult{})
			count++
		}
	}
	require.Less(t, count, 80, "about one per 30 s")
	c.now = c.now.add(3 * time.Minute)
	requireLen(t, c.persistMismatch(7), 1)
	c.antiEntropy.handleDeltaSyncResult(c.now, deltaSyncResult{})
	c.now = c.now.add(time.Second)
	requireLen(t, c.persistMismatch(8), 1, "the backoff has been reset")
}

// Neither views that turn out to be equal nor a failed delta sync count as a permanent difference.
// A failure does start the backoff.
func TestDeltaSyncHandlesEqualAndFailedResults(t *testing.T) {
	c := newCoreWithMembers(t, "a", "b")
	for range 5 {
		requireLen(t, c.persistMismatch(7), 1)
		c.antiEntropy.handleDeltaSyncResult(c.now, deltaSyncResult{equal: true})
	}
	requireLen(t, c.persistMismatch(7), 1)
	c.antiEntropy.handleDeltaSyncResult(c.now, deltaSyncResult{failed: true})
	c.receiveDigest("a", 7)
	c.now = c.now.add(c.cfg.disseminationTime())
	c.receiveDigest("b", 7)
	require.Empty(t, c.takeDeltaSyncs(), "the next delta sync waits for the backoff")
}
