package memberlist

// This file tests the MessagePack encoding of messages and the LZW and Snappy compression, using
// go-msgpack and compress/lzw as references. W numbers refer to the rules in docs/wire.md.

import (
	"bytes"
	"compress/lzw"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/stretchr/testify/require"
)

// codecMessageTypes has a constructor for every message with a MessagePack body, including the
// stream messages. Fuzz targets and their seeds select a type by its index.
var codecMessageTypes = []func() codecMessage{
	func() codecMessage { return new(ping) },
	func() codecMessage { return new(indirectPing) },
	func() codecMessage { return new(ack) },
	func() codecMessage { return new(nack) },
	func() codecMessage { return new(suspect) },
	func() codecMessage { return new(dead) },
	func() codecMessage { return new(alive) },
	func() codecMessage { return new(pushPullHeader) },
	func() codecMessage { return new(pushNodeState) },
	func() codecMessage { return new(userMsgHeader) },
	func() codecMessage { return new(errorReply) },
	func() codecMessage { return new(compressed) },
	func() codecMessage { return new(deltaHeader) },
}

// sampleMessages returns messages that cover every kind of value: zero, nil, empty, and the
// boundaries between the integer encodings and between the raw encodings.
func sampleMessages() []codecMessage {
	long, longer := strings.Repeat("n", 40), strings.Repeat("m", 70_000)
	msgs := []codecMessage{
		&ping{SeqNo: 1, Node: borrow("node-b"), SourceAddr: []byte{10, 0, 0, 1}, SourcePort: 7946, SourceNode: borrow("node-a")},
		&ping{SeqNo: 1, Node: borrow("b"), SourceNode: borrow("a")},
		&ping{SeqNo: 1, Node: borrow("b"), SourcePort: 1},
		&ping{SourceAddr: make([]byte, 16)},
		&indirectPing{
			SeqNo: 7, Target: []byte{1, 2, 3, 4}, Port: 80, Node: borrow("x"), Nack: true,
			SourceAddr: []byte{1}, SourcePort: 1, SourceNode: borrow("s"),
		},
		&indirectPing{Target: []byte{}},
		&ack{SeqNo: 900, Payload: []byte("payload")},
		&ack{Payload: []byte{}},
		&ack{SeqNo: 900, View: []byte("12345678")},
		&ack{SeqNo: 900, Payload: []byte("payload"), View: []byte("12345678")},
		&ack{SeqNo: 900, Payload: []byte("payload")},
		&deltaHeader{Differ: []byte{1}, Nodes: 3, Seed: testHashSeed, Sums: []byte(long), Sync: true, UserStateLen: 70_000},
		&deltaHeader{Sums: []byte(longer)},
		&suspect{Incarnation: 300, Node: borrow(long), From: borrow("f")},
		&dead{Incarnation: 3, Node: borrow("n"), From: borrow(longer)},
		&alive{
			Incarnation: 70_000, Node: borrow("n"), Addr: []byte{1, 2, 3, 4}, Port: 1,
			Meta: []byte(long), Vsn: []byte{1, 5, 2, 0, 0, 0},
		},
		&alive{Meta: []byte{}, Addr: []byte(strings.Repeat("a", 31)), Vsn: []byte(strings.Repeat("v", 32))},
		&pushNodeState{
			Name: borrow("n"), Addr: []byte{1}, Port: 65535, Meta: []byte(longer),
			Incarnation: 1, State: StateLeft, Vsn: []byte{1},
		},
		&errorReply{Error: borrow("no")},
		&compressed{Buf: []byte("data"), Algo: 255},
	}
	for _, n := range []uint32{0, 127, 128, 255, 256, 65535, 65536, math.MaxUint32} {
		msgs = append(msgs, &nack{SeqNo: n})
	}
	for _, n := range []int{
		0, 1, 127, 128, 255, 256, 32767, 32768, math.MaxInt32, math.MaxInt32 + oneIf64Bit, math.MaxInt,
		-1, -32, -33, -128, -129, -32768, -32769, math.MinInt32, math.MinInt32 - oneIf64Bit, math.MinInt,
	} {
		msgs = append(msgs, &userMsgHeader{UserMsgLen: n}, &pushPullHeader{Nodes: n, UserStateLen: -n, Join: n > 0})
	}
	for _, zero := range codecMessageTypes {
		msgs = append(msgs, zero())
	}
	return msgs
}

// oneIf64Bit is 1 if int has 64 bits, and 0 otherwise.
const oneIf64Bit = math.MaxInt >> 62

// The library decodes these messages from streams or as a decodedMessage. The following methods let
// the tests treat all messages uniformly.

func (m *indirectPing) decode(body []byte) error { return decodeReflect(body, m) }

func (m *nack) decode(body []byte) error { return decodeReflect(body, m) }

func (m *pushPullHeader) decode(body []byte) error { return decodeReflect(body, m) }

func (m *deltaHeader) decode(body []byte) error { return decodeReflect(body, m) }

func (m *userMsgHeader) decode(body []byte) error { return decodeReflect(body, m) }

func (m *errorReply) decode(body []byte) error { return decodeReflect(body, m) }

func (m *dead) decode(body []byte) error { return (*suspect)(m).decode(body) }

func (m *pushNodeState) decode(body []byte) error { return finishDecode(m.parse(body), body, m) }

func (m *ping) decodeFrom(r *streamCodec) error { return decodeValue(r, m) }

func (m *ack) decodeFrom(r *streamCodec) error { return decodeValue(r, m) }

