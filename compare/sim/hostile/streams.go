package hostile

// This file holds the cases with hostile streams.

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist/compare/internal/wire"
)

// streamCases make a node hold memory or connections, or reject streams.
var streamCases = []*Case{{
	Name:  "push-pull-bomb",
	Title: "Decompression bomb in a push/pull",
	Input: "Four push/pulls with 2²⁰ empty entries, compressed",
	Unit:  Bytes, What: "peak heap size", Limit: 128 << 20,
	Bound: "A push/pull is rejected if its entries average less than 16 bytes, or if it is compressed and has more entries than bytes. Memory grows only with the data that has arrived, up to 128 MiB of entries.",
	Why:   "An empty entry takes one byte on the wire, less when compressed, and a hundred times as much in memory.",
	run:   func(s *testbed) Outcome { return pushPullBombs(s, 4) },
}, {
	Name:  "push-pull-bombs",
	Title: "Decompression bombs in 127 concurrent push/pulls",
	Input: "127 concurrent push/pulls with 2²⁰ empty entries, compressed, from 8 addresses",
	Unit:  Bytes, What: "peak heap size", Limit: 192 << 20,
	Bound: "As above. All streams of a node together may use 128 MiB, not counting the first 16 KiB of each.",
	Why:   "The cost of one push/pull is multiplied by the number of streams that are read concurrently.",
	run:   func(s *testbed) Outcome { return pushPullBombs(s, 127) },

	Slow: true,
}, {
	Name:  "large-loads",
	Title: "Concurrent large streams from honest nodes",
	Input: "Twelve push/pulls with 10,000 members, twelve with 15 MiB of user state, and twelve user messages of 20 MiB, concurrently from 12 addresses",
	Unit:  Bytes, What: "peak heap size, and streams that succeeded", Limit: 600 << 20,
	Bound: "All streams together may use 128 MiB. One inbound stream at a time may exceed that limit, and the others wait until memory is available. User messages being delivered may use another 128 MiB, or 64 MiB if the sender can retry, which v0.7.0 cannot. The measured heap also includes uncollected garbage, which these limits do not count.",
	Why:   "A limit must not affect honest nodes: everything has to arrive.",
	run:   largeLoads,

	harmless: true,
}, {
	Name:  "announced-entries",
	Title: "Push/pulls that announce entries but never send them",
	Input: "Four push/pulls that announce 2²⁰ entries but do not send any",
	Unit:  Bytes, What: "heap held while the streams are open", Limit: 4 << 20,
	Bound: "Memory is allocated only for data that has arrived.",
	Why:   "If a node allocates memory for everything that is announced, the attacker needs only 40 bytes.",
	run: func(s *testbed) Outcome {
		return retainedByStreams(s, each(4, func(int) []byte { return pushPullHead(1<<20, 0) }))
	},
}, {
	Name:  "unfinished-frames",
	Title: "Incomplete encrypted frames",
	Input: "Four encrypted frames, sent without the key, of which 19 of 20 MiB arrive",
	Unit:  Bytes, What: "heap held while the streams are open", Limit: 5 * 19 << 20,
	Bound: "A frame has at most 20 MiB, and memory grows only with the data that has arrived. All streams of a node together may use 128 MiB, not counting the first 16 KiB of each.",
	Why:   "A frame can be decrypted only when it is complete, so the node has to keep it until then.",
	run: func(s *testbed) Outcome {
		s.key = bytes.Repeat([]byte{9}, 16)
		return retainedByStreams(s, each(4, func(int) []byte { return append(frameHead(20<<20), make([]byte, 19<<20)...) }))
	},
	harmless: true,
}, {
	Name:  "one-large-exchange",
	Title: "One large push/pull",
	Input: "A push/pull with 15 MiB of user state",
	Unit:  Bytes, What: "heap retained 1 min later", Limit: 1 << 20,
	Bound: "Memory is released once its data has been delivered. Buffers larger than 4 MiB are not reused.",
	Why:   "A reused buffer stays as large as the largest push/pull.",
	run: func(s *testbed) Outcome {
		v, attacker := s.startMember(Setup{}), s.source(1)
		input := [][]byte{wire.PushPull([]wire.Member{member("x", 1)}, false, make([]byte, 15<<20))}
		return Outcome{Amount: s.retainedHeap(input, func() {
			_, _ = io.Copy(io.Discard, attacker.open(input[0], v))
			time.Sleep(time.Minute)
		})}
	},
	harmless: true,
}, {
	Name:  "long-refusals",
	Title: "Long error responses",
	Input: "16 joins each get a compressed error response of 0.9 or 16 MiB",
	Unit:  Bytes, What: "heap held by the errors of `Join`", Limit: 1 << 20,
	Bound: "An error retains at most 4096 bytes of the response.",
	Why:   "The error with which a node rejects a join is passed to the application and written to the log.",
	run:   longErrorResponses,
}, {
	Name:  "unfinished-exchanges",
	Title: "Push/pulls that never finish",
	Input: "130 push/pulls that start but never finish",
	Unit:  Seconds, What: "time until a node can join, and its first error", Limit: 1,
	Bound: "At most 127 state exchanges are served concurrently. An exchange counts toward this limit only after its request has been read.",
	Why:   "The number of concurrent exchanges is limited, and unfinished exchanges hold their slots until `TCPTimeout`.",
	run:   unfinishedExchanges,
}, {
	Name:  "idle-connections",
	Title: "Idle connections",
	Input: "4,000 connections from 16 addresses on which nothing is sent",
	Unit:  Number, What: "peak number of open connections, and how long they stay open", Limit: 1024 + 32,
	Bound: "At most 1024 streams may be open, and one address may open only as many as remain free. Up to 32 more get an error response. While more than 256 are open, the first byte must arrive within a quarter of `TCPTimeout`.",
	Why:   "Each connection needs a goroutine, a descriptor and memory.",
	run:   idleConnections,
}}

