package sim

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// broadcastCluster is a cluster whose nodes send on user broadcasts. It records when each was sent, and which nodes
// have received it.
type broadcastCluster struct {
	*Cluster

	mu   sync.Mutex
	sent []broadcast
	seen []map[int]bool // the numbers of the broadcasts that each node knows
}

// broadcast is the record of a user broadcast.
type broadcast struct {
	at       time.Duration
	received int           // number of nodes that have it, without the sender
	copies   int           // how often it was received
	complete time.Duration // when the last node received it
}

// gossiper is a program that adds each new message to the library's queue, as Serf and Alertmanager
// do.
type gossiper struct {
	node.NoDelegate
	cluster *broadcastCluster
	number  int
}

// newBroadcastCluster starts a cluster.
func newBroadcastCluster(options ClusterOptions) *broadcastCluster {
	b := &broadcastCluster{}
	for range options.Size {
		b.seen = append(b.seen, map[int]bool{})
	}
	options.Delegate = func(number int) node.Delegate { return gossiper{cluster: b, number: number} }
	b.Cluster = NewCluster(options)
	must(b.Form())
	time.Sleep(30 * time.Second)
	return b
}

// sendBroadcasts sends broadcasts of 64 bytes with pauses.
func (b *broadcastCluster) sendBroadcasts(count int, pause time.Duration, from func() int) {
	for i := range count {
		msg := binary.BigEndian.AppendUint32(nil, uint32(i))
		for k := 4; k < 64; k++ { // content that does not compress
			msg = append(msg, byte(uint32(i*k+k)*2654435761>>13))
		}
		sender := from()
		b.mu.Lock()
		b.sent = append(b.sent, broadcast{at: b.Net.Now()})
		b.seen[sender][i] = true
		b.mu.Unlock()
		b.Node(sender).Queue(msg)
		time.Sleep(pause)
	}
}

// NotifyMsg sends on a message if it is new.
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