func (m *pushPullHeader) decodeFrom(r *streamCodec) error { return decodeValue(r, m) }

func (m *deltaHeader) decodeFrom(r *streamCodec) error { return decodeValue(r, m) }

func (m *userMsgHeader) decodeFrom(r *streamCodec) error { return decodeValue(r, m) }

func (m *errorReply) decodeFrom(r *streamCodec) error { return decodeValue(r, m) }

// isGossipMessage reports whether m is of a type that nodes rebroadcast.
func isGossipMessage(m codecMessage) bool {
	switch m.(type) {
	case *alive, *suspect, *dead:
		return true
	}
	return false
}

// hasFastPathCodec reports whether m is encoded and decoded without go-msgpack.
func hasFastPathCodec(m codecMessage) bool {
	switch m.(type) {
	case *ping, *ack, *pushNodeState:
		return true
	}
	return isGossipMessage(m)
}

// bodyOf returns the encoded message without its type byte, if it has one.
func bodyOf(m codecMessage, encoded []byte) []byte {
	if _, bare := m.(*pushNodeState); bare {
		return encoded
	}
	return encoded[1:]
}

// encodeWithGoMsgpack returns the reference encoding of m.
func encodeWithGoMsgpack(t testing.TB, m any) []byte {
	t.Helper()
	if a, ok := m.(*ack); ok && a.View != nil { // W91
		m = struct {
			SeqNo   uint32
			Payload []byte `codec:",omitempty"`
			V       []byte
		}{a.SeqNo, a.Payload, a.View}
	} else if ok {
		m = struct {
			SeqNo   uint32
			Payload []byte
		}{a.SeqNo, a.Payload}
	}
	var out []byte
	handle := &codec.MsgpackHandle{}
	handle.Canonical = true
	require.NoError(t, codec.NewEncoderBytes(&out, handle).Encode(m))
	return out
}

// Every message is encoded byte for byte as go-msgpack encodes it (W6).
func TestCodecEncodesLikeGoMsgpack(t *testing.T) {
	for _, m := range sampleMessages() {
		want := encodeWithGoMsgpack(t, m)
		got := bodyOf(m, m.appendTo(nil))
		require.True(t, bytes.Equal(want, got), "%T %.200v:\ngot  %.100x\nwant %.100x", m, m, got, want)
	}
}

// Every message decodes to the value that was encoded (W6).
func TestCodecRoundTrip(t *testing.T) {
	for i, m := range sampleMessages() {
		encoded := m.appendTo([]byte("before"))
		require.Equal(t, "before", string(encoded[:6]))
		got := reflect.New(reflect.TypeOf(m).Elem()).Interface().(codecMessage)
		require.NoError(t, got.decode(bodyOf(m, encoded[6:])), "%d", i)
		require.Equal(t, m, got)
	}
}

// The type bytes have the values that W5 assigns.
func TestCodecTypeBytes(t *testing.T) {
	for m, want := range map[codecMessage]messageType{
		&ping{}: 0, &indirectPing{}: 1, &ack{}: 2, &suspect{}: 3, &alive{}: 4, &dead{}: 5, &pushPullHeader{}: 6,
		&userMsgHeader{}: 8, &compressed{}: 9, &nack{}: 11, &errorReply{}: 13,
	} {
		require.Equal(t, want, messageType(m.appendTo(nil)[0]), "%T", m)
	}
	require.Equal(t, "ping", pingMsg.String())
	require.Equal(t, "label", labelMsg.String())
	require.Equal(t, "unknown type 14", messageType(14).String())
}

// The decoder accepts more forms than the encoder produces (W7).
func TestCodecAcceptsAlternativeEncodings(t *testing.T) {
	full := ping{SeqNo: 8, Node: borrow("n"), SourceAddr: []byte{1, 2}, SourcePort: 9, SourceNode: borrow("s")}
	for _, tc := range []struct {
		name string
		body string
		want ping
	}{
		{"any key order", "\x85\xaaSourcePort\x09\xaaSourceNode\xa1s\xaaSourceAddr\xa2\x01\x02\xa5SeqNo\x08\xa4Node\xa1n", full},
		{"empty map", "\x80", ping{}},
		{"nil", "\xc0", ping{}},
		{"nil fields", "\x82\xa4Node\xc0\xa5SeqNo\xc0", ping{}},
		{
			"unknown keys", "\x83\xa6Future\x82\xa1a\x93\x01\x02\x03\xa1b\xd4\x01\x02\xa4Node\xa1n\xa5SeqNo\x08",
			ping{SeqNo: 8, Node: borrow("n")},
		},
		{"case-sensitive keys", "\x82\xa4node\xa1n\xa5SeqNo\x08", ping{SeqNo: 8}},
		{"last duplicate wins", "\x83\xa4Node\xa1a\xa4Node\xa1n\xa5SeqNo\x08", ping{SeqNo: 8, Node: borrow("n")}},
		{"wide integer", "\x82\xa4Node\xa1n\xa5SeqNo\xcf\x00\x00\x00\x00\x00\x00\x00\x08", ping{SeqNo: 8, Node: borrow("n")}},
		{"signed integer", "\x82\xa4Node\xa1n\xa5SeqNo\xd1\x00\x08", ping{SeqNo: 8, Node: borrow("n")}},
		{"str 8", "\x82\xa4Node\xd9\x01n\xa5SeqNo\x08", ping{SeqNo: 8, Node: borrow("n")}},
		{"bin 8", "\x82\xa4Node\xc4\x01n\xa5SeqNo\x08", ping{SeqNo: 8, Node: borrow("n")}},
		{"bin 16", "\x82\xa4Node\xc5\x00\x01n\xa5SeqNo\x08", ping{SeqNo: 8, Node: borrow("n")}},
		{"bin 32", "\x82\xa4Node\xc6\x00\x00\x00\x01n\xa5SeqNo\x08", ping{SeqNo: 8, Node: borrow("n")}},
		{"long raw for short text", "\x82\xa4Node\xda\x00\x01n\xa5SeqNo\x08", ping{SeqNo: 8, Node: borrow("n")}},
		{"empty source fields", "\x83\xa4Node\xa1n\xa5SeqNo\x08\xaaSourceNode\xa0", ping{SeqNo: 8, Node: borrow("n")}},
		{"map 16", "\xde\x00\x02\xa4Node\xa1n\xa5SeqNo\x08", ping{SeqNo: 8, Node: borrow("n")}},
		{"array", "\x92\x08\xa1n", ping{SeqNo: 8, Node: borrow("n")}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got := ping{SeqNo: 77, Node: borrow("old"), SourceNode: borrow("old")}
			require.NoError(t, got.decode([]byte(tc.body)))
			require.Equal(t, tc.want, got)
		})
	}
}

