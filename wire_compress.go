package memberlist

import (
	"encoding/binary"
	"slices"
	"sync"
)

// This file is an LZW coder for whole buffers, in the variant of W19: codes of 9 to 12 bits, least significant bit
// first, with a clear code and an end code. It writes the same bits as compress/lzw, and accepts exactly the same
// input. Fuzz tests check both. The standard package is not used since it takes 4 to 16 times as long to compress the
// short packets of gossip.
//
// BenchmarkLZW compares it with compress/lzw (minima of twelve runs). Compression takes 6 % of the time for a ping, 24
// % for a packet of gossip and 41 % for a push/pull of 10,000 members. Decompression takes 32 %, 54 % and 33 %.
//
// The code table of the format: 0–255 are the bytes themselves, lzwClear empties the table, and lzwEnd is the last code
// of the data. From lzwEnd+1 on, each written code adds an entry: the string of the code and the byte that follows it.
// Codes become a bit longer when the entries no longer fit. When they would not fit 12 bits, the writer sends a clear
// code.

const (
	lzwClear    = 256
	lzwEnd      = 257
	lzwMinWidth = 9
	lzwMaxWidth = 12
	lzwCodes    = 1 << lzwMaxWidth
	lzwFull     = lzwCodes - 1 - lzwEnd // that many codes fill the table
)

var (
	errLZWCode = newKindError(ErrMalformed, "lzw: invalid code")
	errLZWEnd  = newKindError(ErrMalformed, "lzw: data without end code")
)

// Coders are kept for their tables. Data from an earlier use is never read.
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

// appendLZW appends src in compressed form. If the result needs more than limit bytes, it returns dst unchanged and
// reports false.
//
// It alternates between finding codes and packing them, from one clear code to the next. With two loops instead of one,
// each keeps its variables in registers, which saves a sixth of the time.
func appendLZW(dst, src []byte, limit int) ([]byte, bool) {
	e := lzwEncoders.Get().(*lzwEncoder)
	defer lzwEncoders.Put(e)
	w := lzwWriter{out: dst, bits: lzwClear, n: lzwMinWidth}
	for last := false; !last; {
		var codes []uint16
		codes, src = e.match(src)
		if len(w.out)-len(dst)+len(codes)*lzwMinWidth/8 > limit { // before they are packed
			return dst, false
		}
		last = len(codes) < lzwFull
		if last {
			w.put(append(codes, lzwEnd))
			w.finish()
		} else {
			w.put(append(codes, lzwClear))
		}
		if len(w.out)-len(dst) > limit {
			return dst, false
		}
	}
	return w.out, true
}

// lzwEncoder finds the codes of strings. The key of an entry is the code of its string without the last byte, and that
// byte.
//
// Most codes are extended by only one byte. Such an entry is in an array that has one place per code. The others are in
// a hash table with open addressing. Compared with the hash table alone, the array saves a sixth of the time for
// streams and a quarter for packets. The step from slot to slot is odd, so that a search reaches all slots. It differs
// from key to key, so that no input can cause long searches.
type lzwEncoder struct {
	// first contains, for each code, the first entry that extends it: the byte that is added, and the code of the entry
	// in the lower half. Single bytes are extended by many others, so all their entries are in slots.
	first [lzwCodes]uint32
	// slots contains entries: a key of 20 bits (code and byte), and the code of the entry in 12 bits. 0 is a free slot,
	// since no entry has code 0.
	slots [lzwSlots]uint32
	codes [lzwFull + 1]uint16 // with room for a clear code or the end code
}

// Values in the upper half of lzwEncoder.first instead of a byte.
const (
	lzwNone = 0x100 << 16 // no entry extends the code
	lzwMany = 0x200 << 16 // those that do are in slots
)

// lzwSlots is large enough that never more than half of the table is filled.
const lzwSlots = 2 * lzwCodes

