package memberlist

// This file implements the compression layer, which is applied to packets and streams if it makes
// them shorter (W19–W23). It selects the algorithm, limits the size of decompressed data, and
// contains the codecs for LZW, which is the default, and Snappy.

import (
	"encoding/binary"
	"errors"
	"math/bits"
	"slices"
	"sync"
)

// maxDecompressedLen is the inclusive limit on the size of a decompressed message (W62, W63).
// Packets are also subject to framer.decompressionLimit.
const maxDecompressedLen = 40 << 20

// CompressionAlgorithm identifies an algorithm for compressing messages. See
// [Config.CompressionAlgorithm].
type CompressionAlgorithm string

const (
	// CompressionAlgorithmLZW selects LZW, the only algorithm that hashicorp/memberlist supports.
	CompressionAlgorithmLZW CompressionAlgorithm = "lzw"

	// CompressionAlgorithmSnappy selects Snappy, which is faster than LZW but compresses less. It
	// is supported by this library and by Grafana's fork of hashicorp/memberlist.
	CompressionAlgorithmSnappy CompressionAlgorithm = "snappy"
)

// Values of the Algo field in a compressed message (W19).
const (
	algorithmLZW    uint8 = 0
	algorithmSnappy uint8 = 1
)

// Bounds on the number of bytes that precede the data in a compressed message.
const (
	maxCompressedHeaderLen = minCompressedHeaderLen + 4
	minCompressedHeaderLen = 13
)

// minCompressibleLen is the length of the shortest message that compression can shrink: 25 equal
// bytes become nine 9-bit codes and a 13-byte header. Most acks and nacks are shorter than this, so
// no attempt is made to compress them.
const minCompressibleLen = 25

// appendCompressed appends msg as a compressed message if that is strictly shorter than msg (W20).
// Otherwise it returns dst unchanged and false. An empty algorithm means LZW.
func (a CompressionAlgorithm) appendCompressed(dst, msg []byte) ([]byte, bool) {
	if len(msg) < minCompressibleLen {
		return dst, false
	}
	algo, appendData := algorithmLZW, appendLZW
	if a == CompressionAlgorithmSnappy {
		algo, appendData = algorithmSnappy, appendSnappy
	}
	// The length of the header depends on the length of the data, so compress behind the longest
	// possible header and move the data into place afterward.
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

// isWorthCompressing reports whether to attempt compressing msg, which is the case if msg is short
// or if one of eight samples shrinks. For a long message that is random or already compressed, the
// attempt would waste 10 ms per MiB, as much as all other processing of the message.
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

// growFunc moves b to a buffer with a capacity of at least size bytes.
type growFunc func(b []byte, size int) ([]byte, error)

// growUnbudgeted is a growFunc that does not charge its memory to any budget.
func growUnbudgeted(b []byte, size int) ([]byte, error) { return slices.Grow(b, size-len(b)), nil }

// errDecompressionLimit means that a compressed message expands to more than the allowed size.
var errDecompressionLimit = errors.New("too much data")

// decompress appends the decompressed content of m, which may be at most limit bytes long (W23). It
// obtains memory from grow. After an error, the appended bytes are meaningless, but their number
// shows how much work the attempt took.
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

// backrefSlack is the number of bytes past the end of its result that appendBackref may overwrite.
const backrefSlack = 16

// appendBackref appends a copy of the size bytes that start at out[from]. If that range extends
// past the end of out, the bytes repeat. out must have spare capacity for size+backrefSlack bytes.
func appendBackref(out []byte, from, size int) []byte {
	at := len(out)
	if size <= min(backrefSlack, at-from) {
		// Most strings are short, and two fixed-size moves take half as long as a call to copy.
		// Later output overwrites the excess bytes.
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

// The LZW codec operates on whole buffers and implements the variant of W19: codes of 9 to 12 bits,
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

// The Snappy codec operates on whole buffers and implements the block format of W95: the length of
// the content, followed by literals and copies of earlier content. Grafana's fork of
// hashicorp/memberlist can send this format, and therefore so can Mimir, Loki and Tempo clusters.
//
// The codec replaces a dependency that every application of this library would otherwise have. The
// tests in compare/interop check it against Grafana's fork.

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