// The integers 0 and 1 are accepted as booleans (W7).
func TestCodecAcceptsIntegersAsBools(t *testing.T) {
	for body, want := range map[string]bool{"\x81\xa4Nack\x00": false, "\x81\xa4Nack\x01": true} {
		var m indirectPing
		require.NoError(t, m.decode([]byte(body)))
		require.Equal(t, want, m.Nack)
	}
}

// A malformed body is rejected and leaves the message zeroed (W7).
func TestCodecRejectsMalformedValues(t *testing.T) {
	for name, body := range map[string]string{
		"empty":                "",
		"truncated map":        "\x82\xa4Node\xa1n",
		"truncated key":        "\x82\xa4No",
		"truncated string":     "\x82\xa4Node\xa9n",
		"truncated length":     "\x82\xa4Node\xda\x00",
		"negative":             "\x82\xa4Node\xa1n\xa5SeqNo\xff",
		"too wide for 32 bits": "\x82\xa4Node\xa1n\xa5SeqNo\xcf\x00\x00\x00\x01\x00\x00\x00\x00",
		"too wide for 16 bits": "\x83\xa4Node\xa1n\xa5SeqNo\x01\xaaSourcePort\xce\x00\x01\x00\x00",
		"string for a number":  "\x82\xa4Node\xa1n\xa5SeqNo\xa11",
		"number for a string":  "\x82\xa4Node\x01\xa5SeqNo\x01",
		"not a map":            "\xa1x",
		"reserved byte":        "\x82\xa4Node\xc1",
		"huge truncated map":   "\xdf\xff\xff\xff\xff\xa4Node\xa1n",
		"deeply nested arrays": "\x81\xa1x" + strings.Repeat("\x91", 100_000) + "\x01",
	} {
		t.Run(name, func(t *testing.T) {
			m := ping{SeqNo: 1}
			require.ErrorIs(t, m.decode([]byte(body)), ErrMalformed)
			require.Equal(t, ping{}, m)
		})
	}
}

// Bytes after the end of the map are ignored (W7).
func TestCodecIgnoresTrailingBytes(t *testing.T) {
	for _, m := range sampleMessages() {
		got := reflect.New(reflect.TypeOf(m).Elem()).Interface().(codecMessage)
		require.NoError(t, got.decode(append(bodyOf(m, m.appendTo(nil)), 0)))
		require.Equal(t, m, got)
	}
}

func TestCodecDecodedFieldsAliasInput(t *testing.T) {
	m := alive{Node: borrow("node"), Addr: []byte{1, 2, 3, 4}, Meta: []byte("meta")}
	body := m.appendTo(nil)[1:]
	var got alive
	require.NoError(t, got.decode(body))
	copy(body[bytes.Index(body, []byte("meta")):], "META")
	require.Equal(t, "META", string(got.Meta))
	requireLen(t, got.Meta, cap(got.Meta), "appending to a field must not write into the body")
}

func TestCodecFastPathDecodeDoesNotAllocate(t *testing.T) {
	for _, m := range sampleMessages() {
		if !hasFastPathCodec(m) {
			continue
		}
		body := bodyOf(m, m.appendTo(nil))
		got := reflect.New(reflect.TypeOf(m).Elem()).Interface().(codecMessage)
		require.Zero(t, testing.AllocsPerRun(20, func() { _ = got.decode(body) }), "%T %.100v", m, m)
	}
	var onStack float64
	body := (&alive{Node: borrow("node")}).appendTo(nil)[1:]
	onStack = testing.AllocsPerRun(20, func() {
		var m alive
		_ = m.decode(body)
	})
	require.Zero(t, onStack, "decoding must not make the message escape to the heap")
}

func TestCodecEncodeDoesNotAllocate(t *testing.T) {
	dst := make([]byte, 0, 200_000)
	for _, m := range sampleMessages() {
		if !hasFastPathCodec(m) {
			continue
		}
		require.Zero(t, testing.AllocsPerRun(20, func() { dst = m.appendTo(dst[:0]) }), "%T", m)
	}
}

