package bench

// This file creates the node under test, and encodes the input that the benchmarks feed to it.

import (
	"bytes"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/memberlist/memberlist/compare/bench/lib"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

const (
	selfName = "self.dc1.example"
	label    = "bench"
)

var keys = [][]byte{[]byte("0123456789abcdef"), []byte("fedcba9876543210"), []byte("the third key !!")}

// variant is a combination of label, compression and encryption.
type variant struct {
	name  string
	lzw   bool
	keys  [][]byte // the peer encrypts with the last key
	label string
}

var (
	plain   = variant{name: "plain"}
	lzw     = variant{name: "lzw", lzw: true}
	aes     = variant{name: "aes", keys: keys[:1]}
	labeled = variant{name: "label+aes+lzw", lzw: true, keys: keys[:1], label: label}
)

// packet frames a message or compound message as a packet (W2 in docs/reference/wire.md).
func (v variant) packet(msg []byte) []byte {
	if v.lzw {
		if c := wire.Compress(msg); len(c) < len(msg) {
			msg = c
		}
	}
	if len(v.keys) > 0 {
		msg = wire.Seal(v.keys[len(v.keys)-1], []byte(v.label), msg)
	}
	if v.label != "" {
		msg = wire.Label(v.label, msg)
	}
	return msg
}

// stream frames a message for a stream (W3 in docs/reference/wire.md).
func (v variant) stream(msg []byte) []byte {
	if v.lzw {
		msg = wire.Compress(msg)
	}
	if len(v.keys) > 0 {
		msg = wire.SealFrame(v.keys[len(v.keys)-1], v.label, msg)
	}
	return msg
}

// outboundStream is like stream, but adds the label header that the initiating side sends.
func (v variant) outboundStream(msg []byte) []byte {
	if v.label == "" {
		return v.stream(msg)
	}
	return wire.Label(v.label, v.stream(msg))
}

// config returns a configuration with all periodic tasks disabled.
func (v variant) config() *lib.Config {
	c := lib.DefaultLANConfig()
	c.Name = selfName
	c.LogOutput = lib.LogFile()
	c.EnableCompression = v.lzw
	c.Label = v.label
	if len(v.keys) > 0 {
		ring, err := lib.NewKeyring(v.keys, v.keys[0])
		if err != nil {
			panic(err) // unreachable: the benchmark's keys are valid
		}
		c.Keyring = ring
	}
	disablePeriodicTasks(c)
	c.HandoffQueueDepth = 1 << 14
	return c
}

// node is a running node on a memTransport. Its delegates let the benchmark observe what it has
// handled.
type node struct {
	*lib.Memberlist
	variant
	transport *memTransport
	delegate  *countingDelegate
	events    *markerEvents
}

func (v variant) newNode(b *testing.B, adjust func(*lib.Config)) *node {
	b.Helper()
	n := &node{variant: v, transport: newMemTransport(), delegate: newCountingDelegate(), events: newMarkerEvents()}
	c := v.config()
	c.Transport = n.transport
	c.Delegate = n.delegate
	c.Events = n.events
	if adjust != nil {
		adjust(c)
	}
	n.Memberlist = createNode(b, c)
	return n
}

// fixture returns a node that is shared by all runs in the process, because package testing runs a
// benchmark several times and creating a cluster is slow.
func (v variant) fixture(b *testing.B, kind string, make func() *node) *node {
	b.Helper()
	key := kind + "/" + v.name
	if fixtures[key] == nil {
		fixtures[key] = make()
	}
	return fixtures[key]
}

var fixtures = map[string]*node{}

// mergeMembers sends the node a push/pull stream, as a peer would. It returns once the members have
// been merged and the stream is closed.
func (n *node) mergeMembers(b *testing.B, stream []byte) {
	b.Helper()
	closed := make(chan struct{})
	n.transport.streams <- &memConn{in: bytes.NewReader(stream), closed: closed}
	await(b, n.delegate.merged, "the merge")
	await(b, closed, "the end of the stream")
}

// members returns the members of a synthetic cluster.
func members(count, metaLen int) []wire.Member {
	ms := make([]wire.Member, count)
	for i := range ms {
		ms[i] = wire.Member{
			Name:        fmt.Sprintf("node-%05d.dc1.example", i),
			Addr:        []byte{10, 1, byte(i >> 8), byte(i)},
			Port:        7946,
			Meta:        sampleText(metaLen, i),
			Incarnation: firstIncarnation,
		}
	}
	return ms
}

// firstIncarnation is large enough for all incarnations to have the same encoded length.
const firstIncarnation = 1 << 20

// sampleText returns text that resembles application metadata and messages: words, numbers and
// punctuation. It is moderately compressible.
func sampleText(size, seed int) []byte {
	if size == 0 {
		return nil
	}
	b := make([]byte, 0, size+40)
	for x := uint32(seed)*2654435761 + 1; len(b) < size; x = x*1664525 + 1013904223 {
		b = fmt.Appendf(b, `{"role":"web","id":%d,"zone":"%c%x"},`, x>>12, 'a'+x>>29, x>>20)
	}
	return b[:size]
}

// counter counts a node's actions, and signals when a target is reached.
type counter struct {
	atomic.Int64
	target  atomic.Int64
	reached chan struct{} // signaled when the count reaches target
}

func newCounter() *counter { return &counter{reached: make(chan struct{}, 1)} }

// expect requests a signal on reached after n more calls of add.
func (c *counter) expect(n int) { c.target.Store(c.Load() + int64(n)) }

func (c *counter) add() {
	if c.Add(1) == c.target.Load() {
		c.reached <- struct{}{}
	}
}

// feed repeatedly sends a batch of packets to the node, and waits after each batch until counter
// has grown by expected. A batch counts as ops operations.
func (n *node) feed(b *testing.B, contents [][]byte, counter *counter, expected, ops int) {
	feed := newBatch(contents)
	done := 0
	m := newMeter(b)
	for done < b.N {
		m.pause()
		packets := feed.reset()
		counter.expect(expected)
		m.resume()
		for _, p := range packets {
			n.transport.packets <- p
		}
		await(b, counter.reached, "the packets to be handled")
		done += ops
	}
	m.report(done)
}

// countingDelegate counts user messages and merges.
type countingDelegate struct {
	messages *counter
	merged   chan struct{} // signaled after each push/pull with user state
}

func newCountingDelegate() *countingDelegate {
	return &countingDelegate{messages: newCounter(), merged: make(chan struct{}, 1)}
}

func (d *countingDelegate) NotifyMsg([]byte)                { d.messages.add() }
func (d *countingDelegate) NodeMeta(int) []byte             { return nil }
func (d *countingDelegate) GetBroadcasts(int, int) [][]byte { return nil }
func (d *countingDelegate) LocalState(bool) []byte          { return nil }
func (d *countingDelegate) MergeRemoteState([]byte, bool)   { d.merged <- struct{}{} }

// await waits for a signal from the node, and fails the benchmark after 30 seconds.
func await(b *testing.B, signal <-chan struct{}, what string) {
	b.Helper()
	select { // avoid creating a timer if the signal is already there
	case <-signal:
		return
	default:
	}
	t := time.NewTimer(30 * time.Second)
	defer t.Stop()
	select {
	case <-signal:
	case <-t.C:
		b.Fatalf("%s: timed out after 30 s waiting for %s", lib.Name, what)
	}
}
