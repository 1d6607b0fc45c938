package bench

// This file has the benchmarks that use real loopback sockets.

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/memberlist/memberlist/compare/bench/lib"
	"github.com/memberlist/memberlist/compare/internal/report"
)

// loopbackConfig returns the configuration of a node on real sockets.
func loopbackConfig(name string) *lib.Config {
	c := lib.DefaultLANConfig()
	c.Name = name
	c.BindAddr, c.BindPort = "127.0.0.1", 0
	c.LogOutput = lib.LogFile()
	return c
}

func createNode(b *testing.B, c *lib.Config) *lib.Memberlist {
	b.Helper()
	m, err := lib.Create(c)
	if err != nil {
		b.Fatal(err)
	}
	return m
}

// pair is a sender and a receiver on loopback. The receiver counts the messages.
type pair struct {
	from     *lib.Memberlist
	to       *lib.Node
	received *countingDelegate
}

// newPair creates two nodes with all periodic tasks disabled.
func newPair(b *testing.B, adjust func(*lib.Config)) *pair {
	b.Helper()
	p := &pair{received: newCountingDelegate()}
	quiet := func(name string) *lib.Config {
		c := loopbackConfig(name)
		disablePeriodicTasks(c)
		adjust(c)
		return c
	}
	receiver := quiet("receiver")
	receiver.Delegate = p.received
	to := createNode(b, receiver)
	p.from = createNode(b, quiet("sender"))
	p.to = to.LocalNode()
	b.Cleanup(func() {
		_ = p.from.Shutdown()
		_ = to.Shutdown()
	})
	return p
}

// BenchmarkUDP sends 512-byte user messages between two nodes, with few enough in flight that none
// is dropped.
func BenchmarkUDP(b *testing.B) {
	for _, c := range []struct {
		name string
		lzw  bool
	}{{"default", true}, {"plain", false}} {
		b.Run(c.name, func(b *testing.B) {
			p := newPair(b, func(cfg *lib.Config) { cfg.EnableCompression = c.lzw })
			msg := sampleText(512, 1)
			m := newMeter(b)
			p.sendWindowed(b, msg)
			m.report(b.N)
		})
	}
}

func (p *pair) sendWindowed(b *testing.B, msg []byte) {
	const window = 16
	for sent := 0; sent < b.N; {
		n := min(window, b.N-sent)
		p.received.messages.expect(n)
		for range n {
			if err := p.from.SendBestEffort(p.to, msg); err != nil {
				b.Fatal(err)
			}
		}
		await(b, p.received.messages.reached, "messages")
		sent += n
	}
}

// BenchmarkUDPFlood sends as fast as it can. It reports how many messages arrive per second, and
// the percentage lost.
func BenchmarkUDPFlood(b *testing.B) {
	p := newPair(b, func(c *lib.Config) { c.EnableCompression = false })
	msg := sampleText(512, 1)
	m := newMeter(b)
	start := time.Now()
	for range b.N {
		if err := p.from.SendBestEffort(p.to, msg); err != nil {
			b.Fatal(err)
		}
	}
	arrived, last, _ := awaitCount(b.N, 50*time.Millisecond, p.received.messages.Load)
	m.report(b.N)
	reportFlood(b, arrived, last.Sub(start))
}

func reportFlood(b *testing.B, arrived int64, took time.Duration) {
	b.ReportMetric(float64(arrived)/took.Seconds(), "arrived/s")
	b.ReportMetric(100-100*float64(arrived)/float64(b.N), "lost-%")
}

// awaitCount waits until count reaches expected or, because messages may be lost, has not changed
// for idleTimeout. It returns the count, and the wall-clock time and CPU time at its last change.
func awaitCount(expected int, idleTimeout time.Duration, count func() int64) (n int64, at time.Time, cpu time.Duration) {
	at, cpu = time.Now(), report.ProcessTime()
	for ; n < int64(expected) && time.Since(at) < idleTimeout; time.Sleep(idleTimeout / 200) {
		if now := count(); now != n {
			n, at, cpu = now, time.Now(), report.ProcessTime()
		}
	}
	return n, at, cpu
}

// BenchmarkSendReliable sends user messages over TCP, one at a time.
func BenchmarkSendReliable(b *testing.B) {
	for _, c := range []struct {
		name string
		size int
		lzw  bool
		key  []byte
	}{
		{"1KiB-default", 1 << 10, true, nil},
		{"1MiB-default", 1 << 20, true, nil},
		{"1MiB-aes", 1 << 20, false, keys[0]},
	} {
		b.Run(c.name, func(b *testing.B) {
			p := newPair(b, func(cfg *lib.Config) {
				cfg.EnableCompression = c.lzw
				cfg.SecretKey = c.key
			})
			msg := sampleText(c.size, 1)
			m := newMeter(b)
			for range b.N {
				p.received.messages.expect(1)
				if err := p.from.SendReliable(p.to, msg); err != nil {
					b.Fatal(err)
				}
				await(b, p.received.messages.reached, "the message")
			}
			m.report(b.N)
		})
	}
}