// The message decoders agree with go-msgpack on every input, whether it is accepted or rejected.
// Gossip messages are also re-encoded exactly as go-msgpack would encode them.
func FuzzDecodersAgreeWithGoMsgpack(f *testing.F) {
	for _, m := range sampleMessages() {
		encoded := m.appendTo(nil)
		for i, zero := range codecMessageTypes {
			if reflect.TypeOf(zero()) == reflect.TypeOf(m) && len(encoded) < 1000 {
				f.Add(uint8(i), bodyOf(m, encoded))
			}
		}
	}
	f.Add(uint8(0), []byte("\x83\xa6Future\x82\xa1a\x93\x01\x02\x03\xa1b\xd4\x01\x02\xa4Node\xd9\x01n\xa5SeqNo\xd1\x00\x08"))
	f.Add(uint8(6), []byte("\x96\x01\xa1n\x92\x01\x02\xcd\x00\x01\xc0\xc4\x01\x01"))
	handle := &codec.MsgpackHandle{}
	f.Fuzz(func(t *testing.T, kind uint8, body []byte) {
		zero := codecMessageTypes[int(kind)%len(codecMessageTypes)]
		want, got := zero(), zero()
		wantErr := codec.NewDecoderBytes(bytes.Clone(body), handle).Decode(want)
		before := bytes.Clone(body)
		err := got.decode(body)
		require.Equal(t, before, body, "decode modified its input")
		if wantErr != nil {
			require.Error(t, err)
			require.Equal(t, zero(), got)
			return
		}
		require.NoError(t, err)
		require.Equal(t, want, got)
		if isGossipMessage(got) {
			require.Equal(t, encodeWithGoMsgpack(t, want), bodyOf(got, got.appendTo(nil)))
		}
		checkStreamedDecode(t, zero(), want, body)
	})
}

// checkStreamedDecode decodes the message from a stream that has more data after it, and checks
// that this data is not consumed.
func checkStreamedDecode(t *testing.T, got, want codecMessage, body []byte) {
	streamed, ok := got.(interface{ decodeFrom(*streamCodec) error })
	if !ok {
		return
	}
	size, err := valueSize(body)
	require.NoError(t, err)
	r := &streamCodec{framer: new(framer), src: &memoryConn{unread: append(body[:size:size], "rest"...), maxRead: 7}}
	require.NoError(t, streamed.decodeFrom(r))
	require.Equal(t, want, got)
	rest, err := r.next(4)
	require.NoError(t, err)
	require.Equal(t, "rest", string(rest))
}

// valueSize and go-msgpack agree on where a value ends.
func FuzzValueSize(f *testing.F) {
	for _, m := range sampleMessages()[:10] {
		f.Add(m.appendTo(nil)[1:])
	}
	for b := range 256 {
		f.Add(append([]byte{byte(b)}, make([]byte, 30)...))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		// Decoding into a struct without fields makes go-msgpack skip every value.
		outer := append([]byte("\x81\xa1x"), b...)
		d := codec.NewDecoderBytes(outer, &codec.MsgpackHandle{})
		wantErr := d.Decode(new(struct{}))
		size, err := valueSize(b)
		if wantErr == nil {
			require.NoError(t, err)
			require.Equal(t, d.NumBytesRead()-3, size)
		}
		if err != nil {
			require.ErrorIs(t, err, ErrMalformed)
			return
		}
		require.LessOrEqual(t, size, len(b))
		_, err = valueSize(b[:size-1])
		require.Error(t, err, "the value must be incomplete without its last byte")
	})
}

// A digest makes an ack two bytes longer (W91). A field that an ack omits must not keep its value
// from the previously decoded ack.
func TestCodecAckWithDigest(t *testing.T) {
	plain, with := appendAck(nil, 900, nil, 0), appendAck(nil, 900, nil, 7)
	requireLen(t, with, len(plain)+2)
	var m ack
	for range 2 {
		require.NoError(t, m.decode(with[1:]))
		require.Equal(t, uint64(7), m.digest())
		require.NoError(t, m.decode(plain[1:]))
		require.Equal(t, ack{SeqNo: 900}, m)
		require.Zero(t, m.digest())
	}
	err := m.decode(appendAck(nil, 900, []byte("payload"), 7)[1:])
	require.NoError(t, err)
	require.Equal(t, "payload", string(m.Payload))
	m.View = m.View[:7]
	require.Zero(t, m.digest(), "a digest of the wrong length is ignored")
}

// Compressed messages.

// appendForceCompressed appends msg in compressed form, even if that form is longer.
func appendForceCompressed(dst, msg []byte) []byte {
	packed, _ := appendLZW(nil, msg, 2*len(msg)+16)
	m := compressed{Algo: algorithmLZW, Buf: packed}
	return m.appendTo(dst)
}

// encodeCompressed encodes a compressed message around data, which does not have to be valid.
func encodeCompressed(a uint8, data []byte) []byte {
	m := compressed{Algo: a, Buf: data}
	return m.appendTo(nil)
}

// A compressed message has the format of W19.
func TestCompressionMessageFormat(t *testing.T) {
	for name, msg := range lzwSamples() {
		t.Run(name, func(t *testing.T) {
			want := encodeCompressed(algorithmLZW, stdlibCompressLZW(t, msg))
			got := appendForceCompressed([]byte("before"), msg)
			require.True(t, bytes.Equal(append([]byte("before"), want...), got))
		})
	}
}

