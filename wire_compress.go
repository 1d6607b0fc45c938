package memberlist

import (
	"encoding/binary"
	"errors"
	"math/bits"
	"slices"
	"sync"
)

// Packets and streams are compressed if that makes them shorter. This file chooses the algorithm and limits what comes
// out; lzw.go has the usual one, snappy.go the other.

// maxDecompressedLen is the maximum size after decompression, inclusive (W62, W63). For packets, wire.packetBudget is another
// limit.
const maxDecompressedLen = 40 << 20

// CompressionAlgorithm is a way to compress messages, for [Config.CompressionAlgorithm].
type CompressionAlgorithm string

const (
	// CompressionAlgorithmLZW is the only algorithm of hashicorp/memberlist.
	CompressionAlgorithmLZW CompressionAlgorithm = "lzw"

	// CompressionAlgorithmSnappy takes less time than LZW and compresses less. Nodes of this library and of Grafana's
	// fork of hashicorp/memberlist understand it.
	CompressionAlgorithmSnappy CompressionAlgorithm = "snappy"
)

// The numbers that represent the algorithms on the wire (W19).
const (
	algorithmLZW    uint8 = 0
	algorithmSnappy uint8 = 1
)

// maxCompressedHeaderLen is the maximum number of bytes of a compressed message before the data, and minCompressedHeaderLen the
// minimum.
const (
	maxCompressedHeaderLen = minCompressedHeaderLen + 4
	minCompressedHeaderLen = 13
)

// minCompressibleLen is the length of the shortest message that can become shorter: 25 equal bytes become 9 codes of 9
// bits and a header of 13 bytes. Most acks and nacks are shorter, and no attempt is made to compress them.
const minCompressibleLen = 25

// appendCompressed appends msg in compressed form if that is strictly shorter (W20, packets). Otherwise it returns dst
// unchanged. The empty algorithm is LZW.
func (a CompressionAlgorithm) appendCompressed(dst, msg []byte) ([]byte, bool) {
	if len(msg) < minCompressibleLen {
		return dst, false
	}
	algo, appendData := algorithmLZW, appendLZW
	if a == CompressionAlgorithmSnappy {
		algo, appendData = algorithmSnappy, appendSnappy
	}
	// The size of the header depends on the length of the data. So the data is moved to its final place at the end.
	buf := slices.Grow(dst, maxCompressedHeaderLen)[:len(dst)+maxCompressedHeaderLen]
	packed, ok := appendData(buf, msg, len(msg)-1-minCompressedHeaderLen)
	if !ok {
		return dst, false
	}
	m := compressed{Algo: algo, Buf: packed[len(buf):]}
	packed = m.appendTo(packed[:len(dst)])
	if len(packed)-len(dst) >= len(msg) {
		return dst, false
	}
	return packed, true
}

// isWorthCompressing reports whether msg is worth compressing: it is short, or one of eight samples becomes shorter. If a long
// message is random or already compressed, the attempt would waste a hundredth of a second per MiB, as much as all
// other work on it.
func (a CompressionAlgorithm) isWorthCompressing(msg []byte) bool {
	const minSampledLen, sampleLen = 256 << 10, 8 << 10
	if len(msg) < minSampledLen {
		return true
	}
	for at := 0; at+sampleLen <= len(msg); at += len(msg) / 8 {
		if _, shorter := a.appendCompressed(nil, msg[at:at+sampleLen]); shorter {
			return true
		}
	}
	return false
}

// growFunc moves b to memory with room for size bytes.
type growFunc func(b []byte, size int) ([]byte, error)

func growUnbudgeted(b []byte, size int) ([]byte, error) { return slices.Grow(b, size-len(b)), nil }

// errDecompressionLimit means that the content of a compressed message is longer than allowed.
var errDecompressionLimit = errors.New("too much data")

// decompress appends the content of a compressed message, which may have at most limit bytes (W23), in memory from grow.
// After an error, the number of appended bytes shows how much work the attempt was, and the bytes have no meaning.
func (m *compressed) decompress(grow growFunc, dst []byte, limit int) (out []byte, err error) {
	switch m.Algo {
	case algorithmLZW:
		out, err = decompressLZW(grow, dst, m.Buf, limit)
	case algorithmSnappy:
		out, err = decompressSnappy(grow, dst, m.Buf, limit)
	default:
		return dst, newKindError(ErrMalformed, "cannot decompress unknown algorithm %d", m.Algo)
	}
	switch {
	case errors.Is(err, errDecompressionLimit):
		err = newKindError(ErrTooLarge, "decompressed message is larger than limit (%d)", limit)
	case err == nil && len(out) == len(dst):
		err = newKindError(ErrMalformed, "decompressed message is empty")
	}
	return out, err
}

// backrefSlack is the number of bytes after the end that appendBackref can overwrite.
const backrefSlack = 16

