package memberlist

// This file implements the subset of MessagePack that the messages need. It writes and reads values
// in the canonical form that nodes use (W6 in docs/reference/wire.md), and determines the size of
// values in any form (W7). With this code, a node handles a packet of already known gossip in
// 0.3 µs; with go-msgpack, it takes 1.4 µs (BenchmarkGossipInOld in compare/bench). Rare messages
// and other forms are left to go-msgpack.

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// First bytes of MessagePack values. In the fix forms, the low bits hold a small size or value.
// mpForms describes the remaining forms.
const (
	mpFixMap   = 0x80
	mpFixArray = 0x90
	mpFixRaw   = 0xa0
	mpNil      = 0xc0
	mpUnused   = 0xc1
	mpUint8    = 0xcc
	mpUint32   = 0xce
	mpRaw16    = 0xda
	mpRaw32    = 0xdb
	mpNegative = 0xe0 // e0 to ff encode −32 to −1
)

// appendUint appends an unsigned field in its shortest unsigned form.
func appendUint(dst []byte, v uint32) []byte {
	switch {
	case v < 0x80:
		return append(dst, byte(v))
	case v <= math.MaxUint8:
		return append(dst, mpUint8, byte(v))
	case v <= math.MaxUint16:
		return append(dst, mpUint8+1, byte(v>>8), byte(v))
	default:
		return append(dst, mpUint32, byte(v>>24), byte(v>>16), byte(v>>8), byte(v))
	}
}

// appendBytes appends a byte field. A nil slice and an empty slice have different encodings.
func appendBytes(dst, v []byte) []byte {
	if v == nil {
		return append(dst, mpNil)
	}
	return append(appendRawHeader(dst, len(v)), v...)
}

// appendText appends a text field.
func appendText(dst []byte, v borrowedString) []byte {
	return v.appendTo(appendRawHeader(dst, v.len()))
}

// appendRawHeader appends the header of a text or byte field of n bytes.
func appendRawHeader(dst []byte, n int) []byte {
	switch {
	case n < 32:
		return append(dst, mpFixRaw|byte(n))
	case n <= math.MaxUint16:
		return append(dst, mpRaw16, byte(n>>8), byte(n))
	default:
		return binary.BigEndian.AppendUint32(append(dst, mpRaw32), uint32(n))
	}
}

// Each read function below decodes one item at b[at:] and returns the position after it. If the
// item is not in canonical form, the function returns invalidPos, which makes all subsequent reads
// fail as well. The caller therefore checks the position only once, at the end of a message.
// Passing the position in registers instead of in a struct saves a third of the time: decoding an
// alive message takes 23 ns.

// invalidPos is the position that follows an item that could not be read. It lies beyond the end of
// any input.
const invalidPos = math.MaxInt32

// readLiteral consumes the exact bytes of s.
func readLiteral(b []byte, at int, s string) int {
	if len(b)-at < len(s) || string(b[at:at+len(s)]) != s {
		return invalidPos
	}
	return at + len(s)
}

// readMapSize reads the header of a map with fewer than 16 entries.
func readMapSize(b []byte, at int) (n, next int) {
	if len(b) <= at || b[at]&0xf0 != mpFixMap {
		return 0, invalidPos
	}
	return int(b[at] & 0x0f), at + 1
}

// readUint reads an unsigned field whose value is at most limit.
func readUint(b []byte, at int, limit uint32) (v uint32, next int) {
	if len(b) > at && b[at] < 0x80 {
		return uint32(b[at]), at + 1
	}
	if len(b) <= at || b[at] < mpUint8 || b[at] > mpUint32 {
		return 0, invalidPos
	}
	next = at + 1 + 1<<(b[at]-mpUint8)
	if len(b) < next {
		return 0, invalidPos
	}
	wide := bigEndian(b[at+1 : next])
	if wide > uint64(limit) {
		return 0, invalidPos
	}
	return uint32(wide), next
}

// bigEndian decodes a big-endian unsigned integer of up to eight bytes.
func bigEndian(digits []byte) (n uint64) {
	for _, digit := range digits {
		n = n<<8 | uint64(digit)
	}
	return n
}

// readBytes reads a byte field. The result aliases b, or is nil if the field is nil.
func readBytes(b []byte, at int) (v []byte, next int) {
	if len(b) > at && b[at] == mpNil {
		return nil, at + 1
	}
	return readRaw(b, at)
}

// readText reads a text field. The result aliases b.
func readText(b []byte, at int) (v borrowedString, next int) {
	raw, next := readRaw(b, at)
	return borrowBytes(raw), next
}

// readRaw reads a text or byte field that is not nil.
func readRaw(b []byte, at int) (v []byte, next int) {
	if len(b) <= at || b[at]&0xe0 != mpFixRaw {
		return readLongRaw(b, at)
	}
	end := at + 1 + int(b[at]&0x1f)
	if end > len(b) {
		return nil, invalidPos
	}
	return b[at+1 : end : end], end
}

// readLongRaw reads a raw value of 32 bytes or more.
func readLongRaw(b []byte, at int) (v []byte, next int) {
	if len(b) <= at || (b[at] != mpRaw16 && b[at] != mpRaw32) {
		return nil, invalidPos
	}
	start := at + 1 + 2<<(b[at]-mpRaw16)
	if len(b) < start {
		return nil, invalidPos
	}
	size := bigEndian(b[at+1 : start])
	if size > uint64(len(b)-start) {
		return nil, invalidPos
	}
	end := start + int(size)
	return b[start:end:end], end
}

