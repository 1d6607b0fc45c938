package hostile

// This file holds the cases with hostile packets.

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

// packetCases send packets that cost a node work, responses, log lines or memory.
var packetCases = []*Case{{
	Name:  "pings",
	Title: "Packets full of pings with a forged source",
	Input: "Two packets with 65,025 and 3,825 pings from the forged address of a third party, compressed",
	Unit:  Bytes, What: "traffic to the forged address, and amplification", Limit: 2 * 2 * 1400,
	Bound: "At most two pings per packet are acked, each with one packet of at most `UDPBufferSize`. Packets with more than 4096 parts are dropped.",
	Why:   "Each ping gets an ack, so a small packet causes a flood.",
	run:   pings,
}, {
	Name:  "indirect-pings",
	Title: "Packets full of indirect pings",
	Input: "Two packets with 5,100 and 3,825 indirect pings, compressed",
	Unit:  Number, What: "pings sent to the target", Limit: 2 * 2,
	Bound: "At most two indirect pings per packet are relayed.",
	Why:   "The node relays each request and waits for the ack.",
	run:   indirectPings,
}, {
	Name:  "relay-places",
	Title: "Indirect pings from one address",
	Input: "6,000 packets from one address with an indirect ping each, then one from another address",
	Unit:  Number, What: "pings sent to the target, and result of the other request", Limit: 2048,
	Bound: "At most 4096 pings are relayed at a time. A sender may hold only as many slots as are still free, so a single sender gets at most half of them.",
	Why:   "A single sender can exhaust a limit that all senders share. v0.7.0 has no limit.",
	run:   relaySlots,
}, {
	Name:  "failing-decompression",
	Title: "Decompression that fails",
	Input: "A datagram with compressed parts that are compressed again; each fails after 40 MiB",
	Unit:  Bytes, What: "peak heap size", Limit: 16 << 20,
	Bound: "All parts of a datagram together decompress to at most 1 MiB, including those that fail.",
	Why:   "If only successful decompression counts toward a limit, parts that fail cost the attacker nothing.",
	run:   failingDecompression,
}, {
	Name:  "one-large-packet",
	Title: "Packets with thousands of messages",
	Input: "A packet with 4,080 messages, and one with 65,025, compressed",
	Unit:  Bytes, What: "heap retained after 1 min of small packets", Limit: 1 << 20,
	Bound: "Lists and buffers that have grown beyond their usual size (1024 messages, 256 KiB) are not reused.",
	Why:   "A reused buffer stays as large as the largest packet.",
	run:   oneLargePacket, harmless: true,
}, {
	Name:  "user-messages",
	Title: "Large user messages to a slow application",
	Input: "User messages of 0.9 and 16 MiB, compressed, while `NotifyMsg` blocks",
	Unit:  Bytes, What: "heap retained", Limit: 18 << 20,
	Bound: "At most `HandoffQueueDepth` packets are queued, with a total of at most 16 MiB or `HandoffQueueDepth` × `UDPBufferSize`, whichever is more. That includes the packet being delivered.",
	Why:   "A queue that limits only the number of its entries can hold any number of bytes.",
	run:   userMessages,
}, {
	Name:  "events",
	Title: "Membership events for a slow application",
	Input: "Updates of a member while `NotifyUpdate` blocks",
	Unit:  Bytes, What: "heap retained, and whether the node acks a ping", Limit: 4 << 20,
	Bound: "When 8192 events are queued, each member's events are coalesced into at most two.",
	Why:   "An unbounded event queue keeps growing. v0.7.0 has no queue: it calls the application while holding its lock, so the node stops responding and is declared dead.",
	run:   events, real: true,
}, {
	Name:  "long-log-lines",
	Title: "Long log lines",
	Input: "Pings to names of 0.9 and 16 MiB, compressed",
	Unit:  Bytes, What: "log output", Limit: 17 * 4096,
	Bound: "The log truncates names to 512 bytes and lines to 4096 bytes. It writes at most 16 lines of each kind in ten seconds, plus one line with the number suppressed.",
	Why:   "A warning contains the name.",
	run:   longLogLines,
}, {
	Name:  "log-flood",
	Title: "Packets of an unknown type",
	Input: "50,000 packets of an unknown type",
	Unit:  Bytes, What: "log output in 50 s", Limit: 17 * 6 * 256,
	Bound: "The log writes at most 16 lines of each kind in ten seconds, plus one line with the number suppressed.",
	Why:   "One line for each packet fills disks and hides important lines.",
	run:   logFlood,
}, {
	Name:  "forged-log-lines",
	Title: "Forged log lines",
	Input: "A ping to a name with line breaks",
	Unit:  Number, What: "forged lines in the log", Limit: 0,
	Bound: "Everything that comes from the network is escaped.",
	Why:   "The log contains events that never happened.",
	run:   forgedLogLines,
}, {
	Name:  "unsendable-broadcasts",
	Title: "Broadcasts that do not fit into a packet",
	Input: "The application's own broadcasts of 1,380 to 100,000 bytes, between two nodes",
	Unit:  Number, What: "broadcasts still queued 10 min later, and broadcasts delivered", Limit: 0,
	Bound: "A broadcast that does not fit in a packet of the usual size is sent alone, up to the datagram limit of 65,507 bytes. A broadcast that cannot be sent is dropped and logged.",
	Why:   "A broadcast that never fits into a packet stays in the queue forever, and is examined for each packet.",
	run:   unsendableBroadcasts,
}, {
	Name:  "relabelled-boxes",
	Title: "Packets with a downgraded encryption version",
	Input: "32 encrypted messages whose unauthenticated encryption version was changed from 1 to 0 by an attacker without the key",
	Unit:  Number, What: "messages delivered truncated", Limit: 0,
	Bound: "Only a node with protocol version 1 accepts encryption version 0.",
	Why:   "Version 0 removes padding, so such a message loses bytes that look like padding.",
	run:   downgradedPackets,
}}

