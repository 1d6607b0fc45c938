package bench

// This file benchmarks push/pull, joins and member list queries with 10,000 members.

import (
	"bytes"
	"net"
	"runtime"
	"testing"

	"github.com/memberlist/memberlist/compare/bench/lib"
	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

const manyMembers = 10_000

// BenchmarkPushPullIn measures a push/pull from a peer that knows the same members. The node
// reads the remote state, sends its own, and finds nothing new.
func BenchmarkPushPullIn(b *testing.B) {
	for _, c := range []struct {
		name string
		variant
		meta       int
		numMembers int
	}{
		{"plain", plain, 0, manyMembers},
		{"meta+aes", aes, 100, manyMembers},
		{"meta+lzw", lzw, 100, manyMembers},
		{"small", lzw, 100, 16},
	} {
		b.Run(c.name, func(b *testing.B) {
			stream := c.outboundStream(wire.PushPull(members(c.numMembers, c.meta), false, []byte{1}))
			n := c.fixture(b, "pushpull/"+c.name, func() *node {
				n := c.newNode(b, nil)
				n.mergeMembers(b, stream)
				return n
			})
			m := newMeter(b)
			for range b.N {
				n.mergeMembers(b, stream)
			}
			m.report(b.N)
		})
	}
}

// stubDialer returns a dial function whose connections respond with content.
func stubDialer(content []byte) func() net.Conn {
	return func() net.Conn { return &memConn{in: bytes.NewReader(content)} }
}

// BenchmarkJoin10k measures a Join in which the node learns of 10,000 members.
func BenchmarkJoin10k(b *testing.B) {
	state := wire.PushPull(members(manyMembers, 0), true, []byte{1})
	m := newMeter(b)
	for range b.N {
		m.pause()
		n := plain.newNode(b, nil)
		n.transport.dial = stubDialer(state)
		runtime.GC()
		m.resume()
		n.joinPeer(b)
		m.pause()
		n.stop(b)
		m.resume()
	}
	m.report(b.N)
}

func (n *node) joinPeer(b *testing.B) {
	b.Helper()
	if _, err := n.Join([]string{peer.Name + "/" + peerAddr.String()}); err != nil {
		b.Fatal(err)
	}
	await(b, n.delegate.merged, "the merge")
}

func (n *node) stop(b *testing.B) {
	b.Helper()
	if err := n.Shutdown(); err != nil {
		b.Fatal(err)
	}
}

// BenchmarkHeapPerMember adds 10,000 members to a node, waits until its broadcast queue is empty,
// and measures the heap.
func BenchmarkHeapPerMember(b *testing.B) {
	for _, c := range []struct {
		name string
		meta int
	}{{"meta-0", 0}, {"meta-64", 64}} {
		b.Run(c.name, func(b *testing.B) {
			var perMember float64
			for range b.N {
				n := plain.newNode(b, func(c *lib.Config) { c.RetransmitMult = 0 })
				n.drain(b)
				before := report.HeapInUse()
				n.transport.dial = stubDialer(wire.PushPull(withPeer(members(manyMembers, c.meta)), true, []byte{1}))
				n.joinPeer(b)
				n.transport.dial = nil
				n.drain(b)
				perMember += (report.HeapInUse() - before) / manyMembers
				n.stop(b)
			}
			b.ReportMetric(perMember/float64(b.N), "heap-B/member")
		})
	}
}

// BenchmarkMembers, BenchmarkNumMembers and BenchmarkLocalNode call these methods on a node
// that knows 10,000 others.
func BenchmarkMembers(b *testing.B) {
	n := bigNode(b)
	defer runtime.KeepAlive(newBallast())
	m := newMeter(b)
	for range b.N {
		if got := len(n.Members()); got != manyMembers+1 {
			b.Fatal(got)
		}
	}
	m.report(b.N)
}

func BenchmarkNumMembers(b *testing.B) {
	n := bigNode(b)
	m := newMeter(b)
	for range b.N {
		if got := n.NumMembers(); got != manyMembers+1 {
			b.Fatal(got)
		}
	}
	m.report(b.N)
}

func BenchmarkLocalNode(b *testing.B) {
	n := bigNode(b)
	m := newMeter(b)
	for range b.N {
		if n.LocalNode().Name != selfName {
			b.Fatal("LocalNode returned another node")
		}
	}
	m.report(b.N)
}

// newBallast returns memory to hold while a benchmark allocates and discards 80 KB slices. With a
// small heap, garbage collection would dominate the time, and would run more often for the library
// with the smaller heap.
func newBallast() []byte { return make([]byte, 64<<20) }

func bigNode(b *testing.B) *node {
	return plain.fixture(b, "big", func() *node {
		n := plain.newNode(b, nil)
		n.mergeMembers(b, wire.PushPull(members(manyMembers, 0), false, []byte{1}))
		return n
	})
}
