package memberlist

// This file implements LZW compression (W19 in docs/reference/wire.md).
//
// The LZW codec operates on whole buffers and implements this variant: codes of 9 to 12 bits,
// least significant bit first, with a clear code and an end code. It writes the same bits as
// compress/lzw and accepts exactly the same input; fuzz tests check both properties. It exists
// because compress/lzw takes 4 to 16 times as long to compress short gossip packets. Relative to
// compress/lzw, this codec needs 6% of the time to compress a ping, 24% for a gossip packet and 41%
// for a push/pull of 10,000 members. For decompression, the figures are 32%, 54% and 33% (all are
// minima of twelve runs).
//
// In the code table, codes 0–255 stand for the bytes themselves, lzwClear empties the table, and
// lzwEnd terminates the data. Each code that is written adds an entry, numbered from lzwEnd+1,
// which consists of that code's string and the byte that follows it. Codes become one bit wider
// when the entry numbers no longer fit. When they would exceed 12 bits, the writer sends a clear
// code.

import (
	"encoding/binary"
	"slices"
	"sync"
)

const (
	lzwClear    = 256
	lzwEnd      = 257
	lzwMinWidth = 9
	lzwMaxWidth = 12
	lzwCodes    = 1 << lzwMaxWidth
	lzwFull     = lzwCodes - 1 - lzwEnd // number of codes that fill the table
)

var (
	errLZWCode = newKindError(ErrMalformed, "lzw: invalid code")
	errLZWEnd  = newKindError(ErrMalformed, "lzw: data without end code")
)

// Encoders and decoders are pooled because of their large tables. Data left over from an earlier
// use is never read.
var (
	lzwEncoders = sync.Pool{New: func() any {
		e := new(lzwEncoder)
		for b := range lzwClear {
			e.first[b] = lzwMany
		}
		return e
	}}
	lzwDecoders = sync.Pool{New: func() any { return new(lzwDecoder) }}
)

// appendLZW appends the LZW encoding of src. If the encoding needs more than limit bytes, it
// returns dst unchanged and false.
//
// For each run of codes between two clear codes, it first finds the codes and then packs them.
// Using two loops instead of one lets each keep its variables in registers, which saves a sixth of
// the time.
func appendLZW(dst, src []byte, limit int) ([]byte, bool) {
	e := lzwEncoders.Get().(*lzwEncoder)
	defer lzwEncoders.Put(e)
	w := lzwWriter{out: dst, bits: lzwClear, n: lzwMinWidth}
	for last := false; !last; {
		var codes []uint16
		codes, src = e.match(src)
		// Give up before packing the codes if they cannot fit.
		if len(w.out)-len(dst)+len(codes)*lzwMinWidth/8 > limit {
			return dst, false
		}
		last = len(codes) < lzwFull
		if last {
			w.put(append(codes, lzwEnd))
			w.flush()
		} else {
			w.put(append(codes, lzwClear))
		}
		if len(w.out)-len(dst) > limit {
			return dst, false
		}
	}
	return w.out, true
}

// lzwEncoder maps strings to their codes. The key of a table entry is the string's last byte
// together with the code of the preceding bytes.
//
// Most codes are extended by only one byte. Such an entry is stored in an array indexed by code,
// and all other entries are stored in an open-addressing hash table. Compared with the hash table
// alone, the array saves a sixth of the time for streams and a quarter for packets. The probe step
// is odd, so that a search reaches every slot, and it varies by key, so that no input can cause
// long searches.
type lzwEncoder struct {
	// first holds, for each code, the first entry that extends it: the added byte in the upper half
	// and the entry's code in the lower half. Single-byte codes have many extensions, so all of
	// their entries are in slots.
	first [lzwCodes]uint32
	// slots is the hash table. Each slot holds a 20-bit key (code and byte) followed by the entry's
	// 12-bit code. Zero marks a free slot, because no entry has code 0.
	slots [lzwSlots]uint32
	codes [lzwFull + 1]uint16 // includes space for a clear code or the end code
}

// Markers that take the place of a byte in the upper half of an lzwEncoder.first element.
const (
	lzwNone = 0x100 << 16 // no entry extends the code
	lzwMany = 0x200 << 16 // the entries that extend the code are in slots
)

// lzwSlots is the size of the hash table, which is chosen so that the table is never more than half
// full.
const lzwSlots = 2 * lzwCodes

// table returns an empty hash table, sized for n bytes of input. Its length is a power of two. A
// short input needs only a few cache lines, so clearing them costs almost nothing; marking stale
// slots instead would cost more per byte.
func (e *lzwEncoder) table(n int) []uint32 {
	size := 64
	for size < 2*n && size < len(e.slots) {
		size *= 2
	}
	clear(e.slots[:size])
	return e.slots[:size]
}