func pings(s *testbed) Outcome {
	v, third := s.startMember(Setup{}), s.source(1)
	packets := [][]byte{packCopies(65025, ping), packCopies(3825, ping)}
	s.measureCPU(func() {
		third.sendAll(packets, v)
		time.Sleep(time.Second)
	})
	sent := float64(third.bytes.Load())
	return Outcome{Amount: sent, Note: fmt.Sprintf("%d packets, ×%.3g", third.packets.Load(), sent/float64(s.in))}
}

func indirectPings(s *testbed) Outcome {
	v, attacker, third := s.startMember(Setup{}), s.source(1), s.source(2)
	packets := [][]byte{packCopies(5100, indirectPing("\x0a\x09\x00\x02", 7946)), packCopies(3825, indirectPing("\x0a\x09\x00\x02", 7946))}
	s.measureCPU(func() {
		attacker.sendAll(packets, v)
		time.Sleep(time.Second)
	})
	return Outcome{Amount: float64(third.packets.Load())}
}

func relaySlots(s *testbed) Outcome {
	v, attacker, third, honest, target := s.startMember(Setup{}), s.source(1), s.source(2), s.source(3), s.source(4)
	request := indirectPing("\x0a\x09\x00\x02", 7946)
	s.measureCPU(func() {
		for i := range 6000 {
			_, err := attacker.endpoint.Send(request, v.Addr.String())
			must(err)
			s.in += len(request)
			if i%100 == 99 { // send all of them before the first relayed ping times out
				time.Sleep(time.Millisecond)
			}
		}
		honest.send(indirectPing("\x0a\x09\x00\x04", 7946), v)
		time.Sleep(10 * time.Millisecond)
	})
	o := Outcome{Amount: float64(third.packets.Load()), Note: "relayed"}
	if target.packets.Load() == 0 {
		o.Note, o.Failed = "not relayed", true
	}
	return o
}

func failingDecompression(s *testbed) Outcome {
	v, attacker := s.startMember(Setup{}), s.source(1)
	part := bomb()
	packet := wire.Compound(each(min(64_000/(len(part)+2), s.count(255, 4)), func(int) []byte { return part }))
	return Outcome{Amount: s.peakHeap(func() { attacker.send(packet, v) })}
}

func oneLargePacket(s *testbed) Outcome {
	v, attacker := s.startMember(Setup{}), s.source(1)
	nack := wire.Ack(5)
	attacker.sendAll(each(100, func(int) []byte { return nack }), v)
	packets := [][]byte{packCopies(4080, []byte{11, 0x80}), packCopies(65025, []byte{11, 0x80})}
	return Outcome{Amount: s.retainedHeap(packets, func() {
		attacker.sendAll(packets, v)
		attacker.sendAll(each(1000, func(int) []byte { return nack }), v)
		time.Sleep(time.Minute)
	})}
}

func userMessages(s *testbed) Outcome {
	release := make(chan struct{})
	defer close(release)
	v := s.startMember(Setup{OnMessage: func([]byte) { <-release }})
	attacker := s.source(1)
	packets := each(s.count(200, 40), func(i int) []byte {
		size := 900 << 10
		if i%16 == 15 {
			size = 16 << 20
		}
		return wire.Compress(wire.User([]byte(repeatLetter(i, size))))
	})
	var o Outcome
	o.Amount = s.retainedHeap(packets, func() {
		o.Stopped = attacker.sendAll(packets, v)
		time.Sleep(time.Second)
	})
	return o
}

