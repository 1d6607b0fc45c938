package hostile

// This file builds the malformed and oversized messages that the cases send.

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/memberlist/memberlist/compare/internal/wire"
)

// repeatLetter returns a string of one repeated letter, which compresses well.
func repeatLetter(i, length int) string { return strings.Repeat(string(rune('a'+i%26)), length) }

// sizeOf returns the size of the i-th value. v0.7.0 does not limit the decompressed size of a
// packet. This library limits it relative to the packet's size, so the sizes alternate between both
// sides of that limit.
func sizeOf(i int) int {
	if i%2 == 0 {
		return 16 << 20
	}
	return 900 << 10
}

// member returns a forged member at one of the attacker's addresses.
func member(name string, incarnation uint32) wire.Member {
	return wire.Member{Name: name, Addr: []byte{10, 9, 0, 1}, Port: 7946, Incarnation: incarnation}
}

// each returns the results of message for 0 to n-1.
func each(n int, message func(i int) []byte) [][]byte {
	messages := make([][]byte, n)
	for i := range messages {
		messages[i] = message(i)
	}
	return messages
}

// packCopies packs n copies of a message into one compressed packet of nested compound messages.
func packCopies(n int, message []byte) []byte {
	inner := each(255, func(int) []byte { return message })
	return wire.Compress(wire.Compound(each(n/255, func(int) []byte { return wire.Compound(inner) })))
}

// ping is the smallest ping that gets an ack: an empty map.
var ping = []byte{0, 0x80}

// indirectPing returns a ping-req for the given address.
func indirectPing(to string, port uint16) []byte {
	b := []byte("\x01\x82\xa6Target\xa4" + to + "\xa4Port\xcd")
	return binary.BigEndian.AppendUint16(b, port)
}

// pushPullHead returns a push/pull header that announces the given number of entries and bytes of
// user state.
func pushPullHead(entries, state uint32) []byte {
	b := []byte("\x06\x83\xa4Join\xc2\xa5Nodes\xd2")
	b = binary.BigEndian.AppendUint32(b, entries)
	b = append(b, "\xacUserStateLen\xd2"...)
	return binary.BigEndian.AppendUint32(b, state)
}

// frameHead returns the header of an encrypted frame with the given size.
func frameHead(size uint32) []byte { return binary.BigEndian.AppendUint32([]byte{10}, size) }

// bomb returns a compressed message that fails to decode after 40 MiB of output. It repeats the LZW
// code for the longest run of one byte and has no end code. The result is compressed a second time.
func bomb() []byte {
	const unpacked, ramp = 40 << 20, 1010 // a longer ramp would enlarge the message
	w := &lzwWriter{width: 9, next: 257}
	w.put(256) // the clear code
	w.put('a')
	for have, longest := 1, 1; have <= unpacked; have += longest {
		longest = min(longest+1, ramp)
		w.put(256 + longest)
	}
	packed := append([]byte("\x09\x82\xa4Algo\x00\xa3Buf\xc6"), binary.BigEndian.AppendUint32(nil, uint32(len(w.out)))...)
	return wire.Compress(append(packed, w.out...))
}

// lzwWriter writes an LZW stream one code at a time.
type lzwWriter struct {
	out   []byte
	bits  uint64
	have  int
	width int
	next  int // the dictionary entry that the decoder adds next
}

func (w *lzwWriter) put(code int) {
	w.bits |= uint64(code) << w.have
	for w.have += w.width; w.have >= 8; w.have -= 8 {
		w.out = append(w.out, byte(w.bits))
		w.bits >>= 8
	}
	if code == 256 {
		return
	}
	if w.next++; w.next == 1<<w.width {
		if w.width < 12 {
			w.width++
		} else {
			w.next--
		}
	}
}

// downgrade returns an encrypted message whose encryption version, which is not authenticated, has
// been changed from 1 to 0. The last bytes of the plaintext look like padding.
func downgrade(key []byte, length int) []byte {
	text := append(bytes.Repeat([]byte{'x'}, length-1), 1)
	box := wire.Seal(key, nil, wire.User(text))
	box[0] = 0
	return box
}

// name returns the name of the i-th forged member.
func name(i int) string { return fmt.Sprintf("made-up-%05d", i) }
