package bench

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"

	"github.com/memberlist/memberlist/compare/bench/lib"
)

const deepQueue = 100_000

// namedBroadcast is a broadcast about a node, like those of the library itself.
type namedBroadcast struct {
	name string
	msg  []byte
}

func (r *namedBroadcast) Name() string                   { return r.name }
func (r *namedBroadcast) Message() []byte                { return r.msg }
func (r *namedBroadcast) Finished()                      {}
func (r *namedBroadcast) Invalidates(lib.Broadcast) bool { return false }

// uniqueBroadcast is a broadcast that does not replace others, like those of programs.
type uniqueBroadcast struct{ msg []byte }

func (n *uniqueBroadcast) UniqueBroadcast()               {}
func (n *uniqueBroadcast) Message() []byte                { return n.msg }
func (n *uniqueBroadcast) Finished()                      {}
func (n *uniqueBroadcast) Invalidates(lib.Broadcast) bool { return false }

// messages of 60 to 99 bytes, like alive messages with little metadata
var broadcastPayloads = func() (texts [40][]byte) {
	for i := range texts {
		texts[i] = sampleText(60+i, i)
	}
	return texts
}()

func newNamedBroadcast(name string) *namedBroadcast {
	return &namedBroadcast{name, broadcastPayloads[rand.IntN(len(broadcastPayloads))]}
}

// filledQueue returns a queue with one rumour about each of 100,000 nodes. It sends each
// broadcast the given number of times.
func filledQueue(transmits int) (q *lib.TransmitLimitedQueue, names []string) {
	q = &lib.TransmitLimitedQueue{NumNodes: func() int { return 1 }, RetransmitMult: transmits}
	names = make([]string, deepQueue)
	for i := range names {
		names[i] = fmt.Sprintf("node-%06d.dc1.example", i)
		q.QueueBroadcast(newNamedBroadcast(names[i]))
	}
	runtime.GC()
	return q, names
}

// BenchmarkQueuePut queues newer rumours about nodes that already have one in the queue.
func BenchmarkQueuePut(b *testing.B) {
	q, names := filledQueue(24)
	rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	runtime.GC()
	m := newMeter(b)
	for i := range b.N {
		q.QueueBroadcast(newNamedBroadcast(names[i%len(names)]))
	}
	m.report(b.N)
}

// BenchmarkQueueGet gets the broadcasts for many packets.
func BenchmarkQueueGet(b *testing.B) {
	q, _ := filledQueue(1 << 20)
	m := newMeter(b)
	for range b.N {
		if len(q.GetBroadcasts(2, packetSize)) == 0 {
			b.Fatal("empty")
		}
	}
	m.report(b.N)
}

// BenchmarkQueueContended has eight writers and one reader on a long queue. An operation is one
// put for each writer, and one get that returns slightly fewer broadcasts, each of which is
// sent once. So the queue grows slowly: by half of its length in 140,000 operations, with
// either library.
func BenchmarkQueueContended(b *testing.B) {
	const round = 500 // in each round the reader waits for the writers
	q, _ := filledQueue(1)
	done := 0
	m := newMeter(b)
	for ; done < b.N; done += round {
		contend(q, round)
	}
	m.report(done)
}

func contend(q *lib.TransmitLimitedQueue, ops int) {
	const aboutEight = 660
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for i := range ops {
				q.QueueBroadcast(&uniqueBroadcast{broadcastPayloads[i%len(broadcastPayloads)]})
			}
		})
	}
	wg.Go(func() {
		for range ops {
			q.GetBroadcasts(2, aboutEight)
		}
	})
	wg.Wait()
}