// appendBackref appends size bytes that begin at from. If that is beyond the end, they repeat. There is room for
// size+backrefSlack bytes.
func appendBackref(out []byte, from, size int) []byte {
	at := len(out)
	if size <= min(backrefSlack, at-from) {
		// Most strings are short. Two fixed moves take half the time of a call of copy. What follows overwrites the
		// bytes after the end.
		buf := out[:at+backrefSlack]
		source, target := (*[backrefSlack]byte)(buf[from:]), (*[backrefSlack]byte)(buf[at:])
		low, high := binary.LittleEndian.Uint64(source[:]), binary.LittleEndian.Uint64(source[8:])
		binary.LittleEndian.PutUint64(target[:], low)
		binary.LittleEndian.PutUint64(target[8:], high)
		return buf[:at+size]
	}
	for size > 0 {
		n := min(size, len(out)-from)
		out = append(out, out[from:from+n]...)
		size -= n
	}
	return out
}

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
	buf := slices.Grow(w.out, 2*len(codes)+8)
	buf = buf[:cap(buf)]
	width, widenAt := lzwMinWidth, 1<<lzwMinWidth-lzwEnd
	for i, code := range codes {
		if i == widenAt { // the newest entry no longer fits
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

func (w *lzwWriter) flush() {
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

// decompressLZW appends the decompressed content of src, which may have at most limit bytes, in memory from grow. It ignores
// bytes after the end code. After an error, the appended bytes have no meaning.
func decompressLZW(grow growFunc, dst, src []byte, limit int) ([]byte, error) {
	d := lzwDecoders.Get().(*lzwDecoder)
	defer lzwDecoders.Put(d)
	const headroom = lzwCodes + backrefSlack // for the longest string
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
		if cap(out)-at < headroom {
			var err error // what follows rarely becomes more than three times as long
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

// This file is a Snappy coder for whole buffers, in the block format of W95: the length of the content, followed by
// literals and copies of earlier content. Grafana's fork of hashicorp/memberlist can send it, and so can the clusters
// of Mimir, Loki and Tempo.
//
// These lines replace a dependency that every program with this library would have. The tests of compare/interop check
// them against github.com/golang/snappy.

// The kinds of elements. The lowest two bits of their first byte contain the kind.
const (
	snappyLiteral   = 0
	snappyCopyShort = 1 // of 4 to 11 bytes, from less than 2 KiB before
	snappyCopy      = 2 // of 1 to 64 bytes, from less than 64 KiB before
	snappyCopyFar   = 3 // of 1 to 64 bytes, from anywhere before; not written here
)

const (
	snappyMaxOffset = 1<<16 - 1
	snappyMaxCopy   = 64
	snappyMinMatch  = 4  // bytes that have to be equal for a copy
	snappyMaxRatio  = 32 // more than a copy of 64 bytes in 3 bytes
)

var errSnappy = newKindError(ErrMalformed, "snappy: corrupt data")

// snappyTable contains, for a hash of four bytes, where in the input they last occurred: the position after their first
// byte, or 0.
type snappyTable [1 << snappyTableBits]uint32

const snappyTableBits = 14

var snappyTables = sync.Pool{New: func() any { return new(snappyTable) }}

// appendSnappy appends src in compressed form. If the result needs more than limit bytes, it stops, returns dst
// unchanged and reports false.
func appendSnappy(dst, src []byte, limit int) ([]byte, bool) {
	table := snappyTables.Get().(*snappyTable)
	defer snappyTables.Put(table)
	// A short input needs only a small part of the table, which takes less time to clear.
	tableBits := min(max(bits.Len(uint(len(src))), 8), snappyTableBits)
	clear(table[:1<<tableBits])

	out := binary.AppendUvarint(dst, uint64(len(src)))
	written := 0 // bytes of src
	for at := 0; at+snappyMinMatch <= len(src); {
		word := binary.LittleEndian.Uint32(src[at:])
		slot := &table[word*0x9e3779b1>>(32-tableBits)]
		candidate := int(*slot) - 1
		*slot = uint32(at + 1)
		if candidate < 0 || at-candidate > snappyMaxOffset || binary.LittleEndian.Uint32(src[candidate:]) != word {
			at += 1 + (at-written)/32 // larger steps in data without repetitions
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

// commonPrefixLen returns the length of the common beginning of a and b. b must not be longer than a.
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

// appendSnappyLiteral appends a literal. A length of up to 60 is in the first byte. A larger one follows in one to four
// bytes.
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

func appendSnappyCopy(dst []byte, offset, size int) []byte {
	for ; size > snappyMaxCopy; size -= snappyMaxCopy {
		dst = append(dst, (snappyMaxCopy-1)<<2|snappyCopy, byte(offset), byte(offset>>8))
	}
	if size >= 4 && size <= 11 && offset < 1<<11 {
		return append(dst, byte(offset>>8)<<5|byte(size-4)<<2|snappyCopyShort, byte(offset))
	}
	return append(dst, byte(size-1)<<2|snappyCopy, byte(offset), byte(offset>>8))
}

// decompressSnappy appends the content of src, which may have at most limit bytes, in memory from grow.
func decompressSnappy(grow growFunc, dst, src []byte, limit int) ([]byte, error) {
	length, n := binary.Uvarint(src)
	src = src[max(n, 0):]
	switch {
	case n <= 0, length > snappyMaxRatio*uint64(len(src)): // before memory is allocated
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
		extra := [4]int{0, 1, 2, 4}[kind] // bytes of the value that follows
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
		if size <= 0 || size > end-len(out) { // a length of 32 bits can be negative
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