func pushPullBombs(s *testbed, n int) Outcome {
	const entries = 1 << 20
	return bombs(s, n, append(pushPullHead(entries, 0), bytes.Repeat([]byte{0x80}, entries)...))
}

// bombs sends a compressed message on n streams concurrently.
func bombs(s *testbed, n int, content []byte) Outcome {
	v := s.startMember(Setup{})
	var attackers []*source
	for i := range 8 {
		attackers = append(attackers, s.source(1+i))
	}
	message := wire.Compress(content)
	var o Outcome
	o.Amount = s.peakHeap(func() {
		var streams sync.WaitGroup
		for i := range n {
			if o.Stopped = heapNow() > heapLimit; o.Stopped {
				break
			}
			conn := attackers[i%len(attackers)].open(message, v)
			streams.Go(func() { _, _ = io.Copy(io.Discard, conn) })
		}
		streams.Wait()
	})
	return o
}

// largeLoads concurrently sends the largest messages that a node accepts.
func largeLoads(s *testbed) Outcome {
	var messages, responses atomic.Int64
	v := s.startMember(Setup{OnMessage: func([]byte) { messages.Add(1) }})
	members := make([]wire.Member, s.count(10_000, 1000))
	for i := range members {
		members[i] = member(name(i), 1)
	}
	inputs := [][]byte{
		wire.PushPull(members, false, nil),
		wire.PushPull([]wire.Member{member("x", 1)}, false, make([]byte, 15<<20)),
		userStream(20 << 20),
	}
	n := s.count(12, 2)
	var o Outcome
	o.Amount = s.peakHeap(func() {
		var streams sync.WaitGroup
		for i := range n {
			attacker := s.source(1 + i)
			for kind, input := range inputs {
				streams.Go(func() {
					conn, err := attacker.endpoint.Dial(v.Addr.String(), time.Minute)
					must(err)
					defer conn.Close()
					go func() { _, _ = conn.Write(input) }()
					response, _ := io.ReadAll(conn)
					if kind < 2 && len(response) > 20 {
						responses.Add(1)
					}
				})
			}
		}
		streams.Wait()
		time.Sleep(time.Minute)
	})
	s.in = n * (len(inputs[0]) + len(inputs[1]) + len(inputs[2]))
	taken := int(messages.Load() + responses.Load())
	o.Failed, o.Note = taken != n*len(inputs), fmt.Sprintf("%d of %d", taken, n*len(inputs))
	return o
}