// A message is compressed only if the result is strictly shorter (W20).
func TestCompressionAppliesOnlyIfStrictlyShorter(t *testing.T) {
	t.Parallel()
	samples := lzwSamples()
	for size := range 80 {
		for name, msg := range map[string][]byte{
			"run":      bytes.Repeat([]byte{'x'}, size),
			"few":      samples["few"][:size],
			"random":   samples["random"][:size],
			"messages": sampleCompound(2)[:size],
		} {
			want := encodeCompressed(algorithmLZW, stdlibCompressLZW(t, msg))
			got, ok := CompressionAlgorithmLZW.appendCompressed([]byte("before"), msg)
			require.Equal(t, len(want) < len(msg), ok, "%s of %d", name, size)
			if !ok {
				want = nil
			}
			require.Equal(t, "before"+string(want), string(got))
		}
	}
}

// A run that is one byte shorter than minCompressibleLen compresses to exactly its own length, so
// it is sent uncompressed. A run of minCompressibleLen bytes is compressed (W20).
func TestCompressionSkippedAtEqualLength(t *testing.T) {
	run := bytes.Repeat([]byte{'x'}, minCompressibleLen)
	_, ok := CompressionAlgorithmLZW.appendCompressed(nil, run)
	require.True(t, ok, "minCompressibleLen is too low")
	_, ok = CompressionAlgorithmLZW.appendCompressed(nil, run[:minCompressibleLen-1])
	require.False(t, ok)
	requireLen(t, appendForceCompressed(nil, run[:minCompressibleLen-1]), minCompressibleLen-1, "minCompressibleLen is too high")
}

// Decompression fails for each of the causes in W23.
func TestCompressionRejectsInvalidData(t *testing.T) {
	valid := stdlibCompressLZW(t, []byte("content"))
	for name, tc := range map[string]struct {
		m    compressed
		text string
		kind error
	}{
		"unknown algorithm": {compressed{Algo: 2, Buf: valid}, "cannot decompress unknown algorithm 2", ErrMalformed},
		"no data":           {compressed{}, "lzw: data without end code", ErrMalformed},
		"truncated":         {compressed{Buf: valid[:3]}, "lzw: data without end code", ErrMalformed},
		"corrupt":           {compressed{Buf: []byte{0xff, 0xff, 0xff}}, "lzw: invalid code", ErrMalformed},
		"empty output":      {compressed{Buf: stdlibCompressLZW(t, nil)}, "decompressed message is empty", ErrMalformed},
		"over the limit": {
			compressed{Buf: stdlibCompressLZW(t, make([]byte, 101))},
			"decompressed message is larger than limit (100)", ErrTooLarge,
		},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := tc.m.decompress(growUnbudgeted, []byte("before"), 100)
			require.EqualError(t, err, tc.text)
			require.ErrorIs(t, err, tc.kind)
			require.Equal(t, "before", string(got[:6]), "the existing content of dst is preserved")
		})
	}
}

func FuzzDecompress(f *testing.F) {
	for _, msg := range lzwSamples() {
		f.Add(encodeCompressed(algorithmLZW, stdlibCompressLZW(f, msg[:min(len(msg), 2000)]))[1:])
	}
	f.Add(encodeCompressed(1, nil)[1:])
	f.Fuzz(func(t *testing.T, body []byte) {
		const limit = 1 << 14
		var m compressed
		if err := m.decode(body); err != nil {
			require.ErrorIs(t, err, ErrMalformed)
			return
		}
		got, err := m.decompress(growUnbudgeted, nil, limit)
		want, wantErr := stdlibDecompressLZW(m.Buf, limit)
		if err != nil {
			require.True(t, wantErr != nil || m.Algo != algorithmLZW || len(want) == 0)
			return
		}
		require.NotEmpty(t, got)
		if m.Algo != algorithmLZW {
			return
		}
		require.NoError(t, wantErr)
		require.True(t, bytes.Equal(want, got))

		packed, ok := CompressionAlgorithmLZW.appendCompressed(nil, got)
		again := encodeCompressed(algorithmLZW, stdlibCompressLZW(t, got))
		require.Equal(t, len(again) < len(got), ok)
		if ok {
			require.True(t, bytes.Equal(again, packed))
		}
	})
}

// A node sends with the configured algorithm, and every node can decompress the result (W19, W21).
func TestCompressionUsesConfiguredAlgorithm(t *testing.T) {
	msg := bytes.Repeat([]byte("\x08content"), 50)
	for configured, sent := range map[CompressionAlgorithm]uint8{
		"":                         algorithmLZW,
		CompressionAlgorithmLZW:    algorithmLZW,
		CompressionAlgorithmSnappy: algorithmSnappy,
	} {
		w := newFramer(&Config{EnableCompression: true, CompressionAlgorithm: configured})
		for _, got := range [][]byte{w.appendPacketContent(nil, msg, false), w.appendStreamContent(nil, msg)} {
			require.Equal(t, byte(compressMsg), got[0])
			var m compressed
			err := m.decode(got[1:])
			require.NoError(t, err)
			require.EqualValues(t, sent, m.Algo, configured)
			content, err := m.decompress(growUnbudgeted, nil, len(msg))
			require.NoError(t, err)
			require.True(t, bytes.Equal(msg, content))
		}
	}
}

// LZW.

// stdlibCompressLZW compresses src with compress/lzw.
func stdlibCompressLZW(t testing.TB, src []byte) []byte {
	t.Helper()
	var out bytes.Buffer
	w := lzw.NewWriter(&out, lzw.LSB, 8)
	_, err := w.Write(src)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return out.Bytes()
}

