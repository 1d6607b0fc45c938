package lwwmap

// This file encodes and decodes messages and states.

import (
	"bytes"
	"encoding/binary"
	"errors"
	"iter"
)

// A message has the format
//
//	format byte | entry
//
// and a state has the format
//
//	format byte | clock, 8 bytes | number of entries | entries, by key
//
// The format of an entry is
//
//	length, key | time, 8 bytes | length, node | 0                for a deletion
//	length, key | time, 8 bytes | length, node | 1 | length, value
//
// A later version may write a kind other than 0 or 1, followed by a length and that many bytes.
// This version skips such entries, as well as entries that exceed its size limits.
//
// Lengths, and numbers whose size is not given, are uvarints. Fixed-size numbers are big endian.
// Every value has exactly one encoding, so equal maps have equal states.
const (
	formatMessage = 0x01
	formatState   = 0x02
)

// Limits for keys, node names and values.
const (
	maxKeyLen   = 1 << 10
	maxNodeLen  = 512
	maxValueLen = 64 << 10

	// minEntryLen is the encoded length of the shortest entry.
	minEntryLen = 1 + 8 + 1 + 1
)

var errMalformed = errors.New("lwwmap: malformed input")

func appendMessage(dst []byte, e *entry) []byte {
	return appendEntry(append(dst, formatMessage), e)
}

// appendState appends an encoded state to dst. The entries must be sorted by key.
func appendState(dst []byte, last int64, entries []*entry) []byte {
	dst = append(dst, formatState)
	dst = binary.BigEndian.AppendUint64(dst, uint64(last))
	dst = binary.AppendUvarint(dst, uint64(len(entries)))
	for _, e := range entries {
		dst = appendEntry(dst, e)
	}
	return dst
}

func appendEntry(dst []byte, e *entry) []byte {
	dst = appendBytes(dst, e.key)
	dst = binary.BigEndian.AppendUint64(dst, uint64(e.time))
	dst = appendBytes(dst, e.node)
	if e.deleted {
		return append(dst, 0)
	}
	return appendBytes(append(dst, 1), e.value)
}

func appendBytes[T string | []byte](dst []byte, b T) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(b))), b...)
}

// decodeMessage decodes a message. The entry's value aliases msg.
func decodeMessage(msg []byte) (entry, error) {
	d := decoder{rest: msg}
	d.format(formatMessage)
	e := d.entry()
	return e, d.end()
}

// decodeState validates a state and returns an iterator over its entries, whose values alias the
// state. The iterator decodes one entry at a time, because many short entries take ten times as
// much memory decoded as encoded.
func decodeState(state []byte) (last int64, entries iter.Seq[entry], err error) {
	d := decoder{rest: state}
	d.format(formatState)
	last = d.time()
	n := d.uvarint(len(d.rest) / minEntryLen)
	first := d
	var before []byte
	for i := range n {
		e := d.raw()
		if d.bad || i > 0 && bytes.Compare(before, e.key) >= 0 {
			return 0, nil, errMalformed
		}
		before = e.key
	}
	return last, func(yield func(entry) bool) {
		d := first
		for range n {
			if !yield(d.entry()) {
				return
			}
		}
	}, d.end()
}

// decoder consumes fields from rest, and sets bad if the input is malformed.
type decoder struct {
	rest []byte
	bad  bool
}

// end returns an error if the input was malformed or has not been consumed completely.
func (d *decoder) end() error {
	if d.bad || len(d.rest) > 0 {
		return errMalformed
	}
	return nil
}

// format consumes the format byte, which must equal want.
func (d *decoder) format(want byte) {
	if d.byte() != want {
		d.bad = true
	}
}

// rawEntry is an entry whose fields alias the input.
type rawEntry struct {
	key, node, value []byte
	time             int64
	deleted, unknown bool
}

func (d *decoder) entry() entry {
	e := d.raw()
	return entry{key: string(e.key), time: e.time, node: string(e.node), deleted: e.deleted, unknown: e.unknown, value: e.value}
}

// raw consumes an entry without copying its fields.
func (d *decoder) raw() (e rawEntry) {
	e.key = d.bytes()
	if e.time = d.time(); e.time == 0 {
		d.bad = true // timestamps start at 1
	}
	e.node = d.bytes()
	kind := d.byte()
	if e.deleted = kind == 0; !e.deleted {
		e.value = d.bytes()
	}
	e.unknown = kind > 1 || len(e.key) > maxKeyLen || len(e.node) > maxNodeLen || len(e.value) > maxValueLen
	return e
}

// take consumes and returns the next n bytes. If fewer remain, it marks the input as bad and
// returns up to 8 zero bytes, enough for any fixed-size field.
func (d *decoder) take(n int) []byte {
	if n > len(d.rest) {
		d.bad, d.rest = true, nil
		return make([]byte, min(n, 8))
	}
	b := d.rest[:n:n]
	d.rest = d.rest[n:]
	return b
}

func (d *decoder) byte() byte { return d.take(1)[0] }

func (d *decoder) uint64() uint64 { return binary.BigEndian.Uint64(d.take(8)) }

func (d *decoder) time() int64 {
	t := d.uint64()
	if t > maxTimestamp {
		d.bad = true
		return 0
	}
	return int64(t)
}

// uvarint consumes a number, which must be at most limit and use its shortest encoding.
func (d *decoder) uvarint(limit int) int {
	v, n := binary.Uvarint(d.rest)
	if n <= 0 || v > uint64(limit) || n > 1 && d.rest[n-1] == 0 {
		d.bad, d.rest = true, nil
		return 0
	}
	d.rest = d.rest[n:]
	return int(v)
}

func (d *decoder) bytes() []byte { return d.take(d.uvarint(len(d.rest))) }
