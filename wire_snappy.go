package memberlist

// This file implements Snappy compression (W95 in docs/reference/wire.md).
//
// The Snappy codec operates on whole buffers and implements the block format: the length of the
// content, followed by literals and copies of earlier content. Grafana's fork of
// hashicorp/memberlist can send this format, and therefore so can Mimir, Loki and Tempo clusters.
//
// The codec replaces a dependency that every application of this library would otherwise have. The
// tests in compare/interop check it against Grafana's fork.

import (
	"encoding/binary"
	"math/bits"
	"sync"
)

// Kinds of Snappy elements, stored in the lowest two bits of an element's first byte.
const (
	snappyLiteral   = 0
	snappyCopyShort = 1 // copies 4 to 11 bytes from an offset below 2 KiB
	snappyCopy      = 2 // copies 1 to 64 bytes from an offset below 64 KiB
	snappyCopyFar   = 3 // copies 1 to 64 bytes from any offset; the encoder does not use it
)

const (
	snappyMaxOffset = 1<<16 - 1
	snappyMaxCopy   = 64
	snappyMinMatch  = 4  // bytes that must match for the encoder to emit a copy
	snappyMaxRatio  = 32 // exceeds the best possible ratio, a 64-byte copy encoded in 3 bytes
)

var errSnappy = newKindError(ErrMalformed, "snappy: corrupt data")

// snappyTable maps the hash of four bytes to their most recent position in the input, plus one.
// Zero means that the hash has not occurred.
type snappyTable [1 << snappyTableBits]uint32

const snappyTableBits = 14

var snappyTables = sync.Pool{New: func() any { return new(snappyTable) }}

// appendSnappy appends the Snappy encoding of src. If the encoding needs more than limit bytes, it
// stops early and returns dst unchanged and false.
func appendSnappy(dst, src []byte, limit int) ([]byte, bool) {
	table := snappyTables.Get().(*snappyTable)
	defer snappyTables.Put(table)
	// A short input needs only a small part of the table, which takes less time to clear.
	tableBits := min(max(bits.Len(uint(len(src))), 8), snappyTableBits)
	clear(table[:1<<tableBits])

	out := binary.AppendUvarint(dst, uint64(len(src)))
	written := 0 // bytes of src that have been encoded
	for at := 0; at+snappyMinMatch <= len(src); {
		word := binary.LittleEndian.Uint32(src[at:])
		slot := &table[word*0x9e3779b1>>(32-tableBits)]
		candidate := int(*slot) - 1
		*slot = uint32(at + 1)
		if candidate < 0 || at-candidate > snappyMaxOffset || binary.LittleEndian.Uint32(src[candidate:]) != word {
			at += 1 + (at-written)/32 // skip ahead faster in data without matches
			continue
		}
		size := snappyMinMatch + commonPrefixLen(src[candidate+snappyMinMatch:], src[at+snappyMinMatch:])
		out = appendSnappyLiteral(out, src[written:at])
		out = appendSnappyCopy(out, at-candidate, size)
		at += size
		written = at
		if len(out)-len(dst) > limit {
			return dst, false
		}
	}
	if len(out)-len(dst)+len(src)-written > limit {
		return dst, false
	}
	if out = appendSnappyLiteral(out, src[written:]); len(out)-len(dst) > limit {
		return dst, false
	}
	return out, true
}

// commonPrefixLen returns the length of the common prefix of a and b. b must not be longer than a.
func commonPrefixLen(a, b []byte) int {
	n := 0
	for ; n+8 <= len(b); n += 8 {
		if diff := binary.LittleEndian.Uint64(a[n:]) ^ binary.LittleEndian.Uint64(b[n:]); diff != 0 {
			return n + bits.TrailingZeros64(diff)/8
		}
	}
	for n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// appendSnappyLiteral appends a literal element. A length of up to 60 is stored in the first byte,
// and a larger length in the next one to four bytes.
func appendSnappyLiteral(dst, literal []byte) []byte {
	if len(literal) == 0 {
		return dst
	}
	length := uint32(len(literal) - 1)
	if length < 60 {
		return append(append(dst, byte(length<<2)|snappyLiteral), literal...)
	}
	size := (bits.Len32(length) + 7) / 8
	dst = append(dst, byte(59+size)<<2|snappyLiteral)
	dst = binary.LittleEndian.AppendUint32(dst, length)[:len(dst)+size]
	return append(dst, literal...)
}

// appendSnappyCopy appends as many copy elements as are needed to repeat size bytes from offset
// bytes back.
func appendSnappyCopy(dst []byte, offset, size int) []byte {
	for ; size > snappyMaxCopy; size -= snappyMaxCopy {
		dst = append(dst, (snappyMaxCopy-1)<<2|snappyCopy, byte(offset), byte(offset>>8))
	}
	if size >= 4 && size <= 11 && offset < 1<<11 {
		return append(dst, byte(offset>>8)<<5|byte(size-4)<<2|snappyCopyShort, byte(offset))
	}
	return append(dst, byte(size-1)<<2|snappyCopy, byte(offset), byte(offset>>8))
}

// decompressSnappy appends the decompressed content of src, which may be at most limit bytes long.
// It obtains memory from grow.
func decompressSnappy(grow growFunc, dst, src []byte, limit int) ([]byte, error) {
	length, n := binary.Uvarint(src)
	src = src[max(n, 0):]
	switch {
	case n <= 0, length > snappyMaxRatio*uint64(len(src)): // checked before allocating
		return dst, errSnappy
	case length > uint64(limit):
		return dst, errDecompressionLimit
	}
	end := len(dst) + int(length)
	out, err := grow(dst, end+backrefSlack)
	if err != nil {
		return dst, err
	}
	for len(src) > 0 {
		kind, high := src[0]&3, int(src[0]>>2)
		extra := [4]int{0, 1, 2, 4}[kind] // length of the value after the first byte
		if kind == snappyLiteral {
			extra = max(high-59, 0)
		}
		if len(src) <= extra {
			return out, errSnappy
		}
		value, size := 0, high+1
		for i := extra; i > 0; i-- {
			value = value<<8 | int(src[i])
		}
		src = src[1+extra:]
		switch {
		case kind == snappyCopyShort:
			value, size = high>>3<<8|value, high&7+4
		case kind == snappyLiteral && extra > 0:
			value, size = 0, value+1
		}
		if size <= 0 || size > end-len(out) { // a 32-bit length can overflow to a negative int
			return out, errSnappy
		}
		switch {
		case kind == snappyLiteral && size <= len(src):
			out = append(out, src[:size]...)
			src = src[size:]
		case kind != snappyLiteral && value > 0 && value <= len(out)-len(dst):
			out = appendBackref(out, len(out)-value, size)
		default:
			return out, errSnappy
		}
	}
	if len(out) != end {
		return out, errSnappy
	}
	return out, nil
}
