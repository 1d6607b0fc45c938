package hostile

// This file holds the cases with forged view digests and delta syncs.

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"time"

	"github.com/memberlist/memberlist/compare/internal/wire"
)

// viewCases target view digests and the delta syncs that they trigger. v0.7.0 has neither.
var viewCases = []*Case{{
	Name:  "forged-digests",
	Title: "Forged digests",
	Input: "For ten minutes, a member acks each ping with a different view digest and immediately closes each state exchange",
	Unit:  Number, What: "state exchanges that the node starts", Limit: 60,
	Bound: "A digest triggers at most one exchange. If an exchange yields nothing new, the backoff before the next exchange for a new difference doubles, up to the interval of periodic exchanges. The ten minutes include 20 periodic exchanges.",
	Why:   "When a digest differs, the node opens a stream to find the difference.",
	run:   forgedDigests,

	harmless: true,
}, {
	Name:  "delta-exchange-bomb",
	Title: "Decompression bomb in a delta sync",
	Input: "Four delta syncs with 2²⁰ empty entries, compressed",
	Unit:  Bytes, What: "peak heap size", Limit: 128 << 20,
	Bound: "The limits are the same as for a push/pull.",
	Why:   "The entries are the same as in a push/pull.",
	run: func(s *testbed) Outcome {
		const entries = 1 << 20
		return bombs(s, 4, append(deltaHead(entries, 1), bytes.Repeat([]byte{0x80}, entries)...))
	},
	harmless: true,
}, {
	Name:  "sums-of-many-parts",
	Title: "Delta syncs with many bucket digests",
	Input: "A thousand consecutive delta syncs, each with the digests of 4,096 buckets of a view",
	Unit:  Bytes, What: "bytes sent in response", Limit: 1 << 20,
	Bound: "A view has at most 4096 buckets. The response has one bit for each bucket that differs, and the records in those buckets.",
	Why:   "The node computes the same number of digests and responds.",
	run:   manyBucketDigests,

	harmless: true,
}}

// deltaHead returns a delta sync header that announces the given number of entries and carries the
// digests of the given number of buckets.
func deltaHead(entries uint32, parts int) []byte {
	b := binary.BigEndian.AppendUint32([]byte("\xc8\x83\xa5Nodes\xce"), entries)
	b = append(b, "\xa4Seed\xa8seedseed\xa4Sums\xda"...)
	b = binary.BigEndian.AppendUint16(b, uint16(8*parts))
	return append(b, bytes.Repeat([]byte{1}, 8*parts)...)
}

func forgedDigests(s *testbed) Outcome {
	v, attacker := s.startMember(Setup{}), s.source(1)
	digest := uint64(0)
	acks := make(chan []byte, 16)
	attacker.endpoint.OnPacket(func(packet []byte, _ net.Addr, _ time.Time) bool {
		if seq, err := wire.SeqNo(packet); err == nil {
			digest++
			acks <- viewAck(seq, digest)
		}
		return true
	})
	attacker.send(wire.Alive(member("b", 1)), v)
	exchanges := 0
	s.measureCPU(func() {
		for end := time.After(10 * time.Minute); ; {
			select {
			case ack := <-acks:
				attacker.send(ack, v)
			case conn := <-attacker.endpoint.Streams():
				exchanges++
				_ = conn.Close()
			case <-end:
				return
			}
		}
	})
	return Outcome{Amount: float64(exchanges), Failed: !lists(v, "b")}
}

// viewAck returns an ack with a digest of the sender's view.
func viewAck(seq uint32, digest uint64) []byte {
	b := binary.BigEndian.AppendUint32([]byte("\x02\x82\xa5SeqNo\xce"), seq)
	return binary.BigEndian.AppendUint64(append(b, "\xa1V\xa8"...), digest)
}

func manyBucketDigests(s *testbed) Outcome {
	v, attacker := s.startMember(Setup{}), s.source(1)
	message := deltaHead(0, 4096)
	var responseBytes int64
	s.measureCPU(func() {
		for range s.count(1000, 50) {
			conn := attacker.open(message, v)
			n, _ := io.Copy(io.Discard, io.LimitReader(conn, 1<<20))
			responseBytes += n
			_ = conn.Close()
		}
	})
	return Outcome{Amount: float64(responseBytes)}
}
