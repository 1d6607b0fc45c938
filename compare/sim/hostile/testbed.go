package hostile

// This file provides the nodes, the attacker and the heap measurements of an experiment.

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"runtime"
	"runtime/metrics"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// heapLimit is the heap size at which an experiment is stopped.
const heapLimit = 2 << 30

// testbed is the environment of one experiment: a network, the nodes under attack, and a count of
// what the attacker has sent.
type testbed struct {
	*cluster.Cluster[struct{}]
	lib   node.Library
	quick bool
	heap  *sampler

	key []byte // the nodes' encryption key; may be nil
	in  int    // bytes that the attacker has sent
	cpu time.Duration
}

// Setup is a node's configuration and application. Zero values select the defaults.
type Setup struct {
	node.NoDelegate
	Key []byte
	Log io.Writer
	// OnMessage receives the user messages, and OnUpdate is called for each member update. Both may
	// block.
	OnMessage func([]byte)
	OnUpdate  func()
}

func (p Setup) NotifyMsg(msg []byte) {
	if p.OnMessage != nil {
		p.OnMessage(msg)
	}
}

func (p Setup) changed(kind string, _ node.Member) {
	if kind == "update" && p.OnUpdate != nil {
		p.OnUpdate()
	}
}

// victim is a node under attack.
type victim = cluster.Process[struct{}]

func newTestbed(lib node.Library, quick bool, heap *sampler) *testbed {
	c := cluster.New[struct{}](cluster.Options{Conditions: simnet.Conditions{SocketQueue: 4096}, Seed: 1})
	return &testbed{Cluster: c, lib: lib, quick: quick, heap: heap}
}

// must panics on a setup error, which must not be mistaken for a result of either library.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

// count returns the input size for this run: quick in a quick run, and otherwise full.
func (s *testbed) count(full, quick int) int {
	if s.quick {
		return quick
	}
	return full
}

// startMember starts the cluster's next node and joins it to the first node.
func (s *testbed) startMember(setup Setup) *victim {
	v := s.startUnjoined(setup, len(s.Up())+1)
	if v.Number > 1 {
		must(join(v, s.Process(1).Addr))
	}
	return v
}

// startUnjoined starts a node without peers at 10.0.0.number.
func (s *testbed) startUnjoined(setup Setup, number int) *victim {
	addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(number)}), 7946)
	v, err := s.Start(number, addr, func(v *victim, o *node.Options) {
		v.Library = s.lib
		o.Name, o.EnableCompression, o.Log = fmt.Sprintf("n%d", number), true, setup.Log
		o.Delegate, o.Changed = setup, setup.changed
		if setup.Key != nil {
			o.Keys = [][]byte{setup.Key}
		}
	})
	must(err)
	return v
}

func join(v *victim, addr netip.AddrPort) error {
	_, err := v.Join(addr.String())
	return err
}

// source opens one of the attacker's endpoints.
func (s *testbed) source(number int) *source {
	addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 9, byte(number >> 8), byte(number)}), 7946)
	f := &source{testbed: s, endpoint: s.Net.Listen(addr)}
	f.endpoint.OnPacket(func(buf []byte, _ net.Addr, _ time.Time) bool {
		f.packets.Add(1)
		f.bytes.Add(int64(len(buf)))
		return true
	})
	return f
}

// source is an endpoint of the attacker. It sends packets and counts the packets it receives.
type source struct {
	testbed  *testbed
	endpoint *simnet.Endpoint
	packets  atomic.Int64
	bytes    atomic.Int64
}

// send sends a packet and waits until it has been handled.
func (f *source) send(packet []byte, to *victim) {
	f.post(packet, to)
	time.Sleep(time.Millisecond)
}

// post sends a packet without waiting.
func (f *source) post(packet []byte, to *victim) {
	_, err := f.endpoint.Send(packet, to.Addr.String())
	must(err)
	f.testbed.in += len(packet)
}

// sendAll sends packets until the heap exceeds heapLimit, and reports whether it stopped early.
func (f *source) sendAll(packets [][]byte, to *victim) (stopped bool) {
	for _, p := range packets {
		f.send(p, to)
		if heapNow() > heapLimit {
			return true
		}
	}
	return false
}

// open opens a stream, writes to it, and leaves it open.
func (f *source) open(bytes []byte, to *victim) net.Conn {
	conn, err := f.endpoint.Dial(to.Addr.String(), time.Minute)
	must(err)
	_, err = conn.Write(bytes)
	must(err)
	f.testbed.in += len(bytes)
	return conn
}

// measureCPU runs f and adds its CPU time to the outcome.
func (s *testbed) measureCPU(f func()) {
	start := report.ProcessTime()
	f()
	s.cpu += report.ProcessTime() - start
}

// retainedHeap returns how much the live heap has grown after f has sent the input.
func (s *testbed) retainedHeap(input [][]byte, f func()) float64 {
	before := report.HeapInUse()
	s.measureCPU(f)
	after := report.HeapInUse()
	runtime.KeepAlive(input)
	return max(0, after-before)
}

// peakHeap returns the maximum growth of the heap while f runs.
func (s *testbed) peakHeap(f func()) float64 {
	before := report.HeapInUse()
	s.heap.peak.Store(uint64(before))
	s.measureCPU(f)
	return float64(s.heap.peak.Load()) - before
}

// sampler records the peak heap size. It runs outside the synctest bubble, because virtual time
// does not advance while a node is working.
type sampler struct {
	peak atomic.Uint64
	done chan struct{}
}

func startSampler() *sampler {
	s := &sampler{done: make(chan struct{})}
	go s.run()
	return s
}

func (s *sampler) run() {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-s.done:
			return
		case <-tick.C:
			s.peak.Store(max(s.peak.Load(), heapNow()))
		}
	}
}

// heapNow returns the size of all heap objects, including unreachable ones.
func heapNow() uint64 {
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

// findMember returns the node's entry for a member, or the zero value if it has none.
func findMember(v *victim, name string) node.Member {
	for _, m := range v.Members() {
		if m.Name == name {
			return m
		}
	}
	return node.Member{}
}

// lists reports whether the node lists a member with that name.
func lists(v *victim, name string) bool { return findMember(v, name).Name != "" }
