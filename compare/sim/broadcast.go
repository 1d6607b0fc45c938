package sim

// This file measures the dissemination of user broadcasts.

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// broadcastCluster is a cluster whose nodes rebroadcast user broadcasts. It records when each
// broadcast was sent and which nodes have received it.
type broadcastCluster struct {
	*Cluster

	mu   sync.Mutex
	sent []broadcast
	seen []map[int]bool // for each node, the numbers of the broadcasts that it knows
}

// broadcast is the record of a user broadcast.
type broadcast struct {
	at       time.Duration
	received int           // number of nodes that received it, excluding the sender
	copies   int           // number of receptions, including duplicates
	complete time.Duration // when the last node received it
}

// gossiper is an application that adds each new message to the library's queue, as Serf and
// Alertmanager do.
type gossiper struct {
	node.NoDelegate
	cluster *broadcastCluster
	number  int
}

// newBroadcastCluster forms a cluster of gossipers and lets it settle.
func newBroadcastCluster(options ClusterOptions) *broadcastCluster {
	b := &broadcastCluster{}
	for range options.Size + options.Spare {
		b.seen = append(b.seen, map[int]bool{})
	}
	options.Delegate = func(number int) node.Delegate { return gossiper{cluster: b, number: number} }
	b.Cluster = NewCluster(options)
	must(b.Form())
	time.Sleep(30 * time.Second)
	return b
}

// sendBroadcasts sends count broadcasts of 64 bytes, each from the node that from returns, and
// sleeps for pause after each.
func (b *broadcastCluster) sendBroadcasts(count int, pause time.Duration, from func() int) {
	for range count {
		b.sendBroadcast(from(), 64)
		time.Sleep(pause)
	}
}

// sendBroadcast queues a new broadcast of size bytes at a node.
func (b *broadcastCluster) sendBroadcast(sender, size int) {
	b.mu.Lock()
	number := len(b.sent)
	b.sent = append(b.sent, broadcast{at: b.Net.Now()})
	b.seen[sender][number] = true
	b.mu.Unlock()

	msg := binary.BigEndian.AppendUint32(nil, uint32(number))
	for k := len(msg); k < size; k++ { // incompressible content
		msg = append(msg, byte(uint32(number*k+k)*2654435761>>13))
	}
	b.Node(sender).Queue(msg)
}

// numDeliveries returns the number of broadcasts that some nodes have received, summed over those
// nodes and excluding duplicates. None of the nodes may have sent a broadcast.
func (b *broadcastCluster) numDeliveries(receivers []int) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	count := 0
	for _, number := range receivers {
		count += len(b.seen[number])
	}
	return count
}

// NotifyMsg records a message and rebroadcasts it if it is new.
func (g gossiper) NotifyMsg(msg []byte) {
	b, number := g.cluster, int(binary.BigEndian.Uint32(msg))
	b.mu.Lock()
	isNew := !b.seen[g.number][number]
	b.seen[g.number][number] = true
	b.sent[number].copies++
	if isNew {
		b.sent[number].received++
		b.sent[number].complete = b.Net.Now()
	}
	b.mu.Unlock()
	if n := b.Node(g.number); isNew && n != nil {
		n.Queue(append([]byte(nil), msg...))
	}
}