// match converts a prefix of src into at most lzwFull codes, starting from an empty table as after
// a clear code. It returns the codes, which are valid until the next call, and the rest of src.
func (e *lzwEncoder) match(src []byte) (codes []uint16, rest []byte) {
	if len(src) == 0 {
		return e.codes[:0], nil
	}
	slots := e.table(len(src))
	mask := uint32(len(slots) - 1)
	n := 0
	code := uint32(src[0]) // only the lowest 12 bits are meaningful
	for i := 1; i < len(src); i++ {
		next := uint32(src[i])
		first := e.first[code%lzwCodes]
		if first>>16 == next {
			code = first
			continue
		}
		code %= lzwCodes
		entry, key := &e.first[code], next<<16
		if first != lzwNone {
			key = code<<20 | next<<12
			at := (code<<2 ^ next*0x9e3779b1>>18) & mask
			slot := slots[at]
			for slot>>12 != key>>12 && slot != 0 {
				at = (at + (key>>12 | 1)) & mask
				slot = slots[at]
			}
			if slot != 0 {
				code = slot
				continue
			}
			entry = &slots[at]
		}
		e.codes[n] = uint16(code)
		n++
		if n == lzwFull {
			return e.codes[:n], src[i:]
		}
		last := uint32(lzwEnd + n)
		*entry = key | last
		e.first[last%lzwCodes] = lzwNone
		code = next
	}
	e.codes[n] = uint16(code % lzwCodes)
	return e.codes[:n+1], nil
}

// lzwWriter packs codes into bytes.
type lzwWriter struct {
	out  []byte
	bits uint64 // bits not yet written to out; the oldest bit is the lowest
	n    int    // number of valid bits in bits
}

// put writes a run of codes that follows a clear code.
func (w *lzwWriter) put(codes []uint16) {
	at, bits, n := len(w.out), w.bits, w.n
	buf := slices.Grow(w.out, 2*len(codes)+8)
	buf = buf[:cap(buf)]
	width, widenAt := lzwMinWidth, 1<<lzwMinWidth-lzwEnd
	for i, code := range codes {
		if i == widenAt { // the newest entry no longer fits in width bits
			width++
			widenAt = 1<<width - lzwEnd
		}
		bits |= uint64(code) << (n % 64)
		n += width
		if n >= 32 {
			binary.LittleEndian.PutUint32(buf[at:], uint32(bits))
			at += 4
			bits >>= 32
			n -= 32
		}
	}
	w.out, w.bits, w.n = buf[:at], bits, n
}

// flush writes the remaining bits, padded to a whole byte.
func (w *lzwWriter) flush() {
	for ; w.n > 0; w.n -= 8 {
		w.out = append(w.out, byte(w.bits))
		w.bits >>= 8
	}
}

// lzwDecoder holds, for each entry of the code table, the position of its string in the output. An
// entry consists of an earlier string and the byte after it, so every string is contiguous in the
// output, and decoding a code takes a single copy.
type lzwDecoder [lzwCodes]lzwString

// lzwString locates a string in the decoder's output, at out[start:start+size].
type lzwString struct{ start, size uint32 }

// decompressLZW appends the decompressed content of src, which may be at most limit bytes long. It
// obtains memory from grow, and ignores any bytes after the end code. After an error, the appended
// bytes are meaningless.
func decompressLZW(grow growFunc, dst, src []byte, limit int) ([]byte, error) {
	d := lzwDecoders.Get().(*lzwDecoder)
	defer lzwDecoders.Put(d)
	const headroom = lzwCodes + backrefSlack // enough for the longest string
	out, end := dst, len(dst)+limit
	var bits uint64                                   // unconsumed bits of src, lowest first
	var n uint8                                       // number of valid bits in bits
	width, last := uint8(lzwMinWidth), uint32(lzwEnd) // last is the newest entry
	var previous lzwString                            // size is 0 if there is no string to extend
	for {
		if n < width {
			if bits, n, src = lzwFill(bits, n, src); n < width {
				return out, errLZWEnd
			}
		}
		code := uint32(bits & (1<<(width%64) - 1)) // %64 saves a comparison
		bits >>= width % 64
		n -= width
		at := len(out)
		if cap(out)-at < headroom {
			var err error // the remaining input rarely expands more than threefold
			if out, err = grow(out, min(2*at+3*len(src), end)+headroom); err != nil {
				return out, err
			}
		}
		if previous.size > 0 { // the newest entry ends with the first byte of this string
			d[last%lzwCodes] = lzwString{previous.start, previous.size + 1}
		}
		switch {
		case code < lzwClear:
			out = append(out, byte(code))
		case code == lzwClear:
			width, last, previous = lzwMinWidth, lzwEnd, lzwString{}
			continue
		case code == lzwEnd:
			return out, nil
		case code > last:
			return out, errLZWCode
		default:
			s := d[code%lzwCodes]
			out = appendBackref(out, int(s.start), int(s.size))
		}
		if len(out) > end {
			return out[:end], errDecompressionLimit
		}
		previous = lzwString{uint32(at), uint32(len(out) - at)}
		if last++; last == 1<<(width%64) {
			if width < lzwMaxWidth {
				width++
			} else { // the table is full and does not change until a clear code
				last--
				previous.size = 0
			}
		}
	}
}

// lzwFill refills the bit buffer bits, which holds n bits, with as many bytes of src as fit. It
// returns the new buffer, its number of bits, and the rest of src.
func lzwFill(bits uint64, n uint8, src []byte) (uint64, uint8, []byte) {
	if len(src) >= 8 {
		// A byte that fits only partially is read again by the next call.
		size := (63 - n) / 8
		return bits | binary.LittleEndian.Uint64(src)<<(n%64), n + 8*size, src[size:]
	}
	for ; len(src) > 0 && n < 56; src = src[1:] {
		bits |= uint64(src[0]) << (n % 64)
		n += 8
	}
	return bits, n, src
}
