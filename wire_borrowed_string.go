package memberlist

// This file implements borrowedString, a string that points into a reused buffer.
//
// Memory is borrowed if its owner will reuse it. Data read from a packet is valid until the packet
// has been handled, and data read from a stream until the stream is closed. The owner marks that
// point by calling framer.poisonBuffer.

import (
	"hash/maphash"
	"strings"
	"unsafe"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// borrowedString is a string that points into borrowed memory, such as a string field of a decoded
// message. It can be compared, looked up and encoded without copying. To keep it, or to pass it to
// a transport, a delegate, a logger or an error, make a copy with clone. Every conversion to a
// string copies.
//
// Only the methods and helpers in this section access the field, and a borrowedString is never
// passed as a type that could retain it, such as any. A test checks both rules.
type borrowedString struct{ lent string }

// borrow wraps s as a borrowedString.
func borrow(s string) borrowedString { return borrowedString{s} }

// borrowBytes wraps b as a borrowedString without copying. The result is valid until b is modified.
func borrowBytes(b []byte) borrowedString {
	return borrowedString{unsafe.String(unsafe.SliceData(b), len(b))}
}

// clone returns a copy that is safe to keep.
func (b borrowedString) clone() string { return strings.Clone(b.lent) }

// String returns a copy, for formatting.
func (b borrowedString) String() string { return b.clone() }

// equals reports whether b is equal to s.
func (b borrowedString) equals(s string) bool { return b.lent == s }

func (b borrowedString) isEmpty() bool { return b.lent == "" }

func (b borrowedString) len() int { return len(b.lent) }

func (b borrowedString) hash(seed maphash.Seed) uint64 { return maphash.String(seed, b.lent) }

// appendTo appends the bytes of b to dst.
func (b borrowedString) appendTo(dst []byte) []byte { return append(dst, b.lent...) }

// CodecDecodeSelf lets go-msgpack decode a borrowedString like a string.
func (b *borrowedString) CodecDecodeSelf(d *codec.Decoder) { d.MustDecode(&b.lent) }

// CodecEncodeSelf lets go-msgpack encode a borrowedString like a string.
func (b *borrowedString) CodecEncodeSelf(e *codec.Encoder) { e.MustEncode(b.lent) }

// lookupBorrowed looks up key in m without copying it.
func lookupBorrowed[V any](m map[string]V, key borrowedString) (V, bool) {
	v, ok := m[key.lent]
	return v, ok
}