// table returns empty slots for n bytes of input. Their number is a power of two. A short input needs only a few cache
// lines, so emptying them costs almost nothing. To mark old slots instead would cost more per byte.
func (e *lzwEncoder) table(n int) []uint32 {
	size := 64
	for size < 2*n && size < len(e.slots) {
		size *= 2
	}
	clear(e.slots[:size])
	return e.slots[:size]
}

// match returns the codes of src after a clear code, at most lzwFull, and the rest of src. The codes are valid until
// the next call.
func (e *lzwEncoder) match(src []byte) (codes []uint16, rest []byte) {
	if len(src) == 0 {
		return e.codes[:0], nil
	}
	slots := e.table(len(src))
	mask := uint32(len(slots) - 1)
	n := 0
	code := uint32(src[0]) // in the lowest 12 bits; the others have no meaning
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
	bits uint64 // not yet in out; the oldest bit is the lowest
	n    int    // number of bits
}

// put writes the codes that follow a clear code.
func (w *lzwWriter) put(codes []uint16) {
	at, bits, n := len(w.out), w.bits, w.n
	room := slices.Grow(w.out, 2*len(codes)+8)
	room = room[:cap(room)]
	width, longer := lzwMinWidth, 1<<lzwMinWidth-lzwEnd
	for i, code := range codes {
		if i == longer { // the newest entry no longer fits
			width++
			longer = 1<<width - lzwEnd
		}
		bits |= uint64(code) << (n % 64)
		n += width
		if n >= 32 {
			binary.LittleEndian.PutUint32(room[at:], uint32(bits))
			at += 4
			bits >>= 32
			n -= 32
		}
	}
	w.out, w.bits, w.n = room[:at], bits, n
}

func (w *lzwWriter) finish() {
	for ; w.n > 0; w.n -= 8 {
		w.out = append(w.out, byte(w.bits))
		w.bits >>= 8
	}
}

// lzwDecoder contains, for each entry of the code table, the position of its string in the output. An entry is a string
// and the byte after it, so every string is contiguous in the output, and each code needs one copy.
type lzwDecoder [lzwCodes]lzwString

// lzwString is out[start:start+size].
type lzwString struct{ start, size uint32 }

// expandLZW appends the decompressed content of src, which may have at most limit bytes, in memory from grow. It ignores
// bytes after the end code. After an error, the appended bytes have no meaning.
func expandLZW(grow growFunc, dst, src []byte, limit int) ([]byte, error) {
	d := lzwDecoders.Get().(*lzwDecoder)
	defer lzwDecoders.Put(d)
	const room = lzwCodes + repeatRoom // for the longest string
	out, end := dst, len(dst)+limit
	var bits uint64                                   // unused bits of src; the next bit is the lowest
	var n uint8                                       // number of bits
	width, last := uint8(lzwMinWidth), uint32(lzwEnd) // last is the newest entry
	var previous lzwString                            // size 0 if there is none to extend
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
		if cap(out)-at < room {
			var err error // what follows rarely becomes more than three times as long
			if out, err = grow(out, min(2*at+3*len(src), end)+room); err != nil {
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
			out = appendAgain(out, int(s.start), int(s.size))
		}
		if len(out) > end {
			return out[:end], errUnpacked
		}
		previous = lzwString{uint32(at), uint32(len(out) - at)}
		if last++; last == 1<<(width%64) {
			if width < lzwMaxWidth {
				width++
			} else { // the table is full, and does not change until a clear code
				last--
				previous.size = 0
			}
		}
	}
}

// lzwFill reads bytes of src into bits, as many as fit above the n bits that are there.
func lzwFill(bits uint64, n uint8, src []byte) (uint64, uint8, []byte) {
	if len(src) >= 8 {
		// The next call reads a partial byte again.
		size := (63 - n) / 8
		return bits | binary.LittleEndian.Uint64(src)<<(n%64), n + 8*size, src[size:]
	}
	for ; len(src) > 0 && n < 56; src = src[1:] {
		bits |= uint64(src[0]) << (n % 64)
		n += 8
	}
	return bits, n, src
}