func events(s *testbed) Outcome {
	release := make(chan struct{})
	defer close(release)
	v := s.startMember(Setup{OnUpdate: func() { <-release }})
	attacker, honest := s.source(1), s.source(2)
	attacker.send(wire.Alive(member("x", 1)), v)
	var updates [][]byte
	for i := range uint32(s.count(200_000, 60_000)) {
		m := member("x", i+2)
		m.Meta = []byte(fmt.Sprint(i))
		updates = append(updates, wire.Alive(m))
	}
	packets, _ := wire.Fill(updates, 60_000)
	var o Outcome
	o.Amount = s.retainedHeap(packets, func() {
		attacker.sendAll(packets, v)
		time.Sleep(500 * time.Millisecond)
		honest.send(wire.Ping(1, "n1", wire.Member{Name: "honest", Addr: []byte{10, 9, 0, 2}, Port: 7946}), v)
		// The ping is queued behind the updates, which take many seconds on a busy machine.
		cluster.Until(30*time.Second, 10*time.Millisecond, func() bool { return honest.packets.Load() > 0 })
	})
	o.Note = "acked"
	if honest.packets.Load() == 0 {
		o.Note, o.Failed = "no ack", true
	}
	return o
}

// logBytes counts the bytes that a node writes to its log.
type logBytes struct{ atomic.Int64 }

func (l *logBytes) Write(p []byte) (int, error) {
	l.Add(int64(len(p)))
	return len(p), nil
}

func longLogLines(s *testbed) Outcome {
	var log logBytes
	v, attacker := s.startMember(Setup{Log: &log}), s.source(1)
	packets := each(s.count(16, 6), func(i int) []byte {
		return wire.Compress(wire.Ping(1, repeatLetter(i, sizeOf(i)), member("x", 1)))
	})
	s.measureCPU(func() { attacker.sendAll(packets, v) })
	return Outcome{Amount: float64(log.Load())}
}

func logFlood(s *testbed) Outcome {
	var log logBytes
	v, attacker := s.startMember(Setup{Log: &log}), s.source(1)
	junk := []byte{99, 1, 2, 3}
	s.measureCPU(func() { attacker.sendAll(each(s.count(50_000, 5_000), func(int) []byte { return junk }), v) })
	return Outcome{Amount: float64(log.Load())}
}

func forgedLogLines(s *testbed) Outcome {
	var log node.Log
	v, attacker := s.startMember(Setup{Log: &log}), s.source(1)
	forged := "2026/01/01 00:00:00 [ERR] memberlist: forged"
	s.measureCPU(func() { attacker.send(wire.Ping(1, "x\n"+strings.Repeat(forged+"\n", 3), member("x", 1)), v) })
	time.Sleep(time.Second)
	lines := strings.Split(log.String(), "\n")
	return Outcome{Amount: float64(len(slices.DeleteFunc(lines, func(line string) bool { return line != forged })))}
}

func unsendableBroadcasts(s *testbed) Outcome {
	var arrived sync.Map // keyed by length, because each message arrives several times
	a := s.startMember(Setup{})
	s.startMember(Setup{OnMessage: func(msg []byte) { arrived.Store(len(msg), true) }})
	time.Sleep(time.Second)
	rng := rand.NewChaCha8([32]byte{1}) // random bytes do not compress
	s.measureCPU(func() {
		for _, size := range []int{1380, 1390, 1396, 1400, 1500, 3000, 30_000, 60_000, 66_000, 100_000} {
			msg := make([]byte, size)
			_, _ = rng.Read(msg)
			a.Queue(msg)
			s.in += size
		}
		time.Sleep(10 * time.Minute)
	})
	different := 0
	arrived.Range(func(any, any) bool { different++; return true })
	return Outcome{Amount: float64(a.Queued()), Note: fmt.Sprintf("%d of 10 arrived", different)}
}

func downgradedPackets(s *testbed) Outcome {
	key := bytes.Repeat([]byte{9}, 16)
	var delivered atomic.Int64
	v, attacker := s.startMember(Setup{Key: key, OnMessage: func([]byte) { delivered.Add(1) }}), s.source(1)
	s.measureCPU(func() { attacker.sendAll(each(32, func(i int) []byte { return downgrade(key, 32+i) }), v) })
	time.Sleep(time.Second)
	return Outcome{Amount: float64(delivered.Load())}
}