// valueSize returns the size in bytes of the value at the start of b, which may be in any form.
func valueSize(b []byte) (int, error) {
	scanner := valueScanner{numPending: 1}
	done, err := scanner.scan(b)
	if err == nil && !done {
		err = fmt.Errorf("%w: input ends inside a value", ErrMalformed)
	}
	return scanner.size, err
}

// valueScanner finds the end of MessagePack values incrementally, as their bytes arrive. It counts
// the values that are still outstanding instead of recursing into them, so nesting does not cost
// anything extra.
type valueScanner struct {
	size       int    // total bytes of the items scanned so far
	numPending uint64 // values that have not been scanned yet
}

// scan resumes scanning b, which must hold all input from the first byte on. It reports whether all
// values are complete, in which case they occupy b[:v.size].
func (v *valueScanner) scan(b []byte) (done bool, err error) {
	for v.numPending > 0 {
		size, inner, err := shallowSize(b[v.size:])
		if err != nil {
			return false, err
		}
		if size == 0 || size > uint64(len(b)-v.size) {
			return false, nil
		}
		v.size += int(size)
		v.numPending += inner - 1
	}
	return true, nil
}

// mpForms describes the layout of the values whose first byte is c0 to df.
var mpForms = [...]struct {
	// length is the size in bytes of the length field after the first byte, and fixed is the number
	// of further bytes that follow regardless of the length.
	length, fixed int
	// values is the number of nested values per unit of the length, or 0 if the length counts
	// bytes.
	values uint64
}{
	{}, {}, {}, {}, // nil, unused, false, true
	{length: 1}, {length: 2}, {length: 4}, // bytes
	{length: 1, fixed: 1}, {length: 2, fixed: 1}, {length: 4, fixed: 1}, // extensions, with type
	{fixed: 4}, {fixed: 8}, // floats
	{fixed: 1}, {fixed: 2}, {fixed: 4}, {fixed: 8}, // unsigned
	{fixed: 1}, {fixed: 2}, {fixed: 4}, {fixed: 8}, // signed
	{fixed: 2}, {fixed: 3}, {fixed: 5}, {fixed: 9}, {fixed: 17}, // extensions of 1 to 16 bytes
	{length: 1}, {length: 2}, {length: 4}, // text
	{length: 2, values: 1}, {length: 4, values: 1}, // arrays
	{length: 2, values: 2}, {length: 4, values: 2}, // maps
}

// shallowSize returns the size of the value at the start of b, excluding any nested values, and the
// number of values nested directly inside it. A size of 0 means that b is too short to tell. The
// size may exceed len(b).
func shallowSize(b []byte) (size, inner uint64, err error) {
	if len(b) == 0 {
		return 0, 0, nil
	}
	first := b[0]
	switch {
	case first < mpFixMap, first >= mpNegative:
		return 1, 0, nil
	case first < mpFixArray:
		return 1, 2 * uint64(first&0x0f), nil
	case first < mpFixRaw:
		return 1, uint64(first & 0x0f), nil
	case first < mpNil:
		return 1 + uint64(first&0x1f), 0, nil
	case first == mpUnused:
		return 0, 0, fmt.Errorf("%w: byte %#x does not begin a value", ErrMalformed, first)
	}
	form := mpForms[first-mpNil]
	head := 1 + form.length
	if len(b) < head {
		return 0, 0, nil
	}
	n := bigEndian(b[1:head])
	size = uint64(head + form.fixed)
	switch {
	case n == 0 && form.length > 0 && form.fixed > 0:
		// go-msgpack treats the value after an empty extension as the extension's content, and the
		// scanner must agree with it.
		return size, 1, nil
	case form.values == 0:
		return size + n, 0, nil
	}
	return size, n * form.values, nil
}

// appendReflect appends the type byte and the message m, encoded by go-msgpack through reflection.
func appendReflect(dst []byte, kind messageType, m any) []byte {
	return appendValue(append(dst, byte(kind)), m)
}

// appendValue appends the go-msgpack encoding of m, without a type byte.
func appendValue(dst []byte, m any) []byte {
	var body []byte
	_ = codec.NewEncoderBytes(&body, msgpackHandle).Encode(m) // cannot fail for these types
	return append(dst, body...)
}

// finishDecode completes the decoding of m. end is the position that the canonical decoder reached.
// If end is invalidPos, the body is not in canonical form, and finishDecode falls back to
// decodeReflect.
func finishDecode[M any](end int, body []byte, m *M) error {
	if end != invalidPos {
		return nil
	}
	return decodeReflect(body, m)
}

// decodeReflect decodes a message in any form that W7 allows, using go-msgpack. It scans the body
// first, so that go-msgpack never sees a length that exceeds the input, or deeply nested values.
func decodeReflect[M any](body []byte, m *M) error {
	var zero M
	*m = zero
	n, err := valueSize(body)
	if err != nil {
		return err
	}
	decoded := new(M) // the codec's argument escapes to the heap; this way m does not
	if err := codec.NewDecoderBytes(body[:n], msgpackHandle).Decode(decoded); err != nil {
		return fmt.Errorf("%w: %T: %w", ErrMalformed, zero, err)
	}
	*m = *decoded
	return nil
}