// stdlibDecompressLZW decompresses src with compress/lzw. It fails if the output exceeds limit
// bytes.
func stdlibDecompressLZW(src []byte, limit int) ([]byte, error) {
	r := lzw.NewReader(bytes.NewReader(src), lzw.LSB, 8)
	out, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if err == nil && len(out) > limit {
		err = errDecompressionLimit
	}
	return out, err
}

// lzwSamples returns varied inputs: empty, short, long runs, random bytes, data with enough
// distinct strings to fill the code table several times, and real messages.
func lzwSamples() map[string][]byte {
	rng := rand.New(rand.NewPCG(1, 2))
	random := make([]byte, 50_000)
	few := make([]byte, 100_000)
	for i := range random {
		random[i] = byte(rng.Uint32())
	}
	for i := range few {
		few[i] = "abcd"[rng.IntN(4)]
	}
	samples := map[string][]byte{
		"nothing":  {},
		"one byte": {0},
		"run":      bytes.Repeat([]byte{'x'}, 100_000),
		"random":   random,
		"few":      few,
		"messages": sampleCompound(40),
	}
	for _, n := range []int{2, 3, 255, 256, 257, 3838, 3839, 3840, 3841, 4096, 8192} {
		samples[fmt.Sprintf("random %d", n)] = random[:n]
		samples[fmt.Sprintf("run %d", n)] = samples["run"][:n]
	}
	return samples
}

// sampleCompound returns a compound of n alive messages, like those that a new cluster gossips.
func sampleCompound(n int) []byte {
	dst := []byte{byte(compoundMsg), byte(n)}
	var parts []byte
	for i := range n {
		m := alive{
			Incarnation: uint32(i),
			Node:        borrow(fmt.Sprintf("node-%04d", i)),
			Addr:        []byte{10, 0, byte(i >> 8), byte(i)},
			Port:        7946,
			Vsn:         []byte{1, 5, 2, 0, 0, 0},
		}
		before := len(parts)
		parts = m.appendTo(parts)
		size := len(parts) - before
		dst = append(dst, byte(size>>8), byte(size))
	}
	return append(dst, parts...)
}

// The encoder writes the same bytes as compress/lzw, and they decompress to the input (W19).
func TestCompressionLZWMatchesStandardLibrary(t *testing.T) {
	for name, src := range lzwSamples() {
		t.Run(name, func(t *testing.T) {
			want := stdlibCompressLZW(t, src)
			got, ok := appendLZW([]byte("before"), src, len(want))
			require.True(t, ok)
			require.True(t, bytes.Equal(append([]byte("before"), want...), got))

			back, err := decompressLZW(growUnbudgeted, []byte("before"), want, len(src))
			require.NoError(t, err)
			require.True(t, bytes.Equal(append([]byte("before"), src...), back))
		})
	}
}

// If the output would exceed the given length, the encoder gives up and appends nothing (W20).
func TestCompressionLZWAbortsIfOutputTooLong(t *testing.T) {
	for name, src := range lzwSamples() {
		t.Run(name, func(t *testing.T) {
			dst := []byte("before")
			got, ok := appendLZW(dst, src, len(stdlibCompressLZW(t, src))-1)
			require.False(t, ok)
			require.Equal(t, "before", string(got))
		})
	}
}

// The limit is inclusive and is enforced during decompression (W63).
func TestCompressionLZWEnforcesDecompressionLimit(t *testing.T) {
	src := stdlibCompressLZW(t, bytes.Repeat([]byte{'x'}, 100_000))
	out, err := decompressLZW(growUnbudgeted, nil, src, 99_999)
	require.ErrorIs(t, err, errDecompressionLimit)
	require.LessOrEqual(t, cap(out), 200_000)
	_, err = decompressLZW(growUnbudgeted, nil, src, 100_000)
	require.NoError(t, err)
}

// Data that is truncated anywhere before the end code is rejected (W23).
func TestCompressionLZWRejectsMissingEndCode(t *testing.T) {
	src := stdlibCompressLZW(t, sampleCompound(3))
	for n := range len(src) {
		_, err := decompressLZW(growUnbudgeted, nil, src[:n], 1<<20)
		require.ErrorIs(t, err, errLZWEnd, "%d bytes", n)
	}
	_, err := decompressLZW(growUnbudgeted, nil, append(src, 1, 2, 3), 1<<20)
	require.NoError(t, err, "bytes after the end code are ignored")
}

// A code that is not in the table yet is rejected (W23).
func TestCompressionLZWRejectsUnknownCodes(t *testing.T) {
	_, err := decompressLZW(growUnbudgeted, nil, []byte{0xff, 0xff, 0xff}, 1<<20)
	require.ErrorIs(t, err, errLZWCode)
}

// An encoder does not have to clear the code table. Once the table is full, it stays unchanged and
// codes remain 12 bits wide (W19).
func TestCompressionLZWDecodesWithFullTable(t *testing.T) {
	src := codesWithoutClear(20_000)
	want, err := stdlibDecompressLZW(src, 1<<24)
	require.NoError(t, err)
	got, err := decompressLZW(growUnbudgeted, nil, src, 1<<24)
	require.NoError(t, err)
	require.True(t, bytes.Equal(want, got))
}

