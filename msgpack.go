package memberlist

import (
	"encoding/binary"
	"fmt"
	"math"
)

// This file contains the part of MessagePack that the messages need. It writes values in the one form that nodes write
// (W6), reads that form, and measures values of any form (W7). A node handles a packet of old gossip in 0.3 µs
// (BenchmarkGossipInOld in compare/bench). With go-msgpack it takes 1.4 µs.

// First bytes of MessagePack values. The low bits of the fix forms contain a small size or value. mpForms has the others.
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
	mpNegative = 0xe0 // and up: −32 to −1
)

// appendUint appends an unsigned field in its smallest unsigned form.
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

// appendBytes appends a byte field. nil and empty differ on the wire.
func appendBytes(dst, v []byte) []byte {
	if v == nil {
		return append(dst, mpNil)
	}
	return append(appendRawHeader(dst, len(v)), v...)
}

// appendText appends a text field.
func appendText(dst []byte, v borrowed) []byte { return v.appendTo(appendRawHeader(dst, v.len())) }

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

// Each of the readers below reads one item at b[at:] and returns the position after it. If the item has a form in which
// nodes do not write it, the reader returns nowhere, and then all following readers fail too. So the caller checks the
// position only once, at the end of a message. A position in registers, instead of a struct, saves a third of the time:
// reading an alive message takes 23 ns.

// nowhere is the position after an item that could not be read. It is beyond the end of any input.
const nowhere = math.MaxInt32

func literal(b []byte, at int, s string) int {
	if len(b)-at < len(s) || string(b[at:at+len(s)]) != s {
		return nowhere
	}
	return at + len(s)
}

// readMapSize reads the header of a map with less than 16 entries.
func readMapSize(b []byte, at int) (n, next int) {
	if len(b) <= at || b[at]&0xf0 != mpFixMap {
		return 0, nowhere
	}
	return int(b[at] & 0x0f), at + 1
}

// readUint reads an unsigned field with a value of at most limit.
func readUint(b []byte, at int, limit uint32) (v uint32, next int) {
	if len(b) > at && b[at] < 0x80 {
		return uint32(b[at]), at + 1
	}
	if len(b) <= at || b[at] < mpUint8 || b[at] > mpUint32 {
		return 0, nowhere
	}
	next = at + 1 + 1<<(b[at]-mpUint8)
	if len(b) < next {
		return 0, nowhere
	}
	wide := bigEndian(b[at+1 : next])
	if wide > uint64(limit) {
		return 0, nowhere
	}
	return uint32(wide), next
}

func bigEndian(digits []byte) (n uint64) {
	for _, digit := range digits {
		n = n<<8 | uint64(digit)
	}
	return n
}

// readBytes reads a byte field as a view of b. nil stays nil.
func readBytes(b []byte, at int) (v []byte, next int) {
	if len(b) > at && b[at] == mpNil {
		return nil, at + 1
	}
	return readRaw(b, at)
}

// readText reads a text field as a view of b.
func readText(b []byte, at int) (v borrowed, next int) {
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
		return nil, nowhere
	}
	return b[at+1 : end : end], end
}

// readLongRaw reads a raw value of 32 bytes or more.
func readLongRaw(b []byte, at int) (v []byte, next int) {
	if len(b) <= at || b[at] != mpRaw16 && b[at] != mpRaw32 {
		return nil, nowhere
	}
	start := at + 1 + 2<<(b[at]-mpRaw16)
	if len(b) < start {
		return nil, nowhere
	}
	size := bigEndian(b[at+1 : start])
	if size > uint64(len(b)-start) {
		return nil, nowhere
	}
	end := start + int(size)
	return b[start:end:end], end
}

// valueSize returns the size of the value at the beginning of b, in any form.
func valueSize(b []byte) (int, error) {
	e := extent{missing: 1}
	done, err := e.measure(b)
	if err == nil && !done {
		err = fmt.Errorf("%w: input ends inside a value", ErrMalformed)
	}
	return e.size, err
}

// extent measures values while their bytes arrive. It counts the values that are still missing and does not recurse
// into them, so nested values cost nothing extra.
type extent struct {
	size    int    // bytes of the parts that are complete
	missing uint64 // number of values that are not complete
}

// measure continues to measure. b contains everything from the first byte on. measure reports whether nothing is
// missing; then the values are b[:size].
func (e *extent) measure(b []byte) (done bool, err error) {
	for e.missing > 0 {
		size, inner, err := headSize(b[e.size:])
		if err != nil {
			return false, err
		}
		if size == 0 || size > uint64(len(b)-e.size) {
			return false, nil
		}
		e.size += int(size)
		e.missing += inner - 1
	}
	return true, nil
}

// mpForms has the forms of the values that begin with c0 to df.
var mpForms = [...]struct {
	length, fixed int    // bytes of a length after the first byte, and bytes that follow in any case
	values        uint64 // that the length counts, each as so many; 0 if it counts bytes
}{
	{}, {}, {}, {}, // nil, unused, false, true
	{length: 1}, {length: 2}, {length: 4}, // bytes
	{length: 1, fixed: 1}, {length: 2, fixed: 1}, {length: 4, fixed: 1}, // extensions, with their type
	{fixed: 4}, {fixed: 8}, // floats
	{fixed: 1}, {fixed: 2}, {fixed: 4}, {fixed: 8}, // unsigned
	{fixed: 1}, {fixed: 2}, {fixed: 4}, {fixed: 8}, // signed
	{fixed: 2}, {fixed: 3}, {fixed: 5}, {fixed: 9}, {fixed: 17}, // extensions of 1 to 16 bytes
	{length: 1}, {length: 2}, {length: 4}, // text
	{length: 2, values: 1}, {length: 4, values: 1}, // arrays
	{length: 2, values: 2}, {length: 4, values: 2}, // maps
}

// headSize returns the size of the value at the beginning of b without the values inside it, and the number of those.
// Size 0 means that b is too short to tell. The size can be beyond the end of b.
func headSize(b []byte) (size, inner uint64, err error) {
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
		return 0, 0, fmt.Errorf("%w: byte %#x begins no value", ErrMalformed, first)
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
		// go-msgpack reads the value after an empty extension as its content, and the two must agree.
		return size, 1, nil
	case form.values == 0:
		return size + n, 0, nil
	}
	return size, n * form.values, nil
}