// userStream returns a user message of the given length, encoded for a stream.
func userStream(length uint32) []byte {
	b := append([]byte("\x08\x81\xaaUserMsgLen\xd2"), binary.BigEndian.AppendUint32(nil, length)...)
	return append(b, make([]byte, length)...)
}

// retainedByStreams measures the memory that a node retains while streams with these inputs are
// open.
func retainedByStreams(s *testbed, inputs [][]byte) Outcome {
	v, attacker := s.startMember(Setup{Key: s.key}), s.source(1)
	return Outcome{Amount: s.retainedHeap(inputs, func() {
		for _, input := range inputs {
			attacker.open(input, v)
		}
		time.Sleep(time.Second)
	})}
}

// longErrorResponses responds to joins with long errors, and retains the errors that Join returns,
// as an application might.
func longErrorResponses(s *testbed) Outcome {
	v, attacker := s.startMember(Setup{}), s.source(1)
	refusals := each(s.count(16, 4), func(i int) []byte { return wire.Compress(wire.Error(repeatLetter(i, sizeOf(i)))) })
	go func() {
		for _, refusal := range refusals {
			conn := <-attacker.endpoint.Streams()
			_, _ = conn.Write(refusal)
			s.in += len(refusal)
		}
	}()
	var errs []error
	held := s.retainedHeap(refusals, func() {
		for range refusals {
			errs = append(errs, join(v, attacker.endpoint.Addr()))
		}
		time.Sleep(time.Minute)
	})
	return Outcome{Amount: held, Failed: slices.Contains(errs, nil)}
}

func unfinishedExchanges(s *testbed) Outcome {
	v := s.startMember(Setup{})
	joiner := s.startUnjoined(Setup{}, 2)
	for i := range 13 {
		attacker := s.source(1 + i)
		for range 10 {
			attacker.open(pushPullHead(1, 0), v)
		}
	}
	time.Sleep(100 * time.Millisecond)
	start := time.Now()
	first := join(joiner, v.Addr)
	for err := first; err != nil; err = join(joiner, v.Addr) {
		time.Sleep(100 * time.Millisecond)
	}
	o := Outcome{Amount: time.Since(start).Seconds()}
	if first != nil {
		o.Note = "error: " + innermost(first)
	}
	return o
}

// innermost returns the text of the innermost error in a chain of wrapped errors.
func innermost(err error) string {
	text := err.Error()
	return strings.TrimSpace(text[strings.LastIndex(text, ": ")+1:])
}

func idleConnections(s *testbed) Outcome {
	v := s.startMember(Setup{})
	var open, longest atomic.Int64
	var most int64
	s.measureCPU(func() {
		for i := range 16 {
			attacker := s.source(1 + i)
			for range s.count(250, 100) {
				conn, start := attacker.open(nil, v), time.Now()
				open.Add(1)
				go awaitEnd(conn, func() {
					open.Add(-1)
					longest.Store(max(longest.Load(), int64(time.Since(start))))
				})
				time.Sleep(100 * time.Microsecond)
				most = max(most, open.Load())
			}
		}
	})
	time.Sleep(time.Minute)
	return Outcome{Amount: float64(most), Note: fmt.Sprintf("for %.2g s", time.Duration(longest.Load()).Seconds())}
}

// awaitEnd reads until the peer closes the stream, and then calls ended.
func awaitEnd(conn net.Conn, ended func()) {
	_, _ = io.Copy(io.Discard, conn)
	ended()
	_ = conn.Close()
}