// codesWithoutClear returns n random valid codes followed by the end code, without a clear code.
func codesWithoutClear(n int) []byte {
	rng := rand.New(rand.NewPCG(3, 4))
	var out []byte
	var bits uint64
	var have, width uint = 0, 9
	put := func(code uint32) {
		bits |= uint64(code) << have
		for have += width; have >= 8; have -= 8 {
			out = append(out, byte(bits))
			bits >>= 8
		}
	}
	last := uint32(lzwEnd)
	for range n {
		code := rng.Uint32N(last + 1)
		if code == lzwClear || code == lzwEnd {
			code = last % 256
		}
		put(code)
		if last < lzwCodes-1 {
			last++
			if last == 1<<width {
				width++
			}
		}
	}
	put(lzwEnd)
	return append(out, byte(bits))
}

// lzwOfRun returns the compressed form of n repetitions of b. It computes the codes directly,
// without processing each byte.
func lzwOfRun(b byte, n int) []byte {
	w := lzwWriter{bits: lzwClear, n: lzwMinWidth}
	for n > 0 {
		var codes []uint16
		for size := 1; n > 0 && len(codes) < lzwFull; size++ {
			size = min(size, n)
			n -= size
			if size == 1 {
				codes = append(codes, uint16(b))
			} else {
				codes = append(codes, uint16(lzwEnd+size-1))
			}
		}
		if len(codes) < lzwFull {
			w.put(append(codes, lzwEnd))
			w.flush()
			return w.out
		}
		w.put(append(codes, lzwClear))
	}
	w.put([]uint16{lzwEnd})
	w.flush()
	return w.out
}

func TestCompressionLZWRunHelper(t *testing.T) {
	for _, n := range []int{0, 1, 2, 3, 4, 1000, 10_000_000 / 8} {
		require.True(t, bytes.Equal(stdlibCompressLZW(t, bytes.Repeat([]byte{'x'}, n)), lzwOfRun('x', n)), "%d", n)
	}
}

func TestCompressionLZWDoesNotAllocate(t *testing.T) {
	src := sampleCompound(20)
	packed := stdlibCompressLZW(t, src)
	dst := make([]byte, 0, 4096)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		dst, _ = appendLZW(dst[:0], src, len(src))
		dst, _ = decompressLZW(growUnbudgeted, dst[:0], packed, len(src))
	}))
}

func FuzzLZWCompress(f *testing.F) {
	for _, src := range lzwSamples() {
		f.Add(src[:min(len(src), 3000)], uint16(len(src)))
	}
	f.Fuzz(func(t *testing.T, src []byte, limit uint16) {
		want := stdlibCompressLZW(t, src)
		got, ok := appendLZW(nil, src, int(limit))
		require.Equal(t, len(want) <= int(limit), ok)
		if ok && !bytes.Equal(want, got) {
			t.Fatalf("wrote %.200x, want %.200x", got, want)
		}
		back, err := decompressLZW(growUnbudgeted, nil, want, len(src))
		require.NoError(t, err)
		if !bytes.Equal(src, back) {
			t.Fatalf("read back %.200x, want %.200x", back, src)
		}
	})
}

func FuzzLZWDecompress(f *testing.F) {
	for _, src := range lzwSamples() {
		f.Add(stdlibCompressLZW(f, src[:min(len(src), 3000)]))
	}
	f.Add(codesWithoutClear(3000))
	f.Add(codesWithoutClear(8000))
	const limit = 1 << 16
	f.Fuzz(func(t *testing.T, src []byte) {
		want, wantErr := stdlibDecompressLZW(src, limit)
		got, err := decompressLZW(growUnbudgeted, nil, src, limit)
		require.ErrorIs(t, err, translateLZWError(wantErr))
		require.LessOrEqual(t, cap(got), 2*limit+lzwCodes)
		if err != nil {
			return
		}
		if !bytes.Equal(want, got) {
			t.Fatalf("read %.200x, want %.200x", got, want)
		}
		_, err = decompressLZW(growUnbudgeted, nil, src, len(got))
		require.NoError(t, err, "the limit is inclusive (W63)")
		if len(got) > 0 {
			_, err = decompressLZW(growUnbudgeted, nil, src, len(got)-1)
			require.ErrorIs(t, err, errDecompressionLimit)
		}
	})
}

// translateLZWError returns the library's equivalent of an error from stdlibDecompressLZW.
func translateLZWError(err error) error {
	switch {
	case err == nil, errors.Is(err, errDecompressionLimit):
		return err
	case errors.Is(err, io.ErrUnexpectedEOF):
		return errLZWEnd
	}
	return errLZWCode
}

// Snappy.

// Each kind of element decodes as the format description specifies (W95).
func TestCompressionSnappyElements(t *testing.T) {
	long := strings.Repeat("abcdefghij", 7)
	for name, row := range map[string]struct{ data, want string }{
		"literal":                {"\x03\x08abc", "abc"},
		"literal, 1-byte length": {"\x46\xf0\x45" + long, long},
		"literal, 2-byte length": {"\x46\xf4\x45\x00" + long, long},
		"literal, 4-byte length": {"\x46\xfc\x45\x00\x00\x00" + long, long},
		"copy, 1-byte offset":    {"\x08\x0cabcd\x01\x04", "abcdabcd"},
		"copy, 2-byte offset":    {"\x06\x0cabcd\x06\x03\x00", "abcdbc"},
		"copy, 4-byte offset":    {"\x06\x0cabcd\x07\x04\x00\x00\x00", "abcdab"},
		"overlapping copy":       {"\x09\x04ab\x1a\x02\x00", "ababababa"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := decompressSnappy(growUnbudgeted, []byte("before"), []byte(row.data), 100)
			require.NoError(t, err)
			require.Equal(t, "before"+row.want, string(got))
		})
	}
}