// startCluster starts size nodes on loopback, which all join through the first.
func startCluster(b *testing.B, size int, adjust func(i int, c *lib.Config)) []*lib.Memberlist {
	b.Helper()
	nodes := make([]*lib.Memberlist, size)
	for i := range nodes {
		c := loopbackConfig(fmt.Sprintf("node-%02d.dc1.example", i))
		if adjust != nil {
			adjust(i, c)
		}
		nodes[i] = createNode(b, c)
		if i > 0 {
			if _, err := nodes[i].Join([]string{nodes[0].LocalNode().Address()}); err != nil {
				b.Fatal(err)
			}
		}
	}
	return nodes
}

// awaitMembers waits until the cluster has converged, or until no node has learned of a new member
// for idleTimeout. It returns the CPU time at the last progress.
func awaitMembers(nodes []*lib.Memberlist, idleTimeout time.Duration) time.Duration {
	_, _, cpu := awaitCount(len(nodes)*len(nodes), idleTimeout, func() (sum int64) {
		for _, n := range nodes {
			sum += int64(n.NumMembers())
		}
		return sum
	})
	return cpu
}

func shutDownAll(nodes []*lib.Memberlist) {
	for _, n := range nodes {
		_ = n.Shutdown()
	}
}

// gossipDelegate is the delegate of an application that spreads messages by gossip.
type gossipDelegate struct {
	*countingDelegate
	queue        *lib.TransmitLimitedQueue
	seen         sync.Map
	numDelivered *atomic.Int64 // first deliveries of a message to a node, summed over the cluster
}

func (s *gossipDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	return s.queue.GetBroadcasts(overhead, limit)
}

// NotifyMsg rebroadcasts a message the first time it arrives.
func (s *gossipDelegate) NotifyMsg(msg []byte) {
	text := string(msg)
	if _, known := s.seen.LoadOrStore(text, true); known {
		return
	}
	s.numDelivered.Add(1)
	s.queue.QueueBroadcast(&uniqueBroadcast{[]byte(text)})
}

// BenchmarkUserBroadcasts spreads user messages of 100 bytes in a cluster of 16 nodes. An
// operation is the first delivery of a message to a node.
func BenchmarkUserBroadcasts(b *testing.B) {
	const size, burst = 16, 50
	var delivered atomic.Int64
	delegates := make([]*gossipDelegate, size)
	nodes := startCluster(b, size, func(i int, c *lib.Config) {
		s := &gossipDelegate{countingDelegate: newCountingDelegate(), numDelivered: &delivered}
		s.queue = &lib.TransmitLimitedQueue{NumNodes: func() int { return size }, RetransmitMult: c.RetransmitMult}
		delegates[i], c.Delegate = s, s
		c.GossipInterval = 20 * time.Millisecond
	})
	defer shutDownAll(nodes)
	awaitMembers(nodes, time.Minute)
	m := newMeter(b)
	for done := 0; done < b.N; done += burst * (size - 1) {
		expected := int(delivered.Load()) + burst*(size-1)
		for i := range burst {
			s := delegates[i%size]
			text := fmt.Sprintf("%d/%d %s", done, i, sampleText(100, done+i))[:100]
			s.seen.Store(text, true)
			s.queue.QueueBroadcast(&uniqueBroadcast{[]byte(text)})
		}
		if n, _, _ := awaitCount(expected, time.Second, delivered.Load); n < int64(expected) {
			b.Logf("%d of %d messages arrived", n, expected)
		}
	}
	m.report(int(delivered.Load()))
}

// BenchmarkCluster64 starts 64 nodes with the LAN preset, which join through one seed and gossip.
func BenchmarkCluster64(b *testing.B) {
	var joining time.Duration
	for range b.N {
		start := report.ProcessTime()
		nodes := startCluster(b, 64, nil)
		// Each update is retransmitted only a few times, so one of the 4096 deliveries is often
		// missing until the next push/pull, a minute later.
		joining += awaitMembers(nodes, time.Second) - start
		shutDownAll(nodes)
	}
	b.ReportMetric(float64(joining)/float64(b.N), "joining-cpu-ns")
}

// BenchmarkCreate starts a node on loopback and shuts it down.
func BenchmarkCreate(b *testing.B) {
	m := newMeter(b)
	for range b.N {
		n := createNode(b, loopbackConfig("one"))
		if err := n.Shutdown(); err != nil {
			b.Fatal(err)
		}
	}
	m.report(b.N)
}

// BenchmarkOneNode measures the heap size and the number of goroutines of a single node.
func BenchmarkOneNode(b *testing.B) {
	const size = 20
	var heap, goroutines float64
	for range b.N {
		heapBefore, goroutinesBefore := report.HeapInUse(), runtime.NumGoroutine()
		nodes := make([]*lib.Memberlist, size)
		for i := range nodes {
			nodes[i] = createNode(b, loopbackConfig(fmt.Sprint("node-", i)))
		}
		heap += (report.HeapInUse() - heapBefore) / size
		goroutines += float64(runtime.NumGoroutine()-goroutinesBefore) / size
		shutDownAll(nodes)
		awaitGoroutines(goroutinesBefore)
	}
	b.ReportMetric(heap/float64(b.N), "heap-B/node")
	b.ReportMetric(goroutines/float64(b.N), "goroutines/node")
}

// awaitGoroutines waits up to a second for the number of goroutines to fall to n. Some goroutines
// may never exit.
func awaitGoroutines(n int) {
	for range 100 {
		if runtime.NumGoroutine() <= n {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}