func TestCompressionSnappyRejectsCorruptData(t *testing.T) {
	for name, row := range map[string]struct {
		data string
		want error
	}{
		"empty":                           {"", errSnappy},
		"unterminated length":             {"\x80\x80\x80", errSnappy},
		"length impossible for the input": {"\xff\xff\xff\xff\x0f\x00a", errSnappy},
		"length over the limit":           {"\x65\x00aaaaaaaa", errDecompressionLimit},
		"output shorter than declared":    {"\x04\x08abc", errSnappy},
		"output longer than declared":     {"\x02\x08abc", errSnappy},
		"truncated literal":               {"\x03\x08ab", errSnappy},
		"truncated literal length":        {"\x03\xf4\x02", errSnappy},
		"truncated copy":                  {"\x08\x0cabcd\x01", errSnappy},
		"copy with offset 0":              {"\x08\x0cabcd\x01\x00", errSnappy},
		"copy from before the start":      {"\x08\x0cabcd\x01\x05", errSnappy},
		"literal of 4 GiB":                {"\x03\xfc\xff\xff\xff\xffabc", errSnappy},
		"copy with an offset of 4 GiB":    {"\x08\x0cabcd\x0f\xff\xff\xff\xff", errSnappy},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := decompressSnappy(growUnbudgeted, []byte("before"), []byte(row.data), 100)
			require.ErrorIs(t, err, row.want)
			require.Equal(t, "before", string(got[:6]))
			require.LessOrEqual(t, cap(got), 1024)
		})
	}
}

func TestCompressionSnappyRoundTrip(t *testing.T) {
	for name, msg := range lzwSamples() {
		for _, size := range []int{0, 1, 3, 4, 5, 59, 60, 61, 62, 255, 256, 257, 1400, 65_536, 65_600, 70_000, len(msg)} {
			msg := msg[:min(size, len(msg))]
			packed, ok := appendSnappy([]byte("before"), msg, 2*len(msg)+16)
			require.True(t, ok, "%s of %d", name, size)
			got, err := decompressSnappy(growUnbudgeted, nil, packed[6:], len(msg))
			require.NoError(t, err, "%s of %d", name, size)
			require.True(t, bytes.Equal(msg, got), "%s of %d", name, size)

			needed := len(packed) - 6
			_, ok = appendSnappy(nil, msg, needed)
			require.True(t, ok)
			none, ok := appendSnappy([]byte("before"), msg, needed-1)
			require.False(t, ok)
			require.Equal(t, "before", string(none))
		}
	}
}

func FuzzSnappy(f *testing.F) {
	for _, msg := range lzwSamples() {
		packed, _ := appendSnappy(nil, msg[:min(len(msg), 2000)], 4000)
		f.Add(packed)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		const limit = 1 << 14
		got, err := decompressSnappy(growUnbudgeted, nil, data, limit)
		require.LessOrEqual(t, len(got), limit)
		if err != nil {
			require.True(t, errors.Is(err, errSnappy) || errors.Is(err, errDecompressionLimit))
			require.LessOrEqual(t, cap(got), 2*snappyMaxRatio*len(data)+1024)
		}
		packed, ok := appendSnappy(nil, data, 2*len(data)+16)
		require.True(t, ok)
		again, err := decompressSnappy(growUnbudgeted, nil, packed, len(data))
		require.NoError(t, err)
		require.True(t, bytes.Equal(data, again))
	})
}

// The examples in docs/wire.md must be correct, because authors of other implementations check
// their output against them.
func TestCodecMatchesDocumentedExamples(t *testing.T) {
	text, err := os.ReadFile("docs/wire.md")
	require.NoError(t, err)
	bytesOf := func(after string) string { // returns the hex digits in one block of the page
		_, part, found := strings.Cut(string(text), after)
		require.True(t, found, after)
		part, _, _ = strings.Cut(part, "\n\n")
		var all strings.Builder
		for _, m := range regexp.MustCompile("`([0-9a-f ]+)`").FindAllStringSubmatch(part, -1) {
			all.WriteString(strings.ReplaceAll(m[1], " ", ""))
		}
		return all.String()
	}
	pingExample := ping{SeqNo: 1, Node: borrow("b"), SourceAddr: []byte{10, 0, 0, 1}, SourcePort: 7946, SourceNode: borrow("a")}
	require.Equal(t, hex.EncodeToString(pingExample.appendTo(nil)), bytesOf("| bytes | meaning |\n"))
	ackExample := ack{SeqNo: 1}
	require.Equal(t, hex.EncodeToString(ackExample.appendTo(nil)), bytesOf("an ack (W11) without payload:"))

	n := newNode("node", []byte{10, 0, 0, 1}, 7946, []byte("meta"), testVersions(), StateAlive)
	name := hashBytes(0, n.Name)
	requireInFile(t, text, fmt.Sprintf("`%016x`", name))
	requireInFile(t, text, fmt.Sprintf("`%016x`", hashNodeData(name, n, 3)))
	for _, name := range []string{"a", "b", "c"} {
		hash := hashName(name)
		requireInFile(t, text, fmt.Sprintf("| `%s` | `%016x` | `%016x` | `%016x` |\n",
			name, hash, ringPosition(hash, 0), ringPosition(hash, 3)))
	}
}
